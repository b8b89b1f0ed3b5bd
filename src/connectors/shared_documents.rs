//! Detects MongoDB and OpenSearch erasure rules that would also erase other data subjects' data.
//! Both connectors use this module in their configuration checks, and for each request.
//!
//! A rule names the fields that select a data subject's documents. It erases too much in two cases:
//!
//! - Shared array: a document holds several data subjects, such as the members of a household.
//! - Polymorphic ID: a field holds the IDs of several entity types, such as customers and
//!   suppliers.
//!
//! Findings (the reported problems) contain only field names, never values.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::collateral_loss::CollateralLoss;
use domicile_erasure::polymorphic_columns::discriminator_column;
use domicile_requests::model::{Finding, Severity};

/// An array on the path to a field.
#[derive(Default)]
struct ArrayStats {
    element_count: usize,
    /// Whether any element is an object.
    has_objects: bool,
}

/// The values of one field in a document, and the arrays that contain them.
#[derive(Default)]
struct FieldValues {
    values: BTreeSet<String>,
    /// The arrays on the path to the values, keyed by path. A nested array sorts after its parent.
    arrays: BTreeMap<String, ArrayStats>,
}

impl FieldValues {
    /// Collects the values at the path `rest` below `value`. Field names may contain dots.
    fn collect(&mut self, value: &Value, path: &str, rest: &str) {
        match value {
            Value::Null => {}
            Value::Array(items) => {
                let array = self.arrays.entry(path.to_owned()).or_default();
                array.element_count += items.iter().filter(|item| !item.is_null()).count();
                array.has_objects |= items.iter().any(Value::is_object);
                for item in items {
                    self.collect(item, path, rest);
                }
            }
            Value::String(text) if rest.is_empty() => {
                self.values.insert(text.clone());
            }
            value if rest.is_empty() => {
                self.values.insert(value.to_string());
            }
            Value::Object(fields) => {
                let ends = rest.match_indices('.').map(|(end, _)| end);
                for end in ends.chain([rest.len()]) {
                    let (head, tail) = rest.split_at(end);
                    let Some(value) = fields.get(head) else {
                        continue;
                    };
                    let path = if path.is_empty() {
                        head.to_owned()
                    } else {
                        format!("{path}.{head}")
                    };
                    self.collect(value, &path, tail.strip_prefix('.').unwrap_or_default());
                }
            }
            _ => {}
        }
    }
}

/// Returns the path of the array whose elements belong to different data subjects, if the document
/// has several values in `field`. Several values in one element, such as one data subject's
/// addresses, do not count.
#[must_use]
pub fn find_shared_array(document: &Value, field: &str) -> Option<String> {
    let mut collected = FieldValues::default();
    collected.collect(document, "", field);
    if collected.values.len() < 2 {
        return None;
    }
    let innermost = |objects_only: bool| {
        let mut arrays = collected.arrays.iter().rev();
        arrays.find(|(_, array)| array.has_objects || !objects_only)
    };
    let (name, array) = innermost(true).or_else(|| innermost(false))?;
    (array.element_count > 1).then(|| name.clone())
}

/// Returns the path of `field` relative to an element of `array`. The path is empty for the element
/// itself, and `None` if the field is outside the array.
#[must_use]
pub fn relative_path<'f>(field: &'f str, array: &str) -> Option<&'f str> {
    let rest = field.strip_prefix(array)?;
    if rest.is_empty() {
        return Some(rest);
    }
    rest.strip_prefix('.')
}

/// Returns whether a rule that matches on `field`, and deletes documents or the elements of
/// `take_out`, erases this shared array whole.
#[must_use]
pub fn erases_whole_array(take_out: Option<&str>, field: &str, array: &str) -> bool {
    let Some(take_out) = take_out else {
        return true;
    };
    // The removed elements themselves contain an array with several data subjects.
    let is_inside_element = relative_path(array, take_out).is_some_and(|rest| !rest.is_empty());
    relative_path(field, take_out).is_some() && is_inside_element
}

/// Reports that a rule erases other data subjects' data. `container` is a collection or an index.
#[must_use]
pub fn shared_array_finding(container: &str, array: &str, loss: CollateralLoss) -> Finding {
    let effect = match loss {
        CollateralLoss::Documents => {
            "erasing one data subject deletes the whole document, including the data of the others"
        }
        CollateralLoss::Array => {
            "erasing one data subject clears the whole array, including the entries of the others"
        }
        CollateralLoss::Confidentiality => "an export for one data subject discloses the others",
    };
    let message = format!(
        "documents in {container} hold several data subjects in the array {array}, and {effect}. Set takeOut: {array} in \
         the rule to remove only that data subject's elements, or accept this omission if each array belongs to a single data subject"
    );
    Finding::new(Severity::Omission, message).with_object(format!("{container}.{array}"))
}

/// Reports a rule that matches on a polymorphic ID without restricting the entity type.
/// `matched_fields` are the fields that the rule matches on, and `siblings` are the names of the
/// fields next to the ID.
#[must_use]
pub fn polymorphic_id_finding<'n>(
    container: &str,
    field: &str,
    matched_fields: impl IntoIterator<Item = &'n String>,
    siblings: impl IntoIterator<Item = &'n str>,
) -> Option<Finding> {
    let (object, name) = field.rsplit_once('.').unwrap_or(("", field));
    let type_field = discriminator_column(name, siblings)?;
    let type_field = if object.is_empty() {
        type_field.to_owned()
    } else {
        format!("{object}.{type_field}")
    };
    if matched_fields.into_iter().any(|field| *field == type_field) {
        return None;
    }
    let message = format!(
        "the rule for {container} matches on {field}, which holds the IDs of several entity types, so it also erases unrelated documents that \
         have the same ID. Add `only: {{{type_field}: …}}` to the rule, with the value of {type_field} that denotes a data subject"
    );
    Some(Finding::overreach(format!("{container}.{field}"), message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn finds_array_shared_by_several_subjects() {
        let household = json!({"members": [{"email": "ada", "phones": [1, 2]}, {"email": "bob"}]});
        let shared_array = |document: &Value, field: &str| find_shared_array(document, field);
        assert_eq!(
            shared_array(&household, "members.email").as_deref(),
            Some("members")
        );
        assert_eq!(
            shared_array(&json!({"m": ["ada", "bob"]}), "m").as_deref(),
            Some("m")
        );
        let teams = json!({"teams": [{"members": ["ada"]}, {"members": ["bob"]}]});
        assert_eq!(
            shared_array(&teams, "teams.members").as_deref(),
            Some("teams")
        );
        let teams = json!({"teams": [{"members": [{"id": 1}]}, {"members": [{"id": 2}]}]});
        assert_eq!(
            shared_array(&teams, "teams.members.id").as_deref(),
            Some("teams.members")
        );
        let dotted = json!({"a.members": [{"id": 1}, {"id": 2}]});
        assert_eq!(
            shared_array(&dotted, "a.members.id").as_deref(),
            Some("a.members")
        );
    }

    #[test]
    fn ignores_arrays_of_a_single_subject() {
        for (document, field) in [
            (json!({"members": [{"id": 1}]}), "members.id"),
            (
                json!({"lines": [{"by": 1}, {"by": 1}, {"n": 2}, null]}),
                "lines.by",
            ),
            (json!({"people": [{"emails": ["a", "b"]}]}), "people.emails"),
            (json!({"id": 1}), "id"),
            (json!({}), "id"),
        ] {
            assert_eq!(find_shared_array(&document, field), None, "{document}");
        }
    }

    #[test]
    fn computes_path_relative_to_array() {
        assert_eq!(relative_path("members.email", "members"), Some("email"));
        assert_eq!(relative_path("members", "members"), Some(""));
        assert_eq!(relative_path("membership", "members"), None);
    }

    #[test]
    fn reports_polymorphic_id_without_type_filter() {
        let report = |field: &str, matched_fields: &[String]| {
            let finding = polymorphic_id_finding(
                "notes",
                field,
                matched_fields,
                ["text", "itemType", "itemId"],
            )?;
            Some((finding.about?, finding.detail))
        };
        let (about, message) = report("about.itemId", &[]).unwrap();
        assert_eq!(about, "notes.about.itemId");
        assert!(message.contains("only: {about.itemType: …}"), "{message}");
        assert_eq!(report("about.itemId", &["about.itemType".into()]), None);
        assert_eq!(report("customerId", &[]), None);
    }

    #[test]
    fn shared_array_finding_names_the_array() {
        let finding = shared_array_finding("household", "members", CollateralLoss::Documents);
        assert_eq!(finding.about.as_deref(), Some("household.members"));
        assert!(finding.detail.contains("takeOut: members"));
    }

    #[test]
    fn omission_names_are_stable() {
        let finding = shared_array_finding("household", "members", CollateralLoss::Documents);
        assert_eq!(finding.name(), "household.members");
        let finding = shared_array_finding("chat", "members", CollateralLoss::Array);
        assert_eq!(finding.name(), "chat.members");
        let only: [String; 0] = [];
        let finding = polymorphic_id_finding("notes", "about.itemId", &only, ["itemType"]).unwrap();
        assert_eq!(finding.name(), "notes.about.itemId");
    }
}
