//! Tests an external PostgreSQL server whose WAL functions raise an error, as on Amazon Aurora.

use std::path::Path;

use domicile::api::rights_targets::OptOutPurpose;
use domicile::connectors::{Connector, FailureReason, Presence, build_connector};
use domicile::requests::evidence::Fact;
use domicile::requests::model::{Identifiers, Severity};
use domicile::requests::workflow_file::System;
use serde_json::json;

use super::postgres::{PostgresFixture, postgres_with_schema, rule, target};
use super::postgres_verification::expect_absent;
use super::redis::write_url;
use super::suite::{
    TEST_LIMITS, as_subjects, assert_absent, erase, erase_ok, export_ok, identifiers, probe,
};
use crate::postgres_server::PORT;
use crate::servers::wait_until;

const SCHEMA: &str = "CREATE TABLE customer (id int PRIMARY KEY, no_sale boolean); \
    INSERT INTO customer VALUES (1, false), (2, false); \
    CREATE ROLE plain LOGIN PASSWORD 'p'; GRANT SELECT, UPDATE, DELETE ON customer TO plain";

/// Replaces each function that returns a WAL position with one that raises an error.
const BREAK_WAL_FUNCTIONS: &str = "DO $$ DECLARE f record; BEGIN \
    FOR f IN SELECT oid::regprocedure AS signature, proname, pg_get_function_arguments(oid) AS arguments \
      FROM pg_proc WHERE prorettype = 'pg_lsn'::regtype AND proname ~ 'wal|emit_message' LOOP \
      EXECUTE format('ALTER FUNCTION %s RENAME TO hidden_%s', f.signature, f.proname); \
      EXECUTE format('CREATE FUNCTION pg_catalog.%s(%s) RETURNS pg_lsn LANGUAGE plpgsql AS %L', \
        f.proname, f.arguments, 'BEGIN RAISE object_not_in_prerequisite_state; END'); \
    END LOOP; END $$";

fn external_connector(fixture: &PostgresFixture) -> Box<dyn Connector> {
    let (dir, host) = (fixture.tls_dir.path(), &fixture.server.address);
    let url = format!("postgresql://plain:p@{host}:{PORT}/app?sslmode=disable");
    write_url(dir, "shop", &url);
    let mut target = target("shop", None, vec![rule("customer", "id", "id", &[])]);
    if let System::PostgreSql { opt_out, .. } = &mut target.system {
        let rule = json!({"purposes": ["sale"], "table": "customer", "where": {"id": "id"}, "set": {"no_sale": "true"}});
        opt_out.push(serde_json::from_value(rule).unwrap());
    }
    build_connector(&target, Path::new("/"), dir, "unused", TEST_LIMITS).unwrap()
}

fn customer(id: &str) -> [Identifiers; 1] {
    [identifiers(&[("id", id)])]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_completes() {
    let fixture = postgres_with_schema(SCHEMA).await;
    fixture.server.execute(BREAK_WAL_FUNCTIONS).await;
    let (connector, subjects) = (external_connector(&fixture), customer("1"));
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Advice),
        "{findings:?}"
    );
    assert_eq!(export_ok(&*connector, &subjects[0]).await.1.len(), 1);
    let batch = as_subjects(&subjects);
    let opted_out = connector.opt_out(&batch, &[OptOutPurpose::Sale]).await;
    assert_eq!(opted_out.unwrap().remove(0).unwrap().found(), Some(true));
    let presences = probe(&*connector, &subjects, &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);

    let mut evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["rows"], json!({"customer": 1}));
    assert!(!evidence[0].contains_key("position"));
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let (proof, days) = expect_absent(&presences[0]);
    assert_eq!(days, 30);
    let standbys = proof["standbys"].as_str().unwrap();
    assert!(standbys.contains("did not wait for standbys"), "{standbys}");

    // A server that was restored to an earlier time has not reached the erasure's transaction.
    let xid = evidence[0]["transactionId"].as_str().unwrap();
    let later = xid.parse::<u64>().unwrap() + 1000;
    evidence[0].record(Fact::TransactionId(later.to_string()));
    let mut presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let failure = presences.remove(0).unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol);
    assert!(failure.detail.contains("is behind"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_is_repeated_after_the_server_loses_its_wal_functions() {
    let fixture = postgres_with_schema(SCHEMA).await;
    let (connector, subjects) = (external_connector(&fixture), customer("1"));
    let evidence = erase_ok(&*connector, &subjects).await;
    assert!(evidence[0].contains_key("position"));
    assert_absent(&*connector, &subjects, &evidence).await;

    fixture.server.execute(BREAK_WAL_FUNCTIONS).await;
    probe(&*connector, &subjects, &evidence).await.unwrap_err();
    let mut presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let failure = presences.remove(0).unwrap_err();
    assert_eq!(failure.reason, FailureReason::Protocol, "{failure}");
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
}

/// The rows may have been deleted by an earlier commit that no standby confirmed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_that_finds_no_rows_waits_for_synchronous_standbys() {
    let fixture = postgres_with_schema(SCHEMA).await;
    let server = &fixture.server;
    server.execute(BREAK_WAL_FUNCTIONS).await;
    let setting = "synchronous_standby_names";
    fixture.set_parameter(setting, Some("away"), "away").await;
    // Commits wait for the standby only after the checkpointer has reloaded the setting too.
    server.execute("CHECKPOINT").await;
    let (connector, subjects) = (external_connector(&fixture), customer("3"));
    let cancel =
        "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    let (result, _) = tokio::join!(
        erase(&*connector, &subjects),
        wait_until("a commit waits", async || server.query_value(cancel).await
            != "0")
    );
    let failure = result.unwrap_err();
    assert!(failure.detail.contains("was canceled"), "{failure}");
}
