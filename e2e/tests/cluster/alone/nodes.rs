//! Tests instance placement and residency enforcement when nodes are cordoned, drained or
//! relabeled.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::failover::inject::TargetPod;
use domicile_benchmarks::residency::failovers;
use domicile_benchmarks::residency::fixture::{REGION_LABEL, ResidencyFixture, patch_node_labels};
use domicile_benchmarks::residency::history::StatusHistory;
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, Instance, TestNamespace, condition, instances, wait_for,
    wait_for_deletion,
};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{DynamicObject, EvictParams, ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::{DEFAULT_PLACEMENT, relax_failure_detection, wait_for_sql_result};

/// An instance waits while no permitted node is available. An instance whose node moves to a
/// forbidden region is stopped and recreated in a permitted one. It is not promoted, even if its
/// verified region label is forged and the primary fails.
#[tokio::test]
async fn never_places_keeps_or_promotes_instance_out_of_policy() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-nodes").await?;
    set_cordoned(&harness, &EAST_NODES, true).await?;
    let outcome = instance_waits_for_permitted_node(&scope).await;
    set_cordoned(&harness, &EAST_NODES, false).await?;
    outcome?;
    let store = scope.wait_for_ready("consumers").await?;

    scope.start_client("east", "us-east-1", "consumers").await?;
    scope
        .client_sql("east", "create table seen as select 1 as id")
        .await?;
    let primary = store.data["status"]["primary"].as_str().unwrap_or_default();
    let members = instances(&store)?;
    let is_west_standby = |i: &&Instance| i.region == "us-west" && i.name != primary;
    let standby = members
        .iter()
        .find(is_west_standby)
        .context("no standby in us-west")?;
    let outcome = violating_instance_is_fenced_and_replaced(&scope, standby, primary).await;
    let original_labels = json!({ REGION_LABEL: "us-west-2" });
    patch_node_labels(&harness, &standby.node, &original_labels).await?;
    outcome?;
    // Once its node is permitted again, the old instance is surplus and is removed like any other
    // that the spec does not need.
    scope
        .wait_for_store("consumers", DEFAULT_TIMEOUT, |s| {
            ["Ready", "Resident"]
                .iter()
                .all(|kind| condition(s, kind).is_some_and(|c| c.0 == "True"))
                && instances(s).is_ok_and(|members| members.len() == 3)
        })
        .await?;
    scope.remove_in_background().await
}

const VERIFIED_REGION_LABEL: &str = "node-restriction.kubernetes.io/domicile-region";

const EAST_NODES: [&str; 2] = ["e1", "e2"];

/// Cordons or uncordons nodes, and waits until their taints reflect the change.
pub(super) async fn set_cordoned(harness: &Harness, names: &[&str], cordoned: bool) -> Result<()> {
    let nodes: Api<Node> = Api::all(harness.client());
    for node in names.iter().copied() {
        let patch = Patch::Merge(json!({ "spec": { "unschedulable": cordoned } }));
        nodes.patch(node, &PatchParams::default(), &patch).await?;
        wait_for(nodes.clone(), node, |n: &Node| {
            // The node controller updates the taint shortly after the flag changes.
            n.spec.as_ref().is_some_and(|s| {
                s.taints
                    .iter()
                    .flatten()
                    .any(|t| t.key == "node.kubernetes.io/unschedulable")
                    == cordoned
            })
        })
        .await?;
    }
    Ok(())
}

async fn instance_waits_for_permitted_node(scope: &TestNamespace) -> Result<()> {
    scope
        .apply(
            &scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |store| {
                store["spec"]["deletionPolicy"] = json!("Retain");
            }),
        )
        .await?;
    let store = scope
        .wait_for_store("consumers", DEFAULT_TIMEOUT, |s| {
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
    let volumes = scope
        .owned_names::<PersistentVolumeClaim>("consumers")
        .await?;
    ensure!(volumes.len() == 2, "expected exactly two PVCs: {volumes:?}");
    Ok(())
}

async fn violating_instance_is_fenced_and_replaced(
    scope: &TestNamespace,
    standby: &Instance,
    primary: &str,
) -> Result<()> {
    let victim = TargetPod::find(scope, primary).await?;
    let history = StatusHistory::start(scope);
    let started_at = Instant::now();
    let forged = json!({ REGION_LABEL: "eu-central-1", VERIFIED_REGION_LABEL: "us-west" });
    patch_node_labels(scope.harness(), &standby.node, &forged).await?;
    let resident = |reason: &'static str| {
        move |s: &DynamicObject| condition(s, "Resident").is_some_and(|c| c.1 == reason)
    };
    let violating_store = scope
        .wait_for_store("consumers", DEFAULT_TIMEOUT, resident("Outside"))
        .await?;
    // The killed primary is now the only instance that is eligible for promotion.
    victim.kill_postmaster()?;
    println!("detected after {:.1} s", started_at.elapsed().as_secs_f64());
    let (_, _, message) =
        condition(&violating_store, "Resident").context("no Resident condition")?;
    ensure!(
        message.contains(&format!(
            "{} is on node {}: region eu-central is not permitted for Standby by ResidencyPolicy e2e-records (basis Policy: End-to-end tests)",
            standby.name, standby.node
        )),
        "{message}"
    );
    let fenced = scope
        .wait_for_store("consumers", DEFAULT_TIMEOUT, resident("Fenced"))
        .await?;
    println!("stopped after {:.1} s", started_at.elapsed().as_secs_f64());
    let (status, _, message) = condition(&fenced, "Resident").context("no Resident")?;
    ensure!(
        status == "False" && message.contains("delete the PVC"),
        "{message}"
    );
    let recovered = scope
        .wait_for_store("consumers", DEFAULT_TIMEOUT, |s| {
            s.data["status"]["summary"] == "3/3"
                && instances(s).is_ok_and(|all| all.iter().all(|i| i.name != standby.name))
        })
        .await?;
    println!(
        "recovered after {:.1} s",
        started_at.elapsed().as_secs_f64()
    );
    ensure!(
        condition(&recovered, "Resident").is_some_and(|c| c.1 == "Fenced"),
        "the Resident condition should still report the fenced volume"
    );
    let observations = history.since("consumers", started_at);
    ensure!(
        observations.iter().any(|s| s.term > observations[0].term),
        "no instance was elected in a later term: {observations:?}"
    );
    ensure!(
        observations.iter().all(|s| s.primary != standby.name),
        "the violating instance was promoted: {observations:?}"
    );
    for i in instances(&recovered)? {
        ensure!(i.node != standby.node, "{} is on {}", i.name, i.node);
        wait_for_sql_result(scope, &i.name, "select count(*) from seen", "1").await?;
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
#[ignore = "make soak: clones and removes a temporary standby"]
async fn drains_node_of_two_instance_store_without_blocking_writes() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-drained").await?;
    let standby = create_two_instance_store(&scope).await?;
    let node = [standby.node.as_str()];
    set_cordoned(&harness, &node, true).await?;
    let outcome = evict_standby_and_write(&scope, &standby).await;
    set_cordoned(&harness, &node, false).await?;
    outcome?;
    wait_for_two_instances(&scope).await?;
    scope.remove_in_background().await
}

/// Creates the store `books`, whose commits need both instances, and returns its standby.
pub(super) async fn create_two_instance_store(scope: &TestNamespace) -> Result<Instance> {
    scope
        .apply(&scope.store_manifest("books", &[("us-west", 2)], |store| {
            relax_failure_detection(store);
            store["spec"]["durability"] = json!("Required");
            store["spec"]["deletionPolicy"] = json!("Retain");
        }))
        .await?;
    let store = scope.wait_for_ready("books").await?;
    let primary = store.data["status"]["primary"].as_str().unwrap_or_default();
    let mut members = instances(&store)?.into_iter();
    members.find(|i| i.name != primary).context("no standby")
}

/// Waits until both original instances are back and the temporary standby is gone.
pub(super) async fn wait_for_two_instances(scope: &TestNamespace) -> Result<()> {
    scope
        .wait_for_store("books", DEFAULT_TIMEOUT, |s| {
            condition(s, "Ready").is_some_and(|c| c.0 == "True")
                && s.data["status"]["summary"] == "2/2"
        })
        .await?;
    // The temporary standby is now surplus, and the operator deletes its PVC.
    wait_for_deletion(scope.api::<PersistentVolumeClaim>(), "books-3").await
}

/// Waits until the temporary standby is ready and the PodDisruptionBudget allows an eviction.
pub(super) async fn wait_for_eviction_allowed(scope: &TestNamespace) -> Result<()> {
    scope
        .wait_for_store("books", DEFAULT_TIMEOUT, |s| {
            s.data["status"]["summary"] == "3/3"
        })
        .await?;
    // The PDB's status lags until the disruption controller has observed the new pod.
    let allows_disruption = |b: &PodDisruptionBudget| {
        b.status
            .as_ref()
            .is_some_and(|s| s.disruptions_allowed > Some(0))
    };
    wait_for(scope.api(), "books", allows_disruption).await?;
    Ok(())
}

pub(super) async fn evict_standby_and_write(
    scope: &TestNamespace,
    standby: &Instance,
) -> Result<()> {
    wait_for_eviction_allowed(scope).await?;
    let pods = scope.api::<Pod>();
    pods.evict(&standby.name, &EvictParams::default()).await?;
    scope
        .wait_for_store("books", DEFAULT_TIMEOUT, |s| {
            s.data["status"]["summary"] == "2/3" || s.data["status"]["summary"] == "1/2"
        })
        .await?;
    let primary = scope.primary("books").await?;
    scope
        .sql(&primary, "app", "create table after_eviction (id int)")
        .await?;
    Ok(())
}

/// Runs 12 of the 300 failovers that `make bench-residency` runs.
#[tokio::test]
#[ignore = "make soak: four rounds over three stores"]
async fn never_promotes_on_node_with_stale_or_forged_labels() -> Result<()> {
    let fixture = ResidencyFixture::set_up(Harness::attach().await?).await?;
    let (mut promoted, mut violations) = (0, Vec::new());
    let mut outcome = Ok(());
    for seed in 1..=4 {
        match Box::pin(failovers::run_round(&fixture, seed)).await {
            Ok(results) => {
                for result in results {
                    println!("{result:?}");
                    promoted += result.promoted.len();
                    violations.extend(result.violations.iter().map(|v| format!("{v}: {result:?}")));
                }
            }
            Err(e) => {
                outcome = Err(e.context(format!("round {seed}")));
                break;
            }
        }
    }
    // Later tests need the operator's original settings, even if this one has failed.
    fixture.tear_down().await?;
    outcome?;
    ensure!(violations.is_empty(), "{violations:#?}");
    // One round affects only a single node, which leaves each store two instances to choose from.
    ensure!(promoted >= 3, "too few failovers: {promoted}");
    Ok(())
}
