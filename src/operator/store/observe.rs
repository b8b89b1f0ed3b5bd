//! Reads everything that planning needs to know about one store into a plain struct.
//!
//! Nodes, Regions and policies come from the watch caches. The store's own objects are listed from
//! the API server each time, because a stale view of them could lead to wrong deletions.
//!
//! This module only reads. Keys and passwords stay here and in `apply`: [`ObservedState`] records
//! only whether they exist and when they expire.

use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DynamicObject, ListParams};
use kube::{Api, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::app_secret::{self, PASSWORD, Unusable};
use super::build::needs_all;
use super::child_kinds::ChildKind;
use super::elsewhere::look_from_here;
use super::lost_volumes::VolumeReach;
use super::other_ways::Way;
use super::predecessor::inherited;
use super::role_secrets::RoleSecrets;
use super::room::wanted_size;
use super::shared_secret::{self, SharedFacts};
use super::storage;
use super::stores::Stores;
use super::validate::Problem;
use super::witness_secret;
use crate::common::certificates;
use crate::common::context::{Context, bounded};
use crate::common::settings::Forbearance;
use domicile_api::privacy_data_store::{DeclaredRole, RefusedImage};
use domicile_api::secrets::PasswordRef;
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels, names};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::volumes::Class;

/// The state of a store and its environment at the start of a reconciliation.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The store, read from the API server rather than the cache.
    pub store: Arc<PrivacyDataStore>,
    /// Why the store cannot run in this cluster, if `spec.clusters` does not match the operator's
    /// cluster name.
    pub not_here: Option<String>,
    /// Facts about the Secret that the store's clusters share, or why it is unusable. `None` if the
    /// spec references none.
    pub shared: Option<Result<SharedFacts, String>>,
    /// Whether the instances have the current credentials for the witness bucket, or why those are
    /// unavailable. `None` if the spec names no bucket.
    pub witness: Option<Result<bool, Problem>>,
    pub namespace_labels: BTreeMap<String, String>,
    /// Whether the namespace is being deleted, so that no objects can be created in it.
    pub namespace_ending: bool,
    /// The store's residency policy, if it exists.
    pub policy: Option<Arc<ResidencyPolicy>>,
    /// The policy that the namespace names as the upper bound for its stores, if it exists.
    pub ceiling: Option<Arc<ResidencyPolicy>>,
    /// The StorageClass for the PVCs that have yet to be created.
    pub storage_class: StorageClassSeen,
    /// Whether each StorageClass allows volume expansion. Covers only the classes of volumes that
    /// need to grow.
    pub growable: BTreeMap<String, bool>,
    /// All Regions, sorted by name.
    pub regions: Vec<Arc<Region>>,
    pub nodes: Vec<NodeFacts>,
    /// The names of the cordoned nodes.
    pub emptied: BTreeSet<String>,
    /// Whether a temporary standby was added to the spec so that a node can be drained. Set during
    /// planning.
    pub makes_spare: bool,
    pub pods: Vec<Pod>,
    /// The store's PVCs, including those retained from an earlier store of the same name.
    pub claims: Vec<PersistentVolumeClaim>,
    /// The volumes bound to `pvcs`, by PVC name.
    pub volumes: BTreeMap<String, VolumeReach>,
    /// The store's other child objects, by kind and name.
    pub children: BTreeMap<(ChildKind, String), DynamicObject>,
    /// The store's CAs, if it has an active one.
    pub authorities: Option<certificates::Authorities>,
    /// The instance certificates, by instance name.
    pub certificates: BTreeMap<String, certificates::CertificateFacts>,
    /// The hash annotation of the application Secret, if the Secret exists. Empty if the Secret
    /// must be rewritten.
    pub app_secret: Option<String>,
    /// The hash annotations of the pooler and external connection Secrets that exist and have the
    /// application's password.
    pub other_ways: BTreeMap<Way, String>,
    /// The problem with a user-supplied application password, if any.
    pub unusable_password: Option<Unusable>,
    /// The Secrets of the declared roles.
    pub roles: RoleSecrets,
    /// The UIDs of the store's Secrets, by name.
    pub secrets: BTreeMap<String, String>,
    /// The incompatible image from the spec, if `store` was changed to use the running image
    /// instead. Set by `image`.
    pub refused_image: Option<RefusedImage>,
    /// The objects of a deleted store of the same name that still await garbage collection.
    pub inherited: Vec<String>,
    /// The term of the last failover for which this operator has emitted an event.
    pub announced_failover: Option<i64>,
    /// The grace period and the rate limit for stopping instances that violate the residency
    /// policy.
    pub forbearance: Forbearance,
    /// Whether the store must not be stopped for a residency violation now, because other stores
    /// were stopped recently.
    pub held_back: bool,
    /// The workflows whose ledger blocks deletion of the store. Read only while the store is being
    /// deleted.
    pub keeps: Vec<String>,
}

/// The StorageClass that new PVCs would use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StorageClassSeen {
    /// Every instance already has a PVC.
    #[default]
    NotNeeded,
    /// The named class does not exist, or, for `None`, the cluster has no default class.
    Missing(Option<String>),
    Found(Class),
}

/// Reads the state of a store. Returns `None` if the store no longer exists, and fails if any read
/// fails or times out.
pub async fn observe(
    stores: &Stores,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<Observed>> {
    let ctx = &*stores.ctx;
    let api: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), namespace);
    let Some(mut store) = bounded("get the store", api.get_opt(name)).await? else {
        return Ok(None);
    };
    let not_here = look_from_here(&mut store.spec, &ctx.settings.cluster).err();
    let ours = ListParams::default().labels(&format!("{}={name}", labels::STORE));

    let namespaces: Api<Namespace> = Api::all(ctx.client.clone());
    let pods: Api<Pod> = Api::namespaced(ctx.client.clone(), namespace);
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(ctx.client.clone(), namespace);
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), namespace);
    let (namespace_object, pods, claims, secrets) = tokio::try_join!(
        bounded("get the namespace", namespaces.get_opt(namespace)),
        bounded("list pods", pods.list(&ours)),
        bounded("list PVCs", claims.list(&ours)),
        bounded("list Secrets", secrets.list(&ours)),
    )?;

    let password = named_password(ctx, &store).await?;
    let shared = match &store.spec.shared_secret_ref {
        Some(named) => {
            let found = shared(ctx, &store).await?;
            Some(shared_secret::facts(&named.name, found.as_ref()))
        }
        None => None,
    };

    let kinds = ChildKind::ALL.into_iter().map(|kind| {
        let api: Api<DynamicObject> =
            Api::namespaced_with(ctx.client.clone(), namespace, &kind.resource());
        let ours = &ours;
        async move {
            let all = bounded("list the objects that the store owns", api.list(ours)).await?;
            anyhow::Ok((kind, all.items))
        }
    });
    let lists = futures::future::try_join_all(kinds).await?;
    let children = lists
        .into_iter()
        .flat_map(|(kind, all)| all.into_iter().map(move |o| ((kind, o.name_any()), o)))
        .collect();

    let policy = |name: &str| {
        ctx.policies
            .state()
            .into_iter()
            .find(|p| p.name_any() == name)
    };
    let namespace_labels = namespace_object
        .as_ref()
        .map(|n| n.labels().clone())
        .unwrap_or_default();
    let emptied = ctx.cordoned();
    let mut observed = Observed {
        not_here,
        shared,
        witness: witness_secret::observe(ctx, &store, &secrets.items).await?,
        namespace_ending: namespace_object
            .as_ref()
            .is_none_or(|n| n.metadata.deletion_timestamp.is_some()),
        policy: policy(&store.spec.residency_policy_ref.name),
        ceiling: namespace_labels
            .get(labels::RESIDENCY)
            .and_then(|name| policy(name)),
        namespace_labels,
        storage_class: storage_class(ctx, &store, claims.items.len(), &emptied).await?,
        growable: growable(ctx, &store, &claims.items).await?,
        regions: sorted(ctx.regions.state()),
        nodes: ctx.node_facts_for(&store.spec.tolerations),
        emptied,
        makes_spare: false,
        volumes: volumes(ctx, &claims.items).await?,
        pods: pods.items,
        claims: claims.items,
        children,
        authorities: None,
        certificates: BTreeMap::new(),
        app_secret: None,
        other_ways: BTreeMap::new(),
        unusable_password: None,
        roles: RoleSecrets::of(&store, &secrets.items, &named_by_roles(ctx, &store).await?),
        secrets: BTreeMap::new(),
        refused_image: None,
        inherited: vec![],
        announced_failover: store.uid().and_then(|uid| stores.announced_failover(&uid)),
        forbearance: ctx.settings.forbearance,
        held_back: false,
        keeps: keeps(ctx, &store).await?,
        store: Arc::new(store),
    };
    observed.note_inherited(secrets.iter().map(|s| &s.metadata));
    let app = secrets
        .iter()
        .find(|s| s.name_any() == names::app_secret(name));
    observed.unusable_password = Unusable::of(password.as_ref(), app);
    let same = |s: &&Secret| {
        app.is_some_and(|app| {
            app_secret::password(app, PASSWORD) == app_secret::password(s, PASSWORD)
        })
    };
    let hash = |way: Way| {
        let mut all = secrets.iter();
        let secret = all
            .find(|s| s.name_any() == way.secret(name))
            .filter(same)?;
        let hash = secret.annotations().get(super::build::HASH)?;
        Some((way, hash.clone()))
    };
    observed.other_ways = Way::ALL.into_iter().filter_map(hash).collect();
    for secret in &secrets {
        observed.note_secret(name, secret, password.as_ref());
    }
    Ok(Some(observed))
}

/// Reads the application password from the Secret that the spec references. Returns `None` if the
/// spec references none. The inner error explains why the password is unusable.
pub(super) async fn named_password(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Option<Result<String, String>>> {
    match &store.spec.database.password_secret_ref {
        Some(reference) => {
            let field = "spec.database.passwordSecretRef";
            read_password(ctx, store, reference, field).await.map(Some)
        }
        None => shared_password(ctx, store, shared_secret::PASSWORD).await,
    }
}

/// Fetches the Secret named in `spec.sharedSecretRef`. Returns `None` if the field is unset or the
/// Secret does not exist.
pub(super) async fn shared(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<Option<Secret>> {
    let Some(named) = &store.spec.shared_secret_ref else {
        return Ok(None);
    };
    let namespace = store.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
    bounded(
        "read the Secret named in spec.sharedSecretRef",
        secrets.get_opt(&named.name),
    )
    .await
}

async fn shared_password(
    ctx: &Context,
    store: &PrivacyDataStore,
    key: &str,
) -> anyhow::Result<Option<Result<String, String>>> {
    let Some(named) = &store.spec.shared_secret_ref else {
        return Ok(None);
    };
    let found = shared(ctx, store).await?;
    // Never fall back to a generated password, which the other clusters would not have.
    Ok(Some(match found {
        Some(secret) => shared_secret::password(&secret, key),
        None => Err(format!("Secret {} does not exist", named.name)),
    }))
}

/// Like [`referenced_password`], for a declared role.
pub(super) async fn named_by_role(
    ctx: &Context,
    store: &PrivacyDataStore,
    role: &DeclaredRole,
) -> anyhow::Result<Option<Result<String, String>>> {
    match &role.password_secret_ref {
        Some(reference) => {
            let field = "the role's passwordSecretRef";
            read_password(ctx, store, reference, field).await.map(Some)
        }
        None => shared_password(ctx, store, &shared_secret::key_of(&role.name)).await,
    }
}

async fn named_by_roles(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<BTreeMap<String, Result<String, String>>> {
    let mut all = BTreeMap::new();
    for role in &store.spec.roles {
        let named = named_by_role(ctx, store, role).await?;
        all.extend(named.map(|named| (role.name.clone(), named)));
    }
    Ok(all)
}

async fn read_password(
    ctx: &Context,
    store: &PrivacyDataStore,
    PasswordRef { name, key }: &PasswordRef,
    field: &str,
) -> anyhow::Result<Result<String, String>> {
    let namespace = store.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), &namespace);
    let secret = bounded("read the password Secret", secrets.get_opt(name)).await?;
    let named = format!("named in {field}");
    let found = match secret.map(|s| app_secret::password(&s, key)) {
        None => Err(format!("Secret {name}, {named}, does not exist: create it")),
        Some(Ok(None)) => Err(format!(
            "Secret {name}, {named}, has no password under the key {key}: add it, or correct the key"
        )),
        Some(Ok(Some(password))) => Ok(password),
        Some(Err(words)) => Err(words),
    };
    Ok(found)
}

/// Returns the workflows whose ledger is in a store that is being deleted. Status entries for
/// workflows that no longer exist are ignored.
async fn keeps(ctx: &Context, store: &PrivacyDataStore) -> anyhow::Result<Vec<String>> {
    if store.metadata.deletion_timestamp.is_none() {
        return Ok(Vec::new());
    }
    let namespace = store.namespace().unwrap_or_default();
    let api: Api<RightsWorkflow> = Api::namespaced(ctx.client.clone(), &namespace);
    let said = store.status.iter().flat_map(|s| &s.rights);
    let mut all = Vec::new();
    for entry in said.filter(|r| r.ledger) {
        let found = bounded(
            "get the RightsWorkflow",
            api.get_metadata_opt(&entry.workflow),
        )
        .await?;
        let waits = |f: &String| f == labels::RIGHTS_FINALIZER;
        if found.is_some_and(|w| w.finalizers().iter().any(waits)) {
            all.push(entry.workflow.clone());
        }
    }
    all.sort();
    Ok(all)
}

/// Fetches the PersistentVolumes bound to the store's PVCs. Volumes are cluster-scoped, so they are
/// read by name and never listed.
async fn volumes(
    ctx: &Context,
    claims: &[PersistentVolumeClaim],
) -> anyhow::Result<BTreeMap<String, VolumeReach>> {
    let api: Api<PersistentVolume> = Api::all(ctx.client.clone());
    let named = claims.iter().filter_map(|claim| {
        let volume = claim.spec.as_ref()?.volume_name.clone()?;
        (!volume.is_empty()).then(|| (claim.name_any(), volume))
    });
    let all = named.map(|(claim, volume)| {
        let api = &api;
        async move {
            let found = bounded("get the PersistentVolume", api.get_opt(&volume)).await?;
            let none = VolumeReach {
                gone: true,
                ..VolumeReach::default()
            };
            let mut known = found.as_ref().map_or(none, VolumeReach::of);
            if known.affinity.is_none() && !known.gone {
                let class = found.and_then(|v| v.spec?.storage_class_name);
                known.vouched = vouched(ctx, class.as_deref()).await?;
            }
            Ok((claim, known))
        }
    });
    futures::future::join_all(all).await.into_iter().collect()
}

/// Returns whether a StorageClass is annotated as keeping its volumes in their region.
async fn vouched(ctx: &Context, class: Option<&str>) -> anyhow::Result<bool> {
    let Some(class) = class.filter(|c| !c.is_empty()) else {
        return Ok(false);
    };
    let api: Api<StorageClass> = Api::all(ctx.client.clone());
    let class = bounded("get the StorageClass", api.get_opt(class)).await?;
    Ok(class.is_some_and(|c| {
        let word = c.annotations().get(labels::STAYS_IN_REGION);
        word.is_some_and(|w| w == "true")
    }))
}

const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// Fetches the StorageClass for new PVCs. Skips the read if the store has all its PVCs, because the
/// class then no longer matters.
async fn storage_class(
    ctx: &Context,
    store: &PrivacyDataStore,
    claims: usize,
    emptied: &BTreeSet<String>,
) -> anyhow::Result<StorageClassSeen> {
    let asked: i32 = store.spec.instances();
    let spare = !emptied.is_empty() && needs_all(store);
    let wanted = asked + i32::from(spare);
    if claims >= usize::try_from(wanted).unwrap_or(0) {
        return Ok(StorageClassSeen::NotNeeded);
    }
    let api: Api<StorageClass> = Api::all(ctx.client.clone());
    let name = store.spec.storage.storage_class_name.clone();
    let found = match &name {
        Some(name) => bounded("get the StorageClass", api.get_opt(name)).await?,
        None => {
            let all = bounded("list StorageClasses", api.list(&ListParams::default())).await?;
            default_class(all.items)
        }
    };
    Ok(found.map_or(StorageClassSeen::Missing(name), |class| {
        StorageClassSeen::Found(class_facts(&class))
    }))
}

/// Returns whether each StorageClass allows expansion, for the classes of PVCs that are smaller
/// than desired.
async fn growable(
    ctx: &Context,
    store: &PrivacyDataStore,
    claims: &[PersistentVolumeClaim],
) -> anyhow::Result<BTreeMap<String, bool>> {
    let api: Api<StorageClass> = Api::all(ctx.client.clone());
    let mut all = BTreeMap::new();
    for name in storage::classes_to_grow(claims, wanted_size(store, claims)) {
        if let Some(class) = bounded("get the StorageClass", api.get_opt(name)).await? {
            let grows = class.allow_volume_expansion == Some(true);
            all.insert(name.to_owned(), grows);
        }
    }
    Ok(all)
}

/// Chooses among several default classes as the API server does: the newest, then the first by
/// name.
fn default_class(all: Vec<StorageClass>) -> Option<StorageClass> {
    all.into_iter()
        .filter(|c| {
            c.annotations()
                .get(DEFAULT_CLASS)
                .is_some_and(|v| v == "true")
        })
        .min_by_key(|c| {
            let made = c.metadata.creation_timestamp.as_ref().map(|t| t.0);
            (std::cmp::Reverse(made), c.name_any())
        })
}

/// Extracts the properties of a StorageClass that determine where its volumes are provisioned.
fn class_facts(class: &StorageClass) -> Class {
    let topologies = class.allowed_topologies.iter().flatten().map(|term| {
        let labels = term.match_label_expressions.iter().flatten();
        labels
            .map(|l| (l.key.clone(), l.values.iter().cloned().collect()))
            .collect()
    });
    Class {
        name: class.name_any(),
        // The API server defaults an unset mode to `Immediate`.
        immediate: class.volume_binding_mode.as_deref() != Some("WaitForFirstConsumer"),
        found: class.provisioner == "kubernetes.io/no-provisioner",
        topologies: topologies.collect(),
    }
}

impl Observed {
    /// Records the objects that belong to a deleted store of the same name.
    fn note_inherited<'a>(&mut self, secrets: impl Iterator<Item = &'a ObjectMeta>) {
        let named = |kind: &str, object: &ObjectMeta| {
            let name = object.name.as_deref().unwrap_or_default();
            inherited(object, &self.store).then(|| format!("{kind} {name}"))
        };
        let pods = self.pods.iter().filter_map(|p| named("pod", &p.metadata));
        let children = self.children.iter();
        let children =
            children.filter_map(|((kind, _), o)| named(&format!("{kind:?}"), &o.metadata));
        let secrets = secrets.filter_map(|s| named("Secret", s));
        self.inherited = pods.chain(children).chain(secrets).collect();
    }

    /// Records the facts about a Secret that planning needs, but no secret values.
    fn note_secret(
        &mut self,
        store: &str,
        secret: &Secret,
        password: Option<&Result<String, String>>,
    ) {
        let secret_name = secret.name_any();
        self.secrets
            .insert(secret_name.clone(), secret.uid().unwrap_or_default());
        if secret_name == names::app_secret(store) {
            let hash = secret.annotations().get(super::build::HASH).cloned();
            let named = password.and_then(|p| p.as_deref().ok());
            // If a key was removed or the password was edited, an empty hash causes a rewrite with
            // the current password.
            self.app_secret = Some(
                hash.filter(|_| app_secret::coherent(secret, named))
                    .unwrap_or_default(),
            );
        } else if secret_name == names::ca_secret(store) {
            self.authorities = certificates::authorities(secret);
        } else if let Some(instance) = secret.labels().get(labels::INSTANCE)
            && let Some(facts) = certificates::facts(secret, "tls.crt", "tls.key")
        {
            self.certificates.insert(instance.clone(), facts);
        }
    }
}

/// Sorts Regions by name, so that decisions do not depend on the cache's iteration order.
fn sorted(mut regions: Vec<Arc<Region>>) -> Vec<Arc<Region>> {
    regions.sort_by_key(|r| r.name_any());
    regions
}
