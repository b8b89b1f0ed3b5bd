//! Executes a batch of resolve steps: looks up the data subjects' accounts, and records them in the ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::executors::operation::OperationExecutor;
use domicile_api::rights_targets::{NoAccountAction, Resolution, TableErasure};
use domicile_connectors::{AccountTable, Connector, FailureReason, SubjectResults, TargetError};
use domicile_ledger::{ClaimedStep, retry_while_unavailable};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::PrivacyRequestKind;
use domicile_requests::resolution::{AccountSearch, FoundAccounts};

/// A backstop. While the ledger is unavailable, the lease expires first and cancels the batch.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a result for each step. The caller records only the failures in the ledger.
pub async fn resolve_batch(
    resolver: &OperationExecutor,
    steps: &[&ClaimedStep],
) -> Result<SubjectResults<Evidence>, TargetError> {
    let (ledger, keys) = (&resolver.context.ledger, &resolver.context.keys);
    let lookups = resolver.read_lookups().await?;
    let searches = retry_while_unavailable(LEDGER_TIMEOUT, || ledger.account_searches(keys, steps));
    let searches = searches.await.map_err(failure)?;
    // A request has only some of the addresses for which there are derived lookups.
    let mut groups: BTreeMap<Vec<bool>, Vec<_>> = BTreeMap::new();
    for (index, (step, search)) in steps.iter().zip(searches).enumerate() {
        let applies = |lookup: &Resolution| {
            resolver.workflow.resolve.is_some()
                || lookup.columns.values().all(|n| search.submitted.has(n))
        };
        let group = groups.entry(lookups.iter().map(applies).collect());
        group.or_default().push((index, (*step, search)));
    }
    let mut results = BTreeMap::new();
    for (applies, group) in groups {
        let applicable = lookups.iter().zip(applies).filter(|(_, applies)| *applies);
        let applicable: Vec<&Resolution> = applicable.map(|(lookup, _)| lookup).collect();
        let (indexes, (steps, searches)): (Vec<usize>, (Vec<_>, Vec<_>)) =
            group.into_iter().unzip();
        let resolved = resolve_group(resolver, &applicable, &steps, &searches).await?;
        results.extend(indexes.into_iter().zip(resolved));
    }
    Ok(results.into_values().collect())
}

/// Returns a resolution with the addresses of all `lookups`, by which the ledger decides about their results.
fn combine(resolver: &OperationExecutor, lookups: &[&Resolution]) -> Resolution {
    let workflow = &resolver.workflow;
    let Some(first) = lookups.first() else {
        let addresses = workflow.derived_lookup.iter().flat_map(|d| &d.addresses);
        return Resolution {
            target: resolver.context.target.name.clone(),
            columns: addresses.map(|name| (name.clone(), name.clone())).collect(),
            ..Resolution::default()
        };
    };
    let lacks_copy = resolver.copies.len() < workflow.resolve_copies.len();
    Resolution {
        columns: lookups.iter().flat_map(|l| l.columns.clone()).collect(),
        if_no_account: lacks_copy
            .then_some(NoAccountAction::Review)
            .or(first.if_no_account),
        ..(*first).clone()
    }
}

/// Resolves steps to which the same `lookups` apply. An account that any of them finds is a candidate.
async fn resolve_group(
    resolver: &OperationExecutor,
    lookups: &[&Resolution],
    steps: &[&ClaimedStep],
    searches: &[AccountSearch],
) -> Result<SubjectResults<Evidence>, TargetError> {
    let (ledger, keys) = (&resolver.context.ledger, &resolver.context.keys);
    let (connector, copies) = (&*resolver.connector, &resolver.copies[..]);
    let workflow = &resolver.workflow;
    let resolution = &combine(resolver, lookups);
    let rules = resolver.context.target.table_rules();
    let is_opt_out = |index: usize| {
        steps
            .get(index)
            .is_some_and(|step| step.kind == PrivacyRequestKind::OptOut)
    };
    let mut matches = vec![Ok(FoundAccounts::default()); steps.len()];
    for lookup in lookups {
        let searches = searches.to_vec();
        let found = search_accounts((connector, copies), lookup, rules, searches, is_opt_out);
        merge_matches(&mut matches, found.await?, resolution);
    }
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
            merge_matches(&mut results, in_copy.unwrap_or_default(), resolution);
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

fn merge_matches(
    results: &mut SubjectResults<FoundAccounts>,
    added: SubjectResults<FoundAccounts>,
    resolution: &Resolution,
) {
    for (found, added) in results.iter_mut().zip(added) {
        match (found, added) {
            (Ok(found), Ok(added)) => found.merge(added, resolution),
            (found, Err(error)) => *found = Err(error),
            (Err(_), Ok(_)) => {}
        }
    }
}

fn failure(cause: impl std::fmt::Display) -> TargetError {
    TargetError::new(
        FailureReason::Refused,
        format!("failed to resolve the request: {cause}"),
    )
}
