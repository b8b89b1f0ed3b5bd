//! Tests a restore into a store that spans three Kubernetes clusters.

use domicile::backup::base_backup::RecoveryTarget;
use domicile::operator::store::restore_container::{DataSource, data_source};
use domicile_coordination::schema;
use serde_json::json;

use super::BackupFixture;
use crate::backup::wait_for_archive;
use crate::fixture::{Fixture, wait_until};

/// Backs up a store that has one customer and a coordination database with the table `marker`.
async fn back_up_source() -> BackupFixture {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    node.sql(schema::CREATE_DATABASE_SQL).await.unwrap();
    let marker = node.sql_in(schema::DATABASE, "CREATE TABLE marker ()");
    marker.await.unwrap();
    let customer = node.app_sql("CREATE TABLE customer AS SELECT 'eva' AS id");
    customer.await.unwrap();
    wait_for_archive(&node, &lineage).await;
    node.stop().await;
    backups
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: two restores and three clones"]
async fn a_backup_is_restored_once_and_cloned_by_the_other_clusters() {
    let backups = Box::pin(back_up_source()).await;
    let fixtures = Fixture::multi_cluster(3);
    for fixture in &fixtures {
        let restore = json!({ "locationRef": { "name": "vault" }, "store": "old" });
        fixture.update_store(|s| s.spec.restore = serde_json::from_value(restore).unwrap());
    }
    let west = &fixtures[0];
    let restore = || backups.restore(west, RecoveryTarget::Latest, &[]);
    let first = west.start(1);
    west.wait_for_message(1, "waiting for contact").await;
    assert_eq!(data_source(&west.store()), DataSource::Undecided);
    let others = [fixtures[1].start(101), fixtures[2].start(201)];
    west.wait_for_message(1, "waiting for the operator to start the restore")
        .await;
    wait_until("the operator may start the restore", async || {
        data_source(&west.store()) == DataSource::Backup
    })
    .await;
    first.stop().await;
    assert_eq!(data_source(&west.store()), DataSource::Backup);

    restore().await.unwrap();
    let first = west.start(1);
    for (fixture, instance) in fixtures.iter().zip([1, 101, 201]) {
        fixture.wait_for_ready(instance).await;
        wait_until("the instance votes", async || {
            fixture.instance_status(instance).voter == Some(true)
        })
        .await;
    }
    first
        .app_sql("INSERT INTO customer VALUES ('zoe')")
        .await
        .unwrap();
    wait_until("the coordination database is new", async || {
        let is_new = others[0].sql_in(schema::DATABASE, "SELECT to_regclass('marker') IS NULL");
        is_new.await.as_deref() == Ok("t")
    })
    .await;

    // A second restore has the same system identifier, but lacks the new customer.
    first.stop().await;
    west.recreate_cluster(0, 3);
    restore().await.unwrap();
    let second = west.start(1);
    west.wait_for_message(1, "does not originate from the restore")
        .await;
    second.stop().await;

    west.recreate_cluster(0, 3);
    let rebuilt = west.start(1);
    west.wait_for_ready(1).await;
    assert_eq!(data_source(&west.store()), DataSource::OtherCluster);
    let customers = rebuilt.app_sql("SELECT count(*) FROM customer").await;
    assert_eq!(customers.as_deref(), Ok("2"));
}
