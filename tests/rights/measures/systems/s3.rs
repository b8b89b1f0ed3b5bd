//! MinIO, with an unversioned bucket. The baseline calls DeleteObjects.
//!
//! Each data subject has either two objects of known name, or ten objects under a prefix that must
//! be listed first.

use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::{self, Target};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use md5::{Digest as _, Md5};
use regex::Regex;
use rusty_s3::Method;

use super::{BATCH, System, for_each, hand_over, of};
use crate::connectors::s3::{self, Bucket};

struct Objects {
    bucket: Bucket,
    name: &'static str,
    folders: bool,
}

pub async fn start(credentials: &Path, name: &'static str, folders: bool) -> Box<dyn System> {
    let bucket = Bucket::with(&[]).await;
    hand_over(bucket.credentials.path(), "photos", credentials, name);
    Box::new(Objects {
        bucket,
        name,
        folders,
    })
}

fn folder(person: &Identifiers) -> String {
    format!("uploads/{}/", of(person, "customerId"))
}

impl Objects {
    fn of(&self, person: &Identifiers) -> Vec<String> {
        if self.folders {
            let folder = folder(person);
            return (0..10).map(|n| format!("{folder}{n}.jpg")).collect();
        }
        let (id, email) = (of(person, "customerId"), of(person, "email"));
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
            .done(Method::Post, "", &[("delete", "")], &headers, &body)
            .await;
    }

    async fn list(&self, folder: &str) -> Vec<String> {
        let query = [("list-type", "2"), ("prefix", folder)];
        let list = self.bucket.done(Method::Get, "", &query, &[], "").await;
        let key = Regex::new("<Key>(.*?)</Key>").unwrap();
        let objects = key.captures_iter(&list.body).map(|key| key[1].to_owned());
        objects.collect()
    }
}

impl System for Objects {
    fn target(&self) -> Target {
        let mut target = s3::target(&self.bucket.endpoint());
        target.name = self.name.into();
        if let workflow_file::System::S3(store) = &mut target.system {
            if self.folders {
                store.objects.clear();
            } else {
                store.prefixes.clear();
            }
        }
        target
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for_each(people.iter().flat_map(|p| self.of(p)), async |object| {
                self.bucket.done(Method::Put, &object, &[], &[], text).await;
            })
            .await;
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let begun = Instant::now();
            for some in people.chunks(BATCH) {
                let all: Vec<String> = if self.folders {
                    let lists = for_each(some.iter(), |p| async { self.list(&folder(p)).await });
                    lists.await.concat()
                } else {
                    some.iter().flat_map(|p| self.of(p)).collect()
                };
                for objects in all.chunks(1_000) {
                    self.delete(objects).await;
                }
            }
            begun.elapsed()
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async { self.bucket.list().await.len() }.boxed_local()
    }
}
