//! The operator's metrics on reconciliations and on data residency (whether each store, a
//! PostgreSQL cluster, keeps its data in permitted regions), in OpenMetrics text format. Also
//! counts each object's consecutive failed reconciliations, for the retry backoff.
//!
//! Only the leader reconciles stores, so other replicas export no per-store series. Label values
//! are Kubernetes object names or fixed strings, so no data from a store can leak into metrics.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use super::lock;
use domicile_api::residency_policy::Basis;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub(crate) struct StoreLabels {
    namespace: String,
    store: String,
}

impl StoreLabels {
    pub fn with_reason(&self, reason: String) -> [(&'static str, String); 3] {
        let Self { namespace, store } = self.clone();
        [
            ("namespace", namespace),
            ("store", store),
            ("reason", reason),
        ]
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ViolationLabels {
    namespace: String,
    store: String,
    policy: String,
    basis: &'static str,
    kind: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct DriftLabels {
    namespace: String,
    store: String,
    policy: String,
    basis: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReconcileLabels {
    outcome: &'static str,
}

/// The result of checking the locations of a store's instances and volumes against its residency
/// policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResidencySummary {
    /// The name of the policy.
    pub policy: String,
    /// The basis of the policy, such as a statute or a contract.
    pub basis: Basis,
    /// The number of instances that run in violation of the policy.
    pub running: usize,
    /// The number of instances that keep running after a change to a policy or Region forbade their
    /// location.
    pub tolerated: usize,
    /// The number of stopped instances whose volumes are retained in a forbidden location.
    pub retained: usize,
    /// The number of unauthorized replication clients.
    pub unauthorized_clients: usize,
    /// The number of copies whose location cannot be verified.
    pub unknown: usize,
    /// Since when an instance has been running in violation of the policy.
    pub violating_since: Option<Timestamp>,
}

/// The namespace and name of a store.
type StoreKey = (String, String);

/// Per-store state, keyed by namespace and name.
#[derive(Default)]
struct StoreStates {
    /// The number of consecutive failed reconciliations, which determines the backoff.
    failures: HashMap<StoreKey, u32>,
    /// The latest residency check. `None` if the store was not checked against a policy.
    residency: BTreeMap<StoreKey, Option<ResidencySummary>>,
}

/// The operator's metrics. Clones share the same state.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    stores: Arc<Mutex<StoreStates>>,
    is_leader: Gauge,
    reconciliations: Family<ReconcileLabels, Counter>,
    violations: Family<ViolationLabels, Gauge>,
    /// `placement_drift`: for how long an instance has been running in violation of the policy.
    drift: Family<DriftLabels, Gauge>,
    residency_checked: Family<StoreLabels, Gauge>,
    /// `residency_fenced`: instances that were stopped for violating the policy.
    fenced: Family<StoreLabels, Counter>,
    /// `residency_erased`: PVCs that were deleted for violating the policy.
    erased: Family<StoreLabels, Counter>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics(..)")
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::with_collectors([])
    }
}

impl Metrics {
    /// Creates the metrics and registers additional collectors, which run on each scrape.
    #[must_use]
    pub fn with_collectors(collectors: impl IntoIterator<Item = Box<dyn Collector>>) -> Self {
        let mut registry = Registry::with_prefix("domicile");
        let metrics = Self {
            registry: Arc::default(),
            stores: Arc::default(),
            is_leader: Gauge::default(),
            reconciliations: Family::default(),
            violations: Family::default(),
            drift: Family::default(),
            residency_checked: Family::default(),
            fenced: Family::default(),
            erased: Family::default(),
        };
        registry.register(
            "operator_leading",
            "1 if this operator replica is the leader, otherwise 0",
            metrics.is_leader.clone(),
        );
        registry.register(
            "operator_passes",
            "Number of store reconciliations, by outcome",
            metrics.reconciliations.clone(),
        );
        registry.register(
            "residency_violations",
            "Number of residency violations, by kind: running (instances in a region that is not permitted), tolerated (instances \
             still running after a change of the residency rules), kept (PVCs in a region that is not permitted), stranger \
             (unauthorized replication clients), unknown (instances or volumes whose location cannot be verified)",
            metrics.violations.clone(),
        );
        registry.register_with_unit(
            "placement_drift",
            "Seconds for which an instance of the store has been running in violation of the residency policy. 0 if no running \
             instance violates it",
            Unit::Seconds,
            metrics.drift.clone(),
        );
        registry.register(
            "residency_judged",
            "1 if the last reconciliation checked the store against its residency policy, 0 if the store is paused or has no usable policy",
            metrics.residency_checked.clone(),
        );
        registry.register(
            "residency_fenced",
            "Number of instances fenced because they violated the residency policy",
            metrics.fenced.clone(),
        );
        registry.register(
            "residency_erased",
            "Number of PVCs deleted because they violated the residency policy",
            metrics.erased.clone(),
        );
        for collector in collectors {
            registry.register_collector(collector);
        }
        Self {
            registry: Arc::new(registry),
            ..metrics
        }
    }
}

fn gauge_value(n: usize) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

fn basis_label(basis: Basis) -> &'static str {
    match basis {
        Basis::Policy => "Policy",
        Basis::Contract => "Contract",
        Basis::Statute => "Statute",
    }
}

pub(crate) fn store_labels(namespace: &str, name: &str) -> StoreLabels {
    StoreLabels {
        namespace: namespace.to_owned(),
        store: name.to_owned(),
    }
}

impl Metrics {
    /// Records that this replica has become the leader.
    pub fn set_leader(&self) {
        self.is_leader.set(1);
    }

    /// Counts a successful reconciliation and resets the store's consecutive failures.
    pub fn count_success(&self, namespace: &str, name: &str) {
        let outcome = "succeeded";
        self.reconciliations
            .get_or_create(&ReconcileLabels { outcome })
            .inc();
        let key = (namespace.to_owned(), name.to_owned());
        lock(&self.stores).failures.remove(&key);
    }

    /// Counts a failed reconciliation and returns the store's number of consecutive failures.
    pub fn count_failure(&self, namespace: &str, name: &str) -> u32 {
        let outcome = "failed";
        self.reconciliations
            .get_or_create(&ReconcileLabels { outcome })
            .inc();
        let key = (namespace.to_owned(), name.to_owned());
        let mut stores = lock(&self.stores);
        let count = stores.failures.entry(key).or_default();
        *count = count.saturating_add(1);
        *count
    }

    /// Records the result of a store's residency check.
    pub fn record_residency(&self, namespace: &str, name: &str, summary: Option<ResidencySummary>) {
        let key = (namespace.to_owned(), name.to_owned());
        lock(&self.stores).residency.insert(key, summary);
    }

    /// Counts the instance pods and PVCs that were deleted for residency violations.
    pub fn count_fenced_and_erased(&self, namespace: &str, name: &str, fenced: u64, erased: u64) {
        let labels = store_labels(namespace, name);
        for (family, count) in [(&self.fenced, fenced), (&self.erased, erased)] {
            if count > 0 {
                family.get_or_create(&labels).inc_by(count);
            }
        }
    }

    /// Removes all series and state of a deleted store.
    pub fn remove_store(&self, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let labels = store_labels(namespace, name);
        self.fenced.remove(&labels);
        self.erased.remove(&labels);
        let mut stores = lock(&self.stores);
        stores.failures.remove(&key);
        stores.residency.remove(&key);
    }

    /// Encodes all metrics. Durations are computed relative to `now`.
    #[must_use]
    pub fn render(&self, now: Timestamp) -> String {
        // Hold the lock until the end, or concurrent scrapes would clear each other's series.
        let stores = lock(&self.stores);
        for ((namespace, name), summary) in &stores.residency {
            let checked = self
                .residency_checked
                .get_or_create(&store_labels(namespace, name))
                .clone();
            checked.set(i64::from(summary.is_some()));
            let Some(residency) = summary else {
                continue;
            };
            for (kind, count) in [
                ("running", residency.running),
                ("tolerated", residency.tolerated),
                ("kept", residency.retained),
                ("stranger", residency.unauthorized_clients),
                ("unknown", residency.unknown),
            ] {
                let labels = ViolationLabels {
                    namespace: namespace.clone(),
                    store: name.clone(),
                    policy: residency.policy.clone(),
                    basis: basis_label(residency.basis),
                    kind,
                };
                self.violations
                    .get_or_create(&labels)
                    .set(gauge_value(count));
            }
            let labels = DriftLabels {
                namespace: namespace.clone(),
                store: name.clone(),
                policy: residency.policy.clone(),
                basis: basis_label(residency.basis),
            };
            // Clamp to zero in case the clock was set back.
            let seconds = residency
                .violating_since
                .map_or(0, |s| now.duration_since(s).as_secs());
            self.drift.get_or_create(&labels).set(seconds.max(0));
        }
        let mut out = String::new();
        // Writing to a String can't fail.
        let _ = encode(&mut out, &self.registry);
        // Each scrape rebuilds these series.
        self.violations.clear();
        self.drift.clear();
        self.residency_checked.clear();
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::SignedDuration;

    const START_TIME: Timestamp = Timestamp::UNIX_EPOCH;

    fn violating_summary() -> ResidencySummary {
        ResidencySummary {
            policy: "records".into(),
            basis: Basis::Statute,
            running: 1,
            retained: 2,
            violating_since: Some(START_TIME),
            ..ResidencySummary::default()
        }
    }

    #[test]
    fn exports_violation_with_policy_and_age_until_store_is_removed() {
        let metrics = Metrics::default();
        metrics.set_leader();
        metrics.record_residency("n", "s", Some(violating_summary()));
        metrics.record_residency("n", "paused", None);
        metrics.count_fenced_and_erased("n", "s", 1, 0);
        let text = metrics.render(START_TIME + SignedDuration::from_secs(7));
        let labels = r#"namespace="n",store="s",policy="records",basis="Statute""#;
        for line in [
            "domicile_operator_leading 1".to_owned(),
            format!("domicile_residency_violations{{{labels},kind=\"running\"}} 1"),
            format!("domicile_residency_violations{{{labels},kind=\"kept\"}} 2"),
            format!("domicile_residency_violations{{{labels},kind=\"stranger\"}} 0"),
            format!("domicile_placement_drift_seconds{{{labels}}} 7"),
            r#"domicile_residency_judged{namespace="n",store="s"} 1"#.to_owned(),
            r#"domicile_residency_judged{namespace="n",store="paused"} 0"#.to_owned(),
            r#"domicile_residency_fenced_total{namespace="n",store="s"} 1"#.to_owned(),
        ] {
            assert!(text.contains(&line), "{line} in\n{text}");
        }
        // After the violation is resolved, the series remain with the value 0.
        metrics.record_residency(
            "n",
            "s",
            Some(ResidencySummary {
                running: 0,
                retained: 0,
                violating_since: None,
                ..violating_summary()
            }),
        );
        let text = metrics.render(START_TIME);
        assert!(
            text.contains(&format!("domicile_placement_drift_seconds{{{labels}}} 0")),
            "{text}"
        );
        metrics.remove_store("n", "s");
        assert!(!metrics.render(START_TIME).contains("store=\"s\""));
    }

    #[test]
    fn counts_consecutive_failures_per_store() {
        let metrics = Metrics::default();
        assert_eq!(
            [
                metrics.count_failure("n", "s"),
                metrics.count_failure("n", "s")
            ],
            [1, 2]
        );
        assert_eq!(metrics.count_failure("n", "other"), 1);
        metrics.count_success("n", "s");
        assert_eq!(metrics.count_failure("n", "s"), 1);
        let text = metrics.render(START_TIME);
        assert!(
            text.contains("domicile_operator_passes_total{outcome=\"failed\"} 4"),
            "{text}"
        );
    }

    /// Returns the names of all metrics. Each family gets a sample first, because empty families
    /// are not encoded.
    fn metric_names() -> Vec<String> {
        let metrics = Metrics::default();
        metrics.record_residency("n", "s", Some(violating_summary()));
        metrics.count_fenced_and_erased("n", "s", 1, 1);
        metrics.count_failure("n", "s");
        let text = metrics.render(START_TIME);
        let help = text.lines().filter_map(|l| l.strip_prefix("# HELP "));
        let names: Vec<String> = help
            .filter_map(|l| Some(l.split(' ').next()?.to_owned()))
            .collect();
        assert_eq!(names.len(), 7, "{names:?}");
        names
    }

    #[test]
    fn every_metric_is_documented() {
        let doc = include_str!("../../../docs/reference/metrics.md");
        for name in metric_names() {
            assert!(
                doc.contains(&name),
                "{name} is missing in docs/reference/metrics.md"
            );
        }
    }

    /// An alert on a nonexistent metric would never fire.
    #[test]
    fn alerts_reference_existing_metrics() {
        let rules = include_str!("../../../charts/domicile/templates/prometheusrule.yaml");
        let mut used = 0;
        for token in rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if token.starts_with("domicile_") && !token.starts_with("domicile_instance_") {
                used += 1;
                let name = token.strip_suffix("_total").unwrap_or(token);
                assert!(metric_names().iter().any(|n| n == name), "{token}");
            }
        }
        assert!(used >= 5, "only {used}");
        let doc = include_str!("../../../docs/reference/metrics.md");
        for token in rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if token.starts_with("domicile_instance_") {
                let name = token.strip_suffix("_total").unwrap_or(token);
                assert!(doc.contains(name), "{token}");
            }
        }
    }
}
