//! Injects the fault of a failover run, and removes it after the case's duration.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use domicile_testbed::faults::Partition;
use domicile_testbed::topology::{Node, Region};
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, sleep_until};

use super::{FAILOVER_TIMEOUT, FailoverRun, FaultWindow, wait_for_new_timeline};
use crate::failover::cases::FaultKind;
use crate::failover::event::monotonic_nanos;
use crate::failover::history::Thaw;
use crate::failover::inject;
use crate::failover::process::ClientProcess;

/// A thawed server may still complete statements that are sent up to this long after the thaw.
const THAW_GRACE_NANOS: u64 = 100_000_000;
/// How long a flapping node stays partitioned, and then connected.
const FLAP_HALF_PERIOD: Duration = Duration::from_secs(3);
const PAUSE_DURATION: Duration = Duration::from_millis(500);
/// The range of the time between two pauses, in milliseconds.
const PAUSE_INTERVAL_MS: std::ops::Range<u64> = 1_000..4_000;

impl FailoverRun<'_> {
    /// Injects the fault, waits for its duration, and removes it.
    pub(super) async fn run_fault(&self, external: &mut ClientProcess) -> Result<FaultWindow> {
        let testbed = self.testbed();
        let operator_down = matches!(
            self.case.kind,
            FaultKind::ApiDownOnly | FaultKind::OperatorDown
        );
        if operator_down {
            inject::scale_operator(testbed, 0).await?;
        }
        let api_down = self.case.api_down
            || matches!(self.case.kind, FaultKind::ApiDown | FaultKind::ApiDownOnly);
        if api_down {
            inject::stop_api_server(testbed).await?;
        }
        let begin = monotonic_nanos()?;
        let filler_file = Box::pin(self.inject_fault()).await?;
        match self.case.kind {
            FaultKind::Flapping => self.flap().await?,
            FaultKind::Pauses => self.pause_randomly().await?,
            FaultKind::OperatorDown => {
                // A deleted pod is not recreated without the operator, so the fault lasts until the
                // failover.
                wait_for_new_timeline(external, FAILOVER_TIMEOUT).await;
            }
            FaultKind::Graceful if self.variant() == "promote" => {}
            _ => sleep(self.case.duration()).await,
        }
        let removal_begin = monotonic_nanos()?;
        let mut thaw = None;
        match self.case.kind {
            FaultKind::NodePartition
            | FaultKind::InboundPartition
            | FaultKind::OutboundPartition
            | FaultKind::CanceledCommits => {
                testbed.heal_node(&self.primary.node).await?;
            }
            FaultKind::RegionPartition | FaultKind::SolePrimaryRegionPartition => {
                testbed.heal_region(self.primary_region()?.name).await?;
            }
            FaultKind::PodFreeze => {
                let at = monotonic_nanos()?;
                self.primary.set_frozen(false).await?;
                let tolerated_until = monotonic_nanos()? + THAW_GRACE_NANOS;
                thaw = Some(Thaw {
                    at,
                    tolerated_until,
                });
            }
            FaultKind::StandbysLost if self.variant() == "freeze" => {
                for standby in &self.standbys {
                    standby.set_frozen(false).await?;
                }
            }
            _ => {}
        }
        if let Some(file) = filler_file {
            std::fs::remove_file(&file)
                .with_context(|| format!("failed to remove {}", file.display()))?;
        }
        if api_down {
            inject::start_api_server(testbed).await?;
        }
        if operator_down {
            inject::scale_operator(testbed, self.operator_replicas).await?;
        }
        // An instantaneous fault ends when it begins.
        let end = if self.case.duration().is_zero() && !operator_down {
            begin
        } else {
            monotonic_nanos()?
        };
        Ok(FaultWindow {
            begin,
            removal_begin,
            end,
            thaw,
        })
    }

    fn primary_region(&self) -> Result<Region> {
        let node = Node::find(&self.primary.node);
        Ok(node.context("the primary's node")?.region)
    }

    /// Injects the fault. Returns the path of the filler file if the fault fills a volume.
    async fn inject_fault(&self) -> Result<Option<PathBuf>> {
        let (testbed, scope, primary) = (self.testbed(), self.scope(), &self.primary);
        match (self.case.kind, self.variant()) {
            (FaultKind::PostmasterKill, _) => primary.kill_postmaster()?,
            (_, "kill") if self.case.kind != FaultKind::StandbysLost => primary.kill()?,
            (FaultKind::PodKill | FaultKind::OperatorDown, _) => {
                primary.delete(scope, Some(0)).await?;
            }
            (FaultKind::Graceful, "delete") => primary.delete(scope, None).await?,
            (FaultKind::Graceful, "drain") => primary.evict(scope).await?,
            (FaultKind::Graceful, "terminate") => primary.terminate()?,
            (FaultKind::Graceful, _) => {
                let primary_region = self.primary_region()?.label;
                let mut others = self
                    .initial_status
                    .instances
                    .iter()
                    .filter(|i| i.name != primary.pod);
                let other = others.find(|i| {
                    Node::find(&i.node).is_some_and(|n| n.region.label == primary_region)
                });
                let other = other.context("no other instance in the primary's region")?;
                inject::request_switchover(scope, &self.fixture.store, &other.name).await?;
            }
            (FaultKind::RollingUpdate, _) => {
                inject::replace_pods(scope, &self.fixture.store).await?;
            }
            (FaultKind::NodePartition | FaultKind::CanceledCommits, _) => {
                testbed
                    .partition_node(&primary.node, Partition::BOTH)
                    .await?;
            }
            (FaultKind::InboundPartition, _) => {
                testbed.partition_node(&primary.node, Partition::IN).await?;
            }
            (FaultKind::OutboundPartition, _) => {
                testbed
                    .partition_node(&primary.node, Partition::OUT)
                    .await?;
            }
            (FaultKind::PodFreeze, _) => primary.set_frozen(true).await?,
            (FaultKind::RegionPartition | FaultKind::SolePrimaryRegionPartition, _) => {
                testbed
                    .partition_region(self.primary_region()?.name)
                    .await?;
            }
            (FaultKind::DiskFull, _) => {
                let file = primary.fill_volume(testbed).await?;
                inject::write_wal(scope, &primary.pod).await;
                return Ok(Some(file));
            }
            (FaultKind::PgdataWiped, "primary") => primary.wipe_pgdata()?,
            (FaultKind::PgdataWiped, _) => {
                self.standbys.first().context("no standby")?.wipe_pgdata()?;
            }
            (FaultKind::StandbysLost, variant) => {
                for standby in &self.standbys {
                    if variant == "freeze" {
                        standby.set_frozen(true).await?;
                    } else {
                        standby.kill()?;
                    }
                }
            }
            (
                FaultKind::ApiDown
                | FaultKind::ApiDownOnly
                | FaultKind::Flapping
                | FaultKind::Pauses,
                _,
            ) => {}
        }
        Ok(None)
    }

    async fn flap(&self) -> Result<()> {
        let (testbed, node) = (self.testbed(), &self.primary.node);
        let begin = Instant::now();
        while begin.elapsed() < self.case.duration() {
            testbed.partition_node(node, Partition::BOTH).await?;
            sleep(FLAP_HALF_PERIOD).await;
            testbed.heal_node(node).await?;
            sleep(FLAP_HALF_PERIOD).await;
        }
        Ok(())
    }

    /// Repeatedly freezes an instance or partitions its node. Half of the pauses hit the primary.
    async fn pause_randomly(&self) -> Result<()> {
        let (testbed, begin) = (self.testbed(), Instant::now());
        while begin.elapsed() < self.case.duration() {
            sleep(Duration::from_millis(rand::random_range(PAUSE_INTERVAL_MS))).await;
            let standby = self.standbys.choose(&mut rand::rng());
            let target = standby.filter(|_| rand::random()).unwrap_or(&self.primary);
            // Removing a fault takes as long to come into effect as injecting it.
            let end = Instant::now() + PAUSE_DURATION;
            if rand::random() {
                target.set_frozen(true).await?;
                sleep_until(end).await;
                target.set_frozen(false).await?;
            } else {
                testbed
                    .partition_node(&target.node, Partition::BOTH)
                    .await?;
                sleep_until(end).await;
                testbed.heal_node(&target.node).await?;
            }
        }
        Ok(())
    }
}
