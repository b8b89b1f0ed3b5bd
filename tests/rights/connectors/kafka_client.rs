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
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, CreateAclsRequest, CreateAclsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, FetchRequest, FetchResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ListOffsetsRequest,
    ListOffsetsResponse, ProduceRequest, ProduceResponse, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::servers::wait_until;

/// The number of partitions in every topic.
pub const PARTITION_COUNT: i32 = 3;
/// The protocol's resource type for topics, in both configuration and ACL requests.
const RESOURCE_TYPE_TOPIC: i8 = 2;

/// A client for the broker at the given `host:port`.
pub struct KafkaTestClient(pub String);

fn str_bytes(text: &str) -> StrBytes {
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

impl KafkaTestClient {
    /// Sends one request on a new connection. Returns `None` on an I/O error.
    async fn send_request<A: Decodable + HeaderVersion, Q: Encodable + HeaderVersion>(
        &self,
        api_key: ApiKey,
        version: i16,
        request: &Q,
    ) -> Option<A> {
        let mut frame = BytesMut::new();
        let header = RequestHeader::default()
            .with_request_api_key(api_key as i16)
            .with_request_api_version(version);
        header
            .encode(&mut frame, Q::header_version(version))
            .unwrap();
        request.encode(&mut frame, version).unwrap();
        let mut length = BytesMut::new();
        length.put_u32(u32::try_from(frame.len()).unwrap());
        let mut stream = TcpStream::connect(&self.0).await.ok()?;
        stream.write_all(&[length, frame].concat()).await.ok()?;
        let length = stream.read_u32().await.ok()?;
        let mut response = vec![0; length as usize];
        stream.read_exact(&mut response).await.ok()?;
        let mut response = Bytes::from(response);
        ResponseHeader::decode(&mut response, A::header_version(version)).unwrap();
        let decoded = A::decode(&mut response, version).unwrap();
        assert!(!response.has_remaining());
        Some(decoded)
    }

    /// Creates a topic unless it exists. Returns false if the broker is unreachable or returns an
    /// error.
    pub async fn create_topic(&self, name: &str, settings: &[(&str, &str)]) -> bool {
        let settings = settings.iter().map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(str_bytes(name))
                .with_value(Some(str_bytes(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(TopicName(str_bytes(name)))
            .with_num_partitions(PARTITION_COUNT)
            .with_replication_factor(1)
            .with_configs(settings.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let response: Option<CreateTopicsResponse> =
            self.send_request(ApiKey::CreateTopics, 5, &request).await;
        // Error code 36 is TOPIC_ALREADY_EXISTS.
        let exists = response.is_some_and(|body| matches!(body.topics[0].error_code, 0 | 36));
        if exists {
            // The controller responds before the broker has learned of the topic.
            wait_until("the topic has a leader", async || self.leads(name).await).await;
        }
        exists
    }

    /// Returns whether the broker serves every partition of a topic.
    async fn leads(&self, name: &str) -> bool {
        let partitions = (0..PARTITION_COUNT).map(|index| {
            ListOffsetsPartition::default()
                .with_partition_index(index)
                .with_timestamp(-1)
        });
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(str_bytes(name)))
            .with_partitions(partitions.collect());
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_topics(vec![topic]);
        let response: Option<ListOffsetsResponse> =
            self.send_request(ApiKey::ListOffsets, 4, &request).await;
        response.is_some_and(|body| body.topics[0].partitions.iter().all(|p| p.error_code == 0))
    }

    pub async fn delete_topic(&self, name: &str) {
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![TopicName(str_bytes(name))])
            .with_timeout_ms(30_000);
        let response: DeleteTopicsResponse = self
            .send_request(ApiKey::DeleteTopics, 3, &request)
            .await
            .unwrap();
        assert_eq!(response.responses[0].error_code, 0);
    }

    /// Sets a topic's configuration entry, or resets it to the broker's default if `value` is
    /// `None`.
    pub async fn set_topic_config(&self, topic: &str, name: &str, value: Option<&str>) {
        let setting = AlterableConfig::default()
            .with_name(str_bytes(name))
            .with_config_operation(i8::from(value.is_none()))
            .with_value(value.map(str_bytes));
        let resource = AlterConfigsResource::default()
            .with_resource_type(RESOURCE_TYPE_TOPIC)
            .with_resource_name(str_bytes(topic))
            .with_configs(vec![setting]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let response: Option<IncrementalAlterConfigsResponse> = self
            .send_request(ApiKey::IncrementalAlterConfigs, 1, &request)
            .await;
        assert_eq!(response.unwrap().responses[0].error_code, 0);
    }

    /// Adds ACLs that allow the worker the given operations (protocol codes) on a topic. Once a
    /// topic has an ACL, the broker denies everything that no ACL allows.
    pub async fn grant_operations(&self, topic: &str, operations: &[i8]) {
        let acls = operations.iter().map(|operation| {
            AclCreation::default()
                .with_resource_type(RESOURCE_TYPE_TOPIC)
                .with_resource_name(str_bytes(topic))
                .with_resource_pattern_type(3)
                .with_principal(str_bytes("User:worker"))
                .with_host(str_bytes("*"))
                .with_operation(*operation)
                .with_permission_type(3)
        });
        let request = CreateAclsRequest::default().with_creations(acls.collect());
        let response: CreateAclsResponse = self
            .send_request(ApiKey::CreateAcls, 2, &request)
            .await
            .unwrap();
        assert!(
            response.results.iter().all(|r| r.error_code == 0),
            "{response:?}"
        );
    }

    /// Produces one batch of records to a partition, retrying until the partition has a leader.
    pub async fn produce(
        &self,
        topic: &str,
        partition: i32,
        records: &[Record],
        compression: Compression,
    ) {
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
            compression,
        };
        let mut batch = BytesMut::new();
        RecordBatchEncoder::encode(&mut batch, &records, &options).unwrap();
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(batch.freeze()));
        let data = TopicProduceData::default()
            .with_name(TopicName(str_bytes(topic)))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![data]);
        wait_until("the partition accepts records", async || {
            let response: ProduceResponse = self
                .send_request(ApiKey::Produce, 9, &request)
                .await
                .unwrap();
            let code = response.responses[0].partition_responses[0].error_code;
            // Error codes 3, 5 and 6: the topic is so new that the broker does not know it or has
            // no leader for it yet.
            assert!(matches!(code, 0 | 3 | 5 | 6), "{topic}/{partition}: {code}");
            code == 0
        })
        .await;
    }

    /// Returns the latest value for each partition and key, omitting keys whose latest record is a
    /// tombstone. Returns an empty map if the topic does not exist.
    pub async fn latest_values(&self, topic: &str) -> BTreeMap<(i32, Bytes), Bytes> {
        self.latest_values_from(topic, &mut BTreeMap::new()).await
    }

    /// Does the same for the records from each partition's offset, and advances the offsets.
    pub async fn latest_values_from(
        &self,
        topic: &str,
        offsets: &mut BTreeMap<i32, i64>,
    ) -> BTreeMap<(i32, Bytes), Bytes> {
        let mut latest = BTreeMap::new();
        for partition in 0..PARTITION_COUNT {
            let offset = offsets.entry(partition).or_default();
            loop {
                let fetch = FetchPartition::default()
                    .with_partition(partition)
                    .with_fetch_offset(*offset)
                    .with_partition_max_bytes(1 << 24);
                let fetch = FetchTopic::default()
                    .with_topic(TopicName(str_bytes(topic)))
                    .with_partitions(vec![fetch]);
                let request = FetchRequest::default().with_topics(vec![fetch]);
                let response: FetchResponse = self
                    .send_request(ApiKey::Fetch, 11, &request)
                    .await
                    .unwrap();
                let partition_data = response.responses[0].partitions[0].clone();
                if partition_data.error_code != 0 || *offset >= partition_data.high_watermark {
                    break;
                }
                let batches =
                    RecordBatchDecoder::decode_all(&mut partition_data.records.unwrap()).unwrap();
                for record in batches.into_iter().flat_map(|batch| batch.records) {
                    *offset = record.offset + 1;
                    let key = (partition, record.key.unwrap());
                    match record.value {
                        Some(value) => latest.insert(key, value),
                        None => latest.remove(&key),
                    };
                }
                if *offset >= partition_data.high_watermark {
                    break;
                }
            }
        }
        latest
    }
}
