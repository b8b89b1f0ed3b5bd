//! Chooses the first primary of a store.
//!
//! The operator never guesses which of several volumes has the latest data, and never chooses a
//! region in which the policy does not permit a primary.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::observe::Observed;
use super::validate::{Lawful, Problem};
use domicile_api::conditions::reasons;
use domicile_api::residency_policy::Data;
use domicile_api::{labels, names};
use domicile_rules::placement::{self, Placed};

/// The first primary of a store and its term.
pub struct Founding {
    /// The instance name.
    pub name: String,
    pub term: i64,
}

/// Chooses the primary for a store that has none in its status. Returns `None` if no instance is
/// eligible yet.
///
/// A store that adopts retained PVCs starts with the one that was primary last. The primary term
/// annotation identifies it: 0 on the PVC chosen for bootstrap, and the term once a PVC is known to
/// hold the primary's data.
///
/// Returns a [`Problem`] if a user must decide.
pub fn choose_first_primary(
    observed: &Observed,
    lawful: &Lawful,
    placed: &[Placed],
) -> Result<Option<Founding>, Problem> {
    let store = observed.store.name_any();
    let may = |region: &str| lawful.permissions.permits(Data::Primary, region);
    if observed.claims.is_empty() {
        let slot = placement::first_primary(placed, may);
        return Ok(slot.map(|slot| Founding {
            name: names::instance(&store, slot),
            term: 1,
        }));
    }
    let Some((term, claim)) = last_primary(observed) else {
        let volumes: Vec<String> = observed.claims.iter().map(ResourceExt::name_any).collect();
        return Err(Problem {
            reason: reasons::INVALID,
            message: format!(
                "PVCs from an earlier store with this name exist ({}), but none is marked as the primary's: annotate the PVC of the \
                 last primary with {}=1, or delete the PVCs if their data is not needed",
                volumes.join(", "),
                labels::PRIMARY_TERM
            ),
        });
    };
    let name = claim.name_any();
    let region = claim.labels().get(labels::REGION);
    let Some(region) = region else {
        return Err(Problem {
            reason: reasons::INVALID,
            message: format!(
                "the retained PVC {name} of the last primary has no region label: label the PVC with {}=REGION",
                labels::REGION
            ),
        });
    };
    if !may(region) {
        return Err(Problem {
            reason: reasons::REGION_NOT_PERMITTED,
            message: format!(
                "the retained PVC {name} of the last primary is in region {region}, where ResidencyPolicy {} does not permit a \
                 primary: change the policy to permit Primary in that region until another instance has been promoted",
                lawful.permissions.policy()
            ),
        });
    }
    Ok(Some(Founding {
        name,
        term: term.saturating_add(1),
    }))
}

/// Returns the highest primary term among the PVC annotations, and the PVC that has it.
#[must_use]
pub fn last_primary(observed: &Observed) -> Option<(i64, &PersistentVolumeClaim)> {
    let store = observed.store.name_any();
    let marked = observed.claims.iter().filter_map(|claim| {
        let term = claim.annotations().get(labels::PRIMARY_TERM)?;
        names::slot(&store, &claim.name_any())?;
        Some((term.parse().ok()?, claim))
    });
    marked.max_by_key(|(term, claim)| (*term, claim.name_any()))
}

/// Returns whether the status shows that the store has ever been initialized.
#[must_use]
pub fn initialised(observed: &Observed) -> bool {
    observed.store.status.iter().any(|status| {
        status.system_identifier.is_some()
            || status
                .instances
                .iter()
                .any(|i| i.system_identifier.is_some())
    })
}
