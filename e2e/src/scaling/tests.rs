//! Tests of the autoscaling simulation, the KEDA model and Domicile's deadline forecasts.

use super::compare::day;
use super::keda::Keda;
use super::trace::{Limits, Step, Trace, trace};
use super::world::{Scaler, World, pass};

/// Wraps an autoscaler and records the time and value of each change to the first region's worker
/// count.
struct Noted<S>(S, Vec<(f64, u32)>);

impl<S: Scaler> Scaler for Noted<S> {
    const CALLED: bool = S::CALLED;

    fn look(&mut self, world: &World<'_>, workers: &mut [u32]) -> f64 {
        let before = workers[0];
        let next = self.0.look(world, workers);
        if workers[0] != before {
            self.1.push((world.now, workers[0]));
        }
        next
    }
}

/// Returns a trace with 1,000 steps of 15 minutes each, submitted at once.
fn burst() -> Trace {
    let step = Step {
        lane: 0,
        deadline: 0,
        filed: 1.0,
        takes: 900.0,
    };
    Trace {
        regions: vec![Limits { min: 0, max: 100 }],
        lanes: vec![vec![0]],
        deadlines: vec![1e6],
        steps: vec![step; 1_000],
        lag: 5.0,
        ..Trace::default()
    }
}

#[test]
fn keda_goes_from_none_to_a_hundred_in_the_steps_of_its_documentation() {
    let trace = burst();
    let mut keda = Noted(Keda::by_default(&trace), Vec::new());
    pass(&trace, &mut keda);
    let up: Vec<u32> = keda.1.iter().map(|(_, n)| *n).take(7).collect();
    assert_eq!(up, [1, 5, 10, 20, 40, 80, 100]);
    let (begins, ends) = (keda.1[0].0, keda.1[6].0);
    assert!(
        begins <= 31.0 && ends - begins == 90.0,
        "{begins} to {ends}"
    );
}

#[test]
fn everything_is_done_once_and_workers_are_counted() {
    let trace = burst();
    let outcome = pass(&trace, &mut Keda::by_default(&trace));
    assert!(outcome.done.iter().all(|done| done.is_finite()));
    let work: f64 = trace.steps.iter().map(|s| s.takes).sum();
    assert!(outcome.spent > work, "{} for {work}", outcome.spent);
    assert_eq!(outcome.missed(&trace), 0);
}

#[test]
fn the_same_number_makes_the_same_day() {
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
    assert_eq!(day(7), day(7));
}

#[test]
fn no_deadline_is_missed_that_was_called_feasible() {
    for seed in 0..20 {
        let day = day(seed);
        assert_eq!(day.scores[0].feasible, 0, "day {seed}");
        assert_eq!(day.unwarned, 0, "day {seed}");
        assert!(day.scores[0].hours >= 1.0, "day {seed}");
    }
}
