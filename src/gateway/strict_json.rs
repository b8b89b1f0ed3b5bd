//! Parses the untrusted JSON bodies of the gateway's HTTP requests, and extracts typed fields from
//! them. Each field error is collected as a `Fault`, which is reported to the client.
//!
//! Duplicate keys are rejected, because two parsers could pick different values and so identify
//! different data subjects. Field errors carry a JSON pointer. Error messages never quote the
//! input.

use std::cell::Cell;
use std::fmt;

use jiff::Timestamp;
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::json_diagnostics;
use super::problem::{Fault, Problem, ProblemKind};

/// The error text for a duplicate key, shared by the visitor and [`parse`].
const DUPLICATE_KEY: &str = "duplicate key";

/// Parses a body that has only the fields `names`. `take` must record a fault if it returns `None`.
pub(crate) fn parse_body<T>(
    body: Value,
    names: &[&str],
    take: impl FnOnce(&mut FieldReader, &mut Vec<Fault>) -> Option<T>,
) -> Result<T, Problem> {
    let mut faults = Vec::new();
    let parsed = FieldReader::new(body, String::new(), &mut faults).and_then(|mut fields| {
        let parsed = take(&mut fields, &mut faults);
        fields.reject_unknown(names, &mut faults);
        parsed
    });
    match parsed {
        Some(parsed) if faults.is_empty() => Ok(parsed),
        _ => Err(Problem::from_faults(faults)),
    }
}

/// Parses a UTF-8 JSON body. Fails with a diagnosis if the body is not valid JSON or an object has
/// a duplicate key.
pub fn parse(body: &[u8]) -> Result<Value, Problem> {
    let text = json_diagnostics::decode_utf8(body)?;
    let parse_text = |text: &str| {
        let has_big_integer = Cell::new(false);
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let value = StrictVisitor(&has_big_integer).deserialize(&mut deserializer)?;
        deserializer.end().map(|()| (value, has_big_integer.get()))
    };
    let result = match parse_text(text) {
        Ok((_, true)) => parse_text(&quote_big_integers(text)),
        result => result,
    };
    result.map(|(value, _)| value).map_err(|e| {
        // The parser's message may quote the input, so use only its position.
        let (line, column) = (e.line(), e.column());
        let detail = if e.is_data() {
            format!("{DUPLICATE_KEY} in a JSON object (line {line}, column {column}): remove one occurrence, or use an array for several values")
        } else {
            json_diagnostics::diagnose(text, line, column, e.is_eof())
        };
        Problem::new(ProblemKind::MalformedJson, detail)
    })
}

/// Rewrites integers that do not fit in `u64` or `i64` as strings, so that no digits are lost.
fn quote_big_integers(json: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(json.len() + 16), json);
    while let Some(c) = rest.chars().next() {
        let len = match c {
            '"' => {
                let mut escaped = false;
                let end = rest.char_indices().skip(1).find(|(_, c)| {
                    let is_closing_quote = *c == '"' && !escaped;
                    escaped = *c == '\\' && !escaped;
                    is_closing_quote
                });
                end.map_or(rest.len(), |(at, _)| at + 1)
            }
            '-' | '0'..='9' => rest
                .find(|c: char| !c.is_ascii_digit() && !"+-.eE".contains(c))
                .unwrap_or(rest.len()),
            _ => c.len_utf8(),
        };
        let (token, after) = rest.split_at(len);
        let digits = token.strip_prefix('-').unwrap_or(token);
        let is_integer = digits.bytes().all(|b| b.is_ascii_digit());
        if is_integer && token.parse::<u64>().is_err() && token.parse::<i64>().is_err() {
            out.extend(["\"", token, "\""]);
        } else {
            out.push_str(token);
        }
        rest = after;
    }
    out
}

/// Builds a `Value` and rejects duplicate keys. Sets the `Cell` to true if an integer may have lost
/// precision as a float.
#[derive(Clone, Copy)]
struct StrictVisitor<'a>(&'a Cell<bool>);

impl<'de> DeserializeSeed<'de> for StrictVisitor<'_> {
    type Value = Value;
    fn deserialize<D: Deserializer<'de>>(self, d: D) -> Result<Value, D::Error> {
        d.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for StrictVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }
    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_bool<E>(self, v: bool) -> Result<Value, E> {
        Ok(v.into())
    }
    fn visit_i64<E>(self, v: i64) -> Result<Value, E> {
        Ok(v.into())
    }
    fn visit_u64<E>(self, v: u64) -> Result<Value, E> {
        Ok(v.into())
    }
    fn visit_f64<E>(self, v: f64) -> Result<Value, E> {
        if v.fract() == 0.0 && v.abs() >= 1e18 {
            self.0.set(true);
        }
        Ok(v.into())
    }
    fn visit_str<E>(self, v: &str) -> Result<Value, E> {
        Ok(v.into())
    }
    fn visit_string<E>(self, v: String) -> Result<Value, E> {
        Ok(v.into())
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(v) = seq.next_element_seed(self)? {
            items.push(v);
        }
        Ok(Value::Array(items))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(name) = map.next_key::<String>()? {
            if object.contains_key(&name) {
                return Err(A::Error::custom(DUPLICATE_KEY));
            }
            object.insert(name, map.next_value_seed(self)?);
        }
        Ok(Value::Object(object))
    }
}

/// A JSON object whose fields are removed one at a time. Errors are collected, so that the client
/// sees all of them at once.
pub struct FieldReader {
    pointer: String,
    map: Map<String, Value>,
}

/// Returns the name of a value's JSON type, for error messages.
pub fn json_type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}

fn wrong_type_fault(pointer: String, expected: &str, value: &Value) -> Fault {
    let detail = format!(
        "wrong JSON type: expected {expected}, got {}",
        json_type_name(value)
    );
    Fault::new(ProblemKind::WrongType, pointer, detail)
}

impl FieldReader {
    /// Creates a reader for the object at `pointer`. Records a fault and returns `None` if `value`
    /// is not an object.
    pub fn new(value: Value, pointer: String, faults: &mut Vec<Fault>) -> Option<Self> {
        match value {
            Value::Object(map) => Some(Self { pointer, map }),
            other => {
                faults.push(wrong_type_fault(pointer, "an object", &other));
                None
            }
        }
    }

    /// Returns the JSON pointer of a field. `name` must be a known field name, because it is not
    /// escaped and appears in responses.
    #[must_use]
    pub fn pointer(&self, name: &str) -> String {
        format!("{}/{name}", self.pointer)
    }

    /// Removes and returns a field. `null` counts as absent.
    pub fn take(&mut self, name: &str) -> Option<Value> {
        self.map.remove(name).filter(|v| !v.is_null())
    }

    /// Records that the required field `name` is missing.
    pub fn report_missing(&self, name: &str, hint: &str, faults: &mut Vec<Fault>) {
        let detail = format!("missing required field {name}: {hint}");
        faults.push(Fault::new(
            ProblemKind::MissingField,
            self.pointer.clone(),
            detail,
        ));
    }

    /// Takes a required string field whose value must be one of `allowed`.
    pub fn take_enum(
        &mut self,
        name: &str,
        allowed: &'static [&'static str],
        faults: &mut Vec<Fault>,
    ) -> Option<&'static str> {
        let fault_count = faults.len();
        let value = self.take_string(name, faults);
        let matched = allowed.iter().find(|w| value.as_deref() == Some(**w));
        let choices = allowed.join(", ");
        if value.is_none() && faults.len() == fault_count {
            self.report_missing(name, &format!("specify one of {choices}"), faults);
        } else if value.is_some() && matched.is_none() {
            let detail = format!("invalid value for {name}: must be one of {choices}");
            faults.push(Fault::new(ProblemKind::Invalid, self.pointer(name), detail));
        }
        matched.copied()
    }

    pub fn take_string(&mut self, name: &str, faults: &mut Vec<Fault>) -> Option<String> {
        match self.take(name)? {
            Value::String(s) => Some(s),
            other => {
                faults.push(wrong_type_fault(self.pointer(name), "a string", &other));
                None
            }
        }
    }

    pub fn take_bool(&mut self, name: &str, faults: &mut Vec<Fault>) -> Option<bool> {
        match self.take(name)? {
            Value::Bool(b) => Some(b),
            other => {
                faults.push(wrong_type_fault(
                    self.pointer(name),
                    "true or false",
                    &other,
                ));
                None
            }
        }
    }

    pub fn take_array(&mut self, name: &str, faults: &mut Vec<Fault>) -> Option<Vec<Value>> {
        match self.take(name)? {
            Value::Array(items) => Some(items),
            other => {
                faults.push(wrong_type_fault(self.pointer(name), "an array", &other));
                None
            }
        }
    }

    /// Makes a required field optional: calls `take` only if the field is present and not null.
    pub fn take_if_set<T>(
        &mut self,
        name: &str,
        take: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<T> {
        let value = self.take(name)?;
        self.map.insert(name.to_owned(), value);
        take(self)
    }

    /// Takes a required field of any type. `expected` describes the valid values.
    pub fn take_typed<T: serde::de::DeserializeOwned>(
        &mut self,
        name: &str,
        expected: &str,
        faults: &mut Vec<Fault>,
    ) -> Option<T> {
        let Some(value) = self.take(name) else {
            self.report_missing(name, &format!("specify {expected}"), faults);
            return None;
        };
        let parsed = serde_json::from_value(value).ok();
        if parsed.is_none() {
            let detail = format!("invalid value for {name}: must be {expected}");
            faults.push(Fault::new(ProblemKind::Invalid, self.pointer(name), detail));
        }
        parsed
    }

    /// Takes an RFC 3339 timestamp.
    pub fn take_timestamp(&mut self, name: &str, faults: &mut Vec<Fault>) -> Option<Timestamp> {
        let text = self.take_string(name, faults)?;
        let parsed = text.parse().ok();
        if parsed.is_none() {
            faults.push(Fault::new(
                ProblemKind::InvalidTime,
                self.pointer(name),
                "invalid timestamp: use the RFC 3339 format, such as 2026-03-01T09:30:00Z",
            ));
        }
        parsed
    }

    /// Records a fault if any fields remain. The message lists `valid_fields`, not the unknown
    /// names.
    pub fn reject_unknown(self, valid_fields: &[&str], faults: &mut Vec<Fault>) {
        if self.map.is_empty() {
            return;
        }
        let unknown_count = self.map.len();
        let detail = format!(
            "the object has {unknown_count} unknown field{}; valid fields are: {}",
            if unknown_count == 1 { "" } else { "s" },
            valid_fields.join(", ")
        );
        faults.push(Fault::new(ProblemKind::UnknownField, self.pointer, detail));
    }

    /// Returns the fields that have not been taken.
    pub fn into_remaining(self) -> Map<String, Value> {
        self.map
    }
}

/// Converts an array element to a string, or records a fault.
pub fn expect_string(value: Value, pointer: String, faults: &mut Vec<Fault>) -> Option<String> {
    match value {
        Value::String(s) => Some(s),
        other => {
            faults.push(wrong_type_fault(pointer, "a string", &other));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rejects_duplicate_keys_at_any_depth() {
        for body in [
            r#"{"a":1,"a":2}"#,
            r#"{"identifiers":{"email":"x@canary","email":"y"}}"#,
            r#"[{"a":{"b":1,"b":1}}]"#,
        ] {
            let problem = parse(body.as_bytes()).unwrap_err();
            assert!(problem.detail.contains("duplicate key"), "{problem:?}");
            assert!(!problem.detail.contains("canary"));
        }
        assert!(parse(br#"[{"a":1},{"a":1}]"#).is_ok());
    }

    #[test]
    fn rejects_excessive_nesting() {
        let deep = "[".repeat(100_000);
        assert_eq!(
            parse(deep.as_bytes()).unwrap_err().kind,
            ProblemKind::MalformedJson
        );
    }

    #[test]
    fn preserves_digits_of_big_integers() {
        let long = "89014103211118510720123456789";
        let parsed = parse(
            format!(r#"{{"a\"1":[{long},-{long},7,18446744073709551615,1.5,1e30]}}"#).as_bytes(),
        );
        let expected =
            serde_json::json!({"a\"1": [long, format!("-{long}"), 7, u64::MAX, 1.5, 1e30]});
        assert_eq!(parsed.unwrap(), expected);
    }

    proptest! {
        /// Invalid JSON is rejected without quoting the input, and valid JSON is parsed unchanged.
        #[test]
        fn errors_never_quote_input(secret in "[qxz]{8,20}", len in 0usize..60) {
            let full_body = format!(r#"{{"identifiers":{{"email":"{secret}"}},"kind":"deletion"}}"#);
            let body = &full_body.as_bytes()[..len.min(full_body.len())];
            match parse(body) {
                Ok(v) => prop_assert_eq!(v, serde_json::from_slice::<Value>(body).unwrap()),
                Err(problem) => {
                    let message = format!("{problem:?}");
                    prop_assert!(!message.contains(&secret));
                }
            }
        }
    }
}
