//! The JSON form of a request's outcome.

use domicile_requests::{outcome, view};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::validate::wire_name;

/// What a finished request has achieved. The letters, the desk and the compliance metrics state the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// `complied`, `partly-complied`, `no-match`, `denied`, `withdrawn`, `lapsed` (expired or unreadable) or `resubmitted`.
    #[schema(example = "complied")]
    pub disposition: String,
    /// The reason for a denial: `not-verifiable`, `not-the-person`, `exempt` or `other`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub reason: Option<String>,
    /// The legal grounds on which the request was denied or data was retained.
    pub grounds: Vec<String>,
    /// The work that was skipped or not verified: `shared-identifier`, `shared-records`, `missing-identifier`, `removed-system`,
    /// `not-covered`, `erased-separately`, `possible-archive`, `possibly-erased`, `unverified` or `unconfirmed`.
    pub limitations: Vec<String>,
    /// The data that the export lacks, as the final response lists it.
    pub omitted: Vec<String>,
    /// The time by which all residual copies of the erased data are gone. Omitted if there are none, if some have no time limit,
    /// or if the time has passed and a target may still have copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub residue_until: Option<Timestamp>,
    /// The places in which residual copies can remain without a time limit.
    pub unbounded_residue: Vec<String>,
}

impl From<outcome::Outcome> for Outcome {
    fn from(outcome: outcome::Outcome) -> Self {
        Self {
            disposition: wire_name(outcome.disposition()),
            reason: outcome.denial_reason(),
            grounds: outcome.grounds(),
            limitations: outcome.limitations.iter().map(wire_name).collect(),
            omitted: outcome.omitted.iter().map(ToString::to_string).collect(),
            residue_until: outcome.residue.until(),
            unbounded_residue: outcome.residue.unbounded_in(),
        }
    }
}

/// The part of an opt-out or a correction that no target has handled. Carry it out, and then close the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ManualWork {
    /// The purposes of an opt-out.
    pub purposes: Vec<String>,
    /// The targets that may hold the data, but do not take corrections.
    pub targets: Vec<String>,
}

impl From<view::ManualWork> for ManualWork {
    fn from(work: view::ManualWork) -> Self {
        Self {
            purposes: work.purposes.iter().map(wire_name).collect(),
            targets: work.targets,
        }
    }
}
