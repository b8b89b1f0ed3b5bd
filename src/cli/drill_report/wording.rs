//! The sentences and labels in the report of a failover drill (a chaos test of one PostgreSQL
//! cluster). A layout is a numbered version of this wording.
//!
//! `kubectl domicile verify` renders an HTML report again and compares it byte for byte, so the
//! wording of a released layout can never change. To reword a report, keep a copy of [`CURRENT`] as
//! [`super::legacy_text`] does, and give new pages the next layout number in [`super::html`].

use domicile_api::failover_drill::FaultKind;

/// The texts that differ between layouts. `{name}` is a placeholder for [`fill`]. Headings, labels
/// and `signed_note` are written into the page unescaped.
#[derive(Debug)]
pub(super) struct Wording {
    // Faults.
    pub(super) pod_killed: &'static str,
    pub(super) switchover: &'static str,
    pub(super) frozen: &'static str,
    pub(super) zone_lost: &'static str,
    pub(super) region_lost: &'static str,

    // Headline. Except after a passed run, the first reason of the record is appended.
    pub(super) passed: &'static str,
    pub(super) passed_with_requests: &'static str,
    pub(super) failed: &'static str,
    pub(super) failed_before_fault: &'static str,
    pub(super) stopped: &'static str,
    pub(super) unclear: &'static str,
    pub(super) skipped: &'static str,

    // Objectives and results.
    pub(super) objectives_heading: &'static str,
    pub(super) objective_column: &'static str,
    pub(super) result_column: &'static str,
    pub(super) previous_column: &'static str,
    pub(super) new_primary: &'static str,
    pub(super) rto: &'static str,
    pub(super) rpo: &'static str,
    pub(super) no_duplicates: &'static str,
    pub(super) instances_ready: &'static str,
    pub(super) requests_intact: &'static str,
    pub(super) subjects_erased: &'static str,
    pub(super) requests_open: &'static str,

    // Failover timeline.
    pub(super) timeline_heading: &'static str,
    pub(super) detected: &'static str,
    pub(super) fenced: &'static str,
    pub(super) elected: &'static str,
    pub(super) promoted: &'static str,
    pub(super) routed: &'static str,

    // Charts.
    pub(super) charts_heading: &'static str,
    pub(super) throughput: &'static str,
    pub(super) latency: &'static str,
    pub(super) peak: &'static str,
    pub(super) failed_legend: &'static str,

    // Instances.
    pub(super) instances_heading: &'static str,
    pub(super) instance_column: &'static str,

    // Run details.
    pub(super) details_heading: &'static str,
    pub(super) load_value: &'static str,
    pub(super) requests_value: &'static str,
    pub(super) due_label: &'static str,
    pub(super) ended_label: &'static str,
    pub(super) former_primary_label: &'static str,
    pub(super) commits_value: &'static str,
    pub(super) median_label: &'static str,
    pub(super) median_value: &'static str,

    // Review and signature.
    pub(super) actions_label: &'static str,
    pub(super) signed_note: &'static str,
}

/// The wording of HTML layout 2 and of the text report.
pub(super) static CURRENT: Wording = Wording {
    pod_killed: "the primary pod was killed",
    switchover: "a switchover was requested",
    frozen: "the primary was frozen",
    zone_lost: "an outage of the primary's zone was simulated",
    region_lost: "an outage of the primary's region was simulated",
    passed: "When {fault}, store {store} accepted writes again after {gap} (RTO) and lost no acknowledged commit (RPO 0).",
    passed_with_requests: "When {fault} in a run with {requests} synthetic erasure requests, store {store} accepted writes again \
        after {gap} (RTO) and lost no acknowledged commit or accepted request (RPO 0).",
    failed: "The drill did not meet its objectives",
    failed_before_fault: "The drill failed before any fault was injected",
    stopped: "The drill was stopped early",
    unclear: "The result is inconclusive",
    skipped: "The drill was skipped because its preconditions were not met",
    objectives_heading: "Objectives and results",
    objective_column: "Objective",
    result_column: "Result",
    previous_column: "Previous run, {day}",
    new_primary: "another instance becomes primary",
    rto: "RTO: writes resume within {limit}",
    rpo: "RPO: no acknowledged commit is lost",
    no_duplicates: "no commit is duplicated",
    instances_ready: "all instances are ready again",
    requests_intact: "no accepted request is lost or duplicated",
    subjects_erased: "all synthetic data subjects are erased within {minutes} min",
    requests_open: "{count} requests still open",
    timeline_heading: "Failover timeline",
    detected: "loss of the primary was detected",
    fenced: "the former primary was fenced",
    elected: "{primary} was elected",
    promoted: "{primary} was promoted",
    routed: "Service {store}-rw was updated",
    charts_heading: "Throughput and latency",
    throughput: "Commits per second",
    latency: "Maximum commit latency per second",
    peak: "peak",
    failed_legend: "red: failed or timed out",
    instances_heading: "Instances at the end of the run",
    instance_column: "Instance",
    details_heading: "Run details",
    load_value: "{rate} commits per second",
    requests_value: "{count} synthetic erasure requests in {seconds} s, to a shadow workflow of {workflow}",
    due_label: "Scheduled",
    ended_label: "Ended",
    former_primary_label: "Former primary",
    commits_value: "{acknowledged} acknowledged, {unanswered} unacknowledged, {late} started late",
    median_label: "Commit latency",
    median_value: "{median} (median before the fault)",
    actions_label: "Follow-up actions",
    signed_note: "This page is generated entirely from the signed record below. To verify the signature and the page \
        offline, run {command}.",
};

impl Wording {
    /// Returns a clause that describes the fault.
    pub(super) fn describe_fault(&self, fault: FaultKind) -> &'static str {
        match fault {
            FaultKind::PodKilled => self.pod_killed,
            FaultKind::HandOver => self.switchover,
            FaultKind::Frozen => self.frozen,
            FaultKind::ZoneLost => self.zone_lost,
            FaultKind::RegionLost => self.region_lost,
            // No report in an earlier layout has this fault.
            FaultKind::ClusterLost => "an outage of the primary's Kubernetes cluster was simulated",
        }
    }
}

/// Replaces each `{name}` in `template` with its value. Braces inside a value are not expanded.
pub(super) fn fill(template: &str, values: &[(&str, String)]) -> String {
    let mut parts = template.split('{');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}').unwrap_or(("", part));
        if let Some((_, value)) = values.iter().find(|(key, _)| *key == name) {
            out.push_str(value);
        }
        out.push_str(rest);
    }
    out
}
