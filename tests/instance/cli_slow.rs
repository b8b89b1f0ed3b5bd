//! Tests `kubectl domicile slow` by running its in-pod command against a real PostgreSQL.

use std::path::Path;

use domicile::cli::slow::{
    STATS_AVAILABILITY_SQL, STATS_DATABASE, TOP_STATEMENTS_SQL, ensure_available, render,
};
use domicile::instance::postgres::binaries;
use domicile::instance::postgres::reaper::ChildRegistry;
use domicile::instance::postgres::stat_statements::LIBRARY;

use crate::cli_blocked::{CANARY, run_pod_query};
use crate::fixture::{Fixture, captured_logs, postgres_bin_dir, wait_until};
use crate::servers::temp_dir;

#[tokio::test]
async fn shows_slowest_statements_without_personal_data() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    wait_until("pg_stat_statements is available", async || {
        let state = run_pod_query(&node, STATS_DATABASE, STATS_AVAILABILITY_SQL).await;
        ensure_available("s", serde_json::from_str(&state).unwrap()).is_ok()
    })
    .await;
    for sql in [
        "CREATE TABLE loan (id int, who text)",
        "COMMENT ON TABLE loan IS 'Kanarkey 1'",
        "INSERT INTO loan VALUES (1, 'Kanarkey 2')",
        "SELECT id, pg_sleep(0.5) FROM loan /* of Kanarkey 3 */ WHERE who = 'Kanarkey 2'",
    ] {
        node.app_sql(sql).await.unwrap();
    }
    let response = run_pod_query(&node, STATS_DATABASE, TOP_STATEMENTS_SQL).await;
    // Of the four canaries, `pg_stat_statements` keeps only the one in a SQL comment.
    assert_eq!(response.matches(CANARY).count(), 1, "{response}");
    assert!(response.contains("Kanarkey 3"), "{response}");
    let text = render("s", &serde_json::from_str(&response).unwrap());
    println!("{text}");
    // On a loaded machine any statement can be the slowest, so check only the order.
    let statement = "  SELECT id, pg_sleep($1) FROM loan WHERE who = $2";
    assert!(text.lines().any(|line| line.ends_with(statement)), "{text}");
    let stats: serde_json::Value = serde_json::from_str(&response).unwrap();
    let slowest = stats["slowest"].as_array().unwrap().iter();
    let times: Vec<_> = slowest
        .map(|s| s["milliseconds"].as_f64().unwrap())
        .collect();
    assert!(
        times[0] >= 500.0 && times.is_sorted_by(|a, b| a >= b),
        "{times:?}"
    );
    assert!(!text.contains(CANARY), "{text}");
    assert!(!captured_logs().contains(CANARY));

    // The application cannot even see that other roles' statements exist.
    let schema_usage_sql = "SELECT has_schema_privilege('app', 'domicile', 'USAGE')";
    assert_eq!(node.sql(schema_usage_sql).await.as_deref(), Ok("f"));
    // The instance manager's own polling queries are not tracked.
    let manager_queries_sql =
        "SELECT count(*) FROM domicile.pg_stat_statements WHERE query LIKE '%pg_stat_replication%'";
    assert_eq!(node.sql(manager_queries_sql).await.as_deref(), Ok("0"));
}

/// PostgreSQL does not start if a preloaded library is missing.
#[tokio::test]
async fn detects_libraries_in_image() {
    let bin_only = temp_dir();
    for binary in ["postgres", "initdb"] {
        std::os::unix::fs::symlink(
            postgres_bin_dir().join(binary),
            bin_only.path().join(binary),
        )
        .unwrap();
    }
    let children = ChildRegistry::default();
    let find_binaries = async |dir: &Path| {
        let found = binaries::Installations::find(Some(dir), None, &children).await;
        found.select(None).unwrap().clone()
    };
    let full_install = find_binaries(&postgres_bin_dir()).await;
    assert!(full_install.has_library(LIBRARY));
    assert!(!full_install.has_library("pg_nothing") && !full_install.has_library("../lib/plpgsql"));
    assert!(!find_binaries(bin_only.path()).await.has_library(LIBRARY));
}
