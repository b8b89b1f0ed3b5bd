//! A minimal Kafka client with which the tests set up and inspect topics. It connects to a single
//! broker without authentication.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, CreateAclsRequest, CreateAclsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, FetchRequest, FetchResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ProduceRequest,
    ProduceResponse, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::servers::until;

/// The number of partitions in every topic.
pub const PARTITIONS: i32 = 3;
/// The protocol's resource type for topics, in both configuration and ACL requests.
const TOPIC: i8 = 2;

/// A client for the broker at the given `host:port`.
pub struct Client(pub String);

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Builds a record, or a tombstone if `value` is `None`.
pub fn record(key: &str, value: Option<&[u8]>) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: jiff::Timestamp::now().as_millisecond(),
        key: Some(Bytes::copy_from_slice(key.as_bytes())),
        value: value.map(Bytes::copy_from_slice),
        headers: IndexMap::new(),
    }
}

impl Client {
    /// Sends one request on a new connection. Returns `None` on an I/O error.
    async fn ask<A: Decodable + HeaderVersion, Q: Encodable + HeaderVersion>(
        &self,
        key: ApiKey,
        version: i16,
        question: &Q,
    ) -> Option<A> {
        let mut frame = BytesMut::new();
        let header = RequestHeader::default()
            .with_request_api_key(key as i16)
            .with_request_api_version(version);
        header
            .encode(&mut frame, Q::header_version(version))
            .unwrap();
        question.encode(&mut frame, version).unwrap();
        let mut length = BytesMut::new();
        length.put_u32(u32::try_from(frame.len()).unwrap());
        let mut stream = TcpStream::connect(&self.0).await.ok()?;
        stream.write_all(&[length, frame].concat()).await.ok()?;
        let length = stream.read_u32().await.ok()?;
        let mut answer = vec![0; length as usize];
        stream.read_exact(&mut answer).await.ok()?;
        let mut answer = Bytes::from(answer);
        ResponseHeader::decode(&mut answer, A::header_version(version)).unwrap();
        let said = A::decode(&mut answer, version).unwrap();
        assert!(!answer.has_remaining());
        Some(said)
    }

    /// Creates a topic unless it exists. Returns false if the broker is unreachable or returns an
    /// error.
    pub async fn create(&self, name: &str, settings: &[(&str, &str)]) -> bool {
        let settings = settings.iter().map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(text(name))
                .with_value(Some(text(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(TopicName(text(name)))
            .with_num_partitions(PARTITIONS)
            .with_replication_factor(1)
            .with_configs(settings.collect());
        let question = CreateTopicsRequest::default().with_topics(vec![topic]);
        let answer: Option<CreateTopicsResponse> =
            self.ask(ApiKey::CreateTopics, 5, &question).await;
        // Error code 36 is TOPIC_ALREADY_EXISTS.
        answer.is_some_and(|a| matches!(a.topics[0].error_code, 0 | 36))
    }

    pub async fn delete(&self, name: &str) {
        let question = DeleteTopicsRequest::default()
            .with_topic_names(vec![TopicName(text(name))])
            .with_timeout_ms(30_000);
        let answer: DeleteTopicsResponse =
            self.ask(ApiKey::DeleteTopics, 3, &question).await.unwrap();
        assert_eq!(answer.responses[0].error_code, 0);
    }

    /// Sets a topic's configuration entry, or resets it to the broker's default if `value` is
    /// `None`.
    pub async fn set(&self, topic: &str, name: &str, value: Option<&str>) {
        let setting = AlterableConfig::default()
            .with_name(text(name))
            .with_config_operation(i8::from(value.is_none()))
            .with_value(value.map(text));
        let resource = AlterConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(topic))
            .with_configs(vec![setting]);
        let question = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let answer: Option<IncrementalAlterConfigsResponse> = self
            .ask(ApiKey::IncrementalAlterConfigs, 1, &question)
            .await;
        assert_eq!(answer.unwrap().responses[0].error_code, 0);
    }

    /// Adds ACLs that allow the worker the given operations (protocol codes) on a topic. Once a
    /// topic has an ACL, the broker denies everything that no ACL allows.
    pub async fn allow(&self, topic: &str, operations: &[i8]) {
        let rules = operations.iter().map(|operation| {
            AclCreation::default()
                .with_resource_type(TOPIC)
                .with_resource_name(text(topic))
                .with_resource_pattern_type(3)
                .with_principal(text("User:worker"))
                .with_host(text("*"))
                .with_operation(*operation)
                .with_permission_type(3)
        });
        let question = CreateAclsRequest::default().with_creations(rules.collect());
        let answer: CreateAclsResponse = self.ask(ApiKey::CreateAcls, 2, &question).await.unwrap();
        assert!(
            answer.results.iter().all(|r| r.error_code == 0),
            "{answer:?}"
        );
    }

    /// Produces one batch of records to a partition, retrying until the partition has a leader.
    pub async fn put(&self, topic: &str, partition: i32, records: &[Record], by: Compression) {
        let records: Vec<Record> = (0..)
            .zip(records)
            .map(|(number, record)| Record {
                offset: i64::from(number),
                sequence: number - 1,
                ..record.clone()
            })
            .collect();
        let options = RecordEncodeOptions {
            version: 2,
            compression: by,
        };
        let mut batch = BytesMut::new();
        RecordBatchEncoder::encode(&mut batch, &records, &options).unwrap();
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch.freeze()));
        let data = TopicProduceData::default()
            .with_name(TopicName(text(topic)))
            .with_partition_data(vec![data]);
        let question = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![data]);
        until("the partition accepts records", async || {
            let answer: ProduceResponse = self.ask(ApiKey::Produce, 9, &question).await.unwrap();
            let code = answer.responses[0].partition_responses[0].error_code;
            // Error codes 3, 5 and 6: the topic is so new that the broker does not know it or has
            // no leader for it yet.
            assert!(matches!(code, 0 | 3 | 5 | 6), "{topic}/{partition}: {code}");
            code == 0
        })
        .await;
    }

    /// Returns the latest value for each partition and key, omitting keys whose latest record is a
    /// tombstone. Returns an empty map if the topic does not exist.
    pub async fn living(&self, topic: &str) -> BTreeMap<(i32, Bytes), Bytes> {
        let mut living = BTreeMap::new();
        for partition in 0..PARTITIONS {
            let mut at = 0;
            loop {
                let wanted = FetchPartition::default()
                    .with_partition(partition)
                    .with_fetch_offset(at)
                    .with_partition_max_bytes(1 << 24);
                let wanted = FetchTopic::default()
                    .with_topic(TopicName(text(topic)))
                    .with_partitions(vec![wanted]);
                let question = FetchRequest::default().with_topics(vec![wanted]);
                let answer: FetchResponse = self.ask(ApiKey::Fetch, 11, &question).await.unwrap();
                let part = answer.responses[0].partitions[0].clone();
                if part.error_code != 0 || at >= part.high_watermark {
                    break;
                }
                let sets = RecordBatchDecoder::decode_all(&mut part.records.unwrap()).unwrap();
                for record in sets.into_iter().flat_map(|set| set.records) {
                    at = record.offset + 1;
                    let place = (partition, record.key.unwrap());
                    match record.value {
                        Some(value) => living.insert(place, value),
                        None => living.remove(&place),
                    };
                }
            }
        }
        living
    }
}
