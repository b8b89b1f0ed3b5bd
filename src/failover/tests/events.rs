//! The events in the simulation's queue.

use super::postgres::{SimId, WalRecord};
use super::upgrade::UpgradeStep;
use crate::{Configuration, EraHistory, Event, Message, Millis, SyncQuorum, WitnessState};

#[derive(Clone, Debug)]
pub enum SimEvent {
    Tick {
        slot: usize,
        boot: u64,
    },
    Deliver {
        slot: usize,
        from: SimId,
        to: SimId,
        message: Message<SimId>,
    },
    /// An event for the node that was started as `boot`. Dropped if the instance, or the given run
    /// of PostgreSQL, has restarted.
    NodeEvent {
        slot: usize,
        boot: u64,
        run: Option<u64>,
        event: Event<SimId>,
    },
    /// Stops the WAL receiver. The completion is reported at `done_at` or later. An instance that
    /// was frozen in the meantime performs both steps late, but in this order.
    StopWalReceiver {
        slot: usize,
        boot: u64,
        done_at: Millis,
    },
    DetachDone {
        slot: usize,
        boot: u64,
    },
    PostgresStarted {
        slot: usize,
        run: u64,
    },
    Connect {
        slot: usize,
        follow_generation: u64,
    },
    PullWal {
        slot: usize,
        connection: u64,
    },
    WalArrived {
        slot: usize,
        connection: u64,
        records: Vec<WalRecord>,
        partial_bytes: u64,
        timelines: Vec<(u32, usize)>,
        max_timeline: u32,
    },
    Ack {
        slot: usize,
        run: u64,
        from: SimId,
        connection: u64,
        flushed: u64,
    },
    ConnectionClosed {
        slot: usize,
        run: u64,
        from: SimId,
        connection: u64,
    },
    QuorumEnforced {
        slot: usize,
        boot: u64,
        run: u64,
        quorum: SyncQuorum<SimId>,
    },
    Promoted {
        slot: usize,
        boot: u64,
        run: u64,
        configuration: Configuration<SimId>,
    },
    Write {
        slot: usize,
        run: u64,
    },
    Poll {
        slot: usize,
        boot: u64,
        run: u64,
    },
    LeaseExpiry {
        slot: usize,
        run: u64,
    },
    RebuildDone {
        slot: usize,
        boot: u64,
        run: u64,
        from: SimId,
        history: EraHistory,
    },
    ShutdownProgress {
        slot: usize,
        boot: u64,
        run: u64,
        since: Millis,
    },
    /// The first step of a witness request, which reads the object and later writes it back with
    /// compare-and-swap.
    WitnessRead {
        slot: usize,
        boot: u64,
        message: Option<Message<SimId>>,
        read_started_at: Millis,
    },
    WitnessReadDone {
        slot: usize,
        boot: u64,
        message: Option<Message<SimId>>,
        read_started_at: Millis,
        version: u64,
        witness: WitnessState<SimId>,
    },
    WitnessWrite {
        slot: usize,
        boot: u64,
        version: u64,
        witness: WitnessState<SimId>,
        response: Message<SimId>,
    },
    PollWitness {
        slot: usize,
        boot: u64,
    },
    /// The instance receives the desired voters of the other clusters.
    PollClusters {
        slot: usize,
        boot: u64,
    },
    Upgrade {
        slot: usize,
        boot: u64,
        step: UpgradeStep,
    },
    Restart {
        slot: usize,
    },
    Thaw {
        slot: usize,
    },
    InjectFault,
    HealLink {
        a: usize,
        b: usize,
    },
}

impl SimEvent {
    /// Returns the slot that handles this event. The event is postponed while that instance is
    /// frozen.
    pub fn slot(&self) -> Option<usize> {
        match self {
            Self::Tick { slot, .. }
            | Self::Deliver { slot, .. }
            | Self::NodeEvent { slot, .. }
            | Self::StopWalReceiver { slot, .. }
            | Self::DetachDone { slot, .. }
            | Self::PostgresStarted { slot, .. }
            | Self::Connect { slot, .. }
            | Self::PullWal { slot, .. }
            | Self::WalArrived { slot, .. }
            | Self::Ack { slot, .. }
            | Self::ConnectionClosed { slot, .. }
            | Self::QuorumEnforced { slot, .. }
            | Self::Promoted { slot, .. }
            | Self::Write { slot, .. }
            | Self::Poll { slot, .. }
            | Self::LeaseExpiry { slot, .. }
            | Self::RebuildDone { slot, .. }
            | Self::ShutdownProgress { slot, .. }
            | Self::WitnessReadDone { slot, .. }
            | Self::Upgrade { slot, .. }
            | Self::PollClusters { slot, .. }
            | Self::PollWitness { slot, .. } => Some(*slot),
            Self::WitnessRead { .. }
            | Self::WitnessWrite { .. }
            | Self::Restart { .. }
            | Self::Thaw { .. }
            | Self::InjectFault
            | Self::HealLink { .. } => None,
        }
    }
}
