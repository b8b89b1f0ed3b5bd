//! Cleans up after one run of a failover drill, however the run ended. Cleanup removes the run's
//! client pod, Secrets, NetworkPolicy, scratch database and shadow workflow (a temporary copy of a
//! `RightsWorkflow`).
//!
//! A run requests its database, a switchover or a freeze by patching the store's status or
//! annotations. This module applies those patches, and withdraws them during cleanup.
//!
//! Cleanup is idempotent and any operator replica can repeat it. A resource counts as gone only
//! once its absence is observed.

use std::time::Duration;

use domicile_api::names::drills::field_manager;
use domicile_api::{FailoverDrill, GROUP, PrivacyDataStore, RightsWorkflow, VERSION, labels};
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{ApiResource, ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::clusters::{receives_primary_reports, with_all_clusters};
use crate::common::context::{Context, call_api};
use crate::common::owned_objects::{OwnedObjects, is_not_found};
use crate::common::status_patch::apply_status;
use crate::store::primary;

/// How long a pod may take to terminate before it is force-deleted. A pod on a lost node never
/// terminates, and a drill client that receives no commands is already idle.
const POD_TERMINATION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a drill database that the primary never reported. A primary that has just
/// seen the run's request may be about to create the database, but after this time it has also seen
/// that the request was withdrawn.
const UNREPORTED_DATABASE_WAIT: Duration = Duration::from_secs(3);
/// The same, if the request and the report each pass through the coordination database.
const UNREPORTED_REMOTE_DATABASE_WAIT: Duration = Duration::from_secs(10);

/// The cleanup progress of one run.
pub struct RunCleanup {
    started_at: Instant,
    /// Whether the primary has reported the drill database. If so, its absence from later reports
    /// means that it was dropped.
    database_reported: bool,
    /// When cleanup first found nothing left. Reset if a resource appears again.
    clean_since: Option<Instant>,
    /// Describes the database that the primary had not yet dropped when cleanup last waited for it.
    pub pending_database: Option<String>,
}

impl Default for RunCleanup {
    fn default() -> Self {
        Self {
            started_at: Instant::now(),
            database_reported: false,
            clean_since: None,
            pending_database: None,
        }
    }
}

impl RunCleanup {
    /// Deletes what can be deleted now and describes the resources that remain. An empty result
    /// means that cleanup is complete.
    ///
    /// `wait_for_database` selects whether the drill database counts as a remaining resource.
    /// Deleting a drill does not wait for a broken store, because the next primary drops the
    /// database anyway.
    pub async fn advance(
        &mut self,
        ctx: &Context,
        drill: &FailoverDrill,
        run: Option<&str>,
        wait_for_database: bool,
    ) -> anyhow::Result<Vec<String>> {
        let owned = OwnedObjects::new(ctx, drill, "drill", labels::FAILOVER_DRILL);
        let stores: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), owned.namespace());
        let store = stores.get_opt(&drill.spec.store_ref.name);
        let store = call_api("get the store", store).await?;
        let store = store.map(|store| with_all_clusters(ctx, store));
        // There is no need to wait for a store that is being deleted: its volumes are deleted or no
        // longer served.
        let is_terminating = |s: &PrivacyDataStore| s.metadata.deletion_timestamp.is_some();
        let wait_for_database =
            wait_for_database && store.as_ref().is_some_and(|s| !is_terminating(s));
        let mut remaining = Vec::new();
        if let (Some(store), Some(run)) = (&store, run) {
            let state = if receives_primary_reports(ctx, store) {
                database_state(store, run)
            } else {
                DatabaseState::Unreported
            };
            self.database_reported |= state == DatabaseState::Present;
            withdraw_requests(&stores, store, run).await?;
            if wait_for_database {
                self.pending_database = state.pending_message(store, run);
                remaining.extend(self.pending_database.clone());
            }
        }
        remaining.extend(self.delete_objects(&owned).await?);
        if let Some(run) = run {
            remaining.extend(reap_shadow_workflow_objects(&owned, run).await?);
        }
        if !remaining.is_empty() {
            self.clean_since = None;
            return Ok(remaining);
        }
        let clean_since = *self.clean_since.get_or_insert_with(Instant::now);
        let settled = self.database_reported || !wait_for_database || run.is_none();
        let wait = if store.as_ref().is_some_and(|s| s.spec.is_multi_cluster()) {
            UNREPORTED_REMOTE_DATABASE_WAIT
        } else {
            UNREPORTED_DATABASE_WAIT
        };
        if !settled && clean_since.elapsed() < wait {
            remaining.push(format!(
                "confirmation that store {} has not created the drill database",
                drill.spec.store_ref.name
            ));
        }
        Ok(remaining)
    }

    /// Deletes the pods, Secrets, NetworkPolicies and shadow workflows of all runs of the drill,
    /// and returns those that still existed.
    async fn delete_objects(&self, owned: &OwnedObjects<'_>) -> anyhow::Result<Vec<String>> {
        let selector = managed_selector(labels::FAILOVER_DRILL, owned.name());
        let mut remaining = Vec::new();
        for resource in [
            ApiResource::erase::<Pod>(&()),
            ApiResource::erase::<Secret>(&()),
            ApiResource::erase::<NetworkPolicy>(&()),
            ApiResource::erase::<RightsWorkflow>(&()),
        ] {
            let api = owned.api(&resource);
            let objects = call_api(
                "list the resources of the drill",
                api.list_metadata(&selector),
            )
            .await?;
            for object in objects {
                let (name, uid) = (object.name_any(), object.uid().unwrap_or_default());
                if object.metadata.deletion_timestamp.is_none() {
                    owned.delete(&resource, &name, &uid).await?;
                } else if resource.kind == "Pod"
                    && self.started_at.elapsed() >= POD_TERMINATION_TIMEOUT
                {
                    owned.kill(&name, &uid).await?;
                }
                remaining.push(format!("{} {name}", resource.kind));
            }
        }
        Ok(remaining)
    }
}

/// The state of a run's database, as reported by the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DatabaseState {
    Present,
    Absent,
    /// The store has no ready primary.
    Unknown,
    /// The operator in the primary's cluster is not connected.
    Unreported,
}

impl DatabaseState {
    fn pending_message(self, store: &PrivacyDataStore, run: &str) -> Option<String> {
        match self {
            Self::Absent => None,
            Self::Present => Some(format!("database {run} (not yet dropped by the primary)")),
            Self::Unreported => Some(format!(
                "database {run} (the operator in the primary's cluster has not confirmed its removal)"
            )),
            Self::Unknown => Some(format!(
                "database {run} (store {} has no ready primary to drop it)",
                store.name_any()
            )),
        }
    }
}

fn database_state(store: &PrivacyDataStore, run: &str) -> DatabaseState {
    let status = store.status.as_ref();
    let leader = primary::current(store);
    let mut entries = status.iter().flat_map(|s| &s.instances);
    let entry = entries.find(|e| leader.is_some_and(|l| l.name == e.name));
    match entry.filter(|e| e.ready == Some(true)) {
        None => DatabaseState::Unknown,
        Some(entry) if entry.drills.iter().any(|d| d == run) => DatabaseState::Present,
        Some(_) => DatabaseState::Absent,
    }
}

/// Withdraws the fields that the run's field manager owns on the store: the request for a drill
/// database and the switchover request. Succeeds if the store no longer exists.
pub async fn withdraw_requests(
    stores: &Api<PrivacyDataStore>,
    store: &PrivacyDataStore,
    run: &str,
) -> anyhow::Result<()> {
    let manager = field_manager(run);
    let fields = store.metadata.managed_fields.iter().flatten();
    let owned_fields = fields.filter(|f| f.manager.as_deref() == Some(manager.as_str()));
    for entry in owned_fields {
        let target = if entry.subresource.as_deref() == Some("status") {
            PatchTarget::Status
        } else {
            PatchTarget::Annotations
        };
        // Omit the status entirely: the field manager would still own an empty `status`.
        apply_to_store(stores, store, run, target, json!({})).await?;
    }
    Ok(())
}

/// The part of a store that a drill run patches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchTarget {
    Status,
    Annotations,
}

/// Server-side applies `content` to the store as the run's field manager, replacing what the run
/// applied before.
///
/// Fails if another field manager owns a conflicting value. Succeeds if the store no longer exists.
pub async fn apply_to_store(
    stores: &Api<PrivacyDataStore>,
    store: &PrivacyDataStore,
    run: &str,
    target: PatchTarget,
    mut content: Value,
) -> anyhow::Result<()> {
    let (name, params) = (store.name_any(), PatchParams::apply(&field_manager(run)));
    let result = match target {
        PatchTarget::Status => {
            let request = Box::pin(apply_status(stores, &store.metadata, &params, content));
            call_api("update the store status", request).await.map(drop)
        }
        PatchTarget::Annotations => {
            content["apiVersion"] = json!(format!("{GROUP}/{VERSION}"));
            content["kind"] = json!("PrivacyDataStore");
            // The UID keeps the patch from applying to a recreated store of the same name.
            content["metadata"]["uid"] = json!(store.uid());
            let patch = Patch::Apply(content);
            let request = stores.patch(&name, &params, &patch);
            call_api("annotate the store", request).await.map(drop)
        }
    };
    match result {
        Err(error) if is_not_found(&error) => Ok(()),
        other => other,
    }
}

/// Returns the remaining pods and Secrets of a run's shadow workflow, which are deleted along with
/// it. Force-deletes terminating pods, because their work is no longer needed.
async fn reap_shadow_workflow_objects(
    owned: &OwnedObjects<'_>,
    run: &str,
) -> anyhow::Result<Vec<String>> {
    let selector = managed_selector(labels::WORKFLOW, run);
    let mut remaining = Vec::new();
    for resource in [
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<Secret>(&()),
    ] {
        let api = owned.api(&resource);
        let objects = call_api(
            "list the resources of the shadow workflow",
            api.list_metadata(&selector),
        )
        .await?;
        for object in objects {
            let (name, uid) = (object.name_any(), object.uid().unwrap_or_default());
            if resource.kind == "Pod" && object.metadata.deletion_timestamp.is_some() {
                owned.kill(&name, &uid).await?;
            }
            remaining.push(format!("{} {name}", resource.kind));
        }
    }
    Ok(remaining)
}

fn managed_selector(label: &str, value: &str) -> ListParams {
    let managed = format!("{}={}", labels::MANAGED_BY, labels::MANAGED_BY_VALUE);
    ListParams::default().labels(&format!("{managed},{label}={value}"))
}
