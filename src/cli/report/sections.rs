//! Collects the sections of the support report that `kubectl domicile report` writes on a store (a
//! replicated PostgreSQL cluster), from the API server and, through it, from each instance.
//!
//! A failure in one section never prevents the others from being collected.

use std::fmt::Display;

use futures::future::{join, join_all};
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use kube::api::{ListParams, LogParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::Value;

use super::{postgres, redaction};
use crate::errors::{FetchError, format_error};
use crate::output::OutputFormat;
use crate::pod_proxy::PodClient;
use crate::postgres_query::{InstanceArgs, query_json};
use crate::status;
use crate::text_table::format_table;
use crate::{ClusterArgs, explain};
use domicile_api::{PrivacyDataStore, labels, names};

/// Number of log lines to fetch from the end of each log.
const LOG_TAIL_LINES: i64 = 500;

/// One titled section of the report.
pub(super) struct Section {
    pub(super) title: String,
    /// The text of the section, or the error that prevented collecting it.
    pub(super) content: Result<String, FetchError>,
}

impl Section {
    fn new(title: impl Into<String>, content: anyhow::Result<String>) -> Self {
        Self {
            title: title.into(),
            content: content.map_err(|error| FetchError::new(format_error(&error))),
        }
    }
}

/// Collects the sections on the store as a whole, followed by those on each instance.
pub(super) async fn collect_all(
    client: &Client,
    namespace: &str,
    store: &PrivacyDataStore,
    cluster: &ClusterArgs,
) -> Vec<Section> {
    let name = store.name_any();
    let statuses = store.status.iter().flat_map(|s| &s.instances);
    let mut instances: Vec<&str> = statuses.map(|i| i.name.as_str()).collect();
    instances.sort_unstable();
    let per_instance = instances
        .into_iter()
        .map(|i| collect_instance(client, namespace, store, i, cluster));
    let summary = status::run(
        client.clone(),
        cluster,
        namespace,
        &name,
        OutputFormat::Text,
    );
    let (summary, per_instance) = join(summary, join_all(per_instance)).await;
    let mut sections = vec![
        Section::new("status summary", summary),
        Section::new("explanation", Ok(explain::render(store))),
        Section::new("spec and status", redaction::redacted_store_yaml(store)),
        Section::new("pods", collect_pods(client, namespace, &name).await),
        Section::new("volumes", collect_pvcs(client, namespace, &name).await),
        Section::new("events", collect_events(client, namespace, &name).await),
    ];
    sections.extend(per_instance.into_iter().flatten());
    sections
}

/// Collects the PostgreSQL state, metrics and logs of one instance.
async fn collect_instance(
    client: &Client,
    namespace: &str,
    store: &PrivacyDataStore,
    instance: &str,
    cluster: &ClusterArgs,
) -> Vec<Section> {
    let target = InstanceArgs {
        instance: Some(instance.to_owned()),
    };
    let database = &store.spec.database.name;
    let query_result = query_json::<Value>(
        store,
        namespace,
        &target,
        database,
        postgres::DIAGNOSTICS_SQL,
        cluster,
    );
    let (query_result, diagnostics) = join(
        query_result,
        collect_metrics_and_logs(client, namespace, instance, cluster),
    )
    .await;
    let settings = query_result.and_then(|query_result| Ok(serde_yaml::to_string(&query_result)?));
    let mut sections = vec![Section::new(
        format!("PostgreSQL state of {instance}"),
        settings,
    )];
    sections.extend(diagnostics);
    sections
}

/// Collects the metrics and logs of an instance through the API server.
async fn collect_metrics_and_logs(
    client: &Client,
    namespace: &str,
    instance: &str,
    cluster: &ClusterArgs,
) -> Vec<Section> {
    let metrics = fetch_metrics(&PodClient::new(client, cluster), namespace, instance).await;
    let current_log = fetch_log(client, namespace, instance, false).await;
    let mut sections = vec![
        Section::new(format!("metrics of {instance}"), metrics),
        Section::new(format!("logs of {instance}"), current_log),
    ];
    // A previous log exists only if the container has restarted.
    if let Ok(previous_log) = fetch_log(client, namespace, instance, true).await {
        let title = format!("logs of {instance} before its last restart");
        sections.push(Section::new(title, Ok(previous_log)));
    }
    sections
}

async fn fetch_metrics(pods: &PodClient, namespace: &str, pod: &str) -> anyhow::Result<String> {
    let metrics = Box::pin(pods.fetch_text(namespace, pod, "/metrics")).await?;
    Ok(redaction::strip_metric_comments(&metrics))
}

/// Returns the redacted end of a pod's log. `previous` selects the log from before the container's
/// last restart.
async fn fetch_log(
    client: &Client,
    namespace: &str,
    pod: &str,
    previous: bool,
) -> anyhow::Result<String> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let params = LogParams {
        container: Some("postgres".to_owned()),
        tail_lines: Some(LOG_TAIL_LINES),
        previous,
        ..LogParams::default()
    };
    Ok(redaction::redact_log(&pods.logs(pod, &params).await?))
}

fn store_selector(name: &str) -> ListParams {
    ListParams::default().labels(&format!("{}={name}", labels::STORE))
}

fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

async fn collect_pods(client: &Client, namespace: &str, store: &str) -> anyhow::Result<String> {
    let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let mut rows =
        vec![["POD", "PHASE", "NODE", "RESTARTS", "LAST EXIT", "EXITED AT"].map(str::to_owned)];
    for pod in api.list(&store_selector(store)).await? {
        let status = pod.status.clone().unwrap_or_default();
        let containers = status.container_statuses.unwrap_or_default();
        let terminated = containers
            .iter()
            .find_map(|c| c.last_state.as_ref()?.terminated.as_ref());
        let last_exit = terminated.map(|terminated| {
            let reason = terminated.reason.as_deref().unwrap_or("Terminated");
            format!("{reason} ({})", terminated.exit_code)
        });
        rows.push([
            pod.name_any(),
            or_dash(status.phase),
            or_dash(pod.spec.and_then(|spec| spec.node_name)),
            containers
                .iter()
                .map(|c| c.restart_count)
                .sum::<i32>()
                .to_string(),
            or_dash(last_exit),
            or_dash(
                terminated
                    .and_then(|terminated| terminated.finished_at.as_ref())
                    .map(|at| at.0),
            ),
        ]);
    }
    Ok(format_table(&rows))
}

async fn collect_pvcs(client: &Client, namespace: &str, store: &str) -> anyhow::Result<String> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    let mut rows = vec![["PVC", "PHASE", "SIZE", "CLASS"].map(str::to_owned)];
    for pvc in api.list(&store_selector(store)).await? {
        let status = pvc.status.clone().unwrap_or_default();
        let size = status
            .capacity
            .and_then(|capacity| capacity.get("storage").cloned());
        rows.push([
            pvc.name_any(),
            or_dash(status.phase),
            or_dash(size.map(|size| size.0)),
            or_dash(pvc.spec.and_then(|spec| spec.storage_class_name)),
        ]);
    }
    Ok(format_table(&rows))
}

/// Renders the events of the store and its instances, oldest first.
async fn collect_events(client: &Client, namespace: &str, store: &str) -> anyhow::Result<String> {
    let api: Api<Event> = Api::namespaced(client.clone(), namespace);
    let mut events = api.list(&ListParams::default()).await?.items;
    events.retain(|event| {
        let name = event.involved_object.name.as_deref().unwrap_or_default();
        name == store || names::slot(store, name).is_some()
    });
    let last_seen = |event: &Event| {
        let last = event.last_timestamp.as_ref().map(|last_seen| last_seen.0);
        last.or(event.event_time.as_ref().map(|last_seen| last_seen.0))
    };
    events.sort_by_key(last_seen);
    let mut rows = vec![["LAST SEEN", "COUNT", "OBJECT", "REASON", "MESSAGE"].map(str::to_owned)];
    rows.extend(events.iter().map(|event| {
        let object = &event.involved_object;
        [
            or_dash(last_seen(event).map(|last_seen| format!("{last_seen:.0}"))),
            event.count.unwrap_or(1).to_string(),
            format!(
                "{} {}",
                or_dash(object.kind.as_ref()),
                or_dash(object.name.as_ref())
            ),
            or_dash(event.reason.as_ref()),
            event
                .message
                .as_deref()
                .unwrap_or_default()
                .replace('\n', " "),
        ]
    }));
    Ok(format_table(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;
    use std::convert::Infallible;

    /// Returns a mock API server that serves the metrics and log of `books-1`, but forbids listing
    /// events.
    fn mock_api_server() -> Client {
        let failure = |code: u16, reason: &str, message: &str| {
            let status = json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
                "message": message, "reason": reason, "code": code });
            (code, status.to_string())
        };
        let service = tower::service_fn(move |request: Request<Body>| {
            let previous = request
                .uri()
                .query()
                .is_some_and(|q| q.contains("previous=true"));
            let (code, text) = match request.uri().path() {
                "/api/v1/namespaces/shelf/pods/books-1:8008/proxy/metrics" => {
                    (200, "# TYPE up gauge\nup 1\n# EOF\n".to_owned())
                }
                "/api/v1/namespaces/shelf/pods/books-1/log" if previous => {
                    failure(400, "BadRequest", "previous terminated container not found")
                }
                "/api/v1/namespaces/shelf/pods/books-1/log" => {
                    (200, "{\"level\":\"INFO\"}\nKanarkey\n".to_owned())
                }
                _ => failure(
                    403,
                    "Forbidden",
                    "events is forbidden: User \"jo\" cannot list resource \"events\" in API group \"\" in the namespace \"shelf\"",
                ),
            };
            let response = Response::builder()
                .status(code)
                .body(Body::from(text.into_bytes()));
            std::future::ready(Ok::<_, Infallible>(response.unwrap()))
        });
        Client::new(service, "shelf")
    }

    #[tokio::test]
    async fn forbidden_section_does_not_affect_others() {
        let client = mock_api_server();
        let sections =
            collect_metrics_and_logs(&client, "shelf", "books-1", &ClusterArgs::default()).await;
        let sections: Vec<_> = sections
            .iter()
            .map(|p| (p.title.as_str(), p.content.as_deref().unwrap()))
            .collect();
        let log = "{\"level\":\"INFO\"}\n(lines omitted: 1)";
        assert_eq!(
            sections,
            [("metrics of books-1", "up 1"), ("logs of books-1", log)]
        );
        let events = Section::new("events", collect_events(&client, "shelf", "books").await);
        assert_eq!(
            events.content.unwrap_err().to_string(),
            "user jo is not allowed to read events in namespace shelf; the ClusterRole view grants this permission"
        );
    }
}
