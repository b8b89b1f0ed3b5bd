//! Determines which spellings of an identifier (a value by which a data subject is found, such as
//! an email address or a phone number) the database connectors search for in a column. Also parses
//! numbers and UUIDs into the canonical form in which they are compared.

use uuid::Uuid;

use domicile_api::rights_targets::ComparisonMode;
use domicile_requests::identifier_variants::{
    code_variants, international_phone_number, phone_variants, text_variants, trimmed_text_variants,
};

/// The maximum length of a numeric identifier. Databases accept longer numbers.
const MAX_NUMBER_LEN: usize = 1000;

/// Returns the spellings of an identifier to search for. `is_text` specifies whether the column has
/// a text type.
#[must_use]
pub fn search_spellings(
    mode: ComparisonMode,
    is_text: bool,
    country_code: Option<&str>,
    identifier: &str,
) -> Vec<String> {
    match mode {
        ComparisonMode::Text if is_text => text_variants(identifier),
        ComparisonMode::Exact | ComparisonMode::Text => vec![identifier.to_owned()],
        ComparisonMode::AnyCase => trimmed_text_variants(identifier),
        ComparisonMode::Code => code_variants(identifier),
        ComparisonMode::Telephone if is_text => phone_variants(identifier, country_code),
        // Use only the international form, because a numeric column drops leading zeros: 01512
        // 3456789 would become a number in Texas.
        ComparisonMode::Telephone => international_phone_number(identifier, country_code)
            .into_iter()
            .collect(),
    }
}

/// Parses a UUID in every form that databases accept: with or without braces, with an optional
/// hyphen after any group of four digits, and in either case. Also accepts the unambiguous
/// `urn:uuid:` prefix.
#[must_use]
pub fn parse_uuid(text: &str) -> Option<Uuid> {
    let text = text.strip_prefix("urn:uuid:").unwrap_or(text);
    let braced = text.strip_prefix('{').map(|rest| rest.strip_suffix('}'));
    let mut rest = braced.unwrap_or(Some(text))?;
    let mut digits = String::with_capacity(32);
    while digits.len() < 32 {
        let (group, tail) = rest.split_at_checked(4)?;
        digits.push_str(group);
        rest = match tail.strip_prefix('-') {
            Some(tail) if digits.len() < 32 => tail,
            _ => tail,
        };
    }
    let only_digits = rest.is_empty() && digits.bytes().all(|b| b.is_ascii_hexdigit());
    only_digits.then(|| Uuid::try_parse(&digits).ok())?
}

/// Normalizes a decimal number by removing a plus sign and leading zeros. Returns `None` for
/// anything else, including exponent notation, which identifiers do not use.
#[must_use]
pub fn normalize_numeric(text: &str) -> Option<String> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (integer, fraction) = digits
        .split_once('.')
        .map_or((digits, None), |(w, f)| (w, Some(f)));
    let only_digits = |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_digit());
    if text.len() > MAX_NUMBER_LEN || !only_digits(integer) || !fraction.is_none_or(only_digits) {
        return None;
    }
    let integer = match integer.trim_start_matches('0') {
        "" => "0",
        integer => integer,
    };
    Some(match fraction {
        Some(fraction) => format!("{sign}{integer}.{fraction}"),
        None => format!("{sign}{integer}"),
    })
}
