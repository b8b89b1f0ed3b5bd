//! Downloads objects from the backup bucket during a restore, with retries.
//!
//! A read error is never mistaken for a missing object.

use std::time::Duration;

use anyhow::{Context as _, bail};
use domicile_backup::bucket::BackupBucket;
use domicile_shared::backoff::Backoff;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
/// The attempts span about half a minute. The restore then fails, and starts over.
const MAX_ATTEMPTS: u32 = 8;

/// Like [`fetch_optional`], but fails if the object does not exist.
pub async fn fetch(bucket: &BackupBucket, name: &str, max_bytes: usize) -> anyhow::Result<Vec<u8>> {
    fetch_optional(bucket, name, max_bytes).await?.with_context(|| {
        format!(
            "object {name} is missing from the bucket; restore it from an object version or a copy of the bucket"
        )
    })
}

/// Downloads an object, or returns `None` if it does not exist. Fails once the retries are
/// exhausted.
pub async fn fetch_optional(
    bucket: &BackupBucket,
    name: &str,
    max_bytes: usize,
) -> anyhow::Result<Option<Vec<u8>>> {
    let mut attempt = 1;
    loop {
        match bucket.get(name, max_bytes).await {
            Ok(content) => return Ok(content),
            Err(error) if attempt == MAX_ATTEMPTS => {
                bail!("failed to read {name} from the bucket: {error}");
            }
            Err(_) => tokio::time::sleep(RETRY_BACKOFF.delay_after(attempt)).await,
        }
        attempt += 1;
    }
}
