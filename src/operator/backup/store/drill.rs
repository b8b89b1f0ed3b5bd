//! Runs restore tests, in which a pod restores a random recovery target onto an ephemeral volume.
//!
//! The pod, `STORE-drill`, is not an instance of the store: it has no certificate, no Service
//! selects it, and its failure does not affect the store. Its volume must not outlive it, because
//! later erasures would not reach that data.

use std::collections::BTreeMap;

use domicile_api::conditions;
use domicile_api::store_backup::{BackupStatus, Drill, DrillSeen};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_backup::backups::Moment;
use domicile_backup::order::{ORDER, Order};
use domicile_rules::placement::Placed;
use domicile_rules::schedule::last_due;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ApiResource;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::contents::Contents;
use super::drill_volume;
use super::report::second;
use super::restore::{self, RestoreProgress};
use super::secret;
use super::target::BackupTarget;
use crate::common::context::bounded;
use crate::common::owned_objects::OwnedObjects;
use crate::common::settings::Settings;
use crate::store::build;
use crate::store::nodes::Witnesses;
use crate::store::restoring::{self, CONTAINER};

/// A restore test that has no result after this time fails.
const PATIENCE_SECONDS: i64 = 24 * 3600;

/// Returns the name of the restore test's pod and Secret.
fn name(store: &str) -> String {
    format!("{store}-drill")
}

/// The inputs that determine when the next restore test runs.
#[derive(Clone, Copy)]
pub struct DrillSituation<'a> {
    /// The schedule and checks. If `None`, tests run only on request.
    pub spec: Option<&'a Drill>,
    /// Whether a user has requested a test.
    pub asked: bool,
    pub target: &'a BackupTarget,
    pub contents: &'a Contents,
}

async fn find(owned: &OwnedObjects<'_>) -> anyhow::Result<Option<Pod>> {
    let api: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
    let name = name(owned.name());
    let found = bounded("get the restore test Pod", api.get_opt(&name)).await?;
    let ours =
        |pod: &Pod| pod.labels().get(labels::DRILL_OF).map(String::as_str) == Some(owned.name());
    Ok(found.filter(ours))
}

/// Deletes the restore test's pod, and with it the volume, and then its Secret.
async fn remove(owned: &OwnedObjects<'_>, pod: &Pod) -> anyhow::Result<()> {
    let uid = pod.uid().unwrap_or_default();
    let pods = ApiResource::erase::<Pod>(&());
    owned.delete(&pods, &pod.name_any(), &uid).await?;
    secret::remove(owned, &pod.name_any()).await
}

/// Cancels any restore test. Called when the store's backups are disabled.
pub async fn give_up(owned: &OwnedObjects<'_>) -> anyhow::Result<()> {
    let Some(pod) = find(owned).await? else {
        return Ok(());
    };
    drill_volume::goes_with(owned, &pod).await?;
    remove(owned, &pod).await
}

/// Records the result of a finished restore test and then deletes its pod, even if the bucket is
/// unreachable or not permitted. Returns whether a test pod was found.
pub async fn follow(
    owned: &OwnedObjects<'_>,
    contents: Option<&Contents>,
    status: &mut BackupStatus,
) -> anyhow::Result<bool> {
    let Some(pod) = find(owned).await? else {
        return Ok(false);
    };
    drill_volume::goes_with(owned, &pod).await?;
    if let Some(mut seen) = result(&pod) {
        let began = seen.record.as_ref().map(|record| &record.backup);
        let mut backups = contents.iter().flat_map(|contents| &contents.backups);
        let began = backups.find(|done| Some(&done.id) == began);
        let behind = began.and_then(|done| done.behind_seconds);
        let said = status.last_drill.as_ref();
        let said = said.filter(|last| last.finished_at == seen.finished_at);
        let lost = behind.and_then(|seconds| i64::try_from(seconds).ok());
        seen.lost_seconds = lost.or_else(|| said?.lost_seconds);
        // Delete the pod only once the result is in the status. A lost result would look like a
        // test that never ran.
        if status.last_drill.as_ref() == Some(&seen) {
            remove(owned, &pod).await?;
        }
        status.last_drill = Some(seen);
    }
    Ok(true)
}

/// Records the result of the last restore test, or starts a new one if it is due. Returns whether
/// it started one.
pub async fn pass(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    of: &DrillSituation<'_>,
    status: &mut BackupStatus,
    now: Timestamp,
) -> anyhow::Result<bool> {
    if follow(owned, Some(of.contents), status).await? {
        return Ok(false);
    }
    let Some(moment) = due(store, of, status, now) else {
        return Ok(false);
    };
    let order = Order {
        store: format!("{}/{}", owned.namespace(), owned.name()),
        moment: Moment::Time(moment),
        into: None,
        database: store.spec.database.name.clone(),
        owner: None,
        absent_tables: Vec::new(),
        renamed: BTreeMap::new(),
        unrelated: Vec::new(),
        checks: of
            .spec
            .map(|drill| drill.checks.clone())
            .unwrap_or_default(),
    };
    let mut files = secret::files(&of.target.place, &of.target.credentials)?;
    files.insert(ORDER.to_owned(), serde_json::to_vec(&order)?);
    secret::put(owned, store, &name(owned.name()), files).await?;
    let regions = owned.ctx.regions.state();
    let region = region(store, &of.target.region);
    let witnesses = Witnesses::of(&regions, &region);
    let pod = pod(store, &region, &witnesses, &owned.ctx.settings);
    owned.create(&ApiResource::erase::<Pod>(&()), &pod).await?;
    Ok(true)
}

/// Returns a random recovery target within the recovery window if a test is due.
fn due(
    store: &PrivacyDataStore,
    of: &DrillSituation<'_>,
    status: &BackupStatus,
    now: Timestamp,
) -> Option<Timestamp> {
    let from = of.contents.earliest?;
    let upto = of.contents.tail.as_ref()?.written;
    let last = status
        .last_drill
        .as_ref()
        .map_or(from, |drill| drill.finished_at.0);
    let scheduled = of
        .spec
        .and_then(|drill| last_due(&drill.schedule, now).ok()?);
    let conditions = store.status.iter().flat_map(|status| &status.conditions);
    let conditions: Vec<_> = conditions.cloned().collect();
    // Do not run during a failover or rollout. A store that is stalled but available is tested,
    // because it may wait a long time for a user.
    let is = |kind| conditions::is_true(&conditions, kind);
    let waits = is(conditions::STALLED) && is(conditions::AVAILABLE);
    let quiet = is(conditions::READY) || waits;
    // A new base backup may fix the cause of a failed test, so retry without waiting for the
    // schedule.
    let failed = status.last_drill.as_ref().filter(|drill| !drill.passed);
    let newest = of.contents.newest.as_ref();
    let again = failed
        .zip(newest)
        .is_some_and(|(drill, done)| done.begun_at > drill.finished_at.0);
    let now_due = quiet && (again || scheduled.is_some_and(|due| due > last));
    if !of.asked && !now_due {
        return None;
    }
    // The nanoseconds of the current time are random enough for this purpose.
    let span = i128::from((upto.as_second() - from.as_second()).max(0));
    let passed = span * i128::from(now.subsec_nanosecond()) / 1_000_000_000;
    let at = from
        .as_second()
        .checked_add(1)?
        .checked_add(i64::try_from(passed).ok()?)?;
    Timestamp::from_second(at).ok()
}

/// Returns the result of the test if its pod has terminated.
fn result(pod: &Pod) -> Option<DrillSeen> {
    let status = pod.status.as_ref()?;
    let outcome = restore::read(pod, CONTAINER);
    if outcome.is_none() && status.phase.as_deref() != Some("Failed") {
        return None;
    }
    let containers = status.container_statuses.iter().flatten();
    let ended =
        containers.filter_map(|c| c.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
    let made = pod.metadata.creation_timestamp.as_ref();
    let at = ended.map(|at| at.0).max().or(made.map(|at| at.0));
    let failed = |why: String| DrillSeen {
        finished_at: second(at.unwrap_or(Timestamp::UNIX_EPOCH)),
        passed: false,
        record: None,
        lost_seconds: None,
        message: Some(domicile_api::text::cut(&why, 1024).to_owned()),
    };
    Some(match outcome {
        Some(RestoreProgress::Done(record)) => DrillSeen {
            passed: record.left == 0,
            message: record
                .skipped_rules_warning()
                .map(|w| domicile_api::text::cut(&w, 1024).to_owned()),
            record: Some(*record),
            ..failed(String::new())
        },
        Some(RestoreProgress::Failed(why)) => failed(why),
        Some(RestoreProgress::Waits | RestoreProgress::Runs(_)) | None => {
            let why = status.message.as_deref().or(status.reason.as_deref());
            failed(format!(
                "the restore test Pod was terminated: {}",
                why.unwrap_or("no reason was reported")
            ))
        }
    })
}

/// Returns the Region for the test pod: the bucket's Region if the store has instances there, and
/// otherwise the store's first Region.
fn region(store: &PrivacyDataStore, bucket: &str) -> String {
    let mut regions = store.spec.placement().iter().map(|p| p.region.as_str());
    let beside = regions.clone().find(|region| *region == bucket);
    beside.or(regions.next()).unwrap_or(bucket).to_owned()
}

/// Builds the test pod from an instance pod, without the labels, certificate and PVC that make a
/// pod an instance.
fn pod(
    store: &PrivacyDataStore,
    region: &str,
    witnesses: &Witnesses,
    settings: &Settings,
) -> Value {
    let place = Placed {
        slot: 0,
        region: region.to_owned(),
        zone: String::new(),
    };
    let of = store.name_any();
    let name = name(&of);
    let mut pod = build::pod(store, &place, settings, false, witnesses);
    pod["metadata"] = json!({
        "name": name, "namespace": store.namespace(), "ownerReferences": [build::owner(store)],
        "labels": { labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::COMPONENT: "drill", labels::DRILL_OF: of },
    });
    let spec = &mut pod["spec"];
    spec["hostname"] = json!(name);
    spec["restartPolicy"] = json!("Never");
    spec["activeDeadlineSeconds"] = json!(PATIENCE_SECONDS);
    spec["terminationGracePeriodSeconds"] = json!(30);
    spec["automountServiceAccountToken"] = json!(false);
    spec["containers"] = json!([restoring::container(store, true)]);
    // The volumes may have grown beyond the size in the spec.
    let held = store.status.as_ref().and_then(|s| s.volume_size.as_ref());
    let size = held.unwrap_or(&store.spec.storage.size);
    let mut claim = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } },
    });
    if let Some(class) = &store.spec.storage.storage_class_name {
        claim["storageClassName"] = json!(class);
    }
    if let Some(volumes) = spec["volumes"].as_array_mut() {
        let shared = ["bin", "run", "tmp", "shm"];
        volumes.retain(|volume| shared.iter().any(|name| volume["name"] == *name));
        volumes.push(
            json!({ "name": "data", "ephemeral": { "volumeClaimTemplate": { "spec": claim } } }),
        );
        let keys = names::backup_keys(&of);
        volumes.extend(restoring::volumes(&name, &keys));
    }
    restoring::leave_alone(&mut pod);
    pod
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::credentials::Credentials;
    use crate::backup::store::contents::LogTail;
    use domicile_api::backup_location::BucketSeen;
    use domicile_backup::backups::Done;
    use domicile_backup::place::{BackupFolder, BucketAccess};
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
    fn any_moment_that_can_be_restored_may_be_tried() {
        let bucket = json!({ "bucket": "b", "signingRegion": "r" });
        let target = BackupTarget {
            place: BackupFolder {
                bucket: serde_json::from_value(bucket).unwrap(),
                folder: String::new(),
                store_uid: String::new(),
                tail_seconds: 0,
                gone_after_days: None,
                oldest_day: None,
            },
            credentials: Credentials {
                access: BucketAccess {
                    key_id: String::new(),
                    secret: String::new(),
                    ca: None,
                },
                versions: Vec::new(),
            },
            region: "west".into(),
            trouble: None,
            seen: BucketSeen::default(),
        };
        let (from, upto) = (at("2026-11-08T00:00:00Z"), at("2026-11-22T00:00:00Z"));
        let tail = LogTail {
            folder: String::new(),
            segment_bytes: 1,
            last: String::new(),
            end: 1,
            written: upto,
        };
        let contents = Contents {
            earliest: Some(from),
            tail: Some(tail),
            ..Contents::default()
        };
        let drill: Drill = serde_json::from_value(json!({ "schedule": "0 5 * * 0" })).unwrap();
        let of = DrillSituation {
            spec: Some(&drill),
            asked: false,
            target: &target,
            contents: &contents,
        };
        let sunday = at("2026-11-22T05:00:10.5Z");
        let half = due(&store("True"), &of, &BackupStatus::default(), sunday);
        assert_eq!(half, Some(at("2026-11-15T00:00:01Z")));
        assert_eq!(
            due(&store("False"), &of, &BackupStatus::default(), sunday),
            None
        );
        let seen = DrillSeen {
            finished_at: MicroTime(sunday),
            passed: true,
            record: None,
            lost_seconds: None,
            message: None,
        };
        let done = BackupStatus {
            last_drill: Some(seen),
            ..BackupStatus::default()
        };
        assert_eq!(due(&store("True"), &of, &done, sunday), None);
        // A failed test is retried after the next base backup.
        let mut failed = done.clone();
        failed.last_drill.as_mut().unwrap().passed = false;
        assert_eq!(due(&store("True"), &of, &failed, sunday), None);
        let later = at("2026-11-23T02:00:00Z");
        let newest = Done {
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
        let contents = Contents {
            newest: Some(newest),
            ..contents.clone()
        };
        let renewed = DrillSituation {
            contents: &contents,
            ..of
        };
        assert!(due(&store("True"), &renewed, &failed, later).is_some());
        let asked = DrillSituation {
            spec: None,
            asked: true,
            ..of
        };
        assert!(due(&store("False"), &asked, &done, sunday).is_some());
    }

    #[test]
    fn its_pod_is_no_instance_and_its_volume_goes_with_it() {
        let store = store("True");
        assert_eq!(region(&store, "west"), "west");
        assert_eq!(region(&store, "north"), "east");
        let pod = pod(&store, "west", &Witnesses::default(), &Settings::default());
        assert!(pod["metadata"]["labels"][labels::STORE].is_null());
        // An eviction would restart the test from the beginning.
        let kept = json!({ "cluster-autoscaler.kubernetes.io/safe-to-evict": "false", "karpenter.sh/do-not-disrupt": "true" });
        assert_eq!(pod["metadata"]["annotations"], kept);
        let container = &pod["spec"]["containers"][0];
        assert!(container["readinessProbe"].is_null() && container["env"].is_null());
        let names = |list: &Value| -> std::collections::BTreeSet<String> {
            let all = list.as_array().unwrap().iter();
            all.map(|entry| entry["name"].as_str().unwrap().to_owned())
                .collect()
        };
        let volumes = &pod["spec"]["volumes"];
        assert_eq!(names(volumes), names(&container["volumeMounts"]));
        assert!(!names(volumes).contains("tls"));
        let data = volumes
            .as_array()
            .unwrap()
            .iter()
            .find(|v| v["name"] == "data")
            .unwrap();
        let claim = &data["ephemeral"]["volumeClaimTemplate"]["spec"];
        assert_eq!(claim["storageClassName"], "fast");
    }

    #[test]
    fn a_drill_says_how_it_went() {
        let pod = |code: i32, said: &str, phase: &str| -> Pod {
            let ended =
                json!({ "exitCode": code, "message": said, "finishedAt": "2026-11-22T05:10:00Z" });
            let container = json!({ "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 0, "state": { "terminated": ended } });
            serde_json::from_value(json!({ "metadata": {}, "status": { "phase": phase, "containerStatuses": [container] } })).unwrap()
        };
        let failed = result(&pod(1, "a check is false", "Failed")).unwrap();
        assert!(!failed.passed && failed.message.as_deref() == Some("a check is false"));
        assert_eq!(failed.finished_at.0, at("2026-11-22T05:10:00Z"));
        let evicted =
            json!({ "metadata": {}, "status": { "phase": "Failed", "reason": "Evicted" } });
        let evicted = result(&serde_json::from_value(evicted).unwrap()).unwrap();
        assert!(evicted.message.unwrap().contains("Evicted"));
        let running = json!({ "metadata": {}, "status": { "phase": "Running" } });
        assert!(result(&serde_json::from_value(running).unwrap()).is_none());
    }
}
