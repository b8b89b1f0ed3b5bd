//! Defines the PostgreSQL column types that can be matched with an identifier (a value by which a
//! data subject is found, such as a customer ID), and converts identifiers to those types.
//!
//! Identifiers are strings. The column is never cast, because that would prevent the use of its
//! index. The identifier is converted to the column's type instead, from any spelling that
//! PostgreSQL reads as the same value: ` 012` is 12 in a numeric column, but a different value in a
//! text column. An identifier that is not valid for the type matches no row.
//!
//! The driver logs query parameters, so their `Debug` output is redacted.

use bytes::BytesMut;
use std::error::Error;
use std::fmt;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use uuid::Uuid;

use crate::identifier_formats::{normalize_numeric, parse_uuid};
use domicile_requests::identifier_variants::trim;

/// A column type that can be matched with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MatchableType {
    /// `smallint`, `integer` or `bigint`.
    Integer,
    Numeric,
    Uuid,
    /// `text` or `varchar`.
    Text,
    /// `character(n)`, which ignores trailing spaces.
    Bpchar,
    /// `citext`, with the schema in which the extension is installed.
    Citext(String),
}

impl MatchableType {
    /// Looks up a type by schema and name. For a domain, pass its base type.
    #[must_use]
    pub fn from_type_name(schema: &str, name: &str) -> Option<Self> {
        match (schema, name) {
            ("pg_catalog", "int2" | "int4" | "int8") => Some(Self::Integer),
            ("pg_catalog", "numeric") => Some(Self::Numeric),
            ("pg_catalog", "uuid") => Some(Self::Uuid),
            ("pg_catalog", "text" | "varchar") => Some(Self::Text),
            ("pg_catalog", "bpchar") => Some(Self::Bpchar),
            (schema, "citext") => Some(Self::Citext(schema.to_owned())),
            _ => None,
        }
    }

    #[must_use]
    pub fn is_text(&self) -> bool {
        matches!(self, Self::Text | Self::Bpchar | Self::Citext(_))
    }

    /// Returns the identifier in the type's canonical form, or `None` if the type cannot represent
    /// it.
    #[must_use]
    pub fn canonicalize(&self, identifier: &str) -> Option<String> {
        match self {
            Self::Integer => trim(identifier).parse::<i64>().ok().map(|n| n.to_string()),
            Self::Numeric => normalize_numeric(trim(identifier)),
            Self::Uuid => parse_uuid(trim(identifier)).map(|u| u.to_string()),
            // PostgreSQL text cannot contain NUL.
            Self::Text | Self::Citext(_) => {
                (!identifier.contains('\0')).then(|| identifier.to_owned())
            }
            // 'a ' would match another data subject's 'a'.
            Self::Bpchar => (!identifier.contains('\0') && !identifier.ends_with(' '))
                .then(|| identifier.to_owned()),
        }
    }

    /// Converts canonical values to one array parameter, and returns it with its PostgreSQL type.
    #[must_use]
    pub fn array_parameter(&self, values: Vec<String>) -> (RedactedArray, Type) {
        match self {
            Self::Integer => {
                let numbers = values.iter().filter_map(|n| n.parse().ok()).collect();
                (RedactedArray::Integers(numbers), Type::INT8_ARRAY)
            }
            Self::Uuid => {
                let uuids = values.iter().filter_map(|u| parse_uuid(u)).collect();
                (RedactedArray::Uuids(uuids), Type::UUID_ARRAY)
            }
            Self::Text | Self::Numeric | Self::Bpchar | Self::Citext(_) => {
                (RedactedArray::Texts(values), Type::TEXT_ARRAY)
            }
        }
    }

    /// Returns the SQL cast from the parameter to an array of this type.
    #[must_use]
    pub fn array_cast(&self) -> String {
        match self {
            Self::Integer => "::pg_catalog.int8[]".into(),
            Self::Uuid => "::pg_catalog.uuid[]".into(),
            Self::Text => "::pg_catalog.text[]".into(),
            Self::Numeric => "::pg_catalog.text[]::pg_catalog.numeric[]".into(),
            Self::Bpchar => "::pg_catalog.text[]::pg_catalog.bpchar[]".into(),
            Self::Citext(schema) => {
                format!(
                    "::pg_catalog.text[]::{}.citext[]",
                    super::statements::quote_ident(schema)
                )
            }
        }
    }

    /// Returns the type's equality operator, qualified so that it does not depend on the search
    /// path.
    #[must_use]
    pub fn equality_operator(&self) -> String {
        match self {
            Self::Citext(schema) => {
                format!("OPERATOR({}.=)", super::statements::quote_ident(schema))
            }
            _ => "OPERATOR(pg_catalog.=)".into(),
        }
    }
}

/// An array parameter whose `Debug` output omits the values, so that they are never logged.
pub enum RedactedArray {
    /// The data subjects' positions in their batch.
    Positions(Vec<i32>),
    Integers(Vec<i64>),
    Uuids(Vec<Uuid>),
    /// Values of all other types, which the statement casts from text.
    Texts(Vec<String>),
}

impl fmt::Debug for RedactedArray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RedactedArray(..)")
    }
}

impl ToSql for RedactedArray {
    fn to_sql(
        &self,
        ty: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        match self {
            Self::Positions(values) => values.to_sql(ty, out),
            Self::Integers(values) => values.to_sql(ty, out),
            Self::Uuids(values) => values.to_sql(ty, out),
            Self::Texts(values) => values.to_sql(ty, out),
        }
    }

    fn accepts(ty: &Type) -> bool {
        matches!(
            *ty,
            Type::INT4_ARRAY | Type::INT8_ARRAY | Type::UUID_ARRAY | Type::TEXT_ARRAY
        )
    }

    to_sql_checked!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn canonical(column_type: &MatchableType, text: &str) -> String {
        column_type
            .canonicalize(text)
            .unwrap_or_else(|| "nothing".to_owned())
    }

    #[test]
    fn canonicalizes_integer_spellings() {
        for (input, value) in [
            ("0", "0"),
            ("12", "12"),
            ("-7", "-7"),
            ("012", "12"),
            (" 12\t", "12"),
            ("+12", "12"),
            ("9223372036854775807", "9223372036854775807"),
        ] {
            assert_eq!(canonical(&MatchableType::Integer, input), value, "{input}");
            assert_eq!(canonical(&MatchableType::Numeric, input), value, "{input}");
        }
        for invalid in [
            "", "1e3", "0x10", "1_000", "12\0", "٣", "1 2", "1-2", "12,0",
        ] {
            assert_eq!(
                MatchableType::Integer.canonicalize(invalid),
                None,
                "{invalid:?}"
            );
            assert_eq!(
                MatchableType::Numeric.canonicalize(invalid),
                None,
                "{invalid:?}"
            );
        }
        assert_eq!(
            MatchableType::Integer.canonicalize("9223372036854775808"),
            None
        );
    }

    #[test]
    fn numeric_accepts_fractions_and_large_values() {
        for (input, value) in [
            ("-1.50", "-1.50"),
            ("01.5", "1.5"),
            ("00", "0"),
            ("99999999999999999999999999", "99999999999999999999999999"),
        ] {
            assert_eq!(canonical(&MatchableType::Numeric, input), value);
        }
        for invalid in ["-", ".5", "5.", "NaN", "Infinity", "1.2.3", "--1"] {
            assert_eq!(
                MatchableType::Numeric.canonicalize(invalid),
                None,
                "{invalid:?}"
            );
        }
        assert_eq!(MatchableType::Numeric.canonicalize(&"9".repeat(1001)), None);
    }

    #[test]
    fn canonicalizes_every_uuid_format() {
        let value = "550e8400-e29b-41d4-a716-446655440000";
        for form in [
            value,
            "550E8400-E29B-41D4-A716-446655440000",
            "550e8400e29b41d4a716446655440000",
            "{550e8400-e29b-41d4-a716-446655440000}",
            "550e-8400-e29b-41d4-a716-4466-5544-0000",
            "urn:uuid:550e8400-e29b-41d4-a716-446655440000",
            " 550e8400-e29b-41d4-a716-446655440000\n",
        ] {
            assert_eq!(canonical(&MatchableType::Uuid, form), value, "{form}");
        }
        for invalid in [
            "",
            "550e8400-e29b-41d4-a716-44665544000g",
            "550e8400-e29b-41d4-a716-4466554400",
            "550e8400-e29b-41d4-a716-446655440000-",
            "550e8400-e29b-41d4-a716-4466554400001",
            "{550e8400-e29b-41d4-a716-446655440000",
            "55-0e8400e29b41d4a716446655440000",
            "550e8400--e29b41d4a716446655440000",
            "550e8400e29b41d4a71644665544000é",
        ] {
            assert_eq!(MatchableType::Uuid.canonicalize(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn text_accepts_everything_except_nul() {
        for column_type in [
            MatchableType::Text,
            MatchableType::Bpchar,
            MatchableType::Citext("public".into()),
        ] {
            for text in ["'; DROP TABLE x; --", "é 😀 \\ \" %", "012"] {
                assert_eq!(canonical(&column_type, text), text);
            }
            assert_eq!(column_type.canonicalize("a\0b"), None);
        }
        assert_eq!(canonical(&MatchableType::Text, "a "), "a ");
        assert_eq!(MatchableType::Bpchar.canonicalize("a "), None);
    }

    #[test]
    fn unknown_types_are_not_matchable() {
        assert_eq!(MatchableType::from_type_name("pg_catalog", "bytea"), None);
        assert_eq!(MatchableType::from_type_name("pg_catalog", "char"), None);
        assert_eq!(MatchableType::from_type_name("public", "text"), None);
        assert_eq!(
            MatchableType::from_type_name("x", "citext"),
            Some(MatchableType::Citext("x".into()))
        );
    }

    proptest! {
        #[test]
        fn every_canonical_value_becomes_a_redacted_parameter(text in "[-+0-9a-f. ]{0,40}|\\PC{0,20}") {
            for column_type in [MatchableType::Integer, MatchableType::Uuid, MatchableType::Text, MatchableType::Numeric, MatchableType::Bpchar] {
                if let Some(canonical) = column_type.canonicalize(&text) {
                    // Canonicalization is idempotent.
                    prop_assert_eq!(column_type.canonicalize(&canonical), Some(canonical.clone()));
                    let (parameter, _) = column_type.array_parameter(vec![canonical]);
                    let count = match &parameter {
                        RedactedArray::Positions(v) => v.len(),
                        RedactedArray::Integers(v) => v.len(),
                        RedactedArray::Uuids(v) => v.len(),
                        RedactedArray::Texts(v) => v.len(),
                    };
                    prop_assert_eq!(count, 1);
                    prop_assert_eq!(format!("{:?}", parameter), "RedactedArray(..)");
                }
            }
        }
    }
}
