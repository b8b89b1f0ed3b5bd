//! Retries ledger operations with jittered exponential backoff while the ledger is unavailable,
//! such as during a failover.
//!
//! Only [`LedgerError::Unavailable`] is retried.

use std::future::Future;
use std::time::Duration;

use rand::Rng as _;
use tokio::time::{Instant, sleep, timeout};

use super::error::{LedgerError, SLOW};

const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Retries `operation` until `max_wait` has elapsed, and then returns the last error. Each attempt
/// also times out after `max_wait`.
///
/// The operation must be idempotent, because a failed attempt may have taken effect.
pub async fn patiently<T, F>(limit: Duration, ask: impl Fn() -> F) -> Result<T, LedgerError>
where
    F: Future<Output = Result<T, LedgerError>>,
{
    let until = Instant::now() + limit;
    let mut pause = PAUSE;
    loop {
        let trouble = match timeout(limit, ask()).await {
            Ok(Err(e @ LedgerError::Unavailable(_))) => e,
            Ok(answer) => return answer,
            Err(_) => LedgerError::Unavailable(SLOW),
        };
        let wait = pause.mul_f64(rand::rng().random_range(0.5..1.0));
        if Instant::now() + wait >= until {
            return Err(trouble);
        }
        sleep(wait).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}
