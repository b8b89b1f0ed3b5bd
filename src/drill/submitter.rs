//! Tests erasure requests during a failover drill: submits them on a fixed schedule, and afterwards
//! verifies that none was lost or duplicated and that the data subjects are erased.
//!
//! The requests go to the gateway (HTTPS API) of a shadow workflow. That is a temporary copy of a
//! `RightsWorkflow` that erases only synthetic data subjects. A shadow workflow keeps its ledger's
//! tables in the drill's database.
//!
//! Like a well-behaved client, the submitter retries each request with the same idempotency key
//! until it is accepted. It submits requests only for the data subjects that it created.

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

use crate::arrival_queue::{Arrival, ArrivalQueue};
use crate::identity::RunCertificate;
use crate::primary_finder::PrimaryFinder;

/// Maximum number of concurrent gateway connections. They are opened on demand.
const MAX_CONNECTIONS: u32 = 64;
/// Longer than the 20 seconds for which a gateway waits for its ledger.
const SUBMISSION_TIMEOUT: Duration = Duration::from_secs(25);
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval at which open requests are counted.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than a client's lifetime, so that queued requests never expire.
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(24 * 3600);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// The gateway's address and the TLS configuration for authenticating to it.
pub struct GatewayEndpoint {
    address: String,
    host: String,
    server_name: ServerName<'static>,
    tls: Arc<ClientConfig>,
}

impl GatewayEndpoint {
    /// Creates an endpoint for `address` (`HOST:PORT`) that authenticates with the run's
    /// certificate.
    pub fn new(address: &str, certificate: &RunCertificate<'_>) -> anyhow::Result<Self> {
        let (host, _) = address
            .rsplit_once(':')
            .with_context(|| format!("invalid gateway address {address}: expected HOST:PORT"))?;
        Ok(Self {
            address: address.to_owned(),
            host: host.to_owned(),
            server_name: ServerName::try_from(host.to_owned())?,
            tls: certificate.client_tls_config()?,
        })
    }

    async fn connect(&self) -> anyhow::Result<GatewayConnection> {
        let stream = TcpStream::connect(&self.address).await?;
        let tls = TlsConnector::from(self.tls.clone());
        let stream = tls.connect(self.server_name.clone(), stream).await?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        let connection = AbortOnDropHandle::new(tokio::spawn(async {
            // A closed connection surfaces as an error on the next request.
            let _ = connection.await;
        }));
        Ok(GatewayConnection {
            sender,
            _connection: connection,
        })
    }
}

struct GatewayConnection {
    sender: SendRequest<Body>,
    _connection: AbortOnDropHandle<()>,
}

/// The progress of the submitted requests.
#[derive(Default)]
struct SubmissionStats {
    /// The subject numbers of accepted requests, keyed by request ID.
    accepted: HashMap<String, u64>,
    retries: i64,
    max_latency: Duration,
    /// Number of open requests at the last poll of the ledger.
    open: i64,
    /// Time from the start until all requests were accepted and closed.
    completed_after: Option<Duration>,
}

/// Submits and verifies the erasure requests of a drill's synthetic data subjects.
pub struct RequestSubmitter {
    gateway: GatewayEndpoint,
    finder: Arc<PrimaryFinder>,
    requests: u32,
    period: Duration,
    arrivals: ArrivalQueue,
    stats: Mutex<SubmissionStats>,
    verification: Mutex<RequestsMeasured>,
}

impl RequestSubmitter {
    /// Creates a submitter that spreads `requests` requests evenly over `period`.
    #[must_use]
    pub fn new(
        gateway: GatewayEndpoint,
        finder: Arc<PrimaryFinder>,
        requests: u32,
        period: Duration,
    ) -> Self {
        Self {
            gateway,
            finder,
            requests,
            period,
            arrivals: ArrivalQueue::default(),
            stats: Mutex::default(),
            verification: Mutex::default(),
        }
    }

    /// Inserts the synthetic data subjects. Fails if the primary has not created their table yet.
    pub async fn insert_subjects(&self, session: &Session) -> anyhow::Result<()> {
        let sql = format!(
            "insert into {PEOPLE} select generate_series(0, {} - 1) on conflict do nothing",
            self.requests
        );
        let result = timeout(QUERY_TIMEOUT, session.client.batch_execute(&sql)).await;
        let result =
            result.context("timed out after 15 s inserting the synthetic data subjects")?;
        result.map_err(|e| {
            anyhow!(
                "failed to insert the synthetic data subjects (their table may not exist yet): {}",
                redact_error(&e)
            )
        })
    }

    /// Submits all requests and tracks their completion, until `stop` is canceled.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let start = Instant::now();
        let mut tasks = JoinSet::new();
        for _ in 0..MAX_CONNECTIONS {
            let submitter = self.clone();
            tasks.spawn(async move { submitter.submit_loop().await });
        }
        let submitter = self.clone();
        tasks.spawn(async move { submitter.wait_for_completion(start).await });
        let schedule = async {
            for number in 0..self.requests {
                let scheduled_at = start + self.period * number / self.requests;
                sleep_until(scheduled_at.into()).await;
                let number = u64::from(number);
                let _expired = self.arrivals.push(
                    Arrival {
                        number,
                        scheduled_at,
                    },
                    MAX_QUEUE_WAIT,
                );
            }
            info!(
                requests = self.requests,
                "queued all of the failover drill's synthetic erasure requests for submission"
            );
            std::future::pending::<()>().await;
        };
        stop.run_until_cancelled(schedule).await;
        tasks.shutdown().await;
    }

    /// Returns the measurements so far.
    #[must_use]
    pub fn measurements(&self) -> RequestsMeasured {
        let verification = lock(&self.verification).clone();
        let stats = lock(&self.stats);
        RequestsMeasured {
            accepted: saturating_i64(stats.accepted.len()),
            open: stats.open,
            repeated: stats.retries,
            slowest_millis: saturating_i64(stats.max_latency.as_millis()),
            done_seconds: stats.completed_after.map(|d| saturating_i64(d.as_secs())),
            ..verification
        }
    }

    /// Submits queued requests over one connection, and reconnects and retries after each error.
    async fn submit_loop(&self) {
        let (mut connection, mut last_logged) = (None, String::new());
        loop {
            let arrival = self.arrivals.pop().await;
            while let Err(error) = self.submit(&mut connection, arrival).await {
                connection = None;
                lock(&self.stats).retries += 1;
                let message = format!("{error:#}");
                if message != last_logged {
                    warn!(error = %message, "failed to submit one of the failover drill's synthetic erasure requests; retrying");
                    last_logged = message;
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn submit(
        &self,
        connection: &mut Option<GatewayConnection>,
        arrival: Arrival,
    ) -> anyhow::Result<()> {
        let result = timeout(SUBMISSION_TIMEOUT, self.send(connection, arrival.number)).await;
        let id = result.context("timed out after 25 s waiting for the gateway")??;
        let mut stats = lock(&self.stats);
        stats.accepted.insert(id, arrival.number);
        stats.max_latency = stats.max_latency.max(arrival.scheduled_at.elapsed());
        Ok(())
    }

    /// Sends one request and returns its ID.
    async fn send(
        &self,
        connection: &mut Option<GatewayConnection>,
        number: u64,
    ) -> anyhow::Result<String> {
        // Gateways close connections periodically, so that clients spread across replicas.
        if connection
            .as_ref()
            .is_none_or(|connection| connection.sender.is_closed())
        {
            *connection = Some(self.gateway.connect().await?);
        }
        let sender = &mut connection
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
        let body = to_bytes(Body::new(response.into_body()), MAX_RESPONSE_BYTES).await?;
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
    async fn wait_for_completion(&self, start: Instant) {
        loop {
            let session = self.finder.connect().await;
            while let Ok(open) = count_open_requests(&session).await {
                if self.record_open_count(open, start.elapsed()) {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Records the number of open requests, and returns whether all requests are complete.
    fn record_open_count(&self, open: i64, elapsed: Duration) -> bool {
        let mut stats = lock(&self.stats);
        stats.open = open;
        let all_accepted = u32::try_from(stats.accepted.len()) == Ok(self.requests);
        if open == 0 && all_accepted {
            stats.completed_after = Some(elapsed);
            info!(
                seconds = elapsed.as_secs(),
                "all of the failover drill's synthetic erasure requests are closed"
            );
        }
        stats.completed_after.is_some()
    }

    /// Compares the accepted requests with the ledger and with the remaining data subjects.
    pub async fn verify(&self, session: &Session) -> anyhow::Result<()> {
        // Read both tables in one snapshot, because requests move from one to the other.
        let ledger = query_strings(
            session,
            "select id::text from ledger.closed union all select '+' || id from ledger.request",
        );
        let ledger = ledger.await?;
        let (open, closed): (Vec<&str>, Vec<&str>) = ledger
            .iter()
            .map(String::as_str)
            .partition(|id| id.starts_with('+'));
        // Read the subjects second: every subject whose request was closed by then must be gone.
        let subjects = query_strings(session, &format!("select number from {PEOPLE}")).await?;
        let mut stats = lock(&self.stats);
        *lock(&self.verification) =
            compare_with_ledger(&stats.accepted, self.requests, &open, &closed, &subjects);
        stats.open = saturating_i64(open.len());
        Ok(())
    }
}

/// Counts lost requests, duplicated requests (`doubled`), and data subjects that remain although
/// their request is closed (`left`).
///
/// - `accepted`: the subject number of each request ID that the gateway returned
/// - `requests`: how many requests the drill planned to submit
/// - `open`, `closed`: the request IDs in the ledger. The query marks open ones with a `+` prefix.
/// - `subjects`: the numbers of the remaining data subjects
fn compare_with_ledger(
    accepted: &HashMap<String, u64>,
    requests: u32,
    open: &[&str],
    closed: &[&str],
    subjects: &[String],
) -> RequestsMeasured {
    let open = open.iter().map(|id| id.trim_start_matches('+'));
    let ledger_ids: Vec<&str> = open.chain(closed.iter().copied()).collect();
    let unique_ids: HashSet<&str> = ledger_ids.iter().copied().collect();
    let lost = accepted
        .keys()
        .filter(|id| !unique_ids.contains(id.as_str()));
    let unknown = unique_ids.iter().filter(|id| !accepted.contains_key(**id));
    // A request that was never acknowledged may still be in the ledger once.
    let unanswered = usize::try_from(requests)
        .unwrap_or(usize::MAX)
        .saturating_sub(accepted.len());
    let duplicates =
        ledger_ids.len() - unique_ids.len() + unknown.count().saturating_sub(unanswered);
    let erased: HashSet<u64> = closed
        .iter()
        .filter_map(|id| accepted.get(*id).copied())
        .collect();
    let not_erased = subjects
        .iter()
        .filter(|n| n.parse().is_ok_and(|n| erased.contains(&n)));
    RequestsMeasured {
        lost: saturating_i64(lost.count()),
        doubled: saturating_i64(duplicates),
        left: saturating_i64(not_erased.count()),
        ..RequestsMeasured::default()
    }
}

fn saturating_i64(n: impl TryInto<i64>) -> i64 {
    n.try_into().unwrap_or(i64::MAX)
}

async fn count_open_requests(session: &Session) -> anyhow::Result<i64> {
    let query = session
        .client
        .query_one("select count(*) from ledger.request", &[]);
    Ok(timeout(QUERY_TIMEOUT, query).await??.try_get(0)?)
}

async fn query_strings(session: &Session, sql: &str) -> anyhow::Result<Vec<String>> {
    let rows = timeout(QUERY_TIMEOUT * 4, session.client.query(sql, &[])).await;
    let rows =
        rows.context("timed out after 60 s reading the results of the synthetic requests")?;
    let rows = rows.map_err(|e| anyhow!(redact_error(&e)))?;
    let values = rows.iter().map(|row| row.try_get(0));
    Ok(values.collect::<Result<_, _>>()?)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discrepancies(
        accepted: &[(&str, u64)],
        open: &[&str],
        closed: &[&str],
        subjects: &[&str],
    ) -> (i64, i64, i64) {
        let accepted = accepted
            .iter()
            .map(|(id, n)| ((*id).to_owned(), *n))
            .collect();
        let subjects: Vec<String> = subjects.iter().map(|n| (*n).to_owned()).collect();
        let result = compare_with_ledger(&accepted, 3, open, closed, &subjects);
        (result.lost, result.doubled, result.left)
    }

    #[test]
    fn counts_lost_duplicated_and_unerased_requests() {
        let all = [("a", 0), ("b", 1), ("c", 2)];
        assert_eq!(discrepancies(&all, &[], &["a", "b", "c"], &[]), (0, 0, 0));
        assert_eq!(
            discrepancies(&all, &["+c"], &["a", "b"], &["2"]),
            (0, 0, 0),
            "one is open"
        );
        assert_eq!(discrepancies(&all, &[], &["a", "b"], &[]), (1, 0, 0));
        assert_eq!(
            discrepancies(&all, &[], &["a", "b", "c", "d"], &[]),
            (0, 1, 0)
        );
        assert_eq!(
            discrepancies(&all, &["+a"], &["a", "b", "c"], &[]),
            (0, 1, 0)
        );
        assert_eq!(
            discrepancies(&all, &[], &["a", "b", "c"], &["1"]),
            (0, 0, 1)
        );
        // One response was lost, but the request is in the ledger.
        assert_eq!(
            discrepancies(&all[..2], &[], &["a", "b", "c"], &[]),
            (0, 0, 0)
        );
        assert_eq!(
            discrepancies(&all[..2], &[], &["a", "b", "c", "d"], &[]),
            (0, 1, 0)
        );
    }
}
