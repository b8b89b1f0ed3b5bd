//! Tests the lookup of a new legal hold's account.

use domicile::ledger::casework::Casework;
use domicile::ledger::legal_holds::HoldPlacement;
use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Workflow;
use jiff::SignedDuration;
use redis::AsyncCommands as _;
use serde_json::json;

use crate::fixture::{WorkerFixture, cache_target, shop_target, workflow_config};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, seed_data};

const STEPS_SQL: &str = "SELECT string_agg(concat_ws(' ', l.target, s.state), ', ' ORDER BY s.request, l.target) \
    FROM ledger.step s JOIN ledger.lane l ON l.id = s.lane WHERE l.target IN ('cache', 'vendor')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_target_erases_before_a_hold_with_a_mistyped_id_has_found_its_account() {
    let mut copy = shop_target();
    copy["name"] = json!("restored");
    let vendor = json!({"name": "vendor", "regions": [], "system": {
        "type": "Manual", "kinds": ["deletion"], "identifiers": ["customerId"], "owner": "support", "instructions": "Admin > Users"}});
    let targets = json!([shop_target(), copy, cache_target(0), vendor]);
    let fixture = WorkerFixture::new(1, &targets).await;
    let mut config = workflow_config(fixture.ledger_relay.port, &targets);
    config["resolve"] = json!({"target": "shop", "table": "customers", "where": {"email": "email"}, "yields": {"customerId": "id"}});
    config["resolveCopies"] = json!(["restored"]);
    std::fs::write(&fixture.config_path, config.to_string()).unwrap();
    let workflow = Workflow::from_json(&config.to_string()).unwrap();
    let credentials = fixture.dir.path().join("targets-a");
    let url = std::fs::read_to_string(credentials.join("shop/url")).unwrap();
    std::fs::create_dir(credentials.join("restored")).unwrap();
    std::fs::write(
        credentials.join("restored/url"),
        url.replace("/shop", "/restored"),
    )
    .unwrap();

    // Only the restored copy has the held data subject's account, and it is not available yet.
    let subjects = ["canary-held", "canary-other"].map(|id| TestSubject::new(id.to_owned()));
    let (shop, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&shop, &mut redis, &subjects).await;
    for sql in [
        "CREATE DATABASE restoring TEMPLATE shop",
        "TRUNCATE customers CASCADE",
    ] {
        shop.batch_execute(sql).await.unwrap();
    }
    let staff = Casework {
        ledger: fixture.ledger_client.clone(),
        keyring: fixture.keyring.clone(),
        actor: "legal".to_owned(),
    };
    let hold = HoldPlacement {
        identifiers: Identifiers::from_iter([
            ("customerId", "canary-hled"),
            ("email", &*subjects[0].email),
        ]),
        basis: "litigation",
        reference: "Case 1".to_owned(),
        ..HoldPlacement::default()
    };
    staff.place_hold(&hold, &workflow).await.unwrap();
    fixture.start_workers();
    let admin = fixture.ledger_admin().await;
    let select =
        async |sql: &str| -> Option<String> { admin.query_one(sql, &[]).await.unwrap().get(0) };
    wait_until("the lookup demands a worker", async || {
        select("SELECT observer.demand() #>> '{lanes,0,target}'")
            .await
            .as_deref()
            == Some("shop")
    })
    .await;

    let requests = subjects.each_ref().map(|subject| {
        let mut submission = subject.erasure_submission();
        submission.identifiers = Identifiers::from_iter([("customerId", &subject.id)]);
        let deadline = submission.received_at + SignedDuration::from_hours(24);
        fixture
            .keyring
            .encrypt_submission(&submission, None, deadline)
            .unwrap()
    });
    staff
        .ledger
        .submit(&requests, &workflow.targets)
        .await
        .unwrap();
    let age_hold = "UPDATE ledger.legal_hold SET placed_at = now() - interval '2 days'";
    admin.batch_execute(age_hold).await.unwrap();
    wait_until("the cache reports why it waits", async || {
        select("SELECT max(trouble) FROM ledger.lane WHERE target = 'cache'")
            .await
            .as_deref()
            == Some("hold-unresolved")
    })
    .await;
    assert_eq!(
        select(STEPS_SQL).await.unwrap(),
        "cache ready, vendor ready, cache ready, vendor ready"
    );

    shop.batch_execute("ALTER DATABASE restoring RENAME TO restored")
        .await
        .unwrap();
    wait_until("an erasure has finished", async || {
        select(STEPS_SQL).await.unwrap().contains("done")
    })
    .await;
    assert_eq!(
        select(STEPS_SQL).await.unwrap(),
        "cache parked, vendor parked, cache done, vendor ready"
    );
    for (subject, expected) in subjects.iter().zip([2, 0]) {
        let keys: u32 = redis.exists(subject.redis_keys()).await.unwrap();
        assert_eq!(keys, expected);
    }
    assert!(!fixture.logs().contains("canary"));
}
