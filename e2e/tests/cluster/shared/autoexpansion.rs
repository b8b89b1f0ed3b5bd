//! Tests automatic volume expansion for a store whose data outgrows its volume.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use domicile_test_support::harness::{Harness, TestNamespace};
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

/// Steady growth is measured over at least 20 minutes, and the rest allows for the expansion.
const STEADY_LOAD_MINUTES: u32 = 24;

/// Three of the four changes that the volume allows per day are used up, and the instance restarts.
/// One more expansion must then be large enough for the growth rate.
#[tokio::test]
#[ignore = "make soak: writes slowly for 24 minutes"]
async fn last_expansion_within_quota_suffices_for_steady_growth() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-volume-quota").await?;
    let manifest = scope.store_manifest("books", &[("us-west", 1)], |store| {
        relax_failure_detection(store);
        store["spec"]["durability"] = json!("Preferred");
        store["spec"]["storage"] = json!({ "size": "1Gi", "storageClassName": elastic::CLASS });
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready("books").await?;
    let set_storage = |storage| json!({ "spec": { "storage": storage } });
    for size in ["1025Mi", "1026Mi", "1027Mi"] {
        let patch = set_storage(json!({ "size": size }));
        scope.patch("books", patch).await?;
        scope
            .wait_for_condition("books", "Provisioned", "True", "")
            .await?;
    }
    // Stay below the 80% at which a volume is expanded regardless of the growth rate. The restart
    // keeps this sudden increase out of that rate.
    let (used_mib, _) = append_to_volume(&scope, 0).await?;
    append_to_volume(&scope, 770_u32.saturating_sub(used_mib) * 1024).await?;
    scope.replace_pod("books-1", None).await?;
    let patch = set_storage(json!({ "growTo": "5Gi" }));
    scope.patch("books", patch).await?;

    // 40 MiB per hour would fill the volume within a day even if it grew by a quarter.
    let mut ticker = tokio::time::interval(Duration::from_secs(15));
    for _ in 0..STEADY_LOAD_MINUTES * 4 {
        ticker.tick().await;
        append_to_volume(&scope, 170).await?;
    }
    scope
        .wait_for_condition("books", "Provisioned", "True", "")
        .await?;
    let (used_mib, size_mib) = append_to_volume(&scope, 0).await?;
    ensure!(used_mib < size_mib / 2, "{used_mib} of {size_mib} MiB");
    scope.remove_in_background().await
}

/// Appends to a file on the instance's volume, and returns the volume's usage and size in MiB.
/// Unlike rows, a file adds no WAL, whose segments would distort a low growth rate.
async fn append_to_volume(scope: &TestNamespace, kib: u32) -> Result<(u32, u32)> {
    let script = format!(
        "head -c {kib}K /dev/zero >>/var/lib/domicile/filler && df -m --output=used,size /var/lib/domicile | tail -1"
    );
    let output = scope.exec("books-1", &["sh", "-c", &script]).await?;
    let (used, size) = output.trim().split_once(' ').context("no volume usage")?;
    Ok((used.parse()?, size.trim().parse()?))
}
