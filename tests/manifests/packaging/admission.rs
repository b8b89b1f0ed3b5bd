//! Checks that the admission policies reject the same objects as the operator, with the same
//! messages.
//!
//! The CEL expressions are evaluated in process. Whether the API server accepts them, and their
//! cost, is left to the end-to-end tests.

use std::collections::BTreeMap;

use domicile::api::residency_policy::{Basis, Data, Permit, ResidencyPolicyStatus};
use domicile::api::{PrivacyDataStore, Region, ResidencyPolicy};
use domicile::rules::residency::binding;
use domicile::rules::residency::{NodeFacts, ResidencyPermissions};
use kube_cel::KubeCelExt as _;
use kube_cel::cel::{Context, ExecutionError, Program, Value as Cel};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::sync::LazyLock;

use super::{file_names, find_object, parse_documents, read_repo_file, samples};

/// A `ValidatingAdmissionPolicy` with its expressions compiled.
pub(super) struct AdmissionPolicy {
    match_conditions: Vec<Program>,
    variables: Vec<(String, Program)>,
    validations: Vec<(Program, Program)>,
}

static PLACEMENT_POLICY: LazyLock<AdmissionPolicy> =
    LazyLock::new(|| AdmissionPolicy::load("placement.yaml", "domicile-placement"));
static BINDING_POLICY: LazyLock<AdmissionPolicy> =
    LazyLock::new(|| AdmissionPolicy::load("binding.yaml", "domicile-binding"));

static WORKERS_POLICY: LazyLock<AdmissionPolicy> =
    LazyLock::new(|| AdmissionPolicy::load("workers.yaml", "domicile-workers"));

impl AdmissionPolicy {
    pub(super) fn load(file: &str, name: &str) -> Self {
        let objects = parse_documents(&read_repo_file(&format!("config/admission/{file}")));
        let spec = &find_object(&objects, "ValidatingAdmissionPolicy", name)["spec"];
        let list = |key: &str| spec[key].as_array().expect("a list").clone();
        let compile = |value: &Value, key: &str| {
            let text = value[key].as_str().expect("an expression");
            Program::compile(text).unwrap_or_else(|error| panic!("{error}: {text}"))
        };
        Self {
            match_conditions: list("matchConditions")
                .iter()
                .map(|c| compile(c, "expression"))
                .collect(),
            variables: list("variables")
                .iter()
                .map(|v| {
                    (
                        v["name"].as_str().expect("a name").to_owned(),
                        compile(v, "expression"),
                    )
                })
                .collect(),
            validations: list("validations")
                .iter()
                .map(|v| (compile(v, "expression"), compile(v, "messageExpression")))
                .collect(),
        }
    }

    /// Evaluates the policy with the given CEL variables. Returns the message of the first failed
    /// validation, or `None` if the request is admitted.
    pub(super) fn evaluate(&self, inputs: &[(&'static str, &Value)]) -> Option<String> {
        let mut context = Context::default().with_all();
        // The API server's CEL has `dyn`. Without type checking, it is the identity function.
        context.add_function("dyn", |value: Cel| Ok::<Cel, ExecutionError>(value));
        for (name, value) in inputs {
            context
                .add_variable(*name, *value)
                .expect("JSON is a value");
        }
        if self
            .match_conditions
            .iter()
            .any(|c| execute(c, &context) != Cel::Bool(true))
        {
            return None;
        }
        let mut variables: std::collections::HashMap<String, Cel> =
            std::collections::HashMap::new();
        for (name, program) in &self.variables {
            context.add_variable_from_value("variables", variables.clone());
            variables.insert(name.clone(), execute(program, &context));
        }
        context.add_variable_from_value("variables", variables);
        let failed = self
            .validations
            .iter()
            .find(|(rule, _)| execute(rule, &context) != Cel::Bool(true));
        failed.map(|(_, message)| match execute(message, &context) {
            Cel::String(text) => text.to_string(),
            other => panic!("the message is not a string: {other:?}"),
        })
    }
}

fn execute(program: &Program, context: &Context<'_>) -> Cel {
    program
        .execute(context)
        .unwrap_or_else(|error| panic!("{error}: {program:?}"))
}

/// Returns the placement policy's rejection message for a store, if any.
fn placement_rejection(
    new: &Value,
    old: &Value,
    policy: &Value,
    namespace: &Value,
) -> Option<String> {
    PLACEMENT_POLICY.evaluate(&[
        ("object", new),
        ("oldObject", old),
        ("params", policy),
        ("namespaceObject", namespace),
    ])
}

fn namespace_object(name: &str, labels: &BTreeMap<String, String>) -> Value {
    if labels.is_empty() {
        json!({ "metadata": { "name": name } })
    } else {
        json!({ "metadata": { "name": name, "labels": labels } })
    }
}

fn to_json(object: &impl serde::Serialize) -> Value {
    serde_json::to_value(object).expect("an object is JSON")
}

#[test]
fn rejects_invalid_samples_with_documented_message() {
    let (policy, _) = samples::policy_and_regions();
    let policy = to_json(&policy);
    let mut checked = 0;
    for name in file_names("config/samples/refused", ".yaml") {
        let text = read_repo_file(&format!("config/samples/refused/{name}"));
        if !text.contains("Rejected by admission") || text.contains("when the pod is bound") {
            continue;
        }
        checked += 1;
        let objects = parse_documents(&text);
        let store = objects
            .iter()
            .find(|o| o["kind"] == "PrivacyDataStore")
            .expect("a store");
        let ns = store["metadata"]["namespace"].as_str();
        let ns = namespace_object(
            ns.unwrap_or_default(),
            &samples::namespace_labels(ns, &objects),
        );
        assert_eq!(
            placement_rejection(store, &Value::Null, &policy, &ns),
            Some(samples::expected_message(&text)),
            "{name}"
        );
    }
    assert!(checked >= 4);
}

/// Returns the sample store, its residency policy and its namespace.
fn compliant_sample() -> (Value, Value, Value) {
    let (policy, _) = samples::policy_and_regions();
    let store = samples::load_store("config/samples/30-privacy-data-store.yaml");
    (
        to_json(&store),
        to_json(&policy),
        namespace_object("records", &samples::namespace_labels(Some("records"), &[])),
    )
}

/// Like [`compliant_sample`], but the store has a standby in a region that the policy does not
/// permit.
fn violating_sample() -> (Value, Value, Value) {
    let (mut store, policy, ns) = compliant_sample();
    store["spec"]["placement"][1]["region"] = json!("eu-central");
    (store, policy, ns)
}

#[test]
fn accepts_sample_store() {
    let (store, policy, ns) = compliant_sample();
    assert_eq!(
        placement_rejection(&store, &Value::Null, &policy, &ns),
        None
    );
}

#[test]
fn checks_the_placement_of_the_local_cluster() {
    let (mut store, mut policy, ns) = compliant_sample();
    let spec = store["spec"].as_object_mut().unwrap();
    let placement = spec.remove("placement");
    store["spec"]["clusters"] = json!([
        { "name": "first", "firstInstance": 1, "placement": placement },
        { "name": "second", "firstInstance": 101, "placement": [{ "region": "eu-central", "instances": 1 }] },
    ]);
    for (cluster, is_rejected) in [("first", false), ("second", true)] {
        policy["status"]["cluster"] = json!(cluster);
        let rejection = placement_rejection(&store, &Value::Null, &policy, &ns);
        assert_eq!(rejection.is_some(), is_rejected, "{rejection:?}");
    }
}

#[test]
fn applies_only_policy_that_store_references() {
    let (store, mut policy, ns) = violating_sample();
    assert!(placement_rejection(&store, &Value::Null, &policy, &ns).is_some());
    policy["metadata"]["name"] = json!("another");
    assert_eq!(
        placement_rejection(&store, &Value::Null, &policy, &ns),
        None
    );
}

/// A store that already violates its policy can still have its metadata updated, be fixed and be
/// deleted.
#[test]
fn allows_fixing_or_deleting_store_that_violates_policy() {
    let (old, policy, ns) = violating_sample();
    let mut new = old.clone();
    new["metadata"]["finalizers"] = json!([]);
    new["metadata"]["labels"] = json!({ "a": "b" });
    assert_eq!(
        placement_rejection(&new, &old, &policy, &ns),
        None,
        "metadata"
    );
    new["spec"]["failover"]["detectionSeconds"] = json!(9);
    assert!(
        placement_rejection(&new, &old, &policy, &ns).is_some(),
        "a spec change must fix the violation"
    );
    new["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    assert_eq!(
        placement_rejection(&new, &old, &policy, &ns),
        None,
        "being deleted"
    );
    let (fixed, ..) = compliant_sample();
    assert_eq!(
        placement_rejection(&fixed, &old, &policy, &ns),
        None,
        "fixed"
    );
}

#[test]
fn ignores_jurisdictions_not_resolved_for_current_generation() {
    let (mut store, mut policy, ns) = compliant_sample();
    store["spec"]["placement"][1]["region"] = json!("eu-central");
    policy["spec"]["permits"][1] = json!({ "data": "Standby", "jurisdictions": ["US"] });
    policy["metadata"]["generation"] = json!(2);
    assert_eq!(
        placement_rejection(&store, &Value::Null, &policy, &ns),
        None,
        "no status yet"
    );
    let resolved =
        json!([{ "data": "Standby", "regions": ["us-east", "us-west"], "nodeRegions": [] }]);
    policy["status"] = json!({ "observedGeneration": 1, "permits": resolved });
    assert_eq!(
        placement_rejection(&store, &Value::Null, &policy, &ns),
        None,
        "status of an earlier generation"
    );
    policy["status"]["observedGeneration"] = json!(2);
    assert!(placement_rejection(&store, &Value::Null, &policy, &ns).is_some());
}

#[test]
fn skips_unbound_pods_and_mirror_pods() {
    let policy = to_json(&reconciled_policy(
        "records",
        &json!({ "permits": [{ "data": "Backup", "regions": ["a"] }] }),
        &[],
        &[],
        &[],
    ));
    let evaluate = |object: &Value, groups: &[&str]| {
        let request =
            json!({ "resource": { "resource": "pods" }, "userInfo": { "groups": groups } });
        let ns = namespace_object("records", &BTreeMap::new());
        BINDING_POLICY.evaluate(&[
            ("object", object),
            ("request", &request),
            ("params", &policy),
            ("namespaceObject", &ns),
        ])
    };
    let mut pod = json!({ "metadata": { "name": "p", "annotations": { "kubernetes.io/config.mirror": "x" } }, "spec": {} });
    assert_eq!(evaluate(&pod, &[]), None);
    pod["spec"]["nodeName"] = json!("n");
    assert!(
        evaluate(&pod, &["people"]).is_some(),
        "any user can set the mirror annotation"
    );
    assert_eq!(evaluate(&pod, &["system:nodes"]), None);
    pod["metadata"]["annotations"] = json!({});
    assert!(evaluate(&pod, &["system:nodes"]).is_some());
}

/// The API server discards a message that has a line break or exceeds 5 kB, and its fallback
/// message would not name the region.
#[test]
fn rejection_message_is_one_line_of_at_most_5_kb() {
    let (mut store, mut policy, ns) = violating_sample();
    policy["spec"]["citation"] = json!(format!("{}\nsecond line", "x".repeat(1000)));
    store["spec"]["placement"] = (0..9)
        .map(|i| json!({ "region": format!("r{i}"), "instances": 1 }))
        .collect();
    let message =
        placement_rejection(&store, &Value::Null, &policy, &ns).expect("the store is rejected");
    assert!(!message.contains('\n') && message.len() < 5000, "{message}");
    assert!(message.starts_with("region r0 is not permitted for Standby"));
}

const REGIONS: [&str; 6] = ["a", "a-b", "a0", "b", "zz", "m"];
const JURISDICTIONS: [&str; 3] = ["US", "US-CA", "DE"];

fn any_subset(candidates: &'static [&'static str]) -> impl Strategy<Value = Vec<String>> {
    proptest::sample::subsequence(candidates, 0..=candidates.len())
        .prop_shuffle()
        .prop_map(|names| names.into_iter().map(str::to_owned).collect())
}

fn any_permits() -> impl Strategy<Value = Vec<Permit>> {
    let permit = |data: Data| {
        proptest::option::of((any_subset(&REGIONS), any_subset(&JURISDICTIONS))).prop_map(
            move |p| {
                p.map(|(regions, jurisdictions)| Permit {
                    data,
                    regions,
                    jurisdictions,
                })
            },
        )
    };
    (
        permit(Data::Primary),
        permit(Data::Standby),
        permit(Data::Worker),
    )
        .prop_map(|(a, b, c)| [a, b, c].into_iter().flatten().collect())
}

fn any_regions() -> impl Strategy<Value = Vec<Region>> {
    let region = |name: &'static str| {
        proptest::option::of(any_subset(&JURISDICTIONS)).prop_map(move |jurisdictions| {
            let spec =
                json!({ "jurisdictions": jurisdictions?, "nodes": { "labels": { "a": name } } });
            Some(Region::new(
                name,
                serde_json::from_value(spec).expect("a Region"),
            ))
        })
    };
    let strategies: Vec<_> = REGIONS.into_iter().map(region).collect();
    strategies.prop_map(|regions| regions.into_iter().flatten().collect())
}

fn any_labels() -> impl Strategy<Value = BTreeMap<String, String>> {
    let label = (
        proptest::sample::select(&["a", "a-b", "a.b/c", "team"][..]),
        proptest::sample::select(&["x", "y"][..]),
    );
    proptest::collection::btree_map(
        label.0.prop_map(str::to_owned),
        label.1.prop_map(str::to_owned),
        0..4,
    )
}

/// Returns a policy with the status that the operator would write for it.
fn reconciled_policy(
    name: &str,
    spec: &Value,
    regions: &[Region],
    nodes: &[NodeFacts],
    other_policies: &[&ResidencyPolicy],
) -> ResidencyPolicy {
    let spec = serde_json::from_value(spec.clone()).expect("a policy");
    let mut policy = ResidencyPolicy::new(name, spec);
    policy.metadata.generation = Some(3);
    let permissions = ResidencyPermissions::resolve(&policy, regions);
    let published = binding::admission_data(&permissions, regions, nodes);
    policy.status = Some(ResidencyPolicyStatus {
        observed_generation: Some(3),
        permits: published.permits,
        nodes: published.nodes,
        within: other_policies
            .iter()
            .filter(|other| {
                permissions.is_subset_of(&ResidencyPermissions::resolve(other, regions))
            })
            .filter_map(|other| other.metadata.name.clone())
            .collect(),
        ..Default::default()
    });
    policy
}

fn any_nodes() -> impl Strategy<Value = Vec<NodeFacts>> {
    let node = |name: &'static str| {
        let label = |key: &'static str| {
            proptest::option::of(proptest::sample::select(&REGIONS[..]))
                .prop_map(move |value| value.map(|v| (key.to_owned(), v.to_owned())))
        };
        // The generated Regions match on the label "a". Admission sees only the topology label.
        (label("a"), label("topology.kubernetes.io/region")).prop_map(move |(a, b)| NodeFacts {
            name: name.to_owned(),
            labels: a.into_iter().chain(b).collect(),
            ..NodeFacts::default()
        })
    };
    ["n1", "n2", "n3"].map(node).to_vec()
}

/// The API call that assigns a pod to a node.
#[derive(Clone, Copy, Debug)]
enum BindingMethod {
    BindingSubresource,
    LegacyBindingsResource,
    BindingWithoutTargetKind,
    CreatedWithNodeName { is_store_pod: bool },
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// For any policy, Regions, namespace and store, admission and the operator produce identical
    /// messages. The exception is a permitted Region that does not exist: the operator waits for
    /// it, and admission ignores it.
    #[test]
    fn placement_policy_matches_operator(
        permits in any_permits(),
        regions in any_regions(),
        citation in proptest::option::of("[a-zé ]{0,12}"),
        namespace_selector in proptest::option::of(any_labels()),
        labels in any_labels(),
        ceiling in proptest::option::of(any_permits()),
        instances_by_region in proptest::collection::btree_map(proptest::sample::select(&REGIONS[..]), 1..3i32, 1..4),
        in_cluster in proptest::bool::ANY,
    ) {
        let spec = json!({
            "basis": Basis::Contract, "citation": citation, "permits": permits,
            "namespaces": namespace_selector.map(|w| json!({ "matchLabels": w })),
        });
        let ceiling = ceiling.map(|permits| reconciled_policy("above", &json!({ "permits": permits }), &regions, &[], &[]));
        let policy = reconciled_policy("records", &spec, &regions, &[], &ceiling.iter().collect::<Vec<_>>());
        let mut labels = labels;
        if ceiling.is_some() {
            labels.insert("domicile.dev/residency".to_owned(), "above".to_owned());
        }
        let placement: Vec<Value> = instances_by_region.iter().map(|(r, n)| json!({ "region": r, "instances": n })).collect();
        let mut spec = json!({ "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" } });
        if in_cluster {
            spec["clusters"] = json!([{ "name": "west", "placement": placement }]);
        } else {
            spec["placement"] = json!(placement);
        }
        let mut store = PrivacyDataStore::new("consumers", serde_json::from_value(spec).expect("a store"));
        store.metadata.namespace = Some("records".to_owned());

        let admission_message = placement_rejection(&to_json(&store), &Value::Null, &to_json(&policy), &namespace_object("records", &labels));
        let operator_message = samples::operator_rejection(&store, Some(&policy), ceiling.as_ref(), &regions, labels).map(|message| {
            let comparable = message.split("; ").filter(|w| !w.starts_with("Region ")).collect::<Vec<_>>();
            comparable.join("; ")
        });
        prop_assert_eq!(admission_message, operator_message.filter(|message| !message.is_empty()));
    }
    /// Worker pools in a region that the policy does not permit are rejected with the standard
    /// residency message.
    #[test]
    fn workers_policy_matches_residency_rules(
        permits in any_permits(),
        regions in any_regions(),
        citation in proptest::option::of("[a-zé ]{0,12}"),
        pools in proptest::sample::subsequence(&REGIONS[..], 1..4),
    ) {
        let spec = json!({ "basis": Basis::Contract, "citation": citation, "permits": permits });
        let policy = reconciled_policy("records", &spec, &regions, &[], &[]);
        let permissions = ResidencyPermissions::resolve(&policy, &regions);
        let pool_specs: Vec<Value> = pools.iter().map(|r| json!({ "region": r, "max": 1 })).collect();
        let workflow = json!({ "metadata": { "name": "w" }, "spec": {
            "residencyPolicyRef": { "name": "records" }, "workers": { "pools": pool_specs },
        } });
        let admission_message = WORKERS_POLICY.evaluate(&[
            ("object", &workflow), ("oldObject", &Value::Null), ("params", &to_json(&policy)),
            ("namespaceObject", &namespace_object("records", &BTreeMap::new())),
        ]);
        let expected: Vec<String> = pools.iter()
            .filter_map(|r| permissions.check(Data::Worker, r).err())
            .map(|refusal| refusal.to_string())
            .collect();
        prop_assert_eq!(admission_message, (!expected.is_empty()).then(|| expected.join("; ")));
    }

    /// For any policy, Regions and node labels, admission produces exactly the operator's message,
    /// however the pod is assigned to the node and even if the client forges the region label.
    #[test]
    fn binding_policy_matches_operator(
        permits in any_permits(),
        regions in any_regions(),
        nodes in any_nodes(),
        citation in proptest::option::of("[a-zé ]{0,12}"),
        node in proptest::sample::select(&["n1", "n2", "n3", "not-there"][..]),
        forged_region in proptest::option::of(proptest::sample::select(&REGIONS[..])),
        method in prop_oneof![
            Just(BindingMethod::BindingSubresource), Just(BindingMethod::LegacyBindingsResource), Just(BindingMethod::BindingWithoutTargetKind),
            any::<bool>().prop_map(|is_store_pod| BindingMethod::CreatedWithNodeName { is_store_pod }),
        ],
        stale in proptest::bool::weighted(0.1),
        without_node_list in proptest::bool::weighted(0.2),
    ) {
        let spec = json!({ "basis": Basis::Contract, "citation": citation, "permits": permits });
        let mut policy = reconciled_policy("records", &spec, &regions, &nodes, &[]);
        if stale {
            policy.metadata.generation = Some(4);
        }
        if let Some(status) = policy.status.as_mut().filter(|_| without_node_list) {
            status.nodes = None;
        }
        // Emulate the API server, which copies the node's region label onto pods and onto Bindings
        // to a Node, overwriting the client's value.
        let node_region = nodes.iter().find(|n| n.name == node)
            .and_then(|n| n.labels.get("topology.kubernetes.io/region").map(String::as_str));
        let is_labeled = matches!(method, BindingMethod::BindingSubresource | BindingMethod::CreatedWithNodeName { .. });
        let region = if is_labeled { node_region.or(forged_region) } else { forged_region };
        let mut labels = serde_json::Map::new();
        if let Some(region) = region {
            labels.insert("topology.kubernetes.io/region".to_owned(), json!(region));
        }
        let (resource, subresource) = match method {
            BindingMethod::BindingSubresource | BindingMethod::BindingWithoutTargetKind => ("pods", Some("binding")),
            BindingMethod::LegacyBindingsResource => ("bindings", None),
            BindingMethod::CreatedWithNodeName { .. } => ("pods", None),
        };
        let kinds = match method {
            BindingMethod::CreatedWithNodeName { is_store_pod: true } => {
                labels.insert("domicile.dev/store".to_owned(), json!("consumers"));
                &binding::STORE_KINDS[..]
            }
            _ => &binding::POD_KINDS[..],
        };
        let object = match method {
            BindingMethod::CreatedWithNodeName { .. } => json!({ "metadata": { "name": "p", "labels": labels }, "spec": { "nodeName": node } }),
            BindingMethod::BindingWithoutTargetKind => json!({ "metadata": { "name": "p", "labels": labels }, "target": { "name": node } }),
            _ => json!({ "metadata": { "name": "p", "labels": labels }, "target": { "kind": "Node", "name": node } }),
        };
        let mut request = json!({ "resource": { "resource": resource }, "userInfo": { "username": "u" } });
        if let Some(subresource) = subresource {
            request["subResource"] = json!(subresource);
        }
        let admission_message = BINDING_POLICY.evaluate(&[
            ("object", &object), ("request", &request), ("params", &to_json(&policy)),
            ("namespaceObject", &namespace_object("records", &BTreeMap::new())),
        ]);
        let bound = binding::PodBinding { namespace: "records", node, region: region.filter(|_| is_labeled), kinds };
        prop_assert_eq!(admission_message, binding::check_binding(&policy, &bound).err().map(|error| error.to_string()));
    }
}
