//! Tests that a drill's shadow workflow is reconciled like any other, but stays isolated from real
//! workflows.

use kube::ResourceExt;
use serde_json::{Value, json};
use std::sync::Arc;

use super::super::build::retained_metadata;
use super::super::child_kinds::ChildKind;
use super::FakeCluster;
use super::sample_cluster;
use crate::drills::shadow_workflow::build_shadow_workflow;
use domicile_api::RightsWorkflow;
use domicile_api::names::rights as names;
use domicile_requests::workflow_file;
use domicile_requests::workflow_file::System;

const RUN_NAME: &str = "drill-0badf00d";

/// Returns a settled cluster with the shadow of the sample workflow.
fn shadow_cluster() -> FakeCluster {
    let mut cluster = sample_cluster();
    let metadata = json!({
        "name": RUN_NAME, "namespace": "ns", "ownerReferences": [{
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill", "name": "first", "uid": "drill-uid",
        }],
    });
    let shadow = build_shadow_workflow(&cluster.observed.workflow, &metadata).unwrap();
    let mut shadow: RightsWorkflow = serde_json::from_value(shadow).unwrap();
    shadow.metadata.uid = Some("twin-uid".into());
    shadow.metadata.generation = Some(1);
    cluster.observed.workflow = Arc::new(shadow);
    cluster.settle();
    cluster
}

#[test]
fn omits_service_settings_of_real_gateway() {
    let mut workflow = RightsWorkflow::clone(&sample_cluster().observed.workflow);
    let service = json!({ "annotations": { "example.com/hostname": "requests.example.com" } });
    workflow.spec.gateway.service = serde_json::from_value(service).unwrap();
    let shadow = build_shadow_workflow(&workflow, &json!({ "name": RUN_NAME })).unwrap();
    assert_eq!(shadow["spec"]["gateway"].get("service"), None);
}

#[test]
fn uses_only_the_drill_database() {
    let cluster = shadow_cluster();
    let config = &cluster.observed.children[&(ChildKind::ConfigMap, names::config(RUN_NAME))];
    let text = config.data["data"]["workflow.json"].as_str().unwrap();
    let config = workflow_file::Workflow::from_json(text).unwrap();
    assert_eq!(config.ledger.name, RUN_NAME);
    let [target] = &config.targets[..] else {
        panic!("{:?}", config.targets)
    };
    let System::PostgreSql { store, .. } = &target.system else {
        panic!("{target:?}")
    };
    assert_eq!(store.as_ref().unwrap().name, RUN_NAME);
    let rights = &cluster.observed.stores["main"]
        .status
        .as_ref()
        .unwrap()
        .rights;
    let access: Value = json!(rights);
    assert_eq!(
        access,
        json!([{ "workflow": RUN_NAME, "ledger": true, "drill": true, "tables": [{ "table": "people", "delete": true }] }])
    );
}

#[test]
fn gateway_allows_drill_client_and_metrics_are_not_scraped() {
    let cluster = shadow_cluster();
    let deployments = cluster.observed.children.iter();
    let deployments = deployments.filter(|((kind, _), _)| *kind == ChildKind::Deployment);
    let mut count = 0;
    for ((_, name), deployment) in deployments {
        let container = &deployment.data["spec"]["template"]["spec"]["containers"][0];
        let ports = container["ports"].as_array().unwrap();
        assert!(ports.iter().all(|p| p["name"] != "http"), "{ports:?}");
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            let port = &container[probe]["httpGet"]["port"];
            assert!(ports.iter().any(|p| p["name"] == *port), "{name} {probe}");
        }
        let command = container["command"].to_string();
        let gateway = *name == names::gateway(RUN_NAME);
        let allow_flag = format!("\"--allow-cn\",\"{RUN_NAME}\"");
        assert_eq!(command.contains(&allow_flag), gateway, "{command}");
        count += 1;
    }
    assert_eq!(count, 3);
}

#[test]
fn is_deleted_with_its_keys_despite_open_requests() {
    let mut cluster = shadow_cluster();
    cluster.ledger.open = 5;
    cluster.ledger.empty = false;
    cluster.tick();
    let keys = retained_metadata(&cluster.observed.workflow, &names::keys(RUN_NAME));
    assert_eq!(keys["ownerReferences"][0]["uid"], "twin-uid");
    let mut real = (*cluster.observed.workflow).clone();
    real.metadata.owner_references = None;
    assert!(retained_metadata(&real, "k")["ownerReferences"].is_null());
    cluster.delete_workflow();
    cluster.settle();
    assert!(cluster.observed.workflow.finalizers().is_empty());
    assert!(cluster.observed.gateway_binding.is_none());
    let status = cluster.observed.stores["main"].status.as_ref().unwrap();
    assert!(status.rights.is_empty());
}

#[test]
fn omits_cloud_identity_and_buckets_of_real_workers() {
    let mut workflow = RightsWorkflow::clone(&sample_cluster().observed.workflow);
    let account = json!({ "annotations": { "iam.gke.io/gcp-service-account": "production" } });
    workflow.spec.workers.service_account = serde_json::from_value(account).unwrap();
    let target = json!({ "name": "photos", "type": "GCS", "gcs": { "bucket": "production", "workloadIdentity": true } });
    workflow
        .spec
        .targets
        .push(serde_json::from_value(target).unwrap());
    let shadow = build_shadow_workflow(&workflow, &json!({ "name": RUN_NAME })).unwrap();
    assert!(!shadow.to_string().contains("production"), "{shadow}");
}
