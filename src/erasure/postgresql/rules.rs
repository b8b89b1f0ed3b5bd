//! Resolves a target's rules against the catalog, and validates the tables, columns and privileges
//! that they need.
//!
//! A rule is rejected if it could erase rows of another data subject, or miss rows that the
//! worker's role cannot see. Performs no I/O.

use postgres_protocol::escape::escape_literal;

use super::catalogue::{Catalogue, ColumnType, Table, in_statement, split};
use super::clearing::{Clear, moving};
use super::comparing::Comparing;
use super::following::{Follow, Referrer, add_joins};
use super::statements::quote;
use super::values::Kind;
use crate::enums::check_enum_label;
use domicile_api::rights_targets::TableErasure;
use domicile_ledger::failure::{TargetError, FailureReason};

/// The length in bytes to which PostgreSQL truncates names.
const LONGEST_NAME: usize = 63;

/// A table rule that has been resolved against the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The table's name, as written in the workflow.
    pub name: String,
    pub schema: String,
    /// The table's name without its schema.
    pub table: String,
    /// The table's OID.
    pub oid: u32,
    /// Whether the table is a materialized view. A view is probed like a table, but its rows
    /// disappear only when it is refreshed.
    pub is_view: bool,
    /// The columns of the rule's `where`. All must match.
    pub columns: Vec<Column>,
    /// The rule's `only` filters. All must match.
    pub only: Vec<Only>,
    /// A row matches only if every join leads to a row of the data subject.
    pub follows: Vec<Follow>,
    /// The columns of foreign keys that must be NULL.
    pub unset_keys: Vec<Vec<String>>,
    /// A row is skipped while another data subject's row refers to it by one of these keys.
    pub referrers: Vec<Referrer>,
    /// Whether the rows belong to other data subjects, and the rule only removes a reference from
    /// them.
    pub clears_reference: bool,
    /// The columns to clear. If empty, the rule deletes the rows.
    pub clears: Vec<Clear>,
}

/// A column that a rule compares with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    /// The name of the identifier that the column must match.
    pub identifier: String,
    pub comparing: Comparing,
}

/// An `only` filter: a constant value that a column must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Only {
    pub column: String,
    /// The value, as a SQL literal.
    value: String,
    /// The equality operator. If unset, the column is compared as text.
    equals: Option<String>,
}

impl Only {
    /// Returns the SQL condition for the table with the given alias.
    #[must_use]
    pub fn condition(&self, row: &str) -> String {
        let column = format!("{row}.{}", quote(&self.column));
        match &self.equals {
            Some(equals) => format!("{column} {equals} {}", self.value),
            None => format!(
                "{column}::pg_catalog.text OPERATOR(pg_catalog.=) {}",
                self.value
            ),
        }
    }
}

/// Resolves a target's rules, in workflow order. Fails if a table or column is missing, cannot be
/// erased from, or is not fully visible to the worker's role.
pub fn understand(rules: &[TableErasure], seen: &Catalogue) -> Result<Vec<Rule>, TargetError> {
    let mut understood = Vec::with_capacity(rules.len());
    for (place, rule) in rules.iter().enumerate() {
        let table = seen
            .tables
            .get(&place)
            .ok_or_else(|| missing(&rule.table))?;
        understood.push(understand_one(rule, table)?);
    }
    add_joins(rules, &mut understood, seen)?;
    refuse_quarrels(&understood)?;
    Ok(understood)
}

/// Rejects rules that write different values to the same column. Each rule would mistake the
/// other's value for personal data.
fn refuse_quarrels(rules: &[Rule]) -> Result<(), TargetError> {
    for (at, rule) in rules.iter().enumerate() {
        let others = rules.iter().skip(at + 1).filter(|r| r.oid == rule.oid);
        let theirs: Vec<&Clear> = others.flat_map(|r| &r.clears).collect();
        for clear in &rule.clears {
            if theirs
                .iter()
                .any(|c| c.column == clear.column && *c != clear)
            {
                return Err(refused(format!(
                    "the rules for {} write different values to column {}: use the same clearWith value in each rule",
                    rule.name, clear.column
                )));
            }
        }
    }
    Ok(())
}

/// Returns an error that an administrator must resolve.
pub fn refused(words: String) -> TargetError {
    TargetError::new(FailureReason::Refused, words)
}

/// Returns the error for a table that does not exist.
pub fn missing(table: &str) -> TargetError {
    let (schema, name) = split(table);
    TargetError::new(
        FailureReason::Missing,
        format!(
            "there is no table {name} in schema {schema}: create the table, or correct or remove its rule in the workflow (names are \
             matched exactly and are case-sensitive)"
        ),
    )
}

/// Checks that the rule can find and erase rows of the table, and that a probe can verify the
/// erasure.
fn check_table(rule: &TableErasure, table: &Table) -> Result<(), TargetError> {
    let name = &rule.table;
    let (schema, short) = split(name);
    if schema.len() > LONGEST_NAME || short.len() > LONGEST_NAME {
        // The catalog lookup truncated the name, and so may have found a different table.
        return Err(missing(name));
    }
    match table.kind.as_str() {
        "r" | "p" => {}
        "m" if rule.clear_columns.is_empty() => {}
        "m" => {
            return Err(refused(format!(
                "{name} is a materialized view, whose columns cannot be cleared: remove clearColumns from its rule, and clear the \
                 columns in its base tables"
            )));
        }
        "v" => {
            return Err(refused(format!(
                "{name} is a view, which may hide rows: add rules for its base tables instead"
            )));
        }
        "f" => {
            return Err(refused(format!(
                "{name} is a foreign table: add the remote server as a separate target"
            )));
        }
        _ => return Err(refused(format!("{name} is not a table"))),
    }
    if table.hides {
        return Err(refused(format!(
            "row-level security on {name} may hide rows from the worker's role, so an erasure cannot be verified: the role needs \
             BYPASSRLS. A PrivacyDataStore sets this attribute automatically within a minute. In any other database, run ALTER ROLE … \
             BYPASSRLS"
        )));
    }
    if !table.usable {
        return Err(refused(format!(
            "the worker's role cannot use schema {schema}: GRANT USAGE ON SCHEMA to the role"
        )));
    }
    if !rule.selects_rows() {
        return Err(refused(format!(
            "the rule for {name} has no column to match on, so every row would match"
        )));
    }
    if rule.clear_columns.is_empty() && !table.may_delete && table.kind != "m" {
        return Err(refused(format!(
            "the worker's role cannot delete from {name}: GRANT DELETE on the table to the role"
        )));
    }
    Ok(())
}

/// Returns a column's definition. Fails if the column does not exist or the worker's role cannot
/// read it.
pub fn readable<'t>(name: &str, table: &'t Table, column: &str) -> Result<&'t ColumnType, TargetError> {
    let facts = table.columns.get(column).ok_or_else(|| {
        TargetError::new(
            FailureReason::Missing,
            format!(
                "table {name} has no column {column}: correct the rule in the workflow (names are matched exactly and are case-sensitive)"
            ),
        )
    })?;
    if facts.may_select {
        return Ok(facts);
    }
    Err(refused(format!(
        "the worker's role cannot read {name}.{column}, so an erasure cannot be verified: GRANT SELECT on the column to the role"
    )))
}

/// Rejects a text column whose collation version has changed, because an index that was built in
/// the old sort order can miss rows.
fn refuse_resorted(name: &str, column: &str, facts: &ColumnType) -> Result<(), TargetError> {
    let is_text = Kind::of(&facts.type_schema, &facts.type_name).is_some_and(|kind| kind.is_text());
    if !is_text || !facts.resorted {
        return Ok(());
    }
    let noted = match &facts.collation {
        Some(collation) => format!("ALTER COLLATION {collation} REFRESH VERSION"),
        None => "ALTER DATABASE … REFRESH COLLATION VERSION".to_owned(),
    };
    Err(refused(format!(
        "the collation version has changed since the indexes of {name} were built, so lookups by {column} may miss rows: run REINDEX \
         TABLE {}, reindex every other table that uses this collation, and then run {noted}",
        in_statement(name)
    )))
}

fn understand_one(rule: &TableErasure, table: &Table) -> Result<Rule, TargetError> {
    check_table(rule, table)?;
    let name = &rule.table;
    let (schema, short) = split(name);
    let mut columns = Vec::with_capacity(rule.columns.len());
    for (column, identifier) in &rule.columns {
        let facts = readable(name, table, column)?;
        let kind = Kind::of(&facts.type_schema, &facts.type_name).ok_or_else(|| {
            refused(format!(
                "{name}.{column} is of type {}, which cannot be compared with an identifier. The supported types are smallint, integer, \
                 bigint, numeric, uuid, text, varchar, char and citext",
                facts.type_name
            ))
        })?;
        refuse_resorted(name, column, facts)?;
        let comparison = rule.compare.iter().find(|c| c.column == *column);
        let comparing = Comparing::new(kind, comparison, facts.collation.clone());
        columns.push(Column {
            name: column.clone(),
            identifier: identifier.clone(),
            comparing: comparing.ok_or_else(|| {
                refused(format!(
                    "{name}.{column} is of type {}, whose values are already compared regardless of formatting: remove the column from \
                     `compare`",
                    facts.type_name
                ))
            })?,
        });
    }
    let only = rule.only.iter().map(|(column, value)| {
        let facts = readable(name, table, column)?;
        refuse_resorted(name, column, facts)?;
        only(facts, column, value).ok_or_else(|| {
            refused(format!(
                "{name}.{column} is of type {}, and the value in the rule's `only` filter is not valid for that type: correct the value",
                facts.type_name
            ))
        })
    });
    let clears: Result<Vec<Clear>, TargetError> = rule
        .clear_columns
        .iter()
        .map(|column| clear(rule, table, column))
        .collect();
    Ok(Rule {
        name: name.clone(),
        schema,
        table: short,
        oid: table.oid,
        is_view: table.kind == "m",
        columns,
        only: only.collect::<Result<_, TargetError>>()?,
        clears: clears?,
        ..Rule::default()
    })
}

/// Builds the `only` filter for a column. Returns `None` if the value is not valid for the column's
/// type.
fn only(facts: &ColumnType, column: &str, value: &str) -> Option<Only> {
    // Any other type, such as an enum, is compared by its text representation.
    let kind = Kind::of(&facts.type_schema, &facts.type_name);
    let (value, ty) = match &kind {
        Some(Kind::Integer) => (Kind::Integer.written(value)?, "int8"),
        Some(Kind::Numeric) => (Kind::Numeric.written(value)?, "numeric"),
        Some(Kind::Uuid) => (Kind::Uuid.written(value)?, "uuid"),
        Some(Kind::Padded) => (value.trim_end_matches(' ').to_owned(), "bpchar"),
        Some(Kind::Text | Kind::CaseInsensitive(_)) | None => (value.to_owned(), "text"),
    };
    let own = kind.filter(|kind| !matches!(kind, Kind::CaseInsensitive(_)));
    Some(Only {
        column: column.to_owned(),
        value: format!("{}::pg_catalog.{ty}", escape_literal(&value)),
        equals: own.map(|kind| kind.equals()),
    })
}

fn clear(rule: &TableErasure, table: &Table, column: &str) -> Result<Clear, TargetError> {
    let name = &rule.table;
    let facts = readable(name, table, column)?;
    if !facts.may_update {
        return Err(refused(format!(
            "the worker's role cannot update {name}.{column}: GRANT UPDATE on the column to the role"
        )));
    }
    if facts.generated {
        return Err(refused(format!(
            "{name}.{column} is a generated column and cannot be cleared: remove it from clearColumns, and clear the columns that it is \
             generated from"
        )));
    }
    let Some(with) = rule.clear_with.get(column) else {
        return if facts.not_null {
            Err(refused(format!(
                "{name}.{column} is NOT NULL and cannot be cleared: set a replacement value in clearWith, such as {{{column}: erased}}, \
                 or make the column nullable"
            )))
        } else {
            Ok(Clear::null(column))
        };
    };
    if let Some(labels) = &facts.labels {
        check_enum_label(name, column, with, labels)?;
        return Ok(Clear::label(column, with));
    }
    let kind = Kind::of(&facts.type_schema, &facts.type_name);
    if kind.is_some_and(|kind| kind.is_text()) {
        return Clear::text(column, with, facts.longest).map_err(|length| {
            refused(format!(
                "the clearWith value for {name}.{column} has {length} characters, but the column allows {}: use a shorter value \
                 ({{random}} expands to 16 characters)",
                facts.longest.unwrap_or_default()
            ))
        });
    }
    if let Some(word) = moving(with, &facts.type_name) {
        return Err(refused(format!(
            "clearWith writes {word} into {name}.{column}. That value changes over time, so the erasure cannot be verified: use a fixed \
             value, such as 1970-01-01"
        )));
    }
    let known = (facts.type_schema == "pg_catalog")
        .then(|| Clear::value(column, with, &facts.type_name))
        .flatten();
    known.ok_or_else(|| {
        refused(format!(
            "the clearWith value is not supported for {name}.{column}, which is of type {}: {{random}} requires a text column, and \
             constants are supported for text, numeric, date, time, boolean, enum, uuid and jsonb columns",
            facts.type_name
        ))
    })
}

#[cfg(test)]
mod tests;
