//! Runs a `ZoneLost` drill with a spike of up to 100,000 erasure requests for synthetic data
//! subjects.
//!
//! The benchmark also submits regular requests to the workflow's own gateway, and measures how much
//! the spike slows them down.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use domicile_test_support::bench_results::percentile;
use domicile_test_support::harness::{Harness, POLICY};
use jiff::Timestamp;
use serde_json::json;

use super::failover_drill::{DrillStatus, FailoverDrill};
use super::runner::DrillRunner;
use super::sample::DrillSample;
use crate::failover::bench::NAMESPACE;
use crate::failover::client::ClientTiming;
use crate::failover::run::StoreFixture;
use crate::rights::gateway_client::GatewayEndpoint;
use crate::rights::subjects;
use crate::rights::surge::{LoadProfile, RequestSample, send_load, verify_none_lost};
use crate::rights::workflow::wait_for_workflow_condition;

const STORE: &str = "consumers";
const REGION: &str = "us-west";
const CLIENT_POD: &str = "app";
/// Rate of the drill's synthetic requests. The rate is lower if the spike would otherwise last less
/// than a minute.
const SYNTHETIC_REQUESTS_PER_SECOND: usize = 200;
const REGULAR_REQUESTS_PER_SECOND: f64 = 10.0;
/// Requests in this first period are not measured. They open connections and start workers, which
/// would inflate the baseline.
const WARM_UP_DURATION: Duration = Duration::from_secs(10);
/// Long enough for a p99: it gives 1,200 samples.
const BASELINE_DURATION: Duration = Duration::from_secs(120);
const ZONE_OUTAGE_SECONDS: u32 = 60;
/// How long sessions may take to reconnect after commits resume. Requests that are due before then
/// are slowed by the fault, not by the spike.
const RECONNECT_SECONDS: f64 = 1.0;
/// Includes the drill's wait for a suitable start time and for its last request to complete.
const DRILL_TIMEOUT: Duration = Duration::from_secs(4500);

/// Creates a store and a workflow that are sized for the spike, and waits until both are Ready.
pub async fn create_fixture(harness: &Harness, binary: &Path) -> Result<StoreFixture> {
    let scope = harness.ensure_namespace(NAMESPACE).await?;
    let manifest = scope.store_manifest(STORE, &[("us-west", 2), ("us-east", 1)], |store| {
        store["spec"]["failover"] = json!({ "detectionSeconds": 3 });
        store["spec"]["storage"]["size"] = json!("8Gi");
        store["spec"]["postgres"]["parameters"]["shared_buffers"] = json!("256MB");
        store["spec"]["resources"]["requests"]["cpu"] = json!("500m");
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready(STORE).await?;
    scope.start_client(CLIENT_POD, "us-west-2", STORE).await?;
    subjects::populate_tables(&scope, CLIENT_POD, 1000).await?;
    let mut workflow = subjects::workflow_manifest(&scope.namespace, STORE, POLICY, REGION);
    if let Some(targets) = workflow["spec"]["targets"].as_array_mut() {
        targets.retain(|target| target["type"] == "PostgreSQL");
    }
    workflow["spec"]["workers"]["pools"][0]["max"] = json!(4);
    scope.apply(&workflow).await?;
    wait_for_workflow_condition(&scope, STORE, "Ready", "True").await?;
    Ok(StoreFixture {
        testbed: harness.testbed.clone(),
        scope,
        store: STORE.to_owned(),
        binary: binary.to_owned(),
        probe: ClientTiming::PROBE,
    })
}

/// Returns the duration of a spike of `requests` requests.
fn spike_seconds(requests: usize) -> usize {
    (requests / SYNTHETIC_REQUESTS_PER_SECOND).clamp(60, 900)
}

/// Runs one drill with `requests` synthetic requests, and submits regular requests before and
/// during it. Fails if a regular request is not accepted or is lost.
pub async fn run(fixture: &StoreFixture, requests: usize) -> Result<DrillSample> {
    let gateway = GatewayEndpoint::for_workflow(&fixture.scope, &fixture.store).await?;
    let duration_secs = spike_seconds(requests);
    let duration = Duration::from_secs(duration_secs as u64);
    submit_regular_requests(&gateway, WARM_UP_DURATION).await?;
    let baseline = submit_regular_requests(&gateway, duration.min(BASELINE_DURATION)).await?;
    let drill = DrillRunner {
        fixture,
        prefix: "spike",
        spec: json!({
            "storeRef": { "name": fixture.store }, "workflowRef": { "name": fixture.store },
            "fault": { "type": "ZoneLost", "seconds": ZONE_OUTAGE_SECONDS },
            "spike": { "requests": requests, "withinSeconds": duration_secs },
            "expect": { "writesAgainSeconds": 30, "requestsDoneMinutes": 45 },
        }),
        timeout: DRILL_TIMEOUT,
    };
    let during = async |drill: &FailoverDrill| {
        let is_loading = |s: &DrillStatus| s.has_reached("Loading");
        drill.wait_until(DRILL_TIMEOUT, is_loading).await?;
        let started_at = Timestamp::now();
        let submissions = submit_regular_requests(&gateway, duration).await?;
        Ok((started_at, submissions))
    };
    let (sample, status, (started_at, submissions)) = Box::pin(drill.run(during)).await?;
    verify_none_lost(&fixture.scope, &fixture.store, &baseline).await?;
    verify_none_lost(&fixture.scope, &fixture.store, &submissions).await?;

    let mut sample = sample.with_description(format!(
        "ZoneLost with {requests} requests within {duration_secs} s"
    ));
    sample.expect_verdict("Passed");
    let accepted = status.requests.as_ref().map_or(0, |r| r.accepted);
    if accepted != requests {
        let violation = format!("{accepted} of {requests} requests were accepted");
        sample.violations.push(violation);
    }
    let (in_failover, during): (Vec<_>, Vec<_>) = submissions
        .iter()
        .cloned()
        .partition(|submission| is_during_failover(&status, started_at, submission));
    for (period, samples) in [
        ("before the spike", &baseline),
        ("during the spike", &during),
        ("during the failover", &in_failover),
    ] {
        let latencies =
            [50, 90, 99, 100].map(|p| percentile(&latencies(samples), p).unwrap_or_default() * 1e3);
        println!(
            "{} regular requests {period}: p50, p90, p99 and maximum {latencies:.1?} ms",
            samples.len()
        );
    }
    let p99 = |samples: &[RequestSample]| percentile(&latencies(samples), 99);
    sample.submission_p99 = Some((p99(&baseline)?, p99(&during)?));
    sample.failover_wait = latencies(&in_failover).into_iter().reduce(f64::max);
    let retried = submissions
        .iter()
        .filter(|s| s.throttled + s.unanswered > 0);
    sample.retried = Some(retried.count());
    Ok(sample)
}

/// Returns the latencies in seconds.
fn latencies(submissions: &[RequestSample]) -> Vec<f64> {
    submissions
        .iter()
        .map(|s| s.latency.as_secs_f64())
        .collect()
}

/// Submits regular requests at a fixed rate for `duration`, without waiting for earlier responses.
/// The data subjects have no data, because only the submission latency is measured.
async fn submit_regular_requests(
    gateway: &GatewayEndpoint,
    duration: Duration,
) -> Result<Vec<RequestSample>> {
    let load = LoadProfile {
        rates: (REGULAR_REQUESTS_PER_SECOND, REGULAR_REQUESTS_PER_SECOND),
        phases: [duration, Duration::ZERO, Duration::ZERO],
        request_timeout: Duration::from_secs(120),
        latency_floor: 0.0,
    };
    let prefix = format!("real-{}", Timestamp::now().as_millisecond());
    let submissions = send_load(gateway, load, &prefix, |number| 1_000_000_000 + number).await?;
    ensure!(!submissions.is_empty(), "no requests were submitted");
    Ok(submissions)
}

/// Returns whether a request was due during the write outage or the reconnects after it. Its due
/// time is relative to `started_at`.
fn is_during_failover(
    status: &DrillStatus,
    started_at: Timestamp,
    submission: &RequestSample,
) -> bool {
    let Some(fault_time) = &status.broken_at else {
        return false;
    };
    let gap = status.measured.as_ref().map_or(0, |m| m.gap_millis);
    let offset =
        started_at.duration_since(fault_time.0).as_secs_f64() + submission.due.as_secs_f64();
    (0.0..f64::from(gap) / 1000.0 + RECONNECT_SECONDS).contains(&offset)
}

#[cfg(test)]
mod tests {
    use super::super::failover_drill::DrillCommitStats;
    use super::*;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    #[test]
    fn identifies_requests_due_during_failover() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let status = DrillStatus {
            broken_at: Some(MicroTime(at(1010))),
            measured: Some(DrillCommitStats {
                gap_millis: 3000,
                ..DrillCommitStats::default()
            }),
            ..DrillStatus::default()
        };
        let due = |seconds| RequestSample {
            due: Duration::from_secs(seconds),
            latency: Duration::ZERO,
            throttled: 0,
            unanswered: 0,
            id: String::new(),
        };
        let in_failover = |seconds| is_during_failover(&status, at(1000), &due(seconds));
        assert_eq!([9, 10, 13, 14].map(in_failover), [false, true, true, false]);
        assert!(!is_during_failover(
            &DrillStatus::default(),
            at(1000),
            &due(10)
        ));
    }

    #[test]
    fn spike_duration_scales_with_request_count() {
        assert_eq!([1_000, 20_000, 100_000].map(spike_seconds), [60, 100, 500]);
    }
}
