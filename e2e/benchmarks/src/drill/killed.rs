//! Kills a component that runs a drill, at a random point in the drill.
//!
//! The seed determines the component, the fault, the phase and the delay. The drill's exact
//! progress at that point still varies between runs.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_testbed::faults::Partition;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use super::failover_drill::{DrillStatus, FailoverDrill};
use super::runner::DrillRunner;
use super::sample::DrillSample;
use crate::failover::inject::TargetPod;
use crate::failover::run::StoreFixture;

const OPERATOR_NAMESPACE: &str = "domicile-system";
/// The approximate duration of each phase of an undisturbed drill, in seconds.
const PHASE_DURATIONS: [(&str, f64); 5] = [
    ("Preparing", 4.0),
    ("Loading", 7.0),
    ("Broken", 20.0),
    ("Checking", 1.0),
    ("Removing", 3.0),
];
/// How long the instances are to stay frozen.
const FAULT_SECONDS: u32 = 8;
/// The faults that have a scheduled end.
const TIMED_FAULTS: [&str; 2] = ["Frozen", "ZoneLost"];
/// How often to check for the client's pod.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The component to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KillTarget {
    /// The operator that runs the drill.
    Operator,
    /// The drill's client.
    Client,
    /// The client's node, with all its pods.
    ClientsNode,
}

const KILL_TARGETS: [KillTarget; 3] = [
    KillTarget::Operator,
    KillTarget::Client,
    KillTarget::ClientsNode,
];

/// Which component to kill, in which kind of drill, and when.
#[derive(Clone, Copy, Debug, PartialEq)]
struct KillPlan {
    target: KillTarget,
    fault: &'static str,
    phase: &'static str,
    /// Time from the start of `phase` to the kill.
    delay: Duration,
}

impl KillPlan {
    fn from_seed(seed: u32) -> Self {
        let mut rng = StdRng::seed_from_u64(seed.into());
        // All phases are equally likely, because a uniformly random time would rarely hit the short
        // ones.
        let (phase, duration) = PHASE_DURATIONS[rng.random_range(0..PHASE_DURATIONS.len())];
        Self {
            target: KILL_TARGETS[rng.random_range(0..KILL_TARGETS.len())],
            fault: TIMED_FAULTS[rng.random_range(0..TIMED_FAULTS.len())],
            phase,
            delay: Duration::from_secs_f64(rng.random_range(0.0..duration)),
        }
    }
}

/// Runs a drill and kills the component that `seed` selects. Returns `None` if the drill ended
/// before the kill.
pub async fn run(fixture: &StoreFixture, seed: u32) -> Result<Option<DrillSample>> {
    let plan = KillPlan::from_seed(seed);
    let description = format!(
        "seed {seed}: {:?} is killed {:.1} s into phase {} of a {} drill",
        plan.target,
        plan.delay.as_secs_f64(),
        plan.phase,
        plan.fault
    );
    println!("{description}");
    let drill = DrillRunner {
        fixture,
        prefix: "killed",
        spec: json!({
            "storeRef": { "name": fixture.store }, "fault": { "type": plan.fault, "seconds": FAULT_SECONDS },
            "expect": { "writesAgainSeconds": 60 },
        }),
        timeout: Duration::from_secs(1200),
    };
    let kill_during_drill = async |drill: &FailoverDrill| {
        let in_phase = |s: &DrillStatus| s.has_reached(plan.phase);
        drill
            .wait_until(Duration::from_secs(1200), in_phase)
            .await?;
        sleep(plan.delay).await;
        kill_target(fixture, drill, plan.target).await
    };
    let (sample, _, killed) = Box::pin(drill.run(kill_during_drill)).await?;
    ensure!(
        sample.verdict != "Skipped",
        "the drill did not start: {}",
        sample.message
    );
    Ok(killed.then(|| sample.with_description(description)))
}

/// Kills the target. Returns false if the drill ended first.
async fn kill_target(
    fixture: &StoreFixture,
    drill: &FailoverDrill,
    target: KillTarget,
) -> Result<bool> {
    loop {
        let status = drill.wait_until(Duration::from_secs(30), |_| true).await?;
        if status.has_ended() {
            return Ok(false);
        }
        if target == KillTarget::Operator {
            let operator = status
                .operator
                .context("no operator is running the drill")?;
            let pod = operator.split('/').next().unwrap_or_default();
            let system = fixture.scope.harness().scope(OPERATOR_NAMESPACE);
            let victim = TargetPod::find(&system, pod).await?;
            victim.kill()?;
            // Replace the pod too, because a container that is killed repeatedly goes into
            // CrashLoopBackOff.
            victim.delete(&system, Some(0)).await?;
            return Ok(true);
        }
        // The client's pod may not exist yet, or may be gone already.
        let client = TargetPod::find(&fixture.scope, &status.run.unwrap_or_default()).await;
        if let Ok(client) = client
            && client.kill().is_ok()
        {
            if target == KillTarget::ClientsNode {
                kill_node(fixture, &client.node).await?;
            }
            return Ok(true);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Partitions a node and kills the processes of all its pods. Containers that the kubelet restarts
/// stay isolated until the partition is healed.
async fn kill_node(fixture: &StoreFixture, node: &str) -> Result<()> {
    let harness = fixture.scope.harness();
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = Api::<Pod>::all(harness.client()).list(&on_node).await?;
    let mut victims = Vec::new();
    for pod in pods {
        let scope = harness.scope(&pod.namespace().unwrap_or_default());
        // A pod that has just been deleted is skipped.
        victims.extend(TargetPod::find(&scope, &pod.name_any()).await);
    }
    fixture
        .testbed
        .partition_node(node, Partition::BOTH)
        .await?;
    for victim in victims {
        let _ = victim.kill();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn seeds_are_deterministic_and_cover_most_target_phase_pairs() {
        assert_eq!(KillPlan::from_seed(7), KillPlan::from_seed(7));
        let combinations = (0..50).map(KillPlan::from_seed);
        let combinations: BTreeSet<_> =
            combinations.map(|plan| (plan.target, plan.phase)).collect();
        assert!(combinations.len() >= 12, "{combinations:?}");
    }
}
