//! Parses a topic's configuration, and derives how long erased records remain on disk.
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

use domicile_ledger::failure::{TargetError, FailureReason};

/// Allowance for brokers to notice and finish pending cleanup, which they check for every few
/// minutes.
const CLEANING: i64 = 3_600_000;

/// The configuration keys to request with DescribeConfigs.
pub const NAMES: [&str; 6] = [
    "cleanup.policy",
    "retention.ms",
    "segment.ms",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "unclean.leader.election.enable",
];

/// The parts of a topic's configuration that affect erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether `cleanup.policy` includes `compact`.
    pub compacted: bool,
    /// Whether an out-of-sync replica, which may lack the latest writes, can become the leader.
    pub forgetful: bool,
    /// `retention.ms`, or `None` if retention does not bound the lifetime of records.
    retention: Option<i64>,
    segment: i64,
    /// How long tombstones are retained, or `None` if indefinitely.
    tombstones: Option<i64>,
    /// The longest delay before compaction, or `None` if compaction depends only on the dirty
    /// ratio.
    lag: Option<i64>,
}

impl Settings {
    /// Parses the configuration entries of `topic`.
    pub fn understand(settings: &BTreeMap<&str, &str>, topic: &str) -> Result<Self, TargetError> {
        let time = |name: &str| -> Result<i64, TargetError> {
            let value = settings.get(name).and_then(|value| value.parse().ok());
            value.ok_or_else(|| {
                let words =
                    format!("the Kafka broker did not return a valid {name} for topic {topic}");
                TargetError::new(FailureReason::Protocol, words)
            })
        };
        let policy = settings.get("cleanup.policy").copied().unwrap_or_default();
        let is = |name: &str| policy.split(',').any(|part| part.trim() == name);
        let finite = |time: i64| (0..i64::MAX).contains(&time).then_some(time);
        Ok(Self {
            compacted: is("compact"),
            forgetful: settings.get("unclean.leader.election.enable") == Some(&"true"),
            retention: finite(time("retention.ms")?).filter(|_| is("delete") && !is("compact")),
            segment: time("segment.ms")?,
            tombstones: finite(time("delete.retention.ms")?),
            // Brokers before Kafka 2.3 do not have this setting.
            lag: time("max.compaction.lag.ms").ok().and_then(finite),
        })
    }

    /// Returns the longest time until retention alone removes an existing record, or `None` if
    /// there is no bound.
    pub fn expires(&self) -> Option<Duration> {
        let retention = self.retention?;
        Some(sum(&[retention, self.segment, CLEANING]))
    }

    /// Returns the longest time until compaction removes a new tombstone and the records it
    /// supersedes, or `None` if there is no bound.
    pub fn cleaned(&self) -> Option<Duration> {
        let (lag, tombstones) = (self.lag?, self.tombstones?);
        Some(sum(&[lag, lag, tombstones, CLEANING]))
    }

    /// Returns whether tombstones, and thus the keys of erased data subjects, are retained
    /// indefinitely. Apache Kafka has no such setting, but compatible brokers do.
    pub fn keeps_tombstones(&self) -> bool {
        self.tombstones.is_none()
    }

    /// Returns the time without writes after which a partition counts as idle. Kafka does not
    /// compact idle partitions.
    pub fn quiet_after(&self) -> Duration {
        sum(&[self.lag.unwrap_or(self.segment), CLEANING])
    }

    /// Returns a lower bound for the time that compaction takes, for use when `compaction_bound` is
    /// `None`.
    pub fn cleaned_at_least(&self) -> Duration {
        sum(&[self.segment, self.tombstones.unwrap_or(0), CLEANING])
    }
}

fn sum(times: &[i64]) -> Duration {
    let all = times
        .iter()
        .fold(0_i64, |all, time| all.saturating_add(*time));
    Duration::from_millis(u64::try_from(all).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn of(changes: &[(&'static str, &'static str)]) -> Settings {
        let mut all = BTreeMap::from([
            ("cleanup.policy", "compact"),
            ("retention.ms", "604800000"),
            ("segment.ms", "604800000"),
            ("delete.retention.ms", "86400000"),
            ("max.compaction.lag.ms", "9223372036854775807"),
        ]);
        all.extend(changes.iter().copied());
        Settings::understand(&all, "a").unwrap()
    }

    #[test]
    fn a_compacted_topic_says_when_it_is_cleaned_if_it_has_a_limit() {
        let unlimited = of(&[]);
        assert!(unlimited.compacted);
        assert_eq!((unlimited.cleaned(), unlimited.expires()), (None, None));
        assert_eq!(unlimited.cleaned_at_least(), HOUR * (8 * 24 + 1));
        let limited = of(&[("max.compaction.lag.ms", "86400000")]);
        assert_eq!(limited.cleaned(), Some(HOUR * (3 * 24 + 1)));
        // Records can be merged into newer segments indefinitely.
        let both = of(&[("cleanup.policy", "compact,delete")]);
        assert_eq!((both.cleaned(), both.expires()), (None, None));
    }

    #[test]
    fn tombstones_that_stay_are_told() {
        let kept = of(&[
            ("delete.retention.ms", "-1"),
            ("max.compaction.lag.ms", "60000"),
        ]);
        assert!(kept.keeps_tombstones() && kept.cleaned().is_none());
        assert!(!of(&[("delete.retention.ms", "0")]).keeps_tombstones());
    }

    #[test]
    fn records_expire_only_where_they_are_deleted_by_time() {
        let expires = |policy, retention| {
            of(&[("cleanup.policy", policy), ("retention.ms", retention)]).expires()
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
        let failure = Settings::understand(&BTreeMap::new(), "a").unwrap_err();
        assert_eq!(failure.reason, FailureReason::Protocol);
    }
}
