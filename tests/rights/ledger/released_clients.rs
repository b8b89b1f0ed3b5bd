//! The SQL calls of the gateways, desks, workers and operators of earlier releases, by schema
//! version.
//!
//! Every statement takes one number, `$1`. Request `n` has the ID `md5(n)`. Its customer ID has the
//! hash `sha256(n)`, and its email address `sha256('e' || n)`. It has a step at the targets `a` and
//! `b`. Every tenth request is an opt-out, if the release has those.

use std::cell::Cell;
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, database, role};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, Statement};

use super::fixture::{PostgresFixture, Session};

/// The settings with which all releases connect.
const SESSION_SQL: &str = "SET search_path = pg_catalog; SET statement_timeout = '30s'; SET lock_timeout = '10s'; SET jit = off";

pub const PUBLISH_TARGETS_SQL: &str = "SELECT worker.adopt(1, '{a,b}', '{here,here}', '{r,r}')";

/// Submits `count` requests, starting with number `$1`.
pub fn submit_sql(version: usize, count: i64) -> String {
    let (function, more) = match version {
        5 => ("file", "'{a,b}', '{here,here}'"),
        11 => ("accept", "no, '{a,b}', '{here,here}'"),
        22 => ("take_in", "no, NULL, '{a,b}', '{here,here}'"),
        _ => (
            "submit",
            "no, NULL, '{a,b}', '{here,here}', NULL, NULL, NULL, NULL",
        ),
    };
    let key_check = match version {
        ..36 => "",
        _ => "WHERE shared.require_pinned_keys('{}')",
    };
    format!(
        "SELECT s.* FROM (SELECT array_agg(md5(n::text)::uuid) ids, \
             array_agg(CASE WHEN n % 10 = 0 AND {version} > 5 THEN 'opt-out' ELSE 'deletion' END) kinds, \
             array_agg('eu-gdpr'::text) regimes, array_agg('api'::text) channels, array_agg(false) AS no, array_agg(now()) received, \
             array_agg(now() + interval '30 days') due, array_agg(sha256(n::text::bytea)) digests, array_agg(current_date) epochs, \
             array_agg(sha512('k')) keys, array_agg(sha512('i') || sha512('d')) ciphertexts, array_agg('customerId,email'::text) AS names, \
             array_agg(sha256(n::text::bytea) || sha256(('e' || n)::bytea)) hashes \
         FROM generate_series($1, $1 + {count} - 1) n) b, \
         gateway.{function}(ids, kinds, regimes, channels, no, received, due, due, digests, digests, digests, epochs, keys, \
             ciphertexts, names, hashes, {more}) s {key_check}"
    )
}

/// Claims up to `count` steps at `target`, and reports that their data was erased.
pub fn erase_sql(version: usize, target: &str, count: i64) -> String {
    let (function, arguments) = match version {
        5 => ("finish", "nulls, outcomes, NULL, nulls, evidence"),
        _ => (
            "conclude",
            "nulls, nulls, outcomes, NULL, nulls, evidence, rules",
        ),
    };
    format!(
        "SELECT worker.{function}(requests, lanes, leases, results, seconds, {arguments}) FROM ( \
             SELECT array_agg(request) requests, array_agg(lane) lanes, array_agg(lease) leases, array_agg('done'::text) results, \
                 array_agg(0::float8) seconds, array_agg(NULL::text) AS nulls, array_agg('absent'::text) outcomes, \
                 array_agg('{{\"found\": true}}'::jsonb) evidence, array_agg('r'::text) rules \
             FROM worker.claim('{target}', 'here', 'w', {count}, 600) HAVING count(*) > 0) c"
    )
}

/// Runs one of this module's statements.
pub async fn execute(client: &Client, sql: &str, number: i64) {
    let result = client.query_typed(sql, &[(&number, Type::INT8)]).await;
    result.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

/// Returns how long the ledger can hold a call before the release with this schema version gives
/// up, including its retries. Any of a client's calls can be held, so the shortest limit counts.
fn call_timeout(client_role: Role, version: usize) -> Duration {
    Duration::from_secs(match (client_role, version) {
        // Desk pages and opt-out lookups, which then fail with an HTTP error.
        (Role::Desk, _) | (Role::Gateway, 36..) => 3,
        // A worker then discards its results, and the steps run again.
        (Role::Worker, _) => 8,
        // Gateways serve the observer's counts like their other reads.
        (Role::Gateway | Role::Observer, _) => 10,
    })
}

/// One connection of a client of the workflow `w`.
pub struct ReleasedClient {
    pub role: Role,
    pub session: Session,
    /// The time between two rounds of calls. Together, the gateways submit 50 requests per second.
    pub interval: Duration,
    pub call_timeout: Duration,
    pub longest_call: Cell<Duration>,
    statements: Vec<Statement>,
}

impl ReleasedClient {
    /// Connects the clients that the release with this schema version has.
    pub async fn connect_all(fixture: &PostgresFixture, version: usize) -> Vec<Self> {
        let of_version = |calls: &[(std::ops::RangeInclusive<usize>, &str)]| -> Vec<String> {
            let calls = calls.iter().filter(|(range, _)| range.contains(&version));
            calls.map(|(_, sql)| (*sql).to_owned()).collect()
        };
        let gateway = of_version(&[
            (5..=36, &submit_sql(version, 1)),
            (5..=5, "SELECT gateway.read(md5($1::text)::uuid)"),
            (11..=36, "SELECT gateway.view(md5($1::text)::uuid)"),
            (
                36..=36,
                "SELECT gateway.look_up(ARRAY[sha256($1::text::bytea)], 'key')",
            ),
        ]);
        let desk = of_version(&[
            (
                22..=22,
                "SELECT desk.to_do('{review,by-hand}', '-infinity', md5('')::uuid, 50, 1000)",
            ),
            (
                36..=36,
                "SELECT desk.tasks('{review,by-hand}', '-infinity', md5('')::uuid, 50, 1000)",
            ),
            (22..=36, "SELECT desk.view(md5(($1 - 1)::text)::uuid)"),
            (
                22..=36,
                "SELECT desk.look(md5(($1 - 1)::text)::uuid, 'ada')",
            ),
        ]);
        let maintenance = of_version(&[
            (11..=36, PUBLISH_TARGETS_SQL),
            (5..=36, "SELECT worker.forget(24, 100)"),
            (11..=36, "SELECT worker.pace('a', 'here', 1, 1, 1, 1)"),
            (22..=36, "SELECT worker.survey('a', 'here', 'r', '[]')"),
            (36..=36, "SELECT * FROM worker.sample_load()"),
        ]);
        let observer = of_version(&[
            (5..=5, "SELECT observer.counts()"),
            (11..=11, "SELECT observer.census()"),
            (22..=36, "SELECT observer.census() || observer.omissions()"),
        ]);
        let mut plans = vec![(Role::Gateway, 80, gateway); 4];
        plans.extend([
            (Role::Worker, 100, vec![erase_sql(version, "a", 5)]),
            (Role::Worker, 100, vec![erase_sql(version, "b", 5)]),
            (Role::Worker, 1_000, maintenance),
            (Role::Desk, 200, desk),
            (Role::Observer, 2_000, observer),
        ]);
        plans.retain(|(_, _, calls)| !calls.is_empty());
        let mut clients = Vec::new();
        for (client_role, interval_ms, calls) in plans {
            let session = connect(fixture, client_role).await;
            let mut statements = Vec::new();
            for sql in calls {
                let prepared = session.prepare_typed(&sql, &[Type::INT8]).await;
                statements.push(prepared.unwrap_or_else(|error| panic!("{sql}: {error:?}")));
            }
            clients.push(Self {
                role: client_role,
                session,
                interval: Duration::from_millis(interval_ms),
                call_timeout: call_timeout(client_role, version),
                longest_call: Cell::default(),
                statements,
            });
        }
        clients
    }

    /// Makes each of the client's calls once. A gateway submits the request `number`.
    pub async fn run_round(&self, number: i64) -> Result<(), Error> {
        for statement in &self.statements {
            let started = Instant::now();
            self.session.execute(statement, &[&number]).await?;
            self.longest_call
                .set(self.longest_call.get().max(started.elapsed()));
        }
        Ok(())
    }
}

pub async fn connect(fixture: &PostgresFixture, client_role: Role) -> Session {
    let name = role("w", client_role);
    let session = fixture.connect(&database("w"), &name, &name).await.unwrap();
    session.batch_execute(SESSION_SQL).await.unwrap();
    session
}
