//! Property tests of deadlines, for any time of receipt and any set of regimes.

use jiff::civil::{Date, Weekday, date};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use proptest::sample::select;
use std::collections::BTreeSet;

use super::super::calendar::{
    BusinessCalendar, CALIFORNIA_BUSINESS, FirstDay, MONDAY_TO_SATURDAY, WEEKDAYS,
};
use super::super::compute_deadlines::last_day;
use super::super::rules::{Period, PeriodUnit, Verification};
use super::super::{
    DeadlineError, ExtensionError, RequestDeadlines, compute_deadlines, extend_deadline,
    may_require_approval, rules, strictest_verification,
};
use super::*;

/// Generates times from 2020 to 2200. Half of them are within two days of an edge case: the end of
/// a month or year, 28 and 29 February, a holiday, or a daylight saving change in America or
/// Europe.
fn any_receipt_time() -> impl Strategy<Value = Timestamp> {
    let any = (1_577_836_800_i64..7_258_118_400).prop_map(|s| Timestamp::from_second(s).unwrap());
    let edge =
        (2020_i16..2200, 0_usize..13, -172_800_i64..172_800).prop_map(|(year, edge, offset)| {
            let day = match edge {
                0 => date(year, 1, 1),
                1 => date(year, 1, 31),
                2 => date(year, 2, 1).last_of_month(),
                3 => nth_weekday(year, 3, 2, Weekday::Sunday),
                4 => nth_weekday(year, 3, -1, Weekday::Sunday),
                5 => date(year, 3, 31),
                6 => date(year, 7, 4),
                7 => date(year, 8, 31),
                8 => nth_weekday(year, 10, -1, Weekday::Sunday),
                9 => nth_weekday(year, 11, 1, Weekday::Sunday),
                10 => nth_weekday(year, 11, 4, Weekday::Thursday),
                11 => date(year, 11, 11),
                _ => date(year, 12, 25),
            };
            day.to_zoned(TimeZone::UTC).unwrap().timestamp() + SignedDuration::from_secs(offset)
        });
    prop_oneof![any, edge]
}

/// Generates regimes in any order, possibly with duplicates.
fn any_regimes() -> impl Strategy<Value = Vec<Regime>> {
    prop::collection::vec(select(all_regimes()), 1..10)
}

fn any_kind() -> impl Strategy<Value = PrivacyRequestKind> {
    select(KINDS.to_vec())
}

fn nth_weekday(year: i16, month: i8, n: i8, weekday: Weekday) -> Date {
    date(year, month, 1)
        .nth_weekday_of_month(n, weekday)
        .unwrap()
}

fn bundled_zone(name: &str) -> TimeZone {
    TimeZoneDatabase::bundled().get(name).unwrap()
}

/// Computes the deadlines separately for each regime that grants the right.
fn deadlines_per_regime(
    regimes: &[Regime],
    kind: PrivacyRequestKind,
    received: Timestamp,
) -> Vec<RequestDeadlines> {
    regimes
        .iter()
        .filter(|r| rules(**r).grants.contains(&kind))
        .map(|r| compute_deadlines(&[*r], kind, received).unwrap())
        .collect()
}

/// Adds months without using the date library's arithmetic, as a reference implementation.
fn add_months(from: Date, months: u16) -> Date {
    let month = i32::from(from.month()) - 1 + i32::from(months);
    let year = from.year() + i16::try_from(month / 12).unwrap();
    let month = i8::try_from(month % 12 + 1).unwrap();
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 if leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    };
    date(year, month, from.day().min(days))
}

/// Returns the dates that are both federal and California holidays. Enumerates them, to be
/// independent of the calendar under test.
fn shared_holidays(year: i16) -> BTreeSet<Date> {
    let mut holidays: BTreeSet<Date> = [
        nth_weekday(year, 1, 3, Weekday::Monday),
        nth_weekday(year, 2, 3, Weekday::Monday),
        nth_weekday(year, 5, -1, Weekday::Monday),
        nth_weekday(year, 9, 1, Weekday::Monday),
        nth_weekday(year, 10, 2, Weekday::Monday),
        nth_weekday(year, 11, 4, Weekday::Thursday),
        date(year, 6, 19),
    ]
    .into();
    for (month, day) in [(1, 1), (7, 4), (11, 11), (12, 25)] {
        let day = date(year, month, day);
        holidays.insert(match day.weekday() {
            Weekday::Sunday => day.tomorrow().unwrap(),
            Weekday::Saturday if month == 11 => day.yesterday().unwrap(),
            _ => day,
        });
    }
    holidays
}

/// Reference implementation for California, and for calendars without holidays.
fn is_business_day(day: Date, calendar: &BusinessCalendar) -> bool {
    day.weekday() != Weekday::Sunday
        && (day.weekday() != Weekday::Saturday || calendar.name == MONDAY_TO_SATURDAY.name)
        && (calendar.holidays.is_empty() || !shared_holidays(day.year()).contains(&day))
}

/// Counts the business days from `from` (or the day after, depending on `first`) through `to`.
fn count_business_days(
    from: Date,
    first: FirstDay,
    to: Date,
    calendar: &BusinessCalendar,
) -> usize {
    let skip = usize::from(first == FirstDay::AfterReceipt);
    let days = from.series(jiff::Span::new().days(1)).skip(skip);
    let days = days.take_while(|d| *d <= to);
    days.filter(|d| is_business_day(*d, calendar)).count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5_000))]

    #[test]
    fn later_receipt_never_gives_earlier_deadline(
        first in any_receipt_time(),
        second in any_receipt_time(),
        gap in 0_i64..200_000,
        regimes in any_regimes(),
        kind in any_kind(),
        near: bool,
    ) {
        let second = if near { first + SignedDuration::from_secs(gap) } else { second };
        let (earlier, later) = (first.min(second), first.max(second));
        if let (Ok(a), Ok(b)) = (compute_deadlines(&regimes, kind, earlier), compute_deadlines(&regimes, kind, later)) {
            prop_assert!(a.answer_by <= b.answer_by);
            prop_assert!(a.acknowledge_by <= b.acknowledge_by);
            if let (Some(a), Some(b)) = (a.extension, b.extension) {
                prop_assert!(a.to <= b.to && a.notice_by <= b.notice_by);
            }
        }
    }

    #[test]
    fn deadline_follows_receipt_and_precedes_extension(
        received in any_receipt_time(),
        regimes in any_regimes(),
        kind in any_kind(),
    ) {
        let Ok(c) = compute_deadlines(&regimes, kind, received) else {
            prop_assert!(regimes.iter().all(|r| !rules(*r).grants.contains(&kind)));
            return Ok(());
        };
        prop_assert!(c.answer_by > received);
        prop_assert_eq!(c.effective_deadline(), c.answer_by);
        if let Some(by) = c.acknowledge_by {
            prop_assert!(received < by && by <= c.answer_by);
        }
        if let Some(extension) = c.extension {
            prop_assert!(extension.to > c.answer_by);
            prop_assert_eq!(extension.notice_by, c.answer_by);
        }
        prop_assert_eq!(c.acknowledge_by.is_some(), c.acknowledge_governing.is_some());
        // Under a single regime, the statutory acknowledgment deadline is strictly earlier, so it
        // is never the result of capping.
        for single in deadlines_per_regime(&regimes, kind, received) {
            prop_assert!(single.acknowledge_by.is_none_or(|by| by < single.answer_by));
        }
    }

    #[test]
    fn earliest_deadline_and_widest_scope_apply(
        received in any_receipt_time(),
        regimes in any_regimes(),
        kind in any_kind(),
    ) {
        let per_regime = deadlines_per_regime(&regimes, kind, received);
        let Ok(combined) = compute_deadlines(&regimes, kind, received) else {
            prop_assert!(per_regime.is_empty());
            return Ok(());
        };
        let earliest = per_regime.iter().map(|c| c.answer_by).min();
        prop_assert_eq!(Some(combined.answer_by), earliest);
        prop_assert!(per_regime.iter().any(|c| c.governing == combined.governing && c.answer_by == combined.answer_by));

        let acknowledge_by = per_regime.iter().filter_map(|c| c.acknowledge_by).min();
        prop_assert_eq!(combined.acknowledge_by, acknowledge_by.map(|by| by.min(combined.answer_by)));

        let furthest = per_regime.iter().map(|c| c.extension.map_or(c.answer_by, |e| e.to)).min().unwrap();
        prop_assert_eq!(combined.extension.map_or(combined.answer_by, |e| e.to), furthest);
        // A notice that meets the combined deadline is timely under each regime.
        if let Some(extension) = combined.extension {
            prop_assert!(per_regime.iter().all(|c| extension.notice_by <= c.answer_by));
        }

        let widest = per_regime.iter().filter_map(|c| c.deletion).map(|d| d.0).max();
        prop_assert_eq!(combined.deletion.map(|d| d.0), widest);
        prop_assert!(combined.deletion.is_none_or(|(scope, regime)| rules(regime).deletion.scope == scope));

        let mut reordered: Vec<_> = regimes.iter().rev().copied().collect();
        reordered.extend(&regimes);
        prop_assert_eq!(compute_deadlines(&reordered, kind, received), Ok(combined));
        reordered.sort();
        prop_assert_eq!(compute_deadlines(&reordered, kind, received), Ok(combined));
    }

    #[test]
    fn periods_end_at_last_second_of_last_day(
        received in any_receipt_time(),
        regime in select(all_regimes()),
        kind in any_kind(),
    ) {
        let rules = rules(regime);
        let Ok(c) = compute_deadlines(&[regime], kind, received) else { return Ok(()) };
        let ends_in = bundled_zone(rules.zones.ends_in);
        let received_on = bundled_zone(rules.zones.received_in).to_datetime(received).date();
        let rules = rules.in_force_on(received_on);

        let mut ends = vec![(c.answer_by, rules.response_limit(kind).period)];
        ends.extend(c.acknowledge_by.zip(rules.acknowledgment_limit(kind).map(|a| a.period)));
        ends.extend(c.extension.map(|e| e.to).zip(rules.extension_limit(kind).map(|e| e.total)));
        for (end, period) in ends {
            let local = ends_in.to_datetime(end);
            prop_assert_eq!(local.time().to_string(), "23:59:59");
            let after = ends_in.to_datetime(end + SignedDuration::from_secs(1));
            prop_assert_eq!(after.date(), local.date().tomorrow().unwrap());

            let counted = match period.first_day {
                FirstDay::Receipt => local.date().tomorrow().unwrap(),
                FirstDay::AfterReceipt => local.date(),
            };
            match period.unit {
                PeriodUnit::CalendarDays => {
                    prop_assert_eq!((counted - received_on).get_days(), i32::from(period.amount));
                }
                PeriodUnit::Months => prop_assert_eq!(counted, add_months(received_on, period.amount)),
                PeriodUnit::BusinessDays(calendar) => {
                    prop_assert!(is_business_day(local.date(), calendar));
                    let days = count_business_days(received_on, period.first_day, local.date(), calendar);
                    prop_assert_eq!(days, usize::from(period.amount));
                }
            }
        }
    }

    #[test]
    fn gdpr_deadline_is_not_late_in_any_eu_time_zone(received in any_receipt_time(), utc_offset in -4_i8..=4, kind in any_kind()) {
        // Compute the deadline as a controller would who uses local time for both receipt and the
        // end of the day.
        let local_zone = TimeZone::fixed(jiff::tz::offset(utc_offset));
        let last = add_months(local_zone.to_datetime(received).date(), 1);
        let end = local_zone.to_timestamp(last.tomorrow().unwrap().at(0, 0, 0, 0)).unwrap();
        prop_assert!(compute_deadlines(&[Regime::EuGdpr], kind, received).unwrap().answer_by < end);
    }

    #[test]
    fn business_days_are_counted_from_either_day(
        day_offset in 0_i32..60_000,
        amount in 1_u16..40,
        first in select(vec![FirstDay::Receipt, FirstDay::AfterReceipt]),
        calendar in select(vec![&CALIFORNIA_BUSINESS, &WEEKDAYS]),
    ) {
        let day = date(2020, 1, 1) + SignedDuration::from_hours(24 * i64::from(day_offset));
        let unit = PeriodUnit::BusinessDays(calendar);
        let last = last_day(day, Period { amount, unit, first_day: first }).unwrap();
        prop_assert!(is_business_day(last, calendar));
        prop_assert_eq!(count_business_days(day, first, last, calendar), usize::from(amount));
    }

    #[test]
    fn extends_once_and_only_with_timely_recorded_notice(
        received in any_receipt_time(),
        regimes in any_regimes(),
        kind in any_kind(),
        noticed in -100_000_i64..9_000_000,
        logged in -100_000_i64..9_000_000,
        edge in 0_u8..4,
    ) {
        let Ok(c) = compute_deadlines(&regimes, kind, received) else { return Ok(()) };
        let second = SignedDuration::from_secs(1);
        let notice = match edge {
            0 => c.answer_by,
            1 => c.answer_by + second,
            _ => received + SignedDuration::from_secs(noticed),
        };
        let now = if edge < 2 { notice } else { received + SignedDuration::from_secs(logged) };
        let in_time = received <= notice && notice <= now && now <= c.answer_by;
        match extend_deadline(&c, notice, now) {
            Ok(extended) => {
                prop_assert!(in_time);
                let extension = c.extension.unwrap();
                prop_assert_eq!(extended.effective_deadline(), extension.to);
                prop_assert_eq!(RequestDeadlines { extended_to: None, ..extended }, c);
                prop_assert_eq!(extend_deadline(&extended, notice, now), Err(ExtensionError::AlreadyExtended { to: extension.to }));
                // The extension must not exceed any regime's limit, such as the CCPA's 90 days or
                // the GDPR's three months.
                for single in deadlines_per_regime(&regimes, kind, received) {
                    prop_assert!(extended.effective_deadline() <= single.extension.map_or(single.answer_by, |e| e.to));
                }
            }
            Err(ExtensionError::NotExtendable { answer_by, regime }) => {
                prop_assert!(c.extension.is_none());
                prop_assert_eq!(answer_by, c.answer_by);
                let named = regimes.iter().map(|r| rules(*r)).find(|r| r.id == regime).unwrap();
                let received_on = bundled_zone(named.zones.received_in).to_datetime(received).date();
                prop_assert!(named.in_force_on(received_on).extension_limit(kind).is_none());
            }
            Err(error) => {
                let twice = matches!(error, ExtensionError::AlreadyExtended { .. });
                prop_assert!(!in_time && c.extension.is_some() && !twice);
            }
        }
    }

    #[test]
    fn allows_verification_only_if_every_regime_does(regimes in any_regimes(), kind in any_kind()) {
        let granting: Vec<_> = regimes.iter().map(|r| rules(*r)).filter(|r| r.grants.contains(&kind)).collect();
        let allowed = !granting.is_empty() && granting.iter().all(|r| r.verification.for_kind(kind) != Verification::Never);
        prop_assert_eq!(may_require_approval(&regimes, kind), allowed);
        if kind == PrivacyRequestKind::OptOut && regimes.contains(&Regime::UsCaCcpa) {
            prop_assert!(!allowed);
        }
        let mut reversed = regimes.clone();
        reversed.reverse();
        prop_assert_eq!(strictest_verification(&reversed, kind), strictest_verification(&regimes, kind));
    }

    #[test]
    fn never_panics_for_any_timestamp(
        nanos in Timestamp::MIN.as_nanosecond()..=Timestamp::MAX.as_nanosecond(),
        from_end in 0_i64..12_000_000,
        near_end: bool,
        regimes in any_regimes(),
        kind in any_kind(),
    ) {
        let received = if near_end {
            Timestamp::MAX - SignedDuration::from_secs(from_end)
        } else {
            Timestamp::from_nanosecond(nanos).unwrap()
        };
        match compute_deadlines(&regimes, kind, received) {
            Ok(c) => {
                prop_assert!(c.answer_by > received);
                let _ = extend_deadline(&c, received, received);
                let _ = extend_deadline(&c, Timestamp::MAX, Timestamp::MIN);
            }
            Err(DeadlineError::OutOfRange { .. }) => prop_assert!(near_end || received > at("9999-08-01T00:00[UTC]")),
            Err(DeadlineError::RightNotGranted { .. }) => {}
            Err(other) => prop_assert!(false, "{}", other),
        }
    }
}
