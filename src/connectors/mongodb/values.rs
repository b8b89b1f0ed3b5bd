//! Converts identifiers to the BSON values that may represent them, and compares such values.
//!
//! Fields have no fixed type, so an identifier is searched for as a string and, if it parses as
//! one, as a number, a UUID or an ObjectId. Each candidate is a literal value, never an operator or
//! a regular expression.

use std::str::FromStr as _;

use mongodb::bson::{Binary, Bson, Decimal128, Uuid, oid::ObjectId, uuid::UuidRepresentation};

use crate::templates::spellings;
use domicile_erasure::plain::is_same_number;
use domicile_ledger::spelling::trim;

/// The precision of Decimal128.
const MOST_DIGITS: usize = 34;
/// The byte orders in which drivers have stored UUIDs.
const REPRESENTATIONS: [UuidRepresentation; 4] = [
    UuidRepresentation::Standard,
    UuidRepresentation::JavaLegacy,
    UuidRepresentation::CSharpLegacy,
    UuidRepresentation::PythonLegacy,
];

/// Returns all BSON values that may represent an identifier.
#[must_use]
pub fn values(identifier: &str) -> Vec<Bson> {
    let mut all: Vec<Bson> = Vec::new();
    let mut add = |value: Bson| {
        if !all.contains(&value) {
            all.push(value);
        }
    };
    for text in spellings(identifier) {
        add(text.into());
    }
    let text = trim(identifier);
    add_number(text, &mut add);
    if let Ok(uuid) = Uuid::parse_str(text) {
        for representation in REPRESENTATIONS {
            add(Binary::from_uuid_with_representation(uuid, representation).into());
        }
    }
    if let Ok(id) = ObjectId::parse_str(text) {
        add(id.to_hex().into());
        add(id.into());
    }
    all
}

/// Adds the identifier as an integer. One type suffices, because the server compares numbers by
/// value.
fn add_number(text: &str, add: &mut impl FnMut(Bson)) {
    if let Ok(number) = text.parse::<i64>() {
        add(number.into());
    } else if text.len() <= MOST_DIGITS
        && text.bytes().all(|b| b.is_ascii_digit())
        && let Ok(number) = Decimal128::from_str(text)
    {
        add(Bson::Decimal128(number));
    }
}

/// Returns whether a field value, or an element of it, equals one of the candidates.
///
/// Returns false for values that cannot be compared here. The caller then lets the server decide.
#[must_use]
pub fn has(found: &Bson, wanted: &[Bson]) -> bool {
    match found {
        Bson::Array(several) => several.iter().any(|one| has(one, wanted)),
        Bson::Int32(number) => wanted.contains(&Bson::Int64((*number).into())),
        Bson::Double(number) => wanted.iter().any(|one| is_number(one, *number)),
        Bson::Decimal128(number) => {
            let found = number.to_string();
            let mut numbers = wanted.iter().filter_map(|one| match one {
                Bson::Int64(number) => Some(number.to_string()),
                Bson::Decimal128(number) => Some(number.to_string()),
                _ => None,
            });
            numbers.any(|number| is_same_number(&number, &found))
        }
        found => wanted.contains(found),
    }
}

/// Returns whether an integer candidate equals a double.
fn is_number(wanted: &Bson, found: f64) -> bool {
    // A double represents every integer up to this magnitude exactly.
    const EXACT: i64 = 1 << 53;
    let whole = wanted.as_i64().filter(|n| (-EXACT..=EXACT).contains(n));
    whole.is_some_and(|n| {
        #[expect(clippy::cast_precision_loss, reason = "no larger than what is exact")]
        let wanted = n as f64;
        (wanted - found).abs() < f64::EPSILON
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mongodb::bson::doc;

    #[test]
    fn an_identifier_is_looked_for_as_what_it_may_be() {
        assert_eq!(values("ada@example.org"), [Bson::from("ada@example.org")]);
        let number = values(" 012");
        assert_eq!(
            number,
            [Bson::from(" 012"), Bson::from("012"), Bson::Int64(12)]
        );
        let large = values("18446744073709551616");
        assert!(matches!(large[..], [Bson::String(_), Bson::Decimal128(_)]));
        let id = "507F1F77BCF86CD799439011";
        let parsed = ObjectId::parse_str(id).unwrap();
        let expected = [id.into(), id.to_lowercase().into(), Bson::ObjectId(parsed)];
        assert_eq!(values(id), expected);
        let uuid = values("550e8400-e29b-41d4-a716-446655440000");
        let binary = uuid.iter().filter(|v| matches!(v, Bson::Binary(_)));
        assert_eq!((binary.count(), uuid.len()), (4, 6));
    }

    #[test]
    fn nothing_becomes_more_than_a_value() {
        for hostile in [
            "{\"$gt\": \"\"}",
            "$ne",
            "/.*/",
            "null",
            "true",
            "1e3",
            "\0",
        ] {
            assert_eq!(values(hostile), [Bson::from(hostile)], "{hostile:?}");
        }
    }

    #[test]
    fn numbers_are_the_same_whatever_their_type() {
        let wanted = values("12");
        let decimal = |text: &str| Bson::Decimal128(text.parse().unwrap());
        assert!(!has(&decimal("-12"), &wanted) && !has(&decimal("1.2"), &wanted));
        for found in [
            Bson::Int32(12),
            12_i64.into(),
            12.0.into(),
            "12".into(),
            decimal("12.0"),
            decimal("1.2E+1"),
        ] {
            assert!(has(&found, &wanted), "{found}");
            assert!(has(&vec![Bson::Null, found].into(), &wanted));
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
            assert!(!has(&other, &wanted), "{other}");
        }
        // Beyond 2^53, a double cannot distinguish neighboring integers.
        assert!(!has(
            &9_007_199_254_740_994.0.into(),
            &values("9007199254740995")
        ));
    }
}
