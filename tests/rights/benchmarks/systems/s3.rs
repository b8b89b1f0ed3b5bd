//! MinIO, with an unversioned bucket. The baseline calls DeleteObjects, and then HeadObject
//! for each known name or ListObjects for each prefix.
//!
//! Each data subject has either two objects of known name, or ten objects under a prefix that must
//! be listed first.

use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use md5::{Digest as _, Md5};
use regex::Regex;
use rusty_s3::Method;

use super::{BATCH_SIZE, BenchmarkSystem, copy_credentials, identifier_value, run_concurrently};
use crate::connectors::s3::{self, S3Fixture};

static KEY_REGEX: LazyLock<Regex> = LazyLock::new(|| Regex::new("<Key>(.*?)</Key>").unwrap());

struct S3System {
    bucket: S3Fixture,
    name: &'static str,
    by_prefix: bool,
}

pub async fn start(
    credentials: &Path,
    name: &'static str,
    by_prefix: bool,
) -> Box<dyn BenchmarkSystem> {
    let bucket = S3Fixture::with_bucket_headers(&[]).await;
    copy_credentials(bucket.credentials.path(), "photos", credentials, name);
    Box::new(S3System {
        bucket,
        name,
        by_prefix,
    })
}

fn subject_prefix(subject: &Identifiers) -> String {
    format!("uploads/{}/", identifier_value(subject, "customerId"))
}

impl S3System {
    fn object_keys(&self, subject: &Identifiers) -> Vec<String> {
        if self.by_prefix {
            let prefix = subject_prefix(subject);
            return (0..10).map(|n| format!("{prefix}{n}.jpg")).collect();
        }
        let (id, email) = (
            identifier_value(subject, "customerId"),
            identifier_value(subject, "email"),
        );
        vec![format!("avatars/{id}.png"), format!("mail/{email}")]
    }

    async fn delete(&self, objects: &[String]) {
        let keys = objects
            .iter()
            .map(|o| format!("<Object><Key>{o}</Key></Object>"));
        let body = format!(
            "<Delete><Quiet>true</Quiet>{}</Delete>",
            keys.collect::<String>()
        );
        let digest = STANDARD.encode(Md5::digest(&body));
        let headers = [("content-md5", digest.as_str())];
        self.bucket
            .request_ok(Method::Post, "", &[("delete", "")], &headers, &body)
            .await;
    }

    async fn list(&self, prefix: &str) -> Vec<String> {
        let query = [("list-type", "2"), ("prefix", prefix)];
        let list = self
            .bucket
            .request_ok(Method::Get, "", &query, &[], "")
            .await;
        let objects = KEY_REGEX
            .captures_iter(&list.body)
            .map(|key| key[1].to_owned());
        objects.collect()
    }
}

impl BenchmarkSystem for S3System {
    fn target(&self) -> Target {
        let mut target = s3::target(&self.bucket.endpoint());
        target.name = self.name.into();
        if let workflow_file::System::S3(store) = &mut target.system {
            if self.by_prefix {
                store.objects.clear();
            } else {
                store.prefixes.clear();
            }
        }
        target
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            run_concurrently(
                subjects.iter().flat_map(|p| self.object_keys(p)),
                async |object| {
                    self.bucket
                        .request_ok(Method::Put, &object, &[], &[], text)
                        .await;
                },
            )
            .await;
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let started_at = Instant::now();
            for batch in subjects.chunks(BATCH_SIZE) {
                let keys: Vec<String> = if self.by_prefix {
                    let lists = run_concurrently(batch.iter(), |p| async {
                        self.list(&subject_prefix(p)).await
                    });
                    lists.await.concat()
                } else {
                    batch.iter().flat_map(|p| self.object_keys(p)).collect()
                };
                for objects in keys.chunks(1_000) {
                    self.delete(objects).await;
                }
                if self.by_prefix {
                    let lists = run_concurrently(batch.iter(), |p| async {
                        self.list(&subject_prefix(p)).await
                    });
                    assert!(lists.await.concat().is_empty());
                } else {
                    run_concurrently(keys.iter(), async |key| {
                        assert_eq!(
                            self.bucket
                                .request(Method::Head, key, &[], &[], "")
                                .await
                                .status,
                            404
                        );
                    })
                    .await;
                }
            }
            started_at.elapsed()
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async { self.bucket.list_all().await.len() }.boxed_local()
    }
}
