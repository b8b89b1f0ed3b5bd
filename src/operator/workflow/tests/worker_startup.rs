//! Tests of the replacement and the reporting of workers that do not start.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;

use super::worker_status::set_scaling_report;
use super::*;
use crate::workflow::worker_startup::next_timeout;

const WORKER: &str = "consumers-rights-worker-us-west-1";

fn worker(cluster: &mut FakeCluster) -> &mut Pod {
    let mut pods = cluster.observed.pods.iter_mut();
    pods.find(|pod| pod.name_any() == WORKER).unwrap()
}

/// Turns a worker into one that was just scheduled on w1, and adds the node w2 to its region.
fn schedule_worker(mut cluster: FakeCluster) -> FakeCluster {
    cluster.observed.nodes.push(node("w2", "us-west"));
    cluster.settle();
    let now = cluster.now;
    let scheduled = json!({ "type": "PodScheduled", "status": "True", "lastTransitionTime": now });
    let pod = worker(&mut cluster);
    pod.metadata.creation_timestamp = Some(Time(now));
    pod.status = serde_json::from_value(json!({ "conditions": [scheduled] })).unwrap();
    cluster
}

fn replacements_after(cluster: &mut FakeCluster, seconds: i64) -> Vec<String> {
    cluster.now += SignedDuration::from_secs(seconds);
    let steps = cluster.plan().steps.into_iter();
    let names = steps.filter_map(|step| match step {
        Step::ReplaceWorker { name, .. } => Some(name),
        _ => None,
    });
    names.collect()
}

/// Asserts that the worker is never replaced, and that the `Scaled` condition reports `cause` only
/// after two minutes.
fn assert_only_reported(mut cluster: FakeCluster, cause: &str) {
    assert_eq!(replacements_after(&mut cluster, 119), [""; 0]);
    set_scaling_report(&mut cluster, |_| {});
    assert_eq!(cluster.condition(conditions::SCALED).0, "True");
    assert_eq!(replacements_after(&mut cluster, 3600), [""; 0]);
    cluster.settle();
    let (status, reason, message) = cluster.condition(conditions::SCALED);
    assert_eq!((&*status, &*reason), ("False", reasons::WORKERS_MISSING));
    assert!(message.contains(cause), "{message}");
    assert_eq!(next_timeout(&cluster.observed, cluster.now), None);
}

#[test]
fn replaces_worker_that_its_node_does_not_accept() {
    let mut cluster = schedule_worker(sample_cluster());
    assert_eq!(replacements_after(&mut cluster, 14), [""; 0]);
    assert_eq!(
        next_timeout(&cluster.observed, cluster.now),
        Some(Duration::from_secs(1))
    );
    assert_eq!(replacements_after(&mut cluster, 1), [WORKER]);
    let deployments = cluster.observed.children.clone();
    cluster.settle();
    assert!(cluster.events.iter().any(|e| e.contains("node w1")));
    assert_eq!(
        cluster.observed.children, deployments,
        "the other workers keep running"
    );
}

#[test]
fn keeps_worker_that_is_pulling_its_image() {
    let mut cluster = schedule_worker(sample_cluster());
    let now = cluster.now;
    worker(&mut cluster).status.as_mut().unwrap().start_time = Some(Time(now));
    assert_only_reported(cluster, "in us-west, a pod on node w1 is not ready");
}

#[test]
fn keeps_worker_that_cannot_be_scheduled() {
    let mut cluster = schedule_worker(sample_cluster());
    let pod = worker(&mut cluster);
    pod.spec.as_mut().unwrap().node_name = None;
    let condition = &mut pod.status.as_mut().unwrap().conditions.as_mut().unwrap()[0];
    condition.status = "False".into();
    condition.message = Some("Insufficient cpu".into());
    assert_only_reported(cluster, "cannot be scheduled: Insufficient cpu");
}

#[test]
fn keeps_worker_if_no_other_node_of_its_region_is_usable() {
    let mut cluster = schedule_worker(sample_cluster());
    cluster.observed.nodes.last_mut().unwrap().usable = false;
    assert_only_reported(cluster, "node w1 does not start its pod");
}

#[test]
fn keeps_worker_if_the_other_node_is_unresponsive_too() {
    let mut cluster = schedule_worker(sample_cluster());
    let mut earlier = worker(&mut cluster).clone();
    earlier.metadata.name = Some("earlier".into());
    earlier.metadata.deletion_timestamp = Some(Time(cluster.now));
    earlier.spec.as_mut().unwrap().node_name = Some("w2".into());
    cluster.observed.pods.push(earlier);
    assert_eq!(replacements_after(&mut cluster, 60), [""; 0]);
}

#[test]
fn keeps_worker_whose_replacement_could_return_to_the_node() {
    let mut cluster = sample_cluster();
    cluster.settings.without_node_labels = true;
    assert_only_reported(schedule_worker(cluster), "node w1 does not start its pod");
}

#[test]
fn finishes_interrupted_replacement_although_the_worker_has_started() {
    let mut cluster = settled_cluster();
    let labels = worker(&mut cluster).labels_mut();
    labels.insert(labels::UNSTARTED_WORKER.into(), "true".into());
    assert_eq!(replacements_after(&mut cluster, 0), [WORKER]);
}

#[test]
fn reports_workers_that_cannot_be_created() {
    let mut cluster = settled_cluster();
    let key = (ChildKind::Deployment, names::worker("consumers", "us-west"));
    let failure =
        json!({ "type": "ReplicaFailure", "status": "True", "message": "exceeded quota" });
    cluster.observed.children.get_mut(&key).unwrap().data["status"] =
        json!({ "conditions": [failure] });
    set_scaling_report(&mut cluster, |_| {});
    let (_, reason, message) = cluster.condition(conditions::SCALED);
    assert_eq!(reason, reasons::WORKERS_MISSING);
    assert!(message.contains("exceeded quota"), "{message}");
}
