//! Finds the table of data subjects, and the columns that identify exactly one of its rows.

use std::collections::{BTreeMap, BTreeSet};

use super::{DraftError, MAX_KEY_COLUMNS};
use crate::schema::{Column, Schema, Table, TypeClass, is_valid_name};
use crate::secret_names::split_words;
use crate::table_name_matching::is_generic;
use domicile_api::rights_targets::TableErasure;
use domicile_api::schema_pattern::SchemaPattern;
use domicile_api::table_name;

const MAX_SUGGESTIONS: usize = 5;
/// The CRD's limit on the name of an identifier.
const MAX_IDENTIFIER_LENGTH: usize = 32;

pub struct SubjectTable<'a> {
    pub table: &'a Table,
    /// The identifying columns, each with the name of its identifier.
    pub key: BTreeMap<String, String>,
}

impl<'a> SubjectTable<'a> {
    pub fn find(
        schema: &'a Schema,
        name: Option<&str>,
        existing: &[TableErasure],
    ) -> Result<Self, DraftError> {
        let table = name.and_then(|name| schema.find_table(name));
        let table = table.ok_or_else(|| unknown_table_error(schema, name))?;
        if !is_valid_name(&table.name) {
            return Err(DraftError(format!(
                "the name of table {} has a character that rules do not allow. Rename the table",
                table.name
            )));
        } else if let Some(rule) = existing.iter().find(|rule| {
            !rule.columns.is_empty()
                && schema
                    .find_table(&rule.table)
                    .is_some_and(|t| t.oid == table.oid)
        }) {
            return Ok(Self {
                table,
                key: rule.columns.clone(),
            });
        }
        let columns = find_key(schema, table)?;
        let mut key = BTreeMap::new();
        for (index, column) in columns.iter().enumerate() {
            let name = name_identifier(table, column, columns.len() == 1);
            let name = name.filter(|name| key.values().all(|other| other != name));
            key.insert(
                column.name.clone(),
                name.unwrap_or_else(|| format!("subjectId{}", index + 1)),
            );
        }
        Ok(Self { table, key })
    }
}

fn unknown_table_error(schema: &Schema, name: Option<&str>) -> DraftError {
    if schema.tables.is_empty() {
        return DraftError("the database has no tables. Check the database name, and run the application's migrations first".into());
    }
    let tables = schema.tables.iter();
    let mut likely: Vec<&Table> = tables
        .filter(|t| t.holds_people() || t.columns.iter().any(Column::is_email))
        .collect();
    likely.sort_by_cached_key(|table| (!table.holds_people(), table.name.len()));
    let likely: Vec<&str> = likely
        .iter()
        .take(MAX_SUGGESTIONS)
        .map(|t| t.name.as_str())
        .collect();
    let cause = match name {
        Some(name) => format!(
            "there is no table {name} (names are case-sensitive, and views and partitions do not count)"
        ),
        None => "the table of data subjects is not specified".into(),
    };
    let hint = match likely.is_empty() {
        true => String::new(),
        false => format!(". Likely tables: {}", likely.join(", ")),
    };
    DraftError(format!(
        "{cause}. Set --subject to the table that has one row for each data subject{hint}"
    ))
}

fn find_key<'a>(schema: &Schema, table: &'a Table) -> Result<Vec<&'a Column>, DraftError> {
    let has_tenants = SchemaPattern::split(&table.name).is_some();
    let is_generated_id = |column: &&Column| {
        let mut keys = schema.keys.iter();
        (column.class() == TypeClass::Uuid && is_generic(&column.name))
            || keys.any(|key| key.table == table.oid && key.auto_increment.contains(&column.name))
    };
    let mut primary: Vec<&Column> = table
        .primary_key
        .iter()
        .filter_map(|name| table.column(name))
        .collect();
    // Partitioning by time forces the time into the primary key, although the ID is unique.
    if primary.iter().any(is_generated_id) {
        primary.retain(|column| column.class() != TypeClass::Time);
    }
    let is_usable = |column: &&Column| {
        let is_global = column.class() == TypeClass::Uuid || column.is_email();
        column.is_matchable() && is_valid_name(&column.name) && (is_global || !has_tenants)
    };
    let unique = table.columns.iter().filter(|c| c.unique && !c.is_secret());
    let mut keys = std::iter::once(primary).chain(unique.map(|column| vec![column]));
    let key =
        keys.find(|key| (1..=MAX_KEY_COLUMNS).contains(&key.len()) && key.iter().all(is_usable));
    key.ok_or_else(|| {
        let required = match has_tenants {
            true => "unique UUID or email column, and other IDs can repeat across tenants",
            false => "primary key or unique column of an integer, UUID or text type",
        };
        DraftError(format!(
            "{} has no {required}. Add one, or set --subject to another table",
            table.name
        ))
    })
}

/// Returns a name such as `userId`, unless the CRD would reject it.
fn name_identifier(table: &Table, column: &Column, is_whole_key: bool) -> Option<String> {
    let name = if column.is_email() {
        "email".into()
    } else if is_whole_key || is_generic(&column.name) {
        format!("{}Id", table.noun())
    } else {
        split_words(&column.name)
            .into_iter()
            .reduce(|name, word| name + &capitalize(&word))?
    };
    let is_valid = name.len() <= MAX_IDENTIFIER_LENGTH
        && name.is_ascii()
        && name.starts_with(|c: char| c.is_ascii_lowercase());
    is_valid.then_some(name)
}

pub fn capitalize(word: &str) -> String {
    let first = word.chars().take(1).flat_map(char::to_uppercase);
    first.chain(word.chars().skip(1)).collect()
}

/// Replaces the schemas that match `pattern` with one schema that has the pattern as its name.
/// Fails if they differ, because a rule that is safe in one tenant could then cascade in another.
pub fn collapse_tenants(schema: &Schema, pattern: SchemaPattern<'_>) -> Result<Schema, DraftError> {
    let mut collapsed = schema.clone();
    let mut tenant_of = BTreeMap::new();
    for table in collapsed
        .tables
        .iter_mut()
        .filter(|t| pattern.matches(&t.schema))
    {
        tenant_of.insert(
            table.oid,
            std::mem::replace(&mut table.schema, pattern.as_str().into()),
        );
        table.name = table_name::join("", pattern.as_str(), &table.bare_name);
    }
    let tables = collapsed.tables_by_oid();
    let mut definitions: BTreeMap<&String, BTreeSet<(&String, String)>> = BTreeMap::new();
    let mut record = |oid: u32, definition: String| {
        if let Some((tenant, table)) = tenant_of.get(&oid).zip(tables.get(&oid)) {
            definitions
                .entry(tenant)
                .or_default()
                .insert((&table.bare_name, definition));
        }
    };
    for table in &collapsed.tables {
        let columns = BTreeSet::from_iter(&table.columns);
        record(
            table.oid,
            format!(
                "{:?}",
                (columns, &table.primary_key, table.has_delete_trigger)
            ),
        );
    }
    for key in &schema.keys {
        if let Some((parent, referenced)) = &key.refers_to {
            let ends = [key.table, *parent];
            let names = ends.map(|oid| tables.get(&oid).map(|table| &table.name));
            for oid in ends {
                record(
                    oid,
                    format!("{:?}", (names, &key.columns, referenced, key.on_delete)),
                );
            }
        }
    }
    let Some((first, expected)) = definitions.pop_first() else {
        return Ok(schema.clone());
    };
    for (tenant, actual) in &definitions {
        if let Some((table, _)) = expected.symmetric_difference(actual).next() {
            return Err(DraftError(format!(
                "schemas {first} and {tenant} differ in table {table}. Migrate all tenants to the same version, or set --subject to the \
                 table of one tenant"
            )));
        }
    }
    collapsed.tables.retain(|table| {
        tenant_of
            .get(&table.oid)
            .is_none_or(|tenant| tenant == first)
    });
    collapsed.sort_tables();
    Ok(collapsed)
}
