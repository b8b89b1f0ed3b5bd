//! Decides which Kubernetes cluster runs each worker pool of a `RightsWorkflow`, and which clusters
//! access each target. A workflow spans the clusters of the store that holds its ledger. With a
//! single-cluster ledger, everything is local.
//!
//! This module is pure and uses only the manifests, so an outage never moves a pool or a target.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::common::effective_policy::Problem;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::Cluster;
use domicile_api::rights_targets::Target;
use domicile_api::rights_workflow::WorkerPool;
use domicile_api::{PrivacyDataStore, RightsWorkflow};

#[derive(Clone, Copy)]
pub struct Locality<'a> {
    workflow: &'a RightsWorkflow,
    /// The clusters of the ledger, starting with the local one. Empty unless there are several.
    clusters: &'a [Cluster],
}

impl<'a> Locality<'a> {
    #[must_use]
    pub fn new(workflow: &'a RightsWorkflow, ledger: Option<&'a PrivacyDataStore>) -> Self {
        let clusters = ledger.map(|store| store.spec.clusters.as_slice());
        let clusters = clusters.filter(|c| c.len() > 1).unwrap_or_default();
        Self { workflow, clusters }
    }

    /// Returns whether the other clusters share the workflow. A drill's shadow workflow exists in
    /// only one.
    #[must_use]
    pub fn is_shared(self) -> bool {
        !self.clusters.is_empty() && !self.workflow.is_shadow()
    }

    /// Returns the cluster that is `named`, or else those whose placement has `region`.
    fn owners(self, named: Option<&str>, region: &str) -> BTreeSet<&'a str> {
        let owners = self.clusters.iter().filter(|cluster| match named {
            Some(name) => cluster.name == name,
            None => cluster.placement.iter().any(|p| p.region == region),
        });
        owners.map(|cluster| cluster.name.as_str()).collect()
    }

    fn pool_owners(self, pool: &WorkerPool) -> BTreeSet<&'a str> {
        self.owners(pool.cluster.as_deref(), &pool.region)
    }

    /// An object without an owner counts as local, so that its pods keep running while
    /// [`Self::problems`] reports it.
    fn includes_local(self, owners: &BTreeSet<&str>) -> bool {
        let is_owner = |local: &Cluster| owners.contains(local.name.as_str());
        owners.is_empty() || self.clusters.first().is_some_and(is_owner)
    }

    /// Returns false for a region that only other clusters use.
    #[must_use]
    pub fn has_region(self, region: &str) -> bool {
        let mut owners = self.owners(None, region);
        let pools = self.workflow.spec.workers.pools.iter();
        let in_region = pools.filter(|pool| pool.region == region);
        owners.extend(in_region.flat_map(|pool| self.pool_owners(pool)));
        self.includes_local(&owners)
    }

    #[must_use]
    pub fn has_pool(self, pool: &WorkerPool) -> bool {
        self.includes_local(&self.pool_owners(pool))
    }

    /// Returns the pools that the target's `cluster` and `region` fields allow to access it.
    pub fn pools_for(self, target: &Target) -> impl Iterator<Item = &'a WorkerPool> {
        let pools = self.workflow.spec.workers.pools.iter();
        pools.filter(move |pool| {
            let is_in = |name| self.clusters.is_empty() || self.pool_owners(pool).contains(name);
            target.region.as_ref().is_none_or(|r| *r == pool.region)
                && target.cluster.as_deref().is_none_or(is_in)
        })
    }

    /// Returns whether the local cluster needs the target's Secrets or store.
    #[must_use]
    pub fn has_target(self, target: &Target) -> bool {
        match (self.clusters.first(), &target.cluster) {
            (None, _) => true,
            (Some(local), Some(name)) => local.name == *name,
            (Some(_), None) => self.pools_for(target).any(|pool| self.has_pool(pool)),
        }
    }

    /// Returns the workflow without the pools, targets and mail relay of other clusters.
    #[must_use]
    pub fn local_part(self) -> Cow<'a, RightsWorkflow> {
        let mut workflow = Cow::Borrowed(self.workflow);
        if !self.clusters.is_empty() {
            let spec = &mut workflow.to_mut().spec;
            spec.targets.retain(|target| self.has_target(target));
            spec.workers.pools.retain(|pool| self.has_pool(pool));
            let pools = &spec.workers.pools;
            spec.mail
                .take_if(|mail| pools.iter().all(|p| p.region != mail.region));
        }
        workflow
    }

    /// Reports the pools and targets that belong to no cluster. `local` is the operator's cluster
    /// name, which a manifest may already use before the store grows.
    #[must_use]
    pub fn problems(self, local: &str) -> Vec<Problem> {
        let spec = &self.workflow.spec;
        let (store, pools) = (&spec.ledger_ref.name, &spec.workers.pools);
        let named = pools.iter().map(|p| ("pool", &p.region, &p.cluster));
        let named = named.chain(spec.targets.iter().map(|t| ("target", &t.name, &t.cluster)));
        let is_unlisted =
            |name: &&str| *name != local && self.clusters.iter().all(|c| c.name != *name);
        let unlisted = named.filter_map(|(kind, name, cluster)| {
            let cluster = cluster.as_deref().filter(is_unlisted)?;
            Some(format!(
                "{kind} {name} names cluster {cluster}, which is not in spec.clusters of store {store}: correct the name, or remove \
                 the {kind}"
            ))
        });
        let unplaced = pools.iter().filter(|pool| {
            !self.clusters.is_empty() && pool.cluster.is_none() && self.pool_owners(pool).is_empty()
        });
        let unplaced = unplaced.map(|pool| {
            format!(
                "no cluster of store {store} has region {} in its placement: set cluster on that region's entry in \
                 spec.workers.pools, or remove the pool and its targets",
                pool.region
            )
        });
        let reason = reasons::INVALID;
        let messages = unlisted.chain(unplaced);
        messages
            .map(|message| Problem { reason, message })
            .collect()
    }
}
