//! Selects one data subject's elements in an array of an OpenSearch document that several data
//! subjects share, such as the members of a chat.
//!
//! An erasure removes the elements with a Painless script that runs on the current version of the
//! document, and is retried after a version conflict. An export applies the same selection in Rust.
//! Both read `_source`, so they compare values as text, including numbers.

use serde::Serialize;
use serde_json::{Map, Value, json};

/// A condition that a data subject's array element must satisfy.
#[derive(Clone, Serialize)]
pub struct ElementCondition {
    /// Alternative paths within the element, which can differ by index. An empty path is the
    /// element itself.
    pub paths: Vec<String>,
    /// The accepted values.
    pub texts: Vec<String>,
    /// The values that are accepted in any letter case, in lowercase.
    pub folded: Vec<String>,
}

impl ElementCondition {
    #[must_use]
    pub fn accepts(&self, text: &str) -> bool {
        self.texts.iter().any(|own| own == text) || self.folded.contains(&text.to_lowercase())
    }
}

/// Removes the elements of the array `params.list` that match an entry of `params.people`.
///
/// `has_value` and `select_elements` implement the same matching in Rust. Each entry of
/// `people` is one data subject's list of `ElementCondition`s.
const REMOVAL_SCRIPT: &str = r"
boolean has(def value, String path, def texts, def folded) {
  if (value == null) { return false; }
  if (value instanceof List) {
    for (def one : value) { if (has(one, path, texts, folded)) { return true; } }
    return false;
  }
  if (path.length() == 0) {
    if (value instanceof Map) { return false; }
    String text = value.toString();
    return texts.contains(text) || folded.contains(text.toLowerCase(Locale.ROOT));
  }
  if (!(value instanceof Map)) { return false; }
  int end = path.indexOf('.');
  while (end >= 0) {
    if (has(value.get(path.substring(0, end)), path.substring(end + 1), texts, folded)) { return true; }
    end = path.indexOf('.', end + 1);
  }
  return has(value.get(path), '', texts, folded);
}
boolean isOne(def element, def people) {
  for (def person : people) {
    boolean all = true;
    for (def condition : person) {
      boolean any = false;
      for (def path : condition.paths) { any = any || has(element, path, condition.texts, condition.folded); }
      all = all && any;
    }
    if (all) { return true; }
  }
  return false;
}
boolean takeFrom(def list, def people) {
  boolean taken = false;
  Iterator elements = list.iterator();
  while (elements.hasNext()) {
    def element = elements.next();
    if (element instanceof List) { taken = takeFrom(element, people) || taken; }
    else if (isOne(element, people)) { elements.remove(); taken = true; }
  }
  return taken;
}
boolean takeOut(def value, String path, def people) {
  boolean taken = false;
  if (value instanceof List) {
    for (def one : value) { taken = takeOut(one, path, people) || taken; }
    return taken;
  }
  if (!(value instanceof Map)) { return false; }
  int end = path.indexOf('.');
  while (end >= 0) {
    taken = takeOut(value.get(path.substring(0, end)), path.substring(end + 1), people) || taken;
    end = path.indexOf('.', end + 1);
  }
  def list = value.get(path);
  if (list instanceof List) { taken = takeFrom(list, people) || taken; }
  else if (list != null && isOne(list, people)) { value.remove(path); taken = true; }
  return taken;
}
if (!takeOut(ctx._source, params.list, params.people)) { ctx.op = 'noop'; }
";

/// Returns the script that removes these data subjects' elements from an array. Each data subject
/// is a list of conditions.
#[must_use]
pub fn removal_script(array: &str, subjects: &[&[ElementCondition]]) -> Value {
    let params = json!({"list": array, "people": subjects});
    json!({"lang": "painless", "source": REMOVAL_SCRIPT, "params": params})
}

/// Reduces a document to the data subject's elements of the array. Returns `None` if it has none.
#[must_use]
pub fn extract_subject_elements(
    document: &Value,
    array: &str,
    conditions: &[ElementCondition],
) -> Option<Value> {
    select_elements(document, Some(array), conditions)
}

/// Descends along `array_path` and keeps only the matching elements. `array_path` is `None` once
/// `value` is the array or one of its elements.
fn select_elements(
    value: &Value,
    array_path: Option<&str>,
    subject_conditions: &[ElementCondition],
) -> Option<Value> {
    match (value, array_path) {
        (Value::Array(items), array_path) => {
            let selected = items
                .iter()
                .filter_map(|item| select_elements(item, array_path, subject_conditions));
            let selected: Vec<Value> = selected.collect();
            (!selected.is_empty()).then(|| selected.into())
        }
        (item, None) => {
            let mut conditions = subject_conditions.iter();
            let is_match = conditions.all(|c| {
                c.paths
                    .iter()
                    .any(|path| has_value(item, path, &|text| c.accepts(text)))
            });
            is_match.then(|| item.clone())
        }
        (Value::Object(fields), Some(array_path)) => {
            let selected_fields = path_splits(array_path).filter_map(|(head, tail)| {
                let selected = select_elements(fields.get(head)?, tail, subject_conditions)?;
                Some((head.to_owned(), selected))
            });
            let selected_fields: Map<String, Value> = selected_fields.collect();
            (!selected_fields.is_empty()).then(|| selected_fields.into())
        }
        _ => None,
    }
}

/// Returns whether the text of any value at `path` satisfies `test`.
#[must_use]
pub fn has_value(value: &Value, path: &str, test: &dyn Fn(&str) -> bool) -> bool {
    match value {
        Value::Array(items) => items.iter().any(|item| has_value(item, path, test)),
        Value::Object(fields) if !path.is_empty() => path_splits(path).any(|(head, tail)| {
            let value = fields.get(head);
            value.is_some_and(|value| has_value(value, tail.unwrap_or_default(), test))
        }),
        Value::Null | Value::Object(_) => false,
        Value::String(text) => path.is_empty() && test(text),
        value => path.is_empty() && test(&value.to_string()),
    }
}

/// Returns every way to split the first field name off a path. Field names may contain dots.
fn path_splits(path: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let ends = path.match_indices('.').map(|(end, _)| end);
    ends.chain([path.len()]).filter_map(|end| {
        let (head, tail) = path.split_at_checked(end)?;
        Some((head, tail.strip_prefix('.')))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn condition(path: &str, text: &str) -> ElementCondition {
        ElementCondition {
            paths: vec![path.into()],
            texts: vec![text.into()],
            folded: Vec::new(),
        }
    }

    #[test]
    fn export_omits_elements_of_other_subjects() {
        let chat = json!({"title": "Book club", "members": ["ada", "bob"], "owner.list": [{"id": 12, "kind": "a"}, {"id": 12}]});
        let extract = |array: &str, conditions: &[ElementCondition]| {
            extract_subject_elements(&chat, array, conditions)
        };
        assert_eq!(
            extract("members", &[condition("", "ada")]),
            Some(json!({"members": ["ada"]}))
        );
        assert_eq!(extract("members", &[condition("", "Ada")]), None);
        let both = [condition("id", "12"), condition("kind", "a")];
        let expected = json!({"owner.list": [{"id": 12, "kind": "a"}]});
        assert_eq!(extract("owner.list", &both), Some(expected));
        let folded = ElementCondition {
            folded: vec!["ada".into()],
            ..condition("a.b", "ada")
        };
        let teams = json!({"teams": [{"members": [{"a": [{"b": "ADA"}], "n": 1}]}, {"members": {"a.b": "eve"}}]});
        let expected = json!({"teams": [{"members": [{"a": [{"b": "ADA"}], "n": 1}]}]});
        assert_eq!(
            extract_subject_elements(&teams, "teams.members", &[folded]),
            Some(expected)
        );
    }
}
