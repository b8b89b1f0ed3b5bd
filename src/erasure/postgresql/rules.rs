//! Validates erasure rules against the PostgreSQL catalog, and resolves them into the form from
//! which SQL is generated. Erasure rules are the configured entries that select a data subject's
//! rows in a table. The checks cover the tables and columns that a rule names, and the privileges
//! of the worker that erases.
//!
//! A rule is rejected if it could erase rows of another data subject, or miss rows that the
//! worker's role cannot see. Performs no I/O.

use postgres_protocol::escape::escape_literal;

use super::catalog::{Catalog, CatalogColumn, CatalogTable, quote_table_name, split_table_name};
use super::clear_columns::{ClearedColumn, relative_time_keyword};
use super::column_types::MatchableType;
use super::comparison::ColumnComparison;
use super::statements::quote_ident;
use super::table_joins::{ColumnPair, ReferencingTable, TableJoin, build_graph};
use crate::embedded_keys::{EmbeddedKey, check_pattern};
use crate::enums::check_enum_label;
use crate::joins::{self, Join, RuleJoins};
use crate::rule_graph::RuleGraph;
use domicile_api::rights_targets::TableErasure;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The length in bytes to which PostgreSQL truncates names.
const MAX_NAME_LEN: usize = 63;

/// A table rule that has been resolved against the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedRule {
    /// The table's name, as written in the workflow.
    pub name: String,
    pub schema: String,
    /// The table's name without its schema.
    pub table: String,
    /// The table's OID.
    pub oid: u32,
    /// See [`CatalogTable::primary_key`].
    pub primary_key: Vec<String>,
    /// Whether the table is a materialized view. A view is probed like a table, but its rows
    /// disappear only when it is refreshed.
    pub is_materialized_view: bool,
    /// The columns of the rule's `where`. All must match.
    pub columns: Vec<MatchColumn>,
    /// The rule's `only` filters. All must match.
    pub filters: Vec<ColumnFilter>,
    /// A row matches only if every join leads to a row of the data subject.
    pub joins: Vec<TableJoin>,
    /// Whether a join ignores empty keys, which applications without foreign keys write in place of NULL.
    pub skips_empty_keys: bool,
    /// The type of the compared column, and the key in it.
    pub embedded_key: Option<(String, EmbeddedKey)>,
    /// The columns of foreign keys that must be NULL.
    pub null_keys: Vec<Vec<String>>,
    /// A row is skipped while another data subject's row refers to it by one of these keys.
    pub referrers: Vec<ReferencingTable>,
    /// Whether the rows belong to other data subjects, and the rule only removes a reference from
    /// them.
    pub clears_reference: bool,
    /// The columns to clear. If empty, the rule deletes the rows.
    pub cleared_columns: Vec<ClearedColumn>,
}

impl ResolvedRule {
    /// Returns what the rule compares of a column, such as `t."payload"`.
    #[must_use]
    pub fn operand(&self, column: String) -> String {
        self.embedded_key
            .as_ref()
            .and_then(|(type_name, key)| key.postgresql_sql(&column, type_name))
            .unwrap_or(column)
    }

    /// Returns the condition that row `t` refers to `key`.
    #[must_use]
    pub fn join_condition(&self, pair: &ColumnPair, key: &str) -> String {
        let cast = if self.embedded_key.is_some() {
            "::pg_catalog.text"
        } else {
            ""
        };
        let filter = if self.skips_empty_keys
            && self
                .joins
                .iter()
                .any(|join| join.column_pairs.first() == Some(pair))
        {
            format!(" AND {key}::pg_catalog.text OPERATOR(pg_catalog.<>) ''")
        } else {
            String::new()
        };
        format!(
            "{} {} {key}{cast}{filter}",
            self.operand(format!("t.{}", quote_ident(&pair.column))),
            pair.operator
        )
    }

    /// Stores the rule's joins and exclusions. `oids` holds the table of each rule that the joins
    /// can refer to.
    pub fn set_joins(&mut self, graph: &RuleGraph<'_>, oids: &[u32], joins: RuleJoins) {
        let own_table = self.oid;
        let table_joins = joins.joins.into_iter().map(|join| {
            let other_table = join.rules.first().and_then(|index| oids.get(*index));
            TableJoin::new(graph, own_table, other_table.copied(), join)
        });
        self.joins = table_joins.collect();
        let referrers = joins.exclusions.referrers.into_iter().map(|referrer| {
            let join = Join {
                rules: referrer.own_rules,
                column_pairs: referrer.column_pairs,
            };
            ReferencingTable {
                name: referrer.name,
                join: TableJoin::new(graph, own_table, Some(referrer.table), join),
            }
        });
        self.referrers = referrers.collect();
        self.null_keys = joins.exclusions.null_keys;
        self.clears_reference = joins.clears_reference;
    }
}

/// A column that a rule compares with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchColumn {
    pub name: String,
    /// The name of the identifier that the column must match.
    pub identifier: String,
    pub comparison: ColumnComparison,
}

/// An `only` filter: a constant value that a column must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnFilter {
    pub column: String,
    /// The value, as a SQL literal.
    value: String,
    /// The equality operator. If unset, the column is compared as text.
    operator: Option<String>,
}

impl ColumnFilter {
    /// Returns the SQL condition for the table with the given alias.
    #[must_use]
    pub fn condition(&self, alias: &str) -> String {
        let column = format!("{alias}.{}", quote_ident(&self.column));
        match &self.operator {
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
pub fn resolve_rules(
    rules: &[TableErasure],
    catalog: &Catalog,
) -> Result<Vec<ResolvedRule>, TargetError> {
    let mut resolved = Vec::with_capacity(rules.len());
    for (index, rule) in rules.iter().enumerate() {
        let table = catalog
            .tables
            .get(&index)
            .ok_or_else(|| missing_table_error(&rule.table))?;
        resolved.push(resolve_rule(rule, table)?);
    }
    add_joins(rules, &mut resolved, catalog)?;
    reject_conflicting_replacements(&resolved)?;
    Ok(resolved)
}

/// Adds the joins to `rules`, which were resolved from `specs`. Fails if a join is rejected, or if
/// the worker's role cannot read its columns.
fn add_joins(
    specs: &[TableErasure],
    rules: &mut [ResolvedRule],
    catalog: &Catalog,
) -> Result<(), TargetError> {
    let mut graph = build_graph(specs, rules.iter().map(|rule| rule.oid), &catalog.keys);
    if let Some(table) = catalog.tables.values().next() {
        graph.grantor = table.grantor;
    }
    let resolved = joins::resolve(&graph)?;
    joins::check_unique_parent_keys(&graph, |index, name| {
        catalog
            .tables
            .get(&index)
            .and_then(|table| table.columns.get(name))
            .map(|column| &column.unique_keys)
    })?;
    let oids: Vec<u32> = rules.iter().map(|rule| rule.oid).collect();
    for (index, ((rule, spec), joins)) in rules.iter_mut().zip(specs).zip(resolved).enumerate() {
        rule.set_joins(&graph, &oids, joins);
        let Some(table) = catalog.tables.get(&index) else {
            continue;
        };
        let joined = rule
            .joins
            .last()
            .and_then(|join| catalog.tables.get(join.rules.first()?));
        for ((column, name), child) in spec
            .referenced_by
            .iter()
            .zip(joined)
            .filter(|_| spec.parent_key.is_some())
        {
            readable_column(name, child, column)?;
        }
        let pairs = rule
            .joins
            .iter_mut()
            .flat_map(|join| &mut join.column_pairs);
        for pair in pairs.filter(|pair| {
            spec.follow.contains_key(&pair.column) || spec.key_scope.contains(&pair.column)
        }) {
            // Without a foreign key, only the column's type shows which operator applies.
            let column = readable_column(&spec.table, table, &pair.column)?;
            let parent = spec
                .parent_column()
                .zip(joined)
                .map(|((name, _), parent)| readable_column(name, parent, &pair.referenced))
                .transpose()?;
            let key_type = parent
                .and_then(|key| MatchableType::from_type_name(&key.type_schema, &key.type_name));
            check_pattern(spec, key_type.is_none_or(|key_type| key_type.is_text()))?;
            if spec.key_pattern.is_none()
                && parent.is_some_and(|key| {
                    column.collation.is_some() && column.collation != key.collation
                        || column.type_name == "citext" && key.type_name != "citext"
                })
            {
                return Err(refused_error(format!(
                    "{}.{} has another collation than its parentKey, so the rule could match rows of other data subjects: give both the same type and collation",
                    spec.table, pair.column
                )));
            }
            if let Some(column_type) =
                MatchableType::from_type_name(&column.type_schema, &column.type_name)
            {
                pair.operator = column_type.equality_operator();
            }
        }
    }
    Ok(())
}

/// Rejects rules that write different values to the same column. Each rule would mistake the
/// other's value for personal data.
fn reject_conflicting_replacements(rules: &[ResolvedRule]) -> Result<(), TargetError> {
    for (index, rule) in rules.iter().enumerate() {
        let others = rules.iter().skip(index + 1).filter(|r| r.oid == rule.oid);
        let other_cleared: Vec<&ClearedColumn> = others.flat_map(|r| &r.cleared_columns).collect();
        for clear in &rule.cleared_columns {
            if other_cleared
                .iter()
                .any(|c| c.column == clear.column && *c != clear)
            {
                return Err(refused_error(format!(
                    "the rules for {} write different values to column {}: use the same clearWith value in each rule",
                    rule.name, clear.column
                )));
            }
        }
    }
    Ok(())
}

/// Returns an error that an administrator must resolve.
pub fn refused_error(message: String) -> TargetError {
    TargetError::new(FailureReason::Refused, message)
}

/// Returns the error for a table that does not exist.
pub fn missing_table_error(table: &str) -> TargetError {
    let (schema, name) = split_table_name(table);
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
fn check_table(rule: &TableErasure, table: &CatalogTable) -> Result<(), TargetError> {
    let name = &rule.table;
    let (schema, table_name) = split_table_name(name);
    if schema.len() > MAX_NAME_LEN || table_name.len() > MAX_NAME_LEN {
        // The catalog lookup truncated the name, and so may have found a different table.
        return Err(missing_table_error(name));
    }
    match table.relkind.as_str() {
        "r" | "p" => {}
        "m" if rule.clear_columns.is_empty() => {}
        "m" => {
            return Err(refused_error(format!(
                "{name} is a materialized view, whose columns cannot be cleared: remove clearColumns from its rule, and clear the \
                 columns in its base tables"
            )));
        }
        "v" => {
            return Err(refused_error(format!(
                "{name} is a view, which may hide rows: add rules for its base tables instead"
            )));
        }
        "f" => {
            return Err(refused_error(format!(
                "{name} is a foreign table: add the remote server as a separate target"
            )));
        }
        _ => return Err(refused_error(format!("{name} is not a table"))),
    }
    if table.row_security_active {
        return Err(refused_error(format!(
            "row-level security on {name} may hide rows from the worker's role, which needs BYPASSRLS to verify an erasure: {}",
            table.grantor.choose_remedy("run ALTER ROLE … BYPASSRLS")
        )));
    }
    if !table.has_schema_usage {
        return Err(refused_error(format!(
            "the worker's role cannot use schema {schema}: {}",
            table
                .grantor
                .choose_remedy("GRANT USAGE ON SCHEMA to the role")
        )));
    }
    if !rule.selects_rows() {
        return Err(refused_error(format!(
            "the rule for {name} has no column to match on, so every row would match"
        )));
    }
    if rule.clear_columns.is_empty() && !table.may_delete && table.relkind != "m" {
        return Err(refused_error(format!(
            "the worker's role cannot delete from {name}: {}",
            table
                .grantor
                .choose_remedy("GRANT DELETE on the table to the role")
        )));
    }
    Ok(())
}

/// Returns a column's definition. Fails if the column does not exist or the worker's role cannot
/// read it.
pub fn readable_column<'t>(
    name: &str,
    table: &'t CatalogTable,
    column: &str,
) -> Result<&'t CatalogColumn, TargetError> {
    let definition = table.columns.get(column).ok_or_else(|| {
        TargetError::new(
            FailureReason::Missing,
            format!(
                "table {name} has no column {column}: correct the rule in the workflow (names are matched exactly and are case-sensitive)"
            ),
        )
    })?;
    if definition.may_select {
        return Ok(definition);
    }
    Err(refused_error(format!(
        "the worker's role cannot read {name}.{column}, so an erasure cannot be verified: {}",
        table
            .grantor
            .choose_remedy("GRANT SELECT on the column to the role")
    )))
}

/// Rejects a text column whose collation version has changed, because an index that was built in
/// the old sort order can miss rows.
fn check_collation_version(
    name: &str,
    column: &str,
    definition: &CatalogColumn,
) -> Result<(), TargetError> {
    let is_text = MatchableType::from_type_name(&definition.type_schema, &definition.type_name)
        .is_some_and(|column_type| column_type.is_text());
    if !is_text || !definition.collation_changed {
        return Ok(());
    }
    let refresh_sql = match &definition.collation {
        Some(collation) => format!("ALTER COLLATION {collation} REFRESH VERSION"),
        None => "ALTER DATABASE … REFRESH COLLATION VERSION".to_owned(),
    };
    Err(refused_error(format!(
        "the collation version has changed since the indexes of {name} were built, so lookups by {column} may miss rows: run REINDEX \
         TABLE {}, reindex every other table that uses this collation, and then run {refresh_sql}",
        quote_table_name(name)
    )))
}

/// Validates and resolves one rule, except for its joins, which `add_joins` adds.
fn resolve_rule(rule: &TableErasure, table: &CatalogTable) -> Result<ResolvedRule, TargetError> {
    check_table(rule, table)?;
    let name = &rule.table;
    let (schema, table_name) = split_table_name(name);
    let embedded_key = resolve_embedded_key(rule, table)?;
    let mut columns = Vec::with_capacity(rule.columns.len());
    for (column, identifier) in &rule.columns {
        let definition = readable_column(name, table, column)?;
        let column_type = MatchableType::from_type_name(&definition.type_schema, &definition.type_name).or(embedded_key.as_ref().map(|_| MatchableType::Text)).ok_or_else(|| {
            refused_error(format!(
                "{name}.{column} is of type {}, which cannot be compared with an identifier. The supported types are smallint, integer, \
                 bigint, numeric, uuid, text, varchar, char and citext",
                definition.type_name
            ))
        })?;
        check_collation_version(name, column, definition)?;
        let configured = rule.compare.iter().find(|c| c.column == *column);
        let comparison =
            ColumnComparison::new(column_type, configured, definition.collation.clone());
        columns.push(MatchColumn {
            name: column.clone(),
            identifier: identifier.clone(),
            comparison: comparison.ok_or_else(|| {
                refused_error(format!(
                    "{name}.{column} is of type {}, whose values are already compared regardless of formatting: remove the column from \
                     `compare`",
                    definition.type_name
                ))
            })?,
        });
    }
    let filters = rule.only.iter().map(|(column, value)| {
        let definition = readable_column(name, table, column)?;
        check_collation_version(name, column, definition)?;
        resolve_filter(definition, column, value).ok_or_else(|| {
            refused_error(format!(
                "{name}.{column} is of type {}, and the value in the rule's `only` filter is not valid for that type: correct the value",
                definition.type_name
            ))
        })
    });
    let cleared_columns: Result<Vec<ClearedColumn>, TargetError> = rule
        .clear_columns
        .iter()
        .map(|column| resolve_cleared_column(rule, table, column))
        .collect();
    Ok(ResolvedRule {
        name: name.clone(),
        schema,
        table: table_name,
        oid: table.oid,
        embedded_key,
        skips_empty_keys: rule.parent_key.is_some(),
        primary_key: table.primary_key.clone(),
        is_materialized_view: table.relkind == "m",
        columns,
        filters: filters.collect::<Result<_, TargetError>>()?,
        cleared_columns: cleared_columns?,
        ..ResolvedRule::default()
    })
}

fn resolve_embedded_key(
    rule: &TableErasure,
    table: &CatalogTable,
) -> Result<Option<(String, EmbeddedKey)>, TargetError> {
    let (Some(key), Some(name)) = (
        EmbeddedKey::of(rule),
        rule.columns.keys().chain(rule.follow.keys()).next(),
    ) else {
        return Ok(None);
    };
    let column = readable_column(&rule.table, table, name)?;
    if column.type_schema != "pg_catalog" || key.postgresql_sql("", &column.type_name).is_none() {
        return Err(refused_error(format!(
            "{}.{name} is of type {}, but jsonPath needs JSON or text, and keyPattern alone needs text or varchar",
            rule.table, column.type_name
        )));
    }
    Ok(Some((column.type_name.clone(), key)))
}

/// Builds the `only` filter for a column. Returns `None` if the value is not valid for the column's
/// type.
fn resolve_filter(definition: &CatalogColumn, column: &str, value: &str) -> Option<ColumnFilter> {
    // Any other type, such as an enum, is compared by its text representation.
    let column_type = MatchableType::from_type_name(&definition.type_schema, &definition.type_name);
    let (value, ty) = match &column_type {
        Some(MatchableType::Integer) => (MatchableType::Integer.canonicalize(value)?, "int8"),
        Some(MatchableType::Numeric) => (MatchableType::Numeric.canonicalize(value)?, "numeric"),
        Some(MatchableType::Uuid) => (MatchableType::Uuid.canonicalize(value)?, "uuid"),
        Some(MatchableType::Bpchar) => (value.trim_end_matches(' ').to_owned(), "bpchar"),
        Some(MatchableType::Text | MatchableType::Citext(_)) | None => (value.to_owned(), "text"),
    };
    let builtin_type =
        column_type.filter(|column_type| !matches!(column_type, MatchableType::Citext(_)));
    Some(ColumnFilter {
        column: column.to_owned(),
        value: format!("{}::pg_catalog.{ty}", escape_literal(&value)),
        operator: builtin_type.map(|column_type| column_type.equality_operator()),
    })
}

/// Determines the value that anonymizes a column in `clearColumns`: NULL, or its `clearWith` value.
/// Fails if that value cannot be written, or could not be verified afterward.
fn resolve_cleared_column(
    rule: &TableErasure,
    table: &CatalogTable,
    column: &str,
) -> Result<ClearedColumn, TargetError> {
    let name = &rule.table;
    let definition = readable_column(name, table, column)?;
    if !definition.may_update {
        return Err(refused_error(format!(
            "the worker's role cannot update {name}.{column}: {}",
            table
                .grantor
                .choose_remedy("GRANT UPDATE on the column to the role")
        )));
    }
    if definition.generated {
        return Err(refused_error(format!(
            "{name}.{column} is a generated column and cannot be cleared: remove it from clearColumns, and clear the columns that it is \
             generated from"
        )));
    }
    let Some(replacement) = rule.clear_with.get(column) else {
        return if definition.not_null {
            Err(refused_error(format!(
                "{name}.{column} is NOT NULL and cannot be cleared: set a replacement value in clearWith, such as {{{column}: erased}}, \
                 or make the column nullable"
            )))
        } else {
            Ok(ClearedColumn::null(column))
        };
    };
    if let Some(labels) = &definition.enum_labels {
        check_enum_label(name, column, replacement, labels)?;
        return Ok(ClearedColumn::untyped(column, replacement));
    }
    if replacement == "{}"
        && (definition.type_name == "json" || definition.type_name.starts_with('_'))
    {
        return Ok(ClearedColumn::untyped(column, replacement));
    }
    let column_type = MatchableType::from_type_name(&definition.type_schema, &definition.type_name);
    if column_type.is_some_and(|column_type| column_type.is_text()) {
        return ClearedColumn::text(column, replacement, definition.max_length).map_err(|length| {
            refused_error(format!(
                "the clearWith value for {name}.{column} has {length} characters, but the column allows {}: use a shorter value \
                 ({{random}} expands to 16 characters)",
                definition.max_length.unwrap_or_default()
            ))
        });
    }
    if let Some(keyword) = relative_time_keyword(replacement, &definition.type_name) {
        return Err(refused_error(format!(
            "clearWith writes {keyword} into {name}.{column}. That value changes over time, so the erasure cannot be verified: use a fixed \
             value, such as 1970-01-01"
        )));
    }
    let literal = (definition.type_schema == "pg_catalog")
        .then(|| ClearedColumn::literal(column, replacement, &definition.type_name))
        .flatten();
    literal.ok_or_else(|| {
        refused_error(format!(
            "the clearWith value is not supported for {name}.{column}, which is of type {}: {{random}} requires a text column, and \
             constants are supported for text, numeric, date, time, boolean, enum, uuid and jsonb columns. A json or array column \
             accepts {{}}",
            definition.type_name
        ))
    })
}

#[cfg(test)]
mod tests;
