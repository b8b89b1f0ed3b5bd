//! Tests how the Redis connector exports values of each type.

use std::path::Path;

use domicile::connectors::build_connector;
use redis::AsyncCommands as _;
use serde_json::{Value, json};

use super::redis::{RedisFixture, target};
use super::suite::{ExportItem, TEST_LIMITS, TargetFixture, export_ok, identifiers};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_values_of_every_type() {
    let fixture = RedisFixture::new().await;
    let mut admin = fixture.server.admin().await;
    let _: () = admin.set("p:1:text", "007").await.unwrap();
    let _: () = admin.set("p:1:empty", "").await.unwrap();
    let _: () = admin.set("p:1:bytes", &[0xff_u8, 0]).await.unwrap();
    let _: () = admin.set(b"p:1:\xff".as_slice(), "x").await.unwrap();
    let long: Vec<u8> = (0..700_001_u32).flat_map(u32::to_le_bytes).collect();
    let _: () = admin.set("p:1:long", &long).await.unwrap();
    let _: () = admin
        .hset_multiple("p:1:hash", &[("a", "1"), ("b", "é")])
        .await
        .unwrap();
    let _: () = admin.rpush("p:1:list", &["b", "a", "b"]).await.unwrap();
    let _: () = admin.sadd("p:1:set", "member").await.unwrap();
    let _: () = admin.zadd("p:1:zset", "member", 1.5).await.unwrap();
    for (id, value_of) in [("1-1", "first"), ("1-2", "second")] {
        fixture
            .server
            .run_command(&["XADD", "p:1:stream", id, "what", value_of])
            .await;
    }
    // Another subject's key.
    let _: () = admin.set("p:2:text", "x").await.unwrap();
    let missing_dir = Path::new("/nonexistent");
    let dir = fixture.credentials.path();
    // Both templates match the same keys.
    let target = target("cache", &["p:{id}:*", "p:{other}:*"]);
    let connector = build_connector(&target, missing_dir, dir, "x", TEST_LIMITS).unwrap();
    let subject = identifiers(&[("id", "1"), ("other", " 1")]);
    let (evidence, items) = export_ok(&*connector, &subject).await;
    assert_eq!(evidence["keys"], json!({"p:{id}:*": 10, "p:{other}:*": 0}));
    let value_of = |key: Value| {
        let mut records = items.iter().filter_map(|item| match item {
            ExportItem::Record(collection, record)
                if collection == "keys" && record["key"] == key =>
            {
                Some(record)
            }
            _ => None,
        });
        let record = records.next().unwrap_or_else(|| panic!("{key} is missing"));
        assert!(records.next().is_none(), "{key} is exported twice");
        record["value"].clone()
    };
    assert_eq!(value_of(json!("p:1:text")), "007");
    assert_eq!(value_of(json!("p:1:empty")), "");
    assert_eq!(value_of(json!("p:1:bytes")), json!({"base64": "/wA="}));
    assert_eq!(value_of(json!({"base64": "cDoxOv8="})), "x");
    assert_eq!(value_of(json!("p:1:hash")), json!({"a": "1", "b": "é"}));
    assert_eq!(value_of(json!("p:1:list")), json!(["b", "a", "b"]));
    assert_eq!(value_of(json!("p:1:set")), json!(["member"]));
    assert_eq!(
        value_of(json!("p:1:zset")),
        json!([{"member": "member", "score": 1.5}])
    );
    assert_eq!(
        value_of(json!("p:1:stream")),
        json!([{"id": "1-1", "fields": {"what": "first"}}, {"id": "1-2", "fields": {"what": "second"}}])
    );
    let name = value_of(json!("p:1:long"))["file"]
        .as_str()
        .unwrap()
        .to_owned();
    assert!(items.contains(&ExportItem::File(name, long)));
    assert_eq!(items.len(), 11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn splits_large_collections_into_several_records() {
    let fixture = RedisFixture::new().await;
    let mut admin = fixture.server.admin().await;
    let value = "v".repeat(1000);
    for start in (0..3000).step_by(1000) {
        let mut pipeline = redis::pipe();
        for n in start..start + 1000 {
            pipeline.hset("profile:1", n, &value).ignore();
            pipeline.rpush("session:1:list", n).ignore();
            pipeline.zadd("session:1:zset", n, n).ignore();
            pipeline
                .cmd("XADD")
                .arg("session:1:stream")
                .arg("*")
                .arg("n")
                .arg(n)
                .ignore();
        }
        let _: () = pipeline.query_async(&mut admin).await.unwrap();
    }
    let subject = identifiers(&[("customerId", "1"), ("email", "x")]);
    let (evidence, items) = export_ok(&*fixture.connector(), &subject).await;
    assert_eq!(evidence["keys"]["session:{customerId}:*"], 3);
    let values_of = |key: &str| {
        let records = items.iter().filter_map(|item| match item {
            ExportItem::Record(_, record) if record["key"] == key => Some(record["value"].clone()),
            _ => None,
        });
        records.collect::<Vec<_>>()
    };
    let hash = values_of("profile:1");
    assert!(hash.len() > 5, "3 MB in {} records", hash.len());
    let mut fields: Vec<&String> = hash
        .iter()
        .flat_map(|part| part.as_object().unwrap().keys())
        .collect();
    fields.sort_unstable();
    fields.dedup();
    assert_eq!(fields.len(), 3000);
    let numbers: Vec<String> = (0..3000).map(|n| n.to_string()).collect();
    assert_eq!(values_of("session:1:list"), [json!(numbers)]);
    for key in ["session:1:zset", "session:1:stream"] {
        assert_eq!(values_of(key)[0].as_array().unwrap().len(), 3000, "{key}");
    }
}
