//! Simulates the same days with each autoscaler and scores the results. No day is excluded.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use anyhow::{Result, anyhow};
use domicile_test_support::bench_results::BenchResult;

use crate::scaling::domicile::DomicileScaler;
use crate::scaling::keda::KedaScaler;
use crate::scaling::oracle::{candidate_schedules, simulate_max_workers};
use crate::scaling::simulation::{SimulationResult, run_simulation};
use crate::scaling::trace::{Trace, generate_trace};

/// The names of the compared autoscalers, as used in metric names.
pub const SCALER_NAMES: [&str; 3] = ["ours", "keda", "keda-tuned"];
/// How long before a deadline a warning must come for more workers to help: a multiple of the
/// startup lag, plus seconds.
const WARNING_LEAD_TIME: (f64, f64) = (1.5, 30.0);

/// The results of one simulated day.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DayResult {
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
    pub missed_feasible: usize,
    /// Missed deadlines among the possible steps.
    pub missed_possible: usize,
    /// Worker-hours until all work was done, relative to the cheapest schedule.
    pub cost_ratio: f64,
    /// The same ratio over a common period. An autoscaler that finishes early is charged for the
    /// minimum number of workers until the last one finishes.
    pub cost_ratio_same_period: f64,
    /// The number of changes to a worker count.
    pub changes: usize,
}

/// Generates the day for `seed` and simulates it with each autoscaler.
#[must_use]
pub fn simulate_day(seed: u64) -> DayResult {
    let trace = generate_trace(seed);
    let mut domicile = DomicileScaler::default();
    let outcomes = [
        run_simulation(&trace, &mut domicile),
        run_simulation(&trace, &mut KedaScaler::with_defaults(&trace)),
        run_simulation(&trace, &mut KedaScaler::tuned(&trace)),
    ];
    let max_workers_outcome = simulate_max_workers(&trace);
    let mut result = DayResult {
        steps: trace.steps.len(),
        ..DayResult::default()
    };
    score_costs(&trace, &outcomes, &mut result.scores);
    for (n, step) in trace.steps.iter().enumerate() {
        let deadline = trace.deadlines[step.deadline];
        let [is_late, ..] = outcomes.each_ref().map(|o| o.completed_at[n] > deadline);
        let forecast_late_at = domicile.first_miss_forecast(step, outcomes[0].completed_at[n]);
        let (is_feasible, is_possible) = (
            forecast_late_at.is_none(),
            max_workers_outcome.completed_at[n] <= deadline,
        );
        result.feasible += usize::from(is_feasible);
        result.possible += usize::from(is_possible);
        result.late += usize::from(is_late);
        let helps_until = deadline - WARNING_LEAD_TIME.0 * trace.startup_lag - WARNING_LEAD_TIME.1;
        let is_warned = forecast_late_at.is_some_and(|at| at < helps_until);
        result.unwarned += usize::from(is_late && !is_warned && step.submitted_at < helps_until);
        for (score, outcome) in result.scores.iter_mut().zip(&outcomes) {
            let is_late = outcome.completed_at[n] > deadline;
            score.missed_feasible += usize::from(is_late && is_feasible);
            score.missed_possible += usize::from(is_late && is_possible);
        }
    }
    result
}

/// Scores each autoscaler's cost against the cheapest schedule that misses no more deadlines than
/// Domicile.
fn score_costs(trace: &Trace, outcomes: &[SimulationResult; 3], scores: &mut [Score; 3]) {
    let allowed_misses = outcomes[0].missed_deadlines(trace);
    let mut acceptable = candidate_schedules(trace, allowed_misses);
    acceptable.extend(
        outcomes
            .iter()
            .filter(|o| o.missed_deadlines(trace) <= allowed_misses)
            .cloned(),
    );
    let end = acceptable
        .iter()
        .chain(outcomes)
        .map(|o| o.end)
        .fold(0.0, f64::max);
    let min_workers: u32 = trace.regions.iter().map(|r| r.min).sum();
    let same_period_cost =
        |o: &SimulationResult| o.worker_seconds + f64::from(min_workers) * (end - o.end);
    let min_cost = acceptable
        .iter()
        .map(|o| o.worker_seconds)
        .fold(f64::INFINITY, f64::min);
    let min_same_period_cost = acceptable
        .iter()
        .map(same_period_cost)
        .fold(f64::INFINITY, f64::min);
    for (score, outcome) in scores.iter_mut().zip(outcomes) {
        score.cost_ratio = outcome.worker_seconds / min_cost;
        score.cost_ratio_same_period = same_period_cost(outcome) / min_same_period_cost;
        score.changes = outcome.changes;
    }
}

/// Simulates `count` days on all CPUs, and returns the results in seed order.
pub fn simulate_days(count: u32) -> Result<Vec<DayResult>> {
    let next_seed = AtomicU32::new(0);
    let work = || {
        let mut thread_results = Vec::new();
        loop {
            let seed = next_seed.fetch_add(1, Ordering::Relaxed);
            if seed >= count {
                return thread_results;
            }
            thread_results.push((seed, simulate_day(u64::from(seed))));
        }
    };
    let thread_count = thread::available_parallelism().map_or(1, usize::from);
    let mut results = thread::scope(|scope| {
        let threads: Vec<_> = (0..thread_count).map(|_| scope.spawn(work)).collect();
        let mut results = Vec::new();
        for thread in threads {
            results.extend(
                thread
                    .join()
                    .map_err(|_| anyhow!("a simulation thread panicked"))?,
            );
        }
        anyhow::Ok(results)
    })?;
    results.sort_by_key(|(seed, _)| *seed);
    Ok(results.into_iter().map(|(_, day)| day).collect())
}

/// Summarizes the days as metrics. Steps and days are totals, whereas cost ratios and changes have
/// one sample per day. Fails if `days` is empty.
pub fn summarize(days: &[DayResult]) -> Result<Vec<BenchResult>> {
    let total = |name: &str, unit, value_of: &dyn Fn(&DayResult) -> usize| {
        BenchResult::new(
            name,
            unit,
            &[days.iter().map(value_of).sum::<usize>() as f64],
        )
    };
    let mut metrics = Vec::new();
    for (n, scaler) in SCALER_NAMES.iter().enumerate() {
        let per_day = |name: &str, value_of: fn(&Score) -> f64| {
            let samples: Vec<f64> = days.iter().map(|d| value_of(&d.scores[n])).collect();
            BenchResult::new(&format!("{name}/{scaler}"), "times", &samples)
        };
        metrics.push(total(&format!("missed/{scaler}"), "steps", &|d| {
            d.scores[n].missed_feasible
        })?);
        let possible = format!("missed-possible/{scaler}");
        metrics.push(total(&possible, "steps", &|d| d.scores[n].missed_possible)?);
        metrics.push(per_day("hours", |s| s.cost_ratio)?);
        metrics.push(per_day("hours-same-time", |s| s.cost_ratio_same_period)?);
        metrics.push(per_day("changes", |s| s.changes as f64)?);
    }
    metrics.sort_by_key(|row| row.name.split('/').next().map(str::to_owned));
    metrics.push(total("steps", "steps", &|d| d.steps)?);
    metrics.push(total("steps/feasible", "steps", &|d| d.feasible)?);
    metrics.push(total("steps/possible", "steps", &|d| d.possible)?);
    metrics.push(total("steps/late", "steps", &|d| d.late)?);
    metrics.push(total("steps/late-unwarned", "steps", &|d| d.unwarned)?);
    let warned = |d: &DayResult| usize::from(d.feasible < d.steps);
    metrics.push(total("days/warned", "days", &warned)?);
    metrics.push(total("days/warned-in-vain", "days", &|d| {
        if d.late == 0 { warned(d) } else { 0 }
    })?);
    Ok(metrics)
}
