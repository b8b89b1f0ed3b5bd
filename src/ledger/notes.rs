//! The internal notes that staff keep on an open privacy request. A note may contain any personal
//! data, so it is encrypted with the request's key, and deleted when the request closes. A denied
//! request keeps its notes for an appeal (`functions/closed_cases.sql`).

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError};
use crate::json::encode_bytea;
use crate::pool::Query;
use domicile_requests::actions::{Refusal, RefusalReason};

pub const MAX_NOTE_CHARS: usize = 2_000;
/// Binds a ciphertext to its use as a note.
pub(crate) const NOTE_PURPOSE: &str = "note";

const ADD_NOTE_QUERY: Query = Query {
    sql: "SELECT staff.add_note($1, $2, $3, $4)",
    types: &[Type::UUID, Type::TEXT, Type::BYTEA, Type::BYTEA],
    timeout: Duration::from_secs(5),
};

/// A decrypted note. It has no `Debug`, so that it cannot be logged.
#[derive(Serialize, Deserialize)]
pub struct Note {
    /// The author's name in the audit log.
    pub by: String,
    pub at: Timestamp,
    pub text: String,
}

impl Casework {
    /// Appends a note, unless the latest note has the same author and text.
    pub async fn add_note(&self, id: Uuid, text: &str) -> Result<(), CaseworkError> {
        let note = self.new_note("text", text)?;
        let hash = self.keyring.hash_input(id, &[&self.actor, &note.text]);
        let key = self.request_key(id).await?;
        let ciphertext = self.keyring.encrypt_json(&key, NOTE_PURPOSE, &note)?;
        let params: [&(dyn ToSql + Sync); 4] = [&id, &self.actor, &ciphertext, &hash.as_slice()];
        self.apply(&ADD_NOTE_QUERY, &params).await
    }

    /// Adds the reason that the denial notice states to `refusal`, encrypted.
    pub async fn explain_refusal(
        &self,
        id: Uuid,
        refusal: &mut Refusal,
        text: &str,
    ) -> Result<(), CaseworkError> {
        if refusal.reason != RefusalReason::Other {
            return Err(CaseworkError::invalid(
                "explanation",
                "select the reason other, or omit the explanation",
            ));
        }
        // The letter ends the sentence.
        let note = self.new_note("explanation", text.trim_end().trim_end_matches('.'))?;
        let key = match self.request_key(id).await {
            // The request is closed. The action reports whether it is a repetition or too late.
            Err(CaseworkError::Conflict(_)) => return Ok(()),
            key => key?,
        };
        refusal.explanation = Some(encode_bytea(self.keyring.encrypt_json(
            &key,
            NOTE_PURPOSE,
            &note,
        )?));
        Ok(())
    }

    fn new_note(&self, field: &'static str, text: &str) -> Result<Note, CaseworkError> {
        // Browsers count a line break as one character, but send two.
        let text = text.trim().replace("\r\n", "\n");
        let is_forbidden = |c: char| c.is_control() && !c.is_whitespace();
        if !(1..=MAX_NOTE_CHARS).contains(&text.chars().count()) || text.contains(is_forbidden) {
            let remedy = format!("enter 1 to {MAX_NOTE_CHARS} characters of plain text");
            return Err(CaseworkError::invalid(field, remedy));
        }
        Ok(Note {
            by: self.actor.clone(),
            at: Timestamp::now(),
            text,
        })
    }
}
