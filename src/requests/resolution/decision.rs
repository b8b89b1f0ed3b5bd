//! Decides which of the accounts that a lookup found belong to a privacy request, and which
//! identifiers the targets may then search by. This module is pure.
//!
//! The first lookup that finds accounts fixes the candidates. A later lookup never adds an account,
//! and can only reveal that the address is now shared, or that the account has a new one.

use std::collections::BTreeSet;
use std::time::Duration;

use uuid::Uuid;

use super::derived::AccountKey;
use super::{FoundAccounts, MAX_ACCOUNTS, ResolutionSummary, account_key, share_value};
use crate::identifier_scheme::IdentifierScheme;
use crate::identifier_variants::{fold, normalize};
use crate::model::{Identifiers, PrivacyRequestKind};
use crate::workflow_file::{Resolution, System, Target};
use domicile_api::rights_targets::{NoAccountAction, TableErasure};

/// After this time since submission, the address may have a new owner, so staff must confirm even a
/// single match.
const MAX_UNCONFIRMED_AGE: Duration = Duration::from_secs(24 * 3600);

/// A request's latest lookup, with the results of the earlier ones.
pub struct Lookup<'a> {
    pub resolution: &'a Resolution,
    pub targets: &'a [Target],
    pub kind: PrivacyRequestKind,
    /// Whether the request is an opt-out with the purpose `processing`.
    pub restricts_processing: bool,
    pub submitted: Identifiers,
    pub found: &'a FoundAccounts,
    /// `None` in the first lookup.
    pub earlier_candidates: Option<Vec<Identifiers>>,
    /// See [`ResolutionSummary::earlier_deletion`].
    pub earlier_deletion: Option<Uuid>,
    /// 1-based positions in `earlier_candidates`.
    pub selection: Option<Vec<i32>>,
    /// Whether any request has found the address to be shared. After that request's erasure, the
    /// only remaining match is the other person's account.
    pub was_shared: bool,
    /// Whether the submitted identifiers led to different accounts in an earlier lookup.
    pub was_contradictory: bool,
    /// Whether `earlier_candidates` come from another server, which may have issued their IDs again.
    pub resolver_changed: bool,
    pub age: Duration,
}

pub struct Decision {
    /// The identifiers that the targets receive.
    pub identifiers: Identifiers,
    pub candidates: Vec<Identifiers>,
    pub selection: Option<Vec<i32>>,
    /// Whether the address also matches an account that the request does not apply to.
    pub is_shared: bool,
    /// Whether a candidate from another server has no account here, so that its ID may yet be issued again.
    pub has_unconfirmed_id: bool,
    /// Whether the submitted ID may be wrong, so that a selection replaces it.
    pub doubts_id: bool,
    /// The candidate that stands for a submitted ID that the table of accounts lacks.
    pub unknown_id: Option<Identifiers>,
    /// The targets that use none of `identifiers`.
    pub unresolved_targets: Vec<String>,
    pub summary: ResolutionSummary,
}

impl Lookup<'_> {
    pub fn decide(&self) -> Decision {
        let (candidates, contradictory, selection) = self.find_candidates();
        let can_combine = self.can_combine(&candidates);
        let earlier_deletion = self
            .earlier_deletion
            .filter(|_| !self.applies_to_all() && !self.names_account());
        let selects_all = match candidates.len() {
            0 => false,
            _ if self.applies_to_all() => can_combine,
            _ if contradictory => false,
            1 => self.names_account() || self.is_address_reliable() && earlier_deletion.is_none(),
            _ => false,
        };
        let all = || selects_all.then(|| (1..).take(candidates.len()).collect());
        let selection: Option<Vec<i32>> = selection.or_else(all);
        let needs_review = self.resolution.if_no_account == Some(NoAccountAction::Review)
            && !self.applies_to_all()
            && !self.names_account();
        let awaits_selection = selection.is_none()
            && (!candidates.is_empty() || earlier_deletion.is_some() || needs_review);
        let bare_id = self.find_bare_id(&candidates).filter(|_| contradictory);
        let is_account = |position: &&i32| bare_id.is_none_or(|(bare, _)| bare != **position);
        let mut decision = Decision {
            identifiers: self.submitted.clone(),
            doubts_id: contradictory,
            // A webhook is not asked about the ID.
            unknown_id: bare_id
                .filter(|_| self.resolution.table.is_some())
                .map(|(_, id)| id.clone()),
            has_unconfirmed_id: self.resolver_changed
                && candidates.iter().any(|c| {
                    !self.contains(&self.found.named, c) && !self.contains(&self.found.matches, c)
                }),
            summary: ResolutionSummary {
                found: !candidates.is_empty(),
                accounts: candidates.len(),
                selected_accounts: selection.iter().flatten().filter(is_account).count(),
                awaits_selection,
                earlier_deletion,
                contradictory: contradictory && !self.is_only_shared(&candidates),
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
        } else if (contradictory || decision.candidates.len() > 1) && !self.applies_to_all() {
            // In case `spec.resolve` is removed, and no worker applies the selection.
            let ids = self.resolution.yields.keys().filter(|_| contradictory);
            for name in self.resolution.columns.values().chain(ids) {
                decision.identifiers.mark_shared(name);
            }
        }
        decision
    }

    /// Returns the candidates, whether they contradict each other, and any selection among them.
    fn find_candidates(&self) -> (Vec<Identifiers>, bool, Option<Vec<i32>>) {
        let FoundAccounts { matches, named, .. } = self.found;
        if let Some(earlier) = self.earlier_candidates.as_ref().filter(|c| !c.is_empty()) {
            if !self.resolver_changed || !self.differs_from(earlier) {
                return (
                    earlier.clone(),
                    self.was_contradictory,
                    self.selection.clone(),
                );
            }
            return (
                self.distinct(named.iter().chain(matches).chain(earlier)),
                true,
                None,
            );
        }
        let agreeing = Vec::from_iter(
            matches
                .iter()
                .filter(|m| self.agrees_with_submission(m))
                .cloned(),
        );
        // If the address and the ID agree in one copy of the database, another copy is merely outdated.
        let is_confirmed =
            |account: &&Identifiers| self.names_account() && self.contains(&agreeing, account);
        let mut others = Vec::from_iter(named.iter().filter(|a| !is_confirmed(a)).cloned());
        let mut address_names = self.resolution.columns.values();
        if !agreeing.is_empty() && address_names.any(|name| self.submitted.values(name).len() > 1) {
            // A further address may lead to a further account of the requester.
            others.extend(
                matches
                    .iter()
                    .filter(|m| !self.contains(&agreeing, m))
                    .cloned(),
            );
        }
        if matches.len() > 1 && self.names_account() && self.erases_accounts_by_address() {
            // The ID may be the mistyped one of another member of the household.
            others.extend(agreeing.iter().cloned());
        }
        if others.is_empty() && agreeing.is_empty() && !matches.is_empty() {
            // No account has the submitted ID, but data may remain under it.
            others.push(self.key(&self.submitted));
        }
        let all = self.distinct(others.iter().chain(matches));
        // A contradiction delays an opt-out only if the ID and the address agree on no account.
        let is_harmless = self.applies_to_all() && self.can_combine(&all);
        if others.is_empty() || self.applies_to_all() && !is_harmless && !agreeing.is_empty() {
            return (agreeing, false, self.selection.clone());
        }
        (all, !is_harmless, None)
    }

    /// Returns the candidate that is only the submitted ID, without an account, and its 1-based position.
    fn find_bare_id<'c>(&self, candidates: &'c [Identifiers]) -> Option<(i32, &'c Identifiers)> {
        let id = self.key(&self.submitted);
        let FoundAccounts { matches, named, .. } = self.found;
        let has_account = self.contains(matches, &id) || self.contains(named, &id);
        (1..)
            .zip(candidates)
            .find(|(_, candidate)| **candidate == id && !has_account)
    }

    /// Returns whether one candidate has the submitted ID and address, and all others have its address.
    fn is_only_shared(&self, candidates: &[Identifiers]) -> bool {
        let share_address = |a: &Identifiers, b: &Identifiers| {
            let mut names = self.resolution.columns.values();
            names.all(|name| share_value(a, b, name))
        };
        !self.resolver_changed
            && self.names_account()
            && candidates.iter().any(|own| {
                self.agrees_with_submission(own)
                    && share_address(own, &self.submitted)
                    && candidates.iter().all(|other| share_address(own, other))
            })
    }

    /// Returns whether the rules would select every account that has the submitted address.
    fn erases_accounts_by_address(&self) -> bool {
        let Resolution {
            table,
            columns,
            yields,
            ..
        } = self.resolution;
        let is_by_address = |rule: &TableErasure| {
            Some(&rule.table) == table.as_ref()
                && rule
                    .columns
                    .values()
                    .any(|name| columns.values().any(|n| n == name))
                && rule.columns.values().all(|name| !yields.contains_key(name))
        };
        let resolver = self
            .targets
            .iter()
            .filter(|t| t.name == self.resolution.target);
        !self.applies_to_all() && resolver.flat_map(Target::table_rules).any(is_by_address)
    }

    /// Returns whether an earlier candidate's ID has another address now, or the address another ID.
    fn differs_from(&self, earlier: &[Identifiers]) -> bool {
        let is_unchanged = |account: &Identifiers| {
            let mut same_id = earlier.iter().filter(|c| self.key(c) == self.key(account));
            same_id.any(|c| {
                self.resolution
                    .columns
                    .values()
                    .all(|name| share_value(c, account, name))
            })
        };
        // Staff have seen these accounts as they are, even if they lack an address or differ between copies.
        let is_candidate = |account: &&Identifiers| {
            earlier.iter().any(|c| {
                self.key(c) == self.key(account)
                    && self
                        .resolution
                        .columns
                        .values()
                        .all(|name| c.values(name) == account.values(name))
            })
        };
        let reviewed = Vec::from_iter(
            self.found
                .named
                .iter()
                .filter(|a| self.was_contradictory && is_candidate(a))
                .cloned(),
        );
        !self
            .found
            .named
            .iter()
            .all(|a| is_unchanged(a) || self.contains(&reviewed, a))
            || !self.found.matches.iter().all(|m| self.contains(earlier, m))
    }

    fn key(&self, account: &Identifiers) -> Identifiers {
        match self.resolution.yields.is_empty() {
            // The rules no longer show a lookup, but the earlier candidates are still distinct.
            true => account.clone(),
            false => account_key(self.resolution, account),
        }
    }

    fn contains(&self, accounts: &[Identifiers], account: &Identifiers) -> bool {
        accounts.iter().any(|a| self.key(a) == self.key(account))
    }

    fn distinct<'i>(&self, accounts: impl Iterator<Item = &'i Identifiers>) -> Vec<Identifiers> {
        let mut distinct = Vec::new();
        for account in accounts {
            if !self.contains(&distinct, account) {
                distinct.push(account.clone());
            }
        }
        distinct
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
        let forms = |identifiers: &Identifiers, name: &str| {
            let values = identifiers.values(name).iter();
            BTreeSet::from_iter(values.map(|value| fold(value).unwrap_or_else(|| normalize(value))))
        };
        supplied.all(|name| !forms(account, name).is_disjoint(&forms(&self.submitted, name)))
    }

    /// Returns the identifier names of each of the target's rules for this kind of request.
    fn rules_of(&self, target: &Target) -> Vec<Vec<String>> {
        let opt_out = target.system.opt_out_rules();
        if !target.system.handles(self.kind) {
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

    fn scheme(&self) -> IdentifierScheme {
        let systems = self.targets.iter().map(|target| &target.system);
        IdentifierScheme::from_rules(Some(self.resolution), systems)
    }

    /// Returns whether one request can cover all of these accounts. A rule searches for every
    /// combination of its identifiers' values, so merging (shop 1, customer 7) with (shop 2,
    /// customer 9) would also select (shop 1, customer 9).
    fn can_combine(&self, accounts: &[Identifiers]) -> bool {
        let varies = |name: &&String| {
            let values: BTreeSet<&[String]> = accounts.iter().map(|a| a.values(name)).collect();
            values.len() > 1 && self.resolution.yields.contains_key(*name)
                || self.submitted.values(name).len() > 1
        };
        let rules = self.targets.iter().flat_map(|target| match target.system {
            // A service or a vendor may combine any of the identifiers that it receives.
            System::Webhook(_) | System::Manual(_) => vec![self.rules_of(target).concat()],
            _ => self.rules_of(target),
        });
        let key = self.resolution.yields.keys();
        let key = key.filter(|name| AccountKey::is_name(name) && !self.applies_to_all());
        let rules = rules.chain([key.cloned().collect()]);
        // The suppression list combines the values by the rules for every kind of request.
        accounts.len() < 2
            || accounts.len() < MAX_ACCOUNTS
                && rules
                    .chain(self.scheme().joint_sets)
                    .all(|names| names.iter().filter(varies).count() < 2)
    }

    fn apply_selection(&self, decision: &mut Decision) {
        let positions = decision.selection.as_deref().unwrap_or_default();
        let numbered = (1..).zip(&decision.candidates);
        let selected = Vec::from_iter(
            numbered
                .filter(|(n, _)| positions.contains(n))
                .map(|(_, a)| a.clone()),
        );
        let contradictory = decision.doubts_id;
        let identifiers = &mut decision.identifiers;
        let is_declared = |name: &str| !AccountKey::is_name(name);
        for name in self.resolution.yields.keys().filter(|n| is_declared(n)) {
            // If the caller named an account that was not found, its other identifiers may exist.
            if contradictory
                || !self.submitted.has(name) && (!selected.is_empty() || !self.names_account())
            {
                identifiers.waive(name);
            }
        }
        let has_list = (identifiers.iter()).any(|(name, _)| identifiers.values(name).len() > 1);
        let mut unpaired = Vec::new();
        if has_list && !selected.is_empty() {
            unpaired.extend(
                self.scheme()
                    .unpaired_names(identifiers)
                    .into_iter()
                    .cloned(),
            );
        }
        for account in &selected {
            identifiers.merge(&self.key(account).only(is_declared));
        }
        let had_address = |account: &&Identifiers| {
            !contradictory
                || self
                    .resolution
                    .columns
                    .values()
                    .all(|name| share_value(account, &self.submitted, name))
        };
        let mut holders = decision
            .candidates
            .iter()
            .filter(had_address)
            .chain(&self.found.matches);
        decision.is_shared =
            !self.applies_to_all() && holders.any(|a| !self.contains(&selected, a));
        if decision.is_shared {
            decision.summary.shared_identifiers = self.hide_shared(identifiers);
            // Only these keys lead to the accounts now, unless a rule searches by an ID.
            for account in &selected {
                identifiers.merge(&account.only(AccountKey::is_name));
            }
        } else {
            identifiers.merge(&self.stored_spellings(&selected).only(is_declared));
        }
        if let [account] = &selected[..] {
            let addresses = self.own_addresses(account);
            identifiers.merge(&addresses);
            // A later lookup no longer finds the erased account.
            for candidate in decision.candidates.iter_mut().filter(|c| *c == account) {
                candidate.merge(&addresses);
            }
        }
        // Hidden but not waived, so that the targets fail instead of selecting the ID in another tenant.
        for name in &unpaired {
            identifiers.mark_shared(name);
        }
        let searches_by_key = self.kind != PrivacyRequestKind::OptOut
            && identifiers
                .iter()
                .any(|(name, _)| AccountKey::is_name(name));
        let unresolved = self.targets.iter().filter(|target| {
            let rules = self.rules_of(target);
            let has_key = searches_by_key && target.name == self.resolution.target;
            !rules.is_empty()
                && !has_key
                && rules
                    .iter()
                    .all(|names| names.iter().any(|n| identifiers.is_waived(n)))
        });
        decision.unresolved_targets = unresolved.map(|target| target.name.clone()).collect();
    }

    /// Returns the submitted address as the selected accounts store it.
    fn stored_spellings(&self, selected: &[Identifiers]) -> Identifiers {
        let current = self
            .found
            .matches
            .iter()
            .filter(|m| self.contains(selected, m));
        let recorded = selected
            .iter()
            .flat_map(Identifiers::iter)
            .filter(|(name, value)| {
                share_value(
                    &Identifiers::from_iter([(*name, *value)]),
                    &self.submitted,
                    name,
                )
            });
        current
            .flat_map(Identifiers::iter)
            .chain(recorded)
            .collect()
    }

    /// Returns the account's other addresses that no one else has. Nobody has verified that the
    /// requester controls them, so they never select data for an export.
    fn own_addresses(&self, account: &Identifiers) -> Identifiers {
        let mut own = Identifiers::default();
        if matches!(
            self.kind,
            PrivacyRequestKind::Access | PrivacyRequestKind::Correction
        ) {
            return own;
        }
        let is_own = |other: &Identifiers| self.key(other) == self.key(account);
        let versions = Vec::from_iter(
            self.found
                .named
                .iter()
                .filter(|a| is_own(a))
                .chain([account]),
        );
        for (address, holders) in &self.found.holders {
            let has_address = |version: &&Identifiers| {
                address
                    .iter()
                    .all(|(name, _)| share_value(version, address, name))
            };
            if versions.iter().any(has_address) && holders.iter().all(is_own) {
                own.merge(address);
            }
        }
        own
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
        decide_with(
            resolution,
            conditions,
            submitted,
            &found(matches, json!([])),
            selection,
        )
    }

    fn found(matches: Value, named: Value) -> FoundAccounts {
        FoundAccounts {
            matches: from_value(matches).unwrap(),
            named: from_value(named).unwrap(),
            ..FoundAccounts::default()
        }
    }

    fn decide_with(
        resolution: Value,
        conditions: &[Value],
        submitted: Value,
        found: &FoundAccounts,
        selection: Option<Vec<i32>>,
    ) -> Decision {
        let rules = Vec::from_iter(conditions.iter().map(|c| json!({"table": "t", "where": c})));
        let target =
            json!({"name": "db", "regions": ["here"], "system": {"type": "MySQL", "erase": rules}});
        Lookup {
            resolution: &from_value(resolution).unwrap(),
            targets: &[from_value(target).unwrap()],
            kind: PrivacyRequestKind::Deletion,
            restricts_processing: false,
            earlier_deletion: None,
            submitted: from_value(submitted).unwrap(),
            found,
            earlier_candidates: selection.is_some().then(|| found.matches.clone()),
            selection,
            was_shared: false,
            was_contradictory: false,
            resolver_changed: false,
            age: Duration::ZERO,
        }
        .decide()
    }

    #[test]
    fn id_from_another_server_is_checked_until_an_account_confirms_it() {
        let resolution =
            from_value(json!({"target": "db", "where": {"e": "email"}, "yields": {"id": "i"}}))
                .unwrap();
        let (own, without_address) = (json!({"id": "7", "email": "a"}), json!({"id": "9"}));
        for (named, expected) in [
            (json!([without_address]), (true, false)),
            (json!([without_address, own]), (false, false)),
            (
                json!([without_address, {"id": "7", "email": "b"}]),
                (false, true),
            ),
        ] {
            let decision = Lookup {
                resolution: &resolution,
                targets: &[],
                kind: PrivacyRequestKind::Deletion,
                restricts_processing: false,
                earlier_deletion: None,
                submitted: from_value(json!({"email": "a"})).unwrap(),
                found: &FoundAccounts {
                    named: from_value(named).unwrap(),
                    ..FoundAccounts::default()
                },
                earlier_candidates: from_value(json!([own, without_address])).unwrap(),
                selection: Some(vec![1]),
                was_shared: false,
                was_contradictory: true,
                resolver_changed: true,
                age: Duration::ZERO,
            }
            .decide();
            assert_eq!(
                (
                    decision.has_unconfirmed_id,
                    decision.summary.awaits_selection
                ),
                expected
            );
        }
    }

    fn yielding_two() -> Value {
        json!({"target": "db", "where": {"e": "email"}, "yields": {"id": "i", "shop": "s"}})
    }

    #[test]
    fn supplied_identifier_selects_account_unless_no_match_has_it() {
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
        assert!(!unknown.has("id") && !unknown.has("shop") && !unknown.has("email"));
    }

    #[test]
    fn request_waits_unless_all_of_its_identifiers_lead_to_one_account() {
        let (a, b) = (
            json!({"id": "7", "email": "a"}),
            json!({"id": "9", "email": "b"}),
        );
        let mut moved = found(json!([a]), json!([]));
        let resolution = from_value(yielding_two()).unwrap();
        moved.merge(
            found(json!([]), json!([{"id": "7", "email": "b"}])),
            &resolution,
        );
        for (submitted, found, waits) in [
            (a.clone(), found(json!([]), json!([{"id": "7"}])), true),
            (
                json!({"id": "7", "email": ["a", "b"]}),
                found(json!([a, b]), json!([])),
                true,
            ),
            (
                json!({"id": "7", "email": ["a", "b"]}),
                found(json!([a]), json!([])),
                false,
            ),
            (json!({"email": "a"}), moved.clone(), true),
            (a, moved, false),
        ] {
            let decision = decide_with(
                yielding_two(),
                &[json!({"i": "id"})],
                submitted.clone(),
                &found,
                None,
            );
            assert_eq!(decision.summary.awaits_selection, waits, "{submitted}");
        }
    }

    #[test]
    fn request_without_an_account_waits_only_if_the_workflow_asks_for_a_review() {
        for (action, waits) in [
            (json!(null), false),
            (json!("Proceed"), false),
            (json!("Review"), true),
        ] {
            let mut resolution = yielding_two();
            resolution["ifNoAccount"] = action;
            let decision = decide(
                resolution,
                &[json!({"e": "email"})],
                json!({"email": "a"}),
                json!([]),
                None,
            );
            assert_eq!(decision.summary.awaits_selection, waits);
        }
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
