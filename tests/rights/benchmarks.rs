//! Benchmarks of the connectors' throughput, latency and false completions
//! (`make bench-connectors`), of the desk's page loads (`make bench-desk`) and of discovery
//! (`make bench-rights`).
//!
//! All are described in docs/dev/benchmark-methods.md. They reuse the servers and seed data of the
//! integration tests. To add a system, see `systems`.

mod access;
mod bulk;
mod desk;
mod discovery;
mod erasure_latency;
mod holds;
mod lookup;
mod notices;
pub mod portal;
mod resolution;
mod scan;
mod stack;
mod systems;

use self::systems::KINDS;
use crate::connectors::opensearch_faults;
use domicile_test_support::bench_results::{BenchResult, format_table};
use domicile_test_support::bench_run::{env_or, write_results};

/// Returns whether `cases` selects `case` by name or by group: `ratio` includes `ratio/redis`. An
/// empty list selects every case.
fn is_selected(cases: &str, case: &str) -> bool {
    let group = case.split('/').next();
    let mut cases = cases.split([',', ' ']).filter(|c| !c.is_empty()).peekable();
    cases.peek().is_none() || cases.any(|c| c == case || Some(c) == group)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-connectors"]
async fn connectors() {
    let cases = std::env::var("CASES").unwrap_or_default();
    let selected = |case: &str| is_selected(&cases, case);
    let runs = env_or("RUNS", 5);
    let mut results: Vec<BenchResult> = Vec::new();
    for kind in KINDS {
        if selected(&format!("ratio/{}", kind.name)) {
            results.push(bulk::measure_ratio(&kind, runs as usize).await);
        }
    }
    if selected("everywhere") {
        results.extend(erasure_latency::measure_latency(runs * 40).await);
    }
    if selected("access") {
        results.extend(access::measure_latency(runs * 20).await);
    }
    if selected("false-completes") {
        let runs = u64::from(runs) * 2_000;
        // The simulation runs its own threads.
        let simulation =
            tokio::task::spawn_blocking(move || opensearch_faults::run_simulation(runs));
        let false_count = u32::try_from(simulation.await.unwrap().false_absences).unwrap();
        results.push(
            BenchResult::new("false-completes", "people", &[f64::from(false_count)]).unwrap(),
        );
    }
    assert!(
        !results.is_empty(),
        "CASES are ratio, ratio/TARGET, everywhere, access, false-completes"
    );
    print!("\n{}", format_table(&results));
    write_results(&results);
    let false_completes = results.iter().find(|f| f.name == "false-completes");
    assert!(false_completes.is_none_or(|f| f.max == 0.0));
}

#[test]
fn selects_case_by_name_or_group() {
    assert!(is_selected("", "ratio/redis"));
    assert!(is_selected("everywhere,ratio", "ratio/redis"));
    assert!(is_selected("ratio/redis", "ratio/redis"));
    assert!(!is_selected("ratio/redis", "ratio/s3"));
    assert!(!is_selected("ratio/redis", "everywhere"));
}
