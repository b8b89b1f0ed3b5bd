//! Parses and validates the data subject identifiers in a cell.
//!
//! Changes made by spreadsheet applications or by copying are undone only if that is unambiguous.
//! Otherwise the value is rejected, because a number that lost its last digits may identify another
//! data subject.

use unicode_normalization::UnicodeNormalization as _;

use crate::grid::{Cell, Form, is_unseen};
use crate::settings::Digits;
use crate::words::{Writing, plain};

/// The gateway's limit for an identifier value.
const VALUE_MAX: usize = 512;
/// Longer text is never treated as a placeholder.
const NOTHING_MAX: usize = 60;
/// Normalized placeholders for a missing value.
const NOTHING: [&str; 27] = [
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

/// Parses a cell into the identifier values of one data subject. Returns no values for a blank cell
/// or a placeholder.
///
/// The error message never contains the value.
pub fn values(
    cell: &Cell,
    writing: Writing,
    digits: Option<Digits>,
) -> Result<Vec<String>, String> {
    let why = match cell.form {
        Form::Rounded => Some(
            "the spreadsheet application kept only the first 15 digits of this number: copy it again from the source, formatted as text",
        ),
        Form::Day => Some(
            "the spreadsheet application converted this identifier to a date: copy it again from the source, formatted as text",
        ),
        Form::Error => Some("the cell contains a formula error: correct the formula"),
        Form::UnsupportedFormat => Some(
            "the cell's number format displays a different value than the one stored: enter the identifier as text",
        ),
        Form::Text | Form::Number | Form::Formatted | Form::Merged => None,
    };
    if let Some(why) = why {
        return Err(why.to_owned());
    }
    let text: String = cell.text.chars().filter(|c| !is_unseen(*c)).collect();
    let text = without_apostrophe(text.trim());
    if is_blank(text)
        || is_zero(text)
        || (text.len() <= NOTHING_MAX && NOTHING.contains(&&*plain(text)))
    {
        return Ok(Vec::new());
    }
    if is_garbled(text) {
        return Err(
            "the value contains corrupted characters: export the spreadsheet again as UTF-8"
                .to_owned(),
        );
    }
    if writing == Writing::Address {
        return addresses(text);
    }
    if text.contains(['\n', '\r', ';']) || is_comma_list(text) {
        return Err(
            "the cell appears to contain several values: submit a separate request for each data subject"
                .to_owned(),
        );
    }
    if text.len() > VALUE_MAX {
        return Err(format!(
            "the identifier exceeds the limit of {VALUE_MAX} bytes"
        ));
    }
    if writing == Writing::Telephone && !is_exponent(text) {
        return Ok(vec![text.to_owned()]);
    }
    number(text, digits).map(|value| vec![value])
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
    text.contains(',') && text.split(',').all(is_code) && !is_grouped(text) && !text.ends_with(",0")
}

/// Returns whether `text` has no letters or digits.
fn is_blank(text: &str) -> bool {
    !text.chars().any(char::is_alphanumeric)
}

/// Removes the leading apostrophe that stops a spreadsheet application from interpreting text as a
/// number or formula.
#[must_use]
pub fn without_apostrophe(text: &str) -> &str {
    let rest = text.strip_prefix('\'');
    let guarded =
        |rest: &&str| rest.starts_with(|c: char| c.is_ascii_digit() || "=+-@".contains(c));
    rest.filter(guarded).unwrap_or(text)
}

/// Returns whether `text` has replacement characters or is UTF-8 that was decoded as Windows-1252,
/// such as `Ã¼` for `ü`.
fn is_garbled(text: &str) -> bool {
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
fn addresses(text: &str) -> Result<Vec<String>, String> {
    let text: String = text.nfkc().collect();
    let inside = |part: &str| Some(part.split_once('<')?.1.split_once('>')?.0.to_owned());
    let parts = text
        .split([';', ',', '\n', '\r'])
        .filter(|part| !is_blank(part));
    let mut all = Vec::new();
    for part in parts {
        let some = inside(part).unwrap_or_else(|| part.to_owned());
        for address in some.split_whitespace() {
            let address = address.strip_prefix("mailto:").unwrap_or(address);
            let address = address.trim_matches(['"', '\'', '(', ')']);
            if !is_address(address) {
                return Err("the value is not a valid email address".to_owned());
            }
            if !all.iter().any(|a| a == address) {
                all.push(address.to_owned());
            }
        }
    }
    Ok(all)
}

fn is_address(text: &str) -> bool {
    let Some((local, domain)) = text.rsplit_once('@') else {
        return false;
    };
    let plain = |c: char| !c.is_control() && !"@/\\:".contains(c);
    !local.is_empty()
        && text.len() <= 254
        && domain.contains('.')
        && domain.chars().all(plain)
        && local.chars().all(|c| !"@:".contains(c))
}

fn all_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// Returns whether `text` is a number such as `1.23E+15`, which retains only its first digits.
fn is_exponent(text: &str) -> bool {
    let Some((number, exponent)) = text.split_once(['E', 'e']) else {
        return false;
    };
    let exponent = exponent.strip_prefix('+');
    let number = number.replace(['.', ','], "");
    exponent.is_some_and(all_digits) && all_digits(&number)
}

/// Normalizes a numeric identifier and pads it to the expected length. Returns other text
/// unchanged.
fn number(text: &str, digits: Option<Digits>) -> Result<String, String> {
    if is_exponent(text) {
        return Err("the number is in scientific notation, which keeps only its first digits: copy it again from the source, formatted as \
             text".to_owned());
    }
    // Some tools export an integer column with missing values as floats, such as 4711.0.
    let whole = [".0", ",0"].iter().find_map(|end| text.strip_suffix(end));
    let text = whole.filter(|whole| all_digits(whole)).unwrap_or(text);
    if digits != Some(Digits::Any) && is_grouped(text) {
        return Err("the number contains thousands separators: format the column as text and remove the separators".to_owned());
    }
    match digits {
        Some(Digits::Exactly(width)) if all_digits(text) && text.len() > width => Err(format!(
            "the identifier has more than the expected {width} digits"
        )),
        Some(Digits::Exactly(width)) if all_digits(text) => Ok(format!("{text:0>width$}")),
        _ => Ok(text.to_owned()),
    }
}

/// Returns whether `text` is a number such as `4.711` or `4,711,000`.
fn is_grouped(text: &str) -> bool {
    let mut groups = text.split(['.', ',', '\'', '\u{2019}', '\u{a0}', '\u{202f}']);
    let first = groups.next().unwrap_or_default();
    let rest: Vec<&str> = groups.collect();
    all_digits(first)
        && first.len() <= 3
        && !rest.is_empty()
        && rest.iter().all(|g| g.len() == 3 && all_digits(g))
}

/// Returns the likely original length of a column's numbers if some of them appear to have lost
/// leading zeros.
#[must_use]
pub fn perhaps_shortened<'v>(values: impl Iterator<Item = &'v str>) -> Option<usize> {
    let numbers: Vec<&str> = values.filter(|v| all_digits(v) && !is_zero(v)).collect();
    let longest = numbers.iter().map(|n| n.len()).max()?;
    let longest_ones = numbers.iter().filter(|n| n.len() == longest).count();
    if longest_ones == numbers.len() {
        return None;
    }
    let some_have_zeros = numbers
        .iter()
        .any(|n| n.starts_with('0') && n.len() == longest);
    // Nine in ten fixed-length numbers do not start with a zero, and so keep their full length.
    let most = numbers.len() >= 10 && longest >= 5 && longest_ones * 4 >= numbers.len() * 3;
    (some_have_zeros || most).then_some(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(text: &str, identifier: &str) -> Result<Vec<String>, String> {
        values(&Cell::text(text), Writing::of(identifier), None)
    }

    #[test]
    fn an_address_is_taken_as_people_copy_it() {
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
                one(text, "email"),
                Ok(vec!["ada@example.com".to_owned()]),
                "{text}"
            );
        }
        assert_eq!(
            one("a@example.com, b@example.com", "email").unwrap().len(),
            2
        );
        for text in [
            "ada",
            "ada@",
            "ada@@example.com",
            "https://example.com/@ada",
        ] {
            assert!(one(text, "email").is_err(), "{text}");
        }
        for text in ["", " - ", "n/a", "k. A.", "#"] {
            assert_eq!(one(text, "email"), Ok(vec![]), "{text}");
        }
    }

    #[test]
    fn a_mangled_number_is_never_taken_for_another() {
        for text in [
            "1.23E+15",
            "1,23457E+11",
            "4.711",
            "1,234,567",
            "4711; 4712",
            "M\u{fffd}ller",
            "MÃ¼ller",
        ] {
            assert!(one(text, "customerId").is_err(), "{text}");
        }
        for (text, expected) in [
            ("4711.0", "4711"),
            ("'0815", "0815"),
            ("C-12.5", "C-12.5"),
            ("Müller", "Müller"),
            ("0815", "0815"),
        ] {
            assert_eq!(
                one(text, "customerId"),
                Ok(vec![expected.to_owned()]),
                "{text}"
            );
        }
        for form in [Form::Rounded, Form::Day, Form::Error] {
            let text = "4711".to_owned();
            assert!(values(&Cell { text, form }, Writing::Other, None).is_err());
        }
        let padded = values(&Cell::text("815"), Writing::Other, Some(Digits::Exactly(5)));
        assert_eq!(padded, Ok(vec!["00815".to_owned()]));
        let kept = values(&Cell::text("4.711"), Writing::Other, Some(Digits::Any));
        assert_eq!(kept, Ok(vec!["4.711".to_owned()]));
        assert_eq!(one("+49 151 1234567", "phone").unwrap().len(), 1);
        assert!(one("4.91511E+11", "phone").is_err());
    }

    #[test]
    fn placeholders_are_not_identifiers() {
        for text in ["TBD", "guest", "0", "000000", "0.0", "Not provided"] {
            assert_eq!(one(text, "customerId"), Ok(vec![]), "{text}");
        }
        assert_eq!(one("100", "customerId"), Ok(vec!["100".to_owned()]));
    }

    #[test]
    fn a_comma_separated_list_is_not_one_identifier() {
        for text in ["c-53, c-54", "4866,4867"] {
            assert!(
                one(text, "customerId")
                    .unwrap_err()
                    .contains("several values"),
                "{text}"
            );
        }
        for text in ["Doe, Jane", "uid=u1,ou=2", "12 Main St, Apt 4"] {
            assert_eq!(one(text, "customerId"), Ok(vec![text.to_owned()]));
        }
    }

    #[test]
    fn zeros_that_may_have_been_lost_are_seen() {
        assert_eq!(perhaps_shortened(["00815", "4711"].into_iter()), Some(5));
        assert_eq!(perhaps_shortened(["815", "4711"].into_iter()), None);
        assert_eq!(perhaps_shortened(["04711", "04712"].into_iter()), None);
        let many = ["12345"; 9].into_iter().chain(["9876"]);
        assert_eq!(perhaps_shortened(many), Some(5));
    }
}
