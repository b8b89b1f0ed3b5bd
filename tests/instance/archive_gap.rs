//! Tests the gap that a crash between parallel uploads leaves in the WAL archive.

use domicile::backup::backups::RecoveryTarget;
use domicile::backup::layout::{key_suffix, parse_segment_name};
use domicile::operator::backup::store::catalogue::BackupCatalog;
use domicile::operator::backup::store::contents::{AvailableKeys, BackupInventory, InventoryParams};
use jiff::Timestamp;
use nix::sys::stat::Mode;

use crate::backup::{FOLDER, SEGMENT, gap, until_archived};
use crate::bed::{Bed, Node, until};
use crate::restore::{Backups, time};

/// Returns the operator's view of the bucket, from which it writes the store's status.
async fn operator_view(backups: &Backups) -> BackupInventory {
    let keys = AvailableKeys {
        suffixes: [key_suffix(&backups.key.public).to_owned()].into(),
        ..AvailableKeys::default()
    };
    let of = InventoryParams {
        uid: "u-0",
        store_created_at: None,
        keep_days: 14,
        keys: &keys,
        forget: false,
    };
    let (mut catalogue, bucket) = (BackupCatalog::default(), backups.minio.bucket(FOLDER));
    let refresh = catalogue.refresh(&bucket, &of, true, Timestamp::now());
    refresh.await.unwrap();
    catalogue.inventory.unwrap()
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
async fn a_hole_left_by_a_crash_is_not_restorable_and_is_closed_after_the_restart() {
    let bed = Bed::new(1, "Preferred");
    let mut backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    node.app_sql("CREATE TABLE customer (id int)")
        .await
        .unwrap();
    let line = backups.make(&bed, "s-1").await;

    // A backlog builds up. Reading a named pipe blocks, so the upload of one segment hangs while later ones finish.
    backups.minio.stop();
    commit_segment(&node, 1).await;
    until("the upload fails", async || {
        let (_, metrics) = node.http("/metrics").await.unwrap();
        metrics.contains("domicile_instance_archive_fails 1")
    })
    .await;
    let stuck = commit_segment(&node, 2).await;
    let inside_hole = time(&node).await;
    commit_segment(&node, 3).await;
    commit_segment(&node, 4).await;
    let path = bed.path(1, "volume/data/pg_wal").join(&stuck);
    let aside = bed.path(1, "volume/segment");
    std::fs::rename(&path, &aside).unwrap();
    nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
    backups.minio.run().await;
    let start = parse_segment_name(&stuck, SEGMENT).unwrap().1 * SEGMENT;
    let hole = Some((start, start + SEGMENT));
    until("only that segment is missing", async || {
        gap(&line).await == hole
    })
    .await;
    let retained = format!(
        "SELECT restart_lsn - '0/0' <= {start} FROM pg_replication_slots WHERE slot_name = 'domicile_archive'"
    );
    assert_eq!(node.sql(&retained).await.as_deref(), Ok("t"));
    node.kill().await;
    std::fs::rename(&aside, &path).unwrap();

    let RecoveryTarget::Time(committed) = inside_hole else {
        panic!("not a time")
    };
    let view = operator_view(&backups).await;
    assert!(view.has_wal_gap);
    assert!(
        matches!(view.spans[..], [span] if span.to < committed),
        "{view:?}"
    );
    let target = Bed::new(1, "Preferred");
    let error = backups
        .restore(&target, inside_hole, &[])
        .await
        .unwrap_err();
    assert!(error.contains("the WAL archive has a gap from"), "{error}");

    let node = bed.start(1);
    until("the instance is ready again", async || {
        node.status().await.is_some_and(|status| status.ready)
    })
    .await;
    until_archived(&node, &line).await;
    assert!(!operator_view(&backups).await.has_wal_gap);
    let (_bed, restored, _) = backups.store(RecoveryTarget::Latest, &[]).await;
    let ids = restored.app_sql("SELECT array_agg(id ORDER BY id) FROM customer");
    assert_eq!(ids.await.as_deref(), Ok("{1,2,3,4}"));
}
