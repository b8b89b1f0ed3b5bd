//! Tests the portal's lifecycle, isolation and validation.

use super::operations::add_operations;
use super::*;
use crate::drills::shadow_workflow::build_shadow_workflow;

fn cluster_with_portal(change: impl Fn(&mut Value)) -> FakeCluster {
    let mut cluster = sample_cluster();
    cluster.update_workflow(|workflow| {
        add_operations(&mut workflow.spec);
        let mut spec = json!(workflow.spec);
        spec["mail"]["emailIdentifier"] = json!("login");
        spec["portal"] = json!({ "url": "https://rights.example.com", "otherMethods": "Call us." });
        change(&mut spec);
        workflow.spec = serde_json::from_value(spec).unwrap();
    });
    cluster.settle();
    cluster
}

fn pod(cluster: &FakeCluster, name: String) -> Option<&Value> {
    let deployment = cluster
        .observed
        .children
        .get(&(ChildKind::Deployment, name))?;
    Some(&deployment.data["spec"]["template"]["spec"])
}

#[test]
fn portal_runs_where_gateways_may_and_mounts_no_credential_of_theirs() {
    let cluster = cluster_with_portal(|_| ());
    let (status, _, message) = cluster.condition(conditions::READY);
    assert_eq!(status, "True", "{message}");
    let portal = pod(&cluster, names::portal("consumers")).unwrap();
    let gateway = pod(&cluster, names::gateway("consumers")).unwrap();
    assert!(gateway["affinity"]["nodeAffinity"].is_object());
    assert_eq!(
        portal["affinity"]["nodeAffinity"],
        gateway["affinity"]["nodeAffinity"]
    );
    assert_eq!(portal["automountServiceAccountToken"], false);
    let volumes = portal["volumes"].to_string();
    assert_eq!(volumes.matches(r#""secret":"#).count(), 1, "{volumes}");
    assert!(
        volumes.contains(&names::portal_serving("consumers")),
        "{volumes}"
    );
    let shadow = build_shadow_workflow(&cluster.observed.workflow, &json!({})).unwrap();
    assert!(shadow["spec"]["portal"].is_null());
}

#[test]
fn without_replicas_only_the_gateway_routes_remain() {
    let mut cluster = cluster_with_portal(|_| ());
    cluster.update_workflow(|w| w.spec.portal.as_mut().unwrap().replicas = 0);
    cluster.settle();
    let children = cluster.observed.children.keys();
    let mut kinds = children
        .filter(|(_, name)| name.contains("portal"))
        .map(|(kind, _)| kind);
    assert!(kinds.all(|kind| matches!(kind, ChildKind::ServiceAccount | ChildKind::ConfigMap)));
    assert!(workflow_config(&cluster).portal.is_some());
    assert_eq!(cluster.condition(conditions::READY).0, "True");

    cluster.update_workflow(|w| w.spec.portal = None);
    cluster.settle();
    assert!(workflow_config(&cluster).portal.is_none());
}

#[test]
fn portal_that_cannot_work_is_refused() {
    let desk =
        json!({ "url": "https://rights.example.com", "signIn": desk::desk_spec()["signIn"] });
    for (parent, field, value, expected) in [
        ("", "mail", Value::Null, "add spec.mail"),
        ("", "resolve", Value::Null, "add spec.resolve"),
        ("", "desk", desk, "the desk's host name"),
        (
            "",
            "regimes",
            json!(["us-ca-delete-act"]),
            "only to the state's registry",
        ),
        (
            "/portal",
            "trustedProxies",
            json!(["10.0.0.0/80"]),
            "not a CIDR range",
        ),
    ] {
        let cluster =
            cluster_with_portal(|spec| spec.pointer_mut(parent).unwrap()[field] = value.clone());
        let (_, _, message) = cluster.condition(conditions::STALLED);
        assert!(message.contains(expected), "{field}: {message}");
        assert!(
            pod(&cluster, names::portal("consumers")).is_none(),
            "{field}"
        );
    }
}
