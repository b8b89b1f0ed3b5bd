//! Encodes a target's values as JSON for an export.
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
pub const PIECE: usize = 1 << 18;
/// The object key that marks a Base64-encoded value.
const BASE64: &str = "base64";
/// The object key that marks a value stored in a separate file.
const FILE: &str = "file";
/// Values that are nested deeper are kept as JSON text, because every parser has a depth limit.
const DEEPEST: usize = 100;

/// Encodes UTF-8 as a string, and any other bytes as `{"base64": …}`.
#[must_use]
pub fn text_or_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({BASE64: BASE64_STANDARD.encode(bytes)}),
    }
}

/// Decodes a message payload, and returns its format (`json`, `text` or `base64`) with its value.
/// Only objects and arrays count as JSON; a bare number or literal is text.
#[must_use]
pub fn content(bytes: &[u8]) -> (&'static str, Value) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return (BASE64, BASE64_STANDARD.encode(bytes).into());
    };
    let structured = text.trim_start().starts_with(['{', '[']);
    match of_json(text).filter(|_| structured) {
        Some(value) => ("json", value),
        None => ("text", text.into()),
    }
}

/// Returns the placeholder for a value that is stored in a separate file: `{"file": …}`.
#[must_use]
pub fn in_file(name: &str) -> Value {
    json!({FILE: name})
}

/// Returns whether an object is a placeholder for bytes or for a file, whose content cannot be
/// inspected.
#[must_use]
pub fn is_opaque(object: &Map<String, Value>) -> bool {
    let has = |key: &str| object.get(key).is_some_and(Value::is_string);
    object.len() == 1 && (has(BASE64) || has(FILE))
}

/// Parses JSON without loss: a number that would be rounded becomes a string. Returns `None` for
/// invalid JSON.
#[must_use]
pub fn of_json(text: &str) -> Option<Value> {
    let value: &RawValue = serde_json::from_str(text).ok()?;
    Some(exact(value, DEEPEST))
}

fn exact(value: &RawValue, deeper: usize) -> Value {
    let text = value.get();
    let below = |value| exact(value, deeper - 1);
    let known = match text.as_bytes().first() {
        Some(b'{' | b'[') if deeper == 0 => None,
        Some(b'{') => {
            let members = serde_json::from_str::<BTreeMap<String, &RawValue>>(text);
            let members = members.map(|all| all.into_iter().map(|(name, v)| (name, below(v))));
            members.map(|all| Value::Object(all.collect())).ok()
        }
        Some(b'[') => {
            let values = serde_json::from_str::<Vec<&RawValue>>(text);
            let values = values.map(|all| all.into_iter().map(below).collect());
            values.map(Value::Array).ok()
        }
        Some(b'-' | b'0'..=b'9') => Some(number(text)),
        _ => serde_json::from_str(text).ok(),
    };
    // For example a lone surrogate, which PostgreSQL accepts but which is not valid Unicode.
    known.unwrap_or_else(|| text.into())
}

fn number(text: &str) -> Value {
    let whole = text.parse::<i64>().map(Number::from);
    let whole = whole.or_else(|_| text.parse::<u64>().map(Number::from));
    let known = whole.ok().or_else(|| {
        let float: f64 = text.parse().ok()?;
        let same = digits(&format!("{float:e}")) == digits(text);
        same.then(|| Number::from_f64(float)).flatten()
    });
    known.map_or_else(|| text.into(), Value::Number)
}

/// Returns whether two strings denote the same number, regardless of notation.
#[must_use]
pub fn same_number(one: &str, other: &str) -> bool {
    let (one, other) = (one.trim(), other.trim());
    one.starts_with('-') == other.starts_with('-')
        && digits(one).is_some_and(|digits_of_one| Some(digits_of_one) == digits(other))
}

/// Returns the significant digits of a number and the decimal exponent of the last digit. Ignores
/// sign and notation.
fn digits(number: &str) -> Option<(String, i64)> {
    let number = number.trim_start_matches('-');
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let counting = all.trim_end_matches('0');
    let zeros = i64::try_from(all.len() - counting.len()).ok()?;
    let behind = i64::try_from(fraction.len()).ok()?;
    let place = exponent.parse::<i64>().ok()?.checked_add(zeros - behind)?;
    let counting = counting.trim_start_matches('0').to_owned();
    Some(if counting.is_empty() {
        (counting, 0)
    } else {
        (counting, place)
    })
}

/// Encodes name-value pairs as an object, or as an array of pairs if a name is repeated or is not
/// UTF-8.
#[must_use]
pub fn named(pairs: &[(&[u8], &[u8])]) -> Value {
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
    fn numbers_stay_numbers_if_they_stay_the_same() {
        for (text, same) in [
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
            assert_eq!(of_json(text).unwrap().to_string(), same, "{text}");
            let within = format!(r#"{{"a": [{text}, "{text}"]}}"#);
            let expected = format!(r#"{{"a":[{same},"{text}"]}}"#);
            assert_eq!(of_json(&within).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn what_nobody_can_read_stays_a_text() {
        assert_eq!(of_json("{\"a\": 1} x"), None);
        assert_eq!(of_json("07"), None);
        assert_eq!(
            of_json(r#"{"a":"\ud800"}"#),
            Some(json!({"a": r#""\ud800""#}))
        );
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        assert!(of_json(&deep).unwrap().to_string().contains("\"[[["));
    }

    #[test]
    fn a_message_is_what_it_brings() {
        assert_eq!(content(b" {\"a\": 1}"), ("json", json!({"a": 1})));
        assert_eq!(content(b"007"), ("text", json!("007")));
        assert_eq!(content(b"1.50"), ("text", json!("1.50")));
        assert_eq!(content(b"{a"), ("text", json!("{a")));
        assert_eq!(content(&[0xff]), ("base64", json!("/w==")));
    }

    #[test]
    fn bytes_are_marked() {
        assert_eq!(text_or_bytes("é\0".as_bytes()), json!("é\0"));
        assert_eq!(text_or_bytes(&[0xff]), json!({"base64": "/w=="}));
    }

    #[test]
    fn no_name_is_lost() {
        let pairs: [(&[u8], &[u8]); 2] = [(b"a", b"1"), (b"b", &[0xff])];
        assert_eq!(named(&pairs), json!({"a": "1", "b": {"base64": "/w=="}}));
        let twice: [(&[u8], &[u8]); 2] = [(b"a", b"1"), (b"a", b"2")];
        let both = json!([{"name": "a", "value": "1"}, {"name": "a", "value": "2"}]);
        assert_eq!(named(&twice), both);
        let bytes: [(&[u8], &[u8]); 1] = [(&[0xff], b"1")];
        assert_eq!(
            named(&bytes),
            json!([{"name": {"base64": "/w=="}, "value": "1"}])
        );
    }
}
