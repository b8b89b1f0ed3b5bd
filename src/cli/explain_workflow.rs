//! `kubectl domicile explain workflow NAME`: shows whether a `RightsWorkflow` has enough workers to
//! meet the legal deadlines, and recommends actions.
//!
//! Workers are the pods that execute privacy requests. A pool is the workers of one region.
//!
//! The command reads the workflow and its worker Deployments. If the user may not list Deployments,
//! only the replica counts are missing.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::lookup::get_workflow;
use super::output::{OutputFormat, condition_json};
use super::requests::format_deadline;
use super::terminal_text::TerminalText;
use super::text_table::format_table;
use domicile_api::conditions::{self, reasons};
use domicile_api::rights_workflow::{RightsWorkflowStatus, Scaling};
use domicile_api::{RightsWorkflow, labels};
use domicile_operator::workflow::scaling::pools::{self, ObservedPool};

/// A workflow and its worker Deployments.
#[derive(Clone, Debug)]
pub struct WorkflowSnapshot {
    pub workflow: RightsWorkflow,
    /// `None` if the Deployments could not be listed.
    pub deployments: Option<Vec<Arc<Deployment>>>,
}

/// Fetches a workflow and renders its explanation.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let workflow = get_workflow(&client, namespace, name).await?;
    let deployments: Api<Deployment> = Api::namespaced(client, namespace);
    let selector = format!("{}={name},{}=worker", labels::WORKFLOW, labels::COMPONENT);
    let listed = deployments
        .list(&ListParams::default().labels(&selector))
        .await;
    let snapshot = WorkflowSnapshot {
        workflow,
        deployments: listed
            .ok()
            .map(|list| list.into_iter().map(Arc::new).collect()),
    };
    Ok(format.render(
        || render(&snapshot, Timestamp::now()),
        || to_json(&snapshot),
    ))
}

/// Renders the explanation as text.
#[must_use]
pub fn render(snapshot: &WorkflowSnapshot, now: Timestamp) -> String {
    let workflow = &snapshot.workflow;
    let status = workflow.status.clone().unwrap_or_default();
    let deployed_pools = snapshot
        .deployments
        .as_ref()
        .map(|deployments| pools::observe_pools(workflow, deployments, &BTreeSet::new()));
    let mut out = TerminalText::default();
    out.push_line(format!(
        "{}/{}  {}",
        workflow.namespace().unwrap_or_default(),
        workflow.name_any(),
        match workflow.spec.workers.scaling {
            Scaling::Enforce =>
                "the operator scales the workers to meet the deadlines (scaling: Enforce)",
            Scaling::Recommend =>
                "the operator only recommends a worker count (scaling: Recommend)",
        }
    ));
    out.push_line(format!("  {}", describe_backlog(&status, now)));
    out.push_line("");
    for line in format_table(&pool_rows(workflow, &status, deployed_pools.as_deref())).lines() {
        out.push_line(line);
    }
    for pool in &status.pools {
        if let (Some(desired), Some(reason)) = (pool.desired, &pool.reason) {
            let workers = if desired == 1 { "worker" } else { "workers" };
            out.push_line(format!("  {}: {desired} {workers}, {reason}", pool.region));
        }
    }
    out.push_line("");
    for line in condition_lines(&status) {
        out.push_line(format!("  {line}"));
    }
    out.push_line("");
    out.push_line("RECOMMENDED ACTIONS");
    let actions = recommended_actions(workflow, &status, deployed_pools.as_deref());
    if actions.is_empty() {
        out.push_line("  none");
    }
    for line in actions {
        out.push_line(format!("  {line}"));
    }
    out.into_string()
}

/// Returns the explanation as JSON. Unknown numbers are null.
#[must_use]
pub fn to_json(snapshot: &WorkflowSnapshot) -> Value {
    let workflow = &snapshot.workflow;
    let status = workflow.status.clone().unwrap_or_default();
    let deployed_pools = snapshot
        .deployments
        .as_ref()
        .map(|deployments| pools::observe_pools(workflow, deployments, &BTreeSet::new()));
    let backlog = status.backlog.as_ref().map(|backlog| {
        let late = is_projection_current(&status).then_some(backlog.projected_late);
        json!({ "open": backlog.open, "nearestDeadline": backlog.nearest_deadline.as_ref().map(|at| at.0), "projectedLate": late })
    });
    let workers = workflow.spec.workers.pools.iter().map(|pool| {
        let reported = status.pools.iter().find(|p| p.region == pool.region);
        let deployed = deployed_pools
            .iter()
            .flatten()
            .find(|f| f.pool.region == pool.region);
        json!({
            "region": pool.region,
            "needed": reported.and_then(|p| p.needed),
            "desired": reported.and_then(|p| p.desired),
            "replicas": deployed.map(|f| f.pool.workers),
            "ready": reported.and_then(|p| p.ready),
            "min": pool.min,
            "max": pool.max,
            "message": reported.and_then(|p| p.reason.as_ref()),
        })
    });
    let workers: Vec<Value> = workers.collect();
    let reported: Vec<Value> = reported_conditions(&status)
        .into_iter()
        .map(condition_json)
        .collect();
    json!({
        "namespace": workflow.namespace(),
        "name": workflow.name_any(),
        "scaling": workflow.spec.workers.scaling,
        "backlog": backlog,
        "pools": workers,
        "conditions": reported,
        "recommendedActions": recommended_actions(workflow, &status, deployed_pools.as_deref()),
    })
}

/// Returns whether `projectedLate` counts all late requests. It does not while the ledger is
/// unreachable or requests are blocked, because nobody knows how long that will last.
fn is_projection_current(status: &RightsWorkflowStatus) -> bool {
    find_condition(status, conditions::DEADLINES_FEASIBLE).is_some_and(|(reason, state, _)| {
        state == "True" || [reasons::TOO_FEW_WORKERS, reasons::OVERDUE].contains(&reason)
    })
}

fn describe_backlog(status: &RightsWorkflowStatus, now: Timestamp) -> String {
    let Some(backlog) = &status.backlog else {
        return "the number of open requests is unknown: the operator has not read the ledger yet"
            .to_owned();
    };
    if backlog.open == 0 {
        return "no open requests".to_owned();
    }
    let next_deadline = backlog.nearest_deadline.as_ref().map(|t| t.0);
    let late = match backlog.projected_late {
        _ if !is_projection_current(status) => "the number of late requests is unknown".to_owned(),
        0 => "none projected to be late".to_owned(),
        n => format!("{n} overdue or projected to be late"),
    };
    format!(
        "{} open, next deadline {}; {late}",
        backlog.open,
        format_deadline(next_deadline, now)
    )
}

/// Returns the (reason, status, message) of the condition of type `kind`.
fn find_condition<'a>(
    status: &'a RightsWorkflowStatus,
    kind: &str,
) -> Option<(&'a str, &'a str, &'a str)> {
    let condition = status.conditions.iter().find(|c| c.type_ == kind)?;
    Some((&condition.reason, &condition.status, &condition.message))
}

/// Returns the table of worker counts: a header, and one row per region.
fn pool_rows(
    workflow: &RightsWorkflow,
    status: &RightsWorkflowStatus,
    deployed_pools: Option<&[ObservedPool]>,
) -> Vec<[String; 7]> {
    let header = [
        "REGION", "NEEDED", "DESIRED", "REPLICAS", "READY", "MIN", "MAX",
    ];
    let mut rows = vec![header.map(str::to_owned)];
    let or_unknown = |n: Option<i32>| n.map_or_else(|| "?".to_owned(), |n| n.to_string());
    let mut kinds = status.conditions.iter().map(|c| &c.type_);
    let is_shared = kinds.any(|kind| kind == conditions::CLUSTERS_AGREE);
    for pool in &workflow.spec.workers.pools {
        let reported = status.pools.iter().find(|p| p.region == pool.region);
        if is_shared && reported.is_none() {
            // The pool runs in another Kubernetes cluster.
            continue;
        }
        let replicas = deployed_pools.map(|deployed| {
            let matching = deployed.iter().find(|f| f.pool.region == pool.region);
            matching.map_or_else(|| "none yet".to_owned(), |f| f.pool.workers.to_string())
        });
        rows.push([
            pool.region.clone(),
            or_unknown(reported.and_then(|p| p.needed)),
            or_unknown(reported.and_then(|p| p.desired)),
            replicas.unwrap_or_else(|| "?".to_owned()),
            or_unknown(reported.and_then(|p| p.ready)),
            pool.min.to_string(),
            pool.max.to_string(),
        ]);
    }
    rows
}

/// Returns the conditions on deadlines, scaling and the ledger, and those that can explain them if
/// they are not true.
fn reported_conditions(status: &RightsWorkflowStatus) -> Vec<&Condition> {
    let find = |kind: &str| status.conditions.iter().find(|c| c.type_ == kind);
    let always = [
        conditions::DEADLINES_FEASIBLE,
        conditions::SCALED,
        conditions::BACKLOG_KNOWN,
    ];
    let causes = [conditions::TARGETS_READY, conditions::READY];
    let causes = causes.into_iter().filter_map(find);
    always
        .into_iter()
        .filter_map(find)
        .chain(causes.filter(|c| c.status != "True"))
        .collect()
}

fn condition_lines(status: &RightsWorkflowStatus) -> Vec<String> {
    let reported = reported_conditions(status).into_iter();
    let mut lines: Vec<String> = reported
        .map(|c| format!("{:<18} {:<8} {}", c.type_, c.status, c.message))
        .collect();
    if lines.is_empty() {
        lines.push("the operator has not reported a status yet".to_owned());
    }
    lines
}

/// Returns the recommended actions, most urgent first, with commands where possible.
fn recommended_actions(
    workflow: &RightsWorkflow,
    status: &RightsWorkflowStatus,
    deployed: Option<&[ObservedPool]>,
) -> Vec<String> {
    let (name, namespace) = (
        workflow.name_any(),
        workflow.namespace().unwrap_or_default(),
    );
    let kubectl = format!("kubectl -n {namespace}");
    let has_reason = |kind: &str, reason: &str| {
        find_condition(status, kind).is_some_and(|(actual, ..)| actual == reason)
    };
    let mut actions = Vec::new();
    if status.conditions.is_empty() {
        actions.push(
            "wait for the first reconcile. If no status appears, check that the operator is running: kubectl get pods -A -l \
             app.kubernetes.io/name=domicile"
                .to_owned(),
        );
    }
    if workflow
        .annotations()
        .get(labels::PAUSE_RECONCILIATION)
        .map(String::as_str)
        == Some("true")
    {
        actions.push(format!(
            "reconciliation of this workflow is paused. To resume it: {kubectl} annotate rwf {name} {}-",
            labels::PAUSE_RECONCILIATION
        ));
    }
    let feasible = conditions::DEADLINES_FEASIBLE;
    if let Some((reason, _, message)) = find_condition(status, feasible) {
        let command = match reason {
            reasons::TARGET_FAILS
            | reasons::REQUESTS_FAIL
            | reasons::TARGET_RETIRED
            | reasons::RULES_LEAVE_OUT => {
                Some(format!("kubectl domicile requests {name} -n {namespace}"))
            }
            reasons::WORKERS_MISSING => Some(format!(
                "{kubectl} describe deployments,pods -l {}={name},{}=worker",
                labels::WORKFLOW,
                labels::COMPONENT
            )),
            reasons::LEDGER_NOT_WRITABLE => Some(format!(
                "kubectl domicile status {} -n {namespace}",
                workflow.spec.ledger_ref.name
            )),
            _ => None,
        };
        // The message names the cause and the remedy.
        actions.extend(command.map(|command| format!("{message}. For details, run: {command}")));
    }
    if has_reason(feasible, reasons::TOO_FEW_WORKERS) {
        actions.push(format!(
            "raise max in spec.workers.pools (the workflow's DeadlinesFeasible condition shows how soon the extra workers are needed): \
             {kubectl} edit \
             rwf {name}"
        ));
    }
    if has_reason(feasible, reasons::OVERDUE) {
        actions.push(format!(
            "check which requests are overdue, and why: kubectl domicile requests {name} -n {namespace}"
        ));
    }
    if find_condition(status, conditions::BACKLOG_KNOWN)
        .is_some_and(|(_, state, _)| state == "False")
    {
        actions.push(format!(
            "check the store that holds the ledger: kubectl domicile status {} -n {namespace}",
            workflow.spec.ledger_ref.name
        ));
    }
    if has_reason(conditions::SCALED, reasons::NO_CONNECTIONS) {
        actions.push(format!(
            "raise max_connections of the store that holds the ledger: see kubectl -n {namespace} explain pds.spec.postgres.parameters, \
             then run {kubectl} edit pds {}",
            workflow.spec.ledger_ref.name
        ));
    }
    if has_reason(conditions::SCALED, reasons::SET_ELSEWHERE) {
        let externally_scaled = deployed
            .into_iter()
            .flatten()
            .filter(|f| f.external_manager.is_some());
        let regions: Vec<&str> = externally_scaled.map(|f| f.pool.region.as_str()).collect();
        let regions = if regions.is_empty() {
            "REGION".to_owned()
        } else {
            regions.join(",")
        };
        actions.push(format!(
            "find and remove the controller that sets the worker replicas ({kubectl} get hpa), then return control to the operator: \
             {kubectl} annotate rwf {name} {}={regions}",
            labels::TAKE_REPLICAS
        ));
    }
    for deployed in deployed.into_iter().flatten() {
        if deployed.pool.ready < deployed.pool.workers {
            actions.push(format!(
                "{} of {} workers in {region} are not ready. If this persists, run: {kubectl} describe pods -l {}={name},{}={region}",
                deployed.pool.workers - deployed.pool.ready,
                deployed.pool.workers,
                labels::WORKFLOW,
                labels::REGION,
                region = deployed.pool.region,
            ));
        }
    }
    actions
}

#[cfg(test)]
mod tests;
