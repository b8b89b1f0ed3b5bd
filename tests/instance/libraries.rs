//! Tests `spec.postgres.libraries` with a PostgreSQL installation that has only some of the listed
//! libraries.

use crate::fixture::{Fixture, Node, wait_until};

fn set_libraries(fixture: &Fixture, libraries: &[&str]) {
    let libraries = libraries.iter().map(|l| (*l).to_owned()).collect();
    fixture.update_store(|o| o.spec.postgres.libraries = libraries);
}

async fn loaded_libraries(node: &Node) -> String {
    node.sql("SHOW shared_preload_libraries").await.unwrap()
}

#[tokio::test]
async fn reports_missing_library_and_loads_the_others() {
    let fixture = Fixture::new(1, "Preferred");
    set_libraries(&fixture, &["auth_delay", "pg_nothing"]);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    assert_eq!(
        loaded_libraries(&node).await,
        "pg_stat_statements, auth_delay"
    );
    wait_until("the missing library is reported", async || {
        let problem = fixture.instance_status(1).parameters_trouble;
        problem.is_some_and(|t| t.contains("are not loaded: pg_nothing; set postgres.image"))
    })
    .await;

    set_libraries(&fixture, &["pg_prewarm", "auth_delay"]);
    wait_until("the change waits for a restart", async || {
        let status = fixture.instance_status(1);
        status.pending_restart == Some(true) && status.parameters_trouble.is_none()
    })
    .await;
    node.stop().await;
    let node = fixture.start(1);
    wait_until("the restart has applied the change", async || {
        let status = fixture.instance_status(1);
        status.ready == Some(true) && status.pending_restart != Some(true)
    })
    .await;
    assert_eq!(
        loaded_libraries(&node).await,
        "pg_stat_statements, pg_prewarm, auth_delay"
    );
}
