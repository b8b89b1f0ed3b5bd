//! Finds the workers of a `RightsWorkflow` that do not start, and decides which of them to replace.
//!
//! Kubernetes lists an unreachable node as Ready for most of a minute, and keeps scheduling pods
//! on it. The operator labels such a worker [`labels::UNSTARTED_WORKER`] and deletes it. The pod
//! remains until the node's kubelet confirms the deletion, and all workers have an anti-affinity to
//! that label, so they avoid the node for exactly as long as it is unreachable. This needs no state
//! in the operator, and no change to the Deployment, which would restart the healthy workers.
//!
//! A worker that its kubelet has accepted, or that has no node, is only reported: its replacement
//! would have to pull the same image, or wait for the same resources. This module does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::observe::ObservedState;
use super::step::Step;
use crate::common::metadata::WORKER;
use crate::common::pods::{is_pod_ready, startup_error};
use crate::common::selectors;
use domicile_api::conditions::event_reasons;
use domicile_api::labels;
use domicile_rules::residency::violations::matching_nodes;

/// The time that a kubelet has to accept a pod. It does so before it mounts volumes or pulls the
/// image, usually within a second.
const ACCEPT_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);
/// How long a worker may be unready before it is reported. This allows for a new node or an image
/// pull.
pub(super) const STARTUP_ALLOWANCE: Duration = Duration::from_secs(120);

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

fn transition_time(pod: &Pod, kind: &str) -> Option<Timestamp> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let condition = conditions.iter().find(|c| c.type_ == kind)?;
    Some(condition.last_transition_time.as_ref()?.0)
}

/// Returns the time that is left for a scheduled pod's kubelet to accept it, which is negative
/// after the timeout. Returns `None` for all other pods.
fn time_to_accept(pod: &Pod, now: Timestamp) -> Option<SignedDuration> {
    let is_waiting = node_of(pod).is_some() && pod.status.as_ref()?.start_time.is_none();
    let scheduled_at = transition_time(pod, "PodScheduled").filter(|_| is_waiting)?;
    Some(ACCEPT_TIMEOUT - now.duration_since(scheduled_at))
}

fn is_ignored_by_kubelet(pod: &Pod, now: Timestamp) -> bool {
    time_to_accept(pod, now).is_some_and(|left| !left.is_positive())
}

fn is_marked(pod: &Pod) -> bool {
    pod.labels().contains_key(labels::UNSTARTED_WORKER)
}

fn live_workers(observed: &ObservedState) -> impl Iterator<Item = &Pod> {
    observed
        .pods_of(&[WORKER])
        .filter(|pod| pod.metadata.deletion_timestamp.is_none())
}

/// Returns the steps that replace the workers on unresponsive nodes, if another node can run them.
pub(super) fn plan_replacements(observed: &ObservedState, now: Timestamp) -> Vec<Step> {
    let unresponsive: BTreeSet<&str> = observed
        .pods_of(&[WORKER])
        .filter(|pod| is_marked(pod) || is_ignored_by_kubelet(pod, now))
        .filter_map(node_of)
        .collect();
    let can_move = |pod: &Pod| {
        let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref());
        let permitted = matching_nodes(&selectors::required_node_affinity(pod), &observed.nodes);
        let mut permitted = permitted.into_iter().flatten();
        affinity.is_some_and(|a| a.pod_anti_affinity.is_some())
            && permitted.any(|node| node.usable && !unresponsive.contains(node.name.as_str()))
    };
    // A marked pod that is not deleted would keep workers off its node forever.
    let replaced = live_workers(observed)
        .filter(|pod| is_marked(pod) || is_ignored_by_kubelet(pod, now) && can_move(pod));
    replaced
        .flat_map(|pod| {
            let (name, node) = (pod.name_any(), node_of(pod).unwrap_or_default());
            let event = Step::EmitEvent {
                reason: event_reasons::WORKER_REPLACED,
                note: format!(
                    "replaced worker {name}, because node {node} did not start it. Workers avoid the node until it responds"
                ),
            };
            let uid = pod.uid().unwrap_or_default();
            [Step::ReplaceWorker { name, uid }, event]
        })
        .collect()
}

/// Returns the time until the next timeout of a kubelet, which no watch event announces.
pub(super) fn next_timeout(observed: &ObservedState, now: Timestamp) -> Option<Duration> {
    live_workers(observed)
        .filter_map(|pod| Duration::try_from(time_to_accept(pod, now)?).ok())
        .min()
}

/// Returns the distinct causes for which workers have been unready for longer than
/// [`STARTUP_ALLOWANCE`].
pub(super) fn describe_delays(observed: &ObservedState, now: Timestamp) -> BTreeSet<String> {
    let is_delayed = |pod: &&Pod| {
        let created_at = pod.creation_timestamp().map(|time| time.0);
        let unready_since = transition_time(pod, "Ready").or(created_at);
        let unready_for = unready_since.and_then(|since| now.duration_since(since).try_into().ok());
        !is_pod_ready(Some(pod)) && unready_for >= Some(STARTUP_ALLOWANCE)
    };
    let describe = |pod: &Pod| {
        let cause = startup_error(pod).unwrap_or_else(|| match node_of(pod) {
            Some(node) if is_ignored_by_kubelet(pod, now) => {
                format!("node {node} does not start its pod")
            }
            Some(node) => format!(
                "a pod on node {node} is not ready, for example because it is pulling its image or cannot reach the ledger"
            ),
            None => "a pod has not been scheduled".to_owned(),
        });
        let region = pod.labels().get(labels::REGION).map_or("", String::as_str);
        format!("in {region}, {cause}")
    };
    let delayed = live_workers(observed).filter(is_delayed);
    delayed.map(describe).collect()
}
