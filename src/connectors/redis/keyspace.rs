//! Deletes or counts the Redis keys of a batch of data subjects. A template is a configured key
//! name with placeholders, such as `session:{customerId}:*`. A pattern is a template with one data
//! subject's identifiers filled in.
//!
//! Keys without wildcards are addressed by name, and the others are found with `SCAN`. Every
//! scanned key is matched again locally before it is deleted, so ownership never depends on how the
//! server interprets a glob. Only keys of data subjects in the batch are deleted.

use std::collections::BTreeMap;
use std::time::Instant;

use futures::future::try_join_all;
use redis::RedisResult;

use super::RedisConnector;
use super::connection::Connection;
use super::shards::Shard;
use crate::templates::{KeyPattern, PatternIndex};
use domicile_erasure::guards::held_data_error;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The `COUNT` of one `SCAN` call. The server serves no other client during the call.
const SCAN_COUNT: usize = 1000;
/// Maximum number of commands per pipeline, and of keys per command.
const MAX_BATCH_SIZE: usize = 500;
/// Up to this many patterns are scanned individually, which transfers only their keys. Above it,
/// one scan per template returns the keys of all data subjects, and they are matched locally.
const MAX_INDIVIDUAL_SCANS: usize = 4;

/// The key patterns of one data subject.
pub struct SubjectKeys {
    /// Position of the data subject in the batch.
    pub position: usize,
    /// Each pattern with the index of its template.
    pub patterns: Vec<(usize, KeyPattern)>,
}

/// The operation to apply to matching keys.
#[derive(Clone, Copy)]
pub enum KeyOperation<'h> {
    /// Spares the keys that match `held`, and fails the data subjects who share them.
    Delete {
        held: &'h PatternIndex<'h>,
    },
    Count,
}

impl KeyOperation<'_> {
    fn spares(self, key: &[u8]) -> bool {
        matches!(self, Self::Delete { held } if !held.owners(key).is_empty())
    }
}

/// For each data subject, the number of keys per template or a failure.
pub type KeyCounts = Vec<Result<Vec<u64>, TargetError>>;

/// Keys of one data subject and one template, which are sent in one command.
struct KeyGroup<'k> {
    /// Index of the data subject in the [`KeyCounts`].
    owner: usize,
    /// Index of the template.
    template: usize,
    keys: Vec<&'k [u8]>,
}

/// One full scan of the keyspace.
struct KeyspaceScan<'p> {
    glob: Vec<u8>,
    index: PatternIndex<'p>,
    template: usize,
    started_at: Instant,
}

impl RedisConnector {
    /// Deletes or counts the keys of these data subjects on all shards concurrently.
    pub(super) async fn process_keys(
        &self,
        shards: &mut [Shard],
        batch: &[SubjectKeys],
        operation: KeyOperation<'_>,
    ) -> Result<KeyCounts, TargetError> {
        let work = shards
            .iter_mut()
            .map(|shard| self.process_shard(shard, batch, operation));
        let by_shard = try_join_all(work).await?;
        Ok(by_shard.into_iter().reduce(add_counts).unwrap_or_default())
    }

    async fn process_shard(
        &self,
        shard: &mut Shard,
        batch: &[SubjectKeys],
        operation: KeyOperation<'_>,
    ) -> Result<KeyCounts, TargetError> {
        let mut counts: KeyCounts = vec![Ok(vec![0; self.templates.len()]); batch.len()];
        let mut exact_keys = Vec::new();
        // Wildcard patterns and their owners, by template.
        let mut wildcard_patterns: BTreeMap<usize, Vec<(usize, &KeyPattern)>> = BTreeMap::new();
        for (owner, member) in batch.iter().enumerate() {
            for (template, pattern) in &member.patterns {
                match pattern.exact_key() {
                    Some(key) if !shard.owns_key(key) => {}
                    Some(key) if operation.spares(key) => record_hold(&mut counts, owner),
                    Some(key) => exact_keys.push(KeyGroup {
                        owner,
                        template: *template,
                        keys: vec![key],
                    }),
                    None => wildcard_patterns
                        .entry(*template)
                        .or_default()
                        .push((owner, pattern)),
                }
            }
        }
        // One EXISTS for all keys is much faster than one per data subject, but spans hash slots.
        if matches!(operation, KeyOperation::Delete { .. })
            || shard.cluster_node().is_some()
            || !none_exist(&mut shard.connection, &exact_keys).await?
        {
            self.apply_operation(&mut shard.connection, &exact_keys, operation, &mut counts)
                .await?;
        }
        let started_at = Instant::now();
        let pattern_count: usize = wildcard_patterns.values().map(Vec::len).sum();
        for (template, owned_patterns) in &wildcard_patterns {
            let Some(key_template) = self.templates.get(*template) else {
                continue;
            };
            if pattern_count <= MAX_INDIVIDUAL_SCANS {
                for owned_pattern in owned_patterns {
                    let scan = KeyspaceScan {
                        glob: owned_pattern.1.glob(),
                        index: PatternIndex::new(std::slice::from_ref(owned_pattern)),
                        template: *template,
                        started_at,
                    };
                    self.run_scan(shard, &scan, operation, &mut counts).await?;
                }
            } else {
                let scan = KeyspaceScan {
                    glob: key_template.wildcard_glob(),
                    index: PatternIndex::new(owned_patterns),
                    template: *template,
                    started_at,
                };
                self.run_scan(shard, &scan, operation, &mut counts).await?;
            }
        }
        Ok(counts)
    }

    /// Scans the whole keyspace once and applies the operation to the matching keys.
    async fn run_scan(
        &self,
        shard: &mut Shard,
        scan: &KeyspaceScan<'_>,
        operation: KeyOperation<'_>,
        counts: &mut KeyCounts,
    ) -> Result<(), TargetError> {
        // A cluster rejects a command whose keys are in different hash slots.
        let keys_per_command = shard.cluster_node().map_or(MAX_BATCH_SIZE, |_| 1);
        let connection = &mut shard.connection;
        let mut cursor = 0_u64;
        loop {
            let (next, keys) = scan_page(connection, &scan.glob, cursor).await?;
            let mut keys_by_owner: BTreeMap<usize, Vec<&[u8]>> = BTreeMap::new();
            for key in keys.iter().map(Vec::as_slice) {
                for owner in scan.index.owners(key) {
                    if operation.spares(key) {
                        record_hold(counts, owner);
                        continue;
                    }
                    let keys = keys_by_owner.entry(owner).or_default();
                    // Two spellings of an identifier may match the same key.
                    if keys.last() != Some(&key) {
                        keys.push(key);
                    }
                }
            }
            let mut key_groups = Vec::new();
            for (owner, keys) in keys_by_owner {
                for keys in keys.chunks(keys_per_command) {
                    key_groups.push(KeyGroup {
                        owner,
                        template: scan.template,
                        keys: keys.to_vec(),
                    });
                }
            }
            self.apply_operation(connection, &key_groups, operation, counts)
                .await?;
            cursor = next;
            if cursor == 0 {
                return Ok(());
            }
            if scan.started_at.elapsed() > self.limits.operation {
                return Err(TargetError::new(
                    FailureReason::Timeout,
                    format!(
                        "timed out after {}s scanning the Redis keyspace; use key templates without '*' where possible",
                        self.limits.operation.as_secs()
                    ),
                ));
            }
        }
    }

    /// Deletes keys or counts the existing ones.
    async fn apply_operation(
        &self,
        connection: &mut Connection,
        key_groups: &[KeyGroup<'_>],
        operation: KeyOperation<'_>,
        counts: &mut KeyCounts,
    ) -> Result<(), TargetError> {
        let (command, description) = match operation {
            KeyOperation::Delete { .. } => ("UNLINK", "run UNLINK"),
            KeyOperation::Count => ("EXISTS", "run EXISTS"),
        };
        for chunk in key_groups.chunks(MAX_BATCH_SIZE) {
            let mut pipeline = redis::pipe();
            // An error for one data subject must not fail the others.
            pipeline.ignore_errors();
            for group in chunk {
                let command = pipeline.cmd(command);
                for key in &group.keys {
                    command.arg(*key);
                }
            }
            let replies: RedisResult<Vec<RedisResult<u64>>> =
                pipeline.query_async(&mut connection.multiplexed).await;
            let replies = replies.map_err(|e| connection.classify_error(&e, description))?;
            if replies.len() != chunk.len() {
                return Err(TargetError::new(
                    FailureReason::Protocol,
                    format!(
                        "failed to {description}: Redis returned the wrong number of replies to a pipeline"
                    ),
                ));
            }
            for (group, reply) in chunk.iter().zip(replies) {
                if let Some(count) = counts.get_mut(group.owner) {
                    let reply = reply.map_err(|e| connection.classify_error(&e, description));
                    record_reply(count, group.template, reply);
                }
            }
        }
        Ok(())
    }
}

/// Returns whether the server confirms that none of these keys exists. A rejected command returns
/// `false`, because the rejection may apply to only some keys.
async fn none_exist(
    connection: &mut Connection,
    key_groups: &[KeyGroup<'_>],
) -> Result<bool, TargetError> {
    for chunk in key_groups.chunks(MAX_BATCH_SIZE) {
        let mut exists = redis::cmd("EXISTS");
        for key in chunk.iter().flat_map(|group| &group.keys) {
            exists.arg(*key);
        }
        let reply: RedisResult<u64> = exists.query_async(&mut connection.multiplexed).await;
        match reply {
            Ok(0) => {}
            Ok(_) => return Ok(false),
            Err(e) if e.code().is_some() => return Ok(false),
            Err(e) => return Err(connection.classify_error(&e, "run EXISTS")),
        }
    }
    Ok(true)
}

/// Runs one `SCAN` call. Returns the next cursor, which is 0 at the end, and the matching keys,
/// possibly with duplicates.
pub async fn scan_page(
    connection: &mut Connection,
    glob: &[u8],
    cursor: u64,
) -> Result<(u64, Vec<Vec<u8>>), TargetError> {
    let mut command = redis::cmd("SCAN");
    command
        .arg(cursor)
        .arg("MATCH")
        .arg(glob)
        .arg("COUNT")
        .arg(SCAN_COUNT);
    connection.query(&command, "run SCAN").await
}

/// Adds the counts of another shard. A data subject fails if it failed on any shard.
fn add_counts(mut totals: KeyCounts, shard: KeyCounts) -> KeyCounts {
    for (total, counts) in totals.iter_mut().zip(shard) {
        match counts {
            Ok(counts) => {
                for (template, count) in counts.into_iter().enumerate() {
                    record_reply(total, template, Ok(count));
                }
            }
            Err(failure) => record_reply(total, 0, Err(failure)),
        }
    }
    totals
}

fn record_hold(counts: &mut KeyCounts, owner: usize) {
    if let Some(count) = counts.get_mut(owner) {
        record_reply(count, 0, Err(held_data_error("keys")));
    }
}

/// Adds one reply to a data subject's counts. A failure is marked as possibly applied if other keys
/// were deleted, because a retry will not find them.
fn record_reply(
    count: &mut Result<Vec<u64>, TargetError>,
    template: usize,
    reply: Result<u64, TargetError>,
) {
    match (&mut *count, reply) {
        (Ok(by_template), Ok(n)) => {
            if let Some(total) = by_template.get_mut(template) {
                *total += n;
            }
        }
        (Ok(by_template), Err(failure)) => {
            let any_deleted = by_template.iter().any(|n| *n > 0);
            *count = Err(if any_deleted {
                failure.mark_maybe_applied()
            } else {
                failure
            });
        }
        (Err(failure), Ok(n)) => failure.maybe_applied |= n > 0,
        (Err(failure), Err(other)) => failure.maybe_applied |= other.maybe_applied,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_records_that_other_keys_were_deleted() {
        let refused = || Err(TargetError::new(FailureReason::Refused, "why"));
        for (replies, expected) in [
            ([Ok(0), refused(), Ok(0)], false),
            ([Ok(1), refused(), Ok(0)], true),
            ([refused(), Ok(0), Ok(2)], true),
            ([refused(), Ok(0), refused()], false),
        ] {
            let mut count = Ok(vec![0; 3]);
            for (template, reply) in replies.into_iter().enumerate() {
                record_reply(&mut count, template, reply);
            }
            assert_eq!(count.unwrap_err().maybe_applied, expected);
        }
    }
}
