//! Submits erasure requests for synthetic data subjects to the gateway of a shadow workflow, on a
//! fixed schedule.
//!
//! Like a well-behaved client, the submitter retries each request with the same idempotency key
//! until it is accepted. It submits requests only for the subjects that it created.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode, header};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use domicile_api::failover_drill::RequestsMeasured;
use domicile_api::names::drills::PEOPLE;
use domicile_shared::postgres::{Session, redact_error};

use crate::arrivals::{Arrival, Arrivals};
use crate::identity::RunCertificate;
use crate::search::Search;

/// Maximum number of concurrent gateway connections. They are opened on demand.
const LINES: u32 = 64;
/// Longer than the 10 seconds for which a gateway waits for its ledger.
const ANSWER: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);
/// Interval at which open requests are counted.
const LOOK: Duration = Duration::from_secs(1);
/// Longer than a client's lifetime, so that queued requests never expire.
const FOR_GOOD: Duration = Duration::from_secs(24 * 3600);
const LARGEST: usize = 64 << 10;

/// The gateway's address and the TLS configuration for authenticating to it.
pub struct Gateway {
    address: String,
    host: String,
    name: ServerName<'static>,
    tls: Arc<ClientConfig>,
}

impl Gateway {
    /// Creates an endpoint for `address` (`HOST:PORT`) that authenticates with the run's
    /// certificate.
    pub fn new(address: &str, certificate: &RunCertificate<'_>) -> anyhow::Result<Self> {
        let (host, _) = address
            .rsplit_once(':')
            .with_context(|| format!("invalid gateway address {address}: expected HOST:PORT"))?;
        Ok(Self {
            address: address.to_owned(),
            host: host.to_owned(),
            name: ServerName::try_from(host.to_owned())?,
            tls: certificate.client()?,
        })
    }

    async fn connect(&self) -> anyhow::Result<Line> {
        let stream = TcpStream::connect(&self.address).await?;
        let tls = TlsConnector::from(self.tls.clone());
        let stream = tls.connect(self.name.clone(), stream).await?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        let connection = AbortOnDropHandle::new(tokio::spawn(async {
            // A closed connection surfaces as an error on the next request.
            let _ = connection.await;
        }));
        Ok(Line {
            sender,
            _connection: connection,
        })
    }
}

struct Line {
    sender: SendRequest<Body>,
    _connection: AbortOnDropHandle<()>,
}

/// The progress of the submitted requests.
#[derive(Default)]
struct Filed {
    /// The subject numbers of accepted requests, keyed by request ID.
    accepted: HashMap<String, u64>,
    repeated: i64,
    slowest: Duration,
    /// Number of open requests at the last poll of the ledger.
    open: i64,
    done: Option<Duration>,
}

/// Submits and verifies the erasure requests of a drill's synthetic data subjects.
pub struct Filing {
    gateway: Gateway,
    search: Arc<Search>,
    requests: u32,
    within: Duration,
    arrivals: Arrivals,
    filed: Mutex<Filed>,
    compared: Mutex<RequestsMeasured>,
}

impl Filing {
    /// Creates a submitter that spreads `requests` requests evenly over `period`.
    #[must_use]
    pub fn new(gateway: Gateway, search: Arc<Search>, requests: u32, within: Duration) -> Self {
        Self {
            gateway,
            search,
            requests,
            within,
            arrivals: Arrivals::default(),
            filed: Mutex::default(),
            compared: Mutex::default(),
        }
    }

    /// Inserts the synthetic data subjects. Fails if the primary has not created their table yet.
    pub async fn invent(&self, session: &Session) -> anyhow::Result<()> {
        let sql = format!(
            "insert into {PEOPLE} select generate_series(0, {} - 1) on conflict do nothing",
            self.requests
        );
        let done = timeout(ANSWER, session.client.batch_execute(&sql)).await;
        let done = done.context("timed out after 15 s inserting the synthetic data subjects")?;
        done.map_err(|e| {
            anyhow!(
                "failed to insert the synthetic data subjects (their table may not exist yet): {}",
                redact_error(&e)
            )
        })
    }

    /// Submits all requests and tracks their completion, until `stop` is canceled.
    pub async fn run(self: Arc<Self>, ended: CancellationToken) {
        let begin = Instant::now();
        let mut all = JoinSet::new();
        for _ in 0..LINES {
            let filing = self.clone();
            all.spawn(async move { filing.file_all().await });
        }
        let filing = self.clone();
        all.spawn(async move { filing.see_them_end(begin).await });
        let moments = async {
            for number in 0..self.requests {
                let moment = begin + self.within * number / self.requests;
                sleep_until(moment.into()).await;
                let number = u64::from(number);
                let _none = self.arrivals.add(Arrival { number, moment }, FOR_GOOD);
            }
            info!(
                requests = self.requests,
                "queued all of the failover drill's synthetic erasure requests for submission"
            );
            std::future::pending::<()>().await;
        };
        ended.run_until_cancelled(moments).await;
        all.shutdown().await;
    }

    /// Returns the measurements so far.
    #[must_use]
    pub fn measured(&self) -> RequestsMeasured {
        let compared = lock(&self.compared).clone();
        let filed = lock(&self.filed);
        RequestsMeasured {
            accepted: count(filed.accepted.len()),
            open: filed.open,
            repeated: filed.repeated,
            slowest_millis: count(filed.slowest.as_millis()),
            done_seconds: filed.done.map(|d| count(d.as_secs())),
            ..compared
        }
    }

    /// Submits queued requests over one connection, and reconnects and retries after each error.
    async fn file_all(&self) {
        let (mut line, mut said) = (None, String::new());
        loop {
            let arrival = self.arrivals.next().await;
            while let Err(why) = self.file(&mut line, arrival).await {
                line = None;
                lock(&self.filed).repeated += 1;
                let words = format!("{why:#}");
                if words != said {
                    warn!(error = %words, "failed to submit one of the failover drill's synthetic erasure requests; retrying");
                    said = words;
                }
                sleep(PAUSE).await;
            }
        }
    }

    async fn file(&self, line: &mut Option<Line>, arrival: Arrival) -> anyhow::Result<()> {
        let answer = timeout(ANSWER, self.send(line, arrival.number)).await;
        let id = answer.context("timed out after 15 s waiting for the gateway")??;
        let mut filed = lock(&self.filed);
        filed.accepted.insert(id, arrival.number);
        filed.slowest = filed.slowest.max(arrival.moment.elapsed());
        Ok(())
    }

    /// Sends one request and returns its ID.
    async fn send(&self, line: &mut Option<Line>, number: u64) -> anyhow::Result<String> {
        // Gateways close connections periodically, so that clients spread across replicas.
        if line.as_ref().is_none_or(|line| line.sender.is_closed()) {
            *line = Some(self.gateway.connect().await?);
        }
        let sender = &mut line
            .as_mut()
            .context("not connected to the gateway")?
            .sender;
        sender.ready().await?;
        let body = json!({ "kind": "deletion", "identifiers": { "number": number.to_string() } });
        let request = Request::post("/v1/requests")
            .header(header::HOST, &self.gateway.host)
            .header(header::CONTENT_TYPE, "application/json")
            .header("idempotency-key", number.to_string())
            .body(Body::from(body.to_string()))?;
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = to_bytes(Body::new(response.into_body()), LARGEST).await?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        ensure!(
            [StatusCode::CREATED, StatusCode::OK].contains(&status),
            "the gateway returned {status} {}",
            body["type"].as_str().unwrap_or_default()
        );
        let id = body["id"]
            .as_str()
            .context("the gateway's response contains no request ID")?;
        Ok(id.to_owned())
    }

    /// Polls the number of open requests until all requests are accepted and closed.
    async fn see_them_end(&self, begin: Instant) {
        loop {
            let session = self.search.primary().await;
            while let Ok(open) = open(&session).await {
                if self.have_ended(open, begin.elapsed()) {
                    return;
                }
                sleep(LOOK).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// Records the number of open requests, and returns whether all requests are complete.
    fn have_ended(&self, open: i64, after: Duration) -> bool {
        let mut filed = lock(&self.filed);
        filed.open = open;
        let all = u32::try_from(filed.accepted.len()) == Ok(self.requests);
        if open == 0 && all {
            filed.done = Some(after);
            info!(
                seconds = after.as_secs(),
                "all of the failover drill's synthetic erasure requests are closed"
            );
        }
        filed.done.is_some()
    }

    /// Compares the accepted requests with the ledger and with the remaining data subjects.
    pub async fn compare(&self, session: &Session) -> anyhow::Result<()> {
        // Read both tables in one snapshot, because requests move from one to the other.
        let ledger = texts(
            session,
            "select id::text from ledger.closed union all select '+' || id from ledger.request",
        );
        let ledger = ledger.await?;
        let (open, ended): (Vec<&str>, Vec<&str>) = ledger
            .iter()
            .map(String::as_str)
            .partition(|id| id.starts_with('+'));
        // Read the subjects second: every subject whose request was closed by then must be gone.
        let people = texts(session, &format!("select number from {PEOPLE}")).await?;
        let mut filed = lock(&self.filed);
        *lock(&self.compared) = compare(&filed.accepted, self.requests, (&open, &ended), &people);
        filed.open = count(open.len());
        Ok(())
    }
}

/// Counts lost and duplicated requests, and subjects that were not erased. `accepted` maps request
/// IDs to subject numbers. The IDs in `open` have a `+` prefix.
fn compare(
    accepted: &HashMap<String, u64>,
    requests: u32,
    (open, ended): (&[&str], &[&str]),
    people: &[String],
) -> RequestsMeasured {
    let open = open.iter().map(|id| id.trim_start_matches('+'));
    let all: Vec<&str> = open.chain(ended.iter().copied()).collect();
    let there: HashSet<&str> = all.iter().copied().collect();
    let lost = accepted.keys().filter(|id| !there.contains(id.as_str()));
    let unknown = there.iter().filter(|id| !accepted.contains_key(**id));
    // A request that was never acknowledged may still be in the ledger once.
    let unanswered = usize::try_from(requests)
        .unwrap_or(usize::MAX)
        .saturating_sub(accepted.len());
    let twice = all.len() - there.len() + unknown.count().saturating_sub(unanswered);
    let gone: HashSet<u64> = ended
        .iter()
        .filter_map(|id| accepted.get(*id).copied())
        .collect();
    let left = people
        .iter()
        .filter(|n| n.parse().is_ok_and(|n| gone.contains(&n)));
    RequestsMeasured {
        lost: count(lost.count()),
        doubled: count(twice),
        left: count(left.count()),
        ..RequestsMeasured::default()
    }
}

fn count(n: impl TryInto<i64>) -> i64 {
    n.try_into().unwrap_or(i64::MAX)
}

async fn open(session: &Session) -> anyhow::Result<i64> {
    let asked = session
        .client
        .query_one("select count(*) from ledger.request", &[]);
    Ok(timeout(ANSWER, asked).await??.try_get(0)?)
}

async fn texts(session: &Session, sql: &str) -> anyhow::Result<Vec<String>> {
    let rows = timeout(ANSWER * 4, session.client.query(sql, &[])).await;
    let rows =
        rows.context("timed out after 60 s reading the results of the synthetic requests")?;
    let rows = rows.map_err(|e| anyhow!(redact_error(&e)))?;
    let texts = rows.iter().map(|row| row.try_get(0));
    Ok(texts.collect::<Result<_, _>>()?)
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(
        accepted: &[(&str, u64)],
        open: &[&str],
        ended: &[&str],
        people: &[&str],
    ) -> (i64, i64, i64) {
        let accepted = accepted
            .iter()
            .map(|(id, n)| ((*id).to_owned(), *n))
            .collect();
        let people: Vec<String> = people.iter().map(|n| (*n).to_owned()).collect();
        let found = compare(&accepted, 3, (open, ended), &people);
        (found.lost, found.doubled, found.left)
    }

    #[test]
    fn every_request_is_accounted_for() {
        let all = [("a", 0), ("b", 1), ("c", 2)];
        assert_eq!(measured(&all, &[], &["a", "b", "c"], &[]), (0, 0, 0));
        assert_eq!(
            measured(&all, &["+c"], &["a", "b"], &["2"]),
            (0, 0, 0),
            "one is open"
        );
        assert_eq!(measured(&all, &[], &["a", "b"], &[]), (1, 0, 0));
        assert_eq!(measured(&all, &[], &["a", "b", "c", "d"], &[]), (0, 1, 0));
        assert_eq!(measured(&all, &["+a"], &["a", "b", "c"], &[]), (0, 1, 0));
        assert_eq!(measured(&all, &[], &["a", "b", "c"], &["1"]), (0, 0, 1));
        // One response was lost, but the request is in the ledger.
        assert_eq!(measured(&all[..2], &[], &["a", "b", "c"], &[]), (0, 0, 0));
        assert_eq!(
            measured(&all[..2], &[], &["a", "b", "c", "d"], &[]),
            (0, 1, 0)
        );
    }
}
