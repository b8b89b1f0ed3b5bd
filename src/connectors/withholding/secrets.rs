//! Withholds the columns and fields in a data subject's export whose names suggest a password, token,
//! government ID or account number, unless the target's `disclose` list selects them.
//!
//! Each withheld field is counted under a path that the user can add to that list. The paths are
//! stored in the evidence (the stored summary of the export), so they must not contain personal
//! data.

use std::collections::BTreeMap;

use serde_json::Value;

use super::redaction::{descend, embedded_json};
use domicile_api::table_name::split;
use domicile_erasure::secret_names::is_secret_name;
use domicile_erasure::withhold::{Cursor, Layout, Selector, WILDCARD, cursors, quote};
use domicile_requests::export_omissions::withheld_marker;
use domicile_requests::model::Identifiers;

const MAX_NAME_LENGTH: usize = 48;
/// A name with more digits is likely to contain an ID.
const MAX_NAME_DIGITS: usize = 3;
/// Bounds the size of the evidence. Further fields are counted under [`OTHER_FIELDS`].
const MAX_NAMED_FIELDS: usize = 30;
const OTHER_FIELDS: &str = "*.*";

/// Withholds the secrets of one export.
pub struct SecretRedactor<'a> {
    layout: &'a Layout,
    disclosed: &'a [Selector<'a>],
    /// The data subject's identifiers, which must not appear in a reported name.
    subject: &'a Identifiers,
    /// The number of withheld values, by the `disclose` entry that would select them.
    pub counts: BTreeMap<String, u64>,
}

impl<'a> SecretRedactor<'a> {
    pub fn new(
        layout: &'a Layout,
        disclosed: &'a [Selector<'a>],
        subject: &'a Identifiers,
    ) -> Self {
        Self {
            layout,
            disclosed,
            subject,
            counts: BTreeMap::new(),
        }
    }

    /// Returns whether [`Self::redact_record`] withholds the value at `field`.
    pub fn covers(&self, collection: &str, field: &[&str]) -> bool {
        let mut disclosed = cursors(self.disclosed, self.layout, collection);
        for name in field {
            disclosed = descend(&disclosed, name);
            if is_secret_name(name) && !is_selected(&disclosed) {
                return true;
            }
        }
        false
    }

    /// Puts a marker in place of each secret.
    pub fn redact_record(&mut self, collection: &str, record: &mut Value) {
        let disclosed = cursors(self.disclosed, self.layout, collection);
        self.redact(collection, &[], record, &disclosed);
    }

    /// Redacts the value at `path`, and returns whether it has changed.
    fn redact(
        &mut self,
        collection: &str,
        path: &[&str],
        value: &mut Value,
        disclosed: &[Cursor<'_>],
    ) -> bool {
        if is_selected(disclosed) || !discloses_data(value) {
            return false;
        }
        if path.last().is_some_and(|name| is_secret_name(name)) {
            *value = withheld_marker();
            self.count(collection, path);
            return true;
        }
        let mut changed = false;
        match value {
            Value::Object(fields) => {
                // A Redis hash with a binary field name is a list of `{"name": N, "value": V}`.
                let is_pair = *self.layout == Layout::Keys;
                let pair_name = fields
                    .get("name")
                    .filter(|_| is_pair)
                    .and_then(Value::as_str);
                let secret_name = pair_name
                    .filter(|name| is_secret_name(name))
                    .map(str::to_owned);
                for (name, value) in fields {
                    let name = secret_name
                        .as_ref()
                        .filter(|_| name == "value")
                        .unwrap_or(name);
                    let path = [path, &[name.as_str()]].concat();
                    changed |= self.redact(collection, &path, value, &descend(disclosed, name));
                }
            }
            Value::Array(items) => {
                for item in items {
                    changed |= self.redact(collection, path, item, disclosed);
                }
            }
            Value::String(text) => {
                if let Some(mut json) = embedded_json(text)
                    && self.redact(collection, path, &mut json, disclosed)
                {
                    *text = json.to_string();
                    changed = true;
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
        changed
    }

    fn count(&mut self, collection: &str, path: &[&str]) {
        let mut entry = self.entry(collection, path);
        if self.counts.len() >= MAX_NAMED_FIELDS && !self.counts.contains_key(&entry) {
            OTHER_FIELDS.clone_into(&mut entry);
        }
        *self.counts.entry(entry).or_default() += 1;
    }

    /// Writes a path as an entry. The keys of a map can be personal data, so only the outermost and
    /// the innermost name are kept.
    fn entry(&self, collection: &str, path: &[&str]) -> String {
        let collection = match self.layout {
            Layout::Tables => quote(&split(collection).1),
            Layout::Indices => WILDCARD.to_owned(),
            Layout::Service => self.name_or_wildcard(collection),
            _ => collection.to_owned(),
        };
        let names = path.iter().enumerate().map(|(depth, name)| match depth {
            0 if *self.layout == Layout::Tables => quote(name),
            _ if depth == 0 || depth + 1 == path.len() => self.name_or_wildcard(name),
            _ => WILDCARD.to_owned(),
        });
        format!("{collection}.{}", names.collect::<Vec<_>>().join("."))
    }

    /// Returns `name`, or the wildcard if the name may be personal data: it is long, has unusual
    /// characters or many digits, or contains one of the data subject's identifiers.
    fn name_or_wildcard(&self, name: &str) -> String {
        let lowercase = name.to_lowercase();
        let mut identifiers = self.subject.iter().map(|(_, value)| value.to_lowercase());
        let plain = name.len() <= MAX_NAME_LENGTH
            && name
                .chars()
                .all(|c| c.is_alphanumeric() || ['_', '-', '.'].contains(&c))
            && name.chars().filter(char::is_ascii_digit).count() <= MAX_NAME_DIGITS
            && !identifiers.any(|value| lowercase.contains(&value));
        String::from(if plain { name } else { WILDCARD })
    }
}

fn is_selected(cursors: &[Cursor<'_>]) -> bool {
    cursors.iter().any(|cursor| cursor.rest.is_empty())
}

/// Returns whether a value has content beyond nulls and booleans. The marker of a withheld value is
/// a boolean.
fn discloses_data(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(_) => false,
        Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => items.iter().any(discloses_data),
        Value::Object(fields) => fields.values().any(discloses_data),
    }
}
