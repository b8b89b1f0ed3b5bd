//! Renders the requests of one workflow by state and by target, with the cause for each failing
//! target.

use jiff::Timestamp;
use kube::ResourceExt;

use super::page::Page;
use super::proof::accepted_because;
use super::{Picture, far, troubles};
use domicile_api::names;
use domicile_rights::gateway::answers::{HeldUp, Tally, TargetTally};

/// Renders the snapshot as text. Falls back to the workflow's status if no gateway responded.
#[must_use]
pub fn render(picture: &Picture, now: Timestamp) -> String {
    let workflow = &picture.workflow;
    let mut page = Page::default();
    page.line(format!(
        "{}/{}  ledger in store {}",
        workflow.namespace().unwrap_or_default(),
        workflow.name_any(),
        workflow.spec.ledger_ref.name
    ));
    match &picture.counts {
        Ok(tally) => {
            numbers(&mut page, tally, now);
            for target in &tally.targets {
                for line in wrong(target, picture, now) {
                    page.line(format!("  {line}"));
                }
            }
            waiting(&mut page, tally);
            findings(&mut page, tally);
        }
        Err(why) => {
            page.line(format!(
                "  failed to query a gateway ({why}); showing the counts from the workflow's status:"
            ));
            match workflow.status.as_ref().and_then(|s| s.backlog.as_ref()) {
                Some(backlog) => {
                    let next = backlog.nearest_deadline.as_ref().map(|t| t.0);
                    page.line(format!("  open     {}", backlog.open));
                    page.line(format!("  next due {}", deadline(next, now)));
                    page.line(format!("  late     {}", backlog.projected_late));
                }
                None => page.line("  open     unknown: the operator has not read the ledger yet"),
            }
        }
    }
    for (kind, status, message) in troubles(workflow) {
        page.line(format!("  {kind}={status}: {message}"));
    }
    page.text()
}

fn numbers(page: &mut Page, tally: &Tally, now: Timestamp) {
    page.line(format!(
        "  open     {}, next deadline {}",
        tally.open,
        deadline(tally.nearest_deadline, now)
    ));
    let ended = tally.ended.iter().filter(|e| e.count > 0);
    let ended: Vec<String> = ended.map(|e| format!("{} {}", e.count, e.state)).collect();
    if !ended.is_empty() {
        page.line(format!(
            "  ended    {} (in the last 24 hours)",
            ended.join(", ")
        ));
    }
    if !tally.requests.is_empty() {
        page.line("");
        page.line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "STATE", "REQUESTS", "< 30 D", "< 7 D", "< 1 D", "OVERDUE"
        ));
    }
    for state in &tally.requests {
        page.line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9}",
            state.state,
            state.count,
            state.within_month,
            state.within_week,
            state.within_day,
            state.overdue
        ));
    }
    if !tally.targets.is_empty() {
        page.line("");
        page.line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "TARGET", "PENDING", "RUNNING", "SETTLING", "FAILING", "ESCALATED", "OVERDUE"
        ));
    }
    for target in &tally.targets {
        page.line(format!(
            "  {:<18} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
            label(target),
            target.ready + target.waiting + target.parked,
            target.leased,
            target.settling,
            target.failing,
            target.raised,
            target.overdue
        ));
    }
}

/// Returns the target's name, with a suffix for its export steps, which are counted separately.
fn label(target: &TargetTally) -> String {
    let exports = if target.exports { " (exports)" } else { "" };
    format!("{}{exports}", target.target)
}

/// Describes why a target is failing. Returns no lines for a healthy target.
fn wrong(target: &TargetTally, picture: &Picture, now: Timestamp) -> Vec<String> {
    let name = &label(target);
    if target.retired {
        let mut lines = vec![format!(
            "target {name} was removed from the workflow, but requests are still waiting for it ({}). Add the target back, or retire it \
             with the reason switched-off, renamed or erased-by-hand:",
            target.pending_steps()
        )];
        lines.extend(retire_command(&target.target, picture));
        return lines;
    }
    if let Some(HeldUp { reason, detail }) = &target.held_up {
        let tried = match reason.as_str() {
            "no-worker" => "",
            _ => "; retrying every few seconds",
        };
        return vec![format!(
            "target {name} is failing for all requests: {detail} (error category: {reason}{tried})"
        )];
    }
    let Some(HeldUp { reason, detail }) = &target.last_failure else {
        return Vec::new();
    };
    let next = match target.next_try {
        Some(at) if at > now => format!("; next retry in {}", far(at.duration_since(now))),
        Some(_) => "; retrying now".to_owned(),
        None => String::new(),
    };
    vec![format!(
        "target {name} is failing for {} request(s): {detail} (error category: {reason}{next})",
        target.failing
    )]
}

/// Returns the curl command that retires a target. Users paste it into a shell, so it is `None`
/// unless the name contains only characters that are valid in a target name.
fn retire_command(target: &str, picture: &Picture) -> Option<String> {
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let service = names::rights::gateway_service(&picture.workflow.name_any());
    let namespace = picture.workflow.namespace().unwrap_or_default();
    let port = names::rights::GATEWAY_PORT;
    target.bytes().all(plain).then(|| {
        format!(
            "  curl --cacert ca.crt -H \"Authorization: Bearer $TOKEN\" -H 'Content-Type: application/json' \
             https://{service}.{namespace}.svc:{port}/v1/targets/{target}/retire -d '{{\"reason\": \"switched-off\"}}'"
        )
    })
}

/// Lists the requests that need manual action, with instructions.
fn waiting(page: &mut Page, tally: &Tally) {
    for (n, title, what) in [
        (
            tally.held,
            "blocked by omissions",
            "all targets are done, but some data is not covered by the rules (see below). Extend the rules, or accept each omission in \
             the workflow's spec.acceptedOmissions",
        ),
        (
            tally.awaiting_no_match_review(),
            "in review",
            "no target had data for the data subject. List these requests with GET /v1/requests?state=in-review, then close or retry \
             each one",
        ),
        (
            tally.awaiting_manual_execution(),
            "manual action needed",
            "corrections and opt-outs. List them with GET /v1/requests?state=in-review, then carry out and close each one",
        ),
        (
            tally.count_in_state("ready"),
            "ready for delivery",
            "exports for access requests. List them with GET /v1/requests?state=ready, then download each one",
        ),
    ] {
        if n > 0 {
            page.line(format!("  {title} ({n}): {what}"));
        }
    }
}

fn findings(page: &mut Page, tally: &Tally) {
    for finding in &tally.findings {
        let weight = match (finding.weight.as_str(), &finding.accepted, &finding.about) {
            ("fails", ..) => "error".to_owned(),
            ("leaves-out", _, Some(about)) if finding.is_pending_review() => {
                format!(
                    "omission {about} (pending review; blocks no request until the rules change)"
                )
            }
            ("leaves-out", Some(accepted), _) => {
                format!("accepted omission ({})", accepted_because(accepted))
            }
            ("leaves-out", None, Some(about)) if *about != finding.detail => {
                format!("omission {about}")
            }
            ("leaves-out", ..) => "omission".to_owned(),
            _ => "advice".to_owned(),
        };
        page.line(format!(
            "  rules of target {} ({}): {weight}: {}",
            finding.target, finding.region, finding.detail
        ));
    }
}

/// Formats a deadline with the time that remains or has passed.
pub fn deadline(at: Option<Timestamp>, now: Timestamp) -> String {
    let Some(at) = at else {
        return "none".to_owned();
    };
    let left = at.duration_since(now);
    let day = at.strftime("%Y-%m-%d %H:%M UTC");
    if left.is_negative() {
        format!("{day} ({} ago)", far(left))
    } else {
        format!("{day} (in {})", far(left))
    }
}
