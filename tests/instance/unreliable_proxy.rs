//! A TCP proxy in front of MinIO that resets connections and simulates outages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use crate::bucket_access::BucketAccess;
use crate::minio::{Minio, PORT};

/// The size of a base backup's chunk, and so of a typical request.
pub const CHUNK_BYTES: u64 = 16 << 20;

#[derive(Default)]
pub struct Traffic {
    /// The bytes forwarded in both directions.
    pub bytes: AtomicU64,
    pub resets: AtomicU64,
    /// Unless 0, a connection is reset each time that this many bytes have passed.
    pub reset_every: AtomicU64,
    is_down: AtomicBool,
}

pub struct UnreliableProxy {
    pub access: BucketAccess,
    pub traffic: Arc<Traffic>,
    _task: AbortOnDropHandle<()>,
}

impl UnreliableProxy {
    pub async fn start(minio: &Minio) -> Self {
        let (host, traffic) = (minio.host.clone(), Arc::<Traffic>::default());
        let listener = TcpListener::bind((host.as_str(), 0)).await.unwrap();
        let (mut access, shared) = (BucketAccess::clone(minio), traffic.clone());
        access.config.endpoint = minio
            .endpoint
            .replace(
                &format!(":{PORT}"),
                &format!(":{}", listener.local_addr().unwrap().port()),
            )
            .into();
        let task = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect((host.as_str(), PORT)).await.unwrap();
                tokio::spawn(forward(client, server, shared.clone()));
            }
        });
        Self {
            access,
            traffic,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Fails all connections for `duration`, once `bytes` more have passed.
    pub async fn interrupt_after(&self, bytes: u64, duration: Duration) {
        let threshold = self.traffic.bytes.load(Relaxed) + bytes;
        while self.traffic.bytes.load(Relaxed) < threshold {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.traffic.is_down.store(true, Relaxed);
        tokio::time::sleep(duration).await;
        self.traffic.is_down.store(false, Relaxed);
    }
}

async fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    traffic: Arc<Traffic>,
) -> std::io::Result<()> {
    let (mut request, mut response) = (vec![0; 256 << 10], vec![0; 256 << 10]);
    loop {
        let (bytes, receiver) = tokio::select! {
                    read = client.read(&mut request) => (&request[..read?], &mut server),
                    read = server.read(&mut response) => (&response[..read?], &mut client),
        };
        let (before, every) = (
            traffic.bytes.fetch_add(bytes.len() as u64, Relaxed),
            traffic.reset_every.load(Relaxed),
        );
        let is_reset =
            before.checked_div(every) != (before + bytes.len() as u64).checked_div(every);
        traffic.resets.fetch_add(is_reset.into(), Relaxed);
        if bytes.is_empty() || is_reset || traffic.is_down.load(Relaxed) {
            return Ok(());
        }
        receiver.write_all(bytes).await?;
    }
}
