//! The S3 fixture for the conformance suite. It runs MinIO, which has versioning, Object Lock and
//! multipart uploads like Amazon S3.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{LazyLock, Mutex};

use axum::body::Body;
use axum::http::Request;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{ObjectStore, Target};
use domicile_test_support::cloud_storage::CloudServices;
use domicile_test_support::environment::is_rerun;
use http_body_util::BodyExt as _;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use md5::{Digest as _, Md5};
use nix::sys::signal::Signal;
use percent_encoding::percent_decode_str;
use regex::Regex;
use rusty_s3::{Method, UrlStyle, signing};
use tempfile::TempDir;
use tokio::net::TcpStream;

pub use super::object_layout::{BUCKET, first_value};
use super::object_layout::{ListedVersion, OBJECTS, PREFIXES, belongs_to, target_in};
use super::signals::send_signal;
use super::suite::{
    AcceptingConnector, CANARY, ExportItem, InjectedFault, TEST_LIMITS, TargetFixture, identifiers,
    secret_document, with_withhold,
};
use crate::clusters;
use crate::servers::{temp_dir, wait_until};
use crate::subnet::Subnet;
use crate::volume::TmpfsVolume;

const PORT: u16 = 19000;
const ACCESS_KEY_ID: &str = "worker-key";
const SECRET_ACCESS_KEY: &str = "worker-secret";
#[derive(Debug)]
pub struct S3Response {
    pub status: u16,
    pub body: String,
}

/// A MinIO server with one bucket. In a test with a cloud identity, connectors log in through STS.
pub struct S3Fixture {
    pub address: String,
    /// The small volume for the disk-full fault, once mounted. Declared before `dir`, which
    /// contains it, so that it is dropped first.
    volume: Mutex<Option<TmpfsVolume>>,
    dir: TempDir,
    /// The server's current data directory, inside `dir`.
    data_dir: Mutex<PathBuf>,
    secret: Mutex<String>,
    process: Mutex<Option<Child>>,
    pub credentials: TempDir,
}

impl Drop for S3Fixture {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Writes a target's access key to the worker's credentials directory.
pub fn write_access_key(dir: &Path, target: &str, secret: &str) {
    std::fs::create_dir_all(dir.join(target)).unwrap();
    // With a trailing newline, as an editor would save it.
    std::fs::write(
        dir.join(target).join("access-key-id"),
        format!("{ACCESS_KEY_ID}\n"),
    )
    .unwrap();
    std::fs::write(dir.join(target).join("secret-access-key"), secret).unwrap();
}

pub fn target(endpoint: &str) -> Target {
    target_in(ObjectStore {
        bucket: BUCKET.into(),
        endpoint: Some(endpoint.into()),
        signing_region: "us-east-1".into(),
        ..ObjectStore::default()
    })
}

impl S3Fixture {
    /// Starts a server and creates the bucket with the given request headers.
    pub async fn with_bucket_headers(headers: &[(&str, &str)]) -> Self {
        let dir = temp_dir();
        let fixture = Self {
            address: Subnet::new().address(1).to_string(),
            volume: Mutex::new(None),
            data_dir: Mutex::new(dir.path().join("data")),
            dir,
            secret: Mutex::new(SECRET_ACCESS_KEY.into()),
            process: Mutex::new(None),
            credentials: temp_dir(),
        };
        fixture.spawn().await;
        fixture.request_ok(Method::Put, "", &[], headers, "").await;
        write_access_key(fixture.credentials.path(), "photos", SECRET_ACCESS_KEY);
        fixture
    }

    async fn spawn(&self) {
        let sts = CloudServices::current().map(|cloud| cloud.attach_minio(&self.endpoint()));
        let child = Command::new("minio")
            .args([
                "server",
                "--quiet",
                "--address",
                &format!("{}:{PORT}", self.address),
            ])
            .arg(&*self.data_dir.lock().unwrap())
            .env("HOME", self.dir.path())
            .env("MINIO_ROOT_USER", ACCESS_KEY_ID)
            .env("MINIO_ROOT_PASSWORD", &*self.secret.lock().unwrap())
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .envs(sts.unwrap_or_default())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("minio: run scripts/setup");
        *self.process.lock().unwrap() = Some(child);
        wait_until("MinIO responds", async || {
            let result = self
                .try_request(Method::Get, "", &[("location", "")], &[], "")
                .await;
            result.is_some_and(|response| response.status < 500)
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        send_signal(self.process.lock().unwrap().as_ref().unwrap(), signal);
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}:{PORT}", self.address)
    }

    /// Sends a signed request directly, without the connector. An empty `object` addresses the
    /// bucket. Returns `None` if there is no response.
    pub async fn try_request(
        &self,
        method: Method,
        object: &str,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &str,
    ) -> Option<S3Response> {
        let endpoint = self.endpoint().parse().unwrap();
        let bucket = rusty_s3::Bucket::new(endpoint, UrlStyle::Path, BUCKET, "us-east-1").unwrap();
        let now = jiff::Timestamp::now().to_string().parse().unwrap();
        let (mut query, mut headers) = (query.to_vec(), headers.to_vec());
        query.sort_unstable();
        headers.sort_unstable();
        let secret = self.secret.lock().unwrap().clone();
        let url = signing::sign(
            &now,
            method,
            bucket.object_url(object),
            ACCESS_KEY_ID,
            &secret,
            None,
            "us-east-1",
            600,
            query.into_iter(),
            headers.iter().copied(),
        );
        let host = format!("{}:{PORT}", self.address);
        let path = format!("{}?{}", url.path(), url.query().unwrap());
        let mut request = Request::builder().method(method.to_str()).uri(path);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request
            .header("host", &host)
            .body(Body::from(body.to_owned()))
            .unwrap();
        let stream = TcpStream::connect(&host).await.ok()?;
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await.ok()?;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.ok()?.to_bytes();
        let body = String::from_utf8_lossy(&body).into_owned();
        Some(S3Response { status, body })
    }

    /// Sends a request like `try_request`, and repeats it while the status is 503.
    pub async fn request(
        &self,
        method: Method,
        object: &str,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &str,
    ) -> S3Response {
        let mut response = None;
        // MinIO responds with 503 while it is starting or overloaded.
        wait_until("the object store isn't busy", async || {
            let attempt = self.try_request(method, object, query, headers, body);
            let attempt = response.insert(attempt.await.unwrap());
            attempt.status != 503
        })
        .await;
        response.unwrap()
    }

    /// Sends a request and panics unless it succeeds.
    pub async fn request_ok(
        &self,
        method: Method,
        object: &str,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &str,
    ) -> S3Response {
        let response = self.request(method, object, query, headers, body).await;
        assert!(response.status < 300, "{method} {query:?}: {response:?}");
        response
    }

    pub async fn put(&self, object: &str) {
        self.request_ok(Method::Put, object, &[], &[], "x").await;
    }

    /// Sets a subresource of an object or of the bucket, such as `retention` or `versioning`.
    pub async fn put_subresource(&self, object: &str, query: &[(&str, &str)], body: &str) {
        let digest = STANDARD.encode(Md5::digest(body));
        self.request_ok(
            Method::Put,
            object,
            query,
            &[("content-md5", &digest)],
            body,
        )
        .await;
    }

    /// Starts a multipart upload and leaves it incomplete.
    pub async fn start_multipart_upload(&self, object: &str) {
        let response = self
            .request_ok(Method::Post, object, &[("uploads", "")], &[], "")
            .await;
        let id = Regex::new("<UploadId>(.*)</UploadId>").unwrap();
        let id = id.captures(&response.body).unwrap()[1].to_owned();
        let part = [("partNumber", "1"), ("uploadId", id.as_str())];
        self.request_ok(Method::Put, object, &part, &[], "part")
            .await;
    }

    /// Lists all versions, delete markers and incomplete uploads in the bucket.
    pub async fn list_all(&self) -> Vec<ListedVersion> {
        static ENTRY: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new("(?s)<(Version|DeleteMarker|Upload)>.*?<Key>(.*?)</Key>.*?</(?:Version|DeleteMarker|Upload)>").unwrap()
        });
        static ID: LazyLock<Regex> =
            LazyLock::new(|| Regex::new("<(?:VersionId|UploadId)>(.*?)</").unwrap());
        static NEXT: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new("(?s)<NextKeyMarker>(.*?)</NextKeyMarker>.*<NextVersionIdMarker>(.*?)</")
                .unwrap()
        });
        let mut entries = Vec::new();
        let mut markers = (String::new(), String::new());
        for subresource in ["versions", "uploads"] {
            loop {
                let mut query = vec![(subresource, ""), ("encoding-type", "url")];
                if !markers.0.is_empty() {
                    query.extend([
                        ("key-marker", markers.0.as_str()),
                        ("version-id-marker", &markers.1),
                    ]);
                }
                let S3Response { status, body } =
                    self.request(Method::Get, "", &query, &[], "").await;
                if status == 404 {
                    return Vec::new();
                }
                assert_eq!(status, 200, "{body}");
                entries.extend(ENTRY.captures_iter(&body).map(|entry| ListedVersion {
                    object: url_decode(&entry[2]),
                    id: ID.captures(&entry[0]).unwrap()[1].to_owned(),
                    marker: &entry[1] == "DeleteMarker",
                }));
                let next = NEXT
                    .captures(&body)
                    .filter(|_| body.contains("<IsTruncated>true"));
                markers =
                    next.map_or_else(Default::default, |n| (url_decode(&n[1]), n[2].to_owned()));
                if markers.0.is_empty() {
                    break;
                }
            }
        }
        entries
    }

    pub async fn version_ids(&self, object: &str) -> Vec<String> {
        let entries = self.list_all().await.into_iter();
        entries
            .filter(|entry| entry.object == object)
            .map(|entry| entry.id)
            .collect()
    }

    pub fn connector_to(&self, target: &Target) -> Box<dyn Connector> {
        self.connector_within(target, TEST_LIMITS)
    }

    pub fn connector_within(&self, target: &Target, limits: ConnectorLimits) -> Box<dyn Connector> {
        let missing_dir = Path::new("/nonexistent");
        build_connector(target, missing_dir, self.credentials.path(), "x", limits).unwrap()
    }

    /// Returns the directory that holds the bucket's objects.
    fn bucket_dir(&self) -> PathBuf {
        self.data_dir.lock().unwrap().join(BUCKET)
    }

    /// Moves the server's data to a small volume and fills that volume.
    async fn fill_disk(&self) {
        let mount_point = self.dir.path().join("small");
        let volume = TmpfsVolume::mount(&mount_point, 16);
        self.kill();
        let source = self.data_dir.lock().unwrap().join(".");
        clusters::run_checked(Command::new("cp").arg("-r").args([&source, &mount_point]));
        *self.data_dir.lock().unwrap() = mount_point;
        self.spawn().await;
        volume.fill();
        *self.volume.lock().unwrap() = Some(volume);
    }

    async fn set_legal_hold(&self, subject: &Identifiers, status: &str) {
        let object = format!("avatars/{}.png", first_value(subject, "customerId"));
        let id = self.version_ids(&object).await.remove(0);
        let query = [("legal-hold", ""), ("versionId", id.as_str())];
        let body = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        self.put_subresource(&object, &query, &body).await;
    }
}

/// Decodes a key of a listing, in which `+` stands for a space.
fn url_decode(text: &str) -> String {
    let text = text.replace('+', " ");
    percent_decode_str(&text)
        .decode_utf8()
        .unwrap()
        .into_owned()
}

impl TargetFixture for S3Fixture {
    // A replica of a bucket is a separate bucket with its own name.
    const HAS_REPLICAS: bool = false;
    const SUPPORTS_EXPORT: bool = true;

    async fn new() -> Self {
        Self::with_bucket_headers(&[("x-amz-bucket-object-lock-enabled", "true")]).await
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = match CloudServices::current() {
            Some(cloud) => target_in(cloud.object_store(BUCKET)),
            None => target(&self.endpoint()),
        };
        Box::new(AcceptingConnector {
            inner: self.connector_within(&with_withhold(target, entries), limits),
            accepted: &PREFIXES,
        })
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let object = format!("uploads/{}/login.json", first_value(subject, "customerId"));
        self.request_ok(Method::Put, &object, &[], &[], &secret_document(repeats))
            .await;
        &["*"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let id = first_value(subject, "customerId");
        self.put(&format!("avatars/{id}.png")).await;
        self.put(&format!("mail/{}", first_value(subject, "email")))
            .await;
        for name in ["a", "a", "b c+%2F&<é", "d/e"] {
            self.put(&format!("uploads/{id}/{name}")).await;
        }
        // The delete marker hides the object from readers, but its versions remain.
        let deleted = format!("uploads/{id}/a");
        self.request_ok(Method::Delete, &deleted, &[], &[], "")
            .await;
        self.start_multipart_upload(&format!("uploads/{id}/film"))
            .await;
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let entries = self.list_all().await;
        entries
            .iter()
            .filter(|entry| belongs_to(&entry.object, subject))
            .count()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let entries = self.list_all().await.into_iter();
        entries.map(|entry| format!("{entry:?}")).collect()
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        let versions = evidence["versions"].as_object().unwrap();
        assert_eq!(versions.len(), PREFIXES.len() + OBJECTS.len());
        versions.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
        [
            "*",
            "?",
            "[7-9]",
            "7301994*",
            "a b",
            " a",
            "a+b",
            "%2F",
            "%2e%2e",
            "&amp;",
            "<Key>&#x2A;",
            "a\r\n\tb",
            "\u{1}",
            "é😀",
            "{x}",
            "#?versions&prefix=",
            "'; DROP TABLE customers; --",
            "730",
            "...",
        ]
        .iter()
        .map(|id| identifiers(&[("customerId", id), ("email", &format!("{CANARY}{id}*"))]))
        .collect()
    }

    fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    fn thaw(&self) {
        self.signal(Signal::SIGCONT);
    }

    async fn stop_server(&mut self) {
        let mut child = self.process.lock().unwrap().take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    async fn start_server(&mut self) {
        self.spawn().await;
    }

    fn break_credentials(&self) {
        match CloudServices::current() {
            Some(cloud) => cloud.set_trusted(false),
            None => write_access_key(self.credentials.path(), "photos", "wrong-secret"),
        }
    }

    fn restore_credentials(&self) {
        match CloudServices::current() {
            Some(cloud) => cloud.set_trusted(true),
            None => write_access_key(self.credentials.path(), "photos", SECRET_ACCESS_KEY),
        }
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        self.set_legal_hold(subject, "ON").await;
    }

    async fn unblock_erasure(&self, subject: &Identifiers) {
        self.set_legal_hold(subject, "OFF").await;
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        std::fs::remove_dir_all(self.bucket_dir()).unwrap();
        Some(BUCKET.into())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        unreachable!("the target has no replicas")
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.signal(Signal::SIGKILL);
        let killed = self.process.lock().unwrap().take();
        killed.unwrap().wait().unwrap();
    }

    async fn restart_after_kill(&self) {
        self.spawn().await;
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        match fault {
            // Simulates a file system that was remounted read-only after an error.
            InjectedFault::ReadOnly => {
                clusters::run_checked(
                    Command::new("chmod")
                        .args(["-R", "a-w"])
                        .arg(self.bucket_dir()),
                );
                true
            }
            // A rerun with a cloud identity starts without root, so it cannot mount a volume. The
            // run with an access key covers this fault.
            InjectedFault::DiskFull if is_rerun() => false,
            InjectedFault::DiskFull => {
                self.fill_disk().await;
                true
            }
            InjectedFault::LimitReached | InjectedFault::Busy => false,
        }
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        match fault {
            InjectedFault::ReadOnly => {
                clusters::run_checked(
                    Command::new("chmod")
                        .args(["-R", "u+w"])
                        .arg(self.bucket_dir()),
                );
            }
            InjectedFault::DiskFull => self.volume.lock().unwrap().as_ref().unwrap().free_space(),
            InjectedFault::LimitReached | InjectedFault::Busy => {}
        }
    }

    async fn rotate_credentials(&self) -> bool {
        if let Some(cloud) = CloudServices::current() {
            cloud.wait_for_token_expiry().await;
            return true;
        }
        let new_secret = "another-secret";
        self.kill();
        new_secret.clone_into(&mut self.secret.lock().unwrap());
        self.spawn().await;
        write_access_key(self.credentials.path(), "photos", new_secret);
        true
    }

    async fn modify_subject(&self, subject: &Identifiers) -> bool {
        // Tagging has no effect on a missing object, whereas an upload would recreate it.
        let avatar = format!("avatars/{}.png", first_value(subject, "customerId"));
        let tags =
            "<Tagging><TagSet><Tag><Key>seen</Key><Value>yes</Value></Tag></TagSet></Tagging>";
        let digest = STANDARD.encode(Md5::digest(tags));
        let header = [("content-md5", digest.as_str())];
        self.try_request(Method::Put, &avatar, &[("tagging", "")], &header, tags)
            .await;
        true
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        static OLDER_VERSION_SUFFIX: LazyLock<Regex> =
            LazyLock::new(|| Regex::new(r" \(older version [0-9]+\)").unwrap());
        let ExportItem::File(name, _) = item else {
            return false;
        };
        let object = format!("object: {:?},", OLDER_VERSION_SUFFIX.replace(name, ""));
        line.contains(&object) && !Self::has_no_content(line)
    }

    /// Matches delete markers and the incomplete upload.
    fn has_no_content(line: &str) -> bool {
        line.contains("marker: true") || line.contains("/film\"")
    }
}
