//! Checks a workflow against the residency policies of the stores that it reads. A store's data
//! passes through the workers, is kept in the ledger as an export, and leaves through the gateways,
//! so a workflow with a laxer policy would carry it out of the store's regions.
//!
//! This module does no I/O. Each cluster checks its own locations.

use std::collections::BTreeSet;

use kube::ResourceExt;

use super::observe::ObservedState;
use super::validate::ValidatedSpec;
use domicile_api::PrivacyDataStore;
use domicile_api::residency_policy::Data;
use domicile_api::rights_targets::Target;
use domicile_rules::residency::ResidencyPermissions;

/// A target whose store's policy forbids a location of the workflow.
pub(super) struct StoreConflict {
    pub message: String,
    /// Whether the workflow has not read data under that policy yet. Otherwise it keeps running,
    /// because its requests have deadlines.
    pub is_new: bool,
}

pub(super) fn find_conflicts(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
) -> Vec<StoreConflict> {
    let spec = &observed.workflow.spec;
    // A shadow workflow handles only synthetic data.
    let targets = spec
        .targets
        .iter()
        .filter(|_| !observed.workflow.is_shadow());
    let targets = targets.filter(|target| observed.locality().has_target(target));
    let store_of = |target: &Target| {
        observed
            .stores
            .get(&target.postgresql.as_ref()?.store_ref.as_ref()?.name)
    };
    let targets = Vec::from_iter(targets.filter_map(|target| Some((target, store_of(target)?))));
    let conflicts = targets.iter().filter_map(|(target, store)| {
        let policy = &store.spec.residency_policy_ref.name;
        let regions = observed.regions.iter().map(AsRef::as_ref);
        let permissions = ResidencyPermissions::resolve(observed.store_policies.get(policy)?, regions);
        let locations = forbidden_locations(observed, validated, store, &permissions);
        if locations.is_empty() {
            return None;
        }
        let has_access = |store: &PrivacyDataStore| {
            let mut rights = store.status.iter().flat_map(|status| &status.rights);
            rights.any(|access| access.workflow == observed.workflow.name_any() && !access.tables.is_empty())
        };
        // The keys outlive the workflow, so one that is recreated after a disaster is not new.
        let is_running = (observed.running_config().is_none() && observed.keys.is_some())
            || observed.stores.values().any(|other| other.spec.residency_policy_ref.name == *policy && has_access(other));
        Some(StoreConflict {
            message: format!(
                "target {}: ResidencyPolicy {policy} of store {} does not permit its data in the workflow's {}. Give the workflow and \
                 its ledger's store a policy that is at least as strict, or use a separate workflow for this store",
                target.name,
                store.name_any(),
                Vec::from_iter(locations).join(", ")
            ),
            is_new: !is_running,
        })
    });
    conflicts.collect()
}

/// Describes the locations of the workflow that `permissions`, the policy of `store`, forbid.
fn forbidden_locations(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
    store: &PrivacyDataStore,
    permissions: &ResidencyPermissions,
) -> BTreeSet<String> {
    let permits_copy = |region: &str| {
        [Data::Primary, Data::Standby]
            .iter()
            .any(|data| permissions.permits(*data, region))
    };
    // A policy that is only meant for stores lists no workers or gateways.
    let permits = |data, region: &str| match permissions.kinds().any(|kind| kind == data) {
        true => permissions.permits(data, region),
        false => permits_copy(region),
    };
    let regions_of = |store: &PrivacyDataStore| {
        Vec::from_iter(store.spec.placement().iter().map(|p| p.region.clone()))
    };
    let mut forbidden = BTreeSet::new();
    let has_other_policy = |policy: &str| policy != permissions.policy_name();
    if has_other_policy(validated.permissions.policy_name()) {
        // Workers reach a store only from its own regions.
        let workers = validated.pools.iter().map(|pool| &pool.region);
        let workers =
            workers.filter(|r| regions_of(store).contains(r) && !permits(Data::Worker, r));
        forbidden.extend(workers.map(|region| format!("workers in {region}")));
        let gateways = validated.gateway_regions.iter().filter(|r| {
            !permits(Data::Gateway, r)
                || (validated.may_serve_exports() && !permissions.permits(Data::Export, r))
        });
        forbidden.extend(gateways.map(|region| format!("gateways in {region}")));
    }
    let ledger = observed.ledger_store();
    if let Some(ledger) =
        ledger.filter(|ledger| has_other_policy(&ledger.spec.residency_policy_ref.name))
    {
        let regions = regions_of(ledger).into_iter().filter(|r| !permits_copy(r));
        forbidden.extend(regions.map(|region| format!("ledger in {region}")));
        let backups = ledger
            .status
            .iter()
            .filter_map(|s| s.backup.as_ref()?.region.as_ref());
        let backups = backups.filter(|region| !permits(Data::Backup, region));
        forbidden.extend(backups.map(|region| format!("ledger backups in {region}")));
    }
    forbidden
}
