//! The part of the Kubernetes API that instances use: their store, the witness ConfigMap and the
//! EndpointSlices.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::Result;
use axum::body::{Body, Bytes};
use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, patch};
use axum::{Json, Router};
use domicile::api::privacy_data_store::{InstanceStatus, PrivacyDataStoreStatus};
use domicile::api::{PrivacyDataStore, names};
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::network::API_SERVER;
use super::pod::NAMESPACE;
use crate::driver::STORE;

/// The timeout that instances request for a watch.
const WATCH_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Clone)]
pub struct ApiServer {
    store: watch::Sender<PrivacyDataStore>,
    /// The other objects, by name.
    objects: watch::Sender<BTreeMap<String, Value>>,
}

impl ApiServer {
    /// Serves until the runtime is dropped.
    pub async fn start(mut store: PrivacyDataStore) -> Result<Self> {
        store.metadata.resource_version = Some(next_version(None));
        let metadata = |name: &str| json!({ "name": name, "uid": "u", "resourceVersion": "1" });
        let slices = [names::rw(STORE), names::ro(STORE)].map(|name| {
            let slice = json!({ "metadata": metadata(&name), "addressType": "IPv4" });
            (name, slice)
        });
        let mut objects = BTreeMap::from(slices);
        let witness = names::witness(STORE);
        objects.insert(witness.clone(), json!({ "metadata": metadata(&witness) }));
        let server = Self {
            store: watch::Sender::new(store),
            objects: watch::Sender::new(objects),
        };

        let namespace = format!("namespaces/{NAMESPACE}");
        let stores = format!("/apis/domicile.dev/v1alpha1/{namespace}/privacydatastores");
        let slices = format!("/apis/discovery.k8s.io/v1/{namespace}/endpointslices/{{name}}");
        let config_maps = format!("/api/v1/{namespace}/configmaps/{{name}}");
        let router = Router::new()
            .route(&stores, get(list_or_watch_store))
            .route(&format!("{stores}/{STORE}"), get(get_store))
            .route(&format!("{stores}/{STORE}/status"), patch(apply_status))
            .route(&slices, get(get_object).put(replace_object))
            .route(&config_maps, get(get_object).put(replace_object))
            .with_state(server.clone());
        let listener = tokio::net::TcpListener::bind(API_SERVER).await?;
        tokio::spawn(axum::serve(listener, router).into_future());
        Ok(server)
    }

    pub fn store(&self) -> PrivacyDataStore {
        self.store.borrow().clone()
    }

    pub fn witness(&self) -> Result<ConfigMap> {
        let witness = self.objects.borrow()[&names::witness(STORE)].clone();
        Ok(serde_json::from_value(witness)?)
    }

    pub fn update_store(&self, update: impl FnOnce(&mut PrivacyDataStore)) {
        self.store.send_if_modified(|store| {
            let old = store.clone();
            update(store);
            let changed = (&old.metadata, &old.status) != (&store.metadata, &store.status);
            if changed {
                let version = next_version(old.metadata.resource_version.as_deref());
                store.metadata.resource_version = Some(version);
            }
            changed
        });
    }
}

fn next_version(current: Option<&str>) -> String {
    let current = current.and_then(|version| version.parse::<u64>().ok());
    (current.unwrap_or(0) + 1).to_string()
}

async fn get_store(State(api): State<ApiServer>) -> Json<PrivacyDataStore> {
    Json(api.store())
}

async fn list_or_watch_store(State(api): State<ApiServer>, RawQuery(query): RawQuery) -> Response {
    if !query.is_some_and(|query| query.contains("watch=true")) {
        let store = api.store();
        let metadata = json!({ "resourceVersion": store.metadata.resource_version });
        return Json(json!({ "metadata": metadata, "items": [store] })).into_response();
    }
    let mut versions = api.store.subscribe();
    versions.mark_changed();
    let events = futures::stream::unfold(versions, |mut versions| async move {
        versions.changed().await.ok()?;
        let event = json!({ "type": "MODIFIED", "object": *versions.borrow_and_update() });
        Some((Ok::<_, Infallible>(format!("{event}\n")), versions))
    });
    Body::from_stream(events.take_until(tokio::time::sleep(WATCH_TIMEOUT))).into_response()
}

/// Merges an instance's report as server-side apply does, which keeps the operator's fields.
async fn apply_status(State(api): State<ApiServer>, body: Bytes) -> Response {
    let applied = serde_json::from_slice::<Value>(&body)
        .and_then(|mut patch| serde_json::from_value(patch["status"].take()));
    let Ok::<PrivacyDataStoreStatus, _>(applied) = applied else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    api.update_store(|store| {
        let status = store.status.get_or_insert_default();
        for entry in &mut status.instances {
            if let Some(reported) = applied.instances.iter().find(|e| e.name == entry.name) {
                *entry = InstanceStatus {
                    may_be_primary: entry.may_be_primary,
                    leaving: entry.leaving,
                    ..reported.clone()
                };
            }
        }
        status.configuration = applied.configuration.or(status.configuration.take());
        status.last_failover = applied.last_failover.or(status.last_failover.take());
    });
    Json(api.store()).into_response()
}

async fn get_object(State(api): State<ApiServer>, Path(name): Path<String>) -> Json<Value> {
    Json(api.objects.borrow()[&name].clone())
}

async fn replace_object(
    State(api): State<ApiServer>,
    Path(name): Path<String>,
    Json(mut object): Json<Value>,
) -> Response {
    let replaced = api.objects.send_if_modified(|objects| {
        let version = &mut object["metadata"]["resourceVersion"];
        let is_current = *version == objects[&name]["metadata"]["resourceVersion"];
        if is_current {
            *version = next_version(version.as_str()).into();
            objects.insert(name, object.clone());
        }
        is_current
    });
    if replaced {
        return Json(object).into_response();
    }
    let status =
        json!({ "kind": "Status", "status": "Failure", "reason": "Conflict", "code": 409 });
    (StatusCode::CONFLICT, Json(status)).into_response()
}
