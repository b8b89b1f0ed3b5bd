//! Builds the objects of a drill run: the client pod, its NetworkPolicy, and their common metadata.
//!
//! The client gets no Kubernetes API credentials and no access to application data. Performs no
//! I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use domicile_api::names::drills::TLS;
use domicile_api::names::{HTTP_PORT, HTTP_PORT_NAME};
use domicile_api::residency_policy::Data;
use domicile_api::{
    FailoverDrill, GROUP, PrivacyDataStore, Region, VERSION, drill_progress, labels,
};
use domicile_rules::residency::Permissions;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::twin;
use crate::common::object_parts::{self, container_security, pod_security, port_rule};
use crate::common::settings::Settings;
use crate::store::nodes::Witnesses;
use crate::store::primary;

/// The user ID of the image's processes.
const UID: i64 = 65532;
/// The client normally exits much sooner. The deadline covers an operator that never comes back.
const LONGEST_SECONDS: u32 = 3600;
/// The name of the port on which the client receives commands.
const ORDERS: &str = "orders";

/// Returns the labels that select a drill's objects.
fn labels_of(drill: &FailoverDrill) -> BTreeMap<&'static str, String> {
    BTreeMap::from([
        (labels::MANAGED_BY, labels::MANAGED_BY_VALUE.to_owned()),
        (labels::FAILOVER_DRILL, drill.name_any()),
    ])
}

/// Returns the metadata for any object of a run. The object is named after the run and owned by the
/// drill.
#[must_use]
pub fn metadata(drill: &FailoverDrill, run: &str) -> Value {
    json!({
        "name": run, "namespace": drill.namespace(), "labels": labels_of(drill),
        "ownerReferences": [{
            "apiVersion": format!("{GROUP}/{VERSION}"), "kind": "FailoverDrill",
            "name": drill.name_any(), "uid": drill.uid(), "controller": true, "blockOwnerDeletion": true,
        }],
    })
}

/// Returns the Regions in which the client may run.
///
/// These are the Regions in which the policy permits a gateway, which likewise stores no personal
/// data. If there are none, the Regions of the primary, and then of the standbys, are used.
#[must_use]
pub fn regions(permissions: &Permissions, known: &[Arc<Region>]) -> Vec<String> {
    let permitted = |data: Data| -> Vec<String> {
        let exists = |region: &&str| known.iter().any(|r| r.name_any() == **region);
        let all = permissions.regions(data).filter(exists);
        all.map(str::to_owned).collect()
    };
    let of = [Data::Gateway, Data::Primary, Data::Standby];
    let mut all = of.into_iter().map(permitted);
    all.find(|regions| !regions.is_empty()).unwrap_or_default()
}

/// The inputs for building the client pod.
pub struct ClientPod<'a> {
    pub drill: &'a FailoverDrill,
    /// The name of the run.
    pub run: &'a str,
    pub store: &'a PrivacyDataStore,
    /// The instances' host names, in the order in which an application tries them.
    pub hosts: &'a [String],
    /// The Regions in which the pod may run.
    pub regions: &'a [String],
    pub known: &'a [Arc<Region>],
    pub settings: &'a Settings,
}

impl ClientPod<'_> {
    #[must_use]
    pub fn build(&self) -> Value {
        let store = &self.store.spec;
        let mut spec = json!({
            "restartPolicy": "Never",
            "activeDeadlineSeconds": LONGEST_SECONDS,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 2,
            "securityContext": pod_security(self.settings.user(UID)),
            "affinity": self.affinity(),
            "containers": [{
                "name": "client", "image": self.settings.image, "imagePullPolicy": "IfNotPresent",
                "command": self.command(),
                "ports": [
                    { "name": HTTP_PORT_NAME, "containerPort": HTTP_PORT, "protocol": "TCP" },
                    { "name": ORDERS, "containerPort": drill_progress::ORDERS_PORT, "protocol": "TCP" },
                ],
                // Set limits, so that a ResourceQuota that requires them admits the pod.
                "resources": {
                    "requests": { "cpu": "100m", "memory": "64Mi" }, "limits": { "cpu": "1", "memory": "128Mi" },
                },
                "securityContext": container_security(),
                "volumeMounts": [{ "name": "tls", "mountPath": TLS, "readOnly": true }],
            }],
            "volumes": [{ "name": "tls", "secret": { "secretName": self.run, "defaultMode": 0o440 } }],
        });
        let pull_secrets = self
            .settings
            .pull_secrets(&store.postgres.image_pull_secrets);
        if !pull_secrets.is_empty() {
            spec["imagePullSecrets"] = json!(pull_secrets);
        }
        // Do not use the store's priority class: the client must not preempt other pods.
        object_parts::schedule(&mut spec, &store.tolerations, None);
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": metadata(self.drill, self.run), "spec": spec,
        })
    }

    fn command(&self) -> Vec<String> {
        let rate = self.drill.spec.load.commits_per_second.to_string();
        let store = self.store.name_any();
        let mut all = vec!["/domicile", "drill-client", "--run", self.run, "--store"];
        all.extend([store.as_str(), "--commits-per-second", rate.as_str()]);
        for host in self.hosts {
            all.extend(["--host", host.as_str()]);
        }
        let mut all: Vec<String> = all.into_iter().map(str::to_owned).collect();
        all.extend(twin::arguments(self.drill, self.run));
        all
    }

    /// Requires a permitted Region, and avoids the primary's zone and node, so that their failure
    /// does not affect the client.
    fn affinity(&self) -> Value {
        let of = |region: &String| Witnesses::of(self.known, region).terms(region, &[]);
        let terms: Vec<Value> = self.regions.iter().flat_map(of).collect();
        let mut nodes = json!({
            "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms },
        });
        let Some(leader) = primary::of(self.store) else {
            return json!({ "nodeAffinity": nodes });
        };
        let status = self.store.status.as_ref();
        let mut entries = status.iter().flat_map(|s| &s.instances);
        let zone = entries
            .find(|e| e.name == leader.name)
            .and_then(|e| e.zone.as_ref());
        if let Some(zone) = zone.filter(|zone| !zone.is_empty()) {
            let elsewhere =
                json!({ "key": labels::NODE_ZONE, "operator": "NotIn", "values": [zone] });
            nodes["preferredDuringSchedulingIgnoredDuringExecution"] =
                json!([{ "weight": 100, "preference": { "matchExpressions": [elsewhere] } }]);
        }
        let beside = json!({
            "topologyKey": labels::NODE_HOSTNAME,
            "labelSelector": { "matchLabels": { labels::INSTANCE: leader.name } },
        });
        json!({
            "nodeAffinity": nodes,
            "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution":
                [{ "weight": 100, "podAffinityTerm": beside }] },
        })
    }
}

/// Builds a NetworkPolicy for default-deny clusters. It allows the client's egress to the store,
/// and ingress from the operator and observers.
#[must_use]
pub fn network_policy(drill: &FailoverDrill, run: &str) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata(drill, run),
        "spec": {
            "podSelector": { "matchLabels": labels_of(drill) },
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{ "ports": [port_rule(HTTP_PORT), port_rule(drill_progress::ORDERS_PORT)] }],
            "egress": [{}],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drill() -> FailoverDrill {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
            "metadata": { "name": "first", "namespace": "records", "uid": "u" },
            "spec": { "storeRef": { "name": "consumers" }, "load": { "commitsPerSecond": 200 } },
        }))
        .unwrap()
    }

    fn store() -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "consumers" },
            "spec": {
                "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" },
                "postgres": { "imagePullSecrets": [{ "name": "registry" }] },
                "tolerations": [{ "key": "databases", "operator": "Exists" }],
            },
            "status": { "primary": "consumers-1", "instances": [{ "name": "consumers-1", "zone": "a" }] },
        }))
        .unwrap()
    }

    #[test]
    fn the_client_is_away_from_the_primary_and_has_no_right_at_the_api_server() {
        let hosts = ["consumers-1.records.svc".to_owned()];
        let regions = ["us-west".to_owned()];
        let settings = Settings {
            image: "domicile:1".into(),
            ..Settings::default()
        };
        let pod = ClientPod {
            drill: &drill(),
            run: "drill-0badf00d",
            store: &store(),
            hosts: &hosts,
            regions: &regions,
            known: &[],
            settings: &settings,
        }
        .build();
        let spec = &pod["spec"];
        assert_eq!(spec["automountServiceAccountToken"], false);
        assert_eq!(spec["imagePullSecrets"][0]["name"], "registry");
        assert_eq!(spec["tolerations"][0]["key"], "databases");
        let command: Vec<&str> = spec["containers"][0]["command"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        assert_eq!(
            command.join(" "),
            "/domicile drill-client --run drill-0badf00d --store consumers --commits-per-second 200 --host consumers-1.records.svc"
        );
        let affinity = &spec["affinity"];
        let nodes = &affinity["nodeAffinity"];
        let must = nodes["requiredDuringSchedulingIgnoredDuringExecution"].to_string();
        assert!(must.contains("us-west") && !must.contains(labels::NODE_ZONE));
        let may = &nodes["preferredDuringSchedulingIgnoredDuringExecution"][0]["preference"];
        let zone = &may["matchExpressions"][0];
        assert_eq!(
            (&zone["operator"], &zone["values"][0]),
            (&json!("NotIn"), &json!("a"))
        );
        assert!(
            affinity["podAntiAffinity"]
                .to_string()
                .contains("consumers-1")
        );
    }

    #[test]
    fn it_runs_where_gateways_may_or_else_where_the_copies_may() {
        let region = |name: &str| -> Arc<Region> {
            Arc::new(
                serde_json::from_value(json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "Region", "metadata": { "name": name },
                    "spec": { "jurisdictions": ["US"], "nodes": { "labels": { "r": name } } },
                }))
                .unwrap(),
            )
        };
        let known = [region("east"), region("west")];
        let of = |permits: Value| {
            let policy = serde_json::from_value(json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "p" },
                "spec": { "basis": "Contract", "permits": permits },
            }))
            .unwrap();
            regions(
                &Permissions::resolve(&policy, known.iter().map(AsRef::as_ref)),
                &known,
            )
        };
        let copies = json!({ "data": "Primary", "regions": ["west"] });
        let gateways = json!({ "data": "Gateway", "regions": ["east", "north"] });
        assert_eq!(of(json!([copies, gateways])), ["east"]);
        assert_eq!(of(json!([copies])), ["west"]);
    }
}
