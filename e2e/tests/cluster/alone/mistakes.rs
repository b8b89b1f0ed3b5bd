//! Tests that mistakes in the residency configuration never take a store down.
//!
//! A client writes continuously. While a mistake is in place, no instance is stopped and the store
//! reports the problem. Once the mistake is reverted the store recovers fully, even if a pod was
//! deleted meanwhile and could not be rescheduled.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::failover::inject::{operator_replicas, scale_operator};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, condition};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::{DEFAULT_PLACEMENT, relax_failure_detection};

const STORE: &str = "consumers";
const NAMESPACE: &str = "e2e-mistakes";
const REGION_LABEL: &str = "topology.kubernetes.io/region";
/// How long to wait before checking that no instance is stopped. Immediate enforcement has a delay
/// of two seconds.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(5);
/// Twice the slowest switchover observed, and the longest acceptable gap even on a busy machine.
const MAX_COMMIT_GAP: Duration = Duration::from_secs(30);

const DELETE_REGION_GUARDS_ARGS: [&str; 5] = [
    "delete",
    "validatingadmissionpolicybinding",
    "domicile-region-change",
    "domicile-region-overlap",
    "--ignore-not-found",
];

/// A configuration mistake, as the kubectl commands that apply and revert it.
struct Mistake {
    name: &'static str,
    apply: Vec<Vec<String>>,
    revert: Vec<Vec<String>>,
    concurrent_fault: ConcurrentFault,
}

#[derive(Clone, Copy, PartialEq)]
enum ConcurrentFault {
    None,
    /// A standby's pod is deleted.
    PodDeleted,
    /// The operator is down when the mistake is applied, and starts afterward.
    OperatorRestart,
}

fn kubectl_args(arguments: &[&str]) -> Vec<String> {
    arguments.iter().map(|&a| a.to_owned()).collect()
}

fn patch_args(kind: &str, name: &str, change: &Value) -> Vec<String> {
    kubectl_args(&[
        "patch",
        kind,
        name,
        "--type=merge",
        "-p",
        &change.to_string(),
    ])
}

fn label_args(node: &str, value: &str) -> Vec<String> {
    kubectl_args(&[
        "label",
        "node",
        node,
        "--overwrite",
        &format!("{REGION_LABEL}={value}"),
    ])
}

/// Returns the commands that delete an object that is in use. They first remove the deletion
/// protection, which a cluster without Domicile's admission policies also lacks.
fn force_delete_commands(kind: &str, name: &str) -> Vec<Vec<String>> {
    let binding = "domicile-protection";
    vec![
        kubectl_args(&["delete", "validatingadmissionpolicybinding", binding]),
        kubectl_args(&["delete", kind, name]),
    ]
}

fn all_mistakes(manifests: &ManifestPaths) -> Vec<Mistake> {
    let regions = || vec![kubectl_args(&["apply", "-f", &manifests.regions])];
    let policy = || vec![kubectl_args(&["apply", "-f", &manifests.policy])];
    let protection = || kubectl_args(&["apply", "-f", &manifests.protection]);
    let prepend = |command: Vec<String>, mut commands: Vec<Vec<String>>| {
        commands.insert(0, command);
        commands
    };
    let patch_node_selector = |change: &Value| {
        let spec = json!({ "spec": { "nodes": change } });
        vec![patch_args("region", "us-west", &spec)]
    };
    let west = ["w1", "w2", "w3"];
    let mistake = |name, apply, revert| Mistake {
        name,
        apply,
        revert,
        concurrent_fault: ConcurrentFault::None,
    };
    let typo = || patch_node_selector(&json!({ "labels": { REGION_LABEL: "us-west2" } }));
    let provider = json!({ "providerIDPrefix": "cloud:///us-west-2" });
    let overlapping_region = manifests.overlapping_region.as_str();
    vec![
        Mistake {
            concurrent_fault: ConcurrentFault::PodDeleted,
            ..mistake("a typo in a Region's label", typo(), regions())
        },
        mistake(
            "a providerID that no node has",
            patch_node_selector(&provider),
            patch_node_selector(&json!({ "providerIDPrefix": null })),
        ),
        mistake(
            "an extra label that no node has",
            patch_node_selector(&json!({ "labels": { "inspected": "yes" } })),
            patch_node_selector(&json!({ "labels": { "inspected": null } })),
        ),
        mistake(
            "another Region claims the same nodes",
            vec![kubectl_args(&["apply", "-f", overlapping_region])],
            vec![kubectl_args(&["delete", "-f", overlapping_region])],
        ),
        mistake(
            "a Region is deleted",
            force_delete_commands("region", "us-west"),
            prepend(protection(), regions()),
        ),
        mistake(
            "the Region CRD is deleted",
            vec![kubectl_args(&["delete", "crd", "regions.domicile.dev"])],
            prepend(
                kubectl_args(&[
                    "apply",
                    "--server-side",
                    "--force-conflicts",
                    "-f",
                    &manifests.region_crd,
                ]),
                regions(),
            ),
        ),
        mistake(
            "the policy is deleted",
            force_delete_commands("residencypolicy", POLICY),
            prepend(protection(), policy()),
        ),
        mistake(
            "the policy no longer permits any instance",
            vec![patch_args(
                "residencypolicy",
                POLICY,
                &json!({ "spec": { "permits": [{ "data": "Backup", "regions": ["us-west"] }] } }),
            )],
            policy(),
        ),
        mistake(
            "the namespace is labeled with a policy that doesn't exist",
            vec![kubectl_args(&[
                "label",
                "namespace",
                NAMESPACE,
                "domicile.dev/residency=missing",
            ])],
            vec![kubectl_args(&[
                "label",
                "namespace",
                NAMESPACE,
                "domicile.dev/residency-",
            ])],
        ),
        mistake(
            "a node reports an unknown region",
            vec![label_args("w1", "nowhere-1")],
            vec![label_args("w1", "us-west-2")],
        ),
        mistake(
            "a controller changes the nodes' region labels to uppercase",
            west.iter().map(|n| label_args(n, "US-WEST-2")).collect(),
            west.iter().map(|n| label_args(n, "us-west-2")).collect(),
        ),
        Mistake {
            concurrent_fault: ConcurrentFault::OperatorRestart,
            ..mistake("a typo while the operator restarts", typo(), regions())
        },
    ]
}

/// Paths of the manifests that apply and revert mistakes.
struct ManifestPaths {
    regions: String,
    region_crd: String,
    protection: String,
    policy: String,
    overlapping_region: String,
}

impl ManifestPaths {
    async fn prepare(harness: &Harness, dir: &Path) -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let repo_path = |path: &str| root.join(path).display().to_string();
        let write_manifest = |name: &str, object: &Value| -> Result<String> {
            let path = dir.join(name);
            std::fs::write(&path, object.to_string())?;
            Ok(path.display().to_string())
        };
        let policy = harness
            .testbed
            .kubectl(&["get", "residencypolicy", POLICY, "-o", "json"])
            .await?;
        let mut policy: Value = serde_json::from_str(&policy)?;
        policy["metadata"] = json!({ "name": POLICY });
        policy["status"] = Value::Null;
        let overlapping_region = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "Region", "metadata": { "name": "e2e-overlapping" },
            "spec": { "nodes": { "labels": { REGION_LABEL: "us-west-2" } } },
        });
        Ok(Self {
            regions: repo_path("config/samples/10-regions.yaml"),
            region_crd: repo_path("crds/domicile.dev_regions.yaml"),
            protection: repo_path("config/admission/protection.yaml"),
            policy: write_manifest("policy.json", &policy)?,
            overlapping_region: write_manifest("overlapping-region.json", &overlapping_region)?,
        })
    }
}

/// Tests the most common mistake, while a pod is deleted.
#[tokio::test]
#[ignore = "make soak: make test checks a wrong label on a node instead"]
async fn store_survives_typo_in_region() -> Result<()> {
    run_mistakes(|mistake| mistake.concurrent_fault == ConcurrentFault::PodDeleted).await
}

#[tokio::test]
#[ignore = "make soak: applies and reverts eleven more mistakes in sequence"]
async fn store_survives_other_configuration_mistakes() -> Result<()> {
    run_mistakes(|mistake| mistake.concurrent_fault != ConcurrentFault::PodDeleted).await
}

async fn run_mistakes(is_selected: fn(&Mistake) -> bool) -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace(NAMESPACE).await?;
    let outcome = async {
        // Remove the admission bindings that would reject most of these mistakes while a store
        // exists.
        harness.testbed.kubectl(&DELETE_REGION_GUARDS_ARGS).await?;
        Box::pin(run_mistakes_under_load(&scope, is_selected)).await
    }
    .await;
    // Later tests need the bindings, whatever the outcome.
    let guards = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/admission/regions.yaml");
    let guards = guards.display().to_string();
    let restored = harness.testbed.kubectl(&["apply", "-f", &guards]).await;
    outcome?;
    restored.context("failed to restore the admission bindings")?;
    scope.remove_in_background().await
}

/// Creates the store and its client, and runs the selected mistakes. Must not panic, because the
/// caller has to clean up.
async fn run_mistakes_under_load(
    scope: &TestNamespace,
    is_selected: fn(&Mistake) -> bool,
) -> Result<()> {
    scope
        .apply(&scope.store_manifest(STORE, &DEFAULT_PLACEMENT, relax_failure_detection))
        .await?;
    scope.wait_for_ready(STORE).await?;
    scope.start_client("app", "us-east-1", STORE).await?;
    scope
        .client_sql("app", "create table writes (at timestamptz default now())")
        .await?;
    let dir = tempfile::tempdir()?;
    let manifests = ManifestPaths::prepare(scope.harness(), dir.path()).await?;
    let longest_gap = Mutex::new(Duration::ZERO);
    let mut failures = Vec::new();
    for mistake in all_mistakes(&manifests).into_iter().filter(is_selected) {
        let outcome = tokio::select! {
            outcome = Box::pin(run_mistake(scope, &mistake)) => outcome,
            writer_result = write_continuously(scope, &longest_gap) => writer_result,
        };
        let gap = std::mem::take(&mut *longest_gap.lock().map_err(|e| anyhow::anyhow!("{e}"))?);
        match outcome {
            Ok(()) if gap < MAX_COMMIT_GAP => {}
            Ok(()) => failures.push(format!("{}: no commit for {gap:.1?}", mistake.name)),
            Err(e) => {
                failures.push(format!("{}: {e:#}", mistake.name));
                // Restore a healthy cluster for the next mistake.
                run_kubectl_commands(scope, &mistake.revert).await?;
                scope
                    .wait_for_store(STORE, DEFAULT_TIMEOUT, is_healthy)
                    .await?;
            }
        }
        println!(
            "{:<62} no commit for {:.1} s",
            mistake.name,
            gap.as_secs_f64()
        );
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

async fn run_kubectl_commands(scope: &TestNamespace, commands: &[Vec<String>]) -> Result<()> {
    for args in commands {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        loop {
            match scope.harness().testbed.kubectl(&args).await {
                Ok(_) => break,
                // A deleted admission policy stays in effect briefly, and the API server does not
                // signal when that ends.
                Err(e)
                    if format!("{e:#}").contains("denied request") && Instant::now() < deadline =>
                {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                Err(e) => return Err(e),
            }
        }
    }
    Ok(())
}

/// Returns whether the store is ready, available and resident, with all three instances.
fn is_healthy(store: &DynamicObject) -> bool {
    let is_true = |kind| condition(store, kind).is_some_and(|c| c.0 == "True");
    is_true("Ready")
        && is_true("Resident")
        && is_true("Available")
        && store.data["status"]["summary"] == "3/3"
}

async fn pod_uids(scope: &TestNamespace) -> Result<BTreeMap<String, String>> {
    let selector = ListParams::default().labels(&format!("domicile.dev/store={STORE}"));
    let list = scope.api::<Pod>().list(&selector).await?;
    let active = list
        .iter()
        .filter(|p| p.metadata.deletion_timestamp.is_none());
    Ok(active
        .map(|p| (p.name_any(), p.uid().unwrap_or_default()))
        .collect())
}

/// Triggers a reconcile of the store and waits for its end, at which the operator restores
/// `observedGeneration`.
async fn wait_for_reconcile(scope: &TestNamespace) -> Result<()> {
    let patch = Patch::Merge(json!({ "status": { "observedGeneration": null } }));
    scope
        .stores()
        .patch_status(STORE, &PatchParams::default(), &patch)
        .await?;
    let is_reconciled = |s: &DynamicObject| s.data["status"]["observedGeneration"].is_i64();
    scope
        .wait_for_store(STORE, DEFAULT_TIMEOUT, is_reconciled)
        .await
        .context("the operator did not reconcile the store")
        .map(drop)
}

async fn run_mistake(scope: &TestNamespace, mistake: &Mistake) -> Result<()> {
    let testbed = &scope.harness().testbed;
    let mut before = pod_uids(scope).await?;
    let replicas = operator_replicas(testbed).await?;
    if mistake.concurrent_fault == ConcurrentFault::OperatorRestart {
        scale_operator(testbed, 0).await?;
    }
    let applied = run_kubectl_commands(scope, &mistake.apply).await;
    if mistake.concurrent_fault == ConcurrentFault::OperatorRestart {
        scale_operator(testbed, replicas).await?;
    }
    applied.context("failed to apply the mistake")?;
    let reports_problem =
        |s: &DynamicObject| condition(s, "Resident").is_some_and(|c| c.0 != "True");
    let store = scope
        .wait_for_store(STORE, DEFAULT_TIMEOUT, reports_problem)
        .await
        .context("the Resident condition never reported the problem")?;
    if mistake.concurrent_fault == ConcurrentFault::PodDeleted {
        let primary = scope.primary(STORE).await?;
        let victim = before.keys().find(|n| **n != primary && !n.ends_with("-3"));
        let victim = victim.context("no standby in us-west")?.clone();
        testbed
            .kubectl(&["delete", "pod", &victim, "-n", &scope.namespace])
            .await?;
        before.remove(&victim);
    }
    // The reconcile that reported the problem would have started the enforcement delay, and one
    // after the delay would stop the instances.
    tokio::time::sleep(OBSERVATION_PERIOD).await;
    wait_for_reconcile(scope).await?;
    let after = pod_uids(scope).await?;
    let stopped: Vec<&String> = before
        .iter()
        .filter(|(name, uid)| after.get(*name) != Some(*uid))
        .map(|(name, _)| name)
        .collect();
    ensure!(
        stopped.is_empty(),
        "stopped: {stopped:?}; {:?}",
        condition(&store, "Resident")
    );
    run_kubectl_commands(scope, &mistake.revert)
        .await
        .context("failed to revert the mistake")?;
    let reverted_at = Instant::now();
    scope
        .wait_for_store(STORE, DEFAULT_TIMEOUT, is_healthy)
        .await
        .context("the store did not recover")?;
    println!(
        "{:<62} recovered after {:.1} s",
        mistake.name,
        reverted_at.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Commits in an endless loop, and records the longest gap between successful commits.
async fn write_continuously(scope: &TestNamespace, longest_gap: &Mutex<Duration>) -> Result<()> {
    let mut last_commit = Instant::now();
    loop {
        // A failed commit is retried, and the time until one succeeds counts as the gap.
        let result = scope
            .client_sql("app", "insert into writes default values")
            .await;
        let mut longest_gap = longest_gap.lock().map_err(|e| anyhow::anyhow!("{e}"))?;
        *longest_gap = (*longest_gap).max(last_commit.elapsed());
        if result.is_ok() {
            last_commit = Instant::now();
        }
    }
}
