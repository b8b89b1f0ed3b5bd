//! Stores the codes with which visitors of the portal prove that they control a mailbox.
//!
//! `functions/verification.sql` enforces the limits and lifetimes. The ledger sees only keyed hashes
//! of tokens, codes and mailboxes, and one ciphertext for the worker that sends the email.

use std::time::Duration;

use domicile_requests::notices::{NoticeFailure, Recipient};
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use tokio_postgres::types::{FromSqlOwned, ToSql, Type};
use uuid::Uuid;

use super::encryption::{CryptoError, Keyring, pad};
use super::error::LedgerError;
use super::exports::RedactedBytes;
use super::json::{decode_error, parse_variant};
use super::pool::Query;
use super::{KeyedHash, Ledger};

const TIMEOUT: Duration = Duration::from_secs(5);
const QUEUE_CODE_QUERY: Query = Query {
    sql: "SELECT gateway.queue_code($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::BYTEA,
        Type::BYTEA,
        Type::UUID,
        Type::BYTEA,
        Type::BYTEA,
        Type::INT4,
    ],
    timeout: TIMEOUT,
};
const CHECK_CODE_QUERY: Query = Query {
    sql: "SELECT gateway.check_code($1, $2)",
    types: &[Type::BYTEA, Type::BYTEA],
    timeout: TIMEOUT,
};
const VERIFIED_ADDRESS_QUERY: Query = Query {
    sql: "SELECT gateway.verified_address($1)",
    types: &[Type::BYTEA],
    timeout: TIMEOUT,
};
const COUNT_OPT_OUT_QUERY: Query = Query {
    sql: "SELECT gateway.count_portal_opt_out($1)",
    types: &[Type::INT4],
    timeout: TIMEOUT,
};
const CODE_DELAY_QUERY: Query = Query {
    sql: "SELECT gateway.code_delay('{submit,export}')",
    types: &[],
    timeout: TIMEOUT,
};
const CLAIM_QUERY: Query = Query {
    sql: "SELECT token_hash, ciphertext, request, epoch, wrapped_key, recipient, now() FROM worker.claim_codes($1)",
    types: &[Type::INT4],
    timeout: TIMEOUT,
};
const FINISH_QUERY: Query = Query {
    sql: "SELECT worker.finish_codes($1, $2)",
    types: &[Type::BYTEA_ARRAY, Type::BYTEA_ARRAY],
    timeout: TIMEOUT,
};
const PURGE_QUERY: Query = Query {
    sql: "SELECT worker.purge_verifications()",
    types: &[],
    timeout: Duration::from_secs(20),
};

/// The keyed hash of a visitor's token.
#[derive(Clone, Copy)]
pub struct SessionKey(pub(super) KeyedHash);

impl SessionKey {
    #[must_use]
    pub fn new(keyring: &Keyring, token: &str) -> Self {
        Self(keyring.hash_for_verification(&["token", token]))
    }

    fn hash_code(&self, keyring: &Keyring, code: &str) -> KeyedHash {
        keyring.hash_for_verification(&["code", &hex::encode(self.0), code])
    }

    /// Binds the ciphertext to its row, so that no session can present another's address.
    fn purpose(&self) -> String {
        format!("verification/{}", hex::encode(self.0))
    }

    fn decrypt(&self, keyring: &Keyring, ciphertext: &[u8]) -> Result<CodeSecrets, CryptoError> {
        let plaintext = keyring.decrypt_token(&self.purpose(), ciphertext)?;
        serde_json::from_slice(&plaintext).map_err(|_| CryptoError::Decrypt)
    }

    /// Decrypts the result of [`Ledger::verified_address`].
    pub fn decrypt_address(
        &self,
        keyring: &Keyring,
        ciphertext: &[u8],
    ) -> Result<Recipient, CryptoError> {
        let address = self.decrypt(keyring, ciphertext)?.address;
        address
            .as_deref()
            .and_then(Recipient::parse)
            .ok_or(CryptoError::Decrypt)
    }
}

#[derive(Serialize, Deserialize)]
struct CodeSecrets {
    code: String,
    language: Option<String>,
    address: Option<String>,
}

/// Where a code goes.
pub enum Mailbox {
    Address(Recipient),
    /// The recipient of this request's export, if it is released.
    Export(Uuid),
}

/// A code in the form that the ledger stores.
pub struct EncryptedCode {
    session: SessionKey,
    mailbox_hash: KeyedHash,
    request: Option<Uuid>,
    code_hash: KeyedHash,
    ciphertext: Vec<u8>,
}

impl EncryptedCode {
    pub fn new(
        keyring: &Keyring,
        session: SessionKey,
        mailbox: &Mailbox,
        code: &str,
        language: Option<String>,
    ) -> Result<Self, CryptoError> {
        let (counted_as, address, request) = match mailbox {
            Mailbox::Address(address) => (
                without_variations(address.as_str()),
                Some(address.as_str().to_owned()),
                None,
            ),
            Mailbox::Export(id) => (id.to_string(), None, Some(*id)),
        };
        let secrets = CodeSecrets {
            code: code.to_owned(),
            language,
            address,
        };
        let plaintext = pad(serde_json::to_vec(&secrets).map_err(|_| CryptoError::Encrypt)?);
        Ok(Self {
            session,
            mailbox_hash: keyring.hash_for_verification(&["mailbox", &counted_as]),
            request,
            code_hash: session.hash_code(keyring, code),
            ciphertext: keyring.encrypt_token(&session.purpose(), &plaintext)?,
        })
    }
}

/// Removes the case and the `+tag`, with which a visitor could evade the limit of a mailbox.
fn without_variations(address: &str) -> String {
    let (local_part, domain) = address.split_once('@').unwrap_or((address, ""));
    let user = local_part.split('+').next().unwrap_or_default();
    format!("{user}@{domain}").to_ascii_lowercase()
}

/// See `gateway.queue_code`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QueueResult {
    Queued,
    Delayed,
    Conflict,
    MailboxLimit,
    WorkflowLimit,
}

/// See `gateway.check_code`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CodeCheck {
    Submit,
    Export,
    Wrong,
    Expired,
}

/// A code that one worker may send during the next 30 seconds.
pub struct ClaimedCode {
    pub session: SessionKey,
    /// `NoAddress` if the export is not released.
    pub email: Result<CodeEmail, NoticeFailure>,
}

/// Has no `Debug`, so that it cannot be logged.
pub struct CodeEmail {
    /// The time of the claim, by the ledger's clock.
    pub claimed_at: Timestamp,
    pub recipient: Recipient,
    pub code: String,
    pub language: Option<String>,
}

impl Ledger {
    /// Queues the email with a code. On return, it is replicated to the quorum. The call is idempotent.
    pub async fn queue_code(
        &self,
        code: &EncryptedCode,
        max_per_hour: i32,
    ) -> Result<QueueResult, LedgerError> {
        let params: [&(dyn ToSql + Sync); 6] = [
            &RedactedBytes(&code.session.0),
            &RedactedBytes(&code.mailbox_hash),
            &code.request,
            &RedactedBytes(&code.code_hash),
            &RedactedBytes(&code.ciphertext),
            &max_per_hour,
        ];
        parse_variant(self.query_value(&QUEUE_CODE_QUERY, &params).await?)
    }

    /// Counts an attempt, and opens the session if the code is right.
    pub async fn check_code(
        &self,
        keyring: &Keyring,
        session: SessionKey,
        code: &str,
    ) -> Result<CodeCheck, LedgerError> {
        let code_hash = session.hash_code(keyring, code);
        let params: [&(dyn ToSql + Sync); 2] =
            [&RedactedBytes(&session.0), &RedactedBytes(&code_hash)];
        parse_variant(self.query_value(&CHECK_CODE_QUERY, &params).await?)
    }

    /// Returns the encrypted address of a session for submitting requests, unless it has expired.
    pub async fn verified_address(
        &self,
        session: SessionKey,
    ) -> Result<Option<Vec<u8>>, LedgerError> {
        self.query_value(&VERIFIED_ADDRESS_QUERY, &[&RedactedBytes(&session.0)])
            .await
    }

    /// Counts an opt-out from the portal. Returns false if the hourly limit is reached.
    pub async fn count_portal_opt_out(&self, max_per_hour: i32) -> Result<bool, LedgerError> {
        self.query_value(&COUNT_OPT_OUT_QUERY, &[&max_per_hour])
            .await
    }

    /// Returns the seconds for which the oldest unsent code has waited for the relay.
    pub async fn code_delay(&self) -> Result<f64, LedgerError> {
        self.query_value(&CODE_DELAY_QUERY, &[]).await
    }

    /// Claims up to `max_rows` unsent codes, and decrypts them.
    pub async fn claim_codes(
        &self,
        keyring: &Keyring,
        max_rows: i32,
    ) -> Result<Vec<ClaimedCode>, LedgerError> {
        let rows = self.pool.query(&CLAIM_QUERY, &[&max_rows]).await?;
        rows.iter().map(|row| decode_claim(row, keyring)).collect()
    }

    /// Records the codes that need no further attempt, and those that the relay has deferred.
    pub async fn finish_codes(
        &self,
        done: &[SessionKey],
        deferred: &[SessionKey],
    ) -> Result<(), LedgerError> {
        let [done, deferred] = [done, deferred]
            .map(|keys| Vec::from_iter(keys.iter().map(|key| RedactedBytes(&key.0))));
        self.pool.query(&FINISH_QUERY, &[&done, &deferred]).await?;
        Ok(())
    }

    /// Deletes the addresses, codes and counters that have expired.
    pub async fn purge_verifications(&self) -> Result<(), LedgerError> {
        self.pool.query(&PURGE_QUERY, &[]).await?;
        Ok(())
    }

    pub(super) async fn query_value<T: FromSqlOwned>(
        &self,
        query: &Query,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<T, LedgerError> {
        let rows = self.pool.query(query, params).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}

fn decode_claim(row: &Row, keyring: &Keyring) -> Result<ClaimedCode, LedgerError> {
    let token_hash: &[u8] = row.try_get(0)?;
    let session = SessionKey(token_hash.try_into().map_err(|_| decode_error())?);
    let export_recipient = match row.try_get::<_, Option<Date>>(3)? {
        Some(epoch) => {
            keyring.decrypt_recipient(row.try_get(2)?, epoch, row.try_get(4)?, row.try_get(5)?)
        }
        None => Err(NoticeFailure::NoAddress),
    };
    let claimed_at = row.try_get(6)?;
    let secrets = session.decrypt(keyring, row.try_get(1)?);
    let email = secrets
        .map_err(|_| NoticeFailure::KeyUnavailable)
        .and_then(|secrets| {
            let address = secrets.address.as_deref().and_then(Recipient::parse);
            Ok(CodeEmail {
                claimed_at,
                recipient: address.map_or(export_recipient, Ok)?,
                code: secrets.code,
                language: secrets.language,
            })
        });
    Ok(ClaimedCode { session, email })
}
