//! Lists the data that is missing from the export for an access request (a data subject's copy of
//! their personal data), and why. The list is derived from the evidence that each step recorded. A
//! step is the export from one target (a system that holds personal data). Data may be unsearched,
//! incomplete, or withheld: kept out on purpose by the target's `withhold` setting.
//!
//! The export ZIP and the response letter both use this list, so that they cannot disagree. The
//! texts are for data subjects.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use serde_json::{Value, json};

use crate::model::{Evidence, FinalOutcome, PrivacyRequestKind};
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
    pub fn withheld(&self) -> impl Iterator<Item = (&str, u64)> {
        let counts = self
            .evidence_at(Evidence::WITHHELD)
            .and_then(Value::as_object);
        let counts = counts.into_iter().flatten();
        counts.filter_map(|(entry, count)| Some((entry.as_str(), count.as_u64()?)))
    }

    /// Returns the exported columns and fields whose names suggest a secret.
    pub fn possible_secrets(&self) -> impl Iterator<Item = &str> {
        self.evidence_names(Evidence::POSSIBLE_SECRETS)
    }

    /// Returns the names that the evidence lists under `key`.
    fn evidence_names(&self, key: &'static str) -> impl Iterator<Item = &str> {
        let list = self.evidence_at(key).and_then(Value::as_array);
        list.into_iter().flatten().filter_map(Value::as_str)
    }

    fn evidence_at(&self, key: &str) -> Option<&Value> {
        self.evidence.as_ref()?.0.get(key)
    }
}

impl RequestView {
    /// Lists the data that the export omits, sorted by target. The list is empty for other kinds of
    /// request.
    #[must_use]
    pub fn export_omissions(&self) -> Vec<ExportOmission> {
        // A target can have several steps, for example after it moved to another region.
        let mut omissions = BTreeSet::new();
        let shared = self.resolution().shared_identifiers;
        for step in self
            .steps
            .iter()
            .filter(|_| self.kind == PrivacyRequestKind::Access)
        {
            let mut add = |name: Option<&str>, cause| {
                let (target, name) = (step.target.clone(), name.map(str::to_owned));
                omissions.insert(ExportOmission {
                    target,
                    name,
                    cause,
                });
            };
            if step.outcome == Some(FinalOutcome::Retired) {
                match step.evidence_at("reason").and_then(Value::as_str) {
                    // Another step has searched the same system.
                    Some("renamed") => {}
                    _ if self.has_exported(&step.target) => {}
                    Some("switched-off") => {
                        add(None, not_searched(Some("the system was shut down")));
                    }
                    Some("unresolved") => {
                        let reason =
                            "we found no identifier for this system that belongs only to you";
                        add(None, not_searched(Some(reason)));
                    }
                    Some("erased-by-hand") => add(None, not_searched(Some("the data was erased"))),
                    _ => add(None, not_searched(None)),
                }
                continue;
            }
            for (entry, count) in step.withheld() {
                let name = Some(entry).filter(|entry| *entry != WITHHOLD_ALL);
                add(name, OmissionCause::Withheld { count });
            }
            for topic in step.evidence_names(Evidence::NOT_READ) {
                let reason =
                    "its records cannot be looked up individually, and they expire automatically";
                add(Some(topic), not_searched(Some(reason)));
            }
            for table in step.evidence_names(Evidence::UNREADABLE_TABLES) {
                add(
                    Some(table),
                    not_searched(Some("our export tool has no access to it")),
                );
            }
            for table in step.evidence_names(Evidence::PARTLY_EXPORTED_TABLES) {
                let reason = "records that may belong to another person are excluded".to_owned();
                add(Some(table), OmissionCause::Partial { reason });
            }
            let missing_identifiers = step
                .evidence_at(Evidence::NOT_SEARCHED_BY)
                .and_then(Value::as_object);
            for (collection, identifiers) in missing_identifiers.into_iter().flatten() {
                let identifiers = identifiers.as_array().into_iter().flatten();
                let identifiers: Vec<&str> = identifiers.filter_map(Value::as_str).collect();
                let reason = match shared
                    .iter()
                    .find(|name| identifiers.contains(&name.as_str()))
                {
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
                let exported_rows = step
                    .evidence_at("rows")
                    .and_then(|rows| rows.get(&omission.about));
                if exported_rows.is_none() && accepted.is_none_or(|a| a.reason != "NobodyInIt") {
                    let reason = accepted.and_then(|a| a.because.as_deref());
                    add(Some(&omission.about), not_searched(reason));
                }
            }
        }
        omissions.into_iter().collect()
    }

    fn has_exported(&self, target: &str) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|step| {
            step.target == target
                && matches!(
                    step.outcome,
                    Some(FinalOutcome::Exported | FinalOutcome::Attested)
                )
        })
    }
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
                "clicks (events): not searched. Reason: its records cannot be looked up individually, and they expire automatically",
            ]
        );
    }
}
