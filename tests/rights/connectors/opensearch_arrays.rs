//! Tests `takeOut` rules against a real OpenSearch: one data subject's elements are removed from an
//! array, and the other subjects' elements remain.

use std::time::Duration;

use domicile::api::rights_targets::IndexErasure;
use domicile::connectors::FailureReason;
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::model::{Identifiers, Severity};
use serde_json::{Value, json};

use super::opensearch::{OpenSearchFixture, rule};
use super::suite::{
    ExportItem, TargetFixture, as_subjects, assert_absent, assert_hold_stops_only_first, erase,
    erase_ok, export_accepting, export_ok, identifiers,
};
use crate::servers::wait_until;

const ADA: &str = "canary7301994-ada@example.com";
const BOB: &str = "canary7301994-bob@example.com";
/// An index name with special characters, and its percent-encoded form.
const SPECIAL_INDEX: (&str, &str) = ("größe+1", "gr%C3%B6%C3%9Fe%2B1");

fn take_out_rule(index: &str, field: &str, array: &str) -> IndexErasure {
    IndexErasure {
        take_out: Some(array.into()),
        ..rule(index, &[(field, "email")])
    }
}

fn batch_with_email(email: &str) -> [Identifiers; 1] {
    [identifiers(&[("email", email)])]
}

async fn sources(fixture: &OpenSearchFixture, index: &str) -> Vec<Value> {
    let documents = fixture.server.documents(index).await;
    documents.iter().map(|d| d["_source"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn removes_subject_from_shared_document_and_keeps_others() {
    let fixture = OpenSearchFixture::new().await;
    let household = json!({"address": "Elm Street 1", "members": [{"email": ADA, "name": "Ada"}, {"email": BOB, "name": "Bob"}]});
    let chat = json!({"title": "Book club", "members": [ADA, BOB], "messages": [{"from": BOB, "text": "hello"}]});
    fixture
        .server
        .index_documents(&[("household", household), ("chat", chat)])
        .await;
    let delete_rules = [
        rule("household", &[("members.email.keyword", "email")]),
        rule("chat", &[("members.keyword", "email")]),
    ];
    let findings = fixture.connector_for_rules("deleting", &delete_rules);
    let findings = findings.check().await.unwrap();
    let omissions = findings
        .iter()
        .filter(|f| f.severity == Severity::Omission && !f.blocks_erasure);
    let omissions: Vec<_> = omissions.filter_map(|f| f.about.as_deref()).collect();
    assert_eq!(
        omissions,
        ["household.members", "chat.members"],
        "{findings:?}"
    );
    assert!(!format!("{findings:?}").contains("canary"));

    let rules = [
        take_out_rule("household", "members.email.keyword", "members"),
        take_out_rule("chat", "members.keyword", "members"),
    ];
    let connector = fixture.connector_for_rules("taking", &rules);
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Advice),
        "{findings:?}"
    );
    let (_, items) = export_ok(&*connector, &batch_with_email(ADA)[0]).await;
    let [
        ExportItem::Record(_, household),
        ExportItem::Record(_, chat),
    ] = &items[..]
    else {
        panic!("{items:?}")
    };
    assert_eq!(household["members"], json!([{"email": ADA, "name": "Ada"}]));
    assert_eq!(chat["members"], json!([ADA]));
    assert!(household.get("address").is_none() && chat.get("title").is_none());

    let evidence = erase_ok(&*connector, &batch_with_email(ADA)).await;
    assert_eq!(evidence[0]["documents"], json!({"household": 1, "chat": 1}));
    assert_absent(&*connector, &batch_with_email(ADA), &evidence).await;
    let household = json!({"address": "Elm Street 1", "members": [{"email": BOB, "name": "Bob"}]});
    assert_eq!(sources(&fixture, "household").await, [household]);
    let chat = json!({"title": "Book club", "members": [BOB], "messages": [{"from": BOB, "text": "hello"}]});
    assert_eq!(sources(&fixture, "chat").await, [chat]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn matches_array_elements_according_to_index_mapping() {
    let fixture = OpenSearchFixture::new().await;
    let (server, keyword) = (&fixture.server, json!({"type": "keyword"}));
    let folded = json!({"type": "keyword", "normalizer": "lowercase"});
    let parties =
        json!({"type": "nested", "properties": {"id": {"type": "long"}, "type": keyword}});
    let teams = json!({"properties": {"große Runde": {"properties": {"e-mail": folded}}}});
    let mappings =
        json!({"mappings": {"properties": {"parties": parties, "teams": teams, "type": keyword}}});
    let (index, path) = SPECIAL_INDEX;
    server.request("PUT", &format!("/{path}"), &mappings).await;
    let party = |kind: &str, id: Value| json!({"type": kind, "id": id});
    let deal = json!({"type": "deal", "parties": [party("customer", json!("5")), party("supplier", json!(5)), party("customer", json!(6))]});
    let other = json!({"type": "deal", "parties": [party("customer", json!(6)), party("supplier", json!(5))]});
    let teams = json!([{"große Runde": [{"e-mail": "ADA@x"}, {"e-mail": "bob@x"}]}, {"große Runde": {"e-mail": "ada@x"}}, {"n": 1}]);
    let documents = [
        deal,
        other.clone(),
        json!({"type": "club", "teams": teams}),
        json!({"type": "draft", "teams.große Runde": {"e-mail": "ada@x"}}),
    ];
    server.index_documents(&documents.map(|d| (index, d))).await;

    let mut deals = take_out_rule(index, "parties.id", "parties");
    deals.only = [("parties.type".to_owned(), "customer".to_owned())].into();
    let mut clubs = take_out_rule(index, "teams.große Runde.e-mail", "teams.große Runde");
    clubs.only = [("type".to_owned(), "club".to_owned())].into();
    let connector = fixture.connector_for_rules("other", &[deals, clubs.clone()]);
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Advice),
        "{findings:?}"
    );
    let subjects = [batch_with_email("5"), batch_with_email("Ada@X")].concat();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    let remaining = sources(&fixture, path).await;
    let deal = json!({"type": "deal", "parties": [party("supplier", json!(5)), party("customer", json!(6))]});
    let club =
        json!({"type": "club", "teams": [{"große Runde": [{"e-mail": "bob@x"}]}, {}, {"n": 1}]});
    let draft = json!({"type": "draft", "teams.große Runde": {"e-mail": "ada@x"}});
    for expected in [deal, other, club, draft] {
        assert!(remaining.contains(&expected), "{expected} in {remaining:?}");
    }

    // Test a filter value that no document has, and one that is invalid for the field's type.
    clubs.only = [("type".to_owned(), "Club".to_owned())].into();
    let findings = fixture
        .connector_for_rules("other", &[clubs])
        .check()
        .await
        .unwrap();
    assert_eq!(
        findings[0].about.as_deref(),
        Some("größe+1.type"),
        "{findings:?}"
    );
    let mut invalid_rule = rule(index, &[("type", "email")]);
    invalid_rule.only = [("parties.id".to_owned(), "customer".to_owned())].into();
    let failure = erase(
        &*fixture.connector_for_rules("other", &[invalid_rule]),
        &batch_with_email("5"),
    )
    .await;
    assert_eq!(failure.unwrap_err().reason, FailureReason::Refused);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn keeps_elements_that_are_appended_concurrently() {
    let fixture = OpenSearchFixture::new().await;
    let room = json!({"members": [ADA]});
    fixture
        .server
        .request("PUT", "/rooms/_doc/1?refresh=true", &room)
        .await;
    let server = fixture.server.clone();
    let writer = tokio::spawn(async move {
        for n in 0..100 {
            let script = json!({"source": "ctx._source.members.add(params.who)", "params": {"who": format!("guest {n}")}});
            let path = "/rooms/_update/1?retry_on_conflict=50";
            server
                .request("POST", path, &json!({"script": script}))
                .await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let connector = fixture.connector_for_rules(
        "rooms",
        &[take_out_rule("rooms", "members.keyword", "members")],
    );
    // The concurrent writer can make the erasure fail with version conflicts, so retry.
    wait_until("the erasure meets no version conflict", async || {
        erase(&*connector, &batch_with_email(ADA)).await.unwrap()[0].is_ok()
    })
    .await;
    writer.await.unwrap();
    let evidence = erase_ok(&*connector, &batch_with_email(ADA)).await;
    assert_absent(&*connector, &batch_with_email(ADA), &evidence).await;
    let room = sources(&fixture, "rooms").await.remove(0);
    let members = room["members"].as_array().unwrap();
    assert!(members.len() == 100 && !members.contains(&json!(ADA)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn only_addresses_match_in_any_case() {
    let fixture = OpenSearchFixture::new().await;
    let stored = ["ADA@x.y", "ada@X.y", "\u{e0}da@x.y", "Cy"];
    let mut documents = stored.map(|to| ("mail", json!({"to": to}))).to_vec();
    documents.push(("chat", json!({"members": stored})));
    fixture.server.index_documents(&documents).await;
    let rules = [
        rule("mail", &[("to.keyword", "email")]),
        take_out_rule("chat", "members.keyword", "members"),
    ];
    let connector = fixture.connector_for_rules("cases", &rules);
    let people = [batch_with_email("Ada@x.y"), batch_with_email("cy")].concat();
    let (_, items) = export_ok(&*connector, &people[0]).await;
    assert_eq!(items.len(), 3, "{items:?}");
    let evidence = erase_ok(&*connector, &people).await;
    assert_absent(&*connector, &people, &evidence).await;
    assert_eq!(evidence[0]["documents"], json!({"mail": 2, "chat": 1}));
    assert_eq!(sources(&fixture, "mail").await.len(), 2);
    let chat = json!({"members": stored[2..]});
    assert_eq!(sources(&fixture, "chat").await, [chat]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn hold_protects_shared_documents_but_not_the_elements_of_others() {
    let fixture = OpenSearchFixture::new().await;
    let held_mail = json!({"from": "a@x.y", "to": BOB});
    let documents = [
        ("mail", held_mail.clone()),
        ("mail", json!({"from": "b@x.y", "to": ADA})),
        ("chat", json!({"members": ["a@x.y", "b@x.y", BOB]})),
    ];
    fixture.server.index_documents(&documents).await;
    let rules = [
        take_out_rule("chat", "members.keyword", "members"),
        rule("mail", &[("from.keyword", "email")]),
        rule("mai*", &[("to.keyword", "email")]),
    ];
    let connector = fixture.connector_for_rules("held", &rules);
    assert_hold_stops_only_first(&*connector, BOB, ["a@x.y", "b@x.y"]).await;
    assert_eq!(sources(&fixture, "mail").await, [held_mail]);
    let chat = json!({"members": ["a@x.y", BOB]});
    assert_eq!(sources(&fixture, "chat").await, [chat]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn shared_array_outside_the_sample_stops_only_its_own_requests() {
    let fixture = OpenSearchFixture::new().await;
    let household = |id: i32| match id {
        2500 => json!({"members": [{"email": ADA}, {"email": BOB}]}),
        2501 => json!({"members": [{"email": "cy@x.y"}, {"email": "CY@x.y"}]}),
        _ => json!({"members": [{"email": format!("{id}@x.y")}]}),
    };
    let mut documents = Vec::from_iter((0..5000).map(|id| ("household", household(id))));
    documents.push(("mail", json!({"to": ADA})));
    fixture.server.index_documents(&documents).await;
    let rules = [
        rule("mail", &[("to.keyword", "email")]),
        rule("household", &[("members.email.keyword", "email")]),
    ];
    let connector = fixture.connector_for_rules("households", &rules);
    let people = [ADA, "7@x.y", "cy@x.y"].map(batch_with_email).concat();

    let export = export_accepting(&*connector, &people[0], &[]).await;
    let error = export.unwrap_err();
    assert_eq!(error.reason, FailureReason::Refused);
    assert!(error.detail.contains("`household.members`"), "{error}");
    for single in &people[1..] {
        assert_eq!(export_ok(&*connector, single).await.1.len(), 1);
    }
    let accepted = export_accepting(&*connector, &people[0], &["household.members"]).await;
    assert_eq!(accepted.unwrap().len(), 2);

    let results = erase(&*connector, &people).await.unwrap();
    let error = results[0].as_ref().unwrap_err();
    assert_eq!(error.reason, FailureReason::Refused);
    assert!(error.detail.contains("takeOut: members"), "{error}");
    assert!(!error.maybe_applied && !error.detail.contains("canary"));
    for result in &results[1..] {
        assert_eq!(result.as_ref().unwrap().found(), Some(true));
    }

    let guards = ErasureGuards {
        accepted_omissions: &["household.members"],
        ..ErasureGuards::default()
    };
    let subjects = as_subjects(&people[..1]);
    let results = connector.erase_guarded(&subjects, guards).await.unwrap();
    // The refused erasure has deleted nothing, under either rule.
    let documents = json!({"mail": 1, "household": 1});
    assert_eq!(results[0].as_ref().unwrap()["documents"], documents);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn detects_shared_array_with_any_mapping() {
    let fixture = OpenSearchFixture::new().await;
    let keyword = json!({"type": "keyword"});
    let mapping = |kind: &str, id: Value| {
        let members = json!({"type": kind, "properties": {"id": id}});
        json!({"properties": {"team": {"type": kind, "properties": {"members": members}}}})
    };
    let object = |id: Value| mapping("object", id);
    let mut excluded = object(keyword.clone());
    excluded["_source"] = json!({"excludes": ["team.members.id"]});
    let cases = [
        ("nested", mapping("nested", keyword.clone())),
        ("wildcard", object(json!({"type": "wildcard"}))),
        (
            "no-doc-values",
            object(json!({"type": "keyword", "doc_values": false})),
        ),
        (
            "short",
            object(json!({"type": "keyword", "ignore_above": 3})),
        ),
        (
            "malformed",
            object(json!({"type": "long", "ignore_malformed": true})),
        ),
        ("excluded", excluded),
        ("take-out", object(keyword)),
    ];
    let people = ["1", "2"].map(batch_with_email).concat();
    for (index, mappings) in cases {
        let (path, body) = (format!("/{index}"), json!({"mappings": mappings}));
        fixture.server.request("PUT", &path, &body).await;
        let teams = [json!([{"id": "1"}, {"id": "other"}]), json!([{"id": "2"}])];
        let documents = teams.map(|members| (index, json!({"team": [{"members": members}]})));
        fixture.server.index_documents(&documents).await;
        let mut rule = rule(index, &[("team.members.id", "email")]);
        rule.take_out = (index == "take-out").then(|| "team".into());
        let connector = fixture.connector_for_rules(index, &[rule]);
        let export = export_accepting(&*connector, &people[0], &[]).await;
        let results = erase(&*connector, &people).await.unwrap();
        for error in [&export.unwrap_err(), results[0].as_ref().unwrap_err()] {
            let omission = format!("`{index}.team.members");
            assert!(error.detail.contains(&omission), "{error}");
        }
        assert_eq!(results[1].as_ref().unwrap().found(), Some(true), "{index}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn document_that_becomes_held_or_shared_after_the_check_remains() {
    let fixture = OpenSearchFixture::new().await;
    // More holds than fit into one query.
    let others = (0..300).flat_map(|n| batch_with_email(&format!("{n}@x.y")));
    let held = Vec::from_iter(others.chain(batch_with_email(BOB)));
    let guards = ErasureGuards {
        held: &held,
        ..ErasureGuards::default()
    };
    let ada = batch_with_email(ADA);
    let subjects = as_subjects(&ada);
    let changes = [
        (
            json!({"from": {"id": ADA}, "to": BOB}),
            Some(FailureReason::LegalHold),
        ),
        (
            json!({"from": {"id": [ADA, "c@x.y"]}}),
            Some(FailureReason::Refused),
        ),
        (json!({"from": {"id": ADA}, "to": "c@x.y"}), None),
    ];
    for (kind, take_out) in [("delete", None), ("update", Some("from"))] {
        for (number, (changed, reason)) in changes.iter().enumerate() {
            let index = format!("{kind}-{number}");
            // More documents than one search returns, or one update covers.
            let settings = json!({"settings": {"number_of_shards": 2, "max_result_window": 200}});
            let (server, own) = (&fixture.server, json!({"from": {"id": ADA}, "to": "d@x.y"}));
            server.request("PUT", &format!("/{index}"), &settings).await;
            let path = format!("/{index}/_doc/1");
            server.request("PUT", &path, &own).await;
            server
                .index_documents(&vec![(index.as_str(), own); 250])
                .await;
            let mut sender = rule(&index, &[("from.id.keyword", "email")]);
            sender.take_out = take_out.map(str::to_owned);
            let rules = [sender, rule(&index, &[("to.keyword", "email")])];
            let connector = fixture.connector_for_rules(&index, &rules);

            fixture.put_before_next_write(format!("{path}?refresh=true"), changed.clone());
            let mut results = connector.erase_guarded(&subjects, guards).await.unwrap();
            let failure = results.remove(0).err();
            assert_eq!(
                failure.as_ref().map(|f| f.reason),
                *reason,
                "{index}: {failure:?}"
            );
            let stored = server.request("GET", &path, &Value::Null).await;
            assert_eq!(stored["_source"] == *changed, reason.is_some(), "{index}");
        }
    }
}
