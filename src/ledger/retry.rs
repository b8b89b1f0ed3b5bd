//! Retries calls to the ledger with jittered exponential backoff while it is unavailable, such as
//! during a failover.
//!
//! Only [`LedgerError::Unavailable`] is retried.

use std::future::Future;
use std::time::Duration;

use domicile_shared::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::error::{LedgerError, RESPONSE_TIMED_OUT};

const RETRY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), Duration::from_millis(250)).with_jitter();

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
    let mut backoff = RETRY_BACKOFF;
    loop {
        let error = match timeout(max_wait, operation()).await {
            Ok(Err(e @ LedgerError::Unavailable(_))) => e,
            Ok(result) => return result,
            Err(_) => LedgerError::Unavailable(RESPONSE_TIMED_OUT),
        };
        let delay = backoff.next_delay();
        if Instant::now() + delay >= deadline {
            return Err(error);
        }
        sleep(delay).await;
    }
}
