//! Conformance tests for target faults. While its target is degraded, a connector must never report
//! a subject as erased whose data is still there.

use std::time::{Duration, Instant};

use domicile::connectors::{SubjectResults, Connector, TargetError, Presence};
use domicile::ledger::model::{Evidence, Identifiers};

use super::{World, erase, erased, is_absent, person, probe};
use crate::servers::until;

/// A transient fault of a target system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The system rejects writes.
    ReadOnly,
    DiskFull,
    /// The system has reached a configured quota, such as its memory limit.
    LimitReached,
    /// The system is overloaded and responds with an error.
    Busy,
}

const ALL: [Trouble; 4] = [
    Trouble::ReadOnly,
    Trouble::DiskFull,
    Trouble::LimitReached,
    Trouble::Busy,
];

/// Returns ten subjects that are distinct from those of every other round.
fn people(round: u32) -> Vec<Identifiers> {
    (round * 100..round * 100 + 10).map(person).collect()
}

async fn plant<W: World>(world: &W, people: &[Identifiers]) {
    for one in people {
        world.plant(one).await;
    }
}

/// Asserts that no data remains of any subject whose erasure was reported as successful.
async fn held<W: World>(
    world: &W,
    people: &[Identifiers],
    said: &Result<SubjectResults<Evidence>, TargetError>,
    when: &str,
) {
    for (one, answer) in people.iter().zip(said.iter().flatten()) {
        let gone = answer.is_err() || world.left(one).await == 0;
        assert!(gone, "{when}: reported as erased, but still present: {answer:?}");
    }
}

/// Retries until all subjects are erased, then asserts that neither the fixture nor a probe finds
/// any of them.
async fn goes_on<W: World>(world: &W, c: &dyn Connector, people: &[Identifiers], when: &str) {
    let mut evidence = Vec::new();
    until(&format!("the erasure succeeds after {when}"), async || {
        let answers = erase(c, people).await.into_iter().flatten();
        evidence = answers.flatten().collect();
        evidence.len() == people.len()
    })
    .await;
    for one in people {
        assert_eq!(world.left(one).await, 0, "after {when}");
    }
    for seen in probe(c, people, &evidence).await.unwrap() {
        // The erasure may not have reached a replica yet.
        let gone = is_absent(&seen) || matches!(seen, Ok(Presence::NotDurable { .. }));
        assert!(gone, "after {when}: {seen:?}");
    }
}

pub async fn trouble_erases_nobody<W: World>() {
    let world = W::new().await;
    let old = world.connector();
    for (round, trouble) in (1..).zip(ALL) {
        let (people, when) = (people(round), format!("{trouble:?}"));
        plant(&world, &people).await;
        let there = probe(&*old, &people, &[]).await.unwrap();
        assert!(there.iter().all(|seen| *seen == Ok(Presence::Present)));
        if !world.trouble(trouble).await {
            println!("{} has no {trouble:?}", std::any::type_name::<W>());
            continue;
        }
        let new = world.connector();
        let mut said = Vec::new();
        for c in [&*old, &*new] {
            let seen = probe(c, &people, &[]).await;
            said.push((seen, erase(c, &people).await));
        }
        world.relieve(trouble).await;
        for (n, (seen, answers)) in said.iter().enumerate() {
            // Only the first probe runs before any erasure. The second may correctly report a
            // subject as absent.
            let false_absence = n == 0 && seen.iter().flatten().any(is_absent);
            assert!(!false_absence, "{when}: {seen:?}");
            held(&world, &people, answers, &when).await;
            let first = answers.as_ref().map(|answers| &answers[0]);
            println!("{when}, connection {n}: {first:?}");
        }
        for c in [&*old, &*new] {
            goes_on(&world, c, &people, &when).await;
        }
    }
}

/// Kills the server at several points of a batch. Erasures that were reported as successful survive
/// the restart, and a retry erases the remaining subjects.
pub async fn a_server_killed_in_mid_batch<W: World>() {
    let Some(world) = W::lasting().await else {
        println!("{} loses its data when killed", std::any::type_name::<W>());
        return;
    };
    let c = world.connector();
    let first = people(0);
    plant(&world, &first).await;
    let begun = Instant::now();
    erased(&*c, &first).await;
    let whole = begun.elapsed();
    for round in 1..=4 {
        let (people, when) = (people(round), format!("a kill at {round}/4 of a batch"));
        plant(&world, &people).await;
        let kill = async {
            tokio::time::sleep(whole * round / 4).await;
            world.kill();
        };
        let (answers, ()) = tokio::join!(erase(&*c, &people), kill);
        world.revive().await;
        held(&world, &people, &answers, &when).await;
        goes_on(&world, &*c, &people, &when).await;
    }
}

/// A connector that is in use switches to rotated credentials without a restart.
pub async fn rotated_credentials_are_taken_up<W: World>() {
    let world = W::new().await;
    let c = world.connector();
    let (first, second) = (people(1), people(2));
    plant(&world, &first).await;
    plant(&world, &second).await;
    let evidence = erased(&*c, &first).await;
    assert!(
        probe(&*c, &first, &evidence)
            .await
            .unwrap()
            .iter()
            .all(is_absent)
    );
    if !world.rotate().await {
        println!("{} does not support credential rotation", std::any::type_name::<W>());
        return;
    }
    goes_on(&world, &*c, &second, "the credentials were rotated").await;
}

/// Another client modifies the data during the erasure. The connector must not report a false
/// success, and must eventually erase the data.
pub async fn what_is_changed_meanwhile_goes<W: World>() {
    let world = W::new().await;
    let c = world.connector();
    for round in 1..=5 {
        let people = people(round);
        plant(&world, &people).await;
        if !world.touch(&people[0]).await {
            println!("{} has only immutable data", std::any::type_name::<W>());
            return;
        }
        let touching = async {
            loop {
                for one in &people {
                    world.touch(one).await;
                }
            }
        };
        let answers = tokio::select! {
            answers = async {
                tokio::time::sleep(Duration::from_millis(u64::from(round))).await;
                erase(&*c, &people).await
            } => answers,
            () = touching => unreachable!("the loop never ends"),
        };
        held(&world, &people, &answers, "changes").await;
        goes_on(&world, &*c, &people, "changes").await;
    }
}
