//! Injects network faults: partitions of nodes and regions, and latency between regions.
//!
//! The faults are stored in a state file and implemented by one nftables table in the router's
//! network namespace. A partition drops packets silently, without ICMP errors. Links and addresses
//! are never changed.

use crate::cgroups;
use crate::daemon::{self, Daemon};
use crate::layout::{Layout, write_atomically};
use crate::net;
use crate::run::{run_line, run_with_input, succeeds, wait_until};
use crate::topology::{Cluster, Node, ROUTER_NS, Region};
use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::time::Duration;

/// The network interface through which delayed packets are routed.
pub const DELAY_LINK: &str = "dmc-delay";
/// Daemon name of the relay that delays packets.
pub const RELAY: &str = "relay";
const TABLE: &str = "domicile_testbed";
const DELAY_MARK: &str = "0x2e57";
const DELAY_ROUTE_TABLE: &str = "101";

/// The directions in which a partitioned node's packets are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Drops packets to the node.
    pub inward: bool,
    /// Drops packets from the node.
    pub outward: bool,
}

impl Partition {
    /// Drops packets in both directions.
    pub const BOTH: Partition = Partition {
        inward: true,
        outward: true,
    };
    /// Drops only inbound packets.
    pub const IN: Partition = Partition {
        inward: true,
        outward: false,
    };
    /// Drops only outbound packets.
    pub const OUT: Partition = Partition {
        inward: false,
        outward: true,
    };
}

impl std::fmt::Display for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match (self.inward, self.outward) {
            (true, true) => "in+out",
            (true, false) => "in",
            (false, true) => "out",
            (false, false) => "",
        })
    }
}

/// The set of injected network faults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Faults {
    /// Partitioned nodes, by name.
    pub nodes: BTreeMap<String, Partition>,
    /// Partitioned regions, by name.
    pub regions: BTreeSet<String>,
    /// One-way latency in milliseconds, keyed by the two region names in alphabetical order.
    pub latencies: BTreeMap<String, u64>,
}

fn latency_key(a: Region, b: Region) -> String {
    let (first, second) = if a.name <= b.name { (a, b) } else { (b, a) };
    format!("{first} {second}")
}

fn nft_set(networks: &[String]) -> String {
    format!("{{ {} }}", networks.join(", "))
}

impl Faults {
    /// Reads the active faults from the state file.
    pub fn read(layout: &Layout) -> Result<Self> {
        match fs::read(layout.faults_file()) {
            Ok(text) => serde_json::from_slice(&text).context("failed to read the active faults"),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(e) => Err(e).context("failed to read the active faults"),
        }
    }

    /// Returns the one-way latency between two regions.
    #[must_use]
    pub fn latency(&self, from: Region, to: Region) -> Duration {
        Duration::from_millis(
            self.latencies
                .get(&latency_key(from, to))
                .copied()
                .unwrap_or(0),
        )
    }

    /// Sets the latency between two different regions. Zero removes it.
    pub fn set_latency(&mut self, a: Region, b: Region, milliseconds: u64) -> Result<()> {
        if a == b {
            bail!("latency requires two different regions, but both are {a}");
        }
        if milliseconds == 0 {
            self.latencies.remove(&latency_key(a, b));
        } else {
            self.latencies.insert(latency_key(a, b), milliseconds);
        }
        Ok(())
    }

    /// Returns an nftables script that atomically replaces the table with the rules for these
    /// faults.
    #[must_use]
    pub fn rules(&self) -> String {
        let mut drop_rules = String::new();
        for (name, partition) in &self.nodes {
            let Some(node) = Node::find(name) else {
                continue;
            };
            let networks = nft_set(&node.networks());
            if partition.inward {
                let _ = writeln!(
                    drop_rules,
                    "    ip daddr {networks} counter drop comment \"{name} in\""
                );
            }
            if partition.outward {
                let _ = writeln!(
                    drop_rules,
                    "    ip saddr {networks} counter drop comment \"{name} out\""
                );
            }
        }
        for region in self.regions.iter().filter_map(|r| Region::find(r)) {
            let networks = nft_set(&region.networks());
            let _ = writeln!(
                drop_rules,
                "    ip saddr {networks} ip daddr != {networks} counter drop comment \"{region} out\""
            );
            let _ = writeln!(
                drop_rules,
                "    ip saddr != {networks} ip daddr {networks} counter drop comment \"{region} in\""
            );
        }
        let mut delay_rules = String::new();
        for names in self.latencies.keys() {
            let regions: Vec<_> = names.split(' ').filter_map(Region::find).collect();
            let [a, b] = regions[..] else { continue };
            for (from, to) in [(a, b), (b, a)] {
                let _ = writeln!(
                    delay_rules,
                    "    iifname != \"{DELAY_LINK}\" ip saddr {} ip daddr {} meta mark set {DELAY_MARK} comment \"{from} {to}\"",
                    nft_set(&from.networks()),
                    nft_set(&to.networks())
                );
            }
        }
        format!(
            "table ip {TABLE} {{}}\ndelete table ip {TABLE}\ntable ip {TABLE} {{\n\
             \x20 chain cuts {{\n    type filter hook forward priority filter; policy accept;\n{drop_rules}  }}\n\
             \x20 chain delays {{\n    type filter hook prerouting priority mangle; policy accept;\n{delay_rules}  }}\n}}\n"
        )
    }

    /// Replaces the active faults with these, and starts or stops the relay as needed.
    pub async fn apply(&self, layout: &Layout) -> Result<()> {
        // All clusters share one network.
        let layout = &layout.for_cluster(Cluster::ALL_REGIONS);
        write_atomically(
            &layout.faults_file(),
            serde_json::to_string_pretty(self)?.as_bytes(),
        )?;
        if !self.latencies.is_empty() {
            start_relay(layout).await?;
        }
        let netns_arg = format!("--net=/run/netns/{ROUTER_NS}");
        run_with_input(
            &["nsenter", &netns_arg, "nft", "-f", "-"],
            Some(&self.rules()),
        )
        .await
        .context("failed to apply the nftables rules")?;
        if self.latencies.is_empty() {
            let _ = run_line(&format!(
                "ip -n {ROUTER_NS} rule del fwmark {DELAY_MARK} lookup {DELAY_ROUTE_TABLE}"
            ))
            .await;
            daemon::stop(layout, RELAY, Duration::from_secs(2)).await?;
        }
        Ok(())
    }
}

async fn start_relay(layout: &Layout) -> Result<()> {
    let previous = daemon::read_record(layout, RELAY);
    let binary = layout.testbed_binary().display().to_string();
    let relay = Daemon {
        name: RELAY.into(),
        netns: Some(ROUTER_NS.into()),
        command: vec![
            binary,
            "relay".into(),
            "--state".into(),
            layout.root().display().to_string(),
        ],
        // The relay has its own cgroup, so that busy nodes do not slow down the network.
        cgroup: Some(cgroups::NETWORK.into()),
    };
    daemon::ensure_running(layout, &relay).await?;
    wait_until(
        "waiting for the latency relay's network interface",
        Duration::from_secs(5),
        Duration::from_millis(20),
        || async {
            daemon::check_running(layout, RELAY)?;
            anyhow::ensure!(
                succeeds(&[
                    "ip",
                    "-n",
                    ROUTER_NS,
                    "route",
                    "replace",
                    "default",
                    "dev",
                    DELAY_LINK,
                    "table",
                    DELAY_ROUTE_TABLE
                ])
                .await,
                "{DELAY_LINK} is not up"
            );
            Ok(())
        },
    )
    .await?;
    net::ensure_routing_rule(&format!("fwmark {DELAY_MARK}"), DELAY_ROUTE_TABLE).await?;
    match (previous, daemon::read_record(layout, RELAY)) {
        // A relay that was already running reloads the latencies on SIGHUP.
        (Some(old), Some(current)) if old == current => {
            kill(Pid::from_raw(current.pid), Signal::SIGHUP)
                .context("failed to send SIGHUP to the latency relay")?;
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::REGIONS;

    #[test]
    fn node_partition_covers_node_and_pods_per_direction() {
        let mut faults = Faults::default();
        faults.nodes.insert("w2".into(), Partition::IN);
        let rules = faults.rules();
        assert!(
            rules.contains("ip daddr { 198.18.1.2, 198.19.2.0/24 } counter drop"),
            "{rules}"
        );
        assert!(!rules.contains("ip saddr"));
        faults.nodes.insert("w2".into(), Partition::OUT);
        let rules = faults.rules();
        assert!(rules.contains("ip saddr { 198.18.1.2, 198.19.2.0/24 } counter drop"));
        assert!(!rules.contains("ip daddr"));
    }

    #[test]
    fn region_partition_drops_only_cross_region_traffic() {
        let mut faults = Faults::default();
        faults.regions.insert("us-east".into());
        let networks = "{ 198.18.1.4, 198.19.4.0/24, 198.18.1.5, 198.19.5.0/24, 198.18.0.12, 198.18.130.0/24 }";
        let rules = faults.rules();
        assert!(
            rules.contains(&format!(
                "ip saddr {networks} ip daddr != {networks} counter drop"
            )),
            "{rules}"
        );
        assert!(rules.contains(&format!(
            "ip saddr != {networks} ip daddr {networks} counter drop"
        )));
        assert_eq!(rules.matches(" drop ").count(), 2);
    }

    #[test]
    fn latency_is_symmetric_and_zero_removes_it() {
        let [west, east, eu] = REGIONS;
        let mut faults = Faults::default();
        faults.set_latency(west, east, 40).unwrap();
        assert_eq!(faults.latency(east, west), Duration::from_millis(40));
        assert_eq!(faults.latency(west, eu), Duration::ZERO);
        assert_eq!(faults.rules().matches("meta mark set").count(), 2);
        faults.set_latency(east, west, 0).unwrap();
        assert_eq!(faults, Faults::default());
        assert!(!faults.rules().contains("mark set"));
        assert!(faults.set_latency(west, west, 5).is_err());
    }

    #[test]
    fn no_faults_produce_empty_table() {
        let rules = Faults::default().rules();
        assert!(
            rules.starts_with("table ip domicile_testbed {}\ndelete table ip domicile_testbed\n")
        );
        assert!(!rules.contains("drop"));
    }
}
