//! Determines whether a data subject's object versions were replicated to other buckets.
//!
//! Replicas outlive the replication rule that created them, and only the status of each version
//! reveals them. The status is therefore read before the version is deleted.

use std::collections::BTreeMap;

use futures::StreamExt as _;
use serde_json::{Value, json};

use super::erasing::Answers;
use super::walking::{AT_ONCE, Found};
use domicile_buckets::ObjectStoreClient;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Evidence;

/// Maximum number of versions per data subject whose status is read in one call. Each takes one
/// request.
const MOST: usize = 100;
const COPIED: &str = "copiedToOthers";

/// Whether a data subject's objects were replicated, ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Copied {
    #[default]
    No,
    /// The status of some versions was not read.
    Untold,
    /// Replicas exist or have existed.
    Yes,
}

impl From<Option<bool>> for Copied {
    fn from(said: Option<bool>) -> Self {
        match said {
            Some(true) => Self::Yes,
            Some(false) => Self::No,
            None => Self::Untold,
        }
    }
}

impl Copied {
    /// Returns the key and value to store in the evidence.
    pub fn evidence(self) -> (String, Value) {
        let said = match self {
            Self::No => json!(false),
            Self::Untold => {
                json!("unknown: the replication status of some object versions was not read")
            }
            Self::Yes => json!(true),
        };
        (COPIED.to_owned(), said)
    }

    /// Reads the status from an erasure's evidence. Evidence from an earlier release yields
    /// `Unknown`.
    pub fn read(erased: Option<&Evidence>) -> Self {
        erased.and_then(|e| e.0.get(COPIED)?.as_bool()).into()
    }
}

/// Reads the replication status of these versions and records the worst one for each data subject.
pub async fn note(store: &ObjectStoreClient, found: &[Found], answers: &mut Answers) -> Result<(), TargetError> {
    let mut asked: BTreeMap<usize, usize> = BTreeMap::new();
    let mut worse = |who: usize, copied: Copied| {
        if let Some(Ok(erased)) = answers.get_mut(who) {
            erased.copied = erased.copied.max(copied);
        }
    };
    let mut questions = Vec::new();
    for found in found {
        let count = asked.entry(found.who).or_default();
        *count += 1;
        if *count > MOST {
            worse(found.who, Copied::Untold);
        } else {
            questions.push(async move {
                let copied = store.was_replicated(&found.entry.version).await;
                (found.who, copied.map(Copied::from))
            });
        }
    }
    let mut asking = futures::stream::iter(questions).buffer_unordered(AT_ONCE);
    while let Some((who, copied)) = asking.next().await {
        worse(who, copied?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::super::erasing::Erased;
    use super::*;
    use domicile_buckets::http::HttpClient;
    use domicile_buckets::{VersionEntry, ObjectVersion};
    use domicile_ledger::workflow_file::ObjectStore;

    /// Starts a mock versioned bucket in which an object's name determines its replication status.
    async fn bucket() -> ObjectStoreClient {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut asked = Vec::new();
                while !asked.ends_with(b"\r\n\r\n") {
                    asked.push(stream.read_u8().await.unwrap());
                }
                let asked = String::from_utf8(asked).unwrap();
                assert!(asked.starts_with("HEAD /photos/"), "{asked}");
                let says = match asked.split(['/', '?']).nth(2).unwrap() {
                    "secret" => "403 Forbidden".to_owned(),
                    "plain" => "200 OK".to_owned(),
                    status => format!("200 OK\r\nx-amz-replication-status: {status}"),
                };
                let answer =
                    format!("HTTP/1.1 {says}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        let place = ObjectStore {
            bucket: "photos".into(),
            endpoint: Some(endpoint),
            signing_region: "r".into(),
            prefixes: Vec::new(),
            objects: Vec::new(),
            listed: Vec::new(),
        };
        let patience = Duration::from_mins(1);
        let http = HttpClient::new(None, patience, patience).unwrap();
        ObjectStoreClient::new(&place, ("key", "secret"), http).unwrap()
    }

    #[tokio::test]
    async fn versions_tell_of_rules_that_are_gone() {
        let copied = async |objects: &[&str]| {
            let found = objects.iter().map(|object| Found {
                who: 0,
                name: 0,
                entry: VersionEntry {
                    version: ObjectVersion {
                        object: (*object).to_owned(),
                        id: Some("1".into()),
                    },
                    is_latest: true,
                    is_delete_marker: false,
                },
            });
            let found: Vec<Found> = found.collect();
            let mut answers = vec![Ok(Erased {
                versions: vec![0],
                uploads: 0,
                locked: 0,
                copied: Copied::No,
            })];
            note(&bucket().await, &found, &mut answers).await.unwrap();
            answers[0].as_ref().unwrap().copied
        };
        assert_eq!(copied(&["plain", "FAILED"]).await, Copied::No);
        assert_eq!(copied(&["plain", "COMPLETED"]).await, Copied::Yes);
        assert_eq!(copied(&["REPLICA"]).await, Copied::Yes);
        assert_eq!(copied(&["plain", "secret"]).await, Copied::Untold);
        assert_eq!(copied(&["plain"; MOST + 1]).await, Copied::Untold);
        assert_eq!(copied(&[]).await, Copied::No);
    }

    #[test]
    fn an_earlier_release_said_nothing() {
        for copied in [Copied::No, Copied::Untold, Copied::Yes] {
            let evidence = Evidence([copied.evidence()].into_iter().collect());
            assert_eq!(Copied::read(Some(&evidence)), copied);
        }
        assert_eq!(Copied::read(Some(&Evidence::default())), Copied::Untold);
        assert_eq!(Copied::read(None), Copied::Untold);
    }
}
