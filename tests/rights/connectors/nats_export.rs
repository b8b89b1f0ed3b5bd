//! Tests exports of a data subject's messages from a NATS stream.

use async_nats::{Client, HeaderMap};
use domicile::connectors::{ExportWriter, Subject, TargetError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::nats::{NatsFixture, publish, target};
use super::suite::{ExportItem, TargetFixture, export_ok, identifiers};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_payloads_as_json_text_base64_or_file() {
    let fixture = NatsFixture::new().await;
    let client = fixture.server.connect_as_admin().await;
    let mut headers = HeaderMap::new();
    headers.insert("Kind", "a:b");
    let json = r#"{"total": 12345678901234567890.5, "name": "é"}"#;
    let request = client.request_with_headers("orders.1.json", headers, json.into());
    request.await.unwrap();
    publish(&client, "orders.1.text", "007").await;
    publish(&client, "orders.1.text", "007").await;
    for (subject, bytes) in [
        ("orders.1.bytes", vec![0xff, 0]),
        ("orders.1.long", vec![7; 600_000]),
        ("orders.2.text", b"another subject's".to_vec()),
    ] {
        client.request(subject, bytes.into()).await.unwrap();
    }
    // Both templates match the same messages.
    let subjects = ["orders.{id}.>", "orders.{id}.*"];
    let connector = fixture.connector_for_target(&target("orders", "ORDERS", &subjects));
    let (evidence, mut items) = export_ok(&*connector, &identifiers(&[("id", "1")])).await;
    assert_eq!(
        evidence["messages"],
        json!({"orders.{id}.>": 5, "orders.{id}.*": 0})
    );
    let long = ExportItem::File("ORDERS/5".into(), vec![7; 600_000]);
    assert_eq!(items.remove(4), long);
    let expected = [
        json!({"subject": "orders.1.json", "headers": {"Kind": ["a:b"]},
               "json": {"total": "12345678901234567890.5", "name": "é"}}),
        json!({"subject": "orders.1.text", "text": "007"}),
        json!({"subject": "orders.1.text", "text": "007"}),
        json!({"subject": "orders.1.bytes", "base64": "/wA="}),
        json!({"subject": "orders.1.long", "file": "ORDERS/5"}),
    ];
    assert_eq!(items.len(), expected.len());
    for (n, (item, mut expected)) in items.into_iter().zip(expected).enumerate() {
        let ExportItem::Record(collection, record) = item else {
            panic!("{item:?}");
        };
        assert_eq!(collection, "ORDERS");
        expected["sequence"] = json!(n + 1);
        let time: jiff::Timestamp = record["time"].as_str().unwrap().parse().unwrap();
        assert!(time <= jiff::Timestamp::now());
        expected["time"] = record["time"].clone();
        assert_eq!(record, expected);
    }
}

/// An export writer that publishes another message for the data subject for each record that it
/// receives. Counts the records.
struct PublishingWriter(Client, usize);

impl ExportWriter for PublishingWriter {
    fn write_record<'a>(
        &'a mut self,
        _: &'a str,
        _: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        self.1 += 1;
        async {
            publish(&self.0, "orders.1.more", "x").await;
            Ok(())
        }
        .boxed()
    }

    fn start_file<'a>(&'a mut self, _: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        async { Ok(()) }.boxed()
    }

    fn write_bytes<'a>(&'a mut self, _: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        async { Ok(()) }.boxed()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_excludes_messages_published_after_it_starts() {
    let fixture = NatsFixture::new().await;
    let client = fixture.server.connect_as_admin().await;
    for _ in 0..5 {
        publish(&client, "orders.1.a", "x").await;
    }
    let mut writer = PublishingWriter(client, 0);
    let data_subject = identifiers(&[("customerId", "1"), ("account", "a")]);
    let subject = Subject {
        identifiers: &data_subject,
    };
    let evidence = fixture
        .connector()
        .export(subject, &mut writer)
        .await
        .unwrap();
    assert_eq!(evidence["messages"]["orders.{customerId}.>"], 5);
    assert_eq!(writer.1, 5);
}
