//! Builds the Kafka record keys of a data subject from a topic rule: the configuration entry that
//! names a topic and a key template, such as `customer-{customerId}`.
//!
//! Keys are text and are compared as a whole, so no character of an identifier has a special
//! meaning.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::topic_config::TopicConfig;
use crate::templates::{IdentifierGuard, Template, expand_templates, spellings};
use domicile_api::rights_targets::Topic;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::TargetError;

/// The rule that selects a data subject's records in one topic.
#[derive(Clone, Debug)]
pub struct TopicRule {
    pub topic: String,
    /// The template for a data subject's record keys, and the guard that rejects identifiers that
    /// could yield another data subject's key. `None` if the topic is erased by retention and is
    /// not searched.
    key_template: Option<(Template, IdentifierGuard)>,
}

impl TopicRule {
    /// Parses a rule. Fails if its key template has no placeholder.
    pub fn new(topic: &Topic) -> anyhow::Result<Self> {
        let key_template = topic.key.as_deref().map(|key| {
            let template = Template::parse_literal(key)?;
            // A key with a single placeholder is unambiguous.
            let guard = if template.placeholder_count() > 1 {
                IdentifierGuard::from_templates(std::slice::from_ref(&template))
            } else {
                IdentifierGuard::default()
            };
            anyhow::Ok((template, guard))
        });
        Ok(Self {
            topic: topic.name.clone(),
            key_template: key_template.transpose()?,
        })
    }

    /// Returns whether the topic is never searched, and its records are left to expire.
    pub fn is_retention_only(&self) -> bool {
        self.key_template.is_none()
    }

    /// Returns the longest time until Kafka removes erased records, or `None` if there is no bound.
    pub fn removal_bound(&self, config: &TopicConfig) -> Option<Duration> {
        if self.is_retention_only() {
            config.retention_bound()
        } else {
            config.compaction_bound()
        }
    }

    /// Returns a data subject's possible record keys, one for each identifier variant.
    ///
    /// Fails if an identifier is missing or could match another data subject's records.
    pub fn keys_for(&self, identifiers: &Identifiers) -> Result<BTreeSet<Bytes>, TargetError> {
        let Some((template, guard)) = &self.key_template else {
            return Ok(BTreeSet::new());
        };
        let escaped = template
            .text
            .contains("\"{")
            .then(|| json_escape_identifiers(identifiers));
        let identifiers = escaped.as_ref().unwrap_or(identifiers);
        let patterns = expand_templates(std::slice::from_ref(template), guard, identifiers)?;
        let keys = patterns
            .iter()
            .filter_map(|(_, pattern)| pattern.exact_key());
        Ok(keys.map(Bytes::copy_from_slice).collect())
    }
}

/// Returns the identifiers as they appear inside a JSON string, with non-ASCII characters both
/// literal and `\u`-escaped.
fn json_escape_identifiers(identifiers: &Identifiers) -> Identifiers {
    let mut escaped = identifiers.only_waived();
    for (name, value) in identifiers.iter() {
        for variant in spellings(value) {
            let quoted = serde_json::Value::from(variant).to_string();
            let text = quoted.get(1..quoted.len() - 1).unwrap_or_default();
            let mut ascii = String::with_capacity(text.len());
            for character in text.chars() {
                if character.is_ascii() {
                    ascii.push(character);
                } else {
                    let units = character.encode_utf16(&mut [0; 2]).to_vec();
                    ascii.extend(units.iter().map(|unit| format!("\\u{unit:04x}")));
                }
            }
            escaped.add(name, text);
            escaped.add(name, ascii);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::rights_targets::TopicErasure;
    use domicile_shared::target_error::FailureReason;

    fn keys_for_template(key: &str, values: &[(&str, &str)]) -> Result<Vec<Bytes>, FailureReason> {
        let rule = TopicRule::new(&Topic {
            name: "a".into(),
            erased_by: TopicErasure::Tombstone,
            key: Some(key.into()),
        });
        let keys = rule.unwrap().keys_for(&values.iter().copied().collect());
        keys.map(|k| k.into_iter().collect()).map_err(|f| f.reason)
    }

    #[test]
    fn waived_identifier_yields_no_key() {
        let identifiers: Identifiers = serde_json::from_str(r#"{"id": "5", "email": []}"#).unwrap();
        for key in ["{email}", "{id}:{email}", "{{\"a\":\"{email}\"}}"] {
            let rule = TopicRule::new(&Topic {
                name: "a".into(),
                erased_by: TopicErasure::Tombstone,
                key: Some(key.into()),
            });
            assert_eq!(rule.unwrap().keys_for(&identifiers), Ok(BTreeSet::new()));
        }
    }

    #[test]
    fn keys_contain_identifiers_literally() {
        assert_eq!(
            keys_for_template("c*[{id}]", &[("id", "1*:2")]),
            Ok(vec![Bytes::from("c*[1*:2]")])
        );
        let spaced = keys_for_template("{id}", &[("id", " 12")]);
        assert_eq!(spaced, Ok(vec![Bytes::from(" 12"), Bytes::from("12")]));
        assert_eq!(
            keys_for_template("{id}", &[]),
            Err(FailureReason::Identifier)
        );
        // The key format that Debezium uses.
        let json = keys_for_template("{{\"id\":{id}}}", &[("id", "12")]);
        assert_eq!(json, Ok(vec![Bytes::from("{\"id\":12}")]));
        let quoted = keys_for_template("{{\"a\":\"{id}\"}}", &[("id", "a\"\u{eb}")]).unwrap();
        for form in [r#"{"a":"a\"ë"}"#, r#"{"a":"a\"\u00eb"}"#] {
            assert!(quoted.contains(&Bytes::from(form)), "{quoted:?}");
        }
        let unquoted = Bytes::from("{\"a\":\"a\"\u{eb}\"}");
        assert!(
            !quoted.contains(&unquoted),
            "unescaped key belongs to another record"
        );
        // Ambiguous: the key would also match a = "1" and b = "2:3".
        let ambiguous = keys_for_template("{a}:{b}", &[("a", "1:2"), ("b", "3")]);
        assert_eq!(ambiguous, Err(FailureReason::Identifier));
    }
}
