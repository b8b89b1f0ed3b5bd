//! Tests the operator's backup controllers against a real object store and an in-memory API server:
//! bucket checks, backup status, key escrow and cleanup.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use axum::body::to_bytes;
use axum::http::{Request, Response, StatusCode};
use domicile::api::{BackupLocation, PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow};
use domicile::backup::backups::BaseBackup;
use domicile::backup::layout::{
    BACKUP_METADATA_FILE, LINEAGE_FILE, LineageMetadata, WalObject, base_backup_dir, base_backup_chunk_path, key_suffix, segment_name,
};
use domicile::buckets::S3Request;
use domicile::operator::backup::location::{self, LocationController};
use domicile::operator::backup::store::{self, BackupController};
use domicile::operator::common::context::{Context, Metrics};
use domicile::operator::common::settings::Settings;
use domicile::operator::geography::ReferenceCaches;
use domicile::operator::workflow::backlog::BacklogCache;
use domicile::operator::workflow::workflows::WorkflowControllerState;
use domicile::shared::sealing::{KeyPair, Keyring};
use jiff::Timestamp;
use kube::Client;
use kube::client::Body;
use kube::runtime::events::{Recorder, Reporter};
use kube::runtime::reflector;
use kube::runtime::watcher::Event;
use serde_json::{Value, json};

use crate::minio::{BUCKET, KEY, Minio, SECRET};
use crate::subnet::Subnet;

pub const STORE: &str = "/apis/domicile.dev/v1alpha1/namespaces/n/privacydatastores/s";
const LOCATION: &str = "/apis/domicile.dev/v1alpha1/namespaces/n/backuplocations/west";
pub const SECRETS: &str = "/api/v1/namespaces/n/secrets";
const SEGMENT: u64 = 4 << 20;

/// An in-memory API server that stores objects by URL path.
#[derive(Clone, Default)]
pub struct Server(Arc<Mutex<BTreeMap<String, Value>>>);

impl Server {
    fn client(&self) -> Client {
        let server = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = to_bytes(axum::body::Body::new(body), 4 << 20).await;
                let body = serde_json::from_slice(&body.unwrap()).unwrap_or_default();
                let (code, value) = server.serve(parts.method.as_str(), parts.uri.path(), body);
                let answer = Response::builder().status(StatusCode::from_u16(code).unwrap());
                let body = Body::from(value.to_string().into_bytes());
                Ok::<_, std::convert::Infallible>(answer.body(body).unwrap())
            }
        });
        Client::new(service, "n")
    }

    fn serve(&self, method: &str, path: &str, mut body: Value) -> (u16, Value) {
        let mut objects = self.0.lock().unwrap();
        let none = json!({ "kind": "Status", "status": "Failure", "reason": "NotFound", "message": "none", "code": 404 });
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
                    return (404, none);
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
            _ => objects.get(path).map_or((404, none), |o| (200, o.clone())),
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

    pub fn change(&self, path: &str, change: impl FnOnce(&mut Value)) {
        change(self.0.lock().unwrap().entry(path.to_owned()).or_default());
    }

    fn condition(&self, kind: &str) -> (String, String) {
        let all = self.get(LOCATION)["status"]["conditions"].clone();
        let all = all.as_array().cloned().unwrap_or_default();
        let found = all.iter().find(|c| c["type"] == kind).unwrap();
        let text = |key: &str| found[key].as_str().unwrap().to_owned();
        (text("status"), text("reason"))
    }
}

fn cache<K>(objects: Vec<K>) -> reflector::Store<K>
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

pub struct World {
    pub server: Server,
    minio: Minio,
    ctx: Arc<Context>,
    safe: KeyPair,
}

impl World {
    pub async fn new() -> Self {
        let minio = Minio::start(&Subnet::new(), 1).await;
        let (server, safe) = (Server::default(), KeyPair::new());
        let key = |key: &str| json!({ "secretKeyRef": { "name": "s3", "key": key } });
        let text = |text: &str| {
            use base64::Engine as _;
            json!(base64::engine::general_purpose::STANDARD.encode(text))
        };
        for (path, object) in [
            (
                "/api/v1/namespaces/n".to_owned(),
                json!({ "metadata": { "name": "n" } }),
            ),
            (
                format!("{SECRETS}/s3"),
                json!({ "metadata": { "name": "s3", "resourceVersion": "1" }, "data": { "id": text(KEY), "secret": text(SECRET), "wrong": text("x") } }),
            ),
            (
                LOCATION.to_owned(),
                json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation",
                    "metadata": { "name": "west", "namespace": "n", "uid": "l", "generation": 1 },
                    "spec": { "region": "west", "type": "S3", "s3": { "bucket": BUCKET, "prefix": "p", "endpoint": minio.endpoint,
                              "signingRegion": "us-west-2", "accessKeyIdFrom": key("id"), "secretAccessKeyFrom": key("secret") } },
                }),
            ),
            (
                STORE.to_owned(),
                json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
                    "metadata": { "name": "s", "namespace": "n", "uid": "u-1", "annotations": {} },
                    "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" },
                              "backup": { "locationRef": { "name": "west" }, "recoveryRecipient": safe.public } },
                    "status": { "systemIdentifier": "7", "instances": [{ "name": "s-1", "role": "Primary", "ready": true, "region": "west" }] },
                }),
            ),
        ] {
            server.change(&path, |there| *there = object);
        }
        let region = json!({ "nodes": { "labels": { "a": "b" } }, "buckets": { "endpoints": [minio.endpoint] } });
        let silent = json!({ "nodes": { "labels": { "a": "c" } } });
        let policy =
            json!({ "basis": "Policy", "permits": [{ "data": "Backup", "regions": ["west"] }] });
        let client = server.client();
        let ctx = Context {
            recorder: Recorder::new(
                client.clone(),
                Reporter {
                    controller: "t".into(),
                    instance: None,
                },
            ),
            client,
            regions: cache(vec![
                Region::new("west", serde_json::from_value(region).unwrap()),
                Region::new("east", serde_json::from_value(silent).unwrap()),
            ]),
            policies: cache(vec![ResidencyPolicy::new(
                "p",
                serde_json::from_value(policy).unwrap(),
            )]),
            nodes: cache(Vec::new()),
            settings: Settings::default(),
            metrics: Metrics::default(),
            reconcile_permits: tokio::sync::Semaphore::new(1),
            identity: "t".into(),
            namespace: "system".into(),
        };
        Self {
            server,
            minio,
            ctx: Arc::new(ctx),
            safe,
        }
    }

    async fn look(&self, locations: &LocationController) {
        let location: BackupLocation = serde_json::from_value(self.server.get(LOCATION)).unwrap();
        location::reconcile_location(locations, &location).await.unwrap();
    }

    /// Reconciles the store's backups once and returns `status.backup`.
    pub async fn pass(&self, backups: &BackupController) -> Value {
        let object: PrivacyDataStore = serde_json::from_value(self.server.get(STORE)).unwrap();
        store::reconcile_backups(backups, &object).await.unwrap();
        self.server.get(STORE)["status"]["backup"].clone()
    }

    pub fn backups(&self) -> BackupController {
        let workflow = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "readers", "namespace": "n" },
            "spec": { "ledgerRef": { "name": "s" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                      "identifiers": ["id"], "targets": [], "workers": { "pools": [] } },
        });
        let workflow: RightsWorkflow = serde_json::from_value(workflow).unwrap();
        let references = ReferenceCaches {
            stores: cache(Vec::new()),
            workflows: cache(vec![workflow]),
            namespaces: cache(Vec::new()),
            admission_policies: cache(Vec::new()),
            bindings: cache(Vec::new()),
        };
        let workflows = WorkflowControllerState {
            ctx: self.ctx.clone(),
            backlogs: BacklogCache::default(),
            scaling: Arc::default(),
        };
        BackupController::new(Arc::new(references), Arc::new(workflows))
    }

    /// Returns the decoded data of a Secret.
    pub fn secret(&self, name: &str) -> BTreeMap<String, Vec<u8>> {
        use base64::Engine as _;
        let data = self.server.get(&format!("{SECRETS}/{name}"))["data"].clone();
        let data = data.as_object().cloned().unwrap_or_default().into_iter();
        data.map(|(key, value)| {
            let value = value.as_str().unwrap();
            let value = base64::engine::general_purpose::STANDARD.decode(value);
            (key, value.unwrap())
        })
        .collect()
    }

    /// Returns the suffix of today's public key, which the instances are configured to encrypt to.
    fn key_told(&self) -> String {
        let told = self.secret("s-backup");
        let told = String::from_utf8(told["recipients"].clone()).unwrap();
        let today = Timestamp::now().strftime("%F").to_string();
        let today = told.lines().find(|line| line.starts_with(&today)).unwrap();
        key_suffix(today).to_owned()
    }

    /// Decrypts the escrowed keys under `prefix` with the recovery key, and returns them by name.
    async fn recovered(&self, under: &str) -> BTreeMap<String, Vec<u8>> {
        use std::io::Read as _;
        let (store, safe) = (
            self.minio.bucket("p/n/s/"),
            Keyring::new([self.safe.private()]).unwrap(),
        );
        let mut all = BTreeMap::new();
        for object in store.list(under, "").await.unwrap() {
            let sealed = store.get(&object.name, 1 << 20).await.unwrap().unwrap();
            let mut plain = Vec::new();
            safe.decrypt(&sealed[..])
                .unwrap()
                .read_to_end(&mut plain)
                .unwrap();
            let name = object.name.rsplit('/').next().unwrap();
            all.insert(name.trim_end_matches(".age").to_owned(), plain);
        }
        all
    }

    /// Uploads what the instances would: the lineage metadata, WAL, and the base backup `id`.
    async fn write(&self, id: &str) {
        let line = self.minio.bucket("p/n/s/u-1_00000001/");
        let content = LineageMetadata {
            system_identifier: "7".into(),
            segment_bytes: SEGMENT,
            postgres: 17,
            database: "app".into(),
            ..LineageMetadata::default()
        };
        line.put(LINEAGE_FILE, serde_json::to_vec(&content).unwrap())
            .await
            .unwrap();
        let file = segment_name(1, 1, SEGMENT);
        for upto in [Some(100), None] {
            let name = WalObject {
                term: 1,
                file: file.clone(),
                partial_len: upto,
            }
            .name();
            line.put(&name, "log").await.unwrap();
        }
        line.put(&base_backup_chunk_path(id, 0), "piece").await.unwrap();
        let now = Timestamp::now();
        let done = BaseBackup {
            id: id.to_owned(),
            begun_at: now,
            finished_at: now,
            start: SEGMENT + 10,
            end: SEGMENT + 20,
            pieces: 1,
            bytes: 5,
            unpacked_bytes: 5,
            behind_seconds: Some(4),
            key: Some(self.key_told()),
        };
        let name = format!("{}{BACKUP_METADATA_FILE}", base_backup_dir(id));
        line.put(&name, serde_json::to_vec(&done).unwrap())
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_bucket_is_tried_and_asked_only_where_somebody_vouches_for_it() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        let locations = LocationController::new(world.ctx.clone());
        world.look(&locations).await;
        let ready = || world.server.condition("Ready");
        let says = |status: &str, reason: &str| (status.to_owned(), reason.to_owned());
        assert_eq!(ready(), says("True", "AsSpecified"));
        assert_eq!(
            world.server.condition("Resident"),
            says("True", "AsSpecified")
        );
        assert!(
            world
                .minio
                .bucket("")
                .list("", "")
                .await
                .unwrap()
                .is_empty()
        );
        // The access key stops working, although the Secret's resourceVersion is unchanged.
        let whole = world.server.get(&format!("{SECRETS}/s3"));
        let change = |to: &Value| {
            let path = format!("{SECRETS}/s3");
            world
                .server
                .change(&path, |s| s["data"]["secret"] = to.clone());
        };
        change(&whole["data"]["wrong"]);
        world.look(&locations).await;
        assert_eq!(ready(), says("False", "BucketFails"));
        change(&whole["data"]["secret"]);
        world.look(&locations).await;
        assert_eq!(ready(), says("True", "AsSpecified"));
        // A reference to another Secret key takes effect at once. Rejected credentials do not
        // affect residency.
        world.server.change(LOCATION, |location| {
            let secret = &mut location["spec"]["s3"]["secretAccessKeyFrom"];
            secret["secretKeyRef"]["key"] = json!("wrong");
        });
        world.server.change(&format!("{SECRETS}/s3"), |s| {
            s["metadata"]["resourceVersion"] = json!("2");
        });
        world.look(&locations).await;
        assert_eq!(ready(), says("False", "BucketFails"));
        assert_eq!(
            world.server.condition("Resident"),
            says("True", "AsSpecified")
        );
        // The same server would accept the credentials, but the Region `east` does not list its
        // endpoint.
        world.server.change(LOCATION, |location| {
            location["metadata"]["generation"] = json!(2);
            location["spec"]["region"] = json!("east");
            let secret = &mut location["spec"]["s3"]["secretAccessKeyFrom"];
            secret["secretKeyRef"]["key"] = json!("secret");
        });
        world.look(&locations).await;
        assert_eq!(ready(), says("False", "WhereaboutsUnknown"));
    }))
    .await;
}

#[tokio::test]
async fn a_store_has_backups_made_told_and_cleared() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        world.look(&LocationController::new(world.ctx.clone())).await;
        let backups = world.backups();
        let told = world.pass(&backups).await;
        assert_eq!(
            (&told["reason"], &told["wanted"]["instance"]),
            (&json!("FirstBackup"), &json!("s-1"))
        );
        let files = world.server.get(&format!("{SECRETS}/s-backup"))["data"].clone();
        for file in [
            "place.json",
            "access-key-id",
            "secret-access-key",
            "recipients",
        ] {
            assert!(files[file].is_string(), "{file}");
        }
        let keys = world.server.get(&format!("{SECRETS}/s-backup-keys"));
        assert_eq!(keys["data"].as_object().unwrap().len(), 2);
        assert!(
            keys["metadata"]["ownerReferences"].is_null(),
            "the keys must outlive the store"
        );

        let id = told["wanted"]["id"].as_str().unwrap();
        assert_eq!(world.pass(&backups).await["wanted"]["id"], id, "the backup is requested only once");
        world.write(id).await;
        let told = world.pass(&backups).await;
        assert_eq!(
            (&told["reason"], &told["wanted"]),
            (&Value::Null, &Value::Null),
            "{told}"
        );
        assert!(told["earliest"].is_string() && told["backups"][0]["id"] == id);
        // The partial WAL segment is deleted, because the complete segment has replaced it.
        let log = world
            .minio
            .bucket("p/n/s/u-1_00000001/")
            .list("wal/", "")
            .await;
        assert_eq!(log.unwrap().len(), 1);
        world.server.change(STORE, |s| {
            s["metadata"]["annotations"] = json!({ "domicile.dev/backup": "now" });
        });
        let told = world.pass(&backups).await;
        assert!(told["wanted"]["id"].is_string());
        assert_eq!(
            world.server.get(STORE)["metadata"]["annotations"],
            json!({})
        );

        // After a residency violation, the instances lose access to the bucket, but existing
        // backups can still be decrypted.
        world.server.change(LOCATION, |location| {
            for condition in location["status"]["conditions"].as_array_mut().unwrap() {
                condition["status"] = json!("False");
            }
        });
        let told = world.pass(&backups).await;
        assert_eq!(
            (&told["reason"], &told["wanted"]),
            (&json!("Outside"), &Value::Null)
        );
        let left = world.server.get(&format!("{SECRETS}/s-backup"))["data"].clone();
        let left: Vec<&String> = left.as_object().unwrap().keys().collect();
        assert_eq!(left, ["resting.json"], "the bucket and its credentials are removed");
        assert!(
            !world
                .server
                .get(&format!("{SECRETS}/s-backup-keys"))
                .is_null()
        );
    }))
    .await;
}

#[tokio::test]
async fn lost_keys_are_told_and_come_back_with_their_secret() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        world.look(&LocationController::new(world.ctx.clone())).await;
        let backups = world.backups();
        let asked = world.pass(&backups).await;
        world.write(asked["wanted"]["id"].as_str().unwrap()).await;
        assert_eq!(world.pass(&backups).await["reason"], Value::Null);
        let (path, before) = (
            format!("{SECRETS}/s-backup-keys"),
            world.secret("s-backup-keys"),
        );
        let old = world.server.get(&path);

        // An administrator deletes Secrets that no pod mounts.
        world.server.0.lock().unwrap().remove(&path);
        let told = world.pass(&backups).await;
        assert_eq!(told["reason"], "KeysLost", "{told}");
        assert_eq!(
            (&told["earliest"], &told["backups"]),
            (&Value::Null, &Value::Null)
        );
        let words = told["message"].as_str().unwrap();
        for part in [
            "cannot decrypt the base backup from",
            "Secret s-backup-keys",
            "apply",
        ] {
            assert!(words.contains(part), "{part}: {words}");
        }
        // The old keys are still in escrow in the bucket, encrypted with the recovery key.
        let safe = world.recovered("keys/").await;
        assert!(before.iter().all(|(name, key)| safe.get(name) == Some(key)));
        assert_eq!(safe.len(), 4);
        // Once the instances have had time to receive the new keys, the operator requests another
        // base backup.
        world.server.change(&path, |secret| {
            let earlier = Timestamp::now() - jiff::SignedDuration::from_mins(1);
            let earlier = earlier.strftime("%FT%TZ").to_string();
            secret["metadata"]["creationTimestamp"] = json!(earlier);
        });
        let told = world.pass(&backups).await;
        let id = told["wanted"]["id"].as_str().unwrap().to_owned();
        world.write(&id).await;
        let told = world.pass(&backups).await;
        assert_eq!(told["reason"], "KeysLost", "the first one is still missing");
        assert_eq!(told["backups"][0]["id"], json!(id));

        // Applying the old Secret over the new one keeps both sets of keys, so newer backups stay
        // readable too.
        let new = world.secret("s-backup-keys");
        world
            .server
            .change(&path, |secret| secret["data"] = old["data"].clone());
        let told = world.pass(&backups).await;
        assert_eq!(told["reason"], Value::Null, "{told}");
        assert_eq!(told["backups"].as_array().unwrap().len(), 2);
        let both = world.secret("s-backup-keys");
        assert!(
            before
                .iter()
                .chain(&new)
                .all(|(name, key)| both.get(name) == Some(key))
        );
    }))
    .await;
}

#[tokio::test]
async fn the_recovery_key_opens_backups_and_requests_from_the_first_moment() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        world.look(&LocationController::new(world.ctx.clone())).await;
        let keys = json!({ "hash": "aGFzaA==", "epoch-2026-11-22": "ZXBvY2g=" });
        let path = format!("{SECRETS}/readers-rights-keys");
        world.server.change(&path, |secret| {
            *secret = json!({ "metadata": { "name": "readers-rights-keys" }, "data": keys });
        });
        let backups = world.backups();
        // The keys are escrowed before the first backup exists.
        assert_eq!(world.pass(&backups).await["reason"], "FirstBackup");
        assert_eq!(
            world.recovered("keys/").await,
            world.secret("s-backup-keys")
        );
        let of_workflow = world.recovered("workflow-keys/readers/").await;
        assert_eq!(of_workflow, world.secret("readers-rights-keys"));
        // A new day begins, and the workflow destroys the key of an earlier day that it no longer
        // needs.
        world.server.change(&path, |secret| {
            secret["data"] = json!({ "hash": "aGFzaA==", "epoch-2026-11-23": "bmV4dA==" });
        });
        let asked = world.pass(&backups).await;
        assert!(
            world
                .recovered("workflow-keys/")
                .await
                .contains_key("epoch-2026-11-23")
        );
        world.write(asked["wanted"]["id"].as_str().unwrap()).await;
        world.pass(&backups).await;
        let of_workflow = world.recovered("workflow-keys/readers/").await;
        assert_eq!(of_workflow, world.secret("readers-rights-keys"));
    }))
    .await;
}

#[tokio::test]
async fn rules_of_the_bucket_that_delete_backups_too_early_are_told() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        let rules = "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>\
                     <Expiration><Days>7</Days></Expiration></Rule></LifecycleConfiguration>";
        let bucket = world.minio.bucket("");
        let query = [("lifecycle", "")];
        let set = S3Request {
            method: rusty_s3::Method::Put,
            body: Some(rules),
            ..S3Request::get(&query, "set rules")
        };
        // Ignore the result: the response body is empty, which the client does not expect.
        drop(bucket.client().send(set).await);
        world.look(&LocationController::new(world.ctx.clone())).await;
        assert_eq!(world.server.get(LOCATION)["status"]["seen"]["expiresAfterDays"], 7);
        let told = world.pass(&world.backups()).await;
        assert_eq!(told["reason"], "ObjectsExpire", "{told}");
        assert!(told["wanted"]["id"].is_string(), "a backup is still requested");
    }))
    .await;
}

const DRILL: &str = "/api/v1/namespaces/n/pods/s-drill";
const DRILL_VOLUME: &str = "/api/v1/persistentvolumes/v";

/// Creates the pod, PVC and PV of a restore test. The PV has the reclaim policy `Retain`.
fn drill(world: &World, status: &Value) {
    for (path, object) in [
        (
            DRILL,
            json!({ "metadata": { "name": "s-drill", "uid": "p", "labels": { "domicile.dev/drill-of": "s" } }, "status": status }),
        ),
        (
            "/api/v1/namespaces/n/persistentvolumeclaims/s-drill-data",
            json!({
                "metadata": { "uid": "c", "ownerReferences": [{ "apiVersion": "v1", "kind": "Pod", "name": "s-drill", "uid": "p" }] },
                "spec": { "volumeName": "v" },
            }),
        ),
        (
            DRILL_VOLUME,
            json!({ "metadata": { "name": "v" }, "spec": { "claimRef": { "uid": "c" }, "persistentVolumeReclaimPolicy": "Retain" } }),
        ),
    ] {
        world.server.change(path, |there| *there = object);
    }
}

fn volume_goes(world: &World) -> bool {
    world.server.get(DRILL_VOLUME)["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
}

#[tokio::test]
async fn the_volume_of_a_test_restore_goes_though_its_class_keeps_others() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        world.look(&LocationController::new(world.ctx.clone())).await;
        drill(&world, &json!({ "phase": "Running" }));
        world.pass(&world.backups()).await;
        assert!(volume_goes(&world));
        assert!(!world.server.get(DRILL).is_null(), "the restore test keeps running");
    }))
    .await;
}

#[tokio::test]
async fn a_test_restore_stays_neither_without_its_bucket_nor_without_backups() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        let backups = world.backups();
        // The BackupLocation has not been reconciled, so the bucket's region is unknown.
        let ended = json!({ "phase": "Failed", "reason": "Evicted" });
        drill(&world, &ended);
        let told = world.pass(&backups).await;
        assert_eq!(told["reason"], "WhereaboutsUnknown", "{told}");
        assert_eq!(told["lastDrill"]["passed"], false, "{told}");
        world.pass(&backups).await;
        assert!(world.server.get(DRILL).is_null() && volume_goes(&world));

        drill(&world, &json!({ "phase": "Running" }));
        world.server.change(STORE, |store| {
            store["spec"].as_object_mut().unwrap().remove("backup");
        });
        world.pass(&backups).await;
        assert!(world.server.get(DRILL).is_null() && volume_goes(&world));
    }))
    .await;
}

#[tokio::test]
async fn whom_only_a_store_that_is_gone_knew_to_be_erased_isnt_forgotten_by_another_order() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        let backups = world.backups();
        let none = json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": [] });
        for (path, object) in [
            ("/api/v1/namespaces/n/pods".to_owned(), none),
            (
                format!("{SECRETS}/old-backup-keys"),
                json!({ "metadata": { "name": "old-backup-keys" } }),
            ),
        ] {
            world.server.change(&path, |there| *there = object);
        }
        world.server.change(STORE, |store| {
            store["status"] = json!({});
            store["spec"]["restore"] = json!({ "locationRef": { "name": "west" }, "store": "old" });
        });
        world.pass(&backups).await;
        assert!(world.secret("s-restore").contains_key("restore.json"));
        // These unarchived journal rows were read from the source store while it still existed.
        let rows = r#"{"rows":[{"id":"01938e5a-0000-7000-8000-000000000001","sealed":"AAEC"}]}"#;
        world
            .server
            .change(&format!("{SECRETS}/s-restore"), |secret| {
                use base64::Engine as _;
                let rows = base64::engine::general_purpose::STANDARD.encode(rows);
                secret["data"]["unwritten.json"] = json!(rows);
            });
        world.server.change(STORE, |store| {
            store["spec"]["restore"]["absentTables"] = json!(["visit"]);
        });
        world.pass(&backups).await;
        let told = world.secret("s-restore");
        let order = String::from_utf8(told["restore.json"].clone()).unwrap();
        assert!(order.contains("visit"), "{order}");
        assert_eq!(told["unwritten.json"], rows.as_bytes());
    }))
    .await;
}
