//! Collects the issues that keep a store from matching its spec, and derives its `Ready`,
//! `Reconciling` and `Stalled` status conditions from them.

use k8s_openapi::api::core::v1::Pod;

use super::AssessmentInput;
use super::available::available_condition;
use super::outage;
use crate::common::full_volumes::full_volumes_message;
use crate::common::pods::{container_error, unschedulable_reason};
use crate::common::progress::Progress;
use crate::store::annotations::is_fenced;
use crate::store::declared;
use crate::store::external;
use crate::store::import;
use crate::store::instances::Instance;
use crate::store::lifecycle::{is_creation_permitted, is_primary_volume_lost};
use crate::store::observed_state::NodeTopology;
use crate::store::pending_changes::{PendingChange, pending_change};
use crate::store::pool_capacity;
use crate::store::pooler;
use crate::store::primary::Leader;
use crate::store::pvc::{is_bound, is_pvc_terminating};
use crate::store::recorded_status::instance_status;
use crate::store::remote_clusters;
use crate::store::shared_secret;
use crate::store::storage;
use crate::store::upgrade;
use domicile_api::conditions::{ConditionDraft, reasons};
use domicile_api::privacy_data_store::{Durability, ImportPhase, InstanceRole};
use domicile_api::{PrivacyDataStore, labels};
use domicile_coordination::drill;
use domicile_rules::placement::Placement;
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::matching_nodes;

/// The severity of an issue, most severe first. The most severe issue supplies the condition
/// reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// The spec is invalid or not permitted by the residency policy.
    InvalidSpec,
    /// The primary's PVC is missing.
    VolumeLost,
    /// The `Resident` condition is false, for example because data is in a forbidden region.
    ResidencyViolation,
    /// An instance has no free space, which may also be why it has failed.
    VolumeFull,
    /// An instance cannot recover without user action.
    InstanceFailed,
    /// The store accepts no writes, and will not resume by itself.
    Outage,
    /// A region has no usable node for an instance.
    NoNode,
    NotReady,
    /// An instance is serving, but rejected the parameters or declared objects in the spec.
    Rejected,
    /// An instance is serving, but a spec change has not reached it yet.
    Updating,
    /// Any other deviation from the spec.
    Minor,
}

/// Something that keeps a store from matching its spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StoreIssue {
    severity: Severity,
    /// The condition reason, if the issue has a specific one.
    reason: Option<&'static str>,
    message: String,
    /// Whether the issue persists until a user acts, which makes the store `Stalled`.
    needs_user_action: bool,
}

impl StoreIssue {
    fn new(severity: Severity, reason: impl Into<Option<&'static str>>, message: String) -> Self {
        Self {
            severity,
            reason: reason.into(),
            message,
            needs_user_action: severity == Severity::InvalidSpec,
        }
    }
}

/// Returns all issues, in the order in which they appear in the condition message.
pub(super) fn collect_issues(input: &AssessmentInput<'_>) -> Vec<StoreIssue> {
    let problems = input.validated.problems.iter();
    let mut issues: Vec<StoreIssue> = problems
        .map(|p| StoreIssue::new(Severity::InvalidSpec, p.reason, p.message.clone()))
        .collect();
    issues.extend(input.refused_image.map(|refused| {
        let text = crate::store::image::describe(input.store, refused);
        StoreIssue::new(Severity::InvalidSpec, reasons::INVALID, text)
    }));
    let (window, mut rules) = (
        input.store.spec.maintenance_window.as_ref(),
        input.store.spec.postgres.hba.iter(),
    );
    let window_error =
        window.and_then(|window| domicile_rules::schedule::next_window(window, input.now).err());
    let invalid = [
        window_error.map(|error| format!("spec.maintenanceWindow is ignored: {error}")),
        rules
            .position(|rule| !rule.has_valid_address())
            .map(|index| {
                format!("spec.postgres.hba[{index}] admits no client: correct its address")
            }),
    ];
    issues.extend(
        invalid
            .into_iter()
            .flatten()
            .map(|text| StoreIssue::new(Severity::InvalidSpec, reasons::INVALID, text)),
    );
    issues.extend(outage::explain(input).map(|(reason, text)| StoreIssue {
        needs_user_action: true,
        ..StoreIssue::new(Severity::Outage, reason, text)
    }));
    let no_node_text = no_node_message(input.topology, input.placement);
    if !no_node_text.is_empty() {
        let reason = reasons::NO_LAWFUL_NODE;
        issues.push(StoreIssue::new(Severity::NoNode, reason, no_node_text));
    }
    let residency = input
        .violations
        .resident_condition(input.store, input.validated);
    // An unknown location is reported by the `Resident` condition and does not make the store
    // unready.
    if residency.status == Some(false) {
        let (reason, text) = (residency.reason, residency.message);
        issues.push(StoreIssue::new(Severity::ResidencyViolation, reason, text));
    }
    issues.extend(lost_volume_issue(input));
    issues.extend(full_volume_issue(input));
    let pooler_issues = pooler::readiness_issue(input.store, input.children).into_iter();
    issues.extend(pooler_issues.map(|text| StoreIssue::new(Severity::Minor, None, text)));
    let external_issue =
        external::find_access_issue(input.store, input.children, input.secrets, input.instances)
            .into_iter();
    issues.extend(external_issue.map(|external_issue| StoreIssue {
        needs_user_action: external_issue.needs_user_action(input.now),
        ..StoreIssue::new(Severity::Minor, None, external_issue.message)
    }));
    let minor = minor_issue_messages(input).into_iter();
    issues.extend(minor.map(|text| StoreIssue::new(Severity::Minor, None, text)));
    let (ready, unready): (Vec<_>, Vec<_>) =
        input.instances.iter().partition(|i| input.is_ready(i));
    if unready.is_empty() {
        issues.extend(durability_issue(input).or_else(|| availability_issue(input)));
    }
    let unready = unready.into_iter();
    issues.extend(unready.map(|instance| unready_instance_issue(input, instance)));
    issues.extend(ready.into_iter().filter_map(|i| rollout_issue(input, i)));
    issues.extend(declared_objects_issue(input));
    let unfinished = import::status(input.store)
        .filter(|status| !import::is_open(status) || status.phase == ImportPhase::Mismatch);
    issues.extend(unfinished.map(|status| StoreIssue {
        needs_user_action: !status.blockers.is_empty() || status.phase == ImportPhase::Mismatch,
        ..StoreIssue::new(
            Severity::Updating,
            reasons::IMPORTING,
            format!(
                "the import is in the phase {}: see the Imported condition",
                status.phase.reason()
            ),
        )
    }));
    let upgrade = input
        .upgrade_condition()
        .filter(|c| c.status != Some(true) && upgrade::is_applying(input.store));
    issues.extend(upgrade.map(|condition| StoreIssue {
        needs_user_action:
            [reasons::UPGRADE_BLOCKED, reasons::UPGRADE_FAILED].contains(&condition.reason),
        ..StoreIssue::new(
            Severity::Updating,
            reasons::UPGRADING,
            format!(
                "the upgrade is in the phase {}: see the Upgraded condition",
                condition.reason
            ),
        )
    }));
    issues.extend(
        pool_capacity::lockout_message(input.store).map(|text| StoreIssue {
            needs_user_action: true,
            ..StoreIssue::new(Severity::Rejected, reasons::NO_CONNECTIONS, text)
        }),
    );
    issues
}

/// Returns an issue if databases, roles or extensions that the spec lists are missing. Nothing is
/// reported while the primary is not ready.
fn declared_objects_issue(input: &AssessmentInput<'_>) -> Option<StoreIssue> {
    let mut instances = input.instances.iter();
    instances.find(|i| i.name == input.leader.name && input.is_ready(i))?;
    let pending = declared::find_unapplied(
        input.store,
        &input.secrets.roles,
        input.leader,
        input.primary_update_pending(),
    )?;
    let (severity, reason) = match pending.needs_user_action {
        true => (Severity::Rejected, reasons::DECLARATION_REFUSED),
        false => (Severity::Updating, reasons::UPDATING),
    };
    Some(StoreIssue {
        needs_user_action: pending.needs_user_action,
        ..StoreIssue::new(severity, reason, pending.message)
    })
}

/// Returns an issue if durability is `Required` but too few standbys are streaming. Called only
/// when all instances are ready.
fn durability_issue(input: &AssessmentInput<'_>) -> Option<StoreIssue> {
    let (store, primary) = (input.store, input.leader.name);
    let durable = match instance_status(store, primary) {
        Some(local) => local.durable,
        None => remote_clusters::remote_status(store, primary)?.durable,
    };
    let missing = store.spec.durability == Durability::Required && durable == Some(false);
    missing.then(|| {
        let message = format!(
            "too few standbys are streaming from {primary} to satisfy spec.durability: Required"
        );
        StoreIssue::new(Severity::Minor, None, message)
    })
}

/// Returns an issue if the store does not accept writes although all local instances are ready, for
/// example because its primary is in another cluster.
fn availability_issue(input: &AssessmentInput<'_>) -> Option<StoreIssue> {
    let condition = available_condition(input.store, &input.workload.pods, Some(input.leader.name));
    // Full volumes are an issue of their own.
    (condition.status != Some(true) && condition.reason != reasons::VOLUME_FULL)
        .then(|| StoreIssue::new(Severity::Minor, None, condition.message))
}

/// Returns an issue if a serving instance does not match the spec yet. Without it, a user who waits
/// for `Ready` after a change would proceed too early.
fn rollout_issue(input: &AssessmentInput<'_>, instance: &Instance<'_>) -> Option<StoreIssue> {
    let pending = pending_change(input.store, instance, input.settings)?;
    let mut message = format!("{}: {}", instance.name, pending.message());
    if matches!(pending, PendingChange::PodOutdated | PendingChange::Restart)
        && let Ok(view) = input.clusters
        && drill::blocks_disruption(view, input.now)
    {
        let cause = match drill::current_run(view) {
            Ok(Some(run)) => format!("FailoverDrill {} in cluster {}", run.drill, run.coordinator),
            _ => "a failover drill".to_owned(),
        };
        message = format!("{message} (on hold until {cause} ends)");
    }
    if !matches!(pending, PendingChange::Rejected(_)) {
        return Some(StoreIssue::new(
            Severity::Updating,
            reasons::UPDATING,
            message,
        ));
    }
    Some(StoreIssue {
        needs_user_action: true,
        ..StoreIssue::new(Severity::Rejected, reasons::PARAMETERS_REFUSED, message)
    })
}

/// Returns an issue if the primary's PVC is missing.
fn lost_volume_issue(input: &AssessmentInput<'_>) -> Option<StoreIssue> {
    let (store, primary) = (input.store, input.leader.name);
    let mut instances = input.instances.iter();
    if !instances.any(|i| is_primary_volume_lost(store, i, primary)) {
        return None;
    }
    // The remaining instances elect a new primary, and the PVC is then recreated.
    let survivors: Vec<&str> = input
        .instances
        .iter()
        .filter(|i| i.name != primary && i.pvc.is_some_and(|c| !is_pvc_terminating(c)))
        .filter(|i| instance_status(store, &i.name).is_some_and(|e| e.system_identifier.is_some()))
        .map(|i| i.name.as_str())
        .collect();
    let message = if survivors.is_empty() {
        format!(
            "the PVC of primary {primary} is missing. The operator does not recreate it, because an empty volume would be mistaken \
             for the store's data. Restore the PVC, or restore the store from its backups. If neither the data nor a ledger in \
             it is needed, delete the store and its PVCs and create the store again"
        )
    } else {
        format!(
            "the PVC of primary {primary} is missing; the operator recreates it after the remaining instances ({}) have elected \
             a new primary",
            survivors.join(", ")
        )
    };
    Some(StoreIssue {
        needs_user_action: survivors.is_empty(),
        ..StoreIssue::new(Severity::VolumeLost, reasons::VOLUME_LOST, message)
    })
}

/// Returns an issue if a volume is full. It needs no user action while volumes are being expanded.
fn full_volume_issue(input: &AssessmentInput<'_>) -> Option<StoreIssue> {
    let mut message = full_volumes_message(input.store)?;
    let provisioned = storage::provisioned_condition(
        input.store,
        &input.workload.pvcs,
        input.storage_classes,
        input.instances,
    );
    if provisioned.status != Some(true) {
        message = format!("{message}; {}", provisioned.message);
    }
    Some(StoreIssue {
        needs_user_action: provisioned.reason != reasons::RESIZING,
        ..StoreIssue::new(Severity::VolumeFull, reasons::VOLUME_FULL, message)
    })
}

fn unready_instance_issue(input: &AssessmentInput<'_>, instance: &Instance<'_>) -> StoreIssue {
    let (reason, message) = explain_not_ready(input, instance);
    let message = format!("{}: {message}", instance.name);
    let role = instance_status(input.store, &instance.name).and_then(|e| e.role);
    if role == Some(InstanceRole::Failed) {
        return StoreIssue {
            needs_user_action: true,
            ..StoreIssue::new(Severity::InstanceFailed, reasons::INSTANCE_FAILED, message)
        };
    }
    // Without a specific reason, rank the issue lowest so that another issue supplies the reason.
    let severity = reason.map_or(Severity::Minor, |_| Severity::NotReady);
    StoreIssue::new(severity, reason, message)
}

/// Returns the `Ready`, `Reconciling` and `Stalled` conditions. The most severe issue supplies the
/// reason.
pub(super) fn ready_conditions(
    input: &AssessmentInput<'_>,
    issues: &[StoreIssue],
) -> [ConditionDraft; 3] {
    let (summary, primary) = (input.summary(), input.leader.name);
    let complete =
        input.ready_count() == usize::try_from(input.store.spec.instances()).unwrap_or(0);
    if complete && issues.is_empty() {
        let mut instances = input.instances.iter();
        let local = instances.find(|i| i.name == primary);
        let remote = remote_clusters::remote_status(input.store, primary);
        let region = local
            .map(|i| i.placement.region.as_str())
            .or_else(|| remote?.region.as_deref())
            .unwrap_or("unknown");
        let message =
            format!("{summary} instances ready; the primary is {primary} in region {region}");
        return Progress::Ready.conditions(reasons::AS_SPECIFIED, &message);
    }
    let most_severe = issues.iter().min_by_key(|t| t.severity);
    let reason = most_severe
        .and_then(|t| t.reason)
        .unwrap_or_else(|| fallback_reason(input.store, &input.workload.pods, primary));
    let message: Vec<&str> = issues.iter().map(|t| t.message.as_str()).collect();
    let message = format!("{summary} instances ready; {}", message.join("; "));
    let progress = if issues.iter().any(|t| t.needs_user_action) {
        Progress::Stalled
    } else {
        Progress::Reconciling
    };
    progress.conditions(reason, &message)
}

/// Returns the reason to use if no issue supplies one: `Degraded` if the primary is serving,
/// otherwise `Starting`.
fn fallback_reason(store: &PrivacyDataStore, pods: &[Pod], primary: &str) -> &'static str {
    let availability = available_condition(store, pods, Some(primary));
    if availability.status == Some(true) || availability.reason == reasons::STANDBYS_MISSING {
        reasons::DEGRADED
    } else {
        reasons::STARTING
    }
}

/// Describes the regions in which instances are waiting for a usable node. Returns an empty string
/// if there are none.
pub(super) fn no_node_message(topology: &NodeTopology, placement: &Placement) -> String {
    let parts: Vec<String> = placement
        .waiting
        .iter()
        .map(|(region, count)| {
            let is_in_region = |n: &&NodeFacts| {
                topology.locate(n).region() == Some(region.as_str())
            };
            let region_nodes: Vec<&str> = topology.nodes.iter().filter(is_in_region).map(|n| n.name.as_str()).collect();
            let cause = if region_nodes.is_empty() {
                "no node is verified to be in that region".to_owned()
            } else {
                format!("its nodes ({}) are not ready, are cordoned or tainted, or do not have the verified \
                     region label yet", region_nodes.join(", "))
            };
            format!("{count} instance(s) waiting for a node in region {region}: {cause}; the operator does not fall back to \
                 another region")
        })
        .collect();
    parts.join("; ")
}

/// Returns messages for deviations from the spec that are not failures.
fn minor_issue_messages(input: &AssessmentInput<'_>) -> Vec<String> {
    let AssessmentInput {
        store,
        secrets,
        validated,
        instances,
        leader: Leader { name: primary, .. },
        ..
    } = *input;
    let unusable = secrets.unusable_password.iter().filter(|u| u.has_fallback);
    // A missing shared Secret is already reported separately.
    let unusable = unusable.filter(|_| !matches!(secrets.shared, Some(Err(_))));
    let mut messages: Vec<String> = unusable
        .map(|u| format!("{}; the store keeps its current password", u.message))
        .collect();
    messages.extend(shared_secret::mismatch_message(
        store,
        secrets.usable_shared(),
    ));
    messages.extend(remote_clusters::missing_witness_message(store));
    for instance in instances {
        let (name, region) = (&instance.name, &instance.placement.region);
        if instance.pvc.is_some_and(is_pvc_terminating) {
            messages.push(format!(
                "PVC {name} is being deleted and will be removed, with its data, when pod {name} terminates"
            ));
        }
        if !is_creation_permitted(store, validated, instance, primary) && instance.pod.is_none() {
            messages.push(format!(
                "instance {name} cannot be created: ResidencyPolicy {} does not permit it in region {region}",
                validated.permissions.policy_name()
            ));
        }
        if name == primary && store.spec.placement().iter().all(|p| p.region != *region) {
            messages.push(format!(
                "primary {name} is in region {region}, which is not in the store's placement"
            ));
        }
    }
    messages
}

/// Returns the condition reason, if any, and the most specific explanation of why an instance is
/// not ready.
fn explain_not_ready(
    input: &AssessmentInput<'_>,
    instance: &Instance<'_>,
) -> (Option<&'static str>, String) {
    let (store, topology) = (input.store, input.topology);
    let Some(pod) = instance.pod else {
        return (None, "the pod is being created".to_owned());
    };
    if pod.metadata.deletion_timestamp.is_some() {
        return (None, "the pod is terminating".to_owned());
    }
    if is_fenced(store, &instance.name) {
        let message = format!("fenced by the annotation {}", labels::FENCE);
        return (None, message);
    }
    if let Some(cause) = unschedulable_reason(pod) {
        if let Some(message) = relabeled_volume_message(input, instance) {
            return (Some(reasons::UNSCHEDULABLE), message);
        }
        let has_usable_node = topology.nodes.iter().any(|n| {
            n.usable && topology.locate(n).region() == Some(instance.placement.region.as_str())
        });
        if !has_usable_node {
            let message = format!(
                "waiting for a node in region {}: no node that is verified to be in that region is ready and not cordoned or \
                 tainted, and the operator does not fall back to another region",
                instance.placement.region
            );
            return (Some(reasons::NO_LAWFUL_NODE), message);
        }
        let message = format!("the pod cannot be scheduled: {cause}");
        return (Some(reasons::UNSCHEDULABLE), message);
    }
    if let Some(message) = pod.status.as_ref().and_then(container_error) {
        return (None, message);
    }
    if let Some(pvc) = instance.pvc.filter(|c| !is_bound(c)) {
        return (None, storage::pending_reason(pvc));
    }
    if input.availability().has_stale_report(&instance.name) || input.is_superseded(instance) {
        return (None, "the pod is not ready or is unreachable".to_owned());
    }
    let reported = instance_status(store, &instance.name)
        .and_then(|e| e.message.as_deref())
        .filter(|m| !m.is_empty());
    (None, reported.unwrap_or("starting").to_owned())
}

/// Returns a message if only nodes in other regions than the instance's can mount its volume.
fn relabeled_volume_message(
    input: &AssessmentInput<'_>,
    instance: &Instance<'_>,
) -> Option<String> {
    let (topology, region) = (input.topology, instance.placement.region.as_str());
    let affinity = input
        .workload
        .volumes
        .get(&instance.name)?
        .affinity
        .as_ref()?;
    let nodes = matching_nodes(affinity, &topology.nodes)?;
    let is_elsewhere = |node: &&NodeFacts| {
        let location = topology.locate(node);
        location.region().is_some_and(|other| other != region)
    };
    let node = nodes.first().filter(|_| nodes.iter().all(is_elsewhere))?;
    // Without a serving primary, this volume may hold the only copy of the data.
    let has_other_copy = input
        .instances
        .iter()
        .any(|i| i.name == input.leader.name && input.is_ready(i));
    let alternative = if has_other_copy {
        ", or re-clone the instance"
    } else {
        ""
    };
    Some(format!(
        "its volume is on node {}, which is no longer labeled as in region {region}: correct the label{alternative}",
        node.name
    ))
}
