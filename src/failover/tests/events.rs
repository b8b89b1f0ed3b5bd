//! The events in the simulation's queue.

use super::postgres::{Rec, V};
use crate::{Configuration, Event, History, Message, Millis, Register, Rule};

#[derive(Clone, Debug)]
pub enum WorldEvent {
    Tick {
        slot: usize,
        boot: u64,
    },
    Deliver {
        slot: usize,
        from: V,
        to: V,
        message: Message<V>,
    },
    /// An event for the node that was started as `boot`. Dropped if the instance, or the given run
    /// of PostgreSQL, has restarted.
    Tell {
        slot: usize,
        boot: u64,
        run: Option<u64>,
        event: Event<V>,
    },
    /// Stops the WAL receiver. The completion is reported at `done_at` or later. An instance that
    /// was frozen in the meantime performs both steps late, but in this order.
    CutReceiver {
        slot: usize,
        boot: u64,
        done: Millis,
    },
    CutDone {
        slot: usize,
        boot: u64,
    },
    Started {
        slot: usize,
        run: u64,
    },
    Connect {
        slot: usize,
        follow: u64,
    },
    Pull {
        slot: usize,
        connection: u64,
    },
    Arrive {
        slot: usize,
        connection: u64,
        recs: Vec<Rec>,
        torn: u64,
        lines: Vec<(u32, usize)>,
        newest: u32,
    },
    Ack {
        slot: usize,
        run: u64,
        from: V,
        connection: u64,
        flushed: u64,
    },
    Closed {
        slot: usize,
        run: u64,
        from: V,
        connection: u64,
    },
    Enforced {
        slot: usize,
        boot: u64,
        run: u64,
        rule: Rule<V>,
    },
    Promoted {
        slot: usize,
        boot: u64,
        run: u64,
        configuration: Configuration<V>,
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
    Expire {
        slot: usize,
        run: u64,
    },
    Copied {
        slot: usize,
        boot: u64,
        run: u64,
        from: V,
        history: History,
    },
    Closing {
        slot: usize,
        boot: u64,
        run: u64,
        since: Millis,
    },
    /// The first step of a witness request, which reads the object and later writes it back with
    /// compare-and-swap.
    Read {
        slot: usize,
        boot: u64,
        message: Option<Message<V>>,
        asked: Millis,
    },
    Decide {
        slot: usize,
        boot: u64,
        message: Option<Message<V>>,
        asked: Millis,
        version: u64,
        register: Register<V>,
    },
    WriteBack {
        slot: usize,
        boot: u64,
        version: u64,
        register: Register<V>,
        answer: Message<V>,
    },
    Watch {
        slot: usize,
        boot: u64,
    },
    /// The instance receives the desired voters of the other clusters.
    Hear {
        slot: usize,
        boot: u64,
    },
    Restart {
        slot: usize,
    },
    Thaw {
        slot: usize,
    },
    Chaos,
    Heal {
        a: usize,
        b: usize,
    },
}

impl WorldEvent {
    /// Returns the slot that handles this event. The event is postponed while that instance is
    /// frozen.
    pub fn slot(&self) -> Option<usize> {
        match self {
            Self::Tick { slot, .. }
            | Self::Deliver { slot, .. }
            | Self::Tell { slot, .. }
            | Self::CutReceiver { slot, .. }
            | Self::CutDone { slot, .. }
            | Self::Started { slot, .. }
            | Self::Connect { slot, .. }
            | Self::Pull { slot, .. }
            | Self::Arrive { slot, .. }
            | Self::Ack { slot, .. }
            | Self::Closed { slot, .. }
            | Self::Enforced { slot, .. }
            | Self::Promoted { slot, .. }
            | Self::Write { slot, .. }
            | Self::Poll { slot, .. }
            | Self::Expire { slot, .. }
            | Self::Copied { slot, .. }
            | Self::Closing { slot, .. }
            | Self::Decide { slot, .. }
            | Self::Hear { slot, .. }
            | Self::Watch { slot, .. } => Some(*slot),
            Self::Read { .. }
            | Self::WriteBack { .. }
            | Self::Restart { .. }
            | Self::Thaw { .. }
            | Self::Chaos
            | Self::Heal { .. } => None,
        }
    }
}
