//! Generates the PostgreSQL condition that compares a column with an identifier (a value by which a
//! data subject is found, such as an email address), in the mode that the erasure rule sets.
//!
//! Determines which spellings of the identifier are searched for, and whether they are compared
//! with the column itself or with an expression on it. Every such expression can be indexed.

use super::column_types::MatchableType;

use crate::identifier_formats::search_spellings;
use domicile_api::rights_targets::{Comparison, ComparisonMode};

/// How a column is compared with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnComparison {
    pub column_type: MatchableType,
    mode: ComparisonMode,
    country_code: Option<String>,
    /// The quoted name of the column's collation, unless it is the database default.
    collation: Option<String>,
}

impl ColumnComparison {
    /// Uses the rule's `compare` entry, or else the default mode. Returns `None` if the mode does
    /// not apply to the column's type, whose values are already compared regardless of formatting.
    #[must_use]
    pub fn new(
        column_type: MatchableType,
        comparison: Option<&Comparison>,
        collation: Option<String>,
    ) -> Option<Self> {
        let mode = comparison.map_or_else(ComparisonMode::default, |c| c.like);
        let is_supported = match mode {
            ComparisonMode::Exact | ComparisonMode::Text => true,
            ComparisonMode::AnyCase => column_type.is_text(),
            // A code or a phone number can be stored in a numeric column.
            ComparisonMode::Code | ComparisonMode::Telephone => column_type != MatchableType::Uuid,
        };
        is_supported.then(|| Self {
            mode,
            column_type,
            country_code: comparison.and_then(|c| c.country_code.clone()),
            collation,
        })
    }

    /// Returns the values to search for, in the canonical form of the column's type. Empty if the
    /// column can hold no spelling of the identifier.
    #[must_use]
    pub fn search_values(&self, identifier: &str) -> Vec<String> {
        let is_text = self.column_type.is_text();
        let country = self.country_code.as_deref();
        let spellings = search_spellings(self.mode, is_text, country, identifier);
        let exact = self.mode == ComparisonMode::Exact && !is_text;
        let canonical = spellings
            .iter()
            .filter_map(|s| self.column_type.canonicalize(s));
        canonical
            .filter(|value| !exact || value.eq_ignore_ascii_case(identifier))
            .collect()
    }

    /// Returns the SQL cast for the array parameter that holds the search values.
    #[must_use]
    pub fn array_cast(&self) -> String {
        if self.is_direct() {
            self.column_type.array_cast()
        } else {
            MatchableType::Text.array_cast()
        }
    }

    /// Returns whether a search for an email address needs another condition, and another index, than a
    /// search for any other value.
    #[must_use]
    pub fn distinguishes_addresses(&self) -> bool {
        self.mode == ComparisonMode::Text
            && matches!(
                self.column_type,
                MatchableType::Text | MatchableType::Bpchar
            )
    }

    /// Returns the SQL condition that a column, such as `t."email"`, matches a value, such as
    /// `s.c0`. `has_addresses` specifies whether any of the values is an email address.
    #[must_use]
    pub fn condition(&self, column: &str, value: &str, has_addresses: bool) -> String {
        let equals = format!("{column} {} {value}", self.column_type.equality_operator());
        if has_addresses && self.distinguishes_addresses() {
            // The other values of the batch remain case-sensitive.
            let value = format!("{value}::pg_catalog.text");
            format!(
                "{} AND ({value} OPERATOR(pg_catalog.~) {EMAIL_ADDRESS_REGEX} OR {equals})",
                self.normalized_condition(column, &format!("pg_catalog.btrim({value})"))
            )
        } else if self.is_direct() {
            equals
        } else {
            self.normalized_condition(column, value)
        }
    }

    fn normalized_condition(&self, column: &str, value: &str) -> String {
        let text = format!("{column}::pg_catalog.text");
        let normalized = match self.mode {
            ComparisonMode::Telephone => {
                format!("pg_catalog.regexp_replace({text}, {STRIP_PHONE_FORMATTING_ARGS})")
            }
            ComparisonMode::Code => {
                format!("pg_catalog.lower(pg_catalog.translate({text}, {STRIP_SEPARATORS_ARGS}))")
            }
            _ => format!("pg_catalog.lower(pg_catalog.btrim({text}))"),
        };
        let value = if self.mode == ComparisonMode::Telephone {
            value.to_owned()
        } else {
            // Lowercase by the column's collation, which may differ from the database's.
            let collation = self.collation.as_deref();
            let collation = collation.unwrap_or("\"pg_catalog\".\"default\"");
            format!("pg_catalog.lower({value} COLLATE {collation})")
        };
        format!("{normalized} OPERATOR(pg_catalog.=) {value}")
    }

    /// Returns the column or expression to use in `CREATE INDEX`. `name` is already quoted.
    #[must_use]
    pub fn index_key(&self, name: String, has_addresses: bool) -> String {
        // `citext` overloads these functions, and the overloads would not match the `text`
        // expression in the condition.
        let text = match self.column_type {
            MatchableType::Citext(_) => format!("{name}::text"),
            _ => name.clone(),
        };
        match self.mode {
            _ if self.is_direct() && !(has_addresses && self.distinguishes_addresses()) => name,
            ComparisonMode::Telephone => {
                format!("regexp_replace({text}, {STRIP_PHONE_FORMATTING_ARGS})")
            }
            ComparisonMode::Code => format!("lower(translate({text}, {STRIP_SEPARATORS_ARGS}))"),
            _ => format!("lower(btrim({text}))"),
        }
    }

    /// Returns whether the column is compared as it is, so that an ordinary index on it is
    /// sufficient. See [`Self::distinguishes_addresses`] for the exception.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        !self.column_type.is_text()
            || matches!(self.mode, ComparisonMode::Exact | ComparisonMode::Text)
    }
}

/// Matches the values that have a canonical form as an email address.
pub const EMAIL_ADDRESS_REGEX: &str = "'^[^ ]+@[^ @]+[.][^ @.]+$'";
/// Arguments to `regexp_replace` that reduce a phone number to its digits and plus sign, and remove
/// the trunk prefix `(0)`.
const STRIP_PHONE_FORMATTING_ARGS: &str = "'[(]0[)]|[^0-9+]', '', 'g'";
/// Arguments to `translate` that remove spaces and hyphens from a code.
const STRIP_SEPARATORS_ARGS: &str = "' -', ''";

#[cfg(test)]
mod tests {
    use super::*;

    fn comparison_for(column_type: MatchableType, mode: ComparisonMode) -> ColumnComparison {
        let comparison = Comparison {
            column: "c".into(),
            like: mode,
            country_code: (mode == ComparisonMode::Telephone).then(|| "49".to_owned()),
        };
        ColumnComparison::new(column_type, Some(&comparison), None).unwrap()
    }

    #[test]
    fn search_values_follow_comparison_mode() {
        for (mode, identifier, values) in [
            (ComparisonMode::Exact, " Ab ", vec![" Ab "]),
            (ComparisonMode::Text, " Ab ", vec![" Ab ", "Ab"]),
            (ComparisonMode::AnyCase, " Ab ", vec!["Ab"]),
            (ComparisonMode::Code, " Ab-1 ", vec!["Ab1"]),
            (ComparisonMode::Telephone, "n/a", vec![]),
        ] {
            assert_eq!(
                comparison_for(MatchableType::Text, mode).search_values(identifier),
                values
            );
        }
        let number = |mode, text| comparison_for(MatchableType::Integer, mode).search_values(text);
        assert_eq!(number(ComparisonMode::Text, " 012"), ["12"]);
        assert_eq!(number(ComparisonMode::Exact, " 012"), [""; 0]);
        assert_eq!(number(ComparisonMode::Exact, "12"), ["12"]);
        let uuid = "550E8400-E29B-41D4-A716-446655440000";
        let exact = comparison_for(MatchableType::Uuid, ComparisonMode::Exact);
        assert_eq!(exact.search_values(uuid), [uuid.to_lowercase()]);
        assert_eq!(exact.search_values(&uuid.replace('-', "")), [""; 0]);
        // With its trailing space, the value would also match identifiers that have none.
        let padded = comparison_for(MatchableType::Bpchar, ComparisonMode::Text);
        assert_eq!(padded.search_values("a "), ["a"]);
    }

    #[test]
    fn rejects_modes_that_do_not_apply_to_the_type() {
        for (column_type, mode) in [
            (MatchableType::Uuid, ComparisonMode::AnyCase),
            (MatchableType::Uuid, ComparisonMode::Code),
            (MatchableType::Uuid, ComparisonMode::Telephone),
            (MatchableType::Integer, ComparisonMode::AnyCase),
        ] {
            let comparison = Comparison {
                column: "c".into(),
                like: mode,
                country_code: None,
            };
            assert!(ColumnComparison::new(column_type, Some(&comparison), None).is_none());
        }
    }

    #[test]
    fn matches_phone_numbers_in_numeric_columns() {
        for column_type in [MatchableType::Integer, MatchableType::Numeric] {
            let phone = comparison_for(column_type.clone(), ComparisonMode::Telephone);
            for number in ["+49 (0)1512 3456789", "01512 3456789"] {
                assert_eq!(phone.search_values(number), ["4915123456789"]);
            }
            assert_eq!(phone.search_values("1512 3456789"), [""; 0]);
            assert!(phone.is_direct());
            assert_eq!(
                comparison_for(column_type, ComparisonMode::Code).search_values("12-3 45"),
                ["12345"]
            );
        }
    }

    #[test]
    fn index_key_is_the_compared_expression() {
        let key = |column_type, mode| {
            comparison_for(column_type, mode)
                .index_key(super::super::statements::quote_ident("No"), false)
        };
        assert_eq!(key(MatchableType::Text, ComparisonMode::Text), "\"No\"");
        assert_eq!(
            key(MatchableType::Text, ComparisonMode::AnyCase),
            "lower(btrim(\"No\"))"
        );
        assert_eq!(
            key(MatchableType::Citext("x".into()), ComparisonMode::Code),
            "lower(translate(\"No\"::text, ' -', ''))"
        );
        // `citext` ignores case but not spaces, so it needs the expression too.
        assert_eq!(
            key(MatchableType::Citext("x".into()), ComparisonMode::AnyCase),
            "lower(btrim(\"No\"::text))"
        );
    }
}
