//! The example webhook service. The baseline calls its `erase` and `probe` functions directly on
//! the database, for one data subject at a time.

use std::path::Path;
use std::time::Duration;

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::json;

use super::{BenchmarkSystem, copy_credentials, identifier_value, time_command};
use crate::connectors::webhook::{self, WebhookFixture};

/// Loads the service's source up to its HTTP handler and calls both functions for each email address on
/// stdin.
const BASELINE_SCRIPT: &str = r"
import json, os, sqlite3, sys
exec(open('service.py').read().split('\nclass Service')[0])
for email in json.load(sys.stdin):
    with sqlite3.connect(os.environ['DATABASE']) as db:
        erase(db, [email])
    with sqlite3.connect(os.environ['DATABASE']) as db:
        assert probe(db, [email]) == 'gone'
";

struct WebhookSystem(WebhookFixture, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let fixture = <WebhookFixture as crate::connectors::suite::TargetFixture>::new().await;
    copy_credentials(fixture.credentials.path(), "letters", credentials, name);
    Box::new(WebhookSystem(fixture, name))
}

fn emails(subjects: &[Identifiers]) -> String {
    let values: Vec<String> = subjects
        .iter()
        .map(|p| identifier_value(p, "email"))
        .collect();
    json!(values).to_string()
}

impl BenchmarkSystem for WebhookSystem {
    fn target(&self) -> Target {
        let mut target = webhook::target(&self.0.url());
        target.name = self.1.into();
        target
    }

    fn seed<'a>(&'a self, subjects: &'a [Identifiers], _: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            let insert = "INSERT INTO subscriber SELECT value FROM json_each(?)";
            self.0.sql(insert, &[&emails(subjects)]);
        }
        .boxed_local()
    }

    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let mut python = self.0.python();
            python.args(["-c", BASELINE_SCRIPT]);
            time_command(python, &emails(subjects)).await
        }
        .boxed_local()
    }

    fn count_records(&self) -> LocalBoxFuture<'_, usize> {
        async { self.0.sql("SELECT email FROM subscriber", &[]).len() }.boxed_local()
    }
}
