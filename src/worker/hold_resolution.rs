//! Adds to each legal hold the IDs and the stored addresses of its accounts. A hold with a mistyped or
//! missing identifier would otherwise protect neither the rows that it selects, nor against a request by it.
//!
//! The ledger starts no erasure at a hold's targets before its first lookup. Later lookups follow a change
//! of address, or find an account that did not exist before.

use std::time::Duration;

use domicile_api::rights_targets::Resolution;
use domicile_connectors::{FailureReason, SubjectResults, TargetError};
use domicile_ledger::legal_holds::UnresolvedHold;
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::derived::AccountKey;
use domicile_requests::resolution::{AccountSearch, FoundAccounts, account_key, share_value};
use tracing::warn;

use super::breaker::MAX_LOGIN_RETRY_INTERVAL;
use super::executors::operation::OperationExecutor;
use super::resolution::search_accounts;

/// Shorter than the poll interval of an idle loop, so that each of its polls includes the holds.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Looks up a page of holds with the executor of the resolve steps. Returns the delay before the next call.
pub async fn resolve_holds(resolver: &OperationExecutor) -> Duration {
    let Err(error) = look_up(resolver).await else {
        return MIN_INTERVAL;
    };
    warn!(%error, "failed to look up the accounts of legal holds");
    match error.downcast_ref::<TargetError>() {
        Some(error) if error.reason == FailureReason::Credentials => MAX_LOGIN_RETRY_INTERVAL,
        _ => RETRY_DELAY,
    }
}

async fn look_up(resolver: &OperationExecutor) -> anyhow::Result<()> {
    let (ledger, keys) = (&resolver.context.ledger, &resolver.context.keys);
    let mut holds = ledger.unresolved_holds(keys).await?;
    if holds.is_empty() {
        return Ok(());
    }
    // Erasures wait for the new holds, so no repeated lookup may delay those.
    let are_new = holds.iter().any(|hold| hold.is_new);
    holds.retain(|hold| hold.is_new == are_new);
    let mut added = vec![Ok(Identifiers::default()); holds.len()];
    for resolution in &resolver.read_lookups().await? {
        let found = find_identifiers(resolver, resolution, &holds, are_new).await?;
        for (added, found) in added.iter_mut().zip(found) {
            match (added, found) {
                (Ok(added), Ok(found)) => added.merge(&found),
                (added, Err(error)) => *added = Err(error),
                (Err(_), Ok(_)) => {}
            }
        }
    }
    let (mut results, mut outcome) = (Vec::new(), Ok(()));
    for (hold, added) in holds.into_iter().zip(added) {
        match added {
            Ok(added) => results.push((hold, added)),
            Err(error) => outcome = Err(anyhow::anyhow!("hold {}: {error}", hold.id())),
        }
    }
    ledger.resolve_holds(keys, &results).await?;
    outcome
}

/// Returns the identifiers that one lookup adds to each hold.
async fn find_identifiers(
    resolver: &OperationExecutor,
    resolution: &Resolution,
    holds: &[UnresolvedHold],
    are_new: bool,
) -> anyhow::Result<SubjectResults<Identifiers>> {
    let (ledger, keys) = (&resolver.context.ledger, &resolver.context.keys);
    let searches = holds.iter().map(|h| search_for(resolution, &h.spellings));
    let found = if resolution.table.is_some() {
        search_accounts(
            (&*resolver.connector, &resolver.copies),
            resolution,
            &[],
            searches.collect(),
            |_| !are_new,
        )
        .await?
    } else {
        // A webhook could fail for one address indefinitely, and so suspend all erasures.
        vec![Ok(FoundAccounts::default()); holds.len()]
    };
    let mut results = Vec::new();
    for (hold, found) in holds.iter().zip(found) {
        let mut found = match found {
            Err(error) if hold.is_new && error.reason != FailureReason::Identifier => {
                results.push(Err(error));
                continue;
            }
            // No rule could match the value, or the next repeat tries again.
            found => found.unwrap_or_default(),
        };
        if hold.is_new && found.matches.is_empty() {
            // A deletion may have erased the account, but not yet all data under its ID.
            let deletions = ledger.held_deletions(keys, hold).await?;
            found
                .matches
                .extend(deletions.iter().map(|d| account_key(resolution, d)));
        }
        let added = missing_identifiers(resolution, &hold.spellings, &found, hold.is_new);
        // A request with such a key also has the address, by which the hold matches it.
        results.push(Ok(added.only(|name| !AccountKey::is_name(name))));
    }
    Ok(results)
}

fn search_for(resolution: &Resolution, held: &Identifiers) -> AccountSearch {
    let names = || resolution.columns.values();
    let has_address = names().all(|name| held.has(name));
    AccountSearch {
        submitted: held.only(|name| has_address && names().any(|n| n == name)),
        known: vec![account_key(resolution, held)],
    }
}

/// Returns the identifiers of its own accounts that a hold lacks.
fn missing_identifiers(
    resolution: &Resolution,
    held: &Identifiers,
    found: &FoundAccounts,
    is_new: bool,
) -> Identifiers {
    let is_named = |account: &Identifiers| {
        let mut given = resolution
            .yields
            .keys()
            .filter(|name| held.has(name))
            .peekable();
        given.peek().is_some() && given.all(|name| share_value(account, held, name))
    };
    let named = || {
        found
            .matches
            .iter()
            .chain(&found.named)
            .filter(|account| is_named(account))
    };
    // Another person may share the address of a named account, or have taken it since the first lookup.
    let is_anothers = |account: &Identifiers| {
        named().any(|own| {
            !is_new
                || resolution
                    .columns
                    .values()
                    .all(|name| share_value(own, account, name))
        })
    };
    let accounts = found
        .matches
        .iter()
        .filter(|account| is_named(account) || !is_anothers(account));
    let addresses = found
        .holders
        .iter()
        .filter(|(_, holders)| holders.iter().all(is_named));
    let own = accounts.chain(addresses.map(|(address, _)| address));
    own.flat_map(Identifiers::iter)
        .filter(|(name, value)| !held.values(name).iter().any(|v| v == value))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn added_to(held: Value, found: &FoundAccounts, is_new: bool) -> Value {
        let resolution =
            json!({"target": "t", "where": {"email": "email"}, "yields": {"id": "id"}});
        json!(missing_identifiers(
            &from_value(resolution).unwrap(),
            &from_value(held).unwrap(),
            found,
            is_new
        ))
    }

    #[test]
    fn hold_gets_every_account_of_each_address_unless_it_names_one() {
        let accounts = json!([{"id": "43", "email": "e"}, {"id": "44", "email": "e"}, {"id": "45", "email": "F"}]);
        let found = FoundAccounts {
            matches: from_value(accounts).unwrap(),
            ..FoundAccounts::default()
        };
        let all = json!({"id": ["43", "44", "45"], "email": "F"});
        for (id, is_new, expected) in [
            ("43", true, json!({"id": "45", "email": "F"})),
            ("43", false, json!({})),
            ("34", true, all.clone()),
            ("34", false, all),
        ] {
            assert_eq!(
                added_to(json!({"id": id, "email": ["e", "f"]}), &found, is_new),
                expected
            );
        }
    }

    #[test]
    fn hold_follows_its_account_to_an_address_that_nobody_shares() {
        let own = json!({"id": "43", "email": "new"});
        for (holders, expected) in [
            (json!([own]), json!({"email": "new"})),
            (json!([own, {"id": "45"}]), json!({})),
        ] {
            let found = FoundAccounts {
                details: Default::default(),
                matches: from_value(json!([{"id": "44", "email": "old"}])).unwrap(),
                named: from_value(json!([own])).unwrap(),
                holders: from_value(json!([[{"email": "new"}, holders]])).unwrap(),
            };
            assert_eq!(
                added_to(json!({"id": "43", "email": "old"}), &found, false),
                expected
            );
        }
    }
}
