//! Reads OpenSearch index mappings to determine a field's type and whether it supports exact
//! matching, which the connector needs in order to find a data subject's documents and no others.
//!
//! Every index behind a pattern or alias is examined, because their mappings can differ. A field
//! counts as searchable only if its mapping confirms it.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::error::is_plain_name;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Maximum length of a Lucene term. Indexing a longer value fails.
const MAX_TERM_BYTES: usize = 32766;
/// Maximum length of a document ID.
const MAX_ID_BYTES: usize = 512;
/// The `ignore_above` of dynamic mappings, which no email address exceeds.
const DYNAMIC_IGNORE_ABOVE: usize = 256;

/// How a field is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldKind {
    /// An exact string.
    Keyword,
    /// An integer in this inclusive range.
    Integer(i128, i128),
}

/// The mapping of a field that supports exact matching.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldMapping {
    pub kind: FieldKind,
    /// Path of the innermost enclosing field of type `nested`.
    pub nested_path: Option<String>,
    /// Maximum length of an indexed value, in UTF-16 code units. Longer values are stored but
    /// cannot be found.
    pub ignore_above: Option<usize>,
    /// Maximum length of any value in this field.
    pub max_bytes: usize,
    /// The `null_value` settings. Searching for one of them matches every document in which the
    /// field is null.
    pub null_values: Vec<String>,
    /// Whether documents may hold non-numeric values, which cannot be found.
    pub ignore_malformed: bool,
    /// Paths of the value in `_source`. For a multi-field, this is the parent field.
    pub source_paths: BTreeSet<String>,
    /// Whether a normalizer changes the value before comparison, usually to lowercase.
    pub normalized: bool,
    /// Whether an aggregation sees every identifier in the field.
    pub countable: bool,
}

/// The result of looking up a field name in a mapping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldLookup {
    Searchable(FieldMapping),
    /// No document has the field.
    Missing,
    /// Documents may have the field, but it cannot be searched. Holds the cause and the remedy.
    Unusable(String),
}

impl FieldMapping {
    /// Returns the mapping of `_id` and `_routing`, which are not part of any index mapping.
    fn metadata_field() -> Self {
        Self {
            kind: FieldKind::Keyword,
            nested_path: None,
            ignore_above: None,
            max_bytes: MAX_ID_BYTES,
            null_values: Vec::new(),
            ignore_malformed: false,
            source_paths: BTreeSet::new(),
            normalized: false,
            countable: false,
        }
    }

    /// Combines the mappings from two indices. Returns `None` if one query cannot search both.
    fn merge(mut self, other: Self) -> Option<Self> {
        if self.kind != other.kind || self.nested_path != other.nested_path {
            return None;
        }
        self.ignore_above = [self.ignore_above, other.ignore_above]
            .into_iter()
            .flatten()
            .min();
        self.max_bytes = self.max_bytes.max(other.max_bytes);
        self.null_values.extend(other.null_values);
        self.null_values.sort_unstable();
        self.null_values.dedup();
        self.ignore_malformed |= other.ignore_malformed;
        self.source_paths.extend(other.source_paths);
        self.normalized |= other.normalized;
        self.countable &= other.countable;
        Some(self)
    }
}

/// Looks up a field in the settings and mapping of one index.
pub fn lookup_field(name: &str, settings: &Value, mapping: Option<&Value>) -> FieldLookup {
    if matches!(name, "_id" | "_routing") {
        return FieldLookup::Searchable(FieldMapping::metadata_field());
    }
    let mappings = mapping.and_then(|m| m.get("mappings"));
    let runtime = mappings.and_then(|m| m.get("runtime")?.get(name));
    if let Some(node) = runtime {
        return parse_leaf(name, node, None, settings);
    }
    let Some(mappings) = mappings.and_then(Value::as_object) else {
        return FieldLookup::Missing;
    };
    lookup_in_object(name, name, mappings, None, true, settings)
}

/// Resolves `rest` of a field name among an object's properties. Property names may contain dots.
fn lookup_in_object(
    name: &str,
    rest: &str,
    object: &Map<String, Value>,
    nested: Option<&str>,
    parent_dynamic: bool,
    settings: &Value,
) -> FieldLookup {
    let is_off = |key: &str| {
        let value = object.get(key);
        value.map(|v| v.as_bool() == Some(false) || v.as_str() == Some("false"))
    };
    let dynamic = is_off("dynamic").map_or(parent_dynamic, |off| !off);
    if is_off("enabled") == Some(true) {
        return not_indexed(name);
    }
    let properties = object.get("properties").and_then(Value::as_object);
    let ends = rest.match_indices('.').map(|(at, _)| at);
    for end in ends.chain([rest.len()]) {
        let (head, tail) = rest.split_at(end);
        let Some(node) = properties.and_then(|p| p.get(head)) else {
            continue;
        };
        let Some(tail) = tail.strip_prefix('.') else {
            return parse_leaf(name, node, nested, settings);
        };
        if let Some(subfield) = node.get("fields").and_then(|f| f.get(tail)) {
            let mut lookup = parse_leaf(name, subfield, nested, settings);
            if let FieldLookup::Searchable(field) = &mut lookup
                && let Some(parent) = name.get(..name.len() - tail.len() - 1)
            {
                field.source_paths = [parent.to_owned()].into();
            }
            return lookup;
        }
        let Some(object) = node.as_object() else {
            continue;
        };
        let kind = object.get("type").and_then(Value::as_str);
        if !matches!(kind, None | Some("object" | "nested" | "passthrough")) {
            // A leaf field has no children other than its multi-fields.
            return if kind.is_some_and(|k| k.starts_with("flat")) {
                unsupported_type(name, kind.unwrap_or_default())
            } else {
                FieldLookup::Missing
            };
        }
        let path = name.get(..name.len() - tail.len() - 1);
        let nested = if kind == Some("nested") { path } else { nested };
        return lookup_in_object(name, tail, object, nested, dynamic, settings);
    }
    if dynamic {
        FieldLookup::Missing
    } else {
        not_indexed(name)
    }
}

fn not_indexed(name: &str) -> FieldLookup {
    FieldLookup::Unusable(format!(
        "field {name} is not indexed (dynamic, enabled or index is false), so it cannot be searched; map it as an indexed field and \
         reindex the documents"
    ))
}

fn unsupported_type(name: &str, kind: &str) -> FieldLookup {
    FieldLookup::Unusable(format!(
        "field {name} has type {kind}, but exact matching requires a keyword or integer type"
    ))
}

/// Parses the mapping of a leaf field.
fn parse_leaf(name: &str, node: &Value, nested: Option<&str>, settings: &Value) -> FieldLookup {
    let text = |key: &str| node.get(key).and_then(Value::as_str);
    let has_flag = |key: &str, value: bool| node.get(key) == Some(&Value::Bool(value));
    let index_setting = |key: &str| settings.get(key).and_then(Value::as_str);
    let kind = match text("type") {
        Some("keyword" | "constant_keyword" | "wildcard") => FieldKind::Keyword,
        Some("long") => FieldKind::Integer(i64::MIN.into(), i64::MAX.into()),
        Some("integer") => FieldKind::Integer(i32::MIN.into(), i32::MAX.into()),
        Some("short") => FieldKind::Integer(i16::MIN.into(), i16::MAX.into()),
        Some("byte") => FieldKind::Integer(i8::MIN.into(), i8::MAX.into()),
        Some("unsigned_long") => FieldKind::Integer(0, u64::MAX.into()),
        Some("text" | "match_only_text") => return reject_analyzed_field(name, node),
        Some("alias") => {
            let path = text("path").unwrap_or("its target field");
            return FieldLookup::Unusable(format!(
                "field {name} is a field alias; use {path} instead"
            ));
        }
        Some(other) if is_plain_name(other) => return unsupported_type(name, other),
        _ => return unsupported_type(name, "object"),
    };
    if has_flag("index", false) && has_flag("doc_values", false) {
        return not_indexed(name);
    }
    let ignore_above = node.get("ignore_above").and_then(Value::as_u64);
    let ignore_above =
        ignore_above.or_else(|| index_setting("index.mapping.ignore_above")?.parse().ok());
    let ignore_malformed = node.get("ignore_malformed").and_then(Value::as_bool);
    let ignore_malformed =
        ignore_malformed.unwrap_or(index_setting("index.mapping.ignore_malformed") == Some("true"));
    let null_value = node.get("null_value").map(|value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    });
    let ignore_above = ignore_above
        .filter(|_| kind == FieldKind::Keyword)
        .and_then(|n| usize::try_from(n).ok());
    let doc_values = node.get("doc_values").and_then(Value::as_bool);
    let skips_values = match kind {
        FieldKind::Keyword => ignore_above.is_some_and(|limit| limit < DYNAMIC_IGNORE_ABOVE),
        FieldKind::Integer(..) => ignore_malformed,
    };
    FieldLookup::Searchable(FieldMapping {
        kind,
        nested_path: nested.map(str::to_owned),
        ignore_above,
        max_bytes: MAX_TERM_BYTES,
        null_values: null_value.into_iter().collect(),
        ignore_malformed,
        source_paths: [name.to_owned()].into(),
        normalized: text("normalizer").is_some(),
        countable: doc_values.unwrap_or(text("type") != Some("wildcard")) && !skips_values,
    })
}

/// Rejects an analyzed text field, which matches on single words and so also on other data
/// subjects. Suggests its keyword subfield if it has one.
fn reject_analyzed_field(name: &str, node: &Value) -> FieldLookup {
    let subfields = node.get("fields").and_then(Value::as_object);
    let exact = subfields.into_iter().flatten().find(|(_, subfield)| {
        let kind = subfield.get("type").and_then(Value::as_str);
        matches!(kind, Some("keyword" | "wildcard"))
    });
    FieldLookup::Unusable(match exact {
        Some((subfield, _)) => format!(
            "field {name} is an analyzed text field, so a search could also match other data subjects; use {name}.{subfield} instead"
        ),
        None => format!(
            "field {name} is an analyzed text field, so a search could also match other data subjects; add a keyword subfield to its \
             mapping, reindex the documents and use the subfield in the rule"
        ),
    })
}

/// Merges a field's mappings from all indices of a pattern. Also returns the indices that lack the
/// field.
pub fn merge_across_indices<'a>(
    name: &str,
    pattern: &str,
    lookups: impl Iterator<Item = (&'a str, FieldLookup)>,
) -> Result<(FieldMapping, Vec<&'a str>), TargetError> {
    let refused = |message: String| TargetError::new(FailureReason::Refused, message);
    let (mut combined, mut missing_in): (Option<FieldMapping>, _) = (None, Vec::new());
    for (index, lookups) in lookups {
        let field = match lookups {
            FieldLookup::Missing => {
                missing_in.push(index);
                continue;
            }
            FieldLookup::Unusable(cause) => return Err(refused(format!("index {index}: {cause}"))),
            FieldLookup::Searchable(field) => field,
        };
        let merged = match combined.take() {
            None => Some(field),
            Some(other) => other.merge(field),
        };
        combined = Some(merged.ok_or_else(|| {
            refused(format!(
                "field {name} has different mappings in the indices of {pattern} (first mismatch: index {index}); use a separate rule \
                 for each mapping"
            ))
        })?);
    }
    let field = combined.ok_or_else(|| {
        let message = format!(
            "index {pattern} has no field {name}; correct the field name in the workflow or add the field to the mapping"
        );
        TargetError::new(FailureReason::Missing, message)
    })?;
    Ok((field, missing_in))
}

#[cfg(test)]
mod tests;
