//! Probes one host at a fixed interval: each probe connects, commits a row unless the server is a
//! standby, and disconnects.
//!
//! A probe does not query the server's role first. Between regions, that round trip would take a
//! tenth as long as a failover, and the probe would miss a server that is promoted in the meantime.
//! A stuck probe never delays the next one. Every probe has a timeout, which also limits how many
//! run at once.

use anyhow::Result;
use tokio::time::{MissedTickBehavior, interval};

use super::{ClientContext, ClientTiming, KeyGenerator, commit_row_if_primary};
use crate::failover::target::Host;

/// Probes one host until the task is canceled.
pub(super) async fn run_probes(
    context: ClientContext,
    keys: KeyGenerator,
    host: Host,
    timing: ClientTiming,
) -> Result<()> {
    let mut tick = interval(timing.interval());
    // Avoid a burst of probes after this process has been paused.
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut probes = tokio::task::JoinSet::new();
    loop {
        tokio::select! {
            _ = tick.tick() => {
                probes.spawn(probe(context.clone(), keys.clone(), host.clone(), timing));
            }
            Some(result) = probes.join_next() => result??,
        }
    }
}

async fn probe(
    context: ClientContext,
    keys: KeyGenerator,
    host: Host,
    timing: ClientTiming,
) -> Result<()> {
    // An unreachable host is expected during a fault, and shows up as a lack of commits.
    let Ok(session) = context.connector.connect(&host, timing.timeout()).await else {
        return Ok(());
    };
    if commit_row_if_primary(&context, &keys, &session, &host, timing.timeout()).await? {
        session.close().await;
    }
    Ok(())
}
