//! `kubectl domicile requests [WORKFLOW [REQUEST]]`: shows the erasure, access and other privacy
//! requests of a `RightsWorkflow` by state, deadline and target. For one request, it shows the
//! evidence: what was done at each target, and how that was verified.
//!
//! Counts come from a gateway (the workflow's HTTPS API) through the API server's pod proxy. If the
//! user may not use the proxy, the counts come from the workflow's status, which can be 30 seconds
//! old.
//!
//! The command authenticates to the gateway as a ServiceAccount to read one request, the audit log
//! or an export. An export is the data that answers an access request. The output never shows a
//! data subject's identifiers.
//!
//! - `workflow_list`: renders the table of all workflows
//! - `workflow_details`: renders the request counts of one workflow
//! - `request_details`: renders one request
//! - `evidence`: renders the evidence from one target
//! - `json`: builds the JSON output
//! - `download`: saves an export or the audit log to a file

mod download;
mod evidence;
mod json;
pub mod request_details;
mod workflow_details;
mod workflow_list;

use anyhow::Context as _;
use futures::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};
use reqwest::Method;
use std::path::{Path, PathBuf};
use uuid::Uuid;

use super::ClusterArgs;
use super::errors::FetchError;
use super::gateway_session::GatewaySession;
use super::lookup::get_workflow;
use super::output::{OutputArgs, OutputFormat, print_text};
use super::pod_proxy::PodClient;
use domicile_api::rights_workflow::RightsWorkflow;
use domicile_api::{conditions, labels};
use domicile_gateway::api_types::{Request, RequestCounts};
pub(super) use workflow_details::format_deadline;
pub use workflow_details::render;

/// Maximum number of workflows whose gateways are queried concurrently.
const MAX_CONCURRENT_QUERIES: usize = 8;

/// The command line of `requests`.
#[derive(Debug, clap::Args)]
pub struct RequestsCommand {
    /// Name of the RightsWorkflow. If omitted, lists all workflows in the namespace.
    workflow: Option<String>,
    /// ID of a request. Shows its outcome and evidence for each target.
    #[arg(requires = "account", group = "gateway-call")]
    request: Option<Uuid>,
    /// ServiceAccount to authenticate to the gateway as. It must be bound to the role domicile-requests. With --audit-log, it must be
    /// bound to domicile-auditor instead.
    #[arg(long = "as-account", value_name = "NAME", requires = "gateway-call")]
    account: Option<String>,
    /// Save the workflow's audit log to this file, which must not exist. Check the file with `verify`.
    #[arg(
        long,
        value_name = "FILE",
        requires = "account",
        requires = "workflow",
        group = "gateway-call"
    )]
    audit_log: Option<PathBuf>,
    /// Save the export of an access request to this file, which must not exist. Once the file is written, the command closes the
    /// request and deletes the export. That counts as the response, so you must deliver the file yourself. To review an export, use the
    /// desk. The ServiceAccount must be bound to the role domicile-archives.
    #[arg(long, value_name = "FILE", requires = "request")]
    save: Option<PathBuf>,
    /// List the workflows in all namespaces.
    #[arg(short = 'A', long, conflicts_with_all = ["workflow", "namespace"])]
    all_namespaces: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl RequestsCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        let format = self.output.format;
        let open_gateway = |workflow, account| {
            GatewaySession::open(&client, &namespace, workflow, account, &self.cluster)
        };
        let text = match (
            self.workflow.as_deref(),
            self.account.as_deref(),
            self.request,
            &self.audit_log,
        ) {
            (Some(workflow), Some(account), Some(request), _) => {
                let gateway = open_gateway(workflow, account).await?;
                show_request(&gateway, request, self.save.as_deref(), format).await?
            }
            (Some(workflow), Some(account), None, Some(file)) => {
                let gateway = open_gateway(workflow, account).await?;
                save_audit_log(&gateway, file, format).await?
            }
            (Some(workflow), ..) => {
                run(client, &self.cluster, &namespace, workflow, format).await?
            }
            (None, ..) if self.all_namespaces => list(client, &self.cluster, None, format).await?,
            (None, ..) => list(client, &self.cluster, Some(&namespace), format).await?,
        };
        print_text(&text)
    }
}

/// A workflow and its request counts.
#[derive(Debug)]
pub struct RequestsSnapshot {
    pub workflow: RightsWorkflow,
    /// The counts from a gateway, or the error if no gateway responded.
    pub counts: Result<RequestCounts, FetchError>,
}

/// Fetches one workflow and renders its request counts.
pub async fn run(
    client: Client,
    cluster: &ClusterArgs,
    namespace: &str,
    name: &str,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let workflow = get_workflow(&client, namespace, name).await?;
    let counts = fetch_counts(&client, cluster, namespace, name).await;
    let snapshot = RequestsSnapshot { workflow, counts };
    Ok(format.render(
        || render(&snapshot, Timestamp::now()),
        || json::workflow(&snapshot),
    ))
}

/// Fetches one request and renders its evidence. With `save`, downloads the request's export to
/// that file instead, and then closes the request.
pub async fn show_request(
    gateway: &GatewaySession,
    request: Uuid,
    save: Option<&Path>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let path = format!("/v1/requests/{request}");
    let fetch_request = async {
        let response = gateway.call(Method::GET, &path).await?;
        response
            .json::<Request>()
            .await
            .map_err(reqwest::Error::without_url)
            .context("failed to parse the gateway's response; use the kubectl-domicile version that matches the gateway")
    };
    let Some(file) = save else {
        let request = fetch_request.await?;
        return Ok(format.render(
            || request_details::render(&request, Timestamp::now()),
            || json::request(&request),
        ));
    };
    // An account may have the verb `fetch` without `get`, so a failed read does not prevent the download.
    let request = fetch_request.await;
    let bytes = download::save_to_file(gateway, &format!("{path}/archive"), file).await?;
    let confirmation = gateway.call(Method::POST, &format!("{path}/close")).await;
    confirmation.with_context(|| {
        format!(
            "saved the export to {}, but failed to confirm its receipt. Keep the file, and if the request is still ready, repeat the \
             command with another path",
            file.display()
        )
    })?;
    let text = || {
        let warnings = match &request {
            Ok(request) => request_details::secret_warnings(request),
            Err(error) => format!("warning: failed to check the export for secrets: {error:#}\n"),
        };
        format!(
            "Saved the export to {} ({bytes} bytes). The request now counts as answered, and this is the only copy: deliver it to the \
             data subject yourself. It may contain other people's data\n{warnings}",
            file.display()
        )
    };
    Ok(format.render(text, || json::saved_export(file, bytes, &request)))
}

/// Downloads the workflow's audit log to `file`. The session's ServiceAccount must be allowed to
/// read the audit log.
pub async fn save_audit_log(
    gateway: &GatewaySession,
    file: &Path,
    format: OutputFormat,
) -> anyhow::Result<String> {
    // `record` is the API's name for the audit log.
    let bytes = download::save_to_file(gateway, "/v1/record", file).await?;
    let path = file.display();
    Ok(format.render(
        || format!("Saved the audit log to {path} ({bytes} bytes). To verify it, run `kubectl domicile verify {path}`\n"),
        || json::saved_file(file, bytes),
    ))
}

/// Renders a summary of all workflows in `namespace`, or in all namespaces if it is `None`.
pub async fn list(
    client: Client,
    cluster: &ClusterArgs,
    namespace: Option<&str>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let workflows: Api<RightsWorkflow> = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    let listed = workflows.list(&ListParams::default()).await?;
    let snapshots: Vec<RequestsSnapshot> = stream::iter(listed)
        .map(|workflow| {
            let client = client.clone();
            async move {
                let namespace = workflow.namespace().unwrap_or_default();
                let counts = fetch_counts(&client, cluster, &namespace, &workflow.name_any()).await;
                RequestsSnapshot { workflow, counts }
            }
        })
        .buffered(MAX_CONCURRENT_QUERIES)
        .collect()
        .await;
    Ok(format.render(
        || workflow_list::render(&snapshots, namespace),
        || json::list(&snapshots),
    ))
}

/// Returns the counts from the first gateway pod that responds, or the last error.
async fn fetch_counts(
    client: &Client,
    cluster: &ClusterArgs,
    namespace: &str,
    workflow: &str,
) -> Result<RequestCounts, FetchError> {
    let selector = format!(
        "{}={workflow},{}=gateway",
        labels::WORKFLOW,
        labels::COMPONENT
    );
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let pods = pods.list(&ListParams::default().labels(&selector)).await?;
    let mut last_error = FetchError::new("no gateway pod is running");
    let gateways = PodClient::new(client, cluster);
    for pod in pods {
        match gateways
            .fetch_json(namespace, &pod.name_any(), "/counts")
            .await
        {
            Ok(counts) => return Ok(counts),
            Err(e) => last_error = e,
        }
    }
    Err(last_error)
}

/// Returns the (type, status, message) of each unhealthy condition, most important first and
/// without duplicate messages.
fn unhealthy_conditions(workflow: &RightsWorkflow) -> Vec<(&str, &str, &str)> {
    let workflow_conditions = workflow.status.as_ref().map_or(&[][..], |s| &s.conditions);
    let priority_order = [
        conditions::READY,
        conditions::STALLED,
        conditions::TARGETS_READY,
        conditions::DEADLINES_FEASIBLE,
        conditions::SCALED,
        conditions::BACKLOG_KNOWN,
    ];
    let priority = |kind: &str| {
        priority_order
            .iter()
            .position(|f| *f == kind)
            .unwrap_or(priority_order.len())
    };
    let mut unhealthy: Vec<_> = workflow_conditions
        .iter()
        // `Ready` already reports that reconciliation is in progress.
        .filter(|c| c.type_ != conditions::RECONCILING)
        .filter(|c| (c.status == "True") == (c.type_ == conditions::STALLED))
        .collect();
    unhealthy.sort_by_key(|c| priority(&c.type_));
    let mut unique: Vec<(&str, &str, &str)> = Vec::new();
    for condition in unhealthy {
        // `Ready` can repeat the message of `TargetsReady`.
        if !unique
            .iter()
            .any(|(_, _, message)| *message == condition.message)
        {
            unique.push((&condition.type_, &condition.status, &condition.message));
        }
    }
    unique
}

/// Formats the absolute value of a duration in a single unit.
fn format_duration(duration: SignedDuration) -> String {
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
