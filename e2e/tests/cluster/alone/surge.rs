//! Tests that deletions are executed in PostgreSQL and Redis, and verified, while their rate rises
//! and the primary fails.
//!
//! The test looks for remaining data directly in the tables and keys, and reads the ledger as the
//! superuser. It does not rely on Domicile's own code to verify Domicile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_benchmarks::rights::surge::{self, LoadProfile};
use domicile_benchmarks::rights::workflow::{query_ledger, workflows};
use domicile_benchmarks::rights::{sessions, subjects};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, wait_for};
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{DeleteParams, DynamicObject, ListParams, LogParams};

use crate::shared::rights::{start_workflow, wait_for_closed};
use crate::{DEFAULT_PLACEMENT, POLL_INTERVAL};

#[tokio::test]
async fn deletions_close_with_evidence_during_surge_and_failover() -> Result<()> {
    const SUBJECT_COUNT: usize = 600;
    /// The surge erases the data subjects from this one to the last.
    const SURGE_START: usize = 501;
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-rights").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |_| {}))
        .await?;
    sessions::start(&scope, "us-west-2").await?;
    scope.wait_for_ready("consumers").await?;
    scope.start_client("app", "us-east-1", "consumers").await?;
    subjects::populate(&scope, "app", SUBJECT_COUNT).await?;
    check_discovery(&scope).await?;
    exhaust_connection_slots(&scope).await?;
    let workflow = subjects::workflow_manifest(&scope.namespace, "consumers", POLICY, "us-west");
    let gateway = start_workflow(&scope, &workflow).await?;

    // Start with a single request, to observe its latency.
    let started_at = Instant::now();
    let mut client = gateway.client();
    let first = client
        .submit(
            "first",
            &subjects::erasure_request(1),
            Duration::from_secs(30),
        )
        .await?;
    wait_for_closed(
        &gateway,
        std::slice::from_ref(&first),
        "closed",
        Duration::from_secs(60),
    )
    .await?;
    println!(
        "one request, submitted to closed: {:.3} s",
        started_at.elapsed().as_secs_f64()
    );
    let force_delete = DeleteParams::default().grace_period(0);
    scope
        .api::<Pod>()
        .delete(CONNECTION_HOG_POD, &force_delete)
        .await?;
    wait_until(
        "the abandoned sessions to be closed",
        DEFAULT_TIMEOUT,
        POLL_INTERVAL,
        || scope.client_sql("app", "SELECT 1"),
    )
    .await?;
    assert_eq!(
        subjects::count_remaining(&scope, "app", 1, 1).await?,
        [0, 0, 0]
    );

    // Reusing an idempotency key returns the same request. Reusing it with a different body is a
    // conflict.
    let repeated = client
        .submit(
            "first",
            &subjects::erasure_request(1),
            Duration::from_secs(30),
        )
        .await?;
    assert_eq!(repeated, first);
    let conflict = client
        .request(
            "POST",
            "/v1/requests",
            Some("first"),
            Some(&subjects::erasure_request(2)),
        )
        .await?;
    assert_eq!(conflict.status, 409, "{}", conflict.body);

    // Ramp up the load while the primary's pod is killed. Unoptimized binaries on two slow CPUs
    // cannot serve much more. `make bench-rights` tests high rates.
    let load = LoadProfile {
        rates: (5.0, 20.0),
        phases: [2, 4, 2].map(Duration::from_secs),
        request_timeout: DEFAULT_TIMEOUT,
        latency_floor: 0.25,
    };
    let outcome = surge::run_with_failover(&scope, "consumers", &gateway, load, "person", |n| {
        SURGE_START + n
    })
    .await?;
    // Only print the count. Test machines are shared, so `make bench-rights` measures it.
    println!(
        "{} requests had to be retried",
        outcome.stats.throttled_requests
    );
    let mut ids: Vec<String> = outcome.samples.into_iter().map(|s| s.id).collect();
    ids.push(first);
    let erased = ids.len();
    ensure!(erased == 101, "{erased} requests");
    let closed = wait_for_closed(&gateway, &ids, "closed", DEFAULT_TIMEOUT).await?;
    println!(
        "{erased} requests with a killed primary: closed {:.1} s after the first",
        started_at.elapsed().as_secs_f64()
    );

    // Verify in the targets themselves, not in Domicile's responses.
    assert_eq!(
        subjects::count_remaining(&scope, "app", SURGE_START, SUBJECT_COUNT).await?,
        [0, 0, 0]
    );
    let remaining = SUBJECT_COUNT - erased;
    assert_eq!(
        subjects::count_remaining(&scope, "app", 2, SURGE_START - 1).await?,
        [remaining, remaining * 4, remaining * 2],
        "another data subject's data was deleted"
    );
    for (id, request) in &closed {
        let steps = request["steps"].as_array().context("no steps")?;
        let mut names: Vec<&str> = steps.iter().filter_map(|s| s["target"].as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, ["accounts", "sessions"], "{id}");
        for step in steps {
            let outcome = step["outcome"].as_str().unwrap_or_default();
            assert!(["absent", "bounded"].contains(&outcome), "{id}: {step}");
            assert!(
                step["evidence"].as_object().is_some_and(|e| !e.is_empty()),
                "{id}: {step}"
            );
        }
    }

    ensure_no_identifier_leaks(&scope).await?;
    // A namespace does not finish terminating while the status counts open requests.
    let is_idle = |w: &DynamicObject| w.data["status"]["backlog"]["open"] == 0;
    let idle = wait_for(workflows(&scope), "consumers", is_idle);
    tokio::time::timeout(DEFAULT_TIMEOUT, idle)
        .await
        .context("the status still counts open requests")??;
    scope.remove_in_background().await
}

/// The name of the client pod that occupies all connection slots.
const CONNECTION_HOG_POD: &str = "connection-hog";

/// Simulates an application that abandons its sessions mid-transaction and keeps opening more. The
/// gateways and workers start later, and must still be able to connect.
async fn exhaust_connection_slots(scope: &TestNamespace) -> Result<()> {
    // Debian's `psql` is a Perl script, which takes long to start a hundred times.
    const OPEN_SESSIONS_SCRIPT: &str = "for i in $(seq 100); do \
        (while :; do /usr/lib/postgresql/*/bin/psql \"$URI\" -c BEGIN -c '\\! sleep 600'; sleep 1; done) >/dev/null 2>&1 </dev/null & done";
    scope
        .start_client(CONNECTION_HOG_POD, "us-east-1", "consumers")
        .await?;
    scope
        .exec(CONNECTION_HOG_POD, &["sh", "-c", OPEN_SESSIONS_SCRIPT])
        .await?;
    let started_at = Instant::now();
    loop {
        match scope.client_sql("app", "SELECT 1").await {
            Err(e) if format!("{e:#}").contains("remaining connection slots are reserved") => {
                return Ok(());
            }
            _ => ensure!(
                started_at.elapsed() < DEFAULT_TIMEOUT,
                "the connection slots were never exhausted"
            ),
        }
    }
}

/// Checks that no identifier appears in any pod log, the workflow object or the ledger.
async fn ensure_no_identifier_leaks(scope: &TestNamespace) -> Result<()> {
    // The canaries are the email domain, and the session key and customer ID of data subject 587.
    let mut sources: BTreeMap<String, String> = BTreeMap::new();
    let pods = scope.api::<Pod>();
    for pod in pods.list(&ListParams::default()).await? {
        let name = pod.name_any();
        if ["app", sessions::NAME].contains(&name.as_str()) {
            continue;
        }
        let log = pods
            .logs(&name, &LogParams::default())
            .await
            .unwrap_or_default();
        sources.insert(format!("log of {name}"), log);
    }
    let workflow = workflows(scope).get("consumers").await?;
    sources.insert("workflow".into(), serde_json::to_string(&workflow)?);
    let rows = query_ledger(
        scope,
        "consumers",
        "SELECT string_agg(query_to_xml(format('SELECT t::text FROM %I.%I t', schemaname, tablename), true, false, '')::text, ' ')
           FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')",
    )
    .await?;
    ensure!(
        rows.len() > 1000,
        "the ledger dump is empty, so the check would be meaningless"
    );
    sources.insert("ledger".into(), rows);
    for (source, text) in sources {
        // A PID or a duration may happen to be the same number.
        let text = text
            .replace("\"pid\":\"587\"", "")
            .replace("milliseconds\":\"587\"", "");
        for canary in [
            "canary.example",
            "session:587",
            "\"587\"",
            "customerId=587",
            "customerId\":\"587",
        ] {
            assert!(!text.contains(canary), "{canary} is in the {source}");
        }
    }
    Ok(())
}

/// Drafts a workflow from the `consumers` store. The API server, the drift check and a dry run must
/// accept the draft.
async fn check_discovery(scope: &TestNamespace) -> Result<()> {
    let testbed = &scope.harness().testbed;
    let discover = async |arguments: &[&str]| {
        let command = ["discover", "consumers", "-n", &scope.namespace];
        testbed.domicile(&[&command[..], arguments].concat()).await
    };
    let file = tempfile::NamedTempFile::new()?;
    let path = file.path().display().to_string();
    std::fs::write(
        &path,
        discover(&["--subject", "customer", "--sample", "--accept-all"]).await?,
    )?;
    testbed
        .kubectl(&["apply", "--dry-run=server", "-f", &path])
        .await?;
    discover(&["--check", &path]).await?;
    let counts = discover(&["--dry-run", &path, "--identifier", "customerId=1"]).await?;
    ensure!(counts.contains("Rows to delete: 5."), "{counts}");
    Ok(())
}
