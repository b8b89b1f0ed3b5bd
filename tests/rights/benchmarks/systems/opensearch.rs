//! OpenSearch, with three documents per data subject in two indices. The baseline runs
//! `_delete_by_query` and `_count` with a `terms` query per batch.

use std::path::Path;
use std::time::{Duration, Instant};

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::{Value, json};

use super::{BATCH_SIZE, BenchmarkSystem, copy_credentials, identifier_value};
use crate::connectors::opensearch::{self, OpenSearchFixture, rule};
use crate::connectors::suite::TargetFixture as _;

struct OpenSearchSystem(OpenSearchFixture, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = OpenSearchFixture::new().await;
    copy_credentials(fixture.credentials.path(), "search", credentials, name);
    Box::new(OpenSearchSystem(fixture, name))
}

impl BenchmarkSystem for OpenSearchSystem {
    fn target(&self) -> Target {
        let rules = [
            rule("orders-1", &[("customer.id", "customerId")]),
            rule("mails", &[("to.raw", "email")]),
        ];
        opensearch::target(self.1, &rules)
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            for batch in subjects.chunks(1_000) {
                let documents = batch.iter().flat_map(|subject| {
                    let order = json!({"customer": {"id": identifier_value(subject, "customerId")}, "text": text});
                    let mail = json!({"to": identifier_value(subject, "email"), "text": text});
                    [
                        ("orders-1", order.clone()),
                        ("orders-1", order),
                        ("mails", mail),
                    ]
                });
                self.0.server.index_documents(&documents.collect::<Vec<_>>()).await;
            }
            // Counting refreshes the indices, so the connector and the baseline both start with
            // searchable documents.
            self.count_records().await;
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let started_at = Instant::now();
            for batch in subjects.chunks(BATCH_SIZE) {
                for (index, field, identifier) in [
                    ("orders-1", "customer.id", "customerId"),
                    ("mails", "to.raw", "email"),
                ] {
                    let values: Vec<String> = batch
                        .iter()
                        .map(|p| identifier_value(p, identifier))
                        .collect();
                    let query = json!({"query": {"terms": {field: values}}});
                    let path = format!("/{index}/_delete_by_query?refresh=true");
                    self.0.server.request("POST", &path, &query).await;
                    let remaining = self
                        .0
                        .server
                        .request("POST", &format!("/{index}/_count"), &query)
                        .await;
                    assert_eq!(remaining["count"], 0);
                }
            }
            started_at.elapsed()
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async {
            let server = &self.0.server;
            server
                .request("POST", "/orders-1,mails/_refresh", &Value::Null)
                .await;
            let response = server.request("GET", "/orders-1,mails/_count", &Value::Null);
            usize::try_from(response.await["count"].as_u64().unwrap()).unwrap()
        }
        .boxed_local()
    }
}
