//! Tests the coverage scan's findings about unique indexes and foreign keys, and how findings are
//! ordered and summarized.

use super::super::report::listing;
use super::super::seen::{Key, Listed, Unique};
use super::*;
use domicile_ledger::model::{Finding, Severity};

fn rule(table: &str, clear: &[&str], with: &[(&str, &str)]) -> TableErasure {
    let text = |(column, text): &(&str, &str)| ((*column).to_owned(), (*text).to_owned());
    TableErasure {
        table: table.into(),
        columns: [("id".to_owned(), "customerId".to_owned())].into(),
        clear_columns: clear.iter().map(|c| (*c).to_owned()).collect(),
        clear_with: with.iter().map(text).collect(),
        ..TableErasure::default()
    }
}

fn listed(rule: usize, oid: u32, name: &str) -> Listed {
    Listed {
        rule,
        oid,
        name: name.into(),
        kind: "r".into(),
        root: true,
        partition: false,
        bytes: 0,
    }
}

fn key(child: u32, child_name: &str, action: &str) -> Key {
    Key {
        name: "leads_home".into(),
        child,
        child_name: child_name.into(),
        parent: 1,
        parent_name: "people".into(),
        action: action.into(),
        columns: vec!["person".into()],
        referenced: vec!["number".into()],
        rows: 50_000.0,
        indexed: true,
    }
}

/// Returns the findings for one table with this rule and a unique index on `mail`.
fn of_unique(rule: TableErasure, nulls_too: bool) -> Vec<Finding> {
    let seen = TablesSeen {
        listed: vec![listed(0, 1, "people")],
        unique: vec![Unique {
            table: 1,
            index: "one_each".into(),
            columns: vec!["mail".into()],
            nulls_too,
        }],
        ..TablesSeen::default()
    };
    findings(&seen, &[rule]).findings
}

#[test]
fn only_one_person_can_become_the_same_text() {
    let same = rule("people", &["mail"], &[("mail", "erased")]);
    let found = of_unique(same, false);
    assert_eq!(found[0].severity, Severity::Blocking);
    assert!(found[0].detail.contains("(index one_each)"), "{found:?}");
    let another = rule("people", &["mail"], &[("mail", "erased-{random}")]);
    assert_eq!(of_unique(another, false), []);
    let nothing = || rule("people", &["mail"], &[]);
    assert_eq!(of_unique(nothing(), false), []);
    assert_eq!(of_unique(nothing(), true).len(), 1, "NULLS NOT DISTINCT");
    assert_eq!(of_unique(rule("people", &["name"], &[]), true), []);
}

#[test]
fn rows_that_are_to_be_kept_must_let_go() {
    let said = |key: Key, bills: TableErasure| {
        let seen = TablesSeen {
            listed: vec![listed(0, 1, "people"), listed(1, 2, "bills")],
            keys: vec![key],
            ..TablesSeen::default()
        };
        let rules = [rule("people", &[], &[]), bills];
        let found = findings(&seen, &rules).findings;
        found.into_iter().map(|f| f.severity).collect::<Vec<_>>()
    };
    let bills = |clear: &[&str]| rule("bills", clear, &[]);
    assert_eq!(
        said(key(2, "bills", "a"), bills(&["name"])),
        [Severity::Blocking]
    );
    assert_eq!(said(key(2, "bills", "a"), bills(&["name", "person"])), []);
    assert_eq!(said(key(2, "bills", "a"), bills(&[])), []);
    assert_eq!(said(key(2, "bills", "n"), bills(&["name"])), []);
    assert_eq!(
        said(key(2, "bills", "c"), bills(&["name"])),
        [Severity::Advice]
    );
    let mut slow = key(2, "bills", "c");
    slow.indexed = false;
    assert_eq!(said(slow, bills(&[])), [Severity::Advice]);
}

#[test]
fn rows_of_others_that_refer_to_a_person_are_told_of() {
    let said = |key: Key, orders: TableErasure| {
        let seen = TablesSeen {
            listed: vec![listed(0, 1, "people"), listed(1, 2, "orders")],
            keys: vec![key],
            ..TablesSeen::default()
        };
        let found = findings(&seen, &[rule("people", &[], &[]), orders]).findings;
        found.into_iter().map(|f| f.detail).collect::<Vec<_>>()
    };
    let orders = || rule("orders", &[], &[]);
    let mut by_other = orders();
    by_other.columns = [("id".to_owned(), "orderNumber".to_owned())].into();
    // Both tables are searched by the same identifier, so the referenced row, such as an address,
    // belongs to the same subject.
    assert_eq!(said(key(2, "orders", "a"), orders()), [""; 0]);
    let findings = said(key(2, "orders", "a"), by_other);
    assert!(
        findings[0].contains("follow: {person: people} and clearColumns: [person]"),
        "{findings:?}"
    );
    // The exception is a key to the column that identifies data subjects, such as the seller of an
    // order.
    let mut seller = key(2, "orders", "r");
    seller.referenced = vec!["id".into()];
    assert_eq!(said(seller.clone(), orders()).len(), 1);
    seller.action = "n".into();
    assert_eq!(said(seller.clone(), orders()), [""; 0]);
    seller.action = "a".into();
    seller.columns = vec!["id".into()];
    assert_eq!(said(seller, orders()), [""; 0]);
    // A self-reference, such as a reply to another subject's message.
    assert_eq!(said(key(1, "people", "a"), orders()).len(), 1);
}

#[test]
fn a_restricting_key_that_only_the_tenant_column_matches_is_advice() {
    let mut staff = rule("people", &[], &[]);
    staff.columns.insert("tenant".into(), "tenant".into());
    let seen = TablesSeen {
        listed: vec![listed(0, 1, "people")],
        keys: vec![Key {
            columns: vec!["tenant".into(), "manager".into()],
            referenced: vec!["tenant".into(), "id".into()],
            ..key(1, "people", "a")
        }],
        ..TablesSeen::default()
    };
    let found = findings(&seen, &[staff]).findings;
    assert_eq!(found[0].severity, Severity::Advice);
    assert!(
        found[0].detail.contains("clearColumns: [manager]"),
        "{found:?}"
    );
}

#[test]
fn the_worst_comes_first_and_many_of_a_kind_are_counted() {
    let said = |keys: Vec<Key>| {
        let seen = TablesSeen {
            listed: vec![listed(0, 1, "people")],
            keys,
            ..TablesSeen::default()
        };
        findings(&seen, &[rule("people", &[], &[])]).findings
    };
    let many = |action| (0..15).map(move |n| key(10 + n, &format!("t{n}"), action));
    let found = said(many("r").collect());
    assert_eq!(found.len(), 15);
    let found = said(
        (0..2_005)
            .map(|n| key(10 + n, &format!("t{n}"), "r"))
            .collect(),
    );
    assert_eq!(found.len(), 2_001);
    assert_eq!(
        found[2_000].detail,
        "5 more findings are not listed (category: foreign keys)"
    );
    // Each omission has a name under which it can be accepted.
    let found = said(many("n").chain([key(9, "loans", "r")]).collect());
    assert!(found[0].detail.contains("loans") && found[0].severity == Severity::Blocking);
    let named = found.iter().filter_map(|f| f.about.as_deref());
    let tables: Vec<String> = (0..15).map(|n| format!("t{n}")).collect();
    assert_eq!(named.collect::<Vec<_>>(), tables);
    assert_eq!(listing(&["a"; 7]), "a, a, a, a, a and 2 more");
}

#[test]
fn an_omission_blocks_erasures_also_under_the_name_for_all_tenants() {
    let schemas =
        ["tenant_a", "tenant_b"].map(|schema| (schema.to_owned(), ["people".to_owned()].into()));
    let expansion = crate::tenants::expand(&[rule("tenant_*.people", &[], &[])], &schemas.into());
    let omission = |table: &str, blocks_erasure| Finding {
        blocks_erasure,
        ..Finding::new(Severity::Omission, format!("no rule erases {table}")).with_object(table)
    };
    let seen = TablesSeen {
        tenants: expansion.tenants,
        coverage: vec![
            omission("tenant_a.address", false),
            omission("tenant_b.address", true),
            omission("tenant_a.note", false),
        ],
        ..TablesSeen::default()
    };
    let found = findings(&seen, &expansion.rules).findings;
    let blocking = found.iter().filter(|f| f.blocks_erasure);
    let names: Vec<&str> = blocking.filter_map(|f| f.about.as_deref()).collect();
    assert_eq!(names, ["tenant_*.address"]);
}
