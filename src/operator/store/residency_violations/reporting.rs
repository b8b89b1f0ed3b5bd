//! Reports the residency violations of a store as the `Resident` condition and as metrics. A
//! violation is an instance or volume in a region that the `ResidencyPolicy` forbids. Also computes
//! the token with which a user confirms that the violating instances are to be stopped.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use serde_json::json;

use super::ResidencyViolations;
use crate::common::manifests;
use crate::common::metrics::ResidencySummary;
use crate::store::validate::ValidatedSpec;
use crate::store::violation_mark::ViolationMark;
use domicile_api::conditions::{self, reasons};
use domicile_api::{PrivacyDataStore, labels};

impl ResidencyViolations {
    /// Summarizes the violations for the metrics.
    #[must_use]
    pub fn summary(
        &self,
        pvcs: &[PersistentVolumeClaim],
        validated: &ValidatedSpec,
        now: Timestamp,
    ) -> ResidencySummary {
        let enforced_since = |name: &String| {
            let pvc = pvcs.iter().find(|c| c.name_any() == *name);
            match pvc.and_then(|pvc| ViolationMark::from_pvc(pvc, now)) {
                Some(ViolationMark::Evicting(enforced_since)) => enforced_since,
                _ => now,
            }
        };
        ResidencySummary {
            policy: validated.permissions.policy_name().to_owned(),
            basis: validated.permissions.basis(),
            running: self.to_stop.len(),
            tolerated: self.tolerated.names().count(),
            retained: self.retained.len(),
            unauthorized_clients: self.unauthorized_clients.len(),
            unknown: self.unverified.len(),
            violating_since: self.to_stop.keys().map(enforced_since).min(),
        }
    }

    /// Returns the `Resident` condition: whether all data is in permitted regions.
    ///
    /// If it is false, the reason is the first that applies: `Outside` (a violating instance must
    /// be stopped), `RulesChanged` (one is tolerated after a change to the policy or a Region),
    /// `Stranger` (an unauthorized replication client) or `Fenced` (only a stopped instance's
    /// volume remains).
    #[must_use]
    pub fn resident_condition(
        &self,
        store: &PrivacyDataStore,
        validated: &ValidatedSpec,
    ) -> conditions::ConditionDraft {
        let descriptions = |by_instance: &BTreeMap<String, String>| {
            by_instance.values().cloned().collect::<Vec<_>>()
        };
        let mut message = descriptions(&self.to_stop);
        if self.stop_deferred {
            message.push(format!(
                "the store keeps running because the operator has reached its rate limit for stopping stores: it recently stopped \
                 other stores in this cluster for residency violations. If the node labels are wrong, correct them. Otherwise, stop \
                 this store too with: {}",
                self.confirmation_command(store)
            ));
        }
        message.extend(
            self.tolerated
                .status_messages(&self.confirmation_command(store)),
        );
        message.extend(self.retained.iter().map(|(name, message)| {
            if self.primary.as_ref() == Some(name) {
                format!("{message} (the PVC holds the primary's data: correct the policy or the node's region, or restore the store in a permitted region)")
            } else {
                format!(
                    "{message} (delete the PVC once it is no longer needed, or correct the policy or the node's region)"
                )
            }
        }));
        message.extend(self.unauthorized_clients.iter().cloned());
        let kind = conditions::RESIDENT;
        if !message.is_empty() {
            let reason = if !self.to_stop.is_empty() {
                reasons::OUTSIDE
            } else if !self.tolerated.is_empty() {
                reasons::RULES_CHANGED
            } else if !self.unauthorized_clients.is_empty() {
                reasons::STRANGER
            } else {
                reasons::FENCED
            };
            conditions::ConditionDraft::new(kind, false, reason, message.join("; "))
        } else if !self.unverified.is_empty() {
            let message = self.unverified.join("; ");
            let message = format!(
                "{message}; running instances are not stopped, and no new instances are placed in an unverified location"
            );
            conditions::ConditionDraft::unknown(kind, reasons::UNKNOWN, message)
        } else {
            let policy = validated.permissions.policy_name();
            let message = format!(
                "all instances and volumes are in regions that ResidencyPolicy {policy} permits"
            );
            conditions::ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message)
        }
    }

    /// Returns the annotation value with which a user confirms the stop. It is a hash of the
    /// current violations, so it does not apply to any others.
    #[must_use]
    pub fn confirmation_token(&self) -> String {
        let descriptions = self.to_stop.values().chain(self.tolerated.violations());
        let mut hash = manifests::hash(&json!(descriptions.collect::<Vec<_>>()));
        hash.truncate(8);
        hash
    }

    fn confirmation_command(&self, store: &PrivacyDataStore) -> String {
        format!(
            "kubectl annotate pds {} -n {} {}={}",
            store.name_any(),
            store.namespace().unwrap_or_default(),
            labels::STOP_OUTSIDE,
            self.confirmation_token()
        )
    }
}

/// Returns the time since which, according to its status, a store has been down because of
/// residency violations.
#[must_use]
pub fn stopped_since(store: &PrivacyDataStore) -> Option<Timestamp> {
    let conditions = &store.status.as_ref()?.conditions;
    let false_condition = |kind: &str| {
        let mut iter = conditions.iter();
        iter.find(|c| c.type_ == kind && c.status == "False")
    };
    let resident = false_condition(conditions::RESIDENT)?;
    let is_violation = [reasons::OUTSIDE, reasons::FENCED].contains(&resident.reason.as_str());
    false_condition(conditions::AVAILABLE)
        .filter(|_| is_violation)
        .map(|c| c.last_transition_time.0)
}
