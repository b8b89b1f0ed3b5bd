//! Erases data subjects from Kafka topics by producing tombstones, and probes (reads back) the
//! topics to verify the result.
//!
//! A tombstone contains the data subject's key, so it should not be written to a partition that
//! never had that key. The topic is therefore scanned first. If the scan takes too long, tombstones
//! are written to every partition.
//!
//! The evidence (the stored JSON record of an erasure) holds the end offsets from before the
//! erasure, so that the probe can start reading there. A data subject is never reported as absent
//! while the latest record for one of their keys has a value.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};

use super::client::{KafkaClient, TopicMetadata};
use super::reader::{KeyStates, scan_keys};
use super::{KafkaConnector, SubjectKeys, keys_for_rule, release_client};
use domicile_erasure::connector::{Presence, Subject, SubjectResults, residue_or_unbounded};
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_shared::target_error::TargetError;

/// The result of erasing a batch of data subjects from one topic.
struct TopicErasureResult {
    /// The keys for which tombstones were sent, by partition.
    tombstones: BTreeMap<usize, BTreeSet<Bytes>>,
    /// The errors of the partitions whose write failed.
    errors: BTreeMap<usize, TargetError>,
    /// The end offset of each partition before the tombstones were written.
    end_offsets: Vec<i64>,
    /// Whether the scan completed. If so, a key without a tombstone had no live record.
    scanned: bool,
}

impl KafkaConnector {
    /// Writes tombstones to every topic that has a key template, and returns each data subject's
    /// evidence.
    pub(super) async fn erase_subjects(
        &self,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (mut client, topics) = self.connect_and_validate(&self.erase_client).await?;
        let batch = self.subject_keys(subjects);
        let start = Instant::now();
        let mut results = Vec::with_capacity(topics.len());
        for (rule_index, (rule, topic)) in self.rules.iter().zip(&topics).enumerate() {
            let keys = keys_for_rule(&batch, rule_index);
            if rule.is_retention_only() || keys.is_empty() {
                results.push(None);
                continue;
            }
            let scan_timeout = self.limits.bisection.saturating_sub(start.elapsed());
            results.push(Some(
                erase_from_topic(&mut client, topic, keys, scan_timeout).await?,
            ));
        }
        let all_succeeded = results
            .iter()
            .flatten()
            .all(|results| results.errors.is_empty());
        if all_succeeded {
            release_client(&self.erase_client, client);
        }
        let evidence = batch.into_iter();
        let evidence =
            evidence.map(|subject_keys| self.erasure_evidence(&subject_keys?, &topics, &results));
        Ok(evidence.collect())
    }

    /// Builds the erasure evidence for one data subject, or fails if one of their tombstones could
    /// not be written.
    fn erasure_evidence(
        &self,
        subject_keys: &[BTreeSet<Bytes>],
        topics: &[TopicMetadata],
        result: &[Option<TopicErasureResult>],
    ) -> Result<Evidence, TargetError> {
        let (mut tombstones, mut end_offsets) = (Counts::new(), BTreeMap::new());
        let (mut found, mut all_scanned) = (false, true);
        let rules = self.rules.iter().zip(topics);
        for (((rule, topic), result), keys) in rules.zip(result).zip(subject_keys) {
            let Some(result) = result else {
                // The topic was not searched. A rule with a waived identifier matches nothing.
                all_scanned &= !rule.is_retention_only();
                continue;
            };
            let mut count = 0;
            for (partition, tombstone_keys) in &result.tombstones {
                let subject_tombstones = keys.intersection(tombstone_keys).count();
                if let Some(error) = result
                    .errors
                    .get(partition)
                    .filter(|_| subject_tombstones > 0)
                {
                    return Err(error.clone().mark_maybe_applied());
                }
                count += subject_tombstones;
            }
            found |= result.scanned && count > 0;
            all_scanned &= result.scanned;
            tombstones.insert(topic.name.clone(), count as u64);
            end_offsets.insert(topic.name.clone(), result.end_offsets.clone());
        }
        let mut evidence =
            Evidence::from([Fact::Tombstones(tombstones), Fact::EndOffsets(end_offsets)]);
        evidence.extend((found || all_scanned).then_some(Fact::Found(found)));
        Ok(evidence)
    }

    /// Reports for each data subject whether one of their keys still has a live record: a value
    /// that no tombstone supersedes. `erasure_evidence` is in the order of `subjects`.
    pub(super) async fn probe_subjects(
        &self,
        subjects: &[Subject<'_>],
        erasure_evidence: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (mut client, topics) = self.connect_and_validate(&self.probe_client).await?;
        let batch = self.subject_keys(subjects);
        let mut present = vec![false; batch.len()];
        for (rule_index, topic) in topics.iter().enumerate() {
            let keys = keys_for_rule(&batch, rule_index);
            if keys.is_empty() {
                continue;
            }
            let start_offsets = probe_start_offsets(&topic.name, &batch, erasure_evidence);
            let (key_states, _) =
                scan_keys(&mut client, topic, &keys, &start_offsets, None).await?;
            let mut key_states = key_states.unwrap_or_default();
            // Fewer tombstones than were written suggest a recreated topic, which has different
            // records at the same offsets.
            let tombstones_missing =
                batch
                    .iter()
                    .zip(erasure_evidence)
                    .any(|(subject_keys, erasure_evidence)| {
                        let written = erasure_evidence.tombstones().unwrap_or_default();
                        let written = written.get(&topic.name).copied().unwrap_or(0);
                        let observed = rule_keys(subject_keys, rule_index)
                            .map_or(0, |keys| live_flags(&key_states, topic, keys).count());
                        rule_keys(subject_keys, rule_index).is_some()
                            && u64::try_from(observed).unwrap_or(u64::MAX) < written
                    });
            if tombstones_missing {
                let (full_scan, _) = scan_keys(&mut client, topic, &keys, &[], None).await?;
                key_states = full_scan.unwrap_or_default();
            }
            for (present, subject_keys) in present.iter_mut().zip(&batch) {
                *present |= rule_keys(subject_keys, rule_index)
                    .is_some_and(|keys| live_flags(&key_states, topic, keys).any(|live| live));
            }
        }
        release_client(&self.probe_client, client);
        let absent = self.probe_result_without_data(&topics);
        let presences = batch
            .into_iter()
            .zip(present)
            .map(|(subject_keys, present)| {
                subject_keys.map(|_| {
                    if present {
                        Presence::Present
                    } else {
                        absent.clone()
                    }
                })
            });
        Ok(presences.collect())
    }

    /// Builds the probe result for a data subject without live records, including the time by which
    /// the residue (erased records that are still on disk) is gone.
    fn probe_result_without_data(&self, topics: &[TopicMetadata]) -> Presence {
        let now = Timestamp::now();
        let from_now = |duration: Duration| {
            let duration = SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX);
            now.checked_add(duration).unwrap_or(Timestamp::MAX)
        };
        let mut evidence = Evidence::from([Fact::ReadAt(now)]);
        // The residue that the target declares for its own copies also applies.
        let mut residue_until = self.residue.map_or(now, |residue| residue.expires_at(now));
        let (mut expiring, mut out_of_sync) = (Vec::new(), 0);
        for (rule, topic) in self.rules.iter().zip(topics) {
            let config = &topic.config;
            out_of_sync = out_of_sync.max(topic.out_of_sync_replicas);
            if rule.is_retention_only() {
                expiring.push(topic.name.as_str());
            }
            residue_until = residue_until.max(match rule.removal_bound(config) {
                Some(duration) => from_now(duration),
                None => {
                    let assumed = residue_or_unbounded(self.residue, &mut evidence).expires_at(now);
                    assumed.max(from_now(config.min_compaction_time()))
                }
            });
        }
        if self.rules.iter().any(|rule| !rule.is_retention_only()) {
            let assumption = "Kafka can compact the log: every partition continues to receive writes and has no transaction left open";
            evidence.record(Fact::Assumption(assumption.into()));
        }
        evidence.record_names(Fact::RetentionOnlyTopics, &expiring);
        if out_of_sync > 0 {
            // Out-of-sync replicas clean their logs only after they have caught up.
            evidence.record(Fact::LaggingReplicas(out_of_sync));
            residue_until = residue_until
                .max(residue_or_unbounded(self.residue, &mut evidence).expires_at(now));
        }
        Presence::Absent {
            evidence,
            residue_until: Some(residue_until),
        }
    }
}

/// Produces tombstones for the keys that have a live record. If the scan exceeds `scan_timeout`,
/// produces them for all keys in all partitions.
async fn erase_from_topic(
    client: &mut KafkaClient,
    topic: &TopicMetadata,
    keys: HashSet<Bytes>,
    scan_timeout: Duration,
) -> Result<TopicErasureResult, TargetError> {
    let (key_states, end_offsets) =
        scan_keys(client, topic, &keys, &[], Some(scan_timeout)).await?;
    let scanned = key_states.is_some();
    let tombstones = match key_states {
        Some(key_states) => {
            let mut live_keys: BTreeMap<usize, BTreeSet<Bytes>> = BTreeMap::new();
            let live = key_states.into_iter().filter(|(_, state)| state.is_live());
            for ((partition, key), _) in live {
                live_keys.entry(partition).or_default().insert(key);
            }
            live_keys
        }
        None => {
            let keys: BTreeSet<Bytes> = keys.into_iter().collect();
            let partitions = 0..topic.leaders.len();
            partitions.map(|p| (p, keys.clone())).collect()
        }
    };
    let errors = client.produce_tombstones(topic, &tombstones).await;
    Ok(TopicErasureResult {
        errors: errors.map_err(TargetError::mark_maybe_applied)?,
        tombstones,
        end_offsets,
        scanned,
    })
}

/// Returns the offset at which the probe must start reading each partition: the lowest end offset
/// in the erasure evidence of the batch. Returns an empty vector, meaning the beginning, if any
/// data subject's evidence has no offsets.
fn probe_start_offsets(
    topic: &str,
    batch: &[SubjectKeys],
    erasure_evidence: &[Evidence],
) -> Vec<i64> {
    let mut start_offsets: Option<Vec<i64>> = None;
    for (index, subject_keys) in batch.iter().enumerate() {
        if subject_keys.is_err() {
            continue;
        }
        let end_offsets = erasure_evidence
            .get(index)
            .and_then(|e| e.end_offsets()?.remove(topic));
        let Some(end_offsets) = end_offsets else {
            return Vec::new();
        };
        start_offsets = Some(match start_offsets {
            None => end_offsets,
            Some(lowest) => lowest
                .iter()
                .zip(&end_offsets)
                .map(|(a, b)| *a.min(b))
                .collect(),
        });
    }
    start_offsets.unwrap_or_default()
}

/// Returns a data subject's keys for one rule.
fn rule_keys(subject_keys: &SubjectKeys, rule_index: usize) -> Option<&BTreeSet<Bytes>> {
    subject_keys.as_ref().ok()?.get(rule_index)
}

/// Yields, for each of `keys` in each partition that has it, whether its latest record has a value.
fn live_flags<'l>(
    key_states: &'l KeyStates,
    topic: &'l TopicMetadata,
    keys: &'l BTreeSet<Bytes>,
) -> impl Iterator<Item = bool> + 'l {
    let places = keys
        .iter()
        .flat_map(|key| (0..topic.leaders.len()).map(|partition| (partition, key.clone())));
    places.filter_map(|place| Some(key_states.get(&place)?.is_live()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_starts_at_lowest_end_offset_of_batch() {
        let erasure_evidence = |end_offsets: &[i64]| {
            serde_json::from_value::<Evidence>(serde_json::json!({"after": {"a": end_offsets}}))
                .unwrap()
        };
        let batch = [Ok(vec![]), Ok(vec![])];
        let both = [erasure_evidence(&[5, 9]), erasure_evidence(&[7, 2])];
        assert_eq!(probe_start_offsets("a", &batch, &both), [5, 2]);
        assert!(probe_start_offsets("b", &batch, &both).is_empty());
        assert!(probe_start_offsets("a", &batch, &both[..1]).is_empty());
        assert!(
            probe_start_offsets("a", &batch, &[both[0].clone(), Evidence::default()]).is_empty()
        );
    }
}
