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

use super::event::{ClientEvent, ClientKind, SentRow, seconds_between};
use super::table::RowCounts;

/// The commits and reads of all clients in a run.
#[derive(Clone, Debug, Default)]
pub struct CommitHistory {
    /// Acknowledged rows, ordered by the time of the acknowledgment.
    acknowledged: Vec<SentRow>,
    /// Rows whose commit the client canceled, acknowledged with a warning that they may not be
    /// replicated.
    warned: Vec<SentRow>,
    /// Rows with an unknown outcome, each with the client's error.
    unknown: Vec<(SentRow, String)>,
    /// Reads served by a primary, as (request time, response time, timeline).
    reads: Vec<(u64, u64, u32)>,
}

/// The differences between the acknowledged rows and the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowAnomalies {
    /// Acknowledged rows that are missing.
    pub lost: Vec<SentRow>,
    /// Keys that occur more than once.
    pub duplicates: Vec<(String, u64)>,
}

/// The resumption of a frozen server, which may still complete statements that were sent before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thaw {
    /// When the server resumed.
    pub at: u64,
    /// Statements sent up to this time are tolerated.
    pub tolerated_until: u64,
}

impl CommitHistory {
    #[must_use]
    pub fn new(events: impl IntoIterator<Item = ClientEvent>) -> Self {
        let mut history = Self::default();
        for event in events {
            match event {
                // A warning exempts a row from the durability check only if the client itself
                // canceled the commit.
                ClientEvent::Acknowledged { row, warned: true }
                    if row.client == ClientKind::Cancelling =>
                {
                    history.warned.push(row);
                }
                ClientEvent::Acknowledged { row, .. } => history.acknowledged.push(row),
                ClientEvent::Unknown { row, error } => history.unknown.push((row, error)),
                ClientEvent::Read {
                    sent,
                    at,
                    timeline: Some(timeline),
                    ..
                } => history.reads.push((sent, at, timeline)),
                ClientEvent::Read { timeline: None, .. }
                | ClientEvent::Session { .. }
                | ClientEvent::End { .. } => {}
            }
        }
        history.acknowledged.sort_by_key(|row| row.at);
        history.reads.sort_by_key(|read| read.1);
        history
    }

    /// Returns the acknowledged rows, ordered by the time of the acknowledgment.
    #[must_use]
    pub fn acknowledged(&self) -> &[SentRow] {
        &self.acknowledged
    }

    /// Returns the rows whose commit was canceled and then acknowledged with a warning.
    #[must_use]
    pub fn warned(&self) -> &[SentRow] {
        &self.warned
    }

    /// Returns the rows with an unknown outcome, each with the client's error.
    #[must_use]
    pub fn unknown(&self) -> &[(SentRow, String)] {
        &self.unknown
    }

    fn service_commits(&self) -> impl Iterator<Item = &SentRow> {
        self.acknowledged
            .iter()
            .filter(|row| matches!(row.client, ClientKind::Writer | ClientKind::Probe))
    }

    /// Returns the service's gap (its write downtime) between two times, in seconds.
    #[must_use]
    pub fn gap(&self, from: u64, to: u64) -> f64 {
        longest_gap(self.service_commits().map(|row| row.at), from, to)
    }

    /// Returns the gap of the writer alone between two times, in seconds.
    #[must_use]
    pub fn writer_gap(&self, from: u64, to: u64) -> f64 {
        let writers = self
            .acknowledged
            .iter()
            .filter(|r| r.client == ClientKind::Writer);
        longest_gap(writers.map(|row| row.at), from, to)
    }

    /// Returns the seconds from `from` to the acknowledgment of the service's first commit sent
    /// after it.
    #[must_use]
    pub fn time_to_next_commit(&self, from: u64) -> Option<f64> {
        let first = self.service_commits().find(|row| row.sent >= from)?;
        Some(seconds_between(from, first.at))
    }

    /// Returns the longest latency, in seconds, of the service's commits sent between two times,
    /// including those with an unknown outcome.
    #[must_use]
    pub fn longest_commit(&self, from: u64, to: u64) -> f64 {
        let abandoned = self.unknown.iter().map(|(row, _)| row);
        self.service_commits()
            .chain(
                abandoned
                    .filter(|row| matches!(row.client, ClientKind::Writer | ClientKind::Probe)),
            )
            .filter(|row| (from..=to).contains(&row.sent))
            .map(|row| seconds_between(row.sent, row.at))
            .fold(0.0, f64::max)
    }

    /// Returns the time of the first acknowledged commit on each timeline.
    #[must_use]
    pub fn first_commit_by_timeline(&self) -> BTreeMap<u32, u64> {
        let mut first_commits = BTreeMap::new();
        for row in &self.acknowledged {
            first_commits.entry(row.timeline).or_insert(row.at);
        }
        first_commits
    }

    /// Compares the acknowledged rows with the contents of the table.
    #[must_use]
    pub fn find_anomalies(&self, table: &RowCounts) -> RowAnomalies {
        RowAnomalies {
            lost: missing_rows(&self.acknowledged, table),
            duplicates: table
                .iter()
                .filter(|(_, count)| **count > 1)
                .map(|(key, _)| key.clone())
                .collect(),
        }
    }

    /// Returns the rows of [`Self::warned`] that are missing from the table.
    #[must_use]
    pub fn warned_lost(&self, table: &RowCounts) -> Vec<SentRow> {
        missing_rows(&self.warned, table)
    }

    /// Returns the commits acknowledged on an older timeline after a newer timeline's first commit,
    /// except those that `thaw` tolerates.
    #[must_use]
    pub fn split_brain_commits(&self, thaw: Option<Thaw>) -> Vec<SentRow> {
        let first_commits = self.first_commit_by_timeline();
        let is_tolerated = |sent: u64| thaw.is_some_and(|thaw| sent <= thaw.tolerated_until);
        self.acknowledged
            .iter()
            .filter(|row| {
                deposed_at(&first_commits, row.timeline).is_some_and(|since| row.at > since)
                    && !is_tolerated(row.sent)
            })
            .cloned()
            .collect()
    }

    /// Returns the stale read window in seconds. If the server was thawed after the newer
    /// timeline's first commit, the window starts at the thaw.
    #[must_use]
    pub fn stale_read_window(&self, thaw: Option<Thaw>) -> f64 {
        let first_commits = self.first_commit_by_timeline();
        self.reads
            .iter()
            .filter_map(|(_, at, timeline)| {
                let since = deposed_at(&first_commits, *timeline)?;
                let since = thaw.map_or(since, |thaw| since.max(thaw.at));
                (*at > since).then(|| seconds_between(since, *at))
            })
            .fold(0.0, f64::max)
    }

    /// Counts the reads that a deposed primary served although they were sent after a newer
    /// timeline's first commit, except those that `thaw` tolerates. A read sent earlier may
    /// legitimately return the earlier state.
    #[must_use]
    pub fn stale_read_count(&self, thaw: Option<Thaw>) -> usize {
        let first_commits = self.first_commit_by_timeline();
        let is_tolerated = |sent: u64| thaw.is_some_and(|thaw| sent <= thaw.tolerated_until);
        let stale = self.reads.iter().filter(|(sent, _, timeline)| {
            deposed_at(&first_commits, *timeline).is_some_and(|since| *sent > since)
                && !is_tolerated(*sent)
        });
        stale.count()
    }
}

/// Returns the time of the first commit on any timeline newer than `timeline`.
fn deposed_at(first_commits: &BTreeMap<u32, u64>, timeline: u32) -> Option<u64> {
    first_commits
        .range(timeline.saturating_add(1)..)
        .map(|(_, at)| *at)
        .min()
}

fn missing_rows(rows: &[SentRow], table: &RowCounts) -> Vec<SentRow> {
    let is_missing = |row: &&SentRow| !table.contains_key(&(row.writer.clone(), row.seq));
    rows.iter().filter(is_missing).cloned().collect()
}

/// Returns the longest interval, in seconds, between consecutive points among `from`, the sorted
/// `times` in that range, and `to`.
fn longest_gap(times: impl Iterator<Item = u64>, from: u64, to: u64) -> f64 {
    let mut last = from;
    let mut longest = 0.0f64;
    for at in times
        .filter(|at| (from..=to).contains(at))
        .chain(std::iter::once(to))
    {
        longest = longest.max(seconds_between(last, at));
        last = at;
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn row(client: ClientKind, seq: u64, at: u64, timeline: u32) -> SentRow {
        SentRow {
            client,
            writer: format!("{client:?}"),
            seq,
            sent: at.saturating_sub(3) * MS,
            at: at * MS,
            host: format!("host of {timeline}"),
            timeline,
        }
    }

    fn ack(client: ClientKind, seq: u64, at: u64, timeline: u32) -> ClientEvent {
        ClientEvent::Acknowledged {
            row: row(client, seq, at, timeline),
            warned: false,
        }
    }

    fn read(at: u64, timeline: Option<u32>) -> ClientEvent {
        ClientEvent::Read {
            client: ClientKind::Inside,
            sent: (at - 1) * MS,
            at: at * MS,
            host: "old".into(),
            timeline,
        }
    }

    #[test]
    fn gap_is_longest_time_without_writer_or_probe_commit() {
        let history = CommitHistory::new([
            ack(ClientKind::Writer, 1, 100, 1),
            ack(ClientKind::Writer, 2, 900, 2),
            ack(ClientKind::Probe, 1, 600, 2),
            // Sessions inside a pod do not count as the service.
            ack(ClientKind::Inside, 1, 300, 1),
        ]);
        assert_eq!(history.gap(50 * MS, 1000 * MS), 0.5);
        assert_eq!(history.writer_gap(50 * MS, 1000 * MS), 0.8);
        // The time before the first commit and after the last one counts too.
        assert_eq!(history.gap(0, 3000 * MS), 2.1);
        assert_eq!(history.gap(1000 * MS, 3000 * MS), 2.0);
        assert_eq!(CommitHistory::default().gap(0, 7000 * MS), 7.0);
        assert_eq!(history.time_to_next_commit(590 * MS), Some(0.01));
        assert_eq!(history.time_to_next_commit(900 * MS), None);
    }

    #[test]
    fn detects_lost_and_duplicate_rows_and_ignores_unknown_ones() {
        let history = CommitHistory::new([
            ack(ClientKind::Writer, 1, 1, 1),
            ack(ClientKind::Probe, 1, 2, 1),
            ack(ClientKind::Inside, 9, 3, 1),
            ClientEvent::Unknown {
                row: row(ClientKind::Writer, 2, 4, 1),
                error: "no answer".into(),
            },
            ClientEvent::Acknowledged {
                row: row(ClientKind::Cancelling, 1, 5, 1),
                warned: true,
            },
        ]);
        let table = RowCounts::from([
            (("Writer".into(), 1), 1),
            (("Probe".into(), 1), 2),
            (("Writer".into(), 2), 1),
        ]);
        let anomalies = history.find_anomalies(&table);
        assert_eq!(
            anomalies
                .lost
                .iter()
                .map(|r| (r.client, r.seq))
                .collect::<Vec<_>>(),
            [(ClientKind::Inside, 9)]
        );
        assert_eq!(anomalies.duplicates, [("Probe".to_owned(), 1)]);
        assert_eq!(history.warned_lost(&table).len(), 1);
        assert_eq!(
            (
                history.acknowledged().len(),
                history.warned().len(),
                history.unknown().len()
            ),
            (3, 1, 1)
        );
        assert_eq!(history.longest_commit(0, 10 * MS), 0.003);
        assert_eq!(history.longest_commit(2 * MS, 10 * MS), 0.0);
    }

    #[test]
    fn detects_commits_and_reads_on_deposed_timeline() {
        let history = CommitHistory::new([
            ack(ClientKind::Inside, 1, 100, 1),
            read(150, Some(1)),
            ack(ClientKind::Writer, 1, 200, 2),
            ack(ClientKind::Inside, 2, 250, 1),
            read(260, Some(1)),
            read(300, None),
            // The same server may commit again once it is promoted on a later timeline.
            ack(ClientKind::Inside, 3, 400, 3),
            read(410, Some(3)),
        ]);
        assert_eq!(
            history
                .first_commit_by_timeline()
                .into_keys()
                .collect::<Vec<_>>(),
            [1, 2, 3]
        );
        let split_brain = history.split_brain_commits(None);
        assert_eq!(split_brain.iter().map(|r| r.seq).collect::<Vec<_>>(), [2]);
        assert_eq!(history.stale_read_window(None), 0.06);
        assert_eq!(history.stale_read_count(None), 1);
    }

    #[test]
    fn thaw_tolerates_only_statements_sent_before_cutoff() {
        let history = CommitHistory::new([
            ack(ClientKind::Writer, 1, 200, 2),
            ack(ClientKind::Inside, 1, 1000, 1),
            ack(ClientKind::Inside, 2, 1150, 1),
            read(1020, Some(1)),
        ]);
        let thaw = Thaw {
            at: 990 * MS,
            tolerated_until: 1090 * MS,
        };
        let split_brain = history.split_brain_commits(Some(thaw));
        assert_eq!(split_brain.iter().map(|r| r.seq).collect::<Vec<_>>(), [2]);
        assert_eq!(history.stale_read_window(Some(thaw)), 0.03);
        assert_eq!(history.stale_read_count(Some(thaw)), 0);
        assert_eq!(history.stale_read_count(None), 1);
        assert_eq!(history.split_brain_commits(None).len(), 2);
    }

    #[test]
    fn single_timeline_has_no_split_brain() {
        let history = CommitHistory::new([
            ack(ClientKind::Writer, 1, 1, 4),
            ack(ClientKind::Inside, 1, 2, 4),
            read(3, Some(4)),
        ]);
        assert!(history.split_brain_commits(None).is_empty());
        assert_eq!(history.stale_read_window(None), 0.0);
        assert_eq!(history.stale_read_count(None), 0);
    }
}
