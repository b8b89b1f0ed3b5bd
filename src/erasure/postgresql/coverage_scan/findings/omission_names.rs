//! `spec.acceptedOmissions` refers to omissions by their names, which therefore must not change.

use super::super::snapshot::{
    IncomingKey, ListedColumn, ListedTable, LookAlikeTable, MaterializedView, NameRow,
    PublishedTable, RewriteRule, SimilarTables, SubscribedTable, TableWithIdentifier, Trigger,
    UnlistedParent,
};
use super::*;
use crate::function_source::{FunctionDefinition, ReferencedTable};
use domicile_requests::model::{Finding, Severity};

/// Returns a catalog with only the table `people`, whose OID is 1.
fn catalog() -> CatalogSnapshot {
    CatalogSnapshot {
        listed: vec![ListedTable {
            oid: 1,
            name: "people".into(),
            kind: "r".into(),
            root: true,
            ..ListedTable::default()
        }],
        ..CatalogSnapshot::default()
    }
}

fn omissions(snapshot: &CatalogSnapshot) -> Vec<Finding> {
    let rule = TableErasure {
        table: "people".into(),
        columns: [("item_id".to_owned(), "customerId".to_owned())].into(),
        ..TableErasure::default()
    };
    let mut reported = derive_findings(snapshot, &[rule]).findings;
    reported.retain(|finding| finding.severity == Severity::Omission);
    reported
}

/// Asserts that the omissions have exactly these names, in any order.
#[track_caller]
fn assert_omissions(snapshot: &CatalogSnapshot, expected: &[&str]) {
    let reported = omissions(snapshot);
    assert_eq!(reported.len(), expected.len(), "{reported:#?}");
    for name in expected {
        assert!(
            reported.iter().any(|f| f.name() == *name),
            "{name}: {reported:#?}"
        );
    }
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn names(name: &str) -> Vec<NameRow> {
    vec![NameRow { name: name.into() }]
}

fn set_null_key(child: &str, parent: &str, columns: &[&str]) -> IncomingKey {
    IncomingKey {
        name: "fk".into(),
        child: 2,
        child_name: child.into(),
        parent: 1,
        parent_name: parent.into(),
        action: "n".into(),
        columns: strings(columns),
        ..IncomingKey::default()
    }
}

#[test]
fn foreign_keys() {
    let mut snapshot = catalog();
    snapshot.foreign_keys = vec![
        set_null_key("parcels", "people", &["person"]),
        // A second key of the same table is dropped as a duplicate.
        set_null_key("parcels", "people", &["sender"]),
        set_null_key("fees", "loans", &["loan"]),
        set_null_key("visits", "people", &["tenant", "person"]),
    ];
    let expected = ["parcels", "fees", "visits"];
    assert_omissions(&snapshot, &expected);
}

#[test]
fn overflow_summary() {
    let mut snapshot = catalog();
    let key = |n| set_null_key(&format!("t{n}"), "people", &["person"]);
    snapshot.foreign_keys = (0..2_005).map(key).collect();
    let summary = omissions(&snapshot).pop().unwrap();
    assert_eq!(
        summary.name(),
        "more tables that lose what leads to a person"
    );
}

#[test]
fn trigger_functions() {
    let mut snapshot = catalog();
    snapshot.triggers = vec![Trigger {
        name: "note".into(),
        table: 1,
        table_name: "people".into(),
        // BEFORE DELETE, FOR EACH ROW.
        kind: 11,
        function: 7,
        ..Trigger::default()
    }];
    snapshot.functions = vec![FunctionDefinition {
        oid: 7,
        source: "insert into changes values (1); execute format('insert into %I values (1)', a); return null;".into(),
        ..FunctionDefinition::default()
    }];
    snapshot.referenced_tables = vec![ReferencedTable {
        oid: 2,
        name: "changes".into(),
        full_name: "changes".into(),
        ..ReferencedTable::default()
    }];
    let expected = [
        "changes",
        "rows kept by trigger note of people",
        "tables filled by trigger note of people",
    ];
    assert_omissions(&snapshot, &expected);
}

#[test]
fn views_parents_and_rewrite_rules() {
    let mut snapshot = catalog();
    snapshot.views = vec![MaterializedView {
        oid: 2,
        name: "letters".into(),
        base: "people".into(),
    }];
    let parent = |parent: &str, partition| UnlistedParent {
        child: "people".into(),
        parent: parent.into(),
        partition,
    };
    snapshot.parents = vec![parent("everyone", true), parent("beings", false)];
    snapshot.listed.push(ListedTable {
        oid: 3,
        name: "people_remote".into(),
        kind: "f".into(),
        ..ListedTable::default()
    });
    snapshot.rewrite_rules = vec![RewriteRule {
        name: "note".into(),
        table: 1,
        table_name: "people".into(),
        event: "3".into(),
        others: strings(&["arrivals"]),
    }];
    let expected = ["letters", "everyone", "beings", "people_remote", "arrivals"];
    assert_omissions(&snapshot, &expected);
}

#[test]
fn columns_and_look_alike_tables() {
    let mut snapshot = catalog();
    let column = |name: &str| ListedColumn {
        table: 1,
        table_name: "people".into(),
        name: name.into(),
        large_object: name == "photo",
        ..ListedColumn::default()
    };
    snapshot.columns = ["item_id", "item_type", "photo"].map(column).into();
    let with_identifier = |name: &str, identifier_column: &str, other: &str| TableWithIdentifier {
        oid: 3,
        name: name.into(),
        identifier_columns: strings(&[identifier_column]),
        columns: strings(&[identifier_column, other]),
    };
    snapshot.similar = SimilarTables {
        look_alikes: vec![LookAlikeTable {
            oid: 2,
            name: "people_2020".into(),
            original: "people".into(),
            columns: 3,
        }],
        with_identifier_columns: vec![
            with_identifier("visits", "customer_id", "at"),
            with_identifier("comments", "item_id", "item_type"),
        ],
        timed_out: false,
    };
    let expected = [
        "people.item_id",
        "people.photo",
        "people_2020",
        "visits",
        "comments",
    ];
    assert_omissions(&snapshot, &expected);
}

#[test]
fn logical_replication() {
    let mut snapshot = catalog();
    let published = |publication: &str, table: &str, deletes| PublishedTable {
        publication: publication.into(),
        table_name: table.into(),
        deletes,
        has_replica_identity: true,
        ..PublishedTable::default()
    };
    let many = ["a", "b", "c", "d", "e", "f"].map(|table| published("changes", table, true));
    snapshot.publications = many.into();
    snapshot
        .publications
        .push(published("warehouse", "people", false));
    snapshot.subscriptions = vec![SubscribedTable {
        subscription: "crm".into(),
        table_name: "people".into(),
    }];
    snapshot.inactive_slots = names("cdc");
    let expected = [
        "publication changes",
        "publication warehouse",
        "subscription crm of people",
        "replication slot cdc",
    ];
    assert_omissions(&snapshot, &expected);
}

#[test]
fn server_state() {
    let mut snapshot = catalog();
    snapshot.databases = names("billing");
    snapshot.extensions = names("pg_qualstats");
    snapshot.old_prepared_transactions = 2;
    let expected = [
        "database billing",
        "extension pg_qualstats",
        "prepared transactions",
    ];
    assert_omissions(&snapshot, &expected);
}
