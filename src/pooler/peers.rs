//! Discovers the other pooler pods (PgBouncer replicas) of the same PostgreSQL cluster through DNS,
//! and configures them as PgBouncer peers, so that query cancel requests reach the right pod.
//!
//! A cancel request is a new TCP connection, so the Service can send it to any pooler. PgBouncer
//! puts its peer ID into each cancel key, and forwards requests with another ID. IDs are derived
//! from pod addresses, so poolers need no coordination and no API server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::configuration::PoolSettings;
use crate::console::AdminConsole;
use crate::process;

/// The highest `peer_id` that PgBouncer accepts.
const MAX_PEER_ID: u16 = 16_383;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a DNS cache can serve an outdated list. Clusters commonly use a TTL of 5 to 30 seconds.
const MAX_DNS_LAG: Duration = Duration::from_secs(40);

/// Derives a peer ID. Addresses in any range of `MAX_PEER_ID` consecutive addresses get distinct
/// IDs.
#[must_use]
pub fn derive_id(address: IpAddr) -> u16 {
    let number = match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    };
    u16::try_from(number % u128::from(MAX_PEER_ID)).unwrap_or(0) + 1
}

/// When DNS last listed each pooler.
#[derive(Debug, Default)]
struct PeerList(BTreeMap<IpAddr, Instant>);

impl PeerList {
    /// Records a DNS response. A missing address is kept for a while: DNS replicas have separate
    /// caches, which can disagree.
    fn update(&mut self, addresses: &[IpAddr], now: Instant) {
        for &address in addresses {
            let shares_id =
                |other: &&IpAddr| **other != address && derive_id(**other) == derive_id(address);
            if self.0.insert(address, now).is_none()
                && let Some(other) = addresses.iter().find(shares_id)
            {
                warn!(
                    %address,
                    %other,
                    "two pooler pods have the same PgBouncer peer_id, so query cancel requests can be lost; delete one of the two pods"
                );
            }
        }
        self.0
            .retain(|_, listed| now.duration_since(*listed) < MAX_DNS_LAG);
    }

    fn by_id(&self) -> BTreeMap<u16, IpAddr> {
        self.0
            .keys()
            .map(|&address| (derive_id(address), address))
            .collect()
    }
}

/// Keeps PgBouncer's peers equal to the addresses of `hosts`. Returns only if peering is disabled.
///
/// Sets `discovered` once DNS lists this pooler, because the other poolers then find it too. Sets
/// it after `MAX_DNS_LAG` in any case: lost cancel requests are less harmful than a pooler that
/// never becomes ready.
pub async fn sync_peers(
    hosts: &[String],
    settings: &PoolSettings<'_>,
    console: &AdminConsole,
    discovered: watch::Sender<bool>,
) {
    let Some(own_id) = settings.peer_id else {
        discovered.send_replace(true);
        return;
    };
    let (mut list, mut applied, started) = (PeerList::default(), BTreeMap::new(), Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        match resolve(hosts).await {
            Ok(addresses) => list.update(&addresses, Instant::now()),
            Err(e) => debug!(
                error = format!("{e:#}"),
                "failed to look up the addresses of the other pooler pods in DNS"
            ),
        }
        let peers = list.by_id();
        if peers != applied {
            match apply(settings, &peers, console).await {
                Ok(()) => applied = peers,
                Err(e) => warn!(
                    error = format!("{e:#}"),
                    "failed to update PgBouncer's list of the other pooler pods, to which it forwards query cancel requests"
                ),
            }
        }
        if applied.contains_key(&own_id) {
            discovered.send_replace(true);
        } else if started.elapsed() > MAX_DNS_LAG && !discovered.send_replace(true) {
            warn!(
                ?hosts,
                "this pooler is missing from the DNS records of the poolers' headless Service, so query cancel requests can be lost"
            );
        }
    }
}

async fn resolve(hosts: &[String]) -> anyhow::Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for host in hosts {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host((host.as_str(), 0))).await??;
        addresses.extend(found.map(|address| address.ip()));
    }
    Ok(addresses)
}

async fn apply(
    settings: &PoolSettings<'_>,
    peers: &BTreeMap<u16, IpAddr>,
    console: &AdminConsole,
) -> anyhow::Result<()> {
    process::write_configuration(settings, peers)?;
    console.execute("RELOAD").await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::{Ipv4Addr, Ipv6Addr};

    #[test]
    fn neighboring_addresses_get_distinct_valid_ids() {
        let v4 = |n: u16| IpAddr::from(Ipv4Addr::from_bits(0x0af4_0000 + u32::from(n)));
        let v6 = |n: u16| IpAddr::from(Ipv6Addr::new(0xfd00, 0, 0, 7, 0, 0, 0, n));
        for address in [v4 as fn(u16) -> IpAddr, v6] {
            let ids: BTreeSet<u16> = (0..MAX_PEER_ID).map(|n| derive_id(address(n))).collect();
            assert!(ids.into_iter().eq(1..=MAX_PEER_ID));
        }
    }

    #[test]
    fn peer_survives_outdated_dns_response_and_expires_later() {
        let [a, b] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        let (mut list, start) = (PeerList::default(), Instant::now());
        list.update(&[a, b], start);
        list.update(&[a], start + POLL_INTERVAL);
        assert!(list.by_id().into_values().eq([a, b]));
        list.update(&[a], start + MAX_DNS_LAG);
        assert!(list.by_id().into_values().eq([a]));
    }
}
