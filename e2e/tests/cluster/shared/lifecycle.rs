//! Tests a store's lifecycle: placement, replication, pod loss, deletion, recreation and name
//! conflicts.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::subjects;
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, Instance, POLICY, condition, instances,
};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use kube::api::{DeleteParams, EvictParams, ListParams, LogParams};
use kube::runtime::wait::await_condition;
use kube::runtime::wait::conditions::is_deleted;
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use crate::{
    DEFAULT_PLACEMENT, relax_failure_detection, shared_store, wait_for_primary,
    wait_for_sql_result, wait_for_store_cleanup,
};

#[tokio::test]
async fn places_instances_and_replicates_to_every_standby() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = shared_store(&harness).await?;
    let store = scope.stores().get("consumers").await?;

    let members = instances(&store)?;
    let regions: Vec<&str> = members.iter().map(|i| i.region.as_str()).collect();
    assert_eq!(regions, ["us-west", "us-west", "us-east"]);
    let zones: BTreeSet<&str> = members.iter().map(|i| i.zone.as_str()).collect();
    assert_eq!(zones.len(), 3, "spread over zones: {members:?}");
    for Instance {
        name,
        region,
        zone,
        node,
        ..
    } in &members
    {
        let node_object = Api::<Node>::all(harness.client()).get(node).await?;
        assert_eq!(
            node_object.labels()["node-restriction.kubernetes.io/domicile-region"],
            *region,
            "{name}"
        );
        assert_eq!(
            node_object.labels()["topology.kubernetes.io/zone"],
            *zone,
            "{name}"
        );
        let pvc = scope.api::<PersistentVolumeClaim>().get(name).await?;
        let volume = pvc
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

    scope.start_client("east", "us-east-1", "consumers").await?;
    scope.client_sql("east", "drop table if exists seen; create table seen (id int primary key, note text); insert into seen select i, 'row ' || i from generate_series(1, 1000) i").await?;
    assert_eq!(
        scope
            .client_sql("east", "select count(*) from seen")
            .await?,
        "1000"
    );
    for Instance { name, .. } in &members {
        wait_for_sql_result(
            &scope,
            name,
            "select count(*), sum(id) from seen",
            "1000|500500",
        )
        .await?;
    }
    // The -rw Service must route to the primary, and the -ro Service to a standby.
    let psql_via = |service: &str, sql: &str| {
        format!(
            "export PGPASSWORD=$(cat /etc/domicile/consumers/password); exec psql \"host={service} user=app dbname=app sslmode=verify-full sslrootcert=/etc/domicile/consumers/ca.crt\" -XAtq -c \"{sql}\""
        )
    };
    for (service, standby) in [("consumers-rw", "f"), ("consumers-ro", "t")] {
        let command = psql_via(service, "select pg_is_in_recovery()");
        let output = harness
            .testbed
            .exec(&scope.namespace, "east", &["sh", "-c", &command])
            .await?;
        assert_eq!(output.trim(), standby, "{service}");
    }

    // Check the settings on which the durability guarantee depends.
    let primary = scope.primary("consumers").await?;
    let query = async |sql: &str| scope.sql(&primary, "postgres", sql).await;
    let standby_names = query("show synchronous_standby_names").await?;
    let mut standbys = members.iter().filter(|i| i.name != primary);
    assert!(
        standby_names.starts_with("ANY 1 ") && standbys.all(|i| standby_names.contains(&i.name)),
        "{standby_names}"
    );
    assert_eq!(query("show data_checksums").await?, "on");
    assert_eq!(
        query(
            "select count(*) from pg_stat_ssl s join pg_stat_replication r using (pid) where s.ssl"
        )
        .await?,
        "2"
    );
    // A standby that began to stream during an election switches to its slot afterward.
    let active_slots =
        "select count(*) from pg_replication_slots where active and slot_type = 'physical'";
    wait_for_sql_result(&scope, &primary, active_slots, "2").await?;

    // The PostgreSQL image has no public root CAs, which the buckets of a cloud need.
    let pods = scope.api::<Pod>();
    let log = pods.logs(&primary, &LogParams::default()).await?;
    let mut lines = log.lines();
    let roots = lines.find(|line| line.contains("loaded the root CAs"));
    let roots: serde_json::Value = serde_json::from_str(roots.context("no root CAs in the log")?)?;
    assert!(roots["public"].as_u64() > Some(50), "{roots}");

    // Connections without TLS are rejected, as are all network connections by the superuser.
    for (options, expected) in [
        ("user=app sslmode=disable", "no encryption"),
        ("user=postgres sslmode=require", "pg_hba.conf rejects"),
    ] {
        let command = format!(
            "PGPASSWORD=x psql 'host=consumers-rw dbname=app {options}' -c 'select 1' 2>&1; true"
        );
        let output = harness
            .testbed
            .exec(&scope.namespace, "east", &["sh", "-c", &command])
            .await?;
        assert!(output.contains(expected), "{options}: {output}");
    }
    Ok(())
}

/// An instance of the `consumers` store, identified by its current role.
#[derive(Clone, Copy)]
enum Victim {
    Primary,
    WestStandby,
    EastStandby,
}

impl Victim {
    fn pod_name(self, primary: &str) -> String {
        match self {
            Self::Primary => primary,
            Self::WestStandby if primary == "consumers-1" => "consumers-2",
            Self::WestStandby => "consumers-1",
            Self::EastStandby => "consumers-3",
        }
        .to_owned()
    }
}

#[tokio::test]
#[ignore = "make soak: replaces five pods in sequence"]
async fn replaced_pods_recover_on_their_volumes() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-pods").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |_| {}))
        .await?;
    scope.wait_for_ready("consumers").await?;
    let mut primary = wait_for_primary(&scope, "consumers").await?;
    scope.sql(&primary, "app", "create table seen (id int primary key); insert into seen select generate_series(1, 100)").await?;
    let pvcs = || async {
        let list = scope
            .api::<PersistentVolumeClaim>()
            .list(&ListParams::default())
            .await?;
        anyhow::Ok(
            list.iter()
                .map(|c| (c.name_any(), c.uid()))
                .collect::<BTreeSet<_>>(),
        )
    };
    let before = pvcs().await?;

    for (victim, grace) in [
        (Victim::EastStandby, None),
        (Victim::WestStandby, Some(0)),
        (Victim::Primary, None),
        (Victim::Primary, Some(0)),
    ] {
        let pod = &victim.pod_name(&primary);
        let system_identifier = scope
            .sql(
                pod,
                "postgres",
                "select system_identifier from pg_control_system()",
            )
            .await?;
        let started_at = Instant::now();
        scope.replace_pod(pod, grace).await?;
        scope
            .wait_for_store("consumers", DEFAULT_TIMEOUT, |s| {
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
            system_identifier
        );
        // A write commits with synchronous replication, and reaches the replaced instance.
        primary = wait_for_primary(&scope, "consumers").await?;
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
        wait_for_sql_result(&scope, pod, "select count(*) from seen", &count).await?;
        println!(
            "{pod}, grace {grace:?}: recovered after {:.1} s",
            started_at.elapsed().as_secs_f64()
        );
    }
    for instance in ["consumers-1", "consumers-2", "consumers-3"] {
        wait_for_sql_result(&scope, instance, "select count(*) from seen", "104").await?;
    }
    assert_eq!(pvcs().await?, before, "the PVCs should be unchanged");

    // A standby that loses its volume is re-cloned.
    scope
        .api::<PersistentVolumeClaim>()
        .delete("consumers-3", &DeleteParams::default())
        .await?;
    scope.replace_pod("consumers-3", None).await?;
    scope.wait_for_ready("consumers").await?;
    wait_for_sql_result(&scope, "consumers-3", "select count(*) from seen", "104").await?;
    assert_ne!(pvcs().await?, before);
    scope.remove_in_background().await
}

/// Runs PostgreSQL 15 from an image based on an older Debian and C library. Changing to another
/// major version must not replace any pod, and the store reports the error until the image is
/// reverted.
#[tokio::test]
#[ignore = "make soak: runs an older PostgreSQL and changes its image twice"]
async fn runs_older_postgresql_and_rejects_major_version_change() -> Result<()> {
    let harness = Harness::attach().await?;
    let older = domicile_testbed::images::ensure_oldest_postgres().await?;
    harness.testbed.load_image(&older).await?;
    let scope = harness.fresh_namespace("e2e-older").await?;
    let image = |image: &str| json!({ "spec": { "postgres": { "image": image } } });
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |s| {
            relax_failure_detection(s);
            s["spec"]["postgres"]["image"] = json!("postgres:15");
        }))
        .await?;
    scope.wait_for_ready("consumers").await?;
    let version = scope
        .sql("consumers-1", "postgres", "show server_version_num")
        .await?;
    ensure!(version.starts_with("15"), "{version}");

    let pods = async || {
        let list = scope.api::<Pod>().list(&ListParams::default()).await?;
        anyhow::Ok(list.iter().map(ResourceExt::uid).collect::<BTreeSet<_>>())
    };
    let before = pods().await?;
    scope.patch("consumers", image("postgres:17")).await?;
    let store = scope
        .wait_for_condition("consumers", "Stalled", "True", "Invalid")
        .await?;
    let (_, _, message) = condition(&store, "Stalled").context("no Stalled condition")?;
    ensure!(message.contains("keep running postgres:15"), "{message}");
    ensure!(pods().await? == before, "the image change replaced a pod");
    ensure!(
        condition(&store, "Available").is_some_and(|c| c.0 == "True"),
        "the store should remain available: {:#}",
        store.data["status"]
    );
    let primary = wait_for_primary(&scope, "consumers").await?;
    scope
        .sql(
            &primary,
            "app",
            "create table seen (id int); insert into seen values (1)",
        )
        .await?;

    scope.patch("consumers", image("postgres:15")).await?;
    scope.wait_for_ready("consumers").await?;
    for instance in ["consumers-1", "consumers-2", "consumers-3"] {
        wait_for_sql_result(&scope, instance, "select count(*) from seen", "1").await?;
    }
    scope.remove().await
}

/// Uses two instances, so that the store has a witness.
#[tokio::test]
#[ignore = "make soak: creates and deletes a store twice"]
async fn deletion_policy_retains_or_deletes_volumes() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-deleted").await?;
    let manifest = scope.store_manifest("consumers", &[("us-west", 2)], |s| {
        relax_failure_detection(s);
        s["spec"]["deletionPolicy"] = json!("Retain");
    });
    scope.apply(&manifest).await?;
    let store = scope.wait_for_ready("consumers").await?;
    let term = store.data["status"]["term"].as_i64();
    let primary = wait_for_primary(&scope, "consumers").await?;
    scope
        .sql(
            &primary,
            "app",
            "create table seen (id int); insert into seen values (42)",
        )
        .await?;
    // Commits need both instances, so the PDB must reject the eviction. Disable retries, which
    // would otherwise continue for minutes.
    let mut config =
        domicile_testbed::control_plane::client_config(&harness.testbed.kubeconfig()).await?;
    config.default_retry = false;
    let pods: Api<Pod> = Api::namespaced(Client::try_from(config)?, &scope.namespace);
    let evicted = pods.evict("consumers-2", &EvictParams::default()).await;
    ensure!(
        matches!(&evicted, Err(kube::Error::Api(status)) if status.code == 429),
        "{evicted:?}"
    );
    scope.delete_store("consumers").await?;
    let volumes = ["consumers-1", "consumers-2"];
    assert_eq!(
        scope
            .owned_names::<PersistentVolumeClaim>("consumers")
            .await?,
        volumes,
        "the PVCs should be retained"
    );

    scope.apply(&manifest).await?;
    let store = scope.wait_for_ready("consumers").await?;
    ensure!(
        store.data["status"]["term"].as_i64() > term,
        "expected a later term: {}",
        store.data["status"]
    );
    wait_for_sql_result(&scope, "consumers-1", "select id from seen", "42").await?;
    // The recreated store has a new Secret, whose password must work.
    scope.start_client("east", "us-east-1", "consumers").await?;
    ensure!(scope.client_sql("east", "select current_user").await? == "app");

    let policy = json!({ "spec": { "deletionPolicy": "Delete" } });
    scope.patch("consumers", policy).await?;
    scope.delete_store("consumers").await?;
    wait_for_store_cleanup(&scope, "consumers").await?;
    scope.remove_in_background().await
}

/// The old store's objects are still terminating when the new store is created, and the old pods
/// mistake the new store for their own.
#[tokio::test]
#[ignore = "make soak: creates three stores in sequence"]
async fn store_recreated_right_after_deletion_starts_empty() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-recreated").await?;
    let manifest = scope.store_manifest("consumers", &[("us-west", 2)], |s| {
        relax_failure_detection(s);
        s["spec"]["deletionPolicy"] = json!("Delete");
    });
    for round in 0..3 {
        scope.apply(&manifest).await?;
        let store = scope.wait_for_ready("consumers").await?;
        let primary = scope.primary("consumers").await?;
        let old_table_sql = "select count(*) from pg_tables where tablename = 'seen'";
        let count = scope.sql(&primary, "app", old_table_sql).await?;
        ensure!(
            count == "0",
            "the store in round {round} has the previous store's data"
        );
        scope
            .sql(&primary, "app", "create table seen (id int)")
            .await?;
        // Background deletion removes the store before its pods.
        let stores = scope.stores();
        stores.delete("consumers", &DeleteParams::default()).await?;
        let uid = store.uid().context("no uid")?;
        let deleted = await_condition(stores, "consumers", is_deleted(&uid));
        tokio::time::timeout(DEFAULT_TIMEOUT, deleted)
            .await
            .context("the store was not deleted")??;
    }
    wait_for_store_cleanup(&scope, "consumers").await?;
    scope.remove_in_background().await
}

#[tokio::test]
#[ignore = "make soak: creates two stores of the same name"]
async fn reports_name_conflict_and_isolates_same_named_stores() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-name-conflict").await?;
    // An unrelated Service has a name that the store needs.
    scope
        .apply(&json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": { "name": "consumers-rw", "namespace": scope.namespace },
            "spec": { "ports": [{ "port": 1 }] },
        }))
        .await?;
    scope
        .apply(&scope.store_manifest("consumers", &[("us-west", 1)], |s| {
            s["spec"]["durability"] = json!("Preferred");
        }))
        .await?;
    let store = scope
        .wait_for_condition("consumers", "Stalled", "True", "NameTaken")
        .await?;
    let (_, _, message) = condition(&store, "Stalled").context("no Stalled condition")?;
    ensure!(
        message.contains("Service consumers-rw already exists and does not belong to this store"),
        "{message}"
    );
    let services = scope.api::<Service>();
    let conflicting = services.get("consumers-rw").await?;
    ensure!(
        conflicting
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
    let other = shared_store(&harness).await?;
    let mut system_identifiers = BTreeSet::new();
    for scope in [&scope, &other] {
        scope.wait_for_ready("consumers").await?;
        let system = "select system_identifier from pg_control_system()";
        let primary = scope.primary("consumers").await?;
        system_identifiers.insert(scope.sql(&primary, "postgres", system).await?);
    }
    assert_eq!(system_identifiers.len(), 2);
    scope.remove_in_background().await
}

#[tokio::test]
async fn admission_rejects_violation_naming_region_and_basis() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-refused").await?;
    let store = scope.store_manifest("consumers", &[("us-west", 1), ("eu-central", 1)], |_| {});
    let mut workflow =
        subjects::workflow_manifest(&scope.namespace, "consumers", POLICY, "eu-central");
    workflow["spec"]["targets"] = json!([workflow["spec"]["targets"][1]]);
    for (manifest, expected) in [
        (
            store,
            "region eu-central is not permitted for Standby by ResidencyPolicy e2e-records (basis Policy: End-to-end \
             tests); permitted for Standby: us-east, us-west",
        ),
        (workflow, "region eu-central is not permitted for Worker"),
    ] {
        let result = scope.apply(&manifest).await;
        let message = format!(
            "{:#}",
            result.err().context("the violating object was accepted")?
        );
        ensure!(message.contains(expected), "{message}");
    }
    scope.remove_in_background().await
}
