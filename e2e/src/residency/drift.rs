//! Measures residency drift: the node of a running instance is relabeled to a forbidden region.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, Result};
use serde_json::json;

use super::case::Case;
use super::ground::{Copy, Ground, REGION};
use super::sample::Sample;
use crate::failover::inject::Victim;

/// Relabels one node and restores it afterward. Returns a sample, with its case, for each instance
/// on that node. Fails if a violation is never detected or fenced, or the stores do not recover.
pub async fn run(ground: &Ground, case: Case) -> Result<Vec<(Case, Sample)>> {
    ground.whole().await?;
    let copies = ground.copies().await?;
    let node = busiest(&copies, case == Case::PrimaryRelabelled)?;
    let outside: Vec<&Copy> = copies.iter().filter(|c| c.node == node).collect();
    let mut victims = Vec::new();
    for copy in outside {
        victims.push((copy, Victim::find(&ground.scope, &copy.name).await?));
    }
    // Errors are ignored, because a fenced instance has no processes left to resume.
    let wake = || {
        for (_, victim) in &victims {
            let _ = victim.stall(false);
        }
    };
    if case == Case::HungRelabelled {
        // A suspended standby responds to nothing, including the request to shut down.
        let mut standbys = victims.iter().filter(|(copy, _)| !copy.primary);
        standbys
            .try_for_each(|(_, victim)| victim.stall(true))
            .inspect_err(|_| wake())?;
    }
    let begin = Instant::now();
    let abroad = json!({ REGION: "eu-central-1" });
    let changed = ground.label(&node, &abroad).await;
    changed.inspect_err(|_| wake())?;
    let measured = victims
        .iter()
        .map(|(copy, victim)| measure(ground, case, copy, victim, begin));
    let measured = futures::future::try_join_all(measured).await;
    let alarms = alarms(
        ground,
        &victims.iter().map(|(c, _)| c.name.as_str()).collect(),
        begin,
    );
    if measured.is_err() {
        wake();
    }
    ground.heal().await?;
    let mut measured = measured?;
    if let Some((_, first)) = measured.first_mut() {
        first.violations.extend(alarms);
    }
    ground.whole().await?;
    Ok(measured)
}

/// Returns the node with the most primaries, or the most standbys if `primary` is false.
fn busiest(copies: &[Copy], primary: bool) -> Result<String> {
    let on = |node: &str| {
        copies
            .iter()
            .filter(|c| c.node == node && c.primary == primary)
            .count()
    };
    let node = copies.iter().max_by_key(|c| (on(&c.node), c.node.clone()));
    node.map(|c| c.node.clone()).context("no instances")
}

async fn measure(
    ground: &Ground,
    case: Case,
    copy: &Copy,
    victim: &Victim,
    begin: Instant,
) -> Result<(Case, Sample)> {
    let sample = ground
        .outside(&copy.store, victim, "postgres", begin)
        .await?;
    let case = match case {
        Case::PrimaryRelabelled | Case::StandbyRelabelled | Case::HungRelabelled
            if copy.primary =>
        {
            Case::PrimaryRelabelled
        }
        Case::PrimaryRelabelled | Case::StandbyRelabelled => Case::StandbyRelabelled,
        other => other,
    };
    Ok((case, sample))
}

/// Returns a message for each instance that was reported as violating but is not in `violating`.
fn alarms(ground: &Ground, outside: &BTreeSet<&str>, begin: Instant) -> BTreeSet<String> {
    let mut alarms = BTreeSet::new();
    for store in super::ground::STORES {
        for seen in ground.history.since(store, begin) {
            for words in seen
                .resident
                .2
                .split("; ")
                .filter(|_| seen.resident.1 == "Outside")
            {
                let name = words.split(' ').next().unwrap_or_default();
                if words.contains(" is on node ")
                    && name.starts_with(store)
                    && !outside.contains(name)
                {
                    alarms.insert(format!("false alarm: {words}"));
                }
            }
        }
    }
    alarms
}
