//! Adds to each new legal hold the IDs of the account that has its address. A hold with a mistyped or
//! missing ID would otherwise protect neither that account's rows, nor against a request by ID.
//! The ledger starts no erasure at the hold's targets before this lookup.

use std::time::Duration;

use domicile_api::rights_targets::Resolution;
use domicile_connectors::{FailureReason, TargetError};
use domicile_ledger::model::Identifiers;
use domicile_ledger::resolution::{AccountSearch, account_key, share_value};
use tracing::warn;

use super::breaker::MAX_LOGIN_RETRY_INTERVAL;
use super::operation_batch::OperationExecutor;
use super::resolution::search_accounts;

/// Shorter than the poll interval of an idle loop, so that each of its polls includes the holds.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Looks up a page of holds with the executor of the resolve steps. Returns the delay before the next call.
pub async fn resolve_holds(resolver: &OperationExecutor) -> Duration {
    let Err(error) = look_up(resolver).await else {
        return MIN_INTERVAL;
    };
    warn!(%error, "failed to look up the accounts of new legal holds");
    match error.downcast_ref::<TargetError>() {
        Some(error) if error.reason == FailureReason::Credentials => MAX_LOGIN_RETRY_INTERVAL,
        _ => RETRY_DELAY,
    }
}

async fn look_up(resolver: &OperationExecutor) -> anyhow::Result<()> {
    let Some(resolution) = &resolver.workflow.resolve else {
        return Ok(());
    };
    let holds = resolver.ledger.unresolved_holds(&resolver.keys).await?;
    let address_names = || resolution.columns.values();
    // A webhook could fail for one address indefinitely, and so suspend all erasures.
    let (searchable, others): (Vec<_>, Vec<_>) = holds.into_iter().partition(|hold| {
        resolution.table.is_some() && address_names().all(|name| hold.spellings.has(name))
    });
    let mut results = Vec::from_iter(
        others
            .into_iter()
            .map(|hold| (hold, Identifiers::default())),
    );
    if !searchable.is_empty() {
        let searches = Vec::from_iter(searchable.iter().map(|hold| {
            AccountSearch {
                submitted: hold
                    .spellings
                    .only(|name| address_names().any(|n| n == name)),
                known: Vec::new(),
            }
        }));
        let connectors = (&*resolver.connector, &resolver.copies[..]);
        let found = search_accounts(connectors, resolution, &[], &searches).await?;
        for (hold, found) in searchable.into_iter().zip(found) {
            let accounts = match found {
                Err(error) if error.reason == FailureReason::Unreachable => {
                    return Err(error.into());
                }
                // Otherwise, a lookup fails only for a value that no rule could match.
                found => found.unwrap_or_default().matches,
            };
            let added = missing_ids(resolution, &hold.spellings, &accounts);
            results.push((hold, added));
        }
    }
    if !results.is_empty() {
        resolver
            .ledger
            .resolve_holds(&resolver.keys, &results)
            .await?;
    }
    Ok(())
}

/// Returns the IDs that a hold lacks. If it names one of the `accounts` with its address, the others
/// belong to people who share that address.
fn missing_ids(
    resolution: &Resolution,
    held: &Identifiers,
    accounts: &[Identifiers],
) -> Identifiers {
    let is_named = |account: &&Identifiers| {
        let mut given = resolution
            .yields
            .keys()
            .filter(|name| held.has(name))
            .peekable();
        given.peek().is_some() && given.all(|name| share_value(account, held, name))
    };
    let is_any_named = accounts.iter().any(|account| is_named(&account));
    let own = accounts
        .iter()
        .filter(|account| !is_any_named || is_named(account));
    let keys = Vec::from_iter(own.map(|account| account_key(resolution, account)));
    let ids = keys.iter().flat_map(Identifiers::iter);
    ids.filter(|(name, value)| !held.values(name).iter().any(|v| v == value))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn hold_gets_every_account_of_its_address_unless_it_names_one() {
        let resolution =
            from_value(json!({"target": "t", "where": {"email": "email"}, "yields": {"id": "id"}}))
                .unwrap();
        let accounts: Vec<Identifiers> =
            from_value(json!([{"id": "43", "email": "e"}, {"id": "44", "email": "e"}])).unwrap();
        for (held, expected) in [
            (json!({"id": "43"}), json!({})),
            (json!({"id": "34"}), json!({"id": ["43", "44"]})),
            (json!({"email": "e"}), json!({"id": ["43", "44"]})),
        ] {
            assert_eq!(
                json!(missing_ids(
                    &resolution,
                    &from_value(held).unwrap(),
                    &accounts
                )),
                expected
            );
        }
    }
}
