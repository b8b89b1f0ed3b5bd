//! Exports a data subject's Redis keys for an access request, over dedicated connections to the
//! primaries.
//!
//! Values are read in chunks. At most one chunk is held in memory, unless a single element is
//! larger.

use std::collections::HashSet;

use jiff::Timestamp;
use redis::RedisResult;
use serde_json::{Value, json};

use super::RedisConnector;
use super::connection::Connection;
use super::keyspace::scan_page;
use super::shards::confirm_shards;
use super::values::{CollectionType, Element, PagePosition, total_bytes};
use crate::templates::{KeyPattern, expand_templates};
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::export_values::{CHUNK_SIZE, file_reference, text_or_bytes};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The collection name of exported records.
const COLLECTION_NAME: &str = "keys";

/// Exports the keys of one shard.
struct KeyExporter<'e> {
    connection: &'e mut Connection,
    writer: &'e mut dyn ExportWriter,
    /// The keys exported so far. `SCAN` can return a key twice, and several templates can match the
    /// same key.
    exported: &'e mut HashSet<Vec<u8>>,
}

impl RedisConnector {
    /// Exports the keys that match the configured key templates, within the operation timeout.
    /// Returns the evidence (the stored summary of the export), with the key count of each
    /// template.
    pub(super) async fn export_subject(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let export = Box::pin(self.export_keys(subject, writer));
        let result = tokio::time::timeout(self.limits.operation, export).await;
        result.unwrap_or_else(|_| {
            let message = format!(
                "timed out after {}s exporting the data subject's Redis keys; use key templates without '*' where possible",
                self.limits.operation.as_secs()
            );
            Err(TargetError::new(FailureReason::Timeout, message))
        })
    }

    async fn export_keys(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let patterns = expand_templates(&self.templates, &self.guard, subject.identifiers)?;
        let mut shards = self.discover_shards().await?;
        let read_at = Timestamp::now();
        let mut exported = HashSet::new();
        let mut counts = vec![0_u64; self.templates.len()];
        for (template, pattern) in &patterns {
            for shard in &mut shards {
                if pattern.exact_key().is_some_and(|key| !shard.owns_key(key)) {
                    continue;
                }
                let mut exporter = KeyExporter {
                    connection: &mut shard.connection,
                    writer: &mut *writer,
                    exported: &mut exported,
                };
                let found = exporter.export_pattern(pattern).await?;
                if let Some(count) = counts.get_mut(*template) {
                    *count += found;
                }
            }
        }
        confirm_shards(&mut shards).await?;
        let found = counts.iter().any(|n| *n > 0);
        let templates = self.templates.iter().zip(counts);
        let keys = templates.map(|(t, n)| (t.text.clone(), n)).collect();
        Ok(Evidence::from([
            Fact::Found(found),
            Fact::RedisKeys(keys),
            Fact::ReadAt(read_at),
        ]))
    }
}

impl KeyExporter<'_> {
    /// Exports the matching keys and returns their number.
    async fn export_pattern(&mut self, pattern: &KeyPattern) -> Result<u64, TargetError> {
        if let Some(key) = pattern.exact_key() {
            return self.export_key(key).await;
        }
        let (glob, mut cursor, mut found) = (pattern.glob(), 0, 0);
        loop {
            let (next, keys) = scan_page(self.connection, &glob, cursor).await?;
            for key in keys.iter().filter(|key| pattern.matches(key)) {
                found += self.export_key(key).await?;
            }
            cursor = next;
            if cursor == 0 {
                return Ok(found);
            }
        }
    }

    /// Exports a key unless it is missing or was already exported. Returns the number of keys
    /// exported, 0 or 1.
    async fn export_key(&mut self, key: &[u8]) -> Result<u64, TargetError> {
        if self.exported.contains(key) {
            return Ok(0);
        }
        let key_type: String = self
            .connection
            .query(redis::cmd("TYPE").arg(key), "run TYPE")
            .await?;
        let exported = match (key_type.as_str(), CollectionType::from_type_name(&key_type)) {
            ("none", _) => false,
            ("string", _) => self.export_string(key).await?,
            (_, Some(collection)) => self.export_collection(key, &key_type, collection).await?,
            _ => {
                let message = format!(
                    "failed to export a Redis key: type {key_type} is not supported. Export the key manually, and remove its template from \
                     the target's keys"
                );
                return Err(TargetError::new(FailureReason::Refused, message));
            }
        };
        if exported {
            self.exported.insert(key.to_vec());
        }
        Ok(u64::from(exported))
    }

    async fn write_record(
        &mut self,
        key: &[u8],
        key_type: &str,
        value: Value,
    ) -> Result<(), TargetError> {
        let record = json!({"key": text_or_bytes(key), "type": key_type, "value": value});
        self.writer.write_record(COLLECTION_NAME, &record).await
    }

    /// Exports a string value, as a file if it fills a chunk. Returns whether the key existed.
    async fn export_string(&mut self, key: &[u8]) -> Result<bool, TargetError> {
        let first = self.read_chunk(key, 0).await?;
        if first.is_empty() && !self.exists(key).await? {
            return Ok(false);
        }
        if first.len() < CHUNK_SIZE {
            self.write_record(key, "string", text_or_bytes(&first))
                .await?;
            return Ok(true);
        }
        let name = format!("{COLLECTION_NAME}/{}", self.exported.len() + 1);
        self.writer
            .start_value_file(COLLECTION_NAME, &["value"], &name)
            .await?;
        let (mut chunk, mut offset) = (first, 0);
        while !chunk.is_empty() {
            self.writer.write_bytes(&chunk).await?;
            offset += chunk.len();
            chunk = self.read_chunk(key, offset).await?;
        }
        if !self.exists(key).await? {
            let message = "failed to export a large Redis string: the key expired or was deleted while it was being read";
            return Err(TargetError::new(FailureReason::Locked, message));
        }
        self.write_record(key, "string", file_reference(&name))
            .await?;
        Ok(true)
    }

    async fn exists(&mut self, key: &[u8]) -> Result<bool, TargetError> {
        self.connection
            .query(redis::cmd("EXISTS").arg(key), "run EXISTS")
            .await
    }

    async fn read_chunk(&mut self, key: &[u8], offset: usize) -> Result<Vec<u8>, TargetError> {
        let mut command = redis::cmd("GETRANGE");
        command.arg(key).arg(offset).arg(offset + CHUNK_SIZE - 1);
        self.connection.query(&command, "run GETRANGE").await
    }

    /// Exports a collection as one record, or as several if it is large. Returns whether it had any
    /// elements.
    async fn export_collection(
        &mut self,
        key: &[u8],
        key_type: &str,
        collection: CollectionType,
    ) -> Result<bool, TargetError> {
        let (mut exported, mut buffered) = (false, Vec::new());
        let mut next = Some(PagePosition::default());
        while let Some(position) = next {
            let (cursor, elements) = self.read_elements(key, collection, &position).await?;
            next = collection.next_position(&position, &elements, cursor);
            buffered.extend(elements);
            if !buffered.is_empty() && (next.is_none() || total_bytes(&buffered) >= CHUNK_SIZE) {
                self.write_record(key, key_type, collection.to_json(&buffered))
                    .await?;
                buffered.clear();
                exported = true;
            }
        }
        Ok(exported)
    }

    /// Reads the next page of elements. Also returns the server's cursor for the types that have
    /// one.
    async fn read_elements(
        &mut self,
        key: &[u8],
        collection: CollectionType,
        position: &PagePosition,
    ) -> Result<(Option<u64>, Vec<Element>), TargetError> {
        let command = collection.read_command(key, position);
        let connection = &mut self.connection.multiplexed;
        let reply: RedisResult<_> = async {
            let strings: Vec<Vec<u8>>;
            let mut cursor = None;
            match collection {
                CollectionType::Stream => {
                    let entries: Vec<(Vec<u8>, Element)> = command.query_async(connection).await?;
                    let with_ids = entries.into_iter().map(|(id, mut entry)| {
                        entry.insert(0, id);
                        entry
                    });
                    return Ok((None, with_ids.collect()));
                }
                CollectionType::List => strings = command.query_async(connection).await?,
                CollectionType::Hash | CollectionType::Set | CollectionType::SortedSet => {
                    let (next, page): (u64, _) = command.query_async(connection).await?;
                    (cursor, strings) = (Some(next), page);
                }
            }
            let elements = strings
                .chunks(collection.strings_per_element())
                .map(<[_]>::to_vec);
            Ok((cursor, elements.collect()))
        }
        .await;
        reply.map_err(|e| self.connection.classify_error(&e, "read a key"))
    }
}
