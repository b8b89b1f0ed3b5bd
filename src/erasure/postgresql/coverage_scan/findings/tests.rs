//! Tests the coverage scan's findings about unique indexes and foreign keys, and how findings are
//! ordered and summarized.

use super::super::report::format_names;
use super::super::snapshot::{IncomingKey, ListedTable, UniqueIndex};
use super::*;
use domicile_requests::model::{Finding, Severity};

fn rule(table: &str, clear: &[&str], clear_with: &[(&str, &str)]) -> TableErasure {
    let to_entry =
        |(column, to_entry): &(&str, &str)| ((*column).to_owned(), (*to_entry).to_owned());
    TableErasure {
        table: table.into(),
        columns: [("id".to_owned(), "customerId".to_owned())].into(),
        clear_columns: clear.iter().map(|c| (*c).to_owned()).collect(),
        clear_with: clear_with.iter().map(to_entry).collect(),
        ..TableErasure::default()
    }
}

fn listed(rule: usize, oid: u32, name: &str) -> ListedTable {
    ListedTable {
        rule,
        oid,
        name: name.into(),
        kind: "r".into(),
        root: true,
        partition: false,
        bytes: 0,
    }
}

fn key(child: u32, child_name: &str, action: &str) -> IncomingKey {
    IncomingKey {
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
fn findings_with_unique_index(rule: TableErasure, nulls_not_distinct: bool) -> Vec<Finding> {
    let snapshot = CatalogSnapshot {
        listed: vec![listed(0, 1, "people")],
        unique_indexes: vec![UniqueIndex {
            table: 1,
            index: "one_each".into(),
            columns: vec!["mail".into()],
            nulls_not_distinct,
        }],
        ..CatalogSnapshot::default()
    };
    derive_findings(&snapshot, &[rule]).findings
}

#[test]
fn reports_constant_replacement_in_unique_column() {
    let constant = rule("people", &["mail"], &[("mail", "erased")]);
    let reported = findings_with_unique_index(constant, false);
    assert_eq!(reported[0].severity, Severity::Blocking);
    assert!(
        reported[0].detail.contains("(index one_each)"),
        "{reported:?}"
    );
    let random = rule("people", &["mail"], &[("mail", "erased-{random}")]);
    assert_eq!(findings_with_unique_index(random, false), []);
    let set_null = || rule("people", &["mail"], &[]);
    assert_eq!(findings_with_unique_index(set_null(), false), []);
    assert_eq!(
        findings_with_unique_index(set_null(), true).len(),
        1,
        "NULLS NOT DISTINCT"
    );
    assert_eq!(
        findings_with_unique_index(rule("people", &["name"], &[]), true),
        []
    );
}

#[test]
fn kept_rows_must_clear_their_foreign_key() {
    let severities = |key: IncomingKey, bills: TableErasure| {
        let snapshot = CatalogSnapshot {
            listed: vec![listed(0, 1, "people"), listed(1, 2, "bills")],
            foreign_keys: vec![key],
            ..CatalogSnapshot::default()
        };
        let rules = [rule("people", &[], &[]), bills];
        let reported = derive_findings(&snapshot, &rules).findings;
        reported.into_iter().map(|f| f.severity).collect::<Vec<_>>()
    };
    let bills = |clear: &[&str]| rule("bills", clear, &[]);
    assert_eq!(
        severities(key(2, "bills", "a"), bills(&["name"])),
        [Severity::Blocking]
    );
    assert_eq!(
        severities(key(2, "bills", "a"), bills(&["name", "person"])),
        []
    );
    assert_eq!(severities(key(2, "bills", "a"), bills(&[])), []);
    assert_eq!(severities(key(2, "bills", "n"), bills(&["name"])), []);
    assert_eq!(
        severities(key(2, "bills", "c"), bills(&["name"])),
        [Severity::Advice]
    );
    let mut unindexed = key(2, "bills", "c");
    unindexed.indexed = false;
    assert_eq!(severities(unindexed, bills(&[])), [Severity::Advice]);
}

#[test]
fn reports_other_subjects_rows_that_block_deletion() {
    let details = |key: IncomingKey, orders: TableErasure| {
        let snapshot = CatalogSnapshot {
            listed: vec![listed(0, 1, "people"), listed(1, 2, "orders")],
            foreign_keys: vec![key],
            ..CatalogSnapshot::default()
        };
        let reported = derive_findings(&snapshot, &[rule("people", &[], &[]), orders]).findings;
        reported.into_iter().map(|f| f.detail).collect::<Vec<_>>()
    };
    let orders = || rule("orders", &[], &[]);
    let mut by_other = orders();
    by_other.columns = [("id".to_owned(), "orderNumber".to_owned())].into();
    // Both tables are searched by the same identifier, so the referenced row, such as an address,
    // belongs to the same subject.
    assert_eq!(details(key(2, "orders", "a"), orders()), [""; 0]);
    let findings = details(key(2, "orders", "a"), by_other);
    assert!(
        findings[0].contains("follow: {person: people} and clearColumns: [person]"),
        "{findings:?}"
    );
    // The exception is a key to the column that identifies data subjects, such as the seller of an
    // order.
    let mut seller = key(2, "orders", "r");
    seller.referenced = vec!["id".into()];
    assert_eq!(details(seller.clone(), orders()).len(), 1);
    seller.action = "n".into();
    assert_eq!(details(seller.clone(), orders()), [""; 0]);
    seller.action = "a".into();
    seller.columns = vec!["id".into()];
    assert_eq!(details(seller, orders()), [""; 0]);
    // A self-reference, such as a reply to another subject's message.
    assert_eq!(details(key(1, "people", "a"), orders()).len(), 1);
}

#[test]
fn restricting_key_matched_only_by_tenant_column_is_advice() {
    let mut staff = rule("people", &[], &[]);
    staff.columns.insert("tenant".into(), "tenant".into());
    let snapshot = CatalogSnapshot {
        listed: vec![listed(0, 1, "people")],
        foreign_keys: vec![IncomingKey {
            columns: vec!["tenant".into(), "manager".into()],
            referenced: vec!["tenant".into(), "id".into()],
            ..key(1, "people", "a")
        }],
        ..CatalogSnapshot::default()
    };
    let reported = derive_findings(&snapshot, &[staff]).findings;
    assert_eq!(reported[0].severity, Severity::Advice);
    assert!(
        reported[0].detail.contains("clearColumns: [manager]"),
        "{reported:?}"
    );
}

#[test]
fn sorts_by_severity_and_summarizes_overflow() {
    let findings_for = |keys: Vec<IncomingKey>| {
        let snapshot = CatalogSnapshot {
            listed: vec![listed(0, 1, "people")],
            foreign_keys: keys,
            ..CatalogSnapshot::default()
        };
        derive_findings(&snapshot, &[rule("people", &[], &[])]).findings
    };
    let many = |action| (0..15).map(move |n| key(10 + n, &format!("t{n}"), action));
    let reported = findings_for(many("r").collect());
    assert_eq!(reported.len(), 15);
    let reported = findings_for(
        (0..2_005)
            .map(|n| key(10 + n, &format!("t{n}"), "r"))
            .collect(),
    );
    assert_eq!(reported.len(), 2_001);
    assert_eq!(
        reported[2_000].detail,
        "5 more findings are not listed (category: foreign keys)"
    );
    // Each omission has a name under which it can be accepted.
    let reported = findings_for(many("n").chain([key(9, "loans", "r")]).collect());
    assert!(reported[0].detail.contains("loans") && reported[0].severity == Severity::Blocking);
    let named = reported.iter().filter_map(|f| f.about.as_deref());
    let tables: Vec<String> = (0..15).map(|n| format!("t{n}")).collect();
    assert_eq!(named.collect::<Vec<_>>(), tables);
    assert_eq!(format_names(&["a"; 7]), "a, a, a, a, a and 2 more");
}

#[test]
fn omission_merged_across_tenants_still_blocks_erasures() {
    let schemas =
        ["tenant_a", "tenant_b"].map(|schema| (schema.to_owned(), ["people".to_owned()].into()));
    let expansion =
        crate::tenants::expand_rules(&[rule("tenant_*.people", &[], &[])], &schemas.into());
    let omission = |table: &str, blocks_erasure| Finding {
        blocks_erasure,
        ..Finding::new(Severity::Omission, format!("no rule erases {table}")).with_object(table)
    };
    let snapshot = CatalogSnapshot {
        tenants: expansion.tenants,
        foreign_key_findings: vec![
            omission("tenant_a.address", false),
            omission("tenant_b.address", true),
            omission("tenant_a.note", false),
        ],
        ..CatalogSnapshot::default()
    };
    let reported = derive_findings(&snapshot, &expansion.rules).findings;
    let blocking = reported.iter().filter(|f| f.blocks_erasure);
    let names: Vec<&str> = blocking.filter_map(|f| f.about.as_deref()).collect();
    assert_eq!(names, ["tenant_*.address"]);
}
