//! Lets a CLI command wait until a Kubernetes object meets a condition. The client's read timeout
//! ends an idle watch, so this module restarts the watch.

use std::fmt::Debug;
use std::time::Duration;

use kube::runtime::wait;
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

/// How long the client waits for data from the API server. It also ends a watch on an object that
/// does not change.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Like [`wait::await_condition`], but restarts a watch that [`READ_TIMEOUT`] has ended. The caller
/// limits the total time.
pub(super) async fn await_condition<K>(
    api: Api<K>,
    name: &str,
    condition: impl Fn(Option<&K>) -> bool,
) -> Result<Option<K>, wait::Error>
where
    K: Clone + Debug + Send + DeserializeOwned + Resource + 'static,
{
    retry_after_timeout(|| wait::await_condition(api.clone(), name, &condition)).await
}

/// Repeats `attempt` if it ran for [`READ_TIMEOUT`] before it failed. A faster failure is a real
/// error, such as an RBAC denial, and is returned.
async fn retry_after_timeout<T, E, F>(attempt: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    loop {
        let started = Instant::now();
        let result = attempt().await;
        if result.is_ok() || started.elapsed() < READ_TIMEOUT {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn restarts_idle_watch_but_not_forbidden_one() {
        let start = Instant::now();
        let idle_twice = || async {
            if start.elapsed() >= READ_TIMEOUT * 2 {
                return Ok("changed");
            }
            tokio::time::sleep(READ_TIMEOUT).await;
            Err("timed out")
        };
        assert_eq!(retry_after_timeout(idle_twice).await, Ok("changed"));
        let forbidden = || async { Err::<(), _>("forbidden") };
        assert_eq!(retry_after_timeout(forbidden).await, Err("forbidden"));
    }
}
