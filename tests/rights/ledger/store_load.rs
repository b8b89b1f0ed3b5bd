//! Tests the load samples from which workers decide whether to pause.

use domicile::api::names::rights::{Role, database, role};
use domicile::ledger::roles::login_roles;
use domicile::shared::postgres::local::CLEANUP_ROLE;

use super::REGION;
use super::fixture::*;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_sample_shows_foreground_writers_of_other_databases_and_bounds_backlog() {
    with_timeout(async {
        const WRITE_SQL: &str = "BEGIN; SELECT pg_current_xact_id()";
        let fixture = PostgresFixture::with_ledger("w", &[]).await;
        let superuser = fixture.ledger_superuser("w").await;
        fixture.create_ledger("other").await;
        let worker = fixture.ledger("w", Role::Worker);
        superuser.batch_execute(WRITE_SQL).await.unwrap();
        let foreground = [Role::Gateway, Role::Desk].map(|kind| role("other", kind));
        for name in login_roles("other") {
            let session = fixture
                .connect(&database("other"), &name, &name)
                .await
                .unwrap();
            session.batch_execute(WRITE_SQL).await.unwrap();
            let writers = worker.sample_load().await.unwrap().writers;
            assert_eq!(writers.is_some(), foreground.contains(&name), "{name}");
            session.batch_execute("COMMIT").await.unwrap();
        }

        // The cleanup role has no certificate, so a connected role takes its name.
        let name = role("other", Role::Gateway);
        let session = fixture
            .connect(&database("other"), &name, &name)
            .await
            .unwrap();
        session.batch_execute(WRITE_SQL).await.unwrap();
        let rename = format!(r#"ALTER ROLE "{name}" RENAME TO "{CLEANUP_ROLE}"; COMMIT"#);
        superuser.batch_execute(&rename).await.unwrap();
        assert_eq!(worker.sample_load().await.unwrap().writers, None);

        let (_dir, keyring) = test_keyring();
        let requests: Vec<_> = (0..500)
            .map(|n| encrypt_submission(&keyring, &new_deletion(&format!("{n}@example.org")), 30))
            .collect();
        let gateway = fixture.ledger("w", Role::Gateway);
        gateway
            .submit(&requests, &[target("a", &[REGION])])
            .await
            .unwrap();
        let max_steps = worker.sample_load().await.unwrap().max_steps;
        assert!((500..1_500).contains(&max_steps), "{max_steps}");
    })
    .await;
}
