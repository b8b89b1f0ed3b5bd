//! The JSON form of the omissions and failures that block a request or a target.

use domicile_api::rights_workflow::AcceptedBecause;
use domicile_requests::model;
use domicile_requests::view::RequestView;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Data in a target that the target's rules do not cover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Omission)]
pub struct Omission {
    /// The name of the omission, as used in the workflow's `spec.acceptedOmissions`.
    #[schema(example = "audit.orders_history")]
    pub about: String,
    /// How to resolve the omission. Present only until the omission is accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub detail: Option<String>,
    /// The justification, if the omission was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub accepted: Option<Acceptance>,
}

/// The justification for an omission, from the workflow's `spec.acceptedOmissions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Acceptance)]
pub struct Acceptance {
    /// Why the omission was accepted: `NoPersonalData` (the omitted object holds no data on the workflow's data subjects), `ErasedSeparately`
    /// (the data is erased by other means) or `Retained` (the data is retained deliberately). `PendingReview` appears only in
    /// requests that an earlier release finished, and means that no user had accepted the omission.
    #[schema(example = "NoPersonalData")]
    pub reason: String,
    /// The explanation given by the user who accepted the omission.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub because: Option<String>,
}

impl From<model::Omission> for Omission {
    fn from(omission: model::Omission) -> Self {
        Self {
            about: omission.about,
            detail: omission.detail,
            accepted: omission.accepted.map(Acceptance::from),
        }
    }
}

impl From<model::Acceptance> for Acceptance {
    fn from(acceptance: model::Acceptance) -> Self {
        let known = serde_json::from_value::<AcceptedBecause>(acceptance.reason.as_str().into());
        Self {
            reason: known.map_or(acceptance.reason, |reason| reason.to_string()),
            because: acceptance.because,
        }
    }
}

/// The reason why a target is blocked or a request cannot finish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = HeldUp)]
pub struct HeldUp {
    /// A reason code. For a target, examples are `unreachable`, `credentials`, `missing` and `refused`. For a request, the code is
    /// `rules-leave-out`.
    #[schema(example = "credentials")]
    pub reason: String,
    /// A description of the problem, with the affected object and the remedy.
    pub detail: String,
}

impl HeldUp {
    /// Explains why no worker processes the steps of a removed target or rule.
    pub(super) fn retired(target: &str) -> Self {
        Self {
            reason: "retired".to_owned(),
            detail: format!(
                "target {target} or its rule for this operation was removed from the workflow, so no worker processes its pending \
                 steps: add it back, or end the steps of a removed target with POST /v1/targets/{target}/retire"
            ),
        }
    }
}

/// Explains which omissions keep a request from finishing, or returns `None` if none does.
///
/// An omission blocks the request until a rule covers it or an administrator accepts it. A blocked
/// request does not finish automatically, and users cannot close it.
#[must_use]
pub fn omission_blocker(view: &RequestView) -> Option<HeldUp> {
    let mut uncovered = Vec::new();
    let mut remedies = Vec::new();
    for step in &view.steps {
        for omission in step.omissions.iter().filter(|o| o.accepted.is_none()) {
            let name = format!("{} in target {}", omission.about, step.target);
            match omission.late_rule_remedy() {
                Some(remedy) => remedies.push(format!("{name}: {remedy}")),
                None => uncovered.push(name),
            }
        }
    }
    if !uncovered.is_empty() {
        remedies.push(format!(
            "the workflow's rules do not cover {}: add rules for this data, or justify the omission in spec.acceptedOmissions. Held \
             requests then resume automatically",
            uncovered.join(", ")
        ));
    }
    let detail = match (remedies.is_empty(), view.held) {
        (true, false) => return None,
        (true, true) => "the omissions that held this request are now covered by the rules or accepted; processing resumes within a \
             minute".to_owned(),
        (false, _) => remedies.join("; "),
    };
    let reason = "rules-leave-out".to_owned();
    Some(HeldUp { reason, detail })
}

impl From<domicile_requests::view::FailureSummary> for HeldUp {
    fn from(failure: domicile_requests::view::FailureSummary) -> Self {
        Self {
            reason: failure.reason,
            detail: failure.detail,
        }
    }
}
