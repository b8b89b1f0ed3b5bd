//! Renders the text output of `kubectl domicile requests WORKFLOW`: the privacy requests of one
//! `RightsWorkflow` by state and by target, with the cause for each failing target.
//!
//! The counts come from a gateway (the workflow's HTTPS API), which reads the ledger. An omission
//! is data in a target that the configured erasure rules do not cover.

use jiff::Timestamp;
use kube::ResourceExt;

use super::request_details::format_acceptance;
use super::{RequestsSnapshot, format_duration, unhealthy_conditions};
use crate::terminal_text::TerminalText;
use domicile_api::names;
use domicile_gateway::api_types::{HeldUp, RequestCounts, TargetCounts};
use domicile_requests::model::is_pending_grant;

/// Renders the snapshot as text. Falls back to the workflow's status if no gateway responded.
#[must_use]
pub fn render(snapshot: &RequestsSnapshot, now: Timestamp) -> String {
    let workflow = &snapshot.workflow;
    let mut out = TerminalText::default();
    out.push_line(format!(
        "{}/{}  ledger in store {}",
        workflow.namespace().unwrap_or_default(),
        workflow.name_any(),
        workflow.spec.ledger_ref.name
    ));
    match &snapshot.counts {
        Ok(counts) => {
            write_counts(&mut out, counts, now);
            for target in &counts.targets {
                for line in target_problems(target, snapshot, now) {
                    out.push_line(format!("  {line}"));
                }
            }
            write_manual_actions(&mut out, counts);
            write_findings(&mut out, counts);
        }
        Err(error) => {
            out.push_line(format!(
                "  failed to query a gateway ({error}); showing the counts from the workflow's status:"
            ));
            match workflow.status.as_ref().and_then(|s| s.backlog.as_ref()) {
                Some(backlog) => {
                    let next_deadline = backlog.nearest_deadline.as_ref().map(|t| t.0);
                    out.push_line(format!("  open     {}", backlog.open));
                    out.push_line(format!(
                        "  next due {}",
                        format_deadline(next_deadline, now)
                    ));
                    out.push_line(format!("  late     {}", backlog.projected_late));
                }
                None => {
                    out.push_line("  open     unknown: the operator has not read the ledger yet");
                }
            }
        }
    }
    for (kind, status, message) in unhealthy_conditions(workflow) {
        out.push_line(format!("  {kind}={status}: {message}"));
    }
    out.into_string()
}

/// Writes the tables of requests by state and of steps by target. `settling` steps await a second
/// verification of their erasure, `raised` steps are failing close to their deadline, and `parked`
/// steps await the approval of their request.
fn write_counts(out: &mut TerminalText, counts: &RequestCounts, now: Timestamp) {
    out.push_line(format!(
        "  open     {}, next deadline {}",
        counts.open,
        format_deadline(counts.nearest_deadline, now)
    ));
    let ended = counts.ended.iter().filter(|e| e.count > 0);
    // These are states, not outcomes, and a denied request has no state of its own.
    let label = |state: &str| state.replace("withdrawn", "withdrawn or denied");
    let ended: Vec<String> = ended
        .map(|e| format!("{} {}", e.count, label(&e.state)))
        .collect();
    if !ended.is_empty() {
        out.push_line(format!(
            "  ended    {} (in the last 24 hours)",
            ended.join(", ")
        ));
    }
    if !counts.requests.is_empty() {
        out.push_line("");
        out.push_line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "STATE", "REQUESTS", "< 30 D", "< 7 D", "< 1 D", "OVERDUE"
        ));
    }
    for state in &counts.requests {
        out.push_line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9}",
            state.state,
            state.count,
            state.within_month,
            state.within_week,
            state.within_day,
            state.overdue
        ));
    }
    if !counts.targets.is_empty() {
        out.push_line("");
        out.push_line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "TARGET", "PENDING", "RUNNING", "SETTLING", "FAILING", "ESCALATED", "OVERDUE"
        ));
    }
    for target in &counts.targets {
        out.push_line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
            target_label(target),
            target.ready + target.waiting + target.parked,
            target.leased,
            target.settling,
            target.failing,
            target.raised,
            target.overdue
        ));
    }
}

/// Returns the target's name, with a suffix for operations other than erasure, which are counted separately.
fn target_label(target: &TargetCounts) -> String {
    match target
        .operation
        .as_deref()
        .or(target.exports.then_some("exports"))
    {
        Some(operation) => format!("{} ({operation})", target.target),
        None => target.target.clone(),
    }
}

/// Describes why a target is failing. Returns no lines for a healthy target.
fn target_problems(
    target: &TargetCounts,
    snapshot: &RequestsSnapshot,
    now: Timestamp,
) -> Vec<String> {
    let name = &target_label(target);
    if target.retired {
        let mut lines = vec![format!(
            "target {name} was removed from the workflow, but requests are still waiting for it ({}). Add the target back, or retire it \
             with the reason switched-off, renamed or erased-by-hand:",
            target.pending_steps()
        )];
        lines.extend(retire_command(&target.target, snapshot));
        return lines;
    }
    let failure = target.held_up.as_ref().or(target.last_failure.as_ref());
    if let Some(failure) = failure.filter(|failure| is_pending_grant(&failure.detail)) {
        return vec![format!("target {name} is waiting: {}", failure.detail)];
    }
    if let Some(HeldUp { reason, detail }) = &target.held_up {
        let retry_note = match reason.as_str() {
            "no-worker" => "",
            _ => "; retrying every few seconds",
        };
        return vec![format!(
            "target {name} is failing for all requests: {detail} (error category: {reason}{retry_note})"
        )];
    }
    let Some(HeldUp { reason, detail }) = &target.last_failure else {
        return Vec::new();
    };
    let next_retry = match target.next_try {
        Some(at) if at > now => format!(
            "; next retry in {}",
            format_duration(at.duration_since(now))
        ),
        Some(_) => "; retrying now".to_owned(),
        None => String::new(),
    };
    vec![format!(
        "target {name} is failing for {} request(s): {detail} (error category: {reason}{next_retry})",
        target.failing
    )]
}

/// Returns the curl command that retires a target, so that requests stop waiting for it.
///
/// Returns `None` if `target` has a character that is invalid in a target name, because users paste
/// the command into a shell.
fn retire_command(target: &str, snapshot: &RequestsSnapshot) -> Option<String> {
    let is_safe = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let service = names::rights::gateway_service(&snapshot.workflow.name_any());
    let namespace = snapshot.workflow.namespace().unwrap_or_default();
    let port = names::rights::GATEWAY_PORT;
    target.bytes().all(is_safe).then(|| {
        format!(
            "  curl --cacert ca.crt -H \"Authorization: Bearer $TOKEN\" -H 'Content-Type: application/json' \
             https://{service}.{namespace}.svc:{port}/v1/targets/{target}/retire -d '{{\"reason\": \"switched-off\"}}'"
        )
    })
}

/// Lists the requests that need manual action, with instructions.
fn write_manual_actions(out: &mut TerminalText, counts: &RequestCounts) {
    for (count, title, instructions) in [
        (
            counts.held,
            "blocked by omissions",
            "all targets are done, but data may remain. Extend the rules, or accept each omission below in the workflow's \
             spec.acceptedOmissions. A rule that came too late appears only in its requests, with the remedy in heldUp. List them with \
             GET /v1/requests?state=in-review",
        ),
        (
            counts.awaiting_no_match_review(),
            "in review",
            "no target had data for the data subject. List these requests with GET /v1/requests?state=in-review, then close or retry \
             each one",
        ),
        (
            counts.awaiting_manual_execution(),
            "manual action needed",
            "corrections and opt-outs. List them with GET /v1/requests?state=in-review, then carry out and close each one",
        ),
        (
            counts.count_in_state("ready"),
            "ready for delivery",
            "exports for access requests. List them with GET /v1/requests?state=ready, then download each one",
        ),
    ] {
        if count > 0 {
            out.push_line(format!("  {title} ({count}): {instructions}"));
        }
    }
}

/// Lists the problems that workers found when they checked the erasure rules against the targets.
/// `weight` is the severity: `fails` is an error, `leaves-out` an omission, and anything else
/// advice.
fn write_findings(out: &mut TerminalText, counts: &RequestCounts) {
    for finding in &counts.findings {
        let severity = match (finding.weight.as_str(), &finding.accepted, &finding.about) {
            _ if is_pending_grant(&finding.detail) => "pending".to_owned(),
            ("fails", ..) => "error".to_owned(),
            ("leaves-out", Some(accepted), _) => {
                format!("accepted omission ({})", format_acceptance(accepted))
            }
            ("leaves-out", None, Some(about)) if *about != finding.detail => {
                format!("omission {about}")
            }
            ("leaves-out", ..) => "omission".to_owned(),
            _ => "advice".to_owned(),
        };
        out.push_line(format!(
            "  rules of target {} ({}): {severity}: {}",
            finding.target, finding.region, finding.detail
        ));
    }
}

/// Formats a deadline with the time that remains or has passed.
pub fn format_deadline(at: Option<Timestamp>, now: Timestamp) -> String {
    let Some(at) = at else {
        return "none".to_owned();
    };
    let remaining = at.duration_since(now);
    let formatted = at.strftime("%Y-%m-%d %H:%M UTC");
    if remaining.is_negative() {
        format!("{formatted} ({} ago)", format_duration(remaining))
    } else {
        format!("{formatted} (in {})", format_duration(remaining))
    }
}
