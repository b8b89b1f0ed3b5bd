//! Injects a drill's fault.
//!
//! The preconditions are checked once more, and the victim is recorded in the status. Then exactly
//! that fault is injected, or none at all.

use std::time::Duration;

use domicile_api::conditions::event_reasons;
use domicile_api::failover_drill::{DrillFault, DrillPhase, FaultKind};
use domicile_api::stand_still::StandStill;
use domicile_api::{PrivacyDataStore, labels};
use domicile_rules::drill::{RunEnd, Surroundings, forecast, to_begin, victims, waited_in_vain};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::removal::{self, Part};
use super::run::{AGAIN, PATIENCE, Run};
use crate::common::context::{self, bounded};
use crate::common::owned_objects::OwnedObjects;
use crate::store::{primary, successor};

/// How often to try deleting the pod when a call fails and its outcome is unknown.
const ATTEMPTS: usize = 5;

/// The concrete action that implements a fault.
enum Act {
    /// Force-delete the primary pod with this UID.
    Kill(String),
    /// Switch over to this instance.
    Promote(String),
    /// Freeze these instances for this duration.
    StandStill(Vec<String>, Duration),
}

impl Run {
    /// Injects the fault if the preconditions still hold. Otherwise reports the blockers and
    /// returns without injecting.
    ///
    /// Fails if the store would not survive the fault, if the blockers persist, or if the injection
    /// fails.
    pub(super) async fn break_store(&mut self) -> Result<(), RunEnd> {
        let store = self.fresh_store().await?;
        let missing = self.in_the_way(&store).await?;
        if !missing.is_empty() {
            let steady = *self.steady.get_or_insert_with(Instant::now);
            if steady.elapsed() >= PATIENCE {
                return Err(waited_in_vain(&store, &self.drill().spec.fault, missing));
            }
            let words = format!(
                "the load is steady, but fault injection is on hold: {}",
                missing.join("; ")
            );
            self.tell(DrillPhase::Loading, words).await;
            sleep(AGAIN).await;
            return Ok(());
        }
        let fault = self.drill().spec.fault.clone();
        let kind = fault.kind;
        forecast(&store, &fault).map_err(RunEnd::NotSurvived)?;
        let Some(leader) = primary::of(&store) else {
            return Err(RunEnd::NotSurvived("the store has no primary".to_owned()));
        };
        let victim = leader.name.to_owned();
        let act = self.choose(&fault, &store, &victim).await?;

        self.broken = Some((victim.clone(), MicroTime(Timestamp::now())));
        let words = format!(
            "injected fault {kind:?} on {victim}; waiting until another instance is primary, all instances are ready, and commits have \
             succeeded for 10 s"
        );
        if let Err(error) = self.write(DrillPhase::Broken, words).await {
            return Err(self.unbroken(&context::words(&error)));
        }
        // A user may have canceled the drill since the last check.
        if let Err(end) = self.wanted() {
            self.broken = None;
            return Err(end);
        }
        let done = match act {
            Act::Kill(uid) => self.kill(&store, &victim, &uid).await,
            Act::Promote(next) => {
                self.asked_in = store.status.as_ref().and_then(|s| s.term);
                self.promote(&store, &next).await
            }
            Act::StandStill(instances, lasts) => self.stand_still(&store, instances, lasts).await,
        };
        match done {
            Ok(true) => {}
            Ok(false) => return Err(self.unbroken("the primary pod had already been deleted")),
            Err(error) => return Err(RunEnd::NotMeasured(context::words(&error))),
        }
        tracing::info!(instance = victim, fault = ?kind, "injected fault");
        let owned = OwnedObjects::of(&self.drills.ctx, &store, "store", labels::STORE);
        let note = format!(
            "FailoverDrill {} injected fault {kind:?} on primary {victim}",
            self.drill().name_any()
        );
        owned.tell(event_reasons::DRILL_BREAKS, false, &note).await;
        Ok(())
    }

    /// Ends a run whose fault was called off at the last moment.
    fn unbroken(&mut self, why: &str) -> RunEnd {
        self.broken = None;
        RunEnd::NotMeasured(format!("no fault was injected: {why}"))
    }

    /// Returns the preconditions that currently prevent fault injection.
    async fn in_the_way(&mut self, store: &PrivacyDataStore) -> Result<Vec<String>, RunEnd> {
        let drill = self.drill().clone();
        let namespace = drill.namespace().unwrap_or_default();
        let (drills, run) = (self.drills.clone(), self.name.clone());
        let name = &drill.spec.store_ref.name;
        let survey = self
            .insist(|| drills.survey(&namespace, name, run.as_deref()))
            .await?;
        let workflows = drills.workflows_in(&namespace);
        let mut around = Surroundings {
            workflows: &workflows,
            except: &drill.spec.except,
            fault: &drill.spec.fault,
            run: run.as_deref(),
            left_over: &[],
            test_restore: false,
        };
        survey.add_to(&mut around);
        Ok(to_begin(store, &around, Timestamp::now()))
    }

    /// Resolves the fault to a concrete action on the store's current instances.
    async fn choose(
        &mut self,
        fault: &DrillFault,
        store: &PrivacyDataStore,
        victim: &str,
    ) -> Result<Act, RunEnd> {
        if let Some(lasts) = fault.lasts() {
            let hit = victims(store, fault, victim).map_err(|why| self.unbroken(&why))?;
            return Ok(Act::StandStill(hit, lasts));
        }
        if fault.kind == FaultKind::HandOver {
            let next = successor::best(store).map(str::to_owned);
            return next.map(Act::Promote).ok_or_else(|| {
                RunEnd::NotSurvived("no standby is ready and eligible for promotion".to_owned())
            });
        }
        let namespace = store.namespace().unwrap_or_default();
        let pods: Api<Pod> = Api::namespaced(self.drills.ctx.client.clone(), &namespace);
        let pod = self
            .insist(|| bounded("get the primary pod", pods.get_opt(victim)))
            .await?;
        let ours = |pod: &Pod| {
            pod.labels().get(labels::STORE) == Some(&store.name_any())
                && pod.metadata.deletion_timestamp.is_none()
        };
        let uid = pod.filter(ours).and_then(|pod| pod.uid());
        uid.map(Act::Kill)
            .ok_or_else(|| self.unbroken(&format!("primary {victim} has no running pod to kill")))
    }

    /// Force-deletes the pod, with retries. Returns whether the pod existed.
    async fn kill(&self, store: &PrivacyDataStore, pod: &str, uid: &str) -> anyhow::Result<bool> {
        let owned = OwnedObjects::of(&self.drills.ctx, store, "store", labels::STORE);
        let mut attempt = 1;
        loop {
            match owned.kill(pod, uid).await {
                // If the pod is missing on a retry, an earlier attempt deleted it.
                Ok(there) => return Ok(there || attempt > 1),
                Err(error) if attempt == ATTEMPTS => return Err(error),
                Err(error) => tracing::warn!(
                    error = context::words(&error),
                    "failed to kill the primary pod; retrying"
                ),
            }
            attempt += 1;
            sleep(AGAIN).await;
        }
    }

    /// Freezes the instances. They resume after `duration`, or when the run withdraws its
    /// annotation.
    async fn stand_still(
        &self,
        store: &PrivacyDataStore,
        instances: Vec<String>,
        lasts: Duration,
    ) -> anyhow::Result<bool> {
        let run = self.name.clone().unwrap_or_default();
        let order = StandStill {
            drill: self.drill().name_any(),
            instances,
            until: MicroTime(Timestamp::now() + lasts),
            sessions_hang: self.drill().spec.fault.kind == FaultKind::Frozen,
        };
        let wanted =
            json!({ "metadata": { "annotations": { labels::STAND_STILL: order.annotation() } } });
        removal::say(&self.stores(), store, &run, Part::Annotations, wanted).await?;
        Ok(true)
    }

    /// Withdraws the switchover request once an election has taken place. If the candidate lost,
    /// the request would trigger further attempts, and each one interrupts writes.
    pub(super) async fn ask_once(&mut self) {
        let (Some(asked), Some(store)) = (self.asked_in, self.store.clone()) else {
            return;
        };
        if store.status.as_ref().and_then(|s| s.term) <= Some(asked) {
            return;
        }
        let run = self.name.clone().unwrap_or_default();
        match removal::say(&self.stores(), &store, &run, Part::Annotations, json!({})).await {
            Ok(()) => self.asked_in = None,
            Err(error) => tracing::warn!(
                error = context::words(&error),
                "failed to withdraw the switchover request; retrying"
            ),
        }
    }

    /// Requests a switchover, as `kubectl domicile promote` does.
    async fn promote(&self, store: &PrivacyDataStore, next: &str) -> anyhow::Result<bool> {
        let run = self.name.clone().unwrap_or_default();
        let wanted = json!({ "metadata": { "annotations": { labels::PROMOTE: next } } });
        removal::say(&self.stores(), store, &run, Part::Annotations, wanted).await?;
        Ok(true)
    }
}
