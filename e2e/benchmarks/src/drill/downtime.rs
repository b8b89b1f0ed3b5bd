//! Compares the write downtime that a drill reports with the downtime that the failover benchmark
//! measures on the same store just before.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::case::DrillCase;
use super::runner::DrillRunner;
use super::sample::DrillSample;
use crate::failover::cases::{self, FaultKind, StoreTopology};
use crate::failover::run::StoreFixture;

/// Matches the rate of the failover benchmark's writer.
const COMMITS_PER_SECOND: u32 = 200;

/// Returns the failover benchmark case that a drill case is compared with.
fn reference_case(case: DrillCase) -> cases::FailoverCase {
    cases::FailoverCase::new(if case == DrillCase::Zone {
        FaultKind::RegionPartition
    } else {
        FaultKind::PodFreeze
    })
}

/// Returns the store topology that both the drill and its reference case need.
#[must_use]
pub fn topology(case: DrillCase) -> StoreTopology {
    reference_case(case).topology()
}

/// Runs the reference case once, and then the drill.
pub async fn run(fixture: &StoreFixture, case: DrillCase, number: usize) -> Result<DrillSample> {
    let reference = reference_case(case);
    let reference_sample = Box::pin(fixture.run(reference, 0, number)).await?;
    let fault = if case == DrillCase::Zone {
        "ZoneLost"
    } else {
        "Frozen"
    };
    let drill = DrillRunner {
        fixture,
        prefix: case.name(),
        spec: json!({
            "storeRef": { "name": fixture.store },
            "fault": { "type": fault, "seconds": reference.duration().as_secs() },
            "load": { "commitsPerSecond": COMMITS_PER_SECOND },
            // Downtime is the measured quantity, so the limit is generous.
            "expect": { "writesAgainSeconds": 60 },
        }),
        timeout: Duration::from_secs(1200),
    };
    let (sample, ..) = Box::pin(drill.run(async |_| Ok(()))).await?;
    let mut sample = sample.with_description(format!("{fault} after {reference}"));
    sample.reference_gap = Some(reference_sample.gap);
    sample.expect_verdict("Passed");
    let violations = reference_sample
        .violations
        .iter()
        .map(|v| format!("{reference}: {v}"));
    sample.violations.extend(violations);
    Ok(sample)
}
