//! Tests of when a ledger is polled and which results trigger a reconciliation.

use super::*;
use crate::workflow::ledger_summary::FAILURE_THRESHOLD;

fn summary(open: i64) -> LedgerSummary {
    LedgerSummary {
        open,
        ..LedgerSummary::default()
    }
}

#[test]
fn tolerates_brief_failures_and_reports_outage_once() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut entry = PollState::default();
    assert!(entry.is_due(start));
    assert!(
        entry.record_result(Ok(summary(3)), start),
        "the first result is reported"
    );
    entry.last_reported = Some((start, backlog_from_summary(&summary(3))));
    for second in 1..u64::from(FAILURE_THRESHOLD) {
        assert!(
            !entry.record_result(Err(LedgerReadError("unreachable")), at(second)),
            "{second}"
        );
        assert_eq!(entry.state, LedgerState::Known(summary(3)));
    }
    assert!(entry.record_result(Err(LedgerReadError("unreachable")), at(9)));
    let last = Some(summary(3));
    assert_eq!(
        entry.state,
        LedgerState::Failed {
            cause: "unreachable",
            last
        }
    );
    assert!(!entry.record_result(Err(LedgerReadError("unreachable")), at(12)));
    assert!(entry.record_result(Err(LedgerReadError("another reason")), at(15)));
    assert!(entry.record_result(Ok(summary(3)), at(18)));
}

#[test]
fn reports_counter_changes_every_30_seconds() {
    let start = Instant::now();
    let mut entry = PollState::default();
    assert!(entry.record_result(Ok(summary(1)), start));
    entry.last_reported = Some((start, backlog_from_summary(&summary(1))));
    let mut reports = 0;
    for second in 1..=90 {
        let now = start + Duration::from_secs(second);
        let count = i64::try_from(second).unwrap() + 1;
        if entry.record_result(Ok(summary(count)), now) {
            reports += 1;
            entry.last_reported = Some((now, backlog_from_summary(&summary(count))));
        }
    }
    assert_eq!(reports, 3);
    // An empty backlog is reported immediately, because a deletion may be waiting for it.
    assert!(entry.record_result(Ok(summary(0)), start + Duration::from_secs(91)));
    let late = LedgerSummary {
        overdue: 1,
        ..summary(1)
    };
    assert!(entry.record_result(Ok(late), start + Duration::from_secs(92)));
}

#[test]
fn reports_target_failure_only_after_two_consecutive_reads() {
    let start = Instant::now();
    let mut entry = PollState::default();
    let with_failures = |targets: &[&str]| LedgerSummary {
        partially_failing: targets
            .iter()
            .map(|target| TargetFailure {
                target: (*target).into(),
                reason: "refused".into(),
                detail: "connection refused".into(),
            })
            .collect(),
        ..summary(1)
    };
    let reported_targets = |entry: &PollState| -> Vec<String> {
        let latest = entry.state.summary().unwrap();
        latest
            .partially_failing
            .iter()
            .map(|f| f.target.clone())
            .collect()
    };
    entry.record_result(Ok(with_failures(&["a"])), start);
    assert!(reported_targets(&entry).is_empty());
    entry.last_reported = Some((start, backlog_from_summary(&summary(1))));
    assert!(
        entry.record_result(Ok(with_failures(&["a", "b"])), start),
        "conditions depend on it"
    );
    assert_eq!(reported_targets(&entry), ["a"]);
    assert!(entry.record_result(Ok(with_failures(&["b"])), start));
    assert_eq!(reported_targets(&entry), ["b"]);
    assert!(entry.record_result(Ok(with_failures(&[])), start));
    assert!(reported_targets(&entry).is_empty());
}

#[test]
fn polls_faster_for_a_while_after_spec_change() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut entry = PollState::default();
    // An operator restart does not count as a spec change.
    entry.observe_generation(4, true, start);
    entry.last_polled_at = Some(start);
    assert!(!entry.is_due(at(9)) && entry.is_due(at(10)));
    entry.observe_generation(5, false, at(10));
    entry.last_polled_at = Some(at(10));
    assert!(!entry.is_due(at(11)) && entry.is_due(at(12)));
    entry.observe_generation(5, true, at(60));
    entry.last_polled_at = Some(at(70));
    assert!(!entry.is_due(at(79)) && entry.is_due(at(80)));
}

#[test]
fn polls_in_a_terminating_namespace_until_the_ledger_is_gone() {
    let (mut state, now) = (PollState::default(), Instant::now());
    for (attempt, is_due) in [
        (Ok(summary(21)), true),
        (Err(LedgerReadError("gone")), false),
    ] {
        state.last_polled_at = Some(now);
        state.record_result(attempt, now);
        state.observe_terminating_namespace();
        assert_eq!(state.is_due(now), is_due);
    }
}
