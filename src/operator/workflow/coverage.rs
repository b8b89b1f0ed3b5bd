//! Derives the conditions `ErasuresVerified`, from the content scans, and `RulesComplete`: whether the
//! erasure rules cover all
//! personal data in its targets. The input is the findings of the workers' coverage scans of the
//! targets, as read from the ledger.
//!
//! An *omission* (a table or other part of a target that no rule covers) makes the condition false
//! unless the spec accepts it. Advisory findings do not affect it. The `targets` module reports
//! rules that cannot work. Messages contain only the object names that the workers reported. This
//! module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use super::observe::ObservedState;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::rights_workflow::AcceptedOmission;
use domicile_requests::content_scan::ScanStatus;
use domicile_requests::model::{Finding, Severity};
use domicile_requests::resolution::SEVERAL_ACCOUNTS;
use domicile_requests::workflow_file::Workflow;

/// The maximum number of findings in a condition message. `kubectl domicile requests` shows all.
const MAX_LISTED_FINDINGS: usize = 8;

/// Returns the findings of one severity with their target names, for targets that are still in the
/// spec.
pub fn findings(
    observed: &ObservedState,
    severity: Severity,
) -> impl Iterator<Item = (&str, &Finding)> {
    let targets = &observed.workflow.spec.targets;
    // The targets in other clusters' manifests also keep requests open.
    let is_shared = observed.locality().is_shared();
    let summary = observed.ledger.summary().into_iter();
    summary
        .flat_map(|t| &t.findings)
        .filter(move |(name, f)| {
            f.severity == severity && (is_shared || targets.iter().any(|t| t.name == *name))
        })
        .map(|(name, finding)| (name.as_str(), finding))
}

/// Returns the entry of `spec.acceptedOmissions` that accepts a finding, if any.
fn find_acceptance<'o>(
    observed: &'o ObservedState,
    target: &str,
    finding: &Finding,
) -> Option<&'o AcceptedOmission> {
    let mut acceptances = observed.workflow.spec.accepted_omissions.iter();
    acceptances.find(|a| a.target == target && finding.matches_acceptance(&a.omission))
}

/// Returns the omissions that no data map declares.
fn undeclared_omissions(observed: &ObservedState) -> impl Iterator<Item = (&str, &Finding)> {
    // A declaration also accepts the content scan's finding of the same name.
    let declared = findings(observed, Severity::Omission).filter(|(_, f)| f.declared.is_some());
    let declared = BTreeSet::from_iter(declared.map(|(target, f)| (target, f.name())));
    findings(observed, Severity::Omission)
        .filter(move |(target, f)| !declared.contains(&(*target, f.name())))
}

/// Returns the targets at which the ledger starts no erasure, each with an omission that is the cause.
#[must_use]
pub fn erasure_blockers(observed: &ObservedState) -> BTreeMap<&str, &Finding> {
    undeclared_omissions(observed)
        .filter(|(target, f)| f.blocks_erasure && find_acceptance(observed, target, f).is_none())
        .collect()
}

/// Formats a finding, including the name under which it can be accepted, if it has one.
fn format_finding(target: &str, finding: &Finding) -> String {
    let detail = &finding.detail;
    match &finding.about {
        Some(about) if finding.severity == Severity::Omission => {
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
fn unmatched_acceptances(observed: &ObservedState) -> Vec<String> {
    let has_finding = |a: &&AcceptedOmission| {
        let mut entries =
            findings(observed, Severity::Omission).chain(findings(observed, Severity::Advice));
        entries.any(|(target, f)| a.target == target && f.matches_acceptance(&a.omission))
    };
    let entries = observed.workflow.spec.accepted_omissions.iter();
    let entries = entries.filter(|a| !has_finding(a) && !a.omission.starts_with(SEVERAL_ACCOUNTS));
    let entries = entries.filter(|a| !names_pattern(observed, a));
    entries
        .map(|a| format!("{} in target {}", a.omission, a.target))
        .collect()
}

/// Returns whether an acceptance names a key pattern. Its omission can depend on a request's identifiers,
/// which no scan sees.
fn names_pattern(observed: &ObservedState, accepted: &AcceptedOmission) -> bool {
    let targets = observed.workflow.spec.targets.iter();
    let patterns = targets.filter(|t| t.name == accepted.target).flat_map(|t| {
        [
            t.redis.as_ref().map(|redis| &redis.keys),
            t.nats.as_ref().map(|nats| &nats.subjects),
            t.s3.as_ref().map(|bucket| &bucket.prefixes),
            t.gcs.as_ref().map(|bucket| &bucket.prefixes),
            t.azure_blob.as_ref().map(|bucket| &bucket.prefixes),
        ]
    });
    let mut lists = patterns.flatten();
    lists.any(|list| list.contains(&accepted.omission))
}

fn format_list(mut items: Vec<String>) -> Option<String> {
    if items.len() > MAX_LISTED_FINDINGS {
        let more = items.split_off(MAX_LISTED_FINDINGS).len();
        items.push(format!(
            "and {more} more (`kubectl domicile requests WORKFLOW` lists all findings)"
        ));
    }
    (!items.is_empty()).then(|| items.join("; "))
}

/// Returns a condition of type `kind` that is unknown, unless workers have checked the rules in `config`.
/// Until then, the absence of findings means nothing.
#[must_use]
pub fn unchecked_condition(
    kind: &'static str,
    observed: &ObservedState,
    config: Option<&Workflow>,
) -> Option<ConditionDraft> {
    let Some(summary) = observed.ledger.summary() else {
        let message = "the coverage scan results are unknown because the operator has not read the ledger yet; see the BacklogKnown \
            condition";
        return Some(ConditionDraft::unknown(kind, reasons::UNKNOWN, message));
    };
    let Some(config) = config else {
        let message = "the workers have no rules to check yet; see the Ready condition";
        return Some(ConditionDraft::unknown(kind, reasons::UNKNOWN, message));
    };
    let unchecked = config.targets.iter().filter(|target| {
        let checked = summary.checked_rules.get(&target.name);
        // Only the cluster that processes a target knows its digest.
        let is_remote = config.remote_targets.contains(&target.name);
        !target.system.is_manual()
            && !checked.is_some_and(|digest| is_remote || *digest == target.rules_digest())
    });
    let names = format_list(unchecked.map(|target| target.name.clone()).collect())?;
    let message = format!(
        "waiting for a worker to check the current rules of these targets: {names}. If this persists, verify that workers run in their \
         regions"
    );
    Some(ConditionDraft::unknown(
        kind,
        reasons::RULES_UNCHECKED,
        message,
    ))
}

/// Returns the `RulesComplete` condition.
#[must_use]
pub fn rules_complete_condition(
    observed: &ObservedState,
    config: Option<&Workflow>,
) -> ConditionDraft {
    let kind = conditions::RULES_COMPLETE;
    if let Some(unchecked) = unchecked_condition(kind, observed, config) {
        return unchecked;
    }
    let mut unaccepted = Vec::new();
    let mut accepted_omissions = Vec::new();
    for (target, finding) in undeclared_omissions(observed) {
        match find_acceptance(observed, target, finding) {
            Some(accepted) => accepted_omissions.push(format!(
                "{} in target {target} (reason: {})",
                accepted.omission, accepted.reason
            )),
            None => unaccepted.push(format_finding(target, finding)),
        }
    }
    let unmatched_note = format_list(unmatched_acceptances(observed))
        .map(|list| {
            format!(". These entries of spec.acceptedOmissions match no current omission: {list}")
        })
        .unwrap_or_default();
    if let Some(unaccepted) = format_list(unaccepted) {
        let error_message = format!(
            "{unaccepted}. Privacy requests stay open until each omission (data that the rules do not cover) has a rule or is \
             accepted in spec.acceptedOmissions{unmatched_note}"
        );
        return ConditionDraft::new(kind, false, reasons::RULES_LEAVE_OUT, error_message);
    }
    let mut message = match format_list(accepted_omissions) {
        Some(list) => format!("all omissions are accepted in spec.acceptedOmissions: {list}"),
        None => {
            "no coverage scan has reported personal data that the rules do not cover".to_owned()
        }
    };
    let advice = findings(observed, Severity::Advice)
        .filter(|(target, finding)| find_acceptance(observed, target, finding).is_none())
        .map(|(target, finding)| format_finding(target, finding));
    if let Some(advice) = format_list(advice.collect()) {
        message = format!("{message}. Recommendation for {advice}");
    }
    ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        format!("{message}{unmatched_note}"),
    )
}

/// Returns the `ErasuresVerified` condition, unless no target has a content scan or its findings.
#[must_use]
pub fn erasures_verified_condition(observed: &ObservedState) -> Option<ConditionDraft> {
    let kind = conditions::ERASURES_VERIFIED;
    let targets = observed
        .workflow
        .spec
        .targets
        .iter()
        .filter(|t| t.content_scan().is_some());
    let targets = Vec::from_iter(targets.map(|t| t.name.clone()));
    let Some(summary) = observed.ledger.summary() else {
        let message = "the operator has not read the ledger yet; see the BacklogKnown condition";
        return targets
            .first()
            .map(|_| ConditionDraft::unknown(kind, reasons::UNKNOWN, message));
    };
    let tasks = summary.scans.iter().flat_map(|scan| {
        scan.open_tasks().map(|f| {
            format!(
                "target {}, {}.{} (rows: {})",
                scan.target, f.table, f.column, f.rows
            )
        })
    });
    if let Some(places) = format_list(tasks.collect()) {
        let message = format!(
            "the content scan found erased data subjects in {places}. Erase the rows, stop whatever imports them, and scan again"
        );
        return Some(ConditionDraft::new(
            kind,
            false,
            reasons::ERASED_SUBJECTS_FOUND,
            message,
        ));
    }
    let scans = ScanStatus::of_targets(&summary.scans, targets);
    let shortfalls = scans
        .iter()
        .filter_map(|scan| Some(format!("target {}: {}", scan.target, scan.shortfall()?)));
    if let Some(message) = format_list(shortfalls.collect()) {
        return Some(ConditionDraft::unknown(
            kind,
            reasons::SCAN_INCOMPLETE,
            message,
        ));
    }
    let times = scans.iter().filter_map(|scan| {
        Some(format!(
            "target {}, in rows last written before {:.0}",
            scan.target,
            scan.last.as_ref()?.started_at.or(scan.finished_at)?
        ))
    });
    let dismissed = match scans
        .iter()
        .flat_map(|scan| &scan.findings)
        .filter(|f| f.dismissed_by.is_some())
        .count()
    {
        0 => String::new(),
        count => format!("apart from dismissed findings ({count}), "),
    };
    let message = format!(
        "{dismissed}the content scan found no erased data subject in {}",
        format_list(times.collect())?
    );
    Some(ConditionDraft::new(
        kind,
        true,
        reasons::AS_SPECIFIED,
        message,
    ))
}
