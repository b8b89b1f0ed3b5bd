//! Renders the table that `kubectl domicile requests` prints without arguments: one row per
//! `RightsWorkflow`, with the numbers of its privacy requests and the main reason why they are not
//! completing.

use kube::ResourceExt;

use super::{RequestsSnapshot, unhealthy_conditions};
use crate::terminal_text::TerminalText;
use domicile_gateway::api_types::{RequestCounts, TargetCounts};

/// Renders the table. If `namespace` is `None`, workflow names are prefixed with their namespace.
#[must_use]
pub fn render(snapshots: &[RequestsSnapshot], namespace: Option<&str>) -> String {
    let mut out = TerminalText::default();
    if snapshots.is_empty() {
        out.push_line(match namespace {
            Some(namespace) => {
                format!("no RightsWorkflows found in namespace {namespace}; use -A to list all namespaces")
            }
            None => "no RightsWorkflows found in any namespace".to_owned(),
        });
        return out.into_string();
    }
    let name = |p: &RequestsSnapshot| match namespace {
        Some(_) => p.workflow.name_any(),
        None => format!(
            "{}/{}",
            p.workflow.namespace().unwrap_or_default(),
            p.workflow.name_any()
        ),
    };
    let names = snapshots.iter().map(|p| name(p).chars().count());
    let width = names.max().unwrap_or(0).max("WORKFLOW".len());
    let row = |name: &str, cells: [&str; 4], message: &str| {
        let [open, review, failing, late] = cells;
        format!("{name:<width$} {open:>9} {review:>9} {failing:>9} {late:>9}  {message}")
    };
    out.push_line(row(
        "WORKFLOW",
        ["OPEN", "IN REVIEW", "FAILING", "LATE"],
        "MESSAGE",
    ));
    for snapshot in snapshots {
        let cells =
            summary_counts(snapshot).map(|n| n.map_or_else(|| "?".to_owned(), |n| n.to_string()));
        let cells = cells.each_ref().map(String::as_str);
        let message = main_problem(snapshot).unwrap_or_default();
        out.push_line(row(&name(snapshot), cells, &message));
    }
    out.into_string()
}

/// Returns the numbers of open, in-review, failing and late requests, each `None` if unknown.
///
/// One request can fail at several targets, so the failing count is the maximum over all targets,
/// which is a lower bound.
pub(super) fn summary_counts(snapshot: &RequestsSnapshot) -> [Option<u64>; 4] {
    let status = snapshot.workflow.status.as_ref();
    let backlog = status.and_then(|s| s.backlog.as_ref());
    let projected = backlog.map(|b| u64::try_from(b.projected_late).unwrap_or(0));
    match &snapshot.counts {
        Ok(counts) => {
            let overdue: u64 = counts.requests.iter().map(|r| r.overdue).sum();
            [
                counts.open,
                counts.count_in_state("in-review"),
                counts.targets.iter().map(failing_steps).max().unwrap_or(0),
                overdue.max(projected.unwrap_or(0)),
            ]
            .map(Some)
        }
        Err(_) => [
            backlog.map(|b| u64::try_from(b.open).unwrap_or(0)),
            None,
            None,
            projected,
        ],
    }
}

/// Returns the number of steps that cannot make progress at a target. For a target that was removed
/// from the workflow (`retired`), these are all incomplete steps.
fn failing_steps(target: &TargetCounts) -> u64 {
    if target.retired {
        target.pending_steps()
    } else {
        target.failing
    }
}

/// Returns the most serious reason why requests are not completing.
pub(super) fn main_problem(snapshot: &RequestsSnapshot) -> Option<String> {
    let unhealthy = unhealthy_conditions(&snapshot.workflow);
    let condition_message = |types: &[&str]| {
        let condition = unhealthy.iter().find(|(kind, ..)| types.contains(kind));
        condition.map(|(_, _, message)| (*message).to_owned())
    };
    let from_counts = |reason: fn(&RequestCounts) -> Option<String>| {
        snapshot.counts.as_ref().ok().and_then(reason)
    };
    condition_message(&["Ready", "Stalled"])
        .or_else(|| from_counts(target_problem))
        .or_else(|| from_counts(rule_problem))
        .or_else(|| {
            unhealthy
                .first()
                .map(|(_, _, message)| (*message).to_owned())
        })
        .or_else(|| {
            let reason = snapshot.counts.as_ref().err()?;
            Some(format!("failed to query a gateway: {reason}"))
        })
        .or_else(|| from_counts(pending_manual_action))
}

/// Returns the error of a failing target, preferring one that blocks all of its steps (`held_up`).
fn target_problem(counts: &RequestCounts) -> Option<String> {
    let blocked = counts.targets.iter().find_map(|t| {
        let failure = t.held_up.as_ref()?;
        Some(format!("{}: {}", t.target, failure.detail))
    });
    blocked.or_else(|| {
        counts.targets.iter().find_map(|t| {
            let failure = t.last_failure.as_ref()?;
            Some(format!("{}: {}", t.target, failure.detail))
        })
    })
}

/// Returns the most serious problem with a target's erasure rules that needs a user's action.
fn rule_problem(counts: &RequestCounts) -> Option<String> {
    let serious = counts.findings.iter().filter(|f| f.needs_action());
    let worst = serious.min_by_key(|f| f.weight != "fails")?;
    Some(format!("{}: {}", worst.target, worst.detail))
}

fn pending_manual_action(counts: &RequestCounts) -> Option<String> {
    let message = if counts.awaiting_no_match_review() > 0 {
        "no target had data for some requests; close or retry them"
    } else if counts.awaiting_manual_execution() > 0 {
        "corrections or opt-outs must be carried out manually"
    } else if counts.count_in_state("ready") > 0 {
        "exports are ready for delivery"
    } else {
        return None;
    };
    Some(message.to_owned())
}
