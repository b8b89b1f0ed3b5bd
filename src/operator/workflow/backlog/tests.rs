//! Tests of when a ledger is polled and which results trigger a reconciliation.

use super::*;
use crate::workflow::tally::FORGIVEN;

fn tally(open: i64) -> Tally {
    Tally {
        open,
        ..Tally::default()
    }
}

#[test]
fn a_failover_is_forgiven_and_a_ledger_that_is_away_is_told_once() {
    let begin = Instant::now();
    let at = |seconds| begin + Duration::from_secs(seconds);
    let mut entry = Entry::default();
    assert!(entry.due(begin));
    assert!(entry.take(Ok(tally(3)), begin), "the first result is reported");
    entry.reported = Some((begin, of_tally(&tally(3))));
    for second in 1..u64::from(FORGIVEN) {
        assert!(!entry.take(Err("away"), at(second)), "{second}");
        assert_eq!(entry.reading, TallyReading::Known(tally(3)));
    }
    assert!(entry.take(Err("away"), at(9)));
    let last = Some(tally(3));
    assert_eq!(entry.reading, TallyReading::Failed { why: "away", last });
    assert!(!entry.take(Err("away"), at(12)));
    assert!(entry.take(Err("another reason"), at(15)));
    assert!(entry.take(Ok(tally(3)), at(18)));
}

#[test]
fn numbers_that_merely_move_are_told_every_half_minute() {
    let begin = Instant::now();
    let mut entry = Entry::default();
    assert!(entry.take(Ok(tally(1)), begin));
    entry.reported = Some((begin, of_tally(&tally(1))));
    let mut told = 0;
    for second in 1..=90 {
        let now = begin + Duration::from_secs(second);
        let count = i64::try_from(second).unwrap() + 1;
        if entry.take(Ok(tally(count)), now) {
            told += 1;
            entry.reported = Some((now, of_tally(&tally(count))));
        }
    }
    assert_eq!(told, 3);
    // An empty backlog is reported immediately, because a deletion may be waiting for it.
    assert!(entry.take(Ok(tally(0)), begin + Duration::from_secs(91)));
    let late = Tally {
        overdue: 1,
        ..tally(1)
    };
    assert!(entry.take(Ok(late), begin + Duration::from_secs(92)));
}

#[test]
fn a_failure_is_told_if_the_next_try_fails_too() {
    let begin = Instant::now();
    let mut entry = Entry::default();
    let refused = |targets: &[&str]| Tally {
        refusing: targets
            .iter()
            .map(|target| Failing {
                target: (*target).into(),
                reason: "refused".into(),
                detail: "why".into(),
            })
            .collect(),
        ..tally(1)
    };
    let told = |entry: &Entry| -> Vec<String> {
        let tally = entry.reading.tally().unwrap();
        tally.refusing.iter().map(|f| f.target.clone()).collect()
    };
    entry.take(Ok(refused(&["a"])), begin);
    assert!(told(&entry).is_empty());
    entry.reported = Some((begin, of_tally(&tally(1))));
    assert!(
        entry.take(Ok(refused(&["a", "b"])), begin),
        "conditions depend on it"
    );
    assert_eq!(told(&entry), ["a"]);
    assert!(entry.take(Ok(refused(&["b"])), begin));
    assert_eq!(told(&entry), ["b"]);
    assert!(entry.take(Ok(refused(&[])), begin));
    assert!(told(&entry).is_empty());
}

#[test]
fn a_changed_workflow_is_heard_of_sooner_for_a_while() {
    let begin = Instant::now();
    let at = |seconds| begin + Duration::from_secs(seconds);
    let mut entry = Entry::default();
    // An operator restart does not count as a spec change.
    entry.see(4, true, begin);
    entry.asked = Some(begin);
    assert!(!entry.due(at(9)) && entry.due(at(10)));
    entry.see(5, false, at(10));
    entry.asked = Some(at(10));
    assert!(!entry.due(at(11)) && entry.due(at(12)));
    entry.see(5, true, at(60));
    entry.asked = Some(at(70));
    assert!(!entry.due(at(79)) && entry.due(at(80)));
}
