//! Validates the fields that only opt-outs, opt-ins and lookups have.

use std::collections::BTreeSet;

use domicile_api::rights_targets::OptOutPurpose;
use domicile_ledger::model::{Identifiers, OptOutSource, PrivacyRequestKind, SubmissionOptions};
use domicile_ledger::workflow_file::{System, Workflow};

use crate::problem::{Fault, ProblemKind};
use crate::strict_json::FieldReader;

/// Rejects an identifier that the workflow's rules use only together with another, such as a tenant
/// ID. The suppression list matches each identifier by itself, so it would match other people.
pub fn reject_partial_identifiers(
    subjects: &[Identifiers],
    pointer: &str,
    workflow: &Workflow,
    faults: &mut Vec<Fault>,
) -> Option<()> {
    let systems = workflow.targets.iter().map(|target| &target.system);
    // These do not declare how they combine their identifiers.
    let systems =
        systems.filter(|system| !matches!(system, System::Webhook(_) | System::Manual(_)));
    let mut rules: Vec<Vec<String>> = systems.clone().flat_map(System::needs).collect();
    let conditions = systems
        .flat_map(System::opt_out_rules)
        .map(|rule| &rule.columns);
    let conditions = conditions.chain(
        workflow
            .resolve
            .iter()
            .map(|resolution| &resolution.columns),
    );
    rules.extend(conditions.map(|columns| columns.values().cloned().collect()));
    let is_partial = |name: &&String| !rules.iter().any(|rule| rule == std::slice::from_ref(*name));
    let mut partial = rules.iter().flatten().filter(is_partial);
    let Some(name) = partial.find(|name| subjects.iter().any(|subject| subject.has(name))) else {
        return Some(());
    };
    let detail = format!(
        "the workflow's rules use {name} only together with another identifier, so it could match other data subjects here: send only \
         identifiers that are unique by themselves"
    );
    faults.push(Fault::new(ProblemKind::InvalidIdentifier, pointer, detail));
    None
}

/// Takes the required field `purposes`, and returns its values sorted and without duplicates.
pub fn parse_purposes(
    fields: &mut FieldReader,
    faults: &mut Vec<Fault>,
) -> Option<Vec<OptOutPurpose>> {
    let expected = format!(
        "a list with at least one of {}",
        OptOutPurpose::ALL.map(OptOutPurpose::as_str).join(", ")
    );
    let purposes: BTreeSet<OptOutPurpose> = fields.take_typed("purposes", &expected, faults)?;
    if purposes.is_empty() {
        let detail = format!("purposes must not be empty: specify {expected}");
        faults.push(Fault::new(
            ProblemKind::Invalid,
            fields.pointer("purposes"),
            detail,
        ));
    }
    Some(Vec::from_iter(purposes))
}

/// Takes `purposes` and `source`, and returns options in which only these are set.
pub(super) fn parse_opt_out(
    fields: &mut FieldReader,
    kind: Option<PrivacyRequestKind>,
    faults: &mut Vec<Fault>,
) -> SubmissionOptions {
    let purposes = fields.take_if_set("purposes", |fields| parse_purposes(fields, faults));
    let source: Option<OptOutSource> = fields.take_if_set("source", |fields| {
        fields.take_typed("source", "gpc", faults)
    });
    let mut reject = |name: &str, detail: &str| {
        faults.push(Fault::new(
            ProblemKind::Invalid,
            fields.pointer(name),
            detail,
        ));
    };
    if kind != Some(PrivacyRequestKind::OptOut) {
        for (name, is_set) in [
            ("purposes", purposes.is_some()),
            ("source", source.is_some()),
        ] {
            if is_set && kind.is_some() {
                reject(
                    name,
                    &format!(
                        "only an opt-out can have {name}: omit the field, or change the request type to opt-out"
                    ),
                );
            }
        }
        return SubmissionOptions::default();
    }
    let purposes = purposes.unwrap_or_else(|| OptOutPurpose::DEFAULT.into());
    if purposes.contains(&OptOutPurpose::Processing) && (purposes.len() > 1 || source.is_some()) {
        reject(
            "purposes",
            "the purpose processing requires identity verification, which must not delay other purposes or a preference signal: \
             submit it as a separate request",
        );
    }
    SubmissionOptions {
        purposes,
        source,
        ..SubmissionOptions::default()
    }
}
