//! Detects replication clients that are not instances of the store.
//!
//! The certificate, `application_name` and address of each client are compared with the store's
//! instances. An unauthorized client necessarily holds an instance's private key, because
//! `pg_hba.conf` rejects all others.
//!
//! An unexpected address alone does not make a client unauthorized, unless another client presents
//! the same certificate. Between Kubernetes clusters and on some networks, an instance appears
//! under a different address than its own. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::agent::voter_names::instance_of;

/// A replication client, as PostgreSQL reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationClient {
    /// The PID of the WAL sender.
    pub pid: i32,
    /// The common name of the client certificate.
    pub certificate: String,
    pub name: String,
    /// `None` for a Unix socket connection.
    pub address: Option<IpAddr>,
}

/// A replication client that is not an instance of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownReceiver {
    /// The PID of the WAL sender.
    pub pid: i32,
    /// Describes the client's claimed identity, its address, and why it was rejected.
    pub words: String,
}

/// How long a client stays in the report, so that one that reconnects every second does not change
/// the status every second.
const REMEMBER: Duration = Duration::from_secs(60);
const MOST: usize = 4;

/// Finds unauthorized clients, and keeps the state that this needs between checks.
#[derive(Debug, Default)]
pub struct UnknownReceivers {
    /// When each client was first seen with a duplicate certificate at an unexpected address, by
    /// PID.
    elsewhere: BTreeMap<i32, Instant>,
    /// The PIDs that the previous check returned for termination.
    cut: BTreeSet<i32>,
    /// The reported messages, and when each was last seen.
    reported: BTreeMap<String, Instant>,
}

impl UnknownReceivers {
    /// Returns the clients to terminate now.
    ///
    /// `other_instances` are the store's other instances, and `addresses` their known addresses.
    /// `grace_period` is the time that a moved instance gets for its new address to become known
    /// and its old WAL sender to exit.
    pub fn find(
        &mut self,
        senders: &[ReplicationClient],
        others: &BTreeSet<String>,
        addresses: &BTreeMap<String, IpAddr>,
        patience: Duration,
        now: Instant,
    ) -> Vec<UnknownReceiver> {
        let mut found = Vec::new();
        let mut elsewhere = BTreeMap::new();
        for sender in senders {
            let ReplicationClient {
                pid,
                certificate,
                name,
                ..
            } = sender;
            let from = sender
                .address
                .map_or_else(|| "a local socket".to_owned(), |a| a.to_string());
            let mut stranger = |why: &str| {
                let words = format!(
                    "unauthorized replication client at {from} with the certificate of {certificate} and application_name {name:?}: {why}"
                );
                found.push(UnknownReceiver { pid: *pid, words });
            };
            if !others.contains(certificate) {
                stranger("the certificate does not belong to another instance of this store");
            } else if !calls_itself(name, certificate) {
                stranger("the application_name does not match the certificate");
            } else if double(sender, senders, addresses) {
                let since = *self.elsewhere.get(pid).unwrap_or(&now);
                elsewhere.insert(*pid, since);
                if now.duration_since(since) >= patience {
                    stranger(
                        "the certificate belongs to an instance that is already replicating from another address",
                    );
                }
            }
        }
        self.elsewhere = elsewhere;
        for stranger in &found {
            if self.reported.len() < MOST || self.reported.contains_key(&stranger.words) {
                self.reported.insert(stranger.words.clone(), now);
            }
        }
        self.reported
            .retain(|_, at| now.duration_since(*at) < REMEMBER);
        // A client that is still exiting must not be counted twice.
        found.retain(|stranger| !self.cut.contains(&stranger.pid));
        self.cut = found.iter().map(|stranger| stranger.pid).collect();
        found
    }

    /// Returns the messages about the clients found within the last minute.
    #[must_use]
    pub fn recent(&self) -> Vec<String> {
        self.reported.keys().cloned().collect()
    }
}

/// Returns whether `instance` uses this `application_name` for streaming or cloning.
fn calls_itself(name: &str, instance: &str) -> bool {
    name.contains('/') && instance_of(name) == instance
}

/// Returns whether `client` is not at its instance's known address, while another client with the
/// same certificate is.
fn double(
    sender: &ReplicationClient,
    senders: &[ReplicationClient],
    addresses: &BTreeMap<String, IpAddr>,
) -> bool {
    let Some(known) = addresses.get(&sender.certificate) else {
        return false;
    };
    let there = |s: &ReplicationClient| s.address == Some(*known);
    !there(sender)
        && senders
            .iter()
            .any(|s| s.certificate == sender.certificate && there(s))
}

/// Extracts the common name from a distinguished name in PostgreSQL's format
/// (`/O=x/CN=consumers-2`).
#[must_use]
pub fn common_name(dn: &str) -> &str {
    dn.split('/')
        .find_map(|part| part.strip_prefix("CN="))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(7);

    fn sender(pid: i32, certificate: &str, name: &str, address: &str) -> ReplicationClient {
        ReplicationClient {
            pid,
            certificate: certificate.into(),
            name: name.into(),
            address: Some(address.parse().unwrap()),
        }
    }

    fn find(
        strangers: &mut UnknownReceivers,
        senders: &[ReplicationClient],
        now: Instant,
    ) -> Vec<i32> {
        let others = ["s-2".to_owned(), "s-3".to_owned()].into();
        let addresses = [("s-2".to_owned(), "10.0.0.2".parse().unwrap())].into();
        let found = strangers.find(senders, &others, &addresses, PATIENCE, now);
        found.iter().map(|s| s.pid).collect()
    }

    #[test]
    fn the_stores_own_are_no_strangers_wherever_they_are_seen() {
        let mut strangers = UnknownReceivers::default();
        let now = Instant::now();
        let ours = [
            sender(1, "s-2", "s-2/k3x9", "10.0.0.2"),
            sender(2, "s-2", "s-2/clone", "10.0.0.2"),
            sender(3, "s-3", "s-3/aaaa", "192.0.2.7"),
        ];
        assert_eq!(find(&mut strangers, &ours, now), [0; 0]);
        // The only client with its certificate, at an unexpected address: the network may translate
        // addresses, or the instance has moved.
        let moved = [sender(1, "s-2", "s-2/k3x9", "192.0.2.2")];
        for seconds in [0, 60, 600] {
            let at = now + Duration::from_secs(seconds);
            assert_eq!(find(&mut strangers, &moved, at), [0; 0]);
        }
        assert!(strangers.recent().is_empty());
    }

    #[test]
    fn whoever_is_none_of_them_is_cut_at_once() {
        let mut strangers = UnknownReceivers::default();
        let now = Instant::now();
        let all = [
            sender(1, "s-2", "s-2/k3x9", "10.0.0.2"),
            sender(2, "s-2", "pg_receivewal", "10.0.0.9"),
            sender(3, "s-7", "s-7/k3x9", "10.0.0.9"),
            sender(4, "s-2", "s-3/k3x9", "10.0.0.9"),
            sender(5, "s-1", "s-1/k3x9", "10.0.0.9"),
            sender(6, "", "walreceiver", "10.0.0.9"),
            sender(7, "s-2", "s-2", "10.0.0.2"),
        ];
        assert_eq!(find(&mut strangers, &all, now), [2, 3, 4, 5, 6, 7]);
        assert_eq!(strangers.recent().len(), MOST, "bounded");
        assert_eq!(
            find(&mut strangers, &all[1..2], now),
            [0; 0],
            "still exiting"
        );
        assert_eq!(find(&mut strangers, &all[1..2], now), [2], "did not exit");
        assert!(strangers.recent().contains(
            &"unauthorized replication client at 10.0.0.9 with the certificate of s-2 and application_name \"pg_receivewal\": the \
                application_name does not match the certificate".to_owned()
        ));
        find(&mut strangers, &[], now + REMEMBER);
        assert!(strangers.recent().is_empty());
    }

    #[test]
    fn of_two_with_one_certificate_the_one_that_is_elsewhere_is_cut_after_a_while() {
        let mut strangers = UnknownReceivers::default();
        let now = Instant::now();
        let both = [
            sender(1, "s-2", "s-2/k3x9", "10.0.0.2"),
            sender(2, "s-2", "s-2/k3x9", "10.0.0.9"),
        ];
        assert_eq!(find(&mut strangers, &both, now), [0; 0]);
        assert_eq!(find(&mut strangers, &both, now + PATIENCE), [2]);
        // The grace period restarts if the duplicate was absent from one check.
        find(&mut strangers, &both[..1], now + PATIENCE);
        assert_eq!(find(&mut strangers, &both, now + PATIENCE), [0; 0]);
    }

    #[test]
    fn names_in_certificates() {
        assert_eq!(common_name("/CN=s-2"), "s-2");
        assert_eq!(common_name("/O=a/CN=s-2/L=b"), "s-2");
        assert_eq!(common_name(""), "");
    }
}
