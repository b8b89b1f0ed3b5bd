//! Tests automatic volume expansion for a store whose data outgrows its volume.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use e2e::harness::Harness;
use e2e::provisioner::elastic;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::json;

use crate::patient;

/// Each row takes 8 KiB and is stored uncompressed. All batches together exceed the initial volume
/// size.
const ROWS: u32 = 8192;
const TIMES: u32 = 28;
/// Results in a write rate of 1 GiB per minute.
const EVERY: Duration = Duration::from_millis(3750);

/// Writes 1 GiB per minute. No statement may fail, although the store's spec is not changed.
#[tokio::test]
#[ignore = "make soak: writes for two minutes"]
async fn a_volume_grows_before_it_is_full() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-room").await?;
    let manifest = scope.manifest("books", &[("us-west", 1)], |store| {
        patient(store);
        store["spec"]["durability"] = json!("Preferred");
        store["spec"]["storage"] =
            json!({ "size": "1Gi", "growTo": "5Gi", "storageClassName": elastic::CLASS });
    });
    scope.apply(&manifest).await?;
    scope.wait_ready("books").await?;
    let table = "create table scan (page text); alter table scan alter page set storage external";
    scope.sql("books-1", "app", table).await?;

    let load = format!("insert into scan select repeat('x', 8000) from generate_series(1, {ROWS})");
    let load = format!(
        "psql -h /run/domicile -U postgres -d app -XAtqv ON_ERROR_STOP=1 -c \"{load}\" && \
         df --output=pcent /var/lib/domicile | tail -1"
    );
    let (begin, mut fullest) = (Instant::now(), 0);
    let mut turns = tokio::time::interval(EVERY);
    for _ in 0..TIMES {
        turns.tick().await;
        let said = scope.exec("books-1", &["sh", "-c", &load]).await;
        let said = said.context("the volume was full")?;
        let used = said.trim().trim_end_matches('%').trim().parse::<u32>();
        fullest = fullest.max(used.with_context(|| said.clone())?);
    }
    let took = begin.elapsed().as_secs_f64();
    let mib = TIMES * ROWS / 128;
    println!("{mib} MiB in {took:.0} s: never more than {fullest} % used");
    let claim = scope.api::<PersistentVolumeClaim>().get("books-1").await?;
    let has = claim.status.and_then(|s| s.capacity);
    let has = has.context("no capacity")?["storage"].0.clone();
    ensure!(has != "1Gi" && fullest < 95, "{has}, {fullest} %");
    scope.wait_ready("books").await?;
    scope.leave().await
}
