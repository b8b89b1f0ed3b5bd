//! Generates a traffic surge that quadruples within a minute, and analyzes its latency.
//!
//! The load is open-loop: each request has a fixed scheduled time, from which its latency is
//! measured. A slow gateway therefore cannot slow down its clients (Tene's "coordinated omission").
//! A client that is asked to retry does so with the same `Idempotency-Key`, as the gateway's
//! documentation prescribes. A request counts as submitted only after the gateway has acknowledged
//! it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::bench_results::percentile;
use domicile_test_support::harness::TestNamespace;
use k8s_openapi::api::core::v1::Pod;
use kube::api::DeleteParams;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::gateway_client::{GatewayClient, GatewayEndpoint};
use super::subjects;
use super::workflow::query_ledger;

/// The length of the windows over which the p99 latency is computed.
const WINDOW: Duration = Duration::from_secs(5);
/// A window counts as recovered if its p99 latency is at most this multiple of the baseline.
const RECOVERY_FACTOR: f64 = 2.0;

/// A load that ramps up linearly from one request rate to another.
#[derive(Clone, Copy, Debug)]
pub struct LoadProfile {
    /// Requests per second before and after the ramp.
    pub rates: (f64, f64),
    /// The durations of the initial rate, the ramp and the final rate.
    pub phases: [Duration; 3],
    /// How long a client retries one request.
    pub request_timeout: Duration,
    /// A p99 latency of up to this many seconds counts as normal regardless of the baseline. A few
    /// hundred requests on a busy host give no better precision.
    pub latency_floor: f64,
}

impl LoadProfile {
    /// Returns the scheduled time of each request: the times at which the integral of the rate
    /// reaches a whole number.
    #[must_use]
    pub fn schedule(&self) -> Vec<Duration> {
        let [before, ramp, after] = self.phases.map(|p| p.as_secs_f64());
        let (low, high) = self.rates;
        let slope = if ramp > 0.0 { (high - low) / ramp } else { 0.0 };
        let count_before_ramp = before * low;
        let count_after_ramp = count_before_ramp + ramp * f64::midpoint(low, high);
        let total_count = count_after_ramp + after * high;
        let mut due = Vec::new();
        let mut number = 1.0;
        while number <= total_count {
            let at = if number <= count_before_ramp {
                number / low
            } else if number <= count_after_ramp {
                let rest = number - count_before_ramp;
                // low * t + slope * t^2 / 2 = rest
                let root = (2.0f64.mul_add(slope * rest, low * low)).sqrt();
                before + 2.0 * rest / (low + root)
            } else {
                before + ramp + (number - count_after_ramp) / high
            };
            due.push(Duration::from_secs_f64(at));
            number += 1.0;
        }
        due
    }

    /// Returns a profile with 30 seconds at `rate`, a 30-second ramp, and 60 seconds at four times
    /// `rate`. Latency must be back to normal in the last 30 seconds.
    #[must_use]
    pub fn quadrupled(rate: f64) -> Self {
        Self {
            rates: (rate, 4.0 * rate),
            phases: [30, 30, 60].map(Duration::from_secs),
            request_timeout: Duration::from_secs(60),
            latency_floor: 0.05,
        }
    }

    /// Returns the highest p99 latency, in seconds, that counts as normal for the given baseline.
    #[must_use]
    pub fn latency_limit(&self, baseline_p99: f64) -> f64 {
        (RECOVERY_FACTOR * baseline_p99).max(self.latency_floor)
    }

    /// Returns the time at which the ramp ends.
    #[must_use]
    pub fn ramp_end(&self) -> Duration {
        self.phases[0] + self.phases[1]
    }
}

/// The result of one accepted request.
#[derive(Clone, Debug)]
pub struct RequestSample {
    /// The scheduled time, relative to the start of the load.
    pub due: Duration,
    /// The time from `due` until the request was accepted.
    pub latency: Duration,
    /// The number of 429 and 503 responses.
    pub throttled: usize,
    /// The number of attempts that received no response.
    pub unanswered: usize,
    /// The request ID that the gateway assigned.
    pub id: String,
}

/// Sends the load and returns the samples in schedule order. `subject_for` maps a request's index
/// to its data subject. Fails if a request is permanently rejected or times out.
pub async fn send_load(
    gateway: &GatewayEndpoint,
    load: LoadProfile,
    prefix: &str,
    subject_for: impl Fn(usize) -> usize,
) -> Result<Vec<RequestSample>> {
    let start = Instant::now();
    let idle_clients = Arc::new(Mutex::new(Vec::<GatewayClient>::new()));
    let mut in_flight = JoinSet::new();
    let mut samples = Vec::new();
    for (index, due) in load.schedule().into_iter().enumerate() {
        tokio::time::sleep_until(start + due).await;
        let (idle_clients, gateway) = (idle_clients.clone(), gateway.clone());
        let (key, subject) = (format!("{prefix}-{index}"), subject_for(index));
        in_flight.spawn(async move {
            let client = idle_clients
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .pop();
            let mut client = client.unwrap_or_else(|| gateway.client());
            let sample =
                submit_with_retry(&mut client, start, due, load.request_timeout, &key, subject)
                    .await;
            idle_clients
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(client);
            sample
        });
        while let Some(result) = in_flight.try_join_next() {
            samples.push(result??);
        }
    }
    while let Some(result) = in_flight.join_next().await {
        samples.push(result??);
    }
    samples.sort_by_key(|s| s.due);
    Ok(samples)
}

async fn submit_with_retry(
    client: &mut GatewayClient,
    start: Instant,
    due: Duration,
    timeout: Duration,
    key: &str,
    subject: usize,
) -> Result<RequestSample> {
    let (mut throttled, mut unanswered) = (0, 0);
    loop {
        let response = client
            .request(
                "POST",
                "/v1/requests",
                Some(key),
                Some(&subjects::erasure_request(subject)),
            )
            .await;
        let (last_error, backoff) = match response {
            Ok(a) if a.status == 200 || a.status == 201 => {
                return Ok(RequestSample {
                    due,
                    latency: (start + due).elapsed(),
                    throttled,
                    unanswered,
                    id: a.body["id"]
                        .as_str()
                        .context("the response has no request ID")?
                        .to_owned(),
                });
            }
            Ok(a) if a.status == 429 || a.status == 503 => {
                throttled += 1;
                let backoff = Duration::from_secs(a.retry_after.unwrap_or(1));
                (format!("{} {}", a.status, a.body), backoff)
            }
            Ok(a) => anyhow::bail!("the request was rejected: {} {}", a.status, a.body),
            Err(e) => {
                unanswered += 1;
                (format!("{e:#}"), Duration::from_millis(50))
            }
        };
        ensure!(
            (start + due).elapsed() < timeout,
            "request {key} was not accepted within {timeout:?}: {last_error}"
        );
        tokio::time::sleep(backoff).await;
    }
}

/// Returns the 99th percentile, or 0 if there are no samples.
fn p99(latencies: &[f64]) -> f64 {
    percentile(latencies, 99).unwrap_or_default()
}

/// Returns the start and p99 latency of each complete window between `from` and `to`. Each sample
/// is a scheduled time and a latency in seconds.
#[must_use]
pub fn p99_by_window(
    samples: &[(Duration, f64)],
    from: Duration,
    to: Duration,
) -> Vec<(Duration, f64)> {
    let mut windows = Vec::new();
    let mut start = from;
    while start + WINDOW <= to {
        let within = samples
            .iter()
            .filter(|(due, _)| *due >= start && *due < start + WINDOW);
        let latencies: Vec<f64> = within.map(|(_, latencies)| *latencies).collect();
        windows.push((start, p99(&latencies)));
        start += WINDOW;
    }
    windows
}

/// Formats latencies as space-separated milliseconds.
#[must_use]
pub fn format_millis(seconds: &[f64]) -> String {
    let formatted: Vec<String> = seconds.iter().map(|s| format!("{:.0}", s * 1e3)).collect();
    formatted.join(" ")
}

/// The latency statistics of a surge. All latencies are in seconds.
#[derive(Clone, Debug)]
pub struct SurgeStats {
    /// The p99 latency of each window, from the first request onward.
    pub window_p99s: Vec<f64>,
    /// The p99 latency before the ramp.
    pub baseline_p99: f64,
    /// The highest p99 latency of a window after the ramp started.
    pub worst_p99: f64,
    /// The p99 latency of the last window.
    pub last_p99: f64,
    /// Seconds from the last change until latency stayed normal, or `None` if it never recovered.
    pub recovery_secs: Option<f64>,
    /// The number of requests that were asked to retry at least once.
    pub throttled_requests: usize,
}

/// Computes the statistics of a surge. `last_change` is the end of the ramp or the time of a fault,
/// whichever is later.
#[must_use]
pub fn analyze(samples: &[RequestSample], load: &LoadProfile, last_change: Duration) -> SurgeStats {
    let ramp_start = load.phases[0];
    let latencies: Vec<(Duration, f64)> = samples
        .iter()
        .map(|s| (s.due, s.latency.as_secs_f64()))
        .collect();
    let before = latencies.iter().filter(|s| s.0 < ramp_start).map(|s| s.1);
    let baseline_p99 = p99(&before.collect::<Vec<f64>>());
    let limit = load.latency_limit(baseline_p99);
    let baseline_windows = p99_by_window(&latencies, Duration::ZERO, ramp_start);
    let windows = p99_by_window(&latencies, ramp_start, load.phases.iter().sum());
    let last_slow_window = windows.iter().rposition(|(_, p)| *p > limit);
    let recovery_secs = match last_slow_window {
        None => Some(0.0),
        Some(last) if last + 1 == windows.len() => None,
        Some(last) => Some(
            (windows[last].0 + WINDOW)
                .saturating_sub(last_change)
                .as_secs_f64(),
        ),
    };
    SurgeStats {
        window_p99s: baseline_windows
            .iter()
            .chain(&windows)
            .map(|w| w.1)
            .collect(),
        baseline_p99,
        worst_p99: windows.iter().map(|w| w.1).fold(0.0, f64::max),
        last_p99: windows.last().map_or(0.0, |w| w.1),
        recovery_secs,
        throttled_requests: samples.iter().filter(|s| s.throttled > 0).count(),
    }
}

/// The result of a surge during which the primary was killed.
#[derive(Clone, Debug)]
pub struct SurgeResult {
    pub samples: Vec<RequestSample>,
    pub stats: SurgeStats,
}

/// Sends the load, and kills the primary's pod in the middle of the ramp.
pub async fn run_with_failover(
    scope: &TestNamespace,
    store: &str,
    gateway: &GatewayEndpoint,
    load: LoadProfile,
    prefix: &str,
    subject_for: impl Fn(usize) -> usize,
) -> Result<SurgeResult> {
    let middle = load.phases[0] + load.phases[1] / 2;
    let killed = async {
        tokio::time::sleep(middle).await;
        let primary = scope.primary(store).await?;
        let immediate = DeleteParams::default().grace_period(0);
        scope.api::<Pod>().delete(&primary, &immediate).await?;
        anyhow::Ok(())
    };
    let (samples, killed) = tokio::join!(send_load(gateway, load, prefix, subject_for), killed);
    killed?;
    let samples = samples?;
    let stats = analyze(&samples, &load, load.ramp_end());
    Ok(SurgeResult { samples, stats })
}

/// Fails unless the ledger contains the ID of every accepted request.
pub async fn verify_none_lost(
    scope: &TestNamespace,
    store: &str,
    samples: &[RequestSample],
) -> Result<()> {
    let ledger_ids = query_ledger(
        scope,
        store,
        "SELECT id FROM ledger.request UNION SELECT id FROM ledger.closed",
    )
    .await?;
    let ledger_ids: BTreeSet<&str> = ledger_ids.lines().collect();
    let lost = samples
        .iter()
        .filter(|s| !ledger_ids.contains(s.id.as_str()));
    let lost: Vec<&str> = lost.map(|s| s.id.as_str()).collect();
    ensure!(lost.is_empty(), "accepted requests were lost: {lost:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOAD: LoadProfile = LoadProfile {
        rates: (10.0, 40.0),
        phases: [
            Duration::from_secs(10),
            Duration::from_secs(20),
            Duration::from_secs(10),
        ],
        request_timeout: Duration::from_secs(30),
        latency_floor: 0.05,
    };

    #[test]
    fn schedule_follows_load_profile() {
        let due = LOAD.schedule();
        assert_eq!(due.len(), 100 + 500 + 400);
        assert!(due.is_sorted());
        let within = |from: u64, to: u64| {
            let range = Duration::from_secs(from)..Duration::from_secs(to);
            due.iter().filter(|d| range.contains(*d)).count()
        };
        assert!((9..=11).contains(&within(5, 6)));
        assert!((24..=26).contains(&within(20, 21)));
        assert!((39..=41).contains(&within(35, 36)));
    }

    fn samples_with_latency(latency_at: impl Fn(f64) -> f64) -> Vec<RequestSample> {
        let sample_at = |due: Duration| RequestSample {
            due,
            latency: Duration::from_secs_f64(latency_at(due.as_secs_f64())),
            throttled: 0,
            unanswered: 0,
            id: String::new(),
        };
        LOAD.schedule().into_iter().map(sample_at).collect()
    }

    #[test]
    fn windows_are_complete_and_disjoint() {
        let slow = |at: f64| if (5.0..10.0).contains(&at) { 0.2 } else { 0.01 };
        let samples: Vec<(Duration, f64)> = (0..1700)
            .map(|n| f64::from(n) / 100.0)
            .map(|at| (Duration::from_secs_f64(at), slow(at)))
            .collect();
        let windows = p99_by_window(&samples, Duration::ZERO, Duration::from_secs(17));
        assert_eq!(
            windows.iter().map(|w| w.1).collect::<Vec<f64>>(),
            [0.01, 0.2, 0.01]
        );
        assert!(p99_by_window(&[], Duration::ZERO, Duration::ZERO).is_empty());
    }

    #[test]
    fn recovery_time_ends_after_last_slow_window() {
        let stats = analyze(&samples_with_latency(|_| 0.01), &LOAD, LOAD.ramp_end());
        assert_eq!(stats.recovery_secs, Some(0.0));
        let burst = |at: f64| {
            if (25.0..31.0).contains(&at) {
                2.0
            } else {
                0.01
            }
        };
        let stats = analyze(&samples_with_latency(burst), &LOAD, LOAD.ramp_end());
        assert_eq!(stats.recovery_secs, Some(5.0));
        assert!((stats.worst_p99 - 2.0).abs() < 0.001);
        let stats = analyze(
            &samples_with_latency(|at| if at > 12.0 { 1.0 } else { 0.01 }),
            &LOAD,
            LOAD.ramp_end(),
        );
        assert_eq!(stats.recovery_secs, None);
    }
}
