//! Dates and calendar years in the time zone of a regime (a privacy law such as the GDPR), for
//! letters to the people who submit privacy requests and for annual reports.
//!
//! Like the legal deadlines, these use the westernmost time zone of the jurisdiction.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use domicile_api::rights_workflow::Regime;

use super::compute_deadlines::{bundled_time_zone, compute_deadlines};
use super::regimes::{ALL_REGIMES, rules};
use super::rules::{PrivacyRequestKind, RegimeRules};

/// Returns the date on which a request was received, in the time zone of the governing regime (the
/// one with the earliest response deadline). Uses UTC if none of `regime_ids` is known and
/// applicable.
#[must_use]
pub fn receipt_date(regime_ids: &[String], kind: PrivacyRequestKind, received: Timestamp) -> Date {
    let regimes = ALL_REGIMES
        .iter()
        .filter(|law| regime_ids.iter().any(|id| id == law.id));
    let regimes: Vec<Regime> = regimes.map(|law| law.regime).collect();
    let governing =
        compute_deadlines(&regimes, kind, received).map(|deadlines| rules(deadlines.governing));
    let zone = governing
        .ok()
        .and_then(|law| bundled_time_zone(law.zones.received_in).ok());
    zone.unwrap_or(TimeZone::UTC).to_datetime(received).date()
}

/// Returns the calendar year of `at` in the regime's time zone.
#[must_use]
pub fn year_at(law: &RegimeRules, at: Timestamp) -> i16 {
    let zone = bundled_time_zone(law.zones.received_in).unwrap_or(TimeZone::UTC);
    zone.to_datetime(at).year()
}

/// Returns the half-open time range of a calendar year in the regime's time zone, or `None` if the
/// year is out of range.
#[must_use]
pub fn calendar_year(law: &RegimeRules, year: i16) -> Option<Range<Timestamp>> {
    let zone = bundled_time_zone(law.zones.received_in).ok()?;
    let start_of = |year: i16| {
        let first = Date::new(year, 1, 1).ok()?;
        zone.to_timestamp(first.at(0, 0, 0, 0)).ok()
    };
    Some(start_of(year)?..start_of(year.checked_add(1)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deadlines::regimes::ALL_REGIMES;
    use crate::deadlines::rules;
    use domicile_api::rights_workflow::Regime;

    /// The desk submits requests that arrived by letter with such timestamps.
    #[test]
    fn receipt_date_uses_regime_time_zone() {
        for (law, at) in [
            ("eu-gdpr", "2026-12-04T03:59:59Z"),
            ("us-ca-ccpa", "2026-12-04T07:59:59Z"),
            ("unheard-of", "2026-12-03T23:59:59Z"),
        ] {
            let date = receipt_date(
                &[law.to_owned()],
                PrivacyRequestKind::Deletion,
                at.parse().unwrap(),
            );
            assert_eq!(date.to_string(), "2026-12-03", "{law}");
        }
    }

    #[test]
    fn year_starts_at_midnight_in_regime_time_zone() {
        let californian = calendar_year(rules(Regime::UsCaCcpa), 2026).unwrap();
        assert_eq!(californian.start.to_string(), "2026-01-01T08:00:00Z");
        assert_eq!(californian.end.to_string(), "2027-01-01T08:00:00Z");
        assert_eq!(calendar_year(rules(Regime::UsCaCcpa), i16::MAX), None);
        for (at, expected) in [(californian.start, 2026), (californian.end, 2027)] {
            assert_eq!(year_at(rules(Regime::UsCaCcpa), at), expected);
        }
    }

    /// The ledger keeps the time of receipt only to the hour.
    #[test]
    fn every_year_starts_on_a_full_hour() {
        for law in ALL_REGIMES {
            for year in 2018..2100 {
                let start = calendar_year(law, year).unwrap().start;
                assert_eq!(start.as_second() % 3_600, 0, "{}: {year}", law.id);
            }
        }
    }
}
