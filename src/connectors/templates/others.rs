//! Warns about templates that may match other data subjects' keys even with a valid identifier.
//!
//! The warnings are derived from the template alone. Stored keys are never inspected, because only
//! the application knows what their names mean.

use super::{Piece, Template};

/// Characters that occur in usernames and email addresses, so that one value can be a prefix of
/// another.
const IN_NAMES: [&str; 4] = [".", "-", "_", "+"];
/// Substrings of the names of identifiers that may contain those characters. Numbers and UUIDs
/// cannot.
const NAMES: [&str; 4] = ["mail", "name", "login", "handle"];

impl Template {
    /// Returns warnings about keys of other data subjects that the template may match. `noun` is
    /// the target's word for a key.
    ///
    /// Set `hierarchical` if the first word determines the entity type, as in a NATS subject. In a
    /// Redis key it may be just the application's name.
    #[must_use]
    pub fn takes_along(&self, noun: &str, ranked: bool) -> Vec<String> {
        let text = &self.text;
        let mut found = Vec::new();
        let is_word = |piece: &Piece| matches!(piece, Piece::Text(text) if text.contains(char::is_alphanumeric));
        let first = self.pieces.iter().position(|p| matches!(p, Piece::Of(_)));
        let (before, after) = self.pieces.split_at(first.unwrap_or(0));
        let open = before.iter().rposition(|piece| *piece == Piece::Any);
        let near = before.get(open.unwrap_or(0)..).unwrap_or_default();
        let says_kind = near.iter().any(is_word)
            || after.get(1).is_some_and(is_word)
            || ranked && before.iter().any(is_word);
        if open.is_some() && !says_kind {
            found.push(format!(
                "{noun} {text} matches any {noun} that contains the identifier, including that of an order or a product with the same \
                 ID. If such {noun}s exist, list one {noun} template for each kind of personal data instead, such as \
                 profile:{{customerId}}"
            ));
        }
        for three in self.pieces.windows(3) {
            if let [Piece::Of(name), Piece::Text(after), Piece::Any] = three {
                found.extend(goes_on(noun, text, name, after));
            }
        }
        found
    }
}

/// Returns a warning if `separator`, which is followed by arbitrary text, can also occur inside
/// another data subject's identifier.
#[must_use]
pub fn goes_on(noun: &str, text: &str, identifier: &str, after: &str) -> Option<String> {
    let lower = identifier.to_lowercase();
    let is_name = NAMES.iter().any(|name| lower.contains(name));
    (is_name && IN_NAMES.contains(&after)).then(|| {
        format!(
            "{noun} {text} can match other data subjects: a request with the {identifier} 'ada' also matches the data of \
             'ada{after}lovelace'. If such values exist, follow the placeholder with a character that cannot occur in {identifier}, or \
             use templates without wildcards"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_that_takes_others_along_is_told() {
        let along = |text: &str, ranked| Template::parse(text).unwrap().takes_along("key", ranked);
        let told = |text: &str| along(text, false).len();
        for text in [
            "*:{customerId}",
            "*:{customerId}:*",
            "*-*-{id}",
            "app:*:{customerId}",
            "avatar:{userName}.*",
            "session:{email}-*",
        ] {
            assert_eq!(told(text), 1, "{text}");
        }
        for text in [
            "app:*:order:{customerId}",
            "app:*:{customerId}:cart",
            "{customerId}:*",
            "session:{email}:*",
            "avatar:{userName}.png",
            "cart-{customerId}-*",
        ] {
            assert_eq!(told(text), 0, "{text}");
        }
        // The first token names the entity type, and the wildcard stands for an event.
        assert!(along("orders.*.{customerId}", true).is_empty());
        assert_eq!(along("*.{customerId}", true).len(), 1);
        let words = along("avatar:{userName}.*", false);
        assert!(
            words[0].contains("also matches the data of 'ada.lovelace'"),
            "{words:?}"
        );
    }
}
