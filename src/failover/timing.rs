//! The timeouts and intervals of the failover protocol, with which PostgreSQL instances elect their
//! primary. They derive from the failure detection timeout.

use super::types::Millis;

/// The shortest lease that outlasts a network outage of 500 ms. The outage can begin a heartbeat
/// interval after the last renewal, and TCP needs up to another 250 ms to retransmit.
const MIN_LEASE_DURATION: Millis = 900;

/// The protocol's timeouts and intervals, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    pub heartbeat_interval: Millis,
    /// How long the primary must be silent to be considered down.
    pub detection_timeout: Millis,
    /// How long an acknowledged heartbeat lets the primary serve, measured from when it was sent.
    pub lease_duration: Millis,
    /// How long a candidate that already has enough votes waits for the remaining ones.
    pub vote_grace_period: Millis,
    /// The time limit for each phase of an election, before backoff.
    pub round_timeout: Millis,
    /// The time limit for promoting PostgreSQL. Promotion takes seconds on a busy machine, and
    /// never finishes if the disk hangs.
    pub promotion_timeout: Millis,
    /// The interval at which unanswered requests are resent.
    pub retry_interval: Millis,
    /// The delay between the elections of successive candidates.
    pub candidate_stagger: Millis,
    /// How long before the detection timeout expires the first candidate sends its pre-vote (a
    /// check whether the voters would vote for it).
    pub pre_vote_lead: Millis,
    /// How long a standby must stream before it joins the quorum of synchronous standbys with
    /// `Preferred` durability.
    pub min_streaming_time: Millis,
}

impl Timing {
    /// Derives all intervals from the detection timeout (`spec.failover.detectionSeconds`).
    ///
    /// The last third of that timeout is the margin in which a primary with an expired lease is
    /// stopped. If the first two thirds are too short for a lease, the lease and the timeout are
    /// extended by the same amount, which preserves the margin. The lease stays shorter than the
    /// configured timeout, because voters of earlier releases do not extend theirs.
    #[must_use]
    pub fn new(detection_timeout: Millis) -> Self {
        let nominal_lease = detection_timeout * 2 / 3;
        let min_lease = MIN_LEASE_DURATION.min(detection_timeout * 9 / 10);
        let extension = min_lease.saturating_sub(nominal_lease);
        Self {
            heartbeat_interval: (detection_timeout / 12).max(10),
            detection_timeout: detection_timeout + extension,
            lease_duration: nominal_lease + extension,
            // A shorter detection timeout does not make a voter detach faster, so this period and
            // the stagger are never shorter than with the default timeout.
            vote_grace_period: (detection_timeout / 20).clamp(150, 500),
            round_timeout: (detection_timeout / 2).clamp(500, 5_000),
            promotion_timeout: (detection_timeout * 2).max(5_000),
            retry_interval: (detection_timeout / 50).clamp(20, 250),
            candidate_stagger: (detection_timeout / 12).clamp(250, 1_000),
            pre_vote_lead: (detection_timeout / 12).clamp(10, 500),
            min_streaming_time: 5_000,
        }
    }

    /// Derives the lease and the heartbeat interval from `shortest`, the smallest detection timeout
    /// among the Kubernetes clusters that the instances span. The lease then expires before any
    /// voter times out, and heartbeats are frequent enough for every voter.
    #[must_use]
    pub fn with_shortest_detection(self, shortest: Millis) -> Self {
        let shortest = Self::new(shortest.min(self.detection_timeout));
        Self {
            heartbeat_interval: shortest.heartbeat_interval,
            lease_duration: shortest.lease_duration,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_expires_a_third_of_the_configured_timeout_before_detection() {
        for configured in (1..=300).map(|seconds| seconds * 1_000) {
            let timing = Timing::new(configured);
            assert!(timing.lease_duration + configured / 3 <= timing.detection_timeout);
            assert!(timing.lease_duration < configured);
            assert_eq!(timing.with_shortest_detection(configured), timing);
        }
    }

    #[test]
    fn lease_follows_shortest_detection_timeout() {
        let (short, long) = (Timing::new(3_000), Timing::new(30_000));
        let combined = long.with_shortest_detection(3_000);
        assert_eq!(
            (combined.lease_duration, combined.detection_timeout),
            (short.lease_duration, long.detection_timeout)
        );
        assert!(combined.heartbeat_interval * 2 < combined.lease_duration);
        assert_eq!(short.with_shortest_detection(30_000), short);
    }
}
