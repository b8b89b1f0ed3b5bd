//! Tests for the scheduling decisions of the cleanup tracker.

use super::*;

const POLL_INTERVAL: Duration = Duration::from_secs(60);

fn table(oid: u32, changed_rows: i64) -> TableInfo {
    TableInfo {
        oid,
        name: format!("public.t{oid}"),
        kind: TableKind::Regular,
        has_children: false,
        bytes: u64::from(oid),
        changed_rows,
        workflows: ["w".to_owned()].into(),
        relfilenode: oid,
        has_unique_index: false,
    }
}

fn exclusive_for(duration: Duration) -> CleanupDurations {
    CleanupDurations {
        exclusive: duration,
        ..CleanupDurations::default()
    }
}

/// Returns the pending job for a table, ignoring when it is due.
fn pending_job(
    tracker: &CleanupTracker,
    tables: &[TableInfo],
    oid: u32,
    now: Instant,
) -> CleanupJob {
    let jobs = tracker.due_jobs(tables, Duration::ZERO, now + POLL_INTERVAL * 1000);
    jobs.into_iter().find(|job| job.table.oid == oid).unwrap()
}

/// Completes a table's cleanup, which held an exclusive lock for `duration`.
fn complete_job(
    tracker: &mut CleanupTracker,
    tables: &[TableInfo],
    oid: u32,
    duration: Duration,
    end_lsn: u64,
    now: Instant,
) {
    let progress = CleanupProgress {
        durations: exclusive_for(duration),
        next_xid: 1000,
        end_lsn,
        ..CleanupProgress::default()
    };
    let job = pending_job(tracker, tables, oid, now);
    tracker.record_progress(&job, progress, POLL_INTERVAL, now);
}

fn reset_statistics(tracker: &mut CleanupTracker) {
    tracker.statistics = StatisticsTracker::default();
}

fn due_oids(tracker: &CleanupTracker, tables: &[TableInfo], now: Instant) -> Vec<u32> {
    let jobs = tracker.due_jobs(tables, POLL_INTERVAL, now);
    jobs.iter().map(|job| job.table.oid).collect()
}

/// Returns a tracker that has finished its initial cleanup of `tables`.
fn clean_tracker(tables: &[TableInfo], now: Instant) -> CleanupTracker {
    let mut tracker = CleanupTracker::default();
    tracker.observe(tables, 0, 100, now);
    for table in tables {
        complete_job(&mut tracker, tables, table.oid, Duration::ZERO, 1, now);
    }
    reset_statistics(&mut tracker);
    tracker
}

#[test]
fn new_tracker_cleans_every_table_once() {
    let start = Instant::now();
    let tables = [table(1, 0), table(2, 7)];
    let mut tracker = CleanupTracker::default();
    tracker.observe(&tables, 0, 100, start);
    assert!(tracker.has_pending_work());
    assert_eq!(
        due_oids(&tracker, &tables, start),
        [0; 0],
        "not due immediately"
    );
    assert_eq!(due_oids(&tracker, &tables, start + POLL_INTERVAL), [1, 2]);
}

#[test]
fn cleans_only_tables_changed_by_erasures() {
    let start = Instant::now();
    let mut tracker = clean_tracker(&[table(1, 0), table(2, 0)], start);
    assert!(!tracker.has_pending_work());
    // The application deletes rows.
    let tables = [table(1, 5), table(2, 0)];
    tracker.observe(&tables, 0, 200, start + POLL_INTERVAL);
    assert!(!tracker.has_pending_work());
    // A worker erases a data subject. The second table is unchanged.
    let later = start + POLL_INTERVAL * 10;
    tracker.observe(&tables, 1, 300, later);
    assert_eq!(due_oids(&tracker, &tables, later + POLL_INTERVAL), [1]);
    // Another erasure arrives before the cleanup, and is handled after the table's cooldown.
    let updated = [table(1, 6), table(2, 0)];
    tracker.observe(&updated, 2, 400, later + POLL_INTERVAL);
    assert_eq!(
        tracker.due_jobs(&updated, POLL_INTERVAL, later + POLL_INTERVAL)[0].xid_horizon,
        300
    );
    let duration = Duration::from_secs(2);
    complete_job(
        &mut tracker,
        &updated,
        1,
        duration,
        9,
        later + POLL_INTERVAL,
    );
    assert_eq!(tracker.cleaned_lsn(), 9);
    tracker.observe(&updated, 2, 500, later + POLL_INTERVAL * 2);
    assert_eq!(
        due_oids(&tracker, &updated, later + POLL_INTERVAL * 20),
        [0; 0]
    );
    assert_eq!(
        due_oids(&tracker, &updated, later + POLL_INTERVAL * 21),
        [1]
    );
}

#[test]
fn waits_for_delayed_statistics_counters() {
    let start = Instant::now();
    let tables = [table(1, 0)];
    let mut tracker = clean_tracker(&tables, start);
    let later = start + STATS_FLUSH_DELAY * 2;
    assert!(tracker.record_erasure_count(0, start));
    assert!(!tracker.record_erasure_count(0, later), "no new erasure");
    // The erasure count changes before the table's row counters do.
    assert!(tracker.record_erasure_count(1, later));
    tracker.observe(&tables, 1, 200, later);
    assert!(!tracker.has_pending_work());
    assert!(tracker.record_erasure_count(1, later + POLL_INTERVAL));
    let changed = [table(1, 1)];
    tracker.observe(&changed, 1, 200, later + POLL_INTERVAL);
    assert!(tracker.has_pending_work());
    // Polling continues after a cleanup, to detect erasures made during it.
    let cleaned_at = later + POLL_INTERVAL * 20;
    complete_job(&mut tracker, &changed, 1, Duration::ZERO, 1, cleaned_at);
    reset_statistics(&mut tracker);
    assert!(
        tracker.record_erasure_count(1, cleaned_at + POLL_INTERVAL)
            && !tracker.record_erasure_count(1, cleaned_at + POLL_INTERVAL * 2)
    );
}

#[test]
fn refreshes_materialized_view_first_and_immediately() {
    let start = Instant::now();
    let view = TableInfo {
        kind: TableKind::MaterializedView,
        ..table(9, 0)
    };
    let tables = [table(1, 0), view];
    let mut tracker = clean_tracker(&tables, start);
    let later = start + POLL_INTERVAL * 10;
    tracker.observe(&tables, 1, 200, later);
    assert_eq!(due_oids(&tracker, &tables, later), [9]);
}

#[test]
fn caps_cooldown_regardless_of_job_duration() {
    let start = Instant::now();
    let tables = [table(1, 0)];
    let mut tracker = clean_tracker(&tables, start);
    let changed = [table(1, 1)];
    tracker.observe(&changed, 1, 200, start);
    let duration = Duration::from_secs(3600 * 10);
    complete_job(&mut tracker, &changed, 1, duration, 1, start);
    let changed_again = [table(1, 2)];
    tracker.observe(&changed_again, 2, 300, start);
    assert_eq!(
        due_oids(&tracker, &changed_again, start + POLL_INTERVAL * 1439),
        [0; 0]
    );
    assert_eq!(
        due_oids(&tracker, &changed_again, start + POLL_INTERVAL * 1440),
        [1]
    );
}

#[test]
fn reports_overdue_blocker_to_affected_workflows() {
    let start = Instant::now();
    let mut tracker = CleanupTracker::default();
    let tables = [table(1, 0), table(2, 0)];
    tracker.observe(&tables, 0, 100, start);
    tracker.record_blocker(&tables[0], "a session is in the way".into());
    assert_eq!(tracker.overdue_messages(|_| false), []);
    assert_eq!(
        tracker.overdue_messages(|since| since == start),
        [(
            "w".to_owned(),
            "erased data remains in the data files of public.t1: a session is in the way"
                .to_owned()
        )]
    );
    complete_job(&mut tracker, &tables, 1, Duration::ZERO, 1, start);
    assert_eq!(tracker.overdue_messages(|_| true), []);
}

#[test]
fn falls_back_to_plain_vacuum_after_rewrite_timeout() {
    let start = Instant::now();
    let tables = [table(1, 0)];
    let mut tracker = CleanupTracker::default();
    tracker.observe(&tables, 0, 100, start);
    let first = pending_job(&tracker, &tables, 1, start);
    assert!(first.is_rewrite() && first.runs_inline());
    let timed_out = CleanupProgress {
        remaining: Some(CleanupStage::Vacuum),
        failure: Some(("it is in use".into(), true)),
        durations: exclusive_for(Duration::from_secs(10)),
        ..CleanupProgress::default()
    };
    tracker.record_progress(&first, timed_out, POLL_INTERVAL, start);
    // Ten seconds of exclusive locking cost a cooldown of 100 intervals.
    assert_eq!(
        due_oids(&tracker, &tables, start + POLL_INTERVAL * 99),
        [0; 0]
    );
    assert_eq!(
        due_oids(&tracker, &tables, start + POLL_INTERVAL * 100),
        [1]
    );
    let retry = pending_job(&tracker, &tables, 1, start);
    assert!(!retry.is_rewrite() && !retry.runs_inline() && retry.stage == CleanupStage::Vacuum);
    // The residue of a plain `VACUUM` is reported until the table is rewritten.
    complete_job(&mut tracker, &tables, 1, Duration::ZERO, 1, start);
    assert!(
        tracker.overdue_messages(|_| true)[0]
            .1
            .ends_with(VACUUM_ONLY_MESSAGE)
    );
    assert_eq!(tracker.overdue_messages(|_| false), []);
    let rewritten = [TableInfo {
        relfilenode: 77,
        ..table(1, 0)
    }];
    tracker.observe(&rewritten, 0, 200, start);
    assert_eq!(tracker.overdue_messages(|_| true), []);
}

#[test]
fn failed_analyze_does_not_repeat_rewrite() {
    let start = Instant::now();
    let tables = [table(1, 0)];
    let mut tracker = CleanupTracker::default();
    tracker.observe(&tables, 0, 100, start);
    let first = pending_job(&tracker, &tables, 1, start);
    let partial = CleanupProgress {
        remaining: Some(CleanupStage::Analyze),
        failure: Some(("later".into(), true)),
        next_xid: 300,
        end_lsn: 5,
        ..CleanupProgress::default()
    };
    tracker.record_progress(&first, partial, POLL_INTERVAL, start);
    assert_eq!(tracker.cleaned_lsn(), 5);
    let retry = pending_job(&tracker, &tables, 1, start);
    assert_eq!(retry.stage, CleanupStage::Analyze);
    assert!(!retry.is_rewrite() && retry.runs_inline() && retry.failures == 1);
}

#[test]
fn refreshes_view_again_after_concurrent_erasure() {
    let start = Instant::now();
    let tables = [TableInfo {
        kind: TableKind::MaterializedView,
        has_unique_index: true,
        ..table(9, 0)
    }];
    let mut tracker = CleanupTracker::default();
    tracker.observe(&tables, 0, 100, start);
    let refresh = pending_job(&tracker, &tables, 9, start);
    assert!(refresh.stage == CleanupStage::Refresh && !refresh.runs_inline());
    let partial = |next_xid| CleanupProgress {
        remaining: Some(CleanupStage::Vacuum),
        next_xid,
        ..CleanupProgress::default()
    };
    tracker.observe(&tables, 1, 200, start);
    tracker.record_progress(&refresh, partial(250), POLL_INTERVAL, start);
    let second_refresh = pending_job(&tracker, &tables, 9, start);
    assert_eq!(
        (second_refresh.stage, second_refresh.xid_horizon),
        (CleanupStage::Refresh, 200)
    );
    tracker.record_progress(&second_refresh, partial(300), POLL_INTERVAL, start);
    let vacuum = pending_job(&tracker, &tables, 9, start);
    assert_eq!(
        (vacuum.stage, vacuum.xid_horizon),
        (CleanupStage::Vacuum, 300)
    );
    assert!(vacuum.is_rewrite());
    // An erasure step waits for the view, so a failing refresh is reported early.
    tracker.observe(&tables, 2, 400, start);
    for attempt in 1..=2 {
        let refresh = pending_job(&tracker, &tables, 9, start);
        tracker.record_progress(
            &refresh,
            CleanupProgress::connection_lost(&refresh),
            POLL_INTERVAL,
            start,
        );
        assert_eq!(tracker.overdue_messages(|_| false).len(), attempt - 1);
    }
}

#[test]
fn blocked_rewrite_lets_the_vacuum_run_and_withdraws_the_bound() {
    let (now, mut tracker) = (Instant::now(), CleanupTracker::default());
    let large = |changed_rows| {
        [TableInfo {
            bytes: MAX_TABLE_REWRITE_BYTES + 1,
            ..table(1, changed_rows)
        }]
    };
    let open_window = |tracker: &mut CleanupTracker, day: i64| {
        let start = jiff::Timestamp::from_second(day * 86_400).unwrap();
        tracker.set_window(
            Some(RewriteWindow {
                start,
                closes_at: Some(now + POLL_INTERVAL * 1440),
                bound_days: 4,
            }),
            now,
        );
        tracker.rewrite_days()
    };
    tracker.observe(&large(0), 1, 100, now);
    complete_job(&mut tracker, &large(0), 1, Duration::ZERO, 1, now);
    assert_eq!(open_window(&mut tracker, 0), None);
    tracker.has_rewrite_space = true;
    tracker.resume_rewrites(&large(0), RewriteSchedule::new());
    tracker.observe(&large(1), 2, 200, now);
    let rewrite = pending_job(&tracker, &large(1), 1, now);
    assert!(rewrite.is_rewrite());
    let blocked = CleanupProgress {
        remaining: Some(rewrite.stage),
        failure: Some(("lag".to_owned(), false)),
        ..CleanupProgress::default()
    };
    tracker.record_progress(&rewrite, blocked, POLL_INTERVAL, now + POLL_INTERVAL * 999);
    assert!(!pending_job(&tracker, &large(1), 1, now).is_rewrite());
    assert_eq!(
        [1, 2].map(|day| open_window(&mut tracker, day)),
        [Some(4), None]
    );
}
