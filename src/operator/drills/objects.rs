//! Builds the manifests for one run of a failover drill: the client pod, its NetworkPolicy, and
//! their common metadata. The client pod generates write load and measures downtime.
//!
//! The client gets no Kubernetes API credentials and no access to application data. Performs no
//! I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use domicile_api::names::drills::TLS;
use domicile_api::names::rights::{GATEWAY_PORT, gateway_service};
use domicile_api::names::{HTTP_PORT, HTTP_PORT_NAME};
use domicile_api::residency_policy::Data;
use domicile_api::{
    FailoverDrill, GROUP, PrivacyDataStore, Region, VERSION, drill_progress, labels,
};
use domicile_rules::residency::ResidencyPermissions;
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::common::manifests::{self, container_security, pod_security, port_rule};
use crate::common::settings::Settings;
use crate::store::node_affinity::NodeRequirements;
use crate::store::primary;

/// The user ID of the image's processes.
const RUN_AS_USER: i64 = 65532;
/// The client normally exits much sooner. The deadline covers an operator that never comes back.
const CLIENT_DEADLINE_SECONDS: u32 = 3600;
/// The name of the port on which the client receives commands.
const CONTROL_PORT_NAME: &str = "orders";

/// Returns the labels that select a drill's objects.
fn drill_labels(drill: &FailoverDrill) -> BTreeMap<&'static str, String> {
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
        "name": run, "namespace": drill.namespace(), "labels": drill_labels(drill),
        "ownerReferences": [{
            "apiVersion": format!("{GROUP}/{VERSION}"), "kind": "FailoverDrill",
            "name": drill.name_any(), "uid": drill.uid(), "controller": true, "blockOwnerDeletion": true,
        }],
    })
}

/// Returns the Regions in which the client may run.
///
/// These are the Regions in which the residency policy permits a gateway (the intake API for
/// privacy requests), which likewise stores no personal data. If there are none, the Regions of the
/// primary, and then of the standbys, are used.
#[must_use]
pub fn client_regions(
    permissions: &ResidencyPermissions,
    all_regions: &[Arc<Region>],
) -> Vec<String> {
    let permitted = |data: Data| -> Vec<String> {
        let exists = |region: &&str| all_regions.iter().any(|r| r.name_any() == **region);
        let existing = permissions.regions(data).filter(exists);
        existing.map(str::to_owned).collect()
    };
    let kinds = [Data::Gateway, Data::Primary, Data::Standby];
    let mut existing = kinds.into_iter().map(permitted);
    existing
        .find(|regions| !regions.is_empty())
        .unwrap_or_default()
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
    pub all_regions: &'a [Arc<Region>],
    pub settings: &'a Settings,
}

impl ClientPod<'_> {
    /// Returns the pod's manifest.
    #[must_use]
    pub fn build(&self) -> Value {
        let store = &self.store.spec;
        let mut spec = json!({
            "restartPolicy": "Never",
            "activeDeadlineSeconds": CLIENT_DEADLINE_SECONDS,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "terminationGracePeriodSeconds": 2,
            "securityContext": pod_security(self.settings.run_as_user(RUN_AS_USER)),
            "affinity": self.affinity(),
            "containers": [{
                "name": "client", "image": self.settings.image, "imagePullPolicy": "IfNotPresent",
                "command": self.command(),
                "ports": [
                    { "name": HTTP_PORT_NAME, "containerPort": HTTP_PORT, "protocol": "TCP" },
                    { "name": CONTROL_PORT_NAME, "containerPort": drill_progress::CONTROL_PORT, "protocol": "TCP" },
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
        manifests::set_scheduling(&mut spec, &store.tolerations, None);
        json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": metadata(self.drill, self.run), "spec": spec,
        })
    }

    fn command(&self) -> Vec<String> {
        let rate = self.drill.spec.load.commits_per_second.to_string();
        let store = self.store.name_any();
        let mut args = vec!["/domicile", "drill-client", "--run", self.run, "--store"];
        args.extend([store.as_str(), "--commits-per-second", rate.as_str()]);
        for host in self.hosts {
            args.extend(["--host", host.as_str()]);
        }
        let mut args: Vec<String> = args.into_iter().map(str::to_owned).collect();
        args.extend(shadow_workflow_args(self.drill, self.run));
        args
    }

    /// Requires a permitted Region, and avoids the primary's zone and node, so that their failure
    /// does not affect the client.
    fn affinity(&self) -> Value {
        let region_terms = |region: &String| {
            NodeRequirements::for_region(self.all_regions, region, self.settings)
                .selector_terms(region, &[])
        };
        let terms: Vec<Value> = self.regions.iter().flat_map(region_terms).collect();
        let mut nodes = json!({
            "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms },
        });
        let Some(current_primary) = primary::current(self.store) else {
            return json!({ "nodeAffinity": nodes });
        };
        let status = self.store.status.as_ref();
        let mut entries = status.iter().flat_map(|s| &s.instances);
        let zone = entries
            .find(|e| e.name == current_primary.name)
            .and_then(|e| e.zone.as_ref());
        if let Some(zone) = zone.filter(|zone| !zone.is_empty()) {
            let other_zones =
                json!({ "key": labels::NODE_ZONE, "operator": "NotIn", "values": [zone] });
            nodes["preferredDuringSchedulingIgnoredDuringExecution"] =
                json!([{ "weight": 100, "preference": { "matchExpressions": [other_zones] } }]);
        }
        let same_node = json!({
            "topologyKey": labels::NODE_HOSTNAME,
            "labelSelector": { "matchLabels": { labels::INSTANCE: current_primary.name } },
        });
        json!({
            "nodeAffinity": nodes,
            "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution":
                [{ "weight": 100, "podAffinityTerm": same_node }] },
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
            "podSelector": { "matchLabels": drill_labels(drill) },
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{ "ports": [port_rule(HTTP_PORT), port_rule(drill_progress::CONTROL_PORT)] }],
            "egress": [{}],
        },
    })
}

/// Returns the client's command-line arguments for submitting synthetic erasure requests to the
/// shadow workflow (the drill's temporary copy of a `RightsWorkflow`), if the drill has one.
fn shadow_workflow_args(drill: &FailoverDrill, run: &str) -> Vec<String> {
    if drill.spec.workflow_ref.is_none() {
        return Vec::new();
    }
    let spike = drill.spec.spike.clone().unwrap_or_default();
    let namespace = drill.namespace().unwrap_or_default();
    let service = gateway_service(run);
    vec![
        "--gateway".to_owned(),
        format!("{service}.{namespace}.svc:{GATEWAY_PORT}"),
        "--requests".to_owned(),
        spike.requests.to_string(),
        "--within-seconds".to_owned(),
        spike.within_seconds.to_string(),
    ]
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
    fn client_avoids_primary_and_has_no_service_account_token() {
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
            all_regions: &[],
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
        let required = nodes["requiredDuringSchedulingIgnoredDuringExecution"].to_string();
        assert!(required.contains("us-west") && !required.contains(labels::NODE_ZONE));
        let preferred = &nodes["preferredDuringSchedulingIgnoredDuringExecution"][0]["preference"];
        let zone = &preferred["matchExpressions"][0];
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
    fn client_runs_in_gateway_regions_or_else_instance_regions() {
        let region = |name: &str| -> Arc<Region> {
            Arc::new(
                serde_json::from_value(json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "Region", "metadata": { "name": name },
                    "spec": { "jurisdictions": ["US"], "nodes": { "labels": { "r": name } } },
                }))
                .unwrap(),
            )
        };
        let all_regions = [region("east"), region("west")];
        let regions_for = |permits: Value| {
            let policy = serde_json::from_value(json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "p" },
                "spec": { "basis": "Contract", "permits": permits },
            }))
            .unwrap();
            client_regions(
                &ResidencyPermissions::resolve(&policy, all_regions.iter().map(AsRef::as_ref)),
                &all_regions,
            )
        };
        let primaries = json!({ "data": "Primary", "regions": ["west"] });
        let gateways = json!({ "data": "Gateway", "regions": ["east", "north"] });
        assert_eq!(regions_for(json!([primaries, gateways])), ["east"]);
        assert_eq!(regions_for(json!([primaries])), ["west"]);
    }
}
