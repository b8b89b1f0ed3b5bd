//! Parses the response in which a webhook service returns a data subject's data for an access
//! request, and forwards it to the export ZIP. Each line of JSON holds a record, a file chunk or
//! the end marker.
//!
//! Only one line is held in memory. A response without the end marker is rejected as truncated.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::responses::invalid_response;
use domicile_cloud::http::StreamingResponse;
use domicile_erasure::export::ExportWriter;
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::{FailureReason, TargetError};

const MAX_LINE_BYTES: usize = 1 << 20;

/// One line of an export. The fields that are present determine its type.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportLine {
    collection: Option<String>,
    record: Option<Map<String, Value>>,
    file: Option<String>,
    base64: Option<String>,
    end: Option<bool>,
}

/// Forwards the lines of an export response to a writer.
pub struct ExportReader<'a> {
    writer: &'a mut dyn ExportWriter,
    /// The file to which the previous line belonged.
    current_file: Option<String>,
    records: u64,
    files: u64,
    /// Whether the end marker has been read.
    ended: bool,
}

impl<'a> ExportReader<'a> {
    pub fn new(writer: &'a mut dyn ExportWriter) -> Self {
        Self {
            writer,
            current_file: None,
            records: 0,
            files: 0,
            ended: false,
        }
    }

    /// Forwards the whole response. `timeout` limits the total time spent waiting for the service.
    /// Returns the evidence (the stored summary of the export), with the numbers of records and
    /// files.
    pub async fn forward(
        mut self,
        mut response: StreamingResponse,
        timeout: Duration,
    ) -> Result<Evidence, TargetError> {
        let (mut line, mut waited) = (Vec::new(), Duration::ZERO);
        loop {
            let started_at = Instant::now();
            let Some(bytes) = response.next_chunk().await? else {
                break;
            };
            waited += started_at.elapsed();
            if waited > timeout {
                let message = format!(
                    "timed out after {}s waiting for the webhook at exportURL to finish the \
                    export",
                    timeout.as_secs()
                );
                return Err(TargetError::new(FailureReason::Timeout, message));
            }
            for fragment in bytes.split_inclusive(|b| *b == b'\n') {
                if line.len() + fragment.len() > MAX_LINE_BYTES {
                    return Err(invalid_response("a line of the export exceeds 1 MiB"));
                }
                line.extend_from_slice(fragment);
                if fragment.ends_with(b"\n") {
                    self.process_line(&line).await?;
                    line.clear();
                }
            }
        }
        self.process_line(&line).await?;
        if !self.ended {
            return Err(invalid_response(
                r#"the export is truncated: its last line is not {"end": true}"#,
            ));
        }
        let found = self.records + self.files > 0;
        Ok(Evidence::from([
            Fact::Found(found),
            Fact::RecordCount(self.records),
            Fact::Files(self.files),
        ]))
    }

    async fn process_line(&mut self, line: &[u8]) -> Result<(), TargetError> {
        if line.trim_ascii().is_empty() {
            return Ok(());
        }
        let invalid_line = || {
            invalid_response("a line of the export is not a record, a file chunk or the end marker")
        };
        let line: ExportLine = serde_json::from_slice(line).map_err(|_| invalid_line())?;
        if self.ended {
            return Err(invalid_response(
                "the export continues after the end marker",
            ));
        }
        match line {
            ExportLine {
                collection: Some(collection),
                record: Some(record),
                file: None,
                base64: None,
                end: None,
            } => {
                self.current_file = None;
                self.records += 1;
                self.writer
                    .write_record(&collection, &Value::Object(record))
                    .await
            }
            ExportLine {
                collection: None,
                record: None,
                file: Some(file),
                base64: Some(bytes),
                end: None,
            } => {
                let bytes = STANDARD.decode(bytes).map_err(|_| {
                    invalid_response("a file chunk of the export is not valid base64")
                })?;
                if self.current_file.as_ref() != Some(&file) {
                    self.writer.start_file(&file).await?;
                    self.files += 1;
                    self.current_file = Some(file);
                }
                self.writer.write_bytes(&bytes).await
            }
            ExportLine {
                collection: None,
                record: None,
                file: None,
                base64: None,
                end: Some(true),
            } => {
                self.ended = true;
                Ok(())
            }
            _ => Err(invalid_line()),
        }
    }
}
