//! Tests behavior specific to MySQL and MariaDB: collations and type coercion, unsupported tables,
//! durability and binary log retention.

use domicile::api::rights_targets::{Comparison, ComparisonMode, TableErasure};
use domicile::connectors::{FailureReason, Presence};
use domicile::requests::evidence::Fact;
use domicile::requests::model::{Identifiers, Severity};
use jiff::{SignedDuration, Timestamp};

use super::mysql::{MariaDbFixture, target};
use super::postgres::{row_counts, rule};
use super::suite::{
    assert_absent, erase, erase_ok, identifiers, is_absent, probe, residue_hours, test_subject,
};

fn batch_with(name: &str, value: &str) -> [Identifiers; 1] {
    [identifiers(&[(name, value)])]
}

fn with_comparison(rule: TableErasure, mode: ComparisonMode) -> TableErasure {
    let column = rule.columns.keys().next().unwrap().clone();
    let country_code = (mode == ComparisonMode::Telephone).then(|| "49".to_owned());
    let comparison = Comparison {
        column,
        like: mode,
        country_code,
    };
    TableErasure {
        compare: vec![comparison],
        ..rule
    }
}

/// The server's collations and type coercion treat these distinct values as equal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_rows_that_are_equal_only_by_collation_or_coercion() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE a (id int PRIMARY KEY, mail varchar(50) COLLATE utf8mb4_general_ci, KEY (mail));
         CREATE TABLE b (code varchar(20) PRIMARY KEY);
         CREATE TABLE c (mail varchar(50) CHARACTER SET latin1 PRIMARY KEY);
         INSERT INTO a VALUES (1, 'Ada'), (2, 'ada'), (3, 'ada '), (4, 'àda'), (5, 'ada');
         INSERT INTO b VALUES ('12'), ('12abc'), ('012'), ('12.0'), ('1.2e1');
         INSERT INTO c VALUES ('?'), ('??'), ('é')",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![rule("a", "mail", "mail", &[])]);
    let evidence = erase_ok(&*connector, &batch_with("mail", "ada")).await;
    assert_eq!(row_counts(&evidence[0]), ["a 2"]);
    assert_eq!(
        fixture
            .server
            .query_column("SELECT id FROM a ORDER BY id")
            .await,
        ["1", "3", "4"]
    );
    assert_absent(&*connector, &batch_with("mail", "ada"), &evidence).await;
    // `DISTINCT` also treats these values as equal.
    let variants = [
        &batch_with("mail", "ADA")[..],
        &batch_with("mail", "Ada")[..],
        &batch_with("mail", "àda")[..],
    ]
    .concat();
    let presences = probe(&*connector, &variants, &[]).await.unwrap();
    assert!(is_absent(&presences[0]));
    assert_eq!(
        presences[1..],
        [Ok(Presence::Present), Ok(Presence::Present)]
    );
    let connector = fixture.connector_for_rules(vec![rule("b", "code", "code", &[])]);
    erase_ok(&*connector, &batch_with("code", "12")).await;
    let remaining = fixture
        .server
        .query_column("SELECT code FROM b ORDER BY code")
        .await;
    assert_eq!(remaining, ["012", "1.2e1", "12.0", "12abc"]);
    // The server converts characters outside the column's character set to question marks.
    let connector = fixture.connector_for_rules(vec![rule("c", "mail", "mail", &[])]);
    erase_ok(&*connector, &batch_with("mail", "😀")).await;
    assert_eq!(
        fixture.server.query_column("SELECT count(*) FROM c").await,
        ["3"]
    );
    erase_ok(&*connector, &batch_with("mail", "é")).await;
    assert_eq!(
        fixture.server.query_column("SELECT count(*) FROM c").await,
        ["2"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbers_are_compared_by_their_value() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE a (id bigint unsigned PRIMARY KEY);
         CREATE TABLE b (id decimal(20,2) PRIMARY KEY);
         INSERT INTO a VALUES (18446744073709551615), (18446744073709551614), (12), (0);
         INSERT INTO b VALUES (900719925474099.30), (900719925474099.31), (12), (0)",
    )
    .await;
    let connector =
        fixture.connector_for_rules(vec![rule("a", "id", "id", &[]), rule("b", "id", "id", &[])]);
    for (id, expected) in [
        ("18446744073709551615", vec!["a 1"]),
        ("900719925474099.3", vec!["b 1"]),
        (" 012", vec!["a 1", "b 1"]),
        ("12abc", vec![]),
        ("x", vec![]),
    ] {
        let evidence = erase_ok(&*connector, &batch_with("id", id)).await;
        assert_eq!(row_counts(&evidence[0]), expected, "{id}");
    }
    let remaining = "SELECT id FROM a UNION ALL SELECT id FROM b ORDER BY id";
    let remaining = fixture.server.query_column(remaining).await;
    assert_eq!(
        remaining,
        [
            "0.00",
            "0.00",
            "900719925474099.31",
            "18446744073709551614.00"
        ]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applies_configured_comparison_mode() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE a (id int PRIMARY KEY, v varchar(50) COLLATE utf8mb4_bin);
         INSERT INTO a VALUES (1, ' ADA@x '), (2, 'ada@xy'), (3, 'C-12 34'), (4, 'c1235'), (5, '0151/234 567'), (6, '0152 234567'), (7, 'İnci@x')",
    )
    .await;
    for (mode, identifier, remaining) in [
        (ComparisonMode::Text, "ada@x", 7),
        (ComparisonMode::AnyCase, "Ada@X", 6),
        (ComparisonMode::Code, "c1234", 5),
        (ComparisonMode::Telephone, "+49 (0)151 234567", 4),
        // Unicode lowercases `İ` to two code points, but MariaDB does not.
        (ComparisonMode::AnyCase, "İnci@x", 3),
    ] {
        let connector =
            fixture.connector_for_rules(vec![with_comparison(rule("a", "v", "v", &[]), mode)]);
        let batch = batch_with("v", identifier);
        let evidence = erase_ok(&*connector, &batch).await;
        let count = fixture
            .server
            .query_column("SELECT CAST(count(*) AS CHAR) FROM a")
            .await;
        assert_eq!(count, [remaining.to_string()], "{mode:?}");
        assert_absent(&*connector, &batch, &evidence).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clears_columns_of_kept_rows() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE a (id int PRIMARY KEY, owner int, mail varchar(60) NOT NULL UNIQUE, born date NOT NULL, note text);
         INSERT INTO a VALUES (1, 7, 'a@x', '1980-01-02', 'n'), (2, 7, 'b@x', '1980-01-02', NULL), (3, 8, 'c@x', '1990-01-02', 'n')",
    )
    .await;
    let replacements = [("mail", "gone-{random}@x.example"), ("born", "1900-01-01")];
    let clearing_rule = TableErasure {
        clear_with: replacements
            .map(|(c, w)| (c.to_owned(), w.to_owned()))
            .into(),
        ..rule("a", "owner", "id", &["mail", "born", "note"])
    };
    let c = fixture.connector_for_rules(vec![clearing_rule]);
    let batch = batch_with("id", "7");
    let evidence = erase_ok(&*c, &batch).await;
    assert_eq!(row_counts(&evidence[0]), ["a 2"]);
    assert_absent(&*c, &batch, &evidence).await;
    let rows = "SELECT CONCAT_WS(' ', mail, born, note) FROM a ORDER BY id";
    let rows = fixture.server.query_column(rows).await;
    assert!(
        rows[0].starts_with("gone-") && rows[0].ends_with("@x.example 1900-01-01"),
        "{rows:?}"
    );
    assert_ne!(rows[0], rows[1]);
    assert_eq!(rows[2], "c@x 1990-01-02 n");
    let repeated = erase_ok(&*c, &batch).await;
    assert_eq!(repeated[0].found(), Some(false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enum_columns_are_set_to_a_label() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        r"CREATE TABLE a (id int PRIMARY KEY, status ENUM('active', 'deleted', 'it''s, a\\b') NOT NULL);
         INSERT INTO a VALUES (7, 'active'), (8, 'active')",
    )
    .await;
    let connector_for_label = |label: &str| {
        fixture.connector_for_rules(vec![TableErasure {
            clear_with: [("status".to_owned(), label.to_owned())].into(),
            ..rule("a", "id", "id", &["status"])
        }])
    };
    let subject = batch_with("id", "7");
    // The server would accept the first two values, but store a different label.
    for invalid in ["DELETED", "2", "gone", "{random}"] {
        let failure = erase(&*connector_for_label(invalid), &subject)
            .await
            .unwrap_err();
        assert!(failure.detail.contains("is not a label"), "{failure}");
    }
    for (label, position) in [("deleted", "2"), (r"it's, a\b", "3")] {
        let connector = connector_for_label(label);
        let evidence = erase_ok(&*connector, &subject).await;
        assert_absent(&*connector, &subject, &evidence).await;
        let positions_sql = "SELECT CAST(status + 0 AS CHAR) FROM a ORDER BY id";
        assert_eq!(
            fixture.server.query_column(positions_sql).await,
            [position, "1"]
        );
    }
}

/// Rows that refer to the subject's rows are deleted at any depth. Other subjects' rows only lose
/// the reference.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_references_and_clears_those_of_other_subjects() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE person (id int PRIMARY KEY);
         CREATE TABLE message (id int PRIMARY KEY, sender int, reply_to int, FOREIGN KEY (sender) REFERENCES person (id),
           FOREIGN KEY (reply_to) REFERENCES message (id));
         CREATE TABLE picture (id int PRIMARY KEY, message int, FOREIGN KEY (message) REFERENCES message (id));
         INSERT INTO person VALUES (1), (2);
         INSERT INTO message VALUES (10, 1, NULL), (11, 1, 10), (12, 2, 11), (9, 1, 12);
         INSERT INTO picture VALUES (1, 10), (2, 12)",
    )
    .await;
    let follow = |table: &str, column: &str, parent: &str, clear_columns: &[&str]| TableErasure {
        table: table.into(),
        follow: [(column.to_owned(), parent.to_owned())].into(),
        clear_columns: clear_columns.iter().map(|c| (*c).to_owned()).collect(),
        ..TableErasure::default()
    };
    let mut rules = vec![
        rule("person", "id", "id", &[]),
        rule("message", "sender", "id", &[]),
    ];
    let batch = batch_with("id", "1");
    // No rule covers the subject's picture or the other subject's reply yet.
    let failure = erase(&*fixture.connector_for_rules(rules.clone()), &batch)
        .await
        .unwrap()
        .remove(0);
    let failure = failure.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("foreign key"), "{failure}");
    rules.push(follow("picture", "message", "message", &[]));
    rules.push(follow("message", "reply_to", "message", &["reply_to"]));
    let c = fixture.connector_for_rules(rules);
    let evidence = erase_ok(&*c, &batch).await;
    assert_absent(&*c, &batch, &evidence).await;
    let remaining_sql = "SELECT CONCAT_WS(' ', 'm', id, sender, reply_to) FROM message UNION ALL SELECT CONCAT_WS(' ', 'p', id) FROM picture";
    assert_eq!(
        fixture.server.query_column(remaining_sql).await,
        ["m 12 2", "p 2"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: inserts and erases 45,000 rows"]
async fn erases_large_row_set_in_chunks() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE a (id int AUTO_INCREMENT PRIMARY KEY, owner int, KEY (owner));
         INSERT INTO a (owner) SELECT 7 FROM seq_1_to_45000; INSERT INTO a (owner) VALUES (8)",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![rule("a", "owner", "id", &[])]);
    let evidence = erase_ok(&*connector, &batch_with("id", "7")).await;
    assert_eq!(row_counts(&evidence[0]), ["a 45000"]);
    assert_eq!(
        fixture.server.query_column("SELECT owner FROM a").await,
        ["8"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_tables_whose_erasure_cannot_be_verified() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE isam (id int PRIMARY KEY) ENGINE = MyISAM;
         CREATE TABLE versioned (id int PRIMARY KEY) WITH SYSTEM VERSIONING;
         CREATE TABLE keyless (id int);
         CREATE TABLE unique_one (id int NOT NULL UNIQUE);
         CREATE VIEW seen AS SELECT * FROM unique_one;
         INSERT INTO isam VALUES (1); INSERT INTO versioned VALUES (1); INSERT INTO keyless VALUES (1); INSERT INTO unique_one VALUES (1)",
    )
    .await;
    let batch = batch_with("id", "1");
    for (table, expected_detail) in [
        ("isam", "ENGINE = InnoDB"),
        ("versioned", "history"),
        ("keyless", "no primary key"),
        ("seen", "view"),
    ] {
        let connector = fixture.connector_for_rules(vec![
            rule("unique_one", "id", "id", &[]),
            rule(table, "id", "id", &[]),
        ]);
        let failure = erase(&*connector, &batch).await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains(expected_detail), "{failure}");
        assert!(probe(&*connector, &batch, &[]).await.is_err());
        let findings = connector.check().await.unwrap();
        assert_eq!(findings[0].severity, Severity::Blocking);
    }
    assert_eq!(
        fixture
            .server
            .query_column("SELECT id FROM unique_one")
            .await,
        ["1"]
    );
    let connector = fixture.connector_for_rules(vec![rule("unique_one", "id", "id", &[])]);
    erase_ok(&*connector, &batch).await;
    assert!(
        fixture
            .server
            .query_column("SELECT id FROM unique_one")
            .await
            .is_empty()
    );
}

/// Deleted rows remain in the binary logs, so the residue period includes the server's binary log
/// retention.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn residue_period_includes_binary_log_retention() {
    let schema =
        "CREATE TABLE a (id int PRIMARY KEY, name varchar(9)); INSERT INTO a VALUES (1, 'x')";
    let settings = [
        "log-bin=b",
        "binlog-expire-logs-seconds=8553600",
        "binlog-format=STATEMENT",
    ];
    let fixture = MariaDbFixture::with_schema(&settings, schema).await;
    let connector = fixture.connector_for_target(&target("shop", vec![rule("a", "id", "id", &[])]));
    let batch = batch_with("id", "1");
    let evidence = erase_ok(&*connector, &batch).await;
    let presence = probe(&*connector, &batch, &evidence)
        .await
        .unwrap()
        .remove(0);
    let Ok(Presence::Absent { residue_until, .. }) = presence else {
        panic!("{presence:?}");
    };
    let days = |residue_until: Option<Timestamp>| {
        let remaining = residue_until.unwrap().duration_since(Timestamp::now());
        (remaining.as_hours() + 1) / 24
    };
    // The rotation interval is unknown, so the connector records its placeholder of 30 days.
    assert_eq!(days(residue_until), 99 + 2 * 30);
    fixture
        .server
        .execute("GRANT REPLICATION CLIENT ON *.* TO worker; FLUSH BINARY LOGS; FLUSH BINARY LOGS; FLUSH BINARY LOGS")
        .await;
    // A global privilege applies only to new sessions.
    let connector = fixture.connector_for_target(&target("shop", vec![rule("a", "id", "id", &[])]));
    let presence = probe(&*connector, &batch, &evidence)
        .await
        .unwrap()
        .remove(0);
    let Ok(Presence::Absent {
        residue_until,
        evidence,
    }) = presence
    else {
        panic!("{presence:?}");
    };
    assert_eq!(days(residue_until), 99 + 2 * 33, "{evidence:?}");
    assert_eq!(residue_hours(&*connector).await, [Some((99 + 2 * 33) * 24)]);
    let logs = evidence["binaryLogs"].as_str().unwrap();
    assert!(logs.contains("about every 33 days"), "{logs}");
    fixture
        .server
        .execute("SET GLOBAL binlog_expire_logs_seconds = 0")
        .await;
    let findings = connector.check().await.unwrap();
    let omission = findings.iter().find(|f| f.severity == Severity::Omission);
    let object = omission.and_then(|f| f.about.as_deref());
    assert_eq!(object, Some("binary logs"), "{findings:?}");
    assert_eq!(residue_hours(&*connector).await, [None]);
}

/// An erasure that a machine crash could still undo must be probed again later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_waits_until_commit_is_flushed() {
    let schema = "CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1)";
    let fixture = MariaDbFixture::with_schema(&["innodb-flush-log-at-trx-commit=0"], schema).await;
    let connector = fixture.connector_for_rules(vec![rule("a", "id", "id", &[])]);
    let batch = batch_with("id", "1");
    let mut evidence = erase_ok(&*connector, &batch).await;
    let erased_at: Timestamp = serde_json::from_value(evidence[0]["erasedAt"].clone()).unwrap();
    // Moving the erasure time makes the result independent of how soon the probe runs.
    let hour = SignedDuration::from_hours(1);
    evidence[0].record(Fact::ErasedAt(erased_at + hour));
    let presences = probe(&*connector, &batch, &evidence).await.unwrap();
    assert!(
        matches!(presences[0], Ok(Presence::NotDurable { .. })),
        "{presences:?}"
    );
    evidence[0].record(Fact::ErasedAt(erased_at - hour));
    assert_absent(&*connector, &batch, &evidence).await;
}

/// A server that replaced the original one may never have had the erased data, or may still have
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_rejects_different_server() {
    let schema = "CREATE TABLE a (id int PRIMARY KEY)";
    let (original, replacement) = (
        MariaDbFixture::with_schema(&[], schema).await,
        MariaDbFixture::with_schema(&["server-id=2"], schema).await,
    );
    let rules = || vec![rule("a", "id", "customerId", &[])];
    let subjects = [test_subject(1)];
    let evidence = erase_ok(&*original.connector_for_rules(rules()), &subjects).await;
    assert_absent(
        &*original.connector_for_rules(rules()),
        &subjects,
        &evidence,
    )
    .await;
    let presences = probe(
        &*replacement.connector_for_rules(rules()),
        &subjects,
        &evidence,
    )
    .await
    .unwrap();
    assert_eq!(
        presences[0].as_ref().unwrap_err().reason,
        FailureReason::Protocol
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_partially_visible_primary_key() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE member (shop int, no int, mail varchar(50), name varchar(50), PRIMARY KEY (shop, no));
         INSERT INTO member VALUES (5, 1, 'a@x', 'a'), (5, 2, 'b@x', 'b'), (6, 1, 'c@x', 'c')",
    )
    .await;
    // The catalog hides the key column `no` from a user who may not read it.
    let restrict_grants = "REVOKE ALL ON shop.* FROM worker; GRANT SELECT (shop, mail, name), UPDATE (mail, name) ON shop.member TO worker";
    for sql in restrict_grants.split("; ") {
        fixture.server.execute(sql).await;
    }
    let connector =
        fixture.connector_for_rules(vec![rule("member", "mail", "mail", &["mail", "name"])]);
    let failure = erase(&*connector, &batch_with("mail", "a@x"))
        .await
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("SELECT on the table"), "{failure}");
    let names = fixture
        .server
        .query_column("SELECT name FROM member ORDER BY 1");
    assert_eq!(names.await, ["a", "b", "c"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_cascade_that_deletes_kept_rows() {
    let fixture = MariaDbFixture::with_schema(
        &[],
        "CREATE TABLE customer (id int PRIMARY KEY);
         CREATE TABLE invoice (no int PRIMARY KEY, customer int, name varchar(50),
                               CONSTRAINT of_whom FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE)",
    )
    .await;
    let rules = vec![
        rule("customer", "id", "id", &[]),
        rule("invoice", "customer", "id", &["name"]),
    ];
    let findings = fixture.connector_for_rules(rules).check().await.unwrap();
    let cascades = |detail: &str| detail.contains("of_whom is ON DELETE CASCADE");
    assert!(findings.iter().any(|f| cascades(&f.detail)), "{findings:?}");
}

/// The catalog marks every column of a primary key, but the index supports lookups only by the
/// first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trailing_primary_key_column_does_not_count_as_indexed() {
    let schema =
        "CREATE TABLE item (order_id int, customer_id int, PRIMARY KEY (order_id, customer_id))";
    let fixture = MariaDbFixture::with_schema(&[], schema).await;
    let missing_indexes = async || {
        let connector = fixture.connector_for_rules(vec![rule("item", "customer_id", "id", &[])]);
        let findings = connector.check().await.unwrap();
        let missing_indexes = findings
            .iter()
            .filter(|f| f.detail.contains("no index begins with customer_id"));
        missing_indexes.count()
    };
    assert_eq!(missing_indexes().await, 1);
    let index = "CREATE INDEX by_customer ON item (customer_id)";
    fixture.server.execute(index).await;
    assert_eq!(missing_indexes().await, 0);
}
