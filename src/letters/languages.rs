//! Checks language tags, and selects the language for a browser.

use std::collections::BTreeSet;

/// Accepts language tags such as `de`, `pt-BR` and `zh-Hant`.
#[must_use]
pub fn is_language_tag(tag: &str) -> bool {
    let (language, subtag) = tag
        .split_once('-')
        .map_or((tag, None), |(l, p)| (l, Some(p)));
    let subtag = subtag.is_none_or(|subtag| {
        matches!(subtag.len(), 2 | 4) && subtag.bytes().all(|b| b.is_ascii_alphabetic())
    });
    subtag && matches!(language.len(), 2 | 3) && language.bytes().all(|b| b.is_ascii_lowercase())
}

/// Returns the `requested` language if it is available, or else the first available one in an
/// `Accept-Language` header, which browsers send in order of preference.
#[must_use]
pub fn negotiate_language<'a>(
    available: &BTreeSet<&'a str>,
    requested: Option<&str>,
    accepted: Option<&str>,
) -> Option<&'a str> {
    let preferred = accepted.unwrap_or_default().split(',').flat_map(|part| {
        let tag = part.split(';').next().unwrap_or("").trim();
        // Fall back from a regional tag such as `de-AT` to its base language.
        [tag, tag.split('-').next().unwrap_or("")]
    });
    requested
        .into_iter()
        .chain(preferred)
        .find_map(|tag| available.get(tag).copied())
}
