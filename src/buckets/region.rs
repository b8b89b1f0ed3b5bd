//! Parses the cloud region names (such as `eu-west-1`) that S3-compatible object stores report for
//! a bucket.
//!
//! Text that is not a plausible region name is discarded, so that arbitrary text from the server
//! never reaches an error message.

use crate::xml::XmlElement;

/// Returns the region in a `GetBucketLocation` response, or `None` if it is empty or invalid.
pub fn parse_bucket_location(response: &XmlElement) -> Option<&str> {
    match response.text.trim() {
        "EU" => Some("eu-west-1"),
        text => validate_region_name(text),
    }
}

/// Returns `text` if it is a plausible region name.
pub fn validate_region_name(text: &str) -> Option<&str> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || c == '-';
    (!text.is_empty() && text.len() <= 32 && text.chars().all(is_name_char)).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_location_constraint() {
        let parse = |text: &str| {
            parse_bucket_location(&XmlElement::parse(format!("<L>{text}</L>").as_bytes()).unwrap())
                .map(str::to_owned)
        };
        assert_eq!(parse("eu-central-1").as_deref(), Some("eu-central-1"));
        assert_eq!(parse("EU").as_deref(), Some("eu-west-1"));
        assert_eq!(parse(""), None);
    }
}
