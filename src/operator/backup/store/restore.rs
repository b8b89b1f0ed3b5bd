//! Prepares and monitors the restore of a new store from the backups of a *source* store. A
//! container in the new store's first pod runs the restore. This module configures that container
//! through the Secret `STORE-restore`, and reads its result.
//!
//! Erased personal data must stay erased, so the restore re-applies past erasures from the *erasure
//! journal* in the bucket. The Secret carries the journal entries that are not uploaded yet.
//!
//! Future erasures must reach the restored data too. If a `RightsWorkflow` erases from the source
//! store, the restore waits until some workflow is configured to erase from the new store.

use domicile_api::conditions::reasons;
use domicile_api::store_backup::{Restore, RestoreRecord};
use domicile_api::{BackupLocation, PrivacyDataStore, RightsWorkflow, labels, names};
use domicile_backup::base_backup::RecoveryTarget;
use domicile_backup::erasure_journal::{JournalBatch, JournalRow, UNARCHIVED_ROWS_FILE};
use domicile_backup::restore_request::{CHECKED_KEYS_FILE, RESTORE_REQUEST_FILE, RestoreRequest};
use domicile_backup::source_history::{DESCENDANT_KEYS_FILE, SOURCE_HISTORY_FILE, SourceHistory};
use domicile_coordination::store_declaration::whole_store;
use domicile_shared::progress::{PROGRESS_PATH, Progress};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, Pod, Secret,
};
use kube::api::{ApiResource, ListParams, Patch, PatchParams};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Resource as _, ResourceExt};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::erasure_history::{self, Source};
use super::source_access::{self, SourceAccess};
use super::target_adoption::{role_targets, targets_for_store};
use super::{secret, source_journal, target};
use crate::backup::access;
use crate::common::bucket_credentials::{bucket_files, read_credentials};
use crate::common::context::{call_api, format_error};
use crate::common::effective_policy::Problem;
use crate::common::owned_objects::OwnedObjects;
use crate::common::references::ReferenceCaches;
use crate::coordination::{self, CoordinationError};
use crate::store::restore_container::{
    DataSource, NO_EVICTION_ANNOTATIONS, RESTORE_CONTAINER, data_source, has_outdated_keys_secret,
    has_restore_container, keys_secret_name,
};

/// The key in the restore Secret that holds the name of the `BackupLocation`.
const LOCATION_KEY: &str = "location";

/// A retry that has run for this long is reported as running, not as failed: it has got past an
/// immediate failure.
const RETRY_STABLE_AFTER: SignedDuration = SignedDuration::from_secs(60);

/// How long after a restore the operator retries the removal of the eviction protection. Later,
/// such annotations are assumed to be the user's.
const FOLLOW_UP_PERIOD: SignedDuration = SignedDuration::from_mins(15);

/// The state of the restore container.
#[derive(Clone, Debug, PartialEq)]
pub enum RestoreProgress {
    /// No pod has started the restore yet.
    Pending,
    /// Holds the error of the previous attempt, if there was one.
    Running(Option<String>),
    /// The last attempt failed with this error, and will be retried.
    Failed(String),
    Completed(Box<RestoreRecord>),
}

fn problem(reason: &'static str, message: String) -> Problem {
    Problem { reason, message }
}

/// The objects of a restore at the start of a reconcile.
pub struct ObservedRestore {
    /// The restore Secret, which configures the first pod.
    secret: Option<Secret>,
    /// Whether the Secret matches `spec.restore`.
    matches_spec: bool,
    /// The pod that runs the restore, if it exists yet.
    pub pods: Vec<Pod>,
}

/// Cancels a restore that no longer matches `spec.restore`, and returns the remaining objects.
///
/// Call this before `prepare`. The updated restore may have to wait, and meanwhile a pod could
/// start from the outdated Secret.
pub async fn cancel_outdated(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    restore: &Restore,
) -> anyhow::Result<ObservedRestore> {
    let name = names::restore_secret(owned.name());
    let existing = call_api("get the restore Secret", owned.secrets().get_opt(&name)).await?;
    let existing = existing.filter(|existing| {
        let (labels, owners) = (existing.labels(), existing.owner_references());
        owned
            .check_ownership("Secret", &name, labels, owners)
            .is_ok()
    });
    let request = RestoreRequest::new(
        restore,
        owned.namespace(),
        owned.name(),
        &store.spec.database,
    );
    let request = request.ok().map(|request| serde_json::to_vec(&request));
    let request = request.transpose()?;
    let differs = |existing: &Secret| {
        // Secrets from earlier releases do not record the location.
        let location = secret_value(existing, LOCATION_KEY);
        secret_value(existing, RESTORE_REQUEST_FILE) != request.as_deref()
            || location.is_some_and(|recorded| recorded != restore.location_ref.name.as_bytes())
    };
    let matches_spec = existing.as_ref().is_some_and(|existing| !differs(existing));
    let mut pods = list_instance_pods(owned).await?;
    // A pod that mounts a different key Secret would wait for it forever.
    let is_outdated = |pod: &mut Pod| {
        (existing.is_some() && !matches_spec) || has_outdated_keys_secret(pod, restore)
    };
    for pod in pods.extract_if(.., is_outdated) {
        let resource = ApiResource::erase::<Pod>(&());
        let uid = pod.meta().uid.as_deref().unwrap_or_default();
        owned.delete(&resource, &pod.name_any(), uid).await?;
    }
    // Delete the pods first, so that an interrupted reconcile detects the difference again.
    if let Some(existing) = existing.as_ref().filter(|_| !matches_spec) {
        invalidate_secret(owned, store, &name, existing).await?;
    }
    Ok(ObservedRestore {
        secret: existing,
        matches_spec,
        pods,
    })
}

/// Invalidates the restore Secret so that no pod can start from it. The journal entries are kept,
/// because the source store was their only other holder and may have been deleted.
async fn invalidate_secret(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    name: &str,
    existing: &Secret,
) -> anyhow::Result<()> {
    let (Some(request), Some(rows)) = (
        secret_value(existing, RESTORE_REQUEST_FILE),
        secret_value(existing, UNARCHIVED_ROWS_FILE),
    ) else {
        return secret::remove(owned, name).await;
    };
    // Without the bucket configuration, no restore can start.
    let remaining = [
        (RESTORE_REQUEST_FILE, request),
        (UNARCHIVED_ROWS_FILE, rows),
    ];
    let remaining = remaining.map(|(name, bytes)| (name.to_owned(), bytes.to_vec()));
    secret::put(owned, store, name, remaining.into()).await?;
    Ok(())
}

/// Returns the status of a Kubernetes cluster that does not run the restore, or not yet.
#[must_use]
pub fn wait_for_other_clusters(store: &PrivacyDataStore, pods: &[Pod]) -> Option<Problem> {
    let message = match data_source(store) {
        DataSource::OtherCluster => "waiting to clone the data from another cluster",
        DataSource::Undecided if !pods.iter().any(has_restore_container) => {
            "the restore starts once all other clusters have reported that they have no data"
        }
        DataSource::Undecided | DataSource::Backup => return None,
    };
    Some(problem(reasons::STARTING, message.to_owned()))
}

/// Validates the restore and writes the Secret that the first pod needs.
///
/// The inner error is the problem that blocks the restore. The outer error is a Kubernetes API
/// failure.
pub async fn prepare(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    restore: &Restore,
    references: &ReferenceCaches,
    observed: &ObservedRestore,
) -> anyhow::Result<Result<(), Problem>> {
    let namespace = owned.namespace();
    let source = restore.store.split_once('/');
    let (source_namespace, source_store) = source.unwrap_or((namespace, &restore.store));
    let keys = keys_secret_name(restore);
    let access = Box::pin(source_access::check(
        owned,
        &keys,
        (source_namespace, source_store),
    ))
    .await?;
    if let SourceAccess::Allowed = access {
        let source = ObjectRef::new(source_store).within(source_namespace);
        let source = references.stores.get(&source);
        let source = source.filter(|s| s.spec.is_multi_cluster() && s.uid() != store.uid());
        let remote = source.map_or(Ok(None), |source| erasing_workflow(owned, &source));
        let workflows = references.workflows.state();
        let stores = [(source_namespace, source_store), (namespace, owned.name())];
        if let Some(missing) = missing_workflow_problem(store, restore, &workflows, remote)
            .or_else(|| missing_role_target_problem(stores, &workflows))
        {
            return Ok(Err(missing));
        }
    }
    let request = match RestoreRequest::new(restore, namespace, owned.name(), &store.spec.database)
    {
        Ok(request) => request,
        Err(error) => return Ok(Err(problem(reasons::INVALID, error.to_string()))),
    };
    if let Some(message) = future_recovery_target_error(request.recovery_target, Timestamp::now()) {
        return Ok(Err(problem(reasons::INVALID, message)));
    }
    let name = &restore.location_ref.name;
    let api: Api<BackupLocation> = Api::namespaced(owned.ctx.client.clone(), namespace);
    let Some(location) = call_api("get the BackupLocation", api.get_opt(name)).await? else {
        let message = format!(
            "BackupLocation {name} does not exist; create it or correct spec.restore.locationRef"
        );
        return Ok(Err(problem(reasons::LOCATION_NOT_FOUND, message)));
    };
    let folder = target::folder_for_store(&location, source_namespace, source_store);
    let Some((folder, bucket)) = folder.zip(location.spec.bucket()) else {
        return Ok(Err(access::missing_bucket(&location)));
    };
    // Only the pod contacts the bucket, so the operator needs no authorization.
    let credentials = read_credentials(&owned.ctx.client, namespace, "spec", &bucket);
    let credentials = match credentials.await? {
        Ok(credentials) => credentials,
        Err(missing) => return Ok(Err(missing)),
    };
    let secrets = owned.secrets();
    let keys_metadata = call_api(
        "get the backup keys Secret",
        secrets.get_metadata_opt(&keys),
    )
    .await?;
    let Some(keys_metadata) = keys_metadata else {
        let message = format!(
            "Secret {keys} does not exist, but the restore needs it to decrypt the backups of store {source_namespace}/{source_store}; correct \
             spec.restore.store, or copy the Secret from the namespace or cluster of the source store"
        );
        return Ok(Err(problem(reasons::CREDENTIALS_MISSING, message)));
    };
    let mut files = bucket_files(&folder, &credentials)?;
    let existing = observed.secret.as_ref();
    let earlier = existing.and_then(|existing| {
        serde_json::from_slice::<RestoreRequest>(secret_value(existing, RESTORE_REQUEST_FILE)?).ok()
    });
    let same_source = earlier.is_some_and(|earlier| earlier.store == request.store);
    let saved_entries = existing.filter(|_| same_source);
    let saved_entries = saved_entries
        .and_then(|existing| Some(secret_value(existing, UNARCHIVED_ROWS_FILE)?.to_vec()));
    let has_read_source = observed.matches_spec
        && existing.is_some_and(|existing| secret_value(existing, CHECKED_KEYS_FILE).is_none());
    if let SourceAccess::Denied(checked_keys) = access {
        files.insert(CHECKED_KEYS_FILE.to_owned(), checked_keys);
    }
    let unarchived = match has_read_source
        || files.contains_key(CHECKED_KEYS_FILE)
        || (source_namespace, source_store) == (namespace, owned.name())
    {
        // Erasures since the Secret was written also ran on this store. A store that is restored
        // under its old name has no source store left to query.
        true => Ok(saved_entries),
        // Keep the saved entries: the source store was their only other holder and may have been
        // deleted.
        false => {
            match source_journal::read_unarchived_entries(owned.ctx, source_namespace, source_store)
                .await?
            {
                Ok(rows) => Ok(merge_journal_entries(saved_entries, rows)?),
                Err(problem) => Err(problem),
            }
        }
    };
    match unarchived {
        Ok(rows) => files.extend(rows.map(|rows| (UNARCHIVED_ROWS_FILE.to_owned(), rows))),
        Err(problem) => return Ok(Err(problem)),
    }
    if !files.contains_key(CHECKED_KEYS_FILE) {
        let source_ref = ObjectRef::new(source_store).within(source_namespace);
        let running = references
            .stores
            .get(&source_ref)
            .filter(|s| s.uid() != store.uid());
        let source = Source {
            namespace: source_namespace,
            name: source_store,
            exists: running.is_some(),
            location: (source_namespace == namespace).then_some(name.as_str()),
            presented: keys_metadata.annotations(),
        };
        let (history, keys) = Box::pin(erasure_history::read(owned, &source, references)).await?;
        // As for the entries, later erasures also run on this store. Only a gap is checked again,
        // because the user may have closed it.
        let saved = existing
            .filter(|_| has_read_source)
            .and_then(|secret| secret_value(secret, SOURCE_HISTORY_FILE));
        let saved = saved.and_then(|json| serde_json::from_slice::<SourceHistory>(json).ok());
        let history = saved
            .filter(|saved| saved.gaps.is_empty())
            .unwrap_or(history);
        files.insert(
            SOURCE_HISTORY_FILE.to_owned(),
            serde_json::to_vec(&history)?,
        );
        files.extend((!keys.is_empty()).then(|| (DESCENDANT_KEYS_FILE.to_owned(), keys)));
    }
    files.insert(
        RESTORE_REQUEST_FILE.to_owned(),
        serde_json::to_vec(&request)?,
    );
    files.insert(LOCATION_KEY.to_owned(), name.clone().into_bytes());
    let secret = names::restore_secret(owned.name());
    secret::put(owned, store, &secret, files).await?;
    Ok(Ok(()))
}

/// Returns whether the pods of a running store may still hold an unrecorded result or the eviction
/// protection of its restore.
#[must_use]
pub fn needs_follow_up(recorded: Option<&RestoreRecord>, now: Timestamp) -> bool {
    recorded.is_none_or(|record| now.duration_since(record.finished_at.0) < FOLLOW_UP_PERIOD)
}

/// Removes the eviction protection from restored pods. A failure must not delay the record of the
/// restore, so it is left to a later reconcile.
pub async fn allow_eviction(owned: &OwnedObjects<'_>, pods: &[Pod]) {
    let api: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
    let removals = NO_EVICTION_ANNOTATIONS.map(|(name, _)| (name, serde_json::Value::Null));
    let removals = BTreeMap::from(removals);
    let patch = Patch::Merge(json!({ "metadata": { "annotations": removals } }));
    let is_protected = |pod: &&Pod| {
        NO_EVICTION_ANNOTATIONS
            .iter()
            .any(|(name, value)| pod.annotations().get(*name).is_some_and(|v| v == value))
    };
    for pod in pods.iter().filter(is_protected) {
        let (name, params) = (pod.name_any(), PatchParams::default());
        let patched = api.patch_metadata(&name, &params, &patch);
        if let Err(error) = call_api(
            "remove the eviction protection annotations from a Pod",
            patched,
        )
        .await
        {
            tracing::debug!(
                pod = name,
                error = format_error(&error),
                "the restored Pod remains protected from eviction"
            );
        }
    }
}

/// Merges two JSON lists of erasure journal entries, without duplicate IDs.
fn merge_journal_entries(
    saved: Option<Vec<u8>>,
    rows: Option<Vec<u8>>,
) -> serde_json::Result<Option<Vec<u8>>> {
    let (Some(saved), Some(rows)) = (&saved, &rows) else {
        return Ok(saved.or(rows));
    };
    let (mut merged, saved) = (
        serde_json::from_slice::<JournalBatch>(rows)?,
        serde_json::from_slice::<JournalBatch>(saved)?,
    );
    let is_new = |row: &JournalRow| merged.rows.iter().all(|other| other.id != row.id);
    let additional: Vec<JournalRow> = saved.rows.into_iter().filter(is_new).collect();
    merged.rows.extend(additional);
    serde_json::to_vec(&merged).map(Some)
}

fn secret_value<'a>(secret: &'a Secret, name: &str) -> Option<&'a [u8]> {
    Some(&secret.data.as_ref()?.get(name)?.0)
}

/// Returns an error message if the recovery target is in the future. Such a target would restore to
/// the latest commit, possibly including the change that the user wants to undo.
fn future_recovery_target_error(target: RecoveryTarget, now: Timestamp) -> Option<String> {
    let RecoveryTarget::Time(at) = target else {
        return None;
    };
    (at > now).then(|| {
        let now = now.strftime("%Y-%m-%dT%H:%M:%SZ");
        format!(
            "spec.restore.to.time is in the future (the current time is {now}); choose an earlier time, or omit spec.restore.to to \
             restore to the latest commit"
        )
    })
}

/// Returns the name of a workflow that erases from a multi-cluster store in any of its clusters.
fn erasing_workflow(
    owned: &OwnedObjects<'_>,
    source: &PrivacyDataStore,
) -> Result<Option<String>, CoordinationError> {
    let whole = whole_store(source, &coordination::view(owned.ctx, source)?)?;
    let mut rights = whole.status.into_iter().flat_map(|status| status.rights);
    let erasing = rights.find(|access| !access.drill && !access.tables.is_empty());
    Ok(erasing.map(|access| access.workflow))
}

/// Returns a problem if a workflow erases from the source store but none erases from the new store.
/// `remote` is the result of [`erasing_workflow`] for a multi-cluster source store.
fn missing_workflow_problem(
    store: &PrivacyDataStore,
    restore: &Restore,
    workflows: &[Arc<RightsWorkflow>],
    remote: Result<Option<String>, CoordinationError>,
) -> Option<Problem> {
    let (namespace, name) = (store.namespace().unwrap_or_default(), store.name_any());
    let source = restore.store.split_once('/');
    let (source_namespace, source) = source.unwrap_or((&namespace, &restore.store));
    let erases_from = |workflow: &RightsWorkflow, in_namespace: &str, store: &str| {
        workflow.namespace().as_deref() == Some(in_namespace)
            && !targets_for_store(workflow, store).is_empty()
    };
    if workflows.iter().any(|w| erases_from(w, &namespace, &name)) {
        return None;
    }
    let mut source_workflows = workflows
        .iter()
        .filter(|w| erases_from(w, source_namespace, source));
    let workflow = match (source_workflows.next(), remote) {
        (Some(local), _) => local.name_any(),
        (None, Ok(remote)) => remote?,
        (None, Err(error)) => {
            let message = format!(
                "failed to check whether another cluster runs erasures on source store {source_namespace}/{source}: {error}. If its \
                 other clusters are lost, remove them from its spec.clusters"
            );
            return Some(problem(reasons::NOT_A_TARGET, message));
        }
    };
    Some(problem(
        reasons::NOT_A_TARGET,
        format!(
            "source store {source_namespace}/{source} is a target of RightsWorkflow {workflow}, but no workflow runs erasures on the new store. To \
             let the restore start, add store {name} to the targets of a RightsWorkflow in namespace {namespace} of this cluster"
        ),
    ))
}

/// Returns a problem if a workflow erases from the source store as a declared role, but none does so from
/// the new store. The stores are given by namespace and name.
fn missing_role_target_problem(
    [source, new]: [(&str, &str); 2],
    workflows: &[Arc<RightsWorkflow>],
) -> Option<Problem> {
    let targets = |(namespace, store): (&str, &str)| {
        let local = workflows
            .iter()
            .filter(|w| w.metadata.namespace.as_deref() == Some(namespace));
        Vec::from_iter(local.flat_map(|workflow| role_targets(workflow, store)))
    };
    let present = targets(new);
    let (target, role) = targets(source)
        .into_iter()
        .find(|(_, role)| present.iter().all(|(_, other)| other != role))?;
    let message = format!(
        "target {target} erases from source store {}/{}, but no target erases the same data in the new store. To let the restore start, \
         declare the same roles in the new store, and add a copy of that target whose urlFrom names the Secret {}",
        source.0,
        source.1,
        names::role_secret(new.1, role)
    );
    Some(problem(reasons::NOT_A_TARGET, message))
}

/// Returns the state of the restore container.
#[must_use]
pub fn restore_progress(pods: &[Pod], now: Timestamp) -> RestoreProgress {
    let reported = pods
        .iter()
        .find_map(|pod| container_result(pod, RESTORE_CONTAINER));
    let running = pods.iter().find_map(running_state);
    let started = running.and_then(|running| running.started_at.as_ref());
    let is_stable = started.is_some_and(|at| now.duration_since(at.0) >= RETRY_STABLE_AFTER);
    match reported {
        Some(RestoreProgress::Failed(cause)) if is_stable => RestoreProgress::Running(Some(cause)),
        Some(reported) => reported,
        None if running.is_some() => RestoreProgress::Running(None),
        None => RestoreProgress::Pending,
    }
}

/// Asks the running restore container how far it is.
pub async fn query_progress(pods: &[Pod]) -> Option<Progress> {
    let pod = pods.iter().find(|pod| running_state(pod).is_some())?;
    let address = std::net::SocketAddr::new(
        pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?,
        names::HTTP_PORT,
    );
    let response = crate::common::pod_http::get_json(address, PROGRESS_PATH, 1 << 10);
    tokio::time::timeout(std::time::Duration::from_secs(2), Box::pin(response))
        .await
        .ok()?
        .ok()?
}

fn running_state(pod: &Pod) -> Option<&ContainerStateRunning> {
    let status = pod.status.as_ref()?;
    let mut statuses = status.init_container_statuses.iter().flatten();
    let restore_status = statuses.find(|c| c.name == RESTORE_CONTAINER)?;
    restore_status.state.as_ref()?.running.as_ref()
}

/// Lists the store's instance pods, except terminating ones. There is at most one until the restore
/// has completed.
pub async fn list_instance_pods(owned: &OwnedObjects<'_>) -> anyhow::Result<Vec<Pod>> {
    let pods: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
    let params = ListParams::default().labels(&format!("{}={}", labels::STORE, owned.name()));
    let mut pods = call_api("list the store's Pods", pods.list(&params))
        .await?
        .items;
    pods.retain(|pod| pod.meta().deletion_timestamp.is_none());
    Ok(pods)
}

/// Returns the last result of a container or init container. Returns `None` if the pod has no such
/// container or it has not reported a result.
#[must_use]
pub fn container_result(pod: &Pod, container: &str) -> Option<RestoreProgress> {
    let status = pod.status.as_ref()?;
    let statuses = status.init_container_statuses.iter().flatten();
    let mut statuses = statuses.chain(status.container_statuses.iter().flatten());
    let container_status = statuses.find(|c| c.name == container)?;
    let terminated =
        |state: &Option<ContainerState>| state.as_ref().and_then(|state| state.terminated.clone());
    let terminated =
        terminated(&container_status.state).or_else(|| terminated(&container_status.last_state))?;
    parse_termination(&terminated)
}

fn parse_termination(terminated: &ContainerStateTerminated) -> Option<RestoreProgress> {
    let message = terminated.message.as_deref().unwrap_or_default().trim();
    if terminated.exit_code == 0 && message.is_empty() {
        // The volume already had a data directory, so nothing was restored.
        return None;
    }
    Some(parse_termination_message(terminated, message))
}

fn parse_termination_message(
    terminated: &ContainerStateTerminated,
    message: &str,
) -> RestoreProgress {
    if terminated.exit_code == 0 {
        return match serde_json::from_str(message) {
            Ok(record) => RestoreProgress::Completed(Box::new(record)),
            Err(_) => RestoreProgress::Failed(
                "the restore container exited without reporting a result".to_owned(),
            ),
        };
    }
    if message.is_empty() {
        let reason = terminated.reason.as_deref().unwrap_or("no reason reported");
        let error = format!(
            "the restore container exited with code {} ({reason}); check its logs",
            terminated.exit_code
        );
        return RestoreProgress::Failed(error);
    }
    RestoreProgress::Failed(message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_recovery_target_in_the_future() {
        let now: Timestamp = "2026-11-22T09:41:00Z".parse().unwrap();
        let soon = now + SignedDuration::from_hours(8);
        let message = future_recovery_target_error(RecoveryTarget::Time(soon), now).unwrap();
        assert!(message.contains("2026-11-22T09:41:00Z"), "{message}");
        assert_eq!(
            future_recovery_target_error(RecoveryTarget::Time(now), now),
            None
        );
        assert_eq!(
            future_recovery_target_error(RecoveryTarget::Latest, now),
            None
        );
    }

    #[test]
    fn detects_pod_with_keys_of_another_store() {
        let restore = |store: &str| -> Restore {
            serde_json::from_value(json!({ "locationRef": { "name": "l" }, "store": store }))
                .unwrap()
        };
        let volumes = crate::store::restore_container::volumes("new-restore", "old-backup-keys");
        let pod: Pod =
            serde_json::from_value(json!({ "spec": { "containers": [], "volumes": volumes } }))
                .unwrap();
        assert!(has_outdated_keys_secret(&pod, &restore("od")));
        assert!(!has_outdated_keys_secret(&pod, &restore("old")));
        assert!(!has_outdated_keys_secret(&Pod::default(), &restore("old")));
    }

    #[test]
    fn restore_waits_until_new_store_is_a_workflow_target() {
        let store = |name: &str| -> PrivacyDataStore {
            serde_json::from_value(json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": name, "namespace": "n" },
                "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
            }))
            .unwrap()
        };
        let workflow = |stores: &[&str]| {
            let target = |store: &&str| json!({ "name": store, "type": "PostgreSQL", "postgresql": { "storeRef": { "name": store }, "erase": [] } });
            let targets: Vec<_> = stores.iter().map(target).collect();
            let workflow = json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "w", "namespace": "n" },
                "spec": { "ledgerRef": { "name": "old" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                          "identifiers": ["id"], "targets": targets, "workers": { "pools": [] } },
            });
            vec![Arc::new(
                serde_json::from_value::<RightsWorkflow>(workflow).unwrap(),
            )]
        };
        let restore = |from: &str| {
            serde_json::from_value(json!({ "locationRef": { "name": "l" }, "store": from }))
                .unwrap()
        };
        let is_blocked = |name: &str, from: &str, workflows: &[_]| {
            missing_workflow_problem(&store(name), &restore(from), workflows, Ok(None)).is_some()
        };
        assert!(is_blocked("new", "old", &workflow(&["old"])));
        assert!(is_blocked("new", "n/old", &workflow(&["old"])));
        assert!(!is_blocked("new", "old", &workflow(&["old", "new"])));
        assert!(!is_blocked("old", "old", &workflow(&["old"])));
        assert!(!is_blocked("new", "old", &workflow(&["another"])));
        // The workflow may exist only in another cluster of the source store.
        for remote in [Ok(Some("w".to_owned())), Err(CoordinationError::NotRead)] {
            let problem = |workflows: &[_]| {
                missing_workflow_problem(&store("new"), &restore("old"), workflows, remote.clone())
            };
            assert!(problem(&[]).is_some() && problem(&workflow(&["new"])).is_none());
        }
    }

    #[test]
    fn reports_retry_as_running_once_it_is_stable() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let after = |seconds, state: &serde_json::Value, last: &serde_json::Value| {
            let container = json!({
                "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 0, "state": state, "lastState": last,
            });
            let status = json!({ "initContainerStatuses": [container] });
            let pod = serde_json::from_value(json!({ "status": status })).unwrap();
            let now = at("2026-11-22T09:41:00Z") + SignedDuration::from_secs(seconds);
            restore_progress(&[pod], now)
        };
        let (none, failed) = (
            json!({}),
            json!({ "terminated": { "exitCode": 1, "message": "no room" } }),
        );
        let running = json!({ "running": { "startedAt": "2026-11-22T09:41:00Z" } });
        let pulling = json!({ "waiting": { "reason": "ImagePullBackOff" } });
        let cause = || "no room".to_owned();
        assert_eq!(
            restore_progress(&[], Timestamp::now()),
            RestoreProgress::Pending
        );
        assert_eq!(after(0, &pulling, &none), RestoreProgress::Pending);
        assert_eq!(after(0, &running, &none), RestoreProgress::Running(None));
        // A retry usually fails in the same way. One that keeps running may follow a node restart.
        assert_eq!(
            after(9, &running, &failed),
            RestoreProgress::Failed(cause())
        );
        assert_eq!(
            after(90, &running, &failed),
            RestoreProgress::Running(Some(cause()))
        );
        assert_eq!(
            after(90, &pulling, &failed),
            RestoreProgress::Failed(cause())
        );
    }

    #[test]
    fn reads_last_termination_message() {
        let pod = |state: serde_json::Value, last: serde_json::Value| -> Pod {
            let container = json!({ "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 1, "state": state, "lastState": last });
            serde_json::from_value(json!({ "status": { "initContainerStatuses": [container] } }))
                .unwrap()
        };
        let terminated = |code: i32, message: &str| json!({ "terminated": { "exitCode": code, "message": message } });
        let running = json!({ "running": {} });
        assert_eq!(
            container_result(&pod(running.clone(), json!({})), "restore"),
            None
        );
        let failed = RestoreProgress::Failed("no room".into());
        assert_eq!(
            container_result(&pod(running, terminated(1, "no room\n")), "restore"),
            Some(failed)
        );
        let record = json!({
            "store": "n/old", "backup": "20261122T020000Z", "lsn": "1/28", "listed": 1, "erased": 1, "left": 0,
            "fetchSeconds": 1, "replaySeconds": 1, "eraseSeconds": 1, "finishedAt": "2026-11-22T02:00:00Z",
        });
        let result = container_result(
            &pod(terminated(0, &record.to_string()), json!({})),
            "restore",
        );
        assert!(matches!(result, Some(RestoreProgress::Completed(record)) if record.listed == 1));
    }
}
