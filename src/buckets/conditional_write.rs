//! Implements compare-and-swap on an S3 object that has several writers: read the object with its
//! ETag, then write it only if the ETag is unchanged (`If-Match`).
//!
//! Requests are never retried here, because a write with an unknown outcome may have been applied.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use md5::{Digest as _, Md5};
use reqwest::StatusCode;
use reqwest::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use rusty_s3::Method;

use crate::client::{ObjectStoreClient, S3Request};
use crate::error::S3Error;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Size limit of an object that is read with its ETag.
const MAX_OBJECT_BYTES: usize = 1 << 20;

impl ObjectStoreClient {
    /// Returns an object's content and ETag, or `None` if the object does not exist.
    pub async fn get_with_etag(&self, object: &str) -> Result<Option<(Vec<u8>, String)>, S3Error> {
        let s3_request = S3Request::get_object(object, "read objects (s3:GetObject)");
        let request = self.build_request(s3_request)?;
        let response = self
            .http()
            .send_with_size_limit(request, MAX_OBJECT_BYTES)
            .await?;
        let response = response.ok_or_else(|| {
            TargetError::new(
                FailureReason::Protocol,
                "the object exceeds the size limit of 1 MiB",
            )
        })?;
        if !response.status.is_success() {
            return match self.parse_response(response.status, &response.body, s3_request) {
                Err(error) if error.is_not_found() => Ok(None),
                other => other.map(|_| None),
            };
        }
        let etag = response
            .headers
            .get(ETAG)
            .and_then(|etag| etag.to_str().ok());
        let etag = etag.ok_or_else(|| {
            TargetError::new(
                FailureReason::Protocol,
                "the object store returned the object without an ETag header",
            )
        })?;
        Ok(Some((response.body, etag.to_owned())))
    }

    /// Writes an object if its ETag is still `etag`, or, without an ETag, if the object does not
    /// exist. Returns `false` if another writer came first. After an error, the write may have been
    /// applied.
    pub async fn compare_and_swap(
        &self,
        object: &str,
        etag: Option<&str>,
        bytes: &Bytes,
    ) -> Result<bool, S3Error> {
        let s3_request = S3Request {
            method: Method::Put,
            ..S3Request::get_object(object, "write objects (s3:PutObject)")
        };
        let digest = STANDARD.encode(Md5::digest(bytes));
        let url = self.signed_url(s3_request, Some(&digest))?;
        let request = self.http().client().put(url).header("content-md5", &digest);
        let request = match etag {
            Some(etag) => request.header(IF_MATCH, etag),
            None => request.header(IF_NONE_MATCH, "*"),
        };
        let response = self.http().send(request.body(bytes.clone())).await?;
        match response.status {
            status if status.is_success() => Ok(true),
            // 412: the ETag has changed. 409: a concurrent write conflicted with this one.
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT => Ok(false),
            // The object was deleted.
            StatusCode::NOT_FOUND if etag.is_some() => Ok(false),
            status => self
                .parse_response(status, &response.body, s3_request)
                .map(|_| false),
        }
    }
}
