//! Implements the worker's circuit breaker for a target. While the target as a whole is failing,
//! the worker leaves its steps unclaimed in the ledger.
//!
//! The caller supplies the time and the jitter. An unreachable target is retried at least every
//! [`MAX_TRIAL_INTERVAL`], so that latency returns to normal within five seconds after a fault
//! ends.

use std::time::Duration;

use domicile_shared::backoff::Backoff;

use super::clock::BootInstant;

/// Maximum open time after the first failure.
const INITIAL_OPEN_TIME: Duration = Duration::from_millis(250);
/// Maximum interval between trial batches for a target that is unreachable or fails for every
/// subject.
pub const MAX_TRIAL_INTERVAL: Duration = Duration::from_millis(1_500);
/// Maximum interval between logins after the credentials were rejected. More frequent attempts
/// could lock the account.
pub const MAX_LOGIN_RETRY_INTERVAL: Duration = Duration::from_secs(15);

const TRIAL_BACKOFF: Backoff = Backoff::new(INITIAL_OPEN_TIME, MAX_TRIAL_INTERVAL);
const LOGIN_BACKOFF: Backoff = Backoff::new(INITIAL_OPEN_TIME, MAX_LOGIN_RETRY_INTERVAL);

/// The state of a circuit breaker, which is also exported as a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// The target is used normally.
    Closed,
    /// The target failed and is not being used.
    Open {
        /// When a trial batch is allowed.
        until: BootInstant,
    },
    /// A trial batch is allowed.
    HalfOpen,
}

/// What the breaker currently allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerPermit {
    /// Claim a batch of the normal size.
    FullBatch,
    /// Claim a small batch to test the target.
    TrialBatch,
    /// Claim nothing until this time.
    Wait(BootInstant),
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
pub struct CircuitBreaker {
    state: BreakerState,
    /// Consecutive failures with the same cause.
    consecutive_failures: u32,
    /// The cause of the most recent failure.
    fault: Option<BreakerFault>,
    /// Whether a batch has succeeded since the breaker was created.
    has_succeeded: bool,
}

impl Default for CircuitBreaker {
    fn default() -> Self {
        Self {
            state: BreakerState::Closed,
            consecutive_failures: 0,
            fault: None,
            has_succeeded: false,
        }
    }
}

impl CircuitBreaker {
    #[must_use]
    pub fn state(&self) -> BreakerState {
        self.state
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.state == BreakerState::Closed
    }

    /// Returns whether the target worked when it was last tried. Returns false if it has not been
    /// tried yet.
    #[must_use]
    pub fn is_known_healthy(&self) -> bool {
        self.is_closed() && self.has_succeeded
    }

    /// Returns what is allowed at `now`. The breaker stays half-open until a success or a failure
    /// is recorded. An empty claim is neither.
    pub fn permit(&mut self, now: BootInstant) -> BreakerPermit {
        match self.state {
            BreakerState::Closed => BreakerPermit::FullBatch,
            BreakerState::Open { until } if now < until => BreakerPermit::Wait(until),
            BreakerState::Open { .. } | BreakerState::HalfOpen => {
                self.state = BreakerState::HalfOpen;
                BreakerPermit::TrialBatch
            }
        }
    }

    /// Closes the breaker after the target succeeded for at least one subject.
    pub fn record_success(&mut self) {
        *self = Self {
            has_succeeded: true,
            ..Self::default()
        };
    }

    /// Allows an immediate trial, because the fault may have been fixed and an administrator is
    /// probably waiting for the result.
    pub fn retry_now(&mut self, now: BootInstant) {
        if let BreakerState::Open { .. } = self.state {
            self.state = BreakerState::Open { until: now };
            self.consecutive_failures = 0;
        }
    }

    /// Opens the breaker after a target-wide failure. `jitter` is in `0..=1`, and keeps the workers
    /// of a region from retrying in lockstep.
    pub fn record_failure(&mut self, now: BootInstant, fault: BreakerFault, jitter: f64) {
        let backoff = match fault {
            BreakerFault::Credentials => LOGIN_BACKOFF,
            BreakerFault::Other => TRIAL_BACKOFF,
        };
        // Restart the backoff when the cause changes, for example on the first rejected login after
        // a long outage.
        if self.fault.replace(fault) != Some(fault) {
            self.consecutive_failures = 0;
        }
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        let factor = 0.5 + jitter.clamp(0.0, 1.0) / 2.0;
        let delay = backoff
            .delay_after(self.consecutive_failures)
            .mul_f64(factor);
        self.state = BreakerState::Open {
            until: now.saturating_add(delay),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Copy, Debug)]
    enum Event {
        AdvanceTime(u64),
        RequestPermit,
        Success,
        RetryNow,
        Failure(BreakerFault, f64),
    }

    fn arbitrary_event() -> impl Strategy<Value = Event> {
        prop_oneof![
            (0u64..3_000).prop_map(Event::AdvanceTime),
            Just(Event::RequestPermit),
            Just(Event::Success),
            Just(Event::RetryNow),
            (any::<bool>(), 0.0f64..=1.0).prop_map(|(credentials, jitter)| Event::Failure(
                if credentials {
                    BreakerFault::Credentials
                } else {
                    BreakerFault::Other
                },
                jitter
            )),
        ]
    }

    #[test]
    fn successful_trial_closes_breaker() {
        let mut breaker = CircuitBreaker::default();
        let now = BootInstant(0);
        assert_eq!(breaker.permit(now), BreakerPermit::FullBatch);
        breaker.record_failure(now, BreakerFault::Other, 1.0);
        assert_eq!(breaker.permit(now), BreakerPermit::Wait(BootInstant(250)));
        assert_eq!(breaker.permit(BootInstant(250)), BreakerPermit::TrialBatch);
        assert_eq!(
            breaker.permit(BootInstant(251)),
            BreakerPermit::TrialBatch,
            "an empty claim leaves the breaker half-open"
        );
        breaker.record_success();
        assert_eq!(breaker.permit(BootInstant(252)), BreakerPermit::FullBatch);
    }

    #[test]
    fn backoff_resets_when_failure_cause_changes() {
        let mut breaker = CircuitBreaker::default();
        for _ in 0..20 {
            breaker.record_failure(BootInstant(0), BreakerFault::Other, 1.0);
        }
        breaker.record_failure(BootInstant(0), BreakerFault::Credentials, 1.0);
        assert_eq!(
            breaker.permit(BootInstant(0)),
            BreakerPermit::Wait(BootInstant(250))
        );
    }

    proptest! {
        /// After any sequence of events, the target is retried within the maximum interval, and a
        /// success closes the breaker.
        #[test]
        fn never_stays_open_beyond_maximum_interval(events in prop::collection::vec(arbitrary_event(), 0..60)) {
            let (mut breaker, mut now) = (CircuitBreaker::default(), BootInstant(1_000));
            for event in events {
                match event {
                    Event::AdvanceTime(ms) => now = now.saturating_add(Duration::from_millis(ms)),
                    Event::RequestPermit => drop(breaker.permit(now)),
                    Event::Success => {
                        breaker.record_success();
                        prop_assert_eq!(breaker.permit(now), BreakerPermit::FullBatch);
                    }
                    Event::RetryNow => {
                        breaker.retry_now(now);
                        prop_assert!(!matches!(breaker.clone().permit(now), BreakerPermit::Wait(_)));
                    }
                    Event::Failure(fault, jitter) => {
                        breaker.record_failure(now, fault, jitter);
                        let BreakerPermit::Wait(until) = breaker.permit(now) else {
                            return Err(TestCaseError::fail("the breaker did not open"));
                        };
                        let max_interval = match fault {
                            BreakerFault::Other => MAX_TRIAL_INTERVAL,
                            BreakerFault::Credentials => MAX_LOGIN_RETRY_INTERVAL,
                        };
                        prop_assert!(until > now && until.duration_since(now) <= max_interval);
                        prop_assert_eq!(breaker.clone().permit(until), BreakerPermit::TrialBatch);
                    }
                }
            }
        }
    }
}
