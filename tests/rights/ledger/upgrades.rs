//! Tests upgrades from the schemas of earlier releases: the result equals a new ledger, and the
//! data is preserved.

use domicile::api::names::rights::{Role, database};
use domicile::ledger::migrate::SCHEMA_VERSION;
use domicile::ledger::{ActionOutcome, AttemptResult};
use domicile::requests::actions::RequestAction;
use domicile::requests::model::{FinalOutcome, RequestState};
use serde_json::json;
use tokio_postgres::Client;

use super::fixture::*;
use super::ledger_fixture::found_evidence;
use super::released_ledgers::{erase_sql, execute, publish_targets_sql, submit_sql};
use super::{LEASE_DURATION, REGION, step_result};
use crate::claiming::Claiming as _;
use crate::with_timeout;

/// Returns the schema dump of a workflow's database, without the workflow's name.
async fn dump_schema(fixture: &PostgresFixture, workflow: &str) -> String {
    let text = fixture.dump(&database(workflow), &["--schema-only"]).await;
    // Each dump starts and ends with a `\restrict` or `\unrestrict` line that has a random key.
    let lines = text.lines().filter(|line| !line.contains("restrict "));
    let lines: Vec<&str> = lines.collect();
    lines
        .join("\n")
        .replace(&format!("rights-{workflow}-"), "rights-")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgraded_schema_equals_new_schema() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let new_ledger = fixture.create_ledger("new").await;
        let expected = dump_schema(&fixture, "new").await;
        assert!(expected.contains("CREATE FUNCTION worker.finish_steps("));
        for (version, _) in RELEASED_SCHEMAS {
            let workflow = format!("of-{version}");
            let mut superuser = fixture.create_ledger_at_version(&workflow, version).await;
            let from = i32::try_from(version).unwrap();
            // Add an obsolete function, one with another result type, and one with another
            // parameter name.
            superuser.batch_execute(&format!(
                "SET ROLE \"rights-{workflow}-owner\"; \
                 CREATE FUNCTION worker.gone(integer) RETURNS integer LANGUAGE sql AS 'SELECT 1'; \
                 DROP FUNCTION IF EXISTS ledger.omission_name, worker.resume_blocked_requests; \
                 CREATE FUNCTION ledger.omission_name(finding jsonb) RETURNS jsonb LANGUAGE sql AS 'SELECT $1'; \
                 CREATE FUNCTION worker.resume_blocked_requests(number integer) RETURNS integer LANGUAGE sql AS 'SELECT 1'; \
                 RESET ROLE"
            ))
            .await
            .unwrap();
            fixture.upgrade(&mut superuser, &workflow, from).await;
            let upgraded = dump_schema(&fixture, &workflow).await;
            for (line, (a, b)) in upgraded.lines().zip(expected.lines()).enumerate() {
                assert_eq!(a, b, "line {line} of a ledger of version {version}");
            }
            assert_eq!(upgraded.len(), expected.len());
        }
        // The migration creates the functions without checking their bodies, because they refer to
        // each other. Recreate them here with the check enabled.
        new_ledger.batch_execute(
            "DO $$ DECLARE f text; BEGIN \
             FOR f IN SELECT pg_get_functiondef(p.oid) FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
                 WHERE nspname IN ('ledger', 'gateway', 'worker', 'observer', 'desk', 'shared') \
             LOOP EXECUTE f; END LOOP; END $$",
        )
        .await
        .unwrap();
        // The next release's migration must be able to put a gate in front of these functions.
        let install_gate = include_str!("../../../src/ledger/migrate/gate.sql");
        new_ledger.batch_execute(&format!("SET ROLE \"rights-new-owner\"; {install_gate}")).await.unwrap();
    })
    .await;
}

/// Upgrades each earlier schema with a request in every state, and checks that all of the requests
/// can finish.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_continue_after_upgrade() {
    for (version, _) in RELEASED_SCHEMAS {
        check_upgrade_from(version).await;
    }
}

async fn check_upgrade_from(version: usize) {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let mut superuser = fixture.create_ledger_at_version("w", version).await;
        // Each of these schemas has the functions of version 5.
        let uuid = |n: u32| format!("00000000-0000-7000-8000-00000000000{n}");
        let ids = (1..=5).map(uuid).collect::<Vec<_>>().join(",");
        let repeat = |value: &str| [value; 5].join(",");
        superuser.batch_execute(&format!(
            "SELECT gateway.file('{{{ids}}}', '{{{}}}', '{{{}}}', '{{{}}}', '{{f,f,f,f,t}}', ARRAY[{}], \
             ARRAY[{}]::timestamptz[], ARRAY[{}], ARRAY[{}], ARRAY[{}]::bytea[], ARRAY[{}], ARRAY[{}], ARRAY[{}], \
             ARRAY[{}], '{{{}}}', ARRAY[{}], '{{a}}', '{{{REGION}}}')",
            repeat("deletion"),
            repeat("eu-gdpr"),
            repeat("api"),
            repeat("now()"),
            repeat("NULL"),
            repeat("now() + interval '1 day'"),
            repeat("sha256('a')"),
            repeat("NULL"),
            repeat("sha256('x')"),
            repeat("current_date"),
            repeat("repeat('k', 61)::bytea"),
            repeat("repeat('s', 93)::bytea"),
            repeat("email"),
            repeat("sha256('a')"),
        ))
        .await
        .unwrap();
        // Make one request each closed, settling and failed. The fourth is leased below, and the
        // fifth awaits approval.
        let erased = "'{\"erased\": [{\"rows\": 0}]}'";
        for (result, outcome, reason, evidence) in [
            ("done", "'absent'", "NULL", erased),
            ("settle", "NULL", "NULL", erased),
            // The target's response was lost, which that release did not record.
            ("retry", "NULL", "'timeout'", "NULL"),
        ] {
            superuser.batch_execute(&format!(
                "SELECT worker.finish(ARRAY[request], ARRAY[lane], ARRAY[lease], '{{{result}}}', '{{0}}', ARRAY[{reason}]::text[], \
                 ARRAY[{outcome}]::text[], ARRAY[NULL]::timestamptz[], ARRAY[NULL]::text[], \
                 ARRAY[{evidence}::jsonb]) FROM worker.claim('a', '{REGION}', 'old', 1, 30)"
            ))
            .await
            .unwrap();
            // Delay the waiting steps, or they would be claimed again before the others.
            superuser.batch_execute("UPDATE ledger.step SET due_at = now() + interval '1 hour' WHERE state = 'waiting'")
                .await
                .unwrap();
        }
        superuser.batch_execute(&format!("SELECT worker.claim('a', '{REGION}', 'old', 1, 0)"))
            .await
            .unwrap();

        fixture.upgrade(&mut superuser, "w", i32::try_from(version).unwrap()).await;
        let (gateway, worker) = (fixture.ledger("w", Role::Gateway), fixture.ledger("w", Role::Worker));
        let states = async || {
            let mut states = Vec::new();
            for n in 1..=5 {
                let view = gateway.get_request(uuid(n).parse().unwrap()).await.unwrap();
                states.push(view.unwrap().state);
            }
            states
        };
        use RequestState::{AwaitingApproval, Closed, InReview, Open};
        assert_eq!(states().await, [Closed, Open, Open, Open, AwaitingApproval]);
        let first: uuid::Uuid = uuid(1).parse().unwrap();
        let evidence = gateway.get_request(first).await.unwrap().unwrap().steps.remove(0).evidence;
        assert_eq!(evidence.unwrap()["erased"], json!([{"rows": 0}]));
        // A search for the data subject finds all five requests.
        let hash: Vec<u8> = superuser.query_one("SELECT sha256('a')", &[]).await.unwrap().get(0);
        let console = fixture.ledger("w", Role::Desk);
        let ticket = console.search_subject(&[hash.try_into().unwrap()], "ada").await;
        let found = console.search_results(ticket.unwrap().unwrap(), "ada").await;
        assert_eq!(found.unwrap().unwrap().len(), 5);
        worker.publish_targets(1, &[target("a", &[REGION])]).await.unwrap();
        // The target's response was lost, so data may have been erased.
        let lost = uuid(3).parse().unwrap();
        assert_eq!(gateway.apply_action(lost, "ben", &RequestAction::Withdraw).await, Ok(ActionOutcome::TooLate));
        let last = uuid(5).parse().unwrap();
        assert_eq!(gateway.apply_action(last, "ben", &RequestAction::Approve).await, Ok(ActionOutcome::Applied));
        superuser.batch_execute("UPDATE ledger.step SET due_at = now() WHERE state = 'waiting'")
            .await
            .unwrap();
        let claimed = worker.claim_erasures("a", REGION, "new", 9, LEASE_DURATION).await.unwrap();
        let results: Vec<_> = claimed
            .iter()
            .map(|c| {
                // As in the worker, the match is unknown if an earlier release erased data or may
                // have done so.
                let found = c.prior_evidence.is_none().then_some(false);
                step_result(c, AttemptResult::Done(FinalOutcome::Absent, found_evidence(found)))
            })
            .collect();
        assert_eq!(worker.finish_steps(&results).await, Ok(vec![true; 4]));
        assert_eq!(states().await, [Closed, Closed, Closed, Closed, InReview]);
    })
    .await;
}

/// A superseded deletion can leave data under the erased account's ID.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgrade_records_superseded_deletions_as_partial_erasures() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        for version in [11, 22] {
            let workflow = format!("of-{version}");
            let mut superuser = fixture.create_ledger_at_version(&workflow, version).await;
            let fail_step = "SELECT worker.conclude(ARRAY[request], ARRAY[lane], ARRAY[lease], '{retry}', '{0}', '{identifier}', \
                NULL, NULL, NULL, NULL, NULL, '{r}') FROM worker.claim('b', 'here', 'w', 1, 600)";
            for (sql, number) in [
                (publish_targets_sql(version).as_str(), 0),
                (&submit_sql(version, 1), 1),
                (&submit_sql(version, 1), 2),
                (&erase_sql(version, "a", 2), 0),
                (&erase_sql(version, "b", 1), 0),
                (fail_step, 0),
                ("SELECT gateway.supersede(md5($1::text)::uuid, 'ada')", 2),
            ] {
                execute(&superuser, sql, number).await;
            }
            fixture.upgrade(&mut superuser, &workflow, i32::try_from(version).unwrap()).await;
            let assert_recorded = async |superuser: &Client| {
                let sql = "SELECT array_agg(n), (SELECT count(*) FROM ledger.partial_erasure) FROM generate_series(1, 2) n \
                    WHERE md5(n::text)::uuid = worker.find_partial_erasure(gen_random_uuid(), \
                        jsonb_build_array(jsonb_build_object('hashes', ARRAY[substring(sha256(('e' || n)::bytea) FOR 16)])), \
                        '{customerId}', '{}')";
                let row = superuser.query_one(sql, &[]).await.unwrap();
                assert_eq!((row.get(0), row.get(1)), (Some(vec![2_i32]), 2_i64), "schema {version}");
            };
            assert_recorded(&superuser).await;

            // The next call of `migrate` repeats the backfill after an interruption, whether or not
            // it had committed.
            for interruption in ["", "DELETE FROM ledger.partial_erasure;"] {
                let sql = format!("{interruption} INSERT INTO ledger.unfinished_migration VALUES (37)");
                superuser.batch_execute(&sql).await.unwrap();
                fixture.upgrade(&mut superuser, &workflow, SCHEMA_VERSION).await;
                assert_recorded(&superuser).await;
            }
        }
    })
    .await;
}
