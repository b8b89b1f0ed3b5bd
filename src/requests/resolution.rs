//! Identity resolution (`spec.resolve`): a worker looks up the accounts that match an identifier
//! that the data subject knows, and adds the accounts' identifiers to the privacy request.
//!
//! This module defines the result, as stored in the evidence of the resolve step.
//!
//! - `decision`: decides which accounts and identifiers a request applies to, without I/O

pub mod decision;

use std::ops::Not;

use domicile_api::rights_targets::Resolution;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

use crate::identifier_variants::normalize;
use crate::model::Identifiers;
use crate::view::{RequestView, StepView};
use crate::workflow_file::Workflow;

/// The number of accounts at which a lookup stops.
pub const MAX_ACCOUNTS: usize = 50;

/// The result of a request's resolution. It contains no personal data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ResolutionSummary {
    /// Whether any account matched.
    pub found: bool,
    /// The number of candidate accounts.
    pub accounts: usize,
    /// The number of those that the request applies to.
    pub selected_accounts: usize,
    #[serde(skip_serializing_if = "Not::not")]
    pub awaits_selection: bool,
    /// A deletion request with the same address that may have left data under the ID of an account
    /// that the lookup no longer finds. Only staff can tell whether the data subject is the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earlier_deletion: Option<Uuid>,
    /// Whether the submitted identifiers lead to different accounts.
    #[serde(skip_serializing_if = "Not::not")]
    pub contradictory: bool,
    /// Whether the candidates cannot be processed in one request.
    #[serde(skip_serializing_if = "Not::not")]
    pub select_only_one: bool,
    /// Whether the request needs only the selection, and no approval. The ledger sets it.
    #[serde(skip_serializing)]
    pub approved: bool,
    /// The identifiers that rules would search by, but that another account also has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_identifiers: Vec<String>,
}

/// What a lookup starts from.
#[derive(Clone, Debug, Default)]
pub struct AccountSearch {
    /// Empty to look up only the `known` accounts.
    pub submitted: Identifiers,
    /// The accounts that earlier lookups found.
    pub known: Vec<Identifiers>,
}

/// The accounts that a lookup found. Each has the identifiers in `yields` and, from a SQL target, the
/// address as stored.
#[derive(Clone, Debug, Default)]
pub struct FoundAccounts {
    /// The accounts that have the submitted address.
    pub matches: Vec<Identifiers>,
    /// The accounts that have a submitted or known ID, and another address or none. If copies of the
    /// database disagree, an account is in both lists, and has all of its addresses here.
    pub named: Vec<Identifiers>,
    /// Each other address of the named and known accounts, with all accounts that have it now.
    pub holders: Vec<(Identifiers, Vec<Identifiers>)>,
}

impl FoundAccounts {
    /// Adds what the same lookup found in a copy of the database, in which an ID means the same person.
    pub fn merge(&mut self, copy: Self, resolution: &Resolution) {
        let key = |account: &Identifiers| account_key(resolution, account);
        for (accounts, added) in [
            (&mut self.matches, copy.matches),
            (&mut self.named, copy.named),
        ] {
            for account in added {
                match accounts
                    .iter_mut()
                    .find(|other| key(other) == key(&account))
                {
                    Some(other) => other.merge(&account),
                    None => accounts.push(account),
                }
            }
        }
        for account in &mut self.named {
            if let Some(matching) = self.matches.iter().find(|m| key(m) == key(account)) {
                account.merge(matching);
            }
        }
        for (address, holders) in copy.holders {
            match self.holders.iter_mut().find(|(other, _)| *other == address) {
                Some((_, known)) => known.extend(holders),
                None => self.holders.push((address, holders)),
            }
        }
    }
}

/// Returns the identifiers that tell an account from others.
#[must_use]
pub fn account_key(resolution: &Resolution, account: &Identifiers) -> Identifiers {
    account.only(|name| resolution.yields.contains_key(name))
}

/// Returns whether two accounts have a value of `name` that differs at most in case and whitespace.
#[must_use]
pub fn share_value(a: &Identifiers, b: &Identifiers, name: &str) -> bool {
    let others = Vec::from_iter(b.values(name).iter().map(|value| normalize(value)));
    a.values(name)
        .iter()
        .any(|value| others.contains(&normalize(value)))
}

impl RequestView {
    /// Returns the result of the resolution, or the default if none has finished.
    #[must_use]
    pub fn resolution(&self) -> ResolutionSummary {
        let step = self.steps.iter().find(|step| step.is_resolution());
        let evidence = step.and_then(|step| step.evidence.clone());
        let summary = evidence.and_then(|e| serde_json::from_value(Value::Object(e.0)).ok());
        let mut summary: ResolutionSummary = summary.unwrap_or_default();
        summary.awaits_selection &= !self.state.is_terminal();
        summary
    }
}

impl StepView {
    /// Returns whether the target was skipped, because resolution left no identifier that it uses.
    #[must_use]
    pub fn is_unresolved(&self) -> bool {
        let reason = self.evidence.as_ref().and_then(|e| e.0.get("reason"));
        reason.is_some_and(|reason| reason == "unresolved")
    }
}

impl Workflow {
    /// Returns the target at which a new request is resolved, unless the request lacks the identifiers
    /// to search by. A submitted ID does not replace the lookup, because it may be mistyped.
    #[must_use]
    pub fn resolve_target_for(&self, identifiers: &Identifiers) -> Option<String> {
        let resolution = self.resolve.as_ref()?;
        let is_needed = resolution
            .columns
            .values()
            .all(|name| identifiers.has(name));
        is_needed.then(|| resolution.target.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn account_matches_if_it_has_the_address_in_any_copy() {
        let resolution =
            from_value(json!({"target": "t", "where": {"email": "email"}, "yields": {"id": "id"}}))
                .unwrap();
        let accounts = |ids: &[&str]| {
            Vec::from_iter(ids.iter().map(|id| Identifiers::from_iter([("id", *id)])))
        };
        let found = |matches, named| FoundAccounts {
            matches: accounts(matches),
            named: accounts(named),
            holders: Vec::new(),
        };
        let mut merged = found(&["1"], &["2", "4"]);
        merged.merge(found(&["1", "2", "3"], &["4"]), &resolution);
        assert_eq!(
            (merged.matches, merged.named),
            (accounts(&["1", "2", "3"]), accounts(&["2", "4"]))
        );
    }
}
