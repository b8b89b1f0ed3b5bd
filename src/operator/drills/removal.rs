//! Removes the resources of a drill run, however the run ended.
//!
//! Cleanup is idempotent and any operator replica can repeat it. A resource counts as gone only
//! once its absence is observed: neither a request to remove it nor an unknown state is enough.

use std::time::Duration;

use domicile_api::names::drills::field_manager;
use domicile_api::{FailoverDrill, GROUP, PrivacyDataStore, RightsWorkflow, VERSION, labels};
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{ApiResource, ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::twin;
use crate::common::context::{Context, bounded};
use crate::common::owned_objects::{OwnedObjects, is_not_found};
use crate::store::primary;

/// How long a pod may take to terminate before it is force-deleted. A pod on a lost node never
/// terminates, and a drill client that receives no commands is already idle.
const ENDS_WITHIN: Duration = Duration::from_secs(10);
/// How long to wait for a drill database that was never reported. A primary that has just seen the
/// run may be about to create the database, but after this time it has also seen the withdrawal.
const SETTLED: Duration = Duration::from_secs(3);

/// The cleanup progress of one run.
pub struct Removal {
    began: Instant,
    /// Whether the primary has reported the drill database. If so, its absence from later reports
    /// means that it was dropped.
    named: bool,
    /// Since when no resources have remained.
    clear: Option<Instant>,
    /// Describes the database that the primary had not yet dropped when cleanup last waited for it.
    pub undropped: Option<String>,
}

impl Default for Removal {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            named: false,
            clear: None,
            undropped: None,
        }
    }
}

impl Removal {
    /// Deletes what can be deleted now and describes the resources that remain. An empty result
    /// means that cleanup is complete.
    ///
    /// `wait_for_database` selects whether the drill database counts as a remaining resource.
    /// Deleting a drill does not wait for a broken store, because the next primary drops the
    /// database anyway.
    pub async fn step(
        &mut self,
        ctx: &Context,
        drill: &FailoverDrill,
        run: Option<&str>,
        waits: bool,
    ) -> anyhow::Result<Vec<String>> {
        let owned = OwnedObjects::of(ctx, drill, "drill", labels::FAILOVER_DRILL);
        let stores: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), owned.namespace());
        let store = stores.get_opt(&drill.spec.store_ref.name);
        let store = bounded("get the store", store).await?;
        // There is no need to wait for a store that is being deleted: its volumes are deleted or no
        // longer served.
        let goes = |s: &PrivacyDataStore| s.metadata.deletion_timestamp.is_some();
        let waits = waits && store.as_ref().is_some_and(|s| !goes(s));
        let mut left = Vec::new();
        if let (Some(store), Some(run)) = (&store, run) {
            let database = database(store, run);
            self.named |= database == Database::There;
            withdraw(&stores, store, run).await?;
            if waits {
                self.undropped = database.words(store, run);
                left.extend(self.undropped.clone());
            }
        }
        left.extend(self.objects(&owned).await?);
        if let Some(run) = run {
            left.extend(twin::remains(&owned, run).await?);
        }
        if !left.is_empty() {
            self.clear = None;
            return Ok(left);
        }
        let clear = *self.clear.get_or_insert_with(Instant::now);
        let settled = self.named || !waits || run.is_none();
        if !settled && clear.elapsed() < SETTLED {
            left.push(format!(
                "confirmation that store {} has not created the drill database",
                drill.spec.store_ref.name
            ));
        }
        Ok(left)
    }

    /// Deletes the pods, Secrets, NetworkPolicies and shadow workflows of all runs of the drill,
    /// and returns those that still existed.
    async fn objects(&self, owned: &OwnedObjects<'_>) -> anyhow::Result<Vec<String>> {
        let ours = format!(
            "{}={},{}={}",
            labels::MANAGED_BY,
            labels::MANAGED_BY_VALUE,
            labels::FAILOVER_DRILL,
            owned.name()
        );
        let ours = ListParams::default().labels(&ours);
        let mut left = Vec::new();
        for resource in [
            ApiResource::erase::<Pod>(&()),
            ApiResource::erase::<Secret>(&()),
            ApiResource::erase::<NetworkPolicy>(&()),
            ApiResource::erase::<RightsWorkflow>(&()),
        ] {
            let api = owned.api(&resource);
            let found =
                bounded("list the resources of the drill", api.list_metadata(&ours)).await?;
            for object in found {
                let (name, uid) = (object.name_any(), object.uid().unwrap_or_default());
                if object.metadata.deletion_timestamp.is_none() {
                    owned.delete(&resource, &name, &uid).await?;
                } else if resource.kind == "Pod" && self.began.elapsed() >= ENDS_WITHIN {
                    owned.kill(&name, &uid).await?;
                }
                left.push(format!("{} {name}", resource.kind));
            }
        }
        Ok(left)
    }
}

/// The state of a run's database, as reported by the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Database {
    There,
    Gone,
    /// The store has no ready primary.
    Unknown,
}

impl Database {
    fn words(self, store: &PrivacyDataStore, run: &str) -> Option<String> {
        match self {
            Self::Gone => None,
            Self::There => Some(format!("database {run} (not yet dropped by the primary)")),
            Self::Unknown => Some(format!(
                "database {run} (store {} has no ready primary to drop it)",
                store.name_any()
            )),
        }
    }
}

fn database(store: &PrivacyDataStore, run: &str) -> Database {
    let status = store.status.as_ref();
    let leader = primary::of(store);
    let mut entries = status.iter().flat_map(|s| &s.instances);
    let entry = entries.find(|e| leader.is_some_and(|l| l.name == e.name));
    match entry.filter(|e| e.ready == Some(true)) {
        None => Database::Unknown,
        Some(entry) if entry.drills.iter().any(|d| d == run) => Database::There,
        Some(_) => Database::Gone,
    }
}

/// Withdraws the fields that the run's field manager owns on the store: the request for a drill
/// database and the switchover request. Succeeds if the store no longer exists.
pub async fn withdraw(
    stores: &Api<PrivacyDataStore>,
    store: &PrivacyDataStore,
    run: &str,
) -> anyhow::Result<()> {
    let manager = field_manager(run);
    let fields = store.metadata.managed_fields.iter().flatten();
    let mine = fields.filter(|f| f.manager.as_deref() == Some(manager.as_str()));
    for entry in mine {
        let part = if entry.subresource.as_deref() == Some("status") {
            Part::Status
        } else {
            Part::Annotations
        };
        // Omit the status entirely: the field manager would still own an empty `status`.
        say(stores, store, run, part, json!({})).await?;
    }
    Ok(())
}

/// The part of a store that a drill run patches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Status,
    Annotations,
}

/// Server-side applies `content` to the store as the run's field manager, replacing what the run
/// applied before.
///
/// Fails if another field manager owns a conflicting value. Succeeds if the store no longer exists.
pub async fn say(
    stores: &Api<PrivacyDataStore>,
    store: &PrivacyDataStore,
    run: &str,
    part: Part,
    mut content: Value,
) -> anyhow::Result<()> {
    content["apiVersion"] = json!(format!("{GROUP}/{VERSION}"));
    content["kind"] = json!("PrivacyDataStore");
    // The UID keeps the patch from applying to a recreated store of the same name.
    content["metadata"]["uid"] = json!(store.uid());
    let (name, params) = (store.name_any(), PatchParams::apply(&field_manager(run)));
    let patch = Patch::Apply(content);
    let done = match part {
        Part::Status => {
            let said = stores.patch_status(&name, &params, &patch);
            bounded("update the store status", said).await
        }
        Part::Annotations => {
            let said = stores.patch(&name, &params, &patch);
            bounded("annotate the store", said).await
        }
    };
    match done {
        Err(error) if is_not_found(&error) => Ok(()),
        Err(error) => Err(error),
        Ok(_) => Ok(()),
    }
}
