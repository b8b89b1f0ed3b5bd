//! Runs the `tests/corpus/drift/` cases against a running operator, with simulated instances.
//!
//! The operator must detect, report and stop every residency violation, and nothing else. Its unit
//! tests run all cases against the planner. A sample runs here by default, and all cases run in
//! `make soak`.

use anyhow::{Context, Result, ensure};
use domicile_test_support::bench_results::BenchResult;
use domicile_test_support::drift::churn::{self, ChurnOptions};
use domicile_test_support::drift::{self, DriftCase, DriftOutcome};
use domicile_testbed::run::step;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::Notify;

use super::fixture::{ApiFixture, publish_results, repo_root};

const MAX_CONCURRENT_CASES: usize = 8;

/// The aggregated results of a set of drift cases.
#[derive(Default)]
struct DriftResults {
    missed: Vec<String>,
    false_alarms: Vec<String>,
    /// For each violation, the time from the change until the condition reports it.
    detection_seconds: Vec<f64>,
    /// For each violation, the time from the condition until the pod is stopped.
    fencing_seconds: Vec<f64>,
}

/// Runs the cases concurrently and aggregates their outcomes.
async fn run_cases(fixture: &ApiFixture, drifts: &[DriftCase]) -> Result<DriftResults> {
    let base_manifest = read_base_manifest()?;
    let client = fixture.client();
    let outcomes: Vec<(&str, DriftOutcome)> = futures::stream::iter(drifts.iter().enumerate())
        .map(|(number, drift)| {
            let (client, base_manifest) = (&client, &base_manifest);
            async move {
                let outcome = drift::run(client, base_manifest, number, drift).await?;
                anyhow::Ok((drift.name.as_str(), outcome))
            }
        })
        .buffer_unordered(MAX_CONCURRENT_CASES)
        .try_collect()
        .await
        .with_context(|| format!("logs: {}", fixture.server().layout().logs().display()))?;
    let mut results = DriftResults::default();
    for (name, outcome) in outcomes {
        match outcome {
            DriftOutcome::NoImmediateFencing => {}
            DriftOutcome::Fenced {
                detection_seconds: found,
                fencing_seconds: fenced,
            } => {
                results.detection_seconds.push(found);
                results.fencing_seconds.push(fenced);
            }
            DriftOutcome::Missed(detail) => results.missed.push(format!("{name}: {detail}")),
            DriftOutcome::FalsePositive(detail) => {
                results.false_alarms.push(format!("{name}: {detail}"));
            }
        }
    }
    let violations = drifts.iter().filter(|d| d.is_violation()).count();
    println!(
        "{violations} violations, {} permitted changes; missed {}, false alarms {}",
        drifts.len() - violations,
        results.missed.len(),
        results.false_alarms.len()
    );
    Ok(results)
}

impl DriftResults {
    fn ensure_no_failures(&self) -> Result<()> {
        ensure!(
            self.missed.is_empty() && self.false_alarms.is_empty(),
            "missed:\n  {}\nfalse alarms:\n  {}",
            self.missed.join("\n  "),
            self.false_alarms.join("\n  ")
        );
        Ok(())
    }
}

/// Simulates a day of `events` routine changes for each of `stores` stores, and kills the operator
/// halfway. Returns the false alarms.
async fn run_churn(fixture: &ApiFixture, stores: u64, events: u32) -> Result<Vec<String>> {
    let base_seed: u64 = match std::env::var("DOMICILE_SEED") {
        Ok(seed) => seed.parse().context("DOMICILE_SEED")?,
        Err(_) => 1,
    };
    let (client, base_manifest, halfway) = (fixture.client(), read_base_manifest()?, Notify::new());
    let simulations = futures::future::join_all((0..stores).map(|n| {
        let (client, base_manifest, halfway) = (&client, &base_manifest, &halfway);
        async move {
            let day = ChurnOptions {
                name: &format!("c{n}"),
                seed: base_seed + n,
                events,
                halfway,
            };
            Box::pin(churn::run(client, base_manifest, day)).await
        }
    }));
    tokio::pin!(simulations);
    let outcomes = tokio::select! {
        early = &mut simulations => early,
        () = halfway.notified() => {
            fixture.kill_operator("one")?;
            fixture.start_operator("one")?;
            println!("killed and restarted the operator");
            simulations.await
        }
    };
    let alarms = outcomes.into_iter().filter_map(Result::err);
    Ok(alarms.map(|e| format!("{e:#}")).collect())
}

fn count_row(name: &str, unit: &str, count: usize) -> Result<BenchResult> {
    BenchResult::new(name, unit, &[f64::from(u32::try_from(count)?)])
}

fn read_base_manifest() -> Result<String> {
    Ok(std::fs::read_to_string(
        repo_root().join("tests/corpus/drift/_world.yaml"),
    )?)
}

/// Runs two cases of each category.
#[tokio::test]
async fn stops_residency_violations_and_nothing_else() -> Result<()> {
    let fixture = ApiFixture::new().await?;
    fixture.start_operator("one")?;
    let drifts = drift::two_per_channel(&drift::load_drift_cases(
        &repo_root().join("tests/corpus/drift"),
    )?);
    let results = step("two cases of each category", run_cases(&fixture, &drifts)).await?;
    results.ensure_no_failures()?;
    fixture.shut_down()
}

#[tokio::test]
#[ignore = "make soak: all drifts of the corpus take several minutes"]
async fn handles_every_drift_case() -> Result<()> {
    let mut drifts = drift::load_drift_cases(&repo_root().join("tests/corpus/drift"))?;
    if let Ok(filter) = std::env::var("DOMICILE_DRIFT") {
        drifts.retain(|d| d.name.contains(&filter));
        ensure!(
            !drifts.is_empty(),
            "DOMICILE_DRIFT={filter}: no case name contains this text"
        );
    }
    let fixture = ApiFixture::new().await?;
    fixture.start_operator("one")?;
    let results = run_cases(&fixture, &drifts).await?;
    let mut rows = vec![
        count_row("drift/missed", "cases", results.missed.len())?,
        count_row("drift/false-alarms", "cases", results.false_alarms.len())?,
    ];
    if !results.detection_seconds.is_empty() {
        rows.push(BenchResult::new("found", "s", &results.detection_seconds)?);
        rows.push(BenchResult::new("fenced", "s", &results.fencing_seconds)?);
    }
    publish_results(&rows)?;
    results.ensure_no_failures()
}

/// Simulates a different day of changes for each of four stores.
#[tokio::test]
#[ignore = "make soak: a day of churn takes minutes"]
async fn routine_churn_raises_no_false_alarm() -> Result<()> {
    let fixture = ApiFixture::new().await?;
    fixture.start_operator("one")?;
    let alarms = run_churn(&fixture, 4, 25).await?;
    publish_results(&[count_row("churn/false-alarms", "stores", alarms.len())?])?;
    ensure!(alarms.is_empty(), "{}", alarms.join("\n"));
    Ok(())
}
