//! What stands in a column of a row that is kept, once the person is gone from it.
//!
//! Owns what is written in place of what was there, and how one tells that it is nobody's. Pure.

use postgres_protocol::escape::escape_literal;

use super::statements::quote;

/// Stands for another text in every row.
const RANDOM: &str = "{random}";
/// Its length: digits and letters of a random UUID, enough that no two rows of a large table have the same.
const RANDOM_LENGTH: usize = 16;

/// Types that have an equality, so that a probe can tell what was written there.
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

/// Words that PostgreSQL reads as another time whenever it reads them.
const MOVING: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// The word in a date or a time by which it would be another one at each look, so that nobody could tell it from a person's.
#[must_use]
pub fn moving(with: &str, type_name: &str) -> Option<&'static str> {
    let is_time = type_name == "date" || type_name.starts_with("time");
    let mut words = with.split(|c: char| !c.is_ascii_alphabetic());
    let moving = |word: &str| MOVING.into_iter().find(|m| m.eq_ignore_ascii_case(word));
    words.find_map(moving).filter(|_| is_time)
}

/// A column that is cleared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clear {
    /// Its name.
    pub column: String,
    written: Written,
}

/// What is written there.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Written {
    Null,
    /// A text, maybe with [`RANDOM`] in it.
    Text(String),
    /// Another value, and the type that reads it.
    Value(String, &'static str),
    /// A label of the column's enum type.
    Label(String),
}

impl Clear {
    /// A column that becomes NULL.
    #[must_use]
    pub fn null(column: &str) -> Self {
        Self {
            column: column.to_owned(),
            written: Written::Null,
        }
    }

    /// A column of texts, of at most `longest` characters.
    ///
    /// # Errors
    /// How long the text would be, if it is too long.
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

    /// A column of another type of PostgreSQL's own. None: nobody could tell afterwards what was written there.
    #[must_use]
    pub fn value(column: &str, with: &str, type_name: &str) -> Option<Self> {
        let ty = COMPARABLE.iter().find(|ty| **ty == type_name)?;
        (!with.contains(RANDOM)).then(|| Self {
            column: column.to_owned(),
            written: Written::Value(with.to_owned(), ty),
        })
    }

    /// An enum column that is set to one of its labels.
    #[must_use]
    pub fn label(column: &str, label: &str) -> Self {
        Self {
            column: column.to_owned(),
            written: Written::Label(label.to_owned()),
        }
    }

    /// Whether it writes what the workflow says, rather than NULL.
    #[must_use]
    pub fn replaces(&self) -> bool {
        self.written != Written::Null
    }

    /// What is written, as SQL. Another one in each row, if it is random.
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

    /// The condition that something else is there still, in a row `t`.
    #[must_use]
    pub fn is_left(&self) -> String {
        let column = format!("t.{}", quote(&self.column));
        // By its characters, whatever the column itself takes for equal.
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
                // char(n) has no blanks at its end.
                let there = escape_literal(text_there.trim_end_matches(' '));
                format!("pg_catalog.rtrim({text}, ' ') OPERATOR(pg_catalog.<>) {there}")
            }
        };
        // NULL, which is left alone, is neither the same nor another.
        format!("({other})")
    }
}

/// A regular expression that matches a text and nothing else.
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
