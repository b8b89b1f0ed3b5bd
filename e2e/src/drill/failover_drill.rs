//! Creates `FailoverDrill` objects and reads their status, as a user would.

use std::time::Duration;

use anyhow::Result;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{DynamicObject, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, ResourceExt};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::harness::{Scope, wait_for};

/// The phases of a drill that has started, in order. A drill can own resources in all of them
/// except the last.
pub const PHASES: [&str; 6] = [
    "Preparing",
    "Loading",
    "Broken",
    "Checking",
    "Removing",
    "Ended",
];

/// A handle to a drill that has been created.
#[derive(Clone, Debug)]
pub struct FailoverDrill {
    pub name: String,
    scope: Scope,
}

/// The status fields of a drill that the benchmark uses.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillStatus {
    pub phase: String,
    pub verdict: String,
    /// The reason for the verdict.
    pub message: String,
    /// The run ID, from which the names of the drill's pod and database are derived.
    pub run: Option<String>,
    /// The operator that runs the drill, as `POD/PROCESS`.
    pub operator: Option<String>,
    /// The primary into which the fault was injected.
    pub broken: Option<String>,
    /// When the fault was injected.
    pub broken_at: Option<MicroTime>,
    pub measured: Option<Commits>,
    pub requests: Option<Requests>,
}

/// The outcome of a drill's commits.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Commits {
    /// The longest time without an acknowledged commit.
    pub gap_millis: u32,
    pub acknowledged: usize,
    /// Acknowledged commits that are missing.
    pub lost: usize,
    /// Commits whose row exists more than once.
    pub doubled: usize,
    /// The primary after the drill.
    pub primary: String,
}

/// The outcome of the synthetic data subjects' requests.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Requests {
    /// Requests that the gateway accepted.
    pub accepted: usize,
    /// Accepted requests that have not completed.
    pub open: usize,
    /// Accepted requests that are missing from the ledger.
    pub lost: usize,
    /// Requests that are in the ledger more than once.
    pub doubled: usize,
    /// Data subjects whose data remains although their request has completed.
    pub left: usize,
    /// Seconds until all requests had completed.
    pub done_seconds: Option<u32>,
}

impl DrillStatus {
    fn of(drill: &DynamicObject) -> Self {
        serde_json::from_value(drill.data["status"].clone()).unwrap_or_default()
    }

    /// Returns whether the drill is in `phase` or a later one.
    #[must_use]
    pub fn has_come_to(&self, phase: &str) -> bool {
        let place = |name: &str| PHASES.iter().position(|p| *p == name);
        place(&self.phase) >= place(phase) && place(phase).is_some()
    }

    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.phase == "Ended"
    }
}

impl FailoverDrill {
    /// Creates a drill with a generated name that starts with `prefix`.
    pub async fn begin(scope: &Scope, prefix: &str, spec: &Value) -> Result<Self> {
        let mut drill = DynamicObject::new("", &kind()).data(json!({ "spec": spec }));
        drill.metadata.name = None;
        drill.metadata.generate_name = Some(format!("{prefix}-"));
        let made = api(scope).create(&PostParams::default(), &drill).await?;
        Ok(Self {
            name: made.name_any(),
            scope: scope.clone(),
        })
    }

    /// Waits until the status satisfies `predicate`. The timeout error includes the last status.
    pub async fn until(
        &self,
        patience: Duration,
        wanted: impl Fn(&DrillStatus) -> bool,
    ) -> Result<DrillStatus> {
        let mut last = DrillStatus::default();
        let found = wait_for(api(&self.scope), &self.name, |drill: &DynamicObject| {
            last = DrillStatus::of(drill);
            wanted(&last)
        });
        let found = tokio::time::timeout(patience, found).await;
        match found {
            Ok(found) => Ok(DrillStatus::of(&found?)),
            Err(_) => anyhow::bail!(
                "drill {} did not reach the expected state within {patience:?}: {last:?}",
                self.name
            ),
        }
    }

    /// Waits until the drill has ended and returns its final status.
    pub async fn ended(&self, patience: Duration) -> Result<DrillStatus> {
        self.until(patience, DrillStatus::has_ended).await
    }
}

fn kind() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        "domicile.dev",
        "v1alpha1",
        "FailoverDrill",
    ))
}

fn api(scope: &Scope) -> Api<DynamicObject> {
    Api::namespaced_with(scope.harness().client(), &scope.namespace, &kind())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_drill_says_is_read_and_its_phases_have_an_order() {
        let drill = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill", "metadata": { "name": "d" },
            "status": {
                "phase": "Broken", "run": "drill-3f9a1c2e", "operator": "domicile-operator-1/0badf00d",
                "broken": "s-1", "brokenAt": "2026-12-01T03:04:20.000000Z",
                "measured": { "gapMillis": 3210, "acknowledged": 400, "lost": 0, "doubled": 0, "unanswered": 3 },
            },
        });
        let status = DrillStatus::of(&serde_json::from_value(drill).unwrap());
        assert_eq!(status.measured.as_ref().unwrap().gap_millis, 3210);
        assert!(status.broken_at.is_some() && status.requests.is_none());
        assert!(status.has_come_to("Loading") && status.has_come_to("Broken"));
        assert!(!status.has_come_to("Checking") && !status.has_ended());
        let waits = DrillStatus {
            phase: "Waiting".into(),
            ..DrillStatus::default()
        };
        assert!(!waits.has_come_to("Preparing"));
        assert!(!DrillStatus::default().has_come_to("Preparing"));
    }
}
