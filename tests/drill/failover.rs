//! Tests what the drill client measures when the primary fails.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::fixture::{DrillClientProcess, execute_sql, start_primary, start_sync_standby};
use crate::servers::{TestCa, wait_until};

/// The standby comes first in the client's host list, and is later promoted.
#[tokio::test(flavor = "multi_thread")]
async fn measures_write_gap_and_no_lost_commits_when_primary_is_killed() {
    let ca = TestCa::new();
    let old_primary = start_primary(&ca).await;
    let new_primary = start_sync_standby(&ca, &old_primary).await;
    let (client, _heartbeat) =
        DrillClientProcess::start_steady(&ca, &[&new_primary, &old_primary], &old_primary, 100)
            .await;
    let killed_at = Instant::now();
    old_primary.kill();
    tokio::time::sleep(Duration::from_millis(700)).await;
    execute_sql(&new_primary, "select pg_promote()").await;
    wait_until("commits resume", async || {
        let progress = client.control().continue_load().await.unwrap();
        progress.silent_millis.unwrap() < 50
    })
    .await;
    let outage_ms = i64::try_from(killed_at.elapsed().as_millis()).unwrap();
    let measured = client.verify_commits().await.measured;
    assert_eq!((measured.lost, measured.doubled), (0, 0));
    assert_eq!(measured.primary.as_ref(), Some(&new_primary.address));
    assert!(
        (700..=outage_ms + 50).contains(&measured.gap_millis),
        "{measured:?}, {outage_ms} ms"
    );
    assert!(measured.acknowledged > 500, "{measured:?}");
}

/// The connections of a frozen primary stay open but never respond.
#[tokio::test(flavor = "multi_thread")]
async fn abandons_frozen_primary_after_timeout() {
    let ca = TestCa::new();
    let old_primary = start_primary(&ca).await;
    let new_primary = start_sync_standby(&ca, &old_primary).await;
    let (client, _heartbeat) =
        DrillClientProcess::start_steady(&ca, &[&old_primary, &new_primary], &old_primary, 40)
            .await;
    old_primary.signal(Signal::SIGSTOP);
    let at_freeze = client.control().continue_load().await.unwrap().measured;
    execute_sql(&new_primary, "select pg_promote()").await;
    // Wait for more commits than can have been in flight at the freeze.
    wait_until("commits resume", async || {
        let progress = client.control().continue_load().await.unwrap();
        progress.measured.acknowledged > at_freeze.acknowledged + 40
    })
    .await;
    let measured = client.verify_commits().await.measured;
    assert_eq!((measured.lost, measured.doubled), (0, 0));
    assert_eq!(measured.primary.as_ref(), Some(&new_primary.address));
    // The bound is the 2-second connect timeout for the frozen host, plus a margin for a busy
    // machine. Without timeouts, the connections would hang forever.
    assert!(measured.gap_millis < 20_000, "{measured:?}");
    assert!(measured.unanswered > 0);
}
