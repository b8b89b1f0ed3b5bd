//! Runs the operator under test as a child process.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use domicile_testbed::run::last_lines;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::cluster::{Cluster, HANG_TIMEOUT};
use super::instances::BASE_ADDRESS;
use crate::processes::{ProcessUsage, domicile_processes};

const METRICS_PORT: u16 = 8008;
/// The store, backup and workflow controllers each log this once.
const RECONCILED_MESSAGE: &str = "finished the initial reconciliation";

/// A running operator. Dropping this value kills it.
pub struct OperatorProcess {
    child: Child,
    log: PathBuf,
    started_at: Instant,
}

impl OperatorProcess {
    pub async fn start(cluster: &Cluster, binary: &Path) -> Result<Self> {
        // As if the previous operator had released its Lease.
        cluster
            .delete(
                "/apis/coordination.k8s.io/v1/namespaces/domicile-system/leases/domicile-operator",
            )
            .await?;
        let (resolver, log) = (
            cluster.layout.root().join("resolv.conf"),
            cluster.layout.logs().join("operator.log"),
        );
        std::fs::write(&resolver, format!("nameserver {BASE_ADDRESS}\n"))?;
        // Its own mount namespace makes the operator use the simulated DNS server, and no other.
        let child = Command::new("unshare")
            .args([
                "--mount",
                "sh",
                "-c",
                r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#,
            ])
            .args([&*resolver, binary])
            .args([
                "operator",
                "--image",
                "domicile:test",
                "--identity",
                "bench",
                "--http",
                &format!("{BASE_ADDRESS}:{METRICS_PORT}"),
            ])
            .env("KUBECONFIG", cluster.operator_kubeconfig())
            .env_remove("HTTPS_PROXY")
            .env_remove("https_proxy")
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log)?)
            .spawn()
            .context("failed to start the operator")?;
        Ok(Self {
            child,
            log,
            started_at: Instant::now(),
        })
    }

    /// Returns the time from the start until every object had been reconciled once.
    pub async fn wait_until_reconciled(&self) -> Result<Duration> {
        self.wait_until(Duration::from_millis(100), async || {
            Ok(std::fs::read_to_string(&self.log)?
                .matches(RECONCILED_MESSAGE)
                .count()
                >= 3)
        })
        .await?;
        Ok(self.started_at.elapsed())
    }

    /// Polls until `is_done`. Fails if the operator exits.
    pub async fn wait_until(
        &self,
        interval: Duration,
        is_done: impl AsyncFn() -> Result<bool>,
    ) -> Result<()> {
        while !is_done().await? {
            tokio::time::sleep(interval).await;
            let is_running = std::fs::read_link(format!("/proc/{}/exe", self.child.id())).is_ok();
            ensure!(
                is_running && self.started_at.elapsed() < HANG_TIMEOUT,
                "the operator has exited or is stuck: {}",
                last_lines(&self.log, 10)
            );
        }
        Ok(())
    }

    pub fn usage(&self) -> Result<ProcessUsage> {
        let mut processes = domicile_processes()?.into_iter();
        let usage = processes.find(|process| u32::try_from(process.pid) == Ok(self.child.id()));
        usage.with_context(|| {
            format!(
                "the operator has exited, or its binary is not named domicile: {}",
                last_lines(&self.log, 10)
            )
        })
    }

    pub async fn scrape_metrics(&self) -> Result<()> {
        let mut stream = TcpStream::connect(SocketAddr::from((BASE_ADDRESS, METRICS_PORT))).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut metrics = String::new();
        stream.read_to_string(&mut metrics).await?;
        ensure!(
            metrics.contains("outcome=\"succeeded\"") && !metrics.contains("outcome=\"failed\""),
            "reconciliations have failed: {}",
            last_lines(&self.log, 10)
        );
        Ok(())
    }
}

impl Drop for OperatorProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
