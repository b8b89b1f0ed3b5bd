//! Detects document rules that would also erase other data subjects' data.
//!
//! This happens when a document holds several data subjects, such as the members of a household, or
//! when a field holds the IDs of several entity types. Findings contain only field names, never
//! values.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::legacy_text;
use domicile_erasure::kinds::discriminator_column;
use domicile_ledger::model::{Finding, Severity};

/// An array on the path to a field.
#[derive(Default)]
struct List {
    elements: usize,
    /// Whether any element is an object.
    objects: bool,
}

/// The values of one field in a document, and the arrays that contain them.
#[derive(Default)]
struct Seen {
    values: BTreeSet<String>,
    /// The arrays on the path to the values, keyed by path. A nested array sorts after its parent.
    lists: BTreeMap<String, List>,
}

impl Seen {
    /// Collects the values at the path `rest` below `value`. Field names may contain dots.
    fn look(&mut self, value: &Value, at: &str, rest: &str) {
        match value {
            Value::Null => {}
            Value::Array(all) => {
                let list = self.lists.entry(at.to_owned()).or_default();
                list.elements += all.iter().filter(|one| !one.is_null()).count();
                list.objects |= all.iter().any(Value::is_object);
                for one in all {
                    self.look(one, at, rest);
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
                    let (own, more) = rest.split_at(end);
                    let Some(value) = fields.get(own) else {
                        continue;
                    };
                    let at = if at.is_empty() {
                        own.to_owned()
                    } else {
                        format!("{at}.{own}")
                    };
                    self.look(value, &at, more.strip_prefix('.').unwrap_or_default());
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
pub fn shared_list(document: &Value, field: &str) -> Option<String> {
    let mut seen = Seen::default();
    seen.look(document, "", field);
    if seen.values.len() < 2 {
        return None;
    }
    let innermost = |objects: bool| {
        let mut lists = seen.lists.iter().rev();
        lists.find(|(_, list)| list.objects || !objects)
    };
    let (name, list) = innermost(true).or_else(|| innermost(false))?;
    (list.elements > 1).then(|| name.clone())
}

/// Returns the path of `field` relative to an element of `array`. The path is empty for the element
/// itself, and `None` if the field is outside the array.
#[must_use]
pub fn within<'f>(field: &'f str, list: &str) -> Option<&'f str> {
    let rest = field.strip_prefix(list)?;
    if rest.is_empty() {
        return Some(rest);
    }
    rest.strip_prefix('.')
}

/// What other data subjects lose when the rule is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The documents are deleted.
    Documents,
    /// The whole array is cleared.
    List,
}

/// Reports that a rule erases other data subjects' data. `container` is a collection or an index.
#[must_use]
pub fn takes_others(of: &str, list: &str, loss: Loss) -> Finding {
    let lost = match loss {
        Loss::Documents => "deletes the whole document, including the data of the others",
        Loss::List => "clears the whole array, including the entries of the others",
    };
    let words = format!(
        "documents in {of} hold several data subjects in the array {list}, and erasing one data subject {lost}. Set takeOut: {list} in \
         the rule to remove only that data subject's elements, or accept this omission if each array belongs to a single data subject"
    );
    Finding::new(Severity::Omission, words)
        .with_object(format!("{of}.{list}"))
        .with_legacy_detail(legacy_text::shared_array(of, list, loss))
}

/// Reports a rule that matches on a polymorphic ID without restricting the entity type.
/// `matched_fields` are the fields that the rule matches on, and `siblings` are the names of the
/// fields next to the ID.
#[must_use]
pub fn any_kind<'n>(
    of: &str,
    field: &str,
    told: impl IntoIterator<Item = &'n String>,
    beside: impl IntoIterator<Item = &'n str>,
) -> Option<Finding> {
    let (object, own) = field.rsplit_once('.').unwrap_or(("", field));
    let kind = discriminator_column(own, beside)?;
    let kind = if object.is_empty() {
        kind.to_owned()
    } else {
        format!("{object}.{kind}")
    };
    if told.into_iter().any(|field| *field == kind) {
        return None;
    }
    let words = format!(
        "the rule for {of} matches on {field}, which holds the IDs of several entity types, so it also erases unrelated documents that \
         have the same ID. Add `only: {{{kind}: …}}` to the rule, with the value of {kind} that denotes a data subject"
    );
    let finding = Finding::new(Severity::Omission, words).with_object(format!("{of}.{field}"));
    Some(finding.with_legacy_detail(legacy_text::polymorphic_id(of, field, &kind)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn several_people_are_in_a_list() {
        let household = json!({"members": [{"email": "ada", "phones": [1, 2]}, {"email": "bob"}]});
        let list = |document: &Value, field: &str| shared_list(document, field);
        assert_eq!(
            list(&household, "members.email").as_deref(),
            Some("members")
        );
        assert_eq!(
            list(&json!({"m": ["ada", "bob"]}), "m").as_deref(),
            Some("m")
        );
        let teams = json!({"teams": [{"members": ["ada"]}, {"members": ["bob"]}]});
        assert_eq!(list(&teams, "teams.members").as_deref(), Some("teams"));
        let teams = json!({"teams": [{"members": [{"id": 1}]}, {"members": [{"id": 2}]}]});
        assert_eq!(
            list(&teams, "teams.members.id").as_deref(),
            Some("teams.members")
        );
        let dotted = json!({"a.members": [{"id": 1}, {"id": 2}]});
        assert_eq!(list(&dotted, "a.members.id").as_deref(), Some("a.members"));
    }

    #[test]
    fn one_person_isnt_several() {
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
            assert_eq!(shared_list(&document, field), None, "{document}");
        }
    }

    #[test]
    fn a_list_has_fields_of_its_own() {
        assert_eq!(within("members.email", "members"), Some("email"));
        assert_eq!(within("members", "members"), Some(""));
        assert_eq!(within("membership", "members"), None);
    }

    #[test]
    fn a_number_of_any_kind_is_said() {
        let said = |field: &str, told: &[String]| {
            let found = any_kind("notes", field, told, ["text", "itemType", "itemId"])?;
            Some((found.about?, found.detail))
        };
        let (about, words) = said("about.itemId", &[]).unwrap();
        assert_eq!(about, "notes.about.itemId");
        assert!(words.contains("only: {about.itemType: …}"), "{words}");
        assert_eq!(said("about.itemId", &["about.itemType".into()]), None);
        assert_eq!(said("customerId", &[]), None);
    }

    #[test]
    fn what_would_be_lost_is_said_by_names() {
        let found = takes_others("household", "members", Loss::Documents);
        assert_eq!(found.about.as_deref(), Some("household.members"));
        assert!(found.detail.contains("takeOut: members"));
    }

    #[test]
    fn omissions_accepted_by_their_earlier_text_stay_accepted() {
        let finding = takes_others("household", "members", Loss::Documents);
        let earlier = "documents of household have several people in members, and erasing one deletes these documents, with what they \
            have of the others: have only the person taken out (takeOut: members), unless all in such a list is one person's";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let finding = takes_others("chat", "members", Loss::List);
        let earlier = "documents of chat have several people in members, and erasing one clears the whole list, so that nobody finds \
            the others by it any more: have only the person taken out (takeOut: members), unless all in such a list is one person's";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
        let only: [String; 0] = [];
        let finding = any_kind("notes", "about.itemId", &only, ["itemType"]).unwrap();
        let earlier = "the rule of notes leaves out which kind of thing about.itemId has the number of, so that documents of others \
            with the same number go, too: add only: {about.itemType: …} with what about.itemType is where it is a person";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
    }
}
