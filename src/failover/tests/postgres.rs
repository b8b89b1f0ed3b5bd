//! A model of PostgreSQL: WAL with partial records, locally numbered timelines, WAL receivers and
//! senders, the synchronous quorum, and delays.

use std::collections::BTreeMap;

use crate::{Era, Lsn, Millis, SyncQuorum, Term};

/// A simulated voter ID: slot + 100 × generation.
pub type SimId = u32;

/// The size of a WAL record, in bytes.
pub const RECORD_SIZE: u64 = 8;

/// A WAL record. `chain_hash` identifies the WAL up to and including this record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalRecord {
    pub chain_hash: u64,
    pub previous_hash: u64,
    pub term: Term,
    pub commit: bool,
    /// Whether the record stands for a major version upgrade.
    pub upgrade: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Wal {
    pub records: Vec<WalRecord>,
    /// The bytes received of an incomplete last record.
    pub partial_bytes: u64,
    /// PostgreSQL's own history: each timeline ID and the index of its first record.
    pub timelines: Vec<(u32, usize)>,
    /// The highest timeline for which a history file exists.
    pub max_timeline: u32,
    /// The number of old records that can no longer be streamed.
    pub removed: usize,
}

impl Wal {
    pub fn end(&self) -> Lsn {
        self.records.len() as u64 * RECORD_SIZE
    }

    pub fn receive_lsn(&self) -> Lsn {
        self.end() + self.partial_bytes
    }

    pub fn chain_hash(&self) -> u64 {
        self.records.last().map_or(0, |r| r.chain_hash)
    }

    pub fn contains(&self, index: usize, chain_hash: u64) -> bool {
        self.records
            .get(index)
            .is_some_and(|r| r.chain_hash == chain_hash)
    }

    pub fn append(&mut self, id: u64, term: Term, commit: bool) {
        self.partial_bytes = 0;
        let previous_hash = self.chain_hash();
        let chain_hash = (previous_hash ^ id)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .rotate_left(23)
            ^ id;
        self.records.push(WalRecord {
            chain_hash,
            previous_hash,
            term,
            commit,
            upgrade: false,
        });
    }

    /// Returns the number of major version upgrades.
    pub fn major(&self) -> usize {
        self.records.iter().filter(|r| r.upgrade).count()
    }

    /// Returns the actual eras of this WAL, omitting those that start before `oldest`.
    pub fn eras(&self, oldest: Option<&Era>) -> Vec<(Term, Lsn)> {
        let floor = oldest.map_or(0, |e| e.start);
        let mut eras = self.all_eras();
        eras.retain(|(_, start)| *start >= floor);
        eras
    }

    fn all_eras(&self) -> Vec<(Term, Lsn)> {
        let mut eras: Vec<(Term, Lsn)> = Vec::new();
        for (i, r) in self.records.iter().enumerate() {
            if eras.last().is_none_or(|(term, _)| *term != r.term) {
                eras.push((r.term, i as u64 * RECORD_SIZE));
            }
        }
        eras
    }

    /// Returns whether every record links to its predecessor.
    pub fn is_contiguous(&self) -> bool {
        let mut previous_hash = 0;
        self.records.iter().all(|r| {
            let is_linked = r.previous_hash == previous_hash;
            previous_hash = r.chain_hash;
            is_linked
        })
    }

    /// Forks a new timeline, as PostgreSQL does on promotion.
    pub fn fork(&mut self, id: u64, term: Term) -> (u32, Lsn) {
        let start = self.end();
        self.max_timeline += 1;
        self.timelines.push((self.max_timeline, self.records.len()));
        self.append(id, term, false);
        (self.max_timeline, start)
    }

    /// Returns whether PostgreSQL would let a standby with this WAL stream from `upstream`.
    /// PostgreSQL compares only timeline IDs, so it can be wrong.
    pub fn can_stream_from(&self, upstream: &Self) -> bool {
        if self.records.len() < upstream.removed {
            return false;
        }
        let Some((timeline, _)) = self.timelines.last() else {
            return false;
        };
        let Some(index) = upstream.timelines.iter().position(|(l, _)| l == timeline) else {
            return false;
        };
        match upstream.timelines.get(index + 1) {
            Some((_, switch)) => *switch >= self.records.len(),
            None => self.records.len() <= upstream.records.len(),
        }
    }

    /// Appends streamed records and adopts the upstream's timeline history.
    pub fn receive(
        &mut self,
        records: &[WalRecord],
        partial_bytes: u64,
        timelines: &[(u32, usize)],
        max_timeline: u32,
    ) {
        self.records.extend_from_slice(records);
        self.partial_bytes = partial_bytes;
        let len = self.records.len();
        self.timelines = timelines
            .iter()
            .filter(|(_, start)| *start == 0 || *start < len)
            .copied()
            .collect();
        self.max_timeline = self.max_timeline.max(max_timeline);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostgresState {
    Down,
    /// Recovering, as a standby without an upstream.
    Starting,
    Standby,
    Promoting,
    Primary,
    /// Shutting down cleanly and waiting for the standbys.
    Stopping,
    Stopped,
}

#[derive(Clone, Debug)]
pub struct WalSender {
    pub connection: u64,
    pub flushed: Lsn,
    pub since: Millis,
    pub last_ack: Millis,
}

#[derive(Clone, Debug)]
pub struct Connection {
    pub id: u64,
    pub slot: usize,
    pub run: u64,
}

#[derive(Clone, Debug)]
pub struct Postgres {
    /// Incremented on every stop, to invalidate the events of earlier runs.
    pub run: u64,
    pub state: PostgresState,
    pub wal: Wal,
    /// Whether a data directory exists.
    pub has_data: bool,
    pub upstream: Option<SimId>,
    pub follow_generation: u64,
    pub connection: Option<Connection>,
    pub rejected_since: Option<Millis>,
    pub senders: BTreeMap<SimId, WalSender>,
    /// The quorums that some backend may still use. The last is the one most recently requested.
    pub quorums: Vec<SyncQuorum<SimId>>,
    pub enforced_at: Millis,
    pub term: Term,
    /// The time until which clients are admitted, or 0 without a lease.
    pub lease_expiry: Millis,
    /// All records before this index have been acknowledged.
    pub acknowledged: usize,
    /// False while the node has yet to receive the event that reports a crash.
    pub exit_reported: bool,
    pub slow: bool,
    /// How long the leftover processes of a dead postmaster keep serving and acknowledging after
    /// they are signaled to exit.
    pub linger_time: Millis,
}

impl Postgres {
    pub fn new() -> Self {
        Self {
            run: 0,
            state: PostgresState::Down,
            wal: Wal::default(),
            has_data: false,
            upstream: None,
            follow_generation: 0,
            connection: None,
            rejected_since: None,
            senders: BTreeMap::new(),
            quorums: Vec::new(),
            enforced_at: 0,
            term: 0,
            lease_expiry: 0,
            acknowledged: 0,
            exit_reported: true,
            slow: false,
            linger_time: 0,
        }
    }

    pub fn stop(&mut self, state: PostgresState) {
        self.run += 1;
        self.state = state;
        self.upstream = None;
        self.follow_generation += 1;
        self.connection = None;
        self.senders.clear();
        self.quorums.clear();
        self.lease_expiry = 0;
        self.linger_time = 0;
        self.wal.partial_bytes = 0;
    }

    pub fn is_running(&self) -> bool {
        matches!(
            self.state,
            PostgresState::Standby
                | PostgresState::Promoting
                | PostgresState::Primary
                | PostgresState::Stopping
        )
    }

    pub fn is_primary(&self) -> bool {
        matches!(self.state, PostgresState::Primary | PostgresState::Stopping)
    }

    /// Returns the position up to which commits can be acknowledged under any quorum that a backend
    /// may still use.
    pub fn confirmed_lsn(&self) -> Lsn {
        self.quorums
            .iter()
            .map(|quorum| {
                if quorum.acks == 0 {
                    return self.wal.end();
                }
                let mut flushed: Vec<Lsn> = quorum
                    .members
                    .iter()
                    .filter_map(|m| self.senders.get(m).map(|s| s.flushed))
                    .collect();
                flushed.sort_unstable_by(|a, b| b.cmp(a));
                flushed.get(quorum.acks - 1).copied().unwrap_or(0)
            })
            .max()
            .unwrap_or(0)
    }
}
