//! Tests that declared databases and roles apply idempotently, and that diagnostics never reveal
//! the data in a store.

use anyhow::{Context as _, Result, ensure};
use domicile_test_support::harness::{Harness, TestNamespace, condition};
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::{relax_failure_detection, wait_for_sql_result};

/// A value that is placed in rows, statements and errors, and must not appear in any diagnostic
/// output.
const CANARY: &str = "kanarkey";
/// How often each of two field managers applies the same spec.
const APPLY_REPETITIONS: usize = 10;

/// Returns a partial spec that declares databases, roles, extensions, libraries and parameters.
fn declared_spec() -> Value {
    json!({
        "database": { "extensions": ["citext"] },
        "databases": [{ "name": "billing", "owner": "billing", "extensions": ["pg_trgm"] }],
        "roles": [{ "name": "billing" }, { "name": "reporting", "memberOf": ["pg_read_all_data"] }],
        "postgres": { "libraries": ["pg_prewarm"], "parameters": { "work_mem": "8MB" } },
    })
}

/// Applies the declared spec as `field_manager`, and returns the store's resulting generation.
async fn apply_as(scope: &TestNamespace, field_manager: &str) -> Result<Option<i64>> {
    let object = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": { "name": "books", "namespace": scope.namespace }, "spec": declared_spec(),
    });
    let params = PatchParams::apply(field_manager).validation_strict();
    let (stores, patch) = (scope.stores(), Patch::Apply(object));
    Ok(stores
        .patch("books", &params, &patch)
        .await?
        .metadata
        .generation)
}

/// Returns the time at which each instance's PostgreSQL started and last loaded its configuration.
async fn start_and_reload_times(scope: &TestNamespace) -> Result<Vec<String>> {
    let sql = "select pg_postmaster_start_time(), pg_conf_load_time()";
    let mut times = Vec::new();
    for instance in ["books-1", "books-2"] {
        times.push(scope.sql(instance, "postgres", sql).await?);
    }
    Ok(times)
}

#[tokio::test]
#[ignore = "make soak: applies a store with two tools and runs every diagnostic command"]
async fn repeated_applies_change_nothing_and_diagnostics_leak_no_data() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-declared").await?;
    let manifest = scope.store_manifest("books", &[("us-west", 2)], relax_failure_detection);
    scope.apply(&manifest).await?;
    scope.wait_for_ready("books").await?;
    let generation = apply_as(&scope, "one").await?;
    scope
        .wait_for_condition("books", "Declared", "True", "")
        .await?;
    scope.wait_for_ready("books").await?;
    let primary = scope.primary("books").await?;
    let billing = "select count(*) from pg_extension where extname = 'pg_trgm'";
    assert_eq!(scope.sql(&primary, "billing", billing).await?, "1");

    let before = start_and_reload_times(&scope).await?;
    for _ in 0..APPLY_REPETITIONS {
        for field_manager in ["two", "one"] {
            ensure!(
                apply_as(&scope, field_manager).await? == generation,
                "{field_manager} changed the store"
            );
        }
    }
    ensure_diagnostics_leak_no_data(&scope, &primary).await?;
    assert_eq!(start_and_reload_times(&scope).await?, before);
    let store = scope.wait_for_ready("books").await?;
    let declared = condition(&store, "Declared").context("no condition")?;
    ensure!(declared.0 == "True", "{declared:?}");
    scope.remove_in_background().await
}

async fn ensure_diagnostics_leak_no_data(scope: &TestNamespace, primary: &str) -> Result<()> {
    let setup_sql = format!(
        "create table people (name text primary key); insert into people values ('{CANARY}'); \
         update people set name = name where name = '{CANARY}'"
    );
    scope.sql(primary, "app", &setup_sql).await?;
    for failing_sql in [
        format!("insert into people values ('{CANARY}')"),
        format!("select '{CANARY}'::int"),
        format!("select {CANARY} from people"),
    ] {
        let result = scope.sql(primary, "app", &failing_sql).await;
        ensure!(result.is_err(), "{failing_sql} unexpectedly succeeded");
    }
    // One session locks the row until the store is deleted, and a second session blocks on it.
    let locking_sql = format!(
        "begin; update people set name = name where name = '{CANARY}'; select pg_sleep(3600)"
    );
    let blocked_sql = format!("update people set name = name where name = '{CANARY}'");
    let diagnostics = async {
        wait_for_session(scope, primary, "wait_event = 'PgSleep'").await?;
        let diagnostics = async {
            wait_for_session(scope, primary, "wait_event_type = 'Lock'").await?;
            check_diagnostic_outputs(scope, primary).await
        };
        tokio::select! {
            result = scope.sql(primary, "app", &blocked_sql) => anyhow::bail!("the second session did not block: {result:?}"),
            diagnostics = diagnostics => diagnostics,
        }
    };
    tokio::select! {
        result = scope.sql(primary, "app", &locking_sql) => anyhow::bail!("the locking session ended early: {result:?}"),
        diagnostics = diagnostics => diagnostics,
    }
}

async fn wait_for_session(scope: &TestNamespace, primary: &str, filter: &str) -> Result<()> {
    let sql = format!("select count(*) > 0 from pg_stat_activity where {filter}");
    wait_for_sql_result(scope, primary, &sql, "t").await
}

/// Collects the output of every diagnostic command, log and metrics endpoint, and checks that none
/// contains the canary.
async fn check_diagnostic_outputs(scope: &TestNamespace, primary: &str) -> Result<()> {
    let (testbed, namespace) = (&scope.harness().testbed, scope.namespace.as_str());
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("report.txt").display().to_string();
    let blocked = testbed
        .domicile(&["blocked", "books", "-n", namespace])
        .await?;
    ensure!(
        blocked.contains("people"),
        "no blocked session in\n{blocked}"
    );
    let slow = testbed
        .domicile(&["slow", "books", "-n", namespace])
        .await?;
    ensure!(
        slow.contains("UPDATE people") || slow.contains("update people"),
        "{slow}"
    );
    testbed
        .domicile(&["report", "books", "-n", namespace, "-o", &file])
        .await?;
    let report = std::fs::read_to_string(&file)?;
    ensure!(!report.contains("\nFailed to collect "), "{report}");
    let mut outputs = vec![("blocked", blocked), ("slow", slow), ("report", report)];
    let [first, second] = ["books-1", "books-2"].map(|instance| {
        format!("/api/v1/namespaces/{namespace}/pods/{instance}:8008/proxy/metrics")
    });
    for command in [
        ["logs", "--all-containers", "books-1"],
        ["logs", "--all-containers", "books-2"],
        ["get", "--raw", &first],
        ["get", "--raw", &second],
        ["get", "--output=yaml", "pds,events,pods,configmaps"],
    ] {
        let command = [&command[..], &["--namespace", namespace]].concat();
        outputs.push((command[2], testbed.kubectl(&command).await?));
    }
    for (source, text) in outputs {
        ensure!(!text.is_empty(), "{source} is empty");
        ensure!(
            !text.contains(CANARY),
            "{source}, with {primary} as primary:\n{text}"
        );
    }
    Ok(())
}
