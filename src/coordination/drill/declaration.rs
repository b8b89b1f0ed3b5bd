//! What each cluster publishes while a failover drill of the store is due or running, whether or
//! not that cluster has the `FailoverDrill`. At other times it publishes nothing.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::run::{LEASE_DURATION, current_run, expire_runs, open_run};
use crate::{ClusterView, RecordError};
use domicile_api::PrivacyDataStore;
use domicile_api::failover_drill::{DrillPhase, FaultKind};
use domicile_api::privacy_data_store::{AgreedConfiguration, InstanceStatus, LastFailover};

const RECORD: &str = "drills";
const RENEWAL_INTERVAL: SignedDuration = SignedDuration::from_mins(1);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DrillDeclaration {
    /// The drills that this cluster is willing to run now.
    pub due: Vec<DueDrill>,
    /// The open run that this cluster's operator already knew of when it computed `blockers`. It
    /// starts no rolling update during that run.
    pub acknowledged: Option<String>,
    /// The preconditions that are not met in this cluster.
    pub blockers: Vec<String>,
    /// A reason in this cluster to abort the run.
    pub safety_limit: Option<String>,
    pub observation: StoreObservation,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DueDrill {
    pub name: String,
    pub uid: String,
    pub spec_digest: String,
    pub fault: FaultKind,
    pub due_at: Timestamp,
    pub is_scheduled: bool,
    pub start_window: SignedDuration,
    /// Whether the drill submits erasure requests that no worker pool in this cluster could execute.
    pub lacks_workers: bool,
}

/// A cluster's own view of the failover. An operator normally learns about remote instances from
/// its local ones, but the fault may have suspended all of those.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct StoreObservation {
    instances: Vec<InstanceStatus>,
    configuration: Option<AgreedConfiguration>,
    last_failover: Option<LastFailover>,
}

impl StoreObservation {
    #[must_use]
    pub fn new(store: &PrivacyDataStore) -> Self {
        let status = store.status.clone().unwrap_or_default();
        let instances = status.instances.into_iter().map(|entry| InstanceStatus {
            name: entry.name,
            role: entry.role,
            ready: entry.ready,
            term: entry.term,
            ..InstanceStatus::default()
        });
        Self {
            instances: instances.collect(),
            configuration: status.configuration,
            last_failover: status.last_failover,
        }
    }
}

/// Returns the declarations of the other clusters, except those that are known to be disconnected.
pub(super) fn remote_declarations(
    view: &ClusterView,
) -> Result<BTreeMap<String, DrillDeclaration>, RecordError> {
    let mut declarations = view.declarations(RECORD)?;
    let knows_presence = view.is_connected(view.local());
    declarations
        .retain(|name, _| name != view.local() && (view.is_connected(name) || !knows_presence));
    Ok(declarations)
}

/// Updates a store that lists the instances of all clusters with those clusters' observations.
pub fn merge_observations(
    store: &mut PrivacyDataStore,
    view: &ClusterView,
) -> Result<(), RecordError> {
    let (Some(run), Some(status)) = (current_run(view)?, &mut store.status) else {
        return Ok(());
    };
    let declarations = remote_declarations(view)?.into_values();
    for declaration in declarations.filter(|d| d.acknowledged.as_ref() == Some(&run.name)) {
        let remote = declaration.observation;
        for observed in remote.instances {
            let entry = status
                .instances
                .iter_mut()
                .find(|e| e.name == observed.name);
            if let Some(entry) = entry.filter(|entry| entry.term <= observed.term) {
                (entry.role, entry.ready, entry.term) =
                    (observed.role, observed.ready, observed.term);
            }
        }
        let configurations = [remote.configuration, status.configuration.take()];
        status.configuration = configurations
            .into_iter()
            .flatten()
            .max_by_key(|c| (c.term, c.version));
        let failovers = [remote.last_failover, status.last_failover.take()];
        status.last_failover = failovers.into_iter().flatten().max_by_key(|f| f.term);
    }
    Ok(())
}

/// Returns whether a run is open, or a drill is due here (`due`) or in another cluster.
pub fn is_active(view: &ClusterView, due: &[DueDrill]) -> Result<bool, RecordError> {
    Ok(!due.is_empty()
        || current_run(view)?.is_some()
        || remote_declarations(view)?
            .values()
            .any(|d| !d.due.is_empty()))
}

/// Performs every operator's periodic duties: publishes or withdraws its declaration, and expires
/// runs. `coordinated` is the name and phase of a run that this process executes.
pub fn participate(
    view: &mut ClusterView,
    declaration: Option<&DrillDeclaration>,
    coordinated: Option<(&str, DrillPhase)>,
    now: Timestamp,
) -> Result<(), RecordError> {
    expire_runs(view, now)?;
    // A cleanup that is stuck must not block rolling updates indefinitely.
    if let Some((name, phase)) = coordinated.filter(|(_, phase)| *phase < DrillPhase::Removing)
        && let Some(mut run) = open_run(view, name)?
    {
        run.phase = phase;
        if now.duration_until(run.ends_at) <= LEASE_DURATION - RENEWAL_INTERVAL {
            run.ends_at = now + LEASE_DURATION;
        }
        run.save(view)?;
    }
    match declaration {
        Some(declaration) => view.declare(RECORD, declaration)?,
        None => view.withdraw(RECORD),
    }
    Ok(())
}

/// Returns the unmet preconditions of the other clusters, each of which must have acknowledged `run`.
pub(super) fn remote_blockers(
    view: &ClusterView,
    run: Option<&str>,
) -> Result<Vec<String>, RecordError> {
    if !view.is_connected(view.local()) {
        let message = "the operator is not connected to the store's coordination database: see the store's ClustersAgree condition";
        return Ok(vec![message.to_owned()]);
    }
    let declarations = remote_declarations(view)?;
    let mut blockers = Vec::new();
    for cluster in view.members().into_iter().filter(|c| *c != view.local()) {
        match declarations.get(cluster).filter(|d| d.acknowledged.as_deref() == run) {
            Some(remote) => blockers.extend(remote.blockers.iter().map(|blocker| format!("in cluster {cluster}, {blocker}"))),
            None => blockers.push(format!(
                "the operator in cluster {cluster} has not acknowledged the drill: if this persists, see the store's ClustersAgree condition"
            )),
        }
    }
    Ok(blockers)
}
