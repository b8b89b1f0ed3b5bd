//! Reads everything that the operator needs to reconcile one workflow into a plain struct: its pods
//! and other objects, the stores in its namespace, and the state of its ledger.
//!
//! Nodes, Regions and policies come from reflector caches, and the ledger state comes from
//! `backlog`. The caller's `Reader` is the source of the workflow's own objects.
//!
//! This module never writes. From a user's Secret it keeps only the key names, and the addresses in URLs.
//! The credentials of targets go directly from their Secret to the worker pods.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::{DynamicObject, ListParams};
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Resource, ResourceExt};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::child_kinds::ChildKind;
use super::child_names::is_child;
use super::claims::Claims;
use super::claims::locations::{Locations, Locator};
use super::claims::registry::Neighbors;
use super::clusters::ObservedClusters;
use super::controller_state::WorkflowControllerState;
use super::effective_rules::{self, FileContents, RulesFiles};
use super::keys;
use super::ledger_identity::{LedgerRecord, gives_up_data};
use super::ledger_summary::LedgerState;
use super::locality::Locality;
use super::referenced_secrets::{SecretFacts, SecretKeys, UrlDatabase, referenced_secrets};
use super::scaling::state::ScalingReport;
use super::step::Frontend;
use crate::common::certificates::{self, CaSet, CertificateInfo};
use crate::common::context::{Context, call_api};
use crate::common::metadata::{DESK, GATEWAY};
use crate::common::node_list::NodeList;
use crate::common::object_cache::Owner;
use crate::common::owned_objects::{is_forbidden, is_not_found};
use crate::common::ownership::{LabeledObject, OwnerIdentity, Ownership};
use crate::common::proxy_secret;
use crate::common::reader::Reader;
use crate::common::references::{ReferenceCaches, referenced_stores};
use crate::common::work_queue::ObjectKey;
use crate::coordination::CoordinationError;
use crate::coordination::local_cluster::select_local_cluster;
use crate::store::pod::is_pod_finished;
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels, names};
use domicile_coordination::ClusterView;
use domicile_coordination::store_declaration::whole_store;
use domicile_requests::model::CASCADE_BETWEEN_WORKFLOWS;
use domicile_requests::workflow_file;

/// The key of the configuration file in the workflow's ConfigMap.
pub const CONFIG_KEY: &str = "workflow.json";

/// The state that a reconciliation plans from.
#[derive(Clone, Debug)]
pub struct ObservedState {
    /// The workflow, with the rules of its `rules_files` inline.
    pub workflow: Arc<RightsWorkflow>,
    pub rules_files: RulesFiles,
    pub namespace_labels: BTreeMap<String, String>,
    /// Whether the namespace is being deleted, in which case no objects can be created in it.
    pub namespace_terminating: bool,
    /// The referenced residency policy, if it exists.
    pub policy: Option<Arc<ResidencyPolicy>>,
    /// The policy that limits all policies in the namespace, if the namespace names one that
    /// exists.
    pub namespace_policy: Option<Arc<ResidencyPolicy>>,
    /// The existing policies of the namespace's stores, by name.
    pub store_policies: BTreeMap<String, Arc<ResidencyPolicy>>,
    /// All Regions, sorted by name.
    pub regions: Vec<Arc<Region>>,
    /// All nodes. They count as usable if workers can be scheduled on them.
    pub nodes: NodeList,
    /// The stores in the namespace, by name.
    pub stores: BTreeMap<String, Arc<PrivacyDataStore>>,
    pub clusters: ObservedClusters,
    /// The CAs of the referenced stores, by store name.
    pub store_cas: BTreeMap<String, StoreCa>,
    pub pods: Vec<Pod>,
    /// The workflow's other objects, by kind and name.
    pub children: BTreeMap<(ChildKind, String), DynamicObject>,
    pub ownership: Ownership,
    /// The encryption keys, if their Secret exists.
    pub keys: Option<keys::KeyInventory>,
    /// Whether the keys Secret exists without the workflow's labels, for example after a manual
    /// restore.
    pub keys_unlabeled: bool,
    /// The ledgers of the namespace's other workflows, of the `neighbors`, and of all deleted workflows.
    pub other_ledgers: BTreeMap<ObjectKey, LedgerRecord>,
    /// Certificates, by the name of their Secret.
    pub certificates: BTreeMap<String, CertificateInfo>,
    /// The UIDs of the workflow's Secrets, by name.
    pub secrets: BTreeMap<String, String>,
    /// The ClusterRoleBinding that lets the gateway (the requests API) review tokens.
    pub gateway_binding: Option<ObservedBinding>,
    /// The equivalent ClusterRoleBinding of the desk (the web console).
    pub desk_binding: Option<ObservedBinding>,
    /// The desk's cookie keys, if their Secret exists.
    pub cookie_keys: Option<keys::KeyInventory>,
    /// The content of the Secret with the HTTP proxy's credentials, if it exists.
    pub proxy_secret: Option<proxy_secret::Fingerprint>,
    /// The key names of each referenced Secret. Secrets that the operator may not read are omitted.
    pub referenced_secrets: BTreeMap<String, SecretKeys>,
    /// The databases that the targets' PostgreSQL URLs name.
    pub url_databases: Vec<UrlDatabase>,
    /// The locations in the targets' URLs, as they are spelled there.
    pub url_locations: Locations,
    pub neighbors: Neighbors,
    /// The last known state of the ledger.
    pub ledger: LedgerState,
    /// The latest scaling decision for the workers.
    pub scaling: Option<ScalingReport>,
}

/// The public information about a store's CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreCa {
    pub info: CaSet,
    /// All CA certificates, in PEM format.
    pub bundle: String,
}

/// The observed state of a ClusterRoleBinding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedBinding {
    pub uid: String,
    /// Whether it binds exactly the expected ServiceAccount to the expected ClusterRole.
    pub up_to_date: bool,
    /// Whether it carries this workflow's labels.
    pub owned: bool,
}

/// Returns whether the plan depends on every submitted request, as deletion and key replacement do.
#[must_use]
pub fn needs_fresh_ledger(workflow: &RightsWorkflow) -> bool {
    workflow.metadata.deletion_timestamp.is_some()
        || workflow
            .annotations()
            .contains_key(labels::ACCEPT_LOST_KEYS)
}

async fn list_stores(
    reader: Reader<'_>,
    references: &ReferenceCaches,
    namespace: &str,
) -> anyhow::Result<Vec<Arc<PrivacyDataStore>>> {
    if !reader.is_live() {
        return Ok(references
            .stores
            .state_filter(|store| store.metadata.namespace.as_deref() == Some(namespace)));
    }
    let api: Api<PrivacyDataStore> = Api::namespaced(reader.ctx.client.clone(), namespace);
    let stores = call_api("list stores", api.list(&ListParams::default())).await?;
    let localize = |mut store: PrivacyDataStore| {
        // The store's view reports a mismatch.
        let _ = select_local_cluster(&mut store.spec, &reader.ctx.settings.cluster);
        Arc::new(store)
    };
    Ok(stores.into_iter().map(localize).collect())
}

/// Reads the observed state of a workflow.
pub async fn observe(
    controller_state: &WorkflowControllerState,
    references: &ReferenceCaches,
    workflow: Arc<RightsWorkflow>,
    reader: Reader<'_>,
) -> anyhow::Result<ObservedState> {
    let ctx = &*controller_state.ctx;
    let (namespace, name) = (
        &workflow.namespace().unwrap_or_default(),
        &workflow.name_any(),
    );
    let owner = Owner {
        label: labels::WORKFLOW,
        namespace,
        name,
    };
    let secrets: Api<Secret> = Api::namespaced(ctx.client.clone(), namespace);
    let bindings = &Api::<ClusterRoleBinding>::all(ctx.client.clone());
    let get_binding = |component: Frontend| async move {
        let name = component.binding_name(namespace, name);
        reader
            .get_owned("get a ClusterRoleBinding", bindings, owner, &name)
            .await
    };
    let (namespace_object, stores, pods, own_secrets, gateway_binding, desk_binding) = tokio::try_join!(
        reader.get_namespace(&references.namespaces, namespace),
        list_stores(reader, references, namespace),
        reader.list::<Pod>("list pods", owner),
        reader.list::<Secret>("list Secrets", owner),
        get_binding(Frontend::Gateway),
        get_binding(Frontend::Desk),
    )?;
    let action = "list the workflow's child resources";
    let kinds = Vec::from(ChildKind::ALL.map(|kind| (kind, kind.resource())));
    let children = reader.list_kinds(action, kinds, owner).await?;
    // This precedes the ledger read below, which then includes every request of a cluster that has
    // withdrawn.
    let clusters = ObservedClusters::read(ctx, &workflow, &stores);
    let ledger = stores
        .iter()
        .find(|s| s.name_any() == workflow.spec.ledger_ref.name);
    let local = Locality::new(&workflow, ledger.map(AsRef::as_ref)).local_part();
    let secret_reads = referenced_secrets(&local)
        .into_iter()
        .map(|name| read_referenced_secret(&secrets, name));
    let responses = futures::future::try_join_all(secret_reads).await?;
    let mut facts = SecretFacts::default();
    for (name, data) in responses.into_iter().flatten() {
        facts.record(&local, &name, data);
    }
    let mut store_cas = BTreeMap::new();
    for store in referenced_stores(&local) {
        let secret = names::ca_secret(store);
        let owner = Owner {
            label: labels::STORE,
            namespace,
            name: store,
        };
        let secret = reader
            .get_owned("get a store's CA Secret", &secrets, owner, &secret)
            .await?;
        if let Some(secret) = secret.filter(|s| has_owner_labels(s.labels(), labels::STORE, store))
            && let Some(info) = certificates::parse_ca_set(&secret)
        {
            let bundle = certificates::ca_bundle(&secret);
            store_cas.insert(store.to_owned(), StoreCa { info, bundle });
        }
    }
    let namespace_labels = namespace_object
        .as_ref()
        .map(|n| n.labels().clone())
        .unwrap_or_default();
    let mut regions = ctx.regions.state();
    // The cache's iteration order is random, and the plan must not depend on it.
    regions.sort_by_key(|r| r.name_any());
    let mut observed = ObservedState {
        namespace_terminating: namespace_object
            .as_ref()
            .is_none_or(|n| n.metadata.deletion_timestamp.is_some()),
        policy: ctx.policy(&workflow.spec.residency_policy_ref.name),
        namespace_policy: namespace_labels
            .get(labels::RESIDENCY)
            .and_then(|name| ctx.policy(name)),
        namespace_labels,
        store_policies: stores
            .iter()
            .map(|store| &store.spec.residency_policy_ref.name)
            .filter_map(|name| Some((name.clone(), ctx.policy(name)?)))
            .collect(),
        regions,
        nodes: ctx.node_facts_for(&workflow.spec.workers.tolerations),
        stores: stores.into_iter().map(|s| (s.name_any(), s)).collect(),
        clusters,
        store_cas,
        pods,
        ownership: assess_ownership(&workflow, &children, &own_secrets),
        children,
        gateway_binding: gateway_binding
            .map(|b| observe_binding(&b, Frontend::Gateway, namespace, name)),
        desk_binding: desk_binding.map(|b| observe_binding(&b, Frontend::Desk, namespace, name)),
        referenced_secrets: facts.keys,
        url_databases: facts.url_databases,
        url_locations: facts.url_locations,
        ledger: controller_state
            .backlogs
            .ledger_state(workflow.uid().as_deref()),
        scaling: controller_state.scaling.get(workflow.uid().as_deref()),
        ..ObservedState::new(workflow)
    };
    let contents = Box::pin(read_rules_files(&ctx.client, &observed.workflow)).await?;
    observed.load_rules_files(&contents);
    for secret in own_secrets {
        observed.record_secret(&secret);
    }
    observed.neighbors = controller_state
        .claims
        .update(&observed.workflow, observed.claims());
    observed.other_ledgers = find_other_ledgers(ctx, references, owner, &observed.neighbors);
    if observed.keys.is_none() {
        let keys = names::rights::keys(name);
        let found = call_api(
            "get the Secret with the workflow's encryption keys",
            secrets.get_metadata_opt(&keys),
        )
        .await?;
        observed.keys_unlabeled =
            found.is_some_and(|s| !has_owner_labels(s.labels(), labels::WORKFLOW, name));
    }
    // Deletion and key replacement must account for every submitted request, so the ledger has
    // to be read after the last gateway or desk pod has terminated. An outdated count must not
    // stop those pods either.
    let counts_requests = needs_fresh_ledger(&observed.workflow)
        && (observed.frontend_pod_count() == 0 || matches!(observed.ledger, LedgerState::Known(_)));
    if (counts_requests || gives_up_data(&observed)) && !observed.namespace_terminating {
        let workflow = observed.workflow.clone();
        let store = observed.stores.get(&workflow.spec.ledger_ref.name);
        super::backlog::read_backlog(controller_state, &workflow, store.map(AsRef::as_ref), &[])
            .await;
        observed.ledger = controller_state
            .backlogs
            .strict_ledger_state(workflow.uid().as_deref());
    }
    Ok(observed)
}

/// Returns the content of the file that each `rulesFrom` names.
pub async fn read_rules_files(
    client: &kube::Client,
    workflow: &RightsWorkflow,
) -> anyhow::Result<FileContents> {
    let api: Api<ConfigMap> =
        Api::namespaced(client.clone(), &workflow.namespace().unwrap_or_default());
    let mut contents = FileContents::new();
    for target in &workflow.spec.targets {
        let Some(file) = target
            .rules_source()
            .map(|source| &source.config_map_key_ref)
        else {
            continue;
        };
        let found = call_api(
            "get the ConfigMap with a rules file",
            api.get_opt(&file.name),
        )
        .await?
        .unwrap_or_default();
        let text = found.data.and_then(|mut data| data.remove(&file.key));
        // kubectl stores a file in another encoding than UTF-8 as binary data.
        let content = text
            .map(String::into_bytes)
            .or_else(|| Some(found.binary_data?.remove(&file.key)?.0));
        contents.extend(content.map(|content| (target.name.clone(), content)));
    }
    Ok(contents)
}

/// Registers what each workflow already erases, before the first reconciliation compares any of them.
pub(super) fn register_deployed_claims(
    controller_state: &WorkflowControllerState,
    references: &ReferenceCaches,
) {
    for workflow in references.workflows.state() {
        let (namespace, name) = (
            workflow.namespace().unwrap_or_default(),
            workflow.name_any(),
        );
        let owner = Owner {
            label: labels::WORKFLOW,
            namespace: &namespace,
            name: &name,
        };
        let cache = &controller_state.ctx.caches.objects;
        let config_maps: Vec<ConfigMap> = cache.list("ConfigMap", owner).unwrap_or_default();
        let running = config_maps.iter().find_map(|config_map| {
            workflow_file::Workflow::from_json(config_map.data.as_ref()?.get(CONFIG_KEY)?).ok()
        });
        let claims = Claims::new(&workflow, &Locations::new(), running.as_ref());
        controller_state.claims.update(&workflow, claims);
    }
}

/// Reads [`ObservedState::other_ledgers`] from the keys Secrets, which outlive their workflows.
fn find_other_ledgers(
    ctx: &Context,
    references: &ReferenceCaches,
    owner: Owner<'_>,
    neighbors: &Neighbors,
) -> BTreeMap<ObjectKey, LedgerRecord> {
    let cache = &ctx.caches.objects;
    let is_deleted = |(namespace, name): &ObjectKey| {
        let workflow = references
            .workflows
            .get(&ObjectRef::new(name).within(namespace));
        workflow.is_none_or(|workflow| workflow.metadata.deletion_timestamp.is_some())
    };
    let owners = cache.owners("Secret", labels::WORKFLOW).into_iter();
    owners
        .filter(|key| match key.0 == owner.namespace {
            true => key.1 != owner.name,
            false => neighbors.contains_key(key) || is_deleted(key),
        })
        .filter_map(|(namespace, name)| {
            let other = Owner {
                namespace: &namespace,
                name: &name,
                ..owner
            };
            let secrets: Vec<Secret> = cache.list("Secret", other)?;
            let secret = secrets
                .iter()
                .find(|s| s.name_any() == names::rights::keys(&name))?;
            let record = keys::KeyInventory::from_secret(secret).ledger?;
            Some(((namespace, name), record))
        })
        .collect()
}

fn assess_ownership(
    workflow: &RightsWorkflow,
    children: &BTreeMap<(ChildKind, String), DynamicObject>,
    secrets: &[Secret],
) -> Ownership {
    // A shadow workflow is temporary, and its deletion is never blocked.
    if workflow.is_shadow() {
        return Ownership::default();
    }
    let children = children.iter().map(|((kind, _), object)| LabeledObject {
        resource: kind.resource(),
        meta: &object.metadata,
    });
    let objects: Vec<_> = secrets
        .iter()
        .map(LabeledObject::new)
        .chain(children)
        .collect();
    let owner = OwnerIdentity {
        kind: &RightsWorkflow::kind(&()),
        noun: "workflow",
        meta: &workflow.metadata,
    };
    Ownership::assess(owner, &objects, |kind, name| is_child(workflow, kind, name))
}

/// Returns the name of a user's Secret, and its data if it exists. Returns `None` if the operator may not
/// read it.
async fn read_referenced_secret(
    secrets: &Api<Secret>,
    name: &str,
) -> anyhow::Result<Option<(String, Option<BTreeMap<String, ByteString>>)>> {
    let response = call_api(
        "get a Secret that the workflow references",
        secrets.get(name),
    );
    let data = match Box::pin(response).await {
        Ok(secret) => Some(secret.data.unwrap_or_default()),
        Err(error) if is_not_found(&error) => None,
        Err(error) if is_forbidden(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(Some((name.to_owned(), data)))
}

pub(super) fn has_owner_labels(
    object_labels: &BTreeMap<String, String>,
    label: &str,
    value: &str,
) -> bool {
    object_labels.get(label).is_some_and(|v| v == value)
        && object_labels
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE)
}

fn observe_binding(
    binding: &ClusterRoleBinding,
    component: Frontend,
    namespace: &str,
    workflow: &str,
) -> ObservedBinding {
    let account = component.service_account_name(workflow);
    let up_to_date = binding.role_ref.kind == "ClusterRole"
        && binding.role_ref.name == names::rights::GATEWAY_CLUSTER_ROLE
        && matches!(
            binding.subjects.as_deref(),
            Some([only]) if only.kind == "ServiceAccount"
                && only.name == account
                && only.namespace.as_deref() == Some(namespace)
        );
    let binding_labels = binding.labels();
    ObservedBinding {
        uid: binding.uid().unwrap_or_default(),
        up_to_date,
        owned: binding_labels
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE)
            && binding_labels
                .get(labels::WORKFLOW)
                .is_some_and(|v| v == workflow),
    }
}

impl ObservedState {
    /// Returns the state of a cluster in which only the workflow exists.
    #[must_use]
    pub fn new(workflow: Arc<RightsWorkflow>) -> Self {
        Self {
            workflow,
            rules_files: RulesFiles::default(),
            namespace_labels: BTreeMap::new(),
            namespace_terminating: false,
            policy: None,
            namespace_policy: None,
            store_policies: BTreeMap::new(),
            regions: Vec::new(),
            nodes: NodeList::default(),
            stores: BTreeMap::new(),
            clusters: ObservedClusters::default(),
            store_cas: BTreeMap::new(),
            pods: Vec::new(),
            children: BTreeMap::new(),
            ownership: Ownership::default(),
            keys: None,
            keys_unlabeled: false,
            other_ledgers: BTreeMap::new(),
            certificates: BTreeMap::new(),
            secrets: BTreeMap::new(),
            gateway_binding: None,
            desk_binding: None,
            cookie_keys: None,
            proxy_secret: None,
            referenced_secrets: BTreeMap::new(),
            url_databases: Vec::new(),
            url_locations: Locations::new(),
            neighbors: Neighbors::new(),
            ledger: LedgerState::Unread,
            scaling: None,
        }
    }

    pub(super) fn load_rules_files(&mut self, contents: &FileContents) {
        if self
            .workflow
            .spec
            .targets
            .iter()
            .any(|t| t.rules_source().is_some())
        {
            let running = self.running_config();
            self.rules_files = effective_rules::resolve(
                Arc::make_mut(&mut self.workflow),
                contents,
                running.as_ref(),
            );
        }
    }

    /// Returns the unfinished pods of these components.
    pub(super) fn pods_of<'a>(&'a self, components: &'a [&str]) -> impl Iterator<Item = &'a Pod> {
        self.pods.iter().filter(|pod| {
            let component = pod.labels().get(labels::COMPONENT);
            component.is_some_and(|c| components.contains(&c.as_str())) && !is_pod_finished(pod)
        })
    }

    pub(super) fn is_in_namespace(&self, namespace: &str) -> bool {
        self.workflow.metadata.namespace.as_deref() == Some(namespace)
    }

    #[must_use]
    pub fn ledger_store(&self) -> Option<&Arc<PrivacyDataStore>> {
        self.stores.get(&self.workflow.spec.ledger_ref.name)
    }

    #[must_use]
    pub fn locality(&self) -> Locality<'_> {
        Locality::new(&self.workflow, self.ledger_store().map(AsRef::as_ref))
    }

    /// Returns the view of the ledger's store, if other clusters share the workflow.
    #[must_use]
    pub fn shared_view(&self) -> Option<Result<&ClusterView, &CoordinationError>> {
        let view = self
            .clusters
            .views
            .get(&self.workflow.spec.ledger_ref.name)?;
        self.locality().is_shared().then_some(view.as_ref())
    }

    /// Returns whether the workflow must withdraw from other clusters when it is deleted, but the
    /// operator is not connected to their coordination database.
    #[must_use]
    pub fn awaits_coordination(&self) -> bool {
        match self.shared_view() {
            None
            | Some(Err(CoordinationError::Excluded | CoordinationError::ClusterMismatch(_))) => {
                false
            }
            Some(Err(_)) => true,
            Some(Ok(view)) => !view.is_excluded() && !view.is_connected(view.local()),
        }
    }

    /// Returns whether any request is open, according to the last ledger read or else the status.
    #[must_use]
    pub fn has_open_requests(&self) -> bool {
        match self.ledger.summary() {
            Some(summary) => summary.open > 0,
            None => {
                let status = self.workflow.status.as_ref();
                let reported = status.and_then(|s| s.backlog.as_ref());
                reported.is_some_and(|backlog| backlog.open > 0)
            }
        }
    }

    #[must_use]
    pub fn has_legal_holds(&self) -> bool {
        let summary = self.ledger.summary();
        summary.is_some_and(|s| s.last_active_hold_at.is_some())
    }

    /// Returns the store with the instances and retained volumes of all of its clusters, or `None`
    /// while those are unknown.
    #[must_use]
    pub fn whole_store(&self, store: &Arc<PrivacyDataStore>) -> Option<Arc<PrivacyDataStore>> {
        match self.clusters.views.get(&store.name_any()) {
            Some(view) => whole_store(store, view.as_ref().ok()?).ok().map(Arc::new),
            None => Some(store.clone()),
        }
    }

    /// Returns the content of the existing `workflow.json`.
    #[must_use]
    pub fn running_config_text(&self) -> Option<&str> {
        let name = names::rights::config(&self.workflow.name_any());
        self.children.get(&(ChildKind::ConfigMap, name))?.data["data"][CONFIG_KEY].as_str()
    }

    #[must_use]
    pub fn running_config(&self) -> Option<workflow_file::Workflow> {
        workflow_file::Workflow::from_json(self.running_config_text()?).ok()
    }

    /// Returns the locations of the targets that this cluster processes.
    pub(super) fn locations(&self, running: Option<&workflow_file::Workflow>) -> Locations {
        Locator {
            workflow: &self.locality().local_part(),
            stores: &self.stores,
            urls: &self.url_locations,
            deployed: running.map(|running| &running.sharing.locations),
        }
        .locate_all()
    }

    #[must_use]
    pub fn claims(&self) -> Claims {
        let running = self.running_config();
        let locations = self.locations(running.as_ref());
        let summary = self.ledger.summary();
        let mut findings = summary.into_iter().flat_map(|s| &s.findings);
        let record = self.keys.as_ref().and_then(|keys| keys.ledger.as_ref());
        Claims {
            recorded: record.map(LedgerRecord::claims).unwrap_or_default(),
            former: record.map(LedgerRecord::former_claims).unwrap_or_default(),
            has_cascade: findings.any(|(_, finding)| finding.name() == CASCADE_BETWEEN_WORKFLOWS),
            servers: summary.map(|s| s.servers.clone()).unwrap_or_default(),
            ..Claims::new(&self.workflow, &locations, running.as_ref())
        }
    }

    /// Returns the number of pods that can accept new requests (gateways and desks), ready or not.
    #[must_use]
    pub fn frontend_pod_count(&self) -> usize {
        let frontends = self.pods.iter().filter(|p| {
            let component = p.labels().get(labels::COMPONENT);
            component.is_some_and(|c| [GATEWAY, DESK].contains(&&**c))
        });
        // An evicted pod remains after its Deployment has been scaled to zero.
        frontends.filter(|pod| !is_pod_finished(pod)).count()
    }

    /// Records the non-secret information about a Secret that planning needs.
    fn record_secret(&mut self, secret: &Secret) {
        let name = secret.name_any();
        self.secrets
            .insert(name.clone(), secret.uid().unwrap_or_default());
        if name == names::rights::keys(&self.workflow.name_any()) {
            self.keys = Some(keys::KeyInventory::from_secret(secret));
        } else if name == names::rights::desk_cookie_keys(&self.workflow.name_any()) {
            self.cookie_keys = Some(keys::KeyInventory::from_secret(secret));
        } else if name == proxy_secret::name_for_workflow(&self.workflow.name_any()) {
            self.proxy_secret = Some(proxy_secret::Fingerprint::from_secret(secret));
        } else if let Some(facts) = certificates::parse_certificate(secret, "tls.crt", "tls.key") {
            self.certificates.insert(name, facts);
        }
    }
}
