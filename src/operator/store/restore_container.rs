//! Builds the init container that restores a backup into the volume of the first primary of a new
//! store before PostgreSQL starts.
//!
//! This is the only container of a store that mounts the private backup keys and the restore
//! request. It is excluded from the pod hash, so it never causes a restart after the restore has
//! completed.

use domicile_api::names::{self, paths};
use domicile_api::store_backup::Restore;
use domicile_api::{PrivacyDataStore, labels};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::build::{SAFE_TO_EVICT_ANNOTATION, instance_resources, set_account_env, volume_mounts};
use super::instances::Instance;
use super::recorded_status::is_initialized;
use super::remote_clusters::remote_bootstrap_primary;
use crate::common::manifests::{container_security, set_env};
use crate::common::proxy_secret;
use crate::common::settings::Settings;

/// The name of the container. The operator reads the result of the restore from its status.
pub const RESTORE_CONTAINER: &str = "restore";
/// The annotations that stop Cluster Autoscaler and Karpenter from evicting a pod.
pub const NO_EVICTION_ANNOTATIONS: [(&str, &str); 2] = [
    (SAFE_TO_EVICT_ANNOTATION, "false"),
    ("karpenter.sh/do-not-disrupt", "true"),
];
/// The names of the volumes that only the restore container mounts.
const REQUEST_VOLUME: &str = "restore";
const KEYS_VOLUME: &str = "backup-keys";

/// Adds the restore container and its volumes to `pod` if the store has `spec.restore`.
pub fn add_restore_container(pod: &mut Value, store: &PrivacyDataStore, settings: &Settings) {
    let Some(restore) = &store.spec.restore else {
        return;
    };
    let request_secret = names::restore_secret(&store.name_any());
    let spec = &mut pod["spec"];
    if let Some(containers) = spec["initContainers"].as_array_mut() {
        let mut container = container(store, settings, false);
        set_account_env(&mut container, store);
        containers.push(container);
    }
    if let Some(pod_volumes) = spec["volumes"].as_array_mut() {
        pod_volumes.extend(volumes(&request_secret, &keys_secret_name(restore)));
    }
    prevent_autoscaler_eviction(pod);
}

/// Annotates a pod so that node autoscalers do not evict it.
///
/// A large restore takes hours and would start over on another node, and a PodDisruptionBudget does
/// not protect a pod that is not ready yet.
pub fn prevent_autoscaler_eviction(pod: &mut Value) {
    for (name, value) in NO_EVICTION_ANNOTATIONS {
        pod["metadata"]["annotations"][name] = json!(value);
    }
}

/// Where this Kubernetes cluster gets the data of a new store that has `spec.restore`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataSource {
    Backup,
    /// Another cluster runs the restore or already has data, so the local instances clone.
    OtherCluster,
    /// A cluster that has not reported yet may have data that is newer than the backup.
    Undecided,
}

/// Only the bootstrap cluster restores. It learns about the other clusters from its instances, so
/// its first pod starts without the restore container and is then replaced.
#[must_use]
pub fn data_source(store: &PrivacyDataStore) -> DataSource {
    if remote_bootstrap_primary(store).is_some() {
        return DataSource::OtherCluster;
    }
    let (name, mut source) = (store.name_any(), DataSource::Backup);
    for cluster in store.spec.other_clusters() {
        let remote = store.status.iter().flat_map(|s| &s.elsewhere);
        let mut instances =
            remote.filter(|e| names::cluster_of(&name, &e.name) == Some(cluster.first() / 100));
        if instances.clone().any(|e| e.system_identifier.is_some()) {
            return DataSource::OtherCluster;
        }
        if instances.all(|e| e.role.is_none()) {
            source = DataSource::Undecided;
        }
    }
    source
}

/// Returns whether a new pod of `instance` needs the restore container.
#[must_use]
pub fn needs_restore(store: &PrivacyDataStore, instance: &Instance<'_>, primary: &str) -> bool {
    if store.spec.restore.is_none() || is_initialized(store) || instance.name != primary {
        return false;
    }
    match data_source(store) {
        DataSource::Backup => true,
        DataSource::OtherCluster => false,
        // Without the container, the data on a retained PVC would pass for the restored data.
        DataSource::Undecided => has_been_primary(instance),
    }
}

fn has_been_primary(instance: &Instance<'_>) -> bool {
    instance
        .pvc
        .and_then(|pvc| pvc.annotations().get(labels::PRIMARY_TERM))
        .is_some_and(|term| term != "0")
}

/// Returns whether the instance's pod must be replaced to start or to cancel a restore.
#[must_use]
pub fn needs_new_pod(store: &PrivacyDataStore, instance: &Instance<'_>, primary: &str) -> bool {
    if !instance.pod.is_some_and(has_restore_container) {
        // Only a pod that waited for other clusters lacks the container by design. Any other may be
        // the running primary of a store that has lost its status.
        let has_waited = !store.spec.clusters.is_empty() && !has_been_primary(instance);
        return has_waited && needs_restore(store, instance, primary);
    }
    !is_initialized(store)
        && (store.spec.restore.is_none() || data_source(store) == DataSource::OtherCluster)
}

#[must_use]
pub fn has_restore_container(pod: &Pod) -> bool {
    let spec = pod.spec.iter();
    let mut init_containers = spec.flat_map(|spec| spec.init_containers.iter().flatten());
    init_containers.any(|container| container.name == RESTORE_CONTAINER)
}

/// Returns the name of the Secret that holds the private keys of the backups to restore.
#[must_use]
pub fn keys_secret_name(restore: &Restore) -> String {
    let reference = restore.keys_secret_ref.as_ref();
    reference.map_or_else(
        || {
            let name = restore.store.rsplit('/').next().unwrap_or_default();
            names::backup_keys(name)
        },
        |secret| secret.name.clone(),
    )
}

/// Returns whether a pod mounts a different keys Secret than the restore now needs. The volumes of
/// a pod are immutable.
#[must_use]
pub fn has_outdated_keys_secret(pod: &Pod, restore: &Restore) -> bool {
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    let mut keys = volumes.filter(|volume| volume.name == KEYS_VOLUME);
    let desired = keys_secret_name(restore);
    keys.any(|volume| {
        let secret = volume.secret.as_ref();
        secret.and_then(|s| s.secret_name.as_ref()) != Some(&desired)
    })
}

/// Builds the restore container. With `is_restore_test`, it runs a restore test (`--drill`), which
/// only checks that a backup is usable.
///
/// The pod needs the volumes of an instance pod, plus [`volumes`].
#[must_use]
pub fn container(store: &PrivacyDataStore, settings: &Settings, is_restore_test: bool) -> Value {
    let mut command = vec![format!("{}/domicile", paths::BIN), "restore".to_owned()];
    if is_restore_test {
        command.push("--drill".to_owned());
    }
    let mut container = json!({
        "name": RESTORE_CONTAINER, "image": store.spec.postgres.image, "imagePullPolicy": "IfNotPresent",
        "command": command,
        "env": [{ "name": names::env::ADDRESS, "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }],
        "securityContext": container_security(),
        "resources": instance_resources(store),
        "volumeMounts": volume_mounts(&[(REQUEST_VOLUME, paths::RESTORE), (KEYS_VOLUME, paths::BACKUP_KEYS)]),
    });
    super::upgrade::mount_previous_version(&mut container, store);
    if let Some(value) = store.spec.postgres.parameters.get("shared_buffers") {
        set_env(&mut container, names::env::SHARED_BUFFERS, value);
    }
    settings.network_env.apply(
        &mut container,
        &proxy_secret::name_for_store(&store.name_any()),
    );
    container
}

/// Returns the Secret volumes of the restore container.
///
/// The pod waits for the request Secret, which is created only once the keys Secret exists. The
/// keys Secret is optional, so that the pod can still start after a node reboot if that Secret was
/// deleted after the restore.
#[must_use]
pub fn volumes(request_secret: &str, keys_secret: &str) -> [Value; 2] {
    [(REQUEST_VOLUME, request_secret, false), (KEYS_VOLUME, keys_secret, true)].map(|(name, secret, optional)| {
        json!({ "name": name, "secret": { "secretName": secret, "defaultMode": 0o440, "optional": optional } })
    })
}
