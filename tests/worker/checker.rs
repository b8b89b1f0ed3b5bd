//! Checks the invariants of erasure by reading the targets and the ledger directly. Shares no code
//! with the worker.
//!
//! The checker installs triggers and its own schema in both databases, which record every step
//! transition and every deletion of a customer or an order, with the actor and the time. It does
//! not rely on what the worker or the ledger's functions report.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use tokio_postgres::Client;
use uuid::Uuid;

use domicile::api::names::rights::database;

use crate::fixture::{WORKFLOW, WorkerFixture};
use crate::subjects::TestSubject;

/// Records every update of a step, from any connection.
const STEP_HISTORY_SQL: &str = "
    CREATE SCHEMA checker;
    CREATE TABLE checker.history (n bigint GENERATED ALWAYS AS IDENTITY, at timestamptz, caller text,
        request uuid, queue integer, old_state text, state text, old_worker text, worker text,
        old_lease uuid, lease uuid, old_due timestamptz, due timestamptz);
    CREATE FUNCTION checker.write() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
        INSERT INTO checker.history (at, caller, request, queue, old_state, state, old_worker, worker, old_lease, lease,
                                     old_due, due)
        VALUES (clock_timestamp(), current_setting('application_name'), NEW.request, NEW.queue, OLD.state, NEW.state,
                OLD.worker, NEW.worker, OLD.lease, NEW.lease, OLD.due_at, NEW.due_at);
        RETURN NULL;
    END $$;
    CREATE TRIGGER checker AFTER UPDATE ON ledger.step FOR EACH ROW EXECUTE FUNCTION checker.write();";

/// Records every deleted customer and order, with the time at which its statement reached the
/// server and the role that sent it.
const DELETION_LOG_SQL: &str = "
    CREATE SCHEMA checker;
    CREATE TABLE checker.effects (at timestamptz, who text, id text);
    CREATE FUNCTION checker.write() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
        INSERT INTO checker.effects VALUES (statement_timestamp(), session_user, to_jsonb(OLD) ->> TG_ARGV[0]);
        RETURN OLD;
    END $$;
    CREATE TRIGGER checker BEFORE DELETE ON customers FOR EACH ROW EXECUTE FUNCTION checker.write('id');
    CREATE TRIGGER checker BEFORE DELETE ON orders FOR EACH ROW EXECUTE FUNCTION checker.write('customer_id');";

pub async fn install(fixture: &WorkerFixture) {
    fixture
        .ledger_admin()
        .await
        .batch_execute(STEP_HISTORY_SQL)
        .await
        .unwrap();
    fixture
        .shop_admin()
        .await
        .batch_execute(DELETION_LOG_SQL)
        .await
        .unwrap();
}

/// Returns the number of rows and the number of Redis keys that the targets hold for a subject.
pub async fn count_subject_data(
    shop: &Client,
    redis: &mut redis::aio::MultiplexedConnection,
    subject: &TestSubject,
) -> (i64, i64) {
    let rows: i64 = shop
        .query_one(
            "SELECT (SELECT count(*) FROM customers WHERE id = $1) + (SELECT count(*) FROM orders WHERE customer_id = $1)
                  + (SELECT count(*) FROM mails WHERE address = $2)",
            &[&subject.id, &subject.email],
        )
        .await
        .unwrap()
        .get(0);
    let keys: i64 = redis::cmd("EXISTS")
        .arg(subject.redis_keys())
        .query_async(redis)
        .await
        .unwrap();
    (rows, keys)
}

/// Returns how many of the requests are still open.
pub async fn count_open_requests(
    ledger: &Client,
    ids: &[Uuid],
) -> Result<i64, tokio_postgres::Error> {
    let row = ledger
        .query_one(
            "SELECT count(*) FROM ledger.request WHERE id = ANY ($1)",
            &[&ids],
        )
        .await?;
    Ok(row.get(0))
}

/// Asserts all invariants for the acknowledged `requests`, after they have ended. `bystanders` are
/// subjects who submitted no request.
pub async fn assert_invariants(
    fixture: &WorkerFixture,
    requests: &BTreeMap<Uuid, TestSubject>,
    bystanders: &[TestSubject],
) {
    assert_erasures_complete(fixture, requests, bystanders).await;
    assert_no_identifier_leaks(fixture, requests).await;
}

/// Like [`assert_invariants`], but does not search for leaked identifiers.
pub async fn assert_erasures_complete(
    fixture: &WorkerFixture,
    requests: &BTreeMap<Uuid, TestSubject>,
    bystanders: &[TestSubject],
) {
    let (ledger, shop) = (fixture.ledger_admin().await, fixture.shop_admin().await);
    let mut redis = fixture.connect_redis().await.unwrap();
    let ids: Vec<Uuid> = requests.keys().copied().collect();
    let text = |row: &tokio_postgres::Row, i: usize| row.get::<_, Option<String>>(i);

    // No acknowledged request is lost, and the open row with its key and ciphertext is deleted.
    let closed_rows = ledger
        .query(
            "SELECT id, state, steps::text FROM ledger.closed WHERE id = ANY ($1)",
            &[&ids],
        )
        .await
        .unwrap();
    let closed_ids: BTreeSet<Uuid> = closed_rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(
        closed_ids.len(),
        requests.len(),
        "requests were lost, or are still open"
    );
    assert_eq!(count_open_requests(&ledger, &ids).await.unwrap(), 0);
    let remaining_steps: i64 = ledger
        .query_one(
            "SELECT count(*) FROM ledger.step WHERE request = ANY ($1)",
            &[&ids],
        )
        .await
        .unwrap()
        .get(0);
    assert_eq!(remaining_steps, 0);

    // Every request was closed with evidence, and the data is really gone.
    for row in &closed_rows {
        let id: Uuid = row.get(0);
        assert_eq!(text(row, 1).as_deref(), Some("closed"));
        let steps: Vec<serde_json::Value> = serde_json::from_str(&text(row, 2).unwrap()).unwrap();
        let targets: BTreeSet<&str> = steps.iter().filter_map(|s| s["target"].as_str()).collect();
        assert_eq!(targets, BTreeSet::from(["cache", "shop"]));
        for step in &steps {
            let outcome = step["outcome"]["outcome"].as_str().unwrap();
            assert!(
                ["absent", "bounded"].contains(&outcome),
                "{outcome} of {step}"
            );
            let evidence = step["evidence"].as_object().unwrap();
            assert!(
                evidence["probed"]
                    .as_object()
                    .is_some_and(|p| !p.is_empty())
            );
        }
        assert_eq!(
            count_subject_data(&shop, &mut redis, &requests[&id]).await,
            (0, 0),
            "the request is closed, but data remains"
        );
    }

    // No data of other subjects was erased.
    for subject in bystanders {
        assert_eq!(
            count_subject_data(&shop, &mut redis, subject).await,
            subject.seeded_counts(),
            "data of another subject was erased"
        );
    }

    assert_leases_respected(&ledger, &shop, requests).await;
}

/// Asserts that each step's result was recorded once, and that each step ran once. A step may run
/// again only after its lease expired, as happens when the machine stalls for seconds.
pub async fn assert_executed_once(fixture: &WorkerFixture, requests: &BTreeMap<Uuid, TestSubject>) {
    let ledger = fixture.ledger_admin().await;
    let ids: Vec<Uuid> = requests.keys().copied().collect();
    let duplicate_results: i64 = ledger
        .query_one(
            "SELECT count(*) FROM (SELECT FROM checker.history WHERE state = 'done' AND old_state <> 'done'
                                   GROUP BY request, queue HAVING count(*) > 1) t",
            &[],
        )
        .await
        .unwrap()
        .get(0);
    assert_eq!(duplicate_results, 0, "results were recorded twice");
    let steps = ledger
        .query(
            "SELECT s FROM ledger.closed c, jsonb_array_elements(c.steps) s WHERE c.id = ANY ($1)",
            &[&ids],
        )
        .await
        .unwrap();
    assert_eq!(steps.len(), 2 * requests.len());
    let mut expired_leases = 0;
    for row in steps {
        let step: serde_json::Value = row.get(0);
        if step["last_failure"] == "lease-expired" {
            expired_leases += 1;
            continue;
        }
        assert_eq!(
            (&step["attempts"], &step["failures"]),
            (&1.into(), &0.into()),
            "{step}"
        );
        let evidence = &step["evidence"];
        assert_eq!(
            evidence["found"], true,
            "the data had already been erased: {step}"
        );
        assert_eq!(evidence["erased"].as_array().unwrap().len(), 1, "{step}");
    }
    println!("expired leases: {expired_leases}");
}

/// Asserts that only the lease holder recorded a step's result, and that every deletion happened
/// under a lease.
async fn assert_leases_respected(
    ledger: &Client,
    shop: &Client,
    requests: &BTreeMap<Uuid, TestSubject>,
) {
    let violations = ledger
        .query(
            "SELECT h::text FROM checker.history h
             WHERE CASE
                 -- The test's own session, which has no application name, may shorten a wait.
                 WHEN state = 'waiting' AND old_state = 'waiting' AND caller = '' THEN false
                 WHEN state IN ('done', 'waiting') THEN old_state <> 'leased' OR caller IS DISTINCT FROM 'domicile worker ' || old_worker
                 -- Any client may make a waiting step ready immediately.
                 WHEN state = 'ready' AND old_state = 'leased'
                     THEN old_due > at AND caller IS DISTINCT FROM 'domicile worker ' || old_worker
                 ELSE false END",
            &[],
        )
        .await
        .unwrap();
    let violations: Vec<String> = violations.iter().map(|row| row.get(0)).collect();
    assert!(
        violations.is_empty(),
        "results recorded by a worker without the lease: {violations:?}"
    );
    let stolen_leases: i64 = ledger
        .query_one(
            "SELECT count(*) FROM checker.history WHERE state = 'leased' AND old_state = 'leased' AND lease <> old_lease",
            &[],
        )
        .await
        .unwrap()
        .get(0);
    assert_eq!(
        stolen_leases, 0,
        "a lease was taken over before it had ended"
    );

    let request_by_subject: BTreeMap<&str, Uuid> = requests
        .iter()
        .map(|(id, p)| (p.id.as_str(), *id))
        .collect();
    let mut leases: BTreeMap<(Uuid, String), Vec<(Timestamp, Timestamp)>> = BTreeMap::new();
    let rows = ledger
        .query(
            "SELECT h.request, h.worker, h.at, h.due FROM checker.history h JOIN ledger.queue l ON l.id = h.queue
             WHERE h.state = 'leased' AND l.target = 'shop'",
            &[],
        )
        .await
        .unwrap();
    for row in rows {
        let holder = (row.get(0), row.get(1));
        leases
            .entry(holder)
            .or_default()
            .push((row.get(2), row.get(3)));
    }
    let deletions = shop
        .query("SELECT at, who, id FROM checker.effects", &[])
        .await
        .unwrap();
    for row in deletions {
        let (deleted_at, role, id): (Timestamp, String, String) =
            (row.get(0), row.get(1), row.get(2));
        let Some(request) = request_by_subject.get(id.as_str()) else {
            continue;
        };
        let worker = role.strip_prefix("eraser_").unwrap().to_owned();
        let lease_periods = leases.get(&(*request, worker.clone()));
        assert!(
            lease_periods.is_some_and(|lease_periods| lease_periods
                .iter()
                .any(|(from, to)| *from <= deleted_at && deleted_at <= *to)),
            "worker {worker} erased at {deleted_at} without a lease; its leases were {lease_periods:?}"
        );
    }
}

/// Asserts that no identifier appears in the logs, the metrics or a dump of the ledger, either as
/// text or in hexadecimal.
async fn assert_no_identifier_leaks(
    fixture: &WorkerFixture,
    requests: &BTreeMap<Uuid, TestSubject>,
) {
    let mut sources = vec![
        ("the logs".to_owned(), fixture.new_logs()),
        ("the ledger's server log".to_owned(), fixture.ledger.log()),
    ];
    for worker in &fixture.workers {
        sources.push(("metrics".to_owned(), worker.metrics().await));
    }
    let dump = std::process::Command::new(crate::servers::postgres_bin_dir().join("pg_dump"))
        .args(["-U", "postgres", "-h"])
        .arg(&fixture.ledger.dir)
        .args(["-p", &fixture.ledger.port.to_string(), &database(WORKFLOW)])
        .output()
        .unwrap();
    assert!(dump.status.success());
    sources.push((
        "pg_dump".to_owned(),
        String::from_utf8(dump.stdout).unwrap(),
    ));
    for subject in requests.values() {
        for identifier in [&subject.id, &subject.email] {
            let hex = hex::encode(identifier);
            for (source, text) in &sources {
                assert!(
                    !text.contains(identifier.as_str()),
                    "an identifier is in {source}"
                );
                assert!(
                    !text.contains(&hex),
                    "an identifier is in {source}, in hexadecimal"
                );
            }
        }
    }
}
