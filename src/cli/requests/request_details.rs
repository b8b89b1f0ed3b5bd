//! Renders one privacy request as text for `kubectl domicile requests WORKFLOW REQUEST`: its state,
//! its deadline and its steps.
//!
//! The request, as the gateway (the HTTPS API) returns it, contains no personal data of the data
//! subject.

use jiff::Timestamp;

use super::{evidence, format_deadline};
use crate::terminal_text::TerminalText;
use domicile_gateway::api_types::{Acceptance, Omission, Request, Step};

/// Renders the request as text.
#[must_use]
pub fn render(request: &Request, now: Timestamp) -> String {
    let mut out = TerminalText::default();
    out.push_line(format!(
        "{}  {}, {}",
        request.id, request.kind, request.state
    ));
    if !request.purposes.is_empty() {
        out.push_line(format!("  purposes  {}", request.purposes.join(", ")));
    }
    if let Some(source) = &request.source {
        out.push_line(format!("  source    {source}"));
    }
    out.push_line(format!("  laws      {}", request.regimes.join(", ")));
    out.push_line(format!("  received  {}", format_time(request.received_at)));
    match request.closed_at {
        Some(at) => out.push_line(format!("  ended     {}", format_time(at))),
        None => {
            let due = request.extended_to.unwrap_or(request.answer_by);
            out.push_line(format!("  due       {}", format_deadline(Some(due), now)));
        }
    }
    if let Some(outcome) = &request.outcome {
        let reason = outcome.reason.as_ref().map(|reason| format!(": {reason}"));
        out.push_line(format!(
            "  outcome   {}{}",
            outcome.disposition,
            reason.unwrap_or_default()
        ));
        for (label, items) in [
            ("grounds", &outcome.grounds),
            ("limited", &outcome.limitations),
            ("omitted", &outcome.omitted),
        ] {
            for item in items {
                out.push_line(format!("  {label}   {item}"));
            }
        }
    }
    if let Some(work) = &request.manual_work {
        out.push_line(format!(
            "  by staff  {}",
            [&work.purposes[..], &work.targets].concat().join(", ")
        ));
    }
    if let Some(assignee) = &request.assignee {
        out.push_line(format!("  assignee  {assignee}"));
    }
    if let Some(at) = request.fetch_by {
        out.push_line(format!(
            "  export    can be downloaded until {}",
            format_time(at)
        ));
    }
    if let Some(decision) = &request.decision {
        let outcome = decision.outcome.as_ref().map(|o| format!(": {o}"));
        out.push_line(format!(
            "  decided   by {}, {}{}",
            decision.by,
            format_time(decision.at),
            outcome.unwrap_or_default()
        ));
    }
    if let Some(cause) = &request.waiting_for {
        out.push_line(format!("  waiting   for {cause}"));
    }
    if let Some(access) = request.awaited_access {
        out.push_line(format!("  follows   access request {access}"));
    }
    if let Some(blocker) = &request.held_up {
        out.push_line(format!("  blocked   {}", blocker.detail));
    }
    for step in &request.steps {
        out.push_line("");
        let label = match step
            .manual
            .then_some("manual")
            .or(step.operation.as_deref())
        {
            Some(note) => format!("{} ({note})", step.target),
            None => step.target.clone(),
        };
        out.push_line(format!("  {label:<18} {}", describe_step(step)));
        for line in step.evidence.iter().flat_map(evidence::render) {
            out.push_line(format!("    {line}"));
        }
        for omission in &step.omissions {
            out.push_line(format!("    not covered: {}", describe_omission(omission)));
        }
    }
    out.into_string() + &secret_warnings(request)
}

/// Returns one warning line for each target whose export may contain secrets.
#[must_use]
pub fn secret_warnings(request: &Request) -> String {
    let mut out = TerminalText::default();
    for step in request
        .steps
        .iter()
        .filter(|s| !s.possible_secrets.is_empty())
    {
        out.push_line(format!(
            "warning: the export of target {} may contain secrets: {}. Remove these fields before you deliver the export",
            step.target,
            step.possible_secrets.join(", ")
        ));
    }
    out.into_string()
}

/// Describes an omission (data in a target that the configured erasure rules do not cover), and
/// whether a user has accepted it.
fn describe_omission(omission: &Omission) -> String {
    let about = &omission.about;
    match (&omission.accepted, &omission.detail) {
        (Some(accepted), _) => format!("{about} ({})", format_acceptance(accepted)),
        // An omission without a name uses its detail as `about`, so do not print it twice.
        (None, Some(detail)) if detail != about => {
            format!("{about} (omission not accepted): {detail}")
        }
        (None, _) => format!("{about} (omission not accepted)"),
    }
}

/// Formats the reason code of an accepted omission, with the user's justification if there is one.
pub(super) fn format_acceptance(accepted: &Acceptance) -> String {
    match &accepted.because {
        Some(justification) => format!("{}: {justification}", accepted.reason),
        None => accepted.reason.clone(),
    }
}

/// Describes the outcome of a step, or its state and what delays it if it has not finished.
/// `until` is the time by which the erased data is also gone from files, replicas and backups.
fn describe_step(step: &Step) -> String {
    match (&step.outcome, &step.last_failure) {
        (Some(_), _) if !step.unbounded_residue.is_empty() => format!(
            "done, with no time limit for residue in: {}",
            step.unbounded_residue.join(", ")
        ),
        (Some(outcome), _) => {
            let until = step.until.map(|at| format!(" until {}", format_time(at)));
            let section = step.section.as_ref().map(|s| format!(" under {s}"));
            [Some(outcome.clone()), until, section]
                .into_iter()
                .flatten()
                .collect()
        }
        (None, _) if let Some(blocker) = &step.held_up => {
            format!("{}: {}: {}", step.state, blocker.reason, blocker.detail)
        }
        (None, Some(reason)) => {
            let detail = step.detail.as_deref().unwrap_or("no details available");
            format!("{}: {reason}: {detail}", step.state)
        }
        (None, None) => step.state.clone(),
    }
}

fn format_time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M UTC").to_string()
}
