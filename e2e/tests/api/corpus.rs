//! Runs the `corpus/residency/` cases against the admission policies and a running operator.
//!
//! Every residency violation must be rejected, and every permitted request accepted. The store
//! cases are then repeated with only the operator enforcing residency.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::corpus::{self, Asks, Outcome, Trial};
use e2e::figures::Figure;
use e2e::harness::condition;
use e2e::run::{step, until};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::events::v1::Event;
use kube::api::{DeleteParams, DynamicObject, ListParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::world::{PATIENCE, PAUSE, World, kind, publish, root};

/// The namespaces that `_world.yaml` defines.
const NAMESPACES: [&str; 8] = [
    "records", "west", "eu", "vault", "split", "typo", "open", "wide",
];

/// Name prefixes of the cases whose admission policies read Domicile's objects, and admit requests
/// until those objects are loaded.
const READ_LATER: [&str; 4] = [
    "a store is placed:",
    "workers are placed:",
    "a node says where it is:",
    "a Region is changed:",
];

/// The steps share one fixture. The last step deletes the admission policies.
#[tokio::test]
async fn what_is_unlawful_is_refused_and_nothing_else_is() -> Result<()> {
    let world = World::without_kinds().await?;
    step("without the CRDs", others_live_on(&world)).await?;
    world.install_kinds().await?;
    let trials = corpus::read(&root().join("corpus/residency"))?;
    step("corpus setup", settle(&world, &trials)).await?;
    step("policy type checking", types_are_right(&world)).await?;
    step("corpus cases", nothing_is_missed(&world, &trials)).await?;
    step("node registration", registration_is_guarded(&world)).await?;
    step("invalid input", bad_input_is_refused(&world)).await?;
    step("without admission policies", without_admission(&world, trials)).await
}

/// Installs the admission policies without the CRDs that they read, as after a wrong installation
/// order or a CRD deletion.
///
/// The API server then rejects every request that such a policy matches. Only pods in a namespace
/// that opted into residency may be affected, never nodes or other pods.
async fn others_live_on(world: &World) -> Result<()> {
    world.kubectl(&["apply", "-k", "config/admission"]).await?;
    // A binding that the operator created while a ResidencyPolicy still existed.
    world
        .apply(&json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": { "name": "domicile-binding.gone" },
            "spec": {
                "policyName": "domicile-binding", "validationActions": ["Deny"],
                "paramRef": { "name": "gone", "parameterNotFoundAction": "Deny" },
                "matchResources": { "namespaceSelector": { "matchLabels": { "domicile.dev/residency": "gone" } } },
            },
        }))
        .await?;
    let client = world.client();
    let post = |path: String, body: Value| Trial::new("", "POST", path, body);
    let pod = |namespace: &str, name: &str| {
        let body = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": namespace },
            "spec": { "schedulerName": "nobody", "containers": [{ "name": "c", "image": "example.com/anything" }] },
        });
        post(format!("/api/v1/namespaces/{namespace}/pods"), body)
    };
    world.place("asked").await?;
    let label = ["label", "namespace", "asked", "domicile.dev/residency=gone"];
    world.kubectl(&label).await?;
    // All policies take effect together, so one rejection shows that they are active.
    until("the policies to take effect", PATIENCE, PAUSE, || async {
        let (code, message, _) = corpus::send(&client, &pod("asked", "waits"), true).await?;
        let unknown = code != 201 && message.contains("failed to find resource");
        ensure!(unknown, "{code}: {message}");
        Ok(())
    })
    .await?;

    let kubelet = |method, path: &str, body: Value| {
        let name = if method == "POST" { "new1" } else { "w1" };
        let mut trial = Trial::new("", method, format!("/api/v1/nodes{path}"), body);
        trial.asks = Some(Asks {
            user: format!("system:node:{name}"),
            groups: vec!["system:nodes".to_owned(), "system:authenticated".to_owned()],
        });
        trial
    };
    let region = json!({ "labels": { "topology.kubernetes.io/region": "us-west-2" } });
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": "new1", "labels": region["labels"] },
    });
    let capacity = json!({ "status": { "capacity": { "cpu": "8" } } });
    let mut asked = vec![
        kubelet("POST", "", node),
        kubelet("PATCH", "/w1", json!({ "metadata": region })),
        kubelet("PATCH", "/w1/status", capacity),
    ];
    world.place("plain").await?;
    for namespace in ["plain", "kube-system"] {
        let pod = pod(namespace, "free");
        let made = corpus::send(&client, &pod, false).await?;
        ensure!(made.0 == 201, "a pod in {namespace}: {made:?}");
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding", "metadata": { "name": "free", "namespace": namespace },
            "target": { "apiVersion": "v1", "kind": "Node", "name": "w1" },
        });
        let path = format!("/api/v1/namespaces/{namespace}/pods/free/binding");
        asked.push(post(path, binding));
    }
    for trial in &asked {
        let (code, message, _) = corpus::send(&client, trial, true).await?;
        let accepted = (200..300).contains(&code);
        ensure!(accepted, "{} {}: {message}", trial.method, trial.path);
    }
    Ok(())
}

/// Applies the corpus's objects, and waits until the operator has resolved and bound all policies.
async fn settle(world: &World, trials: &[Trial]) -> Result<()> {
    world
        .kubectl(&["apply", "-f", "corpus/residency/_world.yaml"])
        .await?;
    let pod = std::fs::read_to_string(root().join("corpus/residency/_pods.yaml"))?;
    for namespace in NAMESPACES {
        world.place(namespace).await?;
        let pod: Value = serde_yaml::from_str(&pod.replace("$NS", namespace))?;
        // Namespaces that opted into residency admit pods only after the API server has discovered
        // the CRDs, which it does every 30 seconds.
        until("the pod to be admitted", PATIENCE, PAUSE, || world.apply(&pod)).await?;
    }
    world.operator("one", 18141)?;
    let policies = world.all("ResidencyPolicy");
    let records = Api::namespaced_with(world.client(), "records", &kind("PrivacyDataStore"));
    until("the policies' statuses", PATIENCE, PAUSE, || async {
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
    })
    .await?;
    // The API server does not signal when it has loaded a binding, so probe each binding until it
    // gives the expected result.
    //
    // Permitted requests are probed too. A policy's own binding may be loaded while the API server
    // still holds a stale version of the binding for unknown policies, which also matched the
    // policy's namespaces. Admission policies that the operator also enforces reject nothing until
    // their parameters are loaded.
    let canaries: Vec<&Trial> = trials
        .iter()
        .filter(|t| {
            let refused = t.first && t.refused.is_some();
            t.name.starts_with("a pod is bound by hand:")
                || (refused && READ_LATER.iter().any(|c| t.name.starts_with(c)))
        })
        .collect();
    ensure!(canaries.len() > 20, "no canaries");
    let client = world.client();
    for canary in canaries {
        let answered = until("a binding to take effect", Duration::from_secs(20), PAUSE, || async {
            match corpus::run(&client, canary).await? {
                Outcome::Right => Ok(()),
                other => anyhow::bail!("{}: {other:?}", canary.name),
            }
        });
        // Leave a persistent mismatch for the corpus run to report.
        if answered.await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Checks that the API server's type checker reports no warnings for the admission policies'
/// expressions.
async fn types_are_right(world: &World) -> Result<()> {
    let resource = kube::core::ApiResource::from_gvk(&kube::core::GroupVersionKind::gvk(
        "admissionregistration.k8s.io",
        "v1",
        "ValidatingAdmissionPolicy",
    ));
    let policies: Api<DynamicObject> = Api::all_with(world.client(), &resource);
    until("the types to be checked", PATIENCE, PAUSE, || async {
        let found = policies.list(&ListParams::default()).await?;
        ensure!(!found.items.is_empty(), "there are no policies");
        for policy in &found {
            // The absence of warnings means nothing until the type checker has run.
            let looked = policy.data["status"]["observedGeneration"].is_i64();
            ensure!(looked, "{} has not been type-checked yet", policy.name_any());
        }
        Ok(found)
    })
    .await?
    .iter()
    .try_for_each(|policy| {
        let warnings = &policy.data["status"]["typeChecking"]["expressionWarnings"];
        ensure!(warnings.is_null(), "{}: {warnings}", policy.name_any());
        Ok(())
    })
}

async fn nothing_is_missed(world: &World, trials: &[Trial]) -> Result<()> {
    let (mut missed, mut alarms) = (Vec::new(), Vec::new());
    for trial in trials {
        match corpus::run(&world.client(), trial).await? {
            Outcome::Right => {}
            Outcome::Missed(how) => missed.push(format!("{}: {how}", trial.name)),
            Outcome::FalseAlarm(how) => alarms.push(format!("{}: {how}", trial.name)),
        }
    }
    let refused = trials.iter().filter(|t| t.refused.is_some()).count();
    println!(
        "{refused} violations, {} permitted; missed {}, false alarms {}",
        trials.len() - refused,
        missed.len(),
        alarms.len()
    );
    let count = |all: &[String]| u32::try_from(all.len()).map(f64::from);
    publish(&[
        Figure::new("corpus/missed", "cases", &[count(&missed)?])?,
        Figure::new("corpus/false-alarms", "cases", &[count(&alarms)?])?,
    ])?;
    ensure!(
        missed.is_empty() && alarms.is_empty(),
        "missed:\n  {}\nfalse alarms:\n  {}",
        missed.join("\n  "),
        alarms.join("\n  ")
    );
    Ok(())
}

/// With the node registration policy, only the cloud controller may set a node's location,
/// including when the node registers.
async fn registration_is_guarded(world: &World) -> Result<()> {
    let policy = "config/admission/node-registration.yaml";
    world.kubectl(&["apply", "-f", policy]).await?;
    let trials = corpus::read(&root().join("corpus/residency/guarded"))?;
    let client = world.client();
    for trial in &trials {
        // The API server does not signal when it has loaded a policy.
        until("the expected admission result", PATIENCE, PAUSE, || async {
            match corpus::run(&client, trial).await? {
                Outcome::Right => Ok(()),
                other => anyhow::bail!("{}: {other:?}", trial.name),
            }
        })
        .await?;
    }
    Ok(())
}

/// Checks invalid stores that do not violate residency and so are not in the corpus. Each error
/// must explain the fix.
async fn bad_input_is_refused(world: &World) -> Result<()> {
    let place = world.place("bad-input").await?;
    let store = |change: &dyn Fn(&mut Value)| {
        let mut store = place.manifest("bad", &[("us-west", 2)]);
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
    for (manifest, wanted) in cases {
        let refused = world.apply(&manifest).await.err();
        let refused = refused.with_context(|| format!("accepted: {manifest}"))?;
        ensure!(
            format!("{refused:#}").contains(wanted),
            "{wanted}: {refused:#}"
        );
    }
    Ok(())
}

/// A store from the corpus that was created without dry run.
struct Made {
    trial: Trial,
    namespace: String,
    name: String,
}

/// Deletes all admission policies, and creates one store for each placement case that the CRD
/// schema accepts.
///
/// The operator must report the same violation as the admission policy would, and must not create
/// pods or PVCs for the store. The operator's unit tests run all cases against its planner.
async fn without_admission(world: &World, trials: Vec<Trial>) -> Result<()> {
    world
        .kubectl(&[
            "delete",
            "validatingadmissionpolicybindings,validatingadmissionpolicies",
            "--all",
        ])
        .await?;
    let client = world.client();
    let mut stores: Vec<Made> = Vec::new();
    for (number, mut trial) in trials.into_iter().enumerate() {
        let placed = trial.name.starts_with("a store is placed");
        if !trial.first || !placed || trial.body["kind"] != "PrivacyDataStore" {
            continue;
        }
        let name = format!("case-{number}");
        trial.body["metadata"]["name"] = name.clone().into();
        let namespace = trial.body["metadata"]["namespace"].as_str();
        let namespace = namespace.context("a store's namespace")?.to_owned();
        // A deleted policy stays in effect briefly, and the API server does not signal when that
        // ends.
        until("the store to be admitted", PATIENCE, PAUSE, || async {
            let (code, message, _) = corpus::send(&client, &trial, false).await?;
            ensure!(code == 201 || code == 409, "{}: {message}", trial.name);
            Ok(())
        })
        .await?;
        stores.push(Made {
            trial,
            namespace,
            name,
        });
    }
    let refused = stores.iter().filter(|s| s.trial.refused.is_some()).count();
    ensure!(
        refused > 5 && stores.len() - refused > 3,
        "{refused} of {}",
        stores.len()
    );
    let mut wrong = Vec::new();
    for store in &stores {
        wrong.extend(store.judged(&client).await?);
    }
    for store in stores.iter().filter(|s| s.trial.refused.is_some()) {
        if store.came_to_be(&client).await? {
            wrong.push(format!("{}: pods or PVCs were created", store.trial.name));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    let unlawful = stores.iter().find(|s| s.trial.refused.is_some());
    unlawful.context("no store violates its policy")?.ends(&client).await
}

impl Made {
    fn api(&self, client: &Client) -> Api<DynamicObject> {
        Api::namespaced_with(client.clone(), &self.namespace, &kind("PrivacyDataStore"))
    }

    /// Compares the store's `Stalled` condition with the expected result, and describes any
    /// mismatch.
    async fn judged(&self, client: &Client) -> Result<Option<String>> {
        let api = self.api(client);
        let said = until("the Stalled condition", PATIENCE, PAUSE, || async {
            let store = api.get(&self.name).await?;
            condition(&store, "Stalled").context("the condition is not set yet")
        })
        .await?;
        let name = &self.trial.name;
        Ok(match &self.trial.refused {
            Some(words) if said.0 != "True" || !said.2.contains(words.as_str()) => {
                Some(format!("{name}: {said:?}"))
            }
            // A store whose policy does not exist is stalled until the policy is created.
            None if said.0 == "True" && said.1 != "PolicyNotFound" => {
                Some(format!("{name}, permitted: {said:?}"))
            }
            _ => None,
        })
    }

    async fn came_to_be(&self, client: &Client) -> Result<bool> {
        let ours = ListParams::default().labels(&format!("domicile.dev/store={}", self.name));
        let pods: Api<Pod> = Api::namespaced(client.clone(), &self.namespace);
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &self.namespace);
        let (pods, claims) = (pods.list(&ours).await?, claims.list(&ours).await?);
        Ok(!pods.items.is_empty() || !claims.items.is_empty())
    }

    /// Checks that an event reports the violation, and that the violating store can be deleted.
    async fn ends(&self, client: &Client) -> Result<()> {
        let words = self.trial.refused.as_deref().unwrap_or_default();
        let events: Api<Event> = Api::namespaced(client.clone(), &self.namespace);
        // The operator emits the event after it writes the status.
        until("an event that reports the violation", PATIENCE, PAUSE, || async {
            let all = events.list(&ListParams::default()).await?;
            let said = |e: &Event| e.note.as_ref().is_some_and(|n| n.contains(words));
            ensure!(all.iter().any(said), "no event contains {words:?}");
            Ok(())
        })
        .await?;
        let api = self.api(client);
        api.delete(&self.name, &DeleteParams::default()).await?;
        until("the store to be deleted", PATIENCE, PAUSE, || async {
            ensure!(api.get_opt(&self.name).await?.is_none(), "the store still exists");
            Ok(())
        })
        .await
    }
}
