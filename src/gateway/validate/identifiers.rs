//! Validates the identifiers in a new privacy request: the values, such as a customer ID or an
//! email address, by which targets find the data subject. They may be strings, integers or lists of
//! both.
//!
//! All forms are reduced to sorted sets of strings, so that a repeated submission is recognized
//! however it is written. The values themselves are never changed: each target's rules (the
//! configuration that selects a data subject's data) define which values match.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::SubmissionMode;
use crate::problem::{Fault, ProblemKind};
use crate::strict_json::{FieldReader, json_type_name};
use domicile_api::rights_targets::OptOutPurpose;
use domicile_requests::combinations::check_combination_limit;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::identifier_variants::trim;
use domicile_requests::model::{Identifiers, PrivacyRequestKind};
use domicile_requests::workflow_file::Workflow;

pub const MAX_VALUE_BYTES: usize = 512;
pub const MAX_IDENTIFIERS: usize = 16;
pub const MAX_VALUES_PER_IDENTIFIER: usize = 8;
pub const MAX_VALUES_PER_REQUEST: usize = 32;

/// The value of an identifier, or a list of 1 to 8 values if the data subject has several, such as two email addresses. All values must
/// belong to the same data subject.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[schema(as = IdentifierValues)]
pub enum Values {
    /// A single value.
    One(OneValue),
    /// A list of 1 to 8 values. A request can have at most 32 values in total.
    Several(Vec<OneValue>),
}

/// An identifier value of 1 to 512 bytes. An integer is equivalent to the string of its digits.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[schema(as = IdentifierValue)]
pub enum OneValue {
    /// A string, which is stored unchanged.
    Text(String),
    /// An integer.
    Number(i64),
}

/// Takes the `identifiers` field from a request and validates it. The identifiers that the targets
/// require must be present or resolvable, unless the request is submitted as incomplete.
pub fn parse_identifiers(
    fields: &mut FieldReader,
    workflow: &Workflow,
    kind: Option<PrivacyRequestKind>,
    purposes: &[OptOutPurpose],
    mode: SubmissionMode,
    faults: &mut Vec<Fault>,
) -> Option<Identifiers> {
    let pointer = fields.pointer("identifiers");
    let Some(value) = fields.take("identifiers") else {
        let hint = format!(
            "identify the data subject by at least one of {}",
            workflow.identifiers.join(", ")
        );
        fields.report_missing("identifiers", &hint, faults);
        return None;
    };
    let identifiers = parse_subject(value, pointer.clone(), workflow, faults)?;
    let fault_count = faults.len();
    let kind = kind.unwrap_or(PrivacyRequestKind::Deletion);
    if mode != SubmissionMode::Incomplete {
        check_required_identifiers(workflow, kind, purposes, &identifiers, &pointer, faults);
    }
    check_pairing(workflow, &identifiers, &pointer, faults);
    if !kind.is_manual() && faults.len() == fault_count {
        check_target_combinations(workflow, &identifiers, &pointer, faults);
    }
    (faults.len() == fault_count).then_some(identifiers)
}

/// Validates the names and values of one data subject's identifiers.
pub fn parse_subject(
    value: Value,
    pointer: String,
    workflow: &Workflow,
    faults: &mut Vec<Fault>,
) -> Option<Identifiers> {
    let valid_names = workflow.identifiers.join(", ");
    let supplied = FieldReader::new(value, pointer.clone(), faults)?.into_remaining();
    let fault_count = faults.len();
    if supplied.is_empty() || supplied.len() > MAX_IDENTIFIERS {
        let detail = format!(
            "a request must have 1 to {MAX_IDENTIFIERS} identifiers, but this one has {}; valid identifiers are: {valid_names}",
            supplied.len()
        );
        faults.push(Fault::new(ProblemKind::InvalidIdentifier, pointer, detail));
        return None;
    }
    let (supplied, unknown): (Vec<_>, Vec<_>) = supplied
        .into_iter()
        .partition(|(name, _)| workflow.identifiers.contains(name));
    if !unknown.is_empty() {
        let detail = format!(
            "{} of the identifier names {} not configured in workflow {}; valid identifiers are: {valid_names}",
            unknown.len(),
            if unknown.len() == 1 { "is" } else { "are" },
            workflow.name,
        );
        faults.push(Fault::new(
            ProblemKind::UnknownIdentifier,
            pointer.clone(),
            detail,
        ));
    }
    let mut values_by_name = BTreeMap::new();
    for (name, value) in supplied {
        let values = parse_values(value, &format!("{pointer}/{name}"), faults);
        values_by_name.insert(name, values);
    }
    let count: usize = values_by_name.values().map(BTreeSet::len).sum();
    if count > MAX_VALUES_PER_REQUEST {
        let detail = format!(
            "a request can have at most {MAX_VALUES_PER_REQUEST} identifier values in total, but this one has {count}: submit a separate request \
             for each data subject"
        );
        faults.push(Fault::new(ProblemKind::InvalidIdentifier, pointer, detail));
    }
    let pairs = values_by_name.iter().flat_map(|(name, values)| {
        let values = values.iter();
        values.map(|value| (name.as_str(), value.as_str()))
    });
    let identifiers: Identifiers = pairs.collect();
    (faults.len() == fault_count).then_some(identifiers)
}

/// Parses the values of one identifier into a sorted set without duplicates.
fn parse_values(input: Value, pointer: &str, faults: &mut Vec<Fault>) -> BTreeSet<String> {
    let Value::Array(input) = input else {
        return parse_value(input, pointer.to_owned(), faults)
            .into_iter()
            .collect();
    };
    let invalid = |detail: String| Fault::new(ProblemKind::InvalidIdentifier, pointer, detail);
    if input.is_empty() {
        let message =
            "the list of identifier values is empty: omit the identifier if its value is not known";
        faults.push(invalid(message.to_owned()));
    }
    let items = input.into_iter().enumerate();
    let values: BTreeSet<String> = items
        .filter_map(|(n, value)| parse_value(value, format!("{pointer}/{n}"), faults))
        .collect();
    if values.len() > MAX_VALUES_PER_IDENTIFIER {
        faults.push(invalid(format!(
            "an identifier can have at most {MAX_VALUES_PER_IDENTIFIER} values, but this one has {}: submit a separate request for each data subject",
            values.len()
        )));
    }
    values
}

/// Converts one identifier value to a string, or records a fault.
fn parse_value(value: Value, pointer: String, faults: &mut Vec<Fault>) -> Option<String> {
    let (kind, detail) = match value {
        Value::String(text) => match value_error(&text) {
            None => return Some(text),
            Some(detail) => (ProblemKind::InvalidIdentifier, detail),
        },
        Value::Number(number) if !number.is_f64() => return Some(number.to_string()),
        Value::Number(_) => (
            ProblemKind::InvalidIdentifier,
            "a numeric identifier value must be an integer without a decimal point or exponent: send it as a string, exactly as your \
             systems store it".to_owned(),
        ),
        Value::Null => (
            ProblemKind::WrongType,
            "the identifier value is null: omit the identifier if its value is not known".to_owned(),
        ),
        other => (
            ProblemKind::WrongType,
            format!(
                "wrong type for an identifier value: expected a string, an integer or a list of these, got {}",
                json_type_name(&other)
            ),
        ),
    };
    faults.push(Fault::new(kind, pointer, detail));
    None
}

/// Returns an error message if `value` is not a valid identifier value.
fn value_error(value: &str) -> Option<String> {
    if trim(value).is_empty() {
        return Some(
            "the identifier value is empty: omit the identifier if its value is not known"
                .to_owned(),
        );
    }
    let len = value.len();
    if len > MAX_VALUE_BYTES {
        return Some(format!(
            "an identifier value must be 1 to {MAX_VALUE_BYTES} bytes long in UTF-8, but this one has {len} bytes"
        ));
    }
    // PostgreSQL cannot store NUL. Other control characters are never part of a real identifier,
    // and indicate a broken form.
    value.chars().any(char::is_control).then(|| {
        "an identifier value must not contain control characters, such as line breaks".to_owned()
    })
}

/// Records a fault for each target that requires an identifier that was not supplied.
fn check_required_identifiers(
    workflow: &Workflow,
    kind: PrivacyRequestKind,
    purposes: &[OptOutPurpose],
    supplied: &Identifiers,
    pointer: &str,
    faults: &mut Vec<Fault>,
) {
    let resolution = workflow.resolve.as_ref();
    let usable = resolution.filter(|r| r.columns.values().all(|name| supplied.has(name)));
    let is_known =
        |name: &String| supplied.has(name) || usable.is_some_and(|r| r.yields.contains_key(name));
    for target in &workflow.targets {
        // The common case. Grouping alternatives copies every rule and compares them pairwise,
        // which is too slow for each request.
        let used = target.system.required();
        if kind != PrivacyRequestKind::OptOut && used.iter().all(is_known) {
            continue;
        }
        let requirements = target
            .system
            .requirements_for(kind, purposes)
            .with_resolution(resolution);
        if let Some(missing) = requirements.missing(|name| supplied.has(name)) {
            let detail = format!(
                "target {} cannot process the request without {}: provide every identifier that the target requires",
                target.name, missing.description
            );
            faults.push(Fault::new(ProblemKind::MissingIdentifier, pointer, detail));
        }
    }
}

/// Records a fault if the values can combine into the composite key of another person.
fn check_pairing(
    workflow: &Workflow,
    identifiers: &Identifiers,
    pointer: &str,
    faults: &mut Vec<Fault>,
) {
    // Most requests have no list, and need no scheme.
    if identifiers
        .iter()
        .all(|(name, _)| identifiers.values(name).len() == 1)
    {
        return;
    }
    let scheme = IdentifierScheme::new(workflow);
    let result = match workflow.resolve_target_for(identifiers) {
        Some(_) => scheme.check_pairing_before_lookup(identifiers),
        None => scheme.check_pairing(identifiers),
    };
    if let Err(error) = result {
        faults.push(Fault::new(
            ProblemKind::InvalidIdentifier,
            pointer,
            error.detail,
        ));
    }
}

/// Records a fault for each target that would get too many combinations of values. A rule that uses
/// several identifiers needs every combination of their values, and workers limit that number.
fn check_target_combinations(
    workflow: &Workflow,
    identifiers: &Identifiers,
    pointer: &str,
    faults: &mut Vec<Fault>,
) {
    for target in &workflow.targets {
        let error = target
            .system
            .needs()
            .iter()
            .find_map(|names| check_combination_limit(identifiers, names).err());
        if let Some(failure) = error {
            let detail = format!(
                "target {} cannot process the request: {}",
                target.name, failure.detail
            );
            faults.push(Fault::new(ProblemKind::InvalidIdentifier, pointer, detail));
        }
    }
}
