//! Tests for the text and JSON output of `kubectl domicile requests`.

use super::*;
use serde_json::{Value, json};

fn snapshot(name: &str, counts: Result<Value, &str>) -> RequestsSnapshot {
    RequestsSnapshot {
        workflow: serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
            "metadata": { "name": name, "namespace": "records" },
            "spec": {
                "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": "p" },
                "regimes": ["eu-gdpr"], "identifiers": ["customerId"], "targets": [],
                "workers": { "pools": [] },
            },
            "status": {
                "backlog": { "open": 7, "projectedLate": 2, "nearestDeadline": "2027-02-01T00:00:00Z" },
                "conditions": [
                    { "type": "Ready", "status": "True", "reason": "AsSpecified", "message": "m", "lastTransitionTime": "2027-01-01T00:00:00Z" },
                    { "type": "DeadlinesFeasible", "status": "False", "reason": "Late", "message": "2 requests are late", "lastTransitionTime": "2027-01-01T00:00:00Z" },
                ],
            },
        }))
        .unwrap(),
        counts: counts
            .map(|v| serde_json::from_value(v).unwrap())
            .map_err(FetchError::new),
    }
}

fn now() -> Timestamp {
    "2027-01-28T00:00:00Z".parse().unwrap()
}

/// Returns counts as a gateway of an earlier release reports them.
fn legacy_counts() -> Value {
    json!({
        "at": "2027-01-28T00:00:00Z", "open": 12, "nearestDeadline": "2027-02-01T00:00:00Z",
        "requests": [{ "state": "open", "count": 12, "overdue": 0, "withinDay": 1, "withinWeek": 3, "withinMonth": 9 }],
        "targets": [target_counts("accounts", &json!({}))],
    })
}

fn target_counts(name: &str, overrides: &Value) -> Value {
    let mut target = json!({ "target": name, "regions": ["us-west"], "parked": 1, "ready": 2, "leased": 3, "waiting": 4,
        "settling": 5, "done": 6, "failing": 4, "raised": 1, "overdue": 0 });
    let overrides = overrides.as_object().unwrap().clone();
    target.as_object_mut().unwrap().extend(overrides);
    target
}

/// Returns the counts of a workflow with failing, blocked and removed targets.
fn failing_counts() -> Value {
    let mut counts = legacy_counts();
    counts["requests"].as_array_mut().unwrap().push(
        json!({ "state": "in-review", "count": 2, "overdue": 0, "withinDay": 0, "withinWeek": 0, "withinMonth": 2 }),
    );
    counts["ended"] =
        json!([{ "state": "closed", "count": 30 }, { "state": "nobody-found", "count": 4 }]);
    counts["targets"] = json!([
        target_counts(
            "library",
            &json!({ "nextTry": "2027-01-28T00:04:00Z",
            "lastFailure": { "reason": "refused", "detail": "loan refers to patron: list loan" } })
        ),
        target_counts(
            "archive",
            &json!({ "heldUp": { "reason": "missing", "detail": "there is no table reader" } })
        ),
        target_counts(
            "oldcache",
            &json!({ "retired": true, "heldUp": { "reason": "retired", "detail": "gone" } })
        ),
    ]);
    counts["findings"] = json!([{ "target": "library", "region": "us-west", "weight": "leaves-out",
        "detail": "letters shows patron and isn't listed" }]);
    counts
}

#[test]
fn shows_counts_by_state_and_target() {
    let text = render(&snapshot("consumers", Ok(legacy_counts())), now());
    let line = |prefix: &str| {
        let matching = text.lines().find(|l| l.trim_start().starts_with(prefix));
        let cells: Vec<_> = matching.unwrap().split_whitespace().skip(1).collect();
        cells.join(" ")
    };
    assert_eq!(
        line("open  "),
        "12, next deadline 2027-02-01 00:00 UTC (in 4 days)"
    );
    assert!(
        text.contains(&format!(
            "{:<18} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "open", 12, 9, 3, 1, 0
        )),
        "{text}"
    );
    assert_eq!(line("accounts"), "7 3 5 4 1 0");
    assert!(text.contains("DeadlinesFeasible=False: 2 requests are late"));
    assert!(!text.contains("Ready=True"));
}

#[test]
fn shows_target_failures_and_required_actions() {
    let text = render(&snapshot("consumers", Ok(failing_counts())), now());
    for line in [
        "ended    30 closed, 4 nobody-found (in the last 24 hours)",
        "target library is failing for 4 request(s): loan refers to patron: list loan (error category: refused; next retry in 4 minutes)",
        "target archive is failing for all requests: there is no table reader (error category: missing; retrying every few seconds)",
        "target oldcache was removed from the workflow, but requests are still waiting for it (15)",
        "https://consumers-gateway.records.svc:8443/v1/targets/oldcache/retire -d '{\"reason\": \"switched-off\"}'",
        "in review (2): no target had data for the data subject",
        "rules of target library (us-west): omission: letters shows patron and isn't listed",
    ] {
        assert!(text.contains(line), "{line} in\n{text}");
    }
}

#[test]
fn shows_grant_of_store_as_pending() {
    let remedy = domicile_requests::model::PENDING_GRANT;
    let detail = format!("the worker's role cannot delete from customer: {remedy}");
    let failure = json!({ "reason": "refused", "detail": detail });
    let mut counts = legacy_counts();
    counts["targets"] = json!([
        target_counts("a", &json!({ "heldUp": failure })),
        target_counts("b", &json!({ "lastFailure": failure })),
    ]);
    counts["findings"] =
        json!([{ "target": "a", "region": "us-west", "weight": "fails", "detail": detail }]);
    let text = render(&snapshot("consumers", Ok(counts)), now());
    for start in [
        "target a is waiting",
        "target b is waiting",
        "rules of target a (us-west): pending",
    ] {
        assert!(text.contains(&format!("{start}: {detail}\n")), "{text}");
    }
}

#[test]
fn lists_requests_that_need_manual_action() {
    let mut counts = legacy_counts();
    let state = |state: &str, count: u64| json!({ "state": state, "count": count, "overdue": 0, "withinDay": 0, "withinWeek": 0, "withinMonth": 0 });
    counts["requests"] = json!([state("in-review", 5), state("ready", 2)]);
    let by_kind = |kind: &str, state: &str, count: u64| json!({ "kind": kind, "state": state, "count": count, "overdue": 0 });
    counts["others"] = json!([
        by_kind("access", "in-review", 1),
        by_kind("access", "ready", 2),
        by_kind("correction", "in-review", 2),
        by_kind("opt-out", "in-review", 1),
    ]);
    counts["targets"] = json!([target_counts("accounts", &json!({ "exports": true }))]);
    let text = render(&snapshot("consumers", Ok(counts)), now());
    for line in [
        "in review (2): no target had data",
        "manual action needed (3): corrections and opt-outs",
        "ready for delivery (2): exports",
        "accounts (exports) ",
    ] {
        assert!(text.contains(line), "{line} in\n{text}");
    }
}

#[test]
fn sanitizes_untrusted_text_and_omits_unsafe_command() {
    let mut counts = failing_counts();
    let malicious = "a\u{1b}[2Jb\nReady=True\u{202e}c";
    counts["targets"][0]["lastFailure"]["detail"] = json!(malicious);
    counts["targets"][1]["heldUp"]["detail"] = json!(malicious);
    counts["targets"][2]["target"] = json!("x; reboot");
    let outputs = [
        render(&snapshot("consumers", Ok(counts.clone())), now()),
        workflow_list::render(&[snapshot("consumers", Ok(counts))], None),
    ];
    for text in outputs {
        assert!(!text.contains(['\u{1b}', '\u{202e}']), "{text:?}");
        assert!(text.contains("[2Jb Ready=True"), "{text}");
        assert!(!text.contains("curl"), "{text}");
    }
}

#[test]
fn falls_back_to_status_without_gateway() {
    let text = render(
        &snapshot("consumers", Err("you may not use pods/proxy here")),
        now(),
    );
    assert!(
        text.contains(
            "failed to query a gateway (you may not use pods/proxy here); showing the counts from the workflow's status:"
        )
    );
    assert!(
        text.contains("open     7") && text.contains("late     2"),
        "{text}"
    );
}

#[test]
fn lists_workflows_with_main_problem() {
    let mut healthy = snapshot("well", Ok(legacy_counts()));
    healthy.workflow.status = None;
    let mut stalled = snapshot("stalled", Err("no gateway runs"));
    let conditions = &mut stalled.workflow.status.as_mut().unwrap().conditions;
    conditions[0].status = "False".to_owned();
    conditions[0].message = "its keys are lost".to_owned();
    let snapshots = [healthy, snapshot("stuck", Ok(failing_counts())), stalled];
    let text = workflow_list::render(&snapshots, Some("records"));
    let rows: Vec<String> = text
        .lines()
        .map(|l| l.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect();
    assert_eq!(
        rows,
        [
            "WORKFLOW OPEN IN REVIEW FAILING LATE MESSAGE",
            "well 12 0 4 0",
            "stuck 12 2 15 2 archive: there is no table reader",
            "stalled 7 ? ? 2 its keys are lost",
        ]
    );
    assert!(workflow_list::render(&snapshots, None).contains("\nrecords/well "));
    assert!(workflow_list::render(&[], Some("records")).contains("use -A to list all namespaces"));
}

#[test]
fn formats_past_and_future_deadlines() {
    let at = |text: &str| Some(text.parse().unwrap());
    for (at, expected) in [
        (None, "none"),
        (
            at("2027-01-27T12:00:00Z"),
            "2027-01-27 12:00 UTC (12 hours ago)",
        ),
        (
            at("2027-01-28T00:30:00Z"),
            "2027-01-28 00:30 UTC (in 30 minutes)",
        ),
    ] {
        assert_eq!(format_deadline(at, now()), expected);
    }
}

#[test]
fn shows_request_with_evidence() {
    let request = json!({
        "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "deletion", "state": "open", "regimes": ["us-ca-ccpa", "us-va"],
        "channel": "api", "receivedAt": "2027-01-01T00:00:00Z", "answerBy": "2027-02-01T00:00:00Z",
        "heldUp": { "reason": "rules-leave-out", "detail": "the rules leave out letters" },
        "steps": [
            { "target": "accounts", "regions": ["us-west"], "state": "done", "attempts": 1, "failures": 0, "outcome": "absent",
              "found": true, "evidence": { "rows": { "customer": 1 }, "readAt": "2027-01-01T00:00:01Z" },
              "omissions": [
                  { "about": "audit.history", "accepted": { "reason": "Retained", "because": "tax law" } },
                  { "about": "audit.old", "accepted": { "reason": "NoPersonalData" } },
                  { "about": "letters", "detail": "list it" },
              ] },
            { "target": "photos", "regions": ["us-west"], "state": "done", "attempts": 1, "failures": 0, "outcome": "bounded",
              "until": "2027-01-31T00:00:00Z" },
            { "target": "mails", "regions": ["us-west"], "state": "waiting", "attempts": 2, "failures": 2,
              "lastFailure": "refused", "detail": "the stream\nis sealed" },
            { "target": "sessions", "regions": ["us-west"], "state": "ready", "attempts": 0, "failures": 0 },
            { "target": "search", "regions": ["us-west"], "state": "ready", "attempts": 0, "failures": 0,
              "heldUp": { "reason": "holds-missing", "detail": "erasures are suspended" } },
        ],
    });
    let request: Request = serde_json::from_value(request).unwrap();
    let document = json::request(&request);
    assert_eq!(document["deadline"], "2027-02-01T00:00:00Z");
    assert_eq!(
        document["steps"][0]["evidence"]["rows"],
        json!({ "customer": 1 })
    );
    assert_eq!(document["steps"][1]["until"], "2027-01-31T00:00:00Z");
    assert_eq!(
        document["steps"][2]["lastFailure"],
        json!({ "reason": "refused", "detail": "the stream\nis sealed" })
    );
    assert_eq!(document["steps"][4]["heldUp"]["reason"], "holds-missing");
    assert!(document.get("channel").is_none(), "{document}");
    let text = request_details::render(&request, now());
    assert_eq!(
        text,
        "\
019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11  deletion, open
  laws      us-ca-ccpa, us-va
  received  2027-01-01 00:00 UTC
  due       2027-02-01 00:00 UTC (in 4 days)
  blocked   the rules leave out letters

  accounts           absent
    rows: 1 in customer
    read at: 2027-01-01 00:00:01 UTC
    not covered: audit.history (Retained: tax law)
    not covered: audit.old (NoPersonalData)
    not covered: letters (omission not accepted): list it

  photos             bounded until 2027-01-31 00:00 UTC

  mails              waiting: refused: the stream is sealed

  sessions           ready

  search             ready: holds-missing: erasures are suspended
"
    );
}

#[test]
fn warns_about_possible_secrets_in_export() {
    let request = json!({
        "id": "019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11", "kind": "access", "state": "ready", "regimes": ["eu-gdpr"], "channel": "api",
        "receivedAt": "2027-01-01T00:00:00Z", "answerBy": "2027-02-01T00:00:00Z",
        "steps": [{
            "target": "accounts", "regions": ["r"], "state": "done", "attempts": 1, "failures": 0, "outcome": "exported",
            "possibleSecrets": ["customer.password_hash", "customer.ssn"],
        }],
    });
    let request: Request = serde_json::from_value(request).unwrap();
    let text = request_details::render(&request, now());
    assert_eq!(
        json::saved_export(Path::new("a.zip"), 9, &Ok(request)),
        json!({
            "file": "a.zip", "bytes": 9, "secretCheckError": null,
            "possibleSecrets": [{ "target": "accounts", "fields": ["customer.password_hash", "customer.ssn"] }],
        })
    );
    let unchecked = json::saved_export(Path::new("a.zip"), 9, &Err(anyhow::anyhow!("forbidden")));
    assert!(unchecked["possibleSecrets"].is_null() && unchecked["secretCheckError"] == "forbidden");
    let warning = "\nwarning: the export of target accounts may contain secrets: customer.password_hash, customer.ssn. ";
    assert!(text.contains(warning), "{text}");
}

#[test]
fn workflow_json_has_gateway_counts_or_status_backlog() {
    let document = json::workflow(&snapshot("consumers", Ok(failing_counts())));
    let counts = &document["counts"];
    assert_eq!(
        (&counts["open"], &counts["nearestDeadline"]),
        (&json!(12), &json!("2027-02-01T00:00:00Z"))
    );
    assert_eq!(counts["states"][0]["withinWeek"], 3);
    assert_eq!(counts["targets"][0]["pending"], 7);
    assert_eq!(counts["targets"][0]["nextTry"], "2027-01-28T00:04:00Z");
    assert_eq!(
        counts["needsAction"],
        json!({ "omissions": 0, "noMatch": 2, "manual": 0, "delivery": 0 })
    );
    assert_eq!(document["conditions"][0]["type"], "DeadlinesFeasible");
    let document = json::workflow(&snapshot("consumers", Err("forbidden")));
    assert!(document["counts"].is_null() && document["gatewayError"] == "forbidden");
    assert_eq!(
        document["backlog"],
        json!({ "open": 7, "nearestDeadline": "2027-02-01T00:00:00Z", "projectedLate": 2 })
    );
}

#[test]
fn list_json_has_null_for_unknown_counts() {
    assert_eq!(
        json::list(&[snapshot("consumers", Err("forbidden"))]),
        json!({ "items": [{
            "namespace": "records", "name": "consumers", "open": 7, "inReview": null, "failing": null, "late": 2,
            "message": "2 requests are late",
        }] })
    );
    assert_eq!(json::list(&[]), json!({ "items": [] }));
}
