//! Tests batching, retries and backpressure against a fake ledger.

use super::*;
use std::collections::BTreeMap;
use std::sync::Mutex as StdMutex;

use futures::FutureExt as _;
use jiff::Timestamp;
use uuid::Uuid;

use domicile_api::rights_workflow::Regime;
use domicile_requests::model::{Channel, PrivacyRequestKind};

fn submission(n: u128) -> EncryptedSubmission {
    EncryptedSubmission {
        id: Uuid::from_u128(n),
        kind: PrivacyRequestKind::Deletion,
        regimes: vec![Regime::EuGdpr],
        channel: Channel::Api,
        received_at: Timestamp::UNIX_EPOCH,
        needs_approval: false,
        review_if_no_match: true,
        options: Default::default(),
        acknowledge_by: None,
        answer_by: Timestamp::UNIX_EPOCH,
        subject_hash: [0; 32],
        subject_keys: Default::default(),
        may_repeat: false,
        repeats_only_own: false,
        submitter: None,
        idempotency_hash: None,
        content_hash: [0; 32],
        key_fingerprints: [[0; 16]; 2],
        key_epoch: jiff::civil::date(2026, 1, 1),
        wrapped_key: Vec::new(),
        ciphertext: Vec::new(),
        message: None,
        hashes: Vec::new(),
        search_hashes: Vec::new(),
        folded_hashes: Vec::new(),
    }
}

/// How the fake ledger handles one transaction.
#[derive(Clone, Copy, Debug)]
enum Behavior {
    /// Commits and responds.
    Commit,
    /// Commits, but the response is lost.
    CommitAndLoseResponse,
    /// Fails without committing.
    Unavailable,
    DiskFull,
    /// Commits after two seconds.
    SlowCommit,
}

/// A ledger that follows `script`, last entry first, and commits once the script is empty.
#[derive(Default)]
struct FakeLedger {
    rows: StdMutex<BTreeMap<Uuid, usize>>,
    batch_sizes: StdMutex<Vec<usize>>,
    script: StdMutex<Vec<Behavior>>,
    /// The ledger rejects every transaction that contains this ID.
    poison: Option<Uuid>,
}

impl SubmissionStore for FakeLedger {
    fn submit<'a>(
        &'a self,
        submissions: &'a [EncryptedSubmission],
    ) -> BoxFuture<'a, Result<Vec<SubmitResult>, LedgerError>> {
        async move {
            sleep(Duration::from_millis(5)).await;
            self.batch_sizes.lock().unwrap().push(submissions.len());
            if submissions.iter().any(|s| Some(s.id) == self.poison) {
                return Err(LedgerError::Rejected("23514".into()));
            }
            let behavior = self
                .script
                .lock()
                .unwrap()
                .pop()
                .unwrap_or(Behavior::Commit);
            match behavior {
                Behavior::Unavailable => return Err(LedgerError::Unavailable("away")),
                Behavior::DiskFull => {
                    return Err(LedgerError::ResourceExhausted("its disk is full"));
                }
                Behavior::SlowCommit => sleep(Duration::from_secs(2)).await,
                Behavior::Commit | Behavior::CommitAndLoseResponse => {}
            }
            let mut rows = self.rows.lock().unwrap();
            let results = submissions
                .iter()
                .map(|s| {
                    let is_stored = rows.contains_key(&s.id);
                    rows.entry(s.id).or_insert(1);
                    if is_stored {
                        SubmitResult::Duplicate(s.id)
                    } else {
                        SubmitResult::Created
                    }
                })
                .collect();
            match behavior {
                Behavior::CommitAndLoseResponse => Err(LedgerError::Unavailable("unheard")),
                _ => Ok(results),
            }
        }
        .boxed()
    }
}

fn start(ledger: FakeLedger, capacity: usize) -> (Arc<FakeLedger>, GroupCommit, JoinSet<()>) {
    let ledger = Arc::new(ledger);
    let (group_commit, tasks) = GroupCommit::start(ledger.clone(), Arc::default(), capacity);
    (ledger, group_commit, tasks)
}

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

#[tokio::test(start_paused = true)]
async fn batches_concurrent_submissions() {
    let (ledger, group_commit, _tasks) = start(FakeLedger::default(), 2000);
    let calls = (0..1000).map(|n| {
        let group_commit = group_commit.clone();
        async move {
            group_commit
                .submit("a".into(), submission(n), deadline())
                .await
        }
    });
    for result in futures::future::join_all(calls).await {
        assert_eq!(result, Ok(SubmitResult::Created));
    }
    assert_eq!(ledger.rows.lock().unwrap().len(), 1000);
    let sizes = ledger.batch_sizes.lock().unwrap().clone();
    assert!(sizes.len() <= 10, "{sizes:?}");
    assert!(sizes.iter().all(|n| *n <= MAX_BATCH_SIZE), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn submissions_during_a_commit_join_the_next_batch() {
    let (ledger, group_commit, _tasks) = start(FakeLedger::default(), 2000);
    let calls = (0..500u64).map(|n| {
        let group_commit = group_commit.clone();
        async move {
            sleep(Duration::from_millis(n)).await;
            let started_at = Instant::now();
            assert_eq!(
                group_commit
                    .submit(n.to_string().into(), submission(n.into()), deadline())
                    .await,
                Ok(SubmitResult::Created)
            );
            started_at.elapsed()
        }
    });
    let latencies = futures::future::join_all(calls).await;
    // The latency covers the rest of the running commit and the submission's own commit, plus timer
    // granularity.
    assert!(
        latencies.iter().all(|t| *t <= Duration::from_millis(14)),
        "{latencies:?}"
    );
    let transactions = ledger.batch_sizes.lock().unwrap().len();
    assert!(transactions <= 110, "{transactions}");
}

#[tokio::test(start_paused = true)]
async fn slow_commit_does_not_block_next_batch() {
    let ledger = FakeLedger::default();
    *ledger.script.lock().unwrap() = vec![Behavior::SlowCommit];
    let (_fake, group_commit, _tasks) = start(ledger, 10);
    let started_at = Instant::now();
    let first = tokio::spawn({
        let group_commit = group_commit.clone();
        async move {
            group_commit
                .submit("a".into(), submission(1), deadline())
                .await
        }
    });
    sleep(Duration::from_millis(6)).await;
    assert_eq!(
        group_commit
            .submit("a".into(), submission(2), deadline())
            .await,
        Ok(SubmitResult::Created)
    );
    assert!(
        started_at.elapsed() < 3 * OVERLAP_AFTER,
        "{:?}",
        started_at.elapsed()
    );
    assert_eq!(first.await.unwrap(), Ok(SubmitResult::Created));
}

#[tokio::test(start_paused = true)]
async fn retry_detects_commit_whose_response_was_lost() {
    let ledger = FakeLedger::default();
    // The script runs last entry first.
    *ledger.script.lock().unwrap() = vec![
        Behavior::Commit,
        Behavior::Unavailable,
        Behavior::CommitAndLoseResponse,
    ];
    let (ledger, group_commit, _tasks) = start(ledger, 10);
    let result = group_commit
        .submit("a".into(), submission(7), deadline())
        .await;
    assert_eq!(result, Ok(SubmitResult::Duplicate(Uuid::from_u128(7))));
    assert_eq!(ledger.rows.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn returns_unavailable_by_the_deadline() {
    let ledger = FakeLedger::default();
    *ledger.script.lock().unwrap() = vec![Behavior::Unavailable; 10_000];
    let (_fake, group_commit, _tasks) = start(ledger, 10);
    let started_at = Instant::now();
    assert_eq!(
        group_commit
            .submit("a".into(), submission(1), deadline())
            .await,
        Err(SubmitError::Unavailable)
    );
    let batch = group_commit.submit_batch(vec![submission(2), submission(3)], deadline(), None);
    assert_eq!(batch.await, Err(SubmitError::Unavailable));
    assert!(started_at.elapsed() <= Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn does_not_retry_when_ledger_is_full() {
    let ledger = FakeLedger::default();
    *ledger.script.lock().unwrap() = vec![Behavior::DiskFull];
    let (ledger, group_commit, _tasks) = start(ledger, 10);
    let full = Err(SubmitError::ResourceExhausted("its disk is full"));
    assert_eq!(
        group_commit
            .submit("a".into(), submission(1), deadline())
            .await,
        full
    );
    assert_eq!(ledger.batch_sizes.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn rejected_submission_does_not_fail_its_batch() {
    let ledger = FakeLedger {
        poison: Some(Uuid::from_u128(3)),
        ..FakeLedger::default()
    };
    let (ledger, group_commit, _tasks) = start(ledger, 100);
    let calls = (0..50).map(|n| {
        let group_commit = group_commit.clone();
        async move {
            (
                n,
                group_commit
                    .submit("a".into(), submission(n), deadline())
                    .await,
            )
        }
    });
    for (n, result) in futures::future::join_all(calls).await {
        let expected = if n == 3 {
            Err(SubmitError::Rejected)
        } else {
            Ok(SubmitResult::Created)
        };
        assert_eq!(result, expected, "{n}");
    }
    assert_eq!(ledger.rows.lock().unwrap().len(), 49);
}

#[tokio::test(start_paused = true)]
async fn rejects_submissions_when_queue_is_full() {
    let ledger = FakeLedger::default();
    *ledger.script.lock().unwrap() = vec![Behavior::Unavailable; 100_000];
    let (ledger, group_commit, _tasks) = start(ledger, 4);
    let calls = (0..2000).map(|n| {
        let group_commit = group_commit.clone();
        async move {
            group_commit
                .submit("a".into(), submission(n), deadline())
                .await
        }
    });
    let results = futures::future::join_all(calls).await;
    let busy = results
        .iter()
        .filter(|a| **a == Err(SubmitError::QueueFull))
        .count();
    assert!(
        busy >= 2000 - MAX_CONCURRENT_BATCHES * MAX_BATCH_SIZE - 4,
        "{busy}"
    );
    assert!(results.iter().all(Result::is_err));
    assert!(ledger.rows.lock().unwrap().is_empty());
}

/// Whatever the ledger does, an acknowledged submission is stored exactly once.
#[tokio::test(start_paused = true)]
async fn results_match_ledger_state_under_random_faults() {
    use rand::{Rng as _, SeedableRng as _};
    for seed in 0..200 {
        let mut rng = rand::rngs::StdRng::seed_from_u64(seed);
        let ledger = FakeLedger::default();
        *ledger.script.lock().unwrap() = (0..300)
            .map(|_| match rng.random_range(0..6) {
                0..2 => Behavior::Commit,
                2..4 => Behavior::CommitAndLoseResponse,
                4 => Behavior::Unavailable,
                _ => Behavior::DiskFull,
            })
            .collect();
        let (ledger, group_commit, _tasks) = start(ledger, 64);
        let calls = (0..200).map(|n| {
            let group_commit = group_commit.clone();
            let wait = Duration::from_millis(rng.random_range(0..50));
            async move {
                sleep(wait).await;
                (
                    Uuid::from_u128(n),
                    group_commit
                        .submit("a".into(), submission(n), deadline())
                        .await,
                )
            }
        });
        for (id, result) in futures::future::join_all(calls).await {
            let is_stored = ledger.rows.lock().unwrap().contains_key(&id);
            match result {
                Ok(SubmitResult::Created) => assert!(is_stored, "seed {seed}"),
                Ok(SubmitResult::Duplicate(stored_id)) => {
                    assert!(is_stored && stored_id == id, "seed {seed}");
                }
                Ok(SubmitResult::Conflict(_)) => panic!("seed {seed}"),
                Err(SubmitError::QueueFull | SubmitError::Rejected) => {
                    assert!(!is_stored, "seed {seed}");
                }
                Err(SubmitError::Unavailable | SubmitError::ResourceExhausted(_)) => {}
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn high_volume_caller_shares_commits_without_delaying_others() {
    let (ledger, group_commit, _tasks) = start(FakeLedger::default(), 100);
    let submit_at = async |caller: &str, millis: u64| {
        sleep(Duration::from_millis(millis)).await;
        let started_at = Instant::now();
        let result = group_commit.submit(caller.into(), submission(millis.into()), deadline());
        assert_eq!(result.await, Ok(SubmitResult::Created));
        started_at.elapsed()
    };
    let (spike, interactive) = tokio::join!(
        futures::future::join_all((0..1000).map(|n| submit_at("spike", n * 8))),
        futures::future::join_all((0..20).map(|n| submit_at("form", n * 402 + 1))),
    );
    let transactions = ledger.batch_sizes.lock().unwrap().len();
    assert!(transactions < 350, "{transactions}");
    let two_commits = Duration::from_millis(14);
    assert!(
        interactive.iter().all(|t| *t <= two_commits),
        "{interactive:?}"
    );
    assert!(spike.iter().all(|t| *t <= LINGER + two_commits));
    assert!(
        submit_at("spike", 10_000).await <= two_commits,
        "the spike is over"
    );
}

#[tokio::test(start_paused = true)]
async fn lingering_does_not_throttle_sequential_caller() {
    let (_fake, group_commit, _tasks) = start(FakeLedger::default(), 100);
    let mut lingered = 0;
    for n in 0..2000 {
        let started_at = Instant::now();
        group_commit
            .submit("a".into(), submission(n), deadline())
            .await
            .unwrap();
        lingered += u32::from(started_at.elapsed() >= LINGER);
    }
    assert!(lingered <= 30, "{lingered}");
}
