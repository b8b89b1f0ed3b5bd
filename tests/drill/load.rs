//! Tests the drill client's load generation and commit accounting while no failover occurs.

use std::process::Command;

use domicile::api::drill_progress::{ClientPhase, Progress, Second};

use crate::bed::{Client, RUN, primary, sql};
use crate::postgres_server::connect;
use crate::servers::{Authority, program, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_planted_loss_and_planted_duplicates_are_counted() {
    let authority = Authority::new();
    let server = primary(&authority).await;
    let client = Client::start(&authority, &[&server], 40);
    let _operator = client.keep_going();
    let steady = client.until(ClientPhase::Steady).await;
    assert!(steady.measured.median_micros > 0);
    sql(
        &server,
        "insert into commits select * from commits where number in (5, 6, 7)",
    )
    .await;
    sql(&server, "insert into commits values (7)").await;
    sql(&server, "delete from commits where number in (3, 64)").await;

    let done = client.check().await.measured;
    assert_eq!((done.lost, done.doubled), (2, 3));
    assert_eq!(done.unanswered, 0);
    assert_eq!(done.primary.as_ref(), Some(&server.address));
    // The ramp-up commits 10 and then 20 rows, followed by 40 per second for five seconds.
    assert!(done.acknowledged >= 230, "{done:?}");
    let seconds: Vec<Second> = client.look("/course").await;
    let sum: u32 = seconds.iter().map(|second| second.acknowledged).sum();
    assert_eq!(i64::from(sum), done.acknowledged);
    assert!(client.terminate().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_thousand_a_second_or_what_this_machine_bears() {
    let authority = Authority::new();
    let server = primary(&authority).await;
    let client = Client::start(&authority, &[&server], 2000);
    let _operator = client.keep_going();
    let mut last = Progress::default();
    until("the ramp-up has succeeded or failed", async || {
        last = client.orders().continue_load().await.unwrap_or_default();
        matches!(last.phase, ClientPhase::Steady | ClientPhase::Failed)
    })
    .await;
    let best = last.seconds.iter().map(|s| s.acknowledged).max().unwrap();
    println!(
        "{best} commits in the best second; {:?}, {:?}",
        last.phase, last.trouble
    );
    if last.phase == ClientPhase::Failed {
        // Other tests share the CPU, so the ramp-up may fail. The client must then have committed
        // something, and must report the rate that it could not sustain.
        assert!(best > 0, "{last:?}");
        assert!(last.trouble.unwrap().contains(" commits per second"));
        return;
    }
    assert!(best >= 1990);
    let done = client.check().await.measured;
    assert_eq!((done.lost, done.doubled), (0, 0));
    assert!(done.late * 100 <= done.acknowledged, "{done:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_gets_slow_ends_the_load() {
    let authority = Authority::new();
    let server = primary(&authority).await;
    let client = Client::start(&authority, &[&server], 200);
    let _operator = client.keep_going();
    until("the client has measured fast commits", async || {
        client
            .orders()
            .continue_load()
            .await
            .is_ok_and(|p| p.seconds.len() > 1)
    })
    .await;
    sql(
        &server,
        "create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(0.3); return new; end'; \
         create trigger slow before insert on commits for each row execute function slow()",
    )
    .await;
    let failed = client.until(ClientPhase::Failed).await;
    let why = failed.trouble.unwrap();
    assert!(why.contains("the store cannot sustain this load"), "{why}");
    // The load stops permanently.
    let admin = connect(&server.as_superuser(RUN)).await.unwrap();
    let sessions = "select count(*) from pg_stat_activity where usename = 'drill-0a1b2c3d'";
    until("the client has closed its sessions", async || {
        admin
            .query_one(sessions, &[])
            .await
            .unwrap()
            .get::<_, i64>(0)
            == 0
    })
    .await;
    assert_eq!(
        client.orders().continue_load().await.unwrap().phase,
        ClientPhase::Failed
    );
}

#[test]
fn wrong_arguments_are_named() {
    let good = [
        "--run",
        RUN,
        "--store",
        "s",
        "--host",
        "h",
        "--commits-per-second",
        "20",
    ];
    for (at, wrong, said) in [
        (
            1,
            "drill-1",
            "must be drill- followed by 8 lowercase hexadecimal digits",
        ),
        (5, "", "a value is required for '--host <HOSTS>...'"),
        (7, "2001", "2001 is not in 1..=2000"),
        (7, "0", "0 is not in 1..=2000"),
    ] {
        let mut arguments = good;
        arguments[at] = wrong;
        let mut command = Command::new(program());
        let output = command
            .arg("drill-client")
            .args(arguments)
            .output()
            .unwrap();
        let words = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && words.contains(said), "{words}");
    }
    // The TLS directory does not exist.
    let mut command = Command::new(program());
    command
        .arg("drill-client")
        .args(good)
        .args(["--tls", "/nonexistent"]);
    let words = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(
        words.contains("/nonexistent must contain ca.crt, tls.crt and tls.key"),
        "{words}"
    );
}
