//! Converts between Rust values and the JSON and enum names that the SQL functions of the ledger
//! take and return.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::LedgerError;

/// Returns the serde name of a unit enum variant.
pub(crate) fn variant_name<T: Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(name)) => name,
        // The ledger's constraints reject an empty string.
        _ => String::new(),
    }
}

/// Returns the JSON string that PostgreSQL converts to this `bytea`.
pub(crate) fn encode_bytea(bytes: impl AsRef<[u8]>) -> String {
    format!("\\x{}", hex::encode(bytes))
}

/// Truncates a time to PostgreSQL's precision. The server would round the last instant of a day up to
/// the next day.
pub(crate) fn encode_time(time: jiff::Timestamp) -> String {
    format!("{time:.6}")
}

/// Parses a unit enum variant from its serde name.
pub(crate) fn parse_variant<T: DeserializeOwned>(name: String) -> Result<T, LedgerError> {
    decode_json(serde_json::Value::String(name))
}

/// Deserializes a JSON value that the ledger returned.
pub(crate) fn decode_json<T: DeserializeOwned>(value: serde_json::Value) -> Result<T, LedgerError> {
    // Discard the parser's error, because it quotes the value.
    serde_json::from_value(value).map_err(|_| decode_error())
}

/// Returns the error for a result that cannot be decoded, for example a request kind that only a
/// newer gateway knows. `DR005` is a project-defined code in the format of a SQLSTATE.
pub(crate) fn decode_error() -> LedgerError {
    LedgerError::Rejected("DR005".to_owned())
}
