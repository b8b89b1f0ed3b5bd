//! Stops an erasure or an export whose identifiers select several accounts where no lookup has let staff
//! choose: in a further SQL target, in the tenants of a schema pattern, by an ID that is not unique, or in a table
//! that has no row for each account.

use std::collections::{BTreeMap, BTreeSet};

use super::mismatch::RulePair;
use super::{
    account_table, identifying_columns, is_account_key, is_unique_search, searching_rules,
};
use crate::connector::{Connector, Subject};
use crate::reach::Reach;
use crate::schema::{Column, Table, TypeClass};
use domicile_api::rights_targets::{Resolution, TableErasure};
use domicile_requests::identifier_variants::normalize;
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::SEVERAL_ACCOUNTS;
use domicile_requests::workflow_file::Workflow;
use domicile_shared::target_error::{FailureReason, TargetError};

/// How the rules of a SQL target search its table of accounts. Empty for any other target.
#[derive(Debug, Default)]
pub struct AccountRules {
    /// The table's name, with its schema pattern if it has one.
    table: String,
    has_pattern: bool,
    searches: Vec<Search>,
    /// The pairs of rules, for any table, whose identifiers `searches` do not compare.
    pairs: Vec<RulePair>,
}

/// One rule for one table, as a query for the primary keys of its rows.
#[derive(Debug)]
struct Search {
    query: Resolution,
    is_unique: bool,
    /// Whether a value means the same person in every tenant, as an address or a UUID does.
    is_global: bool,
}

/// What the searches found for one data subject in one table.
#[derive(Default)]
struct Selection {
    accounts: BTreeSet<Identifiers>,
    /// The number of accounts that the request names one by one, such as by two IDs.
    named: usize,
    is_global: bool,
}

impl Search {
    fn new(table: &Table, rule: &TableErasure) -> Option<Self> {
        let key = identifying_columns(table, &table.primary_key);
        let is_matchable = |name: &&String| table.column(name).is_some_and(Column::is_matchable);
        // The query has no filter, so it would find the ID in the tenants that `only` excludes.
        let filters_by_key = key.iter().any(|name| rule.only.contains_key(*name));
        if key.is_empty() || filters_by_key || !key.iter().all(is_matchable) {
            return None;
        }
        let searched = || rule.columns.keys().filter_map(|name| table.column(name));
        Some(Self {
            is_unique: is_unique_search(table, rule),
            is_global: searched().any(|column| {
                column.is_email() || column.is_phone() || column.class() == TypeClass::Uuid
            }),
            query: Resolution {
                table: Some(rule.table.clone()),
                columns: rule.columns.clone(),
                compare: rule.compare.clone(),
                yields: key.iter().map(|c| ((*c).clone(), (*c).clone())).collect(),
                ..Resolution::default()
            },
        })
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.query.columns.values()
    }
}

impl Selection {
    fn add(&mut self, search: &Search, identifiers: &Identifiers, accounts: Vec<Identifiers>) {
        let count_values = |name: &String| {
            let values = identifiers
                .values(name)
                .iter()
                .map(|value| normalize(value));
            values.collect::<BTreeSet<_>>().len()
        };
        let values = search.names().map(count_values).max().unwrap_or_default();
        self.named = self.named.max(values.min(accounts.len()));
        self.is_global |= search.is_global;
        self.accounts.extend(accounts);
    }
}

/// Takes a data subject's selections in the tables where it has accounts.
fn is_ambiguous(selections: &BTreeMap<&Option<String>, Selection>) -> bool {
    let spans_tenants = selections.len() > 1;
    let is_ambiguous = |s: &Selection| s.accounts.len() > s.named || spans_tenants && !s.is_global;
    selections.values().any(is_ambiguous)
}

impl AccountRules {
    pub(crate) fn new(reach: &Reach<'_>) -> Self {
        let mut pairs = RulePair::find_all(reach);
        let has_accounts = |table: &&Table| {
            let rules = searching_rules(reach, table);
            table.holds_people() || rules.iter().any(|rule| is_account_key(reach, table, rule))
        };
        let Some(accounts) = account_table(reach).filter(has_accounts) else {
            return Self {
                pairs,
                ..Self::default()
            };
        };
        let name = reach.name(accounts);
        let mut searches: Vec<Search> = Vec::new();
        for table in reach.schema.tables.iter().filter(|t| reach.name(t) == name) {
            let rules = searching_rules(reach, table).into_iter();
            searches.extend(rules.filter_map(|rule| Search::new(table, rule)));
        }
        let searched = BTreeSet::from_iter(searches.iter().flat_map(Search::names));
        pairs.retain(|pair| !pair.names().all(|name| searched.contains(name)));
        Self {
            pairs,
            has_pattern: name != accounts.name,
            table: name,
            searches,
        }
    }

    /// Returns the positions of the searches to run for a request, whose lookup has checked the identifiers
    /// in `looked_up`. Most requests need none.
    fn select_searches(
        &self,
        identifiers: &Identifiers,
        looked_up: &BTreeSet<&String>,
    ) -> Vec<usize> {
        let applies = |search: &Search| {
            search.names().all(|name| identifiers.has(name))
                && search.names().all(|name| !looked_up.contains(name))
        };
        let searches = self.searches.iter().enumerate();
        let searches: Vec<(usize, &Search)> = searches.filter(|(_, s)| applies(s)).collect();
        match searches[..] {
            [(_, search)] if search.is_unique => Vec::new(),
            _ => searches.iter().map(|(position, _)| *position).collect(),
        }
    }
}

/// Checks the requests of a workflow at one target.
#[derive(Clone, Copy)]
pub struct AccountGuard<'a> {
    pub rules: &'a AccountRules,
    pub workflow: &'a Workflow,
    pub target: &'a str,
}

impl AccountGuard<'_> {
    /// Returns an error for each data subject whose identifiers select several accounts.
    pub async fn check(
        self,
        connector: &dyn Connector,
        subjects: &[Subject<'_>],
    ) -> Result<Vec<Option<TargetError>>, TargetError> {
        let mut errors = self.count_accounts(connector, subjects).await?;
        for pair in &self.rules.pairs {
            if self.is_accepted(&pair.table) || self.is_resolved(pair) {
                continue;
            }
            let (mut indexes, mut batch) = (Vec::new(), Vec::new());
            for (index, subject) in subjects.iter().enumerate() {
                if pair.applies_to(subject.identifiers) {
                    indexes.push(index);
                    batch.push(*subject);
                }
            }
            if batch.is_empty() {
                continue;
            }
            let mismatches = pair.find_mismatches(connector, &batch).await?;
            for (index, mismatch) in indexes.into_iter().zip(mismatches) {
                match mismatch {
                    Ok(false) => continue,
                    Ok(true) => errors.insert(index, several_accounts_error(&pair.table)),
                    Err(error) => errors.insert(index, error),
                };
            }
        }
        Ok((0..subjects.len())
            .map(|index| errors.remove(&index))
            .collect())
    }

    fn is_accepted(self, table: &str) -> bool {
        let accepted = self.workflow.accepted_omissions_of(self.target);
        accepted.contains(&omission_name(table).as_str())
    }

    /// Returns whether `spec.resolve` has shown that a pair's identifiers are one person's.
    fn is_resolved(self, pair: &RulePair) -> bool {
        self.workflow.resolve.as_ref().is_some_and(|lookup| {
            let known = Vec::from_iter(lookup.columns.values().chain(lookup.yields.keys()));
            pair.names().all(|name| known.contains(&name))
        })
    }

    /// Searches the table of accounts. Returns the errors by the positions of their data subjects.
    async fn count_accounts(
        self,
        connector: &dyn Connector,
        subjects: &[Subject<'_>],
    ) -> Result<BTreeMap<usize, TargetError>, TargetError> {
        let Self {
            rules,
            workflow,
            target,
        } = self;
        if rules.searches.is_empty() || self.is_accepted(&rules.table) {
            return Ok(BTreeMap::new());
        }
        let is_copy = workflow.resolve_copies.iter().any(|name| name == target);
        let lookup = workflow.lookup_scope();
        let lookup =
            lookup.filter(|lookup| !rules.has_pattern && (is_copy || lookup.target == target));
        let mut batches = vec![Vec::new(); rules.searches.len()];
        for (index, subject) in subjects.iter().enumerate() {
            let looked_up = lookup
                .iter()
                .flat_map(|l| l.searched_names(subject.identifiers));
            for search in rules.select_searches(subject.identifiers, &looked_up.collect()) {
                if let Some(batch) = batches.get_mut(search) {
                    batch.push((index, *subject));
                }
            }
        }

        let mut errors = BTreeMap::new();
        let mut selections = BTreeMap::<usize, BTreeMap<_, Selection>>::new();
        for (search, batch) in rules.searches.iter().zip(batches) {
            if batch.is_empty() {
                continue;
            }
            let searched: Vec<Subject<'_>> = batch.iter().map(|(_, subject)| *subject).collect();
            let results = connector.resolve(&search.query, &searched).await?;
            for ((index, subject), result) in batch.into_iter().zip(results) {
                match result {
                    Ok(accounts) if accounts.is_empty() => {}
                    Ok(accounts) => {
                        let selection = selections
                            .entry(index)
                            .or_default()
                            .entry(&search.query.table);
                        selection
                            .or_default()
                            .add(search, subject.identifiers, accounts);
                    }
                    Err(error) => {
                        errors.insert(index, error);
                    }
                }
            }
        }
        for (index, _) in selections.iter().filter(|(_, s)| is_ambiguous(s)) {
            errors.insert(*index, several_accounts_error(&rules.table));
        }
        Ok(errors)
    }
}

fn omission_name(table: &str) -> String {
    format!("{SEVERAL_ACCOUNTS} {table}")
}

fn several_accounts_error(table: &str) -> TargetError {
    let message = format!(
        "the identifiers select several accounts in {table}. If one is mistyped, submit a corrected request and supersede this one. \
         Otherwise, change the other people's accounts so that they no longer match, and retry. If such rows are always the \
         requester's, accept the omission `{}`",
        omission_name(table)
    );
    TargetError::new(FailureReason::Identifier, message)
}
