//! Tests that a restore replays the rules stored in the erasure journal, except those that
//! contradict a foreign key.

use crate::backup::until_archived;
use crate::bed::{Bed, until};
use crate::restore::{Backups, erase_by, time};
use crate::rights::{ask, table, wanted};

#[tokio::test]
async fn a_restore_skips_and_reports_a_wrong_rule_and_replays_the_others() {
    let bed = Bed::new(1, "Preferred");
    let backups = Backups::new(&bed, 1).await;
    let node = bed.start(1);
    bed.until_ready(1).await;
    let schema = "CREATE TABLE address (id int PRIMARY KEY, street text); \
         CREATE TABLE card (id int PRIMARY KEY, holder text); \
         CREATE TABLE customer (id int PRIMARY KEY, home int CONSTRAINT home REFERENCES address, card int REFERENCES card); \
         CREATE TABLE directions (place int, hint text); \
         INSERT INTO address VALUES (1, 'Bo'), (2, 'Una'); INSERT INTO card VALUES (1, 'Bo'), (2, 'Una'); \
         INSERT INTO customer VALUES (1, 2, 2), (2, 1, 1); INSERT INTO directions VALUES (1, 'Bo')";
    node.app_sql(schema).await.unwrap();
    ask(&bed, wanted(vec![table("customer", true, &[])]));
    until("the erasure journal exists", async || {
        node.sql_in("app", "SELECT count(*) FROM domicile.erased")
            .await
            .is_ok()
    })
    .await;
    let line = backups.make(&bed, "s-1").await;
    let recovery_target = time(&node).await;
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
    erase_by(&node, rules, &["1".to_owned()]).await;
    until_archived(&node, &line).await;

    let (_bed, restored, record) = backups.store(recovery_target, &[]).await;
    assert_eq!(record.skipped_rules, ["address", "directions"]);
    assert_eq!((record.listed, record.erased), (1, 1));
    let left = "SELECT concat_ws(' / ', (SELECT string_agg(id::text, ' ') FROM customer), (SELECT string_agg(holder, ' ') FROM card), \
         (SELECT string_agg(street, ' ' ORDER BY id) FROM address), (SELECT string_agg(hint, ' ') FROM directions))";
    assert_eq!(
        restored.app_sql(left).await.as_deref(),
        Ok("2 / Bo / Bo Una / Bo")
    );
}
