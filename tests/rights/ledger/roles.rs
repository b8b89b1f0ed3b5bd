//! Tests the ledger's PostgreSQL roles: each authenticates by certificate and can call only its own
//! functions.

use domicile::api::names::rights::{Role, database, owner, role};
use domicile::ledger::LedgerError;
use tokio_postgres::Client;

use super::fixture::*;
use crate::postgres_server::PORT;
use crate::psql::psql;
use crate::servers::TestCa;
use crate::with_timeout;

const ROLE_SCHEMAS: [(Role, &str); 4] = [
    (Role::Gateway, "gateway"),
    (Role::Worker, "worker"),
    (Role::Observer, "observer"),
    (Role::Desk, "desk"),
];

/// Runs `sql` and returns its SQLSTATE, or `done` if it succeeds.
async fn sqlstate(client: &Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(_) => "done".to_owned(),
        Err(e) => e.code().unwrap().code().to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn role_can_call_only_its_own_functions() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let superuser = fixture.create_ledger("con-sumers").await;
        fixture.create_ledger("other").await;
        let query_strings = async |sql: &str| -> Vec<String> {
            let rows = superuser.query(sql, &[]).await.unwrap();
            rows.iter().map(|r| r.get(0)).collect()
        };
        let tables = query_strings(
            "SELECT c.oid::regclass::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
             WHERE relkind IN ('r', 'v', 'm', 'p') AND nspname NOT IN ('pg_catalog', 'information_schema', 'pg_toast')",
        )
        .await;
        assert_eq!(tables.len(), include_str!("../../../src/ledger/schema.sql").matches("CREATE TABLE").count(), "{tables:?}");
        let functions = query_strings(
            "SELECT p.oid::regprocedure::text FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
             WHERE nspname NOT IN ('pg_catalog', 'information_schema')",
        )
        .await;
        assert!(functions.len() >= 15, "{functions:?}");
        // The owner role, which cannot log in, owns every object, and every function pins its
        // `search_path`.
        let violations = query_strings(
            "SELECT relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
             WHERE nspname IN ('ledger', 'gateway', 'worker', 'observer', 'desk', 'staff', 'shared') \
             AND pg_get_userbyid(relowner) <> 'rights-con-sumers-owner' \
             UNION ALL SELECT proname::text FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
             WHERE nspname IN ('ledger', 'gateway', 'worker', 'observer', 'desk', 'staff', 'shared') \
             AND (pg_get_userbyid(proowner) <> 'rights-con-sumers-owner' \
                  OR (prosecdef OR prosqlbody IS NULL) AND NOT EXISTS (SELECT FROM unnest(proconfig) c WHERE c LIKE 'search_path=pg_catalog, pg_temp'))",
        )
        .await;
        assert_eq!(violations, Vec::<String>::new());

        for (ledger_role, schema) in ROLE_SCHEMAS {
            let name = role("con-sumers", ledger_role);
            let session = fixture
                .connect(&database("con-sumers"), &name, &name)
                .await
                .unwrap();
            for table in &tables {
                for sql in [
                    format!("SELECT count(*) FROM {table}"),
                    format!("SELECT FROM {table} FOR UPDATE"),
                    format!("DELETE FROM {table}"),
                    format!("TRUNCATE {table}"),
                    format!("INSERT INTO {table} DEFAULT VALUES"),
                    format!("COPY {table} TO STDOUT"),
                ] {
                    assert_eq!(sqlstate(&session, &sql).await, "42501", "{name}: {sql}");
                }
            }
            let executable: Vec<String> = superuser
                .query(
                    "SELECT p.oid::regprocedure::text FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
                     WHERE nspname NOT IN ('pg_catalog', 'information_schema') \
                     AND has_function_privilege($1::text, p.oid, 'EXECUTE')",
                    &[&name],
                )
                .await
                .unwrap()
                .iter()
                .map(|r| r.get(0))
                .collect();
            // A gateway may also call the observer's functions.
            let is_allowed = |sql: &str| {
                sql.contains(&format!("{schema}."))
                    || ledger_role == Role::Gateway && sql.contains("observer.")
                    || matches!(ledger_role, Role::Gateway | Role::Desk) && sql.contains("staff.")
            };
            let expected_functions: Vec<String> = functions
                .iter()
                .filter(|f| is_allowed(f) || f.starts_with("shared."))
                .cloned()
                .collect();
            assert_eq!(sorted(executable), sorted(expected_functions), "{name}");
            for sql in [
                "SELECT gateway.view('00000000-0000-7000-8000-000000000000')",
                "SELECT * FROM worker.claim_steps('t', 'r', 'erase', 'w', 1, 1, NULL)",
                "SELECT worker.purge_closed_requests(1, 1)",
                "SELECT observer.census()",
                "SELECT worker.report_batch_stats('t', 'r', 1, 1, 1, 1)",
                "SELECT observer.demand()",
                "SELECT desk.view('00000000-0000-7000-8000-000000000000')",
            ] {
                let expected = if is_allowed(sql) { "done" } else { "42501" };
                assert_eq!(sqlstate(&session, sql).await, expected, "{name}: {sql}");
            }
            for sql in [
                "SELECT ledger.close_requests('{}', 'closed')".to_owned(),
                "CREATE TABLE public.t ()".to_owned(),
                "CREATE TEMP TABLE t ()".to_owned(),
                "CREATE SCHEMA s".to_owned(),
                format!("SET ROLE \"{}\"", owner("con-sumers")),
                "ALTER FUNCTION gateway.view(uuid) SECURITY INVOKER".to_owned(),
                "SELECT pg_read_file('PG_VERSION')".to_owned(),
                "COPY (SELECT 1) TO PROGRAM 'true'".to_owned(),
            ] {
                assert_eq!(sqlstate(&session, &sql).await, "42501", "{name}: {sql}");
            }
            // The role cannot connect to another workflow's ledger.
            let other = fixture.connect(&database("other"), &name, &name).await;
            assert_eq!(other.err().unwrap().code().unwrap().code(), "42501");
        }
        let as_owner = fixture
            .connect(
                &database("con-sumers"),
                &owner("con-sumers"),
                &role("con-sumers", Role::Gateway),
            )
            .await;
        assert!(as_owner.is_err(), "the owner role cannot log in");
    })
    .await;
}

fn sorted(mut list: Vec<String>) -> Vec<String> {
    list.sort();
    list
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn role_authenticates_only_with_its_own_certificate() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let gateway = role("w", Role::Gateway);
        let db = database("w");
        assert!(fixture.connect(&db, &gateway, &gateway).await.is_ok());
        // Try another role's certificate, a certificate from another CA, and no certificate.
        let worker = role("w", Role::Worker);
        let rejected = fixture.connect(&db, &gateway, &worker).await.err().unwrap();
        assert_eq!(rejected.code().unwrap().code(), "28000");
        TestCa::new().write_tls_secret(&fixture.path("foreign"), &gateway);
        assert!(fixture.connect(&db, &gateway, "foreign").await.is_err());
        let password_conninfo = format!(
            "host={} port={PORT} user={gateway} password=x dbname={db} sslmode=require",
            fixture.address
        );
        let rejected = psql(&password_conninfo, "SELECT 1", "").await.unwrap_err();
        assert!(rejected.contains("certificate"), "{rejected}");
        let plaintext_conninfo = password_conninfo.replace("sslmode=require", "sslmode=disable");
        let rejected = psql(&plaintext_conninfo, "SELECT 1", "").await.unwrap_err();
        assert!(rejected.contains("pg_hba.conf rejects"), "{rejected}");
    })
    .await;
}

/// If the setting came later, the instance manager would have to terminate the worker's sessions to apply it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_worker_role_tracks_function_calls_from_first_session() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.superuser("postgres").await;
        let settings = "SELECT rolname::text, rolconfig FROM pg_roles WHERE rolname LIKE 'rights-w-%' AND 'track_functions=all' = ANY (rolconfig)";
        let row = superuser.query_one(settings, &[]).await.unwrap();
        assert_eq!(row.get::<_, String>(0), role("w", Role::Worker));
        assert_eq!(row.get::<_, Vec<String>>(1), ["track_functions=all", "session_replication_role=origin", "track_counts=on"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn role_setup_is_idempotent_and_reverts_drift() {
    with_timeout(async {
        // An automatic ANALYZE would consume a transaction ID.
        let fixture = PostgresFixture::with_ledger("w", &[("autovacuum", "off")]).await;
        let superuser = fixture.superuser("postgres").await;
        let xid = async || -> i64 {
            let row = superuser
                .query_one("SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint", &[])
                .await
                .unwrap();
            row.get(0)
        };
        let before = xid().await;
        domicile::ledger::roles::ensure_roles_and_database(&superuser, "w", true)
            .await
            .unwrap();
        assert_eq!(xid().await, before, "an up-to-date setup writes nothing");
        superuser.batch_execute(
            "ALTER ROLE \"rights-w-worker\" SUPERUSER PASSWORD 'x'; ALTER ROLE \"rights-w-owner\" LOGIN; \
             REVOKE domicile_rights FROM \"rights-w-worker\"",
        )
        .await
        .unwrap();
        fixture.create_ledger("w").await;
        let row = superuser
            .query_one(
                "SELECT bool_or(rolsuper OR rolpassword IS NOT NULL), bool_or(rolcanlogin AND rolname LIKE '%owner'), \
                 bool_and(pg_has_role(oid, 'domicile_rights', 'member') OR rolname LIKE '%owner') \
                 FROM pg_authid WHERE rolname LIKE 'rights-w-%'",
                &[],
            )
            .await
            .unwrap();
        assert_eq!(
            (row.get::<_, bool>(0), row.get::<_, bool>(1), row.get::<_, bool>(2)),
            (false, false, true)
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_privilege_is_reported_as_sqlstate_only() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let rejected = fixture
            .ledger("w", Role::Observer)
            .get_request(uuid::Uuid::nil())
            .await;
        assert_eq!(rejected, Err(LedgerError::Rejected("42501".to_owned())));
    })
    .await;
}
