//! Carries out a plan, and checks the store against the oracle and the writer's responses.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use domicile::api::conditions;
use domicile::api::names::WITNESS_KEY;
use domicile::failover::WitnessState;

use crate::driver::{Driver, Instance, Observation};
use crate::oracle::{self, Expectation, Voter};
use crate::plan::{Fault, Placement, Plan, Step, Target};
use crate::summary::Summary;
use crate::volume;
use crate::writer::{Response, Writer};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How soon a store must serve again.
const RECOVERY_LIMIT: Duration = Duration::from_secs(30);
/// How long a primary may serve on a mislabeled node: the manual's four seconds, and a margin of two
/// for the operator to notice the label and for the kubelet to act.
const FENCING_LIMIT: Duration = Duration::from_secs(6);
/// Kubernetes takes 50 seconds to report a partitioned node.
const STALLED_LIMIT: Duration = Duration::from_secs(90);
/// Guards against a store whose instances never all become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(240);
const PRINTED_LOG_LINES: usize = 40;

pub struct Outcome {
    pub summary: Summary,
    /// The violation, the steps that led to it, and the instances' logs.
    failure: Option<String>,
}

impl Outcome {
    pub fn into_result(self) -> Result<Summary> {
        match self.failure {
            Some(report) => bail!(report),
            None => Ok(self.summary),
        }
    }
}

/// Runs the plan on the driver's new store. Leaves no fault behind.
pub async fn run<D: Driver>(driver: &mut D, plan: &Plan) -> Result<Outcome> {
    let mut runner = Runner {
        writer: Writer::new(driver.application())?,
        observed: driver.observe().await?,
        driver,
        placement: plan.placement,
        active: Vec::new(),
        changed_at: Instant::now(),
        recovering: None,
        responses: Vec::new(),
        pgdata: BTreeMap::new(),
        journal: String::new(),
        summary: Summary::default(),
    };
    let failure = match Box::pin(runner.run_steps(&plan.steps)).await {
        Ok(()) => None,
        Err(error) => Some(runner.report(&error).await?),
    };
    runner.undo_all().await?;
    let summary = runner.summary;
    Ok(Outcome { summary, failure })
}

struct ActiveFault {
    fault: Fault,
    instance: Instance,
    since: Instant,
}

struct Runner<'a, D> {
    driver: &'a mut D,
    placement: Placement,
    writer: Writer,
    observed: Observation,
    /// The lasting faults, oldest first.
    active: Vec<ActiveFault>,
    /// When a fault was last injected or undone.
    changed_at: Instant,
    /// The name of [`Target::Recovering`].
    recovering: Option<String>,
    responses: Vec<Response>,
    /// By voter: the inode of PGDATA before any current rebuild, and whether one is in progress.
    pgdata: BTreeMap<String, (Option<u64>, bool)>,
    journal: String,
    summary: Summary,
}

impl<D: Driver> Runner<'_, D> {
    async fn run_steps(&mut self, steps: &[Step]) -> Result<()> {
        self.wait_until_ready().await?;
        for step in steps {
            match *step {
                Step::Inject(fault, target) => self.inject(fault, target).await?,
                Step::Undo(index) => self.undo(index).await?,
                Step::Pause(duration) => self.pause(duration).await?,
                Step::Verify => self.verify().await?,
            }
        }
        self.undo_all().await?;
        self.verify().await?;
        self.wait_until_ready().await?;
        self.check_commits().await
    }

    fn note(&mut self, event: &str) {
        let _ = writeln!(self.journal, "  {:.3} {event}", jiff::Timestamp::now());
    }

    fn fault_on(&self, instance: &Instance) -> Option<&ActiveFault> {
        let mut active = self.active.iter();
        active.find(|active| active.instance.node == instance.node)
    }

    fn choose_victim(&self, fault: Fault, target: Target) -> Option<Instance> {
        let primary = self.responses.last().map(|r| &r.instance.name);
        let is_possible = |instance: &&Instance| match (fault, self.fault_on(instance)) {
            (Fault::Switchover, None) => {
                Some(&instance.name) != primary && self.placement.permits_primary(instance.region)
            }
            (Fault::KillPod | Fault::KillPostgres, Some(active)) => {
                active.fault == Fault::FullVolume
            }
            (_, active) => active.is_none(),
        };
        let possible = self.observed.instances.iter().filter(is_possible);
        let mut possible = Vec::from_iter(possible);
        let (preferred, index) = match target {
            Target::Primary => (primary, 0),
            Target::Recovering => (self.recovering.as_ref(), 0),
            Target::Standby(index) => {
                possible.retain(|instance| Some(&instance.name) != primary);
                (None, index)
            }
        };
        let preferred = possible.iter().find(|i| Some(&i.name) == preferred);
        let victim = preferred.or(possible.get(index % possible.len().max(1)));
        victim.copied().cloned()
    }

    async fn inject(&mut self, fault: Fault, target: Target) -> Result<()> {
        let Some(instance) = self.choose_victim(fault, target) else {
            return Ok(());
        };
        if !self.driver.inject(fault, &instance).await? {
            return Ok(());
        }
        self.changed_at = Instant::now();
        self.note(&format!("{fault:?} {} on {}", instance.name, instance.node));
        *self.summary.faults.entry(fault).or_default() += 1;
        self.summary.overlapping += usize::from(!self.active.is_empty() || !self.is_ready());
        if fault.is_lasting() {
            self.active.push(ActiveFault {
                fault,
                instance,
                since: self.changed_at,
            });
        } else {
            self.recovering = Some(instance.name);
        }
        Ok(())
    }

    async fn undo(&mut self, index: usize) -> Result<()> {
        let Some(index) = index.checked_rem(self.active.len()) else {
            return Ok(());
        };
        let ActiveFault {
            fault, instance, ..
        } = self.active.remove(index);
        self.driver.undo(fault, &instance).await?;
        self.changed_at = Instant::now();
        self.note(&format!("undo {fault:?} {}", instance.name));
        self.recovering = Some(instance.name);
        Ok(())
    }

    async fn undo_all(&mut self) -> Result<()> {
        while !self.active.is_empty() {
            self.undo(0).await?;
        }
        Ok(())
    }

    async fn pause(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        loop {
            self.poll().await?;
            let Some(remaining) = end.checked_duration_since(Instant::now()) else {
                return Ok(());
            };
            tokio::time::sleep(remaining.min(POLL_INTERVAL)).await;
        }
    }

    async fn poll(&mut self) -> Result<()> {
        self.observed = self.driver.observe().await?;
        self.count_rebuilds();
        for response in self.writer.poll(&self.observed.instances) {
            self.check_residency(&response)?;
            self.summary.commits += usize::from(response.key.is_some());
            self.responses.push(response);
        }
        Ok(())
    }

    fn check_residency(&mut self, response: &Response) -> Result<()> {
        let Instance { name, region, .. } = &response.instance;
        ensure!(
            self.placement.permits_primary(region),
            "{name} served as the primary in the standby-only region"
        );
        let active = self.fault_on(&response.instance);
        if let Some(mislabeled) = active.filter(|active| active.fault == Fault::Mislabel) {
            let served_for = response.sent_at.saturating_duration_since(mislabeled.since);
            self.summary.slowest_fencing = self.summary.slowest_fencing.max(served_for);
            ensure!(
                served_for <= FENCING_LIMIT,
                "{name} served as the primary {served_for:.1?} after its node was mislabeled"
            );
        }
        Ok(())
    }

    fn count_rebuilds(&mut self) {
        for (instance, voter) in self.voters() {
            let inode = volume::pgdata_inode(&instance.volume);
            let (old_inode, was_rebuilding) = self.pgdata.entry(voter.id).or_default();
            if !voter.rebuilding {
                if *was_rebuilding && *old_inode == inode {
                    self.summary.rewinds += 1;
                } else if *was_rebuilding && old_inode.is_some() {
                    self.summary.clones += 1;
                }
                *old_inode = inode;
            }
            *was_rebuilding = voter.rebuilding;
        }
    }

    fn voters(&self) -> Vec<(Instance, Voter)> {
        let read_voter = |instance: &Instance| {
            let state = volume::read_election_state(&instance.volume)?;
            let voter = Voter {
                id: format!("{}/{}", instance.name, volume::read_id(&instance.volume)?),
                fault: self.fault_on(instance).map(|active| active.fault),
                may_be_primary: self.placement.permits_primary(instance.region),
                rebuilding: state.rebuilding,
                configuration: state.configuration,
            };
            Some((instance.clone(), voter))
        };
        let instances = self.observed.instances.iter();
        instances.filter_map(read_voter).collect()
    }

    fn expectation(&self) -> Result<Expectation> {
        let data = self.observed.witness.data.as_ref();
        let witness = data.and_then(|data| data.get(WITNESS_KEY));
        let witness = witness.map(|text| serde_json::from_str::<WitnessState<String>>(text));
        let witnessed = witness.transpose()?.and_then(|w| w.configuration);
        let voters = Vec::from_iter(self.voters().into_iter().map(|(_, voter)| voter));
        Ok(oracle::expect(&voters, witnessed.as_ref()))
    }

    /// The expectation can change without a new fault, for example if a rewind had just been
    /// decided when its source failed. Its time limit then starts again.
    async fn verify(&mut self) -> Result<()> {
        let (mut expected, mut since) = (self.expectation()?, self.changed_at);
        while !self.is_met(expected) {
            let limit = match expected {
                Expectation::Writes | Expectation::Reads => RECOVERY_LIMIT,
                Expectation::Stalled => STALLED_LIMIT,
            };
            ensure!(
                since.elapsed() <= limit && self.changed_at.elapsed() <= READY_TIMEOUT,
                "timed out after {limit:?} expecting {expected:?}"
            );
            self.pause(POLL_INTERVAL).await?;
            let current = self.expectation()?;
            if current != expected {
                self.note(&format!("expecting {current:?} instead of {expected:?}"));
                (expected, since) = (current, Instant::now());
            }
        }
        self.note(&format!("verified {expected:?}"));
        let is_checked = expected != Expectation::Stalled || D::HAS_OPERATOR;
        if is_checked {
            *self.summary.verified.entry(expected).or_default() += 1;
        }
        if expected != Expectation::Stalled {
            self.summary.slowest_recovery = self.summary.slowest_recovery.max(since.elapsed());
        }
        Ok(())
    }

    fn is_met(&self, expected: Expectation) -> bool {
        // A primary that is about to be stopped does not count.
        let served_after = |delay: Duration| {
            let recent = self.responses.iter().rev();
            let recent = recent.take_while(move |r| r.sent_at > self.changed_at + delay);
            recent.filter(|r| {
                let active = self.fault_on(&r.instance);
                active.is_none_or(|active| active.fault == Fault::FullVolume)
            })
        };
        match expected {
            Expectation::Writes => served_after(Duration::ZERO).any(|r| r.key.is_some()),
            Expectation::Reads => served_after(Duration::ZERO).next().is_some(),
            // Until the limit has passed, `check_residency` can still find a violation.
            Expectation::Stalled
                if self.changed_at.elapsed() <= FENCING_LIMIT + 5 * POLL_INTERVAL =>
            {
                false
            }
            // The store may do better than it must, for example by freeing space.
            Expectation::Stalled => {
                !D::HAS_OPERATOR
                    || self.stalled_names_victim()
                    || served_after(FENCING_LIMIT).next().is_some()
            }
        }
    }

    fn stalled_names_victim(&self) -> bool {
        let status = self.observed.store.status.iter();
        let mut stalled = status
            .flat_map(|status| &status.conditions)
            .filter(|c| c.type_ == conditions::STALLED && c.status == "True");
        stalled.any(|condition| {
            let instances = self.observed.instances.iter();
            let mut victims = instances.filter(|instance| self.fault_on(instance).is_some());
            victims.any(|victim| condition.message.contains(&victim.name))
        })
    }

    fn is_ready(&self) -> bool {
        let status = self.observed.store.status.iter();
        let ready = status
            .flat_map(|status| &status.instances)
            .filter(|entry| entry.ready == Some(true) && entry.voter == Some(true));
        ready.count() >= self.placement.instances()
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        self.changed_at = Instant::now();
        while !(self.is_ready() && self.is_met(Expectation::Writes)) {
            ensure!(
                self.changed_at.elapsed() <= READY_TIMEOUT,
                "timed out after {READY_TIMEOUT:?} waiting until all instances are ready"
            );
            self.pause(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    async fn check_commits(&mut self) -> Result<()> {
        // A pending switchover can still end the session.
        let started_at = Instant::now();
        let stored = loop {
            let last = self.responses.last().context("no primary has served")?;
            match self.writer.stored_keys(&last.instance).await {
                Ok(keys) => break keys,
                Err(error) if started_at.elapsed() > RECOVERY_LIMIT => return Err(error),
                Err(_) => self.pause(POLL_INTERVAL).await?,
            }
        };
        let is_lost = |r: &&Response| r.key.is_some_and(|key| !stored.contains(&key));
        let lost = Vec::from_iter(self.responses.iter().filter(is_lost));
        if let Some(first) = lost.first() {
            bail!(
                "{} acknowledged commits are lost; {} acknowledged the first at {:.3}",
                lost.len(),
                first.instance.name,
                jiff::Timestamp::now() - first.sent_at.elapsed(),
            );
        }
        Ok(())
    }

    /// Describes the failure, and saves the complete logs in a directory that it names.
    async fn report(&self, error: &anyhow::Error) -> Result<String> {
        let dir = tempfile::TempDir::with_prefix("domicile-faults-")?.keep();
        let mut report = format!("{error:#}\n{:?}\n{}", self.placement, self.journal);
        for (_, voter) in self.voters() {
            writeln!(report, "{voter:?}")?;
        }
        if let Some(status) = &self.observed.store.status {
            for entry in &status.instances {
                writeln!(
                    report,
                    "{} {:?}: {:?}",
                    entry.name, entry.role, entry.message
                )?;
            }
            for c in &status.conditions {
                writeln!(
                    report,
                    "{}={} {}: {}",
                    c.type_, c.status, c.reason, c.message
                )?;
            }
        }
        std::fs::write(dir.join("report"), &report)?;
        for instance in &self.observed.instances {
            let log = self.driver.log(instance).await;
            let log = log.unwrap_or_else(|error| format!("{error:#}"));
            let path = dir.join(&instance.name);
            std::fs::write(&path, log)?;
            let tail = domicile_testbed::run::last_lines(&path, PRINTED_LOG_LINES);
            writeln!(report, "The end of {}:\n{tail}", path.display())?;
        }
        Ok(report)
    }
}
