//! Parses a webhook's export response, in which each line of JSON holds a record, a file chunk or
//! the end marker.
//!
//! Only one line is held in memory. A response without the end marker is rejected as truncated.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::answers::odd;
use domicile_buckets::http::StreamingResponse;
use domicile_erasure::export::ExportWriter;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Evidence;

const MOST_BYTES: usize = 1 << 20;

/// One line of an export. The fields that are present determine its type.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    collection: Option<String>,
    record: Option<Map<String, Value>>,
    file: Option<String>,
    base64: Option<String>,
    end: Option<bool>,
}

/// Forwards the lines of an export response to a writer.
pub struct Lines<'a> {
    to: &'a mut dyn ExportWriter,
    /// The file to which the previous line belonged.
    file: Option<String>,
    records: u64,
    files: u64,
    ended: bool,
}

impl<'a> Lines<'a> {
    pub fn new(to: &'a mut dyn ExportWriter) -> Self {
        Self {
            to,
            file: None,
            records: 0,
            files: 0,
            ended: false,
        }
    }

    /// Forwards the whole response. `timeout` limits the total time spent waiting for the service.
    pub async fn all(mut self, mut from: StreamingResponse, patience: Duration) -> Result<Evidence, TargetError> {
        let (mut rest, mut waited) = (Vec::new(), Duration::ZERO);
        loop {
            let begun = Instant::now();
            let Some(bytes) = from.next_chunk().await? else {
                break;
            };
            waited += begun.elapsed();
            if waited > patience {
                let words = format!(
                    "timed out after {}s waiting for the webhook at exportURL to finish the \
                    export",
                    patience.as_secs()
                );
                return Err(TargetError::new(FailureReason::Timeout, words));
            }
            for piece in bytes.split_inclusive(|b| *b == b'\n') {
                if rest.len() + piece.len() > MOST_BYTES {
                    return Err(odd("a line of the export exceeds 1 MiB"));
                }
                rest.extend_from_slice(piece);
                if piece.ends_with(b"\n") {
                    self.take(&rest).await?;
                    rest.clear();
                }
            }
        }
        self.take(&rest).await?;
        if !self.ended {
            return Err(odd(
                r#"the export is truncated: its last line is not {"end": true}"#,
            ));
        }
        let mut said = Map::new();
        let found = self.records + self.files > 0;
        said.insert(Evidence::FOUND.into(), json!(found));
        said.insert("records".into(), json!(self.records));
        said.insert("files".into(), json!(self.files));
        Ok(Evidence(said))
    }

    async fn take(&mut self, line: &[u8]) -> Result<(), TargetError> {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        let unknown =
            || odd("a line of the export is not a record, a file chunk or the end marker");
        let line: Line = serde_json::from_slice(line).map_err(|_| unknown())?;
        if self.ended {
            return Err(odd("the export continues after the end marker"));
        }
        match line {
            Line {
                collection: Some(collection),
                record: Some(record),
                file: None,
                base64: None,
                end: None,
            } => {
                self.file = None;
                self.records += 1;
                self.to.write_record(&collection, &Value::Object(record)).await
            }
            Line {
                collection: None,
                record: None,
                file: Some(file),
                base64: Some(bytes),
                end: None,
            } => {
                let bytes = STANDARD
                    .decode(bytes)
                    .map_err(|_| odd("a file chunk of the export is not valid base64"))?;
                if self.file.as_ref() != Some(&file) {
                    self.to.start_file(&file).await?;
                    self.files += 1;
                    self.file = Some(file);
                }
                self.to.write_bytes(&bytes).await
            }
            Line {
                collection: None,
                record: None,
                file: None,
                base64: None,
                end: Some(true),
            } => {
                self.ended = true;
                Ok(())
            }
            _ => Err(unknown()),
        }
    }
}
