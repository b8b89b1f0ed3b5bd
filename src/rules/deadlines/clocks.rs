//! Computes and extends the deadlines of one request, and selects the governing regime.
//!
//! A computed deadline is never late under any interpretation of a regime's law (see
//! `docs/deadlines.md`).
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
use super::rules::{Kind, Period, Rules, Scope, Unit};
use domicile_api::rights_workflow::Regime;

/// The legal deadlines of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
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
    pub extension: Option<Extendable>,
    /// The extended response deadline, once an extension has been recorded.
    pub extended_to: Option<Timestamp>,
    /// For a deletion request, the widest scope and the regime that requires it.
    pub deletion: Option<(Scope, Regime)>,
}

impl Clocks {
    /// Returns the response deadline, including any extension.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        self.extended_to.unwrap_or(self.answer_by)
    }
}

/// The one-time extension that is available for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extendable {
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
pub enum NoClocks {
    #[error("no regime is specified: specify at least one, because it determines the deadlines")]
    NoRegime,
    #[error("none of the specified regimes grants a right to {kind}: specify a regime that does")]
    NoRight {
        kind: Kind,
    },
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
    NoZone(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExtensionRefusal {
    #[error(
        "the deadline was already extended to {to} and can be extended only once: respond by that date"
    )]
    Twice {
        to: Timestamp,
    },
    #[error("the deadline cannot be extended under {regime}: respond by {answer_by}")]
    Never {
        regime: &'static str,
        answer_by: Timestamp,
    },
    #[error(
        "the extension notice is dated {notice}, before the request was received ({received}): correct the time of the notice"
    )]
    BeforeReceipt {
        notice: Timestamp,
        received: Timestamp,
    },
    #[error(
        "the extension notice is dated {notice}, which is in the future (the current time is {now}): notify the data subject first, then \
         record the extension"
    )]
    Ahead {
        notice: Timestamp,
        now: Timestamp,
    },
    #[error(
        "the data subject was notified at {notice}, after the initial response period ended at {notice_by}. An extension is valid only \
         if the data subject is notified of it, with the reason, within the initial period. The response is overdue"
    )]
    Late {
        notice: Timestamp,
        notice_by: Timestamp,
    },
    /// The notice is dated within the initial period, but was recorded after that period ended.
    #[error(
        "the extension notice dated {notice} was not recorded in Domicile before the initial response period ended at {notice_by} (the \
         current time is {now}). A backdated notice is not accepted as evidence. The response is overdue"
    )]
    LoggedLate {
        notice: Timestamp,
        notice_by: Timestamp,
        now: Timestamp,
    },
}

/// Returns the rules of the regimes that grant a right to `kind`, deduplicated and in `Regime`
/// order.
pub(super) fn granting(regimes: &[Regime], kind: Kind) -> Result<Vec<&'static Rules>, NoClocks> {
    if regimes.is_empty() {
        return Err(NoClocks::NoRegime);
    }
    let distinct: BTreeSet<Regime> = regimes.iter().copied().collect();
    let granting: Vec<_> = distinct
        .into_iter()
        .map(rules)
        .filter(|rules| rules.grants.contains(&kind))
        .collect();
    if granting.is_empty() {
        return Err(NoClocks::NoRight { kind });
    }
    Ok(granting)
}

/// Computes the deadlines of a request.
///
/// With several regimes, the earliest of each deadline and the widest deletion scope apply. Regimes
/// that grant no right to `kind` are ignored. Fails if no regime remains, or if a deadline would
/// fall after the year 9999.
pub fn clocks(regimes: &[Regime], kind: Kind, received: Timestamp) -> Result<Clocks, NoClocks> {
    let regimes = granting(regimes, kind)?;
    let limits = regimes
        .iter()
        .map(|rules| Limits::of(rules, kind, received))
        .collect::<Result<Vec<_>, _>>()?;

    // Ties go to the regime with the earliest extended deadline, then to the first in `Regime`
    // order, so the result does not depend on the order of `regimes`.
    let answer = limits
        .iter()
        .min_by_key(|l| (l.answer, l.extended, l.rules.regime))
        .ok_or(NoClocks::NoRegime)?;
    // One response must satisfy all regimes, so the strictest one limits the extension.
    let extended = limits
        .iter()
        .min_by_key(|l| (l.extended, l.rules.regime))
        .ok_or(NoClocks::NoRegime)?;
    let acknowledge = limits
        .iter()
        .filter_map(|l| Some((l.acknowledge?, l.rules.regime)))
        .min();
    let deletion = regimes
        .iter()
        .map(|r| (r.deletion.scope, r.regime))
        .reduce(|widest, other| if other.0 > widest.0 { other } else { widest })
        .filter(|_| kind == Kind::Deletion);

    Ok(Clocks {
        received,
        // An acknowledgment after the response would be pointless.
        acknowledge_by: acknowledge.map(|(by, _)| by.min(answer.answer)),
        acknowledge_governing: acknowledge.map(|(_, regime)| regime),
        answer_by: answer.answer,
        governing: answer.rules.regime,
        extension: (extended.extended > answer.answer).then(|| Extendable {
            to: extended.extended,
            // This is the earliest initial deadline, so a notice by then is timely under every
            // regime.
            notice_by: answer.answer,
            governing: extended.rules.regime,
            citation: extended
                .rules
                .extension_of(kind)
                .map_or(extended.rules.answer_to(kind).citation, |e| e.citation),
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
pub fn extend(
    clocks: &Clocks,
    notice_given_at: Timestamp,
    now: Timestamp,
) -> Result<Clocks, ExtensionRefusal> {
    let notice = notice_given_at;
    if let Some(to) = clocks.extended_to {
        return Err(ExtensionRefusal::Twice { to });
    }
    let Some(extension) = clocks.extension else {
        return Err(ExtensionRefusal::Never {
            regime: rules(clocks.governing).id,
            answer_by: clocks.answer_by,
        });
    };
    let notice_by = extension.notice_by;
    if notice < clocks.received {
        return Err(ExtensionRefusal::BeforeReceipt {
            notice,
            received: clocks.received,
        });
    }
    if notice > now {
        return Err(ExtensionRefusal::Ahead { notice, now });
    }
    if notice > notice_by {
        return Err(ExtensionRefusal::Late { notice, notice_by });
    }
    if now > notice_by {
        return Err(ExtensionRefusal::LoggedLate {
            notice,
            notice_by,
            now,
        });
    }
    Ok(Clocks {
        extended_to: Some(extension.to),
        ..*clocks
    })
}

/// The deadlines under a single regime.
struct Limits {
    rules: &'static Rules,
    acknowledge: Option<Timestamp>,
    answer: Timestamp,
    /// The extended deadline. Equals `response` if the regime allows no extension.
    extended: Timestamp,
}

impl Limits {
    fn of(rules: &'static Rules, kind: Kind, received: Timestamp) -> Result<Self, NoClocks> {
        let received_on = zone(rules.zones.received_in)?.to_datetime(received).date();
        let ends_in = zone(rules.zones.ends_in)?;
        let end = |period: Period| {
            last_day(received_on, period)
                .and_then(|last| end_of(last, &ends_in))
                .ok_or(NoClocks::OutOfRange {
                    regime: rules.id,
                    received,
                })
        };
        let answer = end(rules.answer_to(kind).period)?;
        Ok(Self {
            rules,
            acknowledge: rules
                .acknowledgement_of(kind)
                .map(|clock| end(clock.period))
                .transpose()?,
            answer,
            extended: rules
                .extension_of(kind)
                .map_or(Ok(answer), |e| end(e.in_all))?,
        })
    }
}

/// Loads a time zone from the bundled database. System files are not used because a scratch image
/// has none, and they may differ between nodes.
pub(super) fn zone(name: &'static str) -> Result<TimeZone, NoClocks> {
    TimeZoneDatabase::bundled()
        .get(name)
        .map_err(|_| NoClocks::NoZone(name))
}

/// Returns the last day of a period, or `None` if it is out of range.
pub(super) fn last_day(received: Date, period: Period) -> Option<Date> {
    let whole = match period.unit {
        Unit::BusinessDays(calendar) => {
            return calendar.last_of(period.amount, received, period.first).ok();
        }
        Unit::CalendarDays => Span::new().days(period.amount),
        Unit::Months => Span::new().months(period.amount),
    };
    let last = received.checked_add(whole).ok()?;
    match period.first {
        FirstDay::AfterReceipt => Some(last),
        FirstDay::Receipt => last.yesterday().ok(),
    }
}

/// Returns the last second of `day`. If midnight is repeated or skipped, the earlier end applies.
fn end_of(day: Date, zone: &TimeZone) -> Option<Timestamp> {
    let midnight = day.tomorrow().ok()?.at(0, 0, 0, 0);
    let next = zone.to_timestamp(midnight).ok()?;
    next.checked_sub(SignedDuration::from_secs(1)).ok()
}
