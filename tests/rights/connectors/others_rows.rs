//! Tests that an erasure spares rows that are not the data subject's: rows of other types in
//! polymorphic tables, and rows that also refer to other subjects.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::Connector;
use domicile::ledger::model::{Finding, Identifiers, Severity};
use serde_json::json;

use super::mysql::MariaDb;
use super::postgres::{ROLE, rule, taken, world};
use super::suite::{Piece, erased, exported, identifiers, proven};

/// The data subject has the same ID as a product.
const VERSIONS: &str = "CREATE TABLE users (id int PRIMARY KEY, email varchar(50)); \
     CREATE TABLE versions (id int PRIMARY KEY, item_type varchar(50), item_id int, name varchar(50)); \
     INSERT INTO users VALUES (5, 'una@example.com'); \
     INSERT INTO versions VALUES (1, 'User', 5, 'Una'), (2, 'Product', 5, 'A chair'), (3, 'user', 5, 'another'), (4, 'User', 6, 'Uwe')";

fn una() -> [Identifiers; 1] {
    [identifiers(&[("customerId", "5")])]
}

fn only(rule: TableErasure, column: &str, value: &str) -> TableErasure {
    TableErasure {
        only: [(column.to_owned(), value.to_owned())].into(),
        ..rule
    }
}

fn rules(kind: Option<&str>) -> Vec<TableErasure> {
    let versions = rule("versions", "item_id", "customerId", &[]);
    let versions = match kind {
        Some(kind) => only(versions, "item_type", kind),
        None => versions,
    };
    vec![rule("users", "id", "customerId", &[]), versions]
}

async fn findings(c: &dyn Connector, weight: Severity) -> Vec<Finding> {
    let all = c.check().await.expect("the rule check succeeds");
    all.into_iter().filter(|f| f.severity == weight).collect()
}

/// Asserts that a rule without a type filter is reported, and that a rule with one erases only the
/// subject's rows.
async fn only_the_person_goes(c: impl Fn(Option<&str>) -> Box<dyn Connector>) {
    let told = findings(&*c(None), Severity::Omission).await;
    assert_eq!(told.len(), 1, "{told:?}");
    assert_eq!(told[0].about.as_deref(), Some("versions.item_id"));
    let legacy = "the rule of versions leaves out which kind of thing item_id has the number of, so that the rows of others with the \
                  same number go, too, such as a product's: add only: {item_type: …} with what item_type is where it is a person";
    assert!(told[0].matches_acceptance(legacy), "{told:?}");
    assert!(
        told[0].detail.contains("Add `only: {item_type: …}`"),
        "{told:?}"
    );

    let c = c(Some("User"));
    assert_eq!(findings(&*c, Severity::Omission).await, []);
    let (_, pieces) = exported(&*c, &una()[0]).await;
    let versions = pieces.iter().filter_map(|piece| match piece {
        Piece::Record(table, record) if table == "versions" => Some(&record["name"]),
        _ => None,
    });
    assert_eq!(versions.collect::<Vec<_>>(), [&json!("Una")]);
    let evidence = erased(&*c, &una()).await;
    assert_eq!(taken(&evidence[0]), ["users 1", "versions 1"]);
    proven(&*c, &una(), &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_product_with_the_customers_number_stays_in_postgresql() {
    let w = world(VERSIONS).await;
    only_the_person_goes(|kind| w.by(rules(kind))).await;
    let left = "SELECT string_agg(name, ', ' ORDER BY id) FROM versions";
    assert_eq!(w.server.value(left).await, "A chair, another, Uwe");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_product_with_the_customers_number_stays_in_mariadb() {
    let w = MariaDb::with(&[], VERSIONS).await;
    only_the_person_goes(|kind| w.by(rules(kind))).await;
    let left = w.server.column("SELECT name FROM versions ORDER BY id");
    assert_eq!(left.await, ["A chair", "another", "Uwe"]);
}

/// Django identifies types by number, and other applications use an enum. The filter also applies
/// to `follow` rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kind_may_be_a_number_or_an_enum() {
    let w = world(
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
    let people = || rule("people", "id", "customerId", &[]);
    let c = w.by(vec![people(), tags(), notes.clone()]);
    let told = findings(&*c, Severity::Omission).await;
    let about: Vec<_> = told.iter().filter_map(|f| f.about.as_deref()).collect();
    assert_eq!(about, ["tags.object_id", "notes.owner_id"]);
    let c = w.by(vec![
        people(),
        only(tags(), "content_type_id", "7"),
        only(notes, "owner_kind", "person"),
    ]);
    assert_eq!(findings(&*c, Severity::Omission).await, []);
    let evidence = erased(&*c, &una()).await;
    assert_eq!(taken(&evidence[0]), ["notes 1", "people 1", "tags 1"]);
    let left = "SELECT string_agg(x, ', ') FROM (SELECT tag FROM tags UNION ALL SELECT note FROM notes) AS t (x)";
    assert_eq!(w.server.value(left).await, "a chair's, a chair's");
    let wrong = only(tags(), "content_type_id", "User");
    let told = findings(&*w.by(vec![wrong]), Severity::Blocking).await;
    assert!(
        told[0]
            .detail
            .contains("`only` filter is not valid for that type"),
        "{told:?}"
    );
}

/// A misspelled filter value must be reported before a probe falsely verifies that no data exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kind_that_no_row_has_is_told_of() {
    let w = world(&format!(
        "{VERSIONS}; INSERT INTO versions SELECT id + 10 * n, item_type, item_id FROM versions, generate_series(1, 20) AS n; ANALYZE versions"
    ))
    .await;
    let told = findings(&*w.by(rules(Some("Users"))), Severity::Advice).await;
    assert!(
        told.iter().any(|f| f
            .detail
            .contains("the item_type value in the rule's `only` filter")),
        "{told:?}"
    );
    assert_eq!(
        findings(&*w.by(rules(Some("User"))), Severity::Advice).await,
        []
    );
}

/// The finding must not suggest a rule that matches a polymorphic table by ID alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_tables_with_several_kinds_are_asked_for_with_their_kind() {
    let w = world(&format!(
        "{VERSIONS}; CREATE TABLE comments (item_type text, item_id int, text text); CREATE TABLE stock (item_id int, pieces int)"
    ))
    .await;
    let told = findings(&*w.by(rules(Some("User"))), Severity::Omission).await;
    assert_eq!(told.len(), 1, "{told:?}");
    assert_eq!(told[0].about.as_deref(), Some("comments"));
    assert!(
        told[0].detail.contains("Include only: {item_type: …}"),
        "{told:?}"
    );
}

/// The check reports, before any erasure, that a cascade deletes rows that also refer to other
/// subjects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_people_in_rows_that_go_along_are_told_of() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, email varchar(50)); \
         CREATE TABLE messages (id int PRIMARY KEY, sender int, recipient int, \
           FOREIGN KEY (sender) REFERENCES users (id) ON DELETE CASCADE, \
           FOREIGN KEY (recipient) REFERENCES users (id) ON DELETE CASCADE); \
         CREATE INDEX m ON messages (sender); CREATE INDEX n ON messages (recipient)";
    let words =
        "erasing a row of users also deletes the rows of messages that refer to it, even if ";
    let users = || rule("users", "email", "email", &[]);
    let w = world(&format!("{schema}; GRANT SELECT ON messages TO \"{ROLE}\"")).await;
    let told = findings(&*w.by(vec![users()]), Severity::Advice).await;
    assert!(told.iter().any(|f| f.detail.starts_with(words)), "{told:?}");

    // On MariaDB, list `messages` too, because the worker's user normally sees only the listed
    // tables.
    let w = MariaDb::with(&[], schema).await;
    let messages = TableErasure {
        table: "messages".into(),
        follow: [("sender".to_owned(), "users".to_owned())].into(),
        ..TableErasure::default()
    };
    let told = findings(&*w.by(vec![users(), messages]), Severity::Advice).await;
    assert!(told.iter().any(|f| f.detail.starts_with(words)), "{told:?}");
}
