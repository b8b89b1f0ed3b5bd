//! Tests of the child object watches, partly against a mock API server.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use axum::http::{Request, Response};
use kube::client::Body;
use serde_json::{Value, json};

use super::*;

fn object(metadata: &Value) -> Meta {
    serde_json::from_value(json!({ "metadata": metadata })).unwrap()
}

fn scaler(spec: u32, status: u32) -> Meta {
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
            write("domicile-operator", None, spec),
            write("kube-controller-manager", Some("status"), status),
        ],
    }))
}

#[test]
fn edits_and_deletions_are_heard_and_what_an_autoscaler_says_is_not() {
    let mut edits = Edits::default();
    let workflow: Poke = ObjectRef::new("consumers").within("records");
    let mut hear = |event| edits.concerned(event);
    assert_eq!(hear(Event::InitApply(scaler(1, 1))), Some(workflow.clone()));
    for second in 2..9 {
        assert_eq!(hear(Event::Apply(scaler(1, second))), None);
    }
    assert_eq!(hear(Event::Apply(scaler(2, 9))), Some(workflow.clone()));
    assert_eq!(hear(Event::Delete(scaler(2, 9))), Some(workflow.clone()));
    // A relist after an interrupted watch does not report unchanged objects.
    assert_eq!(hear(Event::InitApply(scaler(3, 9))), Some(workflow));
    assert_eq!(hear(Event::Init), None);
    assert_eq!(hear(Event::InitApply(scaler(3, 9))), None);
    assert_eq!(hear(Event::InitDone), None);
    assert_eq!(edits.seen.len(), 1);
    edits.concerned(Event::Init);
    edits.concerned(Event::InitDone);
    assert!(edits.seen.is_empty(), "the object was deleted while the watch was down");
}

#[test]
fn the_gateways_binding_is_traced_to_its_workflow() {
    let binding = |name: &str| {
        let labels = json!({ labels::WORKFLOW: "consumers" });
        workflow(&object(&json!({ "name": name, "labels": labels })))
    };
    let own = names::gateway_binding("records", "consumers");
    let expected: Poke = ObjectRef::new("consumers").within("records");
    assert_eq!(binding(&own), Some(expected));
    assert_eq!(binding("somebody-elses"), None);
    assert_eq!(binding(&names::gateway_binding("records", "others")), None);
}

/// Returns a client for a mock API server whose lists are empty and whose watches each report one
/// deletion. The paths of the watches are added to `watched_paths`.
fn server(followed: Arc<Mutex<BTreeSet<String>>>) -> Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let accept = request.headers()["accept"].to_str().unwrap().to_owned();
        assert!(accept.contains("PartialObjectMetadata"), "{accept}");
        let (path, query) = (request.uri().path(), request.uri().query().unwrap());
        assert!(
            query.contains("labelSelector=domicile.dev%2Fworkflow"),
            "{query}"
        );
        let answer = if query.contains("watch=true") {
            followed.lock().unwrap().insert(path.to_owned());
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
        let answer = Response::new(Body::from(format!("{answer}\n").into_bytes()));
        std::future::ready(Ok::<_, Infallible>(answer))
    });
    Client::new(service, "any")
}

#[tokio::test]
async fn whatever_of_a_workflow_is_deleted_has_it_looked_at() {
    let followed = Arc::new(Mutex::new(BTreeSet::new()));
    let config = watcher::Config::default().labels(labels::WORKFLOW);
    let mut touched = std::pin::pin!(touched(&server(followed.clone()), &config));
    let workflow: Poke = ObjectRef::new("consumers").within("records");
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
    while followed.lock().unwrap().len() < kinds.len() {
        assert_eq!(touched.next().await, Some(workflow.clone()));
    }
    let followed = followed.lock().unwrap();
    for kind in kinds {
        assert!(followed.iter().any(|path| path.ends_with(kind)), "{kind}");
    }
}
