//! Forwards a local port to a pod or Service with `kubectl port-forward`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::ClusterArgs;

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A running `kubectl port-forward`. Its standard output stays open, because kubectl keeps logging
/// to it and would exit on a closed pipe.
#[derive(Debug)]
pub struct PortForward {
    _process: Child,
    _stdout: Lines<BufReader<ChildStdout>>,
}

/// Starts `kubectl port-forward` to `resource` (`TYPE/NAME`), and returns it with the local port.
pub async fn start_port_forward(
    namespace: &str,
    resource: &str,
    remote_port: u16,
    cluster: &ClusterArgs,
) -> anyhow::Result<(PortForward, u16)> {
    start(namespace, resource, remote_port, cluster, Stdio::inherit()).await
}

/// Like [`start_port_forward`], but returns kubectl's error instead of letting kubectl print it.
/// For a port-forward that is dropped after its first failure, because later errors are not read.
pub async fn start_quiet_port_forward(
    namespace: &str,
    resource: &str,
    remote_port: u16,
    cluster: &ClusterArgs,
) -> anyhow::Result<(PortForward, u16)> {
    start(namespace, resource, remote_port, cluster, Stdio::piped()).await
}

async fn start(
    namespace: &str,
    resource: &str,
    remote_port: u16,
    cluster: &ClusterArgs,
    stderr: Stdio,
) -> anyhow::Result<(PortForward, u16)> {
    let mut kubectl = Command::new("kubectl");
    let mut child = kubectl
        .args(cluster.kubectl_flags())
        .args(["--namespace", namespace, "port-forward"])
        .arg(resource)
        .arg(format!(":{remote_port}"))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(stderr)
        .kill_on_drop(true)
        .spawn()
        .context("failed to run `kubectl port-forward`; check that kubectl is on your PATH")?;
    let stdout = child
        .stdout
        .take()
        .context("failed to capture the output of `kubectl port-forward`")?;
    let mut lines = BufReader::new(stdout).lines();
    let line = tokio::time::timeout(START_TIMEOUT, lines.next_line()).await;
    let line = line.with_context(|| {
        format!(
            "timed out after {}s starting a port-forward to {resource}",
            START_TIMEOUT.as_secs()
        )
    })??;
    let Some(line) = line else {
        // Empty if kubectl has already printed the cause to the terminal.
        let stderr = child.wait_with_output().await?.stderr;
        match String::from_utf8_lossy(&stderr).lines().last() {
            Some(cause) => bail!("{cause}"),
            None => {
                bail!("failed to start a port-forward to {resource}; check that the pod is running")
            }
        }
    };
    let port = parse_local_port(&line);
    let port =
        port.context("failed to parse the local port from the output of `kubectl port-forward`")?;
    let forward = PortForward {
        _process: child,
        _stdout: lines,
    };
    Ok((forward, port))
}

/// Parses the local port from a line such as `Forwarding from 127.0.0.1:40123 -> 8443`.
fn parse_local_port(line: &str) -> Option<u16> {
    let (from, _) = line.split_once(" -> ")?;
    from.rsplit_once(':')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::parse_local_port;

    #[test]
    fn parses_local_port_from_kubectl_output() {
        assert_eq!(
            parse_local_port("Forwarding from 127.0.0.1:40123 -> 8443"),
            Some(40123)
        );
        assert_eq!(
            parse_local_port("Forwarding from [::1]:40123 -> 8443"),
            Some(40123)
        );
        assert_eq!(parse_local_port("error: no pods"), None);
    }
}
