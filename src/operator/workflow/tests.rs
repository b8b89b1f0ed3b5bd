//! Tests of the workflow planner. Plans are applied to an in-memory cluster, and can be interrupted
//! after any step.

mod access_boundaries;
mod clusters;
mod coverage;
mod deletion;
mod deployments;
mod desk;
mod fake_cluster;
mod ledger_identity;
mod lost_keys;
mod operations;
mod overlap;
mod portal;
mod residency;
mod rotation;
mod rules_files;
mod shadow_workflow;
mod targets;
mod unchecked_rules;
mod worker_startup;
mod worker_status;

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::child_kinds::ChildKind;
use super::ledger_summary::{LedgerState, LedgerSummary};
use super::step::Step;
use super::{keys, report};
use crate::common::settings::EnforcementLimits;
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::names::rights as names;
use domicile_api::residency_policy::Data;
use domicile_api::rights_workflow::{NoMatchAction, NobodyFound};
use domicile_requests::workflow_file;
use domicile_rules::residency::{RegionMatch, ResidencyPermissions, locate_node};
use fake_cluster::{FakeCluster, node, policy, spec, store, store_ca};

fn sample_cluster() -> FakeCluster {
    FakeCluster::new(&[("us-west", 2), ("us-east", 1)])
}

fn settled_cluster() -> FakeCluster {
    let mut cluster = sample_cluster();
    cluster.settle();
    cluster
}

fn cluster_with_requests(open: i64) -> FakeCluster {
    let mut cluster = settled_cluster();
    cluster.ledger = LedgerSummary {
        open,
        empty: false,
        epochs: ["2026-12-04".parse().unwrap()].into(),
        nearest_deadline: Some("2027-01-04T12:00:00Z".parse().unwrap()),
        ..LedgerSummary::default()
    };
    cluster.tick();
    cluster
}

fn workflow_config(cluster: &FakeCluster) -> workflow_file::Workflow {
    let config_map =
        &cluster.observed.children[&(ChildKind::ConfigMap, names::config("consumers"))];
    workflow_file::Workflow::from_json(config_map.data["data"]["workflow.json"].as_str().unwrap())
        .unwrap()
}

#[test]
fn new_workflow_converges_and_then_plans_nothing() {
    let cluster = settled_cluster();
    let (status, reason, message) = cluster.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "True",
            reasons::AS_SPECIFIED,
            "2/2 gateways ready; 2/2 workers ready in us-west; 1/1 workers ready in us-east"
        )
    );
    assert_eq!(cluster.condition(conditions::BACKLOG_KNOWN).0, "True");
    assert_eq!(
        cluster.condition(conditions::DEADLINES_FEASIBLE).0,
        "Unknown"
    );
    assert_eq!(cluster.condition(conditions::RESIDENT).0, "True");
    assert_eq!(cluster.planned_steps(), [""; 0]);
    let config = workflow_config(&cluster);
    assert_eq!(config.ledger.hosts, ["main-1.ns.svc", "main-2.ns.svc"]);
    assert_eq!(config.ledger.name, "rights-consumers");
    let regions: Vec<_> = config.targets.iter().map(|t| t.regions.join(",")).collect();
    assert_eq!(regions, ["us-east,us-west", "us-west"]);
    let access = &cluster.observed.stores["main"]
        .status
        .as_ref()
        .unwrap()
        .rights[0];
    assert!(access.ledger);
    let tables: Vec<_> = access
        .tables
        .iter()
        .map(|t| (t.table.as_str(), t.delete, t.clear_columns.join(",")))
        .collect();
    assert_eq!(
        tables,
        [
            ("customer", true, String::new()),
            ("orders", false, "name".to_owned())
        ]
    );
}

/// If the operator crashes after any step of any reconciliation, the restarted operator reaches the
/// same state.
#[test]
fn converges_to_same_state_after_crash_at_any_step() {
    let reference = settled_cluster().snapshot();
    for reconciles in 0..3 {
        let mut checkpoint = sample_cluster();
        for _ in 0..reconciles {
            for step in checkpoint.plan().steps {
                checkpoint.apply_step(&step);
            }
            checkpoint.tick();
        }
        for k in 0..=checkpoint.plan().steps.len() {
            let mut cluster = checkpoint.clone();
            for step in cluster.plan().steps.iter().take(k) {
                cluster.apply_step(step);
            }
            cluster.tick();
            cluster.settle();
            assert_eq!(
                cluster.snapshot(),
                reference,
                "reconcile {reconciles}, step {k}"
            );
        }
    }
}

/// A stream that copies another stream is not an omission if both are targets.
#[test]
fn nats_target_config_lists_all_target_streams() {
    let mut cluster = sample_cluster();
    let mut spec = spec(&[("us-west", 1)]);
    let target = |name: &str, stream: &str| {
        json!({ "name": name, "type": "NATS", "region": "us-west", "nats": {
            "urlFrom": { "secretKeyRef": { "name": "n", "key": "u" } }, "stream": stream, "subjects": ["m.{id}.x"] } })
    };
    spec["targets"] = json!([target("mail", "MAIL"), target("copy", "COPY")]);
    cluster.update_workflow(|w| w.spec = serde_json::from_value(spec).unwrap());
    cluster.settle();
    let config = workflow_config(&cluster);
    let mail = workflow_file::System::Nats {
        stream: "MAIL".into(),
        subjects: vec!["m.{id}.x".into()],
        listed: vec!["MAIL".into(), "COPY".into()],
    };
    assert_eq!(config.targets[0].system, mail);
    assert_eq!(config.targets[0].regions, ["us-west"]);
}

#[test]
fn invalid_targets_stall_the_workflow() {
    let stalled = |change: &dyn Fn(&mut Value)| {
        let mut cluster = sample_cluster();
        let mut spec = spec(&[("us-west", 1)]);
        change(&mut spec);
        cluster.update_workflow(|w| w.spec = serde_json::from_value(spec).unwrap());
        cluster.settle();
        assert!(cluster.observed.children.is_empty());
        let (_, reason, message) = cluster.condition(conditions::STALLED);
        (reason, message)
    };
    let (reason, message) = stalled(&|s| {
        // A target type from a later release, whose settings this release does not know.
        s["targets"][1] = json!({ "name": "mail", "type": "MongoDB", "region": "us-west" });
    });
    assert_eq!(reason, reasons::TARGET_NOT_SUPPORTED);
    assert!(message.contains("target mail"), "{message}");
    let follow = |table: &'static str| {
        move |s: &mut Value| {
            let rule = json!({ "table": "ticket", "follow": { "order_id": table } });
            let rules = s["targets"][0]["postgresql"]["erase"].as_array_mut();
            rules.unwrap().push(rule);
        }
    };
    let (reason, message) = stalled(&follow("booking"));
    assert_eq!(reason, reasons::INVALID);
    assert_eq!(
        message,
        "target accounts, erase rule for table ticket: it refers to table booking, which has no rule in this target. Add a rule for booking \
         under erase, or correct follow or referencedBy"
    );
    let mut cluster = sample_cluster();
    let mut followed = spec(&[("us-west", 1)]);
    follow("public.orders")(&mut followed);
    cluster.update_workflow(|w| w.spec = serde_json::from_value(followed).unwrap());
    cluster.settle();
    assert_eq!(cluster.condition(conditions::READY).0, "True");
    let (reason, message) =
        stalled(&|s| s["targets"][1]["redis"]["keys"] = json!(["session:{mail}"]));
    assert_eq!(reason, reasons::INVALID);
    assert!(message.contains("the identifier mail"), "{message}");
    let (reason, _) = stalled(&|s| s["targets"][1]["region"] = json!("us-east"));
    assert_eq!(reason, reasons::NO_POOL);
    let (reason, _) = stalled(&|s| s["ledgerRef"]["name"] = json!("nowhere"));
    assert_eq!(reason, reasons::STORE_NOT_FOUND);
    let (reason, _) =
        stalled(&|s| s["targets"][0]["postgresql"]["storeRef"]["name"] = json!("nowhere"));
    assert_eq!(reason, reasons::STORE_NOT_FOUND);
}

#[test]
fn target_store_has_own_certificate_and_access_until_removed() {
    let mut cluster = sample_cluster();
    cluster
        .observed
        .stores
        .insert("shop".into(), Arc::new(store("shop", &["us-west"])));
    cluster.observed.store_cas.insert("shop".into(), store_ca());
    let spec_with_store = |name: &str| {
        let mut spec = spec(&[("us-west", 1)]);
        spec["targets"][0]["postgresql"]["storeRef"]["name"] = json!(name);
        spec
    };
    cluster.update_workflow(|w| w.spec = serde_json::from_value(spec_with_store("shop")).unwrap());
    cluster.settle();
    assert_eq!(cluster.condition(conditions::READY).0, "True");
    let rights = |cluster: &FakeCluster, store: &str| {
        cluster.observed.stores[store]
            .status
            .as_ref()
            .unwrap()
            .rights
            .clone()
    };
    assert!(rights(&cluster, "main")[0].ledger && rights(&cluster, "main")[0].tables.is_empty());
    assert!(!rights(&cluster, "shop")[0].ledger && rights(&cluster, "shop")[0].tables.len() == 2);
    let secret = names::worker_tls("consumers", "shop");
    assert!(cluster.observed.certificates.contains_key(&secret));
    let worker = names::worker("consumers", "us-west");
    let worker = &cluster.observed.children[&(ChildKind::Deployment, worker)];
    let volumes = worker.data["spec"]["template"]["spec"]["volumes"].to_string();
    assert!(volumes.contains("accounts/tls.key"), "{volumes}");
    cluster.update_workflow(|w| w.spec = serde_json::from_value(spec_with_store("main")).unwrap());
    cluster.settle();
    assert!(rights(&cluster, "shop").is_empty());
    assert!(!cluster.observed.certificates.contains_key(&secret));
}

#[test]
fn gateways_and_workers_mount_only_their_own_credentials() {
    let cluster = settled_cluster();
    let volumes = |name: String| {
        let deployment = &cluster.observed.children[&(ChildKind::Deployment, name)];
        let pod = &deployment.data["spec"]["template"]["spec"];
        (pod["volumes"].to_string(), pod.clone())
    };
    let (gateway, pod) = volumes(names::gateway("consumers"));
    assert!(!gateway.contains("sessions") && !gateway.contains("rights-worker"));
    assert_eq!(pod["automountServiceAccountToken"], true);
    let (west, pod) = volumes(names::worker("consumers", "us-west"));
    assert!(!west.contains("serving") && !west.contains("gateway-tls"));
    assert!(
        west.contains(r#"{"key":"address","path":"sessions/url"}"#),
        "{west}"
    );
    assert_eq!(pod["automountServiceAccountToken"], false);
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    let container = &pod["containers"][0];
    assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], true);
    assert_eq!(
        container["command"],
        json!(["/domicile", "worker", "--region", "us-west"])
    );
    // Redis is in us-west, so workers in us-east do not get its credentials.
    let (east, _) = volumes(names::worker("consumers", "us-east"));
    assert!(!east.contains("sessions"), "{east}");
}

#[test]
fn keeps_gateway_replicas_set_by_hpa() {
    let mut cluster = settled_cluster();
    let gateway = (ChildKind::Deployment, names::gateway("consumers"));
    cluster.observed.children.get_mut(&gateway).unwrap().data["spec"]["replicas"] = json!(5);
    cluster.tick();
    cluster.settle();
    assert_eq!(
        cluster.observed.children[&gateway].data["spec"]["replicas"],
        5
    );
    // With a fixed replica count there is no HPA.
    cluster.update_workflow(|w| {
        w.spec.gateway.replicas.min = 3;
        w.spec.gateway.replicas.max = 3;
    });
    cluster.settle();
    assert_eq!(
        cluster.observed.children[&gateway].data["spec"]["replicas"],
        3
    );
    let scaler = (
        ChildKind::HorizontalPodAutoscaler,
        names::gateway("consumers"),
    );
    assert!(!cluster.observed.children.contains_key(&scaler));
}

#[test]
fn rolls_pods_only_when_their_config_changes() {
    let mut cluster = settled_cluster();
    let hash = |cluster: &FakeCluster| {
        let worker = (ChildKind::Deployment, names::worker("consumers", "us-west"));
        let template = &cluster.observed.children[&worker].data["spec"]["template"];
        template["metadata"]["annotations"]["domicile.dev/config-hash"].clone()
    };
    let before = hash(&cluster);
    cluster.update_workflow(|w| w.spec.workers.pools[0].min = 3);
    cluster.settle();
    assert_eq!(hash(&cluster), before);
    cluster.update_workflow(|w| w.spec.promptness_seconds = 5);
    cluster.settle();
    assert_ne!(hash(&cluster), before);
}

/// Workers and the ledger use the revision to tell an outdated configuration from the current one.
#[test]
fn config_revision_increases_across_edits_and_recreation() {
    let mut cluster = settled_cluster();
    let first = workflow_config(&cluster);
    assert_eq!(first.nobody_found, NobodyFound::default());
    cluster.update_workflow(|w| w.spec.nobody_found.requests = NoMatchAction::Close);
    cluster.settle();
    let second = workflow_config(&cluster);
    assert!(second.revision > first.revision);
    assert_eq!(second.nobody_found.requests, NoMatchAction::Close);
    // A recreated workflow starts at generation 1 again.
    cluster.update_workflow(|w| {
        w.metadata.generation = Some(1);
        w.metadata.creation_timestamp = Some(Time(
            fake_cluster::start_time() + SignedDuration::from_secs(9),
        ));
    });
    cluster.settle();
    assert!(workflow_config(&cluster).revision > second.revision);
}

#[test]
fn withhold_reaches_the_pods_and_a_revision_does_not_replace_them() {
    let mut cluster = settled_cluster();
    cluster.update_workflow(|w| w.spec.targets[0].withhold = vec!["*".into()]);
    cluster.settle();
    let config = workflow_config(&cluster);
    assert_eq!(config.targets[0].withhold, ["*"]);

    // A new revision alone must not replace the pods.
    let gateway = (ChildKind::Deployment, names::gateway("consumers"));
    let template = |cluster: &FakeCluster| {
        cluster.observed.children[&gateway].data["spec"]["template"].clone()
    };
    let before = template(&cluster);
    cluster.update_workflow(|w| w.metadata.generation = Some(99));
    cluster.settle();
    assert!(workflow_config(&cluster).revision > config.revision);
    assert_eq!(template(&cluster), before);
}

#[test]
fn recreates_deleted_children_and_reports_degraded_meanwhile() {
    let mut cluster = settled_cluster();
    let service = (ChildKind::Service, names::gateway_service("consumers"));
    let budget = (ChildKind::PodDisruptionBudget, names::gateway("consumers"));
    cluster.observed.children.remove(&budget).unwrap();
    let plan = cluster.plan();
    cluster.write_status(&plan);
    assert_eq!(
        cluster.condition(conditions::READY).0,
        "True",
        "requests do not depend on the PDB"
    );
    cluster.observed.children.remove(&service).unwrap();
    let plan = cluster.plan();
    cluster.write_status(&plan);
    let (status, reason, message) = cluster.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::DEGRADED,
            "creating Service consumers-gateway"
        )
    );
    cluster.observed.gateway_binding = None;
    let plan = cluster.plan();
    cluster.write_status(&plan);
    let message = cluster.condition(conditions::READY).2;
    assert!(
        message.ends_with("the gateway's ClusterRoleBinding"),
        "{message}"
    );
    cluster.settle();
    assert_eq!(cluster.condition(conditions::READY).0, "True");
    assert!(
        cluster.observed.children.contains_key(&service)
            && cluster.observed.children.contains_key(&budget)
    );
}

/// An HPA does not scale a Deployment up from zero.
#[test]
fn restores_gateway_that_was_scaled_to_zero() {
    let mut cluster = settled_cluster();
    let gateway = (ChildKind::Deployment, names::gateway("consumers"));
    cluster.observed.children.get_mut(&gateway).unwrap().data["spec"]["replicas"] = json!(0);
    cluster.tick();
    assert!(!cluster.has_frontends());
    cluster.settle();
    assert_eq!(
        cluster.observed.children[&gateway].data["spec"]["replicas"],
        2
    );
    assert_eq!(cluster.condition(conditions::READY).0, "True");
}

#[test]
fn paused_workflow_ignores_spec_changes() {
    let mut cluster = settled_cluster();
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::PAUSE_RECONCILIATION.into(), "true".into());
        w.spec.workers.pools[0].min = 7;
    });
    assert!(cluster.plan().steps.is_empty());
    let plan = cluster.plan();
    cluster.write_status(&plan);
    assert_eq!(cluster.condition(conditions::READY).1, reasons::PAUSED);
}

#[test]
fn recreates_modified_binding_but_not_foreign_binding() {
    let mut cluster = settled_cluster();
    let binding = cluster.observed.gateway_binding.as_mut().unwrap();
    binding.up_to_date = false;
    assert_eq!(
        cluster.planned_steps(),
        [
            "delete the gateway's ClusterRoleBinding",
            "create the gateway's ClusterRoleBinding"
        ]
    );
    let binding = cluster.observed.gateway_binding.as_mut().unwrap();
    binding.owned = false;
    cluster.settle();
    assert_eq!(
        cluster.condition(conditions::STALLED).1,
        reasons::NAME_TAKEN
    );
    assert!(
        !cluster
            .observed
            .gateway_binding
            .as_ref()
            .unwrap()
            .up_to_date
    );
}

#[test]
fn throttles_status_writes_that_only_change_counters() {
    let cluster = cluster_with_requests(3);
    let plan = cluster.plan();
    let old = report::build_status(&cluster.observed.workflow, &plan.draft, cluster.now);
    let mut new_counts = old.clone();
    new_counts.backlog.as_mut().unwrap().open = 4;
    assert!(!report::needs_write(&old, &new_counts, false));
    assert!(report::needs_write(&old, &new_counts, true));
    new_counts.backlog.as_mut().unwrap().open = 0;
    assert!(report::needs_write(&old, &new_counts, false));
    let mut new_message = old.clone();
    new_message.conditions[0].message = "x".into();
    assert!(report::needs_write(&old, &new_message, false));
}

#[test]
fn reports_overdue_requests_and_unreachable_ledger() {
    let mut cluster = cluster_with_requests(3);
    cluster.ledger.overdue = 1;
    cluster.tick();
    cluster.settle();
    let (status, reason, _) = cluster.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::OVERDUE)
    );
    let backlog = cluster
        .observed
        .workflow
        .status
        .clone()
        .unwrap()
        .backlog
        .unwrap();
    assert_eq!((backlog.open, backlog.projected_late), (3, 1));
    assert_eq!(
        backlog.nearest_deadline,
        Some(Time("2027-01-04T12:00:00Z".parse().unwrap()))
    );
    cluster.ledger_reachable = false;
    cluster.tick();
    cluster.settle();
    let (status, reason, message) = cluster.condition(conditions::BACKLOG_KNOWN);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::LEDGER_UNREACHABLE)
    );
    assert!(message.ends_with("no primary is reachable"), "{message}");
    assert!(matches!(
        cluster.observed.ledger,
        LedgerState::Failed { .. }
    ));
}

#[test]
fn worker_names_fit_and_stay_unique_for_long_regions() {
    let (workflow, region) = ("w".repeat(40), "r".repeat(63));
    let long = names::worker(&workflow, &region);
    assert!(long.len() <= 63, "{long}");
    assert_ne!(long, names::worker(&workflow, &"s".repeat(63)));
    assert_eq!(names::worker("a", "b"), "a-rights-worker-b");
}
