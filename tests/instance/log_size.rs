//! Tests that `max_wal_size` shrinks on a small volume to leave space for the data.

use std::path::Path;

use crate::bed::{Bed, Node, until};
use crate::volume::Volume;

/// Returns the total size of the files under `dir`, in MiB.
fn megabytes(dir: &Path) -> u64 {
    fn bytes(dir: &Path) -> u64 {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries
            .map(|e| match e.metadata() {
                Ok(meta) if meta.is_dir() => bytes(&e.path()),
                Ok(meta) => meta.len(),
                // PostgreSQL may remove files concurrently.
                Err(_) => 0,
            })
            .sum()
    }
    bytes(dir) >> 20
}

async fn setting(node: &Node, name: &str) -> String {
    node.sql(&format!("SHOW {name}")).await.unwrap_or_default()
}

/// Loads 545 MB in one statement onto a 1 GiB volume. With PostgreSQL's default `max_wal_size`, the
/// WAL alone would be as large again.
#[tokio::test]
async fn a_load_of_half_the_volume_fits() {
    let bed = Bed::new(1, "Preferred");
    let Some(_volume) = Volume::over(&bed.path(1, "volume"), 1024) else {
        println!("skipped: mounting a small volume is not permitted here");
        return;
    };
    bed.parameters(&[("shared_buffers", "16MB"), ("max_wal_size", "1GB")]);
    let node = bed.start(1);
    bed.until_ready(1).await;
    let told = bed.until_message(1, "max_wal_size").await;
    assert!(
        told.contains("max_wal_size is limited to 256MB instead of 1GB"),
        "{told}"
    );
    bed.parameters(&[("shared_buffers", "16MB")]);
    until("max_wal_size follows the volume size", async || {
        setting(&node, "max_wal_size").await == "128MB"
    })
    .await;
    let load = "CREATE TABLE article (id int, t text); \
                INSERT INTO article SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 550000) g";
    node.app_sql(load).await.unwrap();
    let log = megabytes(&bed.path(1, "volume/data/pg_wal"));
    println!("{log} MiB of WAL for 545 MB of data");
    assert!(log < 300, "{log} MiB");
    // With little free space left, the limit is lowered further.
    node.app_sql(
        "INSERT INTO article SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 250000) g",
    )
    .await
    .unwrap();
    until("max_wal_size is lowered", async || {
        setting(&node, "max_wal_size").await == "64MB"
    })
    .await;
    assert_eq!(bed.entry(1).ready, Some(true));
}
