//! Generates random one-day workloads: request arrivals, step durations, deadlines and outages.
//!
//! The same seed always generates the same trace.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const MINUTE: f64 = 60.0;
const HOUR: f64 = 3_600.0;
const DAY: f64 = 86_400.0;
/// The limit on baseline requests before and after a burst. A longer baseline would add no
/// information.
const MAX_BASELINE_REQUESTS: f64 = 200.0;

/// The workload of one day. Times are in seconds since the start of the day.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trace {
    /// The worker limits of each region.
    pub regions: Vec<WorkerLimits>,
    /// For each target, the regions whose workers may access it.
    pub target_regions: Vec<Vec<usize>>,
    /// All distinct deadlines, earliest first.
    pub deadlines: Vec<f64>,
    /// The steps, in submission order.
    pub steps: Vec<Step>,
    pub ledger_outages: Vec<Outage>,
    /// The target outages, each with the target's index.
    pub target_outages: Vec<(usize, Outage)>,
    /// The median startup time of a worker.
    pub startup_lag: f64,
}

/// The minimum and maximum number of workers in a region.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct WorkerLimits {
    pub min: u32,
    pub max: u32,
}

/// The work for one request at one target.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Step {
    /// An index into `Trace::target_regions`.
    pub target: usize,
    /// An index into `Trace::deadlines`.
    pub deadline: usize,
    pub submitted_at: f64,
    /// The time that a worker needs for the step, in seconds.
    pub duration: f64,
}

/// A period in which the ledger or a target is unavailable.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Outage {
    pub from: f64,
    pub to: f64,
    /// Whether a ledger outage is a failover, which also affects the workers. Otherwise only the
    /// operator cannot reach the ledger.
    pub failover: bool,
}

/// The heavy-tailed distribution of a target's step durations.
#[derive(Clone, Copy)]
struct DurationDistribution {
    mean: f64,
    shape: DistributionShape,
    /// The longest duration, as a multiple of the mean.
    cap: f64,
    /// The factor by which durations change from the start of the trace to its end.
    drift: f64,
}

#[derive(Clone, Copy)]
enum DistributionShape {
    Lognormal(f64),
    Pareto(f64),
}

impl DurationDistribution {
    fn sample(self, rng: &mut StdRng, progress: f64) -> f64 {
        let factor = match self.shape {
            DistributionShape::Lognormal(sigma) => {
                (standard_normal(rng) * sigma - sigma * sigma / 2.0).exp()
            }
            DistributionShape::Pareto(alpha) => {
                let scale = (alpha - 1.0) / alpha;
                scale / (1.0 - rng.random::<f64>()).powf(1.0 / alpha)
            }
        };
        self.mean * self.drift.powf(progress) * factor.min(self.cap)
    }
}

fn standard_normal(rng: &mut StdRng) -> f64 {
    let (a, b) = (1.0 - rng.random::<f64>(), rng.random::<f64>());
    (-2.0 * a.ln()).sqrt() * (std::f64::consts::TAU * b).cos()
}

/// Samples a log-uniform distribution between `from` and `to`.
fn log_uniform(rng: &mut StdRng, from: f64, to: f64) -> f64 {
    from * (to / from).powf(rng.random())
}

/// A period during which requests arrive at a uniform rate.
struct Wave {
    from: f64,
    to: f64,
    requests: usize,
    /// The fraction of requests that data subjects made long ago, and that are due at the next
    /// midnight.
    urgent_fraction: f64,
}

/// Generates the trace for `seed`.
#[must_use]
pub fn generate_trace(seed: u64) -> Trace {
    let rng = &mut StdRng::seed_from_u64(seed);
    let regions = random_regions(rng);
    let target_regions = random_target_regions(rng, regions.len());
    let waves = random_waves(rng, target_regions.len());
    let burst = &waves[1];
    // The time from the end of the burst until midnight.
    let time_left = log_uniform(rng, 5.0 * MINUTE, 12.0 * HOUR);
    let midnight = burst.to + time_left;
    let urgent_requests = (burst.requests as f64 * burst.urgent_fraction).max(1.0);
    let heaviest_target = rng.random_range(0..target_regions.len());
    // The urgent work, as a fraction of what the maximum number of workers could do by midnight.
    let utilization = log_uniform(rng, 0.01, 1.3);
    let distributions: Vec<DurationDistribution> = target_regions
        .iter()
        .enumerate()
        .map(|(n, permitted_regions)| {
            let max_workers: u32 = permitted_regions.iter().map(|r| regions[*r].max).sum();
            let relative_weight = if n == heaviest_target {
                1.0
            } else {
                log_uniform(rng, 0.02, 1.0)
            };
            let mean = if burst.urgent_fraction > 0.0 {
                (utilization * f64::from(max_workers) * time_left / urgent_requests)
                    .min(time_left / 20.0)
            } else {
                log_uniform(rng, 0.05, 2.0 * MINUTE)
            };
            DurationDistribution {
                mean: (mean * relative_weight).clamp(0.01, 20.0 * MINUTE),
                shape: if rng.random_bool(0.6) {
                    DistributionShape::Lognormal(rng.random_range(0.2..1.5))
                } else {
                    DistributionShape::Pareto(rng.random_range(1.4..3.0))
                },
                cap: log_uniform(rng, 10.0, 100.0),
                drift: if rng.random_bool(0.3) {
                    log_uniform(rng, 1.0 / 3.0, 3.0)
                } else {
                    1.0
                },
            }
        })
        .collect();
    let response_days = random_response_days(rng);
    let end = waves.last().map_or(0.0, |w| w.to);
    let mut steps = Vec::new();
    let mut days = Vec::new();
    for wave in &waves {
        for _ in 0..wave.requests {
            let submitted_at = rng.random_range(wave.from..=wave.to);
            let day = if rng.random_bool(wave.urgent_fraction) {
                0
            } else {
                response_days[rng.random_range(0..response_days.len())] - rng.random_range(0..3)
            };
            days.push(day);
            for (target, distributions) in distributions.iter().enumerate() {
                let duration = distributions.sample(rng, submitted_at / end);
                steps.push(Step {
                    target,
                    deadline: day,
                    submitted_at,
                    duration,
                });
            }
        }
    }
    days.sort_unstable();
    days.dedup();
    for step in &mut steps {
        step.deadline = days.binary_search(&step.deadline).unwrap_or_default();
    }
    steps.sort_by(|a, b| a.submitted_at.total_cmp(&b.submitted_at));
    let (ledger_outages, target_outages) =
        random_outages(rng, burst, midnight, target_regions.len());
    Trace {
        regions,
        target_regions,
        deadlines: days
            .iter()
            .map(|day| midnight + DAY * *day as f64)
            .collect(),
        steps,
        ledger_outages,
        target_outages,
        startup_lag: log_uniform(rng, 5.0, 120.0),
    }
}

fn random_regions(rng: &mut StdRng) -> Vec<WorkerLimits> {
    let count = [1, 1, 1, 2, 3][rng.random_range(0..5)];
    let min = [0, 0, 1, 1, 1, 2][rng.random_range(0..6)];
    let limits = |rng: &mut StdRng| WorkerLimits {
        min,
        max: log_uniform(rng, 4.0, 200.0) as u32,
    };
    (0..count).map(|_| limits(rng)).collect()
}

fn random_target_regions(rng: &mut StdRng, regions: usize) -> Vec<Vec<usize>> {
    let count = rng.random_range(1..=4);
    let pick_regions = |rng: &mut StdRng| {
        let selected: Vec<usize> = (0..regions).filter(|_| rng.random_bool(0.6)).collect();
        if selected.is_empty() {
            (0..regions).collect()
        } else {
            selected
        }
    };
    (0..count).map(|_| pick_regions(rng)).collect()
}

/// Generates baseline traffic, a burst at up to 1,400 times that rate, more baseline traffic, and
/// sometimes a second burst.
fn random_waves(rng: &mut StdRng, target_count: usize) -> Vec<Wave> {
    let requests = log_uniform(rng, 30.0, 20_000.0 / target_count as f64);
    let length = log_uniform(rng, 1.0, 2.0 * HOUR);
    let baseline_rate = requests / length / log_uniform(rng, 10.0, 1_400.0);
    let urgent_fraction = match rng.random_range(0..10) {
        0..3 => 0.0,
        3..6 => 1.0,
        _ => rng.random_range(0.05..1.0),
    };
    let mut waves = Vec::new();
    let mut now = 0.0;
    let mut push_wave = |length: f64, requests: f64, urgent_fraction| {
        let requests = requests.round() as usize;
        waves.push(Wave {
            from: now,
            to: now + length,
            requests,
            urgent_fraction,
        });
        now += length;
    };
    let baseline_length = |rng: &mut StdRng| {
        log_uniform(rng, MINUTE, HOUR).min(MAX_BASELINE_REQUESTS / baseline_rate)
    };
    let before = baseline_length(rng);
    push_wave(before, before * baseline_rate, 0.0);
    push_wave(length, requests, urgent_fraction);
    let after = baseline_length(rng);
    push_wave(after, after * baseline_rate, 0.0);
    if rng.random_bool(0.25) {
        push_wave(length, requests * rng.random_range(0.1..1.0), 0.0);
    }
    waves
}

/// Picks the response periods, in days, of one to three privacy laws.
fn random_response_days(rng: &mut StdRng) -> Vec<usize> {
    let month = rng.random_range(28..=31);
    let periods = [10, 15, 30, 45, month];
    let count = rng.random_range(1..=3);
    (0..count)
        .map(|_| periods[rng.random_range(0..periods.len())])
        .collect()
}

/// Generates at most one ledger outage and one target outage, between the start of the burst and
/// midnight.
fn random_outages(
    rng: &mut StdRng,
    burst: &Wave,
    midnight: f64,
    target_count: usize,
) -> (Vec<Outage>, Vec<(usize, Outage)>) {
    let window = midnight - burst.from;
    let mut random_outage = |longest: f64, max_fraction: f64| {
        let length = log_uniform(rng, 1.0, longest).min(window * max_fraction);
        let from = burst.from + rng.random::<f64>() * rng.random::<f64>() * (window - length);
        Outage {
            from,
            to: from + length,
            failover: rng.random_bool(0.5),
        }
    };
    let ledger = random_outage(10.0 * MINUTE, 0.1);
    let target = random_outage(HOUR, 0.2);
    let ledger = rng.random_bool(0.4).then_some(ledger);
    let target_index = rng.random_range(0..target_count);
    let target = rng.random_bool(0.3).then_some((target_index, target));
    (ledger.into_iter().collect(), target.into_iter().collect())
}
