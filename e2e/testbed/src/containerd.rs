//! Configures containerd and waits for it to start, for the nodes and for building the seed.

use crate::daemon;
use crate::images;
use crate::layout::Layout;
use crate::run::{succeeds, wait_until};
use anyhow::{Result, ensure};
use std::path::Path;
use std::time::Duration;

/// Returns a containerd configuration that keeps all state under `dir`.
pub(crate) fn containerd_config(dir: &Path, socket: &Path) -> String {
    let d = dir.display();
    // Without `restrict_oom_score_adj`, no sandbox starts on hosts that forbid lowering
    // `oom_score_adj`. Without `opt` and `Root`, containerd creates /opt/containerd and runc keeps
    // its state in /run/containerd.
    format!(
        r#"version = 2
root = "{d}/containerd"
state = "{d}/run/containerd"
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.snapshotter.v1.zfs", "io.containerd.tracing.processor.v1.otlp", "io.containerd.internal.v1.tracing"]
[grpc]
  address = "{socket}"
[plugins."io.containerd.internal.v1.opt"]
  path = "{d}/opt"
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  netns_mounts_under_state_dir = true
  sandbox_image = "docker.io/library/{pause}"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "/usr/lib/cni"
    conf_dir = "{d}/cni"
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "overlayfs"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
      runtime_type = "io.containerd.runc.v2"
      [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
        SystemdCgroup = false
        Root = "{d}/run/runc"
"#,
        socket = socket.display(),
        pause = images::SANDBOX,
    )
}

/// Waits up to 30 seconds until containerd responds. Fails at once if it has exited. The error
/// includes the end of its log.
pub(crate) async fn wait_for_containerd(
    layout: &Layout,
    daemon: &str,
    socket: &Path,
) -> Result<()> {
    let socket = socket.display().to_string();
    let (timeout, interval) = (Duration::from_secs(30), Duration::from_millis(100));
    wait_until(daemon, timeout, interval, || async {
        daemon::check_running(layout, daemon)?;
        ensure!(
            succeeds(&["ctr", "-a", &socket, "version"]).await,
            "containerd is not responding; {}",
            daemon::log_tail(layout, daemon)
        );
        Ok(())
    })
    .await
}
