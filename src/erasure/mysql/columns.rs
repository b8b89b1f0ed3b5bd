//! MySQL column types, and the exact comparison of column values with a data subject's identifiers
//! (such as a customer ID or an email address).
//!
//! MySQL's own comparison is too lenient: it treats `Ada` as equal to `ada`, and the string
//! `12 Main St` as equal to the number 12. The server therefore only selects candidate rows, using
//! an index if there is one. This module decides from the returned values which rows really match.

use mysql_async::Value;

use super::quote_identifier;
use crate::identifier_formats::{normalize_numeric, parse_uuid, search_spellings};
use domicile_api::rights_targets::{Comparison, ComparisonMode};
use domicile_requests::identifier_variants::{canonical_address, is_email_address, trim};

/// Value lists are padded to one of these lengths, because each distinct length is another
/// statement to prepare.
const IN_LIST_SIZES: [usize; 5] = [1, 8, 64, 256, 512];

/// The type of a column, as far as it affects comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnType {
    Integer {
        unsigned: bool,
    },
    Decimal {
        /// The total number of digits.
        digits: usize,
        /// The number of digits after the decimal point.
        scale: usize,
    },
    /// The string types and `ENUM`.
    Text {
        charset: String,
        collation: String,
    },
    /// MariaDB's `UUID` type.
    Uuid,
    /// `BINARY(16)`, which usually holds a UUID.
    UuidBytes,
    /// All other binary types.
    Bytes,
    /// The date and time types.
    Temporal,
    /// Types that cannot be compared exactly, such as floating point, `BIT` and `JSON`.
    Other,
}

impl ColumnType {
    /// Returns the type of a key that is extracted from a value, whatever its column's character set.
    #[must_use]
    pub fn embedded_key() -> Self {
        Self::Text {
            charset: "utf8mb4".into(),
            collation: "utf8mb4_bin".into(),
        }
    }

    #[must_use]
    pub fn is_text(&self) -> bool {
        matches!(self, Self::Text { .. })
    }

    /// Returns whether the server's own comparison finds an email address in any letter case. In Turkish,
    /// `I` is not the capital of `i`.
    fn ignores_case(&self) -> bool {
        matches!(self, Self::Text { collation, .. }
            if collation.ends_with("_ci") && !collation.contains("_turkish_") && !collation.contains("_tr_"))
    }

    #[must_use]
    pub fn can_hold_identifier(&self) -> bool {
        !matches!(self, Self::Bytes | Self::Temporal | Self::Other)
    }

    /// Converts an identifier to its canonical form for this type.
    ///
    /// Returns several forms if the application's encoding is unknown, and none if the type cannot
    /// hold the identifier.
    #[must_use]
    pub fn canonical_forms(&self, identifier: &str) -> Vec<String> {
        let trimmed = trim(identifier);
        match self {
            Self::Integer { unsigned: false } => {
                let number = trimmed.parse::<i64>().ok();
                number.map(|n| n.to_string()).into_iter().collect()
            }
            Self::Integer { unsigned: true } => {
                let number = trimmed.parse::<u64>().ok();
                number.map(|n| n.to_string()).into_iter().collect()
            }
            Self::Decimal { digits, scale } => {
                let number = normalize_numeric(trimmed).map(|n| normalize_decimal(&n));
                let fits = |n: &String| {
                    let (integer_part, fraction) = n.split_once('.').unwrap_or((n.as_str(), ""));
                    let integer_part = integer_part.trim_start_matches(['-', '0']);
                    integer_part.len() <= digits - scale && fraction.len() <= *scale
                };
                number.filter(fits).into_iter().collect()
            }
            Self::Text { .. } => vec![identifier.to_owned()],
            Self::Uuid => parse_uuid(trimmed)
                .map(|u| u.to_string())
                .into_iter()
                .collect(),
            Self::UuidBytes => parse_uuid(trimmed).map_or_else(Vec::new, |uuid| {
                let digits = uuid.simple().to_string().to_uppercase();
                // The byte order of `UUID_TO_BIN(..., 1)`, which swaps the time fields so that an
                // index is ordered by time.
                let (low, mid, high, rest) =
                    (&digits[..8], &digits[8..12], &digits[12..16], &digits[16..]);
                let swapped = format!("{high}{mid}{low}{rest}");
                vec![digits, swapped]
            }),
            Self::Bytes | Self::Temporal | Self::Other => Vec::new(),
        }
    }

    /// Returns the expression that selects a column in the format that
    /// [`ColumnType::canonical_value`] expects.
    ///
    /// Strings are selected as bytes, because `DISTINCT` would otherwise merge `ada` and `Ada`.
    #[must_use]
    pub fn select_expression(&self, column: &str) -> String {
        match self {
            Self::Text { .. } => format!("CAST(CONVERT({column} USING utf8mb4) AS BINARY)"),
            Self::UuidBytes | Self::Bytes => format!("HEX({column})"),
            _ => column.to_owned(),
        }
    }

    /// Converts a selected value to its canonical form.
    #[must_use]
    pub fn canonical_value(&self, value: &Value) -> Option<String> {
        match value {
            Value::Int(n) => Some(n.to_string()),
            Value::UInt(n) => Some(n.to_string()),
            Value::Bytes(bytes) => {
                let text = std::str::from_utf8(bytes).ok()?;
                match self {
                    Self::Decimal { .. } => Some(normalize_decimal(&normalize_numeric(text)?)),
                    _ => Some(text.to_owned()),
                }
            }
            _ => None,
        }
    }

    /// Returns a parameter placeholder of the column's own type, so that the server can use an
    /// index and does not coerce the column.
    #[must_use]
    pub fn placeholder(&self) -> String {
        match self {
            Self::Decimal { digits, scale } => format!("CAST(? AS DECIMAL({digits},{scale}))"),
            Self::Text { charset, collation } => {
                format!("CONVERT(? USING {charset}) COLLATE {collation}")
            }
            Self::UuidBytes | Self::Bytes => "UNHEX(?)".to_owned(),
            Self::Integer { .. } | Self::Uuid | Self::Temporal | Self::Other => "?".to_owned(),
        }
    }

    /// Converts a result of [`ColumnType::canonical_forms`] to a statement parameter.
    #[must_use]
    pub fn to_parameter(&self, canonical: &str) -> Value {
        let number = match self {
            Self::Integer { unsigned: false } => canonical.parse().ok().map(Value::Int),
            Self::Integer { unsigned: true } => canonical.parse().ok().map(Value::UInt),
            _ => None,
        };
        number.unwrap_or_else(|| Value::Bytes(canonical.as_bytes().to_vec()))
    }
}

/// Removes trailing zeros from the fraction, and the sign from zero.
fn normalize_decimal(number: &str) -> String {
    let trimmed = match number.split_once('.') {
        Some(_) => number.trim_end_matches('0').trim_end_matches('.'),
        None => number,
    };
    match trimmed {
        "-0" => "0".to_owned(),
        trimmed => trimmed.to_owned(),
    }
}

/// Compares a column with identifiers, according to the column's type and the erasure rule's
/// `compare` setting, which can ignore case or formatting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnMatcher {
    pub kind: ColumnType,
    mode: ComparisonMode,
    country_code: Option<String>,
}

impl ColumnMatcher {
    /// Creates a matcher for `comparison`, or for the default mode. Returns `None` if the mode does
    /// not apply to the column type, such as ignoring case in an integer column.
    #[must_use]
    pub fn new(kind: ColumnType, comparison: Option<&Comparison>) -> Option<Self> {
        let mode = comparison.map_or_else(ComparisonMode::default, |c| c.like);
        let is_applicable = match mode {
            ComparisonMode::Exact | ComparisonMode::Text => true,
            ComparisonMode::AnyCase => kind.is_text(),
            ComparisonMode::Code | ComparisonMode::Telephone => {
                !matches!(kind, ColumnType::Uuid | ColumnType::UuidBytes)
            }
        };
        is_applicable.then(|| Self {
            kind,
            mode,
            country_code: comparison.and_then(|c| c.country_code.clone()),
        })
    }

    /// Returns the normalized column values that match an identifier. The result is empty if the
    /// column can hold no variant of it.
    #[must_use]
    pub fn candidate_values(&self, identifier: &str) -> Vec<String> {
        let is_text = self.kind.is_text();
        let spellings =
            search_spellings(self.mode, is_text, self.country_code.as_deref(), identifier);
        let exact =
            self.mode == ComparisonMode::Exact && !is_text && self.kind != ColumnType::UuidBytes;
        let canonical = spellings.iter().flat_map(|s| self.kind.canonical_forms(s));
        let canonical = canonical.filter(|w| !exact || w.eq_ignore_ascii_case(identifier));
        let mut candidates: Vec<String> = match self.mode {
            // The spellings include an address's canonical form. The server needs the others too,
            // because it lowercases some letters differently.
            ComparisonMode::Text => canonical.collect(),
            _ => canonical.map(|w| self.normalize(w)).collect(),
        };
        candidates.retain(|value| !value.is_empty());
        candidates.sort_unstable();
        candidates.dedup();
        candidates
    }

    /// Normalizes a selected value for comparison with [`ColumnMatcher::candidate_values`].
    #[must_use]
    pub fn normalize_value(&self, value: &Value) -> Option<String> {
        Some(self.normalize(self.kind.canonical_value(value)?))
    }

    /// Removes the differences that the comparison mode ignores.
    fn normalize(&self, text: String) -> String {
        match self.mode {
            _ if !self.kind.is_text() => text,
            ComparisonMode::Exact => text,
            ComparisonMode::Text => canonical_address(&text).unwrap_or(text),
            ComparisonMode::AnyCase => text.trim_matches(' ').to_lowercase(),
            ComparisonMode::Code => text.replace([' ', '-'], "").to_lowercase(),
            ComparisonMode::Telephone => {
                let number = text.replace("(0)", "");
                let is_significant = |c: &char| c.is_ascii_digit() || *c == '+';
                number.chars().filter(is_significant).collect()
            }
        }
    }

    /// Returns whether the comparison can use an index on the column. See
    /// [`Self::scans_for_addresses`] for the exception.
    #[must_use]
    pub fn is_indexable(&self) -> bool {
        !self.kind.is_text() || matches!(self.mode, ComparisonMode::Exact | ComparisonMode::Text)
    }

    /// Returns whether a search for an email address cannot use the index that other values can.
    #[must_use]
    pub fn scans_for_addresses(&self) -> bool {
        self.mode == ComparisonMode::Text && self.kind.is_text() && !self.kind.ignores_case()
    }

    /// Returns whether a search for `values` can use an index on the column.
    #[must_use]
    pub fn can_use_index(&self, values: &[String]) -> bool {
        self.is_indexable()
            && !(self.scans_for_addresses() && values.iter().any(|value| is_email_address(value)))
    }

    /// Returns whether the comparison needs `REGEXP_REPLACE` on the server.
    #[must_use]
    pub fn needs_regexp(&self) -> bool {
        self.kind.is_text() && self.mode == ComparisonMode::Telephone
    }

    /// Returns the SQL condition that selects candidate rows for `values`, with its parameters.
    ///
    /// The condition can also select other data subjects' rows, because the server's comparison is
    /// more lenient.
    #[must_use]
    pub fn condition(&self, column: &str, values: &[String]) -> (String, Vec<Value>) {
        let text = format!("CONVERT({column} USING utf8mb4)");
        let (expression, placeholder) = match self.mode {
            // MySQL rejects a parameter that the column's character set cannot hold, such as a decomposed umlaut.
            _ if self.can_use_index(values) => (
                column.to_owned(),
                self.kind
                    .placeholder()
                    .replace("CONVERT(?", "CONVERT(CONVERT(? USING utf8mb4)"),
            ),
            ComparisonMode::Code => (
                format!("LOWER(REPLACE(REPLACE({text}, ' ', ''), '-', ''))"),
                "?".into(),
            ),
            ComparisonMode::Telephone => (
                format!("REGEXP_REPLACE({text}, '[(]0[)]|[^0-9+]', '')"),
                "?".into(),
            ),
            _ => (
                format!("LOWER(TRIM({text}))"),
                "LOWER(TRIM(CONVERT(? USING utf8mb4)))".into(),
            ),
        };
        let mut values = values.to_vec();
        if !self.is_indexable() {
            // İ is the only letter whose lowercase form has two code points. Servers lowercase it
            // to a plain `i`, and most treat the two forms as different.
            let undotted = values
                .iter()
                .filter(|value| value.contains(LOWERCASE_DOTTED_I));
            let undotted: Vec<String> = undotted
                .map(|value| value.replace(LOWERCASE_DOTTED_I, "i"))
                .collect();
            values.extend(undotted);
        }
        let values = pad_in_list(&values);
        let placeholders = vec![placeholder; values.len()].join(", ");
        let parameters = values.iter().map(|value| self.kind.to_parameter(value));
        (
            format!("{expression} IN ({placeholders})"),
            parameters.collect(),
        )
    }
}

/// One condition of a rule's `only` filter: a column must hold a fixed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlyFilter {
    column: String,
    kind: ColumnType,
    value: String,
}

impl OnlyFilter {
    /// Returns `None` if the column cannot hold the value, or if the value's encoding is ambiguous.
    #[must_use]
    pub fn new(column: &str, kind: ColumnType, value: &str) -> Option<Self> {
        let is_ambiguous = kind == ColumnType::UuidBytes;
        let value = kind.canonical_forms(value).into_iter().next();
        Some(Self {
            column: column.to_owned(),
            value: value.filter(|_| !is_ambiguous)?,
            kind,
        })
    }

    /// Returns the SQL condition for the table `alias`, with its parameters.
    #[must_use]
    pub fn condition(&self, alias: &str) -> (String, Vec<Value>) {
        let column = format!("{alias}.{}", quote_identifier(&self.column));
        let value = self.kind.to_parameter(&self.value);
        let equals = format!("{column} = {}", self.kind.placeholder());
        if !self.kind.is_text() {
            return (equals, vec![value]);
        }
        // The first comparison can use an index. The second is exact, because the collation may
        // treat `user` and `User` as equal.
        let binary_equals =
            format!("CAST(CONVERT({column} USING utf8mb4) AS BINARY) = CAST(? AS BINARY)");
        (
            format!("{equals} AND {binary_equals}"),
            vec![value.clone(), value],
        )
    }
}

/// The Unicode lowercase form of İ.
const LOWERCASE_DOTTED_I: &str = "i\u{307}";

/// Pads a list to the next length in `IN_LIST_SIZES` by repeating its last value.
pub fn pad_in_list<T: Clone>(values: &[T]) -> Vec<T> {
    let size = IN_LIST_SIZES.into_iter().find(|size| *size >= values.len());
    let mut padded = values.to_vec();
    if let (Some(size), Some(last)) = (size, values.last()) {
        padded.resize(size, last.clone());
    }
    padded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_type() -> ColumnType {
        ColumnType::Text {
            charset: "latin1".into(),
            collation: "latin1_swedish_ci".into(),
        }
    }

    fn matcher(kind: ColumnType, mode: ComparisonMode) -> ColumnMatcher {
        let comparison = Comparison {
            column: "c".into(),
            like: mode,
            country_code: (mode == ComparisonMode::Telephone).then(|| "49".to_owned()),
        };
        ColumnMatcher::new(kind, Some(&comparison)).unwrap()
    }

    #[test]
    fn integer_must_parse_completely() {
        let signed = ColumnType::Integer { unsigned: false };
        let unsigned = ColumnType::Integer { unsigned: true };
        for (kind, identifier, expected) in [
            (&signed, " 012", vec!["12"]),
            (&signed, "-7", vec!["-7"]),
            (&signed, "12abc", vec![]),
            (&signed, "1e3", vec![]),
            (&signed, "", vec![]),
            (&signed, "18446744073709551615", vec![]),
            (
                &unsigned,
                "18446744073709551615",
                vec!["18446744073709551615"],
            ),
            (&unsigned, "-7", vec![]),
        ] {
            assert_eq!(kind.canonical_forms(identifier), expected, "{identifier}");
        }
    }

    #[test]
    fn decimal_is_not_rounded() {
        let money = ColumnType::Decimal {
            digits: 5,
            scale: 2,
        };
        for (identifier, expected) in [
            ("012.50", vec!["12.5"]),
            ("999", vec!["999"]),
            ("-0.0", vec!["0"]),
            ("1000", vec![]),
            ("1.005", vec![]),
        ] {
            assert_eq!(money.canonical_forms(identifier), expected, "{identifier}");
        }
        assert_eq!(
            money
                .canonical_value(&Value::Bytes(b"12.50".to_vec()))
                .unwrap(),
            "12.5"
        );
    }

    #[test]
    fn binary_uuid_matches_both_byte_orders() {
        let forms = ColumnType::UuidBytes.canonical_forms("6ccd780c-baba-1026-9564-5b8c656024db");
        let both = [
            "6CCD780CBABA102695645B8C656024DB",
            "1026BABA6CCD780C95645B8C656024DB",
        ];
        assert_eq!(forms, both);
    }

    #[test]
    fn matches_column_values_by_comparison_mode() {
        let is_match = |mode, column: &str, identifier: &str| {
            let column_matcher = matcher(text_type(), mode);
            let normalized =
                column_matcher.normalize_value(&Value::Bytes(column.as_bytes().to_vec()));
            column_matcher
                .candidate_values(identifier)
                .contains(&normalized.unwrap())
        };
        assert!(is_match(ComparisonMode::Text, "Ada", " Ada"));
        assert!(!is_match(ComparisonMode::Text, "ada", "Ada"));
        assert!(!is_match(ComparisonMode::Text, "Ada ", "Ada"));
        assert!(is_match(ComparisonMode::Text, "ADA@x.y", "Ada@X.y"));
        assert!(!is_match(ComparisonMode::Exact, "ada@x.y", "Ada@x.y"));
        assert!(is_match(ComparisonMode::AnyCase, " ADA", "ada "));
        assert!(!is_match(ComparisonMode::AnyCase, "àda", "ada"));
        assert!(is_match(ComparisonMode::Code, "ab-12 3", "AB123"));
        assert!(is_match(
            ComparisonMode::Telephone,
            "0151/234567",
            "+49 151 234567"
        ));
        assert!(!is_match(
            ComparisonMode::Telephone,
            "0152/234567",
            "+49 151 234567"
        ));
        assert!(
            matcher(text_type(), ComparisonMode::Code)
                .candidate_values("-")
                .is_empty()
        );
    }

    #[test]
    fn only_filter_compares_text_exactly() {
        let only = OnlyFilter::new("item`type", text_type(), "User").unwrap();
        let (sql, parameters) = only.condition("t0");
        assert!(sql.starts_with("t0.`item``type` = CONVERT(? USING latin1)"));
        assert_eq!(parameters.len(), 2);
        let number = ColumnType::Integer { unsigned: false };
        let only = OnlyFilter::new("content_type_id", number.clone(), "7").unwrap();
        let expected = ("t0.`content_type_id` = ?".to_owned(), vec![Value::Int(7)]);
        assert_eq!(only.condition("t0"), expected);
        for (kind, value) in [
            (number, "User"),
            (ColumnType::Other, "1"),
            (ColumnType::Temporal, "1"),
        ] {
            assert_eq!(OnlyFilter::new("c", kind, value), None);
        }
    }

    #[test]
    fn condition_uses_placeholders_of_column_type() {
        let (sql, parameters) =
            matcher(text_type(), ComparisonMode::Text).condition("t0.`c`", &["a".into()]);
        let expected =
            "t0.`c` IN (CONVERT(CONVERT(? USING utf8mb4) USING latin1) COLLATE latin1_swedish_ci)";
        assert_eq!(sql, expected);
        assert_eq!(parameters, [Value::Bytes(b"a".to_vec())]);
        let number = matcher(
            ColumnType::Integer { unsigned: false },
            ComparisonMode::Text,
        );
        let (sql, parameters) = number.condition("c", &["1".into(), "2".into()]);
        assert_eq!(sql, "c IN (?, ?, ?, ?, ?, ?, ?, ?)");
        assert_eq!(parameters[0], Value::Int(1));
        assert_eq!(parameters[7], Value::Int(2));
    }
}
