//! Executes a claimed batch of identity resolutions, opt-outs or corrections at one target. A call
//! that fails as a whole is bisected, so that one data subject never blocks the others.

use std::collections::BTreeMap;

use jiff::SignedDuration;

use super::operation::OperationExecutor;
use crate::bisection::{BatchBisector, FailureScope, SubjectVerdict, TargetHealth};
use crate::decrypt::{decrypt_identifiers, decryption_failure};
use crate::lease::{LocalLease, while_held};
use crate::resolution::resolve_batch;
use crate::results::claimed_at;
use crate::step_outcome::{StepOutcome, failure_scope};
use domicile_api::rights_targets::OptOutPurpose;
use domicile_connectors::{FailureReason, Subject, SubjectResults, TargetError};
use domicile_ledger::ClaimedStep;
use domicile_requests::erasure_journal::REQUEST_ID_NAME;
use domicile_requests::evidence::{Evidence, Fact, RetirementReason};
use domicile_requests::model::{CorrectionValues, FinalOutcome, Identifiers, PrivacyRequestKind};
use domicile_requests::operations::{Operation, TargetCapabilities};

/// How long a worker's configuration may lag behind that of the gateway that accepted a request.
const MAX_CONFIG_LAG: SignedDuration = SignedDuration::from_mins(5);

#[derive(Default)]
pub struct BatchResult<'a> {
    /// One outcome for each step, in any order.
    pub outcomes: Vec<(&'a ClaimedStep, StepOutcome)>,
    pub any_succeeded: bool,
    /// A failure that is attributed to the target rather than to a data subject.
    pub target_failure: Option<TargetError>,
    pub lease_lost: bool,
}

struct DecryptedStep<'a> {
    claim: &'a ClaimedStep,
    identifiers: Identifiers,
    /// Empty unless the operation is a correction.
    values: CorrectionValues,
}

impl OperationExecutor {
    /// `was_healthy` is whether the operation worked when it was last tried.
    pub(super) async fn execute_steps<'a>(
        &self,
        steps: &'a [ClaimedStep],
        lease: &LocalLease,
        was_healthy: bool,
    ) -> BatchResult<'a> {
        let mut batch = BatchResult::default();
        let capabilities = TargetCapabilities::new(&self.context.target, None);
        let is_opt_out = self.context.operation == Operation::OptOut;
        // The subjects of one call share their purposes.
        let mut groups: BTreeMap<&[OptOutPurpose], Vec<DecryptedStep<'a>>> = BTreeMap::new();
        for step in steps {
            let purposes: &[OptOutPurpose] = if is_opt_out { &step.purposes } else { &[] };
            if is_opt_out && !capabilities.carries_out(purposes) {
                batch.outcomes.push((step, outcome_without_rule(step)));
                continue;
            }
            match self.decrypt(step) {
                Ok(step) => groups.entry(purposes).or_default().push(step),
                Err(failure) => batch.outcomes.push((step, StepOutcome::Retry(failure))),
            }
        }
        for (purposes, group) in groups {
            self.execute_group(group, purposes, lease, was_healthy, &mut batch)
                .await;
        }
        batch
    }

    fn decrypt<'a>(&self, claim: &'a ClaimedStep) -> Result<DecryptedStep<'a>, TargetError> {
        let (kind, values) = match self.context.operation {
            Operation::Correct => {
                let ciphertext = claim.correction.as_deref().unwrap_or_default();
                let values = self
                    .context
                    .keys
                    .decrypt_correction(
                        claim.step.request,
                        claim.key_epoch,
                        &claim.wrapped_key,
                        ciphertext,
                    )
                    .map_err(|error| decryption_failure(claim, &error))?;
                (PrivacyRequestKind::Correction, values)
            }
            Operation::OptOut => (PrivacyRequestKind::OptOut, CorrectionValues::default()),
            _ => (claim.kind, CorrectionValues::default()),
        };
        let identifiers = decrypt_identifiers(&self.context.keys, claim, kind)?;
        Ok(DecryptedStep {
            claim,
            identifiers,
            values,
        })
    }

    async fn execute_group<'a>(
        &self,
        mut steps: Vec<DecryptedStep<'a>>,
        purposes: &[OptOutPurpose],
        lease: &LocalLease,
        was_healthy: bool,
        batch: &mut BatchResult<'a>,
    ) {
        steps.sort_by_key(|step| step.claim.failures > 0);
        let prior_failures: Vec<u32> = steps.iter().map(|step| step.claim.failures).collect();
        let first_suspect = prior_failures.partition_point(|failures| *failures == 0);
        let mut bisector = BatchBisector::new(steps.len(), first_suspect);
        // The result of the latest call for each step, by index.
        let mut results = BTreeMap::new();
        let mut call_failure = None;
        while let Some(part) = bisector.next_part() {
            let call = self.call(steps.get(part.clone()).unwrap_or_default(), purposes);
            match while_held(lease, call).await {
                Ok(Ok(returned)) => {
                    results.extend(part.clone().zip(returned));
                    bisector.record_success(part);
                }
                Ok(Err(failure)) => {
                    results.extend(part.clone().map(|index| (index, Err(failure.clone()))));
                    bisector.record_call_failure(part, failure_scope(failure.reason));
                    call_failure = Some(failure);
                }
                Err(_) => {
                    batch.lease_lost = true;
                    break;
                }
            }
        }
        let (verdicts, health) = bisector.finish(was_healthy, &prior_failures);
        if health == TargetHealth::Unhealthy {
            batch.target_failure = call_failure;
        }
        for (index, (step, verdict)) in steps.iter().zip(verdicts).enumerate() {
            let outcome = match (results.remove(&index), verdict) {
                (Some(Ok(evidence)), _) => {
                    batch.any_succeeded = true;
                    StepOutcome::Done(FinalOutcome::Applied, evidence)
                }
                (Some(Err(failure)), SubjectVerdict::Processed | SubjectVerdict::AtFault) => {
                    if failure_scope(failure.reason) == FailureScope::Target {
                        batch.target_failure = Some(failure.clone());
                    }
                    StepOutcome::Retry(failure)
                }
                (Some(Err(failure)), _) => StepOutcome::Defer(failure),
                (None, _) => StepOutcome::Release,
            };
            batch.outcomes.push((step.claim, outcome));
        }
    }

    async fn call(
        &self,
        steps: &[DecryptedStep<'_>],
        purposes: &[OptOutPurpose],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let subjects: Vec<_> = steps
            .iter()
            .map(|step| Subject {
                identifiers: &step.identifiers,
            })
            .collect();
        let results = match self.context.operation {
            Operation::Resolve => {
                let steps: Vec<_> = steps.iter().map(|s| s.claim).collect();
                Box::pin(resolve_batch(self, &steps)).await?
            }
            Operation::OptOut => {
                let identifiers = Vec::from_iter(steps.iter().map(|step| {
                    let mut identifiers = step.identifiers.clone();
                    identifiers.add(REQUEST_ID_NAME, step.claim.step.request.to_string());
                    identifiers
                }));
                let subjects = Vec::from_iter(
                    identifiers
                        .iter()
                        .map(|identifiers| Subject { identifiers }),
                );
                self.connector.opt_out(&subjects, purposes).await?
            }
            Operation::Correct => {
                let values: Vec<_> = steps.iter().map(|step| step.values.clone()).collect();
                self.connector.correct(&subjects, &values).await?
            }
            // These have their own executors.
            Operation::Erase | Operation::Export => Vec::new(),
        };
        if results.len() != steps.len() {
            let message = "the connector did not return one result for each data subject; this is a bug in Domicile";
            return Err(TargetError::new(FailureReason::Protocol, message));
        }
        Ok(results)
    }
}

/// Decides about an opt-out for whose purposes this worker has no rule. Either the rule was removed
/// after the submission, or it is new and the worker has yet to load it.
fn outcome_without_rule(step: &ClaimedStep) -> StepOutcome {
    if claimed_at(step).duration_since(step.submitted_at) < MAX_CONFIG_LAG {
        let message = "the worker has no optOut rule for the request's purposes; the step waits up to 5 minutes for a configuration update";
        return StepOutcome::Retry(TargetError::new(FailureReason::Missing, message));
    }
    let evidence = Evidence::from([Fact::RetirementReason(RetirementReason::RuleRemoved)]);
    StepOutcome::Done(FinalOutcome::Retired, evidence)
}
