//! Computes downtime and consistency metrics from the clients' events, without any I/O.
//!
//! - The *gap* of a set of commits is the longest time within a run in which none of them was
//!   acknowledged. The service's commits are those of the writer and the probes, not those of the
//!   sessions inside a pod.
//! - A *lost* row was acknowledged but is missing from the final primary's table.
//! - A *split-brain* commit was acknowledged on an older timeline after a newer timeline had
//!   acknowledged a commit.
//! - The *stale read window* lasts from a newer timeline's first commit to the last read that a
//!   server on an older timeline served as a primary.

use std::collections::BTreeMap;

use super::check::Found;
use super::event::{Event, Row, Who, seconds};

/// The commits and reads of all clients in a run.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// Acknowledged rows, ordered by the time of the acknowledgment.
    acknowledged: Vec<Row>,
    /// Rows whose commit the client canceled, acknowledged with a warning that they may not be
    /// replicated.
    warned: Vec<Row>,
    /// Rows with an unknown outcome, each with the client's error.
    unknown: Vec<(Row, String)>,
    /// Reads served by a primary, as (request time, response time, timeline).
    reads: Vec<(u64, u64, u32)>,
}

/// The differences between the acknowledged rows and the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wrong {
    /// Acknowledged rows that are missing.
    pub lost: Vec<Row>,
    /// Keys that occur more than once.
    pub duplicates: Vec<(String, u64)>,
}

/// The resumption of a frozen server, which may still complete statements that were sent before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thaw {
    /// When the server resumed.
    pub at: u64,
    /// Statements sent up to this time are tolerated.
    pub excused: u64,
}

impl Ledger {
    #[must_use]
    pub fn new(events: impl IntoIterator<Item = Event>) -> Self {
        let mut ledger = Self::default();
        for event in events {
            match event {
                // A warning exempts a row from the durability check only if the client itself
                // canceled the commit.
                Event::Acknowledged { row, warned: true } if row.who == Who::Cancelling => {
                    ledger.warned.push(row);
                }
                Event::Acknowledged { row, .. } => ledger.acknowledged.push(row),
                Event::Unknown { row, why } => ledger.unknown.push((row, why)),
                Event::Read {
                    sent,
                    at,
                    timeline: Some(timeline),
                    ..
                } => ledger.reads.push((sent, at, timeline)),
                Event::Read { timeline: None, .. } | Event::Session { .. } | Event::End { .. } => {}
            }
        }
        ledger.acknowledged.sort_by_key(|row| row.at);
        ledger.reads.sort_by_key(|read| read.1);
        ledger
    }

    /// Returns the acknowledged rows, ordered by the time of the acknowledgment.
    #[must_use]
    pub fn acknowledged(&self) -> &[Row] {
        &self.acknowledged
    }

    /// Returns the rows whose commit was canceled and then acknowledged with a warning.
    #[must_use]
    pub fn warned(&self) -> &[Row] {
        &self.warned
    }

    /// Returns the rows with an unknown outcome, each with the client's error.
    #[must_use]
    pub fn unknown(&self) -> &[(Row, String)] {
        &self.unknown
    }

    fn service(&self) -> impl Iterator<Item = &Row> {
        self.acknowledged
            .iter()
            .filter(|row| matches!(row.who, Who::Writer | Who::Probe))
    }

    /// Returns the service's gap (its write downtime) between two times, in seconds.
    #[must_use]
    pub fn gap(&self, from: u64, to: u64) -> f64 {
        gap(self.service().map(|row| row.at), from, to)
    }

    /// Returns the gap of the writer alone between two times, in seconds.
    #[must_use]
    pub fn writer_gap(&self, from: u64, to: u64) -> f64 {
        let writers = self.acknowledged.iter().filter(|r| r.who == Who::Writer);
        gap(writers.map(|row| row.at), from, to)
    }

    /// Returns the seconds from `from` to the acknowledgment of the service's first commit sent
    /// after it.
    #[must_use]
    pub fn first_after(&self, from: u64) -> Option<f64> {
        let first = self.service().find(|row| row.sent >= from)?;
        Some(seconds(from, first.at))
    }

    /// Returns the longest latency, in seconds, of the service's commits sent between two times,
    /// including those with an unknown outcome.
    #[must_use]
    pub fn longest_commit(&self, from: u64, to: u64) -> f64 {
        let given_up = self.unknown.iter().map(|(row, _)| row);
        self.service()
            .chain(given_up.filter(|row| matches!(row.who, Who::Writer | Who::Probe)))
            .filter(|row| (from..=to).contains(&row.sent))
            .map(|row| seconds(row.sent, row.at))
            .fold(0.0, f64::max)
    }

    /// Returns the time of the first acknowledged commit on each timeline.
    #[must_use]
    pub fn reigns(&self) -> BTreeMap<u32, u64> {
        let mut reigns = BTreeMap::new();
        for row in &self.acknowledged {
            reigns.entry(row.timeline).or_insert(row.at);
        }
        reigns
    }

    /// Compares the acknowledged rows with the contents of the table.
    #[must_use]
    pub fn compare(&self, found: &Found) -> Wrong {
        Wrong {
            lost: missing(&self.acknowledged, found),
            duplicates: found
                .iter()
                .filter(|(_, count)| **count > 1)
                .map(|(key, _)| key.clone())
                .collect(),
        }
    }

    /// Returns the rows of [`Self::warned`] that are missing from the table.
    #[must_use]
    pub fn warned_lost(&self, found: &Found) -> Vec<Row> {
        missing(&self.warned, found)
    }

    /// Returns the commits acknowledged on an older timeline after a newer timeline's first commit,
    /// except those that `thaw` tolerates.
    #[must_use]
    pub fn dual(&self, thaw: Option<Thaw>) -> Vec<Row> {
        let reigns = self.reigns();
        let excused = |sent: u64| thaw.is_some_and(|thaw| sent <= thaw.excused);
        self.acknowledged
            .iter()
            .filter(|row| {
                deposed(&reigns, row.timeline).is_some_and(|since| row.at > since)
                    && !excused(row.sent)
            })
            .cloned()
            .collect()
    }

    /// Returns the stale read window in seconds. If the server was thawed after the newer
    /// timeline's first commit, the window starts at the thaw.
    #[must_use]
    pub fn stale(&self, thaw: Option<Thaw>) -> f64 {
        let reigns = self.reigns();
        self.reads
            .iter()
            .filter_map(|(_, at, timeline)| {
                let since = deposed(&reigns, *timeline)?;
                let since = thaw.map_or(since, |thaw| since.max(thaw.at));
                (*at > since).then(|| seconds(since, *at))
            })
            .fold(0.0, f64::max)
    }

    /// Counts the reads that a deposed primary served although they were sent after a newer
    /// timeline's first commit, except those that `thaw` tolerates. A read sent earlier may
    /// legitimately return the earlier state.
    #[must_use]
    pub fn stale_reads(&self, thaw: Option<Thaw>) -> usize {
        let reigns = self.reigns();
        let excused = |sent: u64| thaw.is_some_and(|thaw| sent <= thaw.excused);
        let stale = self.reads.iter().filter(|(sent, _, timeline)| {
            deposed(&reigns, *timeline).is_some_and(|since| *sent > since) && !excused(*sent)
        });
        stale.count()
    }
}

/// Returns the time of the first commit on any timeline newer than `timeline`.
fn deposed(reigns: &BTreeMap<u32, u64>, timeline: u32) -> Option<u64> {
    reigns
        .range(timeline.saturating_add(1)..)
        .map(|(_, at)| *at)
        .min()
}

fn missing(rows: &[Row], found: &Found) -> Vec<Row> {
    let there = |row: &&Row| !found.contains_key(&(row.writer.clone(), row.seq));
    rows.iter().filter(there).cloned().collect()
}

/// Returns the longest interval, in seconds, between consecutive points among `from`, the sorted
/// `times` in that range, and `to`.
fn gap(times: impl Iterator<Item = u64>, from: u64, to: u64) -> f64 {
    let mut last = from;
    let mut longest = 0.0f64;
    for at in times
        .filter(|at| (from..=to).contains(at))
        .chain(std::iter::once(to))
    {
        longest = longest.max(seconds(last, at));
        last = at;
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn row(who: Who, seq: u64, at: u64, timeline: u32) -> Row {
        Row {
            who,
            writer: format!("{who:?}"),
            seq,
            sent: at.saturating_sub(3) * MS,
            at: at * MS,
            host: format!("host of {timeline}"),
            timeline,
        }
    }

    fn ack(who: Who, seq: u64, at: u64, timeline: u32) -> Event {
        Event::Acknowledged {
            row: row(who, seq, at, timeline),
            warned: false,
        }
    }

    fn read(at: u64, timeline: Option<u32>) -> Event {
        Event::Read {
            who: Who::Inside,
            sent: (at - 1) * MS,
            at: at * MS,
            host: "old".into(),
            timeline,
        }
    }

    #[test]
    fn the_services_gap_is_what_neither_writer_nor_probe_bridges() {
        let ledger = Ledger::new([
            ack(Who::Writer, 1, 100, 1),
            ack(Who::Writer, 2, 900, 2),
            ack(Who::Probe, 1, 600, 2),
            // Sessions inside a pod do not count as the service.
            ack(Who::Inside, 1, 300, 1),
        ]);
        assert_eq!(ledger.gap(50 * MS, 1000 * MS), 0.5);
        assert_eq!(ledger.writer_gap(50 * MS, 1000 * MS), 0.8);
        // The time before the first commit and after the last one counts too.
        assert_eq!(ledger.gap(0, 3000 * MS), 2.1);
        assert_eq!(ledger.gap(1000 * MS, 3000 * MS), 2.0);
        assert_eq!(Ledger::default().gap(0, 7000 * MS), 7.0);
        assert_eq!(ledger.first_after(590 * MS), Some(0.01));
        assert_eq!(ledger.first_after(900 * MS), None);
    }

    #[test]
    fn what_is_acknowledged_must_be_there_once_and_the_unknown_may_be() {
        let ledger = Ledger::new([
            ack(Who::Writer, 1, 1, 1),
            ack(Who::Probe, 1, 2, 1),
            ack(Who::Inside, 9, 3, 1),
            Event::Unknown {
                row: row(Who::Writer, 2, 4, 1),
                why: "no answer".into(),
            },
            Event::Acknowledged {
                row: row(Who::Cancelling, 1, 5, 1),
                warned: true,
            },
        ]);
        let found = Found::from([
            (("Writer".into(), 1), 1),
            (("Probe".into(), 1), 2),
            (("Writer".into(), 2), 1),
        ]);
        let wrong = ledger.compare(&found);
        assert_eq!(
            wrong
                .lost
                .iter()
                .map(|r| (r.who, r.seq))
                .collect::<Vec<_>>(),
            [(Who::Inside, 9)]
        );
        assert_eq!(wrong.duplicates, [("Probe".to_owned(), 1)]);
        assert_eq!(ledger.warned_lost(&found).len(), 1);
        assert_eq!(
            (
                ledger.acknowledged().len(),
                ledger.warned().len(),
                ledger.unknown().len()
            ),
            (3, 1, 1)
        );
        assert_eq!(ledger.longest_commit(0, 10 * MS), 0.003);
        assert_eq!(ledger.longest_commit(2 * MS, 10 * MS), 0.0);
    }

    #[test]
    fn a_deposed_timeline_may_neither_commit_nor_answer() {
        let ledger = Ledger::new([
            ack(Who::Inside, 1, 100, 1),
            read(150, Some(1)),
            ack(Who::Writer, 1, 200, 2),
            ack(Who::Inside, 2, 250, 1),
            read(260, Some(1)),
            read(300, None),
            // The same server may commit again once it is promoted on a later timeline.
            ack(Who::Inside, 3, 400, 3),
            read(410, Some(3)),
        ]);
        assert_eq!(ledger.reigns().into_keys().collect::<Vec<_>>(), [1, 2, 3]);
        let dual = ledger.dual(None);
        assert_eq!(dual.iter().map(|r| r.seq).collect::<Vec<_>>(), [2]);
        assert_eq!(ledger.stale(None), 0.06);
        assert_eq!(ledger.stale_reads(None), 1);
    }

    #[test]
    fn a_thaw_excuses_what_was_sent_before_it_and_no_more() {
        let ledger = Ledger::new([
            ack(Who::Writer, 1, 200, 2),
            ack(Who::Inside, 1, 1000, 1),
            ack(Who::Inside, 2, 1150, 1),
            read(1020, Some(1)),
        ]);
        let thaw = Thaw {
            at: 990 * MS,
            excused: 1090 * MS,
        };
        let dual = ledger.dual(Some(thaw));
        assert_eq!(dual.iter().map(|r| r.seq).collect::<Vec<_>>(), [2]);
        assert_eq!(ledger.stale(Some(thaw)), 0.03);
        assert_eq!(ledger.stale_reads(Some(thaw)), 0);
        assert_eq!(ledger.stale_reads(None), 1);
        assert_eq!(ledger.dual(None).len(), 2);
    }

    #[test]
    fn without_a_successor_nobody_is_deposed() {
        let ledger = Ledger::new([
            ack(Who::Writer, 1, 1, 4),
            ack(Who::Inside, 1, 2, 4),
            read(3, Some(4)),
        ]);
        assert!(ledger.dual(None).is_empty());
        assert_eq!(ledger.stale(None), 0.0);
        assert_eq!(ledger.stale_reads(None), 0);
    }
}
