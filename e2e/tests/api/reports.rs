//! Tests that drill reports form one chain, even with concurrent writers, and never overwrite an
//! unrelated ConfigMap.

use anyhow::{Context as _, Result, ensure};
use domicile::api::drill_record::DrillRecord;
use domicile::api::failover_drill::DrillVerdict;
use domicile::api::{FailoverDrill, Region};
use domicile::cli::attest::{self, VerifyArgs};
use domicile::cli::drill_report::{self, DrillReportArgs};
use domicile::operator::common::context::{Context, Metrics};
use domicile::operator::common::envelopes::StoredEnvelopes;
use domicile::operator::common::settings::Settings;
use domicile::operator::drills::reports::{is_refused, save_report};
use domicile::rules::drill::reports::{VerifiedReport, ReportFile, verify_reports};
use domicile::rules::residency::attestation::chain::TrustAnchors;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{DeleteParams, ListParams};
use kube::runtime::events::{Recorder, Reporter};
use kube::runtime::reflector;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::world::{Place, World};

#[tokio::test]
async fn reports_of_drills_are_kept_as_a_chain() -> Result<()> {
    let world = World::without_kinds().await?;
    let place = world.place("drilled").await?;
    Box::pin(one_behind_the_other(&place)).await?;
    the_page_is_made_of_them(&place).await?;
    nobody_elses_is_touched(&place).await?;
    a_namespace_that_goes_is_let_go(&place).await?;
    world.end()
}

/// Builds the minimal operator context that signing and saving reports requires.
fn operator(world: &World) -> Context {
    let client = world.client();
    let reporter = Reporter {
        controller: "tests".into(),
        instance: None,
    };
    Context {
        recorder: Recorder::new(client.clone(), reporter),
        client,
        regions: reflector::store::<Region>().0,
        policies: reflector::store().0,
        nodes: reflector::store().0,
        settings: Settings::default(),
        metrics: Metrics::default(),
        reconcile_permits: tokio::sync::Semaphore::new(1),
        identity: "one".into(),
        namespace: "default".into(),
    }
}

fn drill(place: &Place<'_>, name: &str) -> Result<FailoverDrill> {
    let drill = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
        "metadata": { "name": name, "namespace": place.namespace },
        "spec": { "storeRef": { "name": "consumers" }, "keepReports": 3 },
    });
    Ok(serde_json::from_value(drill)?)
}

/// Builds the record of a run that was due on the given day in December.
fn record(place: &Place<'_>, day: u32, verdict: DrillVerdict) -> Result<DrillRecord> {
    let record = json!({
        "namespace": place.namespace, "drill": "monthly", "store": "consumers", "storeUid": "u", "number": 99,
        "fault": {}, "load": {}, "expect": {}, "verdict": verdict, "reasons": ["a reason"], "version": "0.1.0",
        "dueAt": format!("2026-12-{day:02}T03:00:00.000000Z"), "endedAt": format!("2026-12-{day:02}T03:15:00.000000Z"),
    });
    Ok(serde_json::from_value(record)?)
}

async fn kept(place: &Place<'_>) -> Result<Vec<VerifiedReport>> {
    let maps = place.within::<ConfigMap>();
    let kept = StoredEnvelopes::from_config_map(&maps.get("monthly-reports").await?).parse()?;
    let file = ReportFile::new(kept.envelopes, &kept.keys);
    Ok(verify_reports(&file, &TrustAnchors::default())?)
}

async fn one_behind_the_other(place: &Place<'_>) -> Result<()> {
    let (one, two) = (operator(place.world), operator(place.world));
    let drill = drill(place, "monthly")?;
    let skipped = record(place, 1, DrillVerdict::Skipped)?;
    save_report(&one, &drill, skipped.clone()).await?;
    // Repeat the write, as after a lost response.
    save_report(&one, &drill, skipped).await?;
    assert_eq!(kept(place).await?.len(), 1);
    // Two concurrent writers, each of which may read before the other writes.
    let (second, third) = (
        record(place, 2, DrillVerdict::Failed)?,
        record(place, 3, DrillVerdict::Passed)?,
    );
    tokio::try_join!(save_report(&one, &drill, second), save_report(&two, &drill, third))?;
    let numbers = |all: &[VerifiedReport]| all.iter().map(|c| c.record.number).collect::<Vec<_>>();
    assert_eq!(numbers(&kept(place).await?), [1, 2, 3]);
    // Only three reports are retained. The chain would also survive recreating the drill, because
    // the ConfigMap has no owner.
    save_report(&two, &drill, record(place, 4, DrillVerdict::Passed)?).await?;
    let all = kept(place).await?;
    assert_eq!(numbers(&all), [2, 3, 4]);
    assert_eq!(all[2].record.verdict, DrillVerdict::Passed);
    let map = place.within::<ConfigMap>().get("monthly-reports").await?;
    assert!(map.owner_references().is_empty());
    Ok(())
}

async fn the_page_is_made_of_them(place: &Place<'_>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let ask = async |file: Option<&str>| {
        let out = file.map(|file| folder.path().join(file));
        let args = DrillReportArgs { number: None, out };
        drill_report::run(place.world.client(), &place.namespace, "monthly", args).await
    };
    let said = ask(None).await?;
    ensure!(said.starts_with("PASSED  "), "{said}");
    for (file, holds) in [
        ("page.html", "report 4 of"),
        ("all.json", "reports 2 to 4 of"),
    ] {
        ask(Some(file)).await?;
        let said = attest::verify(&VerifyArgs {
            file: folder.path().join(file),
            ..VerifyArgs::default()
        })?;
        ensure!(said.contains(holds), "{said}");
    }
    Ok(())
}

async fn nobody_elses_is_touched(place: &Place<'_>) -> Result<()> {
    let ctx = operator(place.world);
    let theirs = json!({ "data": { "000000000001.json": "mine" } });
    place.make("ConfigMap", "yearly-reports", theirs).await?;
    let yearly = drill(place, "yearly")?;
    let refused = save_report(&ctx, &yearly, record(place, 5, DrillVerdict::Passed)?).await;
    let error = refused.err().context("the ConfigMap was overwritten")?;
    ensure!(is_refused(&error), "{error:#}");
    let words = format!("{error:#}");
    ensure!(
        words.contains("ConfigMap yearly-reports already exists and does not belong to this drill"),
        "{words}"
    );
    let map = place.within::<ConfigMap>().get("yearly-reports").await?;
    let data = map.data.unwrap_or_default();
    assert_eq!(
        data.into_iter().collect::<Vec<_>>(),
        [("000000000001.json".to_owned(), "mine".to_owned())]
    );
    Ok(())
}

async fn a_namespace_that_goes_is_let_go(place: &Place<'_>) -> Result<()> {
    let namespaces: Api<Namespace> = Api::all(place.world.client());
    namespaces
        .delete(&place.namespace, &DeleteParams::default())
        .await?;
    let ctx = operator(place.world);
    let late = drill(place, "late")?;
    save_report(&ctx, &late, record(place, 6, DrillVerdict::Stopped)?).await?;
    let left = place
        .within::<ConfigMap>()
        .list(&ListParams::default())
        .await?;
    ensure!(
        left.iter().all(|map| map.name_any() != "late-reports"),
        "the report was saved in a terminating namespace"
    );
    Ok(())
}
