//! Tests the text of the generated statements. The tests in `tests/rights/connectors` run them
//! against PostgreSQL.

use super::super::column_types::MatchableType;
use super::super::comparison::ColumnComparison;
use super::super::table_joins::ColumnPair;
use super::*;
use domicile_api::rights_targets::{Comparison, ComparisonMode};

pub fn column(name: &str, column_type: MatchableType, mode: Option<ComparisonMode>) -> MatchColumn {
    let comparison = mode.map(|mode| Comparison {
        column: name.into(),
        like: mode,
        country_code: None,
    });
    MatchColumn {
        name: name.into(),
        identifier: "x".into(),
        comparison: ColumnComparison::new(column_type, comparison.as_ref(), None).unwrap(),
    }
}

pub fn rule(oid: u32, columns: Vec<MatchColumn>, clear: &[&str]) -> ResolvedRule {
    ResolvedRule {
        name: format!("shop.t{oid}"),
        schema: "shop".into(),
        table: format!("t{oid}"),
        oid,
        columns,
        cleared_columns: clear.iter().map(|c| ClearedColumn::null(c)).collect(),
        ..ResolvedRule::default()
    }
}

#[test]
fn delete_matches_all_columns() {
    let mut quoted_rule = rule(
        1,
        vec![
            column("id", MatchableType::Integer, None),
            column("mail", MatchableType::Citext("public".into()), None),
        ],
        &[],
    );
    quoted_rule.table = "Ord\"ers".into();
    let rules = [quoted_rule];
    assert_eq!(
        erase_sql(&rules, &ParameterLayout::new(&rules, &[]), false),
        "WITH d0 AS (DELETE FROM \"shop\".\"Ord\"\"ers\" AS t USING unnest($1::pg_catalog.int4[], \
         $2::pg_catalog.int8[], $3::pg_catalog.text[]::\"public\".citext[]) AS s(n, c0, c1) \
         WHERE t.\"id\" OPERATOR(pg_catalog.=) s.c0 AND t.\"mail\" OPERATOR(\"public\".=) s.c1 RETURNING s.n AS n) \
         SELECT 0, n, pg_catalog.count(*) FROM d0 GROUP BY n"
    );
}

#[test]
fn probe_checks_cleared_columns() {
    let not_cleared = "AND (t.\"a\" IS NOT NULL OR t.\"b\" IS NOT NULL)";
    let rules = [rule(
        1,
        vec![column("id", MatchableType::Integer, None)],
        &["a", "b"],
    )];
    let layout = ParameterLayout::new(&rules, &[]);
    let sql = erase_sql(&rules, &layout, false);
    assert!(
        sql.contains("SET \"a\" = NULL, \"b\" = NULL FROM unnest("),
        "{sql}"
    );
    assert!(sql.contains(not_cleared), "{sql}");
    assert!(probe_sql(&rules, &layout).ends_with(&format!("{not_cleared})")));
}

#[test]
fn rules_share_identical_parameters() {
    let text_column = |name: &str, mode| vec![column(name, MatchableType::Text, mode)];
    let rules = [
        rule(1, text_column("id", None), &[]),
        rule(2, text_column("customer", None), &[]),
        rule(
            3,
            text_column("customer", Some(ComparisonMode::AnyCase)),
            &[],
        ),
    ];
    let layout = ParameterLayout::new(&rules, &[]);
    let first_params: Vec<usize> = layout.sources.iter().map(|(first, _)| *first).collect();
    assert_eq!(first_params, [1, 3]);
    let sources: Vec<_> = (0..3).map(|index| layout.source_index(index)).collect();
    assert_eq!(sources, [Some(0), Some(0), Some(1)]);
}

#[test]
fn finds_child_rows_through_parent_rows() {
    let parent = rule(
        1,
        vec![column("id", MatchableType::Integer, None)],
        &["name"],
    );
    let mut child = rule(2, Vec::new(), &[]);
    child.joins = vec![TableJoin {
        rules: vec![0],
        column_pairs: vec![ColumnPair {
            column: "parent".into(),
            referenced: "id".into(),
            operator: EQ.into(),
        }],
    }];
    let rules = [parent, child];
    let sql = erase_sql(&rules, &ParameterLayout::new(&rules, &[]), false);
    // The child rows are found even if the parent row is cleared or gone.
    assert!(
        sql.contains(
            "f0 AS (SELECT s.n, s.c0 AS k0 FROM unnest($1::pg_catalog.int4[], $2::pg_catalog.int8[]) AS s(n, c0))"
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
