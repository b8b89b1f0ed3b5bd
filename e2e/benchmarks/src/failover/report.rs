//! Aggregates failover samples into benchmark rows and checks them against the goals. No run is
//! excluded.

use anyhow::Result;
use domicile_test_support::bench_results::BenchResult;

use super::cases::{FailoverCase, FaultKind};
use super::sample::FailoverSample;

/// Returns the rows for one case at one latency. Rows without values are omitted.
pub fn aggregate(
    case: FailoverCase,
    latency: u64,
    samples: &[FailoverSample],
) -> Result<Vec<BenchResult>> {
    let name = |metric: &str| format!("{metric}/{case}@{latency}ms");
    let summarize = |metric: &str, unit: &str, value: &dyn Fn(&FailoverSample) -> Option<f64>| {
        let values: Vec<f64> = samples.iter().filter_map(value).collect();
        (!values.is_empty()).then(|| BenchResult::new(&name(metric), unit, &values))
    };
    let mut rows = vec![
        summarize("gap", "s", &|s| Some(s.gap)),
        summarize("writer", "s", &|s| Some(s.writer_gap)),
        summarize("libpq", "s", &|s| s.libpq_gap),
        summarize("client/excess", "s", &|s| Some(s.libpq_gap? - s.gap)),
        summarize("lost", "rows", &|s| Some(to_f64(s.lost + s.duplicates))),
        summarize("dual", "rows", &|s| Some(to_f64(s.split_brain_commits))),
        summarize("stale", "s", &|s| Some(s.stale_read_window)),
        summarize("back", "s", &|s| s.recovery_time),
    ];
    match case.kind {
        FaultKind::ApiDownOnly => {
            rows.push(summarize("longest", "s", &|s| Some(s.longest_commit)));
            rows.push(summarize("usual", "s", &|s| s.baseline_longest_commit));
        }
        FaultKind::SolePrimaryRegionPartition => {
            rows.push(summarize("again", "s", &|s| s.time_to_next_commit));
        }
        FaultKind::Flapping => {
            rows.push(summarize("failovers", "", &|s| Some(to_f64(s.failovers))));
        }
        FaultKind::Pauses => {
            let failovers = to_f64(samples.iter().map(|s| s.failovers).sum());
            let observed = to_f64(samples.len()) * case.duration().as_secs_f64();
            rows.push(Some(BenchResult::new(&name("failovers"), "", &[failovers])));
            rows.push(Some(BenchResult::new(&name("observed"), "s", &[observed])));
        }
        FaultKind::CanceledCommits => {
            rows.push(summarize("cancelled", "rows", &|s| {
                Some(to_f64(s.cancelled))
            }));
            rows.push(summarize("cancelled-lost", "rows", &|s| {
                Some(to_f64(s.cancelled_lost))
            }));
        }
        _ => {}
    }
    rows.into_iter().flatten().collect()
}

fn to_f64(n: usize) -> f64 {
    n as f64
}

/// Returns one line per goal of the case that states whether the goal is met.
#[must_use]
pub fn check_goals(
    case: FailoverCase,
    latency: u64,
    detection_seconds: u32,
    rows: &[BenchResult],
) -> Vec<String> {
    let row = |metric: &str| {
        let name = format!("{metric}/{case}@{latency}ms");
        rows.iter().find(|f| f.name == name)
    };
    let check = |metric: &str, value: f64, goal: f64, statistic: &str| {
        let mark = if value <= goal { "ok   " } else { "ABOVE" };
        format!("{mark} {metric}/{case}@{latency}ms: {statistic} {value:.2} s, goal {goal:.2} s")
    };
    let mut lines = Vec::new();
    if let (Some(gap), Some(goal)) = (row("gap"), case.downtime_goal(detection_seconds)) {
        lines.push(check("gap", gap.p95, goal, "p95"));
    }
    let maxima = [("back", 60.0), ("longest", 0.2), ("again", 3.0)];
    for (metric, goal) in maxima {
        if let Some(result) = row(metric) {
            lines.push(check(metric, result.max, goal, "max"));
        }
    }
    lines
}

/// Formats a sample as one line, followed by one line per violation.
#[must_use]
pub fn format_sample(sample: &FailoverSample) -> String {
    let FailoverSample {
        case,
        latency,
        run,
        variant,
        gap,
        writer_gap: writer,
        ..
    } = sample;
    let recovery = sample
        .recovery_time
        .map_or("-".to_owned(), |b| format!("{b:.1}"));
    let mut text = format!(
        "{case}@{latency}ms run {run}{}{variant}: gap {gap:.2} s, writer {writer:.2} s, lost {}, dual {}, stale {:.2} s, \
         back {recovery} s, failovers {}, {} commits, {} unknown",
        if variant.is_empty() { "" } else { " " },
        sample.lost + sample.duplicates,
        sample.split_brain_commits,
        sample.stale_read_window,
        sample.failovers,
        sample.commits,
        sample.unknown,
    );
    if let Some(gap) = sample.libpq_gap {
        text += &format!(", libpq {gap:.2} s");
    }
    for violation in &sample.violations {
        text += &format!("\n!!!!  {case}@{latency}ms run {run}: {violation}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn produces_documented_rows_and_goal_checks() {
        let case = FailoverCase::parse("node-cut+api-down").unwrap();
        let samples = [1.0, 5.0].map(|gap| FailoverSample {
            gap,
            recovery_time: (gap < 2.0).then_some(10.0),
            ..FailoverSample::default()
        });
        let rows = aggregate(case, 40, &samples).unwrap();
        let names: Vec<&str> = rows.iter().map(|f| f.name.as_str()).collect();
        assert_eq!(
            names,
            ["gap", "writer", "lost", "dual", "stale", "back"]
                .map(|n| format!("{n}/node-cut+api-down@40ms"))
        );
        assert_eq!((rows[0].max, rows[0].runs, rows[5].runs), (5.0, 2, 1));
        let lines = check_goals(case, 40, 3, &rows);
        assert!(
            lines[0].starts_with("ABOVE gap/node-cut+api-down@40ms"),
            "{lines:?}"
        );
        assert!(lines[1].starts_with("ok    back/"), "{lines:?}");
    }
}
