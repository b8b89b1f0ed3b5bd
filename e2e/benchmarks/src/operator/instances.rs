//! Gives each simulated instance a loopback address, a DNS record and a `/status` endpoint.

use std::fmt;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

/// The address of the DNS server and the operator. The instances follow it.
pub const BASE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 64, 0);
pub const STORES_PER_NAMESPACE: u32 = 4;
const STATUS_PORT: u16 = 8008;
const DNS_HEADER_BYTES: usize = 12;

/// One of the three instances of a store. Displays as the name of its pod.
#[derive(Clone, Copy)]
pub struct InstanceId {
    pub store: u32,
    slot: u32,
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.store_name(), self.slot)
    }
}

impl InstanceId {
    pub fn primary(store: u32) -> Self {
        Self { store, slot: 1 }
    }

    /// Returns the primary and the two standbys.
    pub fn all_of(store: u32) -> [Self; 3] {
        [1, 2, 3].map(|slot| Self { store, slot })
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (store, slot) = name.strip_prefix("store")?.split_once('-')?;
        Some(Self {
            store: store.parse().ok()?,
            slot: slot.parse().ok()?,
        })
    }

    pub fn is_primary(self) -> bool {
        self.slot == 1
    }

    pub fn store_name(self) -> String {
        format!("store{}", self.store)
    }

    pub fn namespace(self) -> String {
        format!("tenant{}", self.store / STORES_PER_NAMESPACE)
    }

    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(BASE_ADDRESS.to_bits() + self.store * 4 + self.slot)
    }

    pub async fn listen(self, port: u16) -> Result<TcpListener> {
        let address = self.address();
        TcpListener::bind((address, port))
            .await
            .with_context(|| format!("failed to listen on {address}:{port}"))
    }
}

/// Returns a server for the status of a healthy instance.
pub async fn status_server(instance: InstanceId) -> Result<impl Future<Output = ()>> {
    let listener = instance.listen(STATUS_PORT).await?;
    let standbys = InstanceId::all_of(instance.store)
        .into_iter()
        .filter(|other| instance.is_primary() && !other.is_primary());
    let (replication, slots): (Vec<_>, Vec<_>) = standbys
        .map(|standby| standby.to_string())
        .map(|name| {
            (
                json!({ "name": name, "state": "streaming", "sync": "quorum", "lagBytes": 0 }),
                json!({ "name": name.replace('-', "_"), "active": true }),
            )
        })
        .unzip();
    let body = json!({
        "instance": instance.to_string(), "role": if instance.is_primary() { "Primary" } else { "Standby" },
        "ready": true, "durable": true, "replication": replication, "slots": slots,
    }).to_string();
    let response = format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    Ok(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            if stream.read_buf(&mut Vec::with_capacity(1024)).await.is_ok() {
                let _ = stream.write_all(response.as_bytes()).await;
            }
        }
    })
}

/// Returns a DNS server for the names of the instances' Services.
pub async fn dns_server() -> Result<impl Future<Output = ()>> {
    let socket = UdpSocket::bind((BASE_ADDRESS, 53))
        .await
        .context("failed to start the DNS server, which needs root")?;
    Ok(async move {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query).await {
            if let Some(response) = dns_response(&query[..length]) {
                let _ = socket.send_to(&response, client).await;
            }
        }
    })
}

fn dns_response(query: &[u8]) -> Option<Vec<u8>> {
    let (length, name) = query.get(DNS_HEADER_BYTES..)?.split_first()?;
    let instance = InstanceId::parse(str::from_utf8(name.get(..usize::from(*length))?).ok()?);
    let mut response = query.to_vec();
    response[2..4].copy_from_slice(&[0x85, 0x80]);
    // Type A, class IN.
    if let Some(instance) = instance.filter(|_| query.ends_with(&[0, 1, 0, 1])) {
        response[7] = 1;
        // A pointer to the queried name, then the type, the class, the TTL and the length.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4]);
        response.extend(instance.address().octets());
    }
    Some(response)
}
