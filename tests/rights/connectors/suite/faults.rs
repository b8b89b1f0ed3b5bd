//! Conformance tests for target faults. While its target is degraded, a connector must never report
//! a subject as erased whose data is still there.

use std::cell::Cell;
use std::time::Instant;

use domicile::connectors::{Connector, Presence, SubjectResults, TargetError};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;

use super::{TargetFixture, erase, erase_ok, is_absent, probe, test_subject};
use crate::servers::wait_until;

/// A transient fault of a target system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The system rejects writes.
    ReadOnly,
    DiskFull,
    /// The system has reached a configured quota, such as its memory limit.
    LimitReached,
    /// The system is overloaded and responds with an error.
    Busy,
}

const ALL_FAULTS: [InjectedFault; 4] = [
    InjectedFault::ReadOnly,
    InjectedFault::DiskFull,
    InjectedFault::LimitReached,
    InjectedFault::Busy,
];

/// Returns four subjects that are distinct from those of every other round.
fn subjects_for_round(round: u32) -> Vec<Identifiers> {
    (round * 100..round * 100 + 4).map(test_subject).collect()
}

async fn seed_subjects<F: TargetFixture>(fixture: &F, subjects: &[Identifiers]) {
    for subject in subjects {
        fixture.seed(subject).await;
    }
}

/// Asserts that no data remains of any subject whose erasure was reported as successful.
async fn assert_no_false_success<F: TargetFixture>(
    fixture: &F,
    subjects: &[Identifiers],
    batch_result: &Result<SubjectResults<Evidence>, TargetError>,
    context: &str,
) {
    for (subject, result) in subjects.iter().zip(batch_result.iter().flatten()) {
        let is_consistent = result.is_err() || fixture.count_remaining(subject).await == 0;
        assert!(
            is_consistent,
            "{context}: reported as erased, but still present: {result:?}"
        );
    }
}

/// Retries until all subjects are erased, then asserts that neither the fixture nor a probe finds
/// any of them.
async fn assert_erasure_recovers<F: TargetFixture>(
    fixture: &F,
    connector: &dyn Connector,
    subjects: &[Identifiers],
    context: &str,
) {
    let mut evidence = Vec::new();
    wait_until(
        &format!("the erasure succeeds after {context}"),
        async || {
            let results = erase(connector, subjects).await.into_iter().flatten();
            evidence = results.flatten().collect();
            evidence.len() == subjects.len()
        },
    )
    .await;
    for subject in subjects {
        assert_eq!(fixture.count_remaining(subject).await, 0, "after {context}");
    }
    for presence in probe(connector, subjects, &evidence).await.unwrap() {
        // The erasure may not have reached a replica yet.
        let is_erased = is_absent(&presence) || matches!(presence, Ok(Presence::NotDurable { .. }));
        assert!(is_erased, "after {context}: {presence:?}");
    }
}

pub async fn reports_no_false_success_during_faults<F: TargetFixture>() {
    let fixture = F::new().await;
    let connected = fixture.connector();
    for (round, fault) in (1..).zip(ALL_FAULTS) {
        let (subjects, context) = (subjects_for_round(round), format!("{fault:?}"));
        seed_subjects(&fixture, &subjects).await;
        let initial = probe(&*connected, &subjects, &[]).await.unwrap();
        assert!(
            initial
                .iter()
                .all(|probed| *probed == Ok(Presence::Present))
        );
        if !fixture.inject_fault(fault).await {
            println!("{} has no {fault:?}", std::any::type_name::<F>());
            continue;
        }
        let fresh = fixture.connector();
        let mut attempts = Vec::new();
        for connector in [&*connected, &*fresh] {
            let probed = probe(connector, &subjects, &[]).await;
            attempts.push((probed, erase(connector, &subjects).await));
        }
        fixture.clear_fault(fault).await;
        for (n, (probed, batch_result)) in attempts.iter().enumerate() {
            // Only the first probe runs before any erasure. The second may correctly report a
            // subject as absent.
            let false_absence = n == 0 && probed.iter().flatten().any(is_absent);
            assert!(!false_absence, "{context}: {probed:?}");
            assert_no_false_success(&fixture, &subjects, batch_result, &context).await;
            let first = batch_result.as_ref().map(|batch_result| &batch_result[0]);
            println!("{context}, connection {n}: {first:?}");
        }
        for connector in [&*connected, &*fresh] {
            assert_erasure_recovers(&fixture, connector, &subjects, &context).await;
        }
    }
}

/// Kills the server at several points of a batch. Erasures that were reported as successful survive
/// the restart, and a retry erases the remaining subjects.
pub async fn recovers_from_server_kill_during_batch<F: TargetFixture>() {
    let Some(fixture) = F::new_durable().await else {
        println!("{} loses its data when killed", std::any::type_name::<F>());
        return;
    };
    let connector = fixture.connector();
    let first = subjects_for_round(0);
    seed_subjects(&fixture, &first).await;
    let started_at = Instant::now();
    erase_ok(&*connector, &first).await;
    let batch_duration = started_at.elapsed();
    for round in 1..=4 {
        let (subjects, context) = (
            subjects_for_round(round),
            format!("a kill at {round}/4 of a batch"),
        );
        seed_subjects(&fixture, &subjects).await;
        let kill = async {
            tokio::time::sleep(batch_duration * round / 4).await;
            fixture.kill();
        };
        let (results, ()) = tokio::join!(erase(&*connector, &subjects), kill);
        fixture.restart_after_kill().await;
        assert_no_false_success(&fixture, &subjects, &results, &context).await;
        assert_erasure_recovers(&fixture, &*connector, &subjects, &context).await;
    }
}

/// A connector that is in use switches to rotated credentials without a restart.
pub async fn picks_up_rotated_credentials<F: TargetFixture>() {
    let fixture = F::new().await;
    let connector = fixture.connector();
    let (first, second) = (subjects_for_round(1), subjects_for_round(2));
    seed_subjects(&fixture, &first).await;
    seed_subjects(&fixture, &second).await;
    let evidence = erase_ok(&*connector, &first).await;
    assert!(
        probe(&*connector, &first, &evidence)
            .await
            .unwrap()
            .iter()
            .all(is_absent)
    );
    if !fixture.rotate_credentials().await {
        println!(
            "{} does not support credential rotation",
            std::any::type_name::<F>()
        );
        return;
    }
    assert_erasure_recovers(
        &fixture,
        &*connector,
        &second,
        "the credentials were rotated",
    )
    .await;
}

/// Another client modifies the data during the erasure. The connector must not report a false
/// success, and must eventually erase the data.
pub async fn erases_concurrently_modified_data<F: TargetFixture>() {
    let fixture = F::new().await;
    let connector = fixture.connector();
    for round in 1..=5 {
        let subjects = subjects_for_round(round);
        seed_subjects(&fixture, &subjects).await;
        if !fixture.modify_subject(&subjects[0]).await {
            println!("{} has only immutable data", std::any::type_name::<F>());
            return;
        }
        let is_erasing = Cell::new(true);
        let writer = async {
            while is_erasing.get() {
                for subject in &subjects {
                    fixture.modify_subject(subject).await;
                }
            }
        };
        let erasure = async {
            let results = erase(&*connector, &subjects).await;
            is_erasing.set(false);
            results
        };
        let ((), results) = tokio::join!(writer, erasure);
        assert_no_false_success(&fixture, &subjects, &results, "changes").await;
        assert_erasure_recovers(&fixture, &*connector, &subjects, "changes").await;
    }
}
