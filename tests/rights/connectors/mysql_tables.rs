//! Tests behavior specific to MySQL and MariaDB: collations and type coercion, unsupported tables,
//! durability and binary log retention.

use domicile::api::rights_targets::{Comparison, ComparisonMode, TableErasure};
use domicile::connectors::{Presence, FailureReason};
use domicile::ledger::model::{Identifiers, Severity};

use super::mysql::{MariaDb, target};
use super::postgres::{rule, taken};
use super::suite::{erase, erased, identifiers, is_absent, person, probe, proven};

fn by(name: &str, value: &str) -> [Identifiers; 1] {
    [identifiers(&[(name, value)])]
}

fn compare(rule: TableErasure, like: ComparisonMode) -> TableErasure {
    let column = rule.columns.keys().next().unwrap().clone();
    let country_code = (like == ComparisonMode::Telephone).then(|| "49".to_owned());
    let comparison = Comparison {
        column,
        like,
        country_code,
    };
    TableErasure {
        compare: vec![comparison],
        ..rule
    }
}

/// The server's collations and type coercion treat these distinct values as equal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_goes_whose_identifier_only_looks_the_same() {
    let world = MariaDb::with(
        &[],
        "CREATE TABLE a (id int PRIMARY KEY, mail varchar(50) COLLATE utf8mb4_general_ci, KEY (mail));
         CREATE TABLE b (code varchar(20) PRIMARY KEY);
         CREATE TABLE c (mail varchar(50) CHARACTER SET latin1 PRIMARY KEY);
         INSERT INTO a VALUES (1, 'Ada'), (2, 'ada'), (3, 'ada '), (4, 'àda'), (5, 'ada');
         INSERT INTO b VALUES ('12'), ('12abc'), ('012'), ('12.0'), ('1.2e1');
         INSERT INTO c VALUES ('?'), ('??'), ('é')",
    )
    .await;
    let c = world.by(vec![rule("a", "mail", "mail", &[])]);
    let evidence = erased(&*c, &by("mail", "ada")).await;
    assert_eq!(taken(&evidence[0]), ["a 2"]);
    assert_eq!(
        world.server.column("SELECT id FROM a ORDER BY id").await,
        ["1", "3", "4"]
    );
    proven(&*c, &by("mail", "ada"), &evidence).await;
    // `DISTINCT` also treats these values as equal.
    let both = [
        &by("mail", "ADA")[..],
        &by("mail", "Ada")[..],
        &by("mail", "àda")[..],
    ]
    .concat();
    let seen = probe(&*c, &both, &[]).await.unwrap();
    assert!(is_absent(&seen[0]));
    assert_eq!(
        seen[1..],
        [Ok(Presence::Present), Ok(Presence::Present)]
    );
    let c = world.by(vec![rule("b", "code", "code", &[])]);
    erased(&*c, &by("code", "12")).await;
    let left = world
        .server
        .column("SELECT code FROM b ORDER BY code")
        .await;
    assert_eq!(left, ["012", "1.2e1", "12.0", "12abc"]);
    // The server converts characters outside the column's character set to question marks.
    let c = world.by(vec![rule("c", "mail", "mail", &[])]);
    erased(&*c, &by("mail", "😀")).await;
    assert_eq!(world.server.column("SELECT count(*) FROM c").await, ["3"]);
    erased(&*c, &by("mail", "é")).await;
    assert_eq!(world.server.column("SELECT count(*) FROM c").await, ["2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbers_are_compared_by_their_value() {
    let world = MariaDb::with(
        &[],
        "CREATE TABLE a (id bigint unsigned PRIMARY KEY);
         CREATE TABLE b (id decimal(20,2) PRIMARY KEY);
         INSERT INTO a VALUES (18446744073709551615), (18446744073709551614), (12), (0);
         INSERT INTO b VALUES (900719925474099.30), (900719925474099.31), (12), (0)",
    )
    .await;
    let c = world.by(vec![rule("a", "id", "id", &[]), rule("b", "id", "id", &[])]);
    for (id, taken_there) in [
        ("18446744073709551615", vec!["a 1"]),
        ("900719925474099.3", vec!["b 1"]),
        (" 012", vec!["a 1", "b 1"]),
        ("12abc", vec![]),
        ("x", vec![]),
    ] {
        let evidence = erased(&*c, &by("id", id)).await;
        assert_eq!(taken(&evidence[0]), taken_there, "{id}");
    }
    let left = "SELECT id FROM a UNION ALL SELECT id FROM b ORDER BY id";
    let left = world.server.column(left).await;
    assert_eq!(
        left,
        [
            "0.00",
            "0.00",
            "900719925474099.31",
            "18446744073709551614.00"
        ]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_column_is_compared_as_the_workflow_says() {
    let world = MariaDb::with(
        &[],
        "CREATE TABLE a (id int PRIMARY KEY, v varchar(50) COLLATE utf8mb4_bin);
         INSERT INTO a VALUES (1, ' ADA@x '), (2, 'ada@xy'), (3, 'C-12 34'), (4, 'c1235'), (5, '0151/234 567'), (6, '0152 234567'), (7, 'İnci@x')",
    )
    .await;
    for (like, identifier, left) in [
        (ComparisonMode::Text, "ada@x", 7),
        (ComparisonMode::AnyCase, "Ada@X", 6),
        (ComparisonMode::Code, "c1234", 5),
        (ComparisonMode::Telephone, "+49 (0)151 234567", 4),
        // Unicode lowercases `İ` to two code points, but MariaDB does not.
        (ComparisonMode::AnyCase, "İnci@x", 3),
    ] {
        let c = world.by(vec![compare(rule("a", "v", "v", &[]), like)]);
        let person = by("v", identifier);
        let evidence = erased(&*c, &person).await;
        let count = world
            .server
            .column("SELECT CAST(count(*) AS CHAR) FROM a")
            .await;
        assert_eq!(count, [left.to_string()], "{like:?}");
        proven(&*c, &person, &evidence).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kept_rows_lose_what_was_the_persons() {
    let world = MariaDb::with(
        &[],
        "CREATE TABLE a (id int PRIMARY KEY, owner int, mail varchar(60) NOT NULL UNIQUE, born date NOT NULL, note text);
         INSERT INTO a VALUES (1, 7, 'a@x', '1980-01-02', 'n'), (2, 7, 'b@x', '1980-01-02', NULL), (3, 8, 'c@x', '1990-01-02', 'n')",
    )
    .await;
    let with = [("mail", "gone-{random}@x.example"), ("born", "1900-01-01")];
    let keeping = TableErasure {
        clear_with: with.map(|(c, w)| (c.to_owned(), w.to_owned())).into(),
        ..rule("a", "owner", "id", &["mail", "born", "note"])
    };
    let c = world.by(vec![keeping]);
    let person = by("id", "7");
    let evidence = erased(&*c, &person).await;
    assert_eq!(taken(&evidence[0]), ["a 2"]);
    proven(&*c, &person, &evidence).await;
    let rows = "SELECT CONCAT_WS(' ', mail, born, note) FROM a ORDER BY id";
    let rows = world.server.column(rows).await;
    assert!(
        rows[0].starts_with("gone-") && rows[0].ends_with("@x.example 1900-01-01"),
        "{rows:?}"
    );
    assert_ne!(rows[0], rows[1]);
    assert_eq!(rows[2], "c@x 1990-01-02 n");
    let again = erased(&*c, &person).await;
    assert_eq!(again[0].found(), Some(false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enum_columns_are_set_to_a_label() {
    let world = MariaDb::with(
        &[],
        r"CREATE TABLE a (id int PRIMARY KEY, status ENUM('active', 'deleted', 'it''s, a\\b') NOT NULL);
         INSERT INTO a VALUES (7, 'active'), (8, 'active')",
    )
    .await;
    let connector = |label: &str| {
        world.by(vec![TableErasure {
            clear_with: [("status".to_owned(), label.to_owned())].into(),
            ..rule("a", "id", "id", &["status"])
        }])
    };
    let subject = by("id", "7");
    // The server would accept the first two values, but store a different label.
    for invalid in ["DELETED", "2", "gone", "{random}"] {
        let failure = erase(&*connector(invalid), &subject).await.unwrap_err();
        assert!(failure.detail.contains("is not a label"), "{failure}");
    }
    for (label, position) in [("deleted", "2"), (r"it's, a\b", "3")] {
        let c = connector(label);
        let evidence = erased(&*c, &subject).await;
        proven(&*c, &subject, &evidence).await;
        let positions = "SELECT CAST(status + 0 AS CHAR) FROM a ORDER BY id";
        assert_eq!(world.server.column(positions).await, [position, "1"]);
    }
}

/// Rows that refer to the subject's rows are deleted at any depth. Other subjects' rows only lose
/// the reference.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rows_are_followed() {
    let world = MariaDb::with(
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
    let follow = |table: &str, column: &str, to: &str, clear: &[&str]| TableErasure {
        table: table.into(),
        follow: [(column.to_owned(), to.to_owned())].into(),
        clear_columns: clear.iter().map(|c| (*c).to_owned()).collect(),
        ..TableErasure::default()
    };
    let mut rules = vec![
        rule("person", "id", "id", &[]),
        rule("message", "sender", "id", &[]),
    ];
    let person = by("id", "1");
    // No rule covers the subject's picture or the other subject's reply yet.
    let failure = erase(&*world.by(rules.clone()), &person)
        .await
        .unwrap()
        .remove(0);
    let failure = failure.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("foreign key"), "{failure}");
    rules.push(follow("picture", "message", "message", &[]));
    rules.push(follow("message", "reply_to", "message", &["reply_to"]));
    let c = world.by(rules);
    let evidence = erased(&*c, &person).await;
    proven(&*c, &person, &evidence).await;
    let left = "SELECT CONCAT_WS(' ', 'm', id, sender, reply_to) FROM message UNION ALL SELECT CONCAT_WS(' ', 'p', id) FROM picture";
    assert_eq!(world.server.column(left).await, ["m 12 2", "p 2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_rows_than_fit_into_memory_go_in_turns() {
    let world = MariaDb::with(
        &[],
        "CREATE TABLE a (id int AUTO_INCREMENT PRIMARY KEY, owner int, KEY (owner));
         INSERT INTO a (owner) SELECT 7 FROM seq_1_to_45000; INSERT INTO a (owner) VALUES (8)",
    )
    .await;
    let c = world.by(vec![rule("a", "owner", "id", &[])]);
    let evidence = erased(&*c, &by("id", "7")).await;
    assert_eq!(taken(&evidence[0]), ["a 45000"]);
    assert_eq!(world.server.column("SELECT owner FROM a").await, ["8"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_that_cant_be_proven_are_refused() {
    let world = MariaDb::with(
        &[],
        "CREATE TABLE isam (id int PRIMARY KEY) ENGINE = MyISAM;
         CREATE TABLE versioned (id int PRIMARY KEY) WITH SYSTEM VERSIONING;
         CREATE TABLE keyless (id int);
         CREATE TABLE unique_one (id int NOT NULL UNIQUE);
         CREATE VIEW seen AS SELECT * FROM unique_one;
         INSERT INTO isam VALUES (1); INSERT INTO versioned VALUES (1); INSERT INTO keyless VALUES (1); INSERT INTO unique_one VALUES (1)",
    )
    .await;
    let person = by("id", "1");
    for (table, words) in [
        ("isam", "ENGINE = InnoDB"),
        ("versioned", "history"),
        ("keyless", "no primary key"),
        ("seen", "view"),
    ] {
        let c = world.by(vec![
            rule("unique_one", "id", "id", &[]),
            rule(table, "id", "id", &[]),
        ]);
        let failure = erase(&*c, &person).await.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains(words), "{failure}");
        assert!(probe(&*c, &person, &[]).await.is_err());
        let findings = c.check().await.unwrap();
        assert_eq!(findings[0].severity, Severity::Blocking);
    }
    assert_eq!(
        world.server.column("SELECT id FROM unique_one").await,
        ["1"]
    );
    let c = world.by(vec![rule("unique_one", "id", "id", &[])]);
    erased(&*c, &person).await;
    assert!(
        world
            .server
            .column("SELECT id FROM unique_one")
            .await
            .is_empty()
    );
}

/// Deleted rows remain in the binary logs, so the residue period includes the server's binary log
/// retention.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_copies() {
    let schema =
        "CREATE TABLE a (id int PRIMARY KEY, name varchar(9)); INSERT INTO a VALUES (1, 'x')";
    let settings = [
        "log-bin=b",
        "binlog-expire-logs-seconds=8553600",
        "binlog-format=STATEMENT",
    ];
    let world = MariaDb::with(&settings, schema).await;
    let c = world.of(&target("shop", vec![rule("a", "id", "id", &[])]));
    let person = by("id", "1");
    let evidence = erased(&*c, &person).await;
    let seen = probe(&*c, &person, &evidence).await.unwrap().remove(0);
    let Ok(Presence::Absent { residue_until: bounded, .. }) = seen else {
        panic!("{seen:?}");
    };
    let days = |bounded: Option<jiff::Timestamp>| {
        let left = bounded.unwrap().duration_since(jiff::Timestamp::now());
        (left.as_hours() + 1) / 24
    };
    // The rotation interval is unknown, so the connector assumes 30 days.
    assert_eq!(days(bounded), 99 + 2 * 30);
    world
        .server
        .sql("GRANT REPLICATION CLIENT ON *.* TO worker; FLUSH BINARY LOGS; FLUSH BINARY LOGS; FLUSH BINARY LOGS")
        .await;
    // A global privilege applies only to new sessions.
    let c = world.of(&target("shop", vec![rule("a", "id", "id", &[])]));
    let seen = probe(&*c, &person, &evidence).await.unwrap().remove(0);
    let Ok(Presence::Absent { residue_until: bounded, evidence }) = seen else {
        panic!("{seen:?}");
    };
    assert_eq!(days(bounded), 99 + 2 * 33, "{evidence:?}");
    let logs = evidence.0["binaryLogs"].as_str().unwrap();
    assert!(logs.contains("about every 33 days"), "{logs}");
    world
        .server
        .sql("SET GLOBAL binlog_expire_logs_seconds = 0")
        .await;
    let findings = c.check().await.unwrap();
    let left_out = findings.iter().find(|f| f.severity == Severity::Omission);
    let about = left_out.and_then(|f| f.about.as_deref());
    assert_eq!(about, Some("binary logs"), "{findings:?}");
}

/// An erasure that a machine crash could still undo must be probed again later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_isnt_on_the_disk_is_awaited() {
    let schema = "CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1)";
    let world = MariaDb::with(&["innodb-flush-log-at-trx-commit=0"], schema).await;
    let c = world.by(vec![rule("a", "id", "id", &[])]);
    let evidence = erased(&*c, &by("id", "1")).await;
    let seen = probe(&*c, &by("id", "1"), &evidence).await.unwrap();
    assert!(
        matches!(seen[0], Ok(Presence::NotDurable { .. })),
        "{seen:?}"
    );
}

/// A server that replaced the original one may never have had the erased data, or may still have
/// it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_server_proves_nothing() {
    let schema = "CREATE TABLE a (id int PRIMARY KEY)";
    let (one, other) = (
        MariaDb::with(&[], schema).await,
        MariaDb::with(&["server-id=2"], schema).await,
    );
    let rules = || vec![rule("a", "id", "customerId", &[])];
    let people = [person(1)];
    let evidence = erased(&*one.by(rules()), &people).await;
    proven(&*one.by(rules()), &people, &evidence).await;
    let seen = probe(&*other.by(rules()), &people, &evidence)
        .await
        .unwrap();
    assert_eq!(seen[0].as_ref().unwrap_err().reason, FailureReason::Protocol);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_is_seen_in_part_takes_nobody_elses_rows() {
    let world = MariaDb::with(
        &[],
        "CREATE TABLE member (shop int, no int, mail varchar(50), name varchar(50), PRIMARY KEY (shop, no));
         INSERT INTO member VALUES (5, 1, 'a@x', 'a'), (5, 2, 'b@x', 'b'), (6, 1, 'c@x', 'c')",
    )
    .await;
    // The catalog hides the key column `no` from a user who may not read it.
    let narrow = "REVOKE ALL ON shop.* FROM worker; GRANT SELECT (shop, mail, name), UPDATE (mail, name) ON shop.member TO worker";
    for sql in narrow.split("; ") {
        world.server.sql(sql).await;
    }
    let c = world.by(vec![rule("member", "mail", "mail", &["mail", "name"])]);
    let failure = erase(&*c, &by("mail", "a@x")).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("SELECT on the table"), "{failure}");
    let names = world.server.column("SELECT name FROM member ORDER BY 1");
    assert_eq!(names.await, ["a", "b", "c"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kept_rows_that_go_with_their_parents_are_told() {
    let world = MariaDb::with(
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
    let found = world.by(rules).check().await.unwrap();
    let cascades = |detail: &str| detail.contains("of_whom is ON DELETE CASCADE");
    assert!(found.iter().any(|f| cascades(&f.detail)), "{found:?}");
}

/// The catalog marks every column of a primary key, but the index supports lookups only by the
/// first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_column_of_a_key_is_no_index() {
    let schema =
        "CREATE TABLE item (order_id int, customer_id int, PRIMARY KEY (order_id, customer_id))";
    let world = MariaDb::with(&[], schema).await;
    let told = async || {
        let c = world.by(vec![rule("item", "customer_id", "id", &[])]);
        let found = c.check().await.unwrap();
        let told = found
            .iter()
            .filter(|f| f.detail.contains("no index begins with customer_id"));
        told.count()
    };
    assert_eq!(told().await, 1);
    let index = "CREATE INDEX by_customer ON item (customer_id)";
    world.server.sql(index).await;
    assert_eq!(told().await, 0);
}
