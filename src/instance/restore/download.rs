//! Downloads objects from the backup bucket during a restore.
//!
//! A read error is never mistaken for a missing object.

use anyhow::Context as _;
use domicile_backup::bucket::BackupBucket;

/// Like [`fetch_optional`], but fails if the object does not exist.
pub async fn fetch(bucket: &BackupBucket, name: &str, max_bytes: usize) -> anyhow::Result<Vec<u8>> {
    fetch_optional(bucket, name, max_bytes).await?.with_context(|| {
        format!(
            "object {name} is missing from the bucket; restore it from an object version or a copy of the bucket"
        )
    })
}

/// Downloads an object, or returns `None` if it does not exist.
pub async fn fetch_optional(
    bucket: &BackupBucket,
    name: &str,
    max_bytes: usize,
) -> anyhow::Result<Option<Vec<u8>>> {
    let content = bucket.get(name, max_bytes).await;
    content.with_context(|| format!("failed to read {name} from the bucket"))
}
