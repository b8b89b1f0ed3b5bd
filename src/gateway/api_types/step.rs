//! The JSON form of a step.

use domicile_requests::evidence::Evidence;
use domicile_requests::model::FinalOutcome;
use domicile_requests::outcome::StepOutcome;
use domicile_requests::view::{StepState, StepView};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{HeldUp, Omission};
use crate::validate::wire_name;

/// The processing of a request in one target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Step)]
pub struct Step {
    /// The target name.
    #[schema(example = "accounts")]
    pub target: String,
    /// The regions whose workers may process this step.
    pub regions: Vec<String>,
    /// `resolve` (identity resolution), `opt-out` or `correct`. Omitted for erasures and exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub operation: Option<String>,
    /// True for a manual target, whose steps are completed by staff.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub manual: bool,
    /// The step state:
    ///
    /// - `parked`: the step cannot start yet. See the request's `waitingFor`. A correction also waits for its values.
    /// - `ready`: the step is waiting for a worker, or for staff at a manual target.
    /// - `leased`: a worker is processing the step.
    /// - `waiting`: the step failed and will be retried.
    /// - `settling`: the data was erased and verified as absent, and a second verification is pending.
    /// - `done`: the step is complete.
    #[schema(example = "done")]
    pub state: String,
    /// The number of times a worker has started the step.
    pub attempts: u32,
    /// The number of failed attempts.
    pub failures: u32,
    /// The reason code of the most recent failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub last_failure: Option<String>,
    /// A description of the most recent failure, with the affected object and the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub detail: Option<String>,
    /// When the step is next retried or verified again. Omitted if the step runs as soon as a worker is free, or will not run again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub next_try: Option<Timestamp>,
    /// Present if all steps of this target are blocked, because the target is failing or was removed from the workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub held_up: Option<HeldUp>,
    /// True if the target was removed from the workflow, so no worker processes the step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub retired: bool,
    /// The result of a completed step:
    ///
    /// - `absent`: the data is gone from every replica and snapshot that the connector knows of.
    /// - `bounded`: queries no longer return the data. Residual copies in files, replicas or backups are gone by the time in `until`,
    ///   unless `unboundedResidue` is set.
    /// - `excepted`: the data is retained under the legal exemption in `section`.
    /// - `retired`: a user canceled the step, because the target was removed from the workflow or a new request superseded the step.
    ///   Domicile also retires a step if identity resolution found no identifier for the target, or if the opt-out rule was removed.
    /// - `exported`: the data was exported for the data subject. Nothing was erased.
    /// - `applied`: the target carried out the opt-out, correction or identity resolution.
    /// - `attested`: a staff member reported the step as complete. Domicile did not verify that.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "absent")]
    pub outcome: Option<String>,
    /// For outcome `bounded`, the time by which residual copies of the erased data in files, replicas or backups are gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub until: Option<Timestamp>,
    /// The places in which residual copies can remain without a time limit. If there are any, `until` is omitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub unbounded_residue: Vec<String>,
    /// For outcome `excepted`, the law and section under which the data is retained.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub section: Option<String>,
    /// Whether the target had any data on the data subject. Omitted if this is not known, or not known yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub found: Option<bool>,
    /// The evidence that the connector recorded, such as counts, timestamps and object names.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>, required = false)]
    pub evidence: Option<serde_json::Map<String, Value>>,
    /// Exported columns and fields whose names suggest a secret, such as a password hash. Only an export that an earlier release
    /// made has any. Review them before you deliver the archive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub possible_secrets: Vec<String>,
    /// Data in the target that the rules do not cover. The outcome and the evidence do not apply to this data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub omissions: Vec<Omission>,
    /// When the step was completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub finished_at: Option<Timestamp>,
}

impl From<StepView> for Step {
    fn from(step: StepView) -> Self {
        let possible_secrets = step.possible_secrets();
        let state = match step.state {
            StepState::Parked => "parked",
            StepState::Ready => "ready",
            StepState::Leased => "leased",
            StepState::Waiting if step.settling => "settling",
            StepState::Waiting => "waiting",
            StepState::Done => "done",
        };
        let residue = StepOutcome::of(&step).residue;
        let (outcome, section) = match step.outcome {
            None => (None, None),
            Some(FinalOutcome::Absent) => (Some("absent"), None),
            Some(FinalOutcome::Bounded { .. }) => (Some("bounded"), None),
            Some(FinalOutcome::Excepted { section }) => (Some("excepted"), Some(section)),
            Some(FinalOutcome::Retired) => (Some("retired"), None),
            Some(FinalOutcome::Exported) => (Some("exported"), None),
            Some(FinalOutcome::Applied) => (Some("applied"), None),
            Some(FinalOutcome::Attested) => (Some("attested"), None),
        };
        // A leased step also has a due time, but that is the expiry of its lease, not a retry.
        let is_waiting = step.state == StepState::Waiting && !step.retired;
        let held_up = if step.retired {
            Some(HeldUp::retired(&step.target))
        } else {
            step.target_failure.map(HeldUp::from)
        };
        Self {
            target: step.target,
            regions: step.regions,
            operation: step.operation.map(wire_name),
            manual: step.manual,
            state: state.to_owned(),
            attempts: step.attempts,
            failures: step.failures,
            last_failure: step.last_failure,
            detail: step.detail,
            next_try: step.due_at.filter(|_| is_waiting),
            held_up,
            retired: step.retired,
            outcome: outcome.map(str::to_owned),
            until: residue.until(),
            unbounded_residue: residue.unbounded_in(),
            section,
            found: step.evidence.as_ref().and_then(Evidence::found),
            possible_secrets,
            evidence: step.evidence.as_deref().cloned(),
            omissions: step.omissions.into_iter().map(Omission::from).collect(),
            finished_at: step.finished_at,
        }
    }
}
