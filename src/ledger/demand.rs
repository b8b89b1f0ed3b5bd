//! Reads the worker autoscaler's inputs from the ledger database: backlog by deadline and region,
//! time per step, and active workers. The queries run as the operator's database role, `observer`.
//!
//! Every read has a timeout, and PostgreSQL's error messages are never propagated. An incomplete
//! response is an error, so that it cannot be mistaken for a smaller backlog.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Deserialize;

use domicile_rules::scaling::{BacklogError, BacklogSample, DueSteps, StepDuration, TargetQueue};
use domicile_shared::postgres::{Session, sqlstate};

const DEMAND_SQL: &str = "SELECT observer.demand()";
/// The timeout for connecting and querying together.
const QUERY_TIMEOUT: Duration = Duration::from_secs(6);
/// The cause that is reported when a read exceeds [`QUERY_TIMEOUT`].
const TIMED_OUT: &str = "timed out after 6s";
/// The cause that is reported when the backlog is too large to count in time. A quick retry would
/// only add load.
pub const STATEMENT_TIMED_OUT: &str = "the backlog query exceeded its statement timeout";
/// An upper bound on the number of steps that any database can hold.
const MAX_PLAUSIBLE_STEPS: u64 = 1 << 40;

/// Polls one ledger for its backlog, and listens for new submissions. The session stays open,
/// because connecting takes longer than the query.
#[derive(Default)]
pub struct DemandClient {
    session: Option<Session>,
    /// The duration of the last query, excluding connection setup.
    pub last_latency: Duration,
}

impl DemandClient {
    /// Reads the current demand. `connect` opens an observer session, and is awaited only if no
    /// session is open.
    pub async fn read(
        &mut self,
        connect: impl Future<Output = Result<Session, BacklogError>>,
    ) -> Result<BacklogSample, BacklogError> {
        let result = tokio::time::timeout(QUERY_TIMEOUT, self.query(connect)).await;
        let reading = result.unwrap_or(Err(BacklogError::Unavailable(TIMED_OUT)));
        if matches!(reading, Err(BacklogError::Unavailable(_))) {
            // Reconnect on the next read, because the primary may have moved.
            self.session = None;
        }
        reading
    }

    async fn query(
        &mut self,
        connect: impl Future<Output = Result<Session, BacklogError>>,
    ) -> Result<BacklogSample, BacklogError> {
        let session = match &self.session {
            Some(session) => session,
            None => {
                let session = connect.await?;
                let listen_result = session.client.batch_execute("LISTEN rights_work").await;
                listen_result.map_err(|_| BacklogError::Unavailable("the connection failed"))?;
                self.session.insert(session)
            }
        };
        let started_at = Instant::now();
        let row = session.client.query_one(DEMAND_SQL, &[]).await;
        self.last_latency = started_at.elapsed();
        let row = row.map_err(|error| {
            BacklogError::Unavailable(match sqlstate(&error).map(|c| c.code()) {
                Some("42883" | "3F000") => {
                    "the ledger schema has not been created yet, or the store's instances still run an earlier release"
                }
                Some("57014") => STATEMENT_TIMED_OUT,
                Some(_) => "the primary returned an error for the backlog query",
                None => "the connection failed",
            })
        })?;
        let response = row.try_get::<_, Option<serde_json::Value>>(0);
        let response = response.map_err(|_| {
            BacklogError::Inconsistent("the result of the backlog query is not JSON")
        })?;
        parse_demand(response.ok_or(BacklogError::Inconsistent(
            "the backlog query returned NULL",
        ))?)
    }

    /// Waits until a request has been submitted since the last call, or the connection closes.
    /// Never returns if no session is open.
    pub async fn notified(&self) {
        match &self.session {
            Some(session) => session.wait_for_notification().await,
            None => std::future::pending().await,
        }
    }
}

/// The result of `observer.demand()`. The fields have no defaults, so that a missing field cannot
/// look like an empty backlog.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DemandResponse {
    /// The ledger's clock, in seconds since the Unix epoch.
    at: f64,
    /// Identifies the database. Changes when the ledger is recreated.
    ledger: String,
    /// The PostgreSQL timeline ID, which changes with every failover.
    timeline: u32,
    /// The total number of steps in the backlog, counted separately so that an incomplete list of
    /// queues can be detected.
    steps: u64,
    #[serde(rename = "lanes")]
    queues: Vec<QueueResponse>,
    /// The names of the workers that currently have a step claimed.
    busy: BTreeSet<String>,
    /// The number of connections that are available to workers.
    room: u32,
}

/// The backlog of one work queue (a "lane" in SQL): a target, and the regions whose workers may
/// access it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QueueResponse {
    target: String,
    regions: BTreeSet<String>,
    /// Pairs of a deadline (Unix time) and a number of steps.
    due: Vec<(f64, u64)>,
    /// The number of steps that workers have claimed.
    leased: u64,
    /// The number of steps submitted within the last minute.
    fresh: u64,
    /// Whether the whole target is failing.
    held_up: bool,
    /// Present only after a worker has reported batch durations for the target.
    #[serde(default)]
    #[serde(rename = "pace")]
    service_time: Option<ServiceTimeResponse>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ServiceTimeResponse {
    /// Seconds per step.
    step: f64,
    /// The duration of the longest recent batch, in seconds.
    longest: f64,
}

/// Parses and validates the result of `observer.demand()`.
pub fn parse_demand(response: serde_json::Value) -> Result<BacklogSample, BacklogError> {
    let response: DemandResponse = serde_json::from_value(response).map_err(|_| {
        BacklogError::Inconsistent("the result of the backlog query has a format that this release of Domicile cannot parse")
    })?;
    if response.steps > MAX_PLAUSIBLE_STEPS {
        return Err(BacklogError::Inconsistent(
            "the backlog query returned an implausibly large number of steps",
        ));
    }
    Ok(BacklogSample {
        at: response.at,
        ledger_id: response.ledger,
        timeline: response.timeline,
        total_steps: response.steps,
        queues: response.queues.into_iter().map(convert_queue).collect(),
        busy_workers: response.busy,
        connection_capacity: Some(response.room),
    })
}

fn convert_queue(queue: QueueResponse) -> TargetQueue {
    let due = queue.due.into_iter().map(|(by, steps)| DueSteps {
        deadline: by,
        steps,
    });
    TargetQueue {
        target: queue.target,
        regions: queue.regions,
        due: due.collect(),
        leased: queue.leased,
        recent_arrivals: queue.fresh,
        step_duration: queue.service_time.map(|p| StepDuration {
            mean: p.step,
            longest: p.longest,
        }),
        target_failing: queue.held_up,
    }
}
