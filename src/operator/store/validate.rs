//! Validates the spec of a store against its residency policy, before the operator plans a
//! reconciliation. The policy lists the regions in which data is permitted.
//!
//! In addition to the policy checks shared with `RightsWorkflow`s, this verifies that the policy
//! permits the requested regions and that the StorageClass cannot place volumes outside them.
//! Rejections use the same messages as the admission policies.
//!
//! Validation does no I/O. A store that requests even one forbidden region gets no *new* instance
//! anywhere until the spec is fixed, but its existing compliant instances keep running.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::observed_state::{
    NodeTopology, ObservedSecrets, ObservedState, ObservedStorageClass, ResidencyInputs,
};
use super::remote_clusters;
use crate::common::effective_policy::PolicyUsage;
use crate::topology::plan::unidentified_region_message;
use domicile_api::conditions::reasons;
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, names};
use domicile_rules::placement::RegionRequest;
use domicile_rules::residency::{ResidencyPermissions, storage_class};

pub use crate::common::effective_policy::Problem;

/// The facts that a store's spec is checked against.
#[derive(Clone, Copy, Debug)]
pub struct ValidationInput<'a> {
    cluster_mismatch: Option<&'a str>,
    residency: &'a ResidencyInputs,
    topology: &'a NodeTopology,
    storage_class: &'a ObservedStorageClass,
    pvcs: &'a [PersistentVolumeClaim],
    secrets: &'a ObservedSecrets,
}

impl<'a> ValidationInput<'a> {
    #[must_use]
    pub fn new(state: &'a ObservedState) -> Self {
        Self {
            cluster_mismatch: state.blockers.cluster_mismatch.as_deref(),
            residency: &state.residency,
            topology: &state.topology,
            storage_class: &state.storage_classes.for_new_pvcs,
            pvcs: &state.workload.pvcs,
            secrets: &state.secrets,
        }
    }
}

/// The part of a store's spec that the residency policy permits, and the problems with the rest.
#[derive(Clone, Debug)]
pub struct ValidatedSpec {
    /// The effective permissions of the store's policy.
    pub permissions: ResidencyPermissions,
    /// The desired number of instances in each permitted region.
    pub placements: Vec<RegionRequest>,
    /// Validation problems. The operator creates nothing new while this is not empty.
    pub problems: Vec<Problem>,
}

/// Returns the data kind that every placement of a store must be permitted for: `Standby`, or
/// `Primary` if the store has only one instance. `total` is the number of instances in all
/// Kubernetes clusters.
#[must_use]
pub fn instance_data_kind(total: i32) -> Data {
    if total > 1 {
        Data::Standby
    } else {
        Data::Primary
    }
}

/// Validates a store against its residency policy.
///
/// Returns an error only if no validation is possible, for example because the policy does not
/// exist. All other problems are listed in the result.
pub fn validate(
    store: &PrivacyDataStore,
    input: &ValidationInput<'_>,
) -> Result<ValidatedSpec, Problem> {
    let ValidationInput {
        cluster_mismatch,
        residency,
        topology,
        storage_class,
        pvcs,
        secrets,
    } = *input;
    if let Some(message) = cluster_mismatch {
        return Err(Problem::new(reasons::INVALID, message.to_owned()));
    }
    let spec = &store.spec;
    let name = &spec.residency_policy_ref.name;
    let namespace = store.namespace().unwrap_or_default();
    let resolved = PolicyUsage {
        policy_name: name,
        policy: residency.policy.as_deref(),
        namespace_policy: residency.namespace_policy.as_deref(),
        namespace: &namespace,
        namespace_labels: &residency.namespace_labels,
        regions: &topology.regions,
    }
    .resolve()?;
    let own_permissions = resolved.policy_permissions;
    let total = spec.instances_everywhere();
    let data = instance_data_kind(total);
    let mut validated = ValidatedSpec {
        placements: Vec::new(),
        problems: resolved.exceeds_namespace_policy.into_iter().collect(),
        permissions: resolved.permissions,
    };
    for placement in spec.placement() {
        match own_permissions.check(data, &placement.region) {
            // Only the namespace's policy forbids this region, which was already reported above.
            Ok(()) if !validated.permissions.permits(data, &placement.region) => continue,
            Ok(()) => validated.placements.push(RegionRequest {
                region: placement.region.clone(),
                instances: u32::try_from(placement.instances).unwrap_or(0),
                zones: placement.zones.clone(),
            }),
            Err(refusal) => {
                validated.problems.push(Problem::new(
                    reasons::REGION_NOT_PERMITTED,
                    refusal.to_string(),
                ));
                continue;
            }
        }
        if !topology
            .regions
            .iter()
            .any(|r| r.name_any() == placement.region)
        {
            validated.problems.push(Problem {
                reason: reasons::REGION_NOT_FOUND,
                message: format!(
                    "Region {} does not exist: create it, or correct the store's placement",
                    placement.region
                ),
            });
        } else if residency.without_node_labels && !topology.labels_identify(&placement.region) {
            validated.problems.push(Problem {
                reason: reasons::INVALID,
                message: unidentified_region_message(&placement.region),
            });
        }
    }
    // In a multi-cluster store, only the bootstrap cluster needs a region that permits a primary.
    if remote_clusters::remote_bootstrap_primary(store).is_none()
        && !spec
            .placement()
            .iter()
            .any(|p| own_permissions.permits(Data::Primary, &p.region))
    {
        let permitted: Vec<&str> = own_permissions.regions(Data::Primary).collect();
        validated.problems.push(Problem {
            reason: reasons::REGION_NOT_PERMITTED,
            message: format!(
                "ResidencyPolicy {name} does not permit a primary in any region of the store's placement; permitted for Primary: {}",
                if permitted.is_empty() { "nowhere".to_owned() } else { permitted.join(", ") }
            ),
        });
    }
    validated.problems.extend(check_storage_class(
        storage_class,
        topology,
        &validated.permissions,
        data,
    ));
    validated
        .problems
        .extend(check_multi_cluster(store, pvcs, secrets));
    let witness = secrets.witness.as_ref().and_then(|w| w.as_ref().err());
    validated.problems.extend(witness.cloned());
    let unusable = secrets.unusable_password.iter().filter(|u| !u.has_fallback);
    validated
        .problems
        .extend(unusable.map(|u| Problem::new(reasons::PASSWORD_UNUSABLE, u.message.clone())));
    Ok(validated)
}

/// Checks that existing PVCs and the CA are consistent with the store's multi-cluster settings.
fn check_multi_cluster(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    secrets: &ObservedSecrets,
) -> Option<Problem> {
    let problem = |message: String| Some(Problem::new(reasons::INVALID, message));
    let name = store.name_any();
    let pvc_names = pvcs.iter().map(ResourceExt::name_any);
    let mut foreign = pvc_names
        .filter(|pvc| names::slot(&name, pvc).is_some() && remote_clusters::is_remote(store, pvc));
    if let Some(pvc) = foreign.next() {
        return problem(format!(
            "PVC {pvc} exists in this cluster, but spec.clusters[].firstInstance assigns the instance number in the PVC's name to \
             another cluster. The cluster in which the store first ran must have firstInstance 1. Correct spec.clusters, or delete the \
             PVC if its data is not needed"
        ));
    }
    let cas = secrets.cas.as_ref();
    match secrets.shared.as_ref()? {
        Err(error) => problem(error.to_string()),
        Ok(shared)
            if cas.is_some_and(|cas| !shared.matches(cas) && cas.old.contains(&shared.ca_id)) =>
        {
            problem(format!(
                "the Secret named in spec.sharedSecretRef lacks the new CA of store {name}, which is already active, so the rotation \
                 can no longer be canceled: apply the Secret that started the rotation again in every cluster. If you no longer have \
                 it, copy ca.crt and ca.key of Secret {} to next.crt and next.key of the shared Secret",
                names::ca_secret(&name)
            ))
        }
        Ok(shared) if cas.is_some_and(|cas| !shared.matches(cas)) => problem(format!(
            "the Secret named in spec.sharedSecretRef contains a different CA than store {name} already uses: generate the Secret \
             with `kubectl domicile shared-secret {name}` in the cluster in which the store first ran. During or after a CA \
             rotation, apply the same Secret as in the other clusters. If this cluster started with the wrong Secret and its instances \
             have never been ready, delete the store in this cluster and create it again"
        )),
        Ok(_) => None,
    }
}

/// Checks that the StorageClass for new volumes exists and stays within the permitted regions.
fn check_storage_class(
    class: &ObservedStorageClass,
    topology: &NodeTopology,
    permissions: &ResidencyPermissions,
    data: Data,
) -> Option<Problem> {
    let (reason, message) = match class {
        ObservedStorageClass::NotNeeded => return None,
        ObservedStorageClass::Missing(Some(name)) => (
            reasons::STORAGE_CLASS_NOT_FOUND,
            format!(
                "StorageClass {name} does not exist: create it, or correct spec.storage.storageClassName"
            ),
        ),
        ObservedStorageClass::Missing(None) => (
            reasons::STORAGE_CLASS_NOT_FOUND,
            "the cluster has no default StorageClass: set spec.storage.storageClassName, or mark a StorageClass as the default".to_owned(),
        ),
        ObservedStorageClass::Found(class) => {
            let regions = topology.regions.iter().map(AsRef::as_ref);
            let permitted = |region: &str| permissions.permits(data, region);
            let violation = storage_class::check_storage_class(class, permitted, &topology.nodes, regions).err()?;
            (reasons::STORAGE_CLASS_NOT_PERMITTED, violation.to_string())
        }
    };
    Some(Problem { reason, message })
}
