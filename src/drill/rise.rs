//! Ramps the commit rate up to its target, and decides after each second whether the store sustains
//! the load.
//!
//! This module reads no clock.

use std::time::Duration;

/// Commits in the first second.
const FIRST: u32 = 10;
/// A second is slow if its median latency exceeds both this multiple of the best median and
/// [`MIN_SLOW_LATENCY`].
const SLOWER: u32 = 4;
/// A median latency up to this value never counts as slow.
const SLOW: Duration = Duration::from_millis(50);
/// Consecutive slow or mostly failing seconds that indicate overload. A single one may be caused by
/// a checkpoint.
const SLOW_SECONDS: u32 = 2;
/// How long the store must sustain the target rate.
const HELD_SECONDS: u32 = 5;
/// Time limit of the ramp-up.
const PATIENCE: u32 = 60;
/// One in this many commits may start late.
const LATE: usize = 100;

/// The measurements of one second of the ramp-up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadSecond {
    /// Latencies of all commits, including failed ones.
    pub times: Vec<Duration>,
    /// Number of commits that failed or timed out.
    pub failed: u32,
    /// The last error that the server returned.
    pub refusal: Option<String>,
    /// Number of commits that the client itself started late.
    pub late: u32,
}

/// The decision after one second of the ramp-up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextLoad {
    /// Continue with this many commits in the next second.
    Commits(u32),
    /// The store sustains the target rate, with this median latency.
    Steady(Duration),
    /// The store cannot sustain the load, for the given reason.
    TooMuch(String),
}

/// The state of the ramp-up.
#[derive(Debug)]
pub struct Rise {
    goal: u32,
    rate: u32,
    /// The lowest median latency of any second.
    best: Duration,
    slow: u32,
    seconds: u32,
    /// Consecutive seconds for which the store has sustained the target rate.
    held: u32,
    /// Latencies of the commits in those seconds.
    times: Vec<Duration>,
}

impl Rise {
    /// Creates a ramp-up to `target_rate` commits per second.
    #[must_use]
    pub fn new(goal: u32) -> Self {
        Self {
            goal,
            rate: goal.min(FIRST),
            best: Duration::MAX,
            slow: 0,
            seconds: 0,
            held: 0,
            times: Vec::new(),
        }
    }

    /// Returns the number of commits for the current second.
    #[must_use]
    pub fn rate(&self) -> u32 {
        self.rate
    }

    /// Evaluates the second that just ended.
    pub fn after(&mut self, mut second: LoadSecond) -> NextLoad {
        self.seconds += 1;
        let median = median_of(&mut second.times);
        self.best = self.best.min(median.unwrap_or(Duration::MAX));
        let far = SLOW.max(self.best.saturating_mul(SLOWER));
        let slow = median.filter(|median| *median > far || mostly_failed(&second));
        if let Some(median) = slow {
            self.slow += 1;
            if self.slow >= SLOW_SECONDS {
                return NextLoad::TooMuch(self.too_slow(median, &second));
            }
            self.begin_anew();
            return NextLoad::Commits(self.rate);
        }
        self.slow = 0;
        if self.seconds >= PATIENCE {
            return NextLoad::TooMuch(format!(
                "timed out after 60 s waiting for the store to sustain {} commits per second for {HELD_SECONDS} s in a row",
                self.goal
            ));
        }
        if self.rate < self.goal {
            self.rate = self.goal.min(self.rate.saturating_mul(2));
            return NextLoad::Commits(self.rate);
        }
        if median.is_none() || second.failed > 0 || is_late(&second) {
            self.begin_anew();
            return NextLoad::Commits(self.rate);
        }
        self.held += 1;
        self.times.append(&mut second.times);
        if self.held < HELD_SECONDS {
            return NextLoad::Commits(self.rate);
        }
        NextLoad::Steady(median_of(&mut self.times).unwrap_or_default())
    }

    fn begin_anew(&mut self) {
        self.held = 0;
        self.times.clear();
    }

    fn too_slow(&self, median: Duration, second: &LoadSecond) -> String {
        let (rate, now, best) = (self.rate, median.as_millis(), self.best.as_millis());
        let why = if is_late(second) {
            "the drill client fell behind schedule: its node has too little free CPU".to_owned()
        } else if let Some(refusal) = &second.refusal {
            format!("commits failed: {refusal}")
        } else if mostly_failed(second) {
            "most commits timed out: the store cannot sustain this load; lower spec.load.commitsPerSecond or spec.spike.requests"
                .to_owned()
        } else {
            format!(
                "median latency rose from {best} ms to {now} ms: the store cannot sustain this load; lower spec.load.commitsPerSecond or \
                 spec.spike.requests"
            )
        };
        format!("at {rate} commits per second, {why}")
    }
}

fn is_late(second: &LoadSecond) -> bool {
    usize::try_from(second.late).unwrap_or(usize::MAX) > second.times.len() / LATE
}

fn mostly_failed(second: &LoadSecond) -> bool {
    usize::try_from(second.failed).unwrap_or(usize::MAX) > second.times.len() / 2
}

/// Returns the median, or the upper median of an even number of values.
fn median_of(times: &mut [Duration]) -> Option<Duration> {
    let middle = times.len() / 2;
    (!times.is_empty()).then(|| *times.select_nth_unstable(middle).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(commits: u32, millis: u64) -> LoadSecond {
        LoadSecond {
            times: vec![Duration::from_millis(millis); commits as usize],
            ..LoadSecond::default()
        }
    }

    /// Simulates a ramp-up, and returns the rate of each second and the final decision.
    fn rise(goal: u32, millis: impl Fn(u32, u32) -> u64) -> (Vec<u32>, NextLoad) {
        let mut rise = Rise::new(goal);
        let mut rates = Vec::new();
        loop {
            let rate = rise.rate();
            let took = millis(rate, rates.len() as u32);
            rates.push(rate);
            match rise.after(second(rate, took)) {
                NextLoad::Commits(next) => assert_eq!(next, rise.rate()),
                end => return (rates, end),
            }
        }
    }

    #[test]
    fn it_doubles_to_the_goal_and_is_steady_when_that_holds() {
        let (rates, end) = rise(100, |_, _| 3);
        assert_eq!(rates, [10, 20, 40, 80, 100, 100, 100, 100, 100]);
        assert_eq!(end, NextLoad::Steady(Duration::from_millis(3)));
        assert_eq!(rise(2, |_, _| 3).0, [2; 5]);
        assert_eq!(rise(2000, |_, _| 3).0.len(), 13);
    }

    #[test]
    fn it_ends_where_commits_get_slow() {
        let (rates, end) = rise(2000, |rate, _| if rate > 300 { 90 } else { 4 });
        assert_eq!(rates, [10, 20, 40, 80, 160, 320, 320]);
        let NextLoad::TooMuch(why) = end else {
            panic!("{end:?}");
        };
        assert!(
            why.contains("at 320 commits per second, median latency rose from 4 ms to 90 ms"),
            "{why}"
        );
    }

    #[test]
    fn far_away_is_not_slow_nor_is_quick_in_spite_of_all() {
        assert!(matches!(rise(40, |_, _| 170).1, NextLoad::Steady(_)));
        let four_times = |rate, _| if rate > 10 { 45 } else { 2 };
        assert!(matches!(rise(40, four_times).1, NextLoad::Steady(_)));
    }

    #[test]
    fn it_ends_where_most_commits_fail_however_slow_the_store_was_before() {
        let mut rise = Rise::new(40);
        rise.after(second(10, 300));
        let failed = |refusal: Option<&str>| LoadSecond {
            failed: 15,
            refusal: refusal.map(str::to_owned),
            ..second(20, 1000)
        };
        assert_eq!(rise.after(failed(None)), NextLoad::Commits(20));
        let end = rise.after(failed(Some("the disk is full")));
        let why = "at 20 commits per second, commits failed: the disk is full";
        assert_eq!(end, NextLoad::TooMuch(why.to_owned()));
    }

    #[test]
    fn one_slow_second_only_begins_the_wait_anew() {
        let (rates, end) = rise(10, |_, at| if at == 3 { 400 } else { 4 });
        assert_eq!(rates.len(), 9);
        assert_eq!(end, NextLoad::Steady(Duration::from_millis(4)));
    }

    #[test]
    fn what_never_holds_ends_after_a_minute() {
        let mut rise = Rise::new(10);
        for _ in 1..PATIENCE {
            let one_failed = LoadSecond {
                failed: 1,
                ..second(10, 4)
            };
            assert_eq!(rise.after(one_failed), NextLoad::Commits(10));
        }
        let end = rise.after(second(10, 4));
        assert!(matches!(end, NextLoad::TooMuch(why) if why.contains("to sustain 10 commits")));
    }

    #[test]
    fn a_late_client_says_so_of_itself() {
        let mut rise = Rise::new(10);
        rise.after(second(10, 4));
        let late = || LoadSecond {
            late: 5,
            ..second(10, 400)
        };
        rise.after(late());
        let end = rise.after(late());
        assert!(
            matches!(end, NextLoad::TooMuch(why) if why.contains("client fell behind schedule"))
        );
    }
}
