//! Builds the Services through which clients outside the cluster reach a store's instances, and
//! checks that they have addresses.
//!
//! Instances are exposed only if the store requests it. The operator never chooses a load balancer
//! type, because the default is public in most clouds.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::build::{metadata, store_labels};
use super::child_kinds::ChildKind;
use super::instances::Instance;
use super::observe::Observed;
use super::other_ways::Way;
use super::step::Step;
use crate::common::object_parts::finish;
use domicile_api::privacy_data_store::{Cluster, ExternalService, ExternalServiceKind};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::placement::Placed;

/// How long a cloud provider may take to provision a load balancer.
const CLOUDS_PATIENCE: SignedDuration = SignedDuration::from_mins(10);
/// The annotation from which ExternalDNS reads a Service's host name.
const HOSTNAME: &str = "external-dns.alpha.kubernetes.io/hostname";

/// Returns the external host name of an instance, for its certificate.
#[must_use]
pub fn name_of(store: &PrivacyDataStore, instance: &str) -> Option<String> {
    names::slot(&store.name_any(), instance)?;
    store.spec.cluster()?.address_of(instance)
}

/// Builds an external Service for each instance, if the store requests them.
#[must_use]
pub fn objects(store: &PrivacyDataStore, placed: &[Placed]) -> Vec<(ChildKind, DynamicObject)> {
    let asked = store.spec.cluster();
    let asked = asked.and_then(|cluster| Some((cluster, cluster.service.as_ref()?)));
    let Some((cluster, service)) = asked else {
        return Vec::new();
    };
    let name = store.name_any();
    let instances = placed.iter().map(|p| names::instance(&name, p.slot));
    let services = instances.map(|instance| {
        let value = build(store, cluster, service, &instance);
        let kind = ChildKind::Service;
        (kind, finish(&kind.resource(), value))
    });
    services.collect()
}

fn build(
    store: &PrivacyDataStore,
    cluster: &Cluster,
    service: &ExternalService,
    instance: &str,
) -> Value {
    let name = names::external(instance);
    let mut metadata = metadata(store, &name, &[(labels::INSTANCE, instance)]);
    let mut annotations = json!({ HOSTNAME: cluster.address_of(instance) });
    for (key, value) in &service.annotations {
        annotations[key] = json!(value);
    }
    metadata["annotations"] = annotations;
    let mut selector = json!(store_labels(store));
    selector[labels::INSTANCE] = json!(instance);
    let port = |name: &str, port: u16| json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" });
    let mut ports = vec![port("postgres", names::POSTGRES_PORT)];
    if !store.spec.other_clusters().is_empty() {
        ports.push(port(names::PEER_PORT_NAME, names::PEER_PORT));
    }
    let mut spec = json!({
        // Publish unready pods, so that a client that tries each host is refused immediately
        // instead of waiting.
        "publishNotReadyAddresses": true, "selector": selector,
        "ports": ports,
    });
    match service.kind {
        ExternalServiceKind::Headless => {
            spec["type"] = json!("ClusterIP");
            spec["clusterIP"] = json!("None");
        }
        ExternalServiceKind::LoadBalancer => {
            spec["type"] = json!("LoadBalancer");
            if let Some(class) = &service.load_balancer_class {
                spec["loadBalancerClass"] = json!(class);
            }
            if !service.load_balancer_source_ranges.is_empty() {
                spec["loadBalancerSourceRanges"] = json!(service.load_balancer_source_ranges);
            }
        }
    }
    json!({ "metadata": metadata, "spec": spec })
}

/// Returns whether an external Service must be recreated because an immutable field differs.
#[must_use]
pub fn is_of_another_kind(wanted: &DynamicObject, found: &DynamicObject) -> bool {
    let headless = |service: &DynamicObject| service.data["spec"]["clusterIP"] == "None";
    let class = |service: &DynamicObject| service.data["spec"]["loadBalancerClass"].clone();
    // Keep a load balancer class that the cluster has defaulted.
    is_one(wanted)
        && (headless(wanted) != headless(found)
            || (!class(wanted).is_null() && class(wanted) != class(found)))
}

fn is_one(service: &DynamicObject) -> bool {
    service.name_any().ends_with(names::EXTERNAL)
}

/// Sets `loadBalancerSourceRanges` to null if the spec no longer has it, so that the update removes
/// the restriction.
pub fn open_again(wanted: &mut DynamicObject, found: &DynamicObject) {
    let field = "loadBalancerSourceRanges";
    if is_one(wanted) && found.data["spec"].get(field).is_some() {
        let spec = wanted.data["spec"].as_object_mut();
        spec.map(|spec| spec.entry(field).or_insert(Value::Null));
    }
}

/// Plans the deletion of external Services that are no longer desired.
pub fn remove(observed: &Observed, wanted: &[(ChildKind, DynamicObject)], steps: &mut Vec<Step>) {
    let unwanted = |(kind, name): &(ChildKind, String)| {
        *kind == ChildKind::Service
            && name.ends_with(names::EXTERNAL)
            && wanted.iter().all(|(_, wanted)| wanted.name_any() != *name)
    };
    let left = observed.children.iter();
    let left =
        left.filter(|(key, found)| unwanted(key) && found.metadata.deletion_timestamp.is_none());
    steps.extend(left.map(|((kind, _), found)| Step::delete_child(*kind, found)));
}

/// Returns the reason why external clients cannot reach every instance, if there is one.
#[must_use]
pub fn trouble(observed: &Observed, instances: &[Instance<'_>]) -> Option<Unreached> {
    let cluster = observed.store.spec.cluster()?;
    cluster.address.as_ref()?;
    if !observed.other_ways.contains_key(&Way::External) {
        let name = Way::External.secret(&observed.store.name_any());
        return Some(Unreached {
            words: format!(
                "the connection Secret {name} for external clients has not been written yet"
            ),
            since: None,
        });
    }
    let balanced = cluster.service.as_ref()?.kind == ExternalServiceKind::LoadBalancer;
    let names = instances.iter().map(|i| names::external(&i.name));
    let waiting: Vec<(String, Option<Timestamp>)> = names
        .filter_map(|name| {
            let found = observed.children.get(&(ChildKind::Service, name.clone()));
            let given = found.is_some_and(|found| {
                let addresses = &found.data["status"]["loadBalancer"]["ingress"];
                !balanced || addresses.as_array().is_some_and(|all| !all.is_empty())
            });
            let made = found.and_then(|found| found.metadata.creation_timestamp.as_ref());
            (!given).then(|| (name, made.map(|at| at.0)))
        })
        .collect();
    let (first, _) = waiting.first()?;
    let all: Vec<&str> = waiting.iter().map(|(name, _)| name.as_str()).collect();
    Some(Unreached {
        words: format!(
            "waiting for a load balancer address for {}: see `kubectl describe service {first}` for the cause",
            all.join(", ")
        ),
        since: waiting.iter().filter_map(|(_, made)| *made).min(),
    })
}

/// The reason why external clients cannot reach every instance.
#[derive(Debug)]
pub struct Unreached {
    pub words: String,
    since: Option<Timestamp>,
}

impl Unreached {
    /// Returns whether a Service has been waiting for an address for longer than
    /// [`LOAD_BALANCER_TIMEOUT`].
    #[must_use]
    pub fn needs_a_person(&self, now: Timestamp) -> bool {
        self.since
            .is_some_and(|since| now.duration_since(since) > CLOUDS_PATIENCE)
    }
}
