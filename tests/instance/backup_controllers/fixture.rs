//! Runs the operator's backup controllers against MinIO and an in-memory API server.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::body::to_bytes;
use axum::http::{Request, Response, StatusCode};
use domicile::api::{BackupLocation, PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow};
use domicile::backup::base_backup::BaseBackup;
use domicile::backup::layout::{
    BACKUP_METADATA_FILE, LINEAGE_FILE, LineageMetadata, WalObject, base_backup_chunk_path,
    base_backup_dir, key_suffix, segment_name,
};
use domicile::operator::backup::location::{self, LocationController};
use domicile::operator::backup::store::{self, BackupController};
use domicile::operator::common::context::Context;
use domicile::operator::common::events::Recorder;
use domicile::operator::common::metrics::Metrics;
use domicile::operator::common::references::ReferenceCaches;
use domicile::operator::common::settings::Settings;
use domicile::operator::workflow::backlog::BacklogCache;
use domicile::operator::workflow::claims::registry::ClaimRegistry;
use domicile::operator::workflow::controller_state::WorkflowControllerState;
use domicile::shared::encryption::{KeyPair, Keyring};
use jiff::Timestamp;
use kube::Client;
use kube::client::Body;
use kube::runtime::events::Reporter;
use kube::runtime::reflector;
use kube::runtime::watcher::Event;
use serde_json::{Value, json};

use crate::minio::{ACCESS_KEY_ID, BUCKET, Minio, SECRET_ACCESS_KEY};
use crate::subnet::Subnet;

pub const STORE_PATH: &str = "/apis/domicile.dev/v1alpha1/namespaces/n/privacydatastores/s";
pub const LOCATION_PATH: &str = "/apis/domicile.dev/v1alpha1/namespaces/n/backuplocations/west";
pub const SECRETS_PATH: &str = "/api/v1/namespaces/n/secrets";
const WAL_SEGMENT_BYTES: u64 = 4 << 20;

/// An in-memory API server that stores objects by URL path.
#[derive(Clone, Default)]
pub struct FakeApiServer(Arc<Mutex<BTreeMap<String, Value>>>);

impl FakeApiServer {
    fn client(&self) -> Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = to_bytes(axum::body::Body::new(body), 4 << 20).await;
                let body = serde_json::from_slice(&body.unwrap()).unwrap_or_default();
                let (code, value) = server.serve(parts.method.as_str(), parts.uri.path(), body);
                let response = Response::builder().status(StatusCode::from_u16(code).unwrap());
                let body = Body::from(value.to_string().into_bytes());
                Ok::<_, std::convert::Infallible>(response.body(body).unwrap())
            }
        });
        Client::new(service, "n")
    }

    /// Returns the context of an operator that has no Regions, policies or nodes.
    pub fn operator_context(&self) -> Context {
        let client = self.client();
        Context {
            recorder: Recorder::new(
                client.clone(),
                Reporter {
                    controller: "t".into(),
                    instance: None,
                },
            ),
            client,
            regions: reflector_store(Vec::new()),
            policies: reflector_store(Vec::new()),
            nodes: reflector_store(Vec::new()),
            settings: Settings::default(),
            metrics: Metrics::default(),
            caches: Default::default(),
            reconcile_permits: tokio::sync::Semaphore::new(1),
            identity: "t".into(),
            namespace: "system".into(),
        }
    }

    fn serve(&self, method: &str, path: &str, mut body: Value) -> (u16, Value) {
        let mut objects = self.0.lock().unwrap();
        let not_found = json!({ "kind": "Status", "status": "Failure", "reason": "NotFound", "message": "none", "code": 404 });
        if path.ends_with("/events") {
            return (201, body);
        }
        match method {
            "POST" => {
                let path = format!("{path}/{}", body["metadata"]["name"].as_str().unwrap());
                body["metadata"]["uid"] = json!(path);
                body["metadata"]["resourceVersion"] = json!("1");
                body["metadata"]["creationTimestamp"] =
                    json!(Timestamp::now().strftime("%FT%TZ").to_string());
                objects.insert(path, body.clone());
                (201, body)
            }
            "PUT" => {
                body["metadata"]["uid"] = json!(path);
                objects.insert(path.to_owned(), body.clone());
                (200, body)
            }
            "DELETE" => {
                objects.remove(path);
                (200, json!({ "kind": "Status", "status": "Success" }))
            }
            "PATCH" => {
                let Some(object) = objects.get_mut(path.trim_end_matches("/status")) else {
                    return (404, not_found);
                };
                // Mimic server-side apply: each status field has one writer, which replaces it
                // entirely.
                for (key, value) in body["status"].as_object().into_iter().flatten() {
                    object["status"][key] = value.clone();
                }
                if !path.ends_with("/status") {
                    json_patch::merge(object, &body);
                }
                (200, object.clone())
            }
            // Ignores the label selector.
            "GET" if path.ends_with("/secrets") => {
                let items = objects.iter().filter(|(key, _)| key.starts_with(path));
                (
                    200,
                    json!({ "metadata": {}, "items": Vec::from_iter(items.map(|(_, item)| item)) }),
                )
            }
            _ => objects
                .get(path)
                .map_or((404, not_found), |o| (200, o.clone())),
        }
    }

    pub fn get(&self, path: &str) -> Value {
        self.0
            .lock()
            .unwrap()
            .get(path)
            .cloned()
            .unwrap_or_default()
    }

    pub fn objects(&self) -> Vec<Value> {
        self.0.lock().unwrap().values().cloned().collect()
    }

    pub fn remove(&self, path: &str) {
        self.0.lock().unwrap().remove(path);
    }

    pub fn update(&self, path: &str, update: impl FnOnce(&mut Value)) {
        update(self.0.lock().unwrap().entry(path.to_owned()).or_default());
    }

    pub fn location_condition(&self, kind: &str) -> (String, String) {
        let conditions = self.get(LOCATION_PATH)["status"]["conditions"].clone();
        let conditions = conditions.as_array().cloned().unwrap_or_default();
        let found = conditions.iter().find(|c| c["type"] == kind).unwrap();
        let text = |key: &str| found[key].as_str().unwrap().to_owned();
        (text("status"), text("reason"))
    }
}

fn reflector_store<K>(objects: Vec<K>) -> reflector::Store<K>
where
    K: kube::Resource<DynamicType = ()> + Clone + 'static,
{
    let (reader, mut writer) = reflector::store();
    writer.apply_watcher_event(&Event::Init);
    for object in objects {
        writer.apply_watcher_event(&Event::InitApply(object));
    }
    writer.apply_watcher_event(&Event::InitDone);
    reader
}

pub struct OperatorFixture {
    pub server: FakeApiServer,
    pub minio: Minio,
    pub ctx: Arc<Context>,
    recovery_key: KeyPair,
}

impl OperatorFixture {
    pub async fn new() -> Self {
        let minio = Minio::start(&Subnet::new(), 1).await;
        Self::with_endpoint(&minio.endpoint.clone(), minio)
    }

    /// The operator reaches `minio` at `endpoint`.
    pub fn with_endpoint(endpoint: &str, minio: Minio) -> Self {
        let (server, recovery_key) = (FakeApiServer::default(), KeyPair::new());
        let key = |key: &str| json!({ "secretKeyRef": { "name": "s3", "key": key } });
        let encode = |text: &str| {
            use base64::Engine as _;
            json!(base64::engine::general_purpose::STANDARD.encode(text))
        };
        for (path, object) in [
            (
                "/api/v1/namespaces/n".to_owned(),
                json!({ "metadata": { "name": "n" } }),
            ),
            (
                format!("{SECRETS_PATH}/s3"),
                json!({ "metadata": { "name": "s3", "resourceVersion": "1" }, "data": { "id": encode(ACCESS_KEY_ID), "secret": encode(SECRET_ACCESS_KEY), "wrong": encode("x") } }),
            ),
            (
                LOCATION_PATH.to_owned(),
                json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation",
                    "metadata": { "name": "west", "namespace": "n", "uid": "l", "generation": 1 },
                    "spec": { "region": "west", "type": "S3", "s3": { "bucket": BUCKET, "prefix": "p", "endpoint": endpoint,
                              "signingRegion": "us-west-2", "accessKeyIdFrom": key("id"), "secretAccessKeyFrom": key("secret") } },
                }),
            ),
            (
                STORE_PATH.to_owned(),
                json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
                    "metadata": { "name": "s", "namespace": "n", "uid": "u-1", "annotations": {} },
                    "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" },
                              "backup": { "locationRef": { "name": "west" }, "recoveryRecipient": recovery_key.public } },
                    "status": { "systemIdentifier": "7", "instances": [{ "name": "s-1", "role": "Primary", "ready": true, "region": "west" }] },
                }),
            ),
        ] {
            server.update(&path, |stored| *stored = object);
        }
        let region =
            json!({ "nodes": { "labels": { "a": "b" } }, "buckets": { "endpoints": [endpoint] } });
        let region_without_buckets = json!({ "nodes": { "labels": { "a": "c" } } });
        let policy = |name, region: &str| {
            let spec = json!({ "basis": "Policy", "permits": [{ "data": "Backup", "regions": [region] }] });
            ResidencyPolicy::new(name, serde_json::from_value(spec).unwrap())
        };
        let ctx = Context {
            regions: reflector_store(vec![
                Region::new("west", serde_json::from_value(region).unwrap()),
                Region::new(
                    "east",
                    serde_json::from_value(region_without_buckets).unwrap(),
                ),
            ]),
            policies: reflector_store(vec![policy("p", "west"), policy("east-only", "east")]),
            ..server.operator_context()
        };
        Self {
            server,
            minio,
            ctx: Arc::new(ctx),
            recovery_key,
        }
    }

    pub async fn reconcile_location(&self, locations: &LocationController) {
        let location: BackupLocation =
            serde_json::from_value(self.server.get(LOCATION_PATH)).unwrap();
        location::reconcile_location(locations, &location)
            .await
            .unwrap();
    }

    /// Reconciles the store's backups once and returns `status.backup`.
    pub async fn reconcile_store(&self, controller: &BackupController) -> Value {
        let object: PrivacyDataStore = serde_json::from_value(self.server.get(STORE_PATH)).unwrap();
        Box::pin(store::reconcile_backups(controller, &object))
            .await
            .unwrap();
        self.server.get(STORE_PATH)["status"]["backup"].clone()
    }

    /// Returns another Kubernetes cluster with the same objects.
    pub fn copy_cluster(&self) -> (FakeApiServer, Context) {
        let objects = self.server.0.lock().unwrap().clone();
        let server = FakeApiServer(Arc::new(Mutex::new(objects)));
        let ctx = Context {
            regions: self.ctx.regions.clone(),
            policies: self.ctx.policies.clone(),
            ..server.operator_context()
        };
        (server, ctx)
    }

    pub fn backup_controller(&self) -> BackupController {
        Self::backup_controller_for(&self.ctx)
    }

    pub fn backup_controller_for(ctx: &Arc<Context>) -> BackupController {
        let workflow = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "readers", "namespace": "n" },
            "spec": { "ledgerRef": { "name": "s" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                      "identifiers": ["id"], "targets": [], "workers": { "pools": [] } },
        });
        Self::backup_controller_with(ctx, serde_json::from_value(workflow).unwrap(), Vec::new())
    }

    pub fn backup_controller_with(
        ctx: &Arc<Context>,
        workflow: RightsWorkflow,
        stores: Vec<PrivacyDataStore>,
    ) -> BackupController {
        let references = ReferenceCaches {
            stores: reflector_store(stores),
            workflows: reflector_store(vec![workflow]),
            namespaces: reflector_store(Vec::new()),
            admission_policies: reflector_store(Vec::new()),
            bindings: reflector_store(Vec::new()),
        };
        let workflows = WorkflowControllerState {
            ctx: ctx.clone(),
            backlogs: BacklogCache::default(),
            claims: ClaimRegistry::default(),
            scaling: Arc::default(),
        };
        BackupController::new(Arc::new(references), Arc::new(workflows))
    }

    /// Returns the decoded data of a Secret.
    pub fn secret(&self, name: &str) -> BTreeMap<String, Vec<u8>> {
        use base64::Engine as _;
        let data = self.server.get(&format!("{SECRETS_PATH}/{name}"))["data"].clone();
        let data = data.as_object().cloned().unwrap_or_default().into_iter();
        data.map(|(key, value)| {
            let value = value.as_str().unwrap();
            let value = base64::engine::general_purpose::STANDARD.decode(value);
            (key, value.unwrap())
        })
        .collect()
    }

    /// Returns the suffix of today's public key, which the instances are configured to encrypt to.
    fn current_key_suffix(&self) -> String {
        let recipients = self.secret("s-backup");
        let recipients = String::from_utf8(recipients["recipients"].clone()).unwrap();
        let today = Timestamp::now().strftime("%F").to_string();
        let today = recipients
            .lines()
            .find(|line| line.starts_with(&today))
            .unwrap();
        key_suffix(today).to_owned()
    }

    /// Decrypts the escrowed keys under `prefix` with the recovery key, and returns them by name.
    pub async fn read_escrow(&self, prefix: &str) -> BTreeMap<String, Vec<u8>> {
        use std::io::Read as _;
        let (bucket, recovery_keys) = (
            self.minio.bucket("p/n/s/"),
            Keyring::new([self.recovery_key.private()]).unwrap(),
        );
        let mut keys = BTreeMap::new();
        for object in bucket.list(prefix, "").await.unwrap() {
            let ciphertext = bucket.get(&object.name, 1 << 20).await.unwrap().unwrap();
            let mut plaintext = Vec::new();
            recovery_keys
                .decrypt(&ciphertext[..])
                .unwrap()
                .read_to_end(&mut plaintext)
                .unwrap();
            let name = object.name.rsplit('/').next().unwrap();
            keys.insert(name.trim_end_matches(".age").to_owned(), plaintext);
        }
        keys
    }

    /// Uploads what the instances would: the lineage metadata, WAL, and the base backup `id`.
    pub async fn upload_backup(&self, id: &str) {
        let lineage = self.minio.bucket("p/n/s/u-1_00000001/");
        let content = LineageMetadata {
            system_identifier: "7".into(),
            segment_bytes: WAL_SEGMENT_BYTES,
            postgres: 17,
            database: "app".into(),
            ..LineageMetadata::default()
        };
        lineage
            .put(LINEAGE_FILE, serde_json::to_vec(&content).unwrap())
            .await
            .unwrap();
        let file = segment_name(1, 1, WAL_SEGMENT_BYTES);
        for upto in [Some(100), None] {
            let name = WalObject {
                term: 1,
                file: file.clone(),
                partial_len: upto,
            }
            .name();
            lineage.put(&name, "wal").await.unwrap();
        }
        lineage
            .put(&base_backup_chunk_path(id, 0), "chunk")
            .await
            .unwrap();
        let now = Timestamp::now();
        let base_backup = BaseBackup {
            id: id.to_owned(),
            begun_at: now,
            finished_at: now,
            start: WAL_SEGMENT_BYTES + 10,
            end: WAL_SEGMENT_BYTES + 20,
            pieces: 1,
            bytes: 5,
            unpacked_bytes: 5,
            behind_seconds: Some(4),
            key: Some(self.current_key_suffix()),
        };
        let name = format!("{}{BACKUP_METADATA_FILE}", base_backup_dir(id));
        lineage
            .put(&name, serde_json::to_vec(&base_backup).unwrap())
            .await
            .unwrap();
    }
}
