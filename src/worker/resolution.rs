//! Executes a batch of resolve steps: looks up the data subjects' accounts at the target of
//! `spec.resolve`, and records them in the ledger.

use std::time::Duration;

use domicile_connectors::{AccountTable, Connector, FailureReason, SubjectResults, TargetError};
use domicile_ledger::encryption::Keyring;
use domicile_ledger::model::Evidence;
use domicile_ledger::workflow_file::{Target, Workflow};
use domicile_ledger::{ClaimedStep, Ledger, retry_while_unavailable};

/// A backstop. While the ledger is unavailable, the lease expires first and cancels the batch.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a result for each step. The caller records only the failures in the ledger.
pub async fn resolve_batch(
    ledger: &Ledger,
    keys: &Keyring,
    connector: &dyn Connector,
    workflow: &Workflow,
    steps: &[&ClaimedStep],
) -> Result<SubjectResults<Evidence>, TargetError> {
    let resolution = workflow
        .resolve
        .as_ref()
        .ok_or_else(|| failure("the workflow no longer has spec.resolve"))?;
    let searches = retry_while_unavailable(LEDGER_TIMEOUT, || ledger.account_searches(keys, steps));
    let searches = searches.await.map_err(failure)?;
    let resolver = workflow
        .targets
        .iter()
        .find(|t| t.name == resolution.target);
    let rules = resolver.map_or(&[][..], Target::table_rules);
    let matches = AccountTable::new(connector, resolution, rules)
        .search(&searches)
        .await?;
    let lookups = steps.iter().zip(&matches);
    let lookups =
        Vec::from_iter(lookups.filter_map(|(step, found)| Some((*step, found.as_ref().ok()?))));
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
