//! Defines the worker's metrics and encodes them as OpenMetrics text.
//!
//! No label identifies a data subject or a request. Label values are target names, target types,
//! the worker's region, [`FailureReason`] codes and outcomes.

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
use domicile_ledger::model::FinalOutcome;
use domicile_ledger::workflow_file::Target;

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
struct EndLabels {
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

type Seconds = Family<TaskLabels, Histogram, fn() -> Histogram>;

/// The worker's metrics registry.
pub struct Metrics {
    registry: Registry,
    task: Seconds,
    errors: Family<TaskLabels, Counter>,
    propagation: Family<StageLabels, Histogram, fn() -> Histogram>,
    ended: Family<EndLabels, Counter>,
    probe_failures: Family<SinkLabels, Counter>,
    resurrections: Family<SinkLabels, Counter>,
    residual: Family<CopyLabels, Gauge>,
    claims: Family<SinkLabels, Counter>,
    claimed: Family<SinkLabels, Counter>,
    lease_losses: Family<SinkLabels, Counter>,
    outdated: Family<SinkLabels, Counter>,
    breaker: Family<SinkLabels, Gauge>,
    ledger_errors: Family<CallLabels, Counter>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics(..)")
    }
}

/// Creates a histogram with buckets from 1 ms to about 30 s.
fn short() -> Histogram {
    Histogram::new(exponential_buckets(0.001, 2.0, 16))
}

/// Creates a histogram with buckets from 5 ms to about 22 days.
fn long() -> Histogram {
    Histogram::new(exponential_buckets(0.005, 3.0, 19))
}

impl Default for Metrics {
    fn default() -> Self {
        let mut m = Self {
            registry: Registry::default(),
            task: Family::new_with_constructor(short),
            errors: Family::default(),
            propagation: Family::new_with_constructor(long),
            ended: Family::default(),
            probe_failures: Family::default(),
            resurrections: Family::default(),
            residual: Family::default(),
            claims: Family::default(),
            claimed: Family::default(),
            lease_losses: Family::default(),
            outdated: Family::default(),
            breaker: Family::default(),
            ledger_errors: Family::default(),
        };
        let mut r = Registry::with_prefix("rights");
        r.register_with_unit(
            "sink_task",
            "Time to process one batch in a target, including erasure and verification",
            Unit::Seconds,
            m.task.clone(),
        );
        r.register(
            "sink_errors",
            "Number of step failures in a target, by reason",
            m.errors.clone(),
        );
        r.register_with_unit(
            "propagation",
            "Time from accepting a request until the data subject's data was verified as absent from the target",
            Unit::Seconds,
            m.propagation.clone(),
        );
        r.register(
            "steps_ended",
            "Number of completed steps, by outcome and by whether the target had data on the data subject",
            m.ended.clone(),
        );
        r.register(
            "probe_failures",
            "Number of probes (read-backs after an erasure) that failed to determine whether the data is gone",
            m.probe_failures.clone(),
        );
        r.register(
            "resurrections",
            "Number of times that erased data was found again in a target",
            m.resurrections.clone(),
        );
        r.register_with_unit(
            "residual_bound",
            "Maximum time that erased bytes can remain in the target's own files, replicas or snapshots",
            Unit::Seconds,
            m.residual.clone(),
        );
        r.register(
            "claims",
            "Number of batches that the worker claimed from the ledger",
            m.claims.clone(),
        );
        r.register(
            "steps_claimed",
            "Number of steps that the worker claimed from the ledger",
            m.claimed.clone(),
        );
        r.register(
            "lease_losses",
            "Number of batches that were aborted because their lease expired",
            m.lease_losses.clone(),
        );
        r.register(
            "outdated_results",
            "Number of step results that the ledger discarded because another worker had taken over the step",
            m.outdated.clone(),
        );
        r.register(
            "breaker_state",
            "State of the target's circuit breaker: 0 closed, 1 half-open, 2 open",
            m.breaker.clone(),
        );
        r.register(
            "ledger_errors",
            "Number of failed calls to the ledger",
            m.ledger_errors.clone(),
        );
        m.registry = r;
        m
    }
}

impl Metrics {
    /// Returns a view that labels metrics with `target` and the worker's `region`.
    #[must_use]
    pub fn of<'a>(&'a self, target: &'a Target, region: &'a str) -> OfTarget<'a> {
        OfTarget {
            all: self,
            target,
            region,
        }
    }

    /// Encodes all metrics as OpenMetrics text.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = String::new();
        // Writing to a String can't fail.
        let _ = encode(&mut out, &self.registry);
        out
    }
}

/// The metrics of one target.
#[derive(Clone, Copy, Debug)]
pub struct OfTarget<'a> {
    all: &'a Metrics,
    target: &'a Target,
    region: &'a str,
}

impl OfTarget<'_> {
    fn sink(&self) -> SinkLabels {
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

    /// Initializes the target's series when its loop starts.
    pub fn begin(&self, residue: Option<Duration>) {
        self.breaker(BreakerState::Closed);
        // Export these counters as 0 from the start, so that alerts detect their first increase.
        drop(self.all.probe_failures.get_or_create(&self.sink()));
        drop(self.all.resurrections.get_or_create(&self.sink()));
        drop(self.all.lease_losses.get_or_create(&self.sink()));
        if let Some(residue) = residue {
            let labels = CopyLabels {
                sink: self.target.name.clone(),
                copy_kind: "own",
            };
            let seconds = i64::try_from(residue.as_secs()).unwrap_or(i64::MAX);
            self.all.residual.get_or_create(&labels).set(seconds);
        }
    }

    /// Removes the target's gauges when its loop stops, so that stale values are not exported.
    pub fn end(&self) {
        self.all.breaker.remove(&self.sink());
        let labels = CopyLabels {
            sink: self.target.name.clone(),
            copy_kind: "own",
        };
        self.all.residual.remove(&labels);
    }

    pub fn claimed(&self, steps: usize) {
        self.all.claims.get_or_create(&self.sink()).inc();
        let steps = u64::try_from(steps).unwrap_or(u64::MAX);
        self.all.claimed.get_or_create(&self.sink()).inc_by(steps);
    }

    /// Records the duration and the outcome of a batch.
    pub fn task(&self, took: Duration, outcome: &'static str) {
        let labels = self.task_labels(outcome);
        self.all
            .task
            .get_or_create(&labels)
            .observe(took.as_secs_f64());
    }

    pub fn error(&self, reason: FailureReason) {
        let labels = self.task_labels(reason.as_str());
        self.all.errors.get_or_create(&labels).inc();
    }

    /// Records the time from accepting a request until its data was verified as absent.
    pub fn absent_after(&self, time: Duration) {
        let labels = StageLabels {
            sink_kind: self.target.system.name(),
            stage: "logical",
        };
        self.all
            .propagation
            .get_or_create(&labels)
            .observe(time.as_secs_f64());
    }

    /// Counts a completed step. `found` is whether the target had data on the subject, if that is
    /// known.
    pub fn ended(&self, outcome: &FinalOutcome, found: Option<bool>) {
        let labels = EndLabels {
            sink: self.target.name.clone(),
            outcome: match outcome {
                FinalOutcome::Absent => "absent",
                FinalOutcome::Bounded { .. } => "bounded",
                FinalOutcome::Excepted { .. } => "excepted",
                FinalOutcome::Retired => "retired",
                FinalOutcome::Exported => "exported",
            },
            found: match found {
                Some(true) => "true",
                Some(false) => "false",
                None => "unknown",
            },
        };
        self.all.ended.get_or_create(&labels).inc();
    }

    /// Counts a probe that could not determine whether the data is gone.
    pub fn probe_failed(&self) {
        self.all.probe_failures.get_or_create(&self.sink()).inc();
    }

    /// Counts erased data that was found again.
    pub fn resurrected(&self) {
        self.all.resurrections.get_or_create(&self.sink()).inc();
    }

    /// Counts a batch that was aborted because its lease ended.
    pub fn lease_lost(&self) {
        self.all.lease_losses.get_or_create(&self.sink()).inc();
    }

    /// Counts results that the ledger discarded because the lease was no longer held.
    pub fn outdated(&self, results: usize) {
        let results = u64::try_from(results).unwrap_or(u64::MAX);
        self.all
            .outdated
            .get_or_create(&self.sink())
            .inc_by(results);
    }

    pub fn breaker(&self, state: BreakerState) {
        let value = match state {
            BreakerState::Closed => 0,
            BreakerState::HalfOpen => 1,
            BreakerState::Open { .. } => 2,
        };
        self.all.breaker.get_or_create(&self.sink()).set(value);
    }

    pub fn ledger_error(&self, call: &'static str) {
        let labels = CallLabels {
            sink: self.target.name.clone(),
            call,
        };
        self.all.ledger_errors.get_or_create(&labels).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_ledger::workflow_file::System;

    #[test]
    fn the_names_that_alerts_and_dashboards_use() {
        let metrics = Metrics::default();
        let target = Target {
            name: "sessions".to_owned(),
            regions: vec!["eu".to_owned()],
            settle_seconds: 0,
            residue_days: Some(2),
            withhold: Vec::new(),
            system: System::Redis { keys: Vec::new() },
        };
        let m = metrics.of(&target, "eu");
        m.begin(Some(Duration::from_secs(172_800)));
        m.claimed(3);
        m.task(Duration::from_millis(5), "answered");
        m.error(FailureReason::Locked);
        m.absent_after(Duration::from_millis(20));
        m.ended(&FinalOutcome::Absent, Some(false));
        m.probe_failed();
        m.resurrected();
        m.lease_lost();
        m.outdated(2);
        m.breaker(BreakerState::HalfOpen);
        m.ledger_error("claim");
        let text = metrics.text();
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
        m.end();
        assert!(!metrics.text().contains("breaker_state{"));
    }
}
