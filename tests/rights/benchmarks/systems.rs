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

use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::Target;
use futures::future::LocalBoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};

use crate::servers::temp_dir;

/// A worker's maximum batch size. The baselines use it too.
pub const BATCH_SIZE: usize = 256;
/// The number of concurrent requests for systems that need one request per data subject.
const CONCURRENCY: usize = 32;

/// A running system that holds personal data.
pub trait BenchmarkSystem {
    /// Returns the workflow target for this system.
    fn target(&self) -> Target;
    /// Inserts records for `subjects`, each with `text` as its payload.
    fn seed<'a>(&'a self, subjects: &'a [Identifiers], text: &'a str) -> LocalBoxFuture<'a, ()>;
    /// Deletes the seeded records with the system's native tool or the simplest possible client, and verifies
    /// each batch with the cheapest read that would show a remaining record. Returns the elapsed time.
    fn erase_natively<'a>(&'a self, subjects: &'a [Identifiers]) -> LocalBoxFuture<'a, Duration>;
    /// Returns the number of records of all data subjects.
    fn count_records(&self) -> LocalBoxFuture<'_, usize>;
}

/// Starts a system for the named target and writes the worker's credentials for it into the
/// directory.
type StartFn = for<'a> fn(&'a Path, &'static str) -> LocalBoxFuture<'a, Box<dyn BenchmarkSystem>>;

/// A kind of system that can be benchmarked.
pub struct SystemKind {
    /// The name in the results table.
    pub name: &'static str,
    /// The number of data subjects to erase, chosen so that a run takes about a second.
    pub subject_count: u32,
    start: StartFn,
}

pub const KINDS: [SystemKind; 10] = [
    SystemKind {
        name: "postgresql",
        subject_count: 8_192,
        start: |at, name| postgresql::start(at, name).boxed_local(),
    },
    SystemKind {
        name: "mysql",
        subject_count: 4_096,
        start: |at, name| mysql::start(at, name).boxed_local(),
    },
    SystemKind {
        name: "redis",
        subject_count: 32_768,
        start: |at, name| redis::start(at, name).boxed_local(),
    },
    SystemKind {
        name: "nats",
        subject_count: 2_048,
        start: |at, name| nats::start(at, name).boxed_local(),
    },
    SystemKind {
        name: "s3",
        subject_count: 512,
        start: |at, name| s3::start(at, name, false).boxed_local(),
    },
    SystemKind {
        name: "s3-folders",
        subject_count: 256,
        start: |at, name| s3::start(at, name, true).boxed_local(),
    },
    SystemKind {
        name: "webhook",
        subject_count: 2_048,
        start: |at, name| webhook::start(at, name).boxed_local(),
    },
    SystemKind {
        name: "mongodb",
        subject_count: 4_096,
        start: |at, name| mongodb::start(at, name).boxed_local(),
    },
    SystemKind {
        name: "opensearch",
        subject_count: 2_048,
        start: |at, name| opensearch::start(at, name).boxed_local(),
    },
    SystemKind {
        name: "kafka",
        subject_count: 2_048,
        start: |at, name| kafka::start(at, name).boxed_local(),
    },
];

impl SystemKind {
    /// Starts a new system whose target is named after the kind.
    pub async fn start(&self, credentials: &Path) -> Box<dyn BenchmarkSystem> {
        (self.start)(credentials, self.name).await
    }
}

/// Starts a system of the given kind for the target `name`.
pub async fn start(kind: &str, credentials: &Path, name: &'static str) -> Box<dyn BenchmarkSystem> {
    let kind = KINDS.iter().find(|k| k.name == kind).unwrap();
    (kind.start)(credentials, name).await
}

/// Copies the credentials that a test fixture wrote for `target` to the directory of the target
/// `name`.
fn copy_credentials(from: &Path, target: &str, credentials: &Path, name: &str) {
    let to = credentials.join(name);
    std::fs::create_dir_all(&to).unwrap();
    for file in std::fs::read_dir(from.join(target)).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

fn identifier_value(subject: &Identifiers, name: &str) -> String {
    subject.values(name)[0].clone()
}

/// Returns the identifier `name` of all `subjects` as a comma-separated list.
fn join_identifiers(subjects: &[Identifiers], name: &str) -> String {
    let values: Vec<String> = subjects.iter().map(|p| identifier_value(p, name)).collect();
    values.join(",")
}

/// Runs `action` on each item, [`CONCURRENCY`] at a time. The results are unordered.
async fn run_concurrently<T, F: Future>(
    items: impl Iterator<Item = T>,
    action: impl Fn(T) -> F,
) -> Vec<F::Output> {
    let results = stream::iter(items.map(action)).buffer_unordered(CONCURRENCY);
    results.collect().await
}

/// Runs `command` with `input` on stdin, asserts that it succeeds, and returns the elapsed time.
async fn time_command(mut command: Command, input: &str) -> Duration {
    let dir = temp_dir();
    let file = dir.path().join("input");
    std::fs::write(&file, input).unwrap();
    command.stdin(std::fs::File::open(&file).unwrap());
    command.stdout(Stdio::null());
    let task = tokio::task::spawn_blocking(move || {
        let started_at = Instant::now();
        let output = command.output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{stderr}");
        started_at.elapsed()
    });
    task.await.unwrap()
}
