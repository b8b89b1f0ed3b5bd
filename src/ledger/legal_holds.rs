//! Places, reads, reviews and releases legal holds. A hold suspends every erasure of one data
//! subject until a user releases it. `functions/legal_holds.sql` enforces holds.
//!
//! - `coverage`: the targets and spellings that a new hold covers
//! - `key_rotation`: moves holds and their requests to the current keys
//! - `subjects`: decrypts the identifiers of holds

mod coverage;
mod key_rotation;
mod subjects;

pub use subjects::{ActiveHold, UnresolvedHold};

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use serde::Deserialize;
use serde_json::json;
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError, is_single_line};
use crate::encryption::WrappedKey;
use crate::json::{decode_json, encode_bytea};
use crate::pool::Query;
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::Workflow;

/// The grounds for a hold. They are codes, because the audit log records them.
pub const HOLD_BASES: &[&str] = &["litigation", "law-enforcement", "regulatory", "other"];
/// The decisions on the data that was retained for a released hold.
pub const RETENTION_DECISIONS: &[&str] = &["resubmitted", "keep"];
pub const MAX_REFERENCE_CHARS: usize = 200;
const HOLDS_PER_PAGE: u16 = 100;
const DEFAULT_REVIEW_DAYS: i16 = 90;
const MAX_REVIEW_YEARS: i16 = 5;
/// Binds a ciphertext to its use as a case reference.
const REFERENCE_PURPOSE: &str = "case-reference";

const PLACE_QUERY: Query = Query {
    sql: "SELECT staff.place_hold($1, $2) WHERE shared.require_pinned_keys($3)",
    types: &[Type::JSONB, Type::TEXT, Type::BYTEA_ARRAY],
    timeout: Duration::from_secs(10),
};
const READ_QUERY: Query = Query {
    sql: "SELECT hold_view, epoch, wrapped_key, reference FROM staff.legal_holds($1, $2, $3)",
    types: &[Type::UUID, Type::UUID, Type::INT4],
    timeout: Duration::from_secs(5),
};
const REVIEW_QUERY: Query = Query {
    sql: "SELECT staff.review_hold($1, $2, $3)",
    types: &[Type::UUID, Type::TEXT, Type::DATE],
    timeout: Duration::from_secs(5),
};
const DECIDE_QUERY: Query = Query {
    sql: "SELECT staff.decide_retention($1, $2, $3)",
    types: &[Type::UUID, Type::TEXT, Type::TEXT],
    timeout: Duration::from_secs(5),
};
const RELEASE_QUERY: Query = Query {
    sql: "SELECT staff.release_hold($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    timeout: Duration::from_secs(10),
};

/// A hold to place. It has no `Debug`, because the case reference may name a person.
#[derive(Clone, Default)]
pub struct HoldPlacement {
    pub identifiers: Identifiers,
    /// One of [`HOLD_BASES`].
    pub basis: &'static str,
    pub reference: String,
    /// Defaults to all targets.
    pub targets: Option<BTreeSet<String>>,
    pub review_by: Option<Date>,
    /// Accepts the hold even if a rule uses none of its identifiers.
    pub incomplete: bool,
    pub idempotency_key: Option<String>,
}

#[derive(Deserialize)]
pub struct HoldView {
    pub id: Uuid,
    pub basis: String,
    /// Unset if the hold is released, or its key is unavailable.
    pub reference: Option<String>,
    pub excluded_targets: Vec<String>,
    pub review_by: Date,
    pub placed_at: Timestamp,
    pub placed_by: String,
    pub released_at: Option<Timestamp>,
    /// Whether the hold is released, and staff must decide on the data that exceptions retained.
    pub awaits_decision: bool,
    /// Whether the hold's hash key was lost, so that it suspends all erasures at its targets.
    pub unmatchable: bool,
    /// Whether workers can read the identifiers, and so keep other requests from erasing the rows.
    pub protects_rows: bool,
    /// Unset in lists.
    pub erasures: Option<Vec<ErasureView>>,
}

/// An erasure step that a hold covers. `ledger.covered_erasures` defines the statuses.
#[derive(Deserialize)]
pub struct ErasureView {
    pub request: Uuid,
    pub target: String,
    pub status: String,
}

/// Returns the current date in UTC, which review dates and daily keys refer to.
#[must_use]
pub fn today() -> Date {
    Timestamp::now().to_zoned(TimeZone::UTC).date()
}

fn validate_review_date(date: Option<Date>, today: Date) -> Result<Date, CaseworkError> {
    let date = date.unwrap_or(today.saturating_add(DEFAULT_REVIEW_DAYS.days()));
    if !(today..=today.saturating_add(MAX_REVIEW_YEARS.years())).contains(&date) {
        let remedy =
            format!("enter a date between today (UTC) and {MAX_REVIEW_YEARS} years from now");
        return Err(CaseworkError::invalid("reviewBy", remedy));
    }
    Ok(date)
}

impl Casework {
    /// Places a hold and returns its ID. From then on, no worker can claim a covered erasure.
    pub async fn place_hold(
        &self,
        hold: &HoldPlacement,
        workflow: &Workflow,
    ) -> Result<Uuid, CaseworkError> {
        if workflow.refuses_holds() {
            return Err(CaseworkError::Conflict(
                "another workflow may erase the same data, and would ignore this hold: follow the remedy in this workflow's Ready \
                 condition, and then place the hold again",
            ));
        }
        let reference = hold.reference.trim();
        if !is_single_line(reference, MAX_REFERENCE_CHARS) {
            let remedy =
                format!("enter a case number or name of 1 to {MAX_REFERENCE_CHARS} characters");
            return Err(CaseworkError::invalid("reference", remedy));
        }
        let review_by = validate_review_date(hold.review_by, today())?;
        let excluded_targets = coverage::check_targets(hold, &workflow.targets)?;
        let spellings = coverage::list_spellings(&hold.identifiers, &workflow.targets);

        let keyring = &self.keyring;
        let id = hold
            .idempotency_key
            .as_ref()
            .map_or_else(Uuid::now_v7, |key| keyring.derive_hold_id(&self.actor, key));
        let content = json!([
            hold.identifiers,
            hold.basis,
            reference,
            hold.targets,
            hold.review_by
        ]);
        let encrypted = keyring.encrypt_under_new_key(id, &spellings, today())?;
        let key = WrappedKey {
            request: id,
            epoch: encrypted.key_epoch,
            bytes: encrypted.wrapped_key,
        };
        let (hashes, hash_key) = keyring.hash_spellings(&spellings);
        let fields = json!({
            "id": id,
            "basis": hold.basis,
            "excluded_targets": excluded_targets,
            "review_by": review_by,
            "key_parts": coverage::hash_key_parts(keyring, &spellings),
            "names": coverage::list_names(&spellings),
            "waived_names": coverage::list_waived_names(hold, &workflow.targets, &excluded_targets),
            "hashes": Vec::from_iter(hashes.iter().map(encode_bytea)),
            "key_fingerprint": encode_bytea(hash_key),
            "content": encode_bytea(keyring.hash_input(id, &[&content.to_string()])),
            "epoch": key.epoch,
            "wrapped_key": encode_bytea(&key.bytes),
            "spellings": encode_bytea(&encrypted.ciphertext),
            "reference": encode_bytea(keyring.encrypt_json(&key, REFERENCE_PURPOSE, &reference)?),
        });
        let fingerprints = vec![&hash_key[..], &encrypted.epoch_fingerprint[..]];
        self.apply(&PLACE_QUERY, &[&fields, &self.actor, &fingerprints])
            .await?;
        Ok(id)
    }

    /// Returns an active or released hold with its erasures.
    pub async fn get_hold(&self, id: Uuid) -> Result<HoldView, CaseworkError> {
        self.read_holds(Some(id), None)
            .await?
            .pop()
            .ok_or(CaseworkError::NotFound)
    }

    /// Returns a page of active holds by review date, and the value of `after` for the next page.
    pub async fn list_holds(
        &self,
        after: Option<Uuid>,
    ) -> Result<(Vec<HoldView>, Option<Uuid>), CaseworkError> {
        let holds = self.read_holds(None, after).await?;
        let next = holds
            .get(usize::from(HOLDS_PER_PAGE) - 1)
            .map(|last| last.id);
        Ok((holds, next))
    }

    async fn read_holds(
        &self,
        id: Option<Uuid>,
        after: Option<Uuid>,
    ) -> Result<Vec<HoldView>, CaseworkError> {
        let params: [&(dyn ToSql + Sync); 3] = [&id, &after, &i32::from(HOLDS_PER_PAGE)];
        let mut holds = Vec::new();
        for row in self.query(&READ_QUERY, &params).await? {
            let mut hold: HoldView = decode_json(row.try_get(0)?)?;
            if let Some(epoch) = row.try_get(1)? {
                let key = WrappedKey {
                    request: hold.id,
                    epoch,
                    bytes: row.try_get(2)?,
                };
                // Staff must be able to see and release a hold whose key is lost.
                hold.reference = self
                    .keyring
                    .decrypt_json(&key, REFERENCE_PURPOSE, row.try_get(3)?)
                    .ok();
            }
            holds.push(hold);
        }
        Ok(holds)
    }

    /// Records that a hold is still needed, and sets the date of its next review.
    pub async fn review_hold(
        &self,
        id: Uuid,
        review_by: Option<Date>,
    ) -> Result<(), CaseworkError> {
        let review_by = validate_review_date(review_by, today())?;
        self.apply(&REVIEW_QUERY, &[&id, &self.actor, &review_by])
            .await
    }

    /// Records one of [`RETENTION_DECISIONS`], and deletes the released hold's identifiers.
    pub async fn decide_retention(&self, id: Uuid, decision: &str) -> Result<(), CaseworkError> {
        if !RETENTION_DECISIONS.contains(&decision) {
            return Err(CaseworkError::invalid(
                "decision",
                "use resubmitted or keep",
            ));
        }
        self.apply(&DECIDE_QUERY, &[&id, &self.actor, &decision])
            .await
    }

    /// Releases a hold. The caller should then wake the workers.
    pub async fn release_hold(&self, id: Uuid) -> Result<(), CaseworkError> {
        self.apply(&RELEASE_QUERY, &[&id, &self.actor]).await
    }
}
