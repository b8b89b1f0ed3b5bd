//! Parses and validates a data subject's identifiers, such as email addresses or customer numbers,
//! in a cell of an imported spreadsheet of privacy requests.
//!
//! Changes made by spreadsheet applications or by copying are undone only if that is unambiguous.
//! Otherwise the value is rejected, because a number that lost its last digits may identify another
//! data subject.

use domicile_requests::identifier_variants::is_email_address;
use unicode_normalization::UnicodeNormalization as _;

use crate::column_names::{IdentifierFormat, normalize};
use crate::grid::{Cell, CellKind, is_invisible};
use crate::settings::DigitCount;

/// The limit that the gateway (the HTTPS API for privacy requests) sets for an identifier value.
const MAX_VALUE_BYTES: usize = 512;
/// Longer text is never treated as a placeholder.
const MAX_PLACEHOLDER_BYTES: usize = 60;
/// Normalized placeholders for a missing value.
const PLACEHOLDERS: [&str; 27] = [
    "na",
    "none",
    "null",
    "nan",
    "nil",
    "unknown",
    "unbekannt",
    "ka",
    "keine",
    "inconnu",
    "desconocido",
    "sconosciuto",
    "onbekend",
    "nichtbekannt",
    "tbd",
    "tba",
    "tbc",
    "guest",
    "gast",
    "anonymous",
    "pending",
    "missing",
    "undefined",
    "notprovided",
    "notapplicable",
    "notfound",
    "xxx",
];

/// A cell does not hold a usable identifier. The message never contains the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentifierError {
    #[error(
        "the spreadsheet application kept only the first 15 digits of this number: copy it again from the source, formatted as text"
    )]
    Rounded,
    #[error(
        "the spreadsheet application converted this identifier to a date: copy it again from the source, formatted as text"
    )]
    ConvertedToDate,
    #[error("the cell contains a formula error: correct the formula")]
    BrokenFormula,
    #[error(
        "the cell's number format displays a different value than the one stored: enter the identifier as text"
    )]
    UnsupportedFormat,
    #[error("the value contains corrupted characters: export the spreadsheet again as UTF-8")]
    CorruptedCharacters,
    #[error(
        "the cell appears to contain several values: submit a separate request for each data subject"
    )]
    SeveralValues,
    #[error("the value is not a valid email address")]
    InvalidEmailAddress,
    #[error(
        "the number is in scientific notation, which keeps only its first digits: copy it again from the source, formatted as text"
    )]
    ScientificNotation,
    #[error(
        "the number contains thousands separators: format the column as text and remove the separators"
    )]
    ThousandsSeparators,
    #[error("the identifier exceeds the limit of {} bytes", MAX_VALUE_BYTES)]
    TooLong,
    #[error("the identifier has more than the expected {0} digits")]
    TooManyDigits(usize),
}

/// Parses a cell into the identifier values of one data subject. Returns no values for a blank cell
/// or a placeholder.
pub fn parse_identifier_values(
    cell: &Cell,
    format: IdentifierFormat,
    digits: Option<DigitCount>,
) -> Result<Vec<String>, IdentifierError> {
    match cell.kind {
        CellKind::Rounded => return Err(IdentifierError::Rounded),
        CellKind::DateTime => return Err(IdentifierError::ConvertedToDate),
        CellKind::Error => return Err(IdentifierError::BrokenFormula),
        CellKind::UnsupportedFormat => return Err(IdentifierError::UnsupportedFormat),
        CellKind::Text | CellKind::Number | CellKind::Formatted | CellKind::Merged => {}
    }
    let text: String = cell.text.chars().filter(|c| !is_invisible(*c)).collect();
    let text = strip_apostrophe(text.trim());
    if lacks_alphanumerics(text)
        || is_zero(text)
        || (text.len() <= MAX_PLACEHOLDER_BYTES && PLACEHOLDERS.contains(&&*normalize(text)))
    {
        return Ok(Vec::new());
    }
    if is_mojibake(text) {
        return Err(IdentifierError::CorruptedCharacters);
    }
    if format == IdentifierFormat::Email {
        return parse_email_addresses(text);
    }
    if text.contains(['\n', '\r', ';']) || is_comma_list(text) {
        return Err(IdentifierError::SeveralValues);
    }
    if text.len() > MAX_VALUE_BYTES {
        return Err(IdentifierError::TooLong);
    }
    if format == IdentifierFormat::Phone && !is_scientific_notation(text) {
        return Ok(vec![text.to_owned()]);
    }
    normalize_number(text, digits).map(|value| vec![value])
}

/// Returns whether a value is `0`, `000000` or `0.0`, which exports write for a missing number.
fn is_zero(text: &str) -> bool {
    text.chars().all(|c| "0.,- ".contains(c))
}

/// Returns whether a value is a list such as `c-53, c-54`, as opposed to `Doe, Jane`, `4,711` or
/// `4711,0`.
fn is_comma_list(text: &str) -> bool {
    let is_code = |part: &str| {
        part.contains(|c: char| c.is_ascii_digit()) && !part.trim().contains([' ', '='])
    };
    let text = text.trim_end_matches(',');
    text.contains(',')
        && text.split(',').all(is_code)
        && !has_thousands_separators(text)
        && !text.ends_with(",0")
}

fn lacks_alphanumerics(text: &str) -> bool {
    !text.chars().any(char::is_alphanumeric)
}

/// Removes the leading apostrophe that stops a spreadsheet application from interpreting text as a
/// number or formula.
#[must_use]
pub fn strip_apostrophe(text: &str) -> &str {
    let rest = text.strip_prefix('\'');
    let is_escaped =
        |rest: &&str| rest.starts_with(|c: char| c.is_ascii_digit() || "=+-@".contains(c));
    rest.filter(is_escaped).unwrap_or(text)
}

/// Returns whether `text` has replacement characters or is UTF-8 that was decoded as Windows-1252,
/// such as `Ã¼` for `ü`.
fn is_mojibake(text: &str) -> bool {
    if text.contains('\u{fffd}') {
        return true;
    }
    if text.is_ascii() {
        return false;
    }
    let (bytes, _, lossy) = encoding_rs::WINDOWS_1252.encode(text);
    !lossy && std::str::from_utf8(&bytes).is_ok()
}

/// Parses a list of email addresses, including those with display names:
/// `Ada <ada@example.com>; …`.
fn parse_email_addresses(text: &str) -> Result<Vec<String>, IdentifierError> {
    let text: String = text.nfkc().collect();
    let bracketed = |part: &str| Some(part.split_once('<')?.1.split_once('>')?.0.to_owned());
    let parts = text
        .split([';', ',', '\n', '\r'])
        .filter(|part| !lacks_alphanumerics(part));
    let mut addresses = Vec::new();
    for part in parts {
        let candidates = bracketed(part).unwrap_or_else(|| part.to_owned());
        for address in candidates.split_whitespace() {
            let address = address.strip_prefix("mailto:").unwrap_or(address);
            let address = address.trim_matches(['"', '\'', '(', ')']);
            if !is_email_address(address) {
                return Err(IdentifierError::InvalidEmailAddress);
            }
            if !addresses.iter().any(|a| a == address) {
                addresses.push(address.to_owned());
            }
        }
    }
    Ok(addresses)
}

fn is_all_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// Returns whether `text` is a number such as `1.23E+15`, which retains only its first digits.
fn is_scientific_notation(text: &str) -> bool {
    let Some((number, exponent)) = text.split_once(['E', 'e']) else {
        return false;
    };
    let exponent = exponent.strip_prefix('+');
    let number = number.replace(['.', ','], "");
    exponent.is_some_and(is_all_digits) && is_all_digits(&number)
}

/// Normalizes a numeric identifier and pads it to the expected length. Returns other text
/// unchanged.
fn normalize_number(text: &str, digits: Option<DigitCount>) -> Result<String, IdentifierError> {
    if is_scientific_notation(text) {
        return Err(IdentifierError::ScientificNotation);
    }
    // Some tools export an integer column with missing values as floats, such as 4711.0.
    let integer_part = [".0", ",0"].iter().find_map(|end| text.strip_suffix(end));
    let text = integer_part
        .filter(|integer_part| is_all_digits(integer_part))
        .unwrap_or(text);
    if digits != Some(DigitCount::Any) && has_thousands_separators(text) {
        return Err(IdentifierError::ThousandsSeparators);
    }
    match digits {
        Some(DigitCount::Exactly(width)) if is_all_digits(text) && text.len() > width => {
            Err(IdentifierError::TooManyDigits(width))
        }
        Some(DigitCount::Exactly(width)) if is_all_digits(text) => Ok(format!("{text:0>width$}")),
        _ => Ok(text.to_owned()),
    }
}

/// Returns whether `text` is a number such as `4.711` or `4,711,000`.
fn has_thousands_separators(text: &str) -> bool {
    let mut groups = text.split(['.', ',', '\'', '\u{2019}', '\u{a0}', '\u{202f}']);
    let first = groups.next().unwrap_or_default();
    let rest: Vec<&str> = groups.collect();
    is_all_digits(first)
        && first.len() <= 3
        && !rest.is_empty()
        && rest.iter().all(|g| g.len() == 3 && is_all_digits(g))
}

/// Returns the likely original length of a column's numbers if some of them appear to have lost
/// leading zeros.
#[must_use]
pub fn detect_lost_leading_zeros<'v>(values: impl Iterator<Item = &'v str>) -> Option<usize> {
    let numbers: Vec<&str> = values.filter(|v| is_all_digits(v) && !is_zero(v)).collect();
    let longest = numbers.iter().map(|n| n.len()).max()?;
    let longest_count = numbers.iter().filter(|n| n.len() == longest).count();
    if longest_count == numbers.len() {
        return None;
    }
    let some_have_zeros = numbers
        .iter()
        .any(|n| n.starts_with('0') && n.len() == longest);
    // Nine in ten fixed-length numbers do not start with a zero, and so keep their full length.
    let mostly_full_length =
        numbers.len() >= 10 && longest >= 5 && longest_count * 4 >= numbers.len() * 3;
    (some_have_zeros || mostly_full_length).then_some(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, identifier: &str) -> Result<Vec<String>, IdentifierError> {
        parse_identifier_values(
            &Cell::from_text(text),
            IdentifierFormat::from_name(identifier),
            None,
        )
    }

    #[test]
    fn accepts_pasted_email_address_formats() {
        for text in [
            "ada@example.com",
            " ada@example.com\u{a0}",
            "\u{200b}ada@example.com",
            "mailto:ada@example.com",
            "Ada L. <ada@example.com>",
            "ａｄａ＠example.com",
            "ada@example.com; ada@example.com",
        ] {
            assert_eq!(
                parse(text, "email"),
                Ok(vec!["ada@example.com".to_owned()]),
                "{text}"
            );
        }
        assert_eq!(
            parse("a@example.com, b@example.com", "email")
                .unwrap()
                .len(),
            2
        );
        for text in [
            "ada",
            "ada@",
            "ada@@example.com",
            "ada@example.com.",
            "https://example.com/@ada",
        ] {
            assert!(parse(text, "email").is_err(), "{text}");
        }
        for text in ["", " - ", "n/a", "k. A.", "#"] {
            assert_eq!(parse(text, "email"), Ok(vec![]), "{text}");
        }
    }

    #[test]
    fn rejects_or_repairs_mangled_numbers() {
        for text in [
            "1.23E+15",
            "1,23457E+11",
            "4.711",
            "1,234,567",
            "4711; 4712",
            "M\u{fffd}ller",
            "MÃ¼ller",
        ] {
            assert!(parse(text, "customerId").is_err(), "{text}");
        }
        for (text, expected) in [
            ("4711.0", "4711"),
            ("'0815", "0815"),
            ("C-12.5", "C-12.5"),
            ("Müller", "Müller"),
            ("0815", "0815"),
        ] {
            assert_eq!(
                parse(text, "customerId"),
                Ok(vec![expected.to_owned()]),
                "{text}"
            );
        }
        for kind in [CellKind::Rounded, CellKind::DateTime, CellKind::Error] {
            let text = "4711".to_owned();
            assert!(
                parse_identifier_values(&Cell { text, kind }, IdentifierFormat::Other, None)
                    .is_err()
            );
        }
        let padded = parse_identifier_values(
            &Cell::from_text("815"),
            IdentifierFormat::Other,
            Some(DigitCount::Exactly(5)),
        );
        assert_eq!(padded, Ok(vec!["00815".to_owned()]));
        let unchanged = parse_identifier_values(
            &Cell::from_text("4.711"),
            IdentifierFormat::Other,
            Some(DigitCount::Any),
        );
        assert_eq!(unchanged, Ok(vec!["4.711".to_owned()]));
        assert_eq!(parse("+49 151 1234567", "phone").unwrap().len(), 1);
        assert!(parse("4.91511E+11", "phone").is_err());
    }

    #[test]
    fn placeholders_are_not_identifiers() {
        for text in ["TBD", "guest", "0", "000000", "0.0", "Not provided"] {
            assert_eq!(parse(text, "customerId"), Ok(vec![]), "{text}");
        }
        assert_eq!(parse("100", "customerId"), Ok(vec!["100".to_owned()]));
    }

    #[test]
    fn rejects_comma_separated_list() {
        for text in ["c-53, c-54", "4866,4867"] {
            assert_eq!(
                parse(text, "customerId"),
                Err(IdentifierError::SeveralValues),
                "{text}"
            );
        }
        for text in ["Doe, Jane", "uid=u1,ou=2", "12 Main St, Apt 4"] {
            assert_eq!(parse(text, "customerId"), Ok(vec![text.to_owned()]));
        }
    }

    #[test]
    fn detects_lost_leading_zeros() {
        assert_eq!(
            detect_lost_leading_zeros(["00815", "4711"].into_iter()),
            Some(5)
        );
        assert_eq!(detect_lost_leading_zeros(["815", "4711"].into_iter()), None);
        assert_eq!(
            detect_lost_leading_zeros(["04711", "04712"].into_iter()),
            None
        );
        let many = ["12345"; 9].into_iter().chain(["9876"]);
        assert_eq!(detect_lost_leading_zeros(many), Some(5));
    }
}
