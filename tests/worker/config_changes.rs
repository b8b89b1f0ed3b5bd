//! Tests changes to a workflow's targets, rules and keys while requests are open.

use std::collections::BTreeMap;
use std::time::Duration;

use domicile::ledger::ActionOutcome;
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{FinalOutcome, RequestState};
use domicile::requests::view::{RequestView, StepState};
use domicile::requests::workflow_file::TargetLocation;
use jiff::Timestamp;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::checker::{count_open_requests, count_subject_data};
use crate::fixture::{
    REGION, WorkerFixture, cache_target, redis_target, shop_target, workflow_config,
};
use crate::servers::wait_until;
use crate::subjects::{TestSubject, generate_subjects, parse_targets, seed_data, submit_to_ledger};
use crate::{first_request_id, wait_for_requests_to_end};

impl WorkerFixture {
    /// Atomically replaces the workflow configuration with the given revision.
    pub fn write_revision(&self, revision: i64, targets: &Value, keys_lost_at: Option<Timestamp>) {
        let mut workflow = workflow_config(self.ledger_relay.port, targets);
        workflow["revision"] = revision.into();
        workflow["keysLostAt"] = json!(keys_lost_at);
        let temp_path = self.config_path.with_extension("new");
        std::fs::write(&temp_path, workflow.to_string()).unwrap();
        std::fs::rename(&temp_path, &self.config_path).unwrap();
    }

    async fn read_request(&self, id: Uuid) -> RequestView {
        self.ledger_client.get_request(id).await.unwrap().unwrap()
    }

    /// Waits until the requests have ended and returns the first one.
    async fn wait_for_end(&self, requests: &BTreeMap<Uuid, TestSubject>) -> RequestView {
        wait_for_requests_to_end(self, requests).await;
        self.read_request(first_request_id(requests)).await
    }
}

/// Gives the ledger a newer revision than any worker has, as after the API server is restored from
/// a backup. That revision must eventually be replaced.
async fn store_abandoned_revision(fixture: &WorkerFixture) {
    let sql = "UPDATE ledger.revision SET revision = 9, reported_at = now() - interval '6 minutes'";
    let ledger = fixture.ledger_admin().await;
    assert_eq!(ledger.execute(sql, &[]).await.unwrap(), 1);
}

async fn wait_for_ledger_revision(fixture: &WorkerFixture, revision: i64) {
    let ledger = fixture.ledger_admin().await;
    wait_until(&format!("the ledger has revision {revision}"), async || {
        let sql = "SELECT revision FROM ledger.revision";
        let row = ledger.query_opt(sql, &[]).await.unwrap();
        row.is_some_and(|row| row.get::<_, i64>(0) == revision)
    })
    .await;
}

fn step_outcome<'a>(view: &'a RequestView, target: &str) -> &'a Option<FinalOutcome> {
    let step = view.steps.iter().find(|step| step.target == target);
    &step.unwrap().outcome
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_requests_follow_workflow_changes_and_report_blockers() {
    let misconfigured_shop = json!({"name": "shop", "regions": [REGION], "system": {"type": "PostgreSQL", "erase": [
        {"table": "clients", "where": {"id": "customerId"}}]}});
    // The connector cannot be initialized, because the key pattern has an unclosed placeholder.
    let broken_cache = redis_target("old", 0, &["old:{customerId"]);
    let initial_targets = json!([misconfigured_shop, broken_cache]);
    let fixture = WorkerFixture::new(1, &initial_targets).await;
    fixture.write_revision(1, &initial_targets, None);
    let (subjects, _) = generate_subjects("follow", 1);
    let (db, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&db, &mut redis, &subjects[..1]).await;
    fixture.start_workers();

    // The step's detail names the missing table.
    let requests =
        submit_to_ledger(&fixture, &parse_targets(&initial_targets), &subjects[..1]).await;
    let id = first_request_id(&requests);
    wait_until("both steps report why they are blocked", async || {
        let view = fixture.read_request(id).await;
        let blocker_detail = |target: &str| {
            let step = view.steps.iter().find(|step| step.target == target);
            let step = step.unwrap();
            let blocker = step.target_failure.as_ref().map(|h| h.detail.clone());
            blocker.or(step.detail.clone()).unwrap_or_default()
        };
        blocker_detail("shop").contains("clients")
            && blocker_detail("old").contains("failed to initialize the connector")
    })
    .await;

    // Correct the table name, remove the old cache and add a new one.
    let corrected_targets = json!([shop_target(), cache_target(0)]);
    fixture.write_revision(2, &corrected_targets, None);
    wait_until(
        "the corrected target is done and the removed one is marked retired",
        async || {
            let view = fixture.read_request(id).await;
            step_outcome(&view, "shop").is_some() && view.steps.iter().any(|step| step.retired)
        },
    )
    .await;
    let view = fixture.read_request(id).await;
    assert_eq!(view.state, RequestState::Open);
    let retired_steps: Vec<_> = view.steps.iter().filter(|s| s.retired).collect();
    assert_eq!(
        (retired_steps.len(), retired_steps[0].target.as_str()),
        (1, "old")
    );
    assert_ne!(retired_steps[0].state, StepState::Done);
    let retired = fixture
        .ledger_client
        .retire_target("old", "switched-off", "desk")
        .await;
    assert_eq!(retired, Ok(Some(1)));
    let view = fixture.wait_for_end(&requests).await;
    assert_eq!(view.state, RequestState::Closed);
    assert_eq!(step_outcome(&view, "old"), &Some(FinalOutcome::Retired));
    assert!(
        step_outcome(&view, "cache").is_some(),
        "the added target must have a step"
    );
    let remaining = count_subject_data(&db, &mut redis, &subjects[0]).await;
    assert_eq!(remaining, (0, 0));

    // A worker publishes its revision when it starts, so a restart avoids the periodic wait.
    store_abandoned_revision(&fixture).await;
    fixture.workers[0].process.kill();
    fixture.start_workers();
    wait_for_ledger_revision(&fixture, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasures_wait_until_the_operator_has_compared_a_changed_url() {
    let targets = json!([shop_target(), cache_target(0)]);
    let fixture = WorkerFixture::new(1, &targets).await;
    let mounted = |target: &str| {
        let file = fixture.dir.path().join(format!("targets-a/{target}/url"));
        std::fs::read_to_string(file).unwrap()
    };
    let write_compared = |shop: &str, cache: &str| {
        let [shop, cache] = [shop, cache].map(TargetLocation::from_url);
        let mut config = workflow_config(fixture.ledger_relay.port, &targets);
        config["sharing"] = json!({"comparedUrls": {"shop": shop, "cache": cache}});
        let temp_path = fixture.config_path.with_extension("new");
        std::fs::write(&temp_path, config.to_string()).unwrap();
        std::fs::rename(&temp_path, &fixture.config_path).unwrap();
    };
    // The operator has read another database for the shop, and no Secret for the cache.
    write_compared(&mounted("shop").replace("/shop", "/former"), "");
    let (subjects, _) = generate_subjects("moved", 1);
    let (db, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&db, &mut redis, &subjects[..1]).await;
    let seeded = count_subject_data(&db, &mut redis, &subjects[0]).await;
    fixture.start_workers();
    let requests = submit_to_ledger(&fixture, &parse_targets(&targets), &subjects[..1]).await;
    let ledger = fixture.ledger_admin().await;
    wait_until("both targets report the changed URL", async || {
        let sql = "SELECT DISTINCT target FROM ledger.queue WHERE detail LIKE '%URL has changed%'";
        ledger.query(sql, &[]).await.unwrap().len() == 2
    })
    .await;
    let remaining = count_subject_data(&db, &mut redis, &subjects[0]).await;
    assert_eq!(remaining, seeded);

    let [shop, cache] = ["shop", "cache"].map(|name| mounted(name).replace("secret", "former"));
    write_compared(&shop, &cache);
    let view = fixture.wait_for_end(&requests).await;
    assert_eq!(view.state, RequestState::Closed);
    let remaining = count_subject_data(&db, &mut redis, &subjects[0]).await;
    assert_eq!(remaining, (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a worker publishes its revision again only every 30 seconds"]
async fn running_worker_replaces_abandoned_revision() {
    let target_specs = json!([cache_target(0)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    fixture.start_workers();
    wait_for_ledger_revision(&fixture, 1).await;
    store_abandoned_revision(&fixture).await;
    wait_for_ledger_revision(&fixture, 1).await;
}

/// A table that no rule covers references the subject and blocks the erasure. The table is dropped
/// while the step's next retry is an hour away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_step_immediately_after_schema_is_fixed() {
    let target_specs = json!([shop_target()]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    fixture.write_revision(1, &target_specs, None);
    let (subjects, _) = generate_subjects("fix", 1);
    let (db, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&db, &mut redis, &subjects[..1]).await;
    db.batch_execute(
        "CREATE TABLE loans (customer text REFERENCES customers); INSERT INTO loans SELECT id FROM customers",
    )
    .await
    .unwrap();
    fixture.start_workers();
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects[..1]).await;
    let id = first_request_id(&requests);
    wait_until("the step names the blocking table", async || {
        let view = fixture.read_request(id).await;
        let detail = view.steps[0].detail.as_deref();
        detail.is_some_and(|message| message.contains("loans"))
    })
    .await;
    let ledger = fixture.ledger_admin().await;
    wait_until("the target's findings also name the table", async || {
        let sql = "SELECT findings::text FROM ledger.finding WHERE target = 'shop'";
        let rows = ledger.query(sql, &[]).await.unwrap();
        rows.iter()
            .any(|row| row.get::<_, String>(0).contains("loans"))
    })
    .await;
    wait_until(
        "the retry is postponed, as after many failures",
        async || {
            let sql =
                "UPDATE ledger.step SET due_at = now() + interval '1 hour' WHERE state = 'waiting'";
            ledger.execute(sql, &[]).await.unwrap() == 1
        },
    )
    .await;
    db.batch_execute("DROP TABLE loans").await.unwrap();
    assert_eq!(
        fixture.wait_for_end(&requests).await.state,
        RequestState::Closed
    );
}

/// The Secret with the workflow's keys is lost permanently, and an administrator confirms the loss
/// in order to continue with new keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ends_unreadable_requests_only_after_key_loss_is_confirmed() {
    let target_specs = json!([cache_target(0)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    let (subjects, _) = generate_subjects("lost", 1);
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects[..1]).await;
    for key in std::fs::read_dir(fixture.dir.path().join("keys")).unwrap() {
        std::fs::write(key.unwrap().path(), rand::random::<[u8; 32]>()).unwrap();
    }
    fixture.start_workers();
    let id = first_request_id(&requests);
    wait_until("the step reports unreadable identifiers", async || {
        let view = fixture.read_request(id).await;
        let detail = view.steps[0].detail.as_deref();
        detail.is_some_and(|message| message.contains("failed to read the request's identifiers"))
    })
    .await;
    // The key may still be recovered, so the request cannot be superseded by a new one yet.
    let superseded = fixture
        .ledger_client
        .apply_action(id, "desk", &RequestAction::Supersede { replacement: None })
        .await;
    assert_eq!(superseded, Ok(ActionOutcome::TooLate));
    assert_eq!(fixture.read_request(id).await.state, RequestState::Open);
    let keys_lost_at = Timestamp::now() + Duration::from_secs(1);
    fixture.write_revision(2, &target_specs, Some(keys_lost_at));
    assert_eq!(
        fixture.wait_for_end(&requests).await.state,
        RequestState::Unreadable
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keeps_only_contact_address_when_workflow_has_desk() {
    let target_specs = json!([cache_target(0)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    let mut config = workflow_config(fixture.ledger_relay.port, &target_specs);
    config["revision"] = 1.into();
    config["hasDesk"] = true.into();
    std::fs::write(&fixture.config_path, config.to_string()).unwrap();
    let (subjects, _) = generate_subjects("contact", 1);
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects[..1]).await;
    fixture.start_workers();
    let id = fixture.wait_for_end(&requests).await.id;
    // A restart avoids waiting for the next poll.
    fixture.workers[0].process.kill();
    fixture.workers[0].process.start();
    let ledger = fixture.ledger_admin().await;
    wait_until("the contact address is re-encrypted", async || {
        let sql = "SELECT epoch, wrapped_key, ciphertext FROM ledger.contact";
        let row = ledger.query_one(sql, &[]).await.unwrap();
        let stored = fixture
            .keyring
            .decrypt_identifiers(id, row.get(0), row.get(1), row.get(2));
        stored.unwrap().iter().eq([("email", &*subjects[0].email)])
    })
    .await;
    assert!(!fixture.workers[0].logs().contains(&subjects[0].email));
}

/// The first subject has no data in any target. While the second subject's request is open, a
/// forgotten table with their data is added to the rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ends_unknown_subject_as_no_match_and_erases_table_added_late() {
    let target_specs = json!([shop_target(), cache_target(0)]);
    let fixture = WorkerFixture::new(1, &target_specs).await;
    fixture.write_revision(1, &target_specs, None);
    let (subjects, _) = generate_subjects("unknown", 2);
    let (db, mut redis) = (
        fixture.shop_admin().await,
        fixture.connect_redis().await.unwrap(),
    );
    seed_data(&db, &mut redis, &subjects[1..2]).await;
    fixture.start_workers();
    let requests = submit_to_ledger(&fixture, &parse_targets(&target_specs), &subjects[..1]).await;
    let view = fixture.wait_for_end(&requests).await;
    assert_eq!(view.state, RequestState::NobodyFound);
    for step in &view.steps {
        assert_eq!(step.evidence.as_ref().unwrap().found(), Some(false));
    }
    assert_eq!(
        fixture
            .read_request(first_request_id(&requests))
            .await
            .decision,
        None
    );

    // Add a table to the shop's rules after its step is done, while the cache's settle time keeps
    // the request open.
    db.batch_execute(
        "CREATE TABLE parcel (id text PRIMARY KEY); GRANT SELECT, DELETE ON parcel TO PUBLIC",
    )
    .await
    .unwrap();
    let subject = &subjects[1];
    db.execute("INSERT INTO parcel VALUES ($1)", &[&subject.id])
        .await
        .unwrap();
    let settling_targets = json!([shop_target(), cache_target(3_600)]);
    fixture.write_revision(2, &settling_targets, None);
    wait_for_ledger_revision(&fixture, 2).await;
    let requests =
        submit_to_ledger(&fixture, &parse_targets(&settling_targets), &subjects[1..2]).await;
    wait_until("the shop's step is done", async || {
        step_outcome(
            &fixture.read_request(first_request_id(&requests)).await,
            "shop",
        )
        .is_some()
    })
    .await;
    let mut extended_targets = json!([shop_target(), cache_target(1)]);
    let rules = extended_targets[0]["system"]["erase"]
        .as_array_mut()
        .unwrap();
    rules.push(json!({"table": "parcel", "where": {"id": "customerId"}}));
    fixture.write_revision(3, &extended_targets, None);
    wait_for_ledger_revision(&fixture, 3).await;
    let (ledger, id) = (fixture.ledger_admin().await, first_request_id(&requests));
    wait_until(
        "the request ends once the settle time is skipped",
        async || {
            let sql =
                "UPDATE ledger.step SET due_at = now() WHERE state = 'waiting' AND due_at > now()";
            ledger.execute(sql, &[]).await.unwrap();
            count_open_requests(&ledger, &[id]).await.unwrap() == 0
        },
    )
    .await;
    assert_eq!(fixture.read_request(id).await.state, RequestState::Closed);
    let remaining = db.query("SELECT FROM parcel", &[]).await.unwrap();
    assert!(
        remaining.is_empty(),
        "the request is closed, but a row remains"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_reports_the_server_of_a_sql_target() {
    let fixture = WorkerFixture::new(1, &json!([shop_target()])).await;
    fixture.start_workers();
    let (ledger, shop) = (fixture.ledger_admin().await, fixture.shop_admin().await);
    let sql = "SELECT encode(sha256((system_identifier || '/shop')::bytea), 'hex') FROM pg_control_system()";
    let expected: String = shop.query_one(sql, &[]).await.unwrap().get(0);
    wait_until("the operator can read the server's hash", async || {
        let sql = "SELECT WHERE observer.omissions() #>> '{servers,shop}' = $1";
        ledger.query(sql, &[&expected]).await.unwrap().len() == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_reports_changes_of_residue_days() {
    let fixture = WorkerFixture::new(1, &json!([shop_target()])).await;
    fixture.start_workers();
    let ledger = fixture.ledger_admin().await;
    for (revision, days) in [(2, Some(7)), (3, Some(30)), (4, None)] {
        let mut shop = shop_target();
        shop["residueDays"] = json!(days);
        fixture.write_revision(revision, &json!([shop]), None);
        wait_until(&format!("the ledger has the period {days:?}"), async || {
            let sql = "SELECT (extract(epoch FROM period) / 86400)::integer FROM ledger.residue_check WHERE place = 'declared'";
            let row = ledger.query_opt(sql, &[]).await.unwrap();
            row.is_some_and(|row| row.get::<_, Option<i32>>(0) == days)
        })
        .await;
    }
}
