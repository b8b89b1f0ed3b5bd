//! Defines the gateway's Prometheus metrics and encodes them as OpenMetrics text. They cover HTTP
//! traffic, submissions, and the backlog in the ledger database. The backlog is counted in privacy
//! requests and in steps.
//!
//! Label values never come from client input. A test checks that `docs/reference/metrics.md` lists every
//! metric.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use super::api_types::{RequestCounts, RuleFindingSummary, TargetCounts};
use super::problem::ProblemKind;
use super::validate::wire_name;
use domicile_api::rights_workflow::Regime;
use domicile_requests::content_scan::{ScanState, ScanStatus};
use domicile_requests::model::{Channel, Submission};

/// The `outcome` label of a submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmissionOutcome {
    /// A new request was durably stored.
    Accepted,
    /// The request had already been submitted.
    Repeated,
    /// The idempotency key belongs to a request with different content.
    Conflict,
    /// The ledger could not store the request.
    Unavailable,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabels {
    r#type: String,
    regime: String,
    channel: String,
    outcome: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StateLabels {
    state: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KindStateLabels {
    r#type: &'static str,
    state: &'static str,
}

/// The label `sink` holds the name of a target.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord, EncodeLabelSet)]
struct SinkLabels {
    sink: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ResultLabels {
    result: &'static str,
}

/// A gauge with one series per target.
#[derive(Default)]
struct PerTargetGauge {
    family: Family<SinkLabels, Gauge>,
    /// The targets that currently have a series.
    exported: Mutex<BTreeSet<SinkLabels>>,
}

impl PerTargetGauge {
    /// Sets each target's series to the sum of its values, and removes the series of all other
    /// targets.
    fn set_all<'a>(&self, values: impl Iterator<Item = (&'a String, u64)>) {
        let mut sums: BTreeMap<SinkLabels, u64> = BTreeMap::new();
        for (sink, n) in values {
            *sums.entry(SinkLabels { sink: sink.clone() }).or_default() += n;
        }
        for (sink, n) in &sums {
            self.family.get_or_create(sink).set(to_gauge_value(*n));
        }
        let current = sums.into_keys().collect();
        let mut exported = self.exported.lock().unwrap_or_else(PoisonError::into_inner);
        for stale in exported.difference(&current) {
            self.family.remove(stale);
        }
        *exported = current;
    }
}

const OPEN_STATES: [&str; 4] = ["awaiting-approval", "open", "in-review", "ready"];
const TERMINAL_STATES: [&str; 5] = [
    "closed",
    "nobody-found",
    "withdrawn",
    "unreadable",
    "expired",
];
const NON_ERASURE_KINDS: [&str; 3] = ["access", "correction", "opt-out"];

fn to_gauge_value(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// The gateway's metrics registry.
pub struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    error_responses: Family<ReasonLabels, Counter>,
    reviews: Family<ResultLabels, Counter>,
    open_requests: Family<StateLabels, Gauge>,
    non_erasure_requests: Family<KindStateLabels, Gauge>,
    finished_requests: Family<StateLabels, Gauge>,
    failing_steps: PerTargetGauge,
    retired_steps: PerTargetGauge,
    findings: PerTargetGauge,
    erased_subject_rows: PerTargetGauge,
    incomplete_scans: PerTargetGauge,
    overdue_residue: PerTargetGauge,
    /// Requests that cannot finish because a target has data that its erasure rules do not cover.
    held_requests: Gauge,
    overdue: Gauge,
    /// Seconds until the earliest legal deadline of an unfinished request.
    deadline_slack: Gauge<f64, AtomicU64>,
    accept_duration: Histogram,
    batch_size: Histogram,
    ledger_retries: Counter,
    in_flight: Gauge,
    connections: Gauge,
    ledger_reachable: Gauge,
    codes: Family<[(&'static str, &'static str); 1], Counter>,
    code_delay: Gauge<f64, AtomicU64>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics(..)")
    }
}

/// Histogram buckets in seconds. The latency objective of 20 ms is a bucket boundary.
const ACCEPT_DURATION_BUCKETS: [f64; 13] = [
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
];
const BATCH_SIZE_BUCKETS: [f64; 9] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0];

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("rights");
        let metrics = Self {
            requests: Family::default(),
            error_responses: Family::default(),
            reviews: Family::default(),
            open_requests: Family::default(),
            non_erasure_requests: Family::default(),
            finished_requests: Family::default(),
            failing_steps: PerTargetGauge::default(),
            retired_steps: PerTargetGauge::default(),
            findings: PerTargetGauge::default(),
            erased_subject_rows: PerTargetGauge::default(),
            incomplete_scans: PerTargetGauge::default(),
            overdue_residue: PerTargetGauge::default(),
            held_requests: Gauge::default(),
            overdue: Gauge::default(),
            deadline_slack: Gauge::default(),
            accept_duration: Histogram::new(ACCEPT_DURATION_BUCKETS),
            batch_size: Histogram::new(BATCH_SIZE_BUCKETS),
            ledger_retries: Counter::default(),
            in_flight: Gauge::default(),
            connections: Gauge::default(),
            ledger_reachable: Gauge::default(),
            codes: Family::default(),
            code_delay: Gauge::default(),
            registry: Registry::default(),
        };
        registry.register(
            "requests",
            "Number of privacy request submissions, by type, governing regime, channel and outcome",
            metrics.requests.clone(),
        );
        registry.register(
            "refused",
            "Number of error responses and rejected bulk items, by problem type",
            metrics.error_responses.clone(),
        );
        registry.register(
            "authentication_reviews",
            "Number of token and access reviews sent to the Kubernetes API server, by result",
            metrics.reviews.clone(),
        );
        registry.register(
            "open_requests",
            "Number of unfinished privacy requests, by state",
            metrics.open_requests.clone(),
        );
        registry.register(
            "other_requests",
            "Number of unfinished privacy requests other than erasure requests, by type and state",
            metrics.non_erasure_requests.clone(),
        );
        registry.register(
            "ended_requests",
            "Number of privacy requests that finished in the last 24 hours, by final state",
            metrics.finished_requests.clone(),
        );
        registry.register(
            "failing_steps",
            "Number of steps that have failed and are not yet complete, by target. While a whole target is failing, the number includes \
             all of its pending steps",
            metrics.failing_steps.family.clone(),
        );
        registry.register(
            "retired_steps",
            "Number of pending steps whose target was removed from the workflow, by target",
            metrics.retired_steps.family.clone(),
        );
        registry.register(
            "rule_findings",
            "Number of problems that prevent requests from completing (unaccepted omissions and rule errors), by target",
            metrics.findings.family.clone(),
        );
        registry.register(
            "scan_erased_subject_rows",
            "Number of rows in which the last content scan found erased data subjects, by target",
            metrics.erased_subject_rows.family.clone(),
        );
        registry.register(
            "scan_incomplete",
            "Whether the content scan has failed, waits for a worker, or was partial, by target",
            metrics.incomplete_scans.family.clone(),
        );
        registry.register(
            "residue_overdue",
            "Whether residual copies of erased data are past their date, by target",
            metrics.overdue_residue.family.clone(),
        );
        registry.register(
            "held_requests",
            "Number of privacy requests that are complete in every target but held by an unaccepted omission (data that the rules do \
             not cover)",
            metrics.held_requests.clone(),
        );
        registry.register(
            "overdue_requests",
            "Number of unfinished privacy requests that are past their legal deadline",
            metrics.overdue.clone(),
        );
        registry.register_with_unit(
            "deadline_slack_min",
            "Time until the earliest legal deadline of any unfinished privacy request. Negative if that deadline has passed, and +Inf \
             if no request is unfinished",
            Unit::Seconds,
            metrics.deadline_slack.clone(),
        );
        registry.register_with_unit(
            "accept_duration",
            "Time from receiving a submission until it is durably stored in the ledger",
            Unit::Seconds,
            metrics.accept_duration.clone(),
        );
        registry.register(
            "accept_batch_size",
            "Number of submitted requests per ledger transaction",
            metrics.batch_size.clone(),
        );
        registry.register(
            "ledger_retries",
            "Number of transactions that were retried because the ledger was unavailable",
            metrics.ledger_retries.clone(),
        );
        registry.register(
            "requests_in_flight",
            "Number of HTTP requests in progress",
            metrics.in_flight.clone(),
        );
        registry.register(
            "connections",
            "Number of open client connections",
            metrics.connections.clone(),
        );
        registry.register(
            "ledger_reachable",
            "1 if the most recent attempt to read the ledger succeeded, 0 otherwise",
            metrics.ledger_reachable.clone(),
        );
        registry.register(
            "portal_codes",
            "Number of codes that visitors of the portal have requested and confirmed",
            metrics.codes.clone(),
        );
        registry.register_with_unit(
            "portal_code_delay",
            "Time for which the oldest unsent code has waited for the SMTP relay",
            Unit::Seconds,
            metrics.code_delay.clone(),
        );
        // This series starts at zero, so that an alert detects the first refusal.
        let reason = ProblemKind::PortalLimit.slug();
        metrics
            .error_responses
            .get_or_create(&ReasonLabels { reason })
            .inc_by(0);
        Self {
            registry,
            ..metrics
        }
    }
}

impl Metrics {
    pub fn record_code(&self, stage: &'static str) {
        self.codes.get_or_create(&[("stage", stage)]).inc();
    }

    pub fn set_code_delay(&self, seconds: f64) {
        self.code_delay.set(seconds);
    }

    pub fn record_submission(&self, submission: &SubmissionLabels, outcome: SubmissionOutcome) {
        let outcome = match outcome {
            SubmissionOutcome::Accepted => "accepted",
            SubmissionOutcome::Repeated => "repeated",
            SubmissionOutcome::Conflict => "conflict",
            SubmissionOutcome::Unavailable => "unavailable",
        };
        let labels = RequestLabels {
            r#type: submission.kind.clone(),
            regime: submission.regime.clone(),
            channel: submission.channel.clone(),
            outcome,
        };
        self.requests.get_or_create(&labels).inc();
    }

    /// Counts an error response or a rejected bulk item.
    pub fn record_problem(&self, kind: ProblemKind) {
        let reason = kind.slug();
        self.error_responses
            .get_or_create(&ReasonLabels { reason })
            .inc();
    }

    /// Counts a token review by the API server.
    pub fn record_review(&self, result: &'static str) {
        self.reviews.get_or_create(&ResultLabels { result }).inc();
    }

    /// Records the time from receiving a submission until it was durable.
    pub fn observe_accept_duration(&self, duration: Duration) {
        self.accept_duration.observe(duration.as_secs_f64());
    }

    /// Records the number of submissions in one transaction.
    pub fn observe_batch_size(&self, submissions: usize) {
        self.batch_size
            .observe(u32::try_from(submissions).unwrap_or(u32::MAX).into());
    }

    pub fn record_ledger_retry(&self) {
        self.ledger_retries.inc();
    }

    /// Counts a request as in flight until the guard is dropped.
    #[must_use]
    pub fn track_request(&self) -> GaugeGuard {
        GaugeGuard::new(&self.in_flight)
    }

    /// Counts a connection as open until the guard is dropped.
    #[must_use]
    pub fn track_connection(&self) -> GaugeGuard {
        GaugeGuard::new(&self.connections)
    }

    /// Updates the backlog gauges, and marks the ledger as reachable.
    pub fn update_backlog(&self, counts: &RequestCounts) {
        for state in OPEN_STATES {
            let n = to_gauge_value(counts.count_in_state(state));
            self.open_requests
                .get_or_create(&StateLabels { state })
                .set(n);
        }
        for r#type in NON_ERASURE_KINDS {
            for state in OPEN_STATES {
                let mut entries = counts.others.iter();
                let matching = entries.find(|o| o.kind == r#type && o.state == state);
                let n = to_gauge_value(matching.map_or(0, |o| o.count));
                self.non_erasure_requests
                    .get_or_create(&KindStateLabels { r#type, state })
                    .set(n);
            }
        }
        for state in TERMINAL_STATES {
            let matching = counts.ended.iter().filter(|e| e.state == state);
            let n = to_gauge_value(matching.map(|e| e.count).sum());
            self.finished_requests
                .get_or_create(&StateLabels { state })
                .set(n);
        }
        let targets = || counts.targets.iter();
        let failing = |t: &TargetCounts| if t.retired { 0 } else { t.failing };
        self.failing_steps
            .set_all(targets().map(|t| (&t.target, failing(t))));
        let retired_steps = |t: &TargetCounts| if t.retired { t.pending_steps() } else { 0 };
        self.retired_steps
            .set_all(targets().map(|t| (&t.target, retired_steps(t))));
        let needs_action = |f: &RuleFindingSummary| u64::from(f.needs_action());
        let findings = counts.findings.iter();
        self.findings
            .set_all(findings.map(|f| (&f.target, needs_action(f))));
        self.overdue_residue
            .set_all(counts.overdue_residue.iter().map(|target| (target, 1)));
        self.held_requests.set(to_gauge_value(counts.held));
        self.overdue.set(to_gauge_value(
            counts.requests.iter().map(|r| r.overdue).sum(),
        ));
        let nearest = counts.nearest_deadline;
        let slack = nearest.map(|at| at.duration_since(counts.at).as_secs_f64());
        self.deadline_slack.set(slack.unwrap_or(f64::INFINITY));
        self.ledger_reachable.set(1);
    }

    /// `enabled` names the targets that have a content scan. Findings outlast the setting.
    pub fn update_scans(&self, scans: &[ScanStatus], enabled: &[String]) {
        self.erased_subject_rows.set_all(
            scans
                .iter()
                .map(|scan| (&scan.target, scan.open_tasks().map(|f| f.rows).sum())),
        );
        let is_incomplete = |scan: &ScanStatus| {
            matches!(scan.state, ScanState::Pending | ScanState::Failed)
                || scan.last.is_some() && scan.shortfall().is_some()
        };
        self.incomplete_scans.set_all(scans.iter().map(|scan| {
            (
                &scan.target,
                u64::from(enabled.contains(&scan.target) && is_incomplete(scan)),
            )
        }));
    }

    pub fn mark_ledger_unreachable(&self) {
        self.ledger_reachable.set(0);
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

/// Increments a gauge on creation and decrements it on drop.
#[derive(Debug)]
pub struct GaugeGuard(Gauge);

impl GaugeGuard {
    fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// The metric labels of a submission.
#[derive(Clone, Debug)]
pub struct SubmissionLabels {
    kind: String,
    regime: String,
    channel: String,
}

impl SubmissionLabels {
    /// Creates the labels. `governing` is the regime (privacy law) with the earliest deadline.
    #[must_use]
    pub fn new(submission: &Submission, governing: Regime) -> Self {
        let channel: Channel = submission.channel;
        Self {
            kind: wire_name(submission.kind),
            regime: wire_name(governing),
            channel: wire_name(channel),
        }
    }
}

#[cfg(test)]
mod tests;
