//! Fills the ledgers of earlier releases with the SQL calls of those releases, by schema version.
//!
//! Every statement takes one number, `$1`. Request `n` has the ID `md5(n)`. Its customer ID has the
//! hash `sha256(n)`, and its email address `sha256('e' || n)`. It has a step at the targets `a` and
//! `b`. Every tenth request is an opt-out, if the release has those.

use tokio_postgres::Client;
use tokio_postgres::types::Type;

/// Publishes the targets `a` and `b`. Schema version 5 has no such function.
pub fn publish_targets_sql(version: usize) -> String {
    let function = match version {
        ..56 => "adopt",
        _ => "publish_targets",
    };
    format!("SELECT worker.{function}(1, '{{a,b}}', '{{here,here}}', '{{r,r}}')")
}

/// Submits `count` requests, starting with number `$1`.
pub fn submit_sql(version: usize, count: i64) -> String {
    let (function, more) = match version {
        5 => ("file", "'{a,b}', '{here,here}'"),
        11 => ("accept", "no, '{a,b}', '{here,here}'"),
        22 => ("take_in", "no, NULL, '{a,b}', '{here,here}'"),
        36 => (
            "submit",
            "no, NULL, '{a,b}', '{here,here}', NULL, NULL, NULL, NULL",
        ),
        _ => return submit_records_sql(count),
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
             ciphertexts, names, hashes, {more}) s"
    )
}

/// Since schema version 56, clients submit records, whose other fields are null.
fn submit_records_sql(count: i64) -> String {
    format!(
        "SELECT number, result, request FROM gateway.submit_requests( \
             ARRAY(SELECT jsonb_populate_recordset(NULL::shared.submission, jsonb_agg(s)) FROM ( \
                 SELECT md5(n::text)::uuid id, CASE WHEN n % 10 = 0 THEN 'opt-out' ELSE 'deletion' END kind, \
                     ARRAY['eu-gdpr'] regimes, 'api' channel, false needs_approval, false review_if_no_match, now() received_at, \
                     now() + interval '30 days' answer_by, digest subject_hash, digest idempotency_hash, digest content_hash, \
                     current_date key_epoch, sha512('k') wrapped_key, sha512('i') || sha512('d') ciphertext, \
                     ARRAY['customerId', 'email'] AS names, digest || email exact_hashes, \
                     ARRAY[substring(digest FOR 16), substring(email FOR 16)] search_hashes \
                 FROM generate_series($1, $1 + {count} - 1) n, sha256(n::text::bytea) digest, sha256(('e' || n)::bytea) email) s), \
             ARRAY(SELECT jsonb_populate_record(NULL::shared.target, to_jsonb(t)) FROM ( \
                 SELECT name, ARRAY['here'] regions, ARRAY['erase', 'export'] operations, ARRAY[]::text[] purposes \
                 FROM unnest(ARRAY['a', 'b']) name) t), NULL) \
         WHERE shared.require_pinned_keys('{{}}')"
    )
}

/// Claims up to `count` steps at `target`, and reports that their data was erased.
pub fn erase_sql(version: usize, target: &str, count: i64) -> String {
    let (function, arguments) = match version {
        5 => ("finish", "nulls, outcomes, NULL, nulls, evidence"),
        ..56 => (
            "conclude",
            "nulls, nulls, outcomes, NULL, nulls, evidence, rules",
        ),
        _ => return erase_records_sql(target, count),
    };
    format!(
        "SELECT worker.{function}(requests, lanes, leases, results, seconds, {arguments}) FROM ( \
             SELECT array_agg(request) requests, array_agg(lane) lanes, array_agg(lease) leases, array_agg('done'::text) results, \
                 array_agg(0::float8) seconds, array_agg(NULL::text) AS nulls, array_agg('absent'::text) outcomes, \
                 array_agg('{{\"found\": true}}'::jsonb) evidence, array_agg('r'::text) rules \
             FROM worker.claim('{target}', 'here', 'w', {count}, 600) HAVING count(*) > 0) c"
    )
}

fn erase_records_sql(target: &str, count: i64) -> String {
    format!(
        "SELECT worker.finish_steps(array_agg(jsonb_populate_record(NULL::worker.step_result, to_jsonb(c) || \
             '{{\"status\": \"done\", \"outcome\": \"absent\", \"evidence\": {{\"found\": true}}, \"rules_digest\": \"r\"}}'))) \
         FROM (SELECT request, queue, lease FROM worker.claim_steps('{target}', 'here', 'erase', 'w', {count}, 600, 'r')) c \
         HAVING count(*) > 0"
    )
}

/// Runs one of this module's statements.
pub async fn execute(client: &Client, sql: &str, number: i64) {
    let result = client.query_typed(sql, &[(&number, Type::INT8)]).await;
    result.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}
