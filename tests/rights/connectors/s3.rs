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
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{ObjectStore, System, Target};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use md5::{Digest as _, Md5};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use regex::Regex;
use rusty_s3::{Method, UrlStyle, signing};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::suite::{
    CANARY, LIMITS, Piece, Trouble, World, identifiers, secret_document, with_withhold,
};
use crate::clusters;
use crate::servers::{folder, until};
use crate::subnet::Subnet;
use crate::volume::Volume;

const PORT: u16 = 19000;
const KEY: &str = "worker-key";
const SECRET: &str = "worker-secret";
pub const BUCKET: &str = "people";
pub const PREFIXES: [&str; 1] = ["uploads/{customerId}/"];
pub const OBJECTS: [&str; 2] = ["avatars/{customerId}.png", "mail/{email}"];

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    pub body: String,
}

/// An object version, delete marker or incomplete upload, as listed by the fixture's own client.
/// The `Debug` output is parsed by `item_matches_line` and `has_no_content`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    pub object: String,
    pub id: String,
    pub marker: bool,
}

/// A MinIO server with one bucket.
pub struct Bucket {
    pub address: String,
    /// The small volume for the disk-full fault, once mounted. Declared before `dir`, which
    /// contains it, so that it is dropped first.
    volume: Mutex<Option<Volume>>,
    dir: TempDir,
    /// The server's current data directory, inside `dir`.
    data: Mutex<PathBuf>,
    secret: Mutex<String>,
    process: Mutex<Option<Child>>,
    pub credentials: TempDir,
}

impl Drop for Bucket {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Writes a target's access key to the worker's credentials directory.
pub fn write_key(dir: &Path, target: &str, secret: &str) {
    std::fs::create_dir_all(dir.join(target)).unwrap();
    // With a trailing newline, as an editor would save it.
    std::fs::write(dir.join(target).join("access-key-id"), format!("{KEY}\n")).unwrap();
    std::fs::write(dir.join(target).join("secret-access-key"), secret).unwrap();
}

pub fn target(endpoint: &str) -> Target {
    let all = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect();
    Target {
        name: "photos".into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        system: System::S3(ObjectStore {
            bucket: BUCKET.into(),
            endpoint: Some(endpoint.into()),
            signing_region: "us-east-1".into(),
            prefixes: all(&PREFIXES),
            objects: all(&OBJECTS),
            listed: vec![BUCKET.into()],
        }),
    }
}

pub fn of(person: &Identifiers, name: &str) -> String {
    person.values(name).first().cloned().unwrap_or_default()
}

fn is_of(object: &str, person: &Identifiers) -> bool {
    let id = of(person, "customerId");
    object.starts_with(&format!("uploads/{id}/"))
        || object == format!("avatars/{id}.png")
        || object == format!("mail/{}", of(person, "email"))
}

impl Bucket {
    /// Starts a server and creates the bucket with the given request headers.
    pub async fn with(header: &[(&str, &str)]) -> Self {
        let dir = folder();
        let bucket = Self {
            address: Subnet::new().at(1).to_string(),
            volume: Mutex::new(None),
            data: Mutex::new(dir.path().join("data")),
            dir,
            secret: Mutex::new(SECRET.into()),
            process: Mutex::new(None),
            credentials: folder(),
        };
        bucket.run().await;
        bucket.done(Method::Put, "", &[], header, "").await;
        write_key(bucket.credentials.path(), "photos", SECRET);
        bucket
    }

    async fn run(&self) {
        let child = Command::new("minio")
            .args([
                "server",
                "--quiet",
                "--address",
                &format!("{}:{PORT}", self.address),
            ])
            .arg(&*self.data.lock().unwrap())
            .env("HOME", self.dir.path())
            .env("MINIO_ROOT_USER", KEY)
            .env("MINIO_ROOT_PASSWORD", &*self.secret.lock().unwrap())
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("minio: run scripts/setup");
        *self.process.lock().unwrap() = Some(child);
        until("MinIO responds", async || {
            let asked = self
                .ask(Method::Get, "", &[("location", "")], &[], "")
                .await;
            asked.is_some_and(|answer| answer.status < 500)
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        let process = self.process.lock().unwrap();
        let pid = i32::try_from(process.as_ref().unwrap().id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}:{PORT}", self.address)
    }

    /// Sends a signed request directly, without the connector. An empty `object` addresses the
    /// bucket. Returns `None` if there is no response.
    pub async fn ask(
        &self,
        method: Method,
        object: &str,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &str,
    ) -> Option<Answer> {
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
            KEY,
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
        Some(Answer { status, body })
    }

    /// Sends a request like `try_request`, retries on status 503, and panics unless it succeeds.
    pub async fn done(
        &self,
        method: Method,
        object: &str,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
        body: &str,
    ) -> Answer {
        let mut answer = None;
        // MinIO responds with 503 while it is starting or overloaded.
        until("the object store isn't busy", async || {
            let given = self.ask(method, object, query, headers, body);
            let given = answer.insert(given.await.unwrap());
            given.status != 503
        })
        .await;
        let answer = answer.unwrap();
        assert!(answer.status < 300, "{method} {query:?}: {answer:?}");
        answer
    }

    pub async fn put(&self, object: &str) {
        self.done(Method::Put, object, &[], &[], "x").await;
    }

    /// Sets a subresource of an object or of the bucket, such as `retention` or `versioning`.
    pub async fn set(&self, object: &str, query: &[(&str, &str)], body: &str) {
        let digest = STANDARD.encode(Md5::digest(body));
        self.done(
            Method::Put,
            object,
            query,
            &[("content-md5", &digest)],
            body,
        )
        .await;
    }

    /// Starts a multipart upload and leaves it incomplete.
    pub async fn begin_upload(&self, object: &str) {
        let begun = self
            .done(Method::Post, object, &[("uploads", "")], &[], "")
            .await;
        let id = Regex::new("<UploadId>(.*)</UploadId>").unwrap();
        let id = id.captures(&begun.body).unwrap()[1].to_owned();
        let part = [("partNumber", "1"), ("uploadId", id.as_str())];
        self.done(Method::Put, object, &part, &[], "part").await;
    }

    /// Lists all versions, delete markers and incomplete uploads in the bucket.
    pub async fn list(&self) -> Vec<Listed> {
        static ENTRY: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new("(?s)<(Version|DeleteMarker|Upload)>.*?<Key>(.*?)</Key>.*?</(?:Version|DeleteMarker|Upload)>").unwrap()
        });
        static ID: LazyLock<Regex> =
            LazyLock::new(|| Regex::new("<(?:VersionId|UploadId)>(.*?)</").unwrap());
        static NEXT: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new("(?s)<NextKeyMarker>(.*?)</NextKeyMarker>.*<NextVersionIdMarker>(.*?)</")
                .unwrap()
        });
        let mut all = Vec::new();
        let mut from = (String::new(), String::new());
        for what in ["versions", "uploads"] {
            loop {
                let mut query = vec![(what, ""), ("encoding-type", "url")];
                if !from.0.is_empty() {
                    query.extend([
                        ("key-marker", from.0.as_str()),
                        ("version-id-marker", &from.1),
                    ]);
                }
                let Answer { status, body } =
                    self.ask(Method::Get, "", &query, &[], "").await.unwrap();
                if status == 404 {
                    return Vec::new();
                }
                assert_eq!(status, 200, "{body}");
                all.extend(ENTRY.captures_iter(&body).map(|entry| Listed {
                    object: decoded(&entry[2]),
                    id: ID.captures(&entry[0]).unwrap()[1].to_owned(),
                    marker: &entry[1] == "DeleteMarker",
                }));
                let next = NEXT
                    .captures(&body)
                    .filter(|_| body.contains("<IsTruncated>true"));
                from = next.map_or_else(Default::default, |n| (decoded(&n[1]), n[2].to_owned()));
                if from.0.is_empty() {
                    break;
                }
            }
        }
        all
    }

    pub async fn ids(&self, object: &str) -> Vec<String> {
        let all = self.list().await.into_iter();
        all.filter(|l| l.object == object).map(|l| l.id).collect()
    }

    pub fn connector_to(&self, target: &Target) -> Box<dyn Connector> {
        self.connector_within(target, LIMITS)
    }

    pub fn connector_within(&self, target: &Target, limits: ConnectorLimits) -> Box<dyn Connector> {
        let none = Path::new("/nonexistent");
        build_connector(target, none, self.credentials.path(), "x", limits).unwrap()
    }

    /// Returns the directory that holds the bucket's objects.
    fn files(&self) -> PathBuf {
        self.data.lock().unwrap().join(BUCKET)
    }

    /// Moves the server's data to a small volume and fills that volume. Returns false if the test
    /// process may not mount one.
    async fn fill(&self) -> bool {
        let small = self.dir.path().join("small");
        let Some(volume) = Volume::over(&small, 16) else {
            return false;
        };
        self.kill();
        let all = self.data.lock().unwrap().join(".");
        clusters::run(Command::new("cp").arg("-r").args([&all, &small]));
        *self.data.lock().unwrap() = small;
        self.run().await;
        volume.fill();
        *self.volume.lock().unwrap() = Some(volume);
        true
    }

    async fn hold(&self, person: &Identifiers, status: &str) {
        let object = format!("avatars/{}.png", of(person, "customerId"));
        let id = self.ids(&object).await.remove(0);
        let query = [("legal-hold", ""), ("versionId", id.as_str())];
        let body = format!("<LegalHold><Status>{status}</Status></LegalHold>");
        self.set(&object, &query, &body).await;
    }
}

fn decoded(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let mut hex = || char::from(rest.next().unwrap()).to_digit(16).unwrap();
        bytes.push(match byte {
            b'+' => b' ',
            b'%' => u8::try_from(hex() * 16 + hex()).unwrap(),
            byte => byte,
        });
    }
    String::from_utf8(bytes).unwrap()
}

impl World for Bucket {
    // A replica of a bucket is a separate bucket with its own name.
    const HAS_COPIES: bool = false;
    const EXPORTS: bool = true;

    async fn new() -> Self {
        Self::with(&[("x-amz-bucket-object-lock-enabled", "true")]).await
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        self.connector_within(&with_withhold(target(&self.endpoint()), entries), limits)
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let object = format!("uploads/{}/login.json", of(subject, "customerId"));
        self.done(Method::Put, &object, &[], &[], &secret_document(repeats))
            .await;
        &["*"]
    }

    async fn plant(&self, person: &Identifiers) {
        let id = of(person, "customerId");
        self.put(&format!("avatars/{id}.png")).await;
        self.put(&format!("mail/{}", of(person, "email"))).await;
        for name in ["a", "a", "b c+%2F&<é", "d/e"] {
            self.put(&format!("uploads/{id}/{name}")).await;
        }
        // The delete marker hides the object from readers, but its versions remain.
        let deleted = format!("uploads/{id}/a");
        self.done(Method::Delete, &deleted, &[], &[], "").await;
        self.begin_upload(&format!("uploads/{id}/film")).await;
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let all = self.list().await;
        all.iter().filter(|l| is_of(&l.object, person)).count()
    }

    async fn everything(&self) -> BTreeSet<String> {
        let all = self.list().await.into_iter();
        all.map(|l| format!("{l:?}")).collect()
    }

    fn removed(evidence: &Evidence) -> u64 {
        let versions = evidence.0["versions"].as_object().unwrap();
        assert_eq!(versions.len(), PREFIXES.len() + OBJECTS.len());
        versions.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile() -> Vec<Identifiers> {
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

    async fn down(&mut self) {
        let mut child = self.process.lock().unwrap().take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    async fn up(&mut self) {
        self.run().await;
    }

    fn forge(&self) {
        write_key(self.credentials.path(), "photos", "wrong-secret");
    }

    fn mend(&self) {
        write_key(self.credentials.path(), "photos", SECRET);
    }

    async fn poison(&self, person: &Identifiers) {
        self.hold(person, "ON").await;
    }

    async fn cure(&self, person: &Identifiers) {
        self.hold(person, "OFF").await;
    }

    async fn lose(&self) -> Option<String> {
        std::fs::remove_dir_all(self.files()).unwrap();
        Some(BUCKET.into())
    }

    async fn stale(&self) -> Box<dyn Connector> {
        unreachable!("the target has no replicas")
    }

    async fn lasting() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.signal(Signal::SIGKILL);
        let killed = self.process.lock().unwrap().take();
        killed.unwrap().wait().unwrap();
    }

    async fn revive(&self) {
        self.run().await;
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        match trouble {
            // Simulates a file system that was remounted read-only after an error.
            Trouble::ReadOnly => {
                clusters::run(Command::new("chmod").args(["-R", "a-w"]).arg(self.files()));
                true
            }
            Trouble::DiskFull => self.fill().await,
            Trouble::LimitReached | Trouble::Busy => false,
        }
    }

    async fn relieve(&self, trouble: Trouble) {
        match trouble {
            Trouble::ReadOnly => {
                clusters::run(Command::new("chmod").args(["-R", "u+w"]).arg(self.files()));
            }
            Trouble::DiskFull => self.volume.lock().unwrap().as_ref().unwrap().empty(),
            Trouble::LimitReached | Trouble::Busy => {}
        }
    }

    async fn rotate(&self) -> bool {
        let other = "another-secret";
        self.kill();
        other.clone_into(&mut self.secret.lock().unwrap());
        self.run().await;
        write_key(self.credentials.path(), "photos", other);
        true
    }

    async fn touch(&self, person: &Identifiers) -> bool {
        // Tagging has no effect on a missing object, whereas an upload would recreate it.
        let avatar = format!("avatars/{}.png", of(person, "customerId"));
        let tags =
            "<Tagging><TagSet><Tag><Key>seen</Key><Value>yes</Value></Tag></TagSet></Tagging>";
        let digest = STANDARD.encode(Md5::digest(tags));
        let header = [("content-md5", digest.as_str())];
        self.ask(Method::Put, &avatar, &[("tagging", "")], &header, tags)
            .await;
        true
    }

    fn shows(piece: &Piece, line: &str) -> bool {
        static OLDER: LazyLock<Regex> =
            LazyLock::new(|| Regex::new(r" \(older version [0-9]+\)").unwrap());
        let Piece::File(name, _) = piece else {
            return false;
        };
        let object = format!("object: {:?},", OLDER.replace(name, ""));
        line.contains(&object) && !Self::is_hollow(line)
    }

    /// Matches delete markers and the incomplete upload.
    fn is_hollow(line: &str) -> bool {
        line.contains("marker: true") || line.contains("/film\"")
    }
}
