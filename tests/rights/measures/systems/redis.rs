//! Redis, with two keys of known name per data subject. The baseline runs `redis-cli --pipe` with
//! one UNLINK per subject.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::{System, hand_over, of, timed};
use crate::connectors::redis::{self as worlds, all_keys};

struct Redis(worlds::Redis, &'static str);

fn keys(person: &Identifiers) -> [String; 2] {
    let (id, email) = (of(person, "customerId"), of(person, "email"));
    [format!("profile:{id}"), format!("mail:{email}")]
}

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn System> {
    let world = worlds::Redis::with(&[]).await;
    hand_over(world.credentials.path(), "cache", credentials, name);
    Box::new(Redis(world, name))
}

impl System for Redis {
    fn target(&self) -> Target {
        worlds::target(self.1, &["profile:{customerId}", "mail:{email}"])
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            let mut admin = self.0.server.admin().await;
            for some in people.chunks(1_000) {
                let mut pipe = redis::pipe();
                for key in some.iter().flat_map(keys) {
                    pipe.set(key, text).ignore();
                }
                pipe.query_async::<()>(&mut admin).await.unwrap();
            }
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let lines = people
                .iter()
                .map(|p| format!("UNLINK {}\r\n", keys(p).join(" ")));
            let mut cli = Command::new("redis-cli");
            cli.args(["-u", &self.0.server.url(), "--pipe"]);
            timed(cli, &lines.collect::<String>()).await
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async { all_keys(&mut self.0.server.admin().await).await.len() }.boxed_local()
    }
}
