//! Implements a target's circuit breaker. While the target as a whole is failing, its steps stay
//! unclaimed in the ledger.
//!
//! The caller supplies the time and the jitter. An unreachable target is retried at least every
//! [`MAX_PROBE_INTERVAL`], so that latency returns to normal within five seconds after a fault
//! ends.

use std::time::Duration;

use super::clock::Moment;

/// Maximum open time after the first failure.
const FIRST: Duration = Duration::from_millis(250);
/// Maximum interval between trial batches for a target that is unreachable or fails for every
/// subject.
pub const PROBE_UNREACHABLE: Duration = Duration::from_millis(1_500);
/// Maximum interval between logins after the credentials were rejected. More frequent attempts
/// could lock the account.
pub const PROBE_CREDENTIALS: Duration = Duration::from_secs(15);

/// The state of a circuit breaker, which is also exported as a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// The target is used normally.
    Closed,
    /// The target failed and is not being used.
    Open {
        /// When a trial batch is allowed.
        until: Moment,
    },
    /// A trial batch is allowed.
    HalfOpen,
}

/// What the breaker currently allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permit {
    /// Claim a batch of the normal size.
    Whole,
    /// Claim a small batch to test the target.
    Probe,
    /// Claim nothing until this time.
    Wait(Moment),
}

/// The cause of a target-wide failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerFault {
    /// The target rejected the credentials.
    Credentials,
    Other,
}

/// The circuit breaker of one target.
#[derive(Clone, Debug)]
pub struct Breaker {
    state: BreakerState,
    /// Consecutive failures with the same cause.
    failures: u32,
    /// The cause of the most recent failure.
    fault: Option<BreakerFault>,
    /// Whether a batch has succeeded since the breaker was created.
    proven: bool,
}

impl Default for Breaker {
    fn default() -> Self {
        Self {
            state: BreakerState::Closed,
            failures: 0,
            fault: None,
            proven: false,
        }
    }
}

impl Breaker {
    #[must_use]
    pub fn state(&self) -> BreakerState {
        self.state
    }

    #[must_use]
    pub fn closed(&self) -> bool {
        self.state == BreakerState::Closed
    }

    /// Returns whether the target worked when it was last tried. Returns false if it has not been
    /// tried yet.
    #[must_use]
    pub fn works(&self) -> bool {
        self.closed() && self.proven
    }

    /// Returns what is allowed at `now`. The breaker stays half-open until a success or a failure
    /// is recorded. An empty claim is neither.
    pub fn permit(&mut self, now: Moment) -> Permit {
        match self.state {
            BreakerState::Closed => Permit::Whole,
            BreakerState::Open { until } if now < until => Permit::Wait(until),
            BreakerState::Open { .. } | BreakerState::HalfOpen => {
                self.state = BreakerState::HalfOpen;
                Permit::Probe
            }
        }
    }

    /// Closes the breaker after the target succeeded for at least one subject.
    pub fn succeeded(&mut self) {
        *self = Self {
            proven: true,
            ..Self::default()
        };
    }

    /// Allows an immediate trial, because the fault may have been fixed and an administrator is
    /// probably waiting for the result.
    pub fn mended(&mut self, now: Moment) {
        if let BreakerState::Open { .. } = self.state {
            self.state = BreakerState::Open { until: now };
            self.failures = 0;
        }
    }

    /// Opens the breaker after a target-wide failure. `jitter` is in `0..=1`, and keeps the workers
    /// of a region from retrying in lockstep.
    pub fn failed(&mut self, now: Moment, fault: BreakerFault, dice: f64) {
        let longest = match fault {
            BreakerFault::Credentials => PROBE_CREDENTIALS,
            BreakerFault::Other => PROBE_UNREACHABLE,
        };
        // Restart the backoff when the cause changes, for example on the first rejected login after
        // a long outage.
        if self.fault.replace(fault) != Some(fault) {
            self.failures = 0;
        }
        let grown = FIRST.saturating_mul(1 << self.failures.min(16));
        self.failures = self.failures.saturating_add(1);
        let share = 0.5 + dice.clamp(0.0, 1.0) / 2.0;
        let pause = grown.min(longest).mul_f64(share);
        self.state = BreakerState::Open {
            until: now.after(pause),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Copy, Debug)]
    enum Event {
        Pass(u64),
        Ask,
        Success,
        Mended,
        Failure(BreakerFault, f64),
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            (0u64..3_000).prop_map(Event::Pass),
            Just(Event::Ask),
            Just(Event::Success),
            Just(Event::Mended),
            (any::<bool>(), 0.0f64..=1.0).prop_map(|(credentials, dice)| Event::Failure(
                if credentials {
                    BreakerFault::Credentials
                } else {
                    BreakerFault::Other
                },
                dice
            )),
        ]
    }

    #[test]
    fn a_probe_that_succeeds_closes_it_at_once() {
        let mut breaker = Breaker::default();
        let now = Moment(0);
        assert_eq!(breaker.permit(now), Permit::Whole);
        breaker.failed(now, BreakerFault::Other, 1.0);
        assert_eq!(breaker.permit(now), Permit::Wait(Moment(250)));
        assert_eq!(breaker.permit(Moment(250)), Permit::Probe);
        assert_eq!(
            breaker.permit(Moment(251)),
            Permit::Probe,
            "an empty claim leaves the breaker half-open"
        );
        breaker.succeeded();
        assert_eq!(breaker.permit(Moment(252)), Permit::Whole);
    }

    #[test]
    fn a_refused_login_after_a_long_outage_waits_no_longer_than_a_first_one() {
        let mut breaker = Breaker::default();
        for _ in 0..20 {
            breaker.failed(Moment(0), BreakerFault::Other, 1.0);
        }
        breaker.failed(Moment(0), BreakerFault::Credentials, 1.0);
        assert_eq!(breaker.permit(Moment(0)), Permit::Wait(Moment(250)));
    }

    proptest! {
        /// After any sequence of events, the target is retried within the maximum interval, and a
        /// success closes the breaker.
        #[test]
        fn it_never_waits_longer_than_promised(events in prop::collection::vec(event(), 0..60)) {
            let (mut breaker, mut now) = (Breaker::default(), Moment(1_000));
            for event in events {
                match event {
                    Event::Pass(ms) => now = now.after(Duration::from_millis(ms)),
                    Event::Ask => drop(breaker.permit(now)),
                    Event::Success => {
                        breaker.succeeded();
                        prop_assert_eq!(breaker.permit(now), Permit::Whole);
                    }
                    Event::Mended => {
                        breaker.mended(now);
                        prop_assert!(!matches!(breaker.clone().permit(now), Permit::Wait(_)));
                    }
                    Event::Failure(fault, dice) => {
                        breaker.failed(now, fault, dice);
                        let Permit::Wait(until) = breaker.permit(now) else {
                            return Err(TestCaseError::fail("the breaker did not open"));
                        };
                        let longest = match fault {
                            BreakerFault::Other => PROBE_UNREACHABLE,
                            BreakerFault::Credentials => PROBE_CREDENTIALS,
                        };
                        prop_assert!(until > now && until.since(now) <= longest);
                        prop_assert_eq!(breaker.clone().permit(until), Permit::Probe);
                    }
                }
            }
        }
    }
}
