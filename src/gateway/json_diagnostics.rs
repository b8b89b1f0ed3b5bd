//! Explains to a client of the gateway's API why its HTTP request body is not valid JSON, by
//! recognizing mistakes that editors, shells, forms and users commonly make.
//!
//! The syntax diagnosis runs only after the parser has rejected a body. It scans the body for the
//! first construct that is invalid in JSON. Messages give a line and a column, but never quote the
//! body.

use super::problem::{Problem, ProblemKind};

/// A description of a mistake, and its remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    description: &'static str,
    remedy: &'static str,
}

const fn diagnosis(description: &'static str, remedy: &'static str) -> Diagnosis {
    Diagnosis {
        description,
        remedy,
    }
}

const REMEDY_USE_UTF8: &str = "encode it as UTF-8 and send it again";
const REMEDY_SEND_OBJECT: &str = "send a single JSON object";

const EMPTY_BODY: Diagnosis = diagnosis("the request body is empty", REMEDY_SEND_OBJECT);
const COMPRESSED: Diagnosis = diagnosis(
    "the request body is compressed or is a binary file",
    "send uncompressed JSON",
);
const UTF16_OR_UTF32: Diagnosis = diagnosis(
    "the request body is encoded as UTF-16 or UTF-32",
    REMEDY_USE_UTF8,
);
const TRUNCATED_UTF8: Diagnosis = diagnosis(
    "the request body ends in the middle of a UTF-8 character",
    "send the complete body",
);
const INVALID_UTF8: Diagnosis = diagnosis(
    "the request body is not valid UTF-8 and may use another encoding, such as Windows-1252",
    REMEDY_USE_UTF8,
);
const MARKUP: Diagnosis = diagnosis(
    "the request body is XML or HTML, not JSON",
    REMEDY_SEND_OBJECT,
);
const FORM_DATA: Diagnosis = diagnosis(
    "the request body is form data, not JSON",
    REMEDY_SEND_OBJECT,
);
const YAML: Diagnosis = diagnosis(
    "the request body is YAML or plain text, not JSON",
    REMEDY_SEND_OBJECT,
);
const MARKDOWN_FENCE: Diagnosis = diagnosis(
    "the request body is a Markdown code block",
    "send only the JSON between the ``` markers",
);
const TRAILING_COMMA: Diagnosis =
    diagnosis("the JSON has a trailing comma before } or ]", "remove it");
const EXTRA_COMMA: Diagnosis = diagnosis("the JSON has an extra comma", "remove it");
const SINGLE_QUOTES: Diagnosis = diagnosis(
    "the JSON uses single quotes",
    "enclose keys and strings in double quotes",
);
const CURLY_QUOTES: Diagnosis = diagnosis(
    "the JSON uses typographic (curly) quotes",
    "enclose keys and strings in straight double quotes",
);
const COMMENT: Diagnosis = diagnosis(
    "the request body contains a comment, which JSON does not allow",
    "remove it",
);
const INVALID_NUMBER: Diagnosis = diagnosis(
    "the JSON contains an invalid number",
    "if it is an identifier, enclose it in double quotes",
);
const NON_JSON_LITERAL: Diagnosis = diagnosis(
    "the request body contains NaN, Infinity, undefined or a similar value, which JSON does not allow",
    "omit the field",
);
const PYTHON_LITERAL: Diagnosis = diagnosis(
    "the JSON contains a Python-style True, False or None",
    "use true, false or null",
);
const UNQUOTED_STRING: Diagnosis = diagnosis(
    "the JSON contains an unquoted key or string",
    "enclose it in double quotes; if your shell strips the quotes, send the body from a file",
);
const INVISIBLE_CHARACTER: Diagnosis = diagnosis(
    "the JSON contains an invisible character, such as a non-breaking space",
    "replace it with a regular space",
);
const UNESCAPED_CONTROL_CHARACTER: Diagnosis = diagnosis(
    "a JSON string contains an unescaped line break or tab",
    "escape the character, or add the missing closing quote",
);
const UNESCAPED_BACKSLASH: Diagnosis = diagnosis(
    "a JSON string contains an unescaped backslash",
    "escape it with a second backslash",
);
const TRAILING_DATA: Diagnosis = diagnosis(
    "the request body has extra data after the JSON object",
    "send a single JSON object, or use /v1/requests/bulk to submit several requests",
);
const MISSING_SEPARATOR: Diagnosis = diagnosis(
    "the JSON is missing a comma or a colon",
    "separate fields with commas, and put a colon after each key",
);
const UNEXPECTED_EOF: Diagnosis = diagnosis("the JSON ends unexpectedly", "send the complete body");
const INVALID_JSON: Diagnosis = diagnosis("the request body is not valid JSON", REMEDY_SEND_OBJECT);

/// Formats the error message, with the line and column of the byte `offset`.
fn format_message(cause: Diagnosis, text: &str, offset: usize) -> String {
    let prefix = text.get(..offset).unwrap_or(text);
    let line = prefix.matches('\n').count() + 1;
    let column = prefix.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!(
        "{} (line {line}, column {column}): {}",
        cause.description, cause.remedy
    )
}

/// Decodes the body as UTF-8 and strips a byte order mark (BOM). If the body is empty or not UTF-8,
/// returns a problem with the likely cause and the remedy.
pub fn decode_utf8(body: &[u8]) -> Result<&str, Problem> {
    let malformed = |detail: String| Problem::new(ProblemKind::MalformedJson, detail);
    let problem = |cause: Diagnosis| malformed(format!("{}: {}", cause.description, cause.remedy));
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    if body.trim_ascii().is_empty() {
        return Err(problem(EMPTY_BODY));
    }
    // Magic numbers of gzip, zstd and ZIP (which includes office documents).
    let magic_numbers: [&[u8]; 3] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"PK\x03\x04"];
    if magic_numbers.iter().any(|magic| body.starts_with(magic)) {
        return Err(problem(COMPRESSED));
    }
    let has_utf16_bom = body.starts_with(b"\xff\xfe") || body.starts_with(b"\xfe\xff");
    // Even without a BOM, the leading ASCII characters of UTF-16 or UTF-32 JSON contain NUL bytes.
    if has_utf16_bom || body.iter().take(4).any(|byte| *byte == 0) {
        return Err(problem(UTF16_OR_UTF32));
    }
    std::str::from_utf8(body).map_err(|e| {
        let valid_prefix = body.get(..e.valid_up_to()).unwrap_or_default();
        let valid_prefix = std::str::from_utf8(valid_prefix).unwrap_or_default();
        let cause = match e.error_len() {
            Some(_) => INVALID_UTF8,
            None => TRUNCATED_UTF8,
        };
        malformed(format_message(cause, valid_prefix, valid_prefix.len()))
    })
}

/// Returns the error message for `text`, which the JSON parser rejected at `line` and `column`
/// (counted in bytes). `is_eof` means that the parser failed because the input ended early.
#[must_use]
pub fn diagnose(text: &str, line: usize, column: usize, is_eof: bool) -> String {
    let line_start: usize = text
        .split_inclusive('\n')
        .take(line.saturating_sub(1))
        .map(str::len)
        .sum();
    let mut error_offset = (line_start + column.saturating_sub(1)).min(text.len());
    while !text.is_char_boundary(error_offset) {
        error_offset -= 1;
    }
    if let Some(cause) = detect_other_format(text) {
        return format_message(cause, text, 0);
    }
    match find_first_error(text) {
        // A mistake after the parser's position is not the one that stopped the parser.
        Some((offset, cause)) if offset <= error_offset => format_message(cause, text, offset),
        _ if is_eof => format_message(UNEXPECTED_EOF, text, text.len()),
        _ => format_message(INVALID_JSON, text, error_offset),
    }
}

/// Detects a body that is in a different format altogether, such as form data, markup or YAML.
fn detect_other_format(text: &str) -> Option<Diagnosis> {
    let text = text.trim_start();
    if text.starts_with('<') {
        return Some(MARKUP);
    }
    if text.starts_with("```") {
        return Some(MARKDOWN_FENCE);
    }
    if text.starts_with("--") && text.contains("Content-Disposition") {
        return Some(FORM_DATA);
    }
    if text.starts_with("---") {
        return Some(YAML);
    }
    let is_key_char = |c: char| c.is_ascii_alphanumeric() || "_-.%+[]".contains(c);
    let key_len = text.len() - text.trim_start_matches(is_key_char).len();
    let starts_with_letter = text.starts_with(|c: char| c.is_ascii_alphabetic());
    match text.get(key_len..)?.chars().next()? {
        '=' if starts_with_letter => Some(FORM_DATA),
        ':' if starts_with_letter => Some(YAML),
        _ => None,
    }
}

/// The kind of the previous token, which determines what may follow.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PreviousToken {
    /// The start of the input, `{`, `[` or `:`.
    Opening,
    /// A comma at this byte offset.
    Comma(usize),
    /// A string, number, literal, `}` or `]`.
    Value,
}

/// Returns the byte offset and the diagnosis of the first construct that is invalid in JSON.
fn find_first_error(text: &str) -> Option<(usize, Diagnosis)> {
    let (mut offset, mut depth, mut previous) = (0, 0usize, PreviousToken::Opening);
    while let Some(c) = text.get(offset..)?.chars().next() {
        let mut end = offset + c.len_utf8();
        match c {
            ' ' | '\t' | '\r' | '\n' => {}
            ',' => match previous {
                PreviousToken::Value if depth > 0 => previous = PreviousToken::Comma(offset),
                PreviousToken::Value => return Some((offset, TRAILING_DATA)),
                _ => return Some((offset, EXTRA_COMMA)),
            },
            ':' => previous = PreviousToken::Opening,
            '}' | ']' => {
                if let PreviousToken::Comma(offset) = previous {
                    return Some((offset, TRAILING_COMMA));
                }
                (depth, previous) = (depth.saturating_sub(1), PreviousToken::Value);
            }
            _ => {
                end = match scan_token(text, offset, c) {
                    Ok(end) => end,
                    Err(error) => return Some(error),
                };
                if previous == PreviousToken::Value {
                    return Some((
                        offset,
                        if depth == 0 {
                            TRAILING_DATA
                        } else {
                            MISSING_SEPARATOR
                        },
                    ));
                }
                let opens = matches!(c, '{' | '[');
                depth += usize::from(opens);
                previous = if opens {
                    PreviousToken::Opening
                } else {
                    PreviousToken::Value
                };
            }
        }
        offset = end;
    }
    None
}

/// Scans the token that starts with `c` at `offset`, and returns the offset of its end. The error
/// holds the byte offset of the mistake and its diagnosis.
fn scan_token(text: &str, offset: usize, c: char) -> Result<usize, (usize, Diagnosis)> {
    let fail = |cause| Err((offset, cause));
    match c {
        '{' | '[' => Ok(offset + 1),
        '"' => scan_string(text, offset + 1),
        '\'' | '`' => fail(SINGLE_QUOTES),
        '“' | '”' | '„' | '‟' | '‘' | '’' | '‚' | '«' | '»' | '″' | '＂' => {
            fail(CURLY_QUOTES)
        }
        '/' | '#' => fail(COMMENT),
        '0'..='9' | '-' | '+' | '.' | 'A'..='Z' | 'a'..='z' | '_' | '$' => {
            let rest = text.get(offset..).unwrap_or_default();
            let is_token_char = |c: char| c.is_alphanumeric() || "+-._$".contains(c);
            let literal = rest.split(|c| !is_token_char(c)).next().unwrap_or_default();
            let is_number = c.is_ascii_digit() || "+-.".contains(c);
            match literal {
                "true" | "false" | "null" => Ok(offset + literal.len()),
                "NaN" | "Infinity" | "-Infinity" | "+Infinity" | "undefined" | "nan" => {
                    fail(NON_JSON_LITERAL)
                }
                "True" | "False" | "None" | "TRUE" | "FALSE" | "NULL" => fail(PYTHON_LITERAL),
                _ if !is_number => fail(UNQUOTED_STRING),
                _ if serde_json::from_str::<serde_json::Number>(literal).is_err() => {
                    fail(INVALID_NUMBER)
                }
                _ => Ok(offset + literal.len()),
            }
        }
        _ if c.is_whitespace() || ('\u{200b}'..='\u{200f}').contains(&c) || c == '\u{feff}' => {
            fail(INVISIBLE_CHARACTER)
        }
        _ => fail(INVALID_JSON),
    }
}

/// Scans a string whose contents begin at `start`, and returns the offset after its closing quote.
/// The error holds the byte offset of the mistake and its diagnosis.
fn scan_string(text: &str, start: usize) -> Result<usize, (usize, Diagnosis)> {
    let rest = text.get(start..).unwrap_or_default();
    let mut escaped = false;
    for (n, c) in rest.char_indices() {
        let offset = start + n;
        match c {
            _ if c < ' ' => return Err((offset, UNESCAPED_CONTROL_CHARACTER)),
            _ if escaped && !"\"\\/bfnrtu".contains(c) => {
                return Err((offset - 1, UNESCAPED_BACKSLASH));
            }
            '"' if !escaped => return Ok(offset + 1),
            _ => escaped = c == '\\' && !escaped,
        }
    }
    Err((text.len(), UNEXPECTED_EOF))
}

#[cfg(test)]
mod tests;
