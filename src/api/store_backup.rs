//! What a store says of its backups and of what it is restored from, and what is seen of them.
//!
//! Owns the types only. The operator's part is `operator::backup`, the instances' `instance::archiving` and `instance::restore`.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::region::NameRef;
use super::schema::{date_time_schema, moment_schema, renamed_schema};
use super::secrets::SecretRef;

/// A schedule as cron has it: five fields, or a word for one of the usual ones. Which numbers they may have, `domicile-backup` says.
pub(super) const SCHEDULE: &str = "self.matches('^(@(hourly|daily|weekly|monthly)|[-0-9*/,]+ [-0-9*/,]+ [-0-9*/,L]+ [-0-9A-Za-z*/,]+ [-0-9A-Za-z*/,#L]+)$')";
/// What is said where [`SCHEDULE`] doesn't hold.
pub(super) const NO_SCHEDULE: &str = "write when as cron does, in UTC: 0 2 * * * is every night at two, 0 5 * * 0 every Sunday at five";
/// A day that none of the months has, such as 31 2 or 31 4,6, is no day at all: only a weekday beside it would make it one. Ranges and
/// steps of months aren't looked at here: the condition `BackedUp` names whatever else is never due.
pub(super) const EVER_DUE: &str = "!self.matches('(?i)^[^ ]+ [^ ]+ (3[01]([,-]3[01])? (0?2|feb)|31 (0?[2469]|11|feb|apr|jun|sep|nov)(,(0?[2469]|11|feb|apr|jun|sep|nov))*) [*]$')";
/// What is said where [`EVER_DUE`] doesn't hold.
pub(super) const NEVER_DUE: &str = "this is never due, since no month that it names has such a day: write L for the last day of a month, as in 0 2 L * *";

/// Where backups go, how often, for how long.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The BackupLocation, in the store's namespace. The store's policy must permit its Region for Backup.
    pub location_ref: NameRef,

    /// When a base backup is made, as cron has it, in UTC: "0 2 * * *" is every night at two. Between them the log is sent all the
    /// time, so that any second can be restored.
    #[serde(default = "default_schedule")]
    #[schemars(length(min = 6, max = 64))]
    #[x_kube(
        validation = Rule::new(SCHEDULE).message(NO_SCHEDULE),
        validation = Rule::new(EVER_DUE).message(NEVER_DUE)
    )]
    pub schedule: String,

    /// For how many days any second can be restored. What is older is deleted, and its keys are destroyed.
    #[serde(default = "default_keep_days")]
    #[schemars(range(min = 1, max = 3650))]
    pub keep_days: i32,

    /// After so many seconds commits are in the bucket: as much is lost if all instances are.
    #[serde(default = "default_tail_seconds")]
    #[schemars(range(min = 1, max = 3600))]
    pub tail_seconds: i32,

    /// Whom the keys of the backups are also sealed for: a public key that age-keygen -pq makes (age1pq1…), whose other half lies
    /// in a safe. Absent: who loses the cluster loses the backups with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048), regex(pattern = r"^age1pq1[02-9ac-hj-np-z]+$"))]
    pub recovery_recipient: Option<String>,

    /// Test restores. Absent: none are made.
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

/// Test restores: the store as it was at some moment is restored onto a volume that is thrown away afterwards.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Drill {
    /// When, as cron has it, in UTC.
    #[serde(default = "default_drill_schedule")]
    #[schemars(length(min = 6, max = 64))]
    #[x_kube(
        validation = Rule::new(SCHEDULE).message(NO_SCHEDULE),
        validation = Rule::new(EVER_DUE).message(NEVER_DUE)
    )]
    pub schedule: String,

    /// Queries that return true in the application's database if the data is as it should be, such as SELECT count(*) > 0 FROM
    /// customer. No personal data in them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 1024)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub checks: Vec<String>,
}

fn default_drill_schedule() -> String {
    "0 5 * * 0".to_owned()
}

/// What a store begins with, in place of an empty database.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// The BackupLocation, in the store's namespace.
    pub location_ref: NameRef,

    /// The store whose backup it is, as it was called: NAME, or NAMESPACE/NAME if it was in another namespace.
    #[schemars(
        length(min = 1, max = 104),
        regex(pattern = r"^([a-z0-9]([-a-z0-9]*[a-z0-9])?/)?[a-z]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub store: String,

    /// Which moment. Absent: the latest.
    #[serde(default)]
    pub to: RestorePoint,

    /// Secret with the keys of the backups. Absent: STORE-backup-keys of the store that is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys_secret_ref: Option<SecretRef>,

    /// Tables from which people were erased later and that were not there yet at that moment, under no name; and columns by which they
    /// were, as TABLE.COLUMN. Nothing is opened before every table that people were erased from was either searched or named here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 205)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub absent_tables: Vec<String>,

    /// What tables and columns were called at that moment, by today's names, if they were renamed since: {purchase: orders}, and
    /// {purchase.customer: buyer} for a column. People who were erased from them are looked for under the earlier names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "renamed_schema")]
    pub renamed: BTreeMap<String, String>,

    /// Tables and columns (TABLE.COLUMN) of the backup that are none of absentTables under an earlier name, although people who were
    /// erased from those are in them. Their rows stay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 191)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub unrelated: Vec<String>,
}

/// A moment in a store's history.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.time) == (self.type == 'Time') && has(self.lsn) == (self.type == 'LSN')").message("type Time needs time, type LSN needs lsn, and type Latest neither"))]
pub struct RestorePoint {
    /// How the moment is given.
    #[serde(rename = "type", default)]
    pub kind: RestorePointType,

    /// The last moment whose commits are wanted, as "2026-11-22T09:41:00Z".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "moment_schema")]
    pub time: Option<MicroTime>,

    /// A position in PostgreSQL's log, as 1/3000028.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 3, max = 17),
        regex(pattern = r"^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$")
    )]
    pub lsn: Option<String>,
}

/// How a moment is given.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestorePointType {
    /// The last commit that the bucket has.
    #[default]
    Latest,
    /// By the clock.
    Time,
    /// By a position in PostgreSQL's log.
    #[serde(rename = "LSN")]
    Lsn,
}

/// What is known of a store's backups. By the operator.
///
/// Atomic: it is written as a whole.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    /// The base backup that is to be made, and by which instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<WantedBackup>,

    /// From when on any moment can be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub earliest: Option<MicroTime>,

    /// Up to when, to a few minutes: while something is written, the bucket has it seconds later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub latest: Option<MicroTime>,

    /// Finished base backups, the newest first, at most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub backups: Vec<BackupSeen>,

    /// All that can be restored: any moment of these spans, the latest first, at most 32. There are several where the store was made anew,
    /// restored under its old name, or where something is missing in the bucket.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub spans: Vec<BackupSpan>,

    /// What is wrong, as one word. Absent: nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64), regex(pattern = r"^[A-Z][A-Za-z]*$"))]
    pub reason: Option<String>,

    /// The same in words, with what to do. Without a reason: what one should know all the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,

    /// The last test restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_drill: Option<DrillSeen>,
}

/// A base backup that an instance is asked for.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedBackup {
    /// Its name: when it was asked for, as 20261122T020000Z.
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[0-9]{8}T[0-9]{6}Z$"))]
    pub id: String,

    /// The instance that makes it.
    #[schemars(length(min = 1, max = 63))]
    pub instance: String,
}

/// Some time of which any moment can be restored.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpan {
    /// The first moment.
    #[schemars(schema_with = "date_time_schema")]
    pub from: MicroTime,

    /// The last, to a few minutes.
    #[schemars(schema_with = "date_time_schema")]
    pub to: MicroTime,
}

/// A finished base backup.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupSeen {
    /// Its name: when it was asked for.
    #[schemars(length(min = 1, max = 32))]
    pub id: String,

    /// When it was finished: the first moment that it can restore.
    #[schemars(schema_with = "date_time_schema")]
    pub finished_at: MicroTime,

    /// Its size in the bucket.
    #[schemars(range(min = 0))]
    pub bytes: i64,
}

/// How a test restore went.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrillSeen {
    /// When it ended.
    #[schemars(schema_with = "date_time_schema")]
    pub finished_at: MicroTime,

    /// Whether the store came back whole: every check is true, and nobody who was erased is there.
    pub passed: bool,

    /// What it came to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<RestoreRecord>,

    /// How many seconds of commits would have been lost with all instances, as was measured when its base backup was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub lost_seconds: Option<i64>,

    /// Why it didn't pass, with what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub message: Option<String>,
}

/// What a restore came to. Numbers, times and table names only.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreRecord {
    /// The store whose backup it was: NAMESPACE/NAME.
    #[schemars(length(min = 1, max = 127))]
    pub store: String,

    /// The base backup that it began with.
    #[schemars(length(min = 1, max = 32))]
    pub backup: String,

    /// The last commit that it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub last_commit: Option<MicroTime>,

    /// Up to where the log was applied.
    #[schemars(length(min = 3, max = 17))]
    pub lsn: String,

    /// How many erasures the bucket has that the backup didn't know of.
    #[schemars(range(min = 0))]
    pub listed: i64,

    /// How many of these people were found in the backup, and erased again.
    #[schemars(range(min = 0))]
    pub erased: i64,

    /// How many of them were found when it was looked once more: none, or the store isn't opened.
    #[schemars(range(min = 0))]
    pub left: i64,

    /// Tables whose stored erasure rule was not replayed because it contradicts the database's keys, or depends on a rule that does.
    /// Rows of erased data subjects may remain there. At most 8 are listed; the restore's log has all, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 140)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub skipped_rules: Vec<String>,

    /// Seconds for fetching and unpacking the base backup.
    #[schemars(range(min = 0))]
    pub fetch_seconds: i64,

    /// Seconds for applying the log.
    #[schemars(range(min = 0))]
    pub replay_seconds: i64,

    /// Seconds for erasing people again.
    #[schemars(range(min = 0))]
    pub erase_seconds: i64,

    /// When it was done.
    #[schemars(schema_with = "date_time_schema")]
    pub finished_at: MicroTime,
}

impl RestoreRecord {
    /// The warning about `skipped_rules`, if there are any.
    #[must_use]
    pub fn skipped_rules_warning(&self) -> Option<String> {
        (!self.skipped_rules.is_empty()).then(|| {
            format!(
                "the restore skipped the stored erasure rules of {}, which contradict the database's keys: rows of erased data subjects may \
                 remain there",
                self.skipped_rules.join(", ")
            )
        })
    }
}
