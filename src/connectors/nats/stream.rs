//! Interprets JetStream stream info for the NATS connector: how messages can be erased, which
//! streams this one mirrors or sources, and which replicas or files may still hold erased messages.
//!
//! A mirror that has lost contact with its origin is never trusted.
//!
//! The table shows where an erased message can remain:
//!
//! | Location | After a crash or failover | Erased data is removed |
//! |---|---|---|
//! | File | Reloaded; reflects the erasure once it is flushed | When the message, or else its block, is overwritten |
//! | Replica | Served once it has applied the erasure | With the erasure |
//! | Mirror or sourcing stream | Independent stream | Only if it is configured for erasure too |

use std::time::Duration;

use serde::Deserialize;

use domicile_shared::target_error::{FailureReason, TargetError};

/// Time after which a write is on disk regardless of the server's `sync_interval`. Linux delays
/// writeback for at most half as long.
const WRITEBACK_DELAY: Duration = Duration::from_secs(60);
/// Minimum delay before verifying an erasure again while a replica lacks the erasure.
const MIN_RECHECK_DELAY: Duration = Duration::from_secs(5);
/// A replica that still lacks the erasure after this time is considered shut down.
const REPLICA_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3600);
/// A link that is inactive for this long is considered lost. An origin stream sends heartbeats
/// every few seconds, even when idle.
const LINK_TIMEOUT_NANOS: i64 = 30_000_000_000;
/// A replica that is inactive for longer is considered lagging. Replicas send a heartbeat every
/// second, and the server keeps reporting a lost replica as current for longer than this.
const REPLICA_TIMEOUT_NANOS: i64 = 3_000_000_000;

/// The response to a JetStream stream info request.
#[derive(Clone, Debug, Deserialize)]
pub struct StreamInfo {
    pub config: StreamConfig,
    state: Option<StreamState>,
    cluster: Option<ClusterInfo>,
    mirror: Option<SourceLink>,
    sources: Option<Vec<SourceLink>>,
}

#[derive(Clone, Debug, Deserialize)]
pub struct StreamConfig {
    pub name: String,
    /// The subjects that the stream captures.
    pub subjects: Option<Vec<String>>,
    #[serde(default)]
    storage: String,
    #[serde(default)]
    sealed: bool,
    #[serde(default)]
    deny_delete: bool,
    #[serde(default)]
    deny_purge: bool,
    mirror: Option<StreamSource>,
    sources: Option<Vec<StreamSource>>,
    subject_transform: Option<SubjectTransform>,
}

/// Rewrites the subject of incoming messages before the stream stores them.
#[derive(Clone, Debug, Deserialize)]
struct SubjectTransform {
    /// The subjects to rewrite. Empty means all subjects.
    #[serde(default)]
    src: String,
    /// The new subject, with mapping functions, such as
    /// `orders.{{partition(3,1)}}.{{wildcard(1)}}`. Empty means unchanged.
    #[serde(default)]
    dest: String,
}

/// An origin stream that this stream mirrors or sources.
#[derive(Clone, Debug, Deserialize)]
pub struct StreamSource {
    pub name: String,
    /// Set if the origin is in another account or JetStream domain.
    external: Option<serde::de::IgnoredAny>,
}

#[derive(Clone, Debug, Deserialize)]
struct StreamState {
    last_seq: u64,
    #[serde(default)]
    messages: u64,
}

#[derive(Clone, Debug, Deserialize)]
struct ClusterInfo {
    replicas: Option<Vec<Replica>>,
}

#[derive(Clone, Debug, Deserialize)]
struct Replica {
    #[serde(default)]
    current: bool,
    #[serde(default)]
    offline: bool,
    /// Nanoseconds since the replica was last seen.
    #[serde(default)]
    active: i64,
}

/// The replication state of a mirror or source.
#[derive(Clone, Debug, Deserialize)]
struct SourceLink {
    #[serde(default)]
    lag: u64,
    /// Nanoseconds since the last contact with the origin. Negative if there was none.
    #[serde(default)]
    active: i64,
}

/// The operations to use for erasing messages from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErasureMethods {
    /// Delete messages individually, which makes the server overwrite them.
    pub delete: bool,
    /// Purge all matching messages in one request.
    pub purge: bool,
}

/// Where a data subject's messages may remain after they were removed from the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResidueState {
    /// No known file or replica can hold the messages.
    Nothing,
    /// The messages may remain in files or replicas that are not served.
    Unserved,
    /// The messages could be served again after a crash. Check again after this delay.
    MayReappear(Duration),
    /// Cannot be determined without the time of the erasure.
    Unknown,
}

impl StreamInfo {
    /// Returns whether the stream uses file storage.
    pub fn has_files(&self) -> bool {
        self.config.storage != "memory"
    }

    /// Returns whether the stream had reached this sequence number when its info was read.
    pub fn has_reached(&self, seq: u64) -> bool {
        self.state.as_ref().is_none_or(|s| seq <= s.last_seq)
    }

    pub fn message_count(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.messages)
    }

    /// Returns the subjects under which messages are stored, after the subject transform. Returns
    /// `None` if the stream lists no subjects.
    pub fn stored_subjects(&self) -> Option<Vec<String>> {
        let captured = self.config.subjects.clone()?;
        let Some(SubjectTransform { src, dest }) = &self.config.subject_transform else {
            return Some(captured);
        };
        if dest.is_empty() {
            return Some(captured);
        }
        let transforms_all =
            matches!(src.as_str(), "" | ">") || captured.iter().all(|subject| subject == src);
        let untransformed = captured.into_iter().filter(|_| !transforms_all);
        Some(untransformed.chain([destination_filter(dest)]).collect())
    }

    /// Returns the erasure methods to use, or an error if the stream's settings forbid erasure.
    pub fn erasure_methods(&self) -> Result<ErasureMethods, TargetError> {
        let StreamConfig {
            sealed,
            deny_delete,
            deny_purge,
            ..
        } = self.config;
        if sealed || deny_delete && deny_purge {
            let cause = if sealed {
                "is sealed"
            } else {
                "sets both deny_delete and deny_purge"
            };
            return Err(TargetError::new(
                FailureReason::Refused,
                format!(
                    "cannot erase from stream {}: it {cause}, and NATS does not allow that setting to be reverted. Copy the stream to a \
                     new one without the data subjects' messages",
                    self.config.name
                ),
            ));
        }
        Ok(ErasureMethods {
            // Messages in memory storage do not need to be overwritten.
            delete: !deny_delete && (self.has_files() || deny_purge),
            purge: !deny_purge,
        })
    }

    /// Returns whether the bytes of erased messages remain in the stream's files.
    pub fn retains_erased_bytes(&self) -> bool {
        self.has_files() && self.config.deny_delete
    }

    /// Fails if the stream is a mirror that has lost contact with its origin, because its contents
    /// may be stale.
    pub fn ensure_mirror_connected(&self) -> Result<(), TargetError> {
        let is_lost = |link: &SourceLink| !(0..LINK_TIMEOUT_NANOS).contains(&link.active);
        if self.mirror.as_ref().is_some_and(is_lost) {
            return Err(TargetError::new(
                FailureReason::Unreachable,
                format!(
                    "mirror stream {} has lost contact with its origin stream, so its contents may be stale",
                    self.config.name
                ),
            ));
        }
        Ok(())
    }

    /// Returns the streams that this stream mirrors or sources.
    pub fn origins(&self) -> impl Iterator<Item = &StreamSource> {
        let sources = self.config.sources.iter().flatten();
        self.config.mirror.iter().chain(sources)
    }

    /// Returns whether this stream mirrors or sources `stream` in the same account.
    pub fn has_origin(&self, stream: &str) -> bool {
        self.origins().any(|o| o.is_local() && o.name == stream)
    }

    pub fn replica_count(&self) -> usize {
        self.cluster_replicas().count()
    }

    /// Returns the number of replicas that are offline or not caught up.
    pub fn lagging_replica_count(&self) -> usize {
        let is_lagging = |r: &&Replica| r.offline || !r.current || r.active > REPLICA_TIMEOUT_NANOS;
        self.cluster_replicas().filter(is_lagging).count()
    }

    fn cluster_replicas(&self) -> impl Iterator<Item = &Replica> {
        let cluster = self.cluster.iter();
        cluster.flat_map(|c| c.replicas.iter().flatten())
    }

    /// Returns whether messages from an origin are still in flight. They may predate an erasure in
    /// that origin.
    fn has_source_lag(&self) -> bool {
        let links = self.mirror.iter().chain(self.sources.iter().flatten());
        let mut active_links = links.filter(|link| (0..LINK_TIMEOUT_NANOS).contains(&link.active));
        active_links.any(|link| link.lag > 0)
    }

    /// Determines where erased messages may remain, given the time since the erasure if it is
    /// known.
    pub fn residue_state(&self, since_erasure: Option<Duration>) -> ResidueState {
        let is_lagging = self.lagging_replica_count() > 0 || self.has_source_lag();
        if !is_lagging && !self.has_files() {
            return ResidueState::Nothing;
        }
        let Some(since_erasure) = since_erasure else {
            return ResidueState::Unknown;
        };
        if is_lagging && since_erasure < REPLICA_CATCH_UP_TIMEOUT {
            ResidueState::MayReappear(
                since_erasure.clamp(MIN_RECHECK_DELAY, REPLICA_CATCH_UP_TIMEOUT),
            )
        } else if self.has_files() && since_erasure < WRITEBACK_DELAY {
            ResidueState::MayReappear(
                WRITEBACK_DELAY
                    .saturating_sub(since_erasure)
                    .max(Duration::from_secs(1)),
            )
        } else {
            ResidueState::Unserved
        }
    }
}

/// Returns a subject filter that covers every subject that the transform can produce.
fn destination_filter(dest: &str) -> String {
    let mut tokens = Vec::new();
    for token in dest.split('.') {
        // Split and slice functions produce a variable number of tokens.
        if token.contains("split") || token.contains("slice") {
            tokens.push(">");
            break;
        }
        let is_placeholder = token.contains("{{") || token.starts_with('$') && token.len() == 2;
        tokens.push(if is_placeholder { "*" } else { token });
    }
    tokens.join(".")
}

impl StreamSource {
    /// Returns whether the origin is in the same account, so that its name identifies it.
    pub fn is_local(&self) -> bool {
        self.external.is_none()
    }
}

#[cfg(test)]
pub mod tests;
