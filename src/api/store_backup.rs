//! The backup and restore settings of a `PrivacyDataStore` (a PostgreSQL cluster), and their
//! status. In these types, `drill` means an automated restore test, not a `FailoverDrill`.
//!
//! The operator's backup controller acts on them, and the instance manager in each PostgreSQL pod
//! performs the WAL archiving and the restore.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::region::NameRef;
use super::schema::{date_time_schema, moment_schema, renamed_schema};
use super::secrets::SecretRef;

/// CEL rule: the value is a five-field cron schedule or a macro such as `@daily`. `domicile-backup`
/// validates the numeric ranges.
pub(super) const CRON_SYNTAX_RULE: &str = "self.matches('^(@(hourly|daily|weekly|monthly)|[-0-9*/,]+ [-0-9*/,]+ [-0-9*/,L]+ [-0-9A-Za-z*/,]+ [-0-9A-Za-z*/,#L]+)$')";
pub(super) const CRON_SYNTAX_MESSAGE: &str = "invalid cron schedule: use five fields in UTC, such as '0 2 * * *' (daily at 02:00) or '0 5 * * 0' \
    (Sundays at 05:00), or one of @hourly, @daily, @weekly and @monthly";
/// CEL rule: rejects a day that none of the listed months has, such as `31 2` or `31 4,6`, unless a
/// weekday is also given. Month ranges and steps are not checked; the `BackedUp` condition reports
/// other schedules that never run.
pub(super) const CRON_DAY_EXISTS_RULE: &str = "!self.matches('(?i)^[^ ]+ [^ ]+ (3[01]([,-]3[01])? (0?2|feb)|31 (0?[2469]|11|feb|apr|jun|sep|nov)(,(0?[2469]|11|feb|apr|jun|sep|nov))*) [*]$')";
pub(super) const CRON_DAY_EXISTS_MESSAGE: &str = "the schedule would never run, because its months lack that day (as with February 30): use L for \
    the last day of the month, as in '0 2 L * *'";

/// Destination, schedule and retention of a store's backups.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Reference to the BackupLocation, in the store's namespace, that receives base backups and archived WAL. The store's residency policy
    /// must permit `Backup` in the location's Region.
    pub location_ref: NameRef,

    /// Cron schedule for base backups, in UTC. Between base backups, WAL is archived continuously for point-in-time recovery. Defaults to
    /// `0 2 * * *` (daily at 02:00).
    #[serde(default = "default_schedule")]
    #[schemars(length(min = 6, max = 64))]
    #[x_kube(
        validation = Rule::new(CRON_SYNTAX_RULE).message(CRON_SYNTAX_MESSAGE),
        validation = Rule::new(CRON_DAY_EXISTS_RULE).message(CRON_DAY_EXISTS_MESSAGE)
    )]
    pub schedule: String,

    /// Retention window in days for point-in-time recovery. Base backups and WAL that are no longer needed to recover to a time in this
    /// window are deleted, and their encryption keys are destroyed. Defaults to 14.
    #[serde(default = "default_keep_days")]
    #[schemars(range(min = 1, max = 3650))]
    pub keep_days: i32,

    /// Interval in seconds at which the current, partial WAL segment is uploaded. While WAL archiving is healthy, this interval is the
    /// recovery point objective (RPO): if all instances are lost, only the commits since the last upload are lost. Defaults to 10.
    #[serde(default = "default_tail_seconds")]
    #[schemars(range(min = 1, max = 3600))]
    pub tail_seconds: i32,

    /// Public key (`age1pq1...`) for the encryption tool `age`, used for disaster recovery. Domicile encrypts a copy of the backup
    /// encryption keys with this public key and stores the copy in the bucket. Generate the key pair with `age-keygen -pq`, and keep the
    /// private key outside the cluster. If unset, the backups cannot be decrypted after the Kubernetes cluster is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048), regex(pattern = r"^age1pq1[02-9ac-hj-np-z]+$"))]
    pub recovery_recipient: Option<String>,

    /// Scheduled restore tests. Each test restores the store to a random point in time on a temporary volume and verifies the result. If
    /// unset, no restore tests are scheduled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<Drill>,
}

fn default_schedule() -> String {
    "0 2 * * *".to_owned()
}

fn default_keep_days() -> i32 {
    14
}

fn default_tail_seconds() -> i32 {
    10
}

/// Scheduled restore tests, which restore the store to a random point in time on a temporary volume.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Drill {
    /// Cron schedule for restore tests, in UTC. Defaults to `0 5 * * 0` (Sundays at 05:00).
    #[serde(default = "default_drill_schedule")]
    #[schemars(length(min = 6, max = 64))]
    #[x_kube(
        validation = Rule::new(CRON_SYNTAX_RULE).message(CRON_SYNTAX_MESSAGE),
        validation = Rule::new(CRON_DAY_EXISTS_RULE).message(CRON_DAY_EXISTS_MESSAGE)
    )]
    pub schedule: String,

    /// SQL queries that must return true in the restored application database for the test to pass, such as
    /// `SELECT count(*) > 0 FROM customer`. Do not include personal data in the queries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 1024)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub checks: Vec<String>,
}

fn default_drill_schedule() -> String {
    "0 5 * * 0".to_owned()
}

/// Backup from which a store is initialized.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// Reference to the BackupLocation, in the store's namespace, that holds the backup.
    pub location_ref: NameRef,

    /// Name of the source store at the time of the backup: `NAME`, or `NAMESPACE/NAME` if it was in another namespace.
    #[schemars(
        length(min = 1, max = 104),
        regex(pattern = r"^([a-z0-9]([-a-z0-9]*[a-z0-9])?/)?[a-z]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub store: String,

    /// Recovery target for point-in-time recovery (PITR). Defaults to the latest archived commit.
    #[serde(default)]
    pub to: RestorePoint,

    /// Reference to the Secret with the backup encryption keys. Defaults to `STORE-backup-keys`, where STORE is the name of the source
    /// store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys_secret_ref: Option<SecretRef>,

    /// Tables and columns (as `TABLE.COLUMN`) that were created after the recovery target and are therefore not in the backup. A restore
    /// re-applies the erasures that were made after the recovery target. If an erasure refers to a table or column that is not in the
    /// backup, the store accepts no connections until you list it here. If it was only renamed, use `renamed` instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 205)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub absent_tables: Vec<String>,

    /// Tables and columns that were renamed after the recovery target, as a map from the current name to the name in the backup:
    /// `{purchase: orders}` for a table, `{purchase.customer: buyer}` for a column. The restore uses the names in the backup when it
    /// re-applies the erasures that were made after the recovery target.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "renamed_schema")]
    pub renamed: BTreeMap<String, String>,

    /// Tables and columns (as `TABLE.COLUMN`) in the backup that the restore wrongly suspects of having been renamed. For example, a data
    /// subject was erased from `purchase`, which is in `absentTables`, and the backup has rows for that person in `orders`. The restore
    /// then stops, because `orders` may be the former name of `purchase`. If it is, use `renamed`. If it is not, list `orders` here, and
    /// its rows are kept. The restore also stops if it cannot check such a table for erased data subjects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 191)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub unrelated: Vec<String>,

    /// Erasure journal entries that the restore must not replay, by their IDs. The data subjects in a skipped entry are not erased again.
    /// A restore stops at entries that it cannot read, and its error names them. If there are too many to list, `unreadable:N` skips all
    /// of them, provided that there are exactly N.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(
            length(max = 36),
            regex(
                pattern = r"^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|unreadable:[1-9][0-9]*)$"
            )
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub skip_journal_entries: Vec<String>,

    /// Stores, as `NAMESPACE/NAME`, whose erasures the restore may miss. A restore stops if it cannot know that it has all erasures of the
    /// source store, and of the stores that were restored from it. Its error names the stores and the causes. Data subjects whose erasure
    /// is missing come back, so submit their requests again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 104)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub accept_missing_erasures: Vec<String>,
}

/// Recovery target of a restore.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.time) == (self.type == 'Time') && has(self.lsn) == (self.type == 'LSN')").message("the recovery target does not match its type: set only time for type Time, only lsn for type LSN, and neither for type Latest"))]
pub struct RestorePoint {
    /// Type of the recovery target. `Latest` recovers to the last archived commit, `Time` to the timestamp in `time`, and `LSN` to the WAL
    /// position in `lsn`. Defaults to `Latest`.
    #[serde(rename = "type", default)]
    pub kind: RestorePointType,

    /// Time up to which commits are recovered, as an RFC 3339 timestamp such as `2026-11-22T09:41:00Z`. Required for type `Time`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "moment_schema")]
    pub time: Option<MicroTime>,

    /// WAL position (log sequence number) up to which commits are recovered, such as `1/3000028`. Required for type `LSN`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 3, max = 17),
        regex(pattern = r"^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$")
    )]
    pub lsn: Option<String>,
}

/// Type of a recovery target.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePointType {
    /// The last archived commit.
    #[default]
    Latest,
    /// A timestamp.
    Time,
    /// A WAL position.
    #[serde(rename = "LSN")]
    Lsn,
}

/// Status of a store's backups. The operator replaces the whole value atomically.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    /// The base backup that the operator has currently requested, and the instance that takes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<WantedBackup>,

    /// Earliest time that can be used as a recovery target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub earliest: Option<MicroTime>,

    /// Latest time that can be used as a recovery target. New commits reach the bucket within seconds, but this field can take a few
    /// minutes to reflect them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub latest: Option<MicroTime>,

    /// Time before which nothing that the store has uploaded can still be read, because the keys have been destroyed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub readable_since: Option<Time>,

    /// PostgreSQL major version that a restore to `latest` needs. Unset while the store's current version has no base backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub major_version: Option<i32>,

    /// Completed base backups, newest first. At most 32 are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub backups: Vec<BackupSeen>,

    /// Time ranges within which point-in-time recovery is possible, newest first. At most 32 are listed. There is more than one range if
    /// the store was recreated or restored under the same name, or if the WAL archive has a gap.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub spans: Vec<BackupSpan>,

    /// Machine-readable reason for the current backup or restore problem, such as `LogGap`. Unset if there is no problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^[A-Z][A-Za-z]*$"))]
    pub reason: Option<String>,

    /// Human-readable description of the problem in `reason`, with its remedy. If `reason` is unset, the message is informational.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,

    /// Result of the most recent restore test.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_drill: Option<RestoreTestResult>,

    /// Identity under which the store writes to the bucket. Set if the store spans several Kubernetes clusters or used to, because its
    /// UID differs in each cluster. Defaults to the store's own UID and creation time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<BackupArchive>,

    /// Region of the bucket to which the instances were last told to upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub region: Option<String>,
}

/// Identity of a store's backups in the bucket.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupArchive {
    /// UID of the store in the cluster that started the archive. It is part of the folder names in the bucket.
    #[schemars(length(min = 1, max = 64))]
    pub id: String,

    /// Creation time of the store in that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub created_at: Option<MicroTime>,
}

/// A base backup that the operator has requested from an instance.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedBackup {
    /// ID of the base backup: the UTC time at which the operator requested it, for example `20261122T020000Z`.
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[0-9]{8}T[0-9]{6}Z$"))]
    pub id: String,

    /// Name of the instance that takes the base backup.
    #[schemars(length(min = 1, max = 63))]
    pub instance: String,
}

/// A time range within which point-in-time recovery is possible.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpan {
    /// Earliest recovery target in this range.
    #[schemars(schema_with = "date_time_schema")]
    pub from: MicroTime,

    /// Latest recovery target in this range, accurate to a few minutes.
    #[schemars(schema_with = "date_time_schema")]
    pub to: MicroTime,
}

/// A completed base backup.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSeen {
    /// ID of the base backup: the UTC time at which it was requested, for example `20261122T020000Z`.
    #[schemars(length(min = 1, max = 32))]
    pub id: String,

    /// Time at which the base backup completed, which is the earliest recovery target that it supports.
    #[schemars(schema_with = "date_time_schema")]
    pub finished_at: MicroTime,

    /// Size of the base backup in the bucket, in bytes.
    #[schemars(range(min = 0))]
    pub bytes: i64,
}

/// Result of a restore test.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreTestResult {
    /// Time at which the restore test finished.
    #[schemars(schema_with = "date_time_schema")]
    pub finished_at: MicroTime,

    /// Whether the restore test passed: the restore completed, every query in `spec.backup.drill.checks` returned true, and the restored
    /// database contained no data of erased data subjects.
    pub passed: bool,

    /// Details and timings of the restore that the test performed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<RestoreRecord>,

    /// Potential data loss in seconds, for comparison with your recovery point objective (RPO). It is measured when the tested base backup
    /// is taken. For example, 8 means that losing all instances at that moment would have lost the last 8 seconds of commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub lost_seconds: Option<i64>,

    /// Explanation of why the restore test failed, with the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,
}

/// Result of a restore. Contains only counts, times and table names.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreRecord {
    /// Source store of the backup, as `NAMESPACE/NAME`.
    #[schemars(length(min = 1, max = 127))]
    pub store: String,

    /// ID of the base backup from which the restore started.
    #[schemars(length(min = 1, max = 32))]
    pub backup: String,

    /// Time of the last commit that was recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub last_commit: Option<MicroTime>,

    /// WAL position (log sequence number) up to which WAL was replayed.
    #[schemars(length(min = 3, max = 17))]
    pub lsn: String,

    /// Number of erasures in the bucket's erasure journal that the restored data did not yet include.
    #[schemars(range(min = 0))]
    pub listed: i64,

    /// Number of previously erased data subjects that the restore found in the recovered data and erased again.
    #[schemars(range(min = 0))]
    pub erased: i64,

    /// Number of erased data subjects whose data was still present after the restore re-applied the erasures. The store accepts connections
    /// only if this is 0.
    #[schemars(range(min = 0))]
    pub left: i64,

    /// Tables in which the restore did not re-apply erasures, so rows of erased data subjects may remain. The restore skips an erasure rule
    /// that joins unrelated keys, such as `address.id` and `customer.id`, because the rule would erase other people's rows. It also skips
    /// the rules that depend on a skipped rule. At most 8 tables are listed; the restore's logs list all of them, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 140)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub skipped_rules: Vec<String>,

    /// Number of erasure journal entries that the restore did not replay because of `spec.restore.skipJournalEntries`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub skipped_entries: Option<i64>,

    /// Tables in which the restore could find erased data subjects only by a value that can change, such as an email address. Rows that had
    /// another value at the recovery target may remain. At most 8 tables are listed; the restore's logs list all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 140)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub unkeyed_tables: Vec<String>,

    /// Time in seconds spent downloading and unpacking the base backup.
    #[schemars(range(min = 0))]
    pub fetch_seconds: i64,

    /// Time in seconds spent replaying WAL.
    #[schemars(range(min = 0))]
    pub replay_seconds: i64,

    /// Time in seconds spent re-applying erasures.
    #[schemars(range(min = 0))]
    pub erase_seconds: i64,

    /// Time at which the restore finished.
    #[schemars(schema_with = "date_time_schema")]
    pub finished_at: MicroTime,
}

impl RestoreRecord {
    /// Returns a warning about `skipped_rules`, `skipped_entries` and `unkeyed_tables`, or `None` if all
    /// are empty.
    #[must_use]
    pub fn skipped_rules_warning(&self) -> Option<String> {
        let rules = (!self.skipped_rules.is_empty()).then(|| {
            format!(
                "the restore skipped the stored erasure rules of {}, which contradict the database's keys or name a system schema: rows \
                 of erased data subjects may remain there",
                self.skipped_rules.join(", ")
            )
        });
        let entries = self.skipped_entries.map(|count| {
            format!(
                "the restore skipped {count} of the erasure journal's entries (spec.restore.skipJournalEntries): their data subjects \
                 were not erased again"
            )
        });
        let unkeyed = (!self.unkeyed_tables.is_empty()).then(|| {
            format!(
                "the restore searched {} without keys: rows of erased data subjects remain there if they had another address at the \
                 recovery target",
                self.unkeyed_tables.join(", ")
            )
        });
        let warnings = Vec::from_iter(rules.into_iter().chain(entries).chain(unkeyed));
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }
}
