//! Tests the OpenSearch connector against a real server: field types, index patterns, aliases, data
//! streams and large numbers of documents.

use std::time::Duration;

use domicile::connectors::{Presence, FailureReason};
use domicile::ledger::model::{Finding, Identifiers, Severity};
use serde_json::{Value, json};

use super::opensearch::{OpenSearch, rule};
use super::suite::{World, erase, erased, exported, identifiers, person, probe, proven};

/// Asserts that the erasure, the probe and the check all reject a rule on `field`, and returns the
/// error message.
async fn refusal(world: &OpenSearch, index: &str, field: &str) -> String {
    let c = world.connector_with("other", &[rule(index, &[(field, "customerId")])]);
    let people = [person(1)];
    let failure = erase(&*c, &people).await.unwrap_err();
    assert_eq!(probe(&*c, &people, &[]).await.unwrap_err(), failure);
    assert_eq!(failure.reason, FailureReason::Refused);
    let findings = c.check().await.unwrap();
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert_eq!(findings[0].detail, failure.detail);
    failure.detail
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn fields_of_every_kind_on_opensearch() {
    let world = OpenSearch::new().await;
    let (server, id) = (&world.server, 7_301_994_001_u64);
    // Rely on dynamic mapping for this index.
    let text = json!({"customer": id.to_string(), "number": id});
    server.put(&[("guessed", text)]).await;
    assert!(
        refusal(&world, "guessed", "customer")
            .await
            .contains("customer.keyword")
    );
    let mappings = json!({"dynamic": false, "properties": {
        "small": {"type": "integer", "null_value": 0},
        "short": {"type": "keyword", "ignore_above": 5},
        "folded": {"type": "keyword", "normalizer": "lowercase"}}});
    let index = json!({"mappings": mappings, "settings": {"index.translog.durability": "async"}});
    server.ask("PUT", "/typed", &index).await;
    let all = json!({"small": 12, "short": id.to_string(), "folded": "ADA", "other": id});
    server
        .put(&[("typed", all), ("typed", json!({"small": null}))])
        .await;
    assert!(
        refusal(&world, "typed", "other")
            .await
            .contains("is not indexed")
    );

    let found = async |field: &str, identifier: &str| -> Result<Presence, FailureReason> {
        let index = if field == "number" {
            "guessed"
        } else {
            "typed"
        };
        let c = world.connector_with("other", &[rule(index, &[(field, "x")])]);
        let seen = probe(&*c, &[identifiers(&[("x", identifier)])], &[]).await;
        seen.unwrap().remove(0).map_err(|failure| failure.reason)
    };
    assert_eq!(
        found("number", "7301994001").await,
        Ok(Presence::Present)
    );
    assert_eq!(found("small", " 012").await, Ok(Presence::Present));
    assert_eq!(found("folded", "ada").await, Ok(Presence::Present));
    // A value longer than `ignore_above` is not indexed, and the `null_value` would match every
    // document whose value is null.
    assert_eq!(found("short", "7301994001").await, Err(FailureReason::Identifier));
    assert_eq!(found("small", "0").await, Err(FailureReason::Identifier));
    for (field, nobody) in [("small", "99999999999"), ("small", "ada"), ("short", "1")] {
        let seen = found(field, nobody).await;
        assert!(matches!(seen, Ok(Presence::Absent { .. })), "{seen:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn whatever_a_name_stands_for_on_opensearch() {
    let world = OpenSearch::new().await;
    let server = &world.server;
    let mappings = json!({"mappings": {"properties": {"id": {"type": "keyword"}}}});
    let mut hidden = mappings.clone();
    hidden["settings"] = json!({"index.hidden": true, "index.replication.type": "SEGMENT"});
    for (name, index) in [("log-1", &mappings), ("log-2", &hidden)] {
        server.ask("PUT", &format!("/{name}"), index).await;
    }
    let template =
        json!({"index_patterns": ["log-stream*"], "data_stream": {}, "template": mappings});
    server.ask("PUT", "/_index_template/log", &template).await;
    server
        .ask("PUT", "/_data_stream/log-stream", &Value::Null)
        .await;
    let ada = person(1);
    let id = &ada.values("customerId")[0];
    let lines = [("log-1", json!({"id": id})), ("log-2", json!({"id": id}))];
    server.put(&lines).await;
    let line = json!({"@timestamp": "2026-01-01", "id": id});
    server.ask("POST", "/log-stream/_doc", &line).await;

    let c = world.connector_with("logs", &[rule("log-*", &[("id", "customerId")])]);
    let evidence = erased(&*c, &[person(1)]).await;
    assert_eq!(evidence[0].0["documents"]["log-*"], 3);
    proven(&*c, &[person(1)], &evidence).await;

    // Add a document with custom routing, and a filtered alias that hides it.
    let alias = json!({"index": "log-1", "alias": "part", "filter": {"term": {"id": "x"}}});
    let actions = json!({"actions": [{"add": alias}]});
    server.ask("POST", "/_aliases", &actions).await;
    server
        .ask("POST", "/log-1/_doc?routing=7", &json!({"id": id}))
        .await;
    let by_alias = world.connector_with("part", &[rule("part", &[("id", "customerId")])]);
    let of = |findings: Vec<Finding>| findings.iter().map(|f| f.severity).collect::<Vec<_>>();
    assert_eq!(
        of(by_alias.check().await.unwrap()),
        [Severity::Omission, Severity::Advice]
    );
    assert_eq!(of(c.check().await.unwrap()), [Severity::Advice]);
    let evidence = erased(&*c, &[person(1)]).await;
    assert_eq!(evidence[0].0["documents"]["log-*"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn many_documents_beside_a_busy_writer_on_opensearch() {
    let world = OpenSearch::new().await;
    let of = |one: &Identifiers| json!({"customer": {"id": one.values("customerId")[0]}});
    let people: Vec<Identifiers> = (0..256).map(person).collect();
    // Index more documents than one request deletes.
    for one in &people {
        let orders = vec![("orders-1", of(one)); 60];
        world.server.put(&orders).await;
    }
    let bystander = person(999);
    world.plant(&bystander).await;
    // Update the same documents concurrently.
    let server = world.server.clone();
    let writer = tokio::spawn(async move {
        let touch = "/orders-1/_update_by_query?conflicts=proceed&max_docs=50&refresh=true";
        for _ in 0..20 {
            server.ask("POST", touch, &Value::Null).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let c = world.connector();
    let begun = std::time::Instant::now();
    let evidence = erased(&*c, &people).await;
    println!("256 subjects, 15360 documents: {:?}", begun.elapsed());
    writer.await.unwrap();
    assert!(evidence.iter().all(|e| OpenSearch::removed(e) == 60));
    let begun = std::time::Instant::now();
    proven(&*c, &people, &evidence).await;
    println!("verified:{:?}", begun.elapsed());
    assert_eq!(world.left(&bystander).await, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn many_documents_are_handed_on_once_by_opensearch() {
    let world = OpenSearch::new().await;
    let ada = person(1);
    let id = &ada.values("customerId")[0];
    // Index more documents than fit in one page.
    let orders = vec![("orders-1", json!({"customer": {"id": id}, "price": 0.1})); 250];
    world.server.put(&orders).await;
    // A document that matches two rules is exported once.
    let rules = [
        rule("orders-1", &[("customer.id", "customerId")]),
        rule("orders-*", &[("customer.id", "customerId")]),
    ];
    let c = world.connector_with("twice", &rules);
    let (evidence, pieces) = exported(&*c, &ada).await;
    assert_eq!(pieces.len(), 250);
    assert_eq!(
        evidence.0["documents"],
        json!({"orders-1": 250, "orders-*": 0})
    );
}
