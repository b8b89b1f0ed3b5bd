//! Computes the `Declared` condition: whether the databases, roles and extensions in the spec
//! exist.
//!
//! The result is based on the primary's report and also feeds into the `Ready` condition. It never
//! causes a pod replacement or delays other steps.

use super::elsewhere;
use super::lifecycle::entry;
use super::observe::Observed;
use super::primary::Leader;
use super::role_secrets;
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::privacy_data_store::declared_fingerprint;

/// Describes why the declared objects do not match the spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undone {
    /// Whether the mismatch persists until a user acts.
    pub needs_a_person: bool,
    /// The problem and its remedy.
    pub words: String,
}

/// Returns whether the store declares any objects, or retains databases that it once declared.
#[must_use]
pub fn concerns(store: &PrivacyDataStore) -> bool {
    let mut said = store.status.iter().flat_map(|s| &s.instances);
    declared_fingerprint(&store.spec).is_some() || said.any(|i| !i.left_databases.is_empty())
}

/// Returns the declarations that the primary has not applied yet or cannot apply.
///
/// `update_pending` is whether the primary has yet to pick up the image or parameters in the spec,
/// which may resolve its errors.
#[must_use]
pub fn undone(observed: &Observed, leader: Leader<'_>, changes: bool) -> Option<Undone> {
    let store = &observed.store;
    let wanted = declared_fingerprint(&store.spec)?;
    let says = entry(observed, leader.name);
    let mut troubles = role_secrets::troubles(observed);
    let a_persons = !troubles.is_empty();
    troubles.extend(says.iter().flat_map(|e| &e.declared_troubles).cloned());
    let far = elsewhere::entry(store, leader.name);
    let seen = says.and_then(|e| e.declared.as_ref());
    let seen = seen.or_else(|| far?.declared.as_ref());
    if !troubles.is_empty() && seen.is_none_or(|seen| *seen == wanted) {
        let (needs_a_person, troubles) = (a_persons || !changes, troubles.join("; "));
        return Some(Undone {
            needs_a_person,
            words: match needs_a_person {
                true => troubles,
                false => format!(
                    "some declared databases, roles or extensions could not be applied (will retry after the pod of \
                     primary {} is updated): {troubles}",
                    leader.name
                ),
            },
        });
    }
    // A new primary has not checked yet, but the objects that the previous primary created still
    // exist.
    let yet_to_look = seen.is_none() && was_complete(store);
    (seen != Some(&wanted) && !yet_to_look).then(|| Undone {
        needs_a_person: false,
        words: match far {
            Some(_) => "the primary in another Kubernetes cluster is creating the declared databases, roles and extensions; see the \
                 store's status in that cluster for progress",
            None => "the declared databases, roles and extensions are being created",
        }
        .to_owned(),
    })
}

/// Returns whether the `Declared` condition was already true for the current generation.
fn was_complete(store: &PrivacyDataStore) -> bool {
    let said = store.status.iter().flat_map(|s| &s.conditions);
    let mut said = said.filter(|c| c.type_ == conditions::DECLARED);
    said.any(|c| c.status == "True" && c.observed_generation == store.metadata.generation)
}

/// Returns the `Declared` condition, or `None` if the store has no declarations.
#[must_use]
pub fn verdict(observed: &Observed, leader: Leader<'_>, changes: bool) -> Option<ConditionDraft> {
    let store = &observed.store;
    if !concerns(store) {
        return None;
    }
    let kind = conditions::DECLARED;
    if let Some(undone) = undone(observed, leader, changes) {
        let reason = match undone.needs_a_person {
            true => reasons::DECLARATION_REFUSED,
            false => reasons::UPDATING,
        };
        return Some(ConditionDraft::new(kind, false, reason, undone.words));
    }
    let said = store.status.iter().flat_map(|s| &s.instances);
    let mut left: Vec<&str> = said
        .flat_map(|i| &i.left_databases)
        .map(String::as_str)
        .collect();
    left.sort_unstable();
    left.dedup();
    let mut words = "all declared databases, roles and extensions exist".to_owned();
    if !left.is_empty() {
        words = format!(
            "{words}; databases that were removed from spec.databases are retained with their data: {}",
            left.join(", ")
        );
    }
    Some(ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        words,
    ))
}
