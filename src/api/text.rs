//! String helpers for API fields: truncation by bytes, which is what size limits count, and
//! deserializers that accept an integer in place of a string.

use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;

/// Returns the longest prefix of `text` that has at most `max_bytes` bytes and ends at a character
/// boundary.
#[must_use]
pub fn truncate(text: &str, max_bytes: usize) -> &str {
    let end = (0..=max_bytes.min(text.len()))
        .rev()
        .find(|index| text.is_char_boundary(*index));
    end.and_then(|end| text.get(..end)).unwrap_or_default()
}

/// A string field that users may also write as an integer, as in `cpu: 1`.
#[derive(Deserialize)]
#[serde(untagged)]
enum IntOrString {
    Text(String),
    Number(i64),
}

impl From<IntOrString> for String {
    fn from(value: IntOrString) -> Self {
        match value {
            IntOrString::Text(text) => text,
            IntOrString::Number(number) => number.to_string(),
        }
    }
}

/// Deserializes an `x-kubernetes-int-or-string` field as a string.
pub(super) fn int_or_string<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<String, D::Error> {
    IntOrString::deserialize(deserializer).map(Into::into)
}

/// Like [`int_or_string`], for an optional field.
pub(super) fn optional_int_or_string<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    Ok(Option::<IntOrString>::deserialize(deserializer)?.map(Into::into))
}

/// Like [`int_or_string`], for each value of a map.
pub(super) fn int_or_string_map<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let entries = BTreeMap::<String, IntOrString>::deserialize(deserializer)?;
    Ok(entries.into_iter().map(|(k, v)| (k, v.into())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_by_bytes_at_char_boundary() {
        assert_eq!(truncate("abc", 9), "abc");
        assert_eq!(truncate("abc", 2), "ab");
        assert_eq!(truncate("日本語", 7), "日本");
        assert_eq!(truncate("日本語", 2), "");
        let long = "長い理由".repeat(200);
        assert!((1022..=1024).contains(&truncate(&long, 1024).len()));
    }
}
