//! Builds the JSON output of `kubectl domicile requests`, which shows the privacy requests of a
//! `RightsWorkflow`.
//!
//! An omission is data in a target that the configured erasure rules do not cover.
//!
//! Fields are listed explicitly, so that a field added to the gateway's API (the HTTPS API for
//! privacy requests) does not appear here unreviewed.

use std::path::Path;

use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::{RequestsSnapshot, unhealthy_conditions, workflow_list};
use domicile_gateway::api_types::{Request, RequestCounts, Step, TargetCounts};

/// Returns one summary per workflow.
pub(super) fn list(snapshots: &[RequestsSnapshot]) -> Value {
    let items = snapshots.iter().map(|snapshot| {
        let [open, in_review, failing, late] = workflow_list::summary_counts(snapshot);
        json!({
            "namespace": snapshot.workflow.namespace(), "name": snapshot.workflow.name_any(),
            "open": open, "inReview": in_review, "failing": failing, "late": late, "message": workflow_list::main_problem(snapshot),
        })
    });
    let items: Vec<Value> = items.collect();
    json!({ "items": items })
}

/// Returns the requests of one workflow. If no gateway responds, `counts` is null and `backlog` has
/// the numbers from the workflow's status.
pub(super) fn workflow(snapshot: &RequestsSnapshot) -> Value {
    let workflow = &snapshot.workflow;
    let backlog = workflow
        .status
        .as_ref()
        .and_then(|status| status.backlog.as_ref());
    let backlog = backlog.filter(|_| snapshot.counts.is_err()).map(|backlog| {
        let nearest = backlog.nearest_deadline.as_ref().map(|at| at.0);
        json!({ "open": backlog.open, "nearestDeadline": nearest, "projectedLate": backlog.projected_late })
    });
    let conditions = unhealthy_conditions(workflow).into_iter();
    let conditions = conditions.map(
        |(kind, status, message)| json!({ "type": kind, "status": status, "message": message }),
    );
    let conditions: Vec<Value> = conditions.collect();
    json!({
        "namespace": workflow.namespace(),
        "name": workflow.name_any(),
        "ledgerStore": workflow.spec.ledger_ref.name,
        "counts": snapshot.counts.as_ref().ok().map(counts_json),
        "gatewayError": snapshot.counts.as_ref().err(),
        "backlog": backlog,
        "conditions": conditions,
    })
}

fn counts_json(counts: &RequestCounts) -> Value {
    let targets: Vec<Value> = counts.targets.iter().map(target_json).collect();
    let findings = counts.findings.iter().map(|finding| {
        json!({
            "target": finding.target, "region": finding.region, "weight": finding.weight, "about": finding.about, "detail": finding.detail,
            "accepted": finding.accepted,
        })
    });
    let findings: Vec<Value> = findings.collect();
    json!({
        "open": counts.open,
        "nearestDeadline": counts.nearest_deadline,
        "states": counts.requests,
        "endedLastDay": counts.ended,
        "targets": targets,
        "needsAction": {
            "omissions": counts.held, "noMatch": counts.awaiting_no_match_review(), "manual": counts.awaiting_manual_execution(), "delivery": counts.count_in_state("ready"),
        },
        "findings": findings,
    })
}

/// Returns the step counts of one target. Some keys need explanation:
///
/// - `settling`: steps that await a second verification of their erasure
/// - `escalated`: steps that are failing close to their deadline
/// - `retired`: whether the target was removed from the workflow
/// - `heldUp`: an error that blocks all steps at the target
fn target_json(target: &TargetCounts) -> Value {
    json!({
        "target": target.target,
        "exports": target.exports,
        "operation": target.operation,
        "manual": target.manual,
        "pending": target.ready + target.waiting + target.parked,
        "running": target.leased,
        "settling": target.settling,
        "failing": target.failing,
        "escalated": target.raised,
        "overdue": target.overdue,
        "retired": target.retired,
        "heldUp": target.held_up,
        "lastFailure": target.last_failure,
        "nextTry": target.next_try,
    })
}

/// Returns one request, with the evidence (the record of what was done and verified) of each step
/// unchanged.
pub(super) fn request(request: &Request) -> Value {
    let decision = request.decision.as_ref();
    let decision = decision.map(
        |decision| json!({ "by": decision.by, "at": decision.at, "outcome": decision.outcome }),
    );
    let steps: Vec<Value> = request.steps.iter().map(step_json).collect();
    json!({
        "id": request.id,
        "kind": request.kind,
        "state": request.state,
        "purposes": request.purposes,
        "source": request.source,
        "waitingFor": request.waiting_for,
        "awaitedAccess": request.awaited_access,
        "regimes": request.regimes,
        "receivedAt": request.received_at,
        "deadline": request.closed_at.is_none().then(|| request.extended_to.unwrap_or(request.answer_by)),
        "closedAt": request.closed_at,
        "fetchBy": request.fetch_by,
        "outcome": request.outcome,
        "manualWork": request.manual_work,
        "decision": decision,
        "heldUp": request.held_up,
        "steps": steps,
    })
}

/// Returns one step.
/// `until` is the time by which the erased data is also gone from files, replicas and backups.
fn step_json(step: &Step) -> Value {
    json!({
        "target": step.target,
        "operation": step.operation,
        "manual": step.manual,
        "state": step.state,
        "outcome": step.outcome,
        "until": step.until,
        "unboundedResidue": step.unbounded_residue,
        "section": step.section,
        "lastFailure": step.last_failure.as_ref().filter(|_| step.outcome.is_none()).map(|reason| {
            json!({ "reason": reason, "detail": step.detail })
        }),
        "heldUp": step.held_up,
        "evidence": step.evidence,
        "omissions": step.omissions,
        "possibleSecrets": step.possible_secrets,
    })
}

/// Describes a downloaded audit log.
pub(super) fn saved_file(file: &Path, bytes: u64) -> Value {
    json!({ "file": file.to_string_lossy(), "bytes": bytes })
}

/// Describes a downloaded export. `possibleSecrets` is null if the request could not be read.
pub(super) fn saved_export(file: &Path, bytes: u64, request: &anyhow::Result<Request>) -> Value {
    let secrets = request.as_ref().ok().map(|request| {
        let steps = request
            .steps
            .iter()
            .filter(|step| !step.possible_secrets.is_empty());
        steps
            .map(|step| json!({ "target": step.target, "fields": step.possible_secrets }))
            .collect::<Vec<_>>()
    });
    let error = request.as_ref().err().map(|error| format!("{error:#}"));
    json!({ "file": file.to_string_lossy(), "bytes": bytes, "possibleSecrets": secrets, "secretCheckError": error })
}
