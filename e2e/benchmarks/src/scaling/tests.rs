//! Tests of the autoscaling simulation, the KEDA model and Domicile's deadline forecasts.

use super::compare::simulate_day;
use super::keda::KedaScaler;
use super::simulation::{Scaler, SimulationState, run_simulation};
use super::trace::{Step, Trace, WorkerLimits, generate_trace};

/// Wraps an autoscaler and records the time and value of each change to the first region's worker
/// count.
struct RecordingScaler<S>(S, Vec<(f64, u32)>);

impl<S: Scaler> Scaler for RecordingScaler<S> {
    const EVENT_DRIVEN: bool = S::EVENT_DRIVEN;

    fn poll(&mut self, state: &SimulationState<'_>, workers: &mut [u32]) -> f64 {
        let before = workers[0];
        let next = self.0.poll(state, workers);
        if workers[0] != before {
            self.1.push((state.now, workers[0]));
        }
        next
    }
}

/// Returns a trace with 1,000 steps of 15 minutes each, submitted at once.
fn burst_trace() -> Trace {
    let step = Step {
        target: 0,
        deadline: 0,
        submitted_at: 1.0,
        duration: 900.0,
    };
    Trace {
        regions: vec![WorkerLimits { min: 0, max: 100 }],
        target_regions: vec![vec![0]],
        deadlines: vec![1e6],
        steps: vec![step; 1_000],
        startup_lag: 5.0,
        ..Trace::default()
    }
}

#[test]
fn keda_scales_from_0_to_100_in_documented_steps() {
    let trace = burst_trace();
    let mut keda = RecordingScaler(KedaScaler::with_defaults(&trace), Vec::new());
    run_simulation(&trace, &mut keda);
    let counts: Vec<u32> = keda.1.iter().map(|(_, n)| *n).take(7).collect();
    assert_eq!(counts, [1, 5, 10, 20, 40, 80, 100]);
    let (start, end) = (keda.1[0].0, keda.1[6].0);
    assert!(start <= 31.0 && end - start == 90.0, "{start} to {end}");
}

#[test]
fn completes_all_steps_and_accounts_for_worker_time() {
    let trace = burst_trace();
    let outcome = run_simulation(&trace, &mut KedaScaler::with_defaults(&trace));
    assert!(outcome.completed_at.iter().all(|done| done.is_finite()));
    let work: f64 = trace.steps.iter().map(|s| s.duration).sum();
    assert!(
        outcome.worker_seconds > work,
        "{} for {work}",
        outcome.worker_seconds
    );
    assert_eq!(outcome.missed_deadlines(&trace), 0);
}

#[test]
fn simulation_is_deterministic_per_seed() {
    assert_eq!(generate_trace(7), generate_trace(7));
    assert_ne!(generate_trace(7), generate_trace(8));
    assert_eq!(simulate_day(7), simulate_day(7));
}

#[test]
fn misses_no_deadline_that_was_forecast_feasible() {
    for seed in 0..20 {
        let day = simulate_day(seed);
        assert_eq!(day.scores[0].missed_feasible, 0, "day {seed}");
        assert_eq!(day.unwarned, 0, "day {seed}");
        assert!(day.scores[0].cost_ratio >= 1.0, "day {seed}");
    }
}
