//! Validates the identifiers of a submission, which may be strings, integers or lists of both.
//!
//! All forms are reduced to sorted sets of strings, so that a repeated submission is recognized
//! however it is written. The values themselves are never changed: each target's rules define which
//! values match.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::Sent;
use crate::gateway::problem::{Fault, ProblemKind};
use crate::gateway::strict_json::{Fields, type_of};
use domicile_connectors::check_combination_limit;
use domicile_ledger::model::{Identifiers, PrivacyRequestKind};
use domicile_ledger::spelling::trim;
use domicile_ledger::workflow_file::Workflow;

pub const VALUE_MAX: usize = 512;
pub const IDENTIFIERS_MAX: usize = 16;
pub const EACH_MAX: usize = 8;
pub const VALUES_MAX: usize = 32;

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
/// require must be present, unless the request is executed manually or is submitted as incomplete.
pub fn identifiers(
    fields: &mut Fields,
    workflow: &Workflow,
    (kind, sent): (Option<PrivacyRequestKind>, Sent),
    faults: &mut Vec<Fault>,
) -> Option<Identifiers> {
    let at = fields.pointer("identifiers");
    let known = workflow.identifiers.join(", ");
    let Some(value) = fields.take("identifiers") else {
        let why = format!("identify the data subject by at least one of {known}");
        fields.missing("identifiers", &why, faults);
        return None;
    };
    let given = Fields::of(value, at.clone(), faults)?.rest();
    let before = faults.len();
    if given.is_empty() || given.len() > IDENTIFIERS_MAX {
        let detail = format!(
            "a request must have 1 to {IDENTIFIERS_MAX} identifiers, but this one has {}; valid identifiers are: {known}",
            given.len()
        );
        faults.push(Fault::new(ProblemKind::InvalidIdentifier, at, detail));
        return None;
    }
    let (given, strange): (Vec<_>, Vec<_>) = given
        .into_iter()
        .partition(|(name, _)| workflow.identifiers.contains(name));
    if !strange.is_empty() {
        let detail = format!(
            "{} of the identifier names {} not configured in workflow {}; valid identifiers are: {known}",
            strange.len(),
            if strange.len() == 1 { "is" } else { "are" },
            workflow.name,
        );
        faults.push(Fault::new(
            ProblemKind::UnknownIdentifier,
            at.clone(),
            detail,
        ));
    }
    let mut all = BTreeMap::new();
    for (name, value) in given {
        let values = values(value, &format!("{at}/{name}"), faults);
        all.insert(name, values);
    }
    let count: usize = all.values().map(BTreeSet::len).sum();
    if count > VALUES_MAX {
        let detail = format!(
            "a request can have at most {VALUES_MAX} identifier values in total, but this one has {count}: submit a separate request \
             for each data subject"
        );
        faults.push(Fault::new(
            ProblemKind::InvalidIdentifier,
            at.clone(),
            detail,
        ));
    }
    let asked = !kind.is_some_and(PrivacyRequestKind::is_manual);
    if asked && sent != Sent::Incomplete && faults.len() == before {
        lacking(workflow, &all, &at, faults);
    }
    let each = all.iter().flat_map(|(name, values)| {
        let values = values.iter();
        values.map(|value| (name.as_str(), value.as_str()))
    });
    let identifiers: Identifiers = each.collect();
    if asked && faults.len() == before {
        too_many(workflow, &identifiers, &at, faults);
    }
    (faults.len() == before).then_some(identifiers)
}

/// Parses the values of one identifier into a sorted set without duplicates.
fn values(given: Value, at: &str, faults: &mut Vec<Fault>) -> BTreeSet<String> {
    let Value::Array(given) = given else {
        return text(given, at.to_owned(), faults).into_iter().collect();
    };
    let invalid = |detail: String| Fault::new(ProblemKind::InvalidIdentifier, at, detail);
    if given.is_empty() {
        let why =
            "the list of identifier values is empty: omit the identifier if its value is not known";
        faults.push(invalid(why.to_owned()));
    }
    let each = given.into_iter().enumerate();
    let values: BTreeSet<String> = each
        .filter_map(|(n, value)| text(value, format!("{at}/{n}"), faults))
        .collect();
    if values.len() > EACH_MAX {
        faults.push(invalid(format!(
            "an identifier can have at most {EACH_MAX} values, but this one has {}: submit a separate request for each data subject",
            values.len()
        )));
    }
    values
}

/// Converts one identifier value to a string, or records a fault.
fn text(value: Value, at: String, faults: &mut Vec<Fault>) -> Option<String> {
    let (kind, why) = match value {
        Value::String(text) => match unusable(&text) {
            None => return Some(text),
            Some(why) => (ProblemKind::InvalidIdentifier, why),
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
                type_of(&other)
            ),
        ),
    };
    faults.push(Fault::new(kind, at, why));
    None
}

/// Returns an error message if `value` is not a valid identifier value.
fn unusable(value: &str) -> Option<String> {
    if trim(value).is_empty() {
        return Some(
            "the identifier value is empty: omit the identifier if its value is not known"
                .to_owned(),
        );
    }
    let len = value.len();
    if len > VALUE_MAX {
        return Some(format!(
            "an identifier value must be 1 to {VALUE_MAX} bytes long in UTF-8, but this one has {len} bytes"
        ));
    }
    // PostgreSQL cannot store NUL. Other control characters are never part of a real identifier,
    // and indicate a broken form.
    value.chars().any(char::is_control).then(|| {
        "an identifier value must not contain control characters, such as line breaks".to_owned()
    })
}

/// Records a fault for each target that requires an identifier that was not supplied.
fn lacking(
    workflow: &Workflow,
    given: &BTreeMap<String, BTreeSet<String>>,
    at: &str,
    faults: &mut Vec<Fault>,
) {
    for target in &workflow.targets {
        // The common case. Grouping alternatives copies every rule and compares them pairwise, which is too slow for each request.
        let used = target.system.required();
        if used.iter().all(|name| given.contains_key(name)) {
            continue;
        }
        let requirements = target.system.requirements();
        if let Some(missing) = requirements.missing(|name| given.contains_key(name)) {
            let detail = format!(
                "target {} cannot process the request without {}: provide every identifier that the target requires",
                target.name, missing.description
            );
            faults.push(Fault::new(ProblemKind::MissingIdentifier, at, detail));
        }
    }
}

/// Records a fault for each target in which a rule would need more combinations of values than a
/// worker accepts.
fn too_many(workflow: &Workflow, person: &Identifiers, at: &str, faults: &mut Vec<Fault>) {
    for target in &workflow.targets {
        let refused = target
            .system
            .needs()
            .iter()
            .find_map(|names| check_combination_limit(person, names).err());
        if let Some(failure) = refused {
            let detail = format!(
                "target {} cannot process the request: {}",
                target.name, failure.detail
            );
            faults.push(Fault::new(ProblemKind::InvalidIdentifier, at, detail));
        }
    }
}
