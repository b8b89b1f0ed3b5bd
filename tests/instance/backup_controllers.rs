//! Tests the operator's backup controllers against a real object store and an in-memory API server:
//! bucket checks, backup status, key escrow and cleanup.

pub mod fixture;

use domicile::operator::backup::location::LocationController;
use jiff::Timestamp;
use serde_json::{Value, json};

use self::fixture::{LOCATION_PATH, OperatorFixture, SECRETS_PATH, STORE_PATH};
use crate::servers::wait_until;

#[tokio::test]
async fn checks_bucket_only_if_its_region_is_verified() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let locations = LocationController::new(fixture.ctx.clone());
        fixture.reconcile_location(&locations).await;
        let ready = || fixture.server.location_condition("Ready");
        let condition = |status: &str, reason: &str| (status.to_owned(), reason.to_owned());
        assert_eq!(ready(), condition("True", "AsSpecified"));
        assert_eq!(
            fixture.server.location_condition("Resident"),
            condition("True", "AsSpecified")
        );
        assert!(
            fixture
                .minio
                .bucket("")
                .list("", "")
                .await
                .unwrap()
                .is_empty()
        );
        // The access key stops working, although the Secret's resourceVersion is unchanged.
        let original = fixture.server.get(&format!("{SECRETS_PATH}/s3"));
        let set_secret_key = |value: &Value| {
            let path = format!("{SECRETS_PATH}/s3");
            fixture
                .server
                .update(&path, |s| s["data"]["secret"] = value.clone());
        };
        set_secret_key(&original["data"]["wrong"]);
        fixture.reconcile_location(&locations).await;
        assert_eq!(ready(), condition("False", "BucketFails"));
        set_secret_key(&original["data"]["secret"]);
        fixture.reconcile_location(&locations).await;
        assert_eq!(ready(), condition("True", "AsSpecified"));
        // A reference to another Secret key takes effect at once. Rejected credentials do not
        // affect residency.
        fixture.server.update(LOCATION_PATH, |location| {
            let secret = &mut location["spec"]["s3"]["secretAccessKeyFrom"];
            secret["secretKeyRef"]["key"] = json!("wrong");
        });
        fixture.server.update(&format!("{SECRETS_PATH}/s3"), |s| {
            s["metadata"]["resourceVersion"] = json!("2");
        });
        fixture.reconcile_location(&locations).await;
        assert_eq!(ready(), condition("False", "BucketFails"));
        assert_eq!(
            fixture.server.location_condition("Resident"),
            condition("True", "AsSpecified")
        );
        // The same server would accept the credentials, but the Region `east` does not list its
        // endpoint.
        fixture.server.update(LOCATION_PATH, |location| {
            location["metadata"]["generation"] = json!(2);
            location["spec"]["region"] = json!("east");
            let secret = &mut location["spec"]["s3"]["secretAccessKeyFrom"];
            secret["secretKeyRef"]["key"] = json!("secret");
        });
        fixture.reconcile_location(&locations).await;
        assert_eq!(ready(), condition("False", "WhereaboutsUnknown"));
    }))
    .await;
}

#[tokio::test]
async fn requests_reports_and_prunes_backups() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        let controller = fixture.backup_controller();
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(
            (&status["reason"], &status["wanted"]["instance"]),
            (&json!("FirstBackup"), &json!("s-1"))
        );
        let files = fixture.server.get(&format!("{SECRETS_PATH}/s-backup"))["data"].clone();
        for file in [
            "place.json",
            "access-key-id",
            "secret-access-key",
            "recipients",
        ] {
            assert!(files[file].is_string(), "{file}");
        }
        let keys = fixture.server.get(&format!("{SECRETS_PATH}/s-backup-keys"));
        assert_eq!(keys["data"].as_object().unwrap().len(), 2);
        assert!(
            keys["metadata"]["ownerReferences"].is_null(),
            "the keys must outlive the store"
        );

        let id = status["wanted"]["id"].as_str().unwrap();
        assert_eq!(
            fixture.reconcile_store(&controller).await["wanted"]["id"],
            id,
            "the backup is requested only once"
        );
        fixture.upload_backup(id).await;
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(
            (&status["reason"], &status["wanted"]),
            (&Value::Null, &Value::Null),
            "{status}"
        );
        assert!(status["earliest"].is_string() && status["backups"][0]["id"] == id);
        // The partial WAL segment is deleted, because the complete segment has replaced it.
        let wal_objects = fixture
            .minio
            .bucket("p/n/s/u-1_00000001/")
            .list("wal/", "")
            .await;
        assert_eq!(wal_objects.unwrap().len(), 1);
        fixture.server.update(STORE_PATH, |s| {
            s["metadata"]["annotations"] = json!({ "domicile.dev/backup": "now" });
        });
        let status = fixture.reconcile_store(&controller).await;
        assert!(status["wanted"]["id"].is_string());
        assert_eq!(
            fixture.server.get(STORE_PATH)["metadata"]["annotations"],
            json!({})
        );

        // After a residency violation, the instances lose access to the bucket, but existing
        // backups can still be decrypted.
        fixture.server.update(LOCATION_PATH, |location| {
            for condition in location["status"]["conditions"].as_array_mut().unwrap() {
                condition["status"] = json!("False");
            }
        });
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(
            (&status["reason"], &status["wanted"]),
            (&json!("Outside"), &Value::Null)
        );
        let remaining = fixture.server.get(&format!("{SECRETS_PATH}/s-backup"))["data"].clone();
        let remaining: Vec<&String> = remaining.as_object().unwrap().keys().collect();
        assert_eq!(
            remaining,
            ["resting.json"],
            "the bucket and its credentials are removed"
        );
        assert!(
            !fixture
                .server
                .get(&format!("{SECRETS_PATH}/s-backup-keys"))
                .is_null()
        );
    }))
    .await;
}

#[tokio::test]
async fn disabled_backups_stay_readable_until_their_keys_are_deleted() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let controller = fixture.backup_controller();
        let keys_path = format!("{SECRETS_PATH}/s-backup-keys");
        let old_day = "2020-01-01T00:00:00Z";
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        fixture.reconcile_store(&controller).await;
        fixture.server.update(&keys_path, |secret| {
            let keys = secret["data"].as_object_mut().unwrap();
            let key = keys.values().next().unwrap().clone();
            keys.insert("2020-01-01".to_owned(), key);
        });
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(status["readableSince"], old_day, "{status}");

        let disable = |store: &mut Value| store["spec"]["backup"] = Value::Null;
        fixture.server.update(STORE_PATH, disable);
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(status["readableSince"], old_day, "{status}");

        fixture.server.remove(&keys_path);
        let status = fixture.reconcile_store(&controller).await;
        assert!(status["readableSince"].as_str() > Some(old_day), "{status}");
    }))
    .await;
}

#[tokio::test]
async fn reports_lost_backup_keys_until_secret_is_restored() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        let controller = fixture.backup_controller();
        let initial_status = fixture.reconcile_store(&controller).await;
        fixture
            .upload_backup(initial_status["wanted"]["id"].as_str().unwrap())
            .await;
        assert_eq!(
            fixture.reconcile_store(&controller).await["reason"],
            Value::Null
        );
        let (path, before) = (
            format!("{SECRETS_PATH}/s-backup-keys"),
            fixture.secret("s-backup-keys"),
        );
        let old = fixture.server.get(&path);

        // An administrator deletes Secrets that no pod mounts.
        fixture.server.remove(&path);
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(status["reason"], "KeysLost", "{status}");
        assert_eq!(
            (&status["earliest"], &status["backups"]),
            (&Value::Null, &Value::Null)
        );
        let message = status["message"].as_str().unwrap();
        for part in [
            "cannot decrypt the base backup from",
            "Secret s-backup-keys",
            "apply",
        ] {
            assert!(message.contains(part), "{part}: {message}");
        }
        // The old keys are still in escrow in the bucket, encrypted with the recovery key.
        let escrow = fixture.read_escrow("keys/").await;
        assert!(
            before
                .iter()
                .all(|(name, key)| escrow.get(name) == Some(key))
        );
        assert_eq!(escrow.len(), 4);
        // Backup IDs have a resolution of one second, and the two backups need different ones.
        let second = Timestamp::now().as_second();
        wait_until("the next second has begun", async || {
            Timestamp::now().as_second() > second
        })
        .await;
        // Once the instances have had time to receive the new keys, the operator requests another
        // base backup.
        fixture.server.update(&path, |secret| {
            let earlier = Timestamp::now() - jiff::SignedDuration::from_mins(1);
            let earlier = earlier.strftime("%FT%TZ").to_string();
            secret["metadata"]["creationTimestamp"] = json!(earlier);
        });
        let status = fixture.reconcile_store(&controller).await;
        let id = status["wanted"]["id"].as_str().unwrap().to_owned();
        fixture.upload_backup(&id).await;
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(
            status["reason"], "KeysLost",
            "the first one is still missing"
        );
        assert_eq!(status["backups"][0]["id"], json!(id));

        // Applying the old Secret over the new one keeps both sets of keys, so newer backups stay
        // readable too.
        let new = fixture.secret("s-backup-keys");
        fixture
            .server
            .update(&path, |secret| secret["data"] = old["data"].clone());
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(status["reason"], Value::Null, "{status}");
        assert_eq!(status["backups"].as_array().unwrap().len(), 2);
        let merged = fixture.secret("s-backup-keys");
        assert!(
            before
                .iter()
                .chain(&new)
                .all(|(name, key)| merged.get(name) == Some(key))
        );
    }))
    .await;
}

#[tokio::test]
async fn escrows_backup_and_workflow_keys_before_first_backup() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        let keys = json!({ "hash": "aGFzaA==", "epoch-2026-11-22": "ZXBvY2g=" });
        let path = format!("{SECRETS_PATH}/readers-rights-keys");
        fixture.server.update(&path, |secret| {
            *secret = json!({ "metadata": { "name": "readers-rights-keys" }, "data": keys });
        });
        let controller = fixture.backup_controller();
        // The keys are escrowed before the first backup exists.
        assert_eq!(
            fixture.reconcile_store(&controller).await["reason"],
            "FirstBackup"
        );
        assert_eq!(
            fixture.read_escrow("keys/").await,
            fixture.secret("s-backup-keys")
        );
        let workflow_keys = fixture.read_escrow("workflow-keys/readers/").await;
        assert_eq!(workflow_keys, fixture.secret("readers-rights-keys"));
        // A new day begins, and the workflow destroys the key of an earlier day that it no longer
        // needs.
        fixture.server.update(&path, |secret| {
            secret["data"] = json!({ "hash": "aGFzaA==", "epoch-2026-11-23": "bmV4dA==" });
        });
        let status = fixture.reconcile_store(&controller).await;
        assert!(
            fixture
                .read_escrow("workflow-keys/")
                .await
                .contains_key("epoch-2026-11-23")
        );
        fixture
            .upload_backup(status["wanted"]["id"].as_str().unwrap())
            .await;
        fixture.reconcile_store(&controller).await;
        let workflow_keys = fixture.read_escrow("workflow-keys/readers/").await;
        assert_eq!(workflow_keys, fixture.secret("readers-rights-keys"));
    }))
    .await;
}

#[tokio::test]
async fn escrows_the_current_annotations_of_the_key_secrets() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        fixture.reconcile_location(&LocationController::new(fixture.ctx.clone())).await;
        fixture.server.update(&format!("{SECRETS_PATH}/readers-rights-keys"), |secret| {
            *secret = json!({ "metadata": { "name": "readers-rights-keys" }, "data": { "hash": "aGFzaA==" } });
        });
        let (controller, bucket) = (fixture.backup_controller(), fixture.minio.bucket("p/n/s/"));
        fixture.reconcile_store(&controller).await;
        for (secret, annotation, record) in [
            ("readers-rights-keys", "domicile.dev/ledger", r#"{"store":"s"}"#),
            ("readers-rights-keys", "domicile.dev/ledger", r#"{"lastHoldAt":"2026-11-22T10:00:00Z"}"#),
            ("s-backup-keys", "domicile.dev/erasure-history", r#"{"leftBy":["readers"]}"#),
        ] {
            // After `kubectl apply`, another annotation holds the keys in plain text.
            fixture.server.update(&format!("{SECRETS_PATH}/{secret}"), |secret| {
                secret["metadata"]["annotations"] =
                    json!({ annotation: record, "kubectl.kubernetes.io/last-applied-configuration": "keys" });
            });
            fixture.reconcile_store(&controller).await;
            let patch = bucket.get(&format!("annotations/{secret}.json"), 1 << 20).await.unwrap();
            assert_eq!(
                serde_json::from_slice::<Value>(&patch.unwrap()).unwrap(),
                json!({ "metadata": { "annotations": { annotation: record } } })
            );
        }
    }))
    .await;
}

#[tokio::test]
async fn reports_lifecycle_rule_that_expires_backups_early() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let rules = "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>\
                     <Expiration><Days>7</Days></Expiration></Rule></LifecycleConfiguration>";
        let response = fixture.minio.request(rusty_s3::Method::Put, "", &[("lifecycle", "")], rules).await;
        assert_eq!(response.unwrap().status, 200);
        fixture.reconcile_location(&LocationController::new(fixture.ctx.clone())).await;
        assert_eq!(fixture.server.get(LOCATION_PATH)["status"]["seen"]["expiresAfterDays"], 7);
        let status = fixture.reconcile_store(&fixture.backup_controller()).await;
        assert_eq!(status["reason"], "ObjectsExpire", "{status}");
        assert!(status["wanted"]["id"].is_string(), "a backup is still requested");
    }))
    .await;
}

const RESTORE_TEST_POD_PATH: &str = "/api/v1/namespaces/n/pods/s-drill";
const RESTORE_TEST_PV_PATH: &str = "/api/v1/persistentvolumes/v";

/// Creates the pod, PVC and PV of a restore test. The PV has the reclaim policy `Retain`.
fn create_restore_test(fixture: &OperatorFixture, status: &Value) {
    for (path, object) in [
        (
            RESTORE_TEST_POD_PATH,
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
            RESTORE_TEST_PV_PATH,
            json!({ "metadata": { "name": "v" }, "spec": { "claimRef": { "uid": "c" }, "persistentVolumeReclaimPolicy": "Retain" } }),
        ),
    ] {
        fixture.server.update(path, |stored| *stored = object);
    }
}

fn pv_will_be_deleted(fixture: &OperatorFixture) -> bool {
    fixture.server.get(RESTORE_TEST_PV_PATH)["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
}

#[tokio::test]
async fn restore_test_pv_is_deleted_despite_retain_policy() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        create_restore_test(&fixture, &json!({ "phase": "Running" }));
        fixture.reconcile_store(&fixture.backup_controller()).await;
        assert!(pv_will_be_deleted(&fixture));
        assert!(
            !fixture.server.get(RESTORE_TEST_POD_PATH).is_null(),
            "the restore test keeps running"
        );
    }))
    .await;
}

#[tokio::test]
async fn cleans_up_restore_test_without_bucket_or_backup_spec() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let controller = fixture.backup_controller();
        // The BackupLocation has not been reconciled, so the bucket's region is unknown.
        let evicted = json!({ "phase": "Failed", "reason": "Evicted" });
        create_restore_test(&fixture, &evicted);
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(status["reason"], "WhereaboutsUnknown", "{status}");
        assert_eq!(status["lastDrill"]["passed"], false, "{status}");
        fixture.reconcile_store(&controller).await;
        assert!(
            fixture.server.get(RESTORE_TEST_POD_PATH).is_null() && pv_will_be_deleted(&fixture)
        );

        create_restore_test(&fixture, &json!({ "phase": "Running" }));
        fixture.server.update(STORE_PATH, |store| {
            store["spec"].as_object_mut().unwrap().remove("backup");
        });
        fixture.reconcile_store(&controller).await;
        assert!(
            fixture.server.get(RESTORE_TEST_POD_PATH).is_null() && pv_will_be_deleted(&fixture)
        );
    }))
    .await;
}

#[tokio::test]
async fn stops_restore_test_and_uploads_in_forbidden_region_even_if_paused() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let (server, controller) = (&fixture.server, fixture.backup_controller());
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        // The policies permit only backups.
        let start_restore_test = || {
            create_restore_test(&fixture, &json!({ "phase": "Running" }));
            server.update(RESTORE_TEST_POD_PATH, |pod| {
                pod["metadata"]["labels"]["domicile.dev/region"] = json!("west");
            });
        };
        start_restore_test();
        fixture.reconcile_store(&controller).await;
        assert!(server.get(RESTORE_TEST_POD_PATH).is_null() && pv_will_be_deleted(&fixture));
        assert!(fixture.secret("s-backup").contains_key("place.json"));

        start_restore_test();
        server.update("/api/v1/namespaces/n", |namespace| {
            namespace["metadata"]["labels"] = json!({ "domicile.dev/residency": "east-only" });
        });
        let paused = Box::new(serde_json::from_value(server.get(STORE_PATH)).unwrap());
        let enforcement =
            domicile::operator::backup::store::enforce_namespace_policy(&fixture.ctx, &paused);
        Box::pin(enforcement).await.unwrap();
        assert!(server.get(RESTORE_TEST_POD_PATH).is_null());
        assert!(!fixture.secret("s-backup").contains_key("place.json"));
        assert_eq!(
            server.get(STORE_PATH)["status"]["backup"]["reason"],
            "RegionNotPermitted"
        );
    }))
    .await;
}

#[tokio::test]
async fn restore_discards_the_upload_settings_of_a_former_store() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let (server, controller) = (&fixture.server, fixture.backup_controller());
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        fixture.reconcile_store(&controller).await;
        assert!(fixture.secret("s-backup").contains_key("place.json"));
        let path = format!("{SECRETS_PATH}/s-backup");
        server.update(&path, |secret| {
            secret["metadata"]["ownerReferences"] = json!([]);
        });
        server.update("/api/v1/namespaces/n/pods", |pods| {
            *pods = json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": [] });
        });
        server.update(STORE_PATH, |store| {
            (store["metadata"]["uid"], store["status"]) = (json!("u-2"), json!({}));
            store["spec"]["restore"] = json!({ "locationRef": { "name": "west" }, "store": "s" });
        });
        fixture.reconcile_store(&controller).await;
        assert_eq!(server.get(&path), Value::Null);
    }))
    .await;
}

#[tokio::test]
async fn restore_learns_that_a_deleted_store_had_disabled_its_backups() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let (server, controller) = (&fixture.server, fixture.backup_controller());
        fixture
            .reconcile_location(&LocationController::new(fixture.ctx.clone()))
            .await;
        server.update("/api/v1/namespaces/n/pods", |pods| {
            *pods = json!({ "metadata": {}, "items": [] });
        });
        server.update(STORE_PATH, |store| {
            store["status"]["rights"] = json!([{ "workflow": "readers", "ownerLogin": true }]);
        });
        fixture.reconcile_store(&controller).await;
        server.update(STORE_PATH, |store| store["spec"]["backup"] = Value::Null);
        fixture.reconcile_store(&controller).await;

        server.remove(&format!("{SECRETS_PATH}/s-backup"));
        server.update(STORE_PATH, |store| {
            (store["metadata"]["uid"], store["status"]) = (json!("u-2"), json!({}));
            store["spec"]["restore"] = json!({ "locationRef": { "name": "west" }, "store": "s" });
        });
        fixture.reconcile_store(&controller).await;
        let history: Value =
            serde_json::from_slice(&fixture.secret("s-restore")["history.json"]).unwrap();
        assert_eq!(history["hasReadSource"], false);
        assert_eq!(history["gaps"][0]["store"], "n/s", "{history}");
    }))
    .await;
}

#[tokio::test]
async fn keeps_unarchived_erasures_when_restore_spec_changes() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let controller = fixture.backup_controller();
        let empty_list =
            json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": [] });
        for (path, object) in [
            ("/api/v1/namespaces/n/pods".to_owned(), empty_list),
            (
                format!("{SECRETS_PATH}/old-backup-keys"),
                json!({ "metadata": { "name": "old-backup-keys" } }),
            ),
        ] {
            fixture.server.update(&path, |stored| *stored = object);
        }
        fixture.server.update(STORE_PATH, |store| {
            store["status"] = json!({});
            store["spec"]["restore"] = json!({ "locationRef": { "name": "west" }, "store": "old" });
        });
        fixture.reconcile_store(&controller).await;
        assert!(fixture.secret("s-restore").contains_key("restore.json"));
        // These unarchived journal rows were read from the source store while it still existed.
        let rows = r#"{"rows":[{"id":"01938e5a-0000-7000-8000-000000000001","sealed":"AAEC"}]}"#;
        fixture
            .server
            .update(&format!("{SECRETS_PATH}/s-restore"), |secret| {
                use base64::Engine as _;
                let rows = base64::engine::general_purpose::STANDARD.encode(rows);
                secret["data"]["unwritten.json"] = json!(rows);
            });
        fixture.server.update(STORE_PATH, |store| {
            store["spec"]["restore"]["absentTables"] = json!(["visit"]);
        });
        fixture.reconcile_store(&controller).await;
        let restore_secret = fixture.secret("s-restore");
        let request = String::from_utf8(restore_secret["restore.json"].clone()).unwrap();
        assert!(request.contains("visit"), "{request}");
        assert_eq!(restore_secret["unwritten.json"], rows.as_bytes());
    }))
    .await;
}

#[tokio::test]
async fn ready_status_does_not_authorize_an_edited_location() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let locations = LocationController::new(fixture.ctx.clone());
        fixture.reconcile_location(&locations).await;
        let controller = fixture.backup_controller();
        fixture.reconcile_store(&controller).await;
        let files = fixture.secret("s-backup");
        let unlisted = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let unlisted = format!("http://{}", unlisted.local_addr().unwrap());
        for (endpoint, reason) in [
            (&unlisted, "WhereaboutsUnknown"),
            (&fixture.minio.endpoint, "NamespaceNotPermitted"),
        ] {
            // The generation stays the same, so the status appears to be current.
            fixture.server.update(LOCATION_PATH, |location| {
                location["spec"]["s3"] = json!({ "bucket": "other", "endpoint": endpoint, "workloadIdentity": true });
            });
            assert_eq!(fixture.reconcile_store(&controller).await["reason"], reason);
        }
        fixture.server.update(LOCATION_PATH, |l| l["metadata"]["generation"] = json!(2));
        fixture.reconcile_location(&locations).await;
        assert_eq!(fixture.server.location_condition("Ready").1, "NamespaceNotPermitted");
        // The instances continue to archive WAL with their previous configuration.
        fixture.reconcile_store(&controller).await;
        assert_eq!(fixture.secret("s-backup"), files);
    }))
    .await;
}

#[tokio::test]
async fn import_is_cleared_only_if_erasures_reach_both_sides() {
    let fixture = OperatorFixture::new().await;
    fixture.server.update("/api/v1/namespaces/n/pods", |pods| {
        *pods = json!({"metadata": {}, "items": []});
    });
    let from = |key: &str| json!({"secretKeyRef": {"name": "old", "key": key}});
    let uri = |role: &str| {
        k8s_openapi::ByteString(format!("postgresql://{role}:se?cret@old.invalid/shop").into())
    };
    fixture.server.update(&format!("{SECRETS_PATH}/old"), |secret| *secret = json!({"metadata": {"name": "old"}, "data": {"import": uri("importer"), "erase": uri("eraser")}}));
    fixture.server.update(STORE_PATH, |store| {
        store["spec"]["import"] = json!({"uriFrom": from("import")});
    });
    let source = json!({"name": "old", "type": "PostgreSQL", "postgresql": {"urlFrom": from("erase"), "erase": []}});
    let store = json!({"name": "new", "type": "PostgreSQL", "postgresql": {"storeRef": {"name": "s"}, "erase": []}});
    let with_opt_out = |target: &Value, table: &str| {
        let mut target = target.clone();
        target["postgresql"]["optOut"] = json!([{"purposes": ["sale"], "table": table, "where": {"id": "id"}, "set": {"sold": "false"}}]);
        target
    };
    let marking_source = with_opt_out(&source, "customer");
    for (targets, expected) in [
        (
            json!([marking_source, store]),
            "would reach customer only in the outdated source",
        ),
        (
            json!([marking_source, with_opt_out(&store, "public.customer")]),
            r#""cutoverBlockers":[]"#,
        ),
        (json!([source]), "but not in the store"),
        (json!([store]), "would leave erased data"),
        (json!([source, store]), r#""erasureRoles":["eraser"]"#),
    ] {
        let workflow = json!({"metadata": {"name": "w", "namespace": "n"}, "spec": {"ledgerRef": {"name": "s"}, "residencyPolicyRef": {"name": "p"},
            "regimes": ["eu-gdpr"], "identifiers": ["id"], "targets": targets, "workers": {"pools": []}}});
        fixture
            .reconcile_store(&OperatorFixture::backup_controller_with(
                &fixture.ctx,
                serde_json::from_value(workflow).unwrap(),
                Vec::new(),
            ))
            .await;
        let clearance =
            String::from_utf8(fixture.secret("s-importer")["clearance.json"].clone()).unwrap();
        assert!(
            clearance.contains(expected)
                && clearance.contains("add a target") == targets[1].is_null(),
            "{clearance}"
        );
    }
}
