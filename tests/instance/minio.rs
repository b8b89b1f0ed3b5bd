//! A MinIO server with one bucket, used as the object store in backup tests.

use std::ops::Deref;
use std::process::{Child, Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile::api::secrets::files;
use domicile::backup::mounted_secret::BucketCredentials;
use domicile::cloud::http::{BufferedResponse, HttpClient};
use domicile::requests::workflow_file::ObjectStore;
use domicile_test_support::cloud_storage::CloudServices;
use md5::{Digest as _, Md5};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rusty_s3::{Method, signing};
use tempfile::TempDir;

use crate::bucket_access::BucketAccess;
use crate::servers::{TestCa, WAIT_TIMEOUT, temp_dir, wait_until};
use crate::subnet::Subnet;

pub const PORT: u16 = 19100;
pub const ACCESS_KEY_ID: &str = "backup-key";
pub const SECRET_ACCESS_KEY: &str = "backup-secret";
pub const BUCKET: &str = "backups";
const REGION: &str = "us-west-2";

/// A MinIO server process, killed on drop.
pub struct Minio {
    /// The base URL.
    pub endpoint: String,
    /// The CA of the server certificate as PEM, or `None` for plain HTTP.
    pub ca: Option<String>,
    /// The IP address that the server listens on.
    pub host: String,
    pub access: BucketAccess,
    dir: TempDir,
    process: Option<Child>,
}

impl Deref for Minio {
    type Target = BucketAccess;

    fn deref(&self) -> &BucketAccess {
        &self.access
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Minio {
    /// Starts a plain HTTP server on address `host` of the subnet and creates the bucket.
    pub async fn start(subnet: &Subnet, host: u8) -> Self {
        let host = subnet.address(host).to_string();
        Self::start_with(format!("http://{host}:{PORT}"), host, None).await
    }

    /// Like [`Self::start`], but with TLS.
    pub async fn start_tls(subnet: &Subnet, host: u8, ca: &TestCa) -> Self {
        let host = subnet.address(host).to_string();
        Self::start_with(format!("https://{host}:{PORT}"), host, Some(ca)).await
    }

    async fn start_with(endpoint: String, host: String, ca: Option<&TestCa>) -> Self {
        let dir = temp_dir();
        if let Some(ca) = ca {
            let (certificate, key) = ca.issue_pem(&[&host]);
            std::fs::create_dir(dir.path().join("certs")).unwrap();
            std::fs::write(dir.path().join("certs/public.crt"), certificate).unwrap();
            std::fs::write(dir.path().join("certs/private.key"), key).unwrap();
        }
        let ca = ca.map(|ca| ca.pem.clone());
        let mut credentials = BucketCredentials::from_access_key(ACCESS_KEY_ID, SECRET_ACCESS_KEY);
        credentials.files.extend(
            ca.clone()
                .map(|pem| (files::CA.to_owned(), pem.into_bytes())),
        );
        let config = ObjectStore {
            bucket: BUCKET.into(),
            endpoint: Some(endpoint.clone()),
            signing_region: REGION.into(),
            ..ObjectStore::default()
        };
        let mut server = Self {
            endpoint,
            ca,
            host,
            access: BucketAccess {
                config,
                credentials,
            },
            dir,
            process: None,
        };
        server.start_process().await;
        // MinIO responds to requests before it accepts writes.
        wait_until("MinIO has created the bucket", async || {
            let response = server.request(Method::Put, "", &[], "").await;
            response.is_some_and(|response| matches!(response.status.as_u16(), 200 | 409))
        })
        .await;
        server
    }

    /// Sends a request as the administrator. An empty `object` addresses the bucket, and `query`
    /// must be sorted. Returns `None` if there is no response.
    pub async fn request(
        &self,
        method: Method,
        object: &str,
        query: &[(&str, &str)],
        body: &str,
    ) -> Option<BufferedResponse> {
        let url = signing::sign(
            &jiff::Timestamp::now().to_string().parse().unwrap(),
            method,
            format!("{}/{BUCKET}/{object}", self.endpoint)
                .parse()
                .unwrap(),
            ACCESS_KEY_ID,
            SECRET_ACCESS_KEY,
            None,
            REGION,
            600,
            query.iter().copied(),
            std::iter::empty(),
        );
        let ca = self.ca.as_deref().map(str::as_bytes);
        let http = HttpClient::new(ca, WAIT_TIMEOUT, WAIT_TIMEOUT).unwrap();
        let request = http
            .client()
            .request(method.to_str().parse().unwrap(), url.as_str());
        let request = request.header("content-md5", STANDARD.encode(Md5::digest(body)));
        http.send(request.body(body.to_owned())).await.ok()
    }

    /// Starts the process on the existing data directory and waits until it responds.
    pub async fn start_process(&mut self) {
        let sts = CloudServices::current().map(|cloud| cloud.attach_minio(&self.endpoint));
        let process = Command::new("minio")
            .args(["server", "--quiet", "--address"])
            .arg(format!("{}:{PORT}", self.host))
            .arg("--certs-dir")
            .arg(self.dir.path().join("certs"))
            .arg(self.dir.path().join("data"))
            .env("MINIO_ROOT_USER", ACCESS_KEY_ID)
            .env("MINIO_ROOT_PASSWORD", SECRET_ACCESS_KEY)
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .env("MINIO_REGION", REGION)
            .envs(sts.unwrap_or_default())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        self.process = Some(process);
        wait_until("MinIO responds", async || {
            let response = self.request(Method::Get, "", &[("location", "")], "").await;
            // A missing bucket also shows that the server is up.
            response.is_some_and(|response| matches!(response.status.as_u16(), 200 | 404))
        })
        .await;
    }

    /// Sends a signal to the process, for example to suspend or resume it.
    pub fn signal(&self, signal: Signal) {
        let pid = self.process.as_ref().unwrap().id();
        kill(Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
    }

    /// Kills the process and keeps its data.
    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
