//! The case `holds` of `make bench-rights`: races legal holds against submissions, claims, retries,
//! expired leases and failovers, and counts the erasures that are claimed despite a hold.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, database, role};
use domicile::ledger::casework::{Casework, CaseworkError};
use domicile::ledger::encryption::Keyring;
use domicile::ledger::legal_holds::HoldPlacement;
use domicile::ledger::{AttemptResult, FinishedStep, Ledger, LedgerError, retry_while_unavailable};
use domicile::requests::model::{Identifiers, Submission};
use domicile::requests::workflow_file::Workflow;
use domicile_test_support::bench_results::{BenchResult, format_table};
use futures::{StreamExt as _, stream};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::watch;
use uuid::Uuid;

use super::write_results;
use crate::claiming::Claiming as _;
use crate::gateway::fixture::{GatewayFixture, WORKFLOW};
use crate::ledger::failover_pair::FailoverPair;
use crate::ledger::fixture::{encrypt_submission, new_deletion};
use crate::ledger::{REGION, absent_result};
use crate::postgres_server::connect;
use crate::servers::wait_until;
use crate::with_timeout;

const CONCURRENT_RACES: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// The time of an event for each request.
type EventTimes = watch::Sender<BTreeMap<Uuid, Instant>>;

struct Races {
    workflow: Workflow,
    staff: Casework,
    worker: Ledger,
    /// When the call for the latest successful claim began.
    claimed: EventTimes,
    acknowledged: EventTimes,
}

impl Races {
    /// Claims steps forever and completes none, so that only a hold ends the claims of a step.
    async fn claim_forever(&self, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        loop {
            let target = &self.workflow.targets[rng.random_range(0..2)].name;
            let (began, lease) = (
                Instant::now(),
                Duration::from_millis(rng.random_range(1..20)),
            );
            let steps = match self
                .worker
                .claim_erasures(target, REGION, "worker", 50, lease)
                .await
            {
                Err(LedgerError::Unavailable(_)) => Vec::new(),
                result => result.unwrap(),
            };
            let mut results = Vec::new();
            for step in &steps {
                self.claimed.send_modify(|times| {
                    let latest = times.entry(step.step.request).or_insert(began);
                    *latest = began.max(*latest);
                });
                let result = match rng.random_range(0..3) {
                    0 => AttemptResult::Release,
                    1 => AttemptResult::Retry {
                        after: Duration::ZERO,
                        reason: "timeout",
                        detail: String::new(),
                    },
                    _ => continue,
                };
                results.push(FinishedStep {
                    result,
                    ..absent_result(step)
                });
            }
            let result = self.worker.finish_steps(&results).await;
            assert!(
                !matches!(result, Err(LedgerError::Rejected(_))),
                "{result:?}"
            );
            tokio::task::yield_now().await;
        }
    }

    async fn run_one(&self, seed: usize) {
        let mut rng = StdRng::seed_from_u64(seed as u64);
        let mut spell = || {
            let prefix = ["c", "C-", " c "][rng.random_range(0..3)];
            Identifiers::from_iter([("customerId", &*format!("{prefix}{seed}"))])
        };
        let submission = Submission {
            identifiers: spell(),
            ..new_deletion("")
        };
        let hold = HoldPlacement {
            identifiers: spell(),
            basis: "litigation",
            reference: "Case 1".to_owned(),
            idempotency_key: Some(seed.to_string()),
            ..HoldPlacement::default()
        };
        let delays = [0; 2].map(|_| Duration::from_millis(rng.random_range(0..5)));
        let submit = async {
            tokio::time::sleep(delays[0]).await;
            let batch = [encrypt_submission(&self.staff.keyring, &submission, 30)];
            retry_while_unavailable(RETRY_TIMEOUT, || {
                self.staff.ledger.submit(&batch, &self.workflow.targets)
            })
            .await
            .unwrap();
        };
        let place = async {
            if rng.random_bool(0.5) {
                self.claimed
                    .subscribe()
                    .wait_for(|times| times.contains_key(&submission.id))
                    .await
                    .unwrap();
            }
            tokio::time::sleep(delays[1]).await;
            while let Err(error) = self.staff.place_hold(&hold, &self.workflow).await {
                assert!(
                    matches!(error, CaseworkError::Ledger(LedgerError::Unavailable(_))),
                    "{error}"
                );
            }
            self.acknowledged
                .send_modify(|times| times.extend([(submission.id, Instant::now())]));
        };
        tokio::join!(Box::pin(submit), Box::pin(place));
    }

    fn count_violations(&self) -> usize {
        let acknowledged = self.acknowledged.borrow();
        self.claimed
            .borrow()
            .iter()
            .filter(|(id, began)| **began > acknowledged[*id])
            .count()
    }
}

/// Returns the numbers of requests that were claimed after their hold was acknowledged, and at all.
async fn count_claims(failovers: usize, races_per_failover: usize) -> [usize; 2] {
    let fixture = GatewayFixture::new().await;
    fixture
        .superuser()
        .await
        .batch_execute("ALTER SYSTEM SET log_min_duration_statement = -1")
        .await
        .unwrap();
    let mut pair = FailoverPair::start_synchronous(&fixture.postgres, &fixture.ca).await;
    let mut workflow = fixture.workflow();
    workflow.ledger.hosts = pair.hosts();
    let [ledger, worker] = [Role::Gateway, Role::Worker].map(|r| {
        Ledger::for_workflow(
            &workflow,
            r,
            &fixture.dir.path().join(role(WORKFLOW, r)),
            8,
            "test",
        )
        .unwrap()
    });
    let staff = Casework {
        ledger,
        keyring: Keyring::load(&fixture.keys_dir()).unwrap(),
        actor: "ada".to_owned(),
    };
    let races = Races {
        workflow,
        staff,
        worker,
        claimed: EventTimes::default(),
        acknowledged: EventTimes::default(),
    };

    let schedule = async {
        for first in (0..failovers).map(|round| round * races_per_failover) {
            let seeds = stream::iter(first..first + races_per_failover);
            let fail_over = async {
                races
                    .acknowledged
                    .subscribe()
                    .wait_for(|times| times.len() >= first + races_per_failover / 2)
                    .await
                    .unwrap();
                pair.fail_over().await;
            };
            tokio::join!(
                seeds.for_each_concurrent(CONCURRENT_RACES, |seed| races.run_one(seed)),
                fail_over
            );
        }
        let client = connect(&pair.primary().superuser_config(&database(WORKFLOW)))
            .await
            .unwrap();
        wait_until("every step is parked", async || {
            let row = client
                .query_one("SELECT bool_and(state = 'parked') FROM ledger.step", &[])
                .await;
            row.unwrap().get(0) || races.count_violations() > 0
        })
        .await;
    };
    tokio::select! {
        () = Box::pin(schedule) => {}
        _ = futures::future::join_all([1, 2].map(|seed| races.claim_forever(seed))) => {}
    }
    [races.count_violations(), races.claimed.borrow().len()]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_erasure_is_claimed_after_a_hold_across_a_failover() {
    with_timeout(async {
        let [violations, contested] = count_claims(1, 60).await;
        assert_eq!(violations, 0);
        assert!(contested > 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make bench-rights"]
async fn claims_after_holds() {
    let [violations, contested] = count_claims(10, 1_000).await;
    let results = [
        ("holds/claimed-after", violations),
        ("holds/contested", contested),
    ]
    .map(|(name, count)| BenchResult::new(name, "requests", &[count as f64]).unwrap());
    print!("\n{}", format_table(&results));
    write_results(&results);
    assert_eq!(violations, 0);
}
