//! Checks that the samples parse without unknown fields and comply with their policy, and that
//! those in `refused/` are rejected with the message that they quote.

use std::collections::BTreeMap;
use std::sync::Arc;

use domicile::api::residency_policy::ResidencyPolicyStatus;
use domicile::api::{
    BackupLocation, FailoverDrill, PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow,
};
use domicile::operator::store::observed_state::ObservedState;
use domicile::operator::store::validate::{ValidationInput, validate};
use domicile::rules::residency::binding::{self, POD_KINDS, PodBinding};
use domicile::rules::residency::{NodeFacts, ResidencyPermissions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{file_names, kustomize, parse_documents, read_repo_file};

/// Deserializes a value, and panics if a field is lost in a round trip.
pub fn parse_strict<T: DeserializeOwned + Serialize>(value: &Value) -> T {
    let typed: T =
        serde_json::from_value(value.clone()).unwrap_or_else(|error| panic!("{error}: {value}"));
    let serialized = serde_json::to_value(&typed).expect("what was read can be written");
    assert_fields_preserved("", value, &serialized);
    typed
}

fn assert_fields_preserved(path: &str, before: &Value, after: &Value) {
    match (before, after) {
        (Value::Object(before), Value::Object(after)) => {
            for (key, value) in before {
                let path = format!("{path}.{key}");
                assert_fields_preserved(
                    &path,
                    value,
                    after
                        .get(key)
                        .unwrap_or_else(|| panic!("{path} is no field")),
                );
            }
        }
        (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
            for (index, (before, after)) in before.iter().zip(after).enumerate() {
                assert_fields_preserved(&format!("{path}[{index}]"), before, after);
            }
        }
        // An alias is serialized under its original name.
        _ if before == "CaseInsensitive" => assert_eq!(after, "AnyCase", "{path}"),
        _ if before == "Switchover" => assert_eq!(after, "HandOver", "{path}"),
        _ => assert_eq!(before, after, "{path}"),
    }
}

pub fn assert_parses_strictly(object: &Value) {
    match object["kind"].as_str().expect("a kind") {
        "Region" => drop(parse_strict::<Region>(object)),
        "ResidencyPolicy" => drop(parse_strict::<ResidencyPolicy>(object)),
        "PrivacyDataStore" => drop(parse_strict::<PrivacyDataStore>(object)),
        "RightsWorkflow" => drop(parse_strict::<RightsWorkflow>(object)),
        "BackupLocation" => drop(parse_strict::<BackupLocation>(object)),
        "FailoverDrill" => drop(parse_strict::<FailoverDrill>(object)),
        "Pod" => drop(parse_strict::<k8s_openapi::api::core::v1::Pod>(object)),
        "Namespace" => drop(parse_strict::<k8s_openapi::api::core::v1::Namespace>(
            object,
        )),
        "Secret" => drop(parse_strict::<k8s_openapi::api::core::v1::Secret>(object)),
        "Service" => drop(parse_strict::<k8s_openapi::api::core::v1::Service>(object)),
        "ServiceAccount" => drop(parse_strict::<k8s_openapi::api::core::v1::ServiceAccount>(
            object,
        )),
        "Deployment" => drop(parse_strict::<k8s_openapi::api::apps::v1::Deployment>(
            object,
        )),
        "RoleBinding" => drop(parse_strict::<k8s_openapi::api::rbac::v1::RoleBinding>(
            object,
        )),
        other => panic!("unexpected sample kind {other}"),
    }
}

pub fn objects_of_kind<T: DeserializeOwned>(objects: &[Value], kind: &str) -> Vec<T> {
    let of_kind = objects.iter().filter(|object| object["kind"] == kind);
    of_kind
        .map(|object| serde_json::from_value(object.clone()).expect("a sample"))
        .collect()
}

/// Returns the first store in a file.
pub fn load_store(file: &str) -> PrivacyDataStore {
    objects_of_kind(&parse_documents(&read_repo_file(file)), "PrivacyDataStore").remove(0)
}

/// Returns the samples' residency policy and Regions.
pub fn policy_and_regions() -> (ResidencyPolicy, Vec<Region>) {
    let objects = kustomize("config/samples");
    (
        objects_of_kind(&objects, "ResidencyPolicy").remove(0),
        objects_of_kind(&objects, "Region"),
    )
}

/// Returns the operator's validation errors for a store, joined into one message, or `None` if
/// there are none.
pub fn operator_rejection(
    store: &PrivacyDataStore,
    policy: Option<&ResidencyPolicy>,
    ceiling: Option<&ResidencyPolicy>,
    regions: &[Region],
    namespace_labels: BTreeMap<String, String>,
) -> Option<String> {
    let mut observed = ObservedState::new(store.clone());
    observed.residency.namespace_labels = namespace_labels;
    observed.residency.policy = policy.cloned().map(Arc::new);
    // The samples' namespace has the samples' policy as its ceiling.
    observed.residency.namespace_policy = ceiling.or(policy).cloned().map(Arc::new);
    observed.topology.regions = regions.iter().cloned().map(Arc::new).collect();
    let problems = match validate(store, &ValidationInput::new(&observed)) {
        Ok(validated) => validated.problems,
        Err(problem) => vec![problem],
    };
    let messages: Vec<String> = problems
        .into_iter()
        .map(|problem| problem.message)
        .collect();
    (!messages.is_empty()).then(|| messages.join("; "))
}

/// Returns the labels of a namespace that is defined in the samples or in `objects`.
pub fn namespace_labels(namespace: Option<&str>, objects: &[Value]) -> BTreeMap<String, String> {
    let mut candidates = kustomize("config/samples");
    candidates.extend_from_slice(objects);
    candidates
        .iter()
        .find(|o| o["kind"] == "Namespace" && o["metadata"]["name"].as_str() == namespace)
        .and_then(|o| serde_json::from_value(o["metadata"]["labels"].clone()).ok())
        .unwrap_or_default()
}

/// Returns the rejection message that a file in `refused/` quotes.
pub fn expected_message(text: &str) -> String {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("# Refused: "));
    line.expect("a line '# Refused: …'").to_owned()
}

/// Returns the rejection message for a pod on the test bed's node c1, in eu-central-1.
fn pod_rejection(pod: &Value, policy: &ResidencyPolicy, regions: &[Region]) -> Option<String> {
    let node = |name: &str, region: &str| NodeFacts {
        name: name.to_owned(),
        labels: [(
            "topology.kubernetes.io/region".to_owned(),
            region.to_owned(),
        )]
        .into(),
        ..NodeFacts::default()
    };
    let nodes = [node("c1", "eu-central-1"), node("w1", "us-west-2")];
    let permissions = ResidencyPermissions::resolve(policy, regions);
    let published = binding::admission_data(&permissions, regions, &nodes);
    let mut policy = policy.clone();
    policy.status = Some(ResidencyPolicyStatus {
        observed_generation: Some(0),
        permits: published.permits,
        nodes: published.nodes,
        ..Default::default()
    });
    let bound = PodBinding {
        namespace: pod["metadata"]["namespace"].as_str().expect("a namespace"),
        node: pod["spec"]["nodeName"].as_str().expect("a node"),
        region: Some("eu-central-1"),
        kinds: &POD_KINDS,
    };
    binding::check_binding(&policy, &bound)
        .err()
        .map(|error| error.to_string())
}

#[test]
fn samples_have_no_unknown_fields() {
    let objects = kustomize("config/samples");
    assert_eq!(objects.len(), 12);
    objects.iter().for_each(assert_parses_strictly);
    let everywhere = kustomize("config/everywhere");
    assert_eq!(everywhere.len(), 18);
    everywhere.iter().for_each(assert_parses_strictly);
    let backups = kustomize("config/backups");
    assert_eq!(backups.len(), objects.len() + 2);
    backups.iter().for_each(assert_parses_strictly);
    let store: PrivacyDataStore = objects_of_kind(&backups, "PrivacyDataStore").remove(0);
    assert!(
        store
            .spec
            .backup
            .is_some_and(|b| b.location_ref.name == "west")
    );
    let databases = kustomize("config/databases");
    databases.iter().for_each(assert_parses_strictly);
    let store: PrivacyDataStore = objects_of_kind(&databases, "PrivacyDataStore").remove(0);
    assert_eq!((store.spec.databases.len(), store.spec.roles.len()), (1, 2));
    let workflow: RightsWorkflow = objects_of_kind(&everywhere, "RightsWorkflow").remove(0);
    assert_eq!(workflow.spec.targets.len(), 4);
    let portal = kustomize("config/portal");
    portal.iter().for_each(assert_parses_strictly);
    let workflow: RightsWorkflow = objects_of_kind(&portal, "RightsWorkflow").remove(0);
    assert!(workflow.spec.portal.is_some() && workflow.spec.resolve.is_some());
    for dir in [
        "config/samples/refused",
        "config/samples/drills",
        "config/clusters",
    ] {
        for name in file_names(dir, ".yaml") {
            let objects = parse_documents(&read_repo_file(&format!("{dir}/{name}")));
            objects.iter().for_each(assert_parses_strictly);
        }
    }
}

#[test]
#[should_panic(expected = ".spec.storage.sise is no field")]
fn detects_unknown_field() {
    let text = read_repo_file("config/samples/30-privacy-data-store.yaml")
        .replace("size:", "size: 1Gi\n    sise:");
    parse_documents(&text)
        .iter()
        .for_each(assert_parses_strictly);
}

#[test]
fn kustomization_lists_all_samples_except_rejected_and_drills() {
    let text = read_repo_file("config/samples/kustomization.yaml");
    for name in file_names("config/samples", ".yaml")
        .iter()
        .filter(|n| *n != "kustomization.yaml")
    {
        assert!(text.contains(&format!("\n- {name}")), "{name}");
    }
    assert!(!text.contains("- refused") && !text.contains("- drills"));
}

#[test]
fn sample_drills_reference_sample_store() {
    let store = load_store("config/samples/30-privacy-data-store.yaml").metadata;
    for name in file_names("config/samples/drills", ".yaml") {
        let objects = parse_documents(&read_repo_file(&format!("config/samples/drills/{name}")));
        let drill: FailoverDrill = objects_of_kind(&objects, "FailoverDrill").remove(0);
        assert_eq!(Some(drill.spec.store_ref.name), store.name, "{name}");
        assert_eq!(drill.metadata.namespace, store.namespace, "{name}");
    }
}

#[test]
fn sample_store_complies_with_policy() {
    let (policy, regions) = policy_and_regions();
    let store = load_store("config/samples/30-privacy-data-store.yaml");
    assert_eq!(
        store.spec.storage.storage_class_name, None,
        "the cluster's default"
    );
    let labels = namespace_labels(store.metadata.namespace.as_deref(), &[]);
    assert_eq!(labels["pod-security.kubernetes.io/enforce"], "restricted");
    assert_eq!(
        operator_rejection(&store, Some(&policy), None, &regions, labels),
        None
    );
}

/// Keeps the messages quoted in the samples in sync with the code.
#[test]
fn invalid_samples_are_rejected_with_quoted_message() {
    let (policy, regions) = policy_and_regions();
    let crds = file_names("crds", ".yaml")
        .iter()
        .map(|n| read_repo_file(&format!("crds/{n}")))
        .collect::<String>();
    let crds = crds.split_whitespace().collect::<Vec<_>>().join(" ");
    for name in file_names("config/samples/refused", ".yaml") {
        let text = read_repo_file(&format!("config/samples/refused/{name}"));
        let expected = expected_message(&text);
        if text.contains("Rejected by the CustomResourceDefinition") {
            assert!(
                crds.contains(&expected),
                "{name}: no CRD rule has this message"
            );
            continue;
        }
        assert!(
            text.contains("Rejected by admission"),
            "{name} must state which component rejects it"
        );
        let objects = parse_documents(&text);
        if text.contains("Rejected by admission when the pod is bound") {
            assert_eq!(
                pod_rejection(&objects[0], &policy, &regions),
                Some(expected)
            );
            continue;
        }
        let store: PrivacyDataStore = objects_of_kind(&objects, "PrivacyDataStore").remove(0);
        let labels = namespace_labels(store.metadata.namespace.as_deref(), &objects);
        assert_eq!(
            operator_rejection(&store, Some(&policy), None, &regions, labels),
            Some(expected),
            "{name}"
        );
    }
}
