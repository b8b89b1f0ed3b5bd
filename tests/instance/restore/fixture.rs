//! Takes base backups, and restores them with `domicile restore`.

use std::collections::BTreeMap;

use domicile::api::store_backup::RestoreRecord;
use domicile::backup::base_backup::{BaseBackup, RecoveryTarget};
use domicile::backup::bucket::BackupBucket;
use domicile::backup::erasure_journal::{JournalBatch, UNARCHIVED_ROWS_FILE};
use domicile::backup::layout::{
    BACKUP_METADATA_FILE, LINEAGE_FILE, LineageMetadata, parse_lineage_term,
};
use domicile::backup::restore_request::{RESTORE_REQUEST_FILE, RestoreRequest};
use domicile::backup::source_history::{DESCENDANT_KEYS_FILE, SOURCE_HISTORY_FILE, SourceHistory};
use domicile::shared::encryption::KeyPair;
use tokio::process::Command;

use super::BACKUP_ID;
use crate::backup::{STORE_PREFIX, request_backup};
use crate::bucket_access::BucketAccess;
use crate::fixture::{Fixture, Node, domicile_binary, wait_until};
use crate::minio::Minio;
use crate::subnet::Subnet;

/// A backup bucket and its key pair, with helpers to take and restore backups.
pub struct BackupFixture {
    /// Unset if the test provides the bucket.
    pub minio: Option<Minio>,
    pub access: BucketAccess,
    pub key: KeyPair,
    /// The namespace and name of the store that writes the backups.
    pub store: String,
    /// Number of stores that have been restored in sequence, each from the previous one.
    generation: u32,
    /// Erasure journal rows that are not in the bucket and are passed to the restore separately.
    pub unarchived_erasures: Option<JournalBatch>,
    /// The private backup keys of the stores that were restored from this one.
    pub descendant_keys: Vec<String>,
    /// What the operator would tell a restore about this store.
    pub history: SourceHistory,
}

impl BackupFixture {
    pub async fn new(fixture: &Fixture, instances: u32) -> Self {
        let minio = Minio::start(&Subnet::new(), 1).await;
        let mut backups = Self::in_bucket(&minio, fixture, instances);
        backups.minio = Some(minio);
        backups
    }

    pub fn in_bucket(access: &BucketAccess, fixture: &Fixture, instances: u32) -> Self {
        let backups = Self::of_store(access, STORE_PREFIX.trim_end_matches('/'));
        for instance in 1..=instances {
            backups.mount_backup_secret(fixture, instance);
        }
        backups
    }

    pub fn of_store(access: &BucketAccess, store: &str) -> Self {
        Self {
            minio: None,
            access: access.clone(),
            key: KeyPair::new(),
            store: store.to_owned(),
            generation: 0,
            unarchived_erasures: None,
            descendant_keys: Vec::new(),
            history: SourceHistory::default(),
        }
    }

    fn prefix(&self) -> String {
        format!("{}/", self.store)
    }

    /// Makes the next restored store write its own backups, under the same prefix but with a new
    /// UID.
    pub fn next_generation(&mut self) {
        self.generation += 1;
    }

    fn uid(&self) -> String {
        format!("u-{}", self.generation)
    }

    /// Waits for the latest store's backup lineage to appear in the bucket.
    pub async fn wait_for_lineage(&self) -> BackupBucket {
        let (mut own_prefix, uid) = (None, self.uid());
        wait_until("the bucket has the store's lineage", async || {
            let prefixes = self.access.bucket(&self.prefix()).list_dirs("").await;
            let mut prefixes = prefixes.unwrap_or_default().into_iter().rev();
            own_prefix = prefixes.find(|prefix| parse_lineage_term(prefix, Some(&uid)).is_some());
            own_prefix.is_some()
        })
        .await;
        self.access
            .bucket(&self.prefix())
            .with_subdir(&own_prefix.unwrap())
    }

    /// Writes the instance's backup Secret.
    pub fn mount_backup_secret(&self, fixture: &Fixture, instance: u32) {
        let dir = fixture.path(instance, "backup");
        let recipients = format!("2026-01-01 {}\n", self.key.public);
        self.access
            .write_backup_secret(&self.prefix(), &recipients, &dir);
        let mut bucket_config = self.access.backup_destination(&self.prefix());
        bucket_config.store_uid = self.uid();
        std::fs::write(
            dir.join("place.json"),
            serde_json::to_vec(&bucket_config).unwrap(),
        )
        .unwrap();
    }

    /// Requests a base backup from `instance`, waits for it to finish, and returns the lineage.
    pub async fn take_base_backup(&self, fixture: &Fixture, instance: &str) -> BackupBucket {
        self.take_base_backup_as(fixture, instance, BACKUP_ID).await
    }

    pub async fn take_base_backup_as(
        &self,
        fixture: &Fixture,
        instance: &str,
        id: &str,
    ) -> BackupBucket {
        let mut lineage = self.wait_for_lineage().await;
        request_backup(fixture, id, instance);
        wait_until("the base backup is finished", async || {
            // A store whose backups were disabled begins a new lineage.
            lineage = self.wait_for_lineage().await;
            let done = lineage.get(&format!("base/{id}/done.json"), 1 << 20).await;
            done.unwrap().is_some()
        })
        .await;
        lineage
    }

    /// Simulates a store of the same name in another cluster that writes to the same prefix by
    /// mistake and has a newer base backup.
    pub async fn add_foreign_lineage(&self, lineage: &BackupBucket) {
        let other = self
            .access
            .bucket(&self.prefix())
            .with_subdir("another_00000001/");
        for object in lineage.list("", "").await.unwrap() {
            let mut bytes = lineage.get(&object.name, 64 << 20).await.unwrap().unwrap();
            if object.name == LINEAGE_FILE {
                let mut metadata: LineageMetadata = serde_json::from_slice(&bytes).unwrap();
                metadata.system_identifier.push('0');
                bytes = serde_json::to_vec(&metadata).unwrap();
            } else if object.name.ends_with(BACKUP_METADATA_FILE) {
                let mut base_backup: BaseBackup = serde_json::from_slice(&bytes).unwrap();
                base_backup.key = Some("foreign-key".into());
                base_backup.finished_at += jiff::SignedDuration::from_micros(1);
                bytes = serde_json::to_vec(&base_backup).unwrap();
            }
            other.put(&object.name, bytes).await.unwrap();
        }
    }

    /// Returns the request of a new store that restores this store's backup.
    pub fn restore_request(recovery_target: RecoveryTarget) -> RestoreRequest {
        RestoreRequest {
            store: "n/s".into(),
            recovery_target,
            into: Some("n/new".into()),
            database: "app".into(),
            owner: Some("app".into()),
            absent_tables: Vec::new(),
            renamed: BTreeMap::new(),
            unrelated: Vec::new(),
            skip_journal_entries: Vec::new(),
            accept_missing_erasures: Vec::new(),
            checks: vec!["SELECT count(*) >= 0 FROM customer".into()],
        }
    }

    /// Restores onto the volume of the first instance of `destination`. Returns the error message
    /// on failure.
    pub async fn restore(
        &self,
        destination: &Fixture,
        recovery_target: RecoveryTarget,
        absent_tables: &[&str],
    ) -> Result<RestoreRecord, String> {
        let request = RestoreRequest {
            absent_tables: absent_tables.iter().map(|t| (*t).to_owned()).collect(),
            ..Self::restore_request(recovery_target)
        };
        self.run_restore(destination, &request).await
    }

    /// Like [`Self::restore`], but with an arbitrary request.
    pub async fn run_restore(
        &self,
        destination: &Fixture,
        request: &RestoreRequest,
    ) -> Result<RestoreRecord, String> {
        self.restore_with_key(destination, request, self.key.private())
            .await
    }

    pub async fn restore_with_key(
        &self,
        destination: &Fixture,
        request: &RestoreRequest,
        key: &str,
    ) -> Result<RestoreRecord, String> {
        let (restore, keys) = (destination.path(1, "restore"), destination.path(1, "keys"));
        self.access
            .write_backup_secret(&self.prefix(), "", &restore);
        let history = serde_json::to_vec(&self.history).unwrap();
        std::fs::write(restore.join(SOURCE_HISTORY_FILE), history).unwrap();
        if let Some(rows) = &self.unarchived_erasures {
            std::fs::write(
                restore.join(UNARCHIVED_ROWS_FILE),
                serde_json::to_vec(rows).unwrap(),
            )
            .unwrap();
        }
        std::fs::write(
            restore.join(RESTORE_REQUEST_FILE),
            serde_json::to_vec(request).unwrap(),
        )
        .unwrap();
        std::fs::write(
            restore.join(DESCENDANT_KEYS_FILE),
            self.descendant_keys.join("\n"),
        )
        .unwrap();
        std::fs::create_dir_all(&keys).unwrap();
        std::fs::write(keys.join("2026-01-01"), key).unwrap();
        let report = destination.path(1, "report");
        let mut command = Command::new(domicile_binary());
        command.arg("restore");
        for (option, path) in [
            ("--volume", destination.path(1, "volume")),
            ("--run-dir", destination.path(1, "run")),
            ("--restore", restore),
            ("--keys", keys),
            ("--bin", destination.bin_dir.clone()),
            ("--previous-postgres", destination.previous_postgres()),
            ("--report", report.clone()),
        ] {
            command.arg(option).arg(path);
        }
        command.arg(format!("--address={}", destination.address(1)));
        let output = command.kill_on_drop(true).output().await.unwrap();
        println!("{}", String::from_utf8_lossy(&output.stdout));
        let report = std::fs::read_to_string(report).unwrap();
        match output.status.success() {
            true => Ok(serde_json::from_str(&report).unwrap()),
            false => Err(report),
        }
    }

    /// Restores into a new store, starts it, and waits until it is ready.
    pub async fn restore_and_start(
        &self,
        recovery_target: RecoveryTarget,
        absent_tables: &[&str],
    ) -> (Fixture, Node, RestoreRecord) {
        let fixture = Fixture::new(1, "Preferred");
        let record = self
            .restore(&fixture, recovery_target, absent_tables)
            .await
            .unwrap();
        if self.generation > 0 {
            self.mount_backup_secret(&fixture, 1);
        }
        let node = fixture.start(1);
        fixture.wait_for_ready(1).await;
        (fixture, node, record)
    }
}
