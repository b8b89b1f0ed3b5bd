//! Tracks a worker's lease on a batch. The worker's own view of the lease always expires earlier
//! than the ledger's.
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

use super::clock::BootInstant;

/// The lease duration requested from the ledger. The steps of a killed worker are delayed by this
/// much.
pub const LEASE_DURATION: Duration = Duration::from_secs(4);
/// How much earlier the lease expires locally. This allows for drift between the ledger's clock and
/// the worker's.
const CLOCK_DRIFT_MARGIN: Duration = Duration::from_millis(200);
/// Allows three renewal attempts before a lease expires.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// The lease has expired or was abandoned. No more work may be done under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseExpiredError;

/// The worker's view of a batch's lease.
#[derive(Debug)]
pub struct LocalLease {
    /// The time just before the claim was sent.
    pub claim_sent_at: BootInstant,
    /// The local expiry in milliseconds since boot, as in `BootInstant`, or `ABANDONED`.
    expires_at: AtomicU64,
    abandoned: CancellationToken,
}

/// The value of `expires_at` for an abandoned lease, which can never be extended.
const ABANDONED: u64 = 0;

impl LocalLease {
    /// Creates the lease for a claim that was sent no earlier than `sent_at`.
    #[must_use]
    pub fn new(sent_at: BootInstant) -> Self {
        Self {
            claim_sent_at: sent_at,
            expires_at: AtomicU64::new(local_expiry(sent_at)),
            abandoned: CancellationToken::new(),
        }
    }

    /// Extends the lease after a renewal that was sent at `sent_at` succeeded. Never shortens the
    /// lease, and never revives an abandoned one.
    pub fn extend(&self, sent_at: BootInstant) {
        let later_expiry = |expires_at: u64| {
            (expires_at != ABANDONED && expires_at < local_expiry(sent_at))
                .then(|| local_expiry(sent_at))
        };
        // It is not an error if the expiry stays unchanged.
        let _ = self
            .expires_at
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, later_expiry);
    }

    /// Ends the lease immediately, because the ledger refused to renew it or the worker is shutting
    /// down.
    pub fn abandon(&self) {
        self.expires_at.store(ABANDONED, Ordering::Release);
        self.abandoned.cancel();
    }

    /// Returns whether work may start at `now`.
    #[must_use]
    pub fn is_held(&self, now: BootInstant) -> bool {
        now.0 < self.expires_at.load(Ordering::Acquire)
    }

    #[must_use]
    pub fn remaining(&self, now: BootInstant) -> Duration {
        BootInstant(self.expires_at.load(Ordering::Acquire)).duration_since(now)
    }
}

fn local_expiry(sent_at: BootInstant) -> u64 {
    sent_at
        .saturating_add(LEASE_DURATION.saturating_sub(CLOCK_DRIFT_MARGIN))
        .0
}

/// Runs `work` while the lease is held. Once the lease ends, returns an error without polling
/// `work` again.
pub async fn while_held<T>(
    lease: &LocalLease,
    work: impl Future<Output = T>,
) -> Result<T, LeaseExpiredError> {
    let mut work = pin!(work);
    let mut timer = pin!(tokio::time::sleep(lease.remaining(BootInstant::now())));
    let mut abandoned = pin!(lease.abandoned.cancelled());
    poll_fn(|cx| {
        loop {
            let now = BootInstant::now();
            if abandoned.as_mut().poll(cx).is_ready() || !lease.is_held(now) {
                return Poll::Ready(Err(LeaseExpiredError));
            }
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(output));
            }
            if timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            // The lease was renewed in the meantime, or the timer fired slightly early.
            let remaining = lease
                .remaining(BootInstant::now())
                .saturating_add(Duration::from_millis(1));
            let deadline = tokio::time::Instant::now() + remaining;
            timer.as_mut().reset(deadline);
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[tokio::test(start_paused = true)]
    async fn does_not_start_work_under_expired_lease() {
        let long_ago = BootInstant(BootInstant::now().0.saturating_sub(60_000));
        let lease = LocalLease::new(long_ago);
        let mut started = false;
        let result = while_held(&lease, async { started = true }).await;
        assert_eq!(result, Err(LeaseExpiredError));
        assert!(!started);
    }

    /// Simulates a process that resumes after a suspension: the work is ready to continue, but must
    /// not.
    #[tokio::test(start_paused = true)]
    async fn does_not_poll_work_after_lease_ends() {
        let lease = LocalLease::new(BootInstant::now());
        let (wake, woken) = tokio::sync::oneshot::channel();
        let mut continued = false;
        let work = async {
            let _ = woken.await;
            continued = true;
        };
        let stopped = async {
            tokio::task::yield_now().await;
            lease.abandon();
            wake.send(()).unwrap();
        };
        let (result, ()) = tokio::join!(while_held(&lease, work), stopped);
        assert_eq!(result, Err(LeaseExpiredError));
        assert!(!continued);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoning_lease_cancels_hung_work() {
        let lease = LocalLease::new(BootInstant::now());
        let abandon = async {
            tokio::task::yield_now().await;
            lease.abandon();
        };
        let work = while_held(&lease, std::future::pending::<()>());
        let started_at = BootInstant::now();
        let (result, ()) = tokio::join!(work, abandon);
        assert_eq!(result, Err(LeaseExpiredError));
        assert!(BootInstant::now().duration_since(started_at) < LEASE_DURATION / 2);
        lease.extend(BootInstant::now());
        assert!(!lease.is_held(BootInstant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_keeps_work_running_past_original_expiry() {
        let now = BootInstant::now();
        // The lease has one second left.
        let sent_at = BootInstant(now.0.saturating_sub(2_800));
        let lease = LocalLease::new(sent_at);
        let work = tokio::time::sleep(Duration::from_millis(1_200));
        let renewal = async { lease.extend(now) };
        let (result, ()) = tokio::join!(while_held(&lease, work), renewal);
        assert_eq!(result, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn expiry_cancels_hung_work() {
        let lease = LocalLease::new(BootInstant(BootInstant::now().0.saturating_sub(3_750)));
        let result = while_held(&lease, std::future::pending::<()>()).await;
        assert_eq!(result, Err(LeaseExpiredError));
    }

    proptest! {
        /// For any network delay of claims and renewals, the lease expires locally first. The
        /// ledger measures it from when it receives the call.
        #[test]
        fn local_lease_expires_before_ledger_lease(
            claim in (0u64..10_000, 0u64..5_000),
            renewals in prop::collection::vec((0u64..20_000, 0u64..5_000, any::<bool>()), 0..8),
        ) {
            let length = u64::try_from(LEASE_DURATION.as_millis()).unwrap();
            let lease = LocalLease::new(BootInstant(claim.0));
            let mut ledger_expiry = claim.0 + claim.1 + length;
            for (sent_at, latency, acknowledged) in renewals {
                // The ledger refuses to renew an expired lease, and its response may be lost.
                if sent_at + latency < ledger_expiry {
                    ledger_expiry = ledger_expiry.max(sent_at + latency + length);
                    if acknowledged {
                        lease.extend(BootInstant(sent_at));
                    }
                }
            }
            prop_assert!(!lease.is_held(BootInstant(ledger_expiry)));
            prop_assert!(!lease.is_held(BootInstant(ledger_expiry - 1)));
        }
    }
}
