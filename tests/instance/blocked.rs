//! Tests `kubectl domicile blocked` by running its in-pod command against a real PostgreSQL.

use domicile::api::PrivacyDataStore;
use domicile::cli::ask_postgres::{InstanceArgs, psql_command};
use domicile::cli::blocked;

use crate::bed::{Bed, Node, PORT, bin, logged, until};

/// Stands for personal data in SQL statements. It must not appear in any output.
pub const CANARY: &str = "Kanarkey";

/// Runs the plugin's in-pod command against the instance's socket and returns its stdout.
pub async fn asked(node: &Node, database: &str, sql: &str) -> String {
    let mut command = psql_command(database, sql);
    let host = command.iter_mut().find(|part| part.starts_with("PGHOST="));
    *host.unwrap() = format!("PGHOST={}", node.config.run_dir.display());
    let mut run = tokio::process::Command::new(&command[0]);
    run.args(&command[1..]).env("PGPORT", PORT.to_string());
    let path = std::env::var("PATH").unwrap();
    run.env("PATH", format!("{}:{path}", bin().display()));
    let output = run.output().await.unwrap();
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && complaint.is_empty(),
        "{complaint}"
    );
    String::from_utf8(output.stdout).unwrap()
}

async fn shown(node: &Node, store: &PrivacyDataStore) -> String {
    let answer = asked(node, "app", blocked::LOCK_WAITS_SQL).await;
    assert!(!answer.contains(CANARY), "{answer}");
    let answer = serde_json::from_str(&answer).unwrap();
    blocked::render(store, "n", &InstanceArgs::default(), &answer)
}

#[tokio::test]
async fn who_waits_learns_for_whom_and_how_to_end_that() {
    let bed = Bed::new(1, "Preferred");
    let node = bed.start(1);
    bed.until_ready(1).await;
    let store = bed.store();
    node.app_sql(
        "CREATE TABLE loan (id int PRIMARY KEY, who text); INSERT INTO loan VALUES (1, 'Kanarkey')",
    )
    .await
    .unwrap();
    assert_eq!(
        shown(&node, &store).await,
        "no session is waiting for a lock in store s\n"
    );

    // One session holds a row lock, a second waits for that row, and a third waits behind both for
    // the table.
    let begin = |sql: &str| {
        let (at, sql) = (node.app(""), sql.to_owned());
        tokio::spawn(async move { crate::bed::psql(&at, &sql).await })
    };
    let first = begin("BEGIN; UPDATE loan SET who = 'Kanarkey 1'; SELECT pg_sleep(1000)");
    let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until("the first session holds the row lock", async || {
        node.sql(sleeps).await.as_deref() == Ok("1")
    })
    .await;
    let second = begin("UPDATE loan SET who = 'Kanarkey 2'");
    let says =
        async |part: &str| until(part, async || shown(&node, &store).await.contains(part)).await;
    says("a row of public.loan").await;
    let third = begin("ALTER TABLE loan ADD note text");
    says("2 sessions are waiting for a lock in store s").await;

    let text = shown(&node, &store).await;
    println!("{text}");
    assert!(
        text.contains("  public.loan  ") && !text.contains(CANARY),
        "{text}"
    );
    let ending = text.split('"').nth(1).unwrap();
    // The suggested statement terminates nothing if the session is in a different transaction by
    // then.
    let other = ending.replace("xact_start = '2", "xact_start = '1");
    assert_eq!(node.sql(&other).await.as_deref(), Ok(""));
    assert_eq!(node.sql(ending).await.as_deref(), Ok("t"));
    first.await.unwrap().unwrap_err();
    second.await.unwrap().unwrap();
    third.await.unwrap().unwrap();
    assert_eq!(
        shown(&node, &store).await,
        "no session is waiting for a lock in store s\n"
    );
    assert!(!logged().contains(CANARY));
}
