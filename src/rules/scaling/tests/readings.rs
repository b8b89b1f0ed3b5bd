//! Tests that a missing or implausible sample never scales a pool down.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// The ways in which a ledger's response can be faulty. Each faulty sample reports little or no
/// work.
#[derive(Clone, Copy, Debug)]
enum Wrong {
    NotReached,
    TimedOut,
    Empty,
    LacksATarget,
    LacksDeadlines,
    SameAgain,
    AsBefore,
    FormerPrimary,
    OtherLedger,
    ClockAhead,
    ClockBehind,
    NoTime,
    MoreInHandThanThereIs,
    InHandOfNobody,
    DecadesAway,
    OutOfOrder,
    ForNoRegion,
    NegativePace,
}

const WRONG: [Wrong; 18] = [
    Wrong::NotReached,
    Wrong::TimedOut,
    Wrong::Empty,
    Wrong::LacksATarget,
    Wrong::LacksDeadlines,
    Wrong::SameAgain,
    Wrong::AsBefore,
    Wrong::FormerPrimary,
    Wrong::OtherLedger,
    Wrong::ClockAhead,
    Wrong::ClockBehind,
    Wrong::NoTime,
    Wrong::MoreInHandThanThereIs,
    Wrong::InHandOfNobody,
    Wrong::DecadesAway,
    Wrong::OutOfOrder,
    Wrong::ForNoRegion,
    Wrong::NegativePace,
];

impl Wrong {
    /// Returns the faulty response that takes the place of `valid`.
    fn answer(self, right: &Reading, last: Option<&Reading>) -> Result<Reading, Doubt> {
        let mut idle = Reading {
            steps: 1,
            lanes: vec![lane(1, DAY, 0.1)],
            ..right.clone()
        };
        let due = idle.lanes[0].due[0];
        match self {
            Self::NotReached => return Err(Doubt::Unread("the connection failed")),
            Self::TimedOut => return Err(Doubt::Unread("it doesn't answer in time")),
            Self::Empty => return Ok(Reading::default()),
            Self::LacksATarget => idle.lanes.clear(),
            Self::LacksDeadlines => idle.lanes[0].due.clear(),
            Self::SameAgain => idle.at = last.map_or(NOW, |last| last.at),
            Self::AsBefore => idle.at = last.map_or(NOW, |last| last.at) - 20.0,
            Self::FormerPrimary => idle.timeline -= 1,
            Self::OtherLedger => idle.ledger = "another".into(),
            Self::ClockAhead => idle.at += 1_000.0,
            Self::ClockBehind => idle.at -= 1_000.0,
            Self::NoTime => idle.at = f64::NAN,
            Self::MoreInHandThanThereIs => idle.lanes[0].leased = 2,
            Self::InHandOfNobody => idle.lanes[0].leased = 1,
            Self::DecadesAway => idle.lanes[0].due[0].by += 1e12,
            Self::OutOfOrder => {
                let by = due.by - 1.0;
                idle.lanes[0].due.push(Due { by, steps: 0 });
            }
            Self::ForNoRegion => idle.lanes[0].regions.clear(),
            Self::NegativePace => {
                let pace = Pace {
                    step: -1.0,
                    longest: 1.0,
                };
                idle.lanes[0].pace = Some(pace);
            }
        }
        Ok(idle)
    }
}

#[test]
fn each_wrong_answer_is_doubted() {
    let first = reading(0.0, vec![lane(1_000, DAY, 600.0)]);
    for wrong in WRONG {
        let mut memory = ScalingMemory::default();
        let known = memory.decide(0.0, Ok(first.clone()), &[pool(20)], SETTINGS);
        assert_eq!(known.doubt, None);
        let right = reading(4.0, vec![lane(1_000, DAY, 600.0)]);
        let answer = wrong.answer(&right, Some(&first));
        let decision = memory.decide(4.0, answer, &[pool(20)], SETTINGS);
        assert!(decision.doubt.is_some(), "{wrong:?}");
        assert_eq!(decision.wishes[0].workers, 20, "{wrong:?}");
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
    fn no_wrong_answer_lowers_a_pool_and_neither_does_the_first_right_one_after(
        answers in prop::collection::vec(
            (0.3..4.0f64, prop::option::weighted(0.4, prop::sample::select(&WRONG[..])), 0u64..3),
            1..75,
        ),
        workers in 0u32..100,
        from_the_first in any::<bool>(),
    ) {
        let mut memory = ScalingMemory::default();
        let (mut now, mut workers) = (0.0, workers);
        let (mut last, mut doubted) = (None, !from_the_first);
        for (pause, wrong, work) in answers {
            now += pause;
            let right = reading(now, vec![lane(work * 1_000, DAY, 600.0)]);
            // The first sample has no predecessor to contradict.
            let wrong = wrong.filter(|_| last.is_some());
            let answer = match wrong {
                Some(wrong) => wrong.answer(&right, last.as_ref()),
                None => Ok(right.clone()),
            };
            let wish = memory.decide(now, answer, &[pool(workers)], SETTINGS).wishes[0].workers;
            prop_assert!(wish >= workers || !(doubted || wrong.is_some()), "{workers} to {wish}");
            doubted = wrong.is_some();
            if wrong.is_none() {
                last = Some(right);
            }
            workers = wish;
        }
    }
}

#[test]
fn a_ledger_that_is_another_one_for_minutes_counts() {
    let mut memory = ScalingMemory::default();
    let busy = reading(0.0, vec![lane(1_000, DAY, 600.0)]);
    memory.decide(0.0, Ok(busy), &[pool(20)], SETTINGS);
    let mut workers = 20;
    let mut lowered = None;
    for n in 1..200 {
        let now = f64::from(n) * 4.0;
        let mut other = reading(now, vec![]);
        other.ledger = "another".into();
        other.timeline = 1;
        let decision = memory.decide(now, Ok(other), &[pool(workers)], SETTINGS);
        workers = decision.wishes[0].workers;
        if workers < 20 {
            lowered = lowered.or(Some(now));
        }
    }
    assert_eq!(workers, 0);
    assert!(lowered.is_some_and(|at| at > 300.0), "{lowered:?}");
}
