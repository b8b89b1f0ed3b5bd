//! Combines the state of all shards into the evidence of an erasure and the result of a probe.
//!
//! Every shard counts, even one without keys of the data subject, because its files may hold keys
//! of slots that it served earlier. This module performs no I/O.

use super::residue_state::{
    ErasureCheckpoint, ResidueState, assess_residue, describe_disk_state, lagging_replica_count,
};
use super::server_info::ServerInfo;
use domicile_erasure::connector::{Presence, Residue, residue_or_unbounded};
use domicile_requests::evidence::{Evidence, Fact, FactKind, ReplicaCounts};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The state of a shard during a probe.
pub struct ProbedShard {
    pub server: ServerInfo,
    pub fsync_always: bool,
    /// Whether other nodes of the cluster may have files with erased keys.
    pub has_uninspected_nodes: bool,
    /// Set by [`assess_erasure`] if the snapshot that would remove keys from disk is overdue.
    pub snapshot_overdue: bool,
}

/// Lists the evidence of several shards under `shards`. That of a single one is not nested.
pub fn join_shard_evidence(shards: Vec<Evidence>) -> Evidence {
    match <[_; 1]>::try_from(shards) {
        Ok([only]) => only,
        Err(shards) => Evidence::from([Fact::Shards(shards)]),
    }
}

/// Reverses [`join_shard_evidence`]. The result is empty if the evidence names no server.
fn split_shard_evidence(erased: &Evidence) -> Vec<Evidence> {
    match erased.shards() {
        Some(shards) => shards,
        None if erased.has(FactKind::ServerId) => vec![erased.clone()],
        None => Vec::new(),
    }
}

/// Returns the probe result for a data subject who has no keys in memory. It is the weakest result
/// of any shard.
pub fn assess_erasure(
    shards: &mut [ProbedShard],
    erased: Option<&Evidence>,
    residue: Option<Residue>,
) -> Result<Presence, TargetError> {
    let repeat_erasure = |cause: &str| {
        let cause = format!("failed to verify the erasure: {cause}; the erasure must be repeated");
        Err(TargetError::new(FailureReason::Protocol, cause))
    };
    let erased = erased.map(split_shard_evidence).unwrap_or_default();
    let erased_on = erased.iter().map(Evidence::server_id);
    let probed_on = shards.iter().map(|s| Some(s.server.run_id.clone()));
    if !erased.is_empty() && erased_on.ne(probed_on) {
        // A server may have loaded an older snapshot, or be a replica that was promoted without
        // the latest commands. Keys that are missing here may still reappear from the server on
        // which they were erased.
        return repeat_erasure(
            "a Redis server has restarted or failed over, or the set of shards has changed",
        );
    }
    let (mut retry_after, mut in_files, mut details) = (None, false, Vec::new());
    for (index, shard) in shards.iter_mut().enumerate() {
        let checkpoint = erased.get(index).and_then(ErasureCheckpoint::from_evidence);
        match assess_residue(&shard.server, checkpoint.as_ref(), shard.fsync_always) {
            ResidueState::Unknown => {
                return repeat_erasure(
                    "the Redis server's persistence files or replicas may predate the erasure",
                );
            }
            ResidueState::MayReappear {
                recheck_after,
                snapshot_overdue,
            } => {
                retry_after = retry_after.max(Some(recheck_after));
                shard.snapshot_overdue |= snapshot_overdue;
            }
            ResidueState::Files => in_files = true,
            ResidueState::Nothing => in_files |= shard.has_uninspected_nodes,
        }
        details
            .push(checkpoint.map_or_else(Evidence::default, |c| describe_shard(&shard.server, &c)));
    }
    let read_at = shards
        .iter()
        .map(|s| s.server.time)
        .max()
        .unwrap_or_default();
    let mut details = join_shard_evidence(details);
    details.record(Fact::ReadFrom("primary".into()));
    details.record(Fact::ReadAt(read_at));
    Ok(match retry_after {
        Some(retry_after) => Presence::NotDurable {
            evidence: details,
            retry_after,
        },
        None => Presence::Absent {
            residue_until: in_files
                .then(|| residue_or_unbounded(residue, &mut details).expires_at(read_at)),
            evidence: details,
        },
    })
}

fn describe_shard(server: &ServerInfo, checkpoint: &ErasureCheckpoint) -> Evidence {
    let disk = describe_disk_state(server, checkpoint);
    let mut details = Evidence::from([Fact::PersistenceFiles(disk.into())]);
    let lagging = lagging_replica_count(server, checkpoint);
    if !server.hides_replicas && (lagging > 0 || !server.replica_offsets.is_empty()) {
        let confirmed = server.replicas_at_offset(checkpoint.counted.written);
        details.record(Fact::Replicas(ReplicaCounts { confirmed, lagging }));
    }
    details
}
