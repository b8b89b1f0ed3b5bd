//! Derives the status of a workflow from the observed state: its conditions, worker pools and
//! backlog of open requests. The inputs include the pods of its gateways, workers and desk, and the
//! last read of its ledger.
//!
//! This module does no I/O. Messages contain no timestamps or request counts, so that an unchanged
//! state yields identical messages and a busy ledger does not cause a status write per request.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::agreement;
use super::child_kinds::ChildKind;
use super::coverage;
use super::ledger_summary::{LedgerState, backlog_from_summary};
use super::observe::ObservedState;
use super::targets::{self, TargetIssue};
use super::validate::ValidatedSpec;
use super::worker_status;
use super::{desk, portal};
use crate::common::effective_policy::{Problem, summarize_problems};
use crate::common::full_volumes::full_volumes_outage;
use crate::common::metadata::{DESK, GATEWAY, PORTAL, WORKER};
use crate::common::pods::{is_pod_ready, startup_error};
use crate::common::progress::Progress;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::names::rights as names;
use domicile_api::rights_targets::RulesFileStatus;
use domicile_api::rights_workflow::{Backlog, PoolStatus, Scaling};
use domicile_requests::workflow_file::Workflow;

/// The findings of planning that go into the status, such as residency violations and missing
/// objects. Validation problems are passed separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanFindings {
    /// Messages about what the workflow is waiting for.
    pub waiting_for: Vec<String>,
    /// Messages about pods that violate the residency policy.
    pub violations: Vec<String>,
    /// Messages about pods that violate a changed policy or Region and are within the grace period.
    pub tolerated: Vec<String>,
    /// Messages about pods whose location cannot be verified.
    pub unverified: Vec<String>,
    /// The names of the pods in `tolerated` and `unverified`.
    pub spared_pods: BTreeSet<String>,
    /// The causes for which workers have been unready for too long.
    pub worker_delays: BTreeSet<String>,
    /// Whether the workflow is being deleted and is waiting for its open requests to finish.
    pub deleting: bool,
    /// The kind and name of each object being created that request processing depends on.
    pub missing_objects: Vec<String>,
    /// The `KeysPresent` condition. `None` if it cannot be determined now, which keeps the previous
    /// value.
    pub keys_condition: Option<ConditionDraft>,
}

/// The desired status, without transition times.
#[derive(Clone, Debug, PartialEq)]
pub struct StatusDraft {
    /// The conditions, in display order.
    pub conditions: Vec<ConditionDraft>,
    /// The worker pool of each region.
    pub pools: Vec<PoolStatus>,
    /// The backlog as of the last successful ledger read.
    pub backlog: Option<Backlog>,
    pub rules_files: Vec<RulesFileStatus>,
}

fn build_draft(
    observed: &ObservedState,
    progress: Progress,
    reason: &'static str,
    message: &str,
    resident: ConditionDraft,
    config: Option<&Workflow>,
) -> StatusDraft {
    let mut targets_ready = targets::targets_ready_condition(observed, config);
    // The workers report only on the targets that they were given, which may not be the spec's.
    if matches!(progress, Progress::Stalled) && targets_ready.status == Some(true) {
        let message = "the workflow is stalled, so its targets may not be in effect; see the Stalled condition";
        targets_ready =
            ConditionDraft::unknown(conditions::TARGETS_READY, reasons::UNKNOWN, message);
    }
    let mut drafts = progress.conditions(reason, message).to_vec();
    drafts.extend([resident, targets_ready]);
    drafts.push(coverage::rules_complete_condition(observed, config));
    drafts.extend(coverage::erasures_verified_condition(observed));
    drafts.extend(ledger_conditions(observed));
    drafts.push(worker_status::scaled_condition(observed));
    drafts.extend(agreement::condition(observed));
    StatusDraft {
        conditions: drafts,
        pools: worker_status::pool_statuses(observed, |region| {
            count_ready_pods(observed, WORKER, Some(region))
        }),
        backlog: backlog_status(observed),
        rules_files: observed.rules_files.status.clone(),
    }
}

fn residency_unchecked() -> ConditionDraft {
    ConditionDraft::unknown(
        conditions::RESIDENT,
        reasons::UNKNOWN,
        "residency is not checked while reconciliation of the workflow is on hold; see the Ready condition for the cause",
    )
}

/// Returns the status of a workflow that is not being reconciled because it is paused or being
/// deleted. `reconciling` is the value of the Reconciling condition.
#[must_use]
pub fn on_hold(
    observed: &ObservedState,
    reason: &'static str,
    message: &str,
    reconciling: bool,
) -> StatusDraft {
    build_draft(
        observed,
        if reconciling {
            Progress::Reconciling
        } else {
            Progress::Idle
        },
        reason,
        message,
        residency_unchecked(),
        observed.running_config().as_ref(),
    )
}

/// Returns the status of a workflow that cannot progress until an administrator fixes `problems`.
#[must_use]
pub fn stalled(observed: &ObservedState, problems: &[Problem]) -> StatusDraft {
    let (reason, message) = summarize_problems(problems);
    build_draft(
        observed,
        Progress::Stalled,
        reason,
        &message,
        residency_unchecked(),
        observed.running_config().as_ref(),
    )
}

/// Adds the violations of the namespace's policy to the status of a workflow that is on hold.
pub(super) fn report_violations_on_hold(
    draft: &mut StatusDraft,
    validated: &ValidatedSpec<'_>,
    findings: &PlanFindings,
) {
    let resident = resident_condition(validated, findings);
    if resident.status == Some(false) {
        draft.conditions.retain(|c| c.kind != conditions::RESIDENT);
        draft.conditions.push(resident);
    }
    // It stays false until the hold ends. The Deployments are not updated meanwhile, so each
    // replacement pod would otherwise get a new grace period.
    if !findings.tolerated.is_empty() {
        draft.conditions.push(respected_condition(findings));
    }
}

/// Returns the `Hardened` condition.
fn hardened_condition(observed: &ObservedState) -> ConditionDraft {
    let workflow = &observed.workflow;
    let audience = names::audience(
        &workflow.namespace().unwrap_or_default(),
        &workflow.name_any(),
    );
    let flag = format!("--audience={audience}");
    let has_flag = |pod: &Pod| {
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        containers
            .flat_map(|c| c.command.iter().flatten())
            .any(|argument| *argument == flag)
    };
    if !observed.pods_of(&[GATEWAY, DESK]).all(has_flag) {
        let message = "waiting for the replacement of the pods that accept the shared audience";
        return ConditionDraft::new(
            conditions::HARDENED,
            false,
            reasons::SHARED_AUDIENCE,
            message,
        );
    }
    let message = format!("only tokens with the audience {audience} are accepted");
    ConditionDraft::new(conditions::HARDENED, true, reasons::AS_SPECIFIED, message)
}

/// Returns the status of a workflow whose namespace is terminating while requests may be open.
#[must_use]
pub fn deletion_blocked(observed: &ObservedState) -> StatusDraft {
    let (reason, message) = deletion_message(observed);
    build_draft(
        observed,
        Progress::Stalled,
        reason,
        &message,
        residency_unchecked(),
        observed.running_config().as_ref(),
    )
}

/// Returns the reason and message that explain what the deletion of the workflow is waiting for.
fn deletion_message(observed: &ObservedState) -> (&'static str, String) {
    let remedy = format!(
        "The deletion cannot be canceled. To keep the workflow, finish the deletion by setting the annotation {}: \"true\", then \
         apply the workflow again. Open requests remain unanswered until you apply it again",
        labels::ABANDON_REQUESTS
    );
    let open_requests = format!(
        "waiting for its open requests to finish (status.backlog.open), including those under a legal hold. The gateway accepts new \
         requests unless the annotation {} is \"true\"",
        labels::DRAIN_REQUESTS
    );
    let waiting_for = if observed.has_open_requests() && observed.namespace_terminating {
        "its open requests (status.backlog.open) cannot finish, because its namespace is being deleted"
    } else if observed.ledger.summary().is_some_and(|t| t.open > 0) {
        open_requests.as_str()
    } else if observed.has_legal_holds() {
        "waiting for the release of its legal holds"
    } else if !matches!(observed.ledger, LedgerState::Known(_)) {
        "waiting to confirm that no request is open, but the ledger cannot be read at the moment"
    } else if observed.awaits_coordination() {
        "waiting for the store's coordination database; see the ClustersAgree condition"
    } else {
        "waiting for its gateways to stop"
    };
    (
        reasons::REQUESTS_OPEN,
        format!("the workflow is being deleted: {waiting_for}. {remedy}"),
    )
}

/// Returns the status of a workflow that is being reconciled normally.
#[must_use]
pub fn assess(
    observed: &ObservedState,
    validated: &ValidatedSpec<'_>,
    findings: &PlanFindings,
    problems: &[Problem],
) -> StatusDraft {
    let (replica_summary, under_replicated) = summarize_replicas(observed, validated);
    let replica_errors = replica_failures(observed, None);
    let target_issues = targets::collect_issues(observed);
    let blocking: Vec<&TargetIssue> = target_issues
        .iter()
        .filter(|issue| issue.blocks_readiness)
        .collect();
    let (progress, (reason, message)) = if !problems.is_empty() {
        (Progress::Stalled, summarize_problems(problems))
    } else if findings.deleting {
        (Progress::Reconciling, deletion_message(observed))
    } else if let Some(message) = full_ledger_message(observed) {
        (Progress::Stalled, (reasons::VOLUME_FULL, message))
    } else if !findings.waiting_for.is_empty() {
        let message = findings.waiting_for.join("; ");
        (Progress::Reconciling, (reasons::STARTING, message))
    } else if !findings.missing_objects.is_empty() {
        let message = format!("creating {}", findings.missing_objects.join(", "));
        (Progress::Reconciling, (not_ready_reason(observed), message))
    } else if let Some(first) = blocking.first() {
        // This does not stall the workflow, because another tool may still create the referenced
        // object.
        let message = targets::join_messages(blocking.iter().copied());
        (Progress::Reconciling, (first.reason, message))
    } else if let Some(message) =
        desk::missing_credentials(observed).or_else(|| portal::missing_certificate(observed))
    {
        (
            Progress::Reconciling,
            (reasons::CREDENTIALS_MISSING, message),
        )
    } else if under_replicated && !replica_errors.is_empty() {
        let message: Vec<String> = std::iter::once(replica_summary)
            .chain(replica_errors)
            .collect();
        let message = message.join("; ");
        (Progress::Reconciling, (reasons::REFUSED, message))
    } else if under_replicated {
        (
            Progress::Reconciling,
            (not_ready_reason(observed), replica_summary),
        )
    } else {
        (Progress::Ready, (reasons::AS_SPECIFIED, replica_summary))
    };
    let mut draft = build_draft(
        observed,
        progress,
        reason,
        &message,
        resident_condition(validated, findings),
        validated.config.as_ref(),
    );
    let mut worker_problems = replica_failures(observed, Some(WORKER));
    worker_problems.extend(findings.worker_delays.iter().cloned());
    worker_status::report_missing_workers(&mut draft.conditions, worker_problems);
    draft.conditions.push(respected_condition(findings));
    draft.conditions.push(hardened_condition(observed));
    draft.conditions.extend(findings.keys_condition.clone());
    draft
}

/// Returns a message with a remedy if the ledger's store accepts no writes while it has a full volume.
fn full_ledger_message(observed: &ObservedState) -> Option<String> {
    let store = observed.ledger_store()?;
    let full_volumes = full_volumes_outage(store)?;
    Some(format!(
        "requests can be neither accepted nor completed, because the ledger's store {} accepts no writes; {full_volumes}",
        store.name_any()
    ))
}

/// Returns the reason for a workflow that is not ready: `Degraded` if it was ready before,
/// otherwise `Starting`.
fn not_ready_reason(observed: &ObservedState) -> &'static str {
    let conditions = observed.workflow.status.iter().flat_map(|s| &s.conditions);
    let mut ready = conditions.filter(|c| c.type_ == conditions::READY);
    if ready.any(|c| c.status == "True" || c.reason == reasons::DEGRADED) {
        reasons::DEGRADED
    } else {
        reasons::STARTING
    }
}

/// Returns the `Respected` condition, which is false while a policy or Region change forbids the
/// location of a pod. Its transition time starts the grace period.
fn respected_condition(findings: &PlanFindings) -> ConditionDraft {
    let kind = conditions::RESPECTED;
    if findings.tolerated.is_empty() {
        let message =
            "no pod violates the residency policy as a result of a policy or Region change";
        return ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message);
    }
    ConditionDraft::new(
        kind,
        false,
        reasons::RULES_CHANGED,
        findings.tolerated.join("; "),
    )
}

/// Returns the `Resident` condition: whether all pods run in regions that the residency policy
/// permits.
fn resident_condition(validated: &ValidatedSpec<'_>, findings: &PlanFindings) -> ConditionDraft {
    let kind = conditions::RESIDENT;
    if !findings.violations.is_empty() {
        return ConditionDraft::new(
            kind,
            false,
            reasons::OUTSIDE,
            findings.violations.join("; "),
        );
    }
    if !findings.tolerated.is_empty() {
        let message = format!(
            "{}. The residency policy or a Region changed after these pods were scheduled, so the pods keep running for a grace \
             period. Correct that policy, its Regions or spec.workers.pools",
            findings.tolerated.join("; ")
        );
        return ConditionDraft::new(kind, false, reasons::RULES_CHANGED, message);
    }
    if !validated.store_conflicts.is_empty() {
        let message = validated.store_conflicts.join("; ");
        return ConditionDraft::new(kind, false, reasons::LAXER_THAN_STORE, message);
    }
    if !findings.unverified.is_empty() {
        let message = findings.unverified.join("; ");
        let message = format!(
            "{message}; running pods are not stopped, and no new pods are placed in an unverified location"
        );
        return ConditionDraft::unknown(kind, reasons::UNKNOWN, message);
    }
    let policy = validated.permissions.policy_name();
    ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        format!(
            "all gateway, worker and desk pods run in regions that ResidencyPolicy {policy} permits"
        ),
    )
}

fn count_ready_pods(observed: &ObservedState, component: &str, region: Option<&str>) -> i32 {
    let ready_pods = observed.pods.iter().filter(|pod| {
        let label = |key: &str| pod.labels().get(key).map(String::as_str);
        label(labels::COMPONENT) == Some(component)
            && (region.is_none() || label(labels::REGION) == region)
            && is_pod_ready(Some(pod))
    });
    i32::try_from(ready_pods.count()).unwrap_or(i32::MAX)
}

/// Returns a summary of ready and desired replicas, and whether any component has too few.
fn summarize_replicas(observed: &ObservedState, validated: &ValidatedSpec<'_>) -> (String, bool) {
    let workflow = &observed.workflow;
    let name = workflow.name_any();
    let spec_replicas = |deployment: &str| {
        let found = observed
            .children
            .get(&(ChildKind::Deployment, deployment.to_owned()));
        let spec_replicas = found.and_then(|d| d.data["spec"]["replicas"].as_i64());
        spec_replicas
            .and_then(|n| i32::try_from(n).ok())
            .unwrap_or(0)
    };
    // The policy may permit gateways and desks only in the regions of other clusters.
    let has_frontends = !validated.gateway_regions.is_empty();
    let min = if has_frontends {
        workflow.spec.gateway.replicas.min
    } else {
        0
    };
    let desired = spec_replicas(&names::gateway(&name)).max(min);
    let ready = count_ready_pods(observed, GATEWAY, None);
    // Compare with the minimum: a replica that the autoscaler has just added is still starting and
    // does not make the workflow degraded.
    let mut under_replicated = ready < min;
    let mut parts = vec![format!("{ready}/{desired} gateways ready")];
    for pool in &validated.pools {
        let ready = count_ready_pods(observed, WORKER, Some(&pool.region));
        let mut desired = spec_replicas(&names::worker(&name, &pool.region));
        if workflow.spec.workers.scaling == Scaling::Recommend {
            // The external scaler may choose fewer replicas than the pool's minimum.
            under_replicated |= ready < pool.min.min(desired);
        } else {
            under_replicated |= ready < pool.min;
            desired = desired.max(pool.min);
        }
        parts.push(format!(
            "{ready}/{desired} workers ready in {}",
            pool.region
        ));
    }
    let websites = [
        (DESK, workflow.spec.desk.as_ref().map(|desk| desk.replicas)),
        (
            PORTAL,
            portal::served(&workflow.spec).map(|portal| portal.replicas),
        ),
    ];
    for (component, replicas) in websites {
        if let Some(replicas) = replicas.filter(|_| has_frontends) {
            let ready = count_ready_pods(observed, component, None);
            under_replicated |= ready < replicas;
            parts.push(format!("{ready}/{replicas} {component} replicas ready"));
        }
    }
    if under_replicated {
        parts.extend(pod_startup_errors(observed));
    }
    (parts.join("; "), under_replicated)
}

/// Returns the distinct `ReplicaFailure` messages of all Deployments, or of those of one
/// `component`. They explain why pods could not be created.
fn replica_failures(observed: &ObservedState, component: Option<&str>) -> BTreeSet<String> {
    let deployments = observed.children.iter().filter(|((kind, _), object)| {
        let label = object.labels().get(labels::COMPONENT).map(String::as_str);
        *kind == ChildKind::Deployment && (component.is_none() || label == component)
    });
    let conditions = deployments.flat_map(|(_, d)| {
        let list = d.data["status"]["conditions"].as_array();
        list.into_iter().flatten()
    });
    conditions
        .filter(|c| c["type"] == "ReplicaFailure" && c["status"] == "True")
        .filter_map(|c| c["message"].as_str().map(str::to_owned))
        .collect()
}

/// Returns the distinct causes that keep pods from becoming ready.
fn pod_startup_errors(observed: &ObservedState) -> BTreeSet<String> {
    let is_unready = |pod: &&Pod| {
        let component = pod.labels().get(labels::COMPONENT).map(String::as_str);
        matches!(component, Some(GATEWAY | WORKER | DESK | PORTAL)) && !is_pod_ready(Some(*pod))
    };
    observed
        .pods
        .iter()
        .filter(is_unready)
        .filter_map(startup_error)
        .collect()
}

/// Returns the `BacklogKnown`, `DeadlinesFeasible` and `Reviewed` conditions.
fn ledger_conditions(observed: &ObservedState) -> [ConditionDraft; 3] {
    let store = &observed.workflow.spec.ledger_ref.name;
    let (known_type, feasible_type) = (conditions::BACKLOG_KNOWN, conditions::DEADLINES_FEASIBLE);
    let backlog_error = observed
        .scaling
        .as_ref()
        .and_then(|w| w.state.backlog_error);
    let backlog = match (&observed.ledger, backlog_error) {
        (LedgerState::Known(_), Some(backlog_error)) => ConditionDraft::new(
            known_type,
            false,
            reasons::DEMAND_UNKNOWN,
            format!(
                "autoscaling cannot read the backlog from the ledger in store {store}: {backlog_error}. Worker pools keep their current size"
            ),
        ),
        (LedgerState::Known(_), None) => ConditionDraft::new(
            known_type,
            true,
            reasons::AS_SPECIFIED,
            format!(
                "the operator reads the request backlog from the ledger in store {store} every few seconds"
            ),
        ),
        (LedgerState::Failed { cause, .. }, _) => ConditionDraft::new(
            known_type,
            false,
            reasons::LEDGER_UNREACHABLE,
            format!("failed to read the ledger in store {store}: {cause}"),
        ),
        (LedgerState::Unread, _) => ConditionDraft::unknown(
            known_type,
            reasons::UNKNOWN,
            format!("the operator has not read the ledger in store {store} yet"),
        ),
    };
    let deadlines = match observed.ledger.summary() {
        Some(summary) => worker_status::deadlines_feasible_condition(observed, summary.overdue > 0),
        None => ConditionDraft::unknown(
            feasible_type,
            reasons::UNKNOWN,
            "the state of the open requests is unknown; see the BacklogKnown condition",
        ),
    };
    [backlog, deadlines, reviewed_condition(observed)]
}

/// Returns the `Reviewed` condition, which is false while requests that matched no data in any
/// system await a manual review.
fn reviewed_condition(observed: &ObservedState) -> ConditionDraft {
    let kind = conditions::REVIEWED;
    match observed.ledger.summary() {
        Some(summary) if summary.in_review => ConditionDraft::new(
            kind,
            false,
            reasons::IN_REVIEW,
            "some requests matched no data in any target and need a manual review: either no data is held on the data subject, or it \
             is stored under different identifiers. List the requests (GET /v1/requests?state=in-review), then close or retry each one",
        ),
        Some(_) => ConditionDraft::new(
            kind,
            true,
            reasons::AS_SPECIFIED,
            "no unmatched request is waiting for a manual review",
        ),
        None => ConditionDraft::unknown(
            kind,
            reasons::UNKNOWN,
            "the state of the open requests is unknown; see the BacklogKnown condition",
        ),
    }
}

fn backlog_status(observed: &ObservedState) -> Option<Backlog> {
    match observed.ledger.summary() {
        Some(summary) => {
            let mut backlog = backlog_from_summary(summary);
            backlog.projected_late = backlog
                .projected_late
                .saturating_add(worker_status::projected_late(observed));
            Some(backlog)
        }
        None => observed.workflow.status.as_ref()?.backlog.clone(),
    }
}
