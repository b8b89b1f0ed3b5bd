//! Creates `FailoverDrill` objects and reads their status, as a user would.

use std::time::Duration;

use anyhow::Result;
use domicile_test_support::harness::{TestNamespace, wait_for};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{DynamicObject, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, ResourceExt};
use serde::Deserialize;
use serde_json::{Value, json};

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
    scope: TestNamespace,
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
    pub measured: Option<DrillCommitStats>,
    pub requests: Option<DrillRequestStats>,
}

/// The outcome of a drill's commits.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DrillCommitStats {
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
pub struct DrillRequestStats {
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
    fn from_object(drill: &DynamicObject) -> Self {
        serde_json::from_value(drill.data["status"].clone()).unwrap_or_default()
    }

    /// Returns whether the drill is in `phase` or a later one.
    #[must_use]
    pub fn has_reached(&self, phase: &str) -> bool {
        let index = |name: &str| PHASES.iter().position(|p| *p == name);
        index(&self.phase) >= index(phase) && index(phase).is_some()
    }

    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.phase == "Ended"
    }
}

impl FailoverDrill {
    /// Creates a drill with a generated name that starts with `prefix`.
    pub async fn create(scope: &TestNamespace, prefix: &str, spec: &Value) -> Result<Self> {
        let mut drill = DynamicObject::new("", &api_resource()).data(json!({ "spec": spec }));
        drill.metadata.name = None;
        drill.metadata.generate_name = Some(format!("{prefix}-"));
        let created = api(scope).create(&PostParams::default(), &drill).await?;
        Ok(Self {
            name: created.name_any(),
            scope: scope.clone(),
        })
    }

    /// Waits until the status satisfies `predicate`. The timeout error includes the last status.
    pub async fn wait_until(
        &self,
        timeout: Duration,
        predicate: impl Fn(&DrillStatus) -> bool,
    ) -> Result<DrillStatus> {
        let mut last = DrillStatus::default();
        let result = wait_for(api(&self.scope), &self.name, |drill: &DynamicObject| {
            last = DrillStatus::from_object(drill);
            predicate(&last)
        });
        let result = tokio::time::timeout(timeout, result).await;
        match result {
            Ok(result) => Ok(DrillStatus::from_object(&result?)),
            Err(_) => anyhow::bail!(
                "drill {} did not reach the expected state within {timeout:?}: {last:?}",
                self.name
            ),
        }
    }

    /// Waits until the drill has ended and returns its final status.
    pub async fn wait_for_end(&self, timeout: Duration) -> Result<DrillStatus> {
        self.wait_until(timeout, DrillStatus::has_ended).await
    }
}

fn api_resource() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        "domicile.dev",
        "v1alpha1",
        "FailoverDrill",
    ))
}

fn api(scope: &TestNamespace) -> Api<DynamicObject> {
    Api::namespaced_with(scope.harness().client(), &scope.namespace, &api_resource())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_status_and_orders_phases() {
        let drill = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill", "metadata": { "name": "d" },
            "status": {
                "phase": "Broken", "run": "drill-3f9a1c2e", "operator": "domicile-operator-1/0badf00d",
                "broken": "s-1", "brokenAt": "2026-12-01T03:04:20.000000Z",
                "measured": { "gapMillis": 3210, "acknowledged": 400, "lost": 0, "doubled": 0, "unanswered": 3 },
            },
        });
        let status = DrillStatus::from_object(&serde_json::from_value(drill).unwrap());
        assert_eq!(status.measured.as_ref().unwrap().gap_millis, 3210);
        assert!(status.broken_at.is_some() && status.requests.is_none());
        assert!(status.has_reached("Loading") && status.has_reached("Broken"));
        assert!(!status.has_reached("Checking") && !status.has_ended());
        let waiting = DrillStatus {
            phase: "Waiting".into(),
            ..DrillStatus::default()
        };
        assert!(!waiting.has_reached("Preparing"));
        assert!(!DrillStatus::default().has_reached("Preparing"));
    }
}
