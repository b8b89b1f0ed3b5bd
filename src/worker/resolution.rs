//! Executes a batch of resolve steps: looks up the data subjects' accounts at the target of
//! `spec.resolve`, and records them in the ledger.

use std::time::Duration;

use domicile_connectors::{Connector, FailureReason, Subject, SubjectResults, TargetError};
use domicile_ledger::encryption::Keyring;
use domicile_ledger::model::{Evidence, Identifiers};
use domicile_ledger::workflow_file::Workflow;
use domicile_ledger::{ClaimedStep, Ledger, retry_while_unavailable};

/// A backstop. While the ledger is unavailable, the lease expires first and cancels the batch.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a result for each step. The caller records only the failures in the ledger.
pub async fn resolve_batch(
    ledger: &Ledger,
    keys: &Keyring,
    connector: &dyn Connector,
    workflow: &Workflow,
    steps: &[(&ClaimedStep, &Identifiers)],
) -> Result<SubjectResults<Evidence>, TargetError> {
    let resolution = workflow
        .resolve
        .as_ref()
        .ok_or_else(|| failure("the workflow no longer has spec.resolve"))?;
    let identifiers = Vec::from_iter(
        steps
            .iter()
            .map(|(_, identifiers)| identifiers.with_shared()),
    );
    let subjects = Vec::from_iter(
        identifiers
            .iter()
            .map(|identifiers| Subject { identifiers }),
    );
    let matches = connector.resolve(resolution, &subjects).await?;
    let lookups: Vec<(&ClaimedStep, &[Identifiers])> = steps
        .iter()
        .zip(&matches)
        .filter_map(|((step, _), found)| Some((*step, found.as_deref().ok()?)))
        .collect();
    let finish = || ledger.finish_resolutions(keys, resolution, &workflow.targets, &lookups);
    let mut recorded = retry_while_unavailable(LEDGER_TIMEOUT, finish)
        .await
        .map_err(failure)?
        .into_iter();
    let results = matches.iter().map(|found| match found {
        Ok(_) => recorded
            .next()
            .ok_or_else(|| failure("the ledger returned no result"))?
            .map_err(failure),
        // Never `Identifier`: superseding the step would start the erasures without the lookup.
        Err(error) => Err(TargetError::new(
            FailureReason::Refused,
            error.detail.clone(),
        )),
    });
    Ok(results.collect())
}

fn failure(cause: impl std::fmt::Display) -> TargetError {
    TargetError::new(
        FailureReason::Refused,
        format!("failed to resolve the request: {cause}"),
    )
}
