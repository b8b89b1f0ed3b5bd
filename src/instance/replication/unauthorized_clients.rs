//! Detects replication clients that are not instances of this store (a replicated PostgreSQL
//! cluster), so that the instance manager can terminate and report them.
//!
//! The certificate, `application_name` and address of each client are compared with the store's
//! instances. An unauthorized client necessarily holds an instance's private key, because
//! `pg_hba.conf` rejects all others.
//!
//! An unexpected address alone is tolerated, because an instance can appear under another address
//! between Kubernetes clusters and on some networks. Such a client is unauthorized only if a second
//! client presents the same certificate from the expected address. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::agent::voter_ids::instance_of;

/// A replication client, as PostgreSQL reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationClient {
    /// The PID of the WAL sender.
    pub pid: i32,
    /// The common name of the client certificate.
    pub certificate: String,
    pub application_name: String,
    /// `None` for a Unix socket connection.
    pub address: Option<IpAddr>,
}

/// A replication client that is not an instance of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnauthorizedClient {
    /// The PID of the WAL sender.
    pub pid: i32,
    /// Describes the client's claimed identity, its address, and why it was rejected.
    pub message: String,
}

/// How long a client stays in the report, so that one that reconnects every second does not change
/// the status every second.
const REPORT_RETENTION: Duration = Duration::from_secs(60);
const MAX_REPORTED_CLIENTS: usize = 4;

/// Finds unauthorized clients, and keeps the state that this needs between checks.
#[derive(Debug, Default)]
pub struct UnauthorizedClientDetector {
    /// When each client was first seen with a duplicate certificate at an unexpected address, by
    /// PID.
    duplicate_since: BTreeMap<i32, Instant>,
    /// The PIDs that the previous check returned for termination.
    terminating: BTreeSet<i32>,
    /// The reported messages, and when each was last seen.
    reported: BTreeMap<String, Instant>,
}

impl UnauthorizedClientDetector {
    /// Returns the clients to terminate now.
    ///
    /// `other_instances` are the store's other instances, and `addresses` their known addresses.
    /// `grace_period` is the time that a moved instance gets for its new address to become known
    /// and its old WAL sender to exit.
    pub fn find(
        &mut self,
        clients: &[ReplicationClient],
        other_instances: &BTreeSet<String>,
        addresses: &BTreeMap<String, IpAddr>,
        grace_period: Duration,
        now: Instant,
    ) -> Vec<UnauthorizedClient> {
        let mut found = Vec::new();
        let mut duplicate_since = BTreeMap::new();
        for client in clients {
            let ReplicationClient {
                pid,
                certificate,
                application_name,
                ..
            } = client;
            let origin = client
                .address
                .map_or_else(|| "a local socket".to_owned(), |a| a.to_string());
            let mut unauthorized = |reason: &str| {
                let message = format!(
                    "unauthorized replication client at {origin} with the certificate of {certificate} and application_name {application_name:?}: {reason}"
                );
                found.push(UnauthorizedClient { pid: *pid, message });
            };
            if !other_instances.contains(certificate) {
                unauthorized("the certificate does not belong to another instance of this store");
            } else if !is_application_name_of(application_name, certificate) {
                unauthorized("the application_name does not match the certificate");
            } else if is_duplicate(client, clients, addresses) {
                let since = *self.duplicate_since.get(pid).unwrap_or(&now);
                duplicate_since.insert(*pid, since);
                if now.duration_since(since) >= grace_period {
                    unauthorized(
                        "the certificate belongs to an instance that is already replicating from another address",
                    );
                }
            }
        }
        self.duplicate_since = duplicate_since;
        for unauthorized in &found {
            if self.reported.len() < MAX_REPORTED_CLIENTS
                || self.reported.contains_key(&unauthorized.message)
            {
                self.reported.insert(unauthorized.message.clone(), now);
            }
        }
        self.reported
            .retain(|_, at| now.duration_since(*at) < REPORT_RETENTION);
        // A client that is still exiting must not be counted twice.
        found.retain(|unauthorized| !self.terminating.contains(&unauthorized.pid));
        self.terminating = found.iter().map(|unauthorized| unauthorized.pid).collect();
        found
    }

    /// Returns the messages about the clients found within the last minute.
    #[must_use]
    pub fn recent_messages(&self) -> Vec<String> {
        self.reported.keys().cloned().collect()
    }
}

/// Returns whether `instance` uses this `application_name` for streaming or cloning.
fn is_application_name_of(application_name: &str, instance: &str) -> bool {
    application_name.contains('/') && instance_of(application_name) == instance
}

/// Returns whether `client` is not at its instance's known address, while another client with the
/// same certificate is.
fn is_duplicate(
    client: &ReplicationClient,
    clients: &[ReplicationClient],
    addresses: &BTreeMap<String, IpAddr>,
) -> bool {
    let Some(known_address) = addresses.get(&client.certificate) else {
        return false;
    };
    let at_known_address = |s: &ReplicationClient| s.address == Some(*known_address);
    !at_known_address(client)
        && clients
            .iter()
            .any(|s| s.certificate == client.certificate && at_known_address(s))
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

    const GRACE_PERIOD: Duration = Duration::from_secs(7);

    fn replication_client(
        pid: i32,
        certificate: &str,
        application_name: &str,
        address: &str,
    ) -> ReplicationClient {
        ReplicationClient {
            pid,
            certificate: certificate.into(),
            application_name: application_name.into(),
            address: Some(address.parse().unwrap()),
        }
    }

    fn find_pids(
        detector: &mut UnauthorizedClientDetector,
        clients: &[ReplicationClient],
        now: Instant,
    ) -> Vec<i32> {
        let other_instances = ["s-2".to_owned(), "s-3".to_owned()].into();
        let addresses = [("s-2".to_owned(), "10.0.0.2".parse().unwrap())].into();
        let found = detector.find(clients, &other_instances, &addresses, GRACE_PERIOD, now);
        found.iter().map(|s| s.pid).collect()
    }

    #[test]
    fn accepts_store_instances_at_any_address() {
        let mut detector = UnauthorizedClientDetector::default();
        let now = Instant::now();
        let instances = [
            replication_client(1, "s-2", "s-2/k3x9", "10.0.0.2"),
            replication_client(2, "s-2", "s-2/clone", "10.0.0.2"),
            replication_client(3, "s-3", "s-3/aaaa", "192.0.2.7"),
        ];
        assert_eq!(find_pids(&mut detector, &instances, now), [0; 0]);
        // The only client with its certificate, at an unexpected address: the network may translate
        // addresses, or the instance has moved.
        let moved = [replication_client(1, "s-2", "s-2/k3x9", "192.0.2.2")];
        for seconds in [0, 60, 600] {
            let at = now + Duration::from_secs(seconds);
            assert_eq!(find_pids(&mut detector, &moved, at), [0; 0]);
        }
        assert!(detector.recent_messages().is_empty());
    }

    #[test]
    fn flags_unknown_clients_immediately() {
        let mut detector = UnauthorizedClientDetector::default();
        let now = Instant::now();
        let clients = [
            replication_client(1, "s-2", "s-2/k3x9", "10.0.0.2"),
            replication_client(2, "s-2", "pg_receivewal", "10.0.0.9"),
            replication_client(3, "s-7", "s-7/k3x9", "10.0.0.9"),
            replication_client(4, "s-2", "s-3/k3x9", "10.0.0.9"),
            replication_client(5, "s-1", "s-1/k3x9", "10.0.0.9"),
            replication_client(6, "", "walreceiver", "10.0.0.9"),
            replication_client(7, "s-2", "s-2", "10.0.0.2"),
        ];
        assert_eq!(find_pids(&mut detector, &clients, now), [2, 3, 4, 5, 6, 7]);
        assert_eq!(
            detector.recent_messages().len(),
            MAX_REPORTED_CLIENTS,
            "bounded"
        );
        assert_eq!(
            find_pids(&mut detector, &clients[1..2], now),
            [0; 0],
            "still exiting"
        );
        assert_eq!(
            find_pids(&mut detector, &clients[1..2], now),
            [2],
            "did not exit"
        );
        assert!(detector.recent_messages().contains(
            &"unauthorized replication client at 10.0.0.9 with the certificate of s-2 and application_name \"pg_receivewal\": the \
                application_name does not match the certificate".to_owned()
        ));
        find_pids(&mut detector, &[], now + REPORT_RETENTION);
        assert!(detector.recent_messages().is_empty());
    }

    #[test]
    fn flags_duplicate_certificate_after_grace_period() {
        let mut detector = UnauthorizedClientDetector::default();
        let now = Instant::now();
        let both = [
            replication_client(1, "s-2", "s-2/k3x9", "10.0.0.2"),
            replication_client(2, "s-2", "s-2/k3x9", "10.0.0.9"),
        ];
        assert_eq!(find_pids(&mut detector, &both, now), [0; 0]);
        assert_eq!(find_pids(&mut detector, &both, now + GRACE_PERIOD), [2]);
        // The grace period restarts if the duplicate was absent from one check.
        find_pids(&mut detector, &both[..1], now + GRACE_PERIOD);
        assert_eq!(find_pids(&mut detector, &both, now + GRACE_PERIOD), [0; 0]);
    }

    #[test]
    fn extracts_common_name() {
        assert_eq!(common_name("/CN=s-2"), "s-2");
        assert_eq!(common_name("/O=a/CN=s-2/L=b"), "s-2");
        assert_eq!(common_name(""), "");
    }
}
