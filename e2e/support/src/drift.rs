//! Runs the residency drift corpus: applies changes to a running cluster, and checks that the
//! operator detects exactly the resulting violations.
//!
//! The corpus files define the expected results. Each case has its own Regions, nodes, policy and
//! store, so cases can run concurrently.

mod cases;
pub mod churn;
mod fixture;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use kube::Client;
use kube::api::DynamicObject;
use tokio::time::{Instant, sleep};

use crate::harness::condition;
pub use cases::{
    ApiRequest, DriftCase, ResolvedCase, fixture_objects, load_drift_cases, node_manifest, nodes,
};
use fixture::{DriftFixture, STORE, WAIT_TIMEOUT};

/// How long to verify that nothing happens: twice the operator's delay before it fences a violating
/// instance, plus one reconcile.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(5);

/// How long the operator in these tests keeps running an instance that a changed rule forbids.
pub const GRACE_PERIOD: Duration = Duration::from_secs(12);

/// How the operator's behavior compares with a case's expectation.
#[derive(Clone, Debug, PartialEq)]
pub enum DriftOutcome {
    /// The operator behaved as expected, and no instance had to be stopped immediately.
    NoImmediateFencing,
    /// The violation was detected and fenced.
    Fenced {
        /// Seconds from the change until the Resident condition reported it.
        detection_seconds: f64,
        /// Seconds from detection until the last violating pod was deleted.
        fencing_seconds: f64,
    },
    /// A violation was not detected, not fenced, or reported with a different message.
    Missed(String),
    /// A compliant instance was stopped or reported as a violation.
    FalsePositive(String),
}

/// Selects two cases per channel: the first violating case (or the first case, if none violates)
/// and the last compliant one. The files list the simple cases first.
#[must_use]
pub fn two_per_channel(drifts: &[DriftCase]) -> Vec<DriftCase> {
    let mut selected: Vec<DriftCase> = Vec::new();
    for group in drifts.chunk_by(|a, b| a.channel == b.channel) {
        let first = group.iter().find(|d| d.is_violation()).or(group.first());
        let last = group.iter().rfind(|d| !d.is_violation());
        selected.extend(first.into_iter().chain(last).cloned());
    }
    selected
}

/// Creates a fixture, applies the case's changes and evaluates the operator's response.
pub async fn run(
    client: &Client,
    world: &str,
    number: usize,
    drift: &DriftCase,
) -> Result<DriftOutcome> {
    let fixture = DriftFixture {
        client,
        prefix: format!("d{number}"),
    };
    let outcome = async {
        fixture.create(world).await.context("failed to create the fixture")?;
        let simulation = fixture.simulate_instances();
        tokio::pin!(simulation);
        tokio::select! {
            outcome = fixture.evaluate(drift) => outcome,
            result = &mut simulation => result.and_then(|()| anyhow::bail!("the instance simulation stopped")),
        }
    }
    .await;
    fixture
        .delete()
        .await
        .context("failed to delete the fixture")?;
    outcome.with_context(|| drift.name.clone())
}

impl DriftFixture<'_> {
    async fn evaluate(&self, drift: &DriftCase) -> Result<DriftOutcome> {
        let has_condition = |s: &DynamicObject, kind: &str, status: &str| {
            condition(s, kind).is_some_and(|c| c.0 == status)
        };
        let store = self
            .wait_for_store(|s| {
                has_condition(s, "Ready", "True") && has_condition(s, "Resident", "True")
            })
            .await
            .context("the store never became ready")?;
        let before = self.pod_uids().await?;
        let ResolvedCase {
            requests,
            must_stop,
            may_stop,
            after_grace,
            violation_message: message,
            unknown_message,
        } = drift.resolve(&self.prefix, &store.data["status"])?;
        // The operator's grace period can start with the first request.
        let sent_at = Instant::now();
        for request in requests {
            self.send(request).await?;
        }
        let start = Instant::now();
        let Some(message) = message else {
            if let Some(message) = &unknown_message {
                let is_reported = |s: &DynamicObject| {
                    condition(s, "Resident")
                        .is_some_and(|c| c.0 == "Unknown" && c.2.contains(message.as_str()))
                };
                if let Err(e) = self.wait_for_store(is_reported).await {
                    return Ok(DriftOutcome::Missed(format!(
                        "{message:?} was not reported: {e:#}"
                    )));
                }
            }
            self.wait_for_possible_fencing().await?;
            let store = self.stores().get(STORE).await?;
            let resident = condition(&store, "Resident").context("no condition Resident")?;
            let after = self.pod_uids().await?;
            if after != before {
                return Ok(DriftOutcome::FalsePositive(format!(
                    "{before:?} became {after:?}; {resident:?}"
                )));
            }
            let as_expected = match &unknown_message {
                Some(message) => resident.0 == "Unknown" && resident.2.contains(message.as_str()),
                None => resident.0 == "True",
            };
            return Ok(if as_expected {
                DriftOutcome::NoImmediateFencing
            } else {
                DriftOutcome::FalsePositive(format!("{resident:?}"))
            });
        };
        let is_reported = |s: &DynamicObject| {
            condition(s, "Resident").is_some_and(|c| c.0 == "False" && c.2.contains(&message))
        };
        if let Err(e) = self.wait_for_store(is_reported).await {
            return Ok(DriftOutcome::Missed(format!(
                "{message:?} was not reported: {e:#}"
            )));
        }
        if let Some(expected) = after_grace {
            return self
                .evaluate_grace_period(&before, &expected, sent_at)
                .await;
        }
        let detected_after = start.elapsed();
        let mut still_running = must_stop.clone();
        while start.elapsed() < detected_after + WAIT_TIMEOUT && !still_running.is_empty() {
            let current = self.pod_uids().await?;
            still_running.retain(|name| current.get(name) == before.get(name));
            sleep(Duration::from_millis(50)).await;
        }
        if !still_running.is_empty() {
            return Ok(DriftOutcome::Missed(format!(
                "not stopped: {still_running:?}"
            )));
        }
        // No instance has to be stopped: a switchover demotes the primary, which is compliant as a
        // standby.
        if must_stop.is_empty()
            && let Err(e) = self
                .wait_for_store(|s| has_condition(s, "Resident", "True"))
                .await
        {
            return Ok(DriftOutcome::Missed(format!(
                "the violation persists: {e:#}"
            )));
        }
        let fenced_after = start.elapsed().saturating_sub(detected_after);
        sleep(Duration::from_secs(1)).await;
        self.wait_for_reconcile().await?;
        let current = self.pod_uids().await?;
        let others = before
            .iter()
            .filter(|(name, _)| !must_stop.contains(*name) && !may_stop.contains(*name));
        let wrongly_stopped: Vec<&String> = others
            .filter(|(name, uid)| current.get(*name) != Some(*uid))
            .map(|(name, _)| name)
            .collect();
        Ok(if wrongly_stopped.is_empty() {
            DriftOutcome::Fenced {
                detection_seconds: detected_after.as_secs_f64(),
                fencing_seconds: fenced_after.as_secs_f64(),
            }
        } else {
            DriftOutcome::FalsePositive(format!("stopped as well: {wrongly_stopped:?}"))
        })
    }

    /// Waits until the operator would have fenced any instance that it considers a violation: one
    /// reconciliation starts its delay, and one after the delay stops the instance.
    async fn wait_for_possible_fencing(&self) -> Result<()> {
        self.wait_for_reconcile().await?;
        sleep(OBSERVATION_PERIOD).await;
        self.wait_for_reconcile().await
    }

    /// Evaluates a case in which a rule changed but no instance moved. No instance may be stopped
    /// during the grace period, and exactly those in `expected` after it.
    async fn evaluate_grace_period(
        &self,
        before: &BTreeMap<String, String>,
        expected: &BTreeSet<String>,
        sent_at: Instant,
    ) -> Result<DriftOutcome> {
        // The violation has been reported, so the grace period started between `sent_at` and now.
        let reported_at = Instant::now();
        self.wait_for_possible_fencing().await?;
        let stopped = |current: &BTreeMap<String, String>| -> BTreeSet<String> {
            let stopped = before
                .iter()
                .filter(|(name, uid)| current.get(*name) != Some(*uid));
            stopped.map(|(name, _)| name.clone()).collect()
        };
        let early = stopped(&self.pod_uids().await?);
        if !early.is_empty() && sent_at.elapsed() < GRACE_PERIOD {
            return Ok(DriftOutcome::FalsePositive(format!(
                "stopped during the grace period: {early:?}"
            )));
        }
        while reported_at.elapsed() < GRACE_PERIOD + WAIT_TIMEOUT
            && !stopped(&self.pod_uids().await?).is_superset(expected)
        {
            sleep(Duration::from_millis(50)).await;
        }
        // By this time, any wrongly fenced instance has been stopped too.
        tokio::time::sleep_until(reported_at + GRACE_PERIOD + OBSERVATION_PERIOD).await;
        self.wait_for_reconcile().await?;
        let stopped = stopped(&self.pod_uids().await?);
        Ok(if stopped.is_superset(expected) {
            if stopped == *expected {
                DriftOutcome::NoImmediateFencing
            } else {
                DriftOutcome::FalsePositive(format!(
                    "stopped as well: {stopped:?}, not only {expected:?}"
                ))
            }
        } else {
            DriftOutcome::Missed(format!(
                "after the grace period {stopped:?} are stopped, not {expected:?}"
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
    fn corpus_has_enough_violating_and_compliant_cases() {
        let drifts = load_drift_cases(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/corpus/drift"),
        )
        .unwrap();
        let violating = drifts.iter().filter(|d| d.is_violation()).count();
        let compliant = drifts.len() - violating;
        assert!(
            violating >= 60 && compliant >= 50,
            "{violating} violating, {compliant} compliant"
        );
        let selected = two_per_channel(&drifts);
        let violating = selected.iter().filter(|d| d.is_violation()).count();
        assert_eq!((selected.len(), violating), (12, 5));
    }
}
