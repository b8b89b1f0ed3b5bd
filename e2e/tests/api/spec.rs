//! Tests CRD validation on a real API server.
//!
//! Invalid values are rejected with helpful messages, objects that an earlier release accepted can
//! still be updated, and the API server adds no defaults to applied lists.

use anyhow::{Context, Result, ensure};
use e2e::harness::{condition, wait_for};
use e2e::run::{step, until};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::world::{PATIENCE, PAUSE, Place, World};
use super::{declared, drill_command};

/// Uses its own fixture because it modifies the CRDs.
#[tokio::test]
async fn what_people_write_is_taken_or_answered_in_words() -> Result<()> {
    let world = World::new().await?;
    let place = world.place("shelf").await?;
    world.policy().await?;
    step("quantities and typos", numbers_and_slips(&place)).await?;
    step("restores", what_would_not_be_restored_is_refused(&place)).await?;
    step("list defaults", what_is_applied_stays_as_in_its_file(&place)).await?;
    step("validation ratcheting", what_was_let_in_can_be_changed(&place)).await?;
    // Run this before the operator starts, because the step writes the drill's status itself.
    let drills = drill_command::shows_a_drill_until_it_is_over(&place);
    step("kubectl domicile drill", drills).await?;
    world.regions().await?;
    world.operator("one", 18103)?;
    step("volumes", volumes_grow_where_they_can(&place)).await?;
    let place = world.place("declared").await?;
    let declared = declared::roles_have_secrets_and_stay_as_two_tools_apply_them(&place);
    step("databases and roles", Box::pin(declared)).await?;
    world.end()
}

async fn refusal(place: &Place<'_>, object: &Value) -> Result<String> {
    let refused = place.world.apply(object).await.err();
    Ok(format!("{:#}", refused.context("the invalid object was accepted")?))
}

async fn numbers_and_slips(place: &Place<'_>) -> Result<()> {
    let with = |at: &str, value: Value| -> Result<Value> {
        let mut store = place.manifest("plain", &[("us-west", 2)]);
        store["spec"]["resources"] =
            json!({ "requests": { "cpu": 1 }, "limits": { "memory": 1_073_741_824 } });
        store["spec"]["postgres"] = json!({ "parameters": { "max_connections": 200 } });
        *store.pointer_mut(at).context("no such field")? = value;
        Ok(store)
    };
    let store = with("/spec/resources/requests/cpu", json!(1))?;
    let taken = place.world.apply(&store).await?;
    assert_eq!(taken.data["spec"]["resources"]["requests"]["cpu"], 1);
    for (at, value, says) in [
        (
            "/spec/resources/limits/memory",
            json!("512m"),
            "as in 512Mi or 2Gi",
        ),
        ("/spec/storage/size", json!("10"), "as in 10Gi or 1Ti"),
        ("/spec/storage/size", json!("10GB"), "as in 10Gi or 1Ti"),
        (
            "/spec/postgres/parameters",
            json!({ "work_mem": "8MB", "recovery_min_apply_delay": "10min" }),
            "parameters [\"recovery_min_apply_delay\"] are managed by Domicile and cannot be set",
        ),
    ] {
        let words = refusal(place, &with(at, value)?).await?;
        ensure!(words.contains(says), "{words}");
    }
    let words = refusal(place, &json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "garbled" },
        "spec": { "citation": "\u{FFFD} 4 der B\u{FFFD}chereiordnung", "permits": [{ "data": "Primary", "regions": ["us-west"] }] },
    })).await?;
    ensure!(words.contains("save it as UTF-8"), "{words}");
    Ok(())
}

/// A restore requires a new store. An initialized store would silently ignore `spec.restore`, so
/// the change is rejected.
async fn what_would_not_be_restored_is_refused(place: &Place<'_>) -> Result<()> {
    let store = |name: &str, restore: Value| {
        let mut store = place.manifest(name, &[("us-west", 2)]);
        if !restore.is_null() {
            store["spec"]["restore"] = restore;
        }
        store
    };
    let from = |to: Value| json!({ "locationRef": { "name": "west" }, "store": "old", "to": to });
    let say = async |name: &str, known: &str| {
        let namespace = ["-n", &place.namespace, "patch", "pds", name];
        let status = ["--subresource=status", "--type=merge", "-p", known];
        let patch = [&namespace[..], &status].concat();
        place.world.kubectl(&patch).await
    };
    let begins = async |name: &str| say(name, r#"{"status":{"systemIdentifier":"7"}}"#).await;
    let spaced = json!({ "type": "Time", "time": "2026-11-22 09:41:00" });
    let words = refusal(place, &store("back", from(spaced))).await?;
    ensure!(
        words.contains("use RFC 3339 with a time zone, such as 2026-11-22T09:41:00Z"),
        "{words}"
    );

    place.world.apply(&store("begun", Value::Null)).await?;
    begins("begun").await?;
    let latest = from(json!({ "type": "Latest" }));
    let words = refusal(place, &store("begun", latest.clone())).await?;
    ensure!(words.contains("restore into a new store"), "{words}");

    // A restore that is in progress cannot be removed from the spec either.
    place.world.apply(&store("half", latest.clone())).await?;
    let known = r#"{"status":{"backup":{"reason":"Restoring","message":"m"}}}"#;
    say("half", known).await?;
    let words = refusal(place, &store("half", Value::Null)).await?;
    ensure!(
        words.contains("the store would start with an empty database"),
        "{words}"
    );

    // The database name may change until the restore is done, because the user may only then learn
    // the name in the backup.
    let mut back = store("back", latest);
    place.world.apply(&back).await?;
    back["spec"]["database"] = json!({ "name": "webshop", "owner": "web" });
    place.world.apply(&back).await?;
    begins("back").await?;
    place.world.apply(&back).await?;
    let mut changed = back.clone();
    changed["spec"]["restore"]["to"] = json!({ "type": "Time", "time": "2026-11-22T09:41:00Z" });
    let words = refusal(place, &changed).await?;
    ensure!(words.contains("restore into a new store"), "{words}");
    let mut changed = back.clone();
    changed["spec"]["database"]["owner"] = json!("app");
    let words = refusal(place, &changed).await?;
    ensure!(words.contains("owner cannot be changed"), "{words}");
    let spec = back["spec"].as_object_mut().context("no spec")?;
    spec.remove("restore");
    place.world.apply(&back).await?;
    Ok(())
}

/// GitOps tools compare a list as a whole, so a default that the API server adds to a list item
/// would be a permanent diff.
async fn what_is_applied_stays_as_in_its_file(place: &Place<'_>) -> Result<()> {
    let flow = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "flow", "namespace": place.namespace },
        "spec": {
            "ledgerRef": { "name": "plain" }, "residencyPolicyRef": { "name": "records" },
            "regimes": ["us-va"], "identifiers": ["email"],
            "targets": [
                { "name": "a", "type": "PostgreSQL", "postgresql": {
                    "storeRef": { "name": "plain" }, "erase": [
                        { "table": "customer", "where": { "email": "email" } },
                        { "table": "shop.Kunden-Aufträge", "where": { "e-mail": "email" }, "only": { "Art": 7 },
                          "compare": [{ "column": "e-mail", "like": "AnyCase" }],
                          "clearColumns": ["e-mail", "Straße, Nr."], "clearWith": { "Straße, Nr.": "gone" } },
                        { "table": "\"eu.orders\"", "follow": { "100 %": "shop.Kunden-Aufträge" } }] } },
                { "name": "b", "type": "S3", "region": "us-west", "s3": {
                    "bucket": "uploads", "objects": ["{email}.png"],
                    "accessKeyIdFrom": { "secretKeyRef": { "name": "s", "key": "id" } },
                    "secretAccessKeyFrom": { "secretKeyRef": { "name": "s", "key": "key" } } } },
                { "name": "c", "type": "Webhook", "region": "us-west", "webhook": {
                    "eraseURL": "https://c.example", "probeURL": "https://c.example", "identifiers": ["email"],
                    "signingKeyFrom": { "secretKeyRef": { "name": "s", "key": "hmac" } } } },
            ],
            "workers": { "pools": [{ "region": "us-west", "max": 2 }] },
        },
    });
    let taken = place.world.apply(&flow).await?;
    for list in ["/spec/targets", "/spec/workers/pools"] {
        assert_eq!(taken.data.pointer(list), flow.pointer(list), "{list}");
    }
    Ok(())
}

/// Validation rules that an earlier release lacked apply only to changed fields, and do not block
/// other updates.
async fn what_was_let_in_can_be_changed(place: &Place<'_>) -> Result<()> {
    let world = place.world;
    let definition = "crd/privacydatastores.domicile.dev";
    let schema = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
    let remove: Vec<Value> = ["storage/properties/size", "postgres/properties/parameters"]
        .iter()
        .map(|at| json!({ "op": "remove", "path": format!("{schema}/{at}/x-kubernetes-validations") }))
        .collect();
    let patch = serde_json::to_string(&remove)?;
    world
        .kubectl(&["patch", definition, "--type=json", "-p", &patch])
        .await?;
    let mut old = place.manifest("old", &[("us-west", 2)]);
    old["spec"]["storage"]["size"] = json!("10");
    old["spec"]["postgres"] = json!({ "parameters": { "recovery_min_apply_delay": "10min" } });
    until("the relaxed CRD to take effect", PATIENCE, PAUSE, || async {
        world.apply(&old).await.map(drop)
    })
    .await?;
    world
        .kubectl(&["apply", "--server-side", "--force-conflicts", "-f", "crds"])
        .await?;
    let mut new = old.clone();
    new["metadata"]["name"] = json!("new");
    until("the current CRD to take effect", PATIENCE, PAUSE, || async {
        refusal(place, &new).await.map(drop)
    })
    .await?;
    old["spec"]["failover"] = json!({ "detectionSeconds": 5 });
    let taken = world.apply(&old).await?;
    assert_eq!(taken.data["spec"]["failover"]["detectionSeconds"], 5);
    let status = json!({ "status": { "summary": "0/2" } });
    place
        .stores()
        .patch_status("old", &PatchParams::default(), &Patch::Merge(status))
        .await?;
    // The invalid fields can be corrected.
    old["spec"]["storage"]["size"] = json!("1Gi");
    old["spec"]["postgres"] = json!({ "parameters": { "work_mem": "8MB" } });
    world.apply(&old).await.map(drop)
}

async fn volumes_grow_where_they_can(place: &Place<'_>) -> Result<()> {
    place.store("consumers", &[("us-west", 2)]).await?;
    let provisioned = |status: &'static str, reason: &'static str| {
        place.wait("consumers", move |s| {
            condition(s, "Provisioned").is_some_and(|c| c.0 == status && c.1 == reason)
        })
    };
    provisioned("True", "AsSpecified").await?;
    let ask = |size: &str| {
        let patch = json!({ "spec": { "storage": { "size": size } } });
        async move {
            let params = PatchParams::default();
            place
                .stores()
                .patch("consumers", &params, &Patch::Merge(patch))
                .await
        }
    };
    ask("2Gi").await?;
    let store = provisioned("False", "VolumeCannotGrow").await?;
    let (_, _, message) = condition(&store, "Provisioned").context("no condition")?;
    ensure!(
        message.contains("StorageClass local does not allow volume expansion"),
        "{message}"
    );
    // An expansion that never happened can be reverted, but a size below the current one is
    // rejected.
    ask("1Gi").await?;
    let refused = ask("512Mi").await.err().context("the smaller size was accepted")?;
    ensure!(
        refused
            .to_string()
            .contains("cannot shrink, and their current size is 1Gi"),
        "{refused}"
    );

    let grows = r#"{"allowVolumeExpansion":true}"#;
    place
        .world
        .kubectl(&[
            "patch",
            "storageclass",
            e2e::provisioner::CLASS,
            "-p",
            grows,
        ])
        .await?;
    ask("2Gi").await?;
    let claims = place.within::<PersistentVolumeClaim>();
    for name in ["consumers-1", "consumers-2"] {
        let grown = wait_for(claims.clone(), name, |claim| {
            let claim = serde_json::to_value(claim).unwrap_or_default();
            claim["spec"]["resources"]["requests"]["storage"] == "2Gi"
        });
        tokio::time::timeout(PATIENCE, grown)
            .await
            .with_context(|| format!("{name} was not expanded"))??;
    }
    // There is no CSI driver here to complete the resize.
    provisioned("False", "Resizing").await.map(drop)
}
