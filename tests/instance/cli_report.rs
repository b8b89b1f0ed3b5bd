//! Tests that the query of `kubectl domicile report` leaks nothing from a PostgreSQL that is full
//! of sensitive values.

use domicile::cli::report::postgres::DIAGNOSTICS_SQL;
use domicile::cli::report::redaction;

use crate::cli_blocked::run_pod_query;
use crate::fixture::{Fixture, spawn_app_sql, wait_until};

/// Planted in a row, a statement, an error, a password, a setting, and the names of a table, a role
/// and a database.
const CANARY: &str = "kanarkey";

#[tokio::test]
async fn report_has_settings_and_sizes_but_no_personal_data() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE kanarkey AS SELECT 'kanarkey' AS who FROM generate_series(1, 1000)")
        .await
        .unwrap();
    for sql in [
        "CREATE DATABASE kanarkey",
        "CREATE ROLE kanarkey LOGIN PASSWORD 'kanarkey'",
        "ALTER DATABASE app SET app.token = 'kanarkey'",
    ] {
        node.sql(sql).await.unwrap();
    }
    let error = node.app_sql("SELECT 'kanarkey'::int").await.unwrap_err();
    assert!(error.contains(CANARY), "{error}");
    let session = spawn_app_sql(&node, "SELECT pg_sleep(1000), 'kanarkey'");
    wait_until("a session sleeps", async || {
        run_pod_query(&node, "app", DIAGNOSTICS_SQL)
            .await
            .contains("PgSleep")
    })
    .await;

    let response = run_pod_query(&node, "app", DIAGNOSTICS_SQL).await;
    assert!(!response.contains(CANARY), "{response}");
    let response: serde_json::Value = serde_json::from_str(&response).unwrap();
    assert_eq!(
        response["settingsOtherThanDefault"]["shared_buffers"],
        "16MB"
    );
    assert_eq!(response["settingsOfRolesAndDatabases"], 1);
    let others = response["databases"]["others"].as_str().unwrap();
    assert!(others.ends_with(" in 1"), "{others}");
    let largest = response["largestTables"][0].as_str().unwrap();
    assert!(largest.contains("indexes 0 bytes"), "{largest}");

    let metrics = node.http_get("/metrics").await.unwrap().1;
    let metrics = redaction::strip_metric_comments(&metrics);
    assert!(
        metrics.contains("domicile_instance_ready 1") && !metrics.contains(CANARY),
        "{metrics}"
    );
    let terminate_sql = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    assert_eq!(node.sql(terminate_sql).await.as_deref(), Ok("1"));
    session.await.unwrap().unwrap_err();
}
