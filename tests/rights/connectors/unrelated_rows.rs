//! Tests that an erasure spares rows that are not the data subject's: rows of other types in
//! polymorphic tables, and rows that also refer to other subjects.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::Connector;
use domicile::requests::model::{Finding, Identifiers, Severity};
use serde_json::json;

use super::mysql::MariaDbFixture;
use super::postgres::{postgres_with_schema, row_counts, rule};
use super::suite::{ExportItem, assert_absent, erase_ok, export_ok, identifiers};

/// The data subject has the same ID as a product.
const VERSIONS_SCHEMA: &str = "CREATE TABLE users (id int PRIMARY KEY, email varchar(50)); \
     CREATE TABLE versions (id int PRIMARY KEY, item_type varchar(50), item_id int, name varchar(50)); \
     INSERT INTO users VALUES (5, 'una@example.com'); \
     INSERT INTO versions VALUES (1, 'User', 5, 'Una'), (2, 'Product', 5, 'A chair'), (3, 'user', 5, 'another'), (4, 'User', 6, 'Uwe')";

fn una() -> [Identifiers; 1] {
    [identifiers(&[("customerId", "5")])]
}

fn with_only_filter(rule: TableErasure, column: &str, value: &str) -> TableErasure {
    TableErasure {
        only: [(column.to_owned(), value.to_owned())].into(),
        ..rule
    }
}

fn rules(item_type: Option<&str>) -> Vec<TableErasure> {
    let versions = rule("versions", "item_id", "customerId", &[]);
    let versions = match item_type {
        Some(item_type) => with_only_filter(versions, "item_type", item_type),
        None => versions,
    };
    vec![rule("users", "id", "customerId", &[]), versions]
}

async fn findings_with_severity(connector: &dyn Connector, severity: Severity) -> Vec<Finding> {
    let findings = connector.check().await.expect("the rule check succeeds");
    findings
        .into_iter()
        .filter(|f| f.severity == severity)
        .collect()
}

/// Asserts that a rule without a type filter is reported, and that a rule with one erases only the
/// subject's rows.
async fn assert_erases_only_subject_rows(connector: impl Fn(Option<&str>) -> Box<dyn Connector>) {
    let findings = findings_with_severity(&*connector(None), Severity::Omission).await;
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].about.as_deref(), Some("versions.item_id"));
    assert!(
        findings[0].detail.contains("Add `only: {item_type: …}`"),
        "{findings:?}"
    );

    let connector = connector(Some("User"));
    assert_eq!(
        findings_with_severity(&*connector, Severity::Omission).await,
        []
    );
    let (_, items) = export_ok(&*connector, &una()[0]).await;
    let versions = items.iter().filter_map(|item| match item {
        ExportItem::Record(table, record) if table == "versions" => Some(&record["name"]),
        _ => None,
    });
    assert_eq!(versions.collect::<Vec<_>>(), [&json!("Una")]);
    let evidence = erase_ok(&*connector, &una()).await;
    assert_eq!(row_counts(&evidence[0]), ["users 1", "versions 1"]);
    assert_absent(&*connector, &una(), &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_keeps_product_with_same_id_as_customer() {
    let fixture = postgres_with_schema(VERSIONS_SCHEMA).await;
    assert_erases_only_subject_rows(|item_type| fixture.connector_for_rules(rules(item_type)))
        .await;
    let remaining_sql = "SELECT string_agg(name, ', ' ORDER BY id) FROM versions";
    assert_eq!(
        fixture.server.query_value(remaining_sql).await,
        "A chair, another, Uwe"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_keeps_product_with_same_id_as_customer() {
    let fixture = MariaDbFixture::with_schema(&[], VERSIONS_SCHEMA).await;
    assert_erases_only_subject_rows(|item_type| fixture.connector_for_rules(rules(item_type)))
        .await;
    let remaining = fixture
        .server
        .query_column("SELECT name FROM versions ORDER BY id");
    assert_eq!(remaining.await, ["A chair", "another", "Uwe"]);
}

/// Django identifies types by number, and other applications use an enum. The filter also applies
/// to `follow` rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_filter_supports_integer_and_enum_columns() {
    let fixture = postgres_with_schema(
        "CREATE TYPE kind AS ENUM ('person', 'product'); \
         CREATE TABLE people (email text, id int PRIMARY KEY); INSERT INTO people VALUES ('una', 5); \
         CREATE TABLE tags (content_type_id int, object_id text, tag text); \
         CREATE TABLE notes (owner_id int, owner_kind kind, note text); \
         INSERT INTO tags VALUES (7, '5', 'hers'), (8, '5', 'a chair''s'); \
         INSERT INTO notes VALUES (5, 'person', 'hers'), (5, 'product', 'a chair''s')",
    )
    .await;
    let notes = TableErasure {
        table: "notes".into(),
        follow: [("owner_id".to_owned(), "people".to_owned())].into(),
        ..TableErasure::default()
    };
    let tags = || rule("tags", "object_id", "customerId", &[]);
    let people_rule = || rule("people", "id", "customerId", &[]);
    let connector = fixture.connector_for_rules(vec![people_rule(), tags(), notes.clone()]);
    let findings = findings_with_severity(&*connector, Severity::Omission).await;
    let objects: Vec<_> = findings.iter().filter_map(|f| f.about.as_deref()).collect();
    assert_eq!(objects, ["tags.object_id", "notes.owner_id"]);
    let connector = fixture.connector_for_rules(vec![
        people_rule(),
        with_only_filter(tags(), "content_type_id", "7"),
        with_only_filter(notes, "owner_kind", "person"),
    ]);
    assert_eq!(
        findings_with_severity(&*connector, Severity::Omission).await,
        []
    );
    let evidence = erase_ok(&*connector, &una()).await;
    assert_eq!(row_counts(&evidence[0]), ["notes 1", "people 1", "tags 1"]);
    let remaining_sql = "SELECT string_agg(x, ', ') FROM (SELECT tag FROM tags UNION ALL SELECT note FROM notes) AS t (x)";
    assert_eq!(
        fixture.server.query_value(remaining_sql).await,
        "a chair's, a chair's"
    );
    let invalid_rule = with_only_filter(tags(), "content_type_id", "User");
    let findings = findings_with_severity(
        &*fixture.connector_for_rules(vec![invalid_rule]),
        Severity::Blocking,
    )
    .await;
    assert!(
        findings[0]
            .detail
            .contains("`only` filter is not valid for that type"),
        "{findings:?}"
    );
}

/// A misspelled filter value must be reported before a probe falsely verifies that no data exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_only_filter_value_that_matches_no_row() {
    let fixture = postgres_with_schema(&format!(
        "{VERSIONS_SCHEMA}; INSERT INTO versions SELECT id + 10 * n, item_type, item_id FROM versions, generate_series(1, 20) AS n; ANALYZE versions"
    ))
    .await;
    let findings = findings_with_severity(
        &*fixture.connector_for_rules(rules(Some("Users"))),
        Severity::Advice,
    )
    .await;
    assert!(
        findings.iter().any(|f| f
            .detail
            .contains("the item_type value in the rule's `only` filter")),
        "{findings:?}"
    );
    assert_eq!(
        findings_with_severity(
            &*fixture.connector_for_rules(rules(Some("User"))),
            Severity::Advice
        )
        .await,
        []
    );
}

/// The finding must not suggest a rule that matches a polymorphic table by ID alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggests_only_filter_for_uncovered_polymorphic_table() {
    let fixture = postgres_with_schema(&format!(
        "{VERSIONS_SCHEMA}; CREATE TABLE comments (item_type text, item_id int, text text); CREATE TABLE stock (item_id int, pieces int)"
    ))
    .await;
    let findings = findings_with_severity(
        &*fixture.connector_for_rules(rules(Some("User"))),
        Severity::Omission,
    )
    .await;
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert_eq!(findings[0].about.as_deref(), Some("comments"));
    assert!(
        findings[0].detail.contains("Include only: {item_type: …}"),
        "{findings:?}"
    );
}
