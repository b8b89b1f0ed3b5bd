//! Checks that the namespaces that the other tests deleted finish terminating.

use anyhow::Result;
use e2e::harness::Harness;

#[tokio::test]
async fn every_namespace_that_was_deleted_is_gone() -> Result<()> {
    Harness::attach().await?.until_namespaces_end().await
}
