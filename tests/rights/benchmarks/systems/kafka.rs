//! Kafka, with one record per data subject in a compacted topic. The baseline writes tombstones
//! directly to the known partitions, and fetches the records that follow the previous batch.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use domicile::api::rights_targets::SaslMechanism;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use kafka_protocol::records::Compression;

use super::{BATCH_SIZE, BenchmarkSystem, copy_credentials, identifier_value};
use crate::connectors::kafka::{self, topic};
use crate::connectors::kafka_client::{PARTITION_COUNT, record};
use crate::connectors::suite::TargetFixture as _;

struct KafkaSystem(kafka::KafkaFixture, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = kafka::KafkaFixture::new().await;
    copy_credentials(fixture.credentials.path(), "events", credentials, name);
    Box::new(KafkaSystem(fixture, name))
}

impl KafkaSystem {
    /// Writes one record per subject to the subject's partition. A `value` of `None` writes
    /// tombstones.
    async fn produce(&self, subjects: &[Identifiers], value: Option<&[u8]>) {
        let client = self.0.server.client();
        for partition in 0..PARTITION_COUNT {
            let in_partition = subjects.iter().filter(|subject| {
                let id: i64 = identifier_value(subject, "customerId").parse().unwrap();
                id % i64::from(PARTITION_COUNT) == i64::from(partition)
            });
            let records: Vec<_> = in_partition
                .map(|subject| {
                    record(
                        &format!("customer-{}", identifier_value(subject, "customerId")),
                        value,
                    )
                })
                .collect();
            if !records.is_empty() {
                let put = client.produce("profiles", partition, &records, Compression::None);
                put.await;
            }
        }
    }
}

impl BenchmarkSystem for KafkaSystem {
    fn target(&self) -> Target {
        let topics = [topic("profiles", Some("customer-{customerId}"))];
        self.0.target(self.1, SaslMechanism::Plain, true, &topics)
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for batch in subjects.chunks(1_000) {
                self.produce(batch, Some(text.as_bytes())).await;
            }
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let (client, mut offsets) = (self.0.server.client(), BTreeMap::new());
            client.latest_values_from("profiles", &mut offsets).await;
            let started_at = Instant::now();
            for batch in subjects.chunks(BATCH_SIZE) {
                self.produce(batch, None).await;
                assert!(
                    client
                        .latest_values_from("profiles", &mut offsets)
                        .await
                        .is_empty()
                );
            }
            started_at.elapsed()
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async { self.0.server.client().latest_values("profiles").await.len() }.boxed_local()
    }
}
