//! Exports a data subject's JetStream messages for an access request, over a dedicated connection.
//!
//! Only one message is in memory at a time. Messages that are published after the export has
//! started are not included.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::NatsConnector;
use super::jetstream::StoredMessage;
use super::subjects::matches;
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::export_values::{CHUNK_SIZE, decode_payload, text_or_bytes};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::{FailureReason, TargetError};

impl NatsConnector {
    /// Exports each of the data subject's messages once. Returns the evidence (the stored summary
    /// of the export), with the message count of each NATS subject template.
    pub(super) async fn export_subject(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let (connection, stream) = self.connect_and_validate(&mut None).await?;
        let read_at = Timestamp::now();
        let mut batch = self.resolve_filters(&connection, &[subject]).await?;
        let filters: Vec<(usize, String)> = match batch.pop() {
            Some(filters) => filters?.into_iter().collect(),
            None => Vec::new(),
        };
        let mut counts = vec![0_u64; self.subjects.rules.len()];
        for (index, (rule, filter)) in filters.iter().enumerate() {
            let earlier_filters = filters.get(..index).unwrap_or_default();
            let mut start_seq = 1;
            while let Some(message) = connection.next_message(filter, start_seq).await? {
                if !stream.has_reached(message.seq) {
                    break;
                }
                start_seq = message.seq + 1;
                if earlier_filters
                    .iter()
                    .any(|(_, f)| matches(f, &message.subject))
                {
                    continue;
                }
                self.export_message(message, writer).await?;
                if let Some(count) = counts.get_mut(*rule) {
                    *count += 1;
                }
            }
        }
        let found = counts.iter().any(|n| *n > 0);
        let rules = self.subjects.rules.iter().zip(counts);
        let messages = rules.map(|(r, n)| (r.text.clone(), n)).collect();
        Ok(Evidence::from([
            Fact::Found(found),
            Fact::Messages(messages),
            Fact::ReadAt(read_at),
        ]))
    }

    async fn export_message(
        &self,
        message: StoredMessage,
        writer: &mut dyn ExportWriter,
    ) -> Result<(), TargetError> {
        let decode = |text: &str| {
            let detail =
                "failed to decode a JetStream message: its payload or headers are not valid base64";
            let bytes = BASE64_STANDARD.decode(text);
            bytes.map_err(|_| TargetError::new(FailureReason::Protocol, detail))
        };
        let mut record = Map::new();
        record.insert("sequence".into(), json!(message.seq));
        record.insert("subject".into(), message.subject.into());
        record.insert("time".into(), message.time.into());
        if !message.hdrs.is_empty() {
            record.insert("headers".into(), parse_headers(&decode(&message.hdrs)?));
        }
        let bytes = decode(&message.data)?;
        let (field_name, value) = if bytes.len() > CHUNK_SIZE {
            let name = format!("{}/{}", self.stream, message.seq);
            writer
                .start_value_file(&self.stream, &["file"], &name)
                .await?;
            for chunk in bytes.chunks(CHUNK_SIZE) {
                writer.write_bytes(chunk).await?;
            }
            ("file", name.into())
        } else {
            decode_payload(&bytes)
        };
        record.insert(field_name.into(), value);
        writer.write_record(&self.stream, &record.into()).await
    }
}

/// Parses a header block into a JSON object that maps each name to all of its values.
fn parse_headers(bytes: &[u8]) -> Value {
    let mut headers: Map<String, Value> = Map::new();
    // The first line is the protocol version.
    for line in bytes.split(|b| *b == b'\n').skip(1) {
        let mut parts = line.splitn(2, |b| *b == b':');
        let (Some(name), Some(value)) = (parts.next(), parts.next()) else {
            continue;
        };
        let name = String::from_utf8_lossy(name).into_owned();
        let value = text_or_bytes(value.trim_ascii());
        match headers.entry(name).or_insert_with(|| json!([])) {
            Value::Array(values) => values.push(value),
            other => *other = value,
        }
    }
    headers.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_header_keeps_all_values() {
        let bytes = b"NATS/1.0\r\nA: b:c\r\nOther:\r\nA: \xff\r\n\r\n";
        let expected = json!({"A": ["b:c", {"base64": "/w=="}], "Other": [""]});
        assert_eq!(parse_headers(bytes), expected);
    }
}
