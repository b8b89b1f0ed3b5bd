//! Tests stores whose volumes fill up. Each volume is a small file system of its own.

use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::InstanceRole;

use crate::failover::{reset_table, start_instances, wait_for_primary, wait_for_rows};
use crate::fixture::writer::Writer;
use crate::fixture::*;
use crate::volume::TmpfsVolume;
use crate::with_timeout;

const VOLUME_MIB: u32 = 256;
/// Writes about 8 MB of rows, and as much WAL.
const LOAD_SQL: &str =
    "INSERT INTO filler SELECT repeat(md5(g::text), 50) FROM generate_series(1, 5000) g";

/// Mounts the volumes of instances 1 to `count`.
fn mount_volumes(fixture: &Fixture, count: u32) -> Vec<TmpfsVolume> {
    let mount = |n| TmpfsVolume::mount(&fixture.path(n, "volume"), VOLUME_MIB);
    (1..=count).map(mount).collect()
}

/// Three instances under a writer. `s-1` starts as the primary.
struct Store {
    nodes: Vec<Option<Node>>,
    writer: Writer,
    fixture: Fixture,
    volumes: Vec<TmpfsVolume>,
}

impl Store {
    async fn start() -> Self {
        let fixture = Fixture::new(3, "Required").with_detection_seconds(5);
        let volumes = mount_volumes(&fixture, 3);
        let (fixture, nodes) = start_instances(fixture).await;
        reset_table(&nodes, 0).await;
        let store = Self {
            writer: Writer::start(&fixture, 3),
            nodes,
            fixture,
            volumes,
        };
        let created = store.node(1).app_sql("CREATE TABLE filler (x text)").await;
        created.unwrap();
        wait_for_rows(&store.nodes, 0, 20).await;
        store
    }

    fn node(&self, instance: u32) -> &Node {
        self.nodes[instance as usize - 1].as_ref().unwrap()
    }

    async fn kill(&mut self, instance: u32) {
        let node = self.nodes[instance as usize - 1].take();
        node.unwrap().kill().await;
    }

    fn restart(&mut self, instance: u32) {
        self.nodes[instance as usize - 1] = Some(self.fixture.start(instance));
    }

    async fn fill(&self, instance: u32) {
        self.volumes[instance as usize - 1].fill();
        wait_for_full(&self.fixture, instance, true).await;
    }

    /// Waits until an instance acknowledges a commit, and returns its number.
    async fn wait_for_commit(&self) -> u32 {
        let mut primary = 0;
        wait_until("a commit is acknowledged", async || {
            for node in self.nodes.iter().flatten() {
                if try_sql(node, "INSERT INTO t VALUES (0)").await {
                    primary = node.config.instance["s-".len()..].parse().unwrap();
                    return true;
                }
            }
            false
        })
        .await;
        primary
    }

    /// Frees all volumes, and asserts that the store recovers with every acknowledged commit.
    async fn recover(self) {
        let freed_at = Instant::now();
        self.volumes.iter().for_each(TmpfsVolume::free_space);
        for instance in 1..=3 {
            wait_for_full(&self.fixture, instance, false).await;
            self.fixture.wait_for_ready(instance).await;
        }
        wait_for_primary(&self.nodes, 2).await;
        let primary = self.wait_for_commit().await;
        println!("recovered after {:?}", freed_at.elapsed());
        let node = self.nodes[primary as usize - 1].as_ref().unwrap();
        self.writer.finish("full volume", node).await;
        kill_all(self.nodes.into_iter().flatten()).await;
    }
}

/// Returns whether the statement succeeds. A commit can wait for a standby indefinitely.
async fn try_sql(node: &Node, sql: &str) -> bool {
    let result = tokio::time::timeout(Duration::from_secs(5), node.app_sql(sql)).await;
    result.is_ok_and(|result| result.is_ok())
}

/// Returns a primary's timeline, which each promotion increments.
async fn timeline(node: &Node) -> u32 {
    let sql = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)";
    u32::from_str_radix(&node.sql(sql).await.unwrap(), 16).unwrap()
}

async fn wait_for_full(fixture: &Fixture, instance: u32, is_full: bool) {
    wait_until(&format!("s-{instance} is full: {is_full}"), async || {
        fixture.instance_status(instance).volume_full == is_full.then_some(true)
    })
    .await;
}

async fn wait_for_role(fixture: &Fixture, instance: u32, role: InstanceRole) {
    wait_until(&format!("s-{instance} is {role:?}"), async || {
        fixture.instance_status(instance).role == Some(role)
    })
    .await;
}

#[tokio::test]
async fn single_instance_reports_full_volume_and_restarts_on_it() {
    let fixture = Fixture::new(1, "Preferred");
    let volume = mount_volumes(&fixture, 1).remove(0);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let create = "CREATE TABLE filler (x text); CREATE TABLE t AS SELECT 7";
    node.app_sql(create).await.unwrap();
    volume.fill();
    node.app_sql(LOAD_SQL).await.unwrap_err();
    wait_for_full(&fixture, 1, true).await;
    fixture.wait_for_message(1, "spec.storage.size").await;

    node.kill().await;
    volume.fill();
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    assert_eq!(node.app_sql("TABLE t").await.unwrap(), "7");
    assert_eq!(fixture.instance_status(1).volume_full, Some(true));
    let (_, metrics) = node.http_get("/metrics").await.unwrap();
    assert!(metrics.contains("domicile_instance_volume_full 1"));

    volume.free_space();
    wait_for_full(&fixture, 1, false).await;
    node.app_sql(LOAD_SQL).await.unwrap();
    node.kill().await;
}

#[tokio::test]
#[ignore = "make soak: fills volumes"]
async fn dropping_a_table_frees_a_volume_that_its_rows_filled() {
    let fixture = Fixture::new(1, "Preferred");
    let _volumes = mount_volumes(&fixture, 1);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE filler (x text)").await.unwrap();
    while node.app_sql(LOAD_SQL).await.is_ok() {}
    wait_for_full(&fixture, 1, true).await;
    // Clients keep trying, which can crash PostgreSQL. The vacuum frees the rows that they leave.
    for _ in 0..20 {
        try_sql(&node, LOAD_SQL).await;
        wait_until("PostgreSQL serves", async || try_sql(&node, "SELECT").await).await;
        try_sql(&node, "VACUUM filler").await;
        assert_eq!(fixture.instance_status(1).volume_full, Some(true));
    }
    wait_until("the table is dropped", async || {
        try_sql(&node, "DROP TABLE IF EXISTS filler").await
    })
    .await;
    wait_for_full(&fixture, 1, false).await;
    node.kill().await;
}

#[tokio::test]
#[ignore = "make soak: fills volumes"]
async fn full_primary_switches_over_to_the_standby_with_space() {
    Box::pin(with_timeout(async {
        let store = Store::start().await;
        store.fill(2).await;
        store.fill(1).await;
        wait_for_role(&store.fixture, 3, InstanceRole::Primary).await;
        store.volumes[1].free_space();
        assert_eq!(store.wait_for_commit().await, 3);
        store.recover().await;
    }))
    .await;
}

#[tokio::test]
#[ignore = "make soak: fills volumes"]
async fn primary_that_crashes_on_its_full_volume_is_replaced() {
    Box::pin(with_timeout(async {
        let store = Store::start().await;
        store.volumes[0].fill();
        let write_wal = "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 1000000))) \
                         FROM generate_series(1, 300)";
        store.node(1).sql(write_wal).await.unwrap_err();
        assert_ne!(store.wait_for_commit().await, 1);
        store.fixture.wait_for_message(1, "spec.storage.size").await;
        store.recover().await;
    }))
    .await;
}

/// The election needs the WAL positions of both standbys, and `s-2` would be the first candidate.
#[tokio::test]
#[ignore = "make soak: fills volumes"]
async fn standby_that_crashed_on_its_full_volume_votes_but_is_not_elected() {
    Box::pin(with_timeout(async {
        let mut store = Store::start().await;
        let first_timeline = timeline(store.node(1)).await;
        let first_pid = store.node(2).postmaster_pid();
        store.fill(2).await;
        for _ in 0..4 {
            store.node(1).app_sql(LOAD_SQL).await.unwrap();
        }
        wait_until("PostgreSQL on s-2 has crashed", async || {
            store.node(2).postmaster_pid() != first_pid
        })
        .await;
        store.kill(1).await;
        wait_for_role(&store.fixture, 3, InstanceRole::Primary).await;
        assert_eq!(timeline(store.node(3)).await, first_timeline + 1);
        store.restart(1);
        assert_eq!(store.wait_for_commit().await, 3);
        store.recover().await;
    }))
    .await;
}

#[tokio::test]
#[ignore = "make soak: fills volumes"]
async fn equally_full_volumes_cause_no_switchover() {
    Box::pin(with_timeout(async {
        let store = Store::start().await;
        let term = || store.fixture.store().status.unwrap().term;
        let term_before = term();
        for instance in [3, 2, 1] {
            store.fill(instance).await;
        }
        // Several times the delay of a switchover.
        tokio::time::sleep(Duration::from_secs(12)).await;
        assert_eq!(term(), term_before);
        store.recover().await;
    }))
    .await;
}

#[tokio::test]
#[ignore = "make soak: fills volumes"]
async fn store_that_its_rows_filled_keeps_a_primary_and_recovers() {
    Box::pin(with_timeout(async {
        let store = Store::start().await;
        // This space is freed later, as by an expansion.
        for instance in 1..=3 {
            std::fs::write(
                store.fixture.path(instance, "volume/fill"),
                vec![1; 80 << 20],
            )
            .unwrap();
        }
        let mut failures = 0;
        while failures < 10 {
            let primary = wait_for_primary(&store.nodes, 0).await;
            let node = store.nodes[primary].as_ref().unwrap();
            failures += u32::from(!try_sql(node, LOAD_SQL).await);
        }
        wait_for_primary(&store.nodes, 0).await;
        let status = store.fixture.store().status.unwrap();
        assert!(status.instances.iter().any(|i| i.volume_full == Some(true)));
        println!("term {:?}", status.term);
        store.recover().await;
    }))
    .await;
}

#[tokio::test]
#[ignore = "make soak: fills volumes"]
async fn diverged_instance_rejoins_although_its_volume_was_full() {
    Box::pin(with_timeout(async {
        let mut store = Store::start().await;
        store.kill(2).await;
        store.kill(3).await;
        let unreplicated = "SET synchronous_commit = local; CREATE TABLE diverged ()";
        store.node(1).sql_in("app", unreplicated).await.unwrap();
        store.kill(1).await;
        store.restart(2);
        store.restart(3);
        let primary = store.wait_for_commit().await;
        // More than the reserve, so that neither a rewind nor a clone fits.
        for _ in 0..8 {
            store.node(primary).app_sql(LOAD_SQL).await.unwrap();
        }
        store.volumes[0].fill();
        store.restart(1);
        store
            .fixture
            .wait_for_message(1, "No space left on device")
            .await;
        wait_for_full(&store.fixture, 1, true).await;
        assert_eq!(store.wait_for_commit().await, primary);
        store.recover().await;
    }))
    .await;
}

/// A primary on a full volume crashes when it creates a segment. Depending on timing, the standbys
/// then have the first part of a record, up to the segment boundary.
#[tokio::test]
#[ignore = "make soak: waits for a failover"]
async fn commits_resume_after_a_record_was_torn_at_a_segment_boundary() {
    let fixture = Fixture::new(3, "Required").with_detection_seconds(5);
    let (fixture, nodes) = start_instances(fixture).await;
    let primary = nodes[0].as_ref().unwrap();
    primary.sql("SELECT pg_switch_wal()").await.unwrap();
    reset_table(&nodes, 0).await;
    let record = "SELECT pg_walfile_name(pg_logical_emit_message(true, 'x', repeat('x', 5000000)))";
    let segment = format!("volume/data/pg_wal/{}", primary.sql(record).await.unwrap());
    wait_until("both standbys have begun the segment", async || {
        (2..=3).all(|n| fixture.path(n, &segment).exists())
    })
    .await;
    for node in nodes.into_iter().flatten().rev() {
        node.kill().await;
    }

    let nodes = [2, 3].map(|n| {
        std::fs::remove_file(fixture.path(n, &segment)).unwrap();
        Some(fixture.start(n))
    });
    let primary = nodes[wait_for_primary(&nodes, 1).await].as_ref().unwrap();
    let commit = primary.app_sql("INSERT INTO t VALUES (1)");
    let committed = tokio::time::timeout(WAIT_TIMEOUT, commit).await;
    committed.expect("the commit is blocked").unwrap();
    kill_all(nodes.into_iter().flatten()).await;
}
