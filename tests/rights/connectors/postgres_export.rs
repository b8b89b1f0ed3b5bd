//! Tests exports of a data subject's rows from PostgreSQL.

use std::sync::atomic::{AtomicUsize, Ordering};

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{ExportWriter, FailureReason, Subject, TargetError};
use domicile::requests::model::{Finding, Identifiers, Severity};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::postgres::{PostgresFixture, WORKER_ROLE, postgres_with_schema, row_counts, rule};
use super::suite::{ExportItem, erase_ok, export, export_ok, identifiers};

fn subject_with_id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

fn records(items: &[ExportItem]) -> Vec<(&str, &Value)> {
    let records = items.iter().filter_map(|item| match item {
        ExportItem::Record(collection, record) => Some((collection.as_str(), record)),
        ExportItem::File(..) => None,
    });
    records.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_values_without_loss() {
    let fixture = postgres_with_schema(
        "CREATE TYPE mood AS ENUM ('fine'); CREATE DOMAIN picture AS bytea; \
         CREATE TABLE thing (customer text, t text, r text, \"o\"\"k\" int, price numeric(9,2), long numeric, no numeric, \
           big bigint, ratio float8, endless float8, photo bytea, own picture, doc json, docs jsonb, nil jsonb, missing text, \
           at timestamptz, local timestamp, day date, tags text[], mood mood, padded char(5), gone int, stay daterange, \
           double_big bigint GENERATED ALWAYS AS (big / 2) STORED); \
         ALTER TABLE thing DROP COLUMN gone; \
         INSERT INTO thing VALUES ('eva', 'text', E'\\\\\\r\\n\\u0001\"é😀', 1, 19.90, 12345678901234567890.123, 'NaN', \
           9223372036854775807, 0.1 + 0.2::float8, '-Infinity', '\\xff00', '\\x01', \
           '{\"n\": 1e400, \"s\": \"\\u0000\", \"m\": 12345678901234567890123}', '{\"a\": [null, 1.50]}', 'null', NULL, \
           '2020-01-02 03:04:05.678+09', 'infinity', '0044-03-15 BC', '{a,NULL,\"b,c\"}', 'fine', 'ab', '[2020-02-01,2020-03-01)'); \
         ALTER DATABASE app SET extra_float_digits = 0; ALTER DATABASE app SET bytea_output = 'escape'; \
         ALTER DATABASE app SET DateStyle = 'German'; ALTER DATABASE app SET TimeZone = 'Asia/Tokyo'",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![rule("thing", "customer", "id", &[])]);
    let (evidence, items) = export_ok(&*connector, &subject_with_id("eva")).await;
    assert_eq!(row_counts(&evidence), ["thing 1"]);
    let expected = json!({
        "customer": "eva", "t": "text", "r": "\\\r\n\u{1}\"é😀", "o\"k": 1, "price": "19.90",
        "long": "12345678901234567890.123", "no": "NaN", "big": i64::MAX, "double_big": i64::MAX / 2,
        "ratio": 0.1 + 0.2, "endless": "-Infinity", "photo": {"base64": "/wA="}, "own": "\\x01",
        "doc": {"n": "1e400", "s": "\0", "m": "12345678901234567890123"}, "docs": {"a": [null, 1.5]}, "nil": null,
        "missing": null, "at": "2020-01-01T18:04:05.678+00:00", "local": "infinity", "day": "0044-03-15 BC",
        "tags": ["a", null, "b,c"], "mood": "fine", "padded": "ab   ",
        "stay": "[2020-02-01,2020-03-01)",
    });
    let [("thing", row)] = records(&items)[..] else {
        panic!("{items:?}");
    };
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(row[name], *value, "{name}");
    }
    assert_eq!(*row, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_large_values_as_separate_files() {
    let fixture = postgres_with_schema(
        "CREATE TABLE photo (id int, customer text, image bytea, story text, doc jsonb); \
         INSERT INTO photo VALUES \
           (1, 'eva', decode(repeat('00ff10', 3000000), 'hex'), repeat('é😀a', 900000), '{}'), \
           (2, 'eva', '\\x00', 'short', to_jsonb(repeat('\"', 3000000))), \
           (3, 'bob', decode(repeat('01', 3000000), 'hex'), '', NULL); \
         ALTER TABLE photo ALTER image SET STORAGE EXTERNAL; \
         INSERT INTO photo SELECT 4, 'eva', string_agg(sha512(n::text::bytea), ''), NULL, NULL \
           FROM generate_series(1, 40000) AS n",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![rule("photo", "customer", "id", &[])]);
    let (evidence, items) = export_ok(&*connector, &subject_with_id("eva")).await;
    assert_eq!(row_counts(&evidence), ["photo 3"]);
    let records = records(&items);
    let file_content = |value: &Value| {
        let file_name = value["file"].as_str().unwrap();
        let mut files = items.iter().filter_map(|item| match item {
            ExportItem::File(name, bytes) if name == file_name => Some(bytes),
            _ => None,
        });
        let content = files.next().unwrap();
        assert!(files.next().is_none(), "{file_name} was exported twice");
        content
    };
    for (_, record) in &records {
        match record["id"].as_i64() {
            Some(1) => {
                assert_eq!(
                    *file_content(&record["image"]),
                    [0, 0xff, 0x10].repeat(3_000_000)
                );
                assert_eq!(
                    *file_content(&record["story"]),
                    "é😀a".repeat(900_000).into_bytes()
                );
                assert_eq!(record["doc"], json!({}));
            }
            Some(2) => {
                assert_eq!(record["image"], json!({"base64": "AA=="}));
                let text = format!("\"{}\"", "\\\"".repeat(3_000_000));
                assert_eq!(*file_content(&record["doc"]), text.into_bytes());
            }
            Some(4) => {
                assert_eq!(file_content(&record["image"]).len(), 64 * 40_000);
                assert_eq!(record["story"], Value::Null);
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(records.len(), 3);
}

fn follow_rule(table: &str, column: &str, parent: &str, clear_columns: &[&str]) -> TableErasure {
    TableErasure {
        table: table.into(),
        follow: [(column.to_owned(), parent.to_owned())].into(),
        clear_columns: clear_columns
            .iter()
            .map(|name| (*name).to_owned())
            .collect(),
        ..TableErasure::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_selects_same_rows_as_erasure() {
    let fixture = postgres_with_schema(
        "CREATE TABLE person (id int PRIMARY KEY, mail text, name text); \
         CREATE TABLE booking (id int PRIMARY KEY, person int REFERENCES person, guest text, seller int REFERENCES person); \
         CREATE TABLE ticket (id int PRIMARY KEY, booking int REFERENCES booking); \
         CREATE TABLE invoice (id int, person int, name text, total int); \
         INSERT INTO person VALUES (1, 'Eva@x.org ', 'Eva'), (2, 'bob@x.org', 'Bob'); \
         INSERT INTO booking VALUES (1, 1, 'eva@x.org', 2), (2, 2, 'eva@x.org', 1), (3, 2, 'x', 1), (4, 2, 'y', 2), (5, 1, 'x', 1); \
         INSERT INTO ticket VALUES (1, 1), (2, 2), (3, 3), (4, 4); \
         INSERT INTO invoice VALUES (1, 1, 'Eva', 10), (2, 2, 'Bob', 20), (3, 1, NULL, 30); \
         CREATE MATERIALIZED VIEW names AS SELECT id, name FROM person; \
         GRANT SELECT ON names TO \"rights-w-worker\"",
    )
    .await;
    let mut person_rule = rule("person", "mail", "mail", &[]);
    person_rule.compare =
        serde_json::from_value(json!([{"column": "mail", "like": "AnyCase"}])).unwrap();
    let rules = vec![
        person_rule,
        follow_rule("booking", "person", "person", &[]),
        rule("booking", "guest", "mail", &[]),
        follow_rule("booking", "seller", "person", &["seller"]),
        follow_rule("ticket", "booking", "booking", &[]),
        rule("invoice", "person", "id", &["name"]),
        rule("names", "id", "id", &[]),
    ];
    let eva = identifiers(&[("id", "1"), ("mail", " EVA@x.org")]);
    let connector = fixture.connector_for_rules(rules);
    let (evidence, items) = export_ok(&*connector, &eva).await;
    let mut rows: Vec<String> = records(&items)
        .iter()
        .map(|(collection, record)| format!("{collection} {record}"))
        .collect();
    rows.sort_unstable();
    assert_eq!(
        rows,
        [
            r#"booking {"guest":"eva@x.org","id":1,"person":1,"seller":2}"#,
            r#"booking {"guest":"eva@x.org","id":2,"person":2,"seller":1}"#,
            r#"booking {"guest":"x","id":5,"person":1,"seller":1}"#,
            // For Bob's booking with another guest, the export shows only that Eva was the seller.
            r#"booking {"seller":1}"#,
            // A row that is already cleared still belongs to Eva.
            r#"invoice {"id":1,"name":"Eva","person":1,"total":10}"#,
            r#"invoice {"id":3,"name":null,"person":1,"total":30}"#,
            r#"names {"id":1,"name":"Eva"}"#,
            r#"person {"id":1,"mail":"Eva@x.org ","name":"Eva"}"#,
            r#"ticket {"booking":1,"id":1}"#,
            r#"ticket {"booking":2,"id":2}"#,
        ]
    );
    assert_eq!(
        row_counts(&evidence),
        ["booking 4", "invoice 2", "names 1", "person 1", "ticket 2"]
    );
}

/// An export writer that replaces all rows of the database when it receives the first record.
struct MutatingWriter<'w> {
    fixture: &'w PostgresFixture,
    sql: &'w str,
    record_count: AtomicUsize,
}

impl ExportWriter for MutatingWriter<'_> {
    fn write_record<'a>(
        &'a mut self,
        _: &'a str,
        _: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        async {
            if self.record_count.fetch_add(1, Ordering::Relaxed) == 0 {
                self.fixture.server.execute(self.sql).await;
            }
            Ok(())
        }
        .boxed()
    }

    fn start_file<'a>(&'a mut self, _: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        async { Ok(()) }.boxed()
    }

    fn write_bytes<'a>(&'a mut self, _: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        async { Ok(()) }.boxed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_reads_all_tables_from_one_snapshot() {
    let fixture = postgres_with_schema(
        "CREATE TABLE a (customer text); CREATE TABLE b (customer text); \
         INSERT INTO a SELECT 'eva' FROM generate_series(1, 100); INSERT INTO b SELECT 'eva' FROM generate_series(1, 20)",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![
        rule("a", "customer", "id", &[]),
        rule("b", "customer", "id", &[]),
    ]);
    let mut writer = MutatingWriter {
        fixture: &fixture,
        sql: "DELETE FROM a; DELETE FROM b; INSERT INTO b SELECT 'eva' FROM generate_series(1, 50)",
        record_count: AtomicUsize::new(0),
    };
    let eva = subject_with_id("eva");
    let subject = Subject { identifiers: &eva };
    let evidence = connector.export(subject, &mut writer).await.unwrap();
    assert_eq!(row_counts(&evidence), ["a 100", "b 20"]);
    assert_eq!(writer.record_count.into_inner(), 120);
    assert_eq!(
        row_counts(&erase_ok(&*connector, &[eva]).await[0]),
        ["b 50"]
    );

    // The snapshot sees a rewritten table as empty.
    fixture
        .server
        .execute("INSERT INTO a VALUES ('eva'); INSERT INTO b VALUES ('eva')")
        .await;
    let mut writer = MutatingWriter {
        fixture: &fixture,
        sql: "ALTER TABLE b ADD rank float8 DEFAULT random()",
        record_count: AtomicUsize::new(0),
    };
    let eva = subject_with_id("eva");
    let failure = connector
        .export(Subject { identifiers: &eva }, &mut writer)
        .await;
    assert!(
        failure
            .unwrap_err()
            .to_string()
            .contains("a table was rewritten")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_fails_on_unreadable_column() {
    let fixture = postgres_with_schema("CREATE TABLE secret (customer text, note text)").await;
    let grants = format!(
        "REVOKE SELECT ON secret FROM \"{WORKER_ROLE}\"; GRANT SELECT (customer) ON secret TO \"{WORKER_ROLE}\""
    );
    fixture.server.execute(&grants).await;
    let connector = fixture.connector_for_rules(vec![rule("secret", "customer", "id", &[])]);
    erase_ok(&*connector, &[subject_with_id("eva")]).await;
    let (result, _) = export(&*connector, &subject_with_id("eva"), usize::MAX).await;
    let failure = result.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("secret.note"), "{failure}");
    // The rule check reports the column before any request arrives.
    let findings = connector.check().await.unwrap();
    let mentions_column =
        |f: &&Finding| f.severity == Severity::Advice && f.detail.contains("secret.note");
    assert_eq!(
        findings.iter().filter(mentions_column).count(),
        1,
        "{findings:?}"
    );
}
