//! Tests that a workflow's editor gains no privilege, and cannot sidestep a residency policy.

use super::desk::{cluster_with_desk, desk_spec};
use super::*;
use crate::workflow::referenced_secrets::UrlDatabase;
use domicile_api::privacy_data_store::RightsAccess;

fn access(cluster: &FakeCluster) -> RightsAccess {
    cluster.observed.stores["main"]
        .status
        .as_ref()
        .unwrap()
        .rights[0]
        .clone()
}

#[test]
fn namespace_policy_holds_for_paused_workflow_and_missing_policy() {
    let pause = |cluster: &mut FakeCluster| {
        let key = labels::PAUSE_RECONCILIATION.to_owned();
        cluster.update_workflow(|w| drop(w.annotations_mut().insert(key, "true".into())));
    };
    let name_missing_policy = |cluster: &mut FakeCluster| cluster.observed.policy = None;
    for hold in [pause, name_missing_policy] {
        let mut cluster = settled_cluster();
        hold(&mut cluster);
        cluster.observed.namespace_policy = Some(policy(&["us-west"], &["us-west"]));
        let fences_worker = |cluster: &FakeCluster| {
            let mut steps = cluster.planned_steps().into_iter();
            steps.any(|step| step.starts_with("fence pod consumers-rights-worker-us-east"))
        };
        assert!(!fences_worker(&cluster), "the grace period applies");
        let plan = cluster.plan();
        cluster.write_status(&plan);
        assert_eq!(cluster.condition(conditions::RESIDENT).0, "False");
        cluster.now += EnforcementLimits::default().grace;
        assert!(fences_worker(&cluster));
        let deletion = "delete Deployment consumers-rights-worker-us-east".to_owned();
        assert!(cluster.planned_steps().contains(&deletion));
    }
}

#[test]
fn policy_laxer_than_the_stores_is_refused_when_new_and_otherwise_reported() {
    let restrict_store = |cluster: &mut FakeCluster| {
        let mut strict = Arc::unwrap_or_clone(policy(&["us-west"], &["us-west"]));
        strict.metadata.name = Some("strict".into());
        cluster.observed.store_policies = [("strict".to_owned(), Arc::new(strict))].into();
        cluster.update_store("main", |s| {
            s.spec.residency_policy_ref.name = "strict".into();
        });
        cluster.settle();
    };
    let use_url = |cluster: &mut FakeCluster| {
        cluster.update_workflow(|w| {
            let target = &mut w.spec.targets[0];
            target.region = Some("us-east".into());
            let postgres = target.postgresql.as_mut().unwrap();
            let source = json!({ "secretKeyRef": { "name": "main-app", "key": "uri" } });
            (postgres.store_ref, postgres.url_from) =
                (None, serde_json::from_value(source).unwrap());
        });
        cluster.settle();
    };
    for connect in [|_: &mut FakeCluster| {}, use_url] {
        let mut new = sample_cluster();
        restrict_store(&mut new);
        connect(&mut new);
        let (_, reason, message) = new.condition(conditions::STALLED);
        assert_eq!(reason, reasons::LAXER_THAN_STORE);
        assert!(
            message.contains("gateways in us-east, workers in us-east"),
            "{message}"
        );
        assert!(new.observed.pods.is_empty());

        let mut running = settled_cluster();
        connect(&mut running);
        let pods = running.pod_placements();
        restrict_store(&mut running);
        let (status, reason, _) = running.condition(conditions::RESIDENT);
        assert_eq!((&*status, &*reason), ("False", reasons::LAXER_THAN_STORE));
        assert_eq!(running.pod_placements(), pods);
    }
}

#[test]
fn rule_for_a_system_table_requests_no_privilege() {
    for table in [
        "domicile.erased",
        "pg_catalog.pg_authid",
        "information_schema.sql_parts",
    ] {
        let mut cluster = settled_cluster();
        let before = access(&cluster);
        cluster.update_workflow(|w| {
            w.spec.targets[0].postgresql.as_mut().unwrap().erase[0].table = table.into();
        });
        cluster.settle();
        let message = cluster.condition(conditions::STALLED).2;
        assert!(message.contains("is in a system schema"), "{message}");
        assert_eq!(access(&cluster), before);
        assert_eq!(cluster.condition(conditions::TARGETS_READY).0, "Unknown");
    }
}

#[test]
fn owner_may_write_the_journal_only_while_a_url_names_the_store() {
    let mut cluster = settled_cluster();
    for (url, expected) in [
        (
            "postgresql://app:p@main-rw.ns.svc:5432/app?sslmode=verify-full",
            true,
        ),
        ("postgresql://other:p@main-rw/app", false),
        ("postgresql://app@alias.example.com", true),
        ("postgresql://app:p@main-rw/reports", false),
    ] {
        cluster.observed.url_databases = Vec::from_iter(UrlDatabase::parse(url.as_bytes()));
        cluster.settle();
        assert_eq!(access(&cluster).owner_login, expected, "{url}");
    }
}

#[test]
fn shortest_workflow_is_hardened() {
    let mut cluster = sample_cluster();
    let spec = json!({
        "ledgerRef": {"name": "main"}, "residencyPolicyRef": {"name": "records"}, "regimes": ["eu-gdpr"], "identifiers": ["id"],
        "targets": [{"name": "accounts", "type": "PostgreSQL", "postgresql": {
            "storeRef": {"name": "main"}, "erase": [{"table": "customer", "where": {"id": "id"}}],
        }}],
        "workers": {"pools": [{"region": "us-west", "max": 1}]},
    });
    cluster.update_workflow(|w| w.spec = serde_json::from_value(spec).unwrap());
    cluster.settle();
    assert!(cluster.has_frontends());
    for kind in [conditions::READY, conditions::HARDENED] {
        assert_eq!(cluster.condition(kind).0, "True", "{kind}");
    }
}

#[test]
fn workflow_is_hardened_unless_a_pod_accepts_the_shared_audience() {
    let mut cluster = cluster_with_desk(&desk_spec());
    assert_eq!(cluster.condition(conditions::HARDENED).0, "True");

    for pod in &mut cluster.observed.pods {
        let command = pod.spec.as_mut().unwrap().containers[0].command.as_mut();
        command
            .unwrap()
            .retain(|flag| !flag.starts_with("--audience"));
    }
    cluster.settle();
    assert_eq!(
        cluster.condition(conditions::HARDENED).1,
        reasons::SHARED_AUDIENCE
    );

    let stored = serde_json::from_value(json!({"sharedAudience": true})).unwrap();
    cluster.update_workflow(|w| w.spec.gateway = stored);
    cluster.observed.pods.clear();
    cluster.settle();
    assert_eq!(cluster.condition(conditions::HARDENED).0, "True");
}

#[test]
fn audience_is_published_with_the_gateways_ca() {
    let cluster = settled_cluster();
    let published =
        &cluster.observed.children[&(ChildKind::ConfigMap, names::gateway_ca("consumers"))];
    assert_eq!(
        published.data["data"]["audience"],
        "domicile.dev/ns/consumers"
    );
    assert!(access(&cluster).ledger_login);
}

#[test]
fn desk_never_receives_an_issuer_that_is_not_allowed() {
    let mut cluster = cluster_with_desk(&desk_spec());
    for (allowed, expected) in [
        ("https://sso.example.com", false),
        ("https://login.example.com", true),
    ] {
        cluster.settings.allowed_issuers = vec![allowed.into()];
        cluster.settle();
        let mut objects = cluster.observed.children.values();
        assert_eq!(
            objects.any(|o| o.data.to_string().contains("login.example.com")),
            expected
        );
        match expected {
            true => assert_eq!(cluster.condition(conditions::READY).0, "True"),
            false => assert_eq!(
                cluster.condition(conditions::STALLED).1,
                reasons::ISSUER_NOT_ALLOWED
            ),
        }
    }
}
