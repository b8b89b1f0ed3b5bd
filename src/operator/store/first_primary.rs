//! Chooses the first primary of a new store, which may adopt the PVCs of a deleted one. The
//! instances elect all later primaries themselves.
//!
//! The operator never guesses which of several volumes has the latest data, and never chooses a
//! region in which the residency policy does not permit a primary.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::validate::{Problem, ValidatedSpec};
use domicile_api::conditions::reasons;
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::placement::{self, SlotAssignment};

/// The first primary of a store and its term (election number, as in Raft).
pub struct FirstPrimary {
    /// The instance name.
    pub name: String,
    pub term: i64,
}

/// Chooses the primary for a store that has none in its status. Returns `None` if no instance is
/// eligible yet.
///
/// A store that adopts retained PVCs starts from the last primary's PVC. That is the one with the
/// highest `domicile.dev/primary-term` annotation. The value is 0 on a PVC that was only chosen for
/// bootstrap. It becomes the term once the PVC is known to hold the primary's data.
///
/// Returns a [`Problem`] if a user must decide.
pub fn choose_first_primary(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    validated: &ValidatedSpec,
    placed: &[SlotAssignment],
) -> Result<Option<FirstPrimary>, Problem> {
    let store_name = store.name_any();
    let permits_primary = |region: &str| validated.permissions.permits(Data::Primary, region);
    if pvcs.is_empty() {
        let slot = placement::first_primary(placed, permits_primary);
        return Ok(slot.map(|slot| FirstPrimary {
            name: names::instance(&store_name, slot),
            term: 1,
        }));
    }
    let Some((term, pvc)) = last_primary_pvc(store, pvcs) else {
        let pvc_names: Vec<String> = pvcs.iter().map(ResourceExt::name_any).collect();
        return Err(Problem {
            reason: reasons::INVALID,
            message: format!(
                "PVCs from an earlier store with this name exist ({}), but none is marked as the primary's: annotate the PVC of the \
                 last primary with {}=1, or delete the PVCs if their data is not needed",
                pvc_names.join(", "),
                labels::PRIMARY_TERM
            ),
        });
    };
    let name = pvc.name_any();
    let region = pvc.labels().get(labels::REGION);
    let Some(region) = region else {
        return Err(Problem {
            reason: reasons::INVALID,
            message: format!(
                "the retained PVC {name} of the last primary has no region label: label the PVC with {}=REGION",
                labels::REGION
            ),
        });
    };
    if !permits_primary(region) {
        return Err(Problem {
            reason: reasons::REGION_NOT_PERMITTED,
            message: format!(
                "the retained PVC {name} of the last primary is in region {region}, where ResidencyPolicy {} does not permit a \
                 primary: change the policy to permit Primary in that region until another instance has been promoted",
                validated.permissions.policy_name()
            ),
        });
    }
    Ok(Some(FirstPrimary {
        name,
        term: term.saturating_add(1),
    }))
}

/// Returns the highest primary term among the PVC annotations, and the PVC that has it.
#[must_use]
pub fn last_primary_pvc<'a>(
    store: &PrivacyDataStore,
    pvcs: &'a [PersistentVolumeClaim],
) -> Option<(i64, &'a PersistentVolumeClaim)> {
    let store_name = store.name_any();
    let annotated = pvcs.iter().filter_map(|pvc| {
        let term = pvc.annotations().get(labels::PRIMARY_TERM)?;
        names::slot(&store_name, &pvc.name_any())?;
        Some((term.parse().ok()?, pvc))
    });
    annotated.max_by_key(|(term, pvc)| (*term, pvc.name_any()))
}
