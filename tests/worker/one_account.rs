//! Tests that a request acts on one account in a workflow without `spec.resolve`.

use domicile::ledger::casework::Casework;
use domicile::ledger::legal_holds::HoldPlacement;
use domicile::requests::model::PrivacyRequestKind;
use domicile::requests::outcome::Conclusion;
use domicile::requests::resolution::derived::DerivedLookup;
use domicile::requests::view::RequestView;
use domicile::requests::workflow_file::Workflow;
use jiff::SignedDuration;
use redis::AsyncCommands as _;
use serde_json::{Value, from_value, json};
use tokio_postgres::Client;
use uuid::Uuid;

use crate::fixture::{WorkerFixture, cache_target, redis_target, shop_target, workflow_config};
use crate::servers::wait_until;
use crate::subjects::TestSubject;

const ROWS_SQL: &str = "ALTER TABLE customers ADD phone text; \
    INSERT INTO customers (id, email, phone) VALUES ('1', 'ana@mail.example', '101'), ('2', 'ben@mail.example', '102'), \
      ('3', 'family@mail.example', '103'), ('4', 'family@mail.example', '104'); \
    INSERT INTO orders (customer_id) SELECT id FROM customers; \
    INSERT INTO mails (address) SELECT email FROM customers, generate_series(1, 2)";

struct Shop {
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

/// Returns a target whose rules find customers by each of `columns`, which are pairs with an identifier.
fn shop_by(columns: &[(&str, &str)]) -> Value {
    let mut rules = vec![
        json!({"table": "orders", "follow": {"customer_id": "customers"}}),
        json!({"table": "mails", "where": {"address": "email"}}),
    ];
    for (column, identifier) in columns {
        rules.push(json!({"table": "customers", "where": {*column: identifier}}));
    }
    let mut target = shop_target();
    target["system"]["erase"] = json!(rules);
    target
}

impl Shop {
    async fn start(targets: Value) -> Self {
        let fixture = WorkerFixture::new(1, &targets).await;
        let mut config = workflow_config(fixture.ledger_relay.port, &targets);
        config["identifiers"] = json!(["customerId", "email", "phone", "shop"]);
        let parsed: Workflow = from_value(config.clone()).unwrap();
        config["derivedLookup"] = json!(DerivedLookup::for_targets(&parsed.targets));
        std::fs::write(&fixture.config_path, config.to_string()).unwrap();
        let shop = fixture.shop_admin().await;
        shop.batch_execute(ROWS_SQL).await.unwrap();
        fixture.start_workers();
        Self {
            workflow: from_value(config).unwrap(),
            staff: Casework {
                ledger: fixture.ledger_client.clone(),
                keyring: fixture.keyring.clone(),
                actor: "legal".to_owned(),
            },
            ledger: fixture.ledger_admin().await,
            shop,
            fixture,
        }
    }

    async fn submit(&self, kind: PrivacyRequestKind, identifiers: Value) -> Uuid {
        let mut submission = TestSubject::new(String::new()).erasure_submission();
        submission.kind = kind;
        submission.identifiers = from_value(identifiers).unwrap();
        submission.options.resolve_at = self.workflow.resolve_target_for(&submission.identifiers);
        let deadline = submission.received_at + SignedDuration::from_hours(24);
        let keyring = &self.staff.keyring;
        let batch = [keyring
            .encrypt_submission(&submission, None, deadline)
            .unwrap()];
        let submitted = self.staff.ledger.submit(&batch, &self.workflow.targets);
        submitted.await.unwrap();
        self.fixture.waker.notify();
        submission.id
    }

    async fn wait_for(&self, sql: &str, expected: &str) {
        wait_until(sql, async || select(&self.ledger, sql).await == expected).await;
    }

    /// Submits a request, and asserts that it awaits a selection with all of its steps parked.
    async fn submit_ambiguous(&self, kind: PrivacyRequestKind, identifiers: Value) -> Uuid {
        let id = self.submit(kind, identifiers).await;
        let accounts = format!("SELECT ledger.pending_selection('{id}') -> 'accounts'");
        self.wait_for(&accounts, "2").await;
        let started = format!(
            "SELECT count(*) FROM ledger.step WHERE request = '{id}' AND state <> 'parked'"
        );
        assert_eq!(select(&self.ledger, &started).await, "1");
        id
    }

    async fn select_account(&self, id: Uuid, position: i32) {
        let positions = [position].into();
        self.staff.select_accounts(id, &positions).await.unwrap();
        self.wait_until_done(id).await;
    }

    async fn wait_until_done(&self, id: Uuid) {
        let pending =
            format!("SELECT count(*) FROM ledger.step WHERE request = '{id}' AND state <> 'done'");
        self.wait_for(&pending, "0").await;
    }

    /// Returns the IDs of the customers, and the number of mails.
    async fn remaining(&self) -> String {
        let sql = "SELECT string_agg(id, '' ORDER BY id) || ' ' || (SELECT count(*) FROM mails) FROM customers";
        select(&self.shop, sql).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identifiers_of_two_people_change_no_target_until_staff_select_one() {
    let rules = shop_by(&[("id", "customerId"), ("email", "email"), ("phone", "phone")]);
    let shop = Shop::start(json!([rules, cache_target(0)])).await;
    let mut redis = shop.fixture.connect_redis().await.unwrap();
    let () = redis.set("profile:2", "Ben").await.unwrap();
    let mistyped = json!({"email": "ana@mail.example", "customerId": "2"});
    let deletion = shop
        .submit_ambiguous(PrivacyRequestKind::Deletion, mistyped)
        .await;
    let two_addresses = json!({"email": "ben@mail.example", "phone": "104"});
    shop.submit_ambiguous(PrivacyRequestKind::Access, two_addresses)
        .await;
    assert_eq!(shop.remaining().await, "1234 8");

    // The account of the submitted ID is the first candidate.
    shop.select_account(deletion, 2).await;
    assert_eq!(shop.remaining().await, "234 6");
    assert!(redis.exists::<_, bool>("profile:2").await.unwrap());

    let shared = json!({"email": "family@mail.example", "customerId": "3"});
    let id = shop
        .submit_ambiguous(PrivacyRequestKind::Deletion, shared)
        .await;
    assert_eq!(shop.remaining().await, "234 6");
    let contradictory = format!("SELECT ledger.pending_selection('{id}') ? 'contradictory'");
    assert_eq!(select(&shop.ledger, &contradictory).await, "false");
    shop.select_account(id, 1).await;
    assert_eq!(shop.remaining().await, "24 6");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn address_that_only_another_table_is_searched_by_must_be_the_accounts() {
    let shop = Shop::start(json!([shop_target()])).await;
    let shared = json!({"email": "family@mail.example", "customerId": "4"});
    let id = shop.submit(PrivacyRequestKind::Deletion, shared).await;
    shop.wait_until_done(id).await;
    let mistyped = json!({"email": "ana@mail.example", "customerId": "2"});
    shop.submit_ambiguous(PrivacyRequestKind::Deletion, mistyped)
        .await;
    assert_eq!(shop.remaining().await, "123 8");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn staff_select_among_accounts_that_rules_find_only_by_their_address() {
    let shop = Shop::start(json!([shop_by(&[("email", "email")])])).await;
    let ana = json!({"email": "ana@mail.example"});
    let id = shop.submit(PrivacyRequestKind::Deletion, ana).await;
    shop.wait_until_done(id).await;
    assert_eq!(shop.remaining().await, "234 6");

    let family = json!({"email": "family@mail.example"});
    let access = shop
        .submit_ambiguous(PrivacyRequestKind::Access, family.clone())
        .await;
    shop.select_account(access, 2).await;
    let exported = format!(
        "SELECT evidence -> 'rows' FROM ledger.step WHERE request = '{access}' AND evidence ? 'rows'"
    );
    assert_eq!(
        select(&shop.ledger, &exported).await,
        r#"{"mails": 0, "orders": 1, "customers": 1}"#
    );

    let deletion = shop
        .submit_ambiguous(PrivacyRequestKind::Deletion, family)
        .await;
    shop.select_account(deletion, 2).await;
    assert_eq!(shop.remaining().await, "23 6");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_from_before_the_lookup_gets_one() {
    let rules = shop_by(&[("id", "customerId"), ("email", "email")]);
    let mut shop = Shop::start(json!([rules])).await;
    // Only the submitter has the outdated workflow.
    shop.workflow.derived_lookup = None;
    let published = "SELECT count(lookup_addresses) FROM ledger.target";
    shop.wait_for(published, "1").await;
    let mistyped = json!({"email": "ana@mail.example", "customerId": "2"});
    let id = shop
        .submit_ambiguous(PrivacyRequestKind::Deletion, mistyped)
        .await;
    assert_eq!(shop.remaining().await, "1234 8");
    shop.select_account(id, 2).await;
    assert_eq!(shop.remaining().await, "234 6");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn id_that_two_accounts_have_neither_erases_nor_exports() {
    let mut target = shop_target();
    target["system"]["erase"] = json!([
        {"table": "customers", "where": {"name": "customerId"}},
        {"table": "orders", "follow": {"customer_id": "customers"}},
        {"table": "mails", "where": {"body": "customerId"}},
    ]);
    let shop = Shop::start(json!([target])).await;
    let sql = "UPDATE customers SET name = CASE WHEN id < '3' THEN 'twice' ELSE id END";
    shop.shop.batch_execute(sql).await.unwrap();
    let twice = json!({"customerId": "twice"});
    let failed = "SELECT count(*) FROM ledger.step WHERE last_failure = 'identifier' AND detail LIKE '%several accounts%'";
    shop.submit(PrivacyRequestKind::Deletion, twice.clone())
        .await;
    shop.wait_for(failed, "1").await;
    shop.submit(PrivacyRequestKind::Access, twice).await;
    shop.wait_for(failed, "2").await;
    assert_eq!(shop.remaining().await, "1234 8");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_keys_are_tried_in_the_spellings_of_the_request_and_the_account() {
    let cache = redis_target("cache", 0, &["mail:{email}"]);
    let shop = Shop::start(json!([shop_by(&[("email", "email")]), cache])).await;
    let account = "INSERT INTO customers (id, email) VALUES ('5', 'Cy@Mail.example')";
    shop.shop.batch_execute(account).await.unwrap();
    let mut redis = shop.fixture.connect_redis().await.unwrap();
    for address in ["Cy@Mail.example", "CY@mail.example", "cy@mail.example"] {
        let () = redis.set(format!("mail:{address}"), "Cy").await.unwrap();
    }
    let typed = json!({"email": "CY@mail.example"});
    let id = shop.submit(PrivacyRequestKind::Deletion, typed).await;
    shop.wait_until_done(id).await;
    let remaining: Vec<String> = redis.keys("mail:*").await.unwrap();
    assert_eq!(remaining, [""; 0]);
}

/// Starts a shop in which `name` is the tenant of the customer number in `phone`.
async fn start_with_tenants() -> Shop {
    let mut target = shop_target();
    target["system"]["erase"] = json!([
        {"table": "customers", "where": {"name": "shop", "phone": "customerId"}},
        {"table": "customers", "where": {"name": "shop", "email": "email"}},
        {"table": "orders", "follow": {"customer_id": "customers"}},
        {"table": "mails", "where": {"address": "email"}},
    ]);
    let shop = Shop::start(json!([target])).await;
    let sql = "UPDATE customers SET name = CASE WHEN id < '3' THEN 'a' ELSE 'b' END, phone = (7 + id::int % 2)::text";
    shop.shop.batch_execute(sql).await.unwrap();
    shop
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_request_whose_values_combine_into_other_keys_neither_erases_nor_exports() {
    let shop = start_with_tenants().await;
    let both = json!({"shop": ["a", "b"], "customerId": ["7", "8"]});
    let failed = "SELECT count(*) FROM ledger.step WHERE last_failure = 'identifier' AND detail LIKE '%for each account%'";
    shop.submit(PrivacyRequestKind::Deletion, both.clone())
        .await;
    shop.wait_for(failed, "1").await;
    shop.submit(PrivacyRequestKind::Access, both).await;
    shop.wait_for(failed, "2").await;
    assert_eq!(shop.remaining().await, "1234 8");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn id_from_the_lookup_is_not_combined_with_a_second_tenant() {
    let mut target = shop_target();
    target["system"]["erase"] = json!([
        {"table": "customers", "where": {"name": "shop", "id": "customerId"}},
        {"table": "customers", "where": {"email": "email"}},
        {"table": "orders", "follow": {"customer_id": "customers"}},
        {"table": "mails", "where": {"address": "shop", "body": "customerId"}},
    ]);
    let shop = Shop::start(json!([target])).await;
    // Customer 1 of shop b is another person.
    let sql = "UPDATE customers SET name = 'a'; INSERT INTO mails (address, body) VALUES ('a', '1'), ('b', '1')";
    shop.shop.batch_execute(sql).await.unwrap();
    let ana = json!({"shop": ["a", "b"], "email": "ana@mail.example"});
    shop.submit(PrivacyRequestKind::Deletion, ana).await;
    let attempted = "SELECT EXISTS (SELECT FROM ledger.step WHERE failures > 0 UNION ALL SELECT FROM ledger.closed)::text";
    shop.wait_for(attempted, "true").await;
    let failure = "SELECT coalesce(max(last_failure), 'none') FROM ledger.step";
    let mails = "SELECT string_agg(address, '' ORDER BY address) FROM mails WHERE body = '1'";
    let result = [
        select(&shop.ledger, failure).await,
        select(&shop.shop, mails).await,
    ];
    assert_eq!(result, ["identifier", "ab"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn id_without_an_account_is_marked_and_never_reported_as_no_data() {
    let rules = shop_by(&[("id", "customerId"), ("email", "email")]);
    let shop = Shop::start(json!([rules])).await;
    let mistyped = json!({"email": "ana@mail.example", "customerId": "999"});
    let id = shop
        .submit_ambiguous(PrivacyRequestKind::Deletion, mistyped)
        .await;
    let files = shop.staff.read_case_files(&[id]).await.unwrap();
    let details = json!(files[&id].candidate_details);
    assert!(details[0]["warning"].is_string(), "{details}");
    assert_eq!(details[1], json!({}));

    shop.select_account(id, 1).await;
    let close = format!("SELECT ledger.close_requests('{{{id}}}', 'nobody-found')");
    shop.ledger.batch_execute(&close).await.unwrap();
    let view = select(&shop.ledger, &format!("SELECT gateway.view('{id}')")).await;
    let view: RequestView = serde_json::from_str(&view).unwrap();
    assert_eq!(view.outcome().conclusion, Conclusion::NotAttributable);
    assert_eq!(shop.remaining().await, "1234 8");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn part_of_a_composite_key_does_not_make_a_request_another_persons() {
    let mut target = shop_target();
    target["system"]["erase"] = json!([
        {"table": "customers", "where": {"name": "shop", "id": "customerId"}},
        {"table": "orders", "follow": {"customer_id": "customers"}},
        {"table": "mails", "where": {"body": "customerId", "address": "shop"}},
    ]);
    let shop = Shop::start(json!([target])).await;
    shop.shop
        .batch_execute("UPDATE customers SET name = 'a'")
        .await
        .unwrap();
    shop.staff.keyring.configure(&shop.workflow);
    let customer = |id: &str| json!({"shop": "a", "customerId": id});
    let access = shop.submit(PrivacyRequestKind::Access, customer("1")).await;
    shop.wait_until_done(access).await;
    let mut deletions = Vec::new();
    for (id, stays_in_export) in [("1", "true"), ("2", "false")] {
        let deletion = shop
            .submit(PrivacyRequestKind::Deletion, customer(id))
            .await;
        let closed = format!(
            "SELECT steps @? '$[*].evidence.staysInExport' FROM ledger.closed WHERE id = '{deletion}'"
        );
        shop.wait_for(&closed, stays_in_export).await;
        deletions.push(deletion);
    }

    let hold = HoldPlacement {
        identifiers: from_value(customer("2")).unwrap(),
        basis: "regulatory",
        reference: "R-5".to_owned(),
        ..HoldPlacement::default()
    };
    shop.staff.place_hold(&hold, &shop.workflow).await.unwrap();
    let listed = "SELECT string_agg(e ->> 'request', ' ') FROM ledger.legal_hold h, jsonb_array_elements(ledger.covered_erasures(h)) e";
    assert_eq!(select(&shop.ledger, listed).await, deletions[1].to_string());
}
