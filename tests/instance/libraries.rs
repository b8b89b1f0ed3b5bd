//! Tests `spec.postgres.libraries` with a PostgreSQL installation that has only some of the listed
//! libraries.

use crate::bed::{Bed, Node, until};

fn ask(bed: &Bed, libraries: &[&str]) {
    let libraries = libraries.iter().map(|l| (*l).to_owned()).collect();
    bed.change(|o| o.spec.postgres.libraries = libraries);
}

async fn loaded(node: &Node) -> String {
    node.sql("SHOW shared_preload_libraries").await.unwrap()
}

#[tokio::test]
async fn a_library_that_the_image_lacks_is_told_and_costs_nobody_the_others() {
    let bed = Bed::new(1, "Preferred");
    ask(&bed, &["auth_delay", "pg_nothing"]);
    let node = bed.start(1);
    bed.until_ready(1).await;
    assert_eq!(loaded(&node).await, "pg_stat_statements, auth_delay");
    until("the missing library is reported", async || {
        let told = bed.entry(1).parameters_trouble;
        told.is_some_and(|t| t.contains("are not loaded: pg_nothing; set postgres.image"))
    })
    .await;

    ask(&bed, &["pg_prewarm", "auth_delay"]);
    until("the change waits for a restart", async || {
        let says = bed.entry(1);
        says.pending_restart == Some(true) && says.parameters_trouble.is_none()
    })
    .await;
    node.stop().await;
    let node = bed.start(1);
    until("the restart has applied the change", async || {
        let says = bed.entry(1);
        says.ready == Some(true) && says.pending_restart != Some(true)
    })
    .await;
    assert_eq!(
        loaded(&node).await,
        "pg_stat_statements, pg_prewarm, auth_delay"
    );
}
