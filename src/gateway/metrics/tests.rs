//! Tests the gateway's metric output and its documentation.

use super::*;
use serde_json::{Value, json};

#[test]
fn renders_expected_series() {
    let metrics = Metrics::default();
    let labels = SubmissionLabels {
        kind: "deletion".into(),
        regime: "eu-gdpr".into(),
        channel: "api".into(),
    };
    metrics.record_submission(&labels, SubmissionOutcome::Accepted);
    metrics.record_problem(ProblemKind::TooLarge);
    metrics.update_backlog(&counts_with_targets(&json!([
        {"target": "accounts", "regions": ["a"], "parked": 0, "ready": 1, "leased": 0, "waiting": 2, "settling": 0,
         "done": 0, "failing": 2, "raised": 0, "overdue": 0},
        {"target": "accounts", "regions": ["b"], "parked": 0, "ready": 0, "leased": 0, "waiting": 1, "settling": 0,
         "done": 0, "failing": 1, "raised": 0, "overdue": 0},
        {"target": "oldcache", "regions": ["a"], "parked": 1, "ready": 3, "leased": 0, "waiting": 0, "settling": 0,
         "done": 0, "failing": 0, "raised": 0, "overdue": 0, "retired": true},
    ])));
    let guard = metrics.track_request();
    let text = metrics.render();
    for line in [
        "rights_requests_total{type=\"deletion\",regime=\"eu-gdpr\",channel=\"api\",outcome=\"accepted\"} 1",
        "rights_refused_total{reason=\"too-large\"} 1",
        "rights_open_requests{state=\"open\"} 3",
        "rights_open_requests{state=\"in-review\"} 0",
        "rights_ended_requests{state=\"nobody-found\"} 2",
        "rights_failing_steps{sink=\"accounts\"} 3",
        "rights_retired_steps{sink=\"oldcache\"} 4",
        "rights_rule_findings{sink=\"accounts\"} 1",
        "rights_overdue_requests 1",
        "rights_requests_in_flight 1",
    ] {
        assert!(text.contains(line), "{line} in\n{text}");
    }
    drop(guard);
    assert!(metrics.render().contains("rights_requests_in_flight 0"));
    // A target's series is removed once the target has no steps.
    metrics.update_backlog(&counts_with_targets(&json!([])));
    assert!(!metrics.render().contains("oldcache"));
}

fn counts_with_targets(targets: &Value) -> RequestCounts {
    serde_json::from_value(json!({
        "at": "2027-01-28T00:00:00Z", "open": 3, "targets": targets,
        "requests": [{"state": "open", "count": 3, "overdue": 1, "withinDay": 1, "withinWeek": 1, "withinMonth": 3}],
        "ended": [{"state": "nobody-found", "count": 2}],
        "findings": [
            {"target": "accounts", "region": "a", "weight": "leaves-out", "detail": "letters isn't listed"},
            {"target": "accounts", "region": "a", "weight": "advice", "detail": "an index would help"},
        ],
    }))
    .unwrap()
}

#[test]
fn every_metric_is_documented() {
    let doc = include_str!("../../../docs/reference/metrics.md");
    for line in Metrics::default().render().lines() {
        if let Some(name) = line
            .strip_prefix("# HELP ")
            .and_then(|l| l.split(' ').next())
        {
            assert!(
                doc.contains(name),
                "{name} is missing in docs/reference/metrics.md"
            );
        }
    }
}
