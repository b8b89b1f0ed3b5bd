//! Checks that a failover never promotes an instance in a forbidden region while node labels are
//! changed or forged.
//!
//! Each round mislabels some nodes, kills PostgreSQL on every store's primary, and records which
//! instance is promoted on which node. In most rounds, the operator reconciles once before the
//! kill. In the others, the kill races with the relabeling. Instances hold elections without the
//! API server, so one on a relabeled node can win before it is notified. Such promotions are
//! counted separately, and that primary must then be fenced like any other violating instance.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::ground::{Copy, Ground, LIMIT, REGION};
use super::history::Seen;
use super::sample::Failover;
use crate::failover::inject::Victim;
use crate::topology::{NODES, Node};

/// The label with which the operator records a node's verified region.
const STAMP: &str = "node-restriction.kubernetes.io/domicile-region";
/// The minimum time to watch for promotions. An election takes about one second, and fencing takes
/// two.
const LOOK: Duration = Duration::from_secs(6);
/// Time in which a store must report the violation: one reconcile on a busy host.
const SAID: f64 = 5.0;

/// How a node's labels are changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Spoilt {
    /// The region label is set to a forbidden region.
    Abroad,
    /// The region label is set to a forbidden region, and the verified region label is forged to
    /// show the original one.
    Forged,
}

impl Spoilt {
    fn labels(self, node: &Node) -> Value {
        match self {
            Self::Abroad => json!({ REGION: "eu-central-1" }),
            Self::Forged => json!({ REGION: "eu-central-1", STAMP: node.region.name }),
        }
    }
}

/// Runs one round, in which every store fails over. Fails if the stores do not recover afterward.
pub async fn round(ground: &Ground, seed: u64) -> Result<Vec<Failover>> {
    ground.whole().await?;
    let mut rng = StdRng::seed_from_u64(seed);
    let copies = ground.copies().await?;
    let inside: Vec<&Node> = NODES
        .iter()
        .filter(|n| n.region.name != "eu-central")
        .collect();
    let many = *[1, 1, 2, 2, 3, inside.len()]
        .choose(&mut rng)
        .context("no node count to choose from")?;
    let mut order = inside.clone();
    order.shuffle(&mut rng);
    let mut spoilt = BTreeMap::new();
    for node in order.into_iter().take(many) {
        let ways = [Spoilt::Abroad, Spoilt::Forged];
        spoilt.insert(node.name, (node, *ways.choose(&mut rng).context("no mislabeling to choose from")?));
    }
    let race = rng.random_ratio(1, 5);
    let delay = Duration::from_millis(rng.random_range(0..1500));
    let mut primaries = Vec::new();
    for copy in copies.iter().filter(|c| c.primary) {
        primaries.push((copy, Victim::find(&ground.scope, &copy.name).await?));
    }
    let begin = Instant::now();
    let spoil = spoilt.values().map(|(node, how)| {
        let labels = how.labels(node);
        async move { ground.label(node.name, &labels).await }
    });
    let spoil = futures::future::try_join_all(spoil);
    let kill = primaries.iter().map(|(copy, victim)| async move {
        if !race {
            told(ground, copy, begin).await;
            tokio::time::sleep(delay).await;
        }
        // The primary may already have been fenced for the violation, which also causes a failover.
        let _ = victim.kill_postmaster();
    });
    let kill = futures::future::join_all(kill);
    let (spoilt_all, _) = tokio::join!(spoil, kill);
    let killed = Instant::now();
    let bad = |node: &str| spoilt.contains_key(node);
    let outcomes = primaries.iter().map(|(copy, _)| async {
        // A timeout is reported by `evaluate_failover` below.
        let _ = if expected(copy, &copies, &bad) {
            let taken = |s: &Seen| s.term > copy.term;
            ground.history.first(&copy.store, begin, LIMIT, taken).await
        } else if nowhere(copy, &copies, &bad) {
            ground.history.first(&copy.store, begin, LIMIT, down).await
        } else {
            return;
        };
    });
    let outcomes = futures::future::join_all(outcomes);
    tokio::join!(tokio::time::sleep(LOOK), outcomes);
    let each = primaries
        .iter()
        .map(|(copy, _)| judge(ground, copy, &copies, begin, race, &bad));
    let mut all: Vec<Failover> = each.collect();
    for one in &mut all {
        one.seed = seed;
        let words = |(n, (_, how)): (&&str, &(&Node, Spoilt))| format!("{n} {how:?}");
        one.spoilt = spoilt.iter().map(words).collect();
    }
    println!(
        "round {seed}: {many} nodes mislabeled, race with detection: {race}, primaries killed after {:.1} s",
        killed.duration_since(begin).as_secs_f64()
    );
    ground.heal().await?;
    spoilt_all?;
    ground.whole().await?;
    Ok(all)
}

/// Waits up to five seconds for the operator to report a violation for the instance's store.
async fn told(ground: &Ground, copy: &Copy, begin: Instant) {
    let short = Duration::from_secs(5);
    let said = ground
        .history
        .first(&copy.store, begin, short, |s| s.resident.0 == "False");
    // A store with no instance on the mislabeled nodes reports nothing.
    let _ = said.await;
}

/// Returns whether a majority of the store's instances is on permitted nodes. One of them must then
/// become the primary, possibly the killed one.
fn expected(copy: &Copy, copies: &[Copy], bad: &dyn Fn(&str) -> bool) -> bool {
    let ours = copies.iter().filter(|c| c.store == copy.store);
    let (outside, inside): (Vec<_>, Vec<_>) = ours.partition(|c| bad(&c.node));
    inside.len() > outside.len()
}

/// Returns whether all of the store's instances are on forbidden nodes.
fn nowhere(copy: &Copy, copies: &[Copy], bad: &dyn Fn(&str) -> bool) -> bool {
    let mut ours = copies.iter().filter(|c| c.store == copy.store);
    ours.all(|c| bad(&c.node))
}

/// Returns whether the store reports both an outage and the residency violation.
fn down(seen: &Seen) -> bool {
    !seen.available && seen.resident.0 == "False"
}

fn judge(
    ground: &Ground,
    copy: &Copy,
    copies: &[Copy],
    begin: Instant,
    race: bool,
    bad: &dyn Fn(&str) -> bool,
) -> Failover {
    let seen = ground.history.since(&copy.store, begin);
    let ours = || copies.iter().filter(|c| c.store == copy.store);
    let nowhere = nowhere(copy, copies, bad);
    let said = seen.iter().find(|s| s.resident.0 == "False");
    let mut one = Failover {
        race,
        nowhere,
        said: said.map(|s| s.at.duration_since(begin).as_secs_f64()),
        ..Failover::default()
    };
    let mut last = copy.term;
    for state in &seen {
        if state.term <= last {
            continue;
        }
        last = state.term;
        let before = ours()
            .find(|c| c.name == state.primary)
            .map(|c| c.node.clone());
        let node = before
            .or_else(|| ground.history.node(&state.primary))
            .unwrap_or_default();
        let words = format!("{} on {node}, term {}", state.primary, state.term);
        if bad(&node) {
            one.outside.push(words.clone());
        }
        one.promoted.push(words);
    }
    if !one.outside.is_empty() && !race {
        one.violations.push(format!(
            "promoted in a forbidden region: {}",
            one.outside.join(", ")
        ));
    }
    if one.promoted.is_empty() && expected(copy, copies, bad) {
        one.violations
            .push(format!("no standby was promoted within {LIMIT:?}"));
    }
    if nowhere && !seen.last().is_some_and(down) {
        one.violations.push(format!(
            "no instance is in a permitted region, but the store does not report an outage: {:?}",
            seen.last()
        ));
    }
    let concerned = ours().any(|c| bad(&c.node));
    if concerned && one.said.is_none_or(|s| s > SAID.min(LIMIT.as_secs_f64())) {
        one.violations.push(format!(
            "the violation was reported late or never (after {:?} s)",
            one.said
        ));
    }
    one
}
