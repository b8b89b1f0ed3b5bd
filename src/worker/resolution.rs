//! Executes a batch of resolve steps: looks up the data subjects' accounts at the target of
//! `spec.resolve`, and records them in the ledger.

use std::time::Duration;

use domicile_api::rights_targets::{NoAccountAction, Resolution, TableErasure};
use domicile_connectors::{AccountTable, Connector, FailureReason, SubjectResults, TargetError};
use domicile_ledger::encryption::Keyring;
use domicile_ledger::{ClaimedStep, Ledger, retry_while_unavailable};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::resolution::{AccountSearch, FoundAccounts};
use domicile_requests::workflow_file::{Target, Workflow};

/// A backstop. While the ledger is unavailable, the lease expires first and cancels the batch.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a result for each step. The caller records only the failures in the ledger. `copies` are those
/// of [`Workflow::resolve_copies`] that this worker may reach.
pub async fn resolve_batch(
    ledger: &Ledger,
    keys: &Keyring,
    (connector, copies): (&dyn Connector, &[Box<dyn Connector>]),
    workflow: &Workflow,
    steps: &[&ClaimedStep],
) -> Result<SubjectResults<Evidence>, TargetError> {
    let resolution = workflow.resolve.clone();
    let mut resolution =
        resolution.ok_or_else(|| failure("the workflow no longer has spec.resolve"))?;
    if copies.len() < workflow.resolve_copies.len() {
        resolution.if_no_account = Some(NoAccountAction::Review);
    }
    let resolution = &resolution;
    let searches = retry_while_unavailable(LEDGER_TIMEOUT, || ledger.account_searches(keys, steps));
    let searches = searches.await.map_err(failure)?;
    let resolver = workflow
        .targets
        .iter()
        .find(|t| t.name == resolution.target);
    let rules = resolver.map_or(&[][..], Target::table_rules);
    let is_opt_out = |index: usize| {
        steps
            .get(index)
            .is_some_and(|step| step.kind == PrivacyRequestKind::OptOut)
    };
    let mut matches =
        search_accounts((connector, copies), resolution, rules, searches, is_opt_out).await?;
    let mut sources = vec![connector];
    for copy in copies {
        sources.push(&**copy);
    }
    for source in sources {
        let table = AccountTable::new(source, resolution, rules);
        // Most requests need no selection, so a failure must not stop the batch.
        if let Err(error) = table.add_details(&mut matches).await {
            tracing::warn!(%error, "failed to read spec.resolve.displayColumns");
        }
    }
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

/// Searches a target and its restored `copies`. If a copy is down, a search fails as
/// [`FailureReason::Unreachable`], unless it has a match and `is_urgent` holds for its index.
pub async fn search_accounts(
    (connector, copies): (&dyn Connector, &[Box<dyn Connector>]),
    resolution: &Resolution,
    rules: &[TableErasure],
    mut searches: Vec<AccountSearch>,
    is_urgent: impl Fn(usize) -> bool,
) -> Result<SubjectResults<FoundAccounts>, TargetError> {
    // The second round finds each account's address in the other copies, and the third who else has it.
    let rounds = if copies.is_empty() { 1 } else { 3 };
    let mut results: SubjectResults<FoundAccounts> = Vec::new();
    for _ in 0..rounds {
        for (search, found) in searches.iter_mut().zip(results) {
            let found = found.unwrap_or_default();
            search
                .known
                .extend(found.matches.into_iter().chain(found.named));
        }
        results = AccountTable::new(connector, resolution, rules)
            .search(&searches)
            .await?;
        let mut outage = None;
        for copy in copies {
            let in_copy = AccountTable::new(&**copy, resolution, rules)
                .search(&searches)
                .await;
            let in_copy = in_copy.map_err(|error| outage = Some(error.detail));
            for (found, in_copy) in results.iter_mut().zip(in_copy.unwrap_or_default()) {
                match (found, in_copy) {
                    (Ok(found), Ok(in_copy)) => found.merge(in_copy, resolution),
                    (found, Err(error)) => *found = Err(error),
                    (Err(_), Ok(_)) => {}
                }
            }
        }
        if let Some(cause) = outage {
            let message =
                format!("failed to look up the account in a restored copy of the store: {cause}");
            for (index, found) in results.iter_mut().enumerate() {
                if found
                    .as_ref()
                    .is_ok_and(|f| f.matches.is_empty() || !is_urgent(index))
                {
                    *found = Err(TargetError::new(
                        FailureReason::Unreachable,
                        message.clone(),
                    ));
                }
            }
            break;
        }
    }
    Ok(results)
}

fn failure(cause: impl std::fmt::Display) -> TargetError {
    TargetError::new(
        FailureReason::Refused,
        format!("failed to resolve the request: {cause}"),
    )
}
