//! The types through which the manager and the agent communicate.
//!
//! The manager reports facts and makes no failover decisions. It starts or clones PostgreSQL as
//! [`AgentView::desired_mode`] requires.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;

use crate::postgres::conninfo::Upstream;
use crate::postgres::proc::Proc;
use domicile_api::PrivacyDataStore;
use domicile_failover::{Configuration, History, Wanted};
use domicile_shared::tls::Certificate;

/// A message from the manager to the agent.
#[derive(Clone)]
pub enum AgentInput {
    /// The store was updated.
    Store(Arc<PrivacyDataStore>),
    /// The TLS certificate was loaded or renewed.
    Certificate(Certificate),
    /// PostgreSQL was started.
    Started,
    /// PostgreSQL exited.
    Ended {
        /// The postmaster that exited. Another may have been started since.
        postmaster: Option<Proc>,
        /// Whether the agent stopped it.
        by_agent: bool,
    },
    /// The volume has no data directory, although the store has been initialized.
    Wiped,
    /// The data directory was just initialized and the store's status records it. This instance is
    /// the first voter.
    Founded,
    /// A clone or rewind from a primary with this history has completed.
    Copied(History),
    /// This standby cannot continue to replicate with its current data directory.
    Stranded,
    /// Slot synchronization needs the WAL receiver to use its replication slot, which it does not.
    UseSlot,
    /// The named instance, the target of a requested switchover, has all of the primary's failover
    /// slots.
    SlotsReadyOn(String),
    /// The instance is shutting down. A primary must switch over first.
    Leave,
}

/// The agent's state, as published to the rest of the instance.
#[derive(Clone, Debug, PartialEq)]
pub struct AgentView {
    /// This instance's voter ID.
    pub me: String,
    /// The mode in which PostgreSQL must run.
    pub wanted: Wanted<String>,
    /// Whether this instance is the serving primary.
    pub serving: bool,
    /// The latest configuration that this instance has accepted.
    pub configuration: Option<Configuration<String>>,
    /// The configuration that the current primary reports in its heartbeats.
    pub told: Option<Configuration<String>>,
    /// The eras of the local WAL.
    pub history: History,
    /// The instance name of the serving primary, if known.
    pub primary: Option<String>,
    /// The primary to clone or rewind from.
    pub source: Option<Origin>,
    /// The upstream that PostgreSQL is configured to stream from.
    pub following: Option<Upstream>,
    /// The value of `synchronous_standby_names` that PostgreSQL enforces.
    pub rule: String,
    /// When that value took effect. `None` while it is being changed.
    pub ruled: Option<Instant>,
    /// The data directory is being replaced, and does not count toward the quorum.
    pub rebuilding: bool,
    /// Whether this volume holds, or once held, the store's data.
    pub held: bool,
    /// The most recently learned address of each instance.
    pub addresses: BTreeMap<String, IpAddr>,
    /// The distant instances to which the relay has a connection ready.
    pub sessions: Vec<String>,
    /// Whether the fence annotation names this instance.
    pub fenced: bool,
    /// Set while a drill has frozen this instance. The manager must then leave PostgreSQL alone.
    pub stands_still: Option<String>,
    /// Why there is no primary, as far as this instance knows.
    pub stuck: Option<String>,
    /// Why the bucket witness cannot vote.
    pub no_witness: Option<String>,
    /// The last failover that made this instance the primary.
    pub failover: Option<Failover>,
    /// Whether this instance has completed its switchover, or needs none before it shuts down.
    pub left: bool,
}

/// The primary, as the source of a clone or rewind.
#[derive(Clone, Debug, PartialEq)]
pub struct Origin {
    pub upstream: Upstream,
    /// The eras of the primary's WAL.
    pub history: History,
    /// The last timeline that the primary has in common with the local data directory, if any.
    pub shared: Option<u32>,
}

/// The milestones of one failover.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Failover {
    /// The new term.
    pub term: u64,
    pub previous: Option<String>,
    /// One of the API's failover reasons.
    pub reason: &'static str,
    /// When the old primary was declared dead.
    pub detected: Option<Timestamp>,
    /// When enough voters had detached from the old primary.
    pub fenced: Option<Timestamp>,
    /// When a majority accepted the new primary.
    pub elected: Option<Timestamp>,
    /// When PostgreSQL began to accept writes.
    pub promoted: Option<Timestamp>,
}
