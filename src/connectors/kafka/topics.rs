//! Topic rules, which build a data subject's record keys from a template.
//!
//! Keys are text and are compared as a whole, so no character of an identifier has a special
//! meaning.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::templates::{Guard, Template, fill, spellings};
use domicile_api::rights_targets::Topic;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Identifiers;

/// The rule that selects a data subject's records in one topic.
#[derive(Clone, Debug)]
pub struct Rule {
    pub topic: String,
    /// The template for a data subject's record keys. `None` if the topic is erased by retention
    /// and is not searched.
    keys: Option<(Template, Guard)>,
}

impl Rule {
    /// Parses a rule. Fails if its key template has no placeholder.
    pub fn new(topic: &Topic) -> anyhow::Result<Self> {
        let keys = topic.key.as_deref().map(|key| {
            let template = Template::exact(key)?;
            // A key with a single placeholder is unambiguous.
            let guard = if template.placeholders() > 1 {
                Guard::of(std::slice::from_ref(&template))
            } else {
                Guard::default()
            };
            anyhow::Ok((template, guard))
        });
        Ok(Self {
            topic: topic.name.clone(),
            keys: keys.transpose()?,
        })
    }

    pub fn only_expires(&self) -> bool {
        self.keys.is_none()
    }

    /// Returns a data subject's possible record keys, one for each identifier variant.
    ///
    /// Fails if an identifier is missing or could match another data subject's records.
    pub fn of(&self, person: &Identifiers) -> Result<BTreeSet<Bytes>, TargetError> {
        let Some((template, guard)) = &self.keys else {
            return Ok(BTreeSet::new());
        };
        let quoted = template.text.contains("\"{").then(|| in_json(person));
        let person = quoted.as_ref().unwrap_or(person);
        let patterns = fill(std::slice::from_ref(template), guard, person)?;
        let keys = patterns.iter().filter_map(|(_, pattern)| pattern.exact());
        Ok(keys.map(Bytes::copy_from_slice).collect())
    }
}

/// Returns the identifiers as they appear inside a JSON string, with non-ASCII characters both
/// literal and `\u`-escaped.
fn in_json(person: &Identifiers) -> Identifiers {
    let mut all = Identifiers::default();
    for (name, value) in person.iter() {
        for spelling in spellings(value) {
            let quoted = serde_json::Value::from(spelling).to_string();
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
            all.add(name, text);
            all.add(name, ascii);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::rights_targets::TopicErasure;
    use domicile_ledger::failure::FailureReason;

    fn keys(key: &str, values: &[(&str, &str)]) -> Result<Vec<Bytes>, FailureReason> {
        let rule = Rule::new(&Topic {
            name: "a".into(),
            erased_by: TopicErasure::Tombstone,
            key: Some(key.into()),
        });
        let keys = rule.unwrap().of(&values.iter().copied().collect());
        keys.map(|k| k.into_iter().collect()).map_err(|f| f.reason)
    }

    #[test]
    fn a_key_has_the_identifier_as_it_is() {
        assert_eq!(
            keys("c*[{id}]", &[("id", "1*:2")]),
            Ok(vec![Bytes::from("c*[1*:2]")])
        );
        let spaced = keys("{id}", &[("id", " 12")]);
        assert_eq!(spaced, Ok(vec![Bytes::from(" 12"), Bytes::from("12")]));
        assert_eq!(keys("{id}", &[]), Err(FailureReason::Identifier));
        // The key format that Debezium uses.
        let json = keys("{{\"id\":{id}}}", &[("id", "12")]);
        assert_eq!(json, Ok(vec![Bytes::from("{\"id\":12}")]));
        let quoted = keys("{{\"a\":\"{id}\"}}", &[("id", "a\"\u{eb}")]).unwrap();
        for form in [r#"{"a":"a\"ë"}"#, r#"{"a":"a\"\u00eb"}"#] {
            assert!(quoted.contains(&Bytes::from(form)), "{quoted:?}");
        }
        let unquoted = Bytes::from("{\"a\":\"a\"\u{eb}\"}");
        assert!(!quoted.contains(&unquoted), "unescaped key belongs to another record");
        // Ambiguous: the key would also match a = "1" and b = "2:3".
        let two = keys("{a}:{b}", &[("a", "1:2"), ("b", "3")]);
        assert_eq!(two, Err(FailureReason::Identifier));
    }
}
