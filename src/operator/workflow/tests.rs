//! Tests of the workflow planner. Plans are applied to an in-memory cluster, and can be interrupted
//! after any step.

mod deletion;
mod desk;
mod lost_keys;
mod pods;
mod residence;
mod rules;
mod targets;
mod twin;
mod upkeep;
mod workers;
mod world;

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::child_kinds::ChildKind;
use super::step::Step;
use super::tally::{Tally, TallyReading};
use super::{keys, report};
use crate::common::settings::Forbearance;
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::names::rights as names;
use domicile_api::residency_policy::Data;
use domicile_api::rights_workflow::{NobodyFound, WhenNobody};
use domicile_ledger::workflow_file;
use domicile_rules::residency::{Permissions, Whereabouts, locate};
use world::{World, node, policy, signers, spec, store};

fn sample() -> World {
    World::new(&[("us-west", 2), ("us-east", 1)])
}

fn settled() -> World {
    let mut world = sample();
    world.settle();
    world
}

fn with_requests(open: i64) -> World {
    let mut world = settled();
    world.ledger = Tally {
        open,
        empty: false,
        epochs: ["2026-12-04".parse().unwrap()].into(),
        nearest_deadline: Some("2027-01-04T12:00:00Z".parse().unwrap()),
        ..Tally::default()
    };
    world.run();
    world
}

fn config_of(world: &World) -> workflow_file::Workflow {
    let found = &world.seen.children[&(ChildKind::ConfigMap, names::config("consumers"))];
    workflow_file::Workflow::from_json(found.data["data"]["workflow.json"].as_str().unwrap())
        .unwrap()
}

#[test]
fn a_workflow_comes_up_as_specified_and_is_then_left_alone() {
    let world = settled();
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "True",
            reasons::AS_SPECIFIED,
            "2/2 gateways ready; 2/2 workers ready in us-west; 1/1 workers ready in us-east"
        )
    );
    assert_eq!(world.condition(conditions::BACKLOG_KNOWN).0, "True");
    assert_eq!(world.condition(conditions::DEADLINES_FEASIBLE).0, "Unknown");
    assert_eq!(world.condition(conditions::RESIDENT).0, "True");
    assert_eq!(world.steps(), [""; 0]);
    let config = config_of(&world);
    assert_eq!(config.ledger.hosts, ["main-1.ns.svc", "main-2.ns.svc"]);
    assert_eq!(config.ledger.name, "rights-consumers");
    let regions: Vec<_> = config.targets.iter().map(|t| t.regions.join(",")).collect();
    assert_eq!(regions, ["us-east,us-west", "us-west"]);
    let access = &world.seen.stores["main"].status.as_ref().unwrap().rights[0];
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
fn a_crash_after_any_step_leaks_and_loses_nothing() {
    let reference = settled().digest();
    for passes in 0..3 {
        let mut begun = sample();
        for _ in 0..passes {
            for step in begun.plan().steps {
                begun.execute(&step);
            }
            begun.run();
        }
        for k in 0..=begun.plan().steps.len() {
            let mut world = begun.clone();
            for step in world.plan().steps.iter().take(k) {
                world.execute(step);
            }
            world.run();
            world.settle();
            assert_eq!(world.digest(), reference, "reconcile {passes}, step {k}");
        }
    }
}

/// A stream that copies another stream is not an omission if both are targets.
#[test]
fn a_streams_worker_knows_which_others_are_targets() {
    let mut world = sample();
    let mut spec = spec(&[("us-west", 1)]);
    let target = |name: &str, stream: &str| {
        json!({ "name": name, "type": "NATS", "region": "us-west", "nats": {
            "urlFrom": { "secretKeyRef": { "name": "n", "key": "u" } }, "stream": stream, "subjects": ["m.{id}.x"] } })
    };
    spec["targets"] = json!([target("mail", "MAIL"), target("copy", "COPY")]);
    world.workflow(|w| w.spec = serde_json::from_value(spec).unwrap());
    world.settle();
    let config = config_of(&world);
    let mail = workflow_file::System::Nats {
        stream: "MAIL".into(),
        subjects: vec!["m.{id}.x".into()],
        listed: vec!["MAIL".into(), "COPY".into()],
    };
    assert_eq!(config.targets[0].system, mail);
    assert_eq!(config.targets[0].regions, ["us-west"]);
}

#[test]
fn targets_that_cannot_be_served_are_told() {
    let stalled = |change: &dyn Fn(&mut Value)| {
        let mut world = sample();
        let mut spec = spec(&[("us-west", 1)]);
        change(&mut spec);
        world.workflow(|w| w.spec = serde_json::from_value(spec).unwrap());
        world.settle();
        assert!(world.seen.children.is_empty());
        let (_, reason, message) = world.condition(conditions::STALLED);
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
        "target accounts: the rule for table ticket refers to table booking, which has no rule in this target. Add a rule for booking \
         under erase, or correct the follow or referencedBy field of the rule for ticket"
    );
    let mut world = sample();
    let mut followed = spec(&[("us-west", 1)]);
    follow("public.orders")(&mut followed);
    world.workflow(|w| w.spec = serde_json::from_value(followed).unwrap());
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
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
fn another_store_is_reached_by_a_certificate_of_its_own_and_forgotten_when_it_is_no_target() {
    let mut world = sample();
    world
        .seen
        .stores
        .insert("shop".into(), Arc::new(store("shop", &["us-west"])));
    world.seen.authorities.insert("shop".into(), signers());
    let with = |name: &str| {
        let mut spec = spec(&[("us-west", 1)]);
        spec["targets"][0]["postgresql"]["storeRef"]["name"] = json!(name);
        spec
    };
    world.workflow(|w| w.spec = serde_json::from_value(with("shop")).unwrap());
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
    let rights = |world: &World, store: &str| {
        world.seen.stores[store]
            .status
            .as_ref()
            .unwrap()
            .rights
            .clone()
    };
    assert!(rights(&world, "main")[0].ledger && rights(&world, "main")[0].tables.is_empty());
    assert!(!rights(&world, "shop")[0].ledger && rights(&world, "shop")[0].tables.len() == 2);
    let secret = names::worker_tls("consumers", "shop");
    assert!(world.seen.certificates.contains_key(&secret));
    let worker = names::worker("consumers", "us-west");
    let worker = &world.seen.children[&(ChildKind::Deployment, worker)];
    let volumes = worker.data["spec"]["template"]["spec"]["volumes"].to_string();
    assert!(volumes.contains("accounts/tls.key"), "{volumes}");
    world.workflow(|w| w.spec = serde_json::from_value(with("main")).unwrap());
    world.settle();
    assert!(rights(&world, "shop").is_empty());
    assert!(!world.seen.certificates.contains_key(&secret));
}

#[test]
fn a_gateway_never_sees_targets_and_a_worker_never_the_gateways_certificate() {
    let world = settled();
    let volumes = |name: String| {
        let deployment = &world.seen.children[&(ChildKind::Deployment, name)];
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
fn the_autoscaler_has_the_last_word_on_gateways() {
    let mut world = settled();
    let gateway = (ChildKind::Deployment, names::gateway("consumers"));
    world.seen.children.get_mut(&gateway).unwrap().data["spec"]["replicas"] = json!(5);
    world.run();
    world.settle();
    assert_eq!(world.seen.children[&gateway].data["spec"]["replicas"], 5);
    // With a fixed replica count there is no HPA.
    world.workflow(|w| {
        w.spec.gateway.replicas.min = 3;
        w.spec.gateway.replicas.max = 3;
    });
    world.settle();
    assert_eq!(world.seen.children[&gateway].data["spec"]["replicas"], 3);
    let scaler = (
        ChildKind::HorizontalPodAutoscaler,
        names::gateway("consumers"),
    );
    assert!(!world.seen.children.contains_key(&scaler));
}

#[test]
fn a_changed_configuration_replaces_pods_and_an_unchanged_one_does_not() {
    let mut world = settled();
    let hash = |world: &World| {
        let worker = (ChildKind::Deployment, names::worker("consumers", "us-west"));
        let template = &world.seen.children[&worker].data["spec"]["template"];
        template["metadata"]["annotations"]["domicile.dev/config-hash"].clone()
    };
    let before = hash(&world);
    world.workflow(|w| w.spec.workers.pools[0].min = 3);
    world.settle();
    assert_eq!(hash(&world), before);
    world.workflow(|w| w.spec.promptness_seconds = 5);
    world.settle();
    assert_ne!(hash(&world), before);
}

/// Workers and the ledger use the revision to tell an outdated configuration from the current one.
#[test]
fn a_later_state_of_the_workflow_has_a_higher_number() {
    let mut world = settled();
    let first = config_of(&world);
    assert_eq!(first.nobody_found, NobodyFound::default());
    world.workflow(|w| w.spec.nobody_found.requests = WhenNobody::Close);
    world.settle();
    let second = config_of(&world);
    assert!(second.revision > first.revision);
    assert_eq!(second.nobody_found.requests, WhenNobody::Close);
    // A recreated workflow starts at generation 1 again.
    world.workflow(|w| {
        w.metadata.generation = Some(1);
        w.metadata.creation_timestamp = Some(Time(world::begin() + SignedDuration::from_secs(9)));
    });
    world.settle();
    assert!(config_of(&world).revision > second.revision);
}

#[test]
fn a_target_with_withhold_is_hidden_from_old_pods() {
    let mut world = settled();
    world.workflow(|w| w.spec.targets[0].withhold = vec!["*".into()]);
    world.settle();
    let config = config_of(&world);
    assert_eq!(config.targets[0].withhold, ["*"]);
    let map = &world.seen.children[&(ChildKind::ConfigMap, names::config("consumers"))];
    let text = map.data["data"]["workflow.json"].as_str().unwrap();
    let old: workflow_file::Workflow = serde_json::from_str(text).unwrap();
    assert_eq!((old.revision, &*old.targets), (0, &config.targets[1..]));

    // A new revision alone must not replace the pods.
    let gateway = (ChildKind::Deployment, names::gateway("consumers"));
    let template = |world: &World| world.seen.children[&gateway].data["spec"]["template"].clone();
    let before = template(&world);
    world.workflow(|w| w.metadata.generation = Some(99));
    world.settle();
    assert!(config_of(&world).revision > config.revision);
    assert_eq!(template(&world), before);
}

#[test]
fn what_is_deleted_is_made_again_and_missed_meanwhile() {
    let mut world = settled();
    let service = (ChildKind::Service, names::gateway_service("consumers"));
    let budget = (ChildKind::PodDisruptionBudget, names::gateway("consumers"));
    world.seen.children.remove(&budget).unwrap();
    let plan = world.plan();
    world.say(&plan);
    assert_eq!(
        world.condition(conditions::READY).0,
        "True",
        "requests do not depend on the PDB"
    );
    world.seen.children.remove(&service).unwrap();
    let plan = world.plan();
    world.say(&plan);
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::DEGRADED,
            "creating Service consumers-gateway"
        )
    );
    world.seen.binding = None;
    let plan = world.plan();
    world.say(&plan);
    let message = world.condition(conditions::READY).2;
    assert!(
        message.ends_with("the gateway's ClusterRoleBinding"),
        "{message}"
    );
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
    assert!(
        world.seen.children.contains_key(&service) && world.seen.children.contains_key(&budget)
    );
}

/// An HPA does not scale a Deployment up from zero.
#[test]
fn a_gateway_that_somebody_scaled_to_nothing_is_back() {
    let mut world = settled();
    let gateway = (ChildKind::Deployment, names::gateway("consumers"));
    world.seen.children.get_mut(&gateway).unwrap().data["spec"]["replicas"] = json!(0);
    world.run();
    assert!(!world.has_gateways());
    world.settle();
    assert_eq!(world.seen.children[&gateway].data["spec"]["replicas"], 2);
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn a_paused_workflow_is_left_alone() {
    let mut world = settled();
    world.workflow(|w| {
        w.annotations_mut()
            .insert(labels::PAUSE.into(), "true".into());
        w.spec.workers.pools[0].min = 7;
    });
    assert!(world.plan().steps.is_empty());
    let plan = world.plan();
    world.say(&plan);
    assert_eq!(world.condition(conditions::READY).1, reasons::PAUSED);
}

#[test]
fn a_binding_of_somebody_else_is_left_and_one_that_was_changed_is_mended() {
    let mut world = settled();
    let binding = world.seen.binding.as_mut().unwrap();
    binding.right = false;
    assert_eq!(
        world.steps(),
        [
            "delete the gateway's ClusterRoleBinding",
            "create the gateway's ClusterRoleBinding"
        ]
    );
    let binding = world.seen.binding.as_mut().unwrap();
    binding.ours = false;
    world.settle();
    assert_eq!(world.condition(conditions::STALLED).1, reasons::NAME_TAKEN);
    assert!(!world.seen.binding.as_ref().unwrap().right);
}

#[test]
fn numbers_alone_are_not_written_at_once() {
    let world = with_requests(3);
    let plan = world.plan();
    let old = report::status(&world.seen.workflow, &plan.draft, world.now);
    let mut moved = old.clone();
    moved.backlog.as_mut().unwrap().open = 4;
    assert!(!report::due(&old, &moved, false));
    assert!(report::due(&old, &moved, true));
    moved.backlog.as_mut().unwrap().open = 0;
    assert!(report::due(&old, &moved, false));
    let mut said = old.clone();
    said.conditions[0].message = "x".into();
    assert!(report::due(&old, &said, false));
}

#[test]
fn late_requests_are_told() {
    let mut world = with_requests(3);
    world.ledger.overdue = 1;
    world.run();
    world.settle();
    let (status, reason, _) = world.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::OVERDUE)
    );
    let backlog = world.seen.workflow.status.clone().unwrap().backlog.unwrap();
    assert_eq!((backlog.open, backlog.projected_late), (3, 1));
    assert_eq!(
        backlog.nearest_deadline,
        Some(Time("2027-01-04T12:00:00Z".parse().unwrap()))
    );
    world.answers = false;
    world.run();
    world.settle();
    let (status, reason, message) = world.condition(conditions::BACKLOG_KNOWN);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::LEDGER_UNREACHABLE)
    );
    assert!(message.ends_with("away"), "{message}");
    assert!(matches!(world.seen.reading, TallyReading::Failed { .. }));
}

#[test]
fn names_fit_whatever_the_region_is_called() {
    let (workflow, region) = ("w".repeat(40), "r".repeat(63));
    let long = names::worker(&workflow, &region);
    assert!(long.len() <= 63, "{long}");
    assert_ne!(long, names::worker(&workflow, &"s".repeat(63)));
    assert_eq!(names::worker("a", "b"), "a-rights-worker-b");
}
