//! Tests a legal hold whose target has since got a rule on another identifier.

use domicile::ledger::casework::Casework;
use domicile::ledger::legal_holds::HoldPlacement;
use domicile::requests::workflow_file::Workflow;
use serde_json::json;

use crate::fixture::{WorkerFixture, shop_target, workflow_config};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, parse_targets, seed_data, submit_to_ledger};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasures_wait_while_a_rule_cannot_evaluate_a_hold() {
    let targets = json!([shop_target()]);
    let fixture = WorkerFixture::new(1, &targets).await;
    let (shop, ledger) = (fixture.shop_admin().await, fixture.ledger_admin().await);
    let held = TestSubject::new("canary-1".to_owned());
    let mut redis = fixture.connect_redis().await.unwrap();
    seed_data(&shop, &mut redis, std::slice::from_ref(&held)).await;
    let staff = Casework {
        ledger: fixture.ledger_client.clone(),
        keyring: fixture.keyring.clone(),
        actor: "legal".to_owned(),
    };
    let workflow = |targets| Workflow::from_json(&workflow_config(0, targets).to_string()).unwrap();
    let mut earlier_targets = targets.clone();
    earlier_targets[0]["system"]["erase"] =
        json!([{"table": "customers", "where": {"email": "email"}}]);
    let mut hold = HoldPlacement {
        identifiers: [("email", &held.email)].into_iter().collect(),
        basis: "regulatory",
        reference: "R-5".to_owned(),
        ..HoldPlacement::default()
    };
    let original = staff
        .place_hold(&hold, &workflow(&earlier_targets))
        .await
        .unwrap();

    fixture.start_workers();
    let with_new_address = TestSubject {
        email: "new@example.org".to_owned(),
        ..held.clone()
    };
    submit_to_ledger(&fixture, &parse_targets(&targets), &[with_new_address]).await;
    let remedy = format!("%{original} lacks customerId%");
    let is_blocked = "SELECT FROM ledger.step WHERE detail LIKE $1 UNION SELECT FROM ledger.queue WHERE detail LIKE $1";
    wait_until("the erasure waits", async || {
        ledger.execute(is_blocked, &[&remedy]).await.unwrap() == 1
    })
    .await;
    assert_eq!(shop.execute("SELECT FROM customers", &[]).await.unwrap(), 1);

    // Staff state that the held data subject has no such ID.
    hold.incomplete = true;
    staff.place_hold(&hold, &workflow(&targets)).await.unwrap();
    staff.release_hold(original).await.unwrap();
    wait_until("the erasure has run", async || {
        shop.execute("SELECT FROM customers", &[]).await.unwrap() == 0
    })
    .await;
}
