//! Tests the backups of a multi-cluster store with real instances, a real object store, and one
//! backup controller for each cluster. An operator runs only while a test calls it.

use std::collections::BTreeMap;
use std::sync::Arc;

use domicile::api::privacy_data_store::Durability;
use domicile::api::store_backup::BackupStatus;
use domicile::api::{PrivacyDataStore, labels, names};
use domicile::backup::base_backup::{BaseBackup, RecoveryTarget};
use domicile::backup::bucket::BackupBucket;
use domicile::backup::layout::{base_backup_chunk_path, parse_lineage_term};
use domicile::backup::retention::days_before;
use domicile::operator::backup::location::LocationController;
use domicile::operator::backup::store::{BackupController, reconcile_backups};
use domicile::operator::common::context::Context;
use domicile::operator::coordination::keys::{KeyChange, KeySet, replicate};
use domicile::operator::store::backup_conditions::backed_up_condition;
use domicile::shared::encryption::KeyPair;
use domicile_coordination::keys::KeySetId;
use domicile_coordination::schema::{DATABASE, DROP_DATABASE_SQL};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{from_value, json};

use crate::backup::{STORE_PREFIX, wait_for_archive};
use crate::backup_controllers::fixture::{
    FakeApiServer, LOCATION_PATH, OperatorFixture, SECRETS_PATH, STORE_PATH,
};
use crate::coordination::join_cluster;
use crate::fixture::multi_cluster::first_instance;
use crate::fixture::*;
use crate::multi_cluster::wait_for_primary;
use crate::restore::fixture::BackupFixture;
use crate::with_timeout;

/// One Kubernetes cluster with its operator and its kubelet.
struct Cluster {
    fixture: Fixture,
    instance: u32,
    server: FakeApiServer,
    ctx: Arc<Context>,
    controller: BackupController,
}

/// Returns the bucket, and three clusters whose stores have `spec.backup`.
async fn create_clusters() -> (OperatorFixture, Vec<Cluster>) {
    let template = OperatorFixture::new().await;
    template
        .server
        .update(LOCATION_PATH, |l| l["spec"]["s3"]["prefix"] = json!(null));
    template
        .reconcile_location(&LocationController::new(template.ctx.clone()))
        .await;
    let mut spec = template.server.get(STORE_PATH)["spec"]["backup"].clone();
    (spec["tailSeconds"], spec["schedule"]) = (json!(1), json!("0 0 29 2 *"));
    let clusters = (0..).zip(Fixture::multi_cluster(3)).map(|(n, fixture)| {
        let (server, mut ctx) = template.copy_cluster();
        join_cluster(&mut ctx, &server, &fixture, n as usize);
        fixture.update_store(|store| {
            store.metadata.uid = Some(format!("u-{n}"));
            store.spec.backup = from_value(spec.clone()).unwrap();
        });
        let ctx = Arc::new(ctx);
        let controller = OperatorFixture::backup_controller_for(&ctx);
        Cluster {
            fixture,
            instance: first_instance(n),
            server,
            ctx,
            controller,
        }
    });
    let clusters = clusters.collect();
    (template, clusters)
}

impl Cluster {
    fn start(&self) -> Option<Node> {
        Some(self.fixture.start(self.instance))
    }

    fn annotate(&self, name: &str, value: &str) {
        let annotations = [(name.to_owned(), value.to_owned())];
        self.fixture
            .update_store(|store| store.metadata.annotations = Some(annotations.into()));
    }

    fn secret(&self, name: &str) -> BTreeMap<String, Vec<u8>> {
        let secret: Option<Secret> =
            from_value(self.server.get(&format!("{SECRETS_PATH}/{name}"))).unwrap();
        let files = secret.and_then(|secret| secret.data).into_iter().flatten();
        files.map(|(name, bytes)| (name, bytes.0)).collect()
    }

    /// Replaces all files of the instance's backup Secret at once, as the kubelet does.
    fn mount(&self, files: BTreeMap<String, Vec<u8>>) {
        let dir = self
            .fixture
            .path(self.instance, &uuid::Uuid::now_v7().to_string());
        std::fs::create_dir_all(&dir).unwrap();
        for (name, bytes) in files {
            std::fs::write(dir.join(name), bytes).unwrap();
        }
        let link = dir.with_extension("link");
        std::os::unix::fs::symlink(&dir, &link).unwrap();
        std::fs::rename(link, self.fixture.path(self.instance, "backup")).unwrap();
    }

    async fn reconcile(&self) -> BackupStatus {
        let store = Box::new(self.fixture.store());
        self.server
            .update(STORE_PATH, |stored| *stored = json!(store));
        Box::pin(reconcile_backups(&self.controller, &store))
            .await
            .unwrap();
        self.mount(self.secret("s-backup"));
        let written: PrivacyDataStore = from_value(self.server.get(STORE_PATH)).unwrap();
        let status = written.status.unwrap().backup;
        self.fixture.update_store(|store| {
            store.metadata.annotations = written.metadata.annotations;
            store.status.as_mut().unwrap().backup.clone_from(&status);
        });
        status.unwrap_or_default()
    }
}

/// Runs the operators until their statuses satisfy `is_done`.
async fn reconcile_until(
    clusters: &[Cluster],
    is_done: impl Fn(&[BackupStatus]) -> bool,
) -> Vec<BackupStatus> {
    let mut statuses = Vec::new();
    let done = poll_until(async || {
        statuses.clear();
        for cluster in clusters {
            statuses.push(Box::pin(cluster.reconcile()).await);
        }
        is_done(&statuses)
    });
    assert!(done.await, "{statuses:#?}");
    statuses
}

fn all_have_backups(count: usize) -> impl Fn(&[BackupStatus]) -> bool {
    move |statuses| {
        statuses
            .iter()
            .all(|s| s.reason.is_none() && s.wanted.is_none() && s.backups.len() == count)
    }
}

/// Waits for the lineage, and asserts that the first cluster's archive is the only one.
async fn only_lineage(template: &OperatorFixture) -> BackupBucket {
    let (bucket, mut dirs) = (template.minio.bucket(STORE_PREFIX), Vec::new());
    wait_until("the bucket has a lineage", async || {
        dirs = bucket.list_dirs("").await.unwrap();
        dirs.retain(|dir| parse_lineage_term(dir, None).is_some());
        !dirs.is_empty()
    })
    .await;
    assert!(dirs.len() == 1 && dirs[0].starts_with("u-0_"), "{dirs:?}");
    bucket.with_subdir(&dirs[0])
}

/// Waits until the instance records erasures, makes workers wait for their upload, and retains WAL.
async fn wait_until_prepared(node: &Node) {
    let sql = format!(
        "SELECT current_setting('domicile.sealed_for', true) <> '' AND coalesce(current_setting('domicile.backups_rest', true), '') = '' \
         FROM pg_replication_slots WHERE slot_name = '{}'",
        names::ARCHIVE_SLOT
    );
    wait_until("the instance is prepared", async || {
        node.sql(&sql).await.as_deref() == Ok("t")
    })
    .await;
}

async fn restore_latest(template: &OperatorFixture, cluster: &Cluster) -> String {
    let restored = Fixture::new(1, "Preferred");
    std::fs::create_dir_all(restored.path(1, "keys")).unwrap();
    for (name, key) in cluster.secret("s-backup-keys") {
        std::fs::write(restored.path(1, "keys").join(name), key).unwrap();
    }
    let backups = BackupFixture::in_bucket(&template.minio, &restored, 0);
    backups
        .restore(&restored, RecoveryTarget::Latest, &[])
        .await
        .unwrap();
    let node = restored.start(1);
    restored.wait_for_ready(1).await;
    let rows = node
        .app_sql("SELECT string_agg(id, ',') FROM customer")
        .await;
    node.kill().await;
    rows.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: two base backups, a failover and a restore"]
async fn archive_survives_growth_cluster_loss_reset_and_shrinking() {
    with_timeout(Box::pin(async {
        let (template, clusters) = create_clusters().await;
        let grown = clusters[0].fixture.store().spec;
        clusters[0].fixture.update_store(|store| {
            store.spec.clusters.truncate(1);
            store.spec.durability = Durability::Preferred;
        });
        let mut nodes = vec![clusters[0].start()];
        reconcile_until(&clusters[..1], all_have_backups(1)).await;

        // Without any operator, the new instances have no key and must not become promotable.
        clusters[0].fixture.update_store(|store| store.spec = grown);
        nodes.extend(clusters[1..].iter().map(Cluster::start));
        assert_eq!(wait_for_primary(&nodes, 2).await, 0);
        let first = nodes[0].take().unwrap();
        let configuration = || {
            first
                .status_patch
                .borrow()
                .clone()
                .unwrap()
                .configuration
                .unwrap()
        };
        wait_until("all vote", async || configuration().voters.len() == 3).await;
        assert_eq!(configuration().may_be_primary.len(), 1);
        reconcile_until(&clusters[..1], |_| {
            configuration().may_be_primary.len() == 3
        })
        .await;
        for node in nodes.iter().flatten() {
            wait_until_prepared(node).await;
        }
        let keys = |cluster: &Cluster| cluster.secret("s-backup-keys");
        reconcile_until(&clusters, |statuses| {
            all_have_backups(1)(statuses) && clusters.iter().all(|c| keys(c) == keys(&clusters[0]))
        })
        .await;

        // A cluster that does not lead requests a base backup, and a third cluster takes it.
        clusters[2].annotate(labels::BACKUP, "now");
        let requested = reconcile_until(&clusters, |s| s[2].wanted.is_some()).await;
        assert_eq!(requested[2].wanted.as_ref().unwrap().instance, "s-101");
        reconcile_until(&clusters, all_have_backups(2)).await;
        wait_until("idle operators write nothing", async || {
            let revision = async || {
                first
                    .sql_in(DATABASE, "SELECT revision FROM state")
                    .await
                    .unwrap()
            };
            let before = revision().await;
            reconcile_until(&clusters, all_have_backups(2)).await;
            revision().await == before
        })
        .await;

        // The survivors' operators have been down so long that the mounted key is destroyed.
        for cluster in &clusters[1..] {
            let mut files = cluster.secret("s-backup");
            let destroyed = format!("2020-01-01 {}\n", KeyPair::new().public);
            files.insert("recipients".into(), destroyed.into());
            cluster.mount(files);
        }
        first
            .app_sql("CREATE TABLE customer AS SELECT 'before' AS id")
            .await
            .unwrap();
        first.kill().await;
        let lost_at = std::time::Instant::now();
        let next = wait_for_primary(&nodes, 1).await as usize;
        let primary = nodes[next].as_ref().unwrap();
        primary
            .app_sql("INSERT INTO customer VALUES ('after')")
            .await
            .unwrap();
        wait_for_archive(primary, &only_lineage(&template).await).await;
        println!("archiving resumed after {:?}", lost_at.elapsed());
        assert_eq!(
            Box::pin(restore_latest(&template, &clusters[next])).await,
            "before,after"
        );
        reconcile_until(&clusters[1..], all_have_backups(2)).await;

        primary.sql(DROP_DATABASE_SQL).await.unwrap();
        let after_reset = reconcile_until(&clusters[1..], all_have_backups(2)).await;
        let warning = after_reset[0].message.as_ref().unwrap();
        assert!(
            warning.contains("no backups expire until the operator of cluster c0"),
            "{warning}"
        );

        let survivor = &clusters[next];
        survivor.fixture.update_store(|store| {
            store
                .spec
                .clusters
                .retain(|c| c.first() == survivor.instance);
        });
        assert!(all_have_backups(2)(&[survivor.reconcile().await]));
        let destination = String::from_utf8(survivor.secret("s-backup")["place.json"].clone());
        assert!(destination.unwrap().contains(r#""storeUid":"u-0""#));
        only_lineage(&template).await;
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: three clusters, a switchover and a restore"]
async fn primary_without_the_bucket_records_erasures_and_leaves_no_gap() {
    with_timeout(Box::pin(async {
        let (template, clusters) = create_clusters().await;
        let odd = &clusters[2];
        odd.fixture.update_store(|store| store.spec.backup = None);
        odd.server.update(LOCATION_PATH, |l| {
            l["spec"]["s3"]["prefix"] = json!("other");
        });
        let nodes: Vec<_> = clusters.iter().map(Cluster::start).collect();
        let old = wait_for_primary(&nodes, 2).await as usize;
        // The operator's key replication task reports a cluster's keys even without a bucket.
        wait_until("c2 has reported its keys", async || {
            let store = odd.fixture.store();
            let set = KeySet::new(&store, KeySetId::Backup, None);
            replicate(&odd.ctx, &set, KeyChange::default())
                .await
                .is_ok()
        })
        .await;
        let statuses = reconcile_until(&clusters, |s| all_have_backups(1)(&s[..2])).await;
        assert!(
            statuses[0]
                .message
                .as_ref()
                .unwrap()
                .contains("c2 cannot use the bucket")
        );
        let condition = backed_up_condition(&odd.fixture.store()).unwrap();
        assert_eq!(
            (condition.status, condition.reason),
            (Some(false), "ClustersDiffer")
        );

        clusters[old].annotate(labels::PROMOTE, "s-201");
        wait_until("c2 has the primary", async || {
            wait_for_primary(&nodes, 1).await == 2
        })
        .await;
        let primary = nodes[2].as_ref().unwrap();
        wait_until_prepared(primary).await;
        primary
            .app_sql("CREATE TABLE customer AS SELECT 'held' AS id")
            .await
            .unwrap();
        primary.sql("SELECT pg_switch_wal()").await.unwrap();
        primary.sql("CHECKPOINT").await.unwrap();
        reconcile_until(&clusters, |s| s[1].reason.as_deref() == Some("LogBehind")).await;
        assert!(
            template
                .minio
                .bucket("other/")
                .list("", "")
                .await
                .unwrap()
                .is_empty()
        );

        // The BackupLocation suffices, because the majority has `spec.backup`.
        odd.server
            .update(LOCATION_PATH, |l| l["spec"]["s3"]["prefix"] = json!(null));
        reconcile_until(&clusters, all_have_backups(1)).await;
        assert_eq!(
            backed_up_condition(&odd.fixture.store()).unwrap().status,
            Some(true)
        );
        wait_for_archive(primary, &only_lineage(&template).await).await;
        assert_eq!(
            Box::pin(restore_latest(&template, &clusters[0])).await,
            "held"
        );
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: three clusters and a base backup"]
async fn lagging_and_concurrent_leaders_delete_only_what_has_expired() {
    with_timeout(Box::pin(async {
        let (template, clusters) = create_clusters().await;
        let leader = &clusters[0];
        leader
            .fixture
            .update_store(|store| store.spec.backup.as_mut().unwrap().keep_days = 1);
        let workflow_keys = [
            json!({ "hash": "aGFzaA==" }),
            json!({ "hash": "aGFzaA==", "epoch-2999-01-01": "a2V5" }),
        ];
        for (cluster, data) in clusters.iter().zip(workflow_keys) {
            cluster
                .server
                .update(&format!("{SECRETS_PATH}/readers-rights-keys"), |secret| {
                    *secret =
                        json!({ "metadata": { "name": "readers-rights-keys" }, "data": data });
                });
        }
        let nodes: Vec<_> = clusters.iter().map(Cluster::start).collect();
        wait_for_primary(&nodes, 2).await;
        let statuses = reconcile_until(&clusters, all_have_backups(1)).await;

        let lineage = only_lineage(&template).await;
        let manifest = |id: &str| format!("base/{id}/done.json");
        let real = lineage
            .get(&manifest(&statuses[0].backups[0].id), 1 << 20)
            .await;
        let real: BaseBackup = serde_json::from_slice(&real.unwrap().unwrap()).unwrap();
        for age in [3, 5, 20, 30_u8] {
            let at = days_before(Timestamp::now(), age.into());
            let old = BaseBackup {
                id: age.to_string(),
                begun_at: at,
                finished_at: at,
                end: real.end - u64::from(age),
                pieces: 1,
                ..real.clone()
            };
            lineage
                .put(&base_backup_chunk_path(&old.id, 0), "chunk")
                .await
                .unwrap();
            lineage
                .put(&manifest(&old.id), serde_json::to_vec(&old).unwrap())
                .await
                .unwrap();
        }
        let escrowed = async || {
            let objects = template
                .minio
                .bucket(STORE_PREFIX)
                .list("", "")
                .await
                .unwrap();
            Vec::from_iter(
                objects
                    .into_iter()
                    .map(|o| o.name)
                    .filter(|name| name.contains("keys/")),
            )
        };
        let before = escrowed().await;
        assert!(before.iter().any(|name| name.contains("epoch-2999-01-01")));

        // Two controllers lead at once, and neither has a backup key.
        leader
            .server
            .remove(&format!("{SECRETS_PATH}/s-backup-keys"));
        let lead = async || {
            let controller = OperatorFixture::backup_controller_for(&leader.ctx);
            Box::pin(reconcile_backups(&controller, &leader.fixture.store()))
                .await
                .unwrap();
        };
        futures::future::join(Box::pin(lead()), Box::pin(lead())).await;
        assert_eq!(
            leader.server.get(STORE_PATH)["status"]["backup"]["reason"],
            json!(null)
        );
        assert_eq!(escrowed().await, before);
        assert!(
            lineage
                .get(&manifest("30"), 1 << 20)
                .await
                .unwrap()
                .is_none()
        );
        reconcile_until(&clusters, all_have_backups(4)).await;
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}

#[tokio::test]
async fn a_restore_waits_for_an_unreachable_source_whose_backups_may_be_disabled() {
    use domicile::operator::backup::store::source_journal::read_unarchived_entries;

    let server = FakeApiServer::default();
    let ctx = server.operator_context();
    let is_complete = async || {
        Box::pin(read_unarchived_entries(&ctx, "n", "s"))
            .await
            .unwrap()
            .is_ok()
    };
    let source = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
        "spec": {
            "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
            "clusters": [{ "name": "west", "placement": [] }, { "name": "east", "placement": [] }],
        },
    });
    server.update(STORE_PATH, |store| *store = source);
    assert!(!is_complete().await);
    server.remove(STORE_PATH);
    assert!(is_complete().await);
}
