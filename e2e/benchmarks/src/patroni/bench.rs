//! Benchmarks failover under Patroni, with the same clients and metrics as Domicile's failover
//! benchmark.
//!
//! This module defines the cases and the duration of each fault, and computes the ratio to
//! Domicile's own results. It applies no pass or fail thresholds: downtime and lost rows are only
//! reported.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::bench_results::{self, BenchResult, publish};

use super::{
    DATABASE, Fault, HEALTHY_TIMEOUT, HOSTS, Host, PASSWORD, Patroni, PatroniTimeouts, USER,
    find_node,
};
use crate::failover::bench::results_name;
use crate::failover::cases::select_cases;
use crate::failover::client::{ClientSpec, ClientTiming};
use crate::failover::event::{ClientEvent, ClientKind, monotonic_nanos};
use crate::failover::history::{CommitHistory, Thaw};
use crate::failover::process::{ClientProcess, named_netns_path};
use crate::failover::table;
use crate::failover::target::{self, ConnectionTarget};

/// The cases, in the order in which they run.
pub const CASES: [Fault; 6] = [
    Fault::PostmasterKill,
    Fault::PodKill,
    Fault::PodDelete,
    Fault::NodePartition,
    Fault::PodFreeze,
    Fault::Switchover,
];
/// The clients' node. Its region has no PostgreSQL host, so no case partitions the clients.
const CLIENT_NODE: &str = "c1";
/// The longest outage before a run counts as failed.
const MAX_OUTAGE: Duration = Duration::from_secs(120);
/// The minimum and maximum duration of a freeze. Within these limits, the freeze ends when another
/// host accepts writes.
const FREEZE_DURATION_RANGE: [Duration; 2] = [Duration::from_secs(8), Duration::from_secs(40)];
/// How long a fault persists after writes resume, and how long the clients keep running after the
/// cluster has recovered.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(3);
/// Time after a thaw during which responses that the frozen server had already sent can still
/// arrive.
const THAW_GRACE_NANOS: u64 = 100_000_000;
/// The number of rows that must be acknowledged before the fault is injected.
const WARMUP_ROWS: usize = 100;

/// The Patroni timeouts to measure, each with the suffix of its metric names.
pub const SETTINGS: [(&str, PatroniTimeouts); 2] = [
    ("", PatroniTimeouts::DEFAULT),
    ("/ttl20", PatroniTimeouts::FAST),
];

/// The result of one run.
#[derive(Clone, Copy, Debug)]
struct RunResult {
    gap: f64,
    lost: f64,
    dual: f64,
    stale: f64,
}

/// The parameters of the Patroni benchmark.
#[derive(Clone, Debug)]
pub struct PatroniBenchOptions {
    /// The folder of `patroni` and `patronictl`.
    pub programs: PathBuf,
    pub cases: Vec<Fault>,
    /// The number of runs per case.
    pub runs: usize,
    /// The Patroni timeouts to measure, each with the suffix of its metric names.
    pub settings: Vec<(&'static str, PatroniTimeouts)>,
    /// How often the probe client opens a new session.
    pub probe: ClientTiming,
    /// The name of the Domicile results to compare with.
    pub compare_with: Option<String>,
}

/// Parses a list of case names separated by commas or spaces. An empty list selects all cases.
pub fn parse_cases(list: &str) -> Result<Vec<Fault>> {
    select_cases(&CASES, Fault::name, list)
}

/// Selects Patroni's default timeouts (`default`), the fast ones (any other value), or both
/// (`None`).
#[must_use]
pub fn select_settings(selection: Option<&str>) -> Vec<(&'static str, PatroniTimeouts)> {
    let [default, fast] = SETTINGS;
    match selection {
        Some("default") => vec![default],
        Some(_) => vec![fast],
        None => vec![default, fast],
    }
}

/// Runs the benchmark, and prints and saves the results.
pub async fn bench(plan: &PatroniBenchOptions) -> Result<()> {
    let domicile = match &plan.compare_with {
        Some(name) => bench_results::read(&results_name(name, plan.probe))?,
        None => Vec::new(),
    };
    let mut metrics = Vec::new();
    for (suffix, timeouts) in &plan.settings {
        println!(
            "ttl {}, loop_wait {}, retry_timeout {}",
            timeouts.ttl, timeouts.loop_wait, timeouts.retry_timeout
        );
        let measured = async {
            let cluster = Patroni::up(&plan.programs, *timeouts).await?;
            measure(&cluster, plan, suffix).await
        }
        .await;
        let teardown = Patroni::down().await;
        metrics.extend(measured?);
        teardown?;
    }
    metrics.extend(ratios(&metrics, &domicile)?);
    publish(&results_name("failover-patroni", plan.probe), &metrics).map(drop)
}

/// Returns the ratio of Patroni's median write gap to Domicile's, for each case.
fn ratios(patroni: &[BenchResult], domicile: &[BenchResult]) -> Result<Vec<BenchResult>> {
    let mut ratios = Vec::new();
    for patroni_metric in patroni {
        // A Patroni metric name can have a suffix for the timeouts after the case name.
        let domicile = domicile.iter().find(|o| {
            let rest = patroni_metric.name.strip_prefix(&o.name);
            o.name.starts_with("gap/") && rest.is_some_and(|r| r.is_empty() || r.starts_with('/'))
        });
        if let Some(domicile) = domicile.filter(|o| o.p50 > 0.0) {
            let name = patroni_metric.name.replacen("gap/", "ratio/", 1);
            ratios.push(BenchResult::new(
                &name,
                "",
                &[patroni_metric.p50 / domicile.p50],
            )?);
        }
    }
    Ok(ratios)
}

async fn measure(
    cluster: &Patroni,
    plan: &PatroniBenchOptions,
    suffix: &str,
) -> Result<Vec<BenchResult>> {
    let mut metrics = Vec::new();
    for fault in &plan.cases {
        let name = fault.name();
        let mut outcomes = Vec::new();
        for run in 1..=plan.runs {
            let outcome = run_case(cluster, plan.probe, *fault, &format!("{name}-{run}"))
                .await
                .with_context(|| format!("{name}{suffix}, run {run}"))?;
            println!(
                "{name}{suffix} run {run}: gap {:.2} s, lost {}, dual {}, stale {:.2} s",
                outcome.gap, outcome.lost, outcome.dual, outcome.stale
            );
            outcomes.push(outcome);
        }
        let mut add_metric =
            |prefix: &str, unit: &str, value_of: fn(&RunResult) -> f64| -> Result<()> {
                let samples: Vec<f64> = outcomes.iter().map(value_of).collect();
                metrics.push(BenchResult::new(
                    &format!("{prefix}/{name}@0ms{suffix}"),
                    unit,
                    &samples,
                )?);
                Ok(())
            };
        add_metric("gap", "s", |o| o.gap)?;
        add_metric("lost", "rows", |o| o.lost)?;
        add_metric("dual", "rows", |o| o.dual)?;
        add_metric("stale", "s", |o| o.stale)?;
    }
    Ok(metrics)
}

/// Returns the clients' connection settings for the cluster.
fn client_target(cluster: &Patroni) -> Result<ConnectionTarget> {
    let hosts = cluster.hosts().into_iter().map(|h| target::Host {
        name: h.name.to_owned(),
        address: IpAddr::V4(h.address),
        port: h.port,
    });
    let mut target = ConnectionTarget::new(hosts.collect(), USER, PASSWORD, DATABASE);
    target.ca = Some(cluster.ca_certificate()?);
    Ok(target)
}

/// Starts the clients of a run: the application client in its own region, and a local client on
/// each host.
async fn start_clients(
    target: &ConnectionTarget,
    probe: ClientTiming,
    run: &str,
) -> Result<Vec<ClientProcess>> {
    let executable = std::env::current_exe()
        .context("failed to determine the path of the current executable")?;
    let spec = |target: ConnectionTarget| ClientSpec {
        target,
        run: run.to_owned(),
        writer: None,
        probe: None,
        inside: None,
        cancelling: None,
    };
    let start = async |netns: &str, spec: &ClientSpec| {
        ClientProcess::start(Path::new(&executable), Some(&named_netns_path(netns)), spec).await
    };
    let app_spec = ClientSpec {
        writer: Some(ClientTiming::WRITER),
        probe: Some(probe),
        ..spec(target.clone())
    };
    let mut clients = vec![start(&find_node(CLIENT_NODE)?.netns(), &app_spec).await?];
    for name in HOSTS {
        let node = find_node(name)?;
        let local_spec = ClientSpec {
            inside: Some(ClientTiming::INSIDE),
            ..spec(target.with_single_host(name, IpAddr::V4(node.address())))
        };
        clients.push(start(&node.netns(), &local_spec).await?);
    }
    Ok(clients)
}

/// Returns whether a row that was sent at or after `from` was acknowledged by a host other than
/// `excluded_host`.
fn has_acknowledged_write(events: &[ClientEvent], from: u64, excluded_host: Option<&str>) -> bool {
    // This runs on every event, so scan from the end and stop at rows older than `from`.
    events
        .iter()
        .rev()
        .take_while(|e| match e {
            ClientEvent::Acknowledged { row, .. } => row.sent >= from,
            _ => true,
        })
        .any(|e| {
            matches!(e, ClientEvent::Acknowledged { row, warned: false }
                if matches!(row.client, ClientKind::Writer | ClientKind::Probe)
                    && row.sent >= from
                    && excluded_host.is_none_or(|excluded_host| row.host != excluded_host))
        })
}

/// Runs one case once: starts the clients, injects and heals the fault, and checks the written
/// rows.
async fn run_case(
    cluster: &Patroni,
    probe: ClientTiming,
    fault: Fault,
    run: &str,
) -> Result<RunResult> {
    cluster.wait_for_healthy(HEALTHY_TIMEOUT).await?;
    let target = client_target(cluster)?;
    table::prepare(&target).await?;
    let mut clients = start_clients(&target, probe, run).await?;
    let app_client = clients.first_mut().context("no clients")?;
    app_client
        .wait_until(
            "waiting for the clients to start writing",
            Duration::from_secs(20),
            |events| {
                events
                    .iter()
                    .filter(|e| matches!(e, ClientEvent::Acknowledged { .. }))
                    .count()
                    >= WARMUP_ROWS
            },
        )
        .await?;

    let from = monotonic_nanos()?;
    let old_primary = cluster.inject(fault).await?;
    let injected = monotonic_nanos()?;
    let thaw = heal_after_recovery(cluster, fault, &old_primary, injected, app_client).await?;
    cluster.wait_for_healthy(HEALTHY_TIMEOUT).await?;
    // Give sessions on a returning former primary time to expose stale state.
    tokio::time::sleep(OBSERVATION_PERIOD).await;

    let to = monotonic_nanos()?;
    let mut events = Vec::new();
    for client in clients {
        events.extend(client.finish().await?);
    }
    let ledger = CommitHistory::new(events);
    ensure!(
        ledger.time_to_next_commit(injected).is_some(),
        "nothing was acknowledged after the fault"
    );
    let discrepancies = ledger.find_anomalies(&table::read_row_counts(&target).await?);
    ensure!(
        discrepancies.duplicates.is_empty(),
        "duplicated rows: {:?}",
        discrepancies.duplicates
    );
    Ok(RunResult {
        gap: ledger.gap(from, to),
        lost: discrepancies.lost.len() as f64,
        dual: ledger.split_brain_commits(thaw).len() as f64,
        stale: ledger.stale_read_window(thaw),
    })
}

/// Waits until writes resume, and then heals the fault. For a freeze, returns the time of the thaw.
async fn heal_after_recovery(
    cluster: &Patroni,
    fault: Fault,
    old_primary: &Host,
    injected: u64,
    app_client: &mut ClientProcess,
) -> Result<Option<Thaw>> {
    // A restarted host can resume as the primary.
    let restarts = matches!(
        fault,
        Fault::PostmasterKill | Fault::PodKill | Fault::PodDelete
    );
    let excluded_host = (!restarts).then_some(old_primary.name);
    let recovery_wait = |timeout| {
        let description = format!("waiting for recovery from {}", fault.name());
        (description, timeout)
    };
    if fault != Fault::PodFreeze {
        let (description, timeout) = recovery_wait(MAX_OUTAGE);
        app_client
            .wait_until(&description, timeout, |events| {
                has_acknowledged_write(events, injected, excluded_host)
            })
            .await?;
        tokio::time::sleep(OBSERVATION_PERIOD).await;
        cluster.heal().await?;
        return Ok(None);
    }
    let [min_freeze, max_freeze] = FREEZE_DURATION_RANGE;
    let start = tokio::time::Instant::now();
    let (description, timeout) = recovery_wait(max_freeze);
    // If no other host takes over in time, the thawed primary must resume service.
    let _ = app_client
        .wait_until(&description, timeout, |events| {
            has_acknowledged_write(events, injected, excluded_host)
        })
        .await;
    tokio::time::sleep_until(start + min_freeze).await;
    let thawed_at = monotonic_nanos()?;
    cluster.heal().await?;
    let (description, timeout) = recovery_wait(MAX_OUTAGE);
    app_client
        .wait_until(&description, timeout, |events| {
            has_acknowledged_write(events, thawed_at, None)
        })
        .await?;
    Ok(Some(Thaw {
        at: thawed_at,
        tolerated_until: thawed_at + THAW_GRACE_NANOS,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::event::SentRow;

    fn ack(client: ClientKind, sent: u64, host: &str) -> ClientEvent {
        ClientEvent::Acknowledged {
            row: SentRow {
                client,
                writer: "w".into(),
                seq: sent,
                sent,
                at: sent + 1,
                host: host.into(),
                timeline: 1,
            },
            warned: false,
        }
    }

    #[test]
    fn recovery_requires_write_after_fault_on_another_host() {
        let events = [
            ack(ClientKind::Writer, 5, "w1"),
            ack(ClientKind::Writer, 12, "w1"),
            ack(ClientKind::Inside, 13, "w2"),
        ];
        assert!(has_acknowledged_write(&events, 10, None));
        assert!(!has_acknowledged_write(&events, 10, Some("w1")));
        assert!(!has_acknowledged_write(&events, 20, None));
        assert!(has_acknowledged_write(
            &[ack(ClientKind::Probe, 11, "w2")],
            10,
            Some("w1")
        ));
    }

    #[test]
    fn ratios_match_cases_regardless_of_timeout_suffix() {
        let metric = |name: &str, value: f64| BenchResult::new(name, "s", &[value]).unwrap();
        let patroni = [
            metric("gap/pod-kill@0ms", 30.0),
            metric("lost/pod-kill@0ms", 0.0),
            metric("gap/pod-kill@0ms/ttl20", 20.0),
            metric("gap/graceful@0ms", 1.0),
        ];
        let domicile = [
            metric("gap/pod-kill+api-down@0ms", 9.0),
            metric("gap/pod-kill@0ms", 0.5),
            metric("lost/pod-kill@0ms", 0.0),
        ];
        let ratios = ratios(&patroni, &domicile).unwrap();
        let actual: Vec<(&str, f64)> = ratios.iter().map(|f| (f.name.as_str(), f.p50)).collect();
        assert_eq!(
            actual,
            [
                ("ratio/pod-kill@0ms", 60.0),
                ("ratio/pod-kill@0ms/ttl20", 40.0)
            ]
        );
    }

    #[test]
    fn unknown_case_error_lists_available_cases() {
        assert_eq!(parse_cases("").unwrap(), CASES);
        assert_eq!(
            parse_cases("graceful:promote, pod-kill:kill")
                .unwrap()
                .len(),
            2
        );
        let error = parse_cases("pod-kil").unwrap_err().to_string();
        assert!(
            error.contains("unknown case pod-kil; available cases: postmaster-kill"),
            "{error}"
        );
    }
}
