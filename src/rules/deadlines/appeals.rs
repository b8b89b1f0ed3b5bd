//! The time limits for deciding an appeal, with which a data subject contests the decision on a
//! privacy request. `docs/requests/appeals.md` lists them, and states how they were verified.

use jiff::Timestamp;

use super::compute_deadlines::{
    DeadlineError, RequestDeadlines, applicable_rules, earliest_deadlines,
};
use super::regimes::{ALL_KINDS, days, extendable_to_days, from_receipt};
use super::rules::{AcknowledgmentLimit, PeriodUnit, PrivacyRequestKind, RegimeRules};
use domicile_api::rights_workflow::Regime;

/// Each law that requires an appeal process: the days to decide, the days by which that period can
/// be extended, and the citation.
const APPEAL_LIMITS: [(Regime, u16, u16, &str); 22] = [
    (Regime::UsCo, 45, 60, "C.R.S. 6-1-1306(3)"),
    (Regime::UsCt, 60, 0, "Conn. Gen. Stat. 42-518(d)"),
    (Regime::UsDe, 60, 0, "6 Del. C. 12D-104(d)"),
    (Regime::UsFl, 60, 0, "Fla. Stat. 501.707"),
    (Regime::UsIa, 60, 0, "Iowa Code 715D.3"),
    (Regime::UsIn, 60, 0, "Ind. Code 24-15-3-1(d)"),
    (Regime::UsKy, 60, 0, "KRS 367.3615(4)"),
    (Regime::UsLa, 60, 0, "La. R.S. 51:1780.3(C)(3)"),
    (Regime::UsMd, 60, 0, "Md. Code, Com. Law 14-4705"),
    (Regime::UsMn, 45, 60, "Minn. Stat. 325M.14 subd. 5"),
    (Regime::UsMt, 60, 0, "Mont. Code 30-14-2808(5)"),
    (Regime::UsNe, 60, 0, "Neb. Rev. Stat. 87-1109"),
    (Regime::UsNh, 60, 0, "RSA 507-H:4, IV"),
    (Regime::UsNj, 45, 0, "N.J.S.A. 56:8-166.7(f)"),
    (Regime::UsNvHealth, 45, 0, "NRS 603A.520"),
    (Regime::UsOk, 60, 0, "75A O.S. 303(B)"),
    (Regime::UsOr, 45, 0, "ORS 646A.576(6)"),
    (Regime::UsRi, 60, 0, "R.I. Gen. Laws 6-48.1-6(b)(6)"),
    (Regime::UsTn, 60, 0, "Tenn. Code 47-18-3304(c)"),
    (Regime::UsTx, 60, 0, "Tex. Bus. & Com. Code 541.053"),
    (Regime::UsVa, 60, 0, "Va. Code 59.1-577(C)"),
    (Regime::UsWaHealth, 45, 0, "RCW 19.373.040(1)(h)"),
];

/// In the UK, an appeal is a complaint to the controller.
const UK_COMPLAINT_ACKNOWLEDGMENT: AcknowledgmentLimit = AcknowledgmentLimit {
    kinds: ALL_KINDS,
    period: from_receipt(30, PeriodUnit::CalendarDays),
    citation: "Data Protection Act 2018 s. 164A(3)",
};

/// Returns a law's rules with the time limits of an appeal. Under a law without an appeal process,
/// an appeal can be read as a renewed request, so that request's limits apply.
fn appeal_rules(law: &RegimeRules) -> RegimeRules {
    if law.regime == Regime::UkGdpr {
        return RegimeRules {
            acknowledgment: Some(UK_COMPLAINT_ACKNOWLEDGMENT),
            ..*law
        };
    }
    let limit = APPEAL_LIMITS.iter().find(|limit| limit.0 == law.regime);
    limit.map_or(*law, |&(_, period, extension, citation)| RegimeRules {
        response: days(period, citation),
        extension: extendable_to_days(period + extension, citation).filter(|_| extension > 0),
        overrides: &[],
        ..*law
    })
}

/// Computes the deadlines of an appeal, from its own time of receipt. With several regimes, the
/// earliest of each deadline applies.
pub fn compute_appeal_deadlines(
    regimes: &[Regime],
    kind: PrivacyRequestKind,
    received: Timestamp,
) -> Result<RequestDeadlines, DeadlineError> {
    let laws = applicable_rules(regimes, kind)?;
    let laws = Vec::from_iter(laws.into_iter().map(appeal_rules));
    earliest_deadlines(&Vec::from_iter(&laws), kind, received)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deadlines::{compute_deadlines, rules};

    #[test]
    fn earliest_appeal_deadline_applies() {
        let (kind, received) = (
            PrivacyRequestKind::Deletion,
            "2026-06-01T18:00:00Z".parse().unwrap(),
        );
        for (regimes, due, extended) in [
            (&[Regime::UsVa][..], "2026-08-01T03:59:59Z", None),
            (
                &[Regime::UsCo],
                "2026-07-17T05:59:59Z",
                Some("2026-09-15T05:59:59Z"),
            ),
            (
                &[Regime::UsVa, Regime::UsCo],
                "2026-07-17T05:59:59Z",
                Some("2026-08-01T03:59:59Z"),
            ),
            (&[Regime::UsLa], "2026-08-01T04:59:59Z", None),
            (&[Regime::UsOk], "2026-08-01T04:59:59Z", None),
            // Alabama has no appeal process, so the limits of a request apply.
            (
                &[Regime::UsAl],
                "2026-07-17T04:59:59Z",
                Some("2026-08-31T04:59:59Z"),
            ),
            // Nevada's 30 days for a deletion do not apply to its appeal.
            (&[Regime::UsNvHealth], "2026-07-17T05:59:59Z", None),
        ] {
            let deadlines = compute_appeal_deadlines(regimes, kind, received).unwrap();
            assert_eq!(deadlines.answer_by.to_string(), due);
            assert_eq!(
                deadlines.extension.map(|e| e.to.to_string()).as_deref(),
                extended
            );
        }
        assert_eq!(
            compute_appeal_deadlines(&[Regime::EuGdpr], kind, received),
            compute_deadlines(&[Regime::EuGdpr], kind, received)
        );
    }

    #[test]
    fn uk_appeal_of_any_kind_is_acknowledged_within_30_days() {
        for (received, due) in [
            ("2027-01-04T12:00:00Z", "2027-02-02T23:59:59Z"),
            // The month to decide ends before the 30 days.
            ("2027-02-01T12:00:00Z", "2027-02-28T23:59:59Z"),
        ] {
            let received = received.parse().unwrap();
            for &kind in ALL_KINDS {
                let appeal = compute_appeal_deadlines(&[Regime::UkGdpr], kind, received).unwrap();
                let request = compute_deadlines(&[Regime::UkGdpr], kind, received).unwrap();
                assert_eq!(appeal.acknowledge_by.unwrap().to_string(), due);
                assert_eq!(appeal.answer_by, request.answer_by);
                assert_eq!(request.acknowledge_by, None);
            }
        }
    }

    #[test]
    fn manual_lists_every_limit() {
        let page = include_str!("../../../docs/requests/appeals.md");
        for (regime, period, extension, citation) in APPEAL_LIMITS {
            let row = format!(
                "| `{}` | {period} | {extension} | {citation} |",
                rules(regime).id
            );
            assert!(page.contains(&row), "{row}");
        }
    }
}
