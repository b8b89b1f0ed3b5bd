//! Formats the live status and the final result of a drill. Performs no I/O.
//!
//! The output consists of [`StatusLine`]s. A terminal shows all of them, and a pipe only the
//! persistent ones.

use std::fmt::Write as _;

use kube::ResourceExt as _;
use serde_json::{Value, json};

use domicile_api::FailoverDrill;
use domicile_api::drill_progress::{Progress, Second};
use domicile_api::failover_drill::{DrillMeasured, DrillPhase, DrillVerdict, FaultKind};

/// The latest observed state of a drill.
#[derive(Clone, Debug)]
pub(super) struct Scene {
    pub(super) drill: FailoverDrill,
    /// Name of the store's current primary.
    pub(super) primary: Option<String>,
    /// The latest progress report from the drill's client pod.
    pub(super) client: Option<Progress>,
    /// The error from polling the client pod, if no progress has been received.
    pub(super) trouble: Option<String>,
    /// Whether the user has asked to stop the drill.
    pub(super) ending: bool,
    /// Whether the operator should have reconciled the drill by now.
    pub(super) overdue: bool,
}

/// One labeled line of output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fact {
    /// An empty label continues the previous line.
    pub(super) label: &'static str,
    pub(super) text: String,
    /// Whether the line is worth logging. Live measurements are not.
    pub(super) stays: bool,
}

impl Fact {
    fn new(label: &'static str, text: impl Into<String>) -> Self {
        Self {
            label,
            text: text.into(),
            stays: true,
        }
    }

    fn of_now(label: &'static str, text: impl Into<String>) -> Self {
        Self {
            stays: false,
            ..Self::new(label, text)
        }
    }

    pub(super) fn line(&self) -> String {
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
pub(super) fn ended(drill: &FailoverDrill) -> Option<DrillVerdict> {
    let status = drill.status.as_ref()?;
    (status.phase == Some(DrillPhase::Ended))
        .then_some(status.verdict)
        .flatten()
}

/// Returns whether the operator has created resources for the drill, or is about to.
pub(super) fn has_begun(drill: &FailoverDrill) -> bool {
    let phase = drill.status.as_ref().and_then(|s| s.phase);
    phase.is_some_and(|p| p > DrillPhase::Waiting)
}

/// Returns the lines to display while the drill runs.
pub(super) fn facts(scene: &Scene) -> Vec<Fact> {
    let mut facts = vec![under_way(scene)];
    if scene.ending {
        let text = "stopping the drill and cleaning up; press Ctrl-C again to exit without waiting";
        facts.push(Fact::new("", text));
    }
    facts.extend(history(scene));
    if let Some(client) = &scene.client {
        let asked = scene.drill.spec.load.commits_per_second;
        facts.extend(load(client, asked));
    }
    // The client pod is not running yet in earlier phases, and is being removed in later ones.
    let phase = scene.drill.status.as_ref().and_then(|s| s.phase);
    let answers = phase.is_some_and(|p| (DrillPhase::Loading..=DrillPhase::Checking).contains(&p));
    if let Some(why) = scene.trouble.as_ref().filter(|_| answers) {
        facts.push(Fact::new(
            "commits",
            format!("live data is unavailable: {why}"),
        ));
    }
    facts
}

fn under_way(scene: &Scene) -> Fact {
    let status = scene.drill.status.as_ref();
    let text = match status.and_then(|s| s.phase) {
        None if scene.overdue => {
            "the operator has not picked up the drill: check that it is running and has the same version as this CLI"
        }
        None => "FailoverDrill created; waiting for the operator",
        Some(DrillPhase::Waiting) => {
            let message = status.and_then(|s| s.message.as_deref());
            return Fact::new(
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
    Fact::new("status", text)
}

/// Returns the lines for the expected result, the injected fault and the new primary.
fn history(scene: &Scene) -> Vec<Fact> {
    let Some(status) = &scene.drill.status else {
        return Vec::new();
    };
    let mut facts = Vec::new();
    if let Some(expected) = &status.expected {
        facts.push(Fact::new("expected", expected.clone()));
    }
    if let Some(broken) = &status.broken {
        let done = match scene.drill.spec.fault.kind {
            FaultKind::PodKilled => format!("pod {broken} was killed"),
            FaultKind::HandOver => format!("a switchover from {broken} was requested"),
            FaultKind::Frozen => format!("{broken} was frozen"),
            FaultKind::ZoneLost => format!("all instances in the zone of {broken} were frozen"),
            FaultKind::RegionLost => format!("all instances in the region of {broken} were frozen"),
        };
        let at = status.broken_at.as_ref().map_or_else(String::new, |at| {
            at.0.strftime(" at %H:%M:%S UTC").to_string()
        });
        facts.push(Fact::new("fault", format!("{done}{at}")));
        let measured = status.measured.as_ref().and_then(|m| m.primary.as_ref());
        let primary = measured.or(scene.primary.as_ref());
        facts.extend(match primary.filter(|p| *p != broken) {
            Some(next) => Some(Fact::new("primary", format!("{next} was promoted"))),
            None if ended(&scene.drill).is_none() => {
                Some(Fact::of_now("primary", "no standby has been promoted yet"))
            }
            None => None,
        });
    }
    facts
}

/// Returns the live lines for throughput, downtime and synthetic requests.
fn load(client: &Progress, asked: i32) -> Vec<Fact> {
    let Some(last) = client.seconds.last() else {
        return Vec::new();
    };
    let mut text = format!("{} in the last second", last.acknowledged);
    if last.acknowledged > 0 {
        let _ = write!(text, ", maximum latency {} ms", last.slowest_millis);
    }
    let silent = client.silent_millis.unwrap_or(0);
    let gap = client.measured.gap_millis.max(silent);
    let mut facts = vec![
        Fact::of_now("commits", text),
        Fact::of_now("", bars(&client.seconds, asked)),
        Fact::of_now(
            "downtime",
            format!("{} without an acknowledged commit", seconds(gap)),
        ),
    ];
    facts.extend(client.requests.as_ref().map(|requests| {
        let (accepted, open) = (requests.accepted, requests.open);
        Fact::of_now(
            "requests",
            format!("{accepted} accepted, {open} still open"),
        )
    }));
    facts
}

/// Draws one bar per second: full height at `target_rate` acknowledged commits, and `_` for none.
fn bars(seconds: &[Second], asked: i32) -> String {
    const HEIGHTS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let asked = u64::from(asked.unsigned_abs()).max(1);
    let bar = |second: &Second| match u64::from(second.acknowledged) {
        0 => '_',
        acknowledged => {
            let eighths = usize::try_from(acknowledged * 8 / asked).unwrap_or(8);
            let height = HEIGHTS.get(eighths.saturating_sub(1));
            height.copied().unwrap_or('█')
        }
    };
    seconds.iter().map(bar).collect()
}

/// Formats milliseconds as seconds with two decimals.
fn seconds(millis: i64) -> String {
    format!("{}.{:02} s", millis / 1000, millis % 1000 / 10)
}

/// Renders the final result, starting with the verdict and its reason.
pub(super) fn conclusion(scene: &Scene, verdict: DrillVerdict) -> String {
    let status = scene.drill.status.clone().unwrap_or_default();
    let why = status.message.filter(|m| !m.is_empty());
    let mut out = match why {
        Some(why) => format!("{verdict:?}: {why}\n"),
        None => format!("{verdict:?}\n"),
    };
    let mut facts = history(scene);
    if let Some(measured) = &status.measured {
        let limit = scene.drill.spec.expect.writes_again_seconds;
        facts.extend(figures(measured, status.broken.is_some(), limit));
    }
    facts.extend(status.requests.as_ref().map(|r| {
        let text = format!(
            "{} accepted, {} still open, {} lost, {} duplicated",
            r.accepted, r.open, r.lost, r.doubled
        );
        Fact::new("requests", text)
    }));
    if let Some(client) = scene.client.as_ref().filter(|c| !c.seconds.is_empty()) {
        let asked = scene.drill.spec.load.commits_per_second;
        facts.push(Fact::new("", bars(&client.seconds, asked)));
    }
    for fact in facts {
        let _ = writeln!(out, "{}", fact.line());
    }
    let _ = writeln!(
        out,
        "HTML report: kubectl domicile drill-report {} -n {} --out report.html",
        scene.drill.name_any(),
        scene.drill.namespace().unwrap_or_default()
    );
    out
}

/// Returns the result of a finished drill, for `-o json`.
pub(super) fn result_json(drill: &FailoverDrill) -> Value {
    json!({ "namespace": drill.namespace(), "name": drill.name_any(), "spec": drill.spec, "status": drill.status })
}

fn figures(measured: &DrillMeasured, broken: bool, limit: i32) -> Vec<Fact> {
    let mut facts = Vec::new();
    if broken {
        let gap = seconds(measured.gap_millis);
        let text = format!("{gap} without an acknowledged commit (RTO: {limit} s)");
        facts.push(Fact::new("downtime", text));
    }
    let mut commits = format!(
        "{} acknowledged, {} lost, {} duplicated",
        measured.acknowledged, measured.lost, measured.doubled
    );
    if measured.unanswered > 0 {
        let _ = write!(commits, "; {} unacknowledged", measured.unanswered);
    }
    facts.push(Fact::new("commits", commits));
    facts
}

#[cfg(test)]
mod tests;
