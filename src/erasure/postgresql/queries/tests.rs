//! Tests the text of the generated statements. The tests in `tests/rights/connectors` run them
//! against PostgreSQL.

use super::super::comparing::Comparing;
use super::super::following::Link;
use super::super::values::Kind;
use super::*;
use domicile_api::rights_targets::{Comparison, ComparisonMode};

pub fn column(name: &str, kind: Kind, like: Option<ComparisonMode>) -> Column {
    let comparison = like.map(|like| Comparison {
        column: name.into(),
        like,
        country_code: None,
    });
    Column {
        name: name.into(),
        identifier: "x".into(),
        comparing: Comparing::new(kind, comparison.as_ref(), None).unwrap(),
    }
}

pub fn rule(oid: u32, columns: Vec<Column>, clear: &[&str]) -> Rule {
    Rule {
        name: format!("shop.t{oid}"),
        schema: "shop".into(),
        table: format!("t{oid}"),
        oid,
        columns,
        clears: clear.iter().map(|c| Clear::null(c)).collect(),
        ..Rule::default()
    }
}

#[test]
fn rows_are_deleted_by_every_column() {
    let mut one = rule(
        1,
        vec![
            column("id", Kind::Integer, None),
            column("mail", Kind::CaseInsensitive("public".into()), None),
        ],
        &[],
    );
    one.table = "Ord\"ers".into();
    let rules = [one];
    assert_eq!(
        erase(&rules, &Layout::new(&rules), false),
        "WITH d0 AS (DELETE FROM \"shop\".\"Ord\"\"ers\" AS t USING unnest($1::pg_catalog.int4[], \
         $2::pg_catalog.int8[], $3::pg_catalog.text[]::\"public\".citext[]) AS s(n, c0, c1) \
         WHERE t.\"id\" OPERATOR(pg_catalog.=) s.c0 AND t.\"mail\" OPERATOR(\"public\".=) s.c1 RETURNING s.n AS n) \
         SELECT 0, n, pg_catalog.count(*) FROM d0 GROUP BY n"
    );
}

#[test]
fn cleared_columns_are_what_a_probe_looks_at() {
    let left = "AND (t.\"a\" IS NOT NULL OR t.\"b\" IS NOT NULL)";
    let rules = [rule(
        1,
        vec![column("id", Kind::Integer, None)],
        &["a", "b"],
    )];
    let layout = Layout::new(&rules);
    let erase = erase(&rules, &layout, false);
    assert!(
        erase.contains("SET \"a\" = NULL, \"b\" = NULL FROM unnest("),
        "{erase}"
    );
    assert!(erase.contains(left), "{erase}");
    assert!(probe(&rules, &layout).ends_with(&format!("{left})")));
}

#[test]
fn the_same_values_are_sent_once() {
    let by = |name: &str, like| vec![column(name, Kind::Text, like)];
    let rules = [
        rule(1, by("id", None), &[]),
        rule(2, by("customer", None), &[]),
        rule(3, by("customer", Some(ComparisonMode::AnyCase)), &[]),
    ];
    let layout = Layout::new(&rules);
    let firsts: Vec<usize> = layout.sources.iter().map(|(first, _)| *first).collect();
    assert_eq!(firsts, [1, 3]);
    let sources: Vec<_> = (0..3).map(|at| layout.source(at)).collect();
    assert_eq!(sources, [Some(0), Some(0), Some(1)]);
}

#[test]
fn rows_that_belong_to_others_are_found_by_them() {
    let parent = rule(1, vec![column("id", Kind::Integer, None)], &["name"]);
    let mut child = rule(2, Vec::new(), &[]);
    child.follows = vec![Follow {
        rules: vec![0],
        links: vec![Link {
            column: "parent".into(),
            referenced: "id".into(),
            equals: IS.into(),
        }],
    }];
    let rules = [parent, child];
    let sql = erase(&rules, &Layout::new(&rules), false);
    // The parent row is selected even if it has already been cleared.
    assert!(
        sql.contains(
            "f0 AS (SELECT s.n AS n, t.\"id\" AS k0 FROM \"shop\".\"t1\" AS t, \
             unnest($1::pg_catalog.int4[], $2::pg_catalog.int8[]) AS s(n, c0) \
             WHERE t.\"id\" OPERATOR(pg_catalog.=) s.c0)"
        ),
        "{sql}"
    );
    assert!(
        sql.contains(
            "DELETE FROM \"shop\".\"t2\" AS t USING f0 AS p0 WHERE t.\"parent\" OPERATOR(pg_catalog.=) p0.k0"
        ),
        "{sql}"
    );
}
