//! Parses the region names that object stores report.
//!
//! Text that is not a plausible region name is discarded, so that it never reaches a message.

use crate::xml::Element;

/// Returns the region in a `GetBucketLocation` response, or `None` if it is empty or invalid.
pub fn location(answer: &Element) -> Option<&str> {
    match answer.text.trim() {
        "EU" => Some("eu-west-1"),
        text => region_name(text),
    }
}

/// Returns `text` if it is a plausible region name.
pub fn region_name(text: &str) -> Option<&str> {
    let name = |c: char| c.is_ascii_alphanumeric() || c == '-';
    (!text.is_empty() && text.len() <= 32 && text.chars().all(name)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_region() {
        let found = |text: &str| {
            location(&Element::parse(format!("<L>{text}</L>").as_bytes()).unwrap())
                .map(str::to_owned)
        };
        assert_eq!(found("eu-central-1").as_deref(), Some("eu-central-1"));
        assert_eq!(found("EU").as_deref(), Some("eu-west-1"));
        assert_eq!(found(""), None);
    }
}
