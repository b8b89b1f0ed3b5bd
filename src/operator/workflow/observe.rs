//! Reads the observed state of one workflow into a plain struct.
//!
//! Nodes, Regions and policies come from reflector caches, and the ledger state comes from
//! `backlog`. The workflow's own objects are listed from the API server on every reconciliation.
//!
//! This module never writes. Of Secrets that Domicile does not own it retains only the key names:
//! target credentials go directly from their Secret to the worker pods.

use k8s_openapi::api::core::v1::{Namespace, Pod, Secret};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::{DynamicObject, GetParams, ListParams, Request};
use kube::{Api, Resource, ResourceExt};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::child_kinds::ChildKind;
use super::keys;
use super::scaling::known_workflows::ExplainedStanding;
use super::step::Asker;
use super::tally::TallyReading;
use super::targets::{SecretKeys, named_secrets};
use super::workflows::Workflows;
use crate::common::certificates::{self, Authorities, CertificateFacts};
use crate::common::context::{Context, bounded};
use crate::common::owned_objects::{is_forbidden, is_not_found};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels, names};
use domicile_rules::residency::NodeFacts;

/// The state that a reconciliation plans from.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The workflow, read from the API server and not from the cache.
    pub workflow: Arc<RightsWorkflow>,
    pub namespace_labels: BTreeMap<String, String>,
    /// Whether the namespace is being deleted, in which case no objects can be created in it.
    pub namespace_ending: bool,
    /// The referenced residency policy, if it exists.
    pub policy: Option<Arc<ResidencyPolicy>>,
    /// The policy that limits all policies in the namespace, if the namespace names one that
    /// exists.
    pub ceiling: Option<Arc<ResidencyPolicy>>,
    /// All Regions, sorted by name.
    pub regions: Vec<Arc<Region>>,
    /// All nodes.
    pub nodes: Vec<NodeFacts>,
    /// The stores in the namespace, by name.
    pub stores: BTreeMap<String, Arc<PrivacyDataStore>>,
    /// The CAs of the referenced stores, by store name.
    pub authorities: BTreeMap<String, Signers>,
    pub pods: Vec<Pod>,
    /// The workflow's other objects, by kind and name.
    pub children: BTreeMap<(ChildKind, String), DynamicObject>,
    /// The encryption keys, if their Secret exists.
    pub keys: Option<keys::KeysSeen>,
    /// Whether the keys Secret exists without the workflow's labels, for example after a manual
    /// restore.
    pub keys_unlabelled: bool,
    /// Certificates, by the name of their Secret.
    pub certificates: BTreeMap<String, CertificateFacts>,
    /// The UIDs of the workflow's Secrets, by name.
    pub secrets: BTreeMap<String, String>,
    /// The ClusterRoleBinding that lets the gateway review tokens.
    pub binding: Option<Binding>,
    /// The equivalent ClusterRoleBinding of the desk.
    pub desk_binding: Option<Binding>,
    /// The desk's cookie keys, if their Secret exists.
    pub cookie_keys: Option<keys::KeysSeen>,
    /// The key names of each referenced Secret. Secrets that the operator may not read are omitted.
    pub named_secrets: BTreeMap<String, SecretKeys>,
    /// The last known state of the ledger.
    pub reading: TallyReading,
    /// The latest scaling decision for the workers.
    pub workers: Option<ExplainedStanding>,
}

/// The public information about a store's CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signers {
    pub known: Authorities,
    /// All CA certificates, in PEM format.
    pub bundle: String,
}

/// The observed state of a ClusterRoleBinding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    pub uid: String,
    /// Whether it binds exactly the expected ServiceAccount to the expected ClusterRole.
    pub right: bool,
    /// Whether it carries this workflow's labels.
    pub ours: bool,
}

/// Returns the names of the stores that hold the workflow's ledger and targets.
#[must_use]
pub fn named_stores(workflow: &RightsWorkflow) -> BTreeSet<&str> {
    let targets = workflow.spec.targets.iter();
    let of_targets = targets
        .filter_map(|t| t.postgresql.as_ref()?.store_ref.as_ref())
        .map(|r| r.name.as_str());
    of_targets
        .chain(std::iter::once(workflow.spec.ledger_ref.name.as_str()))
        .collect()
}

/// Reads the observed state, or returns `None` if the workflow no longer exists.
pub async fn observe(
    workflows: &Workflows,
    namespace: &str,
    name: &str,
) -> anyhow::Result<Option<Observed>> {
    let ctx = &*workflows.ctx;
    let client = || ctx.client.clone();
    let api: Api<RightsWorkflow> = Api::namespaced(client(), namespace);
    let Some(workflow) = bounded("get the workflow", api.get_opt(name)).await? else {
        return Ok(None);
    };
    let ours = ListParams::default().labels(&format!("{}={name}", labels::WORKFLOW));
    let all = ListParams::default();
    let namespaces: Api<Namespace> = Api::all(client());
    let stores: Api<PrivacyDataStore> = Api::namespaced(client(), namespace);
    let pods: Api<Pod> = Api::namespaced(client(), namespace);
    let secrets: Api<Secret> = Api::namespaced(client(), namespace);
    let bindings: Api<ClusterRoleBinding> = Api::all(client());
    let binding = |asker: Asker| {
        let (bindings, name) = (bindings.clone(), asker.binding(namespace, name));
        async move { bounded("get a ClusterRoleBinding", bindings.get_opt(&name)).await }
    };
    let (namespace_object, stores, pods, own_secrets, of_gateway, of_desk) = tokio::try_join!(
        bounded("get the namespace", namespaces.get_opt(namespace)),
        bounded("list stores", stores.list(&all)),
        bounded("list pods", pods.list(&ours)),
        bounded("list Secrets", secrets.list(&ours)),
        binding(Asker::Gateway),
        binding(Asker::Desk),
    )?;
    let kinds = ChildKind::ALL.into_iter().map(|kind| {
        let api: Api<DynamicObject> = Api::namespaced_with(client(), namespace, &kind.resource());
        let ours = &ours;
        async move {
            let all = bounded("list the workflow's child resources", api.list(ours)).await?;
            anyhow::Ok((kind, all.items))
        }
    });
    let lists = futures::future::try_join_all(kinds).await?;
    let children = lists
        .into_iter()
        .flat_map(|(kind, all)| all.into_iter().map(move |o| ((kind, o.name_any()), o)))
        .collect();
    let named = named_secrets(&workflow).into_iter().map(|name| async move {
        let keys = keys_of(ctx, namespace, name).await?;
        anyhow::Ok(keys.map(|keys| (name.to_owned(), keys)))
    });
    let named_secrets = futures::future::try_join_all(named).await?;
    let mut authorities = BTreeMap::new();
    for store in named_stores(&workflow) {
        let secret = names::ca_secret(store);
        let secret = bounded("get a store's CA Secret", secrets.get_opt(&secret)).await?;
        if let Some(secret) = secret.filter(|s| is_of(s.labels(), labels::STORE, store))
            && let Some(known) = certificates::authorities(&secret)
        {
            let bundle = certificates::bundle(&secret);
            authorities.insert(store.to_owned(), Signers { known, bundle });
        }
    }
    let policy = |name: &str| {
        let all = ctx.policies.state();
        all.into_iter().find(|p| p.name_any() == name)
    };
    let namespace_labels = namespace_object
        .as_ref()
        .map(|n| n.labels().clone())
        .unwrap_or_default();
    let mut regions = ctx.regions.state();
    // The cache's iteration order is random, and the plan must not depend on it.
    regions.sort_by_key(|r| r.name_any());
    let mut observed = Observed {
        namespace_ending: namespace_object
            .as_ref()
            .is_none_or(|n| n.metadata.deletion_timestamp.is_some()),
        policy: policy(&workflow.spec.residency_policy_ref.name),
        ceiling: namespace_labels
            .get(labels::RESIDENCY)
            .and_then(|name| policy(name)),
        namespace_labels,
        regions,
        nodes: ctx.node_facts(),
        stores: stores
            .into_iter()
            .map(|s| (s.name_any(), Arc::new(s)))
            .collect(),
        authorities,
        pods: pods.items,
        children,
        keys: None,
        keys_unlabelled: false,
        certificates: BTreeMap::new(),
        secrets: BTreeMap::new(),
        binding: of_gateway.map(|b| binding_seen(&b, Asker::Gateway, namespace, name)),
        desk_binding: of_desk.map(|b| binding_seen(&b, Asker::Desk, namespace, name)),
        cookie_keys: None,
        named_secrets: named_secrets.into_iter().flatten().collect(),
        reading: workflows.backlogs.reading(workflow.uid().as_deref()),
        workers: workflows.standings.of(workflow.uid().as_deref()),
        workflow: Arc::new(workflow),
    };
    for secret in own_secrets {
        observed.note_secret(&secret);
    }
    if observed.keys.is_none() {
        let keys = names::rights::keys(name);
        let found = bounded(
            "get the Secret with the workflow's encryption keys",
            secrets.get_metadata_opt(&keys),
        )
        .await?;
        observed.keys_unlabelled =
            found.is_some_and(|s| !is_of(s.labels(), labels::WORKFLOW, name));
    }
    let workflow = &observed.workflow;
    let decides = workflow.metadata.deletion_timestamp.is_some()
        || workflow
            .annotations()
            .contains_key(labels::ACCEPT_LOST_KEYS);
    if decides && observed.filers() == 0 && !observed.namespace_ending {
        // Deletion and key replacement must account for every submitted request, so the ledger has
        // to be read after the last gateway or desk pod has terminated.
        let workflow = observed.workflow.clone();
        let store = observed.stores.get(&workflow.spec.ledger_ref.name);
        super::backlog::read_backlog(workflows, &workflow, store.map(AsRef::as_ref)).await;
        observed.reading = workflows.backlogs.last_attempt(workflow.uid().as_deref());
    }
    Ok(Some(observed))
}

/// Returns the key names of a user's Secret, skipping the values during deserialization. Returns
/// `None` if the operator is not permitted to read the Secret.
async fn keys_of(ctx: &Context, namespace: &str, name: &str) -> anyhow::Result<Option<SecretKeys>> {
    #[derive(Deserialize)]
    struct Keys {
        #[serde(default)]
        data: Option<BTreeMap<String, IgnoredAny>>,
    }
    let path = Secret::url_path(&(), Some(namespace));
    let request = Request::new(path).get(name, &GetParams::default())?;
    let found = bounded(
        "get a Secret that the workflow references",
        ctx.client.request::<Keys>(request),
    );
    match found.await {
        Ok(found) => Ok(Some(Some(
            found.data.unwrap_or_default().into_keys().collect(),
        ))),
        Err(error) if is_not_found(&error) => Ok(Some(None)),
        Err(error) if is_forbidden(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_of(found: &BTreeMap<String, String>, label: &str, value: &str) -> bool {
    found.get(label).is_some_and(|v| v == value)
        && found
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE)
}

fn binding_seen(
    binding: &ClusterRoleBinding,
    asker: Asker,
    namespace: &str,
    workflow: &str,
) -> Binding {
    let account = asker.account(workflow);
    let right = binding.role_ref.kind == "ClusterRole"
        && binding.role_ref.name == names::rights::GATEWAY_CLUSTER_ROLE
        && matches!(
            binding.subjects.as_deref(),
            Some([only]) if only.kind == "ServiceAccount"
                && only.name == account
                && only.namespace.as_deref() == Some(namespace)
        );
    let found = binding.labels();
    Binding {
        uid: binding.uid().unwrap_or_default(),
        right,
        ours: found
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE)
            && found.get(labels::WORKFLOW).is_some_and(|v| v == workflow),
    }
}

impl Observed {
    /// Returns the number of pods that can accept new requests (gateways and desks), ready or not.
    #[must_use]
    pub fn filers(&self) -> usize {
        let all = self.pods.iter().filter(|p| {
            let component = p.labels().get(labels::COMPONENT);
            component.is_some_and(|c| [super::build::GATEWAY, super::build::DESK].contains(&&**c))
        });
        all.count()
    }

    /// Records the non-secret information about a Secret that planning needs.
    fn note_secret(&mut self, secret: &Secret) {
        let name = secret.name_any();
        self.secrets
            .insert(name.clone(), secret.uid().unwrap_or_default());
        if name == names::rights::keys(&self.workflow.name_any()) {
            self.keys = Some(keys::KeysSeen::of(secret));
        } else if name == names::rights::desk_cookie_keys(&self.workflow.name_any()) {
            self.cookie_keys = Some(keys::KeysSeen::of(secret));
        } else if let Some(facts) = certificates::facts(secret, "tls.crt", "tls.key") {
            self.certificates.insert(name, facts);
        }
    }
}
