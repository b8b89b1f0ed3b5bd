//! Writes the status of a `FailoverDrill` and derives its `Ended` condition.
//!
//! An unchanged status is not written, and a write never applies to a recreated drill of the same
//! name.

use std::sync::Arc;

use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::failover_drill::{DrillPhase, DrillVerdict, FailoverDrillStatus};
use domicile_api::{FailoverDrill, GROUP, VERSION, names, text};
use jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::common::context::{Context, bounded};

/// The maximum message length that the CRD schema accepts.
const MESSAGE_MAX: usize = 2048;

/// Writes the status of one drill and remembers the last version written.
#[derive(Clone)]
pub struct DrillStatus {
    ctx: Arc<Context>,
    pub drill: Arc<FailoverDrill>,
    written: FailoverDrillStatus,
}

impl DrillStatus {
    /// Creates a writer. `drill` must be freshly read, because its status is the baseline for
    /// detecting changes.
    #[must_use]
    pub fn of(ctx: Arc<Context>, drill: Arc<FailoverDrill>) -> Self {
        Self {
            ctx,
            written: drill.status.clone().unwrap_or_default(),
            drill,
        }
    }

    #[must_use]
    pub fn written(&self) -> &FailoverDrillStatus {
        &self.written
    }

    /// Applies `change` to the status, recomputes the condition, and writes the result if it
    /// differs. Fails if the drill no longer exists.
    pub async fn write(
        &mut self,
        change: impl FnOnce(&mut FailoverDrillStatus) + Send,
    ) -> anyhow::Result<()> {
        let mut new = self.written.clone();
        change(&mut new);
        new.observed_generation = self.drill.metadata.generation;
        new.message = new
            .message
            .filter(|message| !message.is_empty())
            .map(|message| text::cut(&message, MESSAGE_MAX).to_owned());
        let said = condition(&new).into_iter().collect::<Vec<_>>();
        let generation = self.drill.metadata.generation;
        new.conditions = conditions::merge(&new.conditions, &said, generation, Timestamp::now());
        if new == self.written {
            return Ok(());
        }
        let drill = &self.drill;
        let namespace = drill.namespace().unwrap_or_default();
        let api: Api<FailoverDrill> = Api::namespaced(self.ctx.client.clone(), &namespace);
        let patch = json!({
            "apiVersion": format!("{GROUP}/{VERSION}"), "kind": "FailoverDrill",
            // The UID keeps the patch from applying to a recreated drill of the same name.
            "metadata": { "uid": drill.uid() }, "status": new,
        });
        let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
        let (name, patch) = (drill.name_any(), Patch::Apply(patch));
        bounded(
            "update the FailoverDrill status",
            api.patch_status(&name, &params, &patch),
        )
        .await?;
        self.written = new;
        Ok(())
    }
}

/// Clears the previous run from the status. Keeps `ended_at`, from which the next run is scheduled,
/// and `proved_at`, from which the drill is judged overdue.
pub fn begin_anew(status: &mut FailoverDrillStatus) {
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
fn condition(status: &FailoverDrillStatus) -> Option<ConditionDraft> {
    let message = status.message.clone().unwrap_or_default();
    let (ended, reason) = match (status.phase?, status.verdict) {
        (DrillPhase::Ended, Some(verdict)) => (true, reason(verdict)),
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
pub fn reason(verdict: DrillVerdict) -> &'static str {
    match verdict {
        DrillVerdict::Passed => reasons::PASSED,
        DrillVerdict::Failed => reasons::FAILED,
        DrillVerdict::Stopped => reasons::STOPPED,
        DrillVerdict::Unclear => reasons::UNCLEAR,
        DrillVerdict::Skipped => reasons::SKIPPED,
    }
}
