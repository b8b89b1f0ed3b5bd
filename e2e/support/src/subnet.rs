//! Allocates loopback addresses that no other test uses, in this process or in another.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;

/// A /24 of loopback addresses: `127.<range>.<subnet>.<host>`. A process never reuses one.
pub struct Subnet {
    range: u8,
    subnet: u8,
}

impl Subnet {
    pub fn new() -> Self {
        static RANGES: Mutex<Vec<ReservedRange>> = Mutex::new(Vec::new());
        let mut ranges = RANGES.lock().unwrap();
        if ranges.last().is_none_or(|r| r.last_subnet == u8::MAX) {
            ranges.push(ReservedRange::new());
        }
        let range = ranges.last_mut().unwrap();
        range.last_subnet += 1;
        Self {
            range: range.octet,
            subnet: range.last_subnet,
        }
    }

    pub fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.range, self.subnet, host)
    }
}

/// A /16 of loopback addresses, which the listener reserves until the process exits.
struct ReservedRange {
    octet: u8,
    last_subnet: u8,
    _lock: TcpListener,
}

impl ReservedRange {
    fn new() -> Self {
        // Vary the first candidate, because a killed test process may have left servers running in
        // its range.
        let first = std::process::id() % 128;
        (first..first + 128)
            .map(|n| 64 + u8::try_from(n % 128).unwrap())
            .find_map(|octet| {
                let lock = TcpListener::bind((Ipv4Addr::new(127, octet, 0, 1), 15431)).ok()?;
                Some(Self {
                    octet,
                    last_subnet: 0,
                    _lock: lock,
                })
            })
            .expect("one of the 128 address ranges is free")
    }
}
