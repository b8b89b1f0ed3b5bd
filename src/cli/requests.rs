//! `kubectl domicile requests [WORKFLOW [REQUEST]]`: shows privacy requests by state, target and
//! deadline, or the evidence for one request.
//!
//! Counts come from a gateway through the API server's pod proxy. If the user may not use the
//! proxy, they come from the workflow's status, which can be 30 seconds old. Single requests,
//! exports and the audit log are read from the gateway's API as a ServiceAccount. The output never
//! shows a data subject's identifiers.

mod copy;
mod evidence;
mod json;
mod one;
pub(super) mod page;
mod proof;
mod table;

use anyhow::Context as _;
use futures::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use reqwest::Method;
use std::path::Path;
use std::time::Duration;
use uuid::Uuid;

use super::errors;
use super::gateway_session::GatewaySession;
use super::output::OutputFormat;
use domicile_api::rights_workflow::RightsWorkflow;
use domicile_api::{conditions, labels, names};
use domicile_rights::gateway::answers::{Request, Tally};
pub(super) use one::deadline;
pub use one::render;

/// Timeout for fetching the counts from one gateway pod.
const ASK: Duration = Duration::from_secs(3);
/// Maximum number of workflows whose gateways are queried concurrently.
const AT_ONCE: usize = 8;

/// A workflow and its request counts.
#[derive(Debug)]
pub struct Picture {
    pub workflow: RightsWorkflow,
    /// The counts from a gateway, or the error if no gateway responded.
    pub counts: Result<Tally, String>,
}

/// Fetches one workflow and renders its request counts.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let workflow = get(&client, namespace, name).await?;
    let counts = count(&client, namespace, name).await;
    let picture = Picture { workflow, counts };
    Ok(format.render(
        || render(&picture, Timestamp::now()),
        || json::workflow(&picture),
    ))
}

/// Fetches one request and renders its evidence. With `save`, downloads the request's export to
/// that file instead.
pub async fn prove(
    gateway: &GatewaySession,
    request: Uuid,
    save: Option<&Path>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let path = format!("/v1/requests/{request}");
    let read = async {
        let response = gateway.ask(Method::GET, &path).await?;
        response
            .json::<Request>()
            .await
            .map_err(reqwest::Error::without_url)
            .context("failed to parse the gateway's response; use the kubectl-domicile version that matches the gateway")
    };
    let Some(file) = save else {
        let request = read.await?;
        return Ok(format.render(
            || proof::render(&request, Timestamp::now()),
            || json::request(&request),
        ));
    };
    // An account may have the verb `fetch` without `get`, so a failed read does not prevent the download.
    let request = read.await;
    let bytes = copy::fetch(gateway, &format!("{path}/archive"), file).await?;
    let text = || {
        let warnings = match &request {
            Ok(request) => proof::secret_warnings(request),
            Err(error) => format!("warning: failed to check the export for secrets: {error:#}\n"),
        };
        format!(
            "Saved the export to {} ({bytes} bytes). Review it before you deliver it, because it may contain other people's \
             data\n{warnings}",
            file.display()
        )
    };
    Ok(format.render(text, || json::saved_export(file, bytes, &request)))
}

/// Downloads the workflow's audit log to `file`. The session's ServiceAccount must be allowed to
/// read the audit log.
pub async fn save_record(
    gateway: &GatewaySession,
    file: &Path,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let bytes = copy::fetch(gateway, "/v1/record", file).await?;
    let place = file.display();
    Ok(format.render(
        || format!("Saved the audit log to {place} ({bytes} bytes). To verify it, run `kubectl domicile verify {place}`\n"),
        || json::saved_file(file, bytes),
    ))
}

/// Fetches a workflow. If it does not exist, the error explains how to list workflows.
pub(super) async fn get(
    client: &Client,
    namespace: &str,
    name: &str,
) -> anyhow::Result<RightsWorkflow> {
    let workflows: Api<RightsWorkflow> = Api::namespaced(client.clone(), namespace);
    let Some(workflow) = errors::find(&workflows, name).await? else {
        anyhow::bail!(
            "RightsWorkflow {name} not found in namespace {namespace}; run `kubectl domicile requests -A` to list all workflows"
        );
    };
    Ok(workflow)
}

/// Renders a summary of all workflows in `namespace`, or in all namespaces if it is `None`.
pub async fn list(
    client: Client,
    namespace: Option<&str>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let workflows: Api<RightsWorkflow> = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    let found = workflows.list(&ListParams::default()).await?;
    let pictures: Vec<Picture> = stream::iter(found)
        .map(|workflow| {
            let client = client.clone();
            async move {
                let namespace = workflow.namespace().unwrap_or_default();
                let counts = count(&client, &namespace, &workflow.name_any()).await;
                Picture { workflow, counts }
            }
        })
        .buffered(AT_ONCE)
        .collect()
        .await;
    Ok(format.render(
        || table::render(&pictures, namespace),
        || json::list(&pictures),
    ))
}

/// Returns the counts from the first gateway pod that responds, or the last error.
async fn count(client: &Client, namespace: &str, workflow: &str) -> Result<Tally, String> {
    let selector = format!(
        "{}={workflow},{}=gateway",
        labels::WORKFLOW,
        labels::COMPONENT
    );
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let pods = pods
        .list(&ListParams::default().labels(&selector))
        .await
        .map_err(|e| errors::of(&e))?;
    let mut why = "no gateway pod is running".to_owned();
    for pod in pods {
        match ask(client, namespace, &pod.name_any()).await {
            Ok(tally) => return Ok(tally),
            Err(e) => why = e,
        }
    }
    Err(why)
}

async fn ask(client: &Client, namespace: &str, pod: &str) -> Result<Tally, String> {
    let path = format!(
        "/api/v1/namespaces/{namespace}/pods/{pod}:{}/proxy/counts",
        names::HTTP_PORT
    );
    let request = axum::http::Request::get(path)
        .body(Vec::new())
        .map_err(|e| e.to_string())?;
    match tokio::time::timeout(ASK, client.request::<Tally>(request)).await {
        Ok(Ok(tally)) => Ok(tally),
        Ok(Err(error)) => Err(errors::of(&error)),
        Err(_) => Err(format!(
            "timed out after {}s waiting for a response from pod {pod}",
            ASK.as_secs()
        )),
    }
}

/// Returns the type, status and message of each unhealthy condition, most important first and
/// without duplicate messages.
fn troubles(workflow: &RightsWorkflow) -> Vec<(&str, &str, &str)> {
    let all = workflow.status.as_ref().map_or(&[][..], |s| &s.conditions);
    let first = [
        conditions::READY,
        conditions::STALLED,
        conditions::TARGETS_READY,
        conditions::DEADLINES_FEASIBLE,
        conditions::SCALED,
        conditions::BACKLOG_KNOWN,
    ];
    let place = |kind: &str| first.iter().position(|f| *f == kind).unwrap_or(first.len());
    let mut bad: Vec<_> = all
        .iter()
        // `Ready` already reports that reconciliation is in progress.
        .filter(|c| c.type_ != conditions::RECONCILING)
        .filter(|c| (c.status == "True") == (c.type_ == conditions::STALLED))
        .collect();
    bad.sort_by_key(|c| place(&c.type_));
    let mut said: Vec<(&str, &str, &str)> = Vec::new();
    for found in bad {
        // `Ready` can repeat the message of `TargetsReady`.
        if !said.iter().any(|(_, _, message)| *message == found.message) {
            said.push((&found.type_, &found.status, &found.message));
        }
    }
    said
}

/// Formats the absolute value of a duration in a single unit.
fn far(duration: SignedDuration) -> String {
    let (hours, minutes) = (duration.as_hours().abs(), duration.as_mins().abs());
    if hours >= 48 {
        format!("{} days", hours / 24)
    } else if hours >= 2 {
        format!("{hours} hours")
    } else if minutes >= 2 {
        format!("{minutes} minutes")
    } else {
        format!("{} seconds", duration.as_secs().abs())
    }
}

#[cfg(test)]
mod tests;
