//! Generates the PostgreSQL expressions for erasure rules that anonymize a row instead of deleting
//! it. `clearColumns` lists the columns to clear, and `clearWith` gives replacement values other
//! than NULL.
//!
//! Each column needs two expressions: the value that replaces its content, and the condition with
//! which the probe (the read-back after an erasure) detects that it has not been cleared.

use postgres_protocol::escape::escape_literal;

use super::statements::quote_ident;
use crate::embedded_keys::escape_regex;

/// The placeholder in `clearWith` that expands to a different random string in each row.
const RANDOM_PLACEHOLDER: &str = "{random}";
/// The number of hex digits, taken from a random UUID, that replace the placeholder. Enough to
/// avoid collisions in a large table.
const RANDOM_LENGTH: usize = 16;

/// Types with an equality operator, which a probe needs to recognize the replacement value.
const COMPARABLE_TYPES: [&str; 18] = [
    "bool",
    "bytea",
    "date",
    "float4",
    "float8",
    "inet",
    "int2",
    "int4",
    "int8",
    "interval",
    "jsonb",
    "macaddr",
    "numeric",
    "time",
    "timestamp",
    "timestamptz",
    "timetz",
    "uuid",
];

/// Date and time keywords that PostgreSQL evaluates relative to the current time.
const RELATIVE_TIME_KEYWORDS: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// Returns the relative time keyword in a replacement for a date or time column. Such a value
/// changes between the erasure and the probe, so the probe could not distinguish it from personal
/// data.
#[must_use]
pub fn relative_time_keyword(replacement: &str, type_name: &str) -> Option<&'static str> {
    let is_time = type_name == "date" || type_name.starts_with("time");
    let mut words = replacement.split(|c: char| !c.is_ascii_alphabetic());
    let as_keyword = |word: &str| {
        RELATIVE_TIME_KEYWORDS
            .into_iter()
            .find(|m| m.eq_ignore_ascii_case(word))
    };
    words.find_map(as_keyword).filter(|_| is_time)
}

/// A column to clear, and its replacement value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClearedColumn {
    pub column: String,
    /// Whether NULL needs the replacement too. It holds no personal data, but records no opt-out.
    pub overwrites_null: bool,
    replacement: Replacement,
}

/// The value that is written to a cleared column.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Replacement {
    Null,
    /// A string, which may contain [`RANDOM_PLACEHOLDER`].
    Text(String),
    /// A literal, and the built-in type that it is cast to.
    Literal(String, &'static str),
    /// A literal that the column prints as it is written.
    Untyped(String),
}

impl ClearedColumn {
    /// Sets the column to NULL.
    #[must_use]
    pub fn null(column: &str) -> Self {
        Self {
            column: column.to_owned(),
            overwrites_null: false,
            replacement: Replacement::Null,
        }
    }

    /// Sets a text column to `replacement`. If the expanded text exceeds `max_length` characters,
    /// returns its length as the error.
    pub fn text(column: &str, replacement: &str, max_length: Option<usize>) -> Result<Self, usize> {
        let placeholders = replacement.matches(RANDOM_PLACEHOLDER).count();
        let length = replacement.replace(RANDOM_PLACEHOLDER, "").chars().count()
            + placeholders * RANDOM_LENGTH;
        if max_length.is_some_and(|max_length| length > max_length) {
            return Err(length);
        }
        Ok(Self {
            column: column.to_owned(),
            overwrites_null: false,
            replacement: Replacement::Text(replacement.to_owned()),
        })
    }

    /// Sets a column of another built-in type to a constant. Returns `None` if a probe could not
    /// recognize the value, because the type has no equality operator or the value contains the
    /// random placeholder.
    #[must_use]
    pub fn literal(column: &str, replacement: &str, type_name: &str) -> Option<Self> {
        let ty = COMPARABLE_TYPES.iter().find(|ty| **ty == type_name)?;
        (!replacement.contains(RANDOM_PLACEHOLDER)).then(|| Self {
            column: column.to_owned(),
            overwrites_null: false,
            replacement: Replacement::Literal(replacement.to_owned(), ty),
        })
    }

    /// Sets an enum column to one of its labels, or a `json` or array column to `{}`.
    #[must_use]
    pub fn untyped(column: &str, label: &str) -> Self {
        Self {
            column: column.to_owned(),
            overwrites_null: false,
            replacement: Replacement::Untyped(label.to_owned()),
        }
    }

    /// Returns whether the column gets a `clearWith` value rather than NULL.
    #[must_use]
    pub fn has_replacement(&self) -> bool {
        self.replacement != Replacement::Null
    }

    /// Returns the SQL expression for the new value. A random value differs in each row.
    #[must_use]
    pub fn value_sql(&self) -> String {
        match &self.replacement {
            Replacement::Null => "NULL".into(),
            Replacement::Literal(text, ty) => format!("{}::pg_catalog.{ty}", escape_literal(text)),
            // No cast: naming the type would require USAGE on its schema.
            Replacement::Untyped(label) => escape_literal(label),
            Replacement::Text(text) => {
                let random = format!(
                    " || pg_catalog.right(pg_catalog.replace(pg_catalog.gen_random_uuid()::pg_catalog.text, '-', ''), \
                     {RANDOM_LENGTH}) || "
                );
                let parts: Vec<String> =
                    text.split(RANDOM_PLACEHOLDER).map(escape_literal).collect();
                format!("({})", parts.join(&random))
            }
        }
    }

    /// Returns the SQL condition that this column of row `t` has not been cleared.
    #[must_use]
    pub fn not_cleared_sql(&self) -> String {
        let column = format!("t.{}", quote_ident(&self.column));
        // Compare bytewise, regardless of the column's type and collation.
        let text = format!("{column}::pg_catalog.text COLLATE \"pg_catalog\".\"C\"");
        let condition = match &self.replacement {
            Replacement::Null => return format!("{column} IS NOT NULL"),
            Replacement::Literal(..) => {
                format!("{column} OPERATOR(pg_catalog.<>) {}", self.value_sql())
            }
            // Compared as text, because PostgreSQL has no equality operator for a domain over an
            // enum.
            Replacement::Untyped(_) => {
                format!("{text} OPERATOR(pg_catalog.<>) {}", self.value_sql())
            }
            Replacement::Text(replacement) if replacement.contains(RANDOM_PLACEHOLDER) => {
                let parts: Vec<String> = replacement
                    .split(RANDOM_PLACEHOLDER)
                    .map(escape_regex)
                    .collect();
                let pattern = parts.join(&format!("[0-9a-f]{{{RANDOM_LENGTH}}}"));
                let pattern = escape_literal(&format!("^{pattern}$"));
                format!("{text} OPERATOR(pg_catalog.!~) {pattern}")
            }
            Replacement::Text(replacement) => {
                // `char(n)` drops trailing spaces.
                let literal = escape_literal(replacement.trim_end_matches(' '));
                format!("pg_catalog.rtrim({text}, ' ') OPERATOR(pg_catalog.<>) {literal}")
            }
        };
        if self.overwrites_null {
            return format!("(({condition}) IS NOT FALSE)");
        }
        // For NULL the comparison is not true, so a NULL counts as cleared and is left alone.
        format!("({condition})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_recognizes_the_replacement_value() {
        let clear = ClearedColumn::text("mail", "gone-{random}@x.example", None).unwrap();
        let value_sql = clear.value_sql();
        assert!(value_sql.contains("'gone-' || ") && value_sql.contains(" || '@x.example'"));
        let condition = clear.not_cleared_sql();
        assert!(
            condition.contains(r"^gone\\-[0-9a-f]{16}\\@x\\.example$"),
            "{condition}"
        );
        let clear = ClearedColumn::text("name", "it's gone", None).unwrap();
        assert_eq!(clear.value_sql(), "('it''s gone')");
        assert_eq!(
            ClearedColumn::null("a\"b").not_cleared_sql(),
            "t.\"a\"\"b\" IS NOT NULL"
        );
    }

    #[test]
    fn rejects_text_longer_than_column() {
        assert_eq!(
            ClearedColumn::text("c", "erased-{random}", Some(20)),
            Err(23)
        );
        assert!(ClearedColumn::text("c", "erased-{random}", Some(23)).is_ok());
        assert!(ClearedColumn::text("c", "zoë", Some(3)).is_ok());
    }

    #[test]
    fn casts_literals_to_comparable_types_only() {
        let clear = ClearedColumn::literal("born", "1900-01-01", "date").unwrap();
        assert_eq!(clear.value_sql(), "'1900-01-01'::pg_catalog.date");
        assert!(ClearedColumn::literal("at", "(0,0)", "point").is_none());
        assert!(ClearedColumn::literal("id", "{random}", "uuid").is_none());
    }

    #[test]
    fn detects_relative_time_keywords() {
        assert_eq!(relative_time_keyword(" Now() ", "timestamptz"), Some("now"));
        assert_eq!(
            relative_time_keyword("tomorrow 12:00", "timestamp"),
            Some("tomorrow")
        );
        assert_eq!(
            relative_time_keyword("YESTERDAY", "date"),
            Some("yesterday")
        );
        assert_eq!(relative_time_keyword("now", "timetz"), Some("now"));
        assert_eq!(
            relative_time_keyword("1970-01-01 00:00 UTC", "timestamptz"),
            None
        );
        assert_eq!(relative_time_keyword("epoch", "date"), None);
        assert_eq!(relative_time_keyword("\"now\"", "jsonb"), None);
    }
}
