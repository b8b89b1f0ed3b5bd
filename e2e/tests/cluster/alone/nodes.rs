//! Tests instance placement and residency enforcement when nodes are cordoned, drained or
//! relabeled.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use e2e::failover::inject::Victim;
use e2e::harness::{Harness, Instance, PATIENCE, Scope, condition, gone, instances, wait_for};
use e2e::residency::failovers;
use e2e::residency::ground::Ground;
use e2e::residency::history::History;
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DynamicObject, EvictParams, ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::{SAMPLE, sql_until};

/// An instance waits while no permitted node is available. An instance whose node moves to a
/// forbidden region is stopped and recreated in a permitted one. It is not promoted, even if its
/// verified region label is forged and the primary fails.
#[tokio::test]
async fn no_copy_is_made_stays_or_takes_over_outside() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-nodes").await?;
    cordon(&harness, &EAST, true).await?;
    let outcome = waits_for_a_lawful_node(&scope).await;
    cordon(&harness, &EAST, false).await?;
    outcome?;
    let store = scope.wait_ready("consumers").await?;

    scope.client("east", "us-east-1", "consumers").await?;
    scope
        .client_sql("east", "create table seen as select 1 as id")
        .await?;
    let primary = store.data["status"]["primary"].as_str().unwrap_or_default();
    let all = instances(&store)?;
    let west = |i: &&Instance| i.region == "us-west" && i.name != primary;
    let standby = all.iter().find(west).context("no standby in us-west")?;
    let outcome = is_made_again_inside(&scope, standby, primary).await;
    let home = json!({ REGION: "us-west-2" });
    label(&harness, &standby.node, &home).await?;
    outcome?;
    // Once its node is permitted again, the old instance is surplus and is removed like any other
    // that the spec does not need.
    scope
        .wait("consumers", PATIENCE, |s| {
            ["Ready", "Resident"]
                .iter()
                .all(|kind| condition(s, kind).is_some_and(|c| c.0 == "True"))
                && instances(s).is_ok_and(|all| all.len() == 3)
        })
        .await?;
    scope.leave().await
}

const REGION: &str = "topology.kubernetes.io/region";
const STAMP: &str = "node-restriction.kubernetes.io/domicile-region";

async fn label(harness: &Harness, node: &str, labels: &Value) -> Result<()> {
    let nodes: Api<Node> = Api::all(harness.client());
    let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
    nodes.patch(node, &PatchParams::default(), &patch).await?;
    Ok(())
}

const EAST: [&str; 2] = ["e1", "e2"];

/// Cordons or uncordons nodes, and waits until their taints reflect the change.
async fn cordon(harness: &Harness, names: &[&str], on: bool) -> Result<()> {
    let nodes: Api<Node> = Api::all(harness.client());
    for node in names.iter().copied() {
        let patch = Patch::Merge(json!({ "spec": { "unschedulable": on } }));
        nodes.patch(node, &PatchParams::default(), &patch).await?;
        wait_for(nodes.clone(), node, |n: &Node| {
            // The node controller updates the taint shortly after the flag changes.
            n.spec.as_ref().is_some_and(|s| {
                s.taints
                    .iter()
                    .flatten()
                    .any(|t| t.key == "node.kubernetes.io/unschedulable")
                    == on
            })
        })
        .await?;
    }
    Ok(())
}

async fn waits_for_a_lawful_node(scope: &Scope) -> Result<()> {
    scope
        .apply(&scope.manifest("consumers", &SAMPLE, |store| {
            store["spec"]["deletionPolicy"] = json!("Retain");
        }))
        .await?;
    let store = scope
        .wait("consumers", PATIENCE, |s| {
            s.data["status"]["summary"] == "2/3"
                && condition(s, "Ready").is_some_and(|c| c.1 == "NoLawfulNode")
                && condition(s, "Available").is_some_and(|c| c.0 == "True")
        })
        .await?;
    let (_, _, message) = condition(&store, "Ready").context("no Ready condition")?;
    ensure!(
        message.contains("instance(s) waiting for a node in region us-east")
            && message.contains("does not fall back to another region"),
        "{message}"
    );
    ensure!(
        condition(&store, "Resident").is_some_and(|c| c.0 == "True"),
        "the placed instances should comply with the policy"
    );
    for pod in scope.api::<Pod>().list(&ListParams::default()).await? {
        let node = pod.spec.and_then(|s| s.node_name).unwrap_or_default();
        ensure!(node.starts_with('w'), "placed outside us-west: {node}");
    }
    let volumes = scope.owned::<PersistentVolumeClaim>("consumers").await?;
    ensure!(volumes.len() == 2, "expected exactly two PVCs: {volumes:?}");
    Ok(())
}

async fn is_made_again_inside(scope: &Scope, standby: &Instance, primary: &str) -> Result<()> {
    let victim = Victim::find(scope, primary).await?;
    let history = History::begin(scope);
    let begin = Instant::now();
    let forged = json!({ REGION: "eu-central-1", STAMP: "us-west" });
    label(scope.harness(), &standby.node, &forged).await?;
    let resident = |reason: &'static str| {
        move |s: &DynamicObject| condition(s, "Resident").is_some_and(|c| c.1 == reason)
    };
    let found = scope
        .wait("consumers", PATIENCE, resident("Outside"))
        .await?;
    // The killed primary is now the only instance that is eligible for promotion.
    victim.kill_postmaster()?;
    println!("detected after {:.1} s", begin.elapsed().as_secs_f64());
    let (_, _, message) = condition(&found, "Resident").context("no Resident condition")?;
    ensure!(
        message.contains(&format!(
            "{} is on node {}: region eu-central is not permitted for Standby by ResidencyPolicy e2e-records (basis Policy: End-to-end tests)",
            standby.name, standby.node
        )),
        "{message}"
    );
    let fenced = scope
        .wait("consumers", PATIENCE, resident("Fenced"))
        .await?;
    println!("stopped after {:.1} s", begin.elapsed().as_secs_f64());
    let (status, _, message) = condition(&fenced, "Resident").context("no Resident")?;
    ensure!(
        status == "False" && message.contains("delete the PVC"),
        "{message}"
    );
    let whole = scope
        .wait("consumers", PATIENCE, |s| {
            s.data["status"]["summary"] == "3/3"
                && instances(s).is_ok_and(|all| all.iter().all(|i| i.name != standby.name))
        })
        .await?;
    println!("recovered after {:.1} s", begin.elapsed().as_secs_f64());
    ensure!(
        condition(&whole, "Resident").is_some_and(|c| c.1 == "Fenced"),
        "the Resident condition should still report the fenced volume"
    );
    let seen = history.since("consumers", begin);
    ensure!(
        seen.iter().any(|s| s.term > seen[0].term),
        "no instance was elected in a later term: {seen:?}"
    );
    ensure!(
        seen.iter().all(|s| s.primary != standby.name),
        "the violating instance was promoted: {seen:?}"
    );
    for i in instances(&whole)? {
        ensure!(i.node != standby.node, "{} is on {}", i.name, i.node);
        sql_until(scope, &i.name, "select count(*) from seen", "1").await?;
    }
    for pod in scope.api::<Pod>().list(&ListParams::default()).await? {
        let name = pod.name_any();
        let node = pod.spec.and_then(|s| s.node_name).unwrap_or_default();
        ensure!(node != standby.node, "{name} is on {node}");
    }
    scope
        .api::<PersistentVolumeClaim>()
        .get(&standby.name)
        .await
        .context("the PVC should be retained, because only FenceAndErase deletes it")?;
    Ok(())
}

/// Every commit needs both instances, and their volumes are node-local. The drain waits for a
/// temporary standby, so that writes are never blocked.
#[tokio::test]
async fn a_node_is_emptied_while_a_store_needs_both_of_its_instances() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-emptied").await?;
    scope
        .apply(&scope.manifest("books", &[("us-west", 2)], |store| {
            store["spec"]["durability"] = json!("Required");
            store["spec"]["deletionPolicy"] = json!("Retain");
        }))
        .await?;
    let store = scope.wait_ready("books").await?;
    let primary = store.data["status"]["primary"].as_str().unwrap_or_default();
    let all = instances(&store)?;
    let standby = all
        .iter()
        .find(|i| i.name != primary)
        .context("no standby")?;
    let node = [standby.node.as_str()];
    cordon(&harness, &node, true).await?;
    let outcome = is_emptied(&scope, standby).await;
    cordon(&harness, &node, false).await?;
    outcome?;
    scope
        .wait("books", PATIENCE, |s| {
            condition(s, "Ready").is_some_and(|c| c.0 == "True")
                && s.data["status"]["summary"] == "2/2"
        })
        .await?;
    // The temporary standby is now surplus, and the operator deletes its PVC.
    gone(scope.api::<PersistentVolumeClaim>(), "books-3").await?;
    scope.leave().await
}

async fn is_emptied(scope: &Scope, standby: &Instance) -> Result<()> {
    scope
        .wait("books", PATIENCE, |s| s.data["status"]["summary"] == "3/3")
        .await?;
    // The PDB's status lags until the disruption controller has observed the new pod.
    let budget = |b: &PodDisruptionBudget| {
        b.status
            .as_ref()
            .is_some_and(|s| s.disruptions_allowed > Some(0))
    };
    wait_for(scope.api(), "books", budget).await?;
    let pods = scope.api::<Pod>();
    pods.evict(&standby.name, &EvictParams::default()).await?;
    scope
        .wait("books", PATIENCE, |s| {
            s.data["status"]["summary"] == "2/3" || s.data["status"]["summary"] == "1/2"
        })
        .await?;
    let primary = scope.primary("books").await?;
    scope
        .sql(&primary, "app", "create table goes_on (id int)")
        .await?;
    Ok(())
}

/// Runs 12 of the 300 failovers that `make bench-residency` runs.
#[tokio::test]
#[ignore = "make soak: four rounds over three stores"]
async fn nobody_is_promoted_where_labels_are_stale_or_forged() -> Result<()> {
    let ground = Ground::make(Harness::attach().await?).await?;
    let (mut promoted, mut wrong) = (0, Vec::new());
    let mut outcome = Ok(());
    for seed in 1..=4 {
        match Box::pin(failovers::round(&ground, seed)).await {
            Ok(all) => {
                for one in all {
                    println!("{one:?}");
                    promoted += one.promoted.len();
                    wrong.extend(one.violations.iter().map(|v| format!("{v}: {one:?}")));
                }
            }
            Err(e) => {
                outcome = Err(e.context(format!("round {seed}")));
                break;
            }
        }
    }
    ground.heal().await?;
    outcome?;
    ensure!(wrong.is_empty(), "{wrong:#?}");
    // One round affects only a single node, which leaves each store two instances to choose from.
    ensure!(promoted >= 3, "too few failovers: {promoted}");
    ground.leave().await
}
