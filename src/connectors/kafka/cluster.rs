//! A minimal Kafka client that reads topic metadata, routes requests to partition leaders and
//! produces tombstones.
//!
//! Brokers are reached at their advertised addresses. Metadata requests never auto-create a topic,
//! and a write succeeds only after all in-sync replicas have acknowledged it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use jiff::Timestamp;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, DescribeConfigsRequest, DescribeConfigsResponse, MetadataRequest, MetadataResponse,
    ProduceRequest, ProduceResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, NO_PARTITION_LEADER_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Record,
    RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use super::connection::{Access, Connection};
use super::fault::checked;
use super::settings::{NAMES, Settings};
use domicile_erasure::connector::ConnectorLimits;
use domicile_ledger::failure::{TargetError, FailureReason};

/// A connection that has been idle for this long is replaced, because brokers close idle
/// connections after a few minutes.
const IDLE: Duration = Duration::from_secs(60);
/// Maximum number of tombstones per partition in one produce request.
const MOST_TOMBSTONES: usize = 1000;
/// The resource type of a topic in a DescribeConfigs request.
const TOPIC: i8 = 2;
/// `acks=all`: every in-sync replica must acknowledge a write.
const ALL: i16 = -1;
/// The READ and WRITE bits in a topic's authorized operations.
const READ_AND_WRITE: i32 = 1 << 3 | 1 << 4;

/// The connections to the brokers of one Kafka cluster.
pub struct Cluster {
    access: Access,
    limits: ConnectorLimits,
    /// The connection for metadata and configuration requests.
    first: Connection,
    /// Advertised `HOST:PORT` addresses, by broker ID.
    addresses: BTreeMap<i32, String>,
    /// Connections to partition leaders by broker ID, each with the time of its last use.
    leaders: BTreeMap<i32, (Connection, Instant)>,
}

/// The current metadata and configuration of a topic.
#[derive(Debug)]
pub struct Topic {
    pub name: String,
    pub settings: Settings,
    /// The ID of the leading broker, indexed by partition.
    pub leaders: Vec<i32>,
    /// The largest number of out-of-sync replicas in any partition.
    pub behind: usize,
    /// Whether the user may read and write the topic. True if the brokers do not report authorized
    /// operations.
    pub allowed: bool,
}

/// Converts a topic name to its protocol type.
pub fn named(topic: &str) -> TopicName {
    StrBytes::from_string(topic.to_owned()).into()
}

impl Cluster {
    /// Connects to the first reachable bootstrap broker. The brokers share the connect timeout
    /// equally.
    pub async fn open(brokers: &[String], access: Access, limits: ConnectorLimits) -> Result<Self, TargetError> {
        let count = u32::try_from(brokers.len()).unwrap_or(u32::MAX).max(1);
        let mut failure = TargetError::new(FailureReason::Unreachable, "the Kafka target lists no brokers");
        for broker in brokers {
            match Connection::open(broker, &access, &limits, limits.connect / count).await {
                Ok(first) => {
                    return Ok(Self {
                        access,
                        limits,
                        first,
                        addresses: BTreeMap::new(),
                        leaders: BTreeMap::new(),
                    });
                }
                Err(e) if e.reason == FailureReason::Unreachable => failure = e,
                // The other brokers would return the same error, and each would count another
                // failed attempt.
                Err(e) => return Err(e),
            }
        }
        Err(failure)
    }

    pub fn is_whole(&self) -> bool {
        self.first.is_whole()
    }

    /// Checks that the bootstrap broker still responds.
    pub async fn greet(&mut self) -> Result<(), TargetError> {
        self.first.learn_versions().await
    }

    /// Returns a connection to the broker with this ID, reusing the cached one if possible.
    pub async fn broker(&mut self, id: i32) -> Result<&mut Connection, TargetError> {
        let kept = self.leaders.remove(&id);
        let kept = kept.filter(|(c, used)| c.is_whole() && used.elapsed() < IDLE);
        let connection = match kept {
            Some((connection, _)) => connection,
            None => {
                let address = self.addresses.get(&id).ok_or_else(|| {
                    let words =
                        format!("the Kafka cluster metadata has no address for broker {id}");
                    TargetError::new(FailureReason::Unreachable, words)
                })?;
                let limits = &self.limits;
                let opening = Connection::open(address, &self.access, limits, limits.connect);
                opening.await.map_err(|e| match e.reason {
                    FailureReason::Unreachable => {
                        let words = format!(
                            "{}; this address comes from the broker's advertised.listeners",
                            e.detail
                        );
                        TargetError::new(e.reason, words)
                    }
                    _ => e,
                })?
            }
        };
        let entry = self.leaders.entry(id);
        Ok(&mut entry.or_insert((connection, Instant::now())).0)
    }

    /// Fetches the metadata and configuration of the named topics, in the order given, and
    /// refreshes the broker addresses.
    pub async fn topics(&mut self, names: &[&str]) -> Result<Vec<Topic>, TargetError> {
        let topics = names.iter();
        let topics =
            topics.map(|name| MetadataRequestTopic::default().with_name(Some(named(name))));
        let versions = (4, 12);
        // Authorized operations were added in version 8 of the Metadata API.
        let says_allowed = self.first.version(ApiKey::Metadata, versions)? >= 8;
        let question = MetadataRequest::default()
            .with_topics(Some(topics.collect()))
            .with_allow_auto_topic_creation(false)
            .with_include_topic_authorized_operations(says_allowed);
        let answer: MetadataResponse = self
            .first
            .ask(ApiKey::Metadata, &question, versions)
            .await?;
        let addresses = answer.brokers.iter().map(|broker| {
            let (host, port) = (broker.host.as_str(), broker.port);
            let address = if host.contains(':') {
                format!("[{host}]:{port}")
            } else {
                format!("{host}:{port}")
            };
            (broker.node_id.0, address)
        });
        self.addresses = addresses.collect();
        let mut settings = self.settings(names).await?;
        let mut topics = Vec::with_capacity(names.len());
        for name in names {
            let is_it = |t: &&MetadataResponseTopic| t.name.as_ref().is_some_and(|n| **n == **name);
            let found = answer.topics.iter().find(is_it);
            let found = found.ok_or_else(|| unmentioned(name))?;
            checked(found.error_code, name)?;
            let settings = settings.remove(*name).ok_or_else(|| unmentioned(name))?;
            topics.push(Topic::understand(name, found, settings)?);
        }
        Ok(topics)
    }

    async fn settings(&mut self, names: &[&str]) -> Result<BTreeMap<String, Settings>, TargetError> {
        let keys = NAMES.map(StrBytes::from_static_str).to_vec();
        let resources = names.iter().map(|name| {
            DescribeConfigsResource::default()
                .with_resource_type(TOPIC)
                .with_resource_name(StrBytes::from_string((*name).to_owned()))
                .with_configuration_keys(Some(keys.clone()))
        });
        let question = DescribeConfigsRequest::default().with_resources(resources.collect());
        let answer: DescribeConfigsResponse = self
            .first
            .ask(ApiKey::DescribeConfigs, &question, (1, 4))
            .await?;
        let results = answer.results.iter().map(|result| {
            let name = result.resource_name.as_str();
            checked(result.error_code, name)?;
            let settings = result.configs.iter();
            let settings = settings.filter_map(|s| Some((s.name.as_str(), s.value.as_deref()?)));
            let settings = Settings::understand(&settings.collect(), name)?;
            Ok((name.to_owned(), settings))
        });
        results.collect()
    }

    /// Produces tombstones for `keys`, which are grouped by partition. Returns the errors of the
    /// partitions that failed.
    pub async fn bury(
        &mut self,
        topic: &Topic,
        keys: &BTreeMap<usize, BTreeSet<Bytes>>,
    ) -> Result<BTreeMap<usize, TargetError>, TargetError> {
        let mut failed = BTreeMap::new();
        let leaders: BTreeSet<i32> = keys
            .keys()
            .filter_map(|partition| topic.leaders.get(*partition).copied())
            .collect();
        for leader in leaders {
            let mut own: BTreeMap<usize, Vec<&Bytes>> = keys
                .iter()
                .filter(|(partition, _)| topic.leaders.get(**partition) == Some(&leader))
                .map(|(partition, keys)| (*partition, keys.iter().collect()))
                .collect();
            while !own.is_empty() {
                let mut batches = Vec::with_capacity(own.len());
                own.retain(|partition, keys| {
                    let now = keys.split_off(keys.len().saturating_sub(MOST_TOMBSTONES));
                    batches.push((*partition, tombstones(&now)));
                    !keys.is_empty()
                });
                self.write(topic, leader, batches, &mut failed).await?;
            }
        }
        Ok(failed)
    }

    async fn write(
        &mut self,
        topic: &Topic,
        leader: i32,
        batches: Vec<(usize, Result<Bytes, TargetError>)>,
        failed: &mut BTreeMap<usize, TargetError>,
    ) -> Result<(), TargetError> {
        let mut partitions = Vec::with_capacity(batches.len());
        for (partition, batch) in batches {
            let data = PartitionProduceData::default()
                .with_index(i32::try_from(partition).unwrap_or(i32::MAX))
                .with_records(Some(batch?));
            partitions.push(data);
        }
        let expected = partitions.len();
        let data = TopicProduceData::default()
            .with_name(named(&topic.name))
            .with_partition_data(partitions);
        let patience = self.limits.response.as_millis() / 2;
        let question = ProduceRequest::default()
            .with_acks(ALL)
            .with_timeout_ms(i32::try_from(patience).unwrap_or(i32::MAX))
            .with_topic_data(vec![data]);
        let asked = self.broker(leader).await?;
        let answer: ProduceResponse = asked.ask(ApiKey::Produce, &question, (3, 12)).await?;
        let written = answer.responses.iter().flat_map(|t| &t.partition_responses);
        let mut answered = 0;
        for partition in written {
            answered += 1;
            if let Err(failure) = checked(partition.error_code, &topic.name) {
                let number = usize::try_from(partition.index).unwrap_or(usize::MAX);
                failed.insert(number, failure);
            }
        }
        if answered != expected {
            return Err(unmentioned(&topic.name).mark_maybe_applied());
        }
        Ok(())
    }
}

impl Topic {
    fn understand(
        name: &str,
        found: &MetadataResponseTopic,
        settings: Settings,
    ) -> Result<Self, TargetError> {
        let mut partitions: Vec<_> = found.partitions.iter().collect();
        partitions.sort_by_key(|partition| partition.partition_index);
        let gap = (0..)
            .zip(&partitions)
            .find(|(i, p)| *i != p.partition_index);
        if partitions.is_empty() || gap.is_some() {
            return Err(unmentioned(name));
        }
        if partitions.iter().any(|p| p.leader_id.0 < 0) {
            checked(ResponseError::LeaderNotAvailable.code(), name)?;
        }
        let behind = partitions.iter();
        let behind = behind.map(|p| p.replica_nodes.len().saturating_sub(p.isr_nodes.len()));
        let operations = found.topic_authorized_operations;
        Ok(Self {
            name: name.to_owned(),
            settings,
            leaders: partitions.iter().map(|p| p.leader_id.0).collect(),
            behind: behind.max().unwrap_or(0),
            allowed: operations == i32::MIN || operations & READ_AND_WRITE == READ_AND_WRITE,
        })
    }
}

fn unmentioned(topic: &str) -> TargetError {
    let words = format!("the Kafka broker's response omits topic {topic} or one of its partitions");
    TargetError::new(FailureReason::Protocol, words)
}

/// Encodes a record batch with one tombstone per key.
fn tombstones(keys: &[&Bytes]) -> Result<Bytes, TargetError> {
    let now = Timestamp::now().as_millisecond();
    let records = keys.iter().zip(0_i32..).map(|(key, number)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        timestamp_type: TimestampType::Creation,
        offset: i64::from(number),
        // The encoder starts a new batch unless the sequence number increases in step with the
        // offset.
        sequence: number - 1,
        timestamp: now,
        key: Some((*key).clone()),
        value: None,
        headers: kafka_protocol::indexmap::IndexMap::new(),
    });
    let records: Vec<Record> = records.collect();
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    let encoded = RecordBatchEncoder::encode(&mut batch, &records, &options);
    encoded.map_err(|_| {
        TargetError::new(
            FailureReason::Identifier,
            "failed to encode a Kafka tombstone: the record key is too long",
        )
    })?;
    Ok(batch.freeze())
}
