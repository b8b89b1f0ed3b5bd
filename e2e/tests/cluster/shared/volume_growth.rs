//! Tests automatic volume expansion for a store whose data outgrows its volume.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use domicile_test_support::harness::Harness;
use domicile_testbed::provisioner::elastic;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;

use crate::relax_failure_detection;

/// Each row takes 8 KiB and is stored uncompressed. All batches together exceed the initial volume
/// size.
const ROWS_PER_BATCH: u32 = 8192;
const BATCH_COUNT: u32 = 28;
/// Results in a write rate of 1 GiB per minute.
const BATCH_INTERVAL: Duration = Duration::from_millis(3750);

/// Writes 1 GiB per minute. No statement may fail, although the store's spec is not changed.
#[tokio::test]
#[ignore = "make soak: writes for two minutes"]
async fn data_volume_grows_before_it_is_full() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-volume-growth").await?;
    let manifest = scope.store_manifest("books", &[("us-west", 1)], |store| {
        relax_failure_detection(store);
        store["spec"]["durability"] = json!("Preferred");
        store["spec"]["storage"] =
            json!({ "size": "1Gi", "growTo": "5Gi", "storageClassName": elastic::CLASS });
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready("books").await?;
    let table = "create table scan (page text); alter table scan alter page set storage external";
    scope.sql("books-1", "app", table).await?;

    let load = format!(
        "insert into scan select repeat('x', 8000) from generate_series(1, {ROWS_PER_BATCH})"
    );
    let load = format!(
        "psql -h /run/domicile -U postgres -d app -XAtqv ON_ERROR_STOP=1 -c \"{load}\" && \
         df --output=pcent /var/lib/domicile | tail -1"
    );
    let (started_at, mut peak_percent) = (Instant::now(), 0);
    let mut ticker = tokio::time::interval(BATCH_INTERVAL);
    for _ in 0..BATCH_COUNT {
        ticker.tick().await;
        let output = scope.exec("books-1", &["sh", "-c", &load]).await;
        let output = output.context("the volume was full")?;
        let used = output.trim().trim_end_matches('%').trim().parse::<u32>();
        peak_percent = peak_percent.max(used.with_context(|| output.clone())?);
    }
    let elapsed = started_at.elapsed().as_secs_f64();
    let mib = BATCH_COUNT * ROWS_PER_BATCH / 128;
    println!("{mib} MiB in {elapsed:.0} s: never more than {peak_percent} % used");
    let pvc = scope.api::<PersistentVolumeClaim>().get("books-1").await?;
    let capacity = pvc.status.and_then(|s| s.capacity);
    let capacity = capacity.context("no capacity")?["storage"].0.clone();
    ensure!(
        capacity != "1Gi" && peak_percent < 95,
        "{capacity}, {peak_percent} %"
    );
    scope.wait_for_ready("books").await?;
    scope.remove_in_background().await
}
