//! Tests for the output of `explain workflow`.

use super::*;

fn now() -> Timestamp {
    "2026-11-30T00:00:00Z".parse().unwrap()
}

fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({ "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z" })
}

fn workflow(status: &Value) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
        "metadata": { "name": "consumers", "namespace": "records" },
        "spec": {
            "ledgerRef": { "name": "books" }, "residencyPolicyRef": { "name": "p" },
            "regimes": ["eu-gdpr"], "identifiers": ["customerId"], "targets": [],
            "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 4 }, { "region": "us-east", "min": 0, "max": 2 }] },
        },
        "status": status,
    })
}

/// Returns a worker Deployment whose `replicas` field is owned by the field manager `manager`.
fn deployment(region: &str, replicas: i32, ready: i32, manager: &str) -> Arc<Deployment> {
    let object = json!({
        "metadata": {
            "name": format!("consumers-rights-worker-{region}"), "namespace": "records",
            "managedFields": [{ "manager": manager, "operation": "Update", "fieldsV1": { "f:spec": { "f:replicas": {} } } }],
        },
        "spec": { "replicas": replicas, "selector": {}, "template": {} },
        "status": { "readyReplicas": ready },
    });
    Arc::new(serde_json::from_value(object).unwrap())
}

fn snapshot(workflow: Value, deployments: Option<Vec<Arc<Deployment>>>) -> WorkflowSnapshot {
    WorkflowSnapshot {
        workflow: serde_json::from_value(workflow).unwrap(),
        deployments,
    }
}

fn busy_workflow() -> Value {
    workflow(&json!({
        "backlog": { "open": 1204, "projectedLate": 30, "nearestDeadline": "2026-12-04T09:00:00Z" },
        "pools": [
            { "region": "us-east", "desired": 0, "needed": 0, "ready": 0, "reason": "because there is no pending work" },
            { "region": "us-west", "desired": 4, "needed": 9, "ready": 1,
              "reason": "bounded by the pool's min or max (1204 steps for target accounts are due by 2026-12-04 09:00 UTC)" },
        ],
        "conditions": [
            condition("Ready", "True", "AsSpecified", "all is there"),
            condition("BacklogKnown", "True", "AsSpecified", "the ledger is read"),
            condition("Scaled", "True", "AsSpecified", "as many as needed"),
            condition("DeadlinesFeasible", "False", "TooFewWorkers", "raise max before 2026-12-03 12:00 UTC"),
        ],
    }))
}

#[test]
fn explains_pools_conditions_and_actions() {
    let operator_manager = domicile_api::names::OPERATOR_FIELD_MANAGER;
    let deployments = vec![
        deployment("us-west", 4, 1, operator_manager),
        deployment("us-east", 0, 0, operator_manager),
    ];
    let expected = "\
records/consumers  the operator scales the workers to meet the deadlines (scaling: Enforce)
  1204 open, next deadline 2026-12-04 09:00 UTC (in 4 days); 30 overdue or projected to be late

  REGION   NEEDED  DESIRED  REPLICAS  READY  MIN  MAX
  us-west  9       4        4         1      1    4
  us-east  0       0        0         0      0    2
  us-east: 0 workers, because there is no pending work
  us-west: 4 workers, bounded by the pool's min or max (1204 steps for target accounts are due by 2026-12-04 09:00 UTC)

  DeadlinesFeasible  False    raise max before 2026-12-03 12:00 UTC
  Scaled             True     as many as needed
  BacklogKnown       True     the ledger is read

RECOMMENDED ACTIONS
  raise max in spec.workers.pools (the workflow's DeadlinesFeasible condition shows how soon the extra workers are needed): \
    kubectl -n records edit rwf consumers
  3 of 4 workers in us-west are not ready. If this persists, run: \
    kubectl -n records describe pods -l domicile.dev/workflow=consumers,domicile.dev/region=us-west
";
    assert_eq!(
        render(&snapshot(busy_workflow(), Some(deployments)), now()),
        expected
    );
}

#[test]
fn recommends_take_replicas_when_scaled_externally() {
    let mut workflow = busy_workflow();
    workflow["status"]["conditions"] = json!([condition(
        "Scaled",
        "False",
        "SetElsewhere",
        "an autoscaler sets it"
    )]);
    let deployments = vec![deployment("us-west", 3, 3, "kube-controller-manager")];
    let text = render(&snapshot(workflow.clone(), Some(deployments)), now());
    assert!(
        text.contains(
            "kubectl -n records annotate rwf consumers domicile.dev/take-replicas=us-west\n"
        ),
        "{text}"
    );
    assert!(
        text.contains("us-east  0       0        none yet "),
        "{text}"
    );
    // If Deployments cannot be listed, the command has a placeholder for the region.
    let text = render(&snapshot(workflow, None), now());
    assert!(
        text.contains("domicile.dev/take-replicas=REGION\n"),
        "{text}"
    );
    assert!(
        text.contains("us-west  9       4        ?         1 "),
        "{text}"
    );
}

#[test]
fn recommends_fixing_what_blocks_requests() {
    let mut workflow = busy_workflow();
    workflow["status"]["backlog"]["projectedLate"] = json!(0);
    for (reason, command) in [
        ("TargetFails", "kubectl domicile requests consumers"),
        ("LedgerNotWritable", "kubectl domicile status books"),
        ("WorkersMissing", "kubectl -n records describe deployments"),
    ] {
        workflow["status"]["conditions"] = json!([
            condition("DeadlinesFeasible", "False", reason, "fix sessions"),
            condition("TargetsReady", "False", "TargetFails", "timed out"),
        ]);
        let snapshot = snapshot(workflow.clone(), None);
        let text = render(&snapshot, now());
        for part in [
            "; the number of late requests is unknown\n",
            "TargetsReady       False    timed out\n",
            &format!("RECOMMENDED ACTIONS\n  fix sessions. For details, run: {command}"),
        ] {
            assert!(text.contains(part), "{part} in\n{text}");
        }
        assert_eq!(to_json(&snapshot)["backlog"]["projectedLate"], Value::Null);
    }
}

#[test]
fn reports_unknown_values() {
    let mut ledger_unreachable = busy_workflow();
    ledger_unreachable["status"]["conditions"] = json!([
        condition(
            "BacklogKnown",
            "False",
            "LedgerUnreachable",
            "connection refused"
        ),
        condition("DeadlinesFeasible", "Unknown", "Unknown", "who knows"),
    ]);
    let text = render(&snapshot(ledger_unreachable, Some(vec![])), now());
    for part in [
        "; the number of late requests is unknown\n",
        "BacklogKnown       False    connection refused\n",
        "kubectl domicile status books -n records\n",
    ] {
        assert!(text.contains(part), "{part} in\n{text}");
    }
    let without_status = render(&snapshot(workflow(&json!({})), Some(vec![])), now());
    for part in [
        "the number of open requests is unknown",
        "us-west  ?       ?        none yet  ?      1    4\n",
        "the operator has not reported a status yet\n",
        "RECOMMENDED ACTIONS\n  wait for the first reconcile.",
    ] {
        assert!(without_status.contains(part), "{part} in\n{without_status}");
    }
}

#[test]
fn reports_recommend_mode_and_paused_workflow() {
    let mut idle = workflow(&json!({
        "backlog": { "open": 0, "projectedLate": 0 },
        "conditions": [condition("Ready", "True", "AsSpecified", "all is there")],
    }));
    idle["spec"]["workers"]["scaling"] = json!("Recommend");
    let text = render(&snapshot(idle.clone(), Some(vec![])), now());
    assert!(
        text.contains("(scaling: Recommend)\n  no open requests\n"),
        "{text}"
    );
    assert!(text.ends_with("RECOMMENDED ACTIONS\n  none\n"), "{text}");
    idle["metadata"]["annotations"] = json!({ "domicile.dev/pause": "true" });
    let text = render(&snapshot(idle, Some(vec![])), now());
    assert!(
        text.contains("annotate rwf consumers domicile.dev/pause-\n"),
        "{text}"
    );
}

#[test]
fn json_has_numbers_and_null_for_unknown_values() {
    let deployments = vec![deployment(
        "us-west",
        4,
        4,
        domicile_api::names::OPERATOR_FIELD_MANAGER,
    )];
    let document = to_json(&snapshot(busy_workflow(), Some(deployments)));
    assert_eq!(
        document["backlog"],
        json!({ "open": 1204, "nearestDeadline": "2026-12-04T09:00:00Z", "projectedLate": 30 })
    );
    for (key, count) in [
        ("needed", 9),
        ("desired", 4),
        ("replicas", 4),
        ("ready", 1),
        ("min", 1),
        ("max", 4),
    ] {
        assert_eq!(document["pools"][0][key], count, "{key}");
    }
    assert_eq!(document["conditions"][0]["reason"], "TooFewWorkers");
    assert_eq!(document["recommendedActions"].as_array().unwrap().len(), 1);
    let mut unknown = busy_workflow();
    unknown["status"]["conditions"] =
        json!([condition("DeadlinesFeasible", "Unknown", "Unknown", "m")]);
    let document = to_json(&snapshot(unknown, None));
    assert!(
        document["backlog"]["projectedLate"].is_null()
            && document["pools"][0]["replicas"].is_null()
    );
    assert_eq!(document["recommendedActions"], json!([]));
}
