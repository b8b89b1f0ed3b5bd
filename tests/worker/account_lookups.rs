//! Tests the lookups of requests and legal holds while a database and its restored copy are both targets.

use domicile::ledger::casework::Casework;
use domicile::ledger::legal_holds::HoldPlacement;
use domicile::requests::model::PrivacyRequestKind;
use domicile::requests::workflow_file::Workflow;
use jiff::SignedDuration;
use redis::AsyncCommands as _;
use serde_json::{Value, from_value, json};
use tokio_postgres::Client;
use uuid::Uuid;

use crate::fixture::{WorkerFixture, cache_target, shop_target, workflow_config};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, seed_data};

const STEPS_SQL: &str = "SELECT string_agg(concat_ws(' ', l.target, s.state), ', ' ORDER BY s.request, l.target) \
    FROM ledger.step s JOIN ledger.queue l ON l.id = s.queue WHERE l.target IN ('cache', 'vendor')";
const TASKS_SQL: &str =
    "SELECT jsonb_array_length(staff.tasks('vendor', NULL, gen_random_uuid(), 9))";
const PENDING_SQL: &str = "SELECT count(*) FROM ledger.step s JOIN ledger.queue l ON l.id = s.queue WHERE s.state <> 'done' AND NOT l.manual";
const FINISH_RESTORE_SQL: &str = "ALTER DATABASE restoring RENAME TO restored";

/// The customers `canary-1` to `canary-3` in a shop, and a copy that is not available yet.
struct RestoredShop {
    fixture: WorkerFixture,
    workflow: Workflow,
    staff: Casework,
    ledger: Client,
    shop: Client,
}

async fn select(client: &Client, sql: &str) -> String {
    let sql = format!("SELECT coalesce(({sql})::text, '')");
    client.query_one(&sql, &[]).await.unwrap().get(0)
}

fn customer(number: u32) -> TestSubject {
    TestSubject::new(format!("canary-{number}"))
}

impl RestoredShop {
    /// Applies `changes_sql` only to the original.
    async fn start(changes_sql: &str) -> Self {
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
        let credentials = fixture.dir.path().join("targets-a");
        let url = std::fs::read_to_string(credentials.join("shop/url")).unwrap();
        std::fs::create_dir(credentials.join("restored")).unwrap();
        std::fs::write(
            credentials.join("restored/url"),
            url.replace("/shop", "/restored"),
        )
        .unwrap();

        let shop = fixture.shop_admin().await;
        let mut redis = fixture.connect_redis().await.unwrap();
        seed_data(&shop, &mut redis, &[1, 2, 3].map(customer)).await;
        for sql in ["CREATE DATABASE restoring TEMPLATE shop", changes_sql] {
            shop.batch_execute(sql).await.unwrap();
        }
        fixture.start_workers();
        let started = Self {
            workflow: Workflow::from_json(&config.to_string()).unwrap(),
            staff: Casework {
                ledger: fixture.ledger_client.clone(),
                keyring: fixture.keyring.clone(),
                actor: "legal".to_owned(),
            },
            ledger: fixture.ledger_admin().await,
            shop,
            fixture,
        };
        started
            .wait_for("SELECT count(*) FROM ledger.target", "4")
            .await;
        started
    }

    fn point_shop_at(&self, database: &str) {
        let file = self.fixture.dir.path().join("targets-a/shop/url");
        let url = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, url.replace("/shop", &format!("/{database}"))).unwrap();
    }

    async fn wait_for(&self, sql: &str, expected: &str) {
        wait_until(sql, async || select(&self.ledger, sql).await == expected).await;
    }

    async fn place_hold(&self, identifiers: Value) -> Uuid {
        let hold = HoldPlacement {
            identifiers: from_value(identifiers).unwrap(),
            basis: "litigation",
            reference: "Case 1".to_owned(),
            incomplete: true,
            ..HoldPlacement::default()
        };
        self.staff.place_hold(&hold, &self.workflow).await.unwrap()
    }

    async fn submit_deletion(&self, identifiers: Value) -> Uuid {
        self.submit(PrivacyRequestKind::Deletion, identifiers).await
    }

    async fn submit(&self, kind: PrivacyRequestKind, identifiers: Value) -> Uuid {
        let mut submission = customer(0).erasure_submission();
        submission.kind = kind;
        submission.identifiers = from_value(identifiers).unwrap();
        submission.options.resolve_at = self.workflow.resolve_target_for(&submission.identifiers);
        let deadline = submission.received_at + SignedDuration::from_hours(24);
        let batch = [self
            .staff
            .keyring
            .encrypt_submission(&submission, None, deadline)
            .unwrap()];
        self.staff
            .ledger
            .submit(&batch, &self.workflow.targets)
            .await
            .unwrap();
        submission.id
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_target_erases_before_a_hold_with_a_mistyped_id_has_found_its_account() {
    let setup = RestoredShop::start("TRUNCATE customers CASCADE").await;
    setup
        .place_hold(json!({"customerId": "canary-11", "email": customer(1).email}))
        .await;
    assert_eq!(
        select(
            &setup.ledger,
            "SELECT observer.demand() #>> '{lanes,0,target}'"
        )
        .await,
        "shop"
    );

    for id in ["canary-1", "canary-2"] {
        setup.submit_deletion(json!({"customerId": id})).await;
    }
    let age_hold = "UPDATE ledger.legal_hold SET placed_at = now() - interval '2 days'";
    setup.ledger.batch_execute(age_hold).await.unwrap();
    setup
        .wait_for(
            "SELECT max(failure) FROM ledger.queue WHERE target = 'cache'",
            "hold-unresolved",
        )
        .await;
    assert_eq!(
        select(&setup.ledger, STEPS_SQL).await,
        "cache ready, vendor ready, cache ready, vendor ready"
    );
    assert_eq!(select(&setup.ledger, TASKS_SQL).await, "0");

    setup.shop.batch_execute(FINISH_RESTORE_SQL).await.unwrap();
    setup
        .wait_for(
            STEPS_SQL,
            "cache parked, vendor parked, cache done, vendor ready",
        )
        .await;
    assert_eq!(select(&setup.ledger, TASKS_SQL).await, "1");
    let mut redis = setup.fixture.connect_redis().await.unwrap();
    for (number, expected) in [(1, 2), (2, 0)] {
        let keys: u32 = redis.exists(customer(number).redis_keys()).await.unwrap();
        assert_eq!(keys, expected);
    }
    assert!(!setup.fixture.logs().contains("canary"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_gets_the_identifiers_of_an_erased_a_named_and_a_later_account() {
    let setup = RestoredShop::start(FINISH_RESTORE_SQL).await;
    // The vendor's task keeps the request open.
    setup
        .submit_deletion(json!({"email": customer(1).email}))
        .await;
    setup.wait_for(PENDING_SQL, "0").await;
    let holds = [
        (
            1,
            setup.place_hold(json!({"email": customer(1).email})).await,
        ),
        (2, setup.place_hold(json!({"customerId": "canary-2"})).await),
        (
            4,
            setup.place_hold(json!({"email": customer(4).email})).await,
        ),
    ];
    let (due, digest) = (
        "SELECT count(*) FROM worker.unresolved_holds()",
        "SELECT worker.held_subjects_digest('shop')",
    );
    setup.wait_for(due, "0").await;
    let first_digest = select(&setup.ledger, digest).await;

    let sign_up = "INSERT INTO customers VALUES ('canary-4', 'canary-4@example.org')";
    setup.shop.batch_execute(sign_up).await.unwrap();
    let age_lookups = "UPDATE ledger.legal_hold SET resolved_at = now() - interval '6 minutes'";
    setup.ledger.batch_execute(age_lookups).await.unwrap();
    setup.wait_for(due, "0").await;
    assert_ne!(select(&setup.ledger, digest).await, first_digest);
    for (number, hold) in holds {
        let TestSubject { id, email } = customer(number);
        let held = setup.staff.reveal_hold(hold).await.unwrap();
        assert_eq!(json!(held), json!({"customerId": id, "email": email}));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn account_with_another_address_in_each_copy_is_erased_only_once_confirmed() {
    let setup = RestoredShop::start("UPDATE customers SET email = 'new-' || email; UPDATE mails SET address = 'new-' || address").await;
    let new_address = |number| format!("new-{}", customer(number).email);
    let stranger = setup
        .submit_deletion(json!({"email": customer(1).email}))
        .await;
    let second = setup
        .submit_deletion(json!({"email": new_address(2)}))
        .await;
    setup
        .submit_deletion(json!({"email": new_address(3), "customerId": "canary-3"}))
        .await;
    setup
        .wait_for(
            "SELECT count(*) FROM ledger.step WHERE detail LIKE '%restored copy%'",
            "3",
        )
        .await;

    setup.shop.batch_execute(FINISH_RESTORE_SQL).await.unwrap();
    setup
        .wait_for(
            "SELECT count(*) FROM ledger.step WHERE evidence ? 'awaitsSelection'",
            "2",
        )
        .await;
    setup
        .staff
        .select_accounts(stranger, &[].into())
        .await
        .unwrap();
    setup
        .staff
        .select_accounts(second, &[1].into())
        .await
        .unwrap();
    setup.wait_for(PENDING_SQL, "0").await;
    let copy = setup.fixture.shop.connect_as_superuser("restored").await;
    for (database, address) in [(&setup.shop, new_address(1)), (&copy, customer(1).email)] {
        assert_eq!(
            select(database, "SELECT string_agg(id, ' ') FROM customers").await,
            "canary-1"
        );
        assert_eq!(
            select(database, "SELECT string_agg(address, ' ') FROM mails").await,
            address
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_request_waits_for_staff_if_its_id_is_anothers_in_a_new_system() {
    let setup = RestoredShop::start("CREATE DATABASE moved TEMPLATE shop").await;
    setup.shop.batch_execute(FINISH_RESTORE_SQL).await.unwrap();
    // The vendor's task keeps the request open.
    let open = setup
        .submit_deletion(json!({"email": customer(1).email}))
        .await;
    setup.wait_for(PENDING_SQL, "0").await;

    let moved = setup.fixture.shop.connect_as_superuser("moved").await;
    let reissue_id = "UPDATE customers SET email = 'another' WHERE id = 'canary-1'";
    moved.batch_execute(reissue_id).await.unwrap();
    setup.point_shop_at("moved");
    // The next erasure notices the change, long before the periodic check.
    setup
        .submit_deletion(json!({"email": customer(2).email}))
        .await;
    let waiting = "SELECT max(request::text) FROM ledger.step WHERE evidence ? 'awaitsSelection'";
    setup.wait_for(waiting, &open.to_string()).await;
    let customers = "SELECT string_agg(id, ' ' ORDER BY id) FROM customers";
    wait_until("only the later request is executed", async || {
        select(&moved, customers).await == "canary-1 canary-3"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_system_that_is_down_when_the_worker_starts_gets_no_old_id() {
    let setup = RestoredShop::start("CREATE DATABASE moving TEMPLATE shop").await;
    // Lookups succeed, but erasures and exports fail.
    for sql in [FINISH_RESTORE_SQL, "REVOKE ALL ON orders FROM eraser_a"] {
        setup.shop.batch_execute(sql).await.unwrap();
    }
    for (kind, number) in [
        (PrivacyRequestKind::Deletion, 1),
        (PrivacyRequestKind::Access, 2),
    ] {
        setup
            .submit(kind, json!({"email": customer(number).email}))
            .await;
    }
    setup.wait_for(PENDING_SQL, "2").await;

    setup.fixture.workers[0].process.kill();
    // In a database and its restored copy, an ID means the same person.
    for name in ["moving", "restored"] {
        let database = setup.fixture.shop.connect_as_superuser(name).await;
        let reissue_ids = "UPDATE customers SET email = 'another-' || email";
        database.batch_execute(reissue_ids).await.unwrap();
    }
    setup.point_shop_at("moved");
    let forget_findings = "DELETE FROM ledger.finding";
    setup.ledger.batch_execute(forget_findings).await.unwrap();
    setup.fixture.start_workers();
    setup
        .wait_for(
            "SELECT count(*) FROM ledger.finding WHERE target = 'shop'",
            "1",
        )
        .await;

    // The steps are retried before the next check of the rules.
    let finish_move = "ALTER DATABASE moving RENAME TO moved";
    setup.shop.batch_execute(finish_move).await.unwrap();
    let retry = "UPDATE ledger.step SET due_at = now() WHERE state IN ('leased', 'waiting')";
    setup.ledger.batch_execute(retry).await.unwrap();
    setup.fixture.waker.notify();
    let settled = "SELECT count(*) FROM ledger.request WHERE state <> 'open'";
    setup.wait_for(settled, "2").await;
    let states = "SELECT string_agg(DISTINCT state, ' ') FROM ledger.request";
    let moved = setup.fixture.shop.connect_as_superuser("moved").await;
    assert_eq!(
        [
            select(&setup.ledger, states).await,
            select(&moved, "SELECT count(*) FROM customers").await
        ],
        ["awaiting-approval", "3"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hold_with_a_removed_identifier_suspends_erasures() {
    let setup = RestoredShop::start(FINISH_RESTORE_SQL).await;
    setup.place_hold(json!({"userId": "canary-1"})).await;
    setup
        .submit_deletion(json!({"email": customer(1).email}))
        .await;
    let refused = "SELECT count(DISTINCT target) FROM ledger.queue WHERE detail LIKE '%identifier userId%spec.formerIdentifiers%'";
    setup.wait_for(refused, "3").await;
    let customers = select(&setup.shop, "SELECT count(*) FROM customers").await;
    assert_eq!(customers, "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_request_waits_for_staff_if_a_new_system_issues_its_id_later() {
    let setup = RestoredShop::start("CREATE DATABASE moved TEMPLATE shop").await;
    setup.shop.batch_execute(FINISH_RESTORE_SQL).await.unwrap();
    let open = setup
        .submit_deletion(json!({"email": customer(1).email}))
        .await;
    setup.wait_for(PENDING_SQL, "0").await;
    let moved = setup.fixture.shop.connect_as_superuser("moved").await;
    moved
        .batch_execute("TRUNCATE customers CASCADE")
        .await
        .unwrap();
    setup.point_shop_at("moved");
    setup
        .submit_deletion(json!({"email": customer(2).email}))
        .await;
    setup.wait_for(PENDING_SQL, "0").await;

    moved
        .batch_execute("INSERT INTO customers (id, email) VALUES ('canary-1', 'another')")
        .await
        .unwrap();
    // As when a hold is released.
    select(
        &setup.ledger,
        &format!("SELECT ledger.repeat_lookup('{open}')"),
    )
    .await;
    setup
        .wait_for(
            "SELECT max(request::text) FROM ledger.step WHERE evidence ? 'awaitsSelection'",
            &open.to_string(),
        )
        .await;
}
