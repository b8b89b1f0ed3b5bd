//! The operator's fault sweep: injects a fault at each write of each scenario, and checks that the
//! operator stays safe and converges to the fault-free result. See docs/dev/fault-sweep.md.

mod faults;
mod invariants;
mod layer;
mod namespace;
mod operator;
mod request;
mod run;
mod scenarios;
mod seeded_bugs;
mod snapshot;

use anyhow::{Result, ensure};
use domicile_test_support::bench_results::{self, BenchResult};
use futures::future::{join_all, try_join, try_join_all};
use futures::{StreamExt, stream};

use crate::fixture::repo_root;
use faults::{Case, Fault};
use run::SweepFixture;
use scenarios::{Scenario, TRACKS};
use seeded_bugs::SEEDED_BUGS;

/// Enough to keep two cores busy while some runs wait for the scheduler.
const CONCURRENT_RUNS: usize = 8;
/// The most cases that one run has in each scenario. With 1, the same cases take hours.
const DEFAULT_BATCH: usize = 8;

/// One run for each track. Together they cover every scenario, every fault, and the cases of
/// fixed bugs. All of these writes occur regardless of timing.
const SAMPLE: [&str; 2] = [
    "create lost-response create secrets/db-ca #1;
     create crash-after create persistentvolumeclaims/db-2 #1;
     scale-up 429 create persistentvolumeclaims/db-4 #1;
     scale-up cut-watches create pods/db-4 #1;
     scale-down crash-before delete persistentvolumeclaims/db-4 #1;
     rolling-update stale-watch delete pods/db-2 #1;
     delete 500 update configmaps/db-attestations #1;
     delete 409 delete persistentvolumeclaims/db-2 #1",
    "restore lost-response create secrets/db-restore #1;
     restore 500 update pods/db-1 #1;
     narrow-policy 500 record events/Erased #1;
     create-workflow 409 update secrets/dsar-rights-keys #1;
     change-workflow crash-after delete deployments/dsar-rights-worker-us-east #1;
     delete-retaining lost-response update rightsworkflows/dsar #1",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sampled_faults_cause_no_violation() -> Result<()> {
    let selected = std::env::var("DOMICILE_SWEEP_CASES");
    let runs = selected
        .as_deref()
        .map_or(SAMPLE.to_vec(), |cases| vec![cases]);
    let fixture = &SweepFixture::start().await?;
    let runs = runs.into_iter().map(|cases| async move {
        let cases = cases
            .split(';')
            .map(str::parse)
            .collect::<Result<Vec<Case>>>()?;
        let missed = fixture.run_cases(&cases).await?;
        ensure!(
            missed.is_empty(),
            "the writes of these cases did not occur: {missed:?}"
        );
        Ok(())
    });
    try_join(fixture.record_references(), try_join_all(runs)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: injects every fault at every write of the operator"]
async fn no_fault_at_any_write_causes_a_violation() -> Result<()> {
    let batch_size =
        std::env::var("DOMICILE_SWEEP_BATCH").map_or(Ok(DEFAULT_BATCH), |size| size.parse())?;
    let fixture = &SweepFixture::start().await?;
    fixture.record_references().await?;
    let mut runs = Vec::new();
    for fault in Fault::ALL {
        for track in TRACKS {
            runs.extend(plan_runs(fixture, track, fault, batch_size).await);
        }
    }
    let mut results = stream::iter(&runs)
        .map(|cases| async move { (cases.len(), fixture.run_cases(cases).await) })
        .buffer_unordered(CONCURRENT_RUNS);
    let (mut passed, mut missed, mut violations) = (0, 0, 0);
    while let Some((planned, result)) = results.next().await {
        match result {
            Ok(cases) => {
                cases
                    .iter()
                    .for_each(|case| println!("not reached: {case}"));
                passed += planned - cases.len();
                missed += cases.len();
                println!("{passed} cases have passed");
            }
            Err(error) => {
                println!("\n{error:#}\n");
                violations += 1;
            }
        }
    }
    publish(&[
        ("runs", runs.len()),
        ("cases/passed", passed),
        ("cases/not-reached", missed),
        ("violations", violations),
    ])?;
    ensure!(
        violations == 0,
        "{violations} of {} runs failed",
        runs.len()
    );
    ensure!(
        missed * 5 < passed,
        "too few of the planned writes occurred"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: some seeded bugs show only as a convergence timeout"]
async fn catches_all_seeded_bugs() -> Result<()> {
    let fixture = SweepFixture::start().await?;
    fixture.record_references().await?;
    let results = join_all(SEEDED_BUGS.iter().map(|bug| fixture.catch(bug))).await;
    let missed: Vec<String> = results
        .into_iter()
        .filter_map(|result| Some(format!("{:#}", result.err()?)))
        .collect();
    publish(&[
        ("bugs/seeded", SEEDED_BUGS.len()),
        ("bugs/caught", SEEDED_BUGS.len() - missed.len()),
    ])?;
    ensure!(missed.is_empty(), "{}", missed.join("\n\n"));
    Ok(())
}

/// Aims `fault` at every write of a track, and spreads these cases over runs. A run has at most
/// `batch_size` cases in each scenario, as far apart as possible.
async fn plan_runs(
    fixture: &SweepFixture,
    track: &[Scenario],
    fault: Fault,
    batch_size: usize,
) -> Vec<Vec<Case>> {
    let references = join_all(track.iter().map(|scenario| fixture.reference(scenario))).await;
    let longest = references
        .iter()
        .map(|reference| reference.writes.len())
        .max();
    let run_count = longest.unwrap_or(0).div_ceil(batch_size.max(1));
    let mut runs = vec![Vec::new(); run_count];
    for (scenario, reference) in track.iter().zip(references) {
        for (index, write) in reference.writes.iter().enumerate() {
            runs[index % run_count].push(Case {
                scenario: scenario.name.to_owned(),
                fault,
                write: write.clone(),
            });
        }
    }
    runs
}

fn publish(counts: &[(&str, usize)]) -> Result<()> {
    let rows = counts
        .iter()
        .map(|(name, count)| BenchResult::new(name, "count", &[*count as f64]));
    bench_results::merge(
        &repo_root().join("target/figures/sweep.json"),
        &rows.collect::<Result<Vec<_>>>()?,
    )
}
