//! Formats the live status and the final result of a failover drill (a chaos test of one PostgreSQL
//! cluster) for `kubectl domicile drill`. Performs no I/O.
//!
//! The output consists of [`StatusLine`]s. A terminal shows all of them, and a pipe only the
//! persistent ones.
//!
//! In the drill's status, `broken` names the primary into which the fault was injected,
//! `gap_millis` is the write downtime, and `doubled` counts duplicates. The client pod is the pod
//! that generates the drill's write load.

use std::fmt::Write as _;

use kube::ResourceExt as _;
use serde_json::{Value, json};

use domicile_api::FailoverDrill;
use domicile_api::drill_progress::{Progress, Second};
use domicile_api::failover_drill::{DrillMeasured, DrillPhase, DrillVerdict, FaultKind};

/// The latest observed state of a drill.
#[derive(Clone, Debug)]
pub(super) struct DrillState {
    pub(super) drill: FailoverDrill,
    /// Name of the store's current primary.
    pub(super) primary: Option<String>,
    /// The latest progress report from the drill's client pod.
    pub(super) progress: Option<Progress>,
    /// The error from polling the client pod, if no progress has been received.
    pub(super) progress_error: Option<String>,
    /// Whether the user has asked to stop the drill.
    pub(super) stopping: bool,
    /// Whether the operator should have reconciled the drill by now.
    pub(super) reconcile_overdue: bool,
}

/// One labeled line of output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StatusLine {
    /// An empty label continues the previous line.
    pub(super) label: &'static str,
    pub(super) text: String,
    /// Whether the line is worth logging. Live measurements are not.
    pub(super) persistent: bool,
}

impl StatusLine {
    fn new(label: &'static str, text: impl Into<String>) -> Self {
        Self {
            label,
            text: text.into(),
            persistent: true,
        }
    }

    fn transient(label: &'static str, text: impl Into<String>) -> Self {
        Self {
            persistent: false,
            ..Self::new(label, text)
        }
    }

    pub(super) fn render(&self) -> String {
        format!("  {:<9} {}", self.label, self.text)
    }
}

/// Returns the heading, which names the store and the drill.
pub(super) fn title(drill: &FailoverDrill) -> String {
    format!(
        "{}/{}: drill {}",
        drill.namespace().unwrap_or_default(),
        drill.spec.store_ref.name,
        drill.name_any()
    )
}

/// Returns the verdict once the drill has ended and its resources are removed.
pub(super) fn final_verdict(drill: &FailoverDrill) -> Option<DrillVerdict> {
    let status = drill.status.as_ref()?;
    (status.phase == Some(DrillPhase::Ended))
        .then_some(status.verdict)
        .flatten()
}

/// Returns whether the operator has created resources for the drill, or is about to.
pub(super) fn has_started(drill: &FailoverDrill) -> bool {
    let phase = drill.status.as_ref().and_then(|s| s.phase);
    phase.is_some_and(|p| p > DrillPhase::Waiting)
}

/// Returns the lines to display while the drill runs.
pub(super) fn progress_lines(state: &DrillState) -> Vec<StatusLine> {
    let mut lines = vec![phase_line(state)];
    if state.stopping {
        let text = "stopping the drill and cleaning up; press Ctrl-C again to exit without waiting";
        lines.push(StatusLine::new("", text));
    }
    lines.extend(failover_lines(state));
    if let Some(progress) = &state.progress {
        let target_rate = state.drill.spec.load.commits_per_second;
        lines.extend(load_lines(progress, target_rate));
    }
    // The client pod is not running yet in earlier phases, and is being removed in later ones.
    let phase = state.drill.status.as_ref().and_then(|s| s.phase);
    let client_running =
        phase.is_some_and(|p| (DrillPhase::Loading..=DrillPhase::Checking).contains(&p));
    if let Some(error) = state.progress_error.as_ref().filter(|_| client_running) {
        lines.push(StatusLine::new(
            "commits",
            format!("live data is unavailable: {error}"),
        ));
    }
    lines
}

fn phase_line(state: &DrillState) -> StatusLine {
    let status = state.drill.status.as_ref();
    let text = match status.and_then(|s| s.phase) {
        None if state.reconcile_overdue => {
            "the operator has not picked up the drill: check that it is running and has the same version as this CLI"
        }
        None => "FailoverDrill created; waiting for the operator",
        Some(DrillPhase::Waiting) => {
            let message = status.and_then(|s| s.message.as_deref());
            return StatusLine::new(
                "waiting",
                message.unwrap_or("for the drill's preconditions"),
            );
        }
        Some(DrillPhase::Preparing) => "creating the drill database and client pod",
        Some(DrillPhase::Loading) => "generating write load; no fault injected yet",
        Some(DrillPhase::Broken) => "fault injected; waiting for the store to recover",
        Some(DrillPhase::Checking) => "checking that every acknowledged commit is in the database",
        Some(DrillPhase::Removing) => "cleaning up the drill's resources",
        Some(DrillPhase::Ended) => "finished",
    };
    StatusLine::new("status", text)
}

/// Returns the lines for the expected result, the injected fault and the new primary.
fn failover_lines(state: &DrillState) -> Vec<StatusLine> {
    let Some(status) = &state.drill.status else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    if let Some(expected) = &status.expected {
        lines.push(StatusLine::new("expected", expected.clone()));
    }
    if let Some(former_primary) = &status.broken {
        let fault_description = match state.drill.spec.fault.kind {
            FaultKind::PodKilled => format!("pod {former_primary} was killed"),
            FaultKind::HandOver => format!("a switchover from {former_primary} was requested"),
            FaultKind::Frozen => format!("{former_primary} was frozen"),
            FaultKind::ZoneLost => {
                format!("all instances in the zone of {former_primary} were frozen")
            }
            FaultKind::ClusterLost => {
                format!("all instances in the Kubernetes cluster of {former_primary} were frozen")
            }
            FaultKind::RegionLost => {
                format!("all instances in the region of {former_primary} were frozen")
            }
        };
        let at = status.broken_at.as_ref().map_or_else(String::new, |at| {
            at.0.strftime(" at %H:%M:%S UTC").to_string()
        });
        lines.push(StatusLine::new("fault", format!("{fault_description}{at}")));
        let measured_primary = status.measured.as_ref().and_then(|m| m.primary.as_ref());
        let primary = measured_primary.or(state.primary.as_ref());
        lines.extend(match primary.filter(|p| *p != former_primary) {
            Some(new_primary) => Some(StatusLine::new(
                "primary",
                format!("{new_primary} was promoted"),
            )),
            None if final_verdict(&state.drill).is_none() => Some(StatusLine::transient(
                "primary",
                "no standby has been promoted yet",
            )),
            None => None,
        });
    }
    lines
}

/// Returns the live lines for throughput, downtime and synthetic requests.
fn load_lines(progress: &Progress, target_rate: i32) -> Vec<StatusLine> {
    let Some(last) = progress.seconds.last() else {
        return Vec::new();
    };
    let mut text = format!("{} in the last second", last.acknowledged);
    if last.acknowledged > 0 {
        let _ = write!(text, ", maximum latency {} ms", last.slowest_millis);
    }
    let silent_millis = progress.silent_millis.unwrap_or(0);
    let gap = progress.measured.gap_millis.max(silent_millis);
    let mut lines = vec![
        StatusLine::transient("commits", text),
        StatusLine::transient("", sparkline(&progress.seconds, target_rate)),
        StatusLine::transient(
            "downtime",
            format!("{} without an acknowledged commit", format_millis(gap)),
        ),
    ];
    lines.extend(progress.requests.as_ref().map(|requests| {
        let (accepted, open) = (requests.accepted, requests.open);
        StatusLine::transient(
            "requests",
            format!("{accepted} accepted, {open} still open"),
        )
    }));
    lines
}

/// Draws one bar per second: full height at `target_rate` acknowledged commits, and `_` for none.
fn sparkline(seconds: &[Second], target_rate: i32) -> String {
    const HEIGHTS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let target_rate = u64::from(target_rate.unsigned_abs()).max(1);
    let bar = |second: &Second| match u64::from(second.acknowledged) {
        0 => '_',
        acknowledged => {
            let eighths = usize::try_from(acknowledged * 8 / target_rate).unwrap_or(8);
            let height = HEIGHTS.get(eighths.saturating_sub(1));
            height.copied().unwrap_or('█')
        }
    };
    seconds.iter().map(bar).collect()
}

/// Formats milliseconds as seconds with two decimals.
fn format_millis(millis: i64) -> String {
    format!("{}.{:02} s", millis / 1000, millis % 1000 / 10)
}

/// Renders the final result, starting with the verdict and its reason.
pub(super) fn render_result(state: &DrillState, verdict: DrillVerdict) -> String {
    let status = state.drill.status.clone().unwrap_or_default();
    let reason = status.message.filter(|m| !m.is_empty());
    let mut out = match reason {
        Some(reason) => format!("{verdict:?}: {reason}\n"),
        None => format!("{verdict:?}\n"),
    };
    let mut lines = failover_lines(state);
    if let Some(measured) = &status.measured {
        let rto_seconds = state.drill.spec.expect.writes_again_seconds;
        lines.extend(measurement_lines(
            measured,
            status.broken.is_some(),
            rto_seconds,
        ));
    }
    lines.extend(status.requests.as_ref().map(|r| {
        let text = format!(
            "{} accepted, {} still open, {} lost, {} duplicated",
            r.accepted, r.open, r.lost, r.doubled
        );
        StatusLine::new("requests", text)
    }));
    if let Some(progress) = state.progress.as_ref().filter(|c| !c.seconds.is_empty()) {
        let target_rate = state.drill.spec.load.commits_per_second;
        lines.push(StatusLine::new(
            "",
            sparkline(&progress.seconds, target_rate),
        ));
    }
    for line in lines {
        let _ = writeln!(out, "{}", line.render());
    }
    let _ = writeln!(
        out,
        "HTML report: kubectl domicile drill-report {} -n {} --out report.html",
        state.drill.name_any(),
        state.drill.namespace().unwrap_or_default()
    );
    out
}

/// Returns the result of a finished drill, for `-o json`.
pub(super) fn result_json(drill: &FailoverDrill) -> Value {
    json!({ "namespace": drill.namespace(), "name": drill.name_any(), "spec": drill.spec, "status": drill.status })
}

/// Returns the final lines for the commit counts and, if a fault was injected, for the downtime.
fn measurement_lines(
    measured: &DrillMeasured,
    fault_injected: bool,
    rto_seconds: i32,
) -> Vec<StatusLine> {
    let mut lines = Vec::new();
    if fault_injected {
        let gap = format_millis(measured.gap_millis);
        let text = format!("{gap} without an acknowledged commit (RTO: {rto_seconds} s)");
        lines.push(StatusLine::new("downtime", text));
    }
    let mut commits = format!(
        "{} acknowledged, {} lost, {} duplicated",
        measured.acknowledged, measured.lost, measured.doubled
    );
    if measured.unanswered > 0 {
        let _ = write!(commits, "; {} unacknowledged", measured.unanswered);
    }
    lines.push(StatusLine::new("commits", commits));
    lines
}

#[cfg(test)]
mod tests;
