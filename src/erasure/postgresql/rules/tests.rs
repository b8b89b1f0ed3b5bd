//! Tests which rules are rejected, and the error messages.

use super::super::catalogue::Key;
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
fn following(table: &str, columns: &[&str], followed: &str) -> TableErasure {
    let follow = columns
        .iter()
        .map(|c| ((*c).to_owned(), followed.to_owned()));
    TableErasure {
        table: table.into(),
        follow: follow.collect(),
        ..TableErasure::default()
    }
}

fn table(oid: u32) -> Table {
    let facts = |type_name: &str| ColumnType {
        type_schema: "pg_catalog".into(),
        type_name: type_name.into(),
        may_select: true,
        may_update: true,
        ..ColumnType::default()
    };
    Table {
        oid,
        kind: "r".into(),
        usable: true,
        may_delete: true,
        columns: [
            ("id".to_owned(), facts("int8")),
            ("parent".to_owned(), facts("int8")),
            ("tenant".to_owned(), facts("int8")),
            ("name".to_owned(), facts("text")),
            ("photo".to_owned(), facts("bytea")),
            ("place".to_owned(), facts("point")),
        ]
        .into(),
        ..Table::default()
    }
}

fn plan(change: impl FnOnce(&mut Table), rule: TableErasure) -> Result<Vec<Rule>, TargetError> {
    let mut table = table(7);
    change(&mut table);
    let seen = Catalogue {
        tables: [(0, table)].into(),
        keys: Vec::new(),
    };
    understand(&[rule], &seen)
}

/// Asserts that the rule is rejected with this reason, and with a message that contains `message`.
fn refuses(change: impl FnOnce(&mut Table), rule: TableErasure, reason: FailureReason, words: &str) {
    let failure = plan(change, rule).unwrap_err();
    assert_eq!(failure.reason, reason, "{failure}");
    assert!(failure.detail.contains(words), "{failure}");
}

#[test]
fn what_cant_be_erased_from_is_said() {
    let (plain, refused) = (|| rule("a", "id", &[]), FailureReason::Refused);
    refuses(|t| t.kind = "v".into(), plain(), refused, "is a view");
    refuses(|t| t.kind = "f".into(), plain(), refused, "foreign table");
    refuses(|t| t.kind = "S".into(), plain(), refused, "is not a table");
    refuses(|t| t.hides = true, plain(), refused, "BYPASSRLS");
    let in_s = rule("s.a", "id", &[]);
    refuses(|t| t.usable = false, in_s, refused, "schema s:");
    refuses(|t| t.may_delete = false, plain(), refused, "GRANT DELETE");
    let unreadable = |t: &mut Table| t.columns.get_mut("id").unwrap().may_select = false;
    refuses(unreadable, plain(), refused, "GRANT SELECT");
    let fixed = |t: &mut Table| t.columns.get_mut("name").unwrap().may_update = false;
    refuses(fixed, rule("a", "id", &["name"]), refused, "GRANT UPDATE");
    refuses(|_| {}, rule("a", "photo", &[]), refused, "of type bytea");
    refuses(
        |_| {},
        rule("a", "ID", &[]),
        FailureReason::Missing,
        "no column ID",
    );
    let long = rule(&"a".repeat(64), "id", &[]);
    refuses(|_| {}, long, FailureReason::Missing, "no table");
    let everybody = TableErasure {
        table: "a".into(),
        ..TableErasure::default()
    };
    refuses(|_| {}, everybody, refused, "every row would match");
    assert!(plan(|t| t.may_delete = false, rule("a", "id", &["name"])).is_ok());
    let failure = understand(&[rule("s.a", "id", &[])], &Catalogue::default()).unwrap_err();
    assert_eq!(failure.reason, FailureReason::Missing);
    assert!(
        failure.detail.contains("no table a in schema s:"),
        "{failure}"
    );
}

#[test]
fn what_may_not_be_null_is_written_over() {
    let must = |t: &mut Table| {
        let name = t.columns.get_mut("name").unwrap();
        name.not_null = true;
        name.longest = Some(10);
    };
    let cleared = rule("a", "id", &["name"]);
    refuses(
        must,
        cleared.clone(),
        FailureReason::Refused,
        "a.name is NOT NULL and cannot be cleared: set a replacement value in clearWith",
    );
    let with = |column: &str, text: &str| TableErasure {
        clear_columns: vec![column.to_owned()],
        clear_with: [(column.to_owned(), text.to_owned())].into(),
        ..cleared.clone()
    };
    let understood = plan(must, with("name", "erased")).unwrap();
    assert!(understood[0].clears[0].replaces());
    refuses(
        must,
        with("name", "erased-{random}"),
        FailureReason::Refused,
        "has 23 characters, but the column allows 10",
    );
    assert!(plan(|_| {}, with("id", "0")).is_ok());
    for (column, text) in [("id", "{random}"), ("place", "(0,0)")] {
        refuses(
            |_| {},
            with(column, text),
            FailureReason::Refused,
            "the clearWith value is not supported for a.",
        );
    }
}

#[test]
fn two_rules_of_a_table_write_the_same() {
    let seen = Catalogue {
        tables: [(0, table(7)), (1, table(7))].into(),
        keys: Vec::new(),
    };
    let null = rule("a", "id", &["name"]);
    let mut other = rule("a", "parent", &["name"]);
    assert!(understand(&[null.clone(), other.clone()], &seen).is_ok());
    other.clear_with = [("name".to_owned(), "erased".to_owned())].into();
    let failure = understand(&[null, other], &seen).unwrap_err();
    assert!(
        failure
            .detail
            .contains("write different values to column name"),
        "{failure}"
    );
}

#[test]
fn a_number_is_compared_by_its_value() {
    let mut folded = rule("a", "id", &[]);
    folded.compare = vec![Comparison {
        column: "id".into(),
        like: ComparisonMode::AnyCase,
        country_code: None,
    }];
    refuses(
        |_| {},
        folded,
        FailureReason::Refused,
        "a.id is of type int8, whose values are already compared regardless of formatting",
    );
}

/// Resolves the rules against tables with the OIDs 1, 2, … in rule order, and these keys.
fn plan_all(rules: &[TableErasure], keys: &[Key]) -> Result<Vec<Rule>, TargetError> {
    let tables = (0..rules.len()).map(|n| (n, table(u32::try_from(n).unwrap() + 1)));
    let seen = Catalogue {
        tables: tables.collect(),
        keys: keys.to_vec(),
    };
    understand(rules, &seen)
}

fn key(table: u32, columns: &[&str], refers_to: Option<(u32, &[&str])>) -> Key {
    let names = |columns: &[&str]| columns.iter().map(|c| (*c).to_owned()).collect();
    Key {
        table,
        columns: names(columns),
        refers_to: refers_to.map(|(table, columns)| (table, names(columns))),
        ..Key::default()
    }
}

#[test]
fn a_rule_follows_a_foreign_key_or_a_primary_key() {
    let rules = [
        rule("booking", "id", &[]),
        following("ticket", &["parent"], "public.booking"),
    ];
    let foreign = key(2, &["parent"], Some((1, &["name"])));
    let primary = key(1, &["id"], None);
    for (keys, referenced) in [
        (vec![primary.clone(), foreign], "name"),
        (vec![primary], "id"),
    ] {
        let understood = plan_all(&rules, &keys).unwrap();
        let follow = &understood[1].follows[0];
        assert_eq!(follow.rules, [0]);
        assert_eq!(follow.links[0].column, "parent");
        assert_eq!(follow.links[0].referenced, referenced);
    }
    let failure = plan_all(&rules, &[]).unwrap_err();
    assert!(
        failure.detail.contains(
            "failed to determine which column of public.booking is referenced by ticket.parent"
        ),
        "{failure}"
    );
}

#[test]
fn a_column_that_refers_elsewhere_leads_to_nobody_else() {
    let rules = [
        rule("client", "id", &[]),
        rule("booking", "parent", &[]),
        following("ticket", &["parent"], "client"),
    ];
    let primary = key(1, &["id"], None);
    let elsewhere = key(3, &["parent"], Some((2, &["id"])));
    let failure = plan_all(&rules, &[primary.clone(), elsewhere]).unwrap_err();
    assert!(
        failure
            .detail
            .contains("ticket.parent refers to booking, not to client"),
        "{failure}"
    );
    // A composite foreign key to a table whose primary key is one of its two columns.
    let both = key(
        3,
        &["tenant", "parent"],
        Some((1, ["tenant", "id"].as_slice())),
    );
    let keys = [primary, both];
    let understood = plan_all(&rules, &keys).unwrap();
    assert_eq!(understood[2].follows[0].links[0].referenced, "id");
    let mut by_tenant = rules;
    by_tenant[2] = following("ticket", &["tenant"], "client");
    let failure = plan_all(&by_tenant, &keys).unwrap_err();
    assert!(
        failure.detail.contains("key (tenant, parent) in `follow`"),
        "{failure}"
    );
}

#[test]
fn rows_that_only_let_go_of_a_person_lead_nowhere() {
    let mut answers = following("letter", &["parent"], "letter");
    answers.clear_columns = vec!["parent".into()];
    let page = following("page", &["parent"], "letter");
    let keys = [key(1, &["id"], None)];
    let rules = [rule("letter", "tenant", &[]), answers.clone(), page.clone()];
    let mut seen = Catalogue {
        tables: [(0, table(1)), (1, table(1)), (2, table(2))].into(),
        keys: keys.to_vec(),
    };
    let understood = understand(&rules, &seen).unwrap();
    assert_eq!(understood[1].follows[0].rules, [0]);
    assert_eq!(understood[2].follows[0].rules, [0]);
    // Rows that an identifier finds belong to the data subject, whichever columns the rule clears.
    let rules = [rule("letter", "tenant", &["tenant"]), answers.clone(), page];
    let understood = understand(&rules, &seen).unwrap();
    assert_eq!(understood[1].follows[0].rules, [0]);
    assert_eq!(understood[2].follows[0].rules, [0]);
    // That holds for every identifier.
    let mut rules = rules.to_vec();
    rules.push(TableErasure {
        columns: [("name".to_owned(), "email".to_owned())].into(),
        ..rule("letter", "name", &[])
    });
    seen.tables.insert(3, table(1));
    let understood = understand(&rules, &seen).unwrap();
    assert_eq!(understood[2].follows[0].rules, [0, 3]);
    seen.tables.retain(|place, _| *place < 2);
    let failure = understand(&[answers.clone(), answers], &seen).unwrap_err();
    assert!(failure.detail.contains("in a cycle"), "{failure}");
}

/// Replies to replies would remain, and could no longer be found.
#[test]
fn a_tree_isnt_followed_for_one_step_only() {
    let seen = Catalogue {
        tables: [(0, table(1)), (1, table(1))].into(),
        keys: vec![key(1, &["id"], None)],
    };
    let mut answers = following("letter", &["parent"], "letter");
    for clears in [vec![], vec!["parent".to_owned(), "name".to_owned()]] {
        answers.clear_columns = clears;
        let rules = [rule("letter", "tenant", &[]), answers.clone()];
        let failure = understand(&rules, &seen).unwrap_err();
        assert!(failure.detail.contains("in a cycle"), "{failure}");
    }
}

#[test]
fn a_key_of_two_columns_is_followed_by_both() {
    let keys = [
        key(1, &["tenant", "id"], None),
        key(
            2,
            &["tenant", "parent"],
            Some((1, ["tenant", "id"].as_slice())),
        ),
    ];
    let booking = rule("booking", "name", &[]);
    let half = following("ticket", &["parent"], "booking");
    let failure = plan_all(&[booking.clone(), half], &keys).unwrap_err();
    assert!(
        failure.detail.contains("key (tenant, parent) in `follow`"),
        "{failure}"
    );
    let whole = following("ticket", &["parent", "tenant"], "booking");
    let understood = plan_all(&[booking, whole], &keys).unwrap();
    let links = &understood[1].follows[0].links;
    let pairs: Vec<_> = links
        .iter()
        .map(|l| (l.column.as_str(), l.referenced.as_str()))
        .collect();
    assert_eq!(pairs, [("tenant", "tenant"), ("parent", "id")]);
}

#[test]
fn a_rule_that_leads_nowhere_is_refused() {
    let keys = [key(1, &["id"], None), key(2, &["id"], None)];
    let failure = plan_all(&[following("ticket", &["parent"], "booking")], &keys).unwrap_err();
    assert!(
        failure
            .detail
            .contains("ticket.parent names table booking, but the target has no rule for booking"),
        "{failure}"
    );
    for circle in [
        vec![following("a", &["parent"], "a")],
        vec![
            following("a", &["parent"], "b"),
            following("b", &["parent"], "a"),
        ],
    ] {
        let failure = plan_all(&circle, &keys).unwrap_err();
        assert!(failure.detail.contains("in a cycle"), "{failure}");
    }
}
