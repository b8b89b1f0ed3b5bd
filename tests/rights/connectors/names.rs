//! Tests erasure from tables and columns whose names contain quotes, dots, placeholders and
//! non-ASCII characters.

use domicile::api::rights_targets::{Comparison, ComparisonMode, TableErasure};
use domicile::connectors::Connector;
use domicile::ledger::model::{Identifiers, Severity};
use serde_json::json;

use super::mysql::MariaDb;
use super::postgres::{rule, taken, world};
use super::suite::{erased, exported, identifiers, proven};

/// Table names as written in a workflow, where a name that contains a dot must be quoted.
const BUYERS: &str = r#""Käufer.eu 100%s ""?"" :a""#;
const ITEMS: &str = "order-items '$1'";
/// Column names, which a workflow never quotes.
const MAIL: &str = r#"e-mail "privat" %s :b ?"#;
const BUYER: &str = "Käufer.Nr";

fn by<T: Clone>(column: &str, what: T) -> std::collections::BTreeMap<String, T> {
    [(column.to_owned(), what)].into()
}

fn rules() -> Vec<TableErasure> {
    let buyers = TableErasure {
        only: by("Art`", "Mensch".to_owned()),
        compare: vec![Comparison {
            column: MAIL.into(),
            like: ComparisonMode::AnyCase,
            country_code: None,
        }],
        ..rule(BUYERS, MAIL, "email", &[])
    };
    let items = TableErasure {
        table: ITEMS.into(),
        follow: by(BUYER, BUYERS.to_owned()),
        clear_columns: vec![BUYER.into(), "Straße, Nr.".into()],
        clear_with: by("Straße, Nr.", "weg {random}".to_owned()),
        ..TableErasure::default()
    };
    vec![buyers, items]
}

/// Returns the schema, with names quoted by the server's `quote` character.
fn schema(quote: char) -> String {
    let name = |name: &str| {
        let twice = format!("{quote}{quote}");
        format!("{quote}{}{quote}", name.replace(quote, &twice))
    };
    let buyers = name(r#"Käufer.eu 100%s "?" :a"#);
    let (items, mail, buyer) = (name(ITEMS), name(MAIL), name(BUYER));
    let (kind, street) = (name("Art`"), name("Straße, Nr."));
    format!(
        "CREATE TABLE {buyers} (id int PRIMARY KEY, {mail} varchar(50), {kind} varchar(9)); \
         CREATE TABLE {items} ({buyer} int, {street} varchar(50), no int PRIMARY KEY, \
           FOREIGN KEY ({buyer}) REFERENCES {buyers} (id)); \
         INSERT INTO {buyers} VALUES (1, 'Wim@x', 'Mensch'), (2, 'wim@x', 'Firma'); \
         INSERT INTO {items} VALUES (1, 'Am Tor 1', 1), (2, 'Am Tor 2', 2)"
    )
}

async fn one_person_goes(c: &dyn Connector) {
    let found = c.check().await.unwrap();
    assert!(
        found.iter().all(|f| f.severity == Severity::Advice),
        "{found:?}"
    );
    let wim: [Identifiers; 1] = [identifiers(&[("email", "wim@x")])];
    let (evidence, _) = exported(c, &wim[0]).await;
    assert_eq!(evidence.0["rows"], json!({ BUYERS: 1, ITEMS: 1 }));
    let evidence = erased(c, &wim).await;
    assert_eq!(
        taken(&evidence[0]),
        [format!("{BUYERS} 1"), format!("{ITEMS} 1")]
    );
    proven(c, &wim, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_erases_by_any_name() {
    let w = world(&schema('"')).await;
    one_person_goes(&*w.by(rules())).await;
    let left = r#"SELECT string_agg("Straße, Nr.", ', ' ORDER BY no) FROM "order-items '$1'""#;
    let left = w.server.value(left).await;
    assert!(
        left.starts_with("weg ") && left.ends_with(", Am Tor 2"),
        "{left}"
    );
    // An omission is reported under the name that a rule would need to use.
    w.server
        .sql(r#"CREATE SCHEMA "a.b"; CREATE TABLE "a.b"."c ""d""" ("E-Mail" text)"#)
        .await;
    let found = w.by(vec![rule(BUYERS, MAIL, "email", &[])]).check().await;
    let found = found.unwrap();
    let about: Vec<_> = found.iter().filter_map(|f| f.about.as_deref()).collect();
    assert!(about.contains(&r#""a.b"."c ""d""""#), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_erases_by_any_name() {
    let w = MariaDb::with(&[], &schema('`')).await;
    one_person_goes(&*w.by(rules())).await;
    let left = "SELECT `Straße, Nr.` FROM `order-items '$1'` ORDER BY no";
    let left = w.server.column(left).await;
    assert!(
        left[0].starts_with("weg ") && left[1] == "Am Tor 2",
        "{left:?}"
    );
}
