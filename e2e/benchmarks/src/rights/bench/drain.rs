//! Measures how fast one worker processes a backlog, with and without an application that
//! saturates the store, and how much the backlog slows that application down.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use domicile_test_support::bench_results::BenchResult;
use domicile_test_support::harness::TestNamespace;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    CLIENT, RightsBenchOptions, STORE, WRITE_PGBENCH_SCRIPT, force_checkpoint, set_worker_count,
    wait_for_empty_backlog,
};
use crate::processes::domicile_processes;
use crate::rights::gateway_client::GatewayEndpoint;
use crate::rights::subjects;
use crate::rights::workflow::query_ledger;

pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1800);
const WINDOW: Duration = Duration::from_secs(15);
/// The time before each window, in which a new worker connects and adapts to the load.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// Drains two backlogs of `plan.batch` requests, for the data subjects after `subject_offset`.
pub(super) async fn measure(
    scope: &TestNamespace,
    gateway: &GatewayEndpoint,
    subject_offset: usize,
    plan: &RightsBenchOptions,
) -> Result<Vec<BenchResult>> {
    let count = plan.batch;
    let busy = submit_backlog(scope, gateway, subject_offset, count).await?;
    let windows = alternate_windows(scope, plan).await?;
    set_worker_count(scope, 1).await?;
    wait_for_empty_backlog(scope, DRAIN_TIMEOUT).await?;
    let mut metrics = compare_windows(scope, &windows).await?;
    let busy_disorder = out_of_order_fraction(scope, &busy.started_at).await?;

    let idle = submit_backlog(scope, gateway, subject_offset + count, count).await?;
    let idle_rate = drain(scope, count).await?;
    let idle_disorder = out_of_order_fraction(scope, &idle.started_at).await?;
    let processes = domicile_processes()?;
    ensure_erased(scope, subject_offset, 2 * count).await?;
    metrics.extend([
        BenchResult::new("accept/bulk/rate", "1/s", &[busy.rate, idle.rate])?,
        BenchResult::new("drain/rate/idle", "steps/s", &[idle_rate])?,
        BenchResult::new("drain/out-of-order", "", &[busy_disorder, idle_disorder])?,
    ]);
    for name in ["gateway", "worker"] {
        let matching = processes.iter().filter(|p| p.command == name);
        let peak_rss: Vec<f64> = matching.map(|p| p.peak_rss_mib).collect();
        metrics.push(BenchResult::new(
            &format!("memory/{name}"),
            "MiB",
            &peak_rss,
        )?);
    }
    Ok(metrics)
}

/// Runs the application throughout, and the worker in every second window. Returns the windows as `tstzrange`s. The first and the last
/// have no worker.
async fn alternate_windows(
    scope: &TestNamespace,
    plan: &RightsBenchOptions,
) -> Result<Vec<String>> {
    start_application(scope, plan.clients).await?;
    sleep(WINDOW).await;
    force_checkpoint(scope).await?;
    let mut windows = Vec::new();
    for index in 0..=2 * plan.runs {
        set_worker_count(scope, index % 2).await?;
        sleep(SETTLING_TIME).await;
        let start = Timestamp::now();
        sleep(WINDOW).await;
        windows.push(format!("[{start},{})", Timestamp::now()));
    }
    stop_application(scope).await?;
    Ok(windows)
}

/// Compares each window in which the worker had a backlog with the mean of its two neighbors.
async fn compare_windows(scope: &TestNamespace, windows: &[String]) -> Result<Vec<BenchResult>> {
    let mut commits = Vec::new();
    for window in windows {
        commits.push(commit_rate(scope, window).await?);
    }
    let (mut without, mut during, mut ratios, mut steps) = (vec![], vec![], vec![], vec![]);
    for (rates, windows) in commits.windows(3).zip(windows.windows(3)).step_by(2) {
        let Some(step_rate) = step_rate(scope, &windows[1]).await? else {
            break;
        };
        println!(
            "application commits per second without, with and without the worker: {rates:.0?}; {step_rate:.0} steps/s"
        );
        let baseline = f64::midpoint(rates[0], rates[2]);
        without.push(baseline);
        during.push(rates[1]);
        ratios.push(rates[1] / baseline);
        steps.push(step_rate);
    }
    ensure!(
        !steps.is_empty(),
        "the backlog did not last for one window: raise BATCH"
    );
    Ok(vec![
        BenchResult::new("commit/without", "1/s", &without)?,
        BenchResult::new("commit/during", "1/s", &during)?,
        BenchResult::new("commit/ratio", "", &ratios)?,
        BenchResult::new("drain/rate", "steps/s", &steps)?,
    ])
}

/// Returns the steps per second within `period`, or `None` if the backlog did not outlast it.
async fn step_rate(scope: &TestNamespace, period: &str) -> Result<Option<f64>> {
    let sql = format!(
        "SELECT count(*) FILTER (WHERE at <@ p) / extract(epoch FROM upper(p) - lower(p)) \
         FROM {CLOSED_TABLE}, jsonb_array_elements(c.steps) s, CAST(s ->> 'finished_at' AS timestamptz) at, CAST('{period}' AS tstzrange) p \
         GROUP BY p HAVING max(at) > upper(p)"
    );
    let rate = query_ledger(scope, STORE, &sql).await?;
    Ok((!rate.is_empty()).then(|| rate.parse()).transpose()?)
}

/// Drains one backlog of `count` requests, without the application.
pub(super) async fn measure_idle(
    scope: &TestNamespace,
    gateway: &GatewayEndpoint,
    subject_offset: usize,
    count: usize,
) -> Result<BenchResult> {
    force_checkpoint(scope).await?;
    submit_backlog(scope, gateway, subject_offset, count).await?;
    let rate = drain(scope, count).await?;
    ensure_erased(scope, subject_offset, count).await?;
    BenchResult::new("drain/rate/idle", "steps/s", &[rate])
}

async fn ensure_erased(scope: &TestNamespace, subject_offset: usize, count: usize) -> Result<()> {
    let (first, last) = (subject_offset + 1, subject_offset + count);
    let remaining = subjects::count_remaining(scope, CLIENT, first, last).await?;
    ensure!(
        remaining == [0, 0, 0],
        "all requests are closed, but data of the batch remains (customers, purchases, sessions): {remaining:?}"
    );
    Ok(())
}

/// Starts pgbench in the background.
async fn start_application(scope: &TestNamespace, clients: usize) -> Result<()> {
    scope.client_sql(CLIENT, "TRUNCATE bench_insert").await?;
    let start = format!(
        "{WRITE_PGBENCH_SCRIPT} pgbench -n -f /tmp/insert.sql -c {clients} -j 2 -T {} \"$URI\" </dev/null >/tmp/app.out 2>&1 & \
         echo $! >/tmp/app.pid",
        DRAIN_TIMEOUT.as_secs()
    );
    scope.exec(CLIENT, &["sh", "-ec", &start]).await?;
    Ok(())
}

async fn stop_application(scope: &TestNamespace) -> Result<()> {
    let stop = "kill $(cat /tmp/app.pid); cat /tmp/app.out";
    let output = scope.exec(CLIENT, &["sh", "-ec", stop]).await?;
    ensure!(!output.contains("error"), "pgbench failed: {output}");
    Ok(())
}

/// Returns the application's commits per second within `period`, a `tstzrange`.
async fn commit_rate(scope: &TestNamespace, period: &str) -> Result<f64> {
    let sql = format!(
        "SELECT (SELECT count(*) FROM bench_insert WHERE at <@ p) / extract(epoch FROM upper(p) - lower(p)) \
         FROM CAST('{period}' AS tstzrange) p"
    );
    Ok(scope.client_sql(CLIENT, &sql).await?.parse()?)
}

/// The bulk submission of one backlog.
struct Submission {
    /// By the ledger's clock.
    started_at: String,
    /// Requests per second.
    rate: f64,
}

/// Stops the worker, and submits requests under regimes with different deadlines. The queue alone
/// therefore determines the order in which they are processed.
async fn submit_backlog(
    scope: &TestNamespace,
    gateway: &GatewayEndpoint,
    subject_offset: usize,
    count: usize,
) -> Result<Submission> {
    set_worker_count(scope, 0).await?;
    let started_at = query_ledger(scope, STORE, "SELECT now()").await?;
    let rate = submit_in_bulk(gateway, subject_offset, count).await?;
    Ok(Submission { started_at, rate })
}

/// Submits erasures for the `count` data subjects after `subject_offset`. Returns the requests per
/// second.
pub(super) async fn submit_in_bulk(
    gateway: &GatewayEndpoint,
    subject_offset: usize,
    count: usize,
) -> Result<f64> {
    const REGIMES: [&str; 3] = ["us-ca-ccpa", "eu-gdpr", "kr-pipa"];
    let subjects: Vec<usize> = (subject_offset + 1..=subject_offset + count).collect();
    let start = Instant::now();
    let mut client = gateway.client();
    for chunk in subjects.chunks(1000) {
        let requests: Vec<Value> = chunk
            .iter()
            .map(|p| {
                let mut request = subjects::erasure_request(*p);
                request["regimes"] = json!([REGIMES[p % REGIMES.len()]]);
                json!({ "request": request, "idempotencyKey": format!("batch-{p}") })
            })
            .collect();
        let body = json!({ "requests": requests });
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let response = client
                .request("POST", "/v1/requests/bulk", None, Some(&body))
                .await?;
            if response.status < 300 {
                let refused = response.body["refused"].as_u64();
                ensure!(
                    refused == Some(0),
                    "some requests in the batch were rejected: {}",
                    response.body
                );
                break;
            }
            ensure!(
                [429, 503].contains(&response.status) && Instant::now() < deadline,
                "the batch was rejected: {} {}",
                response.status,
                response.body
            );
            sleep(Duration::from_secs(response.retry_after.unwrap_or(1))).await;
        }
    }
    let rate = count as f64 / start.elapsed().as_secs_f64();
    println!("{count} requests submitted: {rate:.0}/s");
    Ok(rate)
}

/// Starts a worker and waits until it has processed `count` requests. Returns the steps per second.
async fn drain(scope: &TestNamespace, count: usize) -> Result<f64> {
    let start = Instant::now();
    set_worker_count(scope, 1).await?;
    wait_for_empty_backlog(scope, DRAIN_TIMEOUT).await?;
    let secs = start.elapsed().as_secs_f64();
    let rate = (count * 2) as f64 / secs;
    println!("backlog processed in {secs:.1} s: {rate:.0} steps/s");
    Ok(rate)
}

/// Returns the fraction of steps that completed more than five seconds after a step of the same
/// target with a later deadline.
async fn out_of_order_fraction(scope: &TestNamespace, batch_start: &str) -> Result<f64> {
    let sql = format!(
            "WITH steps AS (
               SELECT c.answer_by AS deadline, (s ->> 'finished_at')::timestamptz AS finished_at, s ->> 'target' AS target
                 FROM {CLOSED_TABLE}, jsonb_array_elements(c.steps) s WHERE c.submitted_at > '{batch_start}'),
             ended AS (
               SELECT deadline, max(deadline) OVER (PARTITION BY target ORDER BY finished_at
                        RANGE BETWEEN UNBOUNDED PRECEDING AND '5 seconds' PRECEDING) AS before
                 FROM steps)
             SELECT coalesce(avg((before > deadline)::int), 0) FROM ended"
);
    Ok(query_ledger(scope, STORE, &sql).await?.parse()?)
}

/// Names the columns by position, because a baseline's schema may have another name for the last.
const CLOSED_TABLE: &str =
    "ledger.closed c (id, kind, regimes, channel, state, received_at, submitted_at)";
