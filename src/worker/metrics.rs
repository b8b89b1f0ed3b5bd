//! Defines the worker's metrics and encodes them as OpenMetrics text.
//!
//! Metric and label names must not change, because dashboards and alerts use them. Some differ from
//! the terms in the code:
//!
//! - `sink`: a target
//! - `task`: one batch of steps
//! - `propagation`: the time from accepting a request until its erasure is verified
//! - `resurrections`: erased data that was found again
//! - `residual_bound`: how long erased bytes can remain in files, replicas or snapshots
//!
//! No label identifies a data subject or a request. Label values are target names, target types,
//! the worker's region, [`FailureReason`] codes and outcomes.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use super::breaker::BreakerState;
use domicile_connectors::FailureReason;
use domicile_ledger::outbox::NoticeResult;
use domicile_requests::model::FinalOutcome;
use domicile_requests::notices::NoticeState;
use domicile_requests::workflow_file::Target;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct TaskLabels {
    sink: String,
    sink_kind: &'static str,
    region: String,
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StageLabels {
    sink_kind: &'static str,
    stage: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct SinkLabels {
    sink: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CompletionLabels {
    sink: String,
    outcome: &'static str,
    found: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CopyLabels {
    sink: String,
    copy_kind: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CallLabels {
    sink: String,
    call: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct NoticeLabels {
    outcome: &'static str,
}

type DurationFamily = Family<TaskLabels, Histogram, fn() -> Histogram>;

/// The worker's metrics registry.
pub struct Metrics {
    registry: Registry,
    batch_duration: DurationFamily,
    errors: Family<TaskLabels, Counter>,
    propagation: Family<StageLabels, Histogram, fn() -> Histogram>,
    steps_completed: Family<CompletionLabels, Counter>,
    probe_failures: Family<SinkLabels, Counter>,
    resurrections: Family<SinkLabels, Counter>,
    residue_bound: Family<CopyLabels, Gauge>,
    claims: Family<SinkLabels, Counter>,
    steps_claimed: Family<SinkLabels, Counter>,
    throttled: Family<SinkLabels, Counter<f64, AtomicU64>>,
    lease_losses: Family<SinkLabels, Counter>,
    outdated_results: Family<SinkLabels, Counter>,
    breaker_state: Family<SinkLabels, Gauge>,
    ledger_errors: Family<CallLabels, Counter>,
    notices: Family<NoticeLabels, Counter>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics(..)")
    }
}

/// Creates a histogram with buckets from 1 ms to about 30 s.
fn batch_duration_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 16))
}

/// Creates a histogram with buckets from 5 ms to about 22 days.
fn propagation_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.005, 3.0, 19))
}

impl Default for Metrics {
    fn default() -> Self {
        let mut metrics = Self {
            registry: Registry::default(),
            batch_duration: Family::new_with_constructor(batch_duration_histogram),
            errors: Family::default(),
            propagation: Family::new_with_constructor(propagation_histogram),
            steps_completed: Family::default(),
            probe_failures: Family::default(),
            resurrections: Family::default(),
            residue_bound: Family::default(),
            claims: Family::default(),
            steps_claimed: Family::default(),
            throttled: Family::default(),
            lease_losses: Family::default(),
            outdated_results: Family::default(),
            breaker_state: Family::default(),
            ledger_errors: Family::default(),
            notices: Family::default(),
        };
        let mut registry = Registry::with_prefix("rights");
        registry.register_with_unit(
            "sink_task",
            "Time to process one batch in a target, including erasure and verification",
            Unit::Seconds,
            metrics.batch_duration.clone(),
        );
        registry.register(
            "sink_errors",
            "Number of step failures in a target, by reason",
            metrics.errors.clone(),
        );
        registry.register_with_unit(
            "propagation",
            "Time from accepting a request until the data subject's data was verified as absent from the target",
            Unit::Seconds,
            metrics.propagation.clone(),
        );
        registry.register(
            "steps_ended",
            "Number of completed steps, by outcome and by whether the target had data on the data subject",
            metrics.steps_completed.clone(),
        );
        registry.register(
            "probe_failures",
            "Number of probes (read-backs after an erasure) that failed to determine whether the data is gone",
            metrics.probe_failures.clone(),
        );
        registry.register(
            "resurrections",
            "Number of times that erased data was found again in a target",
            metrics.resurrections.clone(),
        );
        registry.register_with_unit(
            "residual_bound",
            "Maximum time that erased bytes can remain in the target's own files, replicas or snapshots",
            Unit::Seconds,
            metrics.residue_bound.clone(),
        );
        registry.register(
            "claims",
            "Number of batches that the worker claimed from the ledger",
            metrics.claims.clone(),
        );
        registry.register(
            "steps_claimed",
            "Number of steps that the worker claimed from the ledger",
            metrics.steps_claimed.clone(),
        );
        registry.register_with_unit(
            "throttled",
            "Time for which erasures were paused because commits on the ledger's store were slow",
            Unit::Seconds,
            metrics.throttled.clone(),
        );
        registry.register(
            "lease_losses",
            "Number of batches that were aborted because their lease expired",
            metrics.lease_losses.clone(),
        );
        registry.register(
            "outdated_results",
            "Number of step results that the ledger discarded because another worker had taken over the step",
            metrics.outdated_results.clone(),
        );
        registry.register(
            "breaker_state",
            "State of the target's circuit breaker: 0 closed, 1 half-open, 2 open",
            metrics.breaker_state.clone(),
        );
        registry.register(
            "ledger_errors",
            "Number of failed calls to the ledger",
            metrics.ledger_errors.clone(),
        );
        registry.register(
            "notices",
            "Number of attempts to email a letter to a data subject, by outcome",
            metrics.notices.clone(),
        );
        // The series start at zero, so that alerts detect the first failure.
        metrics.count_notices(&[]);
        metrics.registry = registry;
        metrics
    }
}

impl Metrics {
    /// Returns a view that labels metrics with `target` and the worker's `region`.
    #[must_use]
    pub fn for_target<'a>(&'a self, target: &'a Target, region: &'a str) -> TargetMetrics<'a> {
        TargetMetrics {
            metrics: self,
            target,
            region,
        }
    }

    pub fn count_notices(&self, results: &[NoticeResult]) {
        for (state, outcome) in [
            (NoticeState::Accepted, "accepted"),
            (NoticeState::Failed, "failed"),
            (NoticeState::Queued, "retry"),
        ] {
            let count = results.iter().filter(|r| r.state == state).count();
            self.notices
                .get_or_create(&NoticeLabels { outcome })
                .inc_by(count as u64);
        }
    }

    /// Encodes all metrics as OpenMetrics text.
    #[must_use]
    pub fn render(&self) -> String {
        let mut out = String::new();
        // Writing to a String can't fail.
        let _ = encode(&mut out, &self.registry);
        out
    }
}

/// The metrics of one target.
#[derive(Clone, Copy, Debug)]
pub struct TargetMetrics<'a> {
    metrics: &'a Metrics,
    target: &'a Target,
    region: &'a str,
}

impl TargetMetrics<'_> {
    fn sink_labels(&self) -> SinkLabels {
        SinkLabels {
            sink: self.target.name.clone(),
        }
    }

    fn task_labels(&self, outcome: &'static str) -> TaskLabels {
        TaskLabels {
            sink: self.target.name.clone(),
            sink_kind: self.target.system.name(),
            region: self.region.to_owned(),
            outcome,
        }
    }

    /// Initializes the target's series when its loop starts. `residue` is how long erased bytes can
    /// remain in the target, if it declares that.
    pub fn init(&self, residue: Option<Duration>) {
        self.set_breaker_state(BreakerState::Closed);
        // Export these counters as 0 from the start, so that alerts detect their first increase.
        drop(
            self.metrics
                .probe_failures
                .get_or_create(&self.sink_labels()),
        );
        drop(
            self.metrics
                .resurrections
                .get_or_create(&self.sink_labels()),
        );
        drop(self.metrics.lease_losses.get_or_create(&self.sink_labels()));
        self.record_throttling(Duration::ZERO);
        if let Some(residue) = residue {
            let labels = CopyLabels {
                sink: self.target.name.clone(),
                copy_kind: "own",
            };
            let seconds = i64::try_from(residue.as_secs()).unwrap_or(i64::MAX);
            self.metrics
                .residue_bound
                .get_or_create(&labels)
                .set(seconds);
        }
    }

    /// Removes the target's gauges when its loop stops, so that stale values are not exported.
    pub fn remove_gauges(&self) {
        self.metrics.breaker_state.remove(&self.sink_labels());
        let labels = CopyLabels {
            sink: self.target.name.clone(),
            copy_kind: "own",
        };
        self.metrics.residue_bound.remove(&labels);
    }

    pub fn record_claim(&self, steps: usize) {
        self.metrics.claims.get_or_create(&self.sink_labels()).inc();
        let steps = u64::try_from(steps).unwrap_or(u64::MAX);
        self.metrics
            .steps_claimed
            .get_or_create(&self.sink_labels())
            .inc_by(steps);
    }

    pub fn record_throttling(&self, pause: Duration) {
        self.metrics
            .throttled
            .get_or_create(&self.sink_labels())
            .inc_by(pause.as_secs_f64());
    }

    /// Records the duration and the outcome of a batch.
    pub fn observe_batch(&self, duration: Duration, outcome: &'static str) {
        let labels = self.task_labels(outcome);
        self.metrics
            .batch_duration
            .get_or_create(&labels)
            .observe(duration.as_secs_f64());
    }

    pub fn record_step_failure(&self, reason: FailureReason) {
        let labels = self.task_labels(reason.as_str());
        self.metrics.errors.get_or_create(&labels).inc();
    }

    /// Records the time from accepting a request until its data was verified as absent.
    pub fn observe_propagation(&self, latency: Duration) {
        let labels = StageLabels {
            sink_kind: self.target.system.name(),
            stage: "logical",
        };
        self.metrics
            .propagation
            .get_or_create(&labels)
            .observe(latency.as_secs_f64());
    }

    /// Counts a completed step. `found` is whether the target had data on the subject, if that is
    /// known.
    pub fn record_step_completed(&self, outcome: &FinalOutcome, found: Option<bool>) {
        let labels = CompletionLabels {
            sink: self.target.name.clone(),
            outcome: match outcome {
                FinalOutcome::Absent => "absent",
                FinalOutcome::Bounded { .. } => "bounded",
                FinalOutcome::Excepted { .. } => "excepted",
                FinalOutcome::Retired => "retired",
                FinalOutcome::Exported => "exported",
                FinalOutcome::Applied => "applied",
                FinalOutcome::Attested => "attested",
            },
            found: match found {
                Some(true) => "true",
                Some(false) => "false",
                None => "unknown",
            },
        };
        self.metrics.steps_completed.get_or_create(&labels).inc();
    }

    /// Counts a probe that could not determine whether the data is gone.
    pub fn record_probe_failure(&self) {
        self.metrics
            .probe_failures
            .get_or_create(&self.sink_labels())
            .inc();
    }

    /// Counts erased data that was found again.
    pub fn record_resurrection(&self) {
        self.metrics
            .resurrections
            .get_or_create(&self.sink_labels())
            .inc();
    }

    /// Counts a batch that was aborted because its lease ended.
    pub fn record_lease_loss(&self) {
        self.metrics
            .lease_losses
            .get_or_create(&self.sink_labels())
            .inc();
    }

    /// Counts results that the ledger discarded because the lease was no longer held.
    pub fn record_outdated_results(&self, results: usize) {
        let results = u64::try_from(results).unwrap_or(u64::MAX);
        self.metrics
            .outdated_results
            .get_or_create(&self.sink_labels())
            .inc_by(results);
    }

    pub fn set_breaker_state(&self, state: BreakerState) {
        let value = match state {
            BreakerState::Closed => 0,
            BreakerState::HalfOpen => 1,
            BreakerState::Open { .. } => 2,
        };
        self.metrics
            .breaker_state
            .get_or_create(&self.sink_labels())
            .set(value);
    }

    /// Counts a failed call to the ledger (the database of privacy requests). `call` is a label
    /// value, which must not change. Among the values, `tell` reports a target's health, `hurry`
    /// reschedules failed steps, and `deliver` completes an export.
    pub fn record_ledger_error(&self, call: &'static str) {
        let labels = CallLabels {
            sink: self.target.name.clone(),
            call,
        };
        self.metrics.ledger_errors.get_or_create(&labels).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_requests::workflow_file::System;

    #[test]
    fn exports_series_that_alerts_and_dashboards_use() {
        let metrics = Metrics::default();
        let target = Target {
            name: "sessions".to_owned(),
            regions: vec!["eu".to_owned()],
            settle_seconds: 0,
            residue_days: Some(2),
            withhold: Vec::new(),
            disclose: Vec::new(),
            login: Default::default(),
            system: System::Redis {
                keys: Vec::new(),
                managed: false,
            },
        };
        let m = metrics.for_target(&target, "eu");
        m.init(Some(Duration::from_secs(172_800)));
        m.record_claim(3);
        m.observe_batch(Duration::from_millis(5), "answered");
        m.record_step_failure(FailureReason::Locked);
        m.observe_propagation(Duration::from_millis(20));
        m.record_step_completed(&FinalOutcome::Absent, Some(false));
        m.record_probe_failure();
        m.record_resurrection();
        m.record_lease_loss();
        m.record_outdated_results(2);
        m.set_breaker_state(BreakerState::HalfOpen);
        m.record_ledger_error("claim");
        let text = metrics.render();
        for line in [
            "rights_sink_task_seconds_count{sink=\"sessions\",sink_kind=\"Redis\",region=\"eu\",outcome=\"answered\"} 1",
            "rights_sink_errors_total{sink=\"sessions\",sink_kind=\"Redis\",region=\"eu\",outcome=\"locked\"} 1",
            "rights_propagation_seconds_count{sink_kind=\"Redis\",stage=\"logical\"} 1",
            "rights_steps_ended_total{sink=\"sessions\",outcome=\"absent\",found=\"false\"} 1",
            "rights_probe_failures_total{sink=\"sessions\"} 1",
            "rights_resurrections_total{sink=\"sessions\"} 1",
            "rights_residual_bound_seconds{sink=\"sessions\",copy_kind=\"own\"} 172800",
            "rights_claims_total{sink=\"sessions\"} 1",
            "rights_steps_claimed_total{sink=\"sessions\"} 3",
            "rights_lease_losses_total{sink=\"sessions\"} 1",
            "rights_outdated_results_total{sink=\"sessions\"} 2",
            "rights_breaker_state{sink=\"sessions\"} 1",
            "rights_ledger_errors_total{sink=\"sessions\",call=\"claim\"} 1",
        ] {
            assert!(text.lines().any(|l| l == line), "no line {line} in\n{text}");
        }
        m.remove_gauges();
        assert!(!metrics.render().contains("breaker_state{"));
    }
}
