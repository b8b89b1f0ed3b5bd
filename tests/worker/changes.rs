//! Tests changes to a workflow's targets, rules and keys while requests are open.

use std::collections::BTreeMap;
use std::time::Duration;

use domicile::ledger::model::{FinalOutcome, RequestState};
use domicile::ledger::{RequestAction, ActionOutcome, RequestView, StepState};
use jiff::Timestamp;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::bed::{Bed, REGION, cache, redis_target, shop, workflow};
use crate::people::{Person, file, people, plant, targets};
use crate::servers::until;
use crate::{ALONE, drained, only};

impl Bed {
    /// Atomically replaces the workflow configuration with the given revision.
    fn revise(&self, revision: i64, targets: &Value, keys_lost_at: Option<Timestamp>) {
        let mut workflow = workflow(self.to_ledger.port, targets);
        workflow["revision"] = revision.into();
        workflow["keysLostAt"] = json!(keys_lost_at);
        let new = self.config.with_extension("new");
        std::fs::write(&new, workflow.to_string()).unwrap();
        std::fs::rename(&new, &self.config).unwrap();
    }

    async fn view(&self, id: Uuid) -> RequestView {
        self.filer.get_request(id).await.unwrap().unwrap()
    }

    /// Waits until the requests have ended and returns the first one.
    async fn ended(&self, asked: &BTreeMap<Uuid, Person>) -> RequestView {
        drained(self, asked).await;
        self.view(only(asked)).await
    }
}

fn outcome<'a>(view: &'a RequestView, target: &str) -> &'a Option<FinalOutcome> {
    let step = view.steps.iter().find(|step| step.target == target);
    &step.unwrap().outcome
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_requests_follow_the_workflow_and_say_why_they_wait() {
    let _alone = ALONE.read().await;
    let wrong = json!({"name": "shop", "regions": [REGION], "system": {"type": "PostgreSQL", "erase": [
        {"table": "clients", "where": {"id": "customerId"}}]}});
    // The connector cannot be initialized, because the key pattern has an unclosed placeholder.
    let old = redis_target("old", 0, &["old:{customerId"]);
    let first = json!([wrong, old]);
    let bed = Bed::new(1, &first).await;
    bed.revise(1, &first, None);
    let (asks, _) = people("follow", 1);
    let (db, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&db, &mut redis, &asks[..1]).await;
    bed.start();

    // The step's detail names the missing table.
    let asked = file(&bed, &targets(&first), &asks[..1]).await;
    let id = only(&asked);
    until("both steps report why they are blocked", async || {
        let view = bed.view(id).await;
        let why = |target: &str| {
            let step = view.steps.iter().find(|step| step.target == target);
            let step = step.unwrap();
            let held_up = step.target_failure.as_ref().map(|h| h.detail.clone());
            held_up.or(step.detail.clone()).unwrap_or_default()
        };
        why("shop").contains("clients") && why("old").contains("failed to initialize the connector")
    })
    .await;

    // Correct the table name, remove the old cache and add a new one.
    let second = json!([shop(), cache(0)]);
    bed.revise(2, &second, None);
    until(
        "the corrected target is done and the removed one is marked retired",
        async || {
            let view = bed.view(id).await;
            outcome(&view, "shop").is_some() && view.steps.iter().any(|step| step.retired)
        },
    )
    .await;
    let view = bed.view(id).await;
    assert_eq!(view.state, RequestState::Open);
    let left: Vec<_> = view.steps.iter().filter(|s| s.retired).collect();
    assert_eq!((left.len(), left[0].target.as_str()), (1, "old"));
    assert_ne!(left[0].state, StepState::Done);
    let retired = bed.filer.retire_target("old", "switched-off", "desk").await;
    assert_eq!(retired, Ok(Some(1)));
    let view = bed.ended(&asked).await;
    assert_eq!(view.state, RequestState::Closed);
    assert_eq!(outcome(&view, "old"), &Some(FinalOutcome::Retired));
    assert!(
        outcome(&view, "cache").is_some(),
        "the added target must have a step"
    );
    let held = crate::checker::held(&db, &mut redis, &asks[0]).await;
    assert_eq!(held, (0, 0));

    // After the API server is restored from a backup, the ledger can hold a newer revision than any
    // worker. That revision must eventually be replaced.
    let ledger = bed.ledger_admin().await;
    let later = "UPDATE ledger.revision SET revision = 9, said_at = now() - interval '6 minutes'";
    ledger.execute(later, &[]).await.unwrap();
    until("the worker has recorded its own revision again", async || {
        let sql = "SELECT revision FROM ledger.revision";
        ledger.query_one(sql, &[]).await.unwrap().get::<_, i64>(0) == 2
    })
    .await;
}

/// A table that no rule covers references the subject and blocks the erasure. The table is dropped
/// while the step's next retry is an hour away.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_somebody_mends_is_tried_again_at_once() {
    let _alone = ALONE.read().await;
    let wanted = json!([shop()]);
    let bed = Bed::new(1, &wanted).await;
    bed.revise(1, &wanted, None);
    let (asks, _) = people("mend", 1);
    let (db, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&db, &mut redis, &asks[..1]).await;
    db.batch_execute(
        "CREATE TABLE loans (customer text REFERENCES customers); INSERT INTO loans SELECT id FROM customers",
    )
    .await
    .unwrap();
    bed.start();
    let asked = file(&bed, &targets(&wanted), &asks[..1]).await;
    let id = only(&asked);
    until("the step names the blocking table", async || {
        let view = bed.view(id).await;
        let detail = view.steps[0].detail.as_deref();
        detail.is_some_and(|words| words.contains("loans"))
    })
    .await;
    let ledger = bed.ledger_admin().await;
    until(
        "the target's findings also name the table",
        async || {
            let sql = "SELECT findings::text FROM ledger.finding WHERE target = 'shop'";
            let rows = ledger.query(sql, &[]).await.unwrap();
            rows.iter()
                .any(|row| row.get::<_, String>(0).contains("loans"))
        },
    )
    .await;
    until("the retry is postponed, as after many failures", async || {
        let sql =
            "UPDATE ledger.step SET due_at = now() + interval '1 hour' WHERE state = 'waiting'";
        ledger.execute(sql, &[]).await.unwrap() == 1
    })
    .await;
    db.batch_execute("DROP TABLE loans").await.unwrap();
    assert_eq!(bed.ended(&asked).await.state, RequestState::Closed);
}

/// The Secret with the workflow's keys is lost permanently, and an administrator confirms the loss
/// in order to continue with new keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_nobody_can_read_end_by_a_persons_word() {
    let _alone = ALONE.read().await;
    let wanted = json!([cache(0)]);
    let bed = Bed::new(1, &wanted).await;
    let (asks, _) = people("lost", 1);
    let asked = file(&bed, &targets(&wanted), &asks[..1]).await;
    for key in std::fs::read_dir(bed.dir.path().join("keys")).unwrap() {
        std::fs::write(key.unwrap().path(), rand::random::<[u8; 32]>()).unwrap();
    }
    bed.start();
    let id = only(&asked);
    until("the step reports unreadable identifiers", async || {
        let view = bed.view(id).await;
        let detail = view.steps[0].detail.as_deref();
        detail.is_some_and(|words| words.contains("failed to read the request's identifiers"))
    })
    .await;
    // The key may still be recovered, so the request cannot be superseded by a new one yet.
    let superseded = bed.filer.apply_action(id, "desk", &RequestAction::Supersede).await;
    assert_eq!(superseded, Ok(ActionOutcome::TooLate));
    assert_eq!(bed.view(id).await.state, RequestState::Open);
    let lost = Timestamp::now() + Duration::from_secs(1);
    bed.revise(2, &wanted, Some(lost));
    assert_eq!(bed.ended(&asked).await.state, RequestState::Unreadable);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_keeps_only_the_contact_address_in_a_workflow_with_a_desk() {
    let _alone = ALONE.read().await;
    let wanted = json!([cache(0)]);
    let bed = Bed::new(1, &wanted).await;
    let mut config = workflow(bed.to_ledger.port, &wanted);
    config["revision"] = 1.into();
    config["hasDesk"] = true.into();
    std::fs::write(&bed.config, config.to_string()).unwrap();
    let (subjects, _) = people("contact", 1);
    let requests = file(&bed, &targets(&wanted), &subjects[..1]).await;
    bed.start();
    let id = bed.ended(&requests).await.id;
    // A restart avoids waiting for the next poll.
    bed.workers[0].process.kill();
    bed.workers[0].process.start();
    let ledger = bed.ledger_admin().await;
    until("the contact address is re-encrypted", async || {
        let sql = "SELECT epoch, wrapped_key, sealed FROM ledger.contact";
        let row = ledger.query_one(sql, &[]).await.unwrap();
        let stored = bed.keyring.decrypt_identifiers(id, row.get(0), row.get(1), row.get(2));
        stored.unwrap().iter().eq([("email", &*subjects[0].email)])
    })
    .await;
    assert!(!bed.workers[0].logged().contains(&subjects[0].email));
}

/// The first subject has no data in any target. While the second subject's request is open, a
/// forgotten table with their data is added to the rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_ends_as_nobody_found_and_a_table_listed_late_is_read() {
    let _alone = ALONE.read().await;
    let all = json!([shop(), cache(0)]);
    let bed = Bed::new(1, &all).await;
    bed.revise(1, &all, None);
    let (asks, _) = people("stranger", 2);
    let (db, mut redis) = (bed.shop_admin().await, bed.redis().await.unwrap());
    plant(&db, &mut redis, &asks[1..2]).await;
    bed.start();
    let asked = file(&bed, &targets(&all), &asks[..1]).await;
    let view = bed.ended(&asked).await;
    assert_eq!(view.state, RequestState::NobodyFound);
    for step in &view.steps {
        assert_eq!(step.evidence.as_ref().unwrap().found(), Some(false));
    }
    assert_eq!(bed.view(only(&asked)).await.decision, None);

    // Add a table to the shop's rules after its step is done, while the cache's settle time keeps
    // the request open.
    db.batch_execute(
        "CREATE TABLE parcel (id text PRIMARY KEY); GRANT SELECT, DELETE ON parcel TO PUBLIC",
    )
    .await
    .unwrap();
    let person = &asks[1];
    db.execute("INSERT INTO parcel VALUES ($1)", &[&person.id])
        .await
        .unwrap();
    let slow = json!([shop(), cache(5)]);
    bed.revise(2, &slow, None);
    let ledger = bed.ledger_admin().await;
    until("the worker has loaded the settle time", async || {
        let sql = "SELECT revision FROM ledger.revision";
        let row = ledger.query_one(sql, &[]).await.unwrap();
        row.get::<_, i64>(0) == 2
    })
    .await;
    let asked = file(&bed, &targets(&slow), &asks[1..2]).await;
    until("the shop's step is done", async || {
        outcome(&bed.view(only(&asked)).await, "shop").is_some()
    })
    .await;
    let mut wider = slow.clone();
    let rules = wider[0]["system"]["erase"].as_array_mut().unwrap();
    rules.push(json!({"table": "parcel", "where": {"id": "customerId"}}));
    bed.revise(3, &wider, None);
    assert_eq!(bed.ended(&asked).await.state, RequestState::Closed);
    let left = db.query("SELECT FROM parcel", &[]).await.unwrap();
    assert!(left.is_empty(), "the request is closed, but a row remains");
}
