//! Retries ledger operations with jittered exponential backoff while the ledger is unavailable,
//! such as during a failover.
//!
//! Only [`LedgerError::Unavailable`] is retried.

use std::future::Future;
use std::time::Duration;

use rand::Rng as _;
use tokio::time::{Instant, sleep, timeout};

use super::error::{LedgerError, RESPONSE_TIMED_OUT};

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// Retries `operation` until `max_wait` has elapsed, and then returns the last error. Each attempt
/// also times out after `max_wait`.
///
/// The operation must be idempotent, because a failed attempt may have taken effect.
pub async fn retry_while_unavailable<T, F>(
    max_wait: Duration,
    operation: impl Fn() -> F,
) -> Result<T, LedgerError>
where
    F: Future<Output = Result<T, LedgerError>>,
{
    let deadline = Instant::now() + max_wait;
    let mut backoff = MIN_BACKOFF;
    loop {
        let error = match timeout(max_wait, operation()).await {
            Ok(Err(e @ LedgerError::Unavailable(_))) => e,
            Ok(result) => return result,
            Err(_) => LedgerError::Unavailable(RESPONSE_TIMED_OUT),
        };
        let delay = backoff.mul_f64(rand::rng().random_range(0.5..1.0));
        if Instant::now() + delay >= deadline {
            return Err(error);
        }
        sleep(delay).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}
