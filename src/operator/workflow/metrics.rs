//! Exports the worker autoscaling metrics of all workflows.
//!
//! Values come from the latest scaling decisions and are read at scrape time. Unknown values and
//! deleted or paused workflows have no series. Label values are always names of Kubernetes objects.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet};

use super::scaling::known_workflows::{PoolStanding, Standings, WorkflowStanding};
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
type OfPool = fn(&PoolStanding) -> Option<u32>;
/// Extracts a gauge value for a workflow. `None` means unknown.
type OfWorkflow = fn(&WorkflowStanding) -> Option<u64>;

const POOLS: [(&str, &str, OfPool); 4] = [
    (
        "workers_needed",
        "Number of workers that the region's backlog requires, ignoring the pool's min and max",
        |pool| pool.wish.needed,
    ),
    (
        "workers_wanted",
        "Desired number of workers in the region, after applying the pool's min and max",
        |pool| Some(pool.wish.workers),
    ),
    (
        "workers_asked_for",
        "Replica count in the spec of the region's worker Deployment, whether set by the operator or externally",
        |pool| Some(pool.found.workers),
    ),
    (
        "workers_ready",
        "Number of ready workers in the region",
        |pool| Some(pool.found.ready),
    ),
];

const WORKFLOWS: [(&str, &str, OfWorkflow); 2] = [
    (
        "late_steps",
        "Number of steps projected to miss their legal deadline even with the maximum number of workers. Counts only the target with \
         the most such steps, and excludes steps that are already overdue",
        |standing| standing.outlook.as_ref().map(|o| o.late.steps),
    ),
    (
        "backlog_known",
        "1 if the operator can read the backlog from the ledger, 0 if it cannot and therefore keeps the number of workers unchanged",
        |standing| Some(u64::from(standing.doubt.is_none())),
    ),
];

/// A Prometheus collector for the latest scaling decisions of all workflows.
pub struct WorkerMetrics(pub Arc<Standings>);

impl fmt::Debug for WorkerMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WorkerMetrics(..)")
    }
}

impl Collector for WorkerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut all = self.0.all();
        all.sort_by(|(a, _), (b, _)| a.cmp(b));
        for (name, help, number) in POOLS {
            let pools = all.iter().flat_map(|((namespace, workflow), standing)| {
                standing.pools.iter().filter_map(move |pool| {
                    let labels = RegionLabels {
                        namespace: namespace.clone(),
                        workflow: workflow.clone(),
                        region: pool.wish.region.clone(),
                    };
                    Some((labels, u64::from(number(pool)?)))
                })
            });
            write_gauges(&mut encoder, name, help, pools)?;
        }
        for (name, help, number) in WORKFLOWS {
            let workflows = all.iter().filter_map(|((namespace, workflow), standing)| {
                let labels = WorkflowLabels {
                    namespace: namespace.clone(),
                    workflow: workflow.clone(),
                };
                Some((labels, number(standing)?))
            });
            write_gauges(&mut encoder, name, help, workflows)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::scaling::scale::Scaled;
    use super::*;
    use crate::metrics::Metrics;
    use domicile_api::RightsWorkflow;
    use domicile_rules::scaling::{Doubt, Late, Outlook, Pool, Reason, WantedWorkers};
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

    fn standing(needed: Option<u32>) -> WorkflowStanding {
        let pool = PoolStanding {
            found: Pool {
                region: "us-west".into(),
                min: 1,
                max: 4,
                workers: 2,
                ready: 1,
                busy: 1,
            },
            wish: WantedWorkers {
                region: "us-west".into(),
                workers: 4,
                needed,
                reason: Reason::NeededLately,
            },
            scaled: Scaled::AsDecided,
        };
        let late = Late {
            steps: 30,
            more_until: None,
            ..Late::default()
        };
        WorkflowStanding {
            pools: vec![pool],
            outlook: needed.map(|_| Outlook {
                late,
                ..Outlook::default()
            }),
            doubt: needed.is_none().then_some(Doubt::Stale),
        }
    }

    fn text(standings: &Arc<Standings>) -> String {
        Metrics::with([Box::new(WorkerMetrics(standings.clone())) as Box<dyn Collector>])
            .text(Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn numbers_are_those_that_were_decided_last_and_go_with_the_workflow() {
        let standings = Arc::<Standings>::default();
        standings.note("1", &workflow("consumers"), standing(Some(9)));
        let shown = text(&standings);
        let of = r#"namespace="records",workflow="consumers""#;
        for line in [
            format!("domicile_workers_needed{{{of},region=\"us-west\"}} 9\n"),
            format!("domicile_workers_wanted{{{of},region=\"us-west\"}} 4\n"),
            format!("domicile_workers_asked_for{{{of},region=\"us-west\"}} 2\n"),
            format!("domicile_workers_ready{{{of},region=\"us-west\"}} 1\n"),
            format!("domicile_late_steps{{{of}}} 30\n"),
            format!("domicile_backlog_known{{{of}}} 1\n"),
        ] {
            assert!(shown.contains(&line), "{line} in\n{shown}");
        }
        standings.forget("1");
        assert!(!text(&standings).contains("consumers"));
    }

    #[test]
    fn what_is_not_known_is_not_zero() {
        let standings = Arc::<Standings>::default();
        for _ in 0..5 {
            standings.note("1", &workflow("consumers"), standing(None));
        }
        let shown = text(&standings);
        assert!(
            shown.contains(r#"domicile_backlog_known{namespace="records",workflow="consumers"} 0"#),
            "{shown}"
        );
        for absent in ["domicile_workers_needed", "domicile_late_steps"] {
            assert!(!shown.contains(absent), "{shown}");
        }
    }

    /// Returns the metric names without the `domicile_` prefix.
    fn names() -> Vec<&'static str> {
        let pools = POOLS.iter().map(|(name, ..)| *name);
        pools
            .chain(WORKFLOWS.iter().map(|(name, ..)| *name))
            .collect()
    }

    #[test]
    fn every_metric_is_documented() {
        let doc = include_str!("../../../docs/metrics.md");
        for name in names() {
            assert!(doc.contains(&format!("`domicile_{name}`")), "{name}");
        }
    }

    /// An alert or a panel that uses a nonexistent metric would silently show nothing.
    #[test]
    fn alerts_and_panels_name_metrics_that_there_are_and_alerts_have_a_runbook() {
        let alerts = include_str!("../../../charts/domicile/files/alerts/workers.yaml");
        let board = include_str!("../../../charts/domicile/files/dashboards/rights.json");
        for text in [alerts, board] {
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let used: Vec<&str> = words.filter_map(|w| w.strip_prefix("domicile_")).collect();
            assert!(used.len() >= 3, "{used:?}");
            for name in used {
                assert!(names().contains(&name), "{name}");
            }
        }
        let alerts: Vec<serde_json::Value> = serde_yaml::from_str(alerts).unwrap();
        let doc = include_str!("../../../docs/monitoring.md");
        for alert in &alerts {
            let name = alert["alert"].as_str().unwrap();
            assert!(doc.contains(&format!("\n### {name}\n")), "{name}");
            let runbook = format!("docs/monitoring.md#{}", name.to_lowercase());
            assert_eq!(alert["annotations"]["runbook"], json!(runbook));
        }
    }
}
