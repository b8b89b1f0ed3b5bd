//! Decides the outcome of an erasure step from the result of its erasure and probe.
//!
//! A step completes only after a probe has found no data. To settle means to probe once more after
//! a delay.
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

use super::find_culprit::Scope;
use super::proof::gathered;
use domicile_connectors::{TargetError, FailureReason, Residue};
use domicile_ledger::model::{Evidence, FinalOutcome};

/// Classifies a failure by whether a single subject can have caused it.
#[must_use]
pub fn scope(reason: FailureReason) -> Scope {
    match reason {
        // No subject can cause a missing table or a failed login.
        FailureReason::Unreachable | FailureReason::Credentials | FailureReason::Missing | FailureReason::Protocol => {
            Scope::Target
        }
        // One subject's ten million rows can cause a timeout, and one subject's value can be
        // rejected.
        FailureReason::Timeout
        | FailureReason::Refused
        | FailureReason::Locked
        | FailureReason::Identifier
        | FailureReason::StillThere => Scope::Either,
    }
}

/// The result of erasing and probing one step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// A probe found none of the subject's data.
    Gone {
        /// The evidence of this attempt's erasure, or `None` if this attempt only probed.
        erased: Option<Evidence>,
        /// The evidence of the probe.
        probed: Evidence,
        /// A replica or snapshot that serves no queries may retain the data until this time.
        bounded: Option<Timestamp>,
        /// Set if the target could still lose the erasure. The step must be probed again after this
        /// delay.
        again: Option<Duration>,
    },
    /// The step failed, and the failure is attributed to its subject.
    Failed(TargetError),
    /// The target failed while this step was being tried. The step is deferred briefly, so that
    /// another step is tried next.
    Tried(TargetError),
    /// The step was not attempted.
    Untouched,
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
    Later(TargetError),
    /// Release the step immediately, as if it had never been claimed.
    Back,
}

/// The inputs of [`decide_outcome`] other than the erasure result.
#[derive(Clone, Copy, Debug)]
pub struct StepContext {
    /// Whether the step was claimed for its second probe.
    pub settling: bool,
    /// The target's delay before the second probe, or `None` if it needs no second probe.
    pub settle: Option<Duration>,
    /// How long the target retains erased bytes.
    pub residue: Option<Residue>,
    /// An upper bound on the time at which the erasure finished, by the database's clock.
    pub now: Timestamp,
}

/// Decides the outcome of a step. `prior_evidence` is the evidence from its earlier attempts.
#[must_use]
pub fn decide_outcome(facts: &StepContext, before: Evidence, seen: ProbeResult) -> StepOutcome {
    match seen {
        ProbeResult::Failed(why) => StepOutcome::Retry(why),
        ProbeResult::Tried(why) => StepOutcome::Later(why),
        ProbeResult::Untouched => StepOutcome::Back,
        ProbeResult::Gone {
            erased,
            probed,
            bounded,
            again,
        } => {
            let settle = facts.settle.filter(|_| !facts.settling || erased.is_some());
            let evidence = gathered(before, erased, probed);
            if let Some(after) = settle.max(again) {
                return StepOutcome::Settle(after, evidence);
            }
            let residue = facts.residue.map(|r| r.expires_at(facts.now));
            match bounded.into_iter().chain(residue).max() {
                Some(until) => StepOutcome::Done(FinalOutcome::Bounded { until }, evidence),
                None => StepOutcome::Done(FinalOutcome::Absent, evidence),
            }
        }
    }
}

/// Returns an upper bound on the database's current time: its time at the claim, plus the local
/// time elapsed since the claim was sent.
#[must_use]
pub fn database_time(claimed: Timestamp, since_sent: Duration) -> Timestamp {
    let passed = SignedDuration::try_from(since_sent).unwrap_or(SignedDuration::MAX);
    claimed.checked_add(passed).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::proof::last_erasure;
    use proptest::prelude::*;
    use serde_json::{Map, Value, json};

    fn evidence() -> impl Strategy<Value = Evidence> {
        (0u64..100).prop_map(|n| Evidence(Map::from_iter([("rows".to_owned(), json!(n))])))
    }

    fn time() -> impl Strategy<Value = Timestamp> {
        (0i64..4_000_000_000).prop_map(|s| Timestamp::from_second(s).unwrap())
    }

    fn failure() -> impl Strategy<Value = TargetError> {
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

    fn seen() -> impl Strategy<Value = ProbeResult> {
        prop_oneof![
            (
                prop::option::of(evidence()),
                evidence(),
                prop::option::of(time()),
                prop::option::of((1u64..100).prop_map(Duration::from_secs))
            )
                .prop_map(|(erased, probed, bounded, again)| ProbeResult::Gone {
                    erased,
                    probed,
                    bounded,
                    again
                }),
            failure().prop_map(ProbeResult::Failed),
            failure().prop_map(ProbeResult::Tried),
            Just(ProbeResult::Untouched),
        ]
    }

    fn facts() -> impl Strategy<Value = StepContext> {
        (
            any::<bool>(),
            prop::option::of((1u64..100).prop_map(Duration::from_secs)),
            prop::option::of(1u32..4_000),
            time(),
        )
            .prop_map(|(settling, settle, days, now)| StepContext {
                settling,
                settle,
                residue: days.map(|days| Residue { days }),
                now,
            })
    }

    proptest! {
        #[test]
        fn it_ends_only_when_a_probe_found_nothing(facts in facts(), seen in seen()) {
            let gone = matches!(seen, ProbeResult::Gone { .. });
            match decide_outcome(&facts, Evidence::default(), seen.clone()) {
                StepOutcome::Done(..) | StepOutcome::Settle(..) => prop_assert!(gone),
                StepOutcome::Retry(why) => prop_assert_eq!(seen, ProbeResult::Failed(why)),
                StepOutcome::Later(why) => prop_assert_eq!(seen, ProbeResult::Tried(why)),
                StepOutcome::Back => prop_assert_eq!(seen, ProbeResult::Untouched),
            }
        }

        #[test]
        fn where_a_target_settles_the_last_probe_was_one_that_followed_no_erasure(facts in facts(), seen in seen()) {
            if let StepOutcome::Done(..) = decide_outcome(&facts, Evidence::default(), seen.clone()) {
                let ProbeResult::Gone { erased, again, .. } = seen else {
                    return Err(TestCaseError::fail("done without a probe"));
                };
                prop_assert!(facts.settle.is_none() || (facts.settling && erased.is_none()));
                prop_assert!(again.is_none(), "done while the target could still lose the erasure");
            }
        }

        #[test]
        fn absent_is_said_only_where_no_byte_may_be_left(facts in facts(), seen in seen()) {
            if let StepOutcome::Done(outcome, _) = decide_outcome(&facts, Evidence::default(), seen.clone()) {
                let ProbeResult::Gone { bounded, .. } = seen else {
                    return Err(TestCaseError::fail("done without a probe"));
                };
                let bounds: Vec<_> =
                    bounded.into_iter().chain(facts.residue.map(|r| r.expires_at(facts.now))).collect();
                match outcome {
                    FinalOutcome::Absent => prop_assert!(bounds.is_empty()),
                    FinalOutcome::Bounded { until } => prop_assert!(bounds.iter().all(|b| *b <= until)),
                    FinalOutcome::Excepted { .. } | FinalOutcome::Retired | FinalOutcome::Exported => {
                        return Err(TestCaseError::fail("unexpected outcome for an erasure"));
                    }
                }
            }
        }

        /// Simulates a cache that is refilled repeatedly before it finally stays empty.
        #[test]
        fn a_proof_stays_small_and_keeps_the_first_and_the_last_erasure(
            erasures in prop::collection::vec(evidence(), 1..20), now in time()
        ) {
            let settle = Some(Duration::from_secs(1));
            let mut before = Evidence::default();
            for (n, erased) in erasures.iter().enumerate() {
                let facts = StepContext { settling: n > 0, settle, residue: None, now };
                let seen = ProbeResult::Gone {
                    erased: Some(erased.clone()),
                    probed: Evidence::default(),
                    bounded: None,
                    again: None,
                };
                let StepOutcome::Settle(_, next) = decide_outcome(&facts, before, seen) else {
                    return Err(TestCaseError::fail("ended before it had settled"));
                };
                prop_assert_eq!(&last_erasure(&next), erased);
                before = next;
            }
            let facts = StepContext { settling: true, settle, residue: None, now };
            let seen = ProbeResult::Gone { erased: None, probed: Evidence::default(), bounded: None, again: None };
            let StepOutcome::Done(FinalOutcome::Absent, proof) = decide_outcome(&facts, before, seen) else {
                return Err(TestCaseError::fail("not done"));
            };
            let kept = proof.0["erased"].as_array().unwrap();
            prop_assert!(kept.len() <= 2);
            prop_assert_eq!(kept.first().unwrap(), &Value::Object(erasures.first().unwrap().0.clone()));
            prop_assert_eq!(kept.last().unwrap(), &Value::Object(erasures.last().unwrap().0.clone()));
        }
    }
}
