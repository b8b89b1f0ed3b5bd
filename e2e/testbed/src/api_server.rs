//! Runs a Kubernetes API server with fake nodes, for tests that do not need running pods.
//!
//! etcd, the API server, the controller manager, the scheduler and kwok listen on free loopback
//! ports. They do not need root, and several sets can run side by side. The fake nodes have the
//! same names, labels and provider IDs as the test bed's nodes. The daemons stop when the process
//! that started them exits, unless they were started by `testbed api up`.

use crate::control_plane::{self, ControlPlaneConfig};
use crate::daemon::{self, Daemon};
use crate::layout::{Layout, cache_dir};
use crate::pki::Pki;
use crate::run::wait_until;
use crate::tools::{ETCD, KUBERNETES, KWOK};
use crate::topology::{NODES, Node};
use crate::{addons, tools};
use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{Node as KubeNode, ServiceAccount};
use kube::api::PostParams;
use kube::{Api, Client};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

static NEXT_SERVER_ID: AtomicU32 = AtomicU32::new(0);

/// A running API server. Its daemons are killed and its state directory is removed when this value
/// is dropped or the process dies.
pub struct ApiServer {
    layout: Layout,
    client: Client,
    /// Helper process that kills the daemons when its stdin closes, even if this process crashes.
    guard: Option<std::process::Child>,
}

impl std::fmt::Debug for ApiServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiServer")
            .field("layout", &self.layout)
            .finish_non_exhaustive()
    }
}

/// The daemons, in shutdown order.
const COMPONENTS: [&str; 5] = [
    "kwok",
    "kube-scheduler",
    "kube-controller-manager",
    "kube-apiserver",
    "etcd",
];

impl ApiServer {
    /// Starts an API server in a new state directory. If a component fails to start, the error
    /// includes the tail of its log.
    pub async fn start() -> Result<Self> {
        let id = NEXT_SERVER_ID.fetch_add(1, Ordering::Relaxed);
        let dir = cache_dir()?
            .join("api")
            .join(format!("{}-{id}", std::process::id()));
        let layout = Layout::at(&dir);
        let client = match launch(&layout).await {
            Ok(client) => client,
            Err(e) => {
                let _ = stop(&layout).await;
                return Err(e);
            }
        };
        let guard = spawn_cleanup_guard(&layout)?;
        Ok(Self {
            layout,
            client,
            guard: Some(guard),
        })
    }

    /// Returns the path of the administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.layout.kubeconfig()
    }

    /// Returns a client with administrator credentials.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Returns the layout of the state directory.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Starts an API server that outlives this process, and returns the path of its kubeconfig.
    pub async fn up(dir: Option<&Path>) -> Result<PathBuf> {
        let layout = resolve_layout(dir)?;
        launch(&layout).await?;
        Ok(layout.kubeconfig())
    }

    /// Stops the API server started by [`Self::up`] and removes its state directory.
    pub async fn down(dir: Option<&Path>) -> Result<()> {
        stop(&resolve_layout(dir)?).await
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        if let Some(mut guard) = self.guard.take() {
            drop(guard.stdin.take());
            let _ = guard.wait();
        }
    }
}

fn resolve_layout(dir: Option<&Path>) -> Result<Layout> {
    let dir = match dir {
        Some(d) => std::path::absolute(d)
            .with_context(|| format!("failed to resolve the directory {}", d.display()))?,
        None => cache_dir()?.join("api/default"),
    };
    Ok(Layout::at(&dir))
}

fn spawn_cleanup_guard(layout: &Layout) -> Result<std::process::Child> {
    let processes: Vec<_> = COMPONENTS
        .iter()
        .filter_map(|p| daemon::read_record(layout, p))
        .map(|r| format!("{}:{}", r.pid, r.start))
        .collect();
    // PIDs can be reused, so the script also compares start times, as `DaemonRecord::is_alive`
    // does. Comparing command lines would not work: an exiting process loses its command line while
    // it still holds its ports and files.
    let script = "lives() { s=$(cat \"/proc/${1%:*}/stat\" 2>/dev/null) || return 1; set -- \"${1#*:}\" ${s##*) }; \
                  case $2 in [ZX]) return 1;; esac; [ \"${21}\" = \"$1\" ]; }; read -r _; \
                  for p in $2; do lives \"$p\" && kill -KILL \"${p%:*}\"; done; \
                  for p in $2; do while lives \"$p\"; do sleep 0.02; done; done; rm -rf -- \"$1\"";
    std::process::Command::new("setsid")
        .args(["sh", "-c", script, "guard"])
        .arg(layout.root())
        .arg(processes.join(" "))
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("failed to start the cleanup process for the API server")
}

async fn stop(layout: &Layout) -> Result<()> {
    for component in COMPONENTS {
        daemon::stop(layout, component, Duration::from_secs(1)).await?;
    }
    match fs::remove_dir_all(layout.root()) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("failed to remove {}", layout.root().display()))
        }
        _ => Ok(()),
    }
}

/// Stays below the ephemeral port range (32768 and up), where a client connection could take the
/// chosen port before the server binds it.
const PORT_RANGE: std::ops::Range<u16> = 20_000..30_000;

/// Returns the CIDR for fake pods, derived from the API server's port so that each server has its
/// own. The addresses are on loopback, so a request to a pod reaches either nothing or a test that
/// simulates the pod.
fn pod_cidr(port: u16) -> String {
    let [high, low] = port.to_be_bytes();
    format!("127.{high}.{low}.0/24")
}

/// Picks ports that are not in use, and reserves them until this process exits.
///
/// The ports are not probed by binding them: a concurrently forked child would briefly inherit the
/// socket, and the server's own bind would then fail.
fn allocate_ports() -> Result<[u16; 6]> {
    static RESERVATIONS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());
    let in_use = ports_in_use()?;
    let mut reservations = RESERVATIONS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut ports = [0; 6];
    for port in &mut ports {
        let (free_port, reservation) = (0..1000)
            .map(|_| rand::random_range(PORT_RANGE))
            .filter(|port| !in_use.contains(port))
            .find_map(|port| Some((port, reserve_port(port).ok()?)))
            .context("failed to find a free port")?;
        *port = free_port;
        reservations.push(reservation);
    }
    Ok(ports)
}

/// Reserves a port against all callers of this function, in any process, while the returned socket
/// is open. An abstract socket has the same scope as a port, the network namespace, and leaves no
/// file behind.
fn reserve_port(port: u16) -> std::io::Result<UnixListener> {
    let name = format!("domicile-testbed-port-{port}");
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

/// Returns the local ports of all TCP sockets listed in `/proc/net`.
fn ports_in_use() -> Result<BTreeSet<u16>> {
    let mut in_use = BTreeSet::new();
    for path in ["/proc/net/tcp", "/proc/net/tcp6"] {
        let text = match fs::read_to_string(path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => continue,
            text => text.with_context(|| format!("failed to read {path}"))?,
        };
        let ports = text.lines().filter_map(|line| {
            let (_, port) = line.split_whitespace().nth(1)?.rsplit_once(':')?;
            u16::from_str_radix(port, 16).ok()
        });
        in_use.extend(ports);
    }
    Ok(in_use)
}

fn fake_node(node: &Node) -> Result<KubeNode> {
    let mut labels: serde_json::Map<_, _> = node
        .labels()
        .into_iter()
        .map(|(key, value)| (key.to_owned(), json!(value)))
        .collect();
    for (key, value) in [
        ("kubernetes.io/hostname", node.name),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", "amd64"),
        ("type", "kwok"),
    ] {
        labels.insert(key.to_owned(), json!(value));
    }
    let resources = json!({"cpu": "16", "memory": "64Gi", "pods": "110"});
    serde_json::from_value(json!({
        "metadata": {"name": node.name, "labels": labels, "annotations": {"kwok.x-k8s.io/node": "fake"}},
        "spec": {"providerID": node.provider_id()},
        "status": {"allocatable": resources, "capacity": resources},
    }))
    .context("failed to build the manifest of a fake node")
}

async fn launch(layout: &Layout) -> Result<Client> {
    tools::ensure(&[KUBERNETES, ETCD, KWOK]).await?;
    let dir = layout.root();
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let _lock = tools::lock(&dir.join("lock"), "another 'api up'").await?;
    let ports_file = dir.join("ports.json");
    let ports: [u16; 6] = match fs::read(&ports_file)
        .ok()
        .and_then(|t| serde_json::from_slice(&t).ok())
    {
        Some(ports) => ports,
        None => {
            let ports = allocate_ports()?;
            crate::layout::write_atomically(&ports_file, &serde_json::to_vec(&ports)?)?;
            ports
        }
    };
    let [port, etcd_client, etcd_peer, manager, scheduler, kwok_port] = ports;
    let config = ControlPlaneConfig {
        bind: "127.0.0.1".into(),
        // The API server refuses to advertise a loopback address to the cluster.
        advertise: crate::topology::CONTROL_PLANE.to_string(),
        port,
        etcd_ports: [etcd_client, etcd_peer],
        controller_ports: [manager, scheduler],
        netns: None,
        cgroup: None,
    };
    let pki = Pki::new(layout.pki(), &format!("127.0.0.1:{port}"), layout.cluster());
    pki.ensure()?;
    if !layout.kubeconfig().exists() {
        fs::copy(pki.kubeconfig("admin"), layout.kubeconfig())
            .context("failed to copy the administrator's kubeconfig")?;
    }
    let client = control_plane::client(&layout.kubeconfig()).await?;
    control_plane::start_etcd_and_api_server(layout, &pki, &config).await?;
    control_plane::wait_for_api_server(layout, &client).await?;
    control_plane::start_controllers(layout, &pki, &config).await?;
    let arguments = format!(
        "--kubeconfig {} --manage-all-nodes --node-lease-duration-seconds 40 --config {} --server-address 127.0.0.1:{kwok_port} --node-ip 127.0.0.1 --cidr {}",
        pki.kubeconfig("admin").display(),
        KWOK.path("stages.yaml")?.display(),
        pod_cidr(port),
    );
    let kwok: Daemon = config.daemon("kwok", &KWOK.path("kwok")?, &arguments);
    daemon::ensure_running(layout, &kwok).await?;
    let nodes: Api<KubeNode> = Api::all(client.clone());
    for node in &NODES {
        match nodes
            .create(&PostParams::default(), &fake_node(node)?)
            .await
        {
            Err(kube::Error::Api(e)) if e.is_already_exists() => {}
            Err(e) => return Err(e).context("failed to create a fake node"),
            Ok(_) => {}
        }
    }
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), "default");
    wait_until(
        "waiting for the fake nodes",
        Duration::from_secs(60),
        Duration::from_millis(100),
        || async {
            for component in COMPONENTS {
                daemon::check_running(layout, component)?;
            }
            let ready = addons::ready_nodes(&client).await?;
            ensure!(
                ready.len() >= NODES.len(),
                "not all nodes are ready (ready: {})",
                ready.join(", ")
            );
            // Pods are not admitted to the namespace until this ServiceAccount exists.
            accounts
                .get("default")
                .await
                .context("failed to get the default ServiceAccount")?;
            Ok(())
        },
    )
    .await?;
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fake_nodes_match_test_bed_nodes() {
        let node = fake_node(&NODES[3]).unwrap();
        let labels = node.metadata.labels.unwrap();
        assert_eq!(labels["topology.kubernetes.io/region"], "us-east-1");
        assert_eq!(
            node.spec.unwrap().provider_id.unwrap(),
            "testbed:///us-east-1/e1"
        );
    }

    #[test]
    fn detects_used_ports_and_allocates_distinct_ones() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(ports_in_use().unwrap().contains(&port));
        let mut ports = allocate_ports().unwrap();
        ports.sort_unstable();
        assert!(ports.windows(2).all(|w| w[0] != w[1]));
        assert!(ports.iter().all(|port| reserve_port(*port).is_err()));
    }
}
