//! The JetStream API calls for streams and messages, and the mapping of their errors.
//!
//! Every read and purge has a subject filter, because it would otherwise cover all data subjects'
//! messages. A message is deleted only after its subject has been checked against the filter.

use std::borrow::Cow;
use std::collections::HashMap;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::connection::{Connection, Refusal, understand};
use super::stream::{Means, Stream};
use super::subjects::matches;
use domicile_ledger::failure::{TargetError, FailureReason};

const NO_STREAM: u32 = 10059;
const NO_MESSAGE: u32 = 10037;
/// Maximum number of messages per filter to delete, and thereby overwrite, one by one. That would
/// take minutes for more, so the rest is purged if the stream allows it.
const MOST: u64 = 10_000;
/// Pages of subjects overlap by this many entries. Subjects are added and removed between requests,
/// so entries at a page boundary could otherwise be missed.
const OVERLAP: usize = 10_000;

#[derive(Deserialize)]
struct Found<M> {
    message: M,
}

#[derive(Deserialize)]
struct Message {
    subject: String,
    seq: u64,
}

/// A stored message with its headers and payload.
#[derive(Debug, Deserialize)]
pub struct Whole {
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
struct Purged {
    #[serde(default)]
    purged: u64,
}

#[derive(Deserialize)]
struct Streams {
    #[serde(default)]
    total: usize,
    streams: Option<Vec<Stream>>,
}

#[derive(Deserialize)]
struct Page<'a> {
    #[serde(default)]
    total: usize,
    #[serde(borrow)]
    state: StreamState<'a>,
}

#[derive(Deserialize)]
struct StreamState<'a> {
    #[serde(borrow)]
    subjects: Option<HashMap<Name<'a>, IgnoredAny>>,
}

/// Borrows from the response where possible, because a page has up to 100,000 subjects.
#[derive(PartialEq, Eq, Hash, Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// The number of erased messages, by method.
#[derive(Clone, Copy, Debug, Default)]
pub struct Erased {
    /// Messages that were deleted individually, which overwrites them.
    pub deleted: u64,
    /// Messages that were purged, which does not overwrite them.
    pub purged: u64,
}

impl Erased {
    pub fn all(self) -> u64 {
        self.deleted + self.purged
    }
}

impl Connection {
    /// Fetches the configuration and state of the target's stream.
    pub async fn about(&self) -> Result<Stream, TargetError> {
        let answer = self.ask(&self.question("INFO"), &json!({})).await?;
        answer.map_err(|e| self.refused(e, "get stream info"))
    }

    /// Lists all streams of the account.
    pub async fn streams(&self) -> Result<Vec<Stream>, TargetError> {
        let mut all = Vec::new();
        loop {
            let from = json!({"offset": all.len()});
            let answer = self.ask::<Streams>("STREAM.LIST", &from).await?;
            let page = answer.map_err(|e| self.refused(e, "list the account's streams"))?;
            let streams = page.streams.unwrap_or_default();
            let end = streams.is_empty();
            all.extend(streams);
            if end || all.len() >= page.total {
                return Ok(all);
            }
        }
    }

    /// Calls `visit` for every subject that matches `filter` and has messages. A subject may be
    /// visited more than once.
    pub async fn subjects(&self, filter: &str, mut show: impl FnMut(&str)) -> Result<(), TargetError> {
        let mut offset = 0;
        loop {
            let from = json!({"subjects_filter": filter, "offset": offset});
            let answer = self.ask_text(&self.question("INFO"), &from).await?;
            let text = answer.map_err(|e| self.refused(e, "list subjects"))?;
            let page: Page<'_> = understand(&text)?;
            let subjects = page.state.subjects.unwrap_or_default();
            for Name(subject) in subjects.keys() {
                show(subject);
            }
            if subjects.is_empty() || offset + subjects.len() >= page.total {
                return Ok(());
            }
            offset += subjects.len().saturating_sub(OVERLAP).max(1);
        }
    }

    /// Returns whether any message matches `filter`.
    pub async fn has(&self, filter: &str) -> Result<bool, TargetError> {
        let last = json!({"last_by_subj": filter});
        let found: Option<IgnoredAny> = self.find(&last).await?;
        Ok(found.is_some())
    }

    /// Returns the subject of the last message that matches `filter`.
    pub async fn last(&self, filter: &str) -> Result<Option<String>, TargetError> {
        let last = json!({"last_by_subj": filter});
        let found: Option<Message> = self.find(&last).await?;
        Ok(found.map(|message| message.subject))
    }

    /// Returns the first message that matches `filter`, starting at sequence number `start_seq`.
    pub async fn next(&self, filter: &str, from: u64) -> Result<Option<Whole>, TargetError> {
        let next = json!({"next_by_subj": filter, "seq": from});
        let found: Option<Whole> = self.find(&next).await?;
        match found {
            Some(message) if !matches(filter, &message.subject) => Err(another()),
            found => Ok(found),
        }
    }

    /// Erases all messages that match `filter`.
    pub async fn erase(&self, filter: &str, means: Means) -> Result<Erased, TargetError> {
        let mut erased = Erased::default();
        match self.erase_counting(filter, means, &mut erased).await {
            Ok(()) => Ok(erased),
            Err(failure) if erased.all() > 0 => Err(failure.mark_maybe_applied()),
            Err(failure) => Err(failure),
        }
    }

    async fn erase_counting(
        &self,
        filter: &str,
        means: Means,
        erased: &mut Erased,
    ) -> Result<(), TargetError> {
        let mut from = 1;
        let mut refused: Option<(u64, TargetError)> = None;
        while means.delete && (erased.deleted < MOST || !means.purge) {
            let next = json!({"next_by_subj": filter, "seq": from});
            let Some(message) = self.find::<Message>(&next).await? else {
                return Ok(());
            };
            if !matches(filter, &message.subject) {
                return Err(another());
            }
            // A delete can fail because a consumer removed the message first. If the message still
            // exists, the error is real.
            if let Some((_, failure)) = refused.take_if(|(seq, _)| *seq == message.seq) {
                return Err(failure);
            }
            let one = json!({"seq": message.seq});
            match self
                .ask::<IgnoredAny>(&self.question("MSG.DELETE"), &one)
                .await?
            {
                Ok(_) => {
                    erased.deleted += 1;
                    from = message.seq + 1;
                }
                Err(e) => {
                    from = message.seq;
                    refused = Some((from, self.refused(e, "delete a message")));
                }
            }
        }
        let of = json!({"filter": filter});
        let answer = self.ask::<Purged>(&self.question("PURGE"), &of).await?;
        let purged = answer.map_err(|e| self.refused(e, "purge a subject"))?;
        erased.purged += purged.purged;
        Ok(())
    }

    /// Sends each request that an erasure needs, in a form that matches no message. Returns the
    /// errors of those that the user may not send.
    pub async fn try_rights(&self, nobody: &str) -> Result<Vec<TargetError>, TargetError> {
        let mut refused = Vec::new();
        for (question, of) in [
            ("MSG.GET", json!({"last_by_subj": nobody})),
            // Sequence numbers start at 1.
            ("MSG.DELETE", json!({"seq": 0})),
            ("PURGE", json!({"filter": nobody})),
        ] {
            match self.ask::<IgnoredAny>(&self.question(question), &of).await {
                Ok(_) => {}
                Err(failure) if failure.reason == FailureReason::Refused => refused.push(failure),
                Err(failure) => return Err(failure),
            }
        }
        Ok(refused)
    }

    async fn find<M: DeserializeOwned>(&self, which: &Value) -> Result<Option<M>, TargetError> {
        let question = self.question("MSG.GET");
        match self.ask::<Found<M>>(&question, which).await? {
            Ok(found) => Ok(Some(found.message)),
            Err(e) if e.err_code == NO_MESSAGE => Ok(None),
            Err(e) => Err(self.refused(e, "read a message")),
        }
    }

    fn question(&self, what: &str) -> String {
        format!("STREAM.{what}.{}", self.stream)
    }

    fn refused(&self, error: Refusal, doing: &str) -> TargetError {
        api_failure(&self.stream, error, doing)
    }
}

/// Converts an error of the JetStream API. `legacy_text::unlisted_streams` expects the error code at the end of the message.
pub fn api_failure(stream: &str, error: Refusal, doing: &str) -> TargetError {
    if error.err_code == NO_STREAM {
        let words = format!(
            "JetStream stream {stream} does not exist; create it or correct the stream name in the workflow"
        );
        return TargetError::new(FailureReason::Missing, words);
    }
    if error.code == 503 {
        let words = format!(
            "failed to {doing} (target stream {stream}): JetStream is unavailable or not enabled for the NATS user's account"
        );
        return TargetError::new(FailureReason::Unreachable, words);
    }
    let words = format!(
        "failed to {doing} (target stream {stream}): JetStream returned error code {}",
        error.err_code
    );
    TargetError::new(FailureReason::Refused, words)
}

/// Returns the error for a message that does not match the filter, and may thus belong to another
/// data subject.
fn another() -> TargetError {
    let words = "the NATS server returned a message that does not match the subject filter; NATS 2.9 or later is required";
    TargetError::new(FailureReason::Protocol, words)
}
