//! Reads and writes the state that a `RightsWorkflow` shares with other Kubernetes clusters.
//!
//! A change takes effect in three stages: an operator declares it in the coordination database of
//! the ledger's store, any operator publishes the merged targets to the ledger, and only then do
//! the pods receive them. The ledger closes no request without a step for every published target,
//! whatever configuration a gateway or worker has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::ensure;
use jiff::Timestamp;
use kube::ResourceExt;
use serde_json::json;
use tokio_postgres::Client;
use tokio_postgres::types::ToSql;

use super::locality::Locality;
use crate::common::context::{Context, format_error};
use crate::coordination::{self, CoordinationError};
use domicile_api::{PrivacyDataStore, RightsWorkflow};
use domicile_coordination::ClusterView;
use domicile_coordination::keys::{KeySetId, KeyStatus};
use domicile_coordination::workflow::{
    self as records, MergedWorkflow, RevisionBounds, WorkflowDeclaration,
};
use domicile_requests::operations::TargetCapabilities;
use domicile_requests::resolution::LookupScope;
use domicile_requests::resolution::derived::DerivedLookup;
use domicile_requests::workflow_file::Target;

/// The last known state of the other clusters.
#[derive(Clone, Debug, Default)]
pub struct ObservedClusters {
    /// The operator's cluster name.
    pub local: String,
    /// The view of each multi-cluster store in the namespace, by store name.
    pub views: BTreeMap<String, Result<ClusterView, CoordinationError>>,
    /// Whether another cluster that runs the workflow has all of the local encryption keys.
    pub keys_held_elsewhere: bool,
}

impl ObservedClusters {
    #[must_use]
    pub fn read(
        ctx: &Context,
        workflow: &RightsWorkflow,
        stores: &[Arc<PrivacyDataStore>],
    ) -> Self {
        let stores = stores.iter().filter(|s| s.spec.is_multi_cluster());
        let views = stores.map(|store| (store.name_any(), coordination::view(ctx, store)));
        let views: BTreeMap<_, _> = views.collect();
        let mut ledger = views
            .get(&workflow.spec.ledger_ref.name)
            .into_iter()
            .flatten();
        let keys_held_elsewhere = ledger.any(|view| {
            let keys = KeyStatus::read(view, &KeySetId::Requests(workflow.name_any()));
            keys.is_ok_and(|keys| keys.is_held_elsewhere())
        });
        Self {
            local: ctx.settings.cluster.clone(),
            views,
            keys_held_elsewhere,
        }
    }
}

/// Returns the view of the ledger's store if the workflow is shared and the view is current.
#[must_use]
pub fn connected_view(
    ctx: &Context,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
) -> Option<ClusterView> {
    let is_shared = Locality::new(workflow, Some(store)).is_shared();
    let view = is_shared.then(|| coordination::view(ctx, store))?.ok()?;
    view.is_connected(view.local()).then_some(view)
}

/// Returns the current merged settings of a shared workflow.
#[must_use]
pub fn read_merged(
    ctx: &Context,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
) -> Option<MergedWorkflow> {
    // The reconciliation reports a record that cannot be parsed.
    MergedWorkflow::read(&connected_view(ctx, workflow, store)?, &workflow.name_any()).ok()?
}

pub async fn declare(
    ctx: &Context,
    store: &PrivacyDataStore,
    workflow: &str,
    declaration: &WorkflowDeclaration,
    bounds: RevisionBounds,
) -> anyhow::Result<()> {
    let apply =
        |view: &mut ClusterView| Ok(records::declare(view, workflow, Some(declaration), bounds)?);
    Ok(coordination::transact(ctx, store, apply).await?)
}

/// Publishes the merged settings to the ledger, and returns the ledger's revision. The ledger writes
/// nothing unless `merged` is newer.
pub async fn publish(
    ledger: &Client,
    merged: &MergedWorkflow,
) -> Result<i64, tokio_postgres::Error> {
    let targets = || merged.targets.values().map(|target| &target.current);
    let names: Vec<&String> = merged.targets.keys().collect();
    let regions = targets().map(|t| Vec::from_iter(t.regions.iter().cloned()).join(","));
    let regions: Vec<String> = regions.collect();
    // No worker reports a version as its digest, so the steps of an unprocessed target wait.
    let digests = targets().map(|t| t.rules_digest.as_ref().unwrap_or(&t.version));
    let digests: Vec<&String> = digests.collect();
    let (accepted, keep_others) = (
        json!(merged.accepted_omissions),
        !merged.undeclared.is_empty(),
    );
    // The ledger keeps the stored operations of a target that only a newer release can parse.
    let definitions: Vec<Target> = targets()
        .filter_map(|t| serde_json::from_value(t.definition.clone()).ok())
        .collect();
    let derived = DerivedLookup::for_targets(&definitions);
    let lookup = LookupScope::of(merged.resolution(), derived.as_ref());
    let capabilities = json!(TargetCapabilities::by_name(&definitions, lookup.as_ref()));
    let params: [&(dyn ToSql + Sync); 8] = [
        &merged.revision,
        &names,
        &regions,
        &digests,
        &accepted,
        &merged.has_desk,
        &keep_others,
        &capabilities,
    ];
    let sql = "SELECT revision, observer.adopt_operations($1, $8) FROM observer.adopt($1, $2, $3, $4, $5, $6, $7) revision";
    ledger.query_one(sql, &params).await?.try_get(0)
}

/// The condition under which a deleted workflow withdraws its declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Withdrawal {
    /// Exactly these clusters must still declare the workflow. Two clusters can therefore not leave
    /// the open requests to each other.
    IfDeclaredBy(BTreeSet<String>),
    /// The deletion proceeds even if the database is unavailable, in which case the declaration
    /// keeps counting.
    Forced,
}

impl Withdrawal {
    pub fn apply(
        &self,
        view: &mut ClusterView,
        workflow: &str,
        now: Timestamp,
    ) -> anyhow::Result<()> {
        if let Self::IfDeclaredBy(expected) = self {
            ensure!(
                records::declarations(view, workflow)?.keys().eq(expected),
                "the workflow was concurrently applied or deleted in another cluster"
            );
        }
        let published = None;
        Ok(records::declare(
            view,
            workflow,
            None,
            RevisionBounds { now, published },
        )?)
    }
}

/// Withdraws the local declaration, and deletes the local encryption keys if another cluster has
/// them.
pub async fn withdraw(
    ctx: &Context,
    store: &PrivacyDataStore,
    workflow: &RightsWorkflow,
    withdrawal: &Withdrawal,
) -> anyhow::Result<()> {
    let name = workflow.name_any();
    let apply = |view: &mut ClusterView| withdrawal.apply(view, &name, Timestamp::now());
    let result = match coordination::transact(ctx, store, apply).await {
        Ok(()) => Box::pin(coordination::keys::leave(ctx, store, workflow)).await,
        Err(CoordinationError::Excluded | CoordinationError::ClusterMismatch(_)) => Ok(()),
        Err(error) => Err(error.into()),
    };
    if let (Err(error), Withdrawal::Forced) = (&result, withdrawal) {
        let (namespace, error) = (store.namespace().unwrap_or_default(), format_error(error));
        tracing::warn!(
            workflow = name,
            namespace,
            error,
            "failed to withdraw the deleted workflow from the other clusters"
        );
        return Ok(());
    }
    result
}
