//! Finds out whose rows a set of rules changes, by erasing one of two generated data subjects.

use std::collections::{BTreeMap, BTreeSet};

use domicile::api::rights_targets::TableErasure;
use tokio_postgres::Client;

use crate::connectors::postgres::{postgres_with_schema, rule};
use crate::connectors::suite::{as_subjects, identifiers};

/// The owner columns of each table with personal data.
pub type PersonalTables = BTreeMap<String, Vec<String>>;

/// The rows that were deleted or updated, each as `TABLE#NUMBER`.
#[derive(Default)]
pub struct ChangedRows {
    pub own: BTreeSet<String>,
    pub other: BTreeSet<String>,
    /// Rows in tables without personal data.
    pub unowned: BTreeSet<String>,
    /// The errors of failed erasures.
    pub failures: BTreeSet<String>,
}

async fn read_rows(client: &Client) -> BTreeSet<(String, i32, String)> {
    let rows = client
        .query("SELECT * FROM pg_temp.all_rows()", &[])
        .await
        .unwrap();
    rows.iter()
        .map(|row| (row.get(0), row.get(1), row.get(2)))
        .collect()
}

/// Erases data subject 1 from two databases. In the first, the rows of data subject 2 refer to
/// those of 1, so they also share parent rows. In the second, the references are mutual.
pub async fn erase_first_subject(
    ddl: &str,
    personal: &PersonalTables,
    rules: &[TableErasure],
) -> ChangedRows {
    let owner_columns: Vec<String> = personal
        .iter()
        .flat_map(|(table, columns)| {
            columns
                .iter()
                .map(move |column| format!("{table}.{column}"))
        })
        .collect();
    let names = rules.iter().flat_map(|rule| rule.columns.values());
    let values: BTreeSet<_> = names.map(|name| (name.as_str(), "1")).collect();
    let subjects = [identifiers(&Vec::from_iter(values))];
    let mut changed = ChangedRows::default();
    for sources in [&[2_i32][..], &[2, 1]] {
        let fixture = postgres_with_schema(ddl).await;
        let client = fixture.server.connect_as_superuser().await;
        client
            .batch_execute(include_str!("rows.sql"))
            .await
            .unwrap();
        for source in sources {
            let sql = "SELECT pg_temp.refer_to_other($1, $2)";
            client
                .execute(sql, &[source, &owner_columns])
                .await
                .unwrap();
        }
        let before = read_rows(&client).await;
        let filled = before
            .iter()
            .filter(|(table, ..)| personal.contains_key(table));
        assert_eq!(
            filled.count(),
            2 * personal.len(),
            "a personal table is missing or lacks a row"
        );

        let connector = fixture.connector_for_rules(rules.to_vec());
        let erased = connector.erase(&as_subjects(&subjects)).await;
        if let Err(error) = erased.and_then(|mut results| results.remove(0)) {
            changed.failures.insert(error.to_string());
        }
        for (table, number, _) in before.difference(&read_rows(&client).await) {
            let rows = match (personal.contains_key(table), number) {
                (false, _) => &mut changed.unowned,
                (true, 1) => &mut changed.own,
                (true, _) => &mut changed.other,
            };
            rows.insert(format!("{table}#{number}"));
        }
    }
    changed
}

#[tokio::test]
async fn detects_rules_and_cascades_that_change_rows_of_another_subject() {
    let ddl = "CREATE TABLE post (id int PRIMARY KEY, author int);
        CREATE TABLE vote (voter int, post int REFERENCES post ON DELETE CASCADE);
        CREATE TABLE task (author int, assignee int)";
    let personal = serde_yaml::from_str("{post: [author], vote: [voter], task: [author]}").unwrap();
    let rules = [
        rule("post", "author", "userId", &[]),
        rule("task", "assignee", "userId", &["assignee"]),
    ];
    let changed = erase_first_subject(ddl, &personal, &rules).await;
    assert_eq!(changed.failures, BTreeSet::new());
    assert!(changed.own.contains("post#1"));
    assert_eq!(Vec::from_iter(changed.other), ["task#2", "vote#2"]);
}
