//! Tracks a batch's lease on the worker's side, where it always expires earlier than in the ledger.
//!
//! The local lease is measured from before the claim was sent. [`while_held`] checks the clock
//! before each poll of the work, so no work continues after expiry.
//!
//! A statement that was sent before expiry can still arrive later. That is safe, because erasures
//! are idempotent and the ledger accepts a result only from the current lease holder.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::clock::Moment;

/// The lease duration requested from the ledger. The steps of a killed worker are delayed by this
/// much.
pub const LENGTH: Duration = Duration::from_secs(4);
/// How much earlier the lease expires locally. This allows for drift between the ledger's clock and
/// the worker's.
const MARGIN: Duration = Duration::from_millis(200);
/// Allows three renewal attempts before a lease expires.
pub const RENEW: Duration = Duration::from_secs(1);

/// The lease has expired or was abandoned. No more work may be done under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseEnded;

/// The worker's view of a batch's lease.
#[derive(Debug)]
pub struct Lease {
    ends: AtomicU64,
    given_up: CancellationToken,
}

/// The value of `expires_at` for an abandoned lease, which can never be extended.
const GIVEN_UP: u64 = 0;

impl Lease {
    /// Creates the lease for a claim that was sent no earlier than `sent_at`.
    #[must_use]
    pub fn new(sent: Moment) -> Self {
        Self {
            ends: AtomicU64::new(end(sent)),
            given_up: CancellationToken::new(),
        }
    }

    /// Extends the lease after a renewal that was sent at `sent_at` succeeded. Never shortens the
    /// lease, and never revives an abandoned one.
    pub fn renewed(&self, sent: Moment) {
        let longer = |ends: u64| (ends != GIVEN_UP && ends < end(sent)).then(|| end(sent));
        // It is not an error if the expiry stays unchanged.
        let _ = self
            .ends
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, longer);
    }

    /// Ends the lease immediately, because the ledger refused to renew it or the worker is shutting
    /// down.
    pub fn give_up(&self) {
        self.ends.store(GIVEN_UP, Ordering::Release);
        self.given_up.cancel();
    }

    /// Returns whether work may start at `now`.
    #[must_use]
    pub fn holds(&self, now: Moment) -> bool {
        now.0 < self.ends.load(Ordering::Acquire)
    }

    #[must_use]
    pub fn left(&self, now: Moment) -> Duration {
        Moment(self.ends.load(Ordering::Acquire)).since(now)
    }
}

fn end(sent: Moment) -> u64 {
    sent.after(LENGTH.saturating_sub(MARGIN)).0
}

/// Runs `work` while the lease is held. Once the lease ends, returns an error without polling
/// `work` again.
pub async fn while_held<T>(lease: &Lease, work: impl Future<Output = T>) -> Result<T, LeaseEnded> {
    let mut work = pin!(work);
    let mut alarm = pin!(tokio::time::sleep(lease.left(Moment::now())));
    let mut given_up = pin!(lease.given_up.cancelled());
    poll_fn(|cx| {
        loop {
            let now = Moment::now();
            if given_up.as_mut().poll(cx).is_ready() || !lease.holds(now) {
                return Poll::Ready(Err(LeaseEnded));
            }
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            if alarm.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            // The lease was renewed in the meantime, or the timer fired slightly early.
            let again = lease
                .left(Moment::now())
                .saturating_add(Duration::from_millis(1));
            let at = tokio::time::Instant::now() + again;
            alarm.as_mut().reset(at);
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[tokio::test]
    async fn work_is_not_begun_under_a_lease_that_is_over() {
        let long_ago = Moment(Moment::now().0.saturating_sub(60_000));
        let lease = Lease::new(long_ago);
        let mut begun = false;
        let done = while_held(&lease, async { begun = true }).await;
        assert_eq!(done, Err(LeaseEnded));
        assert!(!begun);
    }

    /// Simulates a process that resumes after a suspension: the work is ready to continue, but must
    /// not.
    #[tokio::test]
    async fn work_that_waits_gets_no_turn_after_the_end() {
        let lease = Lease::new(Moment::now());
        let (wake, woken) = tokio::sync::oneshot::channel();
        let mut went_on = false;
        let work = async {
            let _ = woken.await;
            went_on = true;
        };
        let stopped = async {
            tokio::task::yield_now().await;
            lease.give_up();
            wake.send(()).unwrap();
        };
        let (done, ()) = tokio::join!(while_held(&lease, work), stopped);
        assert_eq!(done, Err(LeaseEnded));
        assert!(!went_on);
    }

    #[tokio::test]
    async fn a_lease_that_is_given_up_ends_work_that_hangs() {
        let lease = Lease::new(Moment::now());
        let given_up = async {
            tokio::task::yield_now().await;
            lease.give_up();
        };
        let work = while_held(&lease, std::future::pending::<()>());
        let began = Moment::now();
        let (done, ()) = tokio::join!(work, given_up);
        assert_eq!(done, Err(LeaseEnded));
        assert!(Moment::now().since(began) < LENGTH / 2);
        lease.renewed(Moment::now());
        assert!(!lease.holds(Moment::now()));
    }

    #[tokio::test]
    async fn a_renewal_keeps_the_work_going_past_the_first_end() {
        let now = Moment::now();
        // The lease has one second left.
        let sent = Moment(now.0.saturating_sub(2_800));
        let lease = Lease::new(sent);
        let work = tokio::time::sleep(Duration::from_millis(1_200));
        let renewal = async { lease.renewed(now) };
        let (done, ()) = tokio::join!(while_held(&lease, work), renewal);
        assert_eq!(done, Ok(()));
    }

    #[tokio::test]
    async fn work_that_never_ends_is_left_when_the_lease_ends() {
        let lease = Lease::new(Moment(Moment::now().0.saturating_sub(3_750)));
        let done = while_held(&lease, std::future::pending::<()>()).await;
        assert_eq!(done, Err(LeaseEnded));
    }

    proptest! {
        /// For any network delay of claims and renewals, the lease expires locally first. The
        /// ledger measures it from when it receives the call.
        #[test]
        fn it_ends_for_the_holder_before_it_ends_for_the_ledger(
            claim in (0u64..10_000, 0u64..5_000),
            renewals in prop::collection::vec((0u64..20_000, 0u64..5_000, any::<bool>()), 0..8),
        ) {
            let length = u64::try_from(LENGTH.as_millis()).unwrap();
            let lease = Lease::new(Moment(claim.0));
            let mut ledger = claim.0 + claim.1 + length;
            for (sent, travels, answered) in renewals {
                // The ledger refuses to renew an expired lease, and its response may be lost.
                if sent + travels < ledger {
                    ledger = ledger.max(sent + travels + length);
                    if answered {
                        lease.renewed(Moment(sent));
                    }
                }
            }
            prop_assert!(!lease.holds(Moment(ledger)));
            prop_assert!(!lease.holds(Moment(ledger - 1)));
        }
    }
}
