//! A model of KEDA and the HorizontalPodAutoscaler (HPA) that it drives, based on the KEDA and
//! Kubernetes documentation.
//!
//! Every 15 seconds, the HPA divides the queue length by a fixed target per worker. KEDA itself
//! scales from zero to one, and polls every 30 seconds. The model favors KEDA: a failed query
//! changes nothing, pods stop without losing work, and idle pods stop first.

use std::collections::VecDeque;

use crate::scaling::world::{Scaler, World};

const SYNC: f64 = 15.0;
const POLL: f64 = 30.0;
const COOLDOWN: f64 = 300.0;
const STABLE: f64 = 300.0;
const TOLERANCE: f64 = 0.1;
/// The default queue length per worker of KEDA's list scalers.
const DEFAULT: f64 = 5.0;
/// The tuned configuration aims to clear a queue in this time, which is the shortest deadline.
/// Doubling it costs less but misses thousands more deadlines.
const AIM: f64 = 300.0;

/// The state of the KEDA model during one simulated day.
pub struct Keda {
    /// The desired number of open steps per worker, by target.
    targets: Vec<f64>,
    /// The times and values of the recommendations in the stabilization window, by region.
    lately: Vec<VecDeque<(f64, u32)>>,
    active: f64,
    polled: f64,
}

impl Keda {
    /// Creates the model with KEDA's default settings.
    #[must_use]
    pub fn by_default(world: &crate::scaling::trace::Trace) -> Self {
        Self::new(vec![DEFAULT; world.lanes.len()], world.regions.len())
    }

    /// Creates the model tuned to each target's mean step duration.
    #[must_use]
    pub fn tuned(trace: &crate::scaling::trace::Trace) -> Self {
        let target = |lane| {
            let steps = trace.steps.iter().filter(|s| s.lane == lane);
            let (count, all) = steps.fold((0.0, 0.0), |(n, t), s| (n + 1.0, t + s.takes));
            (AIM * count / f64::max(all, 1e-9)).max(1.0)
        };
        Self::new(
            (0..trace.lanes.len()).map(target).collect(),
            trace.regions.len(),
        )
    }

    fn new(targets: Vec<f64>, regions: usize) -> Self {
        Self {
            targets,
            lately: vec![VecDeque::new(); regions],
            active: f64::NEG_INFINITY,
            polled: f64::NEG_INFINITY,
        }
    }

    /// Returns the HPA's recommendation: the highest replica count that any queue requires.
    fn recommended(&self, world: &World<'_>, region: usize, workers: u32) -> u32 {
        let mut most = 0;
        for (lane, target) in self.targets.iter().enumerate() {
            let here = &world.trace.lanes[lane];
            if here.contains(&region) {
                let open: u32 = world.lanes[lane].open.iter().sum();
                let open = f64::from(open) / here.len() as f64;
                let usage = open / (target * f64::from(workers));
                let wanted = if (usage - 1.0).abs() <= TOLERANCE {
                    workers
                } else {
                    (open / target).ceil() as u32
                };
                most = most.max(wanted);
            }
        }
        most
    }
}

impl Scaler for Keda {
    const CALLED: bool = false;

    fn look(&mut self, world: &World<'_>, workers: &mut [u32]) -> f64 {
        let now = world.now;
        let next = (now / SYNC).floor() * SYNC + SYNC;
        if !world.readable {
            return next;
        }
        let polls = now - self.polled >= POLL;
        if polls {
            self.polled = now;
            if !world.is_idle() {
                self.active = now;
            }
        }
        for (region, workers) in workers.iter_mut().enumerate() {
            let limits = world.trace.regions[region];
            if *workers == 0 {
                *workers = u32::from(polls && !world.is_idle());
                continue;
            }
            let least = limits.min.max(1);
            let wanted = self
                .recommended(world, region, *workers)
                .clamp(least, limits.max);
            let lately = &mut self.lately[region];
            lately.retain(|(at, _)| now - at < STABLE);
            lately.push_back((now, wanted));
            let stable = lately.iter().map(|(_, n)| *n).max().unwrap_or(wanted);
            *workers = if wanted > *workers {
                wanted.min((*workers * 2).max(*workers + 4))
            } else {
                stable.min(*workers)
            };
            if limits.min == 0 && polls && now - self.active >= COOLDOWN {
                *workers = 0;
            }
        }
        let at_rest = workers
            .iter()
            .zip(&world.trace.regions)
            .all(|(n, l)| *n == l.min);
        match world.next_filing() {
            Some(step) if at_rest && world.is_idle() => (step.filed / SYNC).ceil() * SYNC,
            _ => next,
        }
    }
}
