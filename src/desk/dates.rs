//! Formats deadlines and timestamps for display.
//!
//! A deadline is shown in the time zone of the law that governs the request, because its last day
//! ends there. This module neither reads the clock nor defines deadline rules.

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{RequestDeadlines, PrivacyRequestKind, RegimeRules, clocks, receipt_date, rules};
use jiff::civil::Date;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ToSpan as _, Unit};
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};

/// How close a deadline is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Nearness {
    Late,
    /// At most seven days remain.
    Soon,
    /// More than seven days remain.
    Far,
}

impl Nearness {
    #[must_use]
    pub fn class(self) -> &'static str {
        match self {
            Self::Late => "late",
            Self::Soon => "soon",
            Self::Far => "far",
        }
    }
}

/// A deadline, formatted for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    /// The last day, such as `14 Jan 2027`. Includes the time if the deadline is not the end of a
    /// day under the governing law.
    pub day: String,
    /// The jurisdiction in whose time zone the day ends, such as `California`.
    pub place: Option<&'static str>,
    /// The remaining time, such as `22 days left`.
    pub left: String,
    pub nearness: Nearness,
    /// The exact deadline.
    pub at: Timestamp,
}

/// The properties of a request that determine its deadlines.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    pub kind: PrivacyRequestKind,
    /// The IDs of the applicable laws.
    pub regimes: &'a [String],
    pub received: Timestamp,
    pub extended: bool,
}

impl Claim<'_> {
    /// Returns the request's laws that this release knows.
    fn known_regimes(&self) -> Vec<Regime> {
        let known = self.regimes.iter().filter_map(|id| {
            // Skip laws that a newer release added.
            Regime::deserialize(StrDeserializer::<Error>::new(id)).ok()
        });
        known.collect()
    }

    fn clocks(&self) -> Option<RequestDeadlines> {
        compute_deadlines(&self.known_regimes(), self.kind, self.received).ok()
    }

    /// Returns the law that sets `deadline`, or `None` if `deadline` is not the end of a day under
    /// that law.
    fn law(&self, deadline: Timestamp) -> Option<&'static RegimeRules> {
        let clocks = self.clocks()?;
        let governing = match clocks.extension {
            Some(extension) if self.extended => extension.governing,
            _ => clocks.governing,
        };
        // The request may have been submitted under another release, whose rules chose a different
        // governing law.
        Some(rules(governing)).filter(|law| ends_a_day(deadline, law.zones.ends_in))
    }

    /// Returns the date of `at` in the time zone of the law that sets `deadline`, or in UTC if that
    /// law is unknown.
    #[must_use]
    pub fn day_of(&self, at: Timestamp, deadline: Timestamp) -> Date {
        let law = self.law(deadline);
        let zone = law.and_then(|law| zone(law.zones.ends_in));
        day_in(at, &zone.unwrap_or(TimeZone::UTC))
    }

    /// Returns the date of receipt under the request's law. If only a date was entered, this is
    /// that date.
    #[must_use]
    pub fn received_on(&self) -> Date {
        receipt_date(self.regimes, self.kind, self.received)
    }

    /// Whether only the day of receipt was entered. Such a request is stored as received in that day's last second under one of its laws.
    #[must_use]
    pub fn is_received_by_day(&self) -> bool {
        let mut laws = self.known_regimes().into_iter().map(rules);
        laws.any(|law| ends_a_day(self.received, law.zones.received_in))
    }

    #[must_use]
    pub fn due(&self, deadline: Timestamp, now: Timestamp) -> Due {
        Due::new(self.law(deadline), deadline, now)
    }

    /// Formats the acknowledgment deadline. Its governing law can differ from that of the response
    /// deadline.
    #[must_use]
    pub fn acknowledgment_due(&self, deadline: Timestamp, now: Timestamp) -> Due {
        let law = self
            .clocks()
            .and_then(|c| c.acknowledge_governing)
            .map(rules);
        let law = law.filter(|law| ends_a_day(deadline, law.zones.ends_in));
        Due::new(law.or_else(|| self.law(deadline)), deadline, now)
    }
}

impl Due {
    fn new(law: Option<&'static RegimeRules>, deadline: Timestamp, now: Timestamp) -> Self {
        let zone = law.and_then(|law| zone(law.zones.ends_in));
        let zone = zone.unwrap_or(TimeZone::UTC);
        let (last, today) = (day_in(deadline, &zone), day_in(now, &zone));
        let days = today.until((Unit::Day, last)).map_or(0, |s| s.get_days());
        let late = now > deadline;
        let left = match days {
            // Overdue by a few hours, on the same day.
            0 if late => "Overdue since today".to_owned(),
            -1 => "1 day overdue".to_owned(),
            ..=-2 => format!("{} days overdue", -days),
            0 => "Due today".to_owned(),
            1 => "Due tomorrow".to_owned(),
            _ => format!("{days} days left"),
        };
        Self {
            day: match law {
                Some(_) => full_day(last),
                None => moment(deadline),
            },
            place: law.map(place),
            left,
            nearness: match days {
                _ if late => Nearness::Late,
                ..=7 => Nearness::Soon,
                _ => Nearness::Far,
            },
            at: deadline,
        }
    }
}

fn ends_a_day(at: Timestamp, zone_name: &str) -> bool {
    let Some(zone) = zone(zone_name) else {
        return false;
    };
    let next = at.checked_add(1.second());
    next.is_ok_and(|next| day_in(next, &zone) > day_in(at, &zone))
}

fn zone(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok()
}

fn day_in(at: Timestamp, zone: &TimeZone) -> Date {
    zone.to_datetime(at).date()
}

/// Returns the jurisdiction's name in the form that follows "in".
fn place(law: &RegimeRules) -> &'static str {
    match law.regime {
        Regime::EuGdpr => "the EU",
        Regime::UkGdpr => "the UK",
        // Drop the qualifier in parentheses.
        _ => law.jurisdiction.split(" (").next().unwrap_or(law.jurisdiction),
    }
}

/// Formats a date such as `2 Dec 2026`. All pages use this format.
#[must_use]
pub fn full_day(day: Date) -> String {
    day.strftime("%-d %b %Y").to_string()
}

/// Formats a timestamp in UTC. If JavaScript is enabled, the browser converts it to local time.
#[must_use]
pub fn moment(at: Timestamp) -> String {
    at.strftime("%-d %b %Y, %H:%M UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn claim(regimes: &[String]) -> Claim<'_> {
        Claim {
            kind: PrivacyRequestKind::Deletion,
            regimes,
            received: at("2026-11-09T20:00:00Z"),
            extended: false,
        }
    }

    #[test]
    fn a_date_is_that_of_the_law_and_says_where() {
        let regimes = ["us-ca-ccpa".to_owned(), "us-va".to_owned()];
        let received = claim(&regimes).received;
        let clocks = compute_deadlines(&[Regime::UsCaCcpa, Regime::UsVa], PrivacyRequestKind::Deletion, received).unwrap();
        let due = |now: &str| claim(&regimes).due(clocks.answer_by, at(now));
        let far = due("2026-12-01T12:00:00Z");
        assert_eq!((&*far.day, far.place), ("23 Dec 2026", Some("California")));
        assert_eq!((&*far.left, far.nearness), ("22 days left", Nearness::Far));
        // It is already the 23rd in London, but still the 22nd in California.
        assert_eq!(due("2026-12-23T05:00:00Z").left, "Due tomorrow");
        assert_eq!(due("2026-12-23T20:00:00Z").left, "Due today");
        assert_eq!(due("2026-12-24T07:59:59Z").nearness, Nearness::Soon);
        assert_eq!(due("2026-12-24T08:00:00Z").left, "1 day overdue");
        assert_eq!(due("2027-01-02T08:00:00Z").day, "23 Dec 2026");
        assert_eq!(full_day("2027-01-04".parse().unwrap()), "4 Jan 2027");
        let letter = claim(&regimes).day_of(clocks.answer_by, clocks.answer_by);
        assert_eq!(letter.to_string(), "2026-12-23");
    }

    #[test]
    fn an_unknown_law_has_a_moment_and_no_place() {
        let due = claim(&["xx-new".to_owned()])
            .due(at("2026-12-24T07:30:00Z"), at("2026-12-24T08:00:00Z"));
        assert_eq!(
            (&*due.day, due.place),
            ("24 Dec 2026, 07:30 UTC", None),
            "{due:?}"
        );
        assert_eq!(due.left, "Overdue since today");
    }
}
