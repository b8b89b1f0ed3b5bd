//! Exports a data subject's Redis keys over a dedicated connection to the primary.
//!
//! Values are read in chunks. At most one chunk is held in memory, unless a single element is
//! larger.

use std::collections::HashSet;

use jiff::Timestamp;
use redis::RedisResult;
use redis::aio::MultiplexedConnection;
use serde_json::{Map, Value, json};

use super::Redis;
use super::fault::failure;
use super::keyspace::scan;
use super::values::{Collection, Element, NextPart, size};
use crate::templates::fill;
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::plain::{CHUNK_SIZE, file_reference, text_or_bytes};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Evidence;

/// The collection name of exported records.
const KEYS: &str = "keys";
const DOING: &str = "read a key";

/// The state of one export.
struct Export<'e> {
    connection: MultiplexedConnection,
    to: &'e mut dyn ExportWriter,
    /// The keys exported so far. `SCAN` can return a key twice, and several templates can match the
    /// same key.
    seen: HashSet<Vec<u8>>,
}

impl Redis {
    pub(super) async fn export_all(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let all = Box::pin(self.export_keys(subject, to));
        let done = tokio::time::timeout(self.limits.operation, all).await;
        done.unwrap_or_else(|_| {
            let words = format!(
                "timed out after {}s exporting the data subject's Redis keys; use key templates without '*' where possible",
                self.limits.operation.as_secs()
            );
            Err(TargetError::new(FailureReason::Timeout, words))
        })
    }

    async fn export_keys(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let patterns = fill(&self.templates, &self.guard, subject.identifiers)?;
        let (connection, _) = self.server(&mut None).await?;
        let at = Timestamp::now();
        let mut export = Export {
            connection: connection.multiplexed,
            to,
            seen: HashSet::new(),
        };
        let mut counts = vec![0_u64; self.templates.len()];
        for (template, pattern) in &patterns {
            let mut found = 0;
            if let Some(key) = pattern.exact() {
                found += export.key(key).await?;
            } else {
                let (glob, mut cursor) = (pattern.glob(), 0);
                loop {
                    let (next, keys) = scan(&mut export.connection, &glob, cursor).await?;
                    for key in keys.iter().filter(|key| pattern.matches(key)) {
                        found += export.key(key).await?;
                    }
                    cursor = next;
                    if cursor == 0 {
                        break;
                    }
                }
            }
            if let Some(count) = counts.get_mut(*template) {
                *count += found;
            }
        }
        let found = counts.iter().any(|n| *n > 0);
        let templates = self.templates.iter().zip(counts);
        let keys: Map<_, _> = templates.map(|(t, n)| (t.text.clone(), json!(n))).collect();
        let mut evidence = Map::new();
        evidence.insert(Evidence::FOUND.into(), json!(found));
        evidence.insert("keys".into(), keys.into());
        evidence.insert("readAt".into(), json!(at));
        Ok(Evidence(evidence))
    }
}

impl Export<'_> {
    /// Exports a key unless it is missing or was already exported. Returns the number of keys
    /// exported, 0 or 1.
    async fn key(&mut self, key: &[u8]) -> Result<u64, TargetError> {
        if self.seen.contains(key) {
            return Ok(0);
        }
        let kind: RedisResult<String> = redis::cmd("TYPE")
            .arg(key)
            .query_async(&mut self.connection)
            .await;
        let kind = kind.map_err(|e| failure(&e, DOING))?;
        let some = match (kind.as_str(), Collection::of(&kind)) {
            ("none", _) => false,
            ("string", _) => self.string(key).await?,
            (_, Some(collection)) => self.collection(key, &kind, collection).await?,
            _ => {
                let words = format!(
                    "failed to export a Redis key: type {kind} is not supported. Export the key manually, and remove its template from \
                     the target's keys"
                );
                return Err(TargetError::new(FailureReason::Refused, words));
            }
        };
        if some {
            self.seen.insert(key.to_vec());
        }
        Ok(u64::from(some))
    }

    async fn record(&mut self, key: &[u8], kind: &str, value: Value) -> Result<(), TargetError> {
        let record = json!({"key": text_or_bytes(key), "type": kind, "value": value});
        self.to.write_record(KEYS, &record).await
    }

    async fn string(&mut self, key: &[u8]) -> Result<bool, TargetError> {
        let first = self.piece(key, 0).await?;
        if first.is_empty() && !self.exists(key).await? {
            return Ok(false);
        }
        if first.len() < CHUNK_SIZE {
            self.record(key, "string", text_or_bytes(&first)).await?;
            return Ok(true);
        }
        let name = format!("{KEYS}/{}", self.seen.len() + 1);
        self.to.start_value_file(KEYS, &["value"], &name).await?;
        let (mut piece, mut from) = (first, 0);
        while !piece.is_empty() {
            self.to.write_bytes(&piece).await?;
            from += piece.len();
            piece = self.piece(key, from).await?;
        }
        if !self.exists(key).await? {
            let words = "failed to export a large Redis string: the key expired or was deleted while it was being read";
            return Err(TargetError::new(FailureReason::Locked, words));
        }
        self.record(key, "string", file_reference(&name)).await?;
        Ok(true)
    }

    async fn exists(&mut self, key: &[u8]) -> Result<bool, TargetError> {
        let mut exists = redis::cmd("EXISTS");
        let exists = exists.arg(key).query_async(&mut self.connection).await;
        exists.map_err(|e| failure(&e, DOING))
    }

    async fn piece(&mut self, key: &[u8], from: usize) -> Result<Vec<u8>, TargetError> {
        let mut read = redis::cmd("GETRANGE");
        read.arg(key).arg(from).arg(from + CHUNK_SIZE - 1);
        let piece = read.query_async(&mut self.connection).await;
        piece.map_err(|e| failure(&e, DOING))
    }

    /// Exports a collection as one record, or as several if it is large. Returns whether it had any
    /// elements.
    async fn collection(
        &mut self,
        key: &[u8],
        kind: &str,
        collection: Collection,
    ) -> Result<bool, TargetError> {
        let (mut some, mut held) = (false, Vec::new());
        let mut next = Some(NextPart::default());
        while let Some(from) = next {
            let (cursor, elements) = self.elements(key, collection, &from).await?;
            next = collection.next(&from, &elements, cursor);
            held.extend(elements);
            if !held.is_empty() && (next.is_none() || size(&held) >= CHUNK_SIZE) {
                self.record(key, kind, collection.value(&held)).await?;
                held.clear();
                some = true;
            }
        }
        Ok(some)
    }

    /// Reads the next page of elements. Also returns the server's cursor for the types that have
    /// one.
    async fn elements(
        &mut self,
        key: &[u8],
        collection: Collection,
        from: &NextPart,
    ) -> Result<(Option<u64>, Vec<Element>), TargetError> {
        let read = collection.read(key, from);
        let connection = &mut self.connection;
        let answer: RedisResult<_> = async {
            let strings: Vec<Vec<u8>>;
            let mut cursor = None;
            match collection {
                Collection::Stream => {
                    let entries: Vec<(Vec<u8>, Element)> = read.query_async(connection).await?;
                    let whole = entries.into_iter().map(|(id, mut entry)| {
                        entry.insert(0, id);
                        entry
                    });
                    return Ok((None, whole.collect()));
                }
                Collection::List => strings = read.query_async(connection).await?,
                Collection::Hash | Collection::Set | Collection::SortedSet => {
                    let (next, some): (u64, _) = read.query_async(connection).await?;
                    (cursor, strings) = (Some(next), some);
                }
            }
            let elements = strings.chunks(collection.width()).map(<[_]>::to_vec);
            Ok((cursor, elements.collect()))
        }
        .await;
        answer.map_err(|e| failure(&e, DOING))
    }
}
