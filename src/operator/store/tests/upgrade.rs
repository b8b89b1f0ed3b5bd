//! Tests the pods and the conditions of a store during a major version upgrade.

use serde_json::json;

use super::super::backup_conditions::backed_up_condition;
use super::super::image::find_refused_image;
use super::super::upgrade::previous_image;
use super::world::World;
use domicile_api::conditions::{READY, STALLED, UPGRADED, VERSION_TESTED};
use domicile_api::privacy_data_store::{Upgrade, UpgradeMode, UpgradePhase, UpgradeStatus};

fn request(world: &mut World, image: &str, from_image: &str, mode: UpgradeMode) {
    world.update_store(|store| {
        store.spec.postgres.image = image.into();
        store.spec.postgres.upgrade = Some(Upgrade {
            from_image: from_image.into(),
            mode,
            trust_functions: false,
        });
    });
    world.settle();
}

fn report(world: &mut World, phase: UpgradePhase, to_version: i32) {
    world.update_store(|store| {
        for instance in store.status.iter_mut().flat_map(|s| &mut s.instances) {
            instance.upgrade = Some(UpgradeStatus {
                phase,
                to_version,
                mode: UpgradeMode::Apply,
                ..UpgradeStatus::default()
            });
        }
    });
    world.settle();
}

fn store_on_17() -> World {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    world.report_version("17.6");
    world
}

#[test]
fn pods_get_both_images_and_the_store_is_not_ready_until_it_is_upgraded() {
    let mut world = store_on_17();
    request(&mut world, "postgres:18", "postgres:17", UpgradeMode::Check);
    let pods = world.observed.workload.pods.clone();
    assert_eq!(world.images(), ["postgres:18"; 2]);
    assert!(
        pods.iter()
            .all(|pod| previous_image(pod) == Some("postgres:17"))
    );
    assert_eq!(world.condition(READY).0, "True");

    request(&mut world, "postgres:18", "postgres:17", UpgradeMode::Apply);
    assert_eq!(world.observed.workload.pods, pods);
    report(&mut world, UpgradePhase::Waiting, 18);
    assert_eq!(world.condition(READY).1, "Upgrading");
    report(&mut world, UpgradePhase::Completed, 18);
    assert_eq!(
        [UPGRADED, READY].map(|kind| world.condition(kind).0),
        ["True"; 2]
    );
}

fn replaces_a_running_pod(world: &mut World) -> bool {
    for pod in &mut world.observed.workload.pods {
        let status = json!([{"name": "postgres", "image": "", "imageID": "", "ready": true, "restartCount": 0, "started": true}]);
        let pod = pod.status.as_mut().unwrap();
        pod.container_statuses = serde_json::from_value(status).unwrap();
    }
    let count = world.observed.workload.pods.len();
    for step in &world.plan().steps {
        world.execute(step);
    }
    world.observed.workload.pods.len() < count
}

#[test]
fn canceling_replaces_no_pod_until_the_standbys_are_relinked() {
    let mut world = store_on_17();
    request(&mut world, "postgres:18", "postgres:17", UpgradeMode::Apply);
    report(&mut world, UpgradePhase::Upgrading, 18);
    world.update_store(|store| {
        store.spec.postgres.image = "postgres:17".into();
        store.spec.postgres.upgrade = None;
    });
    assert!(!replaces_a_running_pod(&mut world));
    world.update_store(|store| {
        let status = store.status.as_mut().unwrap();
        for instance in &mut status.instances {
            let is_primary = Some(&instance.name) == status.primary.as_ref();
            instance.upgrade = None;
            instance.postgres_version = Some(if is_primary { "18.6" } else { "17.6" }.into());
            instance.runs_previous_version = (!is_primary).then_some(true);
        }
    });
    assert!(!replaces_a_running_pod(&mut world));
    world.report_version("18.6");
    assert!(replaces_a_running_pod(&mut world));
    world.settle();
    assert_eq!(world.images(), ["postgres:18"; 2]);
    assert!(
        world
            .observed
            .workload
            .pods
            .iter()
            .all(|pod| previous_image(pod).is_none())
    );
    assert!(
        world
            .condition(STALLED)
            .2
            .contains("To return to an older version")
    );
}

#[test]
fn instance_returns_to_the_old_image_if_that_does_not_run_in_the_new_one() {
    let mut world = store_on_17();
    request(
        &mut world,
        "postgres:18-alpine",
        "postgres:17",
        UpgradeMode::Check,
    );
    world.observed.workload.pods[0]
        .status
        .as_mut()
        .unwrap()
        .pod_ip = Some("10.0.0.2".into());
    let name = world.observed.workload.pods[0]
        .metadata
        .name
        .clone()
        .unwrap();
    for (address, is_unusable, image) in [
        ("10.0.0.1", Some(true), "postgres:18-alpine"),
        ("10.0.0.2", None, "postgres:18-alpine"),
        ("10.0.0.2", Some(true), "postgres:17"),
    ] {
        world.update_store(|store| {
            let instances = &mut store.status.as_mut().unwrap().instances;
            let instance = instances.iter_mut().find(|i| i.name == name).unwrap();
            (instance.postgres_version, instance.address) = (None, Some(address.into()));
            instance.message = Some("name one in postgres.upgrade.fromImage".into());
            instance.previous_version_unusable = is_unusable;
        });
        let refused = find_refused_image(&world.observed.store, &world.observed.workload.pods);
        assert_eq!(
            refused.map_or("postgres:18-alpine".into(), |r| r.instead),
            image
        );
    }
    world.settle();
    assert_eq!(world.images(), ["postgres:17"; 2]);
    assert!(
        world
            .condition(STALLED)
            .2
            .contains("same Linux distribution")
    );
    world.report_version("17.6");
    request(&mut world, "postgres:18", "postgres:17", UpgradeMode::Check);
    assert_eq!(world.images(), ["postgres:18"; 2]);
}

#[test]
fn upgrade_is_not_complete_before_the_new_version_has_a_base_backup() {
    let mut world = store_on_17();
    request(&mut world, "postgres:18", "postgres:17", UpgradeMode::Apply);
    report(&mut world, UpgradePhase::Completed, 18);
    world.report_version("18.6");
    let mut store = (*world.observed.store).clone();
    store.spec.backup = serde_json::from_value(json!({"locationRef": {"name": "west"}})).unwrap();
    let backups = json!([{"id": "20270101T000000Z", "finishedAt": "2027-01-01T00:00:00.000000Z", "bytes": 1}]);
    for (major, reason) in [(17, "Finishing"), (18, "Completed")] {
        let status = store.status.as_mut().unwrap();
        status.backup =
            serde_json::from_value(json!({"backups": backups, "majorVersion": major})).unwrap();
        let primary = status.primary.clone().unwrap();
        let condition = super::super::upgrade::condition(&store, &primary, false);
        assert_eq!(condition.unwrap().reason, reason);
        assert_eq!(
            backed_up_condition(&store).unwrap().status == Some(false),
            major == 17
        );
    }
}

#[test]
fn refuses_a_downgrade_an_unsupported_version_and_a_wrong_old_image() {
    for (image, from_image, advice) in [
        (
            "postgres:16",
            "postgres:17",
            "To return to an older version",
        ),
        ("postgres:20", "postgres:17", "Only PostgreSQL 15 to 19"),
        (
            "postgres:18",
            "postgres:16",
            "the current image, postgres:17",
        ),
        ("postgres:17", "postgres:18", "fromImage is not older"),
        ("postgres:17", "postgres:17", "fromImage is not older"),
    ] {
        let mut world = store_on_17();
        request(&mut world, image, from_image, UpgradeMode::Apply);
        assert_eq!(world.images(), ["postgres:17"; 2]);
        let (_, _, message) = world.condition(STALLED);
        assert!(message.contains(advice), "{message}");
        assert_eq!(previous_image(&world.observed.workload.pods[0]), None);
        request(&mut world, "postgres:18", "postgres:17", UpgradeMode::Check);
        assert_eq!(world.images(), ["postgres:18"; 2]);
    }
}

#[test]
fn reports_that_postgresql_19_is_untested() {
    let mut world = store_on_17();
    request(&mut world, "postgres:19", "postgres:17", UpgradeMode::Check);
    report(&mut world, UpgradePhase::Checked, 19);
    assert_eq!(world.condition(VERSION_TESTED).1, "Untested");
    assert_eq!(world.condition(READY).0, "True");
}
