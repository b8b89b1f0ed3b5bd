//! Every fact that evidence can state. The JSON keys and value shapes are a stored format and part of
//! the API. The ledger's SQL functions also read and write some of them.

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use uuid::Uuid;

use super::{Evidence, values::*};
use crate::model::Identifiers;

macro_rules! facts {
    ($($variant:ident($type:ty), $getter:ident, $key:literal, $label:literal;)*) => {
        /// One entry of [`Evidence`].
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Fact {
            $(#[doc = $label] $variant($type),)*
            /// A key or a value that this release does not know.
            Unknown(String, Value),
        }

        /// Names the entry in which a fact is stored.
        #[derive(Clone, Copy, Debug)]
        pub enum FactKind { $($variant,)* }

        impl FactKind {
            pub(super) const ALL: &[Self] = &[$(Self::$variant,)*];

            #[must_use]
            pub const fn key(self) -> &'static str {
                match self { $(Self::$variant => $key,)* }
            }

            pub(super) fn label(self) -> &'static str {
                match self { $(Self::$variant => $label,)* }
            }

            pub(super) fn parse(self, value: &Value) -> Option<Fact> {
                match self { $(Self::$variant => Deserialize::deserialize(value).ok().map(Fact::$variant),)* }
            }
        }

        impl Fact {
            pub(super) fn serialize_entry(self) -> (String, Value) {
                match self {
                    $(Self::$variant(value) => ($key.to_owned(), json!(value)),)*
                    Self::Unknown(key, value) => (key, value),
                }
            }
        }

        impl Evidence {
            $(#[must_use] pub fn $getter(&self) -> Option<$type> {
                Deserialize::deserialize(self.get($key)?).ok()
            })*
        }
    };
}

// Variant, getter, JSON key and label, in display order. Facts that share a key differ in shape.
facts! {
    // Missing if unknown, because a response was lost or an earlier release wrote the evidence.
    Found(bool), found, "found", "data found";
    Erasures(Vec<Evidence>), erasures, "erased", "erasure";
    Probe(Evidence), probe, "probed", "verification";
    // Counts.
    Rows(Counts), rows, "rows", "rows";
    RedisKeys(Counts), redis_keys, "keys", "keys";
    Messages(Counts), messages, "messages", "messages";
    Documents(Counts), documents, "documents", "documents";
    Records(Counts), records, "records", "records";
    RecordCount(u64), record_count, "records", "records";
    Files(u64), files, "files", "files";
    ObjectVersions(Counts), object_versions, "versions", "object versions";
    IncompleteUploads(u64), incomplete_uploads, "unfinishedUploads", "incomplete multipart uploads";
    Tombstones(Counts), tombstones, "tombstones", "tombstones written";
    Retained(Vec<RetainedTable>), retained, "retained", "retained";
    // Identity resolution.
    Accounts(usize), accounts, "accounts", "matching accounts";
    SelectedAccounts(usize), selected_accounts, "selectedAccounts", "selected accounts";
    AwaitsSelection(bool), awaits_selection, "awaitsSelection", "awaits a selection of accounts";
    EarlierDeletion(Uuid), earlier_deletion, "earlierDeletion", "earlier request that may have left data";
    Contradictory(bool), contradictory, "contradictory", "identifiers lead to different accounts";
    SelectOnlyOne(bool), select_only_one, "selectOnlyOne", "only one account can be selected";
    Approved(bool), approved, "approved", "needs only the selection";
    SharedIdentifiers(Vec<String>), shared_identifiers, "sharedIdentifiers", "not searched by, because another account shares it";
    // Erasure.
    ResponseLost(bool), response_lost, "unanswered", "response from the target was lost";
    Lsn(String), lsn, "position", "WAL position (LSN)";
    OplogTimestamp([u32; 2]), oplog_timestamp, "position", "oplog timestamp";
    TransactionId(String), transaction_id, "transactionId", "transaction ID";
    SystemIdentifier(String), system_identifier, "system", "PostgreSQL system identifier";
    Shards(Vec<Evidence>), shards, "shards", "shards";
    ServerId(String), server_id, "server", "server ID";
    EndOffsets(BTreeMap<String, Vec<i64>>), end_offsets, "after", "partition end offsets after the erasure";
    ErasedAt(Timestamp), erased_at, "erasedAt", "erased at";
    RespondedAt(Timestamp), responded_at, "answeredAt", "webhook responded at";
    JournalEntry(Uuid), journal_entry, "notedForRestores", "erasure journal entry";
    SharedRowsKept(Vec<String>), shared_rows_kept, "sharedRowsKeptIn", "tables in which rows shared with other data subjects were kept";
    RuleDigests(String), rule_digests, "ruleDigests", "digests of the applied rules";
    LateRules(Vec<String>), late_rules, "lateRules", "tables whose rule was added after the link to their rows was erased";
    IncompatibleTables(Vec<String>), incompatible_tables, "cannotHold", "tables whose column type cannot hold the identifier";
    Replicated(bool), replicated, "copiedToOthers", "replicated to other buckets";
    ReplicationUnknown(String), replication_unknown, "copiedToOthers", "replicated to other buckets";
    RedisCounters(ServerCounters), redis_counters, "counted", "server statistics at the time of the erasure";
    // In transit only. The worker encrypts the keys, and the ledger stores them apart.
    RowKeys(Identifiers), row_keys, "rowKeys", "row keys";
    EncryptedRowKeys(String), encrypted_row_keys, "keys", "keys";
    // In transit only, from the ledger to a worker.
    FormerSteps(Vec<Evidence>), former_steps, "formerSteps", "steps under former names of the target";
    // Verification.
    ReadAt(Timestamp), read_at, "readAt", "read at";
    ReadFrom(String), read_from, "readFrom", "read from";
    Coverage(String), coverage, "coverage", "coverage of the rules";
    Standbys(StandbyCounts), standbys, "standbys", "standbys";
    StandbysNote(String), standbys_note, "standbys", "standbys";
    Secondaries(StandbyCounts), secondaries, "secondaries", "secondaries";
    Replicas(ReplicaCounts), replicas, "replicas", "replicas";
    ReplicasNote(String), replicas_note, "replicas", "replicas";
    ConnectedReplicas(usize), connected_replicas, "replicas", "connected replicas";
    AcknowledgedReplicas(usize), acknowledged_replicas, "replicasAcknowledged", "replicas that acknowledged the erasure";
    LaggingReplicas(usize), lagging_replicas, "replicasAwayOrBehind", "unavailable or lagging replicas";
    // Residue.
    StreamStorage(String), stream_storage, "storage", "stream storage";
    PersistenceFiles(String), persistence_files, "disk", "persistence files";
    BinaryLogs(String), binary_logs, "binaryLogs", "binary logs";
    OplogUnread(String), oplog_unread, "oplog", "oplog window";
    OplogDays(u32), oplog_days, "oplogDays", "oplog window (days)";
    RetentionOnlyTopics(Vec<String>), retention_only_topics, "leftToRetention", "topics whose records remain until retention deletes them";
    ReplicaBuckets(Vec<String>), replica_buckets, "copiedTo", "replicated to";
    ReplicaBucketsUnknown(String), replica_buckets_unknown, "copiedTo", "replicated to";
    LockedVersions(u64), locked_versions, "lockedVersions", "object versions protected by Object Lock";
    LockedUntil(Timestamp), locked_until, "lockedUntil", "Object Lock retention ends at";
    SoftDeletedUntil(Timestamp), soft_deleted_until, "softDeletedUntil", "soft deleted until";
    PurgeResidue(String), purge_residue, "bytes", "residual data";
    ExportedBytes(u64), exported_bytes, "bytes", "bytes exported";
    DefaultResidue(String), default_residue, "residue", "residual data";
    JournalUnarchived(String), journal_unarchived, "backups", "backups";
    BackupsSuspended(String), backups_suspended, "staysInBackups", "data remains in backups";
    BackupResidueDays(u32), backup_residue_days, "unreadableInBackupsAfterDays", "days until the data is unreadable in backups";
    RetainedVolumes(Vec<String>), retained_volumes, "staysInVolumes", "volumes that still hold the data";
    UndeliveredExport(bool), undelivered_export, "staysInExport", "data remains in the export of an open access request";
    FreeSpaceResidue(Vec<String>), free_space_residue, "mayStayInFreeSpaceOf", "may stay in free space of";
    RewriteDays(u32), rewrite_days, "tablesRewrittenWithinDays", "days until large tables are rewritten";
    StatementLogs(String), statement_logs, "mayStayInLogs", "data may remain in logs";
    StaleViews(Vec<String>), stale_views, "mayStillBeShownBy", "may still be shown by";
    StaleViewsUnknown(String), stale_views_unknown, "mayStillBeShownBy", "may still be shown by";
    Assumption(String), assumption, "assumed", "assumption";
    // Exports and partial searches.
    Withheld(Counts), withheld, "withheld", "values withheld from the export";
    PossibleSecrets(Vec<String>), possible_secrets, "possibleSecrets", "exported fields that may contain secrets";
    NotSearched(Vec<String>), not_searched, "notRead", "not searched";
    MissingIdentifiers(BTreeMap<String, Vec<String>>), missing_identifiers, "notSearchedBy", "rules skipped because the request lacks these identifiers";
    UnreadableTables(Vec<String>), unreadable_tables, "unreadableTables", "tables that the worker is not permitted to read";
    PartlyExportedTables(Vec<String>), partly_exported_tables, "partlyExportedTables", "partly exported tables (some rows may belong to other data subjects)";
    ExcludedInReview(bool), excluded_in_review, "excludedInReview", "staff left out records or files";
    // Steps that no connector completed.
    Attestation(TaskResult), attestation, "attestation", "result stated by staff (not verified)";
    AttestedBy(String), attested_by, "attestedBy", "stated by";
    RetirementReason(RetirementReason), retirement_reason, "reason", "reason";
    Exception(String), exception, "exception", "reason for the exception";
    ExceptedBy(String), excepted_by, "exceptedBy", "exception recorded by";
    RetiredBy(String), retired_by, "by", "retired by";
    RetiredAt(Timestamp), retired_at, "at", "retired at";
}
