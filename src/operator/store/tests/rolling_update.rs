//! Tests the order in which pods are replaced for a new image, and the effect of a bad one.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;

use super::super::step::Step;
use super::world::{NOW, sample_world};

#[test]
fn rolls_out_new_image_one_pod_at_a_time_with_primary_last() {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let mut order = Vec::new();
    for _ in 0..10 {
        let plan = world.plan();
        for step in &plan.steps {
            if let Step::Delete { name, .. } = step {
                order.push(name.clone());
            }
            world.execute(step);
        }
        world.run_pods();
    }
    assert_eq!(order, ["consumers-2", "consumers-3", "consumers-1"]);
}

#[test]
fn bad_image_takes_down_only_one_standby() {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| s.spec.postgres.image = "no:such".into());
    for step in world.plan().steps {
        world.execute(&step);
    }
    // The replacement never becomes ready.
    for step in world.plan().steps {
        world.execute(&step);
    }
    assert!(world.plan().steps.is_empty(), "{:?}", world.plan().steps);
    world.update_store(|s| s.spec.postgres.image = "postgres:17".into());
    assert_eq!(
        world.plan().steps.len(),
        1,
        "the bad pod is replaced though it isn't ready"
    );
}

#[test]
fn replaces_bad_image_while_another_pod_is_stuck_terminating() {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| s.spec.postgres.image = "no:such".into());
    for _ in 0..2 {
        for step in world.plan().steps {
            world.execute(&step);
        }
    }
    let stuck = world
        .observed
        .workload
        .pods
        .iter_mut()
        .find(|p| p.name_any() == "consumers-3")
        .unwrap();
    stuck.metadata.deletion_timestamp = Some(Time(NOW));
    world.update_store(|s| s.spec.postgres.image = "postgres:17".into());
    let steps = world.plan().steps;
    assert!(
        matches!(&steps[..], [Step::Delete { name, .. }] if name == "consumers-2"),
        "{steps:?}"
    );
}
