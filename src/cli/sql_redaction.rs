//! Removes literals and comments from the SQL text that `kubectl domicile slow` prints, because
//! both can contain personal data.
//!
//! `pg_stat_statements` replaces most constants with parameters such as `$1`, but it keeps comments
//! and sometimes constants. This module follows PostgreSQL's lexical rules and does not parse the
//! statement.

/// Replaces a literal, and marks truncation.
const ELLIPSIS: char = '…';

/// Returns the statement on one line, without comments and literals, truncated after `max_chars`
/// characters.
#[must_use]
pub fn redact_statement(text: &str, max_chars: usize) -> String {
    let text = strip_literals_and_comments(text);
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => {
            let prefix = text.get(..end).unwrap_or_default();
            format!("{}{ELLIPSIS}", prefix.trim_end())
        }
        None => text,
    }
}

fn strip_literals_and_comments(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let in_identifier = out.ends_with(is_identifier_char);
        let after = rest.get(c.len_utf8()..).unwrap_or_default();
        rest = if c.is_whitespace() {
            push_space(&mut out);
            after
        } else if let Some(comment) = rest.strip_prefix("--") {
            push_space(&mut out);
            comment.split_once('\n').map_or("", |(_, after)| after)
        } else if let Some(comment) = rest.strip_prefix("/*") {
            push_space(&mut out);
            skip_block_comment(comment)
        } else if c == '\'' {
            let escapes = is_escape_string(&out);
            out.push(ELLIPSIS);
            skip_quoted(after, c, escapes)
        } else if c == '"' {
            let after = skip_quoted(after, c, false);
            out.push_str(rest.strip_suffix(after).unwrap_or_default());
            after
        } else if let Some(after) = skip_dollar_quoted(rest).filter(|_| !in_identifier) {
            out.push(ELLIPSIS);
            after
        } else if c.is_ascii_digit() && !in_identifier {
            out.push(ELLIPSIS);
            rest.trim_start_matches(|c: char| is_identifier_char(c) || c == '.')
        } else {
            out.push(c);
            after
        };
    }
    out.trim_end().to_owned()
}

/// Returns whether `c` can continue an identifier or a parameter number.
fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '$'
}

fn push_space(out: &mut String) {
    if !out.is_empty() && !out.ends_with(' ') {
        out.push(' ');
    }
}

/// Returns whether a string literal that follows `before` is an escape string (`E'…'`).
fn is_escape_string(before: &str) -> bool {
    let before = before.strip_suffix(['e', 'E']);
    before.is_some_and(|before| !before.ends_with(is_identifier_char))
}

/// Returns the text after the closing quote, or an empty string if there is none. A doubled quote
/// does not close the token. `escapes` is whether a backslash escapes the next character.
fn skip_quoted(text: &str, quote: char, escapes: bool) -> &str {
    let mut chars = text.char_indices().peekable();
    while let Some((_, c)) = chars.next() {
        if c == '\\' && escapes {
            chars.next();
        } else if c == quote {
            match chars.peek() {
                Some((_, next)) if *next == quote => chars.next(),
                Some((index, _)) => return text.get(*index..).unwrap_or_default(),
                None => return "",
            };
        }
    }
    ""
}

/// Returns the text after a block comment, which can contain nested comments.
fn skip_block_comment(text: &str) -> &str {
    let (mut depth, mut rest) = (1_u32, text);
    while depth > 0 {
        let Some(index) = rest.find(['*', '/']) else {
            return "";
        };
        rest = rest.get(index..).unwrap_or_default();
        if let Some(after) = rest.strip_prefix("*/") {
            (depth, rest) = (depth - 1, after);
        } else if let Some(after) = rest.strip_prefix("/*") {
            (depth, rest) = (depth + 1, after);
        } else {
            rest = rest.get(1..).unwrap_or_default();
        }
    }
    rest
}

/// Returns the text after a dollar-quoted string (`$tag$…$tag$`), or `None` if `text` does not
/// start with one.
fn skip_dollar_quoted(text: &str) -> Option<&str> {
    let (tag, inside) = text.strip_prefix('$')?.split_once('$')?;
    let is_valid_tag = tag.chars().all(|c| is_identifier_char(c) && c != '$');
    if !is_valid_tag || tag.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let closing_tag = format!("${tag}$");
    Some(
        inside
            .split_once(&closing_tag)
            .map_or("", |(_, after)| after),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn keeps_identifiers_and_parameters_only() {
        for (text, expected) in [
            (
                "SELECT a1, \"b '2\"\n  FROM t_3 WHERE id = $12 /* jo /* 4 */ jo */ AND x",
                "SELECT a1, \"b '2\" FROM t_3 WHERE id = $12 AND x",
            ),
            ("SELECT 'jo''s', E'jo\\'s' -- jo\n, e", "SELECT …, E… , e"),
            (
                "SELECT $$jo$$, $a$ jo $$ $a$ || name$x$",
                "SELECT …, … || name$x$",
            ),
            (
                "WHERE id=4711 AND x IN (1.5e3,-2)",
                "WHERE id=… AND x IN (…,-…)",
            ),
            ("SELECT 'it was cut he", "SELECT …"),
            ("SELECT /* it was cut he", "SELECT"),
            ("-- jo", ""),
        ] {
            assert_eq!(redact_statement(text, 100), expected);
        }
        assert_eq!(redact_statement("SELECT über, alles", 11), "SELECT über…");
        assert_eq!(redact_statement("SELECT über", 11), "SELECT über");
    }

    proptest! {
        #[test]
        fn never_leaks_string_literal(value in ".*", cut in 0..200_usize) {
            let quoted = format!("'{}'", value.replace('\'', "''"));
            let escaped = format!("E'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"));
            let text = format!("SELECT {quoted}, {escaped} FROM loan");
            prop_assert_eq!(redact_statement(&text, 100), "SELECT …, E… FROM loan");
            // The query can truncate a statement at any character.
            let part: String = text.chars().take(cut).collect();
            let whole = "SELECT …, E… FROM loan";
            prop_assert!(whole.starts_with(redact_statement(&part, 100).trim_end_matches('…')));
        }
    }
}
