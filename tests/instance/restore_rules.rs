//! Tests that a restore replays the rules stored in the erasure journal, except those that
//! contradict a foreign key, and reports where it may have missed rows.

use crate::backup::wait_for_archive;
use crate::fixture::Fixture;
use crate::restore::{
    BackupFixture, create_erasure_journal, current_time_target, erase_with_rules,
};

#[tokio::test]
#[ignore = "make soak: takes a base backup and restores it"]
async fn restore_skips_and_reports_wrong_rule_and_replays_others() {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let schema = "CREATE TABLE address (id int PRIMARY KEY, street text); \
         CREATE TABLE card (id int PRIMARY KEY, holder text); \
         CREATE TABLE customer (id int PRIMARY KEY, home int CONSTRAINT home REFERENCES address, card int REFERENCES card); \
         CREATE TABLE directions (place int, hint text); \
         CREATE TABLE member (id int PRIMARY KEY, nick text); CREATE TABLE guest (nick text); \
         INSERT INTO address VALUES (1, 'Bo'), (2, 'Una'); INSERT INTO card VALUES (1, 'Bo'), (2, 'Una'); \
         INSERT INTO customer VALUES (1, 2, 2), (2, 1, 1); INSERT INTO directions VALUES (1, 'Bo')";
    node.app_sql(schema).await.unwrap();
    create_erasure_journal(&fixture, &node).await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    // Without the foreign key the wrong rule runs, and is stored, as it was by an earlier release.
    node.app_sql("ALTER TABLE customer DROP CONSTRAINT home")
        .await
        .unwrap();
    let rules = r#"[
        {"table": "customer", "where": {"id": "name"}},
        {"table": "address", "follow": {"id": "customer"}, "clearColumns": ["street"]},
        {"table": "directions", "follow": {"place": "address"}},
        {"table": "card", "referencedBy": {"card": "customer"}}
    ]"#;
    erase_with_rules(&node, rules, &["1".to_owned()]).await;
    let by_nickname = r#"[{"table": "member", "where": {"nick": "name"}}, {"table": "guest", "where": {"nick": "name"}}]"#;
    erase_with_rules(&node, by_nickname, &["bo".to_owned()]).await;
    wait_for_archive(&node, &lineage).await;

    let (_fixture, restored, record) = backups.restore_and_start(recovery_target, &[]).await;
    assert_eq!(record.skipped_rules, ["address", "directions"]);
    assert_eq!(record.unkeyed_tables, ["guest"]);
    assert_eq!((record.listed, record.erased), (2, 1));
    let remaining_sql = "SELECT concat_ws(' / ', (SELECT string_agg(id::text, ' ') FROM customer), (SELECT string_agg(holder, ' ') FROM card), \
         (SELECT string_agg(street, ' ' ORDER BY id) FROM address), (SELECT string_agg(hint, ' ') FROM directions))";
    assert_eq!(
        restored.app_sql(remaining_sql).await.as_deref(),
        Ok("2 / Bo / Bo Una / Bo")
    );
}

#[tokio::test]
#[ignore = "make soak: takes a base backup and restores it"]
async fn restore_erases_by_key_if_an_address_has_changed_or_was_anothers() {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let schema = "CREATE TABLE customer (id int PRIMARY KEY, email text UNIQUE); \
         CREATE TABLE orders (customer_id int REFERENCES customer); \
         INSERT INTO customer VALUES (1, 'ada'), (2, 'bo'), (3, 'una'); INSERT INTO orders VALUES (1), (2), (3)";
    node.app_sql(schema).await.unwrap();
    create_erasure_journal(&fixture, &node).await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    let moves = "UPDATE customer SET email = 'new-' || email WHERE id < 3; UPDATE customer SET email = 'bo' WHERE id = 3";
    node.app_sql(moves).await.unwrap();
    let rules = r#"[{"table": "customer", "where": {"email": "name"}}, {"table": "orders", "follow": {"customer_id": "customer"}}]"#;
    erase_with_rules(&node, rules, &["new-ada".to_owned(), "bo".to_owned()]).await;
    wait_for_archive(&node, &lineage).await;

    let (_fixture, restored, record) = backups.restore_and_start(recovery_target, &[]).await;
    assert_eq!((record.listed, record.erased, record.left), (2, 2, 0));
    let remaining_sql = "SELECT string_agg(concat(email, ' ', customer_id), ', ') FROM customer FULL JOIN orders ON id = customer_id";
    assert_eq!(restored.app_sql(remaining_sql).await.as_deref(), Ok("bo 2"));
}

#[tokio::test]
#[ignore = "make soak: takes a base backup and restores it"]
async fn restore_replays_joins_without_foreign_keys() {
    let fixture = Fixture::new(1, "Preferred");
    let backups = BackupFixture::new(&fixture, 1).await;
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    // Each handle is the other's ID, so a replay that ignored `parentKey` would erase the wrong rows.
    let schema = "CREATE TABLE customer (id text PRIMARY KEY, handle text, site int DEFAULT 1); INSERT INTO customer VALUES ('a', 'b'), ('b', 'a'); \
         CREATE TABLE edit AS SELECT id AS owner, handle AS who, site FROM customer UNION SELECT 'b', 'b', 2; \
         CREATE TABLE event AS SELECT id AS owner, jsonb_build_object('by', 'user:' || id) AS payload FROM customer";
    node.app_sql(schema).await.unwrap();
    create_erasure_journal(&fixture, &node).await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let recovery_target = current_time_target(&node).await;
    node.app_sql("ALTER TABLE customer ADD UNIQUE (site, handle)")
        .await
        .unwrap();
    let rules = r#"[
        {"table": "customer", "where": {"id": "name"}},
        {"table": "edit", "follow": {"who": "customer"}, "parentKey": "handle", "keyScope": ["site"]},
        {"table": "event", "follow": {"payload": "customer"}, "jsonPath": "by", "keyPattern": "user:{key}"}
    ]"#;
    erase_with_rules(&node, rules, &["a".to_owned()]).await;
    wait_for_archive(&node, &lineage).await;

    let (_fixture, restored, record) = backups.restore_and_start(recovery_target, &[]).await;
    assert_eq!((record.listed, record.erased, record.left), (1, 1, 0));
    let remaining_sql =
        "SELECT string_agg(concat(id, edit.owner, event.owner), ' ') FROM customer, edit, event";
    assert_eq!(
        restored.app_sql(remaining_sql).await.as_deref(),
        Ok("bbb bbb")
    );
}
