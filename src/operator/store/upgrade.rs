//! The operator's part in a major version upgrade, which the instances perform: it gives their pods
//! the old version, and derives the `Upgraded` condition from their reports.

use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::build::instance_resources;
use super::image::major_version;
use super::instances::Instance;
use super::recorded_status::instance_status;
use crate::common::manifests::{container_security, set_env};
use crate::common::pods::is_pod_ready;
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::{ConditionDraft, UPGRADED, VERSION_TESTED, reasons};
use domicile_api::names::{env, paths};
use domicile_api::privacy_data_store::{
    NEWEST_TESTED_MAJOR_VERSION, UpgradeMode, UpgradePhase, UpgradeStatus,
};

/// The name of the volume with the old version, and of the init container that fills it.
pub const VOLUME: &str = "previous-postgres";

/// Adds the old version to the spec of an instance's pod. The mode is not part of it, so applying a
/// rehearsed upgrade replaces no pod.
pub fn add_previous_version(spec: &mut Value, store: &PrivacyDataStore) {
    let Some(upgrade) = &store.spec.postgres.upgrade else {
        return;
    };
    let container = json!({
        "name": VOLUME, "image": upgrade.from_image, "imagePullPolicy": "IfNotPresent",
        "command": [format!("{}/domicile", paths::BIN), "install-postgres", paths::PREVIOUS_POSTGRES],
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": container_security(),
        "resources": instance_resources(store),
        "volumeMounts": [
            { "name": "bin", "mountPath": paths::BIN, "readOnly": true },
            { "name": "bin", "mountPath": "/etc/passwd", "subPath": "passwd", "readOnly": true },
            { "name": VOLUME, "mountPath": paths::PREVIOUS_POSTGRES },
        ],
    });
    push(&mut spec["initContainers"], container);
    let volume = json!({ "name": VOLUME, "emptyDir": { "sizeLimit": "2Gi" } });
    push(&mut spec["volumes"], volume);
    let postgres = &mut spec["containers"][0];
    set_env(postgres, env::UPGRADE_IMAGE, &store.spec.postgres.image);
    mount_previous_version(postgres, store);
}

pub fn mount_previous_version(container: &mut Value, store: &PrivacyDataStore) {
    if store.spec.postgres.upgrade.is_some() {
        let mount =
            json!({ "name": VOLUME, "mountPath": paths::PREVIOUS_POSTGRES, "readOnly": true });
        push(&mut container["volumeMounts"], mount);
    }
}

fn push(list: &mut Value, entry: Value) {
    if let Value::Array(list) = list {
        list.push(entry);
    }
}

/// Returns the `fromImage` with which a pod was created.
pub(super) fn previous_image(pod: &Pod) -> Option<&str> {
    let mut containers = pod.spec.as_ref()?.init_containers.iter().flatten();
    containers.find(|c| c.name == VOLUME)?.image.as_deref()
}

/// Returns the highest major version that a ready instance in this cluster runs.
#[must_use]
pub fn running_major(store: &PrivacyDataStore) -> Option<u32> {
    let instances = store.status.iter().flat_map(|status| &status.instances);
    let ready = instances.filter(|instance| instance.ready == Some(true));
    ready.filter_map(major_version).max()
}

/// Returns the reports of the instances in all clusters.
fn reports(store: &PrivacyDataStore) -> impl Iterator<Item = (&str, Option<&UpgradeStatus>)> {
    store.status.iter().flat_map(|status| {
        let local = status
            .instances
            .iter()
            .map(|i| (&*i.name, i.upgrade.as_ref()));
        local.chain(
            status
                .elsewhere
                .iter()
                .map(|i| (&*i.name, i.upgrade.as_ref())),
        )
    })
}

pub(super) fn is_applying(store: &PrivacyDataStore) -> bool {
    let mut upgrade = store.spec.postgres.upgrade.iter();
    upgrade.any(|upgrade| upgrade.mode == UpgradeMode::Apply)
}

/// Returns whether no pod may be replaced, although pods are unready. That is the case while the
/// primary is stopped for an upgrade. If the spec drops the old version then, it lasts until the
/// standbys are relinked, for which they need that version.
pub(super) fn is_in_progress(
    store: &PrivacyDataStore,
    instances: &[Instance<'_>],
    primary: &str,
) -> bool {
    let is_running = |instance: &Instance<'_>| {
        let statuses = instance
            .pod
            .and_then(|pod| pod.status.as_ref()?.container_statuses.as_ref());
        statuses
            .into_iter()
            .flatten()
            .any(|c| c.started == Some(true))
    };
    let report = reports(store)
        .find(|(name, _)| *name == primary)
        .and_then(|(_, report)| report);
    if report.is_some_and(|report| report.phase == UpgradePhase::Upgrading) {
        return instances.iter().all(|i| i.name != primary || is_running(i));
    }
    let leader = instance_status(store, primary);
    let is_unsettled = |instance: &Instance<'_>| {
        instance_status(store, &instance.name).is_some_and(|status| {
            let is_behind = major_version(status)
                .zip(leader.and_then(major_version))
                .is_some_and(|(own, new)| own < new);
            is_behind && status.runs_previous_version == Some(true)
                || instance.name == primary
                    && status.ready == Some(true)
                    && !is_pod_ready(instance.pod)
        })
    };
    let mut with_both = instances
        .iter()
        .filter(|i| i.pod.and_then(previous_image).is_some());
    store.spec.postgres.upgrade.is_none() && with_both.any(|i| is_running(i) && is_unsettled(i))
}

/// `is_outdated` means that the primary has yet to pick up the spec, so that its report may be about an earlier upgrade.
pub(super) fn condition(
    store: &PrivacyDataStore,
    primary: &str,
    is_outdated: bool,
) -> Option<ConditionDraft> {
    let mode = store.spec.postgres.upgrade.as_ref()?.mode;
    let draft = |phase: UpgradePhase, message: String| {
        ConditionDraft::new(
            UPGRADED,
            phase == UpgradePhase::Completed,
            phase.reason(),
            message,
        )
    };
    let failed = reports(store).filter_map(|(_, report)| report);
    if let Some(failed) = failed
        .into_iter()
        .find(|r| r.phase == UpgradePhase::Failed && r.mode == mode)
    {
        return Some(draft(failed.phase, failed.message.clone()));
    }
    let report = reports(store).find(|(name, _)| *name == primary);
    let Some(report) = report
        .and_then(|(_, report)| report)
        .filter(|_| !is_outdated)
    else {
        let message = format!("waiting for {primary} to run with both images");
        return Some(ConditionDraft::new(
            UPGRADED,
            false,
            reasons::UPGRADE_INSTALLING,
            message,
        ));
    };
    let is_behind = |(_, other): &(&str, Option<&UpgradeStatus>)| {
        other.is_some_and(|other| other.phase != UpgradePhase::Completed)
    };
    if let Some((name, _)) = reports(store)
        .find(is_behind)
        .filter(|_| report.phase == UpgradePhase::Completed)
    {
        return Some(draft(
            UpgradePhase::Finishing,
            format!("waiting for instance {name} to stream"),
        ));
    }
    let backups = store
        .status
        .as_ref()
        .and_then(|status| status.backup.as_ref());
    let backups =
        backups.filter(|status| store.spec.backup.is_some() && !status.backups.is_empty());
    if report.phase == UpgradePhase::Completed
        && backups.is_some_and(|status| status.major_version != Some(report.to_version))
    {
        let message = "the store runs the new version, but its commits cannot be restored before its first base backup has completed";
        return Some(draft(UpgradePhase::Finishing, message.to_owned()));
    }
    let mut message = report.message.clone();
    if let Some(first) = report.blockers.first() {
        message += &format!(": {first}. All blockers are in the status of instance {primary}");
    }
    Some(draft(report.phase, message))
}

/// Returns the condition for a version, or a target of an upgrade, that Domicile is not tested with.
pub(super) fn version_condition(store: &PrivacyDataStore) -> Option<ConditionDraft> {
    let instances = store.status.iter().flat_map(|status| &status.instances);
    let targets = reports(store).filter_map(|(_, report)| u32::try_from(report?.to_version).ok());
    let major = instances.filter_map(major_version).chain(targets).max()?;
    (major > NEWEST_TESTED_MAJOR_VERSION).then(|| {
        let message = format!(
            "this release of Domicile is not tested with PostgreSQL {major}; run a failover drill and a restore test before you rely on it"
        );
        ConditionDraft::new(VERSION_TESTED, false, reasons::UNTESTED, message)
    })
}
