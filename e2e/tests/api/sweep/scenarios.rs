//! The scenarios: what a user changes, and what must exist afterward.
//!
//! A *track* is a sequence of scenarios in which each starts from the result of the previous one,
//! which saves the cost of a separate setup.

use anyhow::{Context, Result, ensure};
use domicile::api::labels;
use hyper::Method;
use serde_json::{Value, json};

use super::namespace::{
    DEPLOYMENTS, LOCATIONS, PODS, POLICIES, PVCS, RunNamespace, SECRETS, STORES, WORKFLOWS,
    is_ready, is_terminating, items, label, name_of, text,
};

pub(super) struct Scenario {
    pub(super) name: &'static str,
    changes: fn() -> Vec<Change>,
    /// The instances that run afterward. Without any, the store must be gone.
    instances: &'static str,
    pvcs: &'static str,
    /// Whether the store is `Ready` afterward.
    ready: bool,
    deployments: &'static str,
    /// A collection, and a text that the change must leave in each of its objects.
    effect: Option<(&'static str, &'static str)>,
}

enum Change {
    Create(&'static str, Value),
    /// A collection, the name of an object, and a merge patch.
    Patch(&'static str, &'static str, Value),
    DeleteAll(&'static str),
}

const THREE_INSTANCES: &str = "db-1 db-2 db-3";

const fn scenario(
    name: &'static str,
    instances: &'static str,
    changes: fn() -> Vec<Change>,
) -> Scenario {
    Scenario {
        name,
        changes,
        instances,
        pvcs: instances,
        ready: true,
        deployments: "",
        effect: None,
    }
}

pub(super) static TRACKS: [&[Scenario]; 2] = [
    &[
        scenario("create", THREE_INSTANCES, || {
            vec![
                create_policy(),
                create_store(json!({ "deletionPolicy": "Delete" })),
            ]
        }),
        scenario("scale-up", "db-1 db-2 db-3 db-4", || {
            vec![patch_store(&json!({ "placement": placement(3) }))]
        }),
        scenario("scale-down", THREE_INSTANCES, || {
            vec![patch_store(&json!({ "placement": placement(2) }))]
        }),
        Scenario {
            effect: Some((PODS, "300Mi")),
            ..scenario("rolling-update", THREE_INSTANCES, change_pod_template)
        },
        scenario("delete", "", || vec![Change::DeleteAll(STORES)]),
    ],
    &[
        Scenario {
            effect: Some((STORES, r#""restored":"#)),
            ..scenario("restore", THREE_INSTANCES, restore_store)
        },
        Scenario {
            ready: false,
            ..scenario("narrow-policy", "db-1 db-2", narrow_policy)
        },
        Scenario {
            deployments: "dsar-rights-gateway dsar-rights-worker-us-east dsar-rights-worker-us-west",
            ..scenario("create-workflow", "db-1 db-2", create_workflow)
        },
        Scenario {
            deployments: "dsar-rights-desk dsar-rights-gateway dsar-rights-worker-us-west",
            ..scenario("change-workflow", "db-1 db-2", change_workflow)
        },
        Scenario {
            pvcs: "db-1 db-2",
            ..scenario("delete-retaining", "", delete_workflow_and_store)
        },
    ],
];

/// Returns the index of a scenario's track, and its position in that track.
pub(super) fn locate(name: &str) -> Result<(usize, usize)> {
    let mut tracks = TRACKS.iter().enumerate();
    let found =
        tracks.find_map(|(index, track)| Some((index, track.iter().position(|s| s.name == name)?)));
    found.with_context(|| format!("there is no scenario {name}"))
}

impl Scenario {
    pub(super) async fn apply(&self, namespace: &RunNamespace) -> Result<()> {
        for change in (self.changes)() {
            let (method, path, body) = match change {
                Change::Create(collection, object) => (Method::POST, collection.to_owned(), object),
                Change::Patch(collection, name, patch) => {
                    (Method::PATCH, format!("{collection}/{name}"), patch)
                }
                Change::DeleteAll(collection) => {
                    (Method::DELETE, collection.to_owned(), Value::Null)
                }
            };
            namespace
                .send(method, &format!("{path}?fieldValidation=Strict"), &body)
                .await?;
        }
        Ok(())
    }

    /// Checks the expected result, which includes that Kubernetes and the simulated instances have
    /// nothing left to do.
    pub(super) async fn check_result(&self, namespace: &RunNamespace) -> Result<()> {
        let stores = namespace.list(STORES).await?;
        let is_deleted = self.instances.is_empty();
        match stores.first() {
            Some(store) if !is_deleted => self.check_store(namespace, store).await?,
            store => ensure!(
                store.is_none() && is_deleted,
                "the number of stores is {}",
                stores.len()
            ),
        }
        if let Some((collection, effect)) = self.effect {
            for object in namespace.list(collection).await? {
                ensure!(
                    object.to_string().contains(effect),
                    "{} lacks {effect}",
                    name_of(&object)
                );
            }
        }
        // The PVCs of a deleted store wait for the garbage collector to delete the pods.
        let mut pvcs = namespace.list(PVCS).await?;
        pvcs.retain(|pvc| !(is_deleted && is_terminating(pvc)));
        ensure!(
            join_names(&pvcs) == self.pvcs,
            "the PVCs are [{}], not [{}]",
            join_names(&pvcs),
            self.pvcs
        );
        Ok(())
    }

    async fn check_store(&self, namespace: &RunNamespace, store: &Value) -> Result<()> {
        let status = &store["status"];
        ensure!(
            is_observed(store) && is_ready(store) == self.ready,
            "the store reports {}",
            status["conditions"][0]
        );
        let pods = namespace.list(PODS).await?;
        ensure!(pods.iter().all(is_ready), "not all pods are ready");
        let (others, instances): (Vec<_>, Vec<_>) = pods
            .into_iter()
            .partition(|pod| label(pod, labels::INSTANCE).is_empty());
        ensure!(
            join_names(&instances) == self.instances,
            "the instances are [{}]",
            join_names(&instances)
        );
        for pod in &instances {
            let id = format!("{}/{:.8}", name_of(pod), text(&pod["metadata"]["uid"]));
            let has_reported = items(&status["instances"])
                .any(|i| i["id"] == id && i["term"] == status["configuration"]["term"]);
            ensure!(has_reported, "instance {id} has not reported its status");
        }
        let deployments = namespace.list(DEPLOYMENTS).await?;
        ensure!(
            join_names(&deployments) == self.deployments,
            "the Deployments are [{}]",
            join_names(&deployments)
        );
        let mut replicas = 0;
        for deployment in &deployments {
            let desired = deployment["spec"]["replicas"].as_u64().unwrap_or(0);
            let counts = ["replicas", "updatedReplicas", "availableReplicas"]
                .map(|count| deployment["status"][count].as_u64().unwrap_or(0));
            ensure!(
                is_observed(deployment) && counts == [desired; 3],
                "Deployment {} is not rolled out",
                name_of(deployment)
            );
            replicas += desired;
        }
        ensure!(
            others.len() as u64 == replicas,
            "the workflow's pods are [{}]",
            join_names(&others)
        );
        Ok(())
    }
}

fn is_observed(object: &Value) -> bool {
    object["status"]["observedGeneration"] == object["metadata"]["generation"]
}

fn join_names(objects: &[Value]) -> String {
    objects.iter().map(name_of).collect::<Vec<_>>().join(" ")
}

fn resource(kind: &str, name: &str, spec: &Value) -> Value {
    json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

fn permits(standby_regions: &[&str]) -> Value {
    json!([
        { "data": "Primary", "regions": ["us-west"] }, { "data": "Standby", "regions": standby_regions },
        { "data": "Gateway", "regions": ["us-west"] }, { "data": "Worker", "regions": ["us-west", "us-east"] },
    ])
}

fn create_policy() -> Change {
    let spec = json!({ "basis": "Contract", "citation": "Annex 2", "onViolation": "FenceAndErase", "permits": permits(&["us-west", "us-east"]) });
    Change::Create(POLICIES, resource("ResidencyPolicy", "NS", &spec))
}

fn narrow_policy() -> Vec<Change> {
    vec![Change::Patch(
        POLICIES,
        "NS",
        json!({ "spec": { "permits": permits(&["us-west"]) } }),
    )]
}

fn placement(in_west: u32) -> Value {
    json!([{ "region": "us-west", "instances": in_west }, { "region": "us-east", "instances": 1 }])
}

fn create_store(mut spec: Value) -> Change {
    spec["residencyPolicyRef"] = json!({ "name": "NS" });
    spec["placement"] = placement(2);
    spec["storage"] = json!({ "size": "1Gi" });
    Change::Create(STORES, resource("PrivacyDataStore", "db", &spec))
}

fn patch_store(spec: &Value) -> Change {
    Change::Patch(STORES, "db", json!({ "spec": spec }))
}

fn change_pod_template() -> Vec<Change> {
    let spec = json!({ "resources": { "requests": { "memory": "300Mi" } } });
    vec![patch_store(&spec)]
}

fn restore_store() -> Vec<Change> {
    let secret = |name: &str| {
        Change::Create(
            SECRETS,
            json!({ "metadata": { "name": name }, "stringData": { "key": name } }),
        )
    };
    let key = json!({ "secretKeyRef": { "name": "bucket", "key": "key" } });
    // Only the restore container needs the bucket. The Region does not list this endpoint, so the
    // operator does not contact it.
    let location = json!({ "region": "us-west", "type": "S3", "s3": {
        "bucket": "backups", "endpoint": "https://objects.invalid", "signingRegion": "us-west-2",
        "accessKeyIdFrom": key, "secretAccessKeyFrom": key,
    } });
    vec![
        create_policy(),
        secret("bucket"),
        secret("lost-backup-keys"),
        Change::Create(LOCATIONS, resource("BackupLocation", "west", &location)),
        create_store(
            json!({ "deletionPolicy": "Retain", "restore": { "store": "lost", "locationRef": { "name": "west" } } }),
        ),
    ]
}

fn create_workflow() -> Vec<Change> {
    // With an existing keys Secret, the operator does not wait for the ledger.
    let keys = json!({
        "metadata": { "name": "dsar-rights-keys", "labels": { labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::WORKFLOW: "dsar" } },
        "stringData": { "hash": "h".repeat(32) },
    });
    let workflow = json!({
        "ledgerRef": { "name": "db" }, "residencyPolicyRef": { "name": "NS" }, "regimes": ["us-va"], "identifiers": ["id"],
        "targets": [{ "name": "accounts", "type": "PostgreSQL", "postgresql": {
            "storeRef": { "name": "db" }, "erase": [{ "table": "customer", "where": { "id": "id" } }],
        } }],
        "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 1 }, { "region": "us-east", "min": 1, "max": 1 }] },
    });
    vec![
        patch_store(&json!({ "placement": [{ "region": "us-west", "instances": 2 }] })),
        Change::Create(SECRETS, keys),
        Change::Create(WORKFLOWS, resource("RightsWorkflow", "dsar", &workflow)),
    ]
}

fn change_workflow() -> Vec<Change> {
    let spec = json!({
        "regimes": ["us-va", "us-co"], "desk": {}, "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 1 }] },
    });
    vec![Change::Patch(WORKFLOWS, "dsar", json!({ "spec": spec }))]
}

fn delete_workflow_and_store() -> Vec<Change> {
    // Without a ledger, the operator cannot verify that no request is open.
    let abandon = json!({ "metadata": { "annotations": { labels::ABANDON_REQUESTS: "true" } } });
    vec![
        Change::Patch(WORKFLOWS, "dsar", abandon),
        Change::DeleteAll(STORES),
        Change::DeleteAll(WORKFLOWS),
    ]
}
