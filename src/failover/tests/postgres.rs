//! A model of PostgreSQL: WAL with partial records, locally numbered timelines, WAL receivers and
//! senders, the synchronous quorum, and delays.

use std::collections::BTreeMap;

use crate::{Era, Lsn, Millis, Rule, Term};

/// A simulated voter ID: slot + 100 × generation.
pub type V = u32;

/// The size of a WAL record, in bytes.
pub const RECORD: u64 = 8;

/// A WAL record. `chain_hash` identifies the WAL up to and including this record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rec {
    pub chain: u64,
    pub before: u64,
    pub term: Term,
    pub commit: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Wal {
    pub recs: Vec<Rec>,
    /// The bytes received of an incomplete last record.
    pub torn: u64,
    /// PostgreSQL's own history: each timeline ID and the index of its first record.
    pub lines: Vec<(u32, usize)>,
    /// The highest timeline for which a history file exists.
    pub newest: u32,
}

impl Wal {
    pub fn end(&self) -> Lsn {
        self.recs.len() as u64 * RECORD
    }

    pub fn received(&self) -> Lsn {
        self.end() + self.torn
    }

    pub fn chain(&self) -> u64 {
        self.recs.last().map_or(0, |r| r.chain)
    }

    pub fn holds(&self, index: usize, chain: u64) -> bool {
        self.recs.get(index).is_some_and(|r| r.chain == chain)
    }

    pub fn append(&mut self, id: u64, term: Term, commit: bool) {
        self.torn = 0;
        let before = self.chain();
        let chain = (before ^ id)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .rotate_left(23)
            ^ id;
        self.recs.push(Rec {
            chain,
            before,
            term,
            commit,
        });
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
        for (i, r) in self.recs.iter().enumerate() {
            if eras.last().is_none_or(|(term, _)| *term != r.term) {
                eras.push((r.term, i as u64 * RECORD));
            }
        }
        eras
    }

    /// Returns whether every record links to its predecessor.
    pub fn whole(&self) -> bool {
        let mut before = 0;
        self.recs.iter().all(|r| {
            let fits = r.before == before;
            before = r.chain;
            fits
        })
    }

    /// Forks a new timeline, as PostgreSQL does on promotion.
    pub fn fork(&mut self, id: u64, term: Term) -> (u32, Lsn) {
        let start = self.end();
        self.newest += 1;
        self.lines.push((self.newest, self.recs.len()));
        self.append(id, term, false);
        (self.newest, start)
    }

    /// Returns whether PostgreSQL would let a standby with this WAL stream from `upstream`.
    /// PostgreSQL compares only timeline IDs, so it can be wrong.
    pub fn accepts(&self, other: &Self) -> bool {
        let Some((line, _)) = self.lines.last() else {
            return false;
        };
        let Some(at) = other.lines.iter().position(|(l, _)| l == line) else {
            return false;
        };
        match other.lines.get(at + 1) {
            Some((_, switch)) => *switch >= self.recs.len(),
            None => self.recs.len() <= other.recs.len(),
        }
    }

    /// Appends streamed records and adopts the upstream's timeline history.
    pub fn receive(&mut self, recs: &[Rec], torn: u64, lines: &[(u32, usize)], newest: u32) {
        self.recs.extend_from_slice(recs);
        self.torn = torn;
        let len = self.recs.len();
        self.lines = lines
            .iter()
            .filter(|(_, start)| *start == 0 || *start < len)
            .copied()
            .collect();
        self.newest = self.newest.max(newest);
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
pub struct Sender {
    pub connection: u64,
    pub flushed: Lsn,
    pub since: Millis,
    pub open: bool,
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
    pub copy: bool,
    pub upstream: Option<V>,
    pub follow: u64,
    pub connection: Option<Connection>,
    pub refused: Option<Millis>,
    pub senders: BTreeMap<V, Sender>,
    /// The quorums that some backend may still use. The last is the one most recently requested.
    pub rules: Vec<Rule<V>>,
    pub enforced_at: Millis,
    pub term: Term,
    /// The time until which clients are admitted, or 0 without a lease.
    pub until: Millis,
    /// All records before this index have been acknowledged.
    pub acknowledged: usize,
    /// False while the node has yet to receive the event that reports a crash.
    pub reported: bool,
    pub slow: bool,
    /// How long the leftover processes of a dead postmaster keep serving and acknowledging after
    /// they are signaled to exit.
    pub remains: Millis,
}

impl Postgres {
    pub fn new() -> Self {
        Self {
            run: 0,
            state: PostgresState::Down,
            wal: Wal::default(),
            copy: false,
            upstream: None,
            follow: 0,
            connection: None,
            refused: None,
            senders: BTreeMap::new(),
            rules: Vec::new(),
            enforced_at: 0,
            term: 0,
            until: 0,
            acknowledged: 0,
            reported: true,
            slow: false,
            remains: 0,
        }
    }

    pub fn stop(&mut self, state: PostgresState) {
        self.run += 1;
        self.state = state;
        self.upstream = None;
        self.follow += 1;
        self.connection = None;
        self.senders.clear();
        self.rules.clear();
        self.until = 0;
        self.remains = 0;
        self.wal.torn = 0;
    }

    pub fn runs(&self) -> bool {
        matches!(
            self.state,
            PostgresState::Standby
                | PostgresState::Promoting
                | PostgresState::Primary
                | PostgresState::Stopping
        )
    }

    pub fn leads(&self) -> bool {
        matches!(self.state, PostgresState::Primary | PostgresState::Stopping)
    }

    /// Returns the position up to which commits can be acknowledged under any quorum that a backend
    /// may still use.
    pub fn released(&self) -> Lsn {
        self.rules
            .iter()
            .map(|rule| {
                if rule.acks == 0 {
                    return self.wal.end();
                }
                let mut flushed: Vec<Lsn> = rule
                    .members
                    .iter()
                    .filter_map(|m| self.senders.get(m).map(|s| s.flushed))
                    .collect();
                flushed.sort_unstable_by(|a, b| b.cmp(a));
                flushed.get(rule.acks - 1).copied().unwrap_or(0)
            })
            .max()
            .unwrap_or(0)
    }
}
