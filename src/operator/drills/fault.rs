//! Injects the fault of a failover drill: kills the primary's pod, requests a switchover, or
//! freezes instances.
//!
//! The injection has three steps: check the drill's preconditions again, record the current primary
//! (the *victim*) in the drill's status, and inject the fault. If either of the first two steps
//! fails, nothing is injected.
//!
//! In the API, `HandOver` is a switchover, `StandStill` is a request to freeze instances, and
//! `Broken` is the drill's phase after the injection.

use std::time::Duration;

use domicile_api::conditions::event_reasons;
use domicile_api::failover_drill::{DrillFault, DrillPhase, FaultKind};
use domicile_api::suspension::StandStill;
use domicile_api::{PrivacyDataStore, labels};
use domicile_rules::drill::{
    RunEnd, StartContext, affected_instances, end_after_start_timeout, forecast, start_blockers,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::cleanup::{self, PatchTarget};
use super::run::{DrillRun, RETRY_INTERVAL, RETRY_TIMEOUT};
use crate::common::context::{self, call_api};
use crate::common::owned_objects::OwnedObjects;
use crate::store::{primary, switchover_target};

/// How often to try deleting the pod when a call fails and its outcome is unknown.
const MAX_KILL_ATTEMPTS: usize = 5;

/// The concrete action that implements a fault.
enum FaultAction {
    /// Force-delete the primary pod with this UID.
    KillPod(String),
    /// Switch over to this instance.
    Switchover(String),
    /// Freeze these instances for this duration.
    Freeze(Vec<String>, Duration),
    /// The operator in the primary's cluster injects the fault when it reads the order.
    Remote,
}

impl DrillRun {
    /// Injects the fault and sets `injected_fault`, if the preconditions still hold.
    ///
    /// While a precondition is unmet, reports it, sleeps for [`RETRY_INTERVAL`] and returns `Ok`
    /// with `injected_fault` unset. The caller then tries again.
    ///
    /// Fails without injecting if the preconditions stay unmet for [`RETRY_TIMEOUT`], the store
    /// would not survive the fault, there is no pod or instance to act on, the drill was canceled,
    /// or a preceding API call fails. Also fails if the injecting call itself fails, in which case
    /// the fault may have taken effect.
    pub(super) async fn inject_fault(&mut self) -> Result<(), RunEnd> {
        let store = self.fetch_store().await?;
        let mut blockers = self.find_blockers(&store).await?;
        if blockers.is_empty() {
            blockers = self.remote_blockers(&store);
        }
        if !blockers.is_empty() {
            let blocked_since = *self.blocked_since.get_or_insert_with(Instant::now);
            if blocked_since.elapsed() >= RETRY_TIMEOUT {
                return Err(end_after_start_timeout(
                    &store,
                    &self.drill().spec.fault,
                    blockers,
                ));
            }
            let message = format!(
                "the load is steady, but fault injection is on hold: {}",
                blockers.join("; ")
            );
            self.report_progress(DrillPhase::Loading, message).await;
            sleep(RETRY_INTERVAL).await;
            return Ok(());
        }
        let fault = self.drill().spec.fault.clone();
        let kind = fault.kind;
        forecast(&store, &fault).map_err(|error| RunEnd::NotSurvived(error.to_string()))?;
        let Some(current_primary) = primary::current(&store) else {
            return Err(RunEnd::NotSurvived("the store has no primary".to_owned()));
        };
        let victim = current_primary.name.to_owned();
        let action = self.plan_action(&fault, &store, &victim).await?;

        self.injected_fault = Some((victim.clone(), MicroTime(Timestamp::now())));
        let message = format!(
            "injected fault {kind:?} on {victim}; waiting until another instance is primary, all instances are ready, and commits have \
             succeeded for 10 s"
        );
        if let Err(error) = self.write_status(DrillPhase::Broken, message).await {
            return Err(self.abort_injection(&context::format_error(&error)));
        }
        // A user may have canceled the drill since the last check.
        if let Err(end) = self.ensure_not_canceled() {
            self.injected_fault = None;
            return Err(end);
        }
        self.order_fault(&store).await?;
        let result = match action {
            FaultAction::Remote => return Ok(()),
            FaultAction::KillPod(uid) => {
                let pod_existed = self.kill_pod(&store, &victim, &uid).await;
                if matches!(pod_existed, Ok(false)) {
                    return Err(self.abort_injection("the primary pod had already been deleted"));
                }
                pod_existed.map(|_| ())
            }
            FaultAction::Switchover(candidate) => {
                self.switchover_term = store.status.as_ref().and_then(|s| s.term);
                self.request_switchover(&store, &candidate).await
            }
            FaultAction::Freeze(instances, duration) => {
                self.freeze_instances(&store, instances, Timestamp::now() + duration)
                    .await
            }
        };
        result.map_err(|error| RunEnd::MeasurementFailed(context::format_error(&error)))?;
        self.announce_fault(&store, &victim).await;
        Ok(())
    }

    pub(super) async fn announce_fault(&self, store: &PrivacyDataStore, victim: &str) {
        let kind = self.drill().spec.fault.kind;
        tracing::info!(instance = victim, fault = ?kind, "injected fault");
        let owned = OwnedObjects::new(&self.drills.ctx, store, "store", labels::STORE);
        let note = format!(
            "FailoverDrill {} injected fault {kind:?} on primary {victim}",
            self.drill().name_any()
        );
        owned
            .emit_event(event_reasons::DRILL_BREAKS, false, &note)
            .await;
    }

    /// Ends a run whose fault was called off at the last moment.
    pub(super) fn abort_injection(&mut self, cause: &str) -> RunEnd {
        self.injected_fault = None;
        RunEnd::MeasurementFailed(format!("no fault was injected: {cause}"))
    }

    /// Returns the preconditions that currently prevent fault injection.
    pub(super) async fn find_blockers(
        &mut self,
        store: &PrivacyDataStore,
    ) -> Result<Vec<String>, RunEnd> {
        let drill = self.drill().clone();
        let namespace = drill.namespace().unwrap_or_default();
        let (drills, run) = (self.drills.clone(), self.name.clone());
        let name = &drill.spec.store_ref.name;
        let activity = self
            .retry(|| drills.list_conflicting_activity(&namespace, name, run.as_deref()))
            .await?;
        let workflows = drills.workflows_in(&namespace);
        let mut surroundings = StartContext {
            workflows: &workflows,
            except: &drill.spec.except,
            fault: &drill.spec.fault,
            run: run.as_deref(),
            leftover_runs: &[],
            restore_test_running: false,
        };
        activity.add_to(&mut surroundings);
        Ok(start_blockers(store, &surroundings, Timestamp::now()))
    }

    /// Resolves the fault to a concrete action on the store's current instances.
    async fn plan_action(
        &mut self,
        fault: &DrillFault,
        store: &PrivacyDataStore,
        victim: &str,
    ) -> Result<FaultAction, RunEnd> {
        if fault.kind == FaultKind::ClusterLost {
            return Ok(FaultAction::Remote);
        }
        if let Some(duration) = fault.duration() {
            let targets = affected_instances(store, fault, victim)
                .map_err(|error| self.abort_injection(&error.to_string()))?;
            return Ok(FaultAction::Freeze(targets, duration));
        }
        if fault.kind == FaultKind::HandOver {
            let candidate = switchover_target::best_switchover_target(store).map(str::to_owned);
            return candidate.map(FaultAction::Switchover).ok_or_else(|| {
                RunEnd::NotSurvived("no standby is ready and eligible for promotion".to_owned())
            });
        }
        let namespace = store.namespace().unwrap_or_default();
        let pods: Api<Pod> = Api::namespaced(self.drills.ctx.client.clone(), &namespace);
        let pod = self
            .retry(|| call_api("get the primary pod", pods.get_opt(victim)))
            .await?;
        let is_live_instance = |pod: &Pod| {
            pod.labels().get(labels::STORE) == Some(&store.name_any())
                && pod.metadata.deletion_timestamp.is_none()
        };
        let uid = pod.filter(is_live_instance).and_then(|pod| pod.uid());
        uid.map(FaultAction::KillPod).ok_or_else(|| {
            self.abort_injection(&format!("primary {victim} has no running pod to kill"))
        })
    }

    /// Force-deletes the pod, with retries. Returns whether the pod existed.
    async fn kill_pod(
        &self,
        store: &PrivacyDataStore,
        pod: &str,
        uid: &str,
    ) -> anyhow::Result<bool> {
        let owned = OwnedObjects::new(&self.drills.ctx, store, "store", labels::STORE);
        let mut attempt = 1;
        loop {
            match owned.kill(pod, uid).await {
                // If the pod is missing on a retry, an earlier attempt deleted it.
                Ok(existed) => return Ok(existed || attempt > 1),
                Err(error) if attempt == MAX_KILL_ATTEMPTS => return Err(error),
                Err(error) => tracing::warn!(
                    error = context::format_error(&error),
                    "failed to kill the primary pod; retrying"
                ),
            }
            attempt += 1;
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Annotates the store so that the instances suspend their PostgreSQL processes. They resume
    /// at `until`, or when the run withdraws its annotation.
    pub(super) async fn freeze_instances(
        &self,
        store: &PrivacyDataStore,
        instances: Vec<String>,
        until: Timestamp,
    ) -> anyhow::Result<()> {
        let run = self.name.clone().unwrap_or_default();
        let request = StandStill {
            drill: self.drill().name_any(),
            instances,
            until: MicroTime(until),
            sessions_hang: self.drill().spec.fault.kind == FaultKind::Frozen,
        };
        let patch =
            json!({ "metadata": { "annotations": { labels::STAND_STILL: request.annotation() } } });
        cleanup::apply_to_store(
            &self.store_api(),
            store,
            &run,
            PatchTarget::Annotations,
            patch,
        )
        .await
    }

    /// Withdraws the switchover request once an election has taken place. If the candidate lost,
    /// the request would trigger further attempts, and each one interrupts writes.
    pub(super) async fn withdraw_switchover_after_election(&mut self) {
        let (Some(requested_term), Some(store)) = (self.switchover_term, self.store.clone()) else {
            return;
        };
        if store.status.as_ref().and_then(|s| s.term) <= Some(requested_term) {
            return;
        }
        let run = self.name.clone().unwrap_or_default();
        match cleanup::apply_to_store(
            &self.store_api(),
            &store,
            &run,
            PatchTarget::Annotations,
            json!({}),
        )
        .await
        {
            Ok(()) => self.switchover_term = None,
            Err(error) => tracing::warn!(
                error = context::format_error(&error),
                "failed to withdraw the switchover request; retrying"
            ),
        }
    }

    /// Requests a switchover, as `kubectl domicile switchover` does.
    async fn request_switchover(
        &self,
        store: &PrivacyDataStore,
        candidate: &str,
    ) -> anyhow::Result<()> {
        let run = self.name.clone().unwrap_or_default();
        let patch = json!({ "metadata": { "annotations": { labels::PROMOTE: candidate } } });
        cleanup::apply_to_store(
            &self.store_api(),
            store,
            &run,
            PatchTarget::Annotations,
            patch,
        )
        .await
    }
}
