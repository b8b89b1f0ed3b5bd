//! Tests MongoDB rules that change after the first erasure of a request that is still open.

use mongodb::bson::doc;
use serde_json::{Value, from_value, json};

use super::mongodb::{MongoDbFixture, target, write_url};
use super::suite::TargetFixture;
use crate::gateway::fixture::GatewayFixture;
use crate::verification::deployment::Deployment;
use crate::verification::late_rules::wait_for_omissions;

fn clearing(fields: &[&str]) -> Value {
    let rule = json!({"collection": "invoices", "where": {"customer.id": "customerId"}, "clearFields": fields});
    let mut target = target(vec![from_value(rule).unwrap()]);
    // The delayed second probe keeps the request open.
    target.settle_seconds = 3600;
    json!(target)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn request_waits_only_if_a_field_is_added_for_anonymized_documents() {
    let app = MongoDbFixture::new().await;
    // Without a remaining document, the scan would report that no document has the rule's field.
    let invoices =
        [6, 7].map(|id| doc! {"customer": {"id": id}, "street": "High Street", "city": "Leeds"});
    app.collection("invoices")
        .insert_many(invoices)
        .await
        .unwrap();
    let ledger = GatewayFixture::new().await;
    write_url(ledger.dir.path(), &app.url("secret"));
    let mut shop = Deployment::with_target(ledger, clearing(&["customer", "street"]), "{}").await;
    let id = shop.submit(json!({"customerId": "6"})).await;
    shop.wait_for_row("SELECT FROM ledger.step WHERE settling")
        .await;

    let without_delay = |fields: &[&str]| {
        let mut target = clearing(fields);
        target["settleSeconds"] = json!(0);
        target
    };
    shop.replace_target(without_delay(&["customer", "street", "city"]), "{}");
    let digest = shop.workflow.targets[0].rules_digest();
    shop.wait_for_row(&format!(
        "UPDATE ledger.step SET due_at = now() \
         WHERE state = 'waiting' AND EXISTS (SELECT FROM ledger.target WHERE rules = '{digest}') AND EXISTS ( \
             SELECT FROM ledger.finding f, ledger.target t WHERE f.scanned_at >= t.rules_changed_at)"
    ))
    .await;
    assert_eq!(
        wait_for_omissions(&mut shop, &id).await,
        ["unlinked rows of invoices"]
    );

    shop.replace_target(without_delay(&["customer"]), "{}");
    let request = shop.wait_for_state(&id, "closed").await.unwrap();
    assert!(!request.to_string().contains("unlinked"), "{request}");
}
