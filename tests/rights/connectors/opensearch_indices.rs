//! Tests the OpenSearch connector against a real server: field types, index patterns, aliases, data
//! streams and large numbers of documents.

use std::time::Duration;

use domicile::connectors::{FailureReason, Presence};
use domicile::requests::model::{Finding, Identifiers, Severity};
use serde_json::{Value, json};

use super::opensearch::{OpenSearchFixture, rule};
use super::suite::{
    TargetFixture, assert_absent, erase, erase_ok, export_ok, identifiers, probe, test_subject,
};

/// Asserts that the erasure, the probe and the check all reject a rule on `field`, and returns the
/// error message.
async fn expect_rejection(fixture: &OpenSearchFixture, index: &str, field: &str) -> String {
    let connector = fixture.connector_for_rules("other", &[rule(index, &[(field, "customerId")])]);
    let subjects = [test_subject(1)];
    let failure = erase(&*connector, &subjects).await.unwrap_err();
    assert_eq!(
        probe(&*connector, &subjects, &[]).await.unwrap_err(),
        failure
    );
    assert_eq!(failure.reason, FailureReason::Refused);
    let findings = connector.check().await.unwrap();
    assert_eq!(findings[0].severity, Severity::Blocking);
    assert_eq!(findings[0].detail, failure.detail);
    failure.detail
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn matches_or_rejects_fields_by_mapping_type() {
    let fixture = OpenSearchFixture::new().await;
    let (server, id) = (&fixture.server, 7_301_994_001_u64);
    // Rely on dynamic mapping for this index.
    let dynamic_document = json!({"customer": id.to_string(), "number": id});
    server
        .index_documents(&[("guessed", dynamic_document)])
        .await;
    assert!(
        expect_rejection(&fixture, "guessed", "customer")
            .await
            .contains("customer.keyword")
    );
    let mappings = json!({"dynamic": false, "properties": {
        "small": {"type": "integer", "null_value": 0},
        "short": {"type": "keyword", "ignore_above": 5},
        "folded": {"type": "keyword", "normalizer": "lowercase"}}});
    let index = json!({"mappings": mappings, "settings": {"index.translog.durability": "async"}});
    server.request("PUT", "/typed", &index).await;
    let typed_document =
        json!({"small": 12, "short": id.to_string(), "folded": "ADA", "other": id});
    server
        .index_documents(&[("typed", typed_document), ("typed", json!({"small": null}))])
        .await;
    assert!(
        expect_rejection(&fixture, "typed", "other")
            .await
            .contains("is not indexed")
    );

    let probe_field = async |field: &str, identifier: &str| -> Result<Presence, FailureReason> {
        let index = if field == "number" {
            "guessed"
        } else {
            "typed"
        };
        let connector = fixture.connector_for_rules("other", &[rule(index, &[(field, "x")])]);
        let result = probe(&*connector, &[identifiers(&[("x", identifier)])], &[]).await;
        result.unwrap().remove(0).map_err(|failure| failure.reason)
    };
    assert_eq!(
        probe_field("number", "7301994001").await,
        Ok(Presence::Present)
    );
    assert_eq!(probe_field("small", " 012").await, Ok(Presence::Present));
    assert_eq!(probe_field("folded", "ada").await, Ok(Presence::Present));
    // A value longer than `ignore_above` is not indexed, and the `null_value` would match every
    // document whose value is null.
    assert_eq!(
        probe_field("short", "7301994001").await,
        Err(FailureReason::Identifier)
    );
    assert_eq!(
        probe_field("small", "0").await,
        Err(FailureReason::Identifier)
    );
    for (field, unmatched) in [("small", "99999999999"), ("small", "ada"), ("short", "1")] {
        let result = probe_field(field, unmatched).await;
        assert!(matches!(result, Ok(Presence::Absent { .. })), "{result:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn resolves_patterns_aliases_hidden_indices_and_data_streams() {
    let fixture = OpenSearchFixture::new().await;
    let server = &fixture.server;
    let mappings = json!({"mappings": {"properties": {"id": {"type": "keyword"}}}});
    let mut hidden = mappings.clone();
    hidden["settings"] = json!({"index.hidden": true, "index.replication.type": "SEGMENT"});
    for (name, index) in [("log-1", &mappings), ("log-2", &hidden)] {
        server.request("PUT", &format!("/{name}"), index).await;
    }
    let template =
        json!({"index_patterns": ["log-stream*"], "data_stream": {}, "template": mappings});
    server
        .request("PUT", "/_index_template/log", &template)
        .await;
    server
        .request("PUT", "/_data_stream/log-stream", &Value::Null)
        .await;
    let ada = test_subject(1);
    let id = &ada.values("customerId")[0];
    let documents = [("log-1", json!({"id": id})), ("log-2", json!({"id": id}))];
    server.index_documents(&documents).await;
    let stream_document = json!({"@timestamp": "2026-01-01", "id": id});
    server
        .request("POST", "/log-stream/_doc", &stream_document)
        .await;

    let connector = fixture.connector_for_rules("logs", &[rule("log-*", &[("id", "customerId")])]);
    let evidence = erase_ok(&*connector, &[test_subject(1)]).await;
    assert_eq!(evidence[0]["documents"]["log-*"], 3);
    assert_absent(&*connector, &[test_subject(1)], &evidence).await;

    // Add a document with custom routing, and a filtered alias that hides it.
    let alias = json!({"index": "log-1", "alias": "part", "filter": {"term": {"id": "x"}}});
    let actions = json!({"actions": [{"add": alias}]});
    server.request("POST", "/_aliases", &actions).await;
    server
        .request("POST", "/log-1/_doc?routing=7", &json!({"id": id}))
        .await;
    let by_alias = fixture.connector_for_rules("part", &[rule("part", &[("id", "customerId")])]);
    let severities =
        |findings: Vec<Finding>| findings.iter().map(|f| f.severity).collect::<Vec<_>>();
    assert_eq!(
        severities(by_alias.check().await.unwrap()),
        [Severity::Omission, Severity::Advice]
    );
    assert_eq!(
        severities(connector.check().await.unwrap()),
        [Severity::Advice]
    );
    let evidence = erase_ok(&*connector, &[test_subject(1)]).await;
    assert_eq!(evidence[0]["documents"]["log-*"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn erases_many_documents_during_concurrent_updates() {
    let fixture = OpenSearchFixture::new().await;
    let order_for =
        |subject: &Identifiers| json!({"customer": {"id": subject.values("customerId")[0]}});
    let subjects: Vec<Identifiers> = (0..256).map(test_subject).collect();
    // Index more documents than one request deletes.
    for subject in &subjects {
        let orders = vec![("orders-1", order_for(subject)); 60];
        fixture.server.index_documents(&orders).await;
    }
    let bystander = test_subject(999);
    fixture.seed(&bystander).await;
    // Update the same documents concurrently.
    let server = fixture.server.clone();
    let writer = tokio::spawn(async move {
        let update_path = "/orders-1/_update_by_query?conflicts=proceed&max_docs=50&refresh=true";
        for _ in 0..20 {
            server.request("POST", update_path, &Value::Null).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let connector = fixture.connector();
    let started = std::time::Instant::now();
    let evidence = erase_ok(&*connector, &subjects).await;
    println!("256 subjects, 15360 documents: {:?}", started.elapsed());
    writer.await.unwrap();
    assert!(
        evidence
            .iter()
            .all(|e| OpenSearchFixture::removed_count(e) == 60)
    );
    let started = std::time::Instant::now();
    assert_absent(&*connector, &subjects, &evidence).await;
    println!("verified:{:?}", started.elapsed());
    assert_eq!(fixture.count_remaining(&bystander).await, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn exports_each_document_once_across_pages() {
    let fixture = OpenSearchFixture::new().await;
    let ada = test_subject(1);
    let id = &ada.values("customerId")[0];
    // Index more documents than fit in one page.
    let orders = vec![("orders-1", json!({"customer": {"id": id}, "price": 0.1})); 250];
    fixture.server.index_documents(&orders).await;
    // A document that matches two rules is exported once.
    let rules = [
        rule("orders-1", &[("customer.id", "customerId")]),
        rule("orders-*", &[("customer.id", "customerId")]),
    ];
    let connector = fixture.connector_for_rules("twice", &rules);
    let (evidence, items) = export_ok(&*connector, &ada).await;
    assert_eq!(items.len(), 250);
    assert_eq!(
        evidence["documents"],
        json!({"orders-1": 250, "orders-*": 0})
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn pattern_may_have_more_shards_than_scroll_contexts() {
    let fixture = OpenSearchFixture::new().await;
    let server = &fixture.server;
    let limit = json!({"persistent": {"search.max_open_scroll_context": 130}});
    server.request("PUT", "/_cluster/settings", &limit).await;
    for index in ["day-1", "day-2", "day-3"] {
        let settings = json!({"settings": {"number_of_shards": 45}});
        server.request("PUT", &format!("/{index}"), &settings).await;
        // An array makes the connector read the documents before it deletes them.
        server
            .index_documents(&[(index, json!({"id": [1, 1]}))])
            .await;
    }
    let others = ["day-1", "day-3"].map(|index| (index, json!({"id": 2})));
    server.index_documents(&others).await;
    let connector = fixture.connector_for_rules("days", &[rule("day-*", &[("id", "id")])]);
    connector.check().await.unwrap();
    let subjects = [identifiers(&[("id", "1")])];
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["documents"]["day-*"], 3);
    assert_eq!(server.documents("day-*").await.len(), 2);
    for (id, count) in [("1", 0), ("2", 2)] {
        let (_, items) = export_ok(&*connector, &identifiers(&[("id", id)])).await;
        assert_eq!(items.len(), count);
    }
}
