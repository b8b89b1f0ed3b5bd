//! Explains why a request body is not valid JSON, by recognizing mistakes that editors, shells,
//! forms and users commonly make.
//!
//! The syntax diagnosis runs only after the parser has rejected a body. It scans the body for the
//! first construct that is invalid in JSON. Messages give a line and a column, but never quote the
//! body.

/// A description of a mistake, and its remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cause {
    what: &'static str,
    remedy: &'static str,
}

const fn cause(what: &'static str, remedy: &'static str) -> Cause {
    Cause { what, remedy }
}

const SAVE: &str = "encode it as UTF-8 and send it again";
const ONE: &str = "send a single JSON object";

const EMPTY: Cause = cause("the request body is empty", ONE);
const COMPRESSED: Cause = cause(
    "the request body is compressed or is a binary file",
    "send uncompressed JSON",
);
const WIDE: Cause = cause("the request body is encoded as UTF-16 or UTF-32", SAVE);
const BROKEN_OFF: Cause = cause(
    "the request body ends in the middle of a UTF-8 character",
    "send the complete body",
);
const ENCODING: Cause = cause(
    "the request body is not valid UTF-8 and may use another encoding, such as Windows-1252",
    SAVE,
);
const MARKUP: Cause = cause("the request body is XML or HTML, not JSON", ONE);
const FORM: Cause = cause("the request body is form data, not JSON", ONE);
const YAML: Cause = cause("the request body is YAML or plain text, not JSON", ONE);
const FENCE: Cause = cause(
    "the request body is a Markdown code block",
    "send only the JSON between the ``` markers",
);
const COMMA_AT_END: Cause = cause("the JSON has a trailing comma before } or ]", "remove it");
const COMMA_TOO_MANY: Cause = cause("the JSON has an extra comma", "remove it");
const SINGLE_QUOTES: Cause = cause(
    "the JSON uses single quotes",
    "enclose keys and strings in double quotes",
);
const CURLY_QUOTES: Cause = cause(
    "the JSON uses typographic (curly) quotes",
    "enclose keys and strings in straight double quotes",
);
const COMMENT: Cause = cause(
    "the request body contains a comment, which JSON does not allow",
    "remove it",
);
const NO_NUMBER: Cause = cause(
    "the JSON contains an invalid number",
    "if it is an identifier, enclose it in double quotes",
);
const NO_VALUE: Cause = cause(
    "the request body contains NaN, Infinity, undefined or a similar value, which JSON does not allow",
    "omit the field",
);
const CAPITAL: Cause = cause(
    "the JSON contains a Python-style True, False or None",
    "use true, false or null",
);
const NO_QUOTES: Cause = cause(
    "the JSON contains an unquoted key or string",
    "enclose it in double quotes; if your shell strips the quotes, send the body from a file",
);
const INVISIBLE: Cause = cause(
    "the JSON contains an invisible character, such as a non-breaking space",
    "replace it with a regular space",
);
const LINE_BREAK: Cause = cause(
    "a JSON string contains an unescaped line break or tab",
    "escape the character, or add the missing closing quote",
);
const BACKSLASH: Cause = cause(
    "a JSON string contains an unescaped backslash",
    "escape it with a second backslash",
);
const MORE: Cause = cause(
    "the request body has extra data after the JSON object",
    "send a single JSON object, or use /v1/requests/bulk to submit several requests",
);
const SEPARATOR: Cause = cause(
    "the JSON is missing a comma or a colon",
    "separate fields with commas, and put a colon after each key",
);
const UNFINISHED: Cause = cause("the JSON ends unexpectedly", "send the complete body");
const OTHER: Cause = cause("the request body is not valid JSON", ONE);

/// Formats the error message, with the line and column of the byte `offset`.
fn words(cause: Cause, text: &str, at: usize) -> String {
    let before = text.get(..at).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!(
        "{} (line {line}, column {column}): {}",
        cause.what, cause.remedy
    )
}

/// Decodes the body as UTF-8 and strips a byte order mark (BOM). If the body is empty or not UTF-8,
/// returns a message with the likely cause and the remedy.
pub fn text_of(body: &[u8]) -> Result<&str, String> {
    let plain = |cause: Cause| format!("{}: {}", cause.what, cause.remedy);
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    if body.trim_ascii().is_empty() {
        return Err(plain(EMPTY));
    }
    // Magic numbers of gzip, zstd and ZIP (which includes office documents).
    let packed: [&[u8]; 3] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"PK\x03\x04"];
    if packed.iter().any(|begin| body.starts_with(begin)) {
        return Err(plain(COMPRESSED));
    }
    let marked = body.starts_with(b"\xff\xfe") || body.starts_with(b"\xfe\xff");
    // Even without a BOM, the leading ASCII characters of UTF-16 or UTF-32 JSON contain NUL bytes.
    if marked || body.iter().take(4).any(|byte| *byte == 0) {
        return Err(plain(WIDE));
    }
    std::str::from_utf8(body).map_err(|e| {
        let good = body.get(..e.valid_up_to()).unwrap_or_default();
        let good = std::str::from_utf8(good).unwrap_or_default();
        let cause = match e.error_len() {
            Some(_) => ENCODING,
            None => BROKEN_OFF,
        };
        words(cause, good, good.len())
    })
}

/// Returns the error message for `text`, which the JSON parser rejected at `line` and `column`
/// (counted in bytes).
#[must_use]
pub fn why(text: &str, line: usize, column: usize, ends_early: bool) -> String {
    let begins: usize = text
        .split_inclusive('\n')
        .take(line.saturating_sub(1))
        .map(str::len)
        .sum();
    let mut stopped = (begins + column.saturating_sub(1)).min(text.len());
    while !text.is_char_boundary(stopped) {
        stopped -= 1;
    }
    if let Some(cause) = of_another_kind(text) {
        return words(cause, text, 0);
    }
    match first_oddity(text) {
        // A mistake after the parser's position is not the one that stopped the parser.
        Some((at, cause)) if at <= stopped => words(cause, text, at),
        _ if ends_early => words(UNFINISHED, text, text.len()),
        _ => words(OTHER, text, stopped),
    }
}

/// Detects a body that is in a different format altogether, such as form data, markup or YAML.
fn of_another_kind(text: &str) -> Option<Cause> {
    let text = text.trim_start();
    if text.starts_with('<') {
        return Some(MARKUP);
    }
    if text.starts_with("```") {
        return Some(FENCE);
    }
    if text.starts_with("--") && text.contains("Content-Disposition") {
        return Some(FORM);
    }
    if text.starts_with("---") {
        return Some(YAML);
    }
    let named = |c: char| c.is_ascii_alphanumeric() || "_-.%+[]".contains(c);
    let name = text.len() - text.trim_start_matches(named).len();
    let letter = text.starts_with(|c: char| c.is_ascii_alphabetic());
    match text.get(name..)?.chars().next()? {
        '=' if letter => Some(FORM),
        ':' if letter => Some(YAML),
        _ => None,
    }
}

/// The kind of the previous token, which determines what may follow.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Before {
    /// The start of the input, `{`, `[` or `:`.
    Opening,
    /// A comma at this byte offset.
    Comma(usize),
    /// A string, number, literal, `}` or `]`.
    Value,
}

/// Returns the byte offset and the diagnosis of the first construct that is invalid in JSON.
fn first_oddity(text: &str) -> Option<(usize, Cause)> {
    let (mut at, mut depth, mut before) = (0, 0usize, Before::Opening);
    while let Some(c) = text.get(at..)?.chars().next() {
        let mut end = at + c.len_utf8();
        match c {
            ' ' | '\t' | '\r' | '\n' => {}
            ',' => match before {
                Before::Value if depth > 0 => before = Before::Comma(at),
                Before::Value => return Some((at, MORE)),
                _ => return Some((at, COMMA_TOO_MANY)),
            },
            ':' => before = Before::Opening,
            '}' | ']' => {
                if let Before::Comma(at) = before {
                    return Some((at, COMMA_AT_END));
                }
                (depth, before) = (depth.saturating_sub(1), Before::Value);
            }
            _ => {
                end = match token(text, at, c) {
                    Ok(end) => end,
                    Err(odd) => return Some(odd),
                };
                if before == Before::Value {
                    return Some((at, if depth == 0 { MORE } else { SEPARATOR }));
                }
                let opens = matches!(c, '{' | '[');
                depth += usize::from(opens);
                before = if opens {
                    Before::Opening
                } else {
                    Before::Value
                };
            }
        }
        at = end;
    }
    None
}

/// Scans the token that starts with `c` at `offset`, and returns the offset of its end.
fn token(text: &str, at: usize, c: char) -> Result<usize, (usize, Cause)> {
    let odd = |cause| Err((at, cause));
    match c {
        '{' | '[' => Ok(at + 1),
        '"' => quoted(text, at + 1),
        '\'' | '`' => odd(SINGLE_QUOTES),
        '“' | '”' | '„' | '‟' | '‘' | '’' | '‚' | '«' | '»' | '″' | '＂' => {
            odd(CURLY_QUOTES)
        }
        '/' | '#' => odd(COMMENT),
        '0'..='9' | '-' | '+' | '.' | 'A'..='Z' | 'a'..='z' | '_' | '$' => {
            let rest = text.get(at..).unwrap_or_default();
            let more = |c: char| c.is_alphanumeric() || "+-._$".contains(c);
            let word = rest.split(|c| !more(c)).next().unwrap_or_default();
            let number = c.is_ascii_digit() || "+-.".contains(c);
            match word {
                "true" | "false" | "null" => Ok(at + word.len()),
                "NaN" | "Infinity" | "-Infinity" | "+Infinity" | "undefined" | "nan" => {
                    odd(NO_VALUE)
                }
                "True" | "False" | "None" | "TRUE" | "FALSE" | "NULL" => odd(CAPITAL),
                _ if !number => odd(NO_QUOTES),
                _ if serde_json::from_str::<serde_json::Number>(word).is_err() => odd(NO_NUMBER),
                _ => Ok(at + word.len()),
            }
        }
        _ if c.is_whitespace() || ('\u{200b}'..='\u{200f}').contains(&c) || c == '\u{feff}' => {
            odd(INVISIBLE)
        }
        _ => odd(OTHER),
    }
}

/// Scans a string whose contents begin at `start`, and returns the offset after its closing quote.
fn quoted(text: &str, from: usize) -> Result<usize, (usize, Cause)> {
    let rest = text.get(from..).unwrap_or_default();
    let mut escaped = false;
    for (n, c) in rest.char_indices() {
        let at = from + n;
        match c {
            _ if c < ' ' => return Err((at, LINE_BREAK)),
            _ if escaped && !"\"\\/bfnrtu".contains(c) => return Err((at - 1, BACKSLASH)),
            '"' if !escaped => return Ok(at + 1),
            _ => escaped = c == '\\' && !escaped,
        }
    }
    Err((text.len(), UNFINISHED))
}

#[cfg(test)]
mod tests;
