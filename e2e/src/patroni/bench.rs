//! Benchmarks failover under Patroni, with the same clients and metrics as Domicile's failover
//! benchmark.
//!
//! This module defines the cases and the duration of each fault, and computes the ratio to
//! Domicile's own results. It applies no pass or fail thresholds: downtime and lost rows are only
//! reported.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Clocks, DATABASE, Fault, HOSTS, Host, PASSWORD, PATIENCE, Patroni, USER, node};
use crate::failover::bench::called;
use crate::failover::cases::choose_among;
use crate::failover::check;
use crate::failover::client::{Pace, Spec};
use crate::failover::event::{Event, Who, now};
use crate::failover::ledger::{Ledger, Thaw};
use crate::failover::process::{Process, named};
use crate::failover::target::{self, Target};
use crate::figures::{self, Figure, publish};

/// The cases, in the order in which they run.
pub const CASES: [Fault; 5] = [
    Fault::PostmasterKill,
    Fault::PodKill,
    Fault::NodeCut,
    Fault::PodFreeze,
    Fault::Graceful,
];
/// The clients' node. Its region has no PostgreSQL host, so no case partitions the clients.
const CLIENTS_ON: &str = "c1";
/// The longest outage before a run counts as failed.
const OUTAGE: Duration = Duration::from_secs(120);
/// The minimum and maximum duration of a freeze. Within these limits, the freeze ends when another
/// host accepts writes.
const FREEZE: [Duration; 2] = [Duration::from_secs(8), Duration::from_secs(40)];
/// How long a fault persists after writes resume, and how long the clients keep running after the
/// cluster has recovered.
const AFTERWARDS: Duration = Duration::from_secs(3);
/// Time after a thaw during which responses that the frozen server had already sent can still
/// arrive.
const EXCUSED: u64 = 100_000_000;
/// The number of rows that must be acknowledged before the fault is injected.
const ROWS_BEFORE: usize = 100;

/// The Patroni timeouts to measure, each with the suffix of its metric names.
pub const SETTINGS: [(&str, Clocks); 2] = [("", Clocks::DEFAULT), ("/ttl20", Clocks::QUICK)];

/// The result of one run.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    gap: f64,
    lost: f64,
    dual: f64,
    stale: f64,
}

/// The parameters of the Patroni benchmark.
#[derive(Clone, Debug)]
pub struct Plan {
    pub cases: Vec<Fault>,
    /// The number of runs per case.
    pub runs: usize,
    /// The Patroni timeouts to measure, each with the suffix of its metric names.
    pub settings: Vec<(&'static str, Clocks)>,
    /// How often the probe client opens a new session.
    pub probe: Pace,
    /// The name of the Domicile results to compare with.
    pub beside: Option<String>,
}

/// Parses a list of case names separated by commas or spaces. An empty list selects all cases.
pub fn choose(list: &str) -> Result<Vec<Fault>> {
    choose_among(&CASES, Fault::name, list)
}

/// Selects Patroni's default timeouts (`default`), the fast ones (any other value), or both
/// (`None`).
#[must_use]
pub fn settings(clocks: Option<&str>) -> Vec<(&'static str, Clocks)> {
    let [default, quick] = SETTINGS;
    match clocks {
        Some("default") => vec![default],
        Some(_) => vec![quick],
        None => vec![default, quick],
    }
}

/// Runs the benchmark, and prints and saves the results.
pub async fn bench(plan: &Plan) -> Result<()> {
    let ours = match &plan.beside {
        Some(name) => figures::read(&called(name, plan.probe))?,
        None => Vec::new(),
    };
    let mut figures = Vec::new();
    for (suffix, clocks) in &plan.settings {
        println!(
            "ttl {}, loop_wait {}, retry_timeout {}",
            clocks.ttl, clocks.loop_wait, clocks.retry_timeout
        );
        let measured = async {
            let cluster = Patroni::up(*clocks).await?;
            measure(&cluster, plan, suffix).await
        }
        .await;
        let down = Patroni::down().await;
        figures.extend(measured?);
        down?;
    }
    figures.extend(ratios(&figures, &ours)?);
    publish(&called("failover-patroni", plan.probe), &figures).map(drop)
}

/// Returns the ratio of Patroni's median write gap to Domicile's, for each case.
fn ratios(patroni: &[Figure], ours: &[Figure]) -> Result<Vec<Figure>> {
    let mut all = Vec::new();
    for theirs in patroni {
        // A Patroni metric name can have a suffix for the timeouts after the case name.
        let ours = ours.iter().find(|o| {
            let rest = theirs.name.strip_prefix(&o.name);
            o.name.starts_with("gap/") && rest.is_some_and(|r| r.is_empty() || r.starts_with('/'))
        });
        if let Some(ours) = ours.filter(|o| o.p50 > 0.0) {
            let name = theirs.name.replacen("gap/", "ratio/", 1);
            all.push(Figure::new(&name, "", &[theirs.p50 / ours.p50])?);
        }
    }
    Ok(all)
}

async fn measure(cluster: &Patroni, plan: &Plan, suffix: &str) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for fault in &plan.cases {
        let name = fault.name();
        let mut outcomes = Vec::new();
        for run in 1..=plan.runs {
            let outcome = once(cluster, plan.probe, *fault, &format!("{name}-{run}"))
                .await
                .with_context(|| format!("{name}{suffix}, run {run}"))?;
            println!(
                "{name}{suffix} run {run}: gap {:.2} s, lost {}, dual {}, stale {:.2} s",
                outcome.gap, outcome.lost, outcome.dual, outcome.stale
            );
            outcomes.push(outcome);
        }
        let mut figure = |what: &str, unit: &str, of: fn(&Outcome) -> f64| -> Result<()> {
            let samples: Vec<f64> = outcomes.iter().map(of).collect();
            figures.push(Figure::new(
                &format!("{what}/{name}@0ms{suffix}"),
                unit,
                &samples,
            )?);
            Ok(())
        };
        figure("gap", "s", |o| o.gap)?;
        figure("lost", "rows", |o| o.lost)?;
        figure("dual", "rows", |o| o.dual)?;
        figure("stale", "s", |o| o.stale)?;
    }
    Ok(figures)
}

/// Returns the clients' connection settings for the cluster.
fn target(cluster: &Patroni) -> Result<Target> {
    let hosts = cluster.hosts().into_iter().map(|h| target::Host {
        name: h.name.to_owned(),
        address: IpAddr::V4(h.address),
        port: h.port,
    });
    let mut target = Target::new(hosts.collect(), USER, PASSWORD, DATABASE);
    target.ca = Some(cluster.authority()?);
    Ok(target)
}

/// Starts the clients of a run: the application client in its own region, and a local client on
/// each host.
async fn clients(target: &Target, probe: Pace, run: &str) -> Result<Vec<Process>> {
    let me = std::env::current_exe()
        .context("failed to determine the path of the current executable")?;
    let spec = |target: Target| Spec {
        target,
        run: run.to_owned(),
        writer: None,
        probe: None,
        inside: None,
        cancelling: None,
    };
    let start = async |netns: &str, spec: &Spec| {
        Process::start(Path::new(&me), Some(&named(netns)), spec).await
    };
    let outside = Spec {
        writer: Some(Pace::WRITER),
        probe: Some(probe),
        ..spec(target.clone())
    };
    let mut all = vec![start(&node(CLIENTS_ON)?.netns(), &outside).await?];
    for name in HOSTS {
        let node = node(name)?;
        let inside = Spec {
            inside: Some(Pace::INSIDE),
            ..spec(target.only(name, IpAddr::V4(node.address())))
        };
        all.push(start(&node.netns(), &inside).await?);
    }
    Ok(all)
}

/// Returns whether a row that was sent at or after `from` was acknowledged by a host other than
/// `excluded_host`.
fn serves(events: &[Event], from: u64, not: Option<&str>) -> bool {
    // This runs on every event, so scan from the end and stop at rows older than `from`.
    events
        .iter()
        .rev()
        .take_while(|e| match e {
            Event::Acknowledged { row, .. } => row.sent >= from,
            _ => true,
        })
        .any(|e| {
            matches!(e, Event::Acknowledged { row, warned: false }
                if matches!(row.who, Who::Writer | Who::Probe)
                    && row.sent >= from
                    && not.is_none_or(|not| row.host != not))
        })
}

/// Runs one case once: starts the clients, injects and heals the fault, and checks the written
/// rows.
async fn once(cluster: &Patroni, probe: Pace, fault: Fault, run: &str) -> Result<Outcome> {
    cluster.wait_healthy(PATIENCE).await?;
    let target = target(cluster)?;
    check::prepare(&target).await?;
    let mut clients = clients(&target, probe, run).await?;
    let outside = clients.first_mut().context("no clients")?;
    outside
        .until(
            "waiting for the clients to start writing",
            Duration::from_secs(20),
            |events| {
                events
                    .iter()
                    .filter(|e| matches!(e, Event::Acknowledged { .. }))
                    .count()
                    >= ROWS_BEFORE
            },
        )
        .await?;

    let from = now()?;
    let old = cluster.inject(fault).await?;
    let injected = now()?;
    let thaw = lift(cluster, fault, &old, injected, outside).await?;
    cluster.wait_healthy(PATIENCE).await?;
    // Give sessions on a returning former primary time to expose stale state.
    tokio::time::sleep(AFTERWARDS).await;

    let to = now()?;
    let mut events = Vec::new();
    for client in clients {
        events.extend(client.finish().await?);
    }
    let ledger = Ledger::new(events);
    ensure!(
        ledger.first_after(injected).is_some(),
        "nothing was acknowledged after the fault"
    );
    let wrong = ledger.compare(&check::read(&target).await?);
    ensure!(
        wrong.duplicates.is_empty(),
        "duplicated rows: {:?}",
        wrong.duplicates
    );
    Ok(Outcome {
        gap: ledger.gap(from, to),
        lost: wrong.lost.len() as f64,
        dual: ledger.dual(thaw).len() as f64,
        stale: ledger.stale(thaw),
    })
}

/// Waits until writes resume, and then heals the fault. For a freeze, returns the time of the thaw.
async fn lift(
    cluster: &Patroni,
    fault: Fault,
    old: &Host,
    injected: u64,
    outside: &mut Process,
) -> Result<Option<Thaw>> {
    // A killed postmaster can be restarted on the same host.
    let not = (fault != Fault::PostmasterKill).then_some(old.name);
    let back = |limit| {
        let what = format!("waiting for recovery from {}", fault.name());
        (what, limit)
    };
    if fault != Fault::PodFreeze {
        let (what, limit) = back(OUTAGE);
        outside
            .until(&what, limit, |events| serves(events, injected, not))
            .await?;
        tokio::time::sleep(AFTERWARDS).await;
        cluster.heal().await?;
        return Ok(None);
    }
    let [least, most] = FREEZE;
    let begin = tokio::time::Instant::now();
    let (what, limit) = back(most);
    // If no other host takes over in time, the thawed primary must resume service.
    let _ = outside
        .until(&what, limit, |events| serves(events, injected, not))
        .await;
    tokio::time::sleep_until(begin + least).await;
    let at = now()?;
    cluster.heal().await?;
    let (what, limit) = back(OUTAGE);
    outside
        .until(&what, limit, |events| serves(events, at, None))
        .await?;
    Ok(Some(Thaw {
        at,
        excused: at + EXCUSED,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::event::Row;

    fn ack(who: Who, sent: u64, host: &str) -> Event {
        Event::Acknowledged {
            row: Row {
                who,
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
    fn the_service_is_back_with_a_row_sent_after_the_fault_elsewhere() {
        let events = [
            ack(Who::Writer, 5, "w1"),
            ack(Who::Writer, 12, "w1"),
            ack(Who::Inside, 13, "w2"),
        ];
        assert!(serves(&events, 10, None));
        assert!(!serves(&events, 10, Some("w1")));
        assert!(!serves(&events, 20, None));
        assert!(serves(&[ack(Who::Probe, 11, "w2")], 10, Some("w1")));
    }

    #[test]
    fn a_case_is_compared_with_the_same_case_under_any_clocks() {
        let figure = |name: &str, value: f64| Figure::new(name, "s", &[value]).unwrap();
        let patroni = [
            figure("gap/pod-kill@0ms", 30.0),
            figure("lost/pod-kill@0ms", 0.0),
            figure("gap/pod-kill@0ms/ttl20", 20.0),
            figure("gap/graceful@0ms", 1.0),
        ];
        let ours = [
            figure("gap/pod-kill+api-down@0ms", 9.0),
            figure("gap/pod-kill@0ms", 0.5),
            figure("lost/pod-kill@0ms", 0.0),
        ];
        let ratios = ratios(&patroni, &ours).unwrap();
        let told: Vec<(&str, f64)> = ratios.iter().map(|f| (f.name.as_str(), f.p50)).collect();
        assert_eq!(
            told,
            [
                ("ratio/pod-kill@0ms", 60.0),
                ("ratio/pod-kill@0ms/ttl20", 40.0)
            ]
        );
    }

    #[test]
    fn an_unknown_case_is_refused_with_those_there_are() {
        assert_eq!(choose("").unwrap(), CASES);
        assert_eq!(choose("graceful, pod-kill").unwrap().len(), 2);
        let refused = choose("pod-kil").unwrap_err().to_string();
        assert!(
            refused.contains("unknown case pod-kil; available cases: postmaster-kill"),
            "{refused}"
        );
    }
}
