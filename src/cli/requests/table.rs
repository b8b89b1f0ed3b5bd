//! Renders a table with one row per workflow, including the main reason why its requests are not
//! completing.

use kube::ResourceExt;

use super::page::Page;
use super::{Picture, troubles};
use domicile_rights::gateway::answers::Tally;

/// Renders the table. If `namespace` is `None`, workflow names are prefixed with their namespace.
#[must_use]
pub fn render(pictures: &[Picture], namespace: Option<&str>) -> String {
    let mut page = Page::default();
    if pictures.is_empty() {
        page.line(match namespace {
            Some(namespace) => {
                format!("no RightsWorkflows found in namespace {namespace}; use -A to list all namespaces")
            }
            None => "no RightsWorkflows found in any namespace".to_owned(),
        });
        return page.text();
    }
    let name = |p: &Picture| match namespace {
        Some(_) => p.workflow.name_any(),
        None => format!(
            "{}/{}",
            p.workflow.namespace().unwrap_or_default(),
            p.workflow.name_any()
        ),
    };
    let names = pictures.iter().map(|p| name(p).chars().count());
    let width = names.max().unwrap_or(0).max("WORKFLOW".len());
    let row = |name: &str, numbers: [&str; 4], why: &str| {
        let [open, review, failing, late] = numbers;
        format!("{name:<width$} {open:>9} {review:>9} {failing:>9} {late:>9}  {why}")
    };
    page.line(row(
        "WORKFLOW",
        ["OPEN", "IN REVIEW", "FAILING", "LATE"],
        "MESSAGE",
    ));
    for picture in pictures {
        let numbers = numbers(picture).map(|n| n.map_or_else(|| "?".to_owned(), |n| n.to_string()));
        let numbers = numbers.each_ref().map(String::as_str);
        let why = first_reason(picture).unwrap_or_default();
        page.line(row(&name(picture), numbers, &why));
    }
    page.text()
}

/// Returns the numbers of open, in-review, failing and late requests, each `None` if unknown.
///
/// One request can fail at several targets, so the failing count is the maximum over all targets,
/// which is a lower bound.
pub(super) fn numbers(picture: &Picture) -> [Option<u64>; 4] {
    let status = picture.workflow.status.as_ref();
    let backlog = status.and_then(|s| s.backlog.as_ref());
    let projected = backlog.map(|b| u64::try_from(b.projected_late).unwrap_or(0));
    match &picture.counts {
        Ok(tally) => {
            let overdue: u64 = tally.requests.iter().map(|r| r.overdue).sum();
            [
                tally.open,
                tally.count_in_state("in-review"),
                tally.targets.iter().map(failing).max().unwrap_or(0),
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

/// Returns the number of steps that cannot make progress at a target.
fn failing(target: &domicile_rights::gateway::answers::TargetTally) -> u64 {
    if target.retired {
        target.pending_steps()
    } else {
        target.failing
    }
}

/// Returns the most serious reason why requests are not completing.
pub(super) fn first_reason(picture: &Picture) -> Option<String> {
    let troubles = troubles(&picture.workflow);
    let condition = |wanted: &[&str]| {
        let found = troubles.iter().find(|(kind, ..)| wanted.contains(kind));
        found.map(|(_, _, message)| (*message).to_owned())
    };
    let counted = |why: fn(&Tally) -> Option<String>| picture.counts.as_ref().ok().and_then(why);
    condition(&["Ready", "Stalled"])
        .or_else(|| counted(target_reason))
        .or_else(|| counted(rule_reason))
        .or_else(|| {
            troubles
                .first()
                .map(|(_, _, message)| (*message).to_owned())
        })
        .or_else(|| {
            let why = picture.counts.as_ref().err()?;
            Some(format!("failed to query a gateway: {why}"))
        })
        .or_else(|| counted(review_reason))
}

fn target_reason(tally: &Tally) -> Option<String> {
    let held_up = tally.targets.iter().find_map(|t| {
        let why = t.held_up.as_ref()?;
        Some(format!("{}: {}", t.target, why.detail))
    });
    held_up.or_else(|| {
        tally.targets.iter().find_map(|t| {
            let why = t.last_failure.as_ref()?;
            Some(format!("{}: {}", t.target, why.detail))
        })
    })
}

fn rule_reason(tally: &Tally) -> Option<String> {
    let serious = tally.findings.iter().filter(|f| f.needs_action());
    let worst = serious.min_by_key(|f| f.weight != "fails")?;
    Some(format!("{}: {}", worst.target, worst.detail))
}

fn review_reason(tally: &Tally) -> Option<String> {
    let why = if tally.awaiting_no_match_review() > 0 {
        "no target had data for some requests; close or retry them"
    } else if tally.awaiting_manual_execution() > 0 {
        "corrections or opt-outs must be carried out manually"
    } else if tally.count_in_state("ready") > 0 {
        "exports are ready for delivery"
    } else {
        return None;
    };
    Some(why.to_owned())
}
