//! Generates the PostgreSQL statements that erase the rows of a batch of data subjects, and that
//! probe (read back) whether any remain. The configured erasure rules select the rows in each
//! table. [`export`] generates the statements for exports.
//!
//! All tables are changed by a single statement, which sees each of them as it was before the
//! statement. Deleting a parent row therefore does not hide its child rows, and foreign keys, even
//! circular ones, are checked only at the end. Names are quoted, and identifier values are passed
//! as parameters.

pub mod export;
pub mod guards;

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::BatchItem;
use super::catalog::split_table_name;
use super::clear_columns::ClearedColumn;
use super::rules::{MatchColumn, ResolvedRule};
use super::statements::quote_ident;
use super::table_joins::TableJoin;
use domicile_requests::identifier_variants::is_email_address;
use domicile_requests::resolution::MAX_ACCOUNTS;

/// The built-in equality operator, independent of the search path.
const EQ: &str = "OPERATOR(pg_catalog.=)";

/// Assigns statement parameters to rules. Rules that search for the same values share a *source*, a
/// set of array parameters that is sent once.
#[derive(Clone)]
pub struct ParameterLayout<'r> {
    /// For each source, the number of its first parameter and its columns. The first parameter
    /// holds the subjects' batch positions, and is followed by one parameter for each column.
    pub sources: Vec<(usize, &'r [MatchColumn])>,
    /// For each rule, the index of its source. `None` if the rule finds rows only through joins.
    source_by_rule: Vec<Option<usize>>,
    /// The rules that the statement applies, or all rules if unset. The tables of other rules are
    /// read only for joins.
    group: Option<&'r [usize]>,
    /// The identifiers for which the batch has an email address. Only their columns are searched in any
    /// letter case, so that all others keep using their ordinary indexes.
    address_identifiers: BTreeSet<String>,
}

impl<'r> ParameterLayout<'r> {
    #[must_use]
    pub fn new(rules: &'r [ResolvedRule], batch: &[BatchItem<'_>]) -> Self {
        let (mut sources, mut next_param): (Vec<(usize, &[MatchColumn])>, usize) = (Vec::new(), 1);
        let source_by_rule = rules.iter().map(|rule| {
            if rule.columns.is_empty() {
                return None;
            }
            let existing = sources
                .iter()
                .position(|(_, s)| have_same_parameters(s, &rule.columns));
            Some(existing.unwrap_or_else(|| {
                sources.push((next_param, &rule.columns));
                next_param += 1 + rule.columns.len();
                sources.len() - 1
            }))
        });
        let source_by_rule = source_by_rule.collect();
        let values = batch
            .iter()
            .flat_map(|item| item.subject.identifiers.iter());
        let addresses = values.filter(|(_, value)| is_email_address(value));
        Self {
            sources,
            source_by_rule,
            group: None,
            address_identifiers: addresses.map(|(name, _)| name.to_owned()).collect(),
        }
    }

    fn has_addresses(&self, column: &MatchColumn) -> bool {
        self.address_identifiers.contains(&column.identifier)
    }

    /// Returns a layout with the same parameters, for a statement that applies only the rules in
    /// `group`.
    #[must_use]
    pub fn for_group(&self, group: &'r [usize]) -> Self {
        Self {
            group: Some(group),
            ..self.clone()
        }
    }

    fn applies(&self, rule: usize) -> bool {
        self.group.is_none_or(|group| group.contains(&rule))
    }

    /// Returns the index of a rule's source in [`ParameterLayout::sources`].
    #[must_use]
    pub fn source_index(&self, rule: usize) -> Option<usize> {
        self.source_by_rule.get(rule).copied().flatten()
    }
}

/// Returns whether two column lists search for the same values, regardless of the column names.
fn have_same_parameters(left: &[MatchColumn], right: &[MatchColumn]) -> bool {
    let is_equivalent = |(a, b): (&MatchColumn, &MatchColumn)| {
        a.identifier == b.identifier && a.comparison == b.comparison
    };
    left.len() == right.len() && left.iter().zip(right).all(is_equivalent)
}

/// The SQL fragments that select a rule's rows for the data subjects in a batch.
struct RowSelection {
    /// The `FROM` items, which pair each subject's batch position with identifier values or parent
    /// keys.
    from: String,
    /// Conditions between the `FROM` items.
    join_conditions: Vec<String>,
    /// Conditions on the table row `t`.
    row_conditions: Vec<String>,
    /// The expression for the subject's batch position.
    position: String,
}

impl RowSelection {
    fn where_clause(&self) -> String {
        let conditions: Vec<&str> = self
            .join_conditions
            .iter()
            .chain(&self.row_conditions)
            .map(String::as_str)
            .collect();
        conditions.join(" AND ")
    }
}

/// Builds a statement and its common table expressions (CTEs).
struct StatementBuilder<'r> {
    rules: &'r [ResolvedRule],
    layout: &'r ParameterLayout<'r>,
    /// The CTEs, each as `name AS (…)`. A CTE may refer to earlier ones.
    ctes: Vec<String>,
    /// The CTEs that select parent rows, with their names, for reuse.
    parent_ctes: Vec<(ParentCteKey, String)>,
}

/// Identifies a CTE of parent rows by `(rule indexes, referenced columns, needs_stored_keys)`.
type ParentCteKey = (Vec<usize>, Vec<String>, bool);

impl<'r> StatementBuilder<'r> {
    fn new(rules: &'r [ResolvedRule], layout: &'r ParameterLayout<'r>) -> Self {
        Self {
            rules,
            layout,
            ctes: Vec::new(),
            parent_ctes: Vec::new(),
        }
    }

    /// Returns the selection of the rows that a rule erases.
    fn select_rows(&mut self, index: usize, rule: &'r ResolvedRule) -> RowSelection {
        let mut selection = self.select_rows_with_shared(index, rule);
        selection
            .row_conditions
            .extend(self.unshared_conditions(rule));
        selection
    }

    /// Returns the conditions that only rows of the data subjects in this batch refer to `t`. If
    /// two subjects who share a row are erased together, the row must not be kept for either of
    /// them.
    fn unshared_conditions(&mut self, rule: &ResolvedRule) -> Vec<String> {
        let mut conditions = Vec::with_capacity(rule.referrers.len());
        for referrer in &rule.referrers {
            let comparisons = referrer.join.column_pairs.iter().map(|pair| {
                format!(
                    "t.{} {} r.{}",
                    quote_ident(&pair.column),
                    pair.operator,
                    quote_ident(&pair.referenced)
                )
            });
            let mut predicates: Vec<String> = comparisons.collect();
            if !referrer.join.rules.is_empty() {
                let own_rows = self.row_ids_sql(&referrer.join.rules);
                let name = format!("o{}", self.ctes.len());
                self.ctes
                    .push(format!("{name} AS MATERIALIZED ({own_rows})"));
                predicates.push(format!(
                    "NOT EXISTS (SELECT FROM {name} AS o WHERE o.o {EQ} r.tableoid AND o.c {EQ} r.ctid)"
                ));
            }
            let (schema, table) = split_table_name(&referrer.name);
            conditions.push(format!(
                "NOT EXISTS (SELECT FROM {}.{} AS r WHERE {})",
                quote_ident(&schema),
                quote_ident(&table),
                predicates.join(" AND ")
            ));
        }
        conditions
    }

    /// Returns a query for the table OID and tuple ID of each distinct row that any of these rules
    /// erases.
    fn row_ids_sql(&mut self, rule_indexes: &[usize]) -> String {
        self.row_ids_sql_with(rule_indexes, Self::select_rows)
    }

    fn row_ids_sql_with(
        &mut self,
        rule_indexes: &[usize],
        select: fn(&mut Self, usize, &'r ResolvedRule) -> RowSelection,
    ) -> String {
        let all_rules = self.rules;
        let rules = rule_indexes
            .iter()
            .filter_map(|index| Some((*index, all_rules.get(*index)?)));
        let selection = rules.map(|(index, rule)| {
            let selection = select(self, index, rule);
            // DISTINCT: two identifiers, or two rules of a parent table, can lead to the same row.
            format!(
                "SELECT DISTINCT t.tableoid AS o, t.ctid AS c FROM {} AS t, {} WHERE {}",
                qualified_table(rule),
                selection.from,
                selection.where_clause()
            )
        });
        selection.collect::<Vec<_>>().join(" UNION ")
    }

    /// Returns the selection of a rule's rows, including rows that other data subjects share.
    fn select_rows_with_shared(&mut self, index: usize, rule: &'r ResolvedRule) -> RowSelection {
        let (mut from, mut join_conditions, mut row_conditions) =
            (Vec::new(), Vec::new(), Vec::new());
        let mut position: Option<String> = None;
        let source = self.layout.source_index(index);
        if let Some((first_param, columns)) = source.and_then(|s| self.layout.sources.get(s)) {
            from.push(unnest_subjects_sql(*first_param, columns));
            position = Some("s.n".into());
            for (i, column) in rule.columns.iter().enumerate() {
                let name = rule.operand(format!("t.{}", quote_ident(&column.name)));
                let has_addresses = self.layout.has_addresses(column);
                let value = format!("s.c{i}");
                row_conditions.push(column.comparison.condition(&name, &value, has_addresses));
            }
        }
        row_conditions.extend(rule.filters.iter().map(|filter| filter.condition("t")));
        for key in &rule.null_keys {
            // A foreign key refers to nothing as soon as one of its columns is NULL.
            let nulls: Vec<String> = key
                .iter()
                .map(|c| format!("t.{} IS NULL", quote_ident(c)))
                .collect();
            row_conditions.push(format!("({})", nulls.join(" OR ")));
        }
        for (i, join) in rule.joins.iter().enumerate() {
            let name = self.parent_cte(join, rule.embedded_key.is_some());
            from.push(format!("{name} AS p{i}"));
            match &position {
                Some(position) => join_conditions.push(format!("p{i}.n {EQ} {position}")),
                None => position = Some(format!("p{i}.n")),
            }
            for (k, pair) in join.column_pairs.iter().enumerate() {
                row_conditions.push(rule.join_condition(pair, &format!("p{i}.k{k}")));
            }
        }
        RowSelection {
            from: from.join(", "),
            join_conditions,
            row_conditions,
            position: position.unwrap_or_else(|| "NULL".into()),
        }
    }

    /// Returns the name of the CTE that selects a join's parent rows, as batch positions and
    /// referenced columns. Adds the CTE on first use. An embedded key is compared as text, so it needs the
    /// parent's spelling, which can differ from the request's.
    fn parent_cte(&mut self, join: &TableJoin, needs_stored_keys: bool) -> String {
        let referenced = join.column_pairs.iter().map(|l| l.referenced.clone());
        let cte_key: ParentCteKey = (join.rules.clone(), referenced.collect(), needs_stored_keys);
        if let Some((_, name)) = self
            .parent_ctes
            .iter()
            .find(|(existing, _)| *existing == cte_key)
        {
            return name.clone();
        }
        let mut selects = Vec::with_capacity(join.rules.len());
        for index in &join.rules {
            let Some(rule) = self.rules.get(*index) else {
                continue;
            };
            if let Some(select) = self.identifier_keys_sql(*index, rule, join) {
                selects.push(select);
                // The parent may store an address in another letter case than the request has.
                let has_addresses = rule.columns.iter().any(|c| self.layout.has_addresses(c));
                if !needs_stored_keys && !has_addresses {
                    continue;
                }
            }
            // The recursion ends because rules with cyclic joins are rejected.
            let selection = self.select_rows(*index, rule);
            let mut keys = String::new();
            for (k, pair) in join.column_pairs.iter().enumerate() {
                // Writing to a String can't fail.
                let _ = write!(keys, ", t.{} AS k{k}", quote_ident(&pair.referenced));
            }
            selects.push(format!(
                "SELECT {} AS n{keys} FROM {} AS t, {} WHERE {}",
                selection.position,
                qualified_table(rule),
                selection.from,
                selection.where_clause()
            ));
        }
        let name = format!("f{}", self.parent_ctes.len());
        self.ctes
            .push(format!("{name} AS ({})", selects.join(" UNION ALL ")));
        self.parent_ctes.push((cte_key, name.clone()));
        name
    }

    /// Returns a query for a join's keys that does not read the parent table, if the parent's rule
    /// compares exactly those keys with identifiers. Child rows are then found even if their parent was
    /// erased before their rule was added.
    fn identifier_keys_sql(
        &self,
        index: usize,
        parent: &ResolvedRule,
        join: &TableJoin,
    ) -> Option<String> {
        let is_plain =
            parent.filters.is_empty() && parent.joins.is_empty() && parent.null_keys.is_empty();
        if !is_plain || parent.columns.len() != join.column_pairs.len() {
            return None;
        }
        let mut keys = String::new();
        for (k, pair) in join.column_pairs.iter().enumerate() {
            let is_key = |c: &MatchColumn| c.name == pair.referenced && c.comparison.is_direct();
            let _ = write!(
                keys,
                ", s.c{} AS k{k}",
                parent.columns.iter().position(is_key)?
            );
        }
        let (first_param, columns) = self.layout.sources.get(self.layout.source_index(index)?)?;
        Some(format!(
            "SELECT s.n{keys} FROM {}",
            unnest_subjects_sql(*first_param, columns)
        ))
    }

    fn finish(self, select: &str) -> String {
        if self.ctes.is_empty() {
            select.to_owned()
        } else {
            format!("WITH {} {select}", self.ctes.join(", "))
        }
    }
}

/// Returns the `unnest` call that yields each subject's batch position and one value for each
/// column.
///
/// With several arrays, `unnest` is SQL syntax rather than a function name, and always means the
/// built-in. There are always several, because this function is not called for a rule without
/// columns.
fn unnest_subjects_sql(first_param: usize, columns: &[MatchColumn]) -> String {
    let mut arrays = format!("${first_param}::pg_catalog.int4[]");
    let mut names = "n".to_owned();
    for (i, column) in columns.iter().enumerate() {
        let _ = write!(
            arrays,
            ", ${}{}",
            first_param + 1 + i,
            column.comparison.array_cast()
        );
        let _ = write!(names, ", c{i}");
    }
    format!("unnest({arrays}) AS s({names})")
}

/// Returns the quoted, schema-qualified name of a rule's table.
#[must_use]
pub fn qualified_table(rule: &ResolvedRule) -> String {
    format!("{}.{}", quote_ident(&rule.schema), quote_ident(&rule.table))
}

/// Returns an `AND` clause that selects rows with a column that is not yet cleared. Empty for a
/// rule that deletes rows.
fn not_cleared_clause(rule: &ResolvedRule) -> String {
    if rule.cleared_columns.is_empty() {
        return String::new();
    }
    let conditions: Vec<String> = rule
        .cleared_columns
        .iter()
        .map(ClearedColumn::not_cleared_sql)
        .collect();
    format!(" AND ({})", conditions.join(" OR "))
}

/// A special batch position in the result of an erasure. Its count is the number of rows that a
/// join found but that the statement did not erase. Once their parent rows are erased, such rows
/// could never be found again.
pub const MISSED_ROWS: i32 = -1;

/// Returns the statement that erases by all rules of the layout.
///
/// The statement returns row counts by rule index and batch position, including [`MISSED_ROWS`].
/// Rows that a rule skips as shared are counted under its index plus the number of rules.
/// `reverse_order` processes the last table first, which matters if a trigger modifies one table
/// before rows of another are deleted.
#[must_use]
pub fn erase_sql(
    rules: &[ResolvedRule],
    layout: &ParameterLayout<'_>,
    reverse_order: bool,
) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    let mut counts = Vec::with_capacity(rules.len());
    // These checks come last, because PostgreSQL runs the data-modifying CTEs in the order in which
    // they are first read.
    let mut missed = Vec::new();
    for (index, rule) in rules
        .iter()
        .enumerate()
        .filter(|(_, r)| !r.is_materialized_view)
    {
        if !layout.applies(index) {
            continue;
        }
        let table_rules: Vec<usize> = (0..rules.len())
            .filter(|other| rules.get(*other).is_some_and(|r| r.oid == rule.oid))
            .collect();
        let clears_or_joins =
            |r: &ResolvedRule| !r.cleared_columns.is_empty() || !r.joins.is_empty();
        let clears_or_joins = |index: &usize| rules.get(*index).is_some_and(clears_or_joins);
        if table_rules.len() > 1 && table_rules.iter().any(clears_or_joins) {
            if table_rules.first() == Some(&index) {
                counts.push(merge_table_rules(&mut builder, &table_rules, &mut missed));
            }
            continue;
        }
        let selection = builder.select_rows(index, rule);
        let (table, from, position, conditions) = (
            qualified_table(rule),
            &selection.from,
            &selection.position,
            selection.where_clause(),
        );
        if !rule.joins.is_empty() {
            missed.push(format!(
                "SELECT {index}, {MISSED_ROWS}, f.n OPERATOR(pg_catalog.-) d.n FROM (SELECT pg_catalog.count(*) AS n FROM \
                 (SELECT DISTINCT t.tableoid, t.ctid FROM {table} AS t, {from} WHERE {conditions}{}) AS t) AS f, \
                 (SELECT pg_catalog.count(*) AS n FROM d{index}) AS d",
                not_cleared_clause(rule)
            ));
        }
        let change = if rule.cleared_columns.is_empty() {
            format!("DELETE FROM {table} AS t USING {from} WHERE {conditions}")
        } else {
            let set: Vec<String> = rule
                .cleared_columns
                .iter()
                .map(|c| format!("{} = {}", quote_ident(&c.column), c.value_sql()))
                .collect();
            let (set, not_cleared) = (set.join(", "), not_cleared_clause(rule));
            format!("UPDATE {table} AS t SET {set} FROM {from} WHERE {conditions}{not_cleared}")
        };
        builder
            .ctes
            .push(format!("d{index} AS ({change} RETURNING {position} AS n)"));
        counts.push(format!(
            "SELECT {index}, n, pg_catalog.count(*) FROM d{index} GROUP BY n"
        ));
    }
    if reverse_order {
        counts.reverse();
    }
    if counts.is_empty() {
        // All rules are for materialized views.
        counts.push("SELECT 0, 0, 0::pg_catalog.int8 WHERE false".to_owned());
    }
    counts.append(&mut missed);
    for (index, rule) in rules
        .iter()
        .enumerate()
        .filter(|(index, r)| !r.referrers.is_empty() && layout.applies(*index))
    {
        let (selection, unshared) = (
            builder.select_rows_with_shared(index, rule),
            builder.unshared_conditions(rule),
        );
        counts.push(format!(
            "SELECT {}, {}, pg_catalog.count(DISTINCT (t.tableoid, t.ctid)) FROM {} AS t, {} WHERE {}{} AND NOT ({}) GROUP BY 2",
            rules.len() + index,
            selection.position,
            qualified_table(rule),
            selection.from,
            selection.where_clause(),
            not_cleared_clause(rule),
            unshared.join(" AND ")
        ));
    }
    builder.finish(&counts.join(" UNION ALL "))
}

/// Adds the CTEs for several rules of one table, of which some clear columns or use joins. Returns
/// the query for their row counts.
///
/// A statement can modify a row only once, so each row's outcome is determined first. The row is
/// deleted if any matching rule deletes it. Otherwise, the columns of all matching rules are
/// cleared.
///
/// A row that was updated concurrently (its `xmin`, selected as `x`, differs) is left for the next
/// attempt. It is counted in `missed` if a join found it.
fn merge_table_rules<'r>(
    builder: &mut StatementBuilder<'r>,
    rule_indexes: &[usize],
    missed: &mut Vec<String>,
) -> String {
    let all_rules = builder.rules;
    let rules: Vec<(usize, &'r ResolvedRule)> = rule_indexes
        .iter()
        .filter_map(|index| Some((*index, all_rules.get(*index)?)))
        .collect();
    let Some((first, first_rule)) = rules.first().copied() else {
        return String::new();
    };
    let table = qualified_table(first_rule);
    let (mut selects, mut rule_flags) = (Vec::new(), String::new());
    for (index, rule) in &rules {
        let matched = builder.select_rows(*index, rule);
        selects.push(format!(
            "SELECT {index} AS r, {} AS n, t.tableoid AS o, t.ctid AS c, t.xmin::pg_catalog.text AS x FROM {table} AS t, {} \
             WHERE {}{}",
            matched.position,
            matched.from,
            matched.where_clause(),
            not_cleared_clause(rule)
        ));
        let _ = write!(
            rule_flags,
            ", pg_catalog.bool_or(r {EQ} {index}) AS r{index}"
        );
    }
    let (matched, flags_cte) = (format!("m{first}"), format!("h{first}"));
    builder
        .ctes
        .push(format!("{matched} AS ({})", selects.join(" UNION ")));
    builder.ctes.push(format!(
        "{flags_cte} AS (SELECT o, c, x{rule_flags} FROM {matched} GROUP BY o, c, x)"
    ));
    let any_rule = |indexes: &[usize]| {
        let all_rules: Vec<String> = indexes.iter().map(|index| format!("h.r{index}")).collect();
        format!("({})", all_rules.join(" OR "))
    };
    let same_row =
        format!("t.ctid {EQ} h.c AND t.tableoid {EQ} h.o AND t.xmin::pg_catalog.text {EQ} h.x");
    let deleting: Vec<usize> = rules
        .iter()
        .filter(|(_, r)| r.cleared_columns.is_empty())
        .map(|(index, _)| *index)
        .collect();
    let mut changed = Vec::new();
    let mut not_deleted = String::new();
    if !deleting.is_empty() {
        let is_deleted = any_rule(&deleting);
        builder.ctes.push(format!(
            "d{first} AS (DELETE FROM {table} AS t USING {flags_cte} AS h WHERE {same_row} AND {is_deleted} RETURNING h.o, h.c)"
        ));
        changed.push(format!("SELECT o, c FROM d{first}"));
        not_deleted = format!(" AND NOT {is_deleted}");
    }
    // All rules of a table write the same value to a column.
    let mut clears: Vec<(&ClearedColumn, Vec<usize>)> = Vec::new();
    for (index, rule) in &rules {
        for clear in &rule.cleared_columns {
            match clears.iter_mut().find(|(c, _)| c.column == clear.column) {
                Some((_, clearing_rules)) => clearing_rules.push(*index),
                None => clears.push((clear, vec![*index])),
            }
        }
    }
    let set: Vec<String> = clears
        .iter()
        .map(|(clear, clearing_rules)| {
            let (column, value) = (quote_ident(&clear.column), clear.value_sql());
            format!(
                "{column} = CASE WHEN {} THEN {value} ELSE t.{column} END",
                any_rule(clearing_rules)
            )
        })
        .collect();
    if !set.is_empty() {
        builder.ctes.push(format!(
            "u{first} AS (UPDATE {table} AS t SET {} FROM {flags_cte} AS h WHERE {same_row}{not_deleted} RETURNING h.o, h.c)",
            set.join(", ")
        ));
        changed.push(format!("SELECT o, c FROM u{first}"));
    }
    let changed = changed.join(" UNION ALL ");
    let joining_rules = rules.iter().filter(|(_, r)| !r.joins.is_empty());
    let joining_rules: Vec<usize> = joining_rules.map(|(index, _)| *index).collect();
    if !joining_rules.is_empty() {
        missed.push(format!(
            "SELECT {first}, {MISSED_ROWS}, pg_catalog.count(*) FROM {flags_cte} AS h WHERE {} AND NOT EXISTS \
             (SELECT FROM ({changed}) AS w WHERE w.o {EQ} h.o AND w.c {EQ} h.c)",
            any_rule(&joining_rules)
        ));
    }
    format!(
        "SELECT m.r, m.n, pg_catalog.count(*) FROM {matched} AS m JOIN ({changed}) AS w ON w.o {EQ} m.o AND w.c {EQ} m.c \
         GROUP BY m.r, m.n"
    )
}

/// Returns the query for the rows that [`erase_sql`] would change, possibly with duplicates. It
/// selects the table OID, the tuple ID and the rule index. For a row that is skipped as shared, the
/// number of rules is added to the index.
#[must_use]
pub fn dry_run_sql(rules: &[ResolvedRule], layout: &ParameterLayout<'_>) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    let mut selects = Vec::with_capacity(rules.len());
    for (index, rule) in rules.iter().enumerate().filter(|(i, _)| layout.applies(*i)) {
        let selection = builder.select_rows_with_shared(index, rule);
        let mut unshared = builder.unshared_conditions(rule);
        unshared.push("true".to_owned());
        selects.push(format!(
            "SELECT t.tableoid, t.ctid::pg_catalog.text, CASE WHEN {} THEN {index} ELSE {} END FROM {} AS t, {} WHERE {}{}",
            unshared.join(" AND "),
            rules.len() + index,
            qualified_table(rule),
            selection.from,
            selection.where_clause(),
            not_cleared_clause(rule)
        ));
    }
    builder.finish(&selects.join(" UNION ALL "))
}

/// Returns the query for the number of rows that `rule`, the rule at `index`, selects for each
/// batch position.
#[must_use]
pub fn count_by_subject_sql(
    rules: &[ResolvedRule],
    layout: &ParameterLayout<'_>,
    index: usize,
    rule: &ResolvedRule,
) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    let selection = builder.select_rows(index, rule);
    builder.finish(&format!(
        "SELECT {}, pg_catalog.count(DISTINCT (t.tableoid, t.ctid)) FROM {} AS t, {} WHERE {} GROUP BY 1",
        selection.position,
        qualified_table(rule),
        selection.from,
        selection.where_clause()
    ))
}

/// Returns the query for the distinct values of `columns` in a rule's rows, as a batch position and
/// a text array. The limit per subject leaves room for rows whose values are all empty.
#[must_use]
pub fn account_lookup_sql<'c>(
    rule: &ResolvedRule,
    layout: &ParameterLayout<'_>,
    columns: impl Iterator<Item = &'c String>,
) -> String {
    let selection = StatementBuilder::new(std::slice::from_ref(rule), layout).select_rows(0, rule);
    let values = columns.map(|c| {
        format!(
            "t.{}::pg_catalog.text COLLATE pg_catalog.\"C\"",
            quote_ident(c)
        )
    });
    format!(
        "SELECT n, v FROM (SELECT n, v, pg_catalog.row_number() OVER (PARTITION BY n ORDER BY v) AS r \
         FROM (SELECT DISTINCT {} AS n, ARRAY[{}] AS v FROM {} AS t, {} WHERE {}) AS a) AS a WHERE r OPERATOR(pg_catalog.<=) {}",
        selection.position,
        Vec::from_iter(values).join(", "),
        qualified_table(rule),
        selection.from,
        selection.where_clause(),
        2 * MAX_ACCOUNTS
    )
}

/// Returns the statement that probes by all rules of the layout. It selects the batch positions of
/// the subjects whose data remains, possibly with duplicates.
#[must_use]
pub fn probe_sql(rules: &[ResolvedRule], layout: &ParameterLayout<'_>) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    let mut selects = Vec::with_capacity(rules.len());
    for (index, rule) in rules.iter().enumerate() {
        if !layout.applies(index) {
            continue;
        }
        let selection = builder.select_rows(index, rule);
        let mut join_conditions = selection.join_conditions.join(" AND ");
        if !join_conditions.is_empty() {
            join_conditions.push_str(" AND ");
        }
        selects.push(format!(
            "SELECT {} FROM {} WHERE {join_conditions}EXISTS (SELECT FROM {} AS t WHERE {}{})",
            selection.position,
            selection.from,
            qualified_table(rule),
            selection.row_conditions.join(" AND "),
            not_cleared_clause(rule)
        ));
    }
    builder.finish(&selects.join(" UNION ALL "))
}

#[cfg(test)]
mod tests;
