//! Lists the data that is missing from the export for an access request (a data subject's copy of
//! their personal data), and why. The list is derived from the evidence of each step. Data may be
//! unsearched, incomplete, or withheld: kept out on purpose by the target's `withhold` setting.
//!
//! The export ZIP and the response letter both use this list, so that they cannot disagree. The
//! texts are for data subjects.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use serde_json::{Value, json};

use crate::evidence::{Counts, Evidence, RetirementReason};
use crate::model::{FinalOutcome, PrivacyRequestKind};
use crate::view::{RequestView, StepView};

/// The `withhold` entry that covers all data of a target.
pub const WITHHOLD_ALL: &str = "*";

/// Returns the value that replaces a withheld value in an exported record.
#[must_use]
pub fn withheld_marker() -> Value {
    json!({"withheld": true})
}

/// Returns whether a value is the [`withheld_marker`].
#[must_use]
pub fn is_withheld_marker(value: &Value) -> bool {
    let object = value.as_object();
    object.is_some_and(|o| o.len() == 1 && o.get("withheld") == Some(&Value::Bool(true)))
}

/// Data that an export does not contain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ExportOmission {
    /// The target that holds the data.
    pub target: String,
    /// The table, collection or field. If unset, the whole target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Why the data is omitted.
    #[serde(flatten)]
    pub cause: OmissionCause,
}

/// Why an export omits data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "cause", rename_all = "kebab-case")]
pub enum OmissionCause {
    /// The data exists, and `withhold` keeps it out.
    Withheld {
        /// The number of values; for a whole target, of records and files.
        count: u64,
    },
    /// The data was not searched.
    NotSearched {
        /// The reason, if one is known.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// The export may contain only part of the data.
    Partial { reason: String },
}

impl fmt::Display for ExportOmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{name} ({}): ", self.target)?,
            None if matches!(self.cause, OmissionCause::Partial { .. }) => {
                write!(f, "The data in {}: ", self.target)?;
            }
            None => write!(f, "All data in {}: ", self.target)?,
        }
        match &self.cause {
            OmissionCause::Withheld { count } => {
                let noun = if *count == 1 { "item" } else { "items" };
                write!(
                    f,
                    "we hold {count} {noun}, withheld for security or legal reasons"
                )
            }
            OmissionCause::NotSearched { reason: None } => write!(f, "not searched"),
            OmissionCause::NotSearched {
                reason: Some(reason),
            } => write!(f, "not searched. Reason: {reason}"),
            OmissionCause::Partial { reason } => write!(f, "may be incomplete. Reason: {reason}"),
        }
    }
}

impl StepView {
    /// Returns the `withhold` entries that matched in this step's export, each with the number of
    /// values that it kept out.
    pub fn withheld(&self) -> Counts {
        let counts = self.evidence.as_ref().and_then(Evidence::withheld);
        counts.unwrap_or_default()
    }

    /// Returns the exported columns and fields whose names suggest a secret. Only the stored
    /// exports of earlier releases have any.
    pub fn possible_secrets(&self) -> Vec<String> {
        let names = self.evidence.as_ref().and_then(Evidence::possible_secrets);
        names.unwrap_or_default()
    }
}

impl RequestView {
    /// Lists the data that the export omits, sorted by target. The list is empty for other kinds of
    /// request.
    #[must_use]
    pub fn export_omissions(&self) -> Vec<ExportOmission> {
        match self.kind {
            PrivacyRequestKind::Access => list_export_omissions(&self.steps),
            _ => Vec::new(),
        }
    }
}

pub(crate) fn list_export_omissions(steps: &[StepView]) -> Vec<ExportOmission> {
    // A target can have several steps, for example after it moved to another region.
    let mut omissions = BTreeSet::new();
    let evidence = steps.iter().filter_map(|step| step.evidence.as_ref());
    let shared = Vec::from_iter(evidence.filter_map(Evidence::shared_identifiers).flatten());
    for step in steps {
        let mut add = |name: Option<&str>, cause| {
            let (target, name) = (step.target.clone(), name.map(str::to_owned));
            omissions.insert(ExportOmission {
                target,
                name,
                cause,
            });
        };
        if step.is_skipped() {
            match step.retirement_reason() {
                // Another step has searched the same system.
                Some(RetirementReason::Renamed) => {}
                _ if has_exported(steps, &step.target) => {}
                Some(RetirementReason::Decommissioned) => {
                    add(None, not_searched(Some("the system was shut down")));
                }
                Some(RetirementReason::Unresolved) => {
                    let reason = "we found no identifier for this system that belongs only to you";
                    add(None, not_searched(Some(reason)));
                }
                Some(RetirementReason::ErasedManually) => {
                    add(None, not_searched(Some("the data was erased")));
                }
                _ => add(None, not_searched(None)),
            }
            continue;
        }
        for (entry, count) in step.withheld() {
            let name = Some(entry.as_str()).filter(|entry| *entry != WITHHOLD_ALL);
            add(name, OmissionCause::Withheld { count });
        }
        let evidence = step.evidence.clone().unwrap_or_default();
        for topic in &evidence.not_searched().unwrap_or_default() {
            let reason = "its records cannot be looked up individually";
            add(Some(topic), not_searched(Some(reason)));
        }
        for table in &evidence.unreadable_tables().unwrap_or_default() {
            add(
                Some(table),
                not_searched(Some("our export tool has no access to it")),
            );
        }
        for table in &evidence.partly_exported_tables().unwrap_or_default() {
            let reason = "records that may belong to another person are excluded".to_owned();
            add(Some(table), OmissionCause::Partial { reason });
        }
        if evidence.excluded_in_review() == Some(true) {
            let reason = "we left out records or files to protect the rights of others".to_owned();
            add(None, OmissionCause::Partial { reason });
        }
        for (collection, identifiers) in &evidence.missing_identifiers().unwrap_or_default() {
            let reason = match shared.iter().find(|name| identifiers.contains(name)) {
                Some(name) => format!("another account has the same {name}"),
                None => format!(
                    "the request did not include your {}",
                    identifiers.join(", ")
                ),
            };
            add(Some(collection), OmissionCause::Partial { reason });
        }
        for omission in &step.omissions {
            let accepted = omission.accepted.as_ref();
            // A finding about erasure can name a table that the export has read.
            let exported_rows = evidence.rows().unwrap_or_default().remove(&omission.about);
            if exported_rows.is_none()
                && accepted.is_none_or(|a| a.reason != "NobodyInIt" && !a.exported)
            {
                let reason = accepted.and_then(|a| a.because.as_deref());
                add(Some(&omission.about), not_searched(reason));
            }
        }
    }
    omissions.into_iter().collect()
}

fn has_exported(steps: &[StepView], target: &str) -> bool {
    steps.iter().any(|step| {
        step.target == target
            && matches!(
                step.outcome,
                Some(FinalOutcome::Exported | FinalOutcome::Attested)
            )
    })
}

fn not_searched(reason: Option<&str>) -> OmissionCause {
    let reason = reason.map(str::to_owned);
    OmissionCause::NotSearched { reason }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(target: &str, outcome: &str, evidence: &Value) -> Value {
        json!({
            "target": target, "regions": ["r"], "state": "done", "attempts": 1, "failures": 0,
            "outcome": {"outcome": outcome}, "evidence": evidence,
        })
    }

    fn omission_lines(kind: &str, steps: &[Value]) -> Vec<String> {
        let view = json!({
            "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": kind, "regimes": ["eu-gdpr"], "channel": "api", "state": "ready",
            "received_at": "2026-12-01T10:00:00Z", "answer_by": "2026-12-31T22:59:59Z", "steps": steps,
        });
        let view: RequestView = serde_json::from_value(view).unwrap();
        view.export_omissions()
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn withheld_fields_and_uncovered_tables_are_listed() {
        let evidence = json!({"withheld": {"customer.ssn": 1}, "rows": {"customer": 1}});
        let mut accounts = step("accounts", "exported", &evidence);
        let acceptance = json!({"reason": "KeptKnowingly", "because": "tax law"});
        accounts["omissions"] = json!([
            {"about": "subscriber", "accepted": acceptance},
            {"about": "customer", "accepted": acceptance},
            {"about": "product", "accepted": {"reason": "NobodyInIt"}},
            {"about": "visit", "detail": "advice for administrators"},
        ]);
        let steps = [
            accounts,
            step("tokens", "exported", &json!({"withheld": {"*": 3}})),
        ];
        assert_eq!(
            omission_lines("access", &steps),
            [
                "customer.ssn (accounts): we hold 1 item, withheld for security or legal reasons",
                "subscriber (accounts): not searched. Reason: tax law",
                "visit (accounts): not searched",
                "All data in tokens: we hold 3 items, withheld for security or legal reasons",
            ]
        );
        assert_eq!(omission_lines("deletion", &steps), [""; 0]);
    }

    #[test]
    fn incompletely_searched_tables_are_listed() {
        let evidence = json!({"unreadableTables": ["a"], "partlyExportedTables": ["b"], "notSearchedBy": {"c": ["email"]}});
        assert_eq!(
            omission_lines("access", &[step("shop", "exported", &evidence)]),
            [
                "a (shop): not searched. Reason: our export tool has no access to it",
                "b (shop): may be incomplete. Reason: records that may belong to another person are excluded",
                "c (shop): may be incomplete. Reason: the request did not include your email",
            ]
        );
    }

    #[test]
    fn targets_and_topics_that_were_not_searched_are_listed() {
        let retired = |target, reason| step(target, "retired", &json!({"reason": reason}));
        let steps = [
            retired("crm", "switched-off"),
            retired("old-name", "renamed"),
            retired("events", "switched-off"),
            step("events", "exported", &json!({"notRead": ["clicks"]})),
        ];
        assert_eq!(
            omission_lines("access", &steps),
            [
                "All data in crm: not searched. Reason: the system was shut down",
                "clicks (events): not searched. Reason: its records cannot be looked up individually",
            ]
        );
    }
}
