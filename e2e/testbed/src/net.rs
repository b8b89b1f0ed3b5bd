//! Sets up the test bed's network: a network namespace for each node and each control plane,
//! connected by a router that has no external route.
//!
//! This module manages namespaces, links, addresses and routes. Injected packet loss and latency
//! are in `faults`.

use crate::run::{run, run_line, run_with_input, succeeds};
use crate::topology::{
    CONTROL_PLANE, CONTROL_PLANE_NS, Cluster, GATEWAY, HOST, HOST_LINK, NODES, Node, PREFIX,
    REGIONS, ROUTER, ROUTER_NS, Region, SERVICE_NET, SUPERNET, Shape,
};
use anyhow::{Context, Result, anyhow};
use nix::sched::{CloneFlags, setns};
use std::fs::File;
use std::net::Ipv4Addr;
use std::path::Path;
use tokio::net::TcpSocket;

/// The router's end of the link to the host.
const UPLINK: &str = "dmc-up";
/// The nftables table that isolates clusters from each other.
const ISOLATION_TABLE: &str = "domicile_apart";
/// The routing table for traffic from the host, which can address Services.
const HOST_ROUTING_TABLE: &str = "100";

fn sysctl_script(settings: &[(&str, &str)]) -> String {
    settings
        .iter()
        .map(|(key, value)| format!("echo {value} >/proc/sys/{key}; "))
        .collect()
}

/// Runs a command in a network namespace and returns its standard output.
pub async fn run_in_netns(ns: &str, command: &[&str]) -> Result<String> {
    let enter = format!("--net=/run/netns/{ns}");
    run(&[&["nsenter", &enter], command].concat()).await
}

/// Creates an IPv4 socket that reaches the Services of `cluster`. Per-region clusters use the same
/// Service addresses, so their sockets are in the control plane's network namespace.
pub fn client_socket(cluster: Cluster) -> Result<TcpSocket> {
    if cluster.region.is_none() {
        return Ok(TcpSocket::new_v4()?);
    }
    // A socket stays in the namespace of the thread that created it.
    let thread = std::thread::spawn(move || {
        let netns = File::open(format!("/run/netns/{}", cluster.netns()))?;
        setns(netns, CloneFlags::CLONE_NEWNET)?;
        TcpSocket::new_v4()
    });
    let socket = thread.join().map_err(|_| anyhow!("a thread panicked"))?;
    socket.with_context(|| format!("failed to create a socket in {cluster}"))
}

async fn ensure_netns(name: &str) -> Result<()> {
    if !succeeds(&["ip", "-n", name, "link", "show", "lo"]).await {
        // An interrupted `ip netns add` can leave an entry with no namespace behind it.
        let _ = run(&["ip", "netns", "del", name]).await;
        run(&["ip", "netns", "add", name]).await?;
    }
    let script = sysctl_script(&[
        ("net/ipv4/ip_forward", "1"),
        ("net/ipv4/conf/all/rp_filter", "0"),
        ("net/ipv4/conf/default/rp_filter", "0"),
        ("net/ipv4/conf/all/send_redirects", "0"),
        ("net/ipv4/conf/default/send_redirects", "0"),
    ]);
    run_in_netns(name, &["sh", "-ec", &format!("{script} ip link set lo up")]).await?;
    Ok(())
}

/// Creates a network namespace and links it to the router.
pub(crate) async fn connect_netns(ns: &str, address: Ipv4Addr) -> Result<()> {
    ensure_netns(ns).await?;
    let link = ns;
    let is_linked = succeeds(&["ip", "-n", ROUTER_NS, "link", "show", link]).await
        && succeeds(&["ip", "-n", ns, "link", "show", "eth0"]).await;
    if !is_linked {
        let _ = run(&["ip", "-n", ROUTER_NS, "link", "del", link]).await;
        run_line(&format!(
            "ip link add {link} netns {ROUTER_NS} type veth peer name eth0 netns {ns}"
        ))
        .await?;
    }
    for command in [
        format!("ip -n {ns} addr replace {address}/32 dev eth0"),
        format!("ip -n {ns} link set eth0 up"),
        format!("ip -n {ROUTER_NS} link set {link} up"),
        format!("ip -n {ROUTER_NS} addr replace {GATEWAY}/32 dev {link}"),
        format!("ip -n {ROUTER_NS} route replace {address}/32 dev {link}"),
        format!("ip -n {ns} route replace {GATEWAY}/32 dev eth0"),
        format!("ip -n {ns} route replace {SUPERNET} via {GATEWAY} src {address}"),
    ] {
        run_line(&command).await?;
    }
    Ok(())
}

/// Creates the network. Idempotent: existing parts are kept.
pub async fn up(shape: Shape) -> Result<()> {
    ensure_netns(ROUTER_NS).await?;
    if !(succeeds(&["ip", "link", "show", HOST_LINK]).await
        && succeeds(&["ip", "-n", ROUTER_NS, "link", "show", UPLINK]).await)
    {
        let _ = run(&["ip", "link", "del", HOST_LINK]).await;
        run_line(&format!(
            "ip link add {HOST_LINK} type veth peer name {UPLINK} netns {ROUTER_NS}"
        ))
        .await?;
    }
    for command in [
        format!("ip addr replace {HOST}/30 dev {HOST_LINK}"),
        format!("ip link set {HOST_LINK} up"),
        format!("ip -n {ROUTER_NS} addr replace {ROUTER}/30 dev {UPLINK}"),
        format!("ip -n {ROUTER_NS} link set {UPLINK} up"),
        format!("ip route replace {SUPERNET} via {ROUTER} dev {HOST_LINK} src {HOST}"),
    ] {
        run_line(&command).await?;
    }
    for cluster in shape.clusters() {
        let (ns, address) = (cluster.netns(), cluster.control_plane());
        connect_netns(&ns, address)
            .await
            .with_context(|| format!("failed to set up the control plane network ({cluster})"))?;
        // A load balancer address drops packets unless `load_balancers` adds a route for it.
        let net = cluster.balancer_net();
        let command = format!("ip -n {ROUTER_NS} route replace blackhole {net}");
        run_line(&command).await?;
    }
    for node in &NODES {
        connect_netns(&node.netns(), node.address())
            .await
            .with_context(|| format!("failed to set up the network of node {}", node.name))?;
        let command = format!(
            "ip -n {ROUTER_NS} route replace {} via {} dev {}",
            node.pod_net(),
            node.address(),
            node.link()
        );
        run_line(&command).await?;
    }
    if shape == Shape::Balanced {
        isolate_regions().await?;
    }
    if shape.has_cluster_per_region() {
        return Ok(());
    }
    // Traffic from the host to a Service goes through the control plane's kube-proxy. Nodes have
    // their own kube-proxy, so a packet that leaves a node with a Service address is dropped on
    // purpose.
    run_line(&format!(
        "ip -n {ROUTER_NS} route replace {SERVICE_NET} via {CONTROL_PLANE} dev {CONTROL_PLANE_NS} table {HOST_ROUTING_TABLE}"
    ))
    .await?;
    ensure_routing_rule(&format!("iif {UPLINK}"), HOST_ROUTING_TABLE).await
}

/// Drops all traffic between regions, except to and from load balancers.
async fn isolate_regions() -> Result<()> {
    let networks = |inside: bool, region: Region| {
        let nodes = NODES.iter().filter(|n| (n.region == region) == inside);
        let networks: Vec<String> = nodes.flat_map(Node::networks).collect();
        format!("{{ {} }}", networks.join(", "))
    };
    let (own, others) = (|r| networks(true, r), |r| networks(false, r));
    let drops = REGIONS.map(|r| format!("ip saddr {} ip daddr {} drop\n", own(r), others(r)));
    let rules = format!(
        "table ip {ISOLATION_TABLE} {{}}\ndelete table ip {ISOLATION_TABLE}\ntable ip {ISOLATION_TABLE} {{\nchain apart {{\n\
         type filter hook forward priority filter; policy accept;\n{}}}\n}}\n",
        drops.concat()
    );
    let enter = format!("--net=/run/netns/{ROUTER_NS}");
    let filter = ["nsenter", &enter, "nft", "-f", "-"];
    run_with_input(&filter, Some(&rules)).await.map(drop)
}

/// Adds a policy routing rule in the router, replacing an identical one.
pub async fn ensure_routing_rule(selector: &str, table: &str) -> Result<()> {
    let _ = run_line(&format!(
        "ip -n {ROUTER_NS} rule del {selector} lookup {table}"
    ))
    .await;
    run_line(&format!(
        "ip -n {ROUTER_NS} rule add {selector} lookup {table}"
    ))
    .await?;
    Ok(())
}

/// Removes the whole network.
pub async fn down() -> Result<()> {
    for ns in namespaces() {
        run(&["ip", "netns", "del", &ns]).await?;
    }
    for link in links() {
        // The kernel deletes a link together with its peer's namespace, but asynchronously.
        let _ = run(&["ip", "link", "del", &link]).await;
    }
    Ok(())
}

fn prefixed_entries(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|e| e.file_name().to_string_lossy().into_owned())
        .filter(|n| n.starts_with(PREFIX))
        .collect()
}

/// Returns the test bed's existing network namespaces.
#[must_use]
pub fn namespaces() -> Vec<String> {
    prefixed_entries(Path::new("/run/netns"))
}

/// Returns the test bed's existing links in the host's network namespace.
#[must_use]
pub fn links() -> Vec<String> {
    prefixed_entries(Path::new("/sys/class/net"))
}
