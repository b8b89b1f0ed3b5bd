//! Who a request is about, as people and programs say it: texts, numbers, lists of both.
//!
//! Owns the one form that all of these come down to, so that a repetition is known as one however it is written. Never: changes
//! a value. What is the same in a table, and what isn't, its rule says.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::Sent;
use crate::gateway::problem::{Fault, ProblemKind};
use crate::gateway::strict_json::{Fields, type_of};
use domicile_connectors::bounded;
use domicile_ledger::model::{Identifiers, Kind};
use domicile_ledger::spelling::trim;
use domicile_ledger::workflow_file::Workflow;

/// The longest value, in bytes.
pub const VALUE_MAX: usize = 512;
/// The most identifiers of a request.
pub const IDENTIFIERS_MAX: usize = 16;
/// The most values of one identifier.
pub const EACH_MAX: usize = 8;
/// The most values of a request.
pub const VALUES_MAX: usize = 32;

/// What a person is known by: one value, or a list of 1 to 8 where they have several, such as two addresses. All of it must be
/// the same person's.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[schema(as = IdentifierValues)]
pub enum Values {
    /// One.
    One(OneValue),
    /// Several: 1 to 8 of one identifier, and 32 in a request.
    Several(Vec<OneValue>),
}

/// A value of 1 to 512 bytes. A whole number counts as its digits.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
#[schema(as = IdentifierValue)]
pub enum OneValue {
    /// As it is.
    Text(String),
    /// A whole number.
    Number(i64),
}

/// Takes the identifiers out of a request; or says what is wrong with them. Those that targets need must be there, unless no target is
/// involved or the request is submitted as incomplete.
pub fn identifiers(
    fields: &mut Fields,
    workflow: &Workflow,
    (kind, sent): (Option<Kind>, Sent),
    faults: &mut Vec<Fault>,
) -> Option<Identifiers> {
    let at = fields.pointer("identifiers");
    let known = workflow.identifiers.join(", ");
    let Some(value) = fields.take("identifiers") else {
        let why = format!("say who the person is by these names: {known}");
        fields.missing("identifiers", &why, faults);
        return None;
    };
    let given = Fields::of(value, at.clone(), faults)?.rest();
    let before = faults.len();
    if given.is_empty() || given.len() > IDENTIFIERS_MAX {
        let detail = format!(
            "give 1 to {IDENTIFIERS_MAX} identifiers, not {}; known are: {known}",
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
            "{} of these names {} no identifier of the workflow {}; known are: {known}",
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
            "a request has at most {VALUES_MAX} values in all, and this has {count}: file one request for each person"
        );
        faults.push(Fault::new(
            ProblemKind::InvalidIdentifier,
            at.clone(),
            detail,
        ));
    }
    let asked = !kind.is_some_and(Kind::is_by_hand);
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

/// The values of one identifier: in one order, none twice.
fn values(given: Value, at: &str, faults: &mut Vec<Fault>) -> BTreeSet<String> {
    let Value::Array(given) = given else {
        return text(given, at.to_owned(), faults).into_iter().collect();
    };
    let invalid = |detail: String| Fault::new(ProblemKind::InvalidIdentifier, at, detail);
    if given.is_empty() {
        let why = "an empty list identifies nobody: leave the identifier out if it isn't known";
        faults.push(invalid(why.to_owned()));
    }
    let each = given.into_iter().enumerate();
    let values: BTreeSet<String> = each
        .filter_map(|(n, value)| text(value, format!("{at}/{n}"), faults))
        .collect();
    if values.len() > EACH_MAX {
        faults.push(invalid(format!(
            "one person has at most {EACH_MAX} values of an identifier here, and this list has {}: file one request for each person",
            values.len()
        )));
    }
    values
}

/// A value as a text, if it can be one.
fn text(value: Value, at: String, faults: &mut Vec<Fault>) -> Option<String> {
    let (kind, why) = match value {
        Value::String(text) => match unusable(&text) {
            None => return Some(text),
            Some(why) => (ProblemKind::InvalidIdentifier, why),
        },
        Value::Number(number) if !number.is_f64() => return Some(number.to_string()),
        Value::Number(_) => (
            ProblemKind::InvalidIdentifier,
            "a number is taken if it has digits only, and this has a point or an exponent: put it in quotes, as your systems write it".to_owned(),
        ),
        Value::Null => (
            ProblemKind::WrongType,
            "null identifies nobody: leave the identifier out if it isn't known".to_owned(),
        ),
        other => (
            ProblemKind::WrongType,
            format!(
                "this must be a string, a whole number or a list of these, and is {}",
                type_of(&other)
            ),
        ),
    };
    faults.push(Fault::new(kind, at, why));
    None
}

/// Why a text can't be an identifier's value.
fn unusable(value: &str) -> Option<String> {
    if trim(value).is_empty() {
        return Some(
            "an empty value identifies nobody: leave the identifier out if it isn't known"
                .to_owned(),
        );
    }
    let len = value.len();
    if len > VALUE_MAX {
        return Some(format!(
            "a value has 1 to {VALUE_MAX} bytes in UTF-8, and this has {len}"
        ));
    }
    // NUL can't be stored, and no person is known by a line feed: it comes from a form gone wrong.
    value
        .chars()
        .any(char::is_control)
        .then(|| "a value has no control characters, such as line feeds".to_owned())
}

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
                "the target {} can't be served without {}: give every identifier that a target needs",
                target.name, missing.description
            );
            faults.push(Fault::new(ProblemKind::MissingIdentifier, at, detail));
        }
    }
}

/// What a worker would refuse, since a rule would have to be asked for too many combinations of values.
fn too_many(workflow: &Workflow, person: &Identifiers, at: &str, faults: &mut Vec<Fault>) {
    for target in &workflow.targets {
        let refused = target
            .system
            .needs()
            .iter()
            .find_map(|names| bounded(person, names).err());
        if let Some(failure) = refused {
            let detail = format!(
                "the target {} can't be served: {}",
                target.name, failure.detail
            );
            faults.push(Fault::new(ProblemKind::InvalidIdentifier, at, detail));
        }
    }
}
