//! Protocol timeouts and intervals, derived from the failure detection timeout.

use super::types::Millis;

/// The protocol's timeouts and intervals, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    pub heartbeat: Millis,
    /// How long the primary must be silent to be considered down.
    pub detection: Millis,
    /// How long an acknowledged heartbeat lets the primary serve, measured from when it was sent.
    pub lease: Millis,
    /// How long a candidate that already has enough votes waits for the remaining ones.
    pub gather: Millis,
    /// The time limit for each phase of an election, before backoff.
    pub round: Millis,
    /// The time limit for promoting PostgreSQL. Promotion takes seconds on a busy machine, and
    /// never finishes if the disk hangs.
    pub promotion: Millis,
    /// The interval at which unanswered requests are resent.
    pub retry: Millis,
    /// The delay between the elections of successive candidates.
    pub stagger: Millis,
    /// How long before the detection timeout expires the first candidate sends its pre-vote.
    pub early: Millis,
    /// How long a standby must stream before it joins the quorum with `Preferred` durability.
    pub steady: Millis,
}

impl Timing {
    /// Derives all intervals from the detection timeout (`spec.failover.detectionSeconds`).
    #[must_use]
    pub fn new(detection: Millis) -> Self {
        Self {
            heartbeat: (detection / 12).max(10),
            detection,
            lease: detection * 2 / 3,
            gather: (detection / 20).clamp(20, 500),
            round: (detection / 2).clamp(500, 5_000),
            promotion: (detection * 2).max(5_000),
            retry: (detection / 50).clamp(20, 250),
            stagger: (detection / 12).clamp(50, 1_000),
            early: (detection / 12).clamp(10, 500),
            steady: 5_000,
        }
    }

    /// Adapts the timing for a multi-cluster store whose manifests specify different detection
    /// timeouts, of which `shortest` is the smallest. The lease and the heartbeat interval derive
    /// from `shortest`, so that the lease expires before any voter times out, and no voter suspects
    /// a healthy primary that has a longer timeout.
    #[must_use]
    pub fn beside(self, shortest: Millis) -> Self {
        let shortest = Self::new(shortest.min(self.detection));
        Self {
            heartbeat: shortest.heartbeat,
            lease: shortest.lease,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifests_that_differ_bring_no_second_primary() {
        let (short, long) = (Timing::new(3_000), Timing::new(30_000));
        let both = long.beside(3_000);
        assert_eq!((both.lease, both.detection), (short.lease, long.detection));
        assert!(both.heartbeat * 2 < both.lease);
        assert_eq!(short.beside(30_000), short);
    }
}
