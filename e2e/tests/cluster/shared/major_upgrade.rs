//! Runs the commands of the manual's page on major upgrades, and makes an administrator's mistakes.

use anyhow::{Context as _, Result, ensure};
use domicile_benchmarks::rights::gateway_client::GatewayEndpoint;
use domicile_benchmarks::rights::subjects;
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, TestNamespace, condition};
use serde_json::{Value, json};
use tokio::process::Command;

use super::backups::{SUBJECT_COUNT, add_target, set_up_backed_up_store_with};
use super::rights::wait_for_closed;

const PAGE: &str = include_str!("../../../../docs/stores/major-upgrades.md");
const OLD_IMAGE: &str = "docker.io/library/postgres:15-bookworm";
const NEW_IMAGE: &str = "docker.io/library/postgres:18-bookworm";
/// The test bed's default image is based on the next release of Debian.
const OTHER_DISTRIBUTION: &str = "docker.io/library/postgres:17";

async fn namespace_with_images(name: &str) -> Result<TestNamespace> {
    let harness = Harness::attach().await?;
    for archive in domicile_testbed::images::ensure_upgrade_pair().await? {
        harness.testbed.load_image(&archive).await?;
    }
    harness.fresh_namespace(name).await
}

/// Runs the first shell block under `heading`, after `prelude`, and returns its output.
async fn run_section(scope: &TestNamespace, heading: &str, prelude: &str) -> Result<String> {
    let (_, section) = PAGE
        .split_once(&format!("# {heading}\n"))
        .context("no such heading")?;
    let block = section
        .split("```sh\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    let script = block
        .context("no commands")?
        .replace("postgres:17", "postgres:15-bookworm")
        .replace("postgres:18", "postgres:18-bookworm")
        .replace("shelf", &scope.namespace)
        .replace("books", "consumers");
    let kubeconfig = scope.harness().testbed.kubeconfig();
    let path = format!(
        "{}:/usr/bin:/bin",
        kubeconfig.with_file_name("bin").display()
    );
    let mut shell = Command::new("bash");
    shell.args(["-eo", "pipefail", "-c", &format!("{prelude}\n{script}")]);
    let output = shell
        .env("KUBECONFIG", kubeconfig)
        .env("PATH", path)
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(2 * DEFAULT_TIMEOUT, output).await;
    let output = output.with_context(|| format!("{heading}: timed out"))??;
    ensure!(output.status.success(), "{heading}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Checks the version, and which data subjects are erased, as the application in a new pod.
async fn assert_state(
    scope: &TestNamespace,
    store: &str,
    major: &str,
    erased: usize,
) -> Result<()> {
    let client = format!("client-{major}-{erased}");
    scope.start_client(&client, "us-west-2", store).await?;
    let version = scope.client_sql(&client, "SHOW server_version").await?;
    ensure!(version.starts_with(major), "{store} runs {version}");
    let remaining = subjects::count_remaining(scope, &client, 1, SUBJECT_COUNT).await?;
    ensure!(remaining[0] == SUBJECT_COUNT - erased, "{remaining:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "make soak: builds two images, and replaces each pod four times"]
async fn upgrades_and_returns_with_the_commands_of_the_manual() -> Result<()> {
    let scope = namespace_with_images("e2e-major").await?;
    let postgres = json!({"image": OLD_IMAGE});
    let before = Box::pin(set_up_backed_up_store_with(&scope, Some(postgres))).await?;
    let spec = json!({"durability": "Required", "failover": {"detectionSeconds": 15}, "placement": [{"region": "us-west", "instances": 3}]});
    scope.patch("consumers", json!({"spec": spec})).await?;
    scope.wait_for_ready("consumers").await?;

    run_section(&scope, "Rehearse the upgrade", "").await?;
    run_section(&scope, "Cancel the upgrade", "").await?;
    run_section(&scope, "Rehearse the upgrade", "").await?;
    let result = run_section(&scope, "Read the result", "").await?;
    ensure!(result.contains("estimated downtime"), "{result}");
    assert_state(&scope, "consumers", "15", 1).await?;
    run_section(&scope, "Apply the upgrade", "").await?;
    let store = scope.stores().get("consumers").await?;
    ensure!(store.data["status"]["backup"]["majorVersion"] == 18);
    run_section(&scope, "Remove the old version", "").await?;

    let gateway = GatewayEndpoint::for_workflow(&scope, "consumers").await?;
    let request = subjects::erasure_request(2);
    let id = gateway
        .client()
        .submit("two", &request, DEFAULT_TIMEOUT)
        .await?;
    wait_for_closed(&gateway, &[id], "closed", DEFAULT_TIMEOUT).await?;
    assert_state(&scope, "consumers", "18", 2).await?;

    add_target(&scope, &before.workflow, "consumers-again").await?;
    let target = format!("BEFORE_UPGRADE={}", before.recovery_target);
    run_section(&scope, "Restore to a time before the upgrade", &target).await?;
    run_section(&scope, "Stay on the old version", "").await?;
    assert_state(&scope, "consumers-again", "15", 2).await?;
    scope.remove_in_background().await
}

async fn set_images(scope: &TestNamespace, image: &str, from_image: Option<&str>) -> Result<()> {
    let upgrade = from_image.map(|from| json!({"fromImage": from, "mode": "Apply"}));
    let postgres = json!({"image": image, "upgrade": upgrade});
    scope
        .patch("s", json!({"spec": {"postgres": postgres}}))
        .await
}

/// Waits until the store reports `refusal`, while all instances serve on version `major`.
async fn wait_for_refusal(scope: &TestNamespace, refusal: &str, major: &str) -> Result<()> {
    let serves = |instance: &Value| {
        let version = instance["postgresVersion"].as_str();
        instance["ready"] == true && version.is_some_and(|version| version.starts_with(major))
    };
    let refused = scope.wait_for_store("s", 2 * DEFAULT_TIMEOUT, |store| {
        let status = &store.data["status"];
        status["observedGeneration"].as_i64() == store.metadata.generation
            && condition(store, "Ready")
                .is_some_and(|(status, _, message)| status == "False" && message.contains(refusal))
            && status["instances"]
                .as_array()
                .is_some_and(|instances| instances.iter().all(serves))
    });
    refused
        .await
        .with_context(|| format!("no refusal with {refusal:?}"))?;
    Ok(())
}

#[tokio::test]
#[ignore = "make soak: builds two images, and replaces each pod four times"]
async fn wrong_images_and_a_late_cancellation_lose_nothing() -> Result<()> {
    let scope = namespace_with_images("e2e-major-mistakes").await?;
    let manifest = scope.store_manifest("s", &[("us-west", 1)], |store| {
        store["spec"]["postgres"]["image"] = OLD_IMAGE.into();
        store["spec"]["durability"] = "Preferred".into();
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready("s").await?;
    let primary = scope.primary("s").await?;
    scope
        .sql(&primary, "app", "CREATE TABLE kept AS SELECT 4711")
        .await?;

    let start_time = || scope.sql(&primary, "app", "SELECT pg_postmaster_start_time()");
    let started = start_time().await?;
    for from_image in [NEW_IMAGE, OLD_IMAGE] {
        set_images(&scope, OLD_IMAGE, Some(from_image)).await?;
        wait_for_refusal(&scope, "fromImage is not older", "15").await?;
    }
    ensure!(start_time().await? == started, "the instance has restarted");

    set_images(&scope, OTHER_DISTRIBUTION, Some(OLD_IMAGE)).await?;
    wait_for_refusal(&scope, "same Linux distribution", "15").await?;

    set_images(&scope, OLD_IMAGE, None).await?;
    let placement = json!([{"region": "us-west", "instances": 2}]);
    scope
        .patch("s", json!({"spec": {"placement": placement}}))
        .await?;
    scope.wait_for_ready("s").await?;
    set_images(&scope, NEW_IMAGE, Some(OLD_IMAGE)).await?;
    let upgrading = scope.wait_for_store("s", 2 * DEFAULT_TIMEOUT, |store| {
        condition(store, "Upgraded").is_some_and(|(_, phase, _)| phase == "Upgrading")
    });
    upgrading.await?;
    set_images(&scope, OLD_IMAGE, None).await?;
    wait_for_refusal(&scope, "To return to an older version", "18").await?;

    set_images(&scope, NEW_IMAGE, None).await?;
    let store = scope.wait_for_ready("s").await?;
    for instance in domicile_test_support::harness::instances(&store)? {
        ensure!(scope.sql(&instance.name, "app", "TABLE kept").await? == "4711");
    }
    scope.remove_in_background().await
}
