//! Omissions must still match the names and texts by which `spec.acceptedOmissions` accepted them
//! in earlier releases.
//!
//! The literals are the output of commit 19dc5ed. Never update them.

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

/// Asserts that the omissions are exactly these, each with its name and its earlier text.
#[track_caller]
fn assert_omissions(snapshot: &CatalogSnapshot, expected: &[(&str, &str)]) {
    let reported = omissions(snapshot);
    assert_eq!(reported.len(), expected.len(), "{reported:#?}");
    for (name, text) in expected {
        let matches = |f: &Finding| f.name() == *name && f.matches_acceptance(text);
        assert!(
            reported.iter().any(matches),
            "{name}: {text}: {reported:#?}"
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
    let expected = [
        (
            "parcels",
            "rows of parcels stay when those of people go, and lose what leads to the person (foreign key fk): list parcels; if no \
             column of parcels holds an identifier, with follow: {person: people}; if its rows are other people's, with that and \
             clearColumns: [person], or they would be deleted",
        ),
        (
            "fees",
            "rows of fees stay when those of loans go, and lose what leads to the person (foreign key fk): list loans and fees; if no \
             column of fees holds an identifier, with follow: {loan: loans}; if its rows are other people's, with that and \
             clearColumns: [loan], or they would be deleted",
        ),
        (
            "visits",
            "rows of visits stay when those of people go, and lose what leads to the person (foreign key fk): list visits",
        ),
    ];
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
    assert!(
        summary.matches_acceptance("1505 more tables that lose what leads to a person like these")
    );
}

#[test]
fn accepted_summary_covers_the_omissions_it_replaced() {
    let mut snapshot = catalog();
    let key = |n| set_null_key(&format!("t{n}"), "people", &["person"]);
    snapshot.foreign_keys = (0..503).map(key).collect();
    let omissions = omissions(&snapshot);
    let summary = "more tables that lose what leads to a person";
    let covered = omissions
        .iter()
        .filter(|finding| finding.matches_acceptance(summary));
    assert_eq!((omissions.len(), covered.count()), (503, 3));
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
        (
            "changes",
            "trigger note of people fills changes, which may hold the same people: list it, or have the trigger leave them out",
        ),
        (
            "rows kept by trigger note of people",
            "trigger note of people may keep rows that are to be deleted, since its function returns NULL: have it return OLD for the \
             worker's role",
        ),
        (
            "tables filled by trigger note of people",
            "trigger note of people writes to tables whose names its function puts together: list those that hold people's data",
        ),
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
    let expected = [
        (
            "letters",
            "materialized view letters keeps what it read of people until somebody refreshes it: list it like a table, so that no \
             erasure ends before",
        ),
        (
            "everyone",
            "people is a partition of everyone, of which others may be the same people's: list everyone",
        ),
        (
            "beings",
            "people inherits from beings, of which other rows may be the same people's: list beings",
        ),
        (
            "people_remote",
            "people_remote is a part of a listed table and lies on another server: nothing is known of copies there; make that server a \
             target of its own",
        ),
        (
            "arrivals",
            "rule note of people names arrivals, which may hold the same people: list it, if the rule fills it",
        ),
    ];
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
        (
            "people.item_id",
            "the rule of people leaves out which kind of thing item_id has the number of, so that the rows of others with the same \
             number go, too, such as a product's: add only: {item_type: …} with what item_type is where it is a person",
        ),
        (
            "people.photo",
            "people.photo may name large objects, which stay when its row goes: remove them by a trigger (extension lo)",
        ),
        (
            "people_2020",
            "people_2020 has just the columns of people, as a copy or a detached partition would: list it, or drop it",
        ),
        (
            "visits",
            "visits isn't listed, and its column customer_id is named like one by which people are found: list it, if it holds their data",
        ),
        (
            "comments",
            "comments isn't listed, and its column item_id is named like one by which people are found: list it, if it holds their \
             data, with only: {item_type: …}, since things that aren't people have numbers there, too",
        ),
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
        (
            "publication changes",
            "publication changes sends a, b, c, d, e and 1 more elsewhere: whoever subscribes has a copy, and maybe a history: make \
             those systems targets",
        ),
        (
            "publication warehouse",
            "publication warehouse sends people elsewhere: whoever subscribes has a copy, and isn't told of deleted rows: make those \
             systems targets",
        ),
        (
            "subscription crm of people",
            "people is filled by subscription crm from another database, which keeps the rows: make that a target, too",
        ),
        (
            "replication slot cdc",
            "nobody reads replication slot cdc, so that the server keeps its log since, with erased rows in it: have it read, or drop it",
        ),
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
        (
            "database billing",
            "the store has a database billing, where these rules don't reach: make it a target of its own, by urlFrom, and accept here \
             that people are erased otherwise",
        ),
        (
            "extension pg_qualstats",
            "extension pg_qualstats keeps statements with the values in them: reset it from time to time",
        ),
        (
            "prepared transactions",
            "no vacuum removes erased rows while 2 prepared transactions are left open: see pg_prepared_xacts, and commit them or roll \
             them back",
        ),
    ];
    assert_omissions(&snapshot, &expected);
}
