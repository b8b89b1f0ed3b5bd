//! Bootstraps a store from a backup: prepares the Secret `STORE-restore` for the first pod, and
//! reads the restore container's result.
//!
//! A restore does not start while later erasure requests would miss the new store.

use domicile_api::conditions::reasons;
use domicile_api::store_backup::{Restore, RestoreRecord};
use domicile_api::{BackupLocation, PrivacyDataStore, RightsWorkflow, labels, names};
use domicile_backup::backups::Moment;
use domicile_backup::erased::{Row, Rows, UNWRITTEN};
use domicile_backup::order::{ORDER, Order};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, Pod, Secret,
};
use kube::api::{ApiResource, ListParams, Patch, PatchParams};
use kube::{Api, Resource as _, ResourceExt};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::adoption::targets_of;
use super::{beside, secret, target};
use crate::backup::credentials;
use crate::common::context::{bounded, words};
use crate::common::owned_objects::OwnedObjects;
use crate::common::policy_use::Problem;
use crate::store::restoring::{CONTAINER, LEFT_ALONE, has_other_keys, keys_secret};

/// The key in the restore Secret that holds the name of the `BackupLocation`.
const LOCATION: &str = "location";

/// A retry that has run for this long is reported as running, not as failed: it has got past an
/// immediate failure.
const GETS_ON: SignedDuration = SignedDuration::from_secs(60);

/// The state of the restore container.
#[derive(Clone, Debug, PartialEq)]
pub enum RestoreProgress {
    /// No pod has started the restore yet.
    Waits,
    /// Holds the error of the previous attempt, if there was one.
    Runs(Option<String>),
    /// The last attempt failed with this error, and will be retried.
    Failed(String),
    Done(Box<RestoreRecord>),
}

fn problem(reason: &'static str, message: String) -> Problem {
    Problem { reason, message }
}

/// The objects of a restore at the start of a reconcile.
pub struct Standing {
    /// The restore Secret, which configures the first pod.
    told: Option<Secret>,
    /// Whether the Secret matches `spec.restore`.
    same: bool,
    /// The pod that runs the restore, if it exists yet.
    pub pods: Vec<Pod>,
}

/// Cancels a restore that no longer matches `spec.restore`, and returns the remaining objects.
///
/// This must run first. The new restore may have to wait, and in the meantime the store would start
/// from the outdated one.
pub async fn end_another(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    restore: &Restore,
) -> anyhow::Result<Standing> {
    let name = names::restore_secret(owned.name());
    let told = bounded("get the restore Secret", owned.secrets().get_opt(&name)).await?;
    let told = told.filter(|told| {
        let (labels, owners) = (told.labels(), told.owner_references());
        owned.must_own("Secret", &name, labels, owners).is_ok()
    });
    let order = Order::new(
        restore,
        (owned.namespace(), owned.name()),
        &store.spec.database,
    );
    let order = order.ok().map(|order| serde_json::to_vec(&order));
    let order = order.transpose()?;
    let differs = |told: &Secret| {
        // Secrets from earlier releases do not record the location.
        let location = file(told, LOCATION);
        file(told, ORDER) != order.as_deref()
            || location.is_some_and(|known| known != restore.location_ref.name.as_bytes())
    };
    let same = told.as_ref().is_some_and(|told| !differs(told));
    let mut pods = pods(owned).await?;
    // A pod that mounts a different key Secret would wait for it forever.
    let of_another = |pod: &mut Pod| (told.is_some() && !same) || has_other_keys(pod, restore);
    for pod in pods.extract_if(.., of_another) {
        let resource = ApiResource::erase::<Pod>(&());
        let uid = pod.meta().uid.as_deref().unwrap_or_default();
        owned.delete(&resource, &pod.name_any(), uid).await?;
    }
    // Delete the pods first, so that an interrupted reconcile detects the difference again.
    if let Some(told) = told.as_ref().filter(|_| !same) {
        withdraw(owned, store, &name, told).await?;
    }
    Ok(Standing { told, same, pods })
}

/// Invalidates the restore Secret so that no pod can start from it. The journal entries are kept,
/// because the source store was their only other holder and may have been deleted.
async fn withdraw(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    name: &str,
    told: &Secret,
) -> anyhow::Result<()> {
    let (Some(order), Some(rows)) = (file(told, ORDER), file(told, UNWRITTEN)) else {
        return secret::remove(owned, name).await;
    };
    // Without the bucket configuration, no restore can start.
    let left = [(ORDER, order), (UNWRITTEN, rows)];
    let left = left.map(|(name, bytes)| (name.to_owned(), bytes.to_vec()));
    secret::put(owned, store, name, left.into()).await?;
    Ok(())
}

/// Validates the restore and writes the Secret that the first pod needs.
///
/// The inner error is the problem that blocks the restore. The outer error is a Kubernetes API
/// failure.
pub async fn prepare(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    restore: &Restore,
    workflows: &[Arc<RightsWorkflow>],
    standing: &Standing,
) -> anyhow::Result<Result<(), Problem>> {
    let namespace = owned.namespace();
    if let Some(missed) = missed_by(store, restore, workflows) {
        return Ok(Err(missed));
    }
    let order = match Order::new(restore, (namespace, owned.name()), &store.spec.database) {
        Ok(order) => order,
        Err(words) => return Ok(Err(problem(reasons::INVALID, words))),
    };
    if let Some(words) = still_to_come(order.moment, Timestamp::now()) {
        return Ok(Err(problem(reasons::INVALID, words)));
    }
    let name = &restore.location_ref.name;
    let api: Api<BackupLocation> = Api::namespaced(owned.ctx.client.clone(), namespace);
    let Some(location) = bounded("get the BackupLocation", api.get_opt(name)).await? else {
        let words = format!(
            "BackupLocation {name} does not exist; create it or correct spec.restore.locationRef"
        );
        return Ok(Err(problem(reasons::LOCATION_NOT_FOUND, words)));
    };
    let (from, of) = order
        .store
        .split_once('/')
        .unwrap_or((namespace, &order.store));
    let place = target::place(&location, from, of);
    let Some((place, s3)) = place.zip(location.spec.s3.as_ref()) else {
        let words = format!("BackupLocation {name} does not specify a bucket (spec.s3)");
        return Ok(Err(problem(reasons::INVALID, words)));
    };
    let credentials = match credentials::read(&owned.ctx.client, namespace, s3).await? {
        Ok(credentials) => credentials,
        Err(missing) => return Ok(Err(missing)),
    };
    let (keys, secrets) = (keys_secret(restore), owned.secrets());
    let found = bounded(
        "get the backup keys Secret",
        secrets.get_metadata_opt(&keys),
    )
    .await?;
    if found.is_none() {
        let words = format!(
            "Secret {keys} does not exist, but the restore needs it to decrypt the backups of store {from}/{of}; correct \
             spec.restore.store, or copy the Secret from the namespace or cluster of the source store"
        );
        return Ok(Err(problem(reasons::CREDENTIALS_MISSING, words)));
    }
    let mut files = secret::files(&place, &credentials)?;
    let told = standing.told.as_ref();
    let earlier = told.and_then(|told| serde_json::from_slice::<Order>(file(told, ORDER)?).ok());
    let of_same = earlier.is_some_and(|earlier| earlier.store == order.store);
    let known = told.filter(|_| of_same);
    let known = known.and_then(|told| Some(file(told, UNWRITTEN)?.to_vec()));
    let unwritten = match standing.same || (from, of) == (namespace, owned.name()) {
        // Erasures since the Secret was written also ran on this store. A store that is restored
        // under its old name has no source store left to query.
        true => Ok(known),
        // Keep the saved entries: the source store was their only other holder and may have been
        // deleted.
        false => match beside::unwritten(&owned.ctx.client, (from, of)).await? {
            Ok(rows) => Ok(both(known, rows)?),
            Err(problem) => Err(problem),
        },
    };
    match unwritten {
        Ok(rows) => files.extend(rows.map(|rows| (UNWRITTEN.to_owned(), rows))),
        Err(problem) => return Ok(Err(problem)),
    }
    files.insert(ORDER.to_owned(), serde_json::to_vec(&order)?);
    files.insert(LOCATION.to_owned(), name.clone().into_bytes());
    let secret = names::restore_secret(owned.name());
    secret::put(owned, store, &secret, files).await?;
    Ok(Ok(()))
}

/// Removes the eviction protection from restored pods. If that fails, a pod only stays protected
/// for longer.
pub async fn release(owned: &OwnedObjects<'_>, pods: &[Pod]) {
    let api: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
    let none = LEFT_ALONE.map(|(name, _)| (name, serde_json::Value::Null));
    let none = BTreeMap::from(none);
    let patch = Patch::Merge(json!({ "metadata": { "annotations": none } }));
    let kept = |pod: &&Pod| {
        LEFT_ALONE
            .iter()
            .any(|(name, _)| pod.annotations().contains_key(*name))
    };
    for pod in pods.iter().filter(kept) {
        let (name, params) = (pod.name_any(), PatchParams::default());
        let patched = api.patch_metadata(&name, &params, &patch);
        if let Err(error) = bounded(
            "remove the eviction protection annotations from a Pod",
            patched,
        )
        .await
        {
            tracing::debug!(
                pod = name,
                error = words(&error),
                "the restored Pod remains protected from eviction"
            );
        }
    }
}

/// Merges two JSON lists of erasure journal entries, without duplicate IDs.
fn both(known: Option<Vec<u8>>, rows: Option<Vec<u8>>) -> serde_json::Result<Option<Vec<u8>>> {
    let (Some(known), Some(rows)) = (&known, &rows) else {
        return Ok(known.or(rows));
    };
    let (mut all, known) = (
        serde_json::from_slice::<Rows>(rows)?,
        serde_json::from_slice::<Rows>(known)?,
    );
    let is_new = |row: &Row| all.rows.iter().all(|other| other.id != row.id);
    let more: Vec<Row> = known.rows.into_iter().filter(is_new).collect();
    all.rows.extend(more);
    serde_json::to_vec(&all).map(Some)
}

fn file<'a>(secret: &'a Secret, name: &str) -> Option<&'a [u8]> {
    Some(&secret.data.as_ref()?.get(name)?.0)
}

/// Returns an error message if the recovery target is in the future. Such a target would restore to
/// the latest commit, possibly including the change that the user wants to undo.
fn still_to_come(moment: Moment, now: Timestamp) -> Option<String> {
    let Moment::Time(at) = moment else {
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

/// Returns a problem if a workflow targets the source store but no workflow targets the new store.
fn missed_by(
    store: &PrivacyDataStore,
    restore: &Restore,
    workflows: &[Arc<RightsWorkflow>],
) -> Option<Problem> {
    let (namespace, name) = (store.namespace().unwrap_or_default(), store.name_any());
    let old = restore.store.split_once('/');
    let (from, old) = old.unwrap_or((&namespace, &restore.store));
    let erases = |workflow: &RightsWorkflow, place: &str, store: &str| {
        workflow.namespace().as_deref() == Some(place) && !targets_of(workflow, store).is_empty()
    };
    if workflows.iter().any(|w| erases(w, &namespace, &name)) {
        return None;
    }
    let mut all = workflows.iter().filter(|w| erases(w, from, old));
    let workflow = all.next()?.name_any();
    Some(problem(
        reasons::NOT_A_TARGET,
        format!(
            "source store {from}/{old} is a target of RightsWorkflow {workflow}, but no workflow runs erasures on the new store. To \
             let the restore start, add {name} to the targets of a RightsWorkflow in namespace {namespace}"
        ),
    ))
}

/// Returns the state of the restore container.
#[must_use]
pub fn outcome(pods: &[Pod], now: Timestamp) -> RestoreProgress {
    let said = pods.iter().find_map(|pod| read(pod, CONTAINER));
    let running = pods.iter().find_map(running);
    let started = running.and_then(|running| running.started_at.as_ref());
    let gets_on = started.is_some_and(|at| now.duration_since(at.0) >= GETS_ON);
    match said {
        Some(RestoreProgress::Failed(why)) if gets_on => RestoreProgress::Runs(Some(why)),
        Some(said) => said,
        None if running.is_some() => RestoreProgress::Runs(None),
        None => RestoreProgress::Waits,
    }
}

fn running(pod: &Pod) -> Option<&ContainerStateRunning> {
    let status = pod.status.as_ref()?;
    let mut all = status.init_container_statuses.iter().flatten();
    let found = all.find(|c| c.name == CONTAINER)?;
    found.state.as_ref()?.running.as_ref()
}

/// Lists the store's instance pods, except terminating ones. There is at most one until the restore
/// has completed.
pub async fn pods(owned: &OwnedObjects<'_>) -> anyhow::Result<Vec<Pod>> {
    let pods: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
    let ours = ListParams::default().labels(&format!("{}={}", labels::STORE, owned.name()));
    let mut pods = bounded("list the store's Pods", pods.list(&ours))
        .await?
        .items;
    pods.retain(|pod| pod.meta().deletion_timestamp.is_none());
    Ok(pods)
}

/// Returns the last result of a container or init container. Returns `None` if the pod has no such
/// container or it has not reported a result.
#[must_use]
pub fn read(pod: &Pod, container: &str) -> Option<RestoreProgress> {
    let status = pod.status.as_ref()?;
    let all = status.init_container_statuses.iter().flatten();
    let mut all = all.chain(status.container_statuses.iter().flatten());
    let found = all.find(|c| c.name == container)?;
    let ended =
        |state: &Option<ContainerState>| state.as_ref().and_then(|state| state.terminated.clone());
    let ended = ended(&found.state).or_else(|| ended(&found.last_state))?;
    understand(&ended)
}

fn understand(ended: &ContainerStateTerminated) -> Option<RestoreProgress> {
    let said = ended.message.as_deref().unwrap_or_default().trim();
    if ended.exit_code == 0 && said.is_empty() {
        // The volume already had a data directory, so nothing was restored.
        return None;
    }
    Some(outcome_of(ended, said))
}

fn outcome_of(ended: &ContainerStateTerminated, said: &str) -> RestoreProgress {
    if ended.exit_code == 0 {
        return match serde_json::from_str(said) {
            Ok(record) => RestoreProgress::Done(Box::new(record)),
            Err(_) => RestoreProgress::Failed(
                "the restore container exited without reporting a result".to_owned(),
            ),
        };
    }
    if said.is_empty() {
        let reason = ended.reason.as_deref().unwrap_or("no reason reported");
        let words = format!(
            "the restore container exited with code {} ({reason}); check its logs",
            ended.exit_code
        );
        return RestoreProgress::Failed(words);
    }
    RestoreProgress::Failed(said.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_that_is_still_to_come_is_no_moment_of_a_backup() {
        let now: Timestamp = "2026-11-22T09:41:00Z".parse().unwrap();
        let soon = now + SignedDuration::from_hours(8);
        let words = still_to_come(Moment::Time(soon), now).unwrap();
        assert!(words.contains("2026-11-22T09:41:00Z"), "{words}");
        assert_eq!(still_to_come(Moment::Time(now), now), None);
        assert_eq!(still_to_come(Moment::Latest, now), None);
    }

    #[test]
    fn a_pod_with_the_keys_of_another_store_is_recognized() {
        let restore = |store: &str| -> Restore {
            serde_json::from_value(json!({ "locationRef": { "name": "l" }, "store": store }))
                .unwrap()
        };
        let volumes = crate::store::restoring::volumes("new-restore", "old-backup-keys");
        let pod: Pod =
            serde_json::from_value(json!({ "spec": { "containers": [], "volumes": volumes } }))
                .unwrap();
        assert!(has_other_keys(&pod, &restore("od")));
        assert!(!has_other_keys(&pod, &restore("old")));
        assert!(!has_other_keys(&Pod::default(), &restore("old")));
    }

    #[test]
    fn a_restore_waits_until_requests_reach_the_new_store() {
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
        let missed = |name: &str, from: &str, workflows: &[_]| {
            missed_by(&store(name), &restore(from), workflows).is_some()
        };
        assert!(missed("new", "old", &workflow(&["old"])));
        assert!(missed("new", "n/old", &workflow(&["old"])));
        assert!(!missed("new", "old", &workflow(&["old", "new"])));
        assert!(!missed("old", "old", &workflow(&["old"])));
        assert!(!missed("new", "old", &workflow(&["another"])));
    }

    #[test]
    fn a_restore_is_under_way_while_its_container_gets_on() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let after = |seconds, state: &serde_json::Value, last: &serde_json::Value| {
            let container = json!({
                "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 0, "state": state, "lastState": last,
            });
            let status = json!({ "initContainerStatuses": [container] });
            let pod = serde_json::from_value(json!({ "status": status })).unwrap();
            let now = at("2026-11-22T09:41:00Z") + SignedDuration::from_secs(seconds);
            outcome(&[pod], now)
        };
        let (none, failed) = (
            json!({}),
            json!({ "terminated": { "exitCode": 1, "message": "no room" } }),
        );
        let runs = json!({ "running": { "startedAt": "2026-11-22T09:41:00Z" } });
        let pulls = json!({ "waiting": { "reason": "ImagePullBackOff" } });
        let why = || "no room".to_owned();
        assert_eq!(outcome(&[], Timestamp::now()), RestoreProgress::Waits);
        assert_eq!(after(0, &pulls, &none), RestoreProgress::Waits);
        assert_eq!(after(0, &runs, &none), RestoreProgress::Runs(None));
        // A retry usually fails in the same way. One that keeps running may follow a node restart.
        assert_eq!(after(9, &runs, &failed), RestoreProgress::Failed(why()));
        assert_eq!(
            after(90, &runs, &failed),
            RestoreProgress::Runs(Some(why()))
        );
        assert_eq!(after(90, &pulls, &failed), RestoreProgress::Failed(why()));
    }

    #[test]
    fn what_a_container_says_last_counts() {
        let pod = |state: serde_json::Value, last: serde_json::Value| -> Pod {
            let container = json!({ "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 1, "state": state, "lastState": last });
            serde_json::from_value(json!({ "status": { "initContainerStatuses": [container] } }))
                .unwrap()
        };
        let ended =
            |code: i32, said: &str| json!({ "terminated": { "exitCode": code, "message": said } });
        let running = json!({ "running": {} });
        assert_eq!(read(&pod(running.clone(), json!({})), "restore"), None);
        let failed = RestoreProgress::Failed("no room".into());
        assert_eq!(
            read(&pod(running, ended(1, "no room\n")), "restore"),
            Some(failed)
        );
        let record = json!({
            "store": "n/old", "backup": "20261122T020000Z", "lsn": "1/28", "listed": 1, "erased": 1, "left": 0,
            "fetchSeconds": 1, "replaySeconds": 1, "eraseSeconds": 1, "finishedAt": "2026-11-22T02:00:00Z",
        });
        let done = read(&pod(ended(0, &record.to_string()), json!({})), "restore");
        assert!(matches!(done, Some(RestoreProgress::Done(record)) if record.listed == 1));
    }
}
