//! NATS, with one NATS subject per data subject. The baseline purges each, and then asks
//! for its last message, concurrently and with the official client.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::json;

use super::{BenchmarkSystem, copy_credentials, identifier_value, run_concurrently};
use crate::connectors::nats;

struct NatsSystem(nats::NatsFixture, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = nats::NatsFixture::with_stream(nats::orders_stream_config()).await;
    copy_credentials(fixture.credentials.path(), "orders", credentials, name);
    Box::new(NatsSystem(fixture, name))
}

impl BenchmarkSystem for NatsSystem {
    fn target(&self) -> Target {
        nats::target(self.1, "ORDERS", &["profile.{customerId}"])
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            let client = &self.0.server.connect_as_admin().await;
            run_concurrently(subjects.iter(), async |identifiers| {
                let subject = format!("profile.{}", identifier_value(identifiers, "customerId"));
                nats::publish(client, &subject, text).await;
            })
            .await;
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let client = &self.0.server.connect_as_admin().await;
            let started_at = Instant::now();
            run_concurrently(subjects.iter(), async |identifiers| {
                let subject = format!("profile.{}", identifier_value(identifiers, "customerId"));
                let response = nats::jetstream_request(
                    client,
                    "STREAM.PURGE.ORDERS",
                    json!({"filter": subject}),
                )
                .await;
                assert_eq!(response["purged"], 1, "{response}");
                let response = nats::jetstream_request(
                    client,
                    "STREAM.MSG.GET.ORDERS",
                    json!({"last_by_subj": subject}),
                )
                .await;
                assert_eq!(response["error"]["code"], 404, "{response}");
            })
            .await;
            started_at.elapsed()
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async { self.0.server.stream_subjects("ORDERS").await.len() }.boxed_local()
    }
}
