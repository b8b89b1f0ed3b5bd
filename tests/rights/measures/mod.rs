//! Benchmarks of the connectors' throughput, latency and false completions
//! (`make bench-connectors`) and of the desk's page loads (`make bench-desk`).
//!
//! Both are described in docs/dev/benchmark-methods.md. They reuse the servers and seed data of the
//! integration tests. To add a system, see `systems`.

mod access;
mod bulk;
mod desk;
mod everywhere;
#[path = "../../../e2e/src/figures.rs"]
#[allow(dead_code, reason = "the e2e benchmarks use the rest of this module")]
mod figures;
mod systems;
mod workplace;

use std::fs::File;
use std::io::Write as _;
use std::sync::OnceLock;

use self::figures::Figure;
use self::systems::KINDS;
use crate::connectors::opensearch_mishaps;

/// The results file. scripts/bench passes its path in `DOMICILE_FIGURES`.
static FIGURES: OnceLock<File> = OnceLock::new();

/// Creates the results file, which must happen before the process drops root privileges. Returns
/// whether this is a benchmark run.
pub fn prepare() -> bool {
    let Some(path) = std::env::var_os("DOMICILE_FIGURES") else {
        return false;
    };
    let file =
        File::create(&path).unwrap_or_else(|e| panic!("can't write {}: {e}", path.display()));
    FIGURES.set(file).unwrap();
    true
}

fn publish(all: &[Figure]) {
    if let Some(mut file) = FIGURES.get() {
        let json = serde_json::to_string_pretty(all).unwrap();
        writeln!(file, "{json}").unwrap();
    }
}

fn setting(name: &str, usual: u32) -> u32 {
    std::env::var(name).map_or(usual, |n| n.parse().expect("a number"))
}

/// Returns whether `cases` selects `case` by name or by group: `ratio` includes `ratio/redis`. An
/// empty list selects every case.
fn is_wanted(cases: &str, case: &str) -> bool {
    let group = case.split('/').next();
    let mut cases = cases.split([',', ' ']).filter(|c| !c.is_empty()).peekable();
    cases.peek().is_none() || cases.any(|c| c == case || Some(c) == group)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-connectors"]
async fn connectors() {
    let cases = std::env::var("CASES").unwrap_or_default();
    let wanted = |case: &str| is_wanted(&cases, case);
    let runs = setting("RUNS", 5);
    let mut all: Vec<Figure> = Vec::new();
    for kind in KINDS {
        if !wanted(&format!("ratio/{}", kind.name)) {
            continue;
        }
        match kind.missing() {
            Some(variable) => println!("{} is skipped: {variable} is not set", kind.name),
            None => all.push(bulk::ratio(&kind, runs as usize).await),
        }
    }
    if wanted("everywhere") {
        all.extend(everywhere::latency(runs * 40).await);
    }
    if wanted("access") {
        all.extend(access::latency(runs * 20).await);
    }
    if wanted("false-completes") {
        let runs = u64::from(runs) * 2_000;
        // The simulation runs its own threads.
        let played = tokio::task::spawn_blocking(move || opensearch_mishaps::played(runs));
        let wrong = u32::try_from(played.await.unwrap().falsely).unwrap();
        all.push(Figure::new("false-completes", "people", &[f64::from(wrong)]).unwrap());
    }
    assert!(
        !all.is_empty(),
        "CASES are ratio, ratio/TARGET, everywhere, access, false-completes"
    );
    print!("\n{}", figures::table(&all));
    publish(&all);
    let false_completes = all.iter().find(|f| f.name == "false-completes");
    assert!(false_completes.is_none_or(|f| f.max == 0.0));
}

#[test]
fn a_case_is_asked_for_by_its_name_or_its_groups() {
    assert!(is_wanted("", "ratio/redis"));
    assert!(is_wanted("everywhere,ratio", "ratio/redis"));
    assert!(is_wanted("ratio/redis", "ratio/redis"));
    assert!(!is_wanted("ratio/redis", "ratio/s3"));
    assert!(!is_wanted("ratio/redis", "everywhere"));
}
