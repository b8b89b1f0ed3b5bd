//! Tests of the desk's lifecycle, configuration and permissions.

use super::*;
use crate::common::network_env::NetworkEnv;

pub(super) fn desk_spec() -> Value {
    json!({
        "url": "https://privacy.example.com",
        "certificateFrom": { "secretRef": { "name": "privacy-tls" } },
        "lettersFrom": { "configMapRef": { "name": "letters" } },
        "signIn": {
            "issuer": "https://login.example.com", "clientId": "desk", "groups": ["team"],
            "clientSecretFrom": { "secretKeyRef": { "name": "login", "key": "secret" } },
        },
    })
}

pub(super) fn cluster_with_desk(spec: &Value) -> FakeCluster {
    let mut cluster = settled_cluster();
    for (name, keys) in [
        ("login", &["secret"][..]),
        ("privacy-tls", &["tls.crt", "tls.key"]),
    ] {
        let keys = keys.iter().map(|k| (*k).to_owned()).collect();
        cluster
            .observed
            .referenced_secrets
            .insert(name.into(), Some(keys));
    }
    cluster.update_workflow(|w| w.spec.desk = Some(serde_json::from_value(spec.clone()).unwrap()));
    cluster.settle();
    cluster
}

fn child(cluster: &FakeCluster, kind: ChildKind, name: String) -> Value {
    cluster.observed.children[&(kind, name)].data.clone()
}

#[test]
fn worker_config_shows_whether_desk_is_enabled() {
    assert!(!workflow_config(&settled_cluster()).has_desk);
    assert!(workflow_config(&cluster_with_desk(&desk_spec())).has_desk);
}

#[test]
fn without_node_labels_no_deployment_names_the_verified_region_label() {
    let mut cluster = cluster_with_desk(&desk_spec());
    let count_naming_label = |cluster: &FakeCluster| {
        let objects = cluster.observed.children.values();
        let texts = objects.map(|object| object.data.to_string());
        texts
            .filter(|text| text.contains(labels::NODE_REGION))
            .count()
    };
    // The gateway, the desk and at least one worker pool.
    assert!(count_naming_label(&cluster) >= 3);
    cluster.settings.without_node_labels = true;
    cluster.settle();
    assert_eq!(count_naming_label(&cluster), 0);
    assert_eq!(cluster.condition(conditions::READY).0, "True");
}

#[test]
fn creates_and_removes_desk_with_spec() {
    let before = settled_cluster().snapshot();
    let mut cluster = cluster_with_desk(&desk_spec());
    let (status, _, message) = cluster.condition(conditions::READY);
    assert_eq!(status, "True", "{message}");
    assert!(message.ends_with("; 2/2 desk replicas ready"), "{message}");
    let pod = child(&cluster, ChildKind::Deployment, names::desk("consumers"))["spec"]["template"]
        ["spec"]
        .clone();
    let volumes = pod["volumes"].to_string();
    for expected in [
        "consumers-rights-desk-tls",
        "consumers-rights-keys",
        "privacy-tls",
        r#""configMap":{"name":"letters","optional":true}"#,
    ] {
        assert!(volumes.contains(expected), "{expected} in {volumes}");
    }
    for foreign in ["sessions", "rights-gateway", "rights-worker"] {
        assert!(!volumes.contains(foreign), "{foreign} in {volumes}");
    }
    assert_eq!(
        pod["containers"][0]["command"],
        json!(["/domicile", "desk", "--audience=domicile.dev/ns/consumers"])
    );
    let desk_config = child(&cluster, ChildKind::ConfigMap, names::desk("consumers"));
    let desk_config: Value =
        serde_json::from_str(desk_config["data"]["desk.json"].as_str().unwrap()).unwrap();
    assert_eq!(desk_config["signIn"]["clientId"], "desk");
    assert_eq!(
        desk_config["replicas"],
        Value::Null,
        "the replica count is not part of the configuration"
    );
    let certificate = &cluster.observed.certificates[&names::desk_serving("consumers")];
    let has_dns_name = |name: &str| certificate.dns_names.iter().any(|n| n == name);
    assert!(has_dns_name("privacy.example.com") && has_dns_name("consumers-desk.ns.svc"));

    cluster.update_workflow(|w| w.spec.desk = None);
    cluster.settle();
    // The ServiceAccount and the ConfigMap remain. They hold no secret and grant no permission, and
    // the operator may not delete objects of these kinds.
    let mut after = cluster.snapshot();
    after.retain(|line| {
        !["ServiceAccount", "ConfigMap"]
            .iter()
            .any(|kind| *line == format!("({kind}, \"{}\")", names::desk("consumers")))
    });
    assert_eq!(after, before);
}

#[test]
fn rolls_desk_pods_on_config_change_but_not_on_scaling() {
    let mut cluster = cluster_with_desk(&desk_spec());
    let hash = |cluster: &FakeCluster| {
        let deployment = child(cluster, ChildKind::Deployment, names::desk("consumers"));
        let template = &deployment["spec"]["template"];
        template["metadata"]["annotations"]["domicile.dev/config-hash"].clone()
    };
    let before = hash(&cluster);
    cluster.update_workflow(|w| w.spec.desk.as_mut().unwrap().replicas = 3);
    cluster.settle();
    assert_eq!(cluster.condition(conditions::READY).0, "True");
    assert_eq!(hash(&cluster), before);
    cluster.update_workflow(|w| w.spec.desk.as_mut().unwrap().sign_in = None);
    cluster.settle();
    assert_ne!(hash(&cluster), before);
}

#[test]
fn identifier_labels_reach_only_the_desk() {
    let mut cluster = cluster_with_desk(&desk_spec());
    let file = |cluster: &FakeCluster, name: String, key: &str| {
        child(cluster, ChildKind::ConfigMap, name)["data"][key]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let desk_file = |cluster: &FakeCluster| file(cluster, names::desk("consumers"), "desk.json");
    let workflow_file =
        |cluster: &FakeCluster| file(cluster, names::config("consumers"), "workflow.json");
    assert!(!desk_file(&cluster).contains("identifierLabels"));
    let targets = workflow_config(&cluster).targets;

    let labels = [("customerId".to_owned(), "Customer number".to_owned())];
    cluster.update_workflow(|w| {
        w.spec.desk.as_mut().unwrap().identifier_labels = labels.clone().into();
    });
    cluster.settle();
    assert!(desk_file(&cluster).contains(r#""identifierLabels":{"customerId":"Customer number"}"#));
    assert!(!workflow_file(&cluster).contains("Customer number"));
    assert_eq!(workflow_config(&cluster).targets, targets);
}

#[test]
fn gateways_receive_the_two_person_rule() {
    let mut spec = desk_spec();
    spec["secondPerson"] = json!(["deletion"]);
    let config = child(
        &cluster_with_desk(&spec),
        ChildKind::ConfigMap,
        names::config("consumers"),
    );
    let config: Value =
        serde_json::from_str(config["data"]["workflow.json"].as_str().unwrap()).unwrap();
    assert_eq!(config["secondPerson"], json!(["deletion"]));
}

#[test]
fn reports_missing_desk_secret() {
    let mut cluster = cluster_with_desk(&desk_spec());
    cluster
        .observed
        .referenced_secrets
        .insert("login".into(), None);
    let plan = cluster.plan();
    cluster.write_status(&plan);
    let (status, reason, message) = cluster.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::CREDENTIALS_MISSING,
            "the desk is missing credentials: Secret login does not exist"
        )
    );
    assert_eq!(cluster.condition(conditions::TARGETS_READY).0, "True");
}

#[test]
fn keeps_cookie_keys_for_one_extra_day() {
    let mut cluster = cluster_with_desk(&json!({}));
    let days = |cluster: &FakeCluster| -> Vec<String> {
        let keys = cluster.observed.cookie_keys.as_ref().unwrap();
        keys.epochs.iter().map(ToString::to_string).collect()
    };
    assert_eq!(days(&cluster), ["2026-12-03", "2026-12-04", "2026-12-05"]);
    cluster.now += SignedDuration::from_hours(24);
    cluster.settle();
    assert_eq!(days(&cluster), ["2026-12-04", "2026-12-05", "2026-12-06"]);
    // Keys also rotate while the workflow is paused.
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::PAUSE_RECONCILIATION.into(), "true".into());
    });
    cluster.now += SignedDuration::from_hours(24);
    cluster.settle();
    assert_eq!(days(&cluster), ["2026-12-05", "2026-12-06", "2026-12-07"]);
}

#[test]
fn desk_ingress_rule_depends_on_external_url() {
    let https_rule = |spec: &Value| {
        let cluster = cluster_with_desk(spec);
        let policy = child(&cluster, ChildKind::NetworkPolicy, names::desk("consumers"));
        policy["spec"]["ingress"][0].clone()
    };
    assert_eq!(
        https_rule(&desk_spec())["from"],
        Value::Null,
        "an Ingress may be anywhere"
    );
    assert_eq!(
        https_rule(&json!({}))["from"],
        json!([{ "podSelector": {} }])
    );
}

#[test]
fn desk_runs_in_gateway_regions_and_loses_binding_on_deletion() {
    let mut cluster = cluster_with_desk(&desk_spec());
    cluster.observed.policy = Some(policy(&["us-west"], &["us-west", "us-east"]));
    cluster.settle();
    cluster.now += EnforcementLimits::default().grace;
    cluster.settle();
    let desks = cluster
        .pod_placements()
        .into_iter()
        .filter(|(name, _)| name.contains("rights-desk"));
    let nodes: Vec<Option<String>> = desks.map(|(_, node)| node).collect();
    assert_eq!(nodes, [Some("w1".to_owned()), Some("w1".to_owned())]);

    cluster.delete_workflow();
    cluster.settle();
    cluster.settle();
    assert!(cluster.observed.gateway_binding.is_none() && cluster.observed.desk_binding.is_none());
}

#[test]
fn desk_rejects_new_requests_while_draining() {
    let mut cluster = cluster_with_desk(&desk_spec());
    cluster.drain_requests();
    cluster.ledger.open = 2;
    cluster.tick();
    cluster.delete_workflow();
    cluster.settle();
    let deployment = |cluster: &FakeCluster| {
        let name = names::desk("consumers");
        child(cluster, ChildKind::Deployment, name)["spec"].clone()
    };
    let current = deployment(&cluster);
    let command = current["template"]["spec"]["containers"][0]["command"].to_string();
    assert!(command.contains("--no-new-requests"), "{command}");
    assert_eq!(current["replicas"], 2);
    cluster.ledger.open = 0;
    cluster.tick();
    cluster.settle();
    assert_eq!(
        deployment(&cluster)["replicas"],
        0,
        "the desk stops before the finalizer is removed"
    );
}

#[test]
fn service_settings_reach_services_without_changing_pods() {
    let mut cluster = cluster_with_desk(&desk_spec());
    let deployments = |cluster: &FakeCluster| {
        [names::desk("consumers"), names::gateway("consumers")]
            .map(|name| child(cluster, ChildKind::Deployment, name))
    };
    let before = deployments(&cluster);
    let settings = |owner: &str| {
        let settings =
            json!({ "annotations": { "example.com/of": owner }, "appProtocol": "HTTPS" });
        Some(serde_json::from_value(settings).unwrap())
    };
    cluster.update_workflow(|w| {
        w.spec.desk.as_mut().unwrap().service = settings("desk");
        w.spec.gateway.service = settings("gateway");
    });
    cluster.settle();
    for owner in ["desk", "gateway"] {
        let key = (ChildKind::Service, format!("consumers-{owner}"));
        let service = &cluster.observed.children[&key];
        assert_eq!(service.annotations()["example.com/of"], owner);
        // The examples in `config/ingress` refer to this port by name.
        let port = json!({ "name": "https", "port": 8443, "targetPort": "https", "protocol": "TCP", "appProtocol": "HTTPS" });
        assert_eq!(service.data["spec"]["ports"], json!([port]));
    }
    assert_eq!(deployments(&cluster), before);
}

#[test]
fn desk_and_workers_get_the_proxy_but_gateways_do_not() {
    let mut cluster = cluster_with_desk(&desk_spec());
    let read = |name: &str| (name == "HTTPS_PROXY").then(|| "u:hunter2@proxy.example".to_owned());
    cluster.settings.network_env = NetworkEnv::parse(read).unwrap();
    cluster.settle();
    assert!(cluster.observed.proxy_secret.is_some());
    let has_proxy = |name| {
        let deployment = child(&cluster, ChildKind::Deployment, name).to_string();
        assert!(!deployment.contains("hunter2"));
        deployment.contains("consumers-rights-proxy")
    };
    assert!(has_proxy(names::desk("consumers")));
    assert!(has_proxy(names::worker("consumers", "us-east")));
    assert!(!has_proxy(names::gateway("consumers")));
}
