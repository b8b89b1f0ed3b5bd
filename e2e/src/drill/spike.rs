//! Runs a `ZoneLost` drill with a spike of up to 100,000 erasure requests for synthetic data
//! subjects.
//!
//! The benchmark also submits regular requests to the workflow's own gateway, and measures how much
//! the spike slows them down.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::json;

use super::failover_drill::{DrillStatus, FailoverDrill};
use super::rehearsal::Rehearsal;
use super::sample::Sample;
use crate::failover::bench::NAMESPACE;
use crate::failover::client::Pace;
use crate::failover::run::Ground;
use crate::figures::hundredth;
use crate::harness::{Harness, POLICY};
use crate::rights::desk::Gateway;
use crate::rights::people;
use crate::rights::surge::{Load, Shot, fire, none_lost};
use crate::rights::workflow::wait_workflow;

const STORE: &str = "consumers";
const REGION: &str = "us-west";
const CLIENT: &str = "app";
/// Rate of the drill's synthetic requests. The rate is lower if the spike would otherwise last less
/// than a minute.
const INVENTED_PER_SECOND: usize = 200;
const REAL_PER_SECOND: f64 = 10.0;
/// How long regular requests are submitted before the drill, as a baseline.
const CALM: Duration = Duration::from_secs(120);
const LOST: u32 = 60;
/// How long sessions may take to reconnect after commits resume. Requests that are due before then
/// are slowed by the fault, not by the spike.
const SETTLES: f64 = 5.0;
/// Includes the drill's wait for a suitable start time and for its last request to complete.
const LONG: Duration = Duration::from_secs(4500);

/// Creates a store and a workflow that are sized for the spike, and waits until both are Ready.
pub async fn ground(harness: &Harness, program: &Path) -> Result<Ground> {
    let scope = harness.keep_namespace(NAMESPACE).await?;
    let manifest = scope.manifest(STORE, &[("us-west", 2), ("us-east", 1)], |store| {
        store["spec"]["failover"] = json!({ "detectionSeconds": 3 });
        store["spec"]["storage"]["size"] = json!("8Gi");
        store["spec"]["postgres"]["parameters"]["shared_buffers"] = json!("256MB");
        store["spec"]["resources"]["requests"]["cpu"] = json!("500m");
    });
    scope.apply(&manifest).await?;
    scope.wait_ready(STORE).await?;
    scope.client(CLIENT, "us-west-2", STORE).await?;
    people::tables(&scope, CLIENT, 1000).await?;
    let mut workflow = people::workflow(&scope.namespace, STORE, POLICY, REGION);
    if let Some(targets) = workflow["spec"]["targets"].as_array_mut() {
        targets.retain(|target| target["type"] == "PostgreSQL");
    }
    workflow["spec"]["workers"]["pools"][0]["max"] = json!(4);
    scope.apply(&workflow).await?;
    wait_workflow(&scope, STORE, "Ready", "True").await?;
    Ok(Ground {
        bed: harness.bed.clone(),
        scope,
        store: STORE.to_owned(),
        program: program.to_owned(),
        probe: Pace::PROBE,
    })
}

/// Returns the duration of a spike of `requests` requests.
fn within(requests: usize) -> usize {
    (requests / INVENTED_PER_SECOND).clamp(60, 900)
}

/// Runs one drill with `requests` synthetic requests, and submits regular requests before and
/// during it. Fails if a regular request is not accepted or is lost.
pub async fn run(ground: &Ground, requests: usize) -> Result<Sample> {
    let gateway = Gateway::of(&ground.scope, &ground.store).await?;
    let calm = file(&gateway, CALM).await?;
    let within = within(requests);
    let drill = Rehearsal {
        ground,
        prefix: "spike",
        spec: json!({
            "storeRef": { "name": ground.store }, "workflowRef": { "name": ground.store },
            "fault": { "type": "ZoneLost", "seconds": LOST },
            "spike": { "requests": requests, "withinSeconds": within },
            "expect": { "writesAgainSeconds": 30, "requestsDoneMinutes": 45 },
        }),
        patience: LONG,
    };
    let during = async |drill: &FailoverDrill| {
        let begun = |s: &DrillStatus| s.has_come_to("Loading");
        drill.until(LONG, begun).await?;
        let since = Timestamp::now();
        let shots = file(&gateway, Duration::from_secs(within as u64)).await?;
        Ok((since, shots))
    };
    let (sample, status, (since, shots)) = Box::pin(drill.carry_out(during)).await?;
    none_lost(&ground.scope, &ground.store, &calm).await?;
    none_lost(&ground.scope, &ground.store, &shots).await?;

    let mut sample = sample.of(format!(
        "ZoneLost with {requests} requests within {within} s"
    ));
    sample.expect("Passed");
    let accepted = status.requests.as_ref().map_or(0, |r| r.accepted);
    if accepted != requests {
        let said = format!("{accepted} of {requests} requests were accepted");
        sample.violations.push(said);
    }
    let undisturbed = |shot: &&Shot| !within_failover(&status, since, shot);
    let during = p99(shots.iter().filter(undisturbed))?;
    sample.filing = Some((p99(calm.iter())?, during));
    Ok(sample)
}

/// Returns the p99 latency in seconds.
fn p99<'a>(shots: impl Iterator<Item = &'a Shot>) -> Result<f64> {
    let took: Vec<f64> = shots.map(|s| s.took.as_secs_f64()).collect();
    hundredth(&took, 99)
}

/// Submits regular requests at a fixed rate for `duration`, without waiting for earlier responses.
/// The data subjects have no data, because only the submission latency is measured.
async fn file(gateway: &Gateway, lasts: Duration) -> Result<Vec<Shot>> {
    let load = Load {
        rates: (REAL_PER_SECOND, REAL_PER_SECOND),
        phases: [lasts, Duration::ZERO, Duration::ZERO],
        patience: Duration::from_secs(120),
        normal: 0.0,
    };
    let prefix = format!("real-{}", Timestamp::now().as_millisecond());
    let shots = fire(gateway, load, &prefix, |number| 1_000_000_000 + number).await?;
    ensure!(!shots.is_empty(), "no requests were submitted");
    Ok(shots)
}

/// Returns whether a request was due during the write outage or the reconnects after it. Its due
/// time is relative to `started_at`.
fn within_failover(status: &DrillStatus, since: Timestamp, shot: &Shot) -> bool {
    let Some(broken) = &status.broken_at else {
        return false;
    };
    let gap = status.measured.as_ref().map_or(0, |m| m.gap_millis);
    let after = since.duration_since(broken.0).as_secs_f64() + shot.due.as_secs_f64();
    (0.0..f64::from(gap) / 1000.0 + SETTLES).contains(&after)
}

#[cfg(test)]
mod tests {
    use super::super::failover_drill::Commits;
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    #[test]
    fn requests_within_the_failover_are_told_from_the_others() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let status = DrillStatus {
            broken_at: Some(MicroTime(at(1010))),
            measured: Some(Commits {
                gap_millis: 3000,
                ..Commits::default()
            }),
            ..DrillStatus::default()
        };
        let due = |seconds| Shot {
            due: Duration::from_secs(seconds),
            took: Duration::ZERO,
            later: 0,
            silent: 0,
            id: String::new(),
        };
        let within = |seconds| within_failover(&status, at(1000), &due(seconds));
        assert_eq!([9, 10, 17, 18].map(within), [false, true, true, false]);
        assert!(!within_failover(
            &DrillStatus::default(),
            at(1000),
            &due(10)
        ));
    }

    #[test]
    fn as_many_come_in_a_second_however_many_there_are() {
        assert_eq!([1_000, 20_000, 100_000].map(within), [60, 100, 500]);
    }
}
