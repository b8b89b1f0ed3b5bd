//! Runs the `tests/corpus/residency/` cases against the admission policies and a running operator.
//!
//! Every residency violation must be rejected, and every permitted request accepted. The store
//! cases are then repeated with only the operator enforcing residency.

use anyhow::{Context, Result, ensure};
use domicile_test_support::bench_results::BenchResult;
use domicile_test_support::corpus::{self, AdmissionCase, AdmissionOutcome, Impersonation};
use domicile_test_support::harness::condition;
use domicile_testbed::run::{step, wait_until};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::events::v1::Event;
use kube::api::{DeleteParams, DynamicObject, ListParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::fixture::{
    ApiFixture, POLL_INTERVAL, WAIT_TIMEOUT, domicile_resource, publish_results, repo_root,
};

/// The namespaces that `_world.yaml` defines.
const NAMESPACES: [&str; 8] = [
    "records", "west", "eu", "vault", "split", "typo", "open", "wide",
];

/// Name prefixes of the cases whose admission policies read Domicile's objects, and admit requests
/// until those objects are loaded.
const PARAMETERIZED_CASE_PREFIXES: [&str; 4] = [
    "a store is placed:",
    "workers are placed:",
    "a kubelet sets its own location:",
    "a Region is changed:",
];

/// The steps share one fixture. The last step deletes the admission policies.
#[tokio::test]
async fn rejects_residency_violations_and_accepts_everything_else() -> Result<()> {
    let fixture = ApiFixture::without_crds().await?;
    step(
        "without the CRDs",
        missing_crds_do_not_block_unrelated_requests(&fixture),
    )
    .await?;
    fixture.install_crds().await?;
    let cases = corpus::load_admission_cases(&repo_root().join("tests/corpus/residency"))?;
    step("corpus setup", set_up_corpus(&fixture, &cases)).await?;
    step(
        "policy type checking",
        policies_pass_type_checking(&fixture),
    )
    .await?;
    step("corpus cases", run_corpus(&fixture, &cases)).await?;
    step(
        "node registration",
        node_registration_is_restricted(&fixture),
    )
    .await?;
    step("invalid input", rejects_invalid_stores(&fixture)).await?;
    step(
        "without admission policies",
        operator_enforces_without_admission(&fixture, cases),
    )
    .await
}

/// Installs the admission policies without the CRDs that they read, as after a wrong installation
/// order or a CRD deletion.
///
/// The API server then rejects every request that such a policy matches. Only pods in a namespace
/// that opted into residency may be affected, never nodes or other pods.
async fn missing_crds_do_not_block_unrelated_requests(fixture: &ApiFixture) -> Result<()> {
    fixture
        .kubectl(&["apply", "-k", "config/admission"])
        .await?;
    // A binding that the operator created while a ResidencyPolicy still existed.
    fixture
        .apply(&json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": { "name": "domicile-binding.deleted" },
            "spec": {
                "policyName": "domicile-binding", "validationActions": ["Deny"],
                "paramRef": { "name": "deleted", "parameterNotFoundAction": "Deny" },
                "matchResources": { "namespaceSelector": { "matchLabels": { "domicile.dev/residency": "deleted" } } },
            },
        }))
        .await?;
    let client = fixture.client();
    let post = |path: String, body: Value| AdmissionCase::new("", "POST", path, body);
    let pod = |namespace: &str, name: &str| {
        let body = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": namespace },
            "spec": { "schedulerName": "unused", "containers": [{ "name": "c", "image": "example.com/anything" }] },
        });
        post(format!("/api/v1/namespaces/{namespace}/pods"), body)
    };
    fixture.create_namespace("opted-in").await?;
    let label = [
        "label",
        "namespace",
        "opted-in",
        "domicile.dev/residency=deleted",
    ];
    fixture.kubectl(&label).await?;
    // All policies take effect together, so one rejection shows that they are active.
    wait_until(
        "the policies to take effect",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let (code, message, _) = corpus::send(&client, &pod("opted-in", "probe"), true).await?;
            let unknown = code != 201 && message.contains("failed to find resource");
            ensure!(unknown, "{code}: {message}");
            Ok(())
        },
    )
    .await?;

    let kubelet = |method, path: &str, body: Value| {
        let name = if method == "POST" { "new1" } else { "w1" };
        let mut case = AdmissionCase::new("", method, format!("/api/v1/nodes{path}"), body);
        case.identity = Some(Impersonation {
            user: format!("system:node:{name}"),
            groups: vec!["system:nodes".to_owned(), "system:authenticated".to_owned()],
        });
        case
    };
    let region = json!({ "labels": { "topology.kubernetes.io/region": "us-west-2" } });
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": "new1", "labels": region["labels"] },
    });
    let capacity = json!({ "status": { "capacity": { "cpu": "8" } } });
    let mut cases = vec![
        kubelet("POST", "", node),
        kubelet("PATCH", "/w1", json!({ "metadata": region })),
        kubelet("PATCH", "/w1/status", capacity),
    ];
    fixture.create_namespace("plain").await?;
    for namespace in ["plain", "kube-system"] {
        let pod = pod(namespace, "free");
        let response = corpus::send(&client, &pod, false).await?;
        ensure!(response.0 == 201, "a pod in {namespace}: {response:?}");
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding", "metadata": { "name": "free", "namespace": namespace },
            "target": { "apiVersion": "v1", "kind": "Node", "name": "w1" },
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/free/binding");
        cases.push(post(path, binding));
    }
    for case in &cases {
        let (code, message, _) = corpus::send(&client, case, true).await?;
        let accepted = (200..300).contains(&code);
        ensure!(accepted, "{} {}: {message}", case.method, case.path);
    }
    Ok(())
}

/// Applies the corpus's objects, and waits until the operator has resolved and bound all policies.
async fn set_up_corpus(fixture: &ApiFixture, cases: &[AdmissionCase]) -> Result<()> {
    fixture
        .kubectl(&["apply", "-f", "tests/corpus/residency/_world.yaml"])
        .await?;
    let pod = std::fs::read_to_string(repo_root().join("tests/corpus/residency/_pods.yaml"))?;
    for namespace in NAMESPACES {
        fixture.create_namespace(namespace).await?;
        let pod: Value = serde_yaml::from_str(&pod.replace("$NS", namespace))?;
        // Namespaces that opted into residency admit pods only after the API server has discovered
        // the CRDs, which it does every 30 seconds.
        wait_until(
            "the pod to be admitted",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || fixture.apply(&pod),
        )
        .await?;
    }
    fixture.start_operator("one")?;
    let policies = fixture.cluster_api("ResidencyPolicy");
    let records = Api::namespaced_with(
        fixture.client(),
        "records",
        &domicile_resource("PrivacyDataStore"),
    );
    wait_until(
        "the policies' statuses",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            for policy in policies.list(&ListParams::default()).await? {
                let enforced = condition(&policy, "Enforced");
                ensure!(
                    enforced.as_ref().is_some_and(|c| c.0 == "True"),
                    "{}: {enforced:?}",
                    policy.name_any()
                );
                if ["records", "wide"].contains(&policy.name_any().as_str()) {
                    let nodes = &policy.data["status"]["nodes"];
                    let count = nodes.as_array().map_or(0, Vec::len);
                    ensure!(count >= 5, "{}: {nodes}", policy.name_any());
                }
            }
            let store: DynamicObject = records.get("consumers").await?;
            let placed = store.data["status"]["instances"]
                .as_array()
                .map_or(0, Vec::len);
            ensure!(placed == 3, "consumers: {}", store.data["status"]);
            Ok(())
        },
    )
    .await?;
    // The API server does not signal when it has loaded a binding, so probe each binding until it
    // gives the expected result.
    //
    // Permitted requests are probed too. A policy's own binding may be loaded while the API server
    // still holds a stale version of the binding for unknown policies, which also matched the
    // policy's namespaces. Admission policies that the operator also enforces reject nothing until
    // their parameters are loaded.
    let canaries: Vec<&AdmissionCase> = cases
        .iter()
        .filter(|case| {
            let rejected = case.is_first_variant && case.expected_rejection.is_some();
            case.name.starts_with("a pod is bound manually:")
                || (rejected
                    && PARAMETERIZED_CASE_PREFIXES
                        .iter()
                        .any(|c| case.name.starts_with(c)))
        })
        .collect();
    ensure!(canaries.len() > 20, "no canaries");
    let client = fixture.client();
    for canary in canaries {
        let probe = wait_until(
            "a binding to take effect",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async {
                match corpus::run(&client, canary).await? {
                    AdmissionOutcome::AsExpected => Ok(()),
                    other => anyhow::bail!("{}: {other:?}", canary.name),
                }
            },
        );
        // Leave a persistent mismatch for the corpus run to report.
        if probe.await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Checks that the API server's type checker reports no warnings for the admission policies'
/// expressions.
async fn policies_pass_type_checking(fixture: &ApiFixture) -> Result<()> {
    let resource = kube::core::ApiResource::from_gvk(&kube::core::GroupVersionKind::gvk(
        "admissionregistration.k8s.io",
        "v1",
        "ValidatingAdmissionPolicy",
    ));
    let policies: Api<DynamicObject> = Api::all_with(fixture.client(), &resource);
    wait_until(
        "the types to be checked",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let list = policies.list(&ListParams::default()).await?;
            ensure!(!list.items.is_empty(), "there are no policies");
            for policy in &list {
                // The absence of warnings means nothing until the type checker has run.
                let is_checked = policy.data["status"]["observedGeneration"].is_i64();
                ensure!(
                    is_checked,
                    "{} has not been type-checked yet",
                    policy.name_any()
                );
            }
            Ok(list)
        },
    )
    .await?
    .iter()
    .try_for_each(|policy| {
        let warnings = &policy.data["status"]["typeChecking"]["expressionWarnings"];
        ensure!(warnings.is_null(), "{}: {warnings}", policy.name_any());
        Ok(())
    })
}

async fn run_corpus(fixture: &ApiFixture, cases: &[AdmissionCase]) -> Result<()> {
    let (mut missed, mut false_alarms) = (Vec::new(), Vec::new());
    for case in cases {
        match corpus::run(&fixture.client(), case).await? {
            AdmissionOutcome::AsExpected => {}
            AdmissionOutcome::Missed(detail) => missed.push(format!("{}: {detail}", case.name)),
            AdmissionOutcome::FalsePositive(detail) => {
                false_alarms.push(format!("{}: {detail}", case.name));
            }
        }
    }
    let violations = cases
        .iter()
        .filter(|case| case.expected_rejection.is_some())
        .count();
    println!(
        "{violations} violations, {} permitted; missed {}, false alarms {}",
        cases.len() - violations,
        missed.len(),
        false_alarms.len()
    );
    let count = |cases: &[String]| u32::try_from(cases.len()).map(f64::from);
    publish_results(&[
        BenchResult::new("corpus/missed", "cases", &[count(&missed)?])?,
        BenchResult::new("corpus/false-alarms", "cases", &[count(&false_alarms)?])?,
    ])?;
    ensure!(
        missed.is_empty() && false_alarms.is_empty(),
        "missed:\n  {}\nfalse alarms:\n  {}",
        missed.join("\n  "),
        false_alarms.join("\n  ")
    );
    Ok(())
}

/// With the node registration policy, only the cloud controller may set a node's location,
/// including when the node registers.
async fn node_registration_is_restricted(fixture: &ApiFixture) -> Result<()> {
    let policy = "config/admission/node-registration.yaml";
    fixture.kubectl(&["apply", "-f", policy]).await?;
    let cases = corpus::load_admission_cases(&repo_root().join("tests/corpus/residency/guarded"))?;
    let client = fixture.client();
    for case in &cases {
        // The API server does not signal when it has loaded a policy.
        wait_until(
            "the expected admission result",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async {
                match corpus::run(&client, case).await? {
                    AdmissionOutcome::AsExpected => Ok(()),
                    other => anyhow::bail!("{}: {other:?}", case.name),
                }
            },
        )
        .await?;
    }
    Ok(())
}

/// Checks invalid stores that do not violate residency and so are not in the corpus. Each error
/// must explain the fix.
async fn rejects_invalid_stores(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("bad-input").await?;
    let store = |change: &dyn Fn(&mut Value)| {
        let mut store = namespace.store_manifest("bad", &[("us-west", 2)]);
        change(&mut store);
        store
    };
    let cases: [(Value, &str); 6] = [
        (
            store(&|s| s["spec"]["placement"][0]["instances"] = json!(1)),
            "durability Required needs at least 2 instances",
        ),
        (
            store(&|s| s["spec"]["postgres"] = json!({ "parameters": { "fsync": "off" } })),
            "are managed by Domicile and cannot be set",
        ),
        (
            store(&|s| s["spec"]["database"] = json!({ "owner": "postgres" })),
            "owner name is reserved by PostgreSQL or Domicile",
        ),
        (
            store(&|s| s["spec"]["storage"]["size"] = json!("ten")),
            "as in 10Gi or 1Ti",
        ),
        (
            store(&|s| s["spec"]["replicas"] = json!(3)),
            "field not declared in schema",
        ),
        (
            store(&|s| s["metadata"]["name"] = json!("a".repeat(41))),
            "at most 40",
        ),
    ];
    for (manifest, expected) in cases {
        let error = fixture.apply(&manifest).await.err();
        let error = error.with_context(|| format!("accepted: {manifest}"))?;
        ensure!(
            format!("{error:#}").contains(expected),
            "{expected}: {error:#}"
        );
    }
    Ok(())
}

/// A store from the corpus that was created without dry run.
struct CreatedStore {
    case: AdmissionCase,
    namespace: String,
    name: String,
}

/// Deletes all admission policies, and creates one store for each placement case that the CRD
/// schema accepts.
///
/// The operator must report the same violation as the admission policy would, and must not create
/// pods or PVCs for the store. The operator's unit tests run all cases against its planner.
async fn operator_enforces_without_admission(
    fixture: &ApiFixture,
    cases: Vec<AdmissionCase>,
) -> Result<()> {
    fixture
        .kubectl(&[
            "delete",
            "validatingadmissionpolicybindings,validatingadmissionpolicies",
            "--all",
        ])
        .await?;
    let client = fixture.client();
    let mut stores: Vec<CreatedStore> = Vec::new();
    for (number, mut case) in cases.into_iter().enumerate() {
        let is_placement_case = case.name.starts_with("a store is placed");
        if !case.is_first_variant || !is_placement_case || case.body["kind"] != "PrivacyDataStore" {
            continue;
        }
        let name = format!("case-{number}");
        case.body["metadata"]["name"] = name.clone().into();
        let namespace = case.body["metadata"]["namespace"].as_str();
        let namespace = namespace.context("a store's namespace")?.to_owned();
        // A deleted policy stays in effect briefly, and the API server does not signal when that
        // ends.
        wait_until(
            "the store to be admitted",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async {
                let (code, message, _) = corpus::send(&client, &case, false).await?;
                ensure!(code == 201 || code == 409, "{}: {message}", case.name);
                Ok(())
            },
        )
        .await?;
        stores.push(CreatedStore {
            case,
            namespace,
            name,
        });
    }
    let rejected = stores
        .iter()
        .filter(|s| s.case.expected_rejection.is_some())
        .count();
    ensure!(
        rejected > 5 && stores.len() - rejected > 3,
        "{rejected} of {}",
        stores.len()
    );
    let mut failures = Vec::new();
    for store in &stores {
        failures.extend(store.check_stalled_condition(&client).await?);
    }
    // The operator writes the status after it has applied the steps of the same reconcile, so any
    // pod or PVC exists by now.
    for store in stores
        .iter()
        .filter(|s| s.case.expected_rejection.is_some())
    {
        if store.has_pods_or_pvcs(&client).await? {
            failures.push(format!("{}: pods or PVCs were created", store.case.name));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    let violating = stores.iter().find(|s| s.case.expected_rejection.is_some());
    violating
        .context("no store violates its policy")?
        .check_event_and_delete(&client)
        .await
}

impl CreatedStore {
    fn api(&self, client: &Client) -> Api<DynamicObject> {
        Api::namespaced_with(
            client.clone(),
            &self.namespace,
            &domicile_resource("PrivacyDataStore"),
        )
    }

    /// Compares the store's `Stalled` condition with the expected result, and describes any
    /// mismatch.
    async fn check_stalled_condition(&self, client: &Client) -> Result<Option<String>> {
        let api = self.api(client);
        let stalled = wait_until(
            "the Stalled condition",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async {
                let store = api.get(&self.name).await?;
                condition(&store, "Stalled").context("the condition is not set yet")
            },
        )
        .await?;
        let name = &self.case.name;
        Ok(match &self.case.expected_rejection {
            Some(expected) if stalled.0 != "True" || !stalled.2.contains(expected.as_str()) => {
                Some(format!("{name}: {stalled:?}"))
            }
            // A store whose policy does not exist is stalled until the policy is created.
            None if stalled.0 == "True" && stalled.1 != "PolicyNotFound" => {
                Some(format!("{name}, permitted: {stalled:?}"))
            }
            _ => None,
        })
    }

    async fn has_pods_or_pvcs(&self, client: &Client) -> Result<bool> {
        let selector = ListParams::default().labels(&format!("domicile.dev/store={}", self.name));
        let pods: Api<Pod> = Api::namespaced(client.clone(), &self.namespace);
        let pvcs: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &self.namespace);
        let (pods, pvcs) = (pods.list(&selector).await?, pvcs.list(&selector).await?);
        Ok(!pods.items.is_empty() || !pvcs.items.is_empty())
    }

    /// Checks that an event reports the violation, and that the violating store can be deleted.
    async fn check_event_and_delete(&self, client: &Client) -> Result<()> {
        let expected = self.case.expected_rejection.as_deref().unwrap_or_default();
        let events: Api<Event> = Api::namespaced(client.clone(), &self.namespace);
        // The operator emits the event after it writes the status.
        wait_until(
            "an event that reports the violation",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async {
                let list = events.list(&ListParams::default()).await?;
                let reports_violation =
                    |e: &Event| e.note.as_ref().is_some_and(|n| n.contains(expected));
                ensure!(
                    list.iter().any(reports_violation),
                    "no event contains {expected:?}"
                );
                Ok(())
            },
        )
        .await?;
        let api = self.api(client);
        api.delete(&self.name, &DeleteParams::default()).await?;
        wait_until(
            "the store to be deleted",
            WAIT_TIMEOUT,
            POLL_INTERVAL,
            || async {
                ensure!(
                    api.get_opt(&self.name).await?.is_none(),
                    "the store still exists"
                );
                Ok(())
            },
        )
        .await
    }
}
