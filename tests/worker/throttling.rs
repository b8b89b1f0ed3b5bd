//! Tests that a worker yields to the other writers on the ledger's store, unless a deadline is near.

use domicile::api::names::rights::{Role, role};
use domicile::shared::postgres::PgConnector;
use jiff::SignedDuration;
use uuid::Uuid;

use crate::fixture::{WORKFLOW, WorkerFixture, shop_target};
use crate::servers::{WAIT_TIMEOUT, wait_until};
use crate::subjects::TestSubject;

/// Counts the worker's load samples, and delays nine out of ten. The others set the baseline.
const SLOW_COMMITS_SQL: &str = "
    CREATE SEQUENCE public.samples; GRANT ALL ON public.samples TO PUBLIC;
    CREATE OR REPLACE FUNCTION ledger.require_quorum_commit() RETURNS void LANGUAGE sql AS $$
        SELECT pg_sleep(CASE WHEN current_query() NOT LIKE '%sample_load%' THEN 0
                             WHEN nextval('public.samples') % 10 = 1 THEN 0 ELSE 0.2 END) $$";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a worker samples a slow store for several seconds"]
async fn throttling_yields_to_other_writers_unless_deadline_is_near() {
    let fixture = WorkerFixture::new(1, &serde_json::json!([shop_target()])).await;
    let ledger = fixture.ledger_admin().await;
    ledger.batch_execute(SLOW_COMMITS_SQL).await.unwrap();
    let workflow = domicile::ledger::read_workflow(&fixture.config_path).unwrap();
    let tls = fixture.dir.path().join("gateway-tls");
    let gateway = PgConnector::for_store(
        &workflow.ledger,
        &role(WORKFLOW, Role::Gateway),
        &tls,
        "test",
    );
    let writer = gateway
        .unwrap()
        .connect_primary(WAIT_TIMEOUT)
        .await
        .unwrap();
    fixture.start_workers();

    let count = async |sql: &str| -> i64 { ledger.query_one(sql, &[]).await.unwrap().get(0) };
    // Returns the total pause so far, in seconds.
    let erase_batch_due_in = async |hours: i64| -> f64 {
        let write = "COMMIT; BEGIN; SELECT pg_current_xact_id()";
        writer.client.batch_execute(write).await.unwrap();
        let batch = [(); 32].map(|()| {
            let submission = TestSubject::new(Uuid::new_v4().to_string()).erasure_submission();
            let deadline = submission.received_at + SignedDuration::from_hours(hours);
            fixture
                .keyring
                .encrypt_submission(&submission, None, deadline)
                .unwrap()
        });
        fixture
            .ledger_client
            .submit(&batch, &workflow.targets)
            .await
            .unwrap();
        fixture.waker.notify();
        wait_until("the batch is erased", async || {
            count("SELECT count(*) FROM ledger.request").await == 0
        })
        .await;
        let (_, metrics) = fixture.workers[0].get("/metrics").await.unwrap();
        let prefix = "rights_throttled_seconds_total{sink=\"shop\"} ";
        let value = metrics.lines().find_map(|line| line.strip_prefix(prefix));
        value.unwrap().parse().unwrap()
    };
    wait_until("the worker has sampled the slow store", async || {
        assert_eq!(
            erase_batch_due_in(12).await,
            0.0,
            "urgent steps must not wait"
        );
        count("SELECT last_value FROM public.samples").await > 12
    })
    .await;
    wait_until("the worker pauses", async || {
        erase_batch_due_in(24 * 30).await > 0.0
    })
    .await;
}
