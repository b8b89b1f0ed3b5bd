//! Tests `kubectl domicile report` on a store that has no pods, and has secret values in its
//! parameters, annotations and status.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use domicile_test_support::harness::condition;
use serde_json::json;

use super::fixture::TestNamespace;

const CANARY: &str = "Kanarkey";

/// The report must list what could not be collected, and must not contain any secret value.
pub(super) async fn lists_collection_failures_and_redacts_secrets(
    namespace: &TestNamespace<'_>,
) -> Result<()> {
    let (fixture, namespace_name) = (namespace.fixture, namespace.name.as_str());
    let mut store = namespace.store_manifest("consumers", &[("us-west", 2)]);
    // A missing policy prevents pod creation. Pods on fake nodes could not be queried anyway.
    store["spec"]["residencyPolicyRef"]["name"] = json!("missing");
    store["spec"]["postgres"] = json!({ "parameters": { "app.token": CANARY, "work_mem": "8MB" } });
    store["metadata"]["annotations"] = json!({ "example.com/contact": CANARY });
    fixture.apply(&store).await?;
    let secret = json!({ "stringData": { "password": CANARY } });
    namespace
        .apply_core_object("Secret", "consumers-note", secret)
        .await?;
    namespace
        .wait_for_store("consumers", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "PolicyNotFound")
        })
        .await?;
    let startup_error = format!("PostgreSQL doesn't start: invalid value \"{CANARY}\"");
    // Omit the role, or the operator would treat the entry as left over from an earlier store and
    // remove it.
    let entry = json!({ "message": startup_error });
    namespace
        .report_instance_status("consumers-1", entry, json!({}))
        .await?;

    let dir = tempfile::tempdir()?;
    let path = dir.path().join("report.txt");
    let file = path.display().to_string();
    let command = ["report", "consumers", "-n", namespace_name, "-o", &file];
    fixture.domicile(&command).await?;
    let mode = std::fs::metadata(&path)?.permissions().mode();
    ensure!(mode & 0o777 == 0o600, "{mode:o}");
    let report = std::fs::read_to_string(&path)?;
    for part in [
        "PolicyNotFound",
        "work_mem: 8MB",
        "invalid value \\\"(redacted)\\\"",
        "\nFailed to collect metrics of consumers-1: ",
        "\nFailed to collect logs of consumers-1: ",
        "\nFailed to collect PostgreSQL state of consumers-1: ",
    ] {
        ensure!(report.contains(part), "{part} in\n{report}");
    }
    ensure!(!report.contains(CANARY), "{report}");

    let second_run = fixture.domicile(&command).await;
    let message = format!(
        "{:#}",
        second_run
            .err()
            .context("the existing file was overwritten")?
    );
    ensure!(
        message.contains("specify a writable path that does not exist yet"),
        "{message}"
    );
    Ok(())
}
