//! Watches the objects that determine where data may be placed, and runs the controller for the
//! cluster-scoped ones. The watches fill the shared caches of nodes, Regions, residency policies,
//! stores and workflows.
//!
//! The controller maintains the verified region label on nodes (which names the one Region that a
//! node matches), the status of each `Region` and `ResidencyPolicy`, and the admission policy
//! bindings that read those statuses. A Region or policy that cannot be parsed is treated as
//! nonexistent, and therefore permits nothing.
//!
//! - `plan`: computes the controller's writes
//! - `affected`: finds the stores and workflows to reconcile after a change
//! - `reflector`: keeps one cache current

pub mod affected;
pub mod plan;
mod reflector;

use futures::{StreamExt, pin_mut};
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicyBinding;
use k8s_openapi::api::core::v1::{Namespace, Node};
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::Store;
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::plan::admission_bindings;
use self::reflector::{Change, strip_metadata};
use super::common::context::{Context, call_api, node_facts, watch_config};
use super::common::owned_objects::is_not_found;
use super::common::references::ReferenceCaches;
use super::common::triggers::{ReconcileTrigger, Triggers};
use super::common::work_queue::{Priority, WorkQueue};
use super::coordination::local_cluster::select_local_cluster;
use domicile_api::{
    GROUP, PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, VERSION, conditions, labels,
    names,
};

/// The delay that batches a burst of changes into one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// The pause after planning, as a multiple of its duration. A plan covers all stores, so this
/// bounds its share of the CPU time while many of them change.
const PLANNING_PAUSE_FACTOR: u32 = 10;
const MAX_PLANNING_PAUSE: Duration = Duration::from_secs(1);

/// The reflector caches that all controllers share.
pub struct TopologyCaches {
    pub regions: Store<Region>,
    pub policies: Store<ResidencyPolicy>,
    pub nodes: Store<Node>,
    pub references: ReferenceCaches,
}

impl Triggers {
    /// Returns a change handler that fires `references`, and also `placement` if `part` changed.
    fn on_change<K, P: PartialEq>(&self, part: fn(&K) -> P) -> impl Fn(&Change<'_, K>) + use<K, P> {
        let triggers = self.clone();
        move |change| {
            triggers.references.notify();
            if change.affects(part) {
                triggers.placement.notify();
            }
        }
    }

    /// Like [`Self::on_change`], but ignores all other changes.
    fn on_change_of<K, P: PartialEq>(
        &self,
        part: fn(&K) -> P,
    ) -> impl Fn(&Change<'_, K>) + use<K, P> {
        let notify = self.on_change(part);
        move |change| {
            if change.affects(part) {
                notify(change);
            }
        }
    }
}

fn enqueue<K>(queue: &WorkQueue, change: &Change<'_, K>) {
    if change.deleted {
        queue.add_deleted(change.key.clone());
    } else {
        queue.add(change.key.clone(), Priority::Urgent);
    }
}

fn strip<K: Resource>(object: &mut K) {
    strip_metadata(object.meta_mut());
}

/// Starts the watches and waits for their initial sync. `cluster` is the name of this cluster in
/// `spec.clusters`.
///
/// Fails if a watch ends before it has synced, which happens only at shutdown.
pub async fn start_watches(
    client: &Client,
    cluster: &str,
    triggers: &Triggers,
) -> anyhow::Result<TopologyCaches> {
    let regions = reflector::spawn(
        client,
        watch_config(),
        strip,
        triggers.on_change(spec_version::<Region>),
    );
    let policies = reflector::spawn(
        client,
        watch_config(),
        strip,
        triggers.on_change(spec_version::<ResidencyPolicy>),
    );
    let strip_node = |node: &mut Node| {
        strip(node);
        if let Some(status) = &mut node.status {
            status.images = None;
        }
    };
    // Nodes change constantly (heartbeats, images, capacity), so only placement-related changes
    // fire the triggers.
    let nodes = reflector::spawn(
        client,
        watch_config(),
        strip_node,
        triggers.on_change_of(node_facts),
    );
    let namespaces = reflector::spawn(
        client,
        watch_config(),
        strip,
        triggers.on_change_of(|n: &PartialObjectMeta<Namespace>| n.labels().clone()),
    );
    let domicile_only =
        || watch_config().labels(&format!("{}={}", labels::NAME, labels::NAME_VALUE));
    let references = ReferenceCaches {
        stores: watch_stores(client, cluster.to_owned(), triggers.clone()),
        workflows: watch_workflows(client, triggers.clone()),
        namespaces,
        admission_policies: reflector::spawn(
            client,
            domicile_only(),
            strip,
            triggers.on_change(|_| ()),
        ),
        bindings: reflector::spawn(client, domicile_only(), strip, triggers.on_change(|_| ())),
    };
    regions.wait_until_ready().await?;
    policies.wait_until_ready().await?;
    nodes.wait_until_ready().await?;
    references.stores.wait_until_ready().await?;
    references.workflows.wait_until_ready().await?;
    references.namespaces.wait_until_ready().await?;
    // Do not wait for the admission caches: the operator must also work on API servers that lack
    // these kinds.
    Ok(TopologyCaches {
        regions,
        policies,
        nodes,
        references,
    })
}

fn watch_stores(client: &Client, cluster: String, triggers: Triggers) -> Store<PrivacyDataStore> {
    let prepare = move |store: &mut PrivacyDataStore| {
        // The store's own reconciliation reports an invalid cluster list.
        let _ = select_local_cluster(&mut store.spec, &cluster);
        // The managed fields show when a request was made, and which drill made it.
        let has_request = store.annotations().keys().any(|key| key.starts_with(GROUP))
            || store.status.as_ref().is_some_and(|s| !s.drills.is_empty());
        if !has_request {
            strip(store);
        }
    };
    reflector::spawn(client, watch_config(), prepare, move |change| {
        enqueue(&triggers.stores, change);
        enqueue(&triggers.backups, change);
        if change.affects(store_placement) {
            triggers.references.notify();
        }
        if change.affects(affected::hash_store_for_workflows) {
            triggers.referenced_stores.notify();
        }
    })
}

fn watch_workflows(client: &Client, triggers: Triggers) -> Store<RightsWorkflow> {
    reflector::spawn(
        client,
        watch_config(),
        strip::<RightsWorkflow>,
        move |change| {
            enqueue(&triggers.workflows, change);
            if change.affects(spec_version) {
                triggers.references.notify();
            }
        },
    )
}

/// Returns the parts of a store that [`plan::plan`] reads.
fn store_placement(store: &PrivacyDataStore) -> impl PartialEq {
    let status = store.status.as_ref().map(|status| {
        let instances: Vec<_> = status
            .instances
            .iter()
            .map(|i| (&i.name, &i.region, &i.node))
            .collect();
        let resident = status
            .conditions
            .iter()
            .find(|c| c.type_ == conditions::RESIDENT);
        (&status.primary, instances, resident)
    });
    (spec_version(store), status)
}

/// Returns the metadata that identifies a version of an object's spec: its UID, its generation, and
/// whether it is being deleted. The status is excluded because the operator writes it, and each
/// write would otherwise trigger reconciliation of every store.
fn spec_version<K: Resource>(object: &K) -> (Option<String>, Option<i64>, bool) {
    let meta = object.meta();
    (
        meta.uid.clone(),
        meta.generation,
        meta.deletion_timestamp.is_some(),
    )
}

impl ReferenceCaches {
    /// Returns the admission features of the API server, or `None` if they cannot be determined. An
    /// unsynced cache gives `None`, so that an unread binding is not mistaken for a missing one.
    async fn admission_support(
        &self,
        client: &Client,
        sync_timeout: Duration,
    ) -> Option<admission_bindings::AdmissionSupport> {
        let synced = async {
            self.admission_policies.wait_until_ready().await.ok()?;
            self.bindings.wait_until_ready().await.ok()
        };
        tokio::time::timeout(sync_timeout, synced).await.ok()??;
        let version = call_api("get the API server version", client.apiserver_version()).await;
        let version = match version {
            Ok(info) => admission_bindings::parse_version(&info.major, &info.minor),
            Err(error) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to determine the Kubernetes version"
                );
                None
            }
        };
        let is_installed = |name: &str| {
            let found = self.admission_policies.find(|p| p.name_any() == name);
            found.is_some_and(|p| p.metadata.deletion_timestamp.is_none())
        };
        Some(admission_bindings::AdmissionSupport {
            installed: is_installed(admission_bindings::POD_BINDING_POLICY)
                && is_installed(admission_bindings::UNKNOWN_RESIDENCY_POLICY),
            version: version?,
        })
    }

    fn namespace_labels(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let namespaces = self.namespaces.state();
        namespaces
            .iter()
            .map(|n| (n.name_any(), n.labels().clone()))
            .collect()
    }

    fn namespace_policies(&self) -> BTreeMap<String, String> {
        self.namespaces
            .state()
            .iter()
            .filter_map(|n| Some((n.name_any(), n.labels().get(labels::RESIDENCY)?.clone())))
            .collect()
    }
}

/// Reconciles node labels, statuses and admission bindings until the process exits. Runs only on
/// the leader.
pub async fn run(ctx: Arc<Context>, references: Arc<ReferenceCaches>, triggers: ReconcileTrigger) {
    let changes = triggers.stream();
    pin_mut!(changes);
    // Only the first reconciliation waits for the admission caches to sync.
    let mut sync_timeout = Duration::from_secs(2);
    loop {
        let admission_support = references
            .admission_support(&ctx.client, sync_timeout)
            .await;
        sync_timeout = Duration::ZERO;
        let snapshot = plan::ClusterSnapshot {
            regions: ctx.regions.state(),
            policies: ctx.policies.state(),
            nodes: ctx.node_facts().to_vec(),
            stores: references.stores.state(),
            workflows: references.workflows.state(),
            namespace_policies: references.namespace_policies(),
            admission_support,
            bindings: references.bindings.state(),
            without_node_labels: ctx.settings.without_node_labels,
            cluster: Some(ctx.settings.cluster.clone()).filter(|name| !name.is_empty()),
        };
        let (mut failed, mut labeling_forbidden) = (false, false);
        let started_at = tokio::time::Instant::now();
        let writes = plan::plan(&snapshot, jiff::Timestamp::now());
        let pause =
            (started_at.elapsed() * PLANNING_PAUSE_FACTOR).clamp(DEBOUNCE, MAX_PLANNING_PAUSE);
        // Otherwise the snapshot keeps the replaced versions of all stores in memory.
        drop(snapshot);
        for write in writes {
            let sets_label = matches!(
                write,
                plan::TopologyWrite::LabelNode {
                    region: Some(_),
                    ..
                }
            );
            if sets_label && labeling_forbidden {
                continue;
            }
            if let Err(error) = execute_write(&ctx.client, &write).await {
                // Some clusters forbid labeling nodes. Skip the remaining labels after the first
                // refusal.
                labeling_forbidden |= sets_label && is_forbidden(&error);
                failed |= !labeling_forbidden;
                tracing::warn!(
                    write = describe_written_object(&write).as_str(),
                    error = format!("{error:#}"),
                    "failed to update a Kubernetes object; will retry"
                );
            }
        }
        let resync_interval = if failed {
            Duration::from_secs(5)
        } else {
            Duration::from_secs(60)
        };
        // Wait for the next change, with a periodic resync as a fallback.
        let next_change = tokio::time::timeout(resync_interval, changes.next()).await;
        if let Ok(None) = next_change {
            return;
        }
        tokio::time::sleep(pause).await;
    }
}

/// Returns the kind and name of the object that a write changes, for logging.
fn describe_written_object(write: &plan::TopologyWrite) -> String {
    let binding = "ValidatingAdmissionPolicyBinding";
    match write {
        plan::TopologyWrite::LabelNode { node, .. } => format!("Node {node}"),
        plan::TopologyWrite::RegionStatus(name, _) => format!("Region {name}"),
        plan::TopologyWrite::PolicyStatus(name, _) => format!("ResidencyPolicy {name}"),
        plan::TopologyWrite::ApplyBinding(object) => format!("{binding} {}", object.name_any()),
        plan::TopologyWrite::DeleteBinding { name, .. } => format!("{binding} {name}"),
    }
}

async fn execute_write(client: &Client, write: &plan::TopologyWrite) -> anyhow::Result<()> {
    let params = PatchParams::apply(names::OPERATOR_FIELD_MANAGER).force();
    let status = |kind: &str, status: serde_json::Value| {
        Patch::Apply(
            json!({ "apiVersion": format!("{GROUP}/{VERSION}"), "kind": kind, "status": status }),
        )
    };
    match write {
        plan::TopologyWrite::LabelNode { node, region } => {
            let patch =
                Patch::Merge(json!({ "metadata": { "labels": { labels::NODE_REGION: region } } }));
            let nodes: Api<Node> = Api::all(client.clone());
            if let Some(region) = region {
                tracing::info!(%node, %region, "setting the verified region label on a node");
            } else {
                tracing::info!(%node, "removing the verified region label from a node");
            }
            call_api(
                "update the verified region label of the node",
                nodes.patch(node, &PatchParams::default(), &patch),
            )
            .await?;
        }
        plan::TopologyWrite::RegionStatus(name, new_status) => {
            let regions: Api<Region> = Api::all(client.clone());
            let patch = status("Region", serde_json::to_value(new_status)?);
            call_api(
                "update the Region status",
                regions.patch_status(name, &params, &patch),
            )
            .await?;
        }
        plan::TopologyWrite::PolicyStatus(name, new_status) => {
            let policies: Api<ResidencyPolicy> = Api::all(client.clone());
            let patch = status("ResidencyPolicy", serde_json::to_value(new_status)?);
            call_api(
                "update the ResidencyPolicy status",
                policies.patch_status(name, &params, &patch),
            )
            .await?;
        }
        plan::TopologyWrite::ApplyBinding(binding) => {
            let api: Api<ValidatingAdmissionPolicyBinding> = Api::all(client.clone());
            let name = binding.name_any();
            tracing::info!(%name, "applying a ValidatingAdmissionPolicyBinding");
            call_api(
                "apply the ValidatingAdmissionPolicyBinding",
                api.patch(&name, &params, &Patch::Apply(binding)),
            )
            .await?;
        }
        plan::TopologyWrite::DeleteBinding { name, uid } => {
            let api: Api<ValidatingAdmissionPolicyBinding> = Api::all(client.clone());
            let params = DeleteParams::default().preconditions(Preconditions {
                uid: Some(uid.clone()),
                resource_version: None,
            });
            tracing::info!(%name, "deleting a ValidatingAdmissionPolicyBinding");
            match call_api(
                "delete the ValidatingAdmissionPolicyBinding",
                api.delete(name, &params),
            )
            .await
            {
                Err(error) if is_not_found(&error) => {}
                result => drop(result?),
            }
        }
    }
    Ok(())
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 403)
}
