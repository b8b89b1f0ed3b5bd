//! The JSON bodies of the endpoints for legal holds.

use std::collections::BTreeMap;

use domicile_ledger::legal_holds::HoldView;
use domicile_requests::model::Identifiers;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::validate::Values;

/// A legal hold to place.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NewHold {
    /// The identifiers of the data subject. The hold applies to each request that has any of them, so omit shared ones such as a tenant ID.
    pub identifiers: BTreeMap<String, Values>,
    /// `litigation`, `law-enforcement`, `regulatory` or `other`.
    pub basis: String,
    /// The case number or name. It is stored encrypted.
    #[schema(min_length = 1, max_length = 200)]
    pub reference: String,
    /// The targets to preserve. Defaults to all. Targets that are added later are always covered.
    pub targets: Option<Vec<String>>,
    /// The date of the first review, at most five years from now. Defaults to 90 days from now.
    #[schema(value_type = Option<String>, format = Date)]
    pub review_by: Option<Date>,
    /// Accepts the hold even if an erasure rule uses none of its identifiers.
    pub incomplete: Option<bool>,
}

/// The result of a review that keeps the hold.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HoldReview {
    /// The date of the next review, at most five years from now. Defaults to 90 days from now.
    #[schema(value_type = Option<String>, format = Date)]
    pub review_by: Option<Date>,
}

/// The decision on the data that was retained for a released hold.
#[derive(Serialize, ToSchema)]
pub struct RetentionDecision {
    /// `resubmitted` (you have submitted a new deletion request) or `keep`.
    pub decision: String,
}

/// A legal hold. It does not contain the data subject's identifiers.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LegalHold {
    /// The hold ID.
    pub id: Uuid,
    /// `litigation`, `law-enforcement`, `regulatory` or `other`.
    pub basis: String,
    /// The case number or name. Null if the hold is released, or its encryption key is unavailable.
    pub reference: Option<String>,
    /// The targets that the hold does not cover.
    pub excluded_targets: Vec<String>,
    /// The date of the next review. The hold does not expire.
    #[schema(value_type = String, format = Date)]
    pub review_by: Date,
    /// When the hold was placed.
    #[schema(value_type = String, format = DateTime)]
    pub placed_at: Timestamp,
    /// The user who placed the hold, as named in the audit log.
    pub placed_by: String,
    /// When the hold was released. Null while it is active.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub released_at: Option<Timestamp>,
    /// Whether the hold is released, and staff must decide on the data that exceptions retained for it.
    #[serde(default)]
    pub awaits_decision: bool,
    /// Whether the hold's hash key was lost. The hold then suspends every erasure at its targets.
    pub unmatchable: bool,
    /// Whether the hold also keeps other requests from erasing the data subject's rows. False after a release, or if the hold's daily key
    /// was lost. The hold then suspends every erasure at its targets: place it again.
    #[serde(default)]
    pub protects_rows: bool,
    /// The covered erasures of the data subject's latest 100 requests. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erasures: Option<Vec<CoveredErasure>>,
}

/// The data subject of a hold.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct HeldSubject {
    /// The identifiers, with any other forms of a telephone number that the hold matches.
    #[schema(value_type = BTreeMap<String, Values>)]
    pub identifiers: Identifiers,
}

/// The erasure of one request at one target that a hold covers.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct CoveredErasure {
    /// The request ID.
    pub request: Uuid,
    /// The name of the target.
    pub target: String,
    /// `pending` (no data was erased), `started` (data may have been erased), `finished`, or `retained` (the step ended without erasing).
    pub status: String,
}

/// One page of active holds, earliest review date first.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct HoldPage {
    /// Up to 100 holds.
    pub items: Vec<LegalHold>,
    /// The value of `after` for the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Uuid>,
}

impl From<HoldView> for LegalHold {
    fn from(hold: HoldView) -> Self {
        Self {
            id: hold.id,
            basis: hold.basis,
            reference: hold.reference,
            excluded_targets: hold.excluded_targets,
            review_by: hold.review_by,
            placed_at: hold.placed_at,
            placed_by: hold.placed_by,
            released_at: hold.released_at,
            awaits_decision: hold.awaits_decision,
            unmatchable: hold.unmatchable,
            protects_rows: hold.protects_rows,
            erasures: hold.erasures.map(|erasures| {
                erasures
                    .into_iter()
                    .map(|e| CoveredErasure {
                        request: e.request,
                        target: e.target,
                        status: e.status,
                    })
                    .collect()
            }),
        }
    }
}
