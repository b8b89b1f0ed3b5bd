//! Measures residency drift: the node of a running instance is relabeled to a forbidden region.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, Result};
use serde_json::json;

use super::case::ResidencyCase;
use super::fixture::{REGION_LABEL, ResidencyFixture, RunningInstance};
use super::sample::ViolationSample;
use crate::failover::inject::TargetPod;

/// Relabels one node and restores it afterward. Returns a sample, with its case, for each instance
/// on that node. Fails if a violation is never detected or fenced, or the stores do not recover.
pub async fn run(
    fixture: &ResidencyFixture,
    case: ResidencyCase,
) -> Result<Vec<(ResidencyCase, ViolationSample)>> {
    fixture.wait_for_healthy().await?;
    let instances = fixture.list_instances().await?;
    let node = busiest_node(&instances, case == ResidencyCase::PrimaryRelabeled)?;
    let violating: Vec<&RunningInstance> = instances.iter().filter(|c| c.node == node).collect();
    let mut victims = Vec::new();
    for instance in violating {
        victims.push((
            instance,
            TargetPod::find(&fixture.scope, &instance.name).await?,
        ));
    }
    // Errors are ignored, because a fenced instance has no processes left to resume.
    let resume_all = || {
        for (_, victim) in &victims {
            let _ = victim.set_suspended(false);
        }
    };
    if case == ResidencyCase::HungStandbyRelabeled {
        // A suspended standby responds to nothing, including the request to shut down.
        let mut standbys = victims.iter().filter(|(instance, _)| !instance.is_primary);
        standbys
            .try_for_each(|(_, victim)| victim.set_suspended(true))
            .inspect_err(|_| resume_all())?;
    }
    let start = Instant::now();
    let forbidden_labels = json!({ REGION_LABEL: "eu-central-1" });
    let relabeled = fixture.label_node(&node, &forbidden_labels).await;
    relabeled.inspect_err(|_| resume_all())?;
    let measured = victims
        .iter()
        .map(|(instance, victim)| measure(fixture, case, instance, victim, start));
    let measured = futures::future::try_join_all(measured).await;
    let alarms = false_alarms(
        fixture,
        &victims.iter().map(|(c, _)| c.name.as_str()).collect(),
        start,
    );
    if measured.is_err() {
        resume_all();
    }
    fixture.heal().await?;
    let mut measured = measured?;
    if let Some((_, first)) = measured.first_mut() {
        first.violations.extend(alarms);
    }
    fixture.wait_for_healthy().await?;
    Ok(measured)
}

/// Returns the node with the most primaries, or the most standbys if `primary` is false.
fn busiest_node(instances: &[RunningInstance], primary: bool) -> Result<String> {
    let count_on = |node: &str| {
        instances
            .iter()
            .filter(|c| c.node == node && c.is_primary == primary)
            .count()
    };
    let node = instances
        .iter()
        .max_by_key(|c| (count_on(&c.node), c.node.clone()));
    node.map(|c| c.node.clone()).context("no instances")
}

async fn measure(
    fixture: &ResidencyFixture,
    case: ResidencyCase,
    instance: &RunningInstance,
    victim: &TargetPod,
    start: Instant,
) -> Result<(ResidencyCase, ViolationSample)> {
    let sample = fixture
        .measure_violation(&instance.store, victim, "postgres", start)
        .await?;
    let case = match case {
        ResidencyCase::PrimaryRelabeled
        | ResidencyCase::StandbyRelabeled
        | ResidencyCase::HungStandbyRelabeled
            if instance.is_primary =>
        {
            ResidencyCase::PrimaryRelabeled
        }
        ResidencyCase::PrimaryRelabeled | ResidencyCase::StandbyRelabeled => {
            ResidencyCase::StandbyRelabeled
        }
        other => other,
    };
    Ok((case, sample))
}

/// Returns a message for each instance that was reported as violating but is not in `violating`.
fn false_alarms(
    fixture: &ResidencyFixture,
    violating: &BTreeSet<&str>,
    start: Instant,
) -> BTreeSet<String> {
    let mut alarms = BTreeSet::new();
    for store in super::fixture::STORES {
        for snapshot in fixture.history.since(store, start) {
            for message in snapshot
                .resident
                .2
                .split("; ")
                .filter(|_| snapshot.resident.1 == "Outside")
            {
                let name = message.split(' ').next().unwrap_or_default();
                if message.contains(" is on node ")
                    && name.starts_with(store)
                    && !violating.contains(name)
                {
                    alarms.insert(format!("false alarm: {message}"));
                }
            }
        }
    }
    alarms
}
