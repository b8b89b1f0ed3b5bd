//! Major version upgrades of PostgreSQL, and their status.

use std::ops::RangeInclusive;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::conditions::reasons;

/// The PostgreSQL major versions that a store can run.
pub const SUPPORTED_MAJOR_VERSIONS: RangeInclusive<u32> = 15..=19;
/// Later versions are supported on the basis of their release notes only.
pub const NEWEST_TESTED_MAJOR_VERSION: u32 = 18;

/// Returns an image reference without the prefixes that Docker Hub implies.
#[must_use]
pub fn short_image_name(image: &str) -> &str {
    let path = image.strip_prefix("docker.io/").unwrap_or(image);
    path.strip_prefix("library/").unwrap_or(path)
}

/// In-place upgrade of the data to the major version of `spec.postgres.image`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    /// Image with the major version that the data has now. It must be based on the same release of the same Linux distribution as
    /// `spec.postgres.image`.
    #[schemars(length(min = 1, max = 512))]
    pub from_image: String,

    /// `Check` only rehearses the upgrade, and `Apply` performs it. Defaults to `Check`.
    #[serde(default)]
    pub mode: UpgradeMode,

    /// Accepts that the rehearsal and the upgrade can run the application's functions as the superuser. Otherwise, such a function in an
    /// index, a generated column, a partition key, a constraint or a statistics object is a blocker.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trust_functions: bool,
}

/// Whether an upgrade is performed.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeMode {
    /// Upgrade a copy of the schema while the store keeps serving, and report the result.
    #[default]
    Check,
    /// Rehearse, and then upgrade the store.
    Apply,
}

/// Progress of an upgrade on one instance.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeStatus {
    /// Current phase. The primary's phase is the reason of the `Upgraded` condition.
    pub phase: UpgradePhase,

    /// Major version of the instance's image.
    #[schemars(range(min = 0))]
    pub to_version: i32,

    /// Mode in the spec that the instance has read.
    pub mode: UpgradeMode,

    /// Human-readable description of the phase.
    #[schemars(length(max = 1024))]
    pub message: String,

    /// Problems that stop the upgrade.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 48), inner(length(max = 1024)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub blockers: Vec<String>,

    /// Seconds for which the store will be unavailable, as estimated from the rehearsal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub estimated_downtime_seconds: Option<i64>,
}

/// Phase of an upgrade.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradePhase {
    /// The instance has both major versions, and is not the primary.
    #[default]
    Installed,
    /// The rehearsal is running.
    Checking,
    /// The rehearsal has found blockers.
    Blocked,
    /// The rehearsal has passed.
    Checked,
    /// The rehearsal has passed, but the store is not in a state in which an upgrade may begin.
    Waiting,
    /// PostgreSQL is stopped for the upgrade.
    Upgrading,
    /// The primary runs the new version, but a standby does not yet, or statistics or a base backup are missing.
    Finishing,
    /// The data has the new version.
    Completed,
    /// The attempt failed, and the store runs the old version. It is repeated when `spec.postgres` changes.
    Failed,
}

impl UpgradePhase {
    /// Returns the reason of the `Upgraded` condition.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Installed | Self::Checking => reasons::UPGRADE_CHECKING,
            Self::Blocked => reasons::UPGRADE_BLOCKED,
            Self::Checked => reasons::UPGRADE_CHECKED,
            Self::Waiting => reasons::UPGRADE_WAITING,
            Self::Upgrading => reasons::UPGRADING,
            Self::Finishing => reasons::UPGRADE_FINISHING,
            Self::Completed => reasons::UPGRADE_COMPLETED,
            Self::Failed => reasons::UPGRADE_FAILED,
        }
    }
}
