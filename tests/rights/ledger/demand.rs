//! Tests that the backlog that the autoscaler reads from the ledger matches the pending work
//! exactly.

use std::collections::BTreeSet;
use std::time::Duration;

use domicile::api::names::rights::Role;
use domicile::ledger::demand::DemandClient;
use domicile::ledger::{AttemptResult, BatchStats};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::Submission;
use domicile::requests::workflow_file::Target;
use domicile::rules::scaling::{BacklogError, BacklogSample, StepDuration, TargetQueue};
use jiff::SignedDuration;
use uuid::Uuid;

use super::fixture::*;
use super::ledger_fixture::LedgerFixture;
use super::{LEASE_DURATION, REGION, absent_result, claim_steps, scale, step_result};
use crate::claiming::Claiming as _;
use crate::servers::wait_until;
use crate::with_timeout;

const OTHER_REGION: &str = "there";

impl LedgerFixture {
    /// Submits a request for a new data subject that is due in `days`, which may be negative. The
    /// receipt is backdated to 40 days before the deadline.
    async fn submit_due_in(&self, days: i64, targets: &[Target]) {
        let submission = Submission {
            received_at: now() - SignedDuration::from_hours(24 * (40 - days)),
            ..new_deletion(&format!("{}@example.org", Uuid::now_v7()))
        };
        let encrypted = encrypt_submission(&self.keyring, &submission, 40);
        self.gateway.submit(&[encrypted], targets).await.unwrap();
    }

    async fn read_demand(&self) -> BacklogSample {
        query_demand(&self.postgres).await
    }

    /// Moves the time at which workers last published the targets to `seconds` from now.
    async fn set_publish_time(&self, seconds: i32) {
        let sql = "UPDATE ledger.revision SET reported_at = now() + make_interval(secs => $1)";
        let seconds = f64::from(seconds);
        self.superuser.execute(sql, &[&seconds]).await.unwrap();
    }
}

async fn query_demand(fixture: &PostgresFixture) -> BacklogSample {
    let sample = DemandClient::default()
        .read(fixture.connect_primary("w", Role::Observer))
        .await
        .unwrap();
    assert_eq!(sample.validate(), Ok(()));
    sample
}

fn regions(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|r| (*r).to_owned()).collect()
}

fn target_queue<'a>(sample: &'a BacklogSample, target: &str) -> &'a TargetQueue {
    let mut matches = sample.queues.iter().filter(|l| l.target == target);
    let queue = matches.next().expect(target);
    assert_eq!(matches.next(), None, "each target has one queue");
    queue
}

/// Returns the days until each deadline bucket of `target`, with the bucket's number of steps.
fn due_buckets(sample: &BacklogSample, target: &str) -> Vec<(i64, u64)> {
    let days = |by: f64| ((by - sample.at) / 86_400.0).round() as i64;
    let due = &target_queue(sample, target).due;
    due.iter().map(|d| (days(d.deadline), d.steps)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_backlog_by_target_region_and_deadline() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        assert_eq!(
            (fixture.read_demand().await.total_steps, fixture.read_demand().await.queues),
            (0, vec![])
        );
        let (crm, shop) = (target("crm", &[REGION]), target("shop", &[REGION, OTHER_REGION]));
        for days in [30, 1, 30, 1, 30, -2] {
            fixture.submit_due_in(days, std::slice::from_ref(&crm)).await;
        }
        fixture.submit_due_in(30, &[crm, shop]).await;
        let before = database_time(&fixture.superuser).await;
        let sample = fixture.read_demand().await;
        let after = database_time(&fixture.superuser).await;
        assert!(
            (before..=after).contains(&sample.at),
            "the sample time comes from the database clock"
        );
        assert_eq!(sample.total_steps, 8);
        assert_eq!(due_buckets(&sample, "crm"), [(-2, 1), (1, 2), (30, 4)]);
        assert_eq!(due_buckets(&sample, "shop"), [(30, 1)]);
        assert_eq!(target_queue(&sample, "crm").regions, regions(&[REGION]));
        assert_eq!(target_queue(&sample, "shop").regions, regions(&[REGION, OTHER_REGION]));
        // A bucket reports the earliest of its deadlines, to the millisecond.
        let earliest: f64 = fixture
            .superuser
            .query_one(
                "SELECT extract(epoch FROM min(deadline))::float8 FROM ledger.step WHERE deadline > now() + interval '9 days'",
                &[],
            )
            .await
            .unwrap()
            .get(0);
        assert!((target_queue(&sample, "crm").due[2].deadline - earliest).abs() < 1e-3);
        assert_eq!(
            (target_queue(&sample, "crm").step_duration, &sample.busy_workers),
            (None, &BTreeSet::new())
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_only_runnable_steps_and_reports_busy_workers() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let crm = [target("crm", &[REGION])];
        let parked = Submission {
            needs_approval: true,
            ..new_deletion("parked@example.org")
        };
        fixture.submit(&parked, &crm).await;
        assert_eq!(
            fixture.read_demand().await.total_steps,
            0,
            "the request awaits approval"
        );
        fixture
            .gateway
            .apply_action(parked.id, "ben", &RequestAction::Approve)
            .await
            .unwrap();
        for _ in 0..4 {
            fixture.submit_due_in(30, &crm).await;
        }
        let claimed = claim_steps(&fixture.worker, "crm", 2).await;
        let short_lease = Duration::from_millis(300);
        fixture
            .worker
            .claim_erasures("crm", REGION, "worker-2", 1, short_lease)
            .await
            .unwrap();
        wait_until("the short lease has expired", async || {
            fixture.read_demand().await.busy_workers.len() == 1
        })
        .await;
        let sample = fixture.read_demand().await;
        assert_eq!(sample.busy_workers, BTreeSet::from(["worker-1".to_owned()]));
        assert_eq!(
            (sample.total_steps, target_queue(&sample, "crm").leased),
            (5, 2)
        );

        // One step succeeds. The other fails, so it stays in the backlog without a lease.
        let retry = AttemptResult::Retry {
            after: Duration::from_secs(3_600),
            reason: "timeout",
            detail: String::new(),
        };
        let results = [absent_result(&claimed[0]), step_result(&claimed[1], retry)];
        fixture.worker.finish_steps(&results).await.unwrap();
        let sample = fixture.read_demand().await;
        assert_eq!(
            (sample.total_steps, target_queue(&sample, "crm").leased),
            (4, 0)
        );
        assert_eq!(sample.busy_workers, BTreeSet::new());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_moved_target_in_new_region_and_ignores_removed_target() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let targets = [target("crm", &[REGION]), target("old", &[REGION])];
        fixture.submit_due_in(30, &targets).await;
        fixture.submit_due_in(30, &targets).await;
        assert_eq!(fixture.read_demand().await.total_steps, 4);
        let moved = [target("crm", &[OTHER_REGION])];
        fixture.worker.publish_targets(1, &moved).await.unwrap();
        fixture.submit_due_in(30, &moved).await;
        // Requests of the last minute still count, because their target may be one that the workers
        // have not published yet.
        assert_eq!(fixture.read_demand().await.total_steps, 5);
        fixture.set_publish_time(70).await;
        let sample = fixture.read_demand().await;
        assert_eq!(sample.total_steps, 3);
        assert_eq!(
            target_queue(&sample, "crm").regions,
            regions(&[OTHER_REGION])
        );
        assert_eq!(due_buckets(&sample, "crm"), [(30, 3)]);
        assert_eq!(sample.queues.len(), 1);

        // A target that has had no worker for a long time does not count as failing, because adding
        // workers is the remedy.
        let backdate = "UPDATE ledger.target SET since = now() - interval '1 hour'";
        fixture.superuser.batch_execute(backdate).await.unwrap();
        assert!(!target_queue(&fixture.read_demand().await, "crm").target_failing);
        let report_health = async |failure| {
            let result = fixture
                .worker
                .report_target_health("crm", OTHER_REGION, failure, LEASE_DURATION)
                .await;
            result.unwrap();
            target_queue(&fixture.read_demand().await, "crm").target_failing
        };
        assert!(report_health(Some(("unreachable", "it doesn't answer"))).await);
        assert!(!report_health(None).await);
    })
    .await;
}

/// Only workers publish targets. If the steps of an unpublished target were not counted, a pool at
/// zero would never scale up for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_target_added_while_scaled_to_zero() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let published = [target("crm", &[REGION])];
        fixture.worker.publish_targets(1, &published).await.unwrap();
        fixture.set_publish_time(-3_600).await;
        fixture
            .submit_due_in(30, &[target("shop", &[REGION])])
            .await;
        assert_eq!(due_buckets(&fixture.read_demand().await, "shop"), [(30, 1)]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_duration_is_averaged_with_exponential_decay() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        fixture.submit_due_in(30, &[target("crm", &[REGION])]).await;
        // The statistics of ten batches of 100 steps, each of which takes `seconds`.
        let ten_batches = |seconds: f64| BatchStats {
            time: 10.0 * 100.0 * seconds,
            weight: 10.0 * 100.0 * 100.0,
            longest: seconds,
            fresh: 0.0,
        };
        let step_duration = async || {
            target_queue(&fixture.read_demand().await, "crm")
                .step_duration
                .unwrap()
        };
        let assert_near = |step_duration: StepDuration, step: f64, longest: f64| {
            assert!(
                (step_duration.mean / step - 1.0).abs() < 0.01,
                "{step_duration:?}, not {step}"
            );
            assert!(
                (step_duration.longest / longest - 1.0).abs() < 0.01,
                "{step_duration:?}, not {longest}"
            );
        };
        fixture
            .worker
            .report_batch_stats("crm", REGION, ten_batches(2.0))
            .await
            .unwrap();
        assert_near(step_duration().await, 0.02, 2.0);
        // Reports from another region have the same weight.
        fixture
            .worker
            .report_batch_stats("crm", OTHER_REGION, ten_batches(4.0))
            .await
            .unwrap();
        assert_near(step_duration().await, 0.03, 4.0);
        // After 20 minutes (two half-lives), the earlier reports have a quarter of the weight of a
        // new one.
        let backdate =
            "UPDATE ledger.service_time SET reported_at = reported_at - interval '20 minutes'";
        fixture.superuser.batch_execute(backdate).await.unwrap();
        fixture
            .worker
            .report_batch_stats("crm", REGION, ten_batches(8.0))
            .await
            .unwrap();
        let step = (0.25 * 0.02 + 0.25 * 0.04 + 0.08) / 1.5;
        assert_near(step_duration().await, step, 8.0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_recent_arrivals_including_finished_ones() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let crm = [target("crm", &[REGION])];
        let recent_arrivals =
            async || target_queue(&fixture.read_demand().await, "crm").recent_arrivals;
        let earlier = jiff::Timestamp::now() - SignedDuration::from_secs(90);
        let seconds = u64::try_from(earlier.as_second()).unwrap();
        let old = Submission {
            id: Uuid::new_v7(uuid::Timestamp::from_unix(uuid::NoContext, seconds, 0)),
            ..new_deletion("old@example.org")
        };
        fixture.submit(&old, &crm).await;
        assert_eq!(recent_arrivals().await, 0);
        fixture.submit_due_in(30, &crm).await;
        fixture.submit_due_in(30, &crm).await;
        assert_eq!(recent_arrivals().await, 2);
        let report = async || {
            let stats = BatchStats {
                time: 1.0,
                weight: 1.0,
                longest: 1.0,
                fresh: 40.0,
            };
            let before = database_time(&fixture.superuser).await;
            fixture
                .worker
                .report_batch_stats("crm", REGION, stats)
                .await
                .unwrap();
            let after = database_time(&fixture.superuser).await;
            let sql = "SELECT extract(epoch FROM reported_at)::float8 FROM ledger.service_time";
            let reported_at: f64 = fixture.superuser.query_one(sql, &[]).await.unwrap().get(0);
            assert!(
                (before..=after).contains(&reported_at),
                "a report records the current time"
            );
        };
        report().await;
        // The count decays with the age of the report, so the test sets that age.
        let undecayed = "UPDATE ledger.service_time SET reported_at = now() + interval '1 hour'";
        fixture.superuser.batch_execute(undecayed).await.unwrap();
        assert_eq!(recent_arrivals().await, 42);
        let decayed = "UPDATE ledger.service_time SET reported_at = now() - interval '10 minutes'";
        fixture.superuser.batch_execute(decayed).await.unwrap();
        assert_eq!(recent_arrivals().await, 2);
        // The first report inserted the row. A later one must update its time.
        report().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn free_connections_exclude_sessions_of_other_roles() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger(
            "w",
            &[
                ("max_connections", "30"),
                ("superuser_reserved_connections", "4"),
            ],
        )
        .await;
        let superuser = fixture.ledger_superuser("w").await;
        let free_connections = async || query_demand(&fixture).await.connection_capacity.unwrap();
        // Only the superuser's session and the querying session remain.
        wait_until("the setup sessions have closed", async || {
            free_connections().await == 24
        })
        .await;
        let mut sessions = Vec::new();
        for (ledger_role, expected) in [(Role::Gateway, 21), (Role::Worker, 21)] {
            for _ in 0..3 {
                sessions.push(fixture.connect_primary("w", ledger_role).await.unwrap());
            }
            wait_until(
                "only sessions of other roles than the worker are subtracted",
                async || free_connections().await == expected,
            )
            .await;
        }
        drop((sessions, superuser));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_backlog_of_older_ledger_after_upgrade() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let mut superuser = fixture.create_ledger_at_version("w", 5).await;
        let former_names = [("queue", "lane"), ("ciphertext", "sealed"), ("submitted_at", "filed_at")];
        let seed = former_names.iter().fold(scale::seed_sql(2, 3, 4, 1), |sql, (name, former)| sql.replace(name, former));
        superuser.batch_execute(&seed).await.unwrap();
        let mut client = DemandClient::default();
        let before_upgrade = client.read(fixture.connect_primary("w", Role::Observer)).await;
        assert!(
            matches!(before_upgrade, Err(BacklogError::Unavailable(reason)) if reason.contains("earlier release")),
            "{before_upgrade:?}"
        );
        fixture.upgrade(&mut superuser, "w", 5).await;
        let sample = client.read(fixture.connect_primary("w", Role::Observer)).await.unwrap();
        assert_eq!(sample.validate(), Ok(()));
        assert_eq!((sample.total_steps, due_buckets(&sample, "crm")), (9, vec![(30, 9)]));
        assert_eq!(target_queue(&sample, "crm").leased, 2);
        assert_eq!(
            claim_steps(&fixture.ledger("w", Role::Worker), "crm", 9).await.len(),
            4
        );
        assert_eq!(target_queue(&query_demand(&fixture).await, "crm").leased, 6);
    })
    .await;
}
