//! Tests that the query of `kubectl domicile report` leaks nothing from a PostgreSQL that is full
//! of sensitive values.

use domicile::cli::report::harmless;
use domicile::cli::report::postgres::DIAGNOSTICS_SQL;

use crate::bed::{Bed, commit, until};
use crate::blocked::asked;

/// Planted in a row, a statement, an error, a password, a setting, and the names of a table, a role
/// and a database.
const CANARY: &str = "kanarkey";

#[tokio::test]
async fn a_report_has_settings_and_sizes_and_nobody() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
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
    let refused = node.app_sql("SELECT 'kanarkey'::int").await.unwrap_err();
    assert!(refused.contains(CANARY), "{refused}");
    let busy = commit(&node, "SELECT pg_sleep(1000), 'kanarkey'");
    until("a session sleeps", async || {
        asked(&node, "app", DIAGNOSTICS_SQL).await.contains("PgSleep")
    })
    .await;

    let answer = asked(&node, "app", DIAGNOSTICS_SQL).await;
    assert!(!answer.contains(CANARY), "{answer}");
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    assert_eq!(answer["settingsOtherThanDefault"]["shared_buffers"], "16MB");
    assert_eq!(answer["settingsOfRolesAndDatabases"], 1);
    let others = answer["databases"]["others"].as_str().unwrap();
    assert!(others.ends_with(" in 1"), "{others}");
    let largest = answer["largestTables"][0].as_str().unwrap();
    assert!(largest.contains("indexes 0 bytes"), "{largest}");

    let metrics = node.http("/metrics").await.unwrap().1;
    let metrics = harmless::strip_metric_comments(&metrics);
    assert!(
        metrics.contains("domicile_instance_ready 1") && !metrics.contains(CANARY),
        "{metrics}"
    );
    let end = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    assert_eq!(node.sql(end).await.as_deref(), Ok("1"));
    busy.await.unwrap().unwrap_err();
}
