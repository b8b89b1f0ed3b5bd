//! Tests the failure handling of the loop that executes opt-outs, corrections and resolutions.

use domicile::api::rights_targets::OptOutPurpose;
use domicile::requests::model::{FinalOutcome, PrivacyRequestKind, RequestState};
use jiff::SignedDuration;
use serde_json::json;

use crate::fixture::{WorkerFixture, shop_target, workflow_config};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, parse_targets, seed_data};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn opt_outs_outlast_failing_target_rejected_subject_and_removed_rule() {
    let targets_with = |purposes: &[&str]| {
        let mut shop = shop_target();
        shop["system"]["optOut"] = json!([
            {"purposes": purposes, "table": "customers", "where": {"id": "customerId"}, "set": {"do_not_sell": "true"}}]);
        json!([shop])
    };
    let fixture = WorkerFixture::new(1, &targets_with(&["sale"])).await;
    let (shop, ledger) = (fixture.shop_admin().await, &fixture.ledger_client);
    let subjects = ["canary-applied", "canary-rejected", "canary-profiled"]
        .map(|id| TestSubject::new(id.to_owned()));
    seed_data(
        &shop,
        &mut fixture.connect_redis().await.unwrap(),
        &subjects,
    )
    .await;
    let opt_out = |index: usize, purpose| {
        let mut submission = subjects[index].erasure_submission();
        submission.kind = PrivacyRequestKind::OptOut;
        submission.options.purposes = vec![purpose];
        let deadline = submission.received_at + SignedDuration::from_hours(24);
        fixture
            .keyring
            .encrypt_submission(&submission, None, deadline)
            .unwrap()
    };
    let requests = [
        opt_out(0, OptOutPurpose::Sale),
        opt_out(1, OptOutPurpose::Sale),
        opt_out(2, OptOutPurpose::Profiling),
    ];
    let former_targets = parse_targets(&targets_with(&["sale", "profiling"]));
    ledger.submit(&requests, &former_targets).await.unwrap();
    let view = async |index: usize| {
        ledger
            .get_request(requests[index].id)
            .await
            .unwrap()
            .unwrap()
    };
    let mut config = workflow_config(fixture.ledger_relay.port, &targets_with(&["sale"]));
    config["resolve"] = json!({"target": "shop", "table": "customers", "where": {"login": "email"}, "yields": {"customerId": "id"}});
    std::fs::write(&fixture.config_path, config.to_string()).unwrap();
    fixture.start_workers();
    let admin = fixture.ledger_admin().await;
    let is_lookup_reported = async || {
        let sql = "SELECT FROM ledger.finding WHERE findings::text LIKE '%spec.resolve%'";
        admin.execute(sql, &[]).await.unwrap() > 0
    };
    wait_until("the lookup's missing column is reported", async || {
        is_lookup_reported().await
    })
    .await;

    wait_until(
        "the steps report the missing column and the missing rule",
        async || {
            let detail = async |index| view(index).await.steps.remove(0).detail.unwrap_or_default();
            detail(0).await.contains("do_not_sell") && detail(2).await.contains("no optOut rule")
        },
    )
    .await;

    let add_column = "ALTER TABLE customers ADD login text, ADD do_not_sell boolean CHECK (NOT do_not_sell OR id <> 'canary-rejected'); \
        GRANT UPDATE (do_not_sell) ON customers TO eraser_a";
    shop.batch_execute(add_column).await.unwrap();
    let age_requests = "UPDATE ledger.request SET submitted_at = now() - interval '6 minutes'";
    admin.batch_execute(age_requests).await.unwrap();
    wait_until("the lookup passes the check", async || {
        !is_lookup_reported().await
    })
    .await;
    wait_until("only the rejected opt-out is open", async || {
        view(0).await.state == RequestState::Closed
            && view(1).await.steps[0].last_failure.as_deref() == Some("refused")
            && view(2).await.state == RequestState::InReview
    })
    .await;
    assert_eq!(view(0).await.steps[0].outcome, Some(FinalOutcome::Applied));
    assert_eq!(view(2).await.steps[0].outcome, Some(FinalOutcome::Retired));
    let flagged = shop
        .query_one("SELECT id FROM customers WHERE do_not_sell", &[])
        .await;
    assert_eq!(flagged.unwrap().get::<_, &str>(0), "canary-applied");
    assert!(!fixture.logs().contains("canary"));
}
