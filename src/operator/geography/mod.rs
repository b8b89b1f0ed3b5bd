//! Shared caches of Regions, policies and nodes, and the controller that reconciles them.
//!
//! The controller maintains the verified region label on nodes, the status of each `Region` and
//! `ResidencyPolicy`, and the admission policy bindings that read those statuses. A Region or
//! policy that cannot be parsed is treated as nonexistent, and therefore permits nothing.

pub mod admission_bindings;
pub mod affected;
pub mod copies;
pub mod plan;

use futures::{Stream, StreamExt, pin_mut};
use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::{DeserializeGuard, PartialObjectMeta};
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::runtime::{WatchStreamExt, reflector::store::Writer};
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use super::common::context::{Context, Triggers, bounded, node_facts};
use super::store::elsewhere::look_from_here;
use domicile_api::{
    GROUP, PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, VERSION, labels, names,
};

/// Watches are reopened after this time, which detects dead connections.
const WATCH_SECONDS: u32 = 60;
/// The delay that batches a burst of changes into one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The reflector caches that all controllers share.
pub struct Caches {
    pub regions: Store<Region>,
    pub policies: Store<ResidencyPolicy>,
    pub nodes: Store<Node>,
    /// All stores, for counting references.
    pub stores: Store<PrivacyDataStore>,
    /// All workflows, for counting references.
    pub workflows: Store<RightsWorkflow>,
    /// The namespaces that have a namespace policy, which is the upper bound for policies used in
    /// them.
    pub namespaces: Store<PartialObjectMeta<Namespace>>,
    /// Domicile's admission policies.
    pub admission: Store<ValidatingAdmissionPolicy>,
    /// The bindings of `admission_policies`.
    pub bindings: Store<ValidatingAdmissionPolicyBinding>,
}

/// Starts the watches and waits for their initial sync.
///
/// `placement_changed` fires when an input to placement or the set of stores changes.
/// `references_changed` fires when a reference to a policy may have changed. `cluster` is the name
/// of this cluster in `spec.clusters`.
///
/// Fails if a watch ends before it has synced, which happens only at shutdown.
pub async fn start(
    client: &Client,
    cluster: &str,
    changed: &Triggers,
    counted: &Triggers,
) -> anyhow::Result<Caches> {
    let config = || watcher::Config::default().timeout(WATCH_SECONDS);
    let regions = keep_if_changed(
        guarded(Api::all(client.clone()), config()),
        generation::<Region>,
        &[changed],
        &[counted],
    );
    let policies = keep_if_changed(
        guarded(Api::all(client.clone()), config()),
        generation::<ResidencyPolicy>,
        &[changed],
        &[counted],
    );
    let here = cluster.to_owned();
    let stores = guarded(
        Api::<DeserializeGuard<PrivacyDataStore>>::all(client.clone()),
        config(),
    );
    let stores = stores.modify(move |store| {
        // The store's own reconciliation reports an invalid cluster list.
        let _ = look_from_here(&mut store.spec, &here);
    });
    let stores = keep(stores, [changed, counted]);
    let workflows = keep(guarded(Api::all(client.clone()), config()), [counted]);
    // Nodes change constantly (heartbeats, images, capacity), so only placement-related changes
    // fire the triggers.
    let slim = watcher(Api::<Node>::all(client.clone()), config())
        .default_backoff()
        .modify(|node| {
            node.metadata.managed_fields = None;
            if let Some(status) = &mut node.status {
                status.images = None;
            }
        });
    let nodes = keep_if_changed(slim, node_facts, &[changed, counted], &[]);
    let ceilings = watcher(
        Api::<PartialObjectMeta<Namespace>>::all(client.clone()),
        config().labels(labels::RESIDENCY),
    );
    let namespaces = keep(ceilings.default_backoff(), [changed, counted]);
    let ours = || config().labels(&format!("{}={}", labels::NAME, labels::NAME_VALUE));
    let admission = watcher(
        Api::<ValidatingAdmissionPolicy>::all(client.clone()),
        ours(),
    );
    let admission = keep(admission.default_backoff(), [counted]);
    let bindings = watcher(
        Api::<ValidatingAdmissionPolicyBinding>::all(client.clone()),
        ours(),
    );
    let bindings = keep(bindings.default_backoff(), [counted]);
    regions.wait_until_ready().await?;
    policies.wait_until_ready().await?;
    stores.wait_until_ready().await?;
    workflows.wait_until_ready().await?;
    nodes.wait_until_ready().await?;
    namespaces.wait_until_ready().await?;
    // Do not wait for the admission caches: the operator must also work on API servers that lack
    // these kinds.
    Ok(Caches {
        regions,
        policies,
        nodes,
        stores,
        workflows,
        namespaces,
        admission,
        bindings,
    })
}

/// Watches a kind and treats objects that fail to parse as deleted, so that one bad object cannot
/// stop the watch.
fn guarded<K>(
    api: Api<DeserializeGuard<K>>,
    config: watcher::Config,
) -> impl Stream<Item = watcher::Result<Event<K>>> + Send
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
    K::DynamicType: Default + Eq + Hash + Clone + Send + Sync,
    DeserializeGuard<K>:
        Resource<DynamicType = K::DynamicType> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    // Keep the last parsable version of each object in order to emit a delete event for it.
    // Otherwise the cache would retain a version that may permit more than the current one.
    let mut readable: HashMap<Option<String>, K> = HashMap::new();
    watcher(api, config)
        .default_backoff()
        .filter_map(move |event| {
            let event = match event {
                Err(error) => Some(Err(error)),
                Ok(Event::Init) => {
                    readable.clear();
                    Some(Ok(Event::Init))
                }
                Ok(Event::InitDone) => Some(Ok(Event::InitDone)),
                Ok(Event::InitApply(guard)) => match read(guard, &mut readable) {
                    Ok(object) => Some(Ok(Event::InitApply(object))),
                    // Omit the object from the list that is being rebuilt.
                    Err(_) => None,
                },
                Ok(Event::Apply(guard)) => match read(guard, &mut readable) {
                    Ok(object) => Some(Ok(Event::Apply(object))),
                    Err(last) => last.map(|last| Ok(Event::Delete(last))),
                },
                Ok(Event::Delete(guard)) => {
                    let last = readable.remove(&guard.meta().name);
                    guard
                        .0
                        .ok()
                        .or(last)
                        .map(|object| Ok(Event::Delete(object)))
                }
            };
            std::future::ready(event)
        })
}

/// Returns the parsed object and remembers it. If parsing failed, returns the last parsable version
/// as the error.
fn read<K: Resource + Clone>(
    guard: DeserializeGuard<K>,
    readable: &mut HashMap<Option<String>, K>,
) -> Result<K, Option<K>>
where
    K::DynamicType: Default,
{
    match guard.0 {
        Ok(object) => {
            readable.insert(object.meta().name.clone(), object.clone());
            Ok(object)
        }
        Err(error) => {
            let dynamic = K::DynamicType::default();
            tracing::error!(
                kind = %K::kind(&dynamic),
                object = error.metadata.name.as_deref().unwrap_or_default(),
                error = %error.error,
                "failed to parse a Kubernetes object; treating it as deleted"
            );
            Err(readable.remove(&error.metadata.name))
        }
    }
}

fn keep<K, const N: usize>(
    events: impl Stream<Item = watcher::Result<Event<K>>> + Send + 'static,
    triggers: [&Triggers; N],
) -> Store<K>
where
    K: Resource + Clone + Send + Sync + 'static,
    K::DynamicType: Default + Eq + Hash + Clone + Send + Sync,
{
    keep_if_changed(events, |_| (), &[], &triggers)
}

async fn follow<K>(
    events: impl Stream<Item = watcher::Result<Event<K>>> + Send,
    writer: Writer<K>,
    mut heard: impl FnMut(&Event<K>) + Send,
) where
    K: Resource + Clone + Send + Sync + 'static,
    K::DynamicType: Default + Eq + Hash + Clone + Send + Sync,
{
    let events = events.reflect(writer);
    pin_mut!(events);
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => heard(&event),
            Err(error) => tracing::warn!(%error, "watch failed; restarting it"),
        }
    }
}

/// Spawns a reflector that fires `on_change` only when the projection of an object changes, and
/// `on_any_event` for every event outside the initial list.
fn keep_if_changed<K, F>(
    events: impl Stream<Item = watcher::Result<Event<K>>> + Send + 'static,
    facts: impl Fn(&K) -> F + Send + 'static,
    affected: &[&Triggers],
    always: &[&Triggers],
) -> Store<K>
where
    K: Resource + Clone + Send + Sync + 'static,
    K::DynamicType: Default + Eq + Hash + Clone + Send + Sync,
    F: PartialEq + Clone + Send + 'static,
{
    let cloned = |all: &[&Triggers]| all.iter().map(|t| (*t).clone()).collect::<Vec<_>>();
    let (affected, always) = (cloned(affected), cloned(always));
    let (store, writer) = reflector::store();
    let mut known: HashMap<String, F> = HashMap::new();
    tokio::spawn(follow(events, writer, move |event: &Event<K>| {
        let news = match event {
            Event::Apply(object) | Event::InitApply(object) => {
                let facts = facts(object);
                known.insert(object.name_any(), facts.clone()) != Some(facts)
            }
            Event::Delete(object) => known.remove(&object.name_any()).is_some(),
            Event::InitDone => true,
            Event::Init => false,
        };
        if news {
            affected.iter().for_each(Triggers::pull);
        }
        if !matches!(event, Event::Init | Event::InitApply(_)) {
            always.iter().for_each(Triggers::pull);
        }
    }));
    store
}

/// Returns the metadata that identifies a version of an object's spec. The status is excluded
/// because the operator writes it, and each write would otherwise trigger reconciliation of every
/// store.
fn generation<K: Resource>(object: &K) -> (Option<String>, Option<i64>, bool) {
    let meta = object.meta();
    (
        meta.uid.clone(),
        meta.generation,
        meta.deletion_timestamp.is_some(),
    )
}

/// The caches that [`run`] needs in addition to those of the [`Context`].
pub struct References {
    pub stores: Store<PrivacyDataStore>,
    pub workflows: Store<RightsWorkflow>,
    /// The namespaces that have a namespace policy.
    pub namespaces: Store<PartialObjectMeta<Namespace>>,
    /// Domicile's admission policies.
    pub admission: Store<ValidatingAdmissionPolicy>,
    /// The bindings of `admission_policies`.
    pub bindings: Store<ValidatingAdmissionPolicyBinding>,
}

impl References {
    /// Returns the store that holds a workflow's ledger.
    #[must_use]
    pub fn ledger_of(&self, workflow: &RightsWorkflow) -> Option<Arc<PrivacyDataStore>> {
        self.stores.find(|store| {
            store.name_any() == workflow.spec.ledger_ref.name
                && store.namespace() == workflow.namespace()
        })
    }

    /// Returns the admission features of the API server, or `None` if they cannot be determined. An
    /// unsynced cache gives `None`, so that an unread binding is not mistaken for a missing one.
    async fn gate(&self, client: &Client, patience: Duration) -> Option<admission_bindings::Gate> {
        let filled = async {
            self.admission.wait_until_ready().await.ok()?;
            self.bindings.wait_until_ready().await.ok()
        };
        tokio::time::timeout(patience, filled).await.ok()??;
        let version = bounded("get the API server version", client.apiserver_version()).await;
        let version = match version {
            Ok(info) => admission_bindings::version(&info.major, &info.minor),
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to determine the Kubernetes version"
                );
                None
            }
        };
        let there = |name: &str| {
            let found = self.admission.find(|p| p.name_any() == name);
            found.is_some_and(|p| p.metadata.deletion_timestamp.is_none())
        };
        Some(admission_bindings::Gate {
            installed: there(admission_bindings::BINDING) && there(admission_bindings::UNKNOWN),
            version: version?,
        })
    }

    fn namespaces(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let all = self.namespaces.state();
        all.iter()
            .map(|n| (n.name_any(), n.labels().clone()))
            .collect()
    }

    fn ceilings(&self) -> BTreeMap<String, String> {
        self.namespaces
            .state()
            .iter()
            .filter_map(|n| Some((n.name_any(), n.labels().get(labels::RESIDENCY)?.clone())))
            .collect()
    }
}

/// Reconciles node labels, statuses and admission bindings until the process exits. Runs only on
/// the leader.
pub async fn run(ctx: Arc<Context>, references: Arc<References>, triggers: Triggers) {
    let changes = triggers.stream();
    pin_mut!(changes);
    // Only the first reconciliation waits for the admission caches to sync.
    let mut patience = Duration::from_secs(2);
    loop {
        let gate = references.gate(&ctx.client, patience).await;
        patience = Duration::ZERO;
        let seen = plan::ClusterSeen {
            regions: ctx.regions.state(),
            policies: ctx.policies.state(),
            nodes: ctx.node_facts(),
            stores: references.stores.state(),
            workflows: references.workflows.state(),
            ceilings: references.ceilings(),
            gate,
            bindings: references.bindings.state(),
        };
        let (mut failed, mut unlabelled) = (false, false);
        for write in plan::plan(&seen, jiff::Timestamp::now()) {
            let stamps = matches!(
                write,
                plan::Write::Stamp {
                    region: Some(_),
                    ..
                }
            );
            if stamps && unlabelled {
                continue;
            }
            if let Err(error) = execute(&ctx.client, &write).await {
                // Some clusters forbid labeling nodes. Skip the remaining labels after the first
                // refusal.
                unlabelled |= stamps && is_forbidden(&error);
                failed |= !unlabelled;
                tracing::warn!(
                    write = target(&write).as_str(),
                    error = format!("{error:#}"),
                    "failed to update a Kubernetes object; will retry"
                );
            }
        }
        let pause = if failed {
            Duration::from_secs(5)
        } else {
            Duration::from_secs(60)
        };
        // Wait for the next change, with a periodic resync as a fallback.
        let heard = tokio::time::timeout(pause, changes.next()).await;
        if let Ok(None) = heard {
            return;
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
}

/// Returns the kind and name of the object that a write changes, for logging.
fn target(write: &plan::Write) -> String {
    let binding = "ValidatingAdmissionPolicyBinding";
    match write {
        plan::Write::Stamp { node, .. } => format!("Node {node}"),
        plan::Write::Region(name, _) => format!("Region {name}"),
        plan::Write::Policy(name, _) => format!("ResidencyPolicy {name}"),
        plan::Write::Bind(object) => format!("{binding} {}", object.name_any()),
        plan::Write::Unbind { name, .. } => format!("{binding} {name}"),
    }
}

async fn execute(client: &Client, write: &plan::Write) -> anyhow::Result<()> {
    let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
    let status = |kind: &str, status: serde_json::Value| {
        Patch::Apply(
            json!({ "apiVersion": format!("{GROUP}/{VERSION}"), "kind": kind, "status": status }),
        )
    };
    match write {
        plan::Write::Stamp { node, region } => {
            let patch =
                Patch::Merge(json!({ "metadata": { "labels": { labels::NODE_REGION: region } } }));
            let nodes: Api<Node> = Api::all(client.clone());
            if let Some(region) = region {
                tracing::info!(%node, %region, "setting the verified region label on a node");
            } else {
                tracing::info!(%node, "removing the verified region label from a node");
            }
            bounded(
                "update the verified region label of the node",
                nodes.patch(node, &PatchParams::default(), &patch),
            )
            .await?;
        }
        plan::Write::Region(name, new) => {
            let regions: Api<Region> = Api::all(client.clone());
            let patch = status("Region", serde_json::to_value(new)?);
            bounded(
                "update the Region status",
                regions.patch_status(name, &params, &patch),
            )
            .await?;
        }
        plan::Write::Policy(name, new) => {
            let policies: Api<ResidencyPolicy> = Api::all(client.clone());
            let patch = status("ResidencyPolicy", serde_json::to_value(new)?);
            bounded(
                "update the ResidencyPolicy status",
                policies.patch_status(name, &params, &patch),
            )
            .await?;
        }
        plan::Write::Bind(binding) => {
            let api: Api<ValidatingAdmissionPolicyBinding> = Api::all(client.clone());
            let name = binding.name_any();
            tracing::info!(%name, "applying a ValidatingAdmissionPolicyBinding");
            bounded(
                "apply the ValidatingAdmissionPolicyBinding",
                api.patch(&name, &params, &Patch::Apply(binding)),
            )
            .await?;
        }
        plan::Write::Unbind { name, uid } => {
            let api: Api<ValidatingAdmissionPolicyBinding> = Api::all(client.clone());
            let params = DeleteParams::default().preconditions(Preconditions {
                uid: Some(uid.clone()),
                resource_version: None,
            });
            tracing::info!(%name, "deleting a ValidatingAdmissionPolicyBinding");
            match bounded(
                "delete the ValidatingAdmissionPolicyBinding",
                api.delete(name, &params),
            )
            .await
            {
                Err(error) if is_gone(&error) => {}
                done => drop(done?),
            }
        }
    }
    Ok(())
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 403)
}

fn is_gone(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.is_not_found())
}
