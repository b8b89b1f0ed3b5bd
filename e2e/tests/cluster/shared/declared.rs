//! Tests that declared databases and roles apply idempotently, and that diagnostics never reveal
//! the data in a store.

use anyhow::{Context as _, Result, ensure};
use e2e::harness::{Harness, Scope, condition};
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::patient;

/// A value that is placed in rows, statements and errors, and must not appear in any diagnostic
/// output.
const CANARY: &str = "kanarkey";
/// How often each of two field managers applies the same spec.
const TIMES: usize = 10;

/// Returns a partial spec that declares databases, roles, extensions, libraries and parameters.
fn whole() -> Value {
    json!({
        "database": { "extensions": ["citext"] },
        "databases": [{ "name": "billing", "owner": "billing", "extensions": ["pg_trgm"] }],
        "roles": [{ "name": "billing" }, { "name": "reporting", "memberOf": ["pg_read_all_data"] }],
        "postgres": { "libraries": ["pg_prewarm"], "parameters": { "work_mem": "8MB" } },
    })
}

/// Applies the declared spec as `field_manager`, and returns the store's resulting generation.
async fn apply(scope: &Scope, tool: &str) -> Result<Option<i64>> {
    let object = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
        "metadata": { "name": "books", "namespace": scope.namespace }, "spec": whole(),
    });
    let params = PatchParams::apply(tool).validation_strict();
    let (stores, patch) = (scope.stores(), Patch::Apply(object));
    Ok(stores
        .patch("books", &params, &patch)
        .await?
        .metadata
        .generation)
}

/// Returns the time at which each instance's PostgreSQL started and last loaded its configuration.
async fn begun(scope: &Scope) -> Result<Vec<String>> {
    let sql = "select pg_postmaster_start_time(), pg_conf_load_time()";
    let mut all = Vec::new();
    for instance in ["books-1", "books-2"] {
        all.push(scope.sql(instance, "postgres", sql).await?);
    }
    Ok(all)
}

#[tokio::test]
async fn two_tools_apply_the_same_and_nobody_is_told_of() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-declared").await?;
    let manifest = scope.manifest("books", &[("us-west", 2)], patient);
    scope.apply(&manifest).await?;
    scope.wait_ready("books").await?;
    let generation = apply(&scope, "one").await?;
    scope
        .wait_condition("books", "Declared", "True", "")
        .await?;
    scope.wait_ready("books").await?;
    let primary = scope.primary("books").await?;
    let billing = "select count(*) from pg_extension where extname = 'pg_trgm'";
    assert_eq!(scope.sql(&primary, "billing", billing).await?, "1");

    let before = begun(&scope).await?;
    for _ in 0..TIMES {
        for tool in ["two", "one"] {
            ensure!(
                apply(&scope, tool).await? == generation,
                "{tool} changed the store"
            );
        }
    }
    nobody_is_told_of(&scope, &primary).await?;
    assert_eq!(begun(&scope).await?, before);
    let store = scope.wait_ready("books").await?;
    let declared = condition(&store, "Declared").context("no condition")?;
    ensure!(declared.0 == "True", "{declared:?}");
    scope.leave().await
}

async fn nobody_is_told_of(scope: &Scope, primary: &str) -> Result<()> {
    let people = format!(
        "create table people (name text primary key); insert into people values ('{CANARY}'); \
         update people set name = name where name = '{CANARY}'"
    );
    scope.sql(primary, "app", &people).await?;
    for refused in [
        format!("insert into people values ('{CANARY}')"),
        format!("select '{CANARY}'::int"),
        format!("select {CANARY} from people"),
    ] {
        let said = scope.sql(primary, "app", &refused).await;
        ensure!(said.is_err(), "{refused} unexpectedly succeeded");
    }
    // One session locks the row, and a second session then blocks on it.
    let holds = format!(
        "begin; update people set name = name where name = '{CANARY}'; select pg_sleep(60)"
    );
    let waits = format!("update people set name = name where name = '{CANARY}'");
    let looked = async {
        until_somebody(scope, primary, "wait_event = 'PgSleep'").await?;
        let looked = async {
            until_somebody(scope, primary, "wait_event_type = 'Lock'").await?;
            look(scope, primary).await
        };
        tokio::select! {
            done = scope.sql(primary, "app", &waits) => anyhow::bail!("the second session did not block: {done:?}"),
            looked = looked => looked,
        }
    };
    tokio::select! {
        done = scope.sql(primary, "app", &holds) => anyhow::bail!("the locking session ended early: {done:?}"),
        looked = looked => looked,
    }
}

async fn until_somebody(scope: &Scope, primary: &str, waits: &str) -> Result<()> {
    let sql = format!("select count(*) from pg_stat_activity where {waits}");
    while scope.sql(primary, "app", &sql).await? == "0" {}
    Ok(())
}

/// Collects the output of every diagnostic command, log and metrics endpoint, and checks that none
/// contains the canary.
async fn look(scope: &Scope, primary: &str) -> Result<()> {
    let (bed, namespace) = (&scope.harness().bed, scope.namespace.as_str());
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("report.txt").display().to_string();
    let blocked = bed.domicile(&["blocked", "books", "-n", namespace]).await?;
    ensure!(blocked.contains("people"), "no blocked session in\n{blocked}");
    let slow = bed.domicile(&["slow", "books", "-n", namespace]).await?;
    ensure!(
        slow.contains("UPDATE people") || slow.contains("update people"),
        "{slow}"
    );
    bed.domicile(&["report", "books", "-n", namespace, "-o", &file])
        .await?;
    let report = std::fs::read_to_string(&file)?;
    ensure!(!report.contains("\nFailed to collect "), "{report}");
    let mut all = vec![("blocked", blocked), ("slow", slow), ("report", report)];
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
        all.push((command[2], bed.kubectl(&command).await?));
    }
    for (what, text) in all {
        ensure!(!text.is_empty(), "{what} is empty");
        ensure!(
            !text.contains(CANARY),
            "{what}, with {primary} as primary:\n{text}"
        );
    }
    Ok(())
}
