//! Takes a store through an upgrade, as its administrator and the operator would, and kills an
//! instance at a chosen step.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::{
    InstanceRole, Upgrade, UpgradeMode, UpgradePhase, UpgradeStatus,
};
use domicile::instance::upgrade::previous;
use tokio::process::Command;

use crate::failover::wait_for_primary;
use crate::fixture::multi_cluster::first_instance;
use crate::fixture::{Fixture, Node, PORT, WAIT_TIMEOUT, poll_until, wait_until};
use crate::servers::postgres_major_bin_dir;

pub const NEW_MAJOR: u32 = 18;

/// The steps of an upgrade, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Rehearsal,
    Stop,
    SchemaRestore,
    Link,
    /// The primary's data directory has just been replaced.
    Commit,
    Relink,
    Finish,
}

pub const STEPS: [Step; 7] = [
    Step::Rehearsal,
    Step::Stop,
    Step::SchemaRestore,
    Step::Link,
    Step::Commit,
    Step::Relink,
    Step::Finish,
];

/// The step at which an instance is killed, and its distance from the primary in the list of instances.
pub type Kill = (Step, usize);

impl Fixture {
    pub fn on_postgres(mut self, major: u32) -> Self {
        self.bin_dir = postgres_major_bin_dir(major);
        self
    }

    pub fn previous_postgres(&self) -> PathBuf {
        self.dir.path().join("previous-postgres")
    }

    /// Sets both images in the spec, and gives them to the instances that start from now on.
    pub fn add_new_version(&mut self) {
        if self.previous_postgres().exists() {
            return;
        }
        std::fs::create_dir(self.previous_postgres()).unwrap();
        previous::register(&self.previous_postgres(), &self.bin_dir).unwrap();
        self.bin_dir = postgres_major_bin_dir(NEW_MAJOR);
        self.update_store(|store| store.spec.postgres.image = format!("postgres:{NEW_MAJOR}"));
        self.set_upgrade_mode(UpgradeMode::Check);
    }

    pub fn set_upgrade_mode(&self, mode: UpgradeMode) {
        self.update_store(|store| {
            let from_image = "postgres:old".to_owned();
            store.spec.postgres.upgrade = Some(Upgrade {
                from_image,
                mode,
                trust_functions: false,
            });
            // The operator withdraws its request once the base backup is complete.
            if let Some(backup) = &mut store.status.as_mut().unwrap().backup {
                backup.wanted = None;
            }
        });
    }
}

/// The instances of a store in one cluster, or with one instance in each of several.
pub struct Instances<'a> {
    pub fixtures: &'a mut [Fixture],
    pub nodes: &'a mut [Option<Node>],
}

impl Instances<'_> {
    fn locate(&self, index: usize) -> (&Fixture, u32) {
        let number = u32::try_from(index).unwrap();
        match &*self.fixtures {
            [only] => (only, number + 1),
            several => (&several[index], first_instance(number)),
        }
    }

    pub fn path(&self, index: usize, relative: &str) -> PathBuf {
        let (fixture, instance) = self.locate(index);
        fixture.path(instance, "volume").join(relative)
    }

    pub fn node(&self, index: usize) -> &Node {
        self.nodes[index].as_ref().unwrap()
    }

    pub fn is_upgraded(&self, index: usize) -> bool {
        let version = std::fs::read_to_string(self.path(index, "data/PG_VERSION"));
        version.is_ok_and(|version| version.trim() == NEW_MAJOR.to_string())
    }

    /// Waits for a primary whose synchronous standbys include all running instances.
    pub async fn primary(&self) -> usize {
        if self.nodes.len() > 1 {
            return wait_for_primary(self.nodes, self.nodes.iter().flatten().count() - 1).await;
        }
        wait_until("the instance serves", async || {
            let status = self.node(0).status().await;
            status.is_some_and(|status| status.role == InstanceRole::Primary && status.ready)
        })
        .await;
        0
    }

    pub async fn start(&mut self, index: usize) {
        let (fixture, instance) = self.locate(index);
        let node = fixture.start(instance);
        fixture.wait_for_ready(instance).await;
        self.nodes[index] = Some(node);
    }

    /// Restarts the instances with both images, the primary last.
    pub async fn install_new_version(&mut self) {
        let (primary, count) = (self.primary().await, self.nodes.len());
        self.fixtures.iter_mut().for_each(Fixture::add_new_version);
        for index in (1..=count).map(|distance| (primary + distance) % count) {
            self.nodes[index].take().unwrap().stop().await;
            self.start(index).await;
            self.primary().await;
        }
    }

    pub fn set_mode(&self, mode: UpgradeMode) {
        self.fixtures.iter().for_each(|f| f.set_upgrade_mode(mode));
    }

    pub fn reports(&self) -> Vec<Option<UpgradeStatus>> {
        let located = (0..self.nodes.len()).map(|index| self.locate(index));
        Vec::from_iter(located.map(|(fixture, n)| fixture.instance_status(n).upgrade))
    }

    /// Waits until an instance has a report that `matches`, and returns that.
    pub async fn wait_for_report(&self, matches: impl Fn(&UpgradeStatus) -> bool) -> UpgradeStatus {
        let mut found = None;
        poll_until(async || {
            found = self.reports().into_iter().flatten().find(&matches);
            found.is_some()
        })
        .await;
        found.unwrap_or_else(|| panic!("no matching report in {:#?}", self.reports()))
    }

    pub async fn wait_for_phase(&self, phase: UpgradePhase) -> UpgradeStatus {
        self.wait_for_report(|report| report.phase == phase).await
    }

    /// Waits until all instances have completed the upgrade, or one reports that it has failed.
    pub async fn wait_for_outcome(&self) -> Result<(), String> {
        let mut outcome = None;
        poll_until(async || {
            let reports = Vec::from_iter(self.reports().into_iter().flatten());
            let completed = reports
                .iter()
                .filter(|r| r.phase == UpgradePhase::Completed);
            let failed = reports.iter().find(|r| r.phase == UpgradePhase::Failed);
            let failure = failed.map(|report| Err(report.message.clone()));
            outcome = failure.or((completed.count() == self.nodes.len()).then_some(Ok(())));
            outcome.is_some()
        })
        .await;
        outcome.unwrap_or_else(|| panic!("the upgrade is stuck: {:#?}", self.reports()))
    }

    /// Withdraws a failed attempt as the manual says, and waits for the next rehearsal.
    pub async fn withdraw_attempt(&self) {
        self.set_mode(UpgradeMode::Check);
        wait_until("all instances have the mode Check", async || {
            let is_reset =
                |r: &UpgradeStatus| r.mode == UpgradeMode::Check && r.phase != UpgradePhase::Failed;
            self.reports()
                .iter()
                .all(|r| r.as_ref().is_some_and(is_reset))
        })
        .await;
    }

    fn current_step(&self, primary: usize) -> Option<Step> {
        let exists = |relative| self.path(primary, relative).exists();
        let standbys = || (0..self.nodes.len()).filter(|index| *index != primary);
        let attempt = std::fs::read_to_string(self.path(primary, "state/upgrade.json"));
        let has_begun = attempt.is_ok_and(|attempt| attempt.contains("spec"));
        let is_relinking = |index| self.path(index, "upgrade/pgsql_tmp_upgrade").exists();
        let observed = [
            exists("upgrade/scratch/old"),
            has_begun,
            has_begun && exists("upgrade/new/postmaster.pid"),
            exists("data/global/pg_control.old"),
            self.is_upgraded(primary),
            standbys().any(is_relinking),
            standbys().any(|index| self.is_upgraded(index)),
        ];
        let steps = STEPS.into_iter().zip(observed);
        steps.filter_map(|(step, seen)| seen.then_some(step)).max()
    }

    /// Some steps last only milliseconds, so this polls faster than [`wait_until`].
    pub async fn wait_for_step(&self, primary: usize, step: Step) {
        let started_at = Instant::now();
        while self.current_step(primary) < Some(step) {
            let is_late = started_at.elapsed() > WAIT_TIMEOUT;
            assert!(!is_late, "{step:?} was not reached: {:#?}", self.reports());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Upgrades a store that has both images. After a kill, the others must serve without the victim,
    /// and a failed attempt is repeated.
    pub async fn upgrade(&mut self, kill: Option<Kill>) {
        let primary = self.primary().await;
        self.set_mode(UpgradeMode::Apply);
        if let Some((step, distance)) = kill {
            let victim = (primary + distance) % self.nodes.len();
            self.wait_for_step(primary, step).await;
            self.nodes[victim].take().unwrap().kill().await;
            if self.nodes.len() > 1 {
                self.primary().await;
            }
            self.start(victim).await;
            if let Err(message) = self.wait_for_outcome().await {
                println!("{step:?}, {distance}: {message}");
                self.withdraw_attempt().await;
                self.set_mode(UpgradeMode::Apply);
            }
        }
        self.wait_for_outcome().await.unwrap();
        assert!((0..self.nodes.len()).all(|index| self.is_upgraded(index)));
    }

    /// Runs `pg_amcheck` on all databases of every instance.
    pub async fn assert_no_corruption(&self) {
        let (primary, count) = (self.primary().await, self.nodes.len());
        for index in (0..count).map(|distance| (primary + distance) % count) {
            let end = self.node(primary).sql("SELECT pg_current_wal_flush_lsn()");
            let sql = format!(
                "SELECT pg_last_wal_replay_lsn() >= '{}'",
                end.await.unwrap()
            );
            wait_until("the standby has the extension", async || {
                index == primary || self.node(index).sql(&sql).await.as_deref() == Ok("t")
            })
            .await;
            let mut command = Command::new(postgres_major_bin_dir(NEW_MAJOR).join("pg_amcheck"));
            command.args(["--all", "--heapallindexed", "-U", "postgres"]);
            command.args((index == primary).then_some("--install-missing"));
            command.args(["-p", &PORT.to_string(), "-h"]);
            let output = command.arg(&self.node(index).config.run_dir).output();
            let output = output.await.unwrap();
            assert!(
                output.status.success()
                    && !String::from_utf8_lossy(&output.stderr).contains("skipping database"),
                "{output:?}"
            );
        }
    }
}
