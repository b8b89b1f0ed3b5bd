//! Encodes the values that connectors read from databases, queues and other systems as JSON for an
//! export (the ZIP file that answers a data subject's access request).
//!
//! No value changes silently. Bytes that are not UTF-8 are Base64-encoded and marked as such, and
//! numbers that a JSON parser would round become strings.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::value::RawValue;
use serde_json::{Map, Number, Value, json};

/// The size in bytes above which a value is exported as a separate file, and the chunk size of that
/// file.
pub const CHUNK_SIZE: usize = 1 << 18;
/// The object key that marks a Base64-encoded value.
const BASE64_KEY: &str = "base64";
/// The object key that marks a value stored in a separate file.
const FILE_KEY: &str = "file";
/// Values that are nested deeper are kept as JSON text, because every parser has a depth limit.
const MAX_DEPTH: usize = 100;

/// Encodes UTF-8 as a string, and any other bytes as `{"base64": …}`.
#[must_use]
pub fn text_or_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({BASE64_KEY: BASE64_STANDARD.encode(bytes)}),
    }
}

/// Decodes a message payload, and returns its format (`json`, `text` or `base64`) with its value.
/// Only objects and arrays count as JSON; a bare number or literal is text.
#[must_use]
pub fn decode_payload(bytes: &[u8]) -> (&'static str, Value) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return (BASE64_KEY, BASE64_STANDARD.encode(bytes).into());
    };
    let structured = text.trim_start().starts_with(['{', '[']);
    match parse_json_lossless(text).filter(|_| structured) {
        Some(value) => ("json", value),
        None => ("text", text.into()),
    }
}

/// Returns the placeholder for a value that is stored in a separate file: `{"file": …}`.
#[must_use]
pub fn file_reference(name: &str) -> Value {
    json!({FILE_KEY: name})
}

/// Returns whether an object is a placeholder for bytes or for a file, whose content cannot be
/// inspected.
#[must_use]
pub fn is_opaque(object: &Map<String, Value>) -> bool {
    let has = |key: &str| object.get(key).is_some_and(Value::is_string);
    object.len() == 1 && (has(BASE64_KEY) || has(FILE_KEY))
}

/// Parses JSON without loss: a number that would be rounded becomes a string. Returns `None` for
/// invalid JSON.
#[must_use]
pub fn parse_json_lossless(text: &str) -> Option<Value> {
    let value: &RawValue = serde_json::from_str(text).ok()?;
    Some(convert_raw_value(value, MAX_DEPTH))
}

fn convert_raw_value(value: &RawValue, remaining_depth: usize) -> Value {
    let text = value.get();
    let convert_child = |value| convert_raw_value(value, remaining_depth - 1);
    let converted = match text.as_bytes().first() {
        Some(b'{' | b'[') if remaining_depth == 0 => None,
        Some(b'{') => {
            let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(text);
            let members = members.map(|entries| {
                entries
                    .into_iter()
                    .map(|(name, v)| (name, convert_child(v)))
            });
            members.map(|entries| Value::Object(entries.collect())).ok()
        }
        Some(b'[') => {
            let values = serde_json::from_str::<Vec<&RawValue>>(text);
            let values = values.map(|entries| entries.into_iter().map(convert_child).collect());
            values.map(Value::Array).ok()
        }
        Some(b'-' | b'0'..=b'9') => Some(convert_number(text)),
        _ => serde_json::from_str(text).ok(),
    };
    // For example a lone surrogate, which PostgreSQL accepts but which is not valid Unicode.
    converted.unwrap_or_else(|| text.into())
}

fn convert_number(text: &str) -> Value {
    let integer = text.parse::<i64>().map(Number::from);
    let integer = integer.or_else(|_| text.parse::<u64>().map(Number::from));
    let number = integer.ok().or_else(|| {
        let float: f64 = text.parse().ok()?;
        let is_lossless = significant_digits(&format!("{float:e}")) == significant_digits(text);
        is_lossless.then(|| Number::from_f64(float)).flatten()
    });
    number.map_or_else(|| text.into(), Value::Number)
}

/// Returns whether two strings denote the same number, regardless of notation.
#[must_use]
pub fn is_same_number(left: &str, right: &str) -> bool {
    let (left, right) = (left.trim(), right.trim());
    left.starts_with('-') == right.starts_with('-')
        && significant_digits(left)
            .is_some_and(|left_digits| Some(left_digits) == significant_digits(right))
}

/// Returns the significant digits of a number and the decimal exponent of the last digit. Ignores
/// sign and notation.
fn significant_digits(number: &str) -> Option<(String, i64)> {
    let number = number.trim_start_matches('-');
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = format!("{integer}{fraction}");
    let significant = digits.trim_end_matches('0');
    let zeros = i64::try_from(digits.len() - significant.len()).ok()?;
    let fraction_len = i64::try_from(fraction.len()).ok()?;
    let last_exponent = exponent
        .parse::<i64>()
        .ok()?
        .checked_add(zeros - fraction_len)?;
    let significant = significant.trim_start_matches('0').to_owned();
    Some(if significant.is_empty() {
        (significant, 0)
    } else {
        (significant, last_exponent)
    })
}

/// Encodes name-value pairs as an object, or as an array of pairs if a name is repeated or is not
/// UTF-8.
#[must_use]
pub fn encode_pairs(pairs: &[(&[u8], &[u8])]) -> Value {
    let mut object = Map::new();
    for (name, value) in pairs {
        if let Ok(name) = std::str::from_utf8(name) {
            object.insert(name.to_owned(), text_or_bytes(value));
        }
    }
    if object.len() == pairs.len() {
        return object.into();
    }
    let pairs = pairs.iter().map(|(name, value)| {
        let (name, value) = (text_or_bytes(name), text_or_bytes(value));
        json!({"name": name, "value": value})
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_would_be_rounded_become_strings() {
        for (text, encoded) in [
            ("0", "0"),
            ("-7301994", "-7301994"),
            ("18446744073709551615", "18446744073709551615"),
            ("19.90", "19.9"),
            ("0.30000000000000004", "0.30000000000000004"),
            ("1e400", "\"1e400\""),
            ("18446744073709551616", "\"18446744073709551616\""),
            ("123456789012345678.9", "\"123456789012345678.9\""),
            ("0.1234567890123456789", "\"0.1234567890123456789\""),
            ("-1e-7", "-1e-7"),
            ("0.000", "0.0"),
        ] {
            assert_eq!(
                parse_json_lossless(text).unwrap().to_string(),
                encoded,
                "{text}"
            );
            let nested = format!(r#"{{"a": [{text}, "{text}"]}}"#);
            let expected = format!(r#"{{"a":[{encoded},"{text}"]}}"#);
            assert_eq!(parse_json_lossless(&nested).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn unrepresentable_json_is_kept_as_text() {
        assert_eq!(parse_json_lossless("{\"a\": 1} x"), None);
        assert_eq!(parse_json_lossless("07"), None);
        assert_eq!(
            parse_json_lossless(r#"{"a":"\ud800"}"#),
            Some(json!({"a": r#""\ud800""#}))
        );
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        assert!(
            parse_json_lossless(&deep)
                .unwrap()
                .to_string()
                .contains("\"[[[")
        );
    }

    #[test]
    fn detects_payload_format() {
        assert_eq!(decode_payload(b" {\"a\": 1}"), ("json", json!({"a": 1})));
        assert_eq!(decode_payload(b"007"), ("text", json!("007")));
        assert_eq!(decode_payload(b"1.50"), ("text", json!("1.50")));
        assert_eq!(decode_payload(b"{a"), ("text", json!("{a")));
        assert_eq!(decode_payload(&[0xff]), ("base64", json!("/w==")));
    }

    #[test]
    fn non_utf8_bytes_are_base64_encoded() {
        assert_eq!(text_or_bytes("é\0".as_bytes()), json!("é\0"));
        assert_eq!(text_or_bytes(&[0xff]), json!({"base64": "/w=="}));
    }

    #[test]
    fn preserves_duplicate_and_non_utf8_names() {
        let pairs: [(&[u8], &[u8]); 2] = [(b"a", b"1"), (b"b", &[0xff])];
        assert_eq!(
            encode_pairs(&pairs),
            json!({"a": "1", "b": {"base64": "/w=="}})
        );
        let duplicates: [(&[u8], &[u8]); 2] = [(b"a", b"1"), (b"a", b"2")];
        let expected = json!([{"name": "a", "value": "1"}, {"name": "a", "value": "2"}]);
        assert_eq!(encode_pairs(&duplicates), expected);
        let bytes: [(&[u8], &[u8]); 1] = [(&[0xff], b"1")];
        assert_eq!(
            encode_pairs(&bytes),
            json!([{"name": {"base64": "/w=="}, "value": "1"}])
        );
    }
}
