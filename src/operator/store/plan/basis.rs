//! Makes the decisions on which every phase of a store's reconciliation plan depends: which
//! instances violate its residency policy, where the instances are placed, and which one is the
//! primary.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use crate::common::pods::is_pod_ready;
use crate::common::settings::Settings;
use crate::store::assess::available::AvailabilityInput;
use crate::store::assess::{self, AssessmentInput, StatusDraft};
use crate::store::ca_rotation::RotationInput;
use crate::store::effective_store::EffectiveStore;
use crate::store::first_primary::{FirstPrimary, choose_first_primary, last_primary_pvc};
use crate::store::instances::{Instance, collect_instances};
use crate::store::lifecycle::LifecycleInput;
use crate::store::observed_state::{NodeTopology, ObservedState, ResidencyInputs, Workload};
use crate::store::placement::compute_placement;
use crate::store::primary::{self, Leader};
use crate::store::recorded_status::is_initialized;
use crate::store::remote_clusters;
use crate::store::removal::InstanceRemovals;
use crate::store::residency_violations::ResidencyViolations;
use crate::store::step::Step;
use crate::store::validate::{Problem, ValidatedSpec};
use domicile_api::privacy_data_store::RefusedImage;
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, names};
use domicile_rules::placement::{Placement, SlotAssignment};

/// Why a store cannot be reconciled. Its instances are then left untouched, so that a policy that
/// is briefly missing (renamed or re-applied) does not take the store down.
#[derive(Debug)]
pub enum HoldReason {
    /// A user must fix these problems.
    Stalled(Vec<Problem>),
    /// No primary candidate can be placed yet. Holds the status message.
    WaitingForNode(String),
}

impl From<Problem> for HoldReason {
    fn from(problem: Problem) -> Self {
        Self::Stalled(vec![problem])
    }
}

impl HoldReason {
    pub fn status(&self, input: &AvailabilityInput<'_>) -> StatusDraft {
        match self {
            Self::Stalled(problems) => assess::stalled(input, problems),
            Self::WaitingForNode(message) => assess::waiting_for_node(input, message),
        }
    }
}

/// The decisions that the phases of the plan share.
pub struct PlanBasis<'a> {
    /// The store with the operator's overrides, as in [`EffectiveStore`].
    pub store: &'a PrivacyDataStore,
    refused_image: Option<&'a RefusedImage>,
    pub adding_temporary_standby: bool,
    pub validated: ValidatedSpec,
    pub violations: ResidencyViolations,
    pub placement: Placement,
    /// The name of the primary instance.
    primary: String,
    /// The primary's term (election number, as in Raft).
    term: i64,
    /// The step that records the first primary, if one has just been chosen.
    pub record_primary: Option<Step>,
    /// The placed instances. The primary comes first, so that a failed step for a standby cannot
    /// block its recovery.
    pub instances: Vec<Instance<'a>>,
}

impl<'a> PlanBasis<'a> {
    /// Detects the violations, places the instances and determines the primary.
    pub fn decide(
        effective: &'a EffectiveStore<'_>,
        validated: ValidatedSpec,
        workload: &'a Workload,
        topology: &NodeTopology,
        residency: &ResidencyInputs,
        now: Timestamp,
    ) -> Result<Self, HoldReason> {
        let store: &'a PrivacyDataStore = &effective.store;
        let pvcs = &workload.pvcs;
        let current = primary::current(store);
        if current.is_none() && !validated.problems.is_empty() {
            return Err(HoldReason::Stalled(validated.problems));
        }

        // The instance that holds the data is placed before instance numbers are assigned to the
        // others.
        let holder = data_holder(store, pvcs, current.map(|l| l.name));
        let holder = holder.as_deref();
        let violations = ResidencyViolations::detect(
            store, workload, topology, residency, &validated, holder, now,
        );
        let placement = compute_placement(store, pvcs, topology, &validated, holder, &violations);
        let placed = &placement.assignments;
        let kept = current.filter(|l| {
            remote_clusters::is_remote(store, l.name)
                || !must_choose_new_primary(store, pvcs, &validated, placed, l.name)
        });
        let (primary, term, record_primary) = match kept {
            Some(leader) => (leader.name.to_owned(), leader.term, None),
            None => {
                let Some(FirstPrimary { name, term }) =
                    first_primary(store, pvcs, &validated, placed)?
                else {
                    let message =
                        assess::no_primary_candidate_message(topology, &validated, &placement);
                    return Err(HoldReason::WaitingForNode(message));
                };
                // A primary that has outlived an earlier store object starts no new term.
                let is_running = is_pod_ready(workload.pods.iter().find(|p| p.name_any() == name));
                let term = (term - i64::from(is_running)).max(1);
                let status = store.status.as_ref();
                let recorded_term = status.and_then(|s| s.term);
                let term = term.max(recorded_term.map_or(0, |t| t.saturating_add(1)));
                let record_primary = Step::RecordPrimary {
                    name: name.clone(),
                    term,
                    previous: status.and_then(|s| s.primary.clone()),
                };
                (name, term, Some(record_primary))
            }
        };
        let mut instances = collect_instances(store, &workload.pods, pvcs, placed);
        instances.sort_by_key(|i| (i.name != primary, i.placement.slot));
        Ok(Self {
            store,
            refused_image: effective.refused_image.as_ref(),
            adding_temporary_standby: effective.adding_temporary_standby,
            validated,
            violations,
            placement,
            primary,
            term,
            record_primary,
            instances,
        })
    }

    /// Returns the primary and its term.
    pub fn leader(&self) -> Leader<'_> {
        Leader {
            name: &self.primary,
            term: self.term,
        }
    }

    /// Returns the instances by their number (the N in `STORE-N`), as the status lists them.
    pub fn instances_by_slot(&self) -> Vec<Instance<'a>> {
        let mut instances = self.instances.clone();
        instances.sort_by_key(|i| i.placement.slot);
        instances
    }

    /// Determines which instances must leave the store.
    pub fn removals(&self, pods: &[Pod]) -> InstanceRemovals {
        InstanceRemovals::compute(
            self.store,
            pods,
            &self.validated,
            &self.placement,
            &self.instances,
            &self.violations,
            self.leader(),
        )
    }

    pub fn lifecycle_input<'b>(
        &'b self,
        workload: &'b Workload,
        topology: &'b NodeTopology,
        settings: &'b Settings,
        drill_running: bool,
    ) -> LifecycleInput<'b> {
        LifecycleInput {
            drill_running,
            store: self.store,
            workload,
            topology,
            validated: &self.validated,
            leader: self.leader(),
            settings,
            adding_temporary_standby: self.adding_temporary_standby,
        }
    }

    pub fn rotation_input<'b>(
        &'b self,
        observed: &'b ObservedState,
        now: Timestamp,
    ) -> RotationInput<'b> {
        RotationInput {
            store: self.store,
            pods: &observed.workload.pods,
            secrets: &observed.secrets,
            instances: &self.instances,
            clusters: observed.clusters.as_ref().ok(),
            now,
        }
    }

    pub fn assessment_input<'b>(
        &'b self,
        observed: &'b ObservedState,
        instances: &'b [Instance<'b>],
        removals: &'b InstanceRemovals,
        settings: &'b Settings,
        now: Timestamp,
    ) -> AssessmentInput<'b> {
        AssessmentInput {
            store: self.store,
            refused_image: self.refused_image,
            adding_temporary_standby: self.adding_temporary_standby,
            workload: &observed.workload,
            children: &observed.children,
            secrets: &observed.secrets,
            topology: &observed.topology,
            clusters: &observed.clusters,
            storage_classes: &observed.storage_classes,
            validated: &self.validated,
            placement: &self.placement,
            instances,
            violations: &self.violations,
            removals,
            rotation: self.rotation_input(observed, now),
            leader: self.leader(),
            settings,
            now,
        }
    }
}

/// Returns the instance that holds the store's data, or is about to. `primary` is the primary that
/// the status records. The first match applies:
///
/// - `primary`, if it was ever created
/// - the instance whose retained PVC was last a primary's
/// - `primary`, although it has yet to be created
fn data_holder(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    primary: Option<&str>,
) -> Option<String> {
    primary
        .filter(|name| was_created(store, pvcs, name))
        .map(str::to_owned)
        .or_else(|| Some(last_primary_pvc(store, pvcs)?.1.name_any()))
        .or_else(|| primary.map(str::to_owned))
}

/// Chooses the first primary. If another Kubernetes cluster bootstraps the database, no local
/// instance is chosen, regardless of existing volumes.
fn first_primary(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    validated: &ValidatedSpec,
    placed: &[SlotAssignment],
) -> Result<Option<FirstPrimary>, Problem> {
    match remote_clusters::remote_bootstrap_primary(store) {
        Some(name) => Ok(Some(FirstPrimary { name, term: 1 })),
        None => choose_first_primary(store, pvcs, validated, placed),
    }
}

/// Returns whether the recorded primary was ever created: it has a PVC, or the store is
/// initialized.
fn was_created(store: &PrivacyDataStore, pvcs: &[PersistentVolumeClaim], primary: &str) -> bool {
    pvcs.iter().any(|c| c.name_any() == primary) || is_initialized(store)
}

/// Returns whether the operator must choose the first primary again.
///
/// The nodes or the spec can change between recording the first primary and creating it. That
/// instance may then lack a place in a region that permits a primary. A primary that was already
/// created is never replaced here.
fn must_choose_new_primary(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    validated: &ValidatedSpec,
    placed: &[SlotAssignment],
    primary: &str,
) -> bool {
    let store_name = store.name_any();
    let has_permitted_placement = placed.iter().any(|p| {
        names::instance(&store_name, p.slot) == primary
            && validated.permissions.permits(Data::Primary, &p.region)
    });
    !was_created(store, pvcs, primary) && !has_permitted_placement
}
