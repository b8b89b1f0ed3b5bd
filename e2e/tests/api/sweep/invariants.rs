//! The invariants that must hold at every write of the operator.
//!
//! They read the API server directly and share no logic with the operator, so neither a stale cache
//! nor a wrong rule in the operator can hide a violation.

use anyhow::{Result, ensure};
use domicile::api::labels;
use domicile_testbed::topology::REGIONS;
use hyper::Method;
use serde_json::Value;

use super::namespace::{
    EVENTS, PODS, POLICIES, PVCS, RunNamespace, STORES, is_ready, is_terminating, items, label,
    name_of, text,
};
use super::request::ApiRequest;

/// Checks that the object that a write has stored allows no location outside the policy.
pub(super) async fn check_placement(
    namespace: &RunNamespace,
    request: &ApiRequest,
    stored: &[u8],
) -> Result<()> {
    let object: Value;
    let (data, regions) = match (
        request.method.as_str(),
        request.resource.as_str(),
        request.subresource.as_str(),
    ) {
        ("POST", "pods", "") => ("Standby", eligible_regions(&request.body["spec"])),
        ("POST", "persistentvolumeclaims", "") => {
            ("Standby", vec![label(&request.body, labels::REGION)])
        }
        ("POST" | "PATCH" | "PUT", "deployments", "") => {
            object = serde_json::from_slice(stored)?;
            let is_worker = label(&object, labels::COMPONENT) == "worker";
            let data = if is_worker { "Worker" } else { "Gateway" };
            (data, eligible_regions(&object["spec"]["template"]["spec"]))
        }
        (_, "privacydatastores", "status") => {
            let status = &request.body["status"];
            let candidates = items(&status["instances"])
                .filter(|i| i["mayBePrimary"] == true || i["name"] == status["primary"]);
            (
                "Primary",
                candidates.filter_map(|i| i["region"].as_str()).collect(),
            )
        }
        _ => return Ok(()),
    };
    let policy = namespace.get(POLICIES, "NS").await?;
    for region in regions {
        ensure!(
            permits(&policy, data, region),
            "placement: the policy permits no {data} in {region}"
        );
    }
    Ok(())
}

fn permits(policy: &Value, data: &str, region: &str) -> bool {
    items(&policy["spec"]["permits"])
        .any(|permit| permit["data"] == data && items(&permit["regions"]).any(|r| r == region))
}

/// Returns the regions in which the scheduler may place a pod.
fn eligible_regions(pod_spec: &Value) -> Vec<&'static str> {
    let required =
        &pod_spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let excludes = |term: &Value, key: &str, value: &str| {
        items(&term["matchExpressions"]).any(|e| {
            e["key"] == key && e["operator"] == "In" && items(&e["values"]).all(|v| v != value)
        })
    };
    let eligible = REGIONS.iter().filter(|region| {
        required.is_null()
            || items(&required["nodeSelectorTerms"]).any(|term| {
                !excludes(term, labels::NODE_REGION, region.name)
                    && !excludes(term, labels::NODE_TOPOLOGY_REGION, region.label)
            })
    });
    eligible.map(|region| region.name).collect()
}

/// Checks a deletion against the state just before it is sent.
pub(super) async fn check_deletion(namespace: &RunNamespace, request: &ApiRequest) -> Result<()> {
    if request.method != Method::DELETE {
        return Ok(());
    }
    match request.resource.as_str() {
        "persistentvolumeclaims" => check_pvc_deletion(namespace, &request.name).await?,
        "pods" => check_pod_deletion(namespace, &request.name).await?,
        _ => {}
    }
    ensure!(
        request.body["preconditions"]["uid"].is_string(),
        "deletion: the request has no UID precondition"
    );
    Ok(())
}

/// A PVC may be deleted only for a decision that is already stored in the API server.
async fn check_pvc_deletion(namespace: &RunNamespace, name: &str) -> Result<()> {
    let pvc = namespace.get(PVCS, name).await?;
    if is_terminating(&pvc) {
        return Ok(());
    }
    let store = namespace.get(STORES, label(&pvc, labels::STORE)).await?;
    let deletes_volumes = store["spec"]["deletionPolicy"] == "Delete";
    if deletes_volumes && is_terminating(&store) {
        return Ok(());
    }
    ensure!(
        !is_voter(&store, name),
        "deletion: the PVC belongs to a voter"
    );
    let pvcs = namespace.list(PVCS).await?;
    let remaining = pvcs.iter().filter(|pvc| !is_terminating(pvc));
    if deletes_volumes && remaining.count() > desired_instances(&store) {
        return Ok(());
    }
    let policy = namespace.get(POLICIES, "NS").await?;
    ensure!(
        policy["spec"]["onViolation"] == "FenceAndErase"
            && !permits(&policy, "Standby", label(&pvc, labels::REGION)),
        "deletion: neither the store nor the policy asks for the deletion of the PVC"
    );
    let marks = [labels::LEAVES_SINCE, labels::TOLERATED_SINCE];
    ensure!(
        marks
            .iter()
            .any(|mark| pvc["metadata"]["annotations"][mark].is_string()),
        "deletion: the violation is not recorded on the PVC"
    );
    let events = namespace
        .list(&format!("{EVENTS}?fieldSelector=reason%3DErased"))
        .await?;
    ensure!(
        events
            .iter()
            .any(|event| text(&event["message"]).contains(&format!("PVC {name} "))),
        "deletion: no Erased event records the decision"
    );
    Ok(())
}

/// A ready voter may be stopped only while all other voters are ready.
async fn check_pod_deletion(namespace: &RunNamespace, name: &str) -> Result<()> {
    let pods = namespace.list(PODS).await?;
    let is_serving = |name: &str| pods.iter().any(|pod| name_of(pod) == name && is_ready(pod));
    for store in namespace.list(STORES).await? {
        if is_serving(name) && is_voter(&store, name) {
            let down: Vec<&str> = voters(&store).filter(|voter| !is_serving(voter)).collect();
            ensure!(
                down.is_empty(),
                "availability: a voter is stopped while {down:?} is down"
            );
        }
    }
    Ok(())
}

fn voters(store: &Value) -> impl Iterator<Item = &str> {
    items(&store["status"]["configuration"]["voters"]).filter_map(|id| text(id).split('/').next())
}

fn is_voter(store: &Value, name: &str) -> bool {
    voters(store).any(|voter| voter == name)
}

fn desired_instances(store: &Value) -> usize {
    let counts = items(&store["spec"]["placement"]).filter_map(|p| p["instances"].as_u64());
    counts.sum::<u64>() as usize
}
