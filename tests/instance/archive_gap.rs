//! Tests the gap that a crash between parallel uploads leaves in the WAL archive.

use domicile::backup::base_backup::RecoveryTarget;
use domicile::backup::layout::{key_suffix, parse_segment_name};
use domicile::operator::backup::store::catalog::BackupCatalog;
use domicile::operator::backup::store::inventory::{
    AvailableKeys, BackupInventory, InventoryParams,
};
use jiff::Timestamp;
use nix::sys::stat::Mode;

use crate::backup::{STORE_PREFIX, WAL_SEGMENT_BYTES, archive_gap, wait_for_archive};
use crate::fixture::{Fixture, Node, wait_until};
use crate::restore::{BackupFixture, current_time_target};

/// Returns the operator's view of the bucket, from which it writes the store's status.
async fn operator_view(backups: &BackupFixture) -> BackupInventory {
    let keys = AvailableKeys {
        suffixes: [key_suffix(&backups.key.public).to_owned()].into(),
        ..AvailableKeys::default()
    };
    let params = InventoryParams {
        uid: "u-0",
        store_created_at: None,
        keep_days: 14,
        keys: &keys,
        major: None,
        forget: false,
    };
    let (mut catalog, bucket) = (
        BackupCatalog::default(),
        backups.access.bucket(STORE_PREFIX),
    );
    let refresh = catalog.refresh(&bucket, &params, true, Timestamp::now());
    refresh.await.unwrap();
    catalog.inventory.unwrap()
}

/// Commits a row, completes its WAL segment, and returns the segment's name.
async fn commit_segment(node: &Node, id: u32) -> String {
    let insert = format!("INSERT INTO customer VALUES ({id})");
    node.app_sql(&insert).await.unwrap();
    node.sql("SELECT pg_walfile_name(pg_switch_wal())")
        .await
        .unwrap()
}

#[tokio::test]
#[ignore = "make soak: two restores, one of which waits for the gap to close"]
async fn archive_gap_after_crash_blocks_restore_until_restart_fills_it() {
    let fixture = Fixture::new(1, "Preferred");
    let mut backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer (id int)")
        .await
        .unwrap();
    let lineage = backups.take_base_backup(&fixture, "s-1").await;

    // A backlog builds up. Reading a named pipe blocks, so the upload of one segment hangs while later ones finish.
    backups.minio.as_mut().unwrap().stop();
    commit_segment(&node, 1).await;
    wait_until("the upload fails", async || {
        let (_, metrics) = node.http_get("/metrics").await.unwrap();
        metrics.contains("domicile_instance_archive_fails 1")
    })
    .await;
    let stuck = commit_segment(&node, 2).await;
    let target_in_gap = current_time_target(&node).await;
    commit_segment(&node, 3).await;
    commit_segment(&node, 4).await;
    let path = fixture.path(1, "volume/data/pg_wal").join(&stuck);
    let saved_segment = fixture.path(1, "volume/segment");
    std::fs::rename(&path, &saved_segment).unwrap();
    nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    backups.minio.as_mut().unwrap().start_process().await;
    let start = parse_segment_name(&stuck, WAL_SEGMENT_BYTES).unwrap().1 * WAL_SEGMENT_BYTES;
    let expected_gap = Some((start, start + WAL_SEGMENT_BYTES));
    wait_until("only that segment is missing", async || {
        archive_gap(&lineage).await == expected_gap
    })
    .await;
    let retained = format!(
        "SELECT restart_lsn - '0/0' <= {start} FROM pg_replication_slots WHERE slot_name = 'domicile_archive'"
    );
    assert_eq!(node.sql(&retained).await.as_deref(), Ok("t"));
    node.kill().await;
    std::fs::rename(&saved_segment, &path).unwrap();

    let RecoveryTarget::Time(committed) = target_in_gap else {
        panic!("not a time")
    };
    let view = operator_view(&backups).await;
    assert!(view.has_wal_gap);
    assert!(
        matches!(view.spans[..], [span] if span.to < committed),
        "{view:?}"
    );
    let target = Fixture::new(1, "Preferred");
    let error = backups
        .restore(&target, target_in_gap, &[])
        .await
        .unwrap_err();
    assert!(error.contains("the WAL archive has a gap from"), "{error}");

    let node = fixture.start(1);
    wait_until("the instance is ready again", async || {
        node.status().await.is_some_and(|status| status.ready)
    })
    .await;
    wait_for_archive(&node, &lineage).await;
    assert!(!operator_view(&backups).await.has_wal_gap);
    let (_fixture, restored, _) = backups.restore_and_start(RecoveryTarget::Latest, &[]).await;
    let ids = restored.app_sql("SELECT array_agg(id ORDER BY id) FROM customer");
    assert_eq!(ids.await.as_deref(), Ok("{1,2,3,4}"));
}
