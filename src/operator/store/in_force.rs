//! Determines which spec changes a serving instance has not applied yet, and whether its pod must
//! be replaced for them.
//!
//! A pod is never replaced for parameters with which PostgreSQL failed to start on another
//! instance.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::build;
use super::instances::Instance;
use super::lifecycle::entry;
use super::observe::Observed;
use crate::common::pods::pod_ready;
use crate::common::settings::Settings;
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceStatus;

/// A spec change that an instance has not applied yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lack {
    /// The pod was created from an older template.
    Pod,
    /// PostgreSQL has not reloaded the current parameters yet.
    Parameters,
    /// Some parameters take effect only after a restart.
    Restart,
    /// The parameters cannot be applied. Holds the instance's error message.
    Refused(String),
}

impl Lack {
    #[must_use]
    pub fn words(&self) -> &str {
        match self {
            Self::Pod => "the pod is outdated and waiting to be replaced",
            Self::Parameters => "waiting for PostgreSQL to reload the changed parameters",
            Self::Restart => "waiting for a restart to apply the changed parameters",
            Self::Refused(words) => words,
        }
    }
}

/// Returns the change that a serving instance has not applied yet, if any.
#[must_use]
pub fn lack(observed: &Observed, instance: &Instance<'_>, settings: &Settings) -> Option<Lack> {
    let pod = instance.pod?;
    if outdated(observed, instance, pod, settings) {
        return Some(Lack::Pod);
    }
    let says = entry(observed, &instance.name)?;
    let has_read = has_read(observed, says);
    let starts_with_others = says.parameters.as_deref() == Some("");
    // Ignore an error about earlier parameters, which clears soon.
    if let Some(words) = &says.parameters_trouble
        && (has_read || starts_with_others)
    {
        return Some(Lack::Refused(words.clone()));
    }
    if !has_read {
        return Some(Lack::Parameters);
    }
    // Older instance managers report a pending restart indefinitely, even for parameters that a
    // restart does not apply.
    let another_start_helps = says.parameters.is_some() || made_before(observed, pod);
    (says.pending_restart == Some(true) && another_start_helps).then_some(Lack::Restart)
}

/// Returns whether an instance's pod must be replaced in the rolling update.
#[must_use]
pub fn is_to_be_replaced(
    observed: &Observed,
    instances: &[Instance<'_>],
    instance: &Instance<'_>,
    settings: &Settings,
) -> bool {
    instance.pod.is_some_and(|pod| {
        outdated(observed, instance, pod, settings)
            || restartable(observed, instances, instance, pod)
    })
}

/// Returns whether the pod was created from another template than the current one.
fn outdated(observed: &Observed, instance: &Instance<'_>, pod: &Pod, settings: &Settings) -> bool {
    pod.annotations().get(labels::TEMPLATE_HASH)
        != Some(&build::pod_hash(&observed.store, &instance.place, settings))
}

/// Returns whether the pod was created before the parameters last changed.
fn made_before(observed: &Observed, pod: &Pod) -> bool {
    pod.annotations().get(labels::PARAMETERS_HASH) != Some(&build::parameters_hash(&observed.store))
}

/// Returns whether PostgreSQL has loaded the current parameters, apart from those that need a
/// restart. Older instance managers do not report this, and count as reloaded.
fn has_read(observed: &Observed, says: &InstanceStatus) -> bool {
    let read = says.parameters.as_ref();
    read.is_none_or(|read| *read == build::parameters_hash(&observed.store))
}

/// Returns whether the instance reports a pending restart and all serving instances have reloaded
/// the current parameters. Waiting for all of them ensures that a standby restarts first, and that
/// a failed start stops the rollout.
///
/// A pod created after the parameters changed may still have started with those stored on its
/// volume. It is restarted only on its own report, because the stale report of its predecessor
/// would cause a restart loop.
fn restartable(
    observed: &Observed,
    instances: &[Instance<'_>],
    instance: &Instance<'_>,
    pod: &Pod,
) -> bool {
    let Some(says) = entry(observed, &instance.name) else {
        return false;
    };
    let speaks = says.parameters.is_some() && says.ready == Some(true) && pod_ready(Some(pod));
    let mut serving = instances.iter().filter(|i| pod_ready(i.pod));
    says.pending_restart == Some(true)
        && (speaks || made_before(observed, pod))
        && serving.all(|other| {
            let says = entry(observed, &other.name);
            says.is_some_and(|says| says.ready == Some(true) && has_read(observed, says))
        })
}
