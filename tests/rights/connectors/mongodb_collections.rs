//! Tests behavior specific to MongoDB: BSON types, special collections and views, unavailable
//! members, TLS and sharding.

use domicile::api::rights_targets::CollectionErasure;
use domicile::connectors::{Presence, FailureReason};
use domicile::ledger::model::{Evidence, Finding, Identifiers, Severity};
use mongodb::bson::{Binary, Bson, Decimal128, Uuid, doc, oid::ObjectId, uuid::UuidRepresentation};
use mongodb::options::{Tls, TlsOptions};
use mongodb::{Client, options::ClientOptions};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::mongodb::{DATABASE, Member, MongoDb, connector, rules, target, write_url};
use super::suite::{
    Piece, World, erase, erased, exported, identifiers, is_absent, person, probe, proven,
};
use crate::servers::{Authority, folder, until};
use crate::subnet::Subnet;

fn by_id(collection: &str) -> CollectionErasure {
    CollectionErasure {
        collection: collection.into(),
        fields: [("c".into(), "customerId".into())].into(),
        ..CollectionErasure::default()
    }
}

fn customer(id: &str) -> [Identifiers; 1] {
    [identifiers(&[("customerId", id)])]
}

/// Probes the first subject, asserts that it is absent with a residue period, and returns the
/// evidence.
async fn absent(c: &dyn domicile::connectors::Connector, people: &[Identifiers]) -> Evidence {
    match probe(c, people, &[]).await.unwrap().remove(0).unwrap() {
        Presence::Absent { evidence, residue_until: bounded } => {
            assert!(bounded.is_some(), "the oplog retains erased data");
            evidence
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn somebody_is_found_whatever_type_their_identifier_has() {
    let world = MongoDb::new().await;
    let c = world.connector_to(&target(vec![by_id("any")]));
    let decimal = |text: &str| Bson::Decimal128(text.parse::<Decimal128>().unwrap());
    let uuid = "12345678-9abc-4def-8123-456789abcdef";
    let bytes = |representation| {
        let uuid = Uuid::parse_str(uuid).unwrap();
        Bson::from(Binary::from_uuid_with_representation(uuid, representation))
    };
    let id = ObjectId::new();
    let cases: [(&str, Vec<Bson>); 3] = [
        (
            "42",
            vec![
                42.into(),
                42_i64.into(),
                42.0.into(),
                decimal("42.0"),
                "42".into(),
                vec![1, 42].into(),
            ],
        ),
        (
            uuid,
            vec![
                uuid.into(),
                uuid.replace('-', "").into(),
                bytes(UuidRepresentation::Standard),
                bytes(UuidRepresentation::JavaLegacy),
                bytes(UuidRepresentation::CSharpLegacy),
                bytes(UuidRepresentation::PythonLegacy),
            ],
        ),
        (
            &id.to_hex().to_uppercase(),
            vec![id.into(), id.to_hex().into()],
        ),
    ];
    let any = world.collection("any");
    let others = [
        Bson::Null,
        43.into(),
        "042".into(),
        "4".into(),
        true.into(),
        doc! {"x": 42}.into(),
    ];
    for (id, values) in cases {
        let documents = values.iter().chain(&others).map(|value| doc! {"c": value});
        any.insert_many(documents).await.unwrap();
        let evidence = erased(&*c, &customer(id)).await;
        assert_eq!(evidence[0].0["documents"], json!({"any": values.len()}));
        proven(&*c, &customer(id), &evidence).await;
        let left = any.delete_many(doc! {}).await.unwrap().deleted_count;
        assert_eq!(left, others.len() as u64, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn other_kinds_of_collections_are_erased_from_or_refused() {
    let world = MongoDb::new().await;
    let shop = world.database();
    for options in [
        doc! {"create": "capped", "capped": true, "size": 100_000},
        doc! {"create": "measured", "timeseries": {"timeField": "at"}},
        doc! {"create": "folded", "collation": {"locale": "en", "strength": 1}},
        doc! {"create": "seen", "viewOn": "folded", "pipeline": []},
    ] {
        shop.run_command(options).await.unwrap();
    }
    let now = mongodb::bson::DateTime::now();
    for name in ["capped", "measured", "folded"] {
        let all = ["zoe", "zoé", "Zoe"].map(|c| doc! {"c": c, "at": now});
        world.collection(name).insert_many(all).await.unwrap();
        let c = world.connector_to(&target(vec![by_id(name)]));
        let evidence = erased(&*c, &customer("zoe")).await;
        assert_eq!(evidence[0].0["documents"][name], 1);
        proven(&*c, &customer("zoe"), &evidence).await;
        // Values that are equal only under the collection's collation must remain.
        let left = world
            .collection(name)
            .count_documents(doc! {})
            .await
            .unwrap();
        assert_eq!(left, 2, "{name}");
        let found = c.check().await.unwrap();
        let folds = found
            .iter()
            .any(|f| f.severity == Severity::Omission && f.detail.contains("collation"));
        assert_eq!(folds, name == "folded", "{found:?}");
    }
    let view = world.connector_to(&target(vec![by_id("seen")]));
    for failure in [
        erase(&*view, &customer("zoe")).await.unwrap_err(),
        probe(&*view, &customer("zoe"), &[]).await.unwrap_err(),
    ] {
        assert!(
            failure.reason == FailureReason::Refused && failure.detail.contains("folded"),
            "{failure}"
        );
    }
    // Time series documents can be deleted, but not updated.
    let mut rule = by_id("measured");
    rule.clear_fields = vec!["c".into()];
    let clearing = world.connector_to(&target(vec![rule]));
    let failure = erase(&*clearing, &customer("zoé"))
        .await
        .unwrap()
        .remove(0)
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let seen = probe(&*clearing, &customer("zoé"), &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
}

fn said<'f>(found: &'f [Finding], words: &str) -> Option<&'f Severity> {
    found
        .iter()
        .find(|f| f.detail.contains(words))
        .map(|f| &f.severity)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn a_database_says_what_may_go_wrong() {
    let world = MongoDb::new().await;
    let people = [person(1)];
    world.plant(&people[0]).await;
    let before = world.everything().await;
    let found = world.connector().check().await.unwrap();
    // An email with several recipients, or an order with several customers, is deleted when the
    // first of them is erased.
    let about = found.iter().filter_map(|f| f.about.as_deref());
    let about: Vec<&str> = about.collect();
    assert!(
        about == ["mails.to", "orders.customerId"]
            && found.len() == 3
            && said(&found, "residueDays") == Some(&Severity::Advice),
        "{found:?}"
    );

    let many = [
        doc! {"$documents": [{"c": {"$range": [0, 10_001]}}]},
        doc! {"$unwind": "$c"},
        doc! {"$out": "many"},
    ];
    world.database().aggregate(many).await.unwrap();
    let mut wrong = by_id("orders");
    wrong.fields = [("custmerId".into(), "customerId".into())].into();
    let all = target(vec![wrong, by_id("many"), by_id("nowhere")]);
    let found = world.connector_to(&all).check().await.unwrap();
    assert_eq!(
        said(&found, "custmerId"),
        Some(&Severity::Omission),
        "{found:?}"
    );
    assert_eq!(
        said(&found, "createIndex"),
        Some(&Severity::Advice),
        "{found:?}"
    );
    assert_eq!(said(&found, "nowhere"), Some(&Severity::Blocking), "{found:?}");

    let reader = doc! {"createUser": "reader", "pwd": "secret", "roles": ["read", {"role": "read", "db": "local"}]};
    world.database().run_command(reader).await.unwrap();
    let url = world.url("secret").replace("eraser:", "reader:");
    write_url(world.credentials.path(), &url);
    let reading = world.connector();
    let found = reading.check().await.unwrap();
    assert_eq!(said(&found, "readWrite"), Some(&Severity::Blocking), "{found:?}");
    let failure = erase(&*reading, &people).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert_eq!(world.everything().await, before);
    // With read access to the oplog, the connector reports how far back the oplog reaches.
    assert_eq!(absent(&*reading, &[person(2)]).await.0["oplogDays"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn members_that_are_away_are_said_and_a_majority_is_waited_for() {
    let world = MongoDb::new().await;
    let people = [person(1)];
    world.join(doc! {"votes": 1}).await;
    world.plant(&people[0]).await;
    let c = world.connector();
    let evidence = erased(&*c, &people).await;
    proven(&*c, &people, &evidence).await;
    let both = json!({"showIt": 1, "awayOrBehind": 0});
    assert_eq!(absent(&*c, &people).await.0["secondaries"], both);

    world.plant(&people[0]).await;
    world.members.lock().unwrap()[1].signal(Signal::SIGSTOP);
    // The documents are gone from the primary, but a failover could bring them back.
    let failure = erase(&*c, &people).await.unwrap_err();
    assert!(
        failure.reason == FailureReason::Timeout && failure.maybe_applied,
        "{failure}"
    );
    let seen = probe(&*c, &people, &[]).await;
    assert!(!seen.is_ok_and(|seen| is_absent(&seen[0])));
    world.members.lock().unwrap()[1].signal(Signal::SIGCONT);
    until("the erasure succeeds", async || {
        let done = erase(&*c, &people).await;
        done.is_ok_and(|done| done[0].is_ok())
    })
    .await;
    until("the secondary has caught up", async || {
        let seen = probe(&*c, &people, &[]).await;
        matches!(seen.as_deref(), Ok([Ok(Presence::Absent { evidence, .. })]) if evidence.0["secondaries"] == both)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn a_persons_documents_are_handed_on() {
    let world = MongoDb::new().await;
    let (one, c) = (person(1), world.connector());
    world.plant(&one).await;
    world.plant(&person(2)).await;
    let (evidence, pieces) = exported(&*c, &one).await;
    let of = |name: &str| {
        let records = pieces.iter().filter_map(|piece| match piece {
            Piece::Record(collection, record) if collection == name => Some(record.clone()),
            _ => None,
        });
        records.collect::<Vec<Value>>()
    };
    let id: i64 = one.values("customerId")[0].parse().unwrap();
    assert_eq!(of("orders").len(), 2);
    assert!(of("orders").iter().any(|order| order["customerId"] == id));
    assert_eq!(of("mails")[0]["to"][1]["address"], one.values("email")[0]);
    // Documents that an erasure keeps and only clears are exported too.
    assert_eq!(
        of("invoices")[0]["customer"],
        json!({"id": id, "name": "somebody"})
    );
    assert_eq!(of("accounts")[0]["_id"], one.values("account")[0]);
    assert_eq!(pieces.len(), 5);
    assert_eq!(MongoDb::removed(&evidence), 5);
    // A document that matches two rules is exported once.
    let twice = [rules(), vec![by_id("orders"), rules().remove(0)]].concat();
    let (_, again) = exported(&*world.connector_to(&target(twice)), &one).await;
    assert_eq!(again.len(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn a_single_server_may_have_an_authority_of_its_own() {
    let (authority, credentials) = (Authority::new(), folder());
    let address = Subnet::new().at(1).to_string();
    let (cert, key) = authority.pair(&[&address]);
    let (pem, ca) = (
        credentials.path().join("server.pem"),
        credentials.path().join("ca.pem"),
    );
    std::fs::write(&pem, cert + &key).unwrap();
    std::fs::write(&ca, &authority.pem).unwrap();
    let options = [
        "--tlsMode",
        "requireTLS",
        "--tlsCertificateKeyFile",
        pem.to_str().unwrap(),
        "--tlsCAFile",
        ca.to_str().unwrap(),
        "--tlsAllowConnectionsWithoutCertificates",
    ];
    let server = Member::start("mongod", address, &options);
    let url = format!("mongodb://{}/{DATABASE}?tls=true", server.host());
    let mut options = ClientOptions::parse(&url).await.unwrap();
    options.tls = Some(Tls::Enabled(TlsOptions::builder().ca_file_path(ca).build()));
    let shop = Client::with_options(options).unwrap().database(DATABASE);
    let documents = shop.collection("any");
    until("the server accepts writes", async || {
        documents.insert_one(doc! {"c": 7}).await.is_ok()
    })
    .await;
    write_url(credentials.path(), &url);
    let c = connector(&target(vec![by_id("any")]), credentials.path());
    let own = credentials.path().join("documents/ca.crt");
    std::fs::write(&own, Authority::new().pem).unwrap();
    let failure = erase(&*c, &customer("7")).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    std::fs::write(&own, &authority.pem).unwrap();
    let evidence = erased(&*c, &customer("7")).await;
    assert_eq!(evidence[0].found(), Some(true));
    proven(&*c, &customer("7"), &evidence).await;
    assert_eq!(documents.count_documents(doc! {}).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn people_are_erased_from_every_shard() {
    let (subnet, credentials) = (Subnet::new(), folder());
    let at = |host| subnet.at(host).to_string();
    let config = Member::start("mongod", at(1), &["--configsvr", "--replSet", "config"]);
    let shards = [(2, "one"), (3, "two")].map(|(host, name)| {
        let options = ["--shardsvr", "--replSet", name];
        (name, Member::start("mongod", at(host), &options))
    });
    config
        .initiate(doc! {"_id": "config", "configsvr": true})
        .await;
    let configdb = format!("config/{}", config.host());
    let router = Member::start("mongos", at(4), &["--configdb", &configdb]);
    let client = router.client().await;
    let admin = client.database("admin");
    for (name, shard) in &shards {
        shard.initiate(doc! {"_id": name}).await;
        let shard = doc! {"addShard": format!("{name}/{}", shard.host())};
        until("the shard is added", async || {
            admin.run_command(shard.clone()).await.is_ok()
        })
        .await;
    }
    let spread = doc! {"shardCollection": "shop.any", "key": {"n": "hashed"}};
    admin.run_command(spread).await.unwrap();
    let any = client.database(DATABASE).collection("any");
    let documents = (0..40).map(|n| doc! {"n": n, "c": n % 2});
    any.insert_many(documents).await.unwrap();
    for (name, shard) in &shards {
        let there = shard
            .client()
            .await
            .database(DATABASE)
            .collection::<mongodb::bson::Document>("any");
        assert!(
            there.count_documents(doc! {"c": 1}).await.unwrap() > 0,
            "{name}"
        );
    }
    write_url(
        credentials.path(),
        &format!("mongodb://{}/{DATABASE}", router.host()),
    );
    let c = connector(&target(vec![by_id("any")]), credentials.path());
    let evidence = erased(&*c, &customer("1")).await;
    assert_eq!(evidence[0].0["documents"]["any"], 20);
    proven(&*c, &customer("1"), &evidence).await;
    assert_eq!(any.count_documents(doc! {}).await.unwrap(), 20);
    assert_eq!(
        absent(&*c, &customer("1")).await.0["readFrom"],
        "primary of every shard"
    );
}
