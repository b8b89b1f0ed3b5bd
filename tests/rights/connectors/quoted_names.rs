//! Tests erasure from tables and columns whose names contain quotes, dots, placeholders and
//! non-ASCII characters.

use domicile::api::rights_targets::{Comparison, ComparisonMode, TableErasure};
use domicile::connectors::Connector;
use domicile::requests::model::{Identifiers, Severity};
use serde_json::json;

use super::mysql::MariaDbFixture;
use super::postgres::{postgres_with_schema, row_counts, rule};
use super::suite::{assert_absent, erase_ok, export_ok, identifiers};

/// Table names as written in a workflow, where a name that contains a dot must be quoted.
const BUYERS_TABLE: &str = r#""Käufer.eu 100%s ""?"" :a""#;
const ITEMS_TABLE: &str = "order-items '$1'";
/// Column names, which a workflow never quotes.
const EMAIL_COLUMN: &str = r#"e-mail "privat" %s :b ?"#;
const BUYER_COLUMN: &str = "Käufer.Nr";

fn column_map<T: Clone>(column: &str, value: T) -> std::collections::BTreeMap<String, T> {
    [(column.to_owned(), value)].into()
}

fn rules() -> Vec<TableErasure> {
    let buyers = TableErasure {
        only: column_map("Art`", "Mensch".to_owned()),
        compare: vec![Comparison {
            column: EMAIL_COLUMN.into(),
            like: ComparisonMode::AnyCase,
            country_code: None,
        }],
        ..rule(BUYERS_TABLE, EMAIL_COLUMN, "email", &[])
    };
    let items = TableErasure {
        table: ITEMS_TABLE.into(),
        follow: column_map(BUYER_COLUMN, BUYERS_TABLE.to_owned()),
        clear_columns: vec![BUYER_COLUMN.into(), "Straße, Nr.".into()],
        clear_with: column_map("Straße, Nr.", "weg {random}".to_owned()),
        ..TableErasure::default()
    };
    vec![buyers, items]
}

/// Returns the schema, with names quoted by the server's `quote` character.
fn schema(quote: char) -> String {
    let name = |name: &str| {
        let escaped_quote = format!("{quote}{quote}");
        format!("{quote}{}{quote}", name.replace(quote, &escaped_quote))
    };
    let buyers = name(r#"Käufer.eu 100%s "?" :a"#);
    let (items, mail, buyer) = (name(ITEMS_TABLE), name(EMAIL_COLUMN), name(BUYER_COLUMN));
    let (kind, street) = (name("Art`"), name("Straße, Nr."));
    format!(
        "CREATE TABLE {buyers} (id int PRIMARY KEY, {mail} varchar(50), {kind} varchar(9)); \
         CREATE TABLE {items} ({buyer} int, {street} varchar(50), no int PRIMARY KEY, \
           FOREIGN KEY ({buyer}) REFERENCES {buyers} (id)); \
         INSERT INTO {buyers} VALUES (1, 'Wim@x', 'Mensch'), (2, 'wim@x', 'Firma'); \
         INSERT INTO {items} VALUES (1, 'Am Tor 1', 1), (2, 'Am Tor 2', 2)"
    )
}

async fn assert_erases_one_subject(connector: &dyn Connector) {
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Advice),
        "{findings:?}"
    );
    let wim: [Identifiers; 1] = [identifiers(&[("email", "wim@x")])];
    let (evidence, _) = export_ok(connector, &wim[0]).await;
    assert_eq!(evidence["rows"], json!({ BUYERS_TABLE: 1, ITEMS_TABLE: 1 }));
    let evidence = erase_ok(connector, &wim).await;
    assert_eq!(
        row_counts(&evidence[0]),
        [format!("{BUYERS_TABLE} 1"), format!("{ITEMS_TABLE} 1")]
    );
    assert_absent(connector, &wim, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_supports_special_characters_in_names() {
    let fixture = postgres_with_schema(&schema('"')).await;
    assert_erases_one_subject(&*fixture.connector_for_rules(rules())).await;
    let remaining = r#"SELECT string_agg("Straße, Nr.", ', ' ORDER BY no) FROM "order-items '$1'""#;
    let remaining = fixture.server.query_value(remaining).await;
    assert!(
        remaining.starts_with("weg ") && remaining.ends_with(", Am Tor 2"),
        "{remaining}"
    );
    // An omission is reported under the name that a rule would need to use.
    fixture
        .server
        .execute(r#"CREATE SCHEMA "a.b"; CREATE TABLE "a.b"."c ""d""" ("E-Mail" text)"#)
        .await;
    let findings = fixture
        .connector_for_rules(vec![rule(BUYERS_TABLE, EMAIL_COLUMN, "email", &[])])
        .check()
        .await;
    let findings = findings.unwrap();
    let objects: Vec<_> = findings.iter().filter_map(|f| f.about.as_deref()).collect();
    assert!(objects.contains(&r#""a.b"."c ""d""""#), "{findings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_supports_special_characters_in_names() {
    let fixture = MariaDbFixture::with_schema(&[], &schema('`')).await;
    assert_erases_one_subject(&*fixture.connector_for_rules(rules())).await;
    let remaining = "SELECT `Straße, Nr.` FROM `order-items '$1'` ORDER BY no";
    let remaining = fixture.server.query_column(remaining).await;
    assert!(
        remaining[0].starts_with("weg ") && remaining[1] == "Am Tor 2",
        "{remaining:?}"
    );
}
