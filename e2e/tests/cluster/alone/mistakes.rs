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
use e2e::failover::inject::{operators, scale_operator};
use e2e::harness::{Harness, PATIENCE, POLICY, Scope, condition};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams};
use serde_json::{Value, json};

use crate::{SAMPLE, patient};

const STORE: &str = "consumers";
const NAMESPACE: &str = "e2e-mistakes";
const REGION: &str = "topology.kubernetes.io/region";
/// How long to check that no instance is stopped. Immediate enforcement would take two seconds plus
/// one reconcile.
const WATCHED: Duration = Duration::from_secs(5);
/// Twice the slowest switchover observed, and the longest acceptable gap even on a busy machine.
const FAR_TOO_LONG: Duration = Duration::from_secs(30);

const UNGUARDED: [&str; 5] = [
    "delete",
    "validatingadmissionpolicybinding",
    "domicile-region-change",
    "domicile-region-overlap",
    "--ignore-not-found",
];

/// A configuration mistake, as the kubectl commands that apply and revert it.
struct Mistake {
    name: &'static str,
    made: Vec<Vec<String>>,
    mended: Vec<Vec<String>>,
    meanwhile: Meanwhile,
}

#[derive(Clone, Copy, PartialEq)]
enum Meanwhile {
    Nothing,
    /// A standby's pod is deleted.
    PodDies,
    /// The operator is down when the mistake is applied, and starts afterward.
    OperatorStarts,
}

fn call(arguments: &[&str]) -> Vec<String> {
    arguments.iter().map(|&a| a.to_owned()).collect()
}

fn patch(kind: &str, name: &str, change: &Value) -> Vec<String> {
    call(&[
        "patch",
        kind,
        name,
        "--type=merge",
        "-p",
        &change.to_string(),
    ])
}

fn label(node: &str, value: &str) -> Vec<String> {
    call(&[
        "label",
        "node",
        node,
        "--overwrite",
        &format!("{REGION}={value}"),
    ])
}

/// Returns the commands that delete an object that is in use. They first remove the deletion
/// protection, which a cluster without Domicile's admission policies also lacks.
fn unprotected(kind: &str, name: &str) -> Vec<Vec<String>> {
    let binding = "domicile-protection";
    vec![
        call(&["delete", "validatingadmissionpolicybinding", binding]),
        call(&["delete", kind, name]),
    ]
}

fn mistakes(files: &Files) -> Vec<Mistake> {
    let regions = || vec![call(&["apply", "-f", &files.regions])];
    let policy = || vec![call(&["apply", "-f", &files.policy])];
    let protection = || call(&["apply", "-f", &files.protection]);
    let with = |one: Vec<String>, mut all: Vec<Vec<String>>| {
        all.insert(0, one);
        all
    };
    let witness = |change: &Value| {
        let spec = json!({ "spec": { "nodes": change } });
        vec![patch("region", "us-west", &spec)]
    };
    let west = ["w1", "w2", "w3"];
    let plain = |name, made, mended| Mistake {
        name,
        made,
        mended,
        meanwhile: Meanwhile::Nothing,
    };
    let typo = || witness(&json!({ "labels": { REGION: "us-west2" } }));
    let provider = json!({ "providerIDPrefix": "cloud:///us-west-2" });
    let twin = files.twin.as_str();
    vec![
        Mistake {
            meanwhile: Meanwhile::PodDies,
            ..plain("a typo in a Region's label", typo(), regions())
        },
        plain(
            "a providerID that no node has",
            witness(&provider),
            witness(&json!({ "providerIDPrefix": null })),
        ),
        plain(
            "an extra label that no node has",
            witness(&json!({ "labels": { "inspected": "yes" } })),
            witness(&json!({ "labels": { "inspected": null } })),
        ),
        plain(
            "another Region claims the same nodes",
            vec![call(&["apply", "-f", twin])],
            vec![call(&["delete", "-f", twin])],
        ),
        plain(
            "a Region is deleted",
            unprotected("region", "us-west"),
            with(protection(), regions()),
        ),
        plain(
            "the Region CRD is deleted",
            vec![call(&["delete", "crd", "regions.domicile.dev"])],
            with(
                call(&[
                    "apply",
                    "--server-side",
                    "--force-conflicts",
                    "-f",
                    &files.region_kind,
                ]),
                regions(),
            ),
        ),
        plain(
            "the policy is deleted",
            unprotected("residencypolicy", POLICY),
            with(protection(), policy()),
        ),
        plain(
            "the policy no longer permits any instance",
            vec![patch(
                "residencypolicy",
                POLICY,
                &json!({ "spec": { "permits": [{ "data": "Backup", "regions": ["us-west"] }] } }),
            )],
            policy(),
        ),
        plain(
            "the namespace is labeled with a policy that doesn't exist",
            vec![call(&[
                "label",
                "namespace",
                NAMESPACE,
                "domicile.dev/residency=nobodys",
            ])],
            vec![call(&[
                "label",
                "namespace",
                NAMESPACE,
                "domicile.dev/residency-",
            ])],
        ),
        plain(
            "a node reports an unknown region",
            vec![label("w1", "nowhere-1")],
            vec![label("w1", "us-west-2")],
        ),
        plain(
            "a controller changes the nodes' region labels to uppercase",
            west.iter().map(|n| label(n, "US-WEST-2")).collect(),
            west.iter().map(|n| label(n, "us-west-2")).collect(),
        ),
        Mistake {
            meanwhile: Meanwhile::OperatorStarts,
            ..plain(
                "a typo while the operator restarts",
                typo(),
                regions(),
            )
        },
    ]
}

/// Paths of the manifests that apply and revert mistakes.
struct Files {
    regions: String,
    region_kind: String,
    protection: String,
    policy: String,
    twin: String,
}

impl Files {
    async fn write(harness: &Harness, folder: &Path) -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let there = |path: &str| root.join(path).display().to_string();
        let made = |name: &str, object: &Value| -> Result<String> {
            let path = folder.join(name);
            std::fs::write(&path, object.to_string())?;
            Ok(path.display().to_string())
        };
        let policy = harness
            .bed
            .kubectl(&["get", "residencypolicy", POLICY, "-o", "json"])
            .await?;
        let mut policy: Value = serde_json::from_str(&policy)?;
        policy["metadata"] = json!({ "name": POLICY });
        policy["status"] = Value::Null;
        let twin = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "Region", "metadata": { "name": "e2e-twin" },
            "spec": { "nodes": { "labels": { REGION: "us-west-2" } } },
        });
        Ok(Self {
            regions: there("config/samples/10-regions.yaml"),
            region_kind: there("crds/domicile.dev_regions.yaml"),
            protection: there("config/admission/protection.yaml"),
            policy: made("policy.json", &policy)?,
            twin: made("twin.json", &twin)?,
        })
    }
}

/// Tests the most common mistake, once with a deleted pod and once with an operator restart.
#[tokio::test]
async fn a_wrong_character_in_the_rules_takes_no_store_down() -> Result<()> {
    hold(|mistake| mistake.meanwhile != Meanwhile::Nothing).await
}

#[tokio::test]
#[ignore = "make soak: applies and reverts ten more mistakes in sequence"]
async fn no_mistake_in_the_rules_takes_a_store_down() -> Result<()> {
    hold(|mistake| mistake.meanwhile == Meanwhile::Nothing).await
}

async fn hold(tried: fn(&Mistake) -> bool) -> Result<()> {
    let harness = Harness::attach().await?;
    // Remove the admission bindings that would reject most of these mistakes while a store exists.
    harness.bed.kubectl(&UNGUARDED).await?;
    let scope = harness.namespace(NAMESPACE).await?;
    scope
        .apply(&scope.manifest(STORE, &SAMPLE, patient))
        .await?;
    scope.wait_ready(STORE).await?;
    scope.client("app", "us-east-1", STORE).await?;
    scope
        .client_sql("app", "create table wrote (at timestamptz default now())")
        .await?;
    let folder = tempfile::tempdir()?;
    let files = Files::write(&harness, folder.path()).await?;
    let longest = Mutex::new(Duration::ZERO);
    let mut wrong = Vec::new();
    for mistake in mistakes(&files).into_iter().filter(tried) {
        let tried = tokio::select! {
            tried = Box::pin(try_one(&scope, &mistake)) => tried,
            broken = write(&scope, &longest) => broken,
        };
        let gap = std::mem::take(&mut *longest.lock().map_err(|e| anyhow::anyhow!("{e}"))?);
        match tried {
            Ok(()) if gap < FAR_TOO_LONG => {}
            Ok(()) => wrong.push(format!("{}: no commit for {gap:.1?}", mistake.name)),
            Err(e) => {
                wrong.push(format!("{}: {e:#}", mistake.name));
                // Restore a healthy cluster for the next mistake.
                run(&scope, &mistake.mended).await?;
                scope.wait(STORE, PATIENCE, well).await?;
            }
        }
        println!(
            "{:<62} no commit for {:.1} s",
            mistake.name,
            gap.as_secs_f64()
        );
    }
    let guards = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/admission/regions.yaml");
    let guards = guards.display().to_string();
    harness.bed.kubectl(&["apply", "-f", &guards]).await?;
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    scope.remove().await
}

async fn run(scope: &Scope, calls: &[Vec<String>]) -> Result<()> {
    for call in calls {
        let call: Vec<&str> = call.iter().map(String::as_str).collect();
        let deadline = Instant::now() + PATIENCE;
        loop {
            match scope.harness().bed.kubectl(&call).await {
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
fn well(store: &DynamicObject) -> bool {
    let is = |kind| condition(store, kind).is_some_and(|c| c.0 == "True");
    is("Ready") && is("Resident") && is("Available") && store.data["status"]["summary"] == "3/3"
}

async fn pods(scope: &Scope) -> Result<BTreeMap<String, String>> {
    let ours = ListParams::default().labels(&format!("domicile.dev/store={STORE}"));
    let all = scope.api::<Pod>().list(&ours).await?;
    let living = all
        .iter()
        .filter(|p| p.metadata.deletion_timestamp.is_none());
    Ok(living
        .map(|p| (p.name_any(), p.uid().unwrap_or_default()))
        .collect())
}

async fn try_one(scope: &Scope, mistake: &Mistake) -> Result<()> {
    let bed = &scope.harness().bed;
    let mut before = pods(scope).await?;
    let replicas = operators(bed).await?;
    if mistake.meanwhile == Meanwhile::OperatorStarts {
        scale_operator(bed, 0).await?;
    }
    run(scope, &mistake.made).await.context("failed to apply the mistake")?;
    if mistake.meanwhile == Meanwhile::OperatorStarts {
        scale_operator(bed, replicas).await?;
    }
    let doubts = |s: &DynamicObject| condition(s, "Resident").is_some_and(|c| c.0 != "True");
    let said = scope
        .wait(STORE, PATIENCE, doubts)
        .await
        .context("the Resident condition never reported the problem")?;
    if mistake.meanwhile == Meanwhile::PodDies {
        let primary = scope.primary(STORE).await?;
        let dies = before.keys().find(|n| **n != primary && !n.ends_with("-3"));
        let dies = dies.context("no standby in us-west")?.clone();
        bed.kubectl(&["delete", "pod", &dies, "-n", &scope.namespace])
            .await?;
        before.remove(&dies);
    }
    tokio::time::sleep(WATCHED).await;
    let after = pods(scope).await?;
    let stopped: Vec<&String> = before
        .iter()
        .filter(|(name, uid)| after.get(*name) != Some(*uid))
        .map(|(name, _)| name)
        .collect();
    ensure!(
        stopped.is_empty(),
        "stopped: {stopped:?}; {:?}",
        condition(&said, "Resident")
    );
    run(scope, &mistake.mended).await.context("failed to revert the mistake")?;
    let mended = Instant::now();
    scope
        .wait(STORE, Duration::from_secs(60), well)
        .await
        .context("the store did not recover")?;
    println!(
        "{:<62} recovered after {:.1} s",
        mistake.name,
        mended.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Commits in an endless loop, and records the longest gap between successful commits.
async fn write(scope: &Scope, longest: &Mutex<Duration>) -> Result<()> {
    let mut last = Instant::now();
    loop {
        // A failed commit is retried, and the time until one succeeds counts as the gap.
        let done = scope
            .client_sql("app", "insert into wrote default values")
            .await;
        let mut longest = longest.lock().map_err(|e| anyhow::anyhow!("{e}"))?;
        *longest = (*longest).max(last.elapsed());
        if done.is_ok() {
            last = Instant::now();
        }
    }
}
