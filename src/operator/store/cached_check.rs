//! Decides how far a plan that was made from cached objects can be trusted.

use jiff::Timestamp;

use super::assess::StatusDraft;
use super::plan::Plan;
use super::report::{build_status, owned_fields};
use super::step::{ObjectKind, Step};
use domicile_api::{PrivacyDataStore, conditions};

/// The work that a plan contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingWork {
    Nothing,
    /// Pods are missing. Creating a pod that exists after all changes nothing.
    MissingPods,
    /// Only the reported health has changed, on which no deletion depends.
    Health,
    /// Work that must be planned again from live reads.
    Other,
}

const HEALTH_CONDITIONS: [&str; 6] = [
    conditions::DURABLE,
    conditions::FAULT_TOLERANT,
    conditions::READY,
    conditions::AVAILABLE,
    conditions::RECONCILING,
    conditions::STALLED,
];

/// Classifies a plan. `draft` is the complete status that would be written.
#[must_use]
pub fn pending_work(
    store: &PrivacyDataStore,
    plan: &Plan,
    draft: &StatusDraft,
    now: Timestamp,
) -> PendingWork {
    let Some(status) = &store.status else {
        return PendingWork::Other;
    };
    if plan.stop_mode.is_some()
        || store.metadata.deletion_timestamp.is_some()
        || status.observed_generation != store.metadata.generation
        || !conditions::is_true(&status.conditions, conditions::ATTESTED)
        || !plan
            .steps
            .iter()
            .all(|step| matches!(step, Step::Create(ObjectKind::Pod, _)))
    {
        return PendingWork::Other;
    }
    if !plan.steps.is_empty() {
        return PendingWork::MissingPods;
    }
    let (mut old, mut new) = (
        owned_fields(status),
        owned_fields(&build_status(store, draft, now)),
    );
    if old == new {
        return PendingWork::Nothing;
    }
    for status in [&mut old, &mut new] {
        status.summary = None;
        for instance in &mut status.instances {
            instance.stale = None;
        }
        status
            .conditions
            .retain(|c| !HEALTH_CONDITIONS.contains(&c.type_.as_str()));
    }
    if old == new {
        PendingWork::Health
    } else {
        PendingWork::Other
    }
}
