//! Defines the result of one drill, and aggregates all saved results into benchmark rows and goal
//! checks. No drill is excluded.

use anyhow::Result;
use domicile_test_support::bench_results::{BenchResult, percentile};
use serde::{Deserialize, Serialize};

use super::case::DrillCase;
use super::failover_drill::DrillStatus;

/// How long a fault may last beyond its scheduled end. A busy machine needs some time to end it.
const MAX_OVERRUN_SECONDS: f64 = 1.0;
/// How much a drill's write downtime may differ from the failover benchmark's.
const MAX_DOWNTIME_DIFFERENCE_SECONDS: f64 = 0.5;
/// The factor by which a spike may slow down the submission of regular requests.
const MAX_SLOWDOWN: f64 = 2.0;
/// The longest write downtime during a spike.
const MAX_SPIKE_GAP_SECONDS: f64 = 4.0;

/// The result of one drill.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DrillSample {
    /// Describes the drill in enough detail to reproduce it.
    #[serde(rename = "what")]
    pub description: String,
    pub verdict: String,
    /// The reason for the verdict.
    pub message: String,
    /// The number of lost or duplicated commits and requests, plus data subjects that were not
    /// erased. Unset if the drill did not get to verify them.
    pub lost: Option<usize>,
    /// The resources that the drill left behind.
    #[serde(rename = "left")]
    pub leftovers: Vec<String>,
    /// The longest time without a commit, in seconds.
    pub gap: Option<f64>,
    /// The same measurement by the failover benchmark.
    #[serde(rename = "beside")]
    pub reference_gap: Option<f64>,
    /// How long an instance stayed frozen after the fault's scheduled end, in seconds.
    #[serde(rename = "outlived")]
    pub overrun: Option<f64>,
    /// The p99 submission latency of regular requests in seconds, before the spike and during it.
    #[serde(rename = "filing")]
    pub submission_p99: Option<(f64, f64)>,
    /// The longest latency of the regular requests that were due during the failover, in seconds.
    pub failover_wait: Option<f64>,
    /// The number of regular requests that the client had to send again.
    pub retried: Option<usize>,
    /// A message for each violated invariant.
    pub violations: Vec<String>,
}

impl DrillSample {
    /// Builds a sample from a drill's final status and the benchmark's own observations, and
    /// records any violations.
    #[must_use]
    pub fn from_status(status: &DrillStatus, leftovers: Vec<String>, overrun: Option<f64>) -> Self {
        let commits = status.measured.as_ref();
        let requests = status.requests.clone().unwrap_or_default();
        let lost =
            commits.map(|c| c.lost + c.doubled + requests.lost + requests.doubled + requests.left);
        let mut violations = Vec::new();
        if let Some(lost) = lost.filter(|lost| *lost > 0) {
            violations.push(format!(
                "{lost} commits or requests were lost or duplicated"
            ));
        }
        if !leftovers.is_empty() {
            violations.push(format!("left behind: {}", leftovers.join(", ")));
        }
        if let Some(seconds) = overrun.filter(|seconds| *seconds > MAX_OVERRUN_SECONDS) {
            violations.push(format!(
                "an instance stayed frozen {seconds:.1} s past the scheduled end"
            ));
        }
        Self {
            verdict: status.verdict.clone(),
            message: status.message.clone(),
            lost,
            leftovers,
            gap: commits.map(|c| f64::from(c.gap_millis) / 1000.0),
            overrun,
            violations,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_description(self, description: impl Into<String>) -> Self {
        Self {
            description: description.into(),
            ..self
        }
    }

    /// Records a violation unless the drill ended with `verdict`.
    pub fn expect_verdict(&mut self, verdict: &str) {
        if self.verdict != verdict {
            let violation = format!("{} instead of {verdict}: {}", self.verdict, self.message);
            self.violations.push(violation);
        }
    }

    /// Formats the sample as one line, followed by one line per violation.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self {
            description,
            verdict,
            message,
            ..
        } = self;
        let seconds = |name: &str, value: Option<f64>| {
            value.map_or_else(String::new, |s| format!(", {name} {s:.2} s"))
        };
        let mut text = format!(
            "{description}: {verdict}{}{}{}: {message}",
            seconds("downtime", self.gap),
            seconds("failover benchmark downtime", self.reference_gap),
            seconds("fault overran by", self.overrun),
        );
        for violation in &self.violations {
            text += &format!("\n!!!!  {description}: {violation}");
        }
        text
    }
}

/// Aggregates the saved samples into benchmark rows. Rows without samples are omitted.
pub fn aggregate(samples_by_case: &[(DrillCase, Vec<DrillSample>)]) -> Result<Vec<BenchResult>> {
    let all_samples = || samples_by_case.iter().flat_map(|(_, samples)| samples);
    let samples_of = |case: DrillCase| {
        let matching = samples_by_case.iter().filter(move |(c, _)| *c == case);
        matching.flat_map(|(_, samples)| samples)
    };
    let passed = |s: &DrillSample| f64::from(u8::from(s.verdict == "Passed"));
    let refused = |s: &DrillSample| f64::from(u8::from(s.violations.is_empty()));
    let ratio = |(without, during): (f64, f64)| during / without;
    let rows: [(&str, &str, Vec<f64>); 15] = [
        (
            "verdicts",
            "passed",
            samples_of(DrillCase::Spike).map(passed).collect(),
        ),
        (
            "lost",
            "",
            all_samples().filter_map(|s| s.lost).map(to_f64).collect(),
        ),
        (
            "left-behind",
            "",
            all_samples().map(|s| to_f64(s.leftovers.len())).collect(),
        ),
        (
            "frozen/gap",
            "s",
            samples_of(DrillCase::Frozen)
                .filter_map(|s| s.gap)
                .collect(),
        ),
        (
            "frozen/pod-freeze",
            "s",
            samples_of(DrillCase::Frozen)
                .filter_map(|s| s.reference_gap)
                .collect(),
        ),
        (
            "zone/gap",
            "s",
            samples_of(DrillCase::Zone).filter_map(|s| s.gap).collect(),
        ),
        (
            "zone/region-cut",
            "s",
            samples_of(DrillCase::Zone)
                .filter_map(|s| s.reference_gap)
                .collect(),
        ),
        (
            "hopeless",
            "refused",
            samples_of(DrillCase::Unsurvivable).map(refused).collect(),
        ),
        (
            "outlived",
            "s",
            all_samples().filter_map(|s| s.overrun).collect(),
        ),
        (
            "filing/without",
            "s",
            samples_of(DrillCase::Spike)
                .filter_map(|s| s.submission_p99)
                .map(|f| f.0)
                .collect(),
        ),
        (
            "filing/during",
            "s",
            samples_of(DrillCase::Spike)
                .filter_map(|s| s.submission_p99)
                .map(|f| f.1)
                .collect(),
        ),
        (
            "filing/ratio",
            "",
            samples_of(DrillCase::Spike)
                .filter_map(|s| s.submission_p99)
                .map(ratio)
                .collect(),
        ),
        (
            "filing/failover",
            "s",
            samples_of(DrillCase::Spike)
                .filter_map(|s| s.failover_wait)
                .collect(),
        ),
        (
            "filing/retried",
            "",
            samples_of(DrillCase::Spike)
                .filter_map(|s| s.retried)
                .map(to_f64)
                .collect(),
        ),
        (
            "spike/gap",
            "s",
            samples_of(DrillCase::Spike).filter_map(|s| s.gap).collect(),
        ),
    ];
    let rows = rows.into_iter().filter(|(.., samples)| !samples.is_empty());
    rows.map(|(name, unit, samples)| BenchResult::new(name, unit, &samples))
        .collect()
}

fn to_f64(n: usize) -> f64 {
    n as f64
}

/// Returns one line per performance goal that states whether the goal is met. A missed goal is not
/// a violation.
pub fn check_goals(samples_by_case: &[(DrillCase, Vec<DrillSample>)]) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    let mut check = |description: &str, value: f64, goal: f64| {
        let mark = if value <= goal { "ok   " } else { "ABOVE" };
        lines.push(format!("{mark} {description}: {value:.2}, goal {goal:.2}"));
    };
    for (case, samples) in samples_by_case {
        let median = |value: fn(&DrillSample) -> Option<f64>| {
            let values: Vec<f64> = samples.iter().filter_map(value).collect();
            percentile(&values, 50).ok()
        };
        if let (Some(gap), Some(reference_gap)) = (median(|s| s.gap), median(|s| s.reference_gap)) {
            let difference = (gap - reference_gap).abs();
            check(
                &format!(
                    "{}: difference in downtime from the failover benchmark (s)",
                    case.name()
                ),
                difference,
                MAX_DOWNTIME_DIFFERENCE_SECONDS,
            );
        }
        if let Some(ratio) = median(|s| s.submission_p99.map(|(without, during)| during / without))
        {
            check("filing/ratio", ratio, MAX_SLOWDOWN);
        }
        let longest_gap = samples.iter().filter_map(|s| s.gap).reduce(f64::max);
        if let (DrillCase::Spike, Some(gap)) = (case, longest_gap) {
            check("spike/gap", gap, MAX_SPIKE_GAP_SECONDS);
        }
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::super::failover_drill::{DrillCommitStats, DrillRequestStats};
    use super::*;

    fn passed_status(lost: usize) -> DrillStatus {
        DrillStatus {
            verdict: "Passed".into(),
            measured: Some(DrillCommitStats {
                gap_millis: 3100,
                lost,
                ..DrillCommitStats::default()
            }),
            ..DrillStatus::default()
        }
    }

    #[test]
    fn reports_losses_leftovers_and_overruns_as_violations() {
        let good = DrillSample::from_status(&passed_status(0), Vec::new(), Some(0.4));
        assert_eq!((good.lost, good.gap), (Some(0), Some(3.1)));
        assert!(good.violations.is_empty());
        let mut status = passed_status(1);
        status.requests = Some(DrillRequestStats {
            left: 2,
            ..DrillRequestStats::default()
        });
        let bad = DrillSample::from_status(&status, vec!["Pod/drill".into()], Some(2.0));
        assert_eq!((bad.lost, bad.violations.len()), (Some(3), 3));
        // Losses are unknown if the drill did not verify its commits.
        assert_eq!(
            DrillSample::from_status(&DrillStatus::default(), vec![], None).lost,
            None
        );
    }

    #[test]
    fn produces_documented_rows_and_goal_checks() {
        let sample = |reference_gap| DrillSample {
            reference_gap: Some(reference_gap),
            submission_p99: Some((0.02, 0.05)),
            ..DrillSample::from_status(&passed_status(0), Vec::new(), None)
        };
        let samples_by_case = [
            (DrillCase::Frozen, vec![sample(3.0)]),
            (DrillCase::Zone, vec![sample(2.0)]),
            (DrillCase::Spike, vec![sample(0.0)]),
        ];
        let rows = aggregate(&samples_by_case).unwrap();
        let row = |name: &str| rows.iter().find(|row| row.name == name).unwrap();
        for (name, value) in [
            ("verdicts", 1.0),
            ("lost", 0.0),
            ("left-behind", 0.0),
            ("frozen/gap", 3.1),
            ("zone/gap", 3.1),
            ("spike/gap", 3.1),
            ("filing/ratio", 2.5),
        ] {
            assert!(
                (row(name).max - value).abs() < 1e-9,
                "{name}: {:?}",
                row(name)
            );
        }
        let goals = check_goals(&samples_by_case).unwrap();
        assert!(goals[0].starts_with("ok    frozen"), "{goals:?}");
        assert!(goals[2].starts_with("ABOVE zone"), "{goals:?}");
        let is_missed_ratio = |goal: &String| goal.starts_with("ABOVE filing/ratio");
        assert!(goals.iter().any(is_missed_ratio), "{goals:?}");
    }
}
