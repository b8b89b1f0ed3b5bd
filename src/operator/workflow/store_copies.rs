//! Finds the targets of a workflow that are physical copies of the store in which it looks up accounts.
//! Does no I/O.

use domicile_api::PrivacyDataStore;
use domicile_api::rights_targets::Target;
use kube::ResourceExt;

use super::observe::ObservedState;

/// Returns the value of [`domicile_requests::workflow_file::Workflow::resolve_copies`].
#[must_use]
pub fn resolve_copies(observed: &ObservedState) -> Vec<String> {
    let spec = &observed.workflow.spec;
    let store_of = |target: &Target| {
        observed
            .stores
            .get(&target.postgresql.as_ref()?.store_ref.as_ref()?.name)
    };
    let resolver = spec
        .targets
        .iter()
        .find(|target| spec.resolution_at(&target.name).is_some());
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
