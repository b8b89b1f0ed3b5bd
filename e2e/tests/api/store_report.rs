//! Tests `kubectl domicile report` on a store that has no pods, and has secret values in its
//! parameters, annotations and status.

use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context as _, Result, ensure};
use e2e::harness::condition;
use serde_json::json;

use super::world::Place;

const CANARY: &str = "Kanarkey";

/// The report must list what could not be collected, and must not contain any secret value.
pub(super) async fn names_what_is_missing_and_no_secret(place: &Place<'_>) -> Result<()> {
    let (world, namespace) = (place.world, place.namespace.as_str());
    let mut store = place.manifest("consumers", &[("us-west", 2)]);
    // A missing policy prevents pod creation. Pods on fake nodes could not be queried anyway.
    store["spec"]["residencyPolicyRef"]["name"] = json!("nobodys");
    store["spec"]["postgres"] = json!({ "parameters": { "app.token": CANARY, "work_mem": "8MB" } });
    store["metadata"]["annotations"] = json!({ "example.com/contact": CANARY });
    world.apply(&store).await?;
    let secret = json!({ "stringData": { "password": CANARY } });
    place.make("Secret", "consumers-note", secret).await?;
    place
        .wait("consumers", |s| {
            condition(s, "Stalled").is_some_and(|c| c.1 == "PolicyNotFound")
        })
        .await?;
    let refuses = format!("PostgreSQL doesn't start: invalid value \"{CANARY}\"");
    // Omit the role, or the operator would treat the entry as left over from an earlier store and
    // remove it.
    let entry = json!({ "message": refuses });
    place.say("consumers-1", entry, json!({})).await?;

    let folder = tempfile::tempdir()?;
    let path = folder.path().join("report.txt");
    let file = path.display().to_string();
    let command = ["report", "consumers", "-n", namespace, "-o", &file];
    world.domicile(&command).await?;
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

    let again = world.domicile(&command).await;
    let words = format!("{:#}", again.err().context("the existing file was overwritten")?);
    ensure!(
        words.contains("specify a writable path that does not exist yet"),
        "{words}"
    );
    Ok(())
}
