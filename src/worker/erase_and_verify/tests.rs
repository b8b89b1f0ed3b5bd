//! Tests batch execution against a fake connector with injectable faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::*;
use crate::clock::BootInstant;
use crate::metrics::Metrics;
use domicile_connectors::{ExportWriter, Residue};
use domicile_requests::workflow_file::{System, Target};

/// An in-memory target with injectable faults.
#[derive(Default)]
struct FakeConnector {
    present: Mutex<BTreeSet<String>>,
    /// How many times each subject's data reappears after an erasure.
    reappearances: Mutex<BTreeMap<String, u32>>,
    /// Subjects that fail every call that includes them.
    poison: BTreeSet<String>,
    /// Subjects that fail individually, without affecting the rest of the call.
    locked: BTreeSet<String>,
    /// Subjects that lack a required identifier.
    missing_identifier: BTreeSet<String>,
    erase_hangs: bool,
    probe_hangs: bool,
    fails_after_first_erase: bool,
    /// The erasure succeeds, but its response is lost.
    loses_response: bool,
    /// The erasure reports success without deleting anything.
    erase_is_noop: bool,
    /// Probes report remaining data as an erasure in progress.
    is_asynchronous: bool,
    /// The erasure returns one result too few.
    drops_last_result: bool,
    /// Probes fail for lack of a privilege.
    probe_denied: bool,
    /// The server restarted after the settling subjects were erased.
    restarted: bool,
    erase_calls: Mutex<Vec<Vec<String>>>,
    probe_calls: Mutex<Vec<Vec<String>>>,
}

fn id<'a>(subject: &Subject<'a>) -> &'a str {
    &subject.identifiers.values("id")[0]
}

fn ids(subjects: &[Subject<'_>]) -> Vec<String> {
    subjects.iter().map(|s| id(s).to_owned()).collect()
}

impl FakeConnector {
    fn with_subjects(subjects: &[&str]) -> Self {
        Self {
            present: Mutex::new(subjects.iter().map(|p| (*p).to_owned()).collect()),
            ..Self::default()
        }
    }

    fn check_poison(&self, subjects: &[Subject<'_>]) -> Result<(), TargetError> {
        if subjects.iter().any(|s| self.poison.contains(id(s))) {
            return Err(TargetError::new(FailureReason::Timeout, "too much"));
        }
        Ok(())
    }
}

impl Connector for FakeConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        async move {
            if self.erase_hangs {
                std::future::pending::<()>().await;
            }
            self.erase_calls.lock().unwrap().push(ids(subjects));
            self.check_poison(subjects)?;
            if self.fails_after_first_erase && self.erase_calls.lock().unwrap().len() > 1 {
                return Err(TargetError::new(FailureReason::Timeout, "too much"));
            }
            let mut results: SubjectResults<Evidence> = subjects
                .iter()
                .map(|subject| {
                    if self.locked.contains(id(subject)) {
                        return Err(TargetError::new(FailureReason::Locked, "somebody has it"));
                    }
                    if self.missing_identifier.contains(id(subject)) {
                        return Err(TargetError::new(FailureReason::Identifier, "who?"));
                    }
                    let mut reappearances = self.reappearances.lock().unwrap();
                    match reappearances.get_mut(id(subject)).filter(|n| **n > 0) {
                        Some(n) => *n -= 1,
                        None if self.erase_is_noop => {}
                        None => {
                            self.present.lock().unwrap().remove(id(subject));
                        }
                    }
                    Ok(Evidence::default())
                })
                .collect();
            if self.drops_last_result {
                results.pop();
            }
            if self.loses_response {
                let failure = TargetError::new(FailureReason::Unreachable, "the connection broke");
                return Err(failure.mark_maybe_applied());
            }
            Ok(results)
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        async move {
            assert_eq!(subjects.len(), erased.len());
            if self.probe_hangs {
                std::future::pending::<()>().await;
            }
            self.probe_calls.lock().unwrap().push(ids(subjects));
            if self.restarted && self.erase_calls.lock().unwrap().is_empty() {
                return Err(TargetError::new(FailureReason::Protocol, "another process"));
            }
            if self.probe_denied {
                return Err(TargetError::new(FailureReason::Refused, "no privilege"));
            }
            let present = self.present.lock().unwrap();
            let presence = |subject| {
                if self.is_asynchronous && present.contains(id(subject)) {
                    return Err(TargetError::new(FailureReason::InProgress, "started"));
                }
                Ok(if present.contains(id(subject)) {
                    Presence::Present
                } else {
                    Presence::Absent {
                        evidence: Evidence::default(),
                        residue_until: None,
                    }
                })
            };
            Ok(subjects.iter().map(presence).collect())
        }
        .boxed()
    }

    fn export<'a>(
        &'a self,
        _: Subject<'a>,
        _: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        unreachable!("these tests never export")
    }

    fn residue(&self) -> Option<Residue> {
        None
    }
}

fn step(id: &str) -> ErasureStep {
    ErasureStep {
        request: Uuid::nil(),
        identifiers: Identifiers::from_iter([("id", id)]),
        awaits_second_probe: false,
        prior_evidence: Evidence::default(),
        failed_attempts: 0,
        timeouts: 0,
    }
}

fn settling_step(id: &str) -> ErasureStep {
    ErasureStep {
        awaits_second_probe: true,
        ..step(id)
    }
}

struct BatchRun {
    outcome: BatchOutcome,
    resurrections: usize,
}

async fn run_with_lease(
    lease: &LocalLease,
    connector: &FakeConnector,
    steps: &[ErasureStep],
    was_healthy: bool,
) -> BatchRun {
    let metrics = Metrics::default();
    let target = Target {
        name: "t".to_owned(),
        regions: vec!["r".to_owned()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::Redis {
            keys: Vec::new(),
            managed: false,
        },
    };
    let stop = CancellationToken::new();
    let target_metrics = metrics.for_target(&target, "r");
    let outcome =
        erase_and_verify(connector, lease, &stop, steps, was_healthy, target_metrics).await;
    let text = metrics.render();
    let resurrections = text
        .lines()
        .find_map(|l| l.strip_prefix("rights_resurrections_total{sink=\"t\"} "))
        .map_or(0, |n| n.parse().unwrap());
    BatchRun {
        outcome,
        resurrections,
    }
}

async fn run_batch(connector: &FakeConnector, steps: &[ErasureStep]) -> BatchRun {
    run_with_lease(&LocalLease::new(BootInstant::now()), connector, steps, true).await
}

fn is_absent(result: &ErasureResult) -> bool {
    matches!(result, ErasureResult::Absent { .. })
}

/// Returns the reason of each step that failed individually.
fn failure_reasons(run: &BatchRun) -> Vec<Option<FailureReason>> {
    let reason = |result: &ErasureResult| match result {
        ErasureResult::Failed(failure) => Some(failure.reason),
        _ => None,
    };
    run.outcome.results.iter().map(reason).collect()
}

#[tokio::test(start_paused = true)]
async fn batch_needs_one_erase_call_and_one_probe_call() {
    let connector = FakeConnector::with_subjects(&["a", "b", "c"]);
    let run = run_batch(&connector, &[step("a"), step("b"), step("c")]).await;
    assert!(run.outcome.results.iter().all(is_absent));
    assert_eq!(run.outcome.health, Some(TargetHealth::Healthy));
    let expected_calls = vec![vec!["a".to_owned(), "b".to_owned(), "c".to_owned()]];
    assert_eq!(*connector.erase_calls.lock().unwrap(), expected_calls);
    assert_eq!(*connector.probe_calls.lock().unwrap(), expected_calls);
}

#[tokio::test(start_paused = true)]
async fn erases_again_when_data_reappears() {
    let connector = FakeConnector::with_subjects(&["a", "b"]);
    connector
        .reappearances
        .lock()
        .unwrap()
        .insert("a".to_owned(), 1);
    let run = run_batch(&connector, &[step("a"), step("b")]).await;
    assert!(run.outcome.results.iter().all(is_absent));
    assert_eq!(run.resurrections, 1);
}

#[tokio::test(start_paused = true)]
async fn data_that_reappears_twice_fails_only_that_step() {
    let connector = FakeConnector::with_subjects(&["a", "b"]);
    connector
        .reappearances
        .lock()
        .unwrap()
        .insert("a".to_owned(), 2);
    let run = run_batch(&connector, &[step("a"), step("b")]).await;
    assert_eq!(
        failure_reasons(&run),
        [Some(FailureReason::StillThere), None]
    );
    assert!(is_absent(&run.outcome.results[1]));
    assert_eq!(run.outcome.health, Some(TargetHealth::Healthy));
    assert_eq!(run.resurrections, 2);
}

#[tokio::test(start_paused = true)]
async fn erasure_in_progress_is_neither_a_reappearance_nor_a_target_failure() {
    let mut connector = FakeConnector::with_subjects(&["a"]);
    (connector.erase_is_noop, connector.is_asynchronous) = (true, true);
    let run = run_batch(&connector, &[step("a")]).await;
    assert!(
        matches!(&run.outcome.results[0], ErasureResult::Failed(e) if e.reason == FailureReason::InProgress)
    );
    assert_ne!(run.outcome.health, Some(TargetHealth::Unhealthy));
    assert_eq!(
        (
            run.resurrections,
            connector.erase_calls.lock().unwrap().len()
        ),
        (0, 1)
    );

    // Data that is there at the second probe has come back.
    connector.erase_is_noop = false;
    let settling = ErasureStep {
        awaits_second_probe: true,
        ..step("a")
    };
    let run = run_batch(&connector, &[settling]).await;
    assert!(is_absent(&run.outcome.results[0]));
    assert_eq!(run.resurrections, 1);
}

#[tokio::test(start_paused = true)]
async fn noop_erasure_does_not_complete_step() {
    let mut connector = FakeConnector::with_subjects(&["a"]);
    connector.erase_is_noop = true;
    let run = run_batch(&connector, &[step("a")]).await;
    assert_eq!(failure_reasons(&run), [Some(FailureReason::StillThere)]);
    assert_ne!(run.outcome.health, Some(TargetHealth::Healthy));
}

#[tokio::test(start_paused = true)]
async fn settling_step_is_erased_again_only_if_data_reappeared() {
    let connector = FakeConnector::with_subjects(&["b"]);
    let run = run_batch(&connector, &[settling_step("a"), settling_step("b")]).await;
    let [
        ErasureResult::Absent { erased: none, .. },
        ErasureResult::Absent { erased: some, .. },
    ] = &run.outcome.results[..]
    else {
        panic!("{:?}", run.outcome.results);
    };
    assert!(none.is_none() && some.is_some());
    assert_eq!(run.resurrections, 1);
    assert_eq!(*connector.erase_calls.lock().unwrap(), [["b".to_owned()]]);
}

/// The next erasure finds nothing, so this evidence is the only record of what was erased.
#[tokio::test(start_paused = true)]
async fn keeps_erasure_evidence_when_probe_fails() {
    let mut connector = FakeConnector::with_subjects(&["a", "b"]);
    connector.probe_denied = true;
    let run = run_batch(&connector, &[step("a")]).await;
    let denied = TargetError::new(FailureReason::Refused, "no privilege");
    assert_eq!(run.outcome.results, [ErasureResult::Failed(denied)]);
    assert_eq!(run.outcome.unverified, [vec![Evidence::default()]]);
    connector.probe_denied = false;
    let run = run_batch(&connector, &[step("a"), step("b")]).await;
    assert!(run.outcome.results.iter().all(is_absent));
    assert_eq!(run.outcome.unverified, [vec![], vec![]]);
}

/// A restarted server cannot verify an erasure from before the restart, so repeating only the probe
/// would fail forever.
#[tokio::test(start_paused = true)]
async fn settling_step_is_erased_again_after_server_restart() {
    let mut connector = FakeConnector::with_subjects(&["b"]);
    connector.restarted = true;
    let run = run_batch(&connector, &[settling_step("a"), settling_step("b")]).await;
    for result in &run.outcome.results {
        assert!(
            matches!(
                result,
                ErasureResult::Absent {
                    erased: Some(_),
                    ..
                }
            ),
            "{:?}",
            run.outcome.results
        );
    }
    assert_eq!(run.resurrections, 0);
    let both = ["a".to_owned(), "b".to_owned()];
    assert_eq!(*connector.erase_calls.lock().unwrap(), [both]);
}

#[tokio::test(start_paused = true)]
async fn poison_subject_does_not_block_others() {
    let names: Vec<String> = (0..50).map(|n| n.to_string()).collect();
    let mut connector =
        FakeConnector::with_subjects(&names.iter().map(String::as_str).collect::<Vec<_>>());
    connector.poison.insert("17".to_owned());
    connector.locked.insert("18".to_owned());
    let steps: Vec<ErasureStep> = names.iter().map(|n| step(n)).collect();
    let run = run_batch(&connector, &steps).await;
    for (name, result) in names.iter().zip(&run.outcome.results) {
        match name.as_str() {
            // The result carries the connector's own error message.
            "17" => assert_eq!(
                *result,
                ErasureResult::Failed(TargetError::new(FailureReason::Timeout, "too much"))
            ),
            "18" => assert_eq!(
                *result,
                ErasureResult::Failed(TargetError::new(FailureReason::Locked, "somebody has it"))
            ),
            _ => assert!(is_absent(result), "{name}: {result:?}"),
        }
    }
    assert_eq!(run.outcome.health, Some(TargetHealth::Healthy));
    assert!(run.outcome.any_failed);
}

/// A connector reports a locked table as a failure of every subject. That must count as a target
/// failure, so that the steps' failure counts do not grow forever.
#[tokio::test(start_paused = true)]
async fn target_is_unhealthy_when_every_subject_fails() {
    let mut connector = FakeConnector::with_subjects(&["a", "b", "c"]);
    connector.locked = ["a", "b"].map(str::to_owned).into();
    connector.missing_identifier = ["c".to_owned()].into();
    let steps = ["a", "b", "c"].map(step);
    let locked = || TargetError::new(FailureReason::Locked, "somebody has it");
    for (was_healthy, expected) in [
        (true, ErasureResult::Failed(locked())),
        (false, ErasureResult::TargetFailed(locked())),
    ] {
        let run = run_with_lease(
            &LocalLease::new(BootInstant::now()),
            &connector,
            &steps,
            was_healthy,
        )
        .await;
        assert_eq!(run.outcome.health, Some(TargetHealth::Unhealthy));
        assert_eq!(run.outcome.results[..2], [expected.clone(), expected]);
        assert_eq!(
            failure_reasons(&run)[2],
            Some(FailureReason::Identifier),
            "a missing identifier is the request's fault"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn missing_identifier_leaves_target_health_unknown() {
    let mut connector = FakeConnector::with_subjects(&["a"]);
    connector.missing_identifier = ["a".to_owned()].into();
    let run = run_batch(&connector, &[step("a")]).await;
    assert_eq!(failure_reasons(&run), [Some(FailureReason::Identifier)]);
    assert_eq!(run.outcome.health, Some(TargetHealth::Unknown));
}

#[tokio::test(start_paused = true)]
async fn previously_failed_steps_run_in_separate_call() {
    let connector = FakeConnector::with_subjects(&["a", "b", "c"]);
    let mut suspect = step("b");
    suspect.failed_attempts = 1;
    run_batch(&connector, &[step("a"), suspect, step("c")]).await;
    assert_eq!(
        *connector.erase_calls.lock().unwrap(),
        [vec!["a".to_owned(), "c".to_owned()], vec!["b".to_owned()]]
    );
}

#[tokio::test(start_paused = true)]
async fn incomplete_response_fails_whole_call() {
    let mut connector = FakeConnector::with_subjects(&["a", "b"]);
    connector.drops_last_result = true;
    let run = run_batch(&connector, &[step("a"), step("b")]).await;
    assert_eq!(
        run.outcome.results,
        [ErasureResult::NotAttempted, ErasureResult::NotAttempted]
    );
    assert_eq!(run.outcome.health, Some(TargetHealth::Unhealthy));
    let reason = run.outcome.failure.map(|f| f.reason);
    assert_eq!(reason, Some(FailureReason::Protocol));
}

#[tokio::test(start_paused = true)]
async fn makes_no_call_under_expired_lease() {
    let connector = FakeConnector::with_subjects(&["a"]);
    let long_ago = BootInstant(BootInstant::now().0.saturating_sub(60_000));
    let run = run_with_lease(&LocalLease::new(long_ago), &connector, &[step("a")], true).await;
    assert!(run.outcome.lease_lost);
    assert_eq!(run.outcome.health, None);
    assert!(connector.erase_calls.lock().unwrap().is_empty());
    assert_eq!(run.outcome.results, [ErasureResult::NotAttempted]);
    assert_eq!(run.outcome.unverified, [vec![]], "no erasure was started");
}

/// Without the placeholder, the next erasure would find nothing and report that there never was any
/// data.
#[tokio::test(start_paused = true)]
async fn records_lost_response_but_not_definite_failure() {
    let mut connector = FakeConnector::with_subjects(&["a", "b"]);
    connector.loses_response = true;
    let lost = run_batch(&connector, &[step("a"), step("b")]).await;
    assert_eq!(
        lost.outcome.results,
        [ErasureResult::NotAttempted, ErasureResult::NotAttempted]
    );
    assert_eq!(
        lost.outcome.unverified,
        [[lost_response_evidence()], [lost_response_evidence()]]
    );

    let mut connector = FakeConnector::with_subjects(&["a"]);
    connector.poison.insert("a".to_owned());
    let refused = run_batch(&connector, &[step("a")]).await;
    assert_eq!(refused.outcome.unverified, [vec![]]);
}

#[tokio::test(start_paused = true)]
async fn abandons_hung_call_when_lease_ends() {
    let mut connector = FakeConnector::with_subjects(&["a"]);
    connector.erase_hangs = true;
    let lease = LocalLease::new(BootInstant::now());
    lease.extend(BootInstant::now());
    let steps = [step("a")];
    let (run, ()) = tokio::join!(run_with_lease(&lease, &connector, &steps, true), async {
        tokio::task::yield_now().await;
        lease.abandon();
    });
    assert!(run.outcome.lease_lost);
    assert_eq!(run.outcome.results, [ErasureResult::NotAttempted]);
    assert_eq!(run.outcome.unverified, [[lost_response_evidence()]]);
}

#[tokio::test(start_paused = true)]
async fn erasure_evidence_survives_aborted_batch() {
    let mut connector = FakeConnector::with_subjects(&["a"]);
    connector.probe_hangs = true;
    let lease = LocalLease::new(BootInstant::now());
    lease.extend(BootInstant::now());
    let steps = [step("a")];
    let (run, ()) = tokio::join!(run_with_lease(&lease, &connector, &steps, true), async {
        while connector.erase_calls.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        lease.abandon();
    });
    assert!(run.outcome.lease_lost);
    assert_eq!(run.outcome.unverified, [[Evidence::default()]]);

    // The data of "b" reappears, and its second erasure fails. The evidence for "a" must be kept
    // too.
    let mut connector = FakeConnector::with_subjects(&["a", "b"]);
    connector
        .reappearances
        .lock()
        .unwrap()
        .insert("b".to_owned(), 1);
    connector.fails_after_first_erase = true;
    let steps = [step("a"), step("b")];
    let run = run_with_lease(
        &LocalLease::new(BootInstant::now()),
        &connector,
        &steps,
        true,
    )
    .await;
    let once = [Evidence::default()];
    assert_eq!(run.outcome.unverified, [once.clone(), once]);
}

#[tokio::test(start_paused = true)]
async fn lone_failure_counts_only_if_target_was_healthy() {
    let mut connector = FakeConnector::with_subjects(&["a"]);
    connector.poison.insert("a".to_owned());
    let lease = LocalLease::new(BootInstant::now());
    let run = run_with_lease(&lease, &connector, &[step("a")], false).await;
    let slow = TargetError::new(FailureReason::Timeout, "too much");
    assert_eq!(
        run.outcome.results,
        [ErasureResult::TargetFailed(slow.clone())]
    );
    let run = run_with_lease(&lease, &connector, &[step("a")], true).await;
    assert_eq!(run.outcome.results, [ErasureResult::Failed(slow)]);
    assert_eq!(run.outcome.health, Some(TargetHealth::Unhealthy));
}
