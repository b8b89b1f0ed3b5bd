//! Checks that alerts and dashboards use only metrics that exist, and that every alert has a
//! runbook.

use regex::Regex;
use serde_json::Value;

use super::read_repo_file;

/// Returns the page that lists every metric. Unit tests next to each registry compare it with the
/// metrics that are served.
fn metrics_page() -> String {
    read_repo_file("docs/reference/metrics.md")
}

fn load_alerts(group: &str) -> Vec<Value> {
    let text = read_repo_file(&format!("charts/domicile/files/alerts/{group}.yaml"));
    serde_yaml::from_str(&text).expect("alerts are YAML")
}

fn undocumented_metrics(expression: &str, page: &str) -> Vec<String> {
    let name = Regex::new(r"(rights|domicile)_[a-z_]+").expect("a pattern");
    let suffix = Regex::new("_(total|bucket|count|sum)$").expect("a pattern");
    name.find_iter(expression)
        .map(|found| suffix.replace(found.as_str(), "").into_owned())
        // The documentation of the worker's metrics omits the prefix.
        .filter(|metric| {
            let short = metric.strip_prefix("rights_").unwrap_or(metric);
            !page.contains(metric.as_str()) && !page.contains(&format!("`{short}"))
        })
        .collect()
}

#[test]
fn alerts_and_dashboards_use_only_documented_metrics() {
    let page = metrics_page();
    for (group, prefix) in [("rights", "rights_"), ("stores", "domicile_")] {
        for alert in load_alerts(group) {
            let expression = alert["expr"].as_str().expect("an expression");
            assert!(expression.contains(prefix), "{alert}");
            assert_eq!(
                undocumented_metrics(expression, &page),
                Vec::<String>::new(),
                "{alert}"
            );
        }
        let dashboard = read_repo_file(&format!("charts/domicile/files/dashboards/{group}.json"));
        let dashboard: Value = serde_json::from_str(&dashboard).expect("a dashboard is JSON");
        let panels = dashboard["panels"].as_array().expect("panels");
        assert!(panels.len() >= 10);
        for panel in panels {
            let targets = panel["targets"].as_array().expect("targets");
            assert!(!targets.is_empty(), "{}", panel["title"]);
            for target in targets {
                let expression = target["expr"].as_str().expect("an expression");
                let undocumented = undocumented_metrics(expression, &page);
                assert_eq!(undocumented, Vec::<String>::new(), "{}", panel["title"]);
            }
        }
    }
    for name in ["rights_no_such_thing", "domicile_no_such_thing"] {
        assert_eq!(
            undocumented_metrics(&format!("sum({name}_total)"), &page),
            [name]
        );
    }
}

#[test]
fn every_alert_has_runbook() {
    let page = read_repo_file("docs/operations/monitoring.md");
    for alert in ["stores", "rights", "workers", "backups", "drills"]
        .into_iter()
        .flat_map(load_alerts)
    {
        let name = alert["alert"].as_str().expect("a name");
        let runbook = alert["annotations"]["runbook"].as_str().expect("a runbook");
        assert_eq!(
            runbook,
            format!("docs/operations/monitoring.md#{}", name.to_lowercase())
        );
        assert!(page.contains(&format!("\n### {name}\n")), "{name}");
    }
}
