//! Converts a data subject's identifiers (such as a customer ID or an email address) to the BSON
//! values that may represent them in MongoDB, and compares such values.
//!
//! Fields have no fixed type, so an identifier is searched for as a string and, if it parses as
//! one, as a number, a UUID or an ObjectId. Each candidate is a literal value, never an operator or
//! a regular expression.

use std::collections::BTreeSet;
use std::str::FromStr as _;

use mongodb::bson::{
    Binary, Bson, Decimal128, Document, Regex, Uuid, oid::ObjectId, uuid::UuidRepresentation,
};

use crate::templates::spellings;
use domicile_erasure::export_values::is_same_number;
use domicile_requests::identifier_variants::{is_email_address, trim};

/// The precision of Decimal128.
const MAX_DECIMAL_DIGITS: usize = 34;
/// Keeps a pattern below the server's limit of 16 KiB.
const ADDRESSES_PER_PATTERN: usize = 16;
/// The byte orders in which drivers have stored UUIDs.
const UUID_REPRESENTATIONS: [UuidRepresentation; 4] = [
    UuidRepresentation::Standard,
    UuidRepresentation::JavaLegacy,
    UuidRepresentation::CSharpLegacy,
    UuidRepresentation::PythonLegacy,
];

/// Returns all BSON values that may represent an identifier.
#[must_use]
pub fn candidate_values(identifier: &str) -> Vec<Bson> {
    let mut candidates: Vec<Bson> = Vec::new();
    let mut add = |value: Bson| {
        if !candidates.contains(&value) {
            candidates.push(value);
        }
    };
    for text in spellings(identifier) {
        add(text.into());
    }
    let text = trim(identifier);
    add_number(text, &mut add);
    if let Ok(uuid) = Uuid::parse_str(text) {
        for representation in UUID_REPRESENTATIONS {
            add(Binary::from_uuid_with_representation(uuid, representation).into());
        }
    }
    if let Ok(id) = ObjectId::parse_str(text) {
        add(id.to_hex().into());
        add(id.into());
    }
    candidates
}

/// Adds the identifier as an integer. One type suffices, because the server compares numbers by
/// value.
fn add_number(text: &str, add: &mut impl FnMut(Bson)) {
    if let Ok(number) = text.parse::<i64>() {
        add(number.into());
    } else if text.len() <= MAX_DECIMAL_DIGITS
        && text.bytes().all(|b| b.is_ascii_digit())
        && let Ok(number) = Decimal128::from_str(text)
    {
        add(Bson::Decimal128(number));
    }
}

/// Returns regular expressions that match exactly the email addresses among `values`, in any letter
/// case.
#[must_use]
pub fn any_case_patterns(values: &[Bson]) -> Vec<Bson> {
    let escape = |address: &str| {
        let mut literal = String::new();
        for c in address.chars() {
            literal.extend(c.is_ascii_punctuation().then_some('\\'));
            literal.push(c.to_ascii_lowercase());
        }
        literal
    };
    let texts = values.iter().filter_map(Bson::as_str).map(trim);
    let addresses = texts.filter(|text| is_email_address(text));
    let literals = Vec::from_iter(addresses.map(escape).collect::<BTreeSet<_>>());
    let patterns = literals.chunks(ADDRESSES_PER_PATTERN).filter_map(|chunk| {
        // Only a NUL is invalid, and no address has one.
        let pattern = format!(r"^(?:{})\z", chunk.join("|")).try_into().ok()?;
        let options = "i".try_into().ok()?;
        Some(Bson::RegularExpression(Regex { pattern, options }))
    });
    patterns.collect()
}

/// Returns the values at the dotted path `field`, with arrays flattened and without null.
#[must_use]
pub fn field_values<'d>(document: &'d Document, field: &str) -> Vec<&'d Bson> {
    let (name, rest) = field.split_once('.').unwrap_or((field, ""));
    let mut pending = Vec::from_iter(document.get(name));
    let mut values = Vec::new();
    while let Some(value) = pending.pop() {
        match value {
            Bson::Null => {}
            Bson::Array(items) => pending.extend(items),
            value if rest.is_empty() => values.push(value),
            Bson::Document(object) => values.extend(field_values(object, rest)),
            _ => {}
        }
    }
    values
}

/// Returns whether a field value, or an element of it, equals one of the candidates.
///
/// Returns false for values that cannot be compared here. The caller then lets the server decide.
#[must_use]
pub fn matches_any(actual: &Bson, candidates: &[Bson]) -> bool {
    match actual {
        Bson::Array(items) => items.iter().any(|item| matches_any(item, candidates)),
        Bson::Int32(number) => candidates.contains(&Bson::Int64((*number).into())),
        Bson::Double(number) => candidates.iter().any(|item| equals_double(item, *number)),
        Bson::Decimal128(number) => {
            let actual = number.to_string();
            let mut numbers = candidates.iter().filter_map(|item| match item {
                Bson::Int64(number) => Some(number.to_string()),
                Bson::Decimal128(number) => Some(number.to_string()),
                _ => None,
            });
            numbers.any(|number| is_same_number(&number, &actual))
        }
        actual => candidates.contains(actual),
    }
}

/// Returns whether an integer candidate equals a double.
fn equals_double(candidate: &Bson, actual: f64) -> bool {
    // A double represents every integer up to this magnitude exactly.
    const MAX_EXACT_INTEGER: i64 = 1 << 53;
    let integer = candidate
        .as_i64()
        .filter(|n| (-MAX_EXACT_INTEGER..=MAX_EXACT_INTEGER).contains(n));
    integer.is_some_and(|n| {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a double represents integers in this range exactly"
        )]
        let candidate = n as f64;
        (candidate - actual).abs() < f64::EPSILON
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::doc;

    #[test]
    fn expands_identifier_to_all_possible_types() {
        assert_eq!(
            candidate_values("ada@example.org"),
            [Bson::from("ada@example.org")]
        );
        let number = candidate_values(" 012");
        assert_eq!(
            number,
            [Bson::from(" 012"), Bson::from("012"), Bson::Int64(12)]
        );
        let large = candidate_values("18446744073709551616");
        assert!(matches!(large[..], [Bson::String(_), Bson::Decimal128(_)]));
        let id = "507F1F77BCF86CD799439011";
        let parsed = ObjectId::parse_str(id).unwrap();
        let expected = [id.into(), id.to_lowercase().into(), Bson::ObjectId(parsed)];
        assert_eq!(candidate_values(id), expected);
        let uuid = candidate_values("550e8400-e29b-41d4-a716-446655440000");
        let binary = uuid.iter().filter(|v| matches!(v, Bson::Binary(_)));
        assert_eq!((binary.count(), uuid.len()), (4, 6));
    }

    #[test]
    fn operators_and_patterns_stay_plain_strings() {
        for hostile in [
            "{\"$gt\": \"\"}",
            "$ne",
            "/.*/",
            "null",
            "true",
            "1e3",
            "\0",
        ] {
            assert_eq!(
                candidate_values(hostile),
                [Bson::from(hostile)],
                "{hostile:?}"
            );
        }
    }

    #[test]
    fn compares_numbers_by_value_across_types() {
        let candidates = candidate_values("12");
        let decimal = |text: &str| Bson::Decimal128(text.parse().unwrap());
        assert!(
            !matches_any(&decimal("-12"), &candidates)
                && !matches_any(&decimal("1.2"), &candidates)
        );
        for actual in [
            Bson::Int32(12),
            12_i64.into(),
            12.0.into(),
            "12".into(),
            decimal("12.0"),
            decimal("1.2E+1"),
        ] {
            assert!(matches_any(&actual, &candidates), "{actual}");
            assert!(matches_any(&vec![Bson::Null, actual].into(), &candidates));
        }
        let others = [
            Bson::Null,
            Bson::Int32(13),
            12.5.into(),
            "012".into(),
            Bson::Document(doc! {"a": 12}),
            Bson::JavaScriptCode("12".into()),
        ];
        for other in others {
            assert!(!matches_any(&other, &candidates), "{other}");
        }
        // Beyond 2^53, a double cannot distinguish neighboring integers.
        assert!(!matches_any(
            &9_007_199_254_740_994.0.into(),
            &candidate_values("9007199254740995")
        ));
    }
}
