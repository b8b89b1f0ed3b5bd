//! Checks that the namespaces that the other tests deleted finish terminating.

use anyhow::Result;
use domicile_test_support::harness::Harness;

#[tokio::test]
async fn deleted_namespaces_finish_terminating() -> Result<()> {
    Harness::attach()
        .await?
        .wait_for_terminating_namespaces()
        .await
}
