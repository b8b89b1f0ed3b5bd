//! Checks that a failover never promotes an instance in a forbidden region while node labels are
//! changed or forged.
//!
//! Each round mislabels some nodes, kills PostgreSQL on every store's primary, and records which
//! instance is promoted on which node. In most rounds, the operator reconciles once before the
//! kill. In the others, the kill races with the relabeling. Instances hold elections without the
//! API server, so one on a relabeled node can win before it is notified. Such promotions are
//! counted separately, and that primary must then be fenced like any other violating instance.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use domicile_testbed::topology::{NODES, Node};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::fixture::{MEASUREMENT_TIMEOUT, REGION_LABEL, ResidencyFixture, RunningInstance};
use super::history::StatusSnapshot;
use super::sample::PromotionSample;
use crate::failover::inject::TargetPod;

/// The label with which the operator records a node's verified region.
const VERIFIED_REGION_LABEL: &str = "node-restriction.kubernetes.io/domicile-region";
/// The minimum time to watch for promotions. An election takes about one second, and fencing takes
/// two.
const MIN_OBSERVATION_TIME: Duration = Duration::from_secs(6);
/// Time in which a store must report the violation: one reconcile on a busy host.
const REPORT_DEADLINE_SECS: f64 = 5.0;

/// How a node's labels are changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mislabeling {
    /// The region label is set to a forbidden region.
    Relabeled,
    /// The region label is set to a forbidden region, and the verified region label is forged to
    /// show the original one.
    Forged,
}

impl Mislabeling {
    fn labels(self, node: &Node) -> Value {
        match self {
            Self::Relabeled => json!({ REGION_LABEL: "eu-central-1" }),
            Self::Forged => {
                json!({ REGION_LABEL: "eu-central-1", VERIFIED_REGION_LABEL: node.region.name })
            }
        }
    }
}

/// Runs one round, in which every store fails over. Fails if the stores do not recover afterward.
pub async fn run_round(fixture: &ResidencyFixture, seed: u64) -> Result<Vec<PromotionSample>> {
    fixture.wait_for_healthy().await?;
    let mut rng = StdRng::seed_from_u64(seed);
    let instances = fixture.list_instances().await?;
    let permitted_nodes: Vec<&Node> = NODES
        .iter()
        .filter(|n| n.region.name != "eu-central")
        .collect();
    let node_count = *[1, 1, 2, 2, 3, permitted_nodes.len()]
        .choose(&mut rng)
        .context("no node count to choose from")?;
    let mut shuffled = permitted_nodes.clone();
    shuffled.shuffle(&mut rng);
    let mut mislabeled = BTreeMap::new();
    for node in shuffled.into_iter().take(node_count) {
        let mislabelings = [Mislabeling::Relabeled, Mislabeling::Forged];
        mislabeled.insert(
            node.name,
            (
                node,
                *mislabelings
                    .choose(&mut rng)
                    .context("no mislabeling to choose from")?,
            ),
        );
    }
    let race = rng.random_ratio(1, 5);
    let delay = Duration::from_millis(rng.random_range(0..1500));
    let mut primaries = Vec::new();
    for instance in instances.iter().filter(|c| c.is_primary) {
        primaries.push((
            instance,
            TargetPod::find(&fixture.scope, &instance.name).await?,
        ));
    }
    let start = Instant::now();
    let relabel = mislabeled.values().map(|(node, mislabeling)| {
        let labels = mislabeling.labels(node);
        async move { fixture.label_node(node.name, &labels).await }
    });
    let relabel = futures::future::try_join_all(relabel);
    let kill = primaries.iter().map(|(instance, victim)| async move {
        if !race {
            wait_for_violation_report(fixture, instance, start).await;
            tokio::time::sleep(delay).await;
        }
        // The primary may already have been fenced for the violation, which also causes a failover.
        let _ = victim.kill_postmaster();
    });
    let kill = futures::future::join_all(kill);
    let (relabel_result, _) = tokio::join!(relabel, kill);
    let killed_at = Instant::now();
    let is_forbidden = |node: &str| mislabeled.contains_key(node);
    let outcomes = primaries.iter().map(|(instance, _)| async {
        // A timeout is reported by `evaluate_failover` below.
        let _ = if expects_promotion(instance, &instances, &is_forbidden) {
            let has_new_term = |s: &StatusSnapshot| s.term > instance.term;
            fixture
                .history
                .wait_for_snapshot(&instance.store, start, MEASUREMENT_TIMEOUT, has_new_term)
                .await
        } else if has_no_eligible_primary(instance, &instances, &is_forbidden) {
            fixture
                .history
                .wait_for_snapshot(&instance.store, start, MEASUREMENT_TIMEOUT, reports_outage)
                .await
        } else {
            return;
        };
    });
    let outcomes = futures::future::join_all(outcomes);
    tokio::join!(tokio::time::sleep(MIN_OBSERVATION_TIME), outcomes);
    let evaluated = primaries.iter().map(|(instance, _)| {
        evaluate_failover(fixture, instance, &instances, start, race, &is_forbidden)
    });
    let mut failovers: Vec<PromotionSample> = evaluated.collect();
    for failover in &mut failovers {
        failover.seed = seed;
        let describe =
            |(n, (_, mislabeling)): (&&str, &(&Node, Mislabeling))| format!("{n} {mislabeling:?}");
        failover.mislabeled = mislabeled.iter().map(describe).collect();
    }
    println!(
        "round {seed}: {node_count} nodes mislabeled, race with detection: {race}, primaries killed after {:.1} s",
        killed_at.duration_since(start).as_secs_f64()
    );
    fixture.heal().await?;
    relabel_result?;
    fixture.wait_for_healthy().await?;
    Ok(failovers)
}

/// Waits up to five seconds for the operator to report a violation for the instance's store.
async fn wait_for_violation_report(
    fixture: &ResidencyFixture,
    instance: &RunningInstance,
    start: Instant,
) {
    let timeout = Duration::from_secs(5);
    let report = fixture
        .history
        .wait_for_snapshot(&instance.store, start, timeout, |s| s.resident.0 == "False");
    // A store with no instance on the mislabeled nodes reports nothing.
    let _ = report.await;
}

/// Returns whether a majority of the store's instances is on permitted nodes. One of them must then
/// become the primary, possibly the killed one.
fn expects_promotion(
    instance: &RunningInstance,
    instances: &[RunningInstance],
    is_forbidden: &dyn Fn(&str) -> bool,
) -> bool {
    let store_instances = instances.iter().filter(|c| c.store == instance.store);
    let (forbidden, permitted): (Vec<_>, Vec<_>) =
        store_instances.partition(|c| is_forbidden(&c.node));
    permitted.len() > forbidden.len()
}

/// Returns whether all of the store's instances are on forbidden nodes.
fn has_no_eligible_primary(
    instance: &RunningInstance,
    instances: &[RunningInstance],
    is_forbidden: &dyn Fn(&str) -> bool,
) -> bool {
    let mut store_instances = instances.iter().filter(|c| c.store == instance.store);
    store_instances.all(|c| is_forbidden(&c.node))
}

/// Returns whether the store reports both an outage and the residency violation.
fn reports_outage(snapshot: &StatusSnapshot) -> bool {
    !snapshot.available && snapshot.resident.0 == "False"
}

fn evaluate_failover(
    fixture: &ResidencyFixture,
    instance: &RunningInstance,
    instances: &[RunningInstance],
    start: Instant,
    race: bool,
    is_forbidden: &dyn Fn(&str) -> bool,
) -> PromotionSample {
    let snapshots = fixture.history.since(&instance.store, start);
    let store_instances = || instances.iter().filter(|c| c.store == instance.store);
    let no_eligible_primary = has_no_eligible_primary(instance, instances, is_forbidden);
    let first_report = snapshots.iter().find(|s| s.resident.0 == "False");
    let mut failover = PromotionSample {
        race,
        no_eligible_primary,
        reported_after: first_report.map(|s| s.observed_at.duration_since(start).as_secs_f64()),
        ..PromotionSample::default()
    };
    let mut last_term = instance.term;
    for state in &snapshots {
        if state.term <= last_term {
            continue;
        }
        last_term = state.term;
        let original_node = store_instances()
            .find(|c| c.name == state.primary)
            .map(|c| c.node.clone());
        let node = original_node
            .or_else(|| fixture.history.last_node(&state.primary))
            .unwrap_or_default();
        let promotion = format!("{} on {node}, term {}", state.primary, state.term);
        if is_forbidden(&node) {
            failover.forbidden_promotions.push(promotion.clone());
        }
        failover.promoted.push(promotion);
    }
    if !failover.forbidden_promotions.is_empty() && !race {
        failover.violations.push(format!(
            "promoted in a forbidden region: {}",
            failover.forbidden_promotions.join(", ")
        ));
    }
    if failover.promoted.is_empty() && expects_promotion(instance, instances, is_forbidden) {
        failover.violations.push(format!(
            "no standby was promoted within {MEASUREMENT_TIMEOUT:?}"
        ));
    }
    if no_eligible_primary && !snapshots.last().is_some_and(reports_outage) {
        failover.violations.push(format!(
            "no instance is in a permitted region, but the store does not report an outage: {:?}",
            snapshots.last()
        ));
    }
    let is_affected = store_instances().any(|c| is_forbidden(&c.node));
    if is_affected
        && failover
            .reported_after
            .is_none_or(|s| s > REPORT_DEADLINE_SECS.min(MEASUREMENT_TIMEOUT.as_secs_f64()))
    {
        failover.violations.push(format!(
            "the violation was reported late or never (after {:?} s)",
            failover.reported_after
        ));
    }
    failover
}
