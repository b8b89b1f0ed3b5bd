//! Tests that two workflows never erase the same data while either could acknowledge a legal hold.

use std::sync::Arc;

use kube::ResourceExt;
use serde_json::{Value, from_value, json};

use super::super::claims::registry::ClaimRegistry;
use super::fake_cluster::FakeCluster;
use super::{sample_cluster, settled_cluster, workflow_config};
use domicile_api::conditions::{READY, reasons};
use domicile_api::labels;
use domicile_requests::model::{CASCADE_BETWEEN_WORKFLOWS, Finding, Severity, UNCHECKED_DATA_MAP};
use domicile_requests::workflow_file::{Overlap, TargetLocation, table_digest};

/// Reconciles the workflows in turn, as `w0`, `w1` and so on, and returns their overlaps.
pub(super) fn reconcile<const N: usize>(
    mut clusters: [&mut FakeCluster; N],
) -> [Option<Overlap>; N] {
    let registry = ClaimRegistry::default();
    let register = |number: usize, cluster: &mut FakeCluster| {
        let mut workflow = (*cluster.observed.workflow).clone();
        workflow.metadata.name = Some(format!("w{number}"));
        cluster.observed.neighbors = registry.update(&workflow, cluster.observed.claims());
    };
    for round in 0..4 {
        for (number, cluster) in clusters.iter_mut().enumerate() {
            register(number, cluster);
            if round > 0 {
                cluster.settle();
            }
        }
    }
    clusters.map(|cluster| workflow_config(cluster).sharing.overlap)
}

fn set_targets(cluster: &mut FakeCluster, targets: Value) {
    cluster.update_workflow(|workflow| workflow.spec.targets = from_value(targets).unwrap());
}

fn store_target(table: &str, only: Option<&str>) -> Value {
    let mut rule = json!({"table": table, "where": {"id": "id"}});
    if let Some(tenant) = only {
        rule["only"] = json!({"tenant": tenant});
    }
    json!({"name": "a", "type": "PostgreSQL", "postgresql": {"storeRef": {"name": "main"}, "erase": [rule]}})
}

/// Returns a new workflow with one target. `place` is a URL or a tenant, and `data` a table or a key pattern.
pub(super) fn workflow_for((place, data): (&str, &str)) -> FakeCluster {
    let mut cluster = sample_cluster();
    let url_from = json!({"secretKeyRef": {"name": "sessions", "key": "address"}});
    let sql = json!({"urlFrom": url_from, "erase": [{"table": data, "where": {"id": "id"}}]});
    let mut target = match place.split_once(':').map(|(scheme, _)| scheme) {
        None => store_target(data, Some(place).filter(|tenant| !tenant.is_empty())),
        Some("postgresql") => json!({"type": "PostgreSQL", "postgresql": sql}),
        Some("mysql") => json!({"type": "MySQL", "mysql": sql}),
        Some(_) => json!({"type": "Redis", "redis": {"urlFrom": url_from, "keys": [data]}}),
    };
    if let Some(location) = TargetLocation::from_url(place) {
        (target["name"], target["region"]) = (json!("b"), json!("us-west"));
        cluster.observed.url_locations.insert("b".into(), location);
    }
    set_targets(&mut cluster, json!([target]));
    cluster
}

#[test]
fn second_workflow_is_suspended_from_its_start_if_it_erases_the_same_data() {
    let in_store = ("", "customer");
    let postgresql = ("postgresql://a:b@db.example/shop", "customer");
    let mysql = ("mysql://a:b@db/shop", "customer");
    let redis = ("redis://cache", "session:{id}:*");
    for (first, second, is_same) in [
        (in_store, ("", "public.customer"), true),
        (in_store, ("", "*.customer"), true),
        (in_store, ("", "staff"), false),
        (in_store, ("eu", "customer"), true),
        (("us", "customer"), ("eu", "customer"), false),
        (in_store, ("postgresql://a@main-rw/app", "customer"), true),
        (
            in_store,
            (
                "postgresql://a@main-2.ns.svc.cluster.local:5432/app",
                "customer",
            ),
            true,
        ),
        (
            in_store,
            ("postgresql://a@main-rw.other/app", "customer"),
            false,
        ),
        (
            postgresql,
            (
                "postgresql://c:d@DB.example:5432/shop?sslmode=require",
                "customer",
            ),
            true,
        ),
        (
            postgresql,
            ("postgresql://a:b@db.example/billing", "customer"),
            false,
        ),
        (
            postgresql,
            ("postgresql://a:b@eu.example/shop", "customer"),
            false,
        ),
        (mysql, ("mysql://a:b@db/billing", "shop.customer"), true),
        (mysql, ("mysql://a:b@db/billing", "customer"), false),
        (
            redis,
            ("redis://cache.ns.svc:6379/0", "session:{id}:web"),
            true,
        ),
        (redis, ("redis://cache", "cart:{id}"), false),
    ] {
        let context = format!("{first:?} {second:?}");
        let [mut first, mut second] = [first, second].map(workflow_for);
        first.settle();
        assert_eq!(
            reconcile([&mut second, &mut first]),
            [is_same.then_some(Overlap::Added), None],
            "{context}"
        );
        assert_eq!(first.condition(READY).0, "True", "{context}");
        let config = workflow_config(&second);
        assert_eq!(
            [config.suspends_erasures(), config.refuses_holds()],
            [is_same; 2]
        );
        assert_eq!(
            [&first, &second].map(|cluster| workflow_config(cluster).sharing.has_duplicate),
            [is_same; 2]
        );
        assert_eq!(
            second.condition(READY).1 == reasons::WORKFLOWS_OVERLAP,
            is_same
        );
        assert!(second.has_frontends());
    }
}

#[test]
fn workflow_in_another_namespace_overlaps_but_learns_no_table_names() {
    let url = "postgresql://a@main-rw.ns.svc/app";
    for (table, expected) in [("customer", Some(Overlap::Added)), ("staff", None)] {
        let (mut first, mut second) = (settled_cluster(), workflow_for((url, table)));
        Arc::make_mut(&mut second.observed.workflow)
            .metadata
            .namespace = Some("other".into());
        assert_eq!(reconcile([&mut first, &mut second]), [None, expected]);
        assert!(
            !json!(workflow_config(&second).sharing)
                .to_string()
                .contains("orders")
        );
        assert!(workflow_config(&first).sharing.neighbor_tables.is_empty());
    }
}

#[test]
fn tables_of_another_namespace_count_once_its_workers_have_logged_in_to_the_server() {
    let url = "postgresql://a@db.example/shop";
    let [mut first, mut second] = [(url, "customer"), (url, "ticket")].map(workflow_for);
    second.update_workflow(|w| w.metadata.namespace = Some("other".into()));
    first.ledger.servers.insert("b".into(), "shop".into());
    for (server, is_verified) in [("guess", false), ("shop", true), ("promoted", true)] {
        second.ledger.servers.insert("b".into(), server.into());
        reconcile([&mut first, &mut second]);
        assert_eq!(reconcile([&mut first, &mut second]), [None, None]);
        for (cluster, table) in [(&first, "ticket"), (&second, "customer")] {
            let mut tables = workflow_config(cluster).sharing.neighbor_tables;
            let expected = [format!("public.{}", table_digest(table))].into();
            assert_eq!(
                tables.remove("b"),
                is_verified.then_some(expected),
                "{server}"
            );
        }
    }
}

fn report_omission(cluster: &mut FakeCluster, name: Option<&str>) {
    let target = &cluster.observed.workflow.spec.targets[0].name;
    let finding = name.map(|name| Finding::new(Severity::Omission, "").with_object(name));
    cluster.ledger.findings = finding.map(|f| (target.clone(), f)).into_iter().collect();
    cluster.tick();
}

#[test]
fn new_tables_in_a_shared_database_get_no_holds_while_a_cascade_could_ignore_them() {
    let waiting = [None, Some(Overlap::Unchecked)];
    for namespace in ["ns", "other"] {
        let mut older = settled_cluster();
        let mut newer = workflow_for(("postgresql://a@main-rw.ns.svc/app", "ticket"));
        newer.update_workflow(|w| w.metadata.namespace = Some(namespace.into()));
        newer.checks_rules = false;
        assert_eq!(reconcile([&mut older, &mut newer]), waiting);
        let config = workflow_config(&newer);
        assert!(config.refuses_holds());
        assert!(
            config.sharing.neighbor_tables["b"]
                .contains(&format!("public.{}", table_digest("customer")))
        );
        assert!(newer.condition(READY).2.contains("new legal holds wait"));

        newer.checks_rules = true;
        for omission in [UNCHECKED_DATA_MAP, CASCADE_BETWEEN_WORKFLOWS] {
            report_omission(&mut newer, Some(omission));
            assert_eq!(reconcile([&mut older, &mut newer]), waiting, "{omission}");
        }

        report_omission(&mut older, Some(CASCADE_BETWEEN_WORKFLOWS));
        let [_, overlap] = reconcile([&mut older, &mut newer]);
        assert_eq!(overlap.is_none(), namespace == "ns");

        report_omission(&mut newer, None);
        assert_eq!(reconcile([&mut older, &mut newer]), [None, None]);
    }
}

#[test]
fn edit_that_adds_an_overlap_suspends_only_the_edited_workflow_until_it_is_reverted() {
    let [mut older, mut newer] = [("", "staff"), ("", "customer")].map(workflow_for);
    assert_eq!(reconcile([&mut older, &mut newer]), [None, None]);
    assert_eq!(
        json!(workflow_config(&older).sharing.neighbor_tables),
        json!({"a": [format!("public.{}", table_digest("customer"))]})
    );
    for (table, expected) in [("customer", Some(Overlap::Added)), ("staff", None)] {
        set_targets(&mut older, json!([store_target(table, None)]));
        assert_eq!(reconcile([&mut older, &mut newer]), [expected, None]);
    }
}

#[test]
fn new_url_adds_an_overlap_like_a_new_rule() {
    let [eu, us] = ["postgresql://a@eu/shop", "postgresql://a@us/shop"];
    let [mut first, mut second] = [(eu, "customer"), (us, "customer")].map(workflow_for);
    assert_eq!(reconcile([&mut first, &mut second]), [None, None]);
    first.observed.url_locations = second.observed.url_locations.clone();
    assert_eq!(
        reconcile([&mut first, &mut second]),
        [Some(Overlap::Added), None]
    );

    second.observed.url_locations.clear();
    assert_eq!(
        reconcile([&mut first, &mut second]),
        [Some(Overlap::Added), None]
    );
}

#[test]
fn workers_learn_the_compared_url_unless_the_operator_may_not_read_it() {
    let url = "postgresql://a:b@eu/shop";
    let mut cluster = workflow_for((url, "customer"));
    let compared = |cluster: &mut FakeCluster| {
        cluster.settle();
        workflow_config(cluster).sharing.compared_urls.remove("b")
    };
    assert_eq!(compared(&mut cluster), Some(TargetLocation::from_url(url)));
    cluster.observed.url_locations.clear();
    cluster.observed.referenced_secrets = [("sessions".into(), None)].into();
    assert_eq!(compared(&mut cluster), Some(None));
    cluster.observed.referenced_secrets.clear();
    assert_eq!(compared(&mut cluster), None);
}

pub(super) fn pause(cluster: &mut FakeCluster) {
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::PAUSE_RECONCILIATION.into(), "true".into());
    });
}

#[test]
fn paused_workflow_is_suspended_while_its_url_leads_to_the_data_of_another() {
    let [eu, us] = ["postgresql://a@eu/shop", "postgresql://a@us/shop"];
    let [mut paused, mut other] = [(eu, "customer"), (us, "customer")].map(workflow_for);
    reconcile([&mut paused, &mut other]);
    pause(&mut paused);
    let urls = [&other, &paused].map(|cluster| cluster.observed.url_locations.clone());
    for (url, expected) in urls.into_iter().zip([Some(Overlap::Added), None]) {
        paused.observed.url_locations = url;
        assert_eq!(reconcile([&mut paused, &mut other]), [expected, None]);
        let (_, reason, message) = paused.condition(READY);
        assert_eq!(reason, reasons::PAUSED);
        assert_eq!(message.contains("suspended"), expected.is_some());
    }
}

#[test]
fn workflows_that_already_overlap_both_stop_even_if_one_is_invalid() {
    let (mut first, mut second) = (settled_cluster(), settled_cluster());
    first.observed.neighbors.insert(
        ("ns".into(), "second".into()),
        Arc::new(second.observed.claims()),
    );
    first.settle();
    assert_eq!(
        workflow_config(&first).sharing.overlap,
        Some(Overlap::OneSided)
    );
    assert!(workflow_config(&first).refuses_holds());

    let policy = second.observed.policy.take();
    assert_eq!(
        reconcile([&mut first, &mut second]),
        [Some(Overlap::Mutual); 2]
    );

    second.observed.policy = policy;
    second.update_workflow(|workflow| workflow.spec.targets[1].region = Some("eu-central".into()));
    assert_eq!(
        reconcile([&mut first, &mut second]),
        [Some(Overlap::Mutual); 2]
    );
    assert!(!workflow_config(&first).refuses_holds());

    set_targets(&mut second, json!([store_target("staff", None)]));
    assert_eq!(reconcile([&mut first, &mut second]), [None, None]);
}

#[test]
fn registry_ignores_an_outdated_spec_and_reports_the_affected_workflows() {
    let (registry, cluster) = (ClaimRegistry::default(), settled_cluster());
    let [mut first, mut second] = [(); 2].map(|()| (*cluster.observed.workflow).clone());
    second.metadata.name = Some("second".into());
    registry.update(&first, cluster.observed.claims());
    first.metadata.generation = Some(0);
    registry.update(
        &first,
        workflow_for(("redis://other", "a:{id}")).observed.claims(),
    );
    assert_eq!(registry.update(&second, cluster.observed.claims()).len(), 1);
    assert_eq!(
        json!(registry.take_affected()),
        json!([["ns", "consumers"]])
    );

    registry.update(&second, cluster.observed.claims());
    registry.remove(&("ns".into(), "consumers".into()));
    assert_eq!(json!(registry.take_affected()), json!([["ns", "second"]]));
}
