//! Collects the known issues that keep privacy requests from completing at the targets of a
//! `RightsWorkflow`, and derives the workflow's `TargetsReady` condition.
//!
//! Issues come from three sources: the referenced Secrets, the primaries of the referenced stores,
//! and the workers. This module does no I/O, and sees only the key names of Secrets, never their
//! values.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::coverage;
use super::ledger_summary::{LedgerSummary, TargetFailure};
use super::observe::ObservedState;
use super::referenced_secrets::{mail_secrets, missing_key_message};
use crate::common::metadata::WORKER;
use crate::common::references::referenced_stores;
use crate::store::primary;
use domicile_api::conditions::{ConditionDraft, reasons};
use domicile_api::{PrivacyDataStore, RightsWorkflow, conditions, labels};
use domicile_coordination::workflow::{self as records, MergedTarget, MergedWorkflow};
use domicile_requests::model::{Severity, is_pending_grant};
use domicile_requests::workflow_file::Workflow;

/// An issue that keeps requests from completing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetIssue {
    /// Whether the issue makes the workflow not ready, because nothing completes at the target
    /// until an administrator acts. Other issues may resolve by themselves, such as an outage or a
    /// table that has not been created yet.
    pub blocks_readiness: bool,
    /// The condition reason.
    pub reason: &'static str,
    /// A description of the issue and its remedy.
    pub message: String,
}

/// Returns all known issues, starting with those that block readiness.
#[must_use]
pub fn collect_issues(observed: &ObservedState) -> Vec<TargetIssue> {
    let mut issues = cluster_issues(observed).unwrap_or_default();
    issues.extend(
        observed
            .rules_files
            .outdated
            .iter()
            .map(|problem| TargetIssue {
                blocks_readiness: true,
                reason: problem.reason,
                message: problem.message.clone(),
            }),
    );
    let local = observed.locality().local_part();
    let mut without_credentials = BTreeSet::new();
    for target in &local.spec.targets {
        for key in target.secrets() {
            if let Some(cause) = missing_key_message(&observed.referenced_secrets, key) {
                without_credentials.insert(target.name.as_str());
                issues.push(TargetIssue {
                    blocks_readiness: true,
                    reason: reasons::CREDENTIALS_MISSING,
                    message: format!("target {} is missing credentials: {cause}", target.name),
                });
            }
        }
    }
    for key in mail_secrets(&local) {
        let cause = missing_key_message(&observed.referenced_secrets, key);
        issues.extend(cause.map(|cause| TargetIssue {
            blocks_readiness: true,
            reason: reasons::CREDENTIALS_MISSING,
            message: format!("spec.mail is missing credentials: {cause}"),
        }));
    }
    let name = observed.workflow.name_any();
    for store in referenced_stores(&local) {
        let Some(found) = observed.stores.get(store) else {
            continue;
        };
        let found = &observed.whole_store(found).unwrap_or_else(|| found.clone());
        issues.extend(retained_volumes_issue(found, &local));
        // Use only the current primary's report. That of a former primary is stale.
        let primary = primary::current(found).map(|l| l.name);
        let instances = found.status.iter().flat_map(|s| &s.instances);
        let is_reported = instances.filter(|i| Some(i.name.as_str()) == primary);
        for error in is_reported.flat_map(|i| &i.rights_troubles) {
            if error.workflow == name {
                issues.push(TargetIssue {
                    blocks_readiness: error.blocks,
                    reason: reasons::STORE_HINDERS,
                    message: format!("store {store}: {}", error.message),
                });
            }
        }
    }
    if let Some(summary) = observed.ledger.summary() {
        // For a target without credentials, the workers would only repeat that they are missing.
        let failing = |issues: &[TargetFailure]| -> Vec<TargetFailure> {
            let issues = issues
                .iter()
                .filter(|f| !without_credentials.contains(f.target.as_str()));
            issues.cloned().collect()
        };
        let (failing, partially_failing) = (
            failing(&summary.failing),
            failing(&summary.partially_failing),
        );
        issues.extend(
            failing
                .iter()
                .map(|f| failure_issue(f, reasons::TARGET_FAILS, "all privacy requests")),
        );
        issues.extend(
            partially_failing
                .iter()
                .map(|f| failure_issue(f, reasons::REQUESTS_FAIL, "some privacy requests")),
        );
        // Skip findings that are already reported as the cause of failing requests.
        let is_reported = |target: &str, detail: &str| {
            let mut issues = failing.iter().chain(&partially_failing);
            without_credentials.contains(target)
                || issues.any(|f| f.target == target && f.detail == detail)
        };
        let staleness_note = match observed.pods.iter().any(is_worker) {
            true => "",
            false => {
                " (last known result, because no worker is running; the check is repeated within an hour, or when a privacy request starts one)"
            }
        };
        let found = coverage::findings(observed, Severity::Blocking);
        let found = found.filter(|(target, finding)| !is_reported(target, &finding.detail));
        issues.extend(found.map(|(target, finding)| TargetIssue {
            blocks_readiness: false,
            reason: reasons::TARGET_NOT_READY,
            message: format!("target {target}: {}{staleness_note}", finding.detail),
        }));
        issues.extend(blocked_erasure_issues(observed, summary));
        issues.extend(
            summary
                .retired
                .iter()
                .map(|target| removed_target_issue(target)),
        );
        let overdue = summary.overdue_residue.iter();
        issues.extend(overdue.map(|(target, cause)| TargetIssue {
            blocks_readiness: false,
            reason: reasons::STORE_HINDERS,
            message: format!(
                "copies of erased data in target {target} are past their removal date: {cause}"
            ),
        }));
    }
    issues.sort_by_key(|issue| !issue.blocks_readiness);
    issues
}

/// Returns an issue for each target whose erasures an omission stops, unless requests already fail for
/// that reason.
fn blocked_erasure_issues(observed: &ObservedState, summary: &LedgerSummary) -> Vec<TargetIssue> {
    let mut blockers = coverage::erasure_blockers(observed);
    let failures = summary.failing.iter().chain(&summary.partially_failing);
    for failure in failures.filter(|f| f.reason == "rules-leave-out") {
        blockers.remove(failure.target.as_str());
    }
    let issues = blockers.into_iter().map(|(target, finding)| TargetIssue {
        blocks_readiness: false,
        reason: reasons::TARGET_NOT_READY,
        message: format!(
            "target {target}: erasures are on hold until the omission `{}` is resolved; see the RulesComplete condition for the remedy",
            finding.name()
        ),
    });
    issues.collect()
}

/// Returns an issue for each target that no connected Kubernetes cluster processes, or `None` if
/// that is unknown.
fn cluster_issues(observed: &ObservedState) -> Option<Vec<TargetIssue>> {
    let view = observed.shared_view()?.ok()?;
    let name = observed.workflow.name_any();
    let peers = records::active_peers(view, &name).ok()?;
    let mut targets = MergedWorkflow::read(view, &name).ok()??.targets;
    let is_active = |cluster: &String| cluster == view.local() || peers.contains_key(cluster);
    // A manual target has no regions, and staff can complete its steps in any cluster.
    targets.retain(|_, t| !t.current.regions.is_empty() && !t.clusters.iter().any(is_active));
    let to_issue = |(name, target): (String, MergedTarget)| {
        let regions = Vec::from_iter(target.current.regions).join(", ");
        let (reason, cause) = match Vec::from_iter(target.clusters).join(", ").as_str() {
            "" => (
                reasons::CLUSTERS_DIFFER,
                format!(
                    "no cluster with workers in {regions} has its current rules: apply the same workflow there"
                ),
            ),
            clusters => (
                reasons::CLUSTER_UNREACHABLE,
                format!(
                    "only cluster {clusters} can process it, and no operator reports the workflow from there. Restore that cluster, or \
                     remove it as described in docs/multi-cluster/cluster-loss.md"
                ),
            ),
        };
        TargetIssue {
            blocks_readiness: false,
            reason,
            message: format!(
                "requests stay open until they complete at target {name}, but {cause}"
            ),
        }
    };
    view.is_connected(view.local())
        .then(|| targets.into_iter().map(to_issue).collect())
}

/// Returns an issue if a target store retains the volumes of removed instances. As with an offline
/// standby, erasures do not reach the data on them.
fn retained_volumes_issue(
    store: &PrivacyDataStore,
    workflow: &RightsWorkflow,
) -> Option<TargetIssue> {
    let (name, retained) = (store.name_any(), &store.status.as_ref()?.kept_volumes);
    let targets = workflow.spec.targets.iter();
    let mut stores = targets.filter_map(|t| t.postgresql.as_ref()?.store_ref.as_ref());
    (!retained.is_empty() && stores.any(|s| s.name == name)).then(|| TargetIssue {
        blocks_readiness: false,
        reason: reasons::STORE_HINDERS,
        message: format!(
            "store {name}: the retained volumes of removed instances ({}) still hold personal data that erasures cannot reach. Delete \
             their PVCs, as described in the store's Provisioned condition",
            retained.join(", ")
        ),
    })
}

fn is_worker(pod: &Pod) -> bool {
    pod.labels()
        .get(labels::COMPONENT)
        .is_some_and(|c| c == WORKER)
}

fn failure_issue(failure: &TargetFailure, reason: &'static str, scope: &str) -> TargetIssue {
    if is_pending_grant(&failure.detail) {
        return TargetIssue {
            blocks_readiness: false,
            reason: reasons::TARGET_NOT_READY,
            message: format!("target {}: {}", failure.target, failure.detail),
        };
    }
    TargetIssue {
        blocks_readiness: false,
        reason,
        message: format!(
            "target {} is failing for {scope}: {} (error category: {})",
            failure.target, failure.detail, failure.reason
        ),
    }
}

/// Returns the issue for a target that was removed from the spec while requests wait for it.
fn removed_target_issue(target: &str) -> TargetIssue {
    TargetIssue {
        blocks_readiness: false,
        reason: reasons::TARGET_RETIRED,
        message: format!(
            "open requests are waiting for target {target}, which was removed from spec.targets. Add the target again, or end its \
             pending steps by retiring it (POST /v1/targets/{target}/retire on the gateway, stating a reason)"
        ),
    }
}

#[must_use]
pub fn join_messages<'a>(issues: impl IntoIterator<Item = &'a TargetIssue>) -> String {
    let issues: Vec<&str> = issues
        .into_iter()
        .map(|issue| issue.message.as_str())
        .collect();
    issues.join("; ")
}

/// Returns the `TargetsReady` condition.
#[must_use]
pub fn targets_ready_condition(
    observed: &ObservedState,
    config: Option<&Workflow>,
) -> ConditionDraft {
    let kind = conditions::TARGETS_READY;
    let issues = collect_issues(observed);
    let unchecked = coverage::unchecked_condition(kind, observed, config);
    match (issues.first(), unchecked) {
        // The issues may be about earlier rules, and this reason starts a worker that finds out.
        (Some(first), Some(unchecked))
            if !first.blocks_readiness && unchecked.reason == reasons::RULES_UNCHECKED =>
        {
            let message = format!("{}; {}", join_messages(&issues), unchecked.message);
            ConditionDraft::new(kind, false, unchecked.reason, message)
        }
        (Some(first), _) => ConditionDraft::new(kind, false, first.reason, join_messages(&issues)),
        (None, Some(unchecked)) => unchecked,
        (None, None) => ConditionDraft::new(
            kind,
            true,
            reasons::AS_SPECIFIED,
            "no target has a known problem that prevents requests from completing",
        ),
    }
}
