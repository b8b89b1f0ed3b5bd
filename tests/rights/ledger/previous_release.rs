//! The gateways, desks, workers and operators of the previous release, which use the current schema
//! during a rolling upgrade. Their statements take a request's number, as in `released_ledgers`.

use std::cell::Cell;
use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, database, role};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, Statement};

use super::fixture::{PREVIOUS_SCHEMA, PostgresFixture, Session};
use super::released_ledgers::{erase_sql, publish_targets_sql, submit_sql};
use crate::with_timeout;

/// The settings with which the clients connect.
const SESSION_SQL: &str = "SET search_path = pg_catalog; SET statement_timeout = '30s'; SET lock_timeout = '10s'; SET jit = off";

/// The SQL functions that commit ed2431e3 calls.
const CALLED_FUNCTIONS: &str = "\
    desk.act desk.act_in_bulk desk.act_on_finding desk.audit_page desk.closed_page desk.compliance_metrics desk.data_map \
    desk.export_chunks desk.find_by_id_suffix desk.finish_with_omissions desk.list_assignees desk.log_download \
    desk.log_identifier_access desk.log_review desk.open_page desk.overview desk.rate_limited_users desk.read_export \
    desk.read_identifiers desk.register desk.reset_rate_limit desk.sample desk.search desk.search_results desk.submit_requests \
    desk.task_page desk.view gateway.act gateway.act_tracked gateway.audit_page gateway.check_code gateway.code_delay \
    gateway.confirm_portal_download gateway.count_portal_opt_out gateway.export_chunks gateway.finish_portal_download \
    gateway.list_closed gateway.list_open gateway.log_portal_download gateway.look_up_keys gateway.queue_code gateway.read_export \
    gateway.register_hash_key gateway.register_identifiers gateway.released_chunks gateway.report_missing_holds gateway.retire \
    gateway.revoke_dead_links gateway.submit_requests gateway.verified_address gateway.view observer.adopt observer.adopt_operations \
    observer.are_keys_pinned observer.census observer.demand observer.head observer.omissions observer.pin_keys observer.rules_digests \
    observer.sign observer.sign_for_cluster observer.targets shared.content_scans shared.require_pinned_keys shared.version \
    staff.add_note staff.assign staff.assigned_requests staff.case_files staff.complete_tasks staff.confirm_targets \
    staff.decide_retention staff.enter_correction staff.export_queue staff.has_any_identifier staff.hold_identifiers staff.legal_holds \
    staff.log_access staff.log_hold_access staff.place_hold staff.record_consent staff.record_exception staff.release_hold \
    staff.request_key staff.request_scans staff.review_hold staff.select_accounts staff.tasks staff.upload_export staff.use_hash_key \
    worker.backfill_outcome_keys worker.claim_codes worker.claim_contacts worker.claim_letters worker.claim_scan worker.claim_steps \
    worker.close_unreadable_requests worker.complete_export worker.confirm_erasures worker.expire_exports worker.find_partial_erasure \
    worker.finish_codes worker.finish_notices worker.finish_resolutions worker.finish_scan worker.finish_steps worker.held_deletions \
    worker.held_subjects worker.held_subjects_digest worker.list_erased worker.outdated_hold_keys worker.publish_acceptances \
    worker.publish_data_map worker.publish_operations worker.publish_targets worker.purge_closed_requests worker.purge_verifications \
    worker.renew worker.replace_contacts worker.replace_hold_key worker.report_batch_stats worker.report_findings worker.report_system \
    worker.report_target_health worker.resolution_state worker.resolve_holds worker.resume_blocked_requests worker.retry_failed_steps \
    worker.sample_load worker.save_scan worker.store_export_chunk worker.track_responses worker.unresolved_holds";

/// Returns the names and types of a query's columns.
async fn result_columns(client: &Client, sql: &str) -> Vec<(String, Type)> {
    let prepared = client.prepare(sql).await;
    let statement = prepared.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    let columns = statement.columns().iter();
    columns
        .map(|column| (column.name().to_owned(), column.type_().clone()))
        .collect()
}

/// A function may gain parameters with defaults. Other result columns would break the clients'
/// prepared statements, and the calls that wait at the migration's gate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn called_functions_keep_their_arguments_and_results() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let mut superuser = fixture.create_ledger_at_version("w", PREVIOUS_SCHEMA).await;
        let mut calls = Vec::new();
        for function in CALLED_FUNCTIONS.split_whitespace() {
            let arguments = "SELECT array_to_string(ARRAY(SELECT 'NULL::' || unnest(proargtypes)::regtype), ', ') \
                FROM pg_proc WHERE oid = $1::text::regproc";
            let arguments: String = superuser.query_one(arguments, &[&function]).await.unwrap().get(0);
            let call = format!("SELECT * FROM {function}({arguments})");
            calls.push((result_columns(&superuser, &call).await, call));
        }
        fixture.upgrade(&mut superuser, "w", i32::try_from(PREVIOUS_SCHEMA).unwrap()).await;
        for (columns, call) in calls {
            assert_eq!(result_columns(&superuser, &call).await, columns, "{call}");
        }
    })
    .await;
}

/// Returns how long the ledger can hold a call before the client gives up, including its retries.
/// Any of a client's calls can be held, so the shortest limit counts.
fn call_timeout(client_role: Role) -> Duration {
    Duration::from_secs(match client_role {
        // Desk pages and opt-out lookups, which then fail with an HTTP error.
        Role::Desk | Role::Gateway => 3,
        // A worker then discards its results, and the steps run again.
        Role::Worker => 8,
        // Gateways serve the observer's counts like their other reads.
        Role::Observer => 10,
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
    /// Connects the clients of the previous release.
    pub async fn connect_all(fixture: &PostgresFixture) -> Vec<Self> {
        let gateway = vec![
            submit_sql(PREVIOUS_SCHEMA, 1) + " AND (SELECT staff.use_hash_key('key'))",
            "SELECT gateway.view(md5($1::text)::uuid)".to_owned(),
            "SELECT gateway.look_up_keys(ARRAY[sha256($1::text::bytea)], NULL, 'key', '{customerId,email}')".to_owned(),
        ];
        let desk = vec![
            "SELECT desk.task_page('{approve,carry-out}', '-infinity', md5('')::uuid, 50, 1000)"
                .to_owned(),
            "SELECT desk.view(md5(($1 - 1)::text)::uuid)".to_owned(),
            "SELECT desk.log_identifier_access(md5(($1 - 1)::text)::uuid, 'ada')".to_owned(),
        ];
        let maintenance = vec![
            publish_targets_sql(PREVIOUS_SCHEMA),
            "SELECT worker.purge_closed_requests(24, 100)".to_owned(),
            "SELECT worker.report_batch_stats('a', 'here', 1, 1, 1, 1)".to_owned(),
            "SELECT worker.report_findings('a', 'here', 'r', '[]')".to_owned(),
            "SELECT letter FROM worker.claim_letters(1, true)".to_owned(),
            "SELECT * FROM worker.sample_load()".to_owned(),
        ];
        let observer = vec!["SELECT observer.census() || observer.omissions()".to_owned()];
        let mut plans = vec![(Role::Gateway, 80, gateway); 4];
        plans.extend([
            (Role::Worker, 100, vec![erase_sql(PREVIOUS_SCHEMA, "a", 5)]),
            (Role::Worker, 100, vec![erase_sql(PREVIOUS_SCHEMA, "b", 5)]),
            (Role::Worker, 1_000, maintenance),
            (Role::Desk, 200, desk),
            (Role::Observer, 2_000, observer),
        ]);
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
                call_timeout: call_timeout(client_role),
                longest_call: Cell::default(),
                statements,
            });
        }
        clients
    }

    /// Makes each of the client's calls once. A gateway submits the request `number`.
    pub async fn run_round(&self, number: i64) -> Result<(), Error> {
        for (position, statement) in self.statements.iter().enumerate() {
            let started = Instant::now();
            let mut result = self.session.execute(statement, &[&number]).await;
            // A gateway repeats a submission after a serialization failure.
            let code = result.as_ref().err().and_then(Error::code);
            let is_submission = self.role == Role::Gateway && position == 0;
            if is_submission && code == Some(&SqlState::T_R_SERIALIZATION_FAILURE) {
                result = self.session.execute(statement, &[&number]).await;
            }
            result?;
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
