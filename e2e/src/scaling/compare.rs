//! Simulates the same days with each autoscaler and scores the results. No day is excluded.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use anyhow::{Result, anyhow};

use crate::figures::Figure;
use crate::scaling::clairvoyant::{most, schedules};
use crate::scaling::keda::Keda;
use crate::scaling::ours::Ours;
use crate::scaling::trace::{Trace, trace};
use crate::scaling::world::{Outcome, pass};

/// The names of the compared autoscalers, as used in metric names.
pub const WHO: [&str; 3] = ["ours", "keda", "keda-tuned"];
/// How long before a deadline a warning must come for more workers to help: a multiple of the
/// startup lag, plus seconds.
const IN_TIME: (f64, f64) = (1.5, 30.0);

/// The results of one simulated day.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Day {
    /// One score per autoscaler, in the order of [`SCALER_NAMES`].
    pub scores: [Score; 3],
    /// The total number of steps.
    pub steps: usize,
    /// Steps that Domicile forecast to be on time, from their submission until their completion.
    pub feasible: usize,
    /// Steps that finish on time with the maximum number of workers.
    pub possible: usize,
    /// Steps that Domicile finished late.
    pub late: usize,
    /// Late steps for which Domicile gave no warning while more workers could still have helped.
    pub unwarned: usize,
}

/// One autoscaler's results for one day.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Score {
    /// Missed deadlines among the feasible steps.
    pub feasible: usize,
    /// Missed deadlines among the possible steps.
    pub possible: usize,
    /// Worker-hours until all work was done, relative to the cheapest schedule.
    pub hours: f64,
    /// The same ratio over a common period. An autoscaler that finishes early is charged for the
    /// minimum number of workers until the last one finishes.
    pub hours_same_time: f64,
    /// The number of changes to a worker count.
    pub changes: usize,
}

/// Generates the day for `seed` and simulates it with each autoscaler.
#[must_use]
pub fn day(seed: u64) -> Day {
    let trace = trace(seed);
    let mut ours = Ours::default();
    let outcomes = [
        pass(&trace, &mut ours),
        pass(&trace, &mut Keda::by_default(&trace)),
        pass(&trace, &mut Keda::tuned(&trace)),
    ];
    let best = most(&trace);
    let mut day = Day {
        steps: trace.steps.len(),
        ..Day::default()
    };
    hours(&trace, &outcomes, &mut day.scores);
    for (n, step) in trace.steps.iter().enumerate() {
        let deadline = trace.deadlines[step.deadline];
        let [is_late, ..] = outcomes.each_ref().map(|o| o.done[n] > deadline);
        let called = ours.called_late(step, outcomes[0].done[n]);
        let (is_feasible, is_possible) = (called.is_none(), best.done[n] <= deadline);
        day.feasible += usize::from(is_feasible);
        day.possible += usize::from(is_possible);
        day.late += usize::from(is_late);
        let helps_until = deadline - IN_TIME.0 * trace.lag - IN_TIME.1;
        let is_warned = called.is_some_and(|at| at < helps_until);
        day.unwarned += usize::from(is_late && !is_warned && step.filed < helps_until);
        for (score, outcome) in day.scores.iter_mut().zip(&outcomes) {
            let is_late = outcome.done[n] > deadline;
            score.feasible += usize::from(is_late && is_feasible);
            score.possible += usize::from(is_late && is_possible);
        }
    }
    day
}

/// Scores each autoscaler's cost against the cheapest schedule that misses no more deadlines than
/// Domicile.
fn hours(trace: &Trace, outcomes: &[Outcome; 3], scores: &mut [Score; 3]) {
    let allowed = outcomes[0].missed(trace);
    let mut good = schedules(trace, allowed);
    good.extend(
        outcomes
            .iter()
            .filter(|o| o.missed(trace) <= allowed)
            .cloned(),
    );
    let end = good
        .iter()
        .chain(outcomes)
        .map(|o| o.end)
        .fold(0.0, f64::max);
    let standing: u32 = trace.regions.iter().map(|r| r.min).sum();
    let same_time = |o: &Outcome| o.spent + f64::from(standing) * (end - o.end);
    let least = good.iter().map(|o| o.spent).fold(f64::INFINITY, f64::min);
    let least_same_time = good.iter().map(same_time).fold(f64::INFINITY, f64::min);
    for (score, outcome) in scores.iter_mut().zip(outcomes) {
        score.hours = outcome.spent / least;
        score.hours_same_time = same_time(outcome) / least_same_time;
        score.changes = outcome.changes;
    }
}

/// Simulates `count` days on all CPUs, and returns the results in seed order.
pub fn days(count: u32) -> Result<Vec<Day>> {
    let next = AtomicU32::new(0);
    let work = || {
        let mut mine = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= count {
                return mine;
            }
            mine.push((seed, day(u64::from(seed))));
        }
    };
    let processors = thread::available_parallelism().map_or(1, usize::from);
    let mut all = thread::scope(|scope| {
        let threads: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        let mut all = Vec::new();
        for thread in threads {
            all.extend(
                thread
                    .join()
                    .map_err(|_| anyhow!("a simulation thread panicked"))?,
            );
        }
        anyhow::Ok(all)
    })?;
    all.sort_by_key(|(seed, _)| *seed);
    Ok(all.into_iter().map(|(_, day)| day).collect())
}

/// Summarizes the days as metrics. Steps and days are totals, whereas cost ratios and changes have
/// one sample per day. Fails if `days` is empty.
pub fn figures(days: &[Day]) -> Result<Vec<Figure>> {
    let count = |name: &str, unit, of: &dyn Fn(&Day) -> usize| {
        Figure::new(name, unit, &[days.iter().map(of).sum::<usize>() as f64])
    };
    let mut rows = Vec::new();
    for (n, who) in WHO.iter().enumerate() {
        let each = |name: &str, of: fn(&Score) -> f64| {
            let samples: Vec<f64> = days.iter().map(|d| of(&d.scores[n])).collect();
            Figure::new(&format!("{name}/{who}"), "times", &samples)
        };
        rows.push(count(&format!("missed/{who}"), "steps", &|d| {
            d.scores[n].feasible
        })?);
        let possible = format!("missed-possible/{who}");
        rows.push(count(&possible, "steps", &|d| d.scores[n].possible)?);
        rows.push(each("hours", |s| s.hours)?);
        rows.push(each("hours-same-time", |s| s.hours_same_time)?);
        rows.push(each("changes", |s| s.changes as f64)?);
    }
    rows.sort_by_key(|row| row.name.split('/').next().map(str::to_owned));
    rows.push(count("steps", "steps", &|d| d.steps)?);
    rows.push(count("steps/feasible", "steps", &|d| d.feasible)?);
    rows.push(count("steps/possible", "steps", &|d| d.possible)?);
    rows.push(count("steps/late", "steps", &|d| d.late)?);
    rows.push(count("steps/late-unwarned", "steps", &|d| d.unwarned)?);
    let warned = |d: &Day| usize::from(d.feasible < d.steps);
    rows.push(count("days/warned", "days", &warned)?);
    rows.push(count("days/warned-in-vain", "days", &|d| {
        if d.late == 0 { warned(d) } else { 0 }
    })?);
    Ok(rows)
}
