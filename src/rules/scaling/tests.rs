//! Fixtures for the autoscaler tests.

mod bad_samples;
mod pool_sizes;

use std::collections::BTreeSet;

use crate::scaling::workers_by_region::workers_by_region;
use crate::scaling::*;

const NOW: f64 = 1.8e9;
const DAY: f64 = 86_400.0;
const SETTINGS: ScalingSettings = ScalingSettings {
    startup_time: 10.0,
    promptness: 10.0,
    connections_per_worker: 10,
};

/// Returns a queue whose steps are all due `due_in` seconds after `NOW`.
fn queue(steps: u64, due_in: f64, step_secs: f64) -> TargetQueue {
    TargetQueue {
        target: "accounts".into(),
        regions: BTreeSet::from(["us".into()]),
        due: vec![DueSteps {
            deadline: NOW + due_in,
            steps,
        }],
        step_duration: Some(StepDuration {
            mean: step_secs,
            longest: step_secs,
        }),
        ..TargetQueue::default()
    }
}

/// Returns a sample taken `elapsed` seconds after `NOW`.
fn sample(elapsed: f64, queues: Vec<TargetQueue>) -> BacklogSample {
    BacklogSample {
        at: NOW + elapsed,
        ledger_id: "one".into(),
        timeline: 5,
        total_steps: queues.iter().flat_map(|q| &q.due).map(|d| d.steps).sum(),
        queues,
        ..BacklogSample::default()
    }
}

/// Returns a pool whose workers are all ready.
fn pool(workers: u32) -> PoolState {
    PoolState {
        region: "us".into(),
        min: 0,
        max: 100,
        workers,
        ready: workers,
        busy: 0,
    }
}
