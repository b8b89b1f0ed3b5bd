//! The types through which two tasks in a PostgreSQL pod communicate: the instance manager, which
//! runs PostgreSQL, and the failover agent, which takes part in electing the primary. The *store*
//! is the `PrivacyDataStore` resource of their replicated PostgreSQL cluster.
//!
//! The manager reports facts and makes no failover decisions. It starts or clones PostgreSQL as
//! [`AgentView::desired_mode`] requires.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;

use crate::postgres::conninfo::Upstream;
use crate::postgres::procfs::ProcessId;
use crate::postgres::rewind::UpstreamSource;
use crate::postgres::volume_space::SpaceLevel;
use domicile_api::PrivacyDataStore;
use domicile_failover::{Configuration, DesiredMode, EraHistory};
use domicile_shared::tls::Certificate;

/// A message from the manager to the agent.
#[derive(Clone)]
pub enum AgentInput {
    /// The store was updated.
    Store(Arc<PrivacyDataStore>),
    /// The TLS certificate was loaded or renewed.
    Certificate(Certificate),
    /// PostgreSQL was started, with this major version.
    Started { major: u32 },
    /// The primary must stop PostgreSQL for a major version upgrade. Ignored during a change of
    /// role or quorum.
    Upgrade,
    /// The attempt to relink the data directory has ended.
    RelinkEnded,
    /// PostgreSQL exited.
    Exited {
        /// The postmaster that exited. Another may have been started since.
        postmaster: Option<ProcessId>,
        /// Whether the agent stopped it.
        by_agent: bool,
    },
    /// The level of free space on the volume has changed.
    Space(SpaceLevel),
    /// The volume has no data directory, although the store has been initialized.
    Wiped,
    /// The data directory was just initialized and the store's status records it. This instance is
    /// the first voter.
    Bootstrapped,
    /// A clone or rewind from an instance with this history has completed.
    Rebuilt(EraHistory),
    /// A clone has failed.
    RebuildFailed,
    /// The upstream no longer has the WAL that this standby needs.
    Stranded,
    /// This standby's data directory must be replaced, whatever its upstream.
    DataUnusable,
    /// Slot synchronization needs the WAL receiver to use its replication slot, which it does not.
    UseSlot,
    /// The named instance, the target of a requested switchover, has all of the primary's failover
    /// slots.
    SlotsReadyOn(String),
    /// The primary must restart PostgreSQL to lower a parameter. Ignored during a role change.
    RestartPrimary,
    /// The instance is shutting down. A primary must switch over first.
    Shutdown,
}

/// The agent's state, as published to the rest of the instance.
#[derive(Clone, Debug, PartialEq)]
pub struct AgentView {
    /// This instance's voter ID, `NAME/VOLUME`.
    pub me: String,
    /// The mode in which PostgreSQL must run.
    pub desired_mode: DesiredMode<String>,
    /// Whether this instance is the serving primary.
    pub serving: bool,
    /// The latest configuration that this instance has accepted.
    pub configuration: Option<Configuration<String>>,
    /// The configuration that the current primary reports in its heartbeats.
    pub primary_configuration: Option<Configuration<String>>,
    /// The eras of the local WAL. An era is the WAL range that one elected primary wrote.
    pub history: EraHistory,
    /// The instance name of the serving primary, if known.
    pub primary: Option<String>,
    /// The instance to clone or rewind from.
    pub clone_source: Option<UpstreamSource>,
    /// The upgraded instance to relink from.
    pub relink_source: Option<Upstream>,
    /// Whether this instance has begun an upgrade or a relink, and not yet run PostgreSQL again.
    pub upgrading: bool,
    /// The upstream that PostgreSQL is configured to stream from.
    pub upstream: Option<Upstream>,
    /// The value of `synchronous_standby_names` that PostgreSQL enforces.
    pub sync_standby_names: String,
    /// When that value took effect. `None` while it is being changed.
    pub quorum_effective_since: Option<Instant>,
    /// The data directory is being replaced, and does not count toward the quorum.
    pub rebuilding: bool,
    /// Like `rebuilding`, unless an election has already found the WAL that this instance will get.
    pub lacks_wal: bool,
    /// Whether this candidate is streaming or being rebuilt from another voter.
    pub is_obtaining_wal: bool,
    /// Whether an election may need this instance's WAL, as far as it knows.
    pub is_wal_needed: bool,
    /// Whether this volume holds, or once held, the store's data.
    pub has_held_data: bool,
    /// The most recently learned address of each instance.
    pub addresses: BTreeMap<String, IpAddr>,
    /// The distant instances to which the relay (the local replication proxy) has a connection
    /// ready.
    pub relay_sessions: Vec<String>,
    /// Whether the fence annotation names this instance.
    pub fenced: bool,
    /// Set while a failover drill (a chaos test) has frozen this instance. The manager must then
    /// leave PostgreSQL alone.
    pub freeze_message: Option<String>,
    /// Why there is no primary, as far as this instance knows.
    pub stall_message: Option<String>,
    /// Why the witness (the tie-breaking voter) cannot vote, if it is stored in a bucket.
    pub witness_error: Option<String>,
    /// The last failover that made this instance the primary.
    pub failover: Option<FailoverMilestones>,
    /// Whether this instance has completed its switchover, or needs none before it shuts down.
    pub may_shut_down: bool,
}

/// The milestones of one failover.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FailoverMilestones {
    /// The new term (election number).
    pub term: u64,
    pub previous_primary: Option<String>,
    /// One of the API's failover reasons.
    pub reason: &'static str,
    /// When the old primary was declared dead.
    pub detected_at: Option<Timestamp>,
    /// When enough voters had stopped streaming from the old primary.
    pub fenced_at: Option<Timestamp>,
    /// When a majority accepted the new primary.
    pub elected_at: Option<Timestamp>,
    /// When PostgreSQL began to accept writes.
    pub promoted_at: Option<Timestamp>,
}
