//! Looks up facts in the status of a store: what an instance last reported, whether the database is
//! initialized, and which instances are in the quorum. An instance is in the quorum if it votes in
//! primary elections or is a synchronous standby.

use super::primary::{Leader, instance_name};
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::InstanceStatus;

/// Returns the status entry of an instance in this Kubernetes cluster.
pub fn instance_status<'a>(store: &'a PrivacyDataStore, name: &str) -> Option<&'a InstanceStatus> {
    let status = store.status.as_ref()?;
    status.instances.iter().find(|e| e.name == name)
}

/// Returns whether the store is being deleted and holds no ledger, which would keep it serving.
#[must_use]
pub fn is_shutting_down(store: &PrivacyDataStore) -> bool {
    let mut grants = store.status.iter().flat_map(|s| &s.rights);
    store.metadata.deletion_timestamp.is_some() && !grants.any(|r| r.ledger)
}

/// Returns whether the status shows that the store has ever been initialized.
#[must_use]
pub fn is_initialized(store: &PrivacyDataStore) -> bool {
    store.status.iter().any(|status| {
        status.system_identifier.is_some()
            || status
                .instances
                .iter()
                .any(|i| i.system_identifier.is_some())
    })
}

/// Returns whether an instance is, or may still be, a voter or synchronous standby of the current
/// primary.
///
/// `status.configuration` lists the voters and synchronous standbys. A list from an earlier term
/// (election number, as in Raft) is stale, so the result is then true. If the status has no list,
/// the result is false.
pub fn may_be_in_quorum(store: &PrivacyDataStore, leader: Leader<'_>, name: &str) -> bool {
    let status = store.status.as_ref();
    status
        .and_then(|s| s.configuration.as_ref())
        .is_some_and(|c| {
            c.term < leader.term
                || c.voters
                    .iter()
                    .chain(&c.sync_members)
                    .any(|v| instance_name(v) == name)
        })
}

/// Returns whether an instance that is being removed has definitely left the quorum.
///
/// This is stricter than `!may_be_in_quorum`: after the first term, a missing
/// `status.configuration` makes it false. That field is missing during a change of primary. The
/// instance may then hold the latest acknowledged commits, or become the next primary.
pub fn has_left_quorum(store: &PrivacyDataStore, leader: Leader<'_>, name: &str) -> bool {
    let status = store.status.as_ref();
    let is_configuration_known =
        leader.term <= 1 || status.is_some_and(|s| s.configuration.is_some());
    is_configuration_known && !may_be_in_quorum(store, leader, name)
}
