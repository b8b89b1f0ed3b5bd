//! Finds the target in which a workflow looks up accounts, and the targets that are physical copies of its
//! store. Does no I/O.

use domicile_api::rights_targets::Target;
use domicile_api::{PrivacyDataStore, RightsWorkflowSpec};
use domicile_requests::resolution::derived::DerivedLookup;
use kube::ResourceExt;

use super::observe::ObservedState;

/// Returns the value of [`domicile_requests::workflow_file::Workflow::derived_lookup`].
#[must_use]
pub fn derived_lookup(spec: &RightsWorkflowSpec) -> Option<DerivedLookup> {
    if spec.resolve.is_some() {
        return None;
    }
    let systems: Vec<_> = spec
        .targets
        .iter()
        .filter_map(|t| Some((t.name.as_str(), t.system(None::<()>, &spec.targets)?)))
        .collect();
    DerivedLookup::new(systems.iter().map(|(name, system)| (*name, system)))
}

#[must_use]
pub fn resolve_target(spec: &RightsWorkflowSpec) -> Option<String> {
    let declared = spec.resolve.as_ref().map(|r| r.target.clone());
    declared.or_else(|| Some(derived_lookup(spec)?.target))
}

/// Returns the value of [`domicile_requests::workflow_file::Workflow::resolve_copies`].
#[must_use]
pub fn resolve_copies(observed: &ObservedState) -> Vec<String> {
    let spec = &observed.workflow.spec;
    let store_of = |target: &Target| {
        observed
            .stores
            .get(&target.postgresql.as_ref()?.store_ref.as_ref()?.name)
    };
    let name = resolve_target(spec);
    let resolver = spec.targets.iter().find(|t| Some(&t.name) == name.as_ref());
    let Some(accounts) = resolver.and_then(store_of) else {
        return Vec::new();
    };
    let copies = spec
        .targets
        .iter()
        .filter(|target| store_of(target).is_some_and(|store| is_copy(store, accounts)));
    copies.map(|target| target.name.clone()).collect()
}

/// A restore counts before it has data, so that workers know it by the time it is ready.
fn is_copy(store: &PrivacyDataStore, other: &PrivacyDataStore) -> bool {
    let [own, others] = [store, other].map(|s| s.status.as_ref()?.system_identifier.as_ref());
    let source = store
        .spec
        .restore
        .as_ref()
        .and_then(|restore| restore.store.rsplit('/').next());
    store.name_any() != other.name_any()
        && own.map_or(source == Some(&other.name_any()), |own| Some(own) == others)
}
