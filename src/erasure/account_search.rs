//! Finds the accounts of data subjects in both directions: by the submitted address, and by an ID. The
//! second reveals an ID that belongs to someone else, and an address that has changed.
//!
//! Workers use this for `spec.resolve`, and restores to learn whose an address was in a backup.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_targets::{Resolution, TableErasure};
use domicile_api::table_name;
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::details::AccountDetails;
use domicile_requests::resolution::{AccountSearch, FoundAccounts, account_key, share_value};
use domicile_shared::target_error::TargetError;

use crate::connector::{Connector, Subject, SubjectResults};

pub struct AccountTable<'a> {
    connector: &'a dyn Connector,
    resolution: &'a Resolution,
    /// The identifiers in `where` that an ID needs in order to be unique, such as a tenant.
    qualifiers: BTreeSet<&'a String>,
}

impl<'a> AccountTable<'a> {
    /// `rules` are the erasure rules of the connector's target.
    #[must_use]
    pub fn new(
        connector: &'a dyn Connector,
        resolution: &'a Resolution,
        rules: &[TableErasure],
    ) -> Self {
        let name = |table: &str| table_name::split(table).1;
        let qualifies = |identifier: &&String| {
            rules.iter().any(|rule| {
                resolution.table.as_deref().map(name) == Some(name(&rule.table))
                    && rule
                        .columns
                        .values()
                        .any(|n| resolution.yields.contains_key(n))
                    && rule.columns.values().any(|n| n == *identifier)
            })
        };
        let qualifiers = resolution.columns.values().filter(qualifies).collect();
        Self {
            connector,
            resolution,
            qualifiers,
        }
    }

    /// Returns the identifier that holds the address. With several, the values of two addresses could
    /// combine into a third person's.
    #[must_use]
    pub fn address_name(&self) -> Option<&'a String> {
        let mut names = self
            .resolution
            .columns
            .values()
            .filter(|name| !self.qualifiers.contains(name));
        names.next().filter(|_| names.next().is_none())
    }

    pub async fn search(
        &self,
        searches: &[AccountSearch],
    ) -> Result<SubjectResults<FoundAccounts>, TargetError> {
        let submitted = Vec::from_iter(searches.iter().map(|search| search.submitted.clone()));
        let matches = self
            .query(self.resolution.columns.clone(), &submitted)
            .await?;
        let mut results =
            Vec::from_iter(matches.into_iter().zip(searches).map(|(matches, search)| {
                let is_by_id = !search.known.is_empty() && search.submitted.is_empty();
                Ok(FoundAccounts {
                    matches: if is_by_id { Vec::new() } else { matches? },
                    ..FoundAccounts::default()
                })
            }));
        // A webhook searches only by the address.
        if self.resolution.table.is_some() {
            self.add_named(searches, &mut results).await?;
            self.add_holders(searches, &mut results).await?;
        }
        Ok(results)
    }

    /// Reads the `displayColumns` of the accounts that have no details yet. The query is separate
    /// from the search, so that the values cannot affect which accounts are found.
    pub async fn add_details(
        &self,
        results: &mut SubjectResults<FoundAccounts>,
    ) -> Result<(), TargetError> {
        if self.resolution.display_columns.is_empty() {
            return Ok(());
        }
        let mut by_columns = BTreeMap::<_, Vec<(usize, Identifiers)>>::new();
        for (index, found) in results.iter().enumerate() {
            let Ok(found) = found else { continue };
            for account in found.matches.iter().chain(&found.named) {
                if !found.details.contains_key(&self.key(account)) {
                    let accounts = by_columns.entry(self.columns_of(account)).or_default();
                    accounts.push((index, account.clone()));
                }
            }
        }
        for (columns, accounts) in by_columns {
            let subjects = Vec::from_iter(
                accounts
                    .iter()
                    .map(|(_, identifiers)| Subject { identifiers }),
            );
            let query = self.lookup_by(columns);
            let rows = self.connector.resolve(&query, &subjects).await?;
            for ((index, _), rows) in accounts.iter().zip(rows) {
                if let (Some(Ok(found)), Ok(rows)) = (results.get_mut(*index), rows) {
                    found.details.extend(rows.iter().map(AccountDetails::split));
                }
            }
        }
        Ok(())
    }

    /// Returns the columns that hold these identifiers, in the form of `where`.
    fn columns_of(&self, identifiers: &Identifiers) -> BTreeMap<String, String> {
        let mut columns = self.resolution.columns.clone();
        let yielded = self.resolution.yields.iter();
        columns.extend(yielded.map(|(name, column)| (column.clone(), name.clone())));
        columns.retain(|_, name| identifiers.has(name));
        columns
    }

    fn lookup_by(&self, columns: BTreeMap<String, String>) -> Resolution {
        let mut query = Resolution {
            columns,
            ..self.resolution.clone()
        };
        query
            .compare
            .retain(|comparison| query.columns.contains_key(&comparison.column));
        query
    }

    fn key(&self, account: &Identifiers) -> Identifiers {
        account_key(self.resolution, account)
    }

    fn with_qualifiers(&self, mut identifiers: Identifiers, search: &AccountSearch) -> Identifiers {
        identifiers.merge(
            &search
                .submitted
                .only(|name| self.qualifiers.iter().any(|q| *q == name)),
        );
        identifiers
    }

    /// Returns the submitted or known IDs that no account with the address has.
    fn unmatched_keys(&self, search: &AccountSearch, matches: &[Identifiers]) -> Vec<Identifiers> {
        let is_matched = |(name, value): (&str, &str)| {
            matches
                .iter()
                .any(|m| m.values(name).iter().any(|v| v == value))
        };
        let accounts = search
            .known
            .iter()
            .chain(search.known.is_empty().then_some(&search.submitted));
        let keys = accounts.map(|account| self.key(account));
        keys.filter(|key| !key.iter().all(is_matched)).collect()
    }

    async fn add_named(
        &self,
        searches: &[AccountSearch],
        results: &mut SubjectResults<FoundAccounts>,
    ) -> Result<(), TargetError> {
        let mut by_columns =
            BTreeMap::<BTreeMap<String, String>, (Vec<usize>, Vec<Identifiers>)>::new();
        for (index, (search, found)) in searches.iter().zip(&*results).enumerate() {
            for key in found
                .iter()
                .flat_map(|found| self.unmatched_keys(search, &found.matches))
            {
                let key = self.with_qualifiers(key, search);
                let (indexes, keys) = by_columns.entry(self.columns_of(&key)).or_default();
                indexes.push(index);
                keys.push(key);
            }
        }
        for (columns, (indexes, keys)) in by_columns {
            let accounts = self.query(columns, &keys).await?;
            for ((index, key), accounts) in indexes.into_iter().zip(&keys).zip(accounts) {
                let (Some(search), Some(result)) = (searches.get(index), results.get_mut(index))
                else {
                    continue;
                };
                match (accounts, result) {
                    // More accounts than values mean that the key is no ID, but for example a tenant.
                    (Ok(accounts), Ok(found)) if accounts.len() <= self.key(key).iter().count() => {
                        for account in accounts {
                            self.classify(account, search, found);
                        }
                    }
                    (Err(error), result) => *result = Err(error),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Adds an account that was found by its ID. Its address may differ only in case.
    fn classify(&self, account: Identifiers, search: &AccountSearch, found: &mut FoundAccounts) {
        if found
            .matches
            .iter()
            .chain(&found.named)
            .any(|other| self.key(other) == self.key(&account))
        {
            return;
        }
        match self
            .resolution
            .columns
            .values()
            .all(|name| share_value(&account, &search.submitted, name))
        {
            true => found.matches.push(account),
            false => found.named.push(account),
        }
    }

    async fn add_holders(
        &self,
        searches: &[AccountSearch],
        results: &mut SubjectResults<FoundAccounts>,
    ) -> Result<(), TargetError> {
        let Some(name) = self.address_name() else {
            return Ok(());
        };
        let (mut indexes, mut addresses) = (Vec::new(), Vec::new());
        for (index, (search, found)) in searches.iter().zip(&*results).enumerate() {
            let accounts = found
                .iter()
                .flat_map(|found| found.named.iter().chain(&search.known));
            for value in BTreeSet::from_iter(accounts.flat_map(|account| account.values(name))) {
                let address = Identifiers::from_iter([(name, value)]);
                if !share_value(&address, &search.submitted, name) {
                    indexes.push(index);
                    addresses.push(self.with_qualifiers(address, search));
                }
            }
        }
        let holders = self
            .query(self.resolution.columns.clone(), &addresses)
            .await?;
        for ((index, address), holders) in indexes.into_iter().zip(addresses).zip(holders) {
            match (holders, results.get_mut(index)) {
                (Ok(holders), Some(Ok(found))) => {
                    found.holders.push((address.only(|n| n == name), holders));
                }
                (Err(error), Some(result)) => *result = Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the accounts in which `columns` match each of `subjects`, with their stored addresses.
    async fn query(
        &self,
        columns: BTreeMap<String, String>,
        subjects: &[Identifiers],
    ) -> Result<SubjectResults<Vec<Identifiers>>, TargetError> {
        if subjects.is_empty() {
            return Ok(Vec::new());
        }
        let mut query = self.lookup_by(columns);
        query.display_columns.clear();
        for (column, name) in self
            .resolution
            .columns
            .iter()
            .filter(|_| self.resolution.table.is_some())
        {
            query
                .yields
                .entry(name.clone())
                .or_insert_with(|| column.clone());
        }
        let subjects = Vec::from_iter(subjects.iter().map(|identifiers| Subject { identifiers }));
        let results = self.connector.resolve(&query, &subjects).await?;
        Ok(Vec::from_iter(
            results.into_iter().map(|rows| Ok(self.merge_rows(rows?))),
        ))
    }

    /// Merges the rows of each account, which can have several addresses.
    fn merge_rows(&self, rows: Vec<Identifiers>) -> Vec<Identifiers> {
        let mut accounts = BTreeMap::<Identifiers, Identifiers>::new();
        for row in rows {
            accounts.entry(self.key(&row)).or_default().merge(&row);
        }
        accounts.remove(&Identifiers::default());
        accounts.into_values().collect()
    }
}
