//! Generates the PostgreSQL statements that export a data subject's rows for an access request,
//! from the erasure rules (the configured entries that select a data subject's rows in a table).
//!
//! Large values are returned in chunks, so that memory use is bounded. For a row of another data
//! subject, only the columns that refer to the requesting subject are exported.

use super::{EQ, ParameterLayout, StatementBuilder, qualified_table};
use crate::export_values::CHUNK_SIZE;
use crate::postgresql::rules::ResolvedRule;
use crate::postgresql::statements::quote_ident;

/// The maximum size in bytes of a row's inline values, divided evenly among its columns. Larger
/// values are returned in chunks.
const MAX_INLINE_ROW_BYTES: usize = 4 << 20;

/// The rules of one table whose rows are exported with the same columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportGroup {
    /// Indexes of the rules that find the rows.
    pub rules: Vec<usize>,
    /// Indexes of the rules whose rows are excluded, because another group exports them in full.
    excluded_rules: Vec<usize>,
    /// The columns to export, or all columns if unset.
    pub only_columns: Option<Vec<String>>,
}

/// A column to export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportColumn {
    pub name: String,
    pub encoding: ColumnEncoding,
}

/// How a column's values are encoded in an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnEncoding {
    /// A fixed-length type, which is always inline.
    FixedLength,
    /// A variable-length type, which is chunked in its text form if it is large.
    Text,
    /// Like `Text`, but a value with a fractional part becomes a string, to preserve trailing
    /// zeros.
    Numeric,
    /// `bytea`, which is Base64-encoded inline or chunked as raw bytes.
    Bytes,
}

/// Groups the rules by table and exported columns, so that a row is exported once even if several
/// rules find it.
#[must_use]
pub fn export_groups(rules: &[ResolvedRule]) -> Vec<ExportGroup> {
    let mut groups: Vec<ExportGroup> = Vec::new();
    for (index, rule) in rules.iter().enumerate() {
        let only_columns = rule.clears_reference.then(|| {
            let mut only_columns: Vec<String> = rule
                .cleared_columns
                .iter()
                .map(|c| c.column.clone())
                .collect();
            only_columns.sort_unstable();
            only_columns
        });
        let is_same_group = |group: &&mut ExportGroup| {
            let first_rule = group.rules.first().and_then(|index| rules.get(*index));
            first_rule.is_some_and(|r| r.oid == rule.oid) && group.only_columns == only_columns
        };
        if let Some(group) = groups.iter_mut().find(is_same_group) {
            group.rules.push(index);
            continue;
        }
        let full_rows = |(_, r): &(usize, &ResolvedRule)| r.oid == rule.oid && !r.clears_reference;
        let full_rows = rules
            .iter()
            .enumerate()
            .filter(full_rows)
            .map(|(index, _)| index);
        groups.push(ExportGroup {
            rules: vec![index],
            excluded_rules: only_columns
                .iter()
                .flat_map(|_| full_rows.clone())
                .collect(),
            only_columns,
        });
    }
    groups
}

/// Returns the statement that reads the rows of a group.
///
/// For each row, the statement first returns the chunks of its large values, tagged with their
/// 1-based column number. It then returns the row itself as JSON, tagged with 0, in which those
/// values are null.
#[must_use]
pub fn export_sql(
    rules: &[ResolvedRule],
    layout: &ParameterLayout<'_>,
    group: &ExportGroup,
    columns: &[ExportColumn],
) -> String {
    let mut builder = StatementBuilder::new(rules, layout);
    // A shared row, such as an address, is the data subject's data too, although an erasure keeps
    // it.
    let mut row_ids =
        builder.row_ids_sql_with(&group.rules, StatementBuilder::select_rows_with_shared);
    if !group.excluded_rules.is_empty() {
        row_ids = format!(
            "({row_ids}) EXCEPT ({})",
            builder.row_ids_sql(&group.excluded_rules)
        );
    }
    let first_rule = group.rules.first().and_then(|index| rules.get(*index));
    let max_inline_bytes = MAX_INLINE_ROW_BYTES / columns.len().max(1);
    let (mut chunks, mut values) = (String::new(), Vec::with_capacity(columns.len()));
    for (position, column) in columns.iter().enumerate() {
        let name = quote_ident(&column.name);
        let (value, length, bytes) = match column.encoding {
            ColumnEncoding::FixedLength => {
                values.push(format!("t.{name}"));
                continue;
            }
            ColumnEncoding::Text | ColumnEncoding::Numeric => (
                match column.encoding {
                    // Export as a string, because JSON parsers would turn 19.90 into 19.9.
                    ColumnEncoding::Numeric => format!(
                        "CASE WHEN pg_catalog.scale(t.{name}) OPERATOR(pg_catalog.>) 0 \
                         THEN pg_catalog.to_json(t.{name}::pg_catalog.text) ELSE pg_catalog.to_json(t.{name}) END"
                    ),
                    _ => format!("t.{name}"),
                },
                format!("pg_catalog.octet_length(t.{name}::pg_catalog.text)"),
                format!("pg_catalog.convert_to(t.{name}::pg_catalog.text, 'UTF8')"),
            ),
            ColumnEncoding::Bytes => (
                format!(
                    "pg_catalog.json_build_object('base64', \
                     pg_catalog.translate(pg_catalog.encode(t.{name}, 'base64'), E'\\n', ''))"
                ),
                format!("pg_catalog.octet_length(t.{name})"),
                // The concatenation detoasts the value once, rather than for each chunk.
                format!("t.{name} OPERATOR(pg_catalog.||) ''::pg_catalog.bytea"),
            ),
        };
        values.push(format!(
            "CASE WHEN {length} OPERATOR(pg_catalog.<=) {max_inline_bytes} THEN {value} END AS {name}"
        ));
        chunks.push_str(&format!(
            "SELECT {} AS n, pg_catalog.substr(b.v, g.i OPERATOR(pg_catalog.*) {CHUNK_SIZE} OPERATOR(pg_catalog.+) 1, {CHUNK_SIZE}) AS v \
             FROM (SELECT {bytes} AS v WHERE {length} OPERATOR(pg_catalog.>) {max_inline_bytes} OFFSET 0) AS b, \
             pg_catalog.generate_series(0, (pg_catalog.octet_length(b.v) OPERATOR(pg_catalog.-) 1) \
             OPERATOR(pg_catalog./) {CHUNK_SIZE}) AS g(i) UNION ALL ",
            position + 1
        ));
    }
    let select = format!(
        "SELECT p.n, p.v FROM ({row_ids}) AS m, {} AS t, LATERAL ({chunks}SELECT 0 AS n, \
         pg_catalog.convert_to(pg_catalog.row_to_json(r.*)::pg_catalog.text, 'UTF8') AS v FROM (SELECT {}) AS r) AS p \
         WHERE t.tableoid {EQ} m.o AND t.ctid {EQ} m.c",
        first_rule.map(qualified_table).unwrap_or_default(),
        values.join(", ")
    );
    builder.finish(&select)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{column, rule};
    use super::*;
    use crate::postgresql::column_types::MatchableType;
    use crate::postgresql::table_joins::{ColumnPair, TableJoin};

    fn joined_rule(oid: u32, column: &str, clear: &[&str]) -> ResolvedRule {
        let pair = ColumnPair {
            column: column.into(),
            referenced: "id".into(),
            operator: EQ.into(),
        };
        ResolvedRule {
            joins: vec![TableJoin {
                rules: vec![0],
                column_pairs: vec![pair],
            }],
            clears_reference: clear == [column],
            ..rule(oid, Vec::new(), clear)
        }
    }

    #[test]
    fn exports_only_the_reference_from_other_subjects_rows() {
        let text_column = |name| vec![column(name, MatchableType::Text, None)];
        let rules = [
            rule(1, text_column("id"), &[]),
            joined_rule(2, "seller", &["seller"]),
            rule(2, text_column("buyer"), &[]),
            joined_rule(2, "reviewer", &["reviewer"]),
            rule(2, text_column("mail"), &["mail"]),
            joined_rule(3, "seller", &["seller", "note"]),
            joined_rule(1, "boss", &["boss"]),
        ];
        let group = |rules: &[usize], excluded: &[usize], only_columns: Option<&str>| ExportGroup {
            rules: rules.to_vec(),
            excluded_rules: excluded.to_vec(),
            only_columns: only_columns.map(|only_columns| vec![only_columns.to_owned()]),
        };
        assert_eq!(
            export_groups(&rules),
            [
                group(&[0], &[], None),
                group(&[1], &[2, 4], Some("seller")),
                group(&[2, 4], &[], None),
                group(&[3], &[2, 4], Some("reviewer")),
                group(&[5], &[], None),
                group(&[6], &[0], Some("boss")),
            ]
        );
    }

    #[test]
    fn exports_rows_found_by_several_rules_once() {
        let text_column = |name| vec![column(name, MatchableType::Text, None)];
        let rules = [
            rule(1, text_column("a"), &[]),
            rule(1, text_column("b"), &["b"]),
        ];
        let (layout, groups) = (ParameterLayout::new(&rules, &[]), export_groups(&rules));
        let columns = [ExportColumn {
            name: "o\"k".into(),
            encoding: ColumnEncoding::FixedLength,
        }];
        let sql = export_sql(&rules, &layout, &groups[0], &columns);
        assert_eq!(groups.len(), 1);
        assert_eq!(sql.matches(" UNION ").count(), 1, "{sql}");
        // Rows that are already cleared are exported too, because they still belong to the data
        // subject.
        assert!(!sql.contains("IS NOT NULL"), "{sql}");
        assert!(sql.contains("(SELECT t.\"o\"\"k\") AS r"), "{sql}");
    }
}
