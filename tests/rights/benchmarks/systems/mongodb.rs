//! MongoDB, with four documents per data subject in two collections. The baseline uses the official
//! driver to delete and then find with one `$in` per collection.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::api::rights_targets::CollectionErasure;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use mongodb::IndexModel;
use mongodb::bson::{Document, doc};

use super::{BATCH_SIZE, BenchmarkSystem, copy_credentials, identifier_value};
use crate::connectors::mongodb::{self as fixtures, MongoDbFixture};
use crate::connectors::suite::TargetFixture as _;

/// Each entry is (collection, field that identifies the data subject, identifier name).
const COLLECTIONS: [(&str, &str, &str); 2] = [
    ("orders", "customerId", "customerId"),
    ("mails", "to", "email"),
];

struct MongoDbSystem(MongoDbFixture, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = MongoDbFixture::new().await;
    for (collection, field, _) in COLLECTIONS {
        let index = IndexModel::builder().keys(doc! {field: 1}).build();
        let collection = fixture.collection(collection);
        collection.create_index(index).await.unwrap();
    }
    copy_credentials(fixture.credentials.path(), "documents", credentials, name);
    Box::new(MongoDbSystem(fixture, name))
}

impl BenchmarkSystem for MongoDbSystem {
    fn target(&self) -> Target {
        let rules = COLLECTIONS.map(|(collection, field, identifier)| CollectionErasure {
            collection: collection.into(),
            fields: [(field.to_owned(), identifier.to_owned())].into(),
            ..CollectionErasure::default()
        });
        let mut target = fixtures::target(rules.into());
        target.name = self.1.into();
        target
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for (collection, field, identifier) in COLLECTIONS {
                let per_subject = if collection == "orders" { 3 } else { 1 };
                let documents = subjects.iter().flat_map(|subject| {
                    let document =
                        doc! {field: identifier_value(subject, identifier), "text": text};
                    std::iter::repeat_n(document, per_subject)
                });
                let documents: Vec<Document> = documents.collect();
                let collection = self.0.collection(collection);
                collection.insert_many(documents).await.unwrap();
            }
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let started_at = Instant::now();
            for batch in subjects.chunks(BATCH_SIZE) {
                for (collection, field, identifier) in COLLECTIONS {
                    let values: Vec<String> = batch
                        .iter()
                        .map(|p| identifier_value(p, identifier))
                        .collect();
                    let filter = doc! {field: {"$in": values}};
                    let collection = self.0.collection(collection);
                    collection.delete_many(filter.clone()).await.unwrap();
                    assert_eq!(collection.find_one(filter).await.unwrap(), None);
                }
            }
            started_at.elapsed()
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async {
            let mut count = 0;
            for (collection, ..) in COLLECTIONS {
                let collection = self.0.collection(collection);
                count += collection.count_documents(doc! {}).await.unwrap();
            }
            usize::try_from(count).unwrap()
        }
        .boxed_local()
    }
}
