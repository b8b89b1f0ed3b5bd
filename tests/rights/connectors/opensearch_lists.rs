//! Tests `takeOut` rules against a real OpenSearch: one data subject's elements are removed from an
//! array, and the other subjects' elements remain.

use std::time::Duration;

use domicile::api::rights_targets::IndexErasure;
use domicile::connectors::FailureReason;
use domicile::ledger::model::{Identifiers, Severity};
use serde_json::{Value, json};

use super::opensearch::{OpenSearch, rule};
use super::suite::{Piece, World, erase, erased, exported, identifiers, proven};

const ADA: &str = "canary7301994-ada@example.com";
const BOB: &str = "canary7301994-bob@example.com";
/// An index name with special characters, and its percent-encoded form.
const SIZES: (&str, &str) = ("größe+1", "gr%C3%B6%C3%9Fe%2B1");

fn taking(index: &str, field: &str, list: &str) -> IndexErasure {
    IndexErasure {
        take_out: Some(list.into()),
        ..rule(index, &[(field, "email")])
    }
}

fn who(email: &str) -> [Identifiers; 1] {
    [identifiers(&[("email", email)])]
}

async fn sources(world: &OpenSearch, index: &str) -> Vec<Value> {
    let documents = world.server.documents(index).await;
    documents.iter().map(|d| d["_source"].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn one_leaves_a_chat_and_the_others_stay_on_opensearch() {
    let world = OpenSearch::new().await;
    let household = json!({"address": "Elm Street 1", "members": [{"email": ADA, "name": "Ada"}, {"email": BOB, "name": "Bob"}]});
    let chat = json!({"title": "Book club", "members": [ADA, BOB], "messages": [{"from": BOB, "text": "hello"}]});
    world
        .server
        .put(&[("household", household), ("chat", chat)])
        .await;
    let deleting = [
        rule("household", &[("members.email.keyword", "email")]),
        rule("chat", &[("members.keyword", "email")]),
    ];
    let found = world.connector_with("deleting", &deleting);
    let found = found.check().await.unwrap();
    let about = found.iter().filter(|f| f.severity == Severity::Omission);
    let about: Vec<_> = about.filter_map(|f| f.about.as_deref()).collect();
    assert_eq!(about, ["household.members", "chat.members"], "{found:?}");
    assert!(!format!("{found:?}").contains("canary"));

    let rules = [
        taking("household", "members.email.keyword", "members"),
        taking("chat", "members.keyword", "members"),
    ];
    let c = world.connector_with("taking", &rules);
    let found = c.check().await.unwrap();
    assert!(
        found.iter().all(|f| f.severity == Severity::Advice),
        "{found:?}"
    );
    let (_, pieces) = exported(&*c, &who(ADA)[0]).await;
    let [Piece::Record(_, household), Piece::Record(_, chat)] = &pieces[..] else {
        panic!("{pieces:?}")
    };
    assert_eq!(household["members"], json!([{"email": ADA, "name": "Ada"}]));
    assert_eq!(chat["members"], json!([ADA]));
    assert!(household.get("address").is_none() && chat.get("title").is_none());

    let evidence = erased(&*c, &who(ADA)).await;
    assert_eq!(
        evidence[0].0["documents"],
        json!({"household": 1, "chat": 1})
    );
    proven(&*c, &who(ADA), &evidence).await;
    let household = json!({"address": "Elm Street 1", "members": [{"email": BOB, "name": "Bob"}]});
    assert_eq!(sources(&world, "household").await, [household]);
    let chat = json!({"title": "Book club", "members": [BOB], "messages": [{"from": BOB, "text": "hello"}]});
    assert_eq!(sources(&world, "chat").await, [chat]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn elements_are_told_apart_as_the_index_does_on_opensearch() {
    let world = OpenSearch::new().await;
    let (server, keyword) = (&world.server, json!({"type": "keyword"}));
    let folded = json!({"type": "keyword", "normalizer": "lowercase"});
    let parties =
        json!({"type": "nested", "properties": {"id": {"type": "long"}, "type": keyword}});
    let teams = json!({"properties": {"große Runde": {"properties": {"e-mail": folded}}}});
    let mappings =
        json!({"mappings": {"properties": {"parties": parties, "teams": teams, "type": keyword}}});
    let (index, path) = SIZES;
    server.ask("PUT", &format!("/{path}"), &mappings).await;
    let of = |kind: &str, id: Value| json!({"type": kind, "id": id});
    let deal = json!({"type": "deal", "parties": [of("customer", json!("5")), of("supplier", json!(5)), of("customer", json!(6))]});
    let other =
        json!({"type": "deal", "parties": [of("customer", json!(6)), of("supplier", json!(5))]});
    let teams = json!([{"große Runde": [{"e-mail": "ADA@x"}, {"e-mail": "bob@x"}]}, {"große Runde": {"e-mail": "ada@x"}}, {"n": 1}]);
    let documents = [
        deal,
        other.clone(),
        json!({"type": "club", "teams": teams}),
        json!({"type": "draft", "teams.große Runde": {"e-mail": "ada@x"}}),
    ];
    server.put(&documents.map(|d| (index, d))).await;

    let mut deals = taking(index, "parties.id", "parties");
    deals.only = [("parties.type".to_owned(), "customer".to_owned())].into();
    let mut clubs = taking(index, "teams.große Runde.e-mail", "teams.große Runde");
    clubs.only = [("type".to_owned(), "club".to_owned())].into();
    let c = world.connector_with("other", &[deals, clubs.clone()]);
    let found = c.check().await.unwrap();
    assert!(
        found.iter().all(|f| f.severity == Severity::Advice),
        "{found:?}"
    );
    let people = [who("5"), who("Ada@X")].concat();
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    let left = sources(&world, path).await;
    let deal =
        json!({"type": "deal", "parties": [of("supplier", json!(5)), of("customer", json!(6))]});
    let club =
        json!({"type": "club", "teams": [{"große Runde": [{"e-mail": "bob@x"}]}, {}, {"n": 1}]});
    let draft = json!({"type": "draft", "teams.große Runde": {"e-mail": "ada@x"}});
    for expected in [deal, other, club, draft] {
        assert!(left.contains(&expected), "{expected} in {left:?}");
    }

    // Test a filter value that no document has, and one that is invalid for the field's type.
    clubs.only = [("type".to_owned(), "Club".to_owned())].into();
    let found = world
        .connector_with("other", &[clubs])
        .check()
        .await
        .unwrap();
    assert_eq!(found[0].about.as_deref(), Some("größe+1.type"), "{found:?}");
    let mut wrong = rule(index, &[("type", "email")]);
    wrong.only = [("parties.id".to_owned(), "customer".to_owned())].into();
    let failure = erase(&*world.connector_with("other", &[wrong]), &who("5")).await;
    assert_eq!(failure.unwrap_err().reason, FailureReason::Refused);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: OpenSearch is a large program that `make setup` doesn't install"]
async fn nobody_is_lost_who_joins_meanwhile_on_opensearch() {
    let world = OpenSearch::new().await;
    let room = json!({"members": [ADA]});
    world
        .server
        .ask("PUT", "/rooms/_doc/1?refresh=true", &room)
        .await;
    let server = world.server.clone();
    let writer = tokio::spawn(async move {
        for n in 0..100 {
            let script = json!({"source": "ctx._source.members.add(params.who)", "params": {"who": format!("guest {n}")}});
            let path = "/rooms/_update/1?retry_on_conflict=50";
            server.ask("POST", path, &json!({"script": script})).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    let c = world.connector_with("rooms", &[taking("rooms", "members.keyword", "members")]);
    // The concurrent writer can make the erasure fail with version conflicts, so retry.
    while erase(&*c, &who(ADA)).await.unwrap()[0].is_err() {}
    writer.await.unwrap();
    let evidence = erased(&*c, &who(ADA)).await;
    proven(&*c, &who(ADA), &evidence).await;
    let room = sources(&world, "rooms").await.remove(0);
    let members = room["members"].as_array().unwrap();
    assert!(members.len() == 100 && !members.contains(&json!(ADA)));
}
