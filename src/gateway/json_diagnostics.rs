//! Explains why a request body is not valid JSON: its encoding, or the position of a syntax error.
//! Messages never quote the body.

use super::problem::{Problem, ProblemKind};

const USE_UTF8: &str = "encode it as UTF-8 and send it again";
const SEND_OBJECT: &str = "send a single JSON object";
const SEND_ALL: &str = "send the complete body";

/// Formats an error at the end of `prefix`. Columns count characters, as editors do.
fn format_message(cause: &str, prefix: &str, remedy: &str) -> String {
    let line = prefix.matches('\n').count() + 1;
    let column = prefix.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!("the request body {cause} (line {line}, column {column}): {remedy}")
}

/// Decodes the body as UTF-8 and strips a byte order mark (BOM). If the body is empty or not UTF-8,
/// returns a problem with the likely cause and the remedy.
pub fn decode_utf8(body: &[u8]) -> Result<&str, Problem> {
    let malformed = |detail: String| Problem::new(ProblemKind::MalformedJson, detail);
    let problem = |cause, remedy| malformed(format!("the request body {cause}: {remedy}"));
    let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
    if body.trim_ascii().is_empty() {
        return Err(problem("is empty", SEND_OBJECT));
    }
    // Magic numbers of gzip, zstd and ZIP (which includes office documents).
    let magic_numbers: [&[u8]; 3] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"PK\x03\x04"];
    if magic_numbers.iter().any(|magic| body.starts_with(magic)) {
        return Err(problem(
            "is compressed or is a binary file",
            "send uncompressed JSON",
        ));
    }
    let has_utf16_bom = body.starts_with(b"\xff\xfe") || body.starts_with(b"\xfe\xff");
    // Even without a BOM, the leading ASCII characters of UTF-16 or UTF-32 JSON contain NUL bytes.
    if has_utf16_bom || body.iter().take(4).any(|byte| *byte == 0) {
        return Err(problem("is encoded as UTF-16 or UTF-32", USE_UTF8));
    }
    std::str::from_utf8(body).map_err(|e| {
        let valid_prefix = body.get(..e.valid_up_to()).unwrap_or_default();
        let valid_prefix = std::str::from_utf8(valid_prefix).unwrap_or_default();
        let (cause, remedy) = match e.error_len() {
            Some(_) => (
                "is not valid UTF-8 and may use another encoding, such as Windows-1252",
                USE_UTF8,
            ),
            None => ("ends in the middle of a UTF-8 character", SEND_ALL),
        };
        malformed(format_message(cause, valid_prefix, remedy))
    })
}

/// Returns the error message for `text`, which the JSON parser rejected at `line` and `column`
/// (counted in bytes). `is_eof` means that the parser failed because the input ended early.
#[must_use]
pub fn diagnose(text: &str, line: usize, column: usize, is_eof: bool) -> String {
    if is_eof {
        return format_message("ends unexpectedly", text, SEND_ALL);
    }
    let line_start: usize = text
        .split_inclusive('\n')
        .take(line.saturating_sub(1))
        .map(str::len)
        .sum();
    let mut error_offset = (line_start + column).saturating_sub(1).min(text.len());
    while !text.is_char_boundary(error_offset) {
        error_offset -= 1;
    }
    let prefix = text.get(..error_offset).unwrap_or(text);
    format_message("is not valid JSON", prefix, SEND_OBJECT)
}

#[cfg(test)]
mod tests;
