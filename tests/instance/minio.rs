//! A MinIO server with one bucket, used as the object store in backup tests.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use domicile::backup::bucket::BackupBucket;
use domicile::backup::mounted_secret::{BackupDestination, BucketCredentials};
use domicile::buckets::S3Request;
use domicile::ledger::workflow_file::ObjectStore;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rusty_s3::Method;
use tempfile::TempDir;

use crate::servers::{TestCa, temp_dir, wait_until};
use crate::subnet::Subnet;

pub const PORT: u16 = 19100;
pub const ACCESS_KEY_ID: &str = "backup-key";
pub const SECRET_ACCESS_KEY: &str = "backup-secret";
pub const BUCKET: &str = "backups";

/// A MinIO server process, killed on drop.
pub struct Minio {
    /// The base URL.
    pub endpoint: String,
    /// The CA of the server certificate as PEM, or `None` for plain HTTP.
    pub ca: Option<String>,
    /// The IP address that the server listens on.
    pub host: String,
    dir: TempDir,
    process: Option<Child>,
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
        let mut server = Self {
            endpoint,
            ca: ca.map(|ca| ca.pem.clone()),
            host,
            dir,
            process: None,
        };
        server.start_process().await;
        let create_bucket = S3Request {
            method: Method::Put,
            ..S3Request::get(&[], "create the bucket")
        };
        let bucket = server.bucket("");
        // MinIO responds to requests before it accepts writes.
        wait_until("MinIO has created the bucket", async || {
            let result = bucket.client().send(create_bucket).await;
            result.map_or_else(|error| error.code == "BucketAlreadyOwnedByYou", |_| true)
        })
        .await;
        server
    }

    /// Starts the process on the existing data directory and waits until it responds.
    pub async fn start_process(&mut self) {
        let process = Command::new("minio")
            .args(["server", "--quiet", "--address"])
            .arg(format!("{}:{PORT}", self.host))
            .arg("--certs-dir")
            .arg(self.dir.path().join("certs"))
            .arg(self.dir.path().join("data"))
            .env("MINIO_ROOT_USER", ACCESS_KEY_ID)
            .env("MINIO_ROOT_PASSWORD", SECRET_ACCESS_KEY)
            .env("MINIO_BROWSER", "off")
            .env("MINIO_REGION", "us-west-2")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        self.process = Some(process);
        let bucket = self.bucket("");
        let location = [("location", "")];
        let request = S3Request::get(&location, "get the bucket location");
        wait_until("MinIO responds", async || {
            let response = bucket.client().send(request).await;
            // A missing bucket also shows that the server is up.
            response.map_or_else(|error| error.code == "NoSuchBucket", |_| true)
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

    /// Returns a backup destination in the bucket. `prefix` must end with a slash.
    pub fn backup_destination(&self, prefix: &str) -> BackupDestination {
        BackupDestination {
            bucket: ObjectStore {
                bucket: BUCKET.into(),
                endpoint: Some(self.endpoint.clone()),
                signing_region: "us-west-2".into(),
                prefixes: Vec::new(),
                objects: Vec::new(),
                listed: Vec::new(),
            },
            folder: prefix.into(),
            store_uid: "5f0c".into(),
            tail_seconds: 1,
            gone_after_days: None,
            oldest_day: None,
        }
    }

    /// Returns the credentials and the CA for the bucket.
    pub fn credentials(&self) -> BucketCredentials {
        BucketCredentials {
            key_id: ACCESS_KEY_ID.into(),
            secret: SECRET_ACCESS_KEY.into(),
            ca: self.ca.clone().map(String::into_bytes),
        }
    }

    /// Returns a client for the backups under `prefix`.
    pub fn bucket(&self, prefix: &str) -> BackupBucket {
        BackupBucket::open(&self.backup_destination(prefix), &self.credentials()).unwrap()
    }

    /// Writes the backup configuration to `dir`, as an instance finds it in its mounted Secret.
    pub fn write_backup_secret(&self, prefix: &str, recipients: &str, dir: &Path) {
        std::fs::create_dir_all(dir).unwrap();
        if let Some(ca) = &self.ca {
            std::fs::write(dir.join("ca.crt"), ca).unwrap();
        }
        let destination_json = serde_json::to_vec(&self.backup_destination(prefix)).unwrap();
        for (name, content) in [
            ("access-key-id", ACCESS_KEY_ID.as_bytes()),
            ("secret-access-key", SECRET_ACCESS_KEY.as_bytes()),
            ("recipients", recipients.as_bytes()),
            // Written last, because this file enables backups.
            ("place.json", &destination_json),
        ] {
            std::fs::write(dir.join(name), content).unwrap();
        }
    }
}
