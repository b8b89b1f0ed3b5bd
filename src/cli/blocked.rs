//! `kubectl domicile blocked STORE`: shows the lock waits on one instance of a store (a replicated
//! PostgreSQL cluster), the sessions that cause them, and the SQL that terminates those sessions.
//!
//! The query reads no statement text, advisory lock keys or client addresses. The output never
//! suggests terminating a session whose commit is waiting for a standby, because that commit could
//! then be lost.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use jiff::SignedDuration;
use kube::{Client, ResourceExt as _};
use serde::Deserialize;
use serde_json::{Value, json};

use super::ClusterArgs;
use super::durations::format_duration;
use super::lookup::get_store;
use super::output::{OutputArgs, OutputFormat, print_text};
use super::postgres_query::{InstanceArgs, query_json};
use super::text_table::format_table;
use domicile_api::PrivacyDataStore;

/// Selects the sessions that wait for locks, their blockers, and the number of commits that wait
/// for synchronous standbys.
///
/// PostgreSQL reports a row lock wait as a wait for a transaction ID, so the table is taken from
/// the tuple lock that the waiter holds. Table names can be resolved only in the database that the
/// query runs in.
pub const LOCK_WAITS_SQL: &str = "WITH locks AS MATERIALIZED (SELECT * FROM pg_locks), \
    waits AS MATERIALIZED (SELECT l.*, clock_timestamp() - coalesce(l.waitstart, clock_timestamp()) AS passed, \
        ARRAY(SELECT DISTINCT b FROM unnest(pg_blocking_pids(l.pid)) b ORDER BY b) AS blocked_by FROM locks l WHERE NOT l.granted), \
    waiting AS (SELECT w.pid AS process, coalesce(a.usename::text, a.backend_type) AS role, a.datname AS database, w.blocked_by, \
        CASE WHEN w.locktype IN ('transactionid', 'tuple') THEN 'a row' || coalesce(' of ' || (SELECT t.relation::regclass \
            FROM locks t WHERE t.pid = w.pid AND t.locktype = 'tuple' AND t.database = here.oid LIMIT 1), '') \
          WHEN w.locktype = 'relation' THEN coalesce((SELECT c.oid::regclass::text FROM pg_class c \
            WHERE c.oid = w.relation AND w.database IN (0, here.oid)), 'a table') \
          WHEN w.locktype = 'virtualxid' THEN 'the end of a transaction' \
          WHEN w.locktype = 'advisory' THEN 'an advisory lock' ELSE 'a lock (' || w.locktype || ')' END AS lock_target, \
        to_char(clock_timestamp() - w.passed, 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') AS since, \
        extract(epoch FROM w.passed)::bigint AS seconds \
      FROM waits w JOIN pg_stat_activity a ON a.pid = w.pid, (SELECT oid FROM pg_database WHERE datname = current_database()) here \
      WHERE cardinality(w.blocked_by) > 0), \
    holding AS (SELECT a.pid AS process, coalesce(a.usename::text, a.backend_type) AS role, a.datname AS database, \
        coalesce(a.state, 'active') AS state, a.xact_start::text AS began, a.backend_start::text AS connected, \
        a.backend_type = 'client backend' AS client, coalesce(a.wait_event = 'SyncRep', false) AS waiting_for_standby, \
        extract(epoch FROM clock_timestamp() - a.xact_start)::bigint AS seconds \
      FROM pg_stat_activity a WHERE a.pid IN (SELECT unnest(blocked_by) FROM waits)) \
    SELECT json_build_object('waiting', (SELECT coalesce(json_agg(w ORDER BY w.seconds DESC, w.process), '[]') FROM waiting w), \
      'holding', (SELECT coalesce(json_agg(h ORDER BY h.began), '[]') FROM holding h), \
      'commits', (SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'))";

/// The command line of `blocked`.
#[derive(Debug, clap::Args)]
pub struct BlockedCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    target: InstanceArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl BlockedCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        let text = run(
            client,
            &namespace,
            &self.store,
            &self.target,
            &self.cluster,
            self.output.format,
        )
        .await?;
        print_text(&text)
    }
}

/// The result of [`LOCK_WAITS_SQL`].
#[derive(Clone, Debug, Deserialize)]
pub struct LockWaits {
    waiting: Vec<WaitingSession>,
    holding: Vec<BlockingSession>,
    /// Number of commits that are waiting for synchronous standbys.
    commits: u64,
}

/// A backend that is waiting for a lock.
#[derive(Clone, Debug, Deserialize)]
struct WaitingSession {
    /// PID of the backend.
    process: i32,
    role: String,
    database: Option<String>,
    /// Description of the locked object, such as "a row of public.loan".
    lock_target: String,
    since: String,
    seconds: i64,
    /// PIDs that hold the lock or are ahead in its wait queue. PID 0 is a prepared transaction.
    blocked_by: Vec<i32>,
}

/// A backend that blocks other backends.
#[derive(Clone, Debug, Deserialize)]
struct BlockingSession {
    /// PID of the backend.
    process: i32,
    role: String,
    database: Option<String>,
    state: String,
    /// Start time of the current transaction (`xact_start`), if there is one.
    began: Option<String>,
    /// Start time of the backend (`backend_start`).
    connected: Option<String>,
    /// Whether this is a client backend, as opposed to a background process of PostgreSQL or an
    /// extension.
    client: bool,
    /// Age of the current transaction.
    seconds: Option<i64>,
    /// Whether the backend has committed locally and is waiting for a synchronous standby.
    waiting_for_standby: bool,
}

/// Queries the lock waits on the instance that `target` selects, by default the primary, and
/// renders them.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    target: &InstanceArgs,
    cluster: &ClusterArgs,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let store = get_store(&client, namespace, name).await?;
    let database = &store.spec.database.name;
    let lock_waits: LockWaits =
        query_json(&store, namespace, target, database, LOCK_WAITS_SQL, cluster).await?;
    Ok(format.render(
        || render(&store, namespace, target, &lock_waits),
        || to_json(name, &lock_waits),
    ))
}

/// Returns SQL that terminates a backend only if it is still in the transaction that started at
/// `xact_start`. This protects later transactions and sessions that reuse the PID.
#[must_use]
pub fn terminate_transaction_sql(pid: i32, xact_start: &str) -> String {
    format!(
        "select pg_terminate_backend(pid) from pg_stat_activity where pid = {pid} and xact_start = '{xact_start}'"
    )
}

/// Returns SQL that terminates an idle backend holding a session-level lock, unless it has since
/// started a transaction.
#[must_use]
pub fn terminate_idle_session_sql(pid: i32, backend_start: &str) -> String {
    format!(
        "select pg_terminate_backend(pid) from pg_stat_activity where pid = {pid} and backend_start = '{backend_start}' and xact_start is null"
    )
}

impl BlockingSession {
    /// Returns the statement that terminates this session, or `None` for a background process or a
    /// commit that waits for a standby.
    fn terminate_sql(&self) -> Option<String> {
        match (&self.began, &self.connected) {
            _ if self.waiting_for_standby || !self.client => None,
            (Some(xact_start), _) => Some(terminate_transaction_sql(self.process, xact_start)),
            (None, Some(backend_start)) => {
                Some(terminate_idle_session_sql(self.process, backend_start))
            }
            (None, None) => None,
        }
    }
}

impl LockWaits {
    /// Returns the blocking sessions that are not waiting for a lock themselves.
    fn root_blockers(&self) -> Vec<&BlockingSession> {
        self.holding
            .iter()
            .filter(|blocker| !self.is_waiting(blocker.process))
            .collect()
    }

    /// Counts the sessions that `pid` blocks, directly or transitively.
    fn count_blocked_by(&self, pid: i32) -> usize {
        let mut reached = BTreeSet::from([pid]);
        loop {
            let is_blocked =
                |waiter: &&WaitingSession| waiter.blocked_by.iter().any(|b| reached.contains(b));
            let blocked_pids: Vec<i32> = self
                .waiting
                .iter()
                .filter(is_blocked)
                .map(|waiter| waiter.process)
                .collect();
            let previous_len = reached.len();
            reached.extend(blocked_pids);
            if reached.len() == previous_len {
                return previous_len - 1;
            }
        }
    }

    fn is_waiting(&self, pid: i32) -> bool {
        self.waiting.iter().any(|waiter| waiter.process == pid)
    }
}

fn format_seconds(seconds: i64) -> String {
    format_duration(SignedDuration::from_secs(seconds))
}

/// Renders the lock waits as text.
#[must_use]
pub fn render(
    store: &PrivacyDataStore,
    namespace: &str,
    target: &InstanceArgs,
    lock_waits: &LockWaits,
) -> String {
    let name = store.name_any();
    let mut out = String::new();
    match lock_waits.waiting.iter().map(|waiter| waiter.seconds).max() {
        None => {
            let _ = writeln!(out, "no session is waiting for a lock in store {name}");
        }
        Some(longest) => {
            let (count, longest) = (lock_waits.waiting.len(), format_seconds(longest));
            let phrase = if count == 1 {
                "session is waiting"
            } else {
                "sessions are waiting"
            };
            let _ = writeln!(
                out,
                "{count} {phrase} for a lock in store {name}; the longest wait is {longest}\n"
            );
            out.push_str(&render_waiters(lock_waits));
            out.push_str(&render_blockers(namespace, &name, target, lock_waits));
        }
    }
    if lock_waits.commits > 0 {
        let _ = writeln!(
            out,
            "\ncommits waiting for a standby: {}; run `kubectl domicile explain {name} -n {namespace}` for details",
            lock_waits.commits
        );
    }
    out
}

/// Returns the lock waits as JSON. In `blockedBy`, PID 0 is a prepared transaction.
#[must_use]
pub fn to_json(store: &str, lock_waits: &LockWaits) -> Value {
    let waiting = lock_waits.waiting.iter().map(|waiter| {
        json!({
            "pid": waiter.process, "role": waiter.role, "database": waiter.database, "waitingFor": waiter.lock_target, "since": waiter.since, "waitSeconds": waiter.seconds,
            "blockedBy": waiter.blocked_by,
        })
    });
    let blockers = lock_waits.root_blockers().into_iter().map(|blocker| {
        json!({
            "pid": blocker.process, "role": blocker.role, "database": blocker.database, "blockedSessions": lock_waits.count_blocked_by(blocker.process), "state": blocker.state,
            "waitingForStandby": blocker.waiting_for_standby, "transactionSeconds": blocker.seconds, "terminateSql": blocker.terminate_sql(),
        })
    });
    let (waiting, blockers): (Vec<Value>, Vec<Value>) = (waiting.collect(), blockers.collect());
    json!({ "store": store, "waiting": waiting, "blockers": blockers, "commitsWaitingForStandby": lock_waits.commits })
}

fn render_waiters(lock_waits: &LockWaits) -> String {
    let mut rows = vec![
        [
            "PID",
            "ROLE",
            "DATABASE",
            "WAITING FOR",
            "SINCE",
            "WAIT",
            "BLOCKED BY",
        ]
        .map(str::to_owned),
    ];
    for waiter in &lock_waits.waiting {
        let blockers: Vec<String> = waiter.blocked_by.iter().map(|b| format_pid(*b)).collect();
        rows.push([
            waiter.process.to_string(),
            waiter.role.clone(),
            waiter.database.clone().unwrap_or_else(|| "-".to_owned()),
            waiter.lock_target.clone(),
            waiter.since.clone(),
            format_seconds(waiter.seconds),
            blockers.join(", "),
        ]);
    }
    format_table(&rows)
}

fn format_pid(pid: i32) -> String {
    match pid {
        0 => "a prepared transaction".to_owned(),
        pid => pid.to_string(),
    }
}

/// Renders the root blockers, with advice on how to release each one's locks.
fn render_blockers(
    namespace: &str,
    store: &str,
    target: &InstanceArgs,
    lock_waits: &LockWaits,
) -> String {
    let blockers = lock_waits.root_blockers();
    let prepared = lock_waits
        .waiting
        .iter()
        .any(|waiter| waiter.blocked_by.contains(&0));
    if blockers.is_empty() && !prepared {
        return "\nThe blocking session has finished, or the sessions are in a deadlock, which PostgreSQL resolves within seconds. Run \
         the command again.\n"
            .to_owned();
    }
    let mut rows = vec![
        [
            "BLOCKING PID",
            "ROLE",
            "DATABASE",
            "BLOCKS",
            "STATE",
            "TRANSACTION",
        ]
        .map(str::to_owned),
    ];
    let mut advice = String::new();
    let instance_flag = target
        .instance
        .as_ref()
        .map_or_else(String::new, |i| format!(" --instance {i}"));
    for blocker in &blockers {
        rows.push([
            blocker.process.to_string(),
            blocker.role.clone(),
            blocker.database.clone().unwrap_or_else(|| "-".to_owned()),
            lock_waits.count_blocked_by(blocker.process).to_string(),
            if blocker.waiting_for_standby {
                "waiting for a standby".to_owned()
            } else {
                blocker.state.clone()
            },
            blocker.seconds.map_or_else(
                || "-".to_owned(),
                |s| format!("open for {}", format_seconds(s)),
            ),
        ]);
        let pid = blocker.process;
        let terminate_hint = |effect: &str, sql: &str| {
            format!(
                "To terminate session {pid} ({effect}):\n  kubectl domicile psql {store} -n {namespace}{instance_flag} --admin -- -c \"{sql}\"\n"
            )
        };
        advice.push_str(&match blocker.terminate_sql() {
            _ if blocker.waiting_for_standby => format!(
                "Do not terminate session {pid}: its commit is waiting for a standby, and may be lost unless a standby confirms it.\n"
            ),
            Some(sql) if blocker.began.is_some() => terminate_hint("this rolls back its transaction", &sql),
            // The session holds a session-level advisory lock.
            Some(sql) => terminate_hint("it is idle, but holds a session-level lock", &sql),
            None => format!("Process {pid} is a PostgreSQL background process; wait for it to finish.\n"),
        });
    }
    if prepared {
        advice.push_str(
            "A prepared transaction holds its locks until you finish it. Find it in pg_prepared_xacts, then run COMMIT PREPARED or \
             ROLLBACK PREPARED.\n",
        );
    }
    let table = if blockers.is_empty() {
        String::new()
    } else {
        format!("\n{}", format_table(&rows))
    };
    format!("{table}\n{advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store() -> PrivacyDataStore {
        serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "books" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "storage": { "size": "1Gi" }, "placement": [] },
        }))
        .unwrap()
    }

    fn render_fixture(lock_waits: &Value) -> String {
        let lock_waits = serde_json::from_value(lock_waits.clone()).unwrap();
        render(&store(), "shelf", &InstanceArgs::default(), &lock_waits)
    }

    fn waiting_session(pid: i32, seconds: i64, blocked_by: &[i32]) -> Value {
        json!({"process": pid, "role": "app", "database": "app", "lock_target": "a row of public.loan",
               "since": "2026-12-24T11:02:10Z", "seconds": seconds, "blocked_by": blocked_by})
    }

    fn blocking_session(pid: i32, overrides: &Value) -> Value {
        let mut session = json!({"process": pid, "role": "app", "database": "app", "state": "idle in transaction",
               "began": "2026-12-24 11:00:01.123456+00", "seconds": 260, "waiting_for_standby": false,
               "client": true, "connected": "2026-12-24 10:00:00+00"});
        session
            .as_object_mut()
            .unwrap()
            .extend(overrides.as_object().unwrap().clone());
        session
    }

    #[test]
    fn suggests_terminating_only_the_root_blocker() {
        let text = render_fixture(&json!({
            "waiting": [waiting_session(11, 130, &[10]), waiting_session(12, 5, &[11])],
            "holding": [blocking_session(10, &json!({})), blocking_session(11, &json!({"state": "active"}))],
            "commits": 0,
        }));
        assert_eq!(
            text,
            "2 sessions are waiting for a lock in store books; the longest wait is 2 min\n\n\
            \x20 PID  ROLE  DATABASE  WAITING FOR           SINCE                 WAIT   BLOCKED BY\n\
            \x20 11   app   app       a row of public.loan  2026-12-24T11:02:10Z  2 min  10\n\
            \x20 12   app   app       a row of public.loan  2026-12-24T11:02:10Z  5 s    11\n\n\
            \x20 BLOCKING PID  ROLE  DATABASE  BLOCKS  STATE                TRANSACTION\n\
            \x20 10            app   app       2       idle in transaction  open for 4 min\n\n\
            To terminate session 10 (this rolls back its transaction):\n\
            \x20 kubectl domicile psql books -n shelf --admin -- -c \"select pg_terminate_backend(pid) from pg_stat_activity \
            where pid = 10 and xact_start = '2026-12-24 11:00:01.123456+00'\"\n"
        );
    }

    #[test]
    fn never_suggests_terminating_commits_or_background_processes() {
        let text = render_fixture(&json!({
            "waiting": [waiting_session(11, 130, &[0, 9, 10])],
            "holding": [blocking_session(10, &json!({"waiting_for_standby": true})), blocking_session(9, &json!({"client": false}))],
            "commits": 1,
        }));
        assert!(!text.contains("pg_terminate_backend"), "{text}");
        assert!(text.contains("Do not terminate session 10"), "{text}");
        assert!(
            text.contains("Process 9 is a PostgreSQL background process"),
            "{text}"
        );
        assert!(text.contains("ROLLBACK PREPARED"), "{text}");
        assert!(text.ends_with("waiting for a standby: 1; run `kubectl domicile explain books -n shelf` for details\n"), "{text}");
    }

    /// For example, a migration tool that was left running.
    #[test]
    fn suggests_terminating_idle_session_that_holds_a_lock() {
        let text = render_fixture(&json!({
            "waiting": [waiting_session(11, 130, &[10])],
            "holding": [blocking_session(10, &json!({"state": "idle", "began": null, "seconds": null}))],
            "commits": 0,
        }));
        assert!(
            text.contains("where pid = 10 and backend_start = '2026-12-24 10:00:00+00' and xact_start is null\""),
            "{text}"
        );
    }

    #[test]
    fn reports_no_waits_and_deadlocks() {
        let text = render_fixture(&json!({"waiting": [], "holding": [], "commits": 0}));
        assert_eq!(text, "no session is waiting for a lock in store books\n");
        let deadlock = json!({"waiting": [waiting_session(1, 0, &[2]), waiting_session(2, 0, &[1])],
            "holding": [blocking_session(1, &json!({})), blocking_session(2, &json!({}))], "commits": 0});
        assert!(render_fixture(&deadlock).contains("Run the command again"));
    }

    #[test]
    fn json_has_terminate_sql_only_for_root_client_sessions() {
        let lock_waits = json!({
            "waiting": [waiting_session(11, 130, &[8, 9, 10]), waiting_session(12, 5, &[11])],
            "holding": [
                blocking_session(10, &json!({})), blocking_session(11, &json!({})), blocking_session(9, &json!({"client": false})), blocking_session(8, &json!({"waiting_for_standby": true})),
            ],
            "commits": 1,
        });
        let document = to_json("books", &serde_json::from_value(lock_waits).unwrap());
        assert_eq!(
            document["waiting"][1],
            json!({"pid": 12, "role": "app", "database": "app", "waitingFor": "a row of public.loan", "since": "2026-12-24T11:02:10Z",
                   "waitSeconds": 5, "blockedBy": [11]})
        );
        let blockers = document["blockers"].as_array().unwrap();
        let offered: Vec<_> = blockers
            .iter()
            .map(|b| (b["pid"].as_i64().unwrap(), b["terminateSql"].is_string()))
            .collect();
        assert_eq!(offered, [(10, true), (9, false), (8, false)]);
        assert_eq!(blockers[0]["blockedSessions"], 2);
        assert_eq!(document["commitsWaitingForStandby"], 1);
    }
}
