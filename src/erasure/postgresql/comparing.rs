//! Generates the SQL that compares a column with an identifier.
//!
//! Determines which spellings of the identifier are searched for, and whether they are compared
//! with the column itself or with an expression on it. Every such expression can be indexed.

use super::statements::quote;
use super::values::Kind;
use crate::written::spellings;
use domicile_api::rights_targets::{Comparison, ComparisonMode};

/// How a column is compared with an identifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparing {
    pub kind: Kind,
    like: ComparisonMode,
    country: Option<String>,
    /// The quoted name of the column's collation, unless it is the database default.
    collation: Option<String>,
}

impl Comparing {
    /// Uses the rule's `compare` entry, or else the default mode. Returns `None` if the mode does
    /// not apply to the column's type, whose values are already compared regardless of formatting.
    #[must_use]
    pub fn new(
        kind: Kind,
        comparison: Option<&Comparison>,
        collation: Option<String>,
    ) -> Option<Self> {
        let like = comparison.map_or_else(ComparisonMode::default, |c| c.like);
        let fits = match like {
            ComparisonMode::Exact | ComparisonMode::Text => true,
            ComparisonMode::AnyCase => kind.is_text(),
            // A code or a phone number can be stored in a numeric column.
            ComparisonMode::Code | ComparisonMode::Telephone => kind != Kind::Uuid,
        };
        fits.then(|| Self {
            like,
            kind,
            country: comparison.and_then(|c| c.country_code.clone()),
            collation,
        })
    }

    /// Returns the values to search for, in the canonical form of the column's type. Empty if the
    /// column can hold no spelling of the identifier.
    #[must_use]
    pub fn values(&self, identifier: &str) -> Vec<String> {
        let is_text = self.kind.is_text();
        let country = self.country.as_deref();
        let spellings = spellings(self.like, is_text, country, identifier);
        let exact = self.like == ComparisonMode::Exact && !is_text;
        let written = spellings.iter().filter_map(|s| self.kind.written(s));
        written
            .filter(|w| !exact || w.eq_ignore_ascii_case(identifier))
            .collect()
    }

    /// Returns the SQL cast for the array parameter that holds the search values.
    #[must_use]
    pub fn cast(&self) -> String {
        if self.is_plain() {
            self.kind.cast()
        } else {
            Kind::Text.cast()
        }
    }

    /// Returns the SQL condition that a column, such as `t."email"`, matches a value, such as
    /// `s.c0`.
    #[must_use]
    pub fn condition(&self, column: &str, value: &str) -> String {
        if self.is_plain() {
            return format!("{column} {} {value}", self.kind.equals());
        }
        let text = format!("{column}::pg_catalog.text");
        let held = match self.like {
            ComparisonMode::Telephone => format!("pg_catalog.regexp_replace({text}, {NOT_A_DIGIT})"),
            ComparisonMode::Code => {
                format!("pg_catalog.lower(pg_catalog.translate({text}, {SEPARATORS}))")
            }
            _ => format!("pg_catalog.lower(pg_catalog.btrim({text}))"),
        };
        let value = if self.like == ComparisonMode::Telephone {
            value.to_owned()
        } else {
            // Lowercase by the column's collation, which may differ from the database's.
            let collation = self.collation.as_deref();
            let collation = collation.unwrap_or("\"pg_catalog\".\"default\"");
            format!("pg_catalog.lower({value} COLLATE {collation})")
        };
        format!("{held} OPERATOR(pg_catalog.=) {value}")
    }

    /// Returns the column or expression to use in `CREATE INDEX`.
    #[must_use]
    pub fn index_key(&self, column: &str) -> String {
        let name = quote(column);
        // `citext` overloads these functions, and the overloads would not match the `text`
        // expression in the condition.
        let text = match self.kind {
            Kind::CaseInsensitive(_) => format!("{name}::text"),
            _ => name.clone(),
        };
        match self.like {
            _ if self.is_plain() => name,
            ComparisonMode::Telephone => format!("regexp_replace({text}, {NOT_A_DIGIT})"),
            ComparisonMode::Code => format!("lower(translate({text}, {SEPARATORS}))"),
            _ => format!("lower(btrim({text}))"),
        }
    }

    /// Returns whether the column is compared as it is, so that an ordinary index on it is
    /// sufficient.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        !self.kind.is_text() || matches!(self.like, ComparisonMode::Exact | ComparisonMode::Text)
    }
}

/// Arguments to `regexp_replace` that reduce a phone number to its digits and plus sign, and remove
/// the trunk prefix `(0)`.
const NOT_A_DIGIT: &str = "'[(]0[)]|[^0-9+]', '', 'g'";
/// Arguments to `translate` that remove spaces and hyphens from a code.
const SEPARATORS: &str = "' -', ''";

#[cfg(test)]
mod tests {
    use super::*;

    fn comparing(kind: Kind, like: ComparisonMode) -> Comparing {
        let comparison = Comparison {
            column: "c".into(),
            like,
            country_code: (like == ComparisonMode::Telephone).then(|| "49".to_owned()),
        };
        Comparing::new(kind, Some(&comparison), None).unwrap()
    }

    #[test]
    fn a_column_is_compared_as_the_workflow_says() {
        for (like, identifier, values) in [
            (ComparisonMode::Exact, " Ab ", vec![" Ab "]),
            (ComparisonMode::Text, " Ab ", vec![" Ab ", "Ab"]),
            (ComparisonMode::AnyCase, " Ab ", vec!["Ab"]),
            (ComparisonMode::Code, " Ab-1 ", vec!["Ab1"]),
            (ComparisonMode::Telephone, "n/a", vec![]),
        ] {
            assert_eq!(comparing(Kind::Text, like).values(identifier), values);
        }
        let number = |like, text| comparing(Kind::Integer, like).values(text);
        assert_eq!(number(ComparisonMode::Text, " 012"), ["12"]);
        assert_eq!(number(ComparisonMode::Exact, " 012"), [""; 0]);
        assert_eq!(number(ComparisonMode::Exact, "12"), ["12"]);
        let uuid = "550E8400-E29B-41D4-A716-446655440000";
        let exact = comparing(Kind::Uuid, ComparisonMode::Exact);
        assert_eq!(exact.values(uuid), [uuid.to_lowercase()]);
        assert_eq!(exact.values(&uuid.replace('-', "")), [""; 0]);
        // With its trailing space, the value would also match identifiers that have none.
        let padded = comparing(Kind::Padded, ComparisonMode::Text);
        assert_eq!(padded.values("a "), ["a"]);
    }

    #[test]
    fn a_number_is_like_its_value_only() {
        for (kind, like) in [
            (Kind::Uuid, ComparisonMode::AnyCase),
            (Kind::Uuid, ComparisonMode::Code),
            (Kind::Uuid, ComparisonMode::Telephone),
            (Kind::Integer, ComparisonMode::AnyCase),
        ] {
            let comparison = Comparison {
                column: "c".into(),
                like,
                country_code: None,
            };
            assert!(Comparing::new(kind, Some(&comparison), None).is_none());
        }
    }

    #[test]
    fn a_telephone_number_may_be_kept_as_a_number() {
        for kind in [Kind::Integer, Kind::Numeric] {
            let phone = comparing(kind.clone(), ComparisonMode::Telephone);
            for number in ["+49 (0)1512 3456789", "01512 3456789"] {
                assert_eq!(phone.values(number), ["4915123456789"]);
            }
            assert_eq!(phone.values("1512 3456789"), [""; 0]);
            assert!(phone.is_plain());
            assert_eq!(comparing(kind, ComparisonMode::Code).values("12-3 45"), ["12345"]);
        }
    }

    #[test]
    fn an_index_is_made_on_what_is_compared() {
        let key = |kind, like| comparing(kind, like).index_key("No");
        assert_eq!(key(Kind::Text, ComparisonMode::Text), "\"No\"");
        assert_eq!(key(Kind::Text, ComparisonMode::AnyCase), "lower(btrim(\"No\"))");
        assert_eq!(
            key(Kind::CaseInsensitive("x".into()), ComparisonMode::Code),
            "lower(translate(\"No\"::text, ' -', ''))"
        );
        // `citext` ignores case but not spaces, so it needs the expression too.
        assert_eq!(
            key(Kind::CaseInsensitive("x".into()), ComparisonMode::AnyCase),
            "lower(btrim(\"No\"::text))"
        );
    }
}
