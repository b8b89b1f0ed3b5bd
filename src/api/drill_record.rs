//! The signed payload of a failover drill report, from which the report page is rendered. A drill
//! is a chaos test of a PostgreSQL cluster, and each of its runs has one report.
//!
//! The payload names Kubernetes objects, and never contains secrets or personal data.
//! `domicile-rules` signs each payload and chains it to the previous one.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde::{Deserialize, Serialize};

use super::drill_progress::Second;
use super::failover_drill::{
    DrillExpectation, DrillFault, DrillLoad, DrillMeasured, DrillSpike, DrillVerdict,
    RequestsMeasured,
};
use super::privacy_data_store::LastFailover;

/// Parameters and results of one drill run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DrillRecord {
    /// Namespace of the drill and its store.
    pub namespace: String,
    /// Name of the FailoverDrill.
    pub drill: String,
    /// Name of the PrivacyDataStore under test.
    pub store: String,
    /// UID of the store.
    pub store_uid: String,
    /// Sequence number among the drill's reports. It starts at 1 and has no gaps.
    pub number: u64,
    /// Hex-encoded SHA-256 of the previous report's payload, which makes a removed report
    /// detectable. `None` in the first report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<String>,
    /// Name of the run. `None` if no run started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// Purpose of the drill, from `spec.purpose`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purpose: Option<String>,
    /// Fault that was to be injected.
    pub fault: DrillFault,
    /// Write load of the run.
    pub load: DrillLoad,
    /// Name of the RightsWorkflow whose shadow workflow received synthetic erasure requests. `None`
    /// if the drill submitted none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
    /// Size and duration of the burst of synthetic erasure requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spike: Option<DrillSpike>,
    /// Criteria that the run had to meet.
    pub expect: DrillExpectation,
    /// Result of the run.
    pub verdict: DrillVerdict,
    /// Reasons for the verdict, most severe first.
    pub reasons: Vec<String>,
    /// Time at which the run was due.
    pub due_at: MicroTime,
    /// Time at which the run ended.
    pub ended_at: MicroTime,
    /// Predicted outcome, based on the state of the store just before the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<String>,
    /// Name of the primary into which the fault was injected. `None` if no fault was injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broken: Option<String>,
    /// Time at which the fault was injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broken_at: Option<MicroTime>,
    /// Write downtime and commit counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<DrillMeasured>,
    /// Results of the synthetic erasure requests, if the drill client verified them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<RequestsMeasured>,
    /// Cause and timing of the failover or switchover that followed the fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<LastFailover>,
    /// Start time of the first sample in [`Self::seconds`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds_from: Option<MicroTime>,
    /// Per-second samples around the fault, at most 600.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "rows")]
    pub seconds: Vec<Second>,
    /// Location of each instance at the end of the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<InstanceLocation>,
    /// Kubernetes cluster whose operator measured the run. Set for multi-cluster stores only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<String>,
    /// Version of the operator.
    pub version: String,
}

/// Serializes each [`Second`] as the tuple `(acknowledged, slowest_millis, failed)`, so that two
/// years of monthly reports fit in one ConfigMap.
mod rows {
    use serde::{Deserialize as _, Deserializer, Serializer};

    use super::Second;

    pub(super) fn serialize<S: Serializer>(
        seconds: &[Second],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let to_row = |s: &Second| (s.acknowledged, s.slowest_millis, s.failed);
        serializer.collect_seq(seconds.iter().map(to_row))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<Second>, D::Error> {
        let rows = Vec::<(u32, u32, u32)>::deserialize(deserializer)?;
        let from_row = |(acknowledged, slowest_millis, failed)| Second {
            acknowledged,
            slowest_millis,
            failed,
        };
        Ok(rows.into_iter().map(from_row).collect())
    }
}

/// Location and readiness of an instance at the end of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstanceLocation {
    /// Name of the instance.
    pub instance: String,
    /// Region in which the instance was placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Zone in which the instance was placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Whether the instance was ready.
    pub ready: bool,
}
