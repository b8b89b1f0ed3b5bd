//! Generates the equivalent spellings of a data subject's identifier, such as an email address, a
//! customer code or a phone number. An erasure or export searches for all of them.
//!
//! Stored values differ in surrounding whitespace, Unicode normalization, the letter case of email
//! addresses and phone number formatting. A variant must never match another data subject. All
//! functions are pure.

use unicode_normalization::UnicodeNormalization as _;

/// The minimum number of digits in a phone number. Anything shorter is an extension, or the
/// remainder of a placeholder such as "n/a".
const MIN_PHONE_DIGITS: usize = 5;
/// The minimum number of digits in a number with a country code. A number without country and area
/// code has fewer.
const MIN_INTERNATIONAL_DIGITS: usize = 10;
/// The limit of RFC 5321.
const MAX_ADDRESS_BYTES: usize = 254;

/// Returns the form that all spellings of an email address share, or `None` for any other value.
/// It is the [normalized](normalize) form, which the ledger hashes.
///
/// An address is recognized by its form, because each workflow chooses its own identifier names, and
/// one identifier, such as a login, can hold both addresses and case-sensitive names.
#[must_use]
pub fn canonical_address(value: &str) -> Option<String> {
    let text = to_half_width(trim(value));
    let (mailbox, domain) = text.rsplit_once('@')?;
    let (host, top_level) = domain.rsplit_once('.')?;
    // A URL or a path can have an address's form, and is case-sensitive.
    let is_address = ![mailbox, host, top_level].contains(&"")
        && !mailbox.contains(['@', ':'])
        && !domain.contains(['/', '\\', ':'])
        && !text.contains(|c: char| is_space(c) || c.is_control());
    let address = is_address.then(|| normalize(&text))?;
    (address.len() <= MAX_ADDRESS_BYTES).then_some(address)
}

#[must_use]
pub fn is_email_address(value: &str) -> bool {
    canonical_address(value).is_some()
}

/// Returns the variants of a text: as given, trimmed, in NFC and NFD, with full-width characters
/// converted to ASCII, and as a [canonical address](canonical_address). No variant is empty.
#[must_use]
pub fn text_variants(identifier: &str) -> Vec<String> {
    let mut variants = vec![identifier.to_owned()];
    let trimmed = trim(identifier);
    push_unique(&mut variants, trimmed.to_owned());
    if !identifier.is_ascii() {
        for text in [trimmed, identifier] {
            push_unique(&mut variants, text.nfc().collect());
            push_unique(&mut variants, text.nfd().collect());
        }
        push_unique(&mut variants, to_half_width(trimmed).nfc().collect());
    }
    if let Some(address) = canonical_address(identifier) {
        let decomposed = address.nfd().collect();
        push_unique(&mut variants, address);
        push_unique(&mut variants, decomposed);
    }
    variants.retain(|text| !text.is_empty());
    variants
}

/// Returns the variants of a text for comparison with a trimmed column. `btrim` removes only ASCII
/// spaces, so the variants that keep other whitespace are included.
#[must_use]
pub fn trimmed_text_variants(identifier: &str) -> Vec<String> {
    let mut variants = text_variants(trim(identifier));
    for text in text_variants(identifier.trim_matches(' ')) {
        push_unique(&mut variants, text);
    }
    variants
}

/// Returns the variants of a code with its spaces and hyphens removed, in NFC and NFD.
///
/// One set of variants has all Unicode spaces and hyphens removed. A second set has only the ASCII
/// ones removed, because the database strips only those from the column.
#[must_use]
pub fn code_variants(identifier: &str) -> Vec<String> {
    let strip = |is_separator: fn(char) -> bool| -> String {
        identifier.chars().filter(|c| !is_separator(*c)).collect()
    };
    let mut variants = text_variants(&strip(|c| is_space(c) || is_hyphen(c)));
    if !variants.is_empty() {
        for text in text_variants(&strip(|c| matches!(c, ' ' | '-'))) {
            push_unique(&mut variants, text);
        }
    }
    variants
}

/// Returns the variants of a phone number, reduced to digits and a plus sign.
///
/// `country` is the calling code that national numbers are assumed to have. If it is `None`, a
/// national number matches only itself. So does a number with neither a country code nor a trunk
/// prefix: 1512 3456789 could be in Germany, China or Texas.
#[must_use]
pub fn phone_variants(identifier: &str, country: Option<&str>) -> Vec<String> {
    parse_phone_number(identifier, country).0
}

/// Returns a phone number with its country code as digits only, as a numeric column stores it.
/// Returns `None` if the country is unknown.
#[must_use]
pub fn international_phone_number(identifier: &str, country: Option<&str>) -> Option<String> {
    parse_phone_number(identifier, country).1
}

/// Returns all variants of a phone number, and its international form if the country is known.
fn parse_phone_number(identifier: &str, country: Option<&str>) -> (Vec<String>, Option<String>) {
    let identifier = &to_half_width(trim(identifier));
    let digits = |text: &str| -> String {
        let dialed = text.chars().filter(|c| c.is_ascii_digit() || *c == '+');
        dialed.collect()
    };
    // Reduce the text as the database reduces the column, so that an identical stored value always
    // matches.
    let reduced = digits(&identifier.replace("(0)", ""));
    if reduced.bytes().filter(u8::is_ascii_digit).count() < MIN_PHONE_DIGITS {
        return (Vec::new(), None);
    }
    let before_zero = identifier
        .split_once("(0)")
        .map(|(before, _)| digits(before));
    let before_zero = before_zero.as_deref();
    // In +49 (0)151 or 49 (0)151, the zero is the trunk prefix for domestic calls.
    let begins_with_country = before_zero.is_some_and(|b| !b.is_empty() && country == Some(b));
    let with_country = identifier.starts_with('+') || identifier.starts_with("00");
    let given = if with_country || begins_with_country {
        reduced.clone()
    } else {
        digits(identifier)
    };
    let mut variants = vec![given.clone()];
    // Without its leading zero, (0)1512 3456789 would be a number in Texas.
    if before_zero.is_none_or(|b| !b.is_empty()) {
        push_unique(&mut variants, reduced);
    }
    let international = given.strip_prefix('+').or_else(|| given.strip_prefix("00"));
    let international = international.or_else(|| begins_with_country.then_some(&*given));
    let default_country = country.map(|code| (code, trunk_prefixes(code)));
    let max_national_len = country.and_then(max_national_digits);
    let number = international.map(str::to_owned).or_else(|| {
        let (code, trunks) = default_country?;
        if max_national_len.is_some_and(|max_national_len| given.len() > max_national_len)
            && given.starts_with(code)
        {
            return Some(given.clone());
        }
        let mut trunks = trunks
            .iter()
            .filter(|trunk| is_unambiguously_national(&given, trunk));
        let national_number = trunks.find_map(|trunk| given.strip_prefix(trunk))?;
        Some(format!("{code}{national_number}"))
    });
    let Some(mut number) = number else {
        return (variants, None);
    };
    if let Some((code, trunks)) = default_country
        && let Some(national_number) = number.strip_prefix(code).map(str::to_owned)
    {
        let has_zero_trunk = trunks.contains(&"0");
        // Strip a trunk prefix that follows the country code without parentheses.
        let national_number = match national_number.strip_prefix('0') {
            Some(rest) if has_zero_trunk => {
                number = format!("{code}{rest}");
                rest.to_owned()
            }
            _ => national_number,
        };
        for trunk in trunks {
            let variant = format!("{trunk}{national_number}");
            if is_unambiguously_national(&variant, trunk) {
                push_unique(&mut variants, variant);
            }
        }
        if has_zero_trunk {
            push_unique(&mut variants, format!("+{code}0{national_number}"));
        }
    }
    push_unique(&mut variants, format!("+{number}"));
    push_unique(&mut variants, format!("00{number}"));
    // Add the international form without a plus sign only if it cannot be a national number: either
    // all national numbers start with a zero, or it is longer than any national number and does not
    // start with a trunk prefix such as 8.
    let trunk = |trunk: &str| !trunk.is_empty() && number.starts_with(trunk);
    let has_country = match max_national_len {
        Some(max_national_len) => {
            number.len() > max_national_len
                && !trunk_prefixes(country.unwrap_or_default())
                    .iter()
                    .any(|t| trunk(t))
        }
        None => {
            default_country.is_some_and(|(_, trunks)| trunks == ["0"])
                && number.len() >= MIN_INTERNATIONAL_DIGITS
        }
    };
    if has_country {
        push_unique(&mut variants, number.clone());
    }
    (variants, Some(number))
}

/// Returns whether a number that starts with the trunk prefix `trunk` is certainly national. It
/// could otherwise be a foreign number that lacks its plus sign.
///
/// No country code starts with 0, or with 89 as Russian mobile numbers do. The trunk prefix 1
/// equals its own country code, so both readings agree.
fn is_unambiguously_national(number: &str, trunk: &str) -> bool {
    number.starts_with('0') || number.starts_with("89") && trunk == "8" || trunk == "1"
}

/// Normalizes an identifier for search: half-width, without whitespace, lowercase and in NFC.
#[must_use]
pub fn normalize(text: &str) -> String {
    let half_width = to_half_width(text);
    let without_spaces = half_width.chars().filter(|c| !is_space(*c));
    without_spaces.flat_map(char::to_lowercase).nfc().collect()
}

/// Removes the separators of a code, UUID or phone number, and the leading zeros of a number.
/// Returns `None` if the result would be the [normalized](normalize) form. Different data subjects
/// can have the same result, so never erase by it.
#[must_use]
pub fn fold(text: &str) -> Option<String> {
    if text.contains('@') {
        return None;
    }
    let normalized = normalize(text);
    let mut folded = normalized
        .replace("(0)", "")
        .replace(|c| is_hyphen(c) || "+()./{}".contains(c), "");
    if folded.bytes().all(|byte| byte.is_ascii_digit()) {
        folded = folded.trim_start_matches('0').to_owned();
    }
    (!folded.is_empty() && folded != normalized).then_some(folded)
}

/// Converts full-width letters, digits and punctuation, which Chinese and Japanese keyboards
/// produce, to ASCII.
fn to_half_width(text: &str) -> String {
    let convert = |c: char| match c {
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(c) - 0xfee0).unwrap_or(c),
        _ => c,
    };
    text.chars().map(convert).collect()
}

/// Trims whitespace, including zero-width characters.
#[must_use]
pub fn trim(text: &str) -> &str {
    text.trim_matches(is_space)
}

fn push_unique(variants: &mut Vec<String>, variant: String) {
    if !variants.contains(&variant) {
        variants.push(variant);
    }
}

/// Returns whether `c` is whitespace or one of the zero-width characters that copying and pasting
/// introduces.
fn is_space(c: char) -> bool {
    c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

fn is_hyphen(c: char) -> bool {
    matches!(
        c,
        '-' | '\u{ad}' | '\u{2010}'..='\u{2015}' | '\u{2212}' | '\u{fe63}' | '\u{ff0d}'
    )
}

/// Returns a country's trunk prefixes (dialed before the area code in domestic calls), longest
/// first. The default is 0.
fn trunk_prefixes(code: &str) -> &'static [&'static str] {
    match code {
        "1" | "692" => &["1", ""],
        "7" | "993" | "998" => &["8"],
        "36" => &["06"],
        "370" | "375" => &["8", "0"],
        "30" | "34" | "39" | "45" | "47" | "48" | "52" | "56" | "65" | "216" | "220" | "221"
        | "222" | "223" | "224" | "225" | "226" | "227" | "228" | "229" | "230" | "235" | "236"
        | "237" | "238" | "239" | "240" | "242" | "244" | "245" | "246" | "247" | "248" | "253"
        | "257" | "258" | "266" | "267" | "268" | "269" | "290" | "297" | "298" | "299" | "350"
        | "351" | "352" | "354" | "356" | "357" | "371" | "372" | "376" | "378" | "420" | "500"
        | "501" | "502" | "503" | "504" | "505" | "506" | "507" | "509" | "592" | "597" | "599"
        | "670" | "672" | "673" | "674" | "675" | "676" | "677" | "678" | "679" | "680" | "681"
        | "682" | "683" | "685" | "687" | "688" | "689" | "690" | "691" | "852" | "853" | "960"
        | "965" | "968" | "973" | "974" | "975" | "992" => &[""],
        _ => &["0"],
    }
}

/// Returns the maximum length of a national number in countries where the trunk prefix is often
/// omitted, such as (11) 91234-5678 in Brazil. In these countries, a number without an area code is
/// always shorter than one with it.
fn max_national_digits(code: &str) -> Option<usize> {
    match code {
        "7" | "57" | "90" | "91" => Some(10),
        "51" => Some(9),
        "54" | "55" | "86" => Some(11),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn text_variants_cover_trimming_and_unicode_forms() {
        assert_eq!(text_variants("ada@example.com"), ["ada@example.com"]);
        assert_eq!(
            text_variants(" 012\u{a0}\u{feff}"),
            [" 012\u{a0}\u{feff}", "012"]
        );
        assert_eq!(text_variants("zoe\u{308}"), ["zoe\u{308}", "zo\u{eb}"]);
        assert_eq!(text_variants("zo\u{eb}"), ["zo\u{eb}", "zoe\u{308}"]);
        assert_eq!(text_variants(""), [""; 0]);
        assert_eq!(text_variants("\u{200b}"), ["\u{200b}"]);
        assert_eq!(
            text_variants("\u{ff21}-\u{ff14}\u{ff17}"),
            ["\u{ff21}-\u{ff14}\u{ff17}", "A-47"]
        );
    }

    #[test]
    fn only_email_addresses_have_a_lowercase_variant() {
        assert_eq!(
            text_variants("Ana@Mail.example"),
            ["Ana@Mail.example", "ana@mail.example"]
        );
        for spelling in [" ZOE\u{308}@x.example\u{200b}", "Zo\u{eb}\u{ff20}x.example"] {
            assert_eq!(canonical_address(spelling).unwrap(), "zo\u{eb}@x.example");
        }
        for other in [
            "Ana",
            "@Ana.Example",
            "aB@cD",
            "Ana@.example",
            "A na@x.example",
            "Ana@@x.example",
            "https://x.example/@Ana.L",
            "Git@x.example:Ana/b.git",
        ] {
            assert_eq!(text_variants(other), [other]);
        }
    }

    #[test]
    fn code_variants_strip_spaces_and_hyphens() {
        assert_eq!(code_variants(" AB-1234 5 "), ["AB12345"]);
        assert_eq!(
            code_variants(" AB-12\u{2011}34"),
            ["AB1234", "AB12\u{2011}34"]
        );
        assert_eq!(code_variants("- -"), [""; 0]);
        assert_eq!(code_variants("AB.12/3"), ["AB.12/3"]);
    }

    #[test]
    fn normalize_removes_case_and_whitespace() {
        for input in [
            " Zoe\u{308}@Example.com\u{200b}",
            "zo\u{eb} @EXAMPLE.COM",
            "\u{ff3a}o\u{eb}\u{ff20}example\u{ff0e}com",
        ] {
            assert_eq!(normalize(input), "zo\u{eb}@example.com");
        }
    }

    fn phone_matches(number: &str, other: &str, country: Option<&str>) -> bool {
        // The database reduces the stored value to its digits and plus sign.
        let reduced: String = other
            .replace("(0)", "")
            .chars()
            .filter(|c| c.is_ascii_digit() || *c == '+')
            .collect();
        phone_variants(number, country).contains(&reduced)
    }

    #[test]
    fn phone_number_matches_across_formats() {
        let german = [
            "+49 151 234 5678",
            "0049-151-2345678",
            "0151/2345678",
            "+49 (0)151 2345678",
            "+4901512345678",
            "491512345678",
        ];
        for number in german {
            for other in german {
                // Without a plus sign, the input cannot be recognized as international.
                if number != "491512345678" {
                    assert!(phone_matches(number, other, Some("49")), "{number} {other}");
                }
            }
        }
        for (number, other, country) in [
            ("+1 555 123 4567", "1-555-123-4567", "1"),
            ("+39 06 1234567", "06 1234567", "39"),
            ("+7 912 3456789", "8 912 345-67-89", "7"),
            ("+36 20 1234567", "06 20 123 4567", "36"),
            ("+45 12 34 56 78", "0045 12345678", "45"),
            ("+55 11 91234-5678", "011 91234-5678", "55"),
            ("011 91234-5678", "5511912345678", "55"),
            ("098765 43210", "919876543210", "91"),
            ("+86 10 6552 9988", "010-65529988", "86"),
            ("79123456789", "8 912 345-67-89", "7"),
            ("49 (0)151 2345678", "0151 2345678", "49"),
        ] {
            assert!(
                phone_matches(number, other, Some(country)),
                "{number} {other}"
            );
            assert!(
                phone_matches(other, number, Some(country)),
                "{other} {number}"
            );
        }
        assert!(phone_matches(
            "+49 151 2345678",
            "0049 (0)151 2345678",
            None
        ));
        assert!(phone_matches("0151 2345678", "0151-2345678", None));
        let wide = "\u{ff10}\u{ff19}\u{ff10}\u{ff0d}1234\u{ff0d}5678";
        assert!(phone_matches(wide, "+81 90 1234 5678", Some("81")));
    }

    #[test]
    fn phone_number_always_matches_itself() {
        for number in ["49 (0)151 2345678", "12 (0) 345678", "0049 (0)151 2345678"] {
            for country in [None, Some("49"), Some("55"), Some("7")] {
                assert!(
                    phone_matches(number, number, country),
                    "{number} {country:?}"
                );
            }
        }
    }

    #[test]
    fn phone_number_does_not_match_foreign_numbers() {
        for (number, other, country) in [
            // Without a default country, a national number could be in any country.
            ("+49 151 2345678", "0151 2345678", None),
            ("0151 2345678", "+49 151 2345678", None),
            ("+49 151 2345678", "+43 151 2345678", Some("49")),
            ("+43 151 2345678", "0151 2345678", Some("49")),
            ("0151 2345678", "+43 151 2345678", Some("49")),
            // A US number that starts like a German international number.
            ("+49 30 123456", "493 012 3456", Some("1")),
            ("+49 30 123456", "493 012 3456", None),
            // Without an area code, the number exists in every town.
            ("+49 151 2345678", "2345678", Some("49")),
            ("+39 331 1234567", "0331 1234567", Some("39")),
            ("+49 151 2345678", "151 2345678", Some("49")),
            ("+55 11 91234-5678", "91234-5678", Some("55")),
            ("+351 912 345 678", "912 345 678", Some("55")),
            ("+55 11 91234-5678", "+1 191 234 5678", Some("55")),
            // Without a country code or trunk prefix, the number could be foreign.
            ("+86 151 2345 6789", "1 512 345 6789", Some("86")),
            ("+55 41 91234-5678", "+41 912 34 56 78", Some("55")),
            ("+55 41 91234-5678", "41 912 345 678", Some("55")),
            ("+1 493 012 3456", "49 30 123456", Some("1")),
            ("+34 687 123 456", "687 123456", Some("34")),
            ("+7 495 123-45-67", "84 95 123 4567", Some("7")),
            // A number in Vietnam and a number in Ryazan, Russia.
            ("+84 912 345 678", "8 491 234-56-78", Some("7")),
        ] {
            assert!(!phone_matches(number, other, country), "{number} {other}");
            assert!(!phone_matches(other, number, country), "{other} {number}");
        }
        assert!(!phone_matches(
            "(0)1512 3456789",
            "1 512 345 6789",
            Some("49")
        ));
        for invalid in ["", "n/a", "+", "1234", "(0)"] {
            assert_eq!(phone_variants(invalid, Some("49")), [""; 0]);
        }
    }

    proptest! {
        #[test]
        fn first_text_variant_is_the_input(text in "\\PC{1,20}") {
            prop_assert_eq!(text_variants(&text).remove(0), text);
        }

        /// Every variant identifies the same data subject as the input.
        #[test]
        fn text_variants_have_same_canonical_form(text in "[a-z\u{e9}\u{eb}\u{308} ]{1,8}") {
            let form = |t: &str| to_half_width(trim(t)).nfc().collect::<String>();
            for spelling in text_variants(&text) {
                prop_assert_eq!(form(&spelling), form(&text));
            }
        }

        #[test]
        fn numbers_of_different_countries_share_no_variant(
            a in "[1-9][0-9]{8,9}", b in "[1-9][0-9]{8,9}", home in prop::sample::select(vec![None, Some("49"), Some("1"), Some("39"), Some("55"), Some("7")])
        ) {
            let (number, other) = (phone_variants(&format!("+49{a}"), home), phone_variants(&format!("+43{b}"), home));
            prop_assert!(number.iter().all(|s| !other.contains(s)), "{:?} {:?}", number, other);
        }
    }
}
