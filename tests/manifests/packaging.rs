//! Checks the Helm chart, `config/` and the samples against the code.
//!
//! The chart and `config/` must contain the generated CRDs and agree with each other. The operator
//! must have exactly the RBAC permissions that its code uses. Samples must parse without unknown
//! fields, and rejected samples must quote the operator's error message.
//!
//! No cluster is needed. Tests that need Helm run only if `DOMICILE_HELM` names the binary.

mod admission;
mod helm;
mod ingress;
mod monitoring;
mod quickstart;
mod rbac;
mod references;
mod regions;
mod samples;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args as _;
use serde_json::{Value, json};

/// Returns the absolute path of a file in the repository.
fn repo_path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

pub fn read_repo_file(relative: &str) -> String {
    fs::read_to_string(repo_path(relative)).unwrap_or_else(|error| panic!("{relative}: {error}"))
}

/// Parses the documents of a YAML stream, skipping empty ones.
fn parse_documents(text: &str) -> Vec<Value> {
    text.split("\n---\n")
        .map(|document| document.strip_prefix("---\n").unwrap_or(document))
        .filter(|document| {
            document
                .lines()
                .any(|line| !line.is_empty() && !line.starts_with('#') && line != "---")
        })
        .map(|document| {
            serde_yaml::from_str(document).unwrap_or_else(|error| panic!("{error}:\n{document}"))
        })
        .collect()
}

/// Returns the sorted names of the files in `dir` that end with `suffix`.
fn file_names(dir: &str, suffix: &str) -> Vec<String> {
    let entries = fs::read_dir(repo_path(dir)).unwrap_or_else(|error| panic!("{dir}: {error}"));
    let mut names: Vec<String> = entries
        .map(|entry| {
            let entry = entry.expect("the directory is readable");
            entry.file_name().to_string_lossy().into_owned()
        })
        .filter(|name| name.ends_with(suffix))
        .collect();
    names.sort();
    names
}

/// Builds a kustomization like `kustomize build`, but supports only `resources` and `patches`.
fn kustomize(dir: &str) -> Vec<Value> {
    let files = ["kustomization.yaml", "Kustomization"].map(|name| format!("{dir}/{name}"));
    let file = files.iter().find(|file| repo_path(file).exists());
    let text = read_repo_file(file.expect("the directory has a kustomization"));
    let kustomization: Value = serde_yaml::from_str(&text).expect("a kustomization is YAML");
    let resources = kustomization["resources"].as_array().expect("resources");
    let mut objects: Vec<Value> = resources
        .iter()
        .flat_map(|resource| {
            let resource = format!("{dir}/{}", resource.as_str().expect("a name"));
            if repo_path(&resource).is_dir() {
                kustomize(&resource)
            } else {
                parse_documents(&read_repo_file(&resource))
            }
        })
        .collect();
    for patch in kustomization["patches"].as_array().into_iter().flatten() {
        let file = format!("{dir}/{}", patch["path"].as_str().expect("a file"));
        let patch_body: Value =
            serde_yaml::from_str(&read_repo_file(&file)).expect("a patch is YAML");
        // A patch without a target is a partial object, whose kind and name identify the target.
        let (kind, name) = match patch["target"].as_object() {
            Some(target) => (&target["kind"], &target["name"]),
            None => (&patch_body["kind"], &patch_body["metadata"]["name"]),
        };
        let mut targets = objects.iter_mut();
        let target = targets.find(|o| o["kind"] == *kind && o["metadata"]["name"] == *name);
        let target = target.expect("the patch target exists");
        if patch_body.is_object() {
            json_patch::merge(target, &patch_body);
        } else {
            let operations: json_patch::Patch =
                serde_json::from_value(patch_body).expect("a list of operations");
            json_patch::patch(target, &operations).expect("the patch applies");
        }
    }
    objects
}

#[test]
fn chart_and_config_contain_generated_crds() {
    let generated = file_names("crds", ".yaml");
    assert_eq!(generated.len(), 6);
    let dir = "charts/domicile/files/crds";
    let present = file_names(dir, ".yaml");
    assert_eq!(present, generated, "{dir}: run `make generate`");
    for name in &generated {
        assert_eq!(
            read_repo_file(&format!("{dir}/{name}")),
            read_repo_file(&format!("crds/{name}")),
            "{dir}/{name} is not what the types generate: run `make generate`"
        );
    }
    let listed: BTreeSet<String> = kustomize("config/crds")
        .iter()
        .filter_map(|crd| Some(crd["metadata"]["name"].as_str()?.to_owned()))
        .collect();
    assert_eq!(
        listed.len(),
        generated.len(),
        "crds/Kustomization lists them all"
    );
}

/// The chart template inserts an annotation after the `metadata:` line, so that line must be unique
/// and the CRD must have no annotations.
#[test]
fn crds_have_metadata_that_chart_can_annotate() {
    for name in file_names("crds", ".yaml") {
        let text = read_repo_file(&format!("crds/{name}"));
        assert_eq!(text.matches("\nmetadata:\n").count(), 1, "{name}");
        assert!(
            !text.contains("\n  annotations:"),
            "{name} has annotations of its own"
        );
    }
}

#[test]
fn chart_and_config_have_same_admission_policies_and_roles() {
    let mut admission = file_names("config/admission", ".yaml");
    admission.retain(|name| name != "kustomization.yaml");
    assert_eq!(
        file_names("charts/domicile/files/admission", ".yaml"),
        admission,
        "run `make generate`"
    );
    let mut pairs = vec![(
        "files/user-roles.yaml".to_owned(),
        "rbac/user-roles.yaml".to_owned(),
    )];
    for name in admission {
        assert!(
            read_repo_file("config/admission/kustomization.yaml").contains(&format!("- {name}\n")),
            "{name}"
        );
        pairs.push((
            format!("files/admission/{name}"),
            format!("admission/{name}"),
        ));
    }
    for (chart, config) in pairs {
        assert_eq!(
            read_repo_file(&format!("charts/domicile/{chart}")),
            read_repo_file(&format!("config/{config}")),
            "charts/domicile/{chart} and config/{config} must be the same bytes"
        );
    }
}

fn find_object<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    objects
        .iter()
        .find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
        .unwrap_or_else(|| panic!("no {kind} {name}"))
}

#[test]
fn deployment_sets_only_env_vars_that_operator_reads() {
    let command = domicile::operator::Args::augment_args(clap::Command::new("operator"));
    let mut supported: BTreeSet<String> = command
        .get_arguments()
        .filter_map(|argument| Some(argument.get_env()?.to_string_lossy().into_owned()))
        .collect();
    supported.insert("DOMICILE_LOG".to_owned());
    let objects = kustomize("config/manager");
    let deployment = find_object(&objects, "Deployment", "domicile-operator");
    let container = &deployment["spec"]["template"]["spec"]["containers"][0];
    let configured: BTreeSet<String> = container["env"]
        .as_array()
        .expect("env")
        .iter()
        .filter_map(|variable| Some(variable["name"].as_str()?.to_owned()))
        .collect();
    assert!(
        configured.is_subset(&supported),
        "{configured:?} of {supported:?}"
    );
    for required in [
        "DOMICILE_IMAGE",
        "DOMICILE_LEASE_NAMESPACE",
        "DOMICILE_IDENTITY",
    ] {
        assert!(
            configured.contains(required) && supported.contains(required),
            "{required}"
        );
    }
    let template = read_repo_file("charts/domicile/templates/deployment.yaml");
    for name in supported.iter().filter(|name| configured.contains(*name)) {
        assert!(
            template.contains(&format!("- name: {name}\n")),
            "{name} in the chart"
        );
    }
    assert_eq!(container["env"][0]["value"], container["image"]);
    assert_eq!(
        container["image"],
        format!("domicile:{}", env!("CARGO_PKG_VERSION"))
    );
    assert_eq!(container["command"], json!(["/domicile"]));
    assert_eq!(container["args"], json!(["operator"]));
}

/// The operator meets the `restricted` Pod Security Standard, like the store pods in
/// `config/samples`.
#[test]
fn operator_meets_restricted_pod_security_standard() {
    let objects = kustomize("config/manager");
    let pod = &find_object(&objects, "Deployment", "domicile-operator")["spec"]["template"]["spec"];
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(pod["securityContext"]["runAsUser"], 65532);
    assert_eq!(
        pod["securityContext"]["seccompProfile"]["type"],
        "RuntimeDefault"
    );
    let container = &pod["containers"][0]["securityContext"];
    assert_eq!(container["allowPrivilegeEscalation"], false);
    assert_eq!(container["readOnlyRootFilesystem"], true);
    assert_eq!(container["capabilities"], json!({ "drop": ["ALL"] }));
    let namespace = find_object(&objects, "Namespace", "domicile-system");
    assert_eq!(
        namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"],
        "restricted"
    );
}

#[test]
fn chart_and_image_versions_match_crate_version() {
    let chart: Value =
        serde_yaml::from_str(&read_repo_file("charts/domicile/Chart.yaml")).expect("YAML");
    assert_eq!(chart["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
    let manager: Value =
        serde_yaml::from_str(&read_repo_file("config/manager/kustomization.yaml")).expect("YAML");
    assert_eq!(manager["images"][0]["newTag"], env!("CARGO_PKG_VERSION"));
}

/// Chart values that are passed through to Kubernetes, and are therefore documented as a whole.
const PASSTHROUGH_VALUES: [&str; 3] = ["nodeSelector", "podSecurityContext", "securityContext"];

/// Collects the dotted path of every chart value.
fn collect_value_paths(path: &str, value: &Value, paths: &mut BTreeSet<String>) {
    match value {
        Value::Object(map) if !map.is_empty() && !PASSTHROUGH_VALUES.contains(&path) => {
            for (key, inner) in map {
                let path = if path.is_empty() {
                    key.clone()
                } else {
                    format!("{path}.{key}")
                };
                collect_value_paths(&path, inner, paths);
            }
        }
        _ => {
            paths.insert(path.to_owned());
        }
    }
}

#[test]
fn every_chart_value_is_documented_and_in_schema() {
    let text = read_repo_file("charts/domicile/values.yaml");
    let parsed: Value = serde_yaml::from_str(&text).expect("values.yaml is YAML");
    let mut paths = BTreeSet::new();
    collect_value_paths("", &parsed, &mut paths);
    assert!(paths.len() > 30);

    // Each value must have a comment directly above it.
    let (mut stack, mut has_comment): (Vec<String>, bool) = (Vec::new(), false);
    for line in text.lines() {
        let trimmed = line.trim_start();
        if trimmed.starts_with('#') {
            has_comment = true;
            continue;
        }
        if let Some((key, _)) = trimmed
            .split_once(':')
            .filter(|_| !trimmed.starts_with('-'))
        {
            stack.truncate((line.len() - trimmed.len()) / 2);
            stack.push(key.to_owned());
            let path = stack.join(".");
            assert!(
                has_comment || !paths.contains(&path),
                "values.yaml: {path} has no comment"
            );
        }
        has_comment = false;
    }

    let schema: Value =
        serde_json::from_str(&read_repo_file("charts/domicile/values.schema.json")).expect("JSON");
    let readme = read_repo_file("charts/domicile/README.md");
    for path in &paths {
        let mut subschema = &schema;
        for key in path.split('.') {
            if let Some(name) = subschema["$ref"].as_str() {
                let name = name.trim_start_matches("#/definitions/");
                subschema = &schema["definitions"][name];
            }
            let property = subschema["properties"].get(key);
            subschema = property.unwrap_or(&subschema["additionalProperties"]);
            assert!(
                subschema.is_object(),
                "values.schema.json does not define {path}"
            );
        }
        assert!(
            readme.contains(&format!("\n| `{path}` |")),
            "README.md doesn't list {path}"
        );
    }
    assert_eq!(schema["additionalProperties"], false);
}

#[test]
fn argo_cd_health_script_covers_every_kind() {
    let config_map: Value =
        serde_yaml::from_str(&read_repo_file("config/argocd/argocd-cm.yaml")).expect("YAML");
    let data = config_map["data"].as_object().expect("data");
    let script = read_repo_file("config/argocd/health.lua");
    let kinds: Vec<String> = domicile::api::crds::all()
        .expect("the CRDs are generated")
        .into_iter()
        .map(|crd| {
            format!(
                "resource.customizations.health.{}_{}",
                crd.spec.group, crd.spec.names.kind
            )
        })
        .collect();
    assert_eq!(data.len(), kinds.len());
    for kind in kinds {
        assert_eq!(data.get(&kind), Some(&json!(script)), "{kind}");
    }
}
