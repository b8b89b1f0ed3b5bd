//! Answers the status polls of connection poolers in other Kubernetes clusters, which cannot reach
//! this instance's HTTP port.
//!
//! Nothing that a pooler sends reaches the failover agent, so its certificate cannot vote.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tracing::debug;

use super::frames::{FrameReader, encode_frame};
use super::identity::PeerIdentity;
use crate::poolers::PollResponder;

/// A running pooler polls several times per second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection from an authenticated pooler.
pub(super) struct PoolerConnection {
    pub(super) stream: TlsStream<TcpStream>,
    pub(super) responder: PollResponder,
    /// Reports a change once the identity under which this connection was accepted is replaced.
    pub(super) identity: watch::Receiver<Option<Arc<PeerIdentity>>>,
}

impl PoolerConnection {
    /// Answers polls until the local certificate changes. The pooler must then authenticate again,
    /// because its CA may have been retired.
    pub(super) async fn serve(mut self) {
        let mut reader = FrameReader::default();
        while matches!(self.identity.has_changed(), Ok(false)) {
            let answered = timeout(IDLE_TIMEOUT, self.answer_poll(&mut reader)).await;
            if let Err(error) = answered.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                debug!(%error, "connection from a remote pooler closed");
                return;
            }
        }
    }

    async fn answer_poll(&mut self, reader: &mut FrameReader) -> anyhow::Result<()> {
        let poll = reader.read_frame(&mut self.stream).await?;
        let poll = serde_json::from_slice(&poll.context("end of stream")?)?;
        let status = serde_json::to_vec(&self.responder.respond(poll))?;
        let frame = encode_frame(&status).context("the status exceeds the size limit")?;
        self.stream.write_all(&frame).await?;
        Ok(self.stream.flush().await?)
    }
}
