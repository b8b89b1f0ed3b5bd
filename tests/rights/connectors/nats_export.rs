//! Tests exports of a data subject's messages from a NATS stream.

use async_nats::{Client, HeaderMap};
use domicile::connectors::{ExportWriter, TargetError, Subject};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::nats::{Nats, publish, target};
use super::suite::{Piece, World, exported, identifiers};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_what_they_bring() {
    let world = Nats::new().await;
    let client = world.server.admin().await;
    let mut headers = HeaderMap::new();
    headers.insert("Kind", "a:b");
    let json = r#"{"total": 12345678901234567890.5, "name": "é"}"#;
    let asked = client.request_with_headers("orders.1.json", headers, json.into());
    asked.await.unwrap();
    publish(&client, "orders.1.text", "007").await;
    publish(&client, "orders.1.text", "007").await;
    for (subject, bytes) in [
        ("orders.1.bytes", vec![0xff, 0]),
        ("orders.1.long", vec![7; 600_000]),
        ("orders.2.text", b"somebody else's".to_vec()),
    ] {
        client.request(subject, bytes.into()).await.unwrap();
    }
    // Both templates match the same messages.
    let subjects = ["orders.{id}.>", "orders.{id}.*"];
    let c = world.connector_to(&target("orders", "ORDERS", &subjects));
    let (evidence, mut pieces) = exported(&*c, &identifiers(&[("id", "1")])).await;
    assert_eq!(
        evidence.0["messages"],
        json!({"orders.{id}.>": 5, "orders.{id}.*": 0})
    );
    let long = Piece::File("ORDERS/5".into(), vec![7; 600_000]);
    assert_eq!(pieces.remove(4), long);
    let expected = [
        json!({"subject": "orders.1.json", "headers": {"Kind": ["a:b"]},
               "json": {"total": "12345678901234567890.5", "name": "é"}}),
        json!({"subject": "orders.1.text", "text": "007"}),
        json!({"subject": "orders.1.text", "text": "007"}),
        json!({"subject": "orders.1.bytes", "base64": "/wA="}),
        json!({"subject": "orders.1.long", "file": "ORDERS/5"}),
    ];
    assert_eq!(pieces.len(), expected.len());
    for (n, (piece, mut expected)) in pieces.into_iter().zip(expected).enumerate() {
        let Piece::Record(collection, record) = piece else {
            panic!("{piece:?}");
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
struct Feeder(Client, usize);

impl ExportWriter for Feeder {
    fn write_record<'a>(&'a mut self, _: &'a str, _: &'a Value) -> BoxFuture<'a, Result<(), TargetError>> {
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
async fn what_comes_later_is_no_part_of_it() {
    let world = Nats::new().await;
    let client = world.server.admin().await;
    for _ in 0..5 {
        publish(&client, "orders.1.a", "x").await;
    }
    let mut feeder = Feeder(client, 0);
    let one = identifiers(&[("customerId", "1"), ("account", "a")]);
    let subject = Subject { identifiers: &one };
    let evidence = world
        .connector()
        .export(subject, &mut feeder)
        .await
        .unwrap();
    assert_eq!(evidence.0["messages"]["orders.{customerId}.>"], 5);
    assert_eq!(feeder.1, 5);
}
