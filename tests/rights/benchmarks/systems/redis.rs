//! Redis, with two keys of known name per data subject. The baseline pipelines one `UNLINK` per
//! data subject, and then sends one `EXISTS` for the batch.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::{BATCH_SIZE, BenchmarkSystem, copy_credentials, identifier_value};
use crate::connectors::redis::{self as fixtures, all_keys};

struct RedisSystem(fixtures::RedisFixture, &'static str);

fn keys(subject: &Identifiers) -> [String; 2] {
    let (id, email) = (
        identifier_value(subject, "customerId"),
        identifier_value(subject, "email"),
    );
    [format!("profile:{id}"), format!("mail:{email}")]
}

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = fixtures::RedisFixture::with_args(&[]).await;
    copy_credentials(fixture.credentials.path(), "cache", credentials, name);
    Box::new(RedisSystem(fixture, name))
}

impl BenchmarkSystem for RedisSystem {
    fn target(&self) -> Target {
        fixtures::target(self.1, &["profile:{customerId}", "mail:{email}"])
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            let mut admin = self.0.server.admin().await;
            for batch in subjects.chunks(1_000) {
                let mut pipe = redis::pipe();
                for key in batch.iter().flat_map(keys) {
                    pipe.set(key, text).ignore();
                }
                pipe.query_async::<()>(&mut admin).await.unwrap();
            }
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let mut client = self.0.server.admin().await;
            let started_at = Instant::now();
            for batch in subjects.chunks(BATCH_SIZE) {
                let (mut unlink, mut exists) = (redis::pipe(), redis::cmd("EXISTS"));
                for keys in batch.iter().map(keys) {
                    unlink.unlink(&keys).ignore();
                    exists.arg(&keys);
                }
                unlink.query_async::<()>(&mut client).await.unwrap();
                assert_eq!(exists.query_async::<usize>(&mut client).await.unwrap(), 0);
            }
            started_at.elapsed()
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async { all_keys(&mut self.0.server.admin().await).await.len() }.boxed_local()
    }
}
