//! Names of tables and columns, as rules of a RightsWorkflow have them.
//!
//! Owns how a table's name is told from its schema's: by a dot. A name with a dot or a double quote in it stands in double quotes, as in
//! SQL: `shop."eu.orders"`. Everything else is taken literally, upper and lower case included. Pure.

/// The form of a table's name. Every sign is allowed but those that nobody sees, and the one that stands for what couldn't be read
/// (U+FFFD).
pub const TABLE: &str = concat!(
    r#"^([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([ !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+")"#,
    r#"([.]([ !#-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+|"([ !#-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]|"")+"))?$"#
);
/// The form of a column's name, which is never in quotes.
pub const COLUMN: &str = r"^[ -~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$";
/// The form of a `withhold` entry: `*`, or at least two names separated by dots and quoted like table names.
pub const FIELD_PATH: &str = concat!(
    r#"^([*]|([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+")"#,
    r#"([.]([^."\x{FFFD}]+|"([^"\x{FFFD}]|"")+"))+)$"#
);

/// Splits a [`FIELD_PATH`] into its unquoted names.
#[must_use]
pub fn split_path(path: &str) -> Vec<String> {
    let (first, mut rest) = part(path);
    let mut names = vec![first];
    while let Some((name, after)) = rest.strip_prefix('.').map(part) {
        names.push(name);
        rest = after;
    }
    names
}

/// The schema, if there is one, and the table's own name. A column's (SCHEMA.TABLE.COLUMN) is taken for no table's: all behind the schema stays
/// together.
#[must_use]
pub fn split(name: &str) -> (Option<String>, String) {
    let (first, rest) = part(name);
    match rest.strip_prefix('.') {
        Some(table) => match part(table) {
            (name, "") => (Some(first), name),
            _ => (Some(first), table.to_owned()),
        },
        None => (None, first),
    }
}

/// As [`split`], where a name without a schema is of `default`.
#[must_use]
pub fn split_or(default: &str, name: &str) -> (String, String) {
    let (schema, table) = split(name);
    (schema.unwrap_or_else(|| default.to_owned()), table)
}

/// The inverse of [`split_or`]: a table's name as a rule writes it, without the schema if that is `default`.
#[must_use]
pub fn join(default: &str, schema: &str, table: &str) -> String {
    let quoted = |name: &str| match name.contains(['.', '"']) {
        true => format!("\"{}\"", name.replace('"', "\"\"")),
        false => name.to_owned(),
    };
    match schema == default {
        true => quoted(table),
        false => format!("{}.{}", quoted(schema), quoted(table)),
    }
}

/// The name at the beginning, and what comes after it.
fn part(text: &str) -> (String, &str) {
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
            Some(more) => {
                name.push('"');
                rest = more;
            }
            None => return (name, rest),
        }
    }
    // No quote ends it, which the API refuses.
    (text.to_owned(), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dot_divides_unless_it_is_in_quotes() {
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
