//! Implements `make break`, a live demo that partitions the primary's node, prints the failover,
//! and waits for the old primary to rejoin.
//!
//! The demo heals the partition and drops its table even if it fails or is interrupted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use domicile_test_support::harness::TestNamespace;
use domicile_testbed::faults::Partition;
use domicile_testbed::net;
use domicile_testbed::testbed::TestBed;
use domicile_testbed::topology::Node;
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, interval};

use super::client::{ClientSpec, ClientTiming};
use super::event::{ClientEvent, monotonic_nanos, seconds_between};
use super::history::CommitHistory;
use super::process::{ClientProcess, named_netns_path};
use super::store::{self, InstanceEntry, StoreSnapshot, fetch_instance_status, wait_for_healthy};
use super::table;
use super::target::ConnectionTarget;

/// The partition lasts at least this long, so that the isolated instance's behavior is visible.
const MIN_PARTITION_DURATION: Duration = Duration::from_secs(8);
/// The partition is healed after this time even if there is no new primary.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the old primary may take to rejoin.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(90);
/// How often the instances' status is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Commits are shown as blocked after this long without an acknowledgment.
const BLOCKED_THRESHOLD_SECONDS: f64 = 0.5;

/// The store that the demo runs on.
#[derive(Clone, Debug)]
pub struct FailoverDemo {
    pub testbed: TestBed,
    /// The store's namespace.
    pub scope: TestNamespace,
    /// The store's name.
    pub store: String,
    /// Path of the `bench` binary.
    pub binary: PathBuf,
}

/// An instance's status, formatted for display.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StatusLine(String);

impl StatusLine {
    fn from_response(response: &Result<Value>) -> Self {
        let Ok(response) = response else {
            return Self("not responding".to_owned());
        };
        let text = |key: &str| response[key].as_str().unwrap_or("-").to_owned();
        let ready = if response["ready"] == true {
            "ready"
        } else {
            "not ready"
        };
        let message = match response["message"].as_str() {
            Some(message) => format!("  \"{message}\""),
            None => String::new(),
        };
        Self(format!(
            "{:<9} {ready:<9}  term {}  primary {}{message}",
            text("role"),
            response["term"],
            text("primary"),
        ))
    }
}

/// Prints timestamped changes of the instances' status and of the writer's progress.
struct LiveOutput {
    begin: Instant,
    last_printed: BTreeMap<String, StatusLine>,
    writer_blocked: bool,
}

impl LiveOutput {
    fn print(&self, text: &str) {
        println!("{:>+7.1} s  {text}", self.begin.elapsed().as_secs_f64());
    }

    fn update_instance(&mut self, instance: &InstanceEntry, line: StatusLine) {
        if self.last_printed.get(&instance.name) != Some(&line) {
            self.print(&format!(
                "{:<14} {:<3} {}",
                instance.name, instance.node, line.0
            ));
            self.last_printed.insert(instance.name.clone(), line);
        }
    }

    fn update_writer(&mut self, events: &[ClientEvent]) -> Result<()> {
        let mut commits = events.iter().rev().filter_map(|e| match e {
            ClientEvent::Acknowledged { row, .. } => Some(row),
            _ => None,
        });
        let Some(last) = commits.next() else {
            return Ok(());
        };
        let idle_seconds = seconds_between(last.at, monotonic_nanos()?);
        if idle_seconds > BLOCKED_THRESHOLD_SECONDS && !self.writer_blocked {
            self.writer_blocked = true;
            self.print("writer         commits are blocked");
        } else if idle_seconds <= BLOCKED_THRESHOLD_SECONDS && self.writer_blocked {
            self.writer_blocked = false;
            let host = last.host.split('.').next().unwrap_or_default();
            self.print(&format!("writer         commits resumed on {host}"));
        }
        Ok(())
    }
}

/// Runs the demo. Fails if the store is not healthy, an acknowledged row is lost, or the old
/// primary does not rejoin.
pub async fn run(demo: &FailoverDemo) -> Result<()> {
    let mut terminated = signal(SignalKind::terminate()).context("failed to listen for SIGTERM")?;
    let target = store::app_target(&demo.scope, &demo.store).await?;
    let outcome = tokio::select! {
        outcome = Box::pin(demo.partition_and_heal(&target)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
        _ = terminated.recv() => Err(anyhow::anyhow!("terminated by SIGTERM")),
    };
    let healed = demo.testbed.heal_keeping_latency().await;
    // Without a primary the table cannot be dropped. The next demo truncates it.
    let removed = table::remove(&target).await;
    outcome?;
    healed.context("failed to heal the network partition")?;
    removed
}

impl FailoverDemo {
    async fn partition_and_heal(&self, target: &ConnectionTarget) -> Result<()> {
        println!(
            "waiting until all instances of store {} are ready",
            self.store
        );
        let before = wait_for_healthy(&self.scope, &self.store).await?;
        let old_primary = before.instance(&before.primary)?.clone();
        let primary_node = Node::find(&old_primary.node).context("the primary's node")?;
        let client_node = if primary_node.region.name == "us-east" {
            "c1"
        } else {
            "e2"
        };
        let client_node = Node::find(client_node).context("the client's node")?;
        table::prepare(target).await?;
        let spec = ClientSpec {
            target: target.clone(),
            run: "break".to_owned(),
            writer: Some(ClientTiming::WRITER),
            probe: Some(ClientTiming::LIGHT_PROBE),
            inside: None,
            cancelling: None,
        };
        let mut client = ClientProcess::start(
            &self.binary,
            Some(&named_netns_path(&client_node.netns())),
            &spec,
        )
        .await?;
        let has_commit = |events: &[ClientEvent]| {
            events
                .iter()
                .any(|e| matches!(e, ClientEvent::Acknowledged { .. }))
        };
        client
            .wait_until("the writer's first commit", FAILOVER_TIMEOUT, has_commit)
            .await?;
        println!(
            "The primary is {} on node {} in {}. A writer in {} commits every few milliseconds\n",
            old_primary.name, old_primary.node, old_primary.region, client_node.region
        );

        let mut output = LiveOutput {
            begin: Instant::now(),
            last_printed: BTreeMap::new(),
            writer_blocked: false,
        };
        self.refresh(&mut output, &before, None, &client).await?;
        let from = monotonic_nanos()?;
        output.begin = Instant::now();
        output.print(&format!(
            "PARTITION      dropping all packets to and from node {}",
            old_primary.node
        ));
        self.testbed
            .partition_node(&old_primary.node, Partition::BOTH)
            .await?;
        let mut tick = interval(POLL_INTERVAL);
        while output.begin.elapsed() < MIN_PARTITION_DURATION
            || (CommitHistory::new(client.events().iter().cloned())
                .first_commit_by_timeline()
                .len()
                < 2
                && output.begin.elapsed() < FAILOVER_TIMEOUT)
        {
            tick.tick().await;
            self.refresh(&mut output, &before, Some(&old_primary), &client)
                .await?;
        }
        output.print(&format!(
            "HEAL           restoring the network of node {}",
            old_primary.node
        ));
        self.testbed.heal_node(&old_primary.node).await?;
        let healed = Instant::now();
        let rejoin_time = loop {
            tick.tick().await;
            self.refresh(&mut output, &before, None, &client).await?;
            let last = StoreSnapshot::from_object(&self.scope.stores().get(&self.store).await?);
            if last.is_healthy() {
                break Some(healed.elapsed());
            }
            if healed.elapsed() > REJOIN_TIMEOUT {
                break None;
            }
        };
        self.refresh(&mut output, &before, None, &client).await?;
        let to = monotonic_nanos()?;
        let history = CommitHistory::new(client.finish().await?);
        let row_counts = table::read_row_counts(target).await?;
        let after = StoreSnapshot::from_object(&self.scope.stores().get(&self.store).await?);
        let anomalies = history.find_anomalies(&row_counts);
        println!(
            "\nprimary        {} (term {}), previously {} (term {})\n\
             write outage   {:.2} s across all sessions, {:.2} s for the single writer\n\
             rows           {} acknowledged, {} of them lost, {} with unknown outcome",
            after.primary,
            after.term,
            before.primary,
            before.term,
            history.gap(from, to),
            history.writer_gap(from, to),
            history.acknowledged().len(),
            anomalies.lost.len(),
            history.unknown().len(),
        );
        match rejoin_time {
            Some(rejoin_time) => println!(
                "{:<14} rejoined as {} {:.1} s after the partition was healed",
                old_primary.name,
                after.instance(&old_primary.name)?.role,
                rejoin_time.as_secs_f64()
            ),
            None => bail!(
                "{} did not rejoin within {REJOIN_TIMEOUT:?} after the partition was healed",
                old_primary.name
            ),
        }
        if !anomalies.lost.is_empty() {
            bail!("{} acknowledged rows were lost", anomalies.lost.len());
        }
        Ok(())
    }

    /// Polls every instance and prints the changes. The partitioned instance is polled from its own
    /// node.
    async fn refresh(
        &self,
        output: &mut LiveOutput,
        before: &StoreSnapshot,
        partitioned: Option<&InstanceEntry>,
        client: &ClientProcess,
    ) -> Result<()> {
        let response = before.instances.iter().map(|instance| async move {
            let address = instance.address.context("no address")?;
            if partitioned.is_some_and(|partitioned| partitioned.node == instance.node) {
                self.fetch_status_from_node(&instance.node, &address.to_string())
                    .await
            } else {
                fetch_instance_status(address).await
            }
        });
        let response = futures::future::join_all(response).await;
        for (instance, response) in before.instances.iter().zip(&response) {
            output.update_instance(instance, StatusLine::from_response(response));
        }
        output.update_writer(&client.events())
    }

    async fn fetch_status_from_node(&self, node: &str, address: &str) -> Result<Value> {
        let node = Node::find(node).context("the instance's node")?;
        let binary = Path::new(&self.binary).display().to_string();
        let response = net::run_in_netns(&node.netns(), &[&binary, "ask", address]).await?;
        serde_json::from_str(&response).context("not JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn formats_instance_status_as_one_line() {
        let response = Ok(
            json!({ "instance": "s-1", "role": "Standby", "ready": true, "term": 2, "primary": "s-2" }),
        );
        assert_eq!(
            StatusLine::from_response(&response).0,
            "Standby   ready      term 2  primary s-2"
        );
        assert_eq!(
            StatusLine::from_response(&Err(anyhow::anyhow!("x"))).0,
            "not responding"
        );
    }
}
