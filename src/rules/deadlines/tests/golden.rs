//! Checks deadlines, holidays and regime data against known values.

use jiff::civil::{Date, date};
use jiff::tz::TimeZone;
use schemars::schema_for;
use serde_json::json;
use std::collections::BTreeSet;

use super::super::calendar::{CALIFORNIA, CALIFORNIA_BUSINESS, US_FEDERAL};
use super::super::rules::{Scope, Verification};
use super::super::{
    ExtensionRefusal, NoClocks, clocks, extend, needs_approval_allowed, rules, verification,
};
use super::examples::{EXAMPLES, Example};
use super::*;

#[test]
fn examples_counted_apart() {
    for e in EXAMPLES {
        let c = clocks(&[e.regime], e.kind, at(e.received)).unwrap();
        assert_eq!(c.answer_by, at(e.answer), "{}: {}", e.received, e.why);
        assert_eq!(
            c.acknowledge_by,
            e.acknowledge.map(at),
            "{}: {}",
            e.received,
            e.why
        );
        assert_eq!(
            c.extension.map(|x| x.to),
            e.extended.map(at),
            "{}: {}",
            e.received,
            e.why
        );
        assert_eq!(c.governing, e.regime);
        assert_eq!(c.deletion.is_some(), e.kind == Kind::Deletion);
    }
}

/// Catches a regime that is in the CRD but is missing here or has a different ID.
#[test]
fn the_regimes_are_those_of_the_crd() {
    let schema = serde_json::to_value(schema_for!(Regime)).unwrap();
    let mut known: Vec<String> = schema["oneOf"]
        .as_array()
        .unwrap()
        .iter()
        .map(|s| s["const"].as_str().unwrap().to_owned())
        .collect();
    known.sort();
    let mut ours: Vec<String> = ALL.iter().map(|r| r.id.to_owned()).collect();
    ours.sort();
    assert_eq!(known, ours);
    for r in ALL {
        assert_eq!(json!(r.regime), json!(r.id));
        assert_eq!(rules(r.regime).id, r.id);
    }
    assert!(regimes().is_sorted(), "listed in the CRD's order");
}

#[test]
fn every_rule_says_where_it_is_written() {
    for r in ALL {
        let citations = [
            Some(r.answer.citation),
            r.acknowledge.map(|c| c.citation),
            r.extension.map(|e| e.citation),
            Some(r.proof.citation),
            Some(r.deletion.citation),
            Some(r.counting),
        ];
        let apart = r.apart.iter().flat_map(|a| {
            let extension = a.extension.map(|e| e.citation);
            [Some(a.answer.citation), extension]
        });
        for citation in citations.into_iter().chain(apart).flatten() {
            assert!(
                citation.chars().any(|c| c.is_ascii_digit()),
                "{}: {citation:?} names no section",
                r.id
            );
        }
    }
}

/// With two overrides for one kind, the first would silently win.
#[test]
fn each_kind_has_one_clock() {
    for r in ALL {
        let apart: Vec<Kind> = r.apart.iter().flat_map(|a| a.kinds).copied().collect();
        let distinct: BTreeSet<Kind> = apart.iter().copied().collect();
        assert_eq!(apart.len(), distinct.len(), "{}", r.id);
        assert!(apart.iter().all(|k| r.grants.contains(k)), "{}", r.id);
    }
}

#[test]
fn every_regime_has_an_example() {
    for regime in regimes() {
        assert!(EXAMPLES.iter().any(|e| e.regime == regime), "{regime:?}");
    }
    // Each per-kind override needs its own example.
    for r in ALL {
        for apart in r.apart {
            let shown = |e: &Example| e.regime == r.regime && apart.kinds.contains(&e.kind);
            assert!(EXAMPLES.iter().any(shown), "{}: {:?}", r.id, apart.kinds);
        }
    }
}

/// Returns the days from Monday to Friday in `year` that satisfy `predicate`, as `MM-DD`.
fn kept(year: i16, is: impl Fn(Date) -> bool) -> Vec<String> {
    let mut days = vec![];
    let mut day = date(year, 1, 1);
    while day.year() == year {
        if day.weekday().to_monday_zero_offset() < 5 && is(day) {
            days.push(day.strftime("%m-%d").to_string());
        }
        day = day.tomorrow().unwrap();
    }
    days
}

/// The dates are those published by the Office of Personnel Management.
#[test]
fn holidays_of_the_united_states() {
    let federal = |year| kept(year, |d| US_FEDERAL.on(d).is_some()).join(" ");
    assert_eq!(
        federal(2026),
        "01-01 01-19 02-16 05-25 06-19 07-03 09-07 10-12 11-11 11-26 12-25"
    );
    // Christmas Day 2027 and New Year's Day 2028 are Saturdays.
    assert_eq!(
        federal(2027),
        "01-01 01-18 02-15 05-31 06-18 07-05 09-06 10-11 11-11 11-25 12-24 12-31"
    );
    assert_eq!(
        federal(2028),
        "01-17 02-21 05-29 06-19 07-04 09-04 10-09 11-10 11-23 12-25"
    );
}

/// Gov. Code 6700 and 6701.
#[test]
fn holidays_of_california() {
    let california = |year| kept(year, |d| CALIFORNIA.on(d).is_some()).join(" ");
    assert_eq!(
        california(2026),
        "01-01 01-19 02-12 02-16 03-31 04-24 05-25 06-19 09-07 09-09 09-25 10-12 11-11 11-26 12-25"
    );
    // 4 July 2027 is a Sunday, 11 November 2028 a Saturday.
    assert!(california(2027).contains("07-05"));
    assert!(california(2028).contains("11-10"));
}

#[test]
fn business_is_done_unless_both_keep_the_day() {
    let off = |year| kept(year, |d| !CALIFORNIA_BUSINESS.is_business_day(d)).join(" ");
    assert_eq!(
        off(2026),
        "01-01 01-19 02-16 05-25 06-19 09-07 10-12 11-11 11-26 12-25"
    );
    assert_eq!(
        off(2027),
        "01-01 01-18 02-15 05-31 07-05 09-06 10-11 11-11 11-25"
    );
    assert_eq!(
        off(2028),
        "01-17 02-21 05-29 06-19 07-04 09-04 10-09 11-10 11-23 12-25"
    );
}

/// Korea's 10 days end before California's 45, and cap California's acknowledgment deadline. Korea
/// allows no extension. The Delete Act has the widest deletion scope.
#[test]
fn the_strictest_of_several_holds_for_each_clock() {
    let received = at("2026-03-02T09:00[Asia/Seoul]");
    let some = [
        Regime::UsCaCcpa,
        Regime::UsCaDeleteAct,
        Regime::EuGdpr,
        Regime::KrPipa,
    ];
    let all = clocks(&some, Kind::Deletion, received).unwrap();
    assert_eq!(all.answer_by, at("2026-03-12T23:59:59[Asia/Seoul]"));
    assert_eq!(all.governing, Regime::KrPipa);
    assert_eq!(all.acknowledge_by, Some(all.answer_by));
    assert_eq!(all.acknowledge_governing, Some(Regime::UsCaCcpa));
    assert_eq!(
        all.deletion,
        Some((Scope::AboutThePersonForGood, Regime::UsCaDeleteAct))
    );
    assert_eq!(
        extend(&all, received, received),
        Err(ExtensionRefusal::Never {
            regime: "kr-pipa",
            answer_by: all.answer_by
        })
    );
}

/// The GDPR allows three months in total, but the CCPA's 90 days end first. The notice is due
/// within the GDPR's initial month.
#[test]
fn an_extension_goes_as_far_as_every_regime_lets_it() {
    let received = at("2026-03-02T10:00[America/Los_Angeles]");
    let both = clocks(
        &[Regime::UsCaCcpa, Regime::EuGdpr],
        Kind::Deletion,
        received,
    )
    .unwrap();
    assert_eq!(both.governing, Regime::EuGdpr);
    let extension = both.extension.unwrap();
    assert_eq!(extension.notice_by, both.answer_by);
    assert_eq!(extension.governing, Regime::UsCaCcpa);
    assert_eq!(extension.to, at("2026-05-30T23:59:59[America/Los_Angeles]"));

    let extended = extend(&both, received, both.answer_by).unwrap();
    assert_eq!(extended.deadline(), extension.to);
    let again = extend(&extended, received, both.answer_by).unwrap_err();
    assert_eq!(again, ExtensionRefusal::Twice { to: extension.to });
    assert!(again.to_string().contains("already"), "{again}");
}

#[test]
fn a_late_extension_is_refused_with_words() {
    let received = at("2026-03-02T10:00[America/Los_Angeles]");
    let c = clocks(&[Regime::UsCaCcpa], Kind::Access, received).unwrap();
    let second = jiff::SignedDuration::from_secs(1);
    let after = c.answer_by + second;

    let late = extend(&c, after, after).unwrap_err();
    assert!(
        matches!(late, ExtensionRefusal::Late { .. })
            && late.to_string().contains("within the initial period"),
        "{late}"
    );
    let logged = extend(&c, c.answer_by, after).unwrap_err();
    assert!(
        matches!(logged, ExtensionRefusal::LoggedLate { .. })
            && logged.to_string().contains("backdated notice"),
        "{logged}"
    );
    let ahead = extend(&c, received + second, received).unwrap_err();
    assert!(
        matches!(ahead, ExtensionRefusal::Ahead { .. })
            && ahead.to_string().contains("notify the data subject first"),
        "{ahead}"
    );
    let before = extend(&c, received - second, received).unwrap_err();
    assert!(
        matches!(before, ExtensionRefusal::BeforeReceipt { .. }),
        "{before}"
    );
    assert!(extend(&c, c.answer_by, c.answer_by).is_ok());
}

#[test]
fn proof_may_be_asked_for_where_the_law_lets_it() {
    use Regime::{EuGdpr, UsCaCcpa, UsCaDeleteAct, UsCo, UsVa};
    // 11 CCR 7060(b).
    assert!(!needs_approval_allowed(&[UsCaCcpa], Kind::OptOut));
    assert!(needs_approval_allowed(&[UsCaCcpa], Kind::Deletion));
    // The California Privacy Protection Agency has already verified the request.
    assert!(!needs_approval_allowed(&[UsCaDeleteAct], Kind::Deletion));
    assert!(!needs_approval_allowed(
        &[UsVa, UsCaDeleteAct],
        Kind::Deletion
    ));
    // The Delete Act grants no right of access, so it is ignored.
    assert!(needs_approval_allowed(
        &[UsCaCcpa, UsCaDeleteAct],
        Kind::Access
    ));
    assert_eq!(
        verification(&[UsVa, EuGdpr], Kind::Access),
        Ok((Verification::OnDoubt, EuGdpr))
    );
    assert_eq!(
        verification(&[UsCo, UsVa], Kind::OptOut),
        Ok((Verification::OnDoubt, UsCo))
    );
    assert!(!needs_approval_allowed(&[], Kind::Deletion));
}

#[test]
fn what_has_no_clocks() {
    let now = at("2026-03-02T10:00[UTC]");
    assert_eq!(clocks(&[], Kind::Deletion, now), Err(NoClocks::NoRegime));
    let error = clocks(&[Regime::UsCaDeleteAct], Kind::Access, now).unwrap_err();
    assert_eq!(error, NoClocks::NoRight { kind: Kind::Access });
    assert!(
        error
            .to_string()
            .ends_with("a right to access: specify a regime that does")
    );
    for regime in regimes() {
        for kind in KINDS {
            if rules(regime).grants.contains(&kind) {
                let error = clocks(&[regime], kind, Timestamp::MAX).unwrap_err();
                assert!(matches!(error, NoClocks::OutOfRange { .. }), "{error}");
            }
        }
    }
}

/// Covers the days on which daylight saving time starts and ends in Los Angeles.
#[test]
fn a_day_ends_at_midnight_whatever_its_length() {
    for (received, answer) in [
        // 44 days later is 8 March 2026, which has 23 hours, and 1 November, which has 25.
        (
            "2026-01-23T12:00[America/Los_Angeles]",
            "2026-03-09T06:59:59Z[UTC]",
        ),
        (
            "2026-09-18T12:00[America/Los_Angeles]",
            "2026-11-02T07:59:59Z[UTC]",
        ),
    ] {
        let c = clocks(&[Regime::UsCaCcpa], Kind::Access, at(received)).unwrap();
        assert_eq!(c.answer_by, at(answer));
    }
    let zone = TimeZone::get("America/Los_Angeles").unwrap();
    let hours = |day: Date| {
        let begin = zone.to_timestamp(day.at(0, 0, 0, 0)).unwrap();
        let end = zone
            .to_timestamp(day.tomorrow().unwrap().at(0, 0, 0, 0))
            .unwrap();
        end.duration_since(begin).as_hours()
    };
    assert_eq!(hours(date(2026, 3, 8)), 23);
    assert_eq!(hours(date(2026, 11, 1)), 25);
}
