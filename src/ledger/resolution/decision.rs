//! Decides which of the accounts that a lookup found belong to a privacy request, and which
//! identifiers the targets may then search by. This module is pure.
//!
//! The first lookup that finds accounts fixes the candidates. A later lookup never adds an account,
//! and can only reveal that the address is now shared.

use std::collections::BTreeSet;
use std::time::Duration;

use uuid::Uuid;

use super::{MAX_ACCOUNTS, ResolutionSummary};
use crate::model::{Identifiers, PrivacyRequestKind};
use crate::workflow_file::{Resolution, System, Target, spec_kind};

/// After this time since submission, the address may have a new owner, so staff must confirm even a
/// single match.
const MAX_UNCONFIRMED_AGE: Duration = Duration::from_secs(24 * 3600);

/// A request's latest lookup, with the results of the earlier ones.
pub(super) struct Lookup<'a> {
    pub(super) resolution: &'a Resolution,
    pub(super) targets: &'a [Target],
    pub(super) kind: PrivacyRequestKind,
    /// Whether the request is an opt-out with the purpose `processing`.
    pub(super) restricts_processing: bool,
    pub(super) submitted: Identifiers,
    pub(super) matches: &'a [Identifiers],
    /// `None` in the first lookup.
    pub(super) earlier_candidates: Option<Vec<Identifiers>>,
    /// See [`ResolutionSummary::earlier_deletion`].
    pub(super) earlier_deletion: Option<Uuid>,
    /// 1-based positions in `earlier_candidates`.
    pub(super) selection: Option<Vec<i32>>,
    /// Whether any request has found the address to be shared. After that request's erasure, the
    /// only remaining match is the other person's account.
    pub(super) was_shared: bool,
    pub(super) age: Duration,
}

pub(super) struct Decision {
    /// The identifiers that the targets receive.
    pub(super) identifiers: Identifiers,
    pub(super) candidates: Vec<Identifiers>,
    pub(super) selection: Option<Vec<i32>>,
    /// Whether the address also matches an account that the request does not apply to.
    pub(super) is_shared: bool,
    /// The targets that use none of `identifiers`.
    pub(super) unresolved_targets: Vec<String>,
    pub(super) summary: ResolutionSummary,
}

impl Lookup<'_> {
    pub(super) fn decide(&self) -> Decision {
        let candidates = self.earlier_candidates.clone().filter(|c| !c.is_empty());
        let candidates: Vec<Identifiers> = candidates.unwrap_or_else(|| {
            self.matches
                .iter()
                .filter(|m| self.agrees_with_submission(m))
                .cloned()
                .collect()
        });
        let can_combine = self.can_combine(&candidates);
        let earlier_deletion = self
            .earlier_deletion
            .filter(|_| !self.applies_to_all() && !self.names_account());
        let selects_all = match candidates.len() {
            0 => false,
            _ if self.applies_to_all() => can_combine,
            1 => self.names_account() || self.is_address_reliable() && earlier_deletion.is_none(),
            _ => false,
        };
        let all = || selects_all.then(|| (1..).take(candidates.len()).collect());
        let selection: Option<Vec<i32>> = self.selection.clone().or_else(all);
        let awaits_selection =
            selection.is_none() && (!candidates.is_empty() || earlier_deletion.is_some());
        let mut decision = Decision {
            identifiers: self.submitted.clone(),
            summary: ResolutionSummary {
                found: !candidates.is_empty(),
                accounts: candidates.len(),
                selected_accounts: selection.as_ref().map_or(0, Vec::len),
                awaits_selection,
                earlier_deletion,
                select_only_one: awaits_selection && !can_combine,
                ..ResolutionSummary::default()
            },
            candidates,
            selection,
            is_shared: false,
            unresolved_targets: Vec::new(),
        };
        if !awaits_selection {
            self.apply_selection(&mut decision);
        } else if decision.candidates.len() > 1 && !self.applies_to_all() {
            // In case `spec.resolve` is removed, and no worker applies the selection.
            for name in self.resolution.columns.values() {
                decision.identifiers.mark_shared(name);
            }
        }
        decision
    }

    /// Returns whether the request is harmless to another person's account. The purpose `processing`
    /// is not, because it can lock the account.
    fn applies_to_all(&self) -> bool {
        self.kind == PrivacyRequestKind::OptOut && !self.restricts_processing
    }

    fn is_address_reliable(&self) -> bool {
        self.earlier_candidates.is_none() && !self.was_shared && self.age < MAX_UNCONFIRMED_AGE
    }

    /// Returns whether the caller supplied one of the identifiers that the lookup yields.
    fn names_account(&self) -> bool {
        self.resolution
            .yields
            .keys()
            .any(|name| self.submitted.has(name))
    }

    fn agrees_with_submission(&self, account: &Identifiers) -> bool {
        let mut supplied = self
            .resolution
            .yields
            .keys()
            .filter(|name| self.submitted.has(name));
        supplied.all(|name| {
            account
                .values(name)
                .iter()
                .any(|v| self.submitted.values(name).contains(v))
        })
    }

    /// Returns the identifier names of each of the target's rules for this kind of request.
    fn rules_of(&self, target: &Target) -> Vec<Vec<String>> {
        let opt_out = target.system.opt_out_rules();
        if !target.system.handles(spec_kind(self.kind)) {
            Vec::new()
        } else if self.kind == PrivacyRequestKind::OptOut && !opt_out.is_empty() {
            opt_out
                .iter()
                .map(|rule| rule.columns.values().cloned().collect())
                .collect()
        } else {
            target
                .system
                .needs()
                .into_iter()
                .filter(|names| !names.is_empty())
                .collect()
        }
    }

    /// Returns whether one request can cover all of these accounts. A rule searches for every
    /// combination of its identifiers' values, so merging (shop 1, customer 7) with (shop 2,
    /// customer 9) would also select (shop 1, customer 9).
    fn can_combine(&self, accounts: &[Identifiers]) -> bool {
        let varies = |name: &&String| {
            let values: BTreeSet<&[String]> = accounts.iter().map(|a| a.values(name)).collect();
            values.len() > 1 || self.submitted.values(name).len() > 1
        };
        let mut rules = self.targets.iter().flat_map(|target| match target.system {
            // A service or a vendor may combine any of the identifiers that it receives.
            System::Webhook(_) | System::Manual(_) => vec![self.rules_of(target).concat()],
            _ => self.rules_of(target),
        });
        accounts.len() < 2
            || accounts.len() < MAX_ACCOUNTS
                && rules.all(|names| names.iter().filter(varies).count() < 2)
    }

    fn apply_selection(&self, decision: &mut Decision) {
        let positions = decision.selection.as_deref().unwrap_or_default();
        let numbered = (1..).zip(&decision.candidates);
        let selected = Vec::from_iter(
            numbered
                .filter(|(n, _)| positions.contains(n))
                .map(|(_, a)| a),
        );
        let identifiers = &mut decision.identifiers;
        for name in self
            .resolution
            .yields
            .keys()
            .filter(|name| !self.submitted.has(name))
        {
            // If the caller named an account that was not found, its other identifiers may exist.
            if !selected.is_empty() || !self.names_account() {
                identifiers.waive(name);
            }
            for value in selected.iter().flat_map(|account| account.values(name)) {
                identifiers.add(name, value);
            }
        }
        let mut accounts = decision.candidates.iter().chain(self.matches);
        decision.is_shared = !self.applies_to_all() && accounts.any(|a| !selected.contains(&a));
        if decision.is_shared {
            decision.summary.shared_identifiers = self.hide_shared(identifiers);
        }
        let unresolved = self.targets.iter().filter(|target| {
            let rules = self.rules_of(target);
            !rules.is_empty()
                && rules
                    .iter()
                    .all(|names| names.iter().any(|n| identifiers.is_waived(n)))
        });
        decision.unresolved_targets = unresolved.map(|target| target.name.clone()).collect();
    }

    /// Hides the lookup's identifiers from the rules that could match another account by them.
    /// Returns the hidden names that a rule uses.
    fn hide_shared(&self, identifiers: &mut Identifiers) -> Vec<String> {
        let rules: Vec<Vec<String>> = self.targets.iter().flat_map(|t| self.rules_of(t)).collect();
        let (by_account, by_other): (Vec<&Vec<String>>, Vec<&Vec<String>>) = rules
            .iter()
            .partition(|names| names.iter().any(|n| self.resolution.yields.contains_key(n)));
        // An identifier that qualifies an account's ID, such as a tenant, is still needed.
        let (mut qualifiers, addresses): (BTreeSet<&String>, BTreeSet<&String>) = self
            .resolution
            .columns
            .values()
            .partition(|name| by_account.iter().any(|names| names.contains(name)));
        // If a rule could match the other account by it, it is hidden but not waived. The targets
        // that need it then fail, instead of skipping the data subject's own rows.
        qualifiers.retain(|name| {
            by_other
                .iter()
                .any(|names| names.contains(name) && !names.iter().any(|n| addresses.contains(n)))
        });
        for name in addresses.union(&qualifiers) {
            identifiers.mark_shared(name);
        }
        for name in &addresses {
            identifiers.waive(name);
        }
        let used = addresses
            .union(&qualifiers)
            .filter(|name| rules.iter().any(|names| names.contains(name)));
        used.map(|name| (*name).clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Decides a deletion at one target that has a table for each of the `conditions`.
    fn decide(
        resolution: Value,
        conditions: &[Value],
        submitted: Value,
        matches: Value,
        selection: Option<Vec<i32>>,
    ) -> Decision {
        let rules = Vec::from_iter(conditions.iter().map(|c| json!({"table": "t", "where": c})));
        let target =
            json!({"name": "db", "regions": ["here"], "system": {"type": "MySQL", "erase": rules}});
        let matches: Vec<Identifiers> = from_value(matches).unwrap();
        Lookup {
            resolution: &from_value(resolution).unwrap(),
            targets: &[from_value(target).unwrap()],
            kind: PrivacyRequestKind::Deletion,
            restricts_processing: false,
            earlier_deletion: None,
            submitted: from_value(submitted).unwrap(),
            matches: &matches,
            earlier_candidates: selection.is_some().then(|| matches.clone()),
            selection,
            was_shared: false,
            age: Duration::ZERO,
        }
        .decide()
    }

    fn yielding_two() -> Value {
        json!({"target": "db", "where": {"e": "email"}, "yields": {"id": "i", "shop": "s"}})
    }

    #[test]
    fn supplied_identifier_selects_account_and_is_never_replaced() {
        let matches = json!([{"id": "7", "shop": "1"}, {"id": "9", "shop": "2"}]);
        let resolve = |id: &str| {
            let submitted = json!({"email": "a", "id": id});
            decide(
                yielding_two(),
                &[json!({"s": "shop"})],
                submitted,
                matches.clone(),
                None,
            )
            .identifiers
        };
        assert_eq!(resolve("9").values("shop"), ["2"]);
        let unknown = resolve("8");
        assert_eq!(unknown.values("id"), ["8"]);
        assert!(!unknown.has("shop") && !unknown.is_waived("shop") && !unknown.has("email"));
    }

    #[test]
    fn accounts_with_composite_keys_are_not_combined() {
        for (shop, only_one) in [("1", false), ("2", true)] {
            let matches = json!([{"id": "7", "shop": "1"}, {"id": "9", "shop": shop}]);
            let rules = [json!({"i": "id", "s": "shop"})];
            let summary =
                decide(yielding_two(), &rules, json!({"email": "a"}), matches, None).summary;
            assert!(summary.awaits_selection);
            assert_eq!(summary.select_only_one, only_one);
        }
    }

    #[test]
    fn shared_address_never_disables_rule_for_own_account() {
        let resolve = |rules: &[Value]| {
            let resolution = json!({"target": "db", "where": {"e": "email", "s": "shop"}, "yields": {"id": "i"}});
            let matches = json!([{"id": "7"}, {"id": "9"}]);
            decide(
                resolution,
                rules,
                json!({"email": "a", "shop": "1"}),
                matches,
                Some(vec![2]),
            )
            .identifiers
        };
        let qualified = resolve(&[
            json!({"i": "id", "s": "shop"}),
            json!({"e": "email", "s": "shop"}),
        ]);
        assert_eq!(qualified.values("id"), ["9"]);
        assert!(qualified.has("shop") && qualified.is_waived("email"));
        let conflicting = resolve(&[json!({"i": "id", "e": "email"}), json!({"e": "email"})]);
        assert!(!conflicting.has("email") && !conflicting.is_waived("email"));
    }
}
