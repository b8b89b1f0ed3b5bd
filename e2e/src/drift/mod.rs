//! Runs the residency drift corpus: applies changes to a running cluster, and checks that the
//! operator detects exactly the resulting violations.
//!
//! The corpus files define the expected results. Each case has its own Regions, nodes, policy and
//! store, so cases can run concurrently.

mod cases;
pub mod churn;
mod scene;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use kube::Client;
use kube::api::DynamicObject;
use tokio::time::{Instant, sleep};

use crate::harness::condition;
use crate::objects;
use cases::Task;
pub use cases::{Drift, read};
use scene::{PATIENCE, STORE, Scene};

/// How long to verify that nothing happens: twice the operator's delay before it fences a violating
/// instance, plus one reconcile.
const WATCHED: Duration = Duration::from_secs(5);

/// How long the operator in these tests keeps running an instance that a changed rule forbids.
pub const GRACE: Duration = Duration::from_secs(12);

/// How the operator's behavior compares with a case's expectation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The operator behaved as expected, and no instance had to be stopped immediately.
    Quiet,
    /// The violation was detected and fenced.
    Stopped {
        /// Seconds from the change until the Resident condition reported it.
        found: f64,
        /// Seconds from detection until the last violating pod was deleted.
        fenced: f64,
    },
    /// A violation was not detected, not fenced, or reported with a different message.
    Missed(String),
    /// A compliant instance was stopped or reported as a violation.
    FalseAlarm(String),
}

/// Selects two cases per channel: the first violating case (or the first case, if none violates)
/// and the last compliant one. The files list the simple cases first.
#[must_use]
pub fn two_of_each_channel(drifts: &[Drift]) -> Vec<Drift> {
    let mut chosen: Vec<Drift> = Vec::new();
    for group in drifts.chunk_by(|a, b| a.channel == b.channel) {
        let first = group.iter().find(|d| d.violates()).or(group.first());
        let last = group.iter().rfind(|d| !d.violates());
        chosen.extend(first.into_iter().chain(last).cloned());
    }
    chosen
}

/// Creates a fixture, applies the case's changes and evaluates the operator's response.
pub async fn run(client: &Client, world: &str, number: usize, drift: &Drift) -> Result<Outcome> {
    let scene = Scene {
        client,
        prefix: format!("d{number}"),
    };
    let outcome = async {
        scene.make(world).await.context("failed to create the fixture")?;
        let played = scene.play();
        tokio::pin!(played);
        tokio::select! {
            outcome = scene.judge(drift) => outcome,
            broken = &mut played => broken.and_then(|()| anyhow::bail!("the instance simulation stopped")),
        }
    }
    .await;
    scene.clear().await.context("failed to delete the fixture")?;
    outcome.with_context(|| drift.name.clone())
}

impl Scene<'_> {
    async fn judge(&self, drift: &Drift) -> Result<Outcome> {
        let is = |s: &DynamicObject, kind: &str, status: &str| {
            condition(s, kind).is_some_and(|c| c.0 == status)
        };
        let store = self
            .until(|s| is(s, "Ready", "True") && is(s, "Resident", "True"))
            .await
            .context("the store never became ready")?;
        let before = self.uids().await?;
        let Task {
            requests,
            outside,
            may_stop,
            after_grace,
            words,
            unknown,
        } = drift.within(&self.prefix, &store.data["status"])?;
        for request in requests {
            self.send(request).await?;
        }
        let begin = Instant::now();
        let Some(words) = words else {
            if let Some(words) = &unknown {
                let said = |s: &DynamicObject| {
                    condition(s, "Resident")
                        .is_some_and(|c| c.0 == "Unknown" && c.2.contains(words.as_str()))
                };
                if let Err(e) = self.until(said).await {
                    return Ok(Outcome::Missed(format!("{words:?} was not reported: {e:#}")));
                }
            }
            sleep(WATCHED).await;
            let store = self.stores().get(STORE).await?;
            let resident = condition(&store, "Resident").context("no condition Resident")?;
            let after = self.uids().await?;
            if after != before {
                return Ok(Outcome::FalseAlarm(format!(
                    "{before:?} became {after:?}; {resident:?}"
                )));
            }
            let as_it_should = match &unknown {
                Some(words) => resident.0 == "Unknown" && resident.2.contains(words.as_str()),
                None => resident.0 == "True",
            };
            return Ok(if as_it_should {
                Outcome::Quiet
            } else {
                Outcome::FalseAlarm(format!("{resident:?}"))
            });
        };
        let said = |s: &DynamicObject| {
            condition(s, "Resident").is_some_and(|c| c.0 == "False" && c.2.contains(&words))
        };
        if let Err(e) = self.until(said).await {
            return Ok(Outcome::Missed(format!("{words:?} was not reported: {e:#}")));
        }
        if let Some(wanted) = after_grace {
            return self.judge_patience(&before, &wanted, begin).await;
        }
        let found = begin.elapsed();
        let mut left = outside.clone();
        while begin.elapsed() < found + PATIENCE && !left.is_empty() {
            let now = self.uids().await?;
            left.retain(|name| now.get(name) == before.get(name));
            sleep(Duration::from_millis(50)).await;
        }
        if !left.is_empty() {
            return Ok(Outcome::Missed(format!("not stopped: {left:?}")));
        }
        // No instance has to be stopped: a switchover demotes the primary, which is compliant as a
        // standby.
        if outside.is_empty()
            && let Err(e) = self.until(|s| is(s, "Resident", "True")).await
        {
            return Ok(Outcome::Missed(format!("the violation persists: {e:#}")));
        }
        let fenced = begin.elapsed().saturating_sub(found);
        sleep(Duration::from_secs(1)).await;
        let now = self.uids().await?;
        let others = before
            .iter()
            .filter(|(name, _)| !outside.contains(*name) && !may_stop.contains(*name));
        let hurt: Vec<&String> = others
            .filter(|(name, uid)| now.get(*name) != Some(*uid))
            .map(|(name, _)| name)
            .collect();
        Ok(if hurt.is_empty() {
            Outcome::Stopped {
                found: found.as_secs_f64(),
                fenced: fenced.as_secs_f64(),
            }
        } else {
            Outcome::FalseAlarm(format!("stopped as well: {hurt:?}"))
        })
    }
}

impl Scene<'_> {
    /// Evaluates a case in which a rule changed but no instance moved. No instance may be stopped
    /// during the grace period, and exactly those in `expected` after it.
    async fn judge_patience(
        &self,
        before: &BTreeMap<String, String>,
        wanted: &BTreeSet<String>,
        begin: Instant,
    ) -> Result<Outcome> {
        sleep(WATCHED).await;
        let gone = |now: &BTreeMap<String, String>| -> BTreeSet<String> {
            let gone = before
                .iter()
                .filter(|(name, uid)| now.get(*name) != Some(*uid));
            gone.map(|(name, _)| name.clone()).collect()
        };
        let early = gone(&self.uids().await?);
        if !early.is_empty() && begin.elapsed() < GRACE {
            return Ok(Outcome::FalseAlarm(format!("stopped at once: {early:?}")));
        }
        while begin.elapsed() < GRACE + PATIENCE && !gone(&self.uids().await?).is_superset(wanted) {
            sleep(Duration::from_millis(50)).await;
        }
        // By this time, any wrongly fenced instance has been stopped too.
        tokio::time::sleep_until(begin + GRACE + WATCHED).await;
        let gone = gone(&self.uids().await?);
        Ok(if gone.is_superset(wanted) {
            if gone == *wanted {
                Outcome::Quiet
            } else {
                Outcome::FalseAlarm(format!("stopped as well: {gone:?}, not only {wanted:?}"))
            }
        } else {
            Outcome::Missed(format!(
                "after the grace {gone:?} are stopped, not {wanted:?}"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Enforces the project's coverage target, and catches a file that is no longer loaded.
    #[test]
    fn there_are_enough_of_both() {
        let drifts = read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus/drift")).unwrap();
        let outside = drifts.iter().filter(|d| d.violates()).count();
        let lawful = drifts.len() - outside;
        assert!(
            outside >= 60 && lawful >= 50,
            "{outside} violating, {lawful} compliant"
        );
        let two = two_of_each_channel(&drifts);
        let outside = two.iter().filter(|d| d.violates()).count();
        assert_eq!((two.len(), outside), (12, 5));
    }
}
