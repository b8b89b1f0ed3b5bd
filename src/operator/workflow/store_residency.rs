//! Checks a workflow against the residency policies of the stores that it reads. A store's data
//! passes through the workers, is kept in the ledger as an export, and leaves through the gateways,
//! so a workflow with a laxer policy would carry it out of the store's regions.
//!
//! This module does no I/O. Each cluster checks its own locations.

use std::collections::BTreeSet;

use kube::ResourceExt;

use super::observe::ObservedState;
use super::validate::ValidatedSpec;
use domicile_api::residency_policy::Data;
use domicile_api::rights_targets::Target;
use domicile_api::{PrivacyDataStore, names};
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
    let conflicts = targets.filter_map(|target| {
        let store = store_of(observed, target)?;
        let policy = &store.spec.residency_policy_ref.name;
        let regions = observed.regions.iter().map(AsRef::as_ref);
        let permissions = ResidencyPermissions::resolve(observed.store_policies.get(policy)?, regions);
        let locations = forbidden_locations(observed, validated, target, store, &permissions);
        if locations.is_empty() {
            return None;
        }
        Some(StoreConflict {
            message: format!(
                "target {}: ResidencyPolicy {policy} of store {} does not permit its data in the workflow's {}. Give the workflow and \
                 its ledger's store a policy that is at least as strict, or use a separate workflow for this store",
                target.name,
                store.name_any(),
                Vec::from_iter(locations).join(", ")
            ),
            is_new: !is_running(observed, target, policy),
        })
    });
    conflicts.collect()
}

/// Returns the store that a target names, or whose connection Secret it uses.
fn store_of<'a>(observed: &'a ObservedState, target: &Target) -> Option<&'a PrivacyDataStore> {
    let postgres = target.postgresql.as_ref()?;
    if let Some(reference) = &postgres.store_ref {
        return observed.stores.get(&reference.name).map(AsRef::as_ref);
    }
    let secret = &postgres.url_from.as_ref()?.secret_key_ref.name;
    observed.stores.iter().find_map(|(name, store)| {
        let roles = store.spec.roles.iter();
        let mut secrets = roles.map(|role| names::role_secret(name, &role.name));
        (*secret == names::app_secret(name) || secrets.any(|s| s == *secret)).then_some(&**store)
    })
}

/// Returns whether the workflow already reads `target`, or another store that has this policy.
fn is_running(observed: &ObservedState, target: &Target, policy: &str) -> bool {
    let Some(running) = observed.running_config() else {
        // The keys outlive the workflow, so one that is recreated after a disaster is not new.
        return observed.keys.is_some();
    };
    let has_access = |store: &PrivacyDataStore| {
        let mut rights = store.status.iter().flat_map(|status| &status.rights);
        store.spec.residency_policy_ref.name == policy
            && rights.any(|a| a.workflow == observed.workflow.name_any() && !a.tables.is_empty())
    };
    // A store does not record who connects with a URL.
    let has_url = target.postgresql.iter().any(|p| p.url_from.is_some());
    (has_url && running.targets.iter().any(|t| t.name == target.name))
        || observed.stores.values().any(|store| has_access(store))
}

/// Describes the locations of the workflow that `permissions`, the policy of `store`, forbid.
fn forbidden_locations(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
    target: &Target,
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
        // Only the workers in a target's own regions reach it.
        let reachable = target
            .region
            .clone()
            .map_or_else(|| regions_of(store), |r| vec![r]);
        let workers = validated.pools.iter().map(|pool| &pool.region);
        let workers = workers.filter(|r| reachable.contains(r) && !permits(Data::Worker, r));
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
