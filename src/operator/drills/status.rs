//! Writes the status of a `FailoverDrill` and derives its `Ended` condition, whose reason is the
//! verdict of the last run.
//!
//! An unchanged status is not written, and a write never applies to a recreated drill of the same
//! name.

use std::sync::Arc;

use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::failover_drill::{DrillPhase, DrillVerdict, FailoverDrillStatus};
use domicile_api::{FailoverDrill, names, text};
use jiff::Timestamp;
use kube::api::{ObjectMeta, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::common::context::{Context, call_api};
use crate::common::status_patch::apply_status;

/// The maximum message length that the CRD schema accepts.
const MAX_MESSAGE_LEN: usize = 2048;

/// Writes the status of one drill and remembers the last version written.
#[derive(Clone)]
pub struct DrillStatusWriter {
    ctx: Arc<Context>,
    pub drill: Arc<FailoverDrill>,
    last_written: FailoverDrillStatus,
    /// The metadata after the last write. An outdated resource version costs two more API calls.
    metadata: ObjectMeta,
}

impl DrillStatusWriter {
    /// Creates a writer. `drill` must be freshly read, because its status is the baseline for
    /// detecting changes.
    #[must_use]
    pub fn new(ctx: Arc<Context>, drill: Arc<FailoverDrill>) -> Self {
        Self {
            ctx,
            last_written: drill.status.clone().unwrap_or_default(),
            metadata: drill.metadata.clone(),
            drill,
        }
    }

    #[must_use]
    pub fn last_written(&self) -> &FailoverDrillStatus {
        &self.last_written
    }

    /// Applies `change` to the status, recomputes the condition, and writes the result if it
    /// differs. Fails if the drill no longer exists.
    pub async fn update(
        &mut self,
        change: impl FnOnce(&mut FailoverDrillStatus) + Send,
    ) -> anyhow::Result<()> {
        let mut status = self.last_written.clone();
        change(&mut status);
        status.observed_generation = self.drill.metadata.generation;
        status.message = status
            .message
            .filter(|message| !message.is_empty())
            .map(|message| text::truncate(&message, MAX_MESSAGE_LEN).to_owned());
        let drafts = ended_condition(&status).into_iter().collect::<Vec<_>>();
        let generation = self.drill.metadata.generation;
        status.conditions =
            conditions::merge(&status.conditions, &drafts, generation, Timestamp::now());
        if status == self.last_written {
            return Ok(());
        }
        let drill = &self.drill;
        let namespace = drill.namespace().unwrap_or_default();
        let api: Api<FailoverDrill> = Api::namespaced(self.ctx.client.clone(), &namespace);
        let patch = json!({ "status": status });
        let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
        let updated = call_api(
            "update the FailoverDrill status",
            Box::pin(apply_status(&api, &self.metadata, &params, patch)),
        )
        .await?;
        self.metadata = updated.metadata;
        self.last_written = status;
        Ok(())
    }
}

/// Clears the previous run from the status. Keeps `ended_at`, from which the next run is scheduled,
/// and `proved_at` (the end of the last run that passed or failed), from which the drill is judged
/// overdue.
pub fn reset_for_new_run(status: &mut FailoverDrillStatus) {
    *status = FailoverDrillStatus {
        conditions: std::mem::take(&mut status.conditions),
        observed_generation: status.observed_generation,
        ended_at: status.ended_at.take(),
        proved_at: status.proved_at.take(),
        next: status.next.take(),
        ..FailoverDrillStatus::default()
    };
}

/// Returns the `Ended` condition, or `None` for a drill that has never been due.
fn ended_condition(status: &FailoverDrillStatus) -> Option<ConditionDraft> {
    let message = status.message.clone().unwrap_or_default();
    let (ended, reason) = match (status.phase?, status.verdict) {
        (DrillPhase::Ended, Some(verdict)) => (true, verdict_reason(verdict)),
        (DrillPhase::Waiting, _) => (false, reasons::WAITING),
        _ => (false, reasons::UNDER_WAY),
    };
    Some(ConditionDraft::new(
        conditions::ENDED,
        ended,
        reason,
        message,
    ))
}

/// Returns the name of a verdict as used in condition reasons, metrics and reports.
#[must_use]
pub fn verdict_reason(verdict: DrillVerdict) -> &'static str {
    match verdict {
        DrillVerdict::Passed => reasons::PASSED,
        DrillVerdict::Failed => reasons::FAILED,
        DrillVerdict::Stopped => reasons::STOPPED,
        DrillVerdict::Unclear => reasons::UNCLEAR,
        DrillVerdict::Skipped => reasons::SKIPPED,
    }
}
