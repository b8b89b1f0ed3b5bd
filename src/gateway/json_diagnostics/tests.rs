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
    assert!(error_message(format!("\u{feff}{with_bom}")).contains("line 1, column 1)"));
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
fn reports_the_position_of_the_first_syntax_error() {
    for (body, expected) in [
        ("", "the request body is empty"),
        (" \r\n", "the request body is empty"),
        ("{\"a\":1,\n}", "not valid JSON (line 2, column 1)"),
        ("{'a':'b'}", "not valid JSON (line 1, column 2)"),
        ("{\"ë\":1, „a“: 1}", "not valid JSON (line 1, column 9)"),
        ("{\"a\":\"b\nc\"}", "not valid JSON (line 1, column 8)"),
        ("{\"a\":1}\n{}", "not valid JSON (line 2, column 1)"),
        ("{\"a\":1], 'x'}", "not valid JSON (line 1, column 7)"),
        ("{\"a\":\"b", "ends unexpectedly (line 1, column 8)"),
    ] {
        let message = error_message(body);
        assert!(message.contains(expected), "{body:?}: {message}");
    }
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
