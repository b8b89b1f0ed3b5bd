//! Explains why a store has stopped accepting writes and will not resume by itself: what it waits
//! for, and what an administrator can do. The result makes the store `Stalled`.
//!
//! An instance that is starting, rewinding or cloning counts as available, however long it takes.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::AssessmentInput;
use super::available::available_condition;
use crate::common::pods::{is_pod_ready, startup_error};
use crate::store::instances::Instance;
use crate::store::recorded_status::instance_status;
use crate::store::remote_clusters;
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{AVAILABLE, reasons};
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_failover::{Configuration, ElectionObstacle};
use domicile_rules::whatif::{Voter, has_lost_volume, instance_name, quorum_configuration};

/// How long an outage lasts before it is reported. A failover or a restart ends sooner.
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// How long a pod may take to get its image and its volume.
const POD_START_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);

/// Returns the rest of the grace period, or `None` unless the status records an outage.
pub fn remaining_grace(store: &PrivacyDataStore, now: Timestamp) -> Option<Duration> {
    let mut conditions = store.status.iter().flat_map(|s| &s.conditions);
    let outage = conditions.find(|c| c.type_ == AVAILABLE && c.status == "False")?;
    let elapsed = now.duration_since(outage.last_transition_time.0);
    Some(GRACE_PERIOD.saturating_sub(elapsed.try_into().unwrap_or_default()))
}

/// Returns the condition reason and the message, if the store is stalled.
pub(super) fn explain(input: &AssessmentInput<'_>) -> Option<(&'static str, String)> {
    remaining_grace(input.store, input.now).filter(Duration::is_zero)?;
    let quorum = quorum_configuration(input.store)?;
    let reason =
        available_condition(input.store, &input.workload.pods, Some(input.leader.name)).reason;
    let message = match reason {
        reasons::NO_PRIMARY => explain_missing_primary(input, &quorum),
        reasons::STANDBYS_MISSING => explain_blocked_commits(input, &quorum),
        _ => None,
    };
    Some((reason, message?))
}

fn explain_missing_primary(
    input: &AssessmentInput<'_>,
    quorum: &Configuration<Voter>,
) -> Option<String> {
    let entry = |voter: &Voter| instance_status(input.store, instance_name(voter));
    // A primary that restarts PostgreSQL in place, as in an upgrade, has not lost its role.
    let is_in_office = entry(&quorum.primary).is_none_or(|e| e.no_primary != Some(true));
    let primary = instance_name(&quorum.primary);
    if is_in_office && (is_recovering(input, primary) || awaits_first_probe(input, primary)) {
        return None;
    }
    let absences: Vec<(&Voter, &str)> = quorum
        .voters
        .iter()
        .filter_map(|voter| Some((voter, absence(input, quorum, voter)?)))
        .collect();
    let select = |has: &dyn Fn(&Voter) -> bool| -> BTreeSet<Voter> {
        quorum
            .voters
            .iter()
            .filter(|voter| has(voter))
            .cloned()
            .collect()
    };
    let connected = select(&|voter| absences.iter().all(|(absent, _)| *absent != voter));
    let with_wal = select(&|voter| entry(voter).is_none_or(|e| e.rebuilding != Some(true)));
    let candidates = select(&|voter| {
        let permitted = entry(voter).and_then(|e| e.may_be_primary);
        permitted.unwrap_or_else(|| quorum.may_be_primary.contains(voter))
    });
    let mut force = "If they are lost for good, restore a backup".to_owned();
    let is_promotable = |voter: &Voter| candidates.contains(voter) && connected.contains(voter);
    if quorum.data_voters().any(is_promotable) {
        let store = input.store.name_any();
        force = format!("{force}, or run `kubectl domicile switchover {store} --accept-data-loss`");
    }
    let (cause, advice) = match quorum.election_obstacle(&connected, &with_wal, &candidates) {
        Some(ElectionObstacle::NoMajority) => (
            format!(
                "only {} of {} voters are available, which is not a majority",
                connected.len(),
                quorum.voters.len()
            ),
            format!("Bring the missing instances back. {force}"),
        ),
        Some(ElectionObstacle::CommitsMissing) => {
            let holders = quorum.sync.members.iter().chain([&quorum.primary]);
            let missing = holders.filter(|voter| !connected.contains(*voter));
            (
                format!("acknowledged commits may exist only on {}", names(missing)),
                format!("Bring one of them back. {force}"),
            )
        }
        Some(ElectionObstacle::NoCandidate) => (
            "the residency policy does not permit any available voter to be the primary".to_owned(),
            candidate_advice(quorum, &candidates),
        ),
        None if is_any_recovering(input) => return None,
        // An instance that was cut off during the outage has left a report that still looks current.
        None => (
            "the instances cannot agree on one".to_owned(),
            "Check that their nodes are running and can reach each other".to_owned(),
        ),
    };
    let absences = absences
        .iter()
        .map(|(voter, why)| format!("; {} {why}", instance_name(voter)));
    Some(format!(
        "no primary can be elected: {cause}{}. {advice}",
        absences.collect::<String>()
    ))
}

/// Returns how to get a candidate back. It must be a voter, because only a primary admits new ones.
fn candidate_advice(quorum: &Configuration<Voter>, candidates: &BTreeSet<Voter>) -> String {
    let (permitted, forbidden): (Vec<_>, Vec<_>) = quorum
        .data_voters()
        .partition(|voter| candidates.contains(*voter));
    let mut sentences = vec!["Only a voter can be elected".to_owned()];
    if !permitted.is_empty() {
        let permitted = names(permitted.into_iter());
        sentences.push(format!("Bring back a permitted one: {permitted}"));
    }
    if !forbidden.is_empty() {
        let forbidden = names(forbidden.into_iter());
        sentences.push(format!(
            "If a node's region label or the policy forbids {forbidden} by mistake, correct it"
        ));
    }
    sentences.join(". ")
}

fn explain_blocked_commits(
    input: &AssessmentInput<'_>,
    quorum: &Configuration<Voter>,
) -> Option<String> {
    // A new store's standbys are still joining. Only the primary's cluster sees them catch up.
    let is_new = quorum.term <= 1 && quorum.sync.members.is_empty();
    let is_known = !is_new
        && quorum.data_voters().count() > 1
        && !remote_clusters::is_remote(input.store, input.leader.name);
    let waited_for = quorum
        .data_voters()
        .filter(|voter| **voter != quorum.primary);
    (is_known && !is_any_recovering(input)).then(|| {
        format!(
            "commits are blocked until {} of the standbys {} stream from the primary. Bring the missing instances back, or set \
             spec.durability to Preferred to acknowledge commits without them",
            quorum.required_acks(usize::MAX),
            names(waited_for)
        )
    })
}

/// Returns why `voter` takes no part in elections, as the rest of a sentence.
fn absence(
    input: &AssessmentInput<'_>,
    quorum: &Configuration<Voter>,
    voter: &Voter,
) -> Option<&'static str> {
    let (store, name) = (input.store, instance_name(voter));
    if quorum.witness.as_ref() == Some(voter) {
        let mut entries = store.status.iter().flat_map(|s| &s.instances);
        let is_silent =
            entries.any(|e| e.no_primary == Some(true) && e.witness_silent == Some(true));
        return is_silent.then_some("cannot vote");
    }
    if remote_clusters::is_remote(store, name) {
        let ready = remote_clusters::remote_status(store, name).and_then(|e| e.ready);
        return ready
            .is_none()
            .then_some("is unreachable in another Kubernetes cluster");
    }
    let members = input.members();
    let Some((instance, entry)) = members
        .iter()
        .find(|i| i.name == name)
        .zip(instance_status(store, name))
    else {
        let is_leaving = input.removals.leaving.contains(name);
        return Some(if is_leaving {
            "is being removed"
        } else {
            "has been removed"
        });
    };
    if has_lost_volume(voter, entry) {
        return Some("has lost its volume");
    }
    local_absence(input, instance, entry).or_else(|| {
        // Every instance that runs and reaches the API server has reported the outage by now.
        (entry.no_primary != Some(true) && !is_pod_starting(input, instance))
            .then_some("is unreachable")
    })
}

fn local_absence(
    input: &AssessmentInput<'_>,
    instance: &Instance<'_>,
    entry: &InstanceStatus,
) -> Option<&'static str> {
    let Some(pod) = instance
        .pod
        .filter(|pod| pod.metadata.deletion_timestamp.is_none())
    else {
        return Some("has no running pod");
    };
    if !is_running(instance) && !is_pod_starting(input, instance) || startup_error(pod).is_some() {
        Some("cannot start")
    } else if !is_pod_ready(Some(pod)) && input.availability().is_on_lost_node(pod) {
        Some("is on a node that is not ready or is tainted")
    } else if entry.fenced == Some(true) {
        Some("is fenced until you run `kubectl domicile unfence`")
    } else {
        (entry.role == Some(InstanceRole::Failed)).then_some("has failed")
    }
}

fn is_pod_starting(input: &AssessmentInput<'_>, instance: &Instance<'_>) -> bool {
    !is_running(instance) && instance.pod.is_some_and(|pod| is_recent(pod, input.now))
}

fn awaits_first_probe(input: &AssessmentInput<'_>, name: &str) -> bool {
    let mut pods = input.workload.pods.iter();
    pods.any(|pod| {
        pod.name_any() == name
            && input.availability().awaits_first_probe(pod)
            && is_recent(pod, input.now)
    })
}

fn is_recent(pod: &Pod, now: Timestamp) -> bool {
    let created = pod.metadata.creation_timestamp.as_ref();
    created.is_some_and(|at| now.duration_since(at.0) < POD_START_TIMEOUT)
}

fn is_running(instance: &Instance<'_>) -> bool {
    instance
        .pod
        .and_then(|pod| pod.status.as_ref()?.phase.as_deref())
        == Some("Running")
}

/// Returns whether the instance or its pod is making progress.
fn is_recovering(input: &AssessmentInput<'_>, name: &str) -> bool {
    if let Some(remote) = remote_clusters::remote_status(input.store, name) {
        // Readiness is known only while the instance's cluster is reporting.
        return remote.role == Some(InstanceRole::Starting) && remote.ready.is_some();
    }
    let members = input.members();
    let instance = members.iter().find(|i| i.name == name);
    instance
        .zip(instance_status(input.store, name))
        .is_some_and(|(instance, entry)| {
            let is_working = is_running(instance) && entry.recovering == Some(true);
            local_absence(input, instance, entry).is_none()
                && (is_working || is_pod_starting(input, instance))
        })
}

fn is_any_recovering(input: &AssessmentInput<'_>) -> bool {
    let remote = input
        .store
        .status
        .iter()
        .flat_map(|s| &s.elsewhere)
        .map(|e| &e.name);
    input
        .members()
        .iter()
        .map(|i| &i.name)
        .chain(remote)
        .any(|name| is_recovering(input, name))
}

fn names<'a>(voters: impl Iterator<Item = &'a Voter>) -> String {
    Vec::from_iter(voters.map(|voter| instance_name(voter))).join(", ")
}
