//! The import of an existing PostgreSQL database into a new store, and its status.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::conditions::reasons;
use crate::schema::renamed_schema;
use crate::secrets::SecretSource;

/// Existing database that becomes the store's application database.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Import {
    /// Secret key with the `postgresql://` URI of the source database, which runs PostgreSQL 13 or later. Use a role that serves no other
    /// purpose. It need not be a superuser.
    pub uri_from: SecretSource,

    /// Secret key with the CA certificate of the source. Defaults to the public CAs of the PostgreSQL image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// `Online` copies the data while applications use the source, and follows their changes with logical replication. `Offline` closes
    /// the source to applications for the whole copy. Defaults to `Online`.
    #[serde(default)]
    pub mode: ImportMode,

    /// How far the import may proceed. `Checked` only reads the source's schema, and cancels an import in progress. `Synchronized` copies
    /// and follows the data of an online import. `CutOver` closes the source to applications and opens the store. Defaults to `Checked`.
    #[serde(default)]
    pub until: ImportStage,

    /// When the rows of both databases are compared. `BeforeOpen` adds the comparison to the downtime. `AfterOpen` compares snapshots while
    /// the store already serves. Defaults to `BeforeOpen`.
    #[serde(default)]
    pub verify: ImportVerification,

    /// Roles that get another name in the store, as a map from the name at the source, such as `{postgres: app}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "renamed_schema")]
    #[x_kube(validation = Rule::new("self.all(k, self[k].matches('^[a-z_][-a-z0-9_]{0,62}$') && !self[k].matches('^(postgres$|public$|pg_|domicile|rights-|drill-)'))")
        .message("a new role name must have only lowercase letters, digits, '_' and '-', and must not be reserved by PostgreSQL or Domicile"))]
    pub rename_roles: BTreeMap<String, String>,
}

/// Whether applications can use the source during the copy.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportMode {
    /// The source serves until the cutover.
    #[default]
    Online,
    /// The source is closed before the copy.
    Offline,
}

/// A point at which an import waits.
#[derive(
    JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum ImportStage {
    /// After the preflight.
    #[default]
    Checked,
    /// Before the cutover.
    Synchronized,
    /// After the cutover.
    CutOver,
}

/// When the imported rows are compared with the source.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportVerification {
    /// The store opens only if the rows match.
    #[default]
    BeforeOpen,
    /// The store opens first.
    AfterOpen,
}

/// Phase of an import.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportPhase {
    /// The preflight is running.
    #[default]
    Checking,
    /// The import cannot continue until the blockers are resolved.
    Blocked,
    /// The preflight has passed, and the source is unchanged.
    Checked,
    /// The data is being copied.
    Copying,
    /// The store is catching up with the source's changes.
    Synchronizing,
    /// The store is less than a second behind the source.
    Synchronized,
    /// The source is closed to applications, and the store is not open yet.
    CuttingOver,
    /// The store is open, and the data is being compared.
    Verifying,
    /// The store is open, but the import has not released the source yet.
    Releasing,
    /// The store is open, and its data matched the source.
    Completed,
    /// The store is open, but the comparison was interrupted.
    Unverified,
    /// The store is open, but its data differed from the source.
    Mismatch,
    /// The store is being deleted, and has released the source.
    Canceled,
}

impl ImportPhase {
    /// The phases in which the application database accepts clients.
    pub const OPEN: [Self; 5] = [
        Self::Verifying,
        Self::Releasing,
        Self::Completed,
        Self::Unverified,
        Self::Mismatch,
    ];

    /// Returns the reason of the `Imported` condition.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Checking => reasons::IMPORT_CHECKING,
            Self::Blocked => reasons::IMPORT_BLOCKED,
            Self::Checked => reasons::IMPORT_CHECKED,
            Self::Copying => reasons::IMPORT_COPYING,
            Self::Synchronizing => reasons::IMPORT_SYNCHRONIZING,
            Self::Synchronized => reasons::IMPORT_SYNCHRONIZED,
            Self::CuttingOver => reasons::IMPORT_CUTTING_OVER,
            Self::Verifying => reasons::IMPORT_VERIFYING,
            Self::Releasing => reasons::IMPORT_RELEASING,
            Self::Completed => reasons::IMPORT_COMPLETED,
            Self::Unverified => reasons::IMPORT_UNVERIFIED,
            Self::Mismatch => reasons::IMPORT_MISMATCH,
            Self::Canceled => reasons::IMPORT_CANCELED,
        }
    }
}

/// Progress of an import.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportStatus {
    /// Current phase, which is also the reason of the `Imported` condition.
    pub phase: ImportPhase,

    /// Human-readable description of the current activity, and of the last error.
    #[schemars(length(max = 1024))]
    pub message: String,

    /// Problems that stop the import, each with its remedy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 48), inner(length(max = 1024)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub blockers: Vec<String>,

    /// Ways in which the store will differ from the source. Review them before the cutover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 48), inner(length(max = 1024)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub differences: Vec<String>,

    /// Whole seconds by which the store is behind the source, in an online import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub lag_seconds: Option<i64>,

    /// Bytes of WAL that the source retains for an online import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub retained_wal_bytes: Option<i64>,
}
