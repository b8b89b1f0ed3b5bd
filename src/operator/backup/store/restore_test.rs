//! Runs restore tests, in which a pod restores a random recovery target onto an ephemeral volume.
//!
//! The pod, `STORE-drill`, is not an instance of the store: it has no certificate, no Service
//! selects it, and its failure does not affect the store. Its volume must not outlive it, because
//! later erasures would not reach that data.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow};
use domicile_api::conditions;
use domicile_api::residency_policy::Data;
use domicile_api::store_backup::{BackupStatus, Drill, RestoreTestResult};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_backup::base_backup::RecoveryTarget;
use domicile_backup::restore_request::{RESTORE_REQUEST_FILE, RestoreRequest};
use domicile_rules::placement::SlotAssignment;
use domicile_rules::residency::ResidencyPermissions;
use domicile_rules::schedule::last_due;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ApiResource;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::backup_status::ceil_to_second;
use super::inventory::BackupInventory;
use super::residency::StorePolicies;
use super::restore::{self, RestoreProgress};
use super::restore_test_volume;
use super::secret;
use super::target::BackupTarget;
use crate::common::bucket_credentials::bucket_files;
use crate::common::context::call_api;
use crate::common::metadata::owner_reference;
use crate::common::owned_objects::OwnedObjects;
use crate::common::service_accounts;
use crate::common::settings::Settings;
use crate::store::child_names::restore_test_name;
use crate::store::node_affinity::NodeRequirements;
use crate::store::restore_container::{self, RESTORE_CONTAINER};
use crate::store::{build, import};

/// A restore test fails if its pod has not started after this time. The restore detects its own stall.
const START_TIMEOUT: jiff::SignedDuration = jiff::SignedDuration::from_hours(24);

/// The inputs that determine when the next restore test runs.
#[derive(Clone, Copy)]
pub struct RestoreTestInputs<'a> {
    /// The schedule and checks. If `None`, tests run only on request.
    pub spec: Option<&'a Drill>,
    /// Whether a user has requested a test.
    pub requested: bool,
    pub target: &'a BackupTarget,
    pub inventory: &'a BackupInventory,
}

async fn find_pod(owned: &OwnedObjects<'_>) -> anyhow::Result<Option<Pod>> {
    let api: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
    let name = restore_test_name(owned.name());
    let existing = call_api("get the restore test Pod", api.get_opt(&name)).await?;
    let is_owned =
        |pod: &Pod| pod.labels().get(labels::DRILL_OF).map(String::as_str) == Some(owned.name());
    Ok(existing.filter(is_owned))
}

/// Deletes the restore test's pod, and with it the volume, and then its Secret.
async fn delete_pod_and_secret(owned: &OwnedObjects<'_>, pod: &Pod) -> anyhow::Result<()> {
    let uid = pod.uid().unwrap_or_default();
    let pods = ApiResource::erase::<Pod>(&());
    owned.delete(&pods, &pod.name_any(), &uid).await?;
    secret::remove(owned, &pod.name_any()).await
}

/// Cancels any restore test. Called when the store's backups are disabled.
pub async fn cancel(owned: &OwnedObjects<'_>) -> anyhow::Result<()> {
    let Some(pod) = find_pod(owned).await? else {
        return Ok(());
    };
    restore_test_volume::ensure_deleted_with_pod(owned, &pod).await?;
    delete_pod_and_secret(owned, &pod).await
}

/// Returns whether a restore test may put its decrypted copy in `region`.
fn permits_copy(permissions: &ResidencyPermissions, region: &str) -> bool {
    permissions.permits(Data::Standby, region) || permissions.permits(Data::Primary, region)
}

fn is_forbidden(pod: &Pod, permissions: Option<&ResidencyPermissions>) -> bool {
    let region = pod.labels().get(labels::REGION);
    permissions
        .zip(region)
        .is_some_and(|(permissions, region)| !permits_copy(permissions, region))
}

/// Cancels a restore test in a region that `permissions` forbid.
pub async fn cancel_if_forbidden(
    owned: &OwnedObjects<'_>,
    permissions: &ResidencyPermissions,
) -> anyhow::Result<()> {
    match find_pod(owned).await? {
        Some(pod) if is_forbidden(&pod, Some(permissions)) => cancel(owned).await,
        _ => Ok(()),
    }
}

/// Records the result of a finished restore test and then deletes its pod, even if the bucket is
/// unreachable or not permitted. Cancels a test whose region is no longer permitted. Returns
/// whether a test pod was found.
pub async fn collect_result(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    inventory: Option<&BackupInventory>,
    status: &mut BackupStatus,
) -> anyhow::Result<bool> {
    let Some(pod) = find_pod(owned).await? else {
        return Ok(false);
    };
    // The store controller adopts only the objects that have the store's label.
    if pod.owner_references().is_empty() && owned.meta.deletion_timestamp.is_none() {
        let (pods, uid) = (
            ApiResource::erase::<Pod>(&()),
            pod.uid().unwrap_or_default(),
        );
        Box::pin(owned.adopt(&pods, &pod.name_any(), &uid)).await?;
    }
    restore_test_volume::ensure_deleted_with_pod(owned, &pod).await?;
    if let Some(mut result) = test_result(&pod).or_else(|| start_failure(&pod, Timestamp::now())) {
        let base_backup = result.record.as_ref().map(|record| &record.backup);
        let mut backups = inventory.iter().flat_map(|inventory| &inventory.backups);
        let base_backup = backups.find(|backup| Some(&backup.id) == base_backup);
        let behind = base_backup.and_then(|backup| backup.behind_seconds);
        result.lost_seconds = behind.and_then(|seconds| i64::try_from(seconds).ok());
        // Delete the pod only once the result is in the status. A lost result would look like a
        // test that never ran. A later result from another cluster supersedes it.
        let last = status.last_drill.as_ref();
        if last.is_some_and(|last| last.finished_at.0 >= result.finished_at.0) {
            delete_pod_and_secret(owned, &pod).await?;
        } else {
            status.last_drill = Some(result);
        }
    } else if is_forbidden(
        &pod,
        StorePolicies::read(owned.ctx, store).await?.enforced(),
    ) {
        delete_pod_and_secret(owned, &pod).await?;
    }
    Ok(true)
}

/// Records the result of the last restore test, or starts a new one if it is due. Returns whether
/// it started one.
pub async fn reconcile(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    inputs: &RestoreTestInputs<'_>,
    status: &mut BackupStatus,
    now: Timestamp,
) -> anyhow::Result<bool> {
    if collect_result(owned, store, Some(inputs.inventory), status).await? {
        return Ok(false);
    }
    let Some(target_time) = due_recovery_target(store, inputs, status, now) else {
        return Ok(false);
    };
    let permissions = StorePolicies::read(owned.ctx, store).await?.effective;
    let permissions = permissions.map_err(|problem| anyhow!(problem.message))?;
    let region = choose_region(store, &inputs.target.region, |region| {
        permits_copy(&permissions, region)
    });
    let region = region.context(
        "the residency policy permits none of the store's regions: correct its placement",
    )?;
    let request = RestoreRequest {
        store: format!("{}/{}", owned.namespace(), owned.name()),
        recovery_target: RecoveryTarget::Time(target_time),
        into: None,
        database: store.spec.database.name.clone(),
        owner: None,
        absent_tables: Vec::new(),
        renamed: BTreeMap::new(),
        unrelated: Vec::new(),
        skip_journal_entries: Vec::new(),
        accept_missing_erasures: Vec::new(),
        checks: inputs
            .spec
            .map(|drill| drill.checks.clone())
            .unwrap_or_default(),
    };
    let mut files = bucket_files(&inputs.target.folder, &inputs.target.credentials)?;
    files.insert(
        RESTORE_REQUEST_FILE.to_owned(),
        serde_json::to_vec(&request)?,
    );
    secret::put(owned, store, &restore_test_name(owned.name()), files).await?;
    let regions = owned.ctx.regions.state();
    let location_signals = NodeRequirements::for_region(&regions, &region, &owned.ctx.settings);
    let mut pod = build_pod(store, &region, &location_signals, &owned.ctx.settings);
    if inputs.target.folder.bucket.workload_identity {
        build::set_account_env(&mut pod["spec"]["containers"][0], store);
    }
    owned.create(&ApiResource::erase::<Pod>(&()), &pod).await?;
    Ok(true)
}

/// Returns a random recovery target within the recovery window if a test is due.
fn due_recovery_target(
    store: &PrivacyDataStore,
    inputs: &RestoreTestInputs<'_>,
    status: &BackupStatus,
    now: Timestamp,
) -> Option<Timestamp> {
    if import::status(store).is_some_and(|status| !import::is_open(&status)) {
        return None;
    }
    let from = inputs.inventory.earliest?;
    let until = inputs.inventory.wal_end.as_ref()?.uploaded_at;
    let last = status
        .last_drill
        .as_ref()
        .map_or(from, |drill| drill.finished_at.0);
    let scheduled = inputs
        .spec
        .and_then(|drill| last_due(&drill.schedule, now).ok()?);
    let conditions = store.status.iter().flat_map(|status| &status.conditions);
    let conditions: Vec<_> = conditions.cloned().collect();
    // Do not run during a failover or rollout. A store that is stalled but available is tested,
    // because it may wait a long time for a user.
    let is_true = |kind| conditions::is_true(&conditions, kind);
    let stalled_but_available = is_true(conditions::STALLED) && is_true(conditions::AVAILABLE);
    let is_stable = is_true(conditions::READY) || stalled_but_available;
    // A new base backup may fix the cause of a failed test, so retry without waiting for the
    // schedule.
    let failed = status.last_drill.as_ref().filter(|drill| !drill.passed);
    let newest = inputs.inventory.newest.as_ref();
    let retry = failed
        .zip(newest)
        .is_some_and(|(drill, backup)| backup.begun_at > drill.finished_at.0);
    let is_due = is_stable && (retry || scheduled.is_some_and(|due| due > last));
    if !inputs.requested && !is_due {
        return None;
    }
    // The nanoseconds of the current time are random enough for this purpose.
    let span = i128::from((until.as_second() - from.as_second()).max(0));
    let offset = span * i128::from(now.subsec_nanosecond()) / 1_000_000_000;
    let at = from
        .as_second()
        .checked_add(1)?
        .checked_add(i64::try_from(offset).ok()?)?;
    Timestamp::from_second(at).ok()
}

fn start_failure(pod: &Pod, now: Timestamp) -> Option<RestoreTestResult> {
    let deadline = pod
        .metadata
        .creation_timestamp
        .as_ref()?
        .0
        .checked_add(START_TIMEOUT)
        .ok()?;
    let is_pending = pod.status.as_ref()?.phase.as_deref() == Some("Pending");
    let message = "the restore test Pod did not start within 24 hours; check that a node and a volume are available for it";
    (is_pending && deadline < now).then(|| RestoreTestResult {
        finished_at: ceil_to_second(deadline),
        passed: false,
        record: None,
        lost_seconds: None,
        message: Some(message.to_owned()),
    })
}

/// Returns the result of the test if its pod has terminated.
fn test_result(pod: &Pod) -> Option<RestoreTestResult> {
    let status = pod.status.as_ref()?;
    let outcome = restore::container_result(pod, RESTORE_CONTAINER);
    if outcome.is_none() && status.phase.as_deref() != Some("Failed") {
        return None;
    }
    let containers = status.container_statuses.iter().flatten();
    let finish_times =
        containers.filter_map(|c| c.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
    let created_at = pod.metadata.creation_timestamp.as_ref();
    let at = finish_times
        .map(|at| at.0)
        .max()
        .or(created_at.map(|at| at.0));
    let failed = |cause: String| RestoreTestResult {
        finished_at: ceil_to_second(at.unwrap_or(Timestamp::UNIX_EPOCH)),
        passed: false,
        record: None,
        lost_seconds: None,
        message: Some(domicile_api::text::truncate(&cause, 1024).to_owned()),
    };
    Some(match outcome {
        Some(RestoreProgress::Completed(record)) => RestoreTestResult {
            passed: record.left == 0,
            message: record
                .skipped_rules_warning()
                .map(|w| domicile_api::text::truncate(&w, 1024).to_owned()),
            record: Some(*record),
            ..failed(String::new())
        },
        Some(RestoreProgress::Failed(cause)) => failed(cause),
        Some(RestoreProgress::Pending | RestoreProgress::Running(_)) | None => {
            let cause = status.message.as_deref().or(status.reason.as_deref());
            failed(format!(
                "the restore test Pod was terminated: {}",
                cause.unwrap_or("no reason was reported")
            ))
        }
    })
}

/// Returns the Region for the test pod, among the store's Regions that are `permitted`: the bucket's
/// Region if possible, and otherwise the first.
fn choose_region(
    store: &PrivacyDataStore,
    bucket_region: &str,
    permitted: impl Fn(&str) -> bool,
) -> Option<String> {
    let regions = store.spec.placement().iter().map(|p| p.region.as_str());
    let regions = regions.filter(|region| permitted(region));
    regions
        .min_by_key(|region| *region != bucket_region)
        .map(str::to_owned)
}

/// Builds the test pod from an instance pod, without the labels, certificate and PVC that make a
/// pod an instance.
fn build_pod(
    store: &PrivacyDataStore,
    region: &str,
    location_signals: &NodeRequirements,
    settings: &Settings,
) -> Value {
    let placement = SlotAssignment {
        slot: 0,
        region: region.to_owned(),
        zone: String::new(),
    };
    let store_name = store.name_any();
    let name = restore_test_name(&store_name);
    let mut pod = build::pod(store, &placement, settings, false, location_signals);
    pod["metadata"] = json!({
        "name": name, "namespace": store.namespace(), "ownerReferences": [owner_reference(store)],
        "labels": { labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::COMPONENT: "drill", labels::DRILL_OF: store_name,
                    labels::REGION: region },
    });
    service_accounts::label_pod(&mut pod["metadata"], store.spec.service_account.as_ref());
    let spec = &mut pod["spec"];
    spec["hostname"] = json!(name);
    spec["restartPolicy"] = json!("Never");

    spec["terminationGracePeriodSeconds"] = json!(30);
    spec["automountServiceAccountToken"] = json!(false);
    spec["containers"] = json!([restore_container::container(store, settings, true)]);
    // The volumes may have grown beyond the size in the spec.
    let current_size = store.status.as_ref().and_then(|s| s.volume_size.as_ref());
    let size = current_size.unwrap_or(&store.spec.storage.size);
    let mut pvc_spec = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } },
    });
    if let Some(class) = &store.spec.storage.storage_class_name {
        pvc_spec["storageClassName"] = json!(class);
    }
    if let Some(volumes) = spec["volumes"].as_array_mut() {
        let shared = ["bin", "run", "tmp", "shm", crate::store::upgrade::VOLUME];
        volumes.retain(|volume| shared.iter().any(|name| volume["name"] == *name));
        volumes.push(
            json!({ "name": "data", "ephemeral": { "volumeClaimTemplate": { "spec": pvc_spec } } }),
        );
        let keys = names::backup_keys(&store_name);
        volumes.extend(restore_container::volumes(&name, &keys));
    }
    restore_container::prevent_autoscaler_eviction(&mut pod);
    pod
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::store::inventory::WalArchiveEnd;
    use crate::common::bucket_credentials::ResolvedCredentials;
    use domicile_api::backup_location::BucketSeen;
    use domicile_backup::base_backup::BaseBackup;
    use domicile_backup::mounted_secret::{BackupDestination, BucketCredentials};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    fn store(ready: &str) -> PrivacyDataStore {
        let condition = json!({ "type": "Ready", "status": ready, "reason": "R", "message": "", "lastTransitionTime": "2026-01-02T03:04:05Z" });
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s", "namespace": "n", "uid": "u" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi", "storageClassName": "fast" },
                      "placement": [{ "region": "east", "instances": 1 }, { "region": "west", "instances": 1 }] },
            "status": { "conditions": [condition] },
        }))
        .unwrap()
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn only_a_pod_that_never_starts_times_out() {
        for (phase, now, fails) in [
            ("Pending", "2026-01-01T23:00:00Z", false),
            ("Pending", "2026-01-02T01:00:00Z", true),
            ("Running", "2026-01-09T00:00:00Z", false),
        ] {
            let pod = json!({"metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"}, "status": {"phase": phase}});
            let result = start_failure(&serde_json::from_value(pod).unwrap(), at(now));
            assert_eq!(result.map(|result| result.passed), fails.then_some(false));
        }
    }

    #[test]
    fn picks_recovery_target_in_window_when_due() {
        let bucket = json!({ "bucket": "b", "signingRegion": "r" });
        let target = BackupTarget {
            folder: BackupDestination {
                bucket: serde_json::from_value(bucket).unwrap(),
                folder: String::new(),
                store_uid: String::new(),
                tail_seconds: 0,
                gone_after_days: None,
                oldest_day: None,
            },
            credentials: ResolvedCredentials {
                access: BucketCredentials::default(),
                versions: Vec::new(),
            },
            region: "west".into(),
            problem: None,
            observed: BucketSeen::default(),
        };
        let (from, until) = (at("2026-11-08T00:00:00Z"), at("2026-11-22T00:00:00Z"));
        let wal_end = WalArchiveEnd {
            dir: String::new(),
            segment_bytes: 1,
            last_object: String::new(),
            end_lsn: 1,
            uploaded_at: until,
        };
        let inventory = BackupInventory {
            earliest: Some(from),
            wal_end: Some(wal_end),
            ..BackupInventory::default()
        };
        let drill: Drill = serde_json::from_value(json!({ "schedule": "0 5 * * 0" })).unwrap();
        let inputs = RestoreTestInputs {
            spec: Some(&drill),
            requested: false,
            target: &target,
            inventory: &inventory,
        };
        let sunday = at("2026-11-22T05:00:10.5Z");
        let midpoint =
            due_recovery_target(&store("True"), &inputs, &BackupStatus::default(), sunday);
        assert_eq!(midpoint, Some(at("2026-11-15T00:00:01Z")));
        assert_eq!(
            due_recovery_target(&store("False"), &inputs, &BackupStatus::default(), sunday),
            None
        );
        let last_result = RestoreTestResult {
            finished_at: MicroTime(sunday),
            passed: true,
            record: None,
            lost_seconds: None,
            message: None,
        };
        let tested = BackupStatus {
            last_drill: Some(last_result),
            ..BackupStatus::default()
        };
        assert_eq!(
            due_recovery_target(&store("True"), &inputs, &tested, sunday),
            None
        );
        // A failed test is retried after the next base backup.
        let mut failed = tested.clone();
        failed.last_drill.as_mut().unwrap().passed = false;
        assert_eq!(
            due_recovery_target(&store("True"), &inputs, &failed, sunday),
            None
        );
        let later = at("2026-11-23T02:00:00Z");
        let newest = BaseBackup {
            id: "20261123T020000Z".into(),
            begun_at: later,
            finished_at: later,
            start: 0,
            end: 1,
            pieces: 1,
            bytes: 1,
            unpacked_bytes: 1,
            behind_seconds: None,
            key: None,
        };
        let inventory = BackupInventory {
            newest: Some(newest),
            ..inventory.clone()
        };
        let renewed = RestoreTestInputs {
            inventory: &inventory,
            ..inputs
        };
        assert!(due_recovery_target(&store("True"), &renewed, &failed, later).is_some());
        let requested = RestoreTestInputs {
            spec: None,
            requested: true,
            ..inputs
        };
        assert!(due_recovery_target(&store("False"), &requested, &tested, sunday).is_some());
    }

    #[test]
    fn chooses_a_permitted_region_near_the_bucket() {
        let store = store("True");
        let choose = |bucket_region, forbidden: &[&str]| {
            choose_region(&store, bucket_region, |region| !forbidden.contains(&region))
        };
        assert_eq!(choose("west", &[]).unwrap(), "west");
        assert_eq!(choose("north", &[]).unwrap(), "east");
        assert_eq!(choose("west", &["west"]).unwrap(), "east");
        assert_eq!(choose("north", &["east"]).unwrap(), "west");
        assert_eq!(choose("west", &["east", "west"]), None);
    }

    #[test]
    fn pod_is_not_an_instance_and_has_ephemeral_volume() {
        let store = store("True");
        let pod = build_pod(
            &store,
            "west",
            &NodeRequirements::default(),
            &Settings::default(),
        );
        assert!(pod["metadata"]["labels"][labels::STORE].is_null());
        // An eviction would restart the test from the beginning.
        let no_eviction = json!({ "cluster-autoscaler.kubernetes.io/safe-to-evict": "false", "karpenter.sh/do-not-disrupt": "true" });
        assert_eq!(pod["metadata"]["annotations"], no_eviction);
        let container = &pod["spec"]["containers"][0];
        assert!(container["readinessProbe"].is_null());
        let names = |list: &Value| -> std::collections::BTreeSet<String> {
            let entries = list.as_array().unwrap().iter();
            entries
                .map(|entry| entry["name"].as_str().unwrap().to_owned())
                .collect()
        };
        assert_eq!(
            Vec::from_iter(names(&container["env"])),
            [names::env::ADDRESS]
        );
        let volumes = &pod["spec"]["volumes"];
        assert_eq!(names(volumes), names(&container["volumeMounts"]));
        assert!(!names(volumes).contains("tls"));
        let data = volumes
            .as_array()
            .unwrap()
            .iter()
            .find(|v| v["name"] == "data")
            .unwrap();
        let pvc_spec = &data["ephemeral"]["volumeClaimTemplate"]["spec"];
        assert_eq!(pvc_spec["storageClassName"], "fast");
    }

    #[test]
    fn reads_result_from_pod_status() {
        let pod = |code: i32, message: &str, phase: &str| -> Pod {
            let terminated = json!({ "exitCode": code, "message": message, "finishedAt": "2026-11-22T05:10:00Z" });
            let container = json!({ "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 0, "state": { "terminated": terminated } });
            serde_json::from_value(json!({ "metadata": {}, "status": { "phase": phase, "containerStatuses": [container] } })).unwrap()
        };
        let failed = test_result(&pod(1, "a check is false", "Failed")).unwrap();
        assert!(!failed.passed && failed.message.as_deref() == Some("a check is false"));
        assert_eq!(failed.finished_at.0, at("2026-11-22T05:10:00Z"));
        let evicted =
            json!({ "metadata": {}, "status": { "phase": "Failed", "reason": "Evicted" } });
        let evicted = test_result(&serde_json::from_value(evicted).unwrap()).unwrap();
        assert!(evicted.message.unwrap().contains("Evicted"));
        let running = json!({ "metadata": {}, "status": { "phase": "Running" } });
        assert!(test_result(&serde_json::from_value(running).unwrap()).is_none());
    }

    #[test]
    fn pod_has_the_identity_of_the_instances() {
        let mut store = store("True");
        let account = json!({ "annotations": { "azure.workload.identity/client-id": "id" } });
        store.spec.service_account = serde_json::from_value(account).unwrap();
        let pod = build_pod(
            &store,
            "west",
            &NodeRequirements::default(),
            &Settings::default(),
        );
        assert_eq!(pod["spec"]["serviceAccountName"], "s-instance");
        assert_eq!(
            pod["metadata"]["labels"][service_accounts::AZURE_POD_LABEL],
            "true"
        );
    }
}
