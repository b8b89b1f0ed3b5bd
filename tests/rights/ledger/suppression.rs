//! Tests the suppression list's backfill, and its entries for resolved accounts.

use tokio_postgres::Client;

use super::fixture::PostgresFixture;
use crate::with_timeout;

/// Submits an opt-out with the ID `md5(name)` and the hash `sha256(name)`, as schema version 22 does.
async fn submit(superuser: &Client, name: &str) {
    let sql = "SELECT gateway.take_in(ARRAY[md5($1::bytea)::uuid], '{opt-out}', '{eu-gdpr}', '{api}', '{f}', ARRAY[now()], '{NULL}', \
        ARRAY[now() + interval '1 day'], ARRAY[sha256($1)], '{NULL}', ARRAY[sha256($1)], ARRAY[current_date], \
        ARRAY[sha512($1)], ARRAY[sha512($1)], '{email}', ARRAY[sha256($1)], '{f}', '{NULL}', '{a}', '{here}')";
    superuser.execute(sql, &[&name.as_bytes()]).await.unwrap();
}

/// Returns those of the space-separated names that a lookup finds.
async fn listed(superuser: &Client, names: &str) -> String {
    let sql = "SELECT string_agg(name, ' ') FROM string_to_table($1, ' ') name \
        WHERE gateway.look_up_keys(ARRAY[sha256(name::bytea)], NULL, 'key', NULL) -> 'entries' <> '[]'";
    superuser.query_one(sql, &[&names]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_lists_earlier_opt_outs_and_opt_in_spares_other_accounts() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let mut superuser = fixture.create_ledger_at_version("w", 22).await;
        let names = "open done refused withdrawn purged";
        for name in names.split(' ') {
            submit(&superuser, name).await;
        }
        submit(&superuser, "family").await;
        let decide = "SELECT gateway.conclude(md5('purged')::uuid, 'ada', 'done'); \
            UPDATE ledger.closed SET closed_at = '2020-01-01Z'; SELECT worker.forget(1, 10); \
            SELECT gateway.conclude(md5(outcome)::uuid, 'ada', outcome) FROM unnest(ARRAY['done', 'refused']) outcome; \
            SELECT gateway.withdraw(md5('withdrawn')::uuid)";
        superuser.batch_execute(decide).await.unwrap();
        fixture.upgrade(&mut superuser, "w", 22).await;
        superuser.batch_execute("SELECT gateway.register_hash_key('key')").await.unwrap();
        assert_eq!(listed(&superuser, names).await, "open done");
        let has_gap = "SELECT WHERE gateway.look_up_keys('{}', NULL, 'key', NULL) ->> 'complete_since' IS NOT NULL";
        assert_eq!(superuser.execute(has_gap, &[]).await.unwrap(), 1);

        let resolve = "INSERT INTO ledger.step (request, queue, state, deadline, received_at) \
            SELECT md5('family')::uuid, ledger.ensure_operation_queue(max(id), 'resolve'), 'ready', now(), now() FROM ledger.queue; \
            SELECT worker.finish_resolutions(jsonb_build_array(to_jsonb(c) || jsonb_build_object( \
                'evidence', '{\"found\": true, \"accounts\": 2}'::jsonb, 'lane', c.queue, 'identifiers', c.ciphertext, 'names', ARRAY['id'], 'hashes', sha256('ada'), \
                'search_hashes', ARRAY[substring(sha256('ada') FOR 16), substring(sha256('ben') FOR 16)]))) \
            FROM worker.claim_steps('a', 'here', 'resolve', 'w', 1, 60, NULL) c";
        superuser.batch_execute(resolve).await.unwrap();
        assert_eq!(listed(&superuser, "family ada ben").await, "family ada ben");
        let signal_with_desk = "UPDATE ledger.request SET source = 'gpc'; \
            INSERT INTO ledger.response_tracking DEFAULT VALUES ON CONFLICT DO NOTHING";
        superuser.batch_execute(signal_with_desk).await.unwrap();
        let opt_in = "SELECT gateway.act(md5('family')::uuid, 'ada', '{\"act\": \"close\", \"details\": {\"outcome\": \"done\"}}'); \
            SELECT staff.record_consent(ARRAY[substring(sha256('ada') FOR 16)], NULL, NULL, '{sale,advertising}', now(), 'website')";
        superuser.batch_execute(opt_in).await.unwrap();
        assert_eq!(listed(&superuser, "family ada ben").await, "family ben");
        let awaits_response = "SELECT FROM ledger.contact WHERE request = md5('family')::uuid";
        assert_eq!(superuser.execute(awaits_response, &[]).await.unwrap(), 0);
    })
    .await;
}
