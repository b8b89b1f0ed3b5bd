//! Reads index mappings to determine a field's type and whether it supports exact matching.
//!
//! Every index behind a pattern or alias is examined, because their mappings can differ. A field
//! counts as searchable only if its mapping confirms it.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::fault::is_name;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Maximum length of a Lucene term. Indexing a longer value fails.
const LONGEST_TERM: usize = 32766;
/// Maximum length of a document ID.
const LONGEST_ID: usize = 512;

/// How a field is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An exact string.
    Text,
    /// An integer in this inclusive range.
    Number(i128, i128),
}

/// The mapping of a field that supports exact matching.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    pub kind: Kind,
    /// Path of the innermost enclosing field of type `nested`.
    pub nested: Option<String>,
    /// Maximum length of an indexed value, in UTF-16 code units. Longer values are stored but
    /// cannot be found.
    pub longest: Option<usize>,
    /// Maximum length of any value in this field.
    pub possible: usize,
    /// The `null_value` settings. Searching for one of them matches every document in which the
    /// field is null.
    pub nothing: Vec<String>,
    /// Whether documents may hold non-numeric values, which cannot be found.
    pub malformed: bool,
    /// Paths of the value in `_source`. For a multi-field, this is the parent field.
    pub sources: BTreeSet<String>,
    /// Whether a normalizer changes the value before comparison, usually to lowercase.
    pub folded: bool,
}

/// The result of looking up a field name in a mapping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    Field(Field),
    /// No document has the field.
    Nothing,
    /// Documents may have the field, but it cannot be searched. Holds the cause and the remedy.
    Unusable(String),
}

impl Field {
    /// Returns the mapping of `_id` and `_routing`, which are not part of any index mapping.
    fn of_document() -> Self {
        Self {
            kind: Kind::Text,
            nested: None,
            longest: None,
            possible: LONGEST_ID,
            nothing: Vec::new(),
            malformed: false,
            sources: BTreeSet::new(),
            folded: false,
        }
    }

    /// Combines the mappings from two indices. Returns `None` if one query cannot search both.
    fn merged(mut self, other: Self) -> Option<Self> {
        if self.kind != other.kind || self.nested != other.nested {
            return None;
        }
        self.longest = [self.longest, other.longest].into_iter().flatten().min();
        self.possible = self.possible.max(other.possible);
        self.nothing.extend(other.nothing);
        self.nothing.sort_unstable();
        self.nothing.dedup();
        self.malformed |= other.malformed;
        self.sources.extend(other.sources);
        self.folded |= other.folded;
        Some(self)
    }
}

/// Looks up a field in the settings and mapping of one index.
pub fn find(name: &str, settings: &Value, mapping: Option<&Value>) -> Found {
    if matches!(name, "_id" | "_routing") {
        return Found::Field(Field::of_document());
    }
    let mappings = mapping.and_then(|m| m.get("mappings"));
    let runtime = mappings.and_then(|m| m.get("runtime")?.get(name));
    if let Some(node) = runtime {
        return leaf(name, node, None, settings);
    }
    let Some(mappings) = mappings.and_then(Value::as_object) else {
        return Found::Nothing;
    };
    descend(name, name, mappings, None, true, settings)
}

/// Resolves `rest` of a field name among an object's properties. Property names may contain dots.
fn descend(
    name: &str,
    rest: &str,
    object: &Map<String, Value>,
    nested: Option<&str>,
    inherited: bool,
    settings: &Value,
) -> Found {
    let is_off = |key: &str| {
        let value = object.get(key);
        value.map(|v| v.as_bool() == Some(false) || v.as_str() == Some("false"))
    };
    let dynamic = is_off("dynamic").map_or(inherited, |off| !off);
    if is_off("enabled") == Some(true) {
        return unsearchable(name);
    }
    let properties = object.get("properties").and_then(Value::as_object);
    let ends = rest.match_indices('.').map(|(at, _)| at);
    for end in ends.chain([rest.len()]) {
        let (own, more) = rest.split_at(end);
        let Some(node) = properties.and_then(|p| p.get(own)) else {
            continue;
        };
        let Some(more) = more.strip_prefix('.') else {
            return leaf(name, node, nested, settings);
        };
        if let Some(part) = node.get("fields").and_then(|f| f.get(more)) {
            let mut found = leaf(name, part, nested, settings);
            if let Found::Field(field) = &mut found
                && let Some(whole) = name.get(..name.len() - more.len() - 1)
            {
                field.sources = [whole.to_owned()].into();
            }
            return found;
        }
        let Some(object) = node.as_object() else {
            continue;
        };
        let kind = object.get("type").and_then(Value::as_str);
        if !matches!(kind, None | Some("object" | "nested" | "passthrough")) {
            // A leaf field has no children other than its multi-fields.
            return if kind.is_some_and(|k| k.starts_with("flat")) {
                refused(name, kind.unwrap_or_default())
            } else {
                Found::Nothing
            };
        }
        let path = name.get(..name.len() - more.len() - 1);
        let nested = if kind == Some("nested") { path } else { nested };
        return descend(name, more, object, nested, dynamic, settings);
    }
    if dynamic {
        Found::Nothing
    } else {
        unsearchable(name)
    }
}

fn unsearchable(name: &str) -> Found {
    Found::Unusable(format!(
        "field {name} is not indexed (dynamic, enabled or index is false), so it cannot be searched; map it as an indexed field and \
         reindex the documents"
    ))
}

fn refused(name: &str, kind: &str) -> Found {
    Found::Unusable(format!(
        "field {name} has type {kind}, but exact matching requires a keyword or integer type"
    ))
}

/// Parses the mapping of a leaf field.
fn leaf(name: &str, node: &Value, nested: Option<&str>, settings: &Value) -> Found {
    let text = |key: &str| node.get(key).and_then(Value::as_str);
    let is = |key: &str, value: bool| node.get(key) == Some(&Value::Bool(value));
    let of_index = |key: &str| settings.get(key).and_then(Value::as_str);
    let kind = match text("type") {
        Some("keyword" | "constant_keyword" | "wildcard") => Kind::Text,
        Some("long") => Kind::Number(i64::MIN.into(), i64::MAX.into()),
        Some("integer") => Kind::Number(i32::MIN.into(), i32::MAX.into()),
        Some("short") => Kind::Number(i16::MIN.into(), i16::MAX.into()),
        Some("byte") => Kind::Number(i8::MIN.into(), i8::MAX.into()),
        Some("unsigned_long") => Kind::Number(0, u64::MAX.into()),
        Some("text" | "match_only_text") => return analysed(name, node),
        Some("alias") => {
            let path = text("path").unwrap_or("its target field");
            return Found::Unusable(format!("field {name} is a field alias; use {path} instead"));
        }
        Some(other) if is_name(other) => return refused(name, other),
        _ => return refused(name, "object"),
    };
    if is("index", false) && is("doc_values", false) {
        return unsearchable(name);
    }
    let longest = node.get("ignore_above").and_then(Value::as_u64);
    let longest = longest.or_else(|| of_index("index.mapping.ignore_above")?.parse().ok());
    let malformed = node.get("ignore_malformed").and_then(Value::as_bool);
    let malformed = malformed.unwrap_or(of_index("index.mapping.ignore_malformed") == Some("true"));
    let nothing = node.get("null_value").map(|value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    });
    Found::Field(Field {
        kind,
        nested: nested.map(str::to_owned),
        longest: longest
            .filter(|_| kind == Kind::Text)
            .and_then(|n| usize::try_from(n).ok()),
        possible: LONGEST_TERM,
        nothing: nothing.into_iter().collect(),
        malformed,
        sources: [name.to_owned()].into(),
        folded: text("normalizer").is_some(),
    })
}

/// Rejects an analyzed text field, which matches on single words and so also on other data
/// subjects. Suggests its keyword subfield if it has one.
fn analysed(name: &str, node: &Value) -> Found {
    let parts = node.get("fields").and_then(Value::as_object);
    let exact = parts.into_iter().flatten().find(|(_, part)| {
        let kind = part.get("type").and_then(Value::as_str);
        matches!(kind, Some("keyword" | "wildcard"))
    });
    Found::Unusable(match exact {
        Some((part, _)) => format!(
            "field {name} is an analyzed text field, so a search could also match other data subjects; use {name}.{part} instead"
        ),
        None => format!(
            "field {name} is an analyzed text field, so a search could also match other data subjects; add a keyword subfield to its \
             mapping, reindex the documents and use the subfield in the rule"
        ),
    })
}

/// Merges a field's mappings from all indices of a pattern. Also returns the indices that lack the
/// field.
pub fn of_all<'a>(
    name: &str,
    pattern: &str,
    found: impl Iterator<Item = (&'a str, Found)>,
) -> Result<(Field, Vec<&'a str>), TargetError> {
    let refused = |words: String| TargetError::new(FailureReason::Refused, words);
    let (mut all, mut without): (Option<Field>, _) = (None, Vec::new());
    for (index, found) in found {
        let field = match found {
            Found::Nothing => {
                without.push(index);
                continue;
            }
            Found::Unusable(why) => return Err(refused(format!("index {index}: {why}"))),
            Found::Field(field) => field,
        };
        let merged = match all.take() {
            None => Some(field),
            Some(other) => other.merged(field),
        };
        all = Some(merged.ok_or_else(|| {
            refused(format!(
                "field {name} has different mappings in the indices of {pattern} (first mismatch: index {index}); use a separate rule \
                 for each mapping"
            ))
        })?);
    }
    let field = all.ok_or_else(|| {
        let words = format!(
            "index {pattern} has no field {name}; correct the field name in the workflow or add the field to the mapping"
        );
        TargetError::new(FailureReason::Missing, words)
    })?;
    Ok((field, without))
}

#[cfg(test)]
mod tests;
