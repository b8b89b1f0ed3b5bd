//! Exports a data subject's Kafka records.
//!
//! Records that a tombstone has superseded are not exported, even if compaction has not removed
//! them yet.

use std::collections::HashSet;

use bytes::Bytes;
use jiff::Timestamp;
use kafka_protocol::records::Record;
use serde_json::{Map, Value, json};

use super::cluster::{Cluster, Topic};
use super::reading::{Reading, look};
use super::{Kafka, keep};
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::plain::{CHUNK_SIZE, decode_payload, text_or_bytes};
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Evidence;

impl Kafka {
    /// Exports the data subject's records from every topic that has a key rule.
    pub(super) async fn export_all(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let rules = self.rules.iter();
        let keys: Result<Vec<_>, _> = rules.map(|rule| rule.of(subject.identifiers)).collect();
        let keys = keys?;
        let (mut cluster, topics) = self.open(&self.prober).await?;
        let at = Timestamp::now();
        let (mut records, mut unread) = (Map::new(), Vec::new());
        let mut found = false;
        for ((rule, topic), keys) in self.rules.iter().zip(&topics).zip(keys) {
            if rule.only_expires() {
                unread.push(topic.name.as_str());
                continue;
            }
            let keys = keys.into_iter().collect();
            let count = hand_on(&mut cluster, topic, &keys, to).await?;
            found |= count > 0;
            records.insert(topic.name.clone(), json!(count));
        }
        keep(&self.prober, cluster);
        let mut evidence = Map::new();
        evidence.insert("records".into(), records.into());
        evidence.insert("readAt".into(), json!(at));
        if !unread.is_empty() {
            evidence.insert(Evidence::NOT_READ.into(), json!(unread));
        }
        if found || unread.is_empty() {
            evidence.insert(Evidence::FOUND.into(), json!(found));
        }
        Ok(Evidence(evidence))
    }
}

/// Exports the live records with these keys, and returns their number.
async fn hand_on(
    cluster: &mut Cluster,
    topic: &Topic,
    keys: &HashSet<Bytes>,
    to: &mut dyn ExportWriter,
) -> Result<u64, TargetError> {
    let (lasts, _) = look(cluster, topic, keys, &[], None).await?;
    let lasts = lasts.unwrap_or_default();
    let mut count = 0;
    if !lasts.values().any(|last| last.live()) {
        return Ok(count);
    }
    let mut reading = Reading::begin(cluster, topic, &[]).await?;
    while let Some(records) = reading.next(cluster).await? {
        for (partition, record) in records {
            let (Some(key), Some(value), false) = (&record.key, &record.value, record.control)
            else {
                continue;
            };
            let Some(key) = keys.get(key) else {
                continue;
            };
            let last = lasts.get(&(partition, key.clone()));
            if last.is_some_and(|last| record.offset < last.since) {
                continue;
            }
            let mut shown = shown(partition, &record, key);
            let (form, value) = if value.len() > CHUNK_SIZE {
                let name = format!("{}/{partition}/{}", topic.name, record.offset);
                to.start_value_file(&topic.name, &["file"], &name).await?;
                for piece in value.chunks(CHUNK_SIZE) {
                    to.write_bytes(piece).await?;
                }
                ("file", name.into())
            } else {
                decode_payload(value)
            };
            shown.insert(form.into(), value);
            to.write_record(&topic.name, &shown.into()).await?;
            count += 1;
        }
    }
    Ok(count)
}

/// Returns the export fields of a record, except for its value.
fn shown(partition: usize, record: &Record, key: &[u8]) -> Map<String, Value> {
    let mut shown = Map::new();
    shown.insert("partition".into(), json!(partition));
    shown.insert("offset".into(), json!(record.offset));
    shown.insert("key".into(), text_or_bytes(key));
    if let Ok(time) = Timestamp::from_millisecond(record.timestamp) {
        shown.insert("time".into(), json!(time));
    }
    if !record.headers.is_empty() {
        let headers = record.headers.iter().map(|(name, value)| {
            let value = value.as_ref().map(|value| text_or_bytes(value));
            (name.to_string(), value.unwrap_or_default())
        });
        shown.insert("headers".into(), Value::Object(headers.collect()));
    }
    shown
}
