//! Tests that an upgrade preserves the objects that released versions created for a store.
//! `released/COMMIT.json` holds those objects for each release.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::super::build;
use super::super::nodes::Witnesses;
use super::world::{settings, store};
use domicile_rules::placement::Placed;

/// Builds the same set of objects as the JSON files hold: pods, PVCs and all child objects except
/// Secrets.
fn objects() -> Vec<Value> {
    let store = store(&[("us-west", 2), ("us-east", 1)]);
    let places = [
        (1, "us-west", "a"),
        (2, "us-west", "b"),
        (3, "us-east", "a"),
    ];
    let places = places.map(|(slot, region, zone)| Placed {
        slot,
        region: region.into(),
        zone: zone.into(),
    });
    let settings = settings();
    let pods = places.iter().flat_map(|place| {
        [
            build::pod(&store, place, &settings, false, &Witnesses::default()),
            build::claim(&store, place, None),
        ]
    });
    let children = build::children(&store, &places, &settings, true).into_iter();
    let children = children.map(|(kind, object)| {
        let mut object = serde_json::to_value(&object).unwrap();
        object["kind"] = json!(format!("{kind:?}"));
        object
    });
    pods.chain(children).collect()
}

/// Appends the path and both values of every field in `before` that differs in `current`. Lists of
/// named items are compared by name, regardless of order.
fn changed(before: &Value, now: &Value, path: &str, found: &mut Vec<String>) {
    match (before, now) {
        (Value::Object(before), Value::Object(_)) => {
            for (key, value) in before {
                changed(value, &now[key], &format!("{path}/{key}"), found);
            }
        }
        (Value::Array(before), Value::Array(now))
            if before.iter().all(|v| v["name"].is_string()) =>
        {
            for value in before {
                // A volume can be mounted at several paths.
                let same = |other: &&Value| {
                    other["name"] == value["name"] && other["mountPath"] == value["mountPath"]
                };
                let other = now.iter().find(same).unwrap_or(&Value::Null);
                let name = value["name"].as_str().unwrap_or_default();
                changed(value, other, &format!("{path}/{name}"), found);
            }
        }
        (before, now) if before == now => {}
        (before, now) => found.push(format!("{path}: {before} is {now}")),
    }
}

#[test]
fn a_store_of_a_released_version_keeps_all_that_it_had() {
    // Intentional changes: the binary outgrew its volume, and the init container requests the same
    // resources as the main container.
    let outgrown = [
        r#"initContainers/install/resources/requests: {"cpu":"10m","memory":"16Mi"} is null"#,
        r#"volumes/bin/emptyDir/sizeLimit: "128Mi" is "512Mi""#,
    ];
    for (text, wanted) in [
        (include_str!("released/1344a96.json"), &outgrown[..]),
        (include_str!("released/79ec0e4.json"), &[]),
        (include_str!("released/19dc5ed.json"), &[]),
    ] {
        let before: Vec<Value> = serde_json::from_str(text).unwrap();
        let (now, mut found) = (objects(), vec![]);
        for object in &before {
            let [kind, name] = [&object["kind"], &object["metadata"]["name"]];
            let same =
                |other: &&Value| other["kind"] == *kind && other["metadata"]["name"] == *name;
            let other = now.iter().find(same).unwrap_or(&Value::Null);
            changed(object, other, &format!("{kind}"), &mut found);
        }
        let wanted = wanted.iter().map(|w| format!("\"Pod\"/spec/{w}"));
        let wanted: BTreeSet<String> = wanted.collect();
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), wanted);
    }
}
