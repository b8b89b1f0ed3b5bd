//! Simulates latency between regions by delaying packets.
//!
//! The relay runs in the router's network namespace. A rule from `faults` marks packets so that
//! they are routed to a TUN device, and the relay writes them back to that device after the delay.
//! It preserves packet order and buffers a limited number of bytes per direction. Excess packets
//! are dropped, as in a congested router.

use crate::faults::{DELAY_LINK, Faults};
use crate::layout::Layout;
use crate::run::run_line;
use crate::topology::Region;
use anyhow::{Context, Result};
use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::Instant;
use tokio::signal::unix::{SignalKind, signal};

/// Buffer limit per direction: one second of traffic at 500 Mbit/s.
const MAX_BYTES: usize = 64 << 20;
const MTU: u16 = 1500;

/// The packets in flight in one direction.
#[derive(Debug, Default)]
struct DelayLine {
    packets: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
    dropped: u64,
}

impl DelayLine {
    /// Queues a packet for release at `due`, but not before the packets that are already queued.
    fn push(&mut self, due: Instant, packet: Vec<u8>) {
        if self.bytes + packet.len() > MAX_BYTES {
            self.dropped += 1;
            return;
        }
        self.bytes += packet.len();
        let due = self.packets.back().map_or(due, |(last, _)| due.max(*last));
        self.packets.push_back((due, packet));
    }

    fn next_due(&self) -> Option<Instant> {
        self.packets.front().map(|(due, _)| *due)
    }

    /// Removes and returns the first packet if it is due.
    fn pop(&mut self, now: Instant) -> Option<Vec<u8>> {
        if self.next_due()? > now {
            return None;
        }
        let (_, packet) = self.packets.pop_front()?;
        self.bytes -= packet.len();
        Some(packet)
    }
}

/// Returns the source and destination regions of an IPv4 packet.
fn packet_regions(packet: &[u8]) -> Option<(Region, Region)> {
    let address_at = |i: usize| {
        Some(Ipv4Addr::from(
            <[u8; 4]>::try_from(packet.get(i..i + 4)?).ok()?,
        ))
    };
    if packet.first()? >> 4 != 4 {
        return None;
    }
    Some((
        Region::from_address(address_at(12)?)?,
        Region::from_address(address_at(16)?)?,
    ))
}

/// Runs the relay until SIGTERM. Reloads the latencies on SIGHUP.
pub async fn serve(layout: &Layout) -> Result<()> {
    let mut faults = Faults::read(layout)?;
    let device = tun_rs::DeviceBuilder::new()
        .name(DELAY_LINK)
        .mtu(MTU)
        .build_async()
        .context("failed to create the TUN device (check that /dev/net/tun exists)")?;
    run_line(&format!("ip link set {DELAY_LINK} txqueuelen 10000 up")).await?;
    let mut reload = signal(SignalKind::hangup()).context("failed to listen for SIGHUP")?;
    let mut sigterm = signal(SignalKind::terminate()).context("failed to listen for SIGTERM")?;
    let mut lines: BTreeMap<(Region, Region), DelayLine> = BTreeMap::new();
    let mut buffer = vec![0; 1 << 16];
    loop {
        let next = lines.values().filter_map(DelayLine::next_due).min();
        let wait = async {
            match next {
                Some(due) => tokio::time::sleep_until(due.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            read = device.recv(&mut buffer) => {
                let size = read.context("failed to read from the TUN device")?;
                let now = Instant::now();
                if let Some((from, to)) = packet_regions(&buffer[..size]) {
                    let due = now + faults.latency(from, to);
                    lines.entry((from, to)).or_default().push(due, buffer[..size].to_vec());
                }
            }
            () = wait => {}
            _ = reload.recv() => faults = Faults::read(layout)?,
            _ = sigterm.recv() => return Ok(()),
        }
        let now = Instant::now();
        for line in lines.values_mut() {
            while let Some(packet) = line.pop(now) {
                // A packet that the kernel rejects counts as dropped.
                if device.send(&packet).await.is_err() {
                    line.dropped += 1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::REGIONS;
    use std::time::Duration;

    fn packet(from: [u8; 4], to: [u8; 4]) -> Vec<u8> {
        let mut p = vec![0x45; 1];
        p.resize(12, 0);
        p.extend(from);
        p.extend(to);
        p
    }

    #[test]
    fn preserves_order_when_latency_decreases() {
        let start = Instant::now();
        let ms = |n| start + Duration::from_millis(n);
        let mut line = DelayLine::default();
        line.push(ms(100), vec![1]);
        line.push(ms(20), vec![2]);
        line.push(ms(150), vec![3]);
        assert_eq!(line.pop(ms(99)), None);
        assert_eq!(line.pop(ms(100)), Some(vec![1]));
        assert_eq!(line.pop(ms(100)), Some(vec![2]));
        assert_eq!(line.pop(ms(100)), None);
        assert_eq!(line.next_due(), Some(ms(150)));
        assert_eq!(line.pop(ms(150)), Some(vec![3]));
        assert_eq!((line.bytes, line.dropped), (0, 0));
    }

    #[test]
    fn drops_packets_when_buffer_is_full() {
        let now = Instant::now();
        let mut line = DelayLine::default();
        line.push(now, vec![0; MAX_BYTES - 1]);
        line.push(now, vec![0; 2]);
        assert_eq!((line.packets.len(), line.dropped), (1, 1));
        line.push(now, vec![0; 1]);
        assert_eq!(line.packets.len(), 2);
    }

    #[test]
    fn maps_packet_addresses_to_regions() {
        let [west, east, _] = REGIONS;
        assert_eq!(
            packet_regions(&packet([198, 18, 1, 1], [198, 19, 4, 9])),
            Some((west, east))
        );
        assert_eq!(
            packet_regions(&packet([198, 18, 0, 10], [198, 19, 4, 9])),
            None
        );
        assert_eq!(packet_regions(&[0x60; 40]), None);
        assert_eq!(packet_regions(&[0x45; 15]), None);
        assert_eq!(packet_regions(&[]), None);
    }
}
