//! Starts the control plane in one network namespace: etcd, the API server, the controller manager,
//! the scheduler and a kube-proxy.
//!
//! The kube-proxy lets the API server reach webhooks through their Services. Kubernetes objects are
//! created by the `addons` module.

use crate::cgroups;
use crate::daemon::{self, Daemon};
use crate::layout::Layout;
use crate::pki::{FRONT_PROXY, Pki};
use crate::run::{split_args, wait_until};
use crate::tools::{ETCD, KUBERNETES};
use crate::topology::{API_PORT, Cluster, POD_NET, SERVICE_NET};
use anyhow::{Context, Result};
use kube::Client;
use kube::config::{KubeConfigOptions, Kubeconfig};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The daemons, in startup order.
pub const COMPONENTS: [&str; 5] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kube-proxy",
];

/// Returns the PKI of the layout's cluster.
#[must_use]
pub fn pki(layout: &Layout) -> Pki {
    let cluster = layout.cluster();
    let server = format!("{}:{API_PORT}", cluster.control_plane());
    Pki::new(layout.pki(), &server, cluster)
}

/// The addresses, ports, network namespace and cgroup of a control plane, either the test bed's or
/// a standalone one with fake nodes.
#[derive(Clone, Debug)]
pub struct ControlPlaneConfig {
    /// The address that the API server listens on.
    pub bind: String,
    /// The address that the API server advertises to the cluster.
    pub advertise: String,
    /// The API server's port.
    pub port: u16,
    /// etcd's client and peer ports.
    pub etcd_ports: [u16; 2],
    /// The ports of the controller manager and the scheduler.
    pub controller_ports: [u16; 2],
    /// The network namespace. If unset, the host's is used.
    pub netns: Option<String>,
    /// The test bed cgroup that all components run in, if any.
    pub cgroup: Option<String>,
}

impl ControlPlaneConfig {
    /// Returns the configuration for a test bed cluster.
    #[must_use]
    pub fn for_cluster(cluster: Cluster) -> Self {
        Self {
            bind: "0.0.0.0".into(),
            advertise: cluster.control_plane().to_string(),
            port: API_PORT,
            etcd_ports: [2379, 2380],
            controller_ports: [10257, 10259],
            netns: Some(cluster.netns()),
            cgroup: Some(cgroups::SYSTEM.into()),
        }
    }

    /// Returns the definition of a daemon that runs in this control plane's network namespace and
    /// cgroup.
    #[must_use]
    pub fn daemon(&self, name: &str, binary: &Path, arguments: &str) -> Daemon {
        let mut command = vec![binary.display().to_string()];
        command.extend(split_args(arguments));
        Daemon {
            name: name.into(),
            netns: self.netns.clone(),
            command,
            cgroup: self.cgroup.clone(),
        }
    }

    /// Like [`Self::daemon`], but the daemon restarts whenever it exits, as it would under a
    /// kubelet. The scheduler, for example, exits if its cache is inconsistent with the API server
    /// after an outage.
    #[must_use]
    pub fn supervised_daemon(&self, name: &str, binary: &Path, arguments: &str) -> Daemon {
        // `--pdeathsig` kills the child when the shell exits, even if the shell gets SIGKILL.
        let restart_loop = r#"while :; do setpriv --pdeathsig KILL "$@"; sleep 1; done"#;
        let mut daemon = self.daemon(name, binary, arguments);
        let shell = ["sh", "-c", restart_loop, name].map(str::to_owned);
        daemon.command.splice(..0, shell);
        daemon
    }
}

pub async fn start_etcd_and_api_server(
    layout: &Layout,
    pki: &Pki,
    control_plane: &ControlPlaneConfig,
) -> Result<()> {
    let [client, peer] = control_plane.etcd_ports;
    let (client_url, peer_url) = (
        format!("http://127.0.0.1:{client}"),
        format!("http://127.0.0.1:{peer}"),
    );
    let data = layout.etcd();
    fs::create_dir_all(&data).with_context(|| format!("failed to create {}", data.display()))?;
    let etcd = control_plane.daemon(
        "etcd",
        &ETCD.path("etcd")?,
        &format!(
            "--data-dir {} --listen-client-urls {client_url} --advertise-client-urls {client_url} --listen-peer-urls {peer_url} \
             --initial-advertise-peer-urls {peer_url} --initial-cluster default={peer_url} --unsafe-no-fsync --log-level warn",
            data.display()
        ),
    );
    daemon::ensure_running(layout, &etcd).await?;
    let (ca, crt, key) = (
        pki.certificate("ca"),
        pki.certificate("apiserver"),
        pki.key("apiserver"),
    );
    let audit_policy = layout.root().join("audit-policy.json");
    fs::write(&audit_policy, audit_policy_text())
        .with_context(|| format!("failed to write {}", audit_policy.display()))?;
    let apiserver = control_plane.daemon(
        "kube-apiserver",
        &KUBERNETES.path("kube-apiserver")?,
        &format!(
            "--etcd-servers {client_url} --advertise-address {} --bind-address {} --secure-port {} --client-ca-file {} \
             --tls-cert-file {} --tls-private-key-file {} --kubelet-client-certificate {} --kubelet-client-key {} \
             --kubelet-certificate-authority {} --service-account-key-file {} --service-account-signing-key-file {} \
             --service-account-issuer https://kubernetes.default.svc --service-cluster-ip-range {SERVICE_NET} \
             --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction --allow-privileged \
             --kubelet-preferred-address-types InternalIP --profiling=false \
             --proxy-client-cert-file {} --proxy-client-key-file {} --requestheader-client-ca-file {} \
             --requestheader-allowed-names {FRONT_PROXY} --requestheader-username-headers X-Remote-User \
             --requestheader-group-headers X-Remote-Group --requestheader-extra-headers-prefix X-Remote-Extra- \
             --audit-policy-file {} --audit-log-path {} --audit-log-maxsize 500",
            control_plane.advertise,
            control_plane.bind,
            control_plane.port,
            ca.display(),
            crt.display(),
            key.display(),
            pki.certificate("kubelet-client").display(),
            pki.key("kubelet-client").display(),
            ca.display(),
            pki.service_account_public_key().display(),
            pki.key("service-accounts").display(),
            pki.certificate(FRONT_PROXY).display(),
            pki.key(FRONT_PROXY).display(),
            pki.certificate("front-proxy-ca").display(),
            audit_policy.display(),
            audit_log(layout).display(),
        ),
    );
    daemon::ensure_running(layout, &apiserver).await
}

/// Returns the path of the API server's audit log, which has one JSON object per line.
#[must_use]
pub fn audit_log(layout: &Layout) -> PathBuf {
    layout.logs().join("audit.log")
}

/// The only namespace in which reads are logged too.
pub const AUDITED_NAMESPACE: &str = "audited";

/// Returns an audit policy that logs the metadata of every write.
fn audit_policy_text() -> String {
    serde_json::json!({
        "apiVersion": "audit.k8s.io/v1", "kind": "Policy",
        "omitStages": ["RequestReceived"],
        "rules": [
            { "level": "Metadata", "namespaces": [AUDITED_NAMESPACE] },
            { "level": "None", "verbs": ["get", "list", "watch"] },
            { "level": "Metadata" },
        ],
    })
    .to_string()
}

/// Starts the controller manager and the scheduler.
pub async fn start_controllers(
    layout: &Layout,
    pki: &Pki,
    control_plane: &ControlPlaneConfig,
) -> Result<()> {
    let common_args = |name: &str| {
        let kubeconfig = pki.kubeconfig(name).display().to_string();
        format!(
            "--kubeconfig {kubeconfig} --authentication-kubeconfig {kubeconfig} --authorization-kubeconfig {kubeconfig} --leader-elect=false --bind-address 127.0.0.1"
        )
    };
    let [manager, scheduler] = control_plane.controller_ports;
    let ca = pki.certificate("ca");
    let controller_manager = control_plane.supervised_daemon(
        "kube-controller-manager",
        &KUBERNETES.path("kube-controller-manager")?,
        &format!(
            "{} --secure-port {manager} --service-account-private-key-file {} --root-ca-file {} \
             --cluster-signing-cert-file {} --cluster-signing-key-file {} --use-service-account-credentials \
             --flex-volume-plugin-dir {} --profiling=false",
            common_args("controller-manager"),
            pki.key("service-accounts").display(),
            ca.display(),
            ca.display(),
            pki.key("ca").display(),
            layout.root().join("volume-plugins").display(),
        ),
    );
    daemon::ensure_running(layout, &controller_manager).await?;
    let arguments = format!(
        "{} --secure-port {scheduler} --profiling=false",
        common_args("scheduler")
    );
    daemon::ensure_running(
        layout,
        &control_plane.supervised_daemon(
            "kube-scheduler",
            &KUBERNETES.path("kube-scheduler")?,
            &arguments,
        ),
    )
    .await
}

/// Returns the command-line arguments of a kube-proxy.
#[must_use]
pub fn proxy_arguments(pki: &Pki, node: &str) -> String {
    // The zero values leave the host's conntrack settings unchanged.
    format!(
        "--kubeconfig {} --hostname-override {node} --proxy-mode nftables --cluster-cidr {POD_NET} \
         --nodeport-addresses primary --conntrack-max-per-core 0 --conntrack-min 0 \
         --conntrack-tcp-timeout-established 0s --conntrack-tcp-timeout-close-wait 0s",
        pki.kubeconfig("proxy").display()
    )
}

/// Starts the control plane's kube-proxy.
pub async fn start_proxy(
    layout: &Layout,
    pki: &Pki,
    control_plane: &ControlPlaneConfig,
) -> Result<()> {
    // kube-proxy waits 30 seconds for a Node with its host name, and the control plane is not a
    // Node. It therefore uses the first node's name, which matters only for Services with a local
    // traffic policy.
    let mut nodes = layout.cluster().nodes();
    let first = nodes.next().context("the cluster has no nodes")?;
    let arguments = proxy_arguments(pki, first.name);
    daemon::ensure_running(
        layout,
        &control_plane.daemon("kube-proxy", &KUBERNETES.path("kube-proxy")?, &arguments),
    )
    .await
}

/// Creates a client from a kubeconfig file.
pub async fn client(kubeconfig: &Path) -> Result<Client> {
    Client::try_from(client_config(kubeconfig).await?)
        .context("failed to create a Kubernetes client")
}

/// Loads a client configuration from a kubeconfig file.
pub async fn client_config(kubeconfig: &Path) -> Result<kube::Config> {
    let file = Kubeconfig::read_from(kubeconfig)
        .with_context(|| format!("failed to read {}", kubeconfig.display()))?;
    let mut config =
        kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    // Fail fast during a network partition.
    config.connect_timeout = Some(Duration::from_secs(5));
    // Proxies from the environment are meant for external hosts.
    config.proxy_url = None;
    Ok(config)
}

/// Waits up to a minute until the API server's `/readyz` succeeds, and fails early if the API
/// server or etcd exits. The error includes the tail of the API server's log.
pub async fn wait_for_api_server(layout: &Layout, client: &Client) -> Result<()> {
    let check_ready = || async {
        for component in ["etcd", "kube-apiserver"] {
            daemon::check_running(layout, component)?;
        }
        let request = http::Request::get("/readyz")
            .body(Vec::new())
            .context("failed to build the /readyz request")?;
        client
            .request_text(request)
            .await
            .context("failed to query /readyz")?;
        Ok(())
    };
    let result = wait_until(
        "waiting for the API server",
        Duration::from_secs(60),
        Duration::from_millis(100),
        check_ready,
    )
    .await;
    result.with_context(|| daemon::log_tail(layout, "kube-apiserver"))
}
