//! Tests that failover drills clean up completely, whether they finish, are deleted or suspended,
//! or are interrupted by an operator restart.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile::api::labels::DRILL_REPORTS_OF;
use e2e::harness::{condition, gone, wait_for};
use e2e::run::{step, until};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::drill_players::{Hold, left, play};
use super::drill_twins;
use super::world::{PATIENCE, PAUSE, Place, World, kind};

/// Allows for a drill to queue behind others and then wait for its preconditions.
const LONG: Duration = Duration::from_secs(240);
/// The phases in which a drill owns objects that it has not yet removed.
const PHASES: [&str; 4] = ["Preparing", "Loading", "Broken", "Checking"];

/// An API server with an operator, Regions and a policy, and the hold that controls the simulated
/// clients.
struct Ground {
    world: World,
    hold: Hold,
}

impl Ground {
    async fn new() -> Result<Self> {
        let world = World::new().await?;
        world.operator("one", 18111)?;
        world.regions().await?;
        world.policy().await?;
        let hold = Hold::default();
        Ok(Self { world, hold })
    }
}

#[tokio::test]
async fn drills_end_in_every_way_and_leave_nothing() -> Result<()> {
    let Ground { world, hold } = Ground::new().await?;
    let place = world.place("drilled").await?;
    place.store("consumers", &[("us-west", 3)]).await?;
    let cases = async {
        step("unknown store", a_wrong_name_is_said(&place)).await?;
        Box::pin(step("two drills", two_run_one_after_the_other(&place))).await?;
        Box::pin(step("unsaved report", an_unkept_report_holds_up_nobody(&place))).await?;
        step("frozen", a_frozen_primary_comes_back(&place)).await?;
        step(
            "deleted",
            deleted_ones_are_gone(&place, &hold, &["Loading"]),
        )
        .await?;
        step("shadow workflow", a_twin_is_gone(&place, &hold)).await?;
        step(
            "suspended",
            suspended_ones_stop(&place, &hold, &["Preparing"]),
        )
        .await?;
        step("operator restart", no_operator_goes_on(&place, &hold, &["Broken"])).await?;
        step("unsafe fault", what_would_not_survive_is_not_broken(&place)).await
    };
    tokio::select! {
        done = cases => done?,
        played = play(&place, &hold) => played.context("the simulators")?,
    }
    world.end()
}

#[tokio::test]
#[ignore = "make soak: interrupts a drill in each phase in three ways"]
async fn drills_end_in_every_phase_and_leave_nothing() -> Result<()> {
    let Ground { world, hold } = Ground::new().await?;
    let place = world.place("drilled").await?;
    place.store("consumers", &[("us-west", 3)]).await?;
    let cases = async {
        step("deleted", deleted_ones_are_gone(&place, &hold, &PHASES)).await?;
        step("suspended", suspended_ones_stop(&place, &hold, &PHASES)).await?;
        step("operator restart", no_operator_goes_on(&place, &hold, &PHASES)).await
    };
    tokio::select! {
        done = cases => done?,
        played = play(&place, &hold) => played.context("the simulators")?,
    }
    world.end()
}

fn drills(place: &Place<'_>) -> Api<DynamicObject> {
    Api::namespaced_with(
        place.world.client(),
        &place.namespace,
        &kind("FailoverDrill"),
    )
}

async fn begin(place: &Place<'_>, name: &str, store: &str, fault: &str) -> Result<()> {
    begin_with(place, name, store, json!({ "type": fault })).await
}

async fn begin_with(place: &Place<'_>, name: &str, store: &str, fault: Value) -> Result<()> {
    let drill = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
        "metadata": { "name": name, "namespace": place.namespace },
        "spec": { "storeRef": { "name": store }, "fault": fault },
    });
    place.world.apply(&drill).await.map(drop)
}

async fn wait(
    place: &Place<'_>,
    name: &str,
    wanted: impl Fn(&Value) -> bool,
) -> Result<DynamicObject> {
    let mut last = Value::Null;
    let found = wait_for(drills(place), name, |drill: &DynamicObject| {
        last = drill.data["status"].clone();
        wanted(&last)
    });
    let found = tokio::time::timeout(LONG, found).await;
    found.map_err(|_| anyhow::anyhow!("drill {name} did not reach the expected state: {last}"))?
}

/// Waits until the drill has ended, checks its verdict, and returns its status.
async fn ended(place: &Place<'_>, name: &str, verdict: &str) -> Result<Value> {
    let drill = wait(place, name, |s| s["phase"] == "Ended").await?;
    let status = drill.data["status"].clone();
    ensure!(status["verdict"] == verdict, "{name}: {status}");
    let (said, reason, _) = condition(&drill, "Ended").context("no condition")?;
    assert_eq!((said.as_str(), reason.as_str()), ("True", verdict));
    Ok(status)
}

/// Like `wait_for_verdict`, and also checks that the drill left nothing behind and its finalizer is
/// removed.
async fn ended_whole(place: &Place<'_>, name: &str, verdict: &str) -> Result<Value> {
    let status = ended(place, name, verdict).await?;
    nothing_is_left(place).await?;
    until("the finalizer to be removed", PATIENCE, PAUSE, || async {
        let drill = drills(place).get(name).await?;
        ensure!(drill.finalizers().is_empty(), "{:?}", drill.finalizers());
        Ok(())
    })
    .await?;
    Ok(status)
}

async fn nothing_is_left(place: &Place<'_>) -> Result<()> {
    let remains = left(place).await?;
    ensure!(remains.is_empty(), "{remains:?} was left behind");
    Ok(())
}

async fn a_wrong_name_is_said(place: &Place<'_>) -> Result<()> {
    begin(place, "typo", "consumer", "PodKilled").await?;
    let drill = wait(place, "typo", |s| s["phase"] == "Waiting").await?;
    let message = drill.data["status"]["message"].as_str();
    let message = message.context("no message")?;
    ensure!(
        message.contains("PrivacyDataStore consumer does not exist in namespace drilled"),
        "{message}"
    );
    drills(place)
        .delete("typo", &DeleteParams::default())
        .await?;
    tokio::time::timeout(PATIENCE, gone(drills(place), "typo")).await?
}

async fn two_run_one_after_the_other(place: &Place<'_>) -> Result<()> {
    begin(place, "pod", "consumers", "PodKilled").await?;
    begin(place, "hand-over", "consumers", "HandOver").await?;
    let first = ended(place, "hand-over", "Passed");
    let second = ended(place, "pod", "Passed");
    let (first, second) = tokio::try_join!(first, second)?;
    nothing_is_left(place).await?;
    let at = |status: &Value, field: &str| -> Result<Timestamp> {
        Ok(status[field].as_str().context("missing timestamp")?.parse()?)
    };
    let apart = at(&first, "endedAt")? < at(&second, "brokenAt")?
        || at(&second, "endedAt")? < at(&first, "brokenAt")?;
    ensure!(apart, "the drills overlapped: {first}, {second}");
    ensure!(
        second["broken"].is_string() && second["measured"]["lost"] == 0,
        "{second}"
    );
    let broken = second["broken"].as_str().unwrap_or_default();
    let pod = place.within::<Pod>().get(broken).await?;
    let made = pod.metadata.creation_timestamp.context("missing creation timestamp")?.0;
    let killed = at(&second, "brokenAt")?.as_second();
    ensure!(made.as_second() >= killed, "{broken} was never killed");
    Ok(())
}

/// A report that cannot be saved blocks only its own drill, which still ends with the verdict of
/// its run.
async fn an_unkept_report_holds_up_nobody(place: &Place<'_>) -> Result<()> {
    let sealed = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "immutable": true,
        "metadata": {
            "name": "unkept-reports", "namespace": place.namespace, "labels": { DRILL_REPORTS_OF: "unkept" },
        },
    });
    place.world.apply(&sealed).await?;
    begin(place, "unkept", "consumers", "HandOver").await?;
    let waits = |status: &Value| {
        let message = status["message"].as_str().unwrap_or_default();
        status["phase"] == "Removing" && message.contains("the report is not saved yet")
    };
    wait(place, "unkept", waits).await?;
    begin(place, "next", "consumers", "HandOver").await?;
    ended(place, "next", "Passed").await?;
    let still = drills(place).get("unkept").await?;
    ensure!(waits(&still.data["status"]), "{}", still.data["status"]);

    let maps = place.within::<ConfigMap>();
    let params = DeleteParams::default();
    maps.delete("unkept-reports", &params).await?;
    ended_whole(place, "unkept", "Passed").await?;
    let kept = maps.get("unkept-reports").await?.data.unwrap_or_default();
    let reports = kept.keys().filter(|key| key.ends_with(".json"));
    assert_eq!(reports.count(), 1, "{kept:?}");
    Ok(())
}

/// The frozen primary's pod is never replaced, and the freeze annotation is removed afterward.
async fn a_frozen_primary_comes_back(place: &Place<'_>) -> Result<()> {
    let pods = async || -> Result<Vec<_>> {
        let pods = place.pods().await?;
        Ok(pods.iter().map(|p| (p.name_any(), p.uid())).collect())
    };
    let before = pods().await?;
    let fault = json!({ "type": "Frozen", "seconds": 15 });
    begin_with(place, "frozen", "consumers", fault).await?;
    let status = ended_whole(place, "frozen", "Passed").await?;
    let store = place.stores().get("consumers").await?;
    let told = store.annotations().get("domicile.dev/stand-still");
    ensure!(told.is_none(), "{told:?}");
    ensure!(status["broken"].is_string(), "{status}");
    ensure!(
        status["broken"] != store.data["status"]["primary"],
        "{status}"
    );
    assert_eq!(pods().await?, before);
    Ok(())
}

/// For each phase, starts a drill, holds it in that phase and calls `interrupt` with its name.
async fn in_each_phase(
    place: &Place<'_>,
    hold: &Hold,
    phases: &[&'static str],
    way: &str,
    end: impl AsyncFn(&str) -> Result<()>,
) -> Result<()> {
    for phase in phases {
        hold.set(Some(*phase));
        let name = format!("{way}-{}", phase.to_lowercase());
        begin(place, &name, "consumers", "HandOver").await?;
        wait(place, &name, |s| s["phase"] == *phase).await?;
        end(&name)
            .await
            .with_context(|| format!("in phase {phase}"))?;
    }
    hold.set(None);
    Ok(())
}

async fn deleted_ones_are_gone(
    place: &Place<'_>,
    hold: &Hold,
    phases: &[&'static str],
) -> Result<()> {
    in_each_phase(place, hold, phases, "deleted", async |name| {
        drills(place).delete(name, &DeleteParams::default()).await?;
        tokio::time::timeout(PATIENCE, gone(drills(place), name))
            .await
            .context("the drill was not deleted")??;
        nothing_is_left(place).await
    })
    .await
}

async fn a_twin_is_gone(place: &Place<'_>, hold: &Hold) -> Result<()> {
    hold.set(Some("Preparing"));
    begin(place, "twin", "consumers", "HandOver").await?;
    let drill = wait(place, "twin", |s| s["phase"] == "Preparing").await?;
    drill_twins::one_goes_with_its_drill(place, &drill).await?;
    hold.set(None);
    let remains = left(place).await?;
    ensure!(remains.is_empty(), "{remains:?} was left behind");
    Ok(())
}

async fn suspended_ones_stop(
    place: &Place<'_>,
    hold: &Hold,
    phases: &[&'static str],
) -> Result<()> {
    in_each_phase(place, hold, phases, "suspended", async |name| {
        let patch = Patch::Merge(json!({ "spec": { "suspend": true } }));
        let params = PatchParams::default();
        drills(place).patch(name, &params, &patch).await?;
        ended_whole(place, name, "Stopped").await.map(drop)
    })
    .await
}

async fn no_operator_goes_on(
    place: &Place<'_>,
    hold: &Hold,
    phases: &[&'static str],
) -> Result<()> {
    in_each_phase(place, hold, phases, "replaced", async |name| {
        place.world.stop("one").await?;
        place.world.operator("one", 18111)?;
        let status = ended_whole(place, name, "Unclear").await?;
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
async fn what_would_not_survive_is_not_broken(place: &Place<'_>) -> Result<()> {
    place.store("consumers", &[("us-west", 2)]).await?;
    let ready = |s: &DynamicObject| {
        s.data["status"]["summary"] == "2/2" && condition(s, "Ready").is_some_and(|c| c.0 == "True")
    };
    place.wait("consumers", ready).await?;
    let uids = async || -> Result<Vec<_>> {
        Ok(place
            .pods()
            .await?
            .iter()
            .map(|p| (p.name_any(), p.uid()))
            .collect())
    };
    let before = uids().await?;
    begin(place, "hopeless", "consumers", "PodKilled").await?;
    let status = ended_whole(place, "hopeless", "Failed").await?;
    ensure!(status["broken"].is_null(), "{status}");
    let message = status["message"].as_str().unwrap_or_default();
    ensure!(message.contains("would not be possible"), "{message}");
    // `before` may still include the third instance, which was terminating.
    let now = uids().await?;
    ensure!(
        now.len() == 2 && now.iter().all(|pod| before.contains(pod)),
        "{before:?} became {now:?}"
    );
    Ok(())
}
