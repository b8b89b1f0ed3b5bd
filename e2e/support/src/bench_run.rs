//! The options and the results file of the benchmarks that are written as tests.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "tests fail by panicking"
)]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::sync::OnceLock;

use crate::bench_results::{BenchResult, format_table};

/// The file named by `DOMICILE_FIGURES`, which scripts/bench sets.
static RESULTS_FILE: OnceLock<File> = OnceLock::new();

/// Creates the results file before the process drops root privileges. Returns whether this is a benchmark run.
pub fn open_results_file() -> bool {
    if let Some(path) = std::env::var_os("DOMICILE_FIGURES") {
        RESULTS_FILE.get_or_init(|| {
            File::create(&path)
                .unwrap_or_else(|e| panic!("failed to create {}: {e}", path.display()))
        });
    }
    is_benchmark_run()
}

pub fn is_benchmark_run() -> bool {
    RESULTS_FILE.get().is_some()
}

pub fn write_results(results: &[BenchResult]) {
    if let Some(mut file) = RESULTS_FILE.get() {
        writeln!(file, "{}", serde_json::to_string_pretty(results).unwrap()).unwrap();
    }
}

/// Returns whether `CASES` is empty or lists `case`.
#[must_use]
pub fn is_selected(case: &str) -> bool {
    let cases = std::env::var("CASES").unwrap_or_default();
    cases.is_empty() || cases.split([',', ' ']).any(|c| c == case)
}

#[must_use]
pub fn env_or(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |n| n.parse().expect("a number"))
}

/// Samples by row and unit. They are written on drop, so that a failed case keeps those of the earlier ones.
#[derive(Default)]
pub struct Samples(BTreeMap<(String, &'static str), Vec<f64>>);

impl Samples {
    pub fn add(&mut self, row: &str, unit: &'static str, value: f64) {
        println!("{row}: {value:.3} {unit}");
        self.0
            .entry((row.to_owned(), unit))
            .or_default()
            .push(value);
    }
}

impl Drop for Samples {
    fn drop(&mut self) {
        let results = Vec::from_iter(
            self.0
                .iter()
                .map(|((row, unit), values)| BenchResult::new(row, unit, values).unwrap()),
        );
        print!("\n{}", format_table(&results));
        write_results(&results);
    }
}
