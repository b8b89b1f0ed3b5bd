//! The statements that hand on what the rules find of a person.
//!
//! Owns which rows are whole ones, and how a row comes in pieces that fit into memory. Pure.
//! Never: shows of somebody else's row more than what refers to the person.

use super::{IS, Layout, Writer, table};
use crate::plain::PIECE;
use crate::postgresql::rules::Rule;
use crate::postgresql::statements::quote;

/// So much of a row comes as one record, shared out among its columns. What is longer comes in pieces.
const ROW: usize = 4 << 20;

/// Rows of a table that are handed on alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// Places of the rules that find them.
    pub rules: Vec<usize>,
    /// Of the rules whose rows are handed on with another part.
    without: Vec<usize>,
    /// Only these columns; none: all of them.
    pub only: Option<Vec<String>>,
}

/// A column of a row that is handed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handed {
    /// Its name.
    pub name: String,
    /// What it may hold.
    pub size: Size,
}

/// What a column may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A few bytes.
    Small,
    /// Something that has a text of any length.
    Text,
    /// The same, with digits after a point that count although they are zeros.
    Number,
    /// Bytes.
    Bytes,
}

/// What to hand on, table by table: each row once, whichever rules find it.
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

/// Reads the rows of a part. Of each first come the pieces of its long values, with the number of their column, counted from 1,
/// and then under 0 the row itself as JSON, where those are null.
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
                    // As a text, since who reads JSON would make 19.9 of 19.90.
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
                // Unpacked once, not for each piece.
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
        // Also what is cleared already: the row is still the person's.
        assert!(!sql.contains("IS NOT NULL"), "{sql}");
        assert!(sql.contains("(SELECT t.\"o\"\"k\") AS r"), "{sql}");
    }
}
