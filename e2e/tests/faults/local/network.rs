//! The network of a local store: a namespace for each node, and a router that can partition them.
//!
//! The router is the namespace of the calling thread, in which the API server and the application
//! also run. It has no link to the host, and everything disappears with the thread.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use anyhow::{Context as _, Result};
use domicile_testbed::run::{run_line, run_with_input};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

pub const API_SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(198, 18, 0, 1), 6443);

/// Gives this thread, and the processes that it starts, their own network and mounts.
pub fn isolate_thread() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context(
        "failed to create namespaces: run the tests as root, with the capability CAP_SYS_ADMIN",
    )?;
    let (none, private) = (None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE);
    Ok(mount(none, "/", none, private, none)?)
}

/// The application still reaches a partitioned node, as a client in the same zone would.
pub async fn create_router() -> Result<()> {
    run_line("ip link set lo up").await?;
    run_line(&format!("ip address add {}/32 dev lo", API_SERVER.ip())).await?;
    run_line("sysctl net.ipv4.ip_forward=1").await?;
    let port = API_SERVER.port();
    let rules = format!(
        "table ip faults {{
            set cut {{ type ipv4_addr; }}
            chain routed {{ type filter hook forward priority 0; ip saddr @cut drop; ip daddr @cut drop; }}
            chain requests {{ type filter hook input priority 0; ip saddr @cut tcp dport {port} drop; }}
            chain responses {{ type filter hook output priority 0; ip daddr @cut tcp sport {port} drop; }}
        }}\n"
    );
    run_with_input(&["nft", "-f", "-"], Some(&rules)).await?;
    Ok(())
}

/// Creates the network namespace `name`, and returns its address.
pub async fn add_node(name: &str, number: u8) -> Result<IpAddr> {
    let [gateway, address] = [1, 2].map(|host| Ipv4Addr::new(198, 18, number, host));
    for command in [
        format!("ip netns add {name}"),
        format!("ip link add {name} up type veth peer name eth0 netns {name}"),
        format!("ip address add {gateway}/24 dev {name}"),
        format!("ip -n {name} link set lo up"),
        format!("ip -n {name} link set eth0 up"),
        format!("ip -n {name} address add {address}/24 dev eth0"),
        format!("ip -n {name} route add default via {gateway}"),
    ] {
        run_line(&command).await?;
    }
    Ok(address.into())
}

pub async fn set_partitioned(address: IpAddr, partitioned: bool) -> Result<()> {
    let verb = if partitioned { "add" } else { "delete" };
    run_line(&format!("nft {verb} element ip faults cut {{ {address} }}")).await?;
    Ok(())
}
