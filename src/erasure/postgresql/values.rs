//! Defines the column types that can be matched with an identifier, and converts identifiers to
//! those types.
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

use crate::written::{numeric, uuid};
use domicile_ledger::spelling::trim;

/// A column type that can be matched with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `smallint`, `integer` or `bigint`.
    Integer,
    Numeric,
    Uuid,
    /// `text` or `varchar`.
    Text,
    /// `character(n)`, which ignores trailing spaces.
    Padded,
    /// `citext`, with the schema in which the extension is installed.
    CaseInsensitive(String),
}

impl Kind {
    /// Looks up a type by schema and name. For a domain, pass its base type.
    #[must_use]
    pub fn of(schema: &str, name: &str) -> Option<Self> {
        match (schema, name) {
            ("pg_catalog", "int2" | "int4" | "int8") => Some(Self::Integer),
            ("pg_catalog", "numeric") => Some(Self::Numeric),
            ("pg_catalog", "uuid") => Some(Self::Uuid),
            ("pg_catalog", "text" | "varchar") => Some(Self::Text),
            ("pg_catalog", "bpchar") => Some(Self::Padded),
            (schema, "citext") => Some(Self::CaseInsensitive(schema.to_owned())),
            _ => None,
        }
    }

    #[must_use]
    pub fn is_text(&self) -> bool {
        matches!(self, Self::Text | Self::Padded | Self::CaseInsensitive(_))
    }

    /// Returns the identifier in the type's canonical form, or `None` if the type cannot represent
    /// it.
    #[must_use]
    pub fn written(&self, identifier: &str) -> Option<String> {
        match self {
            Self::Integer => trim(identifier).parse::<i64>().ok().map(|n| n.to_string()),
            Self::Numeric => numeric(trim(identifier)),
            Self::Uuid => uuid(trim(identifier)).map(|u| u.to_string()),
            // PostgreSQL text cannot contain NUL.
            Self::Text | Self::CaseInsensitive(_) => {
                (!identifier.contains('\0')).then(|| identifier.to_owned())
            }
            // 'a ' would match another data subject's 'a'.
            Self::Padded => (!identifier.contains('\0') && !identifier.ends_with(' '))
                .then(|| identifier.to_owned()),
        }
    }

    /// Converts canonical values to one array parameter, and returns it with its PostgreSQL type.
    #[must_use]
    pub fn parameter(&self, written: Vec<String>) -> (Hidden, Type) {
        match self {
            Self::Integer => {
                let numbers = written.iter().filter_map(|n| n.parse().ok()).collect();
                (Hidden::Integers(numbers), Type::INT8_ARRAY)
            }
            Self::Uuid => {
                let uuids = written.iter().filter_map(|u| uuid(u)).collect();
                (Hidden::Uuids(uuids), Type::UUID_ARRAY)
            }
            Self::Text | Self::Numeric | Self::Padded | Self::CaseInsensitive(_) => {
                (Hidden::Texts(written), Type::TEXT_ARRAY)
            }
        }
    }

    /// Returns the SQL cast from the parameter to an array of this type.
    #[must_use]
    pub fn cast(&self) -> String {
        match self {
            Self::Integer => "::pg_catalog.int8[]".into(),
            Self::Uuid => "::pg_catalog.uuid[]".into(),
            Self::Text => "::pg_catalog.text[]".into(),
            Self::Numeric => "::pg_catalog.text[]::pg_catalog.numeric[]".into(),
            Self::Padded => "::pg_catalog.text[]::pg_catalog.bpchar[]".into(),
            Self::CaseInsensitive(schema) => {
                format!(
                    "::pg_catalog.text[]::{}.citext[]",
                    super::statements::quote(schema)
                )
            }
        }
    }

    /// Returns the type's equality operator, qualified so that it does not depend on the search
    /// path.
    #[must_use]
    pub fn equals(&self) -> String {
        match self {
            Self::CaseInsensitive(schema) => {
                format!("OPERATOR({}.=)", super::statements::quote(schema))
            }
            _ => "OPERATOR(pg_catalog.=)".into(),
        }
    }
}

/// An array parameter whose `Debug` output omits the values, so that they are never logged.
pub enum Hidden {
    /// The data subjects' positions in their batch.
    Numbers(Vec<i32>),
    Integers(Vec<i64>),
    Uuids(Vec<Uuid>),
    /// Values of all other types, which the statement casts from text.
    Texts(Vec<String>),
}

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hidden(..)")
    }
}

impl ToSql for Hidden {
    fn to_sql(
        &self,
        ty: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        match self {
            Self::Numbers(values) => values.to_sql(ty, out),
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

    fn written(kind: &Kind, text: &str) -> String {
        kind.written(text).unwrap_or_else(|| "nothing".to_owned())
    }

    #[test]
    fn a_number_is_itself_whatever_is_around_it() {
        for (given, value) in [
            ("0", "0"),
            ("12", "12"),
            ("-7", "-7"),
            ("012", "12"),
            (" 12\t", "12"),
            ("+12", "12"),
            ("9223372036854775807", "9223372036854775807"),
        ] {
            assert_eq!(written(&Kind::Integer, given), value, "{given}");
            assert_eq!(written(&Kind::Numeric, given), value, "{given}");
        }
        for no in [
            "", "1e3", "0x10", "1_000", "12\0", "٣", "1 2", "1-2", "12,0",
        ] {
            assert_eq!(Kind::Integer.written(no), None, "{no:?}");
            assert_eq!(Kind::Numeric.written(no), None, "{no:?}");
        }
        assert_eq!(Kind::Integer.written("9223372036854775808"), None);
    }

    #[test]
    fn numeric_has_a_point_and_no_end() {
        for (given, value) in [
            ("-1.50", "-1.50"),
            ("01.5", "1.5"),
            ("00", "0"),
            ("99999999999999999999999999", "99999999999999999999999999"),
        ] {
            assert_eq!(written(&Kind::Numeric, given), value);
        }
        for no in ["-", ".5", "5.", "NaN", "Infinity", "1.2.3", "--1"] {
            assert_eq!(Kind::Numeric.written(no), None, "{no:?}");
        }
        assert_eq!(Kind::Numeric.written(&"9".repeat(1001)), None);
    }

    #[test]
    fn a_uuid_is_the_same_in_every_form() {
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
            assert_eq!(written(&Kind::Uuid, form), value, "{form}");
        }
        for no in [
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
            assert_eq!(Kind::Uuid.written(no), None, "{no}");
        }
    }

    #[test]
    fn text_is_anything_without_nul() {
        for kind in [
            Kind::Text,
            Kind::Padded,
            Kind::CaseInsensitive("public".into()),
        ] {
            for text in ["'; DROP TABLE x; --", "é 😀 \\ \" %", "012"] {
                assert_eq!(written(&kind, text), text);
            }
            assert_eq!(kind.written("a\0b"), None);
        }
        assert_eq!(written(&Kind::Text, "a "), "a ");
        assert_eq!(Kind::Padded.written("a "), None);
    }

    #[test]
    fn what_isnt_known_cant_be_matched() {
        assert_eq!(Kind::of("pg_catalog", "bytea"), None);
        assert_eq!(Kind::of("pg_catalog", "char"), None);
        assert_eq!(Kind::of("public", "text"), None);
        assert_eq!(
            Kind::of("x", "citext"),
            Some(Kind::CaseInsensitive("x".into()))
        );
    }

    proptest! {
        #[test]
        fn every_identifier_held_becomes_a_value(text in "[-+0-9a-f. ]{0,40}|\\PC{0,20}") {
            for kind in [Kind::Integer, Kind::Uuid, Kind::Text, Kind::Numeric, Kind::Padded] {
                if let Some(written) = kind.written(&text) {
                    // Canonicalization is idempotent.
                    prop_assert_eq!(kind.written(&written), Some(written.clone()));
                    let (hidden, _) = kind.parameter(vec![written]);
                    let count = match &hidden {
                        Hidden::Numbers(v) => v.len(),
                        Hidden::Integers(v) => v.len(),
                        Hidden::Uuids(v) => v.len(),
                        Hidden::Texts(v) => v.len(),
                    };
                    prop_assert_eq!(count, 1);
                    prop_assert_eq!(format!("{:?}", hidden), "Hidden(..)");
                }
            }
        }
    }
}
