//! Tests schema migration and version checks, and the constraints that rule out invalid states.

use domicile::api::names::rights::{Role, database};
use domicile::ledger::migrate::SCHEMA_VERSION;
use domicile::ledger::{LedgerError, MigrationOutcome, migrate, roles};
use domicile::requests::model::PrivacyRequestKind;
use domicile::requests::operations::Operation;
use serde_json::{Value, json};

use super::fixture::*;
use super::{REGION, absent_result, claim_steps};
use crate::claiming::Claiming as _;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_migrations_create_one_schema() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        let superuser = fixture.superuser("postgres").await;
        roles::ensure_roles_and_database(&superuser, "w", true)
            .await
            .unwrap();
        let mut tasks = Vec::new();
        for _ in 0..4 {
            let mut session = fixture.superuser(&database("w")).await;
            tasks.push(tokio::spawn(async move {
                migrate(&mut session.client, "w").await
            }));
        }
        let mut initialized = 0;
        for task in tasks {
            match task.await.unwrap().unwrap() {
                MigrationOutcome::UpgradedFrom(0) => initialized += 1,
                MigrationOutcome::UpgradedFrom(_) | MigrationOutcome::UpToDate => {}
                other => panic!("{other:?}"),
            }
        }
        assert!(initialized >= 1);
        let mut session = fixture.superuser(&database("w")).await;
        let rows = session
            .query("SELECT version FROM ledger.schema_version ORDER BY 1", &[])
            .await
            .unwrap();
        let versions: Vec<i32> = rows.iter().map(|r| r.get(0)).collect();
        assert_eq!(versions, (1..=SCHEMA_VERSION).collect::<Vec<_>>());
        assert_eq!(
            migrate(&mut session.client, "w").await.unwrap(),
            MigrationOutcome::UpToDate
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepts_newer_schema_only_if_marked_compatible() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let mut superuser = fixture.ledger_superuser("w").await;
        let newer = SCHEMA_VERSION + 3;
        superuser.batch_execute(&format!(
            "INSERT INTO ledger.schema_version (version, name, compatible_since) VALUES ({newer}, 'later', {SCHEMA_VERSION})"
        ))
        .await
        .unwrap();
        assert_eq!(
            migrate(&mut superuser.client, "w").await.unwrap(),
            MigrationOutcome::Newer(newer)
        );
        let observer = fixture.ledger("w", Role::Observer);
        assert!(observer.counts().await.is_ok());

        superuser.batch_execute(&format!(
            "UPDATE ledger.schema_version SET compatible_since = {newer} WHERE version = {newer}"
        ))
        .await
        .unwrap();
        let message = migrate(&mut superuser.client, "w").await.unwrap_err().to_string();
        assert!(message.contains("too old"), "{message}");
        let too_new = fixture.ledger("w", Role::Observer).counts().await.unwrap_err();
        assert!(too_new.to_string().contains("newer than this release supports"), "{too_new}");

        // A client that is newer than the schema reports the ledger as unavailable until it is
        // migrated.
        superuser.batch_execute(&format!(
            "DELETE FROM ledger.schema_version WHERE version >= {SCHEMA_VERSION}"
        ))
        .await
        .unwrap();
        let too_old = fixture.ledger("w", Role::Observer).counts().await.unwrap_err();
        assert!(
            matches!(too_old, LedgerError::Unavailable(reason) if reason.contains("older than this release of Domicile requires")),
            "{too_old}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_ledger_is_a_transient_error() {
    with_timeout(async {
        let fixture = PostgresFixture::start(&[]).await;
        // The certificate exists, but the database does not.
        let worker = "rights-w-worker";
        fixture.ca.write_tls_secret(&fixture.path(worker), worker);
        let ledger = fixture.ledger("w", Role::Worker);
        let before_creation = ledger
            .claim_erasures("t", REGION, "w", 1, super::LEASE_DURATION)
            .await;
        assert!(
            matches!(before_creation, Err(LedgerError::Unavailable(_))),
            "{before_creation:?}"
        );
        fixture.create_ledger("w").await;
        assert_eq!(claim_steps(&ledger, "t", 1).await, []);
    })
    .await;
}

/// Constraints reject these states even for the owner, which guards against bugs in the SQL
/// functions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn constraints_reject_invalid_states() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let (_dir, keyring) = test_keyring();
        let (gateway, worker) = (fixture.ledger("w", Role::Gateway), fixture.ledger("w", Role::Worker));
        let targets = [target("a", &[REGION]), target("b", &[REGION])];
        let first = encrypt_submission(&keyring, &new_deletion("a@example.org"), 30);
        let second = encrypt_submission(&keyring, &new_deletion("b@example.org"), 31);
        gateway.submit(&[first.clone(), second], &targets).await.unwrap();
        // The first request has one finished step and one pending step. The second has a leased
        // step.
        let claimed = claim_steps(&worker, "a", 2).await;
        worker.finish_steps(&[absent_result(&claimed[0])]).await.unwrap();
        let assert_rejected = async |case: &str, sql: &str| {
            let e = superuser.batch_execute(sql).await.expect_err(case);
            let code = e.code().unwrap().code().to_owned();
            assert!(["23514", "23503", "23502"].contains(&code.as_str()), "{case}: {code}");
        };
        assert_rejected(
            "a request is deleted while it has steps",
            "DELETE FROM ledger.request",
        )
        .await;
        assert_rejected(
            "a step is done without an outcome",
            "UPDATE ledger.step SET state = 'done', lease = NULL, worker = NULL, due_at = NULL, finished_at = now(), \
             evidence = '{\"a\": 1}' WHERE state = 'leased'",
        )
        .await;
        for evidence in ["NULL", "'{}'", "'[1]'"] {
            assert_rejected(
                "a step is done without evidence",
                &format!(
                    "UPDATE ledger.step SET state = 'done', lease = NULL, worker = NULL, due_at = NULL, \
                     finished_at = now(), outcome = 'absent', evidence = {evidence} WHERE state = 'leased'"
                ),
            )
            .await;
        }
        assert_rejected(
            "a bounded outcome without a time",
            "UPDATE ledger.step SET outcome = 'bounded' WHERE state = 'done'",
        )
        .await;
        assert_rejected(
            "an excepted outcome without a legal section",
            "UPDATE ledger.step SET outcome = 'excepted' WHERE state = 'done'",
        )
        .await;
        assert_rejected(
            "an unknown outcome",
            "UPDATE ledger.step SET outcome = 'skipped' WHERE state = 'done'",
        )
        .await;
        assert_rejected(
            "a leased step without a lease",
            "UPDATE ledger.step SET lease = NULL WHERE state = 'leased'",
        )
        .await;
        assert_rejected(
            "an open request without its key",
            "UPDATE ledger.request SET wrapped_key = NULL",
        )
        .await;
        assert_rejected(
            "an extension that shortens the deadline",
            "UPDATE ledger.request SET extended_to = answer_by - interval '1 day', extension_reason = 'x'",
        )
        .await;
        let insert_closed = "INSERT INTO ledger.closed (id, kind, regimes, channel, state, received_at, submitted_at, answer_by, \
             subject, content, steps) \
             SELECT gen_random_uuid(), kind, regimes, channel, STATE, received_at, submitted_at, answer_by, subject, \
             content, STEPS FROM ledger.request LIMIT 1";
        let steps = [
            "'[]'",
            "'{}'",
            "'[{\"target\": \"a\", \"state\": \"ready\"}]'",
            "'[{\"outcome\": {\"outcome\": \"absent\"}}]'",
            "'[{\"outcome\": {\"outcome\": \"absent\"}, \"evidence\": {}}]'",
            "'[{\"outcome\": {\"outcome\": \"absent\"}, \"evidence\": {\"a\": 1}}, {\"target\": \"b\"}]'",
        ];
        for steps in steps {
            assert_rejected(
                "closed without evidence for every step",
                &insert_closed.replace("STATE,", "'closed',").replace("STEPS", steps),
            )
            .await;
        }
        assert_rejected(
            "withdrawn although a step is done",
            &insert_closed.replace("STATE,", "'withdrawn',").replace(
                "STEPS",
                "'[{\"outcome\": {\"outcome\": \"absent\"}, \"evidence\": {\"a\": 1}}]'",
            ),
        )
        .await;
        // `ledger.closed` has no column that could hold a request's key or identifiers.
        let columns: i64 = superuser
            .query_one(
                "SELECT count(*) FROM pg_attribute WHERE attrelid = 'ledger.closed'::regclass \
                 AND attname IN ('wrapped_key', 'ciphertext', 'names', 'hashes', 'epoch')",
                &[],
            )
            .await
            .unwrap()
            .get(0);
        assert_eq!(columns, 0);
    })
    .await;
}

/// The clusters of a store are upgraded one after another, and the first upgraded primary migrates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previous_release_can_use_current_schema() {
    with_timeout(async {
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        let sql = "SELECT compatible_since FROM shared.version()";
        let required: i32 = superuser.query_one(sql, &[]).await.unwrap().get(0);
        assert!(
            usize::try_from(required).unwrap() <= PREVIOUS_SCHEMA,
            "clients of the latest release, with schema version {PREVIOUS_SCHEMA}, would stop working"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schema_file_and_request_kinds_match_a_new_ledger() {
    let fixture = PostgresFixture::with_ledger("w", &[]).await;
    let superuser = fixture.ledger_superuser("w").await;
    let described = superuser.query_one(include_str!("describe_schema.sql"), &[]);
    let schema: String = described.await.unwrap().get(0);
    if schema != include_str!("../../../src/ledger/schema.sql") {
        // The test may run as a user who cannot write to the checkout.
        let (_, path) = tempfile::NamedTempFile::new_in("/tmp")
            .unwrap()
            .keep()
            .unwrap();
        std::fs::write(&path, &schema).unwrap();
        panic!(
            "the schema has changed; run: cp {} src/ledger/schema.sql",
            path.display()
        );
    }

    let expected = PrivacyRequestKind::ALL.map(|kind| {
        let properties = json!({"operation": Operation::of(kind), "manual": kind.is_manual()});
        (kind.to_string(), properties)
    });
    let kinds = superuser.query_one("SELECT ledger.request_kinds()", &[]);
    assert_eq!(
        kinds.await.unwrap().get::<_, Value>(0),
        Value::from_iter(expected)
    );
    let check = schema
        .lines()
        .find(|line| line.contains("CHECK (kind = ANY"))
        .unwrap();
    for kind in PrivacyRequestKind::ALL {
        assert!(
            check.contains(&format!("'{kind}'")),
            "{kind} needs a migration of {check}"
        );
    }
}
