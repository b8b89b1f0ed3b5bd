//! One workflow: its requests by state and by target, and for each target that fails what is wrong.

use jiff::Timestamp;
use kube::ResourceExt;

use super::page::Page;
use super::proof::accepted_because;
use super::{Picture, far, troubles};
use domicile_api::names;
use domicile_rights::gateway::answers::{HeldUp, Tally, TargetTally};

/// The picture as text.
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
                "  no gateway could be asked ({why}); from the status:"
            ));
            match workflow.status.as_ref().and_then(|s| s.backlog.as_ref()) {
                Some(backlog) => {
                    let next = backlog.nearest_deadline.as_ref().map(|t| t.0);
                    page.line(format!("  open     {}", backlog.open));
                    page.line(format!("  next     {}", deadline(next, now)));
                    page.line(format!("  late     {}", backlog.projected_late));
                }
                None => page.line("  open     unknown: the ledger was not read yet"),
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
        page.line(format!("  ended    {} (within a day)", ended.join(", ")));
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
            "TARGET", "TO DO", "AT WORK", "SETTLING", "FAILING", "RAISED", "OVERDUE"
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

/// A target's name; exports from it are counted apart.
fn label(target: &TargetTally) -> String {
    let exports = if target.exports { " (copies)" } else { "" };
    format!("{}{exports}", target.target)
}

/// What is wrong with a target, in lines.
fn wrong(target: &TargetTally, picture: &Picture, now: Timestamp) -> Vec<String> {
    let name = &label(target);
    if target.retired {
        let mut lines = vec![format!(
            "{name} is gone from the workflow, and requests wait for it ({}): put it back, or end the wait (reason: switched-off, \
             renamed or erased-by-hand)",
            target.undone()
        )];
        lines.extend(retire_command(&target.target, picture));
        return lines;
    }
    if let Some(HeldUp { reason, detail }) = &target.held_up {
        let tried = match reason.as_str() {
            "no-worker" => "",
            _ => ", and is tried every few seconds",
        };
        return vec![format!(
            "{name} fails for everybody ({reason}){tried}: {detail}"
        )];
    }
    let Some(HeldUp { reason, detail }) = &target.last_failure else {
        return Vec::new();
    };
    let next = match target.next_try {
        Some(at) if at > now => format!(", next try in {}", far(at.duration_since(now))),
        Some(_) => ", next try now".to_owned(),
        None => String::new(),
    };
    vec![format!(
        "{name} fails for {} ({reason}{next}): {detail}",
        target.failing
    )]
}

/// What ends the wait for a target. None if its name isn't one that a workflow can have: people paste this into a shell.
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

/// What waits for a person.
fn waiting(page: &mut Page, tally: &Tally) {
    for (n, title, what) in [
        (
            tally.held,
            "held up",
            "done at every target, but the rules leave something out (see below): complete them, or say in spec.acceptedOmissions of the \
             workflow why it may be left out",
        ),
        (
            tally.nobody_found(),
            "in review",
            "no target had anything of the person. GET /v1/requests?state=in-review lists them; close each, or retry it",
        ),
        (
            tally.by_hand(),
            "to do by hand",
            "corrections and opt-outs. GET /v1/requests?state=in-review lists them; carry each out, and close it",
        ),
        (
            tally.in_state("ready"),
            "to hand over",
            "copies of people's data. GET /v1/requests?state=ready lists them; fetch each",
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
            ("fails", ..) => "fails".to_owned(),
            ("leaves-out", _, Some(about)) if finding.is_pending_review() => {
                format!(
                    "leaves out {about} (pending review; holds no request until the rules change)"
                )
            }
            ("leaves-out", Some(accepted), _) => {
                format!(
                    "leaves something out knowingly ({})",
                    accepted_because(accepted)
                )
            }
            ("leaves-out", None, Some(about)) if *about != finding.detail => {
                format!("leaves out {about}")
            }
            ("leaves-out", ..) => "leaves something out".to_owned(),
            _ => "could be better".to_owned(),
        };
        page.line(format!(
            "  rules of {} ({}): {weight}: {}",
            finding.target, finding.region, finding.detail
        ));
    }
}

/// When, and how far away that is.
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
