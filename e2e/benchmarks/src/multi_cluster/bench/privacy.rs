//! The cases `keys` and `requests`, which use a store with poolers, backups and a workflow.

use std::time::Duration;

use anyhow::{Result, ensure};
use domicile_test_support::bench_results::BenchResult;
use jiff::Timestamp;

use super::{MultiClusterOptions, NAMESPACE, publish};
use crate::multi_cluster::archive::Archive;
use crate::multi_cluster::fixture::{Features, Fixture, STORE_TARGET, phase};
use crate::multi_cluster::key_destruction::find_destroyed_key;
use crate::multi_cluster::load::{Load, Operation, ServiceKind};
use crate::multi_cluster::outage::{Outage, find_violations, other_clusters};
use crate::multi_cluster::recovery::{restore, restored_target};

/// Recovery targets lie between these times before and after a partition. Clients run throughout.
const RECOVERY_WINDOW: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

async fn create_fixture(subjects: usize) -> Result<Fixture> {
    let features = Features {
        pooler: true,
        backups: true,
        workflow: true,
        subjects,
    };
    Box::pin(Fixture::create(NAMESPACE, features)).await
}

fn count_row(name: &str, unit: &str, counts: &[usize]) -> Result<BenchResult> {
    let samples: Vec<f64> = counts.iter().map(|count| *count as f64).collect();
    BenchResult::new(name, unit, &samples)
}

pub async fn measure_keys() -> Result<()> {
    let fixture = create_fixture(0).await?;
    let sources = Box::pin(find_destroyed_key(&fixture)).await?;
    publish(&[count_row("keys/recoverable", "copies", &[sources.len()])?])?;
    ensure!(
        sources.is_empty(),
        "a destroyed key was found in {sources:?}"
    );
    fixture.remove().await
}

pub async fn measure_requests(options: &MultiClusterOptions) -> Result<()> {
    ensure!(options.runs > 0, "the case requests needs at least one run");
    let requests_per_run = options.requests.div_ceil(options.runs);
    let fixture = create_fixture(Load::subject_count(requests_per_run) * options.runs).await?;
    let result = Box::pin(async {
        let history = measure_outages(&fixture, options.runs, requests_per_run).await?;
        measure_restores(&fixture, options.restores, &history).await
    })
    .await;
    fixture.heal().await?;
    result?;
    fixture.remove().await
}

#[derive(Default)]
struct History {
    partition_times: Vec<Timestamp>,
    operations: Vec<Operation>,
}

async fn measure_outages(fixture: &Fixture, runs: usize, requests: usize) -> Result<History> {
    let archive = Archive::observe(fixture).await?;
    let (mut history, mut numbers) = (History::default(), 1..);
    let (mut service_gaps, mut archive_gaps) = (Vec::new(), Vec::new());
    for run in 1..=runs {
        phase(&format!("run {run} of {runs}"));
        let outage = Outage::begin(fixture, &archive, requests, &mut numbers).await?;
        service_gaps.push(outage.service_gaps);
        archive_gaps.push(outage.archive_gap);
        history.partition_times.push(outage.began_at);
        history.operations.extend(outage.end(fixture).await?);
        fixture.wait_for_ready().await?;
    }
    let violations = find_violations(fixture, &history.operations, &[STORE_TARGET]).await?;
    archive.ensure_continuous().await?;

    let submitted = history.operations.iter().filter(|o| o.request_id.is_some());
    let longest = service_gaps
        .iter()
        .map(|gaps| gaps.iter().copied().fold(0.0, f64::max));
    let mut rows = vec![
        count_row("requests/acknowledged", "", &[submitted.count()])?,
        count_row("requests/lost", "", &[violations.len()])?,
        BenchResult::new("archive/gap", "s", &archive_gaps)?,
        BenchResult::new("filing/gap", "s", &longest.collect::<Vec<_>>())?,
    ];
    for (index, service) in ServiceKind::ALL.into_iter().enumerate() {
        let gaps: Vec<f64> = service_gaps.iter().map(|gaps| gaps[index]).collect();
        rows.push(BenchResult::new(
            &format!("filing/gap/{}", service.name()),
            "s",
            &gaps,
        )?);
    }
    publish(&rows)?;
    ensure!(
        violations.is_empty(),
        "{:#?}",
        &violations[..violations.len().min(20)]
    );
    Ok(history)
}

/// Loses the primary's cluster once more, and restores in another cluster.
async fn measure_restores(fixture: &Fixture, restores: usize, history: &History) -> Result<()> {
    if restores == 0 {
        return Ok(());
    }
    let lost = fixture.primary(0).await?;
    let survivors = other_clusters(lost);
    fixture.lose(lost).await?;
    fixture
        .add_target(&survivors, restored_target(survivors[0]))
        .await?;
    let [before, after] = RECOVERY_WINDOW;
    let mut counts = Vec::new();
    for partition_time in history.partition_times.iter().cycle().take(restores) {
        let time = *partition_time - before + (before + after).mul_f64(rand::random());
        counts.push(
            restore(fixture, survivors[0], time, &history.operations)
                .await?
                .len(),
        );
    }
    publish(&[count_row("resurrected", "", &counts)?])?;
    ensure!(
        counts.iter().all(|count| *count == 0),
        "restores brought back erased data subjects: {counts:?}"
    );
    Ok(())
}
