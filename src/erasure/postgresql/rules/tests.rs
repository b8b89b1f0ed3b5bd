//! Tests which rules are rejected, and the error messages.

use super::super::catalog::KeyConstraint;
use super::*;
use domicile_api::rights_targets::{Comparison, ComparisonMode};

fn rule(table: &str, column: &str, clear: &[&str]) -> TableErasure {
    TableErasure {
        table: table.into(),
        columns: [(column.to_owned(), "customerId".to_owned())].into(),
        clear_columns: clear.iter().map(|c| (*c).to_owned()).collect(),
        ..TableErasure::default()
    }
}

/// Returns a rule that follows `columns` to another table.
fn follow_rule(table: &str, columns: &[&str], followed: &str) -> TableErasure {
    let follow = columns
        .iter()
        .map(|c| ((*c).to_owned(), followed.to_owned()));
    TableErasure {
        table: table.into(),
        follow: follow.collect(),
        ..TableErasure::default()
    }
}

fn table(oid: u32) -> CatalogTable {
    let column = |type_name: &str| CatalogColumn {
        type_schema: "pg_catalog".into(),
        type_name: type_name.into(),
        may_select: true,
        may_update: true,
        ..CatalogColumn::default()
    };
    CatalogTable {
        oid,
        relkind: "r".into(),
        has_schema_usage: true,
        may_delete: true,
        columns: [
            ("id".to_owned(), column("int8")),
            ("parent".to_owned(), column("int8")),
            ("tenant".to_owned(), column("int8")),
            ("name".to_owned(), column("text")),
            ("photo".to_owned(), column("bytea")),
            ("place".to_owned(), column("point")),
        ]
        .into(),
        ..CatalogTable::default()
    }
}

fn resolve_with(
    change: impl FnOnce(&mut CatalogTable),
    rule: TableErasure,
) -> Result<Vec<ResolvedRule>, TargetError> {
    let mut table = table(7);
    change(&mut table);
    let catalog = Catalog {
        tables: [(0, table)].into(),
        keys: Vec::new(),
    };
    resolve_rules(&[rule], &catalog)
}

/// Asserts that the rule is rejected with this reason, and with a message that contains `message`.
fn assert_rejected(
    change: impl FnOnce(&mut CatalogTable),
    rule: TableErasure,
    reason: FailureReason,
    message: &str,
) {
    let failure = resolve_with(change, rule).unwrap_err();
    assert_eq!(failure.reason, reason, "{failure}");
    assert!(failure.detail.contains(message), "{failure}");
}

#[test]
fn rejects_unsupported_tables_and_missing_privileges() {
    let (basic_rule, refused) = (|| rule("a", "id", &[]), FailureReason::Refused);
    assert_rejected(
        |t| t.relkind = "v".into(),
        basic_rule(),
        refused,
        "is a view",
    );
    assert_rejected(
        |t| t.relkind = "f".into(),
        basic_rule(),
        refused,
        "foreign table",
    );
    assert_rejected(
        |t| t.relkind = "S".into(),
        basic_rule(),
        refused,
        "is not a table",
    );
    assert_rejected(
        |t| t.row_security_active = true,
        basic_rule(),
        refused,
        "BYPASSRLS",
    );
    let qualified_rule = rule("s.a", "id", &[]);
    assert_rejected(
        |t| t.has_schema_usage = false,
        qualified_rule,
        refused,
        "schema s:",
    );
    assert_rejected(
        |t| t.may_delete = false,
        basic_rule(),
        refused,
        "GRANT DELETE",
    );
    let unreadable = |t: &mut CatalogTable| t.columns.get_mut("id").unwrap().may_select = false;
    assert_rejected(unreadable, basic_rule(), refused, "GRANT SELECT");
    let read_only = |t: &mut CatalogTable| t.columns.get_mut("name").unwrap().may_update = false;
    assert_rejected(
        read_only,
        rule("a", "id", &["name"]),
        refused,
        "GRANT UPDATE",
    );
    assert_rejected(|_| {}, rule("a", "photo", &[]), refused, "of type bytea");
    assert_rejected(
        |_| {},
        rule("a", "ID", &[]),
        FailureReason::Missing,
        "no column ID",
    );
    let long = rule(&"a".repeat(64), "id", &[]);
    assert_rejected(|_| {}, long, FailureReason::Missing, "no table");
    let unconditional = TableErasure {
        table: "a".into(),
        ..TableErasure::default()
    };
    assert_rejected(|_| {}, unconditional, refused, "every row would match");
    assert!(resolve_with(|t| t.may_delete = false, rule("a", "id", &["name"])).is_ok());
    let failure = resolve_rules(&[rule("s.a", "id", &[])], &Catalog::default()).unwrap_err();
    assert_eq!(failure.reason, FailureReason::Missing);
    assert!(
        failure.detail.contains("no table a in schema s:"),
        "{failure}"
    );
}

#[test]
fn not_null_column_requires_valid_replacement() {
    let not_null = |t: &mut CatalogTable| {
        let name = t.columns.get_mut("name").unwrap();
        name.not_null = true;
        name.max_length = Some(10);
    };
    let cleared = rule("a", "id", &["name"]);
    assert_rejected(
        not_null,
        cleared.clone(),
        FailureReason::Refused,
        "a.name is NOT NULL and cannot be cleared: set a replacement value in clearWith",
    );
    let clear_with = |column: &str, text: &str| TableErasure {
        clear_columns: vec![column.to_owned()],
        clear_with: [(column.to_owned(), text.to_owned())].into(),
        ..cleared.clone()
    };
    let resolved = resolve_with(not_null, clear_with("name", "erased")).unwrap();
    assert!(resolved[0].cleared_columns[0].has_replacement());
    assert_rejected(
        not_null,
        clear_with("name", "erased-{random}"),
        FailureReason::Refused,
        "has 23 characters, but the column allows 10",
    );
    assert!(resolve_with(|_| {}, clear_with("id", "0")).is_ok());
    for (column, text) in [("id", "{random}"), ("place", "(0,0)")] {
        assert_rejected(
            |_| {},
            clear_with(column, text),
            FailureReason::Refused,
            "the clearWith value is not supported for a.",
        );
    }
}

#[test]
fn rejects_conflicting_replacements_for_one_column() {
    let catalog = Catalog {
        tables: [(0, table(7)), (1, table(7))].into(),
        keys: Vec::new(),
    };
    let null = rule("a", "id", &["name"]);
    let mut other = rule("a", "parent", &["name"]);
    assert!(resolve_rules(&[null.clone(), other.clone()], &catalog).is_ok());
    other.clear_with = [("name".to_owned(), "erased".to_owned())].into();
    let failure = resolve_rules(&[null, other], &catalog).unwrap_err();
    assert!(
        failure
            .detail
            .contains("write different values to column name"),
        "{failure}"
    );
}

#[test]
fn rejects_case_insensitive_comparison_of_numbers() {
    let mut folded = rule("a", "id", &[]);
    folded.compare = vec![Comparison {
        column: "id".into(),
        like: ComparisonMode::AnyCase,
        country_code: None,
    }];
    assert_rejected(
        |_| {},
        folded,
        FailureReason::Refused,
        "a.id is of type int8, whose values are already compared regardless of formatting",
    );
}

/// Resolves the rules against tables with the OIDs 1, 2, … in rule order, and these keys.
fn resolve_with_keys(
    rules: &[TableErasure],
    keys: &[KeyConstraint],
) -> Result<Vec<ResolvedRule>, TargetError> {
    let tables = (0..rules.len()).map(|n| (n, table(u32::try_from(n).unwrap() + 1)));
    let catalog = Catalog {
        tables: tables.collect(),
        keys: keys.to_vec(),
    };
    resolve_rules(rules, &catalog)
}

fn key(table: u32, columns: &[&str], refers_to: Option<(u32, &[&str])>) -> KeyConstraint {
    let names = |columns: &[&str]| columns.iter().map(|c| (*c).to_owned()).collect();
    KeyConstraint {
        table,
        columns: names(columns),
        refers_to: refers_to.map(|(table, columns)| (table, names(columns))),
        ..KeyConstraint::default()
    }
}

#[test]
fn follow_uses_foreign_key_or_primary_key() {
    let rules = [
        rule("booking", "id", &[]),
        follow_rule("ticket", &["parent"], "public.booking"),
    ];
    let foreign = key(2, &["parent"], Some((1, &["name"])));
    let primary = key(1, &["id"], None);
    for (keys, referenced) in [
        (vec![primary.clone(), foreign], "name"),
        (vec![primary], "id"),
    ] {
        let resolved = resolve_with_keys(&rules, &keys).unwrap();
        let follow = &resolved[1].joins[0];
        assert_eq!(follow.rules, [0]);
        assert_eq!(follow.column_pairs[0].column, "parent");
        assert_eq!(follow.column_pairs[0].referenced, referenced);
    }
    let failure = resolve_with_keys(&rules, &[]).unwrap_err();
    assert!(
        failure.detail.contains(
            "failed to determine which column of public.booking is referenced by ticket.parent"
        ),
        "{failure}"
    );
}

#[test]
fn rejects_follow_that_contradicts_foreign_key() {
    let rules = [
        rule("client", "id", &[]),
        rule("booking", "parent", &[]),
        follow_rule("ticket", &["parent"], "client"),
    ];
    let primary = key(1, &["id"], None);
    let key_to_booking = key(3, &["parent"], Some((2, &["id"])));
    let failure = resolve_with_keys(&rules, &[primary.clone(), key_to_booking]).unwrap_err();
    assert!(
        failure
            .detail
            .contains("ticket.parent refers to booking, not to client"),
        "{failure}"
    );
    // A composite foreign key to a table whose primary key is one of its two columns.
    let composite = key(
        3,
        &["tenant", "parent"],
        Some((1, ["tenant", "id"].as_slice())),
    );
    let keys = [primary, composite];
    let resolved = resolve_with_keys(&rules, &keys).unwrap();
    assert_eq!(resolved[2].joins[0].column_pairs[0].referenced, "id");
    let mut by_tenant = rules;
    by_tenant[2] = follow_rule("ticket", &["tenant"], "client");
    let failure = resolve_with_keys(&by_tenant, &keys).unwrap_err();
    assert!(
        failure.detail.contains("key (tenant, parent) in `follow`"),
        "{failure}"
    );
}

#[test]
fn does_not_follow_rule_that_only_clears_a_reference() {
    let mut replies = follow_rule("letter", &["parent"], "letter");
    replies.clear_columns = vec!["parent".into()];
    let page = follow_rule("page", &["parent"], "letter");
    let keys = [key(1, &["id"], None)];
    let rules = [rule("letter", "tenant", &[]), replies.clone(), page.clone()];
    let mut catalog = Catalog {
        tables: [(0, table(1)), (1, table(1)), (2, table(2))].into(),
        keys: keys.to_vec(),
    };
    let resolved = resolve_rules(&rules, &catalog).unwrap();
    assert_eq!(resolved[1].joins[0].rules, [0]);
    assert_eq!(resolved[2].joins[0].rules, [0]);
    // Rows that an identifier finds belong to the data subject, whichever columns the rule clears.
    let rules = [rule("letter", "tenant", &["tenant"]), replies.clone(), page];
    let resolved = resolve_rules(&rules, &catalog).unwrap();
    assert_eq!(resolved[1].joins[0].rules, [0]);
    assert_eq!(resolved[2].joins[0].rules, [0]);
    // That holds for every identifier.
    let mut rules = rules.to_vec();
    rules.push(TableErasure {
        columns: [("name".to_owned(), "email".to_owned())].into(),
        ..rule("letter", "name", &[])
    });
    catalog.tables.insert(3, table(1));
    let resolved = resolve_rules(&rules, &catalog).unwrap();
    assert_eq!(resolved[2].joins[0].rules, [0, 3]);
    catalog.tables.retain(|index, _| *index < 2);
    let failure = resolve_rules(&[replies.clone(), replies], &catalog).unwrap_err();
    assert!(failure.detail.contains("in a cycle"), "{failure}");
}

/// Replies to replies would remain, and could no longer be found.
#[test]
fn rejects_self_join_that_erases_one_level_of_a_tree() {
    let catalog = Catalog {
        tables: [(0, table(1)), (1, table(1))].into(),
        keys: vec![key(1, &["id"], None)],
    };
    let mut replies = follow_rule("letter", &["parent"], "letter");
    for clears in [vec![], vec!["parent".to_owned(), "name".to_owned()]] {
        replies.clear_columns = clears;
        let rules = [rule("letter", "tenant", &[]), replies.clone()];
        let failure = resolve_rules(&rules, &catalog).unwrap_err();
        assert!(failure.detail.contains("in a cycle"), "{failure}");
    }
}

#[test]
fn follow_requires_all_columns_of_composite_key() {
    let keys = [
        key(1, &["tenant", "id"], None),
        key(
            2,
            &["tenant", "parent"],
            Some((1, ["tenant", "id"].as_slice())),
        ),
    ];
    let booking = rule("booking", "name", &[]);
    let partial = follow_rule("ticket", &["parent"], "booking");
    let failure = resolve_with_keys(&[booking.clone(), partial], &keys).unwrap_err();
    assert!(
        failure.detail.contains("key (tenant, parent) in `follow`"),
        "{failure}"
    );
    let complete = follow_rule("ticket", &["parent", "tenant"], "booking");
    let resolved = resolve_with_keys(&[booking, complete], &keys).unwrap();
    let column_pairs = &resolved[1].joins[0].column_pairs;
    let pairs: Vec<_> = column_pairs
        .iter()
        .map(|l| (l.column.as_str(), l.referenced.as_str()))
        .collect();
    assert_eq!(pairs, [("tenant", "tenant"), ("parent", "id")]);
}

#[test]
fn rejects_follow_to_unlisted_table_or_in_a_cycle() {
    let keys = [key(1, &["id"], None), key(2, &["id"], None)];
    let failure =
        resolve_with_keys(&[follow_rule("ticket", &["parent"], "booking")], &keys).unwrap_err();
    assert!(
        failure
            .detail
            .contains("ticket.parent names table booking, but the target has no rule for booking"),
        "{failure}"
    );
    for cycle in [
        vec![follow_rule("a", &["parent"], "a")],
        vec![
            follow_rule("a", &["parent"], "b"),
            follow_rule("b", &["parent"], "a"),
        ],
    ] {
        let failure = resolve_with_keys(&cycle, &keys).unwrap_err();
        assert!(failure.detail.contains("in a cycle"), "{failure}");
    }
}
