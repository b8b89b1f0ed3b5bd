//! Builds the desired Kubernetes objects of a store: pods, PVCs, Services, RBAC objects,
//! NetworkPolicies and the PodDisruptionBudget.
//!
//! A `SlotAssignment` gives an instance's number (its slot, the N in `STORE-N`), region and zone.
//!
//! The builders are pure, deterministic and infallible, because their input has been validated.
//! Names, labels and annotations never contain secrets or personal data.

use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::child_kinds::ChildKind;
use super::node_affinity::{NodeRequirements, pod_affinity};
use crate::common::manifests::{
    container_security, pod_security, port_rule, resources, set_env, set_scheduling,
    to_hashed_object,
};
use crate::common::metadata::store_metadata;
use crate::common::proxy_secret;
use crate::common::service_accounts;
use crate::common::settings::Settings;
use domicile_api::names::{self, env, paths};
use domicile_api::privacy_data_store::{AgreedConfiguration, Durability};
use domicile_api::{GROUP, PrivacyDataStore, labels, parameters};
use domicile_cloud::environment::SERVICE_ACCOUNT_VARIABLE;
use domicile_rules::placement::SlotAssignment;

pub use crate::common::manifests::{HASH_ANNOTATION, hash};

/// The init container's mount path for the volume that the main container mounts at [`paths::BIN`].
const INJECT_DIR: &str = "/inject";
/// Lists the disk-backed `emptyDir` volumes of a pod that Cluster Autoscaler may discard. By
/// default, it keeps every node that has such a volume.
pub const DISPOSABLE_VOLUMES_ANNOTATION: &str =
    "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
/// States whether Cluster Autoscaler may evict a pod in order to remove its node.
pub const SAFE_TO_EVICT_ANNOTATION: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";

/// Builds all child objects except pods, PVCs and Secrets. `evictable` is whether an instance may
/// be evicted now.
#[must_use]
pub fn children(
    store: &PrivacyDataStore,
    placed: &[SlotAssignment],
    settings: &Settings,
    evictable: bool,
) -> Vec<(ChildKind, DynamicObject)> {
    let name = store.name_any();
    let total: i32 = store.spec.instances();
    let account = names::instance_account(&name);
    let selector = json!({ labels::STORE: name, labels::MANAGED_BY: labels::MANAGED_BY_VALUE });
    let postgres = json!({ "name": "postgres", "port": names::POSTGRES_PORT, "targetPort": names::POSTGRES_PORT, "protocol": "TCP" });
    let mut objects = vec![
        (
            ChildKind::ServiceAccount,
            service_accounts::build(
                store_metadata(store, &account, &[]),
                store.spec.service_account.as_ref(),
            ),
        ),
        (
            ChildKind::Role,
            json!({
                "metadata": store_metadata(store, &account, &[]),
                "rules": instance_rules(&name, settings),
            }),
        ),
        (
            ChildKind::RoleBinding,
            json!({
                "metadata": store_metadata(store, &account, &[]),
                "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": account },
                "subjects": [{ "kind": "ServiceAccount", "name": account, "namespace": store.namespace().unwrap_or_default() }],
            }),
        ),
        (
            ChildKind::PodDisruptionBudget,
            disruption_budget(store, total, evictable, &selector),
        ),
    ];
    if placed.len() > 1 {
        // The witness ConfigMap is created empty, and the instances manage its content. An odd
        // number of instances needs it too: when one of three is removed, the other two must not
        // depend on each other.
        objects.push((
            ChildKind::ConfigMap,
            json!({ "metadata": store_metadata(store, &names::witness(&name), &[]) }),
        ));
    }
    if settings.create_network_policies {
        let mut peers = json!({ "ports": [port_rule(names::PEER_PORT)] });
        // Peers and poolers in other clusters connect through a gateway and are authenticated by
        // their certificates.
        if !store.spec.is_multi_cluster() {
            peers["from"] = json!([{ "podSelector": { "matchLabels": selector } }]);
        }
        objects.push((
            ChildKind::NetworkPolicy,
            json!({
                "metadata": store_metadata(store, &name, &[]),
                "spec": {
                    "podSelector": { "matchLabels": selector },
                    "policyTypes": ["Ingress", "Egress"],
                    "ingress": [
                        // Applications and metrics scrapers can run anywhere.
                        { "ports": [port_rule(names::POSTGRES_PORT), port_rule(names::HTTP_PORT)] },
                        peers,
                    ],
                    // Instances connect to each other, to DNS and to the API server, whose address
                    // is not known here.
                    "egress": [{}],
                },
            }),
        ));
        // A cluster without `spec.backup` can test the backups that other clusters have enabled.
        if store.spec.backup.is_some() || store.spec.is_multi_cluster() {
            let restore_test_labels =
                json!({ labels::DRILL_OF: name, labels::MANAGED_BY: labels::MANAGED_BY_VALUE });
            objects.push((
                ChildKind::NetworkPolicy,
                json!({
                    "metadata": store_metadata(store, &names::drill_policy(&name), &[]),
                    // Restore tests need no ingress, and their bucket can be anywhere.
                    "spec": { "podSelector": { "matchLabels": restore_test_labels }, "policyTypes": ["Ingress", "Egress"], "egress": [{}] },
                }),
            ));
        }
    }
    for service in [names::rw(&name), names::ro(&name)] {
        objects.push((
            ChildKind::Service,
            json!({
                // No selector: the primary writes the endpoints itself, so that a failover does not
                // need the operator.
                "metadata": store_metadata(store, &service, &[]),
                "spec": { "type": "ClusterIP", "ports": [postgres] },
            }),
        ));
        objects.push((
            ChildKind::EndpointSlice,
            json!({
                "metadata": store_metadata(store, &service, &[
                    ("kubernetes.io/service-name", &service),
                    ("endpointslice.kubernetes.io/managed-by", labels::MANAGED_BY_VALUE),
                ]),
                "addressType": if settings.ipv6 { "IPv6" } else { "IPv4" },
                "ports": [{ "name": "postgres", "port": names::POSTGRES_PORT, "protocol": "TCP" }],
                "endpoints": [],
            }),
        ));
    }
    for placement in placed {
        let instance = names::instance(&name, placement.slot);
        let mut selector = selector.clone();
        selector[labels::INSTANCE] = json!(instance);
        objects.push((ChildKind::Service, json!({
            "metadata": store_metadata(store, &instance, &[(labels::INSTANCE, &instance)]),
            "spec": {
                // Publish unready pods: a standby must be reachable to become ready, and a client
                // that tries each host must be refused immediately instead of waiting.
                "type": "ClusterIP", "publishNotReadyAddresses": true, "selector": selector,
                "ports": [postgres, { "name": names::HTTP_PORT_NAME, "port": names::HTTP_PORT, "targetPort": names::HTTP_PORT, "protocol": "TCP" }],
            },
        })));
    }
    objects
        .into_iter()
        .map(|(kind, value)| (kind, to_hashed_object(&kind.resource(), value)))
        .collect()
}

/// Returns the RBAC rules for the instances of the store `name`.
fn instance_rules(name: &str, settings: &Settings) -> Vec<Value> {
    let slices = [names::rw(name), names::ro(name)];
    let mut rules = vec![
        json!({ "apiGroups": [GROUP], "resources": ["privacydatastores"], "resourceNames": [name], "verbs": ["get", "list", "watch"] }),
        json!({ "apiGroups": [GROUP], "resources": ["privacydatastores/status"], "resourceNames": [name], "verbs": ["patch"] }),
        // Also needed with an odd number of instances: the witness votes until the
        // instances have removed it.
        json!({ "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [names::witness(name)], "verbs": ["get", "update"] }),
        json!({ "apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices"], "resourceNames": slices, "verbs": ["get", "patch", "update"] }),
    ];
    if settings.restricted_endpoints {
        rules.push(json!({ "apiGroups": ["discovery.k8s.io"], "resources": ["endpointslices/restricted"], "resourceNames": slices, "verbs": ["create"] }));
    }
    rules
}

/// Returns whether evicting any instance would block commits, which is the case for two instances
/// with `Required` durability.
#[must_use]
pub fn commits_need_all_instances(store: &PrivacyDataStore) -> bool {
    let total: i32 = store.spec.instances_everywhere();
    total == 2 && store.spec.durability == Durability::Required
}

/// Returns whether the store's PodDisruptionBudget normally allows no eviction until the operator
/// has detected a drain.
#[must_use]
pub fn needs_drain_notice(store: &PrivacyDataStore) -> bool {
    commits_need_all_instances(store) || store.spec.is_multi_cluster()
}

/// Returns whether a user has opened the store's PodDisruptionBudget for node maintenance.
#[must_use]
pub fn is_in_node_maintenance(store: &PrivacyDataStore) -> bool {
    let value = store.annotations().get(labels::NODE_MAINTENANCE);
    value.is_some_and(|value| value == "true")
}

/// Advice on how to drain a node that runs one of two required instances.
pub const DRAIN_ADVICE: &str = "add an instance to the store's placement, temporarily set its spec.durability to Preferred, or annotate \
    the store with domicile.dev/node-maintenance=true and accept that writes are blocked while the instance is down";

/// Builds the PodDisruptionBudget.
///
/// It uses `minAvailable` because `maxUnavailable` requires a scale subresource on the pods'
/// controller. A store has none, so no eviction would ever be allowed.
fn disruption_budget(
    store: &PrivacyDataStore,
    total: i32,
    evictable: bool,
    selector: &Value,
) -> Value {
    let protects_commits = commits_need_all_instances(store) && !is_in_node_maintenance(store);
    let (min_available, unhealthy_policy, explanation) = if protects_commits {
        let explanation = format!(
            "commits require both instances, so neither can be evicted: before you drain a node, {DRAIN_ADVICE}"
        );
        // An unready instance acknowledges no commits, so it must not block a drain.
        (total, "AlwaysAllow", explanation)
    } else if !evictable {
        let explanation = "only one instance is evicted at a time across all Kubernetes clusters: an instance can be evicted once its node \
            is being drained, the instances in the other clusters are ready, and its cluster is next in turn";
        (total, "IfHealthyBudget", explanation.to_owned())
    } else {
        let explanation = "one instance at a time is evicted, while all others are ready";
        (
            (total - 1).max(0),
            "IfHealthyBudget",
            explanation.to_owned(),
        )
    };
    let mut metadata = store_metadata(store, &store.name_any(), &[]);
    metadata["annotations"] = json!({ labels::EXPLANATION: explanation });
    json!({
        "metadata": metadata,
        "spec": {
            "minAvailable": min_available, "unhealthyPodEvictionPolicy": unhealthy_policy,
            "selector": { "matchLabels": selector },
        },
    })
}

/// Builds an instance's PVC.
///
/// The PVC has no owner reference, so it outlives the store. If the deletion policy requires it,
/// the operator deletes the PVC by name and UID. `primary_term`, if set, annotates the PVC as the
/// primary's in that term (election number, as in Raft).
#[must_use]
pub fn pvc(
    store: &PrivacyDataStore,
    placement: &SlotAssignment,
    primary_term: Option<i64>,
) -> Value {
    let instance = names::instance(&store.name_any(), placement.slot);
    let mut metadata = store_metadata(
        store,
        &instance,
        &[
            (labels::INSTANCE, &instance),
            (labels::REGION, &placement.region),
            (labels::ZONE, &placement.zone),
        ],
    );
    if let Value::Object(map) = &mut metadata {
        map.remove("ownerReferences");
    }
    if let Some(term) = primary_term {
        metadata["annotations"] = json!({ labels::PRIMARY_TERM: term.to_string() });
    }
    let mut spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": { "requests": { "storage": store.spec.storage.size } },
    });
    if let Some(class) = &store.spec.storage.storage_class_name {
        spec["storageClassName"] = json!(class);
        // Record that the class was explicit. If the user removes it from the spec, this PVC would
        // never get the default class.
        metadata["annotations"][labels::STORAGE_CLASS] = json!(class);
    }
    json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec })
}

/// Returns the hash of the pod template. A running pod with another hash is outdated.
#[must_use]
pub fn pod_hash(
    store: &PrivacyDataStore,
    placement: &SlotAssignment,
    settings: &Settings,
) -> String {
    let any_node = NodeRequirements::default();
    let spec = pod_spec(store, placement, settings, false, &any_node);
    // Cloud providers inject an identity only into new pods.
    match service_accounts::annotations(store.spec.service_account.as_ref()) {
        Some(annotations) => hash(&json!([spec, annotations])),
        None => hash(&spec),
    }
}

/// Returns the hash of the PostgreSQL parameters. It is separate from [`pod_hash`] because most
/// parameters apply without a restart, and the instance reports those that do not.
#[must_use]
pub fn parameters_hash(store: &PrivacyDataStore) -> String {
    parameters::fingerprint(&store.spec.postgres.with_libraries())
}

/// Builds an instance's pod.
///
/// `pvc_bound` is whether the volume exists and therefore constrains scheduling.
/// `node_requirements` are excluded from the pod hash, so that editing a Region restarts no pods.
#[must_use]
pub fn pod(
    store: &PrivacyDataStore,
    placement: &SlotAssignment,
    settings: &Settings,
    pvc_bound: bool,
    node_requirements: &NodeRequirements,
) -> Value {
    let instance = names::instance(&store.name_any(), placement.slot);
    let mut metadata = store_metadata(
        store,
        &instance,
        &[
            (labels::INSTANCE, &instance),
            (labels::REGION, &placement.region),
        ],
    );
    metadata["annotations"] = json!({
        labels::TEMPLATE_HASH: pod_hash(store, placement, settings),
        labels::PARAMETERS_HASH: parameters_hash(store),
        labels::NODES_HASH: node_requirements.hash(&placement.region),
        DISPOSABLE_VOLUMES_ANNOTATION: store.spec.postgres.upgrade.as_ref().map_or("bin", |_| "bin,previous-postgres"),
    });
    service_accounts::label_pod(&mut metadata, store.spec.service_account.as_ref());
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": metadata,
        "spec": pod_spec(store, placement, settings, pvc_bound, node_requirements),
    })
}

/// Keeps a pod with an unbound PVC off the nodes of the store's other instances in its region, so
/// that it stays pending until a free node exists.
///
/// While fewer nodes are eligible than `minDomains`, the scheduler computes the skew against an
/// empty node. Unlike a required anti-affinity, this does not restrict other pods later.
pub fn require_free_node(pod: &mut Value, store: &PrivacyDataStore) {
    pod["spec"]["topologySpreadConstraints"][0]["minDomains"] = json!(store.spec.instances());
}

/// Passes the ID of the volume's disk to the pod. The ID is excluded from the pod hash because it
/// is known only once the volume exists.
pub fn set_disk_env(pod: &mut Value, disk: &str) {
    if let Some(env) = pod["spec"]["containers"][0]["env"].as_array_mut() {
        env.push(json!({ "name": env::DISK, "value": disk }));
    }
}

/// Passes the name of the instances' ServiceAccount to a container, for its error messages.
pub fn set_account_env(container: &mut Value, store: &PrivacyDataStore) {
    let account = names::instance_account(&store.name_any());
    let account = format!("{}/{account}", store.namespace().unwrap_or_default());
    set_env(container, SERVICE_ACCOUNT_VARIABLE, &account);
}

fn pod_spec(
    store: &PrivacyDataStore,
    placement: &SlotAssignment,
    settings: &Settings,
    pvc_bound: bool,
    node_requirements: &NodeRequirements,
) -> Value {
    let name = store.name_any();
    let instance = names::instance(&name, placement.slot);
    let mut security = pod_security(settings.run_as_user(names::POD_UID));
    security["fsGroupChangePolicy"] = json!("OnRootMismatch");
    let mut spec = json!({
        "hostname": instance,
        "serviceAccountName": names::instance_account(&name),
        "automountServiceAccountToken": true,
        "enableServiceLinks": false,
        "restartPolicy": "Always",
        // Covers a switchover (up to 5 s), a clean PostgreSQL shutdown (45 s) and an immediate
        // shutdown (10 s).
        "terminationGracePeriodSeconds": 75,
        "securityContext": security,
        "affinity": pod_affinity(store, placement, pvc_bound, node_requirements),
        "topologySpreadConstraints": [{
            "topologyKey": labels::NODE_HOSTNAME, "maxSkew": 1,
            // Strict only while the PVC is unbound. An existing volume determines the node, so a
            // strict constraint could keep the pod from ever starting again after another node
            // joins.
            "whenUnsatisfiable": if pvc_bound { "ScheduleAnyway" } else { "DoNotSchedule" },
            "nodeAffinityPolicy": "Honor", "nodeTaintsPolicy": "Honor",
            "labelSelector": { "matchLabels": { labels::STORE: name, labels::REGION: placement.region } },
        }],
        "initContainers": [install_container(&instance_resources(store), settings)],
        "containers": [postgres_container(store, &instance)],
        "volumes": [
            { "name": "data", "persistentVolumeClaim": { "claimName": instance } },
            // Several times the size of the binary. If the limit is exceeded, the kubelet evicts
            // the pod a minute after each start.
            { "name": "bin", "emptyDir": { "sizeLimit": "512Mi" } },
            { "name": "run", "emptyDir": { "medium": "Memory", "sizeLimit": "16Mi" } },
            // A separate volume, so that many long statements cannot use up the space for
            // configuration and keys.
            { "name": "statements", "emptyDir": { "medium": "Memory", "sizeLimit": "64Mi" } },
            { "name": "tmp", "emptyDir": { "medium": "Memory", "sizeLimit": "64Mi" } },
            { "name": "shm", "emptyDir": { "medium": "Memory" } },
            { "name": "tls", "secret": { "secretName": names::tls_secret(&instance), "defaultMode": 0o440 } },
            { "name": "app", "secret": {
                "secretName": names::app_secret(&name), "defaultMode": 0o440,
                "items": [{ "key": "username", "path": "username" }, { "key": "password", "path": "password" }],
            } },
            // Optional, so that these Secrets can be added and removed without a restart.
            { "name": "roles", "secret": {
                "secretName": names::roles_secret(&name), "defaultMode": 0o440, "optional": true,
            } },
            { "name": "backup", "secret": {
                "secretName": names::backup_secret(&name), "defaultMode": 0o440, "optional": true,
            } },
        ],
    });
    // Added only when needed, so that the pod hash of other stores does not change.
    if needs_witness_bucket(store)
        && let Some(volumes) = spec["volumes"].as_array_mut()
    {
        let secret =
            json!({ "secretName": names::witness(&name), "defaultMode": 0o440, "optional": true });
        volumes.push(json!({ "name": "witness", "secret": secret }));
    }
    let mut witness = store.spec.witness.iter();
    if service_accounts::annotations(store.spec.service_account.as_ref()).is_some()
        || witness.any(|witness| witness.bucket().config.workload_identity)
    {
        set_account_env(&mut spec["containers"][0], store);
    }
    settings.network_env.apply(
        &mut spec["containers"][0],
        &proxy_secret::name_for_store(&name),
    );
    super::upgrade::add_previous_version(&mut spec, store);
    apply_pod_settings(&mut spec, store, settings);
    spec
}

/// Returns whether the instances need credentials for the bucket in which the witness keeps its
/// state. The witness is a tie-breaking voter in primary elections and holds no data.
///
/// The instances need the credentials for as long as the witness votes. That includes the time
/// after its removal from the spec, because they may need its vote to agree on the removal.
#[must_use]
pub fn needs_witness_bucket(store: &PrivacyDataStore) -> bool {
    let configuration = store.status.as_ref().and_then(|s| s.newest_configuration());
    store.spec.witness.is_some()
        || configuration.is_some_and(AgreedConfiguration::has_witness_in_bucket)
}

/// Sets the image pull Secrets, tolerations and priority class in the spec of one of the store's
/// pods.
pub fn apply_pod_settings(spec: &mut Value, store: &PrivacyDataStore, settings: &Settings) {
    let pull_secrets = settings.pull_secrets(&store.spec.postgres.image_pull_secrets);
    if !pull_secrets.is_empty() {
        spec["imagePullSecrets"] = json!(pull_secrets);
    }
    set_scheduling(
        spec,
        &store.spec.tolerations,
        store.spec.priority_class_name.as_deref(),
    );
}

/// Returns the `resources` of each container of an instance. The default CPU request is above that
/// of its clients, because a primary that they starve loses its lease.
pub(super) fn instance_resources(store: &PrivacyDataStore) -> Value {
    resources(store.spec.resources.as_ref(), "250m")
}

/// Builds the init container that copies the `domicile` binary into the pod.
///
/// It uses the same resources as the main container. That does not increase the pod's requests, and
/// either both containers or neither satisfy a quota or LimitRange.
pub fn install_container(main_resources: &Value, settings: &Settings) -> Value {
    json!({
        "name": "install", "image": settings.image, "imagePullPolicy": "IfNotPresent",
        "command": ["/domicile", "install", INJECT_DIR],
        "securityContext": container_security(),
        "resources": main_resources,
        "volumeMounts": [{ "name": "bin", "mountPath": INJECT_DIR }],
    })
}

fn postgres_container(store: &PrivacyDataStore, instance: &str) -> Value {
    let probe = |path: &str| json!({ "path": path, "port": names::HTTP_PORT_NAME });
    let mut mounts = volume_mounts(&[
        ("tls", paths::TLS),
        ("app", paths::APP),
        ("roles", paths::ROLES),
        ("backup", paths::BACKUP),
    ]);
    if needs_witness_bucket(store) {
        mounts.push(json!({ "name": "witness", "mountPath": paths::WITNESS, "readOnly": true }));
    }
    let statements = format!("{}/{}", paths::RUN, paths::STATEMENTS_FOLDER);
    mounts.push(json!({ "name": "statements", "mountPath": statements }));
    json!({
        "name": "postgres", "image": store.spec.postgres.image, "imagePullPolicy": "IfNotPresent",
        "command": [format!("{}/domicile", paths::BIN), "instance"],
        "env": [
            { "name": env::STORE, "value": store.name_any() },
            { "name": env::NAMESPACE, "valueFrom": { "fieldRef": { "fieldPath": "metadata.namespace" } } },
            { "name": env::INSTANCE, "value": instance },
            { "name": env::ADDRESS, "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } },
        ],
        "ports": [
            { "name": "postgres", "containerPort": names::POSTGRES_PORT, "protocol": "TCP" },
            { "name": names::HTTP_PORT_NAME, "containerPort": names::HTTP_PORT, "protocol": "TCP" },
            { "name": names::PEER_PORT_NAME, "containerPort": names::PEER_PORT, "protocol": "TCP" },
        ],
        // Cloning a large store takes hours, so the instance manager itself reports whether it is
        // making progress.
        "startupProbe": { "httpGet": probe("/startupz"), "periodSeconds": 1, "timeoutSeconds": 3, "failureThreshold": 600 },
        "livenessProbe": { "httpGet": probe("/livez"), "periodSeconds": 10, "timeoutSeconds": 5, "failureThreshold": 6 },
        "readinessProbe": { "httpGet": probe("/readyz"), "periodSeconds": 2, "timeoutSeconds": 3, "failureThreshold": 2 },
        "securityContext": container_security(),
        "resources": instance_resources(store),
        "volumeMounts": mounts,
    })
}

/// Returns the volume mounts that every PostgreSQL container needs, plus the `read_only` mounts
/// given as (volume, path).
pub fn volume_mounts(read_only: &[(&str, &str)]) -> Vec<Value> {
    let mut mounts = vec![
        json!({ "name": "data", "mountPath": paths::VOLUME }),
        json!({ "name": "bin", "mountPath": paths::BIN, "readOnly": true }),
        // initdb requires the user to have a name, and the image's own passwd file cannot be
        // modified.
        json!({ "name": "bin", "mountPath": "/etc/passwd", "subPath": "passwd", "readOnly": true }),
        json!({ "name": "bin", "mountPath": "/etc/group", "subPath": "group", "readOnly": true }),
        json!({ "name": "run", "mountPath": paths::RUN }),
        json!({ "name": "tmp", "mountPath": "/tmp" }),
        json!({ "name": "shm", "mountPath": "/dev/shm" }),
    ];
    let read_only = read_only.iter();
    mounts.extend(
        read_only.map(|(name, path)| json!({ "name": name, "mountPath": path, "readOnly": true })),
    );
    mounts
}
