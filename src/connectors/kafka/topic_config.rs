//! Parses a Kafka topic's configuration, and derives how long erased records remain on disk.
//!
//! In a compacted topic, the log cleaner removes the records before a tombstone once
//! `max.compaction.lag.ms` has passed. The tombstone itself contains the key, and therefore an
//! identifier. It is removed by the first cleaning after `delete.retention.ms`. Segments roll after
//! `segment.ms`, and nothing is removed from the active segment.
//!
//! With `cleanup.policy=compact,delete`, retention gives no upper bound on a record's lifetime. The
//! cleaner merges the remains of old segments with newer ones, and a segment is deleted only when
//! its newest record has expired.

use std::collections::BTreeMap;
use std::time::Duration;

use domicile_shared::target_error::{FailureReason, TargetError};

/// Allowance for brokers to notice and finish pending cleanup, which they check for every few
/// minutes.
const CLEANUP_MARGIN_MS: i64 = 3_600_000;

/// The configuration keys to request with DescribeConfigs.
pub const CONFIG_KEYS: [&str; 6] = [
    "cleanup.policy",
    "retention.ms",
    "segment.ms",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "unclean.leader.election.enable",
];

/// The parts of a topic's configuration that affect erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// Whether `cleanup.policy` includes `compact`.
    pub compacted: bool,
    /// Whether an out-of-sync replica, which may lack the latest writes, can become the leader.
    pub unclean_leader_election: bool,
    /// `retention.ms`, or `None` if retention does not bound the lifetime of records.
    retention_ms: Option<i64>,
    segment_ms: i64,
    /// How long tombstones are retained, or `None` if indefinitely.
    delete_retention_ms: Option<i64>,
    /// The longest delay before compaction, or `None` if compaction depends only on the dirty
    /// ratio.
    max_compaction_lag_ms: Option<i64>,
}

impl TopicConfig {
    /// Parses the configuration entries of `topic`.
    pub fn parse(entries: &BTreeMap<&str, &str>, topic: &str) -> Result<Self, TargetError> {
        let millis = |name: &str| -> Result<i64, TargetError> {
            let value = entries.get(name).and_then(|value| value.parse().ok());
            value.ok_or_else(|| {
                let message =
                    format!("the Kafka broker did not return a valid {name} for topic {topic}");
                TargetError::new(FailureReason::Protocol, message)
            })
        };
        let policy = entries.get("cleanup.policy").copied().unwrap_or_default();
        let has_policy = |name: &str| policy.split(',').any(|part| part.trim() == name);
        let finite = |millis: i64| (0..i64::MAX).contains(&millis).then_some(millis);
        Ok(Self {
            compacted: has_policy("compact"),
            unclean_leader_election: entries.get("unclean.leader.election.enable") == Some(&"true"),
            retention_ms: finite(millis("retention.ms")?)
                .filter(|_| has_policy("delete") && !has_policy("compact")),
            segment_ms: millis("segment.ms")?,
            delete_retention_ms: finite(millis("delete.retention.ms")?),
            // Brokers before Kafka 2.3 do not have this setting.
            max_compaction_lag_ms: millis("max.compaction.lag.ms").ok().and_then(finite),
        })
    }

    /// Returns the longest time until retention alone removes an existing record, or `None` if
    /// there is no bound.
    pub fn retention_bound(&self) -> Option<Duration> {
        let retention = self.retention_ms?;
        Some(sum_millis(&[retention, self.segment_ms, CLEANUP_MARGIN_MS]))
    }

    /// Returns the longest time until compaction removes a new tombstone and the records it
    /// supersedes, or `None` if there is no bound.
    pub fn compaction_bound(&self) -> Option<Duration> {
        let (lag, delete_retention) = (self.max_compaction_lag_ms?, self.delete_retention_ms?);
        Some(sum_millis(&[lag, lag, delete_retention, CLEANUP_MARGIN_MS]))
    }

    /// Returns whether tombstones, and thus the keys of erased data subjects, are retained
    /// indefinitely. Apache Kafka has no such setting, but compatible brokers do.
    pub fn retains_tombstones_forever(&self) -> bool {
        self.delete_retention_ms.is_none()
    }

    /// Returns the time without writes after which a partition counts as idle. Kafka does not
    /// compact idle partitions.
    pub fn idle_threshold(&self) -> Duration {
        sum_millis(&[
            self.max_compaction_lag_ms.unwrap_or(self.segment_ms),
            CLEANUP_MARGIN_MS,
        ])
    }

    /// Returns a lower bound for the time that compaction takes, for use when `compaction_bound` is
    /// `None`.
    pub fn min_compaction_time(&self) -> Duration {
        sum_millis(&[
            self.segment_ms,
            self.delete_retention_ms.unwrap_or(0),
            CLEANUP_MARGIN_MS,
        ])
    }
}

fn sum_millis(times: &[i64]) -> Duration {
    let total = times
        .iter()
        .fold(0_i64, |total, time| total.saturating_add(*time));
    Duration::from_millis(u64::try_from(total).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn config_with(overrides: &[(&'static str, &'static str)]) -> TopicConfig {
        let mut entries = BTreeMap::from([
            ("cleanup.policy", "compact"),
            ("retention.ms", "604800000"),
            ("segment.ms", "604800000"),
            ("delete.retention.ms", "86400000"),
            ("max.compaction.lag.ms", "9223372036854775807"),
        ]);
        entries.extend(overrides.iter().copied());
        TopicConfig::parse(&entries, "a").unwrap()
    }

    #[test]
    fn compaction_is_bounded_only_with_max_compaction_lag() {
        let unlimited = config_with(&[]);
        assert!(unlimited.compacted);
        assert_eq!(
            (unlimited.compaction_bound(), unlimited.retention_bound()),
            (None, None)
        );
        assert_eq!(unlimited.min_compaction_time(), HOUR * (8 * 24 + 1));
        let limited = config_with(&[("max.compaction.lag.ms", "86400000")]);
        assert_eq!(limited.compaction_bound(), Some(HOUR * (3 * 24 + 1)));
        // Records can be merged into newer segments indefinitely.
        let both = config_with(&[("cleanup.policy", "compact,delete")]);
        assert_eq!(
            (both.compaction_bound(), both.retention_bound()),
            (None, None)
        );
    }

    #[test]
    fn detects_indefinite_tombstone_retention() {
        let config = config_with(&[
            ("delete.retention.ms", "-1"),
            ("max.compaction.lag.ms", "60000"),
        ]);
        assert!(config.retains_tombstones_forever() && config.compaction_bound().is_none());
        assert!(!config_with(&[("delete.retention.ms", "0")]).retains_tombstones_forever());
    }

    #[test]
    fn retention_is_bounded_only_with_finite_delete_policy() {
        let expires = |policy, retention| {
            config_with(&[("cleanup.policy", policy), ("retention.ms", retention)])
                .retention_bound()
        };
        assert_eq!(expires("delete", "0"), Some(HOUR * (7 * 24 + 1)));
        for (policy, retention) in [
            ("delete", "-1"),
            ("delete", "9223372036854775807"),
            ("compact", "0"),
            ("compact,delete", "0"),
            ("", "0"),
        ] {
            assert_eq!(expires(policy, retention), None, "{policy} {retention}");
        }
        let error = TopicConfig::parse(&BTreeMap::new(), "a").unwrap_err();
        assert_eq!(error.reason, FailureReason::Protocol);
    }
}
