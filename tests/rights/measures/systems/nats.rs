//! NATS, with one NATS subject per data subject. The baseline sends one purge request for each,
//! concurrently, with the official client.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::json;

use super::{System, for_each, hand_over, of};
use crate::connectors::nats;

struct Nats(nats::Nats, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn System> {
    let world = nats::Nats::with(nats::orders()).await;
    hand_over(world.credentials.path(), "orders", credentials, name);
    Box::new(Nats(world, name))
}

impl System for Nats {
    fn target(&self) -> Target {
        nats::target(self.1, "ORDERS", &["profile.{customerId}"])
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            let client = &self.0.server.admin().await;
            for_each(people.iter(), async |person| {
                let subject = format!("profile.{}", of(person, "customerId"));
                nats::publish(client, &subject, text).await;
            })
            .await;
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let client = &self.0.server.admin().await;
            let begun = Instant::now();
            for_each(people.iter(), async |person| {
                let filter = json!({"filter": format!("profile.{}", of(person, "customerId"))});
                let answer = nats::ask(client, "STREAM.PURGE.ORDERS", filter).await;
                assert_eq!(answer["purged"], 1, "{answer}");
            })
            .await;
            begun.elapsed()
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async { self.0.server.subjects("ORDERS").await.len() }.boxed_local()
    }
}
