//! Tests a store's lifecycle: placement, replication, pod loss, deletion, recreation and name
//! conflicts.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use e2e::harness::{Harness, Instance, PATIENCE, POLICY, condition, instances};
use e2e::rights::people;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use kube::api::{DeleteParams, EvictParams, ListParams};
use kube::runtime::wait::await_condition;
use kube::runtime::wait::conditions::is_deleted;
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::{SAMPLE, nothing_left, patient, sql_until, standing};

#[tokio::test]
async fn a_store_is_placed_as_asked_and_rows_reach_every_standby() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = standing(&harness).await?;
    let store = scope.stores().get("consumers").await?;

    let all = instances(&store)?;
    let regions: Vec<&str> = all.iter().map(|i| i.region.as_str()).collect();
    assert_eq!(regions, ["us-west", "us-west", "us-east"]);
    let zones: BTreeSet<&str> = all.iter().map(|i| i.zone.as_str()).collect();
    assert_eq!(zones.len(), 3, "spread over zones: {all:?}");
    for Instance {
        name,
        region,
        zone,
        node,
        ..
    } in &all
    {
        let found = Api::<Node>::all(harness.client()).get(node).await?;
        assert_eq!(
            found.labels()["node-restriction.kubernetes.io/domicile-region"],
            *region,
            "{name}"
        );
        assert_eq!(
            found.labels()["topology.kubernetes.io/zone"],
            *zone,
            "{name}"
        );
        let claim = scope.api::<PersistentVolumeClaim>().get(name).await?;
        let volume = claim
            .spec
            .and_then(|s| s.volume_name)
            .context("the PVC is unbound")?;
        let volume = Api::<PersistentVolume>::all(harness.client())
            .get(&volume)
            .await?;
        let affinity = serde_json::to_string(&volume.spec.and_then(|s| s.node_affinity))?;
        assert!(
            affinity.contains(&format!("\"{node}\"")),
            "the volume of {name} should be on its pod's node: {affinity}"
        );
    }

    scope.client("east", "us-east-1", "consumers").await?;
    scope.client_sql("east", "drop table if exists seen; create table seen (id int primary key, note text); insert into seen select i, 'row ' || i from generate_series(1, 1000) i").await?;
    assert_eq!(
        scope
            .client_sql("east", "select count(*) from seen")
            .await?,
        "1000"
    );
    for Instance { name, .. } in &all {
        sql_until(
            &scope,
            name,
            "select count(*), sum(id) from seen",
            "1000|500500",
        )
        .await?;
    }
    // The -rw Service must route to the primary, and the -ro Service to a standby.
    let through = |service: &str, sql: &str| {
        format!(
            "export PGPASSWORD=$(cat /etc/domicile/consumers/password); exec psql \"host={service} user=app dbname=app sslmode=verify-full sslrootcert=/etc/domicile/consumers/ca.crt\" -XAtq -c \"{sql}\""
        )
    };
    for (service, standby) in [("consumers-rw", "f"), ("consumers-ro", "t")] {
        let command = through(service, "select pg_is_in_recovery()");
        let got = harness
            .bed
            .exec(&scope.namespace, "east", &["sh", "-c", &command])
            .await?;
        assert_eq!(got.trim(), standby, "{service}");
    }

    // Check the settings on which the durability guarantee depends.
    let primary = scope.primary("consumers").await?;
    let asked = async |sql: &str| scope.sql(&primary, "postgres", sql).await;
    let rule = asked("show synchronous_standby_names").await?;
    let mut standbys = all.iter().filter(|i| i.name != primary);
    assert!(
        rule.starts_with("ANY 1 ") && standbys.all(|i| rule.contains(&i.name)),
        "{rule}"
    );
    assert_eq!(asked("show data_checksums").await?, "on");
    assert_eq!(
        asked(
            "select count(*) from pg_stat_ssl s join pg_stat_replication r using (pid) where s.ssl"
        )
        .await?,
        "2"
    );
    assert_eq!(
        asked("select count(*) from pg_replication_slots where active and slot_type = 'physical'")
            .await?,
        "2"
    );

    // Connections without TLS are rejected, as are all network connections by the superuser.
    for (options, said) in [
        ("user=app sslmode=disable", "no encryption"),
        ("user=postgres sslmode=require", "pg_hba.conf rejects"),
    ] {
        let command = format!(
            "PGPASSWORD=x psql 'host=consumers-rw dbname=app {options}' -c 'select 1' 2>&1; true"
        );
        let got = harness
            .bed
            .exec(&scope.namespace, "east", &["sh", "-c", &command])
            .await?;
        assert!(got.contains(said), "{options}: {got}");
    }
    Ok(())
}

#[tokio::test]
async fn a_standby_and_the_primary_come_back_on_their_volumes() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-pods").await?;
    scope
        .apply(&scope.manifest("consumers", &SAMPLE, |_| {}))
        .await?;
    scope.wait_ready("consumers").await?;
    scope.sql("consumers-1", "app", "create table seen (id int primary key); insert into seen select generate_series(1, 100)").await?;
    let claims = || async {
        let all = scope
            .api::<PersistentVolumeClaim>()
            .list(&ListParams::default())
            .await?;
        anyhow::Ok(
            all.iter()
                .map(|c| (c.name_any(), c.uid()))
                .collect::<BTreeSet<_>>(),
        )
    };
    let before = claims().await?;

    for (pod, grace) in [
        ("consumers-3", None),
        ("consumers-2", Some(0)),
        ("consumers-1", None),
        ("consumers-1", Some(0)),
    ] {
        let old = scope
            .sql(
                pod,
                "postgres",
                "select system_identifier from pg_control_system()",
            )
            .await?;
        let begin = Instant::now();
        scope.replace_pod(pod, grace).await?;
        let store = scope
            .wait("consumers", PATIENCE, |s| {
                condition(s, "Ready").is_some_and(|c| c.0 == "True")
                    // Losing the primary causes a switchover or failover, so either us-west
                    // instance may be the primary.
                    && s.data["status"]["primary"]
                        .as_str()
                        .is_some_and(|p| p != "consumers-3")
            })
            .await
            .with_context(|| format!("after the loss of {pod}"))?;
        assert_eq!(
            scope
                .sql(
                    pod,
                    "postgres",
                    "select system_identifier from pg_control_system()"
                )
                .await?,
            old
        );
        // A write commits with synchronous replication, and reaches the replaced instance.
        let primary = store.data["status"]["primary"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        scope
            .sql(
                &primary,
                "app",
                "insert into seen select max(id) + 1 from seen",
            )
            .await?;
        let count = scope
            .sql(&primary, "app", "select count(*) from seen")
            .await?;
        sql_until(&scope, pod, "select count(*) from seen", &count).await?;
        println!(
            "{pod}, grace {grace:?}: recovered after {:.1} s",
            begin.elapsed().as_secs_f64()
        );
    }
    for instance in ["consumers-1", "consumers-2", "consumers-3"] {
        sql_until(&scope, instance, "select count(*) from seen", "104").await?;
    }
    assert_eq!(claims().await?, before, "the PVCs should be unchanged");

    // A standby that loses its volume is re-cloned.
    scope
        .api::<PersistentVolumeClaim>()
        .delete("consumers-3", &DeleteParams::default())
        .await?;
    scope.replace_pod("consumers-3", None).await?;
    scope.wait_ready("consumers").await?;
    sql_until(&scope, "consumers-3", "select count(*) from seen", "104").await?;
    assert_ne!(claims().await?, before);
    scope.leave().await
}

/// Runs PostgreSQL 15 from an image based on an older Debian and C library. Changing to another
/// major version must not replace any pod, and the store reports the error until the image is
/// reverted.
#[tokio::test]
#[ignore = "make soak: runs an older PostgreSQL and changes its image twice"]
async fn an_older_postgresql_serves_and_another_major_version_is_refused() -> Result<()> {
    let harness = Harness::attach().await?;
    let older = e2e::images::older_postgres().await?;
    harness.bed.load(&older).await?;
    let scope = harness.namespace("e2e-older").await?;
    let image = |image: &str| json!({ "spec": { "postgres": { "image": image } } });
    scope
        .apply(&scope.manifest("consumers", &SAMPLE, |s| {
            patient(s);
            s["spec"]["postgres"]["image"] = json!("postgres:15");
        }))
        .await?;
    scope.wait_ready("consumers").await?;
    let version = scope
        .sql("consumers-1", "postgres", "show server_version_num")
        .await?;
    ensure!(version.starts_with("15"), "{version}");

    let pods = async || {
        let all = scope.api::<Pod>().list(&ListParams::default()).await?;
        anyhow::Ok(all.iter().map(ResourceExt::uid).collect::<BTreeSet<_>>())
    };
    let before = pods().await?;
    scope.patch("consumers", image("postgres:17")).await?;
    let store = scope
        .wait_condition("consumers", "Stalled", "True", "Invalid")
        .await?;
    let (_, _, message) = condition(&store, "Stalled").context("no Stalled condition")?;
    ensure!(message.contains("keep running postgres:15"), "{message}");
    ensure!(pods().await? == before, "the image change replaced a pod");
    ensure!(
        condition(&store, "Available").is_some_and(|c| c.0 == "True"),
        "the store should remain available: {:#}",
        store.data["status"]
    );
    scope
        .sql(
            "consumers-1",
            "app",
            "create table seen (id int); insert into seen values (1)",
        )
        .await?;

    scope.patch("consumers", image("postgres:15")).await?;
    scope.wait_ready("consumers").await?;
    for instance in ["consumers-2", "consumers-3"] {
        sql_until(&scope, instance, "select count(*) from seen", "1").await?;
    }
    scope.remove().await
}

/// Uses two instances, so that the store has a witness.
#[tokio::test]
async fn a_deleted_store_leaves_its_volumes_to_the_next_or_nothing_as_asked() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-deleted").await?;
    let manifest = scope.manifest("consumers", &[("us-west", 2)], |s| {
        patient(s);
        s["spec"]["deletionPolicy"] = json!("Retain");
    });
    scope.apply(&manifest).await?;
    let store = scope.wait_ready("consumers").await?;
    let term = store.data["status"]["term"].as_i64();
    scope
        .sql(
            "consumers-1",
            "app",
            "create table seen (id int); insert into seen values (42)",
        )
        .await?;
    // Commits need both instances, so the PDB must reject the eviction. Disable retries, which
    // would otherwise continue for minutes.
    let mut once = e2e::control::config(&harness.bed.kubeconfig()).await?;
    once.default_retry = false;
    let pods: Api<Pod> = Api::namespaced(Client::try_from(once)?, &scope.namespace);
    let evicted = pods.evict("consumers-2", &EvictParams::default()).await;
    ensure!(
        matches!(&evicted, Err(kube::Error::Api(status)) if status.code == 429),
        "{evicted:?}"
    );
    scope.delete_store("consumers").await?;
    let volumes = ["consumers-1", "consumers-2"];
    assert_eq!(
        scope.owned::<PersistentVolumeClaim>("consumers").await?,
        volumes,
        "the PVCs should be retained"
    );

    scope.apply(&manifest).await?;
    let store = scope.wait_ready("consumers").await?;
    ensure!(
        store.data["status"]["term"].as_i64() > term,
        "expected a later term: {}",
        store.data["status"]
    );
    sql_until(&scope, "consumers-1", "select id from seen", "42").await?;
    // The recreated store has a new Secret, whose password must work.
    scope.client("east", "us-east-1", "consumers").await?;
    ensure!(scope.client_sql("east", "select current_user").await? == "app");

    let policy = json!({ "spec": { "deletionPolicy": "Delete" } });
    scope.patch("consumers", policy).await?;
    scope.delete_store("consumers").await?;
    nothing_left(&scope, "consumers").await?;
    scope.leave().await
}

/// The old store's objects are still terminating when the new store is created, and the old pods
/// mistake the new store for their own.
#[tokio::test]
#[ignore = "make soak: creates three stores in sequence"]
async fn a_store_that_is_deleted_with_its_volumes_and_applied_at_once_begins_anew() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-anew").await?;
    let manifest = scope.manifest("consumers", &[("us-west", 2)], |s| {
        patient(s);
        s["spec"]["deletionPolicy"] = json!("Delete");
    });
    for time in 0..3 {
        scope.apply(&manifest).await?;
        let store = scope.wait_ready("consumers").await?;
        let primary = scope.primary("consumers").await?;
        let old = "select count(*) from pg_tables where tablename = 'seen'";
        let found = scope.sql(&primary, "app", old).await?;
        ensure!(found == "0", "the store in round {time} has the previous store's data");
        scope
            .sql(&primary, "app", "create table seen (id int)")
            .await?;
        // Background deletion removes the store before its pods.
        let stores = scope.stores();
        stores.delete("consumers", &DeleteParams::default()).await?;
        let uid = store.uid().context("no uid")?;
        let gone = await_condition(stores, "consumers", is_deleted(&uid));
        tokio::time::timeout(PATIENCE, gone)
            .await
            .context("the store was not deleted")??;
    }
    nothing_left(&scope, "consumers").await?;
    scope.leave().await
}

#[tokio::test]
async fn two_stores_of_one_name_live_side_by_side_and_a_taken_name_is_said() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-taken").await?;
    // An unrelated Service has a name that the store needs.
    scope
        .apply(&json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "name": "consumers-rw", "namespace": scope.namespace },
            "spec": { "ports": [{ "port": 1 }] },
        }))
        .await?;
    scope
        .apply(&scope.manifest("consumers", &[("us-west", 1)], |s| {
            s["spec"]["durability"] = json!("Preferred");
        }))
        .await?;
    let store = scope
        .wait_condition("consumers", "Stalled", "True", "NameTaken")
        .await?;
    let (_, _, message) = condition(&store, "Stalled").context("no Stalled condition")?;
    ensure!(
        message.contains("Service consumers-rw already exists and does not belong to this store"),
        "{message}"
    );
    let services = scope.api::<Service>();
    let taken = services.get("consumers-rw").await?;
    ensure!(
        taken
            .spec
            .and_then(|s| s.ports)
            .is_some_and(|p| p[0].port == 1),
        "the operator modified the unrelated Service"
    );
    // Once that Service is deleted, the store starts, independently of the store with the same name
    // in another namespace.
    services
        .delete("consumers-rw", &DeleteParams::default())
        .await?;
    let other = standing(&harness).await?;
    let mut systems = BTreeSet::new();
    for scope in [&scope, &other] {
        scope.wait_ready("consumers").await?;
        let system = "select system_identifier from pg_control_system()";
        let primary = scope.primary("consumers").await?;
        systems.insert(scope.sql(&primary, "postgres", system).await?);
    }
    assert_eq!(systems.len(), 2);
    scope.leave().await
}

#[tokio::test]
async fn what_is_outside_its_policy_is_refused_at_admission_with_region_and_basis() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-refused").await?;
    let store = scope.manifest("consumers", &[("us-west", 1), ("eu-central", 1)], |_| {});
    let mut workflow = people::workflow(&scope.namespace, "consumers", POLICY, "eu-central");
    workflow["spec"]["targets"] = json!([workflow["spec"]["targets"][1]]);
    for (manifest, wanted) in [
        (
            store,
            "region eu-central is not permitted for Standby by ResidencyPolicy e2e-records (basis Policy: End-to-end \
             tests); permitted for Standby: us-east, us-west",
        ),
        (workflow, "region eu-central is not permitted for Worker"),
    ] {
        let refused = scope.apply(&manifest).await;
        let words = format!("{:#}", refused.err().context("the violating object was accepted")?);
        ensure!(words.contains(wanted), "{words}");
    }
    scope.leave().await
}
