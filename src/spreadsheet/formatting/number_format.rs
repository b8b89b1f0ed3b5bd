//! Applies Excel number formats during the import of a spreadsheet of privacy requests, so that a
//! cell is read as the user sees it: a format can display `4721` as the customer ID `C-004721`.
//!
//! The stored number may be another data subject's identifier, so a cell whose displayed text
//! cannot be reproduced is marked as [`CellKind::UnsupportedFormat`]. Formats that only group
//! thousands or add decimals leave the stored number as it is.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::grid::{Cell, CellKind};

/// Excel rejects longer format codes. The limit also bounds the text that a format adds to each
/// cell.
const MAX_CODE_CHARS: usize = 255;

/// A parsed Excel format code, such as `"C-"000000` or `[<=9999999]###-####;(###) ###-####`.
#[derive(Clone)]
pub struct NumberFormat(Rc<[Section]>);

/// One of the semicolon-separated parts of a format code.
#[derive(Default)]
struct Section {
    /// A comparison such as `<=9999999`.
    condition: Option<String>,
    tokens: Vec<Token>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    /// `0`: a digit, or a leading zero.
    Zero,
    /// `#` or `?`: a digit, if there is one.
    OptionalDigit,
    Literal(char),
    /// `General`: the stored number.
    General,
    /// `@`: the stored text.
    Text,
    /// A thousands separator.
    Comma,
    /// A decimal point or an exponent.
    Decimals,
    /// A percentage, a fraction or a currency.
    Unsupported,
}

impl NumberFormat {
    /// Returns the predefined formats that display a value other than the stored one, keyed by the
    /// IDs that workbooks use without defining them (ECMA-376, part 1, 18.8.30).
    pub fn predefined<Id: From<u8> + Ord>() -> BTreeMap<Id, Self> {
        let codes = [(9, "0%"), (10, "0.00%"), (12, "# ?/?"), (13, "# ??/??")];
        BTreeMap::from(codes.map(|(id, code): (u8, _)| (id.into(), Self::parse(code))))
    }

    /// Parses a format code. Never fails: unknown characters become literals.
    pub fn parse(code: &str) -> Self {
        let (mut sections, mut section) = (Vec::new(), Section::default());
        let mut chars = code.chars().take(MAX_CODE_CHARS).peekable();
        while let Some(c) = chars.next() {
            let tokens = &mut section.tokens;
            match c {
                ';' => sections.push(std::mem::take(&mut section)),
                '"' => tokens.extend(chars.by_ref().take_while(|c| *c != '"').map(Token::Literal)),
                '\\' => tokens.extend(chars.next().map(Token::Literal)),
                // Padding and fill characters are layout.
                '_' | '*' => drop(chars.next()),
                '[' => {
                    let inner: String = chars.by_ref().take_while(|c| *c != ']').collect();
                    if inner.starts_with(['<', '>', '=']) {
                        section.condition = Some(inner);
                    } else if inner.starts_with('$') && !inner.starts_with("$-") {
                        tokens.push(Token::Unsupported);
                    }
                }
                'G' | 'g' if starts_with_ignore_case(chars.clone(), "eneral") => {
                    chars.nth(5);
                    tokens.push(Token::General);
                }
                'E' | 'e' if matches!(chars.peek(), Some('+' | '-')) && !tokens.is_empty() => {
                    chars.next();
                    tokens.push(Token::Decimals);
                }
                '0' => tokens.push(Token::Zero),
                '#' | '?' => tokens.push(Token::OptionalDigit),
                '@' => tokens.push(Token::Text),
                ',' => tokens.push(Token::Comma),
                '.' => tokens.push(Token::Decimals),
                '%' | '/' => tokens.push(Token::Unsupported),
                other => tokens.push(Token::Literal(other)),
            }
        }
        sections.push(section);
        Self(sections.into())
    }

    /// Replaces the text of a cell with its displayed text.
    pub fn apply(&self, cell: &mut Cell) {
        let section = match cell.kind {
            // Zero is a placeholder, however it is displayed.
            CellKind::Number if cell.text != "0" => self.number_section(&cell.text),
            CellKind::Text if !cell.is_blank() => {
                let mut sections = self.0.iter();
                let Some(section) = sections.find(|s| s.tokens.contains(&Token::Text)) else {
                    return;
                };
                Some(section)
            }
            _ => return,
        };
        set_displayed(cell, section.and_then(|section| section.render(&cell.text)));
    }

    /// Returns the first section whose condition holds. Without conditions, that is the section for
    /// positive numbers.
    fn number_section(&self, stored: &str) -> Option<&Section> {
        let value: f64 = stored.parse().ok()?;
        self.0.iter().find(|section| {
            let Some(condition) = &section.condition else {
                return true;
            };
            let limit = condition
                .trim_start_matches(['<', '>', '='])
                .trim()
                .parse::<f64>();
            limit.is_ok_and(|limit| {
                value < limit && condition.contains('<')
                    || value > limit && condition.contains('>')
                    || value == limit && condition.contains('=')
            })
        })
    }
}

fn starts_with_ignore_case(chars: impl Iterator<Item = char>, lowercase: &str) -> bool {
    let start = chars.take(lowercase.len());
    start.map(|c| c.to_ascii_lowercase()).eq(lowercase.chars())
}

impl Section {
    /// Returns the text that this section displays for the `stored` value, or `None` if it cannot
    /// be reproduced.
    fn render(&self, stored: &str) -> Option<String> {
        let has = |token: Token| self.tokens.contains(&token);
        if has(Token::Unsupported) {
            return None;
        }
        let is_label = |token: &Token| matches!(token, Token::Literal(c) if !c.is_whitespace());
        let has_label = self.tokens.iter().any(is_label);
        if has(Token::Comma) || has(Token::Decimals) {
            let integer_part = self
                .tokens
                .split(|token| *token == Token::Decimals)
                .next()?;
            let width = integer_part.iter().filter(|t| **t == Token::Zero).count();
            // A trailing comma divides the number by 1,000.
            let scales = [integer_part, &self.tokens[..]]
                .iter()
                .any(|t| t.ends_with(&[Token::Comma]));
            return (!has_label && !scales && width <= stored.len()).then(|| stored.to_owned());
        }
        let is_digit = |token: &Token| matches!(token, Token::Zero | Token::OptionalDigit);
        let placeholders = self.tokens.iter().filter(|token| is_digit(token)).count();
        let values = self
            .tokens
            .iter()
            .filter(|t| matches!(t, Token::General | Token::Text));
        let shows_value = match values.count() {
            0 => placeholders > 0 && stored.bytes().all(|b| b.is_ascii_digit()),
            count => count == 1 && placeholders == 0,
        };
        if !shows_value {
            return None;
        }
        // Placeholders are filled from the right, and the leftmost takes all remaining digits.
        let (mut digits, mut remaining) = (stored.chars().rev(), placeholders);
        let mut reversed = String::new();
        for token in self.tokens.iter().rev() {
            match token {
                Token::Literal(c) => reversed.push(*c),
                Token::Zero | Token::OptionalDigit if remaining > 0 => {
                    reversed.extend(digits.next().or((*token == Token::Zero).then_some('0')));
                    remaining -= 1;
                    if remaining == 0 {
                        reversed.extend(digits.by_ref());
                    }
                }
                _ => reversed.extend(digits.by_ref()),
            }
        }
        Some(reversed.trim().chars().rev().collect())
    }
}

/// Applies the displayed text that an .ods file stores next to a number.
pub fn apply_displayed_text(cell: &mut Cell, displayed: &str) {
    let displayed = displayed.trim();
    if cell.kind != CellKind::Number || cell.text == "0" || displayed == cell.text {
        return;
    }
    let digits: String = displayed.chars().filter(char::is_ascii_digit).collect();
    let is_separator = |c: char| ".,'\u{2019}\u{a0}\u{202f}".contains(c);
    let is_quantity = !displayed.starts_with('0')
        && displayed
            .chars()
            .all(|c| c.is_ascii_digit() || is_separator(c))
        && digits
            .strip_prefix(&cell.text)
            .is_some_and(|rest| rest.bytes().all(|b| b == b'0'))
        && displayed.contains(is_separator);
    // A narrow column displays `###` or an exponent, and some writers store no text.
    let is_abbreviated = displayed.chars().all(|c| c == '#') || displayed.contains("E+");
    if !is_quantity && !is_abbreviated {
        let shows_value =
            digits.contains(&cell.text) && !displayed.contains(['%', ',', '$', '€', '£']);
        set_displayed(cell, shows_value.then(|| displayed.to_owned()));
    }
}

/// Replaces the cell's text with `displayed`. `None` marks the cell's format as unsupported.
fn set_displayed(cell: &mut Cell, displayed: Option<String>) {
    match displayed {
        Some(text) if text == cell.text => {}
        Some(text) => {
            *cell = Cell {
                text,
                kind: CellKind::Formatted,
            }
        }
        None => cell.kind = CellKind::UnsupportedFormat,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn displayed(form: CellKind, stored: &str, apply: impl Fn(&mut Cell)) -> Option<String> {
        let text = stored.to_owned();
        let mut cell = Cell { text, kind: form };
        apply(&mut cell);
        (cell.kind != CellKind::UnsupportedFormat).then_some(cell.text)
    }

    #[test]
    fn renders_numbers_as_displayed_or_rejects_them() {
        let phone = r"[<=9999999]###\-####;\(###\)\ ###\-####";
        for (code, stored, expected) in [
            ("00000000", "4891", Some("00004891")),
            ("000", "4891", Some("4891")),
            ("\"C-\"000000", "4721", Some("C-004721")),
            (r"\C\-0", "4721", Some("C-4721")),
            ("\"C-\"General", "4721", Some("C-4721")),
            ("0000\"/26\"", "47", Some("0047/26")),
            ("000-00-0000", "123456731", Some("123-45-6731")),
            (r"000\.000\.000\-00", "1234567890", Some("012.345.678-90")),
            ("[Blue][$-409]00000_);(0)", "815", Some("00815")),
            (phone, "5550123", Some("555-0123")),
            (phone, "2025550123", Some("(202) 555-0123")),
            ("General", "4.5", Some("4.5")),
            ("#,##0.00", "4891", Some("4891")),
            ("0.00E+00", "4891", Some("4891")),
            ("\"C-\"000000", "0", Some("0")),
            ("\"C-\"#,##0", "4891", None),
            ("000,000", "4891", None),
            ("#,##0,", "4891000", None),
            ("0%", "4891", None),
            ("00000", "48.5", None),
            ("\"redacted\"", "4891", None),
            (";;;", "4891", None),
        ] {
            let actual = displayed(CellKind::Number, stored, |c| {
                NumberFormat::parse(code).apply(c);
            });
            assert_eq!(actual.as_deref(), expected, "{code}");
        }
    }

    #[test]
    fn applies_only_text_section_to_text_cells() {
        for (code, expected) in [("\"C-\"@", "C-47"), ("00000", "47"), ("0;0;0;_(@_)", "47")] {
            let actual = displayed(CellKind::Text, "47", |c| NumberFormat::parse(code).apply(c));
            assert_eq!(actual.as_deref(), Some(expected), "{code}");
        }
    }

    #[test]
    fn uses_displayed_ods_text_for_identifiers() {
        for (text, expected) in [
            ("C-004891", Some("C-004891")),
            ("00004891", Some("00004891")),
            ("489100", Some("489100")),
            ("4.891,00", Some("4891")),
            ("4.89E+03", Some("4891")),
            ("###", Some("4891")),
            ("", Some("4891")),
            ("4.9", None),
            ("489100%", None),
        ] {
            let actual = displayed(CellKind::Number, "4891", |c| apply_displayed_text(c, text));
            assert_eq!(actual.as_deref(), expected, "{text}");
        }
    }
}
