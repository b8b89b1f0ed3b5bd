//! The conformance fixture for Google Cloud Storage (fake-gcs-server) and Azure Blob Storage
//! (Azurite). The emulators have no holds or faults, so the proxy in front of them simulates those.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;

use axum::http::Method;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile_test_support::cloud_storage::emulator::Emulator;
use domicile_test_support::cloud_storage::exchange::{StorageRequest, azure_error, gcs_error};
use domicile_test_support::cloud_storage::{Cloud, CloudServices};
use nix::sys::signal::Signal;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use regex::Regex;
use serde_json::Value;

use super::object_layout::{BUCKET, ListedVersion, PREFIXES, belongs_to, first_value, target_in};
use super::s3::S3Fixture;
use super::signals::send_signal;
use super::suite::{
    AcceptingConnector, ExportItem, InjectedFault, TargetFixture, secret_document, with_withhold,
};
use crate::servers::temp_dir;

pub struct EmulatorFixture {
    services: &'static CloudServices,
    emulator: Emulator,
}

fn avatar_key(subject: &Identifiers) -> String {
    format!("avatars/{}.png", first_value(subject, "customerId"))
}

fn parse_gcs_listing(body: &str) -> Vec<ListedVersion> {
    let listing: Value = serde_json::from_str(body).unwrap();
    assert!(listing["nextPageToken"].is_null());
    let items = listing["items"].as_array().into_iter().flatten();
    items
        .map(|item| ListedVersion {
            object: item["name"].as_str().unwrap().to_owned(),
            id: item["generation"].as_str().unwrap().to_owned(),
            marker: false,
        })
        .collect()
}

fn parse_azure_listing(body: &str) -> Vec<ListedVersion> {
    static BLOB: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("<Blob><Name>([^<]*)</Name>(?:<Snapshot>([^<]*))?").unwrap());
    assert!(body.contains("<NextMarker/>"));
    BLOB.captures_iter(body)
        .map(|blob| ListedVersion {
            object: blob[1]
                .replace("&lt;", "<")
                .replace("&gt;", ">")
                .replace("&amp;", "&"),
            id: blob
                .get(2)
                .map_or("", |snapshot| snapshot.as_str())
                .to_owned(),
            marker: false,
        })
        .collect()
}

impl EmulatorFixture {
    fn is_azure(&self) -> bool {
        self.services.cloud == Cloud::Azure
    }

    fn object_path(&self, object: &str) -> String {
        let object = utf8_percent_encode(object, NON_ALPHANUMERIC);
        match self.is_azure() {
            true => format!("/{BUCKET}/{object}"),
            false => format!("/storage/v1/b/{BUCKET}/o/{object}"),
        }
    }

    async fn put(&self, object: &str, body: &str) {
        let name = utf8_percent_encode(object, NON_ALPHANUMERIC);
        let (method, path) = match self.is_azure() {
            true => (Method::PUT, self.object_path(object)),
            false => (
                Method::POST,
                format!("/upload/storage/v1/b/{BUCKET}/o?uploadType=media&name={name}"),
            ),
        };
        self.emulator.request_ok(method, &path, body).await;
    }

    /// Lists all generations, or all blobs with their snapshots and uncommitted blocks.
    async fn list_all(&self) -> Vec<ListedVersion> {
        let path = match self.is_azure() {
            true => {
                format!("/{BUCKET}?restype=container&comp=list&include=snapshots,uncommittedblobs")
            }
            false => format!("/storage/v1/b/{BUCKET}/o?versions=true"),
        };
        let response = self.emulator.request(Method::GET, &path, "").await;
        let body = str::from_utf8(response.body()).unwrap();
        match response.status().as_u16() {
            200 if self.is_azure() => parse_azure_listing(body),
            200 => parse_gcs_listing(body),
            404 => Vec::new(),
            status => panic!("{status}: {body}"),
        }
    }

    /// Fails the selected requests with the provider's status and error code.
    fn reject(
        &self,
        gcs: (u16, &'static str),
        azure: (u16, &'static str),
        is_selected: impl Fn(&StorageRequest) -> bool + Send + 'static,
    ) {
        let is_azure = self.is_azure();
        self.services.intercept(move |request| {
            is_selected(request).then(|| match is_azure {
                true => azure_error(azure.0, azure.1),
                // Google's messages quote the object's name.
                false => gcs_error(gcs.0, gcs.1, &request.uri.to_string()),
            })
        });
    }
}

impl TargetFixture for EmulatorFixture {
    const HAS_REPLICAS: bool = false;
    const SUPPORTS_EXPORT: bool = true;

    async fn new() -> Self {
        let services = CloudServices::current().unwrap();
        let emulator = Emulator::start(services, temp_dir(), BUCKET).await;
        Self { services, emulator }
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target_in(self.services.object_store(BUCKET)), entries);
        let missing_dir = Path::new("/nonexistent");
        Box::new(AcceptingConnector {
            inner: build_connector(&target, missing_dir, missing_dir, "x", limits).unwrap(),
            accepted: &PREFIXES,
        })
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let object = format!("uploads/{}/login.json", first_value(subject, "customerId"));
        self.put(&object, &secret_document(repeats)).await;
        &["*"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let prefix = format!("uploads/{}/", first_value(subject, "customerId"));
        self.put(&avatar_key(subject), "x").await;
        self.put(&format!("mail/{}", first_value(subject, "email")), "x")
            .await;
        for name in ["a", "a", "b c+%2F&<é", "d/e"] {
            self.put(&format!("{prefix}{name}"), "x").await;
        }
        let path = self.object_path(&prefix);
        if self.is_azure() {
            for (request, body) in [
                ("a?comp=snapshot", ""),
                ("film?comp=block&blockid=AAAA", "part"),
            ] {
                self.emulator
                    .request_ok(Method::PUT, &format!("{path}{request}"), body)
                    .await;
            }
        } else {
            // Both generations remain as noncurrent versions.
            self.emulator
                .request_ok(Method::DELETE, &format!("{path}a"), "")
                .await;
        }
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let entries = self.list_all().await.into_iter();
        entries
            .filter(|entry| belongs_to(&entry.object, subject))
            .count()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let entries = self.list_all().await.into_iter();
        entries.map(|entry| format!("{entry:?}")).collect()
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        S3Fixture::removed_count(evidence)
    }

    /// Google rejects line breaks in names, and Azure all control characters.
    fn hostile_subjects() -> Vec<Identifiers> {
        let mut subjects = S3Fixture::hostile_subjects();
        subjects.retain(|subject| !first_value(subject, "customerId").contains(char::is_control));
        subjects
    }

    fn freeze(&self) {
        send_signal(&self.emulator.process, Signal::SIGSTOP);
    }

    fn thaw(&self) {
        send_signal(&self.emulator.process, Signal::SIGCONT);
    }

    async fn stop_server(&mut self) {
        self.emulator.process.kill().unwrap();
        self.emulator.process.wait().unwrap();
    }

    async fn start_server(&mut self) {
        *self = Self::new().await;
    }

    fn break_credentials(&self) {
        self.services.set_trusted(false);
    }

    fn restore_credentials(&self) {
        self.services.set_trusted(true);
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        let avatar = format!("{}.png", first_value(subject, "customerId"));
        self.reject(
            (403, "objectUnderActiveHold"),
            (409, "BlobImmutableDueToLegalHold"),
            move |request| {
                request.method == Method::DELETE && request.uri.path().ends_with(&avatar)
            },
        );
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        self.services.intercept(|_| None);
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        let (method, path) = match self.is_azure() {
            true => (Method::DELETE, format!("/{BUCKET}?restype=container")),
            false => (Method::POST, "/_internal/delete_all".into()),
        };
        self.emulator.request_ok(method, &path, "").await;
        Some(BUCKET.into())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        unreachable!("the target has no replicas")
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        let is_write = |request: &StorageRequest| !request.method.is_safe();
        match fault {
            InjectedFault::ReadOnly => self.reject(
                (403, "forbidden"),
                (403, "InsufficientAccountPermissions"),
                is_write,
            ),
            InjectedFault::LimitReached => {
                self.reject((429, "rateLimitExceeded"), (503, "ServerBusy"), is_write);
            }
            InjectedFault::Busy => self.reject(
                (503, "backendError"),
                (500, "OperationTimedOut"),
                |request| request.management_path().is_none(),
            ),
            InjectedFault::DiskFull => return false,
        }
        true
    }

    async fn clear_fault(&self, _: InjectedFault) {
        self.services.intercept(|_| None);
    }

    async fn rotate_credentials(&self) -> bool {
        self.services.wait_for_token_expiry().await;
        true
    }

    async fn modify_subject(&self, subject: &Identifiers) -> bool {
        // Neither request recreates a missing object. On GCS, the live generation becomes noncurrent.
        let path = self.object_path(&avatar_key(subject));
        let (method, path) = match self.is_azure() {
            true => (Method::PUT, format!("{path}?comp=metadata")),
            false => (Method::DELETE, path),
        };
        self.emulator.request(method, &path, "").await;
        true
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        S3Fixture::item_matches_line(item, line)
    }

    fn has_no_content(line: &str) -> bool {
        S3Fixture::has_no_content(line)
    }
}
