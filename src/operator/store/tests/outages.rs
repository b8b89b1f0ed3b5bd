//! Tests that a store which cannot resume writes by itself is `Stalled`, and names what it lacks.

use std::time::Duration;

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;

use super::drift::{relabel, spread_world};
use super::world::{NOW, World, sample_world};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_rules::whatif::{healthy_voters, quorum_configuration};

/// Returns a store whose primary `consumers-1` has the synchronous standbys `members`, and applies
/// `report` to each instance's status. `consumers-3` may not be the primary.
fn store_with(members: &[u32], report: impl Fn(u32, &mut InstanceStatus)) -> World {
    let mut world = sample_world();
    world.settle();
    world.update_store(|store| {
        let status = store.status.as_mut().unwrap();
        let quorum = status.configuration.as_mut().unwrap();
        quorum.sync_members = members.iter().map(|n| format!("consumers-{n}/v")).collect();
        quorum.acks = 1;
        for (number, entry) in (1..).zip(&mut status.instances) {
            report(number, entry);
        }
    });
    world
}

fn report_no_primary(entry: &mut InstanceStatus) {
    entry.role = Some(InstanceRole::Standby);
    entry.ready = Some(false);
    entry.no_primary = Some(true);
}

/// Returns the reason and message of `Stalled` after the grace period, if the condition is true.
fn stalled(mut world: World) -> Option<(String, String)> {
    for _ in 0..2 {
        world.write_status(&world.plan());
        assert_eq!(world.condition(conditions::AVAILABLE).0, "False");
        assert_eq!(world.condition(conditions::STALLED).0, "False");
    }
    assert_eq!(world.plan().requeue_after, Some(Duration::from_secs(20)));
    world.now += SignedDuration::from_secs(20);
    world.write_status(&world.plan());
    let (status, reason, message) = world.condition(conditions::STALLED);
    (status == "True").then_some((reason, message))
}

fn assert_stalled(world: World, expected_reason: &str, expected: &str) {
    let (reason, message) = stalled(world).unwrap();
    assert_eq!(reason, expected_reason);
    assert!(message.contains(expected), "{message}");
}

#[test]
fn names_the_voters_that_a_majority_lacks() {
    let world = store_with(&[2, 3], |n, entry| match n {
        1 => {}
        _ => {
            report_no_primary(entry);
            entry.fenced = Some(n == 2);
        }
    });
    let expected = "only 1 of 3 voters are available, which is not a majority; consumers-1 is unreachable; consumers-2 is fenced \
        until you run `kubectl domicile unfence`. Bring the missing instances back. If they are lost for good, restore a backup;";
    assert_stalled(world, reasons::NO_PRIMARY, expected);
}

#[test]
fn uses_the_instances_configuration_after_the_primary_has_withdrawn_its_own() {
    let mut world = store_with(&[2, 3], |n, entry| {
        if n == 1 {
            report_no_primary(entry);
        }
    });
    world.update_store(|store| {
        let status = store.status.as_mut().unwrap();
        status.instances[0].configuration = status.configuration.take();
    });
    let expected = "consumers-2 is unreachable; consumers-3 is unreachable";
    assert_stalled(world, reasons::NO_PRIMARY, expected);
}

#[test]
fn names_the_instances_that_have_the_commits() {
    let world = store_with(&[2, 3], |n, entry| {
        if n != 1 {
            report_no_primary(entry);
            entry.rebuilding = Some(n == 2);
        }
    });
    let expected = "acknowledged commits may exist only on consumers-1; consumers-1 is unreachable";
    assert_stalled(world, reasons::NO_PRIMARY, expected);
}

#[test]
fn names_the_residency_policy_if_no_candidate_is_left() {
    let mut world = store_with(&[3], |n, entry| {
        if n != 1 {
            report_no_primary(entry);
        }
    });
    let node = world.observed.workload.pods[1].spec.as_mut().unwrap();
    node.node_name = Some("e1".into());
    let expected = "the residency policy does not permit any available voter to be the primary";
    let (_, message) = stalled(world).unwrap();
    assert!(message.contains(expected), "{message}");
    let advice = "Bring back a permitted one: consumers-1. If a node's region label or the policy forbids consumers-2, consumers-3 by";
    assert!(message.contains(advice), "{message}");
}

#[test]
fn surplus_voter_keeps_its_status_until_it_is_removed() {
    let mut world = store_with(&[2, 3], |n, entry| {
        if n == 3 {
            report_no_primary(entry);
        }
    });
    world.update_store(|store| store.spec.placement[0].instances = 1);
    world.observed.workload.pods[0].status = None;
    let instances = world.plan().draft.instances;
    let surplus = instances.iter().find(|i| i.name == "consumers-2").unwrap();
    assert_eq!(surplus.leaving, None);
    assert_eq!(surplus.region.as_deref(), Some("us-west"));
    assert_eq!(surplus.may_be_primary, Some(true));
    assert_stalled(world, reasons::NO_PRIMARY, "consumers-2 is unreachable");
}

#[test]
fn replaced_primary_does_not_count_as_ready() {
    let mut world = store_with(&[2, 3], |_, _| {});
    world.update_store(|store| {
        let status = store.status.as_mut().unwrap();
        let quorum = status.configuration.as_mut().unwrap();
        quorum.term += 1;
        quorum.primary = Some("consumers-2/v".into());
        status.instances[1].role = Some(InstanceRole::Primary);
        status.instances[1].term = Some(quorum.term);
    });
    world.write_status(&world.plan());
    let (status, _, message) = world.condition(conditions::READY);
    assert_eq!(status, "False");
    assert!(message.starts_with("2/3 instances ready"), "{message}");
}

#[test]
fn is_stalled_if_nothing_explains_the_missing_primary() {
    let world = store_with(&[2, 3], |_, entry| report_no_primary(entry));
    assert_stalled(
        world,
        reasons::NO_PRIMARY,
        "Check that their nodes are running and can reach each other",
    );
}

#[test]
fn is_not_stalled_while_a_candidate_is_rebuilt_or_the_primary_restarts() {
    let rebuilds = store_with(&[3], |n, entry| match n {
        1 => {}
        2 => {
            report_no_primary(entry);
            entry.role = Some(InstanceRole::Starting);
            entry.recovering = Some(true);
        }
        _ => report_no_primary(entry),
    });
    assert_eq!(stalled(rebuilds), None);
    let restarts = store_with(&[2, 3], |n, entry| {
        entry.ready = Some(false);
        if n == 1 {
            entry.role = Some(InstanceRole::Starting);
            entry.recovering = Some(true);
        }
    });
    assert_eq!(stalled(restarts), None);
}

#[test]
fn blocked_commits_stall_the_store_unless_a_standby_is_catching_up() {
    let blocked = |is_catching_up| {
        store_with(&[2, 3], |n, entry| {
            if n == 1 {
                entry.commits_wait = Some(true);
                entry.recovering = Some(is_catching_up);
            }
        })
    };
    let expected = "commits are blocked until 1 of the standbys consumers-2, consumers-3 stream from the primary";
    assert_stalled(blocked(false), reasons::STANDBYS_MISSING, expected);
    assert_eq!(stalled(blocked(true)), None);
}

#[test]
fn pod_that_does_not_start_stalls_the_store_after_five_minutes() {
    let starting_for = |minutes| {
        let mut world = store_with(&[], |n, entry| match n {
            1 => entry.ready = Some(false),
            _ => report_no_primary(entry),
        });
        let pod = &mut world.observed.workload.pods[0];
        pod.status = None;
        pod.metadata.creation_timestamp = Some(Time(NOW - SignedDuration::from_mins(minutes)));
        world
    };
    assert_eq!(stalled(starting_for(4)), None);
    assert_stalled(
        starting_for(5),
        reasons::NO_PRIMARY,
        "consumers-1 cannot start",
    );
}

/// Makes the primary's pod unready since `seconds` after its container started.
fn set_primary_unready_after(world: &mut World, seconds: i64) {
    let started_at = NOW - SignedDuration::from_mins(1);
    let unready_since = started_at + SignedDuration::from_secs(seconds);
    let pod = &mut world.observed.workload.pods[0];
    pod.metadata.creation_timestamp = Some(Time(started_at));
    let status = json!({
        "phase": "Running",
        "conditions": [{ "type": "Ready", "status": "False", "lastTransitionTime": Time(unready_since) }],
        "containerStatuses": [{
            "name": "postgres", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": { "running": { "startedAt": Time(started_at) } },
        }],
    });
    pod.status = Some(serde_json::from_value(status).unwrap());
}

#[test]
fn new_primary_is_neither_stalled_nor_stale_before_its_first_probe() {
    for (seconds, has_been_ready) in [(-5, false), (30, true)] {
        let mut world = store_with(&[], |_, _| {});
        set_primary_unready_after(&mut world, seconds);
        let stale = world.plan().draft.instances[0].stale;
        assert_eq!(stale, has_been_ready.then_some(true));
        assert_eq!(stalled(world).is_some(), has_been_ready);
    }
}

#[test]
fn new_primary_on_a_lost_node_is_not_awaited() {
    let mut world = store_with(&[], |_, _| {});
    set_primary_unready_after(&mut world, -5);
    let pod = &world.observed.workload.pods[0];
    let node = pod.spec.as_ref().unwrap().node_name.clone().unwrap();
    let mut nodes = world.observed.topology.nodes.iter_mut();
    nodes.find(|n| n.name == node).unwrap().usable = false;
    assert_eq!(world.plan().draft.instances[0].stale, Some(true));
    assert_stalled(
        world,
        reasons::NO_PRIMARY,
        "consumers-1 is on a node that is not ready",
    );
}

#[test]
fn paused_store_marks_a_stale_report() {
    let mut world = store_with(&[2, 3], |_, _| {});
    world.update_store(|store| {
        let annotations = store.metadata.annotations.get_or_insert_default();
        annotations.insert(labels::PAUSE_RECONCILIATION.into(), "true".into());
    });
    set_primary_unready_after(&mut world, 30);
    let stale = Vec::from_iter(world.plan().draft.instances.iter().map(|i| i.stale));
    assert_eq!(stale, [Some(true), None, None]);
}

#[test]
fn forecasts_do_not_count_on_an_instance_with_a_stale_report() {
    let mut world = store_with(&[2, 3], |_, _| {});
    set_primary_unready_after(&mut world, 30);
    world.write_status(&world.plan());
    let store = &world.observed.store;
    let instances = &store.status.as_ref().unwrap().instances;
    let healthy = healthy_voters(&quorum_configuration(store).unwrap(), instances, true);
    assert_eq!(Vec::from_iter(healthy), ["consumers-2/v", "consumers-3/v"]);
}

#[test]
fn new_store_is_not_stalled_while_its_first_standby_joins() {
    let mut world = store_with(&[], |n, entry| entry.commits_wait = Some(n == 1));
    world.update_store(|store| {
        let status = store.status.as_mut().unwrap();
        status.configuration.as_mut().unwrap().term = 1;
    });
    assert_eq!(stalled(world), None);
}

#[test]
fn names_the_relabeled_node_and_suggests_recloning_only_a_standby() {
    for (index, node, alternative) in [(0, "w1", false), (1, "w2", true)] {
        let mut world = spread_world();
        relabel(&mut world, node, "us-east");
        let pod = &mut world.observed.workload.pods[index];
        pod.spec.as_mut().unwrap().node_name = None;
        let status = json!({ "conditions": [{ "type": "PodScheduled", "status": "False" }] });
        pod.status = Some(serde_json::from_value(status).unwrap());
        world.write_status(&world.plan());
        let (_, _, message) = world.condition(conditions::READY);
        let expected = format!(
            "its volume is on node {node}, which is no longer labeled as in region us-west"
        );
        assert!(message.contains(&expected), "{message}");
        assert_eq!(message.contains("re-clone"), alternative, "{message}");
    }
}
