//! Tests that an unknown backlog is not treated as zero: no failed or invalid backlog query scales
//! a worker pool down.

use domicile::api::names::rights::Role;
use domicile::ledger::demand::DemandClient;
use domicile::rules::scaling::{BacklogError, PoolState, ScalingDecision, Autoscaler, ScalingSettings};
use nix::sys::signal::Signal;
use tokio_postgres::Client;

use super::HERE;
use super::bed::*;
use super::desk::Desk;
use crate::bounded;

/// More workers than the small backlog needs, so that the autoscaler has a reason to scale down.
const WORKERS: u32 = 20;
/// The interval between samples on the operator's simulated clock.
const STEP: f64 = 15.0;

/// Scales one worker pool as the operator does.
#[derive(Default)]
struct Keeper {
    asker: DemandClient,
    memory: Autoscaler,
    now: f64,
    workers: Option<u32>,
}

impl Keeper {
    async fn look(&mut self, bed: &Bed) -> ScalingDecision {
        self.now += STEP;
        let reading = self.asker.read(bed.reach("w", Role::Observer)).await;
        let workers = self.workers.unwrap_or(WORKERS);
        let pool = PoolState {
            region: HERE.to_owned(),
            min: 0,
            max: 50,
            workers,
            ready: workers,
            busy: 0,
        };
        let settings = ScalingSettings {
            startup_time: 5.0,
            promptness: 10.0,
            connections_per_worker: 1,
        };
        let decision = self.memory.decide(self.now, reading, &[pool], settings);
        self.workers = Some(decision.desired[0].workers);
        decision
    }

    /// Returns the number of valid samples after which the pool is scaled down.
    async fn patience(bed: &Bed) -> usize {
        let mut keeper = Self::default();
        for looks in 1..20 {
            let decision = keeper.look(bed).await;
            assert_eq!(decision.error, None);
            if decision.desired[0].workers < WORKERS {
                return looks;
            }
        }
        panic!("the pool is never scaled down, so these tests would prove nothing");
    }
}

/// Replaces `observer.demand()` with a function that runs `body`. The original must have been
/// renamed to `observer.truth()`.
async fn replace(root: &Client, body: &str) {
    root.batch_execute(&format!(
        "DROP FUNCTION IF EXISTS observer.demand(); \
         CREATE FUNCTION observer.demand() RETURNS jsonb LANGUAGE plpgsql SECURITY DEFINER AS $$ \
         DECLARE d jsonb := observer.truth(); BEGIN {body}; END $$; \
         GRANT EXECUTE ON FUNCTION observer.demand() TO \"rights-w-observer\""
    ))
    .await
    .unwrap();
}

type Expected = fn(BacklogError) -> bool;

const UNREAD: Expected = |doubt| matches!(doubt, BacklogError::Unavailable(_));
const IMPOSSIBLE: Expected = |doubt| matches!(doubt, BacklogError::Inconsistent(_));

/// Faulty responses as (description, PL/pgSQL body, expected error). In the body, `d` is the
/// correct response.
const WRONG: [(&str, &str, Expected); 23] = [
    ("an error", "RAISE EXCEPTION 'no'", UNREAD),
    ("a timeout", "PERFORM pg_sleep(60)", UNREAD),
    (
        "a terminated backend",
        "PERFORM pg_terminate_backend(pg_backend_pid()); PERFORM pg_sleep(60)",
        UNREAD,
    ),
    ("NULL", "RETURN NULL", IMPOSSIBLE),
    ("JSON's null", "RETURN 'null'", IMPOSSIBLE),
    ("an empty object", "RETURN '{}'", IMPOSSIBLE),
    ("an empty list", "RETURN '[]'", IMPOSSIBLE),
    ("a missing queue list", "RETURN d - 'lanes'", IMPOSSIBLE),
    ("a missing step count", "RETURN d - 'steps'", IMPOSSIBLE),
    ("a missing list of busy workers", "RETURN d - 'busy'", IMPOSSIBLE),
    (
        "an empty queue list",
        "RETURN d || '{\"lanes\": []}'",
        IMPOSSIBLE,
    ),
    (
        "an incomplete queue list",
        "RETURN d #- '{lanes,0}'",
        IMPOSSIBLE,
    ),
    (
        "a target that lacks a deadline",
        "RETURN d #- '{lanes,0,due,0}'",
        IMPOSSIBLE,
    ),
    (
        "a target without regions",
        "RETURN jsonb_set(d, '{lanes,0,regions}', '[]')",
        IMPOSSIBLE,
    ),
    (
        "more leased steps than steps",
        "RETURN jsonb_set(d, '{lanes,0,leased}', '99')",
        IMPOSSIBLE,
    ),
    (
        "a negative number",
        "RETURN d || '{\"steps\": -1}'",
        IMPOSSIBLE,
    ),
    (
        "a negative time",
        "RETURN jsonb_set(d, '{lanes,0,pace}', '{\"step\": -1, \"longest\": 1}')",
        IMPOSSIBLE,
    ),
    (
        "an enormous number",
        "RETURN d || '{\"steps\": 1e30}'",
        IMPOSSIBLE,
    ),
    (
        "an enormous but consistent number",
        "RETURN jsonb_set(d, '{lanes,0,due,0,1}', '9e18'::numeric::text::jsonb) || '{\"steps\": 9000000000000000001}'",
        IMPOSSIBLE,
    ),
    (
        "a response from a former primary",
        "RETURN d || '{\"timeline\": 0}'",
        |doubt| doubt == BacklogError::FormerPrimary,
    ),
    (
        "a response from another ledger",
        "RETURN d || '{\"ledger\": \"1-1\", \"lanes\": [], \"steps\": 0}'",
        |doubt| doubt == BacklogError::LedgerReplaced,
    ),
    (
        "an hour later",
        "RETURN d || jsonb_build_object('at', (d ->> 'at')::float8 + 3600, 'lanes', '[]'::jsonb, 'steps', 0)",
        |doubt| doubt == BacklogError::ClockJump,
    ),
    (
        "an hour earlier",
        "RETURN d || jsonb_build_object('at', (d ->> 'at')::float8 - 3600, 'lanes', '[]'::jsonb, 'steps', 0)",
        |doubt| doubt == BacklogError::ClockJump,
    ),
];

/// Creates a ledger with a small backlog. Also returns the number of valid samples that trigger a
/// scale-down.
async fn quiet() -> (Desk, usize) {
    let desk = Desk::new().await;
    let both = [target("a", &[HERE]), target("b", &[HERE])];
    desk.file(&filing("a@example.org"), &both).await;
    let patience = Keeper::patience(&desk.bed).await;
    assert!(patience > 2, "a single sample must not trigger a scale-down");
    let truth = "ALTER FUNCTION observer.demand() RENAME TO truth";
    desk.root.batch_execute(truth).await.unwrap();
    replace(&desk.root, "RETURN d").await;
    (desk, patience)
}

/// Brings a scaler to within one sample of scaling down and runs `inject`. Asserts that the scaler
/// reports the expected error and keeps the pool's size, also for the first samples after
/// `recover`.
async fn holds(
    desk: &Desk,
    patience: usize,
    what: &str,
    expected: Expected,
    happens: impl AsyncFnOnce(),
    over: impl AsyncFnOnce(),
) {
    let mut keeper = Keeper::default();
    for _ in 1..patience {
        assert_eq!(keeper.look(&desk.bed).await.error, None, "before {what}");
    }
    assert_eq!(keeper.workers, Some(WORKERS));
    happens().await;
    let decision = keeper.look(&desk.bed).await;
    let doubt = decision.error;
    assert!(doubt.is_some_and(expected), "{what}: {doubt:?}");
    assert_eq!(keeper.workers, Some(WORKERS), "scaled down by {what}");
    over().await;
    for _ in 1..patience {
        keeper.look(&desk.bed).await;
        assert_eq!(keeper.workers, Some(WORKERS), "scaled down right after {what}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wrong_answer_lowers_a_pool() {
    bounded(async {
        let (desk, patience) = quiet().await;
        let root = &desk.root;
        let right = async || replace(root, "RETURN d").await;
        for (what, body, expected) in WRONG {
            let wrong = async || replace(root, body).await;
            holds(&desk, patience, what, expected, wrong, &right).await;
        }
        // The ledger keeps returning the same valid response.
        let again = async || {
            root.batch_execute("CREATE TABLE observer.once AS SELECT observer.truth() AS d")
                .await
                .unwrap();
            replace(root, "RETURN (SELECT o.d FROM observer.once o)").await;
        };
        again().await;
        let mut keeper = Keeper::default();
        assert_eq!(keeper.look(&desk.bed).await.error, None);
        for _ in 0..2 * patience {
            assert_eq!(keeper.look(&desk.bed).await.error, Some(BacklogError::Stale));
            assert_eq!(keeper.workers, Some(WORKERS));
        }
        // The function returns text, may not be executed, or does not exist.
        for (what, sql, expected) in [
            (
                "text",
                "DROP FUNCTION observer.demand(); \
                 CREATE FUNCTION observer.demand() RETURNS text LANGUAGE sql AS 'SELECT ''{}''::text'; \
                 GRANT EXECUTE ON FUNCTION observer.demand() TO \"rights-w-observer\"",
                IMPOSSIBLE,
            ),
            (
                "a missing privilege",
                "REVOKE EXECUTE ON FUNCTION observer.demand() FROM PUBLIC, \"rights-w-observer\"",
                UNREAD,
            ),
            ("no such function", "DROP FUNCTION observer.demand()", UNREAD),
        ] {
            right().await;
            let wrong = async || root.batch_execute(sql).await.unwrap();
            holds(&desk, patience, what, expected, wrong, &right).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_server_that_is_away_lowers_a_pool() {
    bounded(async {
        let (desk, patience) = quiet().await;
        let bed = &desk.bed;
        let killed = async || bed.kill();
        let back = async || bed.run().await;
        holds(
            &desk,
            patience,
            "a killed server",
            UNREAD,
            killed,
            back,
        )
        .await;
        let frozen = async || bed.signal(Signal::SIGSTOP);
        let back = async || bed.signal(Signal::SIGCONT);
        holds(
            &desk,
            patience,
            "a frozen server",
            UNREAD,
            frozen,
            back,
        )
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_observers_and_gateways_are_told() {
    bounded(async {
        let desk = Desk::new().await;
        for (who, told) in [
            (Role::Observer, true),
            (Role::Gateway, true),
            (Role::Worker, false),
        ] {
            let reading = DemandClient::default().read(desk.bed.reach("w", who)).await;
            assert_eq!(reading.is_ok(), told, "{who:?}: {reading:?}");
        }
    })
    .await;
}
