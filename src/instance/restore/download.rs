//! Downloads objects from the backup bucket, with retries.
//!
//! A read error is never mistaken for a missing object.

use std::time::Duration;

use domicile_backup::bucket::BackupBucket;

const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
/// The backoff doubles until it exceeds this. The restore attempt then fails, and the next attempt
/// starts over.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Like [`fetch_optional`], but fails if the object does not exist.
pub async fn fetch(bucket: &BackupBucket, name: &str, max_bytes: usize) -> Result<Vec<u8>, String> {
    let content = fetch_optional(bucket, name, max_bytes).await?;
    content.ok_or_else(|| {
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
) -> Result<Option<Vec<u8>>, String> {
    let mut backoff = INITIAL_BACKOFF;
    loop {
        match bucket.get(name, max_bytes).await {
            Ok(content) => return Ok(content),
            Err(error) if backoff > MAX_BACKOFF => {
                return Err(format!("failed to read {name} from the bucket: {error}"));
            }
            Err(_) => tokio::time::sleep(backoff).await,
        }
        backoff *= 2;
    }
}
