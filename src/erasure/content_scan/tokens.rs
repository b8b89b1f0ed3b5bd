//! Extracts email addresses, UUIDs and phone numbers from text, JSON and arrays. Performs no I/O.

use std::borrow::Cow;

use memchr::{memchr, memchr_iter};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenKind {
    Email,
    Uuid,
    Phone,
}

/// The limits of RFC 5321.
const MAX_LOCAL_CHARS: usize = 64;
const MAX_DOMAIN_CHARS: usize = 255;
const FILE_EXTENSIONS: [&str; 16] = [
    "csv", "eml", "gz", "html", "jpeg", "jpg", "json", "log", "mbox", "pdf", "png", "tar", "txt",
    "xlsx", "xml", "zip",
];
const UUID_LENGTH: usize = 36;
/// The scripts from here on put no space between words, so they end an address.
const FIRST_CJK_CHAR: char = '\u{2e80}';

/// Passes each token of the given kinds to `visit`.
pub fn extract(text: &str, kinds: &[TokenKind], mut visit: impl FnMut(TokenKind, &str)) {
    let text = unescape(text);
    for &kind in kinds {
        let visit = |token| visit(kind, token);
        match kind {
            TokenKind::Email => memchr_iter(b'@', text.as_bytes())
                .filter_map(|at| email_at(&text, at))
                .flat_map(|address| {
                    std::iter::successors(Some(address), |address| strip_trailer(address))
                })
                .for_each(visit),
            TokenKind::Uuid => memchr_iter(b'-', text.as_bytes())
                .filter_map(|at| uuid_at(&text, at))
                .for_each(visit),
            TokenKind::Phone => phone_numbers(&text).for_each(visit),
        }
    }
}

/// Decodes PostgreSQL's text form of a `bytea`, or of an array of them.
fn decode_bytea(text: &str) -> Option<String> {
    let elements = text.strip_prefix("\\x").or_else(|| {
        text.strip_prefix('{')?
            .trim_start_matches("NULL,")
            .strip_prefix(r#""\\x"#)
    })?;
    let mut bytes = Vec::with_capacity(elements.len() / 2);
    for digits in elements
        .split(['\\', 'x', '"', ',', '}'])
        .filter(|digits| *digits != "NULL")
    {
        bytes.extend(hex::decode(digits).ok()?);
        bytes.push(b'\n');
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Decodes the escapes of JSON, at any depth of nesting, and those of URLs that occur in addresses.
fn unescape(text: &str) -> Cow<'_, str> {
    let mut text = decode_bytea(text).map_or(Cow::Borrowed(text), Cow::Owned);
    if memchr(b'%', text.as_bytes()).is_some() && text.contains("%40") {
        text = text
            .replace("%40", "@")
            .replace("%2B", "+")
            .replace("%20", " ")
            .into();
    }
    if memchr(b'\\', text.as_bytes()).is_none() {
        return text;
    }
    let mut parts = text.split('\\');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts.filter(|part| !part.is_empty()) {
        let unicode = part.strip_prefix('u').and_then(|rest| {
            let (digits, rest) = rest.split_at_checked(4)?;
            Some((
                char::from_u32(u32::from_str_radix(digits, 16).ok()?).unwrap_or('\n'),
                rest,
            ))
        });
        let (character, rest) =
            unicode.unwrap_or(('\n', part.strip_prefix(['n', 'r', 't']).unwrap_or(part)));
        decoded.push(character);
        decoded.push_str(rest);
    }
    decoded.into()
}

fn email_at(text: &str, at: usize) -> Option<&str> {
    let is_letter = |c: char| {
        c.is_ascii_alphanumeric()
            || !c.is_ascii()
                && c < FIRST_CJK_CHAR
                && (c.is_alphanumeric() || ('\u{300}'..'\u{370}').contains(&c))
    };
    let (before, after) = (text.get(..at)?, text.get(at + 1..)?);
    let local = before
        .chars()
        .rev()
        .take(MAX_LOCAL_CHARS)
        .take_while(|c| is_letter(*c) || matches!(c, '.' | '_' | '+' | '-' | '\''));
    let local = before.get(at - local.map(char::len_utf8).sum::<usize>()..)?;
    let domain = after
        .chars()
        .take(MAX_DOMAIN_CHARS)
        .take_while(|c| is_letter(*c) || matches!(c, '.' | '-'));
    let domain = after.get(..domain.map(char::len_utf8).sum())?;
    let (local, domain) = (
        local.trim_start_matches(['.', '-', '\'']),
        domain.trim_end_matches(['.', '-']),
    );
    text.get(at - local.len()..=at + domain.len())
        .filter(|_| !local.is_empty() && domain.contains('.'))
}

/// Removes a last label that is a file extension or starts a sentence. Any other makes it another person's address.
fn strip_trailer(address: &str) -> Option<&str> {
    let (rest, label) = address.rsplit_once('.')?;
    let is_word = label.starts_with(char::is_uppercase) && label.ends_with(char::is_lowercase);
    ((is_word || FILE_EXTENSIONS.contains(&label)) && rest.split_once('@')?.1.contains('.'))
        .then_some(rest)
}

/// Returns the UUID whose first hyphen is at `at`.
fn uuid_at(text: &str, at: usize) -> Option<&str> {
    let candidate = text.get(at.checked_sub(8)?..)?.get(..UUID_LENGTH)?;
    let fits = |(index, byte): (usize, u8)| {
        if matches!(index, 8 | 13 | 18 | 23) {
            byte == b'-'
        } else {
            byte.is_ascii_hexdigit()
        }
    };
    candidate.bytes().enumerate().all(fits).then_some(candidate)
}

/// Returns the numbers that are formatted as only phone numbers are. Among a million erased numbers, a plain
/// one would often match by chance.
fn phone_numbers(text: &str) -> impl Iterator<Item = &str> {
    let runs = text.split(|c| !matches!(c, '0'..='9' | '+' | '(' | ')' | ' ' | '-' | '.' | '/'));
    runs.filter(|run| run.len() > 8).filter_map(|run| {
        let number = run
            .trim_start_matches([' ', '-', '.', '/', ')'])
            .trim_end_matches(|c: char| !c.is_ascii_digit());
        let number = number
            .strip_prefix('(')
            .filter(|rest| !rest.contains(')'))
            .unwrap_or(number);
        let groups = Vec::from_iter(
            number
                .split(|c: char| !c.is_ascii_digit())
                .map(str::len)
                .filter(|length| *length > 0),
        );
        let is_national = groups == [3, 3, 4]
            || groups.len() > 1
                && number.starts_with(['0', '('])
                && !number.get(2..)?.contains('+');
        let min_digits = if number.starts_with('+') {
            8
        } else {
            is_national.then_some(10)?
        };
        (min_digits..=17)
            .contains(&groups.iter().sum::<usize>())
            .then_some(number)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str) -> String {
        let mut found = Vec::new();
        extract(
            text,
            &[TokenKind::Email, TokenKind::Uuid, TokenKind::Phone],
            |_, token| found.push(token.to_owned()),
        );
        found.join("|")
    }

    #[test]
    fn finds_whole_tokens_in_any_surroundings() {
        for (text, expected) in [
            (
                "Write to 'o'neil+a@x.co.uk'. Or <B@x.de>.",
                "o'neil+a@x.co.uk|B@x.de",
            ),
            (
                r#"{"a": "Hi,\nj\u00f6rg@x.de\u003e", "b": "{\"c\": \"\\tbo@x.de\"}"}"#,
                "jörg@x.de|bo@x.de",
            ),
            (
                "{a@x.de,\"b@x.de\"} /out?to=c%2B1%40x.de&n=1",
                "a@x.de|b@x.de|c+1@x.de",
            ),
            ("请联系li@x.cn谢谢", "li@x.cn"),
            (
                "out/a@x.de.csv b@x.de.Then",
                "a@x.de.csv|a@x.de|b@x.de.Then|b@x.de",
            ),
            (r"\xff006140782e646500", "a@x.de"),
            (
                r#"{NULL,"\\x6140782e6465",NULL,"\\x6240782e6465"}"#,
                "a@x.de|b@x.de",
            ),
            (
                "user-0190A1B2-c3d4-7e5f-8a6b-7c8d9e0f1a2b.png",
                "0190A1B2-c3d4-7e5f-8a6b-7c8d9e0f1a2b",
            ),
            (
                "Call (+49 151 2345678), or (415) 555-0100.",
                "+49 151 2345678|(415) 555-0100",
            ),
            ("@handle a@b 2027-01-02 10:00:00.123456+00, 4155550100", ""),
        ] {
            assert_eq!(tokens(text), expected, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn finds_an_address_between_any_text(before in ".*", after in ".*") {
            let found = tokens(&serde_json::json!([format!("{before}\nuna@x.de\t{after}")]).to_string());
            proptest::prop_assert!(found.split('|').any(|token| token == "una@x.de"));
        }
    }
}
