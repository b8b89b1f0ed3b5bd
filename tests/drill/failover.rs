//! Tests what the drill client measures when the primary fails.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::bed::{Client, primary, sql, standby};
use crate::servers::{Authority, until};

/// The standby comes first in the client's host list, and is later promoted.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_primary_costs_a_gap_and_no_acknowledged_commit() {
    let authority = Authority::new();
    let old = primary(&authority).await;
    let new = standby(&authority, &old).await;
    let (client, _operator) = Client::steady(&authority, &[&new, &old], &old, 100).await;
    let killed = Instant::now();
    old.kill();
    tokio::time::sleep(Duration::from_millis(700)).await;
    sql(&new, "select pg_promote()").await;
    until("commits resume", async || {
        let progress = client.orders().continue_load().await.unwrap();
        progress.silent_millis.unwrap() < 50
    })
    .await;
    let outage = i64::try_from(killed.elapsed().as_millis()).unwrap();
    let done = client.check().await.measured;
    assert_eq!((done.lost, done.doubled), (0, 0));
    assert_eq!(done.primary.as_ref(), Some(&new.address));
    assert!(
        (700..=outage + 50).contains(&done.gap_millis),
        "{done:?}, {outage} ms"
    );
    assert!(done.acknowledged > 500, "{done:?}");
}

/// The connections of a frozen primary stay open but never respond.
#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_primary_is_given_up_in_time() {
    let authority = Authority::new();
    let old = primary(&authority).await;
    let new = standby(&authority, &old).await;
    let (client, _operator) = Client::steady(&authority, &[&old, &new], &old, 40).await;
    old.signal(Signal::SIGSTOP);
    let last = client.orders().continue_load().await.unwrap().measured;
    sql(&new, "select pg_promote()").await;
    // Wait for more commits than can have been in flight at the freeze.
    until("commits resume", async || {
        let progress = client.orders().continue_load().await.unwrap();
        progress.measured.acknowledged > last.acknowledged + 40
    })
    .await;
    let done = client.check().await.measured;
    assert_eq!((done.lost, done.doubled), (0, 0));
    assert_eq!(done.primary.as_ref(), Some(&new.address));
    // The bound is the 2-second connect timeout for the frozen host, plus a margin for a busy
    // machine. Without timeouts, the connections would hang forever.
    assert!(done.gap_millis < 20_000, "{done:?}");
    assert!(done.unanswered > 0);
}
