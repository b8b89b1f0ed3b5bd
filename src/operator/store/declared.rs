//! Computes the `Declared` condition of a store: whether the databases, roles and extensions that
//! its spec declares exist. The primary creates them.
//!
//! The result is based on the primary's report and also feeds into the `Ready` condition. It never
//! causes a pod replacement or delays other steps.

use super::primary::Leader;
use super::recorded_status::instance_status;
use super::remote_clusters;
use super::role_secrets::{self, RoleSecrets};
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::privacy_data_store::declared_fingerprint;

/// Describes why the declared objects do not match the spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnappliedDeclarations {
    /// Whether the mismatch persists until a user acts.
    pub needs_user_action: bool,
    /// The problem and its remedy.
    pub message: String,
}

/// Returns whether the store declares any objects, or retains databases that it once declared.
#[must_use]
pub fn has_declarations(store: &PrivacyDataStore) -> bool {
    let mut instances = store.status.iter().flat_map(|s| &s.instances);
    declared_fingerprint(&store.spec).is_some() || instances.any(|i| !i.left_databases.is_empty())
}

/// Returns the declarations that the primary has not applied yet or cannot apply.
///
/// `primary_update_pending` is whether the primary has yet to pick up the image or parameters in
/// the spec, which may resolve its errors.
#[must_use]
pub fn find_unapplied(
    store: &PrivacyDataStore,
    roles: &RoleSecrets,
    leader: Leader<'_>,
    primary_update_pending: bool,
) -> Option<UnappliedDeclarations> {
    let desired = declared_fingerprint(&store.spec)?;
    let primary_status = instance_status(store, leader.name);
    let mut errors = role_secrets::password_errors(roles);
    let has_secret_errors = !errors.is_empty();
    errors.extend(
        primary_status
            .iter()
            .flat_map(|e| &e.declared_troubles)
            .cloned(),
    );
    let remote_primary = remote_clusters::remote_status(store, leader.name);
    let applied = primary_status.and_then(|e| e.declared.as_ref());
    let applied = applied.or_else(|| remote_primary?.declared.as_ref());
    if !errors.is_empty() && applied.is_none_or(|applied| *applied == desired) {
        let (needs_user_action, errors) = (
            has_secret_errors || !primary_update_pending,
            errors.join("; "),
        );
        return Some(UnappliedDeclarations {
            needs_user_action,
            message: match needs_user_action {
                true => errors,
                false => format!(
                    "some declared databases, roles or extensions could not be applied (will retry after the pod of \
                     primary {} is updated): {errors}",
                    leader.name
                ),
            },
        });
    }
    // A new primary has not checked yet, but the objects that the previous primary created still
    // exist.
    let awaiting_first_check = applied.is_none() && was_declared_condition_true(store);
    (applied != Some(&desired) && !awaiting_first_check).then(|| UnappliedDeclarations {
        needs_user_action: false,
        message: match remote_primary {
            Some(_) => "the primary in another Kubernetes cluster is creating the declared databases, roles and extensions; see the \
                 store's status in that cluster for progress",
            None => "the declared databases, roles and extensions are being created",
        }
        .to_owned(),
    })
}

/// Returns whether the `Declared` condition was already true for the current generation.
fn was_declared_condition_true(store: &PrivacyDataStore) -> bool {
    let reported = store.status.iter().flat_map(|s| &s.conditions);
    let mut reported = reported.filter(|c| c.type_ == conditions::DECLARED);
    reported.any(|c| c.status == "True" && c.observed_generation == store.metadata.generation)
}

/// Returns the `Declared` condition, or `None` if the store has no declarations.
#[must_use]
pub fn declared_condition(
    store: &PrivacyDataStore,
    roles: &RoleSecrets,
    leader: Leader<'_>,
    primary_update_pending: bool,
) -> Option<ConditionDraft> {
    if !has_declarations(store) {
        return None;
    }
    let kind = conditions::DECLARED;
    if let Some(unapplied) = find_unapplied(store, roles, leader, primary_update_pending) {
        let reason = match unapplied.needs_user_action {
            true => reasons::DECLARATION_REFUSED,
            false => reasons::UPDATING,
        };
        return Some(ConditionDraft::new(kind, false, reason, unapplied.message));
    }
    let instances = store.status.iter().flat_map(|s| &s.instances);
    let mut retained: Vec<&str> = instances
        .flat_map(|i| &i.left_databases)
        .map(String::as_str)
        .collect();
    retained.sort_unstable();
    retained.dedup();
    let mut message = "all declared databases, roles and extensions exist".to_owned();
    if !retained.is_empty() {
        message = format!(
            "{message}; databases that were removed from spec.databases are retained with their data: {}",
            retained.join(", ")
        );
    }
    Some(ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        message,
    ))
}
