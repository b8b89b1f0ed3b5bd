//! Compares the write downtime that a drill reports with the downtime that the failover benchmark
//! measures on the same store just before.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::case::Case;
use super::rehearsal::Rehearsal;
use super::sample::Sample;
use crate::failover::cases::{self, Kind, Shape};
use crate::failover::run::Ground;

/// Matches the rate of the failover benchmark's writer.
const COMMITS_PER_SECOND: u32 = 200;

/// Returns the failover benchmark case that a drill case is compared with.
fn beside(case: Case) -> cases::Case {
    cases::Case::of(if case == Case::Zone {
        Kind::RegionCut
    } else {
        Kind::PodFreeze
    })
}

/// Returns the store topology that both the drill and its reference case need.
#[must_use]
pub fn shape(case: Case) -> Shape {
    beside(case).shape()
}

/// Runs the reference case once, and then the drill.
pub async fn run(ground: &Ground, case: Case, number: usize) -> Result<Sample> {
    let beside = beside(case);
    let bench = Box::pin(ground.run(beside, 0, number)).await?;
    let fault = if case == Case::Zone {
        "ZoneLost"
    } else {
        "Frozen"
    };
    let drill = Rehearsal {
        ground,
        prefix: case.name(),
        spec: json!({
            "storeRef": { "name": ground.store },
            "fault": { "type": fault, "seconds": beside.lasts().as_secs() },
            "load": { "commitsPerSecond": COMMITS_PER_SECOND },
            // Downtime is the measured quantity, so the limit is generous.
            "expect": { "writesAgainSeconds": 60 },
        }),
        patience: Duration::from_secs(1200),
    };
    let (sample, ..) = Box::pin(drill.carry_out(async |_| Ok(()))).await?;
    let mut sample = sample.of(format!("{fault} after {beside}"));
    sample.beside = Some(bench.gap);
    sample.expect("Passed");
    let violations = bench.violations.iter().map(|v| format!("{beside}: {v}"));
    sample.violations.extend(violations);
    Ok(sample)
}
