//! Recognizes columns and fields in a data subject's export whose names suggest a password, token,
//! government ID or account number.
//!
//! Each such field is reported as a path that the user can add to the `withhold` list, which keeps
//! fields out of exports. The reported paths are stored in the evidence (the stored summary of the
//! export), so they must not contain personal data.

use std::collections::BTreeSet;

use serde_json::Value;

use super::redaction::embedded_json;
use domicile_api::table_name::split;
use domicile_erasure::secret_names::is_secret_name;
use domicile_erasure::withhold::{Layout, MAX_REPORTED, WILDCARD, quote};
use domicile_requests::model::Identifiers;

const MAX_NAME_LENGTH: usize = 48;
/// A name with more digits is likely to contain an ID.
const MAX_NAME_DIGITS: usize = 3;

/// Collects the possible secrets that one export discloses.
pub struct SecretScanner<'a> {
    layout: &'a Layout,
    /// The data subject's identifiers, which must not appear in a reported name.
    subject: &'a Identifiers,
    /// The `withhold` entries that would cover the possible secrets.
    pub found: BTreeSet<String>,
}

impl<'a> SecretScanner<'a> {
    /// Returns a scanner for the export of `subject`.
    pub fn new(layout: &'a Layout, subject: &'a Identifiers) -> Self {
        Self {
            layout,
            subject,
            found: BTreeSet::new(),
        }
    }

    /// Scans a record after redaction.
    pub fn scan(&mut self, collection: &str, record: &Value) {
        self.scan_value(collection, &[], record);
    }

    fn scan_value(&mut self, collection: &str, path: &[&str], value: &Value) {
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let path = [path, &[name.as_str()]].concat();
                    if !is_secret_name(name) {
                        self.scan_value(collection, &path, value);
                    } else if discloses_data(value) && self.found.len() < MAX_REPORTED {
                        self.found.insert(self.entry(collection, &path));
                    }
                }
            }
            Value::Array(items) => {
                for item in items {
                    self.scan_value(collection, path, item);
                }
            }
            Value::String(text) => {
                if let Some(json) = embedded_json(text) {
                    self.scan_value(collection, path, &json);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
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
