//! Column types, and the exact comparison of column values with identifiers.
//!
//! MySQL's own comparison is too lenient: it treats `Ada` as equal to `ada`, and the string
//! `12 Main St` as equal to the number 12. The server therefore only selects candidate rows, using
//! an index if there is one. This module decides from the returned values which rows really match.

use mysql_async::Value;

use super::quote;
use domicile_api::rights_targets::{Comparison, ComparisonMode};
use domicile_erasure::written::{normalize_numeric, search_spellings, parse_uuid};
use domicile_ledger::spelling::trim;

/// Value lists are padded to one of these lengths, because each distinct length is another
/// statement to prepare.
const SIZES: [usize; 4] = [1, 8, 64, 512];

/// The type of a column, as far as it affects comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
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
    Time,
    /// Types that cannot be compared exactly, such as floating point, `BIT` and `JSON`.
    Other,
}

impl Kind {
    #[must_use]
    pub fn is_text(&self) -> bool {
        matches!(self, Self::Text { .. })
    }

    #[must_use]
    pub fn identifies(&self) -> bool {
        !matches!(self, Self::Bytes | Self::Time | Self::Other)
    }

    /// Converts an identifier to its canonical form for this type.
    ///
    /// Returns several forms if the application's encoding is unknown, and none if the type cannot
    /// hold the identifier.
    #[must_use]
    pub fn written(&self, identifier: &str) -> Vec<String> {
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
                let number = normalize_numeric(trimmed).map(|n| shortest(&n));
                let fits = |n: &String| {
                    let (whole, fraction) = n.split_once('.').unwrap_or((n.as_str(), ""));
                    let whole = whole.trim_start_matches(['-', '0']);
                    whole.len() <= digits - scale && fraction.len() <= *scale
                };
                number.filter(fits).into_iter().collect()
            }
            Self::Text { .. } => vec![identifier.to_owned()],
            Self::Uuid => parse_uuid(trimmed).map(|u| u.to_string()).into_iter().collect(),
            Self::UuidBytes => parse_uuid(trimmed).map_or_else(Vec::new, |uuid| {
                let digits = uuid.simple().to_string().to_uppercase();
                // The byte order of `UUID_TO_BIN(..., 1)`, which swaps the time fields so that an
                // index is ordered by time.
                let (low, mid, high, rest) =
                    (&digits[..8], &digits[8..12], &digits[12..16], &digits[16..]);
                let turned = format!("{high}{mid}{low}{rest}");
                vec![digits, turned]
            }),
            Self::Bytes | Self::Time | Self::Other => Vec::new(),
        }
    }

    /// Returns the expression that selects a column in the format that
    /// [`ColumnType::canonical_value`] expects.
    ///
    /// Strings are selected as bytes, because `DISTINCT` would otherwise merge `ada` and `Ada`.
    #[must_use]
    pub fn selected(&self, column: &str) -> String {
        match self {
            Self::Text { .. } => format!("CAST(CONVERT({column} USING utf8mb4) AS BINARY)"),
            Self::UuidBytes | Self::Bytes => format!("HEX({column})"),
            _ => column.to_owned(),
        }
    }

    /// Converts a selected value to its canonical form.
    #[must_use]
    pub fn text_of(&self, value: &Value) -> Option<String> {
        match value {
            Value::Int(n) => Some(n.to_string()),
            Value::UInt(n) => Some(n.to_string()),
            Value::Bytes(bytes) => {
                let text = std::str::from_utf8(bytes).ok()?;
                match self {
                    Self::Decimal { .. } => Some(shortest(&normalize_numeric(text)?)),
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
            Self::Integer { .. } | Self::Uuid | Self::Time | Self::Other => "?".to_owned(),
        }
    }

    /// Converts a result of [`ColumnType::canonical_forms`] to a statement parameter.
    #[must_use]
    pub fn parameter(&self, written: &str) -> Value {
        let number = match self {
            Self::Integer { unsigned: false } => written.parse().ok().map(Value::Int),
            Self::Integer { unsigned: true } => written.parse().ok().map(Value::UInt),
            _ => None,
        };
        number.unwrap_or_else(|| Value::Bytes(written.as_bytes().to_vec()))
    }
}

/// Removes trailing zeros from the fraction, and the sign from zero.
fn shortest(number: &str) -> String {
    let short = match number.split_once('.') {
        Some(_) => number.trim_end_matches('0').trim_end_matches('.'),
        None => number,
    };
    match short {
        "-0" => "0".to_owned(),
        short => short.to_owned(),
    }
}

/// Compares a column with identifiers, according to the column's type and the rule's `compare`
/// setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparing {
    pub kind: Kind,
    like: ComparisonMode,
    country: Option<String>,
}

impl Comparing {
    /// Creates a matcher for `comparison`, or for the default mode. Returns `None` if the mode does
    /// not apply to the column type, whose values already compare equal in any formatting.
    #[must_use]
    pub fn new(kind: Kind, comparison: Option<&Comparison>) -> Option<Self> {
        let like = comparison.map_or_else(ComparisonMode::default, |c| c.like);
        let fits = match like {
            ComparisonMode::Exact | ComparisonMode::Text => true,
            ComparisonMode::AnyCase => kind.is_text(),
            ComparisonMode::Code | ComparisonMode::Telephone => !matches!(kind, Kind::Uuid | Kind::UuidBytes),
        };
        fits.then(|| Self {
            kind,
            like,
            country: comparison.and_then(|c| c.country_code.clone()),
        })
    }

    /// Returns the normalized column values that match an identifier. The result is empty if the
    /// column can hold no variant of it.
    #[must_use]
    pub fn values(&self, identifier: &str) -> Vec<String> {
        let is_text = self.kind.is_text();
        let spellings = search_spellings(self.like, is_text, self.country.as_deref(), identifier);
        let exact = self.like == ComparisonMode::Exact && !is_text && self.kind != Kind::UuidBytes;
        let written = spellings.iter().flat_map(|s| self.kind.written(s));
        let written = written.filter(|w| !exact || w.eq_ignore_ascii_case(identifier));
        let mut all: Vec<String> = written.map(|w| self.reduced(w)).collect();
        all.retain(|value| !value.is_empty());
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Normalizes a selected value for comparison with [`ColumnMatcher::candidate_values`].
    #[must_use]
    pub fn held(&self, value: &Value) -> Option<String> {
        Some(self.reduced(self.kind.text_of(value)?))
    }

    /// Removes the differences that the comparison mode ignores.
    fn reduced(&self, text: String) -> String {
        match self.like {
            _ if !self.kind.is_text() => text,
            ComparisonMode::Exact | ComparisonMode::Text => text,
            ComparisonMode::AnyCase => text.trim_matches(' ').to_lowercase(),
            ComparisonMode::Code => text.replace([' ', '-'], "").to_lowercase(),
            ComparisonMode::Telephone => {
                let dialled = text.replace("(0)", "");
                let counts = |c: &char| c.is_ascii_digit() || *c == '+';
                dialled.chars().filter(counts).collect()
            }
        }
    }

    /// Returns whether the comparison can use an index on the column.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        !self.kind.is_text() || matches!(self.like, ComparisonMode::Exact | ComparisonMode::Text)
    }

    /// Returns whether the comparison needs `REGEXP_REPLACE` on the server.
    #[must_use]
    pub fn needs_patterns(&self) -> bool {
        self.kind.is_text() && self.like == ComparisonMode::Telephone
    }

    /// Returns the SQL condition that selects candidate rows for `values`, with its parameters.
    ///
    /// The condition can also select other data subjects' rows, because the server's comparison is
    /// more lenient.
    #[must_use]
    pub fn condition(&self, column: &str, values: &[String]) -> (String, Vec<Value>) {
        let text = format!("CONVERT({column} USING utf8mb4)");
        let (held, placeholder) = match self.like {
            _ if self.is_plain() => (column.to_owned(), self.kind.placeholder()),
            ComparisonMode::Code => (
                format!("LOWER(REPLACE(REPLACE({text}, ' ', ''), '-', ''))"),
                "?".into(),
            ),
            ComparisonMode::Telephone => (
                format!("REGEXP_REPLACE({text}, '[(]0[)]|[^0-9+]', '')"),
                "?".into(),
            ),
            _ => (format!("LOWER(TRIM({text}))"), "?".into()),
        };
        let mut values = values.to_vec();
        if !self.is_plain() {
            // İ is the only letter whose lowercase form has two code points. Servers lowercase it
            // to a plain `i`, and most treat the two forms as different.
            let one = values.iter().filter(|value| value.contains(DOTTED));
            let one: Vec<String> = one.map(|value| value.replace(DOTTED, "i")).collect();
            values.extend(one);
        }
        let values = filled(&values);
        let placeholders = vec![placeholder; values.len()].join(", ");
        let parameters = values.iter().map(|value| self.kind.parameter(value));
        (format!("{held} IN ({placeholders})"), parameters.collect())
    }
}

/// One condition of a rule's `only` filter: a column must hold a fixed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Only {
    column: String,
    kind: Kind,
    value: String,
}

impl Only {
    /// Returns `None` if the column cannot hold the value, or if the value's encoding is ambiguous.
    #[must_use]
    pub fn new(column: &str, kind: Kind, value: &str) -> Option<Self> {
        let several = kind == Kind::UuidBytes;
        let value = kind.written(value).into_iter().next();
        Some(Self {
            column: column.to_owned(),
            value: value.filter(|_| !several)?,
            kind,
        })
    }

    /// Returns the SQL condition for the table `alias`, with its parameters.
    #[must_use]
    pub fn condition(&self, row: &str) -> (String, Vec<Value>) {
        let column = format!("{row}.{}", quote(&self.column));
        let value = self.kind.parameter(&self.value);
        let same = format!("{column} = {}", self.kind.placeholder());
        if !self.kind.is_text() {
            return (same, vec![value]);
        }
        // The first comparison can use an index. The second is exact, because the collation may
        // treat `user` and `User` as equal.
        let exactly =
            format!("CAST(CONVERT({column} USING utf8mb4) AS BINARY) = CAST(? AS BINARY)");
        (format!("{same} AND {exactly}"), vec![value.clone(), value])
    }
}

/// The Unicode lowercase form of İ.
const DOTTED: &str = "i\u{307}";

/// Pads a list to the next length in `IN_LIST_SIZES` by repeating its last value.
pub fn filled<T: Clone>(values: &[T]) -> Vec<T> {
    let size = SIZES.into_iter().find(|size| *size >= values.len());
    let mut all = values.to_vec();
    if let (Some(size), Some(last)) = (size, values.last()) {
        all.resize(size, last.clone());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> Kind {
        Kind::Text {
            charset: "latin1".into(),
            collation: "latin1_swedish_ci".into(),
        }
    }

    fn comparing(kind: Kind, like: ComparisonMode) -> Comparing {
        let comparison = Comparison {
            column: "c".into(),
            like,
            country_code: (like == ComparisonMode::Telephone).then(|| "49".to_owned()),
        };
        Comparing::new(kind, Some(&comparison)).unwrap()
    }

    #[test]
    fn a_number_is_one_only_if_all_of_it_is() {
        let signed = Kind::Integer { unsigned: false };
        let unsigned = Kind::Integer { unsigned: true };
        for (kind, given, written) in [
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
            assert_eq!(kind.written(given), written, "{given}");
        }
    }

    #[test]
    fn a_decimal_isnt_rounded() {
        let money = Kind::Decimal {
            digits: 5,
            scale: 2,
        };
        for (given, written) in [
            ("012.50", vec!["12.5"]),
            ("999", vec!["999"]),
            ("-0.0", vec!["0"]),
            ("1000", vec![]),
            ("1.005", vec![]),
        ] {
            assert_eq!(money.written(given), written, "{given}");
        }
        assert_eq!(
            money.text_of(&Value::Bytes(b"12.50".to_vec())).unwrap(),
            "12.5"
        );
    }

    #[test]
    fn bytes_may_have_a_uuid_in_two_ways() {
        let written = Kind::UuidBytes.written("6ccd780c-baba-1026-9564-5b8c656024db");
        let both = [
            "6CCD780CBABA102695645B8C656024DB",
            "1026BABA6CCD780C95645B8C656024DB",
        ];
        assert_eq!(written, both);
    }

    #[test]
    fn what_the_column_has_decides() {
        let has = |like, column: &str, identifier: &str| {
            let comparing = comparing(text(), like);
            let held = comparing.held(&Value::Bytes(column.as_bytes().to_vec()));
            comparing.values(identifier).contains(&held.unwrap())
        };
        assert!(has(ComparisonMode::Text, "Ada", " Ada"));
        assert!(!has(ComparisonMode::Text, "ada", "Ada"));
        assert!(!has(ComparisonMode::Text, "Ada ", "Ada"));
        assert!(has(ComparisonMode::AnyCase, " ADA", "ada "));
        assert!(!has(ComparisonMode::AnyCase, "àda", "ada"));
        assert!(has(ComparisonMode::Code, "ab-12 3", "AB123"));
        assert!(has(ComparisonMode::Telephone, "0151/234567", "+49 151 234567"));
        assert!(!has(ComparisonMode::Telephone, "0152/234567", "+49 151 234567"));
        assert!(comparing(text(), ComparisonMode::Code).values("-").is_empty());
    }

    #[test]
    fn a_kind_is_compared_by_its_characters() {
        let only = Only::new("item`type", text(), "User").unwrap();
        let (sql, parameters) = only.condition("t0");
        assert!(sql.starts_with("t0.`item``type` = CONVERT(? USING latin1)"));
        assert_eq!(parameters.len(), 2);
        let number = Kind::Integer { unsigned: false };
        let only = Only::new("content_type_id", number.clone(), "7").unwrap();
        let expected = ("t0.`content_type_id` = ?".to_owned(), vec![Value::Int(7)]);
        assert_eq!(only.condition("t0"), expected);
        for (kind, value) in [(number, "User"), (Kind::Other, "1"), (Kind::Time, "1")] {
            assert_eq!(Only::new("c", kind, value), None);
        }
    }

    #[test]
    fn a_condition_has_constants_of_the_columns_type() {
        let (sql, parameters) =
            comparing(text(), ComparisonMode::Text).condition("t0.`c`", &["a".into()]);
        let expected = "t0.`c` IN (CONVERT(? USING latin1) COLLATE latin1_swedish_ci)";
        assert_eq!(sql, expected);
        assert_eq!(parameters, [Value::Bytes(b"a".to_vec())]);
        let number = comparing(Kind::Integer { unsigned: false }, ComparisonMode::Text);
        let (sql, parameters) = number.condition("c", &["1".into(), "2".into()]);
        assert_eq!(sql, "c IN (?, ?, ?, ?, ?, ?, ?, ?)");
        assert_eq!(parameters[0], Value::Int(1));
        assert_eq!(parameters[7], Value::Int(2));
    }
}
