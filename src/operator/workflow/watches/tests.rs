//! Tests of the child object watches, partly against a mock API server.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{Request, Response};
use kube::client::Body;
use serde_json::{Value, json};

use super::*;

const HANG_TIMEOUT: Duration = Duration::from_secs(60);

fn object(metadata: &Value) -> ObjectMetadata {
    serde_json::from_value(json!({ "metadata": metadata })).unwrap()
}

fn hpa(spec_second: u32, status_second: u32) -> ObjectMetadata {
    let write = |manager: &str, subresource: Option<&str>, at: u32| {
        json!({
            "manager": manager, "operation": "Update", "subresource": subresource,
            "time": format!("2027-01-01T00:00:{at:02}Z"), "fieldsType": "FieldsV1", "fieldsV1": {},
        })
    };
    object(&json!({
        "name": "consumers-rights-gateway", "namespace": "records", "uid": "u",
        "labels": { labels::WORKFLOW: "consumers" },
        "managedFields": [
            write("domicile-operator", None, spec_second),
            write("kube-controller-manager", Some("status"), status_second),
        ],
    }))
}

#[test]
fn reports_edits_and_deletions_but_not_status_updates() {
    let mut tracker = ChangeTracker::default();
    let workflow: WorkflowRef = ObjectRef::new("consumers").within("records");
    let mut handle = |event| tracker.affected_workflow(event);
    assert_eq!(handle(Event::InitApply(hpa(1, 1))), Some(workflow.clone()));
    for second in 2..9 {
        assert_eq!(handle(Event::Apply(hpa(1, second))), None);
    }
    assert_eq!(handle(Event::Apply(hpa(2, 9))), Some(workflow.clone()));
    assert_eq!(handle(Event::Delete(hpa(2, 9))), Some(workflow.clone()));
    // A relist after an interrupted watch does not report unchanged objects.
    assert_eq!(handle(Event::InitApply(hpa(3, 9))), Some(workflow));
    assert_eq!(handle(Event::Init), None);
    assert_eq!(handle(Event::InitApply(hpa(3, 9))), None);
    assert_eq!(handle(Event::InitDone), None);
    assert_eq!(tracker.fingerprints.len(), 1);
    tracker.affected_workflow(Event::Init);
    tracker.affected_workflow(Event::InitDone);
    assert!(
        tracker.fingerprints.is_empty(),
        "the object was deleted while the watch was down"
    );
}

#[test]
fn maps_gateway_binding_to_its_workflow() {
    let binding = |name: &str| {
        let labels = json!({ labels::WORKFLOW: "consumers" });
        owning_workflow(&object(&json!({ "name": name, "labels": labels })))
    };
    let binding_name = names::gateway_binding("records", "consumers");
    let expected: WorkflowRef = ObjectRef::new("consumers").within("records");
    assert_eq!(binding(&binding_name), Some(expected));
    assert_eq!(binding("somebody-elses"), None);
    assert_eq!(binding(&names::gateway_binding("records", "others")), None);
}

/// Returns a client for a mock API server whose lists are empty and whose watches each report one
/// deletion. The paths of the watches are added to `watched_paths`.
fn mock_client(watched_paths: Arc<Mutex<BTreeSet<String>>>) -> Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let accept = request.headers()["accept"].to_str().unwrap().to_owned();
        assert!(accept.contains("PartialObjectMetadata"), "{accept}");
        let (path, query) = (request.uri().path(), request.uri().query().unwrap());
        assert!(
            query.contains("labelSelector=domicile.dev%2Fworkflow"),
            "{query}"
        );
        let response = if query.contains("watch=true") {
            watched_paths.lock().unwrap().insert(path.to_owned());
            let mut metadata = json!({
                "name": "any", "namespace": "records", "uid": "u", "resourceVersion": "2",
                "labels": { labels::WORKFLOW: "consumers" },
            });
            if path.ends_with("clusterrolebindings") {
                metadata["name"] = json!(names::gateway_binding("records", "consumers"));
                metadata["namespace"] = Value::Null;
            }
            let object = json!({
                "apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": metadata,
            });
            json!({ "type": "DELETED", "object": object })
        } else {
            json!({
                "apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList",
                "metadata": { "resourceVersion": "1" }, "items": [],
            })
        };
        let response = Response::new(Body::from(format!("{response}\n").into_bytes()));
        std::future::ready(Ok::<_, Infallible>(response))
    });
    Client::new(service, "any")
}

#[tokio::test]
async fn deleting_any_child_kind_triggers_reconcile() {
    let watched_paths = Arc::new(Mutex::new(BTreeSet::new()));
    let config = watcher::Config::default().labels(labels::WORKFLOW);
    let mut changes = std::pin::pin!(child_changes(&mock_client(watched_paths.clone()), &config));
    let workflow: WorkflowRef = ObjectRef::new("consumers").within("records");
    let kinds = [
        "configmaps",
        "serviceaccounts",
        "services",
        "networkpolicies",
        "poddisruptionbudgets",
        "horizontalpodautoscalers",
        "clusterrolebindings",
    ];
    // Each watch yields an event after it is established.
    while watched_paths.lock().unwrap().len() < kinds.len() {
        let change = tokio::time::timeout(HANG_TIMEOUT, changes.next()).await;
        assert_eq!(
            change.expect("a watch was never opened"),
            Some(workflow.clone())
        );
    }
    let watched_paths = watched_paths.lock().unwrap();
    for kind in kinds {
        assert!(
            watched_paths.iter().any(|path| path.ends_with(kind)),
            "{kind}"
        );
    }
}
