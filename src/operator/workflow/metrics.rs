//! Exports the operator's Prometheus metrics on the autoscaling of workers. In the metrics, a
//! *step* is the work for one request at one target.
//!
//! Values come from the latest scaling decisions and are read at scrape time. Unknown values and
//! deleted or paused workflows have no series. Label values are always names of Kubernetes objects.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet};

use super::scaling::state::{PoolScalingState, ScalingCache, WorkflowScalingState};
use crate::common::gauges::write_gauges;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct WorkflowLabels {
    namespace: String,
    workflow: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RegionLabels {
    namespace: String,
    workflow: String,
    region: String,
}

/// Extracts a gauge value for a worker pool. `None` means unknown.
type PoolGaugeFn = fn(&PoolScalingState) -> Option<u32>;
/// Extracts a gauge value for a workflow. `None` means unknown.
type WorkflowGaugeFn = fn(&WorkflowScalingState) -> Option<u64>;

/// The name, help text and value function of each gauge per worker pool.
const POOL_GAUGES: [(&str, &str, PoolGaugeFn); 4] = [
    (
        "workers_needed",
        "Number of workers that the region's backlog requires, ignoring the pool's min and max",
        |pool| pool.desired.needed,
    ),
    (
        "workers_wanted",
        "Desired number of workers in the region, after applying the pool's min and max",
        |pool| Some(pool.desired.workers),
    ),
    (
        "workers_asked_for",
        "Replica count in the spec of the region's worker Deployment, whether set by the operator or externally",
        |pool| Some(pool.observed.workers),
    ),
    (
        "workers_ready",
        "Number of ready workers in the region",
        |pool| Some(pool.observed.ready),
    ),
];

/// The name, help text and value function of each gauge per workflow.
const WORKFLOW_GAUGES: [(&str, &str, WorkflowGaugeFn); 3] = [
    (
        "late_steps",
        "Number of steps projected to miss their legal deadline even with the maximum number of workers. Counts only the target with \
         the most such steps, and excludes steps that are already overdue",
        |state| state.forecast.as_ref().map(|o| o.late.projected),
    ),
    (
        "blocked_slack_seconds",
        "Time until the earliest legal deadline of the requests that a failing target, missing workers or another lasting cause may \
         keep from completing. 0 if that deadline has passed, and absent if nothing is blocked",
        |state| Some(state.blockers.as_ref()?.values().min()?.as_secs()),
    ),
    (
        "backlog_known",
        "1 if the operator can read the backlog from the ledger, 0 if it cannot and therefore keeps the number of workers unchanged",
        |state| Some(u64::from(state.backlog_error.is_none())),
    ),
];

/// A Prometheus collector for the latest scaling decisions of all workflows.
pub struct WorkerMetrics(pub Arc<ScalingCache>);

impl fmt::Debug for WorkerMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkerMetrics(..)")
    }
}

impl Collector for WorkerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut states = self.0.snapshot();
        states.sort_by(|(a, _), (b, _)| a.cmp(b));
        for (name, help, value_of) in POOL_GAUGES {
            let pools = states.iter().flat_map(|((namespace, workflow), state)| {
                state.pools.iter().filter_map(move |pool| {
                    let labels = RegionLabels {
                        namespace: namespace.clone(),
                        workflow: workflow.clone(),
                        region: pool.desired.region.clone(),
                    };
                    Some((labels, u64::from(value_of(pool)?)))
                })
            });
            write_gauges(&mut encoder, name, help, pools)?;
        }
        for (name, help, value_of) in WORKFLOW_GAUGES {
            let workflows = states.iter().filter_map(|((namespace, workflow), state)| {
                let labels = WorkflowLabels {
                    namespace: namespace.clone(),
                    workflow: workflow.clone(),
                };
                Some((labels, value_of(state)?))
            });
            write_gauges(&mut encoder, name, help, workflows)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::scaling::blockers::Blocker;
    use super::super::scaling::scale::ScaleOutcome;
    use super::*;
    use crate::common::metrics::Metrics;
    use domicile_api::RightsWorkflow;
    use domicile_rules::scaling::{
        BacklogError, DeadlineForecast, DesiredWorkers, LateSteps, PoolState, ScalingReason,
    };
    use jiff::Timestamp;
    use serde_json::json;

    fn workflow(name: &str) -> RightsWorkflow {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": name, "namespace": "records" },
            "spec": { "ledgerRef": { "name": "s" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                      "identifiers": ["customerId"], "targets": [], "workers": { "pools": [] } },
        }))
        .unwrap()
    }

    fn scaling_state(needed: Option<u32>) -> WorkflowScalingState {
        let pool = PoolScalingState {
            observed: PoolState {
                region: "us-west".into(),
                min: 1,
                max: 4,
                workers: 2,
                ready: 1,
                busy: 1,
            },
            desired: DesiredWorkers {
                region: "us-west".into(),
                workers: 4,
                needed,
                reason: ScalingReason::Stabilizing,
            },
            outcome: ScaleOutcome::Applied,
        };
        let late = LateSteps {
            projected: 30,
            scale_up_by: None,
            ..LateSteps::default()
        };
        WorkflowScalingState {
            pools: vec![pool],
            forecast: needed.map(|_| DeadlineForecast {
                late,
                ..DeadlineForecast::default()
            }),
            blockers: needed.map(|_| [(Blocker::Omissions, Duration::from_secs(90))].into()),
            backlog_error: needed.is_none().then_some(BacklogError::Stale),
        }
    }

    fn scrape(cache: &Arc<ScalingCache>) -> String {
        Metrics::with_collectors([Box::new(WorkerMetrics(cache.clone())) as Box<dyn Collector>])
            .render(Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn exports_latest_decision_until_workflow_is_removed() {
        let cache = Arc::<ScalingCache>::default();
        cache.update("1", &workflow("consumers"), scaling_state(Some(9)));
        let output = scrape(&cache);
        let labels = r#"namespace="records",workflow="consumers""#;
        for line in [
            format!("domicile_workers_needed{{{labels},region=\"us-west\"}} 9\n"),
            format!("domicile_workers_wanted{{{labels},region=\"us-west\"}} 4\n"),
            format!("domicile_workers_asked_for{{{labels},region=\"us-west\"}} 2\n"),
            format!("domicile_workers_ready{{{labels},region=\"us-west\"}} 1\n"),
            format!("domicile_late_steps{{{labels}}} 30\n"),
            format!("domicile_blocked_slack_seconds{{{labels}}} 90\n"),
            format!("domicile_backlog_known{{{labels}}} 1\n"),
        ] {
            assert!(output.contains(&line), "{line} in\n{output}");
        }
        cache.remove("1");
        assert!(!scrape(&cache).contains("consumers"));
    }

    #[test]
    fn omits_unknown_values_instead_of_exporting_zero() {
        let cache = Arc::<ScalingCache>::default();
        for _ in 0..5 {
            cache.update("1", &workflow("consumers"), scaling_state(None));
        }
        let output = scrape(&cache);
        assert!(
            output
                .contains(r#"domicile_backlog_known{namespace="records",workflow="consumers"} 0"#),
            "{output}"
        );
        for absent in ["domicile_workers_needed", "domicile_late_steps"] {
            assert!(!output.contains(absent), "{output}");
        }
    }

    /// Returns the metric names without the `domicile_` prefix.
    fn metric_names() -> Vec<&'static str> {
        let pools = POOL_GAUGES.iter().map(|(name, ..)| *name);
        pools
            .chain(WORKFLOW_GAUGES.iter().map(|(name, ..)| *name))
            .collect()
    }

    #[test]
    fn every_metric_is_documented() {
        let doc = include_str!("../../../docs/reference/metrics.md");
        for name in metric_names() {
            assert!(doc.contains(&format!("`domicile_{name}`")), "{name}");
        }
    }

    /// An alert or a panel that uses a nonexistent metric would silently show nothing.
    #[test]
    fn alerts_and_panels_use_existing_metrics_and_have_runbooks() {
        let alerts = include_str!("../../../charts/domicile/files/alerts/workers.yaml");
        let dashboard = include_str!("../../../charts/domicile/files/dashboards/rights.json");
        for text in [alerts, dashboard] {
            let tokens = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let used: Vec<&str> = tokens.filter_map(|w| w.strip_prefix("domicile_")).collect();
            assert!(used.len() >= 3, "{used:?}");
            for name in used {
                assert!(metric_names().contains(&name), "{name}");
            }
        }
        let alerts: Vec<serde_json::Value> = serde_yaml::from_str(alerts).unwrap();
        let doc = include_str!("../../../docs/operations/monitoring.md");
        for alert in &alerts {
            let name = alert["alert"].as_str().unwrap();
            assert!(doc.contains(&format!("\n### {name}\n")), "{name}");
            let runbook = format!("docs/operations/monitoring.md#{}", name.to_lowercase());
            assert_eq!(alert["annotations"]["runbook"], json!(runbook));
        }
    }
}
