//! Tests that a restore stops if it cannot replay the erasures of a store that was restored from its source.

use domicile::backup::layout::LINEAGE_FILE;
use domicile::backup::restore_request::RestoreRequest;
use serde_json::Value;

use super::*;

const DESCENDANT: &str = "n/new";

async fn assert_restore_stops(source: &BackupFixture, request: &RestoreRequest, cause: &str) {
    let fixture = Fixture::new(1, "Preferred");
    let error = source.run_restore(&fixture, request).await.unwrap_err();
    let remedy = format!("add [{DESCENDANT}] to spec.restore.acceptMissingErasures");
    assert!(error.contains(&remedy) && error.contains(cause), "{error}");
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
    let lineage = source.take_base_backup(&fixture, "s-1").await;
    wait_for_archive(&node, &lineage).await;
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

    // Earlier releases advanced no sequences, and wrote no such field.
    let metadata = lineage.get(LINEAGE_FILE, 1 << 20).await.unwrap().unwrap();
    let mut metadata: Value = serde_json::from_slice(&metadata).unwrap();
    let fields = metadata.as_object_mut().unwrap();
    fields.remove("advancedSequences").unwrap();
    let metadata = metadata.to_string().into_bytes();
    lineage.put(LINEAGE_FILE, metadata).await.unwrap();
    assert_restore_stops(&source, &request, "may have issued the same IDs").await;

    request.accept_missing_erasures = vec![DESCENDANT.into()];
    assert_eq!(erased(&request).await, 0);
}
