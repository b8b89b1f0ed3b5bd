//! Builds the query that matches one data subject's documents.
//!
//! An identifier is always a JSON value in a `terms` query, so none of its characters has a special
//! meaning. No query built here matches all documents.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::elements::Condition;
use super::fields::{Field, Kind};
use crate::several::within;
use crate::templates::spellings;
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::needs::optional_values;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Identifiers;
use domicile_ledger::spelling::trim;

/// Half of the servers' default limit on clauses per query.
const MOST_CONDITIONS: usize = 512;

/// The query of one rule for one data subject.
#[derive(Clone)]
pub struct Query {
    /// Matches the data subject's documents.
    pub filter: Value,
    /// Matches the data subject's elements in the rule's `takeOut` array.
    pub element: Vec<Condition>,
}

/// Builds a rule's query for a data subject. The query matches nothing if the request lacks one of
/// the rule's identifiers.
///
/// Fails if an identifier is empty, or if documents could hold it without a search finding them.
pub fn of_person(
    rule: &IndexErasure,
    fields: &BTreeMap<String, Field>,
    person: &Identifiers,
) -> Result<Query, TargetError> {
    let mut query = Building::default();
    for (name, identifier) in &rule.fields {
        let field = looked_at(rule, fields, name)?;
        let mut values = Vec::new();
        for value in optional_values(person, identifier)? {
            values.extend(field.written(value).map_err(|why| {
                let words = format!(
                    "cannot search field {name} of index {}: the request's {identifier} {why}",
                    rule.index
                );
                TargetError::new(FailureReason::Identifier, words)
            })?);
        }
        query.add(rule, name, field, &values);
    }
    for (name, value) in &rule.only {
        let field = looked_at(rule, fields, name)?;
        query.add(rule, name, field, &kind(rule, name, field, value)?);
    }
    Ok(query.done())
}

/// Returns the query for the rule's `only` filter, or `None` if it has none. Fails if a field
/// cannot hold the filter's value.
pub fn of_kind(
    rule: &IndexErasure,
    fields: &BTreeMap<String, Field>,
) -> Result<Option<Value>, TargetError> {
    let mut query = Building::default();
    for (name, value) in &rule.only {
        let field = looked_at(rule, fields, name)?;
        query.add(rule, name, field, &kind(rule, name, field, value)?);
    }
    Ok((!rule.only.is_empty()).then(|| query.done().filter))
}

fn looked_at<'f>(
    rule: &IndexErasure,
    fields: &'f BTreeMap<String, Field>,
    name: &str,
) -> Result<&'f Field, TargetError> {
    fields.get(name).ok_or_else(|| {
        let words = format!(
            "internal error: the mapping of field {name} in index {} was not loaded",
            rule.index
        );
        TargetError::new(FailureReason::Protocol, words)
    })
}

/// Returns the terms to search for one field of the rule's `only` filter.
fn kind(
    rule: &IndexErasure,
    name: &str,
    field: &Field,
    value: &str,
) -> Result<Vec<Value>, TargetError> {
    let refused = |why: &str| {
        let words = format!(
            "the rule's \"only\" filter cannot match field {name} of index {}: the value \"{value}\" {why}",
            rule.index
        );
        TargetError::new(FailureReason::Refused, words)
    };
    let values = field.written(value).map_err(refused)?;
    if values.is_empty() {
        return Err(refused("is not valid for the field's type"));
    }
    Ok(values)
}

#[derive(Default)]
struct Building<'r> {
    /// Clauses, grouped by the path of their enclosing `nested` field.
    conditions: BTreeMap<Option<&'r str>, Vec<Value>>,
    element: Vec<Condition>,
    /// Set if a field cannot hold any of the values, so that the query matches nothing.
    impossible: bool,
}

impl<'r> Building<'r> {
    fn add(&mut self, rule: &IndexErasure, name: &str, field: &'r Field, values: &[Value]) {
        self.impossible |= values.is_empty();
        if let Some(list) = &rule.take_out
            && within(name, list).is_some()
        {
            let paths = field.sources.iter();
            let paths = paths.filter_map(|path| within(path, list));
            self.element.push(Condition {
                paths: paths.map(str::to_owned).collect(),
                texts: values.iter().flat_map(|v| texts(v, field.folded)).collect(),
                folded: field.folded,
            });
        }
        let of = self.conditions.entry(field.nested.as_deref()).or_default();
        of.push(json!({"terms": {name: values}}));
    }

    fn done(self) -> Query {
        let element = self.element;
        if self.impossible || self.conditions.is_empty() {
            let filter = json!({"match_none": {}});
            return Query { filter, element };
        }
        let conditions = self.conditions.into_iter();
        let conditions = conditions.flat_map(|(nested, all)| match nested {
            None => all,
            // All clauses must match the same nested object.
            Some(path) => {
                let query = json!({"bool": {"filter": all}});
                vec![json!({"nested": {"path": path, "query": query}})]
            }
        });
        let conditions: Vec<Value> = conditions.collect();
        let filter = json!({"bool": {"filter": conditions}});
        Query { filter, element }
    }
}

/// Returns the text forms that a value can have in `_source`.
fn texts(value: &Value, folded: bool) -> Vec<String> {
    match value {
        Value::String(text) if folded => vec![text.to_lowercase()],
        Value::String(text) => vec![text.clone()],
        number => vec![number.to_string(), format!("{number}.0")],
    }
}

/// Returns how many data subjects can be combined in one query.
#[must_use]
pub fn people_per_query(rule: &IndexErasure) -> usize {
    let beside = |list: &String| {
        let mut fields = rule.fields.keys();
        fields.any(|field| within(field, list).is_none())
    };
    if rule.take_out.as_ref().is_some_and(beside) {
        // The script would also remove one data subject's elements from documents that matched only
        // for another.
        return 1;
    }
    (MOST_CONDITIONS / (2 * (rule.fields.len() + rule.only.len()) + 1)).max(1)
}

/// Returns the union of the queries. An empty list yields `match_none`, because servers treat an
/// empty `should` as matching everything.
#[must_use]
pub fn any_of(queries: &[&Value]) -> Value {
    if queries.is_empty() {
        return json!({"match_none": {}});
    }
    json!({"bool": {"should": queries, "minimum_should_match": 1}})
}

impl Field {
    /// Converts an identifier to the field's terms, one per spelling. The result is empty if the
    /// field cannot hold the identifier.
    fn written(&self, identifier: &str) -> Result<Vec<Value>, &'static str> {
        let (texts, values) = match self.kind {
            Kind::Text => {
                let mut texts = spellings(identifier);
                texts.retain(|text| text.len() <= self.possible);
                texts.sort_unstable();
                texts.dedup();
                let too_long = |text: &String| {
                    let longest = self.longest;
                    longest.is_some_and(|longest| text.encode_utf16().count() > longest)
                };
                if texts.iter().any(too_long) {
                    return Err(
                        "exceeds the field's ignore_above limit, and longer values are not indexed",
                    );
                }
                let values = texts.iter().map(|text| json!(text)).collect();
                (texts, values)
            }
            Kind::Number(least, most) => {
                let number: Option<i128> = trim(identifier).parse().ok();
                let number = number.filter(|n| (least..=most).contains(n));
                let Some(number) = number else {
                    return if self.malformed {
                        Err(
                            "is not a valid number for the field, and such values are stored without being indexed (ignore_malformed)",
                        )
                    } else {
                        Ok(Vec::new())
                    };
                };
                let value = match u64::try_from(number) {
                    Ok(number) => json!(number),
                    Err(_) => json!(i64::try_from(number).unwrap_or(i64::MIN)),
                };
                (vec![number.to_string()], vec![value])
            }
        };
        let is_nothing = |text: &String| {
            let folded = text.to_lowercase();
            self.nothing.iter().any(|n| n.to_lowercase() == folded)
        };
        if texts.iter().any(is_nothing) {
            return Err(
                "equals the field's null_value, so it would match every document in which the field is null",
            );
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests;
