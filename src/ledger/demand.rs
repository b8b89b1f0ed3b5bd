//! Reads the autoscaler's inputs from the ledger: backlog by deadline and region, time per step,
//! and active workers.
//!
//! Every read has a timeout, and PostgreSQL's error messages are never propagated. An incomplete
//! response is an error, so that it cannot be mistaken for a smaller backlog.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Deserialize;

use domicile_rules::scaling::{Doubt, Due, Lane, Pace, Reading};
use domicile_shared::postgres::{Session, code};

const DEMAND: &str = "SELECT observer.demand()";
/// The timeout for connecting and querying together.
const LIMIT: Duration = Duration::from_secs(6);
/// The cause that is reported when a read exceeds [`QUERY_TIMEOUT`].
const TIMED_OUT: &str = "timed out after 6s";
/// The cause that is reported when the backlog is too large to count in time. A quick retry would
/// only add load.
pub const TOO_SLOW: &str = "the backlog query exceeded its statement timeout";
/// An upper bound on the number of steps that any database can hold.
const MOST: u64 = 1 << 40;

/// Polls one ledger for its backlog, and listens for new submissions. The session stays open,
/// because connecting takes longer than the query.
#[derive(Default)]
pub struct Asker {
    session: Option<Session>,
    /// The duration of the last query, excluding connection setup.
    pub took: Duration,
}

impl Asker {
    /// Reads the current demand. `connect` opens an observer session, and is awaited only if no
    /// session is open.
    pub async fn read(
        &mut self,
        reach: impl Future<Output = Result<Session, &'static str>>,
    ) -> Result<Reading, Doubt> {
        let asked = tokio::time::timeout(LIMIT, self.ask(reach)).await;
        let answer = asked.unwrap_or(Err(Doubt::Unread(TIMED_OUT)));
        if matches!(answer, Err(Doubt::Unread(_))) {
            // Reconnect on the next read, because the primary may have moved.
            self.session = None;
        }
        answer
    }

    async fn ask(
        &mut self,
        reach: impl Future<Output = Result<Session, &'static str>>,
    ) -> Result<Reading, Doubt> {
        let session = match &self.session {
            Some(session) => session,
            None => {
                let session = reach.await.map_err(Doubt::Unread)?;
                let listens = session.client.batch_execute("LISTEN rights_work").await;
                listens.map_err(|_| Doubt::Unread("the connection failed"))?;
                self.session.insert(session)
            }
        };
        let began = Instant::now();
        let row = session.client.query_one(DEMAND, &[]).await;
        self.took = began.elapsed();
        let row = row.map_err(|error| {
            Doubt::Unread(match code(&error).map(|c| c.code()) {
                Some("42883" | "3F000") => {
                    "the ledger schema has not been created yet, or the store's instances still run an earlier release"
                }
                Some("57014") => TOO_SLOW,
                Some(_) => "the primary returned an error for the backlog query",
                None => "the connection failed",
            })
        })?;
        let answer = row.try_get::<_, Option<serde_json::Value>>(0);
        let answer =
            answer.map_err(|_| Doubt::Impossible("the result of the backlog query is not JSON"))?;
        understand(answer.ok_or(Doubt::Impossible("the backlog query returned NULL"))?)
    }

    /// Waits until a request has been submitted since the last call, or the connection closes.
    /// Never returns if no session is open.
    pub async fn called(&self) {
        match &self.session {
            Some(session) => session.called().await,
            None => std::future::pending().await,
        }
    }
}

/// The result of `observer.demand()`. The fields have no defaults, so that a missing field cannot
/// look like an empty backlog.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Answer {
    /// The ledger's clock, in seconds since the Unix epoch.
    at: f64,
    /// Identifies the database. Changes when the ledger is recreated.
    ledger: String,
    timeline: u32,
    steps: u64,
    lanes: Vec<LaneAnswer>,
    /// The workers that hold a lease.
    busy: BTreeSet<String>,
    /// The number of connections that are available to workers.
    room: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LaneAnswer {
    target: String,
    regions: BTreeSet<String>,
    /// Pairs of a deadline (Unix time) and a number of steps.
    due: Vec<(f64, u64)>,
    leased: u64,
    /// The number of steps submitted within the last minute.
    fresh: u64,
    /// Whether the whole target is failing.
    held_up: bool,
    /// Present only after a worker has reported batch durations for the target.
    #[serde(default)]
    pace: Option<PaceAnswer>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PaceAnswer {
    /// Seconds per step.
    step: f64,
    /// The duration of the longest recent batch, in seconds.
    longest: f64,
}

/// Parses and validates the result of `observer.demand()`.
pub fn understand(answer: serde_json::Value) -> Result<Reading, Doubt> {
    let answer: Answer = serde_json::from_value(answer).map_err(|_| {
        Doubt::Impossible("the result of the backlog query has a format that this release of Domicile cannot parse")
    })?;
    if answer.steps > MOST {
        return Err(Doubt::Impossible(
            "the backlog query returned an implausibly large number of steps",
        ));
    }
    Ok(Reading {
        at: answer.at,
        ledger: answer.ledger,
        timeline: answer.timeline,
        steps: answer.steps,
        lanes: answer.lanes.into_iter().map(lane).collect(),
        busy: answer.busy,
        room: Some(answer.room),
    })
}

fn lane(answer: LaneAnswer) -> Lane {
    let due = answer.due.into_iter().map(|(by, steps)| Due { by, steps });
    Lane {
        target: answer.target,
        regions: answer.regions,
        due: due.collect(),
        leased: answer.leased,
        fresh: answer.fresh,
        pace: answer.pace.map(|p| Pace {
            step: p.step,
            longest: p.longest,
        }),
        held_up: answer.held_up,
    }
}
