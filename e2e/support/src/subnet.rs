//! Allocates loopback addresses that no other test uses, in this process or in another.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, Ordering};

/// A /24 of loopback addresses: `127.<process>.<subnet>.<host>`.
pub struct Subnet(u8);

impl Subnet {
    pub fn new() -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    pub fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, PROCESS_OCTET.0, self.0, host)
    }
}

/// The second octet that this process has reserved. The listener is the lock: it reserves the whole
/// /16 until the process exits.
static PROCESS_OCTET: LazyLock<(u8, TcpListener)> = LazyLock::new(|| {
    // Vary the first candidate, because a killed test process may have left servers running in its
    // range.
    let first = std::process::id() % 128;
    (first..first + 128)
        .map(|n| 64 + u8::try_from(n % 128).unwrap())
        .find_map(|octet| {
            let lock = TcpListener::bind((Ipv4Addr::new(127, octet, 0, 1), 15431)).ok()?;
            Some((octet, lock))
        })
        .expect("one of the 128 address ranges is free")
});
