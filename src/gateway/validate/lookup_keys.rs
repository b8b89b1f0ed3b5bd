//! Decides which combinations of identifiers a lookup or an opt-in searches by. An identifier that
//! the rules use only together with another, such as a tenant ID, would match other data subjects
//! by itself.

use std::collections::BTreeSet;

use domicile_ledger::suppression::LookupKey;
use domicile_requests::combinations::check_combination_limit;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::Workflow;
use domicile_shared::target_error::{FailureReason, TargetError};
use serde_json::Value;

use super::identifiers::parse_subject;
use crate::problem::{Fault, ProblemKind};

pub struct LookupKeyParser<'a> {
    workflow: &'a Workflow,
    /// The sorted names of each set of identifiers that selects one data subject.
    unique_sets: BTreeSet<Vec<String>>,
}

impl<'a> LookupKeyParser<'a> {
    #[must_use]
    pub fn new(workflow: &'a Workflow) -> Self {
        let mut unique_sets = IdentifierScheme::new(workflow).unique_sets;
        for name in &workflow.identifiers {
            if !unique_sets.iter().any(|set| set.contains(name)) {
                unique_sets.insert(vec![name.clone()]);
            }
        }
        Self {
            workflow,
            unique_sets,
        }
    }

    /// Validates one data subject's identifiers, and returns their keys.
    pub fn parse(
        &self,
        value: Value,
        pointer: String,
        faults: &mut Vec<Fault>,
    ) -> Option<Vec<LookupKey>> {
        let subject = parse_subject(value, pointer.clone(), self.workflow, faults)?;
        let report = |error: TargetError| {
            faults.push(Fault::new(
                ProblemKind::InvalidIdentifier,
                pointer,
                error.detail,
            ));
        };
        self.list_keys(&subject).map_err(report).ok()
    }

    fn list_keys(&self, subject: &Identifiers) -> Result<Vec<LookupKey>, TargetError> {
        let complete = Vec::from_iter(
            self.unique_sets
                .iter()
                .filter(|set| set.iter().all(|name| subject.has(name))),
        );
        let is_unused =
            |name: &&String| subject.has(name) && !complete.iter().any(|set| set.contains(name));
        for set in &self.unique_sets {
            if let Some(name) = set.iter().find(is_unused) {
                let detail = format!(
                    "the workflow's rules never use {name} by itself, so it could match other data subjects: send {} together, or omit \
                     {name}",
                    set.join(" and ")
                );
                return Err(TargetError::new(FailureReason::Identifier, detail));
            }
        }
        let mut keys = Vec::new();
        for set in &complete {
            // A subset matches every request that this set would.
            if complete
                .iter()
                .any(|other| other.len() < set.len() && other.iter().all(|name| set.contains(name)))
            {
                continue;
            }
            check_combination_limit(subject, set)?;
            let mut combinations = vec![LookupKey::default()];
            for name in *set {
                for prefix in std::mem::take(&mut combinations) {
                    for value in subject.values(name) {
                        let mut key = prefix.clone();
                        key.add(name, value);
                        combinations.push(key);
                    }
                }
            }
            keys.append(&mut combinations);
        }
        Ok(keys)
    }
}
