//! Plans the removal of surplus instances and their objects, and the deletion of a store.
//!
//! An instance is removed only after all remaining and new instances are ready and it has left the
//! quorum. The primary is never removed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::instances::Instance;
use super::lifecycle::{delete_pod, ending, entry};
use super::observe::Observed;
use super::outside_copies::Outside;
use super::primary::{self, Leader, instance_of};
use super::spare_copy::leaves_nothing;
use super::step::{Object, Step};
use super::validate::Lawful;
use crate::common::pods::pod_ready;
use domicile_api::privacy_data_store::DeletionPolicy;
use domicile_api::residency_policy::Data;
use domicile_api::{labels, names};
use domicile_rules::placement::Placement;

/// The instances that are being removed from a store.
///
/// An instance is first marked as `leaving` in the status. The primary then removes it from the
/// voters, or performs a switchover if it is leaving itself. Only then is the pod deleted.
#[derive(Clone, Debug, Default)]
pub struct Departures {
    /// The instances that are marked as leaving, or are to be marked now.
    pub leaving: BTreeSet<String>,
    /// The leaving instances that are no longer in the quorum, so that their pods can be deleted.
    pub released: BTreeSet<String>,
}

impl Departures {
    /// Determines which instances must leave, and which of them have left the quorum.
    #[must_use]
    pub fn of(
        observed: &Observed,
        lawful: &Lawful,
        placement: &Placement,
        instances: &[Instance<'_>],
        outside: &Outside,
        leader: Leader<'_>,
    ) -> Self {
        let mut all = Self {
            leaving: outside.leaving(observed, lawful, instances, leader),
            ..Self::default()
        };
        if !lawful.problems.is_empty() {
            return all;
        }
        let complete = placement.waiting.is_empty()
            && instances
                .iter()
                .all(|i| i.pod.is_some_and(|p| pod_ready(Some(p))));
        let asked_to_leave =
            |name: &str| entry(observed, name).is_some_and(|e| e.leaving == Some(true));
        let store = observed.store.name_any();
        for pod in &observed.pods {
            let name = pod.name_any();
            let surplus = names::slot(&store, &name).is_some()
                && name != leader.name
                && instances.iter().all(|i| i.name != name);
            if surplus && (complete || asked_to_leave(&name)) {
                if asked_to_leave(&name) && released(observed, leader, &name) {
                    all.released.insert(name.clone());
                }
                all.leaving.insert(name);
            }
        }
        // A primary in a region that the spec no longer lists stays until another instance can take
        // over.
        let unasked = |i: &&Instance<'_>| {
            i.name == leader.name && lawful.wants.iter().all(|w| w.region != i.place.region)
        };
        let successor = |i: &Instance<'_>| {
            i.name != leader.name
                && lawful.permissions.permits(Data::Primary, &i.place.region)
                && entry(observed, &i.name).is_some_and(|e| e.ready == Some(true))
        };
        if let Some(primary) = instances.iter().find(unasked)
            && (asked_to_leave(&primary.name) || (complete && instances.iter().any(successor)))
        {
            all.leaving.insert(primary.name.clone());
        }
        all
    }
}

/// Returns whether an instance is, or may still be, a voter or synchronous standby of the current
/// primary.
///
/// A configuration from an earlier term is stale, so it counts as true. Without any configuration
/// the result is false.
pub(super) fn counted(observed: &Observed, leader: Leader<'_>, name: &str) -> bool {
    let status = observed.store.status.as_ref();
    status
        .and_then(|s| s.configuration.as_ref())
        .is_some_and(|c| {
            c.term < leader.term
                || c.voters
                    .iter()
                    .chain(&c.sync_members)
                    .any(|v| instance_of(v) == name)
        })
}

/// Returns whether a leaving instance has definitely left the quorum.
///
/// This is false during a change of primary, when the old primary has withdrawn its configuration
/// and the new one has reported none. The instance may then hold the latest acknowledged commits,
/// or become the next primary.
pub(super) fn released(observed: &Observed, leader: Leader<'_>, name: &str) -> bool {
    let status = observed.store.status.as_ref();
    let said = leader.term <= 1 || status.is_some_and(|s| s.configuration.is_some());
    said && !counted(observed, leader, name)
}

/// Plans the deletion of surplus instances and of the objects named after them.
///
/// Waits until all remaining instances are ready, no instance is waiting for a node, and the
/// surplus instance has left the quorum. Never deletes the primary.
pub fn retire(
    observed: &Observed,
    placement: &Placement,
    departures: &Departures,
    primary: &str,
    steps: &mut Vec<Step>,
) {
    let store = observed.store.name_any();
    let staying: Vec<String> = placement
        .placed
        .iter()
        .map(|p| names::instance(&store, p.slot))
        .collect();
    let pod = |name: &str| observed.pods.iter().find(|p| p.name_any() == name);
    let complete = placement.waiting.is_empty() && staying.iter().all(|name| pod_ready(pod(name)));
    if !placement.surplus.is_empty() && !complete {
        return;
    }
    let going = |name: &str| {
        name != primary
            && names::slot(&store, name).is_some()
            && staying.iter().all(|s| s != name)
            && pod(name).is_none_or(|p| {
                departures.released.contains(name) || p.metadata.deletion_timestamp.is_some()
            })
    };
    for pod in &observed.pods {
        if going(&pod.name_any()) && pod.metadata.deletion_timestamp.is_none() {
            steps.push(delete_pod(pod));
        }
    }
    let left = observed.children.iter();
    let left = left.filter(|((_, name), _)| going(name));
    steps.extend(left.map(|((kind, _), object)| Step::delete_child(*kind, object)));
    for (secret, uid) in &observed.secrets {
        if secret.strip_suffix("-tls").is_some_and(going) {
            steps.push(Step::delete_secret(secret, uid));
        }
    }
    let kept = observed.store.spec.deletion_policy == DeletionPolicy::Retain;
    steps.extend(delete_claims(observed, |name| {
        going(name) && (!kept || leaves_nothing(observed, name))
    }));
    let known = observed.store.status.iter().flat_map(|s| &s.instances);
    for entry in known.filter(|e| going(&e.name) && pod(&e.name).is_none()) {
        steps.push(Step::ForgetInstance {
            name: entry.name.clone(),
        });
    }
}

/// Returns whether the operator created a PVC. A user's own PVC may also carry the store label.
pub(super) fn ours(observed: &Observed, claim: &PersistentVolumeClaim) -> bool {
    names::slot(&observed.store.name_any(), &claim.name_any()).is_some()
        && claim
            .labels()
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE)
}

fn delete_claims(observed: &Observed, chosen: impl Fn(&str) -> bool) -> Vec<Step> {
    observed
        .claims
        .iter()
        .filter(|c| ours(observed, c))
        .filter(|c| chosen(&c.name_any()) && !ending(c))
        .map(|c| Step::Delete {
            object: Object::Claim,
            name: c.name_any(),
            uid: c.uid().unwrap_or_default(),
        })
        .collect()
}

/// Returns the steps for a deleted store: apply the deletion policy to its PVCs, then remove the
/// finalizer. All other objects are garbage-collected through owner references.
#[must_use]
pub fn steps_of_deletion(observed: &Observed) -> Vec<Step> {
    if !observed
        .store
        .finalizers()
        .iter()
        .any(|f| f == labels::STORE_FINALIZER)
    {
        return Vec::new();
    }
    let mut steps = match observed.store.spec.deletion_policy {
        DeletionPolicy::Delete => delete_claims(observed, |_| true),
        DeletionPolicy::Retain => mark_last_primary(observed).into_iter().collect(),
    };
    steps.push(Step::RemoveFinalizer);
    steps
}

/// Annotates the primary's PVC with the current term if it is not up to date, so that a store that
/// adopts the retained PVCs starts from this one.
fn mark_last_primary(observed: &Observed) -> Option<Step> {
    let leader = primary::of(&observed.store)?;
    entry(observed, leader.name)?.system_identifier.as_ref()?;
    let mut claims = observed.claims.iter();
    let claim = claims.find(|c| c.name_any() == leader.name && !ending(c))?;
    let marked = claim.annotations().get(labels::PRIMARY_TERM);
    let marked = marked.and_then(|term| term.parse::<i64>().ok());
    marked
        .is_none_or(|term| term < leader.term)
        .then(|| Step::MarkPrimaryVolume {
            name: claim.name_any(),
            uid: claim.uid().unwrap_or_default(),
            term: leader.term,
        })
}
