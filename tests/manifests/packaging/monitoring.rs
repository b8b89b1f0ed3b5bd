//! Checks that alerts and dashboards use only metrics that exist, and that every alert has a
//! runbook.

use regex::Regex;
use serde_json::Value;

use super::read;

/// Returns the page that lists every metric. Unit tests next to each registry compare it with the
/// metrics that are served.
fn documented() -> String {
    read("docs/metrics.md")
}

fn alerts(about: &str) -> Vec<Value> {
    let text = read(&format!("charts/domicile/files/alerts/{about}.yaml"));
    serde_yaml::from_str(&text).expect("alerts are YAML")
}

fn unknown(expression: &str, pages: &str) -> Vec<String> {
    let name = Regex::new(r"(rights|domicile)_[a-z_]+").expect("a pattern");
    let end = Regex::new("_(total|bucket|count|sum)$").expect("a pattern");
    name.find_iter(expression)
        .map(|found| end.replace(found.as_str(), "").into_owned())
        // The documentation of the worker's metrics omits the prefix.
        .filter(|metric| {
            let short = metric.strip_prefix("rights_").unwrap_or(metric);
            !pages.contains(metric.as_str()) && !pages.contains(&format!("`{short}"))
        })
        .collect()
}

#[test]
fn alerts_and_dashboards_name_metrics_that_are_documented() {
    let pages = documented();
    for (about, prefix) in [("rights", "rights_"), ("stores", "domicile_")] {
        for alert in alerts(about) {
            let expression = alert["expr"].as_str().expect("an expression");
            assert!(expression.contains(prefix), "{alert}");
            assert_eq!(unknown(expression, &pages), Vec::<String>::new(), "{alert}");
        }
        let board = read(&format!("charts/domicile/files/dashboards/{about}.json"));
        let board: Value = serde_json::from_str(&board).expect("a dashboard is JSON");
        let panels = board["panels"].as_array().expect("panels");
        assert!(panels.len() >= 10);
        for panel in panels {
            let targets = panel["targets"].as_array().expect("targets");
            assert!(!targets.is_empty(), "{}", panel["title"]);
            for target in targets {
                let expression = target["expr"].as_str().expect("an expression");
                let unknown = unknown(expression, &pages);
                assert_eq!(unknown, Vec::<String>::new(), "{}", panel["title"]);
            }
        }
    }
    for name in ["rights_no_such_thing", "domicile_no_such_thing"] {
        assert_eq!(unknown(&format!("sum({name}_total)"), &pages), [name]);
    }
}

#[test]
fn every_alert_has_a_runbook() {
    let page = read("docs/monitoring.md");
    for alert in ["stores", "rights", "workers", "backups", "drills"]
        .into_iter()
        .flat_map(alerts)
    {
        let name = alert["alert"].as_str().expect("a name");
        let runbook = alert["annotations"]["runbook"].as_str().expect("a runbook");
        assert_eq!(
            runbook,
            format!("docs/monitoring.md#{}", name.to_lowercase())
        );
        assert!(page.contains(&format!("\n### {name}\n")), "{name}");
    }
}
