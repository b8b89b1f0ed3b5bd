//! Tests that closed requests and leased or backed-off steps do not slow the ledger down. Cost is
//! measured in rows read, not in time.

use domicile::api::names::rights::Role;
use domicile::ledger::demand::DemandClient;
use domicile::ledger::desk::{AssigneeFilter, ClosedFilter, OpenFilter, TaskKind};
use domicile::requests::model::RequestState;
use tokio_postgres::Client;

use super::fixture::*;
use crate::with_timeout;

/// Inserts open requests whose steps are leased, backing off or ready, and closed requests. Writes
/// to the tables directly, because only the queries are under test.
pub async fn seed_requests(superuser: &Client, leased: u32, waiting: u32, ready: u32, closed: u32) {
    superuser
        .batch_execute(&seed_sql(leased, waiting, ready, closed))
        .await
        .unwrap();
}

pub fn seed_sql(leased: u32, waiting: u32, ready: u32, closed: u32) -> String {
    let open = leased + waiting + ready;
    format!(
        "SET synchronous_commit = off; \
         INSERT INTO ledger.queue (target, regions) VALUES ('crm', '{{here}}'), ('cache', '{{here}}'); \
         INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, answer_by, subject, idempotency, \
             content, epoch, wrapped_key, ciphertext, names, hashes) \
         SELECT ('00000000-0000-7000-8000-' || lpad(to_hex(n), 12, '0'))::uuid, 'deletion', '{{eu-gdpr}}', 'api', 'open', \
             now(), now() + interval '30 days' + n * interval '1 ms', sha256(n::text::bytea), sha256(n::text::bytea), \
             sha256('x'), current_date - n % 3, decode(repeat('ab', 61), 'hex'), decode(repeat('cd', 93), 'hex'), \
             '{{email}}', sha256(n::text::bytea) \
         FROM generate_series(1, {open}) n; \
         INSERT INTO ledger.step (request, queue, state, deadline, received_at, due_at, lease, worker, attempts, failures, last_failure) \
         SELECT id, 1, CASE WHEN n <= {leased} THEN 'leased' WHEN n <= {leased} + {waiting} THEN 'waiting' ELSE 'ready' END, \
             deadline, received_at, CASE WHEN n <= {leased} + {waiting} THEN now() + interval '1 hour' END, \
             CASE WHEN n <= {leased} THEN gen_random_uuid() END, CASE WHEN n <= {leased} THEN 'w' END, 1, \
             CASE WHEN n > {leased} AND n <= {leased} + {waiting} THEN 1 ELSE 0 END, 'unreachable' \
         FROM (SELECT *, row_number() OVER (ORDER BY id) AS n FROM ledger.request) r; \
         INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, submitted_at, answer_by, subject, \
             idempotency, content, closed_at, steps) \
         SELECT ('00000000-0000-7000-9000-' || lpad(to_hex(n), 12, '0'))::uuid, 'deletion', '{{eu-gdpr}}', 'api', 'closed', \
             now() - interval '1 year', now() - interval '1 year', now() - interval '11 months', sha256(n::text::bytea), \
             sha256(('c' || n)::bytea), sha256('x'), now() - interval '1 year' + n * interval '1 s', \
             '[{{\"target\": \"crm\", \"regions\": [\"here\"], \"state\": \"done\", \"attempts\": 1, \"failures\": 0, \
                \"outcome\": {{\"outcome\": \"absent\"}}, \"evidence\": {{\"rows\": 3}}}}]' \
         FROM generate_series(1, {closed}) n; \
         RESET synchronous_commit"
    )
}

/// Fills the search index. It is separate from `seed_requests`, because ledgers of earlier releases
/// lack the table.
const SEED_SEARCH_HASHES_SQL: &str = "INSERT INTO ledger.subject_index (request, search_hash) SELECT id, substring(hashes FOR 16) FROM ledger.request";

/// Makes every thousandth request an appeal, and gives the open ones among them an assignee and a
/// legal hold.
const SEED_CASEWORK_SQL: &str = "\
    UPDATE ledger.request SET assignee = 'ada' WHERE ('x' || right(id::text, 8))::bit(32)::int % 1000 = 0; \
    INSERT INTO ledger.appeal (request, original, original_deciders) \
    SELECT id, id, '{}' FROM (SELECT id FROM ledger.request UNION ALL SELECT id FROM ledger.closed) r \
    WHERE ('x' || right(id::text, 8))::bit(32)::int % 1000 = 0; \
    INSERT INTO ledger.legal_hold (id, basis, excluded_targets, review_by, placed_by, hashes, key_fingerprint, content, spellings) \
    SELECT id, 'other', '{}', current_date, 'ada', ARRAY[substring(hashes FOR 16)], '', '', '' FROM ledger.request WHERE assignee = 'ada'; \
    SELECT ledger.park_steps(ARRAY(SELECT id FROM ledger.legal_hold), '{1}')";

/// Reports that the erasures of the aggregated claims are done.
const FINISH_CALL: &str = "worker.finish_steps(array_agg(jsonb_populate_record(NULL::worker.step_result, jsonb_build_object( \
    'request', request, 'queue', queue, 'lease', lease, 'status', 'done', 'outcome', 'absent', 'evidence', '{\"rows\": 1}'::jsonb))))";

/// Runs `sql` in a transaction that is rolled back. Returns each table's name, sequential scans and
/// rows read.
async fn measure_table_access(superuser: &mut Client, sql: &str) -> Vec<(String, i64, i64)> {
    let stats_sql = "SELECT relname::text, coalesce(seq_scan, 0), coalesce(seq_tup_read, 0) + coalesce(idx_tup_fetch, 0) \
         FROM pg_stat_xact_user_tables WHERE schemaname = 'ledger' ORDER BY 1";
    let transaction = superuser.transaction().await.unwrap();
    // The counters include earlier transactions until their statistics are flushed, so take the
    // difference.
    let before = transaction.query(stats_sql, &[]).await.unwrap();
    transaction.batch_execute(sql).await.unwrap();
    let after = transaction.query(stats_sql, &[]).await.unwrap();
    transaction.rollback().await.unwrap();
    let counter = |row: &tokio_postgres::Row, column: usize| row.get::<_, i64>(column);
    before
        .iter()
        .zip(&after)
        .map(|(b, a)| {
            (
                a.get(0),
                counter(a, 1) - counter(b, 1),
                counter(a, 2) - counter(b, 2),
            )
        })
        .collect()
}

fn table_stats<'a>(stats: &'a [(String, i64, i64)], table: &str) -> &'a (String, i64, i64) {
    stats.iter().find(|t| t.0 == table).unwrap()
}

/// A ledger is usually almost empty when a spike begins, and the workers' sessions keep their plans
/// until the next ANALYZE.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_plans_from_almost_empty_ledger_do_not_scan_backlog() {
    with_timeout(async {
        let batch_sql = format!(
            "SELECT worker.renew(array_agg(request), array_agg(queue), array_agg(lease), 30), {FINISH_CALL} \
             FROM worker.claim_steps('crm', 'here', 'erase', 'w', 10, 30, NULL)"
        );
        const BACKLOG_SQL: &str = "WITH added AS ( \
                 INSERT INTO ledger.request (id, kind, regimes, channel, state, received_at, answer_by, subject, content, epoch, \
                     wrapped_key, ciphertext, names, hashes) \
                 SELECT gen_random_uuid(), kind, regimes, channel, state, received_at, answer_by, subject, content, epoch, \
                     wrapped_key, ciphertext, names, hashes FROM ledger.request, generate_series(1, 1000) RETURNING *) \
             INSERT INTO ledger.step (request, queue, state, deadline, received_at) SELECT id, 1, 'ready', deadline, received_at FROM added";
        let fixture = PostgresFixture::with_ledger("w", &[("autovacuum", "off")]).await;
        let mut superuser = fixture.ledger_superuser("w").await;
        seed_requests(&superuser, 0, 0, 1, 0).await;
        superuser.batch_execute("ANALYZE ledger.request, ledger.step, ledger.closed").await.unwrap();
        // PostgreSQL caches a plan after five executions.
        for _ in 0..7 {
            measure_table_access(&mut superuser.client, &batch_sql).await;
        }
        superuser.batch_execute(BACKLOG_SQL).await.unwrap();
        let stats = measure_table_access(&mut superuser.client, &batch_sql).await;
        for table in ["request", "step"] {
            assert!((10..200).contains(&table_stats(&stats, table).2), "{stats:?}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_do_not_scan_closed_leased_or_backed_off_rows() {
    with_timeout(async {
        // An automatic ANALYZE would change the query plans.
        let fixture = PostgresFixture::with_ledger("w", &[("autovacuum", "off")]).await;
        let mut superuser = fixture.ledger_superuser("w").await;
        seed_requests(&superuser, 20_000, 20_000, 10_000, 50_000).await;
        superuser.batch_execute(SEED_SEARCH_HASHES_SQL).await.unwrap();
        superuser.batch_execute("SELECT worker.track_responses(1, true)").await.unwrap();
        let id_literal = "'00000000-0000-7000-8000-000000000001'";
        let submit_sql = format!(
            "SELECT * FROM gateway.submit_requests( \
                 ARRAY(SELECT jsonb_populate_record(NULL::shared.submission, to_jsonb(s)) FROM ( \
                     SELECT id, 'deletion' kind, ARRAY['eu-gdpr'] regimes, 'api' channel, now() received_at, now() answer_by, \
                         sha256('a') subject_hash, sha256(key::bytea) idempotency_hash, sha256('x') content_hash, current_date key_epoch, \
                         repeat('k', 61)::bytea wrapped_key, repeat('s', 93)::bytea ciphertext, ARRAY['email'] AS names, \
                         sha256('a') exact_hashes, ARRAY[substring(sha256('a') FOR 16)] search_hashes \
                     FROM (VALUES ('00000000-0000-7000-8000-ffffffffffff', 'new'), ({id_literal}, '1')) given (id, key)) s), \
                 ARRAY(SELECT jsonb_populate_record(NULL::shared.target, to_jsonb(t)) FROM ( \
                     SELECT name, ARRAY['here'] regions, ARRAY['erase', 'export'] operations FROM unnest(ARRAY['crm', 'cache']) name) t), NULL)"
        );
        let finish_sql = format!("SELECT {FINISH_CALL} FROM public.held");
        // Run before and after ANALYZE: a plan that was made for empty tables must not persist.
        for analyzed in [false, true] {
            if analyzed {
                superuser.batch_execute("ANALYZE ledger.request, ledger.step, ledger.closed").await.unwrap();
            }
            superuser.batch_execute(
                "DROP TABLE IF EXISTS public.held; \
                 CREATE TABLE public.held AS SELECT * FROM worker.claim_steps('crm', 'here', 'erase', 'w', 50, 3600, NULL)",
            )
            .await
            .unwrap();
            for (case, sql, request, step, closed) in [
                ("claim", "SELECT * FROM worker.claim_steps('crm', 'here', 'erase', 'w', 50, 30, NULL)", 60, 160, 0),
                ("empty claim", "SELECT * FROM worker.claim_steps('cache', 'here', 'erase', 'w', 50, 30, NULL)", 0, 0, 0),
                // With response tracking, each of the 50 requests reads back its own closed row.
                ("finish", &finish_sql, 300, 300, 50),
                ("submit", &submit_sql, 20, 10, 10),
                ("read", &format!("SELECT gateway.view({id_literal})"), 2, 2, 1),
                ("withdraw", &format!(r#"SELECT gateway.act({id_literal}, 'ben', '{{"act": "withdraw"}}')"#), 5, 10, 1),
                (
                    "list",
                    "SELECT * FROM gateway.list_open('{awaiting-approval,open}', 'infinity', '-infinity', \
                     '00000000-0000-0000-0000-000000000000', 50)",
                    120,
                    120,
                    0,
                ),
                (
                    "list closed requests",
                    "SELECT * FROM gateway.list_closed('closed', now() - interval '364 days 20 hours', \
                     '00000000-0000-0000-0000-000000000000', 50)",
                    0,
                    0,
                    60,
                ),
                (
                    "list tasks",
                    "SELECT desk.task_page('{approve,nobody-found,carry-out,hand-over,file-again,acknowledge,respond}', '-infinity', \
                     '00000000-0000-0000-0000-000000000000', 50, 1000)",
                    0,
                    0,
                    0,
                ),
                (
                    "list at the desk",
                    "SELECT desk.open_page('{awaiting-approval,open,in-review,ready}', NULL, 'infinity', '-infinity', \
                     '00000000-0000-0000-0000-000000000000', 50)",
                    150,
                    120,
                    0,
                ),
                (
                    "list of corrections",
                    "SELECT desk.open_page('{open,in-review}', 'correction', 'infinity', '-infinity', \
                     '00000000-0000-0000-0000-000000000000', 50)",
                    0,
                    0,
                    0,
                ),
                (
                    "list recently closed requests",
                    "SELECT desk.closed_page('{closed,withdrawn}', NULL, 'infinity', 'ffffffff-ffff-ffff-ffff-ffffffffffff', 50, 50)",
                    0,
                    0,
                    110,
                ),
                (
                    "list closed corrections",
                    "SELECT desk.closed_page('{closed,withdrawn}', 'correction', 'infinity', 'ffffffff-ffff-ffff-ffff-ffffffffffff', 50, 50)",
                    0,
                    0,
                    0,
                ),
                (
                    "register page",
                    "SELECT desk.register('-infinity', 'infinity', '00000000-0000-0000-0000-000000000000', 50)",
                    150,
                    120,
                    60,
                ),
                // Every count stops at the limit, however many requests there are.
                ("overview", "SELECT desk.overview(8, 100)", 1_000, 0, 1_000),
                ("search for a subject", "SELECT desk.search(ARRAY[sha256('7')], 'ada')", 0, 0, 0),
                // This skips over leased steps. In practice, few leases end later than the backoff
                // of a waiting step.
                ("retry failed steps", "SELECT worker.retry_failed_steps('crm', 100)", 0, 20_400, 0),
                ("close unreadable requests, none match", "SELECT worker.close_unreadable_requests(NULL, now() - interval '9 days', 100)", 0, 0, 0),
                ("close unreadable requests of an unused epoch", "SELECT worker.close_unreadable_requests(current_date - 9, now(), 100)", 0, 0, 0),
                // Four reads per request, and one per group of equal outcomes and times.
                ("purge", "SELECT worker.purge_closed_requests(11, 100)", 0, 0, 405),
                ("purge, none match", "SELECT worker.purge_closed_requests(24, 100)", 0, 0, 0),
            ] {
                let stats = measure_table_access(&mut superuser.client, sql).await;
                for (table, max_rows) in [("request", request), ("step", step), ("closed", closed)] {
                    let (_, scans, rows) = table_stats(&stats, table);
                    assert_eq!(*scans, 0, "{case} scans {table} (analyzed: {analyzed})");
                    assert!(*rows <= max_rows, "{case} touches {rows} rows of {table} (analyzed: {analyzed})");
                }
            }
            // The counts read all open requests and no closed ones.
            let stats = measure_table_access(&mut superuser.client, "SELECT observer.census()").await;
            assert_eq!((table_stats(&stats, "closed").1, table_stats(&stats, "closed").2), (0, 0));
            assert!(table_stats(&stats, "step").2 <= 110_000);
        }
        let counts = fixture.ledger("w", Role::Observer).counts().await.unwrap();
        assert_eq!((counts.open(), counts.epochs.len()), (50_000, 3));
        let crm = &counts.steps[0];
        assert_eq!((crm.leased, crm.waiting, crm.ready), (20_100, 20_000, 9_900));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_a_deletion_finds_the_subjects_export_by_index() {
    with_timeout(async {
        let finish_sql = format!("SELECT {FINISH_CALL} FROM worker.claim_steps('crm', 'here', 'erase', 'w', 50, 30, NULL)");
        let fixture = PostgresFixture::with_ledger("w", &[("autovacuum", "off")]).await;
        let mut superuser = fixture.ledger_superuser("w").await;
        seed_requests(&superuser, 0, 0, 5_000, 0).await;
        superuser.batch_execute(SEED_SEARCH_HASHES_SQL).await.unwrap();
        let add_exports = "UPDATE ledger.request SET kind = 'access' WHERE id > '00000000-0000-7000-8000-000000000800'";
        for setup in [add_exports, "ANALYZE"] {
            superuser.batch_execute(setup).await.unwrap();
            let stats = measure_table_access(&mut superuser.client, &finish_sql).await;
            for (table, expected) in [("request", 50..=500), ("subject_index", 50..=100)] {
                let (_, scans, rows) = table_stats(&stats, table);
                assert!(*scans == 0 && expected.contains(rows), "{stats:?}");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_filters_read_only_the_requests_that_can_match() {
    with_timeout(async {
        // An automatic ANALYZE would change the query plans.
        let fixture = PostgresFixture::with_ledger("w", &[("autovacuum", "off")]).await;
        let mut superuser = fixture.ledger_superuser("w").await;
        seed_requests(&superuser, 0, 0, 20_000, 20_000).await;
        superuser.batch_execute(SEED_SEARCH_HASHES_SQL).await.unwrap();
        let open = |filter| format!("desk.open_page('{{open,ready}}', NULL, 'infinity', '-infinity', gen_random_uuid(), 15, {filter})");
        let closed = "desk.closed_page('{closed}', NULL, 'infinity', gen_random_uuid(), 15, 15, only_appeals => true) -> 'entries'";
        for setup in [SEED_CASEWORK_SQL, "ANALYZE"] {
            superuser.batch_execute(setup).await.unwrap();
            for (list, length) in [
                (open("user_name => 'ada'"), 15),
                (open("user_name => 'ben'"), 0),
                (open("only_unassigned => true"), 15),
                (open("only_on_hold => true"), 15),
                (open("only_appeals => true"), 15),
                (open("only_unassigned => true, only_on_hold => true"), 0),
                (closed.to_owned(), 15),
                ("desk.list_assignees(200)".to_owned(), 1),
            ] {
                let sql = format!("SELECT jsonb_array_length({list})");
                assert_eq!(superuser.query_one(&sql, &[]).await.unwrap().get::<_, i32>(0), length, "{list}");
                let stats = measure_table_access(&mut superuser.client, &sql).await;
                for table in ["request", "step", "closed", "subject_index"] {
                    let (_, scans, rows) = table_stats(&stats, table);
                    assert!(*scans == 0 && *rows <= 120, "{list}: {scans} scans and {rows} rows of {table}");
                }
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counts_read_only_a_few_contacts_per_epoch() {
    with_timeout(async {
        // An automatic ANALYZE would change the query plans.
        let fixture = PostgresFixture::with_ledger("w", &[("autovacuum", "off")]).await;
        let mut superuser = fixture.ledger_superuser("w").await;
        // The keys of three days are in use. All contacts of the oldest day have expired.
        let contacts = "INSERT INTO ledger.contact (request, due_at, expires_at, epoch, wrapped_key, ciphertext, encrypted_at) \
             SELECT gen_random_uuid(), now(), now() + (1.5 - n % 3) * interval '1 day', current_date - n % 3, \
                 repeat('k', 61)::bytea, repeat('s', 93)::bytea, now() \
             FROM generate_series(1, 10000) n";
        for setup in [contacts, "ANALYZE ledger.contact"] {
            superuser.batch_execute(setup).await.unwrap();
            let stats = measure_table_access(&mut superuser.client, "SELECT observer.census()").await;
            let (_, scans, rows) = table_stats(&stats, "contact");
            assert!(*scans == 0 && *rows <= 20, "{scans} scans, {rows} rows");
        }
        let counts = fixture.ledger("w", Role::Observer).counts().await.unwrap();
        assert_eq!(counts.epochs.len(), 2);
    })
    .await;
}

/// Prints the latency of each ledger call. Needs gigabytes of space: with more than a million
/// closed requests, `TMPDIR` should be on a disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: a million open requests and a million closed ones"]
async fn reports_latency_with_a_million_requests() {
    let env_or =
        |name: &str, default: u32| std::env::var(name).map_or(default, |v| v.parse().unwrap());
    let closed = env_or("DOMICILE_LEDGER_CLOSED", 1_000_000);
    let open = env_or("DOMICILE_LEDGER_OPEN", 1_000_000);
    let fixture =
        PostgresFixture::with_ledger("w", &[("fsync", "off"), ("shared_buffers", "512MB")]).await;
    let superuser = fixture.ledger_superuser("w").await;
    seed_requests(&superuser, 100_000, 100_000, open - 200_000, closed).await;
    superuser
        .batch_execute(SEED_SEARCH_HASHES_SQL)
        .await
        .unwrap();
    superuser
        .batch_execute("VACUUM ANALYZE ledger.request, ledger.step, ledger.closed")
        .await
        .unwrap();
    println!("{open} open, of which 100000 leased and 100000 backing off; {closed} closed");
    let (gateway, worker) = (
        fixture.ledger("w", Role::Gateway),
        fixture.ledger("w", Role::Worker),
    );
    let (_dir, keyring) = test_keyring();
    let targets = [target("crm", &["here"]), target("cache", &["here"])];
    let mut times: std::collections::BTreeMap<&str, Vec<f64>> = std::collections::BTreeMap::new();
    let mut record_time = |operation, started_at: std::time::Instant| {
        times
            .entry(operation)
            .or_default()
            .push(started_at.elapsed().as_secs_f64() * 1e3);
    };
    for n in 0..200 {
        let request = encrypt_submission(&keyring, &new_deletion(&format!("{n}@example.org")), 45);
        let started_at = std::time::Instant::now();
        gateway
            .submit(std::slice::from_ref(&request), &targets)
            .await
            .unwrap();
        record_time("submit 1", started_at);
        let started_at = std::time::Instant::now();
        let claimed = super::claim_steps(&worker, "crm", 100).await;
        record_time("claim 100", started_at);
        let results: Vec<_> = claimed.iter().map(super::absent_result).collect();
        let started_at = std::time::Instant::now();
        assert!(
            worker
                .finish_steps(&results)
                .await
                .unwrap()
                .iter()
                .all(|b| *b)
        );
        record_time("finish 100", started_at);
        let started_at = std::time::Instant::now();
        gateway.get_request(request.id).await.unwrap();
        record_time("read", started_at);
        let started_at = std::time::Instant::now();
        gateway
            .list_requests(&domicile::ledger::ListFilter::default(), None, 100)
            .await
            .unwrap();
        record_time("list 100", started_at);
    }
    let reader = fixture.reader("w", &[&fixture.address]);
    let console = fixture.ledger("w", Role::Desk);
    for _ in 0..50 {
        let started_at = std::time::Instant::now();
        reader.list_tasks(&TaskKind::ALL, None, 51).await.unwrap();
        record_time("list tasks", started_at);
        let started_at = std::time::Instant::now();
        console.search_subject(&[[7; 32]], "ada").await.unwrap();
        record_time("find", started_at);
    }
    let (observer, mut demand_client) =
        (fixture.ledger("w", Role::Observer), DemandClient::default());
    for _ in 0..5 {
        let started_at = std::time::Instant::now();
        observer.counts().await.unwrap();
        record_time("counts", started_at);
        let started_at = std::time::Instant::now();
        demand_client
            .read(fixture.connect_primary("w", Role::Observer))
            .await
            .unwrap();
        record_time("demand", started_at);
    }
    for n in 0..10 {
        let batch: Vec<_> = (0..1_000)
            .map(|i| {
                encrypt_submission(&keyring, &new_deletion(&format!("{n}-{i}@example.org")), 45)
            })
            .collect();
        let started_at = std::time::Instant::now();
        gateway.submit(&batch, &targets).await.unwrap();
        record_time("submit 1000", started_at);
    }
    // This comes last, because the holds would change the cost of claims.
    superuser.batch_execute(SEED_CASEWORK_SQL).await.unwrap();
    for _ in 0..50 {
        for (operation, assignee, only_on_hold, only_appeals) in [
            ("assigned", AssigneeFilter::User("ada".into()), false, false),
            ("unassigned", AssigneeFilter::Unassigned, false, false),
            ("on hold", AssigneeFilter::Any, true, false),
            ("appeals", AssigneeFilter::Any, false, true),
        ] {
            let filter = OpenFilter {
                states: vec![RequestState::Open],
                assignee,
                only_on_hold,
                only_appeals,
                ..OpenFilter::default()
            };
            let started_at = std::time::Instant::now();
            reader.list_open(&filter, None, 51).await.unwrap();
            record_time(operation, started_at);
        }
        let filter = ClosedFilter {
            states: &[RequestState::Closed],
            kind: None,
            disposition: None,
            only_appeals: true,
        };
        let started_at = std::time::Instant::now();
        reader.list_closed(filter, None, 50).await.unwrap();
        record_time("past appeals", started_at);
    }
    for (operation, mut samples) in times {
        samples.sort_by(f64::total_cmp);
        let percentile = |p: usize| samples[(samples.len() - 1) * p / 100];
        println!(
            "{operation:12} p50 {:8.2} ms   p99 {:8.2} ms",
            percentile(50),
            percentile(99)
        );
    }
}

/// Sessions keep this plan, that of the steps' foreign key check, while a spike fills the table.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookup_by_id_uses_primary_key_when_planned_for_one_request() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        seed_requests(&superuser, 0, 0, 1, 0).await;
        let prepare = "ANALYZE ledger.request; SET enable_seqscan = off; SET plan_cache_mode = force_generic_plan; \
            PREPARE lookup (uuid) AS SELECT FROM ledger.request WHERE id = $1 FOR KEY SHARE";
        superuser.batch_execute(prepare).await.unwrap();
        let rows = superuser.query("EXPLAIN EXECUTE lookup (NULL)", &[]).await;
        let plan: String = rows.unwrap().iter().map(|row| row.get::<_, &str>(0)).collect();
        assert!(plan.contains("request_pkey"), "{plan}");
    })
    .await;
}
