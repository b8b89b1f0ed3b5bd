//! Executes one run of a failover case: starts the clients on a healthy store, injects and removes
//! the fault, waits for recovery, and evaluates the events.
//!
//! All faults are removed before a run returns, even if it fails.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, timeout};

use super::cases::{Case, Failover, Kind};
use super::check;
use super::client::{Pace, Spec};
use super::event::{Event, Who, now, seconds};
use super::inject::{self, Victim};
use super::ledger::{Ledger, Thaw};
use super::process::{Process, named};
use super::sample::Sample;
use super::store::{self, Status, ask, healthy};
use super::target::Target;
use super::watch::{Watch, falling_terms};
use crate::faults::Cut;
use crate::harness::Scope;
use crate::testbed::TestBed;
use crate::topology::{Node, Region};

/// How long the clients run before the fault.
const WARM: Duration = Duration::from_secs(1);
const FAILOVER: Duration = Duration::from_secs(30);
/// How long the affected instances may take to rejoin.
const BACK: Duration = Duration::from_secs(300);
/// How long the clients keep running after recovery.
const AFTER: Duration = Duration::from_secs(1);
/// A run waits for this many commits even on a slow machine, because fewer would prove little.
const ENOUGH: usize = 100;
/// A thawed server may still complete statements that are sent up to this long after the thaw.
const THAW_GRACE: u64 = 100_000_000;
/// How long a flapping node stays partitioned, and then connected.
const FLAP: Duration = Duration::from_secs(3);
/// Flapping may cause at most one failover per this many seconds.
const SECONDS_PER_FAILOVER: u64 = 6;

/// A store on the test bed, and the client settings for benchmark runs against it.
#[derive(Clone, Debug)]
pub struct Ground {
    pub bed: TestBed,
    /// The store's namespace.
    pub scope: Scope,
    /// The store's name.
    pub store: String,
    /// Path of the `bench` binary, which also runs the clients.
    pub program: PathBuf,
    /// Interval and timeout of the probe connections.
    pub probe: Pace,
}

/// The state of one run.
struct Run<'a> {
    ground: &'a Ground,
    case: Case,
    number: usize,
    before: Status,
    primary: Victim,
    standbys: Vec<Victim>,
    operators: i32,
}

/// When the fault began and ended, in monotonic nanoseconds.
struct Span {
    begin: u64,
    /// When removal of the fault began. From then on, restarting the API server or the operator
    /// adds load of its own.
    over: u64,
    end: u64,
    thaw: Option<Thaw>,
}

impl Ground {
    /// Removes all faults that a run may have injected: heals partitions, thaws pods, starts the
    /// API server and scales the operator back up.
    pub async fn mend(&self, operators: i32) -> Result<()> {
        self.bed.mend().await?;
        inject::start_api(&self.bed).await?;
        inject::scale_operator(&self.bed, operators).await?;
        Ok(())
    }

    /// Executes one run. Misbehavior of the store is recorded as violations in the sample. An error
    /// means that the run itself could not be completed.
    pub async fn run(&self, case: Case, latency: u64, number: usize) -> Result<Sample> {
        let before = healthy(&self.scope, &self.store).await?;
        if latency > 0 {
            store::sessions(&before).await?;
        }
        let primary = Victim::find(&self.scope, &before.primary).await?;
        let mut standbys = Vec::new();
        for instance in before.instances.iter().filter(|i| i.name != before.primary) {
            standbys.push(Victim::find(&self.scope, &instance.name).await?);
        }
        let operators = inject::operators(&self.bed).await?;
        let run = Run {
            ground: self,
            case,
            number,
            before,
            primary,
            standbys,
            operators,
        };
        let sample = Box::pin(run.make(latency)).await;
        // Remove the faults even if the run failed partway.
        self.mend(operators)
            .await
            .context("failed to remove the injected faults")?;
        sample
    }
}

impl Run<'_> {
    fn bed(&self) -> &TestBed {
        &self.ground.bed
    }

    fn scope(&self) -> &Scope {
        &self.ground.scope
    }

    fn variant(&self) -> &'static str {
        self.case.variant(self.number)
    }

    fn address(&self, instance: &str) -> Result<IpAddr> {
        let address = self.before.instance(instance)?.address;
        address.with_context(|| format!("{instance} has no address"))
    }

    /// Returns a node outside the primary's region.
    fn client_node(&self) -> Result<&'static Node> {
        let home = Node::find(&self.primary.node).context("the primary's node")?;
        let away = if home.region.name == "eu-central" {
            "e2"
        } else {
            "c1"
        };
        Node::find(away).context("the client's node")
    }

    async fn make(&self, latency: u64) -> Result<Sample> {
        let target = store::target(self.scope(), &self.ground.store).await?;
        store::reachable(&self.client_node()?.netns(), &target).await?;
        check::prepare(&target).await?;
        let mut watch = Watch::start(self.scope(), &self.ground.store);
        watch
            .until("waiting for the first status", FAILOVER, |_| true)
            .await?;
        let mut outside = self.outside(&target).await?;
        let mut inside = self.inside(&target).await?;
        let begin = warm(&mut outside, &mut inside).await?;
        let mut calm = None;
        if self.case.kind == Kind::QuietApiDown {
            // Measure a baseline, so that ordinary latency is not attributed to the fault.
            sleep(self.case.lasts()).await;
            calm = Some(now()?);
        }

        let mut violations = Vec::new();
        let fault = self.fault(&mut outside).await;
        let span = fault.context("failed to inject the fault")?;
        let failovers = self.settled(&mut outside, &span).await;
        let back = self.back(&mut watch, &span, failovers).await;
        let commits = outside.until("waiting for enough commits", FAILOVER, |all| {
            let acknowledged = |e: &&Event| matches!(e, Event::Acknowledged { .. });
            all.iter().filter(acknowledged).count() >= ENOUGH
        });
        // A shortfall shows in the sample's commit count.
        let _ = commits.await;
        sleep(AFTER).await;

        let end = now()?;
        let mut events = outside
            .finish()
            .await
            .context("the external client failed")?;
        events.extend(
            inside
                .finish()
                .await
                .context("the client inside the pod failed")?,
        );
        let ledger = Ledger::new(events);
        let found = check::read(&target).await?;
        let seen = watch.all();
        drop(watch);

        let wrong = ledger.compare(&found);
        let dual = ledger.dual(span.thaw);
        let failovers = ledger.reigns().len().saturating_sub(1);
        violations.extend(falling_terms(&seen));
        violations.extend(describe("acknowledged but lost", &wrong.lost));
        violations.extend(describe("acknowledged by a deposed primary", &dual));
        let stale = ledger.stale_reads(span.thaw);
        if stale > 0 {
            violations.push(format!("{stale} reads answered by a deposed primary"));
        }
        if !wrong.duplicates.is_empty() {
            violations.push(format!("duplicated rows: {:?}", wrong.duplicates));
        }
        match (self.case.failover(self.number), failovers) {
            (Failover::Must, 0) => violations.push("no other instance became primary".to_owned()),
            (Failover::Home, _) => {
                let elsewhere = seen
                    .iter()
                    .map(|s| s.status.primary.as_str())
                    .find(|p| !p.is_empty() && *p != self.primary.pod);
                if let Some(pod) = elsewhere {
                    violations.push(format!(
                        "{pod} became the primary in a region that does not permit a primary"
                    ));
                }
            }
            (Failover::Never, n) if n > 0 => {
                violations.push(format!("{n} promotions, expected none"));
            }
            _ => {}
        }
        let most = self.case.lasts().as_secs() / SECONDS_PER_FAILOVER;
        if self.case.kind == Kind::Flapping && failovers as u64 > most {
            violations.push(format!("{failovers} promotions, expected at most {most}"));
        }
        if self.case.kind == Kind::RegionCutHome {
            // The outage must be reported: by the operator, or by the instances if the operator is
            // partitioned too.
            let said = seen
                .iter()
                .any(|s| s.at >= span.begin && s.status.says_down());
            if !said {
                violations
                    .push("the store's status never reported the outage and its cause".to_owned());
            }
        }
        let back = match back {
            Ok(back) => back,
            Err(e) => {
                violations.push(format!("{e:#}"));
                None
            }
        };
        Ok(Sample {
            case: self.case.to_string(),
            latency,
            run: self.number,
            variant: self.variant().to_owned(),
            gap: ledger.gap(begin, end),
            writer: ledger.writer_gap(begin, end),
            longest: ledger.longest_commit(span.begin, span.over),
            usual: calm.map(|calm| ledger.longest_commit(begin, calm)),
            commits: ledger.acknowledged().len(),
            unknown: ledger.unknown().len(),
            lost: wrong.lost.len(),
            duplicates: wrong.duplicates.len(),
            dual: dual.len(),
            stale: ledger.stale(span.thaw),
            back,
            again: ledger.first_after(span.end),
            failovers,
            cancelled: ledger.warned().len(),
            cancelled_lost: ledger.warned_lost(&found).len(),
            violations,
        })
    }

    fn spec(&self, target: Target) -> Spec {
        Spec {
            target,
            run: format!("{}-{}", self.case, self.number),
            writer: None,
            probe: None,
            inside: None,
            cancelling: None,
        }
    }

    /// Starts the writer and the probes on a node in another region.
    async fn outside(&self, target: &Target) -> Result<Process> {
        let mut spec = self.spec(target.clone());
        spec.writer = Some(Pace::WRITER);
        spec.probe = Some(self.ground.probe);
        let netns = named(&self.client_node()?.netns());
        Process::start(&self.ground.program, Some(&netns), &spec).await
    }

    /// Starts sessions to the primary from inside its pod's network namespace.
    async fn inside(&self, target: &Target) -> Result<Process> {
        let pod = &self.primary.pod;
        let name = target
            .hosts
            .iter()
            .find(|h| h.name.split('.').next() == Some(pod))
            .with_context(|| format!("{pod} is not among the hosts in the connection URI"))?;
        let mut spec = self.spec(target.only(&name.name, self.address(pod)?));
        spec.inside = Some(Pace::INSIDE);
        if self.case.kind == Kind::Cancelled {
            spec.cancelling = Some(Pace::INSIDE);
        }
        let netns = self.primary.netns()?;
        Process::start(&self.ground.program, Some(&netns), &spec).await
    }

    /// Injects the fault, waits for its duration, and removes it.
    async fn fault(&self, outside: &mut Process) -> Result<Span> {
        let bed = self.bed();
        let quiet = matches!(self.case.kind, Kind::QuietApiDown | Kind::OperatorDown);
        if quiet {
            inject::scale_operator(bed, 0).await?;
        }
        let api_down =
            self.case.api_down || matches!(self.case.kind, Kind::ApiDown | Kind::QuietApiDown);
        if api_down {
            inject::stop_api(bed).await?;
        }
        let begin = now()?;
        let filling = Box::pin(self.hurt()).await?;
        match self.case.kind {
            Kind::Flapping => self.flap().await?,
            Kind::OperatorDown => {
                // A deleted pod is not recreated without the operator, so the fault lasts until the
                // failover.
                wait_for_reign(outside, FAILOVER).await;
            }
            Kind::Graceful if self.variant() == "promote" => {}
            _ => sleep(self.case.lasts()).await,
        }
        let over = now()?;
        let mut thaw = None;
        match self.case.kind {
            Kind::NodeCut | Kind::CutIn | Kind::CutOut | Kind::Cancelled => {
                bed.heal(&self.primary.node).await?;
            }
            Kind::RegionCut | Kind::RegionCutHome => {
                bed.heal_region(self.region()?.name).await?;
            }
            Kind::PodFreeze => {
                let at = now()?;
                self.primary.freeze(false).await?;
                let excused = now()? + THAW_GRACE;
                thaw = Some(Thaw { at, excused });
            }
            Kind::StandbysLost if self.variant() == "freeze" => {
                for standby in &self.standbys {
                    standby.freeze(false).await?;
                }
            }
            _ => {}
        }
        if let Some(file) = filling {
            std::fs::remove_file(&file)
                .with_context(|| format!("failed to remove {}", file.display()))?;
        }
        if api_down {
            inject::start_api(bed).await?;
        }
        if quiet {
            inject::scale_operator(bed, self.operators).await?;
        }
        // An instantaneous fault ends when it begins.
        let end = if self.case.lasts().is_zero() && !quiet {
            begin
        } else {
            now()?
        };
        Ok(Span {
            begin,
            over,
            end,
            thaw,
        })
    }

    fn region(&self) -> Result<Region> {
        let node = Node::find(&self.primary.node);
        Ok(node.context("the primary's node")?.region)
    }

    /// Injects the fault. Returns the path of the filler file if the fault fills a volume.
    async fn hurt(&self) -> Result<Option<PathBuf>> {
        let (bed, scope, primary) = (self.bed(), self.scope(), &self.primary);
        match (self.case.kind, self.variant()) {
            (Kind::PostmasterKill, _) => primary.kill_postmaster()?,
            (_, "kill") if self.case.kind != Kind::StandbysLost => primary.kill()?,
            (Kind::PodKill | Kind::OperatorDown, _) => primary.delete(scope, Some(0)).await?,
            (Kind::Graceful, "delete") => primary.delete(scope, None).await?,
            (Kind::Graceful, "drain") => primary.evict(scope).await?,
            (Kind::Graceful, "terminate") => primary.terminate()?,
            (Kind::Graceful, _) => {
                let home = self.region()?.label;
                let mut others = self
                    .before
                    .instances
                    .iter()
                    .filter(|i| i.name != primary.pod);
                let other =
                    others.find(|i| Node::find(&i.node).is_some_and(|n| n.region.label == home));
                let other = other.context("no other instance in the primary's region")?;
                inject::promote(scope, &self.ground.store, &other.name).await?;
            }
            (Kind::NodeCut | Kind::Cancelled, _) => bed.cut(&primary.node, Cut::BOTH).await?,
            (Kind::CutIn, _) => bed.cut(&primary.node, Cut::IN).await?,
            (Kind::CutOut, _) => bed.cut(&primary.node, Cut::OUT).await?,
            (Kind::PodFreeze, _) => primary.freeze(true).await?,
            (Kind::RegionCut | Kind::RegionCutHome, _) => {
                bed.cut_region(self.region()?.name).await?;
            }
            (Kind::DiskFull, _) => {
                let file = primary.fill(bed).await?;
                inject::write_wal(scope, &primary.pod).await;
                return Ok(Some(file));
            }
            (Kind::PgdataWiped, "primary") => primary.wipe()?,
            (Kind::PgdataWiped, _) => {
                self.standbys.first().context("no standby")?.wipe()?;
            }
            (Kind::StandbysLost, how) => {
                for standby in &self.standbys {
                    if how == "freeze" {
                        standby.freeze(true).await?;
                    } else {
                        standby.kill()?;
                    }
                }
            }
            (Kind::ApiDown | Kind::QuietApiDown | Kind::Flapping, _) => {}
        }
        Ok(None)
    }

    async fn flap(&self) -> Result<()> {
        let (bed, node) = (self.bed(), &self.primary.node);
        let begin = Instant::now();
        while begin.elapsed() < self.case.lasts() {
            bed.cut(node, Cut::BOTH).await?;
            sleep(FLAP).await;
            bed.heal(node).await?;
            sleep(FLAP).await;
        }
        Ok(())
    }

    /// Waits for a commit on a new timeline if a failover is required, and then until commits
    /// resume. Returns whether another instance became primary. Timeouts are ignored here because
    /// they show in the sample.
    async fn settled(&self, outside: &mut Process, span: &Span) -> bool {
        if self.case.failover(self.number) == Failover::Must {
            wait_for_reign(outside, FAILOVER).await;
        }
        let again = outside.until("waiting for commits", FAILOVER, |all| {
            all.iter()
                .any(|e| matches!(e, Event::Acknowledged { row, .. } if row.sent > span.end))
        });
        let _ = again.await;
        self.case.failover(self.number) != Failover::Home && reigns(&outside.so_far()) > 1
    }

    /// Waits until the store's status and the affected instances themselves report that they have
    /// rejoined. Returns the seconds since the end of the fault.
    async fn back(&self, watch: &mut Watch, span: &Span, failed_over: bool) -> Result<Option<f64>> {
        let hurt: Vec<&str> = match self.case.kind {
            Kind::QuietApiDown => return Ok(None),
            Kind::StandbysLost => self.standbys.iter().map(|v| v.pod.as_str()).collect(),
            Kind::PgdataWiped if self.variant() == "standby" => self
                .standbys
                .iter()
                .take(1)
                .map(|v| v.pod.as_str())
                .collect(),
            _ => vec![self.primary.pod.as_str()],
        };
        let waited = timeout(BACK, async {
            for name in hurt {
                let deposed = failed_over && name == self.primary.pod;
                back_to_work(watch, name, deposed).await?;
            }
            anyhow::Ok(())
        });
        waited.await.with_context(|| {
            let last = watch.last().unwrap_or_default();
            format!(
                "the store did not recover within {BACK:?} after the fault ended: {:?}",
                last.instances
            )
        })??;
        Ok(Some(seconds(span.end, now()?)))
    }
}

/// Waits until an instance is ready again. A deposed primary must rejoin as a standby.
async fn back_to_work(watch: &mut Watch, name: &str, deposed: bool) -> Result<()> {
    loop {
        let status = watch.last().unwrap_or_default();
        let listed = status.instance(name).ok().cloned().unwrap_or_default();
        let mut right =
            listed.ready && (listed.role == "Standby" || (listed.role == "Primary" && !deposed));
        // The store's status may predate the fault, so confirm with the instance itself.
        right = right
            && match listed.address {
                Some(address) => ask(address).await.is_ok_and(|said| {
                    said["ready"] == true && said["role"] == listed.role.as_str()
                }),
                None => false,
            };
        if right {
            return Ok(());
        }
        // The instance has to be polled, but a change of the store's status ends the wait early.
        let changed = watch.until("a change", Duration::from_millis(200), |s| *s != status);
        let _ = changed.await;
    }
}

/// Waits for a commit from the writer, a probe and the local session, and then for the warmup.
/// Returns the time at which all of them had committed.
async fn warm(outside: &mut Process, inside: &mut Process) -> Result<u64> {
    let from = now()?;
    for who in [Who::Writer, Who::Probe] {
        outside
            .until("waiting for the clients' first commits", FAILOVER, |all| {
                acknowledged(all, who, from)
            })
            .await?;
    }
    inside
        .until(
            "waiting for the first commit inside the pod",
            FAILOVER,
            |all| acknowledged(all, Who::Inside, from),
        )
        .await?;
    let begin = now()?;
    sleep(WARM).await;
    Ok(begin)
}

fn acknowledged(events: &[Event], who: Who, from: u64) -> bool {
    events
        .iter()
        .any(|e| matches!(e, Event::Acknowledged { row, .. } if row.who == who && row.sent >= from))
}

/// Returns the number of timelines that acknowledged commits.
fn reigns(events: &[Event]) -> usize {
    let timelines = events.iter().filter_map(|e| match e {
        Event::Acknowledged { row, .. } => Some(row.timeline),
        _ => None,
    });
    timelines.collect::<std::collections::BTreeSet<_>>().len()
}

async fn wait_for_reign(outside: &mut Process, limit: Duration) {
    // A missing failover is detected when the run is evaluated.
    let _ = outside
        .until("waiting for a new primary", limit, |all| reigns(all) > 1)
        .await;
}

/// Returns a one-line violation message that lists the first three rows, or `None` if there are no
/// rows.
fn describe(what: &str, rows: &[super::event::Row]) -> Option<String> {
    let first = rows.first()?;
    let shown: Vec<String> = rows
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
        "{} rows {what} within {:.3} s: {}",
        rows.len(),
        seconds(first.at, last.at),
        shown.join(", ")
    ))
}
