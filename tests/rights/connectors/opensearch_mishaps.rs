//! Randomized fault injection for the OpenSearch connector: a data subject must never be reported
//! as erased while the server still holds their documents.
//!
//! Each run erases and probes subjects while a fraction of the requests and responses is dropped,
//! delayed, duplicated, replayed or falsified. Faults that no client can detect, such as a search
//! that omits a subject but claims to be complete, are not injected.
//!
//! `DOMICILE_RUNS` sets the number of runs (default: 300). `DOMICILE_SEED` sets the seed of the
//! first run, which is printed at the start.

use std::time::Duration;

use domicile::connectors::{Connector, ConnectorLimits};
use domicile::ledger::model::Identifiers;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tracing::subscriber::{NoSubscriber, with_default};

use super::opensearch_fake::Fake;
use super::suite::{LIMITS, identifiers, is_absent, subjects};

/// The number of concurrent runs on each of the two threads. Each has its own fake server.
const LANES: u64 = 8;
const PEOPLE: u64 = 3;

/// A fault that affects one request or its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    /// The connection closes before the request is processed.
    Lost,
    /// The request is processed, but no response is sent.
    Unanswered,
    /// The request is processed only after the client has disconnected.
    Late,
    /// The connection closes halfway through the response.
    Cut,
    /// The response is sent twice.
    Doubled,
    /// The response to an earlier request is sent instead.
    Former,
    /// Only some of the shards process the request.
    Partly,
    /// A deletion reports success without deleting anything.
    Lie,
    /// The server responds with status 503.
    Busy,
    /// The response is an HTML page, as if from another service.
    Page,
    /// The response is an empty JSON object.
    Empty,
}

const ALL: [Mishap; 11] = [
    Mishap::Lost,
    Mishap::Unanswered,
    Mishap::Late,
    Mishap::Cut,
    Mishap::Doubled,
    Mishap::Former,
    Mishap::Partly,
    Mishap::Lie,
    Mishap::Busy,
    Mishap::Page,
    Mishap::Empty,
];

/// Picks a random fault for a fraction `rate` of the requests.
pub struct Mishaps {
    random: StdRng,
    rate: f64,
}

impl Mishaps {
    /// Returns the fault for the next request, if any.
    pub fn next(&mut self) -> Option<Mishap> {
        let wrong = self.random.random_bool(self.rate);
        wrong.then(|| ALL[self.random.random_range(0..ALL.len())])
    }
}

#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    runs: u64,
    /// The number of probe results that reported a subject as absent.
    complete: u64,
    /// How many of those subjects still had documents.
    pub falsely: u64,
}

impl Tally {
    /// Probes the subjects and compares the results with the server's state. Returns whether all
    /// were reported as absent.
    async fn probe(
        &mut self,
        fake: &Fake,
        c: &dyn Connector,
        people: &[(u64, Identifiers)],
    ) -> bool {
        let all: Vec<Identifiers> = people.iter().map(|(_, one)| one.clone()).collect();
        let Ok(seen) = c.probe(&subjects(&all), &[]).await else {
            return false;
        };
        let left = fake.left();
        for ((id, _), _) in people.iter().zip(&seen).filter(|(_, seen)| is_absent(seen)) {
            self.complete += 1;
            self.falsely += u64::from(left.contains(id));
        }
        seen.iter().all(is_absent)
    }

    /// Erases and probes the subjects. Returns whether both succeeded and the server has no
    /// documents left.
    async fn clear(
        &mut self,
        fake: &Fake,
        c: &dyn Connector,
        people: &[(u64, Identifiers)],
    ) -> bool {
        let all: Vec<Identifiers> = people.iter().map(|(_, one)| one.clone()).collect();
        let erased = c.erase(&subjects(&all)).await;
        let erased = erased.is_ok_and(|answers| answers.iter().all(Result::is_ok));
        erased && self.probe(fake, c, people).await && fake.left().is_empty()
    }

    async fn run(&mut self, fake: &Fake, c: &dyn Connector, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let ids = (0..PEOPLE).map(|n| 1 + seed * PEOPLE + n);
        let people: Vec<_> = ids
            .map(|id| (id, identifiers(&[("customerId", &id.to_string())])))
            .collect();
        for (id, _) in &people {
            fake.plant(*id, random.random_range(1..4), 0);
        }
        let all: Vec<Identifiers> = people.iter().map(|(_, one)| one.clone()).collect();
        let rate = random.random_range(0.02..0.3);
        fake.suffers(Some(Mishaps { random, rate }));
        for _ in 0..5 {
            let _ = c.erase(&subjects(&all)).await;
            if self.probe(fake, c, &people).await {
                break;
            }
        }
        // Without faults, every subject must be erased, regardless of the earlier faults.
        fake.suffers(None);
        let mut tries = 0;
        while !self.clear(fake, c, &people).await {
            tries += 1;
            assert!(tries < 20, "DOMICILE_SEED={seed}");
            // Connections affected by earlier faults may still break, and a loaded machine may
            // exceed the short timeout. Fall back to a new connector with the default timeouts.
            if tries > 5 && self.clear(fake, &*fake.connector(LIMITS), &people).await {
                break;
            }
        }
        fake.asked();
        self.runs += 1;
    }
}

async fn lane(seeds: impl Iterator<Item = u64>) -> Tally {
    let limits = ConnectorLimits {
        response: Duration::from_millis(200),
        bisection: Duration::from_secs(1),
        ..LIMITS
    };
    let fake = Fake::with(&[]).await;
    let c = fake.connector(limits);
    let mut tally = Tally::default();
    for seed in seeds {
        tally.run(&fake, &*c, seed).await;
    }
    tally
}

fn number(name: &str, otherwise: u64) -> u64 {
    let value = std::env::var(name).ok();
    value.map_or(otherwise, |value| value.parse().unwrap())
}

/// Checks the test harness: it must count a false response that no client could detect.
#[tokio::test]
async fn a_perfect_lie_is_counted() {
    let fake = Fake::with(&[1]).await;
    fake.answers(|asked| {
        let nobody = r#"{"timed_out": false, "_shards": {"total": 2, "successful": 2, "failed": 0},
                         "aggregations": {"people": {"buckets": [{"doc_count": 0}]}}}"#;
        let is_search = asked.line.contains("_search?");
        is_search.then(|| (200, nobody.into()))
    });
    let mut tally = Tally::default();
    let people = [(1, identifiers(&[("customerId", "1")]))];
    tally.probe(&fake, &*fake.connector(LIMITS), &people).await;
    assert_eq!((tally.complete, tally.falsely), (1, 1));
}

#[test]
fn whatever_becomes_of_answers_nobody_counts_as_erased_who_is_there() {
    assert_eq!(played(300).falsely, 0);
}

/// Performs `DOMICILE_RUNS` runs, or `default_runs` if that is unset, and returns the totals.
pub fn played(usual: u64) -> Tally {
    let runs = number("DOMICILE_RUNS", usual);
    let first = number("DOMICILE_SEED", rand::random::<u32>().into());
    println!("DOMICILE_SEED={first} DOMICILE_RUNS={runs}");
    let threads = [0, 1].map(|thread| {
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let lanes =
                (0..LANES).map(|lane| (first..first + runs).skip((2 * lane + thread) as usize));
            let lanes = lanes.map(|seeds| lane(seeds.step_by(2 * LANES as usize)));
            // Disable logging, because the captured logs of all runs would exhaust memory.
            with_default(NoSubscriber::default(), || {
                runtime.block_on(futures::future::join_all(lanes))
            })
        })
    });
    let tallies = threads.into_iter().flat_map(|t| t.join().unwrap());
    let all = tallies.fold(Tally::default(), |a, b| Tally {
        runs: a.runs + b.runs,
        complete: a.complete + b.complete,
        falsely: a.falsely + b.falsely,
    });
    println!(
        "false completes: {} of {} in {} runs",
        all.falsely, all.complete, all.runs
    );
    // Guard against a vacuous pass.
    assert!(all.runs == runs && all.complete > runs * PEOPLE, "{all:?}");
    all
}
