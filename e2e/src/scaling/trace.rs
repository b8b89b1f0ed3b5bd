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
const USUAL: f64 = 200.0;

/// The workload of one day. Times are in seconds since the start of the day.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Trace {
    /// The worker limits of each region.
    pub regions: Vec<Limits>,
    /// For each target, the regions whose workers may access it.
    pub lanes: Vec<Vec<usize>>,
    /// All distinct deadlines, earliest first.
    pub deadlines: Vec<f64>,
    /// The steps, in submission order.
    pub steps: Vec<Step>,
    pub ledger: Vec<Outage>,
    /// The target outages, each with the target's index.
    pub targets: Vec<(usize, Outage)>,
    /// The median startup time of a worker.
    pub lag: f64,
}

/// The minimum and maximum number of workers in a region.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limits {
    pub min: u32,
    pub max: u32,
}

/// The work for one request at one target.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Step {
    /// An index into `Trace::target_regions`.
    pub lane: usize,
    /// An index into `Trace::deadlines`.
    pub deadline: usize,
    pub filed: f64,
    /// The time that a worker needs for the step, in seconds.
    pub takes: f64,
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
struct Times {
    mean: f64,
    shape: Shape,
    /// The longest duration, as a multiple of the mean.
    cap: f64,
    /// The factor by which durations change from the start of the trace to its end.
    drift: f64,
}

#[derive(Clone, Copy)]
enum Shape {
    Lognormal(f64),
    Pareto(f64),
}

impl Times {
    fn draw(self, dice: &mut StdRng, part: f64) -> f64 {
        let one = match self.shape {
            Shape::Lognormal(sigma) => (normal(dice) * sigma - sigma * sigma / 2.0).exp(),
            Shape::Pareto(alpha) => {
                let least = (alpha - 1.0) / alpha;
                least / (1.0 - dice.random::<f64>()).powf(1.0 / alpha)
            }
        };
        self.mean * self.drift.powf(part) * one.min(self.cap)
    }
}

fn normal(dice: &mut StdRng) -> f64 {
    let (a, b) = (1.0 - dice.random::<f64>(), dice.random::<f64>());
    (-2.0 * a.ln()).sqrt() * (std::f64::consts::TAU * b).cos()
}

/// Samples a log-uniform distribution between `from` and `to`.
fn spread(dice: &mut StdRng, from: f64, to: f64) -> f64 {
    from * (to / from).powf(dice.random())
}

/// A period during which requests arrive at a uniform rate.
struct Wave {
    from: f64,
    to: f64,
    requests: usize,
    /// The fraction of requests that data subjects made long ago, and that are due at the next
    /// midnight.
    old: f64,
}

/// Generates the trace for `seed`.
#[must_use]
pub fn trace(seed: u64) -> Trace {
    let dice = &mut StdRng::seed_from_u64(seed);
    let regions = regions(dice);
    let lanes = lanes(dice, regions.len());
    let waves = waves(dice, lanes.len());
    let burst = &waves[1];
    // The time from the end of the burst until midnight.
    let left = spread(dice, 5.0 * MINUTE, 12.0 * HOUR);
    let midnight = burst.to + left;
    let old = (burst.requests as f64 * burst.old).max(1.0);
    let first = dice.random_range(0..lanes.len());
    // The urgent work, as a fraction of what the maximum number of workers could do by midnight.
    let pressure = spread(dice, 0.01, 1.3);
    let times: Vec<Times> = lanes
        .iter()
        .enumerate()
        .map(|(n, here)| {
            let most: u32 = here.iter().map(|r| regions[*r].max).sum();
            let lighter = if n == first {
                1.0
            } else {
                spread(dice, 0.02, 1.0)
            };
            let mean = if burst.old > 0.0 {
                (pressure * f64::from(most) * left / old).min(left / 20.0)
            } else {
                spread(dice, 0.05, 2.0 * MINUTE)
            };
            Times {
                mean: (mean * lighter).clamp(0.01, 20.0 * MINUTE),
                shape: if dice.random_bool(0.6) {
                    Shape::Lognormal(dice.random_range(0.2..1.5))
                } else {
                    Shape::Pareto(dice.random_range(1.4..3.0))
                },
                cap: spread(dice, 10.0, 100.0),
                drift: if dice.random_bool(0.3) {
                    spread(dice, 1.0 / 3.0, 3.0)
                } else {
                    1.0
                },
            }
        })
        .collect();
    let laws = laws(dice);
    let end = waves.last().map_or(0.0, |w| w.to);
    let mut steps = Vec::new();
    let mut days = Vec::new();
    for wave in &waves {
        for _ in 0..wave.requests {
            let filed = dice.random_range(wave.from..=wave.to);
            let day = if dice.random_bool(wave.old) {
                0
            } else {
                laws[dice.random_range(0..laws.len())] - dice.random_range(0..3)
            };
            days.push(day);
            for (lane, times) in times.iter().enumerate() {
                let takes = times.draw(dice, filed / end);
                steps.push(Step {
                    lane,
                    deadline: day,
                    filed,
                    takes,
                });
            }
        }
    }
    days.sort_unstable();
    days.dedup();
    for step in &mut steps {
        step.deadline = days.binary_search(&step.deadline).unwrap_or_default();
    }
    steps.sort_by(|a, b| a.filed.total_cmp(&b.filed));
    let (ledger, targets) = outages(dice, burst, midnight, lanes.len());
    Trace {
        regions,
        lanes,
        deadlines: days
            .iter()
            .map(|day| midnight + DAY * *day as f64)
            .collect(),
        steps,
        ledger,
        targets,
        lag: spread(dice, 5.0, 120.0),
    }
}

fn regions(dice: &mut StdRng) -> Vec<Limits> {
    let count = [1, 1, 1, 2, 3][dice.random_range(0..5)];
    let min = [0, 0, 1, 1, 1, 2][dice.random_range(0..6)];
    let limits = |dice: &mut StdRng| Limits {
        min,
        max: spread(dice, 4.0, 200.0) as u32,
    };
    (0..count).map(|_| limits(dice)).collect()
}

fn lanes(dice: &mut StdRng, regions: usize) -> Vec<Vec<usize>> {
    let count = dice.random_range(1..=4);
    let one = |dice: &mut StdRng| {
        let some: Vec<usize> = (0..regions).filter(|_| dice.random_bool(0.6)).collect();
        if some.is_empty() {
            (0..regions).collect()
        } else {
            some
        }
    };
    (0..count).map(|_| one(dice)).collect()
}

/// Generates baseline traffic, a burst at up to 1,400 times that rate, more baseline traffic, and
/// sometimes a second burst.
fn waves(dice: &mut StdRng, lanes: usize) -> Vec<Wave> {
    let requests = spread(dice, 30.0, 20_000.0 / lanes as f64);
    let length = spread(dice, 1.0, 2.0 * HOUR);
    let usual = requests / length / spread(dice, 10.0, 1_400.0);
    let old = match dice.random_range(0..10) {
        0..3 => 0.0,
        3..6 => 1.0,
        _ => dice.random_range(0.05..1.0),
    };
    let mut waves = Vec::new();
    let mut now = 0.0;
    let mut wave = |length: f64, requests: f64, old| {
        let requests = requests.round() as usize;
        waves.push(Wave {
            from: now,
            to: now + length,
            requests,
            old,
        });
        now += length;
    };
    let pause = |dice: &mut StdRng| spread(dice, MINUTE, HOUR).min(USUAL / usual);
    let before = pause(dice);
    wave(before, before * usual, 0.0);
    wave(length, requests, old);
    let after = pause(dice);
    wave(after, after * usual, 0.0);
    if dice.random_bool(0.25) {
        wave(length, requests * dice.random_range(0.1..1.0), 0.0);
    }
    waves
}

/// Picks the response periods, in days, of one to three privacy laws.
fn laws(dice: &mut StdRng) -> Vec<usize> {
    let month = dice.random_range(28..=31);
    let all = [10, 15, 30, 45, month];
    let count = dice.random_range(1..=3);
    (0..count)
        .map(|_| all[dice.random_range(0..all.len())])
        .collect()
}

/// Generates at most one ledger outage and one target outage, between the start of the burst and
/// midnight.
fn outages(
    dice: &mut StdRng,
    burst: &Wave,
    midnight: f64,
    lanes: usize,
) -> (Vec<Outage>, Vec<(usize, Outage)>) {
    let time = midnight - burst.from;
    let mut one = |longest: f64, part: f64| {
        let length = spread(dice, 1.0, longest).min(time * part);
        let from = burst.from + dice.random::<f64>() * dice.random::<f64>() * (time - length);
        Outage {
            from,
            to: from + length,
            failover: dice.random_bool(0.5),
        }
    };
    let ledger = one(10.0 * MINUTE, 0.1);
    let target = one(HOUR, 0.2);
    let ledger = dice.random_bool(0.4).then_some(ledger);
    let lane = dice.random_range(0..lanes);
    let target = dice.random_bool(0.3).then_some((lane, target));
    (ledger.into_iter().collect(), target.into_iter().collect())
}
