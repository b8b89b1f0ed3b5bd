//! Validates a store's spec against its residency policy.
//!
//! In addition to the checks shared with workflows, this verifies that the policy permits the
//! requested regions and that the StorageClass cannot place volumes outside them. Rejections use
//! the same messages as the admission policies.
//!
//! Validation does no I/O. A store that requests even one forbidden region gets no *new* instance
//! anywhere until the spec is fixed, but its existing compliant instances keep running.

use kube::ResourceExt;

use super::elsewhere;
use super::observe::{Observed, StorageClassSeen};
use crate::common::policy_use::Subject;
use domicile_api::conditions::reasons;
use domicile_api::names;
use domicile_api::residency_policy::Data;
use domicile_rules::placement::Want;
use domicile_rules::residency::{Permissions, volumes};

pub use crate::common::policy_use::Problem;

/// The part of a store's spec that the residency policy permits, and the problems with the rest.
#[derive(Clone, Debug)]
pub struct Lawful {
    /// The effective permissions of the store's policy.
    pub permissions: Permissions,
    /// The desired number of instances in each permitted region.
    pub wants: Vec<Want>,
    /// Validation problems. The operator creates nothing new while this is not empty.
    pub problems: Vec<Problem>,
}

/// Returns the data kind that every placement of a store must be permitted for: `Standby`, or
/// `Primary` if the store has only one instance.
#[must_use]
pub fn data_of_instance(total: i32) -> Data {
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
pub fn validate(observed: &Observed) -> Result<Lawful, Problem> {
    if let Some(words) = &observed.not_here {
        return Err(Problem {
            reason: reasons::INVALID,
            message: words.clone(),
        });
    }
    let spec = &observed.store.spec;
    let name = &spec.residency_policy_ref.name;
    let namespace = observed.store.namespace().unwrap_or_default();
    let law = Subject {
        policy_name: name,
        policy: observed.policy.as_deref(),
        ceiling: observed.ceiling.as_deref(),
        namespace: &namespace,
        namespace_labels: &observed.namespace_labels,
        regions: &observed.regions,
    }
    .law()?;
    let own = law.own;
    let total = spec.instances_everywhere();
    let data = data_of_instance(total);
    let mut lawful = Lawful {
        wants: Vec::new(),
        problems: law.beyond.into_iter().collect(),
        permissions: law.permissions,
    };
    for placement in spec.placement() {
        match own.check(data, &placement.region) {
            // Only the namespace's policy forbids this region, which was already reported above.
            Ok(()) if !lawful.permissions.permits(data, &placement.region) => continue,
            Ok(()) => lawful.wants.push(Want {
                region: placement.region.clone(),
                instances: u32::try_from(placement.instances).unwrap_or(0),
            }),
            Err(refusal) => {
                lawful.problems.push(Problem {
                    reason: reasons::REGION_NOT_PERMITTED,
                    message: refusal.to_string(),
                });
                continue;
            }
        }
        if !observed
            .regions
            .iter()
            .any(|r| r.name_any() == placement.region)
        {
            lawful.problems.push(Problem {
                reason: reasons::REGION_NOT_FOUND,
                message: format!(
                    "Region {} does not exist: create it, or correct the store's placement",
                    placement.region
                ),
            });
        }
    }
    // In a multi-cluster store, only the bootstrap cluster needs a region that permits a primary.
    if elsewhere::founder(&observed.store).is_none()
        && !spec
            .placement()
            .iter()
            .any(|p| own.permits(Data::Primary, &p.region))
    {
        let permitted: Vec<&str> = own.regions(Data::Primary).collect();
        lawful.problems.push(Problem {
            reason: reasons::REGION_NOT_PERMITTED,
            message: format!(
                "ResidencyPolicy {name} does not permit a primary in any region of the store's placement; permitted for Primary: {}",
                if permitted.is_empty() { "nowhere".to_owned() } else { permitted.join(", ") }
            ),
        });
    }
    lawful
        .problems
        .extend(storage_class(observed, &lawful.permissions, data));
    lawful.problems.extend(clusters(observed));
    let witness = observed.witness.as_ref().and_then(|w| w.as_ref().err());
    lawful.problems.extend(witness.cloned());
    let unusable = observed.unusable_password.iter().filter(|u| !u.goes_on);
    lawful.problems.extend(unusable.map(|u| Problem {
        reason: reasons::PASSWORD_UNUSABLE,
        message: u.words.clone(),
    }));
    Ok(lawful)
}

/// Checks that existing PVCs and the CA are consistent with the store's multi-cluster settings.
fn clusters(observed: &Observed) -> Option<Problem> {
    let store = &observed.store;
    let problem = |message: String| {
        Some(Problem {
            reason: reasons::INVALID,
            message,
        })
    };
    let name = store.name_any();
    let numbered = observed.claims.iter().map(ResourceExt::name_any);
    let mut foreign = numbered.filter(|claim| {
        names::slot(&name, claim).is_some() && elsewhere::is_elsewhere(store, claim)
    });
    if let Some(claim) = foreign.next() {
        return problem(format!(
            "PVC {claim} exists in this cluster, but spec.clusters[].firstInstance assigns the instance number in the PVC's name to \
             another cluster. The cluster in which the store first ran must have firstInstance 1. Correct spec.clusters, or delete the \
             PVC if its data is not needed"
        ));
    }
    let active = observed.authorities.as_ref().map(|a| &a.active.id);
    match observed.shared.as_ref()? {
        Err(words) => problem(words.clone()),
        Ok(shared) if active.is_some_and(|active| *active != shared.authority) => problem(format!(
            "the Secret named in spec.sharedSecretRef contains a different CA than store {name} already uses: generate the Secret \
             with `kubectl domicile shared-secret {name}` in the cluster in which the store first ran"
        )),
        Ok(_) => None,
    }
}

/// Checks that the StorageClass for new volumes exists and stays within the permitted regions.
fn storage_class(observed: &Observed, permissions: &Permissions, data: Data) -> Option<Problem> {
    let (reason, message) = match &observed.storage_class {
        StorageClassSeen::NotNeeded => return None,
        StorageClassSeen::Missing(Some(name)) => (
            reasons::STORAGE_CLASS_NOT_FOUND,
            format!(
                "StorageClass {name} does not exist: create it, or correct spec.storage.storageClassName"
            ),
        ),
        StorageClassSeen::Missing(None) => (
            reasons::STORAGE_CLASS_NOT_FOUND,
            "the cluster has no default StorageClass: set spec.storage.storageClassName, or mark a StorageClass as the default".to_owned(),
        ),
        StorageClassSeen::Found(class) => {
            let regions = observed.regions.iter().map(AsRef::as_ref);
            let permitted = |region: &str| permissions.permits(data, region);
            let wrong = volumes::check(class, permitted, &observed.nodes, regions).err()?;
            (reasons::STORAGE_CLASS_NOT_PERMITTED, wrong)
        }
    };
    Some(Problem { reason, message })
}
