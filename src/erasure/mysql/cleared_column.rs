//! Builds the SQL with which the MySQL connector erases a single column of a row that is kept, and
//! the condition that verifies the result. An erasure rule lists such columns in `clearColumns`.
//! They are set to NULL, or to the replacement in the rule's `clearWith`.

use mysql_async::Value;

use super::columns::ColumnType;
use super::quote_identifier;
use crate::embedded_keys::escape_regex;

/// The placeholder in a `clearWith` value that expands to a different string in every row.
const RANDOM_PLACEHOLDER: &str = "{random}";
/// The number of hex digits that the placeholder expands to.
const RANDOM_LENGTH: usize = 16;

/// A fragment of SQL with its parameters.
pub type SqlFragment = (String, Vec<Value>);

/// A column that a rule clears, with its replacement value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClearedColumn {
    pub column: String,
    /// Whether NULL needs the replacement too. It holds no personal data, but records no opt-out.
    pub overwrites_null: bool,
    kind: ColumnType,
    /// The value to write, or `None` for NULL.
    replacement: Option<String>,
}

impl ClearedColumn {
    /// Clears a column by setting it to NULL.
    #[must_use]
    pub fn with_null(column: &str, kind: ColumnType) -> Self {
        Self {
            column: column.to_owned(),
            overwrites_null: false,
            kind,
            replacement: None,
        }
    }

    /// Clears a column by writing `replacement`. Returns `None` if the column cannot hold that
    /// value, or if it could not be verified.
    #[must_use]
    pub fn with_replacement(column: &str, kind: ColumnType, replacement: &str) -> Option<Self> {
        let replacement = match &kind {
            ColumnType::Text { .. } => replacement.to_owned(),
            _ if replacement.contains(RANDOM_PLACEHOLDER) => return None,
            ColumnType::Temporal => replacement.to_owned(),
            // BOOLEAN is an alias of TINYINT(1).
            ColumnType::Integer { .. } if replacement == "true" => "1".to_owned(),
            ColumnType::Integer { .. } if replacement == "false" => "0".to_owned(),
            ColumnType::Bytes | ColumnType::Other | ColumnType::UuidBytes => return None,
            kind => kind.canonical_forms(replacement).into_iter().next()?,
        };
        Some(Self {
            column: column.to_owned(),
            overwrites_null: false,
            kind,
            replacement: Some(replacement),
        })
    }

    /// Returns the length of the expanded replacement, in characters.
    #[must_use]
    pub fn replacement_length(&self) -> usize {
        let replacement = self.replacement.as_deref().unwrap_or_default();
        let placeholder_count = replacement.matches(RANDOM_PLACEHOLDER).count();
        replacement.replace(RANDOM_PLACEHOLDER, "").chars().count()
            + placeholder_count * RANDOM_LENGTH
    }

    /// Returns the `column = value` assignment.
    ///
    /// Random parts are derived from the row's key and `salt`, so that replicas that replay the
    /// statement write the same value.
    #[must_use]
    pub fn assignment(&self, key: &[String], salt: &str) -> SqlFragment {
        let column = quote_identifier(&self.column);
        let Some(replacement) = &self.replacement else {
            return (format!("{column} = NULL"), Vec::new());
        };
        if !replacement.contains(RANDOM_PLACEHOLDER) {
            let value = self.kind.placeholder();
            return (
                format!("{column} = {value}"),
                vec![self.kind.to_parameter(replacement)],
            );
        }
        let random = format!(
            "LEFT(SHA2(CONCAT_WS('/', ?, {}), 256), {RANDOM_LENGTH})",
            key.join(", ")
        );
        let (mut parts, mut parameters) = (Vec::new(), Vec::new());
        for (index, part) in replacement.split(RANDOM_PLACEHOLDER).enumerate() {
            if index > 0 {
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
    pub fn uncleared_condition(&self, alias: &str) -> SqlFragment {
        let column = format!("{alias}.{}", quote_identifier(&self.column));
        let text = format!("CONVERT({column} USING utf8mb4)");
        let (sql, parameters) = match &self.replacement {
            None => (format!("{column} IS NOT NULL"), Vec::new()),
            Some(replacement) if replacement.contains(RANDOM_PLACEHOLDER) => {
                let parts: Vec<String> = replacement
                    .split(RANDOM_PLACEHOLDER)
                    .map(escape_regex)
                    .collect();
                let pattern = parts.join(&format!("[0-9a-f]{{{RANDOM_LENGTH}}}"));
                let sql = format!("{text} COLLATE utf8mb4_bin NOT REGEXP ?");
                (sql, vec![Value::from(format!("^{pattern}$"))])
            }
            // Compare bytes, regardless of the column's collation. `CHAR(n)` drops trailing spaces.
            Some(replacement) if self.kind.is_text() => {
                let sql = format!("CAST(RTRIM({text}) AS BINARY) <> CAST(? AS BINARY)");
                (sql, vec![Value::from(replacement.trim_end_matches(' '))])
            }
            Some(replacement) => {
                let sql = format!("{column} <> {}", self.kind.placeholder());
                (sql, vec![self.kind.to_parameter(replacement)])
            }
        };
        if self.overwrites_null {
            return (format!("({sql}) IS NOT FALSE"), parameters);
        }
        // A comparison with NULL is never true, so NULL counts as cleared.
        (sql, parameters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_type() -> ColumnType {
        ColumnType::Text {
            charset: "utf8mb4".into(),
            collation: "utf8mb4_bin".into(),
        }
    }

    #[test]
    fn random_replacement_matches_its_verification_pattern() {
        let clear = ClearedColumn::with_replacement("mail", text_type(), "gone-{random}@x.example")
            .unwrap();
        let (sql, parameters) = clear.assignment(&["`id`".into()], "salt");
        assert!(
            sql.starts_with("`mail` = CONCAT(?, LEFT(SHA2(CONCAT_WS('/', ?, `id`), 256), 16), ?)")
        );
        assert_eq!(parameters.len(), 3);
        let (_, pattern) = clear.uncleared_condition("t0");
        assert_eq!(pattern, [Value::from(r"^gone\-[0-9a-f]{16}\@x\.example$")]);
        assert_eq!(clear.replacement_length(), 31);
        let null = ClearedColumn::with_null("a`b", text_type());
        assert_eq!(null.uncleared_condition("t0").0, "t0.`a``b` IS NOT NULL");
    }

    #[test]
    fn non_text_columns_accept_only_valid_constants() {
        let number = ColumnType::Integer { unsigned: true };
        assert!(ClearedColumn::with_replacement("n", number.clone(), "0").is_some());
        assert!(ClearedColumn::with_replacement("n", number.clone(), "-1").is_none());
        assert!(ClearedColumn::with_replacement("n", number, "{random}").is_none());
        assert!(ClearedColumn::with_replacement("n", ColumnType::Other, "1").is_none());
    }
}
