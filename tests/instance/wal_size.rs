//! Tests that `max_wal_size` shrinks on a small volume to leave space for the data.

use std::path::Path;

use crate::fixture::{Fixture, Node, wait_until};
use crate::volume::TmpfsVolume;

/// Returns the total size of the files under `dir`, in MiB.
fn dir_size_mib(dir: &Path) -> u64 {
    fn dir_size(dir: &Path) -> u64 {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries
            .map(|e| match e.metadata() {
                Ok(meta) if meta.is_dir() => dir_size(&e.path()),
                Ok(meta) => meta.len(),
                // PostgreSQL may remove files concurrently.
                Err(_) => 0,
            })
            .sum()
    }
    dir_size(dir) >> 20
}

async fn show_setting(node: &Node, name: &str) -> String {
    node.sql(&format!("SHOW {name}")).await.unwrap_or_default()
}

/// Loads 545 MB in one statement onto a 1 GiB volume. With PostgreSQL's default `max_wal_size`, the
/// WAL alone would be as large again.
#[tokio::test]
#[ignore = "make soak: loads 800 MB"]
async fn bulk_load_of_half_the_volume_fits() {
    let fixture = Fixture::new(1, "Preferred");
    let _volume = TmpfsVolume::mount(&fixture.path(1, "volume"), 1024);
    fixture.set_parameters(&[("shared_buffers", "16MB"), ("max_wal_size", "1GB")]);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let message = fixture.wait_for_message(1, "max_wal_size").await;
    assert!(
        message.contains("max_wal_size is limited to 256MB instead of 1GB"),
        "{message}"
    );
    fixture.set_parameters(&[("shared_buffers", "16MB")]);
    wait_until("max_wal_size follows the volume size", async || {
        show_setting(&node, "max_wal_size").await == "128MB"
    })
    .await;
    let load = "CREATE TABLE article (id int, t text); \
                INSERT INTO article SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 550000) g";
    node.app_sql(load).await.unwrap();
    // `max_wal_size` is a soft limit, which the WAL exceeds while the checkpointer lags.
    let mut wal_mib = 0;
    wait_until("the WAL takes less than 300 MiB", async || {
        node.sql("CHECKPOINT").await.unwrap();
        wal_mib = dir_size_mib(&fixture.path(1, "volume/data/pg_wal"));
        wal_mib < 300
    })
    .await;
    println!("{wal_mib} MiB of WAL for 545 MB of data");
    // With little free space left, the limit is lowered further.
    node.app_sql(
        "INSERT INTO article SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 250000) g",
    )
    .await
    .unwrap();
    wait_until("max_wal_size is lowered", async || {
        show_setting(&node, "max_wal_size").await == "64MB"
    })
    .await;
    assert_eq!(fixture.instance_status(1).ready, Some(true));
}
