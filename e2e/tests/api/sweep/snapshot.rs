//! Captures the objects of a run in a form that can be compared with those of another run.
//!
//! Times, addresses and hashes are masked. UIDs, keys and passwords are replaced by their *origin*:
//! the scenario and the field in which the value first appeared. A comparison therefore detects an
//! object or a password that was replaced, and copies of a CA certificate that disagree.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::LazyLock;

use anyhow::{Context, Result};
use domicile::api::labels;
use domicile::operator::common::envelopes::StoredEnvelopes;
use domicile::rules::residency::attestation::chain::{
    AttestationExport, TrustAnchors, verify_chain,
};
use regex::Regex;
use serde_json::{Value, json};

use super::namespace::{
    CONFIG_MAPS, DEPLOYMENTS, LOCATIONS, PODS, POLICIES, PVCS, RunNamespace, SECRETS, STORES,
    WORKFLOWS, is_terminating, items, label, name_of, text,
};

/// Owners come before the objects that they own.
const COLLECTIONS: [&str; 18] = [
    POLICIES,
    STORES,
    WORKFLOWS,
    LOCATIONS,
    PODS,
    PVCS,
    SECRETS,
    DEPLOYMENTS,
    CONFIG_MAPS,
    "/api/v1/namespaces/NS/serviceaccounts",
    "/api/v1/namespaces/NS/services",
    "/apis/autoscaling/v2/namespaces/NS/horizontalpodautoscalers",
    "/apis/discovery.k8s.io/v1/namespaces/NS/endpointslices",
    "/apis/networking.k8s.io/v1/namespaces/NS/networkpolicies",
    "/apis/policy/v1/namespaces/NS/poddisruptionbudgets",
    "/apis/rbac.authorization.k8s.io/v1/namespaces/NS/roles",
    "/apis/rbac.authorization.k8s.io/v1/namespaces/NS/rolebindings",
    "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
];

const IGNORED_FIELDS: [&str; 8] = [
    "clusterIP",
    "clusterIPs",
    "generation",
    "managedFields",
    "resourceVersion",
    "volumeName",
    // Kubernetes omits these annotations if the volume is provisioned quickly.
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-provisioner",
];

/// Matches dates, times, hashes and the name of the ServiceAccount token volume.
static VOLATILE_TEXT: LazyLock<Result<Regex, regex::Error>> = LazyLock::new(|| {
    Regex::new("[0-9]{4}-[0-9]{2}-[0-9]{2}(T[0-9:.]+Z)?|[0-9a-f]{8,}|kube-api-access-[a-z0-9]+")
});

/// The value of each field, by the object's name and the field's path.
pub(super) type Snapshot = BTreeMap<String, String>;
/// The origin of each random value that a run has produced.
pub(super) type Origins = HashMap<String, String>;

pub(super) async fn capture(
    namespace: &RunNamespace,
    scenario: &str,
    origins: &mut Origins,
) -> Result<Snapshot> {
    let mut fields = BTreeMap::new();
    let mut owners = BTreeSet::new();
    for collection in COLLECTIONS {
        let resource = collection.rsplit('/').next().unwrap_or_default();
        let query = match resource {
            "residencypolicies" => "fieldSelector=metadata.name%3DNS",
            "clusterrolebindings" => "labelSelector=domicile.dev/workflow",
            "configmaps" => "fieldSelector=metadata.name!%3Dkube-root-ca.crt",
            _ => "",
        };
        for mut object in namespace.list(&format!("{collection}?{query}")).await? {
            let is_of_run = collection.contains("NS") || name_of(&object).contains(&namespace.name);
            // Any other object belongs to a Kubernetes controller, or awaits the garbage collector.
            let references = &object["metadata"]["ownerReferences"];
            let has_owners = references.is_null()
                || items(references).any(|owner| owners.contains(text(&owner["uid"])));
            if !is_of_run || !has_owners || (collection == PVCS && is_terminating(&object)) {
                continue;
            }
            if collection.contains("domicile.dev") {
                owners.insert(text(&object["metadata"]["uid"]).to_owned());
            } else {
                object["status"].take();
            }
            if !label(&object, labels::ATTESTATIONS_OF).is_empty() {
                object["data"] = summarize_attestations(&object)?;
            }
            flatten(
                format!("{resource}/{} ", name_of(&object)),
                &object,
                &mut fields,
            );
        }
    }
    let volatile = VOLATILE_TEXT.as_ref()?;
    let mask = |text: &str| {
        volatile
            .replace_all(&namespace.anonymize(text), "*")
            .into_owned()
    };
    let masked = fields.into_iter().map(|(path, value)| {
        let path = mask(&path);
        let is_secret = path.starts_with("secrets/") && path.contains(" .data.");
        let value = if is_secret && path.contains('*') {
            // Daily keys change at midnight.
            String::new()
        } else if is_secret || path.ends_with(".uid") || value.contains("-----BEGIN") {
            let origin = origins
                .entry(value)
                .or_insert_with(|| format!("the value of {path} after {scenario}"));
            origin.clone()
        } else {
            mask(&value)
        };
        (path, value)
    });
    Ok(masked.collect())
}

/// Verifies a chain of attestations, and returns the part that does not depend on which
/// intermediate states the operator happened to observe.
fn summarize_attestations(config_map: &Value) -> Result<Value> {
    let stored =
        StoredEnvelopes::from_config_map(&serde_json::from_value(config_map.clone())?).parse()?;
    let export = AttestationExport::new(stored.envelopes, &stored.keys);
    let chain = verify_chain(&export, &TrustAnchors::default())
        .context("the attestations do not verify")?;
    let latest = &chain.last().context("there is no attestation")?.content;
    // Other attestations are rate-limited, so only the final one must be up to date.
    let findings = latest
        .deleting
        .then_some((&latest.verdict, &latest.restored));
    let notes: Vec<_> = chain
        .iter()
        .filter_map(|entry| entry.statement.note.as_ref())
        .collect();
    Ok(json!({ "notes": notes, "deleting": latest.deleting, "findings": findings }))
}

fn flatten(path: String, value: &Value, fields: &mut BTreeMap<String, String>) {
    match value {
        Value::Null => {}
        Value::Object(object) => {
            for (name, value) in object
                .iter()
                .filter(|(name, _)| !IGNORED_FIELDS.contains(&name.as_str()))
            {
                flatten(format!("{path}.{name}"), value, fields);
            }
        }
        Value::Array(array) => {
            for (index, item) in array.iter().enumerate() {
                // The order of a list in a status depends on the order of the writes.
                let name = [&item["name"], &item["type"], item]
                    .into_iter()
                    .find_map(Value::as_str);
                let key = name
                    .filter(|_| path.contains(" .status."))
                    .map_or_else(|| index.to_string(), str::to_owned);
                flatten(format!("{path}[{key}]"), item, fields);
            }
        }
        scalar => drop(fields.insert(path, scalar.to_string())),
    }
}

/// Describes each field in which two snapshots differ.
pub(super) fn differences(actual: &Snapshot, expected: &Snapshot) -> Vec<String> {
    let paths: BTreeSet<&String> = actual.keys().chain(expected.keys()).collect();
    let differing = paths.into_iter().filter_map(|path| {
        let [actual, expected] =
            [actual, expected].map(|s| s.get(path).map_or("absent", String::as_str));
        (actual != expected).then(|| format!("{path} is {actual}, but without faults {expected}"))
    });
    differing.collect()
}
