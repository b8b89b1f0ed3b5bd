//! Downloads objects from the backup bucket, with retries.
//!
//! A read error is never mistaken for a missing object.

use std::time::Duration;

use domicile_backup::bucket::Bucket;

const PAUSE: Duration = Duration::from_millis(250);
/// The backoff doubles until it exceeds this. The restore attempt then fails, and the next attempt
/// starts over.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Like [`fetch_optional`], but fails if the object does not exist.
pub async fn fetch(bucket: &Bucket, name: &str, most: usize) -> Result<Vec<u8>, String> {
    let found = look_for(bucket, name, most).await?;
    found.ok_or_else(|| {
        format!(
            "object {name} is missing from the bucket; restore it from an object version or a copy of the bucket"
        )
    })
}

/// Downloads an object, or returns `None` if it does not exist. Fails once the retries are
/// exhausted.
pub async fn look_for(bucket: &Bucket, name: &str, most: usize) -> Result<Option<Vec<u8>>, String> {
    let mut pause = PAUSE;
    loop {
        match bucket.get(name, most).await {
            Ok(found) => return Ok(found),
            Err(failure) if pause > PAUSE_MAX => {
                return Err(format!("failed to read {name} from the bucket: {failure}"));
            }
            Err(_) => tokio::time::sleep(pause).await,
        }
        pause *= 2;
    }
}
