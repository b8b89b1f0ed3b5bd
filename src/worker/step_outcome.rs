//! Decides what the worker does with an erasure step after an attempt: complete it, verify it again
//! later, or retry it.
//!
//! A step completes only after a probe (a read-back from the target) has found no data. To settle
//! means to probe once more after a delay, which catches data that a concurrent writer put back.
//!
//! | Claimed as | Probe result | Outcome |
//! |---|---|---|
//! | new | absent, and the target has no settle time | done |
//! | new | absent | settle |
//! | either | absent, but the target may still lose the erasure | settle until the erasure is durable |
//! | settling | absent, and nothing was erased | done |
//! | settling | absent after data reappeared and was erased again | settle again |
//! | either | still present after two erasures | retry |

use jiff::{SignedDuration, Timestamp};
use std::time::Duration;

use super::bisection::FailureScope;
use super::evidence::merge_evidence;
use domicile_connectors::{FailureReason, Residue, TargetError};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::FinalOutcome;

/// Classifies a failure by whether a single data subject in a batch can have caused it.
#[must_use]
pub fn failure_scope(reason: FailureReason) -> FailureScope {
    match reason {
        // No subject can cause a missing table or a failed login.
        FailureReason::Unreachable
        | FailureReason::Credentials
        | FailureReason::Missing
        | FailureReason::Protocol => FailureScope::Target,
        // One subject's ten million rows can cause a timeout, and one subject's value can be
        // rejected.
        FailureReason::Timeout
        | FailureReason::Refused
        | FailureReason::Locked
        | FailureReason::Identifier
        | FailureReason::LegalHold
        | FailureReason::InProgress
        | FailureReason::StillThere => FailureScope::TargetOrSubject,
    }
}

/// The result of erasing and probing one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErasureResult {
    /// A probe found none of the subject's data.
    Absent {
        /// The evidence of this attempt's erasure, or `None` if this attempt only probed.
        erased: Option<Evidence>,
        /// The evidence of the probe.
        probed: Evidence,
        /// A replica or snapshot that serves no queries may retain the data until this time.
        residue_until: Option<Timestamp>,
        /// Set if the target could still lose the erasure. The step must be probed again after this
        /// delay.
        recheck_after: Option<Duration>,
    },
    /// The step failed, and the failure is attributed to its subject.
    Failed(TargetError),
    /// The target failed while this step was being tried. The step is deferred briefly, so that
    /// another step is tried next.
    TargetFailed(TargetError),
    /// The step was not attempted.
    NotAttempted,
}

/// What to do with a step after an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepOutcome {
    /// Complete the step.
    Done(FinalOutcome, Evidence),
    /// Probe again after this delay.
    Settle(Duration, Evidence),
    /// Retry with a backoff that grows with the number of failures.
    Retry(TargetError),
    /// Retry after a short delay that does not depend on the number of failures.
    Defer(TargetError),
    /// Release the step immediately, as if it had never been claimed.
    Release,
}

/// The inputs of [`decide_outcome`] other than the erasure result.
#[derive(Clone, Copy, Debug)]
pub struct StepContext {
    /// Whether the step was claimed for its second probe.
    pub is_second_probe: bool,
    /// The target's delay before the second probe, or `None` if it needs no second probe.
    pub settle_time: Option<Duration>,
    /// How long the target retains erased bytes.
    pub residue: Option<Residue>,
    /// An upper bound on the time at which the erasure finished, by the database's clock.
    pub now: Timestamp,
}

/// Decides the outcome of a step. `prior_evidence` is the evidence from its earlier attempts.
#[must_use]
pub fn decide_outcome(
    context: &StepContext,
    prior_evidence: &Evidence,
    result: ErasureResult,
) -> StepOutcome {
    match result {
        ErasureResult::Failed(error) => StepOutcome::Retry(error),
        ErasureResult::TargetFailed(error) => StepOutcome::Defer(error),
        ErasureResult::NotAttempted => StepOutcome::Release,
        ErasureResult::Absent {
            erased,
            probed,
            residue_until,
            recheck_after,
        } => {
            let settle_time = context
                .settle_time
                .filter(|_| !context.is_second_probe || erased.is_some());
            let evidence = merge_evidence(prior_evidence, erased, probed);
            if let Some(after) = settle_time.max(recheck_after) {
                return StepOutcome::Settle(after, evidence);
            }
            let residue = context.residue.map(|r| r.expires_at(context.now));
            match residue_until.into_iter().chain(residue).max() {
                Some(until) => StepOutcome::Done(FinalOutcome::Bounded { until }, evidence),
                None => StepOutcome::Done(FinalOutcome::Absent, evidence),
            }
        }
    }
}

/// Returns an upper bound on the database's current time: its time at the claim, plus the local
/// time elapsed since the claim was sent.
#[must_use]
pub fn estimate_database_time(claimed_at: Timestamp, since_sent: Duration) -> Timestamp {
    let elapsed = SignedDuration::try_from(since_sent).unwrap_or(SignedDuration::MAX);
    claimed_at.checked_add(elapsed).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::last_erasure;
    use proptest::prelude::*;
    use serde_json::json;

    fn arbitrary_evidence() -> impl Strategy<Value = Evidence> {
        (0u64..100).prop_map(|n| serde_json::from_value(json!({"rows": n})).unwrap())
    }

    fn arbitrary_timestamp() -> impl Strategy<Value = Timestamp> {
        (0i64..4_000_000_000).prop_map(|s| Timestamp::from_second(s).unwrap())
    }

    fn arbitrary_failure() -> impl Strategy<Value = TargetError> {
        let reasons = prop::sample::select(vec![
            FailureReason::Unreachable,
            FailureReason::Credentials,
            FailureReason::Missing,
            FailureReason::Identifier,
            FailureReason::Timeout,
            FailureReason::Refused,
            FailureReason::Locked,
            FailureReason::StillThere,
            FailureReason::Protocol,
        ]);
        reasons.prop_map(|reason| TargetError::new(reason, "why"))
    }

    fn arbitrary_result() -> impl Strategy<Value = ErasureResult> {
        prop_oneof![
            (
                prop::option::of(arbitrary_evidence()),
                arbitrary_evidence(),
                prop::option::of(arbitrary_timestamp()),
                prop::option::of((1u64..100).prop_map(Duration::from_secs))
            )
                .prop_map(|(erased, probed, residue_until, recheck_after)| {
                    ErasureResult::Absent {
                        erased,
                        probed,
                        residue_until,
                        recheck_after,
                    }
                }),
            arbitrary_failure().prop_map(ErasureResult::Failed),
            arbitrary_failure().prop_map(ErasureResult::TargetFailed),
            Just(ErasureResult::NotAttempted),
        ]
    }

    fn arbitrary_context() -> impl Strategy<Value = StepContext> {
        (
            any::<bool>(),
            prop::option::of((1u64..100).prop_map(Duration::from_secs)),
            prop::option::of(1u32..4_000),
            arbitrary_timestamp(),
        )
            .prop_map(|(is_second_probe, settle_time, days, now)| StepContext {
                is_second_probe,
                settle_time,
                residue: days.map(|days| Residue { days }),
                now,
            })
    }

    proptest! {
        #[test]
        fn completes_only_after_probe_found_nothing(context in arbitrary_context(), result in arbitrary_result()) {
            let is_absent = matches!(result, ErasureResult::Absent { .. });
            match decide_outcome(&context, &Evidence::default(), result.clone()) {
                StepOutcome::Done(..) | StepOutcome::Settle(..) => prop_assert!(is_absent),
                StepOutcome::Retry(error) => prop_assert_eq!(result, ErasureResult::Failed(error)),
                StepOutcome::Defer(error) => prop_assert_eq!(result, ErasureResult::TargetFailed(error)),
                StepOutcome::Release => prop_assert_eq!(result, ErasureResult::NotAttempted),
            }
        }

        #[test]
        fn settling_target_completes_only_on_probe_without_erasure(context in arbitrary_context(), result in arbitrary_result()) {
            if let StepOutcome::Done(..) = decide_outcome(&context, &Evidence::default(), result.clone()) {
                let ErasureResult::Absent { erased, recheck_after, .. } = result else {
                    return Err(TestCaseError::fail("done without a probe"));
                };
                prop_assert!(context.settle_time.is_none() || (context.is_second_probe && erased.is_none()));
                prop_assert!(recheck_after.is_none(), "done while the target could still lose the erasure");
            }
        }

        #[test]
        fn outcome_is_absent_only_without_residue(context in arbitrary_context(), result in arbitrary_result()) {
            if let StepOutcome::Done(outcome, _) = decide_outcome(&context, &Evidence::default(), result.clone()) {
                let ErasureResult::Absent { residue_until, .. } = result else {
                    return Err(TestCaseError::fail("done without a probe"));
                };
                let bounds: Vec<_> =
                    residue_until.into_iter().chain(context.residue.map(|r| r.expires_at(context.now))).collect();
                match outcome {
                    FinalOutcome::Absent => prop_assert!(bounds.is_empty()),
                    FinalOutcome::Bounded { until } => prop_assert!(bounds.iter().all(|b| *b <= until)),
                    _ => {
                        return Err(TestCaseError::fail("unexpected outcome for an erasure"));
                    }
                }
            }
        }

        /// Simulates a cache that is refilled repeatedly before it finally stays empty.
        #[test]
        fn evidence_keeps_only_first_and_last_erasure(
            erasures in prop::collection::vec(arbitrary_evidence(), 1..20), now in arbitrary_timestamp()
        ) {
            let settle_time = Some(Duration::from_secs(1));
            let mut prior_evidence = Evidence::default();
            for (n, erased) in erasures.iter().enumerate() {
                let context = StepContext { is_second_probe: n > 0, settle_time, residue: None, now };
                let result = ErasureResult::Absent {
                    erased: Some(erased.clone()),
                    probed: Evidence::default(),
                    residue_until: None,
                    recheck_after: None,
                };
                let StepOutcome::Settle(_, next) = decide_outcome(&context, &prior_evidence, result) else {
                    return Err(TestCaseError::fail("ended before it had settled"));
                };
                prop_assert_eq!(&last_erasure(&next), erased);
                prior_evidence = next;
            }
            let context = StepContext { is_second_probe: true, settle_time, residue: None, now };
            let result = ErasureResult::Absent { erased: None, probed: Evidence::default(), residue_until: None, recheck_after: None };
            let StepOutcome::Done(FinalOutcome::Absent, proof) = decide_outcome(&context, &prior_evidence, result) else {
                return Err(TestCaseError::fail("not done"));
            };
            let recorded = proof["erased"].as_array().unwrap();
            prop_assert!(recorded.len() <= 2);
            prop_assert_eq!(recorded.first().unwrap(), &json!(erasures.first().unwrap()));
            prop_assert_eq!(recorded.last().unwrap(), &json!(erasures.last().unwrap()));
        }
    }
}
