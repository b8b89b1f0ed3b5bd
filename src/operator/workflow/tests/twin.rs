//! Tests that a drill's shadow workflow is reconciled like any other, but stays isolated from real
//! workflows.

use kube::ResourceExt;
use serde_json::{Value, json};
use std::sync::Arc;

use super::super::build::metadata_of_kept;
use super::super::child_kinds::ChildKind;
use super::World;
use super::sample;
use crate::drills::twin::twin_of;
use domicile_api::RightsWorkflow;
use domicile_api::names::rights as names;
use domicile_ledger::workflow_file;
use domicile_ledger::workflow_file::System;

const RUN: &str = "drill-0badf00d";

/// Returns a settled cluster with the shadow of the sample workflow.
fn twin() -> World {
    let mut world = sample();
    let metadata = json!({
        "name": RUN, "namespace": "ns", "ownerReferences": [{
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill", "name": "first", "uid": "drill-uid",
        }],
    });
    let made = twin_of(&world.seen.workflow, &metadata).unwrap();
    let mut made: RightsWorkflow = serde_json::from_value(made).unwrap();
    made.metadata.uid = Some("twin-uid".into());
    made.metadata.generation = Some(1);
    world.seen.workflow = Arc::new(made);
    world.settle();
    world
}

#[test]
fn it_rests_on_the_drills_database_alone() {
    let world = twin();
    let config = &world.seen.children[&(ChildKind::ConfigMap, names::config(RUN))];
    let text = config.data["data"]["workflow.json"].as_str().unwrap();
    let config: workflow_file::Workflow = serde_json::from_str(text).unwrap();
    assert_eq!(config.ledger.name, RUN);
    let [target] = &config.targets[..] else {
        panic!("{:?}", config.targets)
    };
    let System::PostgreSql { store, .. } = &target.system else {
        panic!("{target:?}")
    };
    assert_eq!(store.as_ref().unwrap().name, RUN);
    let rights = &world.seen.stores["main"].status.as_ref().unwrap().rights;
    let said: Value = json!(rights);
    assert_eq!(
        said,
        json!([{ "workflow": RUN, "ledger": true, "drill": true, "tables": [{ "table": "people", "delete": true }] }])
    );
}

#[test]
fn its_gateway_knows_the_drills_client_and_nobody_collects_its_metrics() {
    let world = twin();
    let deployments = world.seen.children.iter();
    let deployments = deployments.filter(|((kind, _), _)| *kind == ChildKind::Deployment);
    let mut count = 0;
    for ((_, name), found) in deployments {
        let container = &found.data["spec"]["template"]["spec"]["containers"][0];
        let ports = container["ports"].as_array().unwrap();
        assert!(ports.iter().all(|p| p["name"] != "http"), "{ports:?}");
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            let port = &container[probe]["httpGet"]["port"];
            assert!(ports.iter().any(|p| p["name"] == *port), "{name} {probe}");
        }
        let command = container["command"].to_string();
        let gateway = *name == names::gateway(RUN);
        let known = format!("\"--allow-cn\",\"{RUN}\"");
        assert_eq!(command.contains(&known), gateway, "{command}");
        count += 1;
    }
    assert_eq!(count, 3);
}

#[test]
fn it_goes_at_once_with_all_that_is_open_and_its_keys() {
    let mut world = twin();
    world.ledger.open = 5;
    world.ledger.empty = false;
    world.run();
    let keys = metadata_of_kept(&world.seen.workflow, &names::keys(RUN));
    assert_eq!(keys["ownerReferences"][0]["uid"], "twin-uid");
    let mut real = (*world.seen.workflow).clone();
    real.metadata.owner_references = None;
    assert!(metadata_of_kept(&real, "k")["ownerReferences"].is_null());
    world.deleted();
    world.settle();
    assert!(world.seen.workflow.finalizers().is_empty());
    assert!(world.seen.binding.is_none());
    let status = world.seen.stores["main"].status.as_ref().unwrap();
    assert!(status.rights.is_empty());
}
