//! Computes the `Available` and `Durable` conditions, which are reported even while reconciliation
//! is on hold.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use crate::common::pods::pod_ready;
use crate::store::build::{SPARE_ONE, needs_all};
use crate::store::elsewhere;
use crate::store::observe::Observed;
use crate::store::primary::instance_of;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::privacy_data_store::InstanceRole;

/// Returns the `Available` condition: whether the store accepts writes.
pub(crate) fn available(observed: &Observed, primary: Option<&str>) -> ConditionDraft {
    let Some(primary) = primary else {
        return ConditionDraft::new(
            conditions::AVAILABLE,
            false,
            reasons::NO_PRIMARY,
            "the store has no primary yet",
        );
    };
    if elsewhere::is_elsewhere(&observed.store, primary) {
        return led_from_elsewhere(observed, primary);
    }
    let pod = observed.pods.iter().find(|p| p.name_any() == primary);
    let mut entries = observed.store.status.iter().flat_map(|s| &s.instances);
    let says = entries.find(|e| e.name == primary && e.role == Some(InstanceRole::Primary));
    let serves = says.is_some_and(|e| e.ready == Some(true));
    if serves && pod_ready(pod) && !unheard(observed) {
        if says.is_some_and(|e| e.commits_wait == Some(true)) {
            return ConditionDraft::new(
                conditions::AVAILABLE,
                false,
                reasons::STANDBYS_MISSING,
                format!(
                    "commits are blocked on primary {primary}: too few standbys are streaming from it"
                ),
            );
        }
        ConditionDraft::new(
            conditions::AVAILABLE,
            true,
            reasons::AS_SPECIFIED,
            format!("primary {primary} accepts writes"),
        )
    } else {
        let mut message = format!("primary {primary} is not available");
        // The instances elect the next primary, and their messages explain what prevents that.
        let entries = observed.store.status.iter().flat_map(|s| &s.instances);
        let mut said: Vec<String> = entries
            .filter(|e| e.ready != Some(true))
            .filter_map(|e| Some((e, e.message.as_deref().filter(|m| !m.is_empty())?)))
            .map(|(e, m)| format!("{}: {m}", e.name))
            .collect();
        said.sort();
        for words in said {
            message.push_str("; ");
            message.push_str(&words);
        }
        ConditionDraft::new(conditions::AVAILABLE, false, reasons::NO_PRIMARY, message)
    }
}

/// Returns the `Available` condition for a primary in a remote cluster, based on what the local
/// instances last received from it.
fn led_from_elsewhere(observed: &Observed, primary: &str) -> ConditionDraft {
    let says = elsewhere::entry(&observed.store, primary);
    let serves = says.filter(|e| e.role == Some(InstanceRole::Primary) && e.ready == Some(true));
    let (so, reason, words) = match serves {
        Some(e) if e.commits_wait == Some(true) => (
            false,
            reasons::STANDBYS_MISSING,
            format!(
                "commits are blocked on primary {primary} in another Kubernetes cluster: too few standbys are streaming from it"
            ),
        ),
        Some(_) => (
            true,
            reasons::AS_SPECIFIED,
            format!("primary {primary} in another Kubernetes cluster accepts writes"),
        ),
        None => (
            false,
            reasons::NO_PRIMARY,
            format!(
                "primary {primary} in another Kubernetes cluster is not available, or is unreachable from this cluster"
            ),
        ),
    };
    ConditionDraft::new(conditions::AVAILABLE, so, reason, words)
}

/// Returns whether at least half of the voters report no primary, so that no primary can have a
/// quorum.
///
/// A partitioned primary cannot update its own status entry, which therefore still shows it as
/// ready.
fn unheard(observed: &Observed) -> bool {
    let status = observed.store.status.as_ref();
    let Some(agreed) = status.and_then(|s| s.configuration.as_ref()) else {
        return false;
    };
    let entries = || status.into_iter().flat_map(|s| &s.instances);
    let hears_none = |voter: &&String| {
        entries().any(|e| e.name == instance_of(voter) && e.no_primary == Some(true))
    };
    let silent = agreed.voters.iter().filter(hears_none).count();
    silent > 0 && silent * 2 >= agreed.voters.len()
}

/// Returns the `Durable` condition: whether a commit survives the loss of an instance.
pub(crate) fn durable(observed: &Observed, primary: Option<&str>) -> ConditionDraft {
    let says = primary.and_then(|p| {
        observed
            .store
            .status
            .iter()
            .flat_map(|s| &s.instances)
            .find(|e| e.name == p)
    });
    let alive =
        primary.is_some_and(|p| pod_ready(observed.pods.iter().find(|pod| pod.name_any() == p)));
    let abroad = primary.and_then(|p| elsewhere::entry(&observed.store, p));
    let abroad = abroad
        .filter(|e| e.ready == Some(true))
        .and_then(|e| e.durable);
    match says.and_then(|e| e.durable).filter(|_| alive).or(abroad) {
        Some(true) => {
            let mut words =
                "commits are acknowledged only after enough synchronous standbys have flushed their WAL".to_owned();
            if let Some(waits) = eviction_that_waits(observed) {
                words.push_str("; ");
                words.push_str(&waits);
            }
            ConditionDraft::new(conditions::DURABLE, true, reasons::AS_SPECIFIED, words)
        }
        Some(false) => ConditionDraft::new(
            conditions::DURABLE,
            false,
            reasons::STANDBYS_MISSING,
            if observed.store.spec.instances_everywhere() < 2 {
                "the store has only one instance, so commits are not replicated and do not survive the loss of its volume"
            } else {
                "too few standbys are streaming from the primary"
            },
        ),
        None => ConditionDraft::new(
            conditions::DURABLE,
            false,
            reasons::NO_PRIMARY,
            "no primary is available",
        ),
    }
}

/// Explains why an instance on a cordoned or otherwise unusable node cannot be evicted yet.
fn eviction_that_waits(observed: &Observed) -> Option<String> {
    if observed.makes_spare {
        return Some(
            "the operator is adding a temporary standby so that a cordoned node can be drained"
                .to_owned(),
        );
    }
    if !needs_all(&observed.store) {
        return None;
    }
    let closed = |pod: &Pod| {
        let node = pod.spec.as_ref()?.node_name.as_deref()?;
        let found = observed.nodes.iter().find(|n| n.name == node)?;
        (!found.usable).then(|| (pod.name_any(), node.to_owned()))
    };
    let (name, node) = observed.pods.iter().find_map(closed)?;
    Some(format!(
        "{name} cannot be evicted from node {node}, because that would block commits: to drain the node, {SPARE_ONE}"
    ))
}
