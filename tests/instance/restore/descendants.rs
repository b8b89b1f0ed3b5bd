//! Tests that a restore stops if it cannot replay the erasures of a store that was restored from its source.

use domicile::backup::bucket::BackupBucket;
use domicile::backup::layout::{BACKUP_METADATA_FILE, LINEAGE_FILE, WORKFLOWS_MARKER_FILE};
use domicile::backup::restore_request::RestoreRequest;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::*;

const DESCENDANT: &str = "n/new";

async fn assert_restore_stops(source: &BackupFixture, request: &RestoreRequest, cause: &str) {
    let fixture = Fixture::new(1, "Preferred");
    let error = source.run_restore(&fixture, request).await.unwrap_err();
    let remedy = format!("add [{DESCENDANT}] to spec.restore.acceptMissingErasures");
    assert!(error.contains(&remedy) && error.contains(cause), "{error}");
}

async fn write_json(lineage: &BackupBucket, name: &str, value: &Value) {
    lineage
        .put(name, value.to_string().into_bytes())
        .await
        .unwrap();
}

async fn record_ledger_use(lineage: &BackupBucket, at: Timestamp) {
    write_json(lineage, WORKFLOWS_MARKER_FILE, &json!({"usedAt": at})).await;
}

#[tokio::test]
#[ignore = "make soak: two stores take a base backup each"]
async fn second_restore_stops_unless_it_can_replay_the_first_restored_store() {
    let fixture = Fixture::new(1, "Preferred");
    let mut source = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let setup_sql = "CREATE TABLE customer (id text); INSERT INTO customer VALUES ('eva'), ('bob')";
    node.app_sql(setup_sql).await.unwrap();
    create_erasure_journal(&fixture, &node).await;
    let source_lineage = source.take_base_backup(&fixture, "s-1").await;
    wait_for_archive(&node, &source_lineage).await;
    node.stop().await;

    let (fixture, node, _) = source.restore_and_start(RecoveryTarget::Latest, &[]).await;
    let mut request = RestoreRequest {
        into: Some("n/second".into()),
        ..BackupFixture::restore_request(RecoveryTarget::Latest)
    };
    source.history.descendants = vec![DESCENDANT.into()];
    assert_restore_stops(&source, &request, "has no backups in this location").await;

    // From here on, the restore finds the descendant without the operator's record.
    source.history.descendants.clear();
    let descendant = BackupFixture::of_store(&source.access, DESCENDANT);
    descendant.mount_backup_secret(&fixture, 1);
    create_erasure_journal(&fixture, &node).await;
    let lineage = descendant.take_base_backup(&fixture, "s-1").await;
    erase(&node, "customer", "eva").await;
    node.stop().await;
    assert_restore_stops(&source, &request, "its backup keys are missing").await;

    source.descendant_keys = vec![descendant.key.private().to_owned()];
    let erased = async |request: &RestoreRequest| {
        let fixture = Fixture::new(1, "Preferred");
        source.run_restore(&fixture, request).await.unwrap().erased
    };
    assert_eq!(erased(&request).await, 1);

    let metadata = lineage.get(LINEAGE_FILE, 1 << 20).await.unwrap().unwrap();
    let mut metadata: Value = serde_json::from_slice(&metadata).unwrap();
    let begun_at: Timestamp = metadata["begunAt"].as_str().unwrap().parse().unwrap();
    let hour = SignedDuration::from_hours(1);

    // The lineage is older than its oldest base backup, so retention has deleted earlier ones.
    let mut expired = metadata.clone();
    expired["begunAt"] = json!(begun_at - 48 * hour);
    write_json(&lineage, LINEAGE_FILE, &expired).await;
    assert_restore_stops(&source, &request, "its erasure journal has expired").await;
    write_json(&lineage, LINEAGE_FILE, &metadata).await;

    // Workflows have used the ledgers of both stores.
    record_ledger_use(&lineage, begun_at + hour).await;
    record_ledger_use(&source_lineage, begun_at + hour).await;
    assert_restore_stops(&source, &request, "has a ledger of its own").await;

    // The workflow has moved to the descendant, whose base backup is incomplete.
    record_ledger_use(&source_lineage, begun_at - hour).await;
    let completion = format!("base/{BACKUP_ID}/{BACKUP_METADATA_FILE}");
    lineage.delete(&[completion]).await.unwrap();
    assert_restore_stops(&source, &request, "legal holds, which cannot be restored").await;

    // Earlier releases advanced no sequences, and wrote no such field.
    let fields = metadata.as_object_mut().unwrap();
    fields.remove("advancedSequences").unwrap();
    write_json(&lineage, LINEAGE_FILE, &metadata).await;
    assert_restore_stops(&source, &request, "may have issued the same IDs").await;

    request.accept_missing_erasures = vec![DESCENDANT.into()];
    assert_eq!(erased(&request).await, 0);
}
