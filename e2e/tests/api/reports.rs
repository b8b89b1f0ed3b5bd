//! Tests that drill reports form one chain, even with concurrent writers, and never overwrite an
//! unrelated ConfigMap.

use anyhow::{Context as _, Result, ensure};
use domicile::api::drill_record::DrillRecord;
use domicile::api::failover_drill::DrillVerdict;
use domicile::api::{FailoverDrill, Region};
use domicile::cli::attest::{self, VerifyArgs};
use domicile::cli::drill_report::{self, DrillReportArgs};
use domicile::operator::common::context::Context;
use domicile::operator::common::envelopes::StoredEnvelopes;
use domicile::operator::common::events::Recorder;
use domicile::operator::common::metrics::Metrics;
use domicile::operator::common::settings::Settings;
use domicile::operator::drills::reports::{is_refused, save_report};
use domicile::rules::drill::reports::{ReportFile, VerifiedReport, verify_reports};
use domicile::rules::residency::attestation::chain::TrustAnchors;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{DeleteParams, ListParams};
use kube::runtime::events::Reporter;
use kube::runtime::reflector;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::fixture::{ApiFixture, TestNamespace};

#[tokio::test]
async fn stores_drill_reports_as_a_chain() -> Result<()> {
    let fixture = ApiFixture::without_crds().await?;
    let namespace = fixture.create_namespace("drill-reports").await?;
    Box::pin(appends_reports_in_order(&namespace)).await?;
    cli_exports_verifiable_reports(&namespace).await?;
    does_not_overwrite_unrelated_config_map(&namespace).await?;
    skips_report_in_terminating_namespace(&namespace).await?;
    fixture.shut_down()
}

/// Builds the minimal operator context that signing and saving reports requires.
fn operator_context(fixture: &ApiFixture) -> Context {
    let client = fixture.client();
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
        caches: Default::default(),
        reconcile_permits: tokio::sync::Semaphore::new(1),
        identity: "one".into(),
        namespace: "default".into(),
    }
}

fn test_drill(namespace: &TestNamespace<'_>, name: &str) -> Result<FailoverDrill> {
    let drill = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
        "metadata": { "name": name, "namespace": namespace.name },
        "spec": { "storeRef": { "name": "consumers" }, "keepReports": 3 },
    });
    Ok(serde_json::from_value(drill)?)
}

/// Builds the record of a run that was due on the given day in December.
fn test_record(
    namespace: &TestNamespace<'_>,
    day: u32,
    verdict: DrillVerdict,
) -> Result<DrillRecord> {
    let record = json!({
        "namespace": namespace.name, "drill": "monthly", "store": "consumers", "storeUid": "u", "number": 99,
        "fault": {}, "load": {}, "expect": {}, "verdict": verdict, "reasons": ["a reason"], "version": "0.1.0",
        "dueAt": format!("2026-12-{day:02}T03:00:00.000000Z"), "endedAt": format!("2026-12-{day:02}T03:15:00.000000Z"),
    });
    Ok(serde_json::from_value(record)?)
}

async fn verified_reports(namespace: &TestNamespace<'_>) -> Result<Vec<VerifiedReport>> {
    let config_maps = namespace.api::<ConfigMap>();
    let stored =
        StoredEnvelopes::from_config_map(&config_maps.get("monthly-reports").await?).parse()?;
    let file = ReportFile::new(stored.envelopes, &stored.keys);
    Ok(verify_reports(&file, &TrustAnchors::default())?)
}

async fn appends_reports_in_order(namespace: &TestNamespace<'_>) -> Result<()> {
    let (first_operator, second_operator) = (
        operator_context(namespace.fixture),
        operator_context(namespace.fixture),
    );
    let drill = test_drill(namespace, "monthly")?;
    let skipped = test_record(namespace, 1, DrillVerdict::Skipped)?;
    save_report(&first_operator, &drill, skipped.clone()).await?;
    // Repeat the write, as after a lost response.
    save_report(&first_operator, &drill, skipped).await?;
    assert_eq!(verified_reports(namespace).await?.len(), 1);
    // Two concurrent writers, each of which may read before the other writes.
    let (second, third) = (
        test_record(namespace, 2, DrillVerdict::Failed)?,
        test_record(namespace, 3, DrillVerdict::Passed)?,
    );
    tokio::try_join!(
        save_report(&first_operator, &drill, second),
        save_report(&second_operator, &drill, third)
    )?;
    let numbers =
        |reports: &[VerifiedReport]| reports.iter().map(|c| c.record.number).collect::<Vec<_>>();
    assert_eq!(numbers(&verified_reports(namespace).await?), [1, 2, 3]);
    // Only three reports are retained. The chain would also survive recreating the drill, because
    // the ConfigMap has no owner.
    save_report(
        &second_operator,
        &drill,
        test_record(namespace, 4, DrillVerdict::Passed)?,
    )
    .await?;
    let reports = verified_reports(namespace).await?;
    assert_eq!(numbers(&reports), [2, 3, 4]);
    assert_eq!(reports[2].record.verdict, DrillVerdict::Passed);
    let config_map = namespace.api::<ConfigMap>().get("monthly-reports").await?;
    assert!(config_map.owner_references().is_empty());
    Ok(())
}

async fn cli_exports_verifiable_reports(namespace: &TestNamespace<'_>) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let run_report = async |file: Option<&str>| {
        let out = file.map(|file| dir.path().join(file));
        let args = DrillReportArgs { number: None, out };
        drill_report::run(namespace.fixture.client(), &namespace.name, "monthly", args).await
    };
    let output = run_report(None).await?;
    ensure!(output.starts_with("PASSED  "), "{output}");
    for (file, expected) in [
        ("page.html", "report 4 of"),
        ("all.json", "reports 2 to 4 of"),
    ] {
        run_report(Some(file)).await?;
        let output = attest::verify(&VerifyArgs {
            file: dir.path().join(file),
            ..VerifyArgs::default()
        })?;
        ensure!(output.contains(expected), "{output}");
    }
    Ok(())
}

async fn does_not_overwrite_unrelated_config_map(namespace: &TestNamespace<'_>) -> Result<()> {
    let ctx = operator_context(namespace.fixture);
    let unrelated = json!({ "data": { "000000000001.json": "mine" } });
    namespace
        .apply_core_object("ConfigMap", "yearly-reports", unrelated)
        .await?;
    let yearly = test_drill(namespace, "yearly")?;
    let result = save_report(
        &ctx,
        &yearly,
        test_record(namespace, 5, DrillVerdict::Passed)?,
    )
    .await;
    let error = result.err().context("the ConfigMap was overwritten")?;
    ensure!(is_refused(&error), "{error:#}");
    let message = format!("{error:#}");
    ensure!(
        message
            .contains("ConfigMap yearly-reports already exists and does not belong to this drill"),
        "{message}"
    );
    let config_map = namespace.api::<ConfigMap>().get("yearly-reports").await?;
    let data = config_map.data.unwrap_or_default();
    assert_eq!(
        data.into_iter().collect::<Vec<_>>(),
        [("000000000001.json".to_owned(), "mine".to_owned())]
    );
    Ok(())
}

async fn skips_report_in_terminating_namespace(namespace: &TestNamespace<'_>) -> Result<()> {
    let namespaces: Api<Namespace> = Api::all(namespace.fixture.client());
    namespaces
        .delete(&namespace.name, &DeleteParams::default())
        .await?;
    let ctx = operator_context(namespace.fixture);
    let late = test_drill(namespace, "late")?;
    save_report(
        &ctx,
        &late,
        test_record(namespace, 6, DrillVerdict::Stopped)?,
    )
    .await?;
    let config_maps = namespace
        .api::<ConfigMap>()
        .list(&ListParams::default())
        .await?;
    ensure!(
        config_maps
            .iter()
            .all(|map| map.name_any() != "late-reports"),
        "the report was saved in a terminating namespace"
    );
    Ok(())
}
