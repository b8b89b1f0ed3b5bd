//! Builds the OpenSearch query that matches one data subject's documents.
//!
//! The input is an erasure rule for one index. Its `where` fields (`rule.fields`) must hold the
//! data subject's identifiers, and its `only` fields must hold fixed values. `takeOut` names an
//! array from which the data subject's elements are removed instead of deleting the document.
//!
//! An identifier is always a JSON value in a `terms` or `term` query, so none of its characters has
//! a special meaning. No query built here matches all documents.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::array_elements::ElementCondition;
use super::mappings::{FieldKind, FieldMapping};
use super::responses::DocumentVersion;
use crate::shared_documents::relative_path;
use crate::templates::spellings;
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::identifiers::optional_values;
use domicile_requests::identifier_variants::{is_email_address, trim};
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Half of the servers' default limit on clauses per query.
const MAX_CLAUSES: usize = 512;
/// Each version takes three clauses, in the half that the data subjects' filters leave.
pub const VERSIONS_PER_QUERY: usize = MAX_CLAUSES / 3 - 1;
/// Well below the servers' default for `index.max_terms_count`.
const MAX_MERGED_TERMS: usize = 4096;

/// The query of one rule for one data subject.
#[derive(Clone, Default)]
pub struct SubjectQuery {
    /// Matches the data subject's documents.
    pub filter: Value,
    /// Matches the data subject's elements in the rule's `takeOut` array.
    pub element_conditions: Vec<ElementCondition>,
    /// Matches the data subject's values in each field, with paths from the document's root.
    pub own_values: Vec<ElementCondition>,
    /// The number of clauses that `filter` has for email addresses.
    pub address_clauses: usize,
}

/// Builds a rule's query for a data subject. The query matches nothing if the request lacks one of
/// the rule's identifiers.
///
/// Fails if an identifier is empty, or if a search for it would be unreliable. For example, a value
/// that is longer than the field's `ignore_above` is stored but not indexed.
pub fn subject_query(
    rule: &IndexErasure,
    fields: &BTreeMap<String, FieldMapping>,
    identifiers: &Identifiers,
) -> Result<SubjectQuery, TargetError> {
    let mut query = QueryBuilder::default();
    for (name, identifier) in &rule.fields {
        let field = field_mapping(rule, fields, name)?;
        let mut values = Vec::new();
        for value in optional_values(identifiers, identifier)? {
            values.extend(field.search_terms(value).map_err(|cause| {
                let message = format!(
                    "cannot search field {name} of index {}: the request's {identifier} {cause}",
                    rule.index
                );
                TargetError::new(FailureReason::Identifier, message)
            })?);
        }
        query.add(rule, name, field, &values);
    }
    for (name, value) in &rule.only {
        let field = field_mapping(rule, fields, name)?;
        query.add(
            rule,
            name,
            field,
            &only_filter_terms(rule, name, field, value)?,
        );
    }
    Ok(query.build())
}

/// Returns the query for the rule's `only` filter, or `None` if it has none. Fails if a field
/// cannot hold the filter's value.
pub fn only_filter_query(
    rule: &IndexErasure,
    fields: &BTreeMap<String, FieldMapping>,
) -> Result<Option<Value>, TargetError> {
    let mut query = QueryBuilder::default();
    for (name, value) in &rule.only {
        let field = field_mapping(rule, fields, name)?;
        query.add(
            rule,
            name,
            field,
            &only_filter_terms(rule, name, field, value)?,
        );
    }
    Ok((!rule.only.is_empty()).then(|| query.build().filter))
}

fn field_mapping<'f>(
    rule: &IndexErasure,
    fields: &'f BTreeMap<String, FieldMapping>,
    name: &str,
) -> Result<&'f FieldMapping, TargetError> {
    fields.get(name).ok_or_else(|| {
        let message = format!(
            "internal error: the mapping of field {name} in index {} was not loaded",
            rule.index
        );
        TargetError::new(FailureReason::Protocol, message)
    })
}

/// Returns the terms to search for one field of the rule's `only` filter.
fn only_filter_terms(
    rule: &IndexErasure,
    name: &str,
    field: &FieldMapping,
    value: &str,
) -> Result<Vec<Value>, TargetError> {
    let refused = |cause: &str| {
        let message = format!(
            "the rule's \"only\" filter cannot match field {name} of index {}: the value \"{value}\" {cause}",
            rule.index
        );
        TargetError::new(FailureReason::Refused, message)
    };
    let values = field
        .search_terms(value)
        .map_err(|cause| refused(&cause.to_string()))?;
    if values.is_empty() {
        return Err(refused("is not valid for the field's type"));
    }
    Ok(values)
}

#[derive(Default)]
struct QueryBuilder<'r> {
    /// Clauses, grouped by the path of their enclosing `nested` field.
    clauses: BTreeMap<Option<&'r str>, Vec<Value>>,
    element_conditions: Vec<ElementCondition>,
    own_values: Vec<ElementCondition>,
    address_clauses: usize,
    /// Set if a field cannot hold any of the values, so that the query matches nothing.
    unsatisfiable: bool,
}

impl<'r> QueryBuilder<'r> {
    /// Requires the field `name` to hold one of `values`.
    fn add(&mut self, rule: &IndexErasure, name: &str, field: &'r FieldMapping, values: &[Value]) {
        self.unsatisfiable |= values.is_empty();
        let texts = || values.iter().filter_map(Value::as_str);
        // The server rejects `case_insensitive` for the fields that are not in `_source`, such as `_id`.
        let ignores_case = |text: &&str| !field.source_paths.is_empty() && is_email_address(text);
        let own = ElementCondition {
            paths: field.source_paths.iter().cloned().collect(),
            texts: values.iter().flat_map(source_texts).collect(),
            folded: texts()
                .filter(|text| field.normalized || ignores_case(text))
                .map(str::to_lowercase)
                .collect(),
        };
        if let Some(array) = &rule.take_out
            && relative_path(name, array).is_some()
        {
            let paths = field.source_paths.iter();
            let paths = paths.filter_map(|path| relative_path(path, array));
            self.element_conditions.push(ElementCondition {
                paths: paths.map(str::to_owned).collect(),
                ..own.clone()
            });
        }
        self.own_values.push(own);
        let clauses = self
            .clauses
            .entry(field.nested_path.as_deref())
            .or_default();
        let exact = json!({"terms": {name: values}});
        // `case_insensitive` applies only to ASCII letters, so the spellings of the others remain.
        let addresses = texts().filter(ignores_case);
        let addresses: BTreeSet<String> = addresses.map(str::to_ascii_lowercase).collect();
        if addresses.is_empty() {
            return clauses.push(exact);
        }
        self.address_clauses += addresses.len();
        let any_case = addresses
            .iter()
            .map(|address| json!({"term": {name: {"value": address, "case_insensitive": true}}}));
        let alternatives: Vec<Value> = any_case.chain([exact]).collect();
        clauses.push(json!({"bool": {"should": alternatives, "minimum_should_match": 1}}));
    }

    fn build(self) -> SubjectQuery {
        let element_conditions = self.element_conditions;
        if self.unsatisfiable || self.clauses.is_empty() {
            let filter = json!({"match_none": {}});
            return SubjectQuery {
                filter,
                element_conditions,
                own_values: self.own_values,
                address_clauses: 0,
            };
        }
        let clauses = self.clauses.into_iter();
        let clauses = clauses.flat_map(|(nested, group)| match nested {
            None => group,
            // All clauses must match the same nested object.
            Some(path) => {
                let query = json!({"bool": {"filter": group}});
                vec![json!({"nested": {"path": path, "query": query}})]
            }
        });
        let clauses: Vec<Value> = clauses.collect();
        let filter = json!({"bool": {"filter": clauses}});
        SubjectQuery {
            filter,
            element_conditions,
            own_values: self.own_values,
            address_clauses: self.address_clauses,
        }
    }
}

/// Returns the text forms that a value can have in `_source`.
fn source_texts(value: &Value) -> Vec<String> {
    match value {
        Value::String(text) => vec![text.clone()],
        number => vec![number.to_string(), format!("{number}.0")],
    }
}

/// Returns how many data subjects can be combined in one query, if each has up to
/// `address_clauses`.
#[must_use]
pub fn subjects_per_query(rule: &IndexErasure, address_clauses: usize) -> usize {
    let has_field_outside = |array: &String| {
        let mut fields = rule.fields.keys();
        fields.any(|field| relative_path(field, array).is_none())
    };
    if rule.take_out.as_ref().is_some_and(has_field_outside) {
        // The script would also remove one data subject's elements from documents that matched only
        // for another.
        return 1;
    }
    subjects_within_limit(rule, address_clauses)
}

/// Returns how many data subjects' filters have at most [`MAX_CLAUSES`] together.
#[must_use]
pub fn subjects_within_limit(rule: &IndexErasure, address_clauses: usize) -> usize {
    (MAX_CLAUSES / (2 * (rule.fields.len() + rule.only.len()) + 1 + address_clauses)).max(1)
}

/// Returns the union of the queries. An empty list yields `match_none`, because servers treat an
/// empty `should` as matching everything.
#[must_use]
pub fn any_of(queries: &[&Value]) -> Value {
    if queries.is_empty() {
        return json!({"match_none": {}});
    }
    merge_terms(queries)
        .unwrap_or_else(|| json!({"bool": {"should": queries, "minimum_should_match": 1}}))
}

/// Restricts `query` to these versions. A sequence number is unique only within a shard, so each
/// needs its own clause.
#[must_use]
pub fn restrict_to_versions(query: &Value, versions: &[DocumentVersion]) -> Value {
    let clauses = Vec::from_iter(versions.iter().map(|version| {
        json!({"bool": {"filter": [
            {"term": {"_index": version.index}},
            {"term": {"_id": version.id}},
            {"term": {"_seq_no": version.seq_no}},
        ]}})
    }));
    json!({"bool": {"filter": [query, any_of(&Vec::from_iter(&clauses))]}})
}

/// Returns the union as one `terms` query, if every query tests only the same field. The server evaluates that many times faster than
/// a clause for each data subject.
#[must_use]
pub fn merge_terms(queries: &[&Value]) -> Option<Value> {
    let (mut field, mut merged) = (None, Vec::new());
    for query in queries {
        let [clause] = query.pointer("/bool/filter")?.as_array()?.as_slice() else {
            return None;
        };
        let (name, terms) = clause.get("terms")?.as_object()?.iter().next()?;
        if *field.get_or_insert(name) != name {
            return None;
        }
        merged.extend(terms.as_array()?);
    }
    let field = field.filter(|_| merged.len() <= MAX_MERGED_TERMS)?;
    Some(json!({"bool": {"filter": [{"terms": {field: merged}}]}}))
}

/// Why a query cannot reliably find a value in a field. The text continues a sentence that begins
/// with the value.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum UnsearchableValueError {
    #[error("exceeds the field's ignore_above limit, and longer values are not indexed")]
    IgnoreAbove,
    #[error(
        "is not a valid number for the field, and such values are stored without being indexed (ignore_malformed)"
    )]
    IgnoreMalformed,
    #[error(
        "equals the field's null_value, so it would match every document in which the field is null"
    )]
    NullValue,
}

impl FieldMapping {
    /// Converts an identifier to the field's terms, one per spelling. The result is empty if the
    /// field cannot hold the identifier.
    fn search_terms(&self, identifier: &str) -> Result<Vec<Value>, UnsearchableValueError> {
        let (texts, values) = match self.kind {
            FieldKind::Keyword => {
                let mut texts = spellings(identifier);
                texts.retain(|text| text.len() <= self.max_bytes);
                texts.sort_unstable();
                texts.dedup();
                let too_long = |text: &String| {
                    let limit = self.ignore_above;
                    limit.is_some_and(|limit| text.encode_utf16().count() > limit)
                };
                if texts.iter().any(too_long) {
                    return Err(UnsearchableValueError::IgnoreAbove);
                }
                let values = texts.iter().map(|text| json!(text)).collect();
                (texts, values)
            }
            FieldKind::Integer(min, max) => {
                let number: Option<i128> = trim(identifier).parse().ok();
                let number = number.filter(|n| (min..=max).contains(n));
                let Some(number) = number else {
                    return if self.ignore_malformed {
                        Err(UnsearchableValueError::IgnoreMalformed)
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
        let is_null_value = |text: &String| {
            let lowercase = text.to_lowercase();
            self.null_values
                .iter()
                .any(|n| n.to_lowercase() == lowercase)
        };
        if texts.iter().any(is_null_value) {
            return Err(UnsearchableValueError::NullValue);
        }
        Ok(values)
    }
}

#[cfg(test)]
mod tests;
