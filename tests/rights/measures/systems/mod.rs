//! The target systems under benchmark: how each is started, seeded with data subjects, and cleared
//! with its native tool as a baseline.
//!
//! To add a system, write a module with a `start` function and add an entry to [`KINDS`].

mod kafka;
mod mongodb;
mod mysql;
mod nats;
mod opensearch;
mod postgresql;
mod redis;
mod s3;
mod webhook;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use domicile::ledger::model::Identifiers;
use domicile::ledger::workflow_file::Target;
use futures::future::LocalBoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};

use crate::servers::folder;

/// A worker's maximum batch size. Baselines that use transactions use the same size per
/// transaction.
pub const BATCH: usize = 256;
/// The number of concurrent requests for systems that need one request per data subject.
const AT_ONCE: usize = 32;

/// A running system that holds personal data.
pub trait System {
    /// Returns the workflow target for this system.
    fn target(&self) -> Target;
    /// Inserts records for `subjects`, each with `text` as its payload.
    fn fill<'a>(&'a self, people: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()>;
    /// Deletes the seeded records with the system's native tool, or with the simplest possible
    /// client. Returns the elapsed time.
    fn by_hand<'a>(&'a self, people: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration>;
    /// Returns the number of records of all data subjects.
    fn left(&self) -> LocalBoxFuture<'_, usize>;
}

/// Starts a system for the named target and writes the worker's credentials for it into the
/// directory.
type Start = for<'a> fn(&'a Path, &'static str) -> LocalBoxFuture<'a, Box<dyn System>>;

/// A kind of system that can be benchmarked.
pub struct Kind {
    /// The name in the results table.
    pub name: &'static str,
    /// The number of data subjects to erase, chosen so that a run takes about a second.
    pub people: u32,
    /// The environment variable that holds the server's directory, if `make setup` does not install
    /// the server.
    fetched: Option<&'static str>,
    start: Start,
}

pub const KINDS: [Kind; 10] = [
    Kind {
        name: "postgresql",
        people: 8_192,
        fetched: None,
        start: |at, name| postgresql::start(at, name).boxed_local(),
    },
    Kind {
        name: "mysql",
        people: 4_096,
        fetched: None,
        start: |at, name| mysql::start(at, name).boxed_local(),
    },
    Kind {
        name: "redis",
        people: 32_768,
        fetched: None,
        start: |at, name| redis::start(at, name).boxed_local(),
    },
    Kind {
        name: "nats",
        people: 2_048,
        fetched: None,
        start: |at, name| nats::start(at, name).boxed_local(),
    },
    Kind {
        name: "s3",
        people: 512,
        fetched: None,
        start: |at, name| s3::start(at, name, false).boxed_local(),
    },
    Kind {
        name: "s3-folders",
        people: 256,
        fetched: None,
        start: |at, name| s3::start(at, name, true).boxed_local(),
    },
    Kind {
        name: "webhook",
        people: 2_048,
        fetched: None,
        start: |at, name| webhook::start(at, name).boxed_local(),
    },
    Kind {
        name: "mongodb",
        people: 4_096,
        fetched: Some("DOMICILE_TEST_MONGODB"),
        start: |at, name| mongodb::start(at, name).boxed_local(),
    },
    Kind {
        name: "opensearch",
        people: 2_048,
        fetched: Some("DOMICILE_TEST_OPENSEARCH"),
        start: |at, name| opensearch::start(at, name).boxed_local(),
    },
    Kind {
        name: "kafka",
        people: 2_048,
        fetched: Some("DOMICILE_TEST_KAFKA"),
        start: |at, name| kafka::start(at, name).boxed_local(),
    },
];

impl Kind {
    /// Returns the name of the environment variable that this system needs, if it is unset.
    pub fn missing(&self) -> Option<&'static str> {
        self.fetched
            .filter(|variable| std::env::var_os(variable).is_none())
    }

    /// Starts a new system whose target is named after the kind.
    pub async fn start(&self, credentials: &Path) -> Box<dyn System> {
        (self.start)(credentials, self.name).await
    }
}

/// Starts a system of the given kind for the target `name`.
pub async fn start(kind: &str, credentials: &Path, name: &'static str) -> Box<dyn System> {
    let kind = KINDS.iter().find(|k| k.name == kind).unwrap();
    (kind.start)(credentials, name).await
}

/// Copies the credentials that a test fixture wrote for `target` to the directory of the target
/// `name`.
fn hand_over(from: &Path, target: &str, credentials: &Path, name: &str) {
    let to = credentials.join(name);
    std::fs::create_dir_all(&to).unwrap();
    for file in std::fs::read_dir(from.join(target)).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

fn of(person: &Identifiers, name: &str) -> String {
    person.values(name)[0].clone()
}

/// Returns the identifier `name` of all `subjects` as a comma-separated list.
fn list(people: &[Identifiers], name: &str) -> String {
    let all: Vec<String> = people.iter().map(|p| of(p, name)).collect();
    all.join(",")
}

/// Runs `action` on each item, [`CONCURRENCY`] at a time. The results are unordered.
async fn for_each<T, F: Future>(
    all: impl Iterator<Item = T>,
    what: impl Fn(T) -> F,
) -> Vec<F::Output> {
    let doing = stream::iter(all.map(what)).buffer_unordered(AT_ONCE);
    doing.collect().await
}

/// Runs `command` with `input` on stdin, asserts that it succeeds, and returns the elapsed time.
async fn timed(mut command: Command, input: &str) -> Duration {
    let folder = folder();
    let file = folder.path().join("input");
    std::fs::write(&file, input).unwrap();
    command.stdin(std::fs::File::open(&file).unwrap());
    command.stdout(Stdio::null());
    let running = tokio::task::spawn_blocking(move || {
        let begun = Instant::now();
        let done = command.output().unwrap();
        let said = String::from_utf8_lossy(&done.stderr).into_owned();
        assert!(done.status.success(), "{said}");
        begun.elapsed()
    });
    running.await.unwrap()
}
