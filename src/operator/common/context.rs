//! State and helpers that all of the operator's controllers share: the Kubernetes client, the
//! caches of nodes, Regions and residency policies, the API call timeout and the retry backoff.
//!
//! Every call that the operator makes to the API server goes through [`call_api`].

use k8s_openapi::api::core::v1::Node;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher;
use kube::{Client, ResourceExt};
use std::any::Any;
use std::future::Future;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tracing::field::Empty;
use tracing::{Span, error_span};

use super::events::Recorder;
use super::metrics::Metrics;
use super::node_list::{NodeList, NodeListCache};
use super::object_cache::ObjectCache;
use super::settings::Settings;
use super::work_queue::ObjectKey;
use domicile_api::scheduling::Toleration;
use domicile_api::{Region, ResidencyPolicy};
use domicile_rules::placement::tolerations::tolerates;
use domicile_rules::residency::NodeFacts;
use domicile_shared::backoff::Backoff;

/// Timeout for one API call. The kube client has no read timeout and retries a rejected call for
/// minutes, so a hanging reconcile would otherwise count against the controller's concurrency limit
/// indefinitely.
const API_CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The retry delay after a failed reconcile. It grows, which keeps permanent failures cheap.
const RECONCILE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(64));

/// Watches are reopened after this time, which detects dead connections.
const WATCH_TIMEOUT_SECS: u32 = 60;
/// All kinds are listed at once at startup, and each holds one page in memory.
const LIST_PAGE_SIZE: u32 = 100;

/// Runs a Kubernetes API call with a timeout. `action` is a verb phrase that follows "failed to" in
/// the error.
pub async fn call_api<T>(
    action: &'static str,
    call: impl Future<Output = kube::Result<T>>,
) -> anyhow::Result<T> {
    match tokio::time::timeout(API_CALL_TIMEOUT, call).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(anyhow::Error::new(error).context(format!("failed to {action}"))),
        Err(_) => Err(anyhow::anyhow!(
            "failed to {action}: timed out after {}s waiting for the Kubernetes API server",
            API_CALL_TIMEOUT.as_secs()
        )),
    }
}

/// Returns the delay before a reconcile is retried after consecutive failures.
#[must_use]
pub fn backoff(failures: u32) -> Duration {
    RECONCILE_BACKOFF.delay_after(failures)
}

/// Returns the tracing span of a reconciliation, with the object's name in the span field `field`.
#[must_use]
pub fn reconcile_span(field: &'static str, (namespace, name): &ObjectKey) -> Span {
    let span = error_span!(
        "reconcile",
        namespace,
        location = Empty,
        store = Empty,
        workflow = Empty
    );
    span.record(field, name);
    span
}

/// Returns the configuration for all watches.
#[must_use]
pub fn watch_config() -> watcher::Config {
    watcher::Config::default()
        .timeout(WATCH_TIMEOUT_SECS)
        .page_size(LIST_PAGE_SIZE)
}

/// Formats an error chain for users. For an API server error, includes only its message, not the
/// whole `Status`.
#[must_use]
pub fn format_error(error: &anyhow::Error) -> String {
    error
        .chain()
        .map(|cause| match cause.downcast_ref::<kube::Error>() {
            Some(kube::Error::Api(status)) => status.message.clone(),
            _ => cause.to_string(),
        })
        .collect::<Vec<_>>()
        .join(": ")
}

/// The caches that fill while the controllers run.
#[derive(Default)]
pub struct Caches {
    pub objects: ObjectCache,
    /// Belongs to `coordination`, whose types this lower layer must not name.
    pub(crate) coordinators: OnceLock<Arc<dyn Any + Send + Sync>>,
    node_lists: NodeListCache,
}

/// The state that all controllers of one operator process share.
pub struct Context {
    pub client: Client,
    /// Publishes Kubernetes events.
    pub recorder: Recorder,
    /// Cache of all Regions.
    pub regions: Store<Region>,
    /// Cache of all residency policies.
    pub policies: Store<ResidencyPolicy>,
    /// Cache of all nodes.
    pub nodes: Store<Node>,
    pub caches: Caches,
    pub settings: Settings,
    pub metrics: Metrics,
    /// Limits the concurrent reconciles of stores and workflows that read from the API server.
    pub reconcile_permits: Semaphore,
    /// The name of this process in events.
    pub identity: String,
    /// The operator's own namespace, which holds the key that signs attestations (statements of
    /// where data was stored) and other audit evidence.
    pub namespace: String,
}

impl Context {
    /// Returns the placement-relevant properties of all nodes. They are sorted by name, because the
    /// cache iterates in random order.
    #[must_use]
    pub fn node_facts(&self) -> NodeList {
        self.node_facts_for(&[])
    }

    /// Like [`Self::node_facts`], but for pods with these tolerations, which may make more nodes
    /// usable.
    #[must_use]
    pub fn node_facts_for(&self, tolerations: &[Toleration]) -> NodeList {
        self.caches
            .node_lists
            .get(self.nodes.state(), tolerations, node_facts_for)
    }

    #[must_use]
    pub fn policy(&self, name: &str) -> Option<Arc<ResidencyPolicy>> {
        self.policies.get(&ObjectRef::new(name))
    }
}

/// Returns the placement-relevant properties of a node, for a pod without tolerations.
#[must_use]
pub fn node_facts(node: &Node) -> NodeFacts {
    node_facts_for(node, &[])
}

fn node_facts_for(node: &Node, tolerations: &[Toleration]) -> NodeFacts {
    let spec = node.spec.clone().unwrap_or_default();
    let conditions = node
        .status
        .as_ref()
        .and_then(|s| s.conditions.as_deref())
        .unwrap_or_default();
    let ready = conditions
        .iter()
        .any(|c| c.type_ == "Ready" && c.status == "True");
    let has_untolerated_taint = !tolerates(tolerations, spec.taints.as_deref().unwrap_or_default());
    // The kubelet always sets this label, but a manually created Node may lack it.
    let runs_linux = node
        .labels()
        .get("kubernetes.io/os")
        .is_none_or(|os| os == "linux");
    NodeFacts {
        name: node.name_any(),
        labels: node.labels().clone(),
        provider_id: spec.provider_id,
        usable: ready && !has_untolerated_taint && runs_linux && spec.unschedulable != Some(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_linux_node_is_unusable() {
        let node = |labels: serde_json::Value| {
            let ready = serde_json::json!([{ "type": "Ready", "status": "True" }]);
            let node = serde_json::json!({
                "metadata": { "name": "n", "labels": labels }, "status": { "conditions": ready },
            });
            node_facts(&serde_json::from_value(node).unwrap()).usable
        };
        assert!(node(serde_json::json!({ "kubernetes.io/os": "linux" })));
        assert!(node(serde_json::json!({})));
        assert!(!node(serde_json::json!({ "kubernetes.io/os": "windows" })));
    }
}
