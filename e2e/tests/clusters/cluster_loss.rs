//! Tests a store with poolers, backups and a workflow in three clusters through the loss and the
//! return of the primary's cluster.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use domicile_benchmarks::multi_cluster::STORE;
use domicile_benchmarks::multi_cluster::archive::Archive;
use domicile_benchmarks::multi_cluster::fixture::{
    Features, Fixture, STORE_TARGET, phase, poll, wait_for_object,
};
use domicile_benchmarks::multi_cluster::load::Load;
use domicile_benchmarks::multi_cluster::outage::{Outage, find_violations};
use domicile_benchmarks::multi_cluster::recovery::{restore, restored_target};
use domicile_benchmarks::rights::workflow::workflows;
use domicile_benchmarks::rights::{sessions, subjects};
use domicile_test_support::harness::condition;
use domicile_testbed::topology::REGIONS;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::DynamicObject;
use serde_json::{Value, json};

const NAMESPACE: &str = "e2e-cluster-loss";
const REQUESTS: usize = 90;

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn requests_poolers_and_backups_survive_the_loss_of_a_cluster() -> Result<()> {
    let features = Features {
        pooler: true,
        backups: true,
        workflow: true,
        subjects: 1 + Load::subject_count(REQUESTS),
    };
    let fixture = Box::pin(Fixture::create(NAMESPACE, features)).await?;
    Box::pin(differing_manifest_is_named(&fixture)).await?;
    let result = Box::pin(lose_and_reconnect(&fixture)).await;
    if result.is_err() {
        fixture.heal().await?;
    }
    result?;
    Box::pin(exports_verify(&fixture)).await?;
    fixture.remove().await
}

/// Returns whether a condition is not true, and its message contains all of `words`.
fn reports(object: &DynamicObject, kind: &str, words: &[&str]) -> bool {
    condition(object, kind).is_some_and(|(status, _, message)| {
        status != "True" && words.iter().all(|word| message.contains(word))
    })
}

async fn differing_manifest_is_named(fixture: &Fixture) -> Result<()> {
    phase("changing spec.backup.keepDays in one cluster");
    let keep_days = |days: Option<u32>| json!({ "spec": { "backup": { "keepDays": days } } });
    fixture.scopes[2].patch(STORE, keep_days(Some(3))).await?;
    for scope in &fixture.scopes[..2] {
        wait_for_object(scope.stores(), STORE, "the difference", |store| {
            reports(
                store,
                "ClustersAgree",
                &[REGIONS[2].name, "spec.backup.keepDays"],
            )
        })
        .await?;
    }
    fixture.scopes[2].patch(STORE, keep_days(None)).await?;
    fixture.wait_for_ready().await
}

/// Adds a Redis target whose server and Secret exist only in `cluster`.
async fn add_regional_target(fixture: &Fixture, cluster: usize) -> Result<()> {
    let (scope, region) = (&fixture.scopes[cluster], REGIONS[cluster]);
    phase(&format!("adding a target in {region}"));
    sessions::start(scope, region.label).await?;
    subjects::populate_sessions(scope, fixture.features.subjects).await?;
    fixture
        .add_target(&[0, 1, 2], subjects::sessions_target(region.name))
        .await?;
    poll("the ledger to require the target", || async {
        let targets = fixture
            .query_ledger(cluster, "SELECT name FROM ledger.target")
            .await?;
        ensure!(targets.contains(sessions::NAME), "it requires {targets}");
        Ok(())
    })
    .await?;
    fixture.wait_for_ready().await
}

async fn lose_and_reconnect(fixture: &Fixture) -> Result<()> {
    let home = fixture.primary(0).await?;
    Box::pin(add_regional_target(fixture, home)).await?;
    phase("submitting the same request in two clusters");
    let ids = [fixture.erase(1, 1).await?, fixture.erase(2, 1).await?];
    ensure!(ids[0] == ids[1], "one idempotency key created {ids:?}");

    let archive = Archive::observe(fixture).await?;
    let outage = Outage::begin(fixture, &archive, REQUESTS, &mut (2..)).await?;
    ensure!(
        outage.lost == home,
        "the primary moved before the partition"
    );
    let [survivor, _] = outage.survivors;

    phase("waiting for the survivors to erase from the store");
    let is_erased_from_store = |request: &Value| {
        let mut steps = request["steps"].as_array().into_iter().flatten();
        steps.any(|step| step["target"] == STORE_TARGET && step["outcome"].is_string())
    };
    for id in outage
        .operations
        .iter()
        .filter_map(|o| o.request_id.as_ref())
    {
        fixture
            .wait_for_request(survivor, id, is_erased_from_store)
            .await?;
    }
    let api = workflows(&fixture.scopes[survivor]);
    wait_for_object(
        api,
        STORE,
        "TargetsReady to name the lost cluster",
        |workflow| reports(workflow, "TargetsReady", &[REGIONS[home].name]),
    )
    .await?;

    // The recovery target normally lies on the new primary's timeline.
    let time = outage.began_at + Duration::from_secs(10);
    fixture
        .add_target(&outage.survivors, restored_target(survivor))
        .await?;
    let resurrected = restore(fixture, survivor, time, &outage.operations).await?;
    ensure!(
        resurrected.is_empty(),
        "erased data subjects are back: {resurrected:?}"
    );

    phase("checking that requests wait for the lost cluster's target");
    let late = outage.operations.iter().filter(|o| o.sent_at > time);
    let waiting: Vec<&String> = late.filter_map(|o| o.request_id.as_ref()).collect();
    ensure!(!waiting.is_empty(), "no request was sent after {time}");
    for id in waiting {
        let request = fixture
            .wait_for_request(survivor, id, is_erased_from_store)
            .await?;
        ensure!(request["state"] == "open", "{request}");
    }

    let operations = outage.end(fixture).await?;
    fixture
        .add_target(&[home], restored_target(survivor))
        .await?;
    fixture.wait_for_ready().await?;
    let violations = find_violations(fixture, &operations, &[STORE_TARGET, sessions::NAME]).await?;
    ensure!(violations.is_empty(), "{violations:#?}");
    let keys = sessions::command(&fixture.scopes[home], &["KEYS", "*"]).await?;
    for operation in &operations {
        let has_session = keys.contains(&format!("session:{}:", operation.number));
        ensure!(
            has_session == operation.request_id.is_none(),
            "wrong sessions in Redis after {operation:?}"
        );
    }
    archive.ensure_continuous().await
}

/// Exports the attestations and the audit log in one cluster, and verifies them with the keys of
/// all operators.
async fn exports_verify(fixture: &Fixture) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut key_options = String::new();
    for scope in &fixture.scopes {
        let config_maps = scope.harness().scope("domicile-system").api::<ConfigMap>();
        let keys = config_maps.get("domicile-attestation-keys").await?.data;
        for (name, pem) in keys.context("the operator has published no key")? {
            let file = dir.path().join(name);
            std::fs::write(&file, pem)?;
            key_options += &format!(" --key {}", file.display());
        }
    }
    let testbed = &fixture.scopes[1].harness().testbed;
    let export_and_verify = async |export: &str, name: &str| -> Result<Value> {
        // Each attempt needs a new file.
        let dir = tempfile::tempdir()?;
        let file = dir.path().join(name).display().to_string();
        let export = format!("{export} {file} {STORE} -n {NAMESPACE}");
        testbed.domicile(&Vec::from_iter(export.split(' '))).await?;
        let verify = format!("verify {file} -o json{key_options}");
        let report = testbed.domicile(&Vec::from_iter(verify.split(' '))).await?;
        Ok(serde_json::from_str(&report)?)
    };

    phase("verifying the attestations");
    poll("attestations that cover all clusters", || async {
        let report = export_and_verify("attest -o", "attestations.json").await?;
        let clusters = report["clusters"].as_array().map_or(0, Vec::len);
        ensure!(
            report["storeVerdict"] == "Within" && clusters == REGIONS.len(),
            "{report}"
        );
        Ok(())
    })
    .await?;

    phase("verifying the audit log");
    let grant = format!(
        "create rolebinding auditor -n {NAMESPACE} --clusterrole domicile-auditor --serviceaccount {NAMESPACE}:front-desk"
    );
    testbed.kubectl(&Vec::from_iter(grant.split(' '))).await?;
    let entries = fixture
        .query_ledger(1, "SELECT count(*) FROM ledger.audit_entry")
        .await?;
    let entries: u64 = entries.parse()?;
    ensure!(entries > 0, "the submissions at the desks were not logged");
    poll("every operator to sign the audit log", || async {
        let report = export_and_verify(
            "requests --as-account front-desk --audit-log",
            "audit-log.jsonl",
        )
        .await?;
        let signers = report["signers"].as_array().into_iter().flatten();
        let complete = signers.filter(|signer| signer["signedEntries"].as_u64() >= Some(entries));
        ensure!(
            complete.count() == REGIONS.len(),
            "expected {entries} signed entries: {report}"
        );
        Ok(())
    })
    .await
}
