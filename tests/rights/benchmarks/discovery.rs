//! The case `discovery` of `make bench-rights`: the quality of drafts, and the time to write one.

use std::time::Instant;

use domicile::erasure::discovery::WorkflowSettings;
use domicile_test_support::bench_results::{BenchResult, format_table};

use super::{env_or, write_results};
use crate::connectors::postgres::postgres_with_schema;
use crate::discovery_corpus::{assert_acceptable, draft_rules, evaluate};

/// Measures the time from connecting until the YAML is complete. A quarter of the tables each refer
/// to the data subjects by foreign key, through another table, by name alone, and not at all.
async fn measure_thousand_tables() -> BenchResult {
    let fixture =
        postgres_with_schema("CREATE TABLE users (id bigint PRIMARY KEY, email text)").await;
    let client = fixture.server.connect_as_superuser().await;
    for n in 1..1000 {
        let link = match n % 4 {
            1 => "user_id bigint NOT NULL REFERENCES users".to_owned(),
            2 => format!("table{0}_id bigint NOT NULL REFERENCES table{0}", n - 1),
            3 => "user_id bigint".to_owned(),
            _ => "position bigint".to_owned(),
        };
        let sql = format!(
            "CREATE TABLE table{n} (id bigint PRIMARY KEY, {link}, external_id bigint, code text UNIQUE, title text, \
             notes text, settings jsonb, amount numeric, enabled boolean, created_at timestamptz)"
        );
        client.batch_execute(&sql).await.unwrap();
    }
    let mut seconds = Vec::new();
    for _ in 0..env_or("RUNS", 5) {
        let start = Instant::now();
        let draft = draft_rules(&fixture, "users").await.unwrap();
        let yaml = draft.to_yaml(&WorkflowSettings::default());
        seconds.push(start.elapsed().as_secs_f64());
        for n in (1..1000).filter(|n| n % 4 != 0) {
            assert!(
                yaml.contains(&format!("table{n}")),
                "the draft omits table{n}"
            );
        }
    }
    BenchResult::new("discovery/1000-tables", "s", &seconds).unwrap()
}

#[tokio::test]
#[ignore = "make bench-rights"]
async fn drafts() {
    let mut results = evaluate().await;
    results.push(measure_thousand_tables().await);
    print!("\n{}", format_table(&results));
    write_results(&results);
    assert_acceptable(&results);
}
