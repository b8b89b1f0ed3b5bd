//! Tests that an upgrade preserves the objects that released versions created for a store.
//! `released/COMMIT.json` holds those objects for each release.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::super::build;
use super::super::node_affinity::NodeRequirements;
use super::world::{settings, store};
use domicile_api::labels;
use domicile_rules::placement::SlotAssignment;

/// Builds the same set of objects as the JSON files hold: pods, PVCs and all child objects except
/// Secrets.
fn current_objects() -> Vec<Value> {
    let store = store(&[("us-west", 2), ("us-east", 1)]);
    let placements = [
        (1, "us-west", "a"),
        (2, "us-west", "b"),
        (3, "us-east", "a"),
    ];
    let placements = placements.map(|(slot, region, zone)| SlotAssignment {
        slot,
        region: region.into(),
        zone: zone.into(),
    });
    let settings = settings();
    let pods = placements.iter().flat_map(|placement| {
        [
            build::pod(
                &store,
                placement,
                &settings,
                false,
                &NodeRequirements::default(),
            ),
            build::pvc(&store, placement, None),
        ]
    });
    let children = build::children(&store, &placements, &settings, true).into_iter();
    let children = children.map(|(kind, object)| {
        let mut object = serde_json::to_value(&object).unwrap();
        object["kind"] = json!(format!("{kind:?}"));
        object
    });
    pods.chain(children).collect()
}

/// Appends the path and both values of every field in `before` that differs in `current`. Lists of
/// named items are compared by name, regardless of order.
fn collect_differences(before: &Value, current: &Value, path: &str, differences: &mut Vec<String>) {
    match (before, current) {
        (Value::Object(before), Value::Object(_)) => {
            for (key, value) in before {
                collect_differences(value, &current[key], &format!("{path}/{key}"), differences);
            }
        }
        (Value::Array(before), Value::Array(current))
            if before.iter().all(|v| v["name"].is_string()) =>
        {
            for value in before {
                // A volume can be mounted at several paths.
                let is_same = |other: &&Value| {
                    other["name"] == value["name"] && other["mountPath"] == value["mountPath"]
                };
                let other = current.iter().find(is_same).unwrap_or(&Value::Null);
                let name = value["name"].as_str().unwrap_or_default();
                collect_differences(value, other, &format!("{path}/{name}"), differences);
            }
        }
        (before, current) if before == current => {}
        (before, current) => differences.push(format!("{path}: {before} is {current}")),
    }
}

#[test]
fn objects_of_released_versions_are_preserved() {
    if let Some(path) = std::env::var_os("DOMICILE_RECORD_OBJECTS") {
        let lines = Vec::from_iter(current_objects().iter().map(Value::to_string));
        std::fs::write(path, format!("[\n{}\n]\n", lines.join(",\n"))).unwrap();
    }
    // Intentional changes: the binary outgrew its volume, and the init container requests the same
    // resources as the main container, which include the default CPU request.
    let intentional_changes = [
        r#"initContainers/install/resources/requests/cpu: "10m" is "250m""#,
        r#"initContainers/install/resources/requests/memory: "16Mi" is null"#,
        r#"volumes/bin/emptyDir/sizeLimit: "128Mi" is "512Mi""#,
    ];
    for (text, expected) in [
        (
            include_str!("released/1344a96.json"),
            &intentional_changes[..],
        ),
        (include_str!("released/79ec0e4.json"), &[]),
        (include_str!("released/19dc5ed.json"), &[]),
        (include_str!("released/62968f6f.json"), &[]),
        (include_str!("released/ed2431e3.json"), &[]),
    ] {
        let before: Vec<Value> = serde_json::from_str(text).unwrap();
        let (current, mut differences) = (current_objects(), vec![]);
        for object in &before {
            let [kind, name] = [&object["kind"], &object["metadata"]["name"]];
            let is_same =
                |other: &&Value| other["kind"] == *kind && other["metadata"]["name"] == *name;
            let other = current.iter().find(is_same).unwrap_or(&Value::Null);
            collect_differences(object, other, &format!("{kind}"), &mut differences);
        }
        // `pod_template_changes_only_on_purpose` checks the hash.
        differences.retain(|difference| !difference.contains(labels::TEMPLATE_HASH));
        let expected = expected.iter().map(|w| format!("\"Pod\"/spec/{w}"));
        let expected: BTreeSet<String> = expected.collect();
        assert_eq!(differences.into_iter().collect::<BTreeSet<_>>(), expected);
    }
}

/// The hash also covers added fields, which the comparison with the releases does not see. It differs
/// from theirs because of the default CPU request.
#[test]
fn pod_template_changes_only_on_purpose() {
    let objects = current_objects();
    let hashes = objects.iter().filter(|object| object["kind"] == "Pod");
    let hashes = hashes.map(|pod| pod["metadata"]["annotations"][labels::TEMPLATE_HASH].as_str());
    let expected = ["0052531095cee025", "127c6b66bbc67e82", "2e1f0fe27063c089"];
    assert_eq!(BTreeSet::from_iter(hashes), expected.map(Some).into());
}
