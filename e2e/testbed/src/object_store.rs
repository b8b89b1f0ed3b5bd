//! Runs an S3-compatible object store (MinIO) outside all regions. It survives the loss of any
//! cluster, and a partitioned region cannot reach it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use jiff::Timestamp;

use crate::daemon::{self, Daemon};
use crate::layout::Layout;
use crate::run::{run, split_args, wait_until};
use crate::topology::{OBJECT_STORE, OBJECT_STORE_NS};
use crate::{cgroups, net};

pub const ACCESS_KEY_ID: &str = "objects";
pub const SECRET_ACCESS_KEY: &str = "of-the-tests";
pub const SIGNING_REGION: &str = "us-east-2";
const DAEMON: &str = "objects";
const PORT: u16 = 9000;

/// Returns the URL at which pods and the host reach the object store.
#[must_use]
pub fn endpoint() -> String {
    format!("http://{OBJECT_STORE}:{PORT}")
}

#[derive(Clone, Debug)]
pub struct Bucket {
    name: String,
}

#[derive(Clone, Debug)]
pub struct ListedObject {
    pub key: String,
    pub written_at: Timestamp,
}

impl Bucket {
    /// Creates an empty bucket, replacing any of that name. Starts the object store if necessary.
    pub async fn create(layout: &Layout, name: &str) -> Result<Self> {
        start(layout).await?;
        let bucket = Self { name: name.into() };
        let (timeout, interval) = (Duration::from_secs(90), Duration::from_millis(200));
        wait_until("creating the bucket", timeout, interval, || async {
            daemon::check_running(layout, DAEMON)?;
            bucket.delete().await?;
            bucket.request("", &["--request", "PUT"]).await
        })
        .await?;
        Ok(bucket)
    }

    /// Deletes the bucket with its objects, if it exists.
    pub async fn delete(&self) -> Result<()> {
        let options = [
            "--request",
            "DELETE",
            "--header",
            "x-minio-force-delete: true",
        ];
        self.request("", &options).await.map(drop)
    }

    /// Lists the objects whose keys start with `prefix` and sort after `start_after`, in key order.
    pub async fn list(&self, prefix: &str, start_after: &str) -> Result<Vec<ListedObject>> {
        let mut objects: Vec<ListedObject> = Vec::new();
        loop {
            let after = objects.last().map_or(start_after, |last| &last.key);
            // curl signs the query as it is, so the parameters must be sorted and escaped.
            let query = format!("?list-type=2&prefix={prefix}&start-after={after}");
            let page = self.request(&query.replace('/', "%2F"), &[]).await?;
            for entry in page.split("<Contents>").skip(1) {
                objects.push(ListedObject {
                    key: element_text(entry, "Key")?.to_owned(),
                    written_at: element_text(entry, "LastModified")?.parse()?,
                });
            }
            if element_text(&page, "IsTruncated")? == "false" {
                return Ok(objects);
            }
        }
    }

    pub async fn read_text(&self, key: &str) -> Result<String> {
        self.request(&format!("/{key}"), &[]).await
    }

    /// Saves an object in `dir`, with its key as the relative path.
    pub async fn download(&self, key: &str, dir: &Path) -> Result<()> {
        let file = dir.join(key).display().to_string();
        let options = ["--create-dirs", "--output", &file];
        self.request(&format!("/{key}"), &options).await.map(drop)
    }

    async fn request(&self, path: &str, options: &[&str]) -> Result<String> {
        let mut command = split_args(&format!(
            "curl --silent --show-error --fail --max-time 120 --noproxy * --aws-sigv4 aws:amz:{SIGNING_REGION}:s3 \
             --user {ACCESS_KEY_ID}:{SECRET_ACCESS_KEY} {}/{}{path}",
            endpoint(),
            self.name
        ));
        command.extend(options.iter().map(ToString::to_string));
        run(&command).await
    }
}

fn element_text<'a>(xml: &'a str, name: &str) -> Result<&'a str> {
    let rest = xml.split_once(&format!("<{name}>"));
    rest.and_then(|(_, rest)| rest.split('<').next())
        .with_context(|| format!("the bucket listing has no {name}"))
}

async fn start(layout: &Layout) -> Result<()> {
    net::connect_netns(OBJECT_STORE_NS, OBJECT_STORE).await?;
    // The paths are relative to the state directory.
    let command = format!(
        "env MINIO_ROOT_USER={ACCESS_KEY_ID} MINIO_ROOT_PASSWORD={SECRET_ACCESS_KEY} MINIO_REGION={SIGNING_REGION} \
         MINIO_UPDATE=off MINIO_BROWSER=off minio server --address :{PORT} --certs-dir objects-certs objects"
    );
    let server = Daemon {
        name: DAEMON.into(),
        netns: Some(OBJECT_STORE_NS.into()),
        command: split_args(&command),
        cgroup: Some(cgroups::SYSTEM.into()),
    };
    daemon::ensure_running(layout, &server).await
}
