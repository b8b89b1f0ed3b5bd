//! Defines the test bed's topology: regions, clusters, nodes, IP addresses, and the names of
//! network namespaces, links and cgroups.
//!
//! Everything here is a pure function of constants.

use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;

/// The range of all test bed addresses, which RFC 2544 reserves for benchmarks.
pub const SUPERNET: &str = "198.18.0.0/15";
/// The pod CIDR.
pub const POD_NET: &str = "198.19.0.0/16";
/// The Service CIDR.
pub const SERVICE_NET: &str = "198.18.64.0/20";
/// The cluster IP of the `kubernetes` Service.
pub const KUBERNETES_SERVICE: Ipv4Addr = Ipv4Addr::new(198, 18, 64, 1);
/// The cluster IP of the DNS Service.
pub const DNS_SERVICE: Ipv4Addr = Ipv4Addr::new(198, 18, 64, 10);
/// The control plane address of the cluster that spans all regions.
pub const CONTROL_PLANE: Ipv4Addr = Cluster::ALL_REGIONS.control_plane();
/// The host's address, as seen from the test bed.
pub const HOST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);
/// The router's address, as seen from the host.
pub const ROUTER: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 2);
/// The router's address, as seen from the nodes and control planes.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 254);
/// The address of the object store, which is in no region.
pub const OBJECT_STORE: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 20);
/// The port of the API server.
pub const API_PORT: u16 = 6443;

/// The network namespace of the router.
pub const ROUTER_NS: &str = "dmc-router";
/// The network namespace of the control plane of the cluster that spans all regions.
pub const CONTROL_PLANE_NS: &str = "dmc-cp";
/// The network namespace of the object store.
pub const OBJECT_STORE_NS: &str = "dmc-objects";
/// The host's end of the link to the router.
pub const HOST_LINK: &str = "dmc-host";
/// The prefix of all network namespace and link names.
pub const PREFIX: &str = "dmc-";
/// The parent cgroup of all test bed processes, in every hierarchy.
pub const CGROUP: &str = "domicile-testbed";

/// A region of the test bed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Region {
    /// The name of the `Region` object, such as `us-west`.
    pub name: &'static str,
    /// The value of the nodes' region label, such as `us-west-2`.
    pub label: &'static str,
}

/// The regions, in display order.
pub const REGIONS: [Region; 3] = [
    Region {
        name: "us-west",
        label: "us-west-2",
    },
    Region {
        name: "us-east",
        label: "us-east-1",
    },
    Region {
        name: "eu-central",
        label: "eu-central-1",
    },
];

impl Region {
    /// Finds a region by its short name or its label.
    #[must_use]
    pub fn find(name: &str) -> Option<Region> {
        REGIONS
            .into_iter()
            .find(|r| r.name == name || r.label == name)
    }

    pub fn nodes(self) -> impl Iterator<Item = &'static Node> {
        NODES.iter().filter(move |n| n.region == self)
    }

    /// Returns the region's node addresses and pod CIDRs, and the control plane and load balancer
    /// addresses of its per-region cluster.
    #[must_use]
    pub fn networks(self) -> Vec<String> {
        let cluster = Cluster::for_region(self);
        let nodes = self.nodes().flat_map(|n| n.networks());
        nodes
            .chain([cluster.control_plane().to_string(), cluster.balancer_net()])
            .collect()
    }

    /// Returns the region that an address belongs to.
    #[must_use]
    pub fn from_address(address: Ipv4Addr) -> Option<Region> {
        let [a, b, c, d] = address.octets();
        let index = match (a, b) {
            (198, 18) if c == 1 => d,
            (198, 19) => c,
            _ => {
                let owns_address = |r: &Region| {
                    let cluster = Cluster::for_region(*r);
                    address == cluster.control_plane() || address == cluster.balancer(d)
                };
                return REGIONS.into_iter().find(owns_address);
            }
        };
        NODES.iter().find(|n| n.index == index).map(|n| n.region)
    }
}

impl std::fmt::Display for Region {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

/// How regions are divided into Kubernetes clusters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Shape {
    /// One cluster that spans all regions.
    #[default]
    One,
    /// One cluster per region. Pods can connect directly to pods in other clusters.
    Routed,
    /// One cluster per region. Clusters can reach each other only through load balancer addresses.
    Balanced,
    /// One node without region and zone labels, whose default StorageClass binds immediately, as in
    /// minikube.
    SingleNode,
}

impl Shape {
    #[must_use]
    pub fn clusters(self) -> Vec<Cluster> {
        match self {
            Self::One => vec![Cluster::ALL_REGIONS],
            Self::Routed | Self::Balanced => REGIONS.map(Cluster::for_region).to_vec(),
            Self::SingleNode => vec![Cluster::SINGLE_NODE],
        }
    }

    #[must_use]
    pub fn has_cluster_per_region(self) -> bool {
        matches!(self, Self::Routed | Self::Balanced)
    }
}

/// A Kubernetes cluster of the test bed, with its own control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's region, or `None` if it spans all regions.
    pub region: Option<Region>,
    number: u8,
    single_node: bool,
}

impl Cluster {
    /// The cluster that spans all regions.
    pub const ALL_REGIONS: Self = Self {
        region: None,
        number: 0,
        single_node: false,
    };

    /// The cluster of [`Shape::SingleNode`]. It has the addresses and the state directory of
    /// [`Cluster::ALL_REGIONS`], but only the first node.
    pub const SINGLE_NODE: Self = Self {
        single_node: true,
        ..Self::ALL_REGIONS
    };

    /// Returns the per-region cluster of `region`.
    #[must_use]
    pub fn for_region(region: Region) -> Self {
        let number = REGIONS.iter().zip(1..).find(|(r, _)| **r == region);
        Self {
            region: Some(region),
            number: number.map_or(0, |(_, number)| number),
            single_node: false,
        }
    }

    pub fn nodes(self) -> impl Iterator<Item = &'static Node> {
        let in_cluster = move |n: &&Node| self.region.is_none_or(|r| r == n.region);
        let count = if self.single_node { 1 } else { NODES.len() };
        NODES.iter().filter(in_cluster).take(count)
    }

    /// Returns the control plane's address.
    #[must_use]
    pub const fn control_plane(self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, 0, 10 + self.number)
    }

    /// Returns the control plane's network namespace.
    #[must_use]
    pub fn netns(self) -> String {
        match self.number {
            0 => CONTROL_PLANE_NS.to_owned(),
            number => format!("{CONTROL_PLANE_NS}{number}"),
        }
    }

    /// Returns the address of the load balancer with the given number.
    #[must_use]
    pub fn balancer(self, number: u8) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, 128 + self.number, number)
    }

    /// Returns the CIDR of the cluster's load balancers.
    #[must_use]
    pub fn balancer_net(self) -> String {
        format!("{}/24", self.balancer(0))
    }
}

impl std::fmt::Display for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.region.map_or("all regions", |r| r.name))
    }
}

/// A node of the test bed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    /// The name of the Kubernetes Node.
    pub name: &'static str,
    /// The number from which the node's address and pod CIDR are derived.
    pub index: u8,
    pub region: Region,
    /// The zone's letter suffix.
    pub zone: char,
}

const fn node(name: &'static str, index: u8, region: Region, zone: char) -> Node {
    Node {
        name,
        index,
        region,
        zone,
    }
}

/// The nodes, in display order.
pub const NODES: [Node; 6] = [
    node("w1", 1, REGIONS[0], 'a'),
    node("w2", 2, REGIONS[0], 'b'),
    node("w3", 3, REGIONS[0], 'c'),
    node("e1", 4, REGIONS[1], 'a'),
    node("e2", 5, REGIONS[1], 'b'),
    node("c1", 6, REGIONS[2], 'a'),
];

impl Node {
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Node> {
        NODES.iter().find(|n| n.name == name)
    }

    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 18, 1, self.index)
    }

    /// Returns the node's pod CIDR.
    #[must_use]
    pub fn pod_net(&self) -> String {
        format!("198.19.{}.0/24", self.index)
    }

    /// Returns the node's address and its pod CIDR.
    #[must_use]
    pub fn networks(&self) -> [String; 2] {
        [self.address().to_string(), self.pod_net()]
    }

    /// Returns the value of the node's zone label, such as `us-west-2a`.
    #[must_use]
    pub fn zone_label(&self) -> String {
        format!("{}{}", self.region.label, self.zone)
    }

    /// Returns the node's `spec.providerID`.
    #[must_use]
    pub fn provider_id(&self) -> String {
        format!("testbed:///{}/{}", self.region.label, self.name)
    }

    /// Returns the node's network namespace.
    #[must_use]
    pub fn netns(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    /// Returns the name of the router's end of the node's link.
    #[must_use]
    pub fn link(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    /// Returns the labels that the administrator sets on the node.
    #[must_use]
    pub fn labels(&self) -> [(&'static str, String); 2] {
        [
            (
                "topology.kubernetes.io/region",
                self.region.label.to_owned(),
            ),
            ("topology.kubernetes.io/zone", self.zone_label()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn addresses_are_distinct_and_inside_their_networks() {
        let addresses: BTreeSet<_> = NODES.iter().map(Node::address).collect();
        assert_eq!(addresses.len(), NODES.len());
        let pods: BTreeSet<_> = NODES.iter().map(Node::pod_net).collect();
        assert_eq!(pods.len(), NODES.len());
        for n in &NODES {
            // Outside both the Service CIDR (198.18.64.0/20) and the router's network.
            assert_eq!(n.address().octets()[..3], [198, 18, 1]);
            assert_eq!(Region::from_address(n.address()), Some(n.region));
            let [_, _, c, _] = n.address().octets();
            assert_eq!(c, 1);
            assert_eq!(
                Region::from_address(Ipv4Addr::new(198, 19, n.index, 77)),
                Some(n.region)
            );
        }
        for regionless in [
            CONTROL_PLANE,
            HOST,
            OBJECT_STORE,
            ROUTER,
            GATEWAY,
            DNS_SERVICE,
            KUBERNETES_SERVICE,
        ] {
            assert_eq!(Region::from_address(regionless), None);
        }
    }

    #[test]
    fn names_match_what_manifests_expect() {
        let w2 = Node::find("w2").unwrap();
        assert_eq!(w2.zone_label(), "us-west-2b");
        assert_eq!(w2.provider_id(), "testbed:///us-west-2/w2");
        assert_eq!(Node::find("e2").unwrap().zone_label(), "us-east-1b");
        assert_eq!(Node::find("c1").unwrap().zone_label(), "eu-central-1a");
        assert_eq!(Region::find("us-west"), Region::find("us-west-2"));
        assert!(Region::find("mars").is_none());
        // Linux limits link names to 15 characters.
        assert!(NODES.iter().all(|n| n.link().len() <= 15));
        assert!(HOST_LINK.len() <= 15);
    }

    #[test]
    fn regions_have_expected_nodes_and_networks() {
        let counts: Vec<_> = REGIONS.iter().map(|r| r.nodes().count()).collect();
        assert_eq!(counts, [3, 2, 1]);
        let expected = [
            "198.18.1.6",
            "198.19.6.0/24",
            "198.18.0.13",
            "198.18.131.0/24",
        ];
        assert_eq!(REGIONS[2].networks(), expected);
        for region in REGIONS {
            let cluster = Cluster::for_region(region);
            assert_eq!(Region::from_address(cluster.control_plane()), Some(region));
            assert_eq!(Region::from_address(cluster.balancer(7)), Some(region));
            assert!(cluster.nodes().eq(region.nodes()));
        }
        assert_eq!(Region::from_address(Cluster::ALL_REGIONS.balancer(7)), None);
        assert_eq!(Cluster::ALL_REGIONS.nodes().count(), NODES.len());
        assert!(Cluster::SINGLE_NODE.nodes().map(|n| n.name).eq(["w1"]));
    }
}
