//! The JetStream API calls with which the NATS connector inspects streams and reads, deletes and
//! purges messages, and the mapping of their errors. "Subject" alone means a NATS subject here.
//!
//! Every read and purge has a subject filter, because it would otherwise cover all data subjects'
//! messages. A message is deleted only after its subject has been checked against the filter.

use std::borrow::Cow;
use std::collections::HashMap;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::connection::{JetStreamApiError, NatsConnection, parse_response};
use super::stream::{ErasureMethods, StreamInfo};
use super::subjects::matches;
use domicile_shared::target_error::{FailureReason, TargetError};

const ERR_STREAM_NOT_FOUND: u32 = 10059;
const ERR_MESSAGE_NOT_FOUND: u32 = 10037;
/// Maximum number of messages per filter to delete, and thereby overwrite, one by one. That would
/// take minutes for more, so the rest is purged if the stream allows it.
const MAX_INDIVIDUAL_DELETES: u64 = 10_000;
/// Pages of subjects overlap by this many entries. Subjects are added and removed between requests,
/// so entries at a page boundary could otherwise be missed.
const SUBJECT_PAGE_OVERLAP: usize = 10_000;

#[derive(Deserialize)]
struct GetMessageResponse<M> {
    message: M,
}

#[derive(Deserialize)]
struct MessageMetadata {
    subject: String,
    seq: u64,
}

/// A stored message with its headers and payload.
#[derive(Debug, Deserialize)]
pub struct StoredMessage {
    pub subject: String,
    /// The sequence number in the stream.
    pub seq: u64,
    /// The time at which the stream stored the message.
    pub time: String,
    /// The headers, base64-encoded.
    #[serde(default)]
    pub hdrs: String,
    /// The payload, base64-encoded.
    #[serde(default)]
    pub data: String,
}

#[derive(Deserialize)]
struct PurgeResponse {
    #[serde(default)]
    purged: u64,
}

#[derive(Deserialize)]
struct StreamListResponse {
    #[serde(default)]
    total: usize,
    streams: Option<Vec<StreamInfo>>,
}

#[derive(Deserialize)]
struct SubjectsPage<'a> {
    #[serde(default)]
    total: usize,
    #[serde(borrow)]
    state: StreamState<'a>,
}

#[derive(Deserialize)]
struct StreamState<'a> {
    #[serde(borrow)]
    subjects: Option<HashMap<SubjectName<'a>, IgnoredAny>>,
}

/// Borrows from the response where possible, because a page has up to 100,000 subjects.
#[derive(PartialEq, Eq, Hash, Deserialize)]
struct SubjectName<'a>(#[serde(borrow)] Cow<'a, str>);

/// The number of erased messages, by method.
#[derive(Clone, Copy, Debug, Default)]
pub struct EraseCounts {
    /// Messages that were deleted individually, which overwrites them.
    pub deleted: u64,
    /// Messages that were purged, which does not overwrite them.
    pub purged: u64,
}

impl EraseCounts {
    pub fn total(self) -> u64 {
        self.deleted + self.purged
    }
}

impl NatsConnection {
    /// Fetches the configuration and state of the target's stream.
    pub async fn stream_info(&self) -> Result<StreamInfo, TargetError> {
        let response = self
            .request(&self.stream_endpoint("INFO"), &json!({}))
            .await?;
        response.map_err(|e| self.map_error(e, "get stream info"))
    }

    /// Lists all streams of the account.
    pub async fn list_streams(&self) -> Result<Vec<StreamInfo>, TargetError> {
        let mut all_streams = Vec::new();
        loop {
            let request = json!({"offset": all_streams.len()});
            let response = self
                .request::<StreamListResponse>("STREAM.LIST", &request)
                .await?;
            let page = response.map_err(|e| self.map_error(e, "list the account's streams"))?;
            let streams = page.streams.unwrap_or_default();
            let is_last_page = streams.is_empty();
            all_streams.extend(streams);
            if is_last_page || all_streams.len() >= page.total {
                return Ok(all_streams);
            }
        }
    }

    /// Calls `visit` for every subject that matches `filter` and has messages. A subject may be
    /// visited more than once.
    pub async fn for_each_subject(
        &self,
        filter: &str,
        mut visit: impl FnMut(&str),
    ) -> Result<(), TargetError> {
        let mut offset = 0;
        loop {
            let request = json!({"subjects_filter": filter, "offset": offset});
            let response = self
                .request_raw(&self.stream_endpoint("INFO"), &request)
                .await?;
            let payload = response.map_err(|e| self.map_error(e, "list subjects"))?;
            let page: SubjectsPage<'_> = parse_response(&payload)?;
            let subjects = page.state.subjects.unwrap_or_default();
            for SubjectName(subject) in subjects.keys() {
                visit(subject);
            }
            if subjects.is_empty() || offset + subjects.len() >= page.total {
                return Ok(());
            }
            offset += subjects.len().saturating_sub(SUBJECT_PAGE_OVERLAP).max(1);
        }
    }

    /// Returns whether any message matches `filter`.
    pub async fn has_message(&self, filter: &str) -> Result<bool, TargetError> {
        let request = json!({"last_by_subj": filter});
        let found: Option<IgnoredAny> = self.get_message(&request).await?;
        Ok(found.is_some())
    }

    /// Returns the subject of the last message that matches `filter`.
    pub async fn last_subject(&self, filter: &str) -> Result<Option<String>, TargetError> {
        let request = json!({"last_by_subj": filter});
        let found: Option<MessageMetadata> = self.get_message(&request).await?;
        Ok(found.map(|message| message.subject))
    }

    /// Returns the first message that matches `filter`, starting at sequence number `start_seq`.
    pub async fn next_message(
        &self,
        filter: &str,
        start_seq: u64,
    ) -> Result<Option<StoredMessage>, TargetError> {
        let request = json!({"next_by_subj": filter, "seq": start_seq});
        let found: Option<StoredMessage> = self.get_message(&request).await?;
        match found {
            Some(message) if !matches(filter, &message.subject) => Err(filter_mismatch_error()),
            found => Ok(found),
        }
    }

    /// Erases all messages that match `filter`.
    pub async fn erase(
        &self,
        filter: &str,
        methods: ErasureMethods,
    ) -> Result<EraseCounts, TargetError> {
        let mut erased = EraseCounts::default();
        match self.delete_or_purge(filter, methods, &mut erased).await {
            Ok(()) => Ok(erased),
            Err(error) if erased.total() > 0 => Err(error.mark_maybe_applied()),
            Err(error) => Err(error),
        }
    }

    /// Deletes the matching messages one by one as far as `methods` and `MAX_INDIVIDUAL_DELETES`
    /// allow, and purges the rest. `erased` is updated even if a later request fails.
    async fn delete_or_purge(
        &self,
        filter: &str,
        methods: ErasureMethods,
        erased: &mut EraseCounts,
    ) -> Result<(), TargetError> {
        let mut start_seq = 1;
        let mut failed_delete: Option<(u64, TargetError)> = None;
        while methods.delete && (erased.deleted < MAX_INDIVIDUAL_DELETES || !methods.purge) {
            let get_request = json!({"next_by_subj": filter, "seq": start_seq});
            let Some(message) = self.get_message::<MessageMetadata>(&get_request).await? else {
                return Ok(());
            };
            if !matches(filter, &message.subject) {
                return Err(filter_mismatch_error());
            }
            // A delete can fail because a consumer removed the message first. If the message still
            // exists, the error is real.
            if let Some((_, error)) = failed_delete.take_if(|(seq, _)| *seq == message.seq) {
                return Err(error);
            }
            let delete_request = json!({"seq": message.seq});
            match self
                .request::<IgnoredAny>(&self.stream_endpoint("MSG.DELETE"), &delete_request)
                .await?
            {
                Ok(_) => {
                    erased.deleted += 1;
                    start_seq = message.seq + 1;
                }
                Err(e) => {
                    start_seq = message.seq;
                    failed_delete = Some((start_seq, self.map_error(e, "delete a message")));
                }
            }
        }
        let purge_request = json!({"filter": filter});
        let response = self
            .request::<PurgeResponse>(&self.stream_endpoint("PURGE"), &purge_request)
            .await?;
        let purged = response.map_err(|e| self.map_error(e, "purge a subject"))?;
        erased.purged += purged.purged;
        Ok(())
    }

    /// Sends each request that an erasure needs, in a form that matches no message. Returns the
    /// errors of those that the user may not send.
    pub async fn check_permissions(
        &self,
        unused_subject: &str,
    ) -> Result<Vec<TargetError>, TargetError> {
        let mut denied = Vec::new();
        for (operation, request) in [
            ("MSG.GET", json!({"last_by_subj": unused_subject})),
            // Sequence numbers start at 1.
            ("MSG.DELETE", json!({"seq": 0})),
            ("PURGE", json!({"filter": unused_subject})),
        ] {
            match self
                .request::<IgnoredAny>(&self.stream_endpoint(operation), &request)
                .await
            {
                Ok(_) => {}
                Err(error) if error.reason == FailureReason::Refused => denied.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(denied)
    }

    async fn get_message<M: DeserializeOwned>(
        &self,
        request: &Value,
    ) -> Result<Option<M>, TargetError> {
        let endpoint = self.stream_endpoint("MSG.GET");
        match self
            .request::<GetMessageResponse<M>>(&endpoint, request)
            .await?
        {
            Ok(found) => Ok(Some(found.message)),
            Err(e) if e.err_code == ERR_MESSAGE_NOT_FOUND => Ok(None),
            Err(e) => Err(self.map_error(e, "read a message")),
        }
    }

    fn stream_endpoint(&self, operation: &str) -> String {
        format!("STREAM.{operation}.{}", self.stream)
    }

    fn map_error(&self, error: JetStreamApiError, action: &str) -> TargetError {
        map_api_error(&self.stream, error, action)
    }
}

/// Converts an error of the JetStream API.
pub fn map_api_error(stream: &str, error: JetStreamApiError, action: &str) -> TargetError {
    if error.err_code == ERR_STREAM_NOT_FOUND {
        let message = format!(
            "JetStream stream {stream} does not exist; create it or correct the stream name in the workflow"
        );
        return TargetError::new(FailureReason::Missing, message);
    }
    if error.code == 503 {
        let message = format!(
            "failed to {action} (target stream {stream}): JetStream is unavailable or not enabled for the NATS user's account"
        );
        return TargetError::new(FailureReason::Unreachable, message);
    }
    let message = format!(
        "failed to {action} (target stream {stream}): JetStream returned error code {}",
        error.err_code
    );
    TargetError::new(FailureReason::Refused, message)
}

/// Returns the error for a message that does not match the filter, and may thus belong to another
/// data subject.
fn filter_mismatch_error() -> TargetError {
    let message = "the NATS server returned a message that does not match the subject filter; NATS 2.9 or later is required";
    TargetError::new(FailureReason::Protocol, message)
}
