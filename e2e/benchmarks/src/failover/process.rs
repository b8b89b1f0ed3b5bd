//! Runs `bench client` as a child process in a network namespace and collects its events.
//!
//! Closing stdin shuts the process down. Dropping the handle kills it.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::client::ClientSpec;
use super::event::ClientEvent;

/// How long the process may take to exit after its stdin is closed.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// A running `bench client` process.
#[derive(Debug)]
pub struct ClientProcess {
    child: Child,
    input: Option<ChildStdin>,
    events: watch::Receiver<Arc<Vec<ClientEvent>>>,
    reader: JoinHandle<Result<()>>,
}

/// Returns the path of a network namespace that was created by `ip netns`.
#[must_use]
pub fn named_netns_path(netns: &str) -> PathBuf {
    Path::new("/run/netns").join(netns)
}

/// Returns the path of a process's network namespace.
#[must_use]
pub fn process_netns_path(pid: i32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/ns/net"))
}

impl ClientProcess {
    /// Starts `binary client` in the network namespace `netns`, or in the current one.
    pub async fn start(binary: &Path, netns: Option<&Path>, spec: &ClientSpec) -> Result<Self> {
        let mut command = match netns {
            Some(netns) => {
                let mut command = Command::new("nsenter");
                command
                    .arg(format!("--net={}", netns.display()))
                    .arg(binary);
                command
            }
            None => Command::new(binary),
        };
        let mut child = command
            .arg("client")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("failed to start {} client", binary.display()))?;
        let mut input = child.stdin.take().context("no standard input")?;
        // The spec contains a password, so it is passed on stdin and not as an argument.
        input
            .write_all((serde_json::to_string(spec)? + "\n").as_bytes())
            .await
            .context("failed to send the spec to the client")?;
        input
            .flush()
            .await
            .context("failed to send the spec to the client")?;
        let output = child.stdout.take().context("no standard output")?;
        let (sender, events) = watch::channel(Arc::new(Vec::new()));
        let reader = tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Some(line) = lines.next_line().await.context("failed to read an event")? {
                let event: ClientEvent =
                    serde_json::from_str(&line).with_context(|| format!("not an event: {line}"))?;
                sender.send_modify(|collected| Arc::make_mut(collected).push(event));
            }
            Ok(())
        });
        Ok(Self {
            child,
            input: Some(input),
            events,
            reader,
        })
    }

    /// Returns the events received so far.
    #[must_use]
    pub fn events(&self) -> Arc<Vec<ClientEvent>> {
        self.events.borrow().clone()
    }

    /// Waits until the events received so far satisfy `predicate`. Fails on a timeout, or if the
    /// process exits first.
    pub async fn wait_until(
        &mut self,
        description: &str,
        timeout: Duration,
        mut predicate: impl FnMut(&[ClientEvent]) -> bool,
    ) -> Result<()> {
        tokio::time::timeout(timeout, self.events.wait_for(|events| predicate(events)))
            .await
            .with_context(|| format!("{description}: timed out after {} s", timeout.as_secs()))?
            .with_context(|| format!("{description}: the client has exited"))?;
        Ok(())
    }

    /// Shuts the process down and returns all its events. Fails if it exits with an error or its
    /// event stream is incomplete.
    pub async fn finish(mut self) -> Result<Vec<ClientEvent>> {
        drop(self.input.take());
        let status = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.child.wait())
            .await
            .context("timed out waiting for the client to exit")?
            .context("failed to wait for the client")?;
        if !status.success() {
            let mut output = String::new();
            if let Some(mut stderr) = self.child.stderr.take() {
                let _ = stderr.read_to_string(&mut output).await;
            }
            anyhow::bail!("the client failed: {status}: {}", output.trim());
        }
        (&mut self.reader)
            .await
            .context("failed to read the client's events")??;
        let events = self.events();
        ensure!(
            matches!(events.last(), Some(ClientEvent::End { .. })),
            "the client's event stream is incomplete: the final event is missing"
        );
        Ok(Arc::unwrap_or_clone(events))
    }
}
