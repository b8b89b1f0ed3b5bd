//! Tests major version upgrades. The history test adds requests, holds and opt-outs to them.

pub mod driver;

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use domicile::api::privacy_data_store::{UpgradeMode, UpgradePhase};
use domicile::backup::base_backup::RecoveryTarget;

use self::driver::{Instances, Step};
use crate::backup::wait_for_archive;
use crate::failover::start_instances;
use crate::fixture::pooler::{Pooler, PoolerClients};
use crate::fixture::writer::Writer;
use crate::fixture::{Fixture, Node, PORT, kill_all, postgres_bin_dir, wait_until};
use crate::multi_cluster::start_store_in;
use crate::restore::{BackupFixture, create_erasure_journal, current_time_target, erase};
use crate::with_timeout;

const SCHEMA_SQL: &str = "CREATE TABLE t (v bigint); CREATE TABLE customer (id text PRIMARY KEY, notes text); \
    INSERT INTO customer SELECT 'c' || g, (SELECT string_agg(md5(g || '-' || n), '') FROM generate_series(1, 100) n) \
      FROM generate_series(1, 500) g; \
    CREATE UNLOGGED TABLE session (id int PRIMARY KEY); INSERT INTO session VALUES (1); \
    CREATE TABLE contact (normalized_email text UNIQUE); SELECT lo_from_bytea(4711, 'scan')";
const CONTENT_SQL: &str =
    "SELECT md5(string_agg(id || notes, '' ORDER BY id)), lo_get(4711) FROM customer";

async fn start_single(major: u32) -> ([Fixture; 1], [Option<Node>; 1]) {
    let fixture = Fixture::new(1, "Preferred").on_postgres(major);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql(SCHEMA_SQL).await.unwrap();
    ([fixture], [Some(node)])
}

/// Returns the inode of a table on each instance. A re-clone would change it.
async fn table_inodes(store: &Instances<'_>) -> Vec<u64> {
    let primary = store.node(store.primary().await);
    let file = primary.app_sql("SELECT pg_relation_filepath('customer')");
    let file = format!("data/{}", file.await.unwrap());
    let inode = |index| std::fs::metadata(store.path(index, &file)).unwrap().ino();
    (0..store.nodes.len()).map(inode).collect()
}

/// Upgrades a store with the table `customer`, and checks that every instance has kept its files.
async fn assert_upgrades_in_place(store: &mut Instances<'_>) {
    let inodes = table_inodes(store).await;
    let content = store.node(0).sql_in("app", CONTENT_SQL).await.unwrap();
    store.upgrade(None).await;
    assert_eq!(table_inodes(store).await, inodes);
    let reports = format!("{:?}", store.reports());
    assert!(!reports.contains("Reindex"), "{reports}");
    for index in 0..store.nodes.len() {
        let found = store.node(index).sql_in("app", CONTENT_SQL).await;
        assert_eq!(found.as_ref(), Ok(&content));
        // These files would keep the values of rows that are erased later.
        wait_until("the old files are removed", async || {
            let leftovers = ["upgrade", "data.old", "data.new", "data/pgsql_tmp_upgrade"];
            leftovers
                .iter()
                .all(|name| !store.path(index, name).exists())
        })
        .await;
    }
    store.assert_no_corruption().await;
}

/// Kills the primary, and returns its successor once the former primary has rejoined.
async fn fail_over(store: &mut Instances<'_>) -> usize {
    let former = store.primary().await;
    store.nodes[former].take().unwrap().kill().await;
    let successor = store.node(store.primary().await);
    successor
        .app_sql("INSERT INTO session VALUES (2)")
        .await
        .unwrap();
    store.start(former).await;
    store.primary().await
}

async fn upgrades_under_load_and_fails_over(major: u32) {
    let fixture = Fixture::new(3, "Required").on_postgres(major);
    let (fixture, mut nodes) = start_instances(fixture).await;
    let mut store = Instances {
        fixtures: &mut [fixture],
        nodes: &mut nodes,
    };
    store
        .node(store.primary().await)
        .app_sql(SCHEMA_SQL)
        .await
        .unwrap();
    store.install_new_version().await;
    let rehearsed = store.wait_for_phase(UpgradePhase::Checked).await;
    assert!(rehearsed.estimated_downtime_seconds.is_some() && !store.is_upgraded(0));
    let identifier = store.fixtures[0].instance_status(1).system_identifier;

    let _pooler = Pooler::start(&store.fixtures[0], 3, 4);
    let clients = PoolerClients::start(&store.fixtures[0], Duration::from_millis(20));
    clients.wait_for_statements(20).await;
    assert_upgrades_in_place(&mut store).await;
    clients.wait_for_statements(20).await;
    let (failed, latency) = clients.finish(store.node(store.primary().await)).await;
    println!("the pooler held its clients for {latency:?}");
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(
        store.fixtures[0].instance_status(1).system_identifier,
        identifier
    );

    let primary = fail_over(&mut store).await;
    let analyzed = "SELECT count(*) FROM pg_stats WHERE tablename = 'customer'";
    assert_eq!(
        store.node(primary).app_sql(analyzed).await.as_deref(),
        Ok("2")
    );
    store.assert_no_corruption().await;
    kill_all(nodes.into_iter().flatten()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrades_15_under_load_and_fails_over() {
    with_timeout(Box::pin(upgrades_under_load_and_fails_over(15))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: make test upgrades from 15"]
async fn upgrades_17_under_load_and_fails_over() {
    with_timeout(Box::pin(upgrades_under_load_and_fails_over(17))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts three clusters twice"]
async fn upgrades_three_clusters_once_all_have_agreed() {
    with_timeout(Box::pin(async {
        let fixtures = Fixture::multi_cluster(3)
            .into_iter()
            .map(|f| f.on_postgres(17));
        let (mut fixtures, mut nodes, _) = start_store_in(fixtures.collect()).await;
        let mut store = Instances {
            fixtures: &mut fixtures,
            nodes: &mut nodes,
        };
        store
            .node(store.primary().await)
            .app_sql(SCHEMA_SQL)
            .await
            .unwrap();
        store.install_new_version().await;
        store.fixtures[store.primary().await].set_upgrade_mode(UpgradeMode::Apply);
        store
            .wait_for_report(|report| report.message.contains("to have mode Apply"))
            .await;

        let writer = Writer::start_on(&store.fixtures[0], [1, 101, 201]);
        assert_upgrades_in_place(&mut store).await;
        let primary = fail_over(&mut store).await;
        writer.finish("three clusters", store.node(primary)).await;
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rehearsal_reports_every_blocker_and_starts_no_upgrade() {
    with_timeout(Box::pin(async {
        let (mut fixtures, mut nodes) = start_single(15).await;
        let mut store = Instances {
            fixtures: &mut fixtures,
            nodes: &mut nodes,
        };
        let obsolete = "CREATE VIEW wal_syncs AS SELECT wal_sync FROM pg_stat_wal; \
            CREATE VIEW checkpoints AS SELECT checkpoints_req FROM pg_stat_bgwriter";
        store.node(0).app_sql(obsolete).await.unwrap();
        store.fixtures[0]
            .set_parameters(&[("shared_buffers", "16MB"), ("old_snapshot_threshold", "-1")]);
        store.install_new_version().await;
        let slot = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')";
        store.node(0).sql_in("app", slot).await.unwrap();
        let postmaster = store.node(0).postmaster_pid();
        store.set_mode(UpgradeMode::Apply);

        let expected = [
            "view public.wal_syncs",
            "view public.checkpoints",
            "old_snapshot_threshold",
            "are logical",
        ];
        let blocked = store.wait_for_report(|report| {
            expected
                .iter()
                .all(|text| report.blockers.concat().contains(text))
        });
        assert_eq!(blocked.await.phase, UpgradePhase::Blocked);

        store.set_mode(UpgradeMode::Check);
        store.fixtures[0].set_parameters(&[("shared_buffers", "16MB"), ("work_mem", "8MB")]);
        assert_eq!(store.node(0).postmaster_pid(), postmaster);
        let remedy = "DROP VIEW wal_syncs, checkpoints; SELECT pg_drop_replication_slot('cdc')";
        wait_until("the blockers are removed", async || {
            store.node(0).sql_in("app", remedy).await.is_ok()
        })
        .await;
        store.wait_for_phase(UpgradePhase::Checked).await;
        assert!(!store.is_upgraded(0));
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: needs a store of its own"]
async fn functions_of_the_application_run_as_the_superuser_only_if_they_are_trusted() {
    with_timeout(Box::pin(async {
        let (mut fixtures, mut nodes) = start_single(17).await;
        let mut store = Instances { fixtures: &mut fixtures, nodes: &mut nodes };
        let schema = "CREATE FUNCTION answer() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 42; END'; \
            CREATE TABLE guess (v int GENERATED ALWAYS AS (answer()) STORED); CREATE INDEX ON customer (lower(id COLLATE pg_c_utf8)); \
            CREATE INDEX ON customer USING gin (to_tsvector('simple', id))";
        store.node(0).app_sql(schema).await.unwrap();
        let normalized = "CREATE TABLE name (v text); CREATE INDEX ON name (normalize(v))";
        store.node(0).sql_in("postgres", normalized).await.unwrap();
        store.install_new_version().await;
        let blocked = store.wait_for_phase(UpgradePhase::Blocked).await;
        assert!(blocked.blockers.concat().starts_with("function public.answer() in database app"), "{blocked:?}");
        assert_eq!(blocked.estimated_downtime_seconds, None, "the schema was restored");
        store.fixtures[0].update_store(|store| {
            let upgrade = store.spec.postgres.upgrade.as_mut().unwrap();
            (upgrade.trust_functions, upgrade.mode) = (true, UpgradeMode::Apply);
        });
        let completed = store.wait_for_phase(UpgradePhase::Completed).await;
        assert!(completed.message.ends_with("trigram indexes in database app. Reindex the indexes that use lower, upper or normalize in database app. \
            Reindex the indexes that use lower, upper or normalize in database postgres"), "{completed:?}");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: runs pg_upgrade six times"]
async fn failed_upgrade_resumes_the_old_version_until_it_is_requested_again() {
    with_timeout(Box::pin(async {
        let (mut fixtures, mut nodes) = start_single(17).await;
        let mut store = Instances {
            fixtures: &mut fixtures,
            nodes: &mut nodes,
        };
        store.install_new_version().await;
        store.wait_for_phase(UpgradePhase::Checked).await;
        store.set_mode(UpgradeMode::Apply);
        store.wait_for_step(0, Step::SchemaRestore).await;
        // No session of the new version can start without this file.
        std::fs::remove_file(store.path(0, "upgrade/new/global/pg_filenode.map")).unwrap();
        let message = store.wait_for_outcome().await.unwrap_err();
        assert!(message.contains("stays on PostgreSQL 17"), "{message}");
        store
            .node(store.primary().await)
            .app_sql("INSERT INTO t VALUES (1)")
            .await
            .unwrap();
        assert!(!store.is_upgraded(0));

        store.nodes[0].take().unwrap().kill().await;
        store.start(0).await;
        assert_eq!(store.wait_for_outcome().await, Err(message));
        store.withdraw_attempt().await;
        store.upgrade(Some((Step::Link, 0))).await;
        assert_eq!(store.node(0).app_sql("TABLE t").await.as_deref(), Ok("1"));
        store.assert_no_corruption().await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the bundle to expire"]
async fn standby_that_cannot_relink_keeps_its_data_until_the_bundle_has_expired() {
    with_timeout(Box::pin(async {
        let fixture = Fixture::new(3, "Required").on_postgres(17);
        let (fixture, mut nodes) = start_instances(fixture).await;
        let old_bin_dir = fixture.bin_dir.clone();
        let mut store = Instances {
            fixtures: &mut [fixture],
            nodes: &mut nodes,
        };
        store.install_new_version().await;
        let primary = store.primary().await;
        store.node(primary).app_sql(SCHEMA_SQL).await.unwrap();
        store.set_mode(UpgradeMode::Apply);
        store.wait_for_step(primary, Step::Commit).await;
        let late = (primary + 1) % 3;
        store.nodes[late].take().unwrap().kill().await;
        assert_eq!(store.primary().await, primary);

        let (fixture, number) = (&store.fixtures[0], u32::try_from(late).unwrap() + 1);
        let identity = fixture.pgdata_identity(number);
        let mut config = fixture.config(number, u8::try_from(number).unwrap());
        (config.bin, config.upgrade_image) = (Some(old_bin_dir), None);
        let outdated = fixture.start_with(config);
        fixture
            .wait_for_message(number, "this pod lacks its major version")
            .await;
        wait_until("the bundle has expired", async || {
            (0..3).all(|index| !store.path(index, "data/pgsql_tmp_upgrade").exists())
        })
        .await;
        assert_eq!(fixture.pgdata_identity(number), identity);
        outdated.kill().await;

        store.start(late).await;
        store.wait_for_outcome().await.unwrap();
        store.assert_no_corruption().await;
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: needs a store of its own"]
async fn logical_slot_of_17_continues_after_the_upgrade() {
    with_timeout(Box::pin(async {
        let (fixture, mut nodes) =
            start_instances(Fixture::new(3, "Required").on_postgres(17)).await;
        let mut store = Instances {
            fixtures: &mut [fixture],
            nodes: &mut nodes,
        };
        store.install_new_version().await;
        let primary = store.primary().await;
        let slot =
            "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', failover => true)";
        store.node(primary).app_sql(SCHEMA_SQL).await.unwrap();
        store.node(primary).sql_in("app", slot).await.unwrap();
        store.set_mode(UpgradeMode::Apply);
        store
            .wait_for_report(|report| report.blockers.concat().contains("no connected consumer"))
            .await;

        let changes = store.fixtures[0].dir.path().join("changes");
        let _consumer = tokio::process::Command::new(postgres_bin_dir().join("pg_recvlogical"))
            .args([
                "--start",
                "--slot=cdc",
                "--fsync-interval=1",
                "--status-interval=1",
            ])
            .args(["-d", "app", "-U", "postgres", "-p", &PORT.to_string(), "-h"])
            .arg(&store.node(primary).config.run_dir)
            .arg("--file")
            .arg(&changes)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        store
            .node(primary)
            .app_sql("INSERT INTO t VALUES (1)")
            .await
            .unwrap();
        store.upgrade(None).await;
        store
            .node(primary)
            .app_sql("INSERT INTO t VALUES (2)")
            .await
            .unwrap();
        wait_until("the consumer has each change once", async || {
            let changes = std::fs::read_to_string(&changes).unwrap_or_default();
            changes
                .lines()
                .filter_map(|line| line.split_once("v[bigint]:"))
                .map(|(_, v)| v)
                .eq(["1", "2"])
        })
        .await;
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: restores four times"]
async fn restore_to_before_the_upgrade_replays_later_erasures() {
    with_timeout(Box::pin(async {
        let (mut fixtures, mut nodes) = start_single(15).await;
        let mut store = Instances { fixtures: &mut fixtures, nodes: &mut nodes };
        let backups = BackupFixture::new(&store.fixtures[0], 1).await;
        create_erasure_journal(&store.fixtures[0], store.node(0)).await;
        backups.take_base_backup(&store.fixtures[0], "s-1").await;
        let before = current_time_target(store.node(0)).await;
        erase(store.node(0), "customer", "c1").await;
        store.install_new_version().await;
        store.upgrade(None).await;
        erase(store.node(0), "customer", "c2").await;

        // The latest ledger is only in the WAL of the new version, which has no base backup yet.
        let mut lineage = backups.wait_for_lineage().await;
        wait_until("the new lineage exists", async || {
            lineage = backups.wait_for_lineage().await;
            lineage.list("base/", "").await.unwrap().is_empty()
        })
        .await;
        wait_for_archive(store.node(0), &lineage).await;
        let mut both = Fixture::new(1, "Preferred").on_postgres(15);
        both.add_new_version();
        let error = backups.restore(&both, before, &[]).await.unwrap_err();
        assert!(error.contains("acceptMissingErasures"), "{error}");
        backups.take_base_backup_as(&store.fixtures[0], "s-1", "20990101T000000Z").await;
        erase(store.node(0), "customer", "c3").await;
        wait_for_archive(store.node(0), &lineage).await;

        let only_old = Fixture::new(1, "Preferred").on_postgres(15);
        let error = backups.restore(&only_old, before, &[]).await.unwrap_err();
        assert!(error.contains("upgrade.fromImage"), "{error}");
        let only_new = Fixture::new(1, "Preferred").on_postgres(driver::NEW_MAJOR);
        for (fixture, target, major) in [(both, before, "15"), (only_new, RecoveryTarget::Latest, "18")] {
            backups.restore(&fixture, target, &[]).await.unwrap();
            let restored = fixture.start(1);
            fixture.wait_for_ready(1).await;
            let sql = "SELECT current_setting('server_version_num')::int / 10000, count(*), min(substr(id, 2)::int) FROM customer";
            assert_eq!(restored.sql_in("app", sql).await, Ok(format!("{major}|497|4")));
        }
    }))
    .await;
}
