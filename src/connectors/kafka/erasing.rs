//! Erases data subjects by producing tombstones, and verifies the result.
//!
//! A tombstone contains the data subject's key, so it should not be written to a partition that
//! never had that key. The topic is therefore scanned first. If the scan takes too long, tombstones
//! are written to every partition.
//!
//! The evidence records the end offsets from before the erasure, so that the probe can start
//! reading there. A data subject is never reported as absent while the latest record for one of
//! their keys has a value.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Map, Value, json};

use super::cluster::{Cluster, Topic};
use super::reading::{Lasts, look};
use super::{Kafka, Person, keep, keys_of};
use domicile_erasure::connector::{SubjectResults, Presence, Subject, residue_or_default};
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Evidence;

/// Evidence keys, each mapping topic names to a value: the number of tombstones written, and the
/// partitions' end offsets before that.
const TOMBSTONES: &str = "tombstones";
const AFTER: &str = "after";

/// The result of erasing a batch of data subjects from one topic.
struct Done {
    /// The keys for which tombstones were sent, by partition.
    buried: BTreeMap<usize, BTreeSet<Bytes>>,
    /// The errors of the partitions whose write failed.
    failed: BTreeMap<usize, TargetError>,
    /// The end offset of each partition before the tombstones were written.
    ends: Vec<i64>,
    /// Whether the scan completed. If so, a key without a tombstone had no live record.
    looked: bool,
}

impl Kafka {
    pub(super) async fn erase_all(
        &self,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (mut cluster, topics) = self.open(&self.eraser).await?;
        let people = self.people(subjects);
        let begun = Instant::now();
        let mut done = Vec::with_capacity(topics.len());
        for (number, (rule, topic)) in self.rules.iter().zip(&topics).enumerate() {
            let keys = keys_of(&people, number);
            if rule.only_expires() || keys.is_empty() {
                done.push(None);
                continue;
            }
            let within = self.limits.bisection.saturating_sub(begun.elapsed());
            done.push(Some(erase_from(&mut cluster, topic, keys, within).await?));
        }
        let whole = done.iter().flatten().all(|done| done.failed.is_empty());
        if whole {
            keep(&self.eraser, cluster);
        }
        let answers = people.into_iter();
        let answers = answers.map(|person| self.evidence(&person?, &topics, &done));
        Ok(answers.collect())
    }

    /// Builds the erasure evidence for one data subject, or fails if one of their tombstones could
    /// not be written.
    fn evidence(
        &self,
        person: &[BTreeSet<Bytes>],
        topics: &[Topic],
        done: &[Option<Done>],
    ) -> Result<Evidence, TargetError> {
        let (mut tombstones, mut after) = (Map::new(), Map::new());
        let (mut any, mut looked) = (false, true);
        for ((topic, done), keys) in topics.iter().zip(done).zip(person) {
            let Some(done) = done else {
                // The topic was not searched.
                looked = false;
                continue;
            };
            let mut count = 0;
            for (partition, buried) in &done.buried {
                let own = keys.intersection(buried).count();
                if let Some(failure) = done.failed.get(partition).filter(|_| own > 0) {
                    return Err(failure.clone().mark_maybe_applied());
                }
                count += own;
            }
            any |= done.looked && count > 0;
            looked &= done.looked;
            tombstones.insert(topic.name.clone(), json!(count));
            after.insert(topic.name.clone(), json!(done.ends));
        }
        let mut evidence = Map::new();
        evidence.insert(TOMBSTONES.into(), tombstones.into());
        evidence.insert(AFTER.into(), after.into());
        if any || looked {
            evidence.insert(Evidence::FOUND.into(), json!(any));
        }
        Ok(Evidence(evidence))
    }

    pub(super) async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (mut cluster, topics) = self.open(&self.prober).await?;
        let people = self.people(subjects);
        let mut there = vec![false; people.len()];
        for (number, topic) in topics.iter().enumerate() {
            let keys = keys_of(&people, number);
            if keys.is_empty() {
                continue;
            }
            let from = places(&topic.name, &people, erased);
            let (lasts, _) = look(&mut cluster, topic, &keys, &from, None).await?;
            let mut lasts = lasts.unwrap_or_default();
            // Fewer tombstones than were written suggest a recreated topic, which has different
            // records at the same offsets.
            let lacks = people.iter().zip(erased).any(|(person, erased)| {
                let written = erased.0.get(TOMBSTONES).and_then(|t| t.get(&topic.name));
                let written = written.and_then(Value::as_u64).unwrap_or(0);
                let seen = own(person, number).map_or(0, |keys| of(&lasts, keys).count());
                own(person, number).is_some() && u64::try_from(seen).unwrap_or(u64::MAX) < written
            });
            if lacks {
                let (all, _) = look(&mut cluster, topic, &keys, &[], None).await?;
                lasts = all.unwrap_or_default();
            }
            for (there, person) in there.iter_mut().zip(&people) {
                *there |= own(person, number).is_some_and(|keys| of(&lasts, keys).any(|live| live));
            }
        }
        keep(&self.prober, cluster);
        let absent = self.absent(&topics);
        let answers = people.into_iter().zip(there).map(|(person, there)| {
            person.map(|_| {
                if there {
                    Presence::Present
                } else {
                    absent.clone()
                }
            })
        });
        Ok(answers.collect())
    }

    /// Builds the probe result for a data subject without live records, including the time by which
    /// the residue is gone.
    fn absent(&self, topics: &[Topic]) -> Presence {
        let now = Timestamp::now();
        let until = |time: Duration| {
            let time = SignedDuration::try_from(time).unwrap_or(SignedDuration::MAX);
            now.checked_add(time).unwrap_or(Timestamp::MAX)
        };
        let mut said = Map::new();
        said.insert("readAt".into(), json!(now));
        // The residue that the target declares for its own copies also applies.
        let mut last = self.residue.map_or(now, |residue| residue.expires_at(now));
        let (mut expiring, mut behind) = (Vec::new(), 0);
        for (rule, topic) in self.rules.iter().zip(topics) {
            let settings = &topic.settings;
            behind = behind.max(topic.behind);
            let known = if rule.only_expires() {
                expiring.push(topic.name.as_str());
                settings.expires()
            } else {
                settings.cleaned()
            };
            last = last.max(match known {
                Some(time) => until(time),
                None => {
                    let assumed = residue_or_default(self.residue, &mut said).expires_at(now);
                    assumed.max(until(settings.cleaned_at_least()))
                }
            });
        }
        if self.rules.iter().any(|rule| !rule.only_expires()) {
            let words = "Kafka can compact the log: every partition continues to receive writes and has no transaction left open";
            said.insert("assumed".into(), json!(words));
        }
        if !expiring.is_empty() {
            said.insert("leftToRetention".into(), json!(expiring));
        }
        if behind > 0 {
            // Out-of-sync replicas clean their logs only after they have caught up.
            said.insert("replicasAwayOrBehind".into(), json!(behind));
            last = last.max(residue_or_default(self.residue, &mut said).expires_at(now));
        }
        Presence::Absent {
            evidence: Evidence(said),
            residue_until: Some(last),
        }
    }
}

/// Produces tombstones for the keys that have a live record. If the scan exceeds `scan_timeout`,
/// produces them for all keys in all partitions.
async fn erase_from(
    cluster: &mut Cluster,
    topic: &Topic,
    keys: HashSet<Bytes>,
    within: Duration,
) -> Result<Done, TargetError> {
    let (lasts, ends) = look(cluster, topic, &keys, &[], Some(within)).await?;
    let looked = lasts.is_some();
    let buried = match lasts {
        Some(lasts) => {
            let mut living: BTreeMap<usize, BTreeSet<Bytes>> = BTreeMap::new();
            let live = lasts.into_iter().filter(|(_, last)| last.live());
            for ((partition, key), _) in live {
                living.entry(partition).or_default().insert(key);
            }
            living
        }
        None => {
            let keys: BTreeSet<Bytes> = keys.into_iter().collect();
            let partitions = 0..topic.leaders.len();
            partitions.map(|p| (p, keys.clone())).collect()
        }
    };
    let failed = cluster.bury(topic, &buried).await;
    Ok(Done {
        failed: failed.map_err(TargetError::mark_maybe_applied)?,
        buried,
        ends,
        looked,
    })
}

/// Returns the offset at which the probe must start reading each partition: the lowest end offset
/// in the erasure evidence of the batch. Returns an empty vector, meaning the beginning, if any
/// data subject's evidence has no offsets.
fn places(topic: &str, people: &[Person], erased: &[Evidence]) -> Vec<i64> {
    let mut places: Option<Vec<i64>> = None;
    for (number, person) in people.iter().enumerate() {
        if person.is_err() {
            continue;
        }
        let ends = erased
            .get(number)
            .and_then(|e| e.0.get(AFTER)?.get(topic)?.as_array());
        let ends: Option<Vec<i64>> = ends.and_then(|e| e.iter().map(Value::as_i64).collect());
        let Some(ends) = ends else {
            return Vec::new();
        };
        places = Some(match places {
            None => ends,
            Some(others) => others.iter().zip(&ends).map(|(a, b)| *a.min(b)).collect(),
        });
    }
    places.unwrap_or_default()
}

/// Returns a data subject's keys for one rule.
fn own(person: &Person, rule: usize) -> Option<&BTreeSet<Bytes>> {
    person.as_ref().ok()?.get(rule)
}

/// Yields, for each of `keys` in each partition that has it, whether its latest record has a value.
fn of<'l>(lasts: &'l Lasts, keys: &'l BTreeSet<Bytes>) -> impl Iterator<Item = bool> + 'l {
    let own = lasts.iter().filter(|((_, key), _)| keys.contains(key));
    own.map(|(_, last)| last.live())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_read_from_where_the_first_of_it_was_erased() {
        let erased =
            |ends: &[i64]| Evidence(Map::from_iter([(AFTER.to_owned(), json!({"a": ends}))]));
        let people = [Ok(vec![]), Ok(vec![])];
        let both = [erased(&[5, 9]), erased(&[7, 2])];
        assert_eq!(places("a", &people, &both), [5, 2]);
        assert!(places("b", &people, &both).is_empty());
        assert!(places("a", &people, &both[..1]).is_empty());
        assert!(places("a", &people, &[both[0].clone(), Evidence::default()]).is_empty());
    }
}
