//! Probes one host at a fixed interval: each probe connects, commits a row unless the server is a
//! standby, and disconnects.
//!
//! A probe does not query the server's role first. Between regions, that round trip would take a
//! tenth as long as a failover, and the probe would miss a server that is promoted in the meantime.
//! A stuck probe never delays the next one. Every probe has a timeout, which also limits how many
//! run at once.

use anyhow::Result;
use tokio::time::{MissedTickBehavior, interval};

use super::client::{Desk, Keys, Pace, write_anywhere};
use super::target::Host;

/// Probes one host until the task is canceled.
pub(super) async fn probes(desk: Desk, keys: Keys, host: Host, pace: Pace) -> Result<()> {
    let mut tick = interval(pace.every());
    // Avoid a burst of probes after this process has been paused.
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut probes = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            _ = tick.tick() => {
                probes.spawn(probe(desk.clone(), keys.clone(), host.clone(), pace));
            }
            Some(ended) = probes.join_next() => ended??,
        }
    }
}

async fn probe(desk: Desk, keys: Keys, host: Host, pace: Pace) -> Result<()> {
    // An unreachable host is expected during a fault, and shows up as a lack of commits.
    let Ok(session) = desk.connector.connect(&host, pace.limit()).await else {
        return Ok(());
    };
    if write_anywhere(&desk, &keys, &session, &host, pace.limit()).await? {
        session.close().await;
    }
    Ok(())
}
