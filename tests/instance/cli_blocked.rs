//! Tests `kubectl domicile blocked` by running its in-pod command against a real PostgreSQL.

use domicile::api::PrivacyDataStore;
use domicile::cli::blocked;
use domicile::cli::postgres_query::{InstanceArgs, psql_command};

use crate::fixture::{Fixture, Node, PORT, captured_logs, postgres_bin_dir, wait_until};

/// Stands for personal data in SQL statements. It must not appear in any output.
pub const CANARY: &str = "Kanarkey";

/// Runs the plugin's in-pod command against the instance's socket and returns its stdout.
pub async fn run_pod_query(node: &Node, database: &str, sql: &str) -> String {
    let mut argv = psql_command(database, sql);
    let host = argv.iter_mut().find(|part| part.starts_with("PGHOST="));
    *host.unwrap() = format!("PGHOST={}", node.config.run_dir.display());
    let mut process = tokio::process::Command::new(&argv[0]);
    process.args(&argv[1..]).env("PGPORT", PORT.to_string());
    let path = std::env::var("PATH").unwrap();
    process.env("PATH", format!("{}:{path}", postgres_bin_dir().display()));
    let output = process.output().await.unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{stderr}");
    String::from_utf8(output.stdout).unwrap()
}

async fn render_blocked(node: &Node, store: &PrivacyDataStore) -> String {
    let response = run_pod_query(node, "app", blocked::LOCK_WAITS_SQL).await;
    assert!(!response.contains(CANARY), "{response}");
    let response = serde_json::from_str(&response).unwrap();
    blocked::render(store, "n", &InstanceArgs::default(), &response)
}

#[tokio::test]
async fn shows_blocking_session_and_how_to_terminate_it() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let store = fixture.store();
    node.app_sql(
        "CREATE TABLE loan (id int PRIMARY KEY, who text); INSERT INTO loan VALUES (1, 'Kanarkey')",
    )
    .await
    .unwrap();
    assert_eq!(
        render_blocked(&node, &store).await,
        "no session is waiting for a lock in store s\n"
    );

    // One session holds a row lock, a second waits for that row, and a third waits behind both for
    // the table.
    let spawn_session = |sql: &str| {
        let (conninfo, sql) = (node.app_conninfo(""), sql.to_owned());
        tokio::spawn(async move { crate::fixture::psql(&conninfo, &sql).await })
    };
    let first = spawn_session("BEGIN; UPDATE loan SET who = 'Kanarkey 1'; SELECT pg_sleep(1000)");
    let sleeping_sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    wait_until("the first session holds the row lock", async || {
        node.sql(sleeping_sql).await.as_deref() == Ok("1")
    })
    .await;
    let second = spawn_session("UPDATE loan SET who = 'Kanarkey 2'");
    let wait_for_output = async |expected: &str| {
        wait_until(expected, async || {
            render_blocked(&node, &store).await.contains(expected)
        })
        .await
    };
    wait_for_output("a row of public.loan").await;
    let third = spawn_session("ALTER TABLE loan ADD note text");
    wait_for_output("2 sessions are waiting for a lock in store s").await;

    let text = render_blocked(&node, &store).await;
    println!("{text}");
    assert!(
        text.contains("  public.loan  ") && !text.contains(CANARY),
        "{text}"
    );
    let terminate_sql = text.split('"').nth(1).unwrap();
    // The suggested statement terminates nothing if the session is in a different transaction by
    // then.
    let stale_terminate_sql = terminate_sql.replace("xact_start = '2", "xact_start = '1");
    assert_eq!(node.sql(&stale_terminate_sql).await.as_deref(), Ok(""));
    assert_eq!(node.sql(terminate_sql).await.as_deref(), Ok("t"));
    first.await.unwrap().unwrap_err();
    second.await.unwrap().unwrap();
    third.await.unwrap().unwrap();
    assert_eq!(
        render_blocked(&node, &store).await,
        "no session is waiting for a lock in store s\n"
    );
    assert!(!captured_logs().contains(CANARY));
}
