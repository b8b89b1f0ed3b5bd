//! Tests the rendered Helm chart. `DOMICILE_HELM` names the Helm binary, and the scripts set it.

use std::collections::BTreeMap;
use std::process::Command;

use serde_json::{Value, json};

use super::{file_names, kustomize, parse_documents, read_repo_file, repo_path};

fn helm_binary() -> String {
    std::env::var("DOMICILE_HELM")
        .expect("DOMICILE_HELM is not set: run the test with scripts/cargo")
}

/// Runs Helm and returns its stdout, or its stderr if it fails.
fn run_helm(binary: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(binary)
        .args(arguments)
        .output()
        .expect("helm runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    anyhow::ensure!(output.status.success(), "{}", text(&output.stderr));
    Ok(text(&output.stdout))
}

fn render_chart(binary: &str, settings: &[&str]) -> anyhow::Result<Vec<Value>> {
    let chart = repo_path("charts/domicile").display().to_string();
    let mut arguments = vec![
        "template",
        "domicile",
        &chart,
        "--namespace",
        "domicile-system",
    ];
    for setting in settings {
        arguments.extend(["--set", setting]);
    }
    run_helm(binary, &arguments).map(|text| parse_documents(&text))
}

fn object_key(object: &Value) -> String {
    format!("{} {}", object["kind"], object["metadata"]["name"])
}

/// Indexes objects by kind and name, and removes the labels and annotations that only Helm adds.
fn normalize_objects(objects: Vec<Value>) -> BTreeMap<String, Value> {
    let comparable = objects.into_iter().map(|mut object| {
        let metadata = &mut object["metadata"];
        if let Some(labels) = metadata["labels"].as_object_mut() {
            for label in [
                "helm.sh/chart",
                "app.kubernetes.io/managed-by",
                "app.kubernetes.io/version",
            ] {
                labels.remove(label);
            }
        }
        if let Some(annotations) = metadata["annotations"].as_object_mut() {
            annotations.remove("helm.sh/resource-policy");
        }
        if let Some(metadata) = metadata.as_object_mut() {
            metadata.retain(|_, v| !v.is_null() && v.as_object().is_none_or(|o| !o.is_empty()));
        }
        (object_key(&object), object)
    });
    comparable.collect()
}

#[test]
fn chart_passes_lint() {
    let binary = helm_binary();
    let chart = repo_path("charts/domicile").display().to_string();
    if let Err(error) = run_helm(&binary, &["lint", "--strict", &chart]) {
        panic!("{error}");
    }
}

#[test]
fn config_matches_chart_rendered_with_defaults() {
    let binary = helm_binary();
    let chart = normalize_objects(render_chart(&binary, &[]).expect("the defaults"));
    let mut config = normalize_objects(kustomize("config"));
    config
        .remove("\"Namespace\" \"domicile-system\"")
        .expect("config includes the namespace");
    for (name, object) in &chart {
        assert_eq!(config.get(name), Some(object), "{name}");
    }
    assert_eq!(chart.len(), config.len(), "config has more than the chart");
}

#[test]
fn crds_are_templated_and_kept_on_uninstall() {
    let binary = helm_binary();
    let with_crds = render_chart(&binary, &[]).expect("the defaults");
    let crds: Vec<&Value> = with_crds
        .iter()
        .filter(|o| o["kind"] == "CustomResourceDefinition")
        .collect();
    assert_eq!(crds.len(), file_names("crds", ".yaml").len());
    for crd in crds {
        assert_eq!(
            crd["metadata"]["annotations"]["helm.sh/resource-policy"],
            "keep"
        );
    }
    let without_crds =
        render_chart(&binary, &["crds.install=false"]).expect("the chart renders without CRDs");
    assert!(
        without_crds
            .iter()
            .all(|o| o["kind"] != "CustomResourceDefinition")
    );
}

#[test]
fn toggles_add_and_remove_their_objects() {
    let binary = helm_binary();
    let defaults = render_chart(&binary, &[]).expect("the defaults");
    for (setting, removed_kinds) in [
        (
            "admission.enabled=false",
            &[
                "ValidatingAdmissionPolicy",
                "ValidatingAdmissionPolicyBinding",
            ][..],
        ),
        ("serviceAccount.create=false", &["ServiceAccount"][..]),
        (
            "podDisruptionBudget.create=false",
            &["PodDisruptionBudget"][..],
        ),
        (
            "flowControl.create=false",
            &["FlowSchema", "PriorityLevelConfiguration"][..],
        ),
        ("networkPolicy.enabled=false", &["NetworkPolicy"][..]),
    ] {
        for kind in removed_kinds {
            assert!(defaults.iter().any(|o| o["kind"] == *kind), "{kind}");
            let rendered = render_chart(&binary, &[setting]).expect("a switch");
            assert!(
                rendered.iter().all(|o| o["kind"] != *kind),
                "{setting}: {kind}"
            );
        }
    }
    let unguarded = render_chart(&binary, &["admission.guardNodeLabels=false"]).expect("a switch");
    let has = |objects: &[Value], name: &str| objects.iter().any(|o| o["metadata"]["name"] == name);
    for name in ["domicile-node-labels", "domicile-node-witnesses"] {
        assert!(has(&defaults, name) && !has(&unguarded, name), "{name}");
    }
    assert!(has(&unguarded, "domicile-node-stamp") && has(&unguarded, "domicile-binding"));
    // Off by default: on clusters where kubelets set their own region and zone, this policy would
    // prevent nodes from joining.
    let guarded =
        render_chart(&binary, &["admission.guardNodeRegistration=true"]).expect("a switch");
    let name = "domicile-node-registration";
    assert!(has(&guarded, name) && !has(&defaults, name));
    let unlabeled = render_chart(&binary, &["residency.labelNodes=false"]).expect("a switch");
    let name = "domicile-region-labels";
    assert!(has(&unlabeled, name) && !has(&defaults, name));
    // With drills disabled, the operator lacks the role for them and is configured accordingly.
    let without_drills = render_chart(&binary, &["drills.enabled=false"]).expect("a switch");
    let has_drills_disabled = |objects: &[Value]| {
        let mut deployments = objects.iter().filter(|o| o["kind"] == "Deployment");
        deployments.any(|d| d.to_string().contains("DOMICILE_WITHOUT_DRILLS"))
    };
    let name = "domicile-operator-drills";
    assert!(has(&defaults, name) && !has_drills_disabled(&defaults));
    assert!(!has(&without_drills, name) && has_drills_disabled(&without_drills));
    let monitored = render_chart(
        &binary,
        &["serviceMonitor.enabled=true", "serviceMonitor.interval=30s"],
    );
    assert!(
        monitored
            .expect("a monitor")
            .iter()
            .any(|o| o["kind"] == "ServiceMonitor")
    );
    let alerting = render_chart(&binary, &["prometheusRule.enabled=true"]).expect("alerts");
    let rules = alerting.iter().find(|o| o["kind"] == "PrometheusRule");
    let rules = rules.expect("a PrometheusRule")["spec"]["groups"][0]["rules"].clone();
    for rule in rules.as_array().expect("rules") {
        for (text, expected) in [
            (&rule["expr"], "domicile_"),
            (&rule["annotations"]["summary"], ""),
            (&rule["annotations"]["runbook"], "."),
        ] {
            let text = text.as_str().unwrap_or_default();
            assert!(!text.is_empty() && text.contains(expected), "{rule}");
        }
    }
    assert!(defaults.iter().all(|o| o["kind"] != "PrometheusRule"));
}

#[test]
fn values_are_applied_to_deployment() {
    let binary = helm_binary();
    let rendered = render_chart(
        &binary,
        &[
            "image.repository=registry.example/domicile",
            "image.digest=sha256:0000000000000000000000000000000000000000000000000000000000000000",
            "imagePullSecrets[0].name=pull",
            "logLevel=debug",
            "priorityClassName=system-cluster-critical",
            "tolerations[0].operator=Exists",
            "podLabels.a=b",
            "podAnnotations.c=d",
            "topologySpreadConstraints[0].maxSkew=1",
            "affinity.nodeAffinity.x=y",
            "replicas=1",
        ],
    )
    .expect("all of these are allowed");
    let deployment = rendered
        .iter()
        .find(|o| o["kind"] == "Deployment")
        .expect("a Deployment");
    let pod = &deployment["spec"]["template"];
    let container = &pod["spec"]["containers"][0];
    let image = "registry.example/domicile@sha256:0000000000000000000000000000000000000000000000000000000000000000";
    assert_eq!(container["image"], image);
    assert_eq!(container["env"][0]["value"], image);
    assert_eq!(pod["spec"]["imagePullSecrets"][0]["name"], "pull");
    let environment = container["env"].as_array().expect("env");
    assert!(environment.contains(&json!({ "name": "DOMICILE_LOG", "value": "debug" })));
    assert_eq!(pod["spec"]["priorityClassName"], "system-cluster-critical");
    assert_eq!(pod["spec"]["tolerations"][0]["operator"], "Exists");
    assert_eq!(pod["metadata"]["labels"]["a"], "b");
    assert_eq!(pod["metadata"]["annotations"]["c"], "d");
    assert_eq!(pod["spec"]["topologySpreadConstraints"][0]["maxSkew"], 1);
    assert_eq!(pod["spec"]["affinity"]["nodeAffinity"]["x"], "y");
    assert_eq!(deployment["spec"]["replicas"], 1);
}

#[test]
fn platform_values_are_passed_to_operator() {
    let binary = helm_binary();
    let settings = [
        "assignedUsers=true",
        "networkPolicy.workloads=true",
        "residency.labelNodes=false",
        "workloadPullSecrets={registry,registry.example.com}",
    ];
    let rendered = render_chart(&binary, &settings).expect("switches");
    let deployment = rendered.iter().find(|o| o["kind"] == "Deployment");
    let pod = &deployment.expect("a Deployment")["spec"]["template"]["spec"];
    assert_eq!(
        pod["securityContext"],
        json!({ "runAsNonRoot": true, "seccompProfile": { "type": "RuntimeDefault" } })
    );
    let environment = pod["containers"][0]["env"].as_array().expect("env");
    for (name, value) in [
        ("DOMICILE_ASSIGNED_USERS", "true"),
        ("DOMICILE_OPEN_NETWORK", "true"),
        ("DOMICILE_WITHOUT_NODE_LABELS", "true"),
        ("DOMICILE_PULL_SECRETS", "registry,registry.example.com"),
    ] {
        assert!(environment.contains(&json!({ "name": name, "value": value })));
    }
    // Without an egress rule, the operator could not reach the API server from a default-deny
    // namespace.
    let policy = rendered.iter().find(|o| o["kind"] == "NetworkPolicy");
    let policy = &policy.expect("a NetworkPolicy")["spec"];
    assert_eq!(policy["policyTypes"], json!(["Ingress", "Egress"]));
    assert_eq!(policy["egress"], json!([{}]));
}

#[test]
fn identity_and_network_values_are_passed_to_operator() {
    let binary = helm_binary();
    let settings = [
        r"serviceAccount.annotations.azure\.workload\.identity/client-id=id",
        "workloadIdentity.allowedBuckets[0].namespace=*",
        "workloadIdentity.allowedBuckets[0].bucket=azure://account/backups",
        "workloadIdentity.allowedBuckets[1].namespace=shop",
        "workloadIdentity.allowedBuckets[1].bucket=*",
        "workloadIdentity.allowedBuckets[1].endpoint=https://o.example",
        "proxy.httpsProxy=http://user:a$b@proxy.example",
        "proxy.httpProxy=http://proxy.example/$",
        "proxy.noProxy=.corp.example",
        "extraCACerts=-----BEGIN CERTIFICATE-----\nAA",
    ];
    let rendered = render_chart(&binary, &settings).expect("valid values");
    let deployment = rendered.iter().find(|o| o["kind"] == "Deployment");
    let pod = &deployment.expect("a Deployment")["spec"]["template"];
    assert_eq!(
        pod["metadata"]["labels"]["azure.workload.identity/use"],
        "true"
    );
    assert!(pod["metadata"]["annotations"]["checksum/service-account"].is_string());
    let environment = pod["spec"]["containers"][0]["env"].as_array().expect("env");
    for (name, value) in [
        (
            "DOMICILE_ALLOWED_BUCKETS",
            "*=azure://account/backups,shop=*@https://o.example",
        ),
        (
            "DOMICILE_SERVICE_ACCOUNT",
            "domicile-system/domicile-operator",
        ),
        ("HTTP_PROXY", "http://proxy.example/$$"),
        ("NO_PROXY", ".corp.example"),
        ("DOMICILE_EXTRA_CA_CERTS", "-----BEGIN CERTIFICATE-----\nAA"),
    ] {
        let variable = json!({ "name": name, "value": value });
        assert!(environment.contains(&variable), "{name}");
    }
    let secret = rendered.iter().find(|o| o["kind"] == "Secret");
    let secret = secret.expect("a Secret for the URL with a password");
    let url = k8s_openapi::ByteString(b"http://user:a$b@proxy.example".to_vec());
    assert_eq!(secret["data"], json!({ "HTTPS_PROXY": url }));
    let reference = json!({ "name": secret["metadata"]["name"], "key": "HTTPS_PROXY" });
    let variable = json!({ "name": "HTTPS_PROXY", "valueFrom": { "secretKeyRef": reference } });
    assert!(environment.contains(&variable));
    assert!(!pod.to_string().contains("user:a"));
    assert!(pod["metadata"]["annotations"]["checksum/proxy"].is_string());
}

#[test]
fn rejects_unknown_or_mistyped_values() {
    let binary = helm_binary();
    for setting in [
        "replica=3",
        "image.tags=x",
        "admission.enable=false",
        "replicas=many",
        "crds.install=nope",
        "extraCACerts=ca.pem",
        "workloadIdentity.allowedBuckets[0].bucket=s3://without-namespace",
    ] {
        let error = render_chart(&binary, &[setting]).expect_err(setting);
        assert!(error.to_string().contains("schema"), "{setting}: {error}");
    }
}

#[test]
fn rendered_output_has_no_template_syntax_and_sets_namespaces() {
    let binary = helm_binary();
    let chart = repo_path("charts/domicile").display().to_string();
    let text =
        run_helm(&binary, &["template", "x", &chart, "--namespace", "y"]).expect("another name");
    // Skip the CRDs, which are not templates and whose descriptions explain how to escape braces.
    let rendered = text.split("\n---\n");
    let mut rendered = rendered.filter(|part| !part.contains("kind: CustomResourceDefinition"));
    assert!(rendered.all(|part| !part.contains("{{") && !part.contains("<no value>")));
    // Every namespaced object must set its namespace, so that the output can be applied unchanged.
    for object in parse_documents(&text) {
        let cluster_scoped = [
            "ClusterRole",
            "ClusterRoleBinding",
            "CustomResourceDefinition",
            "FlowSchema",
            "PriorityLevelConfiguration",
        ];
        let kind = object["kind"].as_str().unwrap_or_default();
        if !cluster_scoped.contains(&kind) && !kind.starts_with("ValidatingAdmission") {
            assert_eq!(
                object["metadata"]["namespace"],
                "y",
                "{}",
                object_key(&object)
            );
        }
    }
}

/// `scripts/release-test` follows the notes in a real release.
#[test]
fn notes_name_only_files_of_release() {
    let notes = read_repo_file("charts/domicile/templates/NOTES.txt")
        .replace("{{ .Chart.AppVersion }}", "VERSION");
    let release_files = read_repo_file("docs/dev/releasing.md");
    let find_all = |pattern: &str| {
        let pattern = regex::Regex::new(pattern).unwrap();
        Vec::from_iter(pattern.find_iter(&notes).map(|found| found.as_str()))
    };
    let archives = find_all(r"\S+\.tar\.gz");
    assert_eq!(archives.len(), 2, "the manifests and the plugin");
    for archive in archives {
        let row = format!("\n| `{archive}` |");
        assert!(release_files.contains(&row), "{archive}");
    }
    let paths = find_all(r"\b(charts|config|crds|docs)/[\w./-]*");
    assert!(paths.contains(&"config/samples/10-regions.yaml"));
    for path in paths {
        let is_archived = path.starts_with("config/") || path.starts_with("crds/");
        assert!(is_archived && repo_path(path).exists(), "{path}");
    }
}
