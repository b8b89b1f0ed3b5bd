//! Encodes and decodes the values that the web console's forms carry: the version of a privacy
//! request, identifiers and enum names.

use domicile_ledger::actions::RequestVersion;
use domicile_requests::model::Identifiers;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes a request's version as `STATE.LAST_ENTRY_ID` for a hidden form field. It lets an action
/// be rejected if the request changed after the page was loaded.
pub(super) fn encode_version(version: RequestVersion) -> String {
    format!("{}.{}", to_wire_name(&version.state), version.last_entry_id)
}

pub(super) fn decode_version(text: &str) -> Option<RequestVersion> {
    let (state, entry) = text.split_once('.')?;
    Some(RequestVersion {
        state: from_wire_name(state)?,
        last_entry_id: entry.parse().ok().filter(|entry| *entry >= 0)?,
    })
}

/// Returns the trimmed, non-empty lines of all form fields with this name.
pub(super) fn field_values<'a>(fields: &'a [(String, String)], name: &str) -> Vec<&'a str> {
    let lines = fields
        .iter()
        .filter(|(field, _)| field == name)
        .flat_map(|(_, value)| value.lines());
    lines
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect()
}

/// Returns the values of the fields `identifier.NAME`.
pub(super) fn identifier_values(fields: &[(String, String)], names: &[String]) -> Identifiers {
    let mut identifiers = Identifiers::default();
    for name in names {
        for value in field_values(fields, &format!("identifier.{name}")) {
            identifiers.add(name, value);
        }
    }
    identifiers
}

/// Returns the name under which serde serializes a unit variant.
pub(super) fn to_wire_name<T: Serialize>(value: &T) -> String {
    let value = serde_json::to_value(value).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}

/// Parses a unit variant from its serde name.
pub(super) fn from_wire_name<T: DeserializeOwned>(name: &str) -> Option<T> {
    serde_json::from_value(name.into()).ok()
}

#[cfg(test)]
mod tests {
    use domicile_requests::model::RequestState;

    use super::*;

    #[test]
    fn request_version_round_trips() {
        let version = RequestVersion {
            state: RequestState::AwaitingApproval,
            last_entry_id: 17,
        };
        assert_eq!(encode_version(version), "awaiting-approval.17");
        assert_eq!(decode_version(&encode_version(version)), Some(version));
        for invalid in ["", "open", "open.", "open.-1", "nothing.0", "open.0.1"] {
            assert_eq!(decode_version(invalid), None, "{invalid}");
        }
    }
}
