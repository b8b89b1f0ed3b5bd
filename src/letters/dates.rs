//! Formats the legal deadlines of privacy requests, and other timestamps, for the pages and letters
//! of the desk.
//!
//! A deadline is shown in the time zone of the law that governs the request, because its last day
//! ends there. This module neither reads the clock nor defines deadline rules.

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{
    PrivacyRequestKind, RegimeRules, RequestDeadlines, compute_appeal_deadlines, compute_deadlines,
    receipt_date, rules,
};
use jiff::civil::Date;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ToSpan as _, Unit};
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};

/// How close a deadline is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    Overdue,
    /// At most seven days remain.
    Soon,
    /// More than seven days remain.
    Later,
}

impl Urgency {
    #[must_use]
    pub fn css_class(self) -> &'static str {
        match self {
            Self::Overdue => "late",
            Self::Soon => "soon",
            Self::Later => "far",
        }
    }
}

/// A deadline, formatted for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueDate {
    /// The last day, such as `14 Jan 2027`. Includes the time if the deadline is not the end of a
    /// day under the governing law.
    pub day: String,
    /// The jurisdiction in whose time zone the day ends, such as `California`.
    pub jurisdiction: Option<&'static str>,
    /// The remaining time, such as `22 days left`.
    pub remaining: String,
    pub urgency: Urgency,
    /// The exact deadline.
    pub at: Timestamp,
}

/// The properties of a request that determine its deadlines.
#[derive(Clone, Copy, Debug)]
pub struct DeadlineContext<'a> {
    pub kind: PrivacyRequestKind,
    /// The IDs of the applicable privacy laws (regimes), such as the GDPR.
    pub regimes: &'a [String],
    pub received_at: Timestamp,
    /// Whether the response deadline has been extended.
    pub extended: bool,
}

impl DeadlineContext<'_> {
    /// Returns the request's laws that this release knows.
    fn known_regimes(&self) -> Vec<Regime> {
        let regimes = self.regimes.iter().filter_map(|id| {
            // Skip laws that a newer release added.
            Regime::deserialize(StrDeserializer::<Error>::new(id)).ok()
        });
        regimes.collect()
    }

    fn deadlines(&self) -> Option<RequestDeadlines> {
        compute_deadlines(&self.known_regimes(), self.kind, self.received_at).ok()
    }

    /// Returns the law that sets `deadline`, or `None` if `deadline` is not the end of a day under
    /// that law.
    fn governing_law(&self, deadline: Timestamp) -> Option<&'static RegimeRules> {
        let sets_deadline = |d: &RequestDeadlines| {
            d.answer_by == deadline || d.extension.is_some_and(|e| e.to == deadline)
        };
        let mut deadlines = self.deadlines()?;
        if !sets_deadline(&deadlines) {
            // Another of the laws may govern an appeal.
            let appeal =
                compute_appeal_deadlines(&self.known_regimes(), self.kind, self.received_at);
            deadlines = appeal.ok().filter(sets_deadline).unwrap_or(deadlines);
        }
        let governing = match deadlines.extension {
            Some(extension) if self.extended => extension.governing,
            _ => deadlines.governing,
        };
        // The request may have been submitted under another release, whose rules chose a different
        // governing law.
        Some(rules(governing)).filter(|law| is_end_of_day(deadline, law.zones.ends_in))
    }

    /// Returns the date of `at` in the time zone of the law that sets `deadline`, or in UTC if that
    /// law is unknown.
    #[must_use]
    pub fn local_date(&self, at: Timestamp, deadline: Timestamp) -> Date {
        let law = self.governing_law(deadline);
        let zone = law.and_then(|law| time_zone(law.zones.ends_in));
        date_in(at, &zone.unwrap_or(TimeZone::UTC))
    }

    /// Returns the date of receipt under the request's law. If only a date was entered, this is
    /// that date.
    #[must_use]
    pub fn receipt_date(&self) -> Date {
        receipt_date(self.regimes, self.kind, self.received_at)
    }

    /// Returns whether the receipt was entered as a date without a time. Such a date is stored as
    /// the day's last second, in the time zone of one of the request's laws.
    #[must_use]
    pub fn is_received_by_day(&self) -> bool {
        let mut laws = self.known_regimes().into_iter().map(rules);
        laws.any(|law| is_end_of_day(self.received_at, law.zones.received_in))
    }

    /// Formats the response deadline, with the time that remains at `now`.
    #[must_use]
    pub fn due_date(&self, deadline: Timestamp, now: Timestamp) -> DueDate {
        DueDate::new(self.governing_law(deadline), deadline, now)
    }

    /// Formats the acknowledgment deadline. Its governing law can differ from that of the response
    /// deadline.
    #[must_use]
    pub fn acknowledgment_due_date(&self, deadline: Timestamp, now: Timestamp) -> DueDate {
        let appeal =
            compute_appeal_deadlines(&self.known_regimes(), self.kind, self.received_at).ok();
        let law = appeal
            .filter(|appeal| appeal.acknowledge_by == Some(deadline))
            .or_else(|| self.deadlines())
            .and_then(|c| c.acknowledge_governing)
            .map(rules);
        let law = law.filter(|law| is_end_of_day(deadline, law.zones.ends_in));
        DueDate::new(law.or_else(|| self.governing_law(deadline)), deadline, now)
    }
}

impl DueDate {
    fn new(law: Option<&'static RegimeRules>, deadline: Timestamp, now: Timestamp) -> Self {
        let zone = law.and_then(|law| time_zone(law.zones.ends_in));
        let zone = zone.unwrap_or(TimeZone::UTC);
        let (last_day, today) = (date_in(deadline, &zone), date_in(now, &zone));
        let days = today
            .until((Unit::Day, last_day))
            .map_or(0, |s| s.get_days());
        let is_overdue = now > deadline;
        let remaining = match days {
            // Overdue by a few hours, on the same day.
            0 if is_overdue => "Overdue since today".to_owned(),
            -1 => "1 day overdue".to_owned(),
            ..=-2 => format!("{} days overdue", -days),
            0 => "Due today".to_owned(),
            1 => "Due tomorrow".to_owned(),
            _ => format!("{days} days left"),
        };
        Self {
            day: match law {
                Some(_) => format_date(last_day),
                None => format_timestamp(deadline),
            },
            jurisdiction: law.map(jurisdiction_name),
            remaining,
            urgency: match days {
                _ if is_overdue => Urgency::Overdue,
                ..=7 => Urgency::Soon,
                _ => Urgency::Later,
            },
            at: deadline,
        }
    }
}

fn is_end_of_day(at: Timestamp, zone_name: &str) -> bool {
    let Some(zone) = time_zone(zone_name) else {
        return false;
    };
    let next = at.checked_add(1.second());
    next.is_ok_and(|next| date_in(next, &zone) > date_in(at, &zone))
}

fn time_zone(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok()
}

fn date_in(at: Timestamp, zone: &TimeZone) -> Date {
    zone.to_datetime(at).date()
}

/// Returns the jurisdiction's name in the form that follows "in".
fn jurisdiction_name(law: &RegimeRules) -> &'static str {
    match law.regime {
        Regime::EuGdpr => "the EU",
        Regime::UkGdpr => "the UK",
        // Drop the qualifier in parentheses.
        _ => law
            .jurisdiction
            .split(" (")
            .next()
            .unwrap_or(law.jurisdiction),
    }
}

/// A timestamp with its UTC text, which is shown when JavaScript is disabled.
pub struct DisplayTime {
    pub at: Timestamp,
    pub text: String,
}

impl From<Timestamp> for DisplayTime {
    fn from(at: Timestamp) -> Self {
        Self {
            at,
            text: format_timestamp(at),
        }
    }
}

/// Formats a date such as `2 Dec 2026`. All pages use this format.
#[must_use]
pub fn format_date(day: Date) -> String {
    day.strftime("%-d %b %Y").to_string()
}

/// Converts an ISO 8601 date to the format that all pages use.
#[must_use]
pub fn format_iso_date(day: String) -> String {
    day.parse().map_or(day, format_date)
}

/// Formats a timestamp in UTC. If JavaScript is enabled, the browser converts it to local time.
#[must_use]
pub fn format_timestamp(at: Timestamp) -> String {
    at.strftime("%-d %b %Y, %H:%M UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn context(regimes: &[String]) -> DeadlineContext<'_> {
        DeadlineContext {
            kind: PrivacyRequestKind::Deletion,
            regimes,
            received_at: at("2026-11-09T20:00:00Z"),
            extended: false,
        }
    }

    #[test]
    fn due_date_uses_time_zone_of_governing_law() {
        let regimes = ["us-ca-ccpa".to_owned(), "us-va".to_owned()];
        let received_at = context(&regimes).received_at;
        let deadlines = compute_deadlines(
            &[Regime::UsCaCcpa, Regime::UsVa],
            PrivacyRequestKind::Deletion,
            received_at,
        )
        .unwrap();
        let due = |now: &str| context(&regimes).due_date(deadlines.answer_by, at(now));
        let far = due("2026-12-01T12:00:00Z");
        assert_eq!(
            (&*far.day, far.jurisdiction),
            ("23 Dec 2026", Some("California"))
        );
        assert_eq!(
            (&*far.remaining, far.urgency),
            ("22 days left", Urgency::Later)
        );
        // It is already the 23rd in London, but still the 22nd in California.
        assert_eq!(due("2026-12-23T05:00:00Z").remaining, "Due tomorrow");
        assert_eq!(due("2026-12-23T20:00:00Z").remaining, "Due today");
        assert_eq!(due("2026-12-24T07:59:59Z").urgency, Urgency::Soon);
        assert_eq!(due("2026-12-24T08:00:00Z").remaining, "1 day overdue");
        assert_eq!(due("2027-01-02T08:00:00Z").day, "23 Dec 2026");
        assert_eq!(format_date("2027-01-04".parse().unwrap()), "4 Jan 2027");
        let letter = context(&regimes).local_date(deadlines.answer_by, deadlines.answer_by);
        assert_eq!(letter.to_string(), "2026-12-23");
    }

    #[test]
    fn unknown_law_shows_utc_time_without_jurisdiction() {
        let due = context(&["xx-new".to_owned()])
            .due_date(at("2026-12-24T07:30:00Z"), at("2026-12-24T08:00:00Z"));
        assert_eq!(
            (&*due.day, due.jurisdiction),
            ("24 Dec 2026, 07:30 UTC", None),
            "{due:?}"
        );
        assert_eq!(due.remaining, "Overdue since today");
    }
}
