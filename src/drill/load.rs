//! Generates an open-loop commit workload: rows are committed on a fixed schedule, regardless of
//! how the store responds.
//!
//! A session that times out is dropped without further cleanup. A row is never retried, and a load
//! that has ended never resumes.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tokio::task::JoinSet;
use tokio_postgres::error::{Severity, SqlState};
use tokio_util::sync::CancellationToken;
use tracing::info;

use domicile_shared::postgres::{Session, redact_error};

use crate::account::Account;
use crate::arrivals::{Arrival, Arrivals};
use crate::rise::{NextLoad, Rise};
use crate::search::{SESSIONS, Search};
use crate::table::TABLE;

/// How long a commit waits for a session, and then again for its response.
const ANSWER: Duration = Duration::from_secs(1);
/// A commit that is enqueued this long after its scheduled time counts as late.
const LATE: Duration = Duration::from_millis(100);
const SECOND: Duration = Duration::from_secs(1);

/// The phase of the workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadState {
    /// The rate increases each second.
    Rising,
    /// The store sustains the target rate.
    Steady,
    /// The store cannot sustain the rate, for the given reason.
    TooMuch(String),
}

/// The commit workload of one drill run.
pub struct Load {
    search: Arc<Search>,
    begin: Instant,
    /// The start as wall-clock time.
    pub since: Timestamp,
    account: Mutex<Account>,
    arrivals: Arrivals,
    state: Mutex<LoadState>,
    ended: CancellationToken,
}

impl Load {
    /// Creates a workload whose schedule starts now. Call [`run`](Self::run) to execute it.
    #[must_use]
    pub fn new(search: Arc<Search>) -> Self {
        Self {
            search,
            begin: Instant::now(),
            since: Timestamp::now(),
            account: Mutex::new(Account::new()),
            arrivals: Arrivals::default(),
            state: Mutex::new(LoadState::Rising),
            ended: CancellationToken::new(),
        }
    }

    /// Commits rows, ramping up to `target_rate` per second, until `end` completes or the store is
    /// overloaded. Returns once every pending commit has completed or timed out. Fails if the
    /// scheduler thread cannot be spawned.
    pub async fn run(
        self: &Arc<Self>,
        goal: u32,
        end: impl Future<Output = ()>,
    ) -> anyhow::Result<()> {
        let mut sessions = JoinSet::new();
        for _ in 0..SESSIONS {
            let load = self.clone();
            sessions.spawn(async move { load.commit_all().await });
        }
        let load = self.clone();
        // Use a dedicated thread: Tokio's timer has a resolution of one millisecond, which is as
        // long as a commit takes.
        std::thread::Builder::new()
            .name("moments".to_owned())
            .spawn(move || load.keep_time(goal))?;
        tokio::select! {
            () = end => self.ended.cancel(),
            () = self.ended.cancelled() => {}
        }
        while sessions.join_next().await.is_some() {}
        let now = self.now();
        self.account().end(now);
        Ok(())
    }

    /// Locks and returns the commit statistics.
    pub fn account(&self) -> MutexGuard<'_, Account> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn state(&self) -> LoadState {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.clone()
    }

    /// Returns the time since the start of the load.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    fn be(&self, state: LoadState) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }

    /// Enqueues each commit at its scheduled time, and adjusts the rate after each second of the
    /// ramp-up.
    fn keep_time(&self, goal: u32) {
        let mut rise = Some(Rise::new(goal));
        let (mut number, mut second) = (0, self.begin);
        loop {
            let rate = rise.as_ref().map_or(goal, Rise::rate);
            for nth in 0..rate {
                let moment = second + SECOND * nth / rate;
                std::thread::sleep(moment.saturating_duration_since(Instant::now()));
                if self.ended.is_cancelled() {
                    return;
                }
                self.arrive(Arrival { number, moment });
                number += 1;
            }
            second += SECOND;
            std::thread::sleep(second.saturating_duration_since(Instant::now()));
            let Some(rising) = &mut rise else {
                continue;
            };
            let mut account = self.account();
            match rising.after(account.take_second()) {
                NextLoad::Commits(_) => {}
                NextLoad::Steady(median) => {
                    account.be_steady(median);
                    drop(account);
                    rise = None;
                    self.be(LoadState::Steady);
                    info!(
                        commits_per_second = goal,
                        median = ?median,
                        "the failover drill's test workload has reached a steady commit rate"
                    );
                }
                NextLoad::TooMuch(why) => {
                    drop(account);
                    self.be(LoadState::TooMuch(why));
                    self.ended.cancel();
                    return;
                }
            }
        }
    }

    fn arrive(&self, arrival: Arrival) {
        if arrival.moment.elapsed() > LATE {
            self.account().begin_late();
        }
        let given_up = self.arrivals.add(arrival, ANSWER);
        let now = self.now();
        for old in given_up {
            self.account().give_up(self.due(old), now, None);
        }
    }

    fn due(&self, arrival: Arrival) -> Duration {
        arrival.moment.saturating_duration_since(self.begin)
    }

    /// Commits queued rows until the load ends, and opens a new session whenever the current one
    /// fails.
    async fn commit_all(&self) {
        let ended = &self.ended;
        while let Some(session) = ended.run_until_cancelled(self.session()).await {
            while let Some(Some(arrival)) = ended.run_until_cancelled(self.next(&session)).await {
                if !self.commit(&session, arrival).await {
                    break;
                }
            }
        }
    }

    /// Opens a session, but only once a commit is waiting for one.
    async fn session(&self) -> Session {
        self.arrivals.is_due().await;
        self.search.primary().await
    }

    /// Waits for the next commit. Returns `None` if the session has closed.
    async fn next(&self, session: &Session) -> Option<Arrival> {
        tokio::select! {
            biased;
            () = session.wait_for_notification() => None,
            arrival = self.arrivals.next() => Some(arrival),
        }
    }

    /// Commits one row and records the outcome. Returns whether the session can be reused.
    async fn commit(&self, session: &Session, arrival: Arrival) -> bool {
        let sql = format!("insert into {TABLE} values ({})", arrival.number);
        let answer = tokio::time::timeout(ANSWER, session.client.batch_execute(&sql)).await;
        let (due, now) = (self.due(arrival), self.now());
        let mut account = self.account();
        match answer {
            Ok(Ok(())) => {
                account.acknowledge(arrival.number, due, now);
                true
            }
            Ok(Err(refused)) => {
                account.give_up(due, now, Some(redact_error(&refused)));
                goes_on(&refused)
            }
            Err(_) => {
                account.give_up(due, now, None);
                false
            }
        }
    }
}

/// Returns whether a session can still commit after this error: the connection is open, and the
/// server has not become a standby.
fn goes_on(refused: &tokio_postgres::Error) -> bool {
    refused.as_db_error().is_some_and(|error| {
        error.parsed_severity() == Some(Severity::Error)
            && *error.code() != SqlState::READ_ONLY_SQL_TRANSACTION
    })
}
