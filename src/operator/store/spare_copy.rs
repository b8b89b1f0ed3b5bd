//! Adds a temporary standby during a node drain if the store cannot commit without the instance on
//! that node.
//!
//! If both instances of a store must acknowledge each commit, neither can be evicted. A third
//! instance is therefore created first, after which the PodDisruptionBudget allows the eviction.
//! The surplus PVC is deleted afterward. Volumes that would take hours to clone are left to the
//! user.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::build::needs_all;
use super::first_primary::initialised;
use super::instances::Instance;
use super::lifecycle::entry;
use super::observe::Observed;
use super::step::Step;
use super::storage::{amount, largest};
use super::validate::validate;
use crate::common::pods::pod_ready;
use domicile_api::labels;
use domicile_rules::residency::{NodeFacts, locate};

/// The largest volume for which a temporary standby is created automatically.
const MOST: &str = "100Gi";

/// Returns the observed state with one more instance in the spec, if a node drain calls for a
/// temporary standby.
#[must_use]
pub fn with_spare(observed: &Observed) -> Option<Observed> {
    let region = region_short_of_one(observed)?;
    let mut store = (*observed.store).clone();
    let mut placement = store.spec.placement_mut().iter_mut();
    placement.find(|p| p.region == region)?.instances += 1;
    let more = Observed {
        store: Arc::new(store),
        makes_spare: true,
        ..observed.clone()
    };
    // The requirements for new volumes must not stall a store that needs no new volume otherwise.
    let lawful = validate(&more).is_ok_and(|lawful| lawful.problems.is_empty());
    lawful.then_some(more)
}

/// Returns the region of a ready instance on a cordoned node, if another node there can host a
/// temporary standby or one already exists.
fn region_short_of_one(observed: &Observed) -> Option<String> {
    let store = &observed.store;
    let small = || largest(observed).is_some_and(|held| amount(held) <= amount(MOST));
    let stays = store.metadata.deletion_timestamp.is_none();
    if observed.emptied.is_empty()
        || !stays
        || !needs_all(store)
        || !initialised(observed)
        || !small()
    {
        return None;
    }
    let emptied = |pod: &&Pod| {
        let node = pod.spec.as_ref().and_then(|s| s.node_name.as_ref());
        pod_ready(Some(pod)) && node.is_some_and(|node| observed.emptied.contains(node))
    };
    let name = observed.pods.iter().find(emptied)?.name_any();
    let claim = observed.claims.iter().find(|c| c.name_any() == name)?;
    let region = claim.labels().get(labels::REGION)?;
    let taken = |node: &NodeFacts| {
        let mut there = observed
            .pods
            .iter()
            .filter_map(|p| p.spec.as_ref()?.node_name.as_deref());
        there.any(|name| name == node.name)
    };
    let regions = || observed.regions.iter().map(AsRef::as_ref);
    let free = |node: &NodeFacts| {
        node.usable && !taken(node) && locate(node, regions()).region() == Some(region)
    };
    let asked_for = usize::try_from(store.spec.instances()).unwrap_or(usize::MAX);
    let made = observed.pods.len() > asked_for;
    (made || observed.nodes.iter().any(free)).then(|| region.clone())
}

/// Returns whether a removed instance's PVC is surplus because of a temporary standby, so that it
/// is deleted even under the `Retain` policy.
pub(super) fn leaves_nothing(observed: &Observed, name: &str) -> bool {
    let marked = |name: Option<&str>| {
        let mut claims = observed.claims.iter();
        claims.any(|c| {
            c.annotations().contains_key(labels::SPARE)
                && name.is_none_or(|name| c.name_any() == name)
        })
    };
    // Either the temporary standby itself or, if that has become the primary, the instance that is
    // removed in its place. PVCs retained earlier have no status entry and are kept.
    marked(Some(name)) || (marked(None) && entry(observed, name).is_some())
}

/// Plans the removal of the temporary annotation from a PVC whose instance has become a regular
/// one.
pub(super) fn keep(observed: &Observed, instances: &[Instance<'_>], steps: &mut Vec<Step>) {
    let stays = |name: &str| instances.iter().any(|i| i.name == name);
    if observed.makes_spare || !observed.pods.iter().all(|p| stays(&p.name_any())) {
        return;
    }
    let claims = instances.iter().filter_map(|i| i.claim);
    let spare = claims.filter(|c| c.annotations().contains_key(labels::SPARE));
    steps.extend(spare.map(|c| Step::KeepVolume {
        name: c.name_any(),
        uid: c.uid().unwrap_or_default(),
    }));
}
