//! Checks that the operator has exactly the RBAC permissions that its code uses.

use std::collections::{BTreeMap, BTreeSet};

use domicile::api::PrivacyDataStore;
use domicile::operator::common::settings::Settings;
use domicile::operator::store::build;
use domicile::operator::store::child_kinds::ChildKind;
use domicile::operator::workflow::child_kinds::ChildKind as WorkflowChildKind;
use serde_json::{Value, json};

use super::{find_object, kustomize, read_repo_file, samples};

/// The API calls of the operator: group, resource, verbs and calling modules. Update this list when
/// a call is added or removed.
const USED_PERMISSIONS: [(&str, &str, &str, &str); 41] = [
    (
        "domicile.dev",
        "privacydatastores",
        "get list watch patch",
        "store/observe, store, store/apply (finalizer, annotations)",
    ),
    (
        "domicile.dev",
        "privacydatastores/status",
        "patch",
        "store/report, store/apply, workflow/apply",
    ),
    (
        "domicile.dev",
        "rightsworkflows/status",
        "patch",
        "workflow/report",
    ),
    (
        "domicile.dev",
        "rightsworkflows/finalizers",
        "update",
        "workflow/build: blockOwnerDeletion",
    ),
    (
        "domicile.dev",
        "privacydatastores/finalizers",
        "update",
        "store/build: blockOwnerDeletion",
    ),
    (
        "domicile.dev",
        "backuplocations",
        "get list watch",
        "backup/location; get: common/unparsable",
    ),
    (
        "domicile.dev",
        "backuplocations/status",
        "patch",
        "backup/location",
    ),
    (
        "domicile.dev",
        "regions",
        "list watch",
        "topology::start_watches",
    ),
    (
        "domicile.dev",
        "regions/status",
        "patch",
        "topology::execute_write",
    ),
    (
        "domicile.dev",
        "residencypolicies",
        "get list watch",
        "topology::start_watches; get: topology::execute_write (Bind), required by the API server",
    ),
    (
        "domicile.dev",
        "residencypolicies/status",
        "patch",
        "topology::execute_write",
    ),
    (
        "domicile.dev",
        "rightsworkflows",
        "get list watch create patch delete",
        "topology::start_watches, workflow/observe, workflow/apply (finalizer), store/observe (workflows with a ledger in the store); create, delete (shadow workflows): domicile-operator-drills",
    ),
    (
        "domicile.dev",
        "failoverdrills",
        "get list watch patch",
        "drills; patch (the finalizer): domicile-operator-drills",
    ),
    ("domicile.dev", "failoverdrills/status", "patch", "drills"),
    (
        "domicile.dev",
        "failoverdrills/finalizers",
        "update",
        "drills: blockOwnerDeletion",
    ),
    (
        "",
        "nodes",
        "list watch patch",
        "topology::start_watches, topology::execute_write (verified region label)",
    ),
    (
        "karpenter.sh",
        "nodeclaims",
        "get list watch",
        "store/node_drains",
    ),
    (
        "",
        "namespaces",
        "get list watch",
        "store/observe, topology::start_watches",
    ),
    (
        "storage.k8s.io",
        "storageclasses",
        "get list watch",
        "store/observe",
    ),
    (
        "admissionregistration.k8s.io",
        "validatingadmissionpolicies",
        "list watch",
        "topology::start_watches",
    ),
    (
        "admissionregistration.k8s.io",
        "validatingadmissionpolicybindings",
        "list watch create patch delete",
        "topology::start_watches, topology::execute_write (Bind, Unbind)",
    ),
    (
        "",
        "pods",
        "get list watch create patch delete",
        "store, store/observe, store/apply, workflow, workflow/apply (residency violations); patch: workflow/scaling (busy workers)",
    ),
    (
        "",
        "persistentvolumeclaims",
        "get list watch create patch delete",
        "store, store/observe, store/apply",
    ),
    (
        "",
        "persistentvolumes",
        "get list watch patch",
        "store/observe, store/attest; patch: backup/store/restore_test_volume",
    ),
    (
        "",
        "secrets",
        "get list watch create update delete",
        "store, store/observe, store/apply, store/attest (its key)",
    ),
    (
        "",
        "services",
        "get list watch create patch delete",
        "store, store/observe, store/apply, store/plan",
    ),
    (
        "",
        "serviceaccounts",
        "get list watch create patch delete",
        "store/observe, store/apply, workflow/watches; delete: common/ownership",
    ),
    (
        "",
        "configmaps",
        "get list watch create patch update delete",
        "store/observe, store/apply, store/attest, workflow/watches; update: granted to instances; delete: common/ownership",
    ),
    (
        "discovery.k8s.io",
        "endpointslices/restricted",
        "create",
        "granted to instances on OpenShift",
    ),
    (
        "discovery.k8s.io",
        "endpointslices",
        "get list watch create patch update delete",
        "store, store/apply; update: granted to instances; delete: common/ownership",
    ),
    (
        "rbac.authorization.k8s.io",
        "roles",
        "get list watch create patch delete",
        "store/observe, store/apply; delete: common/ownership",
    ),
    (
        "rbac.authorization.k8s.io",
        "rolebindings",
        "get list watch create patch delete",
        "store/observe, store/apply; delete: common/ownership",
    ),
    (
        "policy",
        "poddisruptionbudgets",
        "get list watch create patch delete",
        "store/observe, store/apply, workflow/watches; delete: workflow/plan (a pool's)",
    ),
    (
        "apps",
        "deployments",
        "get list watch create patch delete",
        "workflow, workflow/observe, workflow/apply, workflow/watches, workflow/scaling",
    ),
    ("apps", "deployments/scale", "patch", "workflow/scaling"),
    (
        "autoscaling",
        "horizontalpodautoscalers",
        "get list watch create patch delete",
        "workflow/observe, workflow/apply, workflow/watches",
    ),
    (
        "networking.k8s.io",
        "networkpolicies",
        "get list watch create patch delete",
        "workflow/observe, workflow/apply, workflow/watches, store/observe, store/apply; delete: store/plan",
    ),
    (
        "rbac.authorization.k8s.io",
        "clusterrolebindings",
        "get list watch create delete",
        "workflow/observe, workflow/apply, workflow/watches (the gateway's and the desk's)",
    ),
    (
        "rbac.authorization.k8s.io",
        "clusterroles",
        "bind",
        "workflow/apply (domicile-rights-gateway alone), required by the API server",
    ),
    (
        "events.k8s.io",
        "events",
        "create patch",
        "store/report, store/apply, store/attest",
    ),
    (
        "coordination.k8s.io",
        "leases",
        "get create update",
        "lib: leader election",
    ),
];

/// Verbs by API group and resource.
type Permissions = BTreeMap<(String, String), BTreeSet<String>>;

fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

fn permissions_of<'a>(rules: impl IntoIterator<Item = &'a Value>) -> Permissions {
    let mut permissions = Permissions::new();
    for rule in rules {
        for group in strings(&rule["apiGroups"]) {
            for resource in strings(&rule["resources"]) {
                let verbs = permissions
                    .entry((group.to_owned(), resource.to_owned()))
                    .or_default();
                verbs.extend(strings(&rule["verbs"]).map(str::to_owned));
            }
        }
    }
    permissions
}

fn role_rules(object: &Value) -> &Vec<Value> {
    object["rules"].as_array().expect("a role has rules")
}

fn operator_permissions() -> Permissions {
    let objects = kustomize("config/rbac");
    let cluster_role = find_object(&objects, "ClusterRole", "domicile-operator");
    let drills_role = find_object(&objects, "ClusterRole", "domicile-operator-drills");
    let namespace_role = find_object(&objects, "Role", "domicile-operator");
    permissions_of(
        [cluster_role, drills_role, namespace_role]
            .into_iter()
            .flat_map(role_rules),
    )
}

#[test]
fn operator_has_exactly_the_permissions_it_uses() {
    let used: Permissions = USED_PERMISSIONS
        .iter()
        .map(|(group, resource, verbs, _)| {
            let verbs = verbs.split(' ').map(str::to_owned).collect();
            (((*group).to_owned(), (*resource).to_owned()), verbs)
        })
        .collect();
    assert_eq!(used.len(), USED_PERMISSIONS.len(), "one line per resource");
    assert_eq!(operator_permissions(), used);
}

/// RBAC prevents privilege escalation, so the operator must hold every permission that it puts into
/// an instance's Role.
#[test]
fn operator_holds_every_permission_it_grants() {
    let store: PrivacyDataStore = samples::load_store("config/samples/30-privacy-data-store.yaml");
    let settings = Settings {
        image: "domicile:0.1.0".into(),
        restricted_endpoints: true,
        ..Settings::default()
    };
    let granted = operator_permissions();
    let mut role_count = 0;
    for (kind, object) in build::children(&store, &[], &settings, true) {
        if kind == ChildKind::Role {
            role_count += 1;
            assert!(
                object
                    .data
                    .to_string()
                    .contains("endpointslices/restricted")
            );
            for (resource, verbs) in permissions_of(role_rules(&object.data)) {
                let held = granted
                    .get(&resource)
                    .unwrap_or_else(|| panic!("{resource:?}"));
                assert!(verbs.is_subset(held), "{resource:?}: {verbs:?} of {held:?}");
            }
        }
    }
    assert_eq!(role_count, 1);
}

#[test]
fn operator_can_create_and_reconcile_every_child_kind() {
    let granted = operator_permissions();
    let workflow_children = WorkflowChildKind::ALL.map(WorkflowChildKind::resource);
    for resource in &workflow_children {
        let verbs = &granted[&(resource.group.clone(), resource.plural.clone())];
        // The watch lets the operator recreate a deleted child immediately.
        assert!(verbs.contains("watch"), "watch {}", resource.plural);
    }
    for resource in ChildKind::ALL
        .map(ChildKind::resource)
        .into_iter()
        .chain(workflow_children)
    {
        let verbs = granted.get(&(resource.group.clone(), resource.plural.clone()));
        let verbs = verbs.unwrap_or_else(|| panic!("no permission for {}", resource.plural));
        for verb in ["get", "list", "create", "patch"] {
            assert!(verbs.contains(verb), "{verb} {}", resource.plural);
        }
    }
}

#[test]
fn no_role_has_wildcards_or_allows_escalation() {
    let (mut rule_count, mut bind_rule_count) = (0, 0);
    for object in kustomize("config/rbac") {
        let kind = object["kind"].as_str().unwrap_or_default();
        if !kind.ends_with("Role") {
            continue;
        }
        for rule in role_rules(&object) {
            rule_count += 1;
            for key in ["apiGroups", "resources", "verbs"] {
                assert!(strings(&rule[key]).count() > 0, "{rule}");
                assert!(
                    strings(&rule[key]).all(|text| !text.contains('*')),
                    "{rule}"
                );
            }
            for verb in ["escalate", "impersonate"] {
                assert!(strings(&rule["verbs"]).all(|v| v != verb), "{rule}");
            }
            // The only role that the operator may bind without holding it is the gateway's, which
            // permits only token and access reviews.
            if strings(&rule["verbs"]).any(|v| v == "bind") {
                assert_eq!(rule["resourceNames"], json!(["domicile-rights-gateway"]));
                assert_eq!(rule["resources"], json!(["clusterroles"]));
                bind_rule_count += 1;
            }
            for resource in [
                "pods/exec",
                "pods/attach",
                "nodes/proxy",
                "serviceaccounts/token",
            ] {
                assert!(strings(&rule["resources"]).all(|r| r != resource), "{rule}");
            }
        }
    }
    assert!(rule_count > 20);
    assert_eq!(bind_rule_count, 1);
}

#[test]
fn gateway_role_permits_only_token_and_access_reviews() {
    let objects = kustomize("config/rbac");
    let name = domicile::api::names::rights::GATEWAY_CLUSTER_ROLE;
    let permissions = permissions_of(role_rules(find_object(&objects, "ClusterRole", name)));
    let review_resources = ["tokenreviews", "subjectaccessreviews"];
    assert_eq!(permissions.len(), review_resources.len());
    for ((_, resource), verbs) in permissions {
        assert!(review_resources.contains(&resource.as_str()), "{resource}");
        assert_eq!(verbs, BTreeSet::from(["create".to_owned()]));
    }
}

#[test]
fn only_the_portal_role_grants_the_portal_verb() {
    let objects = kustomize("config/rbac");
    let role = find_object(&objects, "ClusterRole", "domicile-portal");
    let rule = json!({ "apiGroups": ["domicile.dev"], "resources": ["rightsworkflows/requests"], "verbs": ["portal"] });
    assert_eq!(role["rules"], json!([rule]));
    assert!(!role["metadata"].to_string().contains("aggregate-to"));
    for other in objects.iter().filter(|object| *object != role) {
        let rules = other["rules"].to_string();
        assert!(!rules.contains("portal"), "{other}");
    }
}

/// The chart and `config/` must have the same text, with a comment above each rule that gives its
/// reason.
#[test]
fn chart_and_config_have_same_commented_rbac_rules() {
    for (file, config, kind) in [
        ("clusterrole", "operator", "\nkind: ClusterRole\n"),
        ("role", "operator", "\nkind: Role\n"),
        ("drills", "drills", "\nkind: ClusterRole\n"),
    ] {
        let config = read_repo_file(&format!("config/rbac/{config}.yaml"));
        let extract_rules = |text: &str| {
            let start = text.find(kind).expect("the role");
            let text = &text[start..];
            let rules = &text[text.find("\nrules:\n").expect("rules")..];
            let end = rules.find("\n---").or_else(|| rules.find("\n{{- end }}"));
            rules[..end.expect("the end of the role")].to_owned()
        };
        let chart = extract_rules(&read_repo_file(&format!(
            "charts/domicile/templates/{file}.yaml"
        )));
        assert_eq!(chart, extract_rules(&config), "{file}");
        let lines: Vec<&str> = chart.lines().collect();
        for pair in lines
            .windows(2)
            .filter(|pair| pair[1].starts_with("- apiGroups"))
        {
            let continued = pair[0].starts_with("  verbs") && file == "role";
            assert!(
                pair[0].starts_with("# ") || continued,
                "no reason for {}",
                pair[1]
            );
        }
    }
}

/// The user roles aggregate into the built-in `view`, `edit` and `admin` roles. They cover the
/// namespaced kinds, but not their status subresources.
#[test]
fn user_roles_grant_what_their_names_imply() {
    let objects = kustomize("config/rbac");
    let role = |name: &str| find_object(&objects, "ClusterRole", name);
    let aggregated = |name: &str| -> Vec<&str> {
        let labels = role(name)["metadata"]["labels"]
            .as_object()
            .expect("labels");
        labels
            .keys()
            .filter_map(|key| key.strip_prefix("rbac.authorization.k8s.io/aggregate-to-"))
            .collect()
    };
    assert_eq!(aggregated("domicile-view"), ["admin", "edit", "view"]);
    assert_eq!(aggregated("domicile-edit"), ["admin", "edit"]);
    assert_eq!(aggregated("domicile-drills"), ["admin"]);
    assert!(
        aggregated("domicile-status").is_empty(),
        "domicile-status reaches every port of every pod, so it must not be aggregated"
    );
    for (resource, verbs) in permissions_of(role_rules(role("domicile-view"))) {
        assert!(
            verbs
                .iter()
                .all(|v| ["get", "list", "watch"].contains(&v.as_str())),
            "{resource:?}"
        );
    }
    let namespaced: BTreeSet<String> = domicile::api::crds::all()
        .expect("the CRDs are generated")
        .into_iter()
        .filter(|crd| crd.spec.scope == "Namespaced")
        .map(|crd| crd.spec.names.plural)
        .collect();
    let resources_of = |name: &str| -> BTreeSet<String> {
        let permissions = permissions_of(role_rules(role(name))).into_keys();
        permissions.map(|(_, resource)| resource).collect()
    };
    assert_eq!(resources_of("domicile-view"), namespaced);
    // A user who can only edit a namespace must not be able to disrupt its stores with a drill.
    let mut editable = namespaced;
    assert!(editable.remove("failoverdrills"));
    assert_eq!(resources_of("domicile-edit"), editable);
    let drills = permissions_of(role_rules(role("domicile-drills")));
    for ((_, resource), verbs) in &drills {
        let can_write = verbs.contains("create") || verbs.contains("patch");
        assert_eq!(can_write, resource == "failoverdrills", "{resource}");
    }
}
