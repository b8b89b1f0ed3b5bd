//! Identity resolution (`spec.resolve`): a worker looks up the accounts that match an identifier
//! that the data subject knows, and adds the accounts' identifiers to the privacy request.
//!
//! This module defines the result, as stored in the evidence of the resolve step.
//!
//! - `decision`: decides which accounts and identifiers a request applies to, without I/O
//! - `derived`: the lookup of a workflow without `spec.resolve`
//! - `details`: the values by which staff tell accounts apart

pub mod decision;
pub mod derived;
pub mod details;

use std::collections::BTreeMap;

use domicile_api::rights_targets::Resolution;
use uuid::Uuid;

use self::derived::DerivedLookup;
use self::details::AccountDetails;
use crate::evidence::{Evidence, Fact, RetirementReason};
use crate::identifier_variants::normalize;
use crate::model::Identifiers;
use crate::view::{RequestView, StepView};
use crate::workflow_file::Workflow;

/// The number of accounts at which a lookup stops.
pub const MAX_ACCOUNTS: usize = 50;

/// Starts the name of the omission that permits a request to select several accounts in a table. Only a
/// request can show it, so no coverage scan reports it.
pub const SEVERAL_ACCOUNTS: &str = "several accounts in";

/// The result of a request's resolution. It contains no personal data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolutionSummary {
    /// Whether any account matched.
    pub found: bool,
    /// The number of candidate accounts.
    pub accounts: usize,
    /// The number of those that the request applies to, except for an ID that no account has.
    pub selected_accounts: usize,
    pub awaits_selection: bool,
    /// A deletion request with the same address that may have left data under the ID of an account
    /// that the lookup no longer finds. Only staff can tell whether the data subject is the same.
    pub earlier_deletion: Option<Uuid>,
    /// Whether the submitted identifiers lead to different accounts.
    pub contradictory: bool,
    /// Whether the candidates cannot be processed in one request.
    pub select_only_one: bool,
    /// Whether the request needs only the selection, and no approval. The ledger sets it.
    pub approved: bool,
    /// The identifiers that rules would search by, but that another account also has.
    pub shared_identifiers: Vec<String>,
}

impl ResolutionSummary {
    #[must_use]
    pub fn to_evidence(&self) -> Evidence {
        let mut evidence = Evidence::from([
            Fact::Found(self.found),
            Fact::Accounts(self.accounts),
            Fact::SelectedAccounts(self.selected_accounts),
        ]);
        evidence.extend(self.awaits_selection.then_some(Fact::AwaitsSelection(true)));
        evidence.extend(self.earlier_deletion.map(Fact::EarlierDeletion));
        evidence.extend(self.contradictory.then_some(Fact::Contradictory(true)));
        evidence.extend(self.select_only_one.then_some(Fact::SelectOnlyOne(true)));
        evidence.record_names(Fact::SharedIdentifiers, &self.shared_identifiers);
        evidence
    }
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
    /// The details of the matching and named accounts, by [`account_key`]. No decision uses them.
    pub details: BTreeMap<Identifiers, AccountDetails>,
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
        let evidence = evidence.unwrap_or_default();
        ResolutionSummary {
            found: evidence.found().unwrap_or_default(),
            accounts: evidence.accounts().unwrap_or_default(),
            selected_accounts: evidence.selected_accounts().unwrap_or_default(),
            contradictory: evidence.contradictory().unwrap_or_default(),
            select_only_one: evidence.select_only_one().unwrap_or_default(),
            approved: evidence.approved().unwrap_or_default(),
            shared_identifiers: evidence.shared_identifiers().unwrap_or_default(),
            earlier_deletion: evidence.earlier_deletion(),
            awaits_selection: evidence.awaits_selection() == Some(true)
                && !self.state.is_terminal(),
        }
    }
}

impl StepView {
    /// Returns whether the target was skipped, because resolution left no identifier that it uses.
    #[must_use]
    pub fn is_unresolved(&self) -> bool {
        self.retirement_reason() == Some(RetirementReason::Unresolved)
    }
}

impl Workflow {
    /// Returns the target at which workers look up accounts.
    #[must_use]
    pub fn resolve_target(&self) -> Option<&str> {
        let declared = self.resolve.as_ref().map(|r| r.target.as_str());
        declared.or(self.derived_lookup.as_ref().map(|d| d.target.as_str()))
    }

    #[must_use]
    pub fn lookup_scope(&self) -> Option<LookupScope> {
        LookupScope::of(self.resolve.as_ref(), self.derived_lookup.as_ref())
    }

    /// Returns the target at which a new request is resolved, unless the request lacks the identifiers
    /// to search by. A submitted ID does not replace the lookup, because it may be mistyped.
    #[must_use]
    pub fn resolve_target_for(&self, identifiers: &Identifiers) -> Option<String> {
        let scope = self.lookup_scope()?;
        let is_needed = scope.searched_names(identifiers).next().is_some();
        is_needed.then_some(scope.target)
    }
}

/// Where a workflow looks up accounts, and for which requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupScope {
    pub target: String,
    /// The identifier names of each address. A request with all names of one address gets a lookup.
    pub addresses: Vec<Vec<String>>,
}

impl LookupScope {
    #[must_use]
    pub fn new(target: &str, addresses: Vec<Vec<String>>) -> Self {
        Self {
            target: target.to_owned(),
            addresses,
        }
    }

    #[must_use]
    pub fn of(declared: Option<&Resolution>, derived: Option<&DerivedLookup>) -> Option<Self> {
        if let Some(Resolution {
            target, columns, ..
        }) = declared
        {
            return Some(Self::new(target, vec![columns.values().cloned().collect()]));
        }
        let DerivedLookup { target, addresses } = derived?;
        let addresses = addresses.iter().map(|name| vec![name.clone()]);
        Some(Self::new(target, addresses.collect()))
    }

    /// Returns the names of those of a request's identifiers that its lookup searches by.
    pub fn searched_names<'a>(
        &'a self,
        identifiers: &'a Identifiers,
    ) -> impl Iterator<Item = &'a String> {
        let is_given = move |names: &&Vec<String>| names.iter().all(|name| identifiers.has(name));
        self.addresses.iter().filter(is_given).flatten()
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
            ..FoundAccounts::default()
        };
        let mut merged = found(&["1"], &["2", "4"]);
        merged.merge(found(&["1", "2", "3"], &["4"]), &resolution);
        assert_eq!(
            (merged.matches, merged.named),
            (accounts(&["1", "2", "3"]), accounts(&["2", "4"]))
        );
    }
}
