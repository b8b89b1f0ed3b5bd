//! MongoDB, with four documents per data subject in two collections. The baseline uses the official
//! driver with one `$in` per collection.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::api::rights_targets::CollectionErasure;
use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use mongodb::IndexModel;
use mongodb::bson::{Document, doc};

use super::{BATCH, System, hand_over, of};
use crate::connectors::mongodb::{self as worlds, MongoDb};
use crate::connectors::suite::World as _;

/// Each entry is (collection, field that identifies the data subject, identifier name).
const PLACES: [(&str, &str, &str); 2] = [
    ("orders", "customerId", "customerId"),
    ("mails", "to", "email"),
];

struct Mongo(MongoDb, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn System> {
    let world = MongoDb::new().await;
    for (collection, field, _) in PLACES {
        let index = IndexModel::builder().keys(doc! {field: 1}).build();
        let collection = world.collection(collection);
        collection.create_index(index).await.unwrap();
    }
    hand_over(world.credentials.path(), "documents", credentials, name);
    Box::new(Mongo(world, name))
}

impl System for Mongo {
    fn target(&self) -> Target {
        let rules = PLACES.map(|(collection, field, identifier)| CollectionErasure {
            collection: collection.into(),
            fields: [(field.to_owned(), identifier.to_owned())].into(),
            ..CollectionErasure::default()
        });
        let mut target = worlds::target(rules.into());
        target.name = self.1.into();
        target
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for (collection, field, identifier) in PLACES {
                let each = if collection == "orders" { 3 } else { 1 };
                let documents = people.iter().flat_map(|person| {
                    let document = doc! {field: of(person, identifier), "text": text};
                    std::iter::repeat_n(document, each)
                });
                let documents: Vec<Document> = documents.collect();
                let collection = self.0.collection(collection);
                collection.insert_many(documents).await.unwrap();
            }
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let begun = Instant::now();
            for some in people.chunks(BATCH) {
                for (collection, field, identifier) in PLACES {
                    let all: Vec<String> = some.iter().map(|p| of(p, identifier)).collect();
                    let gone = doc! {field: {"$in": all}};
                    let collection = self.0.collection(collection);
                    collection.delete_many(gone).await.unwrap();
                }
            }
            begun.elapsed()
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async {
            let mut left = 0;
            for (collection, ..) in PLACES {
                let collection = self.0.collection(collection);
                left += collection.count_documents(doc! {}).await.unwrap();
            }
            usize::try_from(left).unwrap()
        }
        .boxed_local()
    }
}
