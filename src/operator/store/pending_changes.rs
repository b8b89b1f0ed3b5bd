//! Determines which spec changes a serving instance of a store has not applied yet, and whether the
//! operator must replace its pod for them.
//!
//! If new parameters prevent PostgreSQL from starting on one instance, the other pods are not
//! replaced for them.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::build;
use super::image::other_spelling;
use super::instances::Instance;
use super::recorded_status::instance_status;
use crate::common::pods::{has_image_pull_error, is_pod_ready};
use crate::common::settings::Settings;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{PrivacyDataStore, labels};

/// A spec change that an instance has not applied yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PendingChange {
    /// The pod was created from an older template.
    PodOutdated,
    /// PostgreSQL has not reloaded the current parameters yet.
    Reload,
    /// Some parameters take effect only after a restart.
    Restart,
    /// Some parameters can be lowered only after the primary has restarted itself.
    Decrease,
    /// The parameters cannot be applied. Holds the instance's error message.
    Rejected(String),
}

impl PendingChange {
    #[must_use]
    pub fn message(&self) -> &str {
        match self {
            Self::PodOutdated => "the pod is outdated and waiting to be replaced",
            Self::Reload => "waiting for PostgreSQL to reload the changed parameters",
            Self::Restart => "waiting for a restart to apply the changed parameters",
            Self::Decrease => "waiting for the primary to restart with the lowered parameters",
            Self::Rejected(message) => message,
        }
    }
}

/// Returns the change that a serving instance has not applied yet, if any.
#[must_use]
pub fn pending_change(
    store: &PrivacyDataStore,
    instance: &Instance<'_>,
    settings: &Settings,
) -> Option<PendingChange> {
    let pod = instance.pod?;
    if is_outdated(store, instance, pod, settings) {
        return Some(PendingChange::PodOutdated);
    }
    let status = instance_status(store, &instance.name)?;
    let reloaded = has_reloaded(store, status);
    let started_with_fallback = status.parameters.as_deref() == Some("");
    // Ignore an error about earlier parameters, which clears soon.
    if let Some(message) = &status.parameters_trouble
        && (reloaded || started_with_fallback)
    {
        return Some(PendingChange::Rejected(message.clone()));
    }
    if !reloaded {
        return Some(PendingChange::Reload);
    }
    if status.pending_restart == Some(true) {
        return Some(PendingChange::Restart);
    }
    (status.pending_decrease == Some(true)).then_some(PendingChange::Decrease)
}

/// Returns whether an instance's pod must be replaced in the rolling update.
#[must_use]
pub fn needs_replacement(
    store: &PrivacyDataStore,
    instances: &[Instance<'_>],
    instance: &Instance<'_>,
    settings: &Settings,
) -> bool {
    instance.pod.is_some_and(|pod| {
        is_outdated(store, instance, pod, settings)
            || is_restart_due(store, instances, instance, pod)
    })
}

fn is_outdated(
    store: &PrivacyDataStore,
    instance: &Instance<'_>,
    pod: &Pod,
    settings: &Settings,
) -> bool {
    *instance
        .pod_outdated
        .get_or_init(|| has_other_template(store, instance, pod, settings))
}

/// Returns whether the pod was created from another template than the current one. Another
/// spelling of the same image counts only if the pod cannot pull its image.
pub(super) fn has_other_template(
    store: &PrivacyDataStore,
    instance: &Instance<'_>,
    pod: &Pod,
    settings: &Settings,
) -> bool {
    let is_created_from = |store: &PrivacyDataStore| {
        pod.annotations().get(labels::TEMPLATE_HASH)
            == Some(&build::pod_hash(store, &instance.placement, settings))
    };
    if is_created_from(store) {
        return false;
    }
    // The pod's own image name is no guide, because an admission webhook may have rewritten it.
    has_image_pull_error(pod)
        || other_spelling(&store.spec.postgres.image).is_none_or(|image| {
            let mut respelled = store.clone();
            respelled.spec.postgres.image = image;
            !is_created_from(&respelled)
        })
}

/// Returns whether the pod was created before the parameters last changed.
fn predates_parameters(store: &PrivacyDataStore, pod: &Pod) -> bool {
    pod.annotations().get(labels::PARAMETERS_HASH) != Some(&build::parameters_hash(store))
}

/// Returns whether PostgreSQL has loaded the current parameters, apart from those that need a
/// restart. An instance that has not reported its parameters has nothing to reload.
fn has_reloaded(store: &PrivacyDataStore, status: &InstanceStatus) -> bool {
    let loaded_hash = status.parameters.as_ref();
    loaded_hash.is_none_or(|loaded_hash| *loaded_hash == build::parameters_hash(store))
}

/// Returns whether the instance's pod should be replaced now, to apply parameters that need a
/// restart.
///
/// The instance must report a pending restart, and all serving instances must have reloaded the
/// current parameters. This wait ensures that a standby restarts first, and that a failed start
/// stops the rollout.
///
/// A pod created after the change can need a restart too, because it may have started with the
/// parameters stored on its volume. Such a pod is replaced only if it has reported the pending
/// restart itself. Acting on the previous pod's stale report would cause a restart loop.
fn is_restart_due(
    store: &PrivacyDataStore,
    instances: &[Instance<'_>],
    instance: &Instance<'_>,
    pod: &Pod,
) -> bool {
    let Some(status) = instance_status(store, &instance.name) else {
        return false;
    };
    let has_current_report = status.ready == Some(true) && is_pod_ready(Some(pod));
    let mut serving = instances.iter().filter(|i| is_pod_ready(i.pod));
    status.pending_restart == Some(true)
        && (has_current_report || predates_parameters(store, pod))
        && serving.all(|other| {
            let status = instance_status(store, &other.name);
            status.is_some_and(|status| status.ready == Some(true) && has_reloaded(store, status))
        })
}
