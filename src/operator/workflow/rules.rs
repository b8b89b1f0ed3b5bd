//! Derives the `RulesComplete` condition from the findings of the workers' coverage scans.
//!
//! An omission makes the condition false unless the spec accepts it, and advice never does. Rules
//! that cannot work are reported by `targets` instead. Messages contain only the object names that
//! the workers reported. This module does no I/O.

use super::observe::Observed;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::rights_workflow::AcceptedOmission;
use domicile_ledger::model::{Finding, Weight};

/// The maximum number of findings in a condition message. `kubectl domicile requests` shows all.
const TOLD: usize = 8;

/// Returns the findings of one severity with their target names, for targets that are still in the
/// spec.
pub fn findings(observed: &Observed, weight: Weight) -> impl Iterator<Item = (&str, &Finding)> {
    let targets = &observed.workflow.spec.targets;
    let all = observed.reading.tally().into_iter();
    all.flat_map(|t| &t.findings)
        .filter(move |(name, f)| f.weight == weight && targets.iter().any(|t| t.name == *name))
        .map(|(name, finding)| (name.as_str(), finding))
}

/// Returns the entry of `spec.acceptedOmissions` that accepts a finding, if any.
fn accepted<'o>(
    observed: &'o Observed,
    target: &str,
    finding: &Finding,
) -> Option<&'o AcceptedOmission> {
    let mut all = observed.workflow.spec.accepted_omissions.iter();
    all.find(|a| a.target == target && finding.is_called(&a.omission))
}

/// Formats a finding, including the name under which it can be accepted, if it has one.
fn named(target: &str, finding: &Finding) -> String {
    let detail = &finding.detail;
    match &finding.about {
        Some(about) if finding.weight == Weight::LeavesOut => {
            format!("target {target}, omission `{about}`: {detail}")
        }
        Some(about) if !detail.contains(about.as_str()) => {
            format!("target {target}: {about}: {detail}")
        }
        _ => format!("target {target}: {detail}"),
    }
}

/// Returns the accepted omissions that match no finding, because they are misspelled or a rule now
/// covers the data.
fn needless(observed: &Observed) -> Vec<String> {
    let found = |a: &&AcceptedOmission| {
        let mut all = findings(observed, Weight::LeavesOut);
        all.any(|(target, f)| a.target == target && f.is_called(&a.omission))
    };
    let all = observed.workflow.spec.accepted_omissions.iter();
    let all = all.filter(|a| !found(a));
    all.map(|a| format!("{} in target {}", a.omission, a.target))
        .collect()
}

fn listed(mut all: Vec<String>) -> Option<String> {
    if all.len() > TOLD {
        let more = all.split_off(TOLD).len();
        all.push(format!(
            "and {more} more (`kubectl domicile requests WORKFLOW` lists all findings)"
        ));
    }
    (!all.is_empty()).then(|| all.join("; "))
}

/// Returns the `RulesComplete` condition.
#[must_use]
pub fn verdict(observed: &Observed) -> ConditionDraft {
    let kind = conditions::RULES_COMPLETE;
    if observed.reading.tally().is_none() {
        return ConditionDraft::unknown(
            kind,
            reasons::UNKNOWN,
            "the coverage scan results are unknown because the operator has not read the ledger yet; see the BacklogKnown condition",
        );
    }
    let (mut open, mut knowingly, mut holds) = (Vec::new(), Vec::new(), false);
    for (target, finding) in findings(observed, Weight::LeavesOut) {
        match accepted(observed, target, finding) {
            Some(accepted) => knowingly.push(format!(
                "{} in target {target} (reason: {:?})",
                accepted.omission, accepted.reason
            )),
            None => {
                holds |= !finding.deferrable;
                open.push(named(target, finding));
            }
        }
    }
    let needless = listed(needless(observed))
        .map(|all| {
            format!(". These entries of spec.acceptedOmissions match no current omission: {all}")
        })
        .unwrap_or_default();
    if let Some(open) = listed(open) {
        let consequence = if holds {
            "Privacy requests stay open until each omission (data that the rules do not cover) has a rule or is accepted in \
             spec.acceptedOmissions"
        } else {
            "These omissions were first detected after an upgrade of Domicile. They are listed in the evidence, but do not keep \
             requests open until the target's rules next change. Add rules for these omissions, or accept them in \
             spec.acceptedOmissions"
        };
        let words = format!("{open}. {consequence}{needless}");
        return ConditionDraft::new(kind, false, reasons::RULES_LEAVE_OUT, words);
    }
    let mut said = match listed(knowingly) {
        Some(all) => format!("all omissions are accepted in spec.acceptedOmissions: {all}"),
        None => {
            "no coverage scan has reported personal data that the rules do not cover".to_owned()
        }
    };
    let advice = findings(observed, Weight::Advice).map(|(target, finding)| named(target, finding));
    if let Some(advice) = listed(advice.collect()) {
        said = format!("{said}. Recommendation for {advice}");
    }
    ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        format!("{said}{needless}"),
    )
}
