//! An oracle autoscaler that knows the whole day in advance: every submission, every step's
//! duration, and the worker startup time.
//!
//! The oracle is the baseline for cost. It meets every deadline that the maximum number of workers
//! would meet, with close to the fewest worker-hours. Like Domicile, it keeps a worker running
//! while there is work.

use crate::scaling::trace::Trace;
use crate::scaling::world::{Outcome, Scaler, World, pass};

/// The fractions of the time until a deadline that a schedule may use. The largest fraction that
/// meets the deadlines is usually the cheapest.
const PARTS: [f64; 7] = [1.0, 0.95, 0.9, 0.75, 0.5, 0.25, 0.1];
/// The times, in seconds, within which a schedule clears the backlog. Finishing before an outage
/// can be cheaper.
const SOON: [f64; 3] = [f64::INFINITY, 3_600.0, 600.0];
const POLL: f64 = 4.0;
/// The longest time between two decisions.
const CALM: f64 = 600.0;

/// An autoscaler with advance knowledge of the trace.
pub struct Clairvoyant {
    /// The fraction of the time until a deadline to use, and the time within which to clear the
    /// backlog. `None` runs the maximum number of workers whenever there is work.
    pace: Option<(f64, f64)>,
    /// The targets with their permitted regions, most constrained first.
    lanes: Vec<(usize, Vec<usize>)>,
    /// How many seconds before a step's submission the oracle starts its workers.
    ahead: f64,
    /// The number of steps that are included in `work`.
    known: usize,
    /// The total duration of all submitted and imminent steps, by target and deadline.
    work: Vec<Vec<f64>>,
}

impl Clairvoyant {
    fn new(trace: &Trace, pace: Option<(f64, f64)>) -> Self {
        let mut lanes: Vec<_> = trace.lanes.iter().cloned().enumerate().collect();
        lanes.sort_by_key(|(_, here)| here.len());
        Self {
            pace,
            lanes,
            ahead: trace.lag * 1.25 + POLL,
            known: 0,
            work: vec![vec![0.0; trace.deadlines.len()]; trace.lanes.len()],
        }
    }

    /// Returns the number of workers that a target needs.
    fn needed(&self, world: &World<'_>, lane: usize, (part, soon): (f64, f64)) -> u32 {
        let (mut all, mut most) = (0.0, 0.0_f64);
        let done = &world.lanes[lane].done;
        for (n, deadline) in world.trace.deadlines.iter().enumerate() {
            let work = self.work[lane][n] - done[n];
            let left = (deadline - world.now) * part;
            if work > 1e-6 {
                all += work;
                // Overdue work is cheapest when it is not hurried.
                most = most
                    .max(if left > 0.0 { all / left } else { 0.0 })
                    .max(1e-9);
            }
        }
        most.max(all / soon).ceil() as u32
    }
}

impl Scaler for Clairvoyant {
    const CALLED: bool = false;

    fn look(&mut self, world: &World<'_>, workers: &mut [u32]) -> f64 {
        while let Some(step) = world.trace.steps.get(self.known)
            && step.filed <= world.now + self.ahead
        {
            self.work[step.lane][step.deadline] += step.takes;
            self.known += 1;
        }
        let is_idle = world.is_idle() && self.known == world.filed;
        let mut wishes = vec![0; workers.len()];
        // Assign the most constrained targets first, because their workers also serve the other
        // targets.
        for (lane, here) in &self.lanes {
            let lane = *lane;
            let most = here.iter().map(|r| world.trace.regions[*r].max).sum();
            let needed = match self.pace {
                Some(pace) => self.needed(world, lane, pace).min(most),
                None if is_idle => 0,
                None => most,
            };
            // Add each worker to the region with the most headroom.
            let mut there: u32 = here.iter().map(|r| wishes[*r]).sum();
            while there < needed {
                let room = |r: &&usize| world.trace.regions[**r].max - wishes[**r];
                let Some(region) = here.iter().max_by_key(room) else {
                    break;
                };
                wishes[*region] += 1;
                there += 1;
            }
        }
        let mut same = true;
        for (region, workers) in workers.iter_mut().enumerate() {
            let limits = world.trace.regions[region];
            // Removing a busy worker saves nothing.
            let wish = wishes[region]
                .max(world.regions[region].busy)
                .clamp(limits.min, limits.max);
            same &= wish == *workers;
            *workers = wish;
        }
        let coming = world
            .trace
            .steps
            .get(self.known)
            .map_or(f64::INFINITY, |s| s.filed - self.ahead);
        if is_idle && same {
            return coming;
        }
        let nearest = world
            .trace
            .deadlines
            .iter()
            .map(|d| (d - world.now).abs() / 50.0);
        let nearest = nearest.fold(CALM, f64::min);
        let open: u32 = world.lanes.iter().flat_map(|l| &l.open).sum();
        let busy = world.regions.iter().map(|r| r.busy).sum::<u32>().max(1);
        // With many open steps per worker, no worker will be idle soon.
        let calm = if same && open > 20 * busy {
            nearest.max(POLL)
        } else {
            POLL
        };
        (world.now + calm).min(coming.max(world.now + 1.0))
    }
}

/// Simulates the day with the maximum number of workers whenever there is work.
#[must_use]
pub fn most(trace: &Trace) -> Outcome {
    pass(trace, &mut Clairvoyant::new(trace, None))
}

/// Returns the outcomes of the oracle schedules that miss at most `allowed_misses` deadlines. The
/// caller picks the cheapest.
pub fn schedules(trace: &Trace, allowed: usize) -> Vec<Outcome> {
    let run =
        |part: &f64, soon: f64| pass(trace, &mut Clairvoyant::new(trace, Some((*part, soon))));
    let of = |soon: &f64| {
        PARTS
            .iter()
            .map(|part| run(part, *soon))
            .find(|o| o.missed(trace) <= allowed)
    };
    SOON.iter().filter_map(of).collect()
}
