//! Runs random histories of ordinary events on a real store, gateway and worker, and checks after
//! each event that the right data subjects were erased, and only those.
//!
//! - `events`: the events, and the generator that derives a history from a seed
//! - `application`: the application's schema, rows and workflow
//! - `operator`: resolves that workflow with the operator's own code
//! - `deployment`: the running processes
//! - `runner`: carries out the events
//! - `oracle`: decides whether a guarantee is broken, without any of the product's code
//! - `cases`: short histories that have broken one
//! - `shrink`: shortens a history that breaks one

mod application;
mod cases;
mod deployment;
mod events;
mod operator;
mod oracle;
mod runner;
mod shrink;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use self::events::{EVENTS, Event, generate};
pub use self::runner::upgrade::{restore_after_erasures, submit_during_upgrade};
use self::runner::{Failure, Summary};

/// A history mostly waits, so this many run at once.
const CONCURRENT_HISTORIES: usize = 3;

/// Returns the customers that remain.
fn run_history(history: &[Event]) -> Result<String, Failure> {
    Ok(run_with_spare_events(history, &[])?.customers)
}

fn run_with_spare_events(history: &[Event], spare: &[Event]) -> Result<Summary, Failure> {
    // The debug logs of the instance managers would fill the memory, and bury the report.
    let _quiet = tracing::subscriber::set_default(tracing::subscriber::NoSubscriber::new());
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().unwrap();
    runtime.block_on(Box::pin(runner::run(history, spare)))
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Runs the histories of these seeds. Fails with the shortest history for each kind of violation.
fn assert_histories_keep_guarantees(seeds: Range<u64>) {
    let (seeds, failures) = (Mutex::new(seeds), Mutex::new(BTreeMap::new()));
    let next_seed = || seeds.lock().unwrap().next();
    std::thread::scope(|scope| {
        for _ in 0..CONCURRENT_HISTORIES {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let (history, spare) = generate(seed);
                    let failure = match run_with_spare_events(&history, &spare) {
                        Ok(Summary {
                            events, restores, ..
                        }) => {
                            assert!(
                                events >= EVENTS,
                                "seed {seed} has only {events} possible events"
                            );
                            println!("seed {seed}: ok, {events} events, {restores} restores");
                            continue;
                        }
                        Err(failure) => failure,
                    };
                    println!("seed {seed}: {}", failure.violation);
                    let mut failures = failures.lock().unwrap();
                    failures
                        .entry(failure.violation.kind)
                        .or_insert((seed, failure));
                }
            });
        }
    });
    let max_runs = setting("DOMICILE_SHRINK_RUNS", 30);
    let reports = failures.into_inner().unwrap().into_values();
    let reports = Vec::from_iter(reports.map(|(seed, failure)| {
        let failure = shrink::shrink(failure, max_runs, run_history);
        format!("DOMICILE_SEED={seed}: {failure}")
    }));
    assert!(reports.is_empty(), "\n{}", reports.join("\n"));
}

#[test]
#[ignore = "make soak: each history takes about a minute"]
fn random_histories_keep_the_guarantees() {
    let first = setting("DOMICILE_SEED", rand::random::<u32>().into());
    assert_histories_keep_guarantees(first..first + setting("DOMICILE_HISTORIES", 40));
}

#[test]
fn sample_histories_keep_the_guarantees() {
    assert_histories_keep_guarantees(2..4);
}
