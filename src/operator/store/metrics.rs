//! Exports the operator's Prometheus gauges for each store:
//!
//! - `store_instances_wanted`: the desired instances
//! - `store_instances_ready`: the ready instances
//! - `store_unavailable_seconds`: how long the store has not accepted writes
//! - `store_keys_not_replicated`, `store_keys_not_destroyed`: the conditions of replicated keys
//!
//! The values are computed from the stores' statuses at scrape time, so that they agree with
//! `kubectl`. Only the operator replica that is the leader exports them.

use std::fmt;

use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{AVAILABLE, KEYS_DESTROYED, KEYS_REPLICATED, reasons};
use jiff::Timestamp;
use kube::ResourceExt;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::recorded_status::is_shutting_down;
use crate::common::gauges::write_gauges;
use crate::common::metrics::{StoreLabels, store_labels};
use crate::common::references::SharedStoreCache;

/// The Prometheus collector for store metrics.
#[derive(Clone, Default)]
pub struct StoreMetrics(pub SharedStoreCache);

impl fmt::Debug for StoreMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StoreMetrics(..)")
    }
}

/// The metric values of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StoreSample {
    labels: StoreLabels,
    desired_instances: i64,
    /// `None` until the status has an instance count.
    ready_instances: Option<i64>,
    /// The reason why the store accepts no writes, and the duration in seconds.
    unavailable: Option<(String, i64)>,
    /// The types of the conditions that are `False`.
    false_conditions: Vec<String>,
}

fn sample_store(store: &PrivacyDataStore, now: Timestamp) -> StoreSample {
    let summary = store.status.as_ref().and_then(|s| s.summary.as_deref());
    let placement = store.spec.placement().iter();
    let conditions = store.status.iter().flat_map(|s| &s.conditions);
    let false_conditions = conditions.filter(|c| c.status == "False");
    StoreSample {
        labels: store_labels(&store.namespace().unwrap_or_default(), &store.name_any()),
        desired_instances: placement.map(|p| i64::from(p.instances)).sum(),
        ready_instances: summary.and_then(|s| s.split_once('/')?.0.parse().ok()),
        unavailable: unavailability(store, now),
        false_conditions: false_conditions.map(|c| c.type_.clone()).collect(),
    }
}

/// Returns why a store accepts no writes, and for how many seconds. A store that has never had a
/// primary is starting, not unavailable.
fn unavailability(store: &PrivacyDataStore, now: Timestamp) -> Option<(String, i64)> {
    let status = store.status.as_ref()?;
    let last = status.last_failover.as_ref()?;
    let condition = status.conditions.iter().find(|c| c.type_ == AVAILABLE)?;
    if condition.status != "False" {
        return None;
    }
    // A change of reason does not update the condition's transition time. If a primary was promoted
    // after that time, count from the promotion.
    let promoted = last.promoted_at.as_ref().map(|at| at.0);
    let since = promoted
        .filter(|_| condition.reason == reasons::NO_PRIMARY)
        .max(Some(condition.last_transition_time.0))?;
    Some((
        condition.reason.clone(),
        now.duration_since(since).as_secs().max(0),
    ))
}

impl Collector for StoreMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(stores) = self.0.get() else {
            return Ok(());
        };
        let now = Timestamp::now();
        let stores = stores.state();
        let active = stores.iter().filter(|s| !is_shutting_down(s));
        let samples: Vec<StoreSample> = active.map(|s| sample_store(s, now)).collect();
        encode_samples(&samples, &mut encoder)
    }
}

fn encode_samples(samples: &[StoreSample], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let desired = samples
        .iter()
        .map(|l| (l.labels.clone(), l.desired_instances));
    let help = "Desired number of instances of the store";
    write_gauges(encoder, "store_instances_wanted", help, desired)?;
    let ready = samples
        .iter()
        .filter_map(|l| Some((l.labels.clone(), l.ready_instances?)));
    let help = "Number of ready instances of the store";
    write_gauges(encoder, "store_instances_ready", help, ready)?;
    let failing = |condition: &'static str| {
        let failing = samples
            .iter()
            .filter(move |l| l.false_conditions.iter().any(|c| c == condition));
        failing.map(|l| (l.labels.clone(), 1))
    };
    let help = "1 while the store's KeysReplicated condition is False";
    write_gauges(
        encoder,
        "store_keys_not_replicated",
        help,
        failing(KEYS_REPLICATED),
    )?;
    let help = "1 while the store's KeysDestroyed condition is False";
    write_gauges(
        encoder,
        "store_keys_not_destroyed",
        help,
        failing(KEYS_DESTROYED),
    )?;
    let unavailable = samples.iter().filter_map(|sample| {
        let (reason, seconds) = sample.unavailable.clone()?;
        Some((sample.labels.with_reason(reason), seconds))
    });
    let help = "Seconds for which the store has not accepted writes, with the reason as a label. Absent while the store accepts writes";
    write_gauges(encoder, "store_unavailable_seconds", help, unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::runtime::reflector;
    use kube::runtime::watcher::Event;
    use serde_json::{Value, json};

    fn store(status: &Value) -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s", "namespace": "n" },
            "spec": {
                "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" },
                "placement": [{ "region": "a", "instances": 2 }, { "region": "b", "instances": 1 }],
            },
            "status": status,
        }))
        .unwrap()
    }

    /// Returns a status whose `Available` condition last changed at 12:00 and whose primary was
    /// promoted at `promoted`.
    fn status(available: &str, reason: &str, promoted: &str) -> Value {
        json!({
            "summary": "2/3",
            "conditions": [{
                "type": "Available", "status": available, "reason": reason, "message": "m",
                "lastTransitionTime": "2026-11-22T12:00:00Z",
            }],
            "lastFailover": { "term": 2, "primary": "s-1", "reason": "PrimaryDead", "promotedAt": promoted },
        })
    }

    #[test]
    fn reports_reason_and_duration_of_unavailability() {
        let unavailability_of = |status: &Value| {
            sample_store(&store(status), "2026-11-22T12:01:00Z".parse().unwrap()).unavailable
        };
        let expected = |reason: &str, seconds| Some((reason.to_owned(), seconds));
        let before = "2026-11-22T11:00:00.000000Z";
        let after = "2026-11-22T12:00:50.000000Z";
        assert_eq!(
            unavailability_of(&status("True", "AsSpecified", before)),
            None
        );
        assert_eq!(
            unavailability_of(&status("False", "NoPrimary", before)),
            expected("NoPrimary", 60)
        );
        // Commits were blocked first, then a primary was promoted, and then that primary failed.
        assert_eq!(
            unavailability_of(&status("False", "NoPrimary", after)),
            expected("NoPrimary", 10)
        );
        assert_eq!(
            unavailability_of(&status("False", "StandbysMissing", after)),
            expected("StandbysMissing", 60)
        );
        let mut starting = status("False", "NoPrimary", before);
        starting["lastFailover"] = Value::Null;
        assert_eq!(
            unavailability_of(&starting),
            None,
            "the store has never had a primary"
        );
    }

    #[test]
    fn docs_alerts_and_dashboards_match_exported_metrics() {
        let (reader, mut writer) = reflector::store();
        let mut status = status("False", "NoPrimary", "2026-11-22T11:00:00.000000Z");
        for kind in [KEYS_REPLICATED, KEYS_DESTROYED] {
            let mut condition = status["conditions"][0].clone();
            condition["type"] = json!(kind);
            status["conditions"].as_array_mut().unwrap().push(condition);
        }
        writer.apply_watcher_event(&Event::Apply(store(&status)));
        let store_cache = SharedStoreCache::default();
        assert!(store_cache.set(reader).is_ok());
        let metrics =
            crate::common::metrics::Metrics::with_collectors([
                Box::new(StoreMetrics(store_cache)) as Box<dyn Collector>
            ]);
        let text = metrics.render(Timestamp::now());
        for line in [
            r#"domicile_store_instances_wanted{namespace="n",store="s"} 3"#,
            r#"domicile_store_instances_ready{namespace="n",store="s"} 2"#,
            r#"domicile_store_keys_not_replicated{namespace="n",store="s"} 1"#,
            r#"domicile_store_keys_not_destroyed{namespace="n",store="s"} 1"#,
            r#"domicile_store_unavailable_seconds{namespace="n",store="s",reason="NoPrimary"} "#,
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        let names = text
            .lines()
            .filter_map(|l| l.strip_prefix("# HELP ")?.split(' ').next());
        let names: Vec<&str> = names.filter(|n| n.starts_with("domicile_store_")).collect();
        let doc = include_str!("../../../docs/reference/metrics.md");
        assert!(names.iter().all(|name| doc.contains(name)), "{names:?}");
        let alerts = include_str!("../../../charts/domicile/files/alerts/stores.yaml");
        let dashboard = include_str!("../../../charts/domicile/files/dashboards/stores.json");
        for text in [alerts, dashboard] {
            let tokens = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let used: Vec<&str> = tokens
                .filter(|w| w.starts_with("domicile_store_"))
                .collect();
            assert!(
                used.len() >= 3 && used.iter().all(|token| names.contains(token)),
                "{used:?}"
            );
        }
    }
}
