//! Tests that a missing or implausible sample never scales a pool down.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// The ways in which a ledger's response can be faulty. Each faulty sample reports little or no
/// work.
#[derive(Clone, Copy, Debug)]
enum SampleFault {
    Unreachable,
    TimedOut,
    Empty,
    MissingTarget,
    MissingDeadlines,
    SameTimestamp,
    OlderTimestamp,
    FormerPrimary,
    OtherLedger,
    ClockAhead,
    ClockBehind,
    NanTimestamp,
    LeasedExceedsTotal,
    LeasedWithoutWorker,
    ImplausibleDeadline,
    UnsortedDeadlines,
    NoRegion,
    NegativeDuration,
}

const SAMPLE_FAULTS: [SampleFault; 18] = [
    SampleFault::Unreachable,
    SampleFault::TimedOut,
    SampleFault::Empty,
    SampleFault::MissingTarget,
    SampleFault::MissingDeadlines,
    SampleFault::SameTimestamp,
    SampleFault::OlderTimestamp,
    SampleFault::FormerPrimary,
    SampleFault::OtherLedger,
    SampleFault::ClockAhead,
    SampleFault::ClockBehind,
    SampleFault::NanTimestamp,
    SampleFault::LeasedExceedsTotal,
    SampleFault::LeasedWithoutWorker,
    SampleFault::ImplausibleDeadline,
    SampleFault::UnsortedDeadlines,
    SampleFault::NoRegion,
    SampleFault::NegativeDuration,
];

impl SampleFault {
    /// Returns the faulty response that takes the place of `valid`.
    fn apply(
        self,
        valid: &BacklogSample,
        last: Option<&BacklogSample>,
    ) -> Result<BacklogSample, BacklogError> {
        let mut idle = BacklogSample {
            total_steps: 1,
            queues: vec![queue(1, DAY, 0.1)],
            ..valid.clone()
        };
        let due = idle.queues[0].due[0];
        match self {
            Self::Unreachable => return Err(BacklogError::Unavailable("the connection failed")),
            Self::TimedOut => return Err(BacklogError::Unavailable("it doesn't answer in time")),
            Self::Empty => return Ok(BacklogSample::default()),
            Self::MissingTarget => idle.queues.clear(),
            Self::MissingDeadlines => idle.queues[0].due.clear(),
            Self::SameTimestamp => idle.at = last.map_or(NOW, |last| last.at),
            Self::OlderTimestamp => idle.at = last.map_or(NOW, |last| last.at) - 20.0,
            Self::FormerPrimary => idle.timeline -= 1,
            Self::OtherLedger => idle.ledger_id = "another".into(),
            Self::ClockAhead => idle.at += 1_000.0,
            Self::ClockBehind => idle.at -= 1_000.0,
            Self::NanTimestamp => idle.at = f64::NAN,
            Self::LeasedExceedsTotal => idle.queues[0].leased = 2,
            Self::LeasedWithoutWorker => idle.queues[0].leased = 1,
            Self::ImplausibleDeadline => idle.queues[0].due[0].deadline += 1e12,
            Self::UnsortedDeadlines => {
                let deadline = due.deadline - 1.0;
                idle.queues[0].due.push(DueSteps { deadline, steps: 0 });
            }
            Self::NoRegion => idle.queues[0].regions.clear(),
            Self::NegativeDuration => {
                let duration = StepDuration {
                    mean: -1.0,
                    longest: 1.0,
                };
                idle.queues[0].step_duration = Some(duration);
            }
        }
        Ok(idle)
    }
}

#[test]
fn rejects_each_faulty_sample() {
    let first = sample(0.0, vec![queue(1_000, DAY, 600.0)]);
    for fault in SAMPLE_FAULTS {
        let mut autoscaler = Autoscaler::default();
        let initial = autoscaler.decide(0.0, Ok(first.clone()), &[pool(20)], SETTINGS);
        assert_eq!(initial.error, None);
        let valid = sample(4.0, vec![queue(1_000, DAY, 600.0)]);
        let response = fault.apply(&valid, Some(&first));
        let decision = autoscaler.decide(4.0, response, &[pool(20)], SETTINGS);
        assert!(decision.error.is_some(), "{fault:?}");
        assert_eq!(decision.desired[0].workers, 20, "{fault:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: RngSeed::Fixed(31),
        ..ProptestConfig::default()
    })]

    /// Valid and faulty samples arrive in any order, while the amount of work varies.
    #[test]
    fn never_shrinks_on_or_directly_after_faulty_sample(
        polls in prop::collection::vec(
            (0.3..4.0f64, prop::option::weighted(0.4, prop::sample::select(&SAMPLE_FAULTS[..])), 0u64..3),
            1..75,
        ),
        workers in 0u32..100,
        may_shrink_at_start in any::<bool>(),
    ) {
        let mut autoscaler = Autoscaler::default();
        let (mut now, mut workers) = (0.0, workers);
        let (mut last, mut after_fault) = (None, !may_shrink_at_start);
        for (pause, fault, work) in polls {
            now += pause;
            let valid = sample(now, vec![queue(work * 1_000, DAY, 600.0)]);
            // The first sample has no predecessor to contradict.
            let fault = fault.filter(|_| last.is_some());
            let response = match fault {
                Some(fault) => fault.apply(&valid, last.as_ref()),
                None => Ok(valid.clone()),
            };
            let desired = autoscaler.decide(now, response, &[pool(workers)], SETTINGS).desired[0].workers;
            prop_assert!(desired >= workers || !(after_fault || fault.is_some()), "{workers} to {desired}");
            after_fault = fault.is_some();
            if fault.is_none() {
                last = Some(valid);
            }
            workers = desired;
        }
    }
}

#[test]
fn accepts_replaced_ledger_after_five_minutes() {
    let mut autoscaler = Autoscaler::default();
    let busy = sample(0.0, vec![queue(1_000, DAY, 600.0)]);
    autoscaler.decide(0.0, Ok(busy), &[pool(20)], SETTINGS);
    let mut workers = 20;
    let mut shrunk_at = None;
    for n in 1..200 {
        let now = f64::from(n) * 4.0;
        let mut other = sample(now, vec![]);
        other.ledger_id = "another".into();
        other.timeline = 1;
        let decision = autoscaler.decide(now, Ok(other), &[pool(workers)], SETTINGS);
        workers = decision.desired[0].workers;
        if workers < 20 {
            shrunk_at = shrunk_at.or(Some(now));
        }
    }
    assert_eq!(workers, 0);
    assert!(shrunk_at.is_some_and(|at| at > 300.0), "{shrunk_at:?}");
}
