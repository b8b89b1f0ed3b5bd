//! Reports a store's residency violations as the `Resident` condition and as metrics, and computes
//! the token with which a user confirms that the instances are to be stopped.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;

use super::Outside;
use crate::common::object_parts;
use crate::metrics::Residence;
use crate::store::observe::Observed;
use crate::store::tolerated_copies::Mark;
use crate::store::validate::Lawful;
use domicile_api::conditions::{self, reasons};
use domicile_api::{PrivacyDataStore, labels};

impl Outside {
    /// Summarizes the violations for the metrics.
    #[must_use]
    pub fn residence(&self, observed: &Observed, lawful: &Lawful, now: Timestamp) -> Residence {
        let since = |name: &String| {
            let claim = observed.claims.iter().find(|c| c.name_any() == *name);
            match claim.and_then(Mark::on) {
                Some(Mark::Leaves(since)) => since,
                _ => now,
            }
        };
        Residence {
            policy: lawful.permissions.policy().to_owned(),
            basis: lawful.permissions.basis(),
            running: self.running.len(),
            tolerated: self.tolerated.names().count(),
            kept: self.kept.len(),
            strangers: self.strangers.len(),
            unknown: self.unsure.len(),
            since: self.running.keys().map(since).min(),
        }
    }

    /// Returns the `Resident` condition.
    #[must_use]
    pub fn verdict(&self, observed: &Observed, lawful: &Lawful) -> conditions::ConditionDraft {
        let said = |all: &BTreeMap<String, String>| all.values().cloned().collect::<Vec<_>>();
        let mut words = said(&self.running);
        if self.held_back {
            words.push(format!(
                "the store keeps running because the operator has reached its rate limit for stopping stores: it recently stopped \
                 other stores in this cluster for residency violations. If the node labels are wrong, correct them. Otherwise, stop \
                 this store too with: {}",
                self.how_to_confirm(observed)
            ));
        }
        words.extend(
            self.tolerated
                .words(observed, &self.how_to_confirm(observed)),
        );
        words.extend(self.kept.iter().map(|(name, words)| {
            if self.primary.as_ref() == Some(name) {
                format!("{words} (the PVC holds the primary's data: return its node to a permitted region)")
            } else {
                format!(
                    "{words} (delete the PVC once it is no longer needed, or return its node to a permitted region)"
                )
            }
        }));
        words.extend(self.strangers.iter().cloned());
        let kind = conditions::RESIDENT;
        if !words.is_empty() {
            let reason = if !self.running.is_empty() {
                reasons::OUTSIDE
            } else if !self.tolerated.is_empty() {
                reasons::RULES_CHANGED
            } else if !self.strangers.is_empty() {
                reasons::STRANGER
            } else {
                reasons::FENCED
            };
            conditions::ConditionDraft::new(kind, false, reason, words.join("; "))
        } else if !self.unsure.is_empty() {
            let words = self.unsure.join("; ");
            let words = format!(
                "{words}; running instances are not stopped, and no new instances are placed in an unverified location"
            );
            conditions::ConditionDraft::unknown(kind, reasons::UNKNOWN, words)
        } else {
            let policy = lawful.permissions.policy();
            let words = format!(
                "all instances and volumes are in regions that ResidencyPolicy {policy} permits"
            );
            conditions::ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words)
        }
    }

    /// Returns the annotation value with which a user confirms the stop. It is a hash of the
    /// current violations, so it does not apply to any others.
    #[must_use]
    pub fn word(&self) -> String {
        let all = self.running.values().chain(self.tolerated.said());
        let mut hash = object_parts::hash(&json!(all.collect::<Vec<_>>()));
        hash.truncate(8);
        hash
    }

    fn how_to_confirm(&self, observed: &Observed) -> String {
        format!(
            "kubectl annotate pds {} -n {} {}={}",
            observed.store.name_any(),
            observed.store.namespace().unwrap_or_default(),
            labels::STOP_OUTSIDE,
            self.word()
        )
    }
}

/// Returns the time since which, according to its status, a store has been down because of
/// residency violations.
#[must_use]
pub fn stopped_since(store: &PrivacyDataStore) -> Option<Timestamp> {
    let conditions = &store.status.as_ref()?.conditions;
    let no = |kind: &str| {
        let mut all = conditions.iter();
        all.find(|c| c.type_ == kind && c.status == "False")
    };
    let resident = no(conditions::RESIDENT)?;
    let outside = [reasons::OUTSIDE, reasons::FENCED].contains(&resident.reason.as_str());
    no(conditions::AVAILABLE)
        .filter(|_| outside)
        .map(|c| c.last_transition_time.0)
}
