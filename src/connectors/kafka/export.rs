//! Exports a data subject's Kafka records for an access request.
//!
//! Records that a tombstone has superseded are not exported, even if compaction has not removed
//! them yet.

use std::collections::HashSet;

use bytes::Bytes;
use jiff::Timestamp;
use kafka_protocol::records::Record;
use serde_json::{Map, Value, json};

use super::client::{KafkaClient, TopicMetadata};
use super::reader::{TopicReader, scan_keys};
use super::{KafkaConnector, release_client};
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::export_values::{CHUNK_SIZE, decode_payload, text_or_bytes};
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_shared::target_error::TargetError;

impl KafkaConnector {
    /// Exports the data subject's records from every topic that has a key template. Returns the
    /// evidence (the stored summary of the export): the record counts, and the topics that were not
    /// read.
    pub(super) async fn export_subject(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let rules = self.rules.iter();
        let keys: Result<Vec<_>, _> = rules
            .map(|rule| rule.keys_for(subject.identifiers))
            .collect();
        let keys = keys?;
        let (mut client, topics) = self.connect_and_validate(&self.probe_client).await?;
        let read_at = Timestamp::now();
        let (mut records, mut skipped_topics) = (Counts::new(), Vec::new());
        let mut found = false;
        for ((rule, topic), keys) in self.rules.iter().zip(&topics).zip(keys) {
            if rule.is_retention_only() {
                skipped_topics.push(topic.name.as_str());
                continue;
            }
            if keys.is_empty() {
                continue;
            }
            let keys = keys.into_iter().collect();
            let count = export_topic(&mut client, topic, &keys, writer).await?;
            found |= count > 0;
            records.insert(topic.name.clone(), count);
        }
        release_client(&self.probe_client, client);
        let mut evidence = Evidence::from([Fact::Records(records), Fact::ReadAt(read_at)]);
        evidence.record_names(Fact::NotSearched, &skipped_topics);
        if found || skipped_topics.is_empty() {
            evidence.record(Fact::Found(found));
        }
        Ok(evidence)
    }
}

/// Exports the live records with these keys, and returns their number.
async fn export_topic(
    client: &mut KafkaClient,
    topic: &TopicMetadata,
    keys: &HashSet<Bytes>,
    writer: &mut dyn ExportWriter,
) -> Result<u64, TargetError> {
    let (key_states, _) = scan_keys(client, topic, keys, &[], None).await?;
    let key_states = key_states.unwrap_or_default();
    let mut count = 0;
    if !key_states.values().any(|state| state.is_live()) {
        return Ok(count);
    }
    let mut reader = TopicReader::open(client, topic, &[]).await?;
    while let Some(records) = reader.fetch_next(client).await? {
        for (partition, record) in records {
            let (Some(key), Some(value), false) = (&record.key, &record.value, record.control)
            else {
                continue;
            };
            let Some(key) = keys.get(key) else {
                continue;
            };
            let state = key_states.get(&(partition, key.clone()));
            if state.is_some_and(|state| record.offset < state.tombstone_end) {
                continue;
            }
            let mut fields = record_metadata(partition, &record, key);
            let (field_name, value) = if value.len() > CHUNK_SIZE {
                let name = format!("{}/{partition}/{}", topic.name, record.offset);
                writer
                    .start_value_file(&topic.name, &["file"], &name)
                    .await?;
                for chunk in value.chunks(CHUNK_SIZE) {
                    writer.write_bytes(chunk).await?;
                }
                ("file", name.into())
            } else {
                decode_payload(value)
            };
            fields.insert(field_name.into(), value);
            writer.write_record(&topic.name, &fields.into()).await?;
            count += 1;
        }
    }
    Ok(count)
}

/// Returns the export fields of a record, except for its value.
fn record_metadata(partition: usize, record: &Record, key: &[u8]) -> Map<String, Value> {
    let mut fields = Map::new();
    fields.insert("partition".into(), json!(partition));
    fields.insert("offset".into(), json!(record.offset));
    fields.insert("key".into(), text_or_bytes(key));
    if let Ok(time) = Timestamp::from_millisecond(record.timestamp) {
        fields.insert("time".into(), json!(time));
    }
    if !record.headers.is_empty() {
        let headers = record.headers.iter().map(|(name, value)| {
            let value = value.as_ref().map(|value| text_or_bytes(value));
            (name.to_string(), value.unwrap_or_default())
        });
        fields.insert("headers".into(), Value::Object(headers.collect()));
    }
    fields
}
