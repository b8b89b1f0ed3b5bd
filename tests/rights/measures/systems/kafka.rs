//! Kafka, with one record per data subject in a compacted topic. The baseline writes tombstones
//! directly to the known partitions.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::api::rights_targets::SaslMechanism;
use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use kafka_protocol::records::Compression;

use super::{BATCH, System, hand_over, of};
use crate::connectors::kafka::{self, topic};
use crate::connectors::kafka_client::{PARTITIONS, record};
use crate::connectors::suite::World as _;

struct Kafka(kafka::Kafka, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn System> {
    let world = kafka::Kafka::new().await;
    hand_over(world.credentials.path(), "events", credentials, name);
    Box::new(Kafka(world, name))
}

impl Kafka {
    /// Writes one record per subject to the subject's partition. A `value` of `None` writes
    /// tombstones.
    async fn put(&self, people: &[Identifiers], value: Option<&[u8]>) {
        let client = self.0.server.client();
        for partition in 0..PARTITIONS {
            let own = people.iter().filter(|person| {
                let id: i64 = of(person, "customerId").parse().unwrap();
                id % i64::from(PARTITIONS) == i64::from(partition)
            });
            let records: Vec<_> = own
                .map(|person| record(&format!("customer-{}", of(person, "customerId")), value))
                .collect();
            if !records.is_empty() {
                let put = client.put("profiles", partition, &records, Compression::None);
                put.await;
            }
        }
    }
}

impl System for Kafka {
    fn target(&self) -> Target {
        let topics = [topic("profiles", Some("customer-{customerId}"))];
        self.0.target(self.1, SaslMechanism::Plain, true, &topics)
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for some in people.chunks(1_000) {
                self.put(some, Some(text.as_bytes())).await;
            }
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let begun = Instant::now();
            for some in people.chunks(BATCH) {
                self.put(some, None).await;
            }
            begun.elapsed()
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async { self.0.server.client().living("profiles").await.len() }.boxed_local()
    }
}
