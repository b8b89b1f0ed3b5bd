//! Builds the SQL that clears a column of a retained row (`clearColumns`, `clearWith`), and the SQL
//! that verifies the result.

use mysql_async::Value;

use super::columns::Kind;
use super::quote;

/// The placeholder in a `clearWith` value that expands to a different string in every row.
const RANDOM: &str = "{random}";
/// The number of hex digits that the placeholder expands to.
const RANDOM_LENGTH: usize = 16;

/// A fragment of SQL with its parameters.
pub type Piece = (String, Vec<Value>);

/// A column that a rule clears, with its replacement value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clear {
    pub column: String,
    kind: Kind,
    /// The value to write, or `None` for NULL.
    with: Option<String>,
}

impl Clear {
    /// Clears a column by setting it to NULL.
    #[must_use]
    pub fn null(column: &str, kind: Kind) -> Self {
        Self {
            column: column.to_owned(),
            kind,
            with: None,
        }
    }

    /// Clears a column by writing `replacement`. Returns `None` if the column cannot hold that
    /// value, or if it could not be verified.
    #[must_use]
    pub fn with(column: &str, kind: Kind, with: &str) -> Option<Self> {
        let with = match &kind {
            Kind::Text { .. } => with.to_owned(),
            _ if with.contains(RANDOM) => return None,
            Kind::Time => with.to_owned(),
            Kind::Bytes | Kind::Other | Kind::UuidBytes => return None,
            kind => kind.written(with).into_iter().next()?,
        };
        Some(Self {
            column: column.to_owned(),
            kind,
            with: Some(with),
        })
    }

    /// Returns the length of the expanded replacement, in characters.
    #[must_use]
    pub fn length(&self) -> usize {
        let with = self.with.as_deref().unwrap_or_default();
        let randoms = with.matches(RANDOM).count();
        with.replace(RANDOM, "").chars().count() + randoms * RANDOM_LENGTH
    }

    /// Returns the `column = value` assignment.
    ///
    /// Random parts are derived from the row's key and `salt`, so that replicas that replay the
    /// statement write the same value.
    #[must_use]
    pub fn set(&self, key: &[String], salt: &str) -> Piece {
        let column = quote(&self.column);
        let Some(with) = &self.with else {
            return (format!("{column} = NULL"), Vec::new());
        };
        if !with.contains(RANDOM) {
            let value = self.kind.placeholder();
            return (
                format!("{column} = {value}"),
                vec![self.kind.parameter(with)],
            );
        }
        let random = format!(
            "LEFT(SHA2(CONCAT_WS('/', ?, {}), 256), {RANDOM_LENGTH})",
            key.join(", ")
        );
        let (mut parts, mut parameters) = (Vec::new(), Vec::new());
        for (place, part) in with.split(RANDOM).enumerate() {
            if place > 0 {
                parts.push(random.clone());
                parameters.push(Value::from(salt));
            }
            parts.push("?".to_owned());
            parameters.push(Value::from(part));
        }
        (
            format!("{column} = CONCAT({})", parts.join(", ")),
            parameters,
        )
    }

    /// Returns a condition that holds if the column has not been cleared yet.
    #[must_use]
    pub fn is_left(&self, table: &str) -> Piece {
        let column = format!("{table}.{}", quote(&self.column));
        let text = format!("CONVERT({column} USING utf8mb4)");
        // A comparison with NULL is never true, so NULL always counts as cleared.
        match &self.with {
            None => (format!("{column} IS NOT NULL"), Vec::new()),
            Some(with) if with.contains(RANDOM) => {
                let parts: Vec<String> = with.split(RANDOM).map(literally).collect();
                let pattern = parts.join(&format!("[0-9a-f]{{{RANDOM_LENGTH}}}"));
                let sql = format!("{text} COLLATE utf8mb4_bin NOT REGEXP ?");
                (sql, vec![Value::from(format!("^{pattern}$"))])
            }
            // Compare bytes, regardless of the column's collation. `CHAR(n)` drops trailing spaces.
            Some(with) if self.kind.is_text() => {
                let sql = format!("CAST(RTRIM({text}) AS BINARY) <> CAST(? AS BINARY)");
                (sql, vec![Value::from(with.trim_end_matches(' '))])
            }
            Some(with) => {
                let sql = format!("{column} <> {}", self.kind.placeholder());
                (sql, vec![self.kind.parameter(with)])
            }
        }
    }
}

/// Escapes a string for literal use in a regular expression.
fn literally(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_ascii_punctuation() {
            out.push('\\');
        }
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> Kind {
        Kind::Text {
            charset: "utf8mb4".into(),
            collation: "utf8mb4_bin".into(),
        }
    }

    #[test]
    fn what_is_written_is_known_again() {
        let clear = Clear::with("mail", text(), "gone-{random}@x.example").unwrap();
        let (sql, parameters) = clear.set(&["`id`".into()], "salt");
        assert!(
            sql.starts_with("`mail` = CONCAT(?, LEFT(SHA2(CONCAT_WS('/', ?, `id`), 256), 16), ?)")
        );
        assert_eq!(parameters.len(), 3);
        let (_, pattern) = clear.is_left("t0");
        assert_eq!(pattern, [Value::from(r"^gone\-[0-9a-f]{16}\@x\.example$")]);
        assert_eq!(clear.length(), 31);
        let null = Clear::null("a`b", text());
        assert_eq!(null.is_left("t0").0, "t0.`a``b` IS NOT NULL");
    }

    #[test]
    fn other_types_take_what_they_hold() {
        let number = Kind::Integer { unsigned: true };
        assert!(Clear::with("n", number.clone(), "0").is_some());
        assert!(Clear::with("n", number.clone(), "-1").is_none());
        assert!(Clear::with("n", number, "{random}").is_none());
        assert!(Clear::with("n", Kind::Other, "1").is_none());
    }
}
