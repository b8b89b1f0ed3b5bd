//! Renders one privacy request with its state and evidence for each target.
//!
//! The gateway's response contains no personal data of the data subject.

use jiff::Timestamp;

use super::page::Page;
use super::{deadline, evidence};
use domicile_rights::gateway::answers::{Acceptance, Omission, Request, Step};

/// Renders the request as text.
#[must_use]
pub fn render(request: &Request, now: Timestamp) -> String {
    let mut page = Page::default();
    page.line(format!(
        "{}  {}, {}",
        request.id, request.kind, request.state
    ));
    page.line(format!("  laws      {}", request.regimes.join(", ")));
    page.line(format!("  received  {}", day(request.received_at)));
    match request.closed_at {
        Some(at) => page.line(format!("  ended     {}", day(at))),
        None => {
            let due = request.extended_to.unwrap_or(request.answer_by);
            page.line(format!("  due       {}", deadline(Some(due), now)));
        }
    }
    if let Some(at) = request.fetch_by {
        page.line(format!("  export    can be downloaded until {}", day(at)));
    }
    if let Some(decision) = &request.decision {
        let outcome = decision.outcome.as_ref().map(|o| format!(": {o}"));
        page.line(format!(
            "  decided   by {}, {}{}",
            decision.by,
            day(decision.at),
            outcome.unwrap_or_default()
        ));
    }
    if let Some(why) = &request.held_up {
        page.line(format!("  blocked   {}", why.detail));
    }
    for step in &request.steps {
        page.line("");
        page.line(format!("  {:<18} {}", step.target, standing(step)));
        for line in step.evidence.iter().flat_map(evidence::lines) {
            page.line(format!("    {line}"));
        }
        for omission in &step.omissions {
            page.line(format!("    not covered: {}", left_out(omission)));
        }
    }
    page.text() + &secret_warnings(request)
}

/// Returns one warning line for each target whose export may contain secrets.
#[must_use]
pub fn secret_warnings(request: &Request) -> String {
    let mut page = Page::default();
    for step in request
        .steps
        .iter()
        .filter(|s| !s.possible_secrets.is_empty())
    {
        page.line(format!(
            "warning: the export of target {} may contain secrets: {}. Remove these fields before you deliver the export, and add them to \
             `withhold` in the target's configuration",
            step.target,
            step.possible_secrets.join(", ")
        ));
    }
    page.text()
}

/// Describes data that the rules do not cover, and whether that omission is accepted.
fn left_out(omission: &Omission) -> String {
    let about = &omission.about;
    match (&omission.accepted, &omission.detail) {
        (Some(accepted), _) => format!("{about} ({})", accepted_because(accepted)),
        // An omission without a name uses its detail as `about`, so do not print it twice.
        (None, Some(detail)) if detail != about => {
            format!("{about} (omission not accepted): {detail}")
        }
        (None, _) => format!("{about} (omission not accepted)"),
    }
}

/// Formats the reason code of an accepted omission, with the user's justification if there is one.
pub(super) fn accepted_because(accepted: &Acceptance) -> String {
    match &accepted.because {
        Some(because) => format!("{}: {because}", accepted.reason),
        None => accepted.reason.clone(),
    }
}

/// Describes the outcome of a step, or its state and last failure if it has not finished.
fn standing(step: &Step) -> String {
    match (&step.outcome, &step.last_failure) {
        (Some(outcome), _) => {
            let until = step.until.map(|at| format!(" until {}", day(at)));
            let section = step.section.as_ref().map(|s| format!(" under {s}"));
            [Some(outcome.clone()), until, section]
                .into_iter()
                .flatten()
                .collect()
        }
        (None, Some(reason)) => {
            let detail = step.detail.as_deref().unwrap_or("no details available");
            format!("{}: {reason}: {detail}", step.state)
        }
        (None, None) => step.state.clone(),
    }
}

fn day(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M UTC").to_string()
}
