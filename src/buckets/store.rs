//! Signs and sends S3 requests to one bucket, and retries them while the object store is busy.
//!
//! URLs are never logged or included in errors, because they contain object keys and a signature.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use domicile_ledger::workflow_file::ObjectStore;
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use reqwest::header::{CONTENT_TYPE, RANGE};
use reqwest::{RequestBuilder, StatusCode};
use rusty_s3::{Bucket, Method, UrlStyle, signing};
use tokio::sync::OnceCell;

use crate::answers::accept;
use crate::fault::{Asked, Fault, fault};
use crate::http::{Http, Stream};
use crate::objects::Version;
use crate::xml::Element;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Validity of a signature. Object stores tolerate the same amount of clock skew.
const SIGNED_FOR: u64 = 900;
/// Reading an error response stops after this many bytes.
const LONGEST_ERROR: usize = 1 << 16;
/// Maximum number of attempts while the object store is busy.
const TRIES: u32 = 4;
/// Host suffixes of Amazon S3, which reports its bucket configuration reliably and supports
/// virtual-hosted-style URLs.
const AMAZON: [&str; 3] = [".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu"];

/// The host of Google Cloud Storage.
const GOOGLE: &str = "storage.googleapis.com";

/// A client for one bucket, with a fixed set of credentials.
pub struct Store {
    bucket: Bucket,
    key: String,
    secret: String,
    http: Http,
    /// Whether the endpoint is Amazon S3.
    pub amazon: bool,
    /// Whether the endpoint is Google Cloud Storage, which has its own format for version listings.
    pub google: bool,
    /// Whether the bucket reports that versioning was never enabled. Versioning can be enabled at
    /// any time, so this is preset to `false` unless the client is used for a single batch.
    unversioned: OnceCell<bool>,
    /// Cleared once the access key has been denied reading an object.
    may_read: AtomicBool,
}

/// An unsigned S3 request.
#[derive(Clone, Copy)]
pub struct Question<'a> {
    pub method: Method,
    /// The object key, or `None` for a bucket-level request.
    pub object: Option<&'a str>,
    /// Query parameters.
    pub query: &'a [(&'a str, &'a str)],
    /// XML request body.
    pub body: Option<&'a str>,
    /// Description of the operation for error messages, with the permission that it requires.
    pub doing: &'a str,
}

impl<'a> Question<'a> {
    /// Creates a bucket-level GET request.
    pub fn get(query: &'a [(&'a str, &'a str)], doing: &'a str) -> Self {
        Self {
            method: Method::Get,
            object: None,
            query,
            body: None,
            doing,
        }
    }

    /// Creates a request for an object's content.
    pub fn object(object: &'a str, doing: &'a str) -> Self {
        Self {
            object: Some(object),
            ..Self::get(&[], doing)
        }
    }
}

impl Store {
    /// Creates a client from the bucket's settings and an access key. Fails if the endpoint is not
    /// a valid URL.
    pub fn new(
        place: &ObjectStore,
        (key, secret): (&str, &str),
        http: Http,
    ) -> Result<Self, TargetError> {
        let (bucket, amazon) = bucket(place).ok_or_else(|| {
            TargetError::new(
                FailureReason::Missing,
                "the object store endpoint is not a valid URL",
            )
        })?;
        let host = bucket.base_url().host_str();
        let google = host.is_some_and(|host| host.ends_with(GOOGLE));
        Ok(Self {
            bucket,
            google,
            key: key.trim().to_owned(),
            secret: secret.trim().to_owned(),
            http,
            amazon,
            unversioned: OnceCell::new_with(Some(false)),
            may_read: AtomicBool::new(true),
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

    pub(crate) fn http(&self) -> &Http {
        &self.http
    }

    /// Returns the bucket's name.
    pub fn name(&self) -> &str {
        self.bucket.name()
    }

    /// Returns the region that requests are signed for.
    pub fn region(&self) -> &str {
        self.bucket.region()
    }

    /// Sends a request and parses its XML response, retrying with backoff while the object store is
    /// busy.
    pub async fn ask(&self, question: Question<'_>) -> Result<Element, Fault> {
        let mut tries = Tries::default();
        loop {
            let answer = self.ask_once(question).await;
            if !tries.again(&answer).await {
                return answer;
            }
        }
    }

    /// Like [`Self::send`], but streams the response body.
    pub async fn read(&self, question: Question<'_>) -> Result<Stream, Fault> {
        self.read_part(question, None).await
    }

    async fn read_part(&self, question: Question<'_>, part: Option<&str>) -> Result<Stream, Fault> {
        let mut tries = Tries::default();
        loop {
            let answer = self.read_once(question, part).await;
            if !tries.again(&answer).await {
                return answer;
            }
        }
    }

    /// Writes an object atomically. After an error, the object may still have been written.
    pub async fn put(&self, object: &str, bytes: &Bytes) -> Result<(), Fault> {
        let question = Question {
            method: Method::Put,
            ..Question::object(object, "write objects (s3:PutObject)")
        };
        // The object store verifies the body against the digest. Buckets with Object Lock require
        // it.
        let digest = STANDARD.encode(Md5::digest(bytes));
        let mut tries = Tries::default();
        loop {
            let url = self.signed(question, Some(&digest))?;
            let request = self.http.client().put(url);
            let request = request.header("content-md5", &digest).body(bytes.clone());
            let answer = match self.http.ask(request).await {
                Ok(reply) if reply.status.is_success() => Ok(()),
                Ok(reply) => self
                    .understand(reply.status, &reply.body, question)
                    .map(drop),
                Err(failure) => Err(failure.into()),
            };
            if !tries.again(&answer).await {
                return answer;
            }
        }
    }

    async fn ask_once(&self, question: Question<'_>) -> Result<Element, Fault> {
        let reply = self.http.ask(self.request(question)?).await?;
        self.understand(reply.status, &reply.body, question)
    }

    /// Returns whether an object exists in a bucket that was never versioned. This request costs
    /// less than a listing. Returns `None` if only a listing can determine the result.
    pub async fn has_object(&self, object: &str) -> Result<Option<bool>, Fault> {
        let unversioned = self.unversioned.get_or_try_init(|| self.has_no_versions());
        if !self.may_read.load(Ordering::Relaxed) || !*unversioned.await? {
            return Ok(None);
        }
        let question = Question::object(object, "read objects (s3:GetObject)");
        match self.read_part(question, Some("bytes=0-0")).await {
            Ok(mut byte) => {
                // Read the body so that the connection can be reused.
                byte.next().await?;
                Ok(Some(true))
            }
            // The object exists but is empty.
            Err(fault) if fault.code == "InvalidRange" => Ok(Some(true)),
            Err(fault) if fault.code == "NoSuchKey" => Ok(Some(false)),
            Err(fault) if fault.failure.reason == FailureReason::Refused => {
                if fault.code == "AccessDenied" {
                    self.may_read.store(false, Ordering::Relaxed);
                }
                Ok(None)
            }
            Err(fault) => Err(fault),
        }
    }

    /// Returns whether a version was replicated to another bucket, even by a rule that has since
    /// been removed. Returns `None` if the access key cannot read the replication status.
    pub async fn was_copied(&self, version: &Version) -> Result<Option<bool>, TargetError> {
        let unversioned = self.unversioned.get_or_try_init(|| self.has_no_versions());
        // Replication requires versioning.
        if *unversioned.await? {
            return Ok(Some(false));
        }
        if !self.may_read.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let id = version.id.as_deref().map(|id| ("versionId", id));
        let query: Vec<(&str, &str)> = id.into_iter().collect();
        let question = Question {
            method: Method::Head,
            query: &query,
            ..Question::object(
                &version.object,
                "read object versions (s3:GetObjectVersion)",
            )
        };
        let Ok(request) = self.request(question) else {
            return Ok(None);
        };
        let reply = self.http.ask(request).await?;
        if reply.status == StatusCode::FORBIDDEN {
            self.may_read.store(false, Ordering::Relaxed);
        }
        if !reply.status.is_success() {
            return Ok(None);
        }
        // The header is missing if no replication rule applied to the version.
        let status = reply.headers.get("x-amz-replication-status");
        Ok(Some(status.is_some_and(|status| status != "FAILED")))
    }

    /// Returns whether the bucket reports that versioning was never enabled. An object store that
    /// cannot report this may have versions.
    async fn has_no_versions(&self) -> Result<bool, Fault> {
        let doing = "read the versioning configuration (s3:GetBucketVersioning)";
        match self.ask(Question::get(&[("versioning", "")], doing)).await {
            Ok(answer) => Ok(answer.text_of("Status").is_empty()),
            Err(fault) if matches!(fault.failure.reason, FailureReason::Refused | FailureReason::Protocol) => {
                Ok(false)
            }
            Err(fault) => Err(fault),
        }
    }

    async fn read_once(&self, question: Question<'_>, part: Option<&str>) -> Result<Stream, Fault> {
        let mut request = self.request(question)?;
        if let Some(part) = part {
            request = request.header(RANGE, part);
        }
        let mut stream = self.http.begin(request).await?;
        if stream.status.is_success() {
            return Ok(stream);
        }
        let mut body = Vec::new();
        while let Some(piece) = stream.next().await? {
            body.extend_from_slice(&piece);
            if body.len() > LONGEST_ERROR {
                break;
            }
        }
        let refused = self.understand(stream.status, &body, question);
        Err(refused.err().unwrap_or_else(|| protocol(NO_S3).into()))
    }

    /// Builds the signed HTTP request.
    pub(crate) fn request(&self, question: Question<'_>) -> Result<RequestBuilder, TargetError> {
        let digest = question.body.map(|body| STANDARD.encode(Md5::digest(body)));
        let url = self.signed(question, digest.as_deref())?;
        let method = match question.method {
            Method::Post => reqwest::Method::POST,
            Method::Delete => reqwest::Method::DELETE,
            Method::Put => reqwest::Method::PUT,
            Method::Get => reqwest::Method::GET,
            Method::Head => reqwest::Method::HEAD,
        };
        let mut request = self.http.client().request(method, url);
        if let (Some(body), Some(digest)) = (question.body, &digest) {
            request = request
                .header(CONTENT_TYPE, "application/xml")
                .header("content-md5", digest)
                .body(body.to_owned());
        }
        Ok(request)
    }

    pub(crate) fn signed(
        &self,
        question: Question<'_>,
        digest: Option<&str>,
    ) -> Result<reqwest::Url, TargetError> {
        // The signing crate uses a different version of jiff, so convert through a string.
        let now = Timestamp::now().to_string().parse();
        let now = now.map_err(|_| {
            protocol("failed to sign an S3 API call: the pod's system time is invalid")
        })?;
        let mut query = question.query.to_vec();
        query.sort_unstable();
        let url = match question.object {
            // URL normalization would address a different object, possibly another data subject's.
            Some(object) if !has_url(object) => {
                let words = "an object cannot be addressed by URL because its key contains a . or .. path segment; if it belongs to the \
                     data subject, export or delete it manually";
                return Err(TargetError::new(FailureReason::Refused, words));
            }
            Some(object) => self.bucket.object_url(object),
            None => self.bucket.base_url().clone(),
        };
        Ok(signing::sign(
            &now,
            question.method,
            url,
            &self.key,
            &self.secret,
            None,
            self.bucket.region(),
            SIGNED_FOR,
            query.iter().copied(),
            digest.map(|digest| ("content-md5", digest)).into_iter(),
        ))
    }

    /// Parses a complete response into its XML document or an error.
    pub(crate) fn understand(
        &self,
        status: StatusCode,
        body: &[u8],
        question: Question<'_>,
    ) -> Result<Element, Fault> {
        let answer = Element::parse(body);
        let who = (self.bucket.name(), question.doing, self.google);
        let asked = Asked {
            bucket: self.bucket.name(),
            region: self.bucket.region(),
            doing: question.doing,
        };
        match answer {
            // S3 can return an error document with a success status.
            Some(answer) if status.is_success() && answer.name != "Error" => {
                accept(answer, question.query, who)
            }
            None if status.is_success() && body.is_empty() => {
                accept(Element::default(), question.query, who)
            }
            None if status.is_success() => Err(protocol(NO_S3).into()),
            answer => {
                let mut fault = fault(status, &answer.unwrap_or_default(), asked);
                if fault.code.is_empty() {
                    let _ = write!(fault.code, "{}", status.as_u16());
                }
                Err(fault)
            }
        }
    }
}

const NO_S3: &str = "the endpoint did not return a valid S3 response; check the endpoint URL";

fn protocol(words: &str) -> TargetError {
    TargetError::new(FailureReason::Protocol, words).mark_maybe_applied()
}

/// Counts the attempts of one request.
#[derive(Default)]
struct Tries(u32);

impl Tries {
    /// Returns whether to retry, and if so, first sleeps for a jittered exponential backoff.
    async fn again<T>(&mut self, answer: &Result<T, Fault>) -> bool {
        self.0 += 1;
        // An empty code means that there was no response, so the attempt has already waited for
        // one.
        let busy = answer
            .as_ref()
            .is_err_and(|f| f.failure.reason == FailureReason::Unreachable && !f.code.is_empty());
        if !busy || self.0 == TRIES {
            return false;
        }
        let pause = rand::random_range(50..150) << self.0;
        tokio::time::sleep(Duration::from_millis(pause)).await;
        true
    }
}

/// Returns the bucket with its URL style, and whether the endpoint is Amazon S3.
///
/// Virtual-hosted style is used for Amazon S3 and for endpoints whose host starts with the bucket
/// name, and path style otherwise. A Kubernetes Service that has the same name as its bucket also
/// uses path style.
fn bucket(place: &ObjectStore) -> Option<(Bucket, bool)> {
    let region = &place.signing_region;
    let domain = match region.split('-').next() {
        Some("cn") => "com.cn",
        // The European Sovereign Cloud.
        Some("eusc") => "eu",
        _ => "com",
    };
    let of_region = || format!("https://s3.{region}.amazonaws.{domain}");
    let endpoint = place.endpoint.clone().unwrap_or_else(of_region);
    let mut endpoint = endpoint.parse::<reqwest::Url>().ok()?;
    let host = endpoint.host_str()?.to_owned();
    let own = format!("{}.", place.bucket);
    let domain = host.strip_prefix(&own).filter(|rest| !is_service(rest));
    let named = domain.is_some();
    endpoint.set_host(domain.or(Some(&host))).ok()?;
    let amazon = AMAZON.iter().any(|of| host.ends_with(of));
    // Amazon's wildcard certificate does not cover bucket names that contain a dot.
    let style = if named || amazon && !place.bucket.contains('.') {
        UrlStyle::VirtualHost
    } else {
        UrlStyle::Path
    };
    let bucket = Bucket::new(endpoint, style, place.bucket.clone(), region.clone());
    Some((bucket.ok()?, amazon))
}

/// Returns whether the host after its first label has the form of a Service's domain: `NAMESPACE`,
/// `NAMESPACE.svc` or `NAMESPACE.svc.cluster.local`.
fn is_service(rest: &str) -> bool {
    rest.split('.').nth(1).is_none_or(|part| part == "svc")
}

/// Returns whether a URL can address this key. URL normalization would resolve `.` and `..`
/// segments to a different key.
fn has_url(object: &str) -> bool {
    !object.split('/').any(|part| matches!(part, "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_url_leads_to_somebody_elses_object() {
        for object in ["uploads/12/../13/photo.png", "..", "uploads/12/./a"] {
            assert!(!has_url(object), "{object}");
        }
        for object in ["uploads/12/a..b", "uploads/12/.hidden", "a//b", "%2e%2e/a"] {
            assert!(has_url(object), "{object}");
        }
    }

    #[test]
    fn a_bucket_has_the_url_that_its_store_expects() {
        let url = |bucket: &str, endpoint: Option<&str>, region: &str| {
            let place = ObjectStore {
                bucket: bucket.into(),
                endpoint: endpoint.map(str::to_owned),
                signing_region: region.into(),
                prefixes: Vec::new(),
                objects: Vec::new(),
                listed: Vec::new(),
            };
            let (bucket, amazon) = super::bucket(&place).unwrap();
            (bucket.base_url().to_string(), amazon)
        };
        for (bucket, endpoint, region, expected, amazon) in [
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
            assert_eq!(url(bucket, endpoint, region), (expected.into(), amazon));
        }
    }
}
