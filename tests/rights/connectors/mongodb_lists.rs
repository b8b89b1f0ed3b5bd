//! Tests `takeOut` rules against a real MongoDB: one data subject's elements are removed from an
//! array, and the other subjects' elements remain.

use domicile::api::rights_targets::CollectionErasure;
use domicile::connectors::{Connector, Presence};
use domicile::ledger::model::{Evidence, Identifiers, Severity};
use futures::TryStreamExt as _;
use mongodb::bson::{Document, doc};
use serde_json::{Value, json};

use super::mongodb::{MongoDb, target};
use super::suite::{Piece, World, erase, erased, exported, identifiers, probe, proven};

/// Builds a rule that removes the matching elements from `array`, or deletes the document if
/// `array` is empty.
fn rule(collection: &str, field: &str, list: &str) -> CollectionErasure {
    CollectionErasure {
        collection: collection.into(),
        fields: [(field.to_owned(), "email".to_owned())].into(),
        take_out: (!list.is_empty()).then(|| list.to_owned()),
        ..CollectionErasure::default()
    }
}

fn who(email: &str) -> [Identifiers; 1] {
    [identifiers(&[("email", email)])]
}

const ADA: &str = "canary7301994-ada@example.com";
const BOB: &str = "canary7301994-bob@example.com";

async fn all(world: &MongoDb, collection: &str) -> Vec<Document> {
    let collection = world.collection(collection);
    let found = collection.find(doc! {}).sort(doc! {"_id": 1});
    found.await.unwrap().try_collect().await.unwrap()
}

async fn gone(c: &dyn Connector, person: &[Identifiers]) -> Evidence {
    let evidence = erased(c, person).await;
    proven(c, person, &evidence).await;
    evidence.into_iter().next().unwrap()
}

fn records(pieces: Vec<Piece>) -> Vec<Value> {
    let records = pieces.into_iter().map(|piece| match piece {
        Piece::Record(_, record) => record,
        other => panic!("{other:?}"),
    });
    records.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn one_leaves_a_household_and_the_others_stay() {
    let world = MongoDb::new().await;
    let household = doc! {
        "_id": 1, "address": "Elm Street 1",
        "members": [{"email": ADA, "name": "Ada"}, {"email": BOB, "name": "Bob"}],
    };
    let chat = doc! {
        "_id": 1, "title": "Book club", "members": [ADA, BOB], "messages": [{"from": BOB, "text": "hello"}],
    };
    let (households, chats) = (world.collection("household"), world.collection("chat"));
    households.insert_one(household).await.unwrap();
    chats.insert_one(chat).await.unwrap();

    // The check reports the loss of other subjects' data before any erasure.
    let mut clearing = rule("chat", "members", "");
    clearing.clear_fields = vec!["members".into()];
    let rules = vec![rule("household", "members.email", ""), clearing];
    let found = world.connector_to(&target(rules)).check().await.unwrap();
    for (about, lost) in [
        ("household.members", "deletes the whole document"),
        ("chat.members", "clears the whole array"),
    ] {
        let mut found = found.iter();
        let found = found.find(|f| f.about.as_deref() == Some(about)).unwrap();
        assert!(found.severity == Severity::Omission && found.detail.contains(lost));
        assert!(!found.detail.contains("canary"), "{found:?}");
    }

    let rules = vec![
        rule("household", "members.email", "members"),
        rule("chat", "members", "members"),
        rule("chat", "messages.from", "messages"),
    ];
    let c = world.connector_to(&target(rules));
    let found = c.check().await.unwrap();
    assert!(
        found.iter().all(|f| f.severity == Severity::Advice),
        "{found:?}"
    );
    // The export omits the other subjects too.
    let (_, pieces) = exported(&*c, &who(ADA)[0]).await;
    let expected = [
        json!({"_id": 1, "members": [{"email": ADA, "name": "Ada"}]}),
        json!({"_id": 1, "members": [ADA]}),
    ];
    assert_eq!(records(pieces), expected);

    let evidence = gone(&*c, &who(ADA)).await;
    assert_eq!(evidence.0["documents"], json!({"household": 1, "chat": 1}));
    let bob = doc! {"email": BOB, "name": "Bob"};
    let household = doc! {"_id": 1, "address": "Elm Street 1", "members": [bob]};
    assert_eq!(all(&world, "household").await, [household]);
    let messages = [doc! {"from": BOB, "text": "hello"}];
    let chat = doc! {"_id": 1, "title": "Book club", "members": [BOB], "messages": messages};
    assert_eq!(all(&world, "chat").await, [chat]);
    // A later request still finds Bob.
    gone(&*c, &who(BOB)).await;
    let empty = doc! {"_id": 1, "title": "Book club", "members": [], "messages": []};
    assert_eq!(all(&world, "chat").await, [empty]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn a_list_has_any_shape_and_name() {
    let world = MongoDb::new().await;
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
    let teams = world.collection("Teams of 2024");
    teams.insert_many(documents).await.unwrap();
    let (field, list) = (
        "größere Teams.members.e-mail.main one",
        "größere Teams.members",
    );
    let c = world.connector_to(&target(vec![rule("Teams of 2024", field, list)]));
    assert!(
        c.check()
            .await
            .unwrap()
            .iter()
            .all(|f| f.severity == Severity::Advice)
    );
    let (_, pieces) = exported(&*c, &who(ADA)[0]).await;
    assert_eq!(pieces.len(), 4);
    assert!(!format!("{pieces:?}").contains(BOB));
    let evidence = gone(&*c, &who(ADA)).await;
    assert_eq!(evidence.0["documents"]["Teams of 2024"], 4);
    let left = [
        doc! {"_id": 1, "größere Teams": [{"members": [bob.clone()]}, {"members": []}, {"n": 1}, 7]},
        doc! {"_id": 2, "größere Teams": {"members": [bob.clone()]}},
        doc! {"_id": 3, "größere Teams": [{}, {"members": bob}]},
        doc! {"_id": 4, "größere Teams": {}},
        doc! {"_id": 5, "größere Teams": "none"},
    ];
    assert_eq!(all(&world, "Teams of 2024").await, left);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn things_of_another_kind_with_the_same_number_stay() {
    let world = MongoDb::new().await;
    let of = |kind: &str, id: i32| doc! {"type": kind, "id": id};
    let versions = [
        doc! {"_id": 1, "type": "customer", "item": 5},
        doc! {"_id": 2, "type": "chair", "item": 5},
    ];
    world
        .collection("versions")
        .insert_many(versions)
        .await
        .unwrap();
    let parties = [
        doc! {"_id": 1, "parties": [of("customer", 5), of("supplier", 5), of("customer", 6)]},
        // Must not match: one party is a customer and the other has ID 5, but neither is customer
        // 5.
        doc! {"_id": 2, "parties": [of("customer", 6), of("supplier", 5)]},
    ];
    world
        .collection("deals")
        .insert_many(parties)
        .await
        .unwrap();
    let only = |field: &str| [(field.to_owned(), "customer".to_owned())].into();
    let mut versions = rule("versions", "item", "");
    versions.only = only("type");
    let mut deals = rule("deals", "parties.id", "parties");
    deals.only = only("parties.type");
    let c = world.connector_to(&target(vec![versions.clone(), deals]));
    let found = c.check().await.unwrap();
    assert!(
        found.iter().all(|f| f.severity == Severity::Advice),
        "{found:?}"
    );
    let people = [who("5"), who("6"), who("7")].concat();
    let evidence = erased(&*c, &people[..1]).await;
    assert_eq!(
        evidence[0].0["documents"],
        json!({"versions": 1, "deals": 1})
    );
    proven(&*c, &people[..1], &evidence).await;
    let left = [
        doc! {"_id": 1, "parties": [of("supplier", 5), of("customer", 6)]},
        doc! {"_id": 2, "parties": [of("customer", 6), of("supplier", 5)]},
    ];
    assert_eq!(all(&world, "deals").await, left);
    assert_eq!(all(&world, "versions").await.len(), 1);
    // In a batch, each subject is credited with its own documents.
    let counts = erased(&*c, &people).await;
    let counts = counts.iter().map(|e| e.0["documents"]["deals"].clone());
    assert_eq!(counts.collect::<Vec<_>>(), [json!(0), json!(2), json!(0)]);

    versions.only = only("kind");
    let c = world.connector_to(&target(vec![versions]));
    let found = c.check().await.unwrap();
    let missing = found
        .iter()
        .find(|f| f.about.as_deref() == Some("versions.kind"));
    assert_eq!(missing.unwrap().severity, Severity::Omission);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn nobody_is_lost_who_joins_meanwhile() {
    let world = MongoDb::new().await;
    let rooms = world.collection("rooms");
    rooms
        .insert_one(doc! {"_id": 1, "members": []})
        .await
        .unwrap();
    let c = world.connector_to(&target(vec![rule("rooms", "members", "members")]));
    let joining = rooms.clone();
    let writer = tokio::spawn(async move {
        for n in 0..100 {
            let more = doc! {"$push": {"members": {"$each": [ADA, format!("guest {n}")]}}};
            joining.update_one(doc! {"_id": 1}, more).await.unwrap();
        }
    });
    while !writer.is_finished() {
        // Do not probe here, because the writer may already have added Ada again.
        let done = erase(&*c, &who(ADA)).await.unwrap();
        assert!(done[0].is_ok(), "{done:?}");
    }
    writer.await.unwrap();
    gone(&*c, &who(ADA)).await;
    let room = all(&world, "rooms").await.remove(0);
    assert_eq!(room.get_array("members").unwrap().len(), 100);
    let seen = probe(&*c, &who("guest 7"), &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
}
