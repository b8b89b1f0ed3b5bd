//! Tests a store that spans several Kubernetes clusters, each with its own API server and one
//! instance.

use domicile::api::names;
use domicile::api::privacy_data_store::{Durability, InstanceRole};
use serde_json::json;

use crate::bucket_access::BucketAccess;
use crate::failover::wait_for_rows;
use crate::fixture::multi_cluster::first_instance;
use crate::fixture::writer::Writer;
use crate::fixture::*;
use crate::minio::Minio;
use crate::subnet::Subnet;
use crate::with_timeout;

const CLUSTER_COUNT: u32 = 3;

fn start_instance(fixtures: &[Fixture], cluster: u32) -> Node {
    fixtures[cluster as usize].start(first_instance(cluster))
}

/// Waits for a ready primary with at least `members` synchronous standbys, and returns its cluster.
pub async fn wait_for_primary(nodes: &[Option<Node>], members: usize) -> u32 {
    let mut found = None;
    wait_until("a primary is ready", async || {
        found = None;
        for (cluster, node) in (0..).zip(nodes) {
            let Some(node) = node else { continue };
            if let Some(status) = node.status().await
                && status.role == InstanceRole::Primary
                && status.ready
                && status
                    .synchronous
                    .is_some_and(|s| s.in_force && s.members.len() >= members)
            {
                found = Some(cluster);
            }
        }
        found.is_some()
    })
    .await;
    found.unwrap()
}

/// Starts a store in three clusters. Returns the fixtures, the instances and the primary's cluster.
pub async fn start_store() -> (Vec<Fixture>, Vec<Option<Node>>, u32) {
    start_store_in(Fixture::multi_cluster(CLUSTER_COUNT)).await
}

pub async fn start_store_in(fixtures: Vec<Fixture>) -> (Vec<Fixture>, Vec<Option<Node>>, u32) {
    let nodes: Vec<Option<Node>> = (0..CLUSTER_COUNT)
        .map(|n| Some(start_instance(&fixtures, n)))
        .collect();
    for n in 0..CLUSTER_COUNT {
        fixtures[n as usize].wait_for_ready(first_instance(n)).await;
    }
    let primary = wait_for_primary(&nodes, 2).await;
    (fixtures, nodes, primary)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstraps_once_all_clusters_respond_and_routes_from_each() {
    with_timeout(async {
        let mut fixtures = Fixture::multi_cluster(CLUSTER_COUNT);
        // Elections, clones, replication and the Services must all avoid this address.
        let _unresponsive = Fixture::add_unresponsive_address(&mut fixtures);
        let mut nodes = vec![Some(start_instance(&fixtures, 0)), None, None];
        fixtures[0]
            .wait_for_message(1, "waiting for contact with c1, c2")
            .await;
        nodes[1] = Some(start_instance(&fixtures, 1));
        fixtures[0]
            .wait_for_message(1, "waiting for contact with c2:")
            .await;
        assert!(!fixtures[0].path(1, "volume/data/PG_VERSION").exists());
        nodes[2] = Some(start_instance(&fixtures, 2));
        for n in 0..CLUSTER_COUNT {
            fixtures[n as usize].wait_for_ready(first_instance(n)).await;
        }
        assert_eq!(wait_for_primary(&nodes, 2).await, 0);
        let recorded_identifier =
            |fixture: &Fixture| fixture.store().status.unwrap().system_identifier;
        for (fixture, node) in fixtures.iter().zip(&nodes) {
            wait_until(
                "the status has the identifier and both remote instances",
                async || {
                    let status = fixture.store().status.unwrap();
                    status.system_identifier.is_some()
                        && status.system_identifier == recorded_identifier(&fixtures[0])
                        && status.elsewhere.len() == 2
                },
            )
            .await;
            // Each cluster's read-write Service points to the primary, even if that is remote.
            let patch = node.as_ref().unwrap().status_patch.clone();
            wait_until("the read-write endpoints contain the primary", async || {
                let patch = patch.borrow();
                let endpoints = patch.as_ref().and_then(|w| w.read_write.as_ref());
                endpoints
                    .is_some_and(|endpoints| endpoints.addresses.contains(&fixtures[0].address(1)))
            })
            .await;
        }
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

/// With headless Services, DNS has the address of an instance's previous pod for a while. Here it
/// never gets the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicates_from_instance_whose_dns_record_is_stale() {
    with_timeout(async {
        let fixtures = Fixture::multi_cluster(2);
        for fixture in &fixtures {
            fixture.update_store(|store| {
                for cluster in &mut store.spec.clusters {
                    cluster.service =
                        serde_json::from_value(json!({ "type": "Headless" })).unwrap();
                }
            });
        }
        let nodes = [
            Some(fixtures[0].start_at(1, 50)),
            Some(start_instance(&fixtures, 1)),
        ];
        fixtures[1].wait_for_ready(first_instance(1)).await;
        assert_eq!(wait_for_primary(&nodes, 1).await, 0);
        let patch = nodes[1].as_ref().unwrap().status_patch.clone();
        wait_until("the read-write endpoints contain the primary", async || {
            let patch = patch.borrow();
            let endpoints = patch.as_ref().and_then(|w| w.read_write.as_ref());
            endpoints
                .is_some_and(|endpoints| endpoints.addresses.contains(&fixtures[0].address(50)))
        })
        .await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_cluster_rejoins_without_second_initdb() {
    with_timeout(async {
        let (mut fixtures, mut nodes, primary) = start_store().await;
        let create_table = "CREATE TABLE t (v bigint)";
        nodes[primary as usize]
            .as_ref()
            .unwrap()
            .app_sql(create_table)
            .await
            .unwrap();
        let writer = Writer::start_on(&fixtures[0], [1, 101, 201]);
        wait_for_rows(&nodes, primary as usize, 50).await;

        // The cluster's API server is lost together with the instance.
        let lost = primary as usize;
        fixtures[lost].block_api_writes(true);
        nodes[lost].take().unwrap().kill().await;
        let next = wait_for_primary(&nodes, 1).await;
        assert_ne!(next, primary);
        let new_primary = nodes[next as usize].as_ref().unwrap();
        new_primary
            .app_sql("INSERT INTO t VALUES (-7)")
            .await
            .unwrap();
        // The lost instance is merely unreachable, so it remains a voter.
        let configuration = new_primary
            .status_patch
            .borrow()
            .clone()
            .unwrap()
            .configuration;
        assert_eq!(configuration.map(|c| c.voters.len()), Some(3));

        fixtures[lost].recreate_cluster(primary, CLUSTER_COUNT);
        // The worst order: the manager reads a store without data, and only then learns that every
        // cluster has responded.
        fixtures[lost].block_startup_until_clusters_respond(primary, CLUSTER_COUNT);
        fixtures[lost].block_api_writes(false);
        nodes[lost] = Some(start_instance(&fixtures, primary));
        fixtures[lost].wait_for_ready(first_instance(primary)).await;
        wait_for_primary(&nodes, 2).await;
        let standby = nodes[lost].as_ref().unwrap();
        wait_until("the recreated instance has caught up", async || {
            let sql = "SELECT count(*) FROM t WHERE v = -7";
            standby.sql_in("app", sql).await == Ok("1".to_owned())
        })
        .await;
        let primary = nodes[wait_for_primary(&nodes, 2).await as usize]
            .as_ref()
            .unwrap();
        writer.finish("cluster lost and recreated", primary).await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

/// Disaster recovery often restores a whole cluster with its volumes from snapshots. The instance
/// has then forgotten the votes and acknowledgments that it gave after the snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: copies a volume and restarts its instance twice"]
async fn instance_restored_from_snapshot_gets_new_voter_id_and_catches_up() {
    with_timeout(async {
        let mut fixtures = Fixture::multi_cluster(CLUSTER_COUNT);
        for fixture in &mut fixtures {
            fixture.disk = Some("original-disk".to_owned());
        }
        let mut nodes: Vec<Option<Node>> = (0..CLUSTER_COUNT)
            .map(|n| Some(start_instance(&fixtures, n)))
            .collect();
        for n in 0..CLUSTER_COUNT {
            fixtures[n as usize].wait_for_ready(first_instance(n)).await;
        }
        let primary = wait_for_primary(&nodes, 2).await as usize;
        let restored = (primary + 1) % nodes.len();
        let number = first_instance(u32::try_from(restored).unwrap());
        let voter = fixtures[restored].voter_id(number);
        let (volume, snapshot) = (
            fixtures[restored].path(number, "volume"),
            fixtures[restored].path(number, "snapshot"),
        );
        nodes[restored].take().unwrap().stop().await;
        let copy_dir = |from: &std::path::Path, to: &std::path::Path| {
            let status = std::process::Command::new("cp")
                .arg("-a")
                .arg(from)
                .arg(to)
                .status();
            assert!(status.unwrap().success());
        };
        copy_dir(&volume, &snapshot);

        // On the same disk, the instance keeps its voter ID.
        nodes[restored] = Some(start_instance(&fixtures, u32::try_from(restored).unwrap()));
        fixtures[restored].wait_for_ready(number).await;
        wait_for_primary(&nodes, 2).await;
        assert_eq!(fixtures[restored].voter_id(number), voter);
        let sql = "CREATE TABLE t (v bigint); INSERT INTO t VALUES (7)";
        nodes[primary].as_ref().unwrap().app_sql(sql).await.unwrap();

        nodes[restored].take().unwrap().kill().await;
        std::fs::remove_dir_all(&volume).unwrap();
        std::fs::rename(&snapshot, &volume).unwrap();
        // The new disk's identity is not known until its pod exists.
        fixtures[restored].disk = Some(format!("{}restored-disk", names::env::NEW_DISK));
        nodes[restored] = Some(start_instance(&fixtures, u32::try_from(restored).unwrap()));
        wait_until("the instance votes under a new ID", async || {
            let entry = fixtures[restored].instance_status(number);
            entry.voter == Some(true) && fixtures[restored].voter_id(number) != voter
        })
        .await;
        let node = nodes[restored].as_ref().unwrap();
        wait_until("the restored instance has caught up", async || {
            node.sql_in("app", "SELECT v FROM t").await == Ok("7".to_owned())
        })
        .await;
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}

/// Each cluster has half of the instances, so neither has a majority. The bucket holds only the
/// witness's votes, no data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a failover and two reconfigurations through a bucket"]
async fn two_clusters_fail_over_with_bucket_witness() {
    let minio = Minio::start(&Subnet::new(), 1).await;
    Box::pin(assert_fails_over_with_bucket_witness(&minio, async {})).await;
}

/// `midway` runs just before the primary is lost.
pub async fn assert_fails_over_with_bucket_witness(
    access: &BucketAccess,
    midway: impl Future<Output = ()>,
) {
    with_timeout(async {
        let fixtures = Fixture::multi_cluster(2);
        let key = |key: &str| json!({ "secretKeyRef": { "name": "witness", "key": key } });
        let s3 = json!({ "bucket": "b", "accessKeyIdFrom": key("id"), "secretAccessKeyFrom": key("secret") });
        for (n, fixture) in (0..).zip(&fixtures) {
            fixture.update_store(|store| {
                store.spec.durability = Durability::Preferred;
                store.spec.witness = serde_json::from_value(json!({ "s3": s3 })).unwrap();
            });
            access.write_backup_secret("n/s/", "", &fixture.path(first_instance(n), "witness"));
        }
        let mut nodes: Vec<Option<Node>> = (0..2).map(|n| Some(start_instance(&fixtures, n))).collect();
        for n in 0..2 {
            fixtures[n as usize].wait_for_ready(first_instance(n)).await;
        }
        let lost = wait_for_primary(&nodes, 1).await as usize;
        let patch = nodes[lost].as_ref().unwrap().status_patch.clone();
        wait_until("the bucket witness is a voter", async || {
            let patch = patch.borrow();
            let configuration = patch.as_ref().and_then(|w| w.configuration.as_ref());
            configuration.is_some_and(|c| c.witness.is_some() && c.voters.len() == 3)
        })
        .await;
        let sql = "CREATE TABLE t (v bigint); INSERT INTO t VALUES (1)";
        nodes[lost].as_ref().unwrap().app_sql(sql).await.unwrap();

        midway.await;
        fixtures[lost].block_api_writes(true);
        nodes[lost].take().unwrap().kill().await;
        let next = wait_for_primary(&nodes, 0).await as usize;
        assert_ne!(next, lost);
        let new_primary = nodes[next].as_ref().unwrap();
        new_primary.app_sql("INSERT INTO t VALUES (2)").await.unwrap();
        let sum = new_primary.sql_in("app", "SELECT sum(v) FROM t").await;
        assert_eq!(sum, Ok("3".to_owned()));

        fixtures[lost].block_api_writes(false);
        nodes[lost] = Some(start_instance(&fixtures, u32::try_from(lost).unwrap()));
        wait_for_primary(&nodes, 1).await;

        // Remove the other cluster and the witness from the spec.
        let number = first_instance(u32::try_from(next).unwrap());
        fixtures[next].update_store(|store| {
            store.spec.clusters.retain(|c| c.first() == number);
            store.spec.witness = None;
        });
        let new_primary = nodes[next].as_ref().unwrap();
        wait_until("the primary is the only voter", async || {
            let patch = new_primary.status_patch.borrow().clone();
            let configuration = patch.and_then(|w| w.configuration);
            configuration.is_some_and(|c| c.witness.is_none() && c.voters.len() == 1)
        })
        .await;
        new_primary.app_sql("INSERT INTO t VALUES (3)").await.unwrap();
        kill_all(nodes.into_iter().flatten()).await;
    })
    .await;
}
