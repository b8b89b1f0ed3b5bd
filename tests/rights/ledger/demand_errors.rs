//! Tests that an unknown backlog is not treated as zero: no failed or invalid backlog query scales
//! a worker pool down.

use domicile::api::names::rights::Role;
use domicile::ledger::demand::DemandClient;
use domicile::rules::scaling::{
    Autoscaler, BacklogError, PoolState, ScalingDecision, ScalingSettings,
};
use nix::sys::signal::Signal;
use tokio_postgres::Client;

use super::REGION;
use super::fixture::*;
use super::ledger_fixture::LedgerFixture;
use crate::with_timeout;

/// More workers than the small backlog needs, so that the autoscaler has a reason to scale down.
const INITIAL_WORKERS: u32 = 20;
/// The interval between samples on the operator's simulated clock.
const SAMPLE_INTERVAL_SECS: f64 = 15.0;

/// Scales one worker pool as the operator does.
#[derive(Default)]
struct PoolScaler {
    client: DemandClient,
    autoscaler: Autoscaler,
    now: f64,
    workers: Option<u32>,
}

impl PoolScaler {
    async fn tick(&mut self, postgres: &PostgresFixture) -> ScalingDecision {
        self.now += SAMPLE_INTERVAL_SECS;
        let sample = self
            .client
            .read(postgres.connect_primary("w", Role::Observer))
            .await;
        let workers = self.workers.unwrap_or(INITIAL_WORKERS);
        let pool = PoolState {
            region: REGION.to_owned(),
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
        let decision = self.autoscaler.decide(self.now, sample, &[pool], settings);
        self.workers = Some(decision.desired[0].workers);
        decision
    }

    /// Returns the number of valid samples after which the pool is scaled down.
    async fn samples_until_scale_down(postgres: &PostgresFixture) -> usize {
        let mut scaler = Self::default();
        for samples in 1..20 {
            let decision = scaler.tick(postgres).await;
            assert_eq!(decision.error, None);
            if decision.desired[0].workers < INITIAL_WORKERS {
                return samples;
            }
        }
        panic!("the pool is never scaled down, so these tests would prove nothing");
    }
}

/// Replaces `observer.demand()` with a function that runs `body`. The original must have been
/// renamed to `observer.real_demand()`.
async fn override_demand(superuser: &Client, body: &str) {
    superuser
        .batch_execute(&format!(
            "DROP FUNCTION IF EXISTS observer.demand(); \
         CREATE FUNCTION observer.demand() RETURNS jsonb LANGUAGE plpgsql SECURITY DEFINER AS $$ \
         DECLARE d jsonb := observer.real_demand(); BEGIN {body}; END $$; \
         GRANT EXECUTE ON FUNCTION observer.demand() TO \"rights-w-observer\""
        ))
        .await
        .unwrap();
}

type ErrorMatcher = fn(BacklogError) -> bool;

const IS_UNAVAILABLE: ErrorMatcher = |error| matches!(error, BacklogError::Unavailable(_));
const IS_INCONSISTENT: ErrorMatcher = |error| matches!(error, BacklogError::Inconsistent(_));

/// Faulty responses as (description, PL/pgSQL body, expected error). In the body, `d` is the
/// correct response.
const FAULTY_RESPONSES: [(&str, &str, ErrorMatcher); 23] = [
    ("an error", "RAISE EXCEPTION 'no'", IS_UNAVAILABLE),
    // A cancellation has the same SQLSTATE as a statement timeout.
    (
        "a canceled statement",
        "PERFORM pg_cancel_backend(pg_backend_pid()); PERFORM pg_sleep(60)",
        IS_UNAVAILABLE,
    ),
    (
        "a terminated backend",
        "PERFORM pg_terminate_backend(pg_backend_pid()); PERFORM pg_sleep(60)",
        IS_UNAVAILABLE,
    ),
    ("NULL", "RETURN NULL", IS_INCONSISTENT),
    ("JSON's null", "RETURN 'null'", IS_INCONSISTENT),
    ("an empty object", "RETURN '{}'", IS_INCONSISTENT),
    ("an empty list", "RETURN '[]'", IS_INCONSISTENT),
    (
        "a missing queue list",
        "RETURN d - 'lanes'",
        IS_INCONSISTENT,
    ),
    (
        "a missing step count",
        "RETURN d - 'steps'",
        IS_INCONSISTENT,
    ),
    (
        "a missing list of busy workers",
        "RETURN d - 'busy'",
        IS_INCONSISTENT,
    ),
    (
        "an empty queue list",
        "RETURN d || '{\"lanes\": []}'",
        IS_INCONSISTENT,
    ),
    (
        "an incomplete queue list",
        "RETURN d #- '{lanes,0}'",
        IS_INCONSISTENT,
    ),
    (
        "a target that lacks a deadline",
        "RETURN d #- '{lanes,0,due,0}'",
        IS_INCONSISTENT,
    ),
    (
        "a target without regions",
        "RETURN jsonb_set(d, '{lanes,0,regions}', '[]')",
        IS_INCONSISTENT,
    ),
    (
        "more leased steps than steps",
        "RETURN jsonb_set(d, '{lanes,0,leased}', '99')",
        IS_INCONSISTENT,
    ),
    (
        "a negative number",
        "RETURN d || '{\"steps\": -1}'",
        IS_INCONSISTENT,
    ),
    (
        "a negative time",
        "RETURN jsonb_set(d, '{lanes,0,pace}', '{\"step\": -1, \"longest\": 1}')",
        IS_INCONSISTENT,
    ),
    (
        "an enormous number",
        "RETURN d || '{\"steps\": 1e30}'",
        IS_INCONSISTENT,
    ),
    (
        "an enormous but consistent number",
        "RETURN jsonb_set(d, '{lanes,0,due,0,1}', '9e18'::numeric::text::jsonb) || '{\"steps\": 9000000000000000001}'",
        IS_INCONSISTENT,
    ),
    (
        "a response from a former primary",
        "RETURN d || '{\"timeline\": 0}'",
        |error| error == BacklogError::FormerPrimary,
    ),
    (
        "a response from another ledger",
        "RETURN d || '{\"ledger\": \"1-1\", \"lanes\": [], \"steps\": 0}'",
        |error| error == BacklogError::LedgerReplaced,
    ),
    (
        "an hour later",
        "RETURN d || jsonb_build_object('at', (d ->> 'at')::float8 + 3600, 'lanes', '[]'::jsonb, 'steps', 0)",
        |error| error == BacklogError::ClockJump,
    ),
    (
        "an hour earlier",
        "RETURN d || jsonb_build_object('at', (d ->> 'at')::float8 - 3600, 'lanes', '[]'::jsonb, 'steps', 0)",
        |error| error == BacklogError::ClockJump,
    ),
];

/// Creates a ledger with a small backlog. Also returns the number of valid samples that trigger a
/// scale-down.
async fn idle_ledger() -> (LedgerFixture, usize) {
    let fixture = LedgerFixture::new().await;
    let targets = [target("a", &[REGION]), target("b", &[REGION])];
    fixture
        .submit(&new_deletion("a@example.org"), &targets)
        .await;
    let scale_down_samples = PoolScaler::samples_until_scale_down(&fixture.postgres).await;
    assert!(
        scale_down_samples > 2,
        "a single sample must not trigger a scale-down"
    );
    let rename_original = "ALTER FUNCTION observer.demand() RENAME TO real_demand";
    fixture
        .superuser
        .batch_execute(rename_original)
        .await
        .unwrap();
    override_demand(&fixture.superuser, "RETURN d").await;
    (fixture, scale_down_samples)
}

/// Brings a scaler to within one sample of scaling down and runs `inject`. Asserts that the scaler
/// reports the expected error and keeps the pool's size, also for the first samples after
/// `recover`.
async fn assert_no_scale_down(
    fixture: &LedgerFixture,
    scale_down_samples: usize,
    case: &str,
    expected: ErrorMatcher,
    inject: impl AsyncFnOnce(),
    recover: impl AsyncFnOnce(),
) {
    let mut scaler = PoolScaler::default();
    for _ in 1..scale_down_samples {
        assert_eq!(
            scaler.tick(&fixture.postgres).await.error,
            None,
            "before {case}"
        );
    }
    assert_eq!(scaler.workers, Some(INITIAL_WORKERS));
    inject().await;
    let decision = scaler.tick(&fixture.postgres).await;
    let error = decision.error;
    assert!(error.is_some_and(expected), "{case}: {error:?}");
    assert_eq!(
        scaler.workers,
        Some(INITIAL_WORKERS),
        "scaled down by {case}"
    );
    recover().await;
    for _ in 1..scale_down_samples {
        scaler.tick(&fixture.postgres).await;
        assert_eq!(
            scaler.workers,
            Some(INITIAL_WORKERS),
            "scaled down right after {case}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn faulty_response_never_scales_pool_down() {
    with_timeout(async {
        let (fixture, scale_down_samples) = idle_ledger().await;
        let superuser = &fixture.superuser;
        let recover = async || override_demand(superuser, "RETURN d").await;
        for (case, body, expected) in FAULTY_RESPONSES {
            let inject = async || override_demand(superuser, body).await;
            assert_no_scale_down(&fixture, scale_down_samples, case, expected, inject, &recover).await;
        }
        // The ledger keeps returning the same valid response.
        let replay_response = async || {
            superuser.batch_execute("CREATE TABLE observer.once AS SELECT observer.real_demand() AS d")
                .await
                .unwrap();
            override_demand(superuser, "RETURN (SELECT o.d FROM observer.once o)").await;
        };
        replay_response().await;
        let mut scaler = PoolScaler::default();
        assert_eq!(scaler.tick(&fixture.postgres).await.error, None);
        for _ in 0..2 * scale_down_samples {
            assert_eq!(scaler.tick(&fixture.postgres).await.error, Some(BacklogError::Stale));
            assert_eq!(scaler.workers, Some(INITIAL_WORKERS));
        }
        // The function returns text, may not be executed, or does not exist.
        for (case, sql, expected) in [
            (
                "text",
                "DROP FUNCTION observer.demand(); \
                 CREATE FUNCTION observer.demand() RETURNS text LANGUAGE sql AS 'SELECT ''{}''::text'; \
                 GRANT EXECUTE ON FUNCTION observer.demand() TO \"rights-w-observer\"",
                IS_INCONSISTENT,
            ),
            (
                "a missing privilege",
                "REVOKE EXECUTE ON FUNCTION observer.demand() FROM PUBLIC, \"rights-w-observer\"",
                IS_UNAVAILABLE,
            ),
            ("no such function", "DROP FUNCTION observer.demand()", IS_UNAVAILABLE),
        ] {
            recover().await;
            let inject = async || superuser.batch_execute(sql).await.unwrap();
            assert_no_scale_down(&fixture, scale_down_samples, case, expected, inject, &recover).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_server_never_scales_pool_down() {
    with_timeout(async {
        let (fixture, scale_down_samples) = idle_ledger().await;
        let postgres = &fixture.postgres;
        let kill = async || postgres.kill();
        let recover = async || postgres.start_process().await;
        assert_no_scale_down(
            &fixture,
            scale_down_samples,
            "a killed server",
            IS_UNAVAILABLE,
            kill,
            recover,
        )
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the query timeout"]
async fn frozen_server_never_scales_pool_down() {
    with_timeout(async {
        let (fixture, scale_down_samples) = idle_ledger().await;
        let postgres = &fixture.postgres;
        let freeze = async || postgres.signal(Signal::SIGSTOP);
        let recover = async || postgres.signal(Signal::SIGCONT);
        assert_no_scale_down(
            &fixture,
            scale_down_samples,
            "a frozen server",
            IS_UNAVAILABLE,
            freeze,
            recover,
        )
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_observer_and_gateway_can_read_demand() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        for (ledger_role, allowed) in [
            (Role::Observer, true),
            (Role::Gateway, true),
            (Role::Worker, false),
        ] {
            let sample = DemandClient::default()
                .read(fixture.postgres.connect_primary("w", ledger_role))
                .await;
            assert_eq!(sample.is_ok(), allowed, "{ledger_role:?}: {sample:?}");
        }
    })
    .await;
}
