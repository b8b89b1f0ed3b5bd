//! Prometheus metrics for backups and restore tests.
//!
//! The values are computed from the stores' statuses at scrape time, so they always agree with
//! `kubectl`. Only the leader exports them.

use std::fmt;
use std::sync::{Arc, OnceLock};

use domicile_api::PrivacyDataStore;
use domicile_rules::schedule::last_due;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::runtime::reflector::Store;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet};

use super::condition::restoring;
use crate::common::gauges::write_gauges;

/// A restore test is overdue if it has no result this long after its scheduled time.
const DRILL_LATE: SignedDuration = SignedDuration::from_hours(24);

/// The cache of all stores, which is set once this process becomes the leader.
pub type Shown = Arc<OnceLock<Store<PrivacyDataStore>>>;

/// The Prometheus collector for backup metrics.
#[derive(Clone, Default)]
pub struct BackupMetrics(pub Shown);

impl fmt::Debug for BackupMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupMetrics(..)")
    }
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StoreLabels {
    namespace: String,
    store: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct TroubleLabels {
    namespace: String,
    store: String,
    reason: String,
}

/// The metric values of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Line {
    of: StoreLabels,
    /// The reason why the backups are unhealthy, if they are.
    reason: Option<String>,
    /// Seconds since the last base backup completed.
    age: Option<i64>,
    /// `(failed, overdue)`, if restore tests are scheduled.
    drill: Option<(bool, bool)>,
}

fn line(store: &PrivacyDataStore, now: Timestamp) -> Option<Line> {
    let spec = store.spec.backup.as_ref()?;
    let known = store.status.as_ref().and_then(|s| s.backup.clone());
    let known = known.unwrap_or_default();
    let newest = known.backups.iter().map(|b| b.finished_at.0).max();
    let drill = spec.drill.as_ref().map(|drill| {
        let last = known.last_drill.as_ref();
        let failed = last.is_some_and(|last| !last.passed);
        // Before the first restore test, count from the earliest recovery target.
        let since = last
            .map(|last| last.finished_at.0)
            .or(known.earliest.map(|at| at.0));
        let then = now.checked_sub(DRILL_LATE).unwrap_or(now);
        let due = last_due(&drill.schedule, then).ok().flatten();
        (
            failed,
            due.zip(since).is_some_and(|(due, since)| due > since),
        )
    });
    Some(Line {
        of: StoreLabels {
            namespace: store.namespace().unwrap_or_default(),
            store: store.name_any(),
        },
        // While a restore is pending, the reason describes the restore. No backup is at risk yet.
        reason: known.reason.filter(|_| restoring(store).is_none()),
        age: newest.map(|at| now.duration_since(at).as_secs().max(0)),
        drill,
    })
}

impl Collector for BackupMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(stores) = self.0.get() else {
            return Ok(());
        };
        let now = Timestamp::now();
        let lines: Vec<Line> = stores.state().iter().filter_map(|s| line(s, now)).collect();
        encode(&lines, &mut encoder)
    }
}

fn encode(lines: &[Line], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let troubles = lines.iter().filter_map(|line| {
        let labels = TroubleLabels {
            namespace: line.of.namespace.clone(),
            store: line.of.store.clone(),
            reason: line.reason.clone()?,
        };
        Some((labels, 1))
    });
    let help = "1 while the store's backups are unhealthy; the reason label gives the cause, as in the store's BackedUp condition";
    write_gauges(encoder, "backup_trouble", help, troubles)?;
    let ages = lines
        .iter()
        .filter_map(|line| Some((line.of.clone(), line.age?)));
    let help = "Seconds since the last base backup completed";
    write_gauges(encoder, "backup_age_seconds", help, ages)?;
    let drills = || {
        lines
            .iter()
            .filter_map(|line| Some((line.of.clone(), line.drill?)))
    };
    let failed = drills().map(|(of, (failed, _))| (of, i64::from(failed)));
    write_gauges(
        encoder,
        "drill_failed",
        "1 if the last restore test failed",
        failed,
    )?;
    let overdue = drills().map(|(of, (_, overdue))| (of, i64::from(overdue)));
    let help = "1 if a restore test is overdue by more than a day";
    write_gauges(encoder, "drill_overdue", help, overdue)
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
                "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" },
                "backup": { "locationRef": { "name": "w" }, "drill": { "schedule": "0 5 * * 0" } },
            },
            "status": { "backup": status },
        }))
        .unwrap()
    }

    #[test]
    fn a_drill_is_overdue_a_day_after_it_was_due() {
        let drilled = |at: &str, passed: bool| json!({ "earliest": "2026-11-01T00:00:00Z", "lastDrill": { "finishedAt": at, "passed": passed } });
        let of = |status: &Value, now: &str| {
            line(&store(status), now.parse().unwrap())
                .unwrap()
                .drill
                .unwrap()
        };
        let last = drilled("2026-11-15T05:10:00Z", true);
        // The 22nd is a Sunday.
        assert_eq!(of(&last, "2026-11-23T04:00:00Z"), (false, false));
        assert_eq!(of(&last, "2026-11-23T06:00:00Z"), (false, true));
        assert_eq!(
            of(
                &drilled("2026-11-22T05:10:00Z", false),
                "2026-11-23T06:00:00Z"
            ),
            (true, false)
        );
        // The first backup completed after the scheduled time.
        let new = json!({ "earliest": "2026-11-22T06:00:00Z" });
        assert_eq!(of(&new, "2026-11-23T06:00:00Z"), (false, false));
    }

    #[test]
    fn a_restore_that_waits_is_no_lost_log() {
        let of = |change: fn(&mut PrivacyDataStore)| {
            let mut store = store(&json!({ "reason": "CredentialsMissing", "message": "m" }));
            change(&mut store);
            line(&store, Timestamp::now()).unwrap().reason
        };
        let restored = |store: &mut PrivacyDataStore| {
            let restore = json!({ "locationRef": { "name": "w" }, "store": "old" });
            store.spec.restore = serde_json::from_value(restore).unwrap();
        };
        assert_eq!(of(|_| {}).as_deref(), Some("CredentialsMissing"));
        assert_eq!(of(restored), None);
    }

    #[test]
    fn every_metric_is_documented_and_alerts_name_no_other() {
        let (reader, mut writer) = reflector::store();
        let status = json!({
            "reason": "LogGap", "earliest": "2026-11-01T00:00:00Z",
            "backups": [{ "id": "i", "finishedAt": "2026-11-01T00:00:00Z", "bytes": 1 }],
        });
        writer.apply_watcher_event(&Event::Apply(store(&status)));
        let shown = Shown::default();
        assert!(shown.set(reader).is_ok());
        let metrics =
            crate::metrics::Metrics::with([Box::new(BackupMetrics(shown)) as Box<dyn Collector>]);
        let text = metrics.text(Timestamp::now());
        let line = r#"domicile_backup_trouble{namespace="n",store="s",reason="LogGap"} 1"#;
        assert!(text.contains(line), "{text}");
        let names = text
            .lines()
            .filter_map(|l| l.strip_prefix("# HELP ")?.split(' ').next());
        let names: Vec<&str> = names
            .filter(|n| n.contains("backup") || n.contains("drill"))
            .collect();
        assert_eq!(names.len(), 4, "{names:?}");
        let doc = include_str!("../../../docs/metrics.md");
        assert!(names.iter().all(|name| doc.contains(name)), "{names:?}");
        let rules = include_str!("../../../charts/domicile/files/alerts/backups.yaml");
        let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let used: Vec<&str> = words.filter(|word| word.starts_with("domicile_")).collect();
        assert!(
            used.len() >= 4 && used.iter().all(|word| names.contains(word)),
            "{used:?}"
        );
    }
}
