//! Tests of the desk's lifecycle, configuration and permissions.

use super::*;

fn spec() -> Value {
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

fn with_desk(spec: &Value) -> World {
    let mut world = settled();
    for (name, keys) in [
        ("login", &["secret"][..]),
        ("privacy-tls", &["tls.crt", "tls.key"]),
    ] {
        let keys = keys.iter().map(|k| (*k).to_owned()).collect();
        world.seen.named_secrets.insert(name.into(), Some(keys));
    }
    world.workflow(|w| w.spec.desk = Some(serde_json::from_value(spec.clone()).unwrap()));
    world.settle();
    world
}

fn child(world: &World, kind: ChildKind, name: String) -> Value {
    world.seen.children[&(kind, name)].data.clone()
}

#[test]
fn the_workers_configuration_shows_whether_there_is_a_desk() {
    assert!(!config_of(&settled()).has_desk);
    assert!(config_of(&with_desk(&spec())).has_desk);
}

#[test]
fn a_desk_is_there_when_it_is_asked_for_and_gone_when_it_is_not() {
    let before = settled().digest();
    let mut world = with_desk(&spec());
    let (status, _, message) = world.condition(conditions::READY);
    assert_eq!(status, "True", "{message}");
    assert!(message.ends_with("; 2/2 desk replicas ready"), "{message}");
    let pod =
        child(&world, ChildKind::Deployment, names::desk("consumers"))["spec"]["template"]["spec"]
            .clone();
    let volumes = pod["volumes"].to_string();
    for own in [
        "consumers-rights-desk-tls",
        "consumers-rights-keys",
        "privacy-tls",
        r#""configMap":{"name":"letters","optional":true}"#,
    ] {
        assert!(volumes.contains(own), "{own} in {volumes}");
    }
    for foreign in ["sessions", "rights-gateway", "rights-worker"] {
        assert!(!volumes.contains(foreign), "{foreign} in {volumes}");
    }
    assert_eq!(
        pod["containers"][0]["command"],
        json!(["/domicile", "desk"])
    );
    let told = child(&world, ChildKind::ConfigMap, names::desk("consumers"));
    let told: Value = serde_json::from_str(told["data"]["desk.json"].as_str().unwrap()).unwrap();
    assert_eq!(told["signIn"]["clientId"], "desk");
    assert_eq!(
        told["replicas"],
        Value::Null,
        "the replica count is not part of the configuration"
    );
    let certificate = &world.seen.certificates[&names::desk_serving("consumers")];
    let known_as = |name: &str| certificate.names.iter().any(|n| n == name);
    assert!(known_as("privacy.example.com") && known_as("consumers-desk.ns.svc"));

    world.workflow(|w| w.spec.desk = None);
    world.settle();
    // The ServiceAccount and the ConfigMap remain. They hold no secret and grant no permission, and
    // the operator may not delete objects of these kinds.
    let mut after = world.digest();
    after.retain(|line| {
        !["ServiceAccount", "ConfigMap"]
            .iter()
            .any(|kind| *line == format!("({kind}, \"{}\")", names::desk("consumers")))
    });
    assert_eq!(after, before);
}

#[test]
fn pods_are_replaced_if_the_desk_is_told_something_else_and_not_for_their_number() {
    let mut world = with_desk(&spec());
    let hash = |world: &World| {
        let deployment = child(world, ChildKind::Deployment, names::desk("consumers"));
        let template = &deployment["spec"]["template"];
        template["metadata"]["annotations"]["domicile.dev/config-hash"].clone()
    };
    let before = hash(&world);
    world.workflow(|w| w.spec.desk.as_mut().unwrap().replicas = 3);
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
    assert_eq!(hash(&world), before);
    world.workflow(|w| w.spec.desk.as_mut().unwrap().sign_in = None);
    world.settle();
    assert_ne!(hash(&world), before);
}

#[test]
fn identifier_labels_reach_only_the_desk() {
    let mut world = with_desk(&spec());
    let file = |world: &World, name: String, key: &str| {
        child(world, ChildKind::ConfigMap, name)["data"][key]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let desk_file = |world: &World| file(world, names::desk("consumers"), "desk.json");
    let workflow_file = |world: &World| file(world, names::config("consumers"), "workflow.json");
    assert!(!desk_file(&world).contains("identifierLabels"));
    let targets = config_of(&world).targets;

    let labels = [("customerId".to_owned(), "Customer number".to_owned())];
    world.workflow(|w| w.spec.desk.as_mut().unwrap().identifier_labels = labels.clone().into());
    world.settle();
    assert!(desk_file(&world).contains(r#""identifierLabels":{"customerId":"Customer number"}"#));
    assert!(!workflow_file(&world).contains("Customer number"));
    assert_eq!(config_of(&world).targets, targets);
}

#[test]
fn gateways_receive_the_two_person_rule() {
    let mut spec = spec();
    spec["secondPerson"] = json!(["deletion"]);
    let config = child(
        &with_desk(&spec),
        ChildKind::ConfigMap,
        names::config("consumers"),
    );
    let config: Value =
        serde_json::from_str(config["data"]["workflow.json"].as_str().unwrap()).unwrap();
    assert_eq!(config["secondPerson"], json!(["deletion"]));
}

#[test]
fn a_secret_that_a_desk_lacks_is_said() {
    let mut world = with_desk(&spec());
    world.seen.named_secrets.insert("login".into(), None);
    let plan = world.plan();
    world.say(&plan);
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::CREDENTIALS_MISSING,
            "the desk is missing credentials: Secret login does not exist"
        )
    );
    assert_eq!(world.condition(conditions::TARGETS_READY).0, "True");
}

#[test]
fn sessions_outlive_the_day_and_no_longer() {
    let mut world = with_desk(&json!({}));
    let days = |world: &World| -> Vec<String> {
        let keys = world.seen.cookie_keys.as_ref().unwrap();
        keys.epochs.iter().map(ToString::to_string).collect()
    };
    assert_eq!(days(&world), ["2026-12-03", "2026-12-04", "2026-12-05"]);
    world.now += SignedDuration::from_hours(24);
    world.settle();
    assert_eq!(days(&world), ["2026-12-04", "2026-12-05", "2026-12-06"]);
    // Keys also rotate while the workflow is paused.
    world.workflow(|w| {
        w.annotations_mut()
            .insert(labels::PAUSE.into(), "true".into());
    });
    world.now += SignedDuration::from_hours(24);
    world.settle();
    assert_eq!(days(&world), ["2026-12-05", "2026-12-06", "2026-12-07"]);
}

#[test]
fn who_reaches_a_desk_depends_on_its_address() {
    let pages = |spec: &Value| {
        let world = with_desk(spec);
        let policy = child(&world, ChildKind::NetworkPolicy, names::desk("consumers"));
        policy["spec"]["ingress"][0].clone()
    };
    assert_eq!(
        pages(&spec())["from"],
        Value::Null,
        "an Ingress may be anywhere"
    );
    assert_eq!(pages(&json!({}))["from"], json!([{ "podSelector": {} }]));
}

#[test]
fn a_desk_stays_where_gateways_may_be_and_loses_its_right_with_the_workflow() {
    let mut world = with_desk(&spec());
    world.seen.policy = Some(policy(&["us-west"], &["us-west", "us-east"]));
    world.settle();
    world.now += Forbearance::default().grace;
    world.settle();
    let desks = world
        .pods()
        .into_iter()
        .filter(|(name, _)| name.contains("rights-desk"));
    let nodes: Vec<Option<String>> = desks.map(|(_, node)| node).collect();
    assert_eq!(nodes, [Some("w1".to_owned()), Some("w1".to_owned())]);

    world.deleted();
    world.settle();
    world.settle();
    assert!(world.seen.binding.is_none() && world.seen.desk_binding.is_none());
}

#[test]
fn while_the_workflow_is_being_deleted_a_desk_ends_requests_and_files_none() {
    let mut world = with_desk(&spec());
    world.ledger.open = 2;
    world.run();
    world.deleted();
    world.settle();
    let deployment = |world: &World| {
        let name = names::desk("consumers");
        child(world, ChildKind::Deployment, name)["spec"].clone()
    };
    let now = deployment(&world);
    let command = now["template"]["spec"]["containers"][0]["command"].to_string();
    assert!(command.contains("--no-new-requests"), "{command}");
    assert_eq!(now["replicas"], 2);
    world.ledger.open = 0;
    world.run();
    world.settle();
    assert_eq!(
        deployment(&world)["replicas"],
        0,
        "the desk stops before the finalizer is removed"
    );
}
