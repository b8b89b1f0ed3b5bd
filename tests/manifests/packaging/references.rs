//! Checks that `config/kustomize/names.yaml` lists every CRD field that references another object
//! by name.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{file_names, parse_documents, read_repo_file};

/// Returns the kind that the field at `path` references, if any.
fn referenced_kind(path: &[&str]) -> Option<&'static str> {
    match path {
        [.., "buckets", "regions"] | [.., "awsIam", "region"] => None,
        [.., "region" | "regions"] => Some("Region"),
        [.., "storeRef" | "ledgerRef", "name"] => Some("PrivacyDataStore"),
        [.., "locationRef", "name"] => Some("BackupLocation"),
        [.., "residencyPolicyRef", "name"] => Some("ResidencyPolicy"),
        [.., "workflowRef", "name"] => Some("RightsWorkflow"),
        [.., "configMapRef" | "configMapKeyRef", "name"] => Some("ConfigMap"),
        [.., reference, "name"] if reference.ends_with("Ref") => Some("Secret"),
        _ => None,
    }
}

fn visit_leaves<'a>(
    schema: &'a Value,
    path: &mut Vec<&'a str>,
    visit: &mut impl FnMut(&[&'a str]),
) {
    if let Some(properties) = schema["properties"].as_object() {
        for (name, schema) in properties {
            path.push(name);
            visit_leaves(schema, path, visit);
            path.pop();
        }
    } else if schema["items"].is_object() {
        visit_leaves(&schema["items"], path, visit);
    } else {
        visit(path);
    }
}

#[test]
fn kustomize_config_lists_every_name_reference() {
    let mut crd_references = BTreeSet::new();
    for file in file_names("crds", ".yaml") {
        for crd in parse_documents(&read_repo_file(&format!("crds/{file}"))) {
            let referrer = crd["spec"]["names"]["kind"].as_str().expect("a kind");
            let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
            visit_leaves(
                &schema["properties"]["spec"],
                &mut vec!["spec"],
                &mut |path| {
                    let entry = referenced_kind(path)
                        .map(|kind| (kind.to_owned(), referrer.to_owned(), path.join("/")));
                    crd_references.extend(entry);
                },
            );
        }
    }
    assert!(crd_references.len() > 20, "{crd_references:?}");
    let text = |value: &Value| value.as_str().expect("a string").to_owned();
    let mut configured = BTreeSet::new();
    for file in parse_documents(&read_repo_file("config/kustomize/names.yaml")) {
        for reference in file["nameReference"].as_array().expect("a list") {
            for field in reference["fieldSpecs"].as_array().expect("a list") {
                configured.insert((
                    text(&reference["kind"]),
                    text(&field["kind"]),
                    text(&field["path"]),
                ));
            }
        }
    }
    assert_eq!(configured, crd_references);
}
