//! Publishes this Kubernetes cluster's part in the failover drills of multi-cluster stores, and
//! gives the drill controller its view of all clusters. [`domicile_coordination::drill`] defines
//! the protocol.
//!
//! A cluster reports its preconditions even if it has no `FailoverDrill` or has disabled drills.
//! It then offers no drill, so it never receives a fault.

use std::sync::Arc;
use std::time::Duration;

use domicile_api::failover_drill::{DrillFault, DrillPhase};
use domicile_api::{FailoverDrill, FailoverDrillSpec, PrivacyDataStore, labels, names};
use domicile_coordination::drill::{
    self, DrillDeclaration, DueDrill, Primary, StartDecision, StoreObservation,
};
use domicile_coordination::store_declaration::whole_store;
use domicile_rules::drill::{StartContext, safety_limit, start_blockers};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::core::ApiResource;
use serde_json::json;

use super::DrillController;
use super::next_action::{DrillAction, next_action, start_window};
use crate::common::context::{Context, format_error};
use crate::common::object_cache::Owner;
use crate::coordination::local_cluster::select_local_cluster;
use crate::coordination::{self, CoordinationError, agreement};
use crate::store::primary;
use crate::workflow::locality::Locality;

const DECLARATION_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the store with the instances of all clusters, as far as they are known.
pub(super) fn with_all_clusters(ctx: &Context, mut store: PrivacyDataStore) -> PrivacyDataStore {
    // The store's own reconciliation reports an invalid cluster list.
    let _ = select_local_cluster(&mut store.spec, &ctx.settings.cluster);
    let merged = coordination::view(ctx, &store).and_then(|view| {
        let mut whole = whole_store(&store, &view)?;
        drill::merge_observations(&mut whole, &view)?;
        Ok(whole)
    });
    // Without a view, no run starts or completes.
    merged.unwrap_or_else(|_| store.with_remote_instances())
}

/// Returns the primary of a multi-cluster store.
pub(super) fn locate_primary(store: &PrivacyDataStore) -> Option<Primary> {
    let leader = primary::current(store)?;
    let number = names::cluster_of(&store.name_any(), leader.name)?;
    let mut clusters = store.spec.clusters.iter();
    Some(Primary {
        cluster: clusters.find(|c| c.first() / 100 == number)?.name.clone(),
        instance: leader.name.to_owned(),
        term: leader.term,
    })
}

/// Returns whether the primary's reports reach this operator.
pub(super) fn receives_primary_reports(ctx: &Context, store: &PrivacyDataStore) -> bool {
    !store.spec.is_multi_cluster()
        || locate_primary(store).is_some_and(|primary| {
            coordination::view(ctx, store).is_ok_and(|view| view.is_connected(&primary.cluster))
        })
}

impl DrillController {
    pub(super) fn describe_due(
        &self,
        drill: &FailoverDrill,
        store: &PrivacyDataStore,
        due_at: Timestamp,
    ) -> DueDrill {
        let compared = FailoverDrillSpec {
            keep_reports: 0,
            ..drill.spec.clone()
        };
        let lacks_workers = drill.spec.workflow_ref.as_ref().is_some_and(|reference| {
            let workflows = self.workflows_in(&drill.namespace().unwrap_or_default());
            let mut original = workflows.iter().filter(|w| w.name_any() == reference.name);
            !original.any(|workflow| {
                let locality = Locality::new(workflow, Some(store));
                workflow
                    .spec
                    .workers
                    .pools
                    .iter()
                    .any(|pool| locality.has_pool(pool))
            })
        });
        DueDrill {
            name: drill.name_any(),
            uid: drill.uid().unwrap_or_default(),
            spec_digest: agreement::digest(&json!(compared)),
            fault: drill.spec.fault.kind,
            due_at,
            is_scheduled: drill.spec.schedule.is_some(),
            start_window: start_window(drill),
            lacks_workers,
        }
    }

    /// Decides from the last known state whether the other clusters let a due drill start here.
    pub(super) fn decide_start(&self, drill: &FailoverDrill, due_at: Timestamp) -> StartDecision {
        let Some(store) = self
            .store_of(drill)
            .filter(|store| store.spec.is_multi_cluster())
        else {
            return StartDecision::Open;
        };
        let Some(primary) = locate_primary(&store) else {
            return StartDecision::Wait(vec!["the store has no primary".to_owned()]);
        };
        let due = self.describe_due(drill, &store, due_at);
        coordination::view(&self.ctx, &store)
            .and_then(|view| Ok(drill::decide_start(&view, &due, &primary.cluster)?))
            .unwrap_or_else(|error| StartDecision::Wait(vec![error.to_string()]))
    }

    /// Keeps the declarations of all multi-cluster stores current, until the future is dropped.
    pub(super) async fn publish_declarations(self: Arc<Self>) {
        loop {
            let stores = coordination::poll::polled_stores(&self.ctx, &self.references);
            let updates = stores.iter().map(|store| self.publish_declaration(store));
            let results = futures::future::join_all(updates).await;
            for (store, result) in stores.iter().zip(results) {
                if let Err(error) = result {
                    let (namespace, store) = (store.namespace(), store.name_any());
                    tracing::warn!(namespace, store, %error, "failed to publish the state of failover drills; retrying");
                }
            }
            tokio::time::sleep(DECLARATION_INTERVAL).await;
        }
    }

    async fn publish_declaration(&self, store: &PrivacyDataStore) -> Result<(), CoordinationError> {
        // The coordination poll reconnects, and reports why it cannot.
        let cached = coordination::view(&self.ctx, store).ok();
        let Some(cached) = cached.filter(|v| v.is_connected(v.local()) && !v.is_excluded()) else {
            return Ok(());
        };
        let now = Timestamp::now();
        let mut drills = self.valid_drills();
        drills.retain(|d| {
            d.namespace() == store.namespace() && d.spec.store_ref.name == store.name_any()
        });
        let due: Vec<DueDrill> = drills
            .iter()
            .filter_map(|drill| match next_action(drill, now) {
                DrillAction::Due(at) if !self.ctx.settings.drills_disabled => {
                    Some(self.describe_due(drill, store, at))
                }
                _ => None,
            })
            .collect();
        let mut updated = cached.clone();
        drill::expire_runs(&mut updated, now)?;
        let declaration = if drill::is_active(&updated, &due)? {
            let run = drill::current_run(&updated)?.map(|run| run.name);
            Some(self.build_declaration(store, due, run).await)
        } else {
            None
        };
        let coordinated = drills.iter().find_map(|drill| {
            let status = drill.status.as_ref()?;
            let run = status.run.as_deref().zip(status.phase);
            run.filter(|_| is_running(drill) && status.operator.as_ref() == Some(&self.process_id))
        });
        drill::participate(&mut updated, declaration.as_ref(), coordinated, now)?;
        if updated == cached {
            return Ok(());
        }
        coordination::transact(&self.ctx, store, |view| {
            Ok(drill::participate(
                view,
                declaration.as_ref(),
                coordinated,
                now,
            )?)
        })
        .await
    }

    /// Reads from a watch, which the first call starts, or from the API server while that is not ready.
    async fn has_restore_test_pod(&self, namespace: &str, name: &str) -> anyhow::Result<bool> {
        let (cache, label) = (&self.ctx.caches.objects, labels::DRILL_OF);
        let resource = ApiResource::erase::<Pod>(&());
        cache.watch_labeled(&self.ctx.client, &resource, label);
        let owner = Owner {
            label,
            namespace,
            name,
        };
        match cache.list::<Pod>(&resource.kind, owner) {
            Some(pods) => Ok(!pods.is_empty()),
            None => self.is_restore_test_running(namespace, name).await,
        }
    }

    async fn build_declaration(
        &self,
        store: &PrivacyDataStore,
        mut due: Vec<DueDrill>,
        run: Option<String>,
    ) -> DrillDeclaration {
        let namespace = store.namespace().unwrap_or_default();
        let restore_test = self
            .has_restore_test_pod(&namespace, &store.name_any())
            .await;
        let workflows = self.workflows_in(&namespace);
        // The coordinator checks the preconditions that depend on the drill's spec.
        let surroundings = StartContext {
            workflows: &workflows,
            except: &[],
            fault: &DrillFault::default(),
            run: run.as_deref(),
            leftover_runs: &[],
            restore_test_running: matches!(restore_test, Ok(true)),
        };
        let mut blockers = start_blockers(
            &store.with_remote_instances(),
            &surroundings,
            Timestamp::now(),
        );
        blockers.extend(restore_test.err().map(|error| format_error(&error)));
        if run.is_none() && self.valid_drills().iter().any(|drill| is_running(drill)) {
            blockers.push("another failover drill is running".to_owned());
        }
        due.sort_by(|a, b| a.name.cmp(&b.name));
        DrillDeclaration {
            due,
            acknowledged: run,
            blockers,
            safety_limit: safety_limit(store, &workflows),
            observation: StoreObservation::new(store),
        }
    }
}

fn is_running(drill: &FailoverDrill) -> bool {
    let phase = drill.status.as_ref().and_then(|status| status.phase);
    phase.is_some_and(|phase| (DrillPhase::Preparing..DrillPhase::Removing).contains(&phase))
}
