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
mod resolution;
mod scan;
mod stack;
mod systems;

use std::fs::File;
use std::io::Write as _;
use std::sync::OnceLock;

use self::systems::KINDS;
use crate::connectors::opensearch_faults;
use domicile_test_support::bench_results::{BenchResult, format_table};

/// The results file. scripts/bench passes its path in `DOMICILE_FIGURES`.
static RESULTS_FILE: OnceLock<File> = OnceLock::new();

/// Creates the results file, which must happen before the process drops root privileges. Returns
/// whether this is a benchmark run.
pub fn prepare() -> bool {
    let Some(path) = std::env::var_os("DOMICILE_FIGURES") else {
        return false;
    };
    let file =
        File::create(&path).unwrap_or_else(|e| panic!("can't write {}: {e}", path.display()));
    RESULTS_FILE.set(file).unwrap();
    true
}

pub fn is_benchmark_run() -> bool {
    RESULTS_FILE.get().is_some()
}

fn write_results(results: &[BenchResult]) {
    if let Some(mut file) = RESULTS_FILE.get() {
        let json = serde_json::to_string_pretty(results).unwrap();
        writeln!(file, "{json}").unwrap();
    }
}

fn env_or(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |n| n.parse().expect("a number"))
}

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
