//! Kills a component that runs a drill, at a random point in the drill.
//!
//! The seed determines the component, the fault, the phase and the delay. The drill's exact
//! progress at that point still varies between runs.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::json;
use tokio::time::sleep;

use super::failover_drill::{DrillStatus, FailoverDrill};
use super::rehearsal::Rehearsal;
use super::sample::Sample;
use crate::failover::inject::Victim;
use crate::failover::run::Ground;
use crate::faults::Cut;

const SYSTEM: &str = "domicile-system";
/// The approximate duration of each phase of an undisturbed drill, in seconds.
const PHASES: [(&str, f64); 5] = [
    ("Preparing", 4.0),
    ("Loading", 7.0),
    ("Broken", 20.0),
    ("Checking", 1.0),
    ("Removing", 3.0),
];
/// How long the instances are to stay frozen.
const STILL: u32 = 8;
/// The faults that have a scheduled end.
const FAULTS: [&str; 2] = ["Frozen", "ZoneLost"];
/// How often to check for the client's pod.
const AGAIN: Duration = Duration::from_millis(100);

/// The component to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mortal {
    /// The operator that runs the drill.
    Operator,
    /// The drill's client.
    Client,
    /// The client's node, with all its pods.
    ClientsNode,
}

const MORTALS: [Mortal; 3] = [Mortal::Operator, Mortal::Client, Mortal::ClientsNode];

/// Which component to kill, in which kind of drill, and when.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Death {
    of: Mortal,
    fault: &'static str,
    phase: &'static str,
    /// Time from the start of `phase` to the kill.
    after: Duration,
}

impl Death {
    fn by(seed: u32) -> Self {
        let mut random = StdRng::seed_from_u64(seed.into());
        // All phases are equally likely, because a uniformly random time would rarely hit the short
        // ones.
        let (phase, lasts) = PHASES[random.random_range(0..PHASES.len())];
        Self {
            of: MORTALS[random.random_range(0..MORTALS.len())],
            fault: FAULTS[random.random_range(0..FAULTS.len())],
            phase,
            after: Duration::from_secs_f64(random.random_range(0.0..lasts)),
        }
    }
}

/// Runs a drill and kills the component that `seed` selects. Returns `None` if the drill ended
/// before the kill.
pub async fn run(ground: &Ground, seed: u32) -> Result<Option<Sample>> {
    let death = Death::by(seed);
    let what = format!(
        "seed {seed}: {:?} is killed {:.1} s into phase {} of a {} drill",
        death.of,
        death.after.as_secs_f64(),
        death.phase,
        death.fault
    );
    println!("{what}");
    let drill = Rehearsal {
        ground,
        prefix: "killed",
        spec: json!({
            "storeRef": { "name": ground.store }, "fault": { "type": death.fault, "seconds": STILL },
            "expect": { "writesAgainSeconds": 60 },
        }),
        patience: Duration::from_secs(1200),
    };
    let dies = async |drill: &FailoverDrill| {
        let begun = |s: &DrillStatus| s.has_come_to(death.phase);
        drill.until(Duration::from_secs(1200), begun).await?;
        sleep(death.after).await;
        strike(ground, drill, death.of).await
    };
    let (sample, _, died) = Box::pin(drill.carry_out(dies)).await?;
    ensure!(
        sample.verdict != "Skipped",
        "the drill did not start: {}",
        sample.message
    );
    Ok(died.then(|| sample.of(what)))
}

/// Kills the target. Returns false if the drill ended first.
async fn strike(ground: &Ground, drill: &FailoverDrill, mortal: Mortal) -> Result<bool> {
    loop {
        let status = drill.until(Duration::from_secs(30), |_| true).await?;
        if status.has_ended() {
            return Ok(false);
        }
        if mortal == Mortal::Operator {
            let operator = status
                .operator
                .context("no operator is running the drill")?;
            let pod = operator.split('/').next().unwrap_or_default();
            let system = ground.scope.harness().scope(SYSTEM);
            let victim = Victim::find(&system, pod).await?;
            victim.kill()?;
            // Replace the pod too, because a container that is killed repeatedly goes into
            // CrashLoopBackOff.
            victim.delete(&system, Some(0)).await?;
            return Ok(true);
        }
        // The client's pod may not exist yet, or may be gone already.
        let client = Victim::find(&ground.scope, &status.run.unwrap_or_default()).await;
        if let Ok(client) = client
            && client.kill().is_ok()
        {
            if mortal == Mortal::ClientsNode {
                kill_node(ground, &client.node).await?;
            }
            return Ok(true);
        }
        sleep(AGAIN).await;
    }
}

/// Partitions a node and kills the processes of all its pods. Containers that the kubelet restarts
/// stay isolated until the partition is healed.
async fn kill_node(ground: &Ground, node: &str) -> Result<()> {
    let harness = ground.scope.harness();
    let there = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let pods = Api::<Pod>::all(harness.client()).list(&there).await?;
    let mut victims = Vec::new();
    for pod in pods {
        let scope = harness.scope(&pod.namespace().unwrap_or_default());
        // A pod that has just been deleted is skipped.
        victims.extend(Victim::find(&scope, &pod.name_any()).await);
    }
    ground.bed.cut(node, Cut::BOTH).await?;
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
    fn a_seed_says_who_dies_when_and_fifty_try_every_phase_with_everybody() {
        assert_eq!(Death::by(7), Death::by(7));
        let all = (0..50).map(Death::by);
        let all: BTreeSet<_> = all.map(|death| (death.of, death.phase)).collect();
        assert!(all.len() >= 12, "{all:?}");
    }
}
