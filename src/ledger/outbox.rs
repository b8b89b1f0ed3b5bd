//! Reads and updates the outbox: the letters (notices) that workers send to data subjects by email.
//!
//! `functions/outbox.sql` decides when a letter is queued, retried and assigned to staff.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use serde::Serialize;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use super::Ledger;
use super::encryption::{Keyring, WrappedKey};
use super::error::LedgerError;
use super::json::{decode_error, decode_json, parse_variant};
use super::notes::{NOTE_PURPOSE, Note};
use super::pool::Query;
use domicile_requests::actions::{Letter, SentLetter};
use domicile_requests::notices::{NoticeFailure, NoticeState, Recipient};
use domicile_requests::view::RequestView;

const CLAIM_QUERY: Query = Query {
    sql: "SELECT letter, request_view, claimed_at, epoch, wrapped_key, recipient FROM worker.claim_letters($1)",
    types: &[Type::INT4],
    timeout: Duration::from_secs(10),
};
const FINISH_QUERY: Query = Query {
    sql: "SELECT worker.finish_notices($1)",
    types: &[Type::JSONB],
    timeout: Duration::from_secs(10),
};

/// A letter that one worker may send during the next two minutes. It has no `Debug`, so that it cannot be logged.
#[derive(Clone)]
pub struct ClaimedNotice {
    pub letter: Letter,
    /// For an extension notice, the request as it will be after the extension.
    pub request: RequestView,
    /// The time of the claim, by the ledger's clock.
    pub claimed_at: Timestamp,
    pub recipient: Result<Recipient, NoticeFailure>,
    /// The reason for a denial, as staff wrote it.
    pub explanation: Option<String>,
    /// The language that the data subject chose.
    pub language: Option<String>,
}

/// The result of an attempt to send a letter.
#[derive(Clone, Debug, Serialize)]
pub struct NoticeResult {
    pub request: Uuid,
    pub letter: Letter,
    /// `Queued` schedules another attempt.
    pub state: NoticeState,
    pub failure: Option<NoticeFailure>,
    pub reply_code: Option<u16>,
    /// Stored if the relay has accepted the letter.
    pub content: Option<SentLetter>,
    /// The portal to which a release links.
    pub portal_url: Option<String>,
}

impl Ledger {
    /// Claims up to `max_rows` letters that are due, and decrypts their recipients.
    pub async fn claim_notices(
        &self,
        keyring: &Keyring,
        max_rows: i32,
    ) -> Result<Vec<ClaimedNotice>, LedgerError> {
        let rows = self.pool.query(&CLAIM_QUERY, &[&max_rows]).await?;
        // A request that only a newer release can decode must not hold back the other letters.
        let notices = rows.iter().filter_map(|row| {
            decode_notice(row, keyring)
                .inspect_err(|error| tracing::warn!(%error, "failed to decode a queued letter"))
                .ok()
        });
        Ok(notices.collect())
    }

    /// Records the results of claimed letters. On return, they are replicated to the quorum. The
    /// call is idempotent.
    pub async fn finish_notices(&self, results: &[NoticeResult]) -> Result<(), LedgerError> {
        let results = serde_json::to_value(results).map_err(|_| decode_error())?;
        let params: [&(dyn ToSql + Sync); 1] = [&results];
        self.pool.query(&FINISH_QUERY, &params).await?;
        Ok(())
    }
}

impl Keyring {
    /// Decrypts the address to which a request's letters are sent.
    pub fn decrypt_recipient(
        &self,
        request: Uuid,
        epoch: Date,
        wrapped_key: &[u8],
        ciphertext: &[u8],
    ) -> Result<Recipient, NoticeFailure> {
        let stored = self.decrypt_identifiers(request, epoch, wrapped_key, ciphertext);
        let stored = stored.map_err(|_| NoticeFailure::KeyUnavailable)?;
        let address = stored.values(Recipient::IDENTIFIER).first();
        let recipient = address.and_then(|address| Recipient::parse(address));
        recipient.ok_or(NoticeFailure::NoAddress)
    }
}

fn decode_notice(row: &Row, keyring: &Keyring) -> Result<ClaimedNotice, LedgerError> {
    let view: serde_json::Value = row.try_get(1)?;
    let encrypted = view
        .get("explanation")
        .cloned()
        .map(decode_json)
        .transpose()?;
    let language = view.get("language").cloned().map(decode_json).transpose()?;
    let request: RequestView = decode_json(view)?;
    let explanation =
        encrypted.map(|encrypted| decrypt_explanation(keyring, request.id, encrypted));
    let recipient = match row.try_get::<_, Option<Date>>(3)? {
        None => Err(NoticeFailure::NoAddress),
        Some(_) if explanation == Some(None) => Err(NoticeFailure::KeyUnavailable),
        Some(epoch) => {
            keyring.decrypt_recipient(request.id, epoch, row.try_get(4)?, row.try_get(5)?)
        }
    };
    Ok(ClaimedNotice {
        letter: parse_variant(row.try_get(0)?)?,
        request,
        claimed_at: row.try_get(2)?,
        recipient,
        explanation: explanation.flatten(),
        language,
    })
}

fn decrypt_explanation(
    keyring: &Keyring,
    request: Uuid,
    (epoch, wrapped_key, ciphertext): (Date, String, String),
) -> Option<String> {
    let key = WrappedKey {
        request,
        epoch,
        bytes: hex::decode(wrapped_key).ok()?,
    };
    let note: Note = keyring
        .decrypt_json(&key, NOTE_PURPOSE, &hex::decode(ciphertext).ok()?)
        .ok()?;
    Some(note.text)
}
