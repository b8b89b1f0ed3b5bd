//! Adds to each new legal hold the IDs of the account that has its address. A hold with a mistyped or
//! missing ID would otherwise protect neither that account's rows, nor against a request by ID.

use domicile_api::rights_targets::Resolution;
use domicile_connectors::{AccountTable, Connector};
use domicile_ledger::Ledger;
use domicile_ledger::encryption::Keyring;
use domicile_ledger::model::Identifiers;
use domicile_ledger::resolution::{AccountSearch, account_key, share_value};
use domicile_ledger::workflow_file::Workflow;

/// Does nothing unless `spec.resolve` names a table, and `target` is its target or a copy of that.
pub async fn resolve_holds(
    ledger: (&Ledger, &Keyring),
    connector: &dyn Connector,
    workflow: &Workflow,
    target: &str,
) -> anyhow::Result<()> {
    let copies = &workflow.resolve_copies;
    let applies = |r: &&Resolution| {
        r.table.is_some() && (r.target == target || copies.iter().any(|copy| copy == target))
    };
    match workflow.resolve.as_ref().filter(applies) {
        Some(resolution) => look_up(ledger, connector, resolution, !copies.is_empty()).await,
        None => Ok(()),
    }
}

/// If the database `has_copies`, a hold without a match is left to their lookups.
async fn look_up(
    (ledger, keys): (&Ledger, &Keyring),
    connector: &dyn Connector,
    resolution: &Resolution,
    has_copies: bool,
) -> anyhow::Result<()> {
    let is_address = |name: &str| resolution.columns.values().any(|other| other == name);
    let mut previous_page = Vec::new();
    loop {
        let holds = ledger.unresolved_holds(keys).await?;
        let page = Vec::from_iter(holds.iter().map(|hold| hold.spellings.clone()));
        // Some holds stay unresolved, such as one whose hash key is being replaced.
        if page.is_empty() || page == previous_page {
            return Ok(());
        }
        let (complete, partial): (Vec<_>, Vec<_>) = holds.into_iter().partition(|hold| {
            resolution
                .columns
                .values()
                .all(|name| hold.spellings.has(name))
        });
        let searches = complete.iter().map(|hold| AccountSearch {
            submitted: hold.spellings.only(is_address),
            known: Vec::new(),
        });
        let found = AccountTable::new(connector, resolution, &[])
            .search(&Vec::from_iter(searches))
            .await?;
        // A lookup fails only for a value that no rule could match.
        let results = complete.into_iter().zip(found).filter_map(|(hold, found)| {
            let accounts = found.unwrap_or_default().matches;
            let added = missing_ids(resolution, &hold.spellings, &accounts);
            (!accounts.is_empty() || !has_copies).then_some((hold, added))
        });
        let results = results.chain(
            partial
                .into_iter()
                .map(|hold| (hold, Identifiers::default())),
        );
        ledger.resolve_holds(keys, &Vec::from_iter(results)).await?;
        previous_page = page;
    }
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
