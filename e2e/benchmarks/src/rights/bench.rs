//! Benchmarks privacy requests: submission throughput, erasure latency, backlog processing and
//! memory usage. The baseline is pgbench with an insert of the same size on the same store.
//!
//! Erasure is verified in the tables and in Redis. Completion times and the order of steps come
//! from the ledger. All measured components, including the clients, share the test bed's CPUs.

mod drain;
mod interactive;

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use domicile_test_support::bench_results::{BenchResult, format_table, merge, percentile, publish};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, wait_for};
use futures::future::try_join_all;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use serde_json::json;

use super::gateway_client::GatewayEndpoint;
use super::sessions;
use super::subjects;
use super::surge::{self, LoadProfile, SurgeStats};
use super::workflow::{pin_workers, query_ledger, wait_for_workflow_condition, workflows};
use crate::failover::session::{Connector, Session};
use crate::failover::store;

const NAMESPACE: &str = "bench-rights";
const STORE: &str = "consumers";
const REGION: &str = "us-west";
const CLIENT: &str = "app";
/// A shell command that writes the pgbench script to /tmp/insert.sql.
const WRITE_PGBENCH_SCRIPT: &str = "echo \"insert into bench_insert (payload) values (decode(repeat(md5(random()::text), 16), 'hex'));\" \
                      >/tmp/insert.sql;";

/// The cases of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Case {
    /// Latency of sequential requests, from acceptance until the data is gone.
    Absent,
    /// Throughput of many clients that submit single requests, compared with pgbench.
    Accept,
    /// Latency while traffic quadruples and the primary is killed.
    Surge,
    /// Throughput, memory usage and the application's commit rate while a backlog is processed.
    Drain,
    /// The part of `drain` without the application, which takes a fraction of the time.
    DrainIdle,
    /// Latency of API calls, the desk and commits during bulk submissions and their processing.
    Interactive,
}

/// The parameters of the privacy request benchmark.
#[derive(Clone, Debug)]
pub struct RightsBenchOptions {
    /// The cases to run. If empty, all cases run.
    pub cases: Vec<Case>,
    /// The number of measurements of each rate. The latency case follows 200 requests per run.
    pub runs: usize,
    /// The number of requests in the bulk submission.
    pub batch: usize,
    /// The duration of one rate measurement.
    pub seconds: u64,
    /// The number of concurrent connections that submit requests.
    pub clients: usize,
    /// The request rate per second before the traffic quadruples.
    pub surge_base_rate: f64,
}

impl RightsBenchOptions {
    fn includes_all(&self) -> bool {
        self.cases.is_empty()
    }

    fn includes(&self, case: Case) -> bool {
        self.includes_all() || self.cases.contains(&case)
    }
}

/// Runs the benchmark, and prints and saves the results. Fails if a request is lost or is closed
/// without evidence.
pub async fn bench(plan: RightsBenchOptions) -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace(NAMESPACE).await?;
    let measured = measure(&scope, &plan).await;
    let removed = scope.remove().await;
    let measured = measured?;
    if plan.includes_all() {
        publish("rights", &measured)?;
    } else {
        // Print the new results first, because they are merged with those of other runs and
        // possibly other builds.
        print!("{}", format_table(&measured));
        println!("merged with the results of earlier runs:");
        merge(Path::new("target/figures/rights.json"), &measured)?;
    }
    removed
}

async fn measure(scope: &TestNamespace, plan: &RightsBenchOptions) -> Result<Vec<BenchResult>> {
    let manifest = scope.store_manifest(STORE, &[("us-west", 2), ("us-east", 1)], |m| {
        m["spec"]["durability"] = "Required".into();
        m["spec"]["storage"]["size"] = "8Gi".into();
        m["spec"]["postgres"]["parameters"]["shared_buffers"] = "256MB".into();
    });
    scope.apply(&manifest).await?;
    sessions::start(scope, "us-west-2").await?;
    scope.wait_for_ready(STORE).await?;
    scope.start_client(CLIENT, "us-west-2", STORE).await?;
    // The first data subjects are for the latency case, and the rest are for the two backlogs.
    let latency_subjects = plan.runs * 200;
    let subject_count = latency_subjects + 2 * plan.batch;
    subjects::populate(scope, CLIENT, subject_count).await?;
    let table = "CREATE TABLE IF NOT EXISTS bench_insert (id bigserial PRIMARY KEY, payload bytea, at timestamptz DEFAULT now())";
    scope.client_sql(CLIENT, table).await?;
    set_worker_count(scope, 1).await?;
    let gateway = GatewayEndpoint::for_workflow(scope, STORE).await?;

    let mut metrics = Vec::new();
    if plan.includes(Case::Absent) {
        metrics.extend(measure_erasure_latency(scope, &gateway, 1..=latency_subjects).await?);
    }
    if plan.includes(Case::Accept) {
        set_worker_count(scope, 0).await?;
        metrics.extend(measure_accept_rate(&gateway, plan).await?);
        metrics.push(measure_pgbench_rate(scope, plan).await?);
        set_worker_count(scope, 1).await?;
    }
    wait_for_empty_backlog(scope, Duration::from_secs(600)).await?;
    if plan.includes(Case::Surge) {
        force_checkpoint(scope).await?;
        metrics.extend(measure_surge(scope, &gateway, plan).await?);
    }
    if plan.includes(Case::Drain) {
        let drained = Box::pin(drain::measure(scope, &gateway, latency_subjects, plan)).await?;
        // A gateway's peak memory is meaningful only if it has also served the other cases.
        let is_meaningful = |f: &BenchResult| plan.includes_all() || !f.name.starts_with("memory/");
        metrics.extend(drained.into_iter().filter(is_meaningful));
    } else if plan.includes(Case::DrainIdle) {
        let drained = drain::measure_idle(scope, &gateway, latency_subjects, plan.batch);
        metrics.push(Box::pin(drained).await?);
    }
    if plan.includes(Case::Interactive) {
        metrics.extend(Box::pin(interactive::measure(scope, &gateway, plan)).await?);
    }
    metrics.extend(verify_evidence(scope).await?);
    // The ledger is deleted with the namespace. If the operator's last read had open requests, the
    // workflow would then keep its finalizer.
    let reported = wait_for(workflows(scope), STORE, |workflow| {
        workflow.data["status"]["backlog"]["open"] == 0
    });
    tokio::time::timeout(DEFAULT_TIMEOUT, reported)
        .await
        .context("the workflow's status still reports open requests")??;
    Ok(metrics)
}

/// Applies the workflow and waits until it has exactly `count` workers.
///
/// The Redis keys are listed without wildcards, as the manual recommends for large databases,
/// because a pattern requires a scan of all keys.
async fn set_worker_count(scope: &TestNamespace, count: usize) -> Result<()> {
    let mut workflow = subjects::workflow_manifest(&scope.namespace, STORE, POLICY, REGION);
    workflow["spec"]["targets"][1]["redis"]["keys"] =
        json!(["session:{customerId}:web", "session:{customerId}:app"]);
    workflow["spec"]["workers"]["pools"][0]["min"] = json!(count);
    workflow["spec"]["workers"]["pools"][0]["max"] = json!(count.max(2));
    // Keep the number of workers fixed, even under a backlog.
    workflow["spec"]["workers"]["scaling"] = json!("Recommend");
    scope.apply(&workflow).await?;
    let deployment = format!("{STORE}-rights-worker-{REGION}");
    let created = wait_for(scope.api::<Deployment>(), &deployment, |_| true);
    tokio::time::timeout(DEFAULT_TIMEOUT, created)
        .await
        .context("the worker Deployment was not created")??;
    pin_workers(scope, STORE, REGION, count).await?;
    wait_for_workflow_condition(scope, STORE, "Ready", "True").await?;
    let selector = ListParams::default().labels(&format!(
        "domicile.dev/workflow={STORE},app.kubernetes.io/component=worker"
    ));
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    while scope.api::<Pod>().list(&selector).await?.items.len() != count {
        ensure!(
            Instant::now() < deadline,
            "timed out waiting for {count} workers"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Forces a checkpoint on the primary and a restartpoint on each standby, so that WAL segments are
/// recycled as in a store that has run for longer than the five-minute checkpoint interval.
///
/// In a new store, every 4 MiB of WAL needs a new segment. The primary and both standbys zero-fill
/// it at the same time, here on one disk, and every commit waits for that.
async fn force_checkpoint(scope: &TestNamespace) -> Result<()> {
    const REDO_LSN_SQL: &str = "SELECT redo_lsn FROM pg_control_checkpoint()";
    let primary = scope.primary(STORE).await?;
    scope.sql(&primary, "postgres", "CHECKPOINT").await?;
    let redo_lsn = scope.sql(&primary, "postgres", REDO_LSN_SQL).await?;
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    for name in scope.owned_names::<Pod>(STORE).await? {
        // A standby reaches this LSN only after it has replayed the primary's checkpoint.
        while scope.sql(&name, "postgres", REDO_LSN_SQL).await? != redo_lsn {
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for a restartpoint on {name}"
            );
            scope.sql(&name, "postgres", "CHECKPOINT").await?;
        }
    }
    Ok(())
}

/// Measures latency while traffic quadruples within a minute and the primary's pod is killed.
async fn measure_surge(
    scope: &TestNamespace,
    gateway: &GatewayEndpoint,
    plan: &RightsBenchOptions,
) -> Result<Vec<BenchResult>> {
    let mut load = LoadProfile::quadrupled(plan.surge_base_rate);
    let pgbench_p99 = measure_pgbench_p99(scope, load).await?;
    load.latency_floor = load.latency_floor.max(pgbench_p99);
    let outcome =
        surge::run_with_failover(scope, STORE, gateway, load, "surge", |n| 2_000_000_000 + n)
            .await?;
    surge::verify_none_lost(scope, STORE, &outcome.samples).await?;
    let SurgeStats {
        window_p99s,
        baseline_p99,
        worst_p99,
        recovery_secs,
        throttled_requests,
        ..
    } = outcome.stats;
    println!(
        "surge from {:.0} to {:.0}/s with the primary killed: p99 {baseline_p99:.4} s before, {worst_p99:.4} s at worst, recovered after {recovery_secs:?} s; \
         {throttled_requests} of {} requests were asked to retry",
        load.rates.0,
        load.rates.1,
        outcome.samples.len()
    );
    println!(
        "p99 latency per 5 s window (ms): {}",
        surge::format_millis(&window_p99s)
    );
    wait_for_empty_backlog(scope, Duration::from_secs(600)).await?;
    let mut metrics = vec![
        BenchResult::new("surge/p99/pgbench", "s", &[pgbench_p99])?,
        BenchResult::new("surge/p99/limit", "s", &[load.latency_limit(baseline_p99)])?,
        BenchResult::new("surge/p99/before", "s", &[baseline_p99])?,
        BenchResult::new("surge/p99/worst", "s", &[worst_p99])?,
        BenchResult::new(
            "surge/told-to-come-again",
            "requests",
            &[throttled_requests as f64],
        )?,
    ];
    match recovery_secs {
        Some(recovery_secs) => metrics.push(BenchResult::new("surge/back", "s", &[recovery_secs])?),
        None => println!(
            "latency had NOT recovered when the load ended, so the surge/back row is omitted"
        ),
    }
    Ok(metrics)
}

/// Submits requests one at a time to an idle system. Measures the time until each is accepted, and
/// from then until its row and keys are gone.
async fn measure_erasure_latency(
    scope: &TestNamespace,
    gateway: &GatewayEndpoint,
    customers: RangeInclusive<usize>,
) -> Result<Vec<BenchResult>> {
    let target = store::app_target(scope, STORE).await?;
    let connector = Connector::new(target)?;
    let session = connect_to_primary(&connector).await?;
    let mut redis = sessions::RedisConnection::open(scope).await?;
    let mut client = gateway.client();
    let (mut accept_latencies, mut erasure_latencies) = (Vec::new(), Vec::new());
    for subject in customers {
        let start = Instant::now();
        let key = format!("followed-{subject}");
        client
            .submit(
                &key,
                &subjects::erasure_request(subject),
                Duration::from_secs(30),
            )
            .await?;
        let submitted_at = Instant::now();
        accept_latencies.push((submitted_at - start).as_secs_f64());
        let sql = format!("SELECT 1 FROM customer WHERE id = {subject}");
        while !session.query_rows(&sql).await?.is_empty() || redis.has_session(subject).await? {
            ensure!(
                submitted_at.elapsed() < Duration::from_secs(30),
                "data subject {subject} has not been erased"
            );
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        erasure_latencies.push(submitted_at.elapsed().as_secs_f64());
    }
    Ok(vec![
        BenchResult::new("accept/latency/idle", "s", &accept_latencies)?,
        BenchResult::new(
            "accept/latency/idle/p99",
            "s",
            &[percentile(&accept_latencies, 99)?],
        )?,
        BenchResult::new("absent/latency", "s", &erasure_latencies)?,
        BenchResult::new(
            "absent/latency/p99",
            "s",
            &[percentile(&erasure_latencies, 99)?],
        )?,
    ])
}

async fn connect_to_primary(connector: &Connector) -> Result<Session> {
    for host in &connector.target().hosts {
        if let Ok((session, identity)) = connector.connect_with_role(host).await
            && identity.writable_timeline().is_some()
        {
            return Ok(session);
        }
    }
    anyhow::bail!("no instance accepts writes")
}

/// Measures the submission throughput of many closed-loop clients. The requests match no data and
/// no worker runs, so only the cost of accepting them is measured.
async fn measure_accept_rate(
    gateway: &GatewayEndpoint,
    plan: &RightsBenchOptions,
) -> Result<Vec<BenchResult>> {
    let (mut rates, mut latencies) = (Vec::new(), Vec::new());
    for run in 0..plan.runs {
        let duration = Duration::from_secs(plan.seconds);
        let start = Instant::now();
        let clients = (0..plan.clients).map(|client_index| async move {
            let mut client = gateway.client();
            let mut client_latencies = Vec::new();
            let mut sequence = 0usize;
            while start.elapsed() < duration {
                let subject = 1_000_000_000 + ((run * 1000 + client_index) << 24) + sequence;
                let request_start = Instant::now();
                client
                    .submit(
                        &format!("accept-{subject}"),
                        &subjects::erasure_request(subject),
                        Duration::from_secs(30),
                    )
                    .await?;
                client_latencies.push(request_start.elapsed().as_secs_f64());
                sequence += 1;
            }
            anyhow::Ok(client_latencies)
        });
        let run_latencies: Vec<f64> = try_join_all(clients).await?.concat();
        let rate = run_latencies.len() as f64 / start.elapsed().as_secs_f64();
        println!(
            "accept run {}: {rate:.0}/s with {} clients",
            run + 1,
            plan.clients
        );
        rates.push(rate);
        latencies.extend(run_latencies);
    }
    Ok(vec![
        BenchResult::new("accept/rate", "1/s", &rates)?,
        BenchResult::new("accept/latency", "s", &latencies)?,
        BenchResult::new("accept/latency/p99", "s", &[percentile(&latencies, 99)?])?,
    ])
}

/// Runs pgbench at the surge's peak rate, with no requests and no fault. Returns the worst p99
/// latency in seconds, over the same windows as [`surge::analyze`]. Latency that the host causes by
/// itself must not count as an effect of the surge.
async fn measure_pgbench_p99(scope: &TestNamespace, load: LoadProfile) -> Result<f64> {
    let [.., peak_duration] = load.phases;
    let script = format!(
        "{WRITE_PGBENCH_SCRIPT} rm -f /tmp/steady.*; pgbench -n -f /tmp/insert.sql -c 32 -j 2 -T {} --rate {} -l --log-prefix /tmp/steady \"$URI\" \
         >/tmp/steady.out; cat /tmp/steady.[0-9]*",
        peak_duration.as_secs(),
        load.rates.1
    );
    let output = scope.exec(CLIENT, &["sh", "-ec", &script]).await?;
    // The log's columns are client, transaction, latency from the scheduled start in microseconds,
    // script, and the completion time in seconds and microseconds.
    let parse_line = |line: &str| -> Option<(Duration, f64)> {
        let mut fields = line.split(' ').skip(2);
        let latency_micros: f64 = fields.next()?.parse().ok()?;
        let second: f64 = fields.nth(1)?.parse().ok()?;
        let micros: f64 = fields.next()?.parse().ok()?;
        let due = Duration::try_from_secs_f64(second + (micros - latency_micros) / 1e6).ok()?;
        Some((due, latency_micros / 1e6))
    };
    let samples: Option<Vec<(Duration, f64)>> = output.lines().map(parse_line).collect();
    let samples =
        samples.with_context(|| format!("failed to parse the pgbench log: {output:.200}"))?;
    let times = || samples.iter().map(|s| s.0);
    let (Some(first), Some(last)) = (times().min(), times().max()) else {
        bail!("pgbench ran no transactions");
    };
    let windows = surge::p99_by_window(&samples, first, last);
    let windows: Vec<f64> = windows.iter().map(|w| w.1).collect();
    ensure!(
        !windows.is_empty(),
        "the pgbench run was too short to measure"
    );
    println!(
        "pgbench at {:.0}/s, p99 latency per 5 s window (ms): {}",
        load.rates.1,
        surge::format_millis(&windows)
    );
    Ok(windows.iter().copied().fold(0.0, f64::max))
}

/// Measures pgbench's insert rate on the same store, with the same number of clients and a row of
/// about a request's size.
async fn measure_pgbench_rate(
    scope: &TestNamespace,
    plan: &RightsBenchOptions,
) -> Result<BenchResult> {
    let mut rates = Vec::new();
    for run in 1..=plan.runs {
        let script = format!(
            "{WRITE_PGBENCH_SCRIPT} exec pgbench -n -f /tmp/insert.sql -c {} -j 2 -T {} \"$URI\"",
            plan.clients, plan.seconds
        );
        let output = scope.exec(CLIENT, &["sh", "-ec", &script]).await?;
        let rate: f64 = output
            .lines()
            .find_map(|l| l.strip_prefix("tps = "))
            .and_then(|rest| rest.split(' ').next())
            .with_context(|| format!("no transaction rate found in the pgbench output: {output}"))?
            .parse()?;
        println!(
            "pgbench run {run}: {rate:.0}/s with {} clients",
            plan.clients
        );
        rates.push(rate);
    }
    BenchResult::new("pgbench/rate", "1/s", &rates)
}

/// Waits until the ledger has no open requests.
async fn wait_for_empty_backlog(scope: &TestNamespace, timeout: Duration) -> Result<()> {
    // The server polls, because starting psql for each poll would take CPU from the measurement.
    // The commit releases the snapshot, which would hold back vacuum.
    const WAIT_SQL: &str = "DO $$ BEGIN FOR i IN 1..25 LOOP \
        IF (SELECT min(deadline) FROM ledger.request WHERE state = 'open') IS NULL AND NOT EXISTS (SELECT FROM ledger.request) \
        THEN RETURN; END IF; PERFORM pg_sleep(0.2); COMMIT; END LOOP; RAISE 'the backlog is not empty'; END $$";
    let deadline = Instant::now() + timeout;
    while let Err(error) = query_ledger(scope, STORE, WAIT_SQL).await {
        ensure!(
            Instant::now() < deadline,
            "requests are still open after {timeout:?}: {error:#}"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Fails if the ledger has a request that was closed without evidence. Otherwise returns that
/// count, zero, as a metric.
async fn verify_evidence(scope: &TestNamespace) -> Result<Vec<BenchResult>> {
    let unproven: f64 = query_ledger(
        scope,
        STORE,
        "SELECT count(*) FROM ledger.closed c WHERE c.state = 'closed' AND EXISTS (
            SELECT FROM jsonb_array_elements(c.steps) s WHERE s -> 'outcome' IS NULL OR s -> 'evidence' IS NULL)",
    )
    .await?
    .parse()?;
    ensure!(
        unproven == 0.0,
        "{unproven} requests were closed without evidence"
    );
    Ok(vec![BenchResult::new("unproven", "", &[unproven])?])
}
