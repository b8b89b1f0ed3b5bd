//! Tests the Redis connector on a cluster that is resharded, fails over, loses a shard, or
//! announces its nodes as managed services do.

use std::sync::{Arc, Mutex};

use domicile::connectors::{Connector, FailureReason, Presence, TargetError};
use domicile::requests::model::Severity;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::redis::{PASSWORD, PORT, write_url};
use super::redis_cluster::RedisClusterFixture;
use super::suite::{TargetFixture, assert_absent, erase, erase_ok, export, probe, test_subject};
use crate::servers::{TestCa, temp_dir, wait_until};

/// A key of `test_subject(1)` that only a scan finds, and its slot, which the last shard serves.
const KEY: &str = "session:7301994001:{a}";
const SLOT: &str = "15495";

/// A TCP proxy that a node announces as its own address.
#[derive(Default)]
struct NodeProxy {
    /// Notified of the next `SCAN`, which is held until the inner sender is dropped.
    on_scan: Mutex<Option<oneshot::Sender<oneshot::Sender<()>>>>,
    /// Replaces the response to `INFO`.
    info: Option<&'static str>,
}

impl NodeProxy {
    async fn start(self, cluster: &RedisClusterFixture, node: usize, node_port: u16) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port().to_string();
        let (server, proxy) = (cluster.server(node), Arc::new(self));
        let (address, shared) = (format!("{}:{node_port}", server.address), proxy.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().forward(client, address.clone()));
            }
        });
        server
            .run_command(&["CONFIG", "SET", "cluster-announce-port", &port])
            .await;
        server
            .run_command(&["CONFIG", "SET", "cluster-announce-hostname", "localhost"])
            .await;
        cluster.wait_for_gossip(",localhost").await;
        cluster.wait_for_gossip(&format!(":{port}@")).await;
        proxy
    }

    async fn forward(self: Arc<Self>, client: TcpStream, address: String) -> std::io::Result<()> {
        let (mut requests, mut to_client) = client.into_split();
        let (mut responses, mut to_server) = TcpStream::connect(address).await?.into_split();
        tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
        let mut request = Vec::with_capacity(65_536);
        while requests.read_buf(&mut request).await? > 0 {
            let is_scan = request.windows(6).any(|bytes| bytes == b"\nSCAN\r");
            let on_scan = self.on_scan.lock().unwrap().take_if(|_| is_scan);
            if let Some(on_scan) = on_scan {
                let (release, released) = oneshot::channel();
                on_scan.send(release).unwrap();
                let _ = released.await;
            }
            match self.info.filter(|_| request.ends_with(b"\nINFO\r\n")) {
                Some(info) => {
                    to_server
                        .write_all(&redis::cmd("ECHO").arg(info).get_packed_command())
                        .await?;
                }
                None => to_server.write_all(&request).await?,
            }
            request.clear();
        }
        Ok(())
    }

    /// Applies `change` when `operation` is about to scan the node, and expects the operation to
    /// fail.
    async fn assert_scan_fails<T: std::fmt::Debug>(
        &self,
        operation: impl Future<Output = Result<T, TargetError>>,
        change: impl Future<Output = ()>,
    ) {
        let (on_scan, scanning) = oneshot::channel();
        *self.on_scan.lock().unwrap() = Some(on_scan);
        let mut operation = Box::pin(operation);
        let release = tokio::select! {
            result = &mut operation => panic!("finished without a scan: {result:?}"),
            release = scanning => release.unwrap(),
        };
        let (result, ()) = tokio::join!(operation, async {
            change.await;
            drop(release);
        });
        let failure = result.unwrap_err();
        assert!(failure.detail.contains("topology is changing"), "{failure}");
    }
}

/// Moves `KEY`, and leaves its slot in the migrating state.
async fn start_migration(cluster: &RedisClusterFixture, from: usize, to: usize) {
    for (node, state, peer) in [(to, "IMPORTING", from), (from, "MIGRATING", to)] {
        let command = [
            "CLUSTER",
            "SETSLOT",
            SLOT,
            state,
            &cluster.node_id(peer).await,
        ];
        cluster.server(node).run_command(&command).await;
    }
    let (host, port) = (&cluster.server(to).address, PORT.to_string());
    cluster
        .server(from)
        .run_command(&["MIGRATE", host, &port, KEY, "0", "60000"])
        .await;
}

async fn finish_migration(cluster: &RedisClusterFixture, to: usize) {
    let command = [
        "CLUSTER",
        "SETSLOT",
        SLOT,
        "NODE",
        &cluster.node_id(to).await,
    ];
    cluster.server(to).run_command(&command).await;
    // The source learns the new epoch together with the new owner.
    let ranges = if to == 2 {
        "10922-16383"
    } else {
        "10922-15494"
    };
    cluster.wait_for_gossip(ranges).await;
    for node in &cluster.nodes {
        node.server.run_command(&command).await;
    }
}

async fn migrate_slot(cluster: &RedisClusterFixture, from: usize, to: usize) {
    start_migration(cluster, from, to).await;
    finish_migration(cluster, to).await;
}

async fn assert_every_operation_fails(connector: &dyn Connector, expected: &str) {
    let subjects = [test_subject(1)];
    for failure in [
        erase(connector, &subjects).await.unwrap_err(),
        probe(connector, &subjects, &[]).await.unwrap_err(),
        export(connector, &subjects[0], usize::MAX)
            .await
            .0
            .unwrap_err(),
        connector.check().await.unwrap_err(),
    ] {
        assert!(failure.detail.contains(expected), "{failure}");
    }
}

async fn assert_erases_all_shards(cluster: &RedisClusterFixture, connector: &dyn Connector) {
    let subjects = [test_subject(1)];
    cluster.seed(&subjects[0]).await;
    let (result, items) = export(connector, &subjects[0], usize::MAX).await;
    assert_eq!((result.unwrap().found(), items.len()), (Some(true), 7));
    let evidence = erase_ok(connector, &subjects).await;
    assert_eq!(RedisClusterFixture::removed_count(&evidence[0]), 7);
    assert_eq!(cluster.count_remaining(&subjects[0]).await, 0);
    assert_absent(connector, &subjects, &evidence).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_only_while_every_slot_has_a_stable_primary() {
    let cluster = RedisClusterFixture::start(3, &["--cluster-require-full-coverage", "no"]).await;
    for range in ["0-5460", "5461-10921", "10922-16383"] {
        cluster.wait_for_gossip(range).await;
    }
    let connector = cluster.connector();
    assert_eq!(connector.check().await.unwrap(), []);
    assert_erases_all_shards(&cluster, &*connector).await;

    cluster.seed(&test_subject(1)).await;
    start_migration(&cluster, 2, 1).await;
    assert_every_operation_fails(&*connector, "migrating").await;
    finish_migration(&cluster, 1).await;
    assert_erases_all_shards(&cluster, &*connector).await;

    cluster
        .server(1)
        .run_command(&["CLUSTER", "DELSLOTS", SLOT])
        .await;
    assert_every_operation_fails(&*connector, "exactly one primary").await;
    cluster
        .server(1)
        .run_command(&["CLUSTER", "ADDSLOTS", SLOT])
        .await;
    cluster.kill();
    assert_every_operation_fails(&*connector, &cluster.server(2).address).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: forms a Redis Cluster"]
async fn detects_resharding_during_scan() {
    let cluster = RedisClusterFixture::new().await;
    let proxy = NodeProxy::default().start(&cluster, 2, PORT).await;
    let (connector, subjects) = (cluster.connector(), [test_subject(1)]);
    assert_eq!(cluster.run_on_owner(&["SET", KEY, "x"]).await, 2);
    let probing = probe(&*connector, &subjects, &[]);
    proxy
        .assert_scan_fails(probing, migrate_slot(&cluster, 2, 1))
        .await;
    let presences = probe(&*connector, &subjects, &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    let exporting = async { export(&*connector, &subjects[0], usize::MAX).await.0 };
    proxy
        .assert_scan_fails(exporting, migrate_slot(&cluster, 1, 2))
        .await;
    let there_and_back = async {
        migrate_slot(&cluster, 2, 1).await;
        migrate_slot(&cluster, 1, 2).await;
    };
    proxy
        .assert_scan_fails(erase(&*connector, &subjects), there_and_back)
        .await;
    assert_erases_all_shards(&cluster, &*connector).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: forms a Redis Cluster"]
async fn repeats_erasure_after_failover() {
    let mut cluster = RedisClusterFixture::new().await;
    cluster.add_replica(2).await;
    let proxy = NodeProxy::default().start(&cluster, 1, PORT).await;
    // The URL names the replica.
    let (connector, subjects) = (cluster.nodes[3].connector(), [test_subject(1)]);
    cluster.seed(&subjects[0]).await;
    let evidence = erase_ok(&*connector, &subjects).await;
    let failover = async {
        cluster
            .server(3)
            .run_command(&["CLUSTER", "FAILOVER"])
            .await;
        cluster
            .wait_for_gossip(&format!("slave {}", cluster.node_id(3).await))
            .await;
    };
    proxy
        .assert_scan_fails(probe(&*connector, &subjects, &evidence), failover)
        .await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert_eq!(
        presences[0].as_ref().unwrap_err().reason,
        FailureReason::Protocol
    );

    // The former primary is now a replica, which has to apply the erasure.
    cluster.seed(&subjects[0]).await;
    cluster.kill();
    let evidence = erase_ok(&*connector, &subjects).await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert!(
        matches!(presences[0], Ok(Presence::NotDurable { .. })),
        "{presences:?}"
    );
    cluster.restart_after_kill().await;
    wait_until("the erasure is durable, with residue", async || {
        let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
        matches!(
            presences[0],
            Ok(Presence::Absent {
                residue_until: Some(_),
                ..
            })
        )
    })
    .await;
    assert_eq!(cluster.count_remaining(&subjects[0]).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: forms a Redis Cluster"]
async fn waits_for_snapshot_of_shard_that_held_the_key_earlier() {
    let cluster = RedisClusterFixture::new().await;
    let (connector, subjects) = (cluster.connector(), [test_subject(1)]);
    cluster.run_on_owner(&["SET", KEY, "x"]).await;
    cluster.server(2).save().await;
    migrate_slot(&cluster, 2, 1).await;
    let evidence = erase_ok(&*connector, &subjects).await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert!(
        matches!(presences[0], Ok(Presence::NotDurable { .. })),
        "{presences:?}"
    );
    cluster.server(2).save().await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert!(
        matches!(
            presences[0],
            Ok(Presence::Absent {
                residue_until: None,
                ..
            })
        ),
        "{presences:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: forms a Redis Cluster"]
async fn names_user_node_and_denied_command() {
    let cluster = RedisClusterFixture::new().await;
    let (connector, server) = (cluster.connector(), cluster.server(2));
    let node = format!("cluster node {}:{PORT}", server.address);
    server
        .run_command(&["ACL", "SETUSER", "worker", "-unlink"])
        .await;
    let findings = connector.check().await.unwrap();
    assert_eq!(findings.len(), 3, "{findings:?}");
    for finding in findings {
        assert_eq!(finding.severity, Severity::Blocking);
        assert!(
            finding.detail.starts_with(&node) && finding.detail.contains("worker to run UNLINK"),
            "{finding:?}"
        );
    }
    for (rule, action) in [("-cluster", "run CLUSTER NODES"), ("resetpass", "connect")] {
        server
            .run_command(&["ACL", "SETUSER", "worker", rule])
            .await;
        assert_every_operation_fails(&*connector, &format!("{action} as user worker ({node})"))
            .await;
    }
    let seed = &cluster.nodes[0];
    write_url(
        seed.credentials.path(),
        "cache",
        &format!("{}/1", seed.url(PASSWORD)),
    );
    assert_every_operation_fails(&*connector, "must be 0 for a Redis Cluster").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: forms a Redis Cluster"]
async fn verifies_nodes_by_announced_name_or_by_host_of_url() {
    let cluster = RedisClusterFixture::new().await;
    let (ca, dir, host) = (TestCa::new(), temp_dir(), &cluster.server(0).address);
    let [cert, key] =
        ["tls.crt", "tls.key"].map(|file| dir.path().join(file).display().to_string());
    let enable_tls = async |node: usize, name: &str| {
        ca.write_tls_secret_for(dir.path(), &[name]);
        let command = format!(
            "CONFIG SET tls-cert-file {cert} tls-key-file {key} tls-auth-clients no tls-port 16380 cluster-announce-port 16380"
        );
        let server = cluster.server(node);
        server
            .run_command(&command.split(' ').collect::<Vec<_>>())
            .await;
        cluster
            .wait_for_gossip(&format!("{}:16380@", server.address))
            .await;
    };
    enable_tls(0, host).await;
    enable_tls(1, host).await;
    enable_tls(2, "localhost").await;
    let credentials = cluster.nodes[0].credentials.path();
    write_url(
        credentials,
        "cache",
        &format!("rediss://worker:{PASSWORD}@{host}:16380"),
    );
    let connector = cluster.connector();
    assert_every_operation_fails(&*connector, "caFrom").await;
    std::fs::write(credentials.join("cache/ca.crt"), &ca.pem).unwrap();
    assert_every_operation_fails(&*connector, "not valid for its host name").await;
    NodeProxy::default().start(&cluster, 2, 16380).await;
    assert_erases_all_shards(&cluster, &*connector).await;
}

/// A serverless cache presents one virtual shard, hides its files, and restricts commands.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: forms a Redis Cluster"]
async fn erases_from_virtual_shard_without_restricted_commands() {
    let cluster = RedisClusterFixture::start(1, &[]).await;
    let proxy = NodeProxy {
        info: Some("redis_mode:cluster\r\nrole:master\r\nconnected_slaves:1\r\n"),
        ..NodeProxy::default()
    };
    proxy.start(&cluster, 0, PORT).await;
    cluster
        .server(0)
        .run_command(&["ACL", "SETUSER", "worker", "-wait", "+echo"])
        .await;
    let (connector, subjects) = (cluster.connector(), [test_subject(1)]);
    let findings = connector.check().await.unwrap();
    assert!(
        matches!(&findings[..], [only] if only.detail.contains("managed")),
        "{findings:?}"
    );
    cluster.seed(&subjects[0]).await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(cluster.count_remaining(&subjects[0]).await, 0);
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert!(
        matches!(presences[0], Ok(Presence::NotDurable { .. })),
        "{presences:?}"
    );
}
