//! Tests for the scheduling decisions of the cleanup tracker.

use super::*;

const LOOK: Duration = Duration::from_secs(60);

fn table(oid: u32, changes: i64) -> DescribedTable {
    DescribedTable {
        oid,
        name: format!("public.t{oid}"),
        kind: TableKind::Rows,
        has_heirs: false,
        bytes: u64::from(oid),
        changes,
        workflows: ["w".to_owned()].into(),
        file: oid,
        unique: false,
    }
}

fn alone(took: Duration) -> Took {
    Took {
        alone: took,
        ..Took::default()
    }
}

/// Returns the pending job for a table, ignoring when it is due.
fn job(memory: &CleaningMemory, seen: &[DescribedTable], oid: u32, now: Instant) -> CleaningJob {
    let all = memory.due(seen, Duration::ZERO, now + LOOK * 1000);
    all.into_iter().find(|job| job.table.oid == oid).unwrap()
}

/// Completes a table's cleanup, which held an exclusive lock for `duration`.
fn cleaned(
    memory: &mut CleaningMemory,
    seen: &[DescribedTable],
    oid: u32,
    took: Duration,
    end: u64,
    now: Instant,
) {
    let came = CleaningProgress {
        took: alone(took),
        next: 1000,
        end,
        ..CleaningProgress::default()
    };
    let job = job(memory, seen, oid, now);
    memory.worked(&job, came, LOOK, now);
}

fn forget_statistics(memory: &mut CleaningMemory) {
    memory.statistics = Statistics::default();
}

fn due(memory: &CleaningMemory, seen: &[DescribedTable], now: Instant) -> Vec<u32> {
    let due = memory.due(seen, LOOK, now);
    due.iter().map(|job| job.table.oid).collect()
}

/// Returns a tracker that has finished its initial cleanup of `tables`.
fn clean(seen: &[DescribedTable], now: Instant) -> CleaningMemory {
    let mut memory = CleaningMemory::default();
    memory.note(seen, 0, 100, now);
    for table in seen {
        cleaned(&mut memory, seen, table.oid, Duration::ZERO, 1, now);
    }
    forget_statistics(&mut memory);
    memory
}

#[test]
fn who_knows_nothing_cleans_everything_once() {
    let begin = Instant::now();
    let seen = [table(1, 0), table(2, 7)];
    let mut memory = CleaningMemory::default();
    memory.note(&seen, 0, 100, begin);
    assert!(memory.has_work());
    assert_eq!(due(&memory, &seen, begin), [0; 0], "not due immediately");
    assert_eq!(due(&memory, &seen, begin + LOOK), [1, 2]);
}

#[test]
fn only_where_workers_erased_is_there_work() {
    let begin = Instant::now();
    let mut memory = clean(&[table(1, 0), table(2, 0)], begin);
    assert!(!memory.has_work());
    // The application deletes rows.
    let seen = [table(1, 5), table(2, 0)];
    memory.note(&seen, 0, 200, begin + LOOK);
    assert!(!memory.has_work());
    // A worker erases a data subject. The second table is unchanged.
    let later = begin + LOOK * 10;
    memory.note(&seen, 1, 300, later);
    assert_eq!(due(&memory, &seen, later + LOOK), [1]);
    // Another erasure arrives before the cleanup, and is handled after the table's cooldown.
    let more = [table(1, 6), table(2, 0)];
    memory.note(&more, 2, 400, later + LOOK);
    assert_eq!(memory.due(&more, LOOK, later + LOOK)[0].before, 300);
    let took = Duration::from_secs(2);
    cleaned(&mut memory, &more, 1, took, 9, later + LOOK);
    assert_eq!(memory.cleaned_at(), 9);
    memory.note(&more, 2, 500, later + LOOK * 2);
    assert_eq!(due(&memory, &more, later + LOOK * 20), [0; 0]);
    assert_eq!(due(&memory, &more, later + LOOK * 21), [1]);
}

#[test]
fn counts_that_come_late_are_waited_for() {
    let begin = Instant::now();
    let seen = [table(1, 0)];
    let mut memory = clean(&seen, begin);
    let later = begin + COUNTS_LATE * 2;
    assert!(memory.count(0, begin));
    assert!(!memory.count(0, later), "no new erasure");
    // The erasure count changes before the table's row counters do.
    assert!(memory.count(1, later));
    memory.note(&seen, 1, 200, later);
    assert!(!memory.has_work());
    assert!(memory.count(1, later + LOOK));
    let changed = [table(1, 1)];
    memory.note(&changed, 1, 200, later + LOOK);
    assert!(memory.has_work());
    // Polling continues after a cleanup, to detect erasures made during it.
    let then = later + LOOK * 20;
    cleaned(&mut memory, &changed, 1, Duration::ZERO, 1, then);
    forget_statistics(&mut memory);
    assert!(memory.count(1, then + LOOK) && !memory.count(1, then + LOOK * 2));
}

#[test]
fn a_materialized_view_comes_first_and_at_once() {
    let begin = Instant::now();
    let view = DescribedTable {
        kind: TableKind::View,
        ..table(9, 0)
    };
    let seen = [table(1, 0), view];
    let mut memory = clean(&seen, begin);
    let later = begin + LOOK * 10;
    memory.note(&seen, 1, 200, later);
    assert_eq!(due(&memory, &seen, later), [9]);
}

#[test]
fn a_rest_ends_within_hours_whatever_the_work_took() {
    let begin = Instant::now();
    let seen = [table(1, 0)];
    let mut memory = clean(&seen, begin);
    let changed = [table(1, 1)];
    memory.note(&changed, 1, 200, begin);
    let took = Duration::from_secs(3600 * 10);
    cleaned(&mut memory, &changed, 1, took, 1, begin);
    let again = [table(1, 2)];
    memory.note(&again, 2, 300, begin);
    assert_eq!(due(&memory, &again, begin + LOOK * 239), [0; 0]);
    assert_eq!(due(&memory, &again, begin + LOOK * 240), [1]);
}

#[test]
fn what_lasts_is_told_to_those_whom_it_concerns() {
    let begin = Instant::now();
    let mut memory = CleaningMemory::default();
    let seen = [table(1, 0), table(2, 0)];
    memory.note(&seen, 0, 100, begin);
    memory.waits(&seen[0], "a session is in the way".into());
    assert_eq!(memory.late(|_| false), []);
    assert_eq!(
        memory.late(|since| since == begin),
        [(
            "w".to_owned(),
            "erased data remains in the data files of public.t1: a session is in the way"
                .to_owned()
        )]
    );
    cleaned(&mut memory, &seen, 1, Duration::ZERO, 1, begin);
    assert_eq!(memory.late(|_| true), []);
}

#[test]
fn a_rewrite_that_takes_too_long_is_no_rewrite_the_next_time() {
    let begin = Instant::now();
    let seen = [table(1, 0)];
    let mut memory = CleaningMemory::default();
    memory.note(&seen, 0, 100, begin);
    let first = job(&memory, &seen, 1, begin);
    assert!(first.rewrites() && first.is_brief());
    let late = CleaningProgress {
        left: Some(CleaningStage::Rows),
        failed: Some(("it is in use".into(), true)),
        took: alone(Duration::from_secs(10)),
        ..CleaningProgress::default()
    };
    memory.worked(&first, late, LOOK, begin);
    // Ten seconds of exclusive locking cost a cooldown of 100 intervals.
    assert_eq!(due(&memory, &seen, begin + LOOK * 99), [0; 0]);
    assert_eq!(due(&memory, &seen, begin + LOOK * 100), [1]);
    let then = job(&memory, &seen, 1, begin);
    assert!(!then.rewrites() && !then.is_brief() && then.stage == CleaningStage::Rows);
    // The residue of a plain `VACUUM` is reported until the table is rewritten.
    cleaned(&mut memory, &seen, 1, Duration::ZERO, 1, begin);
    assert!(memory.late(|_| true)[0].1.ends_with(LEFT));
    assert_eq!(memory.late(|_| false), []);
    let anew = [DescribedTable {
        file: 77,
        ..table(1, 0)
    }];
    memory.note(&anew, 0, 200, begin);
    assert_eq!(memory.late(|_| true), []);
}

#[test]
fn statistics_that_fail_dont_have_a_table_rewritten_again() {
    let begin = Instant::now();
    let seen = [table(1, 0)];
    let mut memory = CleaningMemory::default();
    memory.note(&seen, 0, 100, begin);
    let first = job(&memory, &seen, 1, begin);
    let half = CleaningProgress {
        left: Some(CleaningStage::Statistics),
        failed: Some(("later".into(), true)),
        next: 300,
        end: 5,
        ..CleaningProgress::default()
    };
    memory.worked(&first, half, LOOK, begin);
    assert_eq!(memory.cleaned_at(), 5);
    let then = job(&memory, &seen, 1, begin);
    assert_eq!(then.stage, CleaningStage::Statistics);
    assert!(!then.rewrites() && then.is_brief() && then.failures == 1);
}

#[test]
fn who_is_erased_while_a_view_is_refreshed_is_not_forgotten() {
    let begin = Instant::now();
    let seen = [DescribedTable {
        kind: TableKind::View,
        unique: true,
        ..table(9, 0)
    }];
    let mut memory = CleaningMemory::default();
    memory.note(&seen, 0, 100, begin);
    let refresh = job(&memory, &seen, 9, begin);
    assert!(refresh.stage == CleaningStage::Refresh && !refresh.is_brief());
    let half = |next| CleaningProgress {
        left: Some(CleaningStage::Rows),
        next,
        ..CleaningProgress::default()
    };
    memory.note(&seen, 1, 200, begin);
    memory.worked(&refresh, half(250), LOOK, begin);
    let again = job(&memory, &seen, 9, begin);
    assert_eq!((again.stage, again.before), (CleaningStage::Refresh, 200));
    memory.worked(&again, half(300), LOOK, begin);
    let rows = job(&memory, &seen, 9, begin);
    assert_eq!((rows.stage, rows.before), (CleaningStage::Rows, 300));
    assert!(rows.rewrites());
    // An erasure step waits for the view, so a failing refresh is reported early.
    memory.note(&seen, 2, 400, begin);
    for times in 1..=2 {
        let refresh = job(&memory, &seen, 9, begin);
        memory.worked(&refresh, CleaningProgress::lost(&refresh), LOOK, begin);
        assert_eq!(memory.late(|_| false).len(), times - 1);
    }
}
