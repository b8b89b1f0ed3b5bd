//! The `FailoverDrill` resource: a chaos test that injects a fault into a store (PostgreSQL
//! cluster) under load and reports a verdict, such as `Passed` or `Failed`. A run is one execution
//! of a drill.
//!
//! `domicile-rules` decides whether a run may start and computes its verdict. The operator's drill
//! controller executes the run.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, MicroTime};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::region::NameRef;
use super::schema::{conditions_schema, date_time_schema};
use super::store_backup::{
    CRON_DAY_EXISTS_MESSAGE, CRON_DAY_EXISTS_RULE, CRON_SYNTAX_MESSAGE, CRON_SYNTAX_RULE,
};

/// Desired state of the drill: the fault to inject, the write load to generate, and the criteria for passing.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "domicile.dev",
    version = "v1alpha1",
    kind = "FailoverDrill",
    plural = "failoverdrills",
    namespaced,
    status = "FailoverDrillStatus",
    category = "domicile",
    shortname = "fdr",
    derive = "PartialEq",
    doc = "FailoverDrill injects a fault into a PrivacyDataStore under a synthetic write load, measures the write downtime, and verifies that no acknowledged commit was lost. It has the impact of a real failover: sessions are terminated, and writes stop for up to a few seconds. It does not read or write application data. Without a schedule, it runs once.",
    printcolumn(name = "Store", type_ = "string", json_path = ".spec.storeRef.name", description = "Name of the PrivacyDataStore under test"),
    printcolumn(name = "Fault", type_ = "string", json_path = ".spec.fault.type", description = "Type of the injected fault"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase", description = "Current phase of the run"),
    printcolumn(name = "Verdict", type_ = "string", json_path = ".status.verdict", description = "Result of the latest run"),
    printcolumn(name = "Gap ms", type_ = "integer", json_path = ".status.measured.gapMillis", description = "Longest interval without an acknowledged commit, in milliseconds"),
    printcolumn(name = "Next", type_ = "string", json_path = ".status.next", priority = 1, description = "Time at which the next run is due"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.message", priority = 1, description = "What the drill is waiting for, or the reasons for the verdict"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')").message("a FailoverDrill's name must have at most 63 lowercase letters, digits and '-', and must start and end with a letter or digit")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.storeRef == oldSelf.storeRef").message("spec.storeRef cannot be changed: create a new FailoverDrill for the other store").field_path(".storeRef"))]
#[x_kube(validation = Rule::new("has(self.workflowRef) || !has(self.spike)").message("spec.spike requires spec.workflowRef: set it to the RightsWorkflow to test, or remove spec.spike").field_path(".workflowRef"))]
#[x_kube(validation = Rule::new("has(self.schedule) || (has(self.workflowRef) == has(oldSelf.workflowRef) && (!has(self.workflowRef) || self.workflowRef == oldSelf.workflowRef) && has(self.spike) == has(oldSelf.spike) && (!has(self.spike) || self.spike == oldSelf.spike))").message("a drill without a schedule runs only once, so its spec.fault, spec.load, spec.expect, spec.workflowRef and spec.spike cannot be changed: create a new FailoverDrill"))]
#[x_kube(validation = Rule::new("has(self.schedule) || ((self.fault == oldSelf.fault || (self.fault.type in ['Switchover', 'HandOver'] && oldSelf.fault.type in ['Switchover', 'HandOver'])) && self.load == oldSelf.load && self.expect == oldSelf.expect)").message("a drill without a schedule runs only once, so its spec.fault, spec.load, spec.expect, spec.workflowRef and spec.spike cannot be changed: create a new FailoverDrill"))]
pub struct FailoverDrillSpec {
    /// Reference to the PrivacyDataStore, in the same namespace, into which the fault is injected. Cannot be changed.
    pub store_ref: NameRef,

    /// Purpose of the drill, which is included in its report, for example "Continuity plan 4.2, approved as CHG-1207".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub purpose: Option<String>,

    /// Cron schedule for the drill, in UTC. For example, `0 3 1 * *` runs it at 03:00 on the first day of each month. If unset, the drill
    /// runs once, as soon as possible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 6, max = 64))]
    #[x_kube(
        validation = Rule::new(CRON_SYNTAX_RULE).message(CRON_SYNTAX_MESSAGE),
        validation = Rule::new(CRON_DAY_EXISTS_RULE).message(CRON_DAY_EXISTS_MESSAGE)
    )]
    pub schedule: Option<String>,

    /// Date ranges, in UTC, during which no run starts, such as a change freeze or a peak sales period.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub except: Vec<DayRange>,

    /// Fault to inject. Defaults to killing the primary's pod.
    #[serde(default)]
    pub fault: DrillFault,

    /// Write load that the drill generates while it runs.
    #[serde(default)]
    pub load: DrillLoad,

    /// Reference to a RightsWorkflow, in the same namespace, whose ledger is in the store that `storeRef` names. The drill creates a
    /// temporary copy of the workflow (the shadow workflow), which has its own gateways and workers. It then submits erasure requests for
    /// synthetic data subjects to that copy. Real data subjects, targets and privacy requests are not affected. If unset, the drill
    /// generates only the write load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow_ref: Option<NameRef>,

    /// Burst of synthetic erasure requests that the drill submits to the shadow workflow. Requires `workflowRef`. Defaults to 1000 requests
    /// within 60 seconds if `workflowRef` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spike: Option<DrillSpike>,

    /// Time limits that a run must meet for the verdict `Passed`. Regardless of these limits, a run fails if it loses an acknowledged
    /// commit or an accepted privacy request.
    #[serde(default)]
    pub expect: DrillExpectation,

    /// Maximum time in minutes that a run waits for its preconditions. For example, all instances must be ready and caught up, and no
    /// rolling update, base backup or other drill may be in progress. If the preconditions are not met in time, the verdict is `Skipped`.
    /// Defaults to 15.
    #[serde(default = "default_start_within")]
    #[schemars(range(min = 1, max = 1440))]
    pub start_within_minutes: i32,

    /// Number of signed reports to keep in the ConfigMap `NAME-reports`, where NAME is the name of the drill. The reports remain after the
    /// FailoverDrill is deleted. Defaults to 24.
    #[serde(default = "default_keep_reports")]
    #[schemars(range(min = 1, max = 24))]
    pub keep_reports: i32,

    /// If true, a run in progress is stopped and no new run starts. A stopped run is not resumed. Defaults to false.
    #[serde(default)]
    pub suspend: bool,
}

fn default_keep_reports() -> i32 {
    24
}

/// A range of dates that includes both the first and the last day.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("self.from <= self.to").message("the date range ends before it starts: set 'to' to a date on or after 'from'"))]
pub struct DayRange {
    /// First day of the range, in the format YYYY-MM-DD.
    #[schemars(
        regex(pattern = r"^[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])$"),
        length(max = 10)
    )]
    pub from: String,

    /// Last day of the range (inclusive), in the format YYYY-MM-DD.
    #[schemars(
        regex(pattern = r"^[0-9]{4}-(0[1-9]|1[0-2])-(0[1-9]|[12][0-9]|3[01])$"),
        length(max = 10)
    )]
    pub to: String,
}

fn default_start_within() -> i32 {
    15
}

/// Fault that a drill injects.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("!has(self.seconds) || self.type in ['Frozen', 'ZoneLost', 'RegionLost', 'ClusterLost']").message("seconds applies only to the fault types Frozen, ZoneLost, RegionLost and ClusterLost: remove it, or change the type").field_path(".seconds"))]
#[x_kube(validation = Rule::new("!has(self.zone) || self.type == 'ZoneLost'").message("zone applies only to the fault type ZoneLost: remove it, or change the type").field_path(".zone"))]
#[x_kube(validation = Rule::new("!has(self.region) || self.type == 'RegionLost'").message("region applies only to the fault type RegionLost: remove it, or change the type").field_path(".region"))]
pub struct DrillFault {
    /// Type of fault. `PodKilled` deletes the primary's pod without a grace period. `Switchover` (or `HandOver`) performs a planned
    /// switchover. `Frozen` suspends the primary, and its open sessions hang. `ZoneLost` and `RegionLost` suspend all instances in a zone or Region, and their
    /// sessions are terminated after a few seconds. `ClusterLost` does the same to all instances in the primary's Kubernetes cluster. It
    /// requires a multi-cluster store, and the same FailoverDrill in that cluster and in at least one other. Defaults to `PodKilled`.
    #[serde(default, rename = "type")]
    pub kind: FaultKind,

    /// Time in seconds for which the affected instances are suspended. Only for the types `Frozen`, `ZoneLost`, `RegionLost` and
    /// `ClusterLost`. Defaults to 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 5, max = 600))]
    pub seconds: Option<i32>,

    /// Zone whose loss is simulated, as a value of the node label `topology.kubernetes.io/zone`. The drill waits until the primary is in
    /// this zone. Only for type `ZoneLost`. Defaults to the primary's zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 63),
        regex(pattern = r"^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$")
    )]
    pub zone: Option<String>,

    /// Name of the Region whose loss is simulated. The drill waits until the primary is in this Region. Only for type `RegionLost`.
    /// Defaults to the primary's Region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"))]
    pub region: Option<String>,
}

impl DrillFault {
    /// Returns how long the affected instances are suspended, or `None` if this type of fault
    /// suspends none.
    #[must_use]
    pub fn duration(&self) -> Option<std::time::Duration> {
        let seconds = u64::try_from(self.seconds.unwrap_or(60)).unwrap_or(60);
        match self.kind {
            FaultKind::PodKilled | FaultKind::HandOver => None,
            FaultKind::Frozen
            | FaultKind::ZoneLost
            | FaultKind::RegionLost
            | FaultKind::ClusterLost => Some(std::time::Duration::from_secs(seconds)),
        }
    }
}

/// Type of fault that a drill injects.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[schemars(transform = crate::schema::with_aliases(&["Switchover"]))]
pub enum FaultKind {
    /// The primary's pod is deleted without a grace period.
    #[default]
    PodKilled,
    /// The primary performs a switchover.
    #[serde(alias = "Switchover")]
    HandOver,
    /// The primary is suspended, as if its node had frozen.
    Frozen,
    /// All instances in a zone are suspended.
    ZoneLost,
    /// All instances in a Region are suspended.
    RegionLost,
    /// All instances in the primary's Kubernetes cluster are suspended.
    ClusterLost,
}

/// Write load that a drill generates.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrillLoad {
    /// Number of single-row commits per second, written to the drill's own temporary database. Defaults to 20.
    #[serde(default = "default_commits")]
    #[schemars(range(min = 1, max = 2000))]
    pub commits_per_second: i32,
}

fn default_commits() -> i32 {
    20
}

impl Default for DrillLoad {
    fn default() -> Self {
        Self {
            commits_per_second: default_commits(),
        }
    }
}

/// Burst of erasure requests for synthetic data subjects.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrillSpike {
    /// Number of erasure requests to submit, one per synthetic data subject. Defaults to 1000.
    #[serde(default = "default_requests")]
    #[schemars(range(min = 1, max = 100_000))]
    pub requests: i32,

    /// Time in seconds over which the erasure requests are evenly spread, starting with the drill's first commit. Defaults to 60.
    #[serde(default = "default_within")]
    #[schemars(range(min = 60, max = 900))]
    pub within_seconds: i32,
}

fn default_requests() -> i32 {
    1000
}

fn default_within() -> i32 {
    60
}

impl Default for DrillSpike {
    fn default() -> Self {
        Self {
            requests: default_requests(),
            within_seconds: default_within(),
        }
    }
}

/// Criteria that a drill must meet to pass.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrillExpectation {
    /// Maximum acceptable write downtime in seconds, measured as the longest interval without an acknowledged commit. Defaults to 10.
    #[serde(default = "default_writes_again")]
    #[schemars(range(min = 1, max = 600))]
    pub writes_again_seconds: i32,

    /// Maximum acceptable time in minutes from the first synthetic erasure request until all synthetic data subjects are erased. Applies
    /// only if `spec.workflowRef` is set. Defaults to 30.
    #[serde(default = "default_requests_done")]
    #[schemars(range(min = 1, max = 45))]
    pub requests_done_minutes: i32,
}

fn default_requests_done() -> i32 {
    30
}

fn default_writes_again() -> i32 {
    10
}

impl Default for DrillExpectation {
    fn default() -> Self {
        Self {
            writes_again_seconds: default_writes_again(),
            requests_done_minutes: default_requests_done(),
        }
    }
}

/// Progress and result of the drill. For a scheduled drill, it describes the latest run until the next one starts.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FailoverDrillStatus {
    /// Conditions of the drill. The condition `Ended` is true when the run has a verdict and its temporary resources are removed. Its
    /// `reason` field contains the verdict.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions_schema")]
    pub conditions: Vec<Condition>,

    /// The `metadata.generation` that this status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,

    /// Current phase of the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<DrillPhase>,

    /// Result of the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<DrillVerdict>,

    /// Human-readable description of what the drill is waiting for. After a run has ended, the message lists the reasons for the verdict,
    /// most severe first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048))]
    pub message: Option<String>,

    /// Name of the run, which is also the name of its temporary pod, Secret, PostgreSQL role and database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub run: Option<String>,

    /// Identity of the operator process that executes the run. If the operator restarts or its leader changes during a run, the new process
    /// removes the run's temporary resources and does not resume the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub operator: Option<String>,

    /// Predicted outcome of the fault, based on the state of the store just before the injection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub expected: Option<String>,

    /// Name of the primary instance into which the fault was injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub broken: Option<String>,

    /// Time at which the fault was injected, according to the operator's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub broken_at: Option<MicroTime>,

    /// Write downtime and commit counts, as measured by the drill's load generator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub measured: Option<DrillMeasured>,

    /// Results of the synthetic erasure requests, as measured by the drill's load generator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub requests: Option<RequestsMeasured>,

    /// Time at which the latest run ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub ended_at: Option<MicroTime>,

    /// End time of the most recent run with a conclusive verdict (`Passed` or `Failed`). Skipped, stopped and unclear runs do not update
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub proved_at: Option<MicroTime>,

    /// Time at which the next run is due. While a run is waiting to start, this is the time at which it became due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "date_time_schema")]
    pub next: Option<MicroTime>,
}

/// Current phase of the run, in this order: `Waiting` (for the preconditions), `Preparing`, `Loading` (generating writes before the fault),
/// `Broken` (the fault is injected), `Checking` (verifying the acknowledged commits), `Removing` (cleaning up), and `Ended`.
#[derive(
    JsonSchema, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum DrillPhase {
    /// The drill is waiting for its preconditions.
    Waiting,
    /// The drill's database, certificate and load generator are being created.
    Preparing,
    /// The write load is running, and the fault is not yet injected.
    Loading,
    /// The fault is injected.
    Broken,
    /// The acknowledged commits are being compared with the database.
    Checking,
    /// The drill's temporary resources are being removed.
    Removing,
    /// The run has finished.
    Ended,
}

/// Result of the run. `Passed`: all criteria were met. `Failed`: a criterion was not met, or the drill did not inject the fault because it
/// predicted that the store would not survive it. `Stopped`: a user or a safety limit aborted the run. `Unclear`: the measurement failed.
/// `Skipped`: the preconditions were not met in time.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrillVerdict {
    /// All criteria were met.
    Passed,
    /// A criterion was not met, or the store would not have survived the fault, which was then not injected.
    Failed,
    /// A user or a safety limit aborted the run.
    Stopped,
    /// The measurement failed.
    Unclear,
    /// The preconditions were not met in time.
    Skipped,
}

/// Measurements of the drill's load generator.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrillMeasured {
    /// Write downtime in milliseconds: the longest interval without an acknowledged commit.
    #[schemars(range(min = 0))]
    pub gap_millis: i64,

    /// Number of commits that the store acknowledged.
    #[schemars(range(min = 0))]
    pub acknowledged: i64,

    /// Number of acknowledged commits that are missing from the database after the fault.
    #[schemars(range(min = 0))]
    pub lost: i64,

    /// Number of commits that appear more than once in the database.
    #[schemars(range(min = 0))]
    pub doubled: i64,

    /// Number of commits that received no response, typically while no primary was available. They may or may not have been applied.
    #[schemars(range(min = 0))]
    pub unanswered: i64,

    /// Number of commits that the load generator started more than 100 ms behind schedule. If more than 1% of the commits were late, the
    /// load generator did not sustain `spec.load.commitsPerSecond`.
    #[schemars(range(min = 0))]
    pub late: i64,

    /// Median commit latency before the fault, in microseconds.
    #[schemars(range(min = 0))]
    pub median_micros: i64,

    /// Name of the primary instance after the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub primary: Option<String>,
}

/// Results of the synthetic erasure requests of a drill.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RequestsMeasured {
    /// Number of erasure requests that the shadow workflow's gateway accepted.
    #[schemars(range(min = 0))]
    pub accepted: i64,

    /// Number of accepted erasure requests that have not completed.
    #[schemars(range(min = 0))]
    pub open: i64,

    /// Number of accepted erasure requests that are missing from the ledger.
    #[schemars(range(min = 0))]
    pub lost: i64,

    /// Number of erasure requests that appear more than once in the ledger.
    #[schemars(range(min = 0))]
    pub doubled: i64,

    /// Number of synthetic data subjects whose data is still present although their erasure request completed.
    #[schemars(range(min = 0))]
    pub left: i64,

    /// Number of erasure request submissions that were retried after the gateway rejected them or did not respond.
    #[schemars(range(min = 0))]
    pub repeated: i64,

    /// Longest time in milliseconds from the scheduled submission of an erasure request until the gateway accepted it.
    #[schemars(range(min = 0))]
    pub slowest_millis: i64,

    /// Time in seconds from the first erasure request until all of them had completed. Unset if some did not complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub done_seconds: Option<i64>,
}
