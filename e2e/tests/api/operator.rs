//! Tests how the operator labels nodes, tracks instances, attests stores and recovers from a crash.

use anyhow::{Context, Result, ensure};
use e2e::harness::{condition, wait_for};
use e2e::run::step;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Node, PersistentVolumeClaim, Secret, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams};
use kube::runtime::wait::await_condition;
use kube::runtime::wait::conditions::is_deleted;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::world::{PATIENCE, Place, World};
use super::{pods, samples, server, store_report, workflows};

const STAMP: &str = "node-restriction.kubernetes.io/domicile-region";

/// The steps share one fixture, each in its own namespace. Their order matters: node labeling must
/// start without Regions, and the operator is killed only after the other steps that need it.
#[tokio::test]
async fn stores_come_to_be_are_followed_and_attested_and_outlive_the_operator() -> Result<()> {
    let world = World::new().await?;
    step("fake nodes", server::runs_pods_on_fake_nodes(&world)).await?;
    world.operator("one", 18101)?;
    let place = world.place("stamped").await?;
    step("node labeling", nodes_are_stamped(&place)).await?;
    let place = world.place("followed").await?;
    step("instance status", instances_are_followed(&place)).await?;
    let place = world.place("attested").await?;
    step("attestation", is_attested(&place)).await?;
    let place = world.place("reported").await?;
    let report = store_report::names_what_is_missing_and_no_secret(&place);
    step("store report", report).await?;
    let pods = Box::pin(pods::come_to_be_under_the_rules_of_a_cluster(&world));
    step("cluster constraints on pods", pods).await?;
    // Run this step alone, because changes to related objects would also trigger a reconcile of the
    // workflow.
    let workflows = workflows::are_kept_whole(&world);
    step("objects owned by workflows", workflows).await?;
    world.operator_with("two", 18102, &[("DOMICILE_OPEN_NETWORK", "true")])?;
    let place = world.place("succeeded").await?;
    // Run the sample checks concurrently, while the killed leader's Lease expires.
    let killed = step("leader failover", a_killed_leader_is_succeeded(&place));
    let samples = step("the samples", samples::are_taken_and_others_refused(&world));
    tokio::try_join!(killed, samples)?;
    world.end()
}

/// Nodes receive the verified region label, and pods are placed according to it.
async fn nodes_are_stamped(place: &Place<'_>) -> Result<()> {
    let world = place.world;
    // Create the objects in the wrong order, starting with the store.
    place
        .store("consumers", &[("us-west", 2), ("us-east", 1)])
        .await?;
    place
        .wait("consumers", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "PolicyNotFound")
        })
        .await?;
    world.policy().await?;
    place
        .wait("consumers", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "RegionNotFound")
        })
        .await?;
    world.regions().await?;

    let nodes: Api<Node> = Api::all(world.client());
    let stamped =
        |region: &'static str| move |n: &Node| n.labels().get(STAMP).is_some_and(|r| r == region);
    for (node, region) in [
        ("w1", "us-west"),
        ("w2", "us-west"),
        ("w3", "us-west"),
        ("e1", "us-east"),
        ("c1", "eu-central"),
    ] {
        tokio::time::timeout(PATIENCE, wait_for(nodes.clone(), node, stamped(region)))
            .await
            .with_context(|| format!("{node} has no verified region label"))??;
    }
    place.placed("consumers", 3).await?;
    let at: Vec<String> = place
        .pods()
        .await?
        .iter()
        .map(|p| p.spec.clone().and_then(|s| s.node_name).unwrap_or_default())
        .collect();
    assert!(
        at[0].starts_with('w')
            && at[1].starts_with('w')
            && at[0] != at[1]
            && at[2].starts_with('e'),
        "{at:?}"
    );

    // When a node reports another region, its verified label changes and the instance on it is
    // reported as a violation.
    let patch = Patch::Merge(
        json!({ "metadata": { "labels": { "topology.kubernetes.io/region": "eu-central-1" } } }),
    );
    nodes.patch(&at[2], &PatchParams::default(), &patch).await?;
    tokio::time::timeout(
        PATIENCE,
        wait_for(nodes.clone(), &at[2], stamped("eu-central")),
    )
    .await
    .context("the verified region label did not change")??;
    let store = place
        .wait("consumers", |s| {
            condition(s, "Resident").is_some_and(|c| c.0 == "False")
        })
        .await?;
    let (_, reason, message) = condition(&store, "Resident").context("no condition")?;
    assert_eq!(reason, "Outside");
    assert!(
        message.contains(&format!(
            "consumers-3 is on node {}: region eu-central is not permitted",
            at[2]
        )),
        "{message}"
    );

    let counted = wait_for(world.all("Region"), "us-east", |r| {
        r.data["status"]["nodes"] == 1
    });
    tokio::time::timeout(PATIENCE, counted)
        .await
        .context("the Region should report one node")??;
    let policy = world.all("ResidencyPolicy").get("records").await?;
    assert_eq!(policy.data["status"]["usedBy"], 1);
    Ok(())
}

/// Attestations are signed, can be verified offline with the CLI, and outlive the store.
async fn is_attested(place: &Place<'_>) -> Result<()> {
    let (world, namespace) = (place.world, place.namespace.as_str());
    place.store("consumers", &[("us-west", 2)]).await?;
    place
        .wait("consumers", |s| {
            condition(s, "Attested").is_some_and(|c| c.0 == "True")
        })
        .await?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("consumers.json").display().to_string();
    world
        .domicile(&["attest", "consumers", "-n", namespace, "-o", &file])
        .await?;
    let keys: Api<ConfigMap> = Api::default_namespaced(world.client());
    let keys = keys.get("domicile-attestation-keys").await?;
    let (name, pem) = keys
        .data
        .iter()
        .flatten()
        .next()
        .context("no key is published")?;
    let key = folder.path().join(name);
    std::fs::write(&key, pem)?;
    let key = key.display().to_string();
    world.domicile(&["verify", &file, "--key", &key]).await?;
    let other = "0".repeat(64);
    let refused = world.domicile(&["verify", &file, "--key", &other]).await;
    let words = format!("{:#}", refused.err().context("verification succeeded with the wrong key")?);
    ensure!(
        words.contains("not one of the keys passed with --key"),
        "{words}"
    );

    let uid = place.stores().get("consumers").await?.uid();
    place
        .stores()
        .delete("consumers", &DeleteParams::default())
        .await?;
    let uid = uid.context("no uid")?;
    let gone = is_deleted(&uid);
    tokio::time::timeout(PATIENCE, await_condition(place.stores(), "consumers", gone))
        .await
        .context("the store was not deleted")??;
    world
        .domicile(&["attest", "consumers", "-n", namespace, "-o", &file])
        .await?;
    world.domicile(&["verify", &file, "--key", &key]).await?;
    let shown = world
        .domicile(&["attest", "consumers", "-n", namespace])
        .await?;
    ensure!(shown.contains("deleted"), "{shown}");
    Ok(())
}

/// The operator mirrors the instances' election results, handles promotion requests, and marks an
/// instance as leaving before it removes it.
async fn instances_are_followed(place: &Place<'_>) -> Result<()> {
    place
        .store("consumers", &[("us-west", 2), ("us-east", 1)])
        .await?;
    let store = place.placed("consumers", 3).await?;
    let may: Vec<&Value> = store.data["status"]["instances"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|i| &i["mayBePrimary"])
        .collect();
    assert_eq!(may, [&json!(true), &json!(true), &json!(false)]);

    let agreed = |term: i64, primary: &str, voters: &[&str]| json!({ "term": term, "version": 1, "primary": primary, "voters": voters, "syncMembers": [], "acks": 1 });
    let all = ["consumers-1/a", "consumers-2/b", "consumers-3/c"];
    let primary = |term: i64| json!({ "role": "Primary", "ready": true, "durable": true, "term": term, "systemIdentifier": "7" });
    let founded = json!({
        "configuration": agreed(2, all[0], &all),
        "lastFailover": { "term": 2, "primary": "consumers-1", "previousPrimary": "consumers-9", "reason": "Founding" },
    });
    place.say("consumers-1", primary(2), founded).await?;
    place
        .wait("consumers", |s| s.data["status"]["term"] == 2)
        .await?;

    let now = jiff::Timestamp::now();
    let moved = json!({
        "configuration": agreed(3, all[1], &all),
        "lastFailover": { "term": 3, "primary": "consumers-2", "reason": "PrimaryDead",
                          "detectedAt": now, "promotedAt": now, "routedAt": now },
    });
    place.say("consumers-2", primary(3), moved.clone()).await?;
    let store = place
        .wait("consumers", |s| {
            s.data["status"]["primary"] == "consumers-2" && s.data["status"]["term"] == 3
        })
        .await?;
    let last = &store.data["status"]["lastFailover"];
    ensure!(
        last["previousPrimary"].is_null(),
        "fields of the previous failover remain: {last}"
    );

    // The first request is rejected with an event, and the second is already satisfied. The
    // operator removes both annotations.
    place
        .annotate("domicile.dev/promote", "consumers-3")
        .await?;
    let gone = |s: &DynamicObject| !s.annotations().contains_key("domicile.dev/promote");
    place.wait("consumers", gone).await?;
    let refused = place.notes("PromoteRefused").await?;
    ensure!(
        refused.len() == 1 && refused[0].contains("us-east is not permitted for Primary"),
        "{refused:?}"
    );
    place
        .annotate("domicile.dev/promote", "consumers-2")
        .await?;
    place.wait("consumers", gone).await?;
    assert_eq!(place.notes("PromoteRefused").await?.len(), 1);
    // After several reconciles there is still only one event, and the old primary's stale status
    // has changed nothing.
    let told = place.notes("Failover").await?;
    ensure!(
        told.len() == 1
            && told[0]
                .starts_with("consumers-2 became the primary in term 3 (reason: PrimaryDead)"),
        "{told:?}"
    );
    let store = place.stores().get("consumers").await?;
    assert_eq!(store.data["status"]["primary"], "consumers-2");

    // On scale-down, the instance remains until the primary has removed it from the voters.
    place.store("consumers", &[("us-west", 2)]).await?;
    place
        .wait("consumers", |s| {
            s.data["status"]["instances"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|i| i["name"] == "consumers-3" && i["leaving"] == true)
        })
        .await?;
    let pods = place.pods().await?;
    ensure!(
        pods.iter()
            .any(|p| p.name_any() == "consumers-3" && p.metadata.deletion_timestamp.is_none()),
        "the instance was deleted while it was still a voter"
    );
    let mut without = moved;
    without["configuration"] = agreed(3, all[1], &all[..2]);
    place.say("consumers-2", primary(3), without).await?;
    place
        .wait("consumers", |s| {
            s.data["status"]["instances"]
                .as_array()
                .is_some_and(|all| all.iter().all(|i| i["name"] != "consumers-3"))
        })
        .await?;
    Ok(())
}

/// Kills the leader while it is creating stores. The next leader must complete them.
async fn a_killed_leader_is_succeeded(place: &Place<'_>) -> Result<()> {
    let leases: Api<Lease> = Api::default_namespaced(place.world.client());
    let led = |who: &'static str| {
        let led = move |l: &Lease| {
            let holder = l.spec.as_ref().and_then(|s| s.holder_identity.as_deref());
            holder == Some(who)
        };
        let led = wait_for(leases.clone(), "domicile-operator", led);
        tokio::time::timeout(PATIENCE, led)
    };
    led("one").await.context("operator one did not become the leader")??;
    let stores: Vec<String> = (0..5).map(|n| format!("s{n}")).collect();
    for store in &stores {
        let placement = [("us-west", 2), ("us-east", 1)];
        place.store(store, &placement).await?;
    }
    // SIGKILL, so that the Lease is not released.
    wait_for(place.within::<Secret>(), "s2-ca", |_| true).await?;
    place.world.kill("one")?;
    led("two").await.context("operator two did not become the leader")??;
    for store in &stores {
        place.placed(store, 3).await?;
    }
    assert_eq!(place.pods().await?.len(), 15);
    let all = ListParams::default();
    let claims = place.within::<PersistentVolumeClaim>().list(&all).await?;
    assert_eq!(claims.items.len(), 15);
    let ours = all.labels("app.kubernetes.io/managed-by=domicile.dev");
    assert_eq!(place.within::<Service>().list(&ours).await?.items.len(), 25);
    assert_eq!(place.within::<Secret>().list(&ours).await?.items.len(), 25);
    // The new leader runs with `DOMICILE_OPEN_NETWORK`.
    let policies = place.within::<NetworkPolicy>().list(&ours).await?;
    assert_eq!(policies.items.len(), 5);
    Ok(())
}
