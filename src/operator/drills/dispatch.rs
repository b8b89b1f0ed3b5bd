//! Starts a new run of a failover drill, or the cleanup of an interrupted run. The controller's
//! queue selects the drill.
//!
//! Either way, the run finishes through [`completion`]. A run that another operator process started
//! is never resumed.

use std::sync::Arc;

use domicile_api::FailoverDrill;
use domicile_api::failover_drill::{DrillPhase, FailoverDrillStatus};
use domicile_coordination::drill::RunRole;
use domicile_rules::drill::RunEnd;
use jiff::Timestamp;
use kube::{Api, ResourceExt};
use tokio::time::sleep;

use super::DrillController;
use super::client::POLL_INTERVAL;
use super::completion::{self, EndedRun};
use super::next_action::{DrillAction, next_action};
use super::queue::SelectedDrill;
use super::run::{DRILL_DELETED_MESSAGE, DrillRun, RETRY_INTERVAL};
use super::status::DrillStatusWriter;
use crate::common::context::{call_api, format_error};

/// Re-reads the drill from the API server and performs the work that is due. Returns the finished
/// run, if any, which the caller must still report.
pub async fn execute_drill(drills: Arc<DrillController>, next: SelectedDrill) -> Option<EndedRun> {
    let SelectedDrill {
        drill,
        forced_end,
        may_open,
    } = next;
    let namespace = drill.namespace().unwrap_or_default();
    let api: Api<FailoverDrill> = Api::namespaced(drills.ctx.client.clone(), &namespace);
    let latest = call_api("get the FailoverDrill", api.get_opt(&drill.name_any())).await;
    let drill = match latest {
        Ok(Some(latest)) if latest.uid() == drill.uid() => Arc::new(latest),
        Ok(_) => {
            sleep(POLL_INTERVAL).await;
            return None;
        }
        Err(error) => {
            tracing::warn!(
                error = format_error(&error),
                "failed to read the FailoverDrill; retrying"
            );
            sleep(RETRY_INTERVAL).await;
            return None;
        }
    };
    let action = next_action(&drill, Timestamp::now());
    let mut run = DrillRun {
        store: drills.store_of(&drill),
        status: DrillStatusWriter::new(drills.ctx.clone(), drill.clone()),
        drills,
        due_at: Timestamp::now(),
        name: None,
        injected_fault: None,
        client_progress: None,
        client_address: None,
        blocked_since: None,
        switchover_term: None,
        shared: None,
        received_report: None,
    };
    let end = match action {
        DrillAction::Due(since) => {
            run.due_at = since;
            if forced_end.is_none() && !run.enter_shared_run(may_open).await {
                sleep(RETRY_INTERVAL).await;
                return None;
            }
            match forced_end {
                Some(end) => end,
                None => Box::pin(run.execute())
                    .await
                    .err()
                    .unwrap_or(RunEnd::Completed),
            }
        }
        DrillAction::CleanUp => {
            let status = run.status.last_written();
            if status.phase == Some(DrillPhase::Ended) {
                completion::remove_finalizer(&run).await;
                return None;
            }
            run.due_at = status.next.as_ref().map_or(run.due_at, |at| at.0);
            run.name.clone_from(&status.run);
            run.injected_fault = status.broken.clone().zip(status.broken_at.clone());
            if run
                .store
                .as_deref()
                .is_some_and(|s| s.spec.is_multi_cluster())
            {
                let role = match status.operator {
                    Some(_) => RunRole::Coordinator,
                    None => RunRole::Participant,
                };
                run.shared = status.run.clone().map(|name| (name, role));
            }
            let end = interrupted_run_end(&drill, status);
            run.revoke_fault().await;
            end
        }
        // The cache was stale.
        DrillAction::Idle(_) | DrillAction::Blocked(_) => {
            sleep(POLL_INTERVAL).await;
            return None;
        }
    };
    Some(Box::pin(completion::finish_run(run, end)).await)
}

/// Returns the end reason for a run that this process did not start.
fn interrupted_run_end(drill: &FailoverDrill, status: &FailoverDrillStatus) -> RunEnd {
    if drill.metadata.deletion_timestamp.is_some() {
        return RunEnd::Canceled(DRILL_DELETED_MESSAGE.to_owned());
    }
    let phase = status.phase.map_or_else(String::new, |p| format!("{p:?}"));
    RunEnd::MeasurementFailed(format!(
        "the operator stopped while the drill was in phase {phase}, and an interrupted run is not resumed"
    ))
}
