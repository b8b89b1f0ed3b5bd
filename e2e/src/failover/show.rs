//! Implements `make break`, a live demo that partitions the primary's node, prints the failover,
//! and waits for the old primary to rejoin.
//!
//! The demo heals the partition and drops its table even if it fails or is interrupted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, interval};

use super::check;
use super::client::{Pace, Spec};
use super::event::{Event, now, seconds};
use super::ledger::Ledger;
use super::process::{Process, named};
use super::store::{self, Instance, Status, ask, healthy};
use super::target::Target;
use crate::faults::Cut;
use crate::harness::Scope;
use crate::net;
use crate::testbed::TestBed;
use crate::topology::Node;

/// The partition lasts at least this long, so that the isolated instance's behavior is visible.
const CUT: Duration = Duration::from_secs(8);
/// The partition is healed after this time even if there is no new primary.
const NOBODY: Duration = Duration::from_secs(30);
/// How long the old primary may take to rejoin.
const HOME: Duration = Duration::from_secs(90);
/// How often the instances' status is polled.
const LOOK: Duration = Duration::from_millis(250);
/// Commits are shown as blocked after this long without an acknowledgment.
const SILENCE: f64 = 0.5;

/// The store that the demo runs on.
#[derive(Clone, Debug)]
pub struct Show {
    pub bed: TestBed,
    /// The store's namespace.
    pub scope: Scope,
    /// The store's name.
    pub store: String,
    /// Path of the `bench` binary.
    pub program: PathBuf,
}

/// An instance's status, formatted for display.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Words(String);

impl Words {
    fn of(said: &Result<Value>) -> Self {
        let Ok(said) = said else {
            return Self("not responding".to_owned());
        };
        let text = |key: &str| said[key].as_str().unwrap_or("-").to_owned();
        let ready = if said["ready"] == true {
            "ready"
        } else {
            "not ready"
        };
        let message = match said["message"].as_str() {
            Some(message) => format!("  \"{message}\""),
            None => String::new(),
        };
        Self(format!(
            "{:<9} {ready:<9}  term {}  primary {}{message}",
            text("role"),
            said["term"],
            text("primary"),
        ))
    }
}

/// Prints timestamped changes of the instances' status and of the writer's progress.
struct Screen {
    begin: Instant,
    shown: BTreeMap<String, Words>,
    silent: bool,
}

impl Screen {
    fn say(&self, text: &str) {
        println!("{:>+7.1} s  {text}", self.begin.elapsed().as_secs_f64());
    }

    fn instance(&mut self, instance: &Instance, words: Words) {
        if self.shown.get(&instance.name) != Some(&words) {
            self.say(&format!(
                "{:<14} {:<3} {}",
                instance.name, instance.node, words.0
            ));
            self.shown.insert(instance.name.clone(), words);
        }
    }

    fn writer(&mut self, events: &[Event]) -> Result<()> {
        let mut commits = events.iter().rev().filter_map(|e| match e {
            Event::Acknowledged { row, .. } => Some(row),
            _ => None,
        });
        let Some(last) = commits.next() else {
            return Ok(());
        };
        let silence = seconds(last.at, now()?);
        if silence > SILENCE && !self.silent {
            self.silent = true;
            self.say("writer         commits are blocked");
        } else if silence <= SILENCE && self.silent {
            self.silent = false;
            let host = last.host.split('.').next().unwrap_or_default();
            self.say(&format!("writer         commits resumed on {host}"));
        }
        Ok(())
    }
}

/// Runs the demo. Fails if the store is not healthy, an acknowledged row is lost, or the old
/// primary does not rejoin.
pub async fn show(show: &Show) -> Result<()> {
    let mut terminated = signal(SignalKind::terminate()).context("failed to listen for SIGTERM")?;
    let target = store::target(&show.scope, &show.store).await?;
    let outcome = tokio::select! {
        outcome = Box::pin(show.play(&target)) => outcome,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
        _ = terminated.recv() => Err(anyhow::anyhow!("terminated by SIGTERM")),
    };
    let mended = show.bed.mend().await;
    // Without a primary the table cannot be dropped. The next demo truncates it.
    let removed = check::remove(&target).await;
    outcome?;
    mended.context("failed to heal the network partition")?;
    removed
}

impl Show {
    async fn play(&self, target: &Target) -> Result<()> {
        println!(
            "waiting until all instances of store {} are ready",
            self.store
        );
        let before = healthy(&self.scope, &self.store).await?;
        let old = before.instance(&before.primary)?.clone();
        let home = Node::find(&old.node).context("the primary's node")?;
        let away = if home.region.name == "us-east" {
            "c1"
        } else {
            "e2"
        };
        let away = Node::find(away).context("the client's node")?;
        check::prepare(target).await?;
        let spec = Spec {
            target: target.clone(),
            run: "break".to_owned(),
            writer: Some(Pace::WRITER),
            probe: Some(Pace::PROBE),
            inside: None,
            cancelling: None,
        };
        let mut client = Process::start(&self.program, Some(&named(&away.netns())), &spec).await?;
        let committed = |all: &[Event]| all.iter().any(|e| matches!(e, Event::Acknowledged { .. }));
        client
            .until("the writer's first commit", NOBODY, committed)
            .await?;
        println!(
            "The primary is {} on node {} in {}. A writer in {} commits every few milliseconds\n",
            old.name, old.node, old.region, away.region
        );

        let mut screen = Screen {
            begin: Instant::now(),
            shown: BTreeMap::new(),
            silent: false,
        };
        self.look(&mut screen, &before, None, &client).await?;
        let from = now()?;
        screen.begin = Instant::now();
        screen.say(&format!(
            "PARTITION      dropping all packets to and from node {}",
            old.node
        ));
        self.bed.cut(&old.node, Cut::BOTH).await?;
        let mut tick = interval(LOOK);
        while screen.begin.elapsed() < CUT
            || (Ledger::new(client.so_far().iter().cloned()).reigns().len() < 2
                && screen.begin.elapsed() < NOBODY)
        {
            tick.tick().await;
            self.look(&mut screen, &before, Some(&old), &client).await?;
        }
        screen.say(&format!(
            "HEAL           restoring the network of node {}",
            old.node
        ));
        self.bed.heal(&old.node).await?;
        let healed = Instant::now();
        let back = loop {
            tick.tick().await;
            self.look(&mut screen, &before, None, &client).await?;
            let last = Status::of(&self.scope.stores().get(&self.store).await?);
            if last.whole() {
                break Some(healed.elapsed());
            }
            if healed.elapsed() > HOME {
                break None;
            }
        };
        self.look(&mut screen, &before, None, &client).await?;
        let to = now()?;
        let ledger = Ledger::new(client.finish().await?);
        let found = check::read(target).await?;
        let after = Status::of(&self.scope.stores().get(&self.store).await?);
        let wrong = ledger.compare(&found);
        println!(
            "\nprimary        {} (term {}), previously {} (term {})\n\
             write outage   {:.2} s across all sessions, {:.2} s for the single writer\n\
             rows           {} acknowledged, {} of them lost, {} with unknown outcome",
            after.primary,
            after.term,
            before.primary,
            before.term,
            ledger.gap(from, to),
            ledger.writer_gap(from, to),
            ledger.acknowledged().len(),
            wrong.lost.len(),
            ledger.unknown().len(),
        );
        match back {
            Some(back) => println!(
                "{:<14} rejoined as {} {:.1} s after the partition was healed",
                old.name,
                after.instance(&old.name)?.role,
                back.as_secs_f64()
            ),
            None => bail!(
                "{} did not rejoin within {HOME:?} after the partition was healed",
                old.name
            ),
        }
        if !wrong.lost.is_empty() {
            bail!("{} acknowledged rows were lost", wrong.lost.len());
        }
        Ok(())
    }

    /// Polls every instance and prints the changes. The partitioned instance is polled from its own
    /// node.
    async fn look(
        &self,
        screen: &mut Screen,
        before: &Status,
        cut: Option<&Instance>,
        client: &Process,
    ) -> Result<()> {
        let said = before.instances.iter().map(|instance| async move {
            let address = instance.address.context("no address")?;
            if cut.is_some_and(|cut| cut.node == instance.node) {
                self.ask_from_within(&instance.node, &address.to_string())
                    .await
            } else {
                ask(address).await
            }
        });
        let said = futures::future::join_all(said).await;
        for (instance, said) in before.instances.iter().zip(&said) {
            screen.instance(instance, Words::of(said));
        }
        screen.writer(&client.so_far())
    }

    async fn ask_from_within(&self, node: &str, address: &str) -> Result<Value> {
        let node = Node::find(node).context("the instance's node")?;
        let program = Path::new(&self.program).display().to_string();
        let said = net::inside(&node.netns(), &[&program, "ask", address]).await?;
        serde_json::from_str(&said).context("not JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_is_said_fits_a_line() {
        let said = Ok(
            json!({ "instance": "s-1", "role": "Standby", "ready": true, "term": 2, "primary": "s-2" }),
        );
        assert_eq!(
            Words::of(&said).0,
            "Standby   ready      term 2  primary s-2"
        );
        assert_eq!(Words::of(&Err(anyhow::anyhow!("x"))).0, "not responding");
    }
}
