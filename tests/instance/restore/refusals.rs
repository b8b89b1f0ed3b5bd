//! Tests restores that are refused, and the remedies that their errors suggest.

use domicile::backup::erasure_journal::WATERMARK_FILE;
use domicile::backup::layout::LINEAGE_FILE;
use domicile::backup::restore_request::RestoreRequest;

use super::*;

/// Runs a restore that must fail, and returns its error message.
async fn restore_error(backups: &BackupFixture, request: &RestoreRequest) -> String {
    let fixture = Fixture::new(1, "Preferred");
    let result = backups.run_restore(&fixture, request).await;
    result.unwrap_err()
}

#[tokio::test]
#[ignore = "make soak: a table is renamed between backup and erasure"]
async fn replays_erasure_in_table_renamed_after_backup() {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let setup_sql = "CREATE TABLE customer (number int); CREATE TABLE orders (id text, address text); \
        INSERT INTO orders VALUES ('eva', '1 Elm Street'), ('bob', '2 Oak Street'); \
        CREATE TABLE journal (id text); INSERT INTO journal VALUES ('eva')";
    node.app_sql(setup_sql).await.unwrap();
    request_access(
        &fixture,
        consumers_access(vec![table_access("purchase", true, &[])]),
    );
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    let rename = "ALTER TABLE orders RENAME TO purchase";
    node.app_sql(rename).await.unwrap();
    wait_for_erasure_journal(&node).await;
    erase(&node, "purchase", "eva").await;
    wait_for_archive(&node, &lineage).await;

    let mut request = BackupFixture::restore_request(recovery_target);
    let error = restore_error(&backups, &request).await;
    assert!(
        error.contains("spec.restore.renamed (purchase: "),
        "{error}"
    );
    // Listing the table as absent is not enough while the backup has tables that it could have been
    // renamed from.
    request.absent_tables = vec!["purchase".into()];
    let error = restore_error(&backups, &request).await;
    assert!(
        error.contains("list journal in spec.restore.unrelated"),
        "{error}"
    );
    request.unrelated = vec!["journal".into()];
    let error = restore_error(&backups, &request).await;
    assert!(error.contains("{purchase: orders}"), "{error}");

    request.absent_tables.clear();
    request.renamed = [("purchase".to_owned(), "orders".to_owned())].into();
    let restored = Fixture::new(1, "Preferred");
    let record = backups.run_restore(&restored, &request).await.unwrap();
    assert_eq!((record.listed, record.erased, record.left), (1, 1, 0));
    let node = restored.start(1);
    restored.wait_for_ready(1).await;
    let remaining = node.app_sql("SELECT string_agg(id, ',') FROM orders").await;
    assert_eq!(remaining.as_deref(), Ok("bob"));
}

#[tokio::test]
#[ignore = "make soak: a WAL segment is deleted from the bucket"]
async fn restore_past_wal_gap_fails_and_suggests_reachable_target() {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let mut segments = Vec::new();
    for name in ["one", "two", "three"] {
        let add = format!("INSERT INTO customer VALUES ('{name}')");
        node.app_sql(&add).await.unwrap();
        let file = "SELECT pg_walfile_name(pg_switch_wal())";
        segments.push(node.sql(file).await.unwrap());
    }
    node.app_sql("INSERT INTO customer VALUES ('four')")
        .await
        .unwrap();
    wait_for_archive(&node, &lineage).await;
    // A segment has several objects if it was also uploaded while partial.
    let wal_objects = lineage.list("wal/", "").await.unwrap();
    let names = wal_objects.into_iter().map(|object| object.name);
    let segment_objects: Vec<_> = names.filter(|name| name.contains(&segments[1])).collect();
    assert!(!segment_objects.is_empty());
    lineage.delete(&segment_objects).await.unwrap();

    let error = restore_error(
        &backups,
        &BackupFixture::restore_request(RecoveryTarget::Latest),
    )
    .await;
    assert!(error.contains("the WAL archive has a gap from"), "{error}");
    // The recovery target that the error suggests can be restored.
    let (_, suggested) = error.split_once("lsn: ").unwrap();
    let (suggested, _) = suggested.split_once('}').unwrap();
    let suggested = RecoveryTarget::Position(parse_lsn(suggested).unwrap());
    let (_first, node, record) = backups.restore_and_start(suggested, &[]).await;
    let rows_sql = "SELECT string_agg(id, ',') FROM customer";
    assert_eq!(node.app_sql(rows_sql).await.as_deref(), Ok("one"));
    let last = record.last_commit.unwrap().0;
    let after_last_commit = RecoveryTarget::Time(last + jiff::SignedDuration::from_micros(1));
    let error = restore_error(&backups, &BackupFixture::restore_request(after_last_commit)).await;
    assert!(
        error.contains(&format!("spec.restore.to.time: {last}")),
        "{error}"
    );
    let (_second, node, _) = backups
        .restore_and_start(RecoveryTarget::Time(last), &[])
        .await;
    assert_eq!(node.app_sql(rows_sql).await.as_deref(), Ok("one"));
}

#[tokio::test]
#[ignore = "make soak: several refused restores in sequence"]
async fn refuses_restore_that_does_not_match_request() {
    let fixture = Fixture::new(1, "Preferred");
    let mut backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text)")
        .await
        .unwrap();
    // Create an enabled subscription whose publication does not exist.
    let subscribe = format!(
        "CREATE SUBSCRIPTION news CONNECTION 'host={} port={PORT} dbname=none' PUBLICATION none WITH (connect = false)",
        node.config.address
    );
    for sql in [subscribe.as_str(), "ALTER SUBSCRIPTION news ENABLE"] {
        node.sql_in("app", sql).await.unwrap();
    }
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    node.app_sql("INSERT INTO customer VALUES ('later')")
        .await
        .unwrap();
    wait_for_archive(&node, &lineage).await;

    // A database with a different owner would be useless to the application.
    let request = RestoreRequest {
        into: Some("n/s".into()),
        ..BackupFixture::restore_request(recovery_target)
    };
    let wrong_owner = RestoreRequest {
        owner: Some("web".into()),
        ..request.clone()
    };
    let error = restore_error(&backups, &wrong_owner).await;
    assert!(error.contains("{name: app, owner: app}"), "{error}");
    // Rewrite the lineage metadata in the format of the previous release.
    let metadata = lineage.get(LINEAGE_FILE, 1 << 20).await.unwrap().unwrap();
    let mut metadata: serde_json::Value = serde_json::from_slice(&metadata).unwrap();
    let fields = metadata.as_object_mut().unwrap();
    fields.retain(|key, _| {
        ["systemIdentifier", "segmentBytes", "postgres", "database"].contains(&key.as_str())
    });
    assert_eq!(fields.len(), 4);
    lineage
        .put(LINEAGE_FILE, metadata.to_string())
        .await
        .unwrap();
    lineage.delete(&[WATERMARK_FILE.to_owned()]).await.unwrap();
    let error = restore_error(&backups, &wrong_owner).await;
    assert!(error.contains("is owned by app"), "{error}");

    let restored = Fixture::new(1, "Preferred");
    let record = backups.run_restore(&restored, &request).await.unwrap();
    // A restarted pod gets the same result. A different recovery target does not match the restored
    // volume.
    assert_eq!(backups.run_restore(&restored, &request).await, Ok(record));
    let error = backups
        .run_restore(
            &restored,
            &BackupFixture::restore_request(RecoveryTarget::Latest),
        )
        .await;
    assert!(error.unwrap_err().contains("remove spec.restore"));

    backups.next_generation();
    backups.mount_backup_secret(&restored, 1);
    let node = restored.start(1);
    restored.wait_for_ready(1).await;
    let enabled = "SELECT subenabled FROM pg_subscription";
    assert_eq!(node.sql(enabled).await.as_deref(), Ok("f"));
    node.app_sql("INSERT INTO customer VALUES ('months of work')")
        .await
        .unwrap();
    let lineage = backups.take_base_backup(&restored, "s-1").await;
    wait_for_archive(&node, &lineage).await;
    // The volumes are lost, and the same manifest is applied again.
    let error = restore_error(&backups, &request).await;
    assert!(error.contains("omit spec.restore.to"), "{error}");
    let latest = RestoreRequest {
        recovery_target: RecoveryTarget::Latest,
        ..request
    };
    let final_store = Fixture::new(1, "Preferred");
    backups.run_restore(&final_store, &latest).await.unwrap();
    let node = final_store.start(1);
    final_store.wait_for_ready(1).await;
    let fields = node.app_sql("SELECT string_agg(id, ',') FROM customer");
    assert_eq!(fields.await.as_deref(), Ok("months of work"));
}
