//! Removes literals and comments from SQL text, because both can contain personal data.
//!
//! `pg_stat_statements` replaces most constants with parameters such as `$1`, but it keeps comments
//! and sometimes constants. This module follows PostgreSQL's lexical rules and does not parse the
//! statement.

/// Replaces a literal, and marks truncation.
const LEFT_OUT: char = '…';

/// Returns the statement on one line, without comments and literals, truncated after `max_chars`
/// characters.
#[must_use]
pub fn shown(text: &str, most: usize) -> String {
    let text = without_values(text);
    match text.char_indices().nth(most) {
        Some((end, _)) => {
            let kept = text.get(..end).unwrap_or_default();
            format!("{}{LEFT_OUT}", kept.trim_end())
        }
        None => text,
    }
}

fn without_values(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let in_name = out.ends_with(is_of_name);
        let after = rest.get(c.len_utf8()..).unwrap_or_default();
        rest = if c.is_whitespace() {
            space(&mut out);
            after
        } else if let Some(comment) = rest.strip_prefix("--") {
            space(&mut out);
            comment.split_once('\n').map_or("", |(_, after)| after)
        } else if let Some(comment) = rest.strip_prefix("/*") {
            space(&mut out);
            after_comment(comment)
        } else if c == '\'' {
            let escapes = has_escapes(&out);
            out.push(LEFT_OUT);
            after_quotes(after, c, escapes)
        } else if c == '"' {
            let after = after_quotes(after, c, false);
            out.push_str(rest.strip_suffix(after).unwrap_or_default());
            after
        } else if let Some(after) = after_dollars(rest).filter(|_| !in_name) {
            out.push(LEFT_OUT);
            after
        } else if c.is_ascii_digit() && !in_name {
            out.push(LEFT_OUT);
            rest.trim_start_matches(|c: char| is_of_name(c) || c == '.')
        } else {
            out.push(c);
            after
        };
    }
    out.trim_end().to_owned()
}

/// Returns whether `c` can continue an identifier or a parameter number.
fn is_of_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '$'
}

fn space(out: &mut String) {
    if !out.is_empty() && !out.ends_with(' ') {
        out.push(' ');
    }
}

/// Returns whether a string literal that follows `before` is an escape string (`E'…'`).
fn has_escapes(before: &str) -> bool {
    let before = before.strip_suffix(['e', 'E']);
    before.is_some_and(|before| !before.ends_with(is_of_name))
}

/// Returns the text after the closing quote, or an empty string if there is none. A doubled quote
/// does not close the token.
fn after_quotes(text: &str, quote: char, escapes: bool) -> &str {
    let mut chars = text.char_indices().peekable();
    while let Some((_, c)) = chars.next() {
        if c == '\\' && escapes {
            chars.next();
        } else if c == quote {
            match chars.peek() {
                Some((_, next)) if *next == quote => chars.next(),
                Some((at, _)) => return text.get(*at..).unwrap_or_default(),
                None => return "",
            };
        }
    }
    ""
}

/// Returns the text after a block comment, which can contain nested comments.
fn after_comment(text: &str) -> &str {
    let (mut open, mut rest) = (1_u32, text);
    while open > 0 {
        let Some(at) = rest.find(['*', '/']) else {
            return "";
        };
        rest = rest.get(at..).unwrap_or_default();
        if let Some(after) = rest.strip_prefix("*/") {
            (open, rest) = (open - 1, after);
        } else if let Some(after) = rest.strip_prefix("/*") {
            (open, rest) = (open + 1, after);
        } else {
            rest = rest.get(1..).unwrap_or_default();
        }
    }
    rest
}

/// Returns the text after a dollar-quoted string (`$tag$…$tag$`), or `None` if `text` does not
/// start with one.
fn after_dollars(text: &str) -> Option<&str> {
    let (tag, inside) = text.strip_prefix('$')?.split_once('$')?;
    let named = tag.chars().all(|c| is_of_name(c) && c != '$');
    if !named || tag.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let end = format!("${tag}$");
    Some(inside.split_once(&end).map_or("", |(_, after)| after))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn names_and_parameters_stay_and_nothing_else_of_a_person() {
        for (text, is) in [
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
            assert_eq!(shown(text, 100), is);
        }
        assert_eq!(shown("SELECT über, alles", 11), "SELECT über…");
        assert_eq!(shown("SELECT über", 11), "SELECT über");
    }

    proptest! {
        #[test]
        fn no_constant_is_shown_whatever_is_in_it(value in ".*", cut in 0..200_usize) {
            let quoted = format!("'{}'", value.replace('\'', "''"));
            let escaped = format!("E'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"));
            let text = format!("SELECT {quoted}, {escaped} FROM loan");
            prop_assert_eq!(shown(&text, 100), "SELECT …, E… FROM loan");
            // The query can truncate a statement at any character.
            let part: String = text.chars().take(cut).collect();
            let whole = "SELECT …, E… FROM loan";
            prop_assert!(whole.starts_with(shown(&part, 100).trim_end_matches('…')));
        }
    }
}
