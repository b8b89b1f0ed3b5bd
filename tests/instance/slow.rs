//! Tests `kubectl domicile slow` by running its in-pod command against a real PostgreSQL.

use std::path::Path;

use domicile::cli::slow::{STATS_DATABASE, TOP_STATEMENTS_SQL, STATS_AVAILABILITY_SQL, ensure_available, render};
use domicile::instance::postgres::programs;
use domicile::instance::postgres::reaper::ChildRegistry;
use domicile::instance::postgres::statements::LIBRARY;

use crate::bed::{Bed, bin, logged, until};
use crate::blocked::{CANARY, asked};
use crate::servers::folder;

#[tokio::test]
async fn the_slowest_statements_are_shown_and_nobody_in_them() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    until("pg_stat_statements is available", async || {
        let counting = asked(&node, STATS_DATABASE, STATS_AVAILABILITY_SQL).await;
        ensure_available("s", serde_json::from_str(&counting).unwrap()).is_ok()
    })
    .await;
    for sql in [
        "CREATE TABLE loan (id int, who text)",
        "COMMENT ON TABLE loan IS 'Kanarkey 1'",
        "INSERT INTO loan VALUES (1, 'Kanarkey 2')",
        "SELECT id, pg_sleep(0.5) FROM loan /* of Kanarkey 3 */ WHERE who = 'Kanarkey 2'",
    ] {
        node.app_sql(sql).await.unwrap();
    }
    let answer = asked(&node, STATS_DATABASE, TOP_STATEMENTS_SQL).await;
    // Of the four canaries, `pg_stat_statements` keeps only the one in a SQL comment.
    assert_eq!(answer.matches(CANARY).count(), 1, "{answer}");
    assert!(answer.contains("Kanarkey 3"), "{answer}");
    let text = render("s", &serde_json::from_str(&answer).unwrap());
    println!("{text}");
    let mut lines = text.lines().skip(3);
    let first = lines.next().unwrap();
    assert!(
        first.ends_with("  SELECT id, pg_sleep($1) FROM loan WHERE who = $2"),
        "{text}"
    );
    assert!(!text.contains(CANARY), "{text}");
    assert!(!logged().contains(CANARY));

    // The application cannot even see that other roles' statements exist.
    let may = "SELECT has_schema_privilege('app', 'domicile', 'USAGE')";
    assert_eq!(node.sql(may).await.as_deref(), Ok("f"));
    // The instance manager's own polling queries are not tracked.
    let own =
        "SELECT count(*) FROM domicile.pg_stat_statements WHERE query LIKE '%pg_stat_replication%'";
    assert_eq!(node.sql(own).await.as_deref(), Ok("0"));
}

/// PostgreSQL does not start if a preloaded library is missing.
#[tokio::test]
async fn an_image_says_which_libraries_it_has() {
    let folder = folder();
    for program in ["postgres", "initdb"] {
        std::os::unix::fs::symlink(bin().join(program), folder.path().join(program)).unwrap();
    }
    let children = ChildRegistry::default();
    let found = async |dir: &Path| programs::find(Some(dir), None, &children).await.unwrap();
    let whole = found(&bin()).await;
    assert!(whole.has_library(LIBRARY));
    assert!(!whole.has_library("pg_nothing") && !whole.has_library("../lib/plpgsql"));
    assert!(!found(folder.path()).await.has_library(LIBRARY));
}
