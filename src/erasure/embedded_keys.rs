//! Builds the SQL expressions for a key inside a column's value: a rule's `jsonPath` and `keyPattern`. Performs no I/O.

use postgres_protocol::escape::escape_literal;

use domicile_api::rights_targets::TableErasure;
use domicile_shared::target_error::{FailureReason, TargetError};

/// NUL and unpaired surrogates. They are valid JSON, but one in anybody's row would make PostgreSQL fail the statement.
const UNREADABLE_ESCAPES: &str =
    r"\\u0000|\\ud[89ab][0-9a-f]{2}(?!\\ud[c-f])|(?<![^\\]\\ud[89ab]..)\\ud[c-f][0-9a-f]{2}";

pub const PLACEHOLDER: &str = "{key}";
/// The only wildcard. With `{key}-*`, the rows of `ann-marie` would count as those of `ann`.
pub const ANY_PATH: &str = "/*";

/// Returns whether a pattern would take the rows of the key `ann/a` for those of `ann`.
pub fn needs_key_without_slash(pattern: &str) -> bool {
    pattern
        .strip_suffix(ANY_PATH)
        .is_some_and(|rest| rest.ends_with(PLACEHOLDER))
}

pub fn check_pattern(rule: &TableErasure, key_may_be_text: bool) -> Result<(), TargetError> {
    if key_may_be_text
        && rule
            .key_pattern
            .as_deref()
            .is_some_and(needs_key_without_slash)
    {
        return Err(TargetError::new(
            FailureReason::Refused,
            format!(
                "a text key can contain a slash, so the keyPattern for {} could match rows of other data subjects: \
                 set parentKey to a column of a numeric or UUID type, or replace /* with the exact text after the key",
                rule.table
            ),
        ));
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmbeddedKey {
    json_path: Option<String>,
    pattern: Option<String>,
}

impl EmbeddedKey {
    pub fn of(rule: &TableErasure) -> Option<Self> {
        rule.has_embedded_key().then(|| Self {
            json_path: rule.json_path.clone(),
            pattern: rule.key_pattern.clone(),
        })
    }

    /// Returns the text before and after the key, and whether a path may follow.
    fn split_pattern(&self) -> Option<(&str, &str, bool)> {
        let (prefix, rest) = self.pattern.as_ref()?.split_once(PLACEHOLDER)?;
        let suffix = rest.strip_suffix(ANY_PATH);
        Some((prefix, suffix.unwrap_or(rest), suffix.is_some()))
    }

    /// Returns an expression that can be indexed, unless the column's type cannot hold the key.
    pub fn postgresql_sql(&self, column: &str, type_name: &str) -> Option<String> {
        let text = match &self.json_path {
            Some(path) => postgresql_field_sql(column, type_name, path)?,
            None => matches!(type_name, "text" | "varchar").then(|| column.to_owned())?,
        };
        let Some((prefix, suffix, has_path)) = self.split_pattern() else {
            return Some(text);
        };
        let (key, end) = if has_path {
            ("[^/]+", "(?:/|$)")
        } else {
            (".+", "$")
        };
        let regex = format!(
            "^{}({key}){}{end}",
            escape_regex(prefix),
            escape_regex(suffix)
        );
        // Unlike a column's collation, the default one never ignores case.
        Some(format!(
            "pg_catalog.substring({text}::pg_catalog.text COLLATE pg_catalog.default, {})",
            escape_literal(&regex)
        ))
    }

    /// Returns a binary expression, so that no collation widens a comparison.
    pub fn mysql_sql(&self, column: &str) -> String {
        let text = match &self.json_path {
            Some(path) => mysql_field_sql(column, path),
            None => format!("CAST(CONVERT({column} USING utf8mb4) AS BINARY)"),
        };
        let Some((prefix, suffix, has_path)) = self.split_pattern() else {
            return text;
        };
        let (before, after) = (prefix.len(), suffix.len());
        let mut rest = format!("SUBSTRING({text}, {before} + 1)");
        if has_path {
            rest = format!("SUBSTRING_INDEX({rest}, X'2f', 1)");
        }
        format!(
            "IF(LEFT({text}, {before}) = X'{}' AND RIGHT({rest}, {after}) = X'{}' AND LENGTH({rest}) > {after}, \
             LEFT({rest}, LENGTH({rest}) - {after}), NULL)",
            hex::encode(prefix),
            hex::encode(suffix)
        )
    }
}

/// Makes a text match only itself in a regular expression.
pub fn escape_regex(text: &str) -> String {
    text.chars()
        .flat_map(|c| {
            c.is_ascii_punctuation()
                .then_some('\\')
                .into_iter()
                .chain([c])
        })
        .collect()
}

fn postgresql_field_sql(column: &str, type_name: &str, path: &str) -> Option<String> {
    let readable = format!(
        "pg_catalog.regexp_replace({column}::pg_catalog.text, {}, {}, 'gi')::pg_catalog.json",
        escape_literal(UNREADABLE_ESCAPES),
        escape_literal(r"\\u0001")
    );
    let document = match type_name {
        "jsonb" => column.to_owned(),
        "json" => readable,
        "text" | "varchar" => format!(
            "CASE WHEN {column} OPERATOR(pg_catalog.~) '^[[:space:]]*[{{]' THEN {readable} END"
        ),
        _ => return None,
    };
    Some(format!(
        "({document} OPERATOR(pg_catalog.#>>) {})",
        escape_literal(&format!("{{\"{}\"}}", path.replace('.', "\",\"")))
    ))
}

fn mysql_field_sql(column: &str, path: &str) -> String {
    let (document, path) = (
        format!("CONVERT({column} USING utf8mb4)"),
        hex::encode(format!("$.\"{}\"", path.replace('.', "\".\""))),
    );
    // JSON's null would otherwise match a user with that name.
    let field =
        format!("JSON_EXTRACT(IF(JSON_VALID({document}), {document}, NULL), _utf8mb4 X'{path}')");
    format!("IF(JSON_TYPE({field}) = 'NULL', NULL, CAST(JSON_UNQUOTE({field}) AS BINARY))")
}
