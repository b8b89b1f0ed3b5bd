//! Tests of the status writer, the EndpointSlice updates and the witness ConfigMap, against a fake
//! API server.

use super::endpoint_slices::updated_slice;
use super::store_view::Endpoints;
use super::writer::STATUS_DEBOUNCE;
use super::*;
use domicile_api::labels;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use std::collections::BTreeSet;
use std::sync::Mutex;

use axum::body::{Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt as _;
use serde_json::{Value, json};

fn slice(term: Option<i64>, addresses: &[&str]) -> EndpointSlice {
    let mut slice = EndpointSlice {
        address_type: "IPv4".into(),
        ..EndpointSlice::default()
    };
    let desired = endpoints(term.unwrap_or(0), addresses);
    if let Some(term) = term {
        slice = updated_slice(slice, &desired).unwrap();
        assert_eq!(slice.annotations()[labels::TERM], term.to_string());
    }
    slice
}

fn endpoints(term: i64, addresses: &[&str]) -> Endpoints {
    Endpoints {
        addresses: addresses.iter().map(|a| a.parse().unwrap()).collect(),
        term,
    }
}

#[test]
fn updates_slice_on_change_unless_its_term_is_later() {
    let desired = endpoints(2, &["10.0.0.1"]);
    assert!(updated_slice(slice(None, &[]), &desired).is_some());
    assert!(updated_slice(slice(Some(1), &["10.0.0.1"]), &desired).is_some());
    assert!(updated_slice(slice(Some(2), &["10.0.0.1"]), &desired).is_none());
    assert!(updated_slice(slice(Some(2), &["10.0.0.2"]), &desired).is_some());
    assert!(updated_slice(slice(Some(3), &["10.0.0.2"]), &desired).is_none());
    // The other address family has its own slice.
    let mixed = endpoints(2, &["10.0.0.1", "fd00::1"]);
    let written = updated_slice(slice(None, &[]), &mixed).unwrap();
    assert_eq!(written.endpoints.unwrap().len(), 1);
}

#[test]
fn instance_fields_exclude_operator_fields() {
    let entry = InstanceStatus {
        name: "s-1".into(),
        region: Some("r".into()),
        node: Some("n".into()),
        shared_secret: Some("s".into()),
        ready: Some(true),
        ..InstanceStatus::default()
    };
    let own = entry.instance_fields();
    assert_eq!(own.shared_secret, None);
    assert_eq!((own.region, own.node, own.ready), (None, None, Some(true)));
}

/// A fake API server that holds one object, accepts status patches, and records all requests.
#[derive(Default)]
struct FakeApiServer {
    requests: Vec<(Method, String, Value)>,
    slice: Value,
    /// Simulates a concurrent update before the next write.
    conflict_on_next_write: bool,
    down: bool,
}

type SharedFake = Arc<Mutex<FakeApiServer>>;

fn handle_request(fake: &SharedFake, method: &Method, path: &str, body: &Value) -> Response {
    let mut fake = fake.lock().unwrap();
    fake.requests
        .push((method.clone(), path.to_owned(), body.clone()));
    let error_response = |code: u16| {
        let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code,
            "reason": if code == 409 { "Conflict" } else { "InternalError" }, "message": "no"});
        (StatusCode::from_u16(code).unwrap(), axum::Json(status)).into_response()
    };
    if fake.down {
        return error_response(500);
    }
    if path.contains("privacydatastores") {
        return axum::Json(store_object("1")).into_response();
    }
    if *method == Method::PUT {
        let bump = |v: &Value| (v.as_str().unwrap().parse::<u32>().unwrap() + 1).to_string();
        let version = fake.slice["metadata"]["resourceVersion"].clone();
        if std::mem::take(&mut fake.conflict_on_next_write) {
            let next = bump(&version);
            fake.slice["metadata"]["resourceVersion"] = json!(next);
            return error_response(409);
        }
        if body["metadata"]["resourceVersion"] != version {
            return error_response(409);
        }
        let next = bump(&version);
        fake.slice = body.clone();
        fake.slice["metadata"]["resourceVersion"] = json!(next);
    }
    axum::Json(fake.slice.clone()).into_response()
}

fn store_object(version: &str) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": {"name": "s", "uid": "u", "resourceVersion": version},
        "spec": {"residencyPolicyRef": {"name": "p"}, "placement": [{"region": "r", "instances": 2}],
                 "storage": {"size": "1Gi"}},
    })
}

fn fake_client(fake: &SharedFake) -> Client {
    let shared = fake.clone();
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        let fake = shared.clone();
        async move {
            let (parts, body) = request.into_parts();
            let bytes: Bytes = to_bytes(axum::body::Body::new(body), 1 << 20)
                .await
                .unwrap();
            let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
            let path = parts.uri.to_string();
            Ok::<_, std::convert::Infallible>(handle_request(&fake, &parts.method, &path, &body))
        }
    });
    Client::new(service, "n")
}

fn fake_and_writer() -> (SharedFake, StatusWriter) {
    let fake = SharedFake::default();
    fake.lock().unwrap().slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "s-rw", "resourceVersion": "5"}, "endpoints": [],
    });
    let client = fake_client(&fake);
    let config = InstanceConfig::from(super::super::config::InstanceArgs {
        disk: None,
        witness: "none".into(),
        backup: "/nowhere".into(),
        store: "s".into(),
        namespace: "n".into(),
        instance: "s-1".into(),
        address: "10.0.0.1".parse().unwrap(),
        volume: "/".into(),
        run_dir: "/".into(),
        tls: "/".into(),
        app: "/".into(),
        roles: "/".into(),
        bin: None,
        upgrade_image: None,
    });
    (fake, StatusWriter::new(client, config))
}

fn primary_patch() -> StatusPatch {
    StatusPatch {
        uid: Some("u".into()),
        entry: InstanceStatus {
            name: "s-1".into(),
            ready: Some(true),
            ..InstanceStatus::default()
        },
        may_create_entry: true,
        configuration: None,
        failover: None,
        remote_instances: None,
        read_write: Some(Endpoints {
            addresses: BTreeSet::from(["10.0.0.1".parse().unwrap()]),
            term: 1,
        }),
        read_only: None,
    }
}

fn write_count(fake: &SharedFake) -> usize {
    let fake = fake.lock().unwrap();
    fake.requests
        .iter()
        .filter(|(m, _, _)| *m != Method::GET)
        .count()
}

fn store_with_instances(instances: &Value) -> PrivacyDataStore {
    let mut object = store_object("2");
    object["status"] = json!({"instances": instances});
    serde_json::from_value(object).unwrap()
}

#[tokio::test]
async fn witness_replace_requires_unchanged_resource_version() {
    use super::super::apiserver::store_view::WitnessStorage as _;
    let fake = SharedFake::default();
    fake.lock().unwrap().slice = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "s-witness", "uid": "u", "resourceVersion": "5", "labels": {"a": "b"}},
    });
    let (client_tx, client) = watch::channel(None);
    let witness = ApiObject {
        client,
        namespace: "n".into(),
        name: names::witness("s"),
    };
    let error = witness.read().await.unwrap_err().to_string();
    assert!(
        error.contains("API server client is not initialized yet"),
        "{error}"
    );
    client_tx.send_replace(Some(fake_client(&fake)));
    let mut object = witness.read().await.unwrap().unwrap();
    let text = ("register".to_owned(), "{}".to_owned());
    object.data = Some(std::collections::BTreeMap::from([text]));
    assert!(witness.replace(object.clone()).await.unwrap());
    // The `resourceVersion` is now stale.
    assert!(!witness.replace(object).await.unwrap());
    let fake = fake.lock().unwrap();
    assert_eq!(fake.slice["data"]["register"], "{}");
    assert_eq!(fake.slice["metadata"]["labels"]["a"], "b");
    let (_, path, _) = &fake.requests[1];
    assert!(
        path.contains("/api/v1/namespaces/n/configmaps/s-witness"),
        "{path}"
    );
}

#[tokio::test]
async fn writes_unchanged_status_only_once() {
    let (fake, mut writer) = fake_and_writer();
    assert!(writer.sync(&primary_patch(), None).await.unwrap());
    let (method, path, body) = fake
        .lock()
        .unwrap()
        .requests
        .iter()
        .find(|(m, _, _)| *m == Method::PATCH)
        .cloned()
        .unwrap();
    assert_eq!(method, Method::PATCH);
    assert_eq!(
        path,
        "/apis/domicile.dev/v1alpha1/namespaces/n/privacydatastores/s/status?&force=true&fieldManager=domicile-instance%2Fs-1"
    );
    assert_eq!(
        body,
        json!({"apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
               "metadata": {"name": "s", "uid": "u"},
               "status": {"instances": [{"name": "s-1", "ready": true}]}})
    );
    assert_eq!(write_count(&fake), 2, "the status and the slice");
    // No second write, either before the watch delivers the update or after it does, with the
    // operator's fields added.
    assert!(!writer.sync(&primary_patch(), None).await.unwrap());
    let observed = store_with_instances(&json!([{"name": "s-1", "ready": true, "region": "r"}]));
    assert!(
        !writer
            .sync(&primary_patch(), Some(&observed))
            .await
            .unwrap()
    );
    writer.written = None;
    assert!(
        !writer
            .sync(&primary_patch(), Some(&observed))
            .await
            .unwrap()
    );
    assert_eq!(write_count(&fake), 2);
    // Another client changed the entry.
    let changed = store_with_instances(&json!([{"name": "s-1", "ready": false}]));
    assert!(writer.sync(&primary_patch(), Some(&changed)).await.unwrap());
    assert_eq!(write_count(&fake), 3);
}

#[tokio::test(start_paused = true)]
async fn failover_writes_primary_endpoint_at_once_and_defers_status() {
    let (fake, mut writer) = fake_and_writer();
    let observed = store_with_instances(
        &json!([{"name": "s-1", "ready": true, "role": "Standby", "term": 1}]),
    );
    let standby_patch = |ready| StatusPatch {
        entry: InstanceStatus {
            ready: Some(ready),
            role: Some(InstanceRole::Standby),
            term: Some(1),
            ..primary_patch().entry
        },
        read_write: None,
        ..primary_patch()
    };
    assert!(
        !writer
            .sync(&standby_patch(false), Some(&observed))
            .await
            .unwrap()
    );
    tokio::time::advance(STATUS_DEBOUNCE / 2).await;
    // The change is reverted before it is written.
    assert!(
        !writer
            .sync(&standby_patch(true), Some(&observed))
            .await
            .unwrap()
    );
    tokio::time::advance(STATUS_DEBOUNCE / 2).await;
    assert!(
        !writer
            .sync(&standby_patch(false), Some(&observed))
            .await
            .unwrap()
    );
    assert_eq!(write_count(&fake), 0);

    let mut elected = primary_patch();
    elected.entry.role = Some(InstanceRole::Primary);
    elected.entry.term = Some(2);
    assert!(writer.sync(&elected, Some(&observed)).await.unwrap());
    assert_eq!(write_count(&fake), 1, "the slice");
    assert!(writer.next_sync_delay() <= STATUS_DEBOUNCE);
    tokio::time::advance(STATUS_DEBOUNCE).await;
    assert!(writer.sync(&elected, Some(&observed)).await.unwrap());
    assert_eq!(write_count(&fake), 2, "and the status");
    // A final status cannot be deferred, because the instance is about to exit.
    let final_patch = StatusPatch {
        may_create_entry: false,
        ..standby_patch(false)
    };
    assert!(writer.sync(&final_patch, Some(&observed)).await.unwrap());
}

#[tokio::test]
async fn final_status_does_not_recreate_removed_entry() {
    let (fake, mut writer) = fake_and_writer();
    let final_patch = StatusPatch {
        may_create_entry: false,
        read_write: None,
        ..primary_patch()
    };
    assert!(
        !writer
            .sync(&final_patch, Some(&store_with_instances(&json!([]))))
            .await
            .unwrap()
    );
    assert_eq!(write_count(&fake), 0);
}

#[tokio::test]
async fn retries_slice_conflict_and_skips_later_term() {
    let (fake, mut writer) = fake_and_writer();
    fake.lock().unwrap().conflict_on_next_write = true;
    writer.sync(&primary_patch(), None).await.unwrap();
    let slice = fake.lock().unwrap().slice.clone();
    assert_eq!(slice["endpoints"][0]["addresses"], json!(["10.0.0.1"]));
    assert_eq!(slice["metadata"]["annotations"]["domicile.dev/term"], "1");

    fake.lock().unwrap().slice["metadata"]["annotations"]["domicile.dev/term"] = json!("2");
    let before = write_count(&fake);
    let mut moved = primary_patch();
    moved.read_write.as_mut().unwrap().addresses = BTreeSet::from(["10.0.0.9".parse().unwrap()]);
    assert!(!writer.sync(&moved, None).await.unwrap());
    assert_eq!(write_count(&fake), before);
}

#[tokio::test(start_paused = true)]
async fn writes_latest_status_after_api_server_outage() {
    let (fake, writer) = fake_and_writer();
    fake.lock().unwrap().down = true;
    let (desired_tx, desired_rx) = watch::channel(None);
    let (_views, view_rx) = watch::channel(None);
    let task = tokio::spawn(writer.run(desired_rx, view_rx));
    desired_tx.send_replace(Some(primary_patch()));
    tokio::time::sleep(Duration::from_secs(120)).await;
    let attempts = fake.lock().unwrap().requests.len();
    assert!(
        (5..60).contains(&attempts),
        "{attempts} attempts in two minutes"
    );
    // Only the latest status is written. Earlier ones are not queued.
    let newest = StatusPatch {
        entry: InstanceStatus {
            message: Some("newest".into()),
            ..primary_patch().entry
        },
        ..primary_patch()
    };
    desired_tx.send_replace(Some(newest));
    fake.lock().unwrap().down = false;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let requests = fake.lock().unwrap().requests.clone();
    let patches: Vec<_> = requests
        .iter()
        .filter(|(m, _, _)| *m == Method::PATCH)
        .collect();
    let last = patches.last().unwrap();
    assert_eq!(last.2["status"]["instances"][0]["message"], "newest");
    task.abort();
}
