//! Randomized fault injection for the OpenSearch connector: a data subject must never be reported
//! as erased while the server still holds their documents.
//!
//! Each run erases and probes subjects while a fraction of the requests and responses is dropped,
//! delayed, duplicated, replayed or falsified. Faults that no client can detect, such as a search
//! that omits a subject but claims to be complete, are not injected.
//!
//! `DOMICILE_RUNS` sets the number of runs (default: 48). `DOMICILE_SEED` sets the seed of the
//! first run, which is printed at the start.

use std::time::Duration;

use domicile::connectors::{Connector, ConnectorLimits};
use domicile::requests::model::Identifiers;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tracing::subscriber::{NoSubscriber, with_default};

use super::opensearch_fake::FakeOpenSearch;
use super::suite::{TEST_LIMITS, as_subjects, identifiers, is_absent};

/// The number of concurrent runs on each of the two threads. Each has its own fake server.
const RUNNERS_PER_THREAD: u64 = 8;
const SUBJECTS_PER_RUN: u64 = 3;

/// A fault that affects one request or its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InjectedFault {
    /// The connection closes before the request is processed.
    RequestDropped,
    /// The request is processed, but no response is sent.
    ResponseDropped,
    /// The request is processed only after the client has disconnected.
    RequestDelayed,
    /// The connection closes halfway through the response.
    ResponseTruncated,
    /// The response is sent twice.
    ResponseDuplicated,
    /// The response to an earlier request is sent instead.
    ResponseReplayed,
    /// Only some of the shards process the request.
    PartialShards,
    /// A deletion reports success without deleting anything.
    FalseSuccess,
    /// The server responds with status 503.
    Overloaded,
    /// The response is an HTML page, as if from another service.
    HtmlResponse,
    /// The response is an empty JSON object.
    EmptyResponse,
}

const ALL_FAULTS: [InjectedFault; 11] = [
    InjectedFault::RequestDropped,
    InjectedFault::ResponseDropped,
    InjectedFault::RequestDelayed,
    InjectedFault::ResponseTruncated,
    InjectedFault::ResponseDuplicated,
    InjectedFault::ResponseReplayed,
    InjectedFault::PartialShards,
    InjectedFault::FalseSuccess,
    InjectedFault::Overloaded,
    InjectedFault::HtmlResponse,
    InjectedFault::EmptyResponse,
];

/// Picks a random fault for a fraction `rate` of the requests.
pub struct FaultInjector {
    rng: StdRng,
    rate: f64,
}

impl FaultInjector {
    /// Returns the fault for the next request, if any.
    pub fn next_fault(&mut self) -> Option<InjectedFault> {
        let should_inject = self.rng.random_bool(self.rate);
        should_inject.then(|| ALL_FAULTS[self.rng.random_range(0..ALL_FAULTS.len())])
    }
}

#[derive(Clone, Copy, Default, Debug)]
pub struct RunStats {
    runs: u64,
    /// The number of probe results that reported a subject as absent.
    reported_absent: u64,
    /// How many of those subjects still had documents.
    pub false_absences: u64,
}

impl RunStats {
    /// Probes the subjects and compares the results with the server's state. Returns whether all
    /// were reported as absent.
    async fn probe(
        &mut self,
        fake: &FakeOpenSearch,
        connector: &dyn Connector,
        subjects_by_id: &[(u64, Identifiers)],
    ) -> bool {
        let batch: Vec<Identifiers> = subjects_by_id.iter().map(|(_, ids)| ids.clone()).collect();
        let Ok(presences) = connector.probe(&as_subjects(&batch), &[]).await else {
            return false;
        };
        let remaining = fake.remaining_subjects();
        for ((id, _), _) in subjects_by_id
            .iter()
            .zip(&presences)
            .filter(|(_, presences)| is_absent(presences))
        {
            self.reported_absent += 1;
            self.false_absences += u64::from(remaining.contains(id));
        }
        presences.iter().all(is_absent)
    }

    /// Erases and probes the subjects. Returns whether both succeeded and the server has no
    /// documents left.
    async fn erase_and_verify(
        &mut self,
        fake: &FakeOpenSearch,
        connector: &dyn Connector,
        subjects_by_id: &[(u64, Identifiers)],
    ) -> bool {
        let batch: Vec<Identifiers> = subjects_by_id.iter().map(|(_, ids)| ids.clone()).collect();
        let result = connector.erase(&as_subjects(&batch)).await;
        let result = result.is_ok_and(|results| results.iter().all(Result::is_ok));
        result
            && self.probe(fake, connector, subjects_by_id).await
            && fake.remaining_subjects().is_empty()
    }

    async fn run_seed(&mut self, fake: &FakeOpenSearch, connector: &dyn Connector, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        let subject_ids = (0..SUBJECTS_PER_RUN).map(|n| 1 + seed * SUBJECTS_PER_RUN + n);
        let subjects_by_id: Vec<_> = subject_ids
            .map(|id| (id, identifiers(&[("customerId", &id.to_string())])))
            .collect();
        for (id, _) in &subjects_by_id {
            fake.insert_documents(*id, rng.random_range(1..4), 0);
        }
        let batch: Vec<Identifiers> = subjects_by_id.iter().map(|(_, ids)| ids.clone()).collect();
        let rate = rng.random_range(0.02..0.3);
        fake.set_fault_injector(Some(FaultInjector { rng, rate }));
        for _ in 0..5 {
            let _ = connector.erase(&as_subjects(&batch)).await;
            if self.probe(fake, connector, &subjects_by_id).await {
                break;
            }
        }
        // Without faults, every subject must be erased, regardless of the earlier faults.
        fake.set_fault_injector(None);
        let mut attempts = 0;
        while !self
            .erase_and_verify(fake, connector, &subjects_by_id)
            .await
        {
            attempts += 1;
            assert!(attempts < 20, "DOMICILE_SEED={seed}");
            // Connections affected by earlier faults may still break, and a loaded machine may
            // exceed the short timeout. Fall back to a new connector with long timeouts.
            if attempts > 5
                && self
                    .erase_and_verify(fake, &*fake.connector(TEST_LIMITS), &subjects_by_id)
                    .await
            {
                break;
            }
        }
        fake.take_requests();
        self.runs += 1;
    }
}

async fn run_seeds(seeds: impl Iterator<Item = u64>) -> RunStats {
    let limits = ConnectorLimits {
        connect: Duration::from_secs(1),
        response: Duration::from_millis(200),
        bisection: Duration::from_secs(1),
        ..TEST_LIMITS
    };
    let fake = FakeOpenSearch::start(&[]).await;
    let connector = fake.connector(limits);
    let mut stats = RunStats::default();
    for seed in seeds {
        stats.run_seed(&fake, &*connector, seed).await;
    }
    stats
}

fn env_number(name: &str, default: u64) -> u64 {
    let value = std::env::var(name).ok();
    value.map_or(default, |value| value.parse().unwrap())
}

/// Checks the test harness: it must count a false response that no client could detect.
#[tokio::test]
async fn harness_counts_undetectable_false_response() {
    let fake = FakeOpenSearch::start(&[1]).await;
    fake.override_responses(|request| {
        let no_matches = r#"{"timed_out": false, "_shards": {"total": 2, "successful": 2, "failed": 0},
                         "aggregations": {"people": {"buckets": [{"doc_count": 0}]}}}"#;
        let is_search = request.line.contains("_search?");
        is_search.then(|| (200, no_matches.into()))
    });
    let mut stats = RunStats::default();
    let subjects_by_id = [(1, identifiers(&[("customerId", "1")]))];
    stats
        .probe(&fake, &*fake.connector(TEST_LIMITS), &subjects_by_id)
        .await;
    assert_eq!((stats.reported_absent, stats.false_absences), (1, 1));
}

#[test]
fn never_reports_false_erasure_under_injected_faults() {
    assert_eq!(run_simulation(48).false_absences, 0);
}

#[test]
#[ignore = "make soak: a thousand runs with injected faults"]
fn never_reports_false_erasure_in_thousand_runs() {
    assert_eq!(run_simulation(1_000).false_absences, 0);
}

/// Performs `DOMICILE_RUNS` runs, or `default_runs` if that is unset, and returns the totals.
pub fn run_simulation(default_runs: u64) -> RunStats {
    let runs = env_number("DOMICILE_RUNS", default_runs);
    let first_seed = env_number("DOMICILE_SEED", rand::random::<u32>().into());
    println!("DOMICILE_SEED={first_seed} DOMICILE_RUNS={runs}");
    let threads = [0, 1].map(|thread| {
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let runners = (0..RUNNERS_PER_THREAD)
                .map(|runner| (first_seed..first_seed + runs).skip((2 * runner + thread) as usize));
            let runners =
                runners.map(|seeds| run_seeds(seeds.step_by(2 * RUNNERS_PER_THREAD as usize)));
            // Disable logging, because the captured logs of all runs would exhaust memory.
            with_default(NoSubscriber::default(), || {
                runtime.block_on(futures::future::join_all(runners))
            })
        })
    });
    let runner_stats = threads.into_iter().flat_map(|t| t.join().unwrap());
    let totals = runner_stats.fold(RunStats::default(), |a, b| RunStats {
        runs: a.runs + b.runs,
        reported_absent: a.reported_absent + b.reported_absent,
        false_absences: a.false_absences + b.false_absences,
    });
    println!(
        "false absences: {} of {} in {} runs",
        totals.false_absences, totals.reported_absent, totals.runs
    );
    // Guard against a vacuous pass.
    assert!(
        totals.runs == runs && totals.reported_absent > runs * SUBJECTS_PER_RUN,
        "{totals:?}"
    );
    totals
}
