//! Tests the restore request that the first pod receives when `spec.restore` changes before the
//! store has started.

use serde_json::{Value, json};

use crate::buckets::{SECRETS, STORE, World};

const PODS: &str = "/api/v1/namespaces/n/pods";
const FIRST: &str = "2026-11-22T09:41:00Z";
const SECOND: &str = "2026-11-22T09:42:00Z";

fn pods(world: &World, all: &[&Value]) {
    let list = json!({ "apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": all });
    world.server.change(PODS, |there| *there = list);
}

/// Creates the store's first pod, with its restore init container running.
fn restores(world: &World) {
    let container = json!({
        "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 0, "state": { "running": {} },
    });
    let pod = json!({
        "metadata": { "name": "s-1", "namespace": "n", "uid": "pod" }, "status": { "initContainerStatuses": [container] },
    });
    pods(world, &[&pod]);
    world
        .server
        .change(&format!("{PODS}/s-1"), |there| *there = pod);
}

fn has_pod(world: &World) -> bool {
    !world.server.get(&format!("{PODS}/s-1")).is_null()
}

#[tokio::test]
async fn a_restore_ends_when_another_is_asked_for() {
    Box::pin(crate::bounded(async {
        let world = World::new().await;
        let backups = world.backups();
        let ask = |location: &str, time: &str| {
            let to = json!({ "type": "Time", "time": time });
            let restore = json!({ "locationRef": { "name": location }, "store": "old", "to": to });
            world
                .server
                .change(STORE, |store| store["spec"]["restore"] = restore);
        };
        let told = |time: &str| {
            let order = world.secret("s-restore").remove("restore.json");
            String::from_utf8(order.unwrap()).unwrap().contains(time)
        };
        world
            .server
            .change(STORE, |store| store["status"] = json!({}));
        let keys = json!({ "metadata": { "name": "old-backup-keys" } });
        let path = format!("{SECRETS}/old-backup-keys");
        world.server.change(&path, |there| *there = keys);
        pods(&world, &[]);

        ask("west", FIRST);
        assert_eq!(world.pass(&backups).await["reason"], "Starting");
        assert!(told(FIRST));
        restores(&world);
        assert_eq!(world.pass(&backups).await["reason"], "Restoring");
        assert!(has_pod(&world), "nothing has changed");

        ask("west", SECOND);
        assert_eq!(world.pass(&backups).await["reason"], "Starting");
        assert!(!has_pod(&world), "the pod would keep restoring to the first target");
        assert!(told(SECOND));

        // The new request cannot start. The store must not start from the previous request in the
        // meantime.
        restores(&world);
        assert_eq!(world.pass(&backups).await["reason"], "Restoring");
        ask("nowhere", SECOND);
        assert_eq!(world.pass(&backups).await["reason"], "LocationNotFound");
        assert!(!has_pod(&world));
        assert!(world.secret("s-restore").is_empty(), "the next pod would use the stale request");
    }))
    .await;
}
