//! The values that staff have accepted for a correction request. They are encrypted with the
//! request's key, and go to the webhooks and manual targets that take corrections.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::civil::Date;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError, is_single_line};
use crate::encryption::{CryptoError, Keyring, WrappedKey};
use crate::pool::Query;
use domicile_requests::model::CorrectionValues;

const MAX_FIELDS: usize = 20;
const MAX_FIELD_NAME_CHARS: usize = 64;
const MAX_VALUE_CHARS: usize = 500;
/// Binds a ciphertext to its use as corrected values.
pub(crate) const CORRECTION_PURPOSE: &str = "correction";

const ENTER_CORRECTION_QUERY: Query = Query {
    sql: "SELECT staff.enter_correction($1, $2, $3, $4)",
    types: &[Type::UUID, Type::TEXT, Type::BYTEA, Type::BYTEA],
    timeout: Duration::from_secs(5),
};

/// Parses lines of the form `field: value`.
pub fn parse_correction(text: &str) -> Result<CorrectionValues, CaseworkError> {
    let mut values = BTreeMap::new();
    for (line, number) in text.lines().zip(1_usize..) {
        let problem = match line.split_once(':') {
            None if line.trim().is_empty() => continue,
            None => "needs a colon between the field name and the value",
            Some((name, _)) if values.contains_key(name.trim()) => {
                "repeats a field name; enter each field once"
            }
            Some((name, value)) => {
                values.insert(name.trim().to_owned(), value.trim().to_owned());
                continue;
            }
        };
        let remedy = format!("line {number} {problem}");
        return Err(CaseworkError::invalid("values", remedy));
    }
    Ok(CorrectionValues(values))
}

fn validate(values: &CorrectionValues) -> Result<(), CaseworkError> {
    let is_name = |name: &String| is_single_line(name, MAX_FIELD_NAME_CHARS);
    let is_value = |value: &String| value.is_empty() || is_single_line(value, MAX_VALUE_CHARS);
    let remedy = if !(1..=MAX_FIELDS).contains(&values.0.len()) {
        format!("enter 1 to {MAX_FIELDS} fields")
    } else if !values.0.keys().all(is_name) {
        format!("each field name must be one line of 1 to {MAX_FIELD_NAME_CHARS} characters")
    } else if !values.0.values().all(is_value) {
        format!("each value must be one line of at most {MAX_VALUE_CHARS} characters")
    } else {
        return Ok(());
    };
    Err(CaseworkError::invalid("values", remedy))
}

impl Keyring {
    /// Decrypts the values of a correction. Fails like [`Self::decrypt_identifiers`].
    pub fn decrypt_correction(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
        ciphertext: &[u8],
    ) -> Result<CorrectionValues, CryptoError> {
        let key = WrappedKey {
            request,
            epoch: key_epoch,
            bytes: wrapped_key.to_vec(),
        };
        self.decrypt_json(&key, CORRECTION_PURPOSE, ciphertext)
    }
}

impl Casework {
    /// Stores the accepted values and starts the correction. Different values replace the earlier
    /// ones, and go to every target again. The caller must notify the workers.
    pub async fn enter_correction(
        &self,
        id: Uuid,
        values: &CorrectionValues,
    ) -> Result<(), CaseworkError> {
        validate(values)?;
        let fields = values.0.iter();
        let parts: Vec<&str> = fields
            .flat_map(|(name, value)| [name.as_str(), value.as_str()])
            .collect();
        let hash = self.keyring.hash_input(id, &parts);
        let key = self.request_key(id).await?;
        let ciphertext = self
            .keyring
            .encrypt_json(&key, CORRECTION_PURPOSE, values)?;
        let params: [&(dyn ToSql + Sync); 4] = [&id, &self.actor, &ciphertext, &hash.as_slice()];
        self.apply(&ENTER_CORRECTION_QUERY, &params).await
    }
}
