//! Checks that a privacy request has the identifiers, such as a customer ID or an email address,
//! that a connector needs to find the data subject in a target system.
//!
//! A missing identifier is an error only if the target requires it. An empty value is an error even
//! in an optional identifier.

use domicile_api::rights_targets::IdentifierRequirements;
use domicile_requests::identifier_variants::trim;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Returns the first value of a required identifier.
///
/// Fails if the identifier is missing or any of its values is empty. An empty value would match
/// every data subject whose identifier is unknown.
pub fn required_value<'a>(
    identifiers: &'a Identifiers,
    name: &str,
) -> Result<&'a str, TargetError> {
    let first = optional_values(identifiers, name)?.first();
    first.map(String::as_str).ok_or_else(|| missing_error(name))
}

/// Returns the values of an optional identifier, or an empty slice if the request lacks it. Fails
/// if any value is empty.
pub fn optional_values<'a>(
    identifiers: &'a Identifiers,
    name: &str,
) -> Result<&'a [String], TargetError> {
    let values = identifiers.values(name);
    if values.iter().any(|value| trim(value).is_empty()) {
        return Err(TargetError::new(
            FailureReason::Identifier,
            format!(
                "identifier {name} of the request is empty, and an empty value cannot identify a data subject"
            ),
        ));
    }
    Ok(values)
}

/// Checks that the request has enough identifiers to search every table or collection of a target.
///
/// A table can have alternative rules, such as one that searches by customer ID and one by email
/// address. The identifiers of one alternative are then enough.
///
/// An identifier that identity resolution has waived is not missing. Its rules match nothing.
pub fn check_requirements(
    identifiers: &Identifiers,
    requirements: &IdentifierRequirements,
) -> Result<(), TargetError> {
    let missing = requirements.missing(|name| identifiers.has(name) || identifiers.is_waived(name));
    missing.map_or(Ok(()), |missing| Err(missing_error(&missing.description)))
}

fn missing_error(names: &str) -> TargetError {
    TargetError::new(
        FailureReason::Identifier,
        format!(
            "the request has no {names}, which this target requires to find the data subject: obtain the missing value and submit the \
             request again"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_empty_and_missing_identifiers() {
        let identifiers = |value: &str| Identifiers::from_iter([("a", value)]);
        assert_eq!(required_value(&identifiers("12"), "a"), Ok("12"));
        for empty in ["", " ", "\t\n", "\u{200b}"] {
            let failure = required_value(&identifiers(empty), "a").unwrap_err();
            assert_eq!(failure.reason, FailureReason::Identifier);
            // An empty value is also rejected next to a valid one.
            let two = Identifiers::from_iter([("a", "12"), ("a", empty)]);
            assert!(required_value(&two, "a").is_err());
        }
        let failure = required_value(&identifiers("12"), "b").unwrap_err();
        assert_eq!(failure.reason, FailureReason::Identifier);
        assert!(failure.detail.contains(" b,"), "{failure}");
    }
}
