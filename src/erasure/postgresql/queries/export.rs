//! Generates the SQL statements that export a data subject's rows.
//!
//! Large values are returned in chunks, so that memory use is bounded. For a row of another data
//! subject, only the columns that refer to the requesting subject are exported.

use super::{IS, Layout, Writer, table};
use crate::plain::PIECE;
use crate::postgresql::rules::Rule;
use crate::postgresql::statements::quote;

/// The maximum size in bytes of a row's inline values, divided evenly among its columns. Larger
/// values are returned in chunks.
const ROW: usize = 4 << 20;

/// The rules of one table whose rows are exported with the same columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Indexes of the rules that find the rows.
    pub rules: Vec<usize>,
    /// Indexes of the rules whose rows are excluded, because another group exports them in full.
    without: Vec<usize>,
    /// The columns to export, or all columns if unset.
    pub only: Option<Vec<String>>,
}

/// A column to export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handed {
    pub name: String,
    pub size: Size,
}

/// How a column's values are encoded in an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A fixed-length type, which is always inline.
    Small,
    /// A variable-length type, which is chunked in its text form if it is large.
    Text,
    /// Like `Text`, but a value with a fractional part becomes a string, to preserve trailing
    /// zeros.
    Number,
    /// `bytea`, which is Base64-encoded inline or chunked as raw bytes.
    Bytes,
}

/// Groups the rules by table and exported columns, so that a row is exported once even if several
/// rules find it.
#[must_use]
pub fn parts(rules: &[Rule]) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    for (at, rule) in rules.iter().enumerate() {
        let only = rule.clears_reference.then(|| {
            let mut only: Vec<String> = rule.clears.iter().map(|c| c.column.clone()).collect();
            only.sort_unstable();
            only
        });
        let same = |part: &&mut Part| {
            let of = part.rules.first().and_then(|at| rules.get(*at));
            of.is_some_and(|r| r.oid == rule.oid) && part.only == only
        };
        if let Some(part) = parts.iter_mut().find(same) {
            part.rules.push(at);
            continue;
        }
        let whole = |(_, r): &(usize, &Rule)| r.oid == rule.oid && !r.clears_reference;
        let whole = rules.iter().enumerate().filter(whole).map(|(at, _)| at);
        parts.push(Part {
            rules: vec![at],
            without: only.iter().flat_map(|_| whole.clone()).collect(),
            only,
        });
    }
    parts
}

/// Returns the statement that reads the rows of a group.
///
/// For each row, the statement first returns the chunks of its large values, tagged with their
/// 1-based column number. It then returns the row itself as JSON, tagged with 0, in which those
/// values are null.
#[must_use]
pub fn export(rules: &[Rule], layout: &Layout<'_>, part: &Part, columns: &[Handed]) -> String {
    let mut writer = Writer::new(rules, layout);
    // A shared row, such as an address, is the data subject's data too, although an erasure keeps it.
    let mut found = writer.rows_by(&part.rules, Writer::matching_with_shared);
    if !part.without.is_empty() {
        found = format!("({found}) EXCEPT ({})", writer.rows(&part.without));
    }
    let of = part.rules.first().and_then(|at| rules.get(*at));
    let longest = ROW / columns.len().max(1);
    let (mut pieces, mut values) = (String::new(), Vec::with_capacity(columns.len()));
    for (place, column) in columns.iter().enumerate() {
        let name = quote(&column.name);
        let (value, length, bytes) = match column.size {
            Size::Small => {
                values.push(format!("t.{name}"));
                continue;
            }
            Size::Text | Size::Number => (
                match column.size {
                    // Export as a string, because JSON parsers would turn 19.90 into 19.9.
                    Size::Number => format!(
                        "CASE WHEN pg_catalog.scale(t.{name}) OPERATOR(pg_catalog.>) 0 \
                         THEN pg_catalog.to_json(t.{name}::pg_catalog.text) ELSE pg_catalog.to_json(t.{name}) END"
                    ),
                    _ => format!("t.{name}"),
                },
                format!("pg_catalog.octet_length(t.{name}::pg_catalog.text)"),
                format!("pg_catalog.convert_to(t.{name}::pg_catalog.text, 'UTF8')"),
            ),
            Size::Bytes => (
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
            "CASE WHEN {length} OPERATOR(pg_catalog.<=) {longest} THEN {value} END AS {name}"
        ));
        pieces.push_str(&format!(
            "SELECT {} AS n, pg_catalog.substr(b.v, g.i OPERATOR(pg_catalog.*) {PIECE} OPERATOR(pg_catalog.+) 1, {PIECE}) AS v \
             FROM (SELECT {bytes} AS v WHERE {length} OPERATOR(pg_catalog.>) {longest} OFFSET 0) AS b, \
             pg_catalog.generate_series(0, (pg_catalog.octet_length(b.v) OPERATOR(pg_catalog.-) 1) \
             OPERATOR(pg_catalog./) {PIECE}) AS g(i) UNION ALL ",
            place + 1
        ));
    }
    let select = format!(
        "SELECT p.n, p.v FROM ({found}) AS m, {} AS t, LATERAL ({pieces}SELECT 0 AS n, \
         pg_catalog.convert_to(pg_catalog.row_to_json(r.*)::pg_catalog.text, 'UTF8') AS v FROM (SELECT {}) AS r) AS p \
         WHERE t.tableoid {IS} m.o AND t.ctid {IS} m.c",
        of.map(table).unwrap_or_default(),
        values.join(", ")
    );
    writer.finish(&select)
}

#[cfg(test)]
mod tests {
    use super::super::tests::{column, rule};
    use super::*;
    use crate::postgresql::following::{Follow, Link};
    use crate::postgresql::values::Kind;

    fn refers(oid: u32, column: &str, clear: &[&str]) -> Rule {
        let link = Link {
            column: column.into(),
            referenced: "id".into(),
            equals: IS.into(),
        };
        Rule {
            follows: vec![Follow {
                rules: vec![0],
                links: vec![link],
            }],
            clears_reference: clear == [column],
            ..rule(oid, Vec::new(), clear)
        }
    }

    #[test]
    fn of_other_peoples_rows_only_the_reference_is_handed_on() {
        let by = |name| vec![column(name, Kind::Text, None)];
        let rules = [
            rule(1, by("id"), &[]),
            refers(2, "seller", &["seller"]),
            rule(2, by("buyer"), &[]),
            refers(2, "reviewer", &["reviewer"]),
            rule(2, by("mail"), &["mail"]),
            refers(3, "seller", &["seller", "note"]),
            refers(1, "boss", &["boss"]),
        ];
        let part = |rules: &[usize], without: &[usize], only: Option<&str>| Part {
            rules: rules.to_vec(),
            without: without.to_vec(),
            only: only.map(|only| vec![only.to_owned()]),
        };
        assert_eq!(
            parts(&rules),
            [
                part(&[0], &[], None),
                part(&[1], &[2, 4], Some("seller")),
                part(&[2, 4], &[], None),
                part(&[3], &[2, 4], Some("reviewer")),
                part(&[5], &[], None),
                part(&[6], &[0], Some("boss")),
            ]
        );
    }

    #[test]
    fn rows_are_found_by_every_rule_and_handed_on_once() {
        let by = |name| vec![column(name, Kind::Text, None)];
        let rules = [rule(1, by("a"), &[]), rule(1, by("b"), &["b"])];
        let (layout, parts) = (Layout::new(&rules), parts(&rules));
        let columns = [Handed {
            name: "o\"k".into(),
            size: Size::Small,
        }];
        let sql = export(&rules, &layout, &parts[0], &columns);
        assert_eq!(parts.len(), 1);
        assert_eq!(sql.matches(" UNION ").count(), 1, "{sql}");
        // Rows that are already cleared are exported too, because they still belong to the data
        // subject.
        assert!(!sql.contains("IS NOT NULL"), "{sql}");
        assert!(sql.contains("(SELECT t.\"o\"\"k\") AS r"), "{sql}");
    }
}
