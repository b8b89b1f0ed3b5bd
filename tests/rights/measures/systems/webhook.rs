//! The example webhook service. The baseline calls its `erase` function directly on the database,
//! for one data subject at a time.

use std::path::Path;
use std::time::Duration;

use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::json;

use super::{System, hand_over, of, timed};
use crate::connectors::webhook::{self, Example};

/// Loads the service's source up to its HTTP handler and calls `erase` for each email address on
/// stdin.
const BY_HAND: &str = r"
import json, os, sqlite3, sys
exec(open('service.py').read().split('\nclass Service')[0])
for email in json.load(sys.stdin):
    with sqlite3.connect(os.environ['DATABASE']) as db:
        erase(db, [email])
";

struct Webhook(Example, &'static str);

pub async fn start(credentials: &Path, name: &'static str) -> Box<dyn System> {
    let world = <Example as crate::connectors::suite::World>::new().await;
    hand_over(world.credentials.path(), "letters", credentials, name);
    Box::new(Webhook(world, name))
}

fn emails(people: &[Identifiers]) -> String {
    let all: Vec<String> = people.iter().map(|p| of(p, "email")).collect();
    json!(all).to_string()
}

impl System for Webhook {
    fn target(&self) -> Target {
        let mut target = webhook::target(&self.0.url());
        target.name = self.1.into();
        target
    }

    fn fill<'a>(&'a self, people: &'a [Identifiers], _: &'a str) -> LocalBoxFuture<'a, ()> {
        async move {
            let insert = "INSERT INTO subscriber SELECT value FROM json_each(?)";
            self.0.sql(insert, &[&emails(people)]);
        }
        .boxed_local()
    }

    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration> {
        async move {
            let mut python = self.0.python();
            python.args(["-c", BY_HAND]);
            timed(python, &emails(people)).await
        }
        .boxed_local()
    }

    fn left(&self) -> LocalBoxFuture<'_, usize> {
        async { self.0.sql("SELECT email FROM subscriber", &[]).len() }.boxed_local()
    }
}
