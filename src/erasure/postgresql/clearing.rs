//! Generates the SQL for `clearColumns` and `clearWith`: the value that replaces a column's content
//! in a row that is kept, and the condition that detects a column that has not been cleared.

use postgres_protocol::escape::escape_literal;

use super::statements::quote;

/// The placeholder in `clearWith` that expands to a different random string in each row.
const RANDOM: &str = "{random}";
/// The number of hex digits, taken from a random UUID, that replace the placeholder. Enough to
/// avoid collisions in a large table.
const RANDOM_LENGTH: usize = 16;

/// Types with an equality operator, which a probe needs to recognize the replacement value.
const COMPARABLE: [&str; 18] = [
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
const MOVING: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// Returns the relative time keyword in a replacement for a date or time column. Such a value
/// changes between the erasure and the probe, so the probe could not distinguish it from personal
/// data.
#[must_use]
pub fn moving(with: &str, type_name: &str) -> Option<&'static str> {
    let is_time = type_name == "date" || type_name.starts_with("time");
    let mut words = with.split(|c: char| !c.is_ascii_alphabetic());
    let moving = |word: &str| MOVING.into_iter().find(|m| m.eq_ignore_ascii_case(word));
    words.find_map(moving).filter(|_| is_time)
}

/// A column to clear, and its replacement value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clear {
    pub column: String,
    written: Written,
}

/// The value that is written to a cleared column.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Written {
    Null,
    /// A string, which may contain [`RANDOM_PLACEHOLDER`].
    Text(String),
    /// A literal, and the built-in type that it is cast to.
    Value(String, &'static str),
    /// A label of the column's enum type.
    Label(String),
}

impl Clear {
    /// Sets the column to NULL.
    #[must_use]
    pub fn null(column: &str) -> Self {
        Self {
            column: column.to_owned(),
            written: Written::Null,
        }
    }

    /// Sets a text column to `replacement`. If the expanded text exceeds `max_length` characters,
    /// returns its length as the error.
    pub fn text(column: &str, with: &str, longest: Option<usize>) -> Result<Self, usize> {
        let randoms = with.matches(RANDOM).count();
        let length = with.replace(RANDOM, "").chars().count() + randoms * RANDOM_LENGTH;
        if longest.is_some_and(|longest| length > longest) {
            return Err(length);
        }
        Ok(Self {
            column: column.to_owned(),
            written: Written::Text(with.to_owned()),
        })
    }

    /// Sets a column of another built-in type to a constant. Returns `None` if a probe could not
    /// recognize the value, because the type has no equality operator or the value contains the
    /// random placeholder.
    #[must_use]
    pub fn value(column: &str, with: &str, type_name: &str) -> Option<Self> {
        let ty = COMPARABLE.iter().find(|ty| **ty == type_name)?;
        (!with.contains(RANDOM)).then(|| Self {
            column: column.to_owned(),
            written: Written::Value(with.to_owned(), ty),
        })
    }

    /// Sets an enum column to one of its labels.
    #[must_use]
    pub fn label(column: &str, label: &str) -> Self {
        Self {
            column: column.to_owned(),
            written: Written::Label(label.to_owned()),
        }
    }

    /// Returns whether the column gets a `clearWith` value rather than NULL.
    #[must_use]
    pub fn replaces(&self) -> bool {
        self.written != Written::Null
    }

    /// Returns the SQL expression for the new value. A random value differs in each row.
    #[must_use]
    pub fn new_value(&self) -> String {
        match &self.written {
            Written::Null => "NULL".into(),
            Written::Value(text, ty) => format!("{}::pg_catalog.{ty}", escape_literal(text)),
            // No cast: naming the type would require USAGE on its schema.
            Written::Label(label) => escape_literal(label),
            Written::Text(text) => {
                let random = format!(
                    " || pg_catalog.right(pg_catalog.replace(pg_catalog.gen_random_uuid()::pg_catalog.text, '-', ''), \
                     {RANDOM_LENGTH}) || "
                );
                let parts: Vec<String> = text.split(RANDOM).map(escape_literal).collect();
                format!("({})", parts.join(&random))
            }
        }
    }

    /// Returns the SQL condition that this column of row `t` has not been cleared.
    #[must_use]
    pub fn is_left(&self) -> String {
        let column = format!("t.{}", quote(&self.column));
        // Compare bytewise, regardless of the column's type and collation.
        let text = format!("{column}::pg_catalog.text COLLATE \"pg_catalog\".\"C\"");
        let other = match &self.written {
            Written::Null => return format!("{column} IS NOT NULL"),
            Written::Value(..) => {
                format!("{column} OPERATOR(pg_catalog.<>) {}", self.new_value())
            }
            // Compared as text, because PostgreSQL has no equality operator for a domain over an enum.
            Written::Label(_) => format!("{text} OPERATOR(pg_catalog.<>) {}", self.new_value()),
            Written::Text(text_there) if text_there.contains(RANDOM) => {
                let parts: Vec<String> = text_there.split(RANDOM).map(literally).collect();
                let pattern = parts.join(&format!("[0-9a-f]{{{RANDOM_LENGTH}}}"));
                let pattern = escape_literal(&format!("^{pattern}$"));
                format!("{text} OPERATOR(pg_catalog.!~) {pattern}")
            }
            Written::Text(text_there) => {
                // `char(n)` drops trailing spaces.
                let there = escape_literal(text_there.trim_end_matches(' '));
                format!("pg_catalog.rtrim({text}, ' ') OPERATOR(pg_catalog.<>) {there}")
            }
        };
        // For NULL the comparison is not true, so a NULL counts as cleared and is left alone.
        format!("({other})")
    }
}

/// Escapes a string so that a regular expression matches it literally.
fn literally(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_ascii() && !c.is_ascii_alphanumeric() {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_known_again() {
        let clear = Clear::text("mail", "gone-{random}@x.example", None).unwrap();
        let written = clear.new_value();
        assert!(written.contains("'gone-' || ") && written.contains(" || '@x.example'"));
        let left = clear.is_left();
        assert!(
            left.contains(r"^gone\\-[0-9a-f]{16}\\@x\\.example$"),
            "{left}"
        );
        let clear = Clear::text("name", "it's gone", None).unwrap();
        assert_eq!(clear.new_value(), "('it''s gone')");
        assert_eq!(Clear::null("a\"b").is_left(), "t.\"a\"\"b\" IS NOT NULL");
    }

    #[test]
    fn a_text_must_fit_its_column() {
        assert_eq!(Clear::text("c", "erased-{random}", Some(20)), Err(23));
        assert!(Clear::text("c", "erased-{random}", Some(23)).is_ok());
        assert!(Clear::text("c", "zoë", Some(3)).is_ok());
    }

    #[test]
    fn other_types_are_read_by_themselves() {
        let clear = Clear::value("born", "1900-01-01", "date").unwrap();
        assert_eq!(clear.new_value(), "'1900-01-01'::pg_catalog.date");
        assert!(Clear::value("at", "(0,0)", "point").is_none());
        assert!(Clear::value("id", "{random}", "uuid").is_none());
    }

    #[test]
    fn a_time_that_moves_is_known() {
        assert_eq!(moving(" Now() ", "timestamptz"), Some("now"));
        assert_eq!(moving("tomorrow 12:00", "timestamp"), Some("tomorrow"));
        assert_eq!(moving("YESTERDAY", "date"), Some("yesterday"));
        assert_eq!(moving("now", "timetz"), Some("now"));
        assert_eq!(moving("1970-01-01 00:00 UTC", "timestamptz"), None);
        assert_eq!(moving("epoch", "date"), None);
        assert_eq!(moving("\"now\"", "jsonb"), None);
    }
}
