//! Tests that a status reaches the object from which it was computed, and no other.

use anyhow::{Result, ensure};
use domicile::api::Region;
use domicile::operator::common::status_patch::apply_status;
use kube::Api;
use kube::api::{DeleteParams, PatchParams, PostParams};
use serde_json::json;

use super::fixture::ApiFixture;

/// Must run before an operator starts, which would write the status too.
pub async fn skips_a_recreated_object(fixture: &ApiFixture) -> Result<()> {
    let api: Api<Region> = Api::all(fixture.client());
    let region: Region = serde_json::from_value(json!({
        "metadata": { "name": "recreated" },
        "spec": { "jurisdictions": ["US"], "nodes": { "labels": { "topology.kubernetes.io/region": "none" } } },
    }))?;
    let first = api.create(&PostParams::default(), &region).await?;
    let write = async |manager: &str, value: i64| {
        let patch = json!({ "status": { "observedGeneration": value } });
        apply_status(&api, &first.metadata, &PatchParams::apply(manager), patch).await
    };
    let read = async || {
        let status = api.get("recreated").await?.status;
        anyhow::Ok(status.and_then(|status| status.observed_generation))
    };
    write("one", 1).await?;
    // From here on, the resource version of `first` is outdated.
    write("one", 2).await?;
    ensure!(matches!(write("two", 3).await, Err(kube::Error::Api(s)) if s.is_conflict()));
    ensure!(read().await? == Some(2));

    api.delete("recreated", &DeleteParams::default()).await?;
    api.create(&PostParams::default(), &region).await?;
    ensure!(matches!(write("one", 4).await, Err(kube::Error::Api(s)) if s.is_not_found()));
    ensure!(read().await?.is_none_or(|generation| generation != 4));
    api.delete("recreated", &DeleteParams::default()).await?;
    Ok(())
}
