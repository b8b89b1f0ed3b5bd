//! Tests `takeOut` rules against a real MongoDB: one data subject's elements are removed from an
//! array, and the other subjects' elements remain.

use domicile::api::rights_targets::CollectionErasure;
use domicile::connectors::{Connector, FailureReason, Presence};
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{Identifiers, Severity};
use futures::TryStreamExt as _;
use mongodb::bson::{Document, doc};
use serde_json::{Value, json};

use super::mongodb::{MongoDbFixture, target};
use super::suite::{
    ExportItem, TargetFixture, as_subjects, assert_absent, assert_hold_stops_only_first, erase,
    erase_ok, export_accepting, export_ok, identifiers, probe,
};
use crate::servers::wait_until;

/// Builds a rule that removes the matching elements from `array`, or deletes the document if
/// `array` is empty.
fn rule(collection: &str, field: &str, array: &str) -> CollectionErasure {
    CollectionErasure {
        collection: collection.into(),
        fields: [(field.to_owned(), "email".to_owned())].into(),
        take_out: (!array.is_empty()).then(|| array.to_owned()),
        ..CollectionErasure::default()
    }
}

fn batch_with_email(email: &str) -> [Identifiers; 1] {
    [identifiers(&[("email", email)])]
}

const ADA: &str = "canary7301994-ada@example.com";
const BOB: &str = "canary7301994-bob@example.com";

async fn all_documents(fixture: &MongoDbFixture, collection: &str) -> Vec<Document> {
    let collection = fixture.collection(collection);
    let cursor = collection.find(doc! {}).sort(doc! {"_id": 1});
    cursor.await.unwrap().try_collect().await.unwrap()
}

async fn erase_and_verify(connector: &dyn Connector, subjects: &[Identifiers]) -> Evidence {
    let evidence = erase_ok(connector, subjects).await;
    assert_absent(connector, subjects, &evidence).await;
    evidence.into_iter().next().unwrap()
}

fn records(items: Vec<ExportItem>) -> Vec<Value> {
    let records = items.into_iter().map(|item| match item {
        ExportItem::Record(_, record) => record,
        other => panic!("{other:?}"),
    });
    records.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn removes_subject_from_shared_document_and_keeps_others() {
    let fixture = MongoDbFixture::new().await;
    let household = doc! {
        "_id": 1, "address": "Elm Street 1",
        "members": [{"email": ADA, "name": "Ada"}, {"email": BOB, "name": "Bob"}],
    };
    let chat = doc! {
        "_id": 1, "title": "Book club", "members": [ADA, BOB], "messages": [{"from": BOB, "text": "hello"}],
    };
    let (households, chats) = (fixture.collection("household"), fixture.collection("chat"));
    households.insert_one(household).await.unwrap();
    chats.insert_one(chat).await.unwrap();

    // The check reports the loss of other subjects' data before any erasure.
    let mut clearing = rule("chat", "members", "");
    clearing.clear_fields = vec!["members".into()];
    let rules = vec![rule("household", "members.email", ""), clearing];
    let findings = fixture
        .connector_for_target(&target(rules))
        .check()
        .await
        .unwrap();
    for (object, expected_detail) in [
        ("household.members", "deletes the whole document"),
        ("chat.members", "clears the whole array"),
    ] {
        let mut findings = findings.iter();
        let findings = findings
            .find(|f| f.about.as_deref() == Some(object))
            .unwrap();
        assert!(
            findings.severity == Severity::Omission && findings.detail.contains(expected_detail)
        );
        assert!(!findings.detail.contains("canary"), "{findings:?}");
    }

    let rules = vec![
        rule("household", "members.email", "members"),
        rule("chat", "members", "members"),
        rule("chat", "messages.from", "messages"),
    ];
    let connector = fixture.connector_for_target(&target(rules));
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Advice),
        "{findings:?}"
    );
    // The export omits the other subjects too.
    let (_, items) = export_ok(&*connector, &batch_with_email(ADA)[0]).await;
    let expected = [
        json!({"_id": 1, "members": [{"email": ADA, "name": "Ada"}]}),
        json!({"_id": 1, "members": [ADA]}),
    ];
    assert_eq!(records(items), expected);

    let evidence = erase_and_verify(&*connector, &batch_with_email(ADA)).await;
    assert_eq!(evidence["documents"], json!({"household": 1, "chat": 1}));
    let bob = doc! {"email": BOB, "name": "Bob"};
    let household = doc! {"_id": 1, "address": "Elm Street 1", "members": [bob]};
    assert_eq!(all_documents(&fixture, "household").await, [household]);
    let messages = [doc! {"from": BOB, "text": "hello"}];
    let chat = doc! {"_id": 1, "title": "Book club", "members": [BOB], "messages": messages};
    assert_eq!(all_documents(&fixture, "chat").await, [chat]);
    // A later request still finds Bob.
    erase_and_verify(&*connector, &batch_with_email(BOB)).await;
    let empty = doc! {"_id": 1, "title": "Book club", "members": [], "messages": []};
    assert_eq!(all_documents(&fixture, "chat").await, [empty]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn supports_nested_arrays_and_unusual_field_names() {
    let fixture = MongoDbFixture::new().await;
    let (ada, bob) = (
        doc! {"e-mail": {"main one": ADA}},
        doc! {"e-mail": {"main one": BOB}},
    );
    let both = vec![ada.clone(), bob.clone()];
    let documents = [
        doc! {"_id": 1, "größere Teams": [{"members": both.clone()}, {"members": [ada.clone()]}, {"n": 1}, 7]},
        doc! {"_id": 2, "größere Teams": {"members": both}},
        doc! {"_id": 3, "größere Teams": [{"members": ada.clone()}, {"members": bob.clone()}]},
        doc! {"_id": 4, "größere Teams": {"members": ada}},
        doc! {"_id": 5, "größere Teams": "none"},
    ];
    let teams = fixture.collection("Teams of 2024");
    teams.insert_many(documents).await.unwrap();
    let (field, array) = (
        "größere Teams.members.e-mail.main one",
        "größere Teams.members",
    );
    let connector =
        fixture.connector_for_target(&target(vec![rule("Teams of 2024", field, array)]));
    assert!(
        connector
            .check()
            .await
            .unwrap()
            .iter()
            .all(|f| f.severity == Severity::Advice)
    );
    let (_, items) = export_ok(&*connector, &batch_with_email(ADA)[0]).await;
    assert_eq!(items.len(), 4);
    assert!(!format!("{items:?}").contains(BOB));
    let evidence = erase_and_verify(&*connector, &batch_with_email(ADA)).await;
    assert_eq!(evidence["documents"]["Teams of 2024"], 4);
    let expected = [
        doc! {"_id": 1, "größere Teams": [{"members": [bob.clone()]}, {"members": []}, {"n": 1}, 7]},
        doc! {"_id": 2, "größere Teams": {"members": [bob.clone()]}},
        doc! {"_id": 3, "größere Teams": [{}, {"members": bob}]},
        doc! {"_id": 4, "größere Teams": {}},
        doc! {"_id": 5, "größere Teams": "none"},
    ];
    assert_eq!(all_documents(&fixture, "Teams of 2024").await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn only_filter_keeps_other_types_with_same_id() {
    let fixture = MongoDbFixture::new().await;
    let party = |kind: &str, id: i32| doc! {"type": kind, "id": id};
    let versions = [
        doc! {"_id": 1, "type": "customer", "item": 5},
        doc! {"_id": 2, "type": "chair", "item": 5},
    ];
    fixture
        .collection("versions")
        .insert_many(versions)
        .await
        .unwrap();
    let parties = [
        doc! {"_id": 1, "parties": [party("customer", 5), party("supplier", 5), party("customer", 6)]},
        // Must not match: one party is a customer and the other has ID 5, but neither is customer
        // 5.
        doc! {"_id": 2, "parties": [party("customer", 6), party("supplier", 5)]},
    ];
    fixture
        .collection("deals")
        .insert_many(parties)
        .await
        .unwrap();
    let only = |field: &str| [(field.to_owned(), "customer".to_owned())].into();
    let mut versions = rule("versions", "item", "");
    versions.only = only("type");
    let mut deals = rule("deals", "parties.id", "parties");
    deals.only = only("parties.type");
    let connector = fixture.connector_for_target(&target(vec![versions.clone(), deals]));
    let findings = connector.check().await.unwrap();
    assert!(
        findings.iter().all(|f| f.severity == Severity::Advice),
        "{findings:?}"
    );
    let subjects = [
        batch_with_email("5"),
        batch_with_email("6"),
        batch_with_email("7"),
    ]
    .concat();
    let evidence = erase_ok(&*connector, &subjects[..1]).await;
    assert_eq!(evidence[0]["documents"], json!({"versions": 1, "deals": 1}));
    assert_absent(&*connector, &subjects[..1], &evidence).await;
    let expected = [
        doc! {"_id": 1, "parties": [party("supplier", 5), party("customer", 6)]},
        doc! {"_id": 2, "parties": [party("customer", 6), party("supplier", 5)]},
    ];
    assert_eq!(all_documents(&fixture, "deals").await, expected);
    assert_eq!(all_documents(&fixture, "versions").await.len(), 1);
    // In a batch, each subject is credited with its own documents.
    let counts = erase_ok(&*connector, &subjects).await;
    let counts = counts.iter().map(|e| e["documents"]["deals"].clone());
    assert_eq!(counts.collect::<Vec<_>>(), [json!(0), json!(2), json!(0)]);

    versions.only = only("kind");
    let connector = fixture.connector_for_target(&target(vec![versions]));
    let findings = connector.check().await.unwrap();
    let missing = findings
        .iter()
        .find(|f| f.about.as_deref() == Some("versions.kind"));
    assert_eq!(missing.unwrap().severity, Severity::Omission);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn keeps_elements_that_are_appended_concurrently() {
    let fixture = MongoDbFixture::new().await;
    let rooms = fixture.collection("rooms");
    rooms
        .insert_one(doc! {"_id": 1, "members": []})
        .await
        .unwrap();
    let connector =
        fixture.connector_for_target(&target(vec![rule("rooms", "members", "members")]));
    let writer_rooms = rooms.clone();
    let writer = tokio::spawn(async move {
        for n in 0..100 {
            let update = doc! {"$push": {"members": {"$each": [ADA, format!("guest {n}")]}}};
            writer_rooms
                .update_one(doc! {"_id": 1}, update)
                .await
                .unwrap();
        }
    });
    while !writer.is_finished() {
        // Do not probe here, because the writer may already have added Ada again.
        let results = erase(&*connector, &batch_with_email(ADA)).await.unwrap();
        assert!(results[0].is_ok(), "{results:?}");
    }
    writer.await.unwrap();
    erase_and_verify(&*connector, &batch_with_email(ADA)).await;
    let room = all_documents(&fixture, "rooms").await.remove(0);
    assert_eq!(room.get_array("members").unwrap().len(), 100);
    let presences = probe(&*connector, &batch_with_email("guest 7"), &[])
        .await
        .unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn shared_array_outside_the_sample_stops_only_its_own_erasure() {
    let fixture = MongoDbFixture::new().await;
    let household = |id: i32| match id {
        2500 => doc! {"_id": id, "members": [{"email": ADA}, {"email": BOB}]},
        _ => doc! {"_id": id, "members": [{"email": format!("{id}@x.y")}]},
    };
    let households = fixture.collection("household");
    households
        .insert_many((0..5000).map(household))
        .await
        .unwrap();
    let rules = vec![rule("household", "members.email", "")];
    let connector = fixture.connector_for_target(&target(rules));

    let people = [batch_with_email(ADA), batch_with_email("7@x.y")].concat();
    // An erasure that clears only another field spares the others, but its export does not.
    let mut clearing = rule("household", "members.email", "");
    clearing.clear_fields = vec!["address".into()];
    let clearing = fixture.connector_for_target(&target(vec![clearing]));
    for exporter in [&*connector, &*clearing] {
        let export = export_accepting(exporter, &people[0], &[]).await;
        let error = export.unwrap_err();
        assert_eq!(error.reason, FailureReason::Refused);
        assert!(error.detail.contains("`household.members`"), "{error}");
        let single = export_accepting(exporter, &people[1], &[]).await;
        assert_eq!(single.unwrap().len(), 1);
        let accepted = export_accepting(exporter, &people[0], &["household.members"]).await;
        assert_eq!(accepted.unwrap().len(), 1);
    }

    let results = erase(&*connector, &people).await.unwrap();
    let error = results[0].as_ref().unwrap_err();
    assert_eq!(error.reason, FailureReason::Refused);
    assert!(error.detail.contains("takeOut: members"), "{error}");
    assert_eq!(results[1].as_ref().unwrap().found(), Some(true));
    assert_eq!(households.count_documents(doc! {}).await.unwrap(), 4999);

    let guards = ErasureGuards {
        accepted_omissions: &["household.members"],
        ..ErasureGuards::default()
    };
    let subjects = as_subjects(&people[..1]);
    let results = connector.erase_guarded(&subjects, guards).await.unwrap();
    assert_eq!(results[0].as_ref().unwrap().found(), Some(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn only_addresses_match_in_any_case() {
    let fixture = MongoDbFixture::new().await;
    let stored = ["ADA@x.y", "ada@X.y", "\u{e0}da@x.y", "Cy"];
    let others = (4..10_010).map(|n| format!("{n}@x.y"));
    let mails = stored.map(str::to_owned).into_iter().chain(others);
    let mails = mails.map(|to| doc! {"to": to});
    fixture.collection("mail").insert_many(mails).await.unwrap();
    let chat = doc! {"_id": 1, "members": stored.to_vec()};
    fixture.collection("chat").insert_one(chat).await.unwrap();
    let rules = vec![rule("mail", "to", ""), rule("chat", "members", "members")];
    let connector = fixture.connector_for_target(&target(rules));

    let advises_index = async || {
        let findings = connector.check().await.unwrap();
        findings.iter().any(|f| f.detail.contains("strength: 2"))
    };
    assert!(advises_index().await);
    let index = doc! {"key": {"to": 1}, "name": "to_any_case", "collation": {"locale": "en", "strength": 2}};
    let collection = fixture.collection("mail");
    let database = collection.client().database(&collection.namespace().db);
    let command = doc! {"createIndexes": "mail", "indexes": [index]};
    database.run_command(command).await.unwrap();
    assert!(!advises_index().await);

    let people = [batch_with_email("Ada@x.y"), batch_with_email("cy")].concat();
    let (_, items) = export_ok(&*connector, &people[0]).await;
    assert_eq!(items.len(), 3, "{items:?}");
    let evidence = erase_and_verify(&*connector, &people).await;
    assert_eq!(evidence["documents"], json!({"mail": 2, "chat": 1}));
    let chat = doc! {"_id": 1, "members": &stored[2..]};
    assert_eq!(all_documents(&fixture, "chat").await, [chat]);
    assert_eq!(collection.count_documents(doc! {}).await.unwrap(), 10_008);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn hold_protects_shared_documents_but_not_the_elements_of_others() {
    let fixture = MongoDbFixture::new().await;
    let mails = [("a@x.y", BOB.to_uppercase()), ("b@x.y", ADA.to_owned())];
    let mails = mails.map(|(from, to)| doc! {"from": from, "to": to});
    fixture.collection("mail").insert_many(mails).await.unwrap();
    let chat = doc! {"members": ["a@x.y", "b@x.y", BOB]};
    fixture.collection("chat").insert_one(chat).await.unwrap();
    let connector = fixture.connector_for_target(&target(vec![
        rule("chat", "members", "members"),
        rule("mail", "from", ""),
        rule("mail", "to", ""),
    ]));
    assert_hold_stops_only_first(&*connector, BOB, ["a@x.y", "b@x.y"]).await;
    assert_eq!(all_documents(&fixture, "mail").await.len(), 1);
    let chat = all_documents(&fixture, "chat").await.remove(0);
    assert_eq!(chat.get_array("members").unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn document_that_becomes_held_or_shared_after_the_check_remains() {
    let fixture = MongoDbFixture::new().await;
    let mails = fixture.collection("mail");
    let rules = vec![rule("mail", "from", ""), rule("mail", "to", "")];
    let connector = fixture.connector_for_target(&target(rules));
    let guards = ErasureGuards {
        held: &[BOB, "zo\u{eb}+(1@x.y"].map(batch_with_email).concat(),
        ..ErasureGuards::default()
    };
    let ada = batch_with_email(ADA);
    let subjects = as_subjects(&ada);
    for (change, reason) in [
        (doc! {"to": BOB}, FailureReason::LegalHold),
        (doc! {"to": "ZO\u{cb}+(1@X.y"}, FailureReason::LegalHold),
        (doc! {"from": [ADA, "c@x.y"]}, FailureReason::Refused),
    ] {
        mails.delete_many(doc! {}).await.unwrap();
        let own = [
            doc! {"_id": 1, "from": ADA},
            doc! {"_id": 2, "from": [ADA, ADA]},
            doc! {"_id": 3, "from": ADA, "to": format!("{BOB}.au")},
            doc! {"_id": 4, "from": ADA, "to": BOB.replace('.', "-")},
        ];
        mails.insert_many(own).await.unwrap();
        // The check reads the earlier version, and the deletion waits for the commit.
        let mut session = fixture.database().client().start_session().await.unwrap();
        session.start_transaction().await.unwrap();
        let update = mails.update_one(doc! {"_id": 1}, doc! {"$set": change});
        update.session(&mut session).await.unwrap();
        let commit = async {
            wait_until("the deletion waits", async || {
                let deletions = doc! {"currentOp": 1, "op": "remove"};
                let running = fixture.admin_database().run_command(deletions).await;
                !running.unwrap().get_array("inprog").unwrap().is_empty()
            })
            .await;
            session.commit_transaction().await.unwrap();
        };
        let (erased, ()) = tokio::join!(connector.erase_guarded(&subjects, guards), commit);
        let erased = erased.unwrap().remove(0).unwrap();
        let remaining = all_documents(&fixture, "mail").await;
        assert_eq!(
            Vec::from_iter(remaining.iter().map(|d| d.get_i32("_id").unwrap())),
            [1]
        );
        let presences = probe(&*connector, &ada, &[erased]).await.unwrap();
        assert_eq!(presences, [Ok(Presence::Present)]);
        let mut retried = connector.erase_guarded(&subjects, guards).await.unwrap();
        assert_eq!(retried.remove(0).unwrap_err().reason, reason);
    }
}
