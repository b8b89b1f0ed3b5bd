//! Tests batch execution against a fake connector with injectable faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::*;
use crate::worker::clock::Moment;
use crate::worker::metrics::Metrics;
use domicile_connectors::{ExportWriter, Residue};
use domicile_ledger::workflow_file::{System, Target};

/// An in-memory target with injectable faults.
#[derive(Default)]
struct Fake {
    there: Mutex<BTreeSet<String>>,
    /// How many times each subject's data reappears after an erasure.
    refilled: Mutex<BTreeMap<String, u32>>,
    /// Subjects that fail every call that includes them.
    poison: BTreeSet<String>,
    /// Subjects that fail individually, without affecting the rest of the call.
    locked: BTreeSet<String>,
    /// Subjects that lack a required identifier.
    nameless: BTreeSet<String>,
    hangs: bool,
    hangs_later: bool,
    tires: bool,
    /// The erasure succeeds, but its response is lost.
    unheard: bool,
    /// The erasure reports success without deleting anything.
    lies: bool,
    /// The erasure returns one result too few.
    short: bool,
    /// Probes fail for lack of a privilege.
    unread: bool,
    /// The server restarted after the settling subjects were erased.
    restarted: bool,
    erased: Mutex<Vec<Vec<String>>>,
    probed: Mutex<Vec<Vec<String>>>,
}

fn id<'a>(subject: &Subject<'a>) -> &'a str {
    &subject.identifiers.values("id")[0]
}

fn ids(subjects: &[Subject<'_>]) -> Vec<String> {
    subjects.iter().map(|s| id(s).to_owned()).collect()
}

impl Fake {
    fn of(people: &[&str]) -> Self {
        Self {
            there: Mutex::new(people.iter().map(|p| (*p).to_owned()).collect()),
            ..Self::default()
        }
    }

    fn trouble(&self, subjects: &[Subject<'_>]) -> Result<(), TargetError> {
        if subjects.iter().any(|s| self.poison.contains(id(s))) {
            return Err(TargetError::new(FailureReason::Timeout, "too much"));
        }
        Ok(())
    }
}

impl Connector for Fake {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        async move {
            if self.hangs {
                std::future::pending::<()>().await;
            }
            self.erased.lock().unwrap().push(ids(subjects));
            self.trouble(subjects)?;
            if self.tires && self.erased.lock().unwrap().len() > 1 {
                return Err(TargetError::new(FailureReason::Timeout, "too much"));
            }
            let mut answer: SubjectResults<Evidence> = subjects
                .iter()
                .map(|subject| {
                    if self.locked.contains(id(subject)) {
                        return Err(TargetError::new(FailureReason::Locked, "somebody has it"));
                    }
                    if self.nameless.contains(id(subject)) {
                        return Err(TargetError::new(FailureReason::Identifier, "who?"));
                    }
                    let mut refilled = self.refilled.lock().unwrap();
                    match refilled.get_mut(id(subject)).filter(|n| **n > 0) {
                        Some(n) => *n -= 1,
                        None if self.lies => {}
                        None => {
                            self.there.lock().unwrap().remove(id(subject));
                        }
                    }
                    Ok(Evidence::default())
                })
                .collect();
            if self.short {
                answer.pop();
            }
            if self.unheard {
                let lost = TargetError::new(FailureReason::Unreachable, "the connection broke");
                return Err(lost.mark_maybe_applied());
            }
            Ok(answer)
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
            if self.hangs_later {
                std::future::pending::<()>().await;
            }
            self.probed.lock().unwrap().push(ids(subjects));
            if self.restarted && self.erased.lock().unwrap().is_empty() {
                return Err(TargetError::new(FailureReason::Protocol, "another process"));
            }
            if self.unread {
                return Err(TargetError::new(FailureReason::Refused, "no privilege"));
            }
            let there = self.there.lock().unwrap();
            let presence = |subject| {
                Ok(if there.contains(id(subject)) {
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

fn person(id: &str) -> PersonStep {
    PersonStep {
        request: Uuid::nil(),
        identifiers: Identifiers::from_iter([("id", id)]),
        settling: false,
        before: Evidence::default(),
        failures: 0,
    }
}

fn settling(id: &str) -> PersonStep {
    PersonStep {
        settling: true,
        ..person(id)
    }
}

struct Run {
    outcome: BatchOutcome,
    resurrections: usize,
}

async fn run_under(lease: &Lease, fake: &Fake, people: &[PersonStep], worked: bool) -> Run {
    let metrics = Metrics::default();
    let target = Target {
        name: "t".to_owned(),
        regions: vec!["r".to_owned()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        system: System::Redis { keys: Vec::new() },
    };
    let stop = CancellationToken::new();
    let of_target = metrics.of(&target, "r");
    let outcome = erase_and_check(fake, lease, &stop, people, worked, of_target).await;
    let text = metrics.text();
    let resurrections = text
        .lines()
        .find_map(|l| l.strip_prefix("rights_resurrections_total{sink=\"t\"} "))
        .map_or(0, |n| n.parse().unwrap());
    Run {
        outcome,
        resurrections,
    }
}

async fn run(fake: &Fake, people: &[PersonStep]) -> Run {
    run_under(&Lease::new(Moment::now()), fake, people, true).await
}

fn gone(seen: &ProbeResult) -> bool {
    matches!(seen, ProbeResult::Gone { .. })
}

/// Returns the reason of each step that failed individually.
fn failed(run: &Run) -> Vec<Option<FailureReason>> {
    let reason = |seen: &ProbeResult| match seen {
        ProbeResult::Failed(why) => Some(why.reason),
        _ => None,
    };
    run.outcome.seen.iter().map(reason).collect()
}

#[tokio::test]
async fn everybody_is_erased_and_read_back_in_one_call_each() {
    let fake = Fake::of(&["a", "b", "c"]);
    let run = run(&fake, &[person("a"), person("b"), person("c")]).await;
    assert!(run.outcome.seen.iter().all(gone));
    assert_eq!(run.outcome.finding, Some(TargetHealth::Works));
    let all = vec![vec!["a".to_owned(), "b".to_owned(), "c".to_owned()]];
    assert_eq!(*fake.erased.lock().unwrap(), all);
    assert_eq!(*fake.probed.lock().unwrap(), all);
}

#[tokio::test]
async fn what_is_there_after_it_was_erased_is_erased_again() {
    let fake = Fake::of(&["a", "b"]);
    fake.refilled.lock().unwrap().insert("a".to_owned(), 1);
    let run = run(&fake, &[person("a"), person("b")]).await;
    assert!(run.outcome.seen.iter().all(gone));
    assert_eq!(run.resurrections, 1);
}

#[tokio::test]
async fn what_comes_back_twice_is_a_failure_of_that_person_alone() {
    let fake = Fake::of(&["a", "b"]);
    fake.refilled.lock().unwrap().insert("a".to_owned(), 2);
    let run = run(&fake, &[person("a"), person("b")]).await;
    assert_eq!(failed(&run), [Some(FailureReason::StillThere), None]);
    assert!(gone(&run.outcome.seen[1]));
    assert_eq!(run.outcome.finding, Some(TargetHealth::Works));
    assert_eq!(run.resurrections, 2);
}

#[tokio::test]
async fn a_connector_that_says_yes_and_does_nothing_ends_no_step() {
    let mut fake = Fake::of(&["a"]);
    fake.lies = true;
    let run = run(&fake, &[person("a")]).await;
    assert_eq!(failed(&run), [Some(FailureReason::StillThere)]);
    assert_ne!(run.outcome.finding, Some(TargetHealth::Works));
}

#[tokio::test]
async fn who_settles_is_read_only_and_erased_again_only_if_there() {
    let fake = Fake::of(&["b"]);
    let run = run(&fake, &[settling("a"), settling("b")]).await;
    let [
        ProbeResult::Gone { erased: none, .. },
        ProbeResult::Gone { erased: some, .. },
    ] = &run.outcome.seen[..]
    else {
        panic!("{:?}", run.outcome.seen);
    };
    assert!(none.is_none() && some.is_some());
    assert_eq!(run.resurrections, 1);
    assert_eq!(*fake.erased.lock().unwrap(), [["b".to_owned()]]);
}

/// The next erasure finds nothing, so this evidence is the only record of what was erased.
#[tokio::test]
async fn what_was_erased_and_could_not_be_read_back_is_remembered() {
    let mut fake = Fake::of(&["a", "b"]);
    fake.unread = true;
    let run_of = run(&fake, &[person("a")]).await;
    let unread = TargetError::new(FailureReason::Refused, "no privilege");
    assert_eq!(run_of.outcome.seen, [ProbeResult::Failed(unread)]);
    assert_eq!(run_of.outcome.unproven, [vec![Evidence::default()]]);
    fake.unread = false;
    let run_of = run(&fake, &[person("a"), person("b")]).await;
    assert!(run_of.outcome.seen.iter().all(gone));
    assert_eq!(run_of.outcome.unproven, [vec![], vec![]]);
}

/// A restarted server cannot verify an erasure from before the restart, so repeating only the probe
/// would fail forever.
#[tokio::test]
async fn who_settles_is_erased_again_from_a_server_that_was_started_again() {
    let mut fake = Fake::of(&["b"]);
    fake.restarted = true;
    let run = run(&fake, &[settling("a"), settling("b")]).await;
    for seen in &run.outcome.seen {
        assert!(
            matches!(
                seen,
                ProbeResult::Gone {
                    erased: Some(_),
                    ..
                }
            ),
            "{:?}",
            run.outcome.seen
        );
    }
    assert_eq!(run.resurrections, 0);
    let both = ["a".to_owned(), "b".to_owned()];
    assert_eq!(*fake.erased.lock().unwrap(), [both]);
}

#[tokio::test]
async fn a_poison_holds_up_nobody() {
    let names: Vec<String> = (0..50).map(|n| n.to_string()).collect();
    let mut fake = Fake::of(&names.iter().map(String::as_str).collect::<Vec<_>>());
    fake.poison.insert("17".to_owned());
    fake.locked.insert("18".to_owned());
    let people: Vec<PersonStep> = names.iter().map(|n| person(n)).collect();
    let run = run(&fake, &people).await;
    for (name, seen) in names.iter().zip(&run.outcome.seen) {
        match name.as_str() {
            // The result carries the connector's own error message.
            "17" => assert_eq!(
                *seen,
                ProbeResult::Failed(TargetError::new(FailureReason::Timeout, "too much"))
            ),
            "18" => assert_eq!(
                *seen,
                ProbeResult::Failed(TargetError::new(FailureReason::Locked, "somebody has it"))
            ),
            _ => assert!(gone(seen), "{name}: {seen:?}"),
        }
    }
    assert_eq!(run.outcome.finding, Some(TargetHealth::Works));
    assert!(run.outcome.any_failed);
}

/// A connector reports a locked table as a failure of every subject. That must count as a target
/// failure, so that the steps' failure counts do not grow forever.
#[tokio::test]
async fn where_each_fails_by_itself_the_target_does() {
    let mut fake = Fake::of(&["a", "b", "c"]);
    fake.locked = ["a", "b"].map(str::to_owned).into();
    fake.nameless = ["c".to_owned()].into();
    let people = ["a", "b", "c"].map(person);
    let locked = || TargetError::new(FailureReason::Locked, "somebody has it");
    for (worked, expected) in [
        (true, ProbeResult::Failed(locked())),
        (false, ProbeResult::Tried(locked())),
    ] {
        let run = run_under(&Lease::new(Moment::now()), &fake, &people, worked).await;
        assert_eq!(run.outcome.finding, Some(TargetHealth::Fails));
        assert_eq!(run.outcome.seen[..2], [expected.clone(), expected]);
        assert_eq!(
            failed(&run)[2],
            Some(FailureReason::Identifier),
            "a missing identifier is the request's fault"
        );
    }
}

#[tokio::test]
async fn a_request_without_an_identifier_says_nothing_of_the_target() {
    let mut fake = Fake::of(&["a"]);
    fake.nameless = ["a".to_owned()].into();
    let run = run(&fake, &[person("a")]).await;
    assert_eq!(failed(&run), [Some(FailureReason::Identifier)]);
    assert_eq!(run.outcome.finding, Some(TargetHealth::Unknown));
}

#[tokio::test]
async fn who_failed_before_is_called_apart() {
    let fake = Fake::of(&["a", "b", "c"]);
    let mut suspect = person("b");
    suspect.failures = 1;
    run(&fake, &[person("a"), suspect, person("c")]).await;
    assert_eq!(
        *fake.erased.lock().unwrap(),
        [vec!["a".to_owned(), "c".to_owned()], vec!["b".to_owned()]]
    );
}

#[tokio::test]
async fn fewer_answers_than_people_are_no_answer() {
    let mut fake = Fake::of(&["a", "b"]);
    fake.short = true;
    let run = run(&fake, &[person("a"), person("b")]).await;
    assert_eq!(
        run.outcome.seen,
        [ProbeResult::Untouched, ProbeResult::Untouched]
    );
    assert_eq!(run.outcome.finding, Some(TargetHealth::Fails));
    let reason = run.outcome.failure.map(|f| f.reason);
    assert_eq!(reason, Some(FailureReason::Protocol));
}

#[tokio::test]
async fn nothing_is_called_under_a_lease_that_is_over() {
    let fake = Fake::of(&["a"]);
    let long_ago = Moment(Moment::now().0.saturating_sub(60_000));
    let run = run_under(&Lease::new(long_ago), &fake, &[person("a")], true).await;
    assert!(run.outcome.lost);
    assert_eq!(run.outcome.finding, None);
    assert!(fake.erased.lock().unwrap().is_empty());
    assert_eq!(run.outcome.seen, [ProbeResult::Untouched]);
    assert_eq!(run.outcome.unproven, [vec![]], "no erasure was started");
}

/// Without the placeholder, the next erasure would find nothing and report that there never was any
/// data.
#[tokio::test]
async fn an_answer_that_was_lost_is_remembered_and_a_refusal_isnt_one() {
    let mut fake = Fake::of(&["a", "b"]);
    fake.unheard = true;
    let lost = run(&fake, &[person("a"), person("b")]).await;
    assert_eq!(
        lost.outcome.seen,
        [ProbeResult::Untouched, ProbeResult::Untouched]
    );
    assert_eq!(lost.outcome.unproven, [[unanswered()], [unanswered()]]);

    let mut fake = Fake::of(&["a"]);
    fake.poison.insert("a".to_owned());
    let refused = run(&fake, &[person("a")]).await;
    assert_eq!(refused.outcome.unproven, [vec![]]);
}

#[tokio::test]
async fn a_target_that_hangs_is_left_when_the_lease_ends() {
    let mut fake = Fake::of(&["a"]);
    fake.hangs = true;
    let lease = Lease::new(Moment::now());
    lease.renewed(Moment::now());
    let people = [person("a")];
    let (run, ()) = tokio::join!(run_under(&lease, &fake, &people, true), async {
        tokio::task::yield_now().await;
        lease.give_up();
    });
    assert!(run.outcome.lost);
    assert_eq!(run.outcome.seen, [ProbeResult::Untouched]);
    assert_eq!(run.outcome.unproven, [[unanswered()]]);
}

#[tokio::test]
async fn what_an_erasure_said_outlives_whatever_ends_the_batch() {
    let mut fake = Fake::of(&["a"]);
    fake.hangs_later = true;
    let lease = Lease::new(Moment::now());
    lease.renewed(Moment::now());
    let people = [person("a")];
    let (run, ()) = tokio::join!(run_under(&lease, &fake, &people, true), async {
        while fake.erased.lock().unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        lease.give_up();
    });
    assert!(run.outcome.lost);
    assert_eq!(run.outcome.unproven, [[Evidence::default()]]);

    // The data of "b" reappears, and its second erasure fails. The evidence for "a" must be kept
    // too.
    let mut fake = Fake::of(&["a", "b"]);
    fake.refilled.lock().unwrap().insert("b".to_owned(), 1);
    fake.tires = true;
    let people = [person("a"), person("b")];
    let run = run_under(&Lease::new(Moment::now()), &fake, &people, true).await;
    let once = [Evidence::default()];
    assert_eq!(run.outcome.unproven, [once.clone(), once]);
}

#[tokio::test]
async fn one_that_fails_alone_counts_only_while_the_target_works() {
    let mut fake = Fake::of(&["a"]);
    fake.poison.insert("a".to_owned());
    let lease = Lease::new(Moment::now());
    let run = run_under(&lease, &fake, &[person("a")], false).await;
    let slow = TargetError::new(FailureReason::Timeout, "too much");
    assert_eq!(run.outcome.seen, [ProbeResult::Tried(slow.clone())]);
    let run = run_under(&lease, &fake, &[person("a")], true).await;
    assert_eq!(run.outcome.seen, [ProbeResult::Failed(slow)]);
    assert_eq!(run.outcome.finding, Some(TargetHealth::Fails));
}
