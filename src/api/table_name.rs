//! Parses and formats the table and column names in the erasure rules of a `RightsWorkflow`, which
//! processes privacy requests.
//!
//! A dot separates the schema from the table. A name that contains a dot or a double quote is
//! double-quoted, as in SQL: `shop."eu.orders"`. Everything else is literal and case-sensitive.

use crate::schema_pattern::SchemaPattern;

/// Regex for a table name with an optional schema. It allows all characters except control
/// characters and the replacement character U+FFFD.
pub const TABLE: &str = concat!(
    r#"^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([ !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")"#,
    r#"([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([ !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$"#
);
/// Regex for a column name, which is never quoted.
pub const COLUMN: &str = r"^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$";
/// Regex for a `withhold` entry: `*`, or at least two names separated by dots and quoted like table
/// names.
pub const FIELD_PATH: &str = concat!(
    r#"^([*]|([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+")"#,
    r#"([.]([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+"))+)$"#
);

/// Splits a [`FIELD_PATH`] into its unquoted names.
#[must_use]
pub fn split_path(path: &str) -> Vec<String> {
    let (first, mut rest) = split_identifier(path);
    let mut names = vec![first];
    while let Some((name, after)) = rest.strip_prefix('.').map(split_identifier) {
        names.push(name);
        rest = after;
    }
    names
}

/// Splits a name into (schema, table). The schema is `None` for an unqualified name. For
/// `SCHEMA.TABLE.COLUMN`, the second value is `TABLE.COLUMN`, so that a column is never mistaken
/// for its table.
#[must_use]
pub fn split(name: &str) -> (Option<String>, String) {
    let (first, rest) = split_identifier(name);
    match rest.strip_prefix('.') {
        Some(table) => match split_identifier(table) {
            (name, "") => (Some(first), name),
            _ => (Some(first), table.to_owned()),
        },
        None => (None, first),
    }
}

/// Like [`split`], but uses `default` as the schema of an unqualified name.
#[must_use]
pub fn split_or(default: &str, name: &str) -> (String, String) {
    let (schema, table) = split(name);
    (schema.unwrap_or_else(|| default.to_owned()), table)
}

/// Returns whether two table names or patterns can refer to the same table. If `default` is empty, an
/// unqualified name may be in any schema.
#[must_use]
pub fn may_overlap(default: &str, a: &str, b: &str) -> bool {
    let patterns = (SchemaPattern::split(a), SchemaPattern::split(b));
    let (a, b) = (split_or(default, a), split_or(default, b));
    a.1 == b.1
        && match patterns {
            _ if a.0.is_empty() || b.0.is_empty() => true,
            (Some((first, _)), Some((second, _))) => first.overlaps(second),
            (Some((pattern, _)), None) => pattern.matches(&b.0),
            (None, Some((pattern, _))) => pattern.matches(&a.0),
            (None, None) => a.0 == b.0,
        }
}

/// Formats a table name as written in a rule, omitting the schema if it is `default`. This is the
/// inverse of [`split_or`].
#[must_use]
pub fn join(default: &str, schema: &str, table: &str) -> String {
    let quote = |name: &str| match name.contains(['.', '"']) {
        true => format!("\"{}\"", name.replace('"', "\"\"")),
        false => name.to_owned(),
    };
    match schema == default {
        true => quote(table),
        false => format!("{}.{}", quote(schema), quote(table)),
    }
}

/// Returns the leading identifier of `text`, unquoted, and the remaining text.
fn split_identifier(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find('.').unwrap_or(text.len());
        let (name, rest) = text.split_at(end);
        return (name.to_owned(), rest);
    };
    let mut name = String::new();
    let mut rest = quoted;
    while let Some((before, after)) = rest.split_once('"') {
        name.push_str(before);
        rest = after;
        match rest.strip_prefix('"') {
            Some(after_escape) => {
                name.push('"');
                rest = after_escape;
            }
            None => return (name, rest),
        }
    }
    // The closing quote is missing. The CRD schema rejects such names.
    (text.to_owned(), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_at_unquoted_dot() {
        for (name, schema, table) in [
            ("orders", None, "orders"),
            ("shop.Order-Items", Some("shop"), "Order-Items"),
            ("Kunden Aufträge", None, "Kunden Aufträge"),
            (r#"shop."eu.orders""#, Some("shop"), "eu.orders"),
            (r#""a.b"."c""d""#, Some("a.b"), r#"c"d"#),
            (r#""plain""#, None, "plain"),
        ] {
            let schema = schema.map(str::to_owned);
            assert_eq!(split(name), (schema, table.to_owned()), "{name}");
        }
        let column = split("shop.ticket.purchase_id");
        assert_eq!(column, (Some("shop".into()), "ticket.purchase_id".into()));
        assert_eq!(split_or("public", "a"), ("public".into(), "a".into()));
        assert_eq!(split("\"a").1, "\"a");
    }
}
