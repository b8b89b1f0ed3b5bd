//! Tests how the operator labels nodes, tracks instances, attests stores and recovers from a crash.

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{condition, wait_for};
use domicile_testbed::run::step;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolumeClaim, Secret, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::runtime::wait::await_condition;
use kube::runtime::wait::conditions::is_deleted;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::fixture::{ApiFixture, TestNamespace, WAIT_TIMEOUT};
use super::{access_boundaries, namespaces, pods, samples, server, store_report, workflows};

const VERIFIED_REGION_LABEL: &str = "node-restriction.kubernetes.io/domicile-region";

/// The steps share one fixture, each in its own namespace. Their order matters: node labeling must
/// start without Regions, and the samples install the admission policies.
#[tokio::test]
async fn reconciles_and_attests_stores() -> Result<()> {
    let fixture = ApiFixture::new().await?;
    step("fake nodes", server::runs_pods_on_fake_nodes(&fixture)).await?;
    let recreated = Box::pin(super::status_patch::skips_a_recreated_object(&fixture));
    step("status of a recreated object", recreated).await?;
    fixture.start_operator("one")?;
    let namespace = fixture.create_namespace("node-labels").await?;
    step(
        "node labeling",
        labels_nodes_with_verified_region(&namespace),
    )
    .await?;
    let namespace = fixture.create_namespace("instance-status").await?;
    step("instance status", tracks_instance_status(&namespace)).await?;
    let namespace = fixture.create_namespace("attested").await?;
    step("attestation", attests_store(&namespace)).await?;
    let namespace = fixture.create_namespace("reported").await?;
    let report = store_report::lists_collection_failures_and_redacts_secrets(&namespace);
    step("store report", report).await?;
    let pods = Box::pin(pods::respects_cluster_constraints(&fixture));
    step("cluster constraints on pods", pods).await?;
    // Run this step alone, because changes to related objects would also trigger a reconcile of the
    // workflow.
    let workflows = workflows::recreates_deleted_objects(&fixture);
    step("objects owned by workflows", workflows).await?;
    let binding = Box::pin(access_boundaries::deletes_orphaned_bindings(&fixture));
    step("bindings of a removed workflow", binding).await?;
    let separate = Box::pin(namespaces::reads_nothing_for_another_namespace(&fixture));
    step("references to another namespace", separate).await?;
    let samples = samples::accepts_valid_and_rejects_invalid_samples(&fixture);
    step("the samples", samples).await?;
    let admission = Box::pin(access_boundaries::admission_limits_tenants(&fixture));
    step("instances' writes and reserved names", admission).await?;
    fixture.shut_down()
}

#[tokio::test]
#[ignore = "make soak: waits for a killed leader's Lease to expire, with five stores"]
async fn second_operator_takes_over_from_killed_leader() -> Result<()> {
    let fixture = ApiFixture::new().await?;
    fixture.start_operator("one")?;
    // This step also creates the Regions and the policy.
    let namespace = fixture.create_namespace("node-labels").await?;
    labels_nodes_with_verified_region(&namespace).await?;
    let namespace = fixture.create_namespace("leader-failover").await?;
    new_leader_completes_stores_after_crash(&namespace).await?;
    fixture.shut_down()
}

/// Nodes receive the verified region label, and pods are placed according to it.
async fn labels_nodes_with_verified_region(namespace: &TestNamespace<'_>) -> Result<()> {
    let fixture = namespace.fixture;
    // Create the objects in the wrong order, starting with the store.
    namespace
        .apply_store("consumers", &[("us-west", 2), ("us-east", 1)])
        .await?;
    namespace
        .wait_for_store("consumers", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "PolicyNotFound")
        })
        .await?;
    fixture.apply_policy().await?;
    namespace
        .wait_for_store("consumers", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "RegionNotFound")
        })
        .await?;
    fixture.apply_regions().await?;

    let nodes: Api<Node> = Api::all(fixture.client());
    let has_region = |region: &'static str| {
        move |n: &Node| {
            n.labels()
                .get(VERIFIED_REGION_LABEL)
                .is_some_and(|r| r == region)
        }
    };
    for (node, region) in [
        ("w1", "us-west"),
        ("w2", "us-west"),
        ("w3", "us-west"),
        ("e1", "us-east"),
        ("c1", "eu-central"),
    ] {
        tokio::time::timeout(
            WAIT_TIMEOUT,
            wait_for(nodes.clone(), node, has_region(region)),
        )
        .await
        .with_context(|| format!("{node} has no verified region label"))??;
    }
    namespace.wait_for_placement("consumers", 3).await?;
    let node_names: Vec<String> = namespace
        .pods()
        .await?
        .iter()
        .map(|p| p.spec.clone().and_then(|s| s.node_name).unwrap_or_default())
        .collect();
    assert!(
        node_names[0].starts_with('w')
            && node_names[1].starts_with('w')
            && node_names[0] != node_names[1]
            && node_names[2].starts_with('e'),
        "{node_names:?}"
    );

    // When a node reports another region, its verified label changes and the instance on it is
    // reported as a violation.
    let patch = Patch::Merge(
        json!({ "metadata": { "labels": { "topology.kubernetes.io/region": "eu-central-1" } } }),
    );
    nodes
        .patch(&node_names[2], &PatchParams::default(), &patch)
        .await?;
    tokio::time::timeout(
        WAIT_TIMEOUT,
        wait_for(nodes.clone(), &node_names[2], has_region("eu-central")),
    )
    .await
    .context("the verified region label did not change")??;
    let store = namespace
        .wait_for_store("consumers", |s| {
            condition(s, "Resident").is_some_and(|c| c.0 == "False")
        })
        .await?;
    let (_, reason, message) = condition(&store, "Resident").context("no condition")?;
    assert_eq!(reason, "Outside");
    assert!(
        message.contains(&format!(
            "consumers-3 is on node {}: region eu-central is not permitted",
            node_names[2]
        )),
        "{message}"
    );

    let counted = wait_for(fixture.cluster_api("Region"), "us-east", |r| {
        r.data["status"]["nodes"] == 1
    });
    tokio::time::timeout(WAIT_TIMEOUT, counted)
        .await
        .context("the Region should report one node")??;
    let is_used = wait_for(fixture.cluster_api("ResidencyPolicy"), "records", |p| {
        p.data["status"]["usedBy"] == 1
    });
    tokio::time::timeout(WAIT_TIMEOUT, is_used)
        .await
        .context("the policy should report one store")??;
    Ok(())
}

/// Attestations are signed, can be verified offline with the CLI, and outlive the store.
async fn attests_store(namespace: &TestNamespace<'_>) -> Result<()> {
    let (fixture, namespace_name) = (namespace.fixture, namespace.name.as_str());
    namespace
        .apply_store("consumers", &[("us-west", 2)])
        .await?;
    namespace
        .wait_for_store("consumers", |s| {
            condition(s, "Attested").is_some_and(|c| c.0 == "True")
        })
        .await?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("consumers.json").display().to_string();
    fixture
        .domicile(&["attest", "consumers", "-n", namespace_name, "-o", &file])
        .await?;
    let keys: Api<ConfigMap> = Api::default_namespaced(fixture.client());
    let keys = keys.get("domicile-attestation-keys").await?;
    let (name, pem) = keys
        .data
        .iter()
        .flatten()
        .next()
        .context("no key is published")?;
    let key = dir.path().join(name);
    std::fs::write(&key, pem)?;
    let key = key.display().to_string();
    fixture.domicile(&["verify", &file, "--key", &key]).await?;
    let wrong_key = "0".repeat(64);
    let result = fixture
        .domicile(&["verify", &file, "--key", &wrong_key])
        .await;
    let message = format!(
        "{:#}",
        result
            .err()
            .context("verification succeeded with the wrong key")?
    );
    ensure!(
        message.contains("not one of the keys passed with --key"),
        "{message}"
    );

    let uid = namespace.stores().get("consumers").await?.uid();
    namespace
        .stores()
        .delete("consumers", &DeleteParams::default())
        .await?;
    let uid = uid.context("no uid")?;
    let deleted = is_deleted(&uid);
    tokio::time::timeout(
        WAIT_TIMEOUT,
        await_condition(namespace.stores(), "consumers", deleted),
    )
    .await
    .context("the store was not deleted")??;
    fixture
        .domicile(&["attest", "consumers", "-n", namespace_name, "-o", &file])
        .await?;
    fixture.domicile(&["verify", &file, "--key", &key]).await?;
    let output = fixture
        .domicile(&["attest", "consumers", "-n", namespace_name])
        .await?;
    ensure!(output.contains("deleted"), "{output}");
    Ok(())
}

/// The operator mirrors the instances' election results, handles promotion requests, and marks an
/// instance as leaving before it removes it.
async fn tracks_instance_status(namespace: &TestNamespace<'_>) -> Result<()> {
    namespace
        .apply_store("consumers", &[("us-west", 2), ("us-east", 1)])
        .await?;
    let store = namespace.wait_for_placement("consumers", 3).await?;
    let may_be_primary: Vec<&Value> = store.data["status"]["instances"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|i| &i["mayBePrimary"])
        .collect();
    assert_eq!(may_be_primary, [&json!(true), &json!(true), &json!(false)]);

    let configuration = |term: i64, primary: &str, voters: &[&str]| json!({ "term": term, "version": 1, "primary": primary, "voters": voters, "syncMembers": [], "acks": 1 });
    let all = ["consumers-1/a", "consumers-2/b", "consumers-3/c"];
    let primary = |term: i64| json!({ "role": "Primary", "ready": true, "durable": true, "term": term, "systemIdentifier": "7" });
    let bootstrapped = json!({
        "configuration": configuration(2, all[0], &all),
        "lastFailover": { "term": 2, "primary": "consumers-1", "previousPrimary": "consumers-9", "reason": "Founding" },
    });
    namespace
        .report_instance_status("consumers-1", primary(2), bootstrapped)
        .await?;
    namespace
        .wait_for_store("consumers", |s| s.data["status"]["term"] == 2)
        .await?;

    let now = jiff::Timestamp::now();
    let failed_over = json!({
        "configuration": configuration(3, all[1], &all),
        "lastFailover": { "term": 3, "primary": "consumers-2", "reason": "PrimaryDead",
                          "detectedAt": now, "promotedAt": now, "routedAt": now },
    });
    namespace
        .report_instance_status("consumers-2", primary(3), failed_over.clone())
        .await?;
    let store = namespace
        .wait_for_store("consumers", |s| {
            s.data["status"]["primary"] == "consumers-2" && s.data["status"]["term"] == 3
        })
        .await?;
    let last_failover = &store.data["status"]["lastFailover"];
    ensure!(
        last_failover["previousPrimary"].is_null(),
        "fields of the previous failover remain: {last_failover}"
    );

    // The first request is rejected with an event, and the second is already satisfied. The
    // operator removes both annotations.
    namespace
        .annotate_store("domicile.dev/promote", "consumers-3")
        .await?;
    let is_annotation_removed =
        |s: &DynamicObject| !s.annotations().contains_key("domicile.dev/promote");
    namespace
        .wait_for_store("consumers", is_annotation_removed)
        .await?;
    let rejections = namespace.wait_for_events("PromoteRefused").await?;
    ensure!(
        rejections.len() == 1 && rejections[0].contains("us-east is not permitted for Primary"),
        "{rejections:?}"
    );
    namespace
        .annotate_store("domicile.dev/promote", "consumers-2")
        .await?;
    namespace
        .wait_for_store("consumers", is_annotation_removed)
        .await?;
    assert_eq!(namespace.event_notes("PromoteRefused").await?.len(), 1);
    // After several reconciles there is still only one event, and the old primary's stale status
    // has changed nothing.
    let failover_events = namespace.wait_for_events("Failover").await?;
    ensure!(
        failover_events.len() == 1
            && failover_events[0]
                .starts_with("consumers-2 became the primary in term 3 (reason: PrimaryDead)"),
        "{failover_events:?}"
    );
    let store = namespace.stores().get("consumers").await?;
    assert_eq!(store.data["status"]["primary"], "consumers-2");

    // On scale-down, the instance remains until the primary has removed it from the voters.
    namespace
        .apply_store("consumers", &[("us-west", 2)])
        .await?;
    namespace
        .wait_for_store("consumers", |s| {
            s.data["status"]["instances"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|i| i["name"] == "consumers-3" && i["leaving"] == true)
        })
        .await?;
    let pods = namespace.pods().await?;
    ensure!(
        pods.iter()
            .any(|p| p.name_any() == "consumers-3" && p.metadata.deletion_timestamp.is_none()),
        "the instance was deleted while it was still a voter"
    );
    let mut without_third_voter = failed_over;
    without_third_voter["configuration"] = configuration(3, all[1], &all[..2]);
    namespace
        .report_instance_status("consumers-2", primary(3), without_third_voter)
        .await?;
    namespace
        .wait_for_store("consumers", |s| {
            s.data["status"]["instances"]
                .as_array()
                .is_some_and(|all| all.iter().all(|i| i["name"] != "consumers-3"))
        })
        .await?;
    Ok(())
}

/// Kills the leader while it is creating stores. The next leader must complete them.
async fn new_leader_completes_stores_after_crash(namespace: &TestNamespace<'_>) -> Result<()> {
    let leases: Api<Lease> = Api::default_namespaced(namespace.fixture.client());
    let leader_is = |identity: &'static str| {
        let leader_is = move |l: &Lease| {
            let holder = l.spec.as_ref().and_then(|s| s.holder_identity.as_deref());
            holder == Some(identity)
        };
        let leader_is = wait_for(leases.clone(), "domicile-operator", leader_is);
        tokio::time::timeout(WAIT_TIMEOUT, leader_is)
    };
    leader_is("one")
        .await
        .context("operator one did not become the leader")??;
    namespace
        .fixture
        .start_operator_with_env("two", &[("DOMICILE_OPEN_NETWORK", "true")])?;
    let stores: Vec<String> = (0..5).map(|n| format!("s{n}")).collect();
    for store in &stores {
        let placement = [("us-west", 2), ("us-east", 1)];
        namespace.apply_store(store, &placement).await?;
    }
    // SIGKILL, so that the Lease is not released.
    wait_for(namespace.api::<Secret>(), "s2-ca", |_| true).await?;
    namespace.fixture.kill_operator("one")?;
    leader_is("two")
        .await
        .context("operator two did not become the leader")??;
    for store in &stores {
        namespace.wait_for_placement(store, 3).await?;
    }
    assert_eq!(namespace.pods().await?.len(), 15);
    let all = ListParams::default();
    let pvcs = namespace.api::<PersistentVolumeClaim>().list(&all).await?;
    assert_eq!(pvcs.items.len(), 15);
    let managed = all.labels("app.kubernetes.io/managed-by=domicile.dev");
    assert_eq!(
        namespace.api::<Service>().list(&managed).await?.items.len(),
        25
    );
    assert_eq!(
        namespace.api::<Secret>().list(&managed).await?.items.len(),
        25
    );
    // The new leader runs with `DOMICILE_OPEN_NETWORK`.
    let policies = namespace.api::<NetworkPolicy>().list(&managed).await?;
    assert_eq!(policies.items.len(), 5);
    Ok(())
}
