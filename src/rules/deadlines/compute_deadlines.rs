//! Computes and extends the legal deadlines of one privacy request. Several regimes (privacy laws
//! such as the GDPR) can apply to a request, and the one with the earliest response deadline
//! governs.
//!
//! A computed deadline is never late under any interpretation of a regime's law (see
//! `docs/requests/deadlines.md`).
//!
//! A deadline is the last second of the period's last day. A last day on a weekend or holiday is
//! not moved. Several laws allow moving it to the next working day, but working days differ from
//! place to place.

use jiff::civil::Date;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Span, Timestamp};
use std::collections::BTreeSet;

use super::calendar::FirstDay;
use super::regimes::rules;
use super::rules::{DeletionScope, Period, PeriodUnit, PrivacyRequestKind, RegimeRules};
use domicile_api::rights_workflow::Regime;

/// The legal deadlines of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestDeadlines {
    /// The time of receipt, from which all periods are counted.
    pub received: Timestamp,
    /// The deadline for acknowledging receipt, never later than `answer_by`. `None` if no regime
    /// requires an acknowledgment.
    pub acknowledge_by: Option<Timestamp>,
    /// The regime with the earliest acknowledgment deadline.
    pub acknowledge_governing: Option<Regime>,
    /// The initial response deadline, before any extension.
    pub answer_by: Timestamp,
    /// The regime with the earliest response deadline.
    pub governing: Regime,
    /// `None` if the deadline cannot be extended.
    pub extension: Option<AvailableExtension>,
    /// The extended response deadline, once an extension has been recorded.
    pub extended_to: Option<Timestamp>,
    /// For a deletion request, the widest scope and the regime that requires it.
    pub deletion: Option<(DeletionScope, Regime)>,
}

impl RequestDeadlines {
    /// Returns the response deadline, including any extension.
    #[must_use]
    pub fn effective_deadline(&self) -> Timestamp {
        self.extended_to.unwrap_or(self.answer_by)
    }
}

/// The one-time extension that is available for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AvailableExtension {
    /// The response deadline after the extension.
    pub to: Timestamp,
    /// The deadline for notifying the data subject and for recording that notice.
    pub notice_by: Timestamp,
    /// The regime that limits the extension.
    pub governing: Regime,
    /// The legal source of that limit.
    pub citation: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeadlineError {
    #[error("no regime is specified: specify at least one, because it determines the deadlines")]
    NoRegime,
    #[error("none of the specified regimes grants a right to {kind}: specify a regime that does")]
    RightNotGranted { kind: PrivacyRequestKind },
    /// A deadline falls outside the supported date range.
    #[error(
        "failed to calculate the deadlines under {regime} from {received}: the date is out of range"
    )]
    OutOfRange {
        regime: &'static str,
        received: Timestamp,
    },
    /// Occurs only if the binary was built without the bundled time zone database.
    #[error("time zone {0} is missing from the bundled time zone database")]
    MissingTimeZone(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExtensionError {
    #[error(
        "the deadline was already extended to {to} and can be extended only once: respond by that date"
    )]
    AlreadyExtended { to: Timestamp },
    #[error("the deadline cannot be extended under {regime}: respond by {answer_by}")]
    NotExtendable {
        regime: &'static str,
        answer_by: Timestamp,
    },
    #[error(
        "the extension notice is dated {notice}, before the request was received ({received}): correct the time of the notice"
    )]
    NoticeBeforeReceipt {
        notice: Timestamp,
        received: Timestamp,
    },
    #[error(
        "the extension notice is dated {notice}, which is in the future (the current time is {now}): notify the data subject first, then \
         record the extension"
    )]
    NoticeInFuture { notice: Timestamp, now: Timestamp },
    #[error(
        "the data subject was notified at {notice}, after the initial response period ended at {notice_by}. An extension is valid only \
         if the data subject is notified of it, with the reason, within the initial period. The response is overdue"
    )]
    NoticeTooLate {
        notice: Timestamp,
        notice_by: Timestamp,
    },
    /// The notice is dated within the initial period, but was recorded after that period ended.
    #[error(
        "the extension notice dated {notice} was not recorded in Domicile before the initial response period ended at {notice_by} (the \
         current time is {now}). A backdated notice is not accepted as evidence. The response is overdue"
    )]
    RecordedTooLate {
        notice: Timestamp,
        notice_by: Timestamp,
        now: Timestamp,
    },
}

/// Returns the rules of the regimes that grant a right to `kind`, deduplicated and in `Regime`
/// order.
pub(super) fn applicable_rules(
    regimes: &[Regime],
    kind: PrivacyRequestKind,
) -> Result<Vec<&'static RegimeRules>, DeadlineError> {
    if regimes.is_empty() {
        return Err(DeadlineError::NoRegime);
    }
    let distinct: BTreeSet<Regime> = regimes.iter().copied().collect();
    let applicable: Vec<_> = distinct
        .into_iter()
        .map(rules)
        .filter(|rules| rules.grants.contains(&kind))
        .collect();
    if applicable.is_empty() {
        return Err(DeadlineError::RightNotGranted { kind });
    }
    Ok(applicable)
}

/// Computes the deadlines of a request.
///
/// With several regimes, the earliest of each deadline and the widest deletion scope apply. Regimes
/// that grant no right to `kind` are ignored. Fails if no regime remains, or if a deadline would
/// fall after the year 9999.
pub fn compute_deadlines(
    regimes: &[Regime],
    kind: PrivacyRequestKind,
    received: Timestamp,
) -> Result<RequestDeadlines, DeadlineError> {
    earliest_deadlines(&applicable_rules(regimes, kind)?, kind, received)
}

pub(super) fn earliest_deadlines(
    regimes: &[&RegimeRules],
    kind: PrivacyRequestKind,
    received: Timestamp,
) -> Result<RequestDeadlines, DeadlineError> {
    let per_regime = regimes
        .iter()
        .map(|rules| RegimeDeadlines::compute(rules, kind, received))
        .collect::<Result<Vec<_>, _>>()?;

    // Ties go to the regime with the earliest extended deadline, then to the first in `Regime`
    // order, so the result does not depend on the order of `regimes`.
    let response = per_regime
        .iter()
        .min_by_key(|d| (d.response, d.extended, d.rules.regime))
        .ok_or(DeadlineError::NoRegime)?;
    // One response must satisfy all regimes, so the strictest one limits the extension.
    let extended = per_regime
        .iter()
        .min_by_key(|d| (d.extended, d.rules.regime))
        .ok_or(DeadlineError::NoRegime)?;
    let acknowledge = per_regime
        .iter()
        .filter_map(|d| Some((d.acknowledge?, d.rules.regime)))
        .min();
    let deletion = regimes
        .iter()
        .map(|r| (r.deletion.scope, r.regime))
        .reduce(|widest, other| if other.0 > widest.0 { other } else { widest })
        .filter(|_| kind == PrivacyRequestKind::Deletion);

    Ok(RequestDeadlines {
        received,
        // An acknowledgment after the response would be pointless.
        acknowledge_by: acknowledge.map(|(by, _)| by.min(response.response)),
        acknowledge_governing: acknowledge.map(|(_, regime)| regime),
        answer_by: response.response,
        governing: response.rules.regime,
        extension: (extended.extended > response.response).then(|| AvailableExtension {
            to: extended.extended,
            // This is the earliest initial deadline, so a notice by then is timely under every
            // regime.
            notice_by: response.response,
            governing: extended.rules.regime,
            citation: extended
                .rules
                .extension_limit(kind)
                .map_or(extended.rules.response_limit(kind).citation, |e| e.citation),
        }),
        extended_to: None,
        deletion,
    })
}

/// Returns the deadlines with the response deadline extended as far as the law allows.
///
/// For a request that was already extended, the caller must set `extended_to` first. Fails if the
/// request was already extended or cannot be extended, or if the notice to the data subject was not
/// given and recorded in time.
pub fn extend_deadline(
    deadlines: &RequestDeadlines,
    notice_given_at: Timestamp,
    now: Timestamp,
) -> Result<RequestDeadlines, ExtensionError> {
    let notice = notice_given_at;
    if let Some(to) = deadlines.extended_to {
        return Err(ExtensionError::AlreadyExtended { to });
    }
    let Some(extension) = deadlines.extension else {
        return Err(ExtensionError::NotExtendable {
            regime: rules(deadlines.governing).id,
            answer_by: deadlines.answer_by,
        });
    };
    let notice_by = extension.notice_by;
    if notice < deadlines.received {
        return Err(ExtensionError::NoticeBeforeReceipt {
            notice,
            received: deadlines.received,
        });
    }
    if notice > now {
        return Err(ExtensionError::NoticeInFuture { notice, now });
    }
    if notice > notice_by {
        return Err(ExtensionError::NoticeTooLate { notice, notice_by });
    }
    if now > notice_by {
        return Err(ExtensionError::RecordedTooLate {
            notice,
            notice_by,
            now,
        });
    }
    Ok(RequestDeadlines {
        extended_to: Some(extension.to),
        ..*deadlines
    })
}

/// The deadlines under a single regime.
struct RegimeDeadlines {
    rules: RegimeRules,
    acknowledge: Option<Timestamp>,
    response: Timestamp,
    /// The extended deadline. Equals `response` if the regime allows no extension.
    extended: Timestamp,
}

impl RegimeDeadlines {
    fn compute(
        rules: &RegimeRules,
        kind: PrivacyRequestKind,
        received: Timestamp,
    ) -> Result<Self, DeadlineError> {
        let received_on = bundled_time_zone(rules.zones.received_in)?
            .to_datetime(received)
            .date();
        let rules = rules.in_force_on(received_on);
        let ends_in = bundled_time_zone(rules.zones.ends_in)?;
        let period_end = |period: Period| {
            last_day(received_on, period)
                .and_then(|last| end_of_day(last, &ends_in))
                .ok_or(DeadlineError::OutOfRange {
                    regime: rules.id,
                    received,
                })
        };
        let response = period_end(rules.response_limit(kind).period)?;
        Ok(Self {
            rules,
            acknowledge: rules
                .acknowledgment_limit(kind)
                .map(|limit| period_end(limit.period))
                .transpose()?,
            response,
            extended: rules
                .extension_limit(kind)
                .map_or(Ok(response), |e| period_end(e.total))?,
        })
    }
}

/// Loads a time zone from the bundled database. System files are not used because a scratch image
/// has none, and they may differ between nodes.
pub(super) fn bundled_time_zone(name: &'static str) -> Result<TimeZone, DeadlineError> {
    TimeZoneDatabase::bundled()
        .get(name)
        .map_err(|_| DeadlineError::MissingTimeZone(name))
}

/// Returns the last day of a period, or `None` if it is out of range.
pub(super) fn last_day(received: Date, period: Period) -> Option<Date> {
    let span = match period.unit {
        PeriodUnit::BusinessDays(calendar) => {
            return calendar
                .nth_business_day(period.amount, received, period.first_day)
                .ok();
        }
        PeriodUnit::CalendarDays => Span::new().days(period.amount),
        PeriodUnit::Months => Span::new().months(period.amount),
    };
    let last = received.checked_add(span).ok()?;
    match period.first_day {
        FirstDay::AfterReceipt => Some(last),
        FirstDay::Receipt => last.yesterday().ok(),
    }
}

/// Returns the last second of `day`. If midnight is repeated or skipped, the earlier end applies.
fn end_of_day(day: Date, zone: &TimeZone) -> Option<Timestamp> {
    let midnight = day.tomorrow().ok()?.at(0, 0, 0, 0);
    let next_day_start = zone.to_timestamp(midnight).ok()?;
    next_day_start
        .checked_sub(SignedDuration::from_secs(1))
        .ok()
}
