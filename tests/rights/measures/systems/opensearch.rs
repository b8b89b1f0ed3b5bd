//! OpenSearch, with three documents per data subject in two indices. The baseline runs
//! `_delete_by_query` with a `terms` query per batch.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::{Value, json};

use super::{BATCH, System, hand_over, of};
use crate::connectors::opensearch::{self, OpenSearch, rule};
use crate::connectors::suite::World as _;

struct Search(OpenSearch, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn System> {
    let world = OpenSearch::new().await;
    hand_over(world.credentials.path(), "search", credentials, name);
    Box::new(Search(world, name))
}

impl System for Search {
    fn target(&self) -> Target {
        let rules = [
            rule("orders-1", &[("customer.id", "customerId")]),
            rule("mails", &[("to.raw", "email")]),
        ];
        opensearch::target(self.1, &rules)
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for some in people.chunks(1_000) {
                let documents = some.iter().flat_map(|person| {
                    let order = json!({"customer": {"id": of(person, "customerId")}, "text": text});
                    let mail = json!({"to": of(person, "email"), "text": text});
                    [
                        ("orders-1", order.clone()),
                        ("orders-1", order),
                        ("mails", mail),
                    ]
                });
                self.0.server.put(&documents.collect::<Vec<_>>()).await;
            }
            // Counting refreshes the indices, so the connector and the baseline both start with
            // searchable documents.
            self.left().await;
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let begun = Instant::now();
            for some in people.chunks(BATCH) {
                for (index, field, identifier) in [
                    ("orders-1", "customer.id", "customerId"),
                    ("mails", "to.raw", "email"),
                ] {
                    let all: Vec<String> = some.iter().map(|p| of(p, identifier)).collect();
                    let query = json!({"query": {"terms": {field: all}}});
                    let path = format!("/{index}/_delete_by_query?refresh=true");
                    self.0.server.ask("POST", &path, &query).await;
                }
            }
            begun.elapsed()
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async {
            let server = &self.0.server;
            server
                .ask("POST", "/orders-1,mails/_refresh", &Value::Null)
                .await;
            let counted = server.ask("GET", "/orders-1,mails/_count", &Value::Null);
            usize::try_from(counted.await["count"].as_u64().unwrap()).unwrap()
        }
        .boxed_local()
    }
}
