//! Runs Patroni and etcd, as the baseline for Domicile's failover benchmark.
//!
//! This module starts and removes the cluster, injects faults and reads the cluster's state. The
//! cluster has three PostgreSQL hosts in two regions, and one etcd at the address of the test bed's
//! control plane. It uses the test bed's network namespaces without Kubernetes. One etcd member is
//! enough, because no case fails a single member out of three.
//!
//! The cluster cannot run at the same time as the test bed, since they share names and addresses.
//! It is never run as a system service.

pub mod bench;
mod config;
mod host;

use anyhow::{Context, Result, bail, ensure};
pub use config::{DATABASE, PASSWORD, USER};
use domicile_testbed::daemon::{self, Daemon};
use domicile_testbed::faults::{Faults, Partition};
use domicile_testbed::layout::{Layout, write_atomically};
use domicile_testbed::run::{PermanentError, print_status, run, wait_until};
use domicile_testbed::topology::{CONTROL_PLANE_NS, Node, Shape};
use domicile_testbed::{cgroups, leftovers, net};
use serde::Deserialize;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The nodes that run PostgreSQL, matching a store with two instances in us-west and one in
/// us-east.
pub const HOSTS: [&str; 3] = ["w1", "w2", "e1"];
/// The PostgreSQL port on every host.
pub const PORT: u16 = 5432;
/// Patroni's cluster name.
pub const SCOPE: &str = "bench";
/// The state directory, which [`Patroni::down`] deletes.
const STATE_DIR: &str = "/var/lib/domicile-patroni";
const ETCD_DAEMON: &str = "patroni-etcd";
/// Time allowed for the cluster to start, or to recover from a fault.
pub const HEALTHY_TIMEOUT: Duration = Duration::from_secs(180);
/// A kubelet waits this long between SIGTERM and SIGKILL, even without a grace period.
const MIN_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The interval at which a kubelet notices an exited container.
const RESTART_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Patroni's timing settings, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PatroniTimeouts {
    /// The lifetime of the leader lock.
    pub ttl: u32,
    /// The interval of each member's main loop.
    pub loop_wait: u32,
    /// How long a member retries etcd and PostgreSQL operations.
    pub retry_timeout: u32,
}

impl PatroniTimeouts {
    /// Patroni's defaults.
    pub const DEFAULT: PatroniTimeouts = PatroniTimeouts {
        ttl: 30,
        loop_wait: 10,
        retry_timeout: 10,
    };
    /// About the fastest settings that Patroni's documentation allows. The minimum `ttl` is 20.
    pub const FAST: PatroniTimeouts = PatroniTimeouts {
        ttl: 20,
        loop_wait: 1,
        retry_timeout: 3,
    };
}

/// A PostgreSQL host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The node name, which is also the name in the server certificate.
    pub name: &'static str,
    pub address: Ipv4Addr,
    pub port: u16,
}

/// A fault to inject into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Kills the primary's postmaster.
    PostmasterKill,
    /// Kills every process on the primary's host, and restarts Patroni as a kubelet restarts a container.
    PodKill,
    /// Terminates Patroni as a kubelet does in a pod that was deleted without a grace period, and then restarts it.
    PodDelete,
    /// Silently drops all traffic to and from the primary's host.
    NodePartition,
    /// Suspends every process on the primary's host.
    PodFreeze,
    /// Requests a switchover.
    Switchover,
}

impl Fault {
    /// Returns the name of the same fault in Domicile's benchmark.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Fault::PostmasterKill => "postmaster-kill",
            Fault::PodKill => "pod-kill:kill",
            Fault::PodDelete => "pod-kill:delete",
            Fault::NodePartition => "node-cut",
            Fault::PodFreeze => "pod-freeze",
            Fault::Switchover => "graceful:promote",
        }
    }
}

/// The cluster state that a member reports (`GET /cluster`).
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct ClusterState {
    members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct Member {
    name: String,
    role: String,
    state: String,
    #[serde(default)]
    timeline: Option<u32>,
    /// The lag in bytes, or the string "unknown".
    #[serde(default)]
    lag: Option<serde_json::Value>,
}

impl ClusterState {
    fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|m| m.role == "leader")
    }

    /// Returns the reason why the cluster is unhealthy, or `None` if it is healthy.
    fn unhealthy_reason(&self) -> Option<String> {
        let leader = match self.leader() {
            Some(l) if l.state == "running" => l,
            Some(l) => return Some(format!("the leader {} is {}", l.name, l.state)),
            None => return Some("there is no leader".to_owned()),
        };
        for name in HOSTS {
            let Some(m) = self.members.iter().find(|m| m.name == name) else {
                return Some(format!("{name} is not a member"));
            };
            // Newer Patroni versions report a streaming standby as "streaming".
            if !["running", "streaming"].contains(&m.state.as_str()) {
                return Some(format!("{name} is {}", m.state));
            }
            if m.timeline != leader.timeline {
                return Some(format!("{name} is on timeline {:?}", m.timeline));
            }
            if m.name != leader.name && m.lag.as_ref().and_then(serde_json::Value::as_u64).is_none()
            {
                return Some(format!("the replication lag of {name} is unknown"));
            }
        }
        let synchronous = self.members.iter().filter(|m| m.role == "quorum_standby");
        match synchronous.count() {
            2 => None,
            n => Some(format!("there are {n} synchronous standbys")),
        }
    }
}

/// A running Patroni cluster.
#[derive(Clone, Debug)]
pub struct Patroni {
    layout: Layout,
    timeouts: PatroniTimeouts,
    bin_dir: PathBuf,
    programs: PathBuf,
}

fn find_node(name: &str) -> Result<&'static Node> {
    Node::find(name).with_context(|| format!("no node {name}"))
}

impl Patroni {
    /// Starts a cluster with an empty database, after removing the leftovers of an earlier one.
    /// `programs` is the folder of `patroni` and `patronictl`. Fails if a test bed exists.
    pub async fn up(programs: &Path, timeouts: PatroniTimeouts) -> Result<Self> {
        ensure!(
            nix::unistd::Uid::effective().is_root(),
            "network namespaces need root"
        );
        let cluster = Self {
            layout: Layout::at(Path::new(STATE_DIR)),
            timeouts,
            bin_dir: postgres_bin_dir()?,
            programs: programs.to_owned(),
        };
        Self::down().await?;
        net::up(Shape::One).await?;
        Faults::default().apply(&cluster.layout).await?;
        config::write_ca(&cluster.layout)?;
        cluster.start_etcd().await?;
        for name in HOSTS {
            cluster.configure(find_node(name)?).await?;
            cluster.start(name).await?;
        }
        let primary = cluster.wait_for_healthy(HEALTHY_TIMEOUT).await?;
        cluster.create_app_database(&primary).await?;
        cluster.wait_for_healthy(HEALTHY_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Returns the hosts in the order in which a client should try them.
    #[must_use]
    pub fn hosts(&self) -> Vec<Host> {
        let nodes = HOSTS.iter().filter_map(|n| Node::find(n));
        nodes.map(host_for_node).collect()
    }

    /// Returns the CA certificate that verifies the servers, in PEM format.
    pub fn ca_certificate(&self) -> Result<String> {
        let path = config::ca_certificate_path(&self.layout);
        fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
    }

    /// Returns the current leader, as recorded in etcd.
    pub async fn primary(&self) -> Result<Host> {
        let state = self.cluster_state().await?;
        let leader = state.leader().context("the cluster has no leader")?;
        Ok(host_for_node(find_node(&leader.name)?))
    }

    /// Injects a fault into the current primary, and returns its host.
    pub async fn inject(&self, fault: Fault) -> Result<Host> {
        let primary = self.primary().await?;
        let name = primary.name;
        match fault {
            Fault::PostmasterKill => host::kill_postmaster(find_node(name)?, &self.data_dir(name))?,
            Fault::PodKill | Fault::PodDelete => {
                if fault == Fault::PodDelete {
                    daemon::stop(&self.layout, &daemon_name(name), MIN_GRACE_PERIOD).await?;
                }
                host::kill_all(find_node(name)?).await?;
                tokio::time::sleep(RESTART_DELAY).await;
                self.start(name).await?;
            }
            Fault::NodePartition => {
                let mut faults = Faults::default();
                faults.nodes.insert(name.to_owned(), Partition::BOTH);
                faults.apply(&self.layout).await?;
            }
            Fault::PodFreeze => host::freeze(find_node(name)?).await?,
            Fault::Switchover => {
                let file = self.config_path(name).display().to_string();
                // Without --candidate, Patroni picks the new primary, as it does in a failover.
                run(&[
                    &self.program("patronictl"),
                    "-c",
                    &file,
                    "switchover",
                    SCOPE,
                    "--force",
                ])
                .await?;
            }
        }
        Ok(primary)
    }

    /// Removes all faults and restarts dead processes. Does not wait for the cluster to recover.
    pub async fn heal(&self) -> Result<()> {
        Faults::default().apply(&self.layout).await?;
        for name in HOSTS {
            host::thaw(find_node(name)?)?;
        }
        self.start_etcd().await?;
        for name in HOSTS {
            self.start(name).await?;
        }
        Ok(())
    }

    /// Waits until all three members run on the same timeline and both standbys are in the quorum.
    /// Returns the primary. On timeout, the error includes the reason and the end of the logs.
    pub async fn wait_for_healthy(&self, timeout: Duration) -> Result<Host> {
        wait_until(
            "waiting for a healthy Patroni cluster",
            timeout,
            POLL_INTERVAL,
            || async {
                for name in HOSTS {
                    daemon::check_running(&self.layout, &daemon_name(name))?;
                }
                let state = self.cluster_state().await?;
                if let Some(reason) = state.unhealthy_reason() {
                    bail!(
                        "{reason}; {}",
                        HOSTS
                            .map(|n| daemon::log_tail(&self.layout, &daemon_name(n)))
                            .join("")
                    );
                }
                self.primary().await
            },
        )
        .await
    }

    /// Removes the cluster and its network, even if another process started it. Fails if a test bed
    /// exists or anything is left behind.
    pub async fn down() -> Result<()> {
        ensure!(
            !Layout::system().root().exists(),
            "a test bed or its leftovers are using the network that this benchmark needs; run 'testbed down' first"
        );
        let layout = Layout::at(Path::new(STATE_DIR));
        for name in daemon::list_names(&layout) {
            daemon::stop(&layout, &name, Duration::ZERO).await?;
        }
        tokio::task::spawn_blocking(cgroups::destroy)
            .await
            .context("failed to remove the cgroups")??;
        net::down().await?;
        leftovers::remove_shared(&layout).await?;
        match fs::remove_dir_all(layout.root()) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(e).with_context(|| format!("failed to remove {STATE_DIR}"));
            }
            _ => {}
        }
        let remaining = leftovers::list(&layout).await?;
        ensure!(
            remaining.is_empty(),
            "left behind: {}",
            remaining.join("; ")
        );
        Ok(())
    }

    fn program(&self, name: &str) -> String {
        self.programs.join(name).display().to_string()
    }

    fn host_dir(&self, host: &str) -> PathBuf {
        self.layout.node(host)
    }

    fn data_dir(&self, host: &str) -> PathBuf {
        self.host_dir(host).join("data")
    }

    fn config_path(&self, host: &str) -> PathBuf {
        self.host_dir(host).join("patroni.yml")
    }

    async fn start_etcd(&self) -> Result<()> {
        let data = self.layout.etcd();
        let etcd = Daemon {
            name: ETCD_DAEMON.to_owned(),
            netns: Some(CONTROL_PLANE_NS.to_owned()),
            command: config::etcd_command(&data),
            cgroup: Some(cgroups::SYSTEM.into()),
        };
        daemon::ensure_running(&self.layout, &etcd).await?;
        wait_until("etcd", Duration::from_secs(20), POLL_INTERVAL, || async {
            daemon::check_running(&self.layout, ETCD_DAEMON)?;
            host::http_get(config::ETCD_ADDRESS, config::ETCD_PORT, "/health").await
        })
        .await
        .map(drop)
    }

    async fn configure(&self, node: &Node) -> Result<()> {
        let host_dir = self.host_dir(node.name);
        let run_dir = host_dir.join("run");
        fs::create_dir_all(&run_dir)
            .with_context(|| format!("failed to create {}", run_dir.display()))?;
        config::write_server_certificate(&self.layout, node, &host_dir)?;
        let text = config::patroni_config(node, &host_dir, &self.bin_dir, self.timeouts);
        write_atomically(&self.config_path(node.name), text.as_bytes())?;
        // PostgreSQL does not run as root, and rejects key files that its user does not own.
        let host_dir = host_dir.display().to_string();
        run(&["chown", "-R", "postgres:postgres", &host_dir])
            .await
            .map(drop)
    }

    /// Starts Patroni on a host unless it is running.
    async fn start(&self, name: &str) -> Result<()> {
        let node = find_node(name)?;
        // Like a test bed node, each host has its own CPU share.
        let patroni = Daemon {
            name: daemon_name(name),
            netns: Some(node.netns()),
            command: host::isolated_command(&[
                &self.program("patroni"),
                &self.config_path(name).display().to_string(),
            ]),
            cgroup: Some(cgroups::node_system_cgroup(node)),
        };
        daemon::ensure_running(&self.layout, &patroni).await
    }

    /// Creates the clients' role and database.
    async fn create_app_database(&self, primary: &Host) -> Result<()> {
        let psql = self.bin_dir.join("psql").display().to_string();
        let uri = config::superuser_uri(primary);
        for sql in [
            format!("CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'"),
            format!("CREATE DATABASE {DATABASE} OWNER {USER}"),
        ] {
            run(&[&psql, &uri, "-XAtqv", "ON_ERROR_STOP=1", "-c", &sql]).await?;
        }
        Ok(())
    }

    /// Queries all hosts and returns the first cluster state that one of them reports.
    async fn cluster_state(&self) -> Result<ClusterState> {
        let requests = self.hosts().into_iter().map(|h| {
            Box::pin(async move {
                let text = host::http_get(h.address, config::API_PORT, "/cluster").await?;
                serde_json::from_str::<ClusterState>(&text).with_context(|| {
                    format!(
                        "failed to parse the cluster state reported by {}: {text}",
                        h.name
                    )
                })
            })
        });
        let (state, _) = futures::future::select_ok(requests).await?;
        Ok(state)
    }
}

fn host_for_node(node: &'static Node) -> Host {
    Host {
        name: node.name,
        address: node.address(),
        port: PORT,
    }
}

fn daemon_name(host: &str) -> String {
    format!("patroni-{host}")
}

/// Returns the `bin` directory of the newest PostgreSQL server installed from Debian packages.
fn postgres_bin_dir() -> Result<PathBuf> {
    let entries = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let mut versions: Vec<(u32, PathBuf)> = entries
        .flatten()
        .filter(|e| e.path().join("bin/postgres").exists())
        .filter_map(|e| Some((e.file_name().to_str()?.parse().ok()?, e.path().join("bin"))))
        .collect();
    versions.sort();
    match versions.pop() {
        Some((major, bin)) => {
            print_status("ok", &format!("PostgreSQL {major} from Debian"), None);
            Ok(bin)
        }
        None => Err(PermanentError("PostgreSQL is not installed; run scripts/setup".into()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_state(customize: impl FnOnce(&mut ClusterState)) -> ClusterState {
        let mut state: ClusterState = serde_json::from_str(
            r#"{"members": [
                {"name": "e1", "role": "quorum_standby", "state": "running", "timeline": 2, "lag": 0, "api_url": "x"},
                {"name": "w1", "role": "leader", "state": "running", "timeline": 2},
                {"name": "w2", "role": "quorum_standby", "state": "streaming", "timeline": 2, "lag": 16}]}"#,
        )
        .unwrap();
        customize(&mut state);
        state
    }

    #[test]
    fn detects_unhealthy_cluster_states() {
        let healthy = sample_state(|_| {});
        assert_eq!(healthy.unhealthy_reason(), None);
        assert_eq!(healthy.leader().unwrap().name, "w1");
        for (change, expected) in [
            (
                (|v: &mut ClusterState| v.members[1].role = "replica".into())
                    as fn(&mut ClusterState),
                "no leader",
            ),
            (|v| v.members[1].state = "starting".into(), "is starting"),
            (|v| v.members[0].timeline = Some(1), "timeline"),
            (
                |v| v.members[0].lag = Some("unknown".into()),
                "replication lag",
            ),
            (|v| v.members[2].role = "replica".into(), "synchronous"),
            (|v| drop(v.members.remove(0)), "is not a member"),
        ] {
            let reason = sample_state(change).unhealthy_reason().unwrap();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
