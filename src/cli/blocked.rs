//! `kubectl domicile blocked STORE`: shows PostgreSQL lock waits and the sessions that cause them.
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
use super::ask_postgres::{Whom, ask};
use super::backups::in_one_unit;
use super::output::OutputFormat;
use super::status::{columns, get};
use domicile_api::PrivacyDataStore;

/// Selects the sessions that wait for locks, their blockers, and the number of commits that wait
/// for synchronous standbys.
///
/// PostgreSQL reports a row lock wait as a wait for a transaction ID, so the table is taken from
/// the tuple lock that the waiter holds. Table names can be resolved only in the database that the
/// query runs in.
pub const QUERY: &str = "WITH locks AS MATERIALIZED (SELECT * FROM pg_locks), \
    waits AS MATERIALIZED (SELECT l.*, clock_timestamp() - coalesce(l.waitstart, clock_timestamp()) AS passed, \
        ARRAY(SELECT DISTINCT b FROM unnest(pg_blocking_pids(l.pid)) b ORDER BY b) AS behind FROM locks l WHERE NOT l.granted), \
    waiting AS (SELECT w.pid AS process, coalesce(a.usename::text, a.backend_type) AS role, a.datname AS database, w.behind, \
        CASE WHEN w.locktype IN ('transactionid', 'tuple') THEN 'a row' || coalesce(' of ' || (SELECT t.relation::regclass \
            FROM locks t WHERE t.pid = w.pid AND t.locktype = 'tuple' AND t.database = here.oid LIMIT 1), '') \
          WHEN w.locktype = 'relation' THEN coalesce((SELECT c.oid::regclass::text FROM pg_class c \
            WHERE c.oid = w.relation AND w.database IN (0, here.oid)), 'a table') \
          WHEN w.locktype = 'virtualxid' THEN 'the end of a transaction' \
          WHEN w.locktype = 'advisory' THEN 'an advisory lock' ELSE 'a lock (' || w.locktype || ')' END AS what, \
        to_char(clock_timestamp() - w.passed, 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') AS since, \
        extract(epoch FROM w.passed)::bigint AS seconds \
      FROM waits w JOIN pg_stat_activity a ON a.pid = w.pid, (SELECT oid FROM pg_database WHERE datname = current_database()) here \
      WHERE cardinality(w.behind) > 0), \
    holding AS (SELECT a.pid AS process, coalesce(a.usename::text, a.backend_type) AS role, a.datname AS database, \
        coalesce(a.state, 'active') AS state, a.xact_start::text AS began, a.backend_start::text AS connected, \
        a.backend_type = 'client backend' AS client, coalesce(a.wait_event = 'SyncRep', false) AS commits, \
        extract(epoch FROM clock_timestamp() - a.xact_start)::bigint AS seconds \
      FROM pg_stat_activity a WHERE a.pid IN (SELECT unnest(behind) FROM waits)) \
    SELECT json_build_object('waiting', (SELECT coalesce(json_agg(w ORDER BY w.seconds DESC, w.process), '[]') FROM waiting w), \
      'holding', (SELECT coalesce(json_agg(h ORDER BY h.began), '[]') FROM holding h), \
      'commits', (SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'))";

/// The result of [`LOCK_WAITS_SQL`].
#[derive(Clone, Debug, Deserialize)]
pub struct Blocked {
    waiting: Vec<Waiting>,
    holding: Vec<Holding>,
    /// Number of commits that are waiting for synchronous standbys.
    commits: u64,
}

/// A backend that is waiting for a lock.
#[derive(Clone, Debug, Deserialize)]
struct Waiting {
    /// PID of the backend.
    process: i32,
    role: String,
    database: Option<String>,
    /// Description of the locked object, such as "a row of public.loan".
    what: String,
    since: String,
    seconds: i64,
    /// PIDs that hold the lock or are ahead in its wait queue. PID 0 is a prepared transaction.
    behind: Vec<i32>,
}

/// A backend that blocks other backends.
#[derive(Clone, Debug, Deserialize)]
struct Holding {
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
    commits: bool,
}

/// Queries the lock waits of a store and renders them.
pub async fn run(
    client: Client,
    namespace: &str,
    name: &str,
    whom: &Whom,
    cluster: &ClusterArgs,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let store = get(&client, namespace, name).await?;
    let database = &store.spec.database.name;
    let answer: Blocked = ask((&store, namespace), whom, database, QUERY, cluster).await?;
    Ok(format.render(
        || render(&store, namespace, whom, &answer),
        || to_json(name, &answer),
    ))
}

/// Returns SQL that terminates a backend only if it is still in the transaction that started at
/// `xact_start`. This protects later transactions and sessions that reuse the PID.
#[must_use]
pub fn ending(process: i32, began: &str) -> String {
    format!(
        "select pg_terminate_backend(pid) from pg_stat_activity where pid = {process} and xact_start = '{began}'"
    )
}

/// Returns SQL that terminates an idle backend holding a session-level lock, unless it has since
/// started a transaction.
#[must_use]
pub fn ending_idle(process: i32, connected: &str) -> String {
    format!(
        "select pg_terminate_backend(pid) from pg_stat_activity where pid = {process} and backend_start = '{connected}' and xact_start is null"
    )
}

impl Holding {
    /// Returns the statement that terminates this session, or `None` for a background process or a
    /// commit that waits for a standby.
    fn terminate_sql(&self) -> Option<String> {
        match (&self.began, &self.connected) {
            _ if self.commits || !self.client => None,
            (Some(began), _) => Some(ending(self.process, began)),
            (None, Some(connected)) => Some(ending_idle(self.process, connected)),
            (None, None) => None,
        }
    }
}

impl Blocked {
    /// Returns the blocking sessions that are not waiting for a lock themselves.
    fn root_blockers(&self) -> Vec<&Holding> {
        self.holding
            .iter()
            .filter(|h| !self.waits(h.process))
            .collect()
    }

    /// Counts the sessions that `pid` blocks, directly or transitively.
    fn held_up_by(&self, process: i32) -> usize {
        let mut reached = BTreeSet::from([process]);
        loop {
            let behind = |w: &&Waiting| w.behind.iter().any(|b| reached.contains(b));
            let more: Vec<i32> = self
                .waiting
                .iter()
                .filter(behind)
                .map(|w| w.process)
                .collect();
            let before = reached.len();
            reached.extend(more);
            if reached.len() == before {
                return before - 1;
            }
        }
    }

    fn waits(&self, process: i32) -> bool {
        self.waiting.iter().any(|w| w.process == process)
    }
}

fn lasted(seconds: i64) -> String {
    in_one_unit(SignedDuration::from_secs(seconds))
}

/// Renders the lock waits as text.
#[must_use]
pub fn render(store: &PrivacyDataStore, namespace: &str, whom: &Whom, seen: &Blocked) -> String {
    let name = store.name_any();
    let mut out = String::new();
    match seen.waiting.iter().map(|w| w.seconds).max() {
        None => {
            let _ = writeln!(out, "no session is waiting for a lock in store {name}");
        }
        Some(longest) => {
            let (count, longest) = (seen.waiting.len(), lasted(longest));
            let who = if count == 1 {
                "session is waiting"
            } else {
                "sessions are waiting"
            };
            let _ = writeln!(
                out,
                "{count} {who} for a lock in store {name}; the longest wait is {longest}\n"
            );
            out.push_str(&waiting(seen));
            out.push_str(&in_the_way(namespace, &name, whom, seen));
        }
    }
    if seen.commits > 0 {
        let _ = writeln!(
            out,
            "\ncommits waiting for a standby: {}; run `kubectl domicile explain {name} -n {namespace}` for details",
            seen.commits
        );
    }
    out
}

/// Returns the lock waits as JSON. In `blockedBy`, PID 0 is a prepared transaction.
#[must_use]
pub fn to_json(store: &str, seen: &Blocked) -> Value {
    let waiting = seen.waiting.iter().map(|w| {
        json!({
            "pid": w.process, "role": w.role, "database": w.database, "waitingFor": w.what, "since": w.since, "waitSeconds": w.seconds,
            "blockedBy": w.behind,
        })
    });
    let blockers = seen.root_blockers().into_iter().map(|h| {
        json!({
            "pid": h.process, "role": h.role, "database": h.database, "blockedSessions": seen.held_up_by(h.process), "state": h.state,
            "waitingForStandby": h.commits, "transactionSeconds": h.seconds, "terminateSql": h.terminate_sql(),
        })
    });
    let (waiting, blockers): (Vec<Value>, Vec<Value>) = (waiting.collect(), blockers.collect());
    json!({ "store": store, "waiting": waiting, "blockers": blockers, "commitsWaitingForStandby": seen.commits })
}

fn waiting(seen: &Blocked) -> String {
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
    for w in &seen.waiting {
        let behind: Vec<String> = w.behind.iter().map(|b| called(*b)).collect();
        rows.push([
            w.process.to_string(),
            w.role.clone(),
            w.database.clone().unwrap_or_else(|| "-".to_owned()),
            w.what.clone(),
            w.since.clone(),
            lasted(w.seconds),
            behind.join(", "),
        ]);
    }
    columns(&rows)
}

fn called(process: i32) -> String {
    match process {
        0 => "a prepared transaction".to_owned(),
        process => process.to_string(),
    }
}

/// Renders the root blockers, with advice on how to release each one's locks.
fn in_the_way(namespace: &str, store: &str, whom: &Whom, seen: &Blocked) -> String {
    let first = seen.root_blockers();
    let prepared = seen.waiting.iter().any(|w| w.behind.contains(&0));
    if first.is_empty() && !prepared {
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
    let mut todo = String::new();
    let at = whom
        .instance
        .as_ref()
        .map_or_else(String::new, |i| format!(" --instance {i}"));
    for h in &first {
        rows.push([
            h.process.to_string(),
            h.role.clone(),
            h.database.clone().unwrap_or_else(|| "-".to_owned()),
            seen.held_up_by(h.process).to_string(),
            if h.commits {
                "waiting for a standby".to_owned()
            } else {
                h.state.clone()
            },
            h.seconds
                .map_or_else(|| "-".to_owned(), |s| format!("open for {}", lasted(s))),
        ]);
        let process = h.process;
        let end = |what: &str, sql: &str| {
            format!(
                "To terminate session {process} ({what}):\n  kubectl domicile psql {store} -n {namespace}{at} --admin -- -c \"{sql}\"\n"
            )
        };
        todo.push_str(&match h.terminate_sql() {
            _ if h.commits => format!(
                "Do not terminate session {process}: its commit is waiting for a standby, and may be lost unless a standby confirms it.\n"
            ),
            Some(sql) if h.began.is_some() => end("this rolls back its transaction", &sql),
            // The session holds a session-level advisory lock.
            Some(sql) => end("it is idle, but holds a session-level lock", &sql),
            None => format!("Process {process} is a PostgreSQL background process; wait for it to finish.\n"),
        });
    }
    if prepared {
        todo.push_str(
            "A prepared transaction holds its locks until you finish it. Find it in pg_prepared_xacts, then run COMMIT PREPARED or \
             ROLLBACK PREPARED.\n",
        );
    }
    let table = if first.is_empty() {
        String::new()
    } else {
        format!("\n{}", columns(&rows))
    };
    format!("{table}\n{todo}")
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

    fn shown(seen: &Value) -> String {
        let seen = serde_json::from_value(seen.clone()).unwrap();
        render(&store(), "shelf", &Whom::default(), &seen)
    }

    fn waits(process: i32, seconds: i64, behind: &[i32]) -> Value {
        json!({"process": process, "role": "app", "database": "app", "what": "a row of public.loan",
               "since": "2026-12-24T11:02:10Z", "seconds": seconds, "behind": behind})
    }

    fn holds(process: i32, more: &Value) -> Value {
        let mut all = json!({"process": process, "role": "app", "database": "app", "state": "idle in transaction",
               "began": "2026-12-24 11:00:01.123456+00", "seconds": 260, "commits": false,
               "client": true, "connected": "2026-12-24 10:00:00+00"});
        all.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        all
    }

    #[test]
    fn the_first_of_a_queue_is_to_be_ended_and_nobody_else() {
        let text = shown(&json!({
            "waiting": [waits(11, 130, &[10]), waits(12, 5, &[11])],
            "holding": [holds(10, &json!({})), holds(11, &json!({"state": "active"}))],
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
    fn nobody_is_told_to_end_a_commit_or_postgresql_itself() {
        let text = shown(&json!({
            "waiting": [waits(11, 130, &[0, 9, 10])],
            "holding": [holds(10, &json!({"commits": true})), holds(9, &json!({"client": false}))],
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
    fn a_session_that_holds_a_lock_and_does_nothing_can_be_ended() {
        let text = shown(&json!({
            "waiting": [waits(11, 130, &[10])],
            "holding": [holds(10, &json!({"state": "idle", "began": null, "seconds": null}))],
            "commits": 0,
        }));
        assert!(
            text.contains("where pid = 10 and backend_start = '2026-12-24 10:00:00+00' and xact_start is null\""),
            "{text}"
        );
    }

    #[test]
    fn where_nobody_waits_that_is_said() {
        let text = shown(&json!({"waiting": [], "holding": [], "commits": 0}));
        assert_eq!(text, "no session is waiting for a lock in store books\n");
        let circle = json!({"waiting": [waits(1, 0, &[2]), waits(2, 0, &[1])],
            "holding": [holds(1, &json!({})), holds(2, &json!({}))], "commits": 0});
        assert!(shown(&circle).contains("Run the command again"));
    }

    #[test]
    fn json_offers_to_terminate_only_client_sessions_at_the_head_of_a_queue() {
        let seen = json!({
            "waiting": [waits(11, 130, &[8, 9, 10]), waits(12, 5, &[11])],
            "holding": [
                holds(10, &json!({})), holds(11, &json!({})), holds(9, &json!({"client": false})), holds(8, &json!({"commits": true})),
            ],
            "commits": 1,
        });
        let document = to_json("books", &serde_json::from_value(seen).unwrap());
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
