//! Per-peer state: the candidate addresses in order of preference, and the queue of outgoing
//! frames.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use domicile_shared::clock;

/// The maximum number of queued frames per peer.
const OUTBOX: usize = 64;
/// A frame that has been queued for longer is dropped, because its content may be outdated.
const FRESH_MS: u64 = 1000;
/// The maximum number of addresses that are dialed per peer.
const ADDRESSES: usize = 4;
/// How many of those addresses may come from an authenticated connection or from the peer's hello.
const LEARNED: usize = 2;

/// Another instance of the store.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) outbox: Outbox,
    addresses: Mutex<Addresses>,
    pub(super) moved: Notify,
}

/// The candidate addresses of a peer.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// Addresses learned from authenticated connections, most recent first.
    pub(super) learned: VecDeque<SocketAddr>,
    placed: BTreeSet<SocketAddr>,
    /// Whether [`set_peers`](super::Peers::set_peers) has listed this peer.
    pub(super) named: bool,
    /// Increases when the peer advertises a new preferred address. A connection from an older
    /// generation is replaced.
    pub(super) generation: u64,
}

impl Addresses {
    /// Returns the addresses to dial, in order of preference.
    pub(super) fn list(&self) -> Vec<SocketAddr> {
        let placed = self.placed.iter().filter(|a| !self.learned.contains(a));
        let all = self.learned.iter().chain(placed);
        all.copied().take(ADDRESSES).collect()
    }

    /// Makes `address` the preferred address. Returns whether the preference changed.
    pub(super) fn prefer(&mut self, address: SocketAddr) -> bool {
        if self.learned.front() == Some(&address) {
            return false;
        }
        self.learned.retain(|a| *a != address);
        self.learned.push_front(address);
        self.learned.truncate(LEARNED);
        true
    }
}

impl Peer {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            outbox: Outbox::default(),
            addresses: Mutex::default(),
            moved: Notify::new(),
        }
    }

    pub(super) fn addresses(&self) -> MutexGuard<'_, Addresses> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn place(&self, placed: BTreeSet<SocketAddr>) {
        let mut addresses = self.addresses();
        addresses.named = true;
        if addresses.placed != placed {
            addresses.placed = placed;
            self.moved.notify_one();
        }
    }

    pub(super) fn learn(&self, address: SocketAddr) {
        // Ignore addresses that cannot be dialed.
        if address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0 {
            return;
        }
        let mut addresses = self.addresses();
        if addresses.prefer(address) {
            addresses.generation += 1;
            self.moved.notify_one();
        }
    }
}

/// A bounded queue of outgoing frames, each with its enqueue time on the boot-time clock.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    frames: Mutex<VecDeque<(u64, Vec<u8>)>>,
    filled: Notify,
}

impl Outbox {
    fn frames(&self) -> MutexGuard<'_, VecDeque<(u64, Vec<u8>)>> {
        self.frames.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn put(&self, frame: Vec<u8>) {
        let mut frames = self.frames();
        while frames.len() >= OUTBOX {
            frames.pop_front();
        }
        frames.push_back((clock::boottime_ms(), frame));
        self.filled.notify_one();
    }

    /// Removes and returns the oldest frame that has not expired.
    pub(super) fn take(&self) -> Option<Vec<u8>> {
        let mut frames = self.frames();
        let now = clock::boottime_ms();
        loop {
            let (put, frame) = frames.pop_front()?;
            if now.saturating_sub(put) <= FRESH_MS {
                return Some(frame);
            }
        }
    }

    /// Waits until a frame is queued. Supports only one waiter at a time.
    pub(super) async fn filled(&self) {
        while self.frames().is_empty() {
            self.filled.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outbox_keeps_the_newest_and_stays_small() {
        let outbox = Outbox::default();
        for n in 0..1000u32 {
            outbox.put(n.to_be_bytes().to_vec());
        }
        assert_eq!(outbox.frames().len(), OUTBOX);
        assert_eq!(outbox.take().unwrap(), 936u32.to_be_bytes());
        for (put, _) in outbox.frames().iter_mut() {
            *put = clock::boottime_ms() - FRESH_MS - 1;
        }
        outbox.put(vec![7]);
        assert_eq!(outbox.take(), Some(vec![7]), "expired frames are dropped");
        assert_eq!(outbox.take(), None);
    }

    #[test]
    fn the_latest_address_is_the_best_and_their_number_is_bounded() {
        let at = |n: u16| SocketAddr::from(([127, 0, 0, 1], n));
        let peer = Peer::new("s-2");
        peer.place((1..=9).map(at).collect());
        assert_eq!(peer.addresses().list(), [at(1), at(2), at(3), at(4)]);
        for n in [20, 21, 22] {
            peer.learn(at(n));
        }
        assert_eq!(peer.addresses().list(), [at(22), at(21), at(1), at(2)]);
        assert_eq!(peer.addresses().generation, 3);
        peer.learn(at(22));
        peer.learn(SocketAddr::from(([0, 0, 0, 0], 5)));
        assert_eq!(peer.addresses().generation, 3);
    }
}
