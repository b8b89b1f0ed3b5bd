//! Tests behavior specific to MongoDB: BSON types, special collections and views, unavailable
//! members, TLS and sharding.

use domicile::api::rights_targets::CollectionErasure;
use domicile::connectors::{FailureReason, Presence};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::{Finding, Identifiers, Severity};
use mongodb::bson::{Binary, Bson, Decimal128, Uuid, doc, oid::ObjectId, uuid::UuidRepresentation};
use mongodb::options::{Tls, TlsOptions};
use mongodb::{Client, options::ClientOptions};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::mongodb::{
    DATABASE, MongoDbFixture, MongoServer, new_connector, rules, target, write_url,
};
use super::suite::{
    ExportItem, TargetFixture, assert_absent, erase, erase_ok, export_ok, identifiers, is_absent,
    probe, residue_hours, test_subject,
};
use crate::servers::{TestCa, temp_dir, wait_until};
use crate::subnet::Subnet;

fn customer_id_rule(collection: &str) -> CollectionErasure {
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
async fn expect_absent(
    connector: &dyn domicile::connectors::Connector,
    subjects: &[Identifiers],
) -> Evidence {
    match probe(connector, subjects, &[])
        .await
        .unwrap()
        .remove(0)
        .unwrap()
    {
        Presence::Absent {
            evidence,
            residue_until: bounded,
        } => {
            assert!(bounded.is_some(), "the oplog retains erased data");
            evidence
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn matches_identifier_in_any_bson_type() {
    let fixture = MongoDbFixture::new().await;
    let connector = fixture.connector_for_target(&target(vec![customer_id_rule("any")]));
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
    let collection = fixture.collection("any");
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
        collection.insert_many(documents).await.unwrap();
        let evidence = erase_ok(&*connector, &customer(id)).await;
        assert_eq!(evidence[0]["documents"], json!({"any": values.len()}));
        assert_absent(&*connector, &customer(id), &evidence).await;
        let remaining = collection.delete_many(doc! {}).await.unwrap().deleted_count;
        assert_eq!(remaining, others.len() as u64, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn erases_special_collections_and_rejects_views() {
    let fixture = MongoDbFixture::new().await;
    let shop = fixture.database();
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
        let documents = ["zoe", "zoé", "Zoe"].map(|c| doc! {"c": c, "at": now});
        fixture
            .collection(name)
            .insert_many(documents)
            .await
            .unwrap();
        let c = fixture.connector_for_target(&target(vec![customer_id_rule(name)]));
        let evidence = erase_ok(&*c, &customer("zoe")).await;
        assert_eq!(evidence[0]["documents"][name], 1);
        assert_absent(&*c, &customer("zoe"), &evidence).await;
        // Values that are equal only under the collection's collation must remain.
        let remaining = fixture
            .collection(name)
            .count_documents(doc! {})
            .await
            .unwrap();
        assert_eq!(remaining, 2, "{name}");
        let findings = c.check().await.unwrap();
        let reports_collation = findings
            .iter()
            .any(|f| f.severity == Severity::Omission && f.detail.contains("collation"));
        assert_eq!(reports_collation, name == "folded", "{findings:?}");
    }
    let view = fixture.connector_for_target(&target(vec![customer_id_rule("seen")]));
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
    let mut rule = customer_id_rule("measured");
    rule.clear_fields = vec!["c".into()];
    let clearing = fixture.connector_for_target(&target(vec![rule]));
    let failure = erase(&*clearing, &customer("zoé"))
        .await
        .unwrap()
        .remove(0)
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let presences = probe(&*clearing, &customer("zoé"), &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
}

fn severity_of<'f>(findings: &'f [Finding], text: &str) -> Option<&'f Severity> {
    findings
        .iter()
        .find(|f| f.detail.contains(text))
        .map(|f| &f.severity)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn check_reports_errors_omissions_and_advice() {
    let fixture = MongoDbFixture::new().await;
    let subjects = [test_subject(1)];
    fixture.seed(&subjects[0]).await;
    let before = fixture.dump_contents().await;
    let findings = fixture.connector().check().await.unwrap();
    // An email with several recipients, or an order with several customers, is deleted when the
    // first of them is erased.
    let objects = findings.iter().filter_map(|f| f.about.as_deref());
    let objects: Vec<&str> = objects.collect();
    assert!(
        objects == ["mails.to", "orders.customerId"]
            && findings.len() == 3
            && severity_of(&findings, "residueDays") == Some(&Severity::Advice),
        "{findings:?}"
    );

    let pipeline = [
        doc! {"$documents": [{"c": {"$range": [0, 10_001]}}]},
        doc! {"$unwind": "$c"},
        doc! {"$out": "many"},
    ];
    fixture.database().aggregate(pipeline).await.unwrap();
    let mut misspelled = customer_id_rule("orders");
    misspelled.fields = [("custmerId".into(), "customerId".into())].into();
    let flawed_target = target(vec![
        misspelled,
        customer_id_rule("many"),
        customer_id_rule("nowhere"),
    ]);
    let findings = fixture
        .connector_for_target(&flawed_target)
        .check()
        .await
        .unwrap();
    assert_eq!(
        severity_of(&findings, "custmerId"),
        Some(&Severity::Omission),
        "{findings:?}"
    );
    assert_eq!(
        severity_of(&findings, "createIndex"),
        Some(&Severity::Advice),
        "{findings:?}"
    );
    assert_eq!(
        severity_of(&findings, "nowhere"),
        Some(&Severity::Blocking),
        "{findings:?}"
    );

    let reader = doc! {"createUser": "reader", "pwd": "secret", "roles": ["read", {"role": "read", "db": "local"}]};
    fixture.database().run_command(reader).await.unwrap();
    let url = fixture.url("secret").replace("eraser:", "reader:");
    write_url(fixture.credentials.path(), &url);
    let read_only = fixture.connector();
    let findings = read_only.check().await.unwrap();
    assert_eq!(
        severity_of(&findings, "readWrite"),
        Some(&Severity::Blocking),
        "{findings:?}"
    );
    let failure = erase(&*read_only, &subjects).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    assert_eq!(fixture.dump_contents().await, before);
    // With read access to the oplog, the connector reports how far back the oplog reaches.
    assert_eq!(residue_hours(&*read_only).await, [Some(24)]);
    assert_eq!(
        expect_absent(&*read_only, &[test_subject(2)]).await["oplogDays"],
        1
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn waits_for_majority_and_reports_secondaries() {
    let fixture = MongoDbFixture::new().await;
    let subjects = [test_subject(1)];
    fixture.add_member(doc! {"votes": 1}).await;
    fixture.seed(&subjects[0]).await;
    let connector = fixture.connector();
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_absent(&*connector, &subjects, &evidence).await;
    let caught_up = json!({"showIt": 1, "awayOrBehind": 0});
    assert_eq!(
        expect_absent(&*connector, &subjects).await["secondaries"],
        caught_up
    );

    fixture.seed(&subjects[0]).await;
    fixture.members.lock().unwrap()[1].signal(Signal::SIGSTOP);
    // The documents are gone from the primary, but a failover could bring them back.
    let failure = erase(&*connector, &subjects).await.unwrap_err();
    assert!(
        failure.reason == FailureReason::Timeout && failure.maybe_applied,
        "{failure}"
    );
    let presences = probe(&*connector, &subjects, &[]).await;
    assert!(!presences.is_ok_and(|presences| is_absent(&presences[0])));
    fixture.members.lock().unwrap()[1].signal(Signal::SIGCONT);
    wait_until("the erasure succeeds", async || {
        let results = erase(&*connector, &subjects).await;
        results.is_ok_and(|results| results[0].is_ok())
    })
    .await;
    wait_until("the secondary has caught up", async || {
        let presences = probe(&*connector, &subjects, &[]).await;
        matches!(presences.as_deref(), Ok([Ok(Presence::Absent { evidence, .. })]) if evidence["secondaries"] == caught_up)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn exports_subject_documents() {
    let fixture = MongoDbFixture::new().await;
    let (subject, connector) = (test_subject(1), fixture.connector());
    fixture.seed(&subject).await;
    fixture.seed(&test_subject(2)).await;
    let (evidence, items) = export_ok(&*connector, &subject).await;
    let records_in = |name: &str| {
        let records = items.iter().filter_map(|item| match item {
            ExportItem::Record(collection, record) if collection == name => Some(record.clone()),
            _ => None,
        });
        records.collect::<Vec<Value>>()
    };
    let id: i64 = subject.values("customerId")[0].parse().unwrap();
    assert_eq!(records_in("orders").len(), 2);
    assert!(
        records_in("orders")
            .iter()
            .any(|order| order["customerId"] == id)
    );
    assert_eq!(
        records_in("mails")[0]["to"][1]["address"],
        subject.values("email")[0]
    );
    // Documents that an erasure keeps and only clears are exported too.
    assert_eq!(
        records_in("invoices")[0]["customer"],
        json!({"id": id, "name": "somebody"})
    );
    assert_eq!(
        records_in("accounts")[0]["_id"],
        subject.values("account")[0]
    );
    assert_eq!(items.len(), 5);
    assert_eq!(MongoDbFixture::removed_count(&evidence), 5);
    // A document that matches two rules is exported once.
    let overlapping_rules = [rules(), vec![customer_id_rule("orders"), rules().remove(0)]].concat();
    let (_, deduplicated) = export_ok(
        &*fixture.connector_for_target(&target(overlapping_rules)),
        &subject,
    )
    .await;
    assert_eq!(deduplicated.len(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn connects_to_standalone_server_with_custom_ca() {
    let (test_ca, credentials) = (TestCa::new(), temp_dir());
    let address = Subnet::new().address(1).to_string();
    let (cert, key) = test_ca.issue_pem(&[&address]);
    let (server_pem, ca_file) = (
        credentials.path().join("server.pem"),
        credentials.path().join("ca.pem"),
    );
    std::fs::write(&server_pem, cert + &key).unwrap();
    std::fs::write(&ca_file, &test_ca.pem).unwrap();
    let options = [
        "--tlsMode",
        "requireTLS",
        "--tlsCertificateKeyFile",
        server_pem.to_str().unwrap(),
        "--tlsCAFile",
        ca_file.to_str().unwrap(),
        "--tlsAllowConnectionsWithoutCertificates",
    ];
    let server = MongoServer::start("mongod", address, &options);
    let url = format!("mongodb://{}/{DATABASE}?tls=true", server.host());
    let mut options = ClientOptions::parse(&url).await.unwrap();
    options.tls = Some(Tls::Enabled(
        TlsOptions::builder().ca_file_path(ca_file).build(),
    ));
    let shop = Client::with_options(options).unwrap().database(DATABASE);
    let documents = shop.collection("any");
    wait_until("the server accepts writes", async || {
        documents.insert_one(doc! {"c": 7}).await.is_ok()
    })
    .await;
    write_url(credentials.path(), &url);
    let connector = new_connector(&target(vec![customer_id_rule("any")]), credentials.path());
    let target_ca_file = credentials.path().join("documents/ca.crt");
    std::fs::write(&target_ca_file, TestCa::new().pem).unwrap();
    let failure = erase(&*connector, &customer("7")).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Credentials, "{failure}");
    std::fs::write(&target_ca_file, &test_ca.pem).unwrap();
    let evidence = erase_ok(&*connector, &customer("7")).await;
    assert_eq!(evidence[0].found(), Some(true));
    assert_absent(&*connector, &customer("7"), &evidence).await;
    assert_eq!(documents.count_documents(doc! {}).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn erases_from_every_shard() {
    let (subnet, credentials) = (Subnet::new(), temp_dir());
    let address = |host| subnet.address(host).to_string();
    let config = MongoServer::start(
        "mongod",
        address(1),
        &["--configsvr", "--replSet", "config"],
    );
    let shards = [(2, "one"), (3, "two")].map(|(host, name)| {
        let options = ["--shardsvr", "--replSet", name];
        (name, MongoServer::start("mongod", address(host), &options))
    });
    config
        .initiate_replica_set(doc! {"_id": "config", "configsvr": true})
        .await;
    let configdb = format!("config/{}", config.host());
    let router = MongoServer::start("mongos", address(4), &["--configdb", &configdb]);
    let client = router.anonymous_client().await;
    let admin = client.database("admin");
    for (name, shard) in &shards {
        shard.initiate_replica_set(doc! {"_id": name}).await;
        let shard = doc! {"addShard": format!("{name}/{}", shard.host())};
        wait_until("the shard is added", async || {
            admin.run_command(shard.clone()).await.is_ok()
        })
        .await;
    }
    let shard_command = doc! {"shardCollection": "shop.any", "key": {"n": "hashed"}};
    admin.run_command(shard_command).await.unwrap();
    let collection = client.database(DATABASE).collection("any");
    let documents = (0..40).map(|n| doc! {"n": n, "c": n % 2});
    collection.insert_many(documents).await.unwrap();
    for (name, shard) in &shards {
        let shard_collection = shard
            .anonymous_client()
            .await
            .database(DATABASE)
            .collection::<mongodb::bson::Document>("any");
        assert!(
            shard_collection
                .count_documents(doc! {"c": 1})
                .await
                .unwrap()
                > 0,
            "{name}"
        );
    }
    write_url(
        credentials.path(),
        &format!("mongodb://{}/{DATABASE}", router.host()),
    );
    let connector = new_connector(&target(vec![customer_id_rule("any")]), credentials.path());
    let evidence = erase_ok(&*connector, &customer("1")).await;
    assert_eq!(evidence[0]["documents"]["any"], 20);
    assert_absent(&*connector, &customer("1"), &evidence).await;
    assert_eq!(collection.count_documents(doc! {}).await.unwrap(), 20);
    assert_eq!(
        expect_absent(&*connector, &customer("1")).await["readFrom"],
        "primary of every shard"
    );
}
