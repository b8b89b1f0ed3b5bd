//! Collects the sections of a support report from the API server and, through it, from each
//! instance.
//!
//! A failure in one section never prevents the others from being collected.

use std::fmt::Display;

use futures::future::{join, join_all};
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use kube::api::{ListParams, LogParams};
use kube::{Api, Client, ResourceExt as _};
use serde_json::Value;

use super::{harmless, postgres};
use crate::cli::ask_postgres::{Whom, ask};
use crate::cli::output::OutputFormat;
use crate::cli::status::{self, columns};
use crate::cli::{ClusterArgs, errors, explain};
use domicile_api::{PrivacyDataStore, labels, names};

/// Number of log lines to fetch from the end of each log.
const LINES: i64 = 500;

/// One titled section of the report.
pub(super) struct Part {
    pub(super) title: String,
    /// The text of the section, or the error that prevented collecting it.
    pub(super) content: Result<String, String>,
}

impl Part {
    fn new(title: impl Into<String>, content: anyhow::Result<String>) -> Self {
        Self {
            title: title.into(),
            content: content.map_err(|error| errors::words(&error)),
        }
    }
}

pub(super) async fn read(
    client: &Client,
    namespace: &str,
    store: &PrivacyDataStore,
    cluster: &ClusterArgs,
) -> Vec<Part> {
    let name = store.name_any();
    let entries = store.status.iter().flat_map(|s| &s.instances);
    let mut instances: Vec<&str> = entries.map(|i| i.name.as_str()).collect();
    instances.sort_unstable();
    let each = instances
        .into_iter()
        .map(|i| of_instance(client, namespace, store, i, cluster));
    let shown = status::run(client.clone(), namespace, &name, OutputFormat::Text);
    let (shown, each) = join(shown, join_all(each)).await;
    let mut parts = vec![
        Part::new("status summary", shown),
        Part::new("explanation", Ok(explain::render(store))),
        Part::new("spec and status", harmless::object(store)),
        Part::new("pods", pods(client, namespace, &name).await),
        Part::new("volumes", volumes(client, namespace, &name).await),
        Part::new("events", events(client, namespace, &name).await),
    ];
    parts.extend(each.into_iter().flatten());
    parts
}

async fn of_instance(
    client: &Client,
    namespace: &str,
    store: &PrivacyDataStore,
    instance: &str,
    cluster: &ClusterArgs,
) -> Vec<Part> {
    let whom = Whom {
        instance: Some(instance.to_owned()),
    };
    let (store, database) = ((store, namespace), &store.spec.database.name);
    let answer = ask::<Value>(store, &whom, database, postgres::QUERY, cluster);
    let (answer, told) = join(answer, told(client, namespace, instance)).await;
    let settings = answer.and_then(|answer| Ok(serde_yaml::to_string(&answer)?));
    let mut parts = vec![Part::new(
        format!("PostgreSQL state of {instance}"),
        settings,
    )];
    parts.extend(told);
    parts
}

/// Collects the metrics and logs of an instance through the API server.
async fn told(client: &Client, namespace: &str, instance: &str) -> Vec<Part> {
    let metrics = metrics(client, namespace, instance).await;
    let last = log(client, namespace, instance, false).await;
    let mut parts = vec![
        Part::new(format!("metrics of {instance}"), metrics),
        Part::new(format!("logs of {instance}"), last),
    ];
    // A previous log exists only if the container has restarted.
    if let Ok(before) = log(client, namespace, instance, true).await {
        let title = format!("logs of {instance} before its last restart");
        parts.push(Part::new(title, Ok(before)));
    }
    parts
}

async fn metrics(client: &Client, namespace: &str, pod: &str) -> anyhow::Result<String> {
    let port = names::HTTP_PORT;
    let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{port}/proxy/metrics");
    let request = axum::http::Request::get(path).body(Vec::new())?;
    Ok(harmless::metrics(&client.request_text(request).await?))
}

async fn log(
    client: &Client,
    namespace: &str,
    pod: &str,
    previous: bool,
) -> anyhow::Result<String> {
    let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let wanted = LogParams {
        container: Some("postgres".to_owned()),
        tail_lines: Some(LINES),
        previous,
        ..LogParams::default()
    };
    Ok(harmless::log(&pods.logs(pod, &wanted).await?))
}

fn of_store(name: &str) -> ListParams {
    ListParams::default().labels(&format!("{}={name}", labels::STORE))
}

fn or_none(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

async fn pods(client: &Client, namespace: &str, store: &str) -> anyhow::Result<String> {
    let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let mut rows =
        vec![["POD", "PHASE", "NODE", "RESTARTS", "LAST EXIT", "EXITED AT"].map(str::to_owned)];
    for pod in api.list(&of_store(store)).await? {
        let status = pod.status.clone().unwrap_or_default();
        let containers = status.container_statuses.unwrap_or_default();
        let end = containers
            .iter()
            .find_map(|c| c.last_state.as_ref()?.terminated.as_ref());
        let why = end.map(|end| {
            let reason = end.reason.as_deref().unwrap_or("Terminated");
            format!("{reason} ({})", end.exit_code)
        });
        rows.push([
            pod.name_any(),
            or_none(status.phase),
            or_none(pod.spec.and_then(|spec| spec.node_name)),
            containers
                .iter()
                .map(|c| c.restart_count)
                .sum::<i32>()
                .to_string(),
            or_none(why),
            or_none(end.and_then(|end| end.finished_at.as_ref()).map(|at| at.0)),
        ]);
    }
    Ok(columns(&rows))
}

async fn volumes(client: &Client, namespace: &str, store: &str) -> anyhow::Result<String> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), namespace);
    let mut rows = vec![["PVC", "PHASE", "SIZE", "CLASS"].map(str::to_owned)];
    for claim in api.list(&of_store(store)).await? {
        let status = claim.status.clone().unwrap_or_default();
        let size = status.capacity.and_then(|all| all.get("storage").cloned());
        rows.push([
            claim.name_any(),
            or_none(status.phase),
            or_none(size.map(|size| size.0)),
            or_none(claim.spec.and_then(|spec| spec.storage_class_name)),
        ]);
    }
    Ok(columns(&rows))
}

/// Renders the events of the store and its instances, oldest first.
async fn events(client: &Client, namespace: &str, store: &str) -> anyhow::Result<String> {
    let api: Api<Event> = Api::namespaced(client.clone(), namespace);
    let mut all = api.list(&ListParams::default()).await?.items;
    all.retain(|event| {
        let name = event.involved_object.name.as_deref().unwrap_or_default();
        name == store || names::slot(store, name).is_some()
    });
    let at = |event: &Event| {
        let last = event.last_timestamp.as_ref().map(|at| at.0);
        last.or(event.event_time.as_ref().map(|at| at.0))
    };
    all.sort_by_key(at);
    let mut rows = vec![["LAST SEEN", "COUNT", "OBJECT", "REASON", "MESSAGE"].map(str::to_owned)];
    rows.extend(all.iter().map(|event| {
        let object = &event.involved_object;
        [
            or_none(at(event).map(|at| format!("{at:.0}"))),
            event.count.unwrap_or(1).to_string(),
            format!(
                "{} {}",
                or_none(object.kind.as_ref()),
                or_none(object.name.as_ref())
            ),
            or_none(event.reason.as_ref()),
            event
                .message
                .as_deref()
                .unwrap_or_default()
                .replace('\n', " "),
        ]
    }));
    Ok(columns(&rows))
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
    fn server() -> Client {
        let refusal = |code: u16, reason: &str, message: &str| {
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
                    refusal(400, "BadRequest", "previous terminated container not found")
                }
                "/api/v1/namespaces/shelf/pods/books-1/log" => {
                    (200, "{\"level\":\"INFO\"}\nKanarkey\n".to_owned())
                }
                _ => refusal(
                    403,
                    "Forbidden",
                    "events is forbidden: User \"jo\" cannot list resource \"events\" in API group \"\" in the namespace \"shelf\"",
                ),
            };
            let answer = Response::builder()
                .status(code)
                .body(Body::from(text.into_bytes()));
            std::future::ready(Ok::<_, Infallible>(answer.unwrap()))
        });
        Client::new(service, "shelf")
    }

    #[tokio::test]
    async fn what_may_not_be_read_ends_nothing_else() {
        let client = server();
        let parts = told(&client, "shelf", "books-1").await;
        let parts: Vec<_> = parts
            .iter()
            .map(|p| (p.title.as_str(), p.content.as_deref().unwrap()))
            .collect();
        let log = "{\"level\":\"INFO\"}\n(lines omitted: 1)";
        assert_eq!(
            parts,
            [("metrics of books-1", "up 1"), ("logs of books-1", log)]
        );
        let events = Part::new("events", events(&client, "shelf", "books").await);
        assert_eq!(
            events.content.unwrap_err(),
            "user jo is not allowed to read events in namespace shelf; the ClusterRole view grants this permission"
        );
    }
}
