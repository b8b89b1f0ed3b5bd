//! The settings with which tests and instances open a backup bucket at any provider.

use std::path::Path;

use domicile::backup::bucket::BackupBucket;
use domicile::backup::mounted_secret::{BackupDestination, BucketCredentials};
use domicile::requests::workflow_file::ObjectStore;

#[derive(Clone)]
pub struct BucketAccess {
    pub config: ObjectStore,
    pub credentials: BucketCredentials,
}

impl BucketAccess {
    /// Returns a backup destination in the bucket. `prefix` must end with a slash.
    pub fn backup_destination(&self, prefix: &str) -> BackupDestination {
        BackupDestination {
            bucket: self.config.clone(),
            folder: prefix.into(),
            store_uid: "5f0c".into(),
            tail_seconds: 1,
            gone_after_days: None,
            oldest_day: None,
        }
    }

    /// Returns a client for the backups under `prefix`.
    pub fn bucket(&self, prefix: &str) -> BackupBucket {
        BackupBucket::open(&self.backup_destination(prefix), &self.credentials).unwrap()
    }

    /// Writes the backup configuration to `dir`, as an instance finds it in its mounted Secret.
    pub fn write_backup_secret(&self, prefix: &str, recipients: &str, dir: &Path) {
        std::fs::create_dir_all(dir).unwrap();
        for (name, content) in &self.credentials.files {
            std::fs::write(dir.join(name), content).unwrap();
        }
        std::fs::write(dir.join("recipients"), recipients).unwrap();
        // Written last, because this file enables backups.
        let destination = serde_json::to_vec(&self.backup_destination(prefix)).unwrap();
        std::fs::write(dir.join("place.json"), destination).unwrap();
    }
}
