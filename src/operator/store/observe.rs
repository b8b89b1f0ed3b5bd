//! Reads everything that the operator needs to plan one reconciliation of a store into a plain
//! struct.
//!
//! Nodes, Regions and policies always come from the watch caches. [`Freshness`] selects the source
//! of the other objects. Secrets that the spec references are not watched, and are always read live.
//!
//! This module only reads. Keys and passwords stay here and in `apply`: [`ObservedState`] records
//! only whether they exist and when they expire.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Resource, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::app_secret::{self, PASSWORD_KEY, PasswordError, UnusablePassword};
use super::build::{HASH_ANNOTATION, commits_need_all_instances};
use super::child_kinds::ChildKind;
use super::child_names::is_child;
use super::connection_variants::ConnectionVariant;
use super::controller_state::StoreControllerState;
use super::lost_volumes::VolumeInfo;
use super::node_drains::find_draining_nodes;
use super::observed_state::{
    Blockers, ChildObjects, NodeTopology, ObservedSecrets, ObservedState, ObservedStorageClass,
    ResidencyInputs, StorageClasses, Workload,
};
use super::removal::blocks_deletion;
use super::role_secrets::RoleSecrets;
use super::shared_secret;
use super::storage;
use super::volume_size::desired_size;
use super::witness_secret;
use crate::common::certificates;
use crate::common::context::{Context, call_api};
use crate::common::object_cache::Owner;
use crate::common::ownership::{LabeledObject, OwnerIdentity, Ownership};
use crate::common::proxy_secret;
use crate::common::reader::Reader;
use crate::common::references::ReferenceCaches;
use crate::coordination;
use crate::coordination::local_cluster::select_local_cluster;
use domicile_api::privacy_data_store::DeclaredRole;
use domicile_api::secrets::PasswordRef;
use domicile_api::{PrivacyDataStore, Region, RightsWorkflow, labels, names};
use domicile_rules::residency::storage_class::StorageClassFacts;

/// Which objects are read from the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    Cached,
    /// The namespace and the PVCs, which decide whether and where a pod may be created.
    CachedChildren,
    /// All of them, because a stale view could lead to wrong deletions.
    Live,
}

/// Reads the state of a store. Fails if any read fails or times out.
pub async fn observe(
    stores: &StoreControllerState,
    references: &ReferenceCaches,
    mut store: PrivacyDataStore,
    freshness: Freshness,
) -> anyhow::Result<ObservedState> {
    let ctx = &*stores.ctx;
    let (namespace, name) = (&store.namespace().unwrap_or_default(), &store.name_any());
    let (reader, placement_reader) = match freshness {
        Freshness::Cached => (Reader::cached(ctx), Reader::cached(ctx)),
        Freshness::CachedChildren => (Reader::cached(ctx), Reader::live(ctx)),
        Freshness::Live => (Reader::live(ctx), Reader::live(ctx)),
    };
    let cluster_mismatch = select_local_cluster(&mut store.spec, &ctx.settings.cluster)
        .err()
        .map(|error| error.to_string());
    let owner = Owner {
        label: labels::STORE,
        namespace,
        name,
    };
    let (namespace_object, pods, pvcs, secrets) = tokio::try_join!(
        placement_reader.get_namespace(&references.namespaces, namespace),
        reader.list::<Pod>("list pods", owner),
        placement_reader.list::<PersistentVolumeClaim>("list PVCs", owner),
        reader.list::<Secret>("list Secrets", owner),
    )?;
    let password = referenced_password(ctx, &store).await?;
    let shared_facts = match &store.spec.shared_secret_ref {
        Some(reference) => {
            let shared_secret_object = get_shared_secret(ctx, &store).await?;
            Some(shared_secret::inspect(
                &reference.name,
                shared_secret_object.as_ref(),
                jiff::Timestamp::now(),
            ))
        }
        None => None,
    };

    let action = "list the objects that the store owns";
    let kinds = Vec::from(ChildKind::ALL.map(|kind| (kind, kind.resource())));
    let children = reader.list_kinds(action, kinds, owner).await?;

    let namespace_labels = namespace_object
        .as_ref()
        .map(|n| n.labels().clone())
        .unwrap_or_default();
    let workload = Workload {
        volumes: get_volumes(reader, &pvcs).await?,
        pods,
        pvcs,
    };
    let node_names: BTreeSet<&str> = workload
        .pods
        .iter()
        .filter_map(|pod| pod.spec.as_ref()?.node_name.as_deref())
        .collect();
    let nodes: Vec<_> = node_names
        .into_iter()
        .filter_map(|name| ctx.nodes.get(&ObjectRef::new(name)))
        .collect();
    let draining_nodes = find_draining_nodes(reader, &store, &workload, &nodes).await;
    let witness = witness_secret::observe(ctx, &store, &secrets).await?;
    let residency = ResidencyInputs {
        policy: ctx.policy(&store.spec.residency_policy_ref.name),
        namespace_policy: namespace_labels
            .get(labels::RESIDENCY)
            .and_then(|name| ctx.policy(name)),
        namespace_labels,
        enforcement_limits: ctx.settings.enforcement_limits,
        stop_deferred: false,
        without_node_labels: ctx.settings.without_node_labels,
    };
    let storage_classes = StorageClasses {
        for_new_pvcs: get_storage_class(ctx, &store, workload.pvcs.len(), &draining_nodes).await?,
        expandable: get_expandable_classes(ctx, &store, &workload.pvcs).await?,
    };
    let topology = NodeTopology {
        regions: sorted_by_name(ctx.regions.state()),
        nodes: ctx.node_facts_for(&store.spec.tolerations),
        draining_nodes,
    };
    let role_passwords = referenced_role_passwords(ctx, &store).await?;
    let reported_failover_term = store
        .uid()
        .and_then(|uid| stores.reported_failover_term(&uid));
    let blockers = Blockers {
        cluster_mismatch,
        namespace_terminating: namespace_object
            .as_ref()
            .is_none_or(|n| n.metadata.deletion_timestamp.is_some()),
        workflows: blocking_workflows(ctx, &store).await?,
    };
    let ownership = assess_ownership(&store, &workload.pods, &children, &secrets);
    let secrets = ObservedSecrets {
        shared: shared_facts,
        witness,
        roles: RoleSecrets::from_secrets(&store, &secrets, &role_passwords),
        ..inspect_secrets(name, &secrets, password.as_ref())
    };
    Ok(ObservedState {
        clusters: coordination::view(ctx, &store),
        coordination_error: coordination::connection_error(ctx, &store),
        store: Arc::new(store),
        workload,
        children,
        secrets,
        ownership,
        topology,
        residency,
        storage_classes,
        blockers,
        reported_failover_term,
    })
}

/// Reads the application password from the Secret that the spec references. Returns `None` if the
/// spec references none. The inner error explains why the password is unusable.
pub(super) async fn referenced_password(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Option<Result<String, PasswordError>>> {
    match &store.spec.database.password_secret_ref {
        Some(reference) => {
            let field = "spec.database.passwordSecretRef";
            read_password(ctx, store, reference, field).await.map(Some)
        }
        None => shared_password(ctx, store, shared_secret::APP_PASSWORD_KEY).await,
    }
}

/// Fetches the Secret named in `spec.sharedSecretRef`. Returns `None` if the field is unset or the
/// Secret does not exist.
pub(super) async fn get_shared_secret(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Option<Secret>> {
    let Some(reference) = &store.spec.shared_secret_ref else {
        return Ok(None);
    };
    let namespace = store.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
    call_api(
        "read the Secret named in spec.sharedSecretRef",
        secrets.get_opt(&reference.name),
    )
    .await
}

/// Returns the password for `key` from the Secret in `spec.sharedSecretRef`, which all Kubernetes
/// clusters of the store share. Returns `None` if that field is unset.
async fn shared_password(
    ctx: &Context,
    store: &PrivacyDataStore,
    key: &str,
) -> anyhow::Result<Option<Result<String, PasswordError>>> {
    let Some(reference) = &store.spec.shared_secret_ref else {
        return Ok(None);
    };
    let found = get_shared_secret(ctx, store).await?;
    // Never fall back to a generated password, which the other clusters would not have.
    Ok(Some(match found {
        Some(secret) => shared_secret::password(&secret, key),
        None => Err(PasswordError::SharedSecretMissing {
            secret: reference.name.clone(),
        }),
    }))
}

/// Like [`referenced_password`], for a declared role.
pub(super) async fn referenced_role_password(
    ctx: &Context,
    store: &PrivacyDataStore,
    role: &DeclaredRole,
) -> anyhow::Result<Option<Result<String, PasswordError>>> {
    match &role.password_secret_ref {
        Some(reference) => {
            let field = "the role's passwordSecretRef";
            read_password(ctx, store, reference, field).await.map(Some)
        }
        None => shared_password(ctx, store, &shared_secret::role_password_key(&role.name)).await,
    }
}

async fn referenced_role_passwords(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<BTreeMap<String, Result<String, PasswordError>>> {
    let mut passwords = BTreeMap::new();
    for role in &store.spec.roles {
        let password = referenced_role_password(ctx, store, role).await?;
        passwords.extend(password.map(|password| (role.name.clone(), password)));
    }
    Ok(passwords)
}

/// Reads a password from the Secret that the spec references in `field`. The outer error is a
/// failed API request, and the inner error explains why the password is unusable.
async fn read_password(
    ctx: &Context,
    store: &PrivacyDataStore,
    PasswordRef { name, key }: &PasswordRef,
    field: &'static str,
) -> anyhow::Result<Result<String, PasswordError>> {
    let namespace = store.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
    let secret = call_api("read the password Secret", secrets.get_opt(name)).await?;
    let result = match secret.map(|s| app_secret::read_password(&s, key)) {
        None => Err(PasswordError::SecretMissing {
            secret: name.clone(),
            field,
        }),
        Some(Ok(None)) => Err(PasswordError::KeyMissing {
            secret: name.clone(),
            field,
            key: key.clone(),
        }),
        Some(Ok(Some(password))) => Ok(password),
        Some(Err(error)) => Err(error),
    };
    Ok(result)
}

/// Returns the `RightsWorkflow`s whose ledger (database of privacy requests) is in a store that is
/// being deleted.
async fn blocking_workflows(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Vec<String>> {
    if store.metadata.deletion_timestamp.is_none() {
        return Ok(Vec::new());
    }
    let namespace = store.namespace().unwrap_or_default();
    // Untyped, because a workflow that cannot be parsed may have open requests too.
    let resource = ApiResource::erase::<RightsWorkflow>(&());
    let api: Api<DynamicObject> = Api::namespaced_with(ctx.client.clone(), &namespace, &resource);
    let found = call_api("list RightsWorkflows", api.list(&ListParams::default())).await?;
    let blocking = found.iter().filter(|w| blocks_deletion(w, store));
    let mut workflows: Vec<String> = blocking.map(ResourceExt::name_any).collect();
    if let Ok(view) = coordination::view(ctx, store) {
        let remote = domicile_coordination::workflow::remote_deletions(&view)?.into_iter();
        workflows.extend(remote.map(|(name, cluster)| format!("{name} (in cluster {cluster})")));
    }
    workflows.sort();
    Ok(workflows)
}

/// Fetches the PersistentVolumes bound to the store's PVCs.
async fn get_volumes(
    reader: Reader<'_>,
    pvcs: &[PersistentVolumeClaim],
) -> anyhow::Result<BTreeMap<String, VolumeInfo>> {
    let bound_volumes = pvcs.iter().filter_map(|pvc| {
        let volume = pvc.spec.as_ref()?.volume_name.clone()?;
        (!volume.is_empty()).then(|| (pvc.name_any(), volume))
    });
    let requests = bound_volumes.map(|(pvc, volume)| async move {
        let found = reader
            .get::<PersistentVolume>("get the PersistentVolume", &(), &volume)
            .await?;
        let missing = VolumeInfo {
            missing: true,
            ..VolumeInfo::default()
        };
        let mut info = found.as_ref().map_or(missing, VolumeInfo::from_volume);
        if info.affinity.is_none() && !info.missing {
            let class = found.and_then(|v| v.spec?.storage_class_name);
            info.stays_in_region = class_stays_in_region(reader, class.as_deref()).await?;
        }
        Ok((pvc, info))
    });
    futures::future::join_all(requests)
        .await
        .into_iter()
        .collect()
}

/// Returns whether a StorageClass is annotated as keeping its volumes in their region.
async fn class_stays_in_region(reader: Reader<'_>, class: Option<&str>) -> anyhow::Result<bool> {
    let Some(class) = class.filter(|c| !c.is_empty()) else {
        return Ok(false);
    };
    let class = reader
        .get::<StorageClass>("get the StorageClass", &(), class)
        .await?;
    Ok(class.is_some_and(|c| {
        let annotation = c.annotations().get(labels::STAYS_IN_REGION);
        annotation.is_some_and(|w| w == "true")
    }))
}

const DEFAULT_CLASS_ANNOTATION: &str = "storageclass.kubernetes.io/is-default-class";

/// Fetches the StorageClass for new PVCs. Skips the read if the store has all its PVCs, because the
/// class then no longer matters.
async fn get_storage_class(
    ctx: &Context,
    store: &PrivacyDataStore,
    pvc_count: usize,
    draining_nodes: &BTreeSet<String>,
) -> anyhow::Result<ObservedStorageClass> {
    let specified: i32 = store.spec.instances();
    let needs_temporary_standby = !draining_nodes.is_empty() && commits_need_all_instances(store);
    let desired = specified + i32::from(needs_temporary_standby);
    if pvc_count >= usize::try_from(desired).unwrap_or(0) {
        return Ok(ObservedStorageClass::NotNeeded);
    }
    let api: Api<StorageClass> = Api::all(ctx.client.clone());
    let name = store.spec.storage.storage_class_name.clone();
    let found = match &name {
        Some(name) => call_api("get the StorageClass", api.get_opt(name)).await?,
        None => {
            let classes = call_api("list StorageClasses", api.list(&ListParams::default())).await?;
            default_class(classes.items)
        }
    };
    Ok(found.map_or(ObservedStorageClass::Missing(name), |class| {
        ObservedStorageClass::Found(class_facts(&class))
    }))
}

/// Returns whether each StorageClass allows expansion, for the classes of PVCs that are smaller
/// than desired.
async fn get_expandable_classes(
    ctx: &Context,
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
) -> anyhow::Result<BTreeMap<String, bool>> {
    let api: Api<StorageClass> = Api::all(ctx.client.clone());
    let mut expandable = BTreeMap::new();
    for name in storage::classes_needing_expansion(pvcs, desired_size(store, pvcs)) {
        if let Some(class) = call_api("get the StorageClass", api.get_opt(name)).await? {
            let allows_expansion = class.allow_volume_expansion == Some(true);
            expandable.insert(name.to_owned(), allows_expansion);
        }
    }
    Ok(expandable)
}

/// Chooses among several default classes as the API server does: the newest, then the first by
/// name.
fn default_class(classes: Vec<StorageClass>) -> Option<StorageClass> {
    classes
        .into_iter()
        .filter(|c| {
            c.annotations()
                .get(DEFAULT_CLASS_ANNOTATION)
                .is_some_and(|v| v == "true")
        })
        .min_by_key(|c| {
            let created_at = c.metadata.creation_timestamp.as_ref().map(|t| t.0);
            (std::cmp::Reverse(created_at), c.name_any())
        })
}

/// Extracts the properties of a StorageClass that determine where its volumes are provisioned.
fn class_facts(class: &StorageClass) -> StorageClassFacts {
    let topologies = class.allowed_topologies.iter().flatten().map(|term| {
        let labels = term.match_label_expressions.iter().flatten();
        labels
            .map(|l| (l.key.clone(), l.values.iter().cloned().collect()))
            .collect()
    });
    StorageClassFacts {
        name: class.name_any(),
        // The API server defaults an unset mode to `Immediate`.
        immediate: class.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer"),
        statically_provisioned: class.provisioner == "kubernetes.io/no-provisioner",
        topologies: topologies.collect(),
    }
}

fn assess_ownership(
    store: &PrivacyDataStore,
    pods: &[Pod],
    children: &ChildObjects,
    secrets: &[Secret],
) -> Ownership {
    let children = children.iter().map(|((kind, _), object)| LabeledObject {
        resource: kind.resource(),
        meta: &object.metadata,
    });
    // The Secrets come first, because they are the only objects that cannot be recreated.
    let mut objects: Vec<_> = secrets.iter().map(LabeledObject::new).collect();
    objects.extend(pods.iter().map(LabeledObject::new).chain(children));
    let owner = OwnerIdentity {
        kind: &PrivacyDataStore::kind(&()),
        noun: "store",
        meta: &store.metadata,
    };
    Ownership::assess(owner, &objects, |kind, name| is_child(store, kind, name))
}

/// Extracts the facts about a store's certificates and connection Secrets, but no secret values.
/// `password` is the application password that the spec references, if any.
fn inspect_secrets(
    store: &str,
    secrets: &[Secret],
    password: Option<&Result<String, PasswordError>>,
) -> ObservedSecrets {
    let find = |name: &str| secrets.iter().find(|s| s.name_any() == name);
    let app = find(&names::app_secret(store));
    let has_app_password = |s: &&Secret| {
        app.is_some_and(|app| {
            app_secret::read_password(app, PASSWORD_KEY)
                == app_secret::read_password(s, PASSWORD_KEY)
        })
    };
    let variant_hash = |variant: ConnectionVariant| {
        let secret = find(&variant.secret_name(store)).filter(has_app_password)?;
        let hash = secret.annotations().get(HASH_ANNOTATION)?;
        Some((variant, hash.clone()))
    };
    let mut facts = ObservedSecrets {
        unusable_password: UnusablePassword::detect(password, app),
        variant_secret_hashes: ConnectionVariant::ALL
            .into_iter()
            .filter_map(variant_hash)
            .collect(),
        proxy: find(&proxy_secret::name_for_store(store))
            .map(proxy_secret::Fingerprint::from_secret),
        metadata: secrets
            .iter()
            .map(|secret| secret.metadata.clone())
            .collect(),
        ..ObservedSecrets::default()
    };
    for secret in secrets {
        let name = secret.name_any();
        facts
            .uids
            .insert(name.clone(), secret.uid().unwrap_or_default());
        if name == names::app_secret(store) {
            let hash = secret.annotations().get(HASH_ANNOTATION).cloned();
            let referenced = password.and_then(|p| p.as_deref().ok());
            // If a key was removed or the password was edited, an empty hash causes a rewrite with
            // the current password.
            facts.app_secret_hash = Some(
                hash.filter(|_| app_secret::is_consistent(secret, referenced))
                    .unwrap_or_default(),
            );
        } else if name == names::ca_secret(store) {
            facts.cas = certificates::parse_ca_set(secret);
        } else if let Some(instance) = secret.labels().get(labels::INSTANCE)
            && let Some(certificate) = certificates::parse_certificate(secret, "tls.crt", "tls.key")
        {
            facts.certificates.insert(instance.clone(), certificate);
        }
    }
    facts
}

/// Sorts Regions by name, so that decisions do not depend on the cache's iteration order.
fn sorted_by_name(mut regions: Vec<Arc<Region>>) -> Vec<Arc<Region>> {
    regions.sort_by_key(|r| r.name_any());
    regions
}
