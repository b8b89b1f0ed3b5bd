//! The Prometheus metrics that the instance manager exports for its PostgreSQL instance, in
//! OpenMetrics text format. Metric names must not change, because dashboards and alerts use them.
//! Their help texts give the meaning.
//!
//! `usage` defines the metrics of PostgreSQL's resource usage. Label values never come from
//! user-defined objects. They are limited to instance and replication slot names, roles, failover
//! milestones and job types.

mod usage;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

use self::usage::UsageMetrics;
use crate::archiving::control::ArchiverStatus;
use crate::postgres::usage::ResourceUsage;
use domicile_api::instance_status::Status;
use domicile_api::privacy_data_store::InstanceRole;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StandbyLabels {
    standby: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RoleLabels {
    role: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct MilestoneLabels {
    milestone: &'static str,
}

/// The label `work` is the type of a job on the data directory, such as `initdb` or `clone`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct WorkLabels {
    work: &'static str,
}

type FloatGauge = Gauge<f64, AtomicU64>;

/// The metrics registry of an instance.
pub struct Metrics {
    registry: Registry,
    role: Family<RoleLabels, Gauge>,
    ready: Gauge,
    durable: Gauge,
    term: Gauge,
    lag_bytes: Family<StandbyLabels, Gauge>,
    lag_seconds: Family<StandbyLabels, FloatGauge>,
    replay_lag_bytes: Gauge,
    acks_needed: Gauge,
    acks_present: Gauge,
    promotions: Counter,
    milestones: Family<MilestoneLabels, FloatGauge>,
    starts: Counter,
    crashes: Counter,
    client_errors: Counter,
    canceled_commits: Counter,
    unauthorized_clients_terminated: Counter,
    job_seconds: Family<WorkLabels, FloatGauge>,
    free_bytes: Gauge,
    volume_full: Gauge,
    size_bytes: Gauge,
    archive_sent: Counter,
    /// The byte count that the current WAL archiver last reported.
    last_archive_sent: AtomicU64,
    archive_lag_bytes: Gauge,
    archive_failing: Gauge,
    parameters_not_applied: Gauge,
    usage: UsageMetrics,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics(..)")
    }
}

impl Default for Metrics {
    fn default() -> Self {
        let mut r = Registry::with_prefix("domicile_instance");
        let m = Self {
            role: Family::default(),
            ready: Gauge::default(),
            durable: Gauge::default(),
            term: Gauge::default(),
            lag_bytes: Family::default(),
            lag_seconds: Family::default(),
            replay_lag_bytes: Gauge::default(),
            acks_needed: Gauge::default(),
            acks_present: Gauge::default(),
            promotions: Counter::default(),
            milestones: Family::default(),
            starts: Counter::default(),
            crashes: Counter::default(),
            client_errors: Counter::default(),
            canceled_commits: Counter::default(),
            unauthorized_clients_terminated: Counter::default(),
            job_seconds: Family::default(),
            free_bytes: Gauge::default(),
            volume_full: Gauge::default(),
            size_bytes: Gauge::default(),
            archive_sent: Counter::default(),
            last_archive_sent: AtomicU64::default(),
            archive_lag_bytes: Gauge::default(),
            archive_failing: Gauge::default(),
            parameters_not_applied: Gauge::default(),
            usage: UsageMetrics::default(),
            registry: Registry::default(),
        };
        r.register(
            "role",
            "1 for the current role of the instance, 0 for the other roles",
            m.role.clone(),
        );
        r.register("ready", "1 if the instance is ready", m.ready.clone());
        r.register(
            "durable",
            "1 if synchronous replication is in effect and enough standbys are streaming (primary only)",
            m.durable.clone(),
        );
        r.register(
            "term",
            "Current election term of the store, as known to this instance",
            m.term.clone(),
        );
        r.register_with_unit(
            "standby_lag",
            "WAL that a standby has not flushed yet (primary only)",
            Unit::Bytes,
            m.lag_bytes.clone(),
        );
        r.register_with_unit(
            "standby_lag",
            "Last measured flush lag of a standby (primary only)",
            Unit::Seconds,
            m.lag_seconds.clone(),
        );
        r.register_with_unit(
            "replay_lag",
            "WAL received but not yet replayed (standby only)",
            Unit::Bytes,
            m.replay_lag_bytes.clone(),
        );
        r.register(
            "sync_acks_needed",
            "Standby acknowledgments that each commit requires (primary only)",
            m.acks_needed.clone(),
        );
        r.register(
            "sync_acks_present",
            "Synchronous standbys that are currently streaming (primary only)",
            m.acks_present.clone(),
        );
        r.register(
            "promotions",
            "Elections that this instance won",
            m.promotions.clone(),
        );
        r.register_with_unit(
            "failover_duration",
            "Time from failure detection to each stage of a failover, for the last failover that promoted this instance",
            Unit::Seconds,
            m.milestones.clone(),
        );
        r.register("postgres_starts", "PostgreSQL starts", m.starts.clone());
        r.register(
            "postgres_crashes",
            "Unexpected PostgreSQL exits",
            m.crashes.clone(),
        );
        r.register(
            "strangers_cut",
            "Connections of unauthorized replication clients that were terminated",
            m.unauthorized_clients_terminated.clone(),
        );
        r.register(
            "client_errors",
            "Warnings and errors that PostgreSQL logged for client statements and connections",
            m.client_errors.clone(),
        );
        r.register(
            "canceled_commits",
            "Commits that were canceled while they waited for synchronous replication",
            m.canceled_commits.clone(),
        );
        r.register_with_unit(
            "work_duration",
            "Duration of the last data directory job of each type, such as initdb, clone or rewind",
            Unit::Seconds,
            m.job_seconds.clone(),
        );
        r.register_with_unit(
            "volume_free",
            "Free space on the volume",
            Unit::Bytes,
            m.free_bytes.clone(),
        );
        r.register(
            "volume_full",
            "1 while the volume is full",
            m.volume_full.clone(),
        );
        r.register_with_unit(
            "volume_size",
            "Size of the volume",
            Unit::Bytes,
            m.size_bytes.clone(),
        );
        r.register_with_unit(
            "archive_sent",
            "WAL archived to the backup bucket, before compression (primary only)",
            Unit::Bytes,
            m.archive_sent.clone(),
        );
        r.register_with_unit(
            "archive_behind",
            "WAL not yet archived to the backup bucket (primary only)",
            Unit::Bytes,
            m.archive_lag_bytes.clone(),
        );
        r.register(
            "archive_fails",
            "1 if WAL archiving is failing",
            m.archive_failing.clone(),
        );
        r.register(
            "parameters_not_in_force",
            "PostgreSQL parameters that are pending a restart or could not be applied",
            m.parameters_not_applied.clone(),
        );
        r.register_collector(Box::new(m.usage.clone()));
        Self { registry: r, ..m }
    }
}

fn saturating_i64(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

impl Metrics {
    /// Updates the role, readiness and replication metrics from the instance's status.
    /// `acks_present` is the number of synchronous standbys that are streaming.
    pub fn record_status(&self, status: &Status, acks_present: usize) {
        for (role, name) in [
            (InstanceRole::Starting, "Starting"),
            (InstanceRole::Primary, "Primary"),
            (InstanceRole::Standby, "Standby"),
            (InstanceRole::Failed, "Failed"),
        ] {
            let is_current = i64::from(status.role == role);
            self.role
                .get_or_create(&RoleLabels { role: name })
                .set(is_current);
        }
        self.ready.set(i64::from(status.ready));
        self.durable.set(i64::from(status.durable));
        self.term.set(status.term.unwrap_or(0));
        let needed = status.synchronous.as_ref().map_or(0, |s| s.acks);
        self.acks_needed.set(saturating_i64(needed as u64));
        self.acks_present.set(saturating_i64(acks_present as u64));
        self.lag_bytes.clear();
        self.lag_seconds.clear();
        for r in &status.replication {
            let label = StandbyLabels {
                standby: r.name.clone(),
            };
            self.lag_bytes.get_or_create(&label).set(r.lag_bytes);
            if let Some(seconds) = r.lag_seconds {
                self.lag_seconds.get_or_create(&label).set(seconds);
            }
        }
        let replay = status.receiver.as_ref().and_then(|r| r.replay_lag_bytes);
        self.replay_lag_bytes.set(replay.unwrap_or(0));
    }

    /// Records the promotion of this instance and the duration of each failover stage.
    pub fn record_promotion(&self, failover: &super::agent::FailoverMilestones) {
        self.promotions.inc();
        // Clear first, so that a milestone that this failover lacks does not keep the value of an
        // earlier one.
        self.milestones.clear();
        let Some(detected_at) = failover.detected_at else {
            return;
        };
        for (milestone, at) in [
            ("fenced", failover.fenced_at),
            ("elected", failover.elected_at),
            ("promoted", failover.promoted_at),
        ] {
            if let Some(at) = at {
                self.milestones
                    .get_or_create(&MilestoneLabels { milestone })
                    .set(at.duration_since(detected_at).as_secs_f64());
            }
        }
    }

    /// Records the time from failure detection until clients were routed to this instance.
    pub fn record_routed(&self, seconds: f64) {
        let milestone = "routed";
        self.milestones
            .get_or_create(&MilestoneLabels { milestone })
            .set(seconds);
    }

    pub fn record_postgres_start(&self) {
        self.starts.inc();
    }

    pub fn record_postgres_crash(&self) {
        self.crashes.inc();
    }

    /// Counts a terminated connection of an unauthorized replication client.
    pub fn record_unauthorized_client(&self) {
        self.unauthorized_clients_terminated.inc();
    }

    /// Advances the client error counter to the running total `errors`.
    pub fn record_client_errors(&self, errors: u64) {
        self.client_errors
            .inc_by(errors.saturating_sub(self.client_errors.get()));
    }

    /// Advances the counter of canceled commits to the running total `commits`.
    pub fn record_canceled_commits(&self, commits: u64) {
        self.canceled_commits
            .inc_by(commits.saturating_sub(self.canceled_commits.get()));
    }

    pub fn record_job_duration(&self, job_type: &'static str, duration: Duration) {
        self.job_seconds
            .get_or_create(&WorkLabels { work: job_type })
            .set(duration.as_secs_f64());
    }

    pub fn record_archiving(&self, state: &ArchiverStatus) {
        let previous = self.last_archive_sent.swap(state.sent, Ordering::Relaxed);
        // An archiver that restarts after a failure counts from zero.
        let delta = state.sent.checked_sub(previous).unwrap_or(state.sent);
        self.archive_sent.inc_by(delta);
        self.archive_lag_bytes.set(saturating_i64(state.behind));
        self.archive_failing.set(i64::from(state.error.is_some()));
    }

    /// Updates PostgreSQL's resource usage (`None` while it does not respond) and the number of
    /// parameters that are not applied.
    pub fn record_usage(&self, usage: Option<&ResourceUsage>, parameters_not_applied: usize) {
        self.usage.set_usage(usage);
        self.parameters_not_applied
            .set(saturating_i64(parameters_not_applied as u64));
    }

    /// Sets the certificate's expiry time, in seconds since the Unix epoch.
    pub fn set_certificate_expiry(&self, expiry: Option<i64>) {
        self.usage.set_certificate_expiry(expiry);
    }

    /// Sets the free and total size of the volume, in bytes.
    pub fn set_volume_space(&self, free: u64, size: u64) {
        self.free_bytes.set(saturating_i64(free));
        self.size_bytes.set(saturating_i64(size));
    }

    pub fn set_volume_full(&self, is_full: bool) {
        self.volume_full.set(i64::from(is_full));
    }

    /// Renders all metrics in OpenMetrics text format.
    #[must_use]
    pub fn render(&self) -> String {
        let mut out = String::new();
        // Writing to a String can't fail.
        let _ = encode(&mut out, &self.registry);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::usage::RetainedWal;
    use domicile_api::instance_status::Replica;

    #[test]
    fn renders_status_and_counter_metrics() {
        let metrics = Metrics::default();
        let status = Status {
            role: InstanceRole::Primary,
            replication: vec![Replica {
                name: "s-2".into(),
                lag_bytes: 7,
                lag_seconds: Some(0.5),
                ..Replica::default()
            }],
            ..Status::default()
        };
        metrics.record_status(&status, 1);
        metrics.record_client_errors(3);
        metrics.record_client_errors(3);
        for sent in [5, 7, 1, 2] {
            metrics.record_archiving(&ArchiverStatus {
                sent,
                ..ArchiverStatus::default()
            });
        }
        let text = metrics.render();
        for line in [
            "domicile_instance_archive_sent_bytes_total 9",
            "domicile_instance_role{role=\"Primary\"} 1",
            "domicile_instance_role{role=\"Standby\"} 0",
            "domicile_instance_standby_lag_bytes{standby=\"s-2\"} 7",
            "domicile_instance_standby_lag_seconds{standby=\"s-2\"} 0.5",
            "domicile_instance_client_errors_total 3",
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        // The series of a removed standby disappear.
        metrics.record_status(&Status::default(), 0);
        assert!(!metrics.render().contains("s-2"));
    }

    fn sample_usage() -> ResourceUsage {
        ResourceUsage {
            connections: 7,
            oldest_transaction_seconds: 1.5,
            xid_age: Some(9),
            deadlocks: 2,
            slots: RetainedWal {
                bytes: [("s_2".to_owned(), 5)].into(),
                inactive: 1,
            },
            ..ResourceUsage::default()
        }
    }

    #[test]
    fn omits_usage_metrics_while_server_is_unresponsive() {
        let metrics = Metrics::default();
        metrics.record_usage(Some(&sample_usage()), 0);
        let text = metrics.render();
        for line in [
            "domicile_instance_connections_used 7",
            "domicile_instance_oldest_transaction_seconds 1.5",
            "domicile_instance_transaction_number_age 9",
            "domicile_instance_deadlocks_total 2",
            "domicile_instance_slot_held_bytes{slot=\"s_2\"} 5",
            "domicile_instance_unread_slots 1",
        ] {
            assert!(text.contains(&format!("\n{line}\n")), "{line} in\n{text}");
        }
        metrics.record_usage(None, 3);
        let text = metrics.render();
        for absent in ["connections", "oldest", "transaction", "deadlocks", "slot"] {
            let absent = format!("domicile_instance_{absent}");
            assert!(!text.contains(&absent), "{absent} in\n{text}");
        }
        assert!(text.contains("domicile_instance_parameters_not_in_force 3"));
    }

    /// Returns the names of all metrics, without the `_total` suffix of counters.
    fn metric_names() -> Vec<String> {
        let metrics = Metrics::default();
        metrics.record_usage(Some(&sample_usage()), 0);
        metrics.set_certificate_expiry(Some(1_800_000_000));
        let status = Status {
            replication: vec![Replica {
                lag_seconds: Some(0.5),
                ..Replica::default()
            }],
            ..Status::default()
        };
        metrics.record_status(&status, 0);
        let text = metrics.render();
        let lines = text.lines().filter_map(|l| l.strip_prefix("# HELP "));
        let names = lines.filter_map(|l| l.split(' ').next());
        names.map(str::to_owned).collect()
    }

    #[test]
    fn every_metric_is_documented() {
        let doc = include_str!("../../docs/reference/metrics.md");
        for name in metric_names() {
            assert!(
                doc.contains(&name),
                "{name} is missing in docs/reference/metrics.md"
            );
        }
    }

    /// An alert or dashboard panel on a nonexistent metric would silently show nothing.
    #[test]
    fn alerts_and_dashboards_use_existing_metrics() {
        let names = metric_names();
        let alerts = include_str!("../../charts/domicile/files/alerts/stores.yaml");
        let dashboard = include_str!("../../charts/domicile/files/dashboards/stores.json");
        for text in [alerts, dashboard] {
            let tokens = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let used = tokens.filter(|w| w.starts_with("domicile_instance_"));
            let used: Vec<&str> = used
                .map(|w| w.strip_suffix("_total").unwrap_or(w))
                .collect();
            assert!(used.len() >= 8, "{used:?}");
            for name in used {
                assert!(names.iter().any(|n| n == name), "{name}");
            }
        }
    }
}
