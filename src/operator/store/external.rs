//! Builds the Services through which clients outside the Kubernetes cluster reach the instances of
//! a store, and checks that the Services have addresses.
//!
//! Instances are exposed only if the store requests it. The operator never chooses a load balancer
//! type, because the default is public in most clouds.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::child_kinds::ChildKind;
use super::connection_variants::ConnectionVariant;
use super::instances::Instance;
use super::observed_state::{ChildObjects, ObservedSecrets};
use super::step::Step;
use crate::common::manifests::to_hashed_object;
use crate::common::metadata::{store_labels, store_metadata};
use domicile_api::privacy_data_store::{
    Cluster, ExternalService, ExternalServiceKind, ExternalTrafficPolicy,
};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_rules::placement::SlotAssignment;

/// How long a cloud provider may take to provision a load balancer.
const LOAD_BALANCER_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// The default annotation prefixes of ExternalDNS since version 0.22, and before. Each version
/// ignores the other prefix.
const EXTERNAL_DNS_PREFIXES: [&str; 2] = [
    "external-dns.kubernetes.io/",
    "external-dns.alpha.kubernetes.io/",
];
/// The TTL of a DNS record that holds a pod's address, which changes with every new pod.
const HEADLESS_TTL_SECONDS: &str = "10";

/// Returns the external host name of an instance, for its certificate.
#[must_use]
pub fn hostname(store: &PrivacyDataStore, instance: &str) -> Option<String> {
    names::slot(&store.name_any(), instance)?;
    store.spec.cluster()?.address_of(instance)
}

/// Builds an external Service for each instance, if the store requests them.
#[must_use]
pub fn services(
    store: &PrivacyDataStore,
    placed: &[SlotAssignment],
) -> Vec<(ChildKind, DynamicObject)> {
    let requested = store.spec.cluster();
    let requested = requested.and_then(|cluster| Some((cluster, cluster.service.as_ref()?)));
    let Some((cluster, service)) = requested else {
        return Vec::new();
    };
    let name = store.name_any();
    let instances = placed.iter().map(|p| names::instance(&name, p.slot));
    let services = instances.map(|instance| {
        let value = build_service(store, cluster, service, &instance);
        let kind = ChildKind::Service;
        (kind, to_hashed_object(&kind.resource(), value))
    });
    services.collect()
}

fn build_service(
    store: &PrivacyDataStore,
    cluster: &Cluster,
    service: &ExternalService,
    instance: &str,
) -> Value {
    let name = names::external(instance);
    let mut metadata = store_metadata(store, &name, &[(labels::INSTANCE, instance)]);
    let mut annotations = service.annotations.clone();
    let hostname = cluster.address_of(instance);
    complete_dns_annotation(&mut annotations, "hostname", hostname.as_deref());
    complete_dns_annotation(&mut annotations, "ttl", None);
    metadata["annotations"] = json!(annotations);
    let mut selector = json!(store_labels(store));
    selector[labels::INSTANCE] = json!(instance);
    let port = |name: &str, port: u16| json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" });
    let mut ports = vec![port("postgres", names::POSTGRES_PORT)];
    if store.spec.is_multi_cluster() {
        // Some load balancers forward no port unless the first one passes a health check. The peer
        // port must be reachable while PostgreSQL is down: for the bootstrap, and for elections.
        // The API server matches ports by name, so an existing Service keeps its node ports.
        ports.insert(0, port(names::PEER_PORT_NAME, names::PEER_PORT));
    }
    let mut spec = json!({
        // Publish unready pods, so that a client that tries each host is refused immediately
        // instead of waiting. The health check of the traffic policy `Local` also counts only
        // published pods, and an instance cannot become ready before its peers reach it.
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
            if let Some(policy) = service.external_traffic_policy {
                spec["externalTrafficPolicy"] = json!(policy);
            }
        }
    }
    json!({ "metadata": metadata, "spec": spec })
}

/// Sets the ExternalDNS annotation `name` under each prefix that lacks it: to its value under the
/// other prefix, or else to `default`.
fn complete_dns_annotation(
    annotations: &mut BTreeMap<String, String>,
    name: &str,
    default: Option<&str>,
) {
    let keys = EXTERNAL_DNS_PREFIXES.map(|prefix| format!("{prefix}{name}"));
    let requested = keys.iter().find_map(|key| annotations.get(key));
    let Some(value) = requested.map(String::as_str).or(default).map(str::to_owned) else {
        return;
    };
    for key in keys {
        annotations.entry(key).or_insert_with(|| value.clone());
    }
}

/// Adds the defaults of an external Service that is about to be created. Other objects are
/// returned unchanged.
///
/// An update omits these defaults, so an existing Service keeps its values. A change of the traffic
/// policy makes cloud controllers replace health checks or target groups, which would cut off all
/// instances at once. Some DNS providers reject updates of a record with a short TTL.
#[must_use]
pub fn with_creation_defaults(mut object: DynamicObject) -> DynamicObject {
    if !is_external_service(&object) {
        return object;
    }
    if object.data["spec"]["clusterIP"] == "None" {
        complete_dns_annotation(object.annotations_mut(), "ttl", Some(HEADLESS_TTL_SECONDS));
    } else if object.data["spec"]["type"] == "LoadBalancer"
        && object.data["spec"]["externalTrafficPolicy"].is_null()
    {
        object.data["spec"]["externalTrafficPolicy"] = json!(ExternalTrafficPolicy::Local);
    }
    object
}

/// Returns whether an external Service must be recreated because an immutable field differs.
#[must_use]
pub fn needs_recreation(desired: &DynamicObject, existing: &DynamicObject) -> bool {
    let headless = |service: &DynamicObject| service.data["spec"]["clusterIP"] == "None";
    let class = |service: &DynamicObject| service.data["spec"]["loadBalancerClass"].clone();
    // Keep a load balancer class that the cluster has defaulted.
    is_external_service(desired)
        && (headless(desired) != headless(existing)
            || (!class(desired).is_null() && class(desired) != class(existing)))
}

fn is_external_service(service: &DynamicObject) -> bool {
    service.name_any().ends_with(names::EXTERNAL)
}

/// Sets `loadBalancerSourceRanges` to null if the spec no longer has it, so that the update removes
/// the restriction.
pub fn clear_removed_source_ranges(desired: &mut DynamicObject, existing: &DynamicObject) {
    let field = "loadBalancerSourceRanges";
    if is_external_service(desired) && existing.data["spec"].get(field).is_some() {
        let spec = desired.data["spec"].as_object_mut();
        spec.map(|spec| spec.entry(field).or_insert(Value::Null));
    }
}

/// Plans the deletion of external Services that are no longer desired.
pub fn delete_obsolete_services(
    children: &ChildObjects,
    desired: &[(ChildKind, DynamicObject)],
    steps: &mut Vec<Step>,
) {
    let is_obsolete = |(kind, name): &(ChildKind, String)| {
        *kind == ChildKind::Service
            && name.ends_with(names::EXTERNAL)
            && desired
                .iter()
                .all(|(_, desired)| desired.name_any() != *name)
    };
    let obsolete = children.iter().filter(|(key, existing)| {
        is_obsolete(key) && existing.metadata.deletion_timestamp.is_none()
    });
    steps.extend(obsolete.map(|((kind, _), existing)| Step::delete_child(*kind, existing)));
}

/// Returns the reason why external clients cannot reach every instance, if there is one.
#[must_use]
pub fn find_access_issue(
    store: &PrivacyDataStore,
    children: &ChildObjects,
    secrets: &ObservedSecrets,
    instances: &[Instance<'_>],
) -> Option<ExternalAccessIssue> {
    let cluster = store.spec.cluster()?;
    cluster.address.as_ref()?;
    if !secrets
        .variant_secret_hashes
        .contains_key(&ConnectionVariant::External)
    {
        let name = ConnectionVariant::External.secret_name(&store.name_any());
        return Some(ExternalAccessIssue {
            message: format!(
                "the connection Secret {name} for external clients has not been written yet"
            ),
            waiting_since: None,
        });
    }
    let uses_load_balancer = cluster.service.as_ref()?.kind == ExternalServiceKind::LoadBalancer;
    let names = instances.iter().map(|i| names::external(&i.name));
    let waiting: Vec<(String, Option<Timestamp>)> = names
        .filter_map(|name| {
            let existing = children.get(&(ChildKind::Service, name.clone()));
            let has_address = existing.is_some_and(|existing| {
                let addresses = &existing.data["status"]["loadBalancer"]["ingress"];
                !uses_load_balancer || addresses.as_array().is_some_and(|items| !items.is_empty())
            });
            let created_at =
                existing.and_then(|existing| existing.metadata.creation_timestamp.as_ref());
            (!has_address).then(|| (name, created_at.map(|at| at.0)))
        })
        .collect();
    let (first, _) = waiting.first()?;
    let items: Vec<&str> = waiting.iter().map(|(name, _)| name.as_str()).collect();
    Some(ExternalAccessIssue {
        message: format!(
            "waiting for a load balancer address for {}: see `kubectl describe service {first}` for the cause",
            items.join(", ")
        ),
        waiting_since: waiting
            .iter()
            .filter_map(|(_, created_at)| *created_at)
            .min(),
    })
}

/// The reason why external clients cannot reach every instance.
#[derive(Debug)]
pub struct ExternalAccessIssue {
    pub message: String,
    /// When the oldest Service that still has no address was created.
    waiting_since: Option<Timestamp>,
}

impl ExternalAccessIssue {
    /// Returns whether a Service has been waiting for an address for longer than
    /// `LOAD_BALANCER_TIMEOUT`.
    #[must_use]
    pub fn needs_user_action(&self, now: Timestamp) -> bool {
        self.waiting_since
            .is_some_and(|since| now.duration_since(since) > LOAD_BALANCER_TIMEOUT)
    }
}
