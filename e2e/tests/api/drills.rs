//! Tests that failover drills clean up completely, whether they finish, are deleted or suspended,
//! or are interrupted by an operator restart.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile::api::labels::DRILL_REPORTS_OF;
use domicile_test_support::harness::{condition, wait_for, wait_for_deletion};
use domicile_testbed::run::{step, wait_until};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::drill_shadow_workflow;
use super::drill_simulators::{PhaseHold, drill_leftovers, run_simulators};
use super::fixture::{ApiFixture, POLL_INTERVAL, TestNamespace, WAIT_TIMEOUT, domicile_resource};

/// Allows for a drill to queue behind others and then wait for its preconditions.
const DRILL_TIMEOUT: Duration = Duration::from_secs(240);
/// The phases in which a drill owns objects that it has not yet removed.
const ACTIVE_PHASES: [&str; 4] = ["Preparing", "Loading", "Broken", "Checking"];

/// Runs `cases` against a simulated three-instance store in a new fixture.
async fn run_with_simulated_store(
    cases: impl AsyncFnOnce(&TestNamespace<'_>, &PhaseHold) -> Result<()>,
) -> Result<()> {
    let fixture = ApiFixture::new().await?;
    fixture.start_operator("one")?;
    fixture.apply_regions().await?;
    fixture.apply_policy().await?;
    let hold = PhaseHold::default();
    let namespace = fixture.create_namespace("drilled").await?;
    namespace
        .apply_store("consumers", &[("us-west", 3)])
        .await?;
    tokio::select! {
        result = Box::pin(cases(&namespace, &hold)) => result?,
        result = Box::pin(run_simulators(&namespace, &hold)) => result.context("the simulators")?,
    }
    fixture.shut_down()
}

#[tokio::test]
async fn passed_interrupted_and_unsafe_drills_clean_up() -> Result<()> {
    run_with_simulated_store(async |namespace, hold| {
        step("unknown store", reports_unknown_store(namespace)).await?;
        step("switchover", switchover_drill_passes(namespace)).await?;
        let restart = restarted_operator_does_not_resume_drills(namespace, hold, &["Broken"]);
        step("operator restart", Box::pin(restart)).await?;
        let unsafe_fault = does_not_inject_unsurvivable_fault(namespace);
        step("unsafe fault", Box::pin(unsafe_fault)).await
    })
    .await
}

#[tokio::test]
#[ignore = "make soak: six drills, each of which first waits for the store to be stable"]
async fn queued_blocked_frozen_and_shadowed_drills_clean_up() -> Result<()> {
    run_with_simulated_store(async |namespace, hold| {
        let two_drills = runs_two_drills_sequentially(namespace);
        step("two drills", Box::pin(two_drills)).await?;
        let unsaved_report = unsaved_report_does_not_block_other_drills(namespace);
        step("unsaved report", Box::pin(unsaved_report)).await?;
        step("frozen", frozen_primary_recovers(namespace)).await?;
        let shadow_workflow = shadow_workflow_is_cleaned_up(namespace, hold);
        step("shadow workflow", Box::pin(shadow_workflow)).await
    })
    .await
}

#[tokio::test]
#[ignore = "make soak: interrupts a drill in each phase in three ways"]
async fn drills_clean_up_when_interrupted_in_any_phase() -> Result<()> {
    run_with_simulated_store(async |namespace, hold| {
        let deleted = deleted_drills_clean_up(namespace, hold, &ACTIVE_PHASES);
        step("deleted", deleted).await?;
        let suspended = suspended_drills_stop(namespace, hold, &ACTIVE_PHASES);
        step("suspended", suspended).await?;
        let restart = restarted_operator_does_not_resume_drills(namespace, hold, &ACTIVE_PHASES);
        step("operator restart", restart).await
    })
    .await
}

fn drills(namespace: &TestNamespace<'_>) -> Api<DynamicObject> {
    Api::namespaced_with(
        namespace.fixture.client(),
        &namespace.name,
        &domicile_resource("FailoverDrill"),
    )
}

async fn create_drill(
    namespace: &TestNamespace<'_>,
    name: &str,
    store: &str,
    fault: &str,
) -> Result<()> {
    create_drill_with_fault(namespace, name, store, json!({ "type": fault })).await
}

async fn create_drill_with_fault(
    namespace: &TestNamespace<'_>,
    name: &str,
    store: &str,
    fault: Value,
) -> Result<()> {
    let drill = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
        "metadata": { "name": name, "namespace": namespace.name },
        "spec": { "storeRef": { "name": store }, "fault": fault },
    });
    namespace.fixture.apply(&drill).await.map(drop)
}

async fn wait_for_drill(
    namespace: &TestNamespace<'_>,
    name: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Result<DynamicObject> {
    let mut last_status = Value::Null;
    let result = wait_for(drills(namespace), name, |drill: &DynamicObject| {
        last_status = drill.data["status"].clone();
        predicate(&last_status)
    });
    let result = tokio::time::timeout(DRILL_TIMEOUT, result).await;
    result.map_err(|_| {
        anyhow::anyhow!("drill {name} did not reach the expected state: {last_status}")
    })?
}

/// Waits until the drill has ended, checks its verdict, and returns its status.
async fn wait_for_verdict(
    namespace: &TestNamespace<'_>,
    name: &str,
    verdict: &str,
) -> Result<Value> {
    let drill = wait_for_drill(namespace, name, |s| s["phase"] == "Ended").await?;
    let status = drill.data["status"].clone();
    ensure!(status["verdict"] == verdict, "{name}: {status}");
    let (condition_status, reason, _) = condition(&drill, "Ended").context("no condition")?;
    assert_eq!(
        (condition_status.as_str(), reason.as_str()),
        ("True", verdict)
    );
    Ok(status)
}

/// Like `wait_for_verdict`, and also checks that the drill left nothing behind and its finalizer is
/// removed.
async fn wait_for_verdict_and_cleanup(
    namespace: &TestNamespace<'_>,
    name: &str,
    verdict: &str,
) -> Result<Value> {
    let status = wait_for_verdict(namespace, name, verdict).await?;
    ensure_no_leftovers(namespace).await?;
    wait_until(
        "the finalizer to be removed",
        WAIT_TIMEOUT,
        POLL_INTERVAL,
        || async {
            let drill = drills(namespace).get(name).await?;
            ensure!(drill.finalizers().is_empty(), "{:?}", drill.finalizers());
            Ok(())
        },
    )
    .await?;
    Ok(status)
}

async fn ensure_no_leftovers(namespace: &TestNamespace<'_>) -> Result<()> {
    let leftovers = drill_leftovers(namespace).await?;
    ensure!(leftovers.is_empty(), "{leftovers:?} was left behind");
    Ok(())
}

async fn reports_unknown_store(namespace: &TestNamespace<'_>) -> Result<()> {
    create_drill(namespace, "typo", "consumer", "PodKilled").await?;
    let drill = wait_for_drill(namespace, "typo", |s| s["phase"] == "Waiting").await?;
    let message = drill.data["status"]["message"].as_str();
    let message = message.context("no message")?;
    ensure!(
        message.contains("PrivacyDataStore consumer does not exist in namespace drilled"),
        "{message}"
    );
    drills(namespace)
        .delete("typo", &DeleteParams::default())
        .await?;
    tokio::time::timeout(WAIT_TIMEOUT, wait_for_deletion(drills(namespace), "typo")).await?
}

async fn switchover_drill_passes(namespace: &TestNamespace<'_>) -> Result<()> {
    create_drill(namespace, "passing", "consumers", "HandOver").await?;
    let status = wait_for_verdict_and_cleanup(namespace, "passing", "Passed").await?;
    let store = namespace.stores().get("consumers").await?;
    ensure!(
        status["broken"].is_string() && status["broken"] != store.data["status"]["primary"],
        "{status}"
    );
    ensure!(status["measured"]["lost"] == 0, "{status}");
    Ok(())
}

async fn runs_two_drills_sequentially(namespace: &TestNamespace<'_>) -> Result<()> {
    create_drill(namespace, "pod", "consumers", "PodKilled").await?;
    create_drill(namespace, "switchover", "consumers", "HandOver").await?;
    let first = wait_for_verdict(namespace, "switchover", "Passed");
    let second = wait_for_verdict(namespace, "pod", "Passed");
    let (first, second) = tokio::try_join!(first, second)?;
    ensure_no_leftovers(namespace).await?;
    let timestamp = |status: &Value, field: &str| -> Result<Timestamp> {
        Ok(status[field]
            .as_str()
            .context("missing timestamp")?
            .parse()?)
    };
    let is_sequential = timestamp(&first, "endedAt")? < timestamp(&second, "brokenAt")?
        || timestamp(&second, "endedAt")? < timestamp(&first, "brokenAt")?;
    ensure!(is_sequential, "the drills overlapped: {first}, {second}");
    ensure!(
        second["broken"].is_string() && second["measured"]["lost"] == 0,
        "{second}"
    );
    let killed_pod = second["broken"].as_str().unwrap_or_default();
    let pod = namespace.api::<Pod>().get(killed_pod).await?;
    let created_at = pod
        .metadata
        .creation_timestamp
        .context("missing creation timestamp")?
        .0;
    let killed_at = timestamp(&second, "brokenAt")?.as_second();
    ensure!(
        created_at.as_second() >= killed_at,
        "{killed_pod} was never killed"
    );
    Ok(())
}

/// A report that cannot be saved blocks only its own drill, which still ends with the verdict of
/// its run.
async fn unsaved_report_does_not_block_other_drills(namespace: &TestNamespace<'_>) -> Result<()> {
    let immutable_config_map = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "immutable": true,
        "metadata": {
            "name": "unsaved-reports", "namespace": namespace.name, "labels": { DRILL_REPORTS_OF: "unsaved" },
        },
    });
    namespace.fixture.apply(&immutable_config_map).await?;
    create_drill(namespace, "unsaved", "consumers", "HandOver").await?;
    let is_blocked = |status: &Value| {
        let message = status["message"].as_str().unwrap_or_default();
        status["phase"] == "Removing" && message.contains("the report is not saved yet")
    };
    wait_for_drill(namespace, "unsaved", is_blocked).await?;
    create_drill(namespace, "next", "consumers", "HandOver").await?;
    wait_for_verdict(namespace, "next", "Passed").await?;
    let blocked = drills(namespace).get("unsaved").await?;
    ensure!(
        is_blocked(&blocked.data["status"]),
        "{}",
        blocked.data["status"]
    );

    let config_maps = namespace.api::<ConfigMap>();
    let params = DeleteParams::default();
    config_maps.delete("unsaved-reports", &params).await?;
    wait_for_verdict_and_cleanup(namespace, "unsaved", "Passed").await?;
    let saved = config_maps
        .get("unsaved-reports")
        .await?
        .data
        .unwrap_or_default();
    let reports = saved.keys().filter(|key| key.ends_with(".json"));
    assert_eq!(reports.count(), 1, "{saved:?}");
    Ok(())
}

/// The frozen primary's pod is never replaced, and the freeze annotation is removed afterward.
async fn frozen_primary_recovers(namespace: &TestNamespace<'_>) -> Result<()> {
    let pods = async || -> Result<Vec<_>> {
        let pods = namespace.pods().await?;
        Ok(pods.iter().map(|p| (p.name_any(), p.uid())).collect())
    };
    let before = pods().await?;
    let fault = json!({ "type": "Frozen", "seconds": 15 });
    create_drill_with_fault(namespace, "frozen", "consumers", fault).await?;
    let status = wait_for_verdict_and_cleanup(namespace, "frozen", "Passed").await?;
    let store = namespace.stores().get("consumers").await?;
    let annotation = store.annotations().get("domicile.dev/stand-still");
    ensure!(annotation.is_none(), "{annotation:?}");
    ensure!(status["broken"].is_string(), "{status}");
    ensure!(
        status["broken"] != store.data["status"]["primary"],
        "{status}"
    );
    assert_eq!(pods().await?, before);
    Ok(())
}

/// For each phase, starts a drill, holds it in that phase and calls `interrupt` with its name.
async fn interrupt_in_each_phase(
    namespace: &TestNamespace<'_>,
    hold: &PhaseHold,
    phases: &[&'static str],
    name_prefix: &str,
    interrupt: impl AsyncFn(&str) -> Result<()>,
) -> Result<()> {
    for phase in phases {
        hold.set(Some(*phase));
        let name = format!("{name_prefix}-{}", phase.to_lowercase());
        create_drill(namespace, &name, "consumers", "HandOver").await?;
        wait_for_drill(namespace, &name, |s| s["phase"] == *phase).await?;
        interrupt(&name)
            .await
            .with_context(|| format!("in phase {phase}"))?;
    }
    hold.set(None);
    Ok(())
}

async fn deleted_drills_clean_up(
    namespace: &TestNamespace<'_>,
    hold: &PhaseHold,
    phases: &[&'static str],
) -> Result<()> {
    interrupt_in_each_phase(namespace, hold, phases, "deleted", async |name| {
        drills(namespace)
            .delete(name, &DeleteParams::default())
            .await?;
        tokio::time::timeout(WAIT_TIMEOUT, wait_for_deletion(drills(namespace), name))
            .await
            .context("the drill was not deleted")??;
        ensure_no_leftovers(namespace).await
    })
    .await
}

async fn shadow_workflow_is_cleaned_up(
    namespace: &TestNamespace<'_>,
    hold: &PhaseHold,
) -> Result<()> {
    hold.set(Some("Preparing"));
    create_drill(namespace, "shadowed", "consumers", "HandOver").await?;
    let drill = wait_for_drill(namespace, "shadowed", |s| s["phase"] == "Preparing").await?;
    drill_shadow_workflow::is_deleted_with_drill(namespace, &drill).await?;
    hold.set(None);
    let leftovers = drill_leftovers(namespace).await?;
    ensure!(leftovers.is_empty(), "{leftovers:?} was left behind");
    Ok(())
}

async fn suspended_drills_stop(
    namespace: &TestNamespace<'_>,
    hold: &PhaseHold,
    phases: &[&'static str],
) -> Result<()> {
    interrupt_in_each_phase(namespace, hold, phases, "suspended", async |name| {
        let patch = Patch::Merge(json!({ "spec": { "suspend": true } }));
        let params = PatchParams::default();
        drills(namespace).patch(name, &params, &patch).await?;
        wait_for_verdict_and_cleanup(namespace, name, "Stopped")
            .await
            .map(drop)
    })
    .await
}

async fn restarted_operator_does_not_resume_drills(
    namespace: &TestNamespace<'_>,
    hold: &PhaseHold,
    phases: &[&'static str],
) -> Result<()> {
    interrupt_in_each_phase(namespace, hold, phases, "restarted", async |name| {
        namespace.fixture.stop_operator("one").await?;
        namespace.fixture.start_operator("one")?;
        let status = wait_for_verdict_and_cleanup(namespace, name, "Unclear").await?;
        let message = status["message"].as_str().unwrap_or_default();
        ensure!(
            message.contains("an interrupted run is not resumed"),
            "{message}"
        );
        Ok(())
    })
    .await
}

/// With two instances, every commit needs both, so the drill must fail without injecting the fault.
async fn does_not_inject_unsurvivable_fault(namespace: &TestNamespace<'_>) -> Result<()> {
    namespace
        .apply_store("consumers", &[("us-west", 2)])
        .await?;
    let ready = |s: &DynamicObject| {
        s.data["status"]["summary"] == "2/2" && condition(s, "Ready").is_some_and(|c| c.0 == "True")
    };
    namespace.wait_for_store("consumers", ready).await?;
    let uids = async || -> Result<Vec<_>> {
        Ok(namespace
            .pods()
            .await?
            .iter()
            .map(|p| (p.name_any(), p.uid()))
            .collect())
    };
    let before = uids().await?;
    create_drill(namespace, "unsurvivable", "consumers", "PodKilled").await?;
    let status = wait_for_verdict_and_cleanup(namespace, "unsurvivable", "Failed").await?;
    ensure!(status["broken"].is_null(), "{status}");
    let message = status["message"].as_str().unwrap_or_default();
    ensure!(message.contains("would not be possible"), "{message}");
    // `before` may still include the third instance, which was terminating.
    let after = uids().await?;
    ensure!(
        after.len() == 2 && after.iter().all(|pod| before.contains(pod)),
        "{before:?} became {after:?}"
    );
    Ok(())
}
