//! The operator's reconciliation and residency metrics, in OpenMetrics text format.
//!
//! Only the leader reconciles stores, so other replicas export no per-store series. Label values
//! are Kubernetes object names or fixed strings, so no data from a store can leak into metrics.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use domicile_api::residency_policy::Basis;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StoreLabels {
    namespace: String,
    store: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ResidenceLabels {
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
struct PassLabels {
    outcome: &'static str,
}

/// The result of checking a store's data copies against its residency policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Residence {
    /// The name of the policy.
    pub policy: String,
    /// The basis of the policy, such as a statute or a contract.
    pub basis: Basis,
    /// The number of instances that run in violation of the policy.
    pub running: usize,
    /// The number of instances that keep running after a rule change forbade their location.
    pub tolerated: usize,
    /// The number of stopped instances whose volumes are retained in a forbidden location.
    pub kept: usize,
    /// The number of unauthorized replication clients.
    pub strangers: usize,
    /// The number of copies whose location cannot be verified.
    pub unknown: usize,
    /// Since when an instance has been running in violation of the policy.
    pub since: Option<Timestamp>,
}

type Key = (String, String);

/// Per-store state, keyed by namespace and name.
#[derive(Default)]
struct Known {
    /// The number of consecutive failed reconciliations, which determines the backoff.
    failures: HashMap<Key, u32>,
    /// The latest residency check. `None` if the store was not checked against a policy.
    residences: BTreeMap<Key, Option<Residence>>,
}

/// The operator's metrics. Clones share the same state.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    known: Arc<Mutex<Known>>,
    leading: Gauge,
    passes: Family<PassLabels, Counter>,
    violations: Family<ResidenceLabels, Gauge>,
    drift: Family<DriftLabels, Gauge>,
    judged: Family<StoreLabels, Gauge>,
    fenced: Family<StoreLabels, Counter>,
    erased: Family<StoreLabels, Counter>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics(..)")
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::with([])
    }
}

impl Metrics {
    /// Creates the metrics and registers additional collectors, which run on each scrape.
    #[must_use]
    pub fn with(collectors: impl IntoIterator<Item = Box<dyn Collector>>) -> Self {
        let mut r = Registry::with_prefix("domicile");
        let m = Self {
            registry: Arc::default(),
            known: Arc::default(),
            leading: Gauge::default(),
            passes: Family::default(),
            violations: Family::default(),
            drift: Family::default(),
            judged: Family::default(),
            fenced: Family::default(),
            erased: Family::default(),
        };
        r.register(
            "operator_leading",
            "1 if this operator replica is the leader, otherwise 0",
            m.leading.clone(),
        );
        r.register(
            "operator_passes",
            "Number of store reconciliations, by outcome",
            m.passes.clone(),
        );
        r.register(
            "residency_violations",
            "Number of residency violations, by kind: running (instances in a region that is not permitted), tolerated (instances \
             still running after a change of the residency rules), kept (PVCs in a region that is not permitted), stranger \
             (unauthorized replication clients), unknown (instances or volumes whose location cannot be verified)",
            m.violations.clone(),
        );
        r.register_with_unit(
            "placement_drift",
            "Seconds for which an instance of the store has been running in violation of the residency policy. 0 if no running \
             instance violates it",
            Unit::Seconds,
            m.drift.clone(),
        );
        r.register(
            "residency_judged",
            "1 if the last reconciliation checked the store against its residency policy, 0 if the store is paused or has no usable policy",
            m.judged.clone(),
        );
        r.register(
            "residency_fenced",
            "Number of instances fenced because they violated the residency policy",
            m.fenced.clone(),
        );
        r.register(
            "residency_erased",
            "Number of PVCs deleted because they violated the residency policy",
            m.erased.clone(),
        );
        for collector in collectors {
            r.register_collector(collector);
        }
        Self {
            registry: Arc::new(r),
            ..m
        }
    }
}

fn int(n: usize) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

fn basis(basis: Basis) -> &'static str {
    match basis {
        Basis::Policy => "Policy",
        Basis::Contract => "Contract",
        Basis::Statute => "Statute",
    }
}

fn store(namespace: &str, name: &str) -> StoreLabels {
    StoreLabels {
        namespace: namespace.to_owned(),
        store: name.to_owned(),
    }
}

impl Metrics {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that this replica has become the leader.
    pub fn leads(&self) {
        self.leading.set(1);
    }

    /// Counts a successful reconciliation and resets the store's consecutive failures.
    pub fn count_success(&self, namespace: &str, name: &str) {
        let outcome = "succeeded";
        self.passes.get_or_create(&PassLabels { outcome }).inc();
        let key = (namespace.to_owned(), name.to_owned());
        self.known().failures.remove(&key);
    }

    /// Counts a failed reconciliation and returns the store's number of consecutive failures.
    pub fn count_failure(&self, namespace: &str, name: &str) -> u32 {
        let outcome = "failed";
        self.passes.get_or_create(&PassLabels { outcome }).inc();
        let key = (namespace.to_owned(), name.to_owned());
        let mut known = self.known();
        let count = known.failures.entry(key).or_default();
        *count = count.saturating_add(1);
        *count
    }

    /// Records the result of a store's residency check.
    pub fn record_residence(&self, namespace: &str, name: &str, residence: Option<Residence>) {
        let key = (namespace.to_owned(), name.to_owned());
        self.known().residences.insert(key, residence);
    }

    /// Counts the instances that were fenced and the PVCs that were deleted for residency
    /// violations.
    pub fn count_stopped_and_erased(&self, namespace: &str, name: &str, fenced: u64, erased: u64) {
        let of = store(namespace, name);
        for (family, number) in [(&self.fenced, fenced), (&self.erased, erased)] {
            if number > 0 {
                family.get_or_create(&of).inc_by(number);
            }
        }
    }

    /// Removes all series and state of a deleted store.
    pub fn forget(&self, namespace: &str, name: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let of = store(namespace, name);
        self.fenced.remove(&of);
        self.erased.remove(&of);
        let mut known = self.known();
        known.failures.remove(&key);
        known.residences.remove(&key);
    }

    /// Encodes all metrics. Durations are computed relative to `now`.
    #[must_use]
    pub fn text(&self, now: Timestamp) -> String {
        // Hold the lock until the end, or concurrent scrapes would clear each other's series.
        let known = self.known();
        self.violations.clear();
        self.drift.clear();
        self.judged.clear();
        for ((namespace, name), residence) in &known.residences {
            let judged = self.judged.get_or_create(&store(namespace, name)).clone();
            judged.set(i64::from(residence.is_some()));
            let Some(found) = residence else {
                continue;
            };
            for (kind, number) in [
                ("running", found.running),
                ("tolerated", found.tolerated),
                ("kept", found.kept),
                ("stranger", found.strangers),
                ("unknown", found.unknown),
            ] {
                let labels = ResidenceLabels {
                    namespace: namespace.clone(),
                    store: name.clone(),
                    policy: found.policy.clone(),
                    basis: basis(found.basis),
                    kind,
                };
                self.violations.get_or_create(&labels).set(int(number));
            }
            let labels = DriftLabels {
                namespace: namespace.clone(),
                store: name.clone(),
                policy: found.policy.clone(),
                basis: basis(found.basis),
            };
            // Clamp to zero in case the clock was set back.
            let seconds = found.since.map_or(0, |s| now.duration_since(s).as_secs());
            self.drift.get_or_create(&labels).set(seconds.max(0));
        }
        let mut out = String::new();
        // Writing to a String can't fail.
        let _ = encode(&mut out, &self.registry);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::SignedDuration;

    const AT: Timestamp = Timestamp::UNIX_EPOCH;

    fn outside() -> Residence {
        Residence {
            policy: "records".into(),
            basis: Basis::Statute,
            running: 1,
            kept: 2,
            since: Some(AT),
            ..Residence::default()
        }
    }

    #[test]
    fn a_violation_is_shown_with_its_policy_and_its_age_and_goes_with_its_store() {
        let metrics = Metrics::default();
        metrics.leads();
        metrics.record_residence("n", "s", Some(outside()));
        metrics.record_residence("n", "paused", None);
        metrics.count_stopped_and_erased("n", "s", 1, 0);
        let text = metrics.text(AT + SignedDuration::from_secs(7));
        let of = r#"namespace="n",store="s",policy="records",basis="Statute""#;
        for line in [
            "domicile_operator_leading 1".to_owned(),
            format!("domicile_residency_violations{{{of},kind=\"running\"}} 1"),
            format!("domicile_residency_violations{{{of},kind=\"kept\"}} 2"),
            format!("domicile_residency_violations{{{of},kind=\"stranger\"}} 0"),
            format!("domicile_placement_drift_seconds{{{of}}} 7"),
            r#"domicile_residency_judged{namespace="n",store="s"} 1"#.to_owned(),
            r#"domicile_residency_judged{namespace="n",store="paused"} 0"#.to_owned(),
            r#"domicile_residency_fenced_total{namespace="n",store="s"} 1"#.to_owned(),
        ] {
            assert!(text.contains(&line), "{line} in\n{text}");
        }
        // After the violation is resolved, the series remain with the value 0.
        metrics.record_residence(
            "n",
            "s",
            Some(Residence {
                running: 0,
                kept: 0,
                since: None,
                ..outside()
            }),
        );
        let text = metrics.text(AT);
        assert!(
            text.contains(&format!("domicile_placement_drift_seconds{{{of}}} 0")),
            "{text}"
        );
        metrics.forget("n", "s");
        assert!(!metrics.text(AT).contains("store=\"s\""));
    }

    #[test]
    fn failures_in_a_row_are_counted_per_store() {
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
        let text = metrics.text(AT);
        assert!(
            text.contains("domicile_operator_passes_total{outcome=\"failed\"} 4"),
            "{text}"
        );
    }

    /// Returns the names of all metrics. Each family gets a sample first, because empty families
    /// are not encoded.
    fn names() -> Vec<String> {
        let metrics = Metrics::default();
        metrics.record_residence("n", "s", Some(outside()));
        metrics.count_stopped_and_erased("n", "s", 1, 1);
        metrics.count_failure("n", "s");
        let text = metrics.text(AT);
        let help = text.lines().filter_map(|l| l.strip_prefix("# HELP "));
        let names: Vec<String> = help
            .filter_map(|l| Some(l.split(' ').next()?.to_owned()))
            .collect();
        assert_eq!(names.len(), 7, "{names:?}");
        names
    }

    #[test]
    fn every_metric_is_documented() {
        let doc = include_str!("../../docs/metrics.md");
        for name in names() {
            assert!(doc.contains(&name), "{name} is missing in docs/metrics.md");
        }
    }

    /// An alert on a nonexistent metric would never fire.
    #[test]
    fn alerts_name_metrics_that_there_are() {
        let rules = include_str!("../../charts/domicile/templates/prometheusrule.yaml");
        let mut used = 0;
        for word in rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if word.starts_with("domicile_") && !word.starts_with("domicile_instance_") {
                used += 1;
                let name = word.strip_suffix("_total").unwrap_or(word);
                assert!(names().iter().any(|n| n == name), "{word}");
            }
        }
        assert!(used >= 5, "only {used}");
        let instances = include_str!("../../docs/metrics.md");
        for word in rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if word.starts_with("domicile_instance_") {
                let name = word.strip_suffix("_total").unwrap_or(word);
                assert!(instances.contains(name), "{word}");
            }
        }
    }
}
