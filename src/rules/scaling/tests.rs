//! Fixtures for the autoscaler tests.

mod readings;
mod sizes;

use std::collections::BTreeSet;

use crate::scaling::workers_by_region::workers_by_region;
use crate::scaling::*;

const NOW: f64 = 1.8e9;
const DAY: f64 = 86_400.0;
const SETTINGS: ScalingSettings = ScalingSettings {
    lag: 10.0,
    promptness: 10.0,
    connections: 10,
};

/// Returns a queue whose steps are all due `due_in` seconds after `NOW`.
fn lane(steps: u64, due: f64, step: f64) -> Lane {
    Lane {
        target: "accounts".into(),
        regions: BTreeSet::from(["us".into()]),
        due: vec![Due {
            by: NOW + due,
            steps,
        }],
        pace: Some(Pace {
            step,
            longest: step,
        }),
        ..Lane::default()
    }
}

/// Returns a sample taken `elapsed` seconds after `NOW`.
fn reading(after: f64, lanes: Vec<Lane>) -> Reading {
    Reading {
        at: NOW + after,
        ledger: "one".into(),
        timeline: 5,
        steps: lanes.iter().flat_map(|l| &l.due).map(|d| d.steps).sum(),
        lanes,
        ..Reading::default()
    }
}

/// Returns a pool whose workers are all ready.
fn pool(workers: u32) -> Pool {
    Pool {
        region: "us".into(),
        min: 0,
        max: 100,
        workers,
        ready: workers,
        busy: 0,
    }
}
