//! Implements compare-and-swap on an object with several writers: read it with its ETag, then write
//! it only if the ETag is unchanged.
//!
//! Requests are never retried here, because a write with an unknown outcome may have been applied.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use md5::{Digest as _, Md5};
use reqwest::StatusCode;
use reqwest::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use rusty_s3::Method;

use crate::fault::Fault;
use crate::store::{Question, Store};
use domicile_ledger::failure::{TargetError, FailureReason};

/// Size limit of an object that is read with its ETag.
const MOST: usize = 1 << 20;

impl Store {
    /// Returns an object's content and ETag, or `None` if the object does not exist.
    pub async fn tagged(&self, object: &str) -> Result<Option<(Vec<u8>, String)>, Fault> {
        let question = Question::object(object, "read objects (s3:GetObject)");
        let request = self.request(question)?;
        let reply = self.http().ask_at_most(request, MOST).await?;
        let reply = reply.ok_or_else(|| {
            TargetError::new(
                FailureReason::Protocol,
                "the object exceeds the size limit of 1 MiB",
            )
        })?;
        if !reply.status.is_success() {
            return match self.understand(reply.status, &reply.body, question) {
                Err(fault) if fault.is_gone() => Ok(None),
                other => other.map(|_| None),
            };
        }
        let tag = reply.headers.get(ETAG).and_then(|tag| tag.to_str().ok());
        let tag = tag.ok_or_else(|| {
            TargetError::new(
                FailureReason::Protocol,
                "the object store returned the object without an ETag header",
            )
        })?;
        Ok(Some((reply.body, tag.to_owned())))
    }

    /// Writes an object if its ETag is still `etag`, or, without an ETag, if the object does not
    /// exist. Returns `false` if another writer came first. After an error, the write may have been
    /// applied.
    pub async fn exchange(
        &self,
        object: &str,
        tag: Option<&str>,
        bytes: &Bytes,
    ) -> Result<bool, Fault> {
        let question = Question {
            method: Method::Put,
            ..Question::object(object, "write objects (s3:PutObject)")
        };
        let digest = STANDARD.encode(Md5::digest(bytes));
        let url = self.signed(question, Some(&digest))?;
        let request = self.http().client().put(url).header("content-md5", &digest);
        let request = match tag {
            Some(tag) => request.header(IF_MATCH, tag),
            None => request.header(IF_NONE_MATCH, "*"),
        };
        let reply = self.http().ask(request.body(bytes.clone())).await?;
        match reply.status {
            status if status.is_success() => Ok(true),
            // 412: the ETag has changed. 409: a concurrent write conflicted with this one.
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT => Ok(false),
            // The object was deleted.
            StatusCode::NOT_FOUND if tag.is_some() => Ok(false),
            status => self
                .understand(status, &reply.body, question)
                .map(|_| false),
        }
    }
}
