//! Executes one run of a failover case: starts the clients on a healthy store, injects and removes
//! the fault, waits for recovery, and evaluates the events.
//!
//! All faults are removed before a run returns, even if it fails.

mod fault;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use domicile_test_support::harness::TestNamespace;
use domicile_testbed::testbed::TestBed;
use domicile_testbed::topology::Node;
use tokio::time::{sleep, timeout};

use super::cases::{FailoverCase, FailoverExpectation, FaultKind};
use super::client::{ClientSpec, ClientTiming};
use super::event::{ClientEvent, ClientKind, monotonic_nanos, seconds_between};
use super::history::{CommitHistory, Thaw};
use super::inject::{self, TargetPod};
use super::libpq::LibpqClients;
use super::process::{ClientProcess, named_netns_path};
use super::sample::FailoverSample;
use super::store::{self, StoreSnapshot, fetch_instance_status, wait_for_healthy};
use super::table;
use super::target::ConnectionTarget;
use super::watch::{StatusWatch, term_violations};

/// How long the clients run before the fault.
const WARMUP: Duration = Duration::from_secs(1);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the affected instances may take to rejoin.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the clients keep running after recovery.
const COOLDOWN: Duration = Duration::from_secs(1);
/// A run waits for this many commits even on a slow machine, because fewer would prove little.
const MIN_COMMITS: usize = 100;
/// Flapping may cause at most one failover per this many seconds.
const SECONDS_PER_FAILOVER: u64 = 6;

/// A store on the test bed, and the client settings for benchmark runs against it.
#[derive(Clone, Debug)]
pub struct StoreFixture {
    pub testbed: TestBed,
    /// The store's namespace.
    pub scope: TestNamespace,
    /// The store's name.
    pub store: String,
    /// Path of the `bench` binary, which also runs the clients.
    pub binary: PathBuf,
    /// Interval and timeout of the probe connections.
    pub probe: ClientTiming,
}

/// The state of one run.
struct FailoverRun<'a> {
    fixture: &'a StoreFixture,
    case: FailoverCase,
    number: usize,
    initial_status: StoreSnapshot,
    primary: TargetPod,
    standbys: Vec<TargetPod>,
    operator_replicas: i32,
}

/// When the fault began and ended, in monotonic nanoseconds.
struct FaultWindow {
    begin: u64,
    /// When removal of the fault began. From then on, restarting the API server or the operator
    /// adds load of its own.
    removal_begin: u64,
    end: u64,
    thaw: Option<Thaw>,
}

impl StoreFixture {
    /// Removes all faults that a run may have injected: heals partitions, thaws pods, starts the
    /// API server and scales the operator back up.
    pub async fn remove_faults(&self, operator_replicas: i32) -> Result<()> {
        self.testbed.heal_keeping_latency().await?;
        inject::start_api_server(&self.testbed).await?;
        inject::scale_operator(&self.testbed, operator_replicas).await?;
        Ok(())
    }

    /// Executes one run. Misbehavior of the store is recorded as violations in the sample. An error
    /// means that the run itself could not be completed.
    pub async fn run(
        &self,
        case: FailoverCase,
        latency: u64,
        number: usize,
    ) -> Result<FailoverSample> {
        let initial_status = wait_for_healthy(&self.scope, &self.store).await?;
        if latency > 0 {
            store::wait_for_idle_sessions(&initial_status).await?;
        }
        let primary = TargetPod::find(&self.scope, &initial_status.primary).await?;
        let mut standbys = Vec::new();
        for instance in initial_status
            .instances
            .iter()
            .filter(|i| i.name != initial_status.primary)
        {
            standbys.push(TargetPod::find(&self.scope, &instance.name).await?);
        }
        let operator_replicas = inject::operator_replicas(&self.testbed).await?;
        let run = FailoverRun {
            fixture: self,
            case,
            number,
            initial_status,
            primary,
            standbys,
            operator_replicas,
        };
        let sample = Box::pin(run.execute(latency)).await;
        // Remove the faults even if the run failed partway.
        self.remove_faults(operator_replicas)
            .await
            .context("failed to remove the injected faults")?;
        sample
    }
}

impl FailoverRun<'_> {
    fn testbed(&self) -> &TestBed {
        &self.fixture.testbed
    }

    fn scope(&self) -> &TestNamespace {
        &self.fixture.scope
    }

    fn variant(&self) -> &'static str {
        self.case.variant(self.number)
    }

    fn address(&self, instance: &str) -> Result<IpAddr> {
        let address = self.initial_status.instance(instance)?.address;
        address.with_context(|| format!("{instance} has no address"))
    }

    /// Returns a node outside the primary's region.
    fn client_node(&self) -> Result<&'static Node> {
        let primary_node = Node::find(&self.primary.node).context("the primary's node")?;
        let name = if primary_node.region.name == "eu-central" {
            "e2"
        } else {
            "c1"
        };
        Node::find(name).context("the client's node")
    }

    async fn execute(&self, latency: u64) -> Result<FailoverSample> {
        let target = store::app_target(self.scope(), &self.fixture.store).await?;
        store::wait_for_connectivity(&self.client_node()?.netns(), &target).await?;
        table::prepare(&target).await?;
        let mut watch = StatusWatch::start(self.scope(), &self.fixture.store);
        watch
            .wait_until("waiting for the first status", FAILOVER_TIMEOUT, |_| true)
            .await?;
        let mut external = self.start_external_client(&target).await?;
        let mut local = self.start_local_client(&target).await?;
        let begin = warm_up(&mut external, &mut local).await?;
        let mut baseline_end = None;
        if self.case.kind == FaultKind::ApiDownOnly {
            // Measure a baseline, so that ordinary latency is not attributed to the fault.
            sleep(self.case.duration()).await;
            baseline_end = Some(monotonic_nanos()?);
        }

        let mut violations = Vec::new();
        let fault = Box::pin(self.run_fault(&mut external));
        let (fault, libpq_gap) = match self.case.kind {
            FaultKind::NodePartition | FaultKind::RollingUpdate => {
                let libpq = self.libpq_clients(&target).await?;
                let (fault, gap) = libpq.measure_gap(fault).await?;
                (fault, Some(gap))
            }
            FaultKind::Pauses => {
                let libpq = self.libpq_clients(&target).await?;
                let (fault, load) = tokio::join!(fault, libpq.generate_load(self.case.duration()));
                violations.extend(load.err().map(|e| format!("{e:#}")));
                (fault, None)
            }
            _ => (fault.await, None),
        };
        let window = fault.context("failed to inject the fault")?;
        let failovers_seen = self
            .wait_for_commits_to_resume(&mut external, &window)
            .await;
        let recovery = self
            .wait_for_recovery(&mut watch, &window, failovers_seen)
            .await;
        let commits =
            external.wait_until("waiting for enough commits", FAILOVER_TIMEOUT, |events| {
                let is_acknowledged =
                    |e: &&ClientEvent| matches!(e, ClientEvent::Acknowledged { .. });
                events.iter().filter(is_acknowledged).count() >= MIN_COMMITS
            });
        // A shortfall shows in the sample's commit count.
        let _ = commits.await;
        sleep(COOLDOWN).await;

        let end = monotonic_nanos()?;
        let mut events = external
            .finish()
            .await
            .context("the external client failed")?;
        events.extend(
            local
                .finish()
                .await
                .context("the client inside the pod failed")?,
        );
        let history = CommitHistory::new(events);
        let row_counts = table::read_row_counts(&target).await?;
        let statuses = watch.history();
        drop(watch);

        let anomalies = history.find_anomalies(&row_counts);
        let split_brain = history.split_brain_commits(window.thaw);
        let failovers_seen = history.first_commit_by_timeline().len().saturating_sub(1);
        violations.extend(term_violations(&statuses));
        violations.extend(describe_rows("acknowledged but lost", &anomalies.lost));
        violations.extend(describe_rows(
            "acknowledged by a deposed primary",
            &split_brain,
        ));
        let stale_reads = history.stale_read_count(window.thaw);
        if stale_reads > 0 {
            violations.push(format!("{stale_reads} reads answered by a deposed primary"));
        }
        if !anomalies.duplicates.is_empty() {
            violations.push(format!("duplicated rows: {:?}", anomalies.duplicates));
        }
        match (self.case.expected_failover(self.number), failovers_seen) {
            (FailoverExpectation::Required, 0) => {
                violations.push("no other instance became primary".to_owned());
            }
            (FailoverExpectation::SamePrimary, _) => {
                let other_primary = statuses
                    .iter()
                    .map(|s| s.status.primary.as_str())
                    .find(|p| !p.is_empty() && *p != self.primary.pod);
                if let Some(pod) = other_primary {
                    violations.push(format!(
                        "{pod} became the primary in a region that does not permit a primary"
                    ));
                }
            }
            (FailoverExpectation::Forbidden, n) if n > 0 => {
                violations.push(format!("{n} promotions, expected none"));
            }
            _ => {}
        }
        let max_failovers = self.case.duration().as_secs() / SECONDS_PER_FAILOVER;
        if self.case.kind == FaultKind::Flapping && failovers_seen as u64 > max_failovers {
            violations.push(format!(
                "{failovers_seen} promotions, expected at most {max_failovers}"
            ));
        }
        if self.case.kind == FaultKind::SolePrimaryRegionPartition {
            // The outage must be reported: by the operator, or by the instances if the operator is
            // partitioned too.
            let reported = statuses
                .iter()
                .any(|s| s.at >= window.begin && s.status.reports_outage());
            if !reported {
                violations
                    .push("the store's status never reported the outage and its cause".to_owned());
            }
        }
        let recovery = match recovery {
            Ok(recovery) => recovery,
            Err(e) => {
                violations.push(format!("{e:#}"));
                None
            }
        };
        Ok(FailoverSample {
            case: self.case.to_string(),
            latency,
            run: self.number,
            variant: self.variant().to_owned(),
            gap: history.gap(begin, end),
            writer_gap: history.writer_gap(begin, end),
            libpq_gap,
            longest_commit: history.longest_commit(window.begin, window.removal_begin),
            baseline_longest_commit: baseline_end
                .map(|baseline_end| history.longest_commit(begin, baseline_end)),
            commits: history.acknowledged().len(),
            unknown: history.unknown().len(),
            lost: anomalies.lost.len(),
            duplicates: anomalies.duplicates.len(),
            split_brain_commits: split_brain.len(),
            stale_read_window: history.stale_read_window(window.thaw),
            recovery_time: recovery,
            time_to_next_commit: history.time_to_next_commit(window.end),
            failovers: failovers_seen,
            cancelled: history.warned().len(),
            cancelled_lost: history.warned_lost(&row_counts).len(),
            violations,
        })
    }

    fn spec(&self, target: ConnectionTarget) -> ClientSpec {
        ClientSpec {
            target,
            run: format!("{}-{}", self.case, self.number),
            writer: None,
            probe: None,
            inside: None,
            cancelling: None,
        }
    }

    async fn libpq_clients(&self, target: &ConnectionTarget) -> Result<LibpqClients> {
        let uri = store::app_uri(self.scope(), &self.fixture.store).await?;
        LibpqClients::new(named_netns_path(&self.client_node()?.netns()), &uri, target)
    }

    /// Starts the writer and the probes on a node in another region.
    async fn start_external_client(&self, target: &ConnectionTarget) -> Result<ClientProcess> {
        let mut spec = self.spec(target.clone());
        spec.writer = Some(ClientTiming::WRITER);
        spec.probe = Some(self.fixture.probe);
        let netns = named_netns_path(&self.client_node()?.netns());
        ClientProcess::start(&self.fixture.binary, Some(&netns), &spec).await
    }

    /// Starts sessions to the primary from inside its pod's network namespace.
    async fn start_local_client(&self, target: &ConnectionTarget) -> Result<ClientProcess> {
        let pod = &self.primary.pod;
        let host = target
            .hosts
            .iter()
            .find(|h| h.name.split('.').next() == Some(pod))
            .with_context(|| format!("{pod} is not among the hosts in the connection URI"))?;
        let mut spec = self.spec(target.with_single_host(&host.name, self.address(pod)?));
        spec.inside = Some(ClientTiming::INSIDE);
        if self.case.kind == FaultKind::CanceledCommits {
            spec.cancelling = Some(ClientTiming::INSIDE);
        }
        let netns = self.primary.netns()?;
        ClientProcess::start(&self.fixture.binary, Some(&netns), &spec).await
    }

    /// Waits for a commit on a new timeline if a failover is required, and then until commits
    /// resume. Returns whether another instance became primary. Timeouts are ignored here because
    /// they show in the sample.
    async fn wait_for_commits_to_resume(
        &self,
        external: &mut ClientProcess,
        window: &FaultWindow,
    ) -> bool {
        if self.case.expected_failover(self.number) == FailoverExpectation::Required {
            wait_for_new_timeline(external, FAILOVER_TIMEOUT).await;
        }
        let resumed = external.wait_until("waiting for commits", FAILOVER_TIMEOUT, |events| {
            events.iter().any(
                |e| matches!(e, ClientEvent::Acknowledged { row, .. } if row.sent > window.end),
            )
        });
        let _ = resumed.await;
        self.case.expected_failover(self.number) != FailoverExpectation::SamePrimary
            && count_timelines(&external.events()) > 1
    }

    /// Waits until the store's status and the affected instances themselves report that they have
    /// rejoined. Returns the seconds since the end of the fault.
    async fn wait_for_recovery(
        &self,
        watch: &mut StatusWatch,
        window: &FaultWindow,
        failed_over: bool,
    ) -> Result<Option<f64>> {
        let affected: Vec<&str> = match self.case.kind {
            FaultKind::ApiDownOnly => return Ok(None),
            FaultKind::StandbysLost => self.standbys.iter().map(|v| v.pod.as_str()).collect(),
            FaultKind::PgdataWiped if self.variant() == "standby" => self
                .standbys
                .iter()
                .take(1)
                .map(|v| v.pod.as_str())
                .collect(),
            _ => vec![self.primary.pod.as_str()],
        };
        let result = timeout(RECOVERY_TIMEOUT, async {
            for name in affected {
                let deposed = failed_over && name == self.primary.pod;
                wait_for_rejoin(watch, name, deposed).await?;
            }
            anyhow::Ok(())
        });
        result.await.with_context(|| {
            let last = watch.latest().unwrap_or_default();
            format!(
                "the store did not recover within {RECOVERY_TIMEOUT:?} after the fault ended: {:?}",
                last.instances
            )
        })??;
        Ok(Some(seconds_between(window.end, monotonic_nanos()?)))
    }
}

/// Waits until an instance is ready again. A deposed primary must rejoin as a standby.
async fn wait_for_rejoin(watch: &mut StatusWatch, name: &str, deposed: bool) -> Result<()> {
    loop {
        let status = watch.latest().unwrap_or_default();
        let listed = status.instance(name).ok().cloned().unwrap_or_default();
        let mut rejoined =
            listed.ready && (listed.role == "Standby" || (listed.role == "Primary" && !deposed));
        // The store's status may predate the fault, so confirm with the instance itself.
        rejoined = rejoined
            && match listed.address {
                Some(address) => fetch_instance_status(address).await.is_ok_and(|report| {
                    report["ready"] == true && report["role"] == listed.role.as_str()
                }),
                None => false,
            };
        if rejoined {
            return Ok(());
        }
        // The instance has to be polled, but a change of the store's status ends the wait early.
        let changed = watch.wait_until("a change", Duration::from_millis(200), |s| *s != status);
        let _ = changed.await;
    }
}

/// Waits for a commit from the writer, a probe and the local session, and then for the warmup.
/// Returns the time at which all of them had committed.
async fn warm_up(external: &mut ClientProcess, local: &mut ClientProcess) -> Result<u64> {
    let from = monotonic_nanos()?;
    for kind in [ClientKind::Writer, ClientKind::Probe] {
        external
            .wait_until(
                "waiting for the clients' first commits",
                FAILOVER_TIMEOUT,
                |events| has_commit_since(events, kind, from),
            )
            .await?;
    }
    local
        .wait_until(
            "waiting for the first commit inside the pod",
            FAILOVER_TIMEOUT,
            |events| has_commit_since(events, ClientKind::Inside, from),
        )
        .await?;
    let begin = monotonic_nanos()?;
    sleep(WARMUP).await;
    Ok(begin)
}

fn has_commit_since(events: &[ClientEvent], kind: ClientKind, from: u64) -> bool {
    events
        .iter()
        .any(|e| matches!(e, ClientEvent::Acknowledged { row, .. } if row.client == kind && row.sent >= from))
}

/// Returns the number of timelines that acknowledged commits.
fn count_timelines(events: &[ClientEvent]) -> usize {
    let timelines = events.iter().filter_map(|e| match e {
        ClientEvent::Acknowledged { row, .. } => Some(row.timeline),
        _ => None,
    });
    timelines.collect::<std::collections::BTreeSet<_>>().len()
}

async fn wait_for_new_timeline(external: &mut ClientProcess, limit: Duration) {
    // A missing failover is detected when the run is evaluated.
    let _ = external
        .wait_until("waiting for a new primary", limit, |events| {
            count_timelines(events) > 1
        })
        .await;
}

/// Returns a one-line violation message that lists the first three rows, or `None` if there are no
/// rows.
fn describe_rows(problem: &str, rows: &[super::event::SentRow]) -> Option<String> {
    let first = rows.first()?;
    let examples: Vec<String> = rows
        .iter()
        .take(3)
        .map(|r| {
            format!(
                "{}/{} by {} of timeline {}",
                r.writer, r.seq, r.host, r.timeline
            )
        })
        .collect();
    let last = rows.last().unwrap_or(first);
    Some(format!(
        "{} rows {problem} within {:.3} s: {}",
        rows.len(),
        seconds_between(first.at, last.at),
        examples.join(", ")
    ))
}
