//! Configures and starts a node: containerd, kubelet and kube-proxy in their own network namespace
//! and cgroup.
//!
//! The daemons share the host's mount namespace, because a separate one for containerd would hide
//! the kubelet's volumes from the pods. The kubelet sets no region or zone label: those come from
//! the administrator.

use crate::cgroups;
use crate::containerd::{containerd_config, wait_for_containerd};
use crate::containerd_seed;
use crate::control_plane::proxy_arguments;
use crate::daemon::{self, Daemon};
use crate::layout::{Layout, write_atomically};
use crate::pki::Pki;
use crate::run::split_args;
use crate::tools::KUBERNETES;
use crate::topology::{CGROUP, DNS_SERVICE, Node};
use anyhow::{Context, Result};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the names of a node's daemons.
#[must_use]
pub fn daemon_names(node: &Node) -> [String; 3] {
    ["containerd", "kubelet", "kube-proxy"].map(|component| format!("{}-{component}", node.name))
}

fn cni_config(layout: &Layout, node: &Node) -> String {
    json!({
        "cniVersion": "0.4.0",
        "name": node.netns(),
        "plugins": [
            {
                "type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": false, "hairpinMode": true,
                "ipam": {
                    "type": "host-local",
                    "ranges": [[{"subnet": node.pod_net()}]],
                    "routes": [{"dst": "0.0.0.0/0"}],
                    "dataDir": layout.node(node.name).join("cni-addresses"),
                },
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    })
    .to_string()
}

fn kubelet_config(layout: &Layout, pki: &Pki, node: &Node) -> String {
    let dir = layout.node(node.name);
    let identity = format!("node-{}", node.name);
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": node.address(),
        "authentication": {
            "x509": {"clientCAFile": pki.certificate("ca")},
            "webhook": {"enabled": true},
            "anonymous": {"enabled": false},
        },
        "authorization": {"mode": "Webhook"},
        "tlsCertFile": pki.certificate(&identity),
        "tlsPrivateKeyFile": pki.key(&identity),
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": format!("/{CGROUP}/{}", node.name),
        "cgroupsPerQOS": true,
        "enforceNodeAllocatable": ["pods"],
        "failSwapOn": false,
        "failCgroupV1": false,
        "containerRuntimeEndpoint": format!("unix://{}", layout.containerd_socket(node.name).display()),
        "podLogsDir": dir.join("podlogs"),
        "volumePluginDir": dir.join("volume-plugins"),
        "staticPodPath": "",
        "clusterDomain": "cluster.local",
        "clusterDNS": [DNS_SERVICE],
        "resolvConf": "",
        "nodeStatusUpdateFrequency": "10s",
        // The disk is shared with the host, so a full disk must not evict pods.
        "evictionHard": {"memory.available": "100Mi"},
        "imageGCHighThresholdPercent": 100,
        "imageGCLowThresholdPercent": 99,
        "makeIPTablesUtilChains": false,
        "providerID": node.provider_id(),
        "maxPods": 100,
        "logging": {"verbosity": 1},
    })
    .to_string()
}

fn node_daemon(node: &Node, component: &str, binary: &Path, arguments: &str) -> Daemon {
    let mut command = vec![binary.display().to_string()];
    command.extend(split_args(arguments));
    Daemon {
        name: format!("{}-{component}", node.name),
        netns: Some(node.netns()),
        command,
        cgroup: Some(cgroups::node_system_cgroup(node)),
    }
}

/// Starts a node whose containerd is preloaded with the images in `seed`. If a component fails to
/// start, the error includes the end of its log.
pub async fn start(layout: &Layout, pki: &Pki, node: &Node, seed: &Path) -> Result<()> {
    let dir = layout.node(node.name);
    for subdir in ["run", "cni", "podlogs", "kubelet", "volumes"] {
        let path = dir.join(subdir);
        fs::create_dir_all(&path)
            .with_context(|| format!("failed to create {}", path.display()))?;
    }
    let config_path = dir.join("containerd.toml");
    write_atomically(
        &config_path,
        containerd_config(&dir, &layout.containerd_socket(node.name)).as_bytes(),
    )?;
    write_atomically(
        &dir.join("cni/10-bridge.conflist"),
        cni_config(layout, node).as_bytes(),
    )?;
    let kubelet = kubelet_config(layout, pki, node);
    write_atomically(&kubelet_config_path(layout, node), kubelet.as_bytes())?;

    containerd_seed::clone_seed(seed, &dir.join("containerd")).await?;
    let containerd_daemon = node_daemon(
        node,
        "containerd",
        Path::new("containerd"),
        &format!("-c {}", config_path.display()),
    );
    daemon::ensure_running(layout, &containerd_daemon).await?;
    wait_for_containerd(
        layout,
        &containerd_daemon.name,
        &layout.containerd_socket(node.name),
    )
    .await?;

    start_kubelet(layout, pki, node).await?;
    let arguments = proxy_arguments(pki, node.name);
    daemon::ensure_running(
        layout,
        &node_daemon(
            node,
            "kube-proxy",
            &KUBERNETES.path("kube-proxy")?,
            &arguments,
        ),
    )
    .await
}

fn kubelet_config_path(layout: &Layout, node: &Node) -> PathBuf {
    layout.node(node.name).join("kubelet.json")
}

/// Starts a node's kubelet unless it is running. The kubelet can exit during startup, because all
/// kubelets on a host race for the same device plugin socket.
pub async fn start_kubelet(layout: &Layout, pki: &Pki, node: &Node) -> Result<()> {
    let dir = layout.node(node.name);
    let arguments = format!(
        "--config {} --kubeconfig {} --cert-dir {} --root-dir {} --hostname-override {} --node-ip {}",
        kubelet_config_path(layout, node).display(),
        pki.kubeconfig(&format!("node-{}", node.name)).display(),
        dir.join("kubelet-pki").display(),
        dir.join("kubelet").display(),
        node.name,
        node.address(),
    );
    let binary = KUBERNETES.path("kubelet")?;
    daemon::ensure_running(layout, &node_daemon(node, "kubelet", &binary, &arguments)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::NODES;

    #[test]
    fn node_configs_share_no_paths_and_set_no_topology_labels() {
        let layout = Layout::at(Path::new("/state"));
        let pki = crate::control_plane::pki(&layout);
        let [w1, w2, ..] = &NODES;
        for text in [
            containerd_config(&layout.node(w2.name), &layout.containerd_socket(w2.name)),
            cni_config(&layout, w2),
            kubelet_config(&layout, &pki, w2),
        ] {
            assert!(!text.contains("/w1"), "{text}");
            assert!(!text.contains("topology.kubernetes.io"), "{text}");
        }
        assert!(kubelet_config(&layout, &pki, w1).contains("testbed:///us-west-2/w1"));
        serde_json::from_str::<serde_json::Value>(&cni_config(&layout, w1)).unwrap();
    }
}
