//! Tests how erasures from PostgreSQL are verified, and which setups are rejected because a probe
//! would prove nothing: hidden rows, standbys, and a different database cluster.

use std::path::Path;
use std::time::Duration;

use domicile::connectors::{
    Connector, ConnectorLimits, FailureReason, Presence, TargetError, build_connector,
};
use domicile::erasure::connector::PING_AFTER_IDLE;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::postgres::{
    AppServer, PostgresFixture, RedactedParam, postgres_with_schema, rule, rules, target,
};
use super::redis::write_url;
use super::suite::{
    LAGGING_REPLICA_LIMITS, TEST_LIMITS, TargetFixture, assert_absent, assert_finishes, erase,
    erase_ok, expire_response_timeout, identifiers, probe, test_subject,
};
use crate::postgres_server::PORT;
use crate::servers::{temp_dir, wait_until};

const QUOTED_WORKER_ROLE: &str = "\"rights-w-worker\"";

/// Starts a fixture with the given schema, without granting the worker any privileges on it.
async fn postgres_without_grants(schema: &str) -> PostgresFixture {
    let fixture = PostgresFixture::empty().await;
    fixture.server.execute(schema).await;
    fixture
}

fn subject_with_id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

/// Asserts that the erasure and the probe fail with the same error, and returns that error.
async fn expect_rejection(connector: &dyn Connector, subject: &Identifiers) -> TargetError {
    let subject = std::slice::from_ref(subject);
    let failure = erase(connector, subject)
        .await
        .expect_err("erasing is refused");
    let probe_failure = probe(connector, subject, &[])
        .await
        .expect_err("probing is refused");
    assert_eq!(failure, probe_failure);
    failure
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_missing_inaccessible_or_unsupported_tables() {
    let fixture = postgres_without_grants(&format!(
        "CREATE TABLE hidden (id bigint); ALTER TABLE hidden ENABLE ROW LEVEL SECURITY; \
         CREATE TABLE blind (id bigint); CREATE TABLE kept (id bigint); \
         CREATE TABLE base (id bigint); CREATE VIEW seen AS SELECT * FROM base; \
         CREATE TABLE photos (id bytea); CREATE TABLE must (id bigint, name text NOT NULL); \
         CREATE SCHEMA closed; CREATE TABLE closed.t (id bigint); \
         GRANT ALL ON hidden, base, seen, photos, must, closed.t TO {QUOTED_WORKER_ROLE}; \
         GRANT DELETE ON blind TO {QUOTED_WORKER_ROLE}; GRANT SELECT ON kept TO {QUOTED_WORKER_ROLE}"
    ))
    .await;
    for (rule, reason, expected_detail) in [
        (
            rule("hidden", "id", "id", &[]),
            FailureReason::Refused,
            "BYPASSRLS",
        ),
        (
            rule("blind", "id", "id", &[]),
            FailureReason::Refused,
            "cannot read blind.id",
        ),
        (
            rule("kept", "id", "id", &[]),
            FailureReason::Refused,
            "cannot delete from kept",
        ),
        (
            rule("seen", "id", "id", &[]),
            FailureReason::Refused,
            "seen is a view",
        ),
        (
            rule("photos", "id", "id", &[]),
            FailureReason::Refused,
            "bytea",
        ),
        (
            rule("must", "id", "id", &["name"]),
            FailureReason::Refused,
            "NOT NULL",
        ),
        (
            rule("closed.t", "id", "id", &[]),
            FailureReason::Refused,
            "cannot use schema closed",
        ),
        (
            rule("nothing", "id", "id", &[]),
            FailureReason::Missing,
            "no table nothing in schema public",
        ),
        (
            rule("Base", "id", "id", &[]),
            FailureReason::Missing,
            "no table Base",
        ),
        (
            rule("base", "Id", "id", &[]),
            FailureReason::Missing,
            "no column Id",
        ),
        (
            rule("nowhere.base", "id", "id", &[]),
            FailureReason::Missing,
            "schema nowhere",
        ),
    ] {
        let failure = expect_rejection(
            &*fixture.connector_for_rules(vec![rule]),
            &subject_with_id("7"),
        )
        .await;
        assert_eq!(failure.reason, reason, "{failure}");
        assert!(failure.detail.contains(expected_detail), "{failure}");
    }
    fixture
        .server
        .execute(&format!(
            "ALTER ROLE {QUOTED_WORKER_ROLE} BYPASSRLS; INSERT INTO hidden VALUES (7)"
        ))
        .await;
    let evidence = erase_ok(
        &*fixture.connector_for_rules(vec![rule("hidden", "id", "id", &[])]),
        &[subject_with_id("7")],
    )
    .await;
    assert_eq!(evidence[0]["rows"]["hidden"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn matches_all_columns_and_uses_index() {
    let fixture = postgres_without_grants(&format!(
        "CREATE TABLE t (tenant text, id int, PRIMARY KEY (tenant, id)); \
         INSERT INTO t SELECT x, n FROM generate_series(1, 20000) AS n, unnest('{{a,b}}'::text[]) AS x; ANALYZE t; \
         GRANT SELECT, DELETE ON t TO {QUOTED_WORKER_ROLE}"
    ))
    .await;
    let mut composite_rule = rule("t", "id", "id", &[]);
    composite_rule
        .columns
        .insert("tenant".into(), "tenant".into());
    let connector = fixture.connector_for_rules(vec![composite_rule]);
    let subjects: Vec<_> = (1..=50)
        .map(|n| identifiers(&[("id", &n.to_string()), ("tenant", "a")]))
        .collect();
    // A backend flushes its statistics at the latest when it exits.
    let wait_for_other_sessions_to_exit = async || {
        let session_count_sql =
            "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";
        wait_until("no other session is connected", async || {
            fixture.server.query_value(session_count_sql).await == "1"
        })
        .await;
    };
    let scan_count = async |kind: &str| -> i64 {
        let sql = format!("SELECT {kind} FROM pg_stat_user_tables WHERE relname = 't'");
        fixture.server.query_value(&sql).await.parse().unwrap()
    };
    wait_for_other_sessions_to_exit().await;
    let before = (scan_count("seq_scan").await, scan_count("idx_scan").await);
    let evidence = erase_ok(&*connector, &subjects).await;
    assert!(evidence.iter().all(|e| e["rows"]["t"] == 1));
    assert_absent(&*connector, &subjects, &evidence).await;
    drop(connector);
    wait_for_other_sessions_to_exit().await;
    assert_eq!(
        scan_count("seq_scan").await,
        before.0,
        "the table was scanned sequentially"
    );
    assert!(scan_count("idx_scan").await >= before.1 + 2);
    assert_eq!(
        fixture.server.query_value("SELECT count(*) FROM t").await,
        "39950"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_unlisted_referencing_table() {
    let fixture = PostgresFixture::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    fixture.block_erasure(&subjects[0]).await;
    let before = fixture.dump_contents().await;
    let results = erase(&*fixture.connector(), &subjects).await.unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(
        failure.detail.contains("rows of shop.disputes still refer"),
        "{failure}"
    );
    assert_eq!(
        fixture.dump_contents().await,
        before,
        "the erasure is atomic"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detects_trigger_or_rewrite_rule_that_suppresses_delete() {
    let fixture = postgres_without_grants(&format!(
        "CREATE TABLE t (id int); INSERT INTO t VALUES (1); \
         CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'; \
         CREATE TRIGGER keep BEFORE DELETE ON t FOR EACH ROW EXECUTE FUNCTION keep(); \
         CREATE TABLE r (id int); INSERT INTO r VALUES (1); \
         CREATE RULE keep AS ON DELETE TO r DO INSTEAD NOTHING; \
         GRANT SELECT, DELETE ON t, r TO {QUOTED_WORKER_ROLE}"
    ))
    .await;
    let connector = fixture.connector_for_rules(vec![rule("t", "id", "id", &[])]);
    let evidence = erase_ok(&*connector, &[subject_with_id("1")]).await;
    assert_eq!(
        probe(&*connector, &[subject_with_id("1")], &evidence)
            .await
            .unwrap(),
        [Ok(Presence::Present)]
    );
    let connector = fixture.connector_for_rules(vec![rule("r", "id", "id", &[])]);
    assert_eq!(
        erase(&*connector, &[subject_with_id("1")])
            .await
            .unwrap_err()
            .reason,
        FailureReason::Refused
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn triggers_run_with_role_search_path() {
    let fixture = postgres_without_grants(&format!(
        "CREATE SCHEMA app; CREATE TABLE app.t (id int); CREATE TABLE app.audit (n int); INSERT INTO app.t VALUES (1); \
         ALTER ROLE {QUOTED_WORKER_ROLE} SET search_path = app; \
         CREATE FUNCTION app.note() RETURNS trigger LANGUAGE plpgsql AS \
           'BEGIN INSERT INTO audit VALUES (1); RETURN OLD; END'; \
         CREATE TRIGGER note AFTER DELETE ON app.t FOR EACH ROW EXECUTE FUNCTION app.note(); \
         GRANT USAGE ON SCHEMA app TO {QUOTED_WORKER_ROLE}; GRANT SELECT, DELETE ON app.t TO {QUOTED_WORKER_ROLE}; \
         GRANT INSERT ON app.audit TO {QUOTED_WORKER_ROLE}"
    ))
    .await;
    erase_ok(
        &*fixture.connector_for_rules(vec![rule("app.t", "id", "id", &[])]),
        &[subject_with_id("1")],
    )
    .await;
    assert_eq!(
        fixture
            .server
            .query_value("SELECT count(*) FROM app.audit")
            .await,
        "1"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locked_row_blocks_only_its_subject() {
    let fixture = PostgresFixture::new().await;
    let subjects: Vec<_> = (0..8).map(test_subject).collect();
    for subject in &subjects {
        fixture.seed(subject).await;
    }
    let mut admin = fixture.server.connect_as_superuser().await;
    let lock_holder = admin.transaction().await.unwrap();
    let sql = "SELECT FROM shop.customers WHERE email = $1 FOR UPDATE";
    lock_holder
        .query(
            sql,
            &[&RedactedParam(subjects[5].values("email")[0].clone())],
        )
        .await
        .unwrap();
    let connector = fixture.connector();
    let results = erase(&*connector, &subjects).await.unwrap();
    for (n, result) in results.iter().enumerate() {
        match result {
            Ok(_) => assert_ne!(n, 5),
            Err(failure) => assert_eq!((n, failure.reason), (5, FailureReason::Locked)),
        }
    }
    lock_holder.rollback().await.unwrap();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    // A table lock fails every subject, but within a bounded time.
    let lock_holder = admin.transaction().await.unwrap();
    lock_holder
        .batch_execute("LOCK TABLE shop.customers")
        .await
        .unwrap();
    let results = assert_finishes(erase(&*connector, &subjects))
        .await
        .unwrap();
    assert!(results.iter().all(|result| {
        result
            .as_ref()
            .is_err_and(|f| f.reason == FailureReason::Locked)
    }));
    assert_eq!(
        probe(&*connector, &subjects, &[]).await.unwrap_err().reason,
        FailureReason::Locked
    );
}

/// Returns the evidence and the residue period, in days, of a probe result that must be `Absent`.
pub fn expect_absent(presence: &Result<Presence, TargetError>) -> (&Evidence, i64) {
    let Ok(Presence::Absent {
        evidence,
        residue_until: Some(residue_until),
    }) = presence
    else {
        panic!("{presence:?}")
    };
    let read_at: jiff::Timestamp = serde_json::from_value(evidence["readAt"].clone()).unwrap();
    (
        evidence,
        residue_until.duration_since(read_at).as_hours() / 24,
    )
}

/// Enables synchronous replication and waits until the standby is synchronous.
async fn enable_sync_replication(fixture: &PostgresFixture) {
    fixture
        .server
        .execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
        .await;
    fixture.server.execute("SELECT pg_reload_conf()").await;
    wait_until("the standby is synchronous", async || {
        fixture
            .server
            .query_value("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")
            .await
            == "1"
    })
    .await;
    // Commits wait for the standby only after the checkpointer has reloaded the setting too.
    fixture.server.execute("CHECKPOINT").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evidence_reports_lagging_and_disconnected_standbys() {
    let fixture = PostgresFixture::new().await;
    let standby = AppServer::start_standby(&fixture.server, &fixture.ca).await;
    enable_sync_replication(&fixture).await;
    let subjects = [test_subject(1), test_subject(2), test_subject(3)];
    for subject in &subjects {
        fixture.seed(subject).await;
    }
    // List the standby first, so that the connector must find the primary.
    let database = fixture.database(&[&standby.address, &fixture.server.address]);
    let target = target("app", Some(database), rules());
    let connector = fixture.connector_for_target(&target, TEST_LIMITS);
    let subject = &subjects[..1];
    let evidence = erase_ok(&*connector, subject).await;
    // The commit waited until the standby had applied it.
    let standby_rows = standby
        .query_value("SELECT count(*) FROM shop.customers")
        .await;
    assert_eq!(standby_rows, "2");
    let presences = probe(&*connector, subject, &evidence).await.unwrap();
    let (proof, days) = expect_absent(&presences[0]);
    assert_eq!(days, 1);
    assert_eq!(proof["standbys"]["showIt"], 1);
    assert_eq!(proof["standbys"]["awayOrBehind"], 0);

    // Switch to asynchronous replication and pause WAL replay on the standby.
    fixture
        .server
        .execute("ALTER SYSTEM RESET synchronous_standby_names")
        .await;
    fixture.server.execute("SELECT pg_reload_conf()").await;
    wait_until("no standby is synchronous", async || {
        fixture
            .server
            .query_value("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")
            .await
            == "0"
    })
    .await;
    standby.query_value("SELECT pg_wal_replay_pause()").await;
    let second_subject = &subjects[1..2];
    let evidence = erase_ok(&*connector, second_subject).await;
    let impatient = fixture.connector_for_target(&target, LAGGING_REPLICA_LIMITS);
    let presences = probe(&*impatient, second_subject, &evidence).await.unwrap();
    let (proof, days) = expect_absent(&presences[0]);
    assert_eq!(days, 30);
    assert_eq!(proof["standbys"]["awayOrBehind"], 1);

    // Stop the standby.
    standby.stop();
    wait_until("the standby has disconnected", async || {
        fixture
            .server
            .query_value("SELECT count(*) FROM pg_stat_replication")
            .await
            == "0"
    })
    .await;
    let third_subject = &subjects[2..];
    let evidence = erase_ok(&*connector, third_subject).await;
    let presences = probe(&*connector, third_subject, &evidence).await.unwrap();
    assert_eq!(expect_absent(&presences[0]).1, 30);

    // Restart the standby.
    standby.start_process().await;
    wait_until("the standby has replayed the erasure", async || {
        let presences = probe(&*connector, third_subject, &evidence).await.unwrap();
        expect_absent(&presences[0]).1 == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_backups_extend_residue_period() {
    let fixture = PostgresFixture::new().await;
    let subjects = [test_subject(1)];
    let database = fixture.database(&[&fixture.server.address]);
    let connector =
        fixture.connector_for_target(&target("app", Some(database), rules()), TEST_LIMITS);
    let evidence = erase_ok(&*connector, &subjects).await;
    for (setting, days) in [("", 1), ("16", 16)] {
        // Set the parameter as a store's instance manager does. It applies only to new sessions.
        let setting =
            format!("ALTER DATABASE app SET domicile.backups_gone_after_days = '{setting}'");
        fixture.server.execute(&setting).await;
        let connector = fixture.connector_for_target(
            &target(
                "app",
                Some(fixture.database(&[&fixture.server.address])),
                rules(),
            ),
            TEST_LIMITS,
        );
        let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
        let (proof, residue_days) = expect_absent(&presences[0]);
        assert_eq!(residue_days, days);
        let reported_days = proof.get("unreadableInBackupsAfterDays");
        assert_eq!(
            reported_days.and_then(serde_json::Value::as_i64),
            (days > 1).then_some(days)
        );
    }

    // Backups are turned off, so the existing ones do not expire.
    let pause_backups_sql = "ALTER DATABASE app SET domicile.backups_rest = 'on'";
    fixture.server.execute(pause_backups_sql).await;
    let database = fixture.database(&[&fixture.server.address]);
    let connector =
        fixture.connector_for_target(&target("app", Some(database), rules()), TEST_LIMITS);
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let (proof, residue_days) = expect_absent(&presences[0]);
    assert_eq!(residue_days, 16);
    assert!(!proof.contains_key("unreadableInBackupsAfterDays"));
    assert!(proof.contains_key("staysInBackups"), "{proof:?}");
}

#[tokio::test]
async fn evidence_states_table_rewrites_and_statement_logs() {
    let fixture = PostgresFixture::new().await;
    for setting in [
        "backups_gone_after_days = 16",
        "rewrite_days = 10",
        "statement_logging = on",
        "configuration = 1",
    ] {
        fixture
            .server
            .execute(&format!("ALTER DATABASE app SET domicile.{setting}"))
            .await;
    }
    let (subjects, database) = (
        [test_subject(1)],
        fixture.database(&[&fixture.server.address]),
    );
    let connector =
        fixture.connector_for_target(&target("app", Some(database), rules()), TEST_LIMITS);
    let evidence = erase_ok(&*connector, &subjects).await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let (proof, residue_days) = expect_absent(&presences[0]);
    assert_eq!(residue_days, 26);
    assert_eq!(proof.get("tablesRewrittenWithinDays"), Some(&10.into()));
    assert!(proof.contains_key("mayStayInLogs"), "{proof:?}");

    let role_sql = format!(
        "CREATE ROLE plain LOGIN PASSWORD 'x'; {}",
        GRANTS_TEMPLATE.replace("ROLE", "plain")
    );
    fixture.server.execute(&role_sql).await;
    let dir = temp_dir();
    write_url(
        dir.path(),
        "shop",
        &format!(
            "postgresql://plain:x@{}:{PORT}/app?sslmode=disable",
            fixture.server.address
        ),
    );
    let by_url = build_connector(
        &target("shop", None, rules()),
        Path::new("/"),
        dir.path(),
        "unused",
        TEST_LIMITS,
    )
    .unwrap();
    let presences = probe(&*by_url, &subjects, &evidence).await.unwrap();
    let (proof, _) = expect_absent(&presences[0]);
    assert!(
        proof.contains_key("mayStayInFreeSpaceOf")
            && !proof.contains_key("tablesRewrittenWithinDays"),
        "{proof:?}"
    );
}

#[tokio::test]
async fn unresponsive_cached_connection_is_replaced_without_a_failure() {
    let fixture = PostgresFixture::new().await;
    let subjects = [test_subject(1)];
    let limits = ConnectorLimits {
        connect: Duration::from_secs(5),
        ..TEST_LIMITS
    };
    let connector = fixture.connector_with(&[], limits);
    erase_ok(&*connector, &subjects).await;
    fixture.seed(&subjects[0]).await;
    let sql = "SELECT pid FROM pg_stat_activity WHERE usename = 'rights-w-worker'";
    let backend = Pid::from_raw(fixture.server.query_value(sql).await.parse().unwrap());
    tokio::time::pause();
    tokio::time::advance(PING_AFTER_IDLE).await;
    tokio::time::resume();

    kill(backend, Signal::SIGSTOP).unwrap();
    let result = erase(&*connector, &subjects).await;
    kill(backend, Signal::SIGCONT).unwrap();
    result.unwrap();
    assert_eq!(fixture.count_remaining(&subjects[0]).await, 0);
}

#[tokio::test]
async fn erasure_succeeds_only_after_quorum_acknowledges() {
    let fixture = PostgresFixture::new().await;
    let standby = AppServer::start_standby(&fixture.server, &fixture.ca).await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    enable_sync_replication(&fixture).await;
    let connector = fixture.connector();
    standby.signal(Signal::SIGSTOP);
    let waiting_commits = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let count_sql = format!("SELECT count(*) {waiting_commits}");
    let cancel_sql = format!("SELECT count(pg_cancel_backend(pid)) {waiting_commits}");
    let commit_waits = async || fixture.server.query_value(&count_sql).await != "0";
    let cancel_waiting_commit = async || fixture.server.query_value(&cancel_sql).await != "0";
    // If the wait for the standby is canceled, PostgreSQL treats the commit as successful. The rows
    // are gone on the primary, but a failover would bring them back. The second erasure must
    // therefore wait for the standby even though it finds no rows.
    for _ in 0..2 {
        let result = expire_response_timeout(erase(&*connector, &subjects), commit_waits).await;
        let failure = result.unwrap_err();
        assert_eq!(failure.reason, FailureReason::Timeout);
        assert!(failure.maybe_applied);
        wait_until("a commit waits", cancel_waiting_commit).await;
        // The cancellation is asynchronous.
        wait_until("no commit waits", async || !commit_waits().await).await;
        wait_until("the rows are gone", async || {
            fixture.count_remaining(&subjects[0]).await == 0
        })
        .await;
    }
    // A cancellation while the connector is still waiting for the commit is not a success either.
    let (result, _) = tokio::join!(
        erase(&*connector, &subjects),
        wait_until("a commit waits", cancel_waiting_commit)
    );
    let failure = result.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Timeout);
    assert!(failure.detail.contains("was canceled"), "{failure}");
    assert!(failure.maybe_applied);
    standby.signal(Signal::SIGCONT);
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: runs initdb and starts three servers"]
async fn probe_rejects_different_system_identifier() {
    let (original, same_id, different_id) = tokio::join!(
        PostgresFixture::new(),
        PostgresFixture::new(),
        PostgresFixture::with_distinct_system_id()
    );
    let subjects = [test_subject(1)];
    let evidence = erase_ok(&*original.connector(), &subjects).await;
    // Advance the WAL, so that neither server is behind the erasure's LSN.
    for fixture in [&same_id, &different_id] {
        for _ in 0..3 {
            fixture.server.query_value("SELECT pg_switch_wal()").await;
            fixture
                .server
                .execute("CREATE TABLE more (); DROP TABLE more")
                .await;
        }
    }
    assert_absent(&*same_id.connector(), &subjects, &evidence).await;
    let presences = probe(&*different_id.connector(), &subjects, &evidence)
        .await
        .unwrap();
    let failure = presences[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
    assert!(
        failure.detail.contains("system identifier differs"),
        "{failure}"
    );
}

/// The same database cluster at an earlier LSN, for example after a restore from a backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probe_rejects_server_behind_erasure_lsn() {
    let (original, restored) = tokio::join!(PostgresFixture::new(), PostgresFixture::new());
    let subjects = [test_subject(1)];
    for _ in 0..3 {
        original.server.query_value("SELECT pg_switch_wal()").await;
        original
            .server
            .execute("CREATE TABLE more (); DROP TABLE more")
            .await;
    }
    let evidence = erase_ok(&*original.connector(), &subjects).await;
    let presences = probe(&*restored.connector(), &subjects, &evidence)
        .await
        .unwrap();
    let failure = presences[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
    assert!(failure.detail.contains("is behind"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connects_to_external_database_by_url() {
    let fixture = PostgresFixture::new().await;
    let roles = "CREATE ROLE tls LOGIN PASSWORD 'p@ss'; CREATE ROLE plain LOGIN PASSWORD 'p@ss'";
    fixture.server.execute(roles).await;
    fixture
        .server
        .execute(&GRANTS_TEMPLATE.replace("ROLE", "tls, plain"))
        .await;
    let subjects = [test_subject(1), test_subject(2)];
    for subject in &subjects {
        fixture.seed(subject).await;
    }
    let dir = temp_dir();
    let target = target("shop", None, rules());
    let new_connector =
        || build_connector(&target, Path::new("/"), dir.path(), "unused", TEST_LIMITS).unwrap();
    let address = format!("{}:{PORT}/app", fixture.server.address);
    let tls_url = format!("postgresql://tls:p%40ss@{address}");
    write_url(dir.path(), "shop", &format!("{tls_url}?sslmode=disable"));
    let failure = erase(&*new_connector(), &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    // The test CA is not among the public roots.
    write_url(dir.path(), "shop", &format!("{tls_url}?sslmode=require"));
    let failure = erase(&*new_connector(), &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    std::fs::copy(
        fixture.tls_dir.path().join("ca.crt"),
        dir.path().join("shop/ca.crt"),
    )
    .unwrap();
    for url in [&tls_url, &format!("{tls_url}?sslmode=verify-full")] {
        write_url(dir.path(), "shop", url);
        let connector = new_connector();
        let evidence = erase_ok(&*connector, &subjects[..1]).await;
        let presences = probe(&*connector, &subjects[..1], &evidence).await.unwrap();
        // The residue period of an external PostgreSQL is unknown, and the evidence states that.
        let (proof, days) = expect_absent(&presences[0]);
        assert_eq!(days, 30);
        let evidence_text = |name: &str| proof[name].as_str().unwrap_or_default().to_owned();
        assert!(evidence_text("standbys").contains("synchronous_standby_names is empty"));
        assert!(evidence_text("residue").contains("no time limit"));
    }
    // Use a host name that is not in the server's certificate.
    let host = &fixture.server.address;
    let misnamed = format!("{}?hostaddr={host}", tls_url.replace(host, "other.example"));
    write_url(dir.path(), "shop", &misnamed);
    let failure = erase(&*new_connector(), &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    assert!(
        failure.detail.contains("not valid for its host name"),
        "{failure}"
    );
    write_url(dir.path(), "shop", &tls_url.replace("p%40ss", "hunter2"));
    let failure = erase(&*new_connector(), &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    assert!(!failure.detail.contains("hunter2"), "{failure}");
    write_url(dir.path(), "shop", &tls_url.replace("/app", "/nothing"));
    assert_eq!(
        erase(&*new_connector(), &subjects)
            .await
            .unwrap_err()
            .reason,
        FailureReason::Missing
    );
    write_url(
        dir.path(),
        "shop",
        &format!("postgresql://plain:p%40ss@{address}?sslmode=disable"),
    );
    let connector = new_connector();
    let evidence = erase_ok(&*connector, &subjects[1..]).await;
    assert_absent(&*connector, &subjects[1..], &evidence).await;
}

const GRANTS_TEMPLATE: &str = "GRANT USAGE ON SCHEMA shop TO ROLE; \
    GRANT SELECT, DELETE ON shop.customers, shop.orders, shop.items, shop.messages, shop.newsletters, \
    public.\"Profiles\" TO ROLE; GRANT SELECT, UPDATE (customer_id, name, address) ON shop.invoices TO ROLE";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_host_does_not_delay_connection_to_primary() {
    let fixture = PostgresFixture::new().await;
    let standby = AppServer::start_standby(&fixture.server, &fixture.ca).await;
    standby.signal(Signal::SIGSTOP);
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let database = fixture.database(&[&standby.address, &fixture.server.address]);
    // A connector that waited for the unresponsive host would hang.
    let limits = ConnectorLimits {
        connect: Duration::from_secs(3_600),
        ..TEST_LIMITS
    };
    let connector = fixture.connector_for_target(&target("app", Some(database), rules()), limits);
    assert_finishes(erase_ok(&*connector, &subjects)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_is_refused_if_cascades_would_not_run() {
    let fixture = postgres_with_schema(
        "CREATE TABLE customer (id text PRIMARY KEY); INSERT INTO customer VALUES ('eva'); \
         CREATE TABLE note (customer text REFERENCES customer ON DELETE CASCADE); INSERT INTO note VALUES ('eva')",
    )
    .await;
    let server = &fixture.server;
    let disable_triggers = format!(
        "ALTER ROLE {QUOTED_WORKER_ROLE} IN DATABASE app SET session_replication_role = replica"
    );
    server.execute(&disable_triggers).await;
    let connector = fixture.connector_for_rules(vec![rule("customer", "id", "id", &[])]);
    let subjects = [identifiers(&[("id", "eva")])];
    let failure = erase(&*connector, &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert!(failure.detail.contains("role is replica"), "{failure}");
    assert_eq!(server.query_value("TABLE customer").await, "eva");
}
