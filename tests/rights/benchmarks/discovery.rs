//! The case `discovery` of `make bench-rights`: the quality of drafts, and the time to write one.

use std::time::Instant;

use domicile_test_support::bench_results::{BenchResult, format_table};

use super::{env_or, write_results};
use crate::connectors::sql_fixture::SqlFixture;
use crate::discovery_corpus::{assert_acceptable, evaluate};

/// Measures the time that `discover` takes. A quarter of the tables each refer
/// to the data subjects by foreign key, through another table, by name alone, and not at all.
async fn measure_thousand_tables() -> BenchResult {
    let fixture =
        SqlFixture::postgresql("CREATE TABLE users (id bigint PRIMARY KEY, email text)").await;
    let client = fixture.as_postgresql().server.connect_as_superuser().await;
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
        let yaml = fixture.discover("--subject users", "").unwrap();
        seconds.push(start.elapsed().as_secs_f64());
        for n in 1..1000 {
            assert!(
                yaml.contains(&format!("table{n}")),
                "the draft omits table{n}"
            );
        }
    }
    BenchResult::new("discovery/1000-tables", "s", &seconds).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-rights"]
async fn drafts() {
    let mut results = evaluate().await;
    results.push(measure_thousand_tables().await);
    print!("\n{}", format_table(&results));
    write_results(&results);
    assert_acceptable(&results, &[]);
}
