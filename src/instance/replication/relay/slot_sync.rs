//! Forwards the connection of PostgreSQL's replication slot sync worker through the relay to the
//! standby's upstream. The relay is a standby's local proxy for replication from a distant
//! instance.
//!
//! The worker uses `primary_conninfo` and therefore arrives at the relay's socket. It opens an
//! ordinary SQL session, which must not displace the WAL receiver's connection.

use std::sync::Arc;

use anyhow::Context as _;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tracing::info;

use super::{RelayState, session};
use crate::peers;
use crate::postgres::conninfo::Upstream;
use crate::postgres::process_kind::{ProcessKind, classify_process};
use crate::postgres::procfs::ProcessId;

/// Returns whether the client is the slot sync worker. The worker sets its process title before it
/// connects.
pub(super) fn is_worker(client: &UnixStream) -> bool {
    let pid = client.peer_cred().ok().and_then(|peer| peer.pid());
    let process = pid.and_then(|pid| ProcessId::from_pid(u32::try_from(pid).ok()?));
    process.is_some_and(|process| classify_process(process, b"") == ProcessKind::SlotSync)
}

/// Copies bytes in both directions until either side closes. After a failure PostgreSQL restarts the worker.
pub(super) async fn forward(shared: Arc<RelayState>, upstream: Upstream, mut worker: UnixStream) {
    let forwarded = async {
        let certificate = shared.certificate.borrow().clone();
        let certificate = certificate.context("the certificate is not mounted yet")?;
        let tls = Arc::new(peers::tls_client_config(&certificate)?);
        let connect = session::connect_tls(&upstream, tls, shared.connection_timeout());
        let connected = timeout(shared.connection_timeout(), Box::pin(connect)).await;
        let mut server = connected.context("timed out connecting")??;
        tokio::io::copy_bidirectional(&mut worker, &mut server).await?;
        anyhow::Ok(())
    };
    if let Err(error) = forwarded.await {
        info!(
            upstream = upstream.name,
            error = format!("{error:#}"),
            "the connection that synchronizes logical replication slots from the upstream instance ended with an error"
        );
    }
}
