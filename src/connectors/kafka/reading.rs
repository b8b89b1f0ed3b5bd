//! Scans a topic up to the end offsets that it had when the scan began.
//!
//! Only a few megabytes are in memory at a time. Records of open and aborted transactions are read
//! too, because they are also on disk. A partition counts as scanned only when its end offset has
//! been reached.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    ApiKey, FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
};
use kafka_protocol::records::{Record, RecordBatchDecoder};

use super::cluster::{Cluster, Topic, named};
use super::fault::checked;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Fetch size limits, per request and per partition.
const MOST_BYTES: i32 = 4 << 20;
const MOST_BYTES_EACH: i32 = 1 << 20;
/// The scan fails after this many consecutive fetches without progress. Each waits for up to
/// `FETCH_MAX_WAIT_MS`.
const VAIN: u32 = 20;
const WAIT_MS: i32 = 500;

/// The special ListOffsets timestamps that select a partition's start offset and end offset.
const BEGIN: i64 = -2;
const END: i64 = -1;

/// Reads all partitions of a topic, up to their end offsets at the time the reader was opened.
pub struct Reading<'t> {
    topic: &'t Topic,
    /// The next offset to fetch, indexed by partition.
    at: Vec<i64>,
    /// The offset after the last record, indexed by partition.
    pub ends: Vec<i64>,
    vain: u32,
}

/// The positions of the latest value and the latest tombstone of one key in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Last {
    /// The offset after the latest record that has a value, or 0.
    valued: i64,
    /// The offset after the latest committed tombstone, or 0.
    pub since: i64,
}

impl Last {
    /// Returns whether the key has a value that no committed tombstone supersedes.
    #[must_use]
    pub fn live(self) -> bool {
        self.valued > self.since
    }
}

/// Key states by partition and key.
pub type Lasts = HashMap<(usize, Bytes), Last>;

/// Tracks the state of a set of keys during a scan.
#[derive(Default)]
struct Seen {
    lasts: Lasts,
    /// Tombstones of open transactions, by partition and producer ID. They take effect only on
    /// commit, because an aborted tombstone leaves the value visible to all consumers.
    undecided: HashMap<(usize, i64), Vec<(Bytes, i64)>>,
}

impl Seen {
    fn note(&mut self, partition: usize, record: &Record, keys: &HashSet<Bytes>) {
        let producer = (partition, record.producer_id);
        if record.control {
            let ended = self.undecided.remove(&producer).unwrap_or_default();
            for (key, after) in ended.into_iter().filter(|_| commits(record)) {
                let last = self.lasts.entry((partition, key)).or_default();
                last.since = last.since.max(after);
            }
            return;
        }
        // Use the key from `keys`. The record's own key would keep the whole fetch buffer alive.
        let Some(key) = record.key.as_ref().and_then(|key| keys.get(key)) else {
            return;
        };
        let last = self.lasts.entry((partition, key.clone())).or_default();
        let after = record.offset + 1;
        if record.value.is_some() {
            last.valued = after;
        } else if record.transactional {
            let undecided = self.undecided.entry(producer).or_default();
            undecided.push((key.clone(), after));
        } else {
            last.since = after;
        }
    }
}

/// Returns whether a control record is a commit marker. Its key consists of a version and a type,
/// two bytes each.
fn commits(record: &Record) -> bool {
    let key = record.key.as_deref();
    key.and_then(|key| key.get(2..4)) == Some(&[0, 1])
}

impl<'t> Reading<'t> {
    /// Opens a reader at `start_offsets`. A partition whose start offset is missing or out of range
    /// is read from its beginning.
    pub async fn begin(
        cluster: &mut Cluster,
        topic: &'t Topic,
        from: &[i64],
    ) -> Result<Self, TargetError> {
        let ends = offsets(cluster, topic, END).await?;
        let mut at = offsets(cluster, topic, BEGIN).await?;
        for ((at, end), from) in at.iter_mut().zip(&ends).zip(from) {
            if (*at..=*end).contains(from) {
                *at = *from;
            }
        }
        Ok(Self {
            topic,
            at,
            ends,
            vain: 0,
        })
    }

    fn is_open(&self, partition: usize) -> bool {
        self.at.get(partition) < self.ends.get(partition)
    }

    /// Fetches more records, including control records, each with its partition. Returns `None`
    /// when all partitions have been read.
    pub async fn next(
        &mut self,
        cluster: &mut Cluster,
    ) -> Result<Option<Vec<(usize, Record)>>, TargetError> {
        let leaders = self.topic.leaders.iter().copied().enumerate();
        let open: Vec<_> = leaders.filter(|(p, _)| self.is_open(*p)).collect();
        let Some((_, leader)) = open.first().copied() else {
            return Ok(None);
        };
        let partitions = open.iter().filter(|(_, of)| *of == leader);
        let partitions = partitions.map(|(partition, _)| {
            FetchPartition::default()
                .with_partition(i32::try_from(*partition).unwrap_or(i32::MAX))
                .with_fetch_offset(self.at.get(*partition).copied().unwrap_or(0))
                .with_partition_max_bytes(MOST_BYTES_EACH)
        });
        let topic = FetchTopic::default()
            .with_topic(named(&self.topic.name))
            .with_partitions(partitions.collect());
        let question = FetchRequest::default()
            .with_max_wait_ms(WAIT_MS)
            .with_min_bytes(1)
            .with_max_bytes(MOST_BYTES)
            .with_topics(vec![topic]);
        let asked = cluster.broker(leader).await?;
        let answer: FetchResponse = asked.ask(ApiKey::Fetch, &question, (4, 12)).await?;
        checked(answer.error_code, &self.topic.name)?;
        let before = self.at.clone();
        let mut records = Vec::new();
        for partition in answer.responses.into_iter().flat_map(|t| t.partitions) {
            self.take(partition, &mut records)?;
        }
        self.vain = if self.at == before { self.vain + 1 } else { 0 };
        if self.vain > VAIN {
            let words = format!(
                "timed out reading Kafka topic {}: repeated fetches returned no records before the end offset was \
                reached",
                self.topic.name
            );
            return Err(TargetError::new(FailureReason::Timeout, words));
        }
        Ok(Some(records))
    }

    fn take(
        &mut self,
        partition: PartitionData,
        records: &mut Vec<(usize, Record)>,
    ) -> Result<(), TargetError> {
        checked(partition.error_code, &self.topic.name)?;
        let number = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
        let mut bytes = partition.records.unwrap_or_default();
        while let Some((next, mut batch)) = batch(&mut bytes) {
            let Some(at) = self.at.get_mut(number) else {
                break;
            };
            let decoded = RecordBatchDecoder::decode(&mut batch).map_err(|_| {
                let words = format!(
                    "failed to decode records of Kafka topic {}: they are corrupt or use a message format older than Kafka 0.11",
                    self.topic.name
                );
                TargetError::new(FailureReason::Refused, words)
            })?;
            // A batch can also contain records from before the requested offset.
            let own = decoded.records.into_iter();
            let own = own.filter(|record| record.offset >= *at);
            records.extend(own.map(|record| (number, record)));
            *at = next.max(*at);
        }
        Ok(())
    }
}

/// Splits the next record batch off `bytes` if it is complete, and returns it with the offset that
/// follows it. That offset comes from the batch header, because compaction may have removed the
/// batch's last records.
fn batch(bytes: &mut Bytes) -> Option<(i64, Bytes)> {
    let base = i64::from_be_bytes(*bytes.first_chunk()?);
    let length = i32::from_be_bytes(*bytes.get(8..)?.first_chunk()?);
    let last = i32::from_be_bytes(*bytes.get(23..)?.first_chunk()?);
    let length = usize::try_from(length).ok()?.checked_add(12)?;
    let next = base.checked_add(i64::from(last))?.checked_add(1)?;
    (bytes.len() >= length).then(|| (next, bytes.split_to(length)))
}

/// Returns each partition's offset for a ListOffsets `timestamp`.
async fn offsets(cluster: &mut Cluster, topic: &Topic, which: i64) -> Result<Vec<i64>, TargetError> {
    let mut by_leader: BTreeMap<i32, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for (leader, partition) in topic.leaders.iter().zip(0..) {
        let question = ListOffsetsPartition::default()
            .with_partition_index(partition)
            .with_timestamp(which);
        by_leader.entry(*leader).or_default().push(question);
    }
    let mut offsets = vec![None; topic.leaders.len()];
    for (leader, partitions) in by_leader {
        let of_topic = ListOffsetsTopic::default()
            .with_name(named(&topic.name))
            .with_partitions(partitions);
        let question = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(vec![of_topic]);
        let asked = cluster.broker(leader).await?;
        let answer: ListOffsetsResponse = asked.ask(ApiKey::ListOffsets, &question, (1, 7)).await?;
        for partition in answer.topics.iter().flat_map(|t| &t.partitions) {
            checked(partition.error_code, &topic.name)?;
            let number = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
            if let Some(offset) = offsets.get_mut(number) {
                *offset = Some(partition.offset);
            }
        }
    }
    let offsets: Option<Vec<i64>> = offsets.into_iter().collect();
    offsets.ok_or_else(|| {
        let words = format!(
            "the Kafka brokers did not return offsets for every partition of topic {}",
            topic.name
        );
        TargetError::new(FailureReason::Protocol, words)
    })
}

/// Returns the non-empty partitions that have no record newer than `min_idle`.
pub async fn quiet(
    cluster: &mut Cluster,
    topic: &Topic,
    than: Duration,
) -> Result<Vec<usize>, TargetError> {
    let than = SignedDuration::try_from(than).unwrap_or(SignedDuration::MAX);
    let since = Timestamp::now().checked_sub(than);
    let since = since.map_or(0, |since| since.as_millisecond().max(0));
    let (begins, ends) = (
        offsets(cluster, topic, BEGIN).await?,
        offsets(cluster, topic, END).await?,
    );
    // The offset of the first record at or after the cutoff. It is negative if there is none.
    let later = offsets(cluster, topic, since).await?;
    let all = begins.iter().zip(&ends).zip(&later).enumerate();
    let quiet = all.filter(|(_, ((begin, end), later))| begin < end && **later < 0);
    Ok(quiet.map(|(number, _)| number).collect())
}

/// Scans a topic for `keys`, and returns their states and the partitions' end offsets. The states
/// are `None` if the scan exceeds `timeout`.
pub async fn look(
    cluster: &mut Cluster,
    topic: &Topic,
    keys: &HashSet<Bytes>,
    from: &[i64],
    within: Option<Duration>,
) -> Result<(Option<Lasts>, Vec<i64>), TargetError> {
    let begun = Instant::now();
    let mut seen = Seen::default();
    let mut reading = Reading::begin(cluster, topic, from).await?;
    loop {
        if within.is_some_and(|within| begun.elapsed() >= within) {
            return Ok((None, reading.ends));
        }
        let Some(records) = reading.next(cluster).await? else {
            return Ok((Some(seen.lasts), reading.ends));
        };
        for (partition, record) in records {
            seen.note(partition, &record, keys);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::records::TimestampType;

    #[test]
    fn a_tombstone_counts_only_if_its_transaction_does() {
        let key = Bytes::from_static(b"k");
        let keys = HashSet::from([key.clone()]);
        let record = |offset, value: Option<&'static str>, transactional| Record {
            transactional,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: 0,
            producer_id: if transactional { 7 } else { -1 },
            producer_epoch: 0,
            timestamp_type: TimestampType::Creation,
            offset,
            sequence: 0,
            timestamp: 0,
            key: Some(key.clone()),
            value: value.map(Bytes::from),
            headers: kafka_protocol::indexmap::IndexMap::default(),
        };
        let end = |offset, kind: &'static [u8]| Record {
            control: true,
            key: Some(kind.into()),
            ..record(offset, Some(""), true)
        };
        let (abort, commit): (&[u8], &[u8]) = (&[0, 0, 0, 0], &[0, 0, 0, 1]);
        let live = |records: &[Record]| {
            let mut seen = Seen::default();
            for record in records {
                seen.note(0, record, &keys);
            }
            seen.lasts[&(0, key.clone())].live()
        };
        let (value, tombstone) = (record(0, Some("v"), false), record(1, None, true));
        assert!(!live(&[value.clone(), record(1, None, false)]));
        assert!(live(&[value.clone(), tombstone.clone()]), "transaction still open");
        assert!(live(&[value.clone(), tombstone.clone(), end(2, abort)]));
        assert!(!live(&[value.clone(), tombstone.clone(), end(2, commit)]));
        let later = record(2, Some("w"), false);
        assert!(live(&[value, tombstone, later, end(3, commit)]));
    }

    #[test]
    fn batches_are_taken_whole_or_not_at_all() {
        let mut one = vec![0; 61];
        one[7] = 40;
        one[11] = 49;
        // The last offset delta: the batch originally had five records.
        one[26] = 4;
        let mut two = Bytes::from([one.clone(), one.clone(), one[..60].to_vec()].concat());
        assert_eq!(batch(&mut two), Some((45, one.clone().into())));
        assert_eq!(batch(&mut two), Some((45, one.into())));
        assert_eq!(batch(&mut two), None);
        assert_eq!(batch(&mut Bytes::from_static(b"short")), None);
    }
}
