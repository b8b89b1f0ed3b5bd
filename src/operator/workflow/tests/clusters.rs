//! Tests workflows whose ledger or target is a multi-cluster store.

mod keys;
mod world;

use std::collections::BTreeSet;
use std::sync::Arc;

use kube::ResourceExt;
use serde_json::{Value, from_value, json};

use self::world::World;
use super::fake_cluster::{FakeCluster, policy, store, store_ca};
use super::{ChildKind, settled_cluster, workflow_config};
use crate::coordination::CoordinationError;
use crate::workflow::scaling::share::keep_local_share;
use domicile_api::conditions::{CLUSTERS_AGREE, READY, TARGETS_READY, reasons};
use domicile_api::rights_workflow::RightsWorkflowSpec;
use domicile_api::{PrivacyDataStore, labels};
use domicile_coordination::ClusterView;
use domicile_coordination::store_declaration::{self, StoreDeclaration};
use domicile_coordination::workflow as records;
use domicile_requests::workflow_file::System;
use domicile_rules::scaling::{BacklogSample, DueSteps, TargetQueue};

const NAMES: [&str; 3] = ["west", "east", "central"];
const REGIONS: [&str; 3] = ["us-west", "us-east", "eu-central"];
const WEST: usize = 0;
const EAST: usize = 1;
const CENTRAL: usize = 2;
const WORKFLOW: &str = "consumers";

fn spanning_store(name: &str, local: usize) -> PrivacyDataStore {
    let mut store = store(name, &[REGIONS[local]]);
    let clusters = [0, 1, 2].map(|n| {
        json!({
            "name": NAMES[n], "firstInstance": n * 100 + 1, "address": format!("{{instance}}.{}.example", NAMES[n]),
            "placement": [{ "region": REGIONS[n], "instances": 1 }],
        })
    });
    store.spec.clusters = from_value(json!(clusters)).unwrap();
    store.spec.set_local_cluster(|c| c.name == NAMES[local]);
    store.status.as_mut().unwrap().instances[0].name = format!("{name}-{}", local * 100 + 1);
    store
}

fn declare_store(view: &mut ClusterView, store: &PrivacyDataStore) {
    view.join();
    let declaration = StoreDeclaration::new(store, Default::default());
    view.declare(store_declaration::RECORD, &declaration)
        .unwrap();
}

fn add_store(cluster: &mut FakeCluster, store: PrivacyDataStore) {
    cluster
        .observed
        .store_cas
        .insert(store.name_any(), store_ca());
    cluster
        .observed
        .stores
        .insert(store.name_any(), Arc::new(store));
}

fn add_billing_target(spec: &mut RightsWorkflowSpec, cluster: Option<&str>) {
    let mut target = spec.targets[0].clone();
    target.name = "billing".into();
    target.cluster = cluster.map(str::to_owned);
    target.postgresql.as_mut().unwrap().store_ref =
        from_value(json!({ "name": "billing" })).unwrap();
    spec.targets.push(target);
}

#[track_caller]
fn assert_condition(cluster: &FakeCluster, kind: &str, reason: &str, text: &str) {
    let found = cluster.condition(kind);
    assert!(found.1 == reason && found.2.contains(text), "{found:?}");
}

fn deployments(cluster: &FakeCluster) -> Vec<Value> {
    let children = cluster.observed.children.iter();
    let deployments = children.filter(|((kind, _), _)| *kind == ChildKind::Deployment);
    deployments.map(|(_, object)| object.data.clone()).collect()
}

#[test]
fn each_cluster_runs_its_own_pods_with_equal_rule_digests() {
    let world = World::settled();
    for (n, cluster) in world.clusters.iter().enumerate() {
        for kind in [READY, TARGETS_READY, CLUSTERS_AGREE] {
            assert_condition(cluster, kind, reasons::AS_SPECIFIED, "");
        }
        let manifests = json!(deployments(cluster)).to_string();
        assert_eq!(
            REGIONS.map(|r| manifests.contains(r)),
            [0, 1, 2].map(|m| m == n)
        );
        let config = workflow_config(cluster);
        assert_eq!(config.cluster.as_deref(), Some(NAMES[n]));
        assert_eq!(config.remote_targets == ["sessions"], n != WEST);
        assert_eq!(
            (config.ledger.hosts.len(), config.targets[0].regions.len()),
            (3, 3)
        );
        let published = &world.published.targets["accounts"].current;
        assert_eq!(
            published.rules_digest,
            Some(config.targets[0].rules_digest())
        );
    }
}

#[test]
fn resolution_and_manual_targets_of_one_cluster_apply_in_all() {
    let mut world = World::settled();
    world.edit(&[WEST], super::operations::add_operations);
    let east = &world.clusters[EAST];
    assert_condition(
        east,
        CLUSTERS_AGREE,
        reasons::CLUSTERS_DIFFER,
        "spec.mail, spec.resolve",
    );
    let config = workflow_config(east);
    assert!(config.resolve.is_some() && config.targets[2].system.is_manual());
    assert_eq!(config.remote_targets, ["accounts", "sessions"]);

    world.edit(&[EAST, CENTRAL], super::operations::add_operations);
    // Credentials may differ.
    world.edit(&[CENTRAL], |spec| spec.mail.as_mut().unwrap().oauth = None);
    for (n, cluster) in world.clusters.iter().enumerate() {
        for kind in [READY, TARGETS_READY, CLUSTERS_AGREE] {
            assert_condition(cluster, kind, reasons::AS_SPECIFIED, "");
        }
        assert_eq!(
            cluster.observed.locality().local_part().spec.mail.is_some(),
            n == EAST
        );
    }
}

#[test]
fn content_scan_of_one_cluster_is_reported_as_a_difference() {
    let mut world = World::settled();
    world.edit(&[WEST], |spec| {
        spec.targets[0].postgresql.as_mut().unwrap().content_scan = Some(Default::default());
    });
    assert_condition(
        &world.clusters[EAST],
        CLUSTERS_AGREE,
        reasons::CLUSTERS_DIFFER,
        "spec.targets[accounts].contentScan",
    );
}

#[test]
fn cluster_without_a_permitted_gateway_region_runs_only_workers() {
    let mut world = World::new();
    world.clusters[CENTRAL].observed.policy = Some(policy(&["us-west"], &REGIONS));
    world.settle();
    assert_eq!(deployments(&world.clusters[CENTRAL]).len(), 1);
    assert_condition(
        &world.clusters[CENTRAL],
        READY,
        reasons::AS_SPECIFIED,
        "0/0 gateways",
    );
}

#[test]
fn targets_are_required_before_their_cluster_runs_the_workflow() {
    let mut world = World::new();
    world.applied = vec![CENTRAL];
    add_store(&mut world.clusters[EAST], store("billing", &["us-east"]));
    world.edit(&[WEST, EAST, CENTRAL], |spec| {
        add_billing_target(spec, Some("east"));
    });
    assert_eq!(world.targets(), ["accounts", "billing", "sessions"]);
    assert_condition(&world.clusters[CENTRAL], READY, reasons::AS_SPECIFIED, "");
    assert_condition(
        &world.clusters[CENTRAL],
        TARGETS_READY,
        reasons::CLUSTERS_DIFFER,
        "billing",
    );

    world.applied = vec![WEST, EAST, CENTRAL];
    world.settle();
    assert_eq!(world.processors("billing"), ["east"]);
    let digest = workflow_config(&world.clusters[EAST]).targets[1].rules_digest();
    assert_eq!(
        world.published.targets["billing"].current.rules_digest,
        Some(digest)
    );
    assert_condition(
        &world.clusters[CENTRAL],
        TARGETS_READY,
        reasons::AS_SPECIFIED,
        "",
    );
}

#[test]
fn target_store_in_only_some_clusters_works_once_the_target_names_one() {
    let mut world = World::settled();
    for n in [WEST, EAST] {
        let mut billing = spanning_store("billing", n);
        billing.spec.clusters.retain(|c| c.name != NAMES[CENTRAL]);
        add_store(&mut world.clusters[n], billing);
    }
    world.edit(&[WEST, EAST, CENTRAL], |spec| {
        add_billing_target(spec, None);
    });
    assert_condition(
        &world.clusters[CENTRAL],
        READY,
        reasons::STORE_NOT_FOUND,
        "set cluster on the target to one of those",
    );
    world.edit(&[WEST, EAST, CENTRAL], |spec| {
        spec.targets[2].cluster = Some("east".into());
    });
    assert_eq!(world.processors("billing"), ["east"]);
    assert_condition(&world.clusters[CENTRAL], READY, reasons::AS_SPECIFIED, "");
}

#[test]
fn ambiguous_locations_are_reported_and_stop_no_pod() {
    let mut world = World::settled();
    let pods = world.clusters[EAST].pod_placements();
    add_store(&mut world.clusters[EAST], store("billing", &["us-east"]));
    world.edit(&[EAST], |spec| add_billing_target(spec, None));
    assert_condition(
        &world.clusters[EAST],
        READY,
        reasons::INVALID,
        "set cluster on the target",
    );
    world.edit(&[EAST], |spec| {
        spec.workers.pools[EAST].cluster = Some("north".into());
    });
    assert_condition(
        &world.clusters[EAST],
        READY,
        reasons::INVALID,
        "names cluster north",
    );
    world.unlist(EAST, &["west"]);
    world.settle();
    assert_condition(
        &world.clusters[EAST],
        READY,
        reasons::INVALID,
        "has region us-west",
    );
    assert_eq!(world.clusters[EAST].pod_placements(), pods);
}

#[test]
fn outages_change_nothing_in_the_surviving_clusters() {
    let mut world = World::settled();
    for connected in [vec![], vec![EAST, CENTRAL]] {
        world.connected = connected;
        world.poll(EAST);
        assert!(!world.reconcile(EAST));
        assert_condition(&world.clusters[EAST], READY, reasons::AS_SPECIFIED, "");
    }
    let east = &mut world.clusters[EAST];
    assert_condition(
        east,
        TARGETS_READY,
        reasons::CLUSTER_UNREACHABLE,
        "cluster west",
    );
    // The operator restarts while there is no primary.
    east.observed
        .clusters
        .views
        .insert("main".into(), Err(CoordinationError::NotRead));
    east.observed.ledger = Default::default();
    assert_eq!(east.planned_steps(), [""; 0]);
}

#[test]
fn lost_cluster_keeps_its_targets_until_every_manifest_unlists_it() {
    let mut world = World::settled();
    world.connected = vec![EAST, CENTRAL];
    world.edit(&[EAST, CENTRAL], |spec| {
        spec.targets.pop();
        spec.workers.pools.remove(WEST);
    });
    let difference = "cluster west has a different spec.targets[sessions]:";
    assert_condition(
        &world.clusters[EAST],
        CLUSTERS_AGREE,
        reasons::CLUSTERS_DIFFER,
        difference,
    );
    for n in [EAST, CENTRAL] {
        assert_eq!(world.targets(), ["accounts", "sessions"]);
        world.unlist(n, &["west"]);
        world.settle();
    }
    assert_eq!(world.targets(), ["accounts"]);
    assert!(world.published.undeclared.is_empty());
}

#[test]
fn cluster_that_is_rebuilt_without_the_workflow_keeps_its_targets() {
    let mut world = World::settled();
    world.applied = vec![EAST, CENTRAL];
    add_store(&mut world.clusters[WEST], spanning_store("main", WEST));
    world.edit(&[EAST, CENTRAL], |spec| spec.targets.truncate(1));
    assert_eq!(world.targets(), ["accounts", "sessions"]);
    assert_condition(
        &world.clusters[EAST],
        TARGETS_READY,
        reasons::CLUSTER_UNREACHABLE,
        "cluster west",
    );
}

#[test]
fn newest_rules_apply_and_a_rollback_needs_every_cluster() {
    let table = |name: &'static str| {
        move |spec: &mut RightsWorkflowSpec| {
            spec.targets[0].postgresql.as_mut().unwrap().erase[0].table = name.into();
        }
    };
    let mut world = World::settled();
    world.edit(&[EAST], table("client"));
    assert_eq!(world.processors("accounts"), ["east"]);
    assert_eq!(
        workflow_config(&world.clusters[WEST]).remote_targets,
        ["accounts"]
    );
    world.edit(&[WEST, CENTRAL], table("client"));
    world.edit(&[WEST, EAST], table("customer"));
    assert_eq!(world.processors("accounts"), ["central"]);
    world.edit(&[CENTRAL], table("customer"));
    world.edit(&[WEST], table("client"));
    assert_eq!(world.processors("accounts"), ["central", "east"]);
}

fn rename_table(spec: &mut RightsWorkflowSpec) {
    spec.targets[0].postgresql.as_mut().unwrap().erase[0].table = "client".into();
}

#[test]
fn joining_cluster_does_not_displace_the_current_rules() {
    let mut world = World::new();
    world.applied = vec![WEST];
    world.edit(&[WEST], rename_table);
    world.applied = vec![WEST, EAST, CENTRAL];
    world.settle();
    assert_eq!(world.processors("accounts"), ["west"]);
}

#[test]
fn rules_survive_a_reset_in_any_order_of_declaration() {
    let digest = |world: &World| {
        world.published.targets["accounts"]
            .current
            .rules_digest
            .clone()
    };
    for order in [[WEST, EAST, CENTRAL], [EAST, CENTRAL, WEST]] {
        let mut world = World::settled();
        world.edit(&[WEST], rename_table);
        let enforced = digest(&world);
        (world.document, world.connected) = (Arc::default(), Vec::new());
        for n in order {
            world.connected.push(n);
            world.settle();
            assert_eq!(digest(&world), enforced);
        }
        assert_eq!(world.processors("accounts"), ["west"]);
    }
}

/// Returns the world after a restore of a ledger that enforces a renamed table. The store runs in all
/// clusters, but the workflow only in the east, with the manifest from before the rename.
fn restored_with_outdated_manifest() -> World {
    let mut before = World::settled();
    before.edit(&[WEST, EAST, CENTRAL], rename_table);
    let mut world = World::new();
    world.applied = Vec::new();
    world.settle();
    (world.published, world.applied) = (before.published, vec![EAST]);
    world.settle();
    world
}

#[test]
fn outdated_manifest_that_is_applied_first_after_a_restore_erases_nothing() {
    let mut world = restored_with_outdated_manifest();
    assert_eq!(world.processors("accounts"), [""; 0]);
    assert_eq!(
        Vec::from_iter(&world.published.undeclared),
        ["central", "west"]
    );
    world.applied = vec![WEST, EAST];
    world.edit(&[WEST], rename_table);
    assert_eq!(world.processors("accounts"), ["west"]);
    assert!(world.published.undeclared.is_empty());
}

#[test]
fn rules_that_the_restored_ledger_never_had_apply_once_agreed_or_edited() {
    let other_table = |spec: &mut RightsWorkflowSpec| {
        spec.targets[0].postgresql.as_mut().unwrap().erase[0].table = "other".into();
    };
    let mut world = restored_with_outdated_manifest();
    world.applied = vec![WEST, EAST, CENTRAL];
    world.edit(&[WEST, CENTRAL], other_table);
    assert_eq!(world.processors("accounts"), [""; 0]);
    world.edit(&[EAST], other_table);
    assert_eq!(world.processors("accounts"), ["central", "east", "west"]);

    let mut world = restored_with_outdated_manifest();
    world.edit(&[EAST], other_table);
    assert_eq!(world.processors("accounts"), ["east"]);
    assert!(world.published.undeclared.is_empty());
}

#[test]
fn first_cluster_to_declare_loosens_nothing() {
    let mut world = World::settled();
    (world.document, world.connected) = (Arc::default(), vec![EAST]);
    let children = &mut world.clusters[EAST].observed.children;
    children.retain(|(kind, _), _| *kind != ChildKind::ConfigMap);
    let accepted = json!([{ "target": "accounts", "omission": "log", "reason": "NobodyInIt" }]);
    world.edit(&[EAST], |spec| {
        spec.retention.closed_requests_months = 1;
        spec.accepted_omissions = from_value(accepted.clone()).unwrap();
    });
    for months in [-1, 24] {
        assert!(world.published.accepted_omissions.is_empty());
        assert_eq!(
            workflow_config(&world.clusters[EAST]).closed_requests_months,
            months
        );
        world.connected = vec![WEST, EAST, CENTRAL];
        world.settle();
    }
}

#[test]
fn failure_to_update_the_ledger_is_reported() {
    let mut world = World::settled();
    world.clusters[EAST].ledger.sync_error = Some("failed to publish".into());
    world.settle();
    assert_condition(
        &world.clusters[EAST],
        CLUSTERS_AGREE,
        reasons::NOT_COORDINATED,
        "failed to publish",
    );
}

#[test]
fn terminating_namespaces_leave_open_requests_to_the_last_cluster() {
    let mut world = World::settled();
    world.set_backlog(&["accounts"]);
    let plans = [WEST, EAST, CENTRAL].map(|n| {
        world.clusters[n].delete_workflow();
        world.clusters[n].observed.namespace_terminating = true;
        world.poll(n);
        (n, world.clusters[n].plan().steps)
    });
    let left = plans.map(|(n, steps)| world.apply(n, &steps).is_ok());
    assert_eq!(left, [true, false, false]);
    world.settle();
    assert_eq!(world.applied, [CENTRAL]);
}

#[test]
fn retention_is_the_maximum_and_omissions_need_a_majority() {
    let mut world = World::settled();
    let accepted = json!([{ "target": "accounts", "omission": "log", "reason": "NobodyInIt" }]);
    for (n, expected) in [(WEST, (24, 0)), (EAST, (24, 1)), (CENTRAL, (1, 1))] {
        world.edit(&[n], |spec| {
            spec.retention.closed_requests_months = 1;
            spec.accepted_omissions = from_value(accepted.clone()).unwrap();
        });
        let months = workflow_config(&world.clusters[WEST]).closed_requests_months;
        assert_eq!((months, world.published.accepted_omissions.len()), expected);
    }
}

#[test]
fn reset_document_removes_nothing_until_every_cluster_has_declared() {
    let mut world = World::settled();
    (world.document, world.connected) = (Arc::default(), vec![EAST, CENTRAL]);
    world.edit(&[EAST, CENTRAL], |spec| {
        spec.retention.closed_requests_months = 1;
    });
    assert_eq!(
        world.published.undeclared,
        BTreeSet::from(["west".to_owned()])
    );
    assert_eq!(
        workflow_config(&world.clusters[EAST]).closed_requests_months,
        24
    );
    // As after the store has grown: the west has declared the store, but not yet the workflow.
    world.poll(WEST);
    world.settle();
    assert_eq!(world.published.undeclared.len(), 1);
    world.connected.push(WEST);
    world.settle();
    assert!(world.published.undeclared.is_empty());
}

#[test]
fn workers_publish_again_after_the_store_shrinks_to_one_cluster() {
    let mut world = World::settled();
    world.unlist(WEST, &["east", "central"]);
    let west = &mut world.clusters[WEST];
    west.settle();
    let config = workflow_config(west);
    assert_eq!((config.cluster, config.targets.len()), (None, 2));
    let status = west.observed.workflow.status.as_ref().unwrap();
    assert!(status.conditions.iter().all(|c| c.type_ != CLUSTERS_AGREE));
}

#[test]
fn concurrent_deletions_leave_one_cluster_to_finish_the_requests() {
    let mut world = World::settled();
    world.set_backlog(&["accounts"]);
    for n in [WEST, EAST, CENTRAL] {
        world.clusters[n].delete_workflow();
        world.poll(n);
        world.reconcile(n);
    }
    let plans = [WEST, EAST, CENTRAL].map(|n| {
        world.poll(n);
        (n, world.clusters[n].plan().steps)
    });
    let left = plans.map(|(n, steps)| world.apply(n, &steps).is_ok());
    assert_eq!(left, [true, false, false]);
    world.settle();
    assert_eq!(world.applied, [CENTRAL]);
    assert!(world.clusters[CENTRAL].has_frontends());
    let blocking = records::remote_deletions(&world.view(WEST)).unwrap();
    assert_eq!(blocking, [(WORKFLOW.to_owned(), "central".to_owned())]);
    assert!(
        world.published.targets["sessions"]
            .current
            .rules_digest
            .is_some()
    );

    world.set_backlog(&[]);
    world.settle();
    assert!(world.applied.is_empty() && world.view(WEST).record_names("workflow").is_empty());
}

#[test]
fn deleted_workflow_stays_while_no_other_cluster_can_continue() {
    let blockers: [fn(&mut World); 3] = [
        |world| world.set_backlog(&["sessions"]),
        |world| world.connected = vec![WEST],
        |world| world.clusters[WEST].observed.clusters.keys_held_elsewhere = false,
    ];
    for block in blockers {
        let mut world = World::settled();
        world.set_backlog(&["accounts"]);
        block(&mut world);
        world.clusters[WEST].delete_workflow();
        world.settle();
        assert!(world.applied.contains(&WEST));
        world.clusters[WEST].update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ABANDON_REQUESTS.into(), "true".into());
        });
        world.settle();
        assert_eq!(world.processors("accounts"), ["central", "east"]);
    }
}

#[test]
fn gateways_keep_running_while_a_deleted_workflow_cannot_withdraw() {
    let mut world = World::settled();
    world.connected.clear();
    world.clusters[WEST].delete_workflow();
    let disconnected = world.view(WEST);
    let west = &mut world.clusters[WEST];
    west.observed
        .clusters
        .views
        .insert("main".into(), Ok(disconnected));
    world.reconcile(WEST);
    world.clusters[WEST].tick();
    assert!(world.clusters[WEST].has_frontends());
    assert_condition(
        &world.clusters[WEST],
        READY,
        reasons::REQUESTS_OPEN,
        "coordination database",
    );

    world.connected = vec![WEST, EAST, CENTRAL];
    world.settle();
    assert_eq!(world.applied, [EAST, CENTRAL]);
}

#[test]
fn shadow_workflow_runs_locally_and_declares_nothing() {
    let mut world = World::new();
    world.applied = vec![EAST];
    world.clusters[EAST].update_workflow(|w| {
        w.spec.targets.truncate(1);
        w.metadata.name = Some("drill-0badf00d".into());
        let owner = json!([{ "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill", "name": "d", "uid": "d" }]);
        w.metadata.owner_references = from_value(owner).unwrap();
    });
    world.settle();
    let east = &world.clusters[EAST];
    assert_condition(east, READY, reasons::AS_SPECIFIED, "");
    assert_eq!(
        (
            deployments(east).len(),
            east.observed.running_config().unwrap().cluster
        ),
        (2, None)
    );
    assert!(world.view(EAST).record_names("workflow").is_empty());
}

#[test]
fn target_store_includes_the_errors_and_volumes_of_other_clusters() {
    let (mut west, mut east) = (
        spanning_store("billing", WEST),
        spanning_store("billing", EAST),
    );
    let error = json!([{ "workflow": WORKFLOW, "message": "no table", "blocks": true }]);
    let status = json!({ "keptVolumes": ["billing-102"], "instances": [{ "name": "billing-101", "rightsTroubles": error }] });
    east.status = from_value(status).unwrap();
    let status = west.status.as_mut().unwrap();
    status.primary = Some("billing-101".into());
    status.elsewhere = from_value(json!([{ "name": "billing-101" }])).unwrap();
    let mut view = ClusterView::local_only(&east);
    declare_store(&mut view, &east);
    let view = ClusterView::new(&west, view.document().clone(), BTreeSet::new());

    let mut cluster = settled_cluster();
    add_store(&mut cluster, west);
    cluster.update_workflow(|w| add_billing_target(&mut w.spec, None));
    // A store has no coordination database during its restore, and none is read during an outage.
    let unread = Err(CoordinationError::NotRead);
    for (view, volumes) in [
        (unread.clone(), 0),
        (Ok(view.clone()), 1),
        (unread, 1),
        (Ok(view), 1),
    ] {
        cluster
            .observed
            .clusters
            .views
            .insert("billing".into(), view);
        cluster.settle();
        let target = workflow_config(&cluster).targets.remove(2);
        assert_eq!(target.regions, ["us-east", "us-west"]);
        let System::PostgreSql {
            store: Some(store), ..
        } = target.system
        else {
            panic!("the target has no store");
        };
        assert_eq!((store.hosts.len(), store.kept_volumes.len()), (3, volumes));
    }
    assert_condition(&cluster, READY, reasons::STORE_HINDERS, "no table");
    assert_condition(
        &cluster,
        TARGETS_READY,
        reasons::STORE_HINDERS,
        "billing-102",
    );
}

#[test]
fn connected_clusters_share_the_backlog() {
    let queue = |target: &str, regions: &[&str], steps| TargetQueue {
        target: target.into(),
        regions: regions.iter().map(ToString::to_string).collect(),
        due: vec![DueSteps {
            deadline: 1.0,
            steps,
        }],
        ..TargetQueue::default()
    };
    let share_of_east = |world: &World| {
        let mut sample = BacklogSample {
            queues: vec![
                queue("accounts", &REGIONS, 600),
                queue("accounts/exports", &REGIONS, 4),
                queue("sessions", &["us-west"], 50),
            ],
            connection_capacity: Some(90),
            ..BacklogSample::default()
        };
        keep_local_share(&mut sample, &world.view(EAST), WORKFLOW).unwrap();
        sample.validate().unwrap();
        let steps = sample.queues.iter().map(|queue| queue.due[0].steps);
        (steps.collect::<Vec<_>>(), sample.connection_capacity)
    };
    let mut world = World::settled();
    assert_eq!(share_of_east(&world), (vec![200, 2], Some(30)));
    world.connected = vec![EAST, CENTRAL];
    assert_eq!(share_of_east(&world), (vec![300, 2, 50], Some(45)));
}
