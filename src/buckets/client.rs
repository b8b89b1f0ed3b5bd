//! Signs and sends S3 requests to one bucket, and retries them while the object store is busy.
//!
//! URLs are never logged or included in errors, because they contain object keys and a signature.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use domicile_api::rights_targets::ObjectStore;
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use reqwest::header::{CONTENT_TYPE, RANGE};
use reqwest::{RequestBuilder, StatusCode};
use rusty_s3::{Bucket, Method, UrlStyle, signing};
use tokio::sync::OnceCell;

use crate::error::{RequestContext, S3Error, classify_error};
use crate::http::{HttpClient, StreamingResponse};
use crate::object_id::ObjectVersion;
use crate::response::validate_response;
use crate::xml::XmlElement;
use domicile_shared::backoff::Backoff;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Validity of a signature. Object stores tolerate the same amount of clock skew.
const SIGNATURE_TTL_SECONDS: u64 = 900;
/// Reading an error response stops after this many bytes.
const MAX_ERROR_BODY_BYTES: usize = 1 << 16;
/// Maximum number of attempts while the object store is busy.
const MAX_ATTEMPTS: u32 = 4;
const BUSY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(300), Duration::from_millis(1200)).with_jitter();
/// Host suffixes of Amazon S3, which reports its bucket configuration reliably and supports
/// virtual-hosted-style URLs.
const AWS_HOST_SUFFIXES: [&str; 3] = [".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu"];

/// The host of Google Cloud Storage.
const GCS_HOST: &str = "storage.googleapis.com";

/// A client for one bucket, with a fixed set of credentials.
pub struct ObjectStoreClient {
    bucket: Bucket,
    access_key_id: String,
    secret_access_key: String,
    http: HttpClient,
    /// Whether the endpoint is Amazon S3.
    pub is_aws: bool,
    /// Whether the endpoint is Google Cloud Storage, which has its own format for version listings.
    pub is_gcs: bool,
    /// Whether the bucket is known never to have had versioning. A client from `for_one_batch`
    /// queries this once. Any other client holds `false`, because versioning can be enabled at any
    /// time.
    unversioned: OnceCell<bool>,
    /// Whether the access key is assumed to have permission to read objects. Cleared after the
    /// first denial.
    may_read_objects: AtomicBool,
}

/// An unsigned S3 request.
#[derive(Clone, Copy)]
pub struct S3Request<'a> {
    pub method: Method,
    /// The object key, or `None` for a bucket-level request.
    pub object: Option<&'a str>,
    /// Query parameters.
    pub query: &'a [(&'a str, &'a str)],
    /// XML request body.
    pub body: Option<&'a str>,
    /// Description of the operation for error messages, with the permission that it requires.
    pub operation: &'a str,
}

impl<'a> S3Request<'a> {
    /// Creates a bucket-level GET request.
    pub fn get(query: &'a [(&'a str, &'a str)], operation: &'a str) -> Self {
        Self {
            method: Method::Get,
            object: None,
            query,
            body: None,
            operation,
        }
    }

    /// Creates a request for an object's content.
    pub fn get_object(object: &'a str, operation: &'a str) -> Self {
        Self {
            object: Some(object),
            ..Self::get(&[], operation)
        }
    }
}

impl ObjectStoreClient {
    /// Creates a client from the bucket's settings and an access key. Fails if the endpoint is not
    /// a valid URL.
    pub fn new(
        config: &ObjectStore,
        key_id: &str,
        secret: &str,
        http: HttpClient,
    ) -> Result<Self, TargetError> {
        let (bucket, is_aws) = resolve_bucket(config).ok_or_else(|| {
            TargetError::new(
                FailureReason::Missing,
                "the object store endpoint is not a valid URL",
            )
        })?;
        let host = bucket.base_url().host_str();
        let is_gcs = host.is_some_and(|host| host.ends_with(GCS_HOST));
        Ok(Self {
            bucket,
            is_gcs,
            access_key_id: key_id.trim().to_owned(),
            secret_access_key: secret.trim().to_owned(),
            http,
            is_aws,
            unversioned: OnceCell::new_with(Some(false)),
            may_read_objects: AtomicBool::new(true),
        })
    }

    /// Marks the client as short-lived, so that versioning is assumed not to change. The client
    /// then checks versioning once, and looks up objects in an unversioned bucket with a cheaper
    /// request.
    #[must_use]
    pub fn for_one_batch(self) -> Self {
        Self {
            unversioned: OnceCell::new(),
            ..self
        }
    }

    pub(crate) fn http(&self) -> &HttpClient {
        &self.http
    }

    /// Returns the bucket's name.
    pub fn bucket_name(&self) -> &str {
        self.bucket.name()
    }

    /// Returns the region that requests are signed for.
    pub fn region(&self) -> &str {
        self.bucket.region()
    }

    /// Sends a request and parses its XML response, retrying with backoff while the object store is
    /// busy.
    pub async fn send(&self, request: S3Request<'_>) -> Result<XmlElement, S3Error> {
        let mut retry = AttemptCounter::default();
        loop {
            let result = self.send_once(request).await;
            if !retry.should_retry(&result).await {
                return result;
            }
        }
    }

    /// Like [`Self::send`], but streams the response body.
    pub async fn send_streaming(
        &self,
        request: S3Request<'_>,
    ) -> Result<StreamingResponse, S3Error> {
        self.send_ranged(request, None).await
    }

    /// Like `send_streaming`, with an optional value for the HTTP `Range` header.
    async fn send_ranged(
        &self,
        request: S3Request<'_>,
        range: Option<&str>,
    ) -> Result<StreamingResponse, S3Error> {
        let mut retry = AttemptCounter::default();
        loop {
            let result = self.send_ranged_once(request, range).await;
            if !retry.should_retry(&result).await {
                return result;
            }
        }
    }

    /// Writes an object atomically. After an error, the object may still have been written.
    pub async fn put(&self, object: &str, bytes: &Bytes) -> Result<(), S3Error> {
        let s3_request = S3Request {
            method: Method::Put,
            ..S3Request::get_object(object, "write objects (s3:PutObject)")
        };
        // The object store verifies the body against the digest. Buckets with Object Lock require
        // it.
        let digest = STANDARD.encode(Md5::digest(bytes));
        let mut retry = AttemptCounter::default();
        loop {
            let url = self.signed_url(s3_request, Some(&digest))?;
            let request = self.http.client().put(url);
            let request = request.header("content-md5", &digest).body(bytes.clone());
            let result = match self.http.send(request).await {
                Ok(response) if response.status.is_success() => Ok(()),
                Ok(response) => self
                    .parse_response(response.status, &response.body, s3_request)
                    .map(drop),
                Err(failure) => Err(failure.into()),
            };
            if !retry.should_retry(&result).await {
                return result;
            }
        }
    }

    async fn send_once(&self, request: S3Request<'_>) -> Result<XmlElement, S3Error> {
        let response = self.http.send(self.build_request(request)?).await?;
        self.parse_response(response.status, &response.body, request)
    }

    /// Returns whether an object exists, with a request that costs less than a listing. Returns
    /// `None` if the caller must list instead: the bucket may have versions, or the read was
    /// refused.
    pub async fn object_exists(&self, object: &str) -> Result<Option<bool>, S3Error> {
        let unversioned = self
            .unversioned
            .get_or_try_init(|| self.was_never_versioned());
        if !self.may_read_objects.load(Ordering::Relaxed) || !*unversioned.await? {
            return Ok(None);
        }
        let request = S3Request::get_object(object, "read objects (s3:GetObject)");
        match self.send_ranged(request, Some("bytes=0-0")).await {
            Ok(mut response) => {
                // Read the body so that the connection can be reused.
                response.next_chunk().await?;
                Ok(Some(true))
            }
            // The object exists but is empty.
            Err(error) if error.code == "InvalidRange" => Ok(Some(true)),
            Err(error) if error.code == "NoSuchKey" => Ok(Some(false)),
            Err(error) if error.failure.reason == FailureReason::Refused => {
                if error.code == "AccessDenied" {
                    self.may_read_objects.store(false, Ordering::Relaxed);
                }
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether a version was replicated to another bucket, even by a rule that has since
    /// been removed. Returns `None` if the access key cannot read the replication status.
    pub async fn was_replicated(
        &self,
        version: &ObjectVersion,
    ) -> Result<Option<bool>, TargetError> {
        let unversioned = self
            .unversioned
            .get_or_try_init(|| self.was_never_versioned());
        // Replication requires versioning.
        if *unversioned.await? {
            return Ok(Some(false));
        }
        if !self.may_read_objects.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let id = version.id.as_deref().map(|id| ("versionId", id));
        let query: Vec<(&str, &str)> = id.into_iter().collect();
        let s3_request = S3Request {
            method: Method::Head,
            query: &query,
            ..S3Request::get_object(
                &version.object,
                "read object versions (s3:GetObjectVersion)",
            )
        };
        let Ok(request) = self.build_request(s3_request) else {
            return Ok(None);
        };
        let response = self.http.send(request).await?;
        if response.status == StatusCode::FORBIDDEN {
            self.may_read_objects.store(false, Ordering::Relaxed);
        }
        if !response.status.is_success() {
            return Ok(None);
        }
        // The header is missing if no replication rule applied to the version.
        let status = response.headers.get("x-amz-replication-status");
        Ok(Some(status.is_some_and(|status| status != "FAILED")))
    }

    /// Returns whether the bucket reports that versioning was never enabled. An object store that
    /// cannot report its versioning status is assumed to have versions.
    async fn was_never_versioned(&self) -> Result<bool, S3Error> {
        let operation = "read the versioning configuration (s3:GetBucketVersioning)";
        match self
            .send(S3Request::get(&[("versioning", "")], operation))
            .await
        {
            Ok(response) => Ok(response.child_text("Status").is_empty()),
            Err(error)
                if matches!(
                    error.failure.reason,
                    FailureReason::Refused | FailureReason::Protocol
                ) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn send_ranged_once(
        &self,
        s3_request: S3Request<'_>,
        range: Option<&str>,
    ) -> Result<StreamingResponse, S3Error> {
        let mut request = self.build_request(s3_request)?;
        if let Some(range) = range {
            request = request.header(RANGE, range);
        }
        let mut stream = self.http.send_streaming(request).await?;
        if stream.status.is_success() {
            return Ok(stream);
        }
        let mut body = Vec::new();
        while let Some(chunk) = stream.next_chunk().await? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_ERROR_BODY_BYTES {
                break;
            }
        }
        let parsed = self.parse_response(stream.status, &body, s3_request);
        Err(parsed
            .err()
            .unwrap_or_else(|| protocol_failure(INVALID_RESPONSE_MESSAGE).into()))
    }

    /// Builds the signed HTTP request.
    pub(crate) fn build_request(
        &self,
        s3_request: S3Request<'_>,
    ) -> Result<RequestBuilder, TargetError> {
        let digest = s3_request
            .body
            .map(|body| STANDARD.encode(Md5::digest(body)));
        let url = self.signed_url(s3_request, digest.as_deref())?;
        let method = match s3_request.method {
            Method::Post => reqwest::Method::POST,
            Method::Delete => reqwest::Method::DELETE,
            Method::Put => reqwest::Method::PUT,
            Method::Get => reqwest::Method::GET,
            Method::Head => reqwest::Method::HEAD,
        };
        let mut request = self.http.client().request(method, url);
        if let (Some(body), Some(digest)) = (s3_request.body, &digest) {
            request = request
                .header(CONTENT_TYPE, "application/xml")
                .header("content-md5", digest)
                .body(body.to_owned());
        }
        Ok(request)
    }

    /// Returns the presigned URL of a request. `digest` is the base64 MD5 of the body, if there is
    /// one. Fails for an object key that a URL cannot address.
    pub(crate) fn signed_url(
        &self,
        request: S3Request<'_>,
        digest: Option<&str>,
    ) -> Result<reqwest::Url, TargetError> {
        // The signing crate uses a different version of jiff, so convert through a string.
        let now = Timestamp::now().to_string().parse();
        let now = now.map_err(|_| {
            protocol_failure("failed to sign an S3 API call: the pod's system time is invalid")
        })?;
        let mut query = request.query.to_vec();
        query.sort_unstable();
        let url = match request.object {
            // URL normalization would address a different object, possibly another data subject's.
            Some(object) if !is_url_addressable(object) => {
                let message = "an object cannot be addressed by URL because its key contains a . or .. path segment; if it belongs to the \
                     data subject, export or delete it manually";
                return Err(TargetError::new(FailureReason::Refused, message));
            }
            Some(object) => self.bucket.object_url(object),
            None => self.bucket.base_url().clone(),
        };
        Ok(signing::sign(
            &now,
            request.method,
            url,
            &self.access_key_id,
            &self.secret_access_key,
            None,
            self.bucket.region(),
            SIGNATURE_TTL_SECONDS,
            query.iter().copied(),
            digest.map(|digest| ("content-md5", digest)).into_iter(),
        ))
    }

    /// Parses a complete response into its XML document or an error.
    pub(crate) fn parse_response(
        &self,
        status: StatusCode,
        body: &[u8],
        request: S3Request<'_>,
    ) -> Result<XmlElement, S3Error> {
        let document = XmlElement::parse(body);
        let context = RequestContext {
            bucket: self.bucket.name(),
            region: self.bucket.region(),
            operation: request.operation,
        };
        match document {
            // S3 can return an error document with a success status.
            Some(document) if status.is_success() && document.name != "Error" => {
                validate_response(document, request.query, context, self.is_gcs)
            }
            None if status.is_success() && body.is_empty() => {
                validate_response(XmlElement::default(), request.query, context, self.is_gcs)
            }
            None if status.is_success() => Err(protocol_failure(INVALID_RESPONSE_MESSAGE).into()),
            document => {
                let mut error = classify_error(status, &document.unwrap_or_default(), context);
                if error.code.is_empty() {
                    let _ = write!(error.code, "{}", status.as_u16());
                }
                Err(error)
            }
        }
    }
}

const INVALID_RESPONSE_MESSAGE: &str =
    "the endpoint did not return a valid S3 response; check the endpoint URL";

fn protocol_failure(message: &str) -> TargetError {
    TargetError::new(FailureReason::Protocol, message).mark_maybe_applied()
}

/// Counts the attempts of one request.
#[derive(Default)]
struct AttemptCounter(u32);

impl AttemptCounter {
    /// Returns whether to retry, and if so, first sleeps for a jittered exponential backoff.
    async fn should_retry<T>(&mut self, result: &Result<T, S3Error>) -> bool {
        self.0 += 1;
        // An empty code means that there was no response, so the attempt has already waited for
        // one.
        let busy = result
            .as_ref()
            .is_err_and(|f| f.failure.reason == FailureReason::Unreachable && !f.code.is_empty());
        if !busy || self.0 == MAX_ATTEMPTS {
            return false;
        }
        tokio::time::sleep(BUSY_BACKOFF.delay_after(self.0)).await;
        true
    }
}

/// Returns the bucket with its URL style, and whether the endpoint is Amazon S3.
///
/// Virtual-hosted style is used for Amazon S3 and for endpoints whose host starts with the bucket
/// name, and path style otherwise. A Kubernetes Service that has the same name as its bucket also
/// uses path style.
fn resolve_bucket(config: &ObjectStore) -> Option<(Bucket, bool)> {
    let region = &config.signing_region;
    let domain = match region.split('-').next() {
        Some("cn") => "com.cn",
        // The European Sovereign Cloud.
        Some("eusc") => "eu",
        _ => "com",
    };
    let default_endpoint = || format!("https://s3.{region}.amazonaws.{domain}");
    let endpoint = config.endpoint.clone().unwrap_or_else(default_endpoint);
    let mut endpoint = endpoint.parse::<reqwest::Url>().ok()?;
    let host = endpoint.host_str()?.to_owned();
    let bucket_label = format!("{}.", config.bucket);
    let domain = host
        .strip_prefix(&bucket_label)
        .filter(|rest| !is_service_domain(rest));
    let host_has_bucket = domain.is_some();
    endpoint.set_host(domain.or(Some(&host))).ok()?;
    let is_aws = AWS_HOST_SUFFIXES
        .iter()
        .any(|suffix| host.ends_with(suffix));
    // Amazon's wildcard certificate does not cover bucket names that contain a dot.
    let style = if host_has_bucket || is_aws && !config.bucket.contains('.') {
        UrlStyle::VirtualHost
    } else {
        UrlStyle::Path
    };
    let bucket = Bucket::new(endpoint, style, config.bucket.clone(), region.clone());
    Some((bucket.ok()?, is_aws))
}

/// Returns whether the host after its first label has the form of a Service's domain: `NAMESPACE`,
/// `NAMESPACE.svc` or `NAMESPACE.svc.cluster.local`.
fn is_service_domain(rest: &str) -> bool {
    rest.split('.').nth(1).is_none_or(|part| part == "svc")
}

/// Returns whether a URL can address this key. URL normalization would resolve `.` and `..`
/// segments to a different key.
fn is_url_addressable(object: &str) -> bool {
    !object.split('/').any(|part| matches!(part, "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_dot_segments_are_not_addressable() {
        for object in ["uploads/12/../13/photo.png", "..", "uploads/12/./a"] {
            assert!(!is_url_addressable(object), "{object}");
        }
        for object in ["uploads/12/a..b", "uploads/12/.hidden", "a//b", "%2e%2e/a"] {
            assert!(is_url_addressable(object), "{object}");
        }
    }

    #[test]
    fn selects_url_style_by_endpoint() {
        let url = |bucket: &str, endpoint: Option<&str>, region: &str| {
            let config = ObjectStore {
                bucket: bucket.into(),
                endpoint: endpoint.map(str::to_owned),
                signing_region: region.into(),
                prefixes: Vec::new(),
                objects: Vec::new(),
                listed: Vec::new(),
            };
            let (bucket, is_aws) = resolve_bucket(&config).unwrap();
            (bucket.base_url().to_string(), is_aws)
        };
        for (bucket, endpoint, region, expected, is_aws) in [
            (
                "photos",
                None,
                "eu-west-1",
                "https://photos.s3.eu-west-1.amazonaws.com/",
                true,
            ),
            (
                "my.photos",
                None,
                "eu-west-1",
                "https://s3.eu-west-1.amazonaws.com/my.photos/",
                true,
            ),
            (
                "photos",
                None,
                "cn-north-1",
                "https://photos.s3.cn-north-1.amazonaws.com.cn/",
                true,
            ),
            (
                "photos",
                None,
                "eusc-de-east-1",
                "https://photos.s3.eusc-de-east-1.amazonaws.eu/",
                true,
            ),
            (
                "photos",
                Some("http://minio.shop.svc:9000/"),
                "us-east-1",
                "http://minio.shop.svc:9000/photos/",
                false,
            ),
            (
                "photos",
                Some("http://photos.shop.svc:9000"),
                "us-east-1",
                "http://photos.shop.svc:9000/photos/",
                false,
            ),
            (
                "photos",
                Some("http://photos.shop:9000"),
                "us-east-1",
                "http://photos.shop:9000/photos/",
                false,
            ),
            (
                "photos",
                Some("http://10.0.0.7"),
                "r",
                "http://10.0.0.7/photos/",
                false,
            ),
            (
                "photos",
                Some("https://photos.store.example.org"),
                "r",
                "https://photos.store.example.org/",
                false,
            ),
            (
                "photos",
                Some("https://photos-2.example.org"),
                "r",
                "https://photos-2.example.org/photos/",
                false,
            ),
        ] {
            assert_eq!(url(bucket, endpoint, region), (expected.into(), is_aws));
        }
    }
}
