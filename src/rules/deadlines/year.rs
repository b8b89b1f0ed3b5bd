//! Dates and calendar years in a regime's time zone, for letters and annual reports.
//!
//! Like the deadlines, these use the westernmost time zone of the jurisdiction.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use domicile_api::rights_workflow::Regime;

use super::clocks::{clocks, zone};
use super::regimes::{ALL, rules};
use super::rules::{Kind, Rules};

/// Returns the date of receipt in the time zone of the governing regime. Uses UTC if none of
/// `regime_ids` is known and applicable.
#[must_use]
pub fn received_on(laws: &[String], kind: Kind, received: Timestamp) -> Date {
    let known = ALL.iter().filter(|law| laws.iter().any(|id| id == law.id));
    let known: Vec<Regime> = known.map(|law| law.regime).collect();
    let governing = clocks(&known, kind, received).map(|clocks| rules(clocks.governing));
    let zone = governing
        .ok()
        .and_then(|law| zone(law.zones.received_in).ok());
    zone.unwrap_or(TimeZone::UTC).to_datetime(received).date()
}

/// Returns the calendar year of `at` in the regime's time zone.
#[must_use]
pub fn year_of(law: &Rules, at: Timestamp) -> i16 {
    let zone = zone(law.zones.received_in).unwrap_or(TimeZone::UTC);
    zone.to_datetime(at).year()
}

/// Returns the half-open time range of a calendar year in the regime's time zone, or `None` if the
/// year is out of range.
#[must_use]
pub fn year(law: &Rules, year: i16) -> Option<Range<Timestamp>> {
    let zone = zone(law.zones.received_in).ok()?;
    let begin = |year: i16| {
        let first = Date::new(year, 1, 1).ok()?;
        zone.to_timestamp(first.at(0, 0, 0, 0)).ok()
    };
    Some(begin(year)?..begin(year.checked_add(1)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deadlines::regimes::ALL;
    use crate::deadlines::rules;
    use domicile_api::rights_workflow::Regime;

    /// The desk submits requests that arrived by letter with such timestamps.
    #[test]
    fn a_day_that_was_written_down_stays_that_day() {
        for (law, at) in [
            ("eu-gdpr", "2026-12-04T03:59:59Z"),
            ("us-ca-ccpa", "2026-12-04T07:59:59Z"),
            ("unheard-of", "2026-12-03T23:59:59Z"),
        ] {
            let on = received_on(&[law.to_owned()], Kind::Deletion, at.parse().unwrap());
            assert_eq!(on.to_string(), "2026-12-03", "{law}");
        }
    }

    #[test]
    fn a_year_begins_at_midnight_where_the_law_holds() {
        let californian = year(rules(Regime::UsCaCcpa), 2026).unwrap();
        assert_eq!(californian.start.to_string(), "2026-01-01T08:00:00Z");
        assert_eq!(californian.end.to_string(), "2027-01-01T08:00:00Z");
        assert_eq!(year(rules(Regime::UsCaCcpa), i16::MAX), None);
        for (at, of) in [(californian.start, 2026), (californian.end, 2027)] {
            assert_eq!(year_of(rules(Regime::UsCaCcpa), at), of);
        }
    }

    /// The ledger keeps the time of receipt only to the hour.
    #[test]
    fn every_year_begins_at_a_full_hour() {
        for law in ALL {
            for of in 2018..2100 {
                let begin = year(law, of).unwrap().start;
                assert_eq!(begin.as_second() % 3_600, 0, "{}: {of}", law.id);
            }
        }
    }
}
