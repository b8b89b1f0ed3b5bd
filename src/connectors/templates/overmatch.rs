//! Warns about configured key templates, such as `*:{customerId}`, that may match other data
//! subjects' keys even with a valid identifier. The Redis, NATS and S3 connectors show the warnings
//! in their configuration checks.
//!
//! The warnings are derived from the template alone. Stored keys are never inspected, because only
//! the application knows what their names mean.

use super::{Segment, Template};

/// Characters that occur in usernames and email addresses, so that one value can be a prefix of
/// another.
const NAME_PUNCTUATION: [&str; 4] = [".", "-", "_", "+"];
/// Substrings of the names of identifiers that may contain those characters. Numbers and UUIDs
/// cannot.
const NAME_LIKE_IDENTIFIERS: [&str; 4] = ["mail", "name", "login", "handle"];

impl Template {
    /// Returns warnings about keys of other data subjects that the template may match. `noun` is
    /// the target's word for a key.
    ///
    /// Set `hierarchical` if the first word determines the entity type, as in a NATS subject. In a
    /// Redis key it may be just the application's name.
    #[must_use]
    pub fn overmatch_warnings(&self, noun: &str, hierarchical: bool) -> Vec<String> {
        let text = &self.text;
        let mut warnings = Vec::new();
        let is_word = |segment: &Segment| matches!(segment, Segment::Literal(text) if text.contains(char::is_alphanumeric));
        let first_placeholder = self
            .segments
            .iter()
            .position(|p| matches!(p, Segment::Placeholder(_)));
        let (before, after) = self.segments.split_at(first_placeholder.unwrap_or(0));
        let last_wildcard = before
            .iter()
            .rposition(|segment| *segment == Segment::Wildcard);
        let after_wildcard = before.get(last_wildcard.unwrap_or(0)..).unwrap_or_default();
        let names_entity_type = after_wildcard.iter().any(is_word)
            || after.get(1).is_some_and(is_word)
            || hierarchical && before.iter().any(is_word);
        if last_wildcard.is_some() && !names_entity_type {
            warnings.push(format!(
                "{noun} {text} matches any {noun} that contains the identifier, including that of an order or a product with the same \
                 ID. If such {noun}s exist, list one {noun} template for each kind of personal data instead, such as \
                 profile:{{customerId}}"
            ));
        }
        for window in self.segments.windows(3) {
            if let [
                Segment::Placeholder(name),
                Segment::Literal(after),
                Segment::Wildcard,
            ] = window
            {
                warnings.extend(prefix_overlap_warning(noun, text, name, after));
            }
        }
        warnings
    }
}

/// Returns a warning if `separator`, which is followed by arbitrary text, can also occur inside
/// another data subject's identifier.
#[must_use]
pub fn prefix_overlap_warning(
    noun: &str,
    text: &str,
    identifier: &str,
    separator: &str,
) -> Option<String> {
    let lower = identifier.to_lowercase();
    let is_name = NAME_LIKE_IDENTIFIERS
        .iter()
        .any(|name| lower.contains(name));
    (is_name && NAME_PUNCTUATION.contains(&separator)).then(|| {
        format!(
            "{noun} {text} can match other data subjects: a request with the {identifier} 'ada' also matches the data of \
             'ada{separator}lovelace'. If such values exist, follow the placeholder with a character that cannot occur in {identifier}, or \
             use templates without wildcards"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_templates_that_match_other_subjects() {
        let warnings_for = |text: &str, hierarchical| {
            Template::parse(text)
                .unwrap()
                .overmatch_warnings("key", hierarchical)
        };
        let warning_count = |text: &str| warnings_for(text, false).len();
        for text in [
            "*:{customerId}",
            "*:{customerId}:*",
            "*-*-{id}",
            "app:*:{customerId}",
            "avatar:{userName}.*",
            "session:{email}-*",
        ] {
            assert_eq!(warning_count(text), 1, "{text}");
        }
        for text in [
            "app:*:order:{customerId}",
            "app:*:{customerId}:cart",
            "{customerId}:*",
            "session:{email}:*",
            "avatar:{userName}.png",
            "cart-{customerId}-*",
        ] {
            assert_eq!(warning_count(text), 0, "{text}");
        }
        // The first token names the entity type, and the wildcard stands for an event.
        assert!(warnings_for("orders.*.{customerId}", true).is_empty());
        assert_eq!(warnings_for("*.{customerId}", true).len(), 1);
        let warnings = warnings_for("avatar:{userName}.*", false);
        assert!(
            warnings[0].contains("also matches the data of 'ada.lovelace'"),
            "{warnings:?}"
        );
    }
}
