//! The operator's Prometheus metrics for the backups and automated restore tests of each store. In
//! the metric names, `backup_trouble` means unhealthy backups, and `drill` means restore test.
//!
//! The values are computed from the stores' statuses at scrape time, so they always agree with
//! `kubectl`. Only the leader exports them.

use std::fmt;

use domicile_api::PrivacyDataStore;
use domicile_rules::schedule::last_due;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use crate::common::gauges::write_gauges;
use crate::common::metrics::{StoreLabels, store_labels};
use crate::common::references::SharedStoreCache;
use crate::store::backup_conditions::restore_conditions;

/// A restore test is overdue if it has no result this long after its scheduled time.
const RESTORE_TEST_OVERDUE_AFTER: SignedDuration = SignedDuration::from_hours(24);

/// The Prometheus collector for backup metrics.
#[derive(Clone, Default)]
pub struct BackupMetrics(pub SharedStoreCache);

impl fmt::Debug for BackupMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupMetrics(..)")
    }
}

/// The metric values of one store.
#[derive(Clone, Debug, PartialEq, Eq)]
struct BackupSample {
    labels: StoreLabels,
    /// The reason why the backups are unhealthy, if they are.
    reason: Option<String>,
    /// Seconds since the last base backup completed.
    age_seconds: Option<i64>,
    /// `(failed, overdue)`: whether the last restore test failed, and whether the next result is
    /// overdue. `None` if restore tests are not scheduled.
    restore_test: Option<(bool, bool)>,
}

/// Computes a store's metric values. Returns `None` if its backups are disabled.
fn sample_store(store: &PrivacyDataStore, now: Timestamp) -> Option<BackupSample> {
    let spec = store.spec.backup.as_ref()?;
    let status = store.status.as_ref().and_then(|s| s.backup.clone());
    let status = status.unwrap_or_default();
    let newest = status.backups.iter().map(|b| b.finished_at.0).max();
    let restore_test = spec.drill.as_ref().map(|restore_test| {
        let last = status.last_drill.as_ref();
        let failed = last.is_some_and(|last| !last.passed);
        // Before the first restore test, count from the earliest recovery target.
        let since = last
            .map(|last| last.finished_at.0)
            .or(status.earliest.map(|at| at.0));
        let cutoff = now.checked_sub(RESTORE_TEST_OVERDUE_AFTER).unwrap_or(now);
        let due = last_due(&restore_test.schedule, cutoff).ok().flatten();
        (
            failed,
            due.zip(since).is_some_and(|(due, since)| due > since),
        )
    });
    Some(BackupSample {
        labels: store_labels(&store.namespace().unwrap_or_default(), &store.name_any()),
        // While a restore is pending, the reason describes the restore. No backup is at risk yet.
        reason: status
            .reason
            .filter(|_| restore_conditions(store).is_none()),
        age_seconds: newest.map(|at| now.duration_since(at).as_secs().max(0)),
        restore_test,
    })
}

impl Collector for BackupMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(stores) = self.0.get() else {
            return Ok(());
        };
        let now = Timestamp::now();
        let samples: Vec<BackupSample> = stores
            .state()
            .iter()
            .filter_map(|s| sample_store(s, now))
            .collect();
        encode(&samples, &mut encoder)
    }
}

fn encode(samples: &[BackupSample], encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let unhealthy = samples
        .iter()
        .filter_map(|s| Some((s.labels.with_reason(s.reason.clone()?), 1)));
    let help = "1 while the store's backups are unhealthy; the reason label gives the cause, as in the store's BackedUp condition";
    write_gauges(encoder, "backup_trouble", help, unhealthy)?;
    let ages = samples
        .iter()
        .filter_map(|sample| Some((sample.labels.clone(), sample.age_seconds?)));
    let help = "Seconds since the last base backup completed";
    write_gauges(encoder, "backup_age_seconds", help, ages)?;
    let restore_tests = || {
        samples
            .iter()
            .filter_map(|sample| Some((sample.labels.clone(), sample.restore_test?)))
    };
    let failed =
        restore_tests().map(|(store_labels, (failed, _))| (store_labels, i64::from(failed)));
    write_gauges(
        encoder,
        "drill_failed",
        "1 if the last restore test failed",
        failed,
    )?;
    let overdue =
        restore_tests().map(|(store_labels, (_, overdue))| (store_labels, i64::from(overdue)));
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
    fn restore_test_is_overdue_a_day_after_its_schedule() {
        let tested = |at: &str, passed: bool| json!({ "earliest": "2026-11-01T00:00:00Z", "lastDrill": { "finishedAt": at, "passed": passed } });
        let failed_and_overdue = |status: &Value, now: &str| {
            sample_store(&store(status), now.parse().unwrap())
                .unwrap()
                .restore_test
                .unwrap()
        };
        let last = tested("2026-11-15T05:10:00Z", true);
        // The 22nd is a Sunday.
        assert_eq!(
            failed_and_overdue(&last, "2026-11-23T04:00:00Z"),
            (false, false)
        );
        assert_eq!(
            failed_and_overdue(&last, "2026-11-23T06:00:00Z"),
            (false, true)
        );
        assert_eq!(
            failed_and_overdue(
                &tested("2026-11-22T05:10:00Z", false),
                "2026-11-23T06:00:00Z"
            ),
            (true, false)
        );
        // The first backup completed after the scheduled time.
        let new = json!({ "earliest": "2026-11-22T06:00:00Z" });
        assert_eq!(
            failed_and_overdue(&new, "2026-11-23T06:00:00Z"),
            (false, false)
        );
    }

    #[test]
    fn pending_restore_is_not_reported_as_backup_failure() {
        let reason_after = |change: fn(&mut PrivacyDataStore)| {
            let mut store = store(&json!({ "reason": "CredentialsMissing", "message": "m" }));
            change(&mut store);
            sample_store(&store, Timestamp::now()).unwrap().reason
        };
        let restored = |store: &mut PrivacyDataStore| {
            let restore = json!({ "locationRef": { "name": "w" }, "store": "old" });
            store.spec.restore = serde_json::from_value(restore).unwrap();
        };
        assert_eq!(reason_after(|_| {}).as_deref(), Some("CredentialsMissing"));
        assert_eq!(reason_after(restored), None);
    }

    #[test]
    fn metrics_are_documented_and_alerts_use_only_known_metrics() {
        let (reader, mut writer) = reflector::store();
        let status = json!({
            "reason": "LogGap", "earliest": "2026-11-01T00:00:00Z",
            "backups": [{ "id": "i", "finishedAt": "2026-11-01T00:00:00Z", "bytes": 1 }],
        });
        writer.apply_watcher_event(&Event::Apply(store(&status)));
        let cache = SharedStoreCache::default();
        assert!(cache.set(reader).is_ok());
        let metrics =
            crate::common::metrics::Metrics::with_collectors([
                Box::new(BackupMetrics(cache)) as Box<dyn Collector>
            ]);
        let text = metrics.render(Timestamp::now());
        let expected = r#"domicile_backup_trouble{namespace="n",store="s",reason="LogGap"} 1"#;
        assert!(text.contains(expected), "{text}");
        let names = text
            .lines()
            .filter_map(|l| l.strip_prefix("# HELP ")?.split(' ').next());
        let names: Vec<&str> = names
            .filter(|n| n.contains("backup") || n.contains("drill"))
            .collect();
        assert_eq!(names.len(), 4, "{names:?}");
        let doc = include_str!("../../../docs/reference/metrics.md");
        assert!(names.iter().all(|name| doc.contains(name)), "{names:?}");
        let rules = include_str!("../../../charts/domicile/files/alerts/backups.yaml");
        let tokens = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let used: Vec<&str> = tokens
            .filter(|token| token.starts_with("domicile_"))
            .collect();
        assert!(
            used.len() >= 4 && used.iter().all(|token| names.contains(token)),
            "{used:?}"
        );
    }
}
