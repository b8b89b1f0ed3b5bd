//! Defines the gateway's metrics and encodes them as OpenMetrics text.
//!
//! Label values never come from client input. A test checks that `docs/metrics.md` lists every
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

use super::answers::{RuleTally, Tally, TargetTally};
use super::problem::ProblemKind;
use super::validate::word;
use domicile_api::rights_workflow::Regime;
use domicile_ledger::model::{Channel, Submission};

/// The `outcome` label of a submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilingOutcome {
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
struct OtherLabels {
    r#type: &'static str,
    state: &'static str,
}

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
struct BySink {
    family: Family<SinkLabels, Gauge>,
    shown: Mutex<BTreeSet<SinkLabels>>,
}

impl BySink {
    /// Sets each target's series to the sum of its values, and removes the series of all other
    /// targets.
    fn show<'a>(&self, numbers: impl Iterator<Item = (&'a String, u64)>) {
        let mut sums: BTreeMap<SinkLabels, u64> = BTreeMap::new();
        for (sink, n) in numbers {
            *sums.entry(SinkLabels { sink: sink.clone() }).or_default() += n;
        }
        for (sink, n) in &sums {
            self.family.get_or_create(sink).set(number(*n));
        }
        let now = sums.into_keys().collect();
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        for gone in shown.difference(&now) {
            self.family.remove(gone);
        }
        *shown = now;
    }
}

const OPEN: [&str; 4] = ["awaiting-approval", "open", "in-review", "ready"];
const ENDED: [&str; 5] = [
    "closed",
    "nobody-found",
    "withdrawn",
    "unreadable",
    "expired",
];
const OTHERS: [&str; 3] = ["access", "correction", "opt-out"];

fn number(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// The gateway's metrics registry.
pub struct Metrics {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    refused: Family<ReasonLabels, Counter>,
    reviews: Family<ResultLabels, Counter>,
    open: Family<StateLabels, Gauge>,
    others: Family<OtherLabels, Gauge>,
    ended: Family<StateLabels, Gauge>,
    failing: BySink,
    retired: BySink,
    findings: BySink,
    held: Gauge,
    overdue: Gauge,
    slack: Gauge<f64, AtomicU64>,
    accept: Histogram,
    batch: Histogram,
    retries: Counter,
    in_flight: Gauge,
    connections: Gauge,
    ledger_reachable: Gauge,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Metrics(..)")
    }
}

/// Histogram buckets in seconds. The latency objective of 20 ms is a bucket boundary.
const ACCEPT: [f64; 13] = [
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
];
const BATCH: [f64; 9] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0];

impl Default for Metrics {
    fn default() -> Self {
        let mut r = Registry::with_prefix("rights");
        let m = Self {
            requests: Family::default(),
            refused: Family::default(),
            reviews: Family::default(),
            open: Family::default(),
            others: Family::default(),
            ended: Family::default(),
            failing: BySink::default(),
            retired: BySink::default(),
            findings: BySink::default(),
            held: Gauge::default(),
            overdue: Gauge::default(),
            slack: Gauge::default(),
            accept: Histogram::new(ACCEPT),
            batch: Histogram::new(BATCH),
            retries: Counter::default(),
            in_flight: Gauge::default(),
            connections: Gauge::default(),
            ledger_reachable: Gauge::default(),
            registry: Registry::default(),
        };
        r.register(
            "requests",
            "Number of privacy request submissions, by type, governing regime, channel and outcome",
            m.requests.clone(),
        );
        r.register(
            "refused",
            "Number of error responses and rejected bulk items, by problem type",
            m.refused.clone(),
        );
        r.register(
            "authentication_reviews",
            "Number of token and access reviews sent to the Kubernetes API server, by result",
            m.reviews.clone(),
        );
        r.register(
            "open_requests",
            "Number of unfinished privacy requests, by state",
            m.open.clone(),
        );
        r.register(
            "other_requests",
            "Number of unfinished privacy requests other than erasure requests, by type and state",
            m.others.clone(),
        );
        r.register(
            "ended_requests",
            "Number of privacy requests that finished in the last 24 hours, by final state",
            m.ended.clone(),
        );
        r.register(
            "failing_steps",
            "Number of steps that have failed and are not yet complete, by target. While a whole target is failing, the number includes \
             all of its pending steps",
            m.failing.family.clone(),
        );
        r.register(
            "retired_steps",
            "Number of pending steps whose target was removed from the workflow, by target",
            m.retired.family.clone(),
        );
        r.register(
            "rule_findings",
            "Number of problems that prevent requests from completing (unaccepted omissions and rule errors), by target",
            m.findings.family.clone(),
        );
        r.register(
            "held_requests",
            "Number of privacy requests that are complete in every target but held by an unaccepted omission (data that the rules do \
             not cover)",
            m.held.clone(),
        );
        r.register(
            "overdue_requests",
            "Number of unfinished privacy requests that are past their legal deadline",
            m.overdue.clone(),
        );
        r.register_with_unit(
            "deadline_slack_min",
            "Time until the earliest legal deadline of any unfinished privacy request. Negative if that deadline has passed, and +Inf \
             if no request is unfinished",
            Unit::Seconds,
            m.slack.clone(),
        );
        r.register_with_unit(
            "accept_duration",
            "Time from receiving a submission until it is durably stored in the ledger",
            Unit::Seconds,
            m.accept.clone(),
        );
        r.register(
            "accept_batch_size",
            "Number of submitted requests per ledger transaction",
            m.batch.clone(),
        );
        r.register(
            "ledger_retries",
            "Number of transactions that were retried because the ledger was unavailable",
            m.retries.clone(),
        );
        r.register(
            "requests_in_flight",
            "Number of HTTP requests in progress",
            m.in_flight.clone(),
        );
        r.register(
            "connections",
            "Number of open client connections",
            m.connections.clone(),
        );
        r.register(
            "ledger_reachable",
            "1 if the most recent attempt to read the ledger succeeded, 0 otherwise",
            m.ledger_reachable.clone(),
        );
        Self { registry: r, ..m }
    }
}

impl Metrics {
    pub fn filed(&self, what: &Labels, outcome: FilingOutcome) {
        let outcome = match outcome {
            FilingOutcome::Accepted => "accepted",
            FilingOutcome::Repeated => "repeated",
            FilingOutcome::Conflict => "conflict",
            FilingOutcome::Unavailable => "unavailable",
        };
        let labels = RequestLabels {
            r#type: what.kind.clone(),
            regime: what.regime.clone(),
            channel: what.channel.clone(),
            outcome,
        };
        self.requests.get_or_create(&labels).inc();
    }

    /// Counts an error response or a rejected bulk item.
    pub fn refused(&self, kind: ProblemKind) {
        let reason = kind.slug();
        self.refused.get_or_create(&ReasonLabels { reason }).inc();
    }

    /// Counts a token review by the API server.
    pub fn reviewed(&self, result: &'static str) {
        self.reviews.get_or_create(&ResultLabels { result }).inc();
    }

    /// Records the time from receiving a submission until it was durable.
    pub fn accepted_after(&self, took: Duration) {
        self.accept.observe(took.as_secs_f64());
    }

    /// Records the number of submissions in one transaction.
    pub fn batch(&self, filings: usize) {
        self.batch
            .observe(u32::try_from(filings).unwrap_or(u32::MAX).into());
    }

    pub fn retried(&self) {
        self.retries.inc();
    }

    /// Counts a request as in flight until the guard is dropped.
    #[must_use]
    pub fn in_flight(&self) -> Up {
        Up::of(&self.in_flight)
    }

    /// Counts a connection as open until the guard is dropped.
    #[must_use]
    pub fn connection(&self) -> Up {
        Up::of(&self.connections)
    }

    /// Updates the backlog gauges, and marks the ledger as reachable.
    pub fn backlog(&self, tally: &Tally) {
        for state in OPEN {
            let n = number(tally.in_state(state));
            self.open.get_or_create(&StateLabels { state }).set(n);
        }
        for r#type in OTHERS {
            for state in OPEN {
                let mut all = tally.others.iter();
                let of = all.find(|o| o.kind == r#type && o.state == state);
                let n = number(of.map_or(0, |o| o.count));
                self.others
                    .get_or_create(&OtherLabels { r#type, state })
                    .set(n);
            }
        }
        for state in ENDED {
            let of = tally.ended.iter().filter(|e| e.state == state);
            let n = number(of.map(|e| e.count).sum());
            self.ended.get_or_create(&StateLabels { state }).set(n);
        }
        let targets = || tally.targets.iter();
        let failing = |t: &TargetTally| if t.retired { 0 } else { t.failing };
        self.failing
            .show(targets().map(|t| (&t.target, failing(t))));
        let waiting = |t: &TargetTally| if t.retired { t.undone() } else { 0 };
        self.retired
            .show(targets().map(|t| (&t.target, waiting(t))));
        let serious = |f: &RuleTally| u64::from(f.is_serious());
        let findings = tally.findings.iter();
        self.findings
            .show(findings.map(|f| (&f.target, serious(f))));
        self.held.set(number(tally.held));
        self.overdue
            .set(number(tally.requests.iter().map(|r| r.overdue).sum()));
        let nearest = tally.nearest_deadline;
        let slack = nearest.map(|at| at.duration_since(tally.at).as_secs_f64());
        self.slack.set(slack.unwrap_or(f64::INFINITY));
        self.ledger_reachable.set(1);
    }

    pub fn ledger_away(&self) {
        self.ledger_reachable.set(0);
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

/// Increments a gauge on creation and decrements it on drop.
#[derive(Debug)]
pub struct Up(Gauge);

impl Up {
    fn of(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Up {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// The metric labels of a submission.
#[derive(Clone, Debug)]
pub struct Labels {
    kind: String,
    regime: String,
    channel: String,
}

impl Labels {
    /// Creates the labels. `governing` is the regime with the earliest deadline.
    #[must_use]
    pub fn of(filing: &Submission, governing: Regime) -> Self {
        let channel: Channel = filing.channel;
        Self {
            kind: word(filing.kind),
            regime: word(governing),
            channel: word(channel),
        }
    }
}

#[cfg(test)]
mod tests;
