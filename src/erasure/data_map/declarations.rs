//! Looks up the entries of a data map by table and column.

use std::collections::BTreeMap;

use crate::schema::{Schema, Table};
use domicile_api::rights_targets::{DataMapEntry, SubjectData};
use domicile_api::schema_pattern::{SchemaPattern, matches_wildcards};
use domicile_api::table_name::split_or;

/// The entries that apply to each table, the most specific first.
pub struct Declarations<'a>(BTreeMap<u32, Vec<&'a DataMapEntry>>);

/// Returns whether an entry declares a family of tables, as opposed to one table of every tenant.
pub fn has_wildcard(entry: &DataMapEntry) -> bool {
    !entry.table.ends_with('"') && split_or("", &entry.table).1.contains('*')
}

impl<'a> Declarations<'a> {
    pub fn new(schema: &Schema, entries: &'a [DataMapEntry]) -> Self {
        let mut entries = Vec::from_iter(entries);
        // Of two entries that contradict each other, the one that admits data counts.
        entries.sort_by_key(|entry| (has_wildcard(entry), entry.subject_data == SubjectData::None));
        let mut by_table: BTreeMap<u32, Vec<_>> = BTreeMap::new();
        for entry in entries {
            let (schema_name, name) = split_or(&schema.default_schema, &entry.table);
            let (pattern, is_family) = (SchemaPattern::split(&entry.table), has_wildcard(entry));
            let matches = |table: &&Table| {
                (table.bare_name == name || is_family && matches_wildcards(&name, &table.bare_name))
                    && pattern.map_or(table.schema == schema_name, |(pattern, _)| {
                        pattern.matches(&table.schema)
                    })
            };
            for table in schema.tables.iter().filter(matches) {
                for oid in table.descendants.iter().chain([&table.oid]) {
                    by_table.entry(*oid).or_default().push(entry);
                }
            }
        }
        Self(by_table)
    }

    pub fn entries(&self, table: &Table) -> impl Iterator<Item = &'a DataMapEntry> {
        self.0.get(&table.oid).into_iter().flatten().copied()
    }

    /// Returns the entry for the rows that no rule selects.
    pub fn of_table(&self, table: &Table) -> Option<&'a DataMapEntry> {
        self.entries(table).find(|entry| entry.columns.is_empty())
    }

    /// Returns the entry for a column. An entry for the whole table counts only if it admits data, so that
    /// it cannot hide a column or a foreign key that a migration adds.
    pub fn of_column(&self, table: &Table, column: &String) -> Option<&'a DataMapEntry> {
        let named = self
            .entries(table)
            .find(|entry| entry.columns.contains(column));
        named.or_else(|| {
            self.of_table(table)
                .filter(|entry| entry.subject_data != SubjectData::None)
        })
    }
}
