//! Selects the PostgreSQL primary to which the connection pooler routes connections, from the
//! status that each instance reports.
//!
//! Connections go only to an instance that reports that it accepts writes. Existing connections to
//! an unresponsive primary are kept until another instance serves, because the primary may only be
//! slow.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use domicile_api::pooling::PrimaryStatus;

/// A primary whose status is older than this gets no new connections, because they would hang.
const MAX_STATUS_AGE: Duration = Duration::from_millis(500);

/// The current routing decision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The current or last known primary. Connections to any other address are closed.
    pub primary: Option<SocketAddr>,
    /// Whether new connections may go to the primary.
    pub accepting: bool,
    /// Whether the primary is about to switch over, so that no new transactions may start on it.
    pub switchover_pending: bool,
}

/// The latest status of each instance.
#[derive(Clone, Debug, Default)]
pub struct InstanceStatuses {
    /// By instance name: its address, and its status with the time of receipt. The status is `None`
    /// if the last poll failed.
    latest: BTreeMap<String, (SocketAddr, Option<(PrimaryStatus, Instant)>)>,
}

impl InstanceStatuses {
    /// Records the result of a poll. `status` is the instance's response with its time of receipt,
    /// or `None` if the poll failed.
    pub fn record(
        &mut self,
        instance: &str,
        address: SocketAddr,
        status: Option<(PrimaryStatus, Instant)>,
    ) {
        self.latest.insert(instance.to_owned(), (address, status));
    }

    /// Forgets all instances except `instances`.
    pub fn retain(&mut self, instances: &[String]) {
        self.latest.retain(|name, _| instances.contains(name));
    }

    /// Returns the new route, given the previous one. Among the instances that accept writes
    /// (`serves`), the one with the highest term (election number) is the primary. `leaves` in its
    /// status announces a switchover.
    #[must_use]
    pub fn route(&self, previous: Route, now: Instant) -> Route {
        let serving = self.latest.values().filter_map(|(address, status)| {
            let (status, received_at) = status.as_ref()?;
            status
                .serves
                .then_some((status.term, *address, status.leaves, *received_at))
        });
        match serving.max_by_key(|(term, ..)| *term) {
            Some((_, address, switchover_pending, received_at)) => Route {
                primary: Some(address),
                accepting: !switchover_pending && now.duration_since(received_at) < MAX_STATUS_AGE,
                switchover_pending,
            },
            None => Route {
                accepting: false,
                ..previous
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance_address(host: u8) -> SocketAddr {
        ([10, 0, 0, host], 5432).into()
    }

    fn primary_status(serves: bool, term: u64, switchover_pending: bool) -> PrimaryStatus {
        PrimaryStatus {
            serves,
            term,
            leaves: switchover_pending,
        }
    }

    #[test]
    fn connections_follow_the_latest_primary() {
        let (mut statuses, now) = (InstanceStatuses::default(), Instant::now());
        assert_eq!(statuses.route(Route::default(), now), Route::default());
        statuses.record(
            "s-1",
            instance_address(1),
            Some((primary_status(true, 3, false), now)),
        );
        statuses.record(
            "s-2",
            instance_address(2),
            Some((primary_status(false, 3, false), now)),
        );
        let first = Route {
            primary: Some(instance_address(1)),
            accepting: true,
            switchover_pending: false,
        };
        assert_eq!(statuses.route(Route::default(), now), first);

        // The primary is unresponsive: existing connections stay, and new ones are held.
        let later = now + Duration::from_secs(1);
        assert_eq!(
            statuses.route(first, later),
            Route {
                accepting: false,
                ..first
            }
        );
        // Another instance serves, while the old primary may still claim to serve too.
        statuses.record(
            "s-2",
            instance_address(2),
            Some((primary_status(true, 4, false), later)),
        );
        let second = Route {
            primary: Some(instance_address(2)),
            ..first
        };
        assert_eq!(statuses.route(first, later), second);

        statuses.record(
            "s-2",
            instance_address(2),
            Some((primary_status(true, 4, true), later)),
        );
        assert_eq!(
            statuses.route(second, later),
            Route {
                accepting: false,
                switchover_pending: true,
                ..second
            }
        );
        // Both instances are down, so their connections close on their own.
        statuses.record("s-1", instance_address(1), None);
        statuses.record("s-2", instance_address(2), None);
        assert_eq!(
            statuses.route(second, later),
            Route {
                accepting: false,
                ..second
            }
        );
        statuses.retain(&["s-3".to_owned()]);
        assert!(statuses.latest.is_empty());
    }
}
