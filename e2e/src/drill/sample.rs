//! Defines the result of one drill, and aggregates all saved results into benchmark rows and goal
//! checks. No drill is excluded.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::case::Case;
use super::failover_drill::DrillStatus;
use crate::figures::{Figure, hundredth};

/// How long a fault may last beyond its scheduled end. A busy machine needs some time to end it.
const OUTLIVES: f64 = 1.0;
/// How much a drill's write downtime may differ from the failover benchmark's.
const SAME_GAP: f64 = 0.5;
/// The factor by which a spike may slow down the submission of regular requests.
const SLOWER: f64 = 2.0;

/// The result of one drill.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// Describes the drill in enough detail to reproduce it.
    pub what: String,
    pub verdict: String,
    /// The reason for the verdict.
    pub message: String,
    /// The number of lost or duplicated commits and requests, plus data subjects that were not
    /// erased. Unset if the drill did not get to verify them.
    pub lost: Option<usize>,
    /// The resources that the drill left behind.
    pub left: Vec<String>,
    /// The longest time without a commit, in seconds.
    pub gap: Option<f64>,
    /// The same measurement by the failover benchmark.
    pub beside: Option<f64>,
    /// How long an instance stayed frozen after the fault's scheduled end, in seconds.
    pub outlived: Option<f64>,
    /// The p99 submission latency of regular requests in seconds, before the spike and during it.
    pub filing: Option<(f64, f64)>,
    /// A message for each violated invariant.
    pub violations: Vec<String>,
}

impl Sample {
    /// Builds a sample from a drill's final status and the benchmark's own observations, and
    /// records any violations.
    #[must_use]
    pub fn judged(status: &DrillStatus, left: Vec<String>, outlived: Option<f64>) -> Self {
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
        if !left.is_empty() {
            violations.push(format!("left behind: {}", left.join(", ")));
        }
        if let Some(late) = outlived.filter(|late| *late > OUTLIVES) {
            violations.push(format!(
                "an instance stayed frozen {late:.1} s past the scheduled end"
            ));
        }
        Self {
            verdict: status.verdict.clone(),
            message: status.message.clone(),
            lost,
            left,
            gap: commits.map(|c| f64::from(c.gap_millis) / 1000.0),
            outlived,
            violations,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn of(self, what: impl Into<String>) -> Self {
        Self {
            what: what.into(),
            ..self
        }
    }

    /// Records a violation unless the drill ended with `verdict`.
    pub fn expect(&mut self, verdict: &str) {
        if self.verdict != verdict {
            let said = format!("{} instead of {verdict}: {}", self.verdict, self.message);
            self.violations.push(said);
        }
    }

    /// Formats the sample as one line, followed by one line per violation.
    #[must_use]
    pub fn line(&self) -> String {
        let Self {
            what,
            verdict,
            message,
            ..
        } = self;
        let seconds = |name: &str, value: Option<f64>| {
            value.map_or_else(String::new, |s| format!(", {name} {s:.2} s"))
        };
        let mut text = format!(
            "{what}: {verdict}{}{}{}: {message}",
            seconds("downtime", self.gap),
            seconds("failover benchmark downtime", self.beside),
            seconds("fault overran by", self.outlived),
        );
        for violation in &self.violations {
            text += &format!("\n!!!!  {what}: {violation}");
        }
        text
    }
}

/// Aggregates the saved samples into benchmark rows. Rows without samples are omitted.
pub fn figures(kept: &[(Case, Vec<Sample>)]) -> Result<Vec<Figure>> {
    let all = || kept.iter().flat_map(|(_, samples)| samples);
    let of = |case: Case| {
        let found = kept.iter().filter(move |(c, _)| *c == case);
        found.flat_map(|(_, samples)| samples)
    };
    let passed = |s: &Sample| f64::from(u8::from(s.verdict == "Passed"));
    let refused = |s: &Sample| f64::from(u8::from(s.violations.is_empty()));
    let ratio = |(without, during): (f64, f64)| during / without;
    let rows: [(&str, &str, Vec<f64>); 12] = [
        ("verdicts", "passed", of(Case::Spike).map(passed).collect()),
        (
            "lost",
            "",
            all().filter_map(|s| s.lost).map(count).collect(),
        ),
        (
            "left-behind",
            "",
            all().map(|s| count(s.left.len())).collect(),
        ),
        (
            "frozen/gap",
            "s",
            of(Case::Frozen).filter_map(|s| s.gap).collect(),
        ),
        (
            "frozen/pod-freeze",
            "s",
            of(Case::Frozen).filter_map(|s| s.beside).collect(),
        ),
        (
            "zone/gap",
            "s",
            of(Case::Zone).filter_map(|s| s.gap).collect(),
        ),
        (
            "zone/region-cut",
            "s",
            of(Case::Zone).filter_map(|s| s.beside).collect(),
        ),
        (
            "hopeless",
            "refused",
            of(Case::Hopeless).map(refused).collect(),
        ),
        ("outlived", "s", all().filter_map(|s| s.outlived).collect()),
        (
            "filing/without",
            "s",
            of(Case::Spike)
                .filter_map(|s| s.filing)
                .map(|f| f.0)
                .collect(),
        ),
        (
            "filing/during",
            "s",
            of(Case::Spike)
                .filter_map(|s| s.filing)
                .map(|f| f.1)
                .collect(),
        ),
        (
            "filing/ratio",
            "",
            of(Case::Spike)
                .filter_map(|s| s.filing)
                .map(ratio)
                .collect(),
        ),
    ];
    let rows = rows.into_iter().filter(|(.., samples)| !samples.is_empty());
    rows.map(|(name, unit, samples)| Figure::new(name, unit, &samples))
        .collect()
}

fn count(n: usize) -> f64 {
    n as f64
}

/// Returns one line per performance goal that states whether the goal is met. A missed goal is not
/// a violation.
pub fn goals(kept: &[(Case, Vec<Sample>)]) -> Result<Vec<String>> {
    let mut said = Vec::new();
    let mut judge = |what: &str, value: f64, goal: f64| {
        let mark = if value <= goal { "ok   " } else { "ABOVE" };
        said.push(format!("{mark} {what}: {value:.2}, goal {goal:.2}"));
    };
    for (case, samples) in kept {
        let median = |value: fn(&Sample) -> Option<f64>| {
            let values: Vec<f64> = samples.iter().filter_map(value).collect();
            hundredth(&values, 50).ok()
        };
        if let (Some(gap), Some(beside)) = (median(|s| s.gap), median(|s| s.beside)) {
            let apart = (gap - beside).abs();
            judge(
                &format!(
                    "{}: difference in downtime from the failover benchmark (s)",
                    case.name()
                ),
                apart,
                SAME_GAP,
            );
        }
        if let Some(ratio) = median(|s| s.filing.map(|(without, during)| during / without)) {
            judge("filing/ratio", ratio, SLOWER);
        }
    }
    Ok(said)
}

#[cfg(test)]
mod tests {
    use super::super::failover_drill::{Commits, Requests};
    use super::*;

    fn ended(lost: usize) -> DrillStatus {
        DrillStatus {
            verdict: "Passed".into(),
            measured: Some(Commits {
                gap_millis: 3100,
                lost,
                ..Commits::default()
            }),
            ..DrillStatus::default()
        }
    }

    #[test]
    fn whatever_is_lost_left_or_outlived_is_said() {
        let good = Sample::judged(&ended(0), Vec::new(), Some(0.4));
        assert_eq!((good.lost, good.gap), (Some(0), Some(3.1)));
        assert!(good.violations.is_empty());
        let mut status = ended(1);
        status.requests = Some(Requests {
            left: 2,
            ..Requests::default()
        });
        let bad = Sample::judged(&status, vec!["Pod/drill".into()], Some(2.0));
        assert_eq!((bad.lost, bad.violations.len()), (Some(3), 3));
        // Losses are unknown if the drill did not verify its commits.
        assert_eq!(
            Sample::judged(&DrillStatus::default(), vec![], None).lost,
            None
        );
    }

    #[test]
    fn rows_have_the_names_that_are_looked_for() {
        let sample = |beside| Sample {
            beside: Some(beside),
            filing: Some((0.02, 0.05)),
            ..Sample::judged(&ended(0), Vec::new(), None)
        };
        let kept = [
            (Case::Frozen, vec![sample(3.0)]),
            (Case::Zone, vec![sample(2.0)]),
            (Case::Spike, vec![sample(0.0)]),
        ];
        let rows = figures(&kept).unwrap();
        let row = |name: &str| rows.iter().find(|row| row.name == name).unwrap();
        for (name, value) in [
            ("verdicts", 1.0),
            ("lost", 0.0),
            ("left-behind", 0.0),
            ("frozen/gap", 3.1),
            ("zone/gap", 3.1),
            ("filing/ratio", 2.5),
        ] {
            assert!(
                (row(name).max - value).abs() < 1e-9,
                "{name}: {:?}",
                row(name)
            );
        }
        let goals = goals(&kept).unwrap();
        assert!(goals[0].starts_with("ok    frozen"), "{goals:?}");
        assert!(goals[2].starts_with("ABOVE zone"), "{goals:?}");
    }
}
