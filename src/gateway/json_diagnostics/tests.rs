//! Tests the error messages for bodies that are not valid JSON.

use super::super::strict_json::parse;
use proptest::prelude::*;

/// Returns the error message for a body that must be rejected.
fn error_message(body: impl AsRef<[u8]>) -> String {
    parse(body.as_ref())
        .expect_err("the body must be rejected")
        .detail
}

const VALID_BODY: &str = r#"{"kind":"deletion","identifiers":{"customerId":"Zoë-4711"}}"#;

#[test]
fn skips_utf8_byte_order_mark() {
    let with_bom = format!("\u{feff}{VALID_BODY}");
    assert_eq!(parse(with_bom.as_bytes()), parse(VALID_BODY.as_bytes()));
    assert!(error_message(format!("\u{feff}{with_bom}")).contains("invisible character"));
}

#[test]
fn reports_wrong_encoding_with_position() {
    let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        VALID_BODY.encode_utf16().flat_map(bytes).collect()
    };
    for bytes in [
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        [b"\xff\xfe".to_vec(), utf16(u16::to_le_bytes)].concat(),
        [b"\xfe\xff".to_vec(), utf16(u16::to_be_bytes)].concat(),
    ] {
        assert!(
            error_message(&bytes).contains("UTF-16"),
            "{}",
            error_message(&bytes)
        );
    }
    // Windows-1252 has one byte for the ë, and here it is the 51st character.
    let latin: Vec<u8> = VALID_BODY
        .chars()
        .map(|c| u8::try_from(u32::from(c)).unwrap())
        .collect();
    let message = error_message(&latin);
    assert!(message.contains("not valid UTF-8"), "{message}");
    assert!(message.contains("line 1, column 51"), "{message}");
    let truncated = VALID_BODY.as_bytes().split(|b| *b == 0xab).next().unwrap();
    assert!(error_message(truncated).contains("ends in the middle of a UTF-8 character"));
    assert!(error_message(b"\x1f\x8b\x08\0\0\0").contains("compressed"));
}

#[test]
fn diagnoses_common_mistakes() {
    for (body, cause, position) in [
        ("", "the request body is empty", ""),
        (" \r\n", "the request body is empty", ""),
        (
            "{\"a\":\"b\",\n\"c\":{\"d\":1},\n}",
            "trailing comma before }",
            "line 2, column 12",
        ),
        ("[1,]", "trailing comma before }", "line 1, column 3"),
        ("{\"a\":1,,\"b\":2}", "an extra comma", "line 1, column 8"),
        ("{'a':'b'}", "single quotes", "line 1, column 2"),
        ("'{\"a\":1}'", "single quotes", "line 1, column 1"),
        ("{“a”: 1}", "(curly) quotes", "line 1, column 2"),
        ("{\"ë\":1, „a“: 1}", "(curly) quotes", "line 1, column 9"),
        (
            "{\"a\":1 // the customer\n}",
            "a comment",
            "line 1, column 8",
        ),
        (
            "{\n# the customer\n\"a\":1}",
            "a comment",
            "line 2, column 1",
        ),
        ("{\"a\":NaN}", "NaN", "line 1, column 6"),
        ("{\"a\":-Infinity}", "NaN", "line 1, column 6"),
        ("{\"a\":True}", "Python-style", "line 1, column 6"),
        ("{\"a\":007}", "an invalid number", "line 1, column 6"),
        ("{\"a\":+49170}", "an invalid number", "line 1, column 6"),
        ("{\"a\":1_000}", "an invalid number", "line 1, column 6"),
        // The result of passing '{"kind":"deletion"}' through PowerShell or cmd, which strip the
        // quotes.
        (
            "{kind:deletion,identifiers:{customerId:1}}",
            "unquoted key or string",
            "line 1, column 2",
        ),
        (
            "{\"a\":c-4711}",
            "unquoted key or string",
            "line 1, column 6",
        ),
        ("{\u{a0}\"a\":1}", "invisible character", "line 1, column 2"),
        (
            "{\"a\":\"b\nc\"}",
            "an unescaped line break",
            "line 1, column 8",
        ),
        (
            "{\"a\":\"C:\\Users\"}",
            "an unescaped backslash",
            "line 1, column 9",
        ),
        (
            "{\"a\":1}\n{\"a\":2}",
            "extra data after the JSON object",
            "line 2, column 1",
        ),
        (
            "{\"a\":1 \"b\":2}",
            "missing a comma or a colon",
            "line 1, column 8",
        ),
        ("{\"a\":\"b\"", "ends unexpectedly", "line 1, column 9"),
        ("{\"a\":\"b", "ends unexpectedly", "line 1, column 8"),
        ("{\"a\":1]", "not valid JSON", "line 1, column 7"),
        ("kind=deletion&customerId=1", "form data", ""),
        ("identifiers%5BcustomerId%5D=1", "form data", ""),
        (
            "--x\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\n1",
            "form data",
            "",
        ),
        (
            "-----x\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\n1",
            "form data",
            "",
        ),
        ("```json\n{\"a\":1}\n```", "a Markdown code block", ""),
        ("<request><kind>deletion</kind></request>", "XML", ""),
        ("kind: deletion\nidentifiers: {customerId: 1}", "YAML", ""),
        ("---\nkind: deletion", "YAML", ""),
    ] {
        let message = error_message(body);
        assert!(
            message.contains(cause) && message.contains(position),
            "{body:?}: {message}"
        );
    }
}

#[test]
fn reports_the_first_error() {
    let message = error_message("{\"a\":1], \"b\": 'x'}");
    assert!(message.contains("not valid JSON"), "{message}");
}

proptest! {
    /// Parsing never panics, error messages never quote the input, and valid JSON is parsed
    /// correctly.
    #[test]
    fn arbitrary_input_parses_or_fails_without_leaking_content(secret in "[qxz]{8,12}", noise in "[\\{\\}\\[\\]\",:' \\\\n0-9a-c“#/\u{a0}-]{0,40}", len in 0usize..50) {
        let body = format!("{noise}{secret}{noise}");
        let body = &body.as_bytes()[..len.min(body.len())];
        match parse(body) {
            Ok(value) => prop_assert_eq!(value, serde_json::from_slice::<serde_json::Value>(body).unwrap()),
            Err(problem) => prop_assert!(!problem.detail.contains(&secret) && problem.detail.len() > 20),
        }
    }
}
