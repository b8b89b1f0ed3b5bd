//! Checks deadlines, holidays and regime data against known values.

use jiff::civil::{Date, date};
use jiff::tz::TimeZone;
use schemars::schema_for;
use serde_json::json;
use std::collections::BTreeSet;

use super::super::calendar::{CALIFORNIA, CALIFORNIA_BUSINESS, US_FEDERAL};
use super::super::rules::{DeletionScope, Verification};
use super::super::{
    DeadlineError, ExtensionError, compute_deadlines, extend_deadline, may_require_approval, rules,
    strictest_verification,
};
use super::examples::{EXAMPLES, Example};
use super::*;

#[test]
fn matches_independently_computed_examples() {
    for e in EXAMPLES {
        let c = compute_deadlines(&[e.regime], e.kind, at(e.received)).unwrap();
        assert_eq!(
            c.answer_by,
            at(e.response),
            "{}: {}",
            e.received,
            e.explanation
        );
        assert_eq!(
            c.acknowledge_by,
            e.acknowledge.map(at),
            "{}: {}",
            e.received,
            e.explanation
        );
        assert_eq!(
            c.extension.map(|x| x.to),
            e.extended.map(at),
            "{}: {}",
            e.received,
            e.explanation
        );
        assert_eq!(c.governing, e.regime);
        assert_eq!(c.deletion.is_some(), e.kind == PrivacyRequestKind::Deletion);
    }
}

#[test]
fn ccpa_deletion_covers_data_from_any_source() {
    let received = at("2027-01-01T00:00[America/Los_Angeles]");
    let c = compute_deadlines(&[Regime::UsCaCcpa], PrivacyRequestKind::Deletion, received).unwrap();
    assert_eq!(
        c.deletion,
        Some((DeletionScope::AllAboutSubject, Regime::UsCaCcpa))
    );
}

/// A request that an earlier version stored with 30 days must not gain another 30.
#[test]
fn chilean_interim_limit_rules_out_extension_with_any_other_regime() {
    let received = at("2026-12-28T12:00[America/Santiago]");
    for other in all_regimes() {
        for kind in KINDS {
            let mut c = compute_deadlines(&[other, Regime::ClLey21719], kind, received).unwrap();
            assert_eq!(c.answer_by, at("2026-12-30T23:59:59[America/Punta_Arenas]"));
            c.answer_by = at("2027-01-27T23:59:59[America/Punta_Arenas]");
            assert_eq!(
                extend_deadline(&c, received, received),
                Err(ExtensionError::NotExtendable {
                    regime: "cl-ley21719",
                    answer_by: c.answer_by
                })
            );
        }
    }
}

/// Catches a regime that is in the CRD but is missing here or has a different ID.
#[test]
fn regimes_match_crd_enum() {
    let schema = serde_json::to_value(schema_for!(Regime)).unwrap();
    let mut crd_ids: Vec<String> = schema["oneOf"]
        .as_array()
        .unwrap()
        .iter()
        .map(|s| s["const"].as_str().unwrap().to_owned())
        .collect();
    crd_ids.sort();
    let mut regime_ids: Vec<String> = ALL_REGIMES.iter().map(|r| r.id.to_owned()).collect();
    regime_ids.sort();
    assert_eq!(crd_ids, regime_ids);
    for r in ALL_REGIMES {
        assert_eq!(json!(r.regime), json!(r.id));
        assert_eq!(rules(r.regime).id, r.id);
    }
    assert!(all_regimes().is_sorted(), "listed in the CRD's order");
}

#[test]
fn every_rule_cites_a_section() {
    for r in ALL_REGIMES {
        let citations = [
            Some(r.response.citation),
            r.acknowledgment.map(|c| c.citation),
            r.extension.map(|e| e.citation),
            Some(r.verification.citation),
            Some(r.deletion.citation),
            Some(r.counting_rule),
        ];
        let override_citations = r.overrides.iter().flat_map(|a| {
            let extension = a.extension.map(|e| e.citation);
            [Some(a.response.citation), extension]
        });
        for citation in citations.into_iter().chain(override_citations).flatten() {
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
fn each_kind_has_at_most_one_override() {
    for r in ALL_REGIMES {
        let overridden: Vec<PrivacyRequestKind> =
            r.overrides.iter().flat_map(|a| a.kinds).copied().collect();
        let distinct: BTreeSet<PrivacyRequestKind> = overridden.iter().copied().collect();
        assert_eq!(overridden.len(), distinct.len(), "{}", r.id);
        assert!(overridden.iter().all(|k| r.grants.contains(k)), "{}", r.id);
    }
}

#[test]
fn every_regime_has_an_example() {
    for regime in all_regimes() {
        assert!(EXAMPLES.iter().any(|e| e.regime == regime), "{regime:?}");
    }
    // Each per-kind override needs its own example.
    for r in ALL_REGIMES {
        for kind_override in r.overrides {
            let covers =
                |e: &Example| e.regime == r.regime && kind_override.kinds.contains(&e.kind);
            assert!(
                EXAMPLES.iter().any(covers),
                "{}: {:?}",
                r.id,
                kind_override.kinds
            );
        }
    }
}

/// Returns the days from Monday to Friday in `year` that satisfy `predicate`, as `MM-DD`.
fn weekdays_matching(year: i16, predicate: impl Fn(Date) -> bool) -> Vec<String> {
    let mut days = vec![];
    let mut day = date(year, 1, 1);
    while day.year() == year {
        if day.weekday().to_monday_zero_offset() < 5 && predicate(day) {
            days.push(day.strftime("%m-%d").to_string());
        }
        day = day.tomorrow().unwrap();
    }
    days
}

/// The dates are those published by the Office of Personnel Management.
#[test]
fn federal_holidays_match_published_dates() {
    let federal = |year| weekdays_matching(year, |d| US_FEDERAL.observed_on(d).is_some()).join(" ");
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
fn california_holidays_match_statute() {
    let california =
        |year| weekdays_matching(year, |d| CALIFORNIA.observed_on(d).is_some()).join(" ");
    assert_eq!(
        california(2026),
        "01-01 01-19 02-12 02-16 03-31 04-24 05-25 06-19 09-07 09-09 09-25 10-12 11-11 11-26 12-25"
    );
    // 4 July 2027 is a Sunday, 11 November 2028 a Saturday.
    assert!(california(2027).contains("07-05"));
    assert!(california(2028).contains("11-10"));
}

#[test]
fn excludes_only_holidays_in_both_lists() {
    let days_off =
        |year| weekdays_matching(year, |d| !CALIFORNIA_BUSINESS.is_business_day(d)).join(" ");
    assert_eq!(
        days_off(2026),
        "01-01 01-19 02-16 05-25 06-19 09-07 10-12 11-11 11-26 12-25"
    );
    assert_eq!(
        days_off(2027),
        "01-01 01-18 02-15 05-31 07-05 09-06 10-11 11-11 11-25"
    );
    assert_eq!(
        days_off(2028),
        "01-17 02-21 05-29 06-19 07-04 09-04 10-09 11-10 11-23 12-25"
    );
}

/// Korea's 10 days end before California's 45, and cap California's acknowledgment deadline. Korea
/// allows no extension. The Delete Act has the widest deletion scope.
#[test]
fn strictest_regime_governs_each_deadline() {
    let received = at("2026-03-02T09:00[Asia/Seoul]");
    let regimes = [
        Regime::UsCaCcpa,
        Regime::UsCaDeleteAct,
        Regime::EuGdpr,
        Regime::KrPipa,
    ];
    let combined = compute_deadlines(&regimes, PrivacyRequestKind::Deletion, received).unwrap();
    assert_eq!(combined.answer_by, at("2026-03-12T23:59:59[Asia/Seoul]"));
    assert_eq!(combined.governing, Regime::KrPipa);
    assert_eq!(combined.acknowledge_by, Some(combined.answer_by));
    assert_eq!(combined.acknowledge_governing, Some(Regime::UsCaCcpa));
    assert_eq!(
        combined.deletion,
        Some((DeletionScope::AllAboutSubjectOngoing, Regime::UsCaDeleteAct))
    );
    assert_eq!(
        extend_deadline(&combined, received, received),
        Err(ExtensionError::NotExtendable {
            regime: "kr-pipa",
            answer_by: combined.answer_by
        })
    );
}

/// The GDPR allows three months in total, but the CCPA's 90 days end first. The notice is due
/// within the GDPR's initial month.
#[test]
fn extension_is_limited_by_strictest_regime() {
    let received = at("2026-03-02T10:00[America/Los_Angeles]");
    let both = compute_deadlines(
        &[Regime::UsCaCcpa, Regime::EuGdpr],
        PrivacyRequestKind::Deletion,
        received,
    )
    .unwrap();
    assert_eq!(both.governing, Regime::EuGdpr);
    let extension = both.extension.unwrap();
    assert_eq!(extension.notice_by, both.answer_by);
    assert_eq!(extension.governing, Regime::UsCaCcpa);
    assert_eq!(extension.to, at("2026-05-30T23:59:59[America/Los_Angeles]"));

    let extended = extend_deadline(&both, received, both.answer_by).unwrap();
    assert_eq!(extended.effective_deadline(), extension.to);
    let again = extend_deadline(&extended, received, both.answer_by).unwrap_err();
    assert_eq!(again, ExtensionError::AlreadyExtended { to: extension.to });
    assert!(again.to_string().contains("already"), "{again}");
}

#[test]
fn rejects_untimely_extension_with_explanation() {
    let received = at("2026-03-02T10:00[America/Los_Angeles]");
    let c = compute_deadlines(&[Regime::UsCaCcpa], PrivacyRequestKind::Access, received).unwrap();
    let second = jiff::SignedDuration::from_secs(1);
    let after = c.answer_by + second;

    let late = extend_deadline(&c, after, after).unwrap_err();
    assert!(
        matches!(late, ExtensionError::NoticeTooLate { .. })
            && late.to_string().contains("within the initial period"),
        "{late}"
    );
    let recorded_late = extend_deadline(&c, c.answer_by, after).unwrap_err();
    assert!(
        matches!(recorded_late, ExtensionError::RecordedTooLate { .. })
            && recorded_late.to_string().contains("backdated notice"),
        "{recorded_late}"
    );
    let in_future = extend_deadline(&c, received + second, received).unwrap_err();
    assert!(
        matches!(in_future, ExtensionError::NoticeInFuture { .. })
            && in_future
                .to_string()
                .contains("notify the data subject first"),
        "{in_future}"
    );
    let before = extend_deadline(&c, received - second, received).unwrap_err();
    assert!(
        matches!(before, ExtensionError::NoticeBeforeReceipt { .. }),
        "{before}"
    );
    assert!(extend_deadline(&c, c.answer_by, c.answer_by).is_ok());
}

#[test]
fn allows_verification_only_where_law_permits() {
    use Regime::{EuGdpr, UsCaCcpa, UsCaDeleteAct, UsCo, UsVa};
    // 11 CCR 7060(b).
    assert!(!may_require_approval(
        &[UsCaCcpa],
        PrivacyRequestKind::OptOut
    ));
    assert!(may_require_approval(
        &[UsCaCcpa],
        PrivacyRequestKind::Deletion
    ));
    // The California Privacy Protection Agency has already verified the request.
    assert!(!may_require_approval(
        &[UsCaDeleteAct],
        PrivacyRequestKind::Deletion
    ));
    assert!(!may_require_approval(
        &[UsVa, UsCaDeleteAct],
        PrivacyRequestKind::Deletion
    ));
    // The Delete Act grants no right of access, so it is ignored.
    assert!(may_require_approval(
        &[UsCaCcpa, UsCaDeleteAct],
        PrivacyRequestKind::Access
    ));
    assert_eq!(
        strictest_verification(&[UsVa, EuGdpr], PrivacyRequestKind::Access),
        Ok((Verification::OnReasonableDoubt, EuGdpr))
    );
    assert_eq!(
        strictest_verification(&[UsCo, UsVa], PrivacyRequestKind::OptOut),
        Ok((Verification::OnReasonableDoubt, UsCo))
    );
    assert!(!may_require_approval(&[], PrivacyRequestKind::Deletion));
}

#[test]
fn fails_on_missing_regime_missing_right_or_overflow() {
    let now = at("2026-03-02T10:00[UTC]");
    assert_eq!(
        compute_deadlines(&[], PrivacyRequestKind::Deletion, now),
        Err(DeadlineError::NoRegime)
    );
    let error =
        compute_deadlines(&[Regime::UsCaDeleteAct], PrivacyRequestKind::Access, now).unwrap_err();
    assert_eq!(
        error,
        DeadlineError::RightNotGranted {
            kind: PrivacyRequestKind::Access
        }
    );
    assert!(
        error
            .to_string()
            .ends_with("a right to access: specify a regime that does")
    );
    for regime in all_regimes() {
        for kind in KINDS {
            if rules(regime).grants.contains(&kind) {
                let error = compute_deadlines(&[regime], kind, Timestamp::MAX).unwrap_err();
                assert!(matches!(error, DeadlineError::OutOfRange { .. }), "{error}");
            }
        }
    }
}

/// Covers the days on which daylight saving time starts and ends in Los Angeles.
#[test]
fn deadline_is_local_midnight_across_dst_changes() {
    for (received, expected) in [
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
        let c = compute_deadlines(
            &[Regime::UsCaCcpa],
            PrivacyRequestKind::Access,
            at(received),
        )
        .unwrap();
        assert_eq!(c.answer_by, at(expected));
    }
    let zone = TimeZone::get("America/Los_Angeles").unwrap();
    let hours = |day: Date| {
        let start = zone.to_timestamp(day.at(0, 0, 0, 0)).unwrap();
        let end = zone
            .to_timestamp(day.tomorrow().unwrap().at(0, 0, 0, 0))
            .unwrap();
        end.duration_since(start).as_hours()
    };
    assert_eq!(hours(date(2026, 3, 8)), 23);
    assert_eq!(hours(date(2026, 11, 1)), 25);
}
