//! Checks that `config/kustomize/names.yaml` lists every CRD field that references another object
//! by name.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{documents, names, read};

/// Returns the kind that the field at `path` references, if any.
fn named(path: &[&str]) -> Option<&'static str> {
    match path {
        [.., "buckets", "regions"] => None,
        [.., "region" | "regions"] => Some("Region"),
        [.., "storeRef" | "ledgerRef", "name"] => Some("PrivacyDataStore"),
        [.., "locationRef", "name"] => Some("BackupLocation"),
        [.., "residencyPolicyRef", "name"] => Some("ResidencyPolicy"),
        [.., "workflowRef", "name"] => Some("RightsWorkflow"),
        [.., "configMapRef", "name"] => Some("ConfigMap"),
        [.., reference, "name"] if reference.ends_with("Ref") => Some("Secret"),
        _ => None,
    }
}

fn walk<'a>(schema: &'a Value, path: &mut Vec<&'a str>, found: &mut impl FnMut(&[&'a str])) {
    if let Some(properties) = schema["properties"].as_object() {
        for (name, schema) in properties {
            path.push(name);
            walk(schema, path, found);
            path.pop();
        }
    } else if schema["items"].is_object() {
        walk(&schema["items"], path, found);
    } else {
        found(path);
    }
}

#[test]
fn kustomize_knows_every_name_that_an_object_holds() {
    let mut held = BTreeSet::new();
    for file in names("crds", ".yaml") {
        for definition in documents(&read(&format!("crds/{file}"))) {
            let holder = definition["spec"]["names"]["kind"]
                .as_str()
                .expect("a kind");
            let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
            walk(
                &schema["properties"]["spec"],
                &mut vec!["spec"],
                &mut |path| {
                    let named = named(path)
                        .map(|kind| (kind.to_owned(), holder.to_owned(), path.join("/")));
                    held.extend(named);
                },
            );
        }
    }
    assert!(held.len() > 20, "{held:?}");
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let mut known = BTreeSet::new();
    for file in documents(&read("config/kustomize/names.yaml")) {
        for reference in file["nameReference"].as_array().expect("a list") {
            for field in reference["fieldSpecs"].as_array().expect("a list") {
                known.insert((
                    text(&reference["kind"]),
                    text(&field["kind"]),
                    text(&field["path"]),
                ));
            }
        }
    }
    assert_eq!(known, held);
}
