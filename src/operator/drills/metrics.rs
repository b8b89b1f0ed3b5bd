//! The operator's Prometheus metrics for failover drills: whether a drill is running or overdue,
//! and the age and verdict of its latest run.
//!
//! The values are computed from the drills' statuses at scrape time, so they always agree with
//! `kubectl`. Only the leader exports them.

use std::fmt;
use std::sync::{Arc, OnceLock};

use domicile_api::FailoverDrill;
use domicile_api::failover_drill::DrillPhase;
use domicile_rules::drill::next_due;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::core::DeserializeGuard;
use kube::runtime::reflector::Store;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet};

use super::status::verdict_reason;
use crate::common::gauges::write_gauges;

/// A drill is overdue if no run has passed or failed this long after its scheduled time.
const OVERDUE_AFTER: SignedDuration = SignedDuration::from_hours(24);
/// A start window so long that a missed run always stays due.
const UNLIMITED_START_WINDOW: SignedDuration = SignedDuration::from_hours(24 * 366 * 10);

/// The cache of all drills, which is set once this process becomes the leader.
pub type SharedDrillCache = Arc<OnceLock<Store<DeserializeGuard<FailoverDrill>>>>;

/// The Prometheus collector for drill metrics.
#[derive(Clone, Default)]
pub struct DrillMetrics(pub SharedDrillCache);

impl fmt::Debug for DrillMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DrillMetrics(..)")
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct DrillLabels {
    namespace: String,
    store: String,
    drill: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct VerdictLabels {
    namespace: String,
    store: String,
    drill: String,
    verdict: &'static str,
}

/// The metric values of one drill.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DrillSample {
    labels: DrillLabels,
    /// Whether a run is in progress, including its preparation and cleanup.
    running: bool,
    verdict: Option<&'static str>,
    /// Seconds since the latest run of the failover drill ended.
    age_seconds: Option<i64>,
    /// `None` if the drill has no schedule or is suspended.
    overdue: Option<bool>,
}

fn sample_drill(drill: &FailoverDrill, now: Timestamp) -> DrillSample {
    let status = drill.status.clone().unwrap_or_default();
    let idle_phases = [None, Some(DrillPhase::Waiting), Some(DrillPhase::Ended)];
    DrillSample {
        labels: DrillLabels {
            namespace: drill.namespace().unwrap_or_default(),
            store: drill.spec.store_ref.name.clone(),
            drill: drill.name_any(),
        },
        running: !idle_phases.contains(&status.phase),
        verdict: status.verdict.map(verdict_reason),
        age_seconds: status
            .ended_at
            .map(|at| now.duration_since(at.0).as_secs().max(0)),
        overdue: is_overdue(drill, now),
    }
}

/// Returns whether a run was due a day ago and none has passed or failed since. Returns `None` if
/// the drill has no schedule or is suspended.
fn is_overdue(drill: &FailoverDrill, now: Timestamp) -> Option<bool> {
    let schedule = drill
        .spec
        .schedule
        .as_ref()
        .filter(|_| !drill.spec.suspend)?;
    let last_conclusive = drill.status.as_ref().and_then(|s| s.proved_at.as_ref());
    let since = match last_conclusive {
        Some(at) => at.0,
        None => drill.metadata.creation_timestamp.as_ref()?.0,
    };
    let cutoff = now.checked_sub(OVERDUE_AFTER).unwrap_or(now);
    Some(
        match next_due(
            schedule,
            &drill.spec.except,
            since,
            UNLIMITED_START_WINDOW,
            cutoff,
        ) {
            Ok(due) => due <= cutoff,
            // An invalid schedule never starts a run. The drill's status reports the error.
            Err(_) => since <= cutoff,
        },
    )
}

impl Collector for DrillMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(drills) = self.0.get() else {
            return Ok(());
        };
        let now = Timestamp::now();
        let drills = drills.state();
        let valid = drills.iter().filter_map(|d| d.0.as_ref().ok());
        let samples: Vec<DrillSample> = valid.map(|d| sample_drill(d, now)).collect();
        encode(&samples, &mut encoder)
    }
}

fn encode(samples: &[DrillSample], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let running = samples
        .iter()
        .map(|l| (l.labels.clone(), i64::from(l.running)));
    let help = "1 while a failover drill is running, including its preparation and cleanup";
    write_gauges(encoder, "failover_drill_running", help, running)?;
    let verdicts = samples.iter().filter_map(|sample| {
        let drill_labels = sample.labels.clone();
        let labels = VerdictLabels {
            namespace: drill_labels.namespace,
            store: drill_labels.store,
            drill: drill_labels.drill,
            verdict: sample.verdict?,
        };
        Some((labels, 1))
    });
    let help = "Verdict of the latest run of the failover drill, in the verdict label; the value is always 1";
    write_gauges(encoder, "failover_drill_verdict", help, verdicts)?;
    let ages = samples
        .iter()
        .filter_map(|l| Some((l.labels.clone(), l.age_seconds?)));
    let help = "Seconds since the latest run of the failover drill ended";
    write_gauges(encoder, "failover_drill_age_seconds", help, ages)?;
    let overdue = samples
        .iter()
        .filter_map(|l| Some((l.labels.clone(), i64::from(l.overdue?))));
    let help = "1 if a scheduled drill is at least 24 hours overdue. Only a run with the verdict Passed or Failed counts as done";
    write_gauges(encoder, "failover_drill_overdue", help, overdue)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::runtime::reflector;
    use kube::runtime::watcher::Event;
    use serde_json::{Value, json};

    fn drill(spec: &Value, status: &Value) -> FailoverDrill {
        let mut drill = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
            "metadata": { "name": "monthly", "namespace": "n", "creationTimestamp": "2026-10-15T00:00:00Z" },
            "spec": { "storeRef": { "name": "s" } }, "status": status,
        });
        json_patch::merge(&mut drill["spec"], spec);
        serde_json::from_value(drill).unwrap()
    }

    fn monthly(status: &Value, now: &str) -> Option<bool> {
        let spec = json!({ "schedule": "0 3 1 * *" });
        sample_drill(&drill(&spec, status), now.parse().unwrap()).overdue
    }

    #[test]
    fn overdue_a_day_after_schedule_until_conclusive_run() {
        let never = json!({});
        assert_eq!(monthly(&never, "2026-10-31T00:00:00Z"), Some(false));
        assert_eq!(monthly(&never, "2026-11-02T02:00:00Z"), Some(false));
        assert_eq!(monthly(&never, "2026-11-02T04:00:00Z"), Some(true));
        let conclusive = json!({ "verdict": "Failed", "provedAt": "2026-11-01T03:10:00.000000Z" });
        assert_eq!(monthly(&conclusive, "2026-11-30T00:00:00Z"), Some(false));
        assert_eq!(monthly(&conclusive, "2026-12-02T04:00:00Z"), Some(true));
        // The December run was skipped, so it does not count.
        let skipped = json!({
            "verdict": "Skipped", "provedAt": "2026-11-01T03:10:00.000000Z", "endedAt": "2026-12-01T03:15:00.000000Z",
        });
        assert_eq!(monthly(&skipped, "2026-12-01T04:00:00Z"), Some(false));
        assert_eq!(monthly(&skipped, "2026-12-20T00:00:00Z"), Some(true));
    }

    #[test]
    fn suspended_or_unscheduled_drill_is_never_overdue() {
        let now = "2027-11-02T04:00:00Z".parse().unwrap();
        let suspended = json!({ "schedule": "0 3 1 * *", "suspend": true });
        for spec in [json!({}), suspended] {
            assert_eq!(
                sample_drill(&drill(&spec, &json!({})), now).overdue,
                None,
                "{spec}"
            );
        }
    }

    #[test]
    fn running_gauge_covers_preparation_through_cleanup() {
        let running = |phase: &str| {
            let drill = drill(&json!({}), &json!({ "phase": phase }));
            sample_drill(&drill, Timestamp::UNIX_EPOCH).running
        };
        let phases = [
            "Waiting",
            "Preparing",
            "Loading",
            "Broken",
            "Checking",
            "Removing",
            "Ended",
        ];
        assert_eq!(
            phases.map(running),
            [false, true, true, true, true, true, false]
        );
    }

    #[test]
    fn metrics_are_documented_and_alerts_use_only_known_metrics() {
        let (reader, mut writer) = reflector::store();
        let status = json!({ "phase": "Ended", "verdict": "Stopped", "endedAt": "2026-11-01T03:10:00.000000Z" });
        let drill = drill(&json!({ "schedule": "0 3 1 * *" }), &status);
        writer.apply_watcher_event(&Event::Apply(DeserializeGuard(Ok(drill))));
        let cache = SharedDrillCache::default();
        assert!(cache.set(reader).is_ok());
        let metrics =
            crate::common::metrics::Metrics::with_collectors([
                Box::new(DrillMetrics(cache)) as Box<dyn Collector>
            ]);
        let text = metrics.render(Timestamp::now());
        let expected = r#"domicile_failover_drill_verdict{namespace="n",store="s",drill="monthly",verdict="Stopped"} 1"#;
        assert!(text.contains(expected), "{text}");
        let names = text
            .lines()
            .filter_map(|l| l.strip_prefix("# HELP ")?.split(' ').next());
        let names: Vec<&str> = names.filter(|n| n.contains("failover_drill")).collect();
        assert_eq!(names.len(), 4, "{names:?}");
        let doc = include_str!("../../../docs/reference/metrics.md");
        assert!(names.iter().all(|name| doc.contains(name)), "{names:?}");
        let rules = include_str!("../../../charts/domicile/files/alerts/drills.yaml");
        let tokens = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let used: Vec<&str> = tokens
            .filter(|token| token.starts_with("domicile_"))
            .collect();
        assert!(
            used.len() == 2 && used.iter().all(|token| names.contains(token)),
            "{used:?}"
        );
    }
}
