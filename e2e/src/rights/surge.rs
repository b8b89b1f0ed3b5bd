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
use k8s_openapi::api::core::v1::Pod;
use kube::api::DeleteParams;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::desk::{Desk, Gateway};
use super::people;
use super::workflow::ledger;
use crate::figures::hundredth;
use crate::harness::Scope;

/// The length of the windows over which the p99 latency is computed.
const WINDOW: Duration = Duration::from_secs(5);
/// A window counts as recovered if its p99 latency is at most this multiple of the baseline.
const NORMAL: f64 = 2.0;

/// A load that ramps up linearly from one request rate to another.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Requests per second before and after the ramp.
    pub rates: (f64, f64),
    /// The durations of the initial rate, the ramp and the final rate.
    pub phases: [Duration; 3],
    /// How long a client retries one request.
    pub patience: Duration,
    /// A p99 latency of up to this many seconds counts as normal regardless of the baseline. A few
    /// hundred requests on a busy host give no better precision.
    pub normal: f64,
}

impl Load {
    /// Returns the scheduled time of each request: the times at which the integral of the rate
    /// reaches a whole number.
    #[must_use]
    pub fn due(&self) -> Vec<Duration> {
        let [before, ramp, after] = self.phases.map(|p| p.as_secs_f64());
        let (low, high) = self.rates;
        let slope = if ramp > 0.0 { (high - low) / ramp } else { 0.0 };
        let first = before * low;
        let second = first + ramp * f64::midpoint(low, high);
        let all = second + after * high;
        let mut due = Vec::new();
        let mut number = 1.0;
        while number <= all {
            let at = if number <= first {
                number / low
            } else if number <= second {
                let rest = number - first;
                // low * t + slope * t^2 / 2 = rest
                let root = (2.0f64.mul_add(slope * rest, low * low)).sqrt();
                before + 2.0 * rest / (low + root)
            } else {
                before + ramp + (number - second) / high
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
            patience: Duration::from_secs(60),
            normal: 0.05,
        }
    }

    /// Returns the highest p99 latency, in seconds, that counts as normal for the given baseline.
    #[must_use]
    pub fn limit(&self, before: f64) -> f64 {
        (NORMAL * before).max(self.normal)
    }

    /// Returns the time at which the ramp ends.
    #[must_use]
    pub fn risen(&self) -> Duration {
        self.phases[0] + self.phases[1]
    }
}

/// The result of one accepted request.
#[derive(Clone, Debug)]
pub struct Shot {
    /// The scheduled time, relative to the start of the load.
    pub due: Duration,
    /// The time from `due` until the request was accepted.
    pub took: Duration,
    /// The number of 429 and 503 responses.
    pub later: usize,
    /// The number of attempts that received no response.
    pub silent: usize,
    /// The request ID that the gateway assigned.
    pub id: String,
}

/// Sends the load and returns the samples in schedule order. `subject_for` maps a request's index
/// to its data subject. Fails if a request is permanently rejected or times out.
pub async fn fire(
    gateway: &Gateway,
    load: Load,
    prefix: &str,
    people: impl Fn(usize) -> usize,
) -> Result<Vec<Shot>> {
    let begin = Instant::now();
    let idle = Arc::new(Mutex::new(Vec::<Desk>::new()));
    let mut flying = JoinSet::new();
    let mut shots = Vec::new();
    for (number, due) in load.due().into_iter().enumerate() {
        tokio::time::sleep_until(begin + due).await;
        let (idle, gateway) = (idle.clone(), gateway.clone());
        let (key, person) = (format!("{prefix}-{number}"), people(number));
        flying.spawn(async move {
            let desk = idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
            let mut desk = desk.unwrap_or_else(|| gateway.desk());
            let shot = one(&mut desk, begin, due, load.patience, &key, person).await;
            idle.lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(desk);
            shot
        });
        while let Some(done) = flying.try_join_next() {
            shots.push(done??);
        }
    }
    while let Some(done) = flying.join_next().await {
        shots.push(done??);
    }
    shots.sort_by_key(|s| s.due);
    Ok(shots)
}

async fn one(
    desk: &mut Desk,
    begin: Instant,
    due: Duration,
    patience: Duration,
    key: &str,
    person: usize,
) -> Result<Shot> {
    let (mut later, mut silent) = (0, 0);
    loop {
        let answer = desk
            .exchange(
                "POST",
                "/v1/requests",
                Some(key),
                Some(&people::deletion(person)),
            )
            .await;
        let (why, pause) = match answer {
            Ok(a) if a.status == 200 || a.status == 201 => {
                return Ok(Shot {
                    due,
                    took: (begin + due).elapsed(),
                    later,
                    silent,
                    id: a.body["id"]
                        .as_str()
                        .context("the response has no request ID")?
                        .to_owned(),
                });
            }
            Ok(a) if a.status == 429 || a.status == 503 => {
                later += 1;
                let pause = Duration::from_secs(a.retry_after.unwrap_or(1));
                (format!("{} {}", a.status, a.body), pause)
            }
            Ok(a) => anyhow::bail!("the request was rejected: {} {}", a.status, a.body),
            Err(e) => {
                silent += 1;
                (format!("{e:#}"), Duration::from_millis(50))
            }
        };
        ensure!(
            (begin + due).elapsed() < patience,
            "request {key} was not accepted within {patience:?}: {why}"
        );
        tokio::time::sleep(pause).await;
    }
}

/// Returns the 99th percentile, or 0 if there are no samples.
fn p99(took: &[f64]) -> f64 {
    hundredth(took, 99).unwrap_or_default()
}

/// Returns the start and p99 latency of each complete window between `from` and `to`. Each sample
/// is a scheduled time and a latency in seconds.
#[must_use]
pub fn windows(shots: &[(Duration, f64)], from: Duration, to: Duration) -> Vec<(Duration, f64)> {
    let mut all = Vec::new();
    let mut start = from;
    while start + WINDOW <= to {
        let within = shots
            .iter()
            .filter(|(due, _)| *due >= start && *due < start + WINDOW);
        let took: Vec<f64> = within.map(|(_, took)| *took).collect();
        all.push((start, p99(&took)));
        start += WINDOW;
    }
    all
}

/// Formats latencies as space-separated milliseconds.
#[must_use]
pub fn shown(seconds: &[f64]) -> String {
    let all: Vec<String> = seconds.iter().map(|s| format!("{:.0}", s * 1e3)).collect();
    all.join(" ")
}

/// The latency statistics of a surge. All latencies are in seconds.
#[derive(Clone, Debug)]
pub struct Surge {
    /// The p99 latency of each window, from the first request onward.
    pub course: Vec<f64>,
    /// The p99 latency before the ramp.
    pub normal: f64,
    /// The highest p99 latency of a window after the ramp started.
    pub worst: f64,
    /// The p99 latency of the last window.
    pub last: f64,
    /// Seconds from the last change until latency stayed normal, or `None` if it never recovered.
    pub back: Option<f64>,
    /// The number of requests that were asked to retry at least once.
    pub later: usize,
}

/// Computes the statistics of a surge. `last_change` is the end of the ramp or the time of a fault,
/// whichever is later.
#[must_use]
pub fn reckon(shots: &[Shot], load: &Load, changed: Duration) -> Surge {
    let rises = load.phases[0];
    let all: Vec<(Duration, f64)> = shots
        .iter()
        .map(|s| (s.due, s.took.as_secs_f64()))
        .collect();
    let before = all.iter().filter(|s| s.0 < rises).map(|s| s.1);
    let normal = p99(&before.collect::<Vec<f64>>());
    let limit = load.limit(normal);
    let earlier = windows(&all, Duration::ZERO, rises);
    let windows = windows(&all, rises, load.phases.iter().sum());
    let settled = windows.iter().rposition(|(_, p)| *p > limit);
    let back = match settled {
        None => Some(0.0),
        Some(last) if last + 1 == windows.len() => None,
        Some(last) => Some(
            (windows[last].0 + WINDOW)
                .saturating_sub(changed)
                .as_secs_f64(),
        ),
    };
    Surge {
        course: earlier.iter().chain(&windows).map(|w| w.1).collect(),
        normal,
        worst: windows.iter().map(|w| w.1).fold(0.0, f64::max),
        last: windows.last().map_or(0.0, |w| w.1),
        back,
        later: shots.iter().filter(|s| s.later > 0).count(),
    }
}

/// The result of a surge during which the primary was killed.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub shots: Vec<Shot>,
    pub surge: Surge,
}

/// Sends the load, and kills the primary's pod in the middle of the ramp.
pub async fn with_failover(
    scope: &Scope,
    store: &str,
    gateway: &Gateway,
    load: Load,
    prefix: &str,
    people: impl Fn(usize) -> usize,
) -> Result<Outcome> {
    let middle = load.phases[0] + load.phases[1] / 2;
    let killed = async {
        tokio::time::sleep(middle).await;
        let primary = scope.primary(store).await?;
        let now = DeleteParams::default().grace_period(0);
        scope.api::<Pod>().delete(&primary, &now).await?;
        anyhow::Ok(())
    };
    let (shots, killed) = tokio::join!(fire(gateway, load, prefix, people), killed);
    killed?;
    let shots = shots?;
    let surge = reckon(&shots, &load, load.risen());
    Ok(Outcome { shots, surge })
}

/// Fails unless the ledger contains the ID of every accepted request.
pub async fn none_lost(scope: &Scope, store: &str, shots: &[Shot]) -> Result<()> {
    let known = ledger(
        scope,
        store,
        "SELECT id FROM ledger.request UNION SELECT id FROM ledger.closed",
    )
    .await?;
    let known: BTreeSet<&str> = known.lines().collect();
    let lost = shots.iter().filter(|s| !known.contains(s.id.as_str()));
    let lost: Vec<&str> = lost.map(|s| s.id.as_str()).collect();
    ensure!(lost.is_empty(), "accepted requests were lost: {lost:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOAD: Load = Load {
        rates: (10.0, 40.0),
        phases: [
            Duration::from_secs(10),
            Duration::from_secs(20),
            Duration::from_secs(10),
        ],
        patience: Duration::from_secs(30),
        normal: 0.05,
    };

    #[test]
    fn the_load_rises_as_it_says() {
        let due = LOAD.due();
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

    fn shots(took: impl Fn(f64) -> f64) -> Vec<Shot> {
        let one = |due: Duration| Shot {
            due,
            took: Duration::from_secs_f64(took(due.as_secs_f64())),
            later: 0,
            silent: 0,
            id: String::new(),
        };
        LOAD.due().into_iter().map(one).collect()
    }

    #[test]
    fn windows_are_whole_and_each_its_own() {
        let slow = |at: f64| if (5.0..10.0).contains(&at) { 0.2 } else { 0.01 };
        let shots: Vec<(Duration, f64)> = (0..1700)
            .map(|n| f64::from(n) / 100.0)
            .map(|at| (Duration::from_secs_f64(at), slow(at)))
            .collect();
        let all = windows(&shots, Duration::ZERO, Duration::from_secs(17));
        assert_eq!(
            all.iter().map(|w| w.1).collect::<Vec<f64>>(),
            [0.01, 0.2, 0.01]
        );
        assert!(windows(&[], Duration::ZERO, Duration::ZERO).is_empty());
    }

    #[test]
    fn back_to_normal_is_when_no_later_window_is_worse() {
        let surge = reckon(&shots(|_| 0.01), &LOAD, LOAD.risen());
        assert_eq!(surge.back, Some(0.0));
        let burst = |at: f64| {
            if (25.0..31.0).contains(&at) {
                2.0
            } else {
                0.01
            }
        };
        let surge = reckon(&shots(burst), &LOAD, LOAD.risen());
        assert_eq!(surge.back, Some(5.0));
        assert!((surge.worst - 2.0).abs() < 0.001);
        let surge = reckon(
            &shots(|at| if at > 12.0 { 1.0 } else { 0.01 }),
            &LOAD,
            LOAD.risen(),
        );
        assert_eq!(surge.back, None);
    }
}
