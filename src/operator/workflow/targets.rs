//! Collects the known issues that keep requests from completing at a workflow's targets, and
//! derives the `TargetsReady` condition.
//!
//! Issues come from three sources: the referenced Secrets, the primaries of the referenced stores,
//! and the workers. This module does no I/O, and sees only the key names of Secrets, never their
//! values.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::build::WORKER;
use super::desk;
use super::observe::{Observed, named_stores};
use super::rules;
use super::tally::Failing;
use crate::store::primary;
use domicile_api::conditions::{ConditionDraft, reasons};
use domicile_api::rights_targets::SecretKeyRef;
use domicile_api::{PrivacyDataStore, RightsWorkflow, conditions, labels};
use domicile_ledger::model::Weight;

/// The maximum number of a Secret's keys listed in a message.
const KEYS_NAMED: usize = 10;

/// The key names of a Secret, or `None` if the Secret does not exist.
pub type SecretKeys = Option<BTreeSet<String>>;

/// An issue that keeps requests from completing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hindrance {
    /// Whether the issue makes the workflow not ready, because nothing completes at the target
    /// until an administrator acts. Other issues may resolve by themselves, such as an outage or a
    /// table that has not been created yet.
    pub blocks: bool,
    /// The condition reason.
    pub reason: &'static str,
    /// A description of the issue and its remedy.
    pub message: String,
}

/// Returns the names of the Secrets that the targets and the desk reference.
#[must_use]
pub fn named_secrets(workflow: &RightsWorkflow) -> BTreeSet<&str> {
    let targets = workflow.spec.targets.iter();
    let keys = targets.flat_map(|t| t.secrets());
    let keys = keys.map(|k| k.name.as_str());
    let desk = workflow.spec.desk.as_ref();
    keys.chain(desk.into_iter().flat_map(desk::secrets))
        .collect()
}

/// Returns all known issues, starting with those that block readiness.
#[must_use]
pub fn hindrances(observed: &Observed) -> Vec<Hindrance> {
    let mut all = Vec::new();
    let mut without = BTreeSet::new();
    for target in &observed.workflow.spec.targets {
        for key in target.secrets() {
            if let Some(why) = lacking(&observed.named_secrets, key) {
                without.insert(target.name.as_str());
                all.push(Hindrance {
                    blocks: true,
                    reason: reasons::CREDENTIALS_MISSING,
                    message: format!("target {} is missing credentials: {why}", target.name),
                });
            }
        }
    }
    let name = observed.workflow.name_any();
    for store in named_stores(&observed.workflow) {
        let Some(found) = observed.stores.get(store) else {
            continue;
        };
        all.extend(kept_volumes(found, &observed.workflow));
        // Use only the current primary's report. That of a former primary is stale.
        let primary = primary::of(found).map(|l| l.name);
        let instances = found.status.iter().flat_map(|s| &s.instances);
        let said = instances.filter(|i| Some(i.name.as_str()) == primary);
        for trouble in said.flat_map(|i| &i.rights_troubles) {
            if trouble.workflow == name {
                all.push(Hindrance {
                    blocks: trouble.blocks,
                    reason: reasons::STORE_HINDERS,
                    message: format!("store {store}: {}", trouble.message),
                });
            }
        }
    }
    if let Some(tally) = observed.reading.tally() {
        // For a target without credentials, the workers would only repeat that they are missing.
        let failing = |all: &[Failing]| -> Vec<Failing> {
            let all = all.iter().filter(|f| !without.contains(f.target.as_str()));
            all.cloned().collect()
        };
        let (failing, refusing) = (failing(&tally.failing), failing(&tally.refusing));
        all.extend(
            failing
                .iter()
                .map(|f| fails(f, reasons::TARGET_FAILS, "all privacy requests")),
        );
        all.extend(
            refusing
                .iter()
                .map(|f| fails(f, reasons::REQUESTS_FAIL, "some privacy requests")),
        );
        // Skip findings that are already reported as the cause of failing requests.
        let said = |target: &str, detail: &str| {
            let mut all = failing.iter().chain(&refusing);
            without.contains(target) || all.any(|f| f.target == target && f.detail == detail)
        };
        // Without a worker, the finding is not rechecked until a request arrives.
        let by = match observed.pods.iter().any(is_worker) {
            true => "",
            false => {
                " (last known result, because no worker is running; the check is repeated when a privacy request starts one)"
            }
        };
        let found = rules::findings(observed, Weight::Fails);
        let found = found.filter(|(target, finding)| !said(target, &finding.detail));
        all.extend(found.map(|(target, finding)| Hindrance {
            blocks: false,
            reason: reasons::TARGET_NOT_READY,
            message: format!("target {target}: {}{by}", finding.detail),
        }));
        all.extend(tally.retired.iter().map(|target| retired(target)));
    }
    all.sort_by_key(|h| !h.blocks);
    all
}

/// Returns an issue if a target store retains the volumes of removed instances. As with an offline
/// standby, erasures do not reach the data on them.
fn kept_volumes(store: &PrivacyDataStore, workflow: &RightsWorkflow) -> Option<Hindrance> {
    let (name, kept) = (store.name_any(), &store.status.as_ref()?.kept_volumes);
    let targets = workflow.spec.targets.iter();
    let mut stores = targets.filter_map(|t| t.postgresql.as_ref()?.store_ref.as_ref());
    (!kept.is_empty() && stores.any(|s| s.name == name)).then(|| Hindrance {
        blocks: false,
        reason: reasons::STORE_HINDERS,
        message: format!(
            "store {name}: the retained volumes of removed instances ({}) still hold personal data that erasures cannot reach. Delete \
             their PVCs, as described in the store's Provisioned condition",
            kept.join(", ")
        ),
    })
}

fn is_worker(pod: &Pod) -> bool {
    pod.labels()
        .get(labels::COMPONENT)
        .is_some_and(|c| c == WORKER)
}

fn fails(failing: &Failing, reason: &'static str, whom: &str) -> Hindrance {
    Hindrance {
        blocks: false,
        reason,
        message: format!(
            "target {} is failing for {whom}: {} (error category: {})",
            failing.target, failing.detail, failing.reason
        ),
    }
}

/// Returns the issue for a target that was removed from the spec while requests wait for it.
fn retired(target: &str) -> Hindrance {
    Hindrance {
        blocks: false,
        reason: reasons::TARGET_RETIRED,
        message: format!(
            "open requests are waiting for target {target}, which was removed from spec.targets. Add the target again, or end its \
             pending steps by retiring it (POST /v1/targets/{target}/retire on the gateway, stating a reason)"
        ),
    }
}

/// Returns why a referenced Secret key is unavailable, or `None` if it is not known to be missing.
pub(super) fn lacking(
    seen: &BTreeMap<String, SecretKeys>,
    wanted: &SecretKeyRef,
) -> Option<String> {
    let SecretKeyRef { name, key } = wanted;
    // A Secret that the operator may not read is not reported as missing.
    let Some(keys) = seen.get(name)? else {
        return Some(format!("Secret {name} does not exist"));
    };
    if keys.contains(key) {
        return None;
    }
    let mut there: Vec<&str> = keys.iter().map(String::as_str).take(KEYS_NAMED).collect();
    if keys.len() > KEYS_NAMED {
        there.push("…");
    }
    let there = if there.is_empty() {
        "the Secret is empty".to_owned()
    } else {
        format!("available keys: {}", there.join(", "))
    };
    Some(format!("Secret {name} has no key {key} ({there})"))
}

#[must_use]
pub fn words<'a>(all: impl IntoIterator<Item = &'a Hindrance>) -> String {
    let all: Vec<&str> = all.into_iter().map(|h| h.message.as_str()).collect();
    all.join("; ")
}

/// Returns the `TargetsReady` condition.
#[must_use]
pub fn verdict(all: &[Hindrance]) -> ConditionDraft {
    let kind = conditions::TARGETS_READY;
    match all.first() {
        Some(first) => ConditionDraft::new(kind, false, first.reason, words(all)),
        None => ConditionDraft::new(
            kind,
            true,
            reasons::AS_SPECIFIED,
            "no target has a known problem that prevents requests from completing",
        ),
    }
}
