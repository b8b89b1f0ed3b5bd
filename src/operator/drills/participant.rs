//! Follows a run of a failover drill that another Kubernetes cluster coordinates. A participant
//! mirrors the run's phase and result. If it has the primary, it also injects the fault
//! `ClusterLost` when the coordinator orders it.

use std::time::Duration;

use domicile_api::drill_record::DrillRecord;
use domicile_api::labels;
use domicile_coordination::drill::{self, CLAIM_TIMEOUT, ParticipantStep};
use domicile_rules::drill::{RunEnd, affected_instances, forecast};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;
use tokio::time::{Instant, sleep};

use super::cleanup::withdraw_requests;
use super::client::POLL_INTERVAL;
use super::clusters::locate_primary;
use super::run::DrillRun;
use super::shared_run::inconclusive;

/// How much longer than the RTO the victim keeps its fault while no primary is reachable. The
/// coordinator cannot revoke the fault then, and must already have recorded the outage.
const OUTAGE_MARGIN: Duration = Duration::from_secs(45);

impl DrillRun {
    /// Follows the run until it is closed, and returns the coordinator's report.
    pub(super) async fn follow(&mut self) -> Result<Box<DrillRecord>, RunEnd> {
        let name = self.begin(None).await?;
        let rto = self.drill().spec.expect.writes_again_seconds.unsigned_abs();
        let outage_timeout = Duration::from_secs(rto.into()) + OUTAGE_MARGIN;
        let (mut fault_until, mut connected_at) = (None, Instant::now());
        loop {
            self.ensure_not_canceled()?;
            let view = self.cached_view().map_err(inconclusive)?;
            if view.is_connected(view.local()) {
                connected_at = Instant::now();
            } else if fault_until.is_some() && connected_at.elapsed() >= outage_timeout {
                return Err(RunEnd::SafetyLimit(format!(
                    "the operator lifted the fault because it reached no primary for {} s",
                    outage_timeout.as_secs()
                )));
            }
            let step = drill::participant_step(
                &view,
                &self.drill().name_any(),
                &name,
                fault_until,
                Timestamp::now(),
            );
            match step.map_err(inconclusive)? {
                ParticipantStep::Wait => {}
                ParticipantStep::Claim => {
                    fault_until = Some(Box::pin(self.claim_and_inject(&name)).await?);
                }
                ParticipantStep::Lift { is_complete } => {
                    Box::pin(self.lift_fault(&name, is_complete)).await?;
                    fault_until = None;
                }
                ParticipantStep::Finish(report) => {
                    let message = "the coordinating cluster published no result before the run expired: check the operator there";
                    return report.ok_or_else(|| RunEnd::MeasurementFailed(message.to_owned()));
                }
            }
            if let Some(run) = drill::current_run(&view).map_err(inconclusive)? {
                let phase = run.phase;
                let message = format!(
                    "cluster {} coordinates this run and shows its progress",
                    run.coordinator
                );
                self.adopt_fault(run);
                self.report_progress(phase, message).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Suspends the local instances if the order is still valid and safe. Returns the fault's end.
    async fn claim_and_inject(&mut self, name: &str) -> Result<Timestamp, RunEnd> {
        let store = self.fetch_store().await?;
        let fault = self.drill().spec.fault.clone();
        let mut blockers = self.find_blockers(&store).await?;
        blockers.extend(forecast(&store, &fault).err().map(|e| e.to_string()));
        let Some(primary) = locate_primary(&store).filter(|_| blockers.is_empty()) else {
            return Err(self.abort_injection(&blockers.join("; ")));
        };
        let instances =
            affected_instances(&store, &fault, &primary.instance).map_err(inconclusive)?;
        let claimed_at = Timestamp::now();
        let claimed = self
            .transact(|view| drill::claim_fault(view, name, &primary, Timestamp::now()))
            .await;
        let Some(until) = claimed.map_err(inconclusive)? else {
            return Err(self.abort_injection("the order has expired, or the primary has changed"));
        };
        self.injected_fault = Some((primary.instance.clone(), MicroTime(claimed_at)));
        self.freeze_instances(&store, instances, until)
            .await
            .map_err(inconclusive)?;
        if Timestamp::now() >= until.min(claimed_at + CLAIM_TIMEOUT) {
            let message = "the fault started too late to last for spec.fault.seconds: check the API server's latency";
            return Err(RunEnd::MeasurementFailed(message.to_owned()));
        }
        self.announce_fault(&store, &primary.instance).await;
        Ok(until)
    }

    async fn lift_fault(&mut self, name: &str, is_complete: bool) -> Result<(), RunEnd> {
        let (stores, store) = (self.store_api(), self.fetch_store().await?);
        if !store.annotations().contains_key(labels::STAND_STILL) {
            let message = format!("the store's annotation {} was removed", labels::STAND_STILL);
            return Err(RunEnd::Canceled(message));
        }
        self.retry(|| withdraw_requests(&stores, &store, name))
            .await?;
        if is_complete {
            let confirmed = self.transact_with_retry(|view| drill::complete_fault(view, name));
            confirmed.await.map_err(inconclusive)?;
        }
        Ok(())
    }
}
