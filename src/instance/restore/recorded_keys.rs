//! Adapts a replay to the addresses that data subjects had at the recovery target. The journal has the
//! address at the time of the erasure, which in the backup may be nobody's or another person's, and the
//! keys of the erased rows, which show whose it was.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;

use super::schema::{RestoredTables, apply_renames, prune_rules, split_name};
use domicile_api::privacy_data_store::TableAccess;
use domicile_api::rights_targets::{Resolution, TableErasure};
use domicile_backup::erasure_journal::ErasureJournalEntry;
use domicile_erasure::Connector;
use domicile_erasure::account_search::AccountTable;
use domicile_erasure::resolution::lookup_rules;
use domicile_requests::identifier_scheme::is_id_name;
use domicile_requests::model::Identifiers;
use domicile_requests::resolution::{AccountSearch, FoundAccounts, account_key};

/// A table that maps addresses to keys, as a rule for each.
struct AddressTable {
    by_address: TableErasure,
    by_key: TableErasure,
    /// Whether this is the table of `spec.resolve`. Its rules are not erasure rules.
    is_lookup: bool,
}

impl AddressTable {
    /// Returns whether an address belongs to one person in this table.
    fn has_accounts(&self, tables: &RestoredTables) -> bool {
        let restored = tables.get(&split_name(&self.by_address.table));
        let is_unique =
            |column: &String| restored.is_some_and(|t| t.unique_columns.contains(column));
        self.is_lookup || self.by_address.columns.keys().any(is_unique)
    }
}

/// The tables in which the entries of one group have keys, by their names in the backup.
pub struct RecordedKeys(Vec<AddressTable>);

/// What the backup shows about one of a data subject's addresses.
#[derive(Default)]
struct Ownership {
    /// The account table has the address for someone else.
    is_refuted: bool,
    /// Some table has the address for other rows, and another one for the subject's, or the subject had no
    /// account.
    is_doubted: bool,
    is_confirmed: bool,
    /// The addresses that only the subject's account had.
    former: Identifiers,
}

impl Ownership {
    fn record(
        &mut self,
        found: &FoundAccounts,
        is_own: impl Fn(&Identifiers) -> bool,
        is_account_table: bool,
    ) {
        let (has_own, has_other) = (
            found.matches.iter().any(&is_own),
            !found.matches.iter().all(&is_own),
        );
        self.is_refuted |= has_other && is_account_table;
        // Otherwise the other rows may be the subject's own, which the application has deleted since.
        self.is_doubted |= has_other && !has_own && !found.named.is_empty();
        self.is_confirmed |= has_own;
        for (address, holders) in found.holders.iter().filter(|_| is_account_table) {
            if holders.iter().all(&is_own) {
                self.former.merge(address);
            }
        }
    }

    fn apply(&self, name: &str, subject: &mut Identifiers) {
        if self.is_refuted || self.is_doubted && !self.is_confirmed {
            *subject = subject.only(|other| other != name);
        }
        subject.merge(&self.former);
    }
}

impl RecordedKeys {
    #[must_use]
    pub fn new(entry: &ErasureJournalEntry, renamed: &BTreeMap<String, String>) -> Self {
        let keyed = entry.key_rules.iter().filter_map(|(index, by_key)| {
            Some(([entry.rules.get(*index)?.clone(), by_key.clone()], false))
        });
        let lookup = entry
            .resolution
            .iter()
            .map(|resolution| (lookup_rules(resolution), true));
        let tables = keyed.chain(lookup).filter_map(|(rules, is_lookup)| {
            let [by_address, by_key] = apply_renames(rules.into(), renamed).try_into().ok()?;
            Some(AddressTable {
                by_address,
                by_key,
                is_lookup,
            })
        });
        Self(tables.collect())
    }

    /// Returns the privilege to read the table of `spec.resolve`, which no rule may name.
    #[must_use]
    pub fn account_table(&self) -> Option<TableAccess> {
        let table = self
            .0
            .iter()
            .find(|table| table.is_lookup)?
            .by_key
            .table
            .clone();
        Some(TableAccess {
            table,
            ..TableAccess::default()
        })
    }

    /// Returns the tables that `rules` search by a value that may have been different in the backup,
    /// and for which neither keys nor an account table make up. `subjects` maps the journal's identifiers to those in the backup.
    #[must_use]
    pub fn unkeyed_tables(
        &self,
        rules: &[TableErasure],
        subjects: &BTreeMap<Identifiers, Identifiers>,
        tables: &RestoredTables,
    ) -> Vec<String> {
        let ids = rules
            .iter()
            .flat_map(|rule| &rule.columns)
            .filter(|(column, _)| is_id_name(column));
        let accounts = self.0.iter().filter(|table| table.has_accounts(tables));
        let traced =
            accounts.flat_map(|table| table.by_address.columns.iter().chain(&table.by_key.columns));
        let mut reliable = BTreeSet::from_iter(ids.chain(traced).map(|(_, name)| name));
        reliable.retain(|name| {
            subjects
                .iter()
                .all(|(journaled, in_backup)| in_backup.has(name) || !journaled.has(name))
        });
        let unkeyed = rules.iter().filter(|rule| {
            rule.columns.values().any(|name| !reliable.contains(name))
                && self
                    .0
                    .iter()
                    .all(|keyed| keyed.is_lookup || keyed.by_key.table != rule.table)
        });
        unkeyed.map(|rule| rule.table.clone()).collect()
    }

    /// Adds the rules that select rows by key, and maps each subject to its identifiers in the backup.
    pub async fn adapt(
        &self,
        reader: &dyn Connector,
        tables: &RestoredTables,
        mut rules: Vec<TableErasure>,
        subjects: BTreeSet<Identifiers>,
    ) -> anyhow::Result<(Vec<TableErasure>, BTreeMap<Identifiers, Identifiers>)> {
        let fit = |rule: &TableErasure| prune_rules(vec![rule.clone()], tables).pop();
        let searches = subjects.iter().cloned().map(|submitted| AccountSearch {
            submitted,
            known: Vec::new(),
        });
        let mut searches = Vec::from_iter(searches);
        let mut ownerships = BTreeMap::<(usize, String), Ownership>::new();
        for table in &self.0 {
            let Some(by_key) = fit(&table.by_key) else {
                continue;
            };
            if !table.is_lookup && !rules.contains(&by_key) {
                rules.push(by_key);
            }
            let Some(by_address) = fit(&table.by_address)
                .filter(|rule| rule.only.is_empty() && rule.json_path.is_none())
            else {
                continue;
            };
            let is_account_table = table.has_accounts(tables);
            let resolution = Resolution {
                table: Some(by_address.table),
                columns: by_address.columns,
                compare: by_address.compare,
                yields: table
                    .by_key
                    .columns
                    .iter()
                    .map(|(column, name)| (name.clone(), column.clone()))
                    .collect(),
                ..Resolution::default()
            };
            let accounts = AccountTable::new(reader, &resolution, &rules);
            let Some(name) = accounts.address_name() else {
                continue;
            };
            let has_key =
                |search: &AccountSearch| !account_key(&resolution, &search.submitted).is_empty();
            // The lookup found no account for a subject without a key. If the backup has one, and no rule
            // erases it by the address, it stays, and so must the rows under its address.
            let uses = |rule: &TableErasure, name: &String| {
                rule.columns.values().any(|other| other == name)
            };
            let checks_guests = table.is_lookup
                && rules
                    .iter()
                    .any(|rule| resolution.yields.keys().any(|id| uses(rule, id)))
                && !rules.iter().any(|rule| {
                    split_name(&rule.table) == split_name(&table.by_key.table) && uses(rule, name)
                });
            let is_checked = |search: &AccountSearch| {
                search.submitted.has(name) && (has_key(search) || checks_guests)
            };
            let (indexes, known): (Vec<usize>, Vec<AccountSearch>) = searches
                .iter()
                .cloned()
                .enumerate()
                .filter(|(_, s)| is_checked(s))
                .unzip();
            let results = accounts
                .search(&known)
                .await
                .context("failed to look up the erased accounts in the backup")?;
            // A lookup fails only for a stored value that no rule could match.
            for ((index, search), found) in indexes.into_iter().zip(&known).zip(results) {
                let is_own = |account: &Identifiers| {
                    let key = account_key(&resolution, account);
                    key.iter().any(|(name, value)| {
                        search.submitted.values(name).iter().any(|v| v == value)
                    })
                };
                let ownership = ownerships.entry((index, name.clone())).or_default();
                let found = found.unwrap_or_default();
                match has_key(search) {
                    true => ownership.record(&found, is_own, is_account_table),
                    false => ownership.is_doubted |= !found.matches.is_empty(),
                }
            }
        }
        for ((index, name), ownership) in ownerships {
            if let Some(search) = searches.get_mut(index) {
                ownership.apply(&name, &mut search.submitted);
            }
        }
        let adapted = searches.into_iter().map(|search| search.submitted);
        Ok((rules, subjects.into_iter().zip(adapted).collect()))
    }
}
