//! Tests that a table or collection with two rules is searched by whichever identifier the request
//! contains.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{Connector, Presence, FailureReason};
use mongodb::bson::doc;
use serde_json::json;

use super::mongodb::{MongoDb, target};
use super::mysql::MariaDb;
use super::postgres::world;
use super::suite::{World as _, erase, erased, exported, identifiers, probe};

/// The identifiers are computed in SQL, because the driver logs this text and the suite searches
/// the logs for them.
const SCHEMA: &str = "CREATE TABLE customer (id int PRIMARY KEY, email varchar(40)); \
    CREATE TABLE orders (id int PRIMARY KEY, customer_id int, FOREIGN KEY (customer_id) REFERENCES customer (id)); \
    INSERT INTO customer VALUES (8406000 + 1, CONCAT('ada', '@either.example')), \
      (8406000 + 2, CONCAT('bob', '@either.example')), (8406000 + 3, NULL), (8406000 + 4, ''); \
    INSERT INTO orders SELECT id - 8406000, id FROM customer";

fn table_rules() -> Vec<TableErasure> {
    serde_json::from_value(json!([
        {"table": "customer", "where": {"id": "customerId"}},
        {"table": "customer", "where": {"email": "email"}},
        {"table": "orders", "follow": {"customer_id": "customer"}},
    ]))
    .unwrap()
}

/// Exports and erases the first customer by email address and the second by ID. Each customer has
/// `record_count` records.
async fn erase_by_either(c: &dyn Connector, records: usize) {
    let subjects = [
        identifiers(&[("email", "ada@either.example")]),
        identifiers(&[("customerId", "8406002")]),
    ];
    let unsearched = ["customerId", "email"].map(|name| json!({"customer": [name]}));
    for (subject, unsearched) in subjects.iter().zip(&unsearched) {
        let (evidence, pieces) = exported(c, subject).await;
        assert_eq!(pieces.len(), records, "{pieces:?}");
        assert_eq!(&evidence.0["notSearchedBy"], unsearched);
    }
    let seen = probe(c, &subjects, &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present), Ok(Presence::Present)]);

    // With only the first subject in the batch, one of the rules has no value to search for.
    let mut evidence = erased(c, &subjects[..1]).await;
    evidence.push(erased(c, &subjects).await.remove(1));
    for evidence in &evidence {
        assert_eq!(evidence.found(), Some(true));
        assert!(!evidence.0.contains_key("cannotHold"), "{evidence:?}");
    }
    let seen = probe(c, &subjects, &evidence).await.unwrap();
    for (seen, unsearched) in seen.iter().zip(&unsearched) {
        let Ok(Presence::Absent { evidence, .. }) = seen else {
            panic!("{seen:?}");
        };
        assert_eq!(&evidence.0["notSearchedBy"], unsearched);
    }

    let unusable = [
        identifiers(&[("phone", "5550100200")]),
        identifiers(&[("customerId", "8406003"), ("email", "")]),
    ];
    for result in erase(c, &unusable).await.unwrap() {
        assert_eq!(result.unwrap_err().reason, FailureReason::Identifier);
    }
    for result in probe(c, &unusable, &[]).await.unwrap() {
        assert_eq!(result.unwrap_err().reason, FailureReason::Identifier);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_erases_by_either_identifier() {
    let w = world(SCHEMA).await;
    erase_by_either(&*w.by(table_rules()), 2).await;
    let left = "SELECT string_agg(id::text, ',' ORDER BY id) FROM orders";
    assert_eq!(w.server.value(left).await, "3,4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mariadb_erases_by_either_identifier() {
    let w = MariaDb::with(&[], SCHEMA).await;
    erase_by_either(&*w.by(table_rules()), 2).await;
    let left = "SELECT CAST(id AS CHAR) FROM orders ORDER BY id";
    assert_eq!(w.server.column(left).await, ["3", "4"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn mongodb_erases_by_either_identifier() {
    let w = MongoDb::new().await;
    let customers = w.collection("customer");
    let documents = [
        doc! {"number": 8_406_001, "email": "ada@either.example"},
        doc! {"number": 8_406_002, "email": "bob@either.example"},
        doc! {"number": 8_406_003},
        doc! {"email": []},
    ];
    customers.insert_many(documents).await.unwrap();
    let rules = json!([
        {"collection": "customer", "where": {"number": "customerId"}},
        {"collection": "customer", "where": {"email": "email"}},
    ]);
    let target = target(serde_json::from_value(rules).unwrap());
    erase_by_either(&*w.connector_to(&target), 1).await;
    assert_eq!(customers.count_documents(doc! {}).await.unwrap(), 2);
}
