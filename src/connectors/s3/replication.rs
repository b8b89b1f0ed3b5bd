//! Determines whether a data subject's S3 object versions were replicated to other buckets, for the
//! evidence (the stored JSON record) of their erasure.
//!
//! Replicas outlive the replication rule that created them, and only the status of each version
//! reveals them. The status is therefore read before the version is deleted.

use std::collections::BTreeMap;

use futures::StreamExt as _;

use super::listing::{ListedVersion, MAX_CONCURRENT_REQUESTS};
use domicile_buckets::ObjectStoreClient;
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::TargetError;

/// Maximum number of versions per data subject whose status is read in one call. Each takes one
/// request.
const MAX_STATUS_CHECKS: usize = 100;

/// Whether a data subject's objects were replicated, ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicationStatus {
    #[default]
    NotReplicated,
    /// The status of some versions was not read.
    Unknown,
    /// Replicas exist or have existed.
    Replicated,
}

impl From<Option<bool>> for ReplicationStatus {
    fn from(replicated: Option<bool>) -> Self {
        match replicated {
            Some(true) => Self::Replicated,
            Some(false) => Self::NotReplicated,
            None => Self::Unknown,
        }
    }
}

impl ReplicationStatus {
    pub fn to_fact(self) -> Fact {
        match self {
            Self::NotReplicated => Fact::Replicated(false),
            Self::Unknown => Fact::ReplicationUnknown(
                "unknown: the replication status of some object versions was not read".into(),
            ),
            Self::Replicated => Fact::Replicated(true),
        }
    }

    /// Reads the status from an erasure's evidence. Evidence from an earlier release yields
    /// `Unknown`.
    pub fn from_evidence(erased: Option<&Evidence>) -> Self {
        erased.and_then(Evidence::replicated).into()
    }
}

/// Reads the replication status of these versions, and returns the worst one for each data subject,
/// by position in the batch.
pub async fn read_replication_status(
    store: &ObjectStoreClient,
    versions: &[ListedVersion],
) -> Result<BTreeMap<usize, ReplicationStatus>, TargetError> {
    let mut worst_by_owner: BTreeMap<usize, ReplicationStatus> = BTreeMap::new();
    let mut checks_by_owner: BTreeMap<usize, usize> = BTreeMap::new();
    let mut record_worst = |owner: usize, status: ReplicationStatus| {
        let worst = worst_by_owner.entry(owner).or_default();
        *worst = status.max(*worst);
    };
    let mut requests = Vec::new();
    for listed in versions {
        let count = checks_by_owner.entry(listed.owner).or_default();
        *count += 1;
        if *count > MAX_STATUS_CHECKS {
            record_worst(listed.owner, ReplicationStatus::Unknown);
        } else {
            requests.push(async move {
                let status = store.was_replicated(&listed.entry.version).await;
                (listed.owner, status.map(ReplicationStatus::from))
            });
        }
    }
    let mut responses = futures::stream::iter(requests).buffer_unordered(MAX_CONCURRENT_REQUESTS);
    while let Some((owner, status)) = responses.next().await {
        record_worst(owner, status?);
    }
    Ok(worst_by_owner)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use domicile_buckets::{BucketCredentials, ObjectVersion, VersionEntry};
    use domicile_cloud::http::HttpClient;
    use domicile_requests::workflow_file::ObjectStore;

    /// Starts a mock versioned bucket in which an object's name determines its replication status.
    async fn mock_bucket() -> ObjectStoreClient {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                let request = String::from_utf8(request).unwrap();
                assert!(request.starts_with("HEAD /photos/"), "{request}");
                let status_and_headers = match request.split(['/', '?']).nth(2).unwrap() {
                    "secret" => "403 Forbidden".to_owned(),
                    "plain" => "200 OK".to_owned(),
                    status => format!("200 OK\r\nx-amz-replication-status: {status}"),
                };
                let response = format!(
                    "HTTP/1.1 {status_and_headers}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                );
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let config = ObjectStore {
            bucket: "photos".into(),
            endpoint: Some(endpoint),
            signing_region: "r".into(),
            ..ObjectStore::default()
        };
        let timeout = Duration::from_mins(1);
        let http = HttpClient::new(None, timeout, timeout).unwrap();
        ObjectStoreClient::new(
            &config,
            &BucketCredentials::from_access_key("key", "secret"),
            http,
        )
        .unwrap()
    }

    #[tokio::test]
    async fn detects_replication_from_version_status() {
        let status_of = async |objects: &[&str]| {
            let versions = objects.iter().map(|object| ListedVersion {
                owner: 0,
                template_index: 0,
                entry: VersionEntry {
                    version: ObjectVersion {
                        object: (*object).to_owned(),
                        id: Some("1".into()),
                    },
                    is_latest: true,
                    ..VersionEntry::default()
                },
            });
            let versions: Vec<ListedVersion> = versions.collect();
            let statuses = read_replication_status(&mock_bucket().await, &versions)
                .await
                .unwrap();
            statuses.get(&0).copied().unwrap_or_default()
        };
        assert_eq!(
            status_of(&["plain", "FAILED"]).await,
            ReplicationStatus::NotReplicated
        );
        assert_eq!(
            status_of(&["plain", "COMPLETED"]).await,
            ReplicationStatus::Replicated
        );
        assert_eq!(status_of(&["REPLICA"]).await, ReplicationStatus::Replicated);
        assert_eq!(
            status_of(&["plain", "secret"]).await,
            ReplicationStatus::Unknown
        );
        assert_eq!(
            status_of(&["plain"; MAX_STATUS_CHECKS + 1]).await,
            ReplicationStatus::Unknown
        );
        assert_eq!(status_of(&[]).await, ReplicationStatus::NotReplicated);
    }

    #[test]
    fn status_round_trips_and_defaults_to_unknown() {
        for status in [
            ReplicationStatus::NotReplicated,
            ReplicationStatus::Unknown,
            ReplicationStatus::Replicated,
        ] {
            let evidence = Evidence::from([status.to_fact()]);
            assert_eq!(ReplicationStatus::from_evidence(Some(&evidence)), status);
        }
        assert_eq!(
            ReplicationStatus::from_evidence(Some(&Evidence::default())),
            ReplicationStatus::Unknown
        );
        assert_eq!(
            ReplicationStatus::from_evidence(None),
            ReplicationStatus::Unknown
        );
    }
}
